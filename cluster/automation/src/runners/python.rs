//! Runs the runners that are not built in with stock Salt: Salt's own, and those in the directory
//! `_runners` of the environment `base`.
//!
//! Each call gets a new Python process, so it sees the tree's current modules and nothing from an
//! earlier call. The process has the master's privileges, which is why it needs
//! `pillar_host_access`. It can call the reading runners, but cannot open jobs.
//!
//! Python returners use the same kind of process, through [`PythonSession`].

use super::{Runners, invalid};
use saltern_api_types::ApiError;
use saltern_bridge::{Bridge, Peer, PeerCallError, Request, Settings};
use saltern_config::pillar::PillarConfig;
use saltern_model::access::Grant;
use saltern_repository::View;
use saltern_sls::data::{from_json, map_of};
use saltern_sls::{BASE, Minion, Tree};
use saltern_system::panic;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::runner::catalog::{REFUSED, RUNNERS, SALT_CMD};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::value::MASK;
use saltern_wire::{Map, Value};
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
    /// The current revision of `base`, or `None` if there is no such environment.
    view: Option<View>,
    modules: Vec<(String, String)>,
    /// The token that is cancelled when the caller stops waiting.
    abandoned: CancellationToken,
    /// The secrets that the Python code was given, which must not reach the log.
    secrets: Vec<String>,
}

/// A Python process with stock Salt and the state tree's modules. It starts at the first request,
/// and is killed when this value is dropped.
pub(crate) struct PythonSession {
    master: Master,
    bridge: Bridge,
    /// Salt's options in the process.
    options: Value,
    /// The revision of `base` from which the modules come.
    commit: Option<ObjectId>,
}

pub(super) fn is_enabled(config: &PillarConfig) -> bool {
    config.bridge.enabled && config.host_access
}

/// Fails unless `config` lets this master run the Python runner `call`.
pub(super) fn check_enabled(config: &PillarConfig, call: &RunnerCall) -> Result<(), ApiError> {
    if is_enabled(config) {
        return Ok(());
    }
    if call.function == SALT_CMD {
        return Err(invalid(
            "'salt.cmd' is not available; name a minion that runs its functions with `saltern \
             config set orchestration_minion ID`, or set `salt_bridge` and `pillar_host_access` on \
             all masters",
        ));
    }
    Err(invalid(format!(
        "'{}' is not available; run `salt-run --help` to list the supported runners, or set \
         `salt_bridge` and `pillar_host_access` on all masters to run Python runners",
        call.function
    )))
}

/// Runs `call` in a new Python process, which is killed after `timeout` or when this future is
/// dropped. `grant` limits what the runner can read through other runners.
///
/// Fails if Python runners are disabled, Salt has no such runner, or the runner fails.
pub(super) async fn run(
    runners: &Runners,
    call: &RunnerCall,
    grant: &Grant,
    timeout: Duration,
) -> Result<Value, String> {
    let services = runners.0.services().map_err(|error| error.message)?;
    check_enabled(&services.config, call).map_err(|error| error.message)?;

    let name = call.function.clone();
    let mut session =
        PythonSession::open(runners, name, grant.clone(), Map::new(), timeout).await?;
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

        // Find the tree's modules.
        let mut master = Master {
            runners: runners.clone(),
            runtime: Handle::current(),
            function: name,
            grant,
            view: None,
            modules: Vec::new(),
            abandoned: CancellationToken::new(),
            secrets: Vec::new(),
        };
        let work = move || -> Result<Master, String> {
            let open = |commit| View::open(Arc::clone(files.repository(TreeKind::Files)), commit);
            master.view = commit.map(open).transpose().map_err(|error| error.to_string())?;
            master.modules = master.find_modules().map_err(|error| error.to_string())?;
            Ok(master)
        };
        let master = panic::spawn_blocking(work).await.map_err(|error| error.to_string())??;

        let config = &services.config.bridge;
        let settings = Settings {
            python: config.python.clone(),
            timeout_seconds: timeout.as_secs().min(config.timeout_seconds),
            memory_mib: config.memory_mib,
        };
        let mut options = config.options.clone();
        options.extend(extra_options);
        options.insert("id".into(), saltern_wire::id::MASTER_ID.into());

        let bridge = Bridge::new(settings, Arc::clone(&runners.0.io.clock));
        Ok(Self { master, bridge, options: options.into(), commit })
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

    /// Runs `request` in stock Salt. Blocks until it has ended.
    ///
    /// Fails if Python does not start or does not answer, or if Salt raises an exception.
    pub(crate) fn request(&mut self, request: &Request<'_>) -> Result<Value, String> {
        let minion = Minion {
            grains: map_of::<&str>([]),
            pillar: map_of::<&str>([]),
            options: from_json(&self.options, false),
        };
        self.bridge.request(&minion, request, &self.master).map_err(|error| error.to_string())
    }
}

impl Master {
    /// Returns the environment and the path of each file that Salt's loaders need.
    fn find_modules(&self) -> io::Result<Vec<(String, String)>> {
        let is_module = |path: &String| {
            MODULE_DIRS.iter().any(|dir| path.starts_with(dir))
                && !path.ends_with('/')
                && !path.contains("__pycache__")
        };
        let paths = self.list(BASE)?.into_iter().filter(is_module);
        Ok(paths.map(|path| (BASE.to_owned(), path)).collect())
    }
}

impl Peer for Master {
    fn tree(&self) -> &dyn Tree {
        self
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

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        let (client, function, arguments) = match (call.function.as_str(), &call.arguments[..]) {
            ("saltutil.runner", [Value::String(name), rest @ ..]) => (Client::Runner, name, rest),
            ("saltutil.wheel", [Value::String(name), rest @ ..]) => (Client::Wheel, name, rest),
            ("mine.get", all) => (Client::Runner, &call.function, all),
            (other, _) => {
                return Err(PeerCallError::Unavailable(format!(
                    "a Python runner cannot call {other}, which needs a minion; use a `local` \
                     reaction instead"
                )));
            }
        };

        let call = RunnerCall {
            client,
            function: function.clone(),
            arguments: arguments.to_vec(),
            keywords: call.keywords.clone(),
        };
        let read = self.runners.read_value(&call, &self.function, self.grant.clone());
        self.runtime.block_on(read).map_err(|error| PeerCallError::Failed(error.message))
    }

    fn is_stopped(&self) -> bool {
        self.abandoned.is_cancelled()
    }
}

impl Tree for Master {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let view = self.view.as_ref().filter(|_| environment == BASE);
        view.map_or(Ok(None), |view| view.read(path).map_err(io::Error::other))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let Some(view) = self.view.as_ref().filter(|_| environment == BASE) else {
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
