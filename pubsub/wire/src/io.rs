//! Traits for the clock, randomness, network and disk. Their implementations differ between
//! production, tests and the simulation, and are passed in together as an [`Io`].
//!
//! Higher-level crates sleep with tokio directly, because tokio's clock can be paused and its
//! scheduling seeded. Reading the time, drawing random bytes, sending messages and storing files
//! must go through these traits.
//!
//! No `cfg(test)` changes the behaviour of the code under test. A test passes other values instead.

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// The network, clock, randomness and disk that a process uses. Tests and the simulation supply
/// their own implementations.
#[derive(Clone)]
pub struct Io {
    /// The transport for messages between minions and masters.
    pub transport: Arc<dyn Transport>,
    /// The monotonic clock and the wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// The durable storage for small files.
    pub disk: Arc<dyn Disk>,
}

/// A machine's clocks.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time elapsed since an arbitrary starting point. It never decreases. In the
    /// simulation, this is the simulated time.
    fn monotonic(&self) -> Duration;
    /// Returns the wall clock time in microseconds since 1970-01-01 UTC. It may be wrong and may
    /// jump, so use it for display and never for comparisons.
    fn wall_unix_micros(&self) -> u64;
}

/// A source of random bytes; cryptographically secure in production, seeded in the simulation.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `out` with random bytes.
    fn fill(&self, out: &mut [u8]);
}

/// Draws `N` random bytes.
pub fn draw<const N: usize>(entropy: &dyn Entropy) -> [u8; N] {
    let mut bytes = [0; N];
    entropy.fill(&mut bytes);
    bytes
}

/// Durable storage for small files. All methods block, so keep them off hot paths or call them on a
/// blocking thread.
pub trait Disk: Send + Sync + 'static {
    /// Returns the contents of the file, or `None` if it does not exist.
    ///
    /// Fails if the file is longer than `bytes_max` bytes or cannot be read.
    fn read(&self, path: &Path, bytes_max: u64) -> std::io::Result<Option<Vec<u8>>>;
    /// Atomically and durably replaces the file with `bytes`, with mode 0600. This writes a
    /// temporary file, syncs it, renames it and syncs the directory.
    ///
    /// Fails on any I/O error.
    fn replace(&self, path: &Path, bytes: &[u8]) -> std::io::Result<()>;
    /// Replaces the file like [`Disk::replace`], and calls `before_rename` after the temporary file
    /// is synced but before it is renamed. An implementation without temporary files calls
    /// `before_rename` first.
    ///
    /// Fails on any I/O error, or if `before_rename` fails. In the latter case the file is
    /// unchanged.
    fn replace_after(
        &self,
        path: &Path,
        bytes: &[u8],
        before_rename: &mut dyn FnMut() -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        before_rename()?;
        self.replace(path, bytes)
    }
    /// Appends `bytes` to the file and waits for fdatasync. If the file does not exist, creates it
    /// and also syncs its directory.
    ///
    /// Fails on any I/O error.
    fn append(&self, path: &Path, bytes: &[u8]) -> std::io::Result<()>;
    /// Removes the file if it exists, and syncs its directory.
    ///
    /// Fails on any other I/O error.
    fn remove(&self, path: &Path) -> std::io::Result<()>;
    /// Returns the sorted names of the files in `dir`, or an empty list if `dir` does not exist.
    ///
    /// Fails if the directory cannot be read.
    fn list(&self, dir: &Path) -> std::io::Result<Vec<String>>;
    /// Creates `dir` and its parents with mode 0700.
    ///
    /// Fails if a directory cannot be created.
    fn make_dir(&self, dir: &Path) -> std::io::Result<()>;
}

/// The maximum size of a file with a token or a password.
const SECRET_BYTES_MAX: u64 = 16 * 1024;

/// The error for a file that does not give a token or a password. It never quotes the content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the credentials in {file}: {reason}")]
pub struct SecretFileError {
    file: String,
    reason: String,
}

/// Returns the token or the password in `file`, without the white space around it.
///
/// Fails if the file cannot be read, or does not have exactly one line of text.
pub fn read_secret(disk: &dyn Disk, file: &Path) -> Result<String, SecretFileError> {
    let unusable =
        |reason: &str| SecretFileError { file: file.display().to_string(), reason: reason.into() };
    let bytes = disk.read(file, SECRET_BYTES_MAX).map_err(|error| unusable(&error.to_string()))?;
    let bytes = bytes.ok_or_else(|| unusable("the file does not exist"))?;

    match str::from_utf8(&bytes).map(str::trim) {
        Ok(secret) if !secret.is_empty() && !secret.contains(char::is_control) => Ok(secret.into()),
        Ok(_) | Err(_) => Err(unusable("the file must have exactly one line of text")),
    }
}

/// A network address in the form `host:port`. The host is a name or an IP address. An IPv6 address
/// is written in brackets.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct Address {
    host: String,
    port: u16,
}

/// The error for a string that is not a valid [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {text:?}: {cause}; use HOST, HOST:PORT or, for IPv6, [::1]:PORT")]
pub struct AddressError {
    text: String,
    cause: &'static str,
}

impl Address {
    /// Creates an address without validating it. `host` is a host name, an IPv4 address, or an IPv6
    /// address without brackets.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Parses `HOST` or `HOST:PORT`, and uses `port_default` if `text` has no port. An IPv6 address
    /// with a port must be in brackets.
    ///
    /// Fails if the host or port is malformed, or if there is neither a port nor a default.
    pub fn parse(text: &str, port_default: Option<u16>) -> Result<Self, AddressError> {
        let invalid = |cause| AddressError { text: text.chars().take(100).collect(), cause };

        // Split off the port. The colons of an IPv6 address are not separators.
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            let (host, rest) =
                rest.split_once(']').ok_or_else(|| invalid("the closing bracket is missing"))?;
            if host.parse::<std::net::Ipv6Addr>().is_err() {
                return Err(invalid("the text in brackets is not an IPv6 address"));
            }

            match rest.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if rest.is_empty() => (host, None),
                None => return Err(invalid("unexpected text after the closing bracket")),
            }
        } else if text.parse::<std::net::Ipv6Addr>().is_ok() {
            (text, None)
        } else {
            match text.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (text, None),
            }
        };

        // A DNS name has at most 253 bytes. Colons are allowed for IPv6 addresses.
        let is_host_byte =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':');
        if host.is_empty() || host.len() > 253 || !host.bytes().all(is_host_byte) {
            return Err(invalid("the host is not a valid name or IP address"));
        }

        let port = match port {
            Some(digits) => {
                digits.parse().map_err(|_| invalid("the port is not a number from 0 to 65535"))?
            }
            None => port_default.ok_or_else(|| invalid("the port is missing"))?,
        };

        Ok(Self { host: host.into(), port })
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Address {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::parse(text, None)
    }
}

impl Serialize for Address {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A failure to connect, listen, send or receive on a [`Transport`].
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The peer, or the route to it, is gone. A new link may work.
    #[error("connection to {peer} closed: {cause}")]
    Closed {
        /// The address of the peer.
        peer: String,
        /// A description of how the closure was detected.
        cause: String,
    },
    /// The address cannot be used.
    #[error("cannot use address {address}: {source}")]
    Address {
        /// The address as configured.
        address: Address,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The peer violated the protocol.
    #[error("protocol error on the connection to {peer}: {cause}")]
    Protocol {
        /// The address of the peer.
        peer: String,
        /// A description of the violation.
        cause: String,
    },
    /// The peer did not respond before the deadline.
    #[error("timed out after {after_ms} ms waiting for a response from {peer}")]
    TimedOut {
        /// The address of the peer.
        peer: String,
        /// The time spent waiting, in milliseconds.
        after_ms: u64,
    },
}

/// One end of a connection that delivers complete messages in order. Once a message is lost, no
/// later message is delivered.
pub struct Link {
    /// The sending half.
    pub sender: Box<dyn LinkSender>,
    /// The receiving half.
    pub receiver: Box<dyn LinkReceiver>,
    /// The address of the peer, for display.
    pub peer: String,
}

/// The sending half of a [`Link`]. Dropping both halves closes the link.
#[async_trait::async_trait]
pub trait LinkSender: Send + 'static {
    /// Sends one message, waiting until the send buffer has capacity.
    ///
    /// Fails if the link is broken. The link cannot be used after an error.
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError>;
}

/// The receiving half of a [`Link`].
#[async_trait::async_trait]
pub trait LinkReceiver: Send + 'static {
    /// Waits for the next message. This method is cancel safe.
    ///
    /// Fails if the link is broken. The link cannot be used after an error.
    async fn recv(&mut self) -> Result<Bytes, TransportError>;
    /// Returns how many bytes have arrived of a broadcast frame that is still incomplete. These
    /// bytes are not authenticated yet.
    ///
    /// Only subscriptions to a master's broadcasts need this count, because session messages are
    /// sent in small chunks. A transport that delivers each frame at once returns 0.
    fn partial_bytes(&self) -> usize {
        0
    }
    /// Sets whether the peer is a stranger, whose key is not accepted. A link that was accepted
    /// from a listener buffers only a few KiB from a peer that has been a stranger all along.
    fn set_stranger(&mut self, _is_stranger: bool) {}
}

/// A listening socket that accepts incoming [`Link`]s.
#[async_trait::async_trait]
pub trait Listener: Send + 'static {
    /// Waits for the next incoming link. This method is cancel safe.
    ///
    /// Fails only if the listener has shut down.
    async fn accept(&mut self) -> Result<Link, TransportError>;
    /// Returns the address that the listener is bound to. If port 0 was requested, the address has
    /// the port that was actually assigned.
    fn address(&self) -> Address;
}

/// A single-use token that allows a minion to subscribe to one master's fan-out (its PUB socket).
/// The master hands it out inside a session, and the ZMTP proxy on port 4505 checks it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capability(pub [u8; 16]);

impl Capability {
    /// The first bytes of every capability that a master issues. The prefix is public, and the
    /// other 112 bits are secret.
    const PREFIX: [u8; 2] = [0xfa, 0x45];

    /// Generates a new random token with which a minion can subscribe to a master's broadcasts.
    pub fn issue(entropy: &dyn Entropy) -> Self {
        let mut bytes: [u8; 16] = draw(entropy);
        bytes[..Self::PREFIX.len()].copy_from_slice(&Self::PREFIX);
        Self(bytes)
    }

    /// Returns whether this subscription token has the prefix that [`Capability::issue`] sets.
    ///
    /// This does not grant access. It only lets the ZMTP proxy distinguish a minion that a load
    /// balancer sent to the wrong master from a peer that sends garbage.
    pub fn is_well_formed(&self) -> bool {
        self.0.starts_with(&Self::PREFIX)
    }
}

impl fmt::Debug for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Capability(…)")
    }
}

/// A master's broadcast channel (a ZeroMQ PUB socket in production), which sends each frame to all
/// subscribed minions.
pub trait Fanout: Send + Sync + 'static {
    /// Queues `frame` for every subscriber without blocking. A subscriber that does not keep up is
    /// disconnected.
    fn publish(&self, frame: Bytes);
    /// Lets one connection subscribe to the broadcasts by presenting the single-use token
    /// `capability`.
    fn admit(&self, capability: Capability);
    /// Revokes the subscription token `capability` and closes the connection that subscribed with
    /// it.
    fn revoke(&self, capability: Capability);
    /// Returns the number of connections that are currently subscribed.
    fn subscribers(&self) -> usize;
    /// Returns the address on which minions subscribe to the master's broadcasts.
    fn address(&self) -> Address;
}

/// The protocol between a minion and its master.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum TransportKind {
    /// ZeroMQ over TCP.
    #[default]
    Zeromq,
    /// QUIC over UDP. Its connections survive a change of the minion's address.
    Quic,
}

impl TransportKind {
    /// All kinds of transports.
    pub const ALL: [Self; 2] = [Self::Zeromq, Self::Quic];

    /// Returns the value of the minion's setting `transport` that selects this kind.
    pub fn name(self) -> &'static str {
        match self {
            Self::Zeromq => "zeromq",
            Self::Quic => "quic",
        }
    }
}

/// The protocol that a minion's connection uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransportStatus {
    /// The protocol in use.
    pub kind: TransportKind,
    /// The reason why the minion uses TCP although it is configured for QUIC, with the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
}

impl TransportStatus {
    /// Returns whether the minion uses ZeroMQ, and is configured to do so.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for TransportStatus {
    /// Writes the name of the transport, and the reason for a fallback.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fallback {
            Some(reason) => write!(out, "{} (fell back to TCP: {reason})", self.kind.name()),
            None => out.write_str(self.kind.name()),
        }
    }
}

/// The network layer between minions and masters. It provides two-way session links (port 4506) and
/// each master's broadcast channel, the fan-out (port 4505).
#[async_trait::async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Opens a session link to the master at `address`.
    ///
    /// Fails if the connection cannot be established.
    async fn dial(&self, address: &Address) -> Result<Link, TransportError>;
    /// Starts listening on `bind` for session links from minions.
    ///
    /// Fails if the address cannot be bound.
    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError>;
    /// Subscribes to the fan-out (broadcast channel) of the master at `address`.
    ///
    /// The receiver either gets every frame published from now on or returns an error. It may first
    /// get older frames that were still queued.
    ///
    /// Fails if the subscription cannot be established.
    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError>;
    /// Opens a master's fan-out (broadcast channel) on `bind`.
    ///
    /// Fails if the address cannot be bound.
    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError>;
    /// Returns a sentence for operators that explains why the kernel rejects the configured
    /// `tcp_congestion`, or `None` if it does not.
    fn congestion_refusal(&self) -> Option<String> {
        None
    }
    /// Returns the protocol of the last link or subscription that was opened to `address`.
    fn status(&self, _address: &Address) -> TransportStatus {
        TransportStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_parse_and_invalid_ones_report_the_reason() {
        for (text, host, port) in [
            ("m1:1", "m1", 1),
            ("m1", "m1", 7),
            ("[::1]:2", "::1", 2),
            ("::1", "::1", 7),
            ("[::1]", "::1", 7),
        ] {
            assert_eq!(Address::parse(text, Some(7)), Ok(Address::new(host, port)), "{text}");
        }

        for (text, reason) in [
            ("[::1:2", "the closing bracket is missing"),
            ("[m1]:2", "the text in brackets is not an IPv6 address"),
            ("[::1]2", "unexpected text after the closing bracket"),
            ("m 1:2", "the host is not a valid name or IP address"),
            ("m1:x", "the port is not a number from 0 to 65535"),
            ("m1", "the port is missing"),
        ] {
            let error = Address::parse(text, None).expect_err(text).to_string();
            assert!(error.contains(reason) && error.contains("use HOST, HOST:PORT"), "{error}");
        }
    }
}
