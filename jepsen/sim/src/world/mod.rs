//! One simulated run: builds the machines, lets time pass, makes and mends faults, and reads
//! everything at the end.
//!
//! ```text
//!   forming ─▶ quiet ─▶ faults under load ─▶ healed under load ─▶ every job done ─▶ final reads on every master
//! ```
//!
//! **Invariants.** The world acts between steps of simulated time, never during one. Phases are
//! bounded in simulated time: a cluster that does not come together is an error, one that does not
//! finish its jobs is read as it stands, and the checker says what is missing.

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
    /// How far the run on this thread has come, in simulated time.
    pub(crate) static REACHED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// How long the cluster may take to come together.
const FORMING_MAX: Duration = Duration::from_secs(60);

/// Load before the first fault and after the last one was mended.
const QUIET: Duration = Duration::from_secs(2);

/// How long the last submissions may take once everything is mended.
const SETTLING_MAX: Duration = Duration::from_secs(60);

/// How long open jobs may take once everything is mended: minions that stay away from a master do
/// so for seconds.
const LIVENESS_MAX: Duration = Duration::from_secs(120);

/// How long masters may take to hold the same entries once nothing happens any more.
const AGREEMENT_MAX: Duration = Duration::from_secs(30);

/// How long after the last crash every master that is up has applied what was published before it.
const CALM_AFTER: Duration = Duration::from_secs(3);

/// How often a kernel writes out what was never synced. Only planted bugs leave anything.
const WRITE_BACK_EVERY: Duration = Duration::from_secs(5);

/// Segments under way in one direction of a connection, and connections that wait to be accepted:
/// turmoil panics above.
const TCP_CAPACITY: usize = 4_096;

/// Keeps the world's random numbers apart from others of the same seed; operators take the
/// following ones.
const STREAM: u64 = 2;

/// What is to be run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Decides everything.
    pub seed: u64,
    /// How many faults are made.
    pub faults: usize,
    /// What sort of plan, and of cluster.
    pub nemesis: Nemesis,
    /// What is broken on purpose.
    pub planted: Option<Planted>,
}

impl Options {
    /// An ordinary run of a seed.
    pub fn new(nemesis: Nemesis, seed: u64) -> Self {
        Self { seed, faults: FAULTS_DEFAULT, nemesis, planted: None }
    }
}

impl fmt::Display for Options {
    /// The line that replays the run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, faults, nemesis, planted } = self;
        write!(f, "saltern-sim run --nemesis {nemesis} --steps {faults} --seed {seed}")?;
        planted.map_or(Ok(()), |bug| write!(f, " --planted {}", planted::name(bug)))
    }
}

/// A run that came to its end.
#[derive(Debug, Clone)]
pub struct Run {
    /// What happened.
    pub history: Vec<Operation>,
    /// What was broken; empty if nothing was.
    pub violations: Vec<Violation>,
    /// How much simulated time it took.
    pub simulated: Duration,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.history.len();
        let seconds = self.simulated.as_secs();
        let broken = self.violations.len();
        write!(f, "{lines} operations in {seconds} simulated seconds, {broken} violations")?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n  {violation}"))
    }
}

/// Runs one seed to its end.
pub fn run(options: Options) -> Result<Run, RunError> {
    let _bug = planted::choose(options.planted);
    seed_elections(options.seed);
    let shape = Shape::of(options.nemesis, options.seed);
    let plan = Plan::new(options.nemesis, &shape, options.seed, options.faults);
    let mut world = World::new(options.seed, shape, &plan)?;
    world.form()?;
    world.begin("quiet");
    world.pass(QUIET)?;
    world.begin("faults");

    let start = world.now();
    for step in &plan.steps {
        world.pass((start + step.at).saturating_sub(world.now()))?;
        world.act(step.act)?;
        if options.planted.is_some() && world.watch.is_broken() {
            // It is found: what comes after that shows nothing more.
            return Ok(world.judge(false));
        }
    }

    world.begin("healed");
    world.need("the end of every fault", |world| {
        world.pending.is_empty() && world.down.is_empty() && world.trigger.is_none()
    })?;
    world.pass(QUIET)?;
    world.begin("settling");
    world.become_whole()?;
    world.until(SETTLING_MAX, World::is_quiet)?;
    world.until(LIVENESS_MAX, World::all_done)?;
    world.settle_files()?;
    world.until(AGREEMENT_MAX, World::agree)?;
    world.need("the feature level that every master knows", World::is_risen)?;
    world.look_for_the_rejected()?;
    world.begin("reads");
    world.operators.iter_mut().for_each(Operator::give_up);
    world.read()?;
    Ok(world.judge(true))
}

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
    pub(super) joining: Joining,
    pub(super) serve_rejoins: Joining,
    watch: Watch,
    /// The minion that no master may serve, from when on that is so.
    rejected: Option<Host>,
    /// Whether operators submit new jobs.
    submitting: bool,
    /// Links that have a fault now, and which.
    pub(super) links: BTreeMap<(Host, Host), Act>,
    /// Machines that are switched off.
    pub(super) down: BTreeSet<Host>,
    /// Masters that wait for a fresh id.
    pub(super) lost: BTreeSet<Host>,
    /// Masters that an operator has removed, or is about to.
    pub(super) leaving: BTreeSet<Host>,
    /// Masters whose disks something was done to, so that they may end of it.
    pub(super) tampered: BTreeSet<Host>,
    /// What is to be done later.
    pub(super) pending: BTreeSet<(Duration, Act)>,
    /// The master that is to be killed when it votes, and until when.
    pub(super) voter: Option<(Host, Duration)>,
    /// The newest term in which a master that is lain in wait for was seen.
    pub(super) voted: BTreeMap<Host, u64>,
    /// The vote that is lain in wait for.
    pub(super) trigger: Option<Trigger>,
    /// When a machine went down last.
    pub(super) crashed: Duration,
    settled: Duration,
    newest_term: u64,
    pub(super) history: History,
}

/// A simulated network for machines of this shape.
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
    fn new(seed: u64, shape: Shape, plan: &Plan) -> Result<Self, RunError> {
        let setup = |cause: String| RunError::Setup { seed, cause };
        let history = History::default();
        let shape = Rc::new(shape);
        let common = Common { seed, shape: Rc::clone(&shape), history: history.clone() };
        let mut sim = network(seed, &shape);
        let skew = |host: &Host| plan.wall_skew_micros.get(host).copied().unwrap_or(0);
        let masters = shape
            .masters()
            .map(|host| Master::new(host, skew(&host), common.clone()).map(Rc::new))
            .collect::<Result<Vec<_>, _>>()
            .map_err(setup)?;

        let fingerprint = masters[0].bootstrap().map_err(setup)?;
        let minions = shape
            .minions()
            .chain(shape.stranger())
            .map(|host| Minion::new(host, fingerprint, skew(&host), common.clone()).map(Rc::new))
            .collect::<Result<Vec<_>, _>>()
            .map_err(setup)?;
        for master in &masters {
            let software = Rc::clone(master);
            sim.host(master.host.name(), move || Rc::clone(&software).run());
        }

        for minion in &minions {
            let software = Rc::clone(minion);
            sim.host(minion.host.name(), move || Rc::clone(&software).run());
        }

        let stream = |number: u64| {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            rng.set_stream(STREAM + number);
            rng
        };
        let rejected = shape.stranger().filter(|minion| !plan.rejects(*minion));
        let mut keys: Vec<_> = minions
            .iter()
            .map(|minion| (minion.id.clone(), Some(minion.host) != rejected))
            .collect();

        let batches = shape.batches;
        let doubled = shape.doubled;
        let load = Load {
            minions: shape.minions().map(Host::name).collect(),
            batches,
            short_slots: shape.short_slots,
            doubled,
            runs: shape.runs,
        };

        let operators = (1..=usize::from(shape.operators)).map(|number| {
            let keys = std::mem::take(&mut keys);
            Operator::new(number, stream(number as u64), keys, load.clone(), history.clone())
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

    /// What was broken: at any moment, and, if everything was read, at the end.
    fn judge(&self, read: bool) -> Run {
        let history = self.history.operations();
        let mut violations = self.watch.found();
        violations.extend(self.pusher.iter().flat_map(|pusher| pusher.found.clone()));
        if read {
            violations.extend(check(&history));
            violations.extend(self.judge_runs());
        }
        Run { violations: violations.into_iter().collect(), history, simulated: self.now() }
    }

    pub(super) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    fn begin(&mut self, phase: &str) {
        self.submitting = matches!(phase, "quiet" | "faults" | "healed");
        let losses = if phase == "faults" { self.shape.losses_per_10_000 } else { 0 };
        self.sim.set_fail_rate(f64::from(losses) / 10_000.0);
        self.history.note("simulation", Op::Phase { phase: phase.into() }, 0, self.now());
    }

    /// One step of simulated time, and what the operators do behind it.
    pub(super) fn step(&mut self) -> Result<(), RunError> {
        let stepped = self.sim.step();
        let seed = self.seed;
        let now = self.now();
        REACHED.set(now);
        stepped.map_err(|error| RunError::Software { seed, at: now, cause: error.to_string() })?;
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
        self.watch_leader();
        let calm = self.down.is_empty() && now >= self.crashed + CALM_AFTER;
        self.watch.look_at_starts(&self.history, &self.masters, calm);
        self.watch.look(&self.masters, &self.minions, self.rejected);
        if now >= self.settled + WRITE_BACK_EVERY {
            self.settled = now;
            self.masters.iter().for_each(|master| master.engine.settle_names());
        }

        Ok(())
    }

    /// A step, and what was put off until then.
    fn advance(&mut self) -> Result<(), RunError> {
        self.step()?;
        self.catch_up()
    }

    /// Whether no operator waits for an answer to a submission.
    fn is_quiet(&self) -> bool {
        self.operators.iter().all(Operator::is_idle)
            && self.miner.as_ref().is_none_or(Miner::is_idle)
    }

    fn pass(&mut self, time: Duration) -> Result<(), RunError> {
        let end = self.now() + time;
        while self.now() < end {
            self.advance()?;
        }
        Ok(())
    }

    /// Steps until `done`; false if that does not happen in time.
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

    /// Waits until every master is back. What gets lost here is never sent again, and a leader
    /// waits for ten minutes for the word that a snapshot is installed. A kernel sends it again, or
    /// ends the connection within seconds, as the leader's restart does.
    fn become_whole(&mut self) -> Result<(), RunError> {
        let is_whole = |world: &Self| world.joining.is_idle() && world.is_whole();
        if self.until(FORMING_MAX, is_whole)? {
            return Ok(());
        }
        if let Some(leader) = self.leader() {
            self.act(Act::Kill(leader))?;
            self.act(Act::Start(leader))?;
        }
        self.need("the return of every master", is_whole)
    }

    /// Bootstraps the cluster, has the other masters join, and waits until every minion is accepted
    /// and attached.
    fn form(&mut self) -> Result<(), RunError> {
        self.begin("forming");
        self.need("the first master's start", |world| world.masters[0].open.borrow().is_some())?;
        for at in 1..self.masters.len() {
            self.join(at)?;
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

    /// An operator rejects the key of a minion, whichever master hears of it first.
    pub(super) fn reject(&mut self, host: Host) {
        let minion = self.minions.iter().find(|minion| minion.host == host);
        if let (Some(minion), Some(operator)) = (minion, self.operators.first_mut()) {
            operator.reject(minion.id.clone());
        }
    }

    /// A master that was cut off may have served a minion for a while after its key was rejected.
    /// Now every one of them has applied that, and had the time to act on it.
    fn look_for_the_rejected(&mut self) -> Result<(), RunError> {
        if self.rejected != self.shape.stranger() {
            self.pass(QUIET)?;
            self.rejected = self.shape.stranger();
            self.pass(QUIET)?;
        }
        Ok(())
    }

    /// Has one master join through the first, as `saltern-master join` does.
    fn join(&mut self, at: usize) -> Result<(), RunError> {
        let seed = self.seed;
        let setup = |cause: String| RunError::Setup { seed, cause };
        let mut secret = [0; 32];
        let mut request = [0; 16];
        self.rng.fill_bytes(&mut secret);
        self.rng.fill_bytes(&mut request);
        let mut join = request;
        join[0] ^= 0xff;
        let identity = Identity::from_seed(secret);
        let config = self.masters[at].config.clone();
        let first = self.masters[0]
            .open
            .borrow()
            .as_ref()
            .map(|(requests, consensus)| (Rc::clone(requests), consensus.clone()));
        let Some((requests, consensus)) = first else {
            return Err(setup("the first master is gone".into()));
        };

        let request = RequestId::from_bytes(request);
        let mut ticket = requests.ask(Ask::Token { request });
        let end = self.now() + FORMING_MAX;
        let grant = loop {
            match requests.answer(ticket) {
                Some(Answered::Token(secret)) => {
                    ticket = requests.ask(self.masters[at].join(
                        &identity,
                        secret,
                        RequestId::from_bytes(join),
                    ));
                }
                Some(Answered::Joined(grant)) => break grant,
                Some(other) => return Err(setup(format!("{} may not join: {other:?}", config.id))),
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

        let pinned = consensus.tables().ca().map(|ca| ca.public_key.fingerprint());
        let pinned = pinned.ok_or_else(|| setup("the first master knows no CA".into()))?;
        let credentials = bootstrap::accept(&config, identity, *grant, pinned).map_err(setup)?;
        let disk = &self.masters[at].disk;
        credentials.store(disk, &config.data_dir).map_err(|error| setup(error.to_string()))
    }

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
            let voters_wanted = self.masters.len().min(VOTERS_MAX);
            active == self.masters.len()
                && (members.voters.len() >= voters_wanted || self.masters.len() == 4)
        })
    }

    /// Writes down when a master begins to lead.
    fn watch_leader(&mut self) {
        for master in &self.masters {
            let open = master.open.borrow();
            let Some((_, consensus)) = open.as_ref() else { continue };
            if !consensus.group().leading().is_self {
                continue;
            }

            let state = consensus.group().leader_state();

            // A deposed leader that has not heard of it yet does not count.
            if state.is_self && self.newest_term < state.term {
                self.newest_term = state.term;
                let op = Op::Lead { master: master.host.name() };
                self.history.note(master.host.name(), op, state.term, self.sim.elapsed());
            }
        }
    }

    fn all_done(&self) -> bool {
        self.masters.iter().all(|master| {
            master
                .open
                .borrow()
                .as_ref()
                .is_some_and(|(_, consensus)| consensus.tables().counts().open_jobs == 0)
        })
    }

    /// Whether every master has applied the same entries.
    fn agree(&self) -> bool {
        let applied =
            self.masters.iter().map(|master| Some(master.open.borrow().as_ref()?.1.revision()));
        let applied: BTreeSet<Option<LogIndex>> = applied.collect();
        applied.len() == 1 && !applied.contains(&None)
    }

    /// Whether the cluster stands at the newest feature level that all of its masters know.
    fn is_risen(&self) -> bool {
        let known = self.masters.iter().map(|master| master.level.get()).min();
        let stands = |master: &Rc<Master>| {
            master.open.borrow().as_ref().map(|(_, consensus)| consensus.tables().level())
        };
        self.masters.iter().all(|master| stands(master) >= known)
    }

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

fn is_attached(minion: &Minion) -> bool {
    minion.agent.borrow().as_ref().is_some_and(|agent| {
        let status = agent.status();
        status.subscribed && matches!(status.standing, Some(KeyStatus::Accepted { .. }))
    })
}
