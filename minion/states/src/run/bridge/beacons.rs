//! Runs the beacons that are not built in: those in the state tree's `_beacons`, and Salt's own.
//!
//! All of them share one Python process, which keeps running between their checks. That process
//! gets a copy of the tree's custom modules and of the pillar, so a check needs no master. The copy
//! is renewed in the background on request, and after a state run or a change of the grains.
//!
//! The modules are also saved in the data directory. A minion that starts while it is cut off uses
//! those, with an empty pillar, until it reaches a master.

use super::SaltCallbacks;
use crate::run::STACK_BYTES;
use crate::run::engine::{Engine, RunContext, RunLocation, failed};
use crate::run::lock::is_state_run_in_progress;
use crate::settings::StateSettings;
use saltern_bridge::{
    BeaconAction, Bridge, BridgeError, ExactReturn, Peer, PeerCallError, Request,
};
use saltern_modules::beacons::{self, BeaconConfig};
use saltern_modules::dir::RUN_LOCK_FILE;
use saltern_modules::{Context, FunctionError, Invocation};
use saltern_sls::data::from_json;
use saltern_sls::{Minion, Renderer, Tree};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::{Decoder, Map, Value};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

/// The name of the file in the data directory that holds the copy of the custom modules.
const MODULES_FILE: &str = "beacon-modules";

/// The maximum size of that file, in bytes. Its content is held in memory.
const MODULES_BYTES_MAX: u64 = 32 << 20;

/// The time limit of one check, in seconds. The other Python beacons wait meanwhile.
const CHECK_SECONDS_MAX: u64 = 30;

/// The time after which a failed download of the modules and the pillar is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The Python process of a minion's beacons. Its methods block, and need a thread with a stack of
/// [`STACK_BYTES`].
pub struct SaltBeacons {
    settings: StateSettings,
    location: RunLocation,
    /// The Python process. `None` before the first check, and after the modules have changed.
    bridge: Option<Bridge>,
    /// The modules and the minion's data that the checks use, or the reason why there are none.
    inputs: Result<Inputs, String>,
    /// The latest download, if there has been one.
    download: Option<Download>,
}

/// One check of a Python beacon.
pub struct SaltBeaconCheck {
    /// The minion's ID, current grains and clock.
    pub context: Context,
    /// The beacon's name.
    pub name: String,
    /// The beacon's configuration.
    pub config: Arc<BeaconConfig>,
    /// The monotonic time at which the beacon was configured. Its module may be new, so the check
    /// waits for a download that has started since then.
    pub configured_at: Duration,
    /// The number of times that a reload has been requested. Each change causes a download.
    pub reload_count: u64,
}

/// The reason why a check of a Python beacon has failed. Its text may contain secrets.
#[derive(Debug, thiserror::Error)]
pub enum SaltBeaconError {
    /// The minion has no copy of the custom modules, for this reason.
    #[error("{0}")]
    NoModules(String),
    /// Python was stopped after this number of seconds.
    #[error(
        "the check did not finish within {0} s, so Python was stopped; make the beacon's module \
         return sooner"
    )]
    TimedOut(u64),
    /// The module has failed, or the Python process has.
    #[error(transparent)]
    Bridge(BridgeError),
}

/// Everything that Python needs in order to run beacons.
struct Inputs {
    modules: Arc<Modules>,
    minion: Minion,
}

/// A copy of the custom modules of a state tree.
#[derive(PartialEq, Serialize, Deserialize)]
struct Modules {
    /// The names of the tree's environments.
    environments: Vec<String>,
    /// The environment and the path of each module's file.
    files: Vec<(String, String)>,
    /// The content of each file, by environment and path.
    contents: BTreeMap<(String, String), Vec<u8>>,
}

/// One attempt to get the current [`Inputs`] from the masters.
struct Download {
    /// The monotonic time of the start.
    started_at: Duration,
    /// The circumstances at the start. The download is out of date once they have changed.
    version: Version,
    /// The thread that downloads, until its result has been taken.
    thread: Option<JoinHandle<Result<Inputs, String>>>,
    has_failed: bool,
}

/// The values that change when the modules, the pillar or the grains may have changed.
#[derive(PartialEq)]
struct Version {
    reload_count: u64,
    grains: Arc<Map>,
    /// The time at which the last state run ended, if there has been one.
    last_state_run: Option<SystemTime>,
}

/// The handler for the callbacks that Python makes during a check. It serves the custom modules
/// from the copy.
struct BeaconCallbacks<'a> {
    callbacks: SaltCallbacks<'a>,
    tree: TreeWithModules,
}

/// A state tree whose custom modules and list of environments come from a copy.
struct TreeWithModules {
    modules: Arc<Modules>,
    files: Arc<dyn Tree>,
}

impl Engine {
    /// Checks the configuration of the beacon `name`. A Python beacon is checked by its module in
    /// the current state tree.
    ///
    /// Fails if the configuration is invalid, or if the beacon's module cannot be loaded.
    pub fn validate_beacon(&self, name: &str, config: &Value) -> Result<(), FunctionError> {
        self.run_context.validate_beacon(name, config)
    }

    /// Returns the sorted names of the beacons that this minion can run.
    ///
    /// Fails if the Python beacons cannot be listed.
    pub fn available_beacons(&self) -> Result<Vec<String>, FunctionError> {
        self.run_context.available_beacons()
    }
}

impl RunContext {
    /// Implements [`Engine::validate_beacon`].
    pub(in crate::run) fn validate_beacon(
        &self,
        name: &str,
        config: &Value,
    ) -> Result<(), FunctionError> {
        let config = beacons::parse(name, config).map_err(|error| failed(error.to_string()))?;
        if config.is_built_in() {
            return Ok(());
        }
        if !self.python_may_have(|own| own.may_provide_beacon(&config.module)) {
            return Err(failed(config.needs_bridge(name)));
        }

        let response = self.request_salt(&request(BeaconAction::Validate, name, &config));
        response.map(drop).map_err(|error| failed(format!("invalid beacon {name:?}: {error}")))
    }

    /// Implements [`Engine::available_beacons`].
    pub(in crate::run) fn available_beacons(&self) -> Result<Vec<String>, FunctionError> {
        let mut names: Vec<String> = beacons::available().into_iter().map(Into::into).collect();
        if self.python_may_have(|own| own.has_modules_in("_beacons")) {
            let response = self.request_salt(&Request::ListBeacons)?;
            names.extend(serde_json::from_value::<Vec<String>>(response).map_err(failed)?);
        }

        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Gets the custom modules and the pillar from the masters, and saves the modules.
    fn download_beacon_inputs(&self) -> Result<Inputs, FunctionError> {
        let tree = self.files();
        let files = self.custom_python()?.files.clone();
        let mut contents = BTreeMap::new();
        for (environment, path) in &files {
            let bytes = tree.read(environment, path).map_err(failed)?.unwrap_or_default();
            contents.insert((environment.clone(), path.clone()), bytes);
        }
        let modules = Modules { environments: tree.environments(), files, contents };

        let path = self.bridged.data_dir.join(MODULES_FILE);
        let encoded = rmp_serde::to_vec_named(&modules).map_err(failed)?;
        let saved = SystemDisk.read(&path, MODULES_BYTES_MAX).ok().flatten();
        if saved.as_ref() != Some(&encoded)
            && let Err(error) = SystemDisk.replace(&path, &encoded)
        {
            tracing::warn!(
                %error,
                "cannot save the Python modules of beacons, which the minion needs if it starts \
                 without a master; check that the data directory is writable"
            );
        }

        let minion = self.renderer()?.minion().clone();
        self.save_secrets()?;
        Ok(Inputs { modules: Arc::new(modules), minion })
    }

    /// Returns the saved modules with an empty pillar, or `None` if none can be read.
    fn saved_beacon_inputs(&self) -> Option<Inputs> {
        let path = self.bridged.data_dir.join(MODULES_FILE);
        let encoded = SystemDisk.read(&path, MODULES_BYTES_MAX).ok()??;
        let modules: Modules = Decoder::RECORD.msgpack(&encoded).ok()?;

        let keep_key_order = false;
        let [grains, pillar, options] =
            [&**self.template_data.grains.borrow(), &Map::new(), &*self.template_data.options()]
                .map(|map| from_json(&map.clone().into(), keep_key_order));
        Some(Inputs { modules: Arc::new(modules), minion: Minion { grains, pillar, options } })
    }
}

impl SaltBeacons {
    /// Prepares to run beacons at `location`. Python starts at the first check.
    pub fn new(mut settings: StateSettings, location: RunLocation) -> Self {
        let timeout_seconds = &mut settings.salt.process.timeout_seconds;
        *timeout_seconds = CHECK_SECONDS_MAX.min(*timeout_seconds);

        let inputs = Err("the beacon's module has not been downloaded yet".into());
        Self { settings, location, bridge: None, inputs, download: None }
    }

    /// Runs one check of a beacon, and returns the data of its events. Secrets are not masked.
    ///
    /// Fails if the module is unavailable, rejects the configuration, raises an exception or takes
    /// too long. If Python has ended or was killed, the next check starts it again.
    pub fn check(&mut self, check: &SaltBeaconCheck) -> Result<Vec<Value>, SaltBeaconError> {
        self.update_inputs(check);
        let is_beacon = |(_, path): &(String, String)| path.starts_with("_beacons/");
        let has_none = |inputs: &Inputs| !inputs.modules.files.iter().any(is_beacon);
        if !self.settings.salt.bridge && self.inputs.as_ref().is_ok_and(has_none) {
            return Err(SaltBeaconError::NoModules(check.config.needs_bridge(&check.name)));
        }

        let request = request(BeaconAction::Check, &check.name, &check.config);
        let response = self.send(&check.context, &request)?;
        Ok(serde_json::from_value(response).unwrap_or_default())
    }

    /// Lets the beacon `name` release its resources, because it is being paused or removed.
    pub fn close(&mut self, context: &Context, name: &str, config: &BeaconConfig) {
        if self.bridge.as_ref().is_some_and(Bridge::is_warm)
            && let Err(error) = self.send(context, &request(BeaconAction::Close, name, config))
        {
            let error = crate::KnownSecrets::load(&self.location.data_dir).mask(&error.to_string());
            tracing::warn!(beacon = name, error, "cannot close a beacon; check its Python module");
        }
    }

    /// Sends `request` to the Python process, and starts that process if necessary.
    fn send(&mut self, context: &Context, request: &Request<'_>) -> Result<Value, SaltBeaconError> {
        let engine = self.engine(context);
        let inputs =
            self.inputs.as_ref().map_err(|reason| SaltBeaconError::NoModules(reason.clone()))?;
        let run_context = &*engine.run_context;

        // The built-in functions that a beacon calls see the same copy of the pillar.
        let renderer =
            Renderer::new(run_context.files(), run_context.templates.clone(), &inputs.minion);
        run_context.template_data.renderer.replace(Some(renderer));

        // A function that Python calls may add to the engine's own index, so it must not be lent.
        let empty_index = RefCell::default();
        let callbacks = BeaconCallbacks {
            tree: TreeWithModules { modules: inputs.modules.clone(), files: run_context.files() },
            callbacks: SaltCallbacks {
                run_context,
                files: run_context.files(),
                custom_python: RefCell::borrow(&empty_index),
            },
        };

        let settings = &self.settings.salt.process;
        let new_bridge = || self.settings.salt.new_bridge(context.clock.clone());
        let bridge = self.bridge.get_or_insert_with(new_bridge);
        let deadline = context.clock.monotonic() + Duration::from_secs(settings.timeout_seconds);
        match bridge.request(&inputs.minion, request, &callbacks) {
            // The bridge's own message advises a setting that cannot raise this limit.
            Err(BridgeError::Process(_)) if context.clock.monotonic() > deadline => {
                Err(SaltBeaconError::TimedOut(settings.timeout_seconds))
            }
            result => result.map_err(SaltBeaconError::Bridge),
        }
    }

    /// Starts a download if the inputs are out of date, and takes the result of a finished one.
    /// Waits for the masters only if the beacon of `check` is newer than the last download.
    fn update_inputs(&mut self, check: &SaltBeaconCheck) {
        let data_dir = &self.location.data_dir;
        let run_lock = data_dir.join(RUN_LOCK_FILE).metadata();
        let version = Version {
            reload_count: check.reload_count,
            grains: check.context.grains.clone(),
            last_state_run: run_lock.and_then(|file| file.modified()).ok(),
        };

        let now = check.context.clock.monotonic();
        let latest = self.download.as_ref();
        let must_wait = latest.is_none_or(|download| download.started_at < check.configured_at);
        let is_due = latest.is_some_and(|download| {
            let is_retry_due = download.has_failed && now >= download.started_at + RETRY_DELAY;
            download.thread.is_none() && (is_retry_due || download.version != version)
        });
        if must_wait || (is_due && !is_state_run_in_progress(data_dir)) {
            let thread = self.start_download(&check.context).ok();
            let has_failed = thread.is_none();
            self.download = Some(Download { started_at: now, version, thread, has_failed });
        }

        let Some(download) = &mut self.download else { return };
        let Some(thread) = download.thread.take_if(|thread| must_wait || thread.is_finished())
        else {
            return;
        };
        let result = thread.join().unwrap_or_else(|_| Err("the download has panicked".into()));
        download.has_failed = result.is_err();
        self.handle_download(&check.context, result);
    }

    /// Starts a thread that gets the current inputs.
    fn start_download(&self, context: &Context) -> io::Result<JoinHandle<Result<Inputs, String>>> {
        let context = context.clone();
        let settings = self.settings.clone();
        let location = self.location.clone();
        let thread = std::thread::Builder::new().name("states".into()).stack_size(STACK_BYTES);
        thread.spawn(move || {
            let engine = Engine::at(context, settings, location);
            let inputs = engine.run_context.download_beacon_inputs();
            inputs.map_err(|error| engine.run_context.secrets.mask(&error.to_string()))
        })
    }

    /// Replaces the inputs with the result of a download. After a failure, the previous inputs
    /// remain in use, or else the saved modules.
    fn handle_download(&mut self, context: &Context, result: Result<Inputs, String>) {
        match result {
            Ok(inputs) => {
                // Python copies the modules when it starts.
                if self.inputs.as_ref().is_ok_and(|old| old.modules != inputs.modules) {
                    self.bridge = None;
                }
                self.inputs = Ok(inputs);
            }
            Err(error) => {
                tracing::warn!(
                    error,
                    "cannot get the current modules and pillar for Python beacons, so they use \
                     what the minion already has; check the connection to the masters and the \
                     pillar"
                );
                if self.inputs.is_err() {
                    let saved = self.engine(context).run_context.saved_beacon_inputs();
                    self.inputs = saved.ok_or_else(|| {
                        format!("cannot get the beacon's module from the masters: {error}")
                    });
                }
            }
        }
    }

    fn engine(&self, context: &Context) -> Engine {
        Engine::at(context.clone(), self.settings.clone(), self.location.clone())
    }
}

impl Peer for BeaconCallbacks<'_> {
    fn tree(&self) -> &dyn Tree {
        &self.tree
    }

    fn log(&self, level: &str, message: &str) {
        self.callbacks.log(level, message);
    }

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.tree.modules.files
    }

    fn call_exact(&self, call: &Invocation) -> Result<ExactReturn, PeerCallError> {
        self.callbacks.call_exact(call)
    }

    fn has_function(&self, function: &str) -> bool {
        self.callbacks.has_function(function)
    }

    fn is_local(&self) -> bool {
        true
    }
}

impl Tree for TreeWithModules {
    fn environments(&self) -> Vec<String> {
        self.modules.environments.clone()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        match self.modules.contents.get(&(environment.to_owned(), path.to_owned())) {
            Some(bytes) => Ok(Some(bytes.clone())),
            None => self.files.read(environment, path),
        }
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        self.files.list(environment)
    }
}

/// Builds the request that performs `action` on the beacon `name`.
fn request<'a>(action: BeaconAction, name: &'a str, config: &'a BeaconConfig) -> Request<'a> {
    Request::Beacon { action, name, module: &config.module, options: &config.options }
}
