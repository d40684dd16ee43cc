//! Runs the runners that are not built in: those in the directory `_runners` of the environment
//! `base` and, with `salt_bridge`, Salt's own.
//!
//! Each call gets a new Python process, so it sees the tree's current modules and nothing from an
//! earlier call. The process has the master's privileges, which is why it needs
//! `pillar_host_access`. It can call the reading runners, and open jobs for its caller.
//!
//! Python returners use the same kind of process, through [`PythonSession`].

use super::python_jobs::{JOBS_FUNCTION, RunnerJobs};
use super::{Runners, invalid};
use saltern_api_types::ApiError;
use saltern_bridge::{Bridge, HostFunctions, Peer, PeerCallError, Provider, Request, Settings};
use saltern_config::pillar::PillarConfig;
use saltern_model::access::Grant;
use saltern_repository::View;
use saltern_sls::data::{from_json, map_of, to_json};
use saltern_sls::master_calls::{InnerCall, RUNNER_FUNCTIONS};
use saltern_sls::{BASE, Minion, Tree};
use saltern_system::panic;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{REFUSED, RUNNERS, SALT_CMD};
use saltern_wire::value::MASK;
use saltern_wire::{JobId, Map, Value};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The directories of the tree from which Python on a master loads modules.
pub(super) const MODULE_DIRS: [&str; 4] = ["_runners/", "_returners/", "_modules/", "_utils/"];

/// The master, as one Python runner sees it.
struct Master {
    runners: Runners,
    runtime: Handle,
    function: String,
    grant: Grant,
    base: BaseTree,
    modules: Vec<(String, String)>,
    /// The token that is cancelled when the caller stops waiting.
    abandoned: CancellationToken,
    /// The secrets that the Python code was given, which must not reach the log.
    secrets: Vec<String>,
    /// The built-in execution functions, for a process without Salt.
    functions: HostFunctions,
    /// The jobs of a runner. A returner can open none.
    jobs: Option<RefCell<RunnerJobs>>,
    /// The time that the runner has spent waiting for its jobs.
    waited: Cell<Duration>,
}

/// The current revision of `base`, or `None` if there is no such environment.
struct BaseTree(Option<View>);

/// A Python process with the state tree's modules. It starts at the first request,
/// and is killed when this value is dropped.
pub(crate) struct PythonSession {
    master: Master,
    bridge: Bridge,
    /// The options in the process, with no grains and no pillar.
    minion: Minion,
    /// The revision of `base` from which the modules come.
    commit: Option<ObjectId>,
}

/// Fails unless `config` lets this master run the Python runner `call`.
pub(super) fn check_enabled(config: &PillarConfig, call: &RunnerCall) -> Result<(), ApiError> {
    if config.host_access {
        return Ok(());
    }
    if call.function == SALT_CMD {
        return Err(invalid(
            "'salt.cmd' is not available; name a minion that runs its functions with `saltern \
             config set orchestration_minion ID`, or set `pillar_host_access` on all masters",
        ));
    }
    Err(invalid(format!(
        "'{}' is not available; run `salt-run --help` to list the supported runners, or set \
         `pillar_host_access` on all masters to run Python runners",
        call.function
    )))
}

/// Runs `call`, whose id is `jid`, in a new Python process. That is killed after `timeout` or when
/// this future is dropped. `grant` limits what the runner can read through other runners.
///
/// Fails if Python runners are disabled, there is no such runner, or the runner fails.
pub(super) async fn run(
    runners: &Runners,
    jid: JobId,
    call: &RunnerCall,
    grant: &Grant,
    timeout: Duration,
) -> Result<Value, String> {
    let services = runners.0.services().map_err(|error| error.message)?;
    check_enabled(&services.config, call).map_err(|error| error.message)?;

    let name = call.function.clone();
    let mut session =
        PythonSession::open(runners, name, grant.clone(), Map::new(), timeout).await?;
    session.master.jobs = Some(RefCell::new(RunnerJobs::new(runners.clone(), jid)));
    let _stop = session.stop_on_drop();

    let call = call.clone();
    let work = move || {
        let built_in = RUNNERS.iter().map(|runner| runner.name);
        session.request(&Request::Runner {
            function: &call.function,
            arguments: &call.arguments,
            keywords: &call.keywords,
            of_master: built_in.chain(REFUSED.iter().map(|(name, _)| *name)).collect(),
        })
    };
    panic::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Returns the current revision of the environment `base`, if there is one.
fn base_commit(runners: &Runners) -> Option<ObjectId> {
    let base = runners.0.replica.tables().environment(TreeKind::Files, &Environment::base());
    base.map(|record| record.current.commit)
}

impl PythonSession {
    /// Prepares a process for code that is called `name` in messages. `grant` limits what the code
    /// can read through runners, `extra_options` are added to Salt's options, and `timeout` limits
    /// each request. The caller must have checked that this master runs Python.
    ///
    /// Fails if the state tree cannot be read.
    pub(crate) async fn open(
        runners: &Runners,
        name: String,
        grant: Grant,
        extra_options: Map,
        timeout: Duration,
    ) -> Result<Self, String> {
        let services = runners.0.services().map_err(|error| error.message)?;
        let files = services.files.clone();
        let commit = base_commit(runners);
        if let Some(commit) = commit {
            files.require(TreeKind::Files, commit).await.map_err(|error| error.to_string())?;
        }

        // Runners pass these defaults on to Salt's clients.
        let config = &services.config.bridge;
        let mut options = Map::new();
        options.insert("conf_file".into(), "/etc/salt/master".into());
        options.insert("timeout".into(), 5.into());
        if !config.enabled {
            options.insert("__role".into(), "master".into());
        }
        options.extend(config.options.clone());
        options.extend(extra_options);
        options.insert("id".into(), saltern_wire::id::MASTER_ID.into());
        let minion = Minion {
            grains: map_of::<&str>([]),
            pillar: map_of::<&str>([]),
            options: from_json(&options.into(), false),
        };

        let settings = Settings {
            python: config.python.clone(),
            timeout_seconds: timeout.as_secs().min(config.timeout_seconds),
            memory_mib: config.memory_mib,
        };
        let clock = Arc::clone(&runners.0.io.clock);
        let bridge = Bridge::new(Provider::select(config.enabled), settings, clock);

        // Find the tree's modules.
        let pillars = services.pillar.clone();
        let runners = runners.clone();
        let runtime = Handle::current();
        let work = move || -> Result<Self, String> {
            let host = pillars.reactions().python_host(grant.clone()).map_err(|error| error.0)?;
            let open = |commit| View::open(Arc::clone(files.repository(TreeKind::Files)), commit);
            let mut master = Master {
                runners,
                runtime,
                function: name,
                grant,
                base: BaseTree(commit.map(open).transpose().map_err(|error| error.to_string())?),
                modules: Vec::new(),
                abandoned: CancellationToken::new(),
                secrets: Vec::new(),
                functions: HostFunctions::new(host, minion.clone()),
                jobs: None,
                waited: Cell::default(),
            };
            master.modules = master.find_modules().map_err(|error| error.to_string())?;
            Ok(Self { master, bridge, minion, commit })
        };
        panic::spawn_blocking(work).await.map_err(|error| error.to_string())?
    }

    /// Keeps `secrets` out of the messages that the Python code logs.
    pub(crate) fn masking(mut self, secrets: Vec<String>) -> Self {
        self.master.secrets = secrets;
        self
    }

    /// Returns a guard whose drop ends the request in progress, and all later ones.
    pub(crate) fn stop_on_drop(&self) -> DropGuard {
        self.master.abandoned.clone().drop_guard()
    }

    /// Returns whether the modules are those of the state tree's current revision.
    pub(crate) fn is_current(&self) -> bool {
        self.commit == base_commit(&self.master.runners)
    }

    /// Runs `request` in Python. Blocks until it has ended.
    ///
    /// Fails if Python does not start or does not answer, or if Salt raises an exception.
    pub(crate) fn request(&mut self, request: &Request<'_>) -> Result<Value, String> {
        self.bridge.request(&self.minion, request, &self.master).map_err(|error| error.to_string())
    }
}

impl Master {
    /// Answers a `request` of `LocalClient`, with the JSON text of a result.
    fn serve_client(&self, jobs: &mut RunnerJobs, request: &Value) -> Result<Value, PeerCallError> {
        let clock = &self.runners.0.io.clock;
        let began = clock.monotonic();
        let result =
            self.runtime.block_on(self.abandoned.run_until_cancelled(jobs.handle(request)));
        self.waited.set(self.waited.get() + clock.monotonic().saturating_sub(began));

        let result =
            result.ok_or_else(|| PeerCallError::Failed("the runner was stopped".into()))?;
        Ok(json!(result.map_err(|error| (error.code, error.message))).to_string().into())
    }

    /// Returns the environment and the path of each file that Salt's loaders need.
    fn find_modules(&self) -> io::Result<Vec<(String, String)>> {
        let is_module = |path: &String| {
            MODULE_DIRS.iter().any(|dir| path.starts_with(dir))
                && !path.ends_with('/')
                && !path.contains("__pycache__")
        };
        let paths = self.base.list(BASE)?.into_iter().filter(is_module);
        Ok(paths.map(|path| (BASE.to_owned(), path)).collect())
    }
}

impl Peer for Master {
    fn tree(&self) -> &dyn Tree {
        &self.base
    }

    fn log(&self, level: &str, message: &str) {
        let mask = |text: String, secret: &String| text.replace(secret, MASK);
        let message = self.secrets.iter().fold(message.to_owned(), mask);
        let runner = self.function.as_str();
        tracing::warn!(runner, severity = level, says = message, "log message from a runner");
    }

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.modules
    }

    fn has_function(&self, function: &str) -> bool {
        self.functions.has(function)
    }

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        let function = call.function.as_str();
        if function == JOBS_FUNCTION
            && let (Some(jobs), [request]) = (&self.jobs, call.arguments.as_slice())
        {
            return self.serve_client(&mut jobs.borrow_mut(), request);
        }
        if !self.functions.has(function) {
            return Err(PeerCallError::Unavailable(format!(
                "Python code on a master cannot call {function}, which needs a minion; run it in a \
                 job instead"
            )));
        }
        if !RUNNER_FUNCTIONS.contains(&function) && function != "mine.get" {
            return self.functions.call(call).map(|value| to_json(&value));
        }

        let inner = InnerCall::of(call.clone());
        let inner = inner.map_err(|error| PeerCallError::Failed(error.to_string()))?;
        let read = self.runners.read_value(&inner.call, &self.function, self.grant.clone());
        let value = self.runtime.block_on(read);
        value.map(|value| inner.wrap(value)).map_err(|error| PeerCallError::Failed(error.message))
    }

    fn time_waited(&self) -> Duration {
        self.waited.get()
    }

    fn is_stopped(&self) -> bool {
        self.abandoned.is_cancelled()
    }
}

impl Tree for BaseTree {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let view = self.0.as_ref().filter(|_| environment == BASE);
        view.map_or(Ok(None), |view| view.read(path).map_err(io::Error::other))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let Some(view) = self.0.as_ref().filter(|_| environment == BASE) else {
            return Ok(Vec::new());
        };

        let listing = view.list_uncached().map_err(io::Error::other)?.into_iter();
        let mut paths: Vec<String> = listing
            .map(|(path, entry)| if entry.kind.is_file() { path } else { path + "/" })
            .collect();
        paths.sort();
        Ok(paths)
    }
}
