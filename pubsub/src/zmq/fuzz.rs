//! Fuzz target for the bytes that an unauthenticated peer could write to a port of the ZMTP proxy,
//! starting with the greeting.

use super::frame::{
    FrameError, GREETING_BYTES, READY_BYTES_MAX, check_greeting, check_ready, encode_message,
    encode_ready, greeting, missing_bytes, take_frame,
};
use bytes::{Buf, BytesMut};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The maximum size of a message body in this fuzz target. It is small so that mutations reach the
/// limit.
const BODY_BYTES_MAX: usize = 200;

/// Everything that was parsed from a connection's bytes, up to the first error.
#[derive(Debug, Default, PartialEq)]
struct ParsedConnection {
    greeted: bool,
    ready: bool,
    messages: Vec<Vec<u8>>,
    consumed_bytes: usize,
    error: Option<FrameError>,
}

/// Parses and removes all complete items from `buffer`, and records them in `parsed`. The items are
/// the greeting, then the READY command, then messages.
fn parse_buffered(parsed: &mut ParsedConnection, buffer: &mut BytesMut) -> Result<(), FrameError> {
    if !parsed.greeted {
        let Some(bytes) = buffer.first_chunk::<GREETING_BYTES>() else { return Ok(()) };
        check_greeting(bytes)?;
        buffer.advance(GREETING_BYTES);
        parsed.consumed_bytes += GREETING_BYTES;
        parsed.greeted = true;
    }

    loop {
        let max = if parsed.ready { BODY_BYTES_MAX } else { READY_BYTES_MAX };
        let needed = missing_bytes(buffer, max);

        // A ZMTP frame header has at most 9 bytes: the flags and an 8-byte length.
        assert!(needed <= max + 9, "{needed} bytes are asked for");

        let Some(frame) = take_frame(buffer, max)? else { return Ok(()) };
        assert!(frame.body().len() <= max);
        parsed.consumed_bytes += frame.raw.len();

        // The first frame must be READY. Every later frame must be a message that round-trips.
        if parsed.ready {
            let frame = frame.require_single_frame_message()?;
            let reparsed = take_frame(&mut BytesMut::from(&encode_message(frame.body())[..]), max)?;
            assert_eq!(
                reparsed.as_ref().map(|frame| frame.body()),
                Some(frame.body()),
                "a message survives re-encoding"
            );
            parsed.messages.push(frame.body().to_vec());
        } else {
            check_ready(&frame, "DEALER")?;
            parsed.ready = true;
        }
    }
}

/// Parses a connection whose bytes arrive in the given `pieces`.
fn parse_pieces<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> ParsedConnection {
    let mut parsed = ParsedConnection::default();
    let mut buffer = BytesMut::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        if let Err(error) = parse_buffered(&mut parsed, &mut buffer) {
            parsed.error = Some(error);
            break;
        }
    }
    parsed
}

/// Checks that parsing `bytes` at once and in pieces gives the same result. The piece size is
/// derived from the bytes, so a run is reproducible. Returns whether the input is a valid
/// connection.
fn check_zmtp_input(bytes: &[u8]) -> bool {
    let at_once = parse_pieces(std::iter::once(bytes));
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    let size = 1 + usize::try_from(hasher.finish() % 40).unwrap_or(0);
    let in_pieces = parse_pieces(bytes.chunks(size));
    assert_eq!(in_pieces, at_once, "in pieces of {size}");
    at_once.error.is_none() && at_once.ready
}

#[test]
fn fuzz_zmtp() {
    let hello = [greeting().to_vec(), encode_ready("DEALER", b"")].concat();
    let mut talk = hello.clone();
    for body in [&b""[..], b"a", &[7; 200], b"\x00\x01"] {
        talk.extend_from_slice(&encode_message(body));
    }

    let mut long = hello.clone();
    long.extend_from_slice(b"\x02\x00\x00\x00\x00\x00\x00\x00\x03abc");

    // An empty identity counts as no identity, and property names are case-insensitive.
    let named = [
        greeting().as_slice(),
        b"\x04\x29\x05READY\x0bSOCKET-TYPE\x00\x00\x00\x06DEALER\x08Identity\x00\x00\x00\x00",
    ]
    .concat();
    for (name, bytes) in [("hello", &hello), ("talk", &talk), ("long", &long), ("named", &named)] {
        saltern_wire::keep!("zmtp", name, bytes);
    }

    saltern_wire::fuzz!("zmtp", check_zmtp_input);
}
