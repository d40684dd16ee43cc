//! Pillar, labels and secrets as they cross a process: to a minion over its session, and to
//! operators through the API.
//!
//! **Invariants.** A request for pillar names no minion, no grain and no revision: the session says
//! who asks, and the truth says the rest. No type that holds a secret prints it with `Debug`.

use crate::access::AccessError;
use crate::codec::Encoded;
use crate::files::Environment;
pub use crate::word::{WordError, check_word};

use crate::limits::{LABELS_MAX, SECRET_BYTES_MAX, SECRET_CHARS_MIN};
use crate::target::Glob;
use crate::{JobId, LogicalTime, Map, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The grain that holds the labels. What a minion reports under this name is dropped.
pub const LABELS_GRAIN: &str = "labels";

/// What stands in the place of a secret.
pub const MASK: &str = "(secret)";

/// Facts about a minion that only operators set.
pub type Labels = BTreeMap<String, String>;

/// Replaces the grain `labels`; without labels there is no such grain.
pub fn set_labels(grains: &mut Map, labels: &Labels) {
    grains.shift_remove(LABELS_GRAIN);
    if !labels.is_empty() {
        grains.insert(LABELS_GRAIN.into(), labels.clone().into_iter().collect());
    }
}

/// The error for labels, or for readers of a secret, that no minion can have or match.
#[derive(Debug, thiserror::Error)]
pub enum LabelsError {
    /// There are more labels than a minion may have.
    #[error("{0} labels are too many: use at most {LABELS_MAX}")]
    TooMany(usize),
    /// A name or a value is not a plain word.
    #[error(transparent)]
    Word(#[from] WordError),
    /// A pattern of minion ids is invalid.
    #[error(transparent)]
    Pattern(#[from] AccessError),
}

/// Checks the number, names and values of labels.
///
/// Fails if there are more than [`LABELS_MAX`] labels, or if a name or a value is not a plain word.
pub fn check_labels(labels: &Labels) -> Result<(), LabelsError> {
    if labels.len() > LABELS_MAX {
        return Err(LabelsError::TooMany(labels.len()));
    }

    for (name, value) in labels {
        check_word("name of a label", name)?;
        check_word("value of a label", value)?;
    }
    Ok(())
}

/// A minion asks for a part of its pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarRequest {
    /// The job that needs it, whose revisions count, and whose `pillar=` does if an admin gave it.
    /// `None` for the current revisions.
    pub job: Option<JobId>,
    /// `pillarenv`; `None` for all environments.
    pub environment: Option<Environment>,
    /// Names the request, so that its parts and retries get one rendering.
    pub asked: u64,
    /// Where the part begins, in bytes.
    pub offset: u64,
}

/// A part of an encoded [`Pillar`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarPart {
    /// BLAKE3 of the whole. If it changes between two parts, the minion begins again.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
    /// Length of the whole, in bytes.
    pub len: u64,
    /// The part.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

impl PillarPart {
    /// The master is still rendering, and the minion is to ask again. No encoded pillar is empty.
    pub const PENDING: Self = Self { digest: [0; 32], len: 0, bytes: Vec::new() };
}

impl fmt::Debug for PillarPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PillarPart({} of {} bytes)", self.bytes.len(), self.len)
    }
}

/// Everything that masters tell one minion alone.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Pillar {
    /// The pillar, as `saltern_sls::data::pack` writes it: plain JSON would lose bytes, and keys
    /// that are numbers.
    pub data: Value,
    /// The minion's labels.
    pub labels: Labels,
    /// The secrets that are given to it, by name.
    pub secrets: BTreeMap<String, String>,
    /// What the pillar's templates made of them.
    pub derived: Vec<String>,
    /// The SLS that `master_tops` adds to its highstate, by environment.
    pub tops: BTreeMap<String, Vec<String>>,
}

impl Encoded for Pillar {
    const KIND: u8 = 110;
}

/// The minions that are given a secret: those that meet all that is named. If nothing is named,
/// none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Readers {
    /// Globs, one of which fits the minion's id.
    pub minions: Vec<String>,
    /// Labels, all of which the minion has.
    pub labels: Labels,
}

impl Readers {
    /// Whether this minion is one of them.
    pub fn include(&self, minion: &MinionId, labels: &Labels) -> bool {
        let by_id = self.minions.is_empty()
            || self.minions.iter().any(|glob| Glob::new(glob).matches(minion.as_str()));
        let by_label = self.labels.iter().all(|(name, value)| labels.get(name) == Some(value));
        *self != Self::default() && by_id && by_label
    }

    /// Refuses patterns and labels that no minion can fit.
    pub fn check(&self) -> Result<(), LabelsError> {
        let as_targets = crate::access::Grant {
            targets: self.minions.clone(),
            ..crate::access::Grant::viewer()
        };
        as_targets.check()?;
        check_labels(&self.labels)
    }
}

impl fmt::Display for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<String> =
            self.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        match (self.minions.join(", ").as_str(), labels.join(" and ").as_str()) {
            ("", "") => f.write_str("no minion"),
            (minions, "") => f.write_str(minions),
            ("", labels) => write!(f, "minions with {labels}"),
            (minions, labels) => write!(f, "{minions} with {labels}"),
        }
    }
}

/// A secret, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretRecord {
    /// What templates call it.
    pub name: String,
    /// Who is given it.
    pub readers: Readers,
    /// When its value was set.
    pub set: LogicalTime,
    /// By which operator.
    pub by: String,
}

/// Sets the value of a secret, its readers, or both.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSecret {
    /// What templates call it.
    pub name: String,
    /// The value; absent to keep it.
    #[serde(default)]
    pub value: Option<String>,
    /// Who is given it; absent to keep them, which for a new secret means no minion.
    #[serde(default)]
    pub readers: Option<Readers>,
}

/// The error for a value that cannot be used as a secret. The message does not repeat the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretValueError {
    /// The value is so short that masking it would hide ordinary text.
    #[error(
        "a secret needs at least {SECRET_CHARS_MIN} characters, \
         or it cannot be told from other text"
    )]
    TooShort,
    /// The value is longer than the limit.
    #[error(
        "a secret has at most {SECRET_BYTES_MAX} bytes: encrypt the data, \
         and make its key the secret"
    )]
    TooLong,
}

/// Checks the length of the value of a secret.
///
/// Fails below [`SECRET_CHARS_MIN`] characters, not counting surrounding whitespace, and above
/// [`SECRET_BYTES_MAX`] bytes.
pub fn check_secret(value: &str) -> Result<(), SecretValueError> {
    if value.trim().chars().count() < SECRET_CHARS_MIN {
        return Err(SecretValueError::TooShort);
    }
    if value.len() > SECRET_BYTES_MAX {
        return Err(SecretValueError::TooLong);
    }
    Ok(())
}

/// Names a secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretName {
    /// What templates call it.
    pub name: String,
}

/// Changes some labels of a minion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelChange {
    /// Labels to add or replace.
    pub set: Labels,
    /// Names of labels to remove.
    pub remove: Vec<String>,
}

/// A minion's pillar, or one key of it, for operators. Secrets stand as `(secret)`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PillarView {
    /// The value.
    pub value: Value,
    /// What set the key, in the order of merging: a later one wins. Empty for a whole pillar.
    pub origins: Vec<Origin>,
}

/// One place that gave a key of the pillar a value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Origin {
    /// The environment; empty for external pillar.
    pub environment: String,
    /// `FILE:LINE`, or the entry of `ext_pillar`.
    pub location: String,
    /// The includes and the target of the top file that led there, the nearest first.
    pub via: Vec<String>,
    /// What it gave.
    pub value: Value,
}

/// What is wrong with the pillar, as one master renders it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PillarReport {
    /// For how many minions it was rendered.
    pub rendered: u64,
    /// For how many there was no time left.
    pub skipped: u64,
    /// Each distinct error, with the minions that meet it.
    pub errors: Vec<String>,
    /// Entries of top files that a minion can obtain by inventing a grain.
    pub exposed: Vec<String>,
    /// Secrets whose value is older than the state secret: a master that was removed since could
    /// read them.
    pub old_secrets: Vec<String>,
    /// The masters whose settings for pillar differ from those of this one.
    pub differing: Vec<String>,
    /// The environments whose top file counts only with the `pillarenv` of an admin.
    #[serde(default)]
    pub unmerged: Vec<String>,
    /// Whether `pillar_trust_job_pillar` is on: any operator's `pillar=` can choose what a minion
    /// gets.
    #[serde(default)]
    pub trusts_job_pillar: bool,
    /// Whether `pillar_trust_pillarenv` is on: a minion can choose the top file of its pillar.
    #[serde(default)]
    pub trusts_pillarenv: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_of_the_wrong_length_is_rejected() {
        assert_eq!(
            check_secret(&"x".repeat(SECRET_CHARS_MIN - 1)),
            Err(SecretValueError::TooShort)
        );
        assert_eq!(check_secret(&"x".repeat(SECRET_CHARS_MIN)), Ok(()));
        assert_eq!(check_secret(&"x".repeat(SECRET_BYTES_MAX + 1)), Err(SecretValueError::TooLong));
    }

    #[test]
    fn too_many_labels_are_rejected() {
        let labels: Labels =
            (0..=LABELS_MAX).map(|number| (format!("label-{number}"), "on".to_owned())).collect();

        assert!(matches!(check_labels(&labels), Err(LabelsError::TooMany(_))));
    }

    #[test]
    fn a_label_that_needs_quoting_is_rejected() {
        let labels = Labels::from([("role".to_owned(), "web server".to_owned())]);

        assert!(matches!(check_labels(&labels), Err(LabelsError::Word(WordError { .. }))));
    }
}
