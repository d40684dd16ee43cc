//! The key of a row.
//!
//! Applying a log entry builds several keys, and nearly all of them are short. Short keys are
//! therefore stored inline, without a heap allocation.

use smallvec::SmallVec;
use std::borrow::Borrow;
use std::ops::Deref;

/// The key of a table row. Keys are compared and hashed like byte slices.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(SmallVec<u8, 32>);

impl Key {
    /// Appends `bytes` to the key.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl From<Key> for Vec<u8> {
    fn from(key: Key) -> Self {
        key.0.into_vec()
    }
}
