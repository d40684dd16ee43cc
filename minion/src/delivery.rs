//! The queue of job outcomes that the masters have not committed yet. This module does no I/O.
//!
//! An outcome is split into parts, and a call to the master carries parts of one or more outcomes.
//! The master responds with a verdict for each part. [`Delivery`] chooses the parts for the next
//! call and interprets the verdicts.
//!
//! **Invariants.** An outcome is in at most one call at a time. Its parts are sent in order, and it
//! is done when every part has a verdict. No outcome is lost: however a call ends, each outcome in
//! it is done, set aside as invalid, or queued again.

use saltern_wire::JobId;
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::limits::{RETURN_PART_OVERHEAD_BYTES, SESSION_MESSAGE_BYTES_MAX};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of bytes of return parts in one call. It leaves 64 KiB of a session message
/// for the envelope.
const CALL_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX - 64 * 1024;

/// The maximum number of return parts in one call, which is the number that a master puts into one
/// log entry.
const CALL_PARTS_MAX: usize = saltern_wire::limits::RETURNS_PER_ENTRY_MAX;

/// The location of a job outcome that is waiting to be delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutcomeLocation {
    /// The outcome is a file in the outbox.
    Disk,
    /// The outcome is only in memory. This is used for refusals and for functions without side
    /// effects.
    Memory(Arc<Vec<ReturnPart>>),
}

/// The result of reading a job's outcome from the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoadedOutcome {
    /// The outcome, split into parts.
    Parts(Vec<ReturnPart>),
    /// The outcome was not read, because even its first part exceeds the size limit.
    TooLarge,
    /// The outcome cannot be read at the moment.
    Unreadable,
}

/// The delivery status of one job's outcome.
#[derive(Debug, Clone)]
struct QueuedOutcome {
    source: OutcomeLocation,
    /// The index of the first part of the outcome that the master has not acknowledged yet.
    next_part: u16,
    in_flight: bool,
    /// Whether the outcome must be sent in a call of its own. This is set when the master rejects a
    /// call with several outcomes, to find out which outcome is invalid.
    send_alone: bool,
}

/// A summary of the job outcomes in one call that awaits the master's response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReturnsInFlight {
    /// For each job, in the order of the call: its ID, the number of its parts in this call, and
    /// the total number of parts of its outcome.
    pub jobs: Vec<(JobId, u16, u16)>,
    /// The total size of the parts in the call, in bytes, including the overhead of each part.
    pub bytes: usize,
}

/// The final result of delivering a job's outcome, for the agent to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The masters have given their final verdict on the outcome, so the agent can delete it.
    Done(JobId, OutcomeLocation, ReturnVerdict),
    /// The masters will never accept the outcome, for the given reason. The agent sets it aside for
    /// an operator to inspect.
    Invalid(JobId, OutcomeLocation, String),
}

/// The queue of job outcomes that are waiting for the masters to commit them.
#[derive(Debug, Clone, Default)]
pub struct Delivery {
    items: BTreeMap<JobId, QueuedOutcome>,
    /// Whether the last call left out an outcome because of the size limits.
    has_backlog: bool,
}

impl Delivery {
    /// Queues the outcome of job `jid`. Does nothing if that job's outcome is already queued.
    pub fn add(&mut self, jid: JobId, source: OutcomeLocation) {
        self.items.entry(jid).or_insert(QueuedOutcome {
            source,
            next_part: 0,
            in_flight: false,
            send_alone: false,
        });
    }

    /// Returns whether the outcome of job `jid` is queued or in flight.
    pub fn contains(&self, jid: JobId) -> bool {
        self.items.contains_key(&jid)
    }

    /// Returns the number of outcomes that are queued or in flight.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether no outcome is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the total size in bytes of the outcomes that are held in memory instead of the
    /// outbox.
    pub fn memory_bytes(&self) -> usize {
        let bytes_of = |item: &QueuedOutcome| match &item.source {
            OutcomeLocation::Disk => 0,
            OutcomeLocation::Memory(parts) => {
                parts.iter().map(|part| part.weight() + RETURN_PART_OVERHEAD_BYTES).sum()
            }
        };
        self.items.values().map(bytes_of).sum()
    }

    /// Returns whether the last [`Self::next_call`] left out an outcome because of the size limits.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Builds the next call to the master, with at most `bytes_max` bytes of return parts, and
    /// marks its outcomes as in flight.
    ///
    /// The oldest outcomes go first. An outcome that does not fit does not block later ones.
    /// `load(jid, limit)` reads an outcome from the outbox, unless its first part is larger than
    /// `limit` bytes.
    ///
    /// Returns the parts and a summary to pass back with the master's response, or `None` if no
    /// queued outcome fits.
    pub fn next_call(
        &mut self,
        bytes_max: usize,
        mut load: impl FnMut(JobId, usize) -> LoadedOutcome,
    ) -> Option<(Vec<ReturnPart>, ReturnsInFlight)> {
        let bytes_max = bytes_max.min(CALL_BYTES_MAX);
        self.has_backlog = false;

        let mut parts: Vec<ReturnPart> = Vec::new();
        let mut flight = ReturnsInFlight::default();
        for (jid, item) in self.items.iter_mut().filter(|(_, item)| !item.in_flight) {
            let bytes_left = bytes_max.saturating_sub(flight.bytes);
            if bytes_left <= RETURN_PART_OVERHEAD_BYTES || parts.len() >= CALL_PARTS_MAX {
                self.has_backlog = true;
                break;
            }

            // An outcome with `send_alone` must not share a call with others.
            if item.send_alone && !parts.is_empty() {
                continue;
            }

            // Get the outcome's parts. Skip the outcome if they are not available.
            let outcome_parts = match &item.source {
                OutcomeLocation::Memory(outcome_parts) if outcome_parts.is_empty() => continue,
                OutcomeLocation::Memory(outcome_parts) => outcome_parts.as_ref().clone(),
                OutcomeLocation::Disk => {
                    match load(*jid, bytes_left - RETURN_PART_OVERHEAD_BYTES) {
                        LoadedOutcome::Parts(outcome_parts) if !outcome_parts.is_empty() => {
                            outcome_parts
                        }
                        LoadedOutcome::Parts(_) | LoadedOutcome::Unreadable => continue,
                        LoadedOutcome::TooLarge => {
                            self.has_backlog = true;
                            continue;
                        }
                    }
                }
            };

            // Add as many of the unacknowledged parts as fit.
            let total_parts = outcome_parts[0].parts;
            let mut parts_taken = 0;
            for part in outcome_parts.into_iter().skip(usize::from(item.next_part)) {
                let bytes = part.weight() + RETURN_PART_OVERHEAD_BYTES;
                if flight.bytes + bytes > bytes_max || parts.len() >= CALL_PARTS_MAX {
                    self.has_backlog = true;
                    break;
                }

                flight.bytes += bytes;
                parts_taken += 1;
                parts.push(part);
            }

            if parts_taken > 0 {
                item.in_flight = true;
                flight.jobs.push((*jid, parts_taken, total_parts));
                if item.send_alone {
                    break;
                }
            }
        }

        (!parts.is_empty()).then_some((parts, flight))
    }

    /// Applies the master's response to a call, which has one verdict for each part, in order.
    /// Returns the outcomes that are now completely delivered.
    pub fn handle_recorded(
        &mut self,
        flight: &ReturnsInFlight,
        verdicts: &[ReturnVerdict],
    ) -> Vec<DeliveryResult> {
        let mut verdicts = verdicts.iter().copied();
        let mut settled = Vec::new();
        for (jid, parts_taken, total_parts) in &flight.jobs {
            let job_verdicts: Vec<ReturnVerdict> =
                verdicts.by_ref().take(usize::from(*parts_taken)).collect();
            let Some(item) = self.items.get_mut(jid) else { continue };
            item.in_flight = false;
            item.send_alone = false;

            // If the master sent too few verdicts, the remaining parts are sent again.
            item.next_part += u16::try_from(job_verdicts.len()).unwrap_or(0);
            if item.next_part < *total_parts {
                continue;
            }

            // All parts are acknowledged. Any verdict other than `Part` is final for the outcome.
            match job_verdicts.iter().rev().find(|verdict| **verdict != ReturnVerdict::Part) {
                Some(verdict) => {
                    let source = item.source.clone();
                    self.items.remove(jid);
                    settled.push(DeliveryResult::Done(*jid, source, *verdict));
                }
                // The master stored every part but never assembled the outcome, so it must have
                // lost earlier parts in the meantime. Send all parts again.
                None => item.next_part = 0,
            }
        }

        settled
    }

    /// Queues the outcomes of a call again, after the call got no response or was refused
    /// temporarily.
    pub fn handle_failed(&mut self, flight: &ReturnsInFlight) {
        for (jid, _, _) in &flight.jobs {
            if let Some(item) = self.items.get_mut(jid) {
                item.in_flight = false;
            }
        }
    }

    /// Handles a call that the master rejected permanently.
    ///
    /// If the call had a single outcome, removes that outcome and returns it as invalid. Otherwise
    /// returns nothing, and marks each outcome to be retried in a call of its own.
    pub fn handle_invalid(
        &mut self,
        flight: &ReturnsInFlight,
        reason: &str,
    ) -> Vec<DeliveryResult> {
        if let [(jid, _, _)] = flight.jobs[..] {
            let Some(item) = self.items.remove(&jid) else { return Vec::new() };
            return vec![DeliveryResult::Invalid(jid, item.source, reason.to_owned())];
        }

        for (jid, _, _) in &flight.jobs {
            if let Some(item) = self.items.get_mut(jid) {
                item.in_flight = false;
                item.send_alone = true;
            }
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::job::{Outcome, OutcomeKind};
    use saltern_wire::{LogicalTime, Value};

    fn jid(number: u64) -> JobId {
        JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000 + number * 1000), 1)
    }

    /// Returns the parts of an outcome for job `number` whose value is a string of `len` bytes.
    fn parts(number: u64, len: usize) -> Vec<ReturnPart> {
        let value = Value::String("x".repeat(len));
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value,
            duration_ms: 0,
        };
        ReturnPart::split(jid(number), &outcome).expect("below the limit")
    }

    /// Returns a queue with one in-memory outcome for each length in `lens`.
    fn queue_with_lengths(lens: &[usize]) -> Delivery {
        let mut delivery = Delivery::default();
        for (number, len) in (0..).zip(lens) {
            delivery.add(jid(number), OutcomeLocation::Memory(Arc::new(parts(number, *len))));
        }
        delivery
    }

    fn load_nothing(_: JobId, _: usize) -> LoadedOutcome {
        LoadedOutcome::Unreadable
    }

    #[test]
    fn small_returns_share_a_call_and_large_ones_take_several() {
        let mut delivery = queue_with_lengths(&[10, 3 << 20, 10]);
        let mut done = Vec::new();
        let mut calls = 0;
        while let Some((parts, flight)) = delivery.next_call(usize::MAX, load_nothing) {
            calls += 1;
            assert!(parts.iter().map(|part| part.body.len()).sum::<usize>() <= CALL_BYTES_MAX);
            let verdict = |part: &ReturnPart| {
                if part.part + 1 == part.parts {
                    ReturnVerdict::Committed
                } else {
                    ReturnVerdict::Part
                }
            };
            let verdicts: Vec<ReturnVerdict> = parts.iter().map(verdict).collect();
            done.extend(delivery.handle_recorded(&flight, &verdicts));
            assert!(calls < 20);
        }

        assert_eq!(done.len(), 3);
        assert!(calls >= 4, "3 MiB do not fit {calls} calls of 1 MiB");
        assert!(delivery.is_empty());
    }

    /// The byte limit of a call holds back only the job outcomes that exceed it. The queue starts
    /// with jobs 0 to 2 in memory, of which job 1 is large, and job 7 on disk.
    #[test]
    fn an_outcome_over_the_size_limit_waits_and_blocks_no_others() {
        let mut delivery = queue_with_lengths(&[10, 100_000, 10]);
        delivery.add(jid(7), OutcomeLocation::Disk);

        // With a limit of 10,000 bytes, only the two small outcomes are sent.
        let mut loads = Vec::new();
        let (_, flight) = delivery
            .next_call(10_000, |jid, limit| {
                loads.push((jid, limit));
                LoadedOutcome::TooLarge
            })
            .expect("two are small");
        assert_eq!(flight.jobs.iter().map(|(jid, ..)| *jid).collect::<Vec<_>>(), [jid(0), jid(2)]);
        assert_eq!(
            loads,
            [(jid(7), 10_000 - flight.bytes - RETURN_PART_OVERHEAD_BYTES)],
            "the loader is passed the remaining size limit"
        );
        assert!(delivery.has_backlog());
        assert_eq!(delivery.next_call(10_000, load_nothing), None);
        assert!(delivery.has_backlog(), "the large outcome is still queued");

        // With a higher limit, the large outcome is sent too.
        let (parts, flight) = delivery.next_call(200_000, load_nothing).expect("now it fits");
        assert_eq!(
            flight.bytes,
            parts.iter().map(|part| part.weight() + RETURN_PART_OVERHEAD_BYTES).sum::<usize>()
        );
        assert!(!delivery.has_backlog(), "an unreadable outcome is not a backlog");
    }

    #[test]
    fn an_outcome_without_parts_blocks_no_others() {
        let mut delivery = queue_with_lengths(&[10]);
        delivery.add(jid(7), OutcomeLocation::Memory(Arc::default()));
        let (_, flight) =
            delivery.next_call(usize::MAX, load_nothing).expect("one outcome is queued");
        assert_eq!(flight.jobs, [(jid(0), 1, 1)]);
        assert_eq!(delivery.next_call(usize::MAX, load_nothing), None);
    }

    #[test]
    fn a_failed_call_is_sent_again_and_no_outcome_is_in_two_calls() {
        let mut delivery = queue_with_lengths(&[10, 10]);
        let (first, flight) =
            delivery.next_call(usize::MAX, load_nothing).expect("two outcomes are queued");
        assert_eq!(delivery.next_call(usize::MAX, load_nothing), None);
        delivery.handle_failed(&flight);
        assert_eq!(
            delivery.next_call(usize::MAX, load_nothing).map(|(parts, _)| parts),
            Some(first)
        );
    }

    #[test]
    fn outcomes_without_a_verdict_stay_queued() {
        let mut delivery = queue_with_lengths(&[10, 10]);
        let (_, flight) =
            delivery.next_call(usize::MAX, load_nothing).expect("two outcomes are queued");
        assert_eq!(delivery.handle_recorded(&flight, &[ReturnVerdict::Duplicate]).len(), 1);
        assert_eq!(
            delivery.next_call(usize::MAX, load_nothing).expect("one outcome is queued").1.jobs,
            [(jid(1), 1, 1)]
        );
    }

    #[test]
    fn one_invalid_return_does_not_hold_up_the_others() {
        let mut delivery = queue_with_lengths(&[10, 10, 10]);
        let (_, flight) =
            delivery.next_call(usize::MAX, load_nothing).expect("three outcomes are queued");
        assert!(delivery.handle_invalid(&flight, "too large").is_empty());

        let mut set_aside = 0;
        let mut done = 0;
        while let Some((parts, flight)) = delivery.next_call(usize::MAX, load_nothing) {
            assert_eq!(parts.len(), 1, "each outcome is sent alone");
            if parts[0].jid == jid(1) {
                set_aside += delivery.handle_invalid(&flight, "too large").len();
            } else {
                done += delivery.handle_recorded(&flight, &[ReturnVerdict::Committed]).len();
            }
        }

        assert_eq!((set_aside, done), (1, 2));
    }
}
