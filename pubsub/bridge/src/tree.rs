//! The services that the bridge's caller provides to Python, and the index of the custom Python
//! modules in a state tree.

use saltern_sls::{SourceLocation, Tree};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The reason why [`Peer::call`] has no value. Python raises the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerCallError {
    /// The peer does not offer the function, so nothing has run.
    #[error("{0}")]
    Unavailable(String),
    /// The function was called and has failed.
    #[error("{0}")]
    Failed(String),
}

/// The bridge's caller, as seen from Python. It serves the requests that Salt's code would normally
/// send to a Salt master or minion.
pub trait Peer {
    /// Returns the file tree that `salt://` URLs refer to.
    fn tree(&self) -> &dyn Tree;

    /// Records a message that a Salt module logged.
    fn log(&self, level: &str, message: &str);

    /// Returns the custom module files that Salt's loader should load, as (environment, path). See
    /// [`CustomModules::files`].
    fn custom_module_files(&self) -> &[(String, String)] {
        &[]
    }

    /// Returns the local path of a file of the tree, or `None` if the tree has no such file.
    ///
    /// If the file has no local copy, it is written to `scratch_path`. The default implementation
    /// always does that.
    ///
    /// Fails if the file cannot be read or written.
    fn file(
        &self,
        environment: &str,
        path: &str,
        scratch_path: &Path,
    ) -> io::Result<Option<PathBuf>> {
        let write = |bytes| std::fs::write(scratch_path, bytes).map(|()| scratch_path.into());
        self.tree().read(environment, path).and_then(|bytes| bytes.map(write).transpose())
    }

    /// Runs an execution function that [needs Salt's daemons](crate::needs_daemons).
    ///
    /// Fails if the function fails or is not available. The default implementation always fails.
    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        Err(PeerCallError::Unavailable(format!(
            "cannot call {} here: the function is available only on a running minion",
            call.function
        )))
    }

    /// Returns whether the request is for the minion on this machine, in which case Salt may add
    /// grains that it collects itself.
    fn is_local(&self) -> bool {
        false
    }

    /// Returns whether the caller has cancelled the request.
    fn is_stopped(&self) -> bool {
        false
    }
}

/// An index of the custom Python modules in a state tree, such as those in `_modules` and
/// `_states`.
#[derive(Debug, Clone, Default)]
pub struct CustomModules {
    /// The (environment, path) of each file. If two entries have the same path, the later entry
    /// wins.
    pub files: Vec<(String, String)>,
    /// The execution functions defined in `_modules`, by `module.function`. They are found by
    /// scanning the source text, so the list may be incomplete.
    pub functions: BTreeMap<String, SourceLocation>,
    /// The state functions defined in `_states`, by `module.function`. They are found by scanning
    /// the source text, so the list may be incomplete.
    pub states: BTreeMap<String, SourceLocation>,
    /// The functions defined in `_beacons`, by `module.function`. They are found in the same way.
    pub beacons: BTreeMap<String, SourceLocation>,
    /// The source text of each module in `_states`, by its name.
    state_sources: BTreeMap<String, Arc<str>>,
}

impl CustomModules {
    /// The directories of a state tree from which the bridge loads custom modules.
    pub const DIRS: [&str; 8] = [
        "_modules",
        "_states",
        "_grains",
        "_utils",
        "_renderers",
        "_serializers",
        "_sdb",
        "_beacons",
    ];

    /// Returns whether the custom state `module` may read the argument `name`, because its source
    /// text has that word.
    pub fn may_read(&self, module: &str, name: &str) -> bool {
        let is_separator = |each: char| !each.is_alphanumeric() && each != '_';
        let source = self.state_sources.get(module);
        source.is_some_and(|text| text.split(is_separator).any(|word| word == name))
    }

    /// Adds the file at `path` to the index if it is in one of [`Self::DIRS`], and ignores it
    /// otherwise.
    ///
    /// Fails if the file cannot be read from `tree`.
    pub fn add(&mut self, tree: &dyn Tree, environment: &str, path: &str) -> io::Result<()> {
        let Some((dir, name)) = path.split_once('/') else { return Ok(()) };
        if !Self::DIRS.contains(&dir) || path.ends_with('/') || name.contains("__pycache__") {
            return Ok(());
        }
        let Some(bytes) = tree.read(environment, path)? else { return Ok(()) };
        self.files.push((environment.into(), path.into()));

        // Only top-level modules and packages define functions.
        let stem = name
            .strip_suffix("/__init__.py")
            .or(name.strip_suffix(".py"))
            .filter(|stem| !stem.contains('/'));
        let (table, stem) = match (dir, stem) {
            ("_modules", Some(stem)) => (&mut self.functions, stem),
            ("_states", Some(stem)) => (&mut self.states, stem),
            ("_beacons", Some(stem)) => (&mut self.beacons, stem),
            _ => return Ok(()),
        };

        // Record each public top-level function. `__virtualname__` overrides the module's name.
        let text = String::from_utf8_lossy(&bytes);
        let virtual_name = text
            .lines()
            .find_map(|line| line.strip_prefix("__virtualname__")?.split(['"', '\'']).nth(1));
        if dir == "_states" {
            self.state_sources.insert(virtual_name.unwrap_or(stem).into(), text.as_ref().into());
        }
        for (source_line, line) in text.lines().zip(1..) {
            let Some(definition) = source_line.strip_prefix("def ") else { continue };
            let Some((function, _)) = definition.split_once('(') else { continue };
            if function.starts_with('_') {
                continue;
            }

            // Modules define `list` as `list_`, to avoid Python's built-in name.
            let name =
                format!("{}.{}", virtual_name.unwrap_or(stem), function.trim_end_matches('_'));
            table.insert(name, SourceLocation::new(path.into(), line));
        }

        Ok(())
    }

    /// Returns whether a sync of the file at `path` must fail without the bridge.
    ///
    /// Grains and beacons need the bridge, because the sync itself runs them. So do renderers,
    /// serializers and functions that may override a built-in one, because jobs would silently use
    /// the built-in one. For any other module, only the jobs that call it fail.
    pub fn sync_needs_bridge(&self, path: &str) -> bool {
        let replaces_built_in = |(name, location): (&String, &SourceLocation)| {
            location.file == path && saltern_wire::catalog::find(name).is_some()
        };
        let dir = path.split('/').next().unwrap_or_default();
        matches!(dir, "_grains" | "_beacons" | "_renderers" | "_serializers")
            || self.functions.iter().any(replaces_built_in)
    }

    /// Returns the location of the first module in `_grains`, or `None` if the tree has no custom
    /// grains.
    pub fn grains(&self) -> Option<SourceLocation> {
        let (_, file) = self
            .files
            .iter()
            .find(|(_, path)| path.starts_with("_grains/") && path.ends_with(".py"))?;
        Some(SourceLocation::new(file.clone(), 1))
    }
}

/// A file tree that refuses all reads. A master's Python process outlives revisions of the pillar
/// tree, so it gets no access to their files.
pub struct NoFiles;

impl Tree for NoFiles {
    fn environments(&self) -> Vec<String> {
        vec![saltern_sls::BASE.into()]
    }

    fn read(&self, environment: &str, _: &str) -> io::Result<Option<Vec<u8>>> {
        self.list(environment).map(|_| None)
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other(
            "Python code on a master cannot read salt:// files; import the file with Jinja instead",
        ))
    }
}
