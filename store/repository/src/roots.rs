//! The rules by which a master reads `file_roots`, `pillar_roots` and `reactor_roots` (ADR 137).
//!
//! The master's watchers read each root through [`Roots::directory`]. `saltern migrate import` and
//! `saltern migrate assess` call [`Roots::check`], which takes the same steps but stores nothing.

use crate::boundary::LinkPolicy;
use crate::content::{ContentCheck, pointer_error};
use crate::dir::Directory;
use crate::engine::RepositoryError;
use saltern_wire::files::TreeKind;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The directories in a master's configuration, for all environments, with the keys that decide
/// what is published of them.
#[derive(Debug, Clone, Default)]
pub struct Roots {
    /// The directories of `file_roots`.
    pub files: Vec<PathBuf>,
    /// The directories of `pillar_roots`.
    pub pillar: Vec<PathBuf>,
    /// The directories of `reactor_roots`.
    pub reactor: Vec<PathBuf>,
    /// The further paths to which the links of each tree may lead, such as `file_link_targets`.
    pub link_targets: BTreeMap<TreeKind, Vec<PathBuf>>,
    /// The globs of `file_ignore_glob`.
    pub ignored: Vec<String>,
    /// The globs of `sls_check_ignore`.
    pub unchecked: Vec<String>,
    /// The real paths of the master's keys and data.
    pub private: Vec<PathBuf>,
}

/// A problem that a master would report about one of its roots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The tree that the root belongs to.
    pub tree: TreeKind,
    /// The root, as it is configured.
    pub root: PathBuf,
    /// The path inside the root. Empty if the problem concerns the whole root.
    pub path: String,
    /// The effect of the problem.
    pub kind: FindingKind,
    /// The description of the problem, which names the path.
    pub message: String,
}

/// The effect of a [`Finding`], unless `strict` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindingKind {
    /// The root is not published.
    Refused,
    /// The path is not published, and reading it fails.
    LeftOut,
    /// The file is published, although it has a syntax error or is a Git LFS pointer.
    Broken,
}

/// A function that returns the syntax error of an SLS file, given its path and its content.
type SyntaxCheck<'a> = &'a dyn Fn(&str, &[u8]) -> Option<String>;

impl Roots {
    /// Returns the directory through which the root `path` of `tree` is read.
    ///
    /// Call this before each scan, because a private root may be a link whose target changes.
    pub fn directory(&self, tree: TreeKind, path: &Path) -> Directory {
        // Every minion can read the state tree.
        let mut private = self.private.clone();
        if tree == TreeKind::Files {
            let confidential = self.pillar.iter().chain(&self.reactor);
            private.extend(confidential.filter_map(|path| path.canonicalize().ok()));
        }

        let (roots, option) = self.of_tree(tree);
        let targets = self.link_targets.get(&tree).cloned().unwrap_or_default();
        let links = LinkPolicy { roots: roots.into(), targets, option };
        Directory { path: path.into(), ignored: self.ignored.clone(), links, private }
    }

    /// Returns what a master would report about these roots if it ran as the current user.
    pub fn check(&self, syntax_error: SyntaxCheck<'_>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for tree in TreeKind::WITH_SOURCES {
            for root in BTreeSet::from_iter(self.of_tree(tree).0) {
                let mut report = |kind, path: &str, message| {
                    let path = path.to_owned();
                    findings.push(Finding { tree, root: root.clone(), path, kind, message });
                };
                let directory = self.directory(tree, root);
                if let Err(error) = self.check_root(&directory, syntax_error, &mut report) {
                    report(FindingKind::Refused, "", error.to_string());
                }
            }
        }
        findings
    }

    /// Passes the kind, the path and the message of each problem in `directory` to `report`. Fails
    /// if the whole directory is refused.
    fn check_root(
        &self,
        directory: &Directory,
        syntax_error: SyntaxCheck<'_>,
        mut report: impl FnMut(FindingKind, &str, String),
    ) -> Result<(), RepositoryError> {
        let scan = directory.scan_leaving_out()?;
        for (path, message) in &scan.left_out().0 {
            report(FindingKind::LeftOut, path, message.clone());
        }

        for (path, size) in scan.file_sizes() {
            let is_sls = match ContentCheck::of(&path, size, &self.unchecked) {
                ContentCheck::Unneeded | ContentCheck::TooLarge => continue,
                ContentCheck::Pointer => false,
                ContentCheck::Syntax => true,
            };
            let content = directory.read_start(&path, size)?;
            let of_syntax = || if is_sls { syntax_error(&path, &content) } else { None };
            if let Some(message) = pointer_error(&path, &content).or_else(of_syntax) {
                report(FindingKind::Broken, &path, message);
            }
        }
        Ok(())
    }

    /// Returns the roots of `tree`, and the key that allows further targets for their links.
    fn of_tree(&self, tree: TreeKind) -> (&[PathBuf], &'static str) {
        match tree {
            TreeKind::Files => (&self.files, "file_link_targets"),
            TreeKind::Pillar => (&self.pillar, "pillar_link_targets"),
            TreeKind::Reactor => (&self.reactor, "reactor_link_targets"),
            TreeKind::Binaries => (&[], ""),
        }
    }
}
