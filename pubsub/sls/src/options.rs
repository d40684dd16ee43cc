//! The keys of Salt's configuration that the minion's own options do not have, as templates see
//! them in `opts` and through `config.get`.
//!
//! Salt's `opts` has a default for several hundred keys, so a template never gets its own default
//! for one of them. Here, such a key either has the value that describes Saltern's behaviour, or
//! Salt's default together with a warning.

use crate::data::{Value, from_json};
use saltern_wire::Value as Json;
use saltern_wire::master_options::SaltVersion;
use serde_json::json;
use std::sync::LazyLock;

/// Salt 3008's defaults for the keys that configure parts that Saltern does not have, such as its
/// transport, its module loader and its own directories.
static UNUSED_VALUES: LazyLock<Json> =
    LazyLock::new(|| include_str!("unused_options.json").parse().unwrap_or_default());

/// The keys whose default in Salt also describes Saltern, as a JSON object.
const FIXED: &str = r#"{
    "backup_mode": "", "beacons": {}, "beacons_before_connect": false, "cmd_safe": true,
    "decrypt_pillar": [], "default_top": "base", "disable_modules": [], "disable_returners": [],
    "disabled_requisites": [], "enable_fqdns_grains": false, "enable_gpu_grains": true,
    "engines": [], "env_order": [], "ext_job_cache": "", "failhard": false, "features": {},
    "file_ignore_glob": [], "file_ignore_regex": [], "fips_mode": false,
    "global_state_conditions": null, "grains_blacklist": [], "grains_cache": false,
    "grains_deep_merge": false, "grains_refresh_every": 0, "hash_type": "sha256",
    "interface": "0.0.0.0", "ipv6": null, "lock_saltenv": false, "log_level": "warning",
    "master": "salt", "master_port": 4506, "master_tops_first": false, "master_type": "str",
    "mine_enabled": true, "mine_interval": 60, "mine_return_job": false, "module_dirs": [],
    "multiprocessing": true, "open_mode": false, "password": null, "pillar_cache": false,
    "pillar_includes_override_sls": false, "pillar_mask_output": true, "pillar_merge_lists": false,
    "pillar_opts": false, "pillar_source_merging_strategy": "smart",
    "pillarenv_from_saltenv": false, "providers": {}, "proxy_host": "", "proxy_password": "",
    "proxy_port": 0, "proxy_username": "", "renderer": "jinja|yaml", "renderer_blacklist": [],
    "renderer_whitelist": [], "root_dir": "/", "schedule": {}, "sls_list": [],
    "snapper_states": false, "ssl": null, "startup_states": "", "state_aggregate": false,
    "state_auto_order": true, "state_events": false, "state_max_parallel": 0,
    "state_output": "full", "state_output_diff": false, "state_output_profile": true,
    "state_queue": false, "state_top": "top.sls", "state_top_saltenv": null, "state_verbose": true,
    "states_dirs": [], "sudo_user": "", "top_file": "", "top_file_merging_strategy": "merge",
    "transport": "zeromq", "use_master_when_local": false, "username": null, "whitelist_modules": []
}"#;

static FIXED_VALUES: LazyLock<Json> = LazyLock::new(|| FIXED.parse().unwrap_or_else(|_| json!({})));

/// Returns the keys that have the same value on every minion that does not configure them.
pub(crate) fn fixed() -> Value {
    from_json(&FIXED_VALUES, false)
}

/// Returns the names for which [`default_of`] has a value.
pub(crate) fn fixed_names() -> impl Iterator<Item = &'static str> {
    FIXED_VALUES.as_object().into_iter().flatten().map(|(name, _)| name.as_str())
}

/// Returns the names for which [`unused_default_of`] has a value.
pub(crate) fn unused_names() -> impl Iterator<Item = &'static str> {
    UNUSED_VALUES.as_object().into_iter().flatten().map(|(name, _)| name.as_str())
}

/// Returns Salt's default for the option `name`, if that value also describes how Saltern behaves.
/// Returns `None` for any other option.
pub(crate) fn default_of(name: &str) -> Option<Value> {
    FIXED_VALUES.get(name).map(|value| from_json(value, false))
}

/// Returns the default in Salt `version` for an option that has no effect in Saltern, such as
/// `zmq_monitor`. Returns `None` for any other option.
pub(crate) fn unused_default_of(name: &str, version: SaltVersion) -> Option<Value> {
    match (name, version) {
        ("gpg_decrypt_must_succeed" | "zmq_monitor", SaltVersion::V3006) => Some(false.into()),
        ("master_tries", SaltVersion::V3006) => Some(1.into()),
        _ => UNUSED_VALUES.get(name).map(|value| from_json(value, false)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_is_both_fixed_and_unused() {
        let fixed = FIXED_VALUES.as_object().expect("a mapping");
        assert_eq!(fixed["hash_type"], "sha256");
        assert!(!fixed.keys().any(|name| UNUSED_VALUES.get(name).is_some()));
    }
}
