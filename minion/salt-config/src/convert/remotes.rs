//! Converts the git remotes of states and pillar, and `fileserver_backend`.
//!
//! The rules are the same for masters and minions, except that a master's credentials become
//! secrets, and that only a master could fetch submodules.

use super::{Class, Converter, to_mapping, to_text};
use crate::read::items;
use percent_encoding::percent_decode_str;
use saltern_config_loader::salt::{self, Role, is_true};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The minimum length, in bytes, at which the user name in a URL is treated as an access token.
const TOKEN_BYTES_MIN: usize = 20;

/// The secrets to create, each as its name and the password or key path from Salt's configuration.
type Credentials = Vec<(String, Value)>;

impl Converter<'_> {
    /// Converts Salt's `value` of `key`, which is `fileserver_backend`, `gitfs_remotes` or
    /// `ext_pillar`. Returns the value for Saltern's configuration, or `None` if the key is left
    /// out of that.
    ///
    /// For a master, adds the passwords and keys that must become secrets to `credentials`.
    pub fn convert_sources(
        &mut self,
        key: &str,
        value: &Value,
        credentials: &mut Credentials,
    ) -> Option<Value> {
        match key {
            "fileserver_backend" => self.convert_backends(value),
            "ext_pillar" => self.convert_external_pillar(value, credentials),
            _ => Some(self.convert_remotes(key, "gitfs", value, credentials).into()),
        }
    }

    /// Reports `key` as not needed if it configures gitfs and Salt does not use that backend.
    /// Returns whether `key` was reported.
    pub fn report_unused_gitfs_key(&mut self, key: &str) -> bool {
        let is_unused = key.starts_with("gitfs_") && !self.has_backend("gitfs");
        if is_unused {
            let reason = "Salt ignores it, because `fileserver_backend` lacks `gitfs`";
            self.report(key, Class::NotNeeded, reason);
        }
        is_unused
    }

    /// Adds the keys that make git remotes serve the same refs as in Salt.
    pub fn add_git_defaults(&mut self) {
        let base_reason = "Salt takes `base` from the branch `master`";
        if self.is_set("gitfs_remotes") {
            self.add("gitfs_base", "master".into(), base_reason);
            let reason = "Salt also serves tags and commits as environments";
            self.add("gitfs_ref_types", json!(["branch", "tag", "sha"]), reason);
        }
        if self.is_set("git_pillar") {
            self.add("git_pillar_base", "master".into(), base_reason);
        }
    }

    /// Returns whether Salt serves the files of the backend `name`.
    pub fn has_backend(&self, name: &str) -> bool {
        match self.salt.options.get("fileserver_backend") {
            Some(backends) => items(backends).iter().any(|item| backend_name(item) == name),
            None => name == "roots",
        }
    }

    /// Returns the backends that Saltern has, and reports the others.
    fn convert_backends(&mut self, backends: &Value) -> Option<Value> {
        let mut kept = Vec::new();
        for name in items(backends).iter().map(backend_name) {
            if matches!(name.as_str(), "roots" | "gitfs") {
                kept.push(name);
            } else {
                let consequence = "the files of this backend are not served; move them to a \
                                   directory or a git repository";
                self.report(&format!("fileserver_backend:{name}"), Class::Unsupported, consequence);
            }
        }
        (!kept.is_empty()).then(|| kept.into())
    }

    /// Moves the repositories of the module `git` to `git_pillar`, and returns the other sources.
    fn convert_external_pillar(
        &mut self,
        sources: &Value,
        credentials: &mut Credentials,
    ) -> Option<Value> {
        let mut repositories = Vec::new();
        let mut others = Vec::new();
        for source in items(sources) {
            let Some(remotes) = source.get("git") else {
                others.push(source.clone());
                continue;
            };

            repositories.extend_from_slice(items(remotes));
            if !others.is_empty() {
                let consequence = "git repositories are merged before all other sources, so an \
                                   earlier source now overrides a key that both set";
                self.report("ext_pillar:git", Class::Unsupported, consequence);
            }
        }

        if !repositories.is_empty() {
            let remotes =
                self.convert_remotes("ext_pillar", "git-pillar", &repositories.into(), credentials);
            self.set("ext_pillar:git", "git_pillar", remotes.into());
        }
        (!others.is_empty()).then(|| others.into())
    }

    /// Converts the git remotes in Salt's `key`. The names of their secrets begin with `prefix`.
    fn convert_remotes(
        &mut self,
        key: &str,
        prefix: &str,
        remotes: &Value,
        credentials: &mut Credentials,
    ) -> Vec<Value> {
        let role = self.salt.role;
        let mut converted = Vec::new();
        for (index, remote) in items(remotes).iter().enumerate() {
            let number = index + 1;
            let (mut head, mut written) = match remote.as_object().and_then(|map| map.iter().next())
            {
                Some((head, options)) => (head.clone(), to_mapping(options)),
                None => (to_text(remote), Map::new()),
            };

            if let Some((bare, user, password)) = split_credentials(&head) {
                head = bare;
                written.extend(user.map(|user| ("user".to_owned(), Value::from(user))));
                written.extend(password.map(|text| ("password".to_owned(), Value::from(text))));
            }

            let mut options = Vec::new();
            for (name, value) in written {
                let finding_key = format!("{key}:{number}:{name}");
                match name.as_str() {
                    "pubkey" | "depth" => {}
                    "password" | "privkey" | "passphrase" if !is_true(&value) => {}
                    "password" | "privkey" if role == Role::Master => {
                        let secret = format!("{prefix}-{number}-{name}");
                        credentials.push((secret.clone(), value));
                        let consequence = format!("it becomes the secret {secret}");
                        self.report(&finding_key, Class::Converted, consequence);
                        options.push(json!({ format!("{name}_secret"): secret }));
                    }
                    "update_interval" if role == Role::Minion => {}
                    "update_interval" => {
                        let consequence = "the global interval applies to every remote";
                        self.report(&finding_key, Class::Differs, consequence);
                    }
                    "passphrase" | "refspecs" => {
                        let row = salt::classify(role, &format!("gitfs_{name}"));
                        let consequence = row.map_or("", |row| row.consequence);
                        self.report(&finding_key, Class::Unsupported, consequence);
                    }
                    _ => options.push(json!({ name.clone(): value })),
                }
            }

            if role == Role::Master {
                options.push(json!({"submodules": false}));
                let reason = "Salt does not serve git submodules; remove the option to serve them";
                self.report(&format!("{key}:submodules"), Class::Added, reason);
            }
            converted.push(if options.is_empty() { head.into() } else { json!({ head: options }) });
        }
        converted
    }
}

/// Returns the full name of an item of `fileserver_backend`.
fn backend_name(item: &Value) -> String {
    let name = to_text(item);
    if matches!(name.as_str(), "git" | "hg" | "svn" | "minion") { name + "fs" } else { name }
}

/// Splits a remote whose HTTP URL contains `USER:PASSWORD@`, `USER@` or `TOKEN@` into the remote
/// without that part, the user, and the password or token. Returns `None` for any other remote.
fn split_credentials(remote: &str) -> Option<(String, Option<String>, Option<String>)> {
    let (start, rest) = remote.split_once("://")?;
    if !start.ends_with("http") && !start.ends_with("https") {
        return None;
    }

    let (credentials, _) = rest.split('/').next()?.rsplit_once('@')?;
    let (user, password) = match credentials.split_once(':') {
        Some((token, "" | "x-oauth-basic")) => (None, Some(token)),
        Some((user, password)) => (Some(user), Some(password)),
        None if credentials.len() >= TOKEN_BYTES_MIN => (None, Some(credentials)),
        None => (Some(credentials), None),
    };

    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let location = &rest[credentials.len() + 1..];
    Some((format!("{start}://{location}"), user.map(decode), password.map(decode)))
}
