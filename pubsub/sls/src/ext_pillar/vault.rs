//! The client for versions 1 and 2 of Vault's key-value store. The `ext_pillar` source `vault` and
//! the functions in [`crate::databases`] share it.
//!
//! **Invariants.** A secret counts as missing only if Vault itself says so. A rule is checked
//! against the path that is really read. No token leaves this module, except to the server.

use super::{ENCODED, SourceError};
use percent_encoding::utf8_percent_encode;
use saltern_wire::id::MASTER_ID;
use saltern_wire::limits::{VAULT_ENTRY_BYTES_MAX, VAULT_PATH_BYTES_MAX};
use saltern_wire::value::check_depth;
use saltern_wire::vault::{Vault, VaultEntry, VaultGrant, VaultQuery, VaultReader, is_segment};
use saltern_wire::{Decoder, Value as Json};
use serde_json::json;
use std::cell::Cell;

/// The time limit for one request, in seconds. A minion must learn that Vault does not respond
/// before it gives up on its master.
const REQUEST_TIMEOUT_SECONDS: u32 = 5;

/// The lifetime of a token that carries a minion's policies. It serves only one read.
const MINION_TOKEN_TTL: &str = "60s";

/// A function that sends a request with these options of `curl`, and returns the status and the
/// body. It must not follow redirects.
pub type SendRequest<'a> = &'a dyn Fn(&[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError>;

/// The entry at a path, `None` if Vault has nothing there, or the reason why that is not known.
pub type VaultResult = Result<Option<VaultEntry>, SourceError>;

/// A Vault server, with the means to send requests to it.
pub struct VaultClient<'a> {
    /// The function that sends the requests.
    pub send: SendRequest<'a>,
    /// The server's settings and rules.
    pub vault: &'a Vault,
    /// The token or, with AppRole, the secret ID.
    pub credential: &'a str,
}

/// The place of a path in one of Vault's secrets engines.
struct Location {
    /// The mount point, without a final slash.
    mount: String,
    /// The rest of the path, which is empty or begins with a slash. It lacks the segment that the
    /// API of version 2 adds.
    rest: String,
    is_key_value: bool,
    is_versioned: bool,
}

impl VaultClient<'_> {
    /// Answers `query` for `reader`, under the rules of the server's settings.
    ///
    /// Fails if the path is invalid, is not allowed or is outside of a key-value store, if the
    /// secret is too large, or if Vault is unreachable or refuses a request.
    pub fn read_for(&self, reader: VaultReader<'_>, query: &VaultQuery) -> VaultResult {
        self.read_under_rules(reader, query, Err)
    }

    /// Reads like [`Self::read_for`]. If the rules or the minion's policies refuse the path,
    /// returns what `on_refusal` makes of that error.
    pub(super) fn read_under_rules(
        &self,
        reader: VaultReader<'_>,
        query: &VaultQuery,
        on_refusal: fn(SourceError) -> VaultResult,
    ) -> VaultResult {
        let path = checked_path(query)?;
        let grant = self.vault.grant(reader);
        let refuse = || {
            let remedy = if grant.has_unnamed_policy {
                "one of its policies lacks a label, or gets a capital letter from its id or a label"
            } else {
                "add a rule to `vault:access`"
            };
            let error = SourceError(format!(
                "minion {} is not allowed to read {path} from Vault; {remedy} (see \
                 reference/vault.md in the documentation)",
                reader.id
            ));

            // Unfinished rules are no decision. The masters' own id can never get a label.
            let is_unfinished = grant.has_unnamed_policy || self.vault.access.is_empty();
            if is_unfinished && reader.id.as_str() != MASTER_ID {
                Err(error)
            } else {
                on_refusal(error)
            }
        };
        let may_be_named = may_name(&grant, path, query.lists);
        if !may_be_named && grant.policies.is_empty() {
            return refuse();
        }

        self.with_token(|token| {
            if may_be_named {
                let location = self.locate(token, path, query.lists)?;
                if grant.has_path(&format!("{}{}", location.mount, location.rest), query.lists) {
                    return self.fetch_key_value(token, &location, query);
                }
            }

            // A token that is created without policies would inherit those of the masters.
            if grant.policies.is_empty() {
                return refuse();
            }
            let token = self.create_token(token, reader, &grant.policies)?;

            let is_forbidden = Cell::new(false);
            let send = |options: &[(&str, String)]| {
                (self.send)(options)
                    .inspect(|(status, body)| is_forbidden.set(is_refusal_by_policy(*status, body)))
            };
            let client = VaultClient { send: &send, vault: self.vault, credential: &token };
            let location = client.locate(&token, path, query.lists);
            match location.and_then(|location| client.fetch_key_value(&token, &location, query)) {
                Err(error) if is_forbidden.get() => on_refusal(error),
                result => result,
            }
        })
    }

    /// Answers `query` without any rule, for a minion that has its own credential.
    ///
    /// Fails like [`Self::read_for`] otherwise.
    pub fn read_as_owner(&self, query: &VaultQuery) -> VaultResult {
        let path = checked_path(query)?;
        self.with_token(|token| {
            self.fetch_key_value(token, &self.locate(token, path, query.lists)?, query)
        })
    }

    /// Answers `query`, which comes from the masters' configuration and so needs no rule.
    pub(super) fn read_configured(&self, query: &VaultQuery) -> VaultResult {
        self.with_token(|token| {
            self.fetch(token, &self.locate(token, &query.path, query.lists)?, query)
        })
    }

    /// Calls `read` with a token for the credential.
    fn with_token(&self, read: impl FnOnce(&str) -> VaultResult) -> VaultResult {
        let Some(role_id) = &self.vault.role_id else { return read(self.credential) };

        let mount = self.vault.approle_mount.as_deref().unwrap_or("approle");
        let login = json!({"role_id": role_id, "secret_id": self.credential.trim()});
        let token = self.request_token(None, &format!("auth/{}/login", encode(mount)), &login)?;
        let result = read(&token);

        // A token that cannot be revoked expires by itself.
        drop(self.request(Some(&token), "auth/token/revoke-self", Some(&json!({}))));
        result
    }

    /// Creates a token that has only `policies`. Vault does not store a batch token, and its audit
    /// log shows the metadata.
    fn create_token(
        &self,
        parent: &str,
        reader: VaultReader<'_>,
        policies: &[String],
    ) -> Result<String, SourceError> {
        let role = self.vault.token_role.as_ref().map(|role| format!("/{}", encode(role)));
        let body = json!({
            "policies": policies,
            "type": "batch",
            "ttl": MINION_TOKEN_TTL,
            "meta": {"saltstack-minion": reader.id.as_str()},
        });
        let target = format!("auth/token/create{}", role.unwrap_or_default());
        self.request_token(Some(parent), &target, &body)
    }

    /// Posts `body` to `target`, and returns the token in the response.
    fn request_token(
        &self,
        token: Option<&str>,
        target: &str,
        body: &Json,
    ) -> Result<String, SourceError> {
        let response = self.request(token, target, Some(body))?.unwrap_or_default();
        let token = response["auth"]["client_token"].as_str();
        token.map(str::to_owned).ok_or_else(|| unexpected_response(target))
    }

    /// Asks Vault which secrets engine has `path`.
    fn locate(&self, token: &str, path: &str, lists: bool) -> Result<Location, SourceError> {
        let target = format!("sys/internal/ui/mounts/{}", encode(path));
        let response = self.request(Some(token), &target, None)?.unwrap_or_default();
        let engine = &response["data"];
        let mount = engine["path"].as_str().unwrap_or_default().trim_end_matches('/');
        let Some(mut rest) = strip_segments(path, mount).filter(|_| !mount.is_empty()) else {
            return Err(SourceError(format!(
                "Vault has no secrets engine mounted at {path}; check the path"
            )));
        };

        // As in Salt, a path may already have the segment that the API needs.
        let is_versioned = engine["options"]["version"] == "2";
        if is_versioned {
            let stripped = rest.strip_prefix('/').and_then(|inner| {
                api_segments(lists).iter().find_map(|segment| strip_segments(inner, segment))
            });
            rest = stripped.filter(|inner| lists || !inner.is_empty()).unwrap_or(rest);
        }

        let is_key_value = matches!(engine["type"].as_str(), Some("kv" | "generic"));
        Ok(Location { mount: mount.into(), rest: rest.into(), is_key_value, is_versioned })
    }

    /// Reads like [`Self::fetch`], for a path that a template or a minion has chosen.
    fn fetch_key_value(&self, token: &str, location: &Location, query: &VaultQuery) -> VaultResult {
        // Other engines create credentials when they are read, or reveal the token itself.
        if !location.is_key_value {
            return Err(SourceError(format!(
                "{} is not a key-value store; only those can be read from Vault",
                location.mount
            )));
        }

        let Some(entry) = self.fetch(token, location, query)? else { return Ok(None) };
        check_depth([&entry.data, &entry.metadata]).map_err(SourceError::of)?;
        if json!(entry).to_string().len() > VAULT_ENTRY_BYTES_MAX {
            return Err(SourceError(format!(
                "{} in Vault exceeds the limit of {VAULT_ENTRY_BYTES_MAX} bytes; split it",
                query.path
            )));
        }
        Ok(Some(entry))
    }

    /// Reads or lists what is at `location`.
    fn fetch(&self, token: &str, location: &Location, query: &VaultQuery) -> VaultResult {
        let mount = encode(&location.mount);
        let rest = encode(&location.rest);
        let target = match (location.is_versioned, query.lists, query.version) {
            (true, true, _) => format!("{mount}/metadata{rest}/?list=true"),
            (true, false, None) => format!("{mount}/data{rest}"),
            (true, false, Some(version)) => format!("{mount}/data{rest}?version={version}"),
            (false, true, _) => format!("{mount}{rest}/?list=true"),
            (false, false, None | Some(0)) => format!("{mount}{rest}"),
            (false, false, Some(_)) => {
                return Err(SourceError(format!(
                    "the store {mount} in Vault keeps no versions; remove the argument version"
                )));
            }
        };

        let Some(response) = self.request(Some(token), &target, None)? else { return Ok(None) };
        let content = &response["data"];
        let entry = if location.is_versioned && !query.lists {
            VaultEntry { data: content["data"].clone(), metadata: content["metadata"].clone() }
        } else {
            VaultEntry { data: content.clone(), metadata: Json::Null }
        };
        if entry.data.is_object() { Ok(Some(entry)) } else { Err(unexpected_response(&target)) }
    }

    /// Sends a request for the encoded `target`, as a POST if it has a `body`. Returns the
    /// response, or `None` if Vault has nothing there.
    fn request(
        &self,
        token: Option<&str>,
        target: &str,
        body: Option<&Json>,
    ) -> Result<Option<Json>, SourceError> {
        let Vault { url, namespace, verify, .. } = self.vault;
        let mut options = vec![
            ("url", format!("{}/v1/{target}", url.trim_end_matches('/'))),
            ("max-time", REQUEST_TIMEOUT_SECONDS.to_string()),
        ];
        options.extend(token.map(|token| ("header", format!("X-Vault-Token: {token}"))));
        if let Some(namespace) = namespace {
            options.push(("header", format!("X-Vault-Namespace: {namespace}")));
        }
        options.extend(verify.iter().map(|file| ("cacert", file.clone())));
        if let Some(body) = body {
            options.push(("header", "Content-Type: application/json".into()));
            options.push(("data-raw", body.to_string()));
        }

        let (status, bytes) = (self.send)(&options)
            .map_err(|error| SourceError(format!("cannot reach Vault: {error}")))?;
        let response: Json = Decoder::RECORD.json(&bytes).unwrap_or_default();

        // A proxy may respond with 404 too. Vault adds an empty list of errors, or the metadata of
        // a deleted version.
        let is_missing =
            response["errors"] == json!([]) || response["data"]["metadata"].is_object();
        match status {
            200 => Ok(Some(response)),
            404 if is_missing => Ok(None),
            _ => {
                let reason = response["errors"][0].as_str().unwrap_or("no error message");
                Err(SourceError(format!(
                    "Vault responded to the request for {target} with HTTP status {status}: \
                     {:.300}",
                    Vec::from_iter(reason.split_whitespace()).join(" ")
                )))
            }
        }
    }
}

/// Returns whether a response says that the policies of a valid token refuse the request. A proxy
/// and an expired token cause the same status.
fn is_refusal_by_policy(status: u16, body: &[u8]) -> bool {
    let response: Json = Decoder::RECORD.json(body).unwrap_or_default();
    let reason = response["errors"][0].as_str().unwrap_or_default();
    status == 403
        && (reason.contains("permission denied") || reason.contains("preflight capability check"))
        && !reason.contains("invalid token")
}

/// Returns the path of `query` without outer slashes. Fails if it could lead to another path.
fn checked_path(query: &VaultQuery) -> Result<&str, SourceError> {
    let path = query.path.trim_matches('/');
    if query.path.len() > VAULT_PATH_BYTES_MAX || !path.split('/').all(is_segment) {
        return Err(SourceError(format!(
            "invalid path for Vault; use at most {VAULT_PATH_BYTES_MAX} bytes, no segment that is \
             empty or only dots, and none of the characters \\ % ? # * ;"
        )));
    }
    Ok(path)
}

/// Returns whether `grant` names `path`, or would do so if one of its segments belonged to the API.
/// Only Vault knows which one does, and it is not asked about a path that cannot be allowed.
fn may_name(grant: &VaultGrant, path: &str, lists: bool) -> bool {
    let segments = Vec::from_iter(path.split('/'));
    let without = |index: usize| [&segments[..index], &segments[index + 1..]].concat().join("/");
    grant.has_path(path, lists)
        || (1..segments.len()).any(|index| {
            api_segments(lists).contains(&segments[index]) && grant.has_path(&without(index), lists)
        })
}

/// Returns the segments after the mount point of a versioned store that are not part of a path.
fn api_segments(lists: bool) -> &'static [&'static str] {
    if lists { &["data", "metadata"] } else { &["data"] }
}

/// Returns what follows the whole segments `prefix` in `path`, or `None` if it begins otherwise.
fn strip_segments<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Percent-encodes each segment of `path`.
fn encode(path: &str) -> String {
    let segments = path.split('/').map(|segment| utf8_percent_encode(segment, ENCODED).to_string());
    Vec::from_iter(segments).join("/")
}

fn unexpected_response(target: &str) -> SourceError {
    SourceError(format!(
        "the response to the request for {target} is not one of Vault; check `url` under `vault`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MinionId;
    use saltern_wire::pillar::Labels;

    /// Returns whether `ext_pillar` skips a path for the minion `id` under the rules `access`, if
    /// the server issues a token and then responds with the status 403 and `body`.
    fn is_skipped(id: &str, access: &Json, body: &str) -> bool {
        let access = serde_json::from_value(access.clone()).unwrap();
        let vault = Vault { access, ..Vault::default() };
        let send = |options: &[(&str, String)]| -> Result<(u16, Vec<u8>), SourceError> {
            if options[0].1.ends_with("/create") {
                return Ok((200, r#"{"auth": {"client_token": "a"}}"#.into()));
            }
            Ok((403, body.into()))
        };

        let id = MinionId::new(id).unwrap();
        let labels = Labels::new();
        let reader = VaultReader { id: &id, labels: &labels, is_pillar: true };
        let query = VaultQuery { path: "secret/db".into(), ..VaultQuery::default() };
        let client = VaultClient { send: &send, vault: &vault, credential: "b" };
        client.read_under_rules(reader, &query, |_| Ok(None)).is_ok()
    }

    #[test]
    fn only_a_decision_of_complete_rules_leaves_a_source_out() {
        let rules = json!([
            {"minions": ["*"], "policies": ["all"]},
            {"minions": ["*"], "policies": ["hosts/{minion}"]},
        ]);
        let denied = r#"{"errors": ["permission denied"]}"#;
        assert!(is_skipped("web", &rules, denied));

        assert!(!is_skipped("WEB", &rules, denied));
        assert!(!is_skipped("web", &json!([]), denied));
        assert!(!is_skipped("web", &rules, "<html>permission denied"));
        assert!(!is_skipped("web", &rules, r#"{"errors": ["permission denied, invalid token"]}"#));
    }
}
