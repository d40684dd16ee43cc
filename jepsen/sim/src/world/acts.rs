//! Makes and mends faults between two steps of simulated time.
//!
//! **Invariants.** A host that is down is not stopped again, and one that is up is not started. A
//! disk is damaged only while every master is whole: then the others hold what it held.
//! [`Joining`](crate::machine::joining::Joining) retries an operator's request until it has an
//! answer.

use crate::history::Op;
use crate::machine::joining::Errand;
use crate::machine::{Fate, Master, Minion};
use crate::plan::{Act, Host};
use crate::requests::Ask;
use crate::world::{RunError, World};
use rand::RngExt;
use saltern_wire::MasterId;
use saltern_wire::api::member::{MemberChange, MemberRequest};
use saltern_wire::level::LEVEL;
use saltern_wire::master::MasterState;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

/// Pause before a supervisor starts a process again that ended by itself.
const RESTART: Duration = Duration::from_millis(300);

/// How long the one that got a vote does not hear the one that gave it, in milliseconds.
const VOTE_AWAY_MS: u64 = 800;

/// Entries before the last one among which a bit flips: those that may be acknowledged by one other
/// master only.
const ROT_BACK_MAX: usize = 12;

impl World {
    pub(crate) fn act(&mut self, act: Act) -> Result<(), RunError> {
        tracing::info!(at = ?self.now(), %act, "a fault");
        self.history.note("nemesis", Op::Fault { fault: act.to_string() }, 0, self.now());

        match act {
            Act::Kill(host) => self.kill(host)?,
            Act::PowerOff(host) => self.power_off(host),
            Act::Start(host) => self.start(host),
            Act::Cut(a, b) | Act::Stall(a, b) | Act::CutOneWay(a, b) | Act::Slow(a, b, _) => {
                self.cut(a, b, act)
            }
            Act::Mend(a, b) => self.mend(a, b),
            Act::KillLeader(ms) => {
                if let Some(host) = self.leader() {
                    self.kill(host)?;
                    self.later(u64::from(ms), Act::Start(host));
                }
            }
            Act::KillVoter(host, ms) => {
                self.voter = Some((host, self.now() + Duration::from_millis(u64::from(ms))));
            }
            Act::CutLeader(ms) => self.cut_leader(u64::from(ms)),
            Act::Trigger => self.lie_in_wait(),
            Act::Rot(host @ Host::Minion(_)) => self.rot_minion(host),
            Act::Rot(host) => self.damage(host, true)?,
            Act::Wipe(host) => self.damage(host, false)?,
            Act::CopyDisk(host) => {
                self.master(host).iter().for_each(|(_, master)| master.copy_disk())
            }
            Act::PutBack(host) => {
                self.master(host).iter().for_each(|(_, master)| master.put_back())
            }
            Act::LoseFiles(host) => self.damage_files(host, false),
            Act::RotFiles(host) => self.damage_files(host, true),
            Act::FailDisk(host) => self.refuse(host, ErrorKind::Other),
            Act::FillDisk(host) => self.refuse(host, ErrorKind::StorageFull),
            Act::MendDisk(host) => {
                self.minions_at(host).for_each(|minion| minion.disk.refuse(None))
            }
            Act::StepClock(host, ms) => {
                self.clock(host, |wall, _| wall.step(i64::from(ms) * 1_000))
            }
            Act::DriftClock(host, permille) => {
                self.clock(host, |wall, now| wall.drift(now, i64::from(permille)))
            }
            Act::HandOver => self.joining.take(Errand::Ask(Box::new(|_| Ask::HandOver))),
            Act::Reject(host) => self.reject(host),
            Act::Drain(host) => self.change(host, MemberChange::Drain),
            Act::Undrain(host) => self.change(host, MemberChange::Undrain),
            Act::Demote(host) => self.change(host, MemberChange::Demote),
            Act::Promote(host) => self.change(host, MemberChange::Promote),
            Act::Remove(host) => {
                self.leaving.insert(host);
                self.change(host, MemberChange::Remove);
            }
            Act::Upgrade(host) => {
                self.masters
                    .iter()
                    .filter(|master| master.host == host)
                    .for_each(|master| master.level.set(LEVEL));
            }
        }

        Ok(())
    }

    /// Does `act` in so many milliseconds.
    pub(crate) fn later(&mut self, ms: u64, act: Act) {
        self.pending.insert((self.now() + Duration::from_millis(ms), act));
    }

    /// Does what was put off, and sees to processes that have ended by themselves.
    pub(crate) fn catch_up(&mut self) -> Result<(), RunError> {
        let now = self.now();
        while let Some((at, act)) = self.pending.first().copied().filter(|(at, _)| *at <= now) {
            self.pending.remove(&(at, act));
            match act {
                Act::Start(host) => self.start(host),
                Act::Mend(a, b) => self.mend(a, b),
                other => self.act(other)?,
            }
        }

        for at in 0..self.masters.len() {
            let fate = self.masters[at].fate.borrow_mut().take();
            if let Some(fate) = fate {
                self.bury(at, &fate)?;
            }
        }

        self.kill_voter()?;
        self.trigger();

        let fresh = self.serve_rejoins.poll(now, &self.masters);
        if let Some(fresh) = fresh {
            let master = Rc::clone(&self.masters[fresh.at]);
            master.come_back(fresh).map_err(|cause| RunError::Setup { seed: self.seed, cause })?;
            let name = master.host.name();
            self.history.note(name.clone(), Op::Rejoin { master: name }, 0, now);
            self.lost.remove(&master.host);
            self.down.insert(master.host);
            self.start(master.host);
        }

        self.joining.poll(now, &self.masters);
        Ok(())
    }

    /// A process has ended by itself. Where its disk was tampered with that is as it should be.
    fn bury(&mut self, at: usize, fate: &Fate) -> Result<(), RunError> {
        let master = Rc::clone(&self.masters[at]);
        tracing::info!(host = %master.host, %fate, "a master ended by itself");
        let tampered = self.tampered.remove(&master.host);
        self.down.insert(master.host);

        // The kernel closes what the process had open.
        master.switch.borrow().turn_off();
        self.step()?;
        self.crash(master.host);

        match fate {
            Fate::Removed(_) if self.leaving.contains(&master.host) => self.ask_to_join(at),
            Fate::Failed(_) | Fate::Removed(_) if tampered => {
                self.later(RESTART.as_millis() as u64, Act::Start(master.host))
            }
            Fate::Corrupt(_) if tampered => self.ask_for_fresh_id(at)?,
            Fate::Failed(cause) | Fate::Corrupt(cause) | Fate::Removed(cause) => {
                let cause = format!("{}: {cause}", master.host);
                return Err(RunError::Software { seed: self.seed, at: self.now(), cause });
            }
        }

        Ok(())
    }

    fn ask_for_fresh_id(&mut self, at: usize) -> Result<(), RunError> {
        let seed = self.seed;
        let credentials = self.masters[at].credentials();
        let gone =
            credentials.map_err(|error| RunError::Setup { seed, cause: error.to_string() })?.master;
        let identity = Box::new(self.serve_rejoins.identity());
        self.lost.insert(self.masters[at].host);
        self.serve_rejoins.take(Errand::Rejoin { at, gone, identity });
        Ok(())
    }

    /// The machine of a master that was removed joins as a new one.
    fn ask_to_join(&mut self, at: usize) {
        let identity = Box::new(self.serve_rejoins.identity());
        self.lost.insert(self.masters[at].host);
        self.serve_rejoins.take(Errand::Join { at, identity, token: None });
    }

    fn change(&mut self, host: Host, change: MemberChange) {
        let ask = move |request| Ask::Change {
            change: MemberRequest {
                change,
                master: host.name(),
                master_list: None,
                dry_run: false,
            },
            request,
        };
        self.joining.take(Errand::Ask(Box::new(ask)));
    }

    fn clock(&self, host: Host, change: impl Fn(&crate::edges::WallClock, Duration)) {
        let now = self.now();
        self.masters
            .iter()
            .filter(|master| master.host == host)
            .for_each(|master| change(&master.wall, now));
        self.minions
            .iter()
            .filter(|minion| minion.host == host)
            .for_each(|minion| change(&minion.wall, now));
    }

    fn master(&self, host: Host) -> Option<(usize, Rc<Master>)> {
        self.masters
            .iter()
            .position(|master| master.host == host)
            .map(|at| (at, Rc::clone(&self.masters[at])))
    }

    /// The master that leads in the newest term.
    pub(crate) fn leader(&self) -> Option<Host> {
        let leading = self.masters.iter().filter_map(|master| {
            let state = master.open.borrow().as_ref()?.1.group().leader_state();
            state.is_self.then_some((state.term, master.host))
        });
        leading.max().map(|(_, host)| host)
    }

    /// Kills the master that is lain in wait for, if its term has risen and it knows of no leader:
    /// it has just voted.
    fn kill_voter(&mut self) -> Result<(), RunError> {
        let Some((host, until)) = self.voter else { return Ok(()) };
        if self.now() >= until {
            self.voter = None;
            return Ok(());
        }

        let term_of = |master: &Rc<Master>| {
            let state = master.open.borrow().as_ref()?.1.group().leader_state();
            (state.leader.is_none() && !state.is_self).then_some(state.term)
        };
        let Some(term) = self.master(host).and_then(|(_, master)| term_of(&master)) else {
            return Ok(());
        };

        let risen = self.voted.insert(host, term).is_some_and(|before| term > before);
        if !risen {
            return Ok(());
        }

        // After its restart the voter hears the old leader first, and the candidate that it voted
        // for a while later.
        let leader = self.leader();
        self.kill(host)?;
        self.later(1, Act::Start(host));

        for other in self.shape.masters().filter(|other| *other != host && Some(*other) != leader) {
            let a = host.min(other);
            let b = host.max(other);
            if leader.is_some() && !self.links.contains_key(&(a, b)) {
                self.cut(a, b, Act::Cut(a, b));
                self.later(VOTE_AWAY_MS, Act::Mend(a, b));
            }
        }

        Ok(())
    }

    fn cut_leader(&mut self, ms: u64) {
        let Some(leader) = self.leader() else { return };
        let others: Vec<Host> = self.shape.masters().filter(|other| *other != leader).collect();
        for other in others {
            let a = leader.min(other);
            let b = leader.max(other);
            if !self.links.contains_key(&(a, b)) {
                self.cut(a, b, Act::Cut(a, b));
                self.later(ms, Act::Mend(a, b));
            }
        }
    }

    fn minions_at(&self, host: Host) -> impl Iterator<Item = &Rc<Minion>> {
        self.minions.iter().filter(move |minion| minion.host == host)
    }

    fn rot_minion(&mut self, host: Host) {
        let file = self.rng.random_range(0..100);
        let bit = self.rng.random_range(0..1_000_000);
        let rotten = self.minions_at(host).any(|minion| minion.rot(file, bit));
        tracing::info!(%host, rotten, "a bit flips on the disk of a minion");
    }

    /// The disk takes no writes: a minion's until it is mended, a master's until it ends of it. A
    /// master that is down writes none.
    fn refuse(&mut self, host: Host, kind: ErrorKind) {
        self.minions_at(host).for_each(|minion| minion.disk.refuse(Some(kind)));
        let Some((_, master)) = self.master(host).filter(|_| !self.down.contains(&host)) else {
            return;
        };
        if !self.lost.contains(&host) {
            self.tampered.insert(host);
            master.engine.fail_writes(kind);
        }
    }

    /// Damages the disk of a master that is down, unless another one is not whole yet, or the
    /// voters without it are no majority: what a demotion has left of three is lost with one of
    /// two.
    fn damage(&mut self, host: Host, rots: bool) -> Result<(), RunError> {
        let Some((at, master)) = self.master(host).filter(|_| self.down.contains(&host)) else {
            return Ok(());
        };
        if !self.is_whole() || !self.can_spare(master.id.get()) {
            return Ok(());
        }

        if rots {
            let back = self.rng.random_range(0..ROT_BACK_MAX);
            if master.rot(back) {
                self.tampered.insert(host);
            }
            return Ok(());
        }

        master
            .wipe()
            .map_err(|error| RunError::Setup { seed: self.seed, cause: error.to_string() })?;

        // As `saltern-master run` does: a master whose data directory holds its credentials and
        // nothing else takes no part.
        if planted::is(Planted::ReusedNodeId) { Ok(()) } else { self.ask_for_fresh_id(at) }
    }

    /// Whether the voters are a majority without this one, according to the master that has applied
    /// most; of a cluster that is down, the third of three is one that can be spared.
    fn can_spare(&self, id: MasterId) -> bool {
        let newest = self.masters.iter().filter_map(|master| {
            let open = master.open.borrow();
            let (_, consensus) = open.as_ref()?;
            let group = consensus.group().leader_state();
            let left = group.voters.iter().filter(|voter| **voter != id).count();
            Some((consensus.revision(), left * 2 > group.voters.len() && !group.joint))
        });
        newest.max().is_none_or(|(_, spare)| spare)
    }

    /// Whether every master that votes is the one that stands on a disk here, and none waits for a
    /// fresh id.
    pub(crate) fn is_whole(&self) -> bool {
        if !self.lost.is_empty() || !self.tampered.is_empty() {
            return false;
        }

        let ids: BTreeSet<_> = self.masters.iter().map(|master| master.id.get()).collect();
        let newest = self.masters.iter().filter_map(|master| {
            let open = master.open.borrow();
            let (_, consensus) = open.as_ref()?;
            let listed: BTreeSet<_> = {
                let master_list = consensus.tables().master_list()?;
                let master_list = master_list.peek().ok()?;
                master_list
                    .masters
                    .iter()
                    .filter(|master| master.state != MasterState::Joining)
                    .map(|master| master.id)
                    .collect()
            };

            let group = consensus.group().leader_state();
            let members: BTreeSet<_> = group.voters.union(&group.learners).copied().collect();
            Some((consensus.revision(), listed == ids && members == ids))
        });

        // When every master is down there is none to ask; what the cluster was before counts.
        newest.max().is_none_or(|(_, whole)| whole)
    }

    /// Gives a link a fault. One that it has already is mended first: mending undoes the newest one
    /// only.
    pub(crate) fn cut(&mut self, a: Host, b: Host, act: Act) {
        self.mend(a, b);
        self.links.insert((a.min(b), a.max(b)), act);
        self.break_link(act);
    }

    pub(crate) fn mend(&mut self, a: Host, b: Host) {
        let usual = self.shape.latency_max();
        match self.links.remove(&(a.min(b), a.max(b))) {
            Some(Act::Stall(..)) => self.sim.release(a.name(), b.name()),
            Some(Act::Slow(..)) => self.sim.set_link_max_message_latency(a.name(), b.name(), usual),
            Some(_) => self.sim.repair(a.name(), b.name()),
            None => {}
        }
    }

    fn break_link(&self, act: Act) {
        match act {
            Act::Cut(a, b) => self.sim.partition(a.name(), b.name()),
            Act::Stall(a, b) => self.sim.hold(a.name(), b.name()),
            Act::CutOneWay(from, to) => self.sim.partition_oneway(from.name(), to.name()),
            Act::Slow(a, b, ms) => {
                self.sim.set_link_max_message_latency(
                    a.name(),
                    b.name(),
                    Duration::from_millis(u64::from(ms)),
                );
            }
            _ => {}
        }
    }

    fn start(&mut self, host: Host) {
        // A master that waits for a fresh id is started when it has one.
        if !self.lost.contains(&host) && self.down.remove(&host) {
            self.sim.bounce(host.name());
        }
    }

    /// The process dies: its machine closes its connections in one last step.
    fn kill(&mut self, host: Host) -> Result<(), RunError> {
        if !self.down.insert(host) {
            return Ok(());
        }

        for master in self.masters.iter().filter(|master| master.host == host) {
            master.let_go();
            master.switch.borrow().turn_off();
        }

        for minion in self.minions.iter().filter(|minion| minion.host == host) {
            minion.switch.borrow().turn_off();
        }

        self.step()?;
        self.tampered.remove(&host);
        self.crash(host);
        Ok(())
    }

    /// The machine goes dark: no word of it leaves, not even a goodbye.
    pub(crate) fn power_off(&mut self, host: Host) {
        if !self.down.insert(host) {
            return;
        }

        for other in self.shape.hosts().filter(|other| *other != host) {
            self.sim.partition(host.name(), other.name());
        }

        self.tampered.remove(&host);
        self.crash(host);
        let now = self.now();
        self.masters
            .iter()
            .filter(|master| master.host == host)
            .for_each(|master| master.disk.power_off(now));
        self.minions
            .iter()
            .filter(|minion| minion.host == host)
            .for_each(|minion| minion.power_off(now));

        for other in self.shape.hosts().filter(|other| *other != host) {
            self.sim.repair(host.name(), other.name());
            if let Some(fault) = self.links.get(&(host.min(other), host.max(other))) {
                self.break_link(*fault);
            }
        }
    }

    fn crash(&mut self, host: Host) {
        self.crashed = self.now();

        // What the world holds of the boot goes first, or it would outlive its machine.
        for master in self.masters.iter().filter(|master| master.host == host) {
            master.let_go();
        }

        self.sim.crash(host.name());
        let torn = self.shape.torn;
        let rng = &mut self.rng;
        let mut keep = |unsynced: usize| if torn { rng.random_range(0..=unsynced) } else { 0 };
        for master in self.masters.iter().filter(|master| master.host == host) {
            master.crash(&mut keep);
        }

        self.minions
            .iter()
            .filter(|minion| minion.host == host)
            .for_each(|minion| minion.crash(self.crashed));
    }
}
