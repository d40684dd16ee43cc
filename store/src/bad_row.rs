//! Bad rows, which the disk has stored correctly, but which do not decode or contradict other rows.
//!
//! A bad row comes from a bug, so every replica usually has it. Treating it as a damaged disk would
//! stop all masters at once. It harms only what needs it instead (ADR 110):
//!
//! - A read that needs the row fails with [`BadRow`], and the store's health remembers the row.
//! - A command that needs the row is refused, or loses only the part that needs it.
//! - The in-memory index leaves the row out, and no command can overwrite it. A token that does not
//!   decode thus grants nothing, and a rejected key that does not decode cannot be replaced.
//! - Snapshots and backups copy the row as it is, because another version may be able to read it.
//!
//! An admin can discard a bad row through the log. A few single values, such as the settings, are
//! indispensable: a master cannot start if one of them is bad.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The name of one row of the replicated state, such as `keys/web-1` or
/// `events/0x00000000000004d2`.
///
/// The key is written as text if it looks like a name, and in hexadecimal otherwise.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RowId {
    /// The name of the table.
    pub table: String,
    /// The row's key without its shard prefix. It is empty if the key is unknown.
    #[serde(with = "serde_bytes")]
    pub subject: Vec<u8>,
}

impl fmt::Display for RowId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
        if self.subject.iter().all(is_plain) && !self.subject.starts_with(b"0x") {
            write!(out, "{}/{}", self.table, String::from_utf8_lossy(&self.subject))
        } else {
            write!(out, "{}/0x{}", self.table, hex::encode(&self.subject))
        }
    }
}

/// The error for a text that is not a [`RowId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the name of a row; give the name that `saltern doctor` shows")]
pub struct InvalidRowId(String);

impl FromStr for RowId {
    type Err = InvalidRowId;

    fn from_str(text: &str) -> Result<Self, InvalidRowId> {
        let invalid = || InvalidRowId(text.into());
        let (table, key) = text.split_once('/').ok_or_else(invalid)?;
        let subject = match key.strip_prefix("0x") {
            Some(digits) => hex::decode(digits).map_err(|_| invalid())?,
            None => key.into(),
        };
        Ok(Self { table: table.into(), subject })
    }
}

/// A row that has a correct checksum but cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the stored row {row} cannot be used: {cause}")]
pub struct BadRow {
    /// The name of the row.
    pub row: RowId,
    /// A description of the defect. It never becomes part of the replicated state.
    pub cause: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_row_is_parsed_as_it_is_written() {
        for (subject, name) in [
            (&b"web-1.example"[..], "keys/web-1.example"),
            (b"\0\x01/", "keys/0x00012f"),
            (b"0x41", "keys/0x30783431"),
        ] {
            let row = RowId { table: "keys".into(), subject: subject.into() };
            assert_eq!(row.to_string(), name);
            assert_eq!(name.parse(), Ok(row));
        }
        assert!("keys".parse::<RowId>().is_err());
        assert!("keys/0xzz".parse::<RowId>().is_err());
    }
}
