//! Passes messages between the LDAP library and a server, and limits what the server can send.
//!
//! The library buffers any amount of data, and parses it by recursion. It therefore gets a message
//! only after this module has walked through its structure (BER, in RFC 4511, section 5.1).

use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

/// The maximum size of all responses on one connection. It allows 800 bytes for each group.
const BYTES_MAX: usize = 4 << 20;

/// The maximum number of elements in all responses on one connection. A group has nine.
const ELEMENTS_MAX: usize = 100_000;

/// The maximum number of elements around another one. The value of an attribute is inside five.
const DEPTH_MAX: usize = 16;

/// The bit of a tag which says that the element consists of further elements.
const CONSTRUCTED: u8 = 0x20;

/// The bit of a length's first byte which says that the other bits count the bytes of the length.
const LONG_FORM: u8 = 0x80;

/// The messages from a server, with the unused part of their limits.
struct Responses<R> {
    server: BufReader<R>,
    bytes_left: usize,
    elements_left: usize,
}

/// Relays in both directions until the `library` closes its end.
///
/// Fails if the connection to the `server` ends, or if a response is malformed or exceeds a limit.
pub(super) async fn run(
    server: impl AsyncRead + AsyncWrite,
    mut library: UnixStream,
) -> io::Result<()> {
    let (from_server, mut to_server) = tokio::io::split(server);
    let (mut from_library, to_library) = library.split();
    let server = BufReader::new(from_server);
    let responses = Responses { server, bytes_left: BYTES_MAX, elements_left: ELEMENTS_MAX };

    tokio::select! {
        copied = tokio::io::copy(&mut from_library, &mut to_server) => copied.map(drop),
        failed = responses.forward(to_library) => failed,
    }
}

impl<R: AsyncRead + Unpin> Responses<R> {
    /// Writes each message to `library`, until one cannot be read or written.
    async fn forward(mut self, mut library: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            let message = self.read_message().await?;
            self.bytes_left -= message.len();
            library.write_all(&message).await?;
        }
    }

    /// Reads one element with all elements inside it. The result has at most `bytes_left` bytes.
    async fn read_message(&mut self) -> io::Result<Vec<u8>> {
        let mut message = Vec::new();
        // The offsets at which the unfinished elements end, outermost first.
        let mut ends = Vec::new();

        loop {
            let (tag, length) = self.read_header(&mut message).await?;
            let start = message.len();
            let end = start.saturating_add(length);
            let end_max = ends.last().copied().unwrap_or(self.bytes_left);
            if end > end_max || ends.len() > DEPTH_MAX || self.elements_left == 0 {
                return Err(io::Error::other("the responses are too large or nested too deeply"));
            }
            self.elements_left -= 1;

            if tag & CONSTRUCTED == 0 {
                message.resize(end, 0);
                self.server.read_exact(&mut message[start..]).await?;
            } else {
                ends.push(end);
            }

            ends.retain(|end| *end > message.len());
            if ends.is_empty() {
                return Ok(message);
            }
        }
    }

    /// Appends the header of the next element to `message`. Returns the element's tag, and the
    /// length of its content in bytes.
    async fn read_header(&mut self, message: &mut Vec<u8>) -> io::Result<(u8, usize)> {
        let [tag, first] = self.server.read_u16().await?.to_be_bytes();
        message.extend([tag, first]);
        let Some(digits) = first.checked_sub(LONG_FORM) else { return Ok((tag, first.into())) };

        let mut length: usize = 0;
        for _ in 0..digits {
            let digit = self.server.read_u8().await?;
            message.push(digit);
            length = length.saturating_mul(256).saturating_add(digit.into());
        }
        Ok((tag, length))
    }
}
