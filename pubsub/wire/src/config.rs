//! What the configuration of masters, minions and the command line have in common.

use crate::value::from_yaml;

/// Keys of Salt's files that mean nothing here, as globs, with what to do about them. The first row that matches counts.
const SALT_KEYS: &[(&str, &str)] = &[
    (
        "master_type master_alive_interval master_shuffle random_master master_failback* master_tries retry_dns* recon_* \
         random_*_delay acceptance_wait_time* auth_tries auth_timeout auth_safemode rejected_retry return_retry_*",
        "remove it: minions choose a master, fail over and try again by themselves",
    ),
    ("master_port", "write the port behind the host in `master`, as HOST:PORT"),
    (
        "master_finger verify_master_* master_sign_* always_verify_signature",
        "minions pin the cluster by `ca_fingerprint`",
    ),
    ("pki_dir cachedir sock_dir root_dir pidfile", "all state is kept under `data_dir`"),
    ("user sudo_user", "set `User=` in the systemd unit"),
    (
        "log_file log_level_logfile log_fmt_* log_datefmt* log_granular_levels",
        "the log goes to standard error: see `log_level` and `log_format`",
    ),
    ("ping_interval", "minions have `ping_interval_ms`"),
    ("process_count_max", "minions have `jobs_running_max`"),
    ("autosign_grains_dir autosign_file", "use `saltern enrolment autosign` or `saltern enrolment token`"),
    ("pillar_cache* gpg_cache*", "remove it: masters keep a pillar until something changes that it has read"),
    (
        "decrypt_pillar* gpg_decrypt_must_succeed",
        "masters have `renderer: jinja|yaml|gpg`, and decrypting always has to succeed",
    ),
    ("keep_jobs", "masters have `keep_jobs_seconds`"),
    ("publisher_acl* external_auth client_acl*", "make tokens with `saltern token create`"),
    (
        "job_cache master_job_cache ext_job_cache cache_jobs return event_return*",
        "remove it: the cluster keeps jobs and returns",
    ),
    ("cluster_* syndic_* order_masters", "masters form a cluster by `saltern-master join`"),
    ("include default_include", "remove it: the files of the `.d` folder beside this one are read"),
    ("file_* fileserver_* gitfs_* git_pillar_*", "files.md lists the keys for folders and remotes"),
    (
        "pillar* ext_pillar* saltenv environment state_* startup_states top_file* renderer jinja_* \
         schedule beacons reactor* engines nodegroups",
        "remove it: this version has no schedules or reactors; states.md lists the keys for states",
    ),
    (
        "transport ipv6 ipc_* tcp_* zmq_* hash_type worker_threads multiprocessing verify_env minion_id_caching grains_cache* \
         mine_enabled minion_data_cache presence_events gather_job_timeout",
        "remove it: Saltern needs no such setting",
    ),
];

/// The items of a list of servers as people write it: separated by commas, with blanks around them or nothing between two.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// What to do about a key of Salt's configuration that Saltern does not have; `None` for any other word.
pub fn advice_on_salt_key(key: &str) -> Option<&'static str> {
    let names = |globs: &str| globs.split(' ').any(|glob| crate::target::Glob::new(glob).matches(key));
    SALT_KEYS.iter().find(|(globs, _)| names(globs)).map(|(_, advice)| *advice)
}

/// Every key at the top of a YAML document that is not among `known`, with its line (from 1); none if the text is no mapping.
pub fn unknown_keys(text: &str, known: &[&str]) -> Vec<(u64, String)> {
    let Ok(crate::Value::Object(document)) = from_yaml(text) else { return Vec::new() };
    let line_of =
        |key: &str| (1..).zip(text.lines()).find(|(_, line)| line.split(':').next().map(str::trim_end) == Some(key));
    let unknown = document.keys().filter(|key| !known.contains(&key.as_str()));
    unknown.map(|key| (line_of(key).map_or(1, |(number, _)| number), key.clone())).collect()
}
