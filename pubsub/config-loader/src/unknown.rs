//! Finds unknown keys, and tells the operator what to do about them.

use crate::schema::Schema;
use saltern_wire::Value;
use saltern_wire::target::Glob;
use saltern_wire::value::from_yaml;

/// The largest edit distance at which an unknown configuration key is taken for a typo of a known
/// one.
const TYPO_DISTANCE_MAX: usize = 3;

/// Salt's configuration keys that Saltern does not have. Each row has globs, separated by spaces,
/// and the advice for the keys that they match. The first matching row is used.
const SALT_KEYS: &[(&str, &str)] = &[
    (
        "master_type master_alive_interval master_shuffle random_master master_failback* \
         master_tries retry_dns* recon_* random_*_delay acceptance_wait_time* auth_tries \
         auth_timeout auth_safemode rejected_retry return_retry_*",
        "remove it, because minions choose a master, fail over and retry automatically",
    ),
    ("master_port", "specify the port in `master` instead, as HOST:PORT"),
    (
        "master_finger verify_master_* master_sign_* always_verify_signature",
        "set `ca_fingerprint` on minions instead, to verify the masters",
    ),
    (
        "pki_dir cachedir sock_dir root_dir pidfile",
        "use `data_dir` instead, which holds all persistent data",
    ),
    ("user sudo_user", "set `User=` in the systemd unit instead"),
    (
        "log_file log_level_logfile log_fmt_* log_datefmt* log_granular_levels",
        "remove it, because the log goes to standard error (configure it with `log_level` and \
         `log_format`)",
    ),
    ("ping_interval", "use `ping_interval_ms` on minions instead"),
    ("process_count_max", "use `jobs_running_max` on minions instead"),
    (
        "autosign_grains_dir autosign_file",
        "use `saltern enrolment autosign` or `saltern enrolment token` instead",
    ),
    (
        "pillar_cache* gpg_cache*",
        "remove it, because masters cache each pillar automatically until one of its inputs \
         changes",
    ),
    (
        "decrypt_pillar* gpg_decrypt_must_succeed",
        "set `renderer: jinja|yaml|gpg` on masters instead (a failed decryption is always an \
         error)",
    ),
    ("keep_jobs", "use `keep_jobs_seconds` on masters instead"),
    (
        "publisher_acl* external_auth client_acl*",
        "grant access with `saltern token create` instead",
    ),
    (
        "job_cache master_job_cache ext_job_cache cache_jobs return event_return*",
        "remove it, because the cluster always stores jobs and returns",
    ),
    (
        "cluster_* syndic_* order_masters",
        "remove it, and add masters to the cluster with `saltern-master join`",
    ),
    (
        "include default_include",
        "remove it, and put additional files in the `.d` directory next to this file",
    ),
    (
        "file_* fileserver_* gitfs_* git_pillar_*",
        "for the supported file server and git keys, see reference/configuration.md in the \
         documentation",
    ),
    (
        "pillar* ext_pillar* saltenv environment state_* startup_states top_file* renderer jinja_* \
         schedule beacons reactor* engines nodegroups",
        "remove it (this version has no schedules or reactors); for the supported state and \
         pillar keys, see reference/configuration.md in the documentation",
    ),
    (
        "transport ipv6 ipc_* tcp_* zmq_* hash_type worker_threads multiprocessing verify_env \
         minion_id_caching grains_cache* mine_enabled minion_data_cache presence_events \
         gather_job_timeout",
        "remove it, because it has no equivalent and none is needed",
    ),
];

/// Returns the unknown top-level keys of a YAML document, each with its line number.
///
/// Returns no keys if the document is not a valid YAML mapping.
pub(crate) fn find<S: Schema>(text: &str) -> Vec<(usize, String)> {
    let Ok(Value::Object(document)) = from_yaml(text) else { return Vec::new() };

    let mut unknown = Vec::new();
    for name in document.keys() {
        if !S::keys().any(|key| key.name == name.as_str()) {
            unknown.push((line_of_key(text, name), name.clone()));
        }
    }
    unknown
}

/// Returns the number of the line that begins with `key`, or 1 if there is none.
fn line_of_key(text: &str, key: &str) -> usize {
    let begins_with_key = |line: &str| line.split(':').next().map(str::trim_end) == Some(key);
    text.lines().position(begins_with_key).map_or(1, |index| index + 1)
}

/// Returns a message of one line that says what to do about the unknown `key`.
pub(crate) fn explain<S: Schema>(key: &str) -> String {
    if let Some(message) = S::explain_unknown_key(key) {
        return message;
    }

    // A quoted YAML key may contain line breaks.
    let shown = key.escape_debug();
    if let Some(advice) = advice_on_salt_key(key) {
        return format!("`{shown}` is a Salt option that Saltern does not use; {advice}");
    }

    let names: Vec<&str> = S::keys().map(|known| known.name).collect();
    let nearest = names.iter().map(|name| (strsim::levenshtein(key, name), *name)).min();
    match nearest {
        Some((distance, name)) if distance <= TYPO_DISTANCE_MAX => {
            format!("unknown key `{shown}`; did you mean `{name}`?")
        }
        Some(_) | None => format!("unknown key `{shown}`; the valid keys are {}", names.join(", ")),
    }
}

/// Returns advice for the operator if `key` is a Salt setting that Saltern does not have, and
/// otherwise `None`.
fn advice_on_salt_key(key: &str) -> Option<&'static str> {
    let matches = |globs: &str| globs.split(' ').any(|glob| Glob::new(glob).matches(key));
    SALT_KEYS.iter().find(|(globs, _)| matches(globs)).map(|(_, advice)| *advice)
}
