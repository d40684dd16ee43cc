//! What is due when: one row per thing that ends by itself, ordered by kind and time, so that a
//! tick finds what is due without looking at anything else.
//!
//! What was deleted stays in the storage engine's files for a while, and a seek to the first row of
//! a kind would step over all of it each time. [`Horizons`] remember where the live rows begin.

use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::LogicalTime;

/// What is due. Codes are persisted: append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// A pending key, by the time it was submitted. Subject: the minion id.
    PendingKey,
    /// A denied key, by the time it was submitted. Subject: see [`super::key::denied_subject`].
    DeniedKey,
    /// The end of acceptance of an open job. Subject: the jid.
    Acceptance,
    /// A job that is done, by the time it was done. Subject: the jid.
    Retention,
    /// A request id, by the time it was applied.
    Request,
    /// An orphan, by the time it was recorded. Subject: see [`super::returns::piece_subject`].
    Orphan,
    /// The end of a join token. Subject: its hash.
    Token,
    /// The end of acceptance of one minion of a batch job. Subject: see
    /// [`super::job::place_subject`].
    Turn,
    /// The end of the rest behind a turn of a batch job. Subject: the same.
    Rest,
    /// An open job with which one command did not come to an end. Subject: the jid.
    More,
    /// The end of an API token. Subject: its id.
    Access,
    /// When a signed-out session of the web page would have ended. Subject: its id.
    Session,
    /// The end of an enrolment token. Subject: its id.
    Enrolment,
}

impl Due {
    /// Every kind, in the order in which a tick looks at them.
    pub(crate) const ALL: [Self; 13] = [
        Self::PendingKey,
        Self::DeniedKey,
        Self::Acceptance,
        Self::Turn,
        Self::Rest,
        Self::More,
        Self::Retention,
        Self::Request,
        Self::Orphan,
        Self::Token,
        Self::Access,
        Self::Session,
        Self::Enrolment,
    ];

    /// The persisted code.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::PendingKey => 1,
            Self::DeniedKey => 2,
            Self::Acceptance => 3,
            Self::Retention => 4,
            Self::Request => 5,
            Self::Orphan => 6,
            Self::Token => 7,
            Self::Turn => 8,
            Self::Rest => 9,
            Self::More => 10,
            Self::Access => 11,
            Self::Session => 12,
            Self::Enrolment => 13,
        }
    }
}

/// From where on there is something of each kind: nothing stands before it. A hint that saves
/// steps: it is nowhere written, and what is found does not depend on it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Horizons([LogicalTime; Due::ALL.len()]);

/// Two states are the same whatever has been found out about where to look.
impl PartialEq for Horizons {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Horizons {
    fn place(&mut self, due: Due) -> Option<&mut LogicalTime> {
        self.0.get_mut(usize::from(due.code()) - 1)
    }

    /// Where to begin to look.
    pub(crate) fn of(&self, due: Due) -> LogicalTime {
        self.0.get(usize::from(due.code()) - 1).copied().unwrap_or_default()
    }

    /// The first thing of this kind stands at `time`.
    pub(crate) fn found(&mut self, due: Due, time: LogicalTime) {
        if let Some(from) = self.place(due) {
            *from = time;
        }
    }

    fn put(&mut self, due: Due, time: LogicalTime) {
        if let Some(from) = self.place(due) {
            *from = time.min(*from);
        }
    }
}

fn key(due: Due, time: LogicalTime, subject: &[u8]) -> Key {
    super::key(&[&[due.code()], &time.unix_micros().to_be_bytes(), subject])
}

pub(crate) fn put(over: &mut Overlay, due: Due, time: LogicalTime, subject: &[u8]) {
    over.horizons.put(due, time);
    over.put(Table::Timeline, key(due, time, subject), []);
}

pub(crate) fn delete(over: &mut Overlay, due: Due, time: LogicalTime, subject: &[u8]) {
    over.delete(Table::Timeline, key(due, time, subject));
}

/// Whether this stands in the timeline.
pub(crate) fn has(
    read: &impl Read,
    due: Due,
    time: LogicalTime,
    subject: &[u8],
) -> Result<bool, StoreError> {
    Ok(read.get(Table::Timeline, &key(due, time, subject))?.is_some())
}

/// Where what is due to be forgotten of jobs stands.
pub(crate) fn span_of_retention() -> Span {
    Span::prefix(super::key(&[&[Due::Retention.code()]]))
}

/// Removes everything of a kind up to this one.
pub(crate) fn delete_upto(over: &mut Overlay, due: Due, time: LogicalTime, subject: &[u8]) {
    let last = key(due, time, subject);
    over.delete_range(
        Table::Timeline,
        Span::between(super::key(&[&[due.code()]]), [&*last, &[0]].concat()),
    );
}

/// Everything of a kind, in order of its time.
pub(crate) fn all(read: &impl Read, due: Due) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    first(read, &Horizons::default(), due, usize::MAX)
}

/// The first `limit` things of a kind, in order of their time: time and subject.
pub(crate) fn first(
    read: &impl Read,
    horizons: &Horizons,
    due: Due,
    limit: usize,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    upto(read, horizons, due, LogicalTime::from_unix_micros(u64::MAX - 1), limit)
}

/// The first `limit` things of a kind whose time is at most `end`.
pub(crate) fn upto(
    read: &impl Read,
    horizons: &Horizons,
    due: Due,
    end: LogicalTime,
    limit: usize,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    let start = super::key(&[&[due.code()], &horizons.of(due).unix_micros().to_be_bytes()]);
    let end = super::key(&[&[due.code()], &(end.unix_micros() + 1).to_be_bytes()]);
    let rows = read.scan(Table::Timeline, &Span::between(start, end), Direction::Forward, limit)?;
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
    fn what_comes_to_stand_before_a_horizon_is_found() {
        let at = LogicalTime::from_unix_micros;
        let kv = MemoryEngine::new().open_state(Path::new("state")).expect("opens");
        let mut over = Overlay::new(kv, Horizons::default());
        let first = |over: &Overlay, due| {
            first(over, &over.horizons, due, 1)
                .expect("memory")
                .first()
                .map(|(time, _)| time.unix_micros())
        };

        put(&mut over, Due::Acceptance, at(100), b"late");
        over.horizons.found(Due::Acceptance, at(100));
        over.horizons.found(Due::Token, at(u64::MAX - 1));
        put(&mut over, Due::Acceptance, at(50), b"early");
        put(&mut over, Due::Token, at(70), b"only");
        assert_eq!((first(&over, Due::Acceptance), first(&over, Due::Token)), (Some(50), Some(70)));

        delete(&mut over, Due::Acceptance, at(50), b"early");
        assert_eq!(first(&over, Due::Acceptance), Some(100));
        assert_eq!(first(&over, Due::More), None);
    }
}
