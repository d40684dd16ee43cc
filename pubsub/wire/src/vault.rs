//! The settings of a Vault server, the rules that say which minion may read which of its paths, and
//! a minion's request for one (ADR 145).
//!
//! **Invariant.** A rule depends only on a minion's id and labels. Neither can add a segment or a
//! wildcard to a path.

use crate::labels::{Labels, is_reader};
use crate::{Map, MinionId, Value};
use serde::{Deserialize, Serialize};

/// The execution functions that read Vault or another database of secrets.
pub const DATABASE_FUNCTIONS: [&str; 3] = ["vault.read_secret", "vault.list_secrets", "sdb.get"];

/// The connection settings for a Vault or OpenBao server, and the rules for reading it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Vault {
    /// The base URL of the server.
    pub url: String,
    /// The name of the secret that holds the token or, with `role_id`, the secret ID.
    pub token_secret: String,
    /// The Vault namespace, if the server uses namespaces.
    pub namespace: Option<String>,
    /// A file with the server's CA certificate, if the system does not trust that CA.
    pub verify: Option<String>,
    /// The role ID with which to log in through AppRole.
    pub role_id: Option<String>,
    /// The mount point of AppRole, if it is not `approle`.
    pub approle_mount: Option<String>,
    /// The token role with which the tokens for [`VaultRule::policies`] are created.
    pub token_role: Option<String>,
    /// The rules for functions and templates. Without one, they can read nothing.
    #[serde(default)]
    pub access: Vec<VaultRule>,
    /// Whether the rules also hold for the source `vault` of `ext_pillar`, as in Salt.
    #[serde(default)]
    pub limits_ext_pillar: bool,
}

/// A permission of some minions to read from Vault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VaultRule {
    /// Globs for minion ids. Unless the list is empty, the minion's id must match one.
    pub minions: Vec<String>,
    /// The labels that the minion must all have.
    pub labels: Labels,
    /// The paths that are read with the masters' own token.
    pub paths: Vec<Pattern>,
    /// The policies under which Vault decides about all other paths.
    pub policies: Vec<Pattern>,
    /// Whether the rule holds only while the minion's pillar is rendered.
    pub pillar_only: bool,
}

/// A path or the name of a policy. Each segment may have one placeholder, which is `{minion}` or
/// `{labels[NAME]}`. The last segment may be `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern(String);

/// The error for a text that is not a [`Pattern`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid path or policy {0:?} in a rule for Vault; use `*` only as the whole last segment, and \
     at most one of {{minion}} and {{labels[NAME]}} in a segment"
)]
pub struct InvalidPattern(String);

/// The minion for which Vault is read.
#[derive(Debug, Clone, Copy)]
pub struct VaultReader<'a> {
    /// The minion's id.
    pub id: &'a MinionId,
    /// The labels that operators have given it.
    pub labels: &'a Labels,
    /// Whether a rendering of its pillar asks, and not the minion itself.
    pub is_pillar: bool,
}

/// Everything that the rules grant to one [`VaultReader`], without placeholders.
#[derive(Debug, Default)]
pub struct VaultGrant {
    paths: Vec<String>,
    /// The names of the minion's policies.
    pub policies: Vec<String>,
    /// Whether a policy's name cannot be safely filled in from the minion's id and labels.
    /// `policies` is then empty.
    pub has_unnamed_policy: bool,
}

/// A request for one path of a key-value store.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VaultQuery {
    /// The path, beginning with the mount point. It has not been validated.
    pub path: String,
    /// The version of the secret, or `None` for the newest.
    pub version: Option<u64>,
    /// Whether to list the names below the path instead.
    pub lists: bool,
}

/// The answer to a [`VaultQuery`] for a path that exists. It has no `Debug`, because it is secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct VaultEntry {
    /// The keys and values of the secret. For a list, the names are under `keys`.
    pub data: Value,
    /// The metadata of the secret, or null unless the store has version 2.
    pub metadata: Value,
}

/// The reason why Salt's option `vault` cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SaltVaultError {
    /// There is no credential of a supported kind.
    #[error(
        "only a token or an AppRole with a secret ID can authenticate to Vault; set one under \
         `vault:auth`"
    )]
    Credential,
    /// The address is missing.
    #[error("the address of Vault is missing; set `vault:server:url`")]
    Url,
}

impl Vault {
    /// Reads Salt's option `vault`, in the layout of Salt 3006 or in the later one. Returns the
    /// settings without `token_secret` and rules, and the token or the secret ID.
    ///
    /// Fails if the address or a supported credential is missing.
    pub fn from_salt(option: &Value) -> Result<(Self, String), SaltVaultError> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let auth = &option["auth"];
        let (credential, role_id) = match auth["method"].as_str().unwrap_or("token") {
            "token" => (text(&auth["token"]), None),
            "approle" if auth["role_id"].is_string() => {
                (text(&auth["secret_id"]), text(&auth["role_id"]))
            }
            _ => (None, None),
        };
        let credential = credential.ok_or(SaltVaultError::Credential)?;

        let of_server = |key: &str| text(&option[key]).or_else(|| text(&option["server"][key]));
        let vault = Self {
            url: of_server("url").ok_or(SaltVaultError::Url)?,
            namespace: of_server("namespace"),
            verify: of_server("verify"),
            role_id,
            approle_mount: text(&auth["approle_mount"]),
            token_role: text(&option["role_name"])
                .or_else(|| text(&option["issue"]["token"]["role_name"])),
            ..Self::default()
        };
        Ok((vault, credential))
    }

    /// Returns what the rules grant to `reader`.
    pub fn grant(&self, reader: VaultReader<'_>) -> VaultGrant {
        let mut grant = VaultGrant::default();
        for rule in &self.access {
            let is_selected = is_reader(&rule.minions, &rule.labels, reader.id, reader.labels);
            if !is_selected || (rule.pillar_only && !reader.is_pillar) {
                continue;
            }
            grant.paths.extend(rule.paths.iter().filter_map(|path| path.fill(reader, is_segment)));

            let policies: Option<Vec<String>> =
                rule.policies.iter().map(|policy| policy.as_policy(reader)).collect();
            grant.has_unnamed_policy |= policies.is_none();
            grant.policies.extend(policies.unwrap_or_default());
        }

        // One policy may deny what another allows, so a minion gets all of them or none.
        if grant.has_unnamed_policy {
            grant.policies.clear();
        }
        grant
    }
}

impl VaultGrant {
    /// Returns whether a rule names `path`, which must consist of valid segments. With `lists`, the
    /// rule must name everything below it.
    pub fn has_path(&self, path: &str, lists: bool) -> bool {
        let path = if lists { format!("{path}/") } else { path.to_owned() };
        self.paths.iter().any(|granted| match granted.strip_suffix('*') {
            Some(directory) => path.starts_with(directory),
            None => path == *granted,
        })
    }
}

impl Pattern {
    /// Returns the name of the policy for `reader`, or `None` if it has no safe name.
    fn as_policy(&self, reader: VaultReader<'_>) -> Option<String> {
        // Vault ignores case in these names, so `WEB-1` would get the policy of `web-1`.
        let accepts = |value: &str| is_segment(value) && value == value.to_lowercase();
        self.fill(reader, accepts).filter(|name| !name.trim().eq_ignore_ascii_case("root"))
    }

    /// Replaces the placeholders. Returns `None` if a label is missing, or `accepts` refuses a
    /// value.
    fn fill(&self, reader: VaultReader<'_>, accepts: fn(&str) -> bool) -> Option<String> {
        let mut segments = Vec::new();
        for segment in self.0.split('/') {
            let Some((before, name, after)) = split_placeholder(segment) else {
                segments.push(segment.to_owned());
                continue;
            };
            let value = match label_of(name) {
                Some(label) => reader.labels.get(label)?.as_str(),
                None => reader.id.as_str(),
            };
            segments.push(accepts(value).then(|| format!("{before}{value}{after}"))?);
        }
        Some(segments.join("/"))
    }
}

impl TryFrom<String> for Pattern {
    type Error = InvalidPattern;

    fn try_from(text: String) -> Result<Self, InvalidPattern> {
        let is_literal = |part: &str| is_segment(part) && !part.contains(['{', '}']);
        let is_valid = |segment: &str| match split_placeholder(segment) {
            Some((before, name, after)) => {
                (name == "minion" || label_of(name).is_some())
                    && is_literal(&format!("{before}x{after}"))
            }
            None => is_literal(segment),
        };

        if text.strip_suffix("/*").unwrap_or(&text).split('/').all(is_valid) {
            Ok(Self(text))
        } else {
            Err(InvalidPattern(text))
        }
    }
}

/// Returns whether `text` is one segment of a path, both for Vault and for a proxy in front of it.
pub fn is_segment(text: &str) -> bool {
    let is_special = |character: char| character.is_control() || r"/\%?#*;".contains(character);
    !text.trim_matches(['.', ' ']).is_empty() && !text.contains(is_special)
}

/// Splits `sdb://PROFILE/KEY` into the profile and the key. Returns `None` for any other text.
pub fn split_sdb_url(url: &str) -> Option<(&str, &str)> {
    url.strip_prefix("sdb://")?.split_once('/').filter(|(_, key)| !key.is_empty())
}

/// Returns Salt's option `vault` from `options`, in which each `sdb://` URL of the driver `env` is
/// replaced by the result of `variable`. Any other URL, and an unset variable, become null.
pub fn salt_option(options: &Map, variable: &dyn Fn(&str) -> Option<String>) -> Value {
    let mut option = options.get("vault").cloned().unwrap_or_default();
    let mut pending = vec![&mut option];
    while let Some(value) = pending.pop() {
        if let Some((profile, name)) = value.as_str().and_then(split_sdb_url) {
            let is_env = options.get(profile).is_some_and(|profile| profile["driver"] == "env");
            *value = is_env.then(|| variable(name)).flatten().into();
        } else if let Value::Object(entries) = value {
            pending.extend(entries.values_mut());
        }
    }
    option
}

/// Returns the text before the first placeholder of `segment`, its name, and the text after it.
fn split_placeholder(segment: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = segment.split_once('{')?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

/// Returns the label for which the placeholder `name` stands, or `None` if it stands for none.
fn label_of(name: &str) -> Option<&str> {
    name.strip_prefix("labels[")?.strip_suffix(']').filter(|label| !label.contains(']'))
}
