//! Converts the options of Salt's LDAP and PAM modules, and those of salt-api.
//!
//! The searches in the directory are written out in full, because Saltern's defaults would find
//! more groups than Salt does.

use super::MasterConverter;
use saltern_config_loader::salt::is_true;
use saltern_salt_config::convert::{Class, refers_to_database, to_text};
use saltern_salt_config::{SaltConfig, items};
use saltern_wire::Value;
use serde_json::json;

/// The name of the file with the password for searching the directory.
pub(crate) const LDAP_PASSWORD_FILE: &str = "ldap-password";

/// The PAM service that comes with the master.
pub(super) const PAM_SERVICE: &str = "saltern";

/// The options of `rest_cherrypy` that `salt_api` has under the same names.
const SAME_API_OPTIONS: &str =
    "host port disable_ssl ssl_crt ssl_key app app_path static static_path";

/// The options of `rest_cherrypy` that only tune CherryPy.
const CHERRYPY_OPTIONS: &str = "collect_stats debug expire_responses log_access_file \
                                log_error_file queue_size socket_queue_size thread_pool";

/// The clients of salt-api that the masters serve.
const API_CLIENTS: &str =
    "local local_async local_batch local_subset runner runner_async wheel wheel_async";

/// The `auth.ldap.*` options of a Salt master.
struct LdapOptions<'a>(&'a SaltConfig);

/// Returns whether this module converts the master's `key`.
pub(super) fn converts(key: &str) -> bool {
    key.starts_with("auth.") || matches!(key, "rest_cherrypy" | "netapi_enable_clients")
}

/// Returns the password with which Salt searches the directory, if it has one.
pub(crate) fn ldap_password(salt: &SaltConfig) -> Option<String> {
    Some(LdapOptions(salt).text("bindpw", "")).filter(|password| !password.is_empty())
}

impl MasterConverter<'_> {
    /// Sets `auth_ldap`, `auth_pam` and `salt_api`, as far as Salt's master uses them.
    pub(super) fn convert_sign_in(&mut self) {
        let salt = self.salt;
        if self.uses_module("ldap") {
            self.convert_ldap();
        }
        if self.uses_module("pam") {
            // With Salt's default, an account without a password would accept every password.
            let service = salt.get("auth.pam.service").as_str().filter(|name| *name != "login");
            let service = service.unwrap_or(PAM_SERVICE);
            self.converter.add(
                "auth_pam",
                json!({"service": service}),
                "`external_auth` has PAM users",
            );
        }

        if is_true(salt.get("rest_cherrypy")) {
            self.convert_salt_api();
        } else if is_true(salt.get("netapi_enable_clients")) {
            self.converter.report(
                "netapi_enable_clients",
                Class::NotNeeded,
                "`rest_cherrypy` is not set",
            );
        }
    }

    /// Returns whether `external_auth` has `module`. If not, reports the module's options.
    fn uses_module(&mut self, module: &str) -> bool {
        let salt = self.salt;
        if is_true(&salt.get("external_auth")[module]) {
            return true;
        }
        for key in salt.options.keys().filter(|key| key.starts_with(&format!("auth.{module}."))) {
            self.converter.report(
                key,
                Class::NotNeeded,
                format!("`external_auth` has no {module} users"),
            );
        }
        false
    }

    fn convert_ldap(&mut self) {
        let options = LdapOptions(self.salt);
        match options.convert() {
            Ok(config) => self.converter.add("auth_ldap", config, "`external_auth` has LDAP users"),
            Err(problem) => self.leave_out("auth_ldap", problem),
        }

        // With another attribute, Salt's search finds the user, whose entry lists the groups.
        let is_plain = !options.is_on("activedirectory") && !options.is_on("freeipa");
        if is_plain && !options.member_attribute().to_lowercase().contains("member") {
            let consequence = "groups are not read from the user's entry; set `group_base_dn` and \
                               `group_filter` under `auth_ldap` to find the groups themselves";
            self.converter.report("auth.ldap.groupattribute", Class::Unsupported, consequence);
        }
    }

    fn convert_salt_api(&mut self) {
        let is_in = |list: &str, name: &str| list.split_whitespace().any(|each| each == name);

        let mut config = json!({"host": "0.0.0.0"});
        for (name, value) in self.mapping_of("rest_cherrypy") {
            let key = format!("rest_cherrypy:{name}");
            let is_plain = is_true(&self.salt.get("rest_cherrypy")["disable_ssl"]);
            match name.as_str() {
                _ if is_plain && name.starts_with("ssl_") => {
                    self.converter.report(&key, Class::NotNeeded, "`disable_ssl` is set");
                }
                "host" if value == "localhost" => config["host"] = "127.0.0.1".into(),
                _ if is_in(SAME_API_OPTIONS, &name) => config[&name] = value,
                _ if is_in(CHERRYPY_OPTIONS, &name) => {
                    self.converter.report(&key, Class::NotNeeded, "it only tunes CherryPy");
                }
                "ssl_chain" => self.leave_out(&key, "append the chain to the file `ssl_crt`"),
                "webhook_url" | "webhook_disable_auth" => {
                    self.leave_out(
                        &key,
                        "give each sender a webhook with `saltern event webhook create`",
                    );
                }
                _ => self.leave_out(&key, "`salt_api` has no such option; use a reverse proxy"),
            }
        }

        let mut clients = Vec::new();
        for client in items(self.salt.get("netapi_enable_clients")).iter().map(to_text) {
            if is_in(API_CLIENTS, &client) {
                clients.push(client);
            } else {
                let problem = "there is no such client; reach hosts without a minion through \
                               `saltern ssh attach` and the client local";
                self.leave_out(&format!("netapi_enable_clients:{client}"), problem);
            }
        }
        if clients.is_empty() {
            let problem = "no client is enabled; list the clients in `netapi_enable_clients`";
            return self.leave_out("rest_cherrypy", problem);
        }

        config["clients"] = clients.into();
        let extra_perms = self.extra_perms();
        if !extra_perms.is_empty() {
            config["extra_perms"] = extra_perms.into();
        }
        if !refers_to_database(&config) {
            self.converter.set("rest_cherrypy", "salt_api", config);
        }
    }
}

impl LdapOptions<'_> {
    /// Returns the value of `auth_ldap`, or the reason why there is none, with the remedy.
    fn convert(&self) -> Result<Value, &'static str> {
        let mut own = self.0.options.iter().filter(|(key, _)| key.starts_with("auth.ldap."));
        if own.any(|(_, value)| refers_to_database(value)) {
            return Err("`sdb://` values are not looked up; write the value itself");
        }

        let scheme = if self.is_on("tls") { "ldaps" } else { "ldap" };
        let mut uri = self.text("uri", "");
        if uri.is_empty() {
            let server = self.text("server", "localhost");
            uri = format!("{scheme}://{server}:{}", self.text("port", "389"));
        }
        let urls: Vec<&str> = uri.split([' ', ',']).filter(|url| !url.is_empty()).collect();

        let mut config = json!({"urls": urls, "base_dn": self.text("basedn", "")});
        if uri.contains("ldap://") && !self.is_on("starttls") {
            config["insecure_clear_text"] = true.into();
        }
        self.add_user_search(&mut config)?;
        self.add_group_search(&mut config)?;
        Ok(config)
    }

    /// Adds the keys with which a master finds a user's entry.
    fn add_user_search(&self, config: &mut Value) -> Result<(), &'static str> {
        let bind_dn = self.template("binddn")?;
        let has_account = ldap_password(self.0).is_some();
        let pattern = if has_account { self.filter("filter")? } else { bind_dn.clone() };
        let Some((before_user, _)) = pattern.split_once("{user}") else {
            return Err(
                "the user's name is not used; put `{{ username }}` in `auth.ldap.filter`, \
                        or without `auth.ldap.bindpw` in `auth.ldap.binddn`",
            );
        };

        // The attribute that is compared with the name also gives the name's exact spelling.
        let compared =
            before_user.strip_suffix('=').and_then(|text| text.rsplit(['(', ',']).next());
        if self.is_on("activedirectory") {
            config["user_attribute"] = self.text("accountattributename", "sAMAccountName").into();
        } else if let Some(attribute) = compared {
            config["user_attribute"] = attribute.into();
        }

        if !has_account {
            config["user_bind_dn"] = pattern.into();
            return Ok(());
        }
        if self.text("scope", "2") != "2" {
            return Err("masters search the whole subtree, which may have more users; narrow \
                        `auth.ldap.filter`, and remove `auth.ldap.scope`");
        }
        config["bind_dn"] = bind_dn.into();
        config["bind_password_file"] = format!("/etc/saltern/{LDAP_PASSWORD_FILE}").into();
        config["user_filter"] = pattern.into();
        Ok(())
    }

    /// Adds the keys with which a master finds a user's groups.
    fn add_group_search(&self, config: &mut Value) -> Result<(), &'static str> {
        let member = self.member_attribute();
        let class = self.text("groupclass", "posixGroup");
        config["group_base_dn"] = self.text("basedn", "").into();

        let filter = if self.is_on("activedirectory") {
            format!("(&(member={{dn}})(objectClass={class}))")
        } else if self.is_on("freeipa") {
            // Salt keeps only those results of the filter that list the user.
            config["group_base_dn"] = self.text("group_basedn", "").into();
            let lists_user = |name: String| format!("({name}={{dn}})({name}={{user}})");
            let membership = [member, self.text("groupattribute", "memberOf")].map(lists_user);
            format!("(&{}(|{}))", self.filter("group_filter")?, membership.concat())
        } else {
            let unit = self.text("groupou", "Groups");
            if !unit.is_empty() {
                config["group_base_dn"] = format!("ou={unit},{}", self.text("basedn", "")).into();
            }
            format!("(&({member}={{user}})(objectClass={class}))")
        };
        config["group_filter"] = filter.into();
        Ok(())
    }

    fn member_attribute(&self) -> String {
        self.text("accountattributename", "memberUid")
    }

    /// Returns the template `name` as a search filter, adding outer parentheses if it has none.
    fn filter(&self, name: &str) -> Result<String, &'static str> {
        let filter = self.template(name)?;
        Ok(if filter.starts_with('(') { filter } else { format!("({filter})") })
    }

    /// Returns the option `name` with `{user}` for Jinja's `{{ username }}`. Fails on other Jinja.
    fn template(&self, name: &str) -> Result<String, &'static str> {
        let text = self.text(name, "").replace("{{ ", "{{").replace(" }}", "}}");
        if text.replace("{{username}}", "").contains('{') {
            return Err("its options have Jinja other than `{{ username }}`; simplify them");
        }
        Ok(text.replace("{{username}}", "{user}"))
    }

    /// Returns the option `name` as text, or `default` if it is not set.
    fn text(&self, name: &str, default: &str) -> String {
        match self.0.options.get(&format!("auth.ldap.{name}")) {
            None => default.into(),
            Some(Value::Null | Value::Bool(false)) => String::new(),
            Some(value) => to_text(value),
        }
    }

    fn is_on(&self, name: &str) -> bool {
        is_true(self.0.get(&format!("auth.ldap.{name}")))
    }
}
