//! Sends the host's newest report of its packages until a master finds that it is stored.
//!
//! **Invariant.** That finding holds for one generation of the cluster and one key, at any master.
//! So a failover sends nothing, while a restore or a new key gets the report again.

use crate::statistics::Moment;
use saltern_wire::Ordinal;
use saltern_wire::limits::PACKAGE_REPORT_INTERVAL_MS_MIN;
use saltern_wire::packages::{InventoryProblem, PackageCall, PackageVerdict, PreparedReport};
use saltern_wire::session::{Call, CallError, CallResponse};
use std::time::Duration;

/// The time after which a stored report is compared again. Once a day, that renews its timestamp.
const COMPARE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The pause after a refusal, whose cause an operator may have removed by then.
const REFUSAL_PAUSE: Duration = Duration::from_secs(3600);

/// The pause after a replacement or a failed call.
const PAUSE: Duration = Duration::from_secs(5);

/// The longest pause that a master can ask for.
const PAUSE_MAX: Duration = Duration::from_millis(PACKAGE_REPORT_INTERVAL_MS_MIN);

/// The host's newest report, and what the agent knows about the stored one.
#[derive(Default)]
pub(crate) struct Reporter {
    /// The report or the reason why there is none, and the time at which it was made.
    newest: Option<(Result<PreparedReport, InventoryProblem>, Moment)>,
    /// The generation of the cluster and the minion's ordinal.
    recipient: Option<(u64, Ordinal)>,
    /// The stored report, if it has to be replaced. It stays set while the result of a replacement
    /// is unknown, so that this version is gone before the next comparison.
    to_replace: Option<PackageVerdict>,
    /// Whether the newest report was made after the last call.
    is_unsent: bool,
    /// The time of the next call.
    due: Duration,
}

impl Reporter {
    /// Takes a new `report`.
    pub(crate) fn handle_report(
        &mut self,
        report: Result<PreparedReport, InventoryProblem>,
        now: Moment,
    ) {
        self.newest = Some((report, now));
        self.is_unsent = true;
    }

    /// Returns the call that is due for `recipient`, if any. No other call may be in flight.
    pub(crate) fn next_call(&mut self, recipient: (u64, Ordinal), now: Moment) -> Option<Call> {
        let (report, made) = self.newest.as_ref()?;
        if self.recipient.replace(recipient) != Some(recipient) {
            self.to_replace = None;
        } else if !self.is_unsent && now.monotonic < self.due {
            return None;
        }

        // A call that gets no reply is repeated.
        self.is_unsent = false;
        self.due = now.monotonic + PAUSE;

        // The monotonic clock stands still while a host is suspended.
        let by_wall_clock = Duration::from_millis(now.wall_ms.saturating_sub(made.wall_ms));
        let elapsed = now.monotonic.saturating_sub(made.monotonic).max(by_wall_clock);
        let call = match report {
            Ok(report) => report.call(elapsed, self.to_replace.as_ref()),
            Err(problem) => PackageCall {
                replaces: self.to_replace.map(|stored| stored.version),
                report: Err(problem.sanitized()),
            },
        };
        Some(Call::Packages(Box::new(call)))
    }

    /// Handles the master's `result` for the last call.
    pub(crate) fn handle_reply(&mut self, result: Result<CallResponse, CallError>, now: Duration) {
        let pause = match result {
            Ok(CallResponse::Packages(verdict)) if verdict.is_stored => COMPARE_INTERVAL,
            Ok(CallResponse::Packages(verdict)) => {
                self.to_replace = Some(verdict);
                Duration::ZERO
            }
            Ok(_) => {
                self.to_replace = None;
                PAUSE
            }
            Err(CallError::Invalid(reason)) => {
                tracing::warn!(reason, "master rejected this host's packages; retrying in an hour");
                self.to_replace = None;
                REFUSAL_PAUSE
            }
            Err(CallError::Busy { retry_after_ms }) => {
                Duration::from_millis(retry_after_ms).clamp(PAUSE, PAUSE_MAX)
            }
            Err(CallError::NoQuorum | CallError::Unknown | CallError::NotAccepted) => PAUSE,
        };
        self.due = now + pause;
    }

    /// Returns the end of the current pause, if there is one.
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        (self.due > now).then_some(self.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: (u64, Ordinal) = (1, Ordinal(1));

    fn at(seconds: u64) -> Moment {
        Moment { monotonic: Duration::from_secs(seconds), wall_ms: 0 }
    }

    /// Returns a reporter whose first comparison is in flight.
    fn comparing() -> Reporter {
        let mut reporter = Reporter::default();
        reporter.handle_report(Err(InventoryProblem::Unsupported), at(0));
        assert!(reporter.next_call(KEY, at(0)).is_some());
        reporter
    }

    fn respond(reporter: &mut Reporter, is_stored: bool) {
        let verdict = PackageVerdict { is_stored, version: 7, ..PackageVerdict::default() };
        reporter.handle_reply(Ok(CallResponse::Packages(verdict)), Duration::ZERO);
    }

    #[test]
    fn a_stored_report_is_compared_again_after_a_restore_a_new_key_or_some_hours() {
        for (recipient, seconds) in [((2, Ordinal(1)), 60), ((1, Ordinal(2)), 60), (KEY, 6 * 3600)]
        {
            let mut reporter = comparing();
            respond(&mut reporter, true);

            assert_eq!(reporter.next_call(KEY, at(60)), None);
            assert!(reporter.next_call(recipient, at(seconds)).is_some());
        }
    }

    #[test]
    fn the_verdict_on_an_older_report_does_not_settle_a_newer_one() {
        let mut reporter = comparing();

        reporter.handle_report(Err(InventoryProblem::Disabled), at(0));
        respond(&mut reporter, true);

        assert!(reporter.next_call(KEY, at(0)).is_some());
    }

    #[test]
    fn a_replacement_that_has_to_wait_is_repeated() {
        let mut reporter = comparing();
        respond(&mut reporter, false);
        let replacement = reporter.next_call(KEY, at(0));

        reporter.handle_reply(Err(CallError::Busy { retry_after_ms: 40_000 }), Duration::ZERO);

        assert!(matches!(&replacement, Some(Call::Packages(call)) if call.replaces == Some(7)));
        assert_eq!(reporter.next_call(KEY, at(39)), None);
        assert_eq!(reporter.next_call(KEY, at(40)), replacement);
    }
}
