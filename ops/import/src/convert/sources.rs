//! Converts a master's sources of files and pillar, and moves their credentials into secrets.

use super::{MasterConverter, Secret, SecretValue, access, automation, sign_in};
use percent_encoding::percent_decode_str;
use saltern_config_loader::salt::{self, Role, is_true};
use saltern_salt_config::convert::{Class, to_mapping, to_text};
use saltern_salt_config::items;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The modules of `ext_pillar` that work without stock Salt.
const BUILT_IN_PILLARS: [&str; 5] = ["cmd_json", "cmd_yaml", "http_json", "http_yaml", "vault"];

/// The length from which a name before the `@` of a URL is taken for an access token.
const TOKEN_BYTES_MIN: usize = 20;

impl MasterConverter<'_> {
    /// Returns the value of a master's `key` in Saltern, or `None` if it is not set there under its
    /// own name.
    pub(super) fn rewrite(&mut self, key: &str, value: Value) -> Option<Value> {
        match key {
            // Later steps convert these keys.
            _ if automation::KEYS.contains(&key)
                || access::KEYS.contains(&key)
                || sign_in::converts(key) => {}

            _ if key.starts_with("gitfs_") && !self.has_backend("gitfs") => {
                let reason = "Salt ignores it, because `fileserver_backend` lacks `gitfs`";
                self.converter.report(key, Class::NotNeeded, reason);
            }
            "auto_accept"
                if value == true
                    && (is_true(self.salt.get("autoreject_file"))
                        || is_true(&self.salt.get("ssl")["cert_reqs"])) =>
            {
                let consequence = "new keys stay pending, because it would accept hosts that \
                                   `autoreject_file` or `ssl` keeps out of Salt";
                self.converter.report(key, Class::Unsupported, consequence);
            }
            "fileserver_backend" => return self.convert_backends(&value),
            "gitfs_remotes" => return Some(self.convert_remotes(key, "gitfs", &value).into()),
            "ext_pillar" => return self.convert_external_pillar(&value),
            "vault" => return self.convert_vault(&value),
            "file_ignore_glob" => return Some(items(&value).into()),
            "gitfs_base" | "git_pillar_base" | "git_pillar_branch" => {
                return Some(to_text(&value).into());
            }

            "gitfs_password" | "gitfs_privkey" | "git_pillar_password" | "git_pillar_privkey" => {
                let name = self.add_secret(&key.replace('_', "-"), &value);
                self.converter.report(
                    key,
                    Class::Converted,
                    format!("it becomes the secret {name}"),
                );
                self.converter.set(key, &format!("{key}_secret"), name.into());
            }

            "keep_jobs" | "keep_jobs_seconds" if value == 0 => {
                let consequence = "jobs are not kept for ever; set `keep_jobs_seconds`";
                self.converter.report(key, Class::Unsupported, consequence);
            }
            "keep_jobs" if !self.prefers_keep_jobs() => {
                self.converter.report(key, Class::NotNeeded, "`keep_jobs_seconds` applies instead");
            }
            "keep_jobs" => {
                let seconds = value.as_f64().map(|hours| (hours * 3600.0) as u64);
                self.converter.report(key, Class::Converted, "it becomes `keep_jobs_seconds`");
                self.converter.set(key, "keep_jobs_seconds", seconds.map_or(value, Value::from));
            }
            "keep_jobs_seconds" if self.prefers_keep_jobs() => {
                self.converter.report(key, Class::NotNeeded, "`keep_jobs` applies instead");
            }
            _ => return Some(value),
        }
        None
    }

    /// Adds the keys whose defaults differ from Salt's in a way that hosts would notice.
    pub(super) fn add_defaults(&mut self) {
        if self.converter.is_set("gitfs_remotes") {
            self.converter.add(
                "gitfs_base",
                "master".into(),
                "Salt takes `base` from the branch `master`",
            );
            let reason = "Salt also serves tags and commits as environments";
            self.converter.add("gitfs_ref_types", json!(["branch", "tag", "sha"]), reason);
        }
        if self.converter.is_set("git_pillar") {
            let reason = "Salt takes `base` from the branch `master`";
            self.converter.add("git_pillar_base", "master".into(), reason);
        }

        let sources = to_mapping(self.salt.get("ext_pillar"));
        let needs_salt =
            |name: &String| name != "git" && !BUILT_IN_PILLARS.contains(&name.as_str());
        if sources.keys().any(needs_salt) || self.converter.is_set("master_tops") {
            let reason = "some modules of `ext_pillar` or `master_tops` are not built in, so every \
                          master needs stock Salt";
            self.converter.add("salt_bridge", true.into(), reason);
        }
    }

    /// Returns whether Salt's master serves the files of the backend `name`.
    pub(super) fn has_backend(&self, name: &str) -> bool {
        match self.salt.options.get("fileserver_backend") {
            Some(backends) => items(backends).iter().any(|item| backend_name(item) == name),
            None => name == "roots",
        }
    }

    /// Returns whether Salt uses `keep_jobs` instead of `keep_jobs_seconds`.
    fn prefers_keep_jobs(&self) -> bool {
        let is_changed = |key: &str| {
            let value = self.salt.options.get(key);
            value.is_some_and(|value| !salt::is_default(Role::Master, key, value))
        };
        is_changed("keep_jobs") && !is_changed("keep_jobs_seconds")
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
                self.converter.report(
                    &format!("fileserver_backend:{name}"),
                    Class::Unsupported,
                    consequence,
                );
            }
        }
        (!kept.is_empty()).then(|| kept.into())
    }

    /// Moves the repositories of the module `git` to `git_pillar`, and returns the other sources.
    fn convert_external_pillar(&mut self, sources: &Value) -> Option<Value> {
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
                self.converter.report("ext_pillar:git", Class::Unsupported, consequence);
            }
        }

        if !repositories.is_empty() {
            let remotes = self.convert_remotes("ext_pillar", "git-pillar", &repositories.into());
            self.converter.set("ext_pillar:git", "git_pillar", remotes.into());
        }
        (!others.is_empty()).then(|| others.into())
    }

    /// Converts the git remotes in Salt's `key`. The names of their secrets begin with `prefix`.
    fn convert_remotes(&mut self, key: &str, prefix: &str, remotes: &Value) -> Vec<Value> {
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
                    "password" | "privkey" => {
                        let secret = self.add_secret(&format!("{prefix}-{number}-{name}"), &value);
                        let consequence = format!("it becomes the secret {secret}");
                        self.converter.report(&finding_key, Class::Converted, consequence);
                        options.push(json!({ format!("{name}_secret"): secret }));
                    }
                    "update_interval" => {
                        let consequence = "the global interval applies to every remote";
                        self.converter.report(&finding_key, Class::Differs, consequence);
                    }
                    "passphrase" | "refspecs" => {
                        let row = salt::classify(Role::Master, &format!("gitfs_{name}"));
                        let consequence = row.map_or("", |row| row.consequence);
                        self.converter.report(&finding_key, Class::Unsupported, consequence);
                    }
                    _ => options.push(json!({ name.clone(): value })),
                }
            }

            options.push(json!({"submodules": false}));
            let reason = "Salt does not serve git submodules; remove the option to serve them";
            self.converter.report(&format!("{key}:submodules"), Class::Added, reason);
            converted.push(json!({ head: options }));
        }
        converted
    }

    /// Converts the address and the token of a Vault server, in either of Salt's layouts.
    fn convert_vault(&mut self, vault: &Value) -> Option<Value> {
        let token = &vault["auth"]["token"];
        if !token.is_string() {
            let consequence = "only a token can authenticate to Vault; set `url` and \
                               `token_secret` under `vault`";
            self.converter.report("vault", Class::Unsupported, consequence);
            return None;
        }

        let server = vault.get("server").unwrap_or(vault);
        let name = self.add_secret("vault-token", token);
        let consequence = format!(
            "masters read pillar from the same server with the secret {name}; minions get no \
             tokens from them"
        );
        self.converter.report("vault", Class::Differs, consequence);

        let mut converted = json!({"token_secret": name});
        for key in ["url", "namespace", "verify"] {
            if server[key].is_string() {
                converted[key] = server[key].clone();
            }
        }
        Some(converted)
    }

    /// Records a secret and returns its name. The `value` of a private key is the path of its file.
    fn add_secret(&mut self, name: &str, value: &Value) -> String {
        let value = if name.ends_with("privkey") {
            SecretValue::File(to_text(value).into())
        } else {
            SecretValue::Text(to_text(value))
        };
        self.secrets.push(Secret { name: name.into(), value });
        name.into()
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
