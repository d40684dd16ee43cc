//! The timeline, which is the table of the state machine's timers.
//!
//! Everything that expires has one row. The row's key consists of the timer's kind, a time, and a
//! *subject* that identifies the expiring item. A tick thus finds the due timers of each kind
//! without reading anything else.
//!
//! Deleted rows stay in the storage engine's files for a while, and every seek to the first row of
//! a kind would have to step over them. [`Horizons`] avoids that by remembering where the live rows
//! begin.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::LogicalTime;

/// The kind of a timer in the replicated state. A timer consists of a kind, a time and a subject,
/// which identifies the item that expires.
///
/// Each kind has a persisted code, so kinds may be added but never renumbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimerKind {
    /// The expiry of a pending minion key, counted from its submission. The timer is identified by
    /// the minion id.
    PendingKey,
    /// The expiry of a denied minion key, counted from its submission. The timer is identified by
    /// [`super::key::denied_subject`].
    DeniedKey,
    /// The deadline by which minions must accept an open job. The timer is identified by the jid.
    AcceptDeadline,
    /// The deletion of a finished job, counted from when it finished. The timer is identified by
    /// the jid.
    Retention,
    /// The deletion of a stored response, counted from when its request was applied. The timer is
    /// identified by the request id.
    Request,
    /// The deletion of a return for an unknown job, counted from when it was recorded. The timer is
    /// identified by [`super::returns::piece_subject`].
    Orphan,
    /// The expiry of a join token. The timer is identified by the hash of the token's secret.
    JoinToken,
    /// The deadline by which a minion that was offered a batched job must accept it. The timer is
    /// identified by [`super::job::slot_subject`].
    SlotTimeout,
    /// The end of a batched job's `batch_wait`, after a minion has finished. The timer is
    /// identified by [`super::job::slot_subject`].
    SlotCooldown,
    /// Work on an open job that was too much for one command and was deferred to the next periodic
    /// `Tick` command. The timer is identified by the jid.
    DeferredStep,
    /// The expiry of an API token. The timer is identified by the token's id.
    ApiToken,
    /// The time at which a signed-out web UI session would have expired. The timer is identified by
    /// the session's id.
    Session,
    /// The expiry of a token for enrolling minions. The timer is identified by the token's id.
    Enrolment,
    /// The expiry of a freeze. The timer is identified by the freeze's id.
    Freeze,
    /// The deletion of the record of a reaction or the result of a runner call, counted from when
    /// it was written. The timer is identified by the subject of that row.
    Reaction,
    /// The deletion of the record of an orchestration or a rollout, counted from its end. The timer
    /// is identified by the jid.
    Workflow,
    /// The time until which a key of a destroyed machine may still be on its way into the log. The
    /// timer is identified by the machine's name.
    DestroyedMachine,
    /// The expiry of a login. The timer is identified by the login's id.
    Login,
    /// The end of the period for which a run is remembered after an operator has given up on it.
    /// The timer is identified by [`super::job::given_up_subject`].
    GivenUpRun,
    /// The deletion of the changes that one report has added to a host's history of packages,
    /// counted from that report. The timer is identified by the subject of their row.
    PackageChanges,
}

impl TimerKind {
    /// All kinds of timers, in the order in which the periodic `Tick` command handles them.
    pub(crate) const ALL: [Self; 20] = [
        Self::PendingKey,
        Self::DeniedKey,
        Self::AcceptDeadline,
        Self::SlotTimeout,
        Self::SlotCooldown,
        Self::DeferredStep,
        Self::GivenUpRun,
        Self::Retention,
        Self::Request,
        Self::Orphan,
        Self::JoinToken,
        Self::ApiToken,
        Self::Session,
        Self::Enrolment,
        Self::Freeze,
        Self::Reaction,
        Self::Workflow,
        Self::DestroyedMachine,
        Self::Login,
        Self::PackageChanges,
    ];

    /// Returns the code that represents this kind of timer in row keys.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::PendingKey => 1,
            Self::DeniedKey => 2,
            Self::AcceptDeadline => 3,
            Self::Retention => 4,
            Self::Request => 5,
            Self::Orphan => 6,
            Self::JoinToken => 7,
            Self::SlotTimeout => 8,
            Self::SlotCooldown => 9,
            Self::DeferredStep => 10,
            Self::ApiToken => 11,
            Self::Session => 12,
            Self::Enrolment => 13,
            Self::Freeze => 14,
            Self::DestroyedMachine => 15,
            Self::Login => 16,
            Self::GivenUpRun => 17,
            Self::Reaction => 18,
            Self::PackageChanges => 19,
            Self::Workflow => 20,
        }
    }
}

/// The highest code of a kind of timer.
const CODE_MAX: usize = 20;

/// A lower bound on the time of the earliest timer, for each kind of timer.
///
/// Scans of the table of timers start at this bound, to skip deleted rows. The bounds are only a
/// hint. They are never stored, and the result of a scan does not depend on them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Horizons([LogicalTime; CODE_MAX]);

/// All horizons compare as equal, because they are only hints and must not make two equal states
/// differ.
impl PartialEq for Horizons {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Horizons {
    fn bound_mut(&mut self, kind: TimerKind) -> Option<&mut LogicalTime> {
        self.0.get_mut(usize::from(kind.code()) - 1)
    }

    /// Returns the time at which a scan for timers of the kind `kind` can start.
    pub(crate) fn lower_bound(&self, kind: TimerKind) -> LogicalTime {
        self.0.get(usize::from(kind.code()) - 1).copied().unwrap_or_default()
    }

    /// Records that there is no timer of the kind `kind` earlier than `time`.
    pub(crate) fn set_lower_bound(&mut self, kind: TimerKind, time: LogicalTime) {
        if let Some(from) = self.bound_mut(kind) {
            *from = time;
        }
    }

    /// Lowers the bound for the kind `kind`, if necessary, to include a new timer at `time`.
    fn include(&mut self, kind: TimerKind, time: LogicalTime) {
        if let Some(from) = self.bound_mut(kind) {
            *from = time.min(*from);
        }
    }
}

fn key(kind: TimerKind, time: LogicalTime, subject: &[u8]) -> Key {
    super::key(&[&[kind.code()], &time.unix_micros().to_be_bytes(), subject])
}

/// Adds a timer of the kind `kind` at `time`. `subject` is the encoded id of the item that expires.
pub(crate) fn put(overlay: &mut Overlay, kind: TimerKind, time: LogicalTime, subject: &[u8]) {
    overlay.horizons.include(kind, time);
    overlay.put(Table::Timeline, key(kind, time, subject), []);
}

pub(crate) fn delete(overlay: &mut Overlay, kind: TimerKind, time: LogicalTime, subject: &[u8]) {
    overlay.delete(Table::Timeline, key(kind, time, subject));
}

/// Returns whether there is a timer with this kind and time for the item whose encoded id is
/// `subject`.
///
/// Fails if the table cannot be read.
pub(crate) fn has(
    read: &impl Read,
    kind: TimerKind,
    time: LogicalTime,
    subject: &[u8],
) -> Result<bool, StoreError> {
    Ok(read.get(Table::Timeline, &key(kind, time, subject))?.is_some())
}

/// Returns the range of row keys that holds the timers for deleting finished jobs.
pub(crate) fn span_of_retention() -> KeyRange {
    KeyRange::prefix(super::key(&[&[TimerKind::Retention.code()]]))
}

/// Deletes all timers of the kind `kind`, up to and including the one with `time` and `subject`.
pub(crate) fn delete_upto(
    overlay: &mut Overlay,
    kind: TimerKind,
    time: LogicalTime,
    subject: &[u8],
) {
    let last = key(kind, time, subject);
    overlay.delete_range(
        Table::Timeline,
        KeyRange::between(super::key(&[&[kind.code()]]), [&*last, &[0]].concat()),
    );
}

/// Returns the time and subject (the encoded id of the expiring item) of every timer of the kind
/// `kind`, earliest first.
///
/// Fails if the table cannot be read or has a malformed key.
pub(crate) fn all(
    read: &impl Read,
    kind: TimerKind,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    first(read, &Horizons::default(), kind, usize::MAX)
}

/// Returns the time and subject (the encoded id of the expiring item) of the earliest `limit`
/// timers of the kind `kind`. `horizons` says where the scan can start.
///
/// Fails if the table cannot be read or has a malformed key.
pub(crate) fn first(
    read: &impl Read,
    horizons: &Horizons,
    kind: TimerKind,
    limit: usize,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    upto(read, horizons, kind, LogicalTime::from_unix_micros(u64::MAX - 1), limit)
}

/// Returns the time and subject (the encoded id of the expiring item) of the earliest `limit`
/// timers of the kind `kind` whose time is at most `end`. `horizons` says where the scan can start.
///
/// Fails if the table cannot be read or has a malformed key.
pub(crate) fn upto(
    read: &impl Read,
    horizons: &Horizons,
    kind: TimerKind,
    end: LogicalTime,
    limit: usize,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    let start =
        super::key(&[&[kind.code()], &horizons.lower_bound(kind).unix_micros().to_be_bytes()]);
    let end = super::key(&[&[kind.code()], &(end.unix_micros() + 1).to_be_bytes()]);
    let rows =
        read.scan(Table::Timeline, &KeyRange::between(start, end), Direction::Forward, limit)?;
    let parse = |(key, _): &(Vec<u8>, Vec<u8>)| {
        let rest = super::subject(key).get(1..).and_then(|rest| rest.split_first_chunk::<8>());
        let (time, subject) = rest.ok_or_else(|| super::bad_key(Table::Timeline))?;
        Ok((LogicalTime::from_unix_micros(u64::from_be_bytes(*time)), subject.to_vec()))
    };
    rows.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Engine;
    use crate::kv::memory::MemoryEngine;
    use std::path::Path;

    #[test]
    fn a_timer_added_before_the_horizon_is_found() {
        let at = LogicalTime::from_unix_micros;
        let kv = MemoryEngine::new().open_state(Path::new("state")).expect("opens");
        let mut overlay = Overlay::new(kv, Horizons::default());
        let first = |overlay: &Overlay, kind| {
            first(overlay, &overlay.horizons, kind, 1)
                .expect("memory")
                .first()
                .map(|(time, _)| time.unix_micros())
        };

        put(&mut overlay, TimerKind::AcceptDeadline, at(100), b"late");
        overlay.horizons.set_lower_bound(TimerKind::AcceptDeadline, at(100));
        overlay.horizons.set_lower_bound(TimerKind::JoinToken, at(u64::MAX - 1));
        put(&mut overlay, TimerKind::AcceptDeadline, at(50), b"early");
        put(&mut overlay, TimerKind::JoinToken, at(70), b"only");
        assert_eq!(
            (first(&overlay, TimerKind::AcceptDeadline), first(&overlay, TimerKind::JoinToken)),
            (Some(50), Some(70))
        );

        delete(&mut overlay, TimerKind::AcceptDeadline, at(50), b"early");
        assert_eq!(first(&overlay, TimerKind::AcceptDeadline), Some(100));
        assert_eq!(first(&overlay, TimerKind::DeferredStep), None);
    }
}
