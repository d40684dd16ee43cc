//! Pillar, labels and secrets, as sent to a minion over its session.
//!
//! A pillar request contains no minion id, grains or revision. The session identifies the minion,
//! and the replicated state supplies the rest. No type that holds a secret prints it with `Debug`.

use crate::codec::Encoded;
use crate::files::Environment;
use crate::limits::{SECRET_BYTES_MAX, SECRET_CHARS_MIN};
pub use crate::value::MASK;
use crate::vault::VaultQuery;
use crate::{JobId, Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

pub use crate::labels::{Labels, is_reader};

/// The name of the grain that holds a minion's labels. A value that the minion itself reports for
/// this grain is discarded.
pub const LABELS_GRAIN: &str = "labels";

/// The grains that describe the requesting process rather than the host. They differ between
/// `salt-minion` and `salt-call`, or between the connections to several masters.
pub const PROCESS_GRAINS: [&str; 8] =
    ["cwd", "locale_info", "master", "path", "pid", "pythonpath", "shell", "systempath"];

/// The key under which a pillar carries the marks of its foreign values to the templates that get
/// it. The renderer removes the key before a template runs. Operators can see it, for example in
/// the `context` of a job.
pub const MARKS_KEY: &str = "__foreign__";

/// Replaces the grain `labels` with the given labels, or removes that grain if there are none.
pub fn set_labels(grains: &mut Map, labels: &Labels) {
    grains.shift_remove(LABELS_GRAIN);
    if !labels.is_empty() {
        grains.insert(LABELS_GRAIN.into(), labels.clone().into_iter().collect());
    }
}

/// Returns the labels in `grain`, which is the value of the grain `labels`.
pub fn labels_in(grain: &Value) -> Labels {
    let entries = grain.as_object().into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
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
    /// Whether to render the current revisions at once, without waiting for the edits in watched
    /// directories.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_edits: bool,
    /// A path of Vault to send instead of the pillar. The answer has one part: a
    /// [`VaultEntry`](crate::vault::VaultEntry) as JSON, or `null` if Vault has nothing there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<Box<VaultQuery>>,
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
    /// Whether the master had a quorum, and the minion was not frozen in any way, when this part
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
    /// The reason why `tops` is not known. A run that needs the top file then fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tops_refusal: Option<String>,
    /// The environments whose files the pillar was rendered from.
    #[serde(default)]
    pub environments: Vec<String>,
    /// Whether some values may have been decrypted, or may come from an external pillar or from a
    /// master's host. The minion then keeps all values out of its recorded answers to templates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confidential: bool,
    /// The warnings from rendering the pillar. As with errors, the master removes the details that
    /// the minion may not see.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Encoded for Pillar {
    const KIND: u8 = 110;
}

/// What the rendering of a pillar could use besides its files.
#[derive(Debug, Clone, Copy)]
pub struct PillarOrigins {
    /// Whether a template has asked for a decryption, or for a value of Vault or `sdb`.
    pub has_decrypted: bool,
    /// Whether templates may run commands and read files on the machine that renders them.
    pub has_host_access: bool,
    /// Whether any external pillar is configured.
    pub has_external_sources: bool,
}

impl PillarOrigins {
    /// Returns whether the pillar may contain confidential data from outside its files, for
    /// [`Pillar::is_confidential`].
    pub fn is_confidential(self) -> bool {
        self.has_decrypted || self.has_host_access || self.has_external_sources
    }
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
}
