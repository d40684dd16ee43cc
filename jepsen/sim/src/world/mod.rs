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

pub(crate) mod acts;
mod error;
mod files;
mod runs;
pub(crate) mod trigger;

pub use error::RunError;

use crate::check::{Violation, check};
use crate::history::{History, Op, Operation};
use crate::machine::joining::Joining;
use crate::machine::{Common, Master, Minion};
use crate::miner::Miner;
use crate::operator::{Load, Operator};
use crate::plan::shape::Shape;
use crate::plan::{Act, FAULTS_DEFAULT, Host, Nemesis, Plan};
use crate::pusher::Pusher;
use crate::reads::read_all;
use crate::requests::{Answered, Ask};
use crate::watch::Watch;
use crate::world::trigger::Trigger;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_consensus::raft::runtime::seed_elections;
use saltern_members::bootstrap;
use saltern_wire::crypto::Identity;
use saltern_wire::master::{MasterState, VOTERS_MAX};
use saltern_wire::session::KeyStatus;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogIndex, RequestId};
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

/// The time limit for the cluster to form, and for other conditions that a run cannot do without.
const FORMING_MAX: Duration = Duration::from_secs(60);

/// The duration of the fault-free load before the first fault and after the last one has healed.
const QUIET: Duration = Duration::from_secs(2);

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

/// The interval at which the simulated kernel writes out unsynced data. Only planted bugs leave
/// any.
const WRITE_BACK_EVERY: Duration = Duration::from_secs(5);

/// The maximum number of segments in flight in one direction of a connection, and of connections
/// that wait to be accepted. turmoil panics if it is exceeded.
const TCP_CAPACITY: usize = 4_096;

/// The first ChaCha stream of the simulation, which makes its random numbers independent of other
/// uses of the seed. The simulated clients use higher streams.
const STREAM: u64 = 2;

/// The parameters that fully determine one simulation run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// The seed from which all randomness is derived.
    pub seed: u64,
    /// The number of faults to inject.
    pub faults: usize,
    /// The kind of fault plan, which also determines the shape of the cluster.
    pub nemesis: Nemesis,
    /// The bug to switch on in the product, if any.
    pub planted: Option<Planted>,
}

impl Options {
    /// Returns the options for `seed` with the default number of faults and no planted bug.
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
    let _bug = planted::choose(options.planted);
    seed_elections(options.seed);
    let shape = Shape::of(options.nemesis, options.seed);
    let plan = Plan::new(options.nemesis, &shape, options.seed, options.faults);
    let mut world = World::new(options.seed, shape, &plan)?;

    // Form the cluster, and run load without faults.
    world.form()?;
    world.begin("quiet");
    world.pass(QUIET)?;

    // Perform each action of the plan at its time.
    world.begin("faults");
    let start = world.now();
    for step in &plan.steps {
        world.pass((start + step.at).saturating_sub(world.now()))?;
        world.act(step.act)?;
        if options.planted.is_some() && world.watch.is_broken() {
            // The planted bug is caught, so the rest of the run would add nothing.
            return Ok(world.judge(false));
        }
    }

    // Keep the load running for a while after the last fault has healed.
    world.begin("healed");
    world.need("the end of every fault", |world| {
        world.pending.is_empty() && world.down.is_empty() && world.trigger.is_none()
    })?;
    world.pass(QUIET)?;

    // Stop the load and let the cluster converge. If an optional wait times out, the final checks
    // report what is missing.
    world.begin("settling");
    world.become_whole()?;
    world.until(SETTLING_MAX, World::is_quiet)?;
    world.until(LIVENESS_MAX, World::all_done)?;
    world.settle_files()?;
    world.until(AGREEMENT_MAX, World::agree)?;
    world.need("the feature level that every master knows", World::is_risen)?;
    world.look_for_the_rejected()?;

    // Read every master's final state, and check the history.
    world.begin("reads");
    world.operators.iter_mut().for_each(Operator::give_up);
    world.read()?;
    Ok(world.judge(true))
}

/// The state of one simulation run: the machines, the simulated clients, the active faults and the
/// checkers.
pub(super) struct World {
    pub(super) seed: u64,
    pub(super) shape: Rc<Shape>,
    pub(super) sim: turmoil::Sim<'static>,
    pub(super) rng: ChaCha8Rng,
    pub(super) masters: Vec<Rc<Master>>,
    pub(super) minions: Vec<Rc<Minion>>,
    operators: Vec<Operator>,
    miner: Option<Miner>,
    pusher: Option<Pusher>,
    /// The client for the operators' membership changes and leadership transfers.
    pub(super) joining: Joining,
    /// The client that obtains new ids for masters that lost their data or were removed.
    pub(super) serve_rejoins: Joining,
    watch: Watch,
    /// The minion that no master may serve. It is set once the rejection of its key must be in
    /// effect.
    rejected: Option<Host>,
    /// Whether operators submit new jobs.
    submitting: bool,
    /// The current fault of each broken link, keyed by the ordered pair of its hosts.
    pub(super) links: BTreeMap<(Host, Host), Act>,
    /// The machines that are down.
    pub(super) down: BTreeSet<Host>,
    /// The masters that are waiting for a new id.
    pub(super) lost: BTreeSet<Host>,
    /// The masters that an operator has removed or is about to remove.
    pub(super) leaving: BTreeSet<Host>,
    /// The masters whose disks were corrupted or made to fail, and which are therefore allowed to
    /// exit.
    pub(super) tampered: BTreeSet<Host>,
    /// The actions that are scheduled for later, with their times.
    pub(super) pending: BTreeSet<(Duration, Act)>,
    /// The master to kill whenever it votes, and the time until which that applies.
    pub(super) voter: Option<(Host, Duration)>,
    /// The last term in which each master of `kill_on_vote` was seen without a leader.
    pub(super) voted: BTreeMap<Host, u64>,
    /// The progress of the fault sequence that cuts a voter's power, if one is active.
    pub(super) trigger: Option<Trigger>,
    /// The time at which a machine last went down.
    pub(super) crashed: Duration,
    /// The time at which unsynced data was last written back.
    settled: Duration,
    /// The highest term whose leader has been recorded in the history.
    newest_term: u64,
    pub(super) history: History,
}

/// Creates the turmoil simulation, with the step length and latencies of `shape`.
fn network(seed: u64, shape: &Shape) -> turmoil::Sim<'static> {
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

impl World {
    /// Creates the machines and the simulated clients, and initializes the first master. No time
    /// has passed yet.
    fn new(seed: u64, shape: Shape, plan: &Plan) -> Result<Self, RunError> {
        let setup_error = |cause: String| RunError::Setup { seed, cause };
        let history = History::default();
        let shape = Rc::new(shape);
        let common = Common { seed, shape: Rc::clone(&shape), history: history.clone() };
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
            .chain(shape.stranger())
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

        // Each client gets its own stream of random numbers.
        let stream = |number: u64| {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            rng.set_stream(STREAM + number);
            rng
        };

        // The first operator decides on all keys. It accepts all but a minion that is rejected from
        // the start.
        let rejected = shape.stranger().filter(|minion| !plan.rejects(*minion));
        let mut keys: Vec<_> = minions
            .iter()
            .map(|minion| (minion.id.clone(), Some(minion.host) != rejected))
            .collect();

        let workload = Load {
            minions: shape.minions().map(Host::name).collect(),
            batches: shape.batches,
            short_slots: shape.short_slots,
            doubled: shape.doubled,
            runs: shape.runs,
        };

        let operators = (1..=usize::from(shape.operators)).map(|number| {
            let keys = std::mem::take(&mut keys);
            Operator::new(number, stream(number as u64), keys, workload.clone(), history.clone())
        });
        let operators = operators.collect();
        let miner =
            shape.mine.then(|| Miner::new(stream(100), shape.minions().collect(), history.clone()));
        let pusher = shape.pushes.then(|| Pusher::new(stream(110), history.clone()));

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
            joining: Joining::new(stream(101)),
            serve_rejoins: Joining::new(stream(102)),
            watch: Watch::default(),
            rejected,
            submitting: false,
            links: BTreeMap::new(),
            down: BTreeSet::new(),
            lost: BTreeSet::new(),
            leaving: BTreeSet::new(),
            tampered: BTreeSet::new(),
            pending: BTreeSet::new(),
            voter: None,
            voted: BTreeMap::new(),
            trigger: None,
            crashed: Duration::ZERO,
            settled: Duration::ZERO,
            newest_term: 0,
            history,
        })
    }

    /// Collects the run's history and violations. The checks of the final state run only if
    /// `has_final_reads` is true.
    fn judge(&self, has_final_reads: bool) -> Run {
        let history = self.history.operations();
        let mut violations = self.watch.found();
        violations.extend(self.pusher.iter().flat_map(|pusher| pusher.found.clone()));
        if has_final_reads {
            violations.extend(check(&history));
            violations.extend(self.judge_runs());
        }
        Run { violations: violations.into_iter().collect(), history, simulated: self.now() }
    }

    pub(super) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Starts the named phase and records it in the history. The phase determines whether jobs are
    /// submitted and whether messages are lost at random.
    fn begin(&mut self, phase: &str) {
        self.submitting = matches!(phase, "quiet" | "faults" | "healed");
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
        for operator in &mut self.operators {
            operator.poll(now, &self.masters, self.submitting);
        }

        if let Some(miner) = &mut self.miner
            && let Some((minion, mined)) = miner.poll(now, &self.masters, self.submitting)
        {
            self.watch.note_mined(minion, mined);
        }
        if let Some(pusher) = &mut self.pusher {
            pusher.poll(now, &self.masters, self.submitting);
        }

        self.publish_trees();

        // Record a new leader, and check the invariants.
        self.watch_leader();
        let calm = self.down.is_empty() && now >= self.crashed + CALM_AFTER;
        self.watch.look_at_starts(&self.history, &self.masters, calm);
        self.watch.look(&self.masters, &self.minions, self.rejected);

        // Write back unsynced data from time to time, as a kernel does.
        if now >= self.settled + WRITE_BACK_EVERY {
            self.settled = now;
            self.masters.iter().for_each(|master| master.engine.settle_names());
        }

        Ok(())
    }

    /// Advances by one step, then performs the actions that are due and handles masters that
    /// exited.
    fn advance(&mut self) -> Result<(), RunError> {
        self.step()?;
        self.catch_up()
    }

    /// Returns whether no operator and no mine writer has an operation in progress.
    fn is_quiet(&self) -> bool {
        self.operators.iter().all(Operator::is_idle)
            && self.miner.as_ref().is_none_or(Miner::is_idle)
    }

    /// Advances the simulation by `time`.
    fn pass(&mut self, time: Duration) -> Result<(), RunError> {
        let end = self.now() + time;
        while self.now() < end {
            self.advance()?;
        }
        Ok(())
    }

    /// Advances the simulation until `done` holds. Returns `false` if that does not happen `within`
    /// the limit.
    fn until(&mut self, within: Duration, done: impl Fn(&Self) -> bool) -> Result<bool, RunError> {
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
    fn need(&mut self, what: &'static str, done: impl Fn(&Self) -> bool) -> Result<(), RunError> {
        let seed = self.seed;
        let within = FORMING_MAX;
        if self.until(within, done)? {
            return Ok(());
        }

        let Self { pending, down, lost, leaving, tampered, links, .. } = self;
        tracing::error!(
            what,
            ?pending,
            ?down,
            ?lost,
            ?leaving,
            ?tampered,
            ?links,
            errands = !self.joining.is_idle(),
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
    fn become_whole(&mut self) -> Result<(), RunError> {
        let is_intact = |world: &Self| world.joining.is_idle() && world.is_whole();
        if self.until(FORMING_MAX, is_intact)? {
            return Ok(());
        }
        if let Some(leader) = self.leader() {
            self.act(Act::Kill(leader))?;
            self.act(Act::Start(leader))?;
        }
        self.need("the return of every master", is_intact)
    }

    /// Bootstraps the cluster, has the other masters join, and waits until every minion is accepted
    /// and attached.
    fn form(&mut self) -> Result<(), RunError> {
        self.begin("forming");
        self.need("the first master's start", |world| world.masters[0].open.borrow().is_some())?;
        for index in 1..self.masters.len() {
            self.join(index)?;
        }

        self.need("the activity of every master", Self::is_complete)?;
        self.need("the acceptance of every minion", |world| {
            world.operators.iter().all(Operator::is_idle)
        })?;

        self.need("every minion's attachment", |world| {
            world
                .minions
                .iter()
                .all(|minion| Some(minion.host) == world.rejected || is_attached(minion))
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
    fn look_for_the_rejected(&mut self) -> Result<(), RunError> {
        if self.rejected != self.shape.stranger() {
            self.pass(QUIET)?;
            self.rejected = self.shape.stranger();
            self.pass(QUIET)?;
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
        let mut request = [0; 16];
        self.rng.fill_bytes(&mut secret);
        self.rng.fill_bytes(&mut request);
        let mut join_request_bytes = request;
        join_request_bytes[0] ^= 0xff;
        let identity = Identity::from_seed(secret);

        let config = self.masters[index].config.clone();
        let first = self.masters[0]
            .open
            .borrow()
            .as_ref()
            .map(|(requests, consensus)| (Rc::clone(requests), consensus.clone()));
        let Some((requests, consensus)) = first else {
            return Err(setup_error("the first master is gone".into()));
        };

        // Request a join token, and then join with it.
        let request = RequestId::from_bytes(request);
        let mut ticket = requests.ask(Ask::Token { request });
        let end = self.now() + FORMING_MAX;
        let grant = loop {
            match requests.answer(ticket) {
                Some(Answered::Token(secret)) => {
                    ticket = requests.ask(self.masters[index].join(
                        &identity,
                        secret,
                        RequestId::from_bytes(join_request_bytes),
                    ));
                }
                Some(Answered::Joined(grant)) => break grant,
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
        let credentials =
            bootstrap::accept(&config, identity, *grant, pinned).map_err(setup_error)?;
        let disk = &self.masters[index].disk;
        credentials.store(disk, &config.data_dir).map_err(|error| setup_error(error.to_string()))
    }

    /// Returns whether every master is running, lists all masters as active, and sees the expected
    /// number of voters. The voters are not counted in a cluster of four.
    fn is_complete(&self) -> bool {
        self.masters.iter().all(|master| {
            let open = master.open.borrow();
            let Some((_, consensus)) = open.as_ref() else { return false };
            let master_list =
                consensus.tables().master_list().and_then(|signed| signed.peek().ok());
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
    fn watch_leader(&mut self) {
        for master in &self.masters {
            let open = master.open.borrow();
            let Some((_, consensus)) = open.as_ref() else { continue };
            if !consensus.group().leading().is_self {
                continue;
            }

            let state = consensus.group().leader_state();

            // Ignore a deposed leader that has not noticed the newer term yet.
            if state.is_self && self.newest_term < state.term {
                self.newest_term = state.term;
                let op = Op::Lead { master: master.host.name() };
                self.history.note(master.host.name(), op, state.term, self.sim.elapsed());
            }
        }
    }

    /// Returns whether every master is running and has no open jobs.
    fn all_done(&self) -> bool {
        self.masters.iter().all(|master| {
            master
                .open
                .borrow()
                .as_ref()
                .is_some_and(|(_, consensus)| consensus.tables().counts().open_jobs == 0)
        })
    }

    /// Returns whether all masters are running and have applied the same log index.
    fn agree(&self) -> bool {
        let applied =
            self.masters.iter().map(|master| Some(master.open.borrow().as_ref()?.1.revision()));
        let applied: BTreeSet<Option<LogIndex>> = applied.collect();
        applied.len() == 1 && !applied.contains(&None)
    }

    /// Returns whether every master has reached the highest feature level that all of them support.
    fn is_risen(&self) -> bool {
        let supported = self.masters.iter().map(|master| master.level.get()).min();
        let current_level = |master: &Rc<Master>| {
            master.open.borrow().as_ref().map(|(_, consensus)| consensus.tables().level())
        };
        self.masters.iter().all(|master| current_level(master) >= supported)
    }

    /// Records the final jobs, keys and digest of every running master in the history.
    fn read(&self) -> Result<(), RunError> {
        for master in &self.masters {
            let name = master.host.name();
            let Some(consensus) =
                master.open.borrow().as_ref().map(|(_, consensus)| consensus.clone())
            else {
                continue;
            };

            read_all(consensus.tables(), &name, self.now(), &self.history).map_err(|error| {
                RunError::Read { seed: self.seed, master: name, cause: error.to_string() }
            })?;
        }
        Ok(())
    }
}

/// Returns whether the minion is running, accepted and subscribed to a master.
fn is_attached(minion: &Minion) -> bool {
    minion.agent.borrow().as_ref().is_some_and(|agent| {
        let status = agent.status();
        status.subscribed && matches!(status.standing, Some(KeyStatus::Accepted { .. }))
    })
}
