//! Pillar, labels and secrets, as sent to a minion over its session and to operators through the
//! API.
//!
//! A pillar request contains no minion id, grains or revision. The session identifies the minion,
//! and the replicated state supplies the rest. No type that holds a secret prints it with `Debug`.

use crate::access::AccessError;
use crate::codec::Encoded;
use crate::files::Environment;
use crate::word::{WordError, WordKind, check_word};

use crate::limits::{LABELS_MAX, SECRET_BYTES_MAX, SECRET_CHARS_MIN};
use crate::target::Glob;
pub use crate::value::MASK;
use crate::{JobId, LogicalTime, Map, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The name of the grain that holds a minion's labels. A value that the minion itself reports for
/// this grain is discarded.
pub const LABELS_GRAIN: &str = "labels";

/// The key under which a pillar carries the marks of its foreign values to the templates that get
/// it. The renderer removes the key before a template runs. Operators can see it, for example in
/// the `context` of a job.
pub const MARKS_KEY: &str = "__foreign__";

/// Name-value pairs that operators attach to a minion. Unlike grains, they cannot be set by the
/// minion.
pub type Labels = BTreeMap<String, String>;

/// Replaces the grain `labels` with the given labels, or removes that grain if there are none.
pub fn set_labels(grains: &mut Map, labels: &Labels) {
    grains.shift_remove(LABELS_GRAIN);
    if !labels.is_empty() {
        grains.insert(LABELS_GRAIN.into(), labels.clone().into_iter().collect());
    }
}

/// The error for invalid minion labels, or for invalid conditions on which minions may read a
/// secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LabelsError {
    /// There are more labels than a minion may have.
    #[error("{0} labels exceed the limit of {LABELS_MAX} per minion; remove some")]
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
        check_word(WordKind::LabelName, name)?;
        check_word(WordKind::LabelValue, value)?;
    }
    Ok(())
}

/// A minion's request for a part of its encoded pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarRequest {
    /// The job that needs the pillar, or `None` to use the current revisions. The job determines
    /// the revisions. Its `pillar=` argument also applies if an admin supplied it.
    pub job: Option<JobId>,
    /// The `pillarenv` to use, or `None` for all environments.
    pub environment: Option<Environment>,
    /// The `saltenv` of the run, for the setting `pillarenv_from_saltenv`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saltenv: Option<Environment>,
    /// An id shared by all parts and retries of one download, so that they are served from the same
    /// rendering.
    pub asked: u64,
    /// The byte offset of the requested part.
    pub offset: u64,
    /// Whether to send only the [`PillarControls`], as JSON. The master sends `null` if the pillar
    /// does not render.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub controls_only: bool,
    /// Whether to send only the [`RebootKey`] of `job`, as JSON. The master sends `null` if that
    /// job no longer waits for the minion's return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reboot_key_only: bool,
    /// Whether to send only the sealed values among the arguments of `job`, opened, as a JSON list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub arguments_only: bool,
}

/// The key with which a minion seals a state run across a reboot (ADR 69). The minion never stores
/// it, and the masters send it only until the minion has returned the job.
#[derive(Serialize, Deserialize)]
pub struct RebootKey {
    /// The key, which differs for each job and minion.
    pub key: [u8; 32],
    /// Whether an operator has killed the job, so that the run must not continue.
    pub is_killed: bool,
}

/// The keys of a pillar that control the minion itself, and not just its templates (ADR 63).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PillarControls {
    /// The functions in `minion_blackout_whitelist`, or `None` if the minion is not in blackout.
    pub blackout: Option<Vec<String>>,
    /// Whether the pillar puts the minion into test mode.
    pub test: bool,
    /// The value of `mine_functions`, or null.
    pub mine_functions: Value,
    /// The commands that an operator may run.
    pub commands: CommandGlobs,
    /// The schedules and beacons.
    pub definitions: PillarDefinitions,
}

/// The schedules and beacons in a minion's pillar.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PillarDefinitions {
    /// The value of `schedule`, or null.
    pub schedule: Value,
    /// The value of `beacons`, or null.
    pub beacons: Value,
    /// The strings that the minion must mask if the two values contain a secret, and otherwise
    /// none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
}

impl fmt::Debug for PillarDefinitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PillarDefinitions")
    }
}

/// The settings that restrict the command lines of jobs. Each is a list of globs, or null if it is
/// not set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandGlobs {
    /// The value of `cmd_blacklist_glob`.
    pub blacklist: Value,
    /// The value of `cmd_whitelist_glob`.
    pub whitelist: Value,
}

/// A digest of the cluster's pillar revisions. It tells a minion whether the
/// [`PillarControls`] that it has stored may be out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarVersion(u64);

impl PillarVersion {
    /// The version for a job that starts long after its submission. It matches no stored controls.
    pub const UNKNOWN: Self = Self(0);

    /// The version for a scheduled run whose job has just pinned the current revisions. It matches
    /// no stored controls either, but the pillar of the run is as recent as an operator's job's.
    pub const PINNED: Self = Self(1);

    /// Returns the version of a pillar whose inputs are encoded in `inputs`.
    pub fn of(inputs: &[u8]) -> Self {
        let hash = blake3::hash(inputs);
        Self(u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])))
    }
}

/// A part of an encoded [`Pillar`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarPart {
    /// The BLAKE3 hash of the complete encoded pillar. If it changes between two parts, the minion
    /// restarts the download.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
    /// The length of the complete encoded pillar, in bytes.
    pub len: u64,
    /// The bytes of this part.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Whether the master had a quorum, and the minion was neither frozen nor held, when this part
    /// was sent. A state run that is about to start then need not ask.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unrestricted: bool,
}

impl PillarPart {
    /// The reply that means that the master is still rendering the pillar and the minion should
    /// retry. It is unambiguous because an encoded pillar is never empty.
    pub const PENDING: Self =
        Self { digest: [0; 32], len: 0, bytes: Vec::new(), is_unrestricted: false };
}

impl fmt::Debug for PillarPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PillarPart({} of {} bytes)", self.bytes.len(), self.len)
    }
}

/// All data that a master sends privately to one minion: its pillar, labels and secrets.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Pillar {
    /// The pillar data in the format of `saltern_sls::data::pack`. Plain JSON could not represent
    /// byte strings or numeric keys.
    pub data: Value,
    /// The minion's labels.
    pub labels: Labels,
    /// The secrets that the minion may read, by name.
    pub secrets: BTreeMap<String, String>,
    /// The further values to mask: those that gpg, sops or an external source has provided, and
    /// those that the pillar's templates have derived from them or from secrets.
    pub derived: Vec<String>,
    /// The SLS names that `master_tops` adds to the minion's highstate, by environment.
    pub tops: BTreeMap<String, Vec<String>>,
    /// The environments whose files the pillar was rendered from.
    #[serde(default)]
    pub environments: Vec<String>,
    /// Whether some values may have been decrypted, or may come from an external pillar or from a
    /// master's host. The minion then keeps all values out of its recorded answers to templates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confidential: bool,
}

impl Encoded for Pillar {
    const KIND: u8 = 110;
}

/// The minions that may read a secret. A minion must meet every condition that is given. If no
/// condition is given, no minion may read the secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SecretReaders {
    /// Globs for minion ids. Unless the list is empty, the minion's id must match at least one.
    pub minions: Vec<String>,
    /// Labels that the minion must all have.
    pub labels: Labels,
}

impl SecretReaders {
    /// Returns whether the minion with this id and these labels may read the secret.
    pub fn include(&self, minion: &MinionId, labels: &Labels) -> bool {
        let by_id = self.minions.is_empty()
            || self.minions.iter().any(|glob| Glob::new(glob).matches(minion.as_str()));
        let by_label = self.labels.iter().all(|(name, value)| labels.get(name) == Some(value));
        *self != Self::default() && by_id && by_label
    }

    /// Validates the conditions that a minion must meet to read a secret.
    ///
    /// Fails if a minion id glob breaks the rules for target patterns in permission grants, or if
    /// the labels are too many or are not plain words.
    pub fn check(&self) -> Result<(), LabelsError> {
        let as_targets = crate::access::Grant {
            targets: self.minions.clone(),
            ..crate::access::Grant::viewer()
        };
        as_targets.check()?;
        check_labels(&self.labels)
    }
}

impl fmt::Display for SecretReaders {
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

/// The metadata of a secret, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretRecord {
    /// The name by which templates refer to the secret.
    pub name: String,
    /// The minions that may read the secret.
    pub readers: SecretReaders,
    /// The cluster time at which the value was set.
    pub set: LogicalTime,
    /// The operator who set the value.
    pub by: String,
}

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

/// The error for a value that cannot be used as a secret. The message does not repeat the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretValueError {
    /// The value is so short that masking it would hide ordinary text.
    #[error(
        "the secret is too short to be masked in output without hiding ordinary text; use at \
         least {SECRET_CHARS_MIN} characters"
    )]
    TooShort,
    /// The value is longer than the limit.
    #[error(
        "the secret exceeds the limit of {SECRET_BYTES_MAX} bytes; encrypt the data and store \
         only its key as the secret"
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

/// A request that identifies a secret by name.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretName {
    /// The name by which templates refer to the secret.
    pub name: String,
}

/// A request to add, replace or remove labels of a minion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelChange {
    /// Labels to add or replace.
    pub set: Labels,
    /// Names of labels to remove.
    pub remove: Vec<String>,
}

/// A minion's pillar, or one key of it, as shown to operators. Secrets are replaced by `(secret)`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PillarView {
    /// The pillar data, or the value of the requested key.
    pub value: Value,
    /// The places that set the requested key, in merge order, so later ones take precedence. Empty
    /// if the whole pillar was requested.
    pub origins: Vec<PillarOrigin>,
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

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-pillar" => Pillar);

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
