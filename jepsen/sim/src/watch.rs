//! What has to hold at any moment: looked at after every step of the simulation, from outside of
//! the machines.
//!
//! | promise | what is looked for |
//! |---|---|
//! | P8 | leader completeness: the first leader of the newest term has everything in its log that any master has applied |
//! | P2 | no minion starts a job that no master has applied, as far as all of them are up to be asked |
//! | P2 | masters that have applied the same entry have the same hash over everything up to it |
//! | P1 | a minion whose key was rejected has no session; no minion attaches to a master that has heard no majority since its start |
//! | | no voter meets a feature level that its version does not know |
//! | P10 | the disks of fewer masters than the signing threshold, copied at any time, do not make up the CA's key |
//! | P6 | no master goes back behind a mine value that was committed at or below what it has applied |
//!
//! **Invariant.** It only looks: with or without it, a run is the same.

use crate::check::Violation;
use crate::history::{History, Op};
use crate::machine::{Master, Minion};
use crate::plan::Host;
use crate::thief::Thief;
use roaring::RoaringBitmap;
use saltern_consensus::handle::Consensus;
use saltern_wire::session::KeyStatus;
use saltern_wire::{JobId, LogIndex, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Places of the log whose hashes are remembered: masters that lag further behind are looked at
/// when they have caught up.
const HASHES_MAX: usize = 20_000;

/// The minion whose key is rejected is asked where it is attached once in so many steps: it has
/// much to say.
const STRANGER_EVERY: u64 = 5;

/// A mine value that was reported as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mined {
    /// The value.
    pub value: u64,
    /// A revision at which it was.
    pub at: LogIndex,
}

/// Looks at everything.
#[derive(Default)]
pub struct Watch {
    steps: u64,
    /// The newest term that any master was seen in, and the newest one that had a leader.
    newest_term: u64,
    newest_led: u64,
    /// The newest place of the log that any master was seen to have applied.
    newest_applied: u64,
    hashes: BTreeMap<u64, ([u8; 32], String)>,
    /// The newest place that was looked at on each master.
    seen: BTreeMap<Host, u64>,
    /// Masters that have heard a majority, by the boot in which they did.
    contact: BTreeMap<Host, u64>,
    mined: BTreeMap<Host, Mined>,
    /// Masters whose truth was seen above what their version knows.
    outgrown: BTreeSet<Host>,
    /// Lines of the history that were looked at.
    lines: usize,
    thief: Thief,
    found: BTreeSet<Violation>,
}

impl Watch {
    /// After a step. `rejected`: the minion that no master may serve.
    pub fn look(&mut self, masters: &[Rc<Master>], minions: &[Rc<Minion>], rejected: Option<Host>) {
        self.steps += 1;
        masters.iter().for_each(|master| self.look_at_master(master));
        self.found.extend(self.thief.look(self.steps, masters));
        if self.steps.is_multiple_of(STRANGER_EVERY) {
            let rejected = minions.iter().filter(|minion| rejected == Some(minion.host));
            rejected.for_each(|minion| self.look_at_minion(minion));
        }
    }

    /// Compares what minions started with what masters have applied. `calm`: no master went down
    /// recently, so every master that may have applied a job can be asked.
    pub fn look_at_starts(&mut self, history: &History, masters: &[Rc<Master>], calm: bool) {
        let lines = history.since(self.lines);
        self.lines += lines.len();

        for line in lines.into_iter().filter(|_| calm) {
            let Op::Start { jid } = line.op else { continue };
            let Ok(id) = jid.parse::<JobId>() else { continue };
            let applied = masters.iter().any(|master| {
                let open = master.open.borrow();
                open.as_ref().is_none_or(|(_, consensus)| {
                    consensus.tables().job(&id).is_ok_and(|job| job.is_some())
                })
            });

            if !applied {
                self.found.insert(Violation::StartedEarly { minion: line.process, jid });
            }
        }
    }

    /// A minion's mine value is committed.
    pub fn note_mined(&mut self, minion: Host, mined: Mined) {
        self.mined.insert(minion, mined);
    }

    /// What was found so far.
    pub fn found(&self) -> BTreeSet<Violation> {
        self.found.clone()
    }

    /// Whether anything was found.
    pub fn is_broken(&self) -> bool {
        !self.found.is_empty()
    }

    fn look_at_master(&mut self, master: &Master) {
        let open = master.open.borrow();
        let Some((_, consensus)) = open.as_ref() else { return };
        let host = master.host;
        let name = master.host.name();
        self.look_at_leader(consensus, &name);

        // A master that leads was elected since its start, so it has heard a majority. Do not ask
        // for its last contact: that is an instant of the simulated clock, and out here the real
        // one runs, which would make the run depend on the machine's speed.
        let heard = consensus.group().leading().is_self || consensus.quorum().fresh;
        if self.contact.get(&host) != Some(&master.boots.get()) && heard {
            self.contact.insert(host, master.boots.get());
        }
        if self.contact.get(&host) != Some(&master.boots.get()) {
            self.look_at_sessions(master);
        }

        self.look_at_level(master, consensus);
        let (index, hash) = consensus.tables().chained();
        let Some(hash) = hash.filter(|_| self.seen.insert(host, index) != Some(index)) else {
            return;
        };

        match self.hashes.get(&index) {
            Some((known, by)) if *known != hash => {
                let masters = BTreeSet::from([by.clone(), name.clone()]);
                self.found.insert(Violation::Diverged { index, masters });
            }
            Some(_) => {}
            None => drop(self.hashes.insert(index, (hash, name.clone()))),
        }

        if self.hashes.len() > HASHES_MAX {
            self.hashes.pop_first();
        }

        for (minion, mined) in &self.mined {
            if consensus.revision() < mined.at {
                continue;
            }

            let holds = held(consensus, *minion).unwrap_or(0);
            if holds >= mined.value {
                continue;
            }

            let minion = minion.name();
            let master = name.clone();
            let committed = mined.value;
            self.found.insert(Violation::MineBack { minion, master, holds, committed });
        }
    }

    /// The level rises when every voter knows the next one. A learner that was away then has to be
    /// upgraded, and may vote later: a master counts as what it was when the level came to it.
    fn look_at_level(&mut self, master: &Master, consensus: &Consensus) {
        let knows = master.level.get();
        let stands = consensus.tables().level();
        if stands <= knows || !self.outgrown.insert(master.host) {
            return;
        }
        if consensus.group().leader_state().voters.contains(&consensus.id()) {
            self.found.insert(Violation::Outgrown { master: master.host.name(), knows, stands });
        }
    }

    /// A master that has heard no majority since its start cannot know which keys were revoked: it
    /// lets no minion in.
    fn look_at_sessions(&mut self, master: &Master) {
        let sessions = master.sessions.borrow();
        let Some(roster) = sessions.as_ref().map(|sessions| sessions.roster()) else { return };
        if roster.counts().accepted == 0 {
            return;
        }

        let minion =
            roster.list().first().map_or(String::new(), |session| session.minion.to_string());
        let cause = "that has heard no majority since its start".to_owned();
        self.found.insert(Violation::Attached { minion, master: master.host.name(), cause });
    }

    /// Raft's votes here are pairs of a term and a master, of which the larger wins: a term may
    /// have two leaders, one after the other. What must hold is that a majority's newest leader
    /// lacks nothing.
    fn look_at_leader(&mut self, consensus: &Consensus, name: &str) {
        let group = consensus.group();
        let applied = consensus.tables().applied_index();

        // Most of them do not lead, and say so for less.
        if !group.leading().is_self {
            self.newest_applied = self.newest_applied.max(applied);
            return;
        }

        let leader = group.leader_state();
        if leader.term > self.newest_led && leader.term >= self.newest_term {
            self.newest_led = leader.term;
            if leader.last_log < self.newest_applied {
                let master = name.to_owned();
                let term = leader.term;
                let last = leader.last_log;
                let applied = self.newest_applied;
                self.found.insert(Violation::Incomplete { master, term, last, applied });
            }
        }

        self.newest_term = self.newest_term.max(leader.term);
        self.newest_applied = self.newest_applied.max(applied);
    }

    fn look_at_minion(&mut self, minion: &Minion) {
        let status = minion.agent.borrow().as_ref().map(|agent| agent.status());
        let accepted =
            status.filter(|status| matches!(status.standing, Some(KeyStatus::Accepted { .. })));
        if let Some(attached) = accepted.and_then(|status| status.attached) {
            let minion = minion.host.name();
            let cause = "its key is rejected".to_owned();
            self.found.insert(Violation::Attached { minion, master: attached.name, cause });
        }
    }
}

/// The function whose values are in the mine.
pub const FUNCTION: &str = "test.echo";

/// The value that this master holds for `minion`.
pub fn held(consensus: &Consensus, minion: Host) -> Option<u64> {
    let id = MinionId::new(minion.name()).ok()?;
    let ordinal = consensus.tables().key(&id)?.ordinal?;
    let entries = consensus.tables().mine(&RoaringBitmap::from_iter([ordinal.0]), FUNCTION).ok()?;
    entries.first()?.value.as_u64()
}
