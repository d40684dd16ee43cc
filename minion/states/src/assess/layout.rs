//! Classifies the files of a state tree. [`Layout`] knows which files are reactions or pillar
//! files, and which files masters would not publish. [`TrackedTree`] records which files a host
//! reads.

use parking_lot::Mutex;
use saltern_repository::roots::{FindingKind as RootProblem, Roots};
use saltern_sls::{Tree, check_syntax};
use saltern_wire::files::{SaltUrl, TreeKind};
use saltern_wire::migration::{Finding, FindingKind, ServedTrees};
use saltern_wire::target::Glob;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files in the roots that are not state files, and the problems that a master would find when
/// it publishes the roots.
#[derive(Default)]
pub struct Layout {
    /// The globs for the reaction files and the pillar files within the state tree.
    other_files: Vec<String>,
    /// The reasons why masters would not publish a tree that hosts need.
    pub(super) refusals: Vec<Finding>,
    /// The reasons why masters would not publish the reactor tree.
    pub(super) reactor_refusals: Vec<Finding>,
    /// The paths in the state tree that Salt serves and Saltern's masters do not, or the reverse,
    /// each with a message that says why.
    pub(super) served_differently: Vec<(PathBuf, String)>,
    /// The files that masters publish with a warning.
    pub(super) broken: Vec<Finding>,
}

/// A tree that records which of its files are read.
pub(super) struct TrackedTree {
    tree: Arc<dyn Tree>,
    read: Mutex<BTreeSet<(String, String)>>,
    /// The cached results of `list`, by environment. Each `file.recurse` state lists the tree.
    listings: Mutex<BTreeMap<String, Vec<String>>>,
}

impl Layout {
    /// Examines the roots of `served`. With `has_masters`, also checks them as a master does before
    /// it publishes them.
    pub fn of(served: &ServedTrees, has_masters: bool) -> Self {
        let [files, pillar] = [&served.file_roots, &served.pillar_roots]
            .map(|roots| Vec::from_iter(BTreeSet::from_iter(roots.values().flatten().cloned())));
        let in_state_tree = |path: &Path| -> Vec<String> {
            let inside = files.iter().filter_map(|root| path.strip_prefix(root).ok());
            inside.map(|path| path.to_string_lossy().into_owned()).collect()
        };

        let mut layout =
            Self { served_differently: served.hidden_by_salt.clone(), ..Self::default() };
        let pillar_dirs = pillar.iter().flat_map(|dir| in_state_tree(dir));
        layout.other_files.extend(pillar_dirs.map(|dir| format!("{dir}/*")));
        for reaction in &served.reactions {
            match SaltUrl::parse(reaction) {
                Some(url) => layout.other_files.push(url.path.to_owned()),
                None => layout.other_files.extend(in_state_tree(Path::new(reaction))),
            }
        }

        if has_masters {
            layout.check(&Roots {
                files,
                pillar,
                reactor: served.reactor_roots.clone(),
                link_targets: BTreeMap::from([
                    (TreeKind::Files, served.file_link_targets.clone()),
                    (TreeKind::Pillar, served.pillar_link_targets.clone()),
                ]),
                ignored: served.ignored_files.clone(),
                ..Roots::default()
            });
        }
        layout
    }

    /// Returns whether the file at `path` of the state tree is a reaction or a part of the pillar.
    pub(super) fn has_other_use(&self, path: &str) -> bool {
        self.other_files.iter().any(|glob| Glob::new(glob).matches(path))
    }

    fn check(&mut self, roots: &Roots) {
        let syntax_error = |path: &str, content: &[u8]| {
            check_syntax(path, content).err().map(|error| error.to_string())
        };
        for problem in roots.check(&syntax_error) {
            let path = problem.root.join(&problem.path);
            let finding = |kind, file, message| Finding { kind, file, line: 0, message };
            match problem.kind {
                RootProblem::Refused => {
                    let is_reactor = problem.tree == TreeKind::Reactor;
                    let list =
                        if is_reactor { &mut self.reactor_refusals } else { &mut self.refusals };
                    let message = format!("masters do not publish this tree: {}", problem.message);
                    list.push(finding(FindingKind::Refused, path.display().to_string(), message));
                }
                // Salt does not serve a dangling link either.
                RootProblem::LeftOut if problem.tree == TreeKind::Files && path.exists() => {
                    self.served_differently.push((problem.path.into(), problem.message));
                }
                RootProblem::LeftOut | RootProblem::Broken => {
                    let (line, message) = split_line(&problem.path, &problem.message)
                        .unwrap_or((0, problem.message.as_str()));
                    let file = if problem.tree == TreeKind::Files {
                        problem.path
                    } else {
                        format!("{}:{}", problem.tree, problem.path)
                    };
                    self.broken.push(Finding {
                        kind: FindingKind::Warning,
                        file,
                        line,
                        message: message.into(),
                    });
                }
            }
        }
    }
}

impl TrackedTree {
    pub(super) fn new(tree: &Arc<dyn Tree>) -> Arc<Self> {
        Arc::new(Self { tree: tree.clone(), read: Mutex::default(), listings: Mutex::default() })
    }

    /// Returns the environment and the path of each existing file that has been asked for.
    pub(super) fn files_read(&self) -> BTreeSet<(String, String)> {
        self.read.lock().clone()
    }
}

impl Tree for TrackedTree {
    fn environments(&self) -> Vec<String> {
        self.tree.environments()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let content = self.tree.read(environment, path);
        if !matches!(content, Ok(None)) {
            self.read.lock().insert((environment.into(), path.into()));
        }
        content
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        if let Some(paths) = self.listings.lock().get(environment) {
            return Ok(paths.clone());
        }
        let paths = self.tree.list(environment)?;
        self.listings.lock().insert(environment.into(), paths.clone());
        Ok(paths)
    }
}

/// Splits a `message` of the form `PATH:LINE: TEXT` into its line and its text.
fn split_line<'a>(path: &str, message: &'a str) -> Option<(usize, &'a str)> {
    let (line, text) = message.strip_prefix(path)?.strip_prefix(':')?.split_once(": ")?;
    Some((line.parse().ok()?, text))
}
