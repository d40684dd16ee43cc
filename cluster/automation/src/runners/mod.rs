//! Runs Salt's runner and wheel functions on a master.
//!
//! [`saltern_wire::runner::catalog`] lists the functions. There are three kinds:
//!
//! ```text
//!   a function that reads   Runners::read   on the master that was asked, with no log entry
//!   an action               plan            one log entry changes keys or sends an event
//!   any other function      plan            one entry starts an automation, which the leader runs
//! ```
//!
//! A read shows only what its caller may see. For the other kinds, the state machine checks the
//! caller's permissions. A call to the outside starts at most once, because its automation claims
//! it in the log first (`kinds/runner.rs`).

mod arguments;
mod caches;
mod cloud;
mod cluster;
mod control;
mod execute;
mod files;
mod http;
mod jobs;
mod keys;
mod minions;
mod modules;
mod orchestrate;
mod outside;
mod pillar;
mod pillar_files;
mod probes;
mod python;
mod python_jobs;
mod rollout;
mod targets;

pub(crate) use cloud::MapFileCall;
pub(crate) use execute::{ExecuteCall, Returns, Shape};
pub use keys::GeneratedKey;
pub(crate) use orchestrate::OrchestrateCall;
pub use outside::{Outside, OutsideFailure};
pub(crate) use outside::{OutsideCall, Slot};
pub(crate) use python::PythonSession;
pub(crate) use rollout::RolloutCall;

use arguments::Arguments;
use execute::is_for_orchestration_minion;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::pillar::PillarConfig;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::replica::Replica;
use saltern_delivery::presence::Presence;
use saltern_delivery::submit::{Jobs, Resolved};
use saltern_fileserver::{EditsWaiter, Files};
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_model::automation::runner::{NewKey, RunnerWork};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_render::{Pillars, ReadingRunners};
use saltern_sources::Followers;
use saltern_store::Tables;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::event::{check_custom_tag, check_event};
use saltern_wire::fetch::Revisions;
use saltern_wire::io::Io;
use saltern_wire::runner::catalog::{Callee, RUNNERS, Read, Runner, Work, classify};
use saltern_wire::runner::{KeyChange, RunnerCall};
use saltern_wire::{MinionId, Value};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Semaphore;

/// The maximum total size of the minions' data in one result, in bytes. The result is held in
/// memory twice.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The handle for calling runner and wheel functions on this master. It is cheap to clone.
#[derive(Clone)]
pub struct Runners(Arc<Inner>);

/// The state that the clones of [`Runners`] share.
struct Inner {
    replica: Arc<dyn Replica>,
    presence: Presence,
    io: Io,
    /// The threads on which reads run, which callers share fairly.
    readers: FairWorkers,
    /// The semaphore that lets one `key.gen` run at a time. Generating a key takes seconds, and
    /// must not occupy the threads that other read-only calls need.
    key_generation: Arc<Semaphore>,
    slots: outside::Slots,
    services: OnceLock<Services>,
    /// The service that resolves targets by pillar.
    jobs: OnceLock<Arc<Jobs>>,
    /// The sources of files. The simulation has none.
    followers: OnceLock<Arc<Followers>>,
    /// The replacement for calls to the outside, if a test has installed one.
    outside: OnceLock<Arc<dyn Outside>>,
}

/// The parts of a master that only some functions need.
pub struct Services {
    /// The file server, which also gives access to Raft's status.
    pub files: Files,
    /// The service that renders pillar and reaction files.
    pub pillar: Pillars,
    /// The settings for running Python on this master.
    pub config: PillarConfig,
}

/// The caller of a function that reads.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The caller's identity.
    pub actor: Actor,
    /// The caller's permissions.
    pub grant: Grant,
    /// The way in which the call has arrived.
    pub kind: CallerKind,
}

/// The origin of a call that runs on the master that was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerKind {
    /// An operator's client, which waits for the response.
    Operator,
    /// A template, an automation, a Python runner or a minion.
    Internal,
}

/// The operator or automation for which a call is planned.
pub(crate) struct CallSource<'a> {
    /// The caller's name in messages.
    pub(crate) name: String,
    /// The caller's permissions, under which a map file is rendered.
    pub(crate) grant: &'a Grant,
    /// The revisions at which a map file is rendered, or `None` for the current ones.
    pub(crate) revisions: Option<&'a Revisions>,
    /// The key that the causing event is about. A call that accepts keys then accepts no other key,
    /// so that an impostor cannot replace it in the meantime.
    pub(crate) pinned_key: Option<(MinionId, Fingerprint)>,
    /// The party for which an orchestration waits for the edits in watched directories.
    pub(crate) waiter: EditsWaiter,
    /// Whether a rule or a schedule makes the call, itself or through its orchestration.
    pub(crate) by_automation: bool,
}

/// The inputs of one read of the tables.
struct Reading<'a> {
    runners: &'a Inner,
    tables: &'a Tables,
    caller: &'a Caller,
    scope: ReadScope,
    arguments: &'a Arguments,
    /// The result of the function's target, if that needs pillar.
    by_pillar: Option<Resolved>,
}

/// The access of templates or of minions to the reading runners.
struct ReadAccess {
    /// The runners. The reference is weak, because they hold the service that renders templates.
    runners: Weak<Inner>,
    /// The name of the callers in messages. Each name gets a fair share of the reading threads.
    name: &'static str,
}

impl<'a> CallSource<'a> {
    /// Creates a source that pins neither revisions nor a key.
    pub(crate) fn new(name: String, grant: &'a Grant) -> Self {
        Self {
            name,
            grant,
            revisions: None,
            pinned_key: None,
            waiter: EditsWaiter::Automatic,
            by_automation: false,
        }
    }

    /// Works like [`Self::new`] for a rule or a schedule.
    pub(crate) fn of_automation(name: String, grant: &'a Grant) -> Self {
        Self { by_automation: true, ..Self::new(name, grant) }
    }
}

impl Caller {
    /// Creates the caller for a template or an automation that is called `name` in messages.
    pub(crate) fn internal(name: &str, grant: Grant) -> Self {
        let actor = Actor { name: name.into(), role: grant.role, token: None };
        Self { actor, grant, kind: CallerKind::Internal }
    }
}

impl CallerKind {
    /// Returns whether such a caller follows [`RunnerResponse::next`]. Otherwise a job's returns
    /// must fit into one result.
    fn follows_pages(self) -> bool {
        self == Self::Operator
    }
}

impl Runners {
    /// Creates the handle. Functions that need files, pillar or Raft's status fail until
    /// [`Self::attach`] has been called.
    pub fn new(replica: Arc<dyn Replica>, presence: Presence, io: Io) -> Self {
        Self(Arc::new(Inner {
            readers: FairWorkers::new(replica.blocking_runtime()),
            key_generation: Arc::new(Semaphore::new(1)),
            replica,
            presence,
            io,
            slots: outside::Slots::default(),
            services: OnceLock::new(),
            jobs: OnceLock::new(),
            followers: OnceLock::new(),
            outside: OnceLock::new(),
        }))
    }

    /// Provides the master's other parts, and lets templates call the reading runners.
    pub fn attach(&self, services: Services) {
        services.pillar.set_runners(self.read_access("the template"));
        self.0.services.get_or_init(|| services);
    }

    /// Returns a handle to the reading runners, for callers that are called `name` in messages.
    pub fn read_access(&self, name: &'static str) -> Arc<dyn ReadingRunners> {
        Arc::new(ReadAccess { runners: Arc::downgrade(&self.0), name })
    }

    /// Provides the service that resolves targets by pillar. Until then, they are refused as busy.
    pub fn attach_jobs(&self, jobs: Arc<Jobs>) {
        self.0.jobs.get_or_init(|| jobs);
    }

    /// Provides the sources of files, for the `fileserver` functions.
    pub fn attach_sources(&self, followers: Arc<Followers>) {
        self.0.followers.get_or_init(|| followers);
    }

    /// Sends all calls to the outside to `outside`, so that a simulation can count them.
    pub fn replace_outside(&self, outside: Arc<dyn Outside>) {
        self.0.outside.get_or_init(|| outside);
    }

    /// Runs a function that only reads, and returns what `caller` may see of its result.
    ///
    /// Fails with `Invalid` if the function does more than read or its arguments are wrong, and
    /// with `Forbidden` if the caller may not read its subject.
    pub async fn read(
        &self,
        call: &RunnerCall,
        caller: Caller,
    ) -> Result<RunnerResponse, ApiError> {
        let does_more = || {
            invalid(format!(
                "{} does more than read, so a template or a Python runner cannot call it; make it \
                 an action of a reaction file, or a step of an orchestration",
                call.function
            ))
        };
        let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
            return Err(does_more());
        };

        let arguments = Arguments::new(runner, bound);
        match runner.work {
            Work::Read(read) => {
                self.with_tables(caller, arguments, move |reading| reading.run(read)).await
            }
            Work::ListFiles(list) => {
                let tables = self.0.replica.tables();
                Ok(files::list(self.0.followers()?, tables, list, &arguments, caller).await?.into())
            }
            Work::GenerateKey => {
                keys::may_generate(&caller)?;
                Ok(self.generate_key(&caller, arguments).await?.response)
            }
            Work::ListModules => modules::list(self, &arguments, caller).await,
            Work::ReadPillarFiles(function) => {
                let followers = self.0.followers()?;
                let tables = self.0.replica.tables();
                Ok(pillar_files::run(followers, tables, function, &arguments, caller).await?.into())
            }
            Work::ShowPillar | Work::ShowPillars | Work::ShowTop
                if caller.grant.role != Role::Admin =>
            {
                let message = format!(
                    "{} needs the role admin, which no rule or template has; read the pillar in a \
                     job on its minion instead",
                    runner.name
                );
                Err(ApiError::new(ApiErrorCode::Forbidden, message))
            }
            Work::ShowPillars => {
                let minions = self.with_tables(caller, arguments, |all| all.targeted_ids()).await?;
                Ok(minions::pillars(&self.0.services()?.pillar, &minions).await?.into())
            }
            Work::ShowPillar => {
                Ok(pillar::show(&self.0.services()?.pillar, &arguments).await?.into())
            }
            Work::ShowTop => Ok(pillar::top(&self.0.services()?.pillar, &arguments).await?.into()),
            Work::Keys(_)
            | Work::DeleteDown
            | Work::AcceptNewKey
            | Work::WritePillar
            | Work::Control(_)
            | Work::ClearMine
            | Work::SendEvent
            | Work::UpdateFiles
            | Work::Http
            | Work::Sleep
            | Work::Orchestrate(_)
            | Work::ShowOrchestration
            | Work::Cloud(_)
            | Work::Stream => Err(does_more()),
        }
    }

    /// Runs `pillar_roots.write` for the operator `caller`.
    ///
    /// Fails like a push of the pillar tree, and if the arguments are wrong.
    pub async fn write_pillar(
        &self,
        call: &RunnerCall,
        caller: Caller,
    ) -> Result<RunnerResponse, ApiError> {
        pillar_files::write(self.0.followers()?, &arguments_of(call)?, caller).await
    }

    /// Generates the key that `call`, a call of `key.gen_accept`, asks for. Returns `None` if the
    /// minion has a key that must not be replaced.
    ///
    /// Fails if `caller` may not change that key, or if the cluster has no gateway for stock
    /// minions.
    pub(crate) async fn generate_key_to_accept(
        &self,
        call: &RunnerCall,
        caller: &Caller,
    ) -> Result<Option<(NewKey, GeneratedKey)>, ApiError> {
        let arguments = arguments_of(call)?;
        let minion = MinionId::new(arguments.text_or("id_", "")?.as_str())?;
        let allowed = caller.grant.may_change_key(&caller.actor.name, &minion);
        allowed.map_err(|denied| ApiError::new(ApiErrorCode::Forbidden, denied.to_string()))?;

        let tables = self.0.replica.tables();
        let replaces = tables.key(&minion).map(|present| present.fingerprint());
        if !arguments.flag("force", false)? && replaces.is_some() {
            return Ok(None);
        }
        if tables.gateway_key()?.is_none() {
            return Err(invalid(
                "only a stock minion can use a generated key, and the cluster has no gateway for \
                 those; use `saltern key enrolment`, or run `saltern cluster gateway init`",
            ));
        }

        let generated = self.generate_key(caller, arguments).await?;
        let new = NewKey { minion, key: generated.public.clone(), replaces };
        Ok(Some((new, generated)))
    }

    /// Generates a key pair on one of the threads for reading, once no other is being generated.
    async fn generate_key(
        &self,
        caller: &Caller,
        arguments: Arguments,
    ) -> Result<GeneratedKey, ApiError> {
        // The thread keeps the permit, even if the caller stops waiting.
        let permit = Arc::clone(&self.0.key_generation).acquire_owned().await;
        let generate = move || {
            let _permit = permit;
            keys::generate(&arguments)
        };
        self.0.readers.run(&caller.actor.name, generate).await?
    }

    /// Runs `read` on one of the threads that callers share for reading the tables. A target that
    /// needs pillar is resolved first.
    async fn with_tables<T: Send + 'static>(
        &self,
        caller: Caller,
        arguments: Arguments,
        read: impl FnOnce(&Reading<'_>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let by_pillar = self.match_pillar(&arguments, &caller).await?;

        let runners = Arc::clone(&self.0);
        let name = caller.actor.name.clone();
        let work = move || {
            read(&Reading {
                runners: &runners,
                tables: runners.replica.tables(),
                caller: &caller,
                scope: caller.grant.read_scope(),
                arguments: &arguments,
                by_pillar,
            })
        };
        self.0.readers.run(&name, work).await?
    }

    /// Runs a function that only reads, and returns its value. `name` is the caller's name in
    /// messages.
    ///
    /// Fails if the function reports an error, because only the value is passed on. Also fails if
    /// the value must not be stored, because the caller may store it.
    async fn read_value(
        &self,
        call: &RunnerCall,
        name: &str,
        grant: Grant,
    ) -> Result<Value, ApiError> {
        let response = self.read_storable(call, name, grant).await?;
        if !response.errors.is_empty() {
            return Err(invalid(response.errors.join("; ")));
        }
        Ok(response.value)
    }

    /// Runs a function that only reads, for a caller that may store the result. `name` is the
    /// caller's name in messages.
    ///
    /// Fails like [`Self::read`], and if the result must not be stored.
    async fn read_storable(
        &self,
        call: &RunnerCall,
        name: &str,
        grant: Grant,
    ) -> Result<RunnerResponse, ApiError> {
        if Work::of(call).is_some_and(|work| work.only_reads() && !work.is_for_templates()) {
            return Err(invalid(format!(
                "{name} cannot call {}, whose result must not be stored; call it with `salt-run` \
                 or through the API",
                call.function
            )));
        }

        self.read(call, Caller::internal(name, grant)).await
    }

    /// Returns the keys that `call`, a call of `manage.down` with `removekeys`, deletes for
    /// `source`. The target selects only minions that the caller may read.
    ///
    /// Fails if the target is invalid, if too many minions are down, and with `Conflict` if a
    /// targeted minion may be connected to a master that does not respond.
    pub(crate) async fn keys_of_down(
        &self,
        call: &RunnerCall,
        source: &CallSource<'_>,
    ) -> Result<Vec<(MinionId, Fingerprint)>, ApiError> {
        let caller = Caller::internal(&source.name, source.grant.clone());
        self.with_tables(caller, arguments_of(call)?, |all| all.keys_of_down()).await
    }

    /// Returns whether this master's configuration has `pillar_host_access`, which Python runners
    /// and returners need.
    pub(crate) fn has_host_access(&self) -> bool {
        self.0.services.get().is_some_and(|services| services.config.host_access)
    }

    /// Fails if `call` is left to Python and this master runs no Python runners. This gives a
    /// mistyped name an immediate error.
    pub fn check_available(&self, call: &RunnerCall) -> Result<(), ApiError> {
        match classify(call).map_err(invalid)? {
            Callee::Builtin(..) => Ok(()),
            Callee::Python if is_for_orchestration_minion(self.0.replica.tables(), call) => Ok(()),
            Callee::Python => python::check_enabled(&self.0.services()?.config, call),
        }
    }
}

/// Returns the change that `call`, which names no map file, makes to the replicated state. It never
/// blocks. A call that accepts keys accepts only `pinned_key`, if that is given. A call that clears
/// the mine, or deletes the keys of the disconnected minions, gets its minions afterwards, because
/// they depend on the caller.
///
/// Fails if the function is refused or its arguments are wrong.
pub fn plan_call(
    tables: &Tables,
    call: &RunnerCall,
    pinned_key: Option<&(MinionId, Fingerprint)>,
) -> Result<RunnerWork, ApiError> {
    if call.function == saltern_render::reactions::PYTHON_REACTION {
        return Ok(RunnerWork::Start);
    }
    if is_for_orchestration_minion(tables, call) {
        return plan_orchestration(tables, call);
    }
    let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
        return Ok(RunnerWork::Start);
    };

    let arguments = Arguments::new(runner, bound);
    match runner.work {
        Work::Keys(change) => {
            let keys = keys::select(&keys::all(tables)?, change, &arguments, pinned_key)?;
            Ok(RunnerWork::Keys { change, keys })
        }
        Work::DeleteDown => {
            // `removekeys` is the first parameter. Salt reads a target that is passed there by
            // mistake as `True`; refuse it instead.
            arguments.flag("removekeys", false)?;

            // A null counts as absent, so an empty variable in a template would select all minions.
            if call.keywords.get("tgt").or(call.arguments.get(1)).is_some_and(Value::is_null) {
                return Err(invalid(
                    "no key was deleted, because tgt is None; pass a target, or '*' for all",
                ));
            }
            arguments.target()?;
            Ok(RunnerWork::Keys { change: KeyChange::Delete, keys: Vec::new() })
        }
        Work::Control(control) => {
            Ok(RunnerWork::Control(Box::new(control::plan(control, &arguments)?)))
        }
        Work::ClearMine => {
            arguments.target()?;
            let function = arguments.text("clear_mine_func_flag")?;
            Ok(RunnerWork::ClearMine { minions: None, function })
        }
        Work::SendEvent => {
            let tag = arguments.text_or("tag", "")?;
            check_custom_tag(&tag).map_err(invalid)?;
            let data = Value::Object(arguments.map("data")?);
            check_event(&tag, &data).map_err(invalid)?;
            Ok(RunnerWork::SendEvent { tag, data: data.into() })
        }
        // Wrong arguments are refused now, not after the call has been claimed.
        Work::Http | Work::Sleep => OutsideCall::of(call).map(|_| RunnerWork::Start),
        Work::Read(_) | Work::ListFiles(_) | Work::ListModules => Ok(RunnerWork::Read),
        Work::ShowPillar
        | Work::ShowPillars
        | Work::ShowTop
        | Work::ReadPillarFiles(_)
        | Work::WritePillar
        | Work::GenerateKey
        | Work::AcceptNewKey => Err(invalid(format!(
            "{} cannot be an action or a step, or run asynchronously, because pillar data or a \
             private key would be stored; call it with `salt-run` or through the API, and wait for \
             the result",
            runner.name
        ))),
        Work::UpdateFiles => Ok(RunnerWork::UpdateFiles),
        Work::Orchestrate(_) => plan_orchestration(tables, call),
        Work::ShowOrchestration => OrchestrateCall::parse(call).map(|_| RunnerWork::Start),
        Work::Cloud(function) => cloud::plan(function, &arguments),
        Work::Stream => Err(invalid(
            "state.event is a stream, which has no result; use `salt-run state.event`, `saltern \
             event follow` or GET /v1/events",
        )),
    }
}

/// Returns the start of the orchestration that `call` asks for.
fn plan_orchestration(tables: &Tables, call: &RunnerCall) -> Result<RunnerWork, ApiError> {
    let start = OrchestrateCall::parse(call)?.into_start(tables);
    Ok(RunnerWork::Orchestrate(Box::new(start)))
}

impl Inner {
    fn services(&self) -> Result<&Services, ApiError> {
        self.services.get().ok_or_else(starting)
    }

    fn followers(&self) -> Result<&Followers, ApiError> {
        self.followers.get().map(Arc::as_ref).ok_or_else(starting)
    }
}

impl Reading<'_> {
    fn run(&self, read: Read) -> Result<RunnerResponse, ApiError> {
        Ok(match read {
            Read::Up | Read::Down | Read::Status | Read::Versions => self.presence(read)?,
            Read::Mine => self.mine()?,
            Read::Grains => self.grains()?.into(),
            Read::AllMine => self.all_mine()?.into(),
            Read::CompoundMatches => self.compound_matches()?.into(),
            Read::Members => self.members()?.into(),
            Read::Ring => self.ring().into(),
            Read::Configuration => self.configuration()?.into(),
            Read::RunnerDocumentation => documentation(|runner| !runner.is_wheel()).into(),
            Read::WheelDocumentation => documentation(Runner::is_wheel).into(),
            Read::Rules => self.rules()?.into(),
            Read::Environments => files::environments(self.tables, self.arguments)?.into(),
            Read::ActiveJobs => self.active_jobs()?,
            Read::Jobs => self.jobs()?,
            Read::NewestJobs => self.newest_jobs()?,
            Read::LastJob => self.last_job()?,
            Read::JobSuccess => self.job_success(self.jid()?)?.into(),
            Read::Job | Read::JobByJid | Read::Returns => self.job(self.jid()?, read)?,
            Read::Keys | Read::Fingerprints => self.matching_keys(read)?.into(),
            Read::PublicKeys => self.public_keys()?.into(),
            Read::KeysByState => self.keys_by_state()?,
            Read::MasterFingerprint => self.master_fingerprint()?.into(),
            Read::MasterKey => self.master_key()?.into(),
            Read::Clear(cache) => self.clear(cache)?.into(),
            Read::Arguments => self.arguments.all().into(),
            Read::Error => probes::error(self.arguments)?,
            Read::Metasyntactic => probes::metasyntactic(self.arguments)?.into(),
            Read::Print => Value::from("bar").into(),
        })
    }

    /// Returns the error for a caller whose targets do not include the minions of `subject`.
    fn out_of_scope(&self, subject: &str) -> ApiError {
        let message = format!(
            "{} is not allowed to read {subject}, because its targets are limited to {}; ask an \
             admin for wider targets",
            self.caller.actor.name, self.scope
        );
        ApiError::new(ApiErrorCode::Forbidden, message)
    }
}

impl ReadingRunners for ReadAccess {
    fn read(
        &self,
        call: RunnerCall,
        grant: Grant,
    ) -> futures::future::BoxFuture<'static, Result<Value, ApiError>> {
        let runners = self.runners.upgrade().map(Runners);
        let name = self.name;
        Box::pin(async move {
            let runners = runners.ok_or_else(starting)?;
            runners.read_value(&call, name, grant).await
        })
    }

    fn read_for_pillar(
        &self,
        call: RunnerCall,
    ) -> futures::future::BoxFuture<'static, Result<Value, ApiError>> {
        let runners = self.runners.upgrade().map(Runners);
        let name = self.name;
        Box::pin(async move {
            let runners = runners.ok_or_else(starting)?;
            runners.refuse_pillar_target(&call, name).await?;
            runners.read_value(&call, name, Grant::viewer()).await
        })
    }
}

/// Runs `doc.runner` or `doc.wheel`, which describe the functions that pass `is_wanted`, by name.
fn documentation(is_wanted: fn(&Runner) -> bool) -> Value {
    let wanted = RUNNERS.iter().filter(|runner| is_wanted(runner));
    wanted.map(|runner| (runner.name, runner.documentation())).collect()
}

/// Returns the arguments of `call`. Fails unless they fit a built-in function.
fn arguments_of(call: &RunnerCall) -> Result<Arguments, ApiError> {
    match classify(call).map_err(invalid)? {
        Callee::Builtin(runner, bound) => Ok(Arguments::new(runner, bound)),
        Callee::Python => Err(invalid(format!("{:.128} is not built in", call.function))),
    }
}

fn invalid(message: impl ToString) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message.to_string())
}

fn starting() -> ApiError {
    ApiError::new(
        ApiErrorCode::Busy,
        "this master is starting or stopping, and cannot run the function; try again",
    )
}
