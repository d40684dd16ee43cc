//! The table of Salt's configuration keys.
//!
//! A key is `NotNeeded` only if none of its values changes the ids, grains, pillar or states of
//! hosts, because the operator is told to remove it.

use super::Handling::{
    self, CliDefault, Differs, Kept, NotNeeded, Rewritten, SaltOption, Same, Unsupported,
};
use super::{Role, Row};

const MASTER: &[Role] = &[Role::Master];
const MINION: &[Role] = &[Role::Minion];
const BOTH: &[Role] = &[Role::Master, Role::Minion];

/// The classification of Salt's keys, grouped by subject.
pub static ROWS: &[Row] = &[
    // Identity and grains
    row(
        MINION,
        Same,
        "id append_domain minion_id_caching minion_id_lowercase minion_id_remove_domain",
        "the minion keeps its id",
    ),
    row(
        MINION,
        Rewritten,
        "id_function",
        "set `id` to the id that this option gives the minion in Salt",
    ),
    row(
        MASTER,
        NotNeeded,
        "id",
        "a master is named after its host; if scripts look for `ID_master` in the results of \
         orchestrations, run `saltern config set salt_master_id ID_master`",
    ),
    row(MASTER, NotNeeded, "enable_gpu_grains", "a master has no grains"),
    row(MINION, Same, "grains", "the minion keeps its static grains"),
    row(
        MINION,
        Unsupported,
        "grains_blacklist enable_gpu_grains enable_lspci enable_fqdns_grains grain_opts \
         grains_deep_merge grains_dirs skip_grains",
        "the minion collects its grains as Salt does by default, so some grains may differ",
    ),
    row(
        MINION,
        NotNeeded,
        "grains_cache grains_cache_expiration",
        "the minion collects its grains quickly and does not cache them",
    ),
    row(
        MINION,
        Unsupported,
        "grains_refresh_every grains_refresh_pre_exec",
        "grains are not refreshed at these times; run `saltutil.refresh_grains` when a host \
         changes",
    ),
    // Connections
    row(
        MINION,
        Same,
        "master publish_port",
        "the minion connects to the same addresses, so a Saltern master must answer there",
    ),
    row(MINION, Rewritten, "master_port", "specify the port in `master` instead, as HOST:PORT"),
    row(
        MINION,
        Rewritten,
        "master_type",
        "list the addresses of the masters in `master`; minions fail over automatically; for \
         `disable`, set `file_client: local` and no `master`",
    ),
    row(
        MASTER,
        Same,
        "interface publish_port ret_port",
        "the master listens on the same addresses, so it cannot run beside Salt's master on one \
         host",
    ),
    row(
        MINION,
        NotNeeded,
        "acceptance_wait_time acceptance_wait_time_max auth_retries auth_safemode auth_timeout \
         auth_tries master_alive_interval master_failback master_failback_interval master_shuffle \
         master_tries master_uri_format ping_interval random_master random_reauth_delay \
         random_startup_delay recon_default recon_max recon_randomize rejected_retry \
         request_channel_timeout request_channel_tries resolve_dns_fallback restart_on_error \
         retry_dns retry_dns_count return_retry_timer return_retry_timer_max return_retry_tries \
         tcp_authentication_retries tcp_reconnect_backoff",
        "minions choose a master, fail over and retry automatically",
    ),
    row(
        MINION,
        Unsupported,
        "source_address source_interface_name source_publish_port source_ret_port",
        "the kernel chooses the source address and port of the minion's connections",
    ),
    row(
        BOTH,
        Unsupported,
        "discovery",
        "minions do not search the network for masters; list them in `master`",
    ),
    row(MINION, Same, "transport", "the minion uses ZeroMQ, or QUIC with `transport: quic`"),
    row(
        MASTER,
        NotNeeded,
        "transport",
        "a master always serves ZeroMQ, and `quic: true` adds QUIC; stock minions must use ZeroMQ",
    ),
    row(
        BOTH,
        NotNeeded,
        "ipv6 ipc_mode ipc_write_buffer sock_pool_size tcp_keepalive tcp_keepalive_cnt \
         tcp_keepalive_idle tcp_keepalive_intvl zmq_filtering zmq_monitor cache_sreqs \
         max_event_size file_buffer_size salt_cp_chunk_size",
        "Saltern has its own transport, which works over IPv4 and IPv6 without tuning",
    ),
    row(
        MINION,
        NotNeeded,
        "interface tcp_pub_port tcp_pull_port",
        "the minion does not listen on a port",
    ),
    row(
        MASTER,
        NotNeeded,
        "tcp_master_pub_port tcp_master_publish_pull tcp_master_pull_port tcp_master_workers \
         pub_hwm pub_server_write_queue_size publish_drain_timeout publish_timeout zmq_backlog \
         con_cache dummy_pub worker_threads worker_pools worker_pools_enabled master_async_mworker \
         master_mworker_max_inflight max_open_files memcache_debug memcache_expire_seconds \
         memcache_full_cleanup memcache_max_items maintenance_interval *_niceness",
        "a master is one process, which sizes its threads and queues itself",
    ),
    row(
        MASTER,
        Unsupported,
        "max_minions",
        "the number of minions is not limited; `minions_max` only checks that the master can serve \
         that many",
    ),
    // Keys and encryption
    row(MASTER, Same, "auto_accept", "the keys of new minions are accepted as in Salt"),
    row(
        MASTER,
        Unsupported,
        "autosign_file autosign_grains_dir autosign_timeout autoreject_file",
        "these rules do not accept or reject new keys; use `saltern key enrolment autosign` or \
         `saltern key enrolment token`",
    ),
    row(
        MINION,
        Same,
        "autosign_grains",
        "the minion offers these grains; allow their values with `saltern key enrolment autosign`",
    ),
    row(
        BOTH,
        Unsupported,
        "open_mode",
        "keys are always checked; accept each new key, and delete a minion's old key first",
    ),
    row(MASTER, Same, "allow_minion_key_revoke", "a minion may delete its own key as in Salt"),
    row(
        MINION,
        NotNeeded,
        "master_finger verify_master_pubkey_sign always_verify_signature auto_accept \
         autosign_timeout",
        "minions verify the masters with `ca_fingerprint`",
    ),
    row(
        BOTH,
        NotNeeded,
        "pki_dir permissive_pki_access keysize keys.cache_driver",
        "Saltern keeps its own keys in `data_dir`; `saltern migrate import --role keys` reads a \
         Salt master's key files for its stock minions",
    ),
    row(
        BOTH,
        NotNeeded,
        "master_sign_key_name master_sign_pubkey master_pubkey_signature \
         master_use_pubkey_signature signing_key_pass",
        "all masters present the same unsigned key to stock minions, which must not set \
         `verify_master_pubkey_sign`",
    ),
    row(
        BOTH,
        NotNeeded,
        "sign_pub_messages minion_sign_messages \
         require_minion_sign_messages drop_messages_signature_fail signing_algorithm \
         publish_signing_algorithm encryption_algorithm key_pass key_cache \
         auth_mode minimum_auth_version publish_session rotate_aes_key ping_on_rotate \
         request_server_aes_session request_server_ttl ssl disable_aes_with_tls",
        "all connections are encrypted and authenticated; stock minions need version 3 of Salt's \
         protocol",
    ),
    row(BOTH, Unsupported, "fips_mode", "Saltern's cryptography has no FIPS mode"),
    // Processes, directories and logs
    row(BOTH, Same, "log_level", "the log has the closest level, and goes to standard error"),
    row(
        BOTH,
        NotNeeded,
        "log_file log_level_logfile log_datefmt log_datefmt_logfile log_fmt_console log_fmt_jid \
         log_fmt_logfile log_fmt_minion_id log_granular_levels log_rotate_backup_count \
         log_rotate_max_bytes key_logfile",
        "the log goes to standard error, as `log_level` and `log_format` specify",
    ),
    row(
        BOTH,
        NotNeeded,
        "cachedir cache sock_dir root_dir pidfile verify_env append_minionid_config_dirs conf_file",
        "all persistent data is in `data_dir`",
    ),
    row(
        BOTH,
        Rewritten,
        "include default_include",
        "put additional files in the `.d` directory next to the main file",
    ),
    row(MASTER, NotNeeded, "user", "the systemd unit runs the master as the user `saltern`"),
    row(
        MINION,
        Unsupported,
        "user sudo_user",
        "the minion runs jobs as root; set `User=` in its systemd unit to change that",
    ),
    row(MINION, Rewritten, "process_count_max", "use `jobs_running_max` instead"),
    row(
        MINION,
        NotNeeded,
        "multiprocessing loop_interval minion_jid_queue_hwm modules_max_memory multifunc_ordered \
         minion_restart_command update_url update_restart_services",
        "the minion supervises each job in its own process, and systemd supervises the minion",
    ),
    row(
        MINION,
        Differs,
        "minion_memory_headroom minion_memory_max",
        "jobs do not wait for free memory; limit their number with `jobs_running_max`",
    ),
    row(MASTER, NotNeeded, "loop_interval", "masters schedule their own maintenance"),
    row(
        BOTH,
        Unsupported,
        "metrics tracing master_stats master_stats_event_iter",
        "nothing is exported in this form; masters serve Prometheus metrics at `/metrics`",
    ),
    // Jobs and the mine
    row(MASTER, Same, "keep_jobs_seconds", "jobs are kept for the same time"),
    row(MASTER, Rewritten, "keep_jobs", "use `keep_jobs_seconds` instead"),
    row(
        BOTH,
        NotNeeded,
        "job_cache job_cache_store_endtime cache_jobs unique_jid pub_ret preserve_minion_cache \
         enforce_mine_cache",
        "the cluster always stores jobs, returns, grains and the mine",
    ),
    row(
        MASTER,
        Unsupported,
        "minion_data_cache",
        "the masters always keep grains and the mine, and match targets by grain and pillar",
    ),
    row(MINION, NotNeeded, "minion_data_cache", "only Salt's master keeps this cache"),
    row(
        MASTER,
        Rewritten,
        "master_job_cache ext_job_cache event_return event_return_blacklist \
         event_return_whitelist",
        "it moves to automation.yaml, which `saltern automation push` stores in the cluster",
    ),
    row(
        MASTER,
        NotNeeded,
        "event_return_queue event_return_queue_max_seconds",
        "a returner collects events into batches by itself",
    ),
    row(
        MASTER,
        Unsupported,
        "returner_dirs disable_returners",
        "the masters run the returners that automation.yaml defines; put your own modules into \
         `_returners` in the file tree",
    ),
    row(
        MASTER,
        Unsupported,
        "archive_jobs",
        "the masters do not archive old jobs; keep them in a database with a returner",
    ),
    row(
        MINION,
        Unsupported,
        "master_job_cache ext_job_cache return returner_dirs disable_returners archive_jobs \
         event_return event_return_blacklist event_return_queue event_return_queue_max_seconds \
         event_return_whitelist",
        "only the masters write to returners; define them in automation.yaml, where \
         `master_job_cache` selects every job",
    ),
    row(
        MASTER,
        CliDefault,
        "timeout show_jid show_timeout cli_summary verbose static async subset batch batch_wait \
         batch_safe_limit batch_safe_size",
        "the command `salt` obeys it on every machine",
    ),
    row(
        BOTH,
        CliDefault,
        "output output_indent color no_color force_color state_output state_output_diff \
         state_output_pct state_verbose state_compress_ids",
        "`salt` and `salt-run` obey the master's value, and `salt-call` the minion's",
    ),
    row(MINION, CliDefault, "retcode_passthrough", "`salt-call` obeys it"),
    row(
        MASTER,
        NotNeeded,
        "gather_job_timeout batch_presence_ping_timeout batch_presence_ping_gather_job_timeout",
        "the masters know which minions are connected, and which are running a job",
    ),
    row(MASTER, Differs, "batch_delay", "batches do not wait for this time; use `batch_wait`"),
    row(
        BOTH,
        Differs,
        "state_output_profile state_tabular state_output_exclude state_output_terse color_theme \
         strip_colors output_file output_file_append print_metadata",
        "commands print as with Salt's default, unless their flags say otherwise",
    ),
    row(
        MASTER,
        Unsupported,
        "return return_config return_kwargs module_executors executor_opts no_parse args_stdin \
         args_separator delimiter preview_target progress start_event eauth mktoken quiet \
         preserve_minions include_all include_accepted include_rejected include_denied chunked",
        "commands do not take this option from a configuration; pass its flag, if they have it",
    ),
    row(
        BOTH,
        Unsupported,
        "outputter_dirs",
        "custom outputters are not loaded; process the JSON output instead",
    ),
    row(MINION, Same, "mine_functions mine_interval", "the minion sends the same data to the mine"),
    row(
        MINION,
        Unsupported,
        "mine_enabled mine_return_job",
        "the minion always updates the mine with its `mine_functions`, and does not report that as \
         a job",
    ),
    row(
        MASTER,
        Unsupported,
        "mine_get",
        "every minion can read the whole mine; restrict each mine function with `allow_tgt`",
    ),
    row(
        BOTH,
        Unsupported,
        "file_recv file_recv_max_size",
        "`cp.push` is refused until you give the cluster's setting `file_recv_bytes_max` a value",
    ),
    // States
    row(MASTER, Same, "nodegroups", "targets and top files have the same node groups"),
    row(
        MASTER,
        Same,
        "state_top state_top_saltenv top_file_merging_strategy env_order default_top failhard \
         state_auto_order state_aggregate jinja_env jinja_sls_env jinja_lstrip_blocks \
         jinja_trim_blocks renderer allow_undefined",
        "top files, states and templates are processed as in Salt",
    ),
    row(
        MINION,
        Same,
        "saltenv pillarenv failhard pillarenv_from_saltenv test state_aggregate allow_undefined \
         startup_states sls_list top_file",
        "state runs use the same setting",
    ),
    row(
        MINION,
        Same,
        "state_top state_top_saltenv top_file_merging_strategy env_order default_top \
         state_auto_order jinja_lstrip_blocks jinja_trim_blocks renderer nodegroups jinja_env \
         jinja_sls_env",
        "local runs use it; as in Salt, the master's value applies to other runs",
    ),
    row(MINION, Rewritten, "environment", "use `saltenv` instead"),
    row(
        MINION,
        SaltOption,
        "state_queue state_max_parallel disabled_requisites global_state_conditions backup_mode \
         hash_type pillar_mask_output",
        "state runs and functions read it as in Salt",
    ),
    row(
        MASTER,
        Unsupported,
        "saltenv environment test",
        "masters have no default for this setting; set it on the minions, or pass it to each \
         command",
    ),
    row(BOTH, Unsupported, "lock_saltenv", "a job can select any environment"),
    row(
        BOTH,
        Unsupported,
        "renderer_blacklist renderer_whitelist",
        "SLS files may use every available renderer",
    ),
    row(BOTH, Unsupported, "use_yamlloader_old", "YAML is read as with Salt's default"),
    row(BOTH, Same, "state_events", "state runs send an event after each state"),
    row(
        MINION,
        Unsupported,
        "snapper_states snapper_states_config",
        "state runs take no snapshots",
    ),
    row(
        MASTER,
        Same,
        "master_tops extension_modules",
        "these modules run on the masters; Salt's own need `salt_bridge`",
    ),
    row(
        BOTH,
        Unsupported,
        "master_tops_first",
        "the states of `master_tops` come after those of the top file",
    ),
    row(BOTH, Unsupported, "range_server", "targets cannot refer to a range server"),
    row(
        MASTER,
        NotNeeded,
        "state_max_parallel file_client local master_roots pillar_version search serial",
        "it has no effect on what Salt's minions get from their master",
    ),
    // Modules
    row(
        MINION,
        SaltOption,
        "proxy_host http_connect_timeout http_max_body http_request_timeout",
        "functions that make HTTP requests read it; a built-in one that cannot obey it needs \
         `salt_bridge`",
    ),
    row(
        MINION,
        Kept,
        "proxy_port proxy_username proxy_password no_proxy use_os_truststore features \
         use_superseded username password",
        "only templates and Python modules read it",
    ),
    row(
        MASTER,
        Kept,
        "http_connect_timeout http_max_body http_request_timeout use_os_truststore features \
         pass_dir pass_gnupghome pass_strict_fetch pass_variable_prefix",
        "the modules that `salt_bridge` runs read it as in Salt",
    ),
    row(
        MINION,
        Unsupported,
        "cmd_safe",
        "commands in templates always follow the default rules; pass python_shell=True in the \
         calls that need a shell",
    ),
    row(
        MINION,
        Same,
        "disable_modules disable_states",
        "the minion refuses the functions and states of these modules",
    ),
    row(
        MINION,
        Unsupported,
        "whitelist_modules whitelist_state_modules",
        "functions and states of other modules are available too; list those in `disable_modules` \
         and `disable_states`, or restrict operators with the permissions of their tokens",
    ),
    row(
        MINION,
        Unsupported,
        "disable_beacons disable_grains",
        "every beacon and every grain is available on the minion",
    ),
    row(
        MINION,
        Unsupported,
        "providers module_executors",
        "the minion chooses the implementation of each function itself",
    ),
    row(
        BOTH,
        Unsupported,
        "module_dirs states_dirs render_dirs utils_dirs cython_enable enable_zip_modules \
         extmod_blacklist extmod_whitelist autoload_dynamic_modules",
        "custom modules are loaded only from `_modules`, `_states` and similar directories of the \
         state tree, and all of those are loaded",
    ),
    row(
        MINION,
        NotNeeded,
        "extension_modules",
        "the minion keeps the state tree's custom modules in `data_dir`",
    ),
    row(
        BOTH,
        NotNeeded,
        "clean_dynamic_modules optimization_order saltpip_*",
        "Saltern does not manage a Python installation",
    ),
    // Files
    row(
        BOTH,
        Same,
        "file_roots pillar_roots",
        "the same directories are used; globs are expanded once, during the import",
    ),
    row(MINION, Same, "file_client", "the minion gets its states and pillar from the same place"),
    row(
        MINION,
        Unsupported,
        "use_master_when_local",
        "a minion uses either its masters or its own files, as `file_client` says",
    ),
    row(MINION, Rewritten, "local", "use `file_client: local` instead"),
    row(MASTER, Same, "fileserver_backend file_ignore_glob", "the same files are served"),
    row(
        MASTER,
        Unsupported,
        "file_ignore_regex",
        "the matching files are served to minions; exclude them with `file_ignore_glob`",
    ),
    row(
        BOTH,
        Unsupported,
        "fileserver_followsymlinks fileserver_ignoresymlinks",
        "symbolic links are followed within the roots and `file_link_targets`",
    ),
    row(
        MASTER,
        NotNeeded,
        "hash_type fileserver_interval fileserver_verify_config fileserver_list_cache_time \
         fileserver_events",
        "masters publish each change of the files as a git revision",
    ),
    row(
        BOTH,
        NotNeeded,
        "roots_update_interval hgfs_update_interval svnfs_update_interval minionfs_update_interval \
         s3fs_update_interval azurefs_update_interval",
        "directories are watched, and no other backend than git is polled",
    ),
    row(
        MASTER,
        Unsupported,
        "hgfs_* svnfs_* minionfs_* azurefs",
        "the files of this backend are not served; move them to a directory or a git repository",
    ),
    row(
        MINION,
        Unsupported,
        "file_ignore_glob file_ignore_regex master_tops",
        "a minion without masters reads all files of its directories and git remotes, and no other \
         source",
    ),
    // Git remotes
    row(
        MINION,
        Same,
        "fileserver_backend gitfs_remotes gitfs_base gitfs_root gitfs_mountpoint gitfs_fallback \
         gitfs_ref_types gitfs_saltenv gitfs_saltenv_whitelist gitfs_saltenv_blacklist \
         gitfs_disable_saltenv_mapping gitfs_ssl_verify gitfs_user gitfs_password gitfs_privkey \
         gitfs_insecure_auth gitfs_proxy",
        "local runs get the same files from the same branches",
    ),
    row(
        MINION,
        Same,
        "ext_pillar_first git_pillar_base git_pillar_branch git_pillar_env git_pillar_root \
         git_pillar_fallback git_pillar_includes git_pillar_ssl_verify git_pillar_user \
         git_pillar_password git_pillar_privkey git_pillar_insecure_auth git_pillar_proxy",
        "local runs get the same pillar from the same branches",
    ),
    row(
        MINION,
        Rewritten,
        "ext_pillar",
        "list git repositories under `git_pillar`; a minion has no other external pillar",
    ),
    row(
        MINION,
        Unsupported,
        "gitfs_passphrase git_pillar_passphrase",
        "a minion cannot use an encrypted key; remove its passphrase",
    ),
    row(
        MINION,
        NotNeeded,
        "gitfs_provider gitfs_global_lock gitfs_depth gitfs_pubkey gitfs_update_interval \
         git_pillar_provider git_pillar_global_lock git_pillar_depth git_pillar_pubkey \
         git_pillar_update_interval",
        "each local run fetches with the program `git`",
    ),
    row(
        MASTER,
        Same,
        "gitfs_remotes gitfs_base gitfs_root gitfs_mountpoint gitfs_fallback gitfs_ref_types \
         gitfs_saltenv gitfs_saltenv_whitelist gitfs_saltenv_blacklist \
         gitfs_disable_saltenv_mapping gitfs_ssl_verify gitfs_user gitfs_insecure_auth gitfs_proxy \
         gitfs_update_interval",
        "the same branches become the same environments",
    ),
    row(
        MASTER,
        Same,
        "git_pillar_base git_pillar_branch git_pillar_env git_pillar_root git_pillar_fallback \
         git_pillar_includes git_pillar_ssl_verify git_pillar_user git_pillar_insecure_auth \
         git_pillar_proxy git_pillar_update_interval",
        "the same branches become the same pillar environments",
    ),
    row(
        MASTER,
        Rewritten,
        "gitfs_password gitfs_privkey git_pillar_password git_pillar_privkey",
        "store the value with `saltern secret set NAME`, and set the key of the same name with \
         `_secret` appended to NAME",
    ),
    row(
        MASTER,
        Unsupported,
        "gitfs_passphrase git_pillar_passphrase",
        "masters cannot use an encrypted key; remove its passphrase before you store it as a \
         secret",
    ),
    row(
        BOTH,
        Unsupported,
        "gitfs_refspecs git_pillar_refspecs git_pillar_ref_types \
         git_pillar_disable_saltenv_mapping",
        "the repository's branches and tags are used as with Salt's default, so the environments \
         may differ",
    ),
    row(
        MASTER,
        NotNeeded,
        "gitfs_provider gitfs_global_lock gitfs_depth gitfs_pubkey git_pillar_provider \
         git_pillar_global_lock git_pillar_depth git_pillar_pubkey git_pillar_verify_config",
        "the leader fetches with the program `git`, and replicates the result",
    ),
    // Pillar
    row(
        BOTH,
        Same,
        "pillar_source_merging_strategy pillar_merge_lists pillar_includes_override_sls",
        "pillar data is merged as in Salt",
    ),
    row(MINION, Same, "pillar_raise_on_missing", "`pillar.get` treats a missing key as in Salt"),
    row(
        MASTER,
        Same,
        "ext_pillar ext_pillar_first",
        "the same sources are read; git repositories are listed under `git_pillar`",
    ),
    row(
        MASTER,
        Same,
        "pillarenv pillarenv_from_saltenv pillar_safe_render_error",
        "pillar is rendered as in Salt",
    ),
    row(
        MASTER,
        Same,
        "gpg_keydir",
        "the same keys are used; the directory must be writable for the master's user",
    ),
    row(
        MASTER,
        Rewritten,
        "vault",
        "set `url`, name a `saltern secret` with the token in `token_secret`, and list under \
         `access` what minions may read",
    ),
    row(
        BOTH,
        NotNeeded,
        "pillar_cache pillar_cache_backend pillar_cache_ttl pillar.cache_driver gpg_cache \
         gpg_cache_backend gpg_cache_ttl",
        "masters cache each pillar until one of its inputs changes",
    ),
    row(
        MINION,
        SaltOption,
        "gpg_keydir decrypt_pillar decrypt_pillar_default decrypt_pillar_delimiter",
        "a minion with local pillar files decrypts them with gpg, as in Salt",
    ),
    row(MINION, Unsupported, "decrypt_pillar_renderers", "`decrypt_pillar` uses only gpg"),
    row(
        MASTER,
        Unsupported,
        "decrypt_pillar decrypt_pillar_default decrypt_pillar_delimiter decrypt_pillar_renderers",
        "these pillar values stay encrypted; begin their files with `#!jinja|yaml|gpg`, or set \
         `renderer` to that",
    ),
    row(
        BOTH,
        Unsupported,
        "gpg_decrypt_must_succeed",
        "a value that cannot be decrypted always makes the pillar fail",
    ),
    row(
        BOTH,
        Unsupported,
        "pillar_opts",
        "the pillar has no key `master` with the master's configuration",
    ),
    row(
        MASTER,
        Unsupported,
        "pillar_mask_output pillar_raise_on_missing exclude_ext_pillar",
        "pillar is rendered as with Salt's default",
    ),
    row(
        BOTH,
        Unsupported,
        "on_demand_ext_pillar pass_to_ext_pillars",
        "minions can neither select external pillar sources nor pass their options to them",
    ),
    // Automation
    row(MASTER, NotNeeded, "scheduler_before_connect", "only a minion reads it"),
    row(MINION, Same, "schedule", "the minion runs the same schedules"),
    row(MINION, Same, "beacons", "the minion runs the same beacons"),
    row(
        MINION,
        NotNeeded,
        "scheduler_before_connect beacons_before_connect",
        "schedules and beacons always start with the minion, and report once it is connected",
    ),
    row(
        MASTER,
        Rewritten,
        "reactor presence_events schedule peer peer_run",
        "it moves to automation.yaml, which `saltern automation push` stores in the cluster",
    ),
    row(
        MINION,
        Unsupported,
        "reactor",
        "a minion runs no reactor; move its rules to the masters, with `saltern automation push`",
    ),
    row(MINION, NotNeeded, "presence_events", "only masters track the presence of minions"),
    row(
        BOTH,
        Unsupported,
        "thorium_interval thorium_roots thorium_top thoriumenv",
        "Thorium does not run; write reactor rules with phases instead",
    ),
    row(
        BOTH,
        NotNeeded,
        "reactor_refresh_interval reactor_worker_hwm reactor_worker_threads reactor_niceness",
        "it only tunes the processes of Salt's reactor",
    ),
    row(
        BOTH,
        Unsupported,
        "engines ext_processes",
        "engines do not run; run them as separate services",
    ),
    row(MASTER, Unsupported, "runner_dirs", "move custom runners to _runners in the state tree"),
    row(
        MASTER,
        Unsupported,
        "disable_modules disable_pillars disable_runners disable_tops disable_wheels",
        "masters load every module of these kinds; restrict operators with the permissions of \
         their tokens",
    ),
    row(
        MASTER,
        Unsupported,
        "pillar_dirs top_dirs",
        "masters load these modules only from `extension_modules`; move them there",
    ),
    row(MASTER, Unsupported, "runner_returns", "the results of runners are sent as events"),
    row(MASTER, Unsupported, "queue_dirs sqlite_queue_dir", "queues are not available"),
    row(
        BOTH,
        Differs,
        "auth_events auth_events_pend_autosign_grains minion_data_cache_events \
         enable_legacy_startup_events event_match_type",
        "masters always send the same types of events",
    ),
    row(MINION, Same, "start_event_grains", "the start event carries these grains"),
    row(
        BOTH,
        Unsupported,
        "auth_events_autosign_grains",
        "the events of keys do not carry grains; read them with `grains.item`",
    ),
    // Access
    row(
        MASTER,
        Rewritten,
        "external_auth publisher_acl permissive_acl token_expire",
        "it belongs in the access rules, which `saltern migrate import` writes for \
         `saltern access push`",
    ),
    row(
        MASTER,
        Unsupported,
        "publisher_acl_blacklist",
        "access rules only allow, and nothing is forbidden to admins; list what each user may run",
    ),
    row(
        MASTER,
        Unsupported,
        "sudo_acl",
        "root is an admin even through sudo; take sudo away, and give the users access rules",
    ),
    row(
        MASTER,
        Unsupported,
        "client_acl client_acl_blacklist eauth_acl_module django_auth_path django_auth_settings \
         token_expire_user_override",
        "only the access rules set permissions and the lifetime of logins; see `saltern access`",
    ),
    row(MASTER, NotNeeded, "client_acl_verify", "a local user is looked up when it connects"),
    row(
        MINION,
        NotNeeded,
        "external_auth publisher_acl publisher_acl_blacklist client_acl client_acl_blacklist \
         client_acl_verify permissive_acl sudo_acl eauth_acl_module django_auth_path \
         django_auth_settings token_expire token_expire_user_override",
        "only masters check logins and permissions",
    ),
    row(
        MASTER,
        Rewritten,
        "auth.ldap.uri auth.ldap.server auth.ldap.port auth.ldap.tls auth.ldap.starttls \
         auth.ldap.basedn auth.ldap.binddn auth.ldap.bindpw auth.ldap.filter auth.ldap.scope \
         auth.ldap.groupou auth.ldap.groupclass auth.ldap.groupattribute \
         auth.ldap.accountattributename auth.ldap.activedirectory \
         auth.ldap.freeipa auth.ldap.group_basedn auth.ldap.group_filter",
        "the directory is configured under `auth_ldap`",
    ),
    row(
        MASTER,
        Unsupported,
        "auth.ldap.no_verify",
        "the directory's certificate is always verified; name its CA under `auth_ldap`",
    ),
    row(
        MASTER,
        Unsupported,
        "auth.ldap.auth_by_group_membership_only",
        "a user's password is always checked; give programs an API token",
    ),
    row(
        MASTER,
        Unsupported,
        "auth.ldap.minion_stripdomains",
        "minions are not looked up in the directory; name them by globs in the access rules",
    ),
    row(
        MASTER,
        Differs,
        "auth.ldap.persontype auth.ldap.anonymous",
        "only `user_filter` and `bind_dn` under `auth_ldap` decide how a user's entry is found",
    ),
    row(MASTER, Rewritten, "auth.pam.service", "PAM is configured under `auth_pam`"),
    row(MASTER, NotNeeded, "auth.pam.python", "masters reach PAM through saslauthd"),
    row(
        MASTER,
        Unsupported,
        "sharedsecret",
        "there is no shared password; give each program a token from `saltern token create`",
    ),
    row(
        MASTER,
        NotNeeded,
        "eauth_tokens eauth_tokens.cache_driver eauth_tokens.cluster_id keep_acl_in_token",
        "the cluster stores its tokens with their permissions",
    ),
    row(
        MASTER,
        Rewritten,
        "rest_cherrypy netapi_enable_clients",
        "the masters serve salt-api themselves, as configured under `salt_api`",
    ),
    row(
        MASTER,
        Unsupported,
        "rest_tornado rest_wsgi rest_timeout netapi_allow_raw_shell",
        "masters serve only the routes of `rest_cherrypy`, without its ssh client; set `salt_api`",
    ),
    row(MASTER, NotNeeded, "api_logfile api_pidfile", "salt-api is a part of the master's process"),
    // Other parts of Salt
    row(BOTH, NotNeeded, "cluster_*", "masters form a cluster with `saltern-master join`"),
    row(
        BOTH,
        Unsupported,
        "order_masters syndic_*",
        "there are no syndics; join all masters into one cluster, and give each a `region`",
    ),
    row(
        MASTER,
        Unsupported,
        "ssh_* roster roster_file roster_defaults enable_ssh_minions detect_remote_minions \
         remote_minions_port min_extra_mods regen_thin thin_*",
        "masters start no ssh; keep Salt's file, from which `salt-ssh` and `saltern ssh attach` \
         read the roster's settings",
    ),
    row(
        MINION,
        Unsupported,
        "ssh_merge_pillar",
        "`salt-ssh` gives a host only the pillar that it renders itself; remove the key",
    ),
    row(
        BOTH,
        Unsupported,
        "add_proxymodule_to_opts proxy_always_alive proxy_deep_merge_pillar_in_opts \
         proxy_keep_alive proxy_keep_alive_interval proxy_merge_grains_in_module \
         proxy_merge_pillar_in_opts proxy_merge_pillar_in_opts_strategy proxy_mines_pillar \
         resource_pillar_key",
        "there are no proxy minions or resources; keep Salt for these devices",
    ),
    row(
        BOTH,
        Unsupported,
        "winrepo_*",
        "the minion does not run on Windows; keep Salt for those hosts",
    ),
    row(
        MASTER,
        Unsupported,
        "bootstrap_delay",
        "a new machine installs its minion while it boots, without a delay",
    ),
];

const fn row(
    roles: &'static [Role],
    handling: Handling,
    keys: &'static str,
    consequence: &'static str,
) -> Row {
    Row { roles, handling, keys, consequence }
}
