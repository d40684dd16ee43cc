//! Publishes the events that minions send, each exactly once.
//!
//! A minion sends an event until a master confirms it, so the same event can reach the log several
//! times and through different masters. The minion numbers its events, and the state machine skips
//! every event whose number is not above the highest so far (ADR 74).
//!
//! The origin of an event is the minion of the session that delivered it, so a minion cannot speak
//! for another one.
//!
//! A stock minion has no numbers, and sends each event to all of its masters. Equal events from
//! different masters are therefore copies, and equal events from one master are separate events,
//! unless that master has given them the same number.
//!
//! The command is never refused, because one entry has the events of many minions.

use super::{ApplyError, Transaction, quota};
use crate::command::{Effect, EventCopy, MinionEvents, ProposedEvent, Reply};
use crate::error::StoreError;
use crate::table::absent_if_bad;
use crate::table::account::Lifetime;
use crate::table::job;
use crate::table::minion_events::{self, PublishedRequest, SenderRow};
use roaring::RoaringBitmap;
use saltern_model::event::SentEvent;
use saltern_wire::event::{Cause, Origin};
use saltern_wire::minion_event::check_tag_owner;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// The bytes that a minion pays for an event besides its tag and data, for the log and for the row.
const EVENT_OVERHEAD_BYTES: usize = 2 * quota::ITEM_BYTES;

/// The highest age of an event that is believed: a year, in milliseconds.
const AGE_MS_MAX: u64 = 365 * 24 * 3600 * 1000;

/// The time for which further copies of a stock minion's request are expected. Salt tries each
/// master three times for a minute.
const COPIES_WITHIN: Duration = Duration::from_secs(180);

/// The maximum number of requests that are remembered for a stock minion. Each takes about 60 bytes
/// of a row that is written with every event.
const REQUESTS_MAX: usize = 128;

/// The number of processes that are remembered for a stock minion. A slow master may report the
/// start of one process after another master has reported the next.
const STARTS_MAX: usize = 4;

/// The cause of a job that a reaction opened, and the minions that the job targets.
type CausedJob = (Cause, RoaringBitmap);

/// Publishes the new events in `calls`, and records each sender's highest number.
///
/// Fails only if the tables cannot be read.
pub(super) fn apply(tx: &mut Transaction<'_>, calls: &[MinionEvents]) -> Result<Reply, ApplyError> {
    // Many events of one entry come from the same job, whose row is read only once.
    let mut jobs: BTreeMap<JobId, Option<CausedJob>> = BTreeMap::new();
    let master_count = OnceCell::new();

    for MinionEvents { minion: ordinal, events, throttled, copy } in calls {
        let is_accepted = tx.index.accepted.contains(ordinal.0);
        let Some(minion) = tx.minion_id(*ordinal).filter(|_| is_accepted) else { continue };
        let previous = minion_events::get(&tx.overlay, *ordinal)?;
        let mut sender = previous.clone();
        let is_repeated_copy = copy.map(|copy| {
            let masters = *master_count.get_or_init(|| count_masters(tx));
            !record_copy(&mut sender, copy, masters, tx.time)
        });

        // The events of all senders share one row, so the meter cannot tell them apart.
        let payloads = events.iter().map(|event| event.tag.len() + event.data.as_bytes().len());
        let bytes = payloads.sum::<usize>() + events.len() * EVENT_OVERHEAD_BYTES;
        quota::charge_minion(tx, *ordinal, Lifetime::Event, bytes)?;

        for ProposedEvent { number, age_ms, tag, job: jid, data } in events {
            let is_repeated = is_repeated_copy.unwrap_or(*number <= sender.last_number);
            if is_repeated && !planted::is(Planted::EventNumberNotChecked) {
                continue;
            }

            // A refused event uses up its number too, so that the minion does not send it again.
            sender.last_number = sender.last_number.max(*number);
            if check_tag_owner(tag, &minion, &tx.index.settings.minion_event_tags).is_err() {
                continue;
            }

            // A minion must not blame its event on a reaction that did not involve it.
            let caused_job = match jid.map(|jid| (jid, jobs.entry(jid))) {
                Some((_, Entry::Occupied(known))) => known.into_mut().as_ref(),
                Some((jid, Entry::Vacant(new))) => {
                    new.insert(absent_if_bad(read_caused_job(tx, jid))?).as_ref()
                }
                None => None,
            };
            let cause = caused_job
                .filter(|(_, targeted)| targeted.contains(ordinal.0))
                .map(|(cause, _)| cause.clone());

            tx.effects.push(Effect::Event(Box::new(SentEvent {
                tag: tag.clone(),
                data: data.clone(),
                origin: Origin::Minion(minion.clone()),
                cause,
                age_ms: (*age_ms).min(AGE_MS_MAX),
                message: None,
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

/// Records a `copy` of a stock minion's events in a cluster of `masters` masters. Returns whether
/// it is the first, whose events are to be published.
fn record_copy(sender: &mut SenderRow, copy: EventCopy, masters: usize, now: LogicalTime) -> bool {
    let SenderRow { started, requests, .. } = sender;
    let (digest, master, number) = match copy {
        EventCopy::Start { process } if started.contains(&process) => return false,
        EventCopy::Start { process } => {
            started.push(process);
            started.drain(..started.len().saturating_sub(STARTS_MAX));
            return true;
        }
        EventCopy::Received { digest, master, number } => (digest, master, number),
    };

    // If several masters have a request but not all, the minion may have queued the copy for one
    // that is down. That copy arrives whenever the master is back.
    requests.retain(|request| {
        now.since(request.time) < COPIES_WITHIN || (2..masters).contains(&request.copies.len())
    });

    let mut equal = requests.iter().filter(|request| request.digest == digest);
    if equal.any(|request| request.copies.contains(&(master, number))) {
        return false;
    }

    let original = requests.iter_mut().rfind(|request| {
        request.digest == digest && request.copies.iter().all(|(other, _)| *other != master)
    });
    if let Some(original) = original {
        // The minion may repeat this copy too, however late it is.
        original.time = now;
        original.copies.push((master, number));
        return false;
    }

    requests.push(PublishedRequest { digest, time: now, copies: vec![(master, number)] });
    requests.drain(..requests.len().saturating_sub(REQUESTS_MAX));
    true
}

fn count_masters(tx: &Transaction<'_>) -> usize {
    let list = tx.index.master_list.as_ref().and_then(|list| list.decode_unverified().ok());
    list.map_or(0, |list| list.masters.len())
}

/// Returns the cause and the minions of job `jid`, or `None` if the job is unknown or no reaction
/// opened it.
fn read_caused_job(tx: &Transaction<'_>, jid: JobId) -> Result<Option<CausedJob>, StoreError> {
    let Some(row) = job::get(&tx.overlay, jid)? else { return Ok(None) };

    // The job was checked before it was opened, so its signature needs no verification.
    let job = job::decode_job(jid, &row.job)?;
    Ok(job.cause.map(|cause| (cause, row.expected)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MasterId;

    /// Records `copies`, each of which is a second, a master of three, a digest and a number.
    /// Returns how many of them are published.
    fn count_published(copies: &[(u64, u64, u64, u32)]) -> usize {
        let mut sender = SenderRow::default();
        let mut published = 0;
        for &(second, master, digest, number) in copies {
            let copy = EventCopy::Received { digest, master: MasterId(master), number };
            let now = LogicalTime::ZERO.plus(Duration::from_secs(second));
            published += usize::from(record_copy(&mut sender, copy, 3, now));
        }
        published
    }

    #[test]
    fn an_event_is_published_as_often_as_one_master_has_received_it() {
        assert_eq!(count_published(&[(0, 1, 7, 1), (0, 2, 7, 2), (0, 3, 7, 3)]), 1);
        assert_eq!(count_published(&[(0, 1, 7, 1), (0, 1, 7, 2), (0, 2, 7, 3), (0, 2, 7, 4)]), 2);
        assert_eq!(count_published(&[(0, 1, 7, 1), (0, 2, 8, 2)]), 2, "different events");
        assert_eq!(count_published(&[(0, 1, 7, 1), (0, 1, 7, 1)]), 1, "a repeated proposal");
    }

    #[test]
    fn a_late_event_is_a_copy_only_if_the_minion_has_sent_it_to_several_masters() {
        assert_eq!(count_published(&[(0, 1, 7, 1), (0, 2, 7, 2), (3600, 3, 7, 3)]), 1);
        assert_eq!(count_published(&[(0, 1, 7, 1), (3600, 3, 7, 3)]), 2);
    }

    #[test]
    fn a_late_copy_is_recognised_when_the_minion_repeats_it() {
        let copies = [(0, 1, 7, 1), (0, 2, 7, 1), (3600, 3, 7, 1), (3660, 3, 7, 1)];
        assert_eq!(count_published(&copies), 1);
    }

    #[test]
    fn each_process_starts_once() {
        let mut sender = SenderRow::default();
        let start =
            |process| record_copy(&mut sender, EventCopy::Start { process }, 3, LogicalTime::ZERO);

        assert_eq!([1, 1, 2, 1].map(start), [true, false, true, false]);
    }
}
