//! Reports the host's last good revisions until the cluster has stored them (ADR 127).
//!
//! A report names the stored version that it replaces, and each response tells the agent that
//! version. The first report of an agent has none to name, and only compares the records.
//!
//! **Invariant.** A record counts as stored only for the generation of the cluster and for the key
//! under which a master has confirmed it. A restore or a new key therefore gets it again.

use saltern_states::masters::{MasterCallError, MasterResult};
use saltern_wire::Ordinal;
use saltern_wire::last_good::{LastGood, LastGoodReport};
use saltern_wire::session::{Call, CallError, CallResponse};
use std::time::Duration;
use tokio::sync::oneshot;

/// The longest time for which a run waits until its new record is stored. It covers an election.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The pause before a report that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause that a master can ask for.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The host's newest record, and what the agent knows about the stored one.
#[derive(Default)]
pub(super) struct LastGoodReports {
    /// The newest record, or `None` if the host has none.
    record: Option<LastGood>,
    /// The number of times that the record or the `recipient` has changed.
    changes: u64,
    /// The generation of the cluster and the minion's ordinal, to which the next two fields refer.
    recipient: Option<(u64, Ordinal)>,
    /// The version of the stored record, if a master has named it.
    stored_version: Option<u64>,
    /// Whether the record needs no further report.
    is_settled: bool,
    /// The earliest time of the next report.
    not_before: Duration,
    /// The runs that wait for the record to be stored, each with the end of its wait.
    waiting: Vec<(Duration, oneshot::Sender<MasterResult>)>,
}

impl LastGoodReports {
    /// Takes the `record` of a run. If it is new, `reply` is used once it is stored, or after a
    /// short time.
    pub(super) fn handle_run(
        &mut self,
        record: LastGood,
        reply: oneshot::Sender<MasterResult>,
        now: Duration,
    ) {
        if self.record.as_ref() == Some(&record) {
            drop(reply.send(Ok(CallResponse::Done)));
            return;
        }

        self.record = Some(record);
        self.changes += 1;
        self.is_settled = false;
        self.waiting.push((now + WAIT_MAX, reply));
    }

    /// Returns the report that is due at `now` for `recipient`, if any, with the number to pass to
    /// [`Self::handle_reply`]. Calls `load` once, for the record from before the agent's start.
    pub(super) fn next_call(
        &mut self,
        recipient: (u64, Ordinal),
        load: impl FnOnce() -> Option<LastGood>,
        now: Duration,
    ) -> Option<(Call, u64)> {
        if self.recipient.is_none() && self.record.is_none() {
            self.record = load();
        }
        if self.recipient.replace(recipient) != Some(recipient) {
            self.changes += 1;
            self.stored_version = None;
            self.is_settled = false;
        }
        if self.is_settled || now < self.not_before {
            return None;
        }

        let report = LastGoodReport { record: self.record.clone()?, replaces: self.stored_version };
        Some((Call::LastGood(Box::new(report)), self.changes))
    }

    /// Handles the master's `result` for the report with this `number`.
    pub(super) fn handle_reply(
        &mut self,
        number: u64,
        result: Result<CallResponse, CallError>,
        now: Duration,
    ) {
        let is_newest = number == self.changes;
        match result {
            Ok(CallResponse::LastGood(verdict)) => {
                self.stored_version = Some(verdict.version);
                self.is_settled = is_newest && verdict.is_stored;
            }
            Err(CallError::Invalid(reason)) => {
                tracing::warn!(
                    reason,
                    "master rejected this host's last good revisions; check that the minion and \
                     the masters run the same version"
                );
                self.is_settled = is_newest;
            }
            Err(CallError::Busy { retry_after_ms }) => {
                let pause = Duration::from_millis(retry_after_ms);
                self.not_before = now + pause.clamp(RETRY_PAUSE, RETRY_PAUSE_MAX);
            }
            Ok(_) | Err(CallError::NoQuorum | CallError::Unknown | CallError::NotAccepted) => {
                self.not_before = now + RETRY_PAUSE;
            }
        }

        if self.is_settled {
            for (_, reply) in self.waiting.drain(..) {
                drop(reply.send(Ok(CallResponse::Done)));
            }
        }
    }

    /// Lets the runs continue that have waited long enough.
    pub(super) fn poll(&mut self, now: Duration) {
        for (_, reply) in self.waiting.extract_if(.., |(until, _)| now >= *until) {
            drop(reply.send(Err(MasterCallError::TimedOut)));
        }
    }

    /// Returns the next time at which a wait or a pause ends.
    pub(super) fn deadline(&self, now: Duration) -> Option<Duration> {
        let pause_end = (self.not_before > now).then_some(self.not_before);
        self.waiting.iter().map(|(until, _)| *until).chain(pause_end).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::last_good::LastGoodVerdict;

    const RECIPIENT: (u64, Ordinal) = (1, Ordinal(1));
    const NOW: Duration = Duration::ZERO;

    /// Sends the report that is due, and lets a master answer it. Returns the version that the
    /// report replaces, or `None` if no report is due.
    fn exchange(
        reports: &mut LastGoodReports,
        recipient: (u64, Ordinal),
        is_stored: bool,
    ) -> Option<Option<u64>> {
        let (call, number) = reports.next_call(recipient, || Some(LastGood::default()), NOW)?;
        let Call::LastGood(report) = call else { panic!("not a report") };
        let verdict = LastGoodVerdict { version: 7, is_stored };
        reports.handle_reply(number, Ok(CallResponse::LastGood(verdict)), NOW);
        Some(report.replaces)
    }

    #[test]
    fn a_record_is_reported_until_this_generation_has_it_for_this_key() {
        let mut reports = LastGoodReports::default();

        for recipient in [RECIPIENT, (2, Ordinal(1)), (2, Ordinal(2))] {
            assert_eq!(exchange(&mut reports, recipient, false), Some(None));
            assert_eq!(exchange(&mut reports, recipient, true), Some(Some(7)));
            assert_eq!(exchange(&mut reports, recipient, true), None);
        }
    }

    #[test]
    fn a_run_waits_only_briefly_and_only_for_a_new_record() {
        let mut reports = LastGoodReports::default();
        let (reply, mut first) = oneshot::channel();
        reports.handle_run(LastGood::default(), reply, NOW);
        let (reply, mut second) = oneshot::channel();
        reports.handle_run(LastGood::default(), reply, NOW);

        assert_eq!(second.try_recv(), Ok(Ok(CallResponse::Done)));
        assert!(first.try_recv().is_err());
        reports.poll(WAIT_MAX);
        assert_eq!(first.try_recv(), Ok(Err(MasterCallError::TimedOut)));
        assert_eq!(exchange(&mut reports, RECIPIENT, true), Some(None));
    }

    #[test]
    fn the_response_to_an_earlier_record_does_not_settle_a_later_one() {
        let mut reports = LastGoodReports::default();
        assert!(reports.next_call(RECIPIENT, || None, NOW).is_none());
        let earlier = reports.changes;

        reports.handle_run(LastGood::default(), oneshot::channel().0, NOW);
        let verdict = LastGoodVerdict { version: 3, is_stored: true };
        reports.handle_reply(earlier, Ok(CallResponse::LastGood(verdict)), NOW);

        assert_eq!(exchange(&mut reports, RECIPIENT, true), Some(Some(3)));
    }
}
