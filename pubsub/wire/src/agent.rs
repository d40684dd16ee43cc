//! What a running minion, an *agent*, says of itself; and how two agents under one key are told
//! from one that restarted.
//!
//! Each agent draws a random number at its start. A master that sees two numbers under one key
//! tells each agent the other one's, and the agents repeat what they were told. An agent that
//! repeats a number ran after that number was drawn, however late its message arrives. So two
//! agents that know each other ran at the same time, and no clock is needed to say so.

use crate::JobId;
use crate::value::is_hidden;
use serde::{Deserialize, Serialize};

/// Numbers of other agents that one agent remembers: the newest ones.
const OTHERS_MAX: usize = 8;

/// Longest description of a trouble, in characters: every master holds that of every minion.
const TROUBLE_CHARS_MAX: usize = 400;

/// What an agent says of itself when it attaches, and whenever it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentReport {
    /// Drawn at its start; the same in all of its sessions.
    pub number: u64,
    /// Numbers of other agents under its key that masters told it of, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<u64>,
    /// What is wrong with its data directory, as a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Why its kernel refuses the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
    /// The job that runs states, and the state that it has come to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<(JobId, String)>,
    /// Why it cannot subscribe to the fan-out of this session's master. While this is set, the
    /// master sends every job and every keepalive through the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout_error: Option<String>,
}

impl AgentReport {
    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Remembers the number of another agent.
    pub fn note_other(&mut self, number: u64) {
        if number != self.number && !self.others.contains(&number) {
            self.others.insert(0, number);
            self.others.truncate(OTHERS_MAX);
        }
    }

    /// Whether `other` is another agent of which this one has not been told.
    pub fn is_unaware_of(&self, other: &Self) -> bool {
        self.number != other.number && !self.others.contains(&other.number)
    }

    /// Whether these are two agents of which each ran after the other one had started.
    pub fn ran_beside(&self, other: &Self) -> bool {
        self.number != other.number
            && self.others.contains(&other.number)
            && other.others.contains(&self.number)
    }

    /// As much of it as a master keeps and shows to operators.
    pub fn bounded(&self) -> Self {
        let shown = |text: &str| {
            text.chars().filter(|letter| !is_hidden(*letter)).take(TROUBLE_CHARS_MAX).collect()
        };
        Self {
            number: self.number,
            others: self.others.iter().copied().take(OTHERS_MAX).collect(),
            trouble: self.trouble.as_deref().map(shown),
            congestion_refusal: self.congestion_refusal.as_deref().map(shown),
            progress: self.progress.as_ref().map(|(jid, text)| (*jid, shown(text))),
            fanout_error: self.fanout_error.as_deref().map(shown),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_that_know_each_other_ran_at_the_same_time() {
        let [mut first, mut second] =
            [1, 2].map(|number| AgentReport { number, ..AgentReport::default() });
        assert!(
            !first.is_unaware_of(&first) && !first.ran_beside(&first),
            "its own standby session"
        );

        second.note_other(1);
        assert!(
            !first.ran_beside(&second) && !second.ran_beside(&first),
            "a restart: the first one never hears of it"
        );

        first.note_other(2);
        assert!(first.ran_beside(&second) && second.ran_beside(&first));
    }
}
