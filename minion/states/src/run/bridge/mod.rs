//! The minion's end of the bridge: what is not built in goes to stock Salt, and Salt's questions
//! come back to this run.
//!
//! **Invariants.** Without `salt_bridge: true` no Python starts. Salt sees the files, grains and
//! pillar of this run and no others. Own modules come from `base` and from the environments that
//! the run uses: the right to push to another one reaches no host.

mod state;
mod sync;

use super::engine::{HOST, SOURCES, Sources, failed};
use saltern_bridge::{Bridge, OwnPython, Peer, Request, needs_daemons};
use saltern_modules::{self as modules, FunctionError, Invocation, Outcomes, Returned, Tree as _};
use saltern_sls::{BASE, Host, Minion, Tree};
use saltern_wire::Value;
use std::cell::{Ref, RefCell};
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// What one call keeps for the bridge.
#[derive(Default)]
pub(super) struct Bridged {
    data_dir: PathBuf,
    bridge: RefCell<Option<Bridge>>,
    /// The Python of the tree, and the environments in which it was looked for.
    own: RefCell<OwnPython>,
    environments: RefCell<Vec<String>>,
    progress: RefCell<state::Progress>,
}

/// Answers Salt during one request.
struct Answers<'a> {
    sources: &'a Sources,
    files: Arc<dyn Tree>,
    own: Ref<'a, OwnPython>,
}

impl Bridged {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, ..Self::default() }
    }
}

impl Sources {
    /// The sources of this thread's engine, if it has the bridge.
    pub(super) fn with_bridge() -> Option<Rc<Self>> {
        SOURCES.with_borrow(Weak::upgrade).filter(|sources| sources.settings.salt.bridge)
    }

    /// Runs a function of a template if the tree's `_modules` define it, be it built in or not.
    pub(super) fn call_own(call: &Invocation) -> Option<Result<Returned, saltern_sls::Error>> {
        let sources = SOURCES.with_borrow(Weak::upgrade)?;
        let place = sources.own_python().ok()?.functions.get(&call.function)?.clone();
        Some(match sources.call_salt(call) {
            Some(result) => result.map_err(saltern_sls::Error::other),
            None => Err(place.needs_bridge("the tree's own version")),
        })
    }

    /// Whether a state module is Salt's or the tree's. Which of those react to `watch` shows only
    /// when they are loaded.
    pub(super) fn may_react(&self, module: &str) -> bool {
        !modules::all_states().any(|state| state.name.split('.').next() == Some(module))
            || self
                .own_python()
                .is_ok_and(|own| own.states.contains_key(&format!("{module}.mod_watch")))
    }

    /// The Python that the tree brings along.
    pub(super) fn own_python(&self) -> Result<Ref<'_, OwnPython>, FunctionError> {
        self.load_python(BASE)?;
        // `saltutil.sync_*` may name several.
        self.environment().split(',').try_for_each(|environment| self.load_python(environment))?;
        Ok(self.bridged.own.borrow())
    }

    /// Adds the Python of an environment.
    pub(super) fn load_python(&self, environment: &str) -> Result<(), FunctionError> {
        if self.bridged.environments.borrow().iter().any(|known| known == environment) {
            return Ok(());
        }

        for dir in OwnPython::DIRS {
            for entry in
                self.list(environment, dir)?.into_iter().flatten().filter(|entry| !entry.is_dir)
            {
                let path = format!("{dir}/{}", entry.path);
                self.bridged
                    .own
                    .borrow_mut()
                    .add(&*self.files(), environment, &path)
                    .map_err(failed)?;

                // A process that runs already does not have it.
                self.bridged.bridge.take();
            }
        }

        self.bridged.environments.borrow_mut().push(environment.into());
        Ok(())
    }

    /// Whether Salt has an execution function. If it cannot be asked the call is let through, and
    /// fails with the reason.
    pub(super) fn salt_has(&self, function: &str) -> bool {
        let lacks = || {
            self.ask_salt(&Request::Lacks { function, state: false })
                .is_ok_and(|reason| !reason.is_null())
        };
        !(needs_daemons(function) || lacks())
    }

    /// Has Salt run an execution function; `None` if the bridge is off or cannot.
    pub(super) fn call_salt(&self, call: &Invocation) -> Option<Outcomes> {
        let host = HOST
            .with_borrow(Weak::upgrade)
            .filter(|_| self.settings.salt.bridge && !needs_daemons(&call.function))?;
        Some(host.change(|| self.ask_salt(&Request::Call(call))).map(|mut answer| Returned {
            retcode: answer["retcode"].as_i64().map_or(0, |code| i32::try_from(code).unwrap_or(1)),
            value: answer.get_mut("value").map(Value::take).unwrap_or_default(),
        }))
    }

    /// One request, with the pillar of the run.
    pub(super) fn ask_salt(&self, request: &Request<'_>) -> Result<Value, FunctionError> {
        let renderer = self.renderer()?;
        let is_stale = self.bridged.progress.borrow_mut().take_stale();
        if is_stale {
            self.ask_salt_for(renderer.minion(), &Request::Reload)?;
        }
        self.ask_salt_for(renderer.minion(), request)
    }

    pub(super) fn ask_salt_for(
        &self,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, FunctionError> {
        let answers = Answers { sources: self, files: self.files(), own: self.own_python()? };
        let new = || {
            Bridge::new(self.settings.salt.process.clone(), self.templates.context.clock.clone())
        };
        let mut bridge = self.bridged.bridge.take().unwrap_or_else(new);
        let answer = bridge.request(minion, request, &answers);
        if !bridge.is_warm() {
            self.bridged.progress.borrow_mut().told = None;
        }

        self.bridged.bridge.replace(Some(bridge));
        answer.map_err(failed)
    }
}

impl Peer for Answers<'_> {
    fn tree(&self) -> &dyn Tree {
        &*self.files
    }

    fn log(&self, level: &str, message: &str) {
        self.sources.templates.log(level, message);
    }

    fn own_files(&self) -> &[(String, String)] {
        &self.own.files
    }

    fn file(&self, environment: &str, path: &str, _: &Path) -> Result<Option<PathBuf>, String> {
        let found = self.sources.file(environment, path).map_err(|failure| failure.to_string())?;
        found.map(std::path::absolute).transpose().map_err(|error| error.to_string())
    }

    fn call(&self, call: &Invocation) -> Result<Value, String> {
        let host = HOST
            .with_borrow(Weak::upgrade)
            .filter(|_| self.sources.templates.is_built_in(&call.function));
        let host = host.ok_or_else(|| {
            format!("{} needs Salt's own daemons, or a minion with masters", call.function)
        })?;
        modules::call(&host, call)
            .map(|returned| returned.value)
            .map_err(|failure| failure.to_string())
    }

    fn is_local(&self) -> bool {
        true
    }

    fn is_stopped(&self) -> bool {
        HOST.with_borrow(Weak::upgrade).is_none_or(|host| host.is_stopped())
    }
}
