//! The minion's end of the bridge to stock Salt.
//!
//! Functions and states that Saltern does not implement are forwarded to a Python process that runs
//! stock Salt. While that process works, it calls back into the current run to get files and to run
//! built-in functions.
//!
//! **Invariants.** No Python process starts unless `salt_bridge: true` is set. Salt sees only the
//! files, grains and pillar of the current run. Custom modules are loaded only from `base` and from
//! the environments that the run uses, so permission to push to any other environment does not
//! allow running code on a host.

mod beacons;
mod state;
mod sync;

pub use beacons::{SaltBeaconCheck, SaltBeaconError, SaltBeacons};

use super::engine::{RunContext, failed};
use saltern_bridge::{Bridge, CustomModules, Peer, PeerCallError, Request, needs_daemons};
use saltern_modules::{
    self as modules, FunctionError, FunctionOutput, FunctionResult, Invocation, Tree as _,
};
use saltern_sls::{BASE, Host, Minion, Tree};
use saltern_wire::Value;
use std::cell::{Ref, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The state of the bridge to stock Salt during one function call.
#[derive(Default)]
pub(super) struct BridgeState {
    data_dir: PathBuf,
    /// The connection to the Salt process. `None` before the first request, during a request, and
    /// after new custom modules have been found.
    bridge: RefCell<Option<Bridge>>,
    /// The custom Python modules (`_modules`, `_states` and so on) found in the file tree.
    custom_python: RefCell<CustomModules>,
    /// The environments that have already been searched for custom Python modules.
    searched_environments: RefCell<Vec<String>>,
    progress: RefCell<state::Progress>,
}

/// The handler for the callbacks that the Salt process makes during one request.
struct SaltCallbacks<'a> {
    run_context: &'a RunContext,
    files: Arc<dyn Tree>,
    custom_python: Ref<'a, CustomModules>,
}

impl BridgeState {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, ..Self::default() }
    }
}

impl RunContext {
    /// Runs a function for a template, a condition or a slot, if the tree's `_modules` defines it.
    /// Such a custom function takes precedence over a built-in function of the same name.
    ///
    /// Returns `None` if there is no such custom function. The inner result is an error if the
    /// function fails or the bridge to stock Salt is disabled.
    pub(super) fn call_custom_function(
        &self,
        call: &Invocation,
    ) -> Option<Result<FunctionOutput, saltern_sls::Error>> {
        let definition = self.custom_python().ok()?.functions.get(&call.function)?.clone();
        Some(match self.call_salt(call) {
            Some(result) => result.map_err(saltern_sls::Error::other),
            None if self.settings.salt.bridge => Err(definition.error(
                "a custom module cannot replace this function, which needs Salt's own daemons; \
                 rename the module",
            )),
            None => {
                Err(definition.needs_bridge("the state tree's custom version of this function"))
            }
        })
    }

    /// Returns whether states of `module` may react to `watch` through Python code.
    ///
    /// This is true for every module that is not built in, because stock Salt must load a module to
    /// find out whether it has a `mod_watch`. For a built-in module, it is true only if the file
    /// tree defines a custom `mod_watch`.
    pub(super) fn may_react(&self, module: &str) -> bool {
        !modules::all_states().any(|state| state.name.split('.').next() == Some(module))
            || self
                .custom_python()
                .is_ok_and(|own| own.states.contains_key(&format!("{module}.mod_watch")))
    }

    /// Returns the custom Python modules in `base` and in the environments of this run, loading
    /// them on first use.
    pub(super) fn custom_python(&self) -> Result<Ref<'_, CustomModules>, FunctionError> {
        self.load_python(BASE)?;
        // The `saltenv` of `saltutil.sync_*` may be a comma-separated list.
        self.environment().split(',').try_for_each(|environment| self.load_python(environment))?;
        Ok(self.bridged.custom_python.borrow())
    }

    /// Registers the custom Python modules of `environment`, unless they are already registered.
    pub(super) fn load_python(&self, environment: &str) -> Result<(), FunctionError> {
        if self.bridged.searched_environments.borrow().iter().any(|known| known == environment) {
            return Ok(());
        }

        for dir in CustomModules::DIRS {
            let entries = self.module_entries(environment, dir)?.into_iter();
            for entry in entries.filter(|entry| !entry.is_dir) {
                let path = format!("{dir}/{}", entry.path);
                self.bridged
                    .custom_python
                    .borrow_mut()
                    .add(&*self.files(), environment, &path)
                    .map_err(failed)?;

                // A Salt process that is already running has not loaded this file, so drop it.
                self.bridged.bridge.take();
            }
        }

        self.bridged.searched_environments.borrow_mut().push(environment.into());
        Ok(())
    }

    /// Lists `dir`, a directory of custom modules in `environment`. Returns an empty list if the
    /// directory does not exist.
    fn module_entries(
        &self,
        environment: &str,
        dir: &str,
    ) -> Result<Vec<modules::TreeEntry>, FunctionError> {
        self.answers.note_dependency();
        let entries = match &self.remote {
            Some(remote) => remote.module_entries(environment, dir),
            None => self.roots.entries(environment, dir),
        };
        Ok(entries.map_err(failed)?.unwrap_or_default())
    }

    /// Returns whether stock Salt can run the execution function `function`.
    ///
    /// Functions that need Salt's own daemons count as unavailable. If the query to Salt fails,
    /// this returns `true`, so that the actual call fails later and reports the reason.
    pub(super) fn salt_has_function(&self, function: &str) -> bool {
        let is_missing = || {
            self.request_salt(&Request::Lacks { function, state: false })
                .is_ok_and(|reason| !reason.is_null())
        };
        !(needs_daemons(function) || is_missing())
    }

    /// Runs an execution function in stock Salt.
    ///
    /// Returns `None` if `salt_bridge` is off, the function needs Salt's own daemons, or the engine
    /// has been dropped.
    pub(super) fn call_salt(&self, call: &Invocation) -> Option<FunctionResult> {
        let host =
            self.host().filter(|_| self.settings.salt.bridge && !needs_daemons(&call.function))?;
        Some(host.change(|| self.request_salt(&Request::Call(call))).map(|mut response| {
            FunctionOutput {
                retcode: response["retcode"]
                    .as_i64()
                    .map_or(0, |code| i32::try_from(code).unwrap_or(1)),
                value: response.get_mut("value").map(Value::take).unwrap_or_default(),
            }
        }))
    }

    /// Sends one request to stock Salt, with the grains, pillar and environment variables of this
    /// run.
    ///
    /// If the run has installed software since Salt loaded its modules, Salt reloads them first.
    pub(super) fn request_salt(&self, request: &Request<'_>) -> Result<Value, FunctionError> {
        let renderer = self.renderer()?;

        // The variables are sent every time, because the process may have been replaced.
        let host = self.host();
        let variables = host.map(|host| host.run_env()).unwrap_or_default();
        if !variables.is_empty() {
            self.request_salt_as(renderer.minion(), &Request::Environ { variables })?;
        }

        let is_stale = self.bridged.progress.borrow_mut().take_needs_reload();
        if is_stale {
            self.request_salt_as(renderer.minion(), &Request::Reload)?;
        }
        self.request_salt_as(renderer.minion(), request)
    }

    /// Sends one request to stock Salt, with the grains, pillar and options in `minion`. Starts the
    /// Salt process if necessary.
    pub(super) fn request_salt_as(
        &self,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, FunctionError> {
        let callbacks = SaltCallbacks {
            run_context: self,
            files: self.files(),
            custom_python: self.custom_python()?,
        };
        let new_bridge = || {
            Bridge::new(self.settings.salt.process.clone(), self.templates.context.clock.clone())
        };
        let mut bridge = self.bridged.bridge.take().unwrap_or_else(new_bridge);
        let response = bridge.request(minion, request, &callbacks);

        // The process has ended, so its successor must be sent the run's progress from the start.
        if !bridge.is_warm() {
            self.bridged.progress.borrow_mut().results_sent = None;
        }

        self.bridged.bridge.replace(Some(bridge));
        response.map_err(failed)
    }
}

impl Peer for SaltCallbacks<'_> {
    fn tree(&self) -> &dyn Tree {
        &*self.files
    }

    fn log(&self, level: &str, message: &str) {
        self.run_context.templates.log(level, message);
    }

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.custom_python.files
    }

    fn file(&self, environment: &str, path: &str, _: &Path) -> std::io::Result<Option<PathBuf>> {
        let local_path = self
            .run_context
            .file(environment, path)
            .map_err(|failure| std::io::Error::other(failure.to_string()))?;
        local_path.map(std::path::absolute).transpose()
    }

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        if call.function == super::freeze::BRIDGE_CALL {
            return self
                .run_context
                .check_bridged_run()
                .map(|()| Value::Null)
                .map_err(PeerCallError::Failed);
        }

        let host = self
            .run_context
            .host()
            .filter(|_| self.run_context.templates.is_built_in(&call.function));
        let host = host.ok_or_else(|| {
            PeerCallError::Unavailable(format!(
                "{} is not available here: it needs Salt's own daemons, or a minion that is \
                 connected to masters",
                call.function
            ))
        })?;
        modules::call(&host, call)
            .map(|returned| returned.value)
            .map_err(|failure| PeerCallError::Failed(failure.to_string()))
    }

    fn is_local(&self) -> bool {
        true
    }

    fn is_stopped(&self) -> bool {
        self.run_context.host().is_none_or(|host| host.is_stopped())
    }
}
