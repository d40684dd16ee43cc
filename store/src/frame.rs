//! The header that protects a single record on disk. A record is stored as a 1-byte format version,
//! a 4-byte CRC32C and the body. The checksum covers the version and the body.

use crate::error::StoreError;
use saltern_wire::feature_level::NewerVersionError;

/// The format version that this build writes, which is also the newest that it can read.
const VERSION: u8 = 1;
/// The length of the header (version and checksum), in bytes.
const HEADER_BYTES: usize = 5;

/// Returns `body` with a header in front that holds the format version and a checksum.
pub(crate) fn seal(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.push(VERSION);
    out.extend_from_slice(&checksum(VERSION, body).to_be_bytes());
    out.extend_from_slice(body);
    out
}

/// Verifies the header of a record that [`seal`] wrote, and returns the body.
///
/// Fails with a description if the record is truncated, has a wrong checksum or has another format
/// version.
pub(crate) fn open(bytes: &[u8]) -> Result<&[u8], String> {
    let Some((&[version, a, b, c, d], body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Err(format!("the record is shorter than its header (length: {})", bytes.len()));
    };
    if u32::from_be_bytes([a, b, c, d]) != checksum(version, body) {
        return Err("the record's checksum does not match its content".into());
    }
    if version != VERSION {
        return Err(format!(
            "the record has format version {version}, but this version of Saltern reads only \
             version {VERSION}"
        ));
    }
    Ok(body)
}

/// Verifies the version and checksum in the header of a stored record, and returns its body. `what`
/// names the record in errors.
///
/// Fails with `Newer` if the record is intact but has a newer format version, and with `Corrupt`
/// otherwise.
pub(crate) fn open_named(what: impl Into<String>, bytes: &[u8]) -> Result<&[u8], StoreError> {
    open(bytes).map_err(|cause| match bytes.split_first_chunk::<HEADER_BYTES>() {
        Some((&[version, a, b, c, d], body))
            if version > VERSION && u32::from_be_bytes([a, b, c, d]) == checksum(version, body) =>
        {
            NewerVersionError::format(what, version, VERSION).into()
        }
        Some(_) | None => StoreError::corrupt(what, cause),
    })
}

/// Returns the checksum from the header of a record that [`seal`] wrote, or 0 if `sealed` is
/// shorter than a header.
pub(crate) fn stored_checksum(sealed: &[u8]) -> u32 {
    match sealed.split_first_chunk::<HEADER_BYTES>() {
        Some((&[_, a, b, c, d], _)) => u32::from_be_bytes([a, b, c, d]),
        None => 0,
    }
}

fn checksum(version: u8, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[version]), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_frozen() {
        assert_eq!(seal(b"entry"), [1, 0x5b, 0x5e, 0xea, 0x7b, b'e', b'n', b't', b'r', b'y']);
    }

    #[test]
    fn a_newer_record_is_named_and_not_called_corrupt() {
        let newer = [[2].as_slice(), &checksum(2, b"entry").to_be_bytes(), b"entry"].concat();
        let error = open_named("log entry 7", &newer).expect_err("of a newer build");
        assert!(matches!(error, StoreError::Newer(_)), "{error}");

        let text = error.to_string();
        assert!(text.contains("log entry 7") && text.contains("format version 2"), "{text}");
        let mut corrupted = newer;
        corrupted[6] ^= 1;
        assert!(
            matches!(open_named("log entry 7", &corrupted), Err(StoreError::Corrupt { .. })),
            "a newer record with a flipped bit is corrupt"
        );
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let sealed = seal(b"entry");
        assert_eq!(open(&sealed), Ok(b"entry".as_slice()));
        for bit in 0..sealed.len() * 8 {
            let mut corrupted = sealed.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&corrupted).is_err(), "bit {bit}");
        }

        for len in 0..sealed.len() {
            assert!(open(&sealed[..len]).is_err(), "{len} bytes");
        }
    }
}
