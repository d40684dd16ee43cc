//! The status that an agent (a running minion process) reports to its masters, and the detection of
//! cloned minions.
//!
//! Two agents that use the same key may be clones, or just one minion before and after a restart.
//! To distinguish these cases, each agent draws a random number at start-up. A master that sees two
//! numbers under one key sends each agent the other agent's number, and the agents include the
//! numbers that they received in their reports.
//!
//! An agent that reports a number was running after that number was drawn, however late the report
//! arrives. So two agents that report each other's numbers ran at the same time. This proof needs
//! no clock.

use crate::io::TransportStatus;
use crate::text::plural;
use crate::value::is_hidden;
use crate::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of other agents (minion processes with the same minion key) that an agent
/// remembers for clone detection. The newest are retained.
const OTHERS_MAX: usize = 8;

/// The maximum length of each text in an [`AgentReport`], in bytes. It is small because every
/// master holds the report of every minion, and because a minion with a pending key sends it too.
const REPORT_TEXT_BYTES_MAX: usize = 400;

/// The maximum number of ignored jobs in an [`AgentReport`]. The latest are retained.
const IGNORED_MAX: usize = 32;

/// The status that an agent (a running minion process) sends to a master when it opens a session,
/// and again after every change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentReport {
    /// The random number that the agent drew at start-up. It is the same in all sessions of that
    /// agent.
    pub number: u64,
    /// The numbers of other agents that use the same minion key, as received from masters, newest
    /// first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<u64>,
    /// A sentence that describes a problem with the agent's data directory, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// The reason why the minion's kernel rejects the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
    /// The id of the job that is running Salt states, and the state that the job has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<(JobId, String)>,
    /// The job for which the host is about to reboot, and the time in milliseconds that the host
    /// may take to come back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot: Option<(JobId, u64)>,
    /// The reason why the agent cannot subscribe to the fan-out (the PUB socket) of this session's
    /// master. While this is set, the master sends every job and every keepalive through the
    /// session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout_error: Option<String>,
    /// The transport of this session. Its fallback may also concern the subscription alone.
    #[serde(default, skip_serializing_if = "TransportStatus::is_default")]
    pub transport: TransportStatus,
    /// The numbers of the minion's own schedules and beacons that do not work.
    #[serde(default, skip_serializing_if = "MinionProblems::is_empty")]
    pub problems: MinionProblems,
    /// The jobs for this minion that the agent has ignored, each with the cause, latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<(JobId, IgnoreCause)>,
    /// The status of a stock minion. Only the gateway sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stock: Option<crate::stock::StockReport>,
}

/// The reason why a minion has ignored a job that was meant for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IgnoreCause {
    /// The minion does not know the master that signed the job, or the signature is invalid.
    Unverified,
    /// The job belongs to another cluster, or to another generation of this one.
    OtherGeneration,
    /// The minion had not been told that its key is accepted.
    NotAccepted,
    /// The offer's remaining time may have run out while the agent was stalled. The offer may also
    /// have been a fresh one, so the job can still be open.
    Expired,
    /// The job is older than the records in the minion's journal.
    TooOld,
    /// The minion's journal was damaged, and is not usable again yet.
    JournalLost,
    /// The minion was running too many jobs.
    Busy,
}

impl IgnoreCause {
    /// Describes the cause as a clause whose `it` is the job.
    pub fn text(self) -> &'static str {
        match self {
            Self::Unverified => "the minion cannot verify its signature",
            Self::OtherGeneration => "the cluster was restored or recovered in the meantime",
            Self::NotAccepted => "the minion did not know that its key is accepted",
            Self::Expired => "the minion was stalled, and could not tell whether it had expired",
            Self::TooOld => "it is too old for the minion to know whether it has already run",
            Self::JournalLost => "the minion's record of its jobs is damaged",
            Self::Busy => "the minion was running too many jobs",
        }
    }

    /// Returns whether the minion will also ignore every further offer of the job.
    pub fn is_final(self) -> bool {
        match self {
            Self::OtherGeneration | Self::TooOld => true,
            Self::Unverified
            | Self::NotAccepted
            | Self::Expired
            | Self::JournalLost
            | Self::Busy => false,
        }
    }
}

/// The numbers of a minion's own schedules and beacons that do not work, as the minion reports
/// them. The functions `schedule.job_status` and `beacons.status` give the names and the reasons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MinionProblems {
    /// The number of schedules and beacons whose definitions are invalid.
    pub invalid_entries: u32,
    /// The number of beacons whose last check failed, or that could not start.
    pub failing_beacons: u32,
    /// The number of schedules that have missed an occurrence, and have not run since.
    pub missed_schedules: u32,
}

impl MinionProblems {
    /// Returns whether all schedules and beacons work.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Describes the problems, such as `2 failing beacons`. Returns `None` if there are none.
    pub fn text(&self) -> Option<String> {
        let counts = [
            (self.invalid_entries, "invalid definition"),
            (self.failing_beacons, "failing beacon"),
            (self.missed_schedules, "missed schedule"),
        ];
        let present = counts.into_iter().filter(|(count, _)| *count > 0);
        let parts: Vec<String> =
            present.map(|(count, noun)| plural(u64::from(count), noun)).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl AgentReport {
    /// Returns whether every field has its default value.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Records `number` as that of another agent with the same minion key.
    ///
    /// Ignores this agent's own number and numbers that are already recorded. Retains only the
    /// newest [`OTHERS_MAX`] numbers.
    pub fn record_other_agent(&mut self, number: u64) {
        if number != self.number && !self.others.contains(&number) {
            self.others.insert(0, number);
            self.others.truncate(OTHERS_MAX);
        }
    }

    /// Records that the agent has ignored the job `jid`. The same cause again changes nothing, so
    /// that repeated offers do not make the agent send its report again.
    pub fn record_ignored(&mut self, jid: JobId, cause: IgnoreCause) {
        if !self.ignored.contains(&(jid, cause)) {
            self.forget_ignored(jid);
            self.ignored.insert(0, (jid, cause));
            self.ignored.truncate(IGNORED_MAX);
        }
    }

    /// Forgets that the agent has ignored the job `jid`, which it has now taken after all.
    pub fn forget_ignored(&mut self, jid: JobId) {
        self.ignored.retain(|(ignored, _)| *ignored != jid);
    }

    /// Returns whether `other` is the report of a different agent (minion process) whose random
    /// start-up number this agent has not recorded yet.
    pub fn is_unaware_of(&self, other: &Self) -> bool {
        self.number != other.number && !self.others.contains(&other.number)
    }

    /// Returns whether the two reports prove that two different agents ran at the same time. This
    /// is the case if each agent has recorded the other's random start-up number.
    pub fn ran_concurrently_with(&self, other: &Self) -> bool {
        self.number != other.number
            && self.others.contains(&other.number)
            && other.others.contains(&self.number)
    }

    /// Returns a copy that is safe for a master to store and to show to operators. The copy has no
    /// hidden characters, and its texts and its list of other agents are truncated to their limits.
    pub fn bounded(&self) -> Self {
        let sanitize = |text: &str| {
            let shown = &text[..text.floor_char_boundary(REPORT_TEXT_BYTES_MAX)];
            shown.replace(is_hidden, "")
        };
        Self {
            number: self.number,
            others: self.others.iter().copied().take(OTHERS_MAX).collect(),
            trouble: self.trouble.as_deref().map(sanitize),
            congestion_refusal: self.congestion_refusal.as_deref().map(sanitize),
            progress: self.progress.as_ref().map(|(jid, text)| (*jid, sanitize(text))),
            reboot: self.reboot,
            ignored: self.ignored.iter().copied().take(IGNORED_MAX).collect(),
            fanout_error: self.fanout_error.as_deref().map(sanitize),
            transport: TransportStatus {
                kind: self.transport.kind,
                fallback: self.transport.fallback.as_deref().map(sanitize),
            },
            problems: self.problems,
            stock: None,
        }
    }
}

/// The status text that operators see for a cloned minion (two machines that use the same key).
pub const CLONED: &str = "cloned: two machines have used its key, so its jobs wait";

/// Returns instructions that tell an operator how to fix the cloned `minion` (two machines that use
/// the same key).
pub fn remedy_for_clone(minion: &MinionId) -> String {
    format!(
        "stop the minion on the duplicate machine and remove its data directory, then run \
         `saltern key accept --fingerprint FINGERPRINT` with the fingerprint from `saltern key \
         show {minion}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_that_know_each_other_ran_at_the_same_time() {
        let [mut first, mut second] =
            [1, 2].map(|number| AgentReport { number, ..AgentReport::default() });
        assert!(
            !first.is_unaware_of(&first) && !first.ran_concurrently_with(&first),
            "an agent's second session is not a clone"
        );

        second.record_other_agent(1);
        assert!(
            !first.ran_concurrently_with(&second) && !second.ran_concurrently_with(&first),
            "after a restart, the old agent never learns the new agent's number"
        );

        first.record_other_agent(2);
        assert!(first.ran_concurrently_with(&second) && second.ran_concurrently_with(&first));
    }
}
