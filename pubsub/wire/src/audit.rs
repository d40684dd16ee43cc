//! The audit log: one entry per requested change, each chained to the one before it.
//!
//! ```text
//!   hash(n) = BLAKE3( number · revision · time · via · actor · role · token · action · target · outcome · hash(n - 1) )
//! ```
//!
//! **Invariants.** The hash covers the length-prefixed fields, not an encoding, so a client that
//! reads the entries as JSON computes the same hash. Entries expire oldest first; the first one
//! left still names the hash that it followed. An operator who keeps the newest hash elsewhere can
//! detect any change before it.

use crate::access::{Role, TokenId};
use crate::codec::Encoded;
use crate::{LogIndex, LogicalTime, MasterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Longest action, target or outcome in an entry, in bytes: words for people, cut where they are
/// longer.
pub const WORDS_BYTES_MAX: usize = 256;

/// What stands as outcome where the change was made.
pub const DONE: &str = "done";

/// A link of the chain: 32 bytes, 64 hexadecimal digits in JSON.
#[derive(Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct Link(pub [u8; 32]);

impl fmt::Display for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl Serialize for Link {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Link {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let mut bytes = [0; 32];
        let wrong =
            |_| serde::de::Error::custom("a link of the audit log is 64 hexadecimal digits");
        hex::decode_to_slice(&text, &mut bytes).map_err(wrong)?;
        Ok(Self(bytes))
    }
}

/// One thing that an actor did, or tried to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// Its place, from 1 on, without a gap.
    pub number: u64,
    /// The entry of the log that holds it.
    pub revision: LogIndex,
    /// When, in the truth's time.
    pub time: LogicalTime,
    /// Who.
    pub actor: String,
    /// With which role.
    pub role: Role,
    /// With which token; absent for those for whom a master vouches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// What, e.g. `key.accept`.
    pub action: String,
    /// To what, in words.
    pub target: String,
    /// `done`, or why not.
    pub outcome: String,
    /// The master that took it: what a master did that was broken into came in by it.
    pub via: MasterId,
    /// The hash of the entry before it; zeros before the first.
    pub previous: Link,
}

impl Encoded for AuditEntry {
    const KIND: u8 = 83;
}

impl AuditEntry {
    /// Its own hash, which the next entry names.
    pub fn hash(&self) -> Link {
        let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 audit entry");
        for number in [self.number, self.revision.0, self.time.unix_micros(), self.via.0] {
            hasher.update(&number.to_be_bytes());
        }

        let token = self.token.map(|token| token.to_string()).unwrap_or_default();
        for words in
            [&self.actor, self.role.as_str(), &token, &self.action, &self.target, &self.outcome]
        {
            hasher.update(&(words.len() as u64).to_be_bytes());
            hasher.update(words.as_bytes());
        }

        hasher.update(&self.previous.0);
        Link(*hasher.finalize().as_bytes())
    }
}

/// Where the log of audits begins and ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditHead {
    /// The oldest entry that is left; above `last` if none is.
    pub first: u64,
    /// The newest entry; 0 before the first.
    pub last: u64,
    /// The hash of the newest entry.
    pub hash: Link,
}

impl Encoded for AuditHead {
    const KIND: u8 = 84;
}

/// What is wrong with a chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// An entry is missing.
    #[error(
        "the audit log goes on with entry {found} behind entry {after}: \
         what stood between them was taken out"
    )]
    Gap {
        /// The last one that was in order.
        after: u64,
        /// What followed it.
        found: u64,
    },
    /// An entry was changed.
    #[error(
        "entry {number} of the audit log does not follow the one before it: \
         one of the two was changed after it was written"
    )]
    Broken {
        /// The later of the two.
        number: u64,
    },
    /// The newest entry is not what the head says.
    #[error(
        "the audit log ends with entry {found}, and its head says {last} with another hash: \
         its end was changed or cut off"
    )]
    Head {
        /// The last one there is.
        found: u64,
        /// What the head says.
        last: u64,
    },
}

/// Holds entries, oldest first, against each other as they come.
#[derive(Debug, Clone, Default)]
pub struct Chain {
    last: Option<(u64, Link)>,
}

impl Chain {
    /// Takes the next entry in.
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

    /// Holds the last one against the head.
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

/// The first `WORDS_BYTES_MAX` bytes of `words`, whole characters only.
pub fn words(words: &str) -> String {
    let end = (0..=words.len().min(WORDS_BYTES_MAX))
        .rev()
        .find(|end| words.is_char_boundary(*end))
        .unwrap_or(0);
    words.get(..end).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(length: u64) -> (Vec<AuditEntry>, AuditHead) {
        let mut entries = Vec::new();
        let mut previous = Link::default();
        for number in 1..=length {
            let entry = AuditEntry {
                number,
                revision: LogIndex(number * 3),
                time: LogicalTime::from_unix_micros(number),
                actor: "ann".into(),
                role: Role::Admin,
                token: Some(TokenId([3; 8])),
                action: "key.accept".into(),
                target: format!("web-{number}"),
                outcome: DONE.into(),
                via: MasterId(1),
                previous,
            };

            previous = entry.hash();
            entries.push(entry);
        }

        (entries, AuditHead { first: 1, last: length, hash: previous })
    }

    fn verify(entries: &[AuditEntry], head: &AuditHead) -> Result<(), ChainError> {
        let mut chain = Chain::default();
        entries.iter().try_for_each(|entry| chain.push(entry))?;
        chain.finish(head)
    }

    #[test]
    fn what_was_changed_taken_out_or_cut_off_is_noticed() {
        let (entries, head) = chain(5);
        assert_eq!(verify(&entries, &head), Ok(()));
        assert_eq!(verify(&entries[2..], &head), Ok(()), "the oldest have ended");

        let json = serde_json::to_string(&entries).expect("JSON");
        assert_eq!(verify(&serde_json::from_str::<Vec<_>>(&json).expect("JSON"), &head), Ok(()));
        let mut changed = entries.clone();
        changed[1].target = "db-1".into();
        assert_eq!(verify(&changed, &head), Err(ChainError::Broken { number: 3 }));

        let mut moved = entries.clone();
        (moved[1].actor, moved[1].action) = ("annk".into(), "ey.accept".into());
        assert_eq!(
            verify(&moved, &head),
            Err(ChainError::Broken { number: 3 }),
            "where a field ends counts"
        );

        let mut short = entries.clone();
        short.remove(2);
        assert_eq!(verify(&short, &head), Err(ChainError::Gap { after: 2, found: 4 }));
        assert_eq!(verify(&entries[..4], &head), Err(ChainError::Head { found: 4, last: 5 }));

        let mut last = entries;
        last[4].outcome = "denied".into();
        assert_eq!(verify(&last, &head), Err(ChainError::Head { found: 5, last: 5 }));
        assert_eq!(verify(&[], &AuditHead { first: 1, last: 0, hash: Link::default() }), Ok(()));
    }

    #[test]
    fn words_are_cut_between_characters() {
        assert_eq!(words("short"), "short");
        let long = format!("{}ä", "x".repeat(WORDS_BYTES_MAX - 1));
        assert_eq!(words(&long), "x".repeat(WORDS_BYTES_MAX - 1));
    }
}
