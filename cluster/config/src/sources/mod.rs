//! The directories and remotes that a master follows, under Salt's keys.

mod remote;

pub use remote::{Location, RefType, Remote, RemoteEntry, RemoteOptions};

use saltern_repository::boundary::Links;
use saltern_wire::environment::{SOURCES_MAX, SourceKind};
use saltern_wire::files::{Environment, TreeKind};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// `file_roots` or `pillar_roots`: the directories of each environment.
pub type Roots = BTreeMap<Environment, Vec<PathBuf>>;

/// An item of `fileserver_backend`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// `file_roots`.
    Roots,
    /// `gitfs_remotes`.
    #[serde(alias = "git")]
    Gitfs,
}

/// What a master's file says of sources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourcesConfig {
    /// The order of directories and remotes of files; directories first if it is empty.
    pub fileserver_backend: Vec<Backend>,
    /// Watched directories of files.
    pub file_roots: Roots,
    /// Watched directories of pillar.
    pub pillar_roots: Roots,
    /// Globs of paths in watched directories that are left out.
    pub file_ignore_glob: Vec<String>,
    /// Files and directories outside `file_roots` that its links may lead to.
    pub file_link_targets: Vec<PathBuf>,
    /// The same for `pillar_roots`.
    pub pillar_link_targets: Vec<PathBuf>,
    /// The size from which each of the two repositories takes only small pushes, in bytes.
    pub repository_bytes_max: u64,
    /// Globs of SLS files whose syntax is not checked.
    pub sls_check_ignore: Vec<String>,
    /// Remotes of files.
    pub gitfs_remotes: Vec<Remote>,
    /// Remotes of pillar.
    pub git_pillar: Vec<Remote>,
    /// How often the leader asks the remotes.
    pub update_interval: Duration,
}

impl SourcesConfig {
    /// Refuses keys that contradict each other.
    pub fn check(&self) -> Result<(), String> {
        let backends = [
            (Backend::Roots, "roots", "file_roots", self.file_roots.is_empty()),
            (Backend::Gitfs, "gitfs", "gitfs_remotes", self.gitfs_remotes.is_empty()),
        ];

        for (backend, name, key, is_unused) in backends {
            if !is_unused
                && !self.fileserver_backend.is_empty()
                && !self.fileserver_backend.contains(&backend)
            {
                return Err(format!("{key} has no effect: add `{name}` to fileserver_backend"));
            }
        }

        let mut dirs = self.file_roots.values().chain(self.pillar_roots.values()).flatten();
        if let Some(dir) = dirs.find(|dir| dir.is_relative() || dir.to_string_lossy().contains('*'))
        {
            return Err(format!(
                "{} cannot be watched: name a directory by its absolute path",
                dir.display()
            ));
        }

        for tree in TreeKind::ALL {
            let Links { roots, targets, option } = self.links(tree);
            if let Some(target) = targets.iter().find(|target| target.is_relative()) {
                return Err(format!(
                    "{option} has the relative path {}: make it absolute",
                    target.display()
                ));
            }

            if roots.is_empty() && !targets.is_empty() {
                return Err(format!(
                    "{option} has no effect, because this master watches no directory of {tree}: \
                     remove it"
                ));
            }
        }

        if self.update_interval.is_zero() {
            return Err("gitfs_update_interval is 0: give it at least 1 second".into());
        }

        Ok(())
    }

    /// Returns the watched directories of `tree`, by environment.
    pub fn roots(&self, tree: TreeKind) -> &Roots {
        match tree {
            TreeKind::Files => &self.file_roots,
            TreeKind::Pillar => &self.pillar_roots,
        }
    }

    /// Where the links in the watched directories of `tree` may lead.
    pub fn links(&self, tree: TreeKind) -> Links {
        let (targets, option) = match tree {
            TreeKind::Files => (&self.file_link_targets, "file_link_targets"),
            TreeKind::Pillar => (&self.pillar_link_targets, "pillar_link_targets"),
        };
        Links {
            roots: self.roots(tree).values().flatten().cloned().collect(),
            targets: targets.clone(),
            option,
        }
    }

    /// Returns the git remotes of `tree`.
    pub fn remotes(&self, tree: TreeKind) -> &[Remote] {
        match tree {
            TreeKind::Files => &self.gitfs_remotes,
            TreeKind::Pillar => &self.git_pillar,
        }
    }

    /// The place in the overlay of source number `index` of its kind. What people push goes before
    /// what masters follow.
    pub fn rank(&self, tree: TreeKind, kind: SourceKind, index: usize) -> u32 {
        let remotes_first =
            tree == TreeKind::Files && self.fileserver_backend.first() == Some(&Backend::Gitfs);
        let group = match kind {
            SourceKind::Directory => 0,
            SourceKind::Push => 1,
            SourceKind::Remote if remotes_first => 2,
            SourceKind::Roots => 3,
            SourceKind::Remote => 4,
        };
        (group * SOURCES_MAX + index) as u32
    }
}
