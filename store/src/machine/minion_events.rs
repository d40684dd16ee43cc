//! Publishes the events that minions send, each exactly once.
//!
//! A minion sends an event until a master confirms it, so the same event can reach the log several
//! times and through different masters. The minion numbers its events, and the state machine skips
//! every event whose number is not above the highest so far (ADR 74).
//!
//! The command is never refused, because one entry has the events of many minions.

use super::{ApplyError, Transaction};
use crate::command::{Effect, MinionEvents, Reply};
use crate::error::StoreError;
use crate::table::{job, minion_events};
use roaring::RoaringBitmap;
use saltern_wire::JobId;
use saltern_wire::event::{Cause, Origin, SentEvent};
use saltern_wire::minion_event::{NumberedEvent, check_tag_owner};
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The highest age of an event that is believed: a year, in milliseconds.
const AGE_MS_MAX: u64 = 365 * 24 * 3600 * 1000;

/// The cause of a job that a reaction opened, and the minions that the job targets.
type CausedJob = (Cause, RoaringBitmap);

/// Publishes the new events in `calls`, and records each sender's highest number.
///
/// Fails only if the tables cannot be read.
pub(super) fn apply(tx: &mut Transaction<'_>, calls: &[MinionEvents]) -> Result<Reply, ApplyError> {
    // Many events of one entry come from the same job, whose row is read only once.
    let mut jobs: BTreeMap<JobId, Option<CausedJob>> = BTreeMap::new();

    for MinionEvents { minion: ordinal, events, throttled } in calls {
        let is_accepted = tx.index.accepted.contains(ordinal.0);
        let Some(minion) = tx.minion_id(*ordinal).filter(|_| is_accepted) else { continue };
        let previous = minion_events::get(&tx.overlay, *ordinal)?;
        let mut sender = previous;

        for NumberedEvent { number, age_ms, event } in events {
            if *number <= sender.last_number && !planted::is(Planted::EventNumberNotChecked) {
                continue;
            }

            // A refused event uses up its number too, so that the minion does not send it again.
            sender.last_number = sender.last_number.max(*number);
            if check_tag_owner(&event.tag, &minion, &tx.index.settings.minion_event_tags).is_err() {
                continue;
            }

            // A minion must not blame its event on a reaction that did not involve it.
            let caused_job = match event.job.map(|jid| (jid, jobs.entry(jid))) {
                Some((_, Entry::Occupied(known))) => known.into_mut().as_ref(),
                Some((jid, Entry::Vacant(new))) => new.insert(read_caused_job(tx, jid)?).as_ref(),
                None => None,
            };
            let cause = caused_job
                .filter(|(_, targeted)| targeted.contains(ordinal.0))
                .map(|(cause, _)| cause.clone());

            tx.effects.push(Effect::Event(Box::new(SentEvent {
                tag: event.tag.clone(),
                data: event.envelope(&minion),
                origin: Origin::Minion(minion.clone()),
                cause,
                age_ms: (*age_ms).min(AGE_MS_MAX),
            })));
        }

        if *throttled {
            sender.throttled = Some(tx.time);
        }
        if sender != previous {
            minion_events::put(&mut tx.overlay, *ordinal, &sender);
        }
    }

    Ok(Reply::Done)
}

/// Returns the cause and the minions of job `jid`, or `None` if the job is unknown or no reaction
/// opened it.
fn read_caused_job(tx: &Transaction<'_>, jid: JobId) -> Result<Option<CausedJob>, StoreError> {
    let Some(row) = job::get(&tx.overlay, jid)? else { return Ok(None) };

    // The job was checked before it was opened, so its signature needs no verification.
    let job = row
        .job
        .decode_unverified()
        .map_err(|error| StoreError::corrupt(format!("the stored job {jid}"), error))?;
    Ok(job.cause.map(|cause| (cause, row.expected)))
}
