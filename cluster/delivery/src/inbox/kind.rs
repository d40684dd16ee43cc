//! The kinds of items that the inbox writes to the log in batches: job acceptances together with
//! parts of returns, new stamps for unchanged mine values, and events.

use super::batch_queue::BatchLimits;
use super::{EAGER_ENTRIES_MAX, ENTRIES_IN_FLIGHT_MAX, ITEM_OVERHEAD_BYTES};
use saltern_store::Tables;
use saltern_store::command::{
    Command, JobCommand, MineAffirmation, MineCommand, MinionCommand, MinionEvents, Reply,
};
use saltern_store::returns::ProposedReturn;
use saltern_wire::job::ReturnVerdict;
use saltern_wire::limits::{RETURN_BATCH_BYTES_MAX, RETURNS_PER_ENTRY_MAX};
use saltern_wire::{JobId, Ordinal, fault_point};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of job acceptances in one log entry. At about 40 bytes each, they stay well
/// below the size limit of an entry.
const ACCEPTS_PER_ENTRY_MAX: usize = 4096;

/// The maximum number of updates in one log entry that only raise the stamp (version) of an
/// unchanged mine value. At up to 180 bytes each, they stay well below the size limit of an entry.
const AFFIRMS_PER_ENTRY_MAX: usize = 1024;

/// A kind of item that the inbox writes to the log in batches.
pub(super) trait BatchKind: Send + 'static {
    /// The type of one item.
    type Item: Clone + Send + 'static;
    /// The result for one item, which is returned to its sender.
    type Verdict: Send + 'static;
    /// The limits on the size and number of batches.
    const BOUNDS: BatchLimits;
    /// Returns the number of bytes that `item` counts towards the size of a batch.
    fn weight(item: &Self::Item) -> usize;
    /// Returns whether the state machine's reply contains a separate result for this item.
    fn has_own_verdict(_: &Self::Item) -> bool {
        false
    }
    /// Returns the longest time for which `item` may wait for others to share its log entry, or
    /// `None` if it must be written at once.
    fn linger(_: &Self::Item, _: &Tables) -> Option<Duration> {
        None
    }

    /// Builds the command that writes a batch of items to the log.
    fn command(items: Vec<Self::Item>) -> Command;
    /// Splits the state machine's reply into one result per item, in order. `has_own_verdict` marks
    /// the items for which the reply contains a separate result. Returns `None` if the reply does
    /// not match.
    fn verdicts(reply: Reply, has_own_verdict: &[bool]) -> Option<Vec<Self::Verdict>>;
}

/// The batch kind for job acceptances and parts of returns. One log entry holds those of many
/// minions.
pub(super) enum Deliveries {}

/// A minion's report about a job: an acceptance or a part of its return.
#[derive(Debug, Clone)]
pub(super) enum Delivery {
    /// The minion has stored the job on its disk.
    Accepted(JobId, Ordinal),
    /// The minion sent one part of a return, or this master has summarized all its parts.
    Part(Ordinal, ProposedReturn),
}

/// The result of writing a job acceptance or a part of a return to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivered {
    /// The acceptance was recorded, or was superseded by a complete return in the same batch.
    Accepted,
    /// The state machine's result for a part of a return.
    Recorded(ReturnVerdict),
}

/// The minimum size in bytes that a part of a return counts towards a batch. With it, the byte
/// limit also enforces the limit on the number of parts in an entry.
const PART_WEIGHT_MIN: usize = RETURN_BATCH_BYTES_MAX / RETURNS_PER_ENTRY_MAX;

/// The size in bytes that an acceptance counts towards a batch. It is one acceptance's share of an
/// entry that is full of them.
const ACCEPT_WEIGHT: usize = RETURN_BATCH_BYTES_MAX / ACCEPTS_PER_ENTRY_MAX;

/// The number of minions from which the reports of a state run wait to share log entries (ADR 100).
pub(super) const LINGER_MINIONS_MIN: u64 = 50;

/// The longest wait of a return from a state run on many minions.
pub(super) const RETURN_LINGER: Duration = Duration::from_millis(500);

/// The longest wait of an acceptance of such a run. It is below the shortest time after which a
/// master offers a job again.
const ACCEPT_LINGER: Duration = Duration::from_millis(100);

impl BatchKind for Deliveries {
    type Item = Delivery;
    type Verdict = Delivered;
    const BOUNDS: BatchLimits = BatchLimits {
        items_max: ACCEPTS_PER_ENTRY_MAX,
        bytes_max: RETURN_BATCH_BYTES_MAX,
        in_flight_max: ENTRIES_IN_FLIGHT_MAX,
        eager_max: EAGER_ENTRIES_MAX,
    };

    fn weight(item: &Delivery) -> usize {
        match item {
            Delivery::Accepted(..) => ACCEPT_WEIGHT,
            Delivery::Part(_, part) => (part.weight() + ITEM_OVERHEAD_BYTES).max(PART_WEIGHT_MIN),
        }
    }

    fn has_own_verdict(item: &Delivery) -> bool {
        matches!(item, Delivery::Part(..))
    }

    fn linger(item: &Delivery, tables: &Tables) -> Option<Duration> {
        let (jid, linger) = match item {
            Delivery::Accepted(jid, _) => (jid, ACCEPT_LINGER),
            Delivery::Part(_, ProposedReturn::Whole(part, _)) => (&part.jid, RETURN_LINGER),
            // The minion may be waiting to send its next part.
            Delivery::Part(..) => return None,
        };
        (tables.state_run_width(jid) >= LINGER_MINIONS_MIN).then_some(linger)
    }

    /// Builds the log command for a batch of job acceptances and parts of returns. An acceptance is
    /// omitted if the batch holds the same minion's complete return for that job, which implies it.
    fn command(items: Vec<Delivery>) -> Command {
        let mut accepted = Vec::new();
        let mut returns = Vec::new();
        let mut fully_returned = BTreeSet::new();

        // An ordinal is the number that identifies an accepted minion. A return with only one part
        // is complete.
        for item in items {
            match item {
                Delivery::Accepted(jid, ordinal) => accepted.push((jid, ordinal)),
                Delivery::Part(ordinal, part) => {
                    if matches!(part, ProposedReturn::Whole(..)) {
                        fully_returned.insert((part.jid(), ordinal));
                    }
                    returns.push((ordinal, part));
                }
            }
        }

        accepted.retain(|acceptance| !fully_returned.contains(acceptance));

        // Use the narrowest command that holds the batch.
        if returns.is_empty() {
            return Command::Job(JobCommand::Accept { accepted });
        }

        // Tests can inject a crash or a pause here.
        fault_point!("return.commit.before");
        if accepted.is_empty() {
            return Command::Job(JobCommand::Record { returns });
        }

        Command::Job(JobCommand::Deliver { accepted, returns })
    }

    /// Splits the reply to a committed batch into one result per item, before any caller gets its
    /// reply. Returns `None` if the reply does not have exactly one result per part of a return.
    fn verdicts(reply: Reply, has_own_verdict: &[bool]) -> Option<Vec<Delivered>> {
        let mut recorded = match reply {
            Reply::Recorded(verdicts) => {
                fault_point!("return.commit.after");
                verdicts.into_iter()
            }
            Reply::Done => Vec::new().into_iter(),
            Reply::Keys(_)
            | Reply::Opened { .. }
            | Reply::Sent { .. }
            | Reply::Joined { .. }
            | Reply::Runner(_)
            | Reply::Claimed(_)
            | Reply::Revoked(_)
            | Reply::Freezes(_)
            | Reply::OpenWork(_)
            | Reply::Token { .. } => {
                return None;
            }
        };

        let mut verdicts = Vec::with_capacity(has_own_verdict.len());
        for &is_part in has_own_verdict {
            let verdict =
                if is_part { Delivered::Recorded(recorded.next()?) } else { Delivered::Accepted };
            verdicts.push(verdict);
        }

        if recorded.next().is_some() {
            return None;
        }
        Some(verdicts)
    }
}

/// The batch kind for raising the stamps (versions) of mine values that minions reported again
/// unchanged. Each item carries the size of its value, because applying the new stamp rewrites the
/// stored value.
pub(super) enum Affirms {}

impl BatchKind for Affirms {
    type Item = (MineAffirmation, usize);
    type Verdict = ();
    const BOUNDS: BatchLimits = BatchLimits {
        items_max: AFFIRMS_PER_ENTRY_MAX,
        bytes_max: RETURN_BATCH_BYTES_MAX,
        in_flight_max: 1,
        eager_max: 1,
    };

    fn weight((_, weight): &Self::Item) -> usize {
        *weight
    }

    fn command(affirmed: Vec<Self::Item>) -> Command {
        let affirmed = affirmed.into_iter().map(|(affirmation, _)| affirmation).collect();
        Command::Mine(MineCommand::Affirm { affirmed })
    }

    fn verdicts(_: Reply, has_own_verdict: &[bool]) -> Option<Vec<()>> {
        Some(vec![(); has_own_verdict.len()])
    }
}

/// The batch kind for minions' events. An item has all events of one call, so that they stay in
/// order, and their size in bytes.
///
/// Only one such entry is written at a time. Returns may use several, so they go first.
pub(super) enum Events {}

/// The maximum number of events in one log entry, which bounds the work of applying it.
const EVENTS_PER_ENTRY_MAX: usize = 512;

impl BatchKind for Events {
    type Item = (MinionEvents, usize);
    type Verdict = ();
    const BOUNDS: BatchLimits = BatchLimits {
        items_max: EVENTS_PER_ENTRY_MAX,
        bytes_max: RETURN_BATCH_BYTES_MAX,
        in_flight_max: 1,
        eager_max: 1,
    };

    /// Returns at least the events' share of a full entry, so that the byte limit also enforces the
    /// limit on their number.
    fn weight((call, bytes): &Self::Item) -> usize {
        (*bytes).max(call.events.len() * (RETURN_BATCH_BYTES_MAX / EVENTS_PER_ENTRY_MAX))
    }

    fn command(items: Vec<Self::Item>) -> Command {
        let calls = items.into_iter().map(|(call, _)| call).collect();
        Command::Minion(MinionCommand::Events { calls })
    }

    fn verdicts(_: Reply, has_own_verdict: &[bool]) -> Option<Vec<()>> {
        Some(vec![(); has_own_verdict.len()])
    }
}
