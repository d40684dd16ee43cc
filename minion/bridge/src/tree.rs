//! What Python gets from its caller: the files of a tree, and the Python among them.

use saltern_sls::{Place, Tree};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// Answers what Salt's code would ask of its master and its minion.
pub trait Peer {
    /// The files behind `salt://`.
    fn tree(&self) -> &dyn Tree;

    /// Takes what a module logs.
    fn log(&self, level: &str, message: &str);

    /// Environment and path of the files that Salt's loader is to find: [`OwnPython::files`].
    fn own_files(&self) -> &[(String, String)] {
        &[]
    }

    /// Where a file of the tree lies on this machine. One that lies nowhere is written to `spare`.
    fn file(&self, environment: &str, path: &str, spare: &Path) -> Result<Option<PathBuf>, String> {
        let write = |bytes| std::fs::write(spare, bytes).map(|()| spare.into());
        let written =
            self.tree().read(environment, path).and_then(|bytes| bytes.map(write).transpose());
        written.map_err(|error| error.to_string())
    }

    /// Runs a function that [needs Salt's daemons](crate::needs_daemons).
    fn call(&self, call: &Invocation) -> Result<Value, String> {
        Err(format!("{} needs a running minion", call.function))
    }

    /// Whether the minion is this machine, so that Salt may complete its grains.
    fn is_local(&self) -> bool {
        false
    }

    /// Whether the answer is no longer wanted.
    fn is_stopped(&self) -> bool {
        false
    }
}

/// The Python that a state tree brings along.
#[derive(Debug, Default)]
pub struct OwnPython {
    /// Environment and path of each file. Of two with one path, the later wins.
    pub files: Vec<(String, String)>,
    /// The functions that `_modules` defines, as far as its text shows.
    pub functions: BTreeMap<String, Place>,
    /// The same for `_states`.
    pub states: BTreeMap<String, Place>,
}

impl OwnPython {
    /// The directories that the bridge loads.
    pub const DIRS: [&str; 7] =
        ["_modules", "_states", "_grains", "_utils", "_renderers", "_serializers", "_sdb"];

    /// Adds a file of the tree, if it lies in one of those directories.
    pub fn add(&mut self, tree: &dyn Tree, environment: &str, path: &str) -> io::Result<()> {
        let Some((dir, name)) = path.split_once('/') else { return Ok(()) };
        if !Self::DIRS.contains(&dir) || path.ends_with('/') || name.contains("__pycache__") {
            return Ok(());
        }
        let Some(bytes) = tree.read(environment, path)? else { return Ok(()) };
        self.files.push((environment.into(), path.into()));
        let stem = name
            .strip_suffix("/__init__.py")
            .or(name.strip_suffix(".py"))
            .filter(|stem| !stem.contains('/'));
        let (table, stem) = match (dir, stem) {
            ("_modules", Some(stem)) => (&mut self.functions, stem),
            ("_states", Some(stem)) => (&mut self.states, stem),
            _ => return Ok(()),
        };

        let text = String::from_utf8_lossy(&bytes);
        let module = text
            .lines()
            .find_map(|line| line.strip_prefix("__virtualname__")?.split(['"', '\'']).nth(1));
        table.extend(text.lines().zip(1..).filter_map(|(text, line)| {
            let (function, _) = text
                .strip_prefix("def ")?
                .split_once('(')
                .filter(|(name, _)| !name.starts_with('_'))?;
            // `list_` is how a module spells `list`.
            let name = format!("{}.{}", module.unwrap_or(stem), function.trim_end_matches('_'));
            Some((name, Place { file: path.into(), line }))
        }));

        Ok(())
    }

    /// The first module of `_grains`.
    pub fn grains(&self) -> Option<Place> {
        let (_, file) = self
            .files
            .iter()
            .find(|(_, path)| path.starts_with("_grains/") && path.ends_with(".py"))?;
        Some(Place { file: file.clone(), line: 1 })
    }
}
