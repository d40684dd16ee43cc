//! Converts a master's sources of files and pillar, and moves their credentials into secrets.

use super::{MasterConverter, Secret, SecretValue, access, automation, sign_in};
use saltern_config_loader::salt::{self, Role, is_true};
use saltern_salt_config::convert::{Class, to_mapping, to_text};
use saltern_salt_config::items;
use saltern_wire::Value;
use saltern_wire::ext_pillar::FileTree;

/// The modules of `ext_pillar` that work without stock Salt.
const BUILT_IN_PILLARS: [&str; 5] = ["cmd_json", "cmd_yaml", "http_json", "http_yaml", "vault"];

impl MasterConverter<'_> {
    /// Returns the value of a master's `key` in Saltern, or `None` if it is not set there under its
    /// own name.
    pub(super) fn rewrite(&mut self, key: &str, value: Value) -> Option<Value> {
        match key {
            // Later steps convert these keys.
            _ if automation::KEYS.contains(&key)
                || access::KEYS.contains(&key)
                || sign_in::converts(key) => {}

            _ if self.converter.report_unused_gitfs_key(key) => {}
            "auto_accept"
                if value == true
                    && (is_true(self.salt.get("autoreject_file"))
                        || is_true(&self.salt.get("ssl")["cert_reqs"])) =>
            {
                let consequence = "new keys stay pending, because it would accept hosts that \
                                   `autoreject_file` or `ssl` keeps out of Salt";
                self.converter.report(key, Class::Unsupported, consequence);
            }
            "fileserver_backend" | "gitfs_remotes" | "ext_pillar" => {
                return self.convert_sources(key, &value);
            }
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
        self.converter.add_git_defaults();

        let mut sources = items(self.salt.get("ext_pillar")).iter().flat_map(to_mapping);
        let needs_salt = |(name, arguments): (String, Value)| match name.as_str() {
            "file_tree" => !FileTree::is_built_in(&arguments),
            name => {
                name != "git"
                    && !BUILT_IN_PILLARS.contains(&name)
                    && !self.is_extension("pillar", name)
            }
        };
        let tops = to_mapping(self.salt.get("master_tops"));
        if sources.any(needs_salt) || tops.keys().any(|name| !self.is_extension("tops", name)) {
            let reason = "some modules of `ext_pillar` or `master_tops` are not built in, so every \
                          master needs stock Salt";
            self.converter.add("salt_bridge", true.into(), reason);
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

    /// Converts a key about the sources of files or pillar, and records the secrets of its remotes.
    fn convert_sources(&mut self, key: &str, value: &Value) -> Option<Value> {
        if key == "ext_pillar" && to_mapping(value).contains_key("file_tree") {
            let consequence = "its `root_dir` is not replicated; keep it the same on every master";
            self.converter.report("ext_pillar:file_tree", Class::Differs, consequence);
        }

        let mut credentials = Vec::new();
        let converted = self.converter.convert_sources(key, value, &mut credentials);
        for (name, credential) in credentials {
            self.add_secret(&name, &credential);
        }
        converted
    }

    /// Records a secret and returns its name. The `value` of a private key is the path of its file.
    pub(super) fn add_secret(&mut self, name: &str, value: &Value) -> String {
        let value = if name.ends_with("privkey") {
            SecretValue::File(to_text(value).into())
        } else {
            SecretValue::Text(to_text(value))
        };
        self.secrets.push(Secret { name: name.into(), value });
        name.into()
    }
}
