//! Tests of the rules for Vault and of its functions, against a model of the server's responses.
//! `jepsen/tests/real/long/vault.rs` uses the real server.

use saltern_sls::Error;
use saltern_sls::databases::{self, Databases};
use saltern_sls::ext_pillar::{SourceError, VaultClient, VaultResult};
use saltern_wire::function::Invocation;
use saltern_wire::pillar::labels_in;
use saltern_wire::vault::{Pattern, Vault, VaultQuery, VaultReader};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::cell::RefCell;

/// A minion, and a server whose versioned store `secret` has a secret at each path that ends in
/// `db`.
struct Site {
    id: &'static str,
    labels: Value,
    rule: Value,
    /// The status and the body with which the server responds to every read of a secret instead.
    fault: Option<(u16, &'static str)>,
    /// The targets of the requests so far.
    requests: RefCell<Vec<String>>,
}

impl Default for Site {
    fn default() -> Self {
        let paths = ["secret/{minion}/*", "secret/teams/{labels[team]}/*", "auth/*"];
        Self {
            id: "web",
            labels: json!({}),
            rule: json!({"minions": ["*"], "paths": paths}),
            fault: None,
            requests: RefCell::default(),
        }
    }
}

impl Site {
    fn call(&self, line: &str) -> Result<Value, String> {
        databases::call(self, &invocation(line)).map_err(|error| error.message)
    }

    /// Checks that reading `path` fails with `reason` in spite of a default.
    #[track_caller]
    fn assert_fails(&self, path: &str, reason: &str) {
        let error = self.call(&format!("vault.read_secret {path} default=x")).expect_err(path);
        assert!(error.contains(reason), "{path}: {error}");
    }

    fn respond(&self, url: &str) -> (u16, String) {
        let target = url.trim_start_matches("/v1/");
        self.requests.borrow_mut().push(target.into());

        let data = match (target.strip_prefix("sys/internal/ui/mounts/"), self.fault) {
            (Some(path), _) if path.starts_with("auth/") => {
                json!({"path": "auth/token/", "type": "token"})
            }
            (Some(_), _) => json!({"path": "secret/", "type": "kv", "options": {"version": "2"}}),
            (None, Some((status, body))) => return (status, body.into()),
            (None, None) if target.ends_with("/db") => {
                json!({"data": {"word": "open-sesame"}, "metadata": {"created_time": "yesterday"}})
            }
            (None, None) => return (404, json!({"errors": []}).to_string()),
        };
        (200, json!({"data": data}).to_string())
    }
}

impl Databases for Site {
    fn vault(&self, query: &VaultQuery) -> VaultResult {
        let rule = serde_json::from_value(self.rule.clone()).expect("a rule");
        let vault = Vault { access: vec![rule], ..Vault::default() };
        let send = |options: &[(&str, String)]| {
            let (status, body) = self.respond(&options[0].1);
            Ok::<_, SourceError>((status, body.into_bytes()))
        };

        let id = MinionId::new(self.id).expect("an id");
        let labels = labels_in(&self.labels);
        let reader = VaultReader { id: &id, labels: &labels, is_pillar: false };
        VaultClient { send: &send, vault: &vault, credential: "token" }.read_for(reader, query)
    }

    fn profile(&self, name: &str) -> Result<Value, Error> {
        Ok(json!({"safe": {"driver": "vault"}})[name].clone())
    }

    fn variable(&self, name: &str) -> Result<Value, Error> {
        Err(Error::other(name))
    }

    fn other_driver(&self, driver: &str, _: &Invocation) -> Result<Value, Error> {
        Err(Error::other(driver))
    }
}

fn invocation(line: &str) -> Invocation {
    let words: Vec<String> = line.split(' ').map(Into::into).collect();
    Invocation::from_words(&words[0], &words[1..]).expect("a call")
}

#[test]
fn the_functions_return_a_secret_a_key_or_the_default() {
    let site = Site { labels: json!({"team": "blue"}), ..Site::default() };
    let whole = json!({"word": "open-sesame"});
    for (line, expected) in [
        ("vault.read_secret secret/web/db", &whole),
        ("vault.read_secret /secret/data/web/db/", &whole),
        ("vault.read_secret secret/teams/blue/db word metadata=True", &whole["word"]),
        ("vault.read_secret secret/web/db other default=7", &json!(7)),
        ("vault.read_secret secret/web/other default=None", &Value::Null),
        ("sdb.get sdb://safe/secret/web/db/word", &whole["word"]),
        ("sdb.get sdb://safe/secret/web/db?word", &whole["word"]),
        ("sdb.get sdb://safe/secret/web/app/db", &whole),
        ("sdb.get sdb://safe/secret/web/db/other", &Value::Null),
        ("sdb.get sdb://unknown/a", &json!("sdb://unknown/a")),
    ] {
        assert_eq!(site.call(line).as_ref(), Ok(expected), "{line}");
    }

    for (line, reason) in [
        ("vault.read_secret secret/web/other", "Vault has no secret at"),
        ("vault.read_secret secret/web/db other", "Vault has no key 'other'"),
        ("vault.read_secret secret/web/db field=word", "unknown argument"),
        ("sdb.get sdb://unknown/a strict=True", "does not exist"),
    ] {
        assert!(site.call(line).unwrap_err().contains(reason), "{line}");
    }
}

#[test]
fn a_path_that_no_rule_names_causes_no_request() {
    let site = Site::default();
    for path in ["secret/mail/db", "secret/web2/db", "secret/data/mail/db", "ns/secret/web/db"] {
        site.assert_fails(path, "is not allowed");
    }
    for rest in ["../mail/db", "..%2fmail/db", "..;/mail/db", "/db", "db?list=true", "db#a", "*"] {
        site.assert_fails(&format!("secret/web/{rest}"), "invalid path");
    }
    site.assert_fails(&format!("secret/web/{}", "a".repeat(1024)), "invalid path");
    assert!(site.call("vault.list_secrets secret").unwrap_err().contains("is not allowed"));

    assert!(site.requests.borrow().is_empty());
}

#[test]
fn an_id_or_a_label_cannot_widen_a_rule() {
    Site { id: "data", ..Site::default() }.assert_fails("secret/data/web/db", "is not allowed");

    let listing = Site { id: "metadata", ..Site::default() };
    let error = listing.call("vault.list_secrets secret/metadata/web").unwrap_err();
    assert!(error.contains("is not allowed"), "{error}");

    for team in ["*", "red/app"] {
        let paths = ["secret/{labels[team]}", "secret/{labels[team]}/*"];
        let rule = json!({"minions": ["*"], "paths": paths});
        let site = Site { labels: json!({"team": team}), rule, ..Site::default() };
        site.assert_fails("secret/red/app/db", "is not allowed");
    }
}

#[test]
fn a_rule_that_does_not_fit_the_minion_grants_nothing() {
    for (id, rule) in [
        ("web", json!({"paths": ["secret/*"]})),
        ("web", json!({"minions": ["mail"], "paths": ["secret/*"]})),
        ("web", json!({"minions": ["*"], "labels": {"team": "red"}, "paths": ["secret/*"]})),
        ("web", json!({"minions": ["*"], "paths": ["secret/*"], "pillar_only": true})),
        ("web", json!({"minions": ["*"], "policies": ["all", "deny/{labels[team]}"]})),
        ("WEB", json!({"minions": ["*"], "policies": ["hosts/{minion}"]})),
        ("root", json!({"minions": ["*"], "policies": ["{minion}"]})),
    ] {
        Site { id, rule, ..Site::default() }.assert_fails("secret/web/db", "is not allowed");
    }
}

#[test]
fn a_pattern_that_two_minions_could_share_or_that_uses_grains_is_invalid() {
    for text in ["a/{minion}*", "a/*/b", "a/{minion}-{labels[b]}", "a/{grains[b]}", "a/../b", "*"] {
        assert!(Pattern::try_from(text.to_owned()).is_err(), "{text}");
    }
}

#[test]
fn only_key_value_stores_are_read() {
    Site::default().assert_fails("auth/token/lookup-self", "is not a key-value store");
}

#[test]
fn a_failure_of_the_server_never_gives_a_default() {
    for fault in [
        (503, r#"{"errors": ["Vault is sealed"]}"#),
        (403, r#"{"errors": ["permission denied"]}"#),
        (404, r#"{"message": "no route"}"#),
        (404, "<html>"),
        (307, ""),
        (200, "<html>"),
    ] {
        let site = Site { fault: Some(fault), ..Site::default() };

        site.assert_fails("secret/web/db", "the request for secret/data/web/db");
        assert!(site.call("sdb.get sdb://safe/secret/web/db/word").is_err(), "{fault:?}");
    }
}

#[test]
fn the_values_of_a_secret_are_masked_but_not_its_metadata_or_a_default() {
    for (line, expected) in [
        ("vault.read_secret secret/web/db metadata=True", "open-sesame"),
        ("sdb.get sdb://safe/secret/web/db/word", "open-sesame"),
        ("vault.read_secret secret/web/other default=localhost", ""),
        ("sdb.get sdb://unknown/a", ""),
    ] {
        let value = Site::default().call(line).unwrap();

        let mut texts = databases::secret_texts(&invocation(line), &value);

        texts.dedup();
        assert_eq!(texts.join(" "), expected, "{line}");
    }
}
