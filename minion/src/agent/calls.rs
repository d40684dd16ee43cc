//! The agent's calls to its master. This module chooses the calls to send, tracks those in flight,
//! and handles the responses.
//!
//! **Invariants.** Every call is idempotent. A call's payload is queued again if the call times
//! out, is refused temporarily, or loses its session. After a refusal, the minion backs off
//! exponentially, with full jitter.

use super::core::AgentCore;
use super::last_good::LastGoodReports;
use super::relay::{RelayQueue, RelayedCall};
use super::template_answers::AnswerReports;
use crate::attach::jittered;
use crate::credit::{Credit, CreditCharge};
use crate::delivery::{LoadedOutcome, ReturnsInFlight};
use crate::packages::Reporter;
use crate::statistics::Moment;
use saltern_states::masters::READS_MAX;
use saltern_wire::batch::SlotVerdict;
use saltern_wire::cast;
use saltern_wire::io::draw;
use saltern_wire::limits::{RETURN_PART_BYTES_MAX, RETURN_PART_OVERHEAD_BYTES};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::session::{Call, CallError, CallResponse, KeyStatus, ToMaster};
use saltern_wire::{JobId, Ordinal, fault_point};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time that the minion waits for the master's response to a call, long enough for several Raft
/// elections. The timer restarts whenever a long message makes progress on a slow link.
const CALL_DEADLINE: Duration = Duration::from_secs(20);

/// The maximum number of calls with job returns in flight. One call can be committed while the
/// others are in transit. More calls would only queue at the master.
const RETURN_CALLS_MAX: usize = 4;

/// The maximum number of calls in flight that the agent relays for running functions, not counting
/// file reads. Their responses can fill half of the master's send queue.
const RELAYED_CALLS_MAX: usize = 4;

/// The maximum number of jobs in one call that reports accepted jobs to the master.
const ACCEPT_JOBS_MAX: usize = 1_000;

/// The maximum number of requests in flight for permission to start a batched job. Each response
/// contains a job, so this bounds the data that a master queues for the session.
const CLAIM_CALLS_MAX: usize = 4;

/// The pause before the minion asks again for permission to start a batched job, after a response
/// that it could not act on. It doubles with each such response for the same job.
const CLAIM_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The longest such pause. A slot that is offered meanwhile must not time out.
const CLAIM_RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// The pause before the minion tries again to send events that it could not number on disk, or
/// after the master has rejected a call with events.
const EVENT_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause that a master can ask of the minion, in milliseconds.
const RETRY_AFTER_MS_MAX: u64 = 60_000;

/// The upper limit of the random backoff after the master refuses a call.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The base of the backoff after the master refuses a call. The backoff doubles with each
/// consecutive refusal.
const BACKOFF_BASE: Duration = Duration::from_millis(100);

/// The time for which a master may refuse or ignore every call before the minion tries another
/// master. It is long enough for several Raft elections. Each minion adds up to 50 % at random, so
/// that they do not all leave at once.
const REFUSING_MASTER_TIMEOUT: Duration = Duration::from_secs(20);

/// The minimum number of consecutive refused calls before the minion considers its master unusable.
/// A single call that times out counts as this many refusals.
const REFUSALS_MIN: u32 = 3;

/// The kind of a call to the master, with the data needed to handle its response or to retry it.
enum CallPurpose {
    /// A report that the minion has accepted these jobs.
    Accept(Vec<JobId>),
    /// A request for permission to start this batched job now.
    Claim(JobId),
    /// A delivery of job returns, and the flow-control allowance that it was charged to.
    Return(ReturnsInFlight, CreditCharge),
    /// A report of the grains that have this digest.
    Facts([u8; 32]),
    /// A report of mine values, identified by function name and sequence stamp.
    Mine(Vec<(String, MineStamp)>),
    /// A delivery of events up to this number, which is 0 if the call has no events.
    Events(u64),
    /// A report of the scheduled run with this local jid.
    Run(JobId),
    /// A delivery of rows of statistics.
    Statistics,
    /// The report of the last good revisions that has this number.
    LastGood(u64),
    /// A report of the host's packages.
    Packages,
    /// A call that the agent relays for a running function.
    Relayed(RelayedCall),
}

/// A call that has been sent to the master and awaits its response.
struct CallInFlight {
    purpose: CallPurpose,
    expires: Duration,
}

/// The pause before a batched job is claimed again.
struct ClaimRetry {
    pause: Duration,
    not_before: Duration,
}

/// The agent's calls in flight to its master, and its backoff after refused calls.
#[derive(Default)]
pub(super) struct Calls {
    /// The sequence number of the latest call.
    sequence: u64,
    /// The calls that await a response, by sequence number.
    in_flight: BTreeMap<u64, CallInFlight>,
    /// The flow control that limits how many bytes of job returns may be sent.
    credit: Credit,
    /// The calls of running functions that have not been sent yet.
    pub(super) relayed: RelayQueue,
    /// The filter for reports of the host's answers to templates.
    pub(super) answers: AnswerReports,
    /// The reports of the host's last good revisions.
    pub(super) last_good: LastGoodReports,
    /// The reports of the host's packages.
    pub(super) packages: Reporter,
    /// The end of the current backoff. No call is sent before this time.
    not_before: Duration,
    /// The pauses of the batched jobs whose claims must be repeated.
    claim_retries: BTreeMap<JobId, ClaimRetry>,
    /// The earliest time at which the minion may send events again.
    events_not_before: Duration,
    /// The number of consecutive calls that the master has refused.
    refusals: u32,
    /// The time since which the master has refused every call, and the time at which the minion
    /// gives up on that master. `None` if the master is accepting calls.
    refusal_period: Option<(Duration, Duration)>,
}

impl Calls {
    /// Returns the next time at which a call times out, a backoff ends, or the minion should give
    /// up on a master that refuses its calls.
    pub(super) fn deadline(&self, now: Duration) -> Option<Duration> {
        let first_timeout = self.in_flight.values().map(|call| call.expires).min();
        let backoff_end = (self.not_before > now).then_some(self.not_before);
        let claim_pause_end = self
            .claim_retries
            .values()
            .map(|retry| retry.not_before)
            .filter(|end| *end > now)
            .min();
        let event_pause_end = (self.events_not_before > now).then_some(self.events_not_before);
        let give_up_at =
            self.refusal_period.filter(|_| self.refusals >= REFUSALS_MIN).map(|(_, until)| until);
        first_timeout
            .into_iter()
            .chain(self.relayed.deadline())
            .chain(self.last_good.deadline(now))
            .chain(self.packages.deadline(now))
            .chain(backoff_end)
            .chain(claim_pause_end)
            .chain(event_pause_end)
            .chain(give_up_at)
            .min()
    }

    /// Discards the in-flight claim (request for permission to start) of the batched job `jid`, if
    /// there is one. Its response is then ignored, and the claim is sent again.
    ///
    /// This is needed when the job is killed. The kill arrives as a broadcast and can overtake the
    /// confirmation on the session. That confirmation would start the job after the kill had found
    /// nothing to stop. The response to a new claim takes the kill into account.
    pub(super) fn abandon_claim(&mut self, jid: JobId) {
        self.in_flight.retain(
            |_, call| !matches!(call.purpose, CallPurpose::Claim(claimed) if claimed == jid),
        );
    }

    /// Restarts the timeout of every call, because a long message is making slow progress on the
    /// link. Any call or its response may be that message, or be queued behind it.
    pub(super) fn handle_congestion(&mut self, now: Duration) {
        for call in self.in_flight.values_mut() {
            call.expires = now + CALL_DEADLINE;
            if let CallPurpose::Relayed(relayed) = &mut call.purpose {
                relayed.renew(now);
            }
        }
        self.relayed.renew(now);
    }

    /// Takes the oldest queued call of a running function that may be sent now. File reads and
    /// other calls have separate limits on how many may be in flight.
    fn next_relayed(&mut self) -> Option<RelayedCall> {
        let reads = self.count_in_flight(
            |purpose| matches!(purpose, CallPurpose::Relayed(relayed) if relayed.is_read()),
        );
        let others = self.count_in_flight(
            |purpose| matches!(purpose, CallPurpose::Relayed(relayed) if !relayed.is_read()),
        );

        self.relayed.next_call(|relayed| {
            if relayed.is_read() { reads < READS_MAX } else { others < RELAYED_CALLS_MAX }
        })
    }

    /// Returns the number of calls in flight whose purpose satisfies `predicate`.
    fn count_in_flight(&self, predicate: impl Fn(&CallPurpose) -> bool) -> usize {
        self.in_flight.values().filter(|call| predicate(&call.purpose)).count()
    }
}

impl AgentCore {
    /// Returns the messages with all calls that may be sent to the master now. Must be called only
    /// while attached to a trusted master.
    ///
    /// Large returns, events and the calls of running functions are held back until the minion has
    /// `subscribed` to the master's broadcasts. On a slow link, they would fill the queue and make
    /// the subscription's handshake time out.
    pub(super) fn next_calls(&mut self, subscribed: bool, now: Duration) -> Vec<ToMaster> {
        let mut messages = Vec::new();
        let Some(KeyStatus::Accepted { ordinal }) = self.key_status else { return messages };
        if now < self.calls.not_before {
            return messages;
        }

        // Report newly accepted jobs, with one such call in flight at a time.
        if !self.to_accept.is_empty()
            && self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Accept(_))) == 0
        {
            let jids: Vec<JobId> = self.to_accept.iter().copied().take(ACCEPT_JOBS_MAX).collect();
            messages.push(self.begin_call(
                Call::Accept(jids.clone()),
                CallPurpose::Accept(jids),
                now,
            ));
        }

        // Ask for permission to start batched jobs, and report the grains if they have changed.
        self.next_claims(&mut messages, now);
        if let Some((grains, digest)) = self.facts.next_call(ordinal) {
            messages.push(self.begin_call(Call::Facts(grains), CallPurpose::Facts(digest), now));
        }

        self.next_returns(&mut messages, subscribed, now);

        // Report mine values, also with one call in flight at a time.
        if self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Mine(_))) == 0
            && let Some(reports) = self.mine.next_call()
        {
            let stamp = |report: &MineReport| (report.function.clone(), report.stamp);
            let stamps = reports.iter().map(stamp).collect();
            messages.push(self.begin_call(
                Call::MineReport(reports),
                CallPurpose::Mine(stamps),
                now,
            ));
        }

        // The start event waits for the grains, unless they can never be reported.
        if self.facts.was_refused() {
            self.announce_start();
        }
        if subscribed {
            messages.extend(self.next_events(now));
        }

        // Report a run of the minion's own schedules, with one such call in flight at a time.
        if subscribed
            && self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Run(_))) == 0
            && let Some((run, call)) = self.next_run_report(now)
        {
            messages.push(self.begin_call(call, CallPurpose::Run(run), now));
        }

        if subscribed {
            messages.extend(self.next_last_good(ordinal, now));
            messages.extend(self.next_packages(ordinal, now));
        }

        // Pass on the calls that running functions make to the master.
        while subscribed && let Some(relayed) = self.calls.next_relayed() {
            messages.push(self.begin_call(
                relayed.call.clone(),
                CallPurpose::Relayed(relayed),
                now,
            ));
        }

        // Statistics go last, and wait for as long as returns do.
        if subscribed
            && !self.delivery.has_backlog()
            && let Some(sampling) = &mut self.sampling
            && let Some(call) = sampling.next_call(&self.io)
        {
            messages.push(self.begin_call(call, CallPurpose::Statistics, now));
        }

        messages
    }

    /// Returns the report of the last good revisions for the key `ordinal`, if one is due and none
    /// is in flight.
    fn next_last_good(&mut self, ordinal: Ordinal, now: Duration) -> Option<ToMaster> {
        if self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::LastGood(_))) > 0 {
            return None;
        }

        let list = self.rules.trust.master_list()?;
        let recipient = (list.generation, ordinal);
        let cluster = list.founding_cluster();
        let disk = self.io.disk.as_ref();
        let data_dir = &self.config.data_dir;
        let load = || saltern_states::last_good::load(disk, data_dir, cluster);
        let (call, number) = self.calls.last_good.next_call(recipient, load, now)?;
        Some(self.begin_call(call, CallPurpose::LastGood(number), now))
    }

    /// Returns the report of packages for the key `ordinal`, if one is due and none is in flight.
    fn next_packages(&mut self, ordinal: Ordinal, now: Duration) -> Option<ToMaster> {
        if self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Packages)) > 0 {
            return None;
        }

        let recipient = (self.rules.trust.generation(), ordinal);
        let call = self.calls.packages.next_call(recipient, Moment::of(self.io.clock.as_ref()))?;
        Some(self.begin_call(call, CallPurpose::Packages, now))
    }

    /// Returns the call with the oldest waiting events, if it may be sent now. Only one such call
    /// is in flight, because an event that overtook another would make the cluster skip that one.
    fn next_events(&mut self, now: Duration) -> Option<ToMaster> {
        if now < self.calls.events_not_before
            || self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Events(_))) > 0
        {
            return None;
        }

        let events = self.events.next_call().unwrap_or_else(|error| {
            self.log_refusal("event_outbox_unwritable", &error);
            self.calls.events_not_before = now + EVENT_RETRY_PAUSE;
            None
        })?;
        let last_number = events.last().map_or(0, |event| event.number);
        Some(self.begin_call(Call::Events(events), CallPurpose::Events(last_number), now))
    }

    /// Adds calls to `messages` that ask for permission to start the oldest batched jobs, except
    /// those with such a call already in flight and those that wait for a retry.
    fn next_claims(&mut self, messages: &mut Vec<ToMaster>, now: Duration) {
        self.calls.claim_retries.retain(|jid, _| self.to_claim.contains(jid));
        if self.to_claim.is_empty() {
            return;
        }

        let in_flight =
            self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Claim(_)));
        let is_unclaimed = |jid: &JobId| {
            self.calls.count_in_flight(
                |purpose| matches!(purpose, CallPurpose::Claim(claimed) if claimed == jid),
            ) == 0
        };
        let is_due = |jid: &JobId| {
            self.calls.claim_retries.get(jid).is_none_or(|retry| now >= retry.not_before)
        };
        let unclaimed = self.to_claim.iter().copied().filter(is_due).filter(is_unclaimed);
        let jids: Vec<JobId> = unclaimed.take(CLAIM_CALLS_MAX.saturating_sub(in_flight)).collect();

        for jid in jids {
            messages.push(self.begin_call(Call::ClaimSlot(jid), CallPurpose::Claim(jid), now));
        }
    }

    /// Starts or abandons the batched job `jid`, according to the masters' verdict on whether this
    /// minion may run it now.
    fn handle_slot(&mut self, jid: JobId, verdict: &SlotVerdict) {
        fault_point!("job.accept.after");
        if *verdict == SlotVerdict::Denied {
            tracing::warn!(
                %jid,
                "batched job not started: the job has ended, or this minion's slot in the batch \
                 has expired; check `saltern job show`, and run the job again if this minion \
                 still needs it"
            );
        }

        self.to_claim.remove(&jid);
        let actions = self.rules.handle_slot(jid, verdict);
        self.perform(actions);

        // The job is back in the set if the journal could not be written.
        if self.to_claim.contains(&jid) {
            self.delay_claim(jid);
        }
    }

    /// Postpones the next claim of `jid`, for longer each time. Other jobs are not affected.
    fn delay_claim(&mut self, jid: JobId) {
        let previous = self.calls.claim_retries.get(&jid);
        let pause = previous
            .map_or(CLAIM_RETRY_PAUSE, |retry| (retry.pause * 2).min(CLAIM_RETRY_PAUSE_MAX));
        let not_before = self.io.clock.monotonic() + pause;
        self.calls.claim_retries.insert(jid, ClaimRetry { pause, not_before });
    }

    /// Adds calls with job returns to `messages`, as far as the credit allows. The credit is the
    /// number of bytes that the master permits this minion to send.
    ///
    /// If some returns do not fit and the minion has `subscribed` to the master's broadcasts, asks
    /// the master for more credit.
    fn next_returns(&mut self, messages: &mut Vec<ToMaster>, subscribed: bool, now: Duration) {
        while self.calls.count_in_flight(|purpose| matches!(purpose, CallPurpose::Return(..)))
            < RETURN_CALLS_MAX
        {
            let delivery = &mut self.delivery;
            let outbox = &mut self.outbox;
            let load = |jid, bytes_max| {
                if !outbox.first_part_fits(jid, bytes_max) {
                    return LoadedOutcome::TooLarge;
                }
                outbox.load(jid).map(LoadedOutcome::Parts).unwrap_or_else(|error| {
                    tracing::error!(%jid, %error, "cannot read a job result from the data \
                                                   directory, so it was not sent to the master; \
                                                   check the disk");
                    LoadedOutcome::Unreadable
                })
            };

            // `parts` is the payload of the next call, and `flight` records what is in it until the
            // master replies.
            let Some((mut parts, flight)) =
                delivery.next_call(self.calls.credit.available_bytes(), load)
            else {
                if subscribed && self.delivery.has_backlog() {
                    let bytes = self.waiting_bytes();
                    if let Some(bytes) = self.calls.credit.request_credit(bytes) {
                        messages.push(ToMaster::Want { bytes });
                    }
                }
                return;
            };

            // A run that has not reached the queue yet may have begun earlier too.
            let is_alone = self.delivery.len() == 1
                && self.state_runs().next().is_none()
                && !self.scheduled.has_unreported_runs();
            for part in &mut parts {
                part.is_alone = is_alone;
            }

            fault_point!("outbox.send.before");
            let charge = self.calls.credit.charge(flight.bytes);
            messages.push(self.begin_call(
                Call::Return(parts),
                CallPurpose::Return(flight, charge),
                now,
            ));
        }
    }

    /// Returns the size in bytes of the job outcomes that are not in flight yet. The estimate may
    /// be slightly too high.
    fn waiting_bytes(&self) -> u64 {
        let bytes = self.outbox.bytes().saturating_add(self.delivery.memory_bytes() as u64);
        let parts = self.delivery.len() as u64 + bytes / RETURN_PART_BYTES_MAX as u64;

        let in_flight = self.calls.in_flight.values().filter_map(|call| match &call.purpose {
            CallPurpose::Return(flight, _) => Some(flight.bytes as u64),
            CallPurpose::Accept(_)
            | CallPurpose::Claim(_)
            | CallPurpose::Facts(_)
            | CallPurpose::Mine(_)
            | CallPurpose::Events(_)
            | CallPurpose::Run(_)
            | CallPurpose::Statistics
            | CallPurpose::LastGood(_)
            | CallPurpose::Packages
            | CallPurpose::Relayed(_) => None,
        });
        (bytes + parts * RETURN_PART_OVERHEAD_BYTES as u64).saturating_sub(in_flight.sum())
    }

    /// Records that the master allows the minion to send `bytes` bytes of job returns.
    pub(super) fn handle_credit(&mut self, bytes: u64) {
        self.calls.credit.handle_credit(bytes);
    }

    /// Registers `call` as in flight under a new sequence number, and returns the message to send.
    fn begin_call(&mut self, call: Call, purpose: CallPurpose, now: Duration) -> ToMaster {
        self.calls.sequence += 1;
        let sequence = self.calls.sequence;
        self.calls
            .in_flight
            .insert(sequence, CallInFlight { purpose, expires: now + CALL_DEADLINE });
        ToMaster::Call { sequence, deadline_ms: cast::millis(CALL_DEADLINE), call }
    }

    /// Queues all calls in flight again after the session has ended, and resets the backoff and the
    /// flow control.
    pub(super) fn handle_session_over(&mut self) {
        // Go from newest to oldest, because each call is put at the front of its queue. This keeps
        // the parts of a file in order.
        for call in std::mem::take(&mut self.calls.in_flight).into_values().rev() {
            self.handle_unanswered(call.purpose);
        }

        self.calls.answers.handle_session_over();
        self.events.handle_session_over();
        if let Some(sampling) = &mut self.sampling {
            sampling.handle_session_over(self.io.clock.monotonic());
        }
        self.calls.events_not_before = Duration::ZERO;
        self.calls.not_before = Duration::ZERO;
        self.calls.refusals = 0;
        self.calls.refusal_period = None;
        self.calls.credit = Credit::default();
    }

    /// Checks whether the master has refused or ignored all calls for too long. If so, returns for
    /// how long, and postpones the next such report by another timeout period.
    pub(super) fn poll_refused(&mut self, now: Duration) -> Option<Duration> {
        let (since, until) = self.calls.refusal_period?;
        if now < until || self.calls.refusals < REFUSALS_MIN {
            return None;
        }
        self.calls.refusal_period = Some((since, now + REFUSING_MASTER_TIMEOUT));
        Some(now.saturating_sub(since))
    }

    /// Abandons the calls that have timed out, queues their payloads again, and backs off.
    pub(super) fn poll_calls(&mut self, now: Duration) {
        let expired: Vec<u64> = self
            .calls
            .in_flight
            .iter()
            .filter(|(_, call)| now >= call.expires)
            .map(|(sequence, _)| *sequence)
            .collect();

        for sequence in expired {
            if let Some(call) = self.calls.in_flight.remove(&sequence) {
                let is_optional = matches!(
                    call.purpose,
                    CallPurpose::Statistics | CallPurpose::LastGood(_) | CallPurpose::Packages
                );
                self.handle_unanswered(call.purpose);
                if is_optional {
                    continue;
                }

                self.back_off(now, None);
                self.calls.refusals = self.calls.refusals.max(REFUSALS_MIN);
                // The call's timeout is as long as the time allowed to a refusing master, so give
                // up on this master now.
                self.calls.refusal_period = Some((call.expires.saturating_sub(CALL_DEADLINE), now));
            }
        }

        self.calls.relayed.poll(now);
        self.calls.last_good.poll(now);
    }

    /// Queues the payload of a failed call again.
    fn handle_unanswered(&mut self, purpose: CallPurpose) {
        match purpose {
            // The jobs are still in `to_accept` or `to_claim`, and the events in their outbox.
            CallPurpose::Accept(_) | CallPurpose::Claim(_) | CallPurpose::Events(_) => {}
            // These reports are repeated until they have a response.
            CallPurpose::Run(_) | CallPurpose::LastGood(_) | CallPurpose::Packages => {}
            CallPurpose::Return(flight, charge) => {
                self.calls.credit.release(charge);
                self.delivery.handle_failed(&flight);
            }
            CallPurpose::Statistics => self.handle_statistics_reply(Err(CallError::Unknown)),
            CallPurpose::Facts(_) => self.facts.handle_failed(),
            CallPurpose::Mine(stamps) => self.mine.handle_failed(&stamps),
            CallPurpose::Relayed(relayed) => self.calls.relayed.handle_unanswered(relayed),
        }
    }

    /// Records a refused call and pauses all calls. The pause is a random time that grows with each
    /// consecutive refusal, or the master's `retry_after` if that is longer.
    fn back_off(&mut self, now: Duration, retry_after: Option<Duration>) {
        self.calls.refusals = self.calls.refusals.saturating_add(1);

        // The first refusal starts the timer for giving up on this master.
        if self.calls.refusal_period.is_none() {
            let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));
            self.calls.refusal_period = Some((
                now,
                now + REFUSING_MASTER_TIMEOUT + jittered(REFUSING_MASTER_TIMEOUT / 2, random),
            ));
        }

        let jitter_max =
            BACKOFF_BASE.saturating_mul(1 << self.calls.refusals.min(10)).min(BACKOFF_MAX);
        let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));

        // Always wait a minimum time. Otherwise an immediate refusal could cause a tight loop.
        let backoff = BACKOFF_BASE / 2 + jittered(jitter_max, random);
        self.calls.not_before =
            now + retry_after.map_or(backoff, |retry_after| retry_after.max(backoff));
    }

    /// Handles the master's reply to the call with the number `sequence`.
    pub(super) fn handle_reply(
        &mut self,
        sequence: u64,
        result: Result<CallResponse, CallError>,
        now: Duration,
    ) {
        // Ignore a reply to a call that has timed out. Its payload has already been queued again.
        let Some(CallInFlight { purpose, .. }) = self.calls.in_flight.remove(&sequence) else {
            return;
        };

        // A master takes statistics without a majority, and sheds them first under load. Its reply
        // therefore says nothing about whether it serves the other calls.
        if matches!(purpose, CallPurpose::Statistics) {
            self.handle_statistics_reply(result);
            return;
        }

        // These reports have their own pauses, so that they never delay a return.
        if let CallPurpose::LastGood(number) = purpose {
            self.calls.last_good.handle_reply(number, result, now);
            return;
        }
        if let CallPurpose::Packages = purpose {
            self.calls.packages.handle_reply(result, now);
            return;
        }

        match result {
            Ok(response) => {
                self.calls.refusals = 0;
                self.calls.refusal_period = None;
                self.handle_answer(purpose, response);
            }

            // The master has rejected this call permanently.
            Err(CallError::Invalid(reason)) => {
                self.calls.refusal_period = None;
                self.handle_invalid(purpose, &reason);

                // These refusals are temporary. Queue the payload again, and wait before the next
                // call.
            }
            Err(refusal @ (CallError::NoQuorum | CallError::Unknown | CallError::NotAccepted)) => {
                tracing::debug!(%refusal, "master temporarily refused a request; retrying");
                self.handle_unanswered(purpose);
                self.back_off(now, None);
            }
            Err(CallError::Busy { retry_after_ms }) => {
                let pause = Duration::from_millis(retry_after_ms.min(RETRY_AFTER_MS_MAX));

                // The rate limit for events must neither delay returns nor drive the minion away.
                if matches!(purpose, CallPurpose::Events(_)) {
                    self.calls.events_not_before = now + pause.max(BACKOFF_BASE / 2);
                    return;
                }

                // The same holds for the limits on scheduled runs. Many minions may be waiting.
                if matches!(purpose, CallPurpose::Run(_)) {
                    let jitter = jittered(pause / 2, self.random());
                    self.scheduled.pause_reports(now + pause.max(BACKOFF_BASE / 2) + jitter);
                    return;
                }
                self.handle_unanswered(purpose);
                self.back_off(now, Some(pause));
            }
        }
    }

    /// Applies the master's successful response to a call. If the response has the wrong type,
    /// queues the call's payload again.
    fn handle_answer(&mut self, purpose: CallPurpose, response: CallResponse) {
        match (purpose, response) {
            (CallPurpose::Accept(jids), CallResponse::Done) => {
                self.to_accept.retain(|jid| !jids.contains(jid));
                fault_point!("job.accept.after");
            }

            // The minion asked for permission to start a batched job.
            (CallPurpose::Claim(jid), CallResponse::Slot(verdict)) => {
                self.handle_slot(jid, &verdict)
            }

            // The master has recorded job returns. Free the bytes that they took from the
            // flow-control credit, and clean up the jobs that are now completely delivered.
            (CallPurpose::Return(flight, charge), CallResponse::Recorded(verdicts)) => {
                self.calls.credit.release(charge);
                let settled = self.delivery.handle_recorded(&flight, &verdicts);
                self.settle(settled);
            }

            // The minion's grains are committed.
            (CallPurpose::Facts(digest), CallResponse::Done) => {
                if let Some(KeyStatus::Accepted { ordinal }) = self.key_status {
                    self.facts.handle_committed(ordinal, digest);
                    self.mine_awaits_grains = false;
                    self.request_startup_states();
                    self.announce_start();
                } else {
                    self.facts.handle_failed();
                }
            }
            (CallPurpose::Mine(stamps), CallResponse::Done) => self.mine.handle_committed(&stamps),
            (CallPurpose::Events(_), CallResponse::EventNumber(number)) => {
                self.events.handle_committed(number);
            }
            (CallPurpose::Run(run), CallResponse::Run(verdict)) => {
                self.handle_run_verdict(run, verdict);
            }
            // A running function made this call and waits for the response.
            (CallPurpose::Relayed(relayed), response) => {
                if let Call::TemplateAnswers(answers) = &relayed.call {
                    self.calls.answers.handle_committed(answers);
                }
                relayed.answer(Ok(response));
            }
            // The response does not fit the type of the call.
            (purpose, _) => {
                tracing::error!(
                    "master sent a response that does not match the request, which is a bug; \
                     retrying, please report it"
                );
                self.handle_unanswered(purpose);
            }
        }
    }

    /// Handles a call that the master has rejected permanently, for the given `reason`.
    fn handle_invalid(&mut self, purpose: CallPurpose, reason: &str) {
        match purpose {
            CallPurpose::Accept(jids) => {
                tracing::warn!(
                    reason,
                    "master rejected the report that this minion has accepted jobs; the report is \
                     not sent again, but the jobs still run and return their results, so no \
                     action is needed"
                );
                self.to_accept.retain(|jid| !jids.contains(jid));
            }
            // An earlier claim may have been committed, so the minion must keep claiming until it
            // gets a verdict.
            CallPurpose::Claim(jid) => {
                if !self.calls.claim_retries.contains_key(&jid) {
                    tracing::warn!(
                        %jid,
                        reason,
                        "master rejected the request to start a batched job; retrying until the \
                         job continues or ends, no action is needed"
                    );
                }
                self.delay_claim(jid);
            }
            CallPurpose::Return(flight, charge) => {
                self.calls.credit.release(charge);
                let settled = self.delivery.handle_invalid(&flight, reason);
                self.settle(settled);
            }
            CallPurpose::Facts(digest) => self.facts.handle_invalid(digest, reason),
            // The minion checks events in the same way, so only another version rejects them.
            CallPurpose::Events(last_number) => {
                tracing::error!(
                    reason,
                    "master rejected events, which are discarded so that later ones can be sent; \
                     check that the minion and the masters run the same version"
                );
                self.events.remove_through(last_number);
                self.calls.events_not_before = self.io.clock.monotonic() + EVENT_RETRY_PAUSE;
            }
            CallPurpose::Run(run) => self.handle_run_rejected(run, reason),
            CallPurpose::Statistics => {
                self.handle_statistics_reply(Err(CallError::Invalid(reason.to_owned())));
            }
            CallPurpose::LastGood(number) => {
                let refusal = Err(CallError::Invalid(reason.to_owned()));
                self.calls.last_good.handle_reply(number, refusal, self.io.clock.monotonic());
            }
            CallPurpose::Packages => {
                let refusal = Err(CallError::Invalid(reason.to_owned()));
                self.calls.packages.handle_reply(refusal, self.io.clock.monotonic());
            }
            CallPurpose::Mine(stamps) => self.mine.handle_invalid(&stamps, reason),
            CallPurpose::Relayed(relayed) => relayed.refuse(reason),
        }
    }
}
