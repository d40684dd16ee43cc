//! The output of a swarm, a load generator that runs many simulated minions in several worker
//! processes. It prints one JSON object per line:
//!
//! ```text
//!   {"figures":{…}}   statistics of all minions, periodically and on request
//!   {"event":{…}}     one minion became ready or stopped being ready, if events are enabled
//!   {"done":{…}}      the result of a command
//!   {"error":"…"}     the reason why a command line was rejected
//! ```
//!
//! Times are in microseconds on the machine's wall clock, so that they can be compared with those
//! of other processes on the same machine.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One line of the output of a swarm of simulated minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwarmLine {
    /// Statistics of all minions.
    Figures(Box<SwarmStats>),
    /// A change in one minion's connection.
    Event(SwarmEvent),
    /// The result of a command.
    Done(SwarmCommandResult),
    /// The reason why a command line was rejected.
    Error(String),
}

/// Statistics of a swarm of simulated minions: how many are in each state now, and counters since
/// the swarm started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SwarmStats {
    /// The wall-clock time of these statistics, in microseconds.
    pub at_us: u64,
    /// The total number of minions.
    pub minions: usize,
    /// The number of minions that were ordered to stay offline.
    pub away: usize,
    /// The number of minions that were ordered to stop responding, as if their machine hung.
    pub frozen: usize,
    /// The number of minions that have a primary session with a master.
    pub attached: usize,
    /// The number of minions that are ready for jobs. They are attached, accepted and subscribed to
    /// their master's broadcasts.
    pub ready: usize,
    /// The number of minions that have a standby session with a second master.
    pub standby: usize,
    /// The number of minions whose key waits for an operator's decision.
    pub pending: usize,
    /// The number of minions whose key was rejected, denied or deleted.
    pub refused: usize,
    /// The number of attached minions, by master name.
    pub masters: BTreeMap<String, usize>,
    /// The wall-clock time at which `ready` last changed, in microseconds.
    pub ready_since_us: u64,
    /// The number of function calls that ran.
    pub executed: u64,
    /// The number of function calls that failed.
    pub failed: u64,
    /// The number of jobs that a minion recorded in its journal and then ran.
    pub jobs: u64,
    /// The number of journalled jobs that started a second time on the same minion. It must stay 0.
    pub doubled: u64,
    /// The number of job results that are not committed yet.
    pub waiting: usize,
    /// The number of times that a minion stopped being ready without being ordered to.
    pub lost: u64,
    /// The number of attempts to open a session.
    pub dials: u64,
    /// The number of attempts to open a session that failed.
    pub dials_failed: u64,
    /// The number of attempts to open a primary session, the one on which a minion gets its jobs.
    /// Attempts for standby sessions are not included.
    pub attempts: u64,
    /// The number of times that the minions synced their journals.
    pub syncs: u64,
    /// The resident memory of the worker processes, in KiB.
    pub resident_kib: u64,
    /// The CPU time of the worker processes, in microseconds.
    pub processor_us: u64,
}

impl SwarmStats {
    /// Merges the statistics of another worker process into these. Counts are added, and the later
    /// of two times is kept.
    pub fn add(&mut self, other: &Self) {
        self.at_us = self.at_us.max(other.at_us);
        self.minions += other.minions;
        self.away += other.away;
        self.frozen += other.frozen;
        self.attached += other.attached;
        self.ready += other.ready;
        self.standby += other.standby;
        self.pending += other.pending;
        self.refused += other.refused;
        for (master, count) in &other.masters {
            *self.masters.entry(master.clone()).or_default() += count;
        }

        self.ready_since_us = self.ready_since_us.max(other.ready_since_us);
        self.executed += other.executed;
        self.failed += other.failed;
        self.jobs += other.jobs;
        self.doubled += other.doubled;
        self.waiting += other.waiting;
        self.lost += other.lost;
        self.dials += other.dials;
        self.dials_failed += other.dials_failed;
        self.attempts += other.attempts;
        self.syncs += other.syncs;
        self.resident_kib += other.resident_kib;
        self.processor_us += other.processor_us;
    }
}

/// A report that one simulated minion became ready for jobs or stopped being ready.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SwarmEvent {
    /// The minion's id.
    pub minion: String,
    /// The name of the master that now serves the minion, or `None` if the minion is not ready.
    pub master: Option<String>,
    /// The wall-clock time of the change, in microseconds.
    pub at_us: u64,
}

/// The result of a command to a swarm of simulated minions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SwarmCommandResult {
    /// The command.
    pub order: String,
    /// The number of minions that the command applied to.
    pub minions: usize,
    /// The wall-clock time at which the command was given, in microseconds.
    pub at_us: u64,
    /// How often and when the minions ran the job, or the labelled test calls, that the command
    /// asked about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<RunStats>,
    /// The current statistics of all simulated minions, if the command requested them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<Box<SwarmStats>>,
}

impl SwarmCommandResult {
    /// Merges another worker process's result for the same command into this one.
    pub fn add(&mut self, other: Self) {
        self.minions += other.minions;
        if let Some(theirs) = other.mark {
            self.mark.get_or_insert_default().add(&theirs);
        }
        if let Some(theirs) = other.figures {
            self.figures.get_or_insert_default().add(&theirs);
        }
    }
}

/// Statistics of how often and when simulated minions ran one job, or all calls to which a test
/// gave the same label.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStats {
    /// The number of runs.
    pub count: u64,
    /// The wall-clock time of the first run in microseconds, or 0 if there was none.
    pub first_us: u64,
    /// The wall-clock time of the last run, in microseconds.
    pub last_us: u64,
    /// The highest number of simultaneous runs, counted only for journalled jobs. Summed over
    /// several workers, it is an upper bound.
    #[serde(default)]
    pub most: u64,
}

impl RunStats {
    /// Records one run at the wall-clock time `at_us`, in microseconds.
    pub fn record(&mut self, at_us: u64) {
        self.add(&Self { count: 1, first_us: at_us, last_us: at_us, most: 0 });
    }

    fn add(&mut self, other: &Self) {
        if other.count == 0 {
            return;
        }

        self.first_us =
            if self.count == 0 { other.first_us } else { self.first_us.min(other.first_us) };
        self.last_us = self.last_us.max(other.last_us);
        self.count += other.count;
        self.most += other.most;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_results_of_several_workers_are_merged() {
        let done = |minions, marks: &[u64]| {
            let mut mark = RunStats::default();
            marks.iter().for_each(|at| mark.record(*at));
            SwarmCommandResult {
                order: "mark a".into(),
                minions,
                at_us: 0,
                mark: Some(mark),
                figures: None,
            }
        };
        let mut sum =
            SwarmCommandResult { order: "mark a".into(), ..SwarmCommandResult::default() };
        for part in [done(0, &[]), done(2, &[7, 5]), done(1, &[9])] {
            sum.add(part);
        }

        assert_eq!(
            (sum.minions, sum.mark),
            (3, Some(RunStats { count: 3, first_us: 5, last_us: 9, most: 0 }))
        );
    }

    #[test]
    fn a_line_is_a_json_object_with_one_key() {
        let line = SwarmLine::Event(SwarmEvent { minion: "web-1".into(), master: None, at_us: 3 });
        let text = serde_json::to_string(&line).expect("JSON");
        assert_eq!(text, r#"{"event":{"minion":"web-1","master":null,"at_us":3}}"#);
        assert_eq!(serde_json::from_str::<SwarmLine>(&text).expect("a line"), line);
    }
}
