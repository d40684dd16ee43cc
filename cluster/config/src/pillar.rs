//! The pillar settings of a master. They come from `master.yaml`, under Salt's key names where Salt
//! has an equivalent.

pub use saltern_wire::ext_pillar::{
    ExtPillar, ExtPillarSource, Http, Vault, VaultPath, placeholder_names,
};

use saltern_wire::Map;
use serde::Serialize;
use std::path::PathBuf;

/// The settings with which this master renders pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct PillarConfig {
    /// The `ext_pillar` sources, in the order in which they are merged.
    pub external: Vec<ExtPillar>,
    /// Whether external sources are read before the pillar tree (`ext_pillar_first`). Templates
    /// then see the external data and override it.
    pub external_first: bool,
    /// Whether each repository of `git_pillar` sees only its own files. This is the opposite of
    /// `git_pillar_includes`.
    pub isolates_repositories: bool,
    /// Whether templates may run commands and read files on this master (`pillar_host_access`).
    pub host_access: bool,
    /// Whether minions get the full text of every rendering error. This is the opposite of
    /// `pillar_safe_render_error`.
    pub tells_causes: bool,
    /// Whether the top files of environments other than `base` are merged
    /// (`pillar_merge_top_files`). With `None`, they are merged only for environments to which no
    /// user has pushed.
    pub merges_tops: Option<bool>,
    /// Whether top files, templates and external sources see the `pillar=` argument of every job,
    /// as in Salt, and not only that of admins (`pillar_trust_job_pillar`).
    pub trusts_job_pillar: bool,
    /// Whether any `pillarenv` selects the top file of its environment, as in Salt
    /// (`pillar_trust_pillarenv`).
    pub trusts_pillarenv: bool,
    /// The settings of the processes that render templates.
    pub worker: WorkerConfig,
    /// The settings for calling stock Salt.
    pub bridge: BridgeConfig,
    /// The Vault server. Only its rules are in the digest with which masters compare their pillar
    /// settings, because each master may use its own nearby server.
    #[serde(skip)]
    pub vault: Option<Vault>,
    /// The directory with the keys for gpg and sops.
    #[serde(skip)]
    pub gpg_keydir: PathBuf,
}

impl PillarConfig {
    /// Returns whether a pillar may have values to mask although its minion has no secret.
    pub fn has_secret_sources(&self) -> bool {
        let has_profile = self.bridge.options.values().any(|option| option["driver"].is_string());
        self.external.iter().any(|source| source.is_secret)
            || self.vault.as_ref().is_some_and(|vault| !vault.access.is_empty())
            || (self.host_access && has_profile)
            || self.gpg_keydir.is_dir()
    }
}

/// The settings of the worker processes in which this master parses and renders templates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WorkerConfig {
    /// The executable to start as a worker. It must call `saltern_render::run_worker_if_asked`.
    /// With `None`, templates run in the master's own process, which simulations require.
    #[serde(skip)]
    pub program: Option<PathBuf>,
    /// The memory limit of each worker, in MiB (`pillar_memory_mib`).
    pub memory_mib: u64,
    /// The time limit for the templates of one minion, in seconds (`pillar_timeout_seconds`).
    pub timeout_seconds: u64,
}

impl Default for WorkerConfig {
    fn default() -> Self {
        Self { program: None, memory_mib: 512, timeout_seconds: 60 }
    }
}

/// The settings for running Python on this master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BridgeConfig {
    /// Whether stock Salt may be used (`salt_bridge`).
    pub enabled: bool,
    /// The `master_tops` modules with their arguments.
    pub tops: Map,
    /// The `salt_options` and `extension_modules`, which only Python sees. They are left out of the
    /// digest with which masters compare their pillar settings, because each master may have its
    /// own paths and passwords.
    #[serde(skip)]
    pub options: Map,
    /// The Python interpreter. If `None`, the bridge looks for one.
    #[serde(skip)]
    pub python: Option<PathBuf>,
    /// The time limit for one call of a module, in seconds.
    #[serde(skip)]
    pub timeout_seconds: u64,
    /// The limit on the resident memory of one Python process, in MiB.
    #[serde(skip)]
    pub memory_mib: u64,
}

impl Default for BridgeConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            tops: Map::new(),
            options: Map::new(),
            python: None,
            // The same limit as for any other program that a rendering runs.
            timeout_seconds: 15,
            memory_mib: 512,
        }
    }
}

impl PillarConfig {
    /// Returns a digest of the settings that affect rendering. Masters with the same digest render
    /// pillars the same way.
    pub fn digest(&self) -> String {
        let mut settings = serde_json::to_value(self).unwrap_or_default();
        if let Some(vault) = self.vault.as_ref().filter(|vault| !vault.access.is_empty()) {
            settings["vault"] = serde_json::json!([vault.access, vault.limits_ext_pillar]);
        }
        settings.sort_all_objects();
        blake3::hash(settings.to_string().as_bytes()).to_string()
    }
}

/// Returns the pillar keys that the Vault paths in `sources` refer to with `{pillar[key]}`. For a
/// nested key, only the innermost name is returned.
pub fn path_keys(sources: &[ExtPillar]) -> Vec<String> {
    let mut keys = Vec::new();
    for ExtPillar { source, .. } in sources {
        if let ExtPillarSource::Vault(VaultPath { path, .. }) = source {
            let names = placeholder_names(path, ['{', '}'])
                .filter_map(|name| name.strip_suffix(']')?.rsplit('[').next());
            keys.extend(names.map(str::to_owned));
        }
    }
    keys
}
