//! The keys of Salt's master, as the templates that a master renders see them in `opts` and through
//! `config.get`.
//!
//! Reading a key that Salt's master has either gives its value or fails. The key is never just
//! undefined, because `opts.get('key', 'default')` would then silently give another result than in
//! Salt.

use super::{Renderer, current_renderer, record_option, rewrite, warn};
use crate::data::values::{Fallback, SEARCHED_VALUES_MAX, has_fallback, listed, objects_in};
use crate::data::{Value, from_json, map_of, template_error};
use crate::options;
use saltern_wire::id::MASTER_ID;

/// The source of the options that `opts` does not store.
pub(super) static FALLBACK: Fallback =
    Fallback { value_of: default_of, list: known_defaults, on_read: record_option };

/// The warning for a template that uses all of `opts`.
const INCOMPLETE: &str =
    "opts is used as a whole, but has fewer options than in Salt; read each option by its name";

/// The keys of Salt's master that a template cannot read unless [`super::Host::master_option`]
/// provides a value. The same goes for the keys that [`options::unused_default_of`] knows.
const WITHOUT_VALUE: &str = "\
    __fs_update allow_minion_key_revoke archive_jobs auth_events auth_events_pend_autosign_grains
    auth_mode autoreject_file autosign_file autosign_grains_dir azurefs_update_interval cachedir
    cli_summary client_acl_verify cluster_auto_replace_voters cluster_demote_cooldown
    cluster_encryption_algorithm cluster_id cluster_isolated_filesystem cluster_key_pass
    cluster_max_log_size cluster_max_voters cluster_min_voters cluster_peers cluster_pki_dir
    cluster_pool_port cluster_pub_fingerprint cluster_secret cluster_voter_health_check_interval
    cluster_voter_timeout con_cache config_dir detect_remote_minions django_auth_path
    django_auth_settings drop_messages_signature_fail dummy_pub eauth_acl_module eauth_tokens
    eauth_tokens.cache_driver eauth_tokens.cluster_id enable_ssh_minions enforce_mine_cache
    engines event_publisher_niceness event_return event_return_blacklist event_return_niceness
    event_return_queue event_return_whitelist ext_job_cache ext_pillar ext_pillar_first
    external_auth file_ignore_glob file_ignore_regex file_roots fileserver_interval
    fileserver_update_niceness fileserver_verify_config gather_job_timeout
    git_pillar_verify_config gpg_keydir hgfs_base hgfs_branch_method hgfs_mountpoint hgfs_remotes
    hgfs_root hgfs_saltenv_blacklist hgfs_saltenv_whitelist interface ipv6 job_cache
    job_cache_store_endtime keep_acl_in_token keep_jobs keep_jobs_seconds key_cache key_logfile
    key_pass local log_level maintenance_interval maintenance_niceness master_async_mworker
    master_id master_job_cache master_mworker_max_inflight master_pubkey_signature master_roots
    master_sign_pubkey master_stats master_stats_event_iter master_tops
    master_use_pubkey_signature max_minions max_open_files memcache_debug memcache_expire_seconds
    memcache_full_cleanup memcache_max_items min_extra_mods minimum_auth_version minion_data_cache
    minion_data_cache_events minionfs_blacklist minionfs_env minionfs_mountpoint
    minionfs_whitelist module_dirs mworker_niceness mworker_queue_niceness netapi_allow_raw_shell
    netapi_enable_clients pass_dir pass_gnupghome pass_strict_fetch pass_variable_prefix peer
    peer_run permissive_acl pillar_roots pillar_safe_render_error pillar_version ping_on_rotate
    presence_events preserve_minion_cache pub_hwm pub_server_niceness pub_server_write_queue_size
    publish_drain_timeout publish_port publish_session publish_signing_algorithm publish_timeout
    queue_dirs reactor regen_thin remote_minions_port req_server_niceness
    request_server_aes_session request_server_ttl require_minion_sign_messages rest_cherrypy
    rest_tornado ret_port rotate_aes_key runner_dirs runner_returns schedule search serial
    show_jid show_timeout signing_key_pass sqlite_queue_dir ssh_config_file ssh_identities_only
    ssh_keepalive ssh_keepalive_count_max ssh_keepalive_interval ssh_list_nodegroups ssh_log_file
    ssh_passwd ssh_port ssh_priv_passwd ssh_scan_ports ssh_scan_timeout ssh_sudo ssh_sudo_user
    ssh_timeout ssh_use_home_key ssh_user state_output state_output_diff state_output_profile
    state_verbose sudo_acl svnfs_branches svnfs_mountpoint svnfs_remotes svnfs_root
    svnfs_saltenv_blacklist svnfs_saltenv_whitelist svnfs_tags svnfs_trunk syndic_dir
    syndic_event_forward_timeout syndic_failover syndic_forward_all_events
    syndic_jid_forward_cache_hwm syndic_log_file syndic_master syndic_pidfile syndic_wait
    tcp_master_pub_port tcp_master_publish_pull tcp_master_pull_port tcp_master_workers
    thin_exclude_saltexts thin_extra_mods thin_saltext_allowlist thin_saltext_blocklist timeout
    token_dir token_expire token_expire_user_override user worker_pools worker_pools_enabled
    worker_threads zmq_backlog";

/// The keys that have a value on a minion, and that Salt's pillar templates do not see.
const ONLY_OF_MINIONS: &str = "\
    backup_mode beacons beacons_before_connect cmd_safe disable_modules disable_returners
    disabled_requisites enable_fqdns_grains global_state_conditions grains_blacklist grains_cache
    grains_deep_merge grains_refresh_every master master_port master_type mine_enabled
    mine_interval mine_return_job multiprocessing password pillarenv_from_saltenv providers
    proxy_host proxy_password proxy_port proxy_username sls_list snapper_states startup_states
    state_queue states_dirs sudo_user top_file use_master_when_local username whitelist_modules";

/// Returns the value of the option `name`, which the options of the current rendering lack. Returns
/// `None` if Salt has no such key either. Fails if the value is not known.
pub(super) fn default_of(name: &str) -> Option<Result<Value, minijinja::Error>> {
    let Some(renderer) = current_renderer().filter(Renderer::is_on_master) else {
        return default_on_minion(name)
            .map(Ok)
            .or_else(|| super::connection_options::value_of(name));
    };
    if let Some(provided) = renderer.0.host.master_option(name) {
        let provided = provided.map(|value| from_json(&value, /* ordered */ false));
        return Some(provided.map_err(crate::Error::into_jinja));
    }
    default_on_master(&renderer, name)
}

/// Returns the input at `position` of `filter`, where 0 is the filtered value. If the filter may go
/// through all of it, it is [`listed`].
pub(super) fn filter_input(filter: &str, position: usize, input: &Value) -> Value {
    let uses_only_keys = match filter {
        "attr" | "d" | "default" | "is_iter" | "is_list" | "method_call" | "to_bool"
        | "traverse" => true,
        // These list a map only if they print it.
        "format" | rewrite::PERCENT => true,
        "map" | "reject" | "rejectattr" | "select" | "selectattr" => position > 0,
        _ => position == 0 && filter.ends_with("_dict_key_value"),
    };
    if uses_only_keys { input.clone() } else { listed(input) }
}

/// Warns if the `arguments` of an execution function contain `opts`.
pub(super) fn warn_if_passed(arguments: &[Value]) {
    let mut budget = SEARCHED_VALUES_MAX;
    let mut objects = arguments.iter().filter_map(|value| objects_in(value, &mut budget)).flatten();
    if objects.any(|object| has_fallback(&object)) {
        warn(INCOMPLETE);
    }
}

/// Returns the known defaults to a template that goes through all of `opts`, and warns that Salt
/// has more options.
fn known_defaults() -> Vec<(Value, Value)> {
    let Some(renderer) = current_renderer() else { return Vec::new() };
    warn(INCOMPLETE);

    let mut defaults = Vec::new();
    for name in options::fixed_names() {
        defaults.extend(default_of(name).and_then(Result::ok).map(|value| (name, value)));
    }

    // On a master, the unused options have no value.
    if !renderer.is_on_master() {
        let version = renderer.salt_version();
        for name in options::unused_names() {
            defaults.extend(options::unused_default_of(name, version).map(|value| (name, value)));
        }
    }
    defaults.into_iter().map(|(name, value)| (Value::from(name), value)).collect()
}

/// Does the work of [`default_of`] on a master whose host does not provide the option.
fn default_on_master(renderer: &Renderer, name: &str) -> Option<Result<Value, minijinja::Error>> {
    let is_in = |names: &str| names.split_whitespace().any(|listed| listed == name);
    let is_runner = renderer.option("id").as_str() == Some(MASTER_ID) && !renderer.0.is_reaction;
    match name {
        "__cli" if is_runner => Some(Ok("salt-run".into())),
        "__cli" => Some(Ok("salt-master".into())),
        "file_client" => Some(Ok("local".into())),
        "jinja_env" | "jinja_sls_env" | "nodegroups" => Some(Ok(map_of::<&str>([]))),
        "pillarenv" | "saltenv" => Some(Ok(Value::from(()))),
        "jinja_lstrip_blocks"
        | "jinja_trim_blocks"
        | "enable_gpu_grains"
        | "order_masters"
        | "test" => Some(Ok(false.into())),
        _ if is_in(WITHOUT_VALUE) => Some(Err(without_value(name))),
        _ if renderer.is_pillar_on_master() && is_in(ONLY_OF_MINIONS) => None,
        _ if is_in("grains pillar")
            || options::unused_default_of(name, renderer.salt_version()).is_some() =>
        {
            Some(Err(without_value(name)))
        }
        _ => options::default_of(name).map(Ok),
    }
}

/// Returns the value of the option `name` on a minion that does not set it.
fn default_on_minion(name: &str) -> Option<Value> {
    let renderer = current_renderer();
    match name {
        "grains" => Some(renderer?.minion().grains.clone()),
        "pillar" => Some(renderer?.pillar().clone()),
        _ => options::default_of(name).or_else(|| {
            let version = renderer.map(|renderer| renderer.salt_version()).unwrap_or_default();
            let value = options::unused_default_of(name, version)?;
            warn(format!(
                "Salt's option '{name}' has no meaning in Saltern, and has Salt's default value; \
                 give it a value under salt_options in the minion's configuration"
            ));
            Some(value)
        }),
    }
}

/// Returns the error for a template that reads the option `name`, whose value is not known.
fn without_value(name: &str) -> minijinja::Error {
    template_error(format!(
        "the option '{name}' of Salt's master has no value here; remove it from the template, or \
         give it one under salt_options and set `pillar_host_access: true` on all masters"
    ))
}
