//! Decides which of Saltern's protections an imported configuration turns off, and warns about
//! everything that makes it less safe.
//!
//! Salt trusts pillar templates and minions more than Saltern does. The conversion restores that
//! trust only where hosts could otherwise get a different pillar.

use super::MasterConverter;
use super::sign_in::PAM_SERVICE;
use crate::template::{self, Call};
use saltern_config_loader::FILE_BYTES_MAX;
use saltern_salt_config::SaltConfig;
use saltern_salt_config::convert::{Class, refers_to_database};
use saltern_sls::Renderer;
use saltern_sls::pillar::HOST_FUNCTIONS;
use saltern_wire::reaction::SIGNATURE_FUNCTION;
use saltern_wire::{Map, Value, master_options};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The execution modules that need Salt's daemons. They do not work through the bridge either, so a
/// template that calls one is no reason to enable it.
const DAEMON_MODULES: [&str; 6] = ["beacons", "event", "mine", "publish", "saltutil", "schedule"];

/// The options that every pillar template can read, besides the cluster's options for rendering.
const PUBLIC_OPTIONS: [&str; 4] = ["file_roots", "id", "nodegroups", "pillar_roots"];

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
        for (path, source) in text_files(pillar_dirs) {
            self.allow_functions(&path, &source);
            self.allow_options(&path, &source);
            if path.extension().is_some_and(|extension| extension == "sls") {
                self.allow_renderers(&path, &source);
            }
        }

        let roots = self.salt.get("pillar_roots").as_object();
        let has_others = roots.is_some_and(|roots| roots.keys().any(|name| name != "base"));
        if has_others || self.converter.is_set("git_pillar") {
            let reason = "in Salt, `pillarenv` selects the top file of its own environment";
            self.converter.add("pillar_trust_pillarenv", true.into(), reason);
        }
    }

    /// Turns on `pillar_host_access` and `salt_bridge`, as far as the functions that the template
    /// at `path` calls need them on a master.
    pub(super) fn allow_functions(&mut self, path: &Path, source: &str) {
        for Call { function, line, .. } in template::calls(source) {
            let reason = format!("{}:{line} uses `{function}`", path.display());
            let module = function.split('.').next().unwrap_or_default();
            if HOST_FUNCTIONS.contains(&function) {
                self.converter.add("pillar_host_access", true.into(), &reason);
            } else if function == "sdb.get" {
                self.allow_drivers(source, &reason);
            } else if !Renderer::has_function(function)
                && !saltern_sls::databases::is_function(function)
                && !DAEMON_MODULES.contains(&module)
                && function != SIGNATURE_FUNCTION
            {
                self.enable_module("modules", function, &reason);
            }
        }
    }

    /// Turns on what the drivers of the `sdb` profiles that `source` names need on a master.
    fn allow_drivers(&mut self, source: &str, reason: &str) {
        let salt = self.salt;
        for (name, profile) in &salt.options {
            match profile["driver"].as_str().filter(|_| source.contains(&format!("sdb://{name}/")))
            {
                None | Some("vault") => {}
                Some("env") => self.converter.add("pillar_host_access", true.into(), reason),
                Some(_) => self.enable_python(reason),
            }
        }
    }

    /// Finds the options of Salt's master that the pillar template at `path` reads through `opts`
    /// or `config.*`. Copies each non-public one to `salt_options`, and turns on
    /// `pillar_host_access`.
    fn allow_options(&mut self, path: &Path, source: &str) {
        let reads = template::reads(source).into_iter().filter(|read| read.path[0] == "opts");
        let mut names: Vec<_> =
            reads.filter_map(|read| Some((read.path.get(1)?.clone(), read.line))).collect();
        for call in
            template::calls(source).iter().filter(|call| call.function.starts_with("config."))
        {
            names.extend(call.key.map(|name| (name.to_owned(), call.line)));
        }

        for (name, line) in names {
            let is_public = PUBLIC_OPTIONS.contains(&name.as_str())
                || master_options::names().any(|public| public == name);
            let is_kept = self.converter.names_in("salt_options").contains(&name.as_str());
            let value = self.salt.options.get(&name);
            let value = value.filter(|value| is_kept || !refers_to_database(value));
            let Some(value) = value.filter(|_| !is_public) else { continue };

            let reason = format!("{}:{line} uses `{name}`", path.display());
            self.converter.add("pillar_host_access", true.into(), &reason);
            if !is_kept {
                let key = format!("salt_options:{name}");
                self.converter.set_in("salt_options", &key, &name, value.clone());
                self.converter.report(&key, Class::Added, reason);
            }
        }
    }

    /// Enables Python on the masters if the pillar file at `path` uses a renderer that is not built
    /// in. Also reports if the file has PGP messages and `gpg_keydir` does not exist on this host.
    fn allow_renderers(&mut self, path: &Path, source: &str) {
        let pipe = saltern_sls::own_pipe(source).or(self.salt.get("renderer").as_str());
        let names = saltern_sls::renderer_names(pipe.unwrap_or("yaml"));
        let steps: Vec<&str> = names.flat_map(|name| name.split('_')).collect();

        // The built-in `gpg` renderer works only as the last step. In any other place it needs
        // Python.
        let earlier = steps.strip_suffix(&["gpg"]).unwrap_or(&steps).iter();
        for name in earlier.filter(|name| !["jinja", "yaml", "json"].contains(*name)) {
            let reason = format!("{}:1 uses the renderer {name}", path.display());
            if *name == "py" {
                self.converter.add("pillar_host_access", true.into(), &reason);
            } else {
                self.enable_python(&reason);
            }
        }

        let keydir = self.salt.get("gpg_keydir").as_str().unwrap_or("gpgkeys");
        let keydir = self.salt.dir.join(keydir);
        if let Some(offset) =
            source.find("-----BEGIN PGP MESSAGE").filter(|_| steps.contains(&"gpg"))
            && !keydir.is_dir()
            && self.converter.class_of("gpg_keydir:missing").is_none()
        {
            let text = format!(
                "this value needs the keys in {}, which this host lacks; unlike in Salt 3006, a \
                 pillar fails if a value cannot be decrypted",
                keydir.display()
            );
            let line = template::line_at(source, offset);
            self.converter.report_at("gpg_keydir:missing", Class::Unchecked, text, path, line);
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

/// Returns the path and the content of each text file below `dirs`.
pub(crate) fn text_files(dirs: &[PathBuf]) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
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
            files.extend(fs::read_to_string(&path).ok().map(|text| (path, text)));
        }
    }
    files
}
