//! Types of configuration values. They are validated during deserialization, so that an error can
//! name its line in the file.

use saltern_wire::io::{Address, AddressError};
use saltern_wire::limits::NAME_BYTES_MAX;
use serde::{Deserialize, Deserializer};
use std::net::IpAddr;

/// Declares a newtype that is deserialized from a string through its `parse` method.
macro_rules! parsed {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name(pub $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
            }
        }
    };
}

parsed! {
    /// The name of a master, region or zone: 1 to 64 characters of `a-z 0-9 . _ -`.
    Name(String)
}

parsed! {
    /// An IP address to listen on.
    Interface(IpAddr)
}

parsed! {
    /// A host name or IP address without a port.
    Host(String)
}

parsed! {
    /// A host name or IP address with an optional port.
    HostAndPort((String, Option<u16>))
}

/// The reason why a name, a host or an address is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    /// A name is empty or too long, or has a character that is not allowed.
    #[error(
        "invalid name {shown:?}; use 1 to {NAME_BYTES_MAX} characters of a-z, 0-9, '.', '_' and \
         '-'"
    )]
    Name {
        /// The first 80 characters of the value.
        shown: String,
    },
    /// The address to listen on is not an IP address.
    #[error(
        "{shown:?} is not an IP address to listen on; use 0.0.0.0, :: or one of this machine's \
         addresses"
    )]
    Interface {
        /// The first 80 characters of the value.
        shown: String,
    },
    /// The host or the port is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The port is 0.
    #[error("invalid port 0 in {text:?}; use a port from 1 to 65535")]
    PortZero {
        /// The value.
        text: String,
    },
    /// A host has a port.
    #[error(
        "{text:?} must not include a port; write only the host, and set ports with keys such as \
         `ret_port`"
    )]
    UnexpectedPort {
        /// The value.
        text: String,
    },
}

impl HostAndPort {
    /// Parses `HOST` or `HOST:PORT`.
    ///
    /// Fails with a message for the operator if the host is invalid or the port is 0.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        if let Ok(Host(host)) = Host::parse(text) {
            return Ok(Self((host, None)));
        }

        let address = Address::parse(text, None)?;
        if address.port() == 0 {
            return Err(ValueError::PortZero { text: text.into() });
        }
        Ok(Self((address.host().into(), Some(address.port()))))
    }
}

impl Name {
    /// Parses the name of a master, region or zone.
    ///
    /// Fails with a message for the operator if `text` is empty, too long, or has other characters
    /// than `a-z 0-9 . _ -`.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
        if (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed) {
            return Ok(Self(text.into()));
        }

        let shown: String = text.chars().take(80).collect();
        Err(ValueError::Name { shown })
    }
}

impl Interface {
    /// Parses the address to listen on.
    ///
    /// Fails with a message for the operator if `text` is not an IP address.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let shown: String = text.chars().take(80).collect();
        let wrong = |_| ValueError::Interface { shown };
        text.parse().map(Self).map_err(wrong)
    }
}

impl Host {
    /// Parses a host name or IP address.
    ///
    /// Fails with a message for the operator if `text` is neither, or includes a port.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        if text.parse::<IpAddr>().is_ok() {
            return Ok(Self(text.into()));
        }

        let address = Address::parse(text, Some(0))?;
        if address.port() != 0 || text.contains(':') {
            return Err(ValueError::UnexpectedPort { text: text.into() });
        }
        Ok(Self(address.host().into()))
    }
}

/// A TCP port. Zero is refused, because the number is advertised to minions and other masters and
/// so cannot be left to the operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Port(pub u16);

impl<'de> Deserialize<'de> for Port {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = i64::deserialize(deserializer)?;
        match u16::try_from(number) {
            Ok(port) if port > 0 => Ok(Self(port)),
            Ok(_) | Err(_) => Err(serde::de::Error::custom(format!(
                "invalid port {number}; use a port from 1 to 65535"
            ))),
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Plain text for people.
    #[default]
    Text,
    /// One JSON object per line, for programs.
    Json,
}

/// The least severe level that is logged, with Salt's names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogLevel {
    /// Errors only.
    Error,
    /// Errors, and conditions that may lead to errors.
    Warning,
    /// Also events that are of interest to an operator.
    #[default]
    Info,
    /// Also details that are of interest to a developer.
    Debug,
    /// Everything.
    Trace,
}

impl LogLevel {
    /// Returns the `tracing` filter directive for this level.
    pub fn directive(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}
