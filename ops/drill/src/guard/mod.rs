//! When a drill is broken off. Pure: what was seen comes in, the reason comes out.
//!
//! | broken off when | |
//! |---|---|
//! | canary operations fail | more than the scenario's share for as long as it says, outside the injection |
//! | writes stand still | for more than twice the objective |
//! | voters | fewer healthy ones than a majority for three seconds, unless that is the scenario |
//! | states differ | two hashes of the same entry, or a master that quarantines itself |
//! | a disk | has less room than the scenario says, unless the scenario took it |
//! | an undo | is not acknowledged |
//! | the operator | says so |

use crate::note::{MemberSeen, Note, Phase};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Why a drill was broken off.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Too many errors.
    #[error(
        "{percent} % of the canary operations failed over {seconds} s, more than {most} %, \
         with no fault in force"
    )]
    Errors {
        /// How many, in hundredths.
        percent: u64,
        /// For how long.
        seconds: u64,
        /// How many may.
        most: u64,
    },
    /// No writes.
    #[error(
        "no write was acknowledged for {gap_ms} ms, more than twice the objective of \
         {objective_ms} ms"
    )]
    WriteGap {
        /// For how long.
        gap_ms: u64,
        /// What was hoped for.
        objective_ms: u64,
    },
    /// Too few voters.
    #[error("{healthy} of {voters} voters are well (not: {}), a majority is {majority}", missing.join(", "))]
    Quorum {
        /// How many are well.
        healthy: usize,
        /// How many there are.
        voters: usize,
        /// How many it takes.
        majority: usize,
        /// Who is not.
        missing: Vec<String>,
    },
    /// Two states.
    #[error("the states of {one} and {other} differ at entry {entry}")]
    Hashes {
        /// One.
        one: String,
        /// The other.
        other: String,
        /// Where.
        entry: u64,
    },
    /// A master took itself out.
    #[error("{0} quarantined itself")]
    Quarantine(String),
    /// A disk.
    #[error("the disk of {master} has {percent} % of its reserve left, less than {least} %")]
    Room {
        /// Whose.
        master: String,
        /// How much.
        percent: u64,
        /// How much there has to be.
        least: u64,
    },
    /// Something could not be taken back.
    #[error("the undo was not acknowledged: {0}")]
    Undo(String),
    /// A wish could not be carried out.
    #[error("an action could not be performed: {0}")]
    Action(String),
    /// It was not well to begin with.
    #[error("the steady state did not hold: {0}")]
    Steady(String),
    /// The operator interrupted it.
    #[error("the operator broke it off")]
    Operator,
}

/// What the guard holds a drill against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Longest time without a write, in milliseconds.
    pub write_gap_ms: u64,
    /// Errors, in hundredths.
    pub error_percent: u64,
    /// For how long, in seconds.
    pub error_s: u64,
    /// Room on a disk, in hundredths of its reserve.
    pub free_space_percent_min: u64,
    /// Whether the quorum is what is taken.
    pub below_quorum: bool,
    /// Masters whose disks are taken on purpose.
    pub disks: BTreeSet<String>,
}

/// Follows a drill.
#[derive(Debug)]
pub struct Guard {
    limits: Limits,
    phase: Option<Phase>,
    /// When operations ended, and whether well, as far back as errors are counted.
    ends: VecDeque<(u64, bool)>,
    /// Since when the share of errors is exceeded.
    failing_since: Option<u64>,
    last_write: Option<u64>,
    /// Since when a majority is missing.
    short_since: Option<u64>,
    /// The newest sight of every master by each other one, and when.
    members: BTreeMap<String, (u64, BTreeMap<String, MemberSeen>)>,
    hashes: BTreeMap<u64, (String, String)>,
    reason: Option<Reason>,
}

/// Hashes that are kept to compare: more than a minute of them.
const HASHES_MAX: usize = 4096;

/// How long a majority must have been missing, in milliseconds: one late answer on a busy machine
/// is no outage.
const SHORT_MS: u64 = 3_000;

/// A sight that is older than this says nothing any more, in milliseconds.
const SIGHT_MS: u64 = 5_000;

impl Guard {
    /// A guard that has seen nothing.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            phase: None,
            ends: VecDeque::new(),
            failing_since: None,
            last_write: None,
            short_since: None,
            members: BTreeMap::new(),
            hashes: BTreeMap::new(),
            reason: None,
        }
    }

    /// Why the drill is to be broken off, from the first time on that there was a reason.
    pub fn reason(&self) -> Option<&Reason> {
        self.reason.as_ref()
    }

    fn stop(&mut self, reason: Reason) {
        self.reason.get_or_insert(reason);
    }

    /// The operator said so.
    pub fn handle_operator(&mut self) {
        self.stop(Reason::Operator);
    }

    /// Takes in what was seen.
    pub fn handle_note(&mut self, note: &Note) {
        match note {
            Note::Phase { phase, .. } => {
                self.phase = Some(*phase);
                self.ends.clear();
                self.failing_since = None;
            }
            Note::Write { ended_ms, end, .. } => {
                if end.is_done() {
                    self.last_write = Some(self.last_write.unwrap_or(0).max(*ended_ms));
                }
                self.ends.push_back((*ended_ms, end.is_done()));
            }
            Note::Read { ended_ms, end, .. } => self.ends.push_back((*ended_ms, end.is_done())),
            Note::Status { at_ms, by, members, .. } => {
                if let Some(name) =
                    members.iter().find(|(_, seen)| seen.quarantined).map(|(name, _)| name.clone())
                {
                    self.stop(Reason::Quarantine(name));
                }
                self.members.insert(by.clone(), (*at_ms, members.clone()));
            }
            Note::Hash { master, entry, hash, .. } => match self.hashes.get(entry) {
                Some((other, known)) if known != hash => {
                    self.stop(Reason::Hashes {
                        one: other.clone(),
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
            Note::Room { master, percent, .. } => {
                let least = self.limits.free_space_percent_min;
                if *percent < least && !self.limits.disks.contains(master) {
                    self.stop(Reason::Room { master: master.clone(), percent: *percent, least });
                }
            }
            Note::Fault { .. }
            | Note::Job { .. }
            | Note::Silent { .. }
            | Note::Moved { .. }
            | Note::Revoked { .. }
            | Note::Served { .. }
            | Note::Truth { .. }
            | Note::Ran { .. }
            | Note::Restored { .. }
            | Note::Unwell { .. }
            | Note::Said { .. } => {}
        }
    }

    /// Looks at what time alone decides. `gone` are the masters that the drill itself has taken
    /// away at the moment.
    pub fn handle_time(&mut self, now_ms: u64, gone: &BTreeSet<String>) {
        if !matches!(self.phase, Some(Phase::Injection | Phase::Undo | Phase::Recovery)) {
            return;
        }

        self.look_at_writes(now_ms);
        self.look_at_errors(now_ms);
        if self.phase == Some(Phase::Injection) && !self.limits.below_quorum {
            self.look_at_voters(now_ms, gone);
        }
    }

    fn look_at_writes(&mut self, now_ms: u64) {
        let objective_ms = self.limits.write_gap_ms;
        let gap_ms = now_ms.saturating_sub(self.last_write.unwrap_or(0));
        if gap_ms > objective_ms.saturating_mul(2) {
            self.stop(Reason::WriteGap { gap_ms, objective_ms });
        }
    }

    /// Errors count while no fault is in force: there they are the point.
    fn look_at_errors(&mut self, now_ms: u64) {
        let window_ms = self.limits.error_s.saturating_mul(1_000);
        while self.ends.front().is_some_and(|(at, _)| at.saturating_add(1_000) < now_ms) {
            self.ends.pop_front();
        }

        if self.phase != Some(Phase::Recovery) || self.ends.is_empty() {
            return;
        }

        let failed = self.ends.iter().filter(|(_, well)| !well).count() as u64;
        let percent = failed * 100 / self.ends.len() as u64;
        if percent <= self.limits.error_percent {
            self.failing_since = None;
            return;
        }

        let since = *self.failing_since.get_or_insert(now_ms);
        if now_ms.saturating_sub(since) >= window_ms {
            let seconds = self.limits.error_s;
            let most = self.limits.error_percent;
            self.stop(Reason::Errors { percent, seconds, most });
        }
    }

    /// Of what the others see, the best counts: a master that is cut off sees no peer.
    fn look_at_voters(&mut self, now_ms: u64, gone: &BTreeSet<String>) {
        let fresh = self.members.values().filter(|(at, _)| at.saturating_add(SIGHT_MS) >= now_ms);
        let best = fresh.max_by_key(|(_, members)| {
            members.values().filter(|seen| seen.votes && seen.reachable).count()
        });
        let Some((_, members)) = best else { return };
        let voters: Vec<_> = members.iter().filter(|(_, seen)| seen.votes).collect();
        let missing: Vec<String> = voters
            .iter()
            .filter(|(name, seen)| !seen.reachable || gone.contains(*name))
            .map(|(name, _)| (*name).clone())
            .collect();
        let all = voters.len();
        let majority = voters.len() / 2 + 1;

        // What the drill took away was planned for. What fails beside it is what this looks for.
        let unplanned = missing.iter().any(|name| !gone.contains(name));
        let healthy = all - missing.len();
        if healthy >= majority || !unplanned {
            self.short_since = None;
            return;
        }

        let since = *self.short_since.get_or_insert(now_ms);
        if now_ms.saturating_sub(since) >= SHORT_MS {
            self.stop(Reason::Quorum { healthy, voters: all, majority, missing });
        }
    }
}

#[cfg(test)]
mod tests;
