//! The requests that set secrets, and the responses that show and check pillar. No type that holds
//! a secret prints it with `Debug`.

use saltern_model::secret::SecretReaders;
use saltern_wire::Value;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to set a secret's value, its readers, or both.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSecret {
    /// The name by which templates refer to the secret.
    pub name: String,
    /// The new value. If absent, the value is unchanged.
    #[serde(default)]
    pub value: Option<String>,
    /// The minions that may read the secret. If absent, they are unchanged, and a new secret is
    /// readable by no minion.
    #[serde(default)]
    pub readers: Option<SecretReaders>,
}

/// A minion's pillar, or one key of it, as shown to operators. Secrets are replaced by `(secret)`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PillarView {
    /// The pillar data, or the value of the requested key.
    pub value: Value,
    /// The places that set the requested key, in merge order, so later ones take precedence. Empty
    /// if the whole pillar was requested.
    pub origins: Vec<PillarOrigin>,
    /// The mistakes in the pillar's files that were tolerated, as Salt does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A place in the pillar sources that set a pillar key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PillarOrigin {
    /// The environment of the file. Empty for external pillar.
    pub environment: String,
    /// The location as `FILE:LINE`, or the entry of `ext_pillar`.
    pub location: String,
    /// The directory or remote that the file came from. Present only in an environment with
    /// `git_pillar` repositories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The chain of includes and the top file target that led to this file, nearest first.
    pub via: Vec<String>,
    /// The value that was set at this place.
    pub value: Value,
}

/// The problems that one master found when it rendered the pillar for the minions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PillarReport {
    /// The number of minions whose pillar was rendered.
    pub rendered: u64,
    /// The number of minions that were skipped because time ran out.
    pub skipped: u64,
    /// The distinct rendering errors, each with the affected minions.
    pub errors: Vec<String>,
    /// The mistakes in the pillar's files that were tolerated, as Salt does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The top file entries whose pillar a minion could obtain by faking a grain.
    pub exposed: Vec<String>,
    /// The secrets that were set before the current cluster encryption key (the state secret) was
    /// created. A master that has since been removed could read them.
    pub old_secrets: Vec<String>,
    /// The masters whose pillar configuration differs from this master's.
    pub differing: Vec<String>,
    /// The environments whose top file is used only if an admin selects them with `pillarenv`.
    #[serde(default)]
    pub unmerged: Vec<String>,
    /// Whether `pillar_trust_job_pillar` is enabled. If so, any operator can use `pillar=` to
    /// influence which pillar data a minion receives.
    #[serde(default)]
    pub trusts_job_pillar: bool,
    /// Whether `pillar_trust_pillarenv` is enabled. If so, a minion can choose which top file is
    /// used for its pillar.
    #[serde(default)]
    pub trusts_pillarenv: bool,
}
