//! The guard, which decides when a drill must be aborted.
//!
//! The guard is pure. It receives the drill's notes and the current time, and yields the first
//! reason to abort. A drill is aborted if:
//!
//! - Too many test operations keep failing during recovery, by the scenario's share and duration.
//! - No write is acknowledged for more than twice the objective.
//! - Fewer than a majority of voters are healthy for three seconds, unless that is the scenario.
//! - Two masters report different state hashes for one log index, or a master quarantines itself.
//! - A disk has less free space than the scenario allows, unless the scenario fills that disk.
//! - An undo is not acknowledged.
//! - The operator interrupts the drill.

use crate::note::{Note, ObservedMember, Phase};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The reason why a drill was aborted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// Too many of the drill's test writes and reads kept failing after the faults were undone.
    #[error(
        "{percent}% of the drill's test operations failed over {seconds} s although no fault was \
         active (the limit is {most}%); check the cluster with `saltern doctor`"
    )]
    Errors {
        /// The percentage of operations that failed.
        percent: u64,
        /// The time for which the limit was exceeded, in seconds.
        seconds: u64,
        /// The highest percentage that the scenario allows.
        most: u64,
    },
    /// No write was acknowledged for more than twice the longest pause that the scenario allows.
    #[error(
        "no write was acknowledged for {gap_ms} ms, which is more than twice the scenario's \
         objective of {objective_ms} ms; check `saltern cluster status`"
    )]
    WriteGap {
        /// The time since the last acknowledged write, in milliseconds.
        gap_ms: u64,
        /// The longest pause in writes that the scenario expects, in milliseconds.
        objective_ms: u64,
    },
    /// Fewer than a majority of the voters were healthy, because of a failure that the drill did
    /// not cause.
    #[error(
        "too few voters are healthy: {healthy} of {voters}, and a majority is {majority} \
         (unhealthy: {}); check those masters before you repeat the drill",
        missing.join(", ")
    )]
    Quorum {
        /// The number of healthy voters.
        healthy: usize,
        /// The total number of voters.
        voters: usize,
        /// The number of voters that form a majority.
        majority: usize,
        /// The names of the voters that are unreachable or taken down.
        missing: Vec<String>,
    },
    /// Two masters have different replicated state at the same log index.
    #[error(
        "masters {one} and {other} have different cluster state at log index {entry}, which \
         indicates a bug or corrupt data; run `saltern doctor`, and please report it"
    )]
    StateMismatch {
        /// The master whose state hash was seen first.
        one: String,
        /// The master that reported a different hash.
        other: String,
        /// The log index at which the hashes differ.
        entry: u64,
    },
    /// The named master quarantined itself, because its data may be corrupt.
    #[error("master {0} quarantined itself because its data may be corrupt; check its log")]
    Quarantine(String),
    /// A master's disk has too little free space.
    #[error(
        "master {master} is low on disk space: its free space is {percent}% of the configured \
         reserve (disk_reserve_mib, the space to keep free), and the scenario requires {least}%; \
         free some space before you repeat the drill"
    )]
    LowDiskSpace {
        /// The master whose disk is low on space.
        master: String,
        /// The free space as a percentage of the master's configured disk reserve. At 100, exactly
        /// the reserve is free.
        percent: u64,
        /// The lowest percentage that the scenario allows.
        least: u64,
    },
    /// A fault or change could not be undone. The string describes which.
    #[error(
        "cannot confirm that the drill's changes were undone: {0}; check the cluster with `saltern \
         doctor`"
    )]
    Undo(String),
    /// A step of the scenario could not be performed. The string names the step and the error.
    #[error("a step of the drill scenario failed: {0}")]
    Action(String),
    /// The cluster was unhealthy before any fault was injected. The string describes the problem.
    #[error(
        "the cluster was unhealthy before any fault was injected: {0}; fix this, then repeat the \
         drill"
    )]
    Steady(String),
    /// The operator interrupted the drill.
    #[error("the operator interrupted the drill")]
    Operator,
}

/// The limits beyond which a drill (a fault-injection exercise) is aborted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardLimits {
    /// The objective for the longest pause in writes, in milliseconds. The drill is aborted at
    /// twice this value.
    pub write_gap_ms: u64,
    /// The highest percentage of test writes and reads that may fail during recovery.
    pub error_percent: u64,
    /// The number of seconds for which `error_percent` must be exceeded to abort the drill.
    pub error_s: u64,
    /// The minimum free space on a master's disk, as a percentage of its configured disk reserve.
    pub free_space_percent_min: u64,
    /// Whether the scenario breaks the quorum on purpose, so that this is no reason to abort.
    pub below_quorum: bool,
    /// The masters whose disks the scenario fills on purpose. Their free space is not checked.
    pub disks: BTreeSet<String>,
}

/// A state machine that follows a drill's recorded actions and observations, and decides whether
/// the drill must be aborted.
#[derive(Debug)]
pub struct Guard {
    limits: GuardLimits,
    phase: Option<Phase>,
    /// The end time (in milliseconds) and success of each test write and read in the last second.
    recent_outcomes: VecDeque<(u64, bool)>,
    /// The time since which the error rate has been above its limit, if it is.
    failing_since: Option<u64>,
    /// The time of the last acknowledged write, in milliseconds since the drill began.
    last_write: Option<u64>,
    /// The time since which fewer than a majority of voters have been healthy, if that is so.
    below_quorum_since: Option<u64>,
    /// Each master's latest view of all members, with the time at which it was reported.
    views: BTreeMap<String, (u64, BTreeMap<String, ObservedMember>)>,
    /// The first state hash that was reported for each log index, as the master's name and the
    /// hash.
    hashes: BTreeMap<u64, (String, String)>,
    reason: Option<AbortReason>,
}

/// The number of log indexes for which the hash of the replicated state is retained, to compare it
/// between masters. It covers more than a minute.
const HASHES_MAX: usize = 4096;

/// The time for which a majority of voters must be missing to abort the drill, in milliseconds. One
/// late response on a busy machine is not an outage.
const QUORUM_GRACE_MS: u64 = 3_000;

/// The age in milliseconds after which a master's report on which other masters it can reach is
/// ignored.
const VIEW_AGE_MAX_MS: u64 = 5_000;

impl Guard {
    /// Creates a guard that enforces `limits` and has seen no notes yet.
    pub fn new(limits: GuardLimits) -> Self {
        Self {
            limits,
            phase: None,
            recent_outcomes: VecDeque::new(),
            failing_since: None,
            last_write: None,
            below_quorum_since: None,
            views: BTreeMap::new(),
            hashes: BTreeMap::new(),
            reason: None,
        }
    }

    /// Returns the first reason that was found for aborting the drill, or `None` if the drill may
    /// continue.
    pub fn reason(&self) -> Option<&AbortReason> {
        self.reason.as_ref()
    }

    /// Records `reason` for aborting the drill, unless there is an earlier one.
    fn abort(&mut self, reason: AbortReason) {
        self.reason.get_or_insert(reason);
    }

    /// Aborts the drill because the operator interrupted it.
    pub fn handle_interrupt(&mut self) {
        self.abort(AbortReason::Operator);
    }

    /// Updates the guard, which decides when to abort a drill (a planned fault test), with one
    /// recorded observation. Aborts at once if the note shows a quarantined master, differing state
    /// hashes or low disk space.
    pub fn handle_note(&mut self, note: &Note) {
        match note {
            Note::Phase { phase, .. } => {
                // Error rates are measured separately in each phase.
                self.phase = Some(*phase);
                self.recent_outcomes.clear();
                self.failing_since = None;
            }
            Note::Write { ended_ms, end: outcome, .. } => {
                if outcome.is_done() {
                    self.last_write = Some(self.last_write.unwrap_or(0).max(*ended_ms));
                }
                self.recent_outcomes.push_back((*ended_ms, outcome.is_done()));
            }
            Note::Read { ended_ms, end: outcome, .. } => {
                self.recent_outcomes.push_back((*ended_ms, outcome.is_done()))
            }
            Note::Status { at_ms, by: reporter, members, .. } => {
                if let Some((name, _)) = members.iter().find(|(_, member)| member.quarantined) {
                    self.abort(AbortReason::Quarantine(name.clone()));
                }
                self.views.insert(reporter.clone(), (*at_ms, members.clone()));
            }

            // All masters must have the same state hash at the same log index (`entry`).
            Note::Hash { master, entry, hash, .. } => match self.hashes.get(entry) {
                Some((first_master, first_hash)) if first_hash != hash => {
                    self.abort(AbortReason::StateMismatch {
                        one: first_master.clone(),
                        other: master.clone(),
                        entry: *entry,
                    });
                }
                Some(_) => {}
                None => {
                    self.hashes.insert(*entry, (master.clone(), hash.clone()));
                    if self.hashes.len() > HASHES_MAX {
                        self.hashes.pop_first();
                    }
                }
            },
            Note::FreeSpace { master, percent, .. } => {
                // `limits.disks` are the masters whose disks the drill fills on purpose.
                let percent_min = self.limits.free_space_percent_min;
                if *percent < percent_min && !self.limits.disks.contains(master) {
                    self.abort(AbortReason::LowDiskSpace {
                        master: master.clone(),
                        percent: *percent,
                        least: percent_min,
                    });
                }
            }
            Note::Fault { .. }
            | Note::Job { .. }
            | Note::Silent { .. }
            | Note::Moved { .. }
            | Note::Revoked { .. }
            | Note::Served { .. }
            | Note::JobRecord { .. }
            | Note::Ran { .. }
            | Note::Workload { .. }
            | Note::LockedOut { .. }
            | Note::Restored { .. }
            | Note::Unwell { .. }
            | Note::Remark { .. } => {}
        }
    }

    /// Checks the limits that depend on time: the pause in writes, the error rate and the number of
    /// healthy voters. `now_ms` is the time since the drill began, and `downed` are the masters
    /// that the drill itself has currently taken down.
    pub fn handle_time(&mut self, now_ms: u64, downed: &BTreeSet<String>) {
        if !matches!(self.phase, Some(Phase::Injection | Phase::Undo | Phase::Recovery)) {
            return;
        }

        self.check_write_gap(now_ms);
        self.check_error_rate(now_ms);
        if self.phase == Some(Phase::Injection) && !self.limits.below_quorum {
            self.check_quorum(now_ms, downed);
        }
    }

    /// Aborts the drill if no write has been acknowledged for more than twice the longest pause
    /// that the scenario allows.
    fn check_write_gap(&mut self, now_ms: u64) {
        let objective_ms = self.limits.write_gap_ms;
        let gap_ms = now_ms.saturating_sub(self.last_write.unwrap_or(0));
        if gap_ms > objective_ms.saturating_mul(2) {
            self.abort(AbortReason::WriteGap { gap_ms, objective_ms });
        }
    }

    /// Aborts the drill if the share of failed test operations stays above its limit for the
    /// configured time. Errors count only in the recovery phase, because they are expected while
    /// faults are active.
    fn check_error_rate(&mut self, now_ms: u64) {
        let window_ms = self.limits.error_s.saturating_mul(1_000);

        // The error rate is computed over the last second.
        while self.recent_outcomes.front().is_some_and(|(at, _)| at.saturating_add(1_000) < now_ms)
        {
            self.recent_outcomes.pop_front();
        }

        if self.phase != Some(Phase::Recovery) || self.recent_outcomes.is_empty() {
            return;
        }

        let failed = self.recent_outcomes.iter().filter(|(_, succeeded)| !succeeded).count() as u64;
        let percent = failed * 100 / self.recent_outcomes.len() as u64;
        if percent <= self.limits.error_percent {
            self.failing_since = None;
            return;
        }

        let since = *self.failing_since.get_or_insert(now_ms);
        if now_ms.saturating_sub(since) >= window_ms {
            let seconds = self.limits.error_s;
            let most = self.limits.error_percent;
            self.abort(AbortReason::Errors { percent, seconds, most });
        }
    }

    /// Aborts the drill if fewer than a majority of voters stay healthy because of a failure that
    /// the drill did not cause. `downed` are the masters that the drill has taken down.
    fn check_quorum(&mut self, now_ms: u64, downed: &BTreeSet<String>) {
        // Use the recent view with the most reachable voters, because a master that is cut off
        // reports all others as unreachable.
        let fresh =
            self.views.values().filter(|(at, _)| at.saturating_add(VIEW_AGE_MAX_MS) >= now_ms);
        let best = fresh.max_by_key(|(_, members)| {
            members.values().filter(|member| member.votes && member.reachable).count()
        });
        let Some((_, members)) = best else { return };

        let voters: Vec<_> = members.iter().filter(|(_, member)| member.votes).collect();
        let missing: Vec<String> = voters
            .iter()
            .filter(|(name, member)| !member.reachable || downed.contains(*name))
            .map(|(name, _)| (*name).clone())
            .collect();
        let voter_count = voters.len();
        let majority = voters.len() / 2 + 1;

        // Masters that the drill took down are part of the plan. Only an additional failure is a
        // reason to abort.
        let unplanned = missing.iter().any(|name| !downed.contains(name));
        let healthy = voter_count - missing.len();
        if healthy >= majority || !unplanned {
            self.below_quorum_since = None;
            return;
        }

        let since = *self.below_quorum_since.get_or_insert(now_ms);
        if now_ms.saturating_sub(since) >= QUORUM_GRACE_MS {
            self.abort(AbortReason::Quorum { healthy, voters: voter_count, majority, missing });
        }
    }
}

#[cfg(test)]
mod tests;
