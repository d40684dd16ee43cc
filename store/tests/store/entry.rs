//! The log entry type of the tests, which consists of an index and a text.

use saltern_store::LogEntry;
use saltern_store::log::MalformedEntry;

/// The first byte of an entry in a newer build's format. No index in the tests begins with this
/// byte.
const NEWER_FORMAT: u8 = 9;
/// The text that makes an entry encode itself in a newer build's format.
pub const NEWER_BUILD_TEXT: &str = "of a newer build";

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub index: u64,
    pub text: String,
}

impl LogEntry for Entry {
    fn index(&self) -> u64 {
        self.index
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&self.index.to_be_bytes(), self.text.as_bytes()].concat();
        if self.text == NEWER_BUILD_TEXT {
            bytes[0] = NEWER_FORMAT;
        }
        bytes
    }

    fn newer_format(bytes: &[u8]) -> Option<(u8, u8)> {
        bytes.first().filter(|first| **first == NEWER_FORMAT).map(|first| (*first, 0))
    }

    fn decode(bytes: &[u8]) -> Result<Self, MalformedEntry> {
        let (index, text) =
            bytes.split_first_chunk::<8>().ok_or_else(|| MalformedEntry("no index".into()))?;
        let text =
            String::from_utf8(text.to_vec()).map_err(|error| MalformedEntry(error.to_string()))?;
        Ok(Self { index: u64::from_be_bytes(*index), text })
    }
}

pub fn entry(index: u64) -> Entry {
    Entry { index, text: format!("entry {index}") }
}

pub fn entries(range: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    range.map(entry).collect()
}
