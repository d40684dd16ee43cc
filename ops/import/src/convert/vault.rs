//! Converts a master's `vault`, and the entries of `peer_run` that let minions get tokens.
//!
//! **Invariant.** No minion can read more than under Salt. It gets the same policies, and only if
//! Salt would have given it a token. What cannot be expressed by ids and labels grants nothing.

use super::MasterConverter;
use saltern_config_loader::salt::is_true;
use saltern_salt_config::convert::{Class, refers_to_database, to_text};
use saltern_salt_config::items;
use saltern_wire::Value;
use saltern_wire::target::Glob;
use saltern_wire::vault::{Pattern, Vault};
use serde_json::json;

/// The name of the secret with the masters' token or secret ID.
const SECRET: &str = "vault-token";

/// The policies that Salt gives to a minion by default.
const DEFAULT_POLICIES: [&str; 2] = ["saltstack/minions", "saltstack/{minion}"];

/// The runners of Salt from which a minion gets a token.
const TOKEN_RUNNERS: [&str; 3] =
    ["vault.generate_token", "vault.generate_new_token", "vault.get_config"];

impl MasterConverter<'_> {
    /// Converts Salt's `option` for Vault. Returns `None` if the masters cannot log in with it.
    pub(super) fn convert_vault(&mut self, option: &Value) -> Option<Value> {
        let (vault, credential) = match Vault::from_salt(option) {
            Ok(parsed) => parsed,
            Err(error) => {
                self.converter.report("vault", Class::Unsupported, error.to_string());
                return None;
            }
        };

        let vault = Vault { token_secret: SECRET.into(), limits_ext_pillar: true, ..vault };
        let mut converted = json!(vault);
        converted.as_object_mut()?.retain(|_, value| !value.is_null());
        if refers_to_database(&converted) {
            let consequence = "only the credential may be an `sdb://` value; write the others out";
            self.converter.report("vault", Class::Unsupported, consequence);
            return None;
        }

        // The environment of this command may have another token than that of Salt's master.
        let credential = Value::from(credential);
        if refers_to_database(&credential) {
            let consequence = format!(
                "the credential is an `sdb://` value, which is not copied; store it with `saltern \
                 secret set {SECRET}`"
            );
            self.converter.report("vault:auth", Class::Unsupported, consequence);
        } else {
            self.add_secret(SECRET, &credential);
        }

        // `salt-ssh` reads only Salt's files, so its users write their own rules there.
        let own_rules = option.get("access").cloned();
        converted["access"] = own_rules.unwrap_or_else(|| self.vault_rules(option).into());

        let consequence = format!(
            "masters read for minions with the secret {SECRET}, under the rules in `access`; \
             minions get no tokens, so they cannot write, and stock minions get values only in \
             their pillar; an id with a capital letter needs a rule with `paths`"
        );
        self.converter.report("vault", Class::Differs, consequence);
        Some(converted)
    }

    /// Returns whether the rules for Vault replace `permission`, which is an entry of `peer_run`.
    pub(super) fn is_converted_for_vault(&self, permission: &Value) -> bool {
        self.converter.is_set("vault")
            && to_text(permission).trim_start_matches('^').starts_with("vault")
            && gives_token(permission)
    }

    /// Returns the rules that give minions the policies of Salt's `option`.
    fn vault_rules(&mut self, option: &Value) -> Vec<Value> {
        let policies = match policies_of(option) {
            Ok(policies) => policies,
            Err(reason) => {
                let consequence = format!(
                    "minions can read nothing, because {reason}; write rules under `vault:access`"
                );
                self.converter.report("vault:policies", Class::Unsupported, consequence);
                return Vec::new();
            }
        };
        if policies.iter().any(|policy| policy.contains("{labels[")) {
            let consequence = "labels replace the grains and pillar keys in these names; a minion \
                               can read nothing until it has all of those labels";
            self.converter.report("vault:policies", Class::Differs, consequence);
        }

        let is_blocked = is_true(&option["issue"]["block_minion_requests"]);
        let minions = if is_blocked { Vec::new() } else { self.minions_with_tokens() };
        let mut rules = Vec::new();

        // Salt's master renders every pillar under the minion's policies, without `peer_run`.
        if !minions.iter().any(|glob| glob == "*") {
            rules.push(json!({"minions": ["*"], "policies": policies, "pillar_only": true}));
        }
        if !minions.is_empty() {
            rules.push(json!({"minions": minions, "policies": policies}));
        }
        rules
    }

    /// Returns globs for the minions that `peer_run` lets ask for a token.
    fn minions_with_tokens(&mut self) -> Vec<String> {
        let salt = self.salt;
        let mut minions = Vec::new();
        for (callers, permissions) in salt.get("peer_run").as_object().into_iter().flatten() {
            if !permissions.as_array().is_some_and(|list| list.iter().any(gives_token)) {
                continue;
            }

            let key = format!("peer_run:{callers}:vault");
            let Some(globs) = globs_within(callers) else {
                let consequence = "these minions read Vault only in their pillar, because the \
                                   pattern is not a glob; add a rule to `vault:access`";
                self.converter.report(&key, Class::Unsupported, consequence);
                continue;
            };
            let consequence =
                format!("it becomes a rule in `vault:access` for the ids {}", globs.join(", "));
            self.converter.report(&key, Class::Differs, consequence);
            minions.extend(globs);
        }
        minions
    }
}

/// Returns the policies of Salt's `option` as patterns. Fails with the reason if one has no
/// equivalent, because it may deny what the others allow.
fn policies_of(option: &Value) -> Result<Vec<String>, String> {
    if option["issue"]["type"].as_str().is_some_and(|kind| kind != "token") {
        return Err("masters issue no AppRoles".into());
    }

    let configured = &option["policies"];
    let assigned =
        if configured.is_object() { configured.get("assign") } else { option.get("policies") };
    let Some(assigned) = assigned else { return Ok(DEFAULT_POLICIES.map(String::from).into()) };

    let mut policies = Vec::new();
    for name in items(assigned).iter().map(to_text) {
        let pattern = name
            .replace("{grains[id]}", "{minion}")
            .replace("{grains[", "{labels[")
            .replace("{pillar[", "{labels[");
        if Pattern::try_from(pattern.clone()).is_err() {
            return Err(format!("the policy {name} cannot be named by an id or a label"));
        }
        policies.push(pattern);
    }
    Ok(policies)
}

/// Returns whether `permission`, an entry of `peer_run`, certainly allows a request for a token.
fn gives_token(permission: &Value) -> bool {
    let globs = permission.as_str().and_then(globs_within).unwrap_or_default();
    globs.iter().any(|glob| TOKEN_RUNNERS.iter().any(|runner| Glob::new(glob).matches(runner)))
}

/// Returns globs that match only texts that the regular expression `pattern` matches too. Returns
/// `None` unless it consists of names, `.*`, anchors and alternatives.
fn globs_within(pattern: &str) -> Option<Vec<String>> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let mut globs = Vec::new();
    for alternative in pattern.split('|') {
        let unanchored = alternative.trim_start_matches('^').trim_end_matches('$');
        let names = Vec::from_iter(unanchored.split(".*").map(|name| name.replace("\\.", ".")));
        if unanchored.is_empty() || !names.iter().all(|name| name.chars().all(is_plain)) {
            return None;
        }
        globs.push(names.join("*"));
    }
    Some(globs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{convert_text, directory};
    use saltern_salt_config::{Role, read};

    /// Returns the rules for a master with the further `settings` under `vault`, and `peer_run`.
    fn rules(settings: &str, peer_run: &str) -> Value {
        let text =
            format!("vault: {{url: a, auth: {{token: b}}, {settings}}}\npeer_run: {peer_run}");
        convert_text(&text).config.keys["vault"]["access"].clone()
    }

    #[test]
    fn both_layouts_give_the_same_settings() {
        let auth = "auth: {method: approle, role_id: r, secret_id: s}";
        for layout in [
            "url: a, role_name: t, policies: [p]",
            "server: {url: a}, issue: {token: {role_name: t}}, policies: {assign: [p]}",
        ] {
            let text = format!("vault: {{{auth}, {layout}}}\npeer_run: {{.*: [vault.*]}}");

            let conversion = convert_text(&text);

            let expected = json!({
                "url": "a", "token_secret": SECRET, "role_id": "r", "token_role": "t",
                "access": [{"minions": ["*"], "policies": ["p"]}], "limits_ext_pillar": true,
            });
            assert_eq!(conversion.config.keys["vault"], expected);
            assert_eq!(conversion.config.unsupported().count(), 0);
        }
    }

    #[test]
    fn only_minions_that_got_tokens_read_outside_of_their_pillar() {
        let pillar = json!({"minions": ["*"], "policies": DEFAULT_POLICIES, "pillar_only": true});
        for (settings, peer_run) in [
            ("", "{}"),
            ("", "{.*: [manage.up]}"),
            ("", "{'web[12]': [vault.generate_token]}"),
            ("", r"{'web\.*': [vault.generate_token]}"),
            ("issue: {block_minion_requests: true}", "{.*: [vault.get_config]}"),
        ] {
            assert_eq!(rules(settings, peer_run), json!([pillar]), "{peer_run}");
        }

        let listed = json!({"minions": ["web*", "db.a"], "policies": DEFAULT_POLICIES});
        assert_eq!(rules("", r"{'web.*|^db\.a$': [vault.get_config]}"), json!([pillar, listed]));
    }

    #[test]
    fn a_policy_never_depends_on_what_a_minion_claims() {
        let converted = rules("policies: ['a/{grains[role]}', 'b/{grains[id]}']", "{}");
        assert_eq!(converted[0]["policies"], json!(["a/{labels[role]}", "b/{minion}"]));

        for settings in ["policies: [a, 'b/{pillar[c][d]}']", "issue: {type: approle}"] {
            assert_eq!(rules(settings, "{.*: [.*]}"), json!([]), "{settings}");
        }
    }

    #[test]
    fn a_token_from_the_environment_is_left_to_the_operator() {
        let conversion =
            convert_text("os: {driver: env}\nvault: {url: a, auth: {token: 'sdb://os/PATH'}}");

        assert_eq!(conversion.config.keys["vault"]["token_secret"], SECRET);
        assert!(conversion.secrets.is_empty());
        assert!(conversion.config.unsupported().any(|finding| finding.key == "vault:auth"));
    }

    #[test]
    fn only_the_environment_needs_host_access() {
        for (driver, expected) in [("vault", false), ("env", true)] {
            let master = format!("pillar_roots: {{base: [TMP/pillar]}}\ndb: {{driver: {driver}}}");
            let sls = "{{ salt['vault.read_secret']('a/b') }} {{ salt['sdb.get']('sdb://db/a') }}";
            let dir = directory(&[("master", &master), ("pillar/a.sls", sls)]);

            let salt = read(dir.path(), Role::Master).unwrap();
            let keys = crate::convert_master(&salt, &|_| Ok(())).config.keys;

            assert_eq!(keys.contains_key("pillar_host_access"), expected, "{driver}");
            assert!(!keys.contains_key("salt_bridge"));
            assert_eq!(keys["salt_options"]["db"]["driver"], driver);
        }
    }
}
