//! The settings of state runs, as plain values. The minion fills them from its configuration.

use saltern_bridge::{Bridge, Provider};
use saltern_repository::remote::{FailedEnvironments, Remotes};
use saltern_wire::Map;
use saltern_wire::io::Clock;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// A list of Salt environments, each with its directories, as in `file_roots`. Both environments
/// and directories are in search order.
pub type EnvironmentRoots = Vec<(String, Vec<PathBuf>)>;

/// The minion settings that determine where states and pillar come from and how they are rendered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateSettings {
    /// Whether states and pillar come from this host's directories and git remotes. Set by
    /// `file_client: local` or `salt-call --local`.
    pub local: bool,
    /// Whether the minion has no masters at all: it has `file_client: local`, and no `master`.
    #[serde(default)]
    pub is_masterless: bool,
    /// The git remotes of the local state tree and pillar tree.
    #[serde(default)]
    pub git: GitSettings,
    /// The local directories of the state tree.
    pub file_roots: EnvironmentRoots,
    /// The local directories of the pillar tree.
    pub pillar_roots: EnvironmentRoots,
    /// The files and directories outside `file_roots` to which symbolic links in the state tree may
    /// point.
    #[serde(default)]
    pub file_link_targets: Vec<PathBuf>,
    /// The files and directories outside `pillar_roots` to which symbolic links in the pillar tree
    /// may point.
    #[serde(default)]
    pub pillar_link_targets: Vec<PathBuf>,
    /// The globs of the paths in `file_roots` that count as absent. An assessment takes them from
    /// the master's `file_ignore_glob`.
    #[serde(skip)]
    pub ignored_files: Vec<String>,
    /// The maximum size of the cache of the masters' files between runs, in bytes.
    pub cache_bytes_max: u64,
    /// The remaining configuration keys, which templates see in `opts`.
    pub options: Map,
    /// The settings for running functions through stock Salt (the bridge), and for running
    /// read-only next to a stock salt-minion (shadow mode).
    #[serde(default)]
    pub salt: SaltSettings,
    /// The cache directory of a call over SSH. `None` selects the installed minion's cache.
    #[serde(default)]
    pub cache_dir: Option<PathBuf>,
}

impl Default for StateSettings {
    fn default() -> Self {
        let base = |dir: &str| vec![("base".into(), vec![dir.into()])];
        Self {
            local: false,
            is_masterless: false,
            git: GitSettings::default(),
            file_roots: base("/srv/salt"),
            pillar_roots: base("/srv/pillar"),
            file_link_targets: Vec::new(),
            pillar_link_targets: Vec::new(),
            ignored_files: Vec::new(),
            cache_bytes_max: 2 << 30,
            options: Map::new(),
            salt: SaltSettings::default(),
            cache_dir: None,
        }
    }
}

impl StateSettings {
    /// Returns a copy of these settings in which a git remote is fetched only if it has no
    /// checkout.
    pub(crate) fn without_fetching(&self) -> Self {
        let mut settings = self.clone();
        settings.git.keeps_last_checkout = true;
        settings
    }
}

/// The settings for the git remotes of local runs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GitSettings {
    /// The remotes in `gitfs_remotes` and `git_pillar`.
    pub remotes: Remotes,
    /// Whether the files of remotes have precedence over `file_roots` (`fileserver_backend`).
    pub files_first: bool,
    /// Whether the pillar of remotes is merged before that of `pillar_roots` (`ext_pillar_first`).
    pub pillar_first: bool,
    /// Whether each remote of pillar sees only its own files (`git_pillar_includes: false`).
    pub isolates_pillar: bool,
    /// Whether a remote is contacted only if it has no checkout yet.
    #[serde(skip)]
    pub keeps_last_checkout: bool,
    /// The environments of the state tree whose checkout failed. The field is set when `file_roots`
    /// takes over the checked-out directories and the remotes are dropped.
    #[serde(skip)]
    pub failed_environments: FailedEnvironments,
}

/// The settings for using stock Salt on the minion's host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SaltSettings {
    /// Whether stock Salt runs the functions and states that are not built in (`salt_bridge`).
    pub bridge: bool,
    /// The Salt installation to start for functions and states that are not built in, and the
    /// limits of its process.
    pub process: saltern_bridge::Settings,
    /// Whether the minion is in shadow mode (`shadow`). In that mode a stock salt-minion manages
    /// the host, and this minion makes no changes.
    pub shadow: bool,
    /// The configuration directory of the stock salt-minion (`salt_config_dir`), or `None` for
    /// Salt's default location.
    pub config_dir: Option<String>,
    /// The grains set in the configuration. They override the grains from the state tree's
    /// `_grains` modules.
    pub grains: Map,
    /// The execution modules that `disable_modules` forbids, such as `cmd`.
    #[serde(default)]
    pub disabled_modules: Vec<String>,
    /// The state modules that `disable_states` forbids.
    #[serde(default)]
    pub disabled_states: Vec<String>,
}

impl SaltSettings {
    /// Creates a bridge with the provider that `salt_bridge` selects. Python does not start yet.
    pub(crate) fn new_bridge(&self, clock: Arc<dyn Clock>) -> Bridge {
        Bridge::new(Provider::select(self.bridge), self.process.clone(), clock)
    }
}
