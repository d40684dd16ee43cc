//! The bytes of a packed return: a header, and the columns as MessagePack under raw deflate.
//!
//! The header states the *expanded size*, which is the length of the same outcome in the plain
//! encoding. Limits are applied to it before anything is inflated, and a body that does not have
//! exactly that size is rejected.

use super::StateTable;
use super::columns::Columns;
use crate::codec::{Encoded, decode, encode};
use crate::limits::{PACKED_RETURN_BYTES_MAX, RETURN_PART_BYTES_MAX};
use crate::{Decoder, Value};
use flate2::write::DeflateEncoder;
use flate2::{Compression, Decompress, FlushDecompress, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Write;

/// The version and the kind with which a packed return begins. Its expanded size follows, in four
/// big-endian bytes.
const PREFIX: [u8; 2] = [Content::<()>::VERSION, Content::<()>::KIND];

/// The inflated content of a packed return.
#[derive(Serialize, Deserialize)]
struct Content<T> {
    /// The outcome, with null in place of the states.
    head: T,
    columns: Columns,
}

impl<T: Serialize + DeserializeOwned> Encoded for Content<T> {
    const KIND: u8 = 12;
    const DECODER: Decoder = Decoder::RETURN;
}

/// Packs the outcome `head`, which has null in place of `states`. `expanded_bytes` is the length of
/// the complete outcome in the plain encoding.
///
/// Returns `None` if `states` is not a state run of a suitable size.
pub(crate) fn pack<T: Encoded>(head: T, states: &Value, expanded_bytes: usize) -> Option<Vec<u8>> {
    if expanded_bytes > PACKED_RETURN_BYTES_MAX {
        return None;
    }
    let content = Content { head, columns: Columns::of(states)? };

    // A body that the masters would reject is never sent.
    let body = deflate(&encode(&content), expanded_bytes)?;
    (body.len() < expanded_bytes && unpack::<T>(&body).is_some()).then_some(body)
}

/// Reverses [`pack`]. Returns `None` if `body` is malformed or too large, or states a wrong size.
pub(crate) fn unpack<T: Encoded>(body: &[u8]) -> Option<(T, StateTable)> {
    let (expanded_bytes, deflated) = split_header(body)?;
    if body.len() > RETURN_PART_BYTES_MAX {
        return None;
    }

    // Inflating stops at the end of the buffer.
    let mut inflated = vec![0; expanded_bytes];
    let mut inflater = Decompress::new(false);
    let status = inflater.decompress(deflated, &mut inflated, FlushDecompress::Finish).ok()?;
    if status != Status::StreamEnd {
        return None;
    }
    inflated.truncate(inflater.total_out().try_into().ok()?);

    // The states replace a null, which has one byte.
    let Content { head, columns } = decode::<Content<T>>(&inflated).ok()?;
    let table = columns.into_table((expanded_bytes + 1).checked_sub(encode(&head).len())?)?;
    Some((head, table))
}

/// Returns the expanded size that `body` states, or `None` if it has no valid header of a packed
/// return.
pub(crate) fn stated_bytes(body: &[u8]) -> Option<usize> {
    split_header(body).map(|(expanded_bytes, _)| expanded_bytes)
}

/// Builds the body for an encoded [`Content`].
fn deflate(content: &[u8], expanded_bytes: usize) -> Option<Vec<u8>> {
    let header = [&PREFIX[..], &u32::try_from(expanded_bytes).ok()?.to_be_bytes()].concat();
    let mut encoder = DeflateEncoder::new(header, Compression::default());
    encoder.write_all(content).ok()?;
    encoder.finish().ok()
}

fn split_header(body: &[u8]) -> Option<(usize, &[u8])> {
    let (size, deflated) = body.strip_prefix(&PREFIX)?.split_first_chunk()?;
    let size = usize::try_from(u32::from_be_bytes(*size)).ok()?;
    (size <= PACKED_RETURN_BYTES_MAX).then_some((size, deflated))
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-packed-return" => Content<()>);
