//! Checks the invariants that must hold at every moment. The checks run after each step of the
//! simulation, from outside the machines.
//!
//! - P8, leader completeness: the log of the newest term's first leader has every entry that any
//!   master has applied.
//! - P2: no minion starts a job that no master has applied. This is checked while all masters
//!   are up.
//! - P2: masters that have applied the same entry have the same hash of the log up to that entry.
//! - P1: a minion whose key was rejected has no session. No minion attaches to a master that has
//!   had no contact with a majority since it started.
//! - P10: fewer stolen disks than the signing threshold never yield the CA's key, whenever they
//!   were copied.
//! - P6: once a master has applied a committed mine value, it never holds an older one.
//! - The cluster's feature level never rises above what a voter's version supports.
//!
//! **Invariant.** The checks only read, so a run is the same with or without them.

use crate::check::Violation;
use crate::history::{History, Op};
use crate::machine::{Master, Minion};
use crate::plan::Host;
use crate::thief::Thief;
use roaring::RoaringBitmap;
use saltern_consensus::handle::Consensus;
use saltern_consensus::raft::LeaderSummary;
use saltern_wire::session::KeyStatus;
use saltern_wire::{JobId, LogIndex, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The maximum number of log indexes whose hashes are remembered. A master that lags further behind
/// is compared once it has caught up.
const HASHES_MAX: usize = 20_000;

/// The number of steps between two checks of the minion whose key is rejected. Reading its status
/// is too expensive for every step.
const REJECTED_MINION_CHECK_EVERY: u64 = 5;

/// A mine value that was reported as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedMineValue {
    /// The value.
    pub value: u64,
    /// A log index at which the value was already committed.
    pub at: LogIndex,
}

/// The checker of the invariants that must hold after every simulation step.
#[derive(Default)]
pub struct InvariantChecker {
    steps: u64,
    /// The highest term in which a leader has been seen.
    newest_term: u64,
    /// The highest term whose leader has been checked for completeness.
    newest_checked_term: u64,
    /// The highest log index that any master has been seen to apply.
    newest_applied: u64,
    /// The hash of the log up to each index, and the name of the master on which it was first seen.
    hashes: BTreeMap<u64, ([u8; 32], String)>,
    /// The last applied index that was checked on each master.
    checked_index: BTreeMap<Host, u64>,
    /// The latest boot of each master in which it has had contact with a majority.
    quorum_contact_boot: BTreeMap<Host, u64>,
    /// The latest committed mine value of each minion.
    mined: BTreeMap<Host, CommittedMineValue>,
    /// The masters that have been seen at a feature level above what their version supports.
    outgrown: BTreeSet<Host>,
    /// The number of history lines that have been checked.
    checked_lines: usize,
    thief: Thief,
    violations: BTreeSet<Violation>,
}

impl InvariantChecker {
    /// Checks all invariants after a simulation step. `rejected` is the minion that no master may
    /// serve, if there is one.
    pub fn check_step(
        &mut self,
        masters: &[Rc<Master>],
        minions: &[Rc<Minion>],
        rejected: Option<Host>,
    ) {
        self.steps += 1;
        masters.iter().for_each(|master| self.check_master(master));
        self.violations.extend(self.thief.steal_and_check(self.steps, masters));
        if self.steps.is_multiple_of(REJECTED_MINION_CHECK_EVERY) {
            let rejected = minions.iter().filter(|minion| rejected == Some(minion.host));
            rejected.for_each(|minion| self.check_rejected_minion(minion));
        }
    }

    /// Checks that each job that a minion has started since the last call is applied on some
    /// master.
    ///
    /// Skips these starts unless `no_recent_crash` is true, because a master that went down
    /// recently may lack the job in its tables for the moment.
    pub fn check_job_starts(
        &mut self,
        history: &History,
        masters: &[Rc<Master>],
        no_recent_crash: bool,
    ) {
        let lines = history.since(self.checked_lines);
        self.checked_lines += lines.len();
        if !no_recent_crash {
            return;
        }

        for line in lines {
            let Op::Start { jid } = line.op else { continue };
            let Ok(id) = jid.parse::<JobId>() else { continue };
            let applied = masters.iter().any(|master| {
                let running = master.running.borrow();
                running.as_ref().is_none_or(|(_, consensus)| {
                    consensus.tables().job(&id).is_ok_and(|job| job.is_some())
                })
            });

            if !applied {
                self.violations.insert(Violation::StartedEarly { minion: line.process, jid });
            }
        }
    }

    /// Records that `minion`'s mine value was committed, so that masters can be checked against it.
    pub fn record_mine_value(&mut self, minion: Host, mined: CommittedMineValue) {
        self.mined.insert(minion, mined);
    }

    /// Forgets the cluster's log and the shares of its key, which a restore has replaced.
    pub fn forget_log(&mut self) {
        let violations = std::mem::take(&mut self.violations);
        let checked_lines = self.checked_lines;
        *self = Self { violations, checked_lines, ..Self::default() };
    }

    /// Returns the violations found so far.
    pub fn violations(&self) -> BTreeSet<Violation> {
        self.violations.clone()
    }

    /// Returns whether any violation has been found.
    pub fn has_violations(&self) -> bool {
        !self.violations.is_empty()
    }

    /// Checks one master's leadership, minion sessions, feature level (the version of the
    /// replicated commands that the cluster uses), log hash and mine values. Does nothing if the
    /// master is down.
    fn check_master(&mut self, master: &Master) {
        let running = master.running.borrow();
        let Some((_, consensus)) = running.as_ref() else { return };
        let host = master.host;
        let leading = consensus.group().leading();
        self.check_leader_completeness(consensus, leading, host);

        // A master must not admit minions before its first contact with a majority. A leader has
        // had that contact, because it was elected since it started. Do not read a leader's time of
        // last contact: it is an instant of the simulated clock, but the real clock runs out here,
        // so the run would depend on the host's speed.
        let boot = master.boots.get();
        if self.quorum_contact_boot.get(&host) != Some(&boot) {
            if leading.is_self || consensus.quorum().fresh {
                self.quorum_contact_boot.insert(host, boot);
            } else {
                self.check_no_sessions(master);
            }
        }

        self.check_feature_level(master, consensus);

        // The remaining checks are needed only if the master's applied index has changed.
        let (index, hash) = consensus.tables().chain_head();
        let Some(hash) = hash else { return };
        if self.checked_index.insert(host, index) == Some(index) {
            return;
        }

        // All masters must have the same hash at the same index.
        let name = host.name();
        match self.hashes.get(&index) {
            Some((known, first_master)) if *known != hash => {
                let masters = BTreeSet::from([first_master.clone(), name.clone()]);
                self.violations.insert(Violation::Diverged { index, masters });
            }
            Some(_) => {}
            None => drop(self.hashes.insert(index, (hash, name.clone()))),
        }

        if self.hashes.len() > HASHES_MAX {
            self.hashes.pop_first();
        }

        // A master that has applied a mine value must not hold an older one.
        for (minion, mined) in &self.mined {
            if consensus.revision() < mined.at {
                continue;
            }

            let stored = stored_mine_value(consensus, *minion).unwrap_or(0);
            if stored >= mined.value {
                continue;
            }

            let minion = minion.name();
            let master = name.clone();
            let committed = mined.value;
            self.violations.insert(Violation::StaleMineValue {
                minion,
                master,
                holds: stored,
                committed,
            });
        }
    }

    /// Checks that a master is not a voter when it first reaches a feature level that its version
    /// does not support.
    ///
    /// The level rises once every voter supports the next one. A learner may fall behind, be
    /// upgraded and become a voter later, so each master is checked only once, with the role that
    /// it has at that moment.
    fn check_feature_level(&mut self, master: &Master, consensus: &Consensus) {
        let supported = master.level.get();
        let current = consensus.tables().level();
        if current <= supported || !self.outgrown.insert(master.host) {
            return;
        }
        if consensus.group().leader_state().voters.contains(&consensus.id()) {
            let master = master.host.name();
            self.violations.insert(Violation::UnsupportedLevel { master, supported, current });
        }
    }

    /// Checks that `master` has admitted no minion. Call it for a master that has had no contact
    /// with a majority since it started, and so may have missed the revocation of a key.
    fn check_no_sessions(&mut self, master: &Master) {
        let sessions = master.sessions.borrow();
        let Some(roster) = sessions.as_ref().map(|sessions| sessions.roster()) else { return };
        if roster.counts().accepted == 0 {
            return;
        }

        let minion =
            roster.list().first().map_or(String::new(), |session| session.minion.to_string());
        let cause = "that has heard no majority since its start".to_owned();
        self.violations.insert(Violation::Attached { minion, master: master.host.name(), cause });
    }

    /// Checks leader completeness: the first leader seen in the newest term must have every applied
    /// entry in its log.
    ///
    /// In this Raft a vote is a pair of a term and a master, and the larger pair wins. One term may
    /// therefore have two leaders in a row, and only the first one seen is checked.
    fn check_leader_completeness(
        &mut self,
        consensus: &Consensus,
        leader: LeaderSummary,
        host: Host,
    ) {
        let applied = consensus.tables().applied_index();
        if !leader.is_self {
            self.newest_applied = self.newest_applied.max(applied);
            return;
        }

        // The full leader state is expensive to build, so it is read only once in each term.
        if leader.term > self.newest_checked_term && leader.term >= self.newest_term {
            self.newest_checked_term = leader.term;
            let last = consensus.group().leader_state().last_log;
            if last < self.newest_applied {
                let master = host.name();
                let term = leader.term;
                let applied = self.newest_applied;
                self.violations.insert(Violation::IncompleteLeader { master, term, last, applied });
            }
        }

        self.newest_term = self.newest_term.max(leader.term);
        self.newest_applied = self.newest_applied.max(applied);
    }

    /// Checks that `minion`, whose key was rejected, is not attached to a master as an accepted
    /// minion.
    fn check_rejected_minion(&mut self, minion: &Minion) {
        let status = minion.agent.borrow().as_ref().map(|agent| agent.status());
        let accepted =
            status.filter(|status| matches!(status.key_status, Some(KeyStatus::Accepted { .. })));
        if let Some(attached) = accepted.and_then(|status| status.attached) {
            let minion = minion.host.name();
            let cause = "its key is rejected".to_owned();
            self.violations.insert(Violation::Attached { minion, master: attached.name, cause });
        }
    }
}

/// The function name under which the simulation stores mine values.
pub const MINE_FUNCTION: &str = "test.echo";

/// Returns the mine value that a master's tables hold for `minion`, or `None` if there is none.
pub fn stored_mine_value(consensus: &Consensus, minion: Host) -> Option<u64> {
    let id = MinionId::new(minion.name()).ok()?;
    let ordinal = consensus.tables().key(&id)?.ordinal?;
    let entries =
        consensus.tables().mine(&RoaringBitmap::from_iter([ordinal.0]), MINE_FUNCTION).ok()?;
    entries.first()?.value.as_u64()
}
