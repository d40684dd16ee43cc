//! Decides which of Saltern's protections an imported configuration turns off, and warns about
//! everything that makes it less safe.
//!
//! Salt trusts pillar templates and minions more than Saltern does. The conversion restores that
//! trust only where hosts could otherwise get a different pillar.

use super::MasterConverter;
use super::sign_in::PAM_SERVICE;
use saltern_config_loader::FILE_BYTES_MAX;
use saltern_salt_config::SaltConfig;
use saltern_sls::pillar::HOST_FUNCTIONS;
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

/// The keys of a master that are risky with the given value, each with its risk.
const RISKS: [(&str, bool, &str); 6] = [
    (
        "pillar_host_access",
        true,
        "whoever can change a pillar file can run commands on the masters, which hold the \
         cluster's keys and secrets",
    ),
    ("pillar_trust_pillarenv", true, "any minion can request the pillar of any environment"),
    ("auto_accept", true, "any host that reaches a master can join and get a pillar"),
    ("pillar_safe_render_error", false, "minions see pillar errors, which may quote secrets"),
    ("ssl_verify", false, "the identity of a git server is not checked"),
    ("insecure_auth", true, "the password of a git server may be sent unencrypted"),
];

impl MasterConverter<'_> {
    /// Adds the keys that trust pillar templates and minions, if the pillar depends on that trust.
    /// `pillar_dirs` are the directories of `pillar_roots`.
    pub(super) fn add_needed_trust(&mut self, pillar_dirs: &[PathBuf]) {
        let options = self.converter.names_in("salt_options");
        if let Some(reason) = find_host_access(pillar_dirs, &options) {
            self.converter.add("pillar_host_access", true.into(), &reason);
        }

        let roots = self.salt.get("pillar_roots").as_object();
        let has_others = roots.is_some_and(|roots| roots.keys().any(|name| name != "base"));
        if has_others || self.converter.is_set("git_pillar") {
            let reason = "in Salt, `pillarenv` selects the top file of its own environment";
            self.converter.add("pillar_trust_pillarenv", true.into(), reason);
        }
    }
}

/// Returns the warnings about the converted `keys`, each as a sentence.
pub(super) fn warnings(salt: &SaltConfig, keys: &Map) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value, risk) in RISKS {
        if has_option(keys, name, value) {
            warnings.push(format!("With `{name}: {value}`, {risk}."));
        }
    }
    for (key, name) in [("auth_ldap", "insecure_clear_text"), ("salt_api", "disable_ssl")] {
        if keys.get(key).is_some_and(|options| options[name] == true) {
            warnings.push(format!("With `{name}` in `{key}`, passwords are sent unencrypted."));
        }
    }
    if keys.contains_key("auth_ldap") || keys.contains_key("auth_pam") {
        let warning = "Users can sign in from any host that reaches `api_port`. The `host` and \
                       the `clients` of `salt_api` do not limit that.";
        warnings.push(warning.into());
    }
    match keys.get("auth_pam").and_then(|pam| pam["service"].as_str()) {
        Some(PAM_SERVICE) => warnings.push(format!(
            "The PAM service `login` is not used, because it may accept any password for an \
             account that has none. Add your own modules and restrictions to \
             /etc/pam.d/{PAM_SERVICE}; see how-to/pam.md."
        )),
        Some(service) => warnings.push(format!(
            "If the PAM service `{service}` uses `nullok` or `pam_rootok.so`, it may accept \
             any password; see how-to/pam.md."
        )),
        None => {}
    }
    if keys.contains_key("file_link_targets") {
        let warning = "Every minion can read the paths in `file_link_targets`, through \
                       symbolic links.";
        warnings.push(warning.into());
    }
    if *salt.get("job_cache") == false {
        warnings.push("Returns are stored on the masters, despite `job_cache: false`.".into());
    }
    warnings
}

/// Returns whether `keys` set the option `name` to `value`, at the top level, for all git remotes
/// or for one of them.
fn has_option(keys: &Map, name: &str, value: bool) -> bool {
    let mut remotes = ["gitfs_remotes", "git_pillar"].into_iter().filter_map(|key| keys.get(key));
    let is_global =
        |prefix: &&str| keys.get(&format!("{prefix}{name}")) == Some(&Value::Bool(value));
    ["", "gitfs_", "git_pillar_"].iter().any(is_global)
        || remotes.any(|remotes| remotes.to_string().contains(&format!("\"{name}\":{value}")))
}

/// Searches the files below `dirs` for a template that uses the master's host, or that reads one of
/// the master's own `options`. Returns a clause that names the first such line.
fn find_host_access(dirs: &[PathBuf], options: &[&str]) -> Option<String> {
    let mut pending = dirs.to_vec();
    let mut visited = BTreeSet::new();

    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::metadata(&path) else { continue };
        if metadata.is_dir() {
            if !path.ends_with(".git") && visited.insert(path.canonicalize().unwrap_or_default()) {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let children: BTreeSet<PathBuf> = entries.map(|entry| entry.path()).collect();
                pending.extend(children.into_iter().rev());
            }
        } else if metadata.is_file() && metadata.len() <= FILE_BYTES_MAX {
            let text = fs::read_to_string(&path).unwrap_or_default();
            for (index, line) in text.lines().enumerate() {
                if let Some(name) = used_name(line, options) {
                    return Some(format!("{}:{} uses `{name}`", path.display(), index + 1));
                }
            }
        }
    }
    None
}

/// Returns the function that `line` calls on the master's host, or the one of `options` that it
/// reads.
fn used_name<'a>(line: &str, options: &[&'a str]) -> Option<&'a str> {
    let is_called = |name: &&str| {
        line.contains(*name)
            && ["salt.", "salt['", "salt[\""].iter().any(|by| line.contains(&format!("{by}{name}")))
    };
    let reads_options = line.contains("config.") || line.contains("opts");
    let option = options.iter().copied().find(|name| reads_options && line.contains(*name));
    HOST_FUNCTIONS.into_iter().find(is_called).or(option)
}
