//! The minion's end of the bridge to Python.
//!
//! The tree's custom modules run in a Python process. With `salt_bridge: true` that process has
//! stock Salt, and also gets the functions and states that are not built in. While it works, it
//! calls back into the current run to get files and to run built-in functions.
//!
//! **Invariants.** Without `salt_bridge`, Python starts only for a file of the tree. It sees only
//! the files, grains and pillar of the current run. Custom modules are loaded only from `base` and
//! from the environments that the run uses, so permission to push to any other environment does not
//! allow running code on a host.

mod beacons;
mod built_in_states;
mod state;
mod sync;

pub use beacons::{SaltBeaconCheck, SaltBeaconError, SaltBeacons};

use super::engine::{RunContext, failed};
use crate::policy;
use saltern_bridge::{
    Bridge, CustomModules, ExactReturn, Peer, PeerCallError, Request, StateCall, needs_daemons,
    to_lossless_json,
};
use saltern_modules::{
    self as modules, FunctionError, FunctionOutput, FunctionResult, Invocation, Tree as _,
};
use saltern_sls::data::to_json;
use saltern_sls::{BASE, Host, Minion, Tree};
use saltern_wire::{Value, catalog};
use std::cell::{Cell, Ref, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of requests that may wait for each other. Python can call a built-in function
/// that needs Python again, for example for a template. Each level has its own process.
const DEPTH_MAX: usize = 8;

/// The state of the bridge during one function call.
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
    /// The reason why the call could not look for custom grains at its start. It then gets no
    /// modules later either, because its templates would see outdated grains.
    listing_error: RefCell<Option<String>>,
    /// The number of requests that are in progress.
    depth: Cell<usize>,
    /// Whether no code of the tree may run, as in an assessment that does not compare with Salt.
    pub is_offline: Cell<bool>,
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

    /// Returns a function that gives the custom modules of this run to another thread's bridge.
    pub(super) fn share_modules(&self) -> impl FnOnce(&Self) + Send + use<> {
        let modules = self.custom_python.borrow().clone();
        let environments = self.searched_environments.borrow().clone();
        move |other: &Self| {
            other.custom_python.replace(modules);
            other.searched_environments.replace(environments);
        }
    }
}

impl RunContext {
    /// Runs a function for a template, a condition or a slot, if the tree's `_modules` defines it.
    /// Such a custom function takes precedence over a built-in function of the same name.
    ///
    /// Returns `None` if there is no such custom function. The inner result is an error if the
    /// function fails.
    pub(super) fn call_custom_function(
        &self,
        call: &Invocation,
    ) -> Option<Result<FunctionOutput, saltern_sls::Error>> {
        let definition = self.custom_python().ok()?.functions.get(&call.function)?.clone();
        Some(match self.call_salt(call) {
            Some(result) => result.map_err(saltern_sls::Error::other),
            None => Err(definition.error(
                "a custom module cannot replace this function, which needs Salt's own daemons; \
                 rename the module",
            )),
        })
    }

    /// Returns whether states of `module` may react to `watch` through Python code.
    ///
    /// This is true for every module that only Python provides, because it must load a module to
    /// find out whether that has a `mod_watch`. For a built-in module, it is true only if the file
    /// tree defines a custom `mod_watch`.
    pub(super) fn may_react(&self, module: &str) -> bool {
        if modules::all_states().any(|state| state.name.split('.').next() == Some(module)) {
            let mod_watch = format!("{module}.mod_watch");
            return self.custom_python().is_ok_and(|own| own.states.contains_key(&mod_watch));
        }
        self.python_may_have(|own| own.may_provide_state(module))
    }

    /// Returns whether Python is worth asking for something: if it has stock Salt, or if `is_own`
    /// finds that thing among the tree's modules.
    ///
    /// Also returns `true` if the modules cannot be listed, so that the request reports the reason.
    pub(super) fn python_may_have(&self, is_own: impl FnOnce(&CustomModules) -> bool) -> bool {
        self.settings.salt.bridge || self.custom_python().ok().is_none_or(|own| is_own(&own))
    }

    /// Returns whether the execution function `function` is passed to Python, if the built-in
    /// functions cannot run a call of it.
    pub(super) fn python_may_call(&self, function: &str) -> bool {
        !needs_daemons(function)
            && self.python_may_have(|own| match catalog::find(function) {
                _ if function == "sdb.get" => own.has_modules_in("_sdb"),
                Some(_) => own.functions.contains_key(function),
                None => own.may_provide(function),
            })
    }

    /// Returns the custom Python modules in `base` and in the environments of this run, loading
    /// them on first use.
    pub(super) fn custom_python(&self) -> Result<Ref<'_, CustomModules>, FunctionError> {
        if let Some(reason) = &*self.bridged.listing_error.borrow() {
            return Err(failed(reason));
        }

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

    /// Returns the reason why Python lacks the execution function `function`, or `None` if it has
    /// it. Also returns `None` if Python does not answer, so that the call reports that reason.
    pub(super) fn lack_in_python(&self, function: &str) -> Option<String> {
        let reason = self.request_salt(&Request::Lacks { function, state: false }).ok()?;
        reason.as_str().map(str::to_owned)
    }

    /// Runs an execution function in Python.
    ///
    /// Returns `None` if [Python cannot have it](Self::python_may_call), or if the engine has been
    /// dropped.
    pub(super) fn call_salt(&self, call: &Invocation) -> Option<FunctionResult> {
        let host = self.host().filter(|_| self.python_may_call(&call.function))?;
        if let Err(refusal) = self.check_has_no_wrapper(&call.function) {
            return Some(Err(refusal));
        }

        Some(host.change(|| self.request_salt(&Request::Call(call))).map(|mut response| {
            FunctionOutput {
                retcode: response["retcode"]
                    .as_i64()
                    .map_or(0, |code| i32::try_from(code).unwrap_or(1)),
                value: response.get_mut("value").map(Value::take).unwrap_or_default(),
            }
        }))
    }

    /// Fails over SSH if the tree's `_wrapper` has a file for the module of `function`. Salt would
    /// run that file instead of the module, and could get another result.
    fn check_has_no_wrapper(&self, function: &str) -> Result<(), FunctionError> {
        if !self.is_over_ssh() {
            return Ok(());
        }

        let mut wrappers = CustomModules::default();
        for environment in self.environment().split(',').chain([BASE]) {
            let entries = self.module_entries(environment, "_wrapper")?.into_iter();
            for entry in entries.filter(|entry| !entry.is_dir) {
                let path = format!("_wrapper/{}", entry.path);
                wrappers.add_any(&*self.files(), environment, &path).map_err(failed)?;
            }
        }

        let Some(path) = wrappers.paths_for("_wrapper", function).first() else { return Ok(()) };
        Err(failed(format!(
            "'{function}' is not available over SSH, because {path} replaces its module and \
             wrappers are not run; delete that file to use the module"
        )))
    }

    /// Sends one request to Python, with the grains, pillar and environment variables of this run.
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

    /// Sends one request to Python, with the grains, pillar and options in `minion`. Starts the
    /// process if necessary.
    pub(super) fn request_salt_as(
        &self,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, FunctionError> {
        if self.bridged.is_offline.get() {
            return Err(failed("the tree's Python is not run during an offline check"));
        }
        let depth = self.bridged.depth.get();
        if depth >= DEPTH_MAX {
            return Err(failed(format!(
                "custom and built-in functions call each other more than {DEPTH_MAX} levels deep; \
                 remove one of the calls"
            )));
        }

        let callbacks = SaltCallbacks {
            run_context: self,
            files: self.files(),
            custom_python: self.custom_python()?,
        };
        let new_bridge = || self.settings.salt.new_bridge(self.templates.context.clock.clone());
        let mut bridge = self.bridged.bridge.take().unwrap_or_else(new_bridge);
        self.bridged.depth.set(depth + 1);
        let response = bridge.request(minion, request, &callbacks);
        self.bridged.depth.set(depth);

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
        if !self.custom_python.files.iter().any(|file| file.0 == environment && file.1 == path) {
            self.run_context.answers.note_python_input();
        }
        let local_path = self
            .run_context
            .file(environment, path)
            .map_err(|failure| std::io::Error::other(failure.to_string()))?;
        local_path.map(std::path::absolute).transpose()
    }

    fn list_files(&self, environment: &str) -> std::io::Result<Vec<String>> {
        self.run_context.answers.note_python_input();
        self.files.list(environment)
    }

    fn call_exact(&self, call: &Invocation) -> Result<ExactReturn, PeerCallError> {
        if call.function == super::freeze::BRIDGE_CALL {
            return self
                .run_context
                .check_bridged_run()
                .map(|()| ExactReturn { value: Value::Null, retcode: 0 })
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

        let mut accepted = call.clone();
        for warning in modules::unknown_arguments::drop_ignored(&mut accepted) {
            self.log("warning", &warning);
        }

        // The output of a module's command is not in the return, so it is not shown live.
        let originals = &self.run_context.template_data.originals;
        let outer_count = originals.borrow().len();
        let run = || host.with_live_target(None, || modules::call(&host, &accepted));
        let FunctionOutput { value, retcode } = self
            .run_context
            .answers
            .call_for_python(&call.function, run)
            .map_err(|failure| PeerCallError::Failed(failure.to_string()))?;

        // A function such as `pillar.get` has kept its value with the numeric keys that JSON loses.
        let mut originals = originals.borrow_mut();
        let original = originals.last().filter(|original| to_json(original) == value);
        let value = original.map_or(value, to_lossless_json);
        originals.truncate(outer_count);
        Ok(ExactReturn { value, retcode })
    }

    fn has_function(&self, function: &str) -> bool {
        self.run_context.templates.is_built_in(function)
            && policy::disabled_refusal(&self.run_context.settings.salt, function).is_none()
    }

    fn has_state(&self, function: &str) -> bool {
        built_in_states::exists(function)
    }

    fn call_state(&self, call: &StateCall) -> Result<Value, PeerCallError> {
        self.run_context.answers.note_python_input();
        let result = self.run_context.apply_for_python(call);
        result.map_err(|failure| PeerCallError::Failed(failure.to_string()))
    }

    fn is_local(&self) -> bool {
        true
    }

    fn is_stopped(&self) -> bool {
        self.run_context.host().is_none_or(|host| host.is_stopped())
    }
}
