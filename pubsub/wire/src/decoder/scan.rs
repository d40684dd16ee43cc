//! Measures the structure of JSON and MessagePack in one pass, without recursion or allocation.
//!
//! A scan does not validate. It only has to see every list, map and value that the format's library
//! would build before it meets the first error.

use super::{CONTAINER_BYTES, DecodeError, Decoder, VALUE_BYTES};
use crate::limits::RECORD_DEPTH_MAX;

/// The meaning of the first bytes of a MessagePack value.
enum Header {
    /// A value that has this many further bytes.
    Scalar(usize),
    /// A list or a map of this many values, including the keys.
    Container(usize),
}

/// Checks the JSON document `text` against the limits of `decoder`.
pub(super) fn json(text: &[u8], decoder: Decoder) -> Result<(), DecodeError> {
    let mut memory = VALUE_BYTES;
    let mut depth = 0;
    let mut is_first_item = false;
    let mut rest = text;

    while let [byte, after @ ..] = rest {
        rest = after;
        if matches!(byte, b' ' | b'\t' | b'\n' | b'\r') {
            continue;
        }

        // Every value but the outermost follows an opening bracket, a comma or a colon.
        if is_first_item && !matches!(byte, b']' | b'}') {
            memory += VALUE_BYTES;
        }
        is_first_item = false;

        match byte {
            b'"' => rest = after_string(rest),
            b',' | b':' => memory += VALUE_BYTES,
            b'[' | b'{' if depth == decoder.depth_max => return Err(DecodeError::Deep(depth)),
            b'[' | b'{' => {
                depth += 1;
                memory += CONTAINER_BYTES;
                is_first_item = true;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        decoder.check_memory(memory)?;
    }
    Ok(())
}

/// Checks the MessagePack value with which `bytes` begins against the limits of `decoder`, and
/// returns its length.
///
/// The variant of an enum is a map, so it counts as a level. The library does not count it, and
/// would follow a recursive enum until the stack overflows.
pub(super) fn msgpack(bytes: &[u8], decoder: Decoder) -> Result<usize, DecodeError> {
    let mut memory = VALUE_BYTES;
    let mut rest = bytes;

    // `values_left` belongs to the innermost open container, and `outer` to those around it.
    let mut values_left = 1;
    let mut outer = [0; RECORD_DEPTH_MAX];
    let mut depth = 0;

    loop {
        while values_left == 0 {
            if depth == 0 {
                return Ok(bytes.len() - rest.len());
            }
            depth -= 1;
            values_left = outer[depth];
        }
        values_left -= 1;

        match read_header(&mut rest)? {
            // Each value takes at least one byte.
            Header::Scalar(len) | Header::Container(len) if len > rest.len() => {
                return Err(truncated());
            }
            Header::Scalar(len) => rest = &rest[len..],
            Header::Container(_) if depth == decoder.depth_max => {
                return Err(DecodeError::Deep(depth));
            }
            Header::Container(count) => {
                memory = count.saturating_mul(VALUE_BYTES).saturating_add(memory + CONTAINER_BYTES);
                decoder.check_memory(memory)?;

                outer[depth] = values_left;
                depth += 1;
                values_left = count;
            }
        }
    }
}

/// Returns what follows the closing quote of a JSON string, given what follows its opening quote.
fn after_string(mut rest: &[u8]) -> &[u8] {
    loop {
        rest = match rest {
            [] => return rest,
            [b'"', after @ ..] => return after,
            [b'\\', _, after @ ..] | [_, after @ ..] => after,
        };
    }
}

/// Reads a marker and its length field, as the MessagePack specification defines them.
fn read_header(rest: &mut &[u8]) -> Result<Header, DecodeError> {
    let [marker, after @ ..] = *rest else { return Err(truncated()) };
    *rest = after;

    Ok(match *marker {
        // Small integers, nil and booleans
        0x00..=0x7f | 0xe0..=0xff | 0xc0 | 0xc2 | 0xc3 => Header::Scalar(0),
        // Other numbers
        0xcc | 0xd0 => Header::Scalar(1),
        0xcd | 0xd1 => Header::Scalar(2),
        0xca | 0xce | 0xd2 => Header::Scalar(4),
        0xcb | 0xcf | 0xd3 => Header::Scalar(8),
        // Strings and binary data
        0xa0..=0xbf => Header::Scalar(usize::from(marker & 0x1f)),
        0xc4 | 0xd9 => Header::Scalar(read_length(rest, 1)?),
        0xc5 | 0xda => Header::Scalar(read_length(rest, 2)?),
        0xc6 | 0xdb => Header::Scalar(read_length(rest, 4)?),
        // Extensions, whose data follows one byte for their type
        0xd4..=0xd8 => Header::Scalar(1 + (1 << (marker - 0xd4))),
        0xc7..=0xc9 => Header::Scalar(read_length(rest, 1 << (marker - 0xc7))?.saturating_add(1)),
        // Lists
        0x90..=0x9f => Header::Container(usize::from(marker & 0x0f)),
        0xdc => Header::Container(read_length(rest, 2)?),
        0xdd => Header::Container(read_length(rest, 4)?),
        // Maps
        0x80..=0x8f => Header::Container(2 * usize::from(marker & 0x0f)),
        0xde => Header::Container(2 * read_length(rest, 2)?),
        0xdf => Header::Container(read_length(rest, 4)?.saturating_mul(2)),
        0xc1 => return Err(DecodeError::malformed("the data is not MessagePack")),
    })
}

/// Reads a big-endian number of `width` bytes.
fn read_length(rest: &mut &[u8], width: usize) -> Result<usize, DecodeError> {
    let digits = rest.split_off(..width).ok_or_else(truncated)?;
    Ok(digits.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte)))
}

fn truncated() -> DecodeError {
    DecodeError::malformed("the data ends in the middle of a value")
}
