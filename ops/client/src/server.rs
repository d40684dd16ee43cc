//! The address of a master's API, which is a Unix socket or an `https` endpoint, and the
//! credentials for it.

use rustls::ClientConfig;
use saltern_model::access::proof::{ChannelBinding, TokenProof};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

/// The default TCP port of a master's API.
pub const API_PORT: u16 = 4511;

/// The default address of the API socket of a master on this machine.
pub const SOCKET_DEFAULT: &str = "unix:///run/saltern/master.sock";

/// The address of a master's API, without credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerAddress {
    /// The absolute path of a Unix socket, which needs no token.
    Unix(PathBuf),
    /// A host and port that are reached over TLS.
    Https(Address),
}

/// The reason why a string is not a valid address of a master's API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServerError {
    /// The address uses plain `http`, which the API does not support.
    #[error(
        "invalid master address {0:?}: the API requires TLS; use https://HOST:{API_PORT} or \
         unix:///PATH"
    )]
    PlainHttp(String),
    /// The path of the Unix socket is relative.
    #[error(
        "invalid master address {0:?}: the socket's path must begin with '/'; use unix:///PATH"
    )]
    Relative(String),
    /// A path, query or fragment follows the host and port.
    #[error(
        "invalid master address {0:?}: nothing is allowed after the port; use \
         https://HOST:{API_PORT}"
    )]
    TrailingPath(String),
    /// The host or port is invalid.
    #[error(transparent)]
    Address(#[from] saltern_wire::io::AddressError),
}

impl FromStr for ServerAddress {
    type Err = ServerError;
    /// Parses `unix:///PATH`, `/PATH`, `https://HOST[:PORT]` or `HOST[:PORT]`.
    fn from_str(text: &str) -> Result<Self, ServerError> {
        let truncated = || text.chars().take(100).collect::<String>();
        if text.starts_with("http://") {
            return Err(ServerError::PlainHttp(truncated()));
        }

        if let Some(path) =
            text.strip_prefix("unix:").map(|rest| rest.strip_prefix("//").unwrap_or(rest))
        {
            return if path.starts_with('/') {
                Ok(Self::Unix(path.into()))
            } else {
                Err(ServerError::Relative(truncated()))
            };
        }

        if text.starts_with('/') {
            return Ok(Self::Unix(text.into()));
        }

        let host = text.strip_prefix("https://").unwrap_or(text);
        let host = host.strip_suffix('/').unwrap_or(host);
        if host.contains(['/', '?', '#']) {
            return Err(ServerError::TrailingPath(truncated()));
        }

        Ok(Self::Https(Address::parse(host, Some(API_PORT))?))
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Https(address) => write!(f, "https://{address}"),
        }
    }
}

/// An API token. Its `Debug` output hides the secret.
#[derive(Clone)]
pub struct Token(String);

impl Token {
    /// Creates a token from the text of a file or variable, trimming surrounding white space.
    /// Returns `None` if the text is empty or has characters other than visible ASCII, which an
    /// HTTP header could not carry.
    pub fn new(text: &str) -> Option<Self> {
        let text = text.trim();
        let fits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        fits.then(|| Self(text.to_owned()))
    }

    /// Returns the value of the `authorization` header for the TLS session `binding`. It proves
    /// possession of the token without containing it.
    pub(super) fn header(&self, binding: &ChannelBinding) -> String {
        TokenProof::new(&self.0, binding).to_string()
    }

    /// Returns the value of the `authorization` header on a unix socket, which has no TLS session
    /// to bind a proof to.
    pub(super) fn bearer(&self) -> String {
        format!("Bearer {}", self.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// The address of a master's API, together with the credentials and trust settings for connecting
/// to it.
#[derive(Clone)]
pub enum Server {
    /// A Unix socket on this machine. The master identifies the caller by its Unix user.
    Unix(PathBuf),
    /// A Unix socket on this machine, used with a token or a CA that the operator specified.
    UnixWith {
        /// The path of the socket.
        path: PathBuf,
        /// The token that identifies the caller. If it is set, the Unix user of this process is
        /// ignored.
        token: Option<Token>,
        /// The fingerprints of the accepted cluster CAs. The master must have one of them, unless
        /// the list is empty.
        authorities: Vec<Fingerprint>,
    },
    /// A server that is reached over TLS.
    Https {
        /// The host and port.
        address: Address,
        /// The TLS configuration, which determines the trusted server certificates.
        tls: Arc<ClientConfig>,
        /// The token that identifies the caller.
        token: Option<Token>,
    },
}

impl Server {
    /// Returns the token under which requests go to this server, if there is one.
    pub fn token(&self) -> Option<&Token> {
        match self {
            Self::Unix(_) => None,
            Self::UnixWith { token, .. } | Self::Https { token, .. } => token.as_ref(),
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) | Self::UnixWith { path, .. } => {
                write!(f, "unix://{}", path.display())
            }
            Self::Https { address, .. } => write!(f, "https://{address}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_addresses_parse_in_all_supported_forms() {
        for (text, expect) in [
            ("unix:///run/saltern/master.sock", "unix:///run/saltern/master.sock"),
            ("unix:/run/x", "unix:///run/x"),
            ("/run/x", "unix:///run/x"),
            ("https://m1.example.org", "https://m1.example.org:4511"),
            ("https://m1.example.org:99/", "https://m1.example.org:99"),
            ("10.0.0.1", "https://10.0.0.1:4511"),
            ("[::1]:7", "https://[::1]:7"),
        ] {
            assert_eq!(
                text.parse::<ServerAddress>().map(|server| server.to_string()),
                Ok(expect.to_owned())
            );
        }

        for (text, part) in [
            ("http://m1", "TLS"),
            ("unix://run/x", "unix:///PATH"),
            ("https://m1/v1", "allowed after the port"),
            ("m1:notaport", "port"),
            ("", "host"),
        ] {
            let error = text.parse::<ServerAddress>().expect_err(text).to_string();
            assert!(error.contains(part), "{text:?}: {error}");
        }
    }

    #[test]
    fn tokens_fit_a_header_and_stay_hidden() {
        let token = Token::new(" abc-123\n").expect("a token");
        let binding = ChannelBinding([1; 32]);
        assert_eq!(token.header(&binding), TokenProof::new("abc-123", &binding).to_string());
        assert_eq!(format!("{token:?}"), "Token(…)");
        assert!(Token::new(" \n").is_none() && Token::new("two words").is_none());
    }
}
