//! The settings for the directories and git remotes from which a master publishes state files and
//! pillar. They use Salt's key names.

pub use saltern_repository::remote::{
    Backend, Location, Locations, RefMapping, RefType, Refs, Remote, RemoteEntry, RemoteOptions,
};

use saltern_model::environment::SOURCES_MAX;
use saltern_repository::boundary::LinkPolicy;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The directories of each environment, as in `file_roots` or `pillar_roots`.
pub type Roots = BTreeMap<Environment, Vec<PathBuf>>;

/// The settings for the directories and git remotes from which a master publishes files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourcesConfig {
    /// The precedence of `file_roots` and `gitfs_remotes`. If it is empty, `file_roots` comes
    /// first.
    pub fileserver_backend: Vec<Backend>,
    /// The watched directories of state files.
    pub file_roots: Roots,
    /// The watched directories of pillar files.
    pub pillar_roots: Roots,
    /// The watched directories of reaction files.
    pub reactor_roots: Roots,
    /// Globs of paths in the watched directories that are not published.
    pub file_ignore_glob: Vec<String>,
    /// The files and directories outside `file_roots` that symbolic links in it may point to.
    pub file_link_targets: Vec<PathBuf>,
    /// The files and directories outside `pillar_roots` that symbolic links in it may point to.
    pub pillar_link_targets: Vec<PathBuf>,
    /// The files and directories outside `reactor_roots` that symbolic links in it may point to.
    pub reactor_link_targets: Vec<PathBuf>,
    /// The size in bytes above which a repository accepts only small pushes. It applies separately
    /// to the repositories of state files and of pillar.
    pub repository_bytes_max: u64,
    /// Globs of SLS files whose syntax is not checked.
    pub sls_check_ignore: Vec<String>,
    /// The git remotes of state files.
    pub gitfs_remotes: Vec<Remote>,
    /// The git remotes of pillar files.
    pub git_pillar: Vec<Remote>,
    /// The interval at which the leader polls the git remotes of state files.
    pub update_interval: Duration,
    /// The interval at which the leader polls the git remotes of pillar files.
    pub pillar_update_interval: Duration,
}

/// The reason why the settings of the sources are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourcesError {
    /// A key configures a backend that `fileserver_backend` does not list.
    #[error(
        "`{key}` has no effect because its backend is not enabled; add `{name}` to \
         fileserver_backend"
    )]
    BackendDisabled {
        /// The key of the configuration.
        key: &'static str,
        /// The name of the backend.
        name: &'static str,
    },
    /// `reactor_roots` names an environment other than `base`.
    #[error(
        "`reactor_roots` names the environment {name}, which no rule can use; list the directories \
         under base"
    )]
    ReactorEnvironment {
        /// The environment.
        name: Environment,
    },
    /// A directory is relative, or contains `*`.
    #[error(
        "cannot watch {}: a directory in file_roots, pillar_roots or reactor_roots must be an \
         absolute path without `*`",
        .dir.display()
    )]
    Unwatchable {
        /// The directory.
        dir: PathBuf,
    },
    /// A link target is relative.
    #[error("`{option}` contains the relative path {}; use an absolute path", .target.display())]
    RelativeLinkTarget {
        /// The key that lists the link targets.
        option: &'static str,
        /// The link target.
        target: PathBuf,
    },
    /// A tree has link targets, but no watched directory.
    #[error(
        "`{option}` has no effect because this master watches no directory of {tree}; remove it"
    )]
    UnusedLinkTargets {
        /// The key that lists the link targets.
        option: &'static str,
        /// The tree.
        tree: TreeKind,
    },
    /// An update interval is zero.
    #[error("{key} is 0; set it to at least 1 (seconds)")]
    ZeroInterval {
        /// The key of the configuration.
        key: &'static str,
    },
}

impl SourcesConfig {
    /// Validates the settings.
    ///
    /// Fails with a message for the operator if a key would have no effect, a path is relative, a
    /// watched path contains `*`, or the update interval is zero.
    pub fn check(&self) -> Result<(), SourcesError> {
        // A backend that is configured must be listed in `fileserver_backend`, if that is set.
        let backends = [
            (Backend::Roots, "roots", "file_roots", self.file_roots.is_empty()),
            (Backend::Gitfs, "gitfs", "gitfs_remotes", self.gitfs_remotes.is_empty()),
        ];

        for (backend, name, key, is_unused) in backends {
            if !is_unused && !backend.is_enabled_by(&self.fileserver_backend) {
                return Err(SourcesError::BackendDisabled { key, name });
            }
        }

        if let Some(name) = self.reactor_roots.keys().find(|name| **name != Environment::base()) {
            return Err(SourcesError::ReactorEnvironment { name: name.clone() });
        }

        let mut dirs = self.file_roots.values().flatten().chain(self.confidential_roots());
        if let Some(dir) = dirs.find(|dir| dir.is_relative() || dir.to_string_lossy().contains('*'))
        {
            return Err(SourcesError::Unwatchable { dir: dir.clone() });
        }

        // Link targets are the places outside a watched directory that its symbolic links may point
        // to. They must be absolute, and need a watched directory to have any effect.
        for tree in TreeKind::WITH_SOURCES {
            let LinkPolicy { roots, targets, option } = self.links(tree);
            if let Some(target) = targets.iter().find(|target| target.is_relative()) {
                return Err(SourcesError::RelativeLinkTarget { option, target: target.clone() });
            }

            if roots.is_empty() && !targets.is_empty() {
                return Err(SourcesError::UnusedLinkTargets { option, tree });
            }
        }

        for (key, interval) in [
            ("gitfs_update_interval", self.update_interval),
            ("git_pillar_update_interval", self.pillar_update_interval),
        ] {
            if interval.is_zero() {
                return Err(SourcesError::ZeroInterval { key });
            }
        }

        Ok(())
    }

    /// Returns the watched directories of `tree`, by environment.
    pub fn roots(&self, tree: TreeKind) -> &Roots {
        static NONE: Roots = Roots::new();
        match tree {
            TreeKind::Files => &self.file_roots,
            TreeKind::Pillar => &self.pillar_roots,
            TreeKind::Reactor => &self.reactor_roots,
            TreeKind::Binaries => &NONE,
        }
    }

    /// Returns the watched directories whose files minions must not read.
    pub fn confidential_roots(&self) -> impl Iterator<Item = &PathBuf> {
        self.pillar_roots.values().chain(self.reactor_roots.values()).flatten()
    }

    /// Returns the paths that symbolic links in the watched directories of `tree` may point to.
    pub fn links(&self, tree: TreeKind) -> LinkPolicy {
        let (targets, option) = match tree {
            TreeKind::Files => (&self.file_link_targets, "file_link_targets"),
            TreeKind::Pillar => (&self.pillar_link_targets, "pillar_link_targets"),
            TreeKind::Reactor => (&self.reactor_link_targets, "reactor_link_targets"),
            TreeKind::Binaries => (&Vec::new(), ""),
        };
        LinkPolicy {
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
            TreeKind::Reactor | TreeKind::Binaries => &[],
        }
    }

    /// Returns the interval at which the leader polls the git remotes of `tree`.
    pub fn interval(&self, tree: TreeKind) -> Duration {
        match tree {
            TreeKind::Files | TreeKind::Reactor | TreeKind::Binaries => self.update_interval,
            TreeKind::Pillar => self.pillar_update_interval,
        }
    }

    /// Returns the precedence of a file source (such as a watched directory or a git remote) among
    /// those of an environment. If several have the same file, the lowest rank wins.
    ///
    /// `index` is the source's position among those of its `kind`. Sources that users push or
    /// upload rank before those from the configuration.
    pub fn rank(&self, tree: TreeKind, kind: SourceKind, index: usize) -> u32 {
        let remotes_first =
            tree == TreeKind::Files && Backend::are_remotes_first(&self.fileserver_backend);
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
