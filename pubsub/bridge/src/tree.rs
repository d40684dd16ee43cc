//! The services that the bridge's caller provides to Python, and the index of the custom Python
//! modules in a state tree.

use crate::StateCall;
use saltern_sls::{SourceLocation, Tree};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use serde::Serialize;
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

/// The result of an execution function that Python has called.
#[derive(Debug, Serialize)]
pub struct ExactReturn {
    /// The return value, which may use the encoding of [`crate::to_lossless_json`].
    pub value: Value,
    /// The function's return code, such as a command's exit code. It is 0 for success.
    pub retcode: i32,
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

    /// Returns the paths in `environment` of the tree. Fails if they cannot be read.
    fn list_files(&self, environment: &str) -> io::Result<Vec<String>> {
        self.tree().list(environment)
    }

    /// Runs a built-in execution function. Stock Salt asks only for those that
    /// [need its daemons](crate::needs_daemons), and the standalone provider asks for any.
    ///
    /// Fails if the function fails or is not available. The default implementation always fails.
    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        Err(PeerCallError::Unavailable(format!(
            "cannot call {} here: the function is available only on a running minion",
            call.function
        )))
    }

    /// Does the same as [`Peer::call`], for a peer that also knows the function's return code, or
    /// the numeric keys in its value.
    fn call_exact(&self, call: &Invocation) -> Result<ExactReturn, PeerCallError> {
        self.call(call).map(|value| ExactReturn { value, retcode: 0 })
    }

    /// Returns whether [`Peer::call`] has the execution function with this name.
    fn has_function(&self, _function: &str) -> bool {
        false
    }

    /// Returns whether [`Peer::call_state`] has the state function with this name.
    fn has_state(&self, _function: &str) -> bool {
        false
    }

    /// Runs a built-in state function, and returns its `name`, `result`, `changes` and `comment`.
    ///
    /// Fails if the function cannot be called in this way. The default implementation always fails.
    fn call_state(&self, call: &StateCall) -> Result<Value, PeerCallError> {
        Err(PeerCallError::Unavailable(format!(
            "cannot apply {} here: states run only on minions",
            call.function
        )))
    }

    /// Returns whether the request is for the minion on this machine, in which case Salt may add
    /// grains that it collects itself.
    fn is_local(&self) -> bool {
        false
    }

    /// Returns the total time for which Python has waited for jobs. It extends the time limit.
    fn time_waited(&self) -> std::time::Duration {
        std::time::Duration::ZERO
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
    /// The paths of the modules that may have a name, by their directory and that name, as in
    /// `_modules/pkg`.
    paths: BTreeMap<String, Vec<String>>,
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
        match path.split_once('/') {
            Some((dir, _)) if Self::DIRS.contains(&dir) => self.add_any(tree, environment, path),
            _ => Ok(()),
        }
    }

    /// Adds the file at `path` to the index, even if the bridge loads nothing from its directory.
    ///
    /// Fails if the file cannot be read from `tree`.
    pub fn add_any(&mut self, tree: &dyn Tree, environment: &str, path: &str) -> io::Result<()> {
        let Some((dir, name)) = path.split_once('/') else { return Ok(()) };
        if path.ends_with('/') || name.contains("__pycache__") {
            return Ok(());
        }
        let Some(bytes) = tree.read(environment, path)? else { return Ok(()) };
        self.files.push((environment.into(), path.into()));

        // Only top-level modules and packages define functions.
        let stem = name
            .strip_suffix("/__init__.py")
            .or(name.strip_suffix(".py"))
            .filter(|stem| !stem.contains('/'));
        let Some(stem) = stem else { return Ok(()) };

        // A virtual name takes the place of the file's name, unless the module decides otherwise.
        let text = String::from_utf8_lossy(&bytes);
        let mut modules = virtual_names(&text);
        for module in modules.iter().chain([&stem]) {
            self.paths.entry(format!("{dir}/{module}")).or_default().push(path.into());
        }
        if modules.is_empty() {
            modules.push(stem);
        }

        let table = match dir {
            "_modules" => &mut self.functions,
            "_states" => &mut self.states,
            "_beacons" => &mut self.beacons,
            _ => return Ok(()),
        };
        for module in modules.iter().filter(|_| dir == "_states") {
            self.state_sources.insert((*module).into(), text.as_ref().into());
        }

        // Record each public top-level function.
        for (source_line, line) in text.lines().zip(1..) {
            let Some(definition) = source_line.strip_prefix("def ") else { continue };
            let Some((function, _)) = definition.split_once('(') else { continue };
            if function.starts_with('_') {
                continue;
            }

            // Modules define `list` as `list_`, to avoid Python's built-in name.
            for module in &modules {
                let name = format!("{module}.{}", function.trim_end_matches('_'));
                table.insert(name, SourceLocation::new(path.into(), line));
            }
        }

        Ok(())
    }

    /// Returns the paths of the files in `dir`, such as `_states`, that may provide `name`. That is
    /// the name of a module, or of one of its functions. Only Python can tell whether they do.
    pub fn paths_for(&self, dir: &str, name: &str) -> &[String] {
        let module = name.split('.').next().unwrap_or_default();
        self.paths.get(&format!("{dir}/{module}")).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a file in `_modules` may define the execution function `function`.
    pub fn may_provide(&self, function: &str) -> bool {
        !self.paths_for("_modules", function).is_empty()
    }

    /// Returns whether a file in `_states` may define the state function `function`.
    pub fn may_provide_state(&self, function: &str) -> bool {
        !self.paths_for("_states", function).is_empty()
    }

    /// Returns whether a file in `_beacons` may be the beacon module `module`.
    pub fn may_provide_beacon(&self, module: &str) -> bool {
        !self.paths_for("_beacons", module).is_empty()
    }

    /// Returns whether `dir`, such as `_sdb`, has any module.
    pub fn has_modules_in(&self, dir: &str) -> bool {
        self.paths.keys().any(|key| key.split('/').next() == Some(dir))
    }

    /// Returns whether the standalone provider renders a file with the renderers `pipe`, such as
    /// `py`. It has `py` and the tree's `_renderers`, and can combine them with YAML and JSON.
    ///
    /// `pipe` may also be a whole file that begins with its `#!` line. A first step `jinja` does
    /// not count, because the caller runs that itself.
    pub fn can_render(&self, pipe: &str) -> bool {
        let pipe = pipe.trim_start_matches("#!").lines().next().unwrap_or_default();
        let mut steps = saltern_sls::renderer_names(pipe).peekable();
        steps.next_if_eq(&"jinja");

        let (own, others): (Vec<&str>, Vec<&str>) =
            steps.partition(|step| *step == "py" || !self.paths_for("_renderers", step).is_empty());
        !own.is_empty() && others.iter().all(|step| matches!(*step, "yaml" | "json"))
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

/// Returns the names that a module's `source` gives it with `__virtualname__` or
/// `__virtual_aliases__`, or returns from `__virtual__`.
fn virtual_names(source: &str) -> Vec<&str> {
    const QUOTES: [char; 2] = ['"', '\''];

    let mut names = Vec::new();
    let mut is_in_function = false;
    for line in source.lines().filter_map(|line| line.split('#').next()) {
        if line.starts_with(|first: char| !first.is_whitespace()) {
            is_in_function = line.starts_with("def __virtual__");
        }

        if line.starts_with("__virtualname__") || line.starts_with("__virtual_aliases__") {
            names.extend(line.split(QUOTES).skip(1).step_by(2));
        } else if is_in_function && let Some((_, value)) = line.split_once("return") {
            // The name is returned as it is, or as the value of a conditional expression.
            let branches = [" and ", " else "].map(|word| value.rsplit(word).next());
            for branch in branches.into_iter().flatten().chain([value]) {
                let literal = branch.trim_start_matches([' ', '(']).strip_prefix(QUOTES);
                let parts = literal.and_then(|literal| literal.split_once(QUOTES));
                let is_value =
                    |rest: &str| !rest.starts_with([' ', '.']) || rest.starts_with(" if ");
                names.extend(
                    parts.filter(|(_, rest)| is_value(rest.trim_end())).map(|(name, _)| name),
                );
            }
        }
    }
    names.dedup();
    names
}

/// A file tree that refuses all reads. A master's Python process outlives revisions of the pillar
/// tree, so it gets no access to their files.
pub const NO_FILES: saltern_sls::NoFiles = saltern_sls::NoFiles(
    "Python code on a master cannot read salt:// files; import the file with Jinja instead",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_virtual_names_of_a_module_are_found_in_its_source() {
        let function =
            |body: &str| format!("def __virtual__():\n\n    {body}\ndef a(): return 'b'");

        for (source, expected) in [
            ("__virtualname__ = 'pkg'  # not 'apt'".into(), vec!["pkg"]),
            ("__virtual_aliases__ = ('a', \"b\")".into(), vec!["a", "b"]),
            (function("return 'shop'"), vec!["shop"]),
            (function("return 'shop' if which('till') else False"), vec!["shop"]),
            (function("return 'till.open' in __salt__ and 'shop'"), vec!["shop"]),
            (function("return 'Debian' == __grains__['os']"), vec![]),
            (function("return (False, 'closed')"), vec![]),
        ] {
            assert_eq!(virtual_names(&source), expected, "{source}");
        }
    }
}
