//! The agent's state, which one loop owns, and how it carries out what the rules decide.
//!
//! Nothing here waits: what takes time becomes a future in [`Core::work`] or a call on its way, and
//! comes back through the loop. Disk calls block for the time of an fsync; a minion journals a
//! handful of jobs a second.

use super::calls::Calls;
use super::facts::Facts;
use super::loop_handle::{Ask, LoopHandle};
use super::outcomes::Settling;
use super::standstill::Standstill;
use super::{StartError, inside};
use crate::attach::{Candidates, Home, NO_QUORUM_PATIENCE, NO_QUORUM_SPREAD, Patience, jittered};
use crate::config::Config;
use crate::delivery::{Delivery, Source};
use crate::dir::Directory;
use crate::executor::{Executor, Work, killed};
use crate::freshness::Freshness;
use crate::journal::{Health, Journal};
use crate::ledger::Known;
use crate::mine::MineValues;
use crate::modules::{self, Context};
use crate::outbox::Outbox;
use crate::refusals::{Frames, Refusals, reason_of_job};
use crate::reserve::Trouble;
use crate::rules::{Action, Room, Rules};
use crate::trust::Trust;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use saltern_wire::agent::AgentReport;
use saltern_wire::catalog::{self, Runner};
use saltern_wire::crypto::Identity;
use saltern_wire::io::{Io, draw};
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart};
use saltern_wire::session::KeyStatus;
use saltern_wire::{JobId, fault_point};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The file in the data directory that records which masters answered at which address.
const ROUTES_FILE: &str = "routes";

/// How often jobs are looked after whose supervisors an earlier agent started: nothing tells of
/// their end.
const ADOPTED_POLL: Duration = Duration::from_millis(250);

/// Shortest time between two checks of the data directory while no job comes. The loop is not woken
/// for them.
const CHECK_DIR_EVERY: Duration = Duration::from_secs(5);

/// How often the masters hear how far a run has come. A shorter run tells nothing.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The part of its ping interval by which a minion's own may be shorter.
const PING_SPREAD: u32 = 4;

/// Bytes of outcomes of pure functions that may wait in memory. Beyond it pure jobs are refused
/// until some are committed.
const MEMORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// What a future of [`Core::work`] came to.
pub(super) enum Done {
    /// A pure job has its outcome.
    Pure(JobId, Outcome),
    /// A journalled job that the agent carries out has its outcome.
    Inside(JobId, Outcome),
    /// Something that reports by itself is over.
    Nothing,
}

/// A journalled job that has no outcome on disk yet.
#[derive(Default)]
pub(super) struct Running {
    /// Who runs it, for people.
    pub(super) work: Option<Work>,
    /// Nothing tells when it ends: look.
    pub(super) adopted: bool,
    /// It is over, and the disk did not take its outcome: try again.
    pub(super) outcome: Option<Box<Outcome>>,
    /// Ends it, if the agent carries it out itself.
    pub(super) token: Option<CancellationToken>,
}

/// The state of one agent.
pub(super) struct Core {
    pub(super) config: Config,
    pub(super) io: Io,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) dir: Directory,
    pub(super) identity: Identity,
    pub(super) incarnation: u64,
    /// What this agent says of itself to its masters.
    pub(super) report: AgentReport,
    pub(super) rules: Rules,
    /// Whether the master list that the rules go by is the newest.
    pub(super) freshness: Freshness,
    pub(super) journal: Journal,
    pub(super) outbox: Outbox,
    pub(super) delivery: Delivery,
    pub(super) settling: Settling,
    pub(super) refusals: Refusals,
    pub(super) frames_refused: Frames,
    /// Jobs whose acceptance the truth may not have.
    pub(super) to_accept: BTreeSet<JobId>,
    /// Batched jobs that wait for the masters to confirm or deny their slots.
    pub(super) to_claim: BTreeSet<JobId>,
    pub(super) candidates: Candidates,
    pub(super) calls: Calls,
    pub(super) mine: MineValues,
    mine_due: Option<Duration>,
    pub(super) facts: Facts,
    pub(super) running: BTreeMap<JobId, Running>,
    next_look: Duration,
    /// When the masters are next told how far a run has come.
    next_progress: Option<Duration>,
    /// When the data directory is checked again.
    next_check: Duration,
    /// How old what is read now may be.
    pub(super) standstill: Standstill,
    pub(super) standing: Option<KeyStatus>,
    pub(super) work: FuturesUnordered<BoxFuture<'static, Done>>,
    pub(super) loop_handle: LoopHandle,
    pub(super) ended: mpsc::UnboundedSender<JobId>,
}

/// The loop's other inputs.
pub(super) struct Inlets {
    pub(super) asks: mpsc::Receiver<Ask>,
    pub(super) ended: mpsc::UnboundedReceiver<JobId>,
}

impl Core {
    /// Opens everything in the data directory, and settles what an earlier life left open.
    pub(super) fn open(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
    ) -> Result<(Self, Inlets), StartError> {
        let pinned = config.ca_fingerprint.ok_or(StartError::NoPin)?;
        if config.masters.is_empty() {
            return Err(StartError::NoMaster);
        }

        let dir = Directory::open(io.disk.clone(), &config.data_dir)?;
        let identity = dir.identity(io.entropy.as_ref())?;
        let (mut born, just_born) = dir.born(io.clock.as_ref(), io.entropy.as_ref())?;
        let (mut journal, ledger, health) = Journal::open(io.disk.clone(), dir.journal())?;

        let mut trust = Trust::new(pinned);
        if let Some(kept) = dir.master_list()? {
            // One that was kept under another pin is not ours any more: the configuration decides.
            if let Err(error) = trust.handle_master_list(kept.ca, &kept.master_list) {
                tracing::warn!(%error, "the master list on disk is not used");
            }
        }

        let mut rules = Rules::new(trust, ledger);
        rules.salt = config.states.salt.clone();

        if health == Health::Damaged || (health == Health::New && !just_born) {
            tracing::error!(
                "the journal is damaged or gone; jobs opened before the next keepalive are not run"
            );
            born = dir.be_born(Some(born), io.clock.as_ref(), io.entropy.as_ref())?;
            let entries = rules.handle_journal_lost();
            journal.append(&entries, rules.ledger())?;
        }

        let home = Home { region: config.region.clone(), zone: config.zone.clone() };
        let mut candidates = Candidates::new(config.id.clone(), home, &config.masters);
        candidates.handle_master_list(rules.trust.masters());

        match dir.record(ROUTES_FILE).map(Option::unwrap_or_default) {
            Ok(routes) => candidates.restore_routes(routes),
            Err(error) => {
                tracing::warn!(%error, "the saved addresses of masters are not used; they are learned again")
            }
        }

        let (asks, asks_inlet) = mpsc::channel(64);
        let (ended, ended_inlet) = mpsc::unbounded_channel();
        let mine_functions = Arc::new(config.mine_functions.clone());
        let now = io.clock.monotonic();
        let mut core = Self {
            outbox: Outbox::open(io.disk.clone(), dir.outbox())?,
            mine: MineValues::open(dir.clone(), born.incarnation)?,
            facts: Facts::open(
                dir.clone(),
                config.id.clone(),
                config.grains.clone(),
                executor.facts(),
            )?,
            loop_handle: LoopHandle { asks, executor: executor.clone(), mine_functions },
            mine_due: (!config.mine_functions.is_empty()).then_some(now),
            incarnation: born.incarnation,
            report: AgentReport {
                number: u64::from_be_bytes(draw(io.entropy.as_ref())),
                ..AgentReport::default()
            },
            freshness: Freshness::default(),
            delivery: Delivery::default(),
            settling: Settling::default(),
            refusals: Refusals::default(),
            frames_refused: Frames::default(),
            to_accept: BTreeSet::new(),
            to_claim: BTreeSet::new(),
            calls: Calls::default(),
            running: BTreeMap::new(),
            next_look: now,
            next_progress: None,
            next_check: now,
            standstill: Standstill::default(),
            standing: None,
            work: FuturesUnordered::new(),
            config,
            io,
            executor,
            dir,
            identity,
            rules,
            journal,
            candidates,
            ended,
        };

        core.recover()?;
        Ok((core, Inlets { asks: asks_inlet, ended: ended_inlet }))
    }

    /// Outcomes that wait go on waiting; jobs without one run on, or are interrupted.
    fn recover(&mut self) -> Result<(), StartError> {
        for jid in self.outbox.jobs().collect::<Vec<_>>() {
            if matches!(self.rules.ledger().get(jid), Some(Known::Settled { .. })) {
                self.outbox.remove(jid)?;
                self.dir.forget_job(jid)?;
            } else {
                self.delivery.add(jid, Source::Disk);
            }
        }

        let open: Vec<JobId> = self.rules.ledger().open_jobs().map(|(jid, _, _)| jid).collect();
        for jid in open {
            self.to_accept.insert(jid);
            if self.delivery.contains(jid) {
                continue;
            }

            let running =
                Running { work: self.executor.started(jid), adopted: true, ..Running::default() };
            self.running.insert(jid, running);
            self.look_after(jid);
        }

        self.to_claim = self
            .rules
            .ledger()
            .claimed_jobs()
            .filter(|jid| !self.delivery.contains(*jid))
            .collect();
        Ok(())
    }

    /// What a function may look at.
    pub(super) fn context(&self) -> Context {
        Context {
            id: self.config.id.clone(),
            grains: self.facts.current(),
            clock: self.io.clock.clone(),
            output_bytes_max: self.config.output_bytes_max,
            job: None,
        }
    }

    /// How patient to be with a master.
    pub(super) fn patience(&self) -> Patience {
        let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));
        let interval = self.config.ping_interval;
        Patience {
            no_quorum: NO_QUORUM_PATIENCE + jittered(NO_QUORUM_SPREAD, random),
            // All minions of a master hear its keepalives at one moment, and are not to ping it at
            // one as well.
            ping_interval: interval - jittered(interval / PING_SPREAD, random.rotate_left(32)),
            ping_timeout: self.config.ping_timeout,
            keepalive_silence_max: self.config.keepalive_silence_max,
        }
    }

    /// Whether a job may be taken now.
    pub(super) fn room(&mut self) -> Room {
        if let Some(Trouble { text, refuses_jobs: true }) = self.check_dir() {
            return Room { refuse: Some(text) };
        }

        let config = &self.config;
        let waiting = self.outbox.bytes();
        let oldest = self.rules.ledger().open_jobs().find(|(jid, _, _)| self.outbox.contains(*jid));
        let age = oldest.map_or(Duration::ZERO, |(_, opened, _)| self.rules.time().since(opened));

        // A claimed job starts without another check, so it counts from its offer on.
        let running = self.running.len() + self.to_claim.len();
        let refuse = if waiting >= config.outbox_bytes_max {
            Some(format!(
                "{waiting} bytes of results wait to be committed, outbox_bytes_max is {}",
                config.outbox_bytes_max
            ))
        } else if age >= config.outbox_age_max {
            let days = age.as_secs() / 86_400;
            Some(format!(
                "a result has waited for {days} days to be committed, \
                 longer than outbox_age_seconds_max"
            ))
        } else if running >= config.jobs_running_max {
            Some(format!(
                "{running} jobs run here already, jobs_running_max is {}",
                config.jobs_running_max
            ))
        } else {
            None
        };

        Room { refuse }
    }

    /// What is wrong with the data directory. The log and the masters hear of each change.
    fn check_dir(&mut self) -> Option<Trouble> {
        let trouble = self.executor.check_dir();
        let text = trouble.as_ref().map(|trouble| trouble.text.clone());
        match &text {
            same if *same == self.report.trouble => {}
            Some(text) => tracing::error!("{}: {text}", self.config.id),
            None => tracing::info!("the data directory can be written again"),
        }

        self.report.trouble = text;
        trouble
    }

    /// Carries out decisions, in order. What stands behind a journal entry that did not reach the
    /// disk is not done.
    pub(super) fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Journal(entries) => {
                    if let Err(error) = self.journal.append(&entries, self.rules.ledger()) {
                        self.complain("journal_unwritable", &error);
                        let answers = self.rules.handle_unwritable(&entries, &error.to_string());
                        self.perform(answers);
                        return;
                    }
                }
                Action::Start(job) => {
                    fault_point!("job.start.before");
                    self.start(&job);
                    fault_point!("job.start.after");
                }
                Action::Inside(job) => {
                    fault_point!("job.start.before");
                    self.start_inside(&job);
                    fault_point!("job.start.after");
                }
                Action::RunPure(job) => self.run_pure(&job),
                Action::Accept(jid) => drop(self.to_accept.insert(jid)),
                Action::Claim(jid) => drop(self.to_claim.insert(jid)),
                Action::Conclude(jid, outcome) => self.put(jid, *outcome),
                Action::Answer(jid, outcome) => {
                    tracing::warn!(%jid, reason = %outcome.value, "refused a job");
                    self.answer_from_memory(jid, &outcome);
                }
                Action::Ignore(jid, reason) => self.note_ignored(jid, &reason),
            }
        }
    }

    fn note_ignored(&mut self, jid: Option<JobId>, ignored: &crate::rules::Ignored) {
        let jid = jid.map_or_else(|| "?".to_owned(), |jid| jid.to_string());
        match reason_of_job(ignored) {
            None => tracing::debug!(jid, reason = %ignored, "did not run a job"),
            Some(reason) => {
                if let Some(more) = self.refusals.count(reason, self.io.clock.monotonic()) {
                    tracing::warn!(jid, reason = %ignored, more, "did not run a job");
                }
            }
        }
    }

    /// Counts something that this minion cannot do or does not take, and says so now and then.
    pub(super) fn complain(&mut self, reason: &'static str, cause: &dyn std::fmt::Display) {
        if let Some(more) = self.refusals.count(reason, self.io.clock.monotonic()) {
            tracing::error!(reason, %cause, more, "refused");
        }
    }

    fn start(&mut self, job: &Job) {
        let work = Work::of(job, &self.config.id, self.config.output_bytes_max);
        let trace = job.trace.as_ref().map(|trace| trace.trace());
        tracing::info!(jid = %job.jid, function = %job.function, user = %job.user, trace, "starts a job");

        let context = self.context();
        let host = Some((context.grains.clone(), self.config.states.clone()));
        match self.executor.start(Work { host, ..work.clone() }, context, self.ended.clone()) {
            Ok(()) => {
                self.running.insert(job.jid, Running { work: Some(work), ..Running::default() });
            }
            Err(error) => {
                let text = format!("the minion could not start a process for the job: {error}");
                let result = Err(modules::FunctionError::Failed(text));
                self.put(job.jid, modules::outcome(&job.function, result, 0));
            }
        }
    }

    fn start_inside(&mut self, job: &Job) {
        let mut work = Work::of(job, &self.config.id, self.config.output_bytes_max);
        work.pid = std::process::id();
        let token = CancellationToken::new();
        let jid = job.jid;
        let call = work.invocation();
        let function = call.function.clone();
        let future = inside::carry_out(self.loop_handle.clone(), self.context(), call);
        let running =
            Running { work: Some(work), token: Some(token.clone()), ..Running::default() };
        self.running.insert(jid, running);

        self.work.push(
            async move {
                tokio::select! {
                    biased;
                    () = token.cancelled() => Done::Inside(jid, killed(&function, "")),
                    outcome = future => Done::Inside(jid, outcome),
                }
            }
            .boxed(),
        );
    }

    fn run_pure(&mut self, job: &Job) {
        let jid = job.jid;
        if self.delivery.memory_bytes() > MEMORY_BYTES_MAX {
            self.rules.handle_pure_done(jid);
            let text = "too many results wait in memory to be committed";
            self.answer_from_memory(jid, &crate::rules::refused(text));
            return;
        }

        let call = job.invocation();
        let inside = catalog::runner_of(&call.function) == Some(Runner::Agent);
        let outcome = if inside {
            inside::carry_out(self.loop_handle.clone(), self.context(), call).boxed()
        } else {
            self.executor.call(self.context(), call)
        };
        self.work.push(outcome.map(move |outcome| Done::Pure(jid, outcome)).boxed());
    }

    fn answer_from_memory(&mut self, jid: JobId, outcome: &Outcome) {
        let parts = ReturnPart::split(jid, outcome).or_else(|error| {
            let value = saltern_wire::Value::String(error.to_string());
            let small = Outcome {
                kind: OutcomeKind::Finished,
                success: false,
                retcode: 1,
                value,
                duration_ms: 0,
            };
            ReturnPart::split(jid, &small)
        });
        self.delivery.add(jid, Source::Memory(Arc::new(parts.unwrap_or_default())));
    }

    /// A future of [`Core::work`] is done.
    pub(super) fn handle_done(&mut self, done: Done) {
        match done {
            Done::Pure(jid, outcome) => {
                self.rules.handle_pure_done(jid);
                self.answer_from_memory(jid, &outcome);
            }
            Done::Inside(jid, outcome) => self.put(jid, outcome),
            Done::Nothing => {}
        }
    }

    /// Does what is due by the clock.
    pub(super) fn poll(&mut self, now: Duration) {
        if let Some(routes) = self.candidates.take_changed_routes()
            && let Err(error) = self.dir.keep_record(ROUTES_FILE, &routes)
        {
            tracing::warn!(%error, "the addresses of masters could not be saved");
        }

        if self.running.values().any(|running| running.adopted) && now >= self.next_look {
            self.next_look = now + ADOPTED_POLL;
            let adopted = self.running.iter().filter(|(_, running)| running.adopted);
            for jid in adopted.map(|(jid, _)| *jid).collect::<Vec<_>>() {
                self.look_after(jid);
            }
        }

        if self.next_progress.is_some_and(|due| now >= due) {
            let progress =
                self.state_runs().find_map(|jid| Some((jid, self.executor.progress(jid)?)));
            (self.report.progress, self.next_progress) = (progress, None);
        }
        if self.next_progress.is_none() && self.state_runs().next().is_some() {
            self.next_progress = Some(now + PROGRESS_EVERY);
        }
        if now >= self.next_check {
            self.next_check = now + CHECK_DIR_EVERY;
            self.check_dir();
        }
        if self.settling.is_due(now) {
            self.finish_settled(now);
        }
        if self.is_accepted() && self.mine_due.is_some_and(|due| now >= due) {
            self.mine_due = self.config.mine_interval.map(|interval| now + interval);
            let update = inside::update_by_itself(self.loop_handle.clone(), self.context());
            self.work.push(update.map(|()| Done::Nothing).boxed());
        }
    }

    fn state_runs(&self) -> impl Iterator<Item = JobId> {
        let works = self.running.values().filter_map(|running| running.work.as_ref());
        works.filter(|work| catalog::is_in_state_module(&work.function)).map(|work| work.jid)
    }

    /// When [`Core::poll`] has something to do again.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let look = self.running.values().any(|running| running.adopted).then_some(self.next_look);
        let mine = self.mine_due.filter(|_| self.is_accepted());
        look.into_iter().chain(mine).chain(self.next_progress).chain(self.settling.deadline()).min()
    }

    /// Whether the minion's key is accepted, as far as it knows.
    pub(super) fn is_accepted(&self) -> bool {
        matches!(self.standing, Some(KeyStatus::Accepted { .. }))
    }
}
