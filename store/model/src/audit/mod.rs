//! The audit log: one entry per requested change, each chained to the previous entry by a hash.
//!
//! ```text
//!   hash(n) = BLAKE3( number · revision · time · via · actor · role · token
//!                     · action · target_code · outcome_code · hash(n - 1) )
//! ```
//!
//! The target and the outcome are hashed as codes with values. Their text is made when the entry is
//! read, so a release can reword it without breaking the chain.
//!
//! The hash covers the length-prefixed fields, not their encoding, so a client that reads the
//! entries as JSON computes the same hash. Entries expire oldest first, and the oldest remaining
//! entry still contains the hash of its predecessor. An operator who stores the newest hash
//! elsewhere can detect any change to the entries up to that point.

mod codes;

pub use codes::{AuditOutcome, AuditTarget, GrantSummary};

use crate::access::Role;
use crate::reason::code;
use saltern_wire::codec::Encoded;
use saltern_wire::id::TokenId;
use saltern_wire::{LogIndex, LogicalTime, MasterId};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of the action, target or outcome of an audit entry, in bytes. These texts are
/// meant for people, so longer ones are truncated.
pub const AUDIT_TEXT_BYTES_MAX: usize = 256;

/// The `outcome` of an audit entry whose change succeeded.
pub const DONE: &str = "done";

/// The hash of an audit log entry: 32 bytes, written as 64 hexadecimal digits in JSON.
#[derive(Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct AuditHash(pub [u8; 32]);

impl fmt::Display for AuditHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for AuditHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl Serialize for AuditHash {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(serde::ser::Error::custom)?;
        serializer.serialize_str(str::from_utf8(&digits).map_err(serde::ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for AuditHash {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let mut bytes = [0; 32];
        let invalid =
            |_| serde::de::Error::custom("invalid audit log hash: expected 64 hexadecimal digits");
        hex::decode_to_slice(&text, &mut bytes).map_err(invalid)?;
        Ok(Self(bytes))
    }
}

/// An audit log entry, which records one change that an actor made or attempted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// The sequence number of the entry. Numbers start at 1 and have no gaps.
    pub number: u64,
    /// The index of the Raft log entry that wrote this audit entry.
    #[serde(rename = "log_index")]
    pub revision: LogIndex,
    /// The cluster time of the action.
    pub time: LogicalTime,
    /// The name of the actor who requested the change.
    pub actor: String,
    /// The role that the actor had.
    pub role: Role,
    /// The id of the token that the actor used. Absent if a master vouched for the actor instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// The requested action, such as `key.accept`.
    pub action: String,
    /// A description of the object of the action.
    pub target: String,
    /// The result: `done`, or the reason why the change was rejected.
    pub outcome: String,
    /// The object of the action as a code with values, in JSON. The hash covers this field instead
    /// of `target`, whose wording can change with a release.
    pub target_code: String,
    /// The result as a code with values, in JSON. The hash covers this field instead of `outcome`.
    pub outcome_code: String,
    /// The master that received the request. If a master was compromised, this identifies the
    /// changes that came in through it.
    pub via: MasterId,
    /// The hash of the previous entry. All zeros in the first entry.
    pub previous: AuditHash,
}

/// An audit log entry as it is stored. It has the fields of [`AuditEntry`] without the texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`AuditEntry` documents the fields")]
pub struct AuditRecord {
    pub number: u64,
    pub revision: LogIndex,
    pub time: LogicalTime,
    pub actor: String,
    pub role: Role,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    pub action: String,
    /// The result of [`AuditTarget::code`].
    pub target: String,
    /// The result of [`AuditOutcome::code`].
    pub outcome: String,
    pub via: MasterId,
    pub previous: AuditHash,
}

impl Encoded for AuditRecord {
    const KIND: u8 = 83;
}

impl From<AuditRecord> for AuditEntry {
    fn from(record: AuditRecord) -> Self {
        Self {
            number: record.number,
            revision: record.revision,
            time: record.time,
            actor: record.actor,
            role: record.role,
            token: record.token,
            action: record.action,
            target: Shown::<AuditTarget>::text(&record.target),
            outcome: Shown::<AuditOutcome>::text(&record.outcome),
            target_code: record.target,
            outcome_code: record.outcome,
            via: record.via,
            previous: record.previous,
        }
    }
}

/// A target or an outcome on its way to a reader.
struct Shown<T>(T);

impl<T: DeserializeOwned + fmt::Display> Shown<T> {
    /// Returns the text for the `stored` code, or the code itself if this build does not know it.
    fn text(stored: &str) -> String {
        let text =
            code::read(stored).map_or_else(|| stored.into(), |coded| Self(coded).to_string());
        truncate_audit_text(&text)
    }
}

impl<T: fmt::Display> fmt::Display for Shown<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        saltern_wire::testing::rewording::mark(out)?;
        self.0.fmt(out)
    }
}

impl AuditEntry {
    /// Returns the hash of this entry, which the next entry stores in `previous`.
    pub fn hash(&self) -> AuditHash {
        self.record().hash()
    }

    /// Returns this entry with the texts that this build makes from its codes. The hash does not
    /// cover the texts, so a reader who verifies an entry must not show those that came with it.
    #[must_use]
    pub fn with_texts_from_codes(&self) -> Self {
        self.record().into()
    }

    /// Returns the fields that the hash covers.
    fn record(&self) -> AuditRecord {
        AuditRecord {
            number: self.number,
            revision: self.revision,
            time: self.time,
            actor: self.actor.clone(),
            role: self.role,
            token: self.token,
            action: self.action.clone(),
            target: self.target_code.clone(),
            outcome: self.outcome_code.clone(),
            via: self.via,
            previous: self.previous,
        }
    }
}

impl AuditRecord {
    /// Returns the hash of this entry, which the next entry stores in `previous`.
    pub fn hash(&self) -> AuditHash {
        let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 audit entry");
        for number in [self.number, self.revision.0, self.time.unix_micros(), self.via.0] {
            hasher.update(&number.to_be_bytes());
        }

        let token = self.token.map(|token| token.to_string()).unwrap_or_default();
        for field in
            [&self.actor, self.role.as_str(), &token, &self.action, &self.target, &self.outcome]
        {
            hasher.update(&(field.len() as u64).to_be_bytes());
            hasher.update(field.as_bytes());
        }

        hasher.update(&self.previous.0);
        AuditHash(*hasher.finalize().as_bytes())
    }
}

/// The range of entries in the audit log, and the hash of the newest entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditHead {
    /// The number of the oldest retained entry. Greater than `last` if the audit log is empty.
    pub first: u64,
    /// The number of the newest entry, or 0 if no entry has been written yet.
    pub last: u64,
    /// The hash of the newest entry.
    pub hash: AuditHash,
}

impl Encoded for AuditHead {
    const KIND: u8 = 84;
}

/// An inconsistency found while verifying the hash chain of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// An entry is missing.
    #[error(
        "the audit log has a gap: entry {after} is followed by entry {found}, so entries were \
         removed; the log is corrupt or was tampered with; run `saltern audit --verify` on \
         another master to compare"
    )]
    Gap {
        /// The number of the last entry before the gap.
        after: u64,
        /// The number of the first entry after the gap.
        found: u64,
    },
    /// An entry does not contain the hash of its predecessor, so one of the two was modified.
    #[error(
        "the audit log's hash chain is broken at entry {number}: that entry or the previous one \
         was modified; the log is corrupt or was tampered with; run `saltern audit --verify` on \
         another master to compare"
    )]
    Broken {
        /// The number of the later of the two entries.
        number: u64,
    },
    /// The newest entry does not have the number and hash recorded in the [`AuditHead`].
    #[error(
        "the audit log's last entry ({found}) does not match the recorded last entry ({last}) and \
         its hash; the log was truncated or tampered with; run `saltern audit --verify` on \
         another master to compare"
    )]
    Head {
        /// The number of the last entry that was verified, or 0 if there was none.
        found: u64,
        /// The number of the newest entry according to the [`AuditHead`].
        last: u64,
    },
}

/// A verifier for the hash chain of the audit log. Push the entries oldest first, then call
/// [`Self::finish`].
#[derive(Debug, Clone, Default)]
pub struct ChainVerifier {
    /// The number and hash of the entry that was pushed last.
    last: Option<(u64, AuditHash)>,
}

impl ChainVerifier {
    /// Checks that `entry` directly follows the previously pushed audit entry. The first entry is
    /// accepted unchecked.
    ///
    /// Fails with `Gap` if the numbers are not consecutive, and with `Broken` if `entry.previous`
    /// is not the hash of the previous entry.
    pub fn push(&mut self, entry: &AuditEntry) -> Result<(), ChainError> {
        if let Some((after, hash)) = self.last {
            if entry.number != after + 1 {
                return Err(ChainError::Gap { after, found: entry.number });
            }
            if entry.previous != hash {
                return Err(ChainError::Broken { number: entry.number });
            }
        }

        self.last = Some((entry.number, entry.hash()));
        Ok(())
    }

    /// Checks that the last pushed entry is the newest entry of the audit log, as recorded in
    /// `head`.
    ///
    /// Fails with [`ChainError::Head`] if its number or hash differs, or if no entry was pushed
    /// although the audit log is not empty.
    pub fn finish(&self, head: &AuditHead) -> Result<(), ChainError> {
        match self.last {
            None if head.first > head.last => Ok(()),
            Some((number, hash)) if number == head.last && hash == head.hash => Ok(()),
            found => Err(ChainError::Head {
                found: found.map_or(0, |(number, _)| number),
                last: head.last,
            }),
        }
    }
}

/// Truncates `text` to at most [`AUDIT_TEXT_BYTES_MAX`] bytes, at a character boundary.
pub fn truncate_audit_text(text: &str) -> String {
    text[..text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "wire-audit-entry" => AuditRecord,
    "wire-audit-head" => AuditHead,
);

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a valid audit log of `length` entries, and returns the entries and the head.
    fn valid_chain(length: u64) -> (Vec<AuditEntry>, AuditHead) {
        let mut entries = Vec::new();
        let mut previous = AuditHash::default();
        for number in 1..=length {
            let entry = AuditRecord {
                number,
                revision: LogIndex(number * 3),
                time: LogicalTime::from_unix_micros(number),
                actor: "ann".into(),
                role: Role::Admin,
                token: Some(TokenId([3; 8])),
                action: "key.accept".into(),
                target: AuditTarget::Name(format!("web-{number}")).code(),
                outcome: AuditOutcome::Done.code(),
                via: MasterId(1),
                previous,
            };

            previous = entry.hash();
            entries.push(entry.into());
        }

        (entries, AuditHead { first: 1, last: length, hash: previous })
    }

    fn verify(entries: &[AuditEntry], head: &AuditHead) -> Result<(), ChainError> {
        let mut chain = ChainVerifier::default();
        entries.iter().try_for_each(|entry| chain.push(entry))?;
        chain.finish(head)
    }

    /// Checks the hash chain of the audit log. Entries are numbered from 1, and each holds the hash
    /// of its predecessor, so a change shows at the following entry. The head holds the number and
    /// hash of the newest entry.
    #[test]
    fn modified_removed_and_truncated_entries_are_detected() {
        let (entries, head) = valid_chain(5);
        assert_eq!(verify(&entries, &head), Ok(()));
        assert_eq!(verify(&entries[2..], &head), Ok(()), "the oldest entries may expire");

        // The chain is still valid after a round trip through JSON.
        let json = serde_json::to_string(&entries).expect("JSON");
        assert_eq!(verify(&serde_json::from_str::<Vec<_>>(&json).expect("JSON"), &head), Ok(()));

        // Modify a field of an entry.
        let mut changed = entries.clone();
        changed[1].target_code = AuditTarget::name("db-1").code();
        assert_eq!(verify(&changed, &head), Err(ChainError::Broken { number: 3 }));

        // Move a character from one field to another.
        let mut moved = entries.clone();
        (moved[1].actor, moved[1].action) = ("annk".into(), "ey.accept".into());
        assert_eq!(
            verify(&moved, &head),
            Err(ChainError::Broken { number: 3 }),
            "the hash covers the boundaries between fields"
        );

        // Remove an entry from the middle, then from the end.
        let mut short = entries.clone();
        short.remove(2);
        assert_eq!(verify(&short, &head), Err(ChainError::Gap { after: 2, found: 4 }));
        assert_eq!(verify(&entries[..4], &head), Err(ChainError::Head { found: 4, last: 5 }));

        // Only the head can reveal a change to the newest entry.
        let mut last = entries;
        last[4].outcome_code = AuditOutcome::Note("denied".into()).code();
        assert_eq!(verify(&last, &head), Err(ChainError::Head { found: 5, last: 5 }));

        // An empty audit log is valid.
        assert_eq!(
            verify(&[], &AuditHead { first: 1, last: 0, hash: AuditHash::default() }),
            Ok(())
        );
    }

    #[test]
    fn edited_texts_are_replaced_by_those_of_the_codes() {
        let (entries, _) = valid_chain(1);
        let edited =
            AuditEntry { target: "db-1".into(), outcome: "denied".into(), ..entries[0].clone() };

        assert_eq!(edited.with_texts_from_codes(), entries[0]);
    }

    /// The summary is made by functions that also serve for display, where a change looks harmless.
    #[test]
    fn the_notation_in_the_summary_of_a_grant_is_fixed() {
        let grant = serde_json::json!({
            "role": "operator",
            "calls": [{ "function": "cmd.run", "args": ["id"], "kwargs": { "runas": "www" } }],
            "targets": ["web*"],
            "events": ["a"],
            "keys": ["b"],
            "urls": ["https://example.com/c"],
            "runners": ["d"],
            "create_machines": ["e"],
            "destroy_machines": ["f"],
        });
        let summary = GrantSummary::of(&serde_json::from_value(grant).expect("a grant"));

        let masters = "events:a; keys:b; urls:https://example.com/(secret); runners:d; \
                       create_machines:e; destroy_machines:f";
        let jobs = [["cmd.run(id, runas=www)", "web*"]];
        assert_eq!(
            serde_json::json!(summary),
            serde_json::json!({ "role": "operator", "jobs": jobs, "push": "", "masters": masters })
        );
    }

    #[test]
    fn text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_audit_text("short"), "short");
        let long = format!("{}ä", "x".repeat(AUDIT_TEXT_BYTES_MAX - 1));
        assert_eq!(truncate_audit_text(&long), "x".repeat(AUDIT_TEXT_BYTES_MAX - 1));
    }
}
