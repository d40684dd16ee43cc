//! Records the events of each log entry, and deletes old ones (ADR 73).
//!
//! Commands report what they did as effects. After a command has run, [`record`] turns its effects
//! into one row. A command that has an event of its own adds `Effect::Event`.
//!
//! # Invariants
//!
//! - An event's id is its log index and its position in the row, so it is the same on every master.
//! - Rows are deleted oldest first, and no reader can hold them back.
//! - The events of a row are part of the replicated state. Changing them needs a new feature level.

use super::tick::retention_cutoff;
use super::{ApplyError, Transaction, names, retention};
use crate::command::{CommandError, Effect, EventCommand, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::event::{self, EventsRow, KeyEvent, StoredEvent};
use roaring::RoaringBitmap;
use saltern_model::access::Actor;
use saltern_model::batch::EndReason;
use saltern_model::event::SentEvent;
use saltern_model::key::{KeyRecord, KeyState};
use saltern_wire::event::{Cause, Cursor, Origin, check_custom_tag, check_opaque_event};
use saltern_wire::job::OutcomeKind;
use saltern_wire::opaque::Opaque;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, Value, cast};
use serde_json::json;
use std::hint::black_box;
use std::ops::Range;
use std::time::Duration;

/// The share of `keep_events_bytes` that is freed when the events exceed it, as a divisor. Freeing
/// more than the excess keeps range deletions rare.
const FREED_SHARE: u64 = 16;

/// The reactions that caused the effects of the current command, by the effects' positions.
pub(super) type EffectCauses = Vec<(Range<usize>, Cause)>;

/// Sends an operator's event, and replies with its id.
///
/// Fails if the tag is malformed or reserved, or if the data is too large.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &EventCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let EventCommand::Send { tag, data } = command;
    check_custom_tag(tag).map_err(CommandError::Event)?;
    check(tag, data)?;

    // Tests switch on this deliberate bug to rehearse getting past a poisonous log entry.
    if planted::is(Planted::PoisonousEvent) {
        fail_on_poison(tag);
    }

    let origin = Origin::User(sender_name(tx, actor));
    let event = send_alone(tx, tag.clone(), data.clone(), origin);
    Ok(Reply::Sent { event, repeated: false })
}

/// Panics, hangs or overflows the stack if `tag` asks for it. This is a planted bug.
fn fail_on_poison(tag: &str) {
    fn recurse(depth: u64) -> u64 {
        if black_box(true) { black_box(recurse(depth + 1)) } else { depth }
    }

    assert_ne!(tag, "poison", "a planted bug");
    if tag == "poison/overflow" {
        black_box(recurse(0));
    }
    if tag == "poison/hang" {
        tracing::warn!("a planted bug hangs");
        loop {
            std::thread::park();
        }
    }
}

/// Checks the form and the size of an event. It does not check who may use the tag.
///
/// Fails if the tag is malformed, or if the data is too large.
pub(super) fn check(tag: &str, data: &Opaque) -> Result<(), CommandError> {
    check_opaque_event(tag, data).map_err(CommandError::Event)
}

/// Sends an event that is the only one of its log entry, and returns its id.
pub(super) fn send_alone(
    tx: &mut Transaction<'_>,
    tag: String,
    data: Opaque,
    origin: Origin,
) -> Cursor {
    tx.effects.push(Effect::Event(sent(tag, data, origin)));
    Cursor { revision: tx.log_index, position: 0 }
}

/// Returns the name of `actor`, or that of the proposing master if there is no actor.
pub(super) fn sender_name(tx: &Transaction<'_>, actor: Option<&Actor>) -> String {
    actor.map_or_else(|| names::master(tx.proposer), |actor| actor.name.clone())
}

/// Stores the events for the effects of the current command, and deletes the oldest rows if the
/// events then exceed `keep_events_bytes`.
///
/// Fails only on a storage error.
pub(super) fn record(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut events = Vec::with_capacity(tx.effects.len());
    for (position, effect) in tx.effects.iter().enumerate() {
        let first = events.len();
        push_events(&mut events, tx.index, effect);

        // An event that names a job gets the job's cause when it is read.
        let cause = tx.effect_causes.iter().find(|(effects, _)| effects.contains(&position));
        if let Some((_, cause)) = cause {
            for event in &mut events[first..] {
                if let StoredEvent::Full(event) = event {
                    event.cause.get_or_insert_with(|| cause.clone());
                } else if let StoredEvent::Key(event) = event {
                    event.cause = Some(cause.clone());
                }
            }
        }
    }

    tx.effect_causes.clear();
    if events.is_empty() {
        return Ok(());
    }

    event::put(&mut tx.overlay, &mut tx.index.events, tx.log_index, tx.time, &EventsRow(events));
    delete_excess(tx)
}

/// Deletes the events that have outlived `keep_events_seconds` or `keep_jobs_seconds`. The periodic
/// `Tick` command calls this.
///
/// Fails only on a storage error.
pub(super) fn delete_expired(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let period = tx.index.settings.event_retention();
    let Some(end) = retention_cutoff(tx, period) else { return Ok(()) };

    // Events expire in the same buckets as jobs, so they go no later than the jobs that they name.
    let bucket = retention::bucket_micros(period);
    let cutoff_micros = end.unix_micros() / bucket * bucket;
    delete_rows(tx, |header| header.time.unix_micros() < cutoff_micros)
}

/// Returns the longest time for which an event is retained, which includes its bucket.
pub(super) fn lifetime_max(index: &Index) -> Duration {
    let period = index.settings.event_retention();
    period + Duration::from_micros(retention::bucket_micros(period))
}

/// Deletes the oldest rows if the events exceed `keep_events_bytes`.
fn delete_excess(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let bytes_max = tx.index.settings.keep_events_bytes;
    if tx.index.events.stored_bytes() <= bytes_max {
        return Ok(());
    }

    // The newest row always stays, even if it alone exceeds the limit.
    let retained_from = tx.index.events.written - (bytes_max - bytes_max / FREED_SHARE);
    delete_rows(tx, |header| header.written <= retained_from)
}

/// Deletes the oldest rows, for as long as they satisfy `is_old`.
fn delete_rows(
    tx: &mut Transaction<'_>,
    is_old: impl Fn(event::Header) -> bool,
) -> Result<(), StoreError> {
    match event::last_matching(&tx.overlay, &tx.index.events, is_old)? {
        Some(last) => event::purge_upto(&mut tx.overlay, &mut tx.index.events, last),
        None => Ok(()),
    }
}

/// Appends the events for one effect to `events`.
fn push_events(events: &mut Vec<StoredEvent>, index: &Index, effect: &Effect) {
    let of_cluster =
        |tag: String, data: Value| StoredEvent::Full(sent(tag, data.into(), Origin::Cluster));
    match effect {
        Effect::JobOpened { jid, .. } => events.push(StoredEvent::Opened(*jid)),
        Effect::Returned { record: Some(record), .. } if record.kind == OutcomeKind::Refused => {
            events.push(StoredEvent::Refused(record.clone()));
        }
        Effect::Returned { jid, ordinal, .. } => {
            events.push(StoredEvent::Returned(*jid, *ordinal));
        }
        Effect::JobDone { jid } => events.push(StoredEvent::Done(*jid)),
        Effect::Released { jid, ordinals } => {
            let open = index.open.get(jid).filter(|open| open.batch.is_some());
            if open.is_none_or(|open| open.limits_concurrency()) {
                events.push(batch_event(index, *jid, ordinals));
            }
        }
        Effect::JobStatusChanged { jid, status, by } => {
            let action = match (status.end_reason, status.paused) {
                (Some(EndReason::Killed), _) => "killed",
                (Some(EndReason::Failhard), _) => "failhard",
                (Some(EndReason::Frozen), _) => "frozen",
                (Some(EndReason::Unordered), _) => "unordered",
                (None, true) => "paused",
                (None, false) => "resumed",
            };
            events.push(job_event(*jid, action, json!({ "jid": jid, "user": by })));
        }
        Effect::Event(event) => events.push(StoredEvent::Full(event.clone())),
        Effect::Key { record, deleted } => push_key_events(events, record, *deleted),
        Effect::Facts { minion } => events.push(StoredEvent::Refreshed(minion.clone())),
        Effect::Mine { minion, functions } => {
            events.push(StoredEvent::Mine(minion.clone(), functions.clone()));
        }
        Effect::MasterList { master_list } => {
            let Ok(master_list) = master_list.decode_unverified() else { return };
            for master in &master_list.masters {
                let data = json!({
                    "id": master.id,
                    "name": master.name,
                    "state": master.state,
                    "region": master.region,
                    "zone": master.zone,
                    "master_list": [master_list.generation, master_list.version],
                });
                events.push(of_cluster(format!("salt/master/{}", master.name), data));
            }
        }
        Effect::Files { tree, environment, commit, is_staged } => {
            let data = json!({ "tree": tree, "saltenv": environment, "commit": commit });
            let tag = if *is_staged {
                format!("salt/fileserver/{tree}/staged")
            } else {
                format!("salt/fileserver/{tree}/update")
            };
            events.push(of_cluster(tag, data));
        }
        Effect::Freeze { change, freeze, scope, minions, by } => {
            let data = json!({
                "minions": index.sorted_names(minions),
                "user": by,
                "scope": scope,
                "blocks": freeze.blocks,
                "frozen_by": freeze.owner.user(),
                "reason": freeze.reason,
                "until": freeze.until,
            });
            events.push(of_cluster(format!("salt/freeze/{}", change.as_str()), data));
        }
        Effect::Settings { changed } => events.push(StoredEvent::Settings(changed.clone())),
        Effect::JobAccepted { .. }
        | Effect::Settled { .. }
        | Effect::Automation { .. }
        | Effect::ClockChanged
        | Effect::SnapshotInstalled => {}
    }
}

/// Appends the events for a changed minion key.
///
/// As in Salt, `salt/key` reports what was done to a key, and `salt/auth` reports the answer that
/// its minion gets.
fn push_key_events(events: &mut Vec<StoredEvent>, record: &KeyRecord, deleted: bool) {
    let (act, tags): (&str, &[&str]) = match record.state {
        _ if deleted => ("delete", &["salt/key"]),
        KeyState::Accepted if record.cloned.is_some() => ("cloned", &["salt/key"]),
        KeyState::Accepted => ("accept", &["salt/key", "salt/auth"]),
        KeyState::Rejected => ("reject", &["salt/key", "salt/auth"]),
        KeyState::Pending => ("pend", &["salt/auth"]),
        KeyState::Denied => ("denied", &["salt/auth"]),
    };

    for tag in tags {
        events.push(StoredEvent::Key(Box::new(KeyEvent {
            auth: *tag == "salt/auth",
            act: act.to_owned(),
            id: record.minion.clone(),
            key: record.public_key,
            user: record.decided_by.clone().filter(|_| record.cloned.is_none() && !deleted),
            cause: None,
        })));
    }
}

/// Builds the event for the minions `ordinals`, which got a slot in the batch job `jid`.
fn batch_event(index: &Index, jid: JobId, ordinals: &RoaringBitmap) -> StoredEvent {
    let batch_job = index.open.get(&jid).filter(|open| open.batch.is_some());
    let data = json!({
        "jid": jid,
        "minions": index.sorted_names(ordinals),
        "held": batch_job.map(|open| cast::saturating::<u32>(open.queued.len())),
        "running": batch_job.map(|open| cast::saturating::<u32>(open.running())),
    });
    job_event(jid, "batch", data)
}

fn job_event(jid: JobId, action: &str, data: Value) -> StoredEvent {
    StoredEvent::OfJob(jid, sent(format!("salt/job/{jid}/{action}"), data.into(), Origin::Cluster))
}

fn sent(tag: String, data: Opaque, origin: Origin) -> Box<SentEvent> {
    Box::new(SentEvent::new(tag, data, origin, None))
}
