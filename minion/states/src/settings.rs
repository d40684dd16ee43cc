//! The settings of state runs, as plain values. The minion fills them from its configuration.

use saltern_wire::Map;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Environments with their directories, both in the order in which they are searched.
pub type Directories = Vec<(String, Vec<PathBuf>)>;

/// Where states and pillar come from, and how they are rendered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateSettings {
    /// Whether the directories of this host stand in for the masters: `file_client: local`, or
    /// `salt-call --local`.
    pub local: bool,
    /// The state tree.
    pub file_roots: Directories,
    /// The pillar tree.
    pub pillar_roots: Directories,
    /// Files and directories outside `file_roots` that its links may lead to.
    #[serde(default)]
    pub file_link_targets: Vec<PathBuf>,
    /// Files and directories outside `pillar_roots` that its links may lead to.
    #[serde(default)]
    pub pillar_link_targets: Vec<PathBuf>,
    /// Bytes of the masters' files that are kept between runs.
    pub cache_bytes_max: u64,
    /// The other keys, as templates see them in `opts`.
    pub options: Map,
    /// The bridge and shadow mode.
    #[serde(default)]
    pub salt: SaltSettings,
}

impl Default for StateSettings {
    fn default() -> Self {
        let base = |dir: &str| vec![("base".into(), vec![dir.into()])];
        Self {
            local: false,
            file_roots: base("/srv/salt"),
            pillar_roots: base("/srv/pillar"),
            file_link_targets: Vec::new(),
            pillar_link_targets: Vec::new(),
            cache_bytes_max: 2 << 30,
            options: Map::new(),
            salt: SaltSettings::default(),
        }
    }
}

/// How the minion uses stock Salt.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SaltSettings {
    /// `salt_bridge`: Salt runs what is not built in.
    pub bridge: bool,
    /// Which Salt, within which limits.
    pub process: saltern_bridge::Settings,
    /// `shadow`: a salt-minion manages this host, and this minion only looks.
    pub shadow: bool,
    /// `salt_config_dir`: the configuration of that salt-minion, where it is not in Salt's usual
    /// place.
    pub config_dir: Option<String>,
    /// The grains of the configuration, which win over those of the tree's `_grains`.
    pub grains: Map,
}
