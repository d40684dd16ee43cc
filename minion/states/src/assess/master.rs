//! Imitates a master for the rendering of a pillar. Templates can call the same functions as on a
//! real master, with the same restrictions.
//!
//! The mine is empty, runners are not called, and encrypted values become a placeholder.

use super::offline::{OfflineHost, refuse_pillar_target};
use parking_lot::Mutex;
use saltern_bridge::{
    Bridge, MasterModules, Peer, PeerCallError, Request, is_host_function, needs_daemons,
};
use saltern_sls::data::{map_of, pairs, to_json};
use saltern_sls::databases;
use saltern_sls::pillar::{HOST_FUNCTIONS, MINE_FUNCTIONS, RUNNER_FUNCTIONS};
use saltern_sls::{
    Decrypt, DecryptError, Error, ErrorKind, Host, Minion, Renderer, RendererFailure, SlsSource,
    Tree, master_calls,
};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The functions that a master gives to the pillar templates of one minion.
pub(super) struct MasterHost {
    /// The execution functions of this machine, which stands in for the master's host.
    pub machine: Arc<OfflineHost>,
    /// Whether the master has `pillar_host_access`.
    pub host_access: bool,
    /// Whether templates may use stock Salt.
    pub has_bridge: bool,
    /// The master's stock Salt, if the assessment may run it.
    pub salt: Option<Arc<Mutex<Bridge>>>,
    /// The state tree's modules that pillar templates can call.
    pub modules: Arc<MasterModules>,
    /// The minion as Python sees it, with the master's `salt_options` and without a pillar.
    pub minion: Minion,
}

impl MasterHost {
    /// Sends `request` to stock Salt. Every error has the kind `Offline`, because the same request
    /// may succeed on a real master.
    pub(super) fn ask_salt(&self, minion: &Minion, request: &Request<'_>) -> Result<Value, Error> {
        let offline = |reason: String| Error::new(ErrorKind::Offline, reason);
        let salt = self.salt.as_ref();
        let salt = salt.ok_or_else(|| offline("it is not read during an offline check".into()))?;

        let options = map_of(pairs(&self.minion.options).into_iter().chain(pairs(&minion.options)));
        let response = salt.lock().request(&Minion { options, ..minion.clone() }, request, self);
        response.map_err(|error| offline(error.to_string()))
    }

    /// Returns whether Python code on a master can call `function` without stock Salt.
    pub(super) fn has_for_python(function: &str) -> bool {
        is_built_in(function) || is_host_function(function)
    }

    /// Returns the file in the directory `kind` of `extension_modules` that provides `name`, which
    /// is a module or one of its functions. Returns `None` if there is no such file.
    pub(super) fn extension(&self, kind: &str, name: &str) -> Option<PathBuf> {
        let root = self.minion.options.get_attr("extension_modules").ok()?;
        let module = name.split('.').next()?;
        Some(PathBuf::from(format!("{}/{kind}/{module}.py", root.as_str()?)))
            .filter(|path| path.is_file())
    }

    /// Returns whether `function` runs in Python. Stock Salt stands in for the standalone provider.
    fn is_bridged(&self, function: &str) -> bool {
        let is_custom = || {
            self.modules.index().may_provide(function)
                || self.extension("modules", function).is_some()
        };
        !is_built_in(function) && !needs_daemons(function) && (self.has_bridge || is_custom())
    }

    /// Returns `value`, and records that a real master would return something else.
    fn placeholder<T>(&self, value: T) -> T {
        self.machine.observations.lock().placeholders += 1;
        value
    }
}

impl Host for MasterHost {
    fn has_function(&self, function: &str) -> bool {
        let salt_has = || {
            let lacks = self.ask_salt(&self.minion, &Request::Lacks { function, state: false });
            !lacks.is_ok_and(|reason| reason.is_string())
        };
        let is_available = is_built_in(function) || (self.is_bridged(function) && salt_has());
        self.machine.record_lookup(function, is_available);
        is_available
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        let runner = call.arguments.first().or(call.keywords.get("name")).and_then(Value::as_str);
        let empty_mine = |first: usize| -> Result<Value, Error> {
            refuse_pillar_target(&call, first)?;
            master_calls::check_mine_get(&call, first)?;
            Ok(self.placeholder(Value::from(Map::new())))
        };
        match call.function.as_str() {
            "mine.get" => empty_mine(0),
            "saltutil.runner" if runner == Some("mine.get") => empty_mine(1),
            name if master_calls::is_runner_for_pillar(&call) || databases::is_function(name) => {
                Err(Error::new(ErrorKind::Offline, "only a running master can answer this call"))
            }
            function if self.is_bridged(function) => {
                if !self.has_bridge && !self.host_access {
                    return Err(Error::other(master_calls::NO_HOST_ACCESS));
                }
                Ok(self.ask_salt(&self.minion, &Request::Call(&call))?["value"].clone())
            }
            function if !HOST_FUNCTIONS.contains(&function) => {
                Err(Error::other(master_calls::NOT_BUILT_IN))
            }
            _ if !self.host_access => Err(Error::other(master_calls::NO_HOST_ACCESS)),
            function => {
                if function.starts_with("cmd.") {
                    // `runas` may name only the master's own user. A tree that was written for Salt
                    // does not name that user, so refuse every `runas`.
                    master_calls::check_command(&call, |_| false)?;
                }
                self.machine.call(call)
            }
        }
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &SlsSource<'_>,
    ) -> Option<Result<Value, RendererFailure>> {
        let is_standalone = self.salt.is_some() && MasterModules::can_render(sls.source);
        if is_standalone && !self.has_bridge && !self.host_access {
            return Some(Err(RendererFailure(master_calls::NO_HOST_ACCESS.into())));
        }

        let response =
            (self.has_bridge || is_standalone).then(|| self.ask_salt(minion, &sls.into()))?;
        Some(response.map_err(|error| RendererFailure(error.message)))
    }

    /// Returns an error if `name` is in `salt_options`, which templates may read only with
    /// `pillar_host_access`. With that setting, they find the option in `opts` instead.
    fn master_option(&self, name: &str) -> Option<Result<Value, Error>> {
        to_json(&self.minion.options).get(name).map(|_| Err(master_calls::hidden_option(name)))
    }

    fn pillar_root_has(&self, _: &str, root: &str, path: &str) -> Result<bool, Error> {
        Ok(Path::new(root).join(path).exists())
    }

    fn now(&self) -> jiff::ZonedDateTime {
        self.machine.now()
    }

    fn random(&self) -> u64 {
        self.machine.random()
    }

    fn log(&self, _: &str, _: &str) {}

    fn secrets(&self) -> Option<&saltern_sls::secrets::Secrets> {
        self.machine.secrets()
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self)
    }
}

impl Decrypt for MasterHost {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        self.machine.gpg(message)
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, DecryptError> {
        Ok(self.placeholder(file.into()))
    }
}

impl Peer for MasterHost {
    fn tree(&self) -> &dyn Tree {
        &*self.modules
    }

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.modules.index().files
    }

    fn log(&self, _: &str, _: &str) {}

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        let result = if self.is_bridged(&call.function) {
            Err(Error::other(master_calls::NOT_BUILT_IN))
        } else {
            Host::call(self, call.clone())
        };
        result.map_err(|error| PeerCallError::Failed(error.to_string()))
    }
}

/// Returns whether a pillar template on a master can call `function` without Python.
fn is_built_in(function: &str) -> bool {
    Renderer::has_function(function)
        || MINE_FUNCTIONS.contains(&function)
        || RUNNER_FUNCTIONS.contains(&function)
        || databases::is_function(function)
        || HOST_FUNCTIONS.contains(&function)
}
