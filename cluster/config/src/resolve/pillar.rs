//! The keys that concern the pillar.

use crate::keys::Layer;
use crate::pillar::{BridgeConfig, PillarConfig, WorkerConfig};
use serde_json::json;

/// Not below `/etc`: gpg writes locks and sockets beside its keys.
const GPG_KEYDIR: &str = "/var/lib/saltern/gpgkeys";

/// With less memory than this a worker may not start.
const MEMORY_MIB_MIN: u64 = 128;

pub(crate) fn of(layer: &Layer) -> PillarConfig {
    let options = [
        ("pillar_source_merging_strategy", json!(layer.pillar_source_merging_strategy)),
        ("pillar_merge_lists", json!(layer.pillar_merge_lists)),
        ("pillar_includes_override_sls", json!(layer.pillar_includes_override_sls)),
        ("renderer", json!(layer.renderer)),
        ("jinja_sls_env", json!(layer.jinja_sls_env)),
        ("allow_undefined", json!(layer.allow_undefined)),
        ("nodegroups", json!(layer.nodegroups)),
    ];
    // A default that is written out makes no other configuration.
    let defaults = [json!(null), json!(false), json!({}), json!("smart"), json!("jinja|yaml")];
    let options = options.into_iter().filter(|(_, value)| !defaults.contains(value));
    PillarConfig {
        options: options.map(|(key, value)| (key.into(), value)).collect(),
        external: layer.ext_pillar.clone().unwrap_or_default(),
        external_first: layer.ext_pillar_first.unwrap_or(false),
        host_access: layer.pillar_host_access.unwrap_or(false),
        tells_causes: !layer.pillar_safe_render_error.unwrap_or(true),
        merges_tops: layer.pillar_merge_top_files,
        trusts_job_pillar: layer.pillar_trust_job_pillar.unwrap_or(false),
        trusts_pillarenv: layer.pillar_trust_pillarenv.unwrap_or(false),
        worker: worker(layer),
        bridge: bridge(layer),
        vault: layer.vault.clone(),
        gpg_keydir: layer.gpg_keydir.clone().unwrap_or_else(|| GPG_KEYDIR.into()),
    }
}

fn worker(layer: &Layer) -> WorkerConfig {
    let usual = WorkerConfig::default();
    WorkerConfig {
        memory_mib: layer.pillar_memory_mib.map_or(usual.memory_mib, |mib| u64::from(mib.get()).max(MEMORY_MIB_MIN)),
        timeout_seconds: layer.pillar_timeout_seconds.map_or(usual.timeout_seconds, |seconds| seconds.get().into()),
        ..usual
    }
}

fn bridge(layer: &Layer) -> BridgeConfig {
    let mut options = layer.salt_options.clone().unwrap_or_default();
    if let Some(directory) = &layer.extension_modules {
        options.insert("extension_modules".into(), directory.as_str().into());
    }

    let defaults = BridgeConfig::default();
    BridgeConfig {
        enabled: layer.salt_bridge.unwrap_or(false),
        tops: layer.master_tops.clone().unwrap_or_default(),
        options,
        python: layer.salt_python.clone(),
        timeout_seconds: layer.salt_bridge_timeout_seconds.map_or(defaults.timeout_seconds, u64::from),
        memory_mib: layer.salt_bridge_memory_mib.map_or(defaults.memory_mib, u64::from),
    }
}
