//! Calls to the master: what is asked next, what is on its way, and what an answer means.
//!
//! **Invariants.** A call's payload is queued again if the call gets no answer, is refused for now,
//! or loses its session; every call is idempotent. After a refusal the minion backs off, longer
//! each time, with full jitter.

use super::core::Core;
use super::relay::{Relayed, Waiting};
use crate::attach::jittered;
use crate::credit::{Credit, InFlight};
use crate::delivery::{Flight, Loaded};
use saltern_states::masters::READS_MAX;
use saltern_wire::batch::SlotVerdict;
use saltern_wire::cast;
use saltern_wire::io::draw;
use saltern_wire::limits::{RETURN_PART_BYTES_MAX, RETURN_PART_OVERHEAD_BYTES};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::session::{Answer, Call, CallError, KeyStatus, ToMaster};
use saltern_wire::{JobId, fault_point};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an answer is waited for: several elections. The time starts again whenever a slow, long
/// message advances.
const CALL_DEADLINE: Duration = Duration::from_secs(20);

/// Return calls on their way at one time: one is being committed while others travel. More would
/// only wait at the master.
const RETURN_CALLS_MAX: usize = 4;

/// Calls of functions on their way at one time, besides reads of files. Their answers fill half of
/// the master's send queue.
const RELAYED_CALLS_MAX: usize = 4;

/// Jobs in one call of acceptance.
const ACCEPT_JOBS_MAX: usize = 1_000;

/// Claims of slots in flight at one time. Each answer carries a job, so this bounds what a master
/// queues for the session.
const CLAIM_CALLS_MAX: usize = 4;

/// Pause before a slot is claimed again after an answer that the minion could not act on. Each
/// claim costs a log entry.
const CLAIM_AGAIN: Duration = Duration::from_secs(2);

/// Longest wait after a refusal.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// First wait after a refusal; it doubles.
const WAIT_FIRST: Duration = Duration::from_millis(100);

/// How long a master may go without taking one call, refusing or ignoring all, before another is
/// tried: several elections. Minions spread over half as long again.
const REFUSED_PATIENCE: Duration = Duration::from_secs(20);

/// Refusals in a row that say something about a master. A call that was not answered at all counts
/// as so many.
const REFUSALS_MIN: u32 = 3;

/// What a call is about.
enum Purpose {
    Accept(Vec<JobId>),
    Claim(JobId),
    Return(Flight, InFlight),
    Facts([u8; 32]),
    Mine(Vec<(String, MineStamp)>),
    Relayed(Relayed),
}

struct OnTheWay {
    purpose: Purpose,
    expires: Duration,
}

/// The calls of one agent.
#[derive(Default)]
pub(super) struct Calls {
    sequence: u64,
    on_the_way: BTreeMap<u64, OnTheWay>,
    /// How many bytes of returns may go.
    credit: Credit,
    pub(super) relayed: Waiting,
    not_before: Duration,
    claims_not_before: Duration,
    refusals: u32,
    /// Nothing was taken since, and until when that is borne.
    refused: Option<(Duration, Duration)>,
}

impl Calls {
    /// When something is due: a call runs out, or waiting after a refusal ends.
    pub(super) fn deadline(&self, now: Duration) -> Option<Duration> {
        let calls = self.on_the_way.values().map(|call| call.expires).min();
        let wait = (self.not_before > now).then_some(self.not_before);
        let claims = (self.claims_not_before > now).then_some(self.claims_not_before);
        let refused =
            self.refused.filter(|_| self.refusals >= REFUSALS_MIN).map(|(_, until)| until);
        calls
            .into_iter()
            .chain(self.relayed.deadline())
            .chain(wait)
            .chain(claims)
            .chain(refused)
            .min()
    }

    /// Ignores the answer to the claim of `jid` that is in flight, if there is one. The slot is
    /// then claimed again.
    ///
    /// A kill comes through the fan-out and can overtake a confirmation on the session, which would
    /// start the job after the kill found nothing to stop. The answer to a new claim knows of the
    /// kill.
    pub(super) fn abandon_claim(&mut self, jid: JobId) {
        self.on_the_way
            .retain(|_, call| !matches!(call.purpose, Purpose::Claim(claimed) if claimed == jid));
    }

    /// Restarts the time of every call: the call or its answer may be the long message that is
    /// advancing, or wait behind it.
    pub(super) fn handle_congestion(&mut self, now: Duration) {
        for call in self.on_the_way.values_mut() {
            call.expires = now + CALL_DEADLINE;
            if let Purpose::Relayed(relayed) = &mut call.purpose {
                relayed.renew(now);
            }
        }
        self.relayed.renew(now);
    }

    /// Takes the oldest call of a function for which there is room.
    fn next_relayed(&mut self) -> Option<Relayed> {
        let reads =
            self.has(|purpose| matches!(purpose, Purpose::Relayed(relayed) if relayed.is_read()));
        let others =
            self.has(|purpose| matches!(purpose, Purpose::Relayed(relayed) if !relayed.is_read()));

        self.relayed.next_call(|relayed| {
            if relayed.is_read() { reads < READS_MAX } else { others < RELAYED_CALLS_MAX }
        })
    }

    fn has(&self, of: impl Fn(&Purpose) -> bool) -> usize {
        self.on_the_way.values().filter(|call| of(&call.purpose)).count()
    }
}

impl Core {
    /// The calls that may go now. Call it only while attached to a master that is obeyed.
    ///
    /// Large returns and the calls of functions wait until the minion has `subscribed` to that
    /// master's fan-out. On a slow link they would fill the queue and make the handshake of the
    /// subscription time out.
    pub(super) fn next_calls(&mut self, subscribed: bool, now: Duration) -> Vec<ToMaster> {
        let mut messages = Vec::new();
        let Some(KeyStatus::Accepted { ordinal }) = self.standing else { return messages };
        if now < self.calls.not_before {
            return messages;
        }

        if !self.to_accept.is_empty()
            && self.calls.has(|purpose| matches!(purpose, Purpose::Accept(_))) == 0
        {
            let jids: Vec<JobId> = self.to_accept.iter().copied().take(ACCEPT_JOBS_MAX).collect();
            messages.push(self.call(Call::Accept(jids.clone()), Purpose::Accept(jids), now));
        }

        self.next_claims(&mut messages, now);
        if let Some((grains, digest)) = self.facts.next_call(ordinal) {
            messages.push(self.call(Call::Facts(grains), Purpose::Facts(digest), now));
        }

        self.next_returns(&mut messages, subscribed, now);
        if self.calls.has(|purpose| matches!(purpose, Purpose::Mine(_))) == 0
            && let Some(reports) = self.mine.next_call()
        {
            let stamp = |report: &MineReport| (report.function.clone(), report.stamp);
            let stamps = reports.iter().map(stamp).collect();
            messages.push(self.call(Call::MineReport(reports), Purpose::Mine(stamps), now));
        }

        while subscribed && let Some(relayed) = self.calls.next_relayed() {
            messages.push(self.call(relayed.call.clone(), Purpose::Relayed(relayed), now));
        }

        messages
    }

    /// Claims the slots of the oldest batched jobs that have no claim in flight.
    fn next_claims(&mut self, messages: &mut Vec<ToMaster>, now: Duration) {
        if self.to_claim.is_empty() || now < self.calls.claims_not_before {
            return;
        }

        let in_flight = self.calls.has(|purpose| matches!(purpose, Purpose::Claim(_)));
        let is_unasked = |jid: &JobId| {
            self.calls.has(|purpose| matches!(purpose, Purpose::Claim(asked) if asked == jid)) == 0
        };
        let unasked = self.to_claim.iter().copied().filter(is_unasked);
        let jids: Vec<JobId> = unasked.take(CLAIM_CALLS_MAX.saturating_sub(in_flight)).collect();

        for jid in jids {
            messages.push(self.call(Call::ClaimSlot(jid), Purpose::Claim(jid), now));
        }
    }

    /// Starts or gives up a batched job, according to the masters' answer to its claim.
    fn handle_slot(&mut self, jid: JobId, verdict: &SlotVerdict) {
        fault_point!("job.accept.after");
        if *verdict == SlotVerdict::Denied {
            tracing::warn!(%jid, "did not start a batched job: its slot has expired, or the job was ended");
        }

        self.to_claim.remove(&jid);
        let actions = self.rules.handle_slot(jid, verdict);
        self.perform(actions);

        // The job is back in the set if the journal could not be written.
        if self.to_claim.contains(&jid) {
            self.delay_claims();
        }
    }

    fn delay_claims(&mut self) {
        self.calls.claims_not_before = self.io.clock.monotonic() + CLAIM_AGAIN;
    }

    /// Calls with returns, as far as the master lets them; what it does not, it is asked for.
    fn next_returns(&mut self, messages: &mut Vec<ToMaster>, subscribed: bool, now: Duration) {
        while self.calls.has(|purpose| matches!(purpose, Purpose::Return(..))) < RETURN_CALLS_MAX {
            let delivery = &mut self.delivery;
            let outbox = &mut self.outbox;
            let load = |jid, room| {
                if !outbox.fits(jid, room) {
                    return Loaded::Large;
                }
                outbox.load(jid).map(Loaded::Parts).unwrap_or_else(|error| {
                    tracing::error!(%jid, %error, "an outcome cannot be read");
                    Loaded::Unreadable
                })
            };

            let Some((parts, flight)) = delivery.next_call(self.calls.credit.room(), load) else {
                if subscribed && self.delivery.is_short() {
                    let bytes = self.waiting_bytes();
                    messages.extend(
                        self.calls.credit.want(bytes).map(|bytes| ToMaster::Want { bytes }),
                    );
                }
                return;
            };

            fault_point!("outbox.send.before");
            let charge = self.calls.credit.charge(flight.bytes);
            messages.push(self.call(Call::Return(parts), Purpose::Return(flight, charge), now));
        }
    }

    /// What the outcomes weigh that are in no call, or a little more.
    fn waiting_bytes(&self) -> u64 {
        let bytes = self.outbox.bytes().saturating_add(self.delivery.memory_bytes() as u64);
        let parts = self.delivery.len() as u64 + bytes / RETURN_PART_BYTES_MAX as u64;

        let under_way = self.calls.on_the_way.values().filter_map(|call| match &call.purpose {
            Purpose::Return(flight, _) => Some(flight.bytes as u64),
            Purpose::Accept(_)
            | Purpose::Claim(_)
            | Purpose::Facts(_)
            | Purpose::Mine(_)
            | Purpose::Relayed(_) => None,
        });
        (bytes + parts * RETURN_PART_OVERHEAD_BYTES as u64).saturating_sub(under_way.sum())
    }

    /// The master has granted its fan-out.
    pub(super) fn handle_grant(&mut self) {
        self.calls.credit.handle_grant();
    }

    /// The master gives credit for returns.
    pub(super) fn handle_credit(&mut self, bytes: u64) {
        self.calls.credit.handle_credit(bytes);
    }

    fn call(&mut self, call: Call, purpose: Purpose, now: Duration) -> ToMaster {
        self.calls.sequence += 1;
        let sequence = self.calls.sequence;
        self.calls.on_the_way.insert(sequence, OnTheWay { purpose, expires: now + CALL_DEADLINE });
        ToMaster::Call { sequence, deadline_ms: cast::millis(CALL_DEADLINE), call }
    }

    /// The session ended: nothing on its way has an answer any more.
    pub(super) fn handle_session_over(&mut self) {
        // Newest first, because each goes to the front of its queue: the parts of a file keep their
        // order.
        for call in std::mem::take(&mut self.calls.on_the_way).into_values().rev() {
            self.handle_unanswered(call.purpose);
        }

        (self.calls.not_before, self.calls.refusals, self.calls.refused) =
            (Duration::ZERO, 0, None);
        self.calls.credit = Credit::default();
    }

    /// For how long the master has taken no call, once that is too long. Asked again after another
    /// while.
    pub(super) fn poll_refused(&mut self, now: Duration) -> Option<Duration> {
        let (since, until) = self.calls.refused?;
        if now < until || self.calls.refusals < REFUSALS_MIN {
            return None;
        }
        self.calls.refused = Some((since, now + REFUSED_PATIENCE));
        Some(now.saturating_sub(since))
    }

    /// Gives up calls whose time is over.
    pub(super) fn poll_calls(&mut self, now: Duration) {
        let over: Vec<u64> = self
            .calls
            .on_the_way
            .iter()
            .filter(|(_, call)| now >= call.expires)
            .map(|(sequence, _)| *sequence)
            .collect();

        for sequence in over {
            if let Some(call) = self.calls.on_the_way.remove(&sequence) {
                self.handle_unanswered(call.purpose);
                self.wait(now, None);
                self.calls.refusals = self.calls.refusals.max(REFUSALS_MIN);
                // Its deadline is as long as the patience: no more of it is due.
                self.calls.refused = Some((call.expires.saturating_sub(CALL_DEADLINE), now));
            }
        }

        self.calls.relayed.poll(now);
    }

    /// What a call carried waits again.
    fn handle_unanswered(&mut self, purpose: Purpose) {
        match purpose {
            // They are still in `to_accept` or `to_claim`.
            Purpose::Accept(_) | Purpose::Claim(_) => {}
            Purpose::Return(flight, charge) => {
                self.calls.credit.handle_over(charge);
                self.delivery.handle_failed(&flight);
            }
            Purpose::Facts(_) => self.facts.handle_failed(),
            Purpose::Mine(stamps) => self.mine.handle_failed(&stamps),
            Purpose::Relayed(relayed) => self.calls.relayed.handle_unanswered(relayed),
        }
    }

    /// No calls for a while: what the master asked for, or a jittered time that grows with each
    /// refusal in a row.
    fn wait(&mut self, now: Duration, asked: Option<Duration>) {
        self.calls.refusals = self.calls.refusals.saturating_add(1);
        if self.calls.refused.is_none() {
            let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));
            self.calls.refused =
                Some((now, now + REFUSED_PATIENCE + jittered(REFUSED_PATIENCE / 2, random)));
        }

        let most = WAIT_FIRST.saturating_mul(1 << self.calls.refusals.min(10)).min(WAIT_MAX);
        let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));

        // Never at once: an answer that refuses at once would be asked for in a tight loop.
        let own = WAIT_FIRST / 2 + jittered(most, random);
        self.calls.not_before = now + asked.map_or(own, |asked| asked.max(own));
    }

    /// The master answered a call.
    pub(super) fn handle_reply(
        &mut self,
        sequence: u64,
        result: Result<Answer, CallError>,
        now: Duration,
    ) {
        // An answer that came after its deadline: what it was about was asked again.
        let Some(OnTheWay { purpose, .. }) = self.calls.on_the_way.remove(&sequence) else {
            return;
        };

        match result {
            Ok(answer) => {
                (self.calls.refusals, self.calls.refused) = (0, None);
                self.handle_answer(purpose, answer);
            }
            Err(CallError::Invalid(reason)) => {
                self.calls.refused = None;
                self.handle_invalid(purpose, &reason);
            }
            Err(refusal @ (CallError::NoQuorum | CallError::Unknown | CallError::NotAccepted)) => {
                tracing::debug!(%refusal, "a call was refused");
                self.handle_unanswered(purpose);
                self.wait(now, None);
            }
            Err(CallError::Busy { retry_after_ms }) => {
                self.handle_unanswered(purpose);
                self.wait(now, Some(Duration::from_millis(retry_after_ms.min(60_000))));
            }
        }
    }

    fn handle_answer(&mut self, purpose: Purpose, answer: Answer) {
        match (purpose, answer) {
            (Purpose::Accept(jids), Answer::Done) => {
                self.to_accept.retain(|jid| !jids.contains(jid));
                fault_point!("job.accept.after");
            }
            (Purpose::Claim(jid), Answer::Slot(verdict)) => self.handle_slot(jid, &verdict),
            (Purpose::Return(flight, charge), Answer::Recorded(verdicts)) => {
                self.calls.credit.handle_over(charge);
                let settled = self.delivery.handle_recorded(&flight, &verdicts);
                self.settle(settled);
            }
            (Purpose::Facts(digest), Answer::Done) => {
                if let Some(KeyStatus::Accepted { ordinal }) = self.standing {
                    self.facts.handle_done(ordinal, digest);
                    self.ask_for_startup_states();
                } else {
                    self.facts.handle_failed();
                }
            }
            (Purpose::Mine(stamps), Answer::Done) => self.mine.handle_done(&stamps),
            (Purpose::Relayed(relayed), answer) => relayed.answer(Ok(answer)),
            (purpose, _) => {
                tracing::error!("the master gave an answer to another question");
                self.handle_unanswered(purpose);
            }
        }
    }

    fn handle_invalid(&mut self, purpose: Purpose, reason: &str) {
        match purpose {
            Purpose::Accept(jids) => {
                tracing::warn!(reason, "the master refused the report of accepted jobs");
                self.to_accept.retain(|jid| !jids.contains(jid));
            }
            // An earlier claim may have been committed, so the minion cannot give up without a
            // verdict.
            Purpose::Claim(jid) => {
                tracing::warn!(%jid, reason, "the master refused the claim of a slot");
                self.delay_claims();
            }
            Purpose::Return(flight, charge) => {
                self.calls.credit.handle_over(charge);
                let settled = self.delivery.handle_invalid(&flight, reason);
                self.settle(settled);
            }
            Purpose::Facts(digest) => self.facts.handle_invalid(digest, reason),
            Purpose::Mine(stamps) => self.mine.handle_invalid(&stamps, reason),
            Purpose::Relayed(relayed) => relayed.answer(Err(reason.to_owned())),
        }
    }
}
