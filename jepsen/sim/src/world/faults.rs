//! Injects and heals faults between two steps of simulated time.
//!
//! **Invariants.** A host that is down is not stopped again, and one that is up is not started. A
//! disk is damaged only while all masters are intact, so that the others have its data. An
//! operator's request is retried by
//! [`MembershipClient`](crate::machine::membership_client::MembershipClient) until it gets a
//! definite reply.

use crate::history::Op;
use crate::machine::membership_client::MembershipTask;
use crate::machine::{Master, MasterExit, Minion};
use crate::plan::{Host, NemesisAction};
use crate::requests::OperatorRequest;
use crate::world::{RunError, Simulation};
use rand::RngExt;
use saltern_api_types::member::{MemberChange, MemberRequest};
use saltern_wire::MasterId;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::master::MasterState;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

/// The delay before a master that exited by itself is restarted, as by a service manager.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The time for which a killed voter is cut off from the candidate that it voted for, in
/// milliseconds.
const VOTER_CUT_MS: u64 = 800;

/// The number of newest Raft log entries from which the disk corruption fault picks one to flip a
/// bit in. These are the entries that possibly only one other master has acknowledged.
const ROT_BACK_MAX: usize = 12;

impl Simulation {
    /// Records `act` in the history and performs it.
    ///
    /// Fails if a machine's software fails during a step that the action takes, or if a master's
    /// disk cannot be wiped or its credentials read.
    pub(crate) fn perform(&mut self, act: NemesisAction) -> Result<(), RunError> {
        tracing::info!(at = ?self.now(), %act, "a fault");
        self.history.note("nemesis", Op::Fault { fault: act.to_string() }, 0, self.now());

        match act {
            NemesisAction::Kill(host) => self.kill(host)?,
            NemesisAction::PowerOff(host) => self.power_off(host),
            NemesisAction::Start(host) => self.start(host),
            NemesisAction::Cut(a, b)
            | NemesisAction::Stall(a, b)
            | NemesisAction::CutOneWay(a, b)
            | NemesisAction::Slow(a, b, _) => self.cut(a, b, act),
            NemesisAction::Heal(a, b) => self.heal(a, b),
            // Kill the current leader, and restart it after `ms`.
            NemesisAction::KillLeader(ms) => {
                if let Some(host) = self.leader() {
                    self.kill(host)?;
                    self.schedule(u64::from(ms), NemesisAction::Start(host));
                }
            }

            // For the next `ms`, kill this master as soon as it casts a Raft vote.
            NemesisAction::KillVoter(host, ms) => {
                self.kill_on_vote = Some((host, self.now() + Duration::from_millis(u64::from(ms))));
            }
            NemesisAction::CutLeader(ms) => self.isolate_leader(ms, NemesisAction::Cut),
            NemesisAction::StallLeader(ms) => self.isolate_leader(ms, NemesisAction::Stall),
            NemesisAction::StallLeaderAt(moment) => self.stall_leader_at(moment)?,
            NemesisAction::RestartWithBacklog => self.restart_with_backlog()?,
            NemesisAction::SendEvents(count) => self.send_events(count)?,
            // Begin a sequence of faults that cuts a master's power right after its vote.
            NemesisAction::VoteTrap => self.start_vote_trap(),
            // Rot corrupts stored data, and a wipe erases the disk.
            NemesisAction::Rot(host @ Host::Minion(_)) => self.rot_minion(host),
            NemesisAction::Rot(host) => self.damage_disk(host, /* flip_bit */ true)?,
            NemesisAction::Wipe(host) => self.damage_disk(host, /* flip_bit */ false)?,
            // A copy and a later restore roll a master's disk back in time.
            NemesisAction::CopyDisk(host) => {
                self.master(host).iter().for_each(|(_, master)| master.copy_disk())
            }
            NemesisAction::RestoreDisk(host) => {
                self.master(host).iter().for_each(|(_, master)| master.restore_disk_copy())
            }

            // These two damage the file server's repository.
            NemesisAction::LoseFiles(host) => self.damage_files(host, /* corrupt_one */ false),
            NemesisAction::RotFiles(host) => self.damage_files(host, /* corrupt_one */ true),
            NemesisAction::FailDisk(host) => self.fail_disk(host, ErrorKind::Other),
            NemesisAction::FillDisk(host) => self.fail_disk(host, ErrorKind::StorageFull),
            NemesisAction::HealDisk(host) => {
                self.minions_at(host).for_each(|minion| minion.disk.fail_writes(None))
            }
            NemesisAction::StepClock(host, ms) => {
                self.change_clock(host, |wall, _| wall.step(i64::from(ms) * 1_000))
            }
            NemesisAction::StepMasterClocks(ms) => {
                self.masters.iter().for_each(|master| master.wall.step(i64::from(ms) * 1_000));
                self.correct_clock.step(self.sim.elapsed(), i64::from(ms));
            }
            NemesisAction::StopDatabase(ms) => {
                self.database.stop_until(self.now() + Duration::from_millis(u64::from(ms)));
            }
            NemesisAction::Blackout => self.black_out(),
            NemesisAction::RestoreCluster(host) => self.restore_cluster(host)?,
            NemesisAction::DriftClock(host, permille) => {
                self.change_clock(host, |wall, now| wall.drift(now, i64::from(permille)))
            }

            // Transfer the Raft leadership.
            NemesisAction::HandOver => self
                .admin_client
                .enqueue(MembershipTask::Send(Box::new(|_| OperatorRequest::HandOver))),
            // Reject the minion's key.
            NemesisAction::Reject(host) => self.reject(host),
            NemesisAction::Drain(host) => self.change_membership(host, MemberChange::Drain),
            NemesisAction::Undrain(host) => self.change_membership(host, MemberChange::Undrain),
            NemesisAction::Demote(host) => self.change_membership(host, MemberChange::Demote),
            NemesisAction::Promote(host) => self.change_membership(host, MemberChange::Promote),
            NemesisAction::Remove(host) => {
                self.leaving.insert(host);
                self.change_membership(host, MemberChange::Remove);
            }

            // Give the master the newest feature level, as installing a newer release would.
            NemesisAction::Upgrade(host) => {
                self.masters
                    .iter()
                    .filter(|master| master.host == host)
                    .for_each(|master| master.level.set(LEVEL));
            }
        }

        Ok(())
    }

    /// Schedules `action` to be performed in `ms` milliseconds.
    pub(crate) fn schedule(&mut self, ms: u64, action: NemesisAction) {
        self.pending.insert((self.now() + Duration::from_millis(ms), action));
    }

    /// Does the work that follows each step: performs due actions, handles masters that exited,
    /// continues multi-step faults and drives the membership clients.
    ///
    /// Fails if a master exited unexpectedly or cannot be given its new identity.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only two actions are special")]
    pub(crate) fn after_step(&mut self) -> Result<(), RunError> {
        let now = self.now();

        // Perform the actions that are due. Restarts and heals are not recorded as faults.
        while let Some((at, action)) = self.pending.first().copied().filter(|(at, _)| *at <= now) {
            self.pending.remove(&(at, action));
            match action {
                NemesisAction::Start(host) => self.start(host),
                NemesisAction::Heal(a, b) => self.heal(a, b),
                other => self.perform(other)?,
            }
        }

        // Handle masters that have exited by themselves.
        for at in 0..self.masters.len() {
            let exit = self.masters[at].exit.borrow_mut().take();
            if let Some(exit) = exit {
                self.handle_master_exit(at, &exit)?;
            }
        }

        // Continue the faults that wait for a vote.
        self.kill_voter()?;
        self.advance_vote_trap();

        // Restart a master that has been granted a new id.
        let granted = self.rejoin_client.poll(now, &self.masters);
        if let Some(granted) = granted {
            let master = Rc::clone(&self.masters[granted.index]);
            master
                .install_identity(granted)
                .map_err(|cause| RunError::Setup { seed: self.seed, cause })?;
            let name = master.host.name();
            self.history.note(name.clone(), Op::Rejoin { master: name }, 0, now);
            self.awaiting_id.remove(&master.host);

            // `start` only boots a host that is marked as down.
            self.down.insert(master.host);
            self.start(master.host);
        }

        self.admin_client.poll(now, &self.masters);
        Ok(())
    }

    /// Handles the exit of the master at `index`. It is restarted, or rejoins under a new id, if a
    /// fault or its removal explains the exit.
    ///
    /// Fails with `Software` if nothing explains the exit.
    fn handle_master_exit(&mut self, index: usize, exit: &MasterExit) -> Result<(), RunError> {
        let master = Rc::clone(&self.masters[index]);
        tracing::info!(host = %master.host, fate = %exit, "a master ended by itself");
        let tampered = self.tampered.remove(&master.host);
        self.down.insert(master.host);

        // Close the process's connections, as the kernel would.
        master.switch.borrow().turn_off();
        self.step()?;
        self.crash(master.host);

        match exit {
            MasterExit::Removed(_) if self.leaving.contains(&master.host) => {
                self.request_join(index)
            }
            MasterExit::Failed(_) | MasterExit::Removed(_) if tampered => {
                self.schedule(RESTART_DELAY.as_millis() as u64, NemesisAction::Start(master.host))
            }
            MasterExit::Corrupt(_) if tampered => self.request_new_id(index)?,
            MasterExit::Failed(cause) | MasterExit::Corrupt(cause) | MasterExit::Removed(cause) => {
                let cause = format!("{}: {cause}", master.host);
                return Err(RunError::Software { seed: self.seed, at: self.now(), cause });
            }
        }

        Ok(())
    }

    /// Queues a rejoin under a new id for the master at `index`, which has lost its data. Fails if
    /// its credentials cannot be read.
    fn request_new_id(&mut self, index: usize) -> Result<(), RunError> {
        let seed = self.seed;
        let credentials = self.masters[index].credentials();
        let former_id =
            credentials.map_err(|error| RunError::Setup { seed, cause: error.to_string() })?.master;
        let identity = Box::new(self.rejoin_client.new_identity());
        self.awaiting_id.insert(self.masters[index].host);
        self.rejoin_client.enqueue(MembershipTask::Rejoin { index, former_id, identity });
        Ok(())
    }

    /// Queues a join as a new member for the removed or lost master at `index`.
    pub(super) fn request_join(&mut self, index: usize) {
        let identity = Box::new(self.rejoin_client.new_identity());
        self.awaiting_id.insert(self.masters[index].host);
        self.rejoin_client.enqueue(MembershipTask::Join { index, identity, token: None });
    }

    /// Queues an operator's request to apply `change` to the master `host`.
    fn change_membership(&mut self, host: Host, change: MemberChange) {
        let build_request = move |request| OperatorRequest::ChangeMembers {
            change: MemberRequest {
                change,
                master: host.name(),
                master_list: None,
                dry_run: false,
            },
            request,
        };
        self.admin_client.enqueue(MembershipTask::Send(Box::new(build_request)));
    }

    /// Calls `change` with the wall clock of `host` and the current time.
    fn change_clock(&self, host: Host, change: impl Fn(&crate::sim_io::WallClock, Duration)) {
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

    /// Returns the index and the machine of the master `host`, or `None` if `host` is a minion.
    fn master(&self, host: Host) -> Option<(usize, Rc<Master>)> {
        self.masters
            .iter()
            .position(|master| master.host == host)
            .map(|at| (at, Rc::clone(&self.masters[at])))
    }

    /// Returns the running master that leads in the highest term, if any.
    pub(crate) fn leader(&self) -> Option<Host> {
        let leading = self.masters.iter().filter_map(|master| {
            let state = master.running.borrow().as_ref()?.1.group().leader_state();
            state.is_self.then_some((state.term, master.host))
        });
        leading.max().map(|(_, host)| host)
    }

    /// Kills and restarts the master that `KillVoter` targets if it has just voted, that is, if its
    /// term has risen and it has no leader.
    fn kill_voter(&mut self) -> Result<(), RunError> {
        let Some((host, until)) = self.kill_on_vote else { return Ok(()) };
        if self.now() >= until {
            self.kill_on_vote = None;
            return Ok(());
        }

        let leaderless_term = |master: &Rc<Master>| {
            let state = master.running.borrow().as_ref()?.1.group().leader_state();
            (state.leader.is_none() && !state.is_self).then_some(state.term)
        };
        let Some(term) = self.master(host).and_then(|(_, master)| leaderless_term(&master)) else {
            return Ok(());
        };

        let has_voted = self.leaderless_term.insert(host, term).is_some_and(|before| term > before);
        if !has_voted {
            return Ok(());
        }

        // After its restart the voter reaches only the old leader. The links to the candidate that
        // it voted for heal a little later.
        let leader = self.leader();
        self.kill(host)?;
        self.schedule(1, NemesisAction::Start(host));

        for other in self.shape.masters().filter(|other| *other != host && Some(*other) != leader) {
            let a = host.min(other);
            let b = host.max(other);
            if leader.is_some() && !self.link_faults.contains_key(&(a, b)) {
                self.cut(a, b, NemesisAction::Cut(a, b));
                self.schedule(VOTER_CUT_MS, NemesisAction::Heal(a, b));
            }
        }

        Ok(())
    }

    /// Applies `fault` to the links between the leader and the other masters for `ms` milliseconds.
    /// Links that already have a fault are left alone.
    fn isolate_leader(&mut self, ms: u16, fault: fn(Host, Host) -> NemesisAction) {
        let Some(leader) = self.leader() else { return };
        let others: Vec<Host> = self.shape.masters().filter(|other| *other != leader).collect();
        for other in others {
            let a = leader.min(other);
            let b = leader.max(other);
            if !self.link_faults.contains_key(&(a, b)) {
                self.cut(a, b, fault(a, b));
                self.schedule(u64::from(ms), NemesisAction::Heal(a, b));
            }
        }
    }

    /// Returns the minion `host`, or nothing if `host` is a master.
    fn minions_at(&self, host: Host) -> impl Iterator<Item = &Rc<Minion>> {
        self.minions.iter().filter(move |minion| minion.host == host)
    }

    /// Flips a random bit in one of the files of the minion `host`: its journal of started jobs, or
    /// its outbox of unacknowledged returns.
    fn rot_minion(&mut self, host: Host) {
        let file = self.rng.random_range(0..100);
        let bit = self.rng.random_range(0..1_000_000);
        let rotten = self.minions_at(host).any(|minion| minion.corrupt_file(file, bit));
        tracing::info!(%host, rotten, "a bit flips on the disk of a minion");
    }

    /// Makes writes to the disk of `host` fail with `kind`. A minion's disk fails until it is
    /// healed, and a master's until the master exits. A master that is down or waits for a new id
    /// is left alone.
    fn fail_disk(&mut self, host: Host, kind: ErrorKind) {
        self.minions_at(host).for_each(|minion| minion.disk.fail_writes(Some(kind)));

        let Some((_, master)) = self.master(host) else { return };
        if !self.down.contains(&host) && !self.awaiting_id.contains(&host) {
            self.tampered.insert(host);
            master.engine.fail_writes(kind);
        }
    }

    /// Damages the disk of a master that is down. Flips a bit in its log if `flip_bit` is true, and
    /// erases its data otherwise.
    ///
    /// Does nothing if some master is not intact yet, or if the other voters are not a majority.
    /// For example, after a demotion three masters have only two voters, and neither can be spared.
    fn damage_disk(&mut self, host: Host, flip_bit: bool) -> Result<(), RunError> {
        let Some((index, master)) = self.master(host) else { return Ok(()) };
        if !self.down.contains(&host)
            || !self.membership_is_intact()
            || !self.can_spare(master.id.get())
        {
            return Ok(());
        }

        if flip_bit {
            let back = self.rng.random_range(0..ROT_BACK_MAX);
            if master.corrupt_log(back) {
                self.tampered.insert(host);
            }
            return Ok(());
        }

        master
            .wipe()
            .map_err(|error| RunError::Setup { seed: self.seed, cause: error.to_string() })?;

        // Like `saltern-master run`, do not start a master that has credentials but no data. It
        // needs a new id, unless the planted bug reuses the old one.
        if planted::is(Planted::ReusedNodeId) { Ok(()) } else { self.request_new_id(index) }
    }

    /// Returns whether the voters other than `id` are still a majority, according to the running
    /// master that has applied the most. Returns `false` during a joint configuration. If all
    /// masters are down, returns `true`, because one of three can be spared.
    fn can_spare(&self, id: MasterId) -> bool {
        let views = self.masters.iter().filter_map(|master| {
            let running = master.running.borrow();
            let (_, consensus) = running.as_ref()?;
            let group = consensus.group().leader_state();
            let remaining = group.voters.iter().filter(|voter| **voter != id).count();
            Some((consensus.revision(), remaining * 2 > group.voters.len() && !group.joint))
        });
        views.max().is_none_or(|(_, can_spare)| can_spare)
    }

    /// Returns whether the cluster's membership is intact: no master is waiting for a new id or has
    /// a disk that a fault damaged, and both the signed master list and the Raft members consist of
    /// exactly the simulated masters.
    pub(crate) fn membership_is_intact(&self) -> bool {
        if !self.awaiting_id.is_empty() || !self.tampered.is_empty() {
            return false;
        }

        let ids: BTreeSet<_> = self.masters.iter().map(|master| master.id.get()).collect();
        let views = self.masters.iter().filter_map(|master| {
            let running = master.running.borrow();
            let (_, consensus) = running.as_ref()?;
            let listed: BTreeSet<_> = {
                let master_list = consensus.tables().decoded_master_list()?;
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

        // The master that has applied the most decides. If all are down, assume that the cluster is
        // still intact.
        views.max().is_none_or(|(_, is_intact)| is_intact)
    }

    /// Applies the fault `action` to the link between `a` and `b`. An existing fault of that link
    /// is healed first, because healing undoes only the latest fault.
    pub(crate) fn cut(&mut self, a: Host, b: Host, action: NemesisAction) {
        self.heal(a, b);
        self.link_faults.insert((a.min(b), a.max(b)), action);
        self.break_link(action);
    }

    /// Removes the fault of the link between `a` and `b`, if it has one.
    pub(crate) fn heal(&mut self, a: Host, b: Host) {
        let normal_latency = self.shape.latency_max();
        match self.link_faults.remove(&(a.min(b), a.max(b))) {
            Some(NemesisAction::Stall(..)) => self.sim.release(a.name(), b.name()),
            Some(NemesisAction::Slow(..)) => {
                self.sim.set_link_max_message_latency(a.name(), b.name(), normal_latency)
            }
            Some(_) => self.sim.repair(a.name(), b.name()),
            None => {}
        }
    }

    /// Applies a link fault to turmoil's network. Other actions are ignored.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only link faults apply here")]
    fn break_link(&self, action: NemesisAction) {
        match action {
            NemesisAction::Cut(a, b) => self.sim.partition(a.name(), b.name()),
            NemesisAction::Stall(a, b) => self.sim.hold(a.name(), b.name()),
            NemesisAction::CutOneWay(from, to) => self.sim.partition_oneway(from.name(), to.name()),
            NemesisAction::Slow(a, b, ms) => {
                self.sim.set_link_max_message_latency(
                    a.name(),
                    b.name(),
                    Duration::from_millis(u64::from(ms)),
                );
            }
            _ => {}
        }
    }

    /// Boots `host` if it is down.
    fn start(&mut self, host: Host) {
        // A master that waits for a new id is started only once it has one.
        if !self.awaiting_id.contains(&host) && self.down.remove(&host) {
            self.sim.bounce(host.name());
        }
    }

    /// Kills the process on `host`, unless it is already down. This takes one simulation step, in
    /// which the machine closes its connections.
    fn kill(&mut self, host: Host) -> Result<(), RunError> {
        if !self.down.insert(host) {
            return Ok(());
        }

        for master in self.masters.iter().filter(|master| master.host == host) {
            master.drop_handles();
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

    /// Cuts the power of `host`, unless it is already down. Its peers receive nothing, not even the
    /// close of a connection.
    pub(crate) fn power_off(&mut self, host: Host) {
        if !self.down.insert(host) {
            return;
        }

        // Isolate the host first, so that its peers do not see the connections close.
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

        // End the isolation, and restore the faults that its links had before.
        for other in self.shape.hosts().filter(|other| *other != host) {
            self.sim.repair(host.name(), other.name());
            if let Some(fault) = self.link_faults.get(&(host.min(other), host.max(other))) {
                self.break_link(*fault);
            }
        }
    }

    /// Stops the runtime of `host`, and discards a master's unsynced writes. With torn writes, a
    /// random prefix of them survives.
    fn crash(&mut self, host: Host) {
        self.last_crash = self.now();

        // Drop the simulation's handles first, or they would outlive the machine's runtime.
        for master in self.masters.iter().filter(|master| master.host == host) {
            master.drop_handles();
        }

        self.sim.crash(host.name());
        let torn = self.shape.torn_writes;
        let rng = &mut self.rng;
        let mut keep = |unsynced: usize| if torn { rng.random_range(0..=unsynced) } else { 0 };
        for master in self.masters.iter().filter(|master| master.host == host) {
            master.crash(&mut keep);
        }

        self.minions
            .iter()
            .filter(|minion| minion.host == host)
            .for_each(|minion| minion.crash(self.last_crash));
    }
}
