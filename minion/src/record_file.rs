//! The format of the minion's append-only files, the journal and the event outbox.
//!
//! Each record consists of the magic bytes `SJ`, the body's length as a `u32`, the first 8 bytes of
//! the body's BLAKE3 hash, and the body. A reader can therefore tell a record that a crash has torn
//! from one that was damaged later, and can find the records behind a damaged one.

use saltern_wire::cast;
use saltern_wire::codec::{Encoded, decode};

const MAGIC: [u8; 2] = *b"SJ";

/// The size of a record's header: the magic bytes, the body's length and the checksum.
pub(crate) const HEADER_BYTES: usize = 2 + 4 + 8;

/// Appends the encoded `body` to `out` as a record with its header.
pub(crate) fn append(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&cast::saturating::<u32>(body.len()).to_le_bytes());
    out.extend_from_slice(&blake3::hash(body).as_bytes()[..8]);
    out.extend_from_slice(body);
}

/// The result of parsing a file of records.
pub(crate) struct Scan {
    /// The number of valid records.
    pub(crate) records: usize,
    /// Whether the file consists of valid records only.
    pub(crate) clean: bool,
    /// Whether the file has invalid bytes that a torn final write cannot explain.
    pub(crate) damaged: bool,
}

/// Passes each valid record of a file to `visit`, in order. After invalid bytes, searches for the
/// next valid record. `body_bytes_max` is the size of the largest record that the file may have.
///
/// The records are not collected, because a decoded event can be 70 times as large as its record.
pub(crate) fn scan<T: Encoded>(
    bytes: &[u8],
    body_bytes_max: usize,
    mut visit: impl FnMut(T),
) -> Scan {
    let mut result = Scan { records: 0, clean: true, damaged: false };
    let mut offset = 0;
    let mut valid_until = 0;
    while offset < bytes.len() {
        match record_at::<T>(&bytes[offset..], body_bytes_max) {
            Some((record, len)) => {
                // Invalid bytes before a valid record cannot be a torn final write.
                result.damaged |= !result.clean;
                result.records += 1;
                visit(record);
                offset += len;
                valid_until = offset;
            }
            None => {
                result.clean = false;
                offset += 1;
            }
        }
    }

    result.damaged |= !is_torn(&bytes[valid_until..], body_bytes_max);
    result
}

/// Returns whether `tail`, the bytes after the last valid record, could be the result of an append
/// that a crash interrupted.
///
/// That is the case if the tail is empty, is the beginning of one record, or is all zeros (space
/// that was allocated but never written). Anything else was once written and acknowledged, and has
/// since been corrupted.
fn is_torn(tail: &[u8], body_bytes_max: usize) -> bool {
    if tail.iter().all(|byte| *byte == 0) {
        return true;
    }
    if !tail.starts_with(&MAGIC[..tail.len().min(MAGIC.len())]) {
        return false;
    }
    let Some(header) = tail.get(..HEADER_BYTES) else { return true };
    let body = &tail[HEADER_BYTES..];
    let len = header[2..6].iter().rev().fold(0_usize, |len, byte| (len << 8) | usize::from(*byte));

    // A body that matches its checksum is complete, so it is the length field that is corrupt.
    len <= body_bytes_max && body.len() < len && blake3::hash(body).as_bytes()[..8] != header[6..]
}

/// Parses the record at the start of `bytes`. Returns its body and its total length in bytes, or
/// `None` if there is no valid record.
fn record_at<T: Encoded>(bytes: &[u8], body_bytes_max: usize) -> Option<(T, usize)> {
    let header = bytes.get(..HEADER_BYTES)?;
    if header[..2] != MAGIC {
        return None;
    }

    let len = u32::from_le_bytes(header[2..6].try_into().ok()?) as usize;
    if len > body_bytes_max {
        return None;
    }

    let body = bytes.get(HEADER_BYTES..HEADER_BYTES + len)?;
    if blake3::hash(body).as_bytes()[..8] != header[6..] {
        return None;
    }
    decode::<T>(body).ok().map(|record| (record, HEADER_BYTES + len))
}
