//! Counts the jobs and messages that this minion has refused, by reason. The function
//! `status.refusals` shows the counts.
//!
//! **Invariants.** Every refusal is counted, but each reason is logged at most once per
//! [`REFUSAL_LOG_INTERVAL`]. The next log line reports how many refusals were suppressed. So an
//! attacker who sends a million forged jobs causes only six lines a minute. This module takes the
//! time as an argument.

use crate::job_rules::IgnoreReason;
use crate::trust::{JobRefusal, MasterListError};
use saltern_pubsub::subscriber::RefusedFrames;
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between two log lines for the same reason of refusal.
pub const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The minion's counters of refused jobs and messages, by reason, with a rate limit for logging.
#[derive(Debug, Clone, Default)]
pub struct Refusals {
    rows: BTreeMap<&'static str, ReasonCounter>,
}

/// The count and logging status of one reason of refusal.
#[derive(Debug, Clone, Copy, Default)]
struct ReasonCounter {
    count: u64,
    /// The number of refusals since the last log line.
    suppressed: u64,
    /// The time of the last log line.
    logged_at: Option<Duration>,
}

impl Refusals {
    /// Counts one refusal for `reason`, and decides whether the caller may log it.
    ///
    /// Returns the number of refusals suppressed since the last log line for this reason, or `None`
    /// if this refusal must not be logged either.
    pub fn count(&mut self, reason: &'static str, now: Duration) -> Option<u64> {
        let row = self.rows.entry(reason).or_default();
        row.count += 1;
        if row
            .logged_at
            .is_some_and(|logged_at| now.saturating_sub(logged_at) < REFUSAL_LOG_INTERVAL)
        {
            row.suppressed += 1;
            return None;
        }

        row.logged_at = Some(now);
        Some(std::mem::take(&mut row.suppressed))
    }

    /// Returns each reason that has occurred, with its count.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.rows.iter().map(|(reason, row)| (*reason, row.count))
    }

    /// Returns the number of refusals for `reason`.
    pub fn count_of(&self, reason: &str) -> u64 {
        self.rows.get(reason).map_or(0, |row| row.count)
    }
}

/// Returns the name of the refusal counter for an ignored job. Returns `None` if ignoring the job
/// is normal, because it is a repeat or targets other minions.
pub fn reason_of_job(ignored: &IgnoreReason) -> Option<&'static str> {
    match ignored {
        IgnoreReason::Refused(refusal) => Some(match refusal {
            JobRefusal::NoMasterList => "job_without_master_list",
            JobRefusal::Malformed(_) => "job_malformed",
            JobRefusal::UnknownSigner(_) => "job_of_unknown_master",
            JobRefusal::Forged(_) => "job_signature",
            JobRefusal::Cluster(_) => "job_of_other_cluster",
            JobRefusal::Generation { .. } => "job_of_old_generation",
        }),
        IgnoreReason::OtherGeneration { .. } => Some("job_of_old_generation"),
        IgnoreReason::NotAccepted => Some("job_before_acceptance"),
        IgnoreReason::TooOld => Some("job_too_old_to_know"),
        IgnoreReason::JournalLost => Some("job_while_journal_lost"),
        IgnoreReason::Expired => Some("job_expired"),
        IgnoreReason::Busy(_) => Some("job_while_busy"),
        IgnoreReason::ForOthers | IgnoreReason::AlreadyOffered => None,
    }
}

/// Returns the name of the refusal counter for a rejected master list.
pub fn reason_of_master_list(error: &MasterListError) -> &'static str {
    match error {
        MasterListError::Ca { .. } => "master_list_of_other_ca",
        MasterListError::Signature(_) => "master_list_signature",
        MasterListError::Cluster { .. } => "master_list_of_other_cluster",
    }
}

/// The counts of broadcast frames that the minion has rejected, in its current subscription to a
/// master's fan-out and in all earlier ones.
#[derive(Debug, Clone, Copy, Default)]
pub struct RefusedFrameTotals {
    ended: RefusedFrames,
    current: RefusedFrames,
}

impl RefusedFrameTotals {
    /// Updates the counts of rejected frames for the current subscription.
    pub fn set_current(&mut self, refused: RefusedFrames) {
        self.current = refused;
    }

    /// Adds the counts of the current subscription, which has ended, to the totals.
    pub fn handle_ended(&mut self) {
        let RefusedFrames { malformed, wrong_master, forged, unknown_epoch, replayed } =
            std::mem::take(&mut self.current);
        self.ended.malformed += malformed;
        self.ended.wrong_master += wrong_master;
        self.ended.forged += forged;
        self.ended.unknown_epoch += unknown_epoch;
        self.ended.replayed += replayed;
    }

    /// Returns each reason for rejecting frames that has occurred, with its total count.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let ended = self.ended;
        let current = self.current;
        let rows = [
            ("frame_malformed", ended.malformed + current.malformed),
            ("frame_of_other_master", ended.wrong_master + current.wrong_master),
            ("frame_forged", ended.forged + current.forged),
            ("frame_of_unknown_epoch", ended.unknown_epoch + current.unknown_epoch),
            ("frame_replayed", ended.replayed + current.replayed),
        ];
        rows.into_iter().filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_is_counted_but_logging_is_rate_limited() {
        let mut refusals = Refusals::default();
        let mut logged = Vec::new();
        for millis in 0..25_000 {
            logged.extend(refusals.count("job_signature", Duration::from_millis(millis)));
        }

        assert_eq!(logged, [0, 9_999, 9_999], "three log lines, each with its suppressed count");
        assert_eq!(
            refusals.count("job_malformed", Duration::from_secs(25)),
            Some(0),
            "each reason has its own rate limit"
        );
        assert_eq!(
            refusals.counts().collect::<Vec<_>>(),
            [("job_malformed", 1), ("job_signature", 25_000)]
        );
    }
}
