//! Handles the calls with which minions send events, and limits their rate.
//!
//! A minion that exceeds its rate loses nothing. Its call is served, and its next one is refused as
//! busy until the excess is paid off. Meanwhile the events wait in the minion's outbox. The limits
//! belong to the minion and not to its session, so reconnecting does not reset them.

use super::calls::Caller;
use super::{Sessions, SessionsState, quota};
use crate::inbox::{InboxCaller, to_call_error, unreadable_table_error};
use saltern_consensus::admission::rejections::Reason;
use saltern_store::command::{EventCopy, MinionEvents, ProposedEvent};
use saltern_store::quota::Allowance;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::minion_event::{
    CALL_BYTES_MAX, CALL_EVENTS_MAX, MinionEvent, NumberedEvent, check_tag_owner,
};
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::{LogIndex, MinionId, Ordinal, cast, event};
use std::collections::BTreeMap;
use std::time::Duration;

/// The sustained number of events per second that one minion may send.
const EVENTS_PER_SECOND: u32 = 10;

/// The number of events that one minion may send in a burst. It allows for a large state run with
/// `state_events`.
const EVENTS_BURST: u32 = 1_000;

/// The sustained size of one minion's events, in bytes per second.
const BYTES_PER_SECOND: u32 = 16 << 10;

/// The size of the events that one minion may send in a burst, in bytes.
const BYTES_BURST: u32 = 1 << 20;

/// The time after which the limits of a silent minion are forgotten. Its buckets are full by then.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// The longest wait for a majority to confirm the number of a minion's last event. It is well below
/// a call's deadline, because a minion leaves a master that does not respond.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The rate limits of all minions that have recently sent events to this master.
#[derive(Default)]
pub(super) struct EventRates(Mutex<Rates>);

#[derive(Default)]
struct Rates {
    by_minion: BTreeMap<Ordinal, MinionRate>,
    /// The monotonic time at which silent minions are next forgotten.
    next_sweep: Duration,
}

struct MinionRate {
    events: Bucket,
    bytes: Bucket,
    /// The monotonic time from which the minion may make its next call.
    not_before: Duration,
}

/// The rate limit's decision about one call.
pub(super) enum Admission {
    /// The call is served. `throttled` is whether it has exceeded the limit.
    Served { throttled: bool },
    /// The minion has to wait this long.
    Wait(Duration),
}

impl EventRates {
    /// Charges a call with `count` events of `bytes` bytes to `minion`, unless it has to wait.
    pub(super) fn admit(
        &self,
        minion: Ordinal,
        count: usize,
        bytes: usize,
        now: Duration,
    ) -> Admission {
        let mut rates = self.0.lock();
        if now >= rates.next_sweep {
            rates.next_sweep = now + FORGET_AFTER;
            rates.by_minion.retain(|_, rate| now < rate.not_before + FORGET_AFTER);
        }

        let rate = rates.by_minion.entry(minion).or_insert_with(|| MinionRate {
            events: Bucket::new(EVENTS_PER_SECOND, EVENTS_BURST, now),
            bytes: Bucket::new(BYTES_PER_SECOND, BYTES_BURST, now),
            not_before: now,
        });
        if now < rate.not_before {
            return Admission::Wait(rate.not_before.saturating_sub(now));
        }

        // A call without events also makes work for the leader.
        let pause_for_count = rate.events.spend(cast::saturating::<u32>(count.max(1)), now);
        let pause_for_bytes = rate.bytes.spend(cast::saturating::<u32>(bytes), now);
        let pause = pause_for_count.max(pause_for_bytes);
        rate.not_before = now + pause;
        Admission::Served { throttled: !pause.is_zero() }
    }
}

/// Commits the caller's `events`, and returns the highest number among all its committed events.
///
/// An empty list writes nothing, but this master first catches up with the leader. The minion
/// numbers its next events from the response, so an outdated number would make the cluster skip
/// them.
///
/// Fails with `Invalid` if an event or the call exceeds a limit, with `Busy` if the minion has
/// exceeded its rate or quota, and with another `CallError` if the cluster cannot write now.
pub(super) async fn publish(
    shared: &SessionsState,
    caller: &Caller<'_>,
    events: Vec<NumberedEvent>,
) -> Result<(CallResponse, LogIndex), CallError> {
    let applied_at = commit(shared, caller.minion, caller.inbox_caller(), events, None).await?;
    let tables = shared.replica.tables();
    if tables.revision() < applied_at {
        return Err(CallError::Unknown);
    }

    // The state machine has also skipped the events if the key was revoked in the meantime.
    let last_number =
        tables.last_event_number(caller.ordinal).map_err(|error| unreadable_table_error(&error))?;
    if tables.ordinal_of(caller.minion) != Some(caller.ordinal) {
        return Err(CallError::NotAccepted);
    }
    Ok((CallResponse::EventNumber(last_number), applied_at))
}

impl Sessions {
    /// Commits a `copy` of the `events` of a stock minion. Repeating the call is harmless.
    ///
    /// Fails in the same cases as a native minion's call.
    pub async fn publish_stock_events(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        events: Vec<MinionEvent>,
        copy: EventCopy,
        deadline: Duration,
    ) -> Result<(), CallError> {
        let unnumbered = |event| NumberedEvent { number: 0, age_ms: 0, event };
        let events = events.into_iter().map(unnumbered).collect();
        let caller = InboxCaller { ordinal, deadline };
        commit(&self.shared, minion, caller, events, Some(copy)).await.map(drop)
    }
}

/// Checks the `events` of `minion` against the limits, commits them and returns their log index.
async fn commit(
    shared: &SessionsState,
    minion: &MinionId,
    caller: InboxCaller,
    events: Vec<NumberedEvent>,
    copy: Option<EventCopy>,
) -> Result<LogIndex, CallError> {
    let bytes = check_events(&events)?;

    let now = shared.io.clock.monotonic();
    let throttled = match shared.event_rates.admit(caller.ordinal, events.len(), bytes, now) {
        Admission::Served { throttled } => throttled,
        Admission::Wait(pause) => {
            return Err(CallError::Busy { retry_after_ms: cast::millis(pause) + 1 });
        }
    };
    if throttled {
        shared.rejections.count_and_report(Reason::EventRate, minion.as_str());
    }

    // The state machine skips these events. It is deterministic, so the report is made here.
    let tables = shared.replica.tables();
    let patterns = tables.settings().minion_event_tags.clone();
    for sent in &events {
        if check_tag_owner(&sent.event.tag, minion, &patterns).is_err() {
            shared.rejections.count_and_report(Reason::EventTag, minion.as_str());
        }
    }

    if events.is_empty() {
        let within = CONFIRM_TIMEOUT.min(caller.deadline.saturating_sub(now));
        shared.replica.confirm(within).await.map_err(|error| to_call_error(&error))
    } else {
        let _reservation = quota::reserve(shared, caller.ordinal, Allowance::Quota, bytes)
            .map_err(|over| quota::postpone(&over, copy.is_some()))?;
        let events = events.into_iter().map(|sent| ProposedEvent::new(sent, minion)).collect();
        let call = MinionEvents { minion: caller.ordinal, events, throttled, copy };
        shared.inbox.publish(caller, call, bytes).await
    }
}

/// Tells the caller whether it may send events with `tag`.
///
/// Fails with `Invalid` if it may not.
pub(super) fn check_tag(
    shared: &SessionsState,
    caller: &Caller<'_>,
    tag: &str,
) -> Result<(CallResponse, LogIndex), CallError> {
    let revision = shared.replica.revision();
    let patterns = shared.replica.tables().settings().minion_event_tags.clone();
    event::check_tag(tag).map_err(|error| CallError::Invalid(error.to_string()))?;

    if let Err(error) = check_tag_owner(tag, caller.minion, &patterns) {
        shared.rejections.count_and_report(Reason::EventTag, caller.minion.as_str());
        return Err(CallError::Invalid(error.to_string()));
    }
    Ok((CallResponse::Done, revision))
}

/// Validates the events of one call, and returns their total size in bytes.
fn check_events(events: &[NumberedEvent]) -> Result<usize, CallError> {
    let mut bytes = 0;
    for (index, sent) in events.iter().enumerate() {
        sent.event.check().map_err(|error| CallError::Invalid(error.to_string()))?;
        bytes += sent.event.bytes();

        if index >= CALL_EVENTS_MAX || bytes > CALL_BYTES_MAX {
            return Err(CallError::Invalid(format!(
                "the minion's request has more than {CALL_EVENTS_MAX} events or {CALL_BYTES_MAX} \
                 bytes of events; this is a bug in the minion, please report it"
            )));
        }
    }
    Ok(bytes)
}
