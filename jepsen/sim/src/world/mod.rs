//! Drives one simulation run. It builds the machines, advances time, injects and heals faults, and
//! reads every master at the end. A run goes through these phases:
//!
//! ```text
//!   forming ─▶ load ─▶ faults under load ─▶ load after healing ─▶ jobs finish ─▶ final reads
//! ```
//!
//! **Invariants.** The simulation acts on the cluster only between two steps of simulated time.
//! Every phase has a limit in simulated time. A cluster that does not form in time is an error. A
//! cluster that does not finish its jobs in time is read as it is, and the checker reports what is
//! missing.

mod error;
pub(crate) mod faults;
mod files;
mod machines;
mod reaction_trap;
mod reactor;
mod revisions;
mod schedules;
mod scripts;
mod stalls;
mod state_runs;
pub(crate) mod vote_trap;

pub use error::RunError;

use crate::check::{Violation, check};
use crate::cloud::Cloud;
use crate::history::{History, Op, Operation};
use crate::machine::membership_client::MembershipClient;
use crate::machine::{Master, Minion, SimContext};
use crate::mine_writer::Miner;
use crate::operator::{Operator, OperatorWorkload};
use crate::plan::shape::ClusterShape;
use crate::plan::{FAULTS_DEFAULT, FaultPlan, Host, Nemesis, NemesisAction};
use crate::pusher::Pusher;
use crate::reactor_client::ReactorClient;
use crate::reads::record_final_state;
use crate::requests::{OperatorRequest, OperatorResponse};
use crate::revisions::observer::Observer;
use crate::schedules::CorrectClock;
use crate::schedules::database::Database;
use crate::script::Script;
use crate::watch::InvariantChecker;
use crate::world::schedules::Activation;
use crate::world::vote_trap::VoteTrap;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_consensus::raft::runtime::seed_elections;
use saltern_members::bootstrap;
use saltern_store::{StoreError, Tables};
use saltern_wire::crypto::Identity;
use saltern_wire::master::{MasterState, VOTERS_MAX};
use saltern_wire::session::KeyStatus;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogIndex, RequestId, cast};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

thread_local! {
    /// The simulated time that the run on this thread has reached. It is reported if the run
    /// panics.
    pub(crate) static REACHED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The time limit for the cluster to form. It also limits every other wait whose timeout fails the
/// simulation run.
const FORMING_MAX: Duration = Duration::from_secs(60);

/// The duration of the fault-free load before the first fault and after the last one has healed.
const QUIET: Duration = Duration::from_secs(2);

/// The approximate time from the start of a run with schedules until its plan of faults begins.
const LEAD_IN: Duration = Duration::from_secs(6);

/// The time limit for the last submissions to finish after all faults have healed.
const SETTLING_MAX: Duration = Duration::from_secs(60);

/// The time limit for open jobs to finish after all faults have healed. It is long because a minion
/// may avoid a master for several seconds.
const LIVENESS_MAX: Duration = Duration::from_secs(120);

/// The time limit for all masters to apply the same entries once the cluster is idle.
const AGREEMENT_MAX: Duration = Duration::from_secs(30);

/// The time after the last crash by which every running master has applied everything that was
/// published before the crash.
const CALM_AFTER: Duration = Duration::from_secs(3);

/// The interval at which the simulated kernel writes out unsynced data. Such data exists only if a
/// test has switched on a deliberate bug.
const WRITE_BACK_EVERY: Duration = Duration::from_secs(5);

/// The number of seconds between two bursts of the operators' jobs in a run that lasts an hour. A
/// burst lasts two seconds.
const OUTAGE_BURST_SECONDS: u64 = 300;

/// The number of seconds between two bursts of the operators' jobs in a run with scripts, which
/// bring most of the load themselves. A burst lasts one second.
const SCRIPTED_BURST_SECONDS: u64 = 4;

/// The maximum number of segments in flight in one direction of a connection, and of connections
/// that wait to be accepted. turmoil panics if it is exceeded.
const TCP_CAPACITY: usize = 4_096;

/// The number of the first ChaCha stream (an independent sequence of random numbers from the same
/// seed) that the simulation uses. Lower streams are left to other uses of the seed, and the
/// simulated clients use higher ones.
const STREAM: u64 = 2;

/// The parameters that fully determine one simulation run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// The seed from which all randomness is derived.
    pub seed: u64,
    /// The number of faults to inject.
    pub faults: usize,
    /// The family of faults to inject, which also determines the size and workload of the cluster.
    pub nemesis: Nemesis,
    /// The deliberate bug to switch on in the product, if any, to verify that the checkers catch
    /// it.
    pub planted: Option<Planted>,
}

impl Options {
    /// Returns the options for `seed` with the default number of faults and no deliberate bug.
    pub fn new(nemesis: Nemesis, seed: u64) -> Self {
        Self { seed, faults: FAULTS_DEFAULT, nemesis, planted: None }
    }
}

impl fmt::Display for Options {
    /// Writes the command line that replays the run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, faults, nemesis, planted } = self;
        write!(f, "saltern-sim run --nemesis {nemesis} --steps {faults} --seed {seed}")?;
        planted.map_or(Ok(()), |bug| write!(f, " --planted {}", planted::name(bug)))
    }
}

/// The result of a simulation run that reached its end.
#[derive(Debug, Clone)]
pub struct Run {
    /// The operations of the run.
    pub history: Vec<Operation>,
    /// The violations that were found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The simulated duration of the run.
    pub simulated: Duration,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.history.len();
        let seconds = self.simulated.as_secs();
        let violations = self.violations.len();
        write!(f, "{lines} operations in {seconds} simulated seconds, {violations} violations")?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n  {violation}"))
    }
}

/// Runs one simulation on the current thread, and returns its history and violations.
///
/// Fails if the cluster cannot be set up, if a machine's software exits unexpectedly, if a required
/// condition is not reached in time, or if a master cannot be read at the end.
pub fn run(options: Options) -> Result<Run, RunError> {
    // Enable the planted bug, if any, until the guard is dropped. Such deliberate bugs test the
    // checkers.
    let _bug = planted::choose(options.planted);
    seed_elections(options.seed);
    let shape = ClusterShape::of(options.nemesis, options.seed);
    let plan = FaultPlan::new(options.nemesis, &shape, options.seed, options.faults);
    let mut simulation = Simulation::new(options.seed, shape, &plan)?;

    // Form the cluster, and run load without faults.
    simulation.form_cluster()?;
    simulation.define_rules()?;
    simulation.define_schedules()?;
    simulation.start_scripts();
    simulation.begin_phase("quiet");
    simulation.run_for(QUIET)?;

    // Perform each action of the plan at its time.
    simulation.begin_phase("faults");
    let start = simulation.now();
    for step in &plan.steps {
        simulation.run_for((start + step.at).saturating_sub(simulation.now()))?;
        simulation.perform(step.action)?;
        if options.planted.is_some() && simulation.invariants.has_violations() {
            // The planted bug is caught, so the rest of the run would add nothing.
            return Ok(simulation.collect_result(/* has_final_reads */ false));
        }
    }

    // Keep the load running for a while after the last fault has healed.
    simulation.begin_phase("healed");
    simulation.require("the end of every fault", |simulation| {
        simulation.pending.is_empty()
            && simulation.down.is_empty()
            && simulation.vote_trap.is_none()
    })?;
    simulation.run_for(QUIET)?;

    // Stop the load and let the cluster converge. If an optional wait times out, the final checks
    // report what is missing.
    simulation.begin_phase("settling");
    simulation.wait_for_all_masters()?;
    simulation.run_until(SETTLING_MAX, Simulation::clients_are_idle)?;
    simulation.settle_machines()?;
    simulation.settle_scripts()?;
    simulation.settle_reactions()?;
    simulation.settle_schedules()?;
    simulation.run_until(LIVENESS_MAX, Simulation::all_jobs_done)?;
    simulation.check_unfinished_work()?;
    simulation.settle_files()?;
    simulation.run_until(AGREEMENT_MAX, Simulation::masters_agree)?;
    simulation.require(
        "the feature level that every master knows",
        Simulation::feature_level_is_current,
    )?;
    simulation.check_late_rejection()?;

    // Read every master's final state, and check the history.
    simulation.begin_phase("reads");
    simulation.operators.iter_mut().for_each(Operator::give_up);
    simulation.read_final_state()?;
    Ok(simulation.collect_result(/* has_final_reads */ true))
}

/// The state of one simulation run: the machines, the simulated clients, the active faults and the
/// checkers.
pub(super) struct Simulation {
    pub(super) seed: u64,
    pub(super) shape: Rc<ClusterShape>,
    pub(super) sim: turmoil::Sim<'static>,
    pub(super) rng: ChaCha8Rng,
    pub(super) masters: Vec<Rc<Master>>,
    pub(super) minions: Vec<Rc<Minion>>,
    operators: Vec<Operator>,
    miner: Option<Miner>,
    pusher: Option<Pusher>,
    reactor: Option<ReactorClient>,
    /// The scripts of the operators who run orchestrations or rollouts, or create machines.
    scripts: Vec<Script>,
    /// The recorder of published revisions, if the run has numbered ones.
    revision_observer: Option<Observer>,
    /// The point from which the schedules and the returner are active, if the run has them.
    activation: Option<Activation>,
    /// The time at which the minions' own schedules end, in Unix milliseconds.
    minion_schedules_end_ms: u64,
    /// The correct wall-clock time, by which the starts of scheduled jobs are judged.
    correct_clock: CorrectClock,
    /// The database to which the returner writes.
    database: Database,
    /// The providers at which machines are created.
    cloud: Cloud,
    /// The client for the operators' membership changes and leadership transfers.
    pub(super) admin_client: MembershipClient,
    /// The client that obtains new ids for masters that lost their data or were removed.
    pub(super) rejoin_client: MembershipClient,
    invariants: InvariantChecker,
    /// The work that has neither ended nor been reported as stalled at the end of the run.
    silent_work: Vec<Violation>,
    /// The minion that no master may serve. It is set once the rejection of its key must be in
    /// effect.
    rejected: Option<Host>,
    /// Whether clients submit new jobs and send new events. The minions share this flag.
    submitting: Rc<Cell<bool>>,
    /// The current fault of each broken link, keyed by the ordered pair of its hosts.
    pub(super) link_faults: BTreeMap<(Host, Host), NemesisAction>,
    /// The machines that are down.
    pub(super) down: BTreeSet<Host>,
    /// The masters that are waiting for a new id.
    pub(super) awaiting_id: BTreeSet<Host>,
    /// The masters that an operator has removed or is about to remove.
    pub(super) leaving: BTreeSet<Host>,
    /// The masters whose disks were corrupted or made to fail, and which are therefore allowed to
    /// exit.
    pub(super) tampered: BTreeSet<Host>,
    /// The actions that are scheduled for later, with their times.
    pub(super) pending: BTreeSet<(Duration, NemesisAction)>,
    /// The master to kill whenever it votes, and the time until which that applies.
    pub(super) kill_on_vote: Option<(Host, Duration)>,
    /// For each master that `kill_on_vote` has targeted, the last Raft term in which it was seen
    /// without a leader.
    pub(super) leaderless_term: BTreeMap<Host, u64>,
    /// The progress of the fault sequence that cuts a voter's power, if one is active.
    pub(super) vote_trap: Option<VoteTrap>,
    /// The time at which a machine last went down.
    pub(super) last_crash: Duration,
    /// The time at which unsynced data was last written back.
    last_write_back: Duration,
    /// The highest term whose leader has been recorded in the history.
    newest_term: u64,
    pub(super) history: History,
}

/// Creates the turmoil simulation, with the step length and latencies of `shape`.
fn network(seed: u64, shape: &ClusterShape) -> turmoil::Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(std::time::SystemTime::UNIX_EPOCH)
        .tick_duration(shape.step())
        .min_message_latency(shape.step())
        .max_message_latency(shape.latency_max())
        .tcp_capacity(TCP_CAPACITY)
        .enable_random_order()
        .build()
}

impl Simulation {
    /// Creates the machines and the simulated clients, and initializes the first master. No time
    /// has passed yet.
    fn new(seed: u64, shape: ClusterShape, plan: &FaultPlan) -> Result<Self, RunError> {
        let setup_error = |cause: String| RunError::Setup { seed, cause };
        let history = History::default();
        let shape = Rc::new(shape);
        let submitting = Rc::new(Cell::new(false));
        let season = shape.season();
        let minion_schedules_end_ms = season.start_unix_ms() + cast::millis(LEAD_IN + plan.end());
        let database = Database::new(seed);
        let common = SimContext {
            seed,
            shape: Rc::clone(&shape),
            history: history.clone(),
            clients_are_active: Rc::clone(&submitting),
            minion_schedules_end_ms,
            database: database.clone(),
            cloud: Cloud::new(seed, history.clone()),
        };
        let mut sim = network(seed, &shape);
        let skew = |host: &Host| plan.wall_skew_micros.get(host).copied().unwrap_or(0);

        // Create the machines. The minions pin the CA that the first master creates.
        let masters = shape
            .masters()
            .map(|host| Master::new(host, skew(&host), common.clone()).map(Rc::new))
            .collect::<Result<Vec<_>, _>>()
            .map_err(setup_error)?;

        let fingerprint = masters[0].bootstrap().map_err(setup_error)?;
        let minions = shape
            .minions()
            .chain(shape.rejected_minion())
            .map(|host| Minion::new(host, fingerprint, skew(&host), common.clone()).map(Rc::new))
            .collect::<Result<Vec<_>, _>>()
            .map_err(setup_error)?;

        // Register each machine's software with turmoil, which runs it at every boot.
        for master in &masters {
            let software = Rc::clone(master);
            sim.host(master.host.name(), move || Rc::clone(&software).run());
        }

        for minion in &minions {
            let software = Rc::clone(minion);
            sim.host(minion.host.name(), move || Rc::clone(&software).run());
        }

        if let Some(host) = shape.instance_host() {
            let context = common.clone();
            sim.host(host.name(), move || {
                crate::machine::run_instances(context.clone(), fingerprint)
            });
        }

        // Each client gets its own stream of random numbers.
        let stream = |number: u64| {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            rng.set_stream(STREAM + number);
            rng
        };

        // The first operator decides on all keys. It accepts all but a minion that is rejected from
        // the start.
        let rejected = shape.rejected_minion().filter(|minion| !plan.rejects(*minion));
        let mut keys: Vec<_> = minions
            .iter()
            .map(|minion| (minion.id.clone(), Some(minion.host) != rejected))
            .collect();

        let workload = OperatorWorkload {
            minions: shape.minions().map(Host::name).collect(),
            batches: shape.batches,
            short_slots: shape.short_slots,
            duplicates_requests: shape.duplicates_requests,
            applies_states: shape.applies_states,
        };

        let operators = (1..=usize::from(shape.operators)).map(|number| {
            let keys = std::mem::take(&mut keys);
            Operator::new(number, stream(number as u64), keys, workload.clone(), history.clone())
        });
        let operators = operators.collect();

        // The miner writes mine values, and the pusher pushes revisions of the file tree. The
        // stream numbers only have to be distinct.
        let miner =
            shape.mine.then(|| Miner::new(stream(100), shape.minions().collect(), history.clone()));
        let pusher = shape.pushes.then(|| Pusher::new(stream(110), history.clone()));
        let reactor =
            shape.reactor.then(|| ReactorClient::new(stream(120), shape.minions, history.clone()));

        let revision_observer = shape.has_revisions().then(Observer::default);
        let names = shape.masters().map(Host::name).collect();
        history.note("simulation", Op::Begin { masters: names }, 0, Duration::ZERO);

        Ok(Self {
            seed,
            shape,
            sim,
            rng: stream(0),
            masters,
            minions,
            operators,
            miner,
            pusher,
            reactor,
            scripts: Vec::new(),
            revision_observer,
            activation: None,
            minion_schedules_end_ms,
            correct_clock: CorrectClock::new(season),
            database,
            cloud: common.cloud,
            admin_client: MembershipClient::new(stream(101)),
            rejoin_client: MembershipClient::new(stream(102)),
            invariants: InvariantChecker::default(),
            silent_work: Vec::new(),
            rejected,
            submitting,
            link_faults: BTreeMap::new(),
            down: BTreeSet::new(),
            awaiting_id: BTreeSet::new(),
            leaving: BTreeSet::new(),
            tampered: BTreeSet::new(),
            pending: BTreeSet::new(),
            kill_on_vote: None,
            leaderless_term: BTreeMap::new(),
            vote_trap: None,
            last_crash: Duration::ZERO,
            last_write_back: Duration::ZERO,
            newest_term: 0,
            history,
        })
    }

    /// Collects the run's history and violations. The checks of the final state run only if
    /// `has_final_reads` is true.
    fn collect_result(&self, has_final_reads: bool) -> Run {
        let history = self.history.operations();
        let mut violations = self.invariants.violations();
        violations.extend(self.pusher.iter().flat_map(|pusher| pusher.violations.clone()));
        violations.extend(self.script_failures());
        if has_final_reads {
            violations.extend(check(&history));
            violations.extend(self.check_state_runs());
            violations.extend(self.silent_work.iter().cloned());
        }
        Run { violations: violations.into_iter().collect(), history, simulated: self.now() }
    }

    pub(super) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Starts the named phase of the simulation and records it in the history. Jobs are submitted
    /// only in "quiet", "faults" and "healed", and messages are lost at random only in "faults".
    fn begin_phase(&mut self, phase: &str) {
        self.submitting.set(matches!(phase, "quiet" | "faults" | "healed"));
        let losses = if phase == "faults" { self.shape.losses_per_10_000 } else { 0 };
        self.sim.set_fail_rate(f64::from(losses) / 10_000.0);
        self.history.note("simulation", Op::Phase { phase: phase.into() }, 0, self.now());
    }

    /// Advances simulated time by one step, then runs the simulated clients and checks the
    /// invariants.
    ///
    /// Fails if a machine's software exits with an error.
    pub(super) fn step(&mut self) -> Result<(), RunError> {
        let stepped = self.sim.step();
        let seed = self.seed;
        let now = self.now();
        REACHED.set(now);
        stepped.map_err(|error| RunError::Software { seed, at: now, cause: error.to_string() })?;

        // Let the simulated clients act.
        let submitting = self.submitting.get();
        let is_resting = if self.shape.scripts.is_some() {
            !now.as_secs().is_multiple_of(SCRIPTED_BURST_SECONDS)
        } else {
            self.shape.has_outage() && now.as_secs() % OUTAGE_BURST_SECONDS >= 2
        };
        for operator in &mut self.operators {
            operator.poll(now, &self.masters, submitting && !is_resting);
        }

        if let Some(miner) = &mut self.miner
            && let Some((minion, mined)) = miner.poll(now, &self.masters, submitting)
        {
            self.invariants.record_mine_value(minion, mined);
        }
        if let Some(pusher) = &mut self.pusher {
            pusher.poll(now, &self.masters, submitting);
        }
        if let Some(reactor) = &mut self.reactor {
            reactor.poll(now, &self.masters, submitting);
        }

        self.observe_revisions();
        self.scripts.iter_mut().for_each(|script| script.poll(now));
        self.publish_trees();

        // Record a new leader, and check the invariants.
        self.record_new_leader();

        // The cluster is calm if all hosts are up and none has crashed recently. A run with
        // revisions never is, because its restore loses jobs.
        let calm = self.down.is_empty()
            && now >= self.last_crash + CALM_AFTER
            && !self.shape.has_revisions();
        self.invariants.check_job_starts(&self.history, &self.masters, calm);
        self.invariants.check_step(&self.masters, &self.minions, self.rejected);

        // Write back unsynced data from time to time, as a kernel does.
        if now >= self.last_write_back + WRITE_BACK_EVERY {
            self.last_write_back = now;
            self.masters.iter().for_each(|master| master.engine.persist_renames());
        }

        Ok(())
    }

    /// Advances by one step, then performs the actions that are due and handles masters that
    /// exited.
    fn advance(&mut self) -> Result<(), RunError> {
        self.step()?;
        self.after_step()
    }

    /// Returns whether neither the simulated operators nor the client that updates the Salt mine
    /// has an operation in progress.
    fn clients_are_idle(&self) -> bool {
        self.operators.iter().all(Operator::is_idle)
            && self.miner.as_ref().is_none_or(Miner::is_idle)
            && self.reactor.as_ref().is_none_or(ReactorClient::is_idle)
    }

    /// Advances the simulation by `time`.
    fn run_for(&mut self, time: Duration) -> Result<(), RunError> {
        let end = self.now() + time;
        while self.now() < end {
            self.advance()?;
        }
        Ok(())
    }

    /// Advances the simulation until `done` holds. Returns `false` if that does not happen `within`
    /// the limit.
    fn run_until(
        &mut self,
        within: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Result<bool, RunError> {
        let end = self.now() + within;
        while !done(self) {
            if self.now() >= end {
                return Ok(false);
            }
            self.advance()?;
        }
        Ok(true)
    }

    /// Advances the simulation until `done` holds. Fails with `Stuck`, naming `what`, if that takes
    /// longer than [`FORMING_MAX`].
    fn require(
        &mut self,
        what: &'static str,
        done: impl Fn(&Self) -> bool,
    ) -> Result<(), RunError> {
        let seed = self.seed;
        let within = FORMING_MAX;
        if self.run_until(within, done)? {
            return Ok(());
        }

        let Self {
            pending, down, awaiting_id: lost, leaving, tampered, link_faults: links, ..
        } = self;
        tracing::error!(
            what,
            ?pending,
            ?down,
            ?lost,
            ?leaving,
            ?tampered,
            ?links,
            errands = !self.admin_client.is_idle(),
            "stuck"
        );

        Err(RunError::Stuck { seed, what, within })
    }

    /// Waits until every master is a full member again. If that takes too long, restarts the leader
    /// and waits once more.
    ///
    /// turmoil never retransmits, so a leader can wait ten minutes for a lost confirmation that a
    /// snapshot was installed. A real kernel would retransmit it or close the connection within
    /// seconds. The restart has the same effect.
    fn wait_for_all_masters(&mut self) -> Result<(), RunError> {
        let is_intact = |simulation: &Self| {
            simulation.admin_client.is_idle() && simulation.membership_is_intact()
        };
        if self.run_until(FORMING_MAX, is_intact)? {
            return Ok(());
        }
        if let Some(leader) = self.leader() {
            self.perform(NemesisAction::Kill(leader))?;
            self.perform(NemesisAction::Start(leader))?;
        }
        self.require("the return of every master", is_intact)
    }

    /// Bootstraps the cluster, has the other masters join, and waits until every minion is accepted
    /// and connected to a master.
    fn form_cluster(&mut self) -> Result<(), RunError> {
        self.begin_phase("forming");
        self.require("the first master's start", |simulation| {
            simulation.masters[0].running.borrow().is_some()
        })?;
        for index in 1..self.masters.len() {
            self.join(index)?;
        }

        self.require("the activity of every master", Self::is_formed)?;
        self.require("the acceptance of every minion", |simulation| {
            simulation.operators.iter().all(Operator::is_idle)
        })?;

        self.require("every minion's attachment", |simulation| {
            simulation
                .minions
                .iter()
                .all(|minion| Some(minion.host) == simulation.rejected || is_attached(minion))
        })
    }

    /// Makes the first operator reject the key of the minion `host`.
    pub(super) fn reject(&mut self, host: Host) {
        let minion = self.minions.iter().find(|minion| minion.host == host);
        if let (Some(minion), Some(operator)) = (minion, self.operators.first_mut()) {
            operator.reject(minion.id.clone());
        }
    }

    /// Starts checking that no master serves a minion whose key was rejected during the run, and
    /// runs that check for a while.
    ///
    /// The check cannot start earlier, because a master that was cut off may serve the minion until
    /// it applies the rejection. The first wait gives every master time to act on it.
    fn check_late_rejection(&mut self) -> Result<(), RunError> {
        if self.rejected != self.shape.rejected_minion() {
            self.run_for(QUIET)?;
            self.rejected = self.shape.rejected_minion();
            self.run_for(QUIET)?;
        }
        Ok(())
    }

    /// Joins the master at `index` to the cluster through the first master, as
    /// `saltern-master join` does, and stores its credentials.
    ///
    /// Fails if the join is refused or gets no reply within [`FORMING_MAX`].
    fn join(&mut self, index: usize) -> Result<(), RunError> {
        let seed = self.seed;
        let setup_error = |cause: String| RunError::Setup { seed, cause };

        // Draw the new master's key and the ids of its two requests.
        let mut secret = [0; 32];
        let mut token_request = [0; 16];
        self.rng.fill_bytes(&mut secret);
        self.rng.fill_bytes(&mut token_request);

        // Invert one byte to derive a second, different request id.
        let mut join_request_bytes = token_request;
        join_request_bytes[0] ^= 0xff;
        let identity = Identity::from_seed(secret);

        let config = self.masters[index].config.clone();
        let first_master = self.masters[0]
            .running
            .borrow()
            .as_ref()
            .map(|(requests, consensus)| (Rc::clone(requests), consensus.clone()));
        let Some((requests, consensus)) = first_master else {
            return Err(setup_error("the first master is gone".into()));
        };

        // Request a join token, and then join with it.
        let token_request = RequestId::from_bytes(token_request);
        let mut ticket = requests.send(OperatorRequest::CreateJoinToken { request: token_request });
        let end = self.now() + FORMING_MAX;
        let grant = loop {
            match requests.take_response(ticket) {
                Some(OperatorResponse::Token(secret)) => {
                    ticket = requests.send(self.masters[index].join_request(
                        &identity,
                        secret,
                        RequestId::from_bytes(join_request_bytes),
                    ));
                }
                Some(OperatorResponse::Joined(grant)) => break grant,
                Some(other) => {
                    return Err(setup_error(format!("{} may not join: {other:?}", config.id)));
                }
                None if self.now() >= end => {
                    return Err(RunError::Stuck {
                        seed,
                        what: "the answer to a join",
                        within: FORMING_MAX,
                    });
                }
                None => self.advance()?,
            }
        };

        // Verify the grant against the cluster's CA, and store the credentials.
        let pinned = consensus.tables().ca().map(|ca| ca.public_key.fingerprint());
        let pinned = pinned.ok_or_else(|| setup_error("the first master knows no CA".into()))?;
        let credentials = bootstrap::credentials_from_grant(&config, identity, *grant, pinned)
            .map_err(|error| setup_error(error.to_string()))?;
        let disk = &self.masters[index].disk;
        credentials.store(disk, &config.data_dir).map_err(|error| setup_error(error.to_string()))
    }

    /// Returns whether every master is running, lists all masters as active, and sees the expected
    /// number of voters. The voters are not counted in a cluster of four.
    fn is_formed(&self) -> bool {
        self.masters.iter().all(|master| {
            let running = master.running.borrow();
            let Some((_, consensus)) = running.as_ref() else { return false };
            let master_list = consensus.tables().decoded_master_list();
            let active = master_list.map_or(0, |master_list| {
                master_list
                    .masters
                    .iter()
                    .filter(|master| master.state == MasterState::Active)
                    .count()
            });

            let members = consensus.group().leader_state();
            let expected_voters = self.masters.len().min(VOTERS_MAX);
            active == self.masters.len()
                && (members.voters.len() >= expected_voters || self.masters.len() == 4)
        })
    }

    /// Records in the history when a master becomes the leader of a new term.
    fn record_new_leader(&mut self) {
        for master in &self.masters {
            let running = master.running.borrow();
            let Some((_, consensus)) = running.as_ref() else { continue };
            let state = consensus.group().leading();

            // Ignore a deposed leader that has not noticed the newer term yet.
            if state.is_self && self.newest_term < state.term {
                self.newest_term = state.term;
                let op = Op::Lead { master: master.host.name() };
                self.history.note(master.host.name(), op, state.term, self.sim.elapsed());
            }
        }
    }

    /// Returns whether every master is running and has no open jobs.
    fn all_jobs_done(&self) -> bool {
        self.masters.iter().all(|master| {
            master
                .running
                .borrow()
                .as_ref()
                .is_some_and(|(_, consensus)| consensus.tables().counts().open_jobs == 0)
        })
    }

    /// Returns whether all masters are running and have applied the same log index.
    fn masters_agree(&self) -> bool {
        let applied =
            self.masters.iter().map(|master| Some(master.running.borrow().as_ref()?.1.revision()));
        let applied: BTreeSet<Option<LogIndex>> = applied.collect();
        applied.len() == 1 && !applied.contains(&None)
    }

    /// Returns whether every master has reached the highest feature level that all of them support.
    fn feature_level_is_current(&self) -> bool {
        let supported = self.masters.iter().map(|master| master.level.get()).min();
        let current_level = |master: &Rc<Master>| {
            master.running.borrow().as_ref().map(|(_, consensus)| consensus.tables().level())
        };
        self.masters.iter().all(|master| current_level(master) >= supported)
    }

    /// Calls `read` with the first master's tables, or returns `None` if that master is down. One
    /// master is enough, because another check compares the masters.
    fn read_first_master<T>(
        &self,
        read: impl FnOnce(&Tables) -> Result<T, StoreError>,
    ) -> Result<Option<T>, RunError> {
        let master = &self.masters[0];
        let Some((_, consensus)) = master.running.borrow().clone() else { return Ok(None) };
        read(consensus.tables()).map(Some).map_err(|error| RunError::Read {
            seed: self.seed,
            master: master.host.name(),
            cause: error.to_string(),
        })
    }

    /// Records the final jobs, keys and digest of every running master in the history.
    fn read_final_state(&self) -> Result<(), RunError> {
        for master in &self.masters {
            let name = master.host.name();
            let Some(consensus) =
                master.running.borrow().as_ref().map(|(_, consensus)| consensus.clone())
            else {
                continue;
            };

            record_final_state(consensus.tables(), &name, self.now(), &self.history).map_err(
                |error| RunError::Read { seed: self.seed, master: name, cause: error.to_string() },
            )?;
        }
        Ok(())
    }
}

/// Returns whether the minion is running, accepted and subscribed to a master.
fn is_attached(minion: &Minion) -> bool {
    minion.agent.borrow().as_ref().is_some_and(|agent| {
        let status = agent.status();
        status.subscribed && matches!(status.key_status, Some(KeyStatus::Accepted { .. }))
    })
}
