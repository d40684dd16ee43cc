//! Builds the pillar settings from the configuration keys.

use crate::keys::MasterKeys;
use crate::pillar::{BridgeConfig, PillarConfig, WorkerConfig};

/// The default of `gpg_keydir`. It is not under `/etc`, because gpg writes locks and sockets next
/// to its keys.
const GPG_KEYDIR: &str = "/var/lib/saltern/gpgkeys";

/// The lowest memory limit for a template worker, in MiB. With less, a worker may fail to start.
const MEMORY_MIB_MIN: u64 = 128;

/// Builds the configuration of pillar rendering from the master's configuration `keys`.
///
/// `worker` configures the process that renders pillar, and `bridge` the use of an installed Salt.
pub(super) fn resolve(keys: &MasterKeys) -> PillarConfig {
    PillarConfig {
        external: keys.ext_pillar.clone().unwrap_or_default(),
        external_first: keys.ext_pillar_first.unwrap_or(false),
        isolates_repositories: !keys.git_pillar_includes.unwrap_or(true),
        host_access: keys.pillar_host_access.unwrap_or(false),
        tells_causes: !keys.pillar_safe_render_error.unwrap_or(true),
        merges_tops: keys.pillar_merge_top_files,
        trusts_job_pillar: keys.pillar_trust_job_pillar.unwrap_or(false),
        trusts_pillarenv: keys.pillar_trust_pillarenv.unwrap_or(false),
        worker: worker(keys),
        bridge: bridge(keys),
        vault: keys.vault.clone(),
        gpg_keydir: keys.gpg_keydir.clone().unwrap_or_else(|| GPG_KEYDIR.into()),
    }
}

fn worker(keys: &MasterKeys) -> WorkerConfig {
    let defaults = WorkerConfig::default();
    WorkerConfig {
        memory_mib: keys
            .pillar_memory_mib
            .map_or(defaults.memory_mib, |mib| u64::from(mib.get()).max(MEMORY_MIB_MIN)),
        timeout_seconds: keys
            .pillar_timeout_seconds
            .map_or(defaults.timeout_seconds, |seconds| seconds.get().into()),
        ..defaults
    }
}

fn bridge(keys: &MasterKeys) -> BridgeConfig {
    let mut options = keys.salt_options.clone().unwrap_or_default();
    if let Some(directory) = &keys.extension_modules {
        options.insert("extension_modules".into(), directory.as_str().into());
    }

    let defaults = BridgeConfig::default();
    BridgeConfig {
        enabled: keys.salt_bridge.unwrap_or(false),
        tops: keys.master_tops.clone().unwrap_or_default(),
        options,
        python: keys.salt_python.clone(),
        timeout_seconds: keys
            .salt_bridge_timeout_seconds
            .map_or(defaults.timeout_seconds, u64::from),
        memory_mib: keys.salt_bridge_memory_mib.map_or(defaults.memory_mib, u64::from),
    }
}
