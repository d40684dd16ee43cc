//! The parts of the bridge for the programs that render the pillar of other hosts: masters and
//! `salt-ssh`.

use crate::protocol::{Request, to_lossless_json};
use crate::tree::{CustomModules, ExactReturn, NO_FILES, Peer, PeerCallError};
use saltern_sls::pillar::HOST_FUNCTIONS;
use saltern_sls::{BASE, Host, Minion, Renderer, Tree, data};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The SLS names that are added to a top file, by environment.
type Tops = BTreeMap<String, Vec<String>>;

/// The custom modules of the environment `base` that pillar templates can call.
#[derive(Default)]
pub struct MasterModules {
    index: CustomModules,
    /// The content of each file, by path.
    files: BTreeMap<String, Vec<u8>>,
}

/// The built-in execution functions of Python code on a master. They are those of a template, but
/// without the files of a tree.
pub struct HostFunctions {
    host: Arc<dyn Host>,
    minion: Minion,
    /// The renderer, which is created on first use because it copies the minion's data.
    renderer: OnceCell<Renderer>,
}

/// An adapter that passes function calls and log messages from Python to a rendering. It serves
/// no files but those of the modules.
pub struct HostPeer<'a> {
    /// The built-in functions.
    pub functions: HostFunctions,
    /// The modules that a new process loads.
    pub modules: &'a MasterModules,
}

/// The error for a `master_tops` module that has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{module}: {reason}")]
pub struct TopsError {
    /// The name of the module.
    pub module: String,
    /// The reason, which may quote the minion's pillar.
    pub reason: String,
}

/// Runs the `master_tops` `modules` through `send`, and returns the SLS names that they add to the
/// top file, by environment.
///
/// Fails if a module fails, or returns anything but lists of names.
pub fn tops<E: Display>(
    modules: &Map,
    mut send: impl FnMut(&Request<'_>) -> Result<Value, E>,
) -> Result<Tops, TopsError> {
    let mut tops = Tops::new();
    for (name, arguments) in modules {
        let failed = |reason: String| TopsError { module: name.clone(), reason };
        let response =
            send(&Request::Top { name, arguments }).map_err(|error| failed(error.to_string()))?;
        let top: Option<Tops> =
            serde_json::from_value(response).map_err(|error| failed(error.to_string()))?;

        for (environment, names) in top.unwrap_or_default() {
            tops.entry(environment).or_default().extend(names);
        }
    }
    Ok(tops)
}

/// Returns whether the `extension_modules` of `options` has the subdirectory `kind`, such as
/// `pillar`.
pub fn has_extensions(options: &Map, kind: &str) -> bool {
    let directory = options.get("extension_modules").and_then(Value::as_str);
    directory.is_some_and(|directory| Path::new(directory).join(kind).is_dir())
}

/// Returns whether a master runs `function` on its host for Python code. That needs no permission,
/// because Python could do the same by itself.
pub fn is_host_function(function: &str) -> bool {
    HOST_FUNCTIONS.contains(&function) || matches!(function, "cmd.run_all" | "cmd.run_stderr")
}

impl MasterModules {
    /// The directories of the state tree that hold these modules.
    pub const DIRS: [&str; 2] = ["_modules", "_utils"];

    /// Indexes `files`, which are the contents of the files in [`Self::DIRS`] by path.
    pub fn new(files: BTreeMap<String, Vec<u8>>) -> Self {
        let unindexed = Self { files, ..Self::default() };
        let mut index = CustomModules::default();
        for path in unindexed.files.keys() {
            // Reading from memory cannot fail.
            let _ = index.add(&unindexed, BASE, path);
        }
        Self { index, ..unindexed }
    }

    /// Reads the modules from the state tree `tree`. Fails if that cannot be listed or read.
    pub fn of_tree(tree: &dyn Tree) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for path in tree.list(BASE)?.into_iter().filter(|path| !path.ends_with('/')) {
            if path.split_once('/').is_some_and(|(dir, _)| Self::DIRS.contains(&dir)) {
                files.extend(tree.read(BASE, &path)?.map(|content| (path, content)));
            }
        }
        Ok(Self::new(files))
    }

    /// Returns the index of the modules.
    pub fn index(&self) -> &CustomModules {
        &self.index
    }

    /// Returns whether these modules, or the `extension_modules` of `options`, may define the
    /// execution function `function`.
    pub fn may_provide(&self, function: &str, options: &Map) -> bool {
        self.index.may_provide(function) || has_extensions(options, "modules")
    }

    /// Returns whether the standalone provider on a master renders the SLS file `source`.
    pub fn can_render(source: &str) -> bool {
        CustomModules::default().can_render(source)
    }
}

impl PartialEq for MasterModules {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files
    }
}

impl Tree for MasterModules {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        match self.files.get(path).filter(|_| environment == BASE) {
            Some(content) => Ok(Some(content.clone())),
            None => NO_FILES.read(environment, path),
        }
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        NO_FILES.list(environment)
    }
}

impl HostFunctions {
    /// Creates the functions for `minion`. `host` must not pass any call back to Python.
    pub fn new(host: Arc<dyn Host>, minion: Minion) -> Self {
        Self { host, minion, renderer: OnceCell::new() }
    }

    /// Returns whether there is a function with this name.
    pub fn has(&self, function: &str) -> bool {
        Renderer::has_function(function) || self.host.has_function(function)
    }

    /// Runs `call`. Fails if there is no such function, or if it fails.
    pub fn call(&self, call: &Invocation) -> Result<data::Value, PeerCallError> {
        // A master runs templates only in its workers, which have limits (ADR 48).
        let function = call.function.as_str();
        if function == "slsutil.renderer" || !self.has(function) {
            return Err(PeerCallError::Unavailable(format!(
                "Python code on a master cannot call {function}; remove the call"
            )));
        }

        let create = || Renderer::new(Arc::new(NO_FILES), Arc::clone(&self.host), &self.minion);
        let result = self.renderer.get_or_init(create).call_like_template(call);
        result.map_err(|error| PeerCallError::Failed(error.message))
    }
}

impl Peer for HostPeer<'_> {
    fn tree(&self) -> &dyn Tree {
        self.modules
    }

    fn log(&self, level: &str, message: &str) {
        self.functions.host.log(level, message);
    }

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.modules.index.files
    }

    fn has_function(&self, function: &str) -> bool {
        self.functions.has(function)
    }

    fn call_exact(&self, call: &Invocation) -> Result<ExactReturn, PeerCallError> {
        Ok(ExactReturn { value: to_lossless_json(&self.functions.call(call)?), retcode: 0 })
    }
}
