//! The one decoder for bytes that come from outside the process: from a peer, a client, a child
//! process or a disk (ADR 108).
//!
//! The length of an input does not bound the cost of decoding it. One byte can open a list, which
//! costs a stack frame and hundreds of bytes of memory. So a [`Decoder`] first scans its input,
//! without recursion or allocation, and hands it to the format's library only if it is within two
//! limits: the depth of nesting, and the memory of the decoded values.
//!
//! The limits grow with the distance from the entrance. A value that one decoder has accepted can
//! therefore be wrapped in a command, a row or a response, and is still accepted by the next:
//!
//! ```text
//!   STRANGER  <  MESSAGE  <  RETURN   <   RECORD   <   ANSWER
//!   └───────── entrances ─────────┘       stored       lists of records
//! ```
//!
//! **Invariants.** No key of a map has a special meaning. The memory is an estimate from the
//! structure alone, which is the same for every format and on every machine. The limits and the
//! estimate decide which records can be read, so they are part of the stored format.
//!
//! The estimate leaves out the content of strings, which is never longer than the input. The caller
//! limits the length of the input while it receives it.
//!
//! Only YAML that a program's own operator has written, such as its configuration, may bypass the
//! decoder.

mod scan;
#[cfg(test)]
mod tests;
pub(crate) mod yaml;

use crate::limits::{
    ANSWER_MEMORY_BYTES_MAX, ENTRANCE_DEPTH_MAX, MESSAGE_MEMORY_BYTES_MAX, RECORD_DEPTH_MAX,
    RECORD_MEMORY_BYTES_MAX, RETURN_BYTES_MAX, RETURN_MEMORY_BYTES_MAX, STRANGER_MEMORY_BYTES_MAX,
};
use crate::{Map, Value};
use percent_encoding::percent_decode_str;
use serde::Deserialize;

/// The estimated memory of any value, and of the key of a map, in bytes.
pub const VALUE_BYTES: usize = 80;

/// The estimated further memory of a list or a map, in bytes. Even a short one allocates space for
/// about four values.
pub const CONTAINER_BYTES: usize = 304;

/// The most memory that ordinary data takes for each byte of its encoding, in bytes.
pub const MEMORY_PER_BYTE: usize = RETURN_MEMORY_BYTES_MAX / RETURN_BYTES_MAX;

/// The limits for one kind of input, with the functions that decode within them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decoder {
    /// The maximum number of nested lists and maps.
    depth_max: usize,
    /// The maximum estimated memory of the decoded values, in bytes.
    memory_bytes_max: usize,
}

/// The reason why an input was not decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input nests too deeply. The number is the limit.
    #[error("the data exceeds the limit of {0} levels of nested lists and mappings")]
    Deep(usize),
    /// The values would take too much memory. The number is the limit, in bytes.
    #[error("the data has so many values that it exceeds the memory limit of {} MiB", .0 >> 20)]
    Large(usize),
    /// The input is not in the expected format, or does not fit the requested type.
    #[error("{cause}")]
    Malformed {
        /// The parser's error message.
        cause: String,
        /// The line of the error in JSON, starting at 1.
        line: Option<usize>,
    },
}

impl Decoder {
    /// The decoder for a peer or a client that has neither an accepted key nor a valid token.
    pub const STRANGER: Self = Self::new(ENTRANCE_DEPTH_MAX, STRANGER_MEMORY_BYTES_MAX);

    /// The decoder for one message of a minion, or one request of a client.
    pub const MESSAGE: Self = Self::new(ENTRANCE_DEPTH_MAX, MESSAGE_MEMORY_BYTES_MAX);

    /// The decoder for the return of a job, and for the output of other programs and services.
    pub const RETURN: Self = Self::new(ENTRANCE_DEPTH_MAX, RETURN_MEMORY_BYTES_MAX);

    /// The decoder for what Saltern has built from accepted values, such as a command, a row, a
    /// pillar or a file in a data directory.
    pub const RECORD: Self = Self::new(RECORD_DEPTH_MAX, RECORD_MEMORY_BYTES_MAX);

    /// The decoder for a master's answer, which may list many records.
    pub const ANSWER: Self = Self::new(RECORD_DEPTH_MAX, ANSWER_MEMORY_BYTES_MAX);

    const fn new(depth_max: usize, memory_bytes_max: usize) -> Self {
        Self { depth_max, memory_bytes_max }
    }

    /// Decodes the JSON document `text`. Fails if it exceeds a limit, or is not a valid `T`.
    pub fn json<'a, T: Deserialize<'a>>(
        self,
        text: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Result<T, DecodeError> {
        let text = text.as_ref();
        scan::json(text, self)?;

        serde_json::from_slice(text).map_err(|error| DecodeError::Malformed {
            cause: error.to_string(),
            line: Some(error.line()),
        })
    }

    /// Decodes the MessagePack value with which `bytes` begins. Fails if it exceeds a limit, or is
    /// not a valid `T`.
    pub fn msgpack<'a, T: Deserialize<'a>>(self, bytes: &'a [u8]) -> Result<T, DecodeError> {
        let len = self.check_msgpack(bytes)?;
        rmp_serde::from_slice(&bytes[..len]).map_err(DecodeError::malformed)
    }

    /// Checks the MessagePack value with which `bytes` begins, without decoding it. Returns its
    /// length in bytes.
    ///
    /// Fails if it exceeds a limit, or if it announces more items or bytes than there are.
    pub fn check_msgpack(self, bytes: &[u8]) -> Result<usize, DecodeError> {
        scan::msgpack(bytes, self)
    }

    /// Decodes the YAML document `text`. Only `true` and `false` are booleans. As in Salt, `<<`
    /// without quotes merges a mapping into the one around it. That is syntax: `"<<"` is a key.
    ///
    /// Fails if it is invalid, has aliases, takes too much memory, or nests deeper than
    /// [`crate::limits::VALUE_DEPTH_MAX`].
    pub fn yaml(self, text: &str) -> Result<Value, DecodeError> {
        // YAML cannot be scanned without parsing it, so its parser counts the values.
        let parsed = yaml::from_untrusted_yaml(text, self.values_max());
        let value = parsed.map_err(|error| DecodeError::malformed(error.without_snippet()))?;
        self.check_memory(memory_of(&value))?;
        Ok(value)
    }

    /// Decodes URL-encoded fields. The values of a repeated name become a list.
    ///
    /// Fails if the fields take too much memory.
    pub fn form(self, text: &str) -> Result<Map, DecodeError> {
        let fields = text.split('&').filter(|field| !field.is_empty());
        self.check_memory(fields.clone().count().saturating_mul(2 * VALUE_BYTES))?;

        let unescape = |part: &str| {
            percent_decode_str(&part.replace('+', " ")).decode_utf8_lossy().into_owned()
        };

        let mut map = Map::new();
        for field in fields {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            let value = Value::String(unescape(value));
            let slot = map.entry(unescape(name)).or_insert(Value::Null);
            if let Value::Array(values) = slot {
                values.push(value);
            } else if slot.is_null() {
                *slot = value;
            } else {
                *slot = Value::Array(vec![slot.take(), value]);
            }
        }
        Ok(map)
    }

    /// Checks an estimate of memory, in bytes. Fails if it exceeds the limit.
    pub(crate) fn check_memory(self, bytes: usize) -> Result<(), DecodeError> {
        if bytes > self.memory_bytes_max {
            return Err(DecodeError::Large(self.memory_bytes_max));
        }
        Ok(())
    }

    /// Returns the greatest number of values that an input can have.
    pub const fn values_max(self) -> usize {
        self.memory_bytes_max / VALUE_BYTES
    }
}

impl DecodeError {
    /// Returns the line of JSON at which decoding has failed, starting at 1, if it is known.
    pub fn line(&self) -> Option<usize> {
        match self {
            Self::Malformed { line, .. } => *line,
            Self::Deep(_) | Self::Large(_) => None,
        }
    }

    fn malformed(cause: impl std::fmt::Display) -> Self {
        Self::Malformed { cause: cause.to_string(), line: None }
    }
}

impl From<DecodeError> for std::io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Returns the memory that a [`Decoder`] estimates for `value`, in bytes. The depth of `value` must
/// be bounded, as that of a decoded value is.
pub fn memory_of(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => VALUE_BYTES,
        Value::Array(items) => {
            VALUE_BYTES + CONTAINER_BYTES + items.iter().map(memory_of).sum::<usize>()
        }
        Value::Object(map) => {
            let entries: usize = map.values().map(|value| VALUE_BYTES + memory_of(value)).sum();
            VALUE_BYTES + CONTAINER_BYTES + entries
        }
    }
}

/// Returns the number of bytes that `value` counts towards the limit of a result that gathers many
/// values. That is its length as JSON, or more if it takes more memory than ordinary data.
///
/// The length alone would let a result take 200 times its limit in memory.
pub fn counted_bytes(value: &Value) -> usize {
    value.to_string().len().max(memory_of(value) / MEMORY_PER_BYTE)
}
