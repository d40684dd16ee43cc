//! The keys of Salt's configuration that the minion's own options do not have, as templates see
//! them in `opts` and through `config.get`.
//!
//! Salt's `opts` has a default for several hundred keys, so a template never gets its own default
//! for one of them. Here, such a key either has the value that describes Saltern's behaviour, or
//! reading it is an error.

use crate::data::{Value, from_json, template_error};
use saltern_wire::Value as Json;
use serde_json::json;
use std::collections::HashSet;
use std::sync::LazyLock;

/// The keys that configure parts of Salt that Saltern does not have, such as its transport, its
/// module loader and its own directories.
const UNSUPPORTED: &str = "\
    __cachedir acceptance_wait_time acceptance_wait_time_max always_verify_signature
    append_minionid_config_dirs auth_retries auth_safemode auth_timeout auth_tries auto_accept
    autoload_dynamic_modules autosign_timeout cache cache_jobs cache_sreqs clean_dynamic_modules
    cluster_mode conf_file cython_enable decrypt_pillar_default decrypt_pillar_delimiter
    decrypt_pillar_renderers default_include disable_aes_with_tls discovery
    enable_legacy_startup_events enable_zip_modules encryption_algorithm event_match_type
    extension_modules extmod_blacklist extmod_whitelist file_buffer_size file_recv
    file_recv_max_size fileserver_backend fileserver_followsymlinks fileserver_ignoresymlinks
    git_pillar_base git_pillar_branch git_pillar_depth git_pillar_disable_saltenv_mapping
    git_pillar_env git_pillar_fallback git_pillar_global_lock git_pillar_includes
    git_pillar_insecure_auth git_pillar_passphrase git_pillar_password git_pillar_privkey
    git_pillar_proxy git_pillar_pubkey git_pillar_ref_types git_pillar_refspecs git_pillar_root
    git_pillar_ssl_verify git_pillar_update_interval git_pillar_user gitfs_base gitfs_depth
    gitfs_disable_saltenv_mapping gitfs_fallback gitfs_global_lock gitfs_insecure_auth
    gitfs_mountpoint gitfs_passphrase gitfs_password gitfs_privkey gitfs_proxy gitfs_pubkey
    gitfs_ref_types gitfs_refspecs gitfs_remotes gitfs_root gitfs_saltenv gitfs_saltenv_blacklist
    gitfs_saltenv_whitelist gitfs_ssl_verify gitfs_update_interval gitfs_user gpg_cache
    gpg_cache_backend gpg_cache_ttl gpg_decrypt_must_succeed grains grains_cache_expiration
    grains_dirs hgfs_update_interval http_connect_timeout http_max_body http_request_timeout
    id_function ipc_mode ipc_write_buffer keys.cache_driver keysize log_datefmt log_datefmt_logfile
    log_file log_fmt_console log_fmt_jid log_fmt_logfile log_fmt_minion_id log_granular_levels
    log_level_logfile log_rotate_backup_count log_rotate_max_bytes loop_interval
    master_alive_interval master_failback master_failback_interval master_finger master_shuffle
    master_sign_key_name master_tries master_uri_format max_event_size metrics minion_id_caching
    minion_id_lowercase minion_id_remove_domain minion_jid_queue_hwm minion_restart_command
    minion_sign_messages minionfs_update_interval modules_max_memory multifunc_ordered
    on_demand_ext_pillar optimization_order outputter_dirs permissive_pki_access pidfile pillar
    pillar.cache_driver pillar_cache_backend pillar_cache_ttl ping_interval pki_dir
    process_count_max pub_ret publisher_acl publisher_acl_blacklist random_master
    random_reauth_delay random_startup_delay range_server reactor_niceness reactor_refresh_interval
    reactor_worker_hwm reactor_worker_threads recon_default recon_max recon_randomize rejected_retry
    render_dirs request_channel_timeout request_channel_tries resolve_dns_fallback
    resource_pillar_key restart_on_error retry_dns retry_dns_count return_retry_timer
    return_retry_timer_max return_retry_tries returner_dirs roots_update_interval
    s3fs_update_interval salt_cp_chunk_size saltpip_allow_find_links
    saltpip_disable_pip_version_check saltpip_no_deps saltpip_no_index saltpip_use_pythonpath
    scheduler_before_connect sign_pub_messages signing_algorithm snapper_states_config sock_dir
    sock_pool_size source_address source_interface_name source_publish_port source_ret_port
    ssh_merge_pillar start_event_grains svnfs_update_interval syndic_finger syndic_retries
    tcp_authentication_retries tcp_keepalive tcp_keepalive_cnt tcp_keepalive_idle
    tcp_keepalive_intvl tcp_pub_port tcp_pull_port tcp_reconnect_backoff thorium_interval
    thorium_roots thorium_top thoriumenv tracing unique_jid update_restart_services update_url
    use_os_truststore utils_dirs verify_env verify_master_pubkey_sign whitelist_state_modules
    winrepo_branch winrepo_cache_expire_max winrepo_cache_expire_min winrepo_cachefile winrepo_depth
    winrepo_dir winrepo_dir_ng winrepo_fallback winrepo_insecure_auth winrepo_installer_cache_expire
    winrepo_passphrase winrepo_password winrepo_privkey winrepo_proxy winrepo_pubkey
    winrepo_refspecs winrepo_remotes winrepo_remotes_ng winrepo_source_dir winrepo_ssl_verify
    winrepo_user zmq_filtering zmq_monitor";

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

/// Returns whether `name` is a key of Salt's configuration that has no value here, unless
/// `salt_options` gives it one.
fn is_unsupported_option(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<&str>> =
        LazyLock::new(|| UNSUPPORTED.split_whitespace().collect());
    NAMES.contains(name)
}

/// Returns the keys that have the same value on every minion that does not configure them.
pub(crate) fn fixed() -> Value {
    from_json(&FIXED_VALUES, false)
}

/// Returns the value of the option `name` if the minion does not set it, or `None` if Salt has no
/// such key either. Fails if the option is unsupported.
pub(crate) fn default_of(name: &str) -> Option<Result<Value, minijinja::Error>> {
    if is_unsupported_option(name) {
        return Some(Err(unsupported(name)));
    }
    FIXED_VALUES.get(name).map(|value| Ok(from_json(value, false)))
}

/// Returns the error for a template that reads the unsupported option `name`.
fn unsupported(name: &str) -> minijinja::Error {
    template_error(format!(
        "Salt's option '{name}' has no meaning in Saltern; remove it from the template, or give it \
         a value under salt_options in the minion's configuration"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_is_both_fixed_and_unsupported() {
        let fixed = FIXED_VALUES.as_object().expect("a mapping");
        assert_eq!(fixed["hash_type"], "sha256");
        assert!(!fixed.keys().any(|name| is_unsupported_option(name)));
    }
}
