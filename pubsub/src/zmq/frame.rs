//! The subset of ZMTP 3.0 framing (RFC 23/ZMTP) that the ZMTP proxy accepts. This module does no
//! I/O.
//!
//! ```text
//!   greeting  FF · 8 padding · 7F · version 3.x · mechanism "NULL" in 20 · as-server · 31 filler
//!             (64 bytes in total)
//!   READY     command frame: 05 "READY" · (name length 1 · name · value length 4 · value)*
//!   frame     flags 1 (1 more, 2 long, 4 command) · length 1 or 8 · body
//! ```
//!
//! A length is checked against its limit before any memory is reserved for it. A parsed frame keeps
//! its original bytes, so it can be forwarded without being encoded again.
//!
//! The parser rejects every security mechanism except NULL, ZMTP 2, reserved flags, commands with
//! the "more" flag, and malformed properties. Saltern sends heartbeats only to stock minions, but
//! it replies to them on all connections that carry messages in both directions.

use bytes::{Buf, Bytes, BytesMut};
use saltern_wire::cast;

/// The length of a ZMTP greeting, in bytes.
pub(super) const GREETING_BYTES: usize = 64;

/// The maximum size of a READY command, in bytes. It fits a socket type plus the properties that
/// other ZeroMQ implementations add.
pub(super) const READY_BYTES_MAX: usize = 512;

/// The maximum length of a ZMTP heartbeat's context, the opaque bytes that the reply echoes.
const HEARTBEAT_CONTEXT_BYTES_MAX: usize = 16;

/// The frame flag which indicates that more frames of the same message follow.
const MORE: u8 = 1;
/// The frame flag which indicates that the length field has 8 bytes instead of 1.
const LONG: u8 = 2;
/// The frame flag that marks a command, as opposed to a message.
const COMMAND: u8 = 4;

/// The reason why the ZMTP proxy rejects the bytes that a peer sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first 64 bytes are not a supported ZMTP greeting.
    #[error("the peer's greeting {0}")]
    Greeting(&'static str),
    /// A frame announces more bytes than are allowed at this point.
    #[error("a ZeroMQ frame of {len} bytes exceeds the limit of {max} bytes")]
    Large {
        /// The announced length, in bytes.
        len: u64,
        /// The limit, in bytes.
        max: usize,
    },
    /// A frame has reserved flags or an invalid combination of flags.
    #[error("invalid ZeroMQ frame flags {0:#04x}")]
    Flags(u8),
    /// The READY command is malformed or missing.
    #[error("the peer's ZeroMQ READY command {0}")]
    Ready(&'static str),
    /// The READY command names the wrong socket type for this connection.
    #[error(
        "the peer is a ZeroMQ {found:?} socket, but {expected} was expected; check that it uses \
         the right port"
    )]
    SocketType {
        /// The socket type that the peer announced.
        found: String,
        /// The socket type that this connection requires.
        expected: &'static str,
    },
    /// The READY command carries a peer identity. Peers may not choose their own identity.
    #[error("the peer requested its own ZeroMQ identity, which is not allowed")]
    Identity,
    /// The peer sent a command, such as a heartbeat, where a message was expected.
    #[error("the peer sent an unexpected ZeroMQ command after the handshake")]
    Command,
    /// The peer sent a message of several frames. Saltern's messages have exactly one.
    #[error("the peer sent a multipart ZeroMQ message, which Saltern does not use")]
    Multipart,
    /// A subscriber's first message does not contain a capability, the one-time token that allows
    /// it to subscribe.
    #[error("the subscriber's first message is not a subscription token")]
    Subscription,
    /// A stock minion's frame is not the one that its socket type has to send next.
    #[error("the peer sent another ZeroMQ frame where {0} was expected")]
    Unexpected(&'static str),
}

/// Returns the greeting that this side sends: ZMTP 3.0 with the NULL mechanism.
pub(super) fn greeting() -> [u8; GREETING_BYTES] {
    let mut bytes = [0; GREETING_BYTES];
    bytes[0] = 0xff;
    bytes[9] = 0x7f;
    bytes[10] = 3;
    bytes[12..16].copy_from_slice(b"NULL");
    bytes
}

/// Checks that the peer's greeting announces ZMTP 3 or later with the NULL mechanism.
pub(super) fn check_greeting(bytes: &[u8; GREETING_BYTES]) -> Result<(), FrameError> {
    if bytes[0] != 0xff || bytes[9] != 0x7f {
        return Err(FrameError::Greeting("is not ZeroMQ's protocol (ZMTP)"));
    }
    if bytes[10] < 3 {
        return Err(FrameError::Greeting(
            "is for ZeroMQ protocol version 2 or older, which is not supported",
        ));
    }
    if &bytes[12..16] != b"NULL" || bytes[16..32].iter().any(|byte| *byte != 0) {
        return Err(FrameError::Greeting("requests a ZeroMQ security mechanism other than NULL"));
    }
    Ok(())
}

/// Encodes the READY command frame for a socket of type `socket_type`. An empty `identity` is
/// omitted.
pub(super) fn encode_ready(socket_type: &str, identity: &[u8]) -> Vec<u8> {
    let mut body = b"\x05READY".to_vec();
    push_property(&mut body, "Socket-Type", socket_type.as_bytes());
    if !identity.is_empty() {
        push_property(&mut body, "Identity", identity);
    }

    let mut frame = vec![COMMAND, cast::saturating::<u8>(body.len())];
    frame.append(&mut body);
    frame
}

/// Appends one property to the body of a READY command. All names and values that we send are
/// shorter than 128 bytes.
fn push_property(body: &mut Vec<u8>, name: &str, value: &[u8]) {
    body.push(cast::saturating::<u8>(name.len()));
    body.extend_from_slice(name.as_bytes());
    body.extend_from_slice(&cast::saturating::<u32>(value.len()).to_be_bytes());
    body.extend_from_slice(value);
}

/// Checks that `frame` is a well-formed READY command that announces the socket type `expected` and
/// no peer identity.
pub(super) fn check_ready(frame: &Frame, expected: &'static str) -> Result<(), FrameError> {
    check_properties(frame, expected, false)
}

/// Checks that `frame` is a well-formed READY command that announces the socket type `expected`.
/// It may also announce a peer identity.
pub(super) fn check_socket_type(frame: &Frame, expected: &'static str) -> Result<(), FrameError> {
    check_properties(frame, expected, true)
}

fn check_properties(
    frame: &Frame,
    expected: &'static str,
    allows_identity: bool,
) -> Result<(), FrameError> {
    if !frame.is_command {
        return Err(FrameError::Ready("is missing"));
    }

    // A ZMTP command begins with the length of its name, and the name.
    let mut rest =
        frame.body().strip_prefix(b"\x05READY").ok_or(FrameError::Ready("has the wrong name"))?;
    let mut socket_type = None;

    // Each property is a 1-byte name length, the name, a 4-byte value length and the value.
    while let Some((name_len, after)) = rest.split_first() {
        let truncated = FrameError::Ready("is truncated");
        let (name, after) =
            after.split_at_checked(usize::from(*name_len)).ok_or(truncated.clone())?;
        let (value_len, after) = after.split_first_chunk::<4>().ok_or(truncated.clone())?;
        let value_len =
            usize::try_from(u32::from_be_bytes(*value_len)).map_err(|_| truncated.clone())?;
        let (value, after) = after.split_at_checked(value_len).ok_or(truncated)?;
        rest = after;

        if name.eq_ignore_ascii_case(b"Identity") && !value.is_empty() && !allows_identity {
            return Err(FrameError::Identity);
        }
        if name.eq_ignore_ascii_case(b"Socket-Type") {
            socket_type = Some(value);
        }
    }

    let socket_type = socket_type.ok_or(FrameError::Ready("has no socket type"))?;
    if socket_type != expected.as_bytes() {
        let socket_type = String::from_utf8_lossy(socket_type).chars().take(20).collect();
        return Err(FrameError::SocketType { found: socket_type, expected });
    }

    Ok(())
}

/// One ZMTP frame, with the bytes exactly as they were received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    /// Whether the frame is a command, as opposed to a message.
    pub(super) is_command: bool,
    /// Whether more frames of the same message follow.
    pub(super) has_more: bool,
    /// The frame's header and body.
    pub(super) raw: Bytes,
    /// The length of the header at the start of `raw`, in bytes.
    header_len: usize,
}

impl Frame {
    /// Returns the frame's payload, without the header.
    pub(super) fn body(&self) -> &[u8] {
        &self.raw[self.header_len..]
    }

    /// Returns this frame if it is a complete single-frame message. Fails if it is a command or
    /// part of a multi-frame message.
    pub(super) fn require_single_frame_message(self) -> Result<Self, FrameError> {
        match (self.is_command, self.has_more) {
            (true, _) => Err(FrameError::Command),
            (false, true) => Err(FrameError::Multipart),
            (false, false) => Ok(self),
        }
    }
}

/// Removes the first frame from `buffer` and returns it, or returns `None` if the frame is still
/// incomplete.
///
/// Fails if the frame has invalid flags or announces a body of more than `max` bytes.
pub(super) fn take_frame(buffer: &mut BytesMut, max: usize) -> Result<Option<Frame>, FrameError> {
    let Some((header_len, body_len)) = parse_header(buffer, max)? else { return Ok(None) };
    if buffer.len() < header_len + body_len {
        return Ok(None);
    }

    let flags = buffer[0];
    let raw = buffer.split_to(header_len + body_len).freeze();
    let command = flags & COMMAND != 0;
    Ok(Some(Frame { is_command: command, has_more: flags & MORE != 0, raw, header_len }))
}

/// Returns how many more bytes are needed to complete the first frame in `buffer`. Returns 1 if the
/// frame's header is incomplete or invalid, or announces a body of more than `max` bytes.
pub(super) fn missing_bytes(buffer: &BytesMut, max: usize) -> usize {
    match parse_header(buffer, max) {
        Ok(Some((header, body))) => (header + body).saturating_sub(buffer.len()),
        Ok(None) | Err(_) => 1,
    }
}

/// Parses the header of the first frame in `buffer`. Returns the lengths of the header and of the
/// body, or `None` if the header is incomplete.
///
/// Fails if the flags are invalid or the body is longer than `max` bytes.
fn parse_header(buffer: &BytesMut, max: usize) -> Result<Option<(usize, usize)>, FrameError> {
    let mut rest = &buffer[..];
    let Some(flags) = rest.first().copied() else { return Ok(None) };
    if flags & !(MORE | LONG | COMMAND) != 0 || flags & (MORE | COMMAND) == MORE | COMMAND {
        return Err(FrameError::Flags(flags));
    }

    rest.advance(1);
    let (header_len, len) = if flags & LONG != 0 {
        let Some(len) = rest.first_chunk::<8>() else { return Ok(None) };
        (9, u64::from_be_bytes(*len))
    } else {
        let Some(len) = rest.first() else { return Ok(None) };
        (2, u64::from(*len))
    };

    match usize::try_from(len) {
        Ok(body_len) if body_len <= max => Ok(Some((header_len, body_len))),
        Ok(_) | Err(_) => Err(FrameError::Large { len, max }),
    }
}

/// Returns the PONG reply if `frame` is a heartbeat (RFC 37/ZMTP 3.1).
///
/// A heartbeat is a `PING` command with a two-byte time to live and a context, which the reply
/// echoes. Returns `None` for any other frame, and if the context exceeds the permitted 16 bytes.
pub(super) fn heartbeat_reply(frame: &Frame) -> Option<Bytes> {
    if !frame.is_command {
        return None;
    }
    let context = frame.body().strip_prefix(b"\x04PING")?.get(2..)?;
    if context.len() > HEARTBEAT_CONTEXT_BYTES_MAX {
        return None;
    }

    let mut reply = vec![COMMAND, cast::saturating::<u8>(5 + context.len())];
    reply.extend_from_slice(b"\x04PONG");
    reply.extend_from_slice(context);
    Some(reply.into())
}

/// Encodes `body` as a single-frame ZMTP message.
pub(super) fn encode_message(body: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(9 + body.len());
    push_header(&mut frame, body.len());
    frame.extend_from_slice(body);
    frame.into()
}

/// Encodes the header of a message's last frame, whose body has `len` bytes.
pub(super) fn encode_header(len: usize) -> Vec<u8> {
    let mut header = Vec::with_capacity(9);
    push_header(&mut header, len);
    header
}

fn push_header(frame: &mut Vec<u8>, len: usize) {
    match u8::try_from(len) {
        Ok(len) => frame.extend_from_slice(&[0, len]),
        Err(_) => {
            frame.push(LONG);
            frame.extend_from_slice(&(len as u64).to_be_bytes());
        }
    }
}

/// Encodes a connection's id as the first frame of a multi-frame message.
pub(super) fn connection_id_frame(connection_id: u64) -> Bytes {
    let mut frame = vec![MORE, 8];
    frame.extend_from_slice(&connection_id.to_be_bytes());
    frame.into()
}

/// Encodes a control message from the ZMTP proxy to the zeromq socket behind it: an empty frame,
/// then a frame that contains `code`.
///
/// A peer cannot forge a control message, because the proxy rejects all multi-frame messages from
/// peers.
pub(super) fn control_message(code: u8) -> Bytes {
    Bytes::copy_from_slice(&[MORE, 0, 0, 1, code])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses as many frames from `bytes` as possible. Returns them with the error that stopped the
    /// parser, if any.
    fn parse_frames(bytes: &[u8], max: usize) -> (Vec<Frame>, Option<FrameError>) {
        let mut buffer = BytesMut::from(bytes);
        let mut frames = Vec::new();
        loop {
            match take_frame(&mut buffer, max) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => return (frames, None),
                Err(error) => return (frames, Some(error)),
            }
        }
    }

    #[test]
    fn greetings_are_checked() {
        assert_eq!(check_greeting(&greeting()), Ok(()));
        for (offset, value) in [(0, 0), (9, 0), (10, 2), (12, b'P'), (16, b'X')] {
            let mut corrupted = greeting();
            corrupted[offset] = value;
            assert!(
                matches!(check_greeting(&corrupted), Err(FrameError::Greeting(_))),
                "byte {offset}"
            );
        }

        let mut newer = greeting();
        (newer[10], newer[11]) = (3, 1);
        assert_eq!(check_greeting(&newer), Ok(()), "a newer peer speaks 3.0 to us");
    }

    #[test]
    fn ready_must_name_the_expected_socket_type_and_no_identity() {
        let check = |bytes: &[u8]| {
            let (frames, error) = parse_frames(bytes, READY_BYTES_MAX);
            assert_eq!(error, None);
            check_ready(&frames[0], "DEALER")
        };
        assert_eq!(check(&encode_ready("DEALER", b"")), Ok(()));
        assert_eq!(check(&encode_ready("DEALER", b"\x01")), Err(FrameError::Identity));

        let wrong = FrameError::SocketType { found: "SUB".into(), expected: "DEALER" };
        assert_eq!(check(&encode_ready("SUB", b"")), Err(wrong));
        assert_eq!(check(&encode_message(b"\x05READY")), Err(FrameError::Ready("is missing")));
        assert_eq!(check(b"\x04\x06\x05READY"), Err(FrameError::Ready("has no socket type")));
        assert_eq!(check(b"\x04\x05\x04PING"), Err(FrameError::Ready("has the wrong name")));
        assert_eq!(check(b"\x04\x07\x05READY\x20"), Err(FrameError::Ready("is truncated")));
        assert_eq!(
            check(b"\x04\x0c\x05READY\x01a\xff\xff\xff\xff"),
            Err(FrameError::Ready("is truncated"))
        );

        let mut empty = b"\x04\x13\x05READY".to_vec();
        push_property(&mut empty, "Identity", b"");
        assert_eq!(
            check(&empty),
            Err(FrameError::Ready("has no socket type")),
            "an empty identity is ignored"
        );
    }

    #[test]
    fn huge_lengths_are_refused_by_their_header() {
        for shift in [20, 35, 40, 62, 63] {
            let mut bytes = vec![LONG];
            bytes.extend_from_slice(&(1u64 << shift).to_be_bytes());
            let large = FrameError::Large { len: 1 << shift, max: 1000 };
            assert_eq!(parse_frames(&bytes, 1000), (vec![], Some(large)), "2^{shift}");
        }
    }

    #[test]
    fn a_heartbeat_is_answered_with_its_context() {
        let reply = |bytes: &[u8]| heartbeat_reply(&parse_frames(bytes, 100).0[0]);
        assert_eq!(
            reply(b"\x04\x09\x04PING\x00\x0aab").as_deref(),
            Some(b"\x04\x07\x04PONGab".as_slice())
        );
        assert_eq!(
            reply(b"\x04\x07\x04PING\x00\x00").as_deref(),
            Some(b"\x04\x05\x04PONG".as_slice())
        );
        assert_eq!(reply(b"\x04\x06\x04PING\x00"), None, "without its time to live");
        assert_eq!(
            reply(&encode_message(b"\x04PING\x00\x00")),
            None,
            "a message is not a heartbeat"
        );
        assert_eq!(reply(b"\x04\x05\x04PONG"), None);

        let long = [b"\x04\x18\x04PING\x00\x00".as_slice(), &[7; 17]].concat();
        assert_eq!(reply(&long), None);
    }

    #[test]
    fn invalid_flags_are_refused() {
        for flags in [8, 16, 32, 64, 128, 5, 7] {
            assert_eq!(parse_frames(&[flags, 0], 10).1, Some(FrameError::Flags(flags)));
        }
        let (control, _) = parse_frames(&control_message(1), 10);
        assert_eq!(
            (control.len(), control[0].has_more, control[1].body()),
            (2, true, [1].as_slice())
        );
        assert_eq!(control[0].clone().require_single_frame_message(), Err(FrameError::Multipart));
    }

    proptest! {
        #[test]
        fn messages_round_trip(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..600), 0..8),
        ) {
            let bytes: Vec<u8> = bodies.iter().flat_map(|body| encode_message(body)).collect();
            let (frames, error) = parse_frames(&bytes, 600);
            prop_assert_eq!(error, None);

            let parsed: Vec<_> = frames.iter().map(|frame| frame.body().to_vec()).collect();
            prop_assert_eq!(parsed, bodies);
            let raw: Vec<_> = frames.iter().flat_map(|frame| frame.raw.to_vec()).collect();
            prop_assert_eq!(raw, bytes);
        }

        #[test]
        fn random_bytes_never_panic_or_request_more_than_one_frame(
            bytes in prop::collection::vec(any::<u8>(), 0..2000),
            max in 0usize..1000,
        ) {
            let (frames, _) = parse_frames(&bytes, max);
            for frame in &frames {
                prop_assert!(frame.body().len() <= max);
                let _ = check_ready(frame, "DEALER");
            }
            prop_assert!(missing_bytes(&BytesMut::from(&bytes[..]), max) <= max + 9);
        }

        #[test]
        fn a_frame_split_at_any_offset_is_parsed(
            body in prop::collection::vec(any::<u8>(), 0..600),
            cut in 0usize..600,
        ) {
            let bytes = encode_message(&body);
            let cut = cut.min(bytes.len());
            let mut buffer = BytesMut::from(&bytes[..cut]);
            let early = take_frame(&mut buffer, 600).expect("valid");
            prop_assert_eq!(early.is_some(), cut == bytes.len());
            if early.is_none() {
                prop_assert!(cut + missing_bytes(&buffer, 600) <= bytes.len());
                buffer.extend_from_slice(&bytes[cut..]);
                let frame = take_frame(&mut buffer, 600).expect("valid").expect("whole");
                prop_assert_eq!(frame.body(), body.as_slice());
            }
        }
    }
}
