//! The binary encoding of messages and records: a version byte, a kind byte, then MessagePack with
//! named fields.
//!
//! Named fields make rolling upgrades possible. A reader skips unknown fields and fills in missing
//! fields from their serde defaults. The version is raised only when that is not enough. The kind
//! byte prevents a record of one type from being decoded as another type.

use crate::{DecodeError, Decoder};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A message or record type that [`encode`] and [`decode`] support. Its encoding begins with a
/// version byte and a kind byte.
pub trait Encoded: Serialize + DeserializeOwned {
    /// The second byte of the encoding, which identifies the type. Each type has a unique,
    /// explicitly assigned value. Values may be added, but never changed or reused.
    const KIND: u8;
    /// The format version, which is written as the first byte of the encoding. It is also the
    /// newest version that this build can read.
    const VERSION: u8 = 1;
    /// The limits within which the body is decoded. A type that enters the system has lower ones.
    const DECODER: Decoder = Decoder::RECORD;
}

/// The reason why bytes could not be decoded as the requested type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is shorter than the two-byte header.
    #[error("corrupt data: a stored or received record is shorter than its header")]
    Short,
    /// The record has a newer format version than this build can read.
    #[error(
        "the record has format version {found}, but this program only reads up to version \
         {known}; upgrade Saltern on this machine"
    )]
    Newer {
        /// The version byte that was read.
        found: u8,
        /// The newest version that this build reads.
        known: u8,
    },
    /// The kind byte belongs to a different type.
    #[error("corrupt or unexpected data: the record is of kind {found} instead of kind {expected}")]
    Kind {
        /// The kind byte that was read.
        found: u8,
        /// The kind byte of the requested type.
        expected: u8,
    },
    /// The MessagePack body is malformed, or exceeds the limits of [`Encoded::DECODER`].
    #[error("corrupt data: cannot decode a record of kind {kind}: {cause}")]
    Body {
        /// The kind byte.
        kind: u8,
        /// The parser's error message.
        cause: String,
    },
    /// The input is longer than the limit passed to [`decode_bounded`].
    #[error("a record of {len} bytes exceeds the limit of {max} bytes, so it was not decoded")]
    Large {
        /// The length of the input, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
}

/// Encodes `value` as a version byte, a kind byte and a MessagePack body.
///
/// Panics if `value` cannot be represented in MessagePack, which is impossible for the types of
/// this crate.
pub fn encode<T: Encoded>(value: &T) -> Vec<u8> {
    encode_as::<T>(value)
}

/// Encodes `value` with the version and kind bytes of `T`, so that it can be decoded as a `T`.
///
/// `value` must serialize exactly like a `T`. Use this with a borrowed form of `T` to avoid copying
/// a large value.
pub fn encode_as<T: Encoded>(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.push(T::VERSION);
    out.push(T::KIND);
    let mut serializer = rmp_serde::Serializer::new(&mut out).with_struct_map();
    #[expect(
        clippy::expect_used,
        reason = "a Vec never refuses a write and our types have no unrepresentable value"
    )]
    value.serialize(&mut serializer).expect("types of the wire are representable");
    out
}

/// Decodes bytes written by [`encode`]. The caller must already have limited the length of `bytes`.
///
/// Fails if the header is incomplete, the format version is too new, the kind byte is not that of
/// `T`, or the body is malformed or exceeds the limits of [`Encoded::DECODER`].
pub fn decode<T: Encoded>(bytes: &[u8]) -> Result<T, CodecError> {
    let [version, kind, body @ ..] = bytes else { return Err(CodecError::Short) };
    if *version > T::VERSION {
        return Err(CodecError::Newer { found: *version, known: T::VERSION });
    }
    if *kind != T::KIND {
        return Err(CodecError::Kind { found: *kind, expected: T::KIND });
    }

    T::DECODER
        .msgpack(body)
        .map_err(|error| CodecError::Body { kind: *kind, cause: error.to_string() })
}

/// Checks that `bytes`, which [`encode`] has written, are within the limits of
/// [`Encoded::DECODER`]. This costs much less than decoding them.
pub fn check_limits<T: Encoded>(bytes: &[u8]) -> Result<(), DecodeError> {
    let body = bytes.get(2..).unwrap_or_default();
    T::DECODER.check_msgpack(body).map(drop)
}

/// Decodes like [`decode`], but first checks the length. Use this for bytes that come straight from
/// a socket.
///
/// Fails with `Large` if `bytes` is longer than `max` bytes, and otherwise whenever [`decode`]
/// fails.
pub fn decode_bounded<T: Encoded>(bytes: &[u8], max: usize) -> Result<T, CodecError> {
    if bytes.len() > max {
        return Err(CodecError::Large { len: bytes.len(), max });
    }
    decode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        a: u32,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        a: u32,
        #[serde(default)]
        b: Option<String>,
    }
    impl Encoded for Old {
        const KIND: u8 = 250;
    }
    impl Encoded for New {
        const KIND: u8 = 250;
    }

    #[test]
    fn adding_a_field_is_compatible_in_both_directions() {
        let new = encode(&New { a: 7, b: Some("x".into()) });
        assert_eq!(decode::<Old>(&new), Ok(Old { a: 7 }));
        let old = encode(&Old { a: 7 });
        assert_eq!(decode::<New>(&old), Ok(New { a: 7, b: None }));
    }

    #[test]
    fn each_kind_of_invalid_input_has_its_own_error() {
        assert_eq!(decode::<Old>(&[1]), Err(CodecError::Short));
        assert_eq!(decode::<Old>(&[9, 250, 0]), Err(CodecError::Newer { found: 9, known: 1 }));
        assert_eq!(decode::<Old>(&[1, 3, 0]), Err(CodecError::Kind { found: 3, expected: 250 }));
        assert!(matches!(decode::<Old>(&[1, 250, 0xc1]), Err(CodecError::Body { kind: 250, .. })));
        assert_eq!(decode_bounded::<Old>(&[0; 9], 8), Err(CodecError::Large { len: 9, max: 8 }));
    }
}
