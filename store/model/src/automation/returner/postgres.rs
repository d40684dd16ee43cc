//! The options of the returners `pgjsonb` and `postgres`, with Salt's names and defaults.

use super::OptionError;
use saltern_wire::{Map, Value};
use std::path::PathBuf;
use std::time::Duration;

/// Salt's default for the user, the password and the database.
const SALT: &str = "salt";

/// The default of `connect_timeout`, in seconds.
const CONNECT_SECONDS: u16 = 10;

/// The maximum of `connect_timeout`, in seconds. A whole attempt to write has a minute.
const CONNECT_SECONDS_MAX: u16 = 50;

/// The names of the options, except for the password, whose name differs between the modules.
const OPTIONS: [&str; 10] = [
    "host",
    "port",
    "db",
    "user",
    "connect_timeout",
    "sslmode",
    "sslrootcert",
    "sslcrl",
    "sslcert",
    "sslkey",
];

/// The type of the columns that hold JSON. It is the difference between the two modules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Columns {
    /// The `jsonb` columns of `pgjsonb`.
    Jsonb,
    /// The `text` columns of `postgres`.
    Text,
}

impl Columns {
    /// Returns the columns of the returner module `module`, or `None` for any other module.
    pub fn of_module(module: &str) -> Option<Self> {
        match module {
            "pgjsonb" => Some(Self::Jsonb),
            "postgres" => Some(Self::Text),
            _ => None,
        }
    }

    /// Returns the name of the option that holds the password.
    pub fn password_option(self) -> &'static str {
        match self {
            Self::Jsonb => "pass",
            Self::Text => "passwd",
        }
    }
}

/// The protection of the connection, with the meanings that PostgreSQL's own client gives them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    /// The connection is not encrypted.
    Disable,
    /// The connection is encrypted if the server offers that.
    Prefer,
    /// The connection must be encrypted.
    Require,
    /// A trusted authority must also have issued the server's certificate.
    VerifyCa,
    /// The certificate must also be for the host's name.
    VerifyFull,
}

/// The validated options of a PostgreSQL returner. It has no `Debug`, because it holds a password.
#[derive(Clone)]
pub struct Options {
    /// The host names, addresses or socket directories. The first that accepts writes is used.
    pub hosts: Vec<String>,
    /// The TCP port.
    pub port: u16,
    /// The name of the database.
    pub database: String,
    /// The name of the database user.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// The time within which a connection to one host must be established.
    pub connect_timeout: Duration,
    /// The protection of the connection.
    pub ssl_mode: SslMode,
    /// The PEM file of the trusted authorities. If it is set, the server's certificate is checked.
    pub root_certificates: Option<PathBuf>,
    /// The PEM file of the lists of revoked certificates.
    pub revocation_lists: Option<PathBuf>,
    /// The PEM files of the client's certificate and of its key.
    pub client_identity: Option<(PathBuf, PathBuf)>,
}

impl Options {
    /// Parses `options`, in which the secrets have been replaced by their values.
    ///
    /// Fails with a message that names the first unknown or invalid option.
    pub fn parse(columns: Columns, options: &Map) -> Result<Self, OptionError> {
        let password = columns.password_option();
        let is_known = |name: &str| name == password || OPTIONS.contains(&name);
        if let Some(name) = options.keys().find(|name| !is_known(name)) {
            let known = format!("{} or {password}", OPTIONS.join(", "));
            return Err(OptionError::Unknown { name: name.clone(), known });
        }

        let hosts = text(options, "host")?.unwrap_or("localhost").split(',');
        let seconds = number(options, "connect_timeout", CONNECT_SECONDS_MAX)?;
        let parsed = Self {
            hosts: hosts.map(|host| host.trim().to_owned()).collect(),
            port: number(options, "port", u16::MAX)?.unwrap_or(5432),
            database: text(options, "db")?.unwrap_or(SALT).to_owned(),
            user: text(options, "user")?.unwrap_or(SALT).to_owned(),
            password: text(options, password)?.unwrap_or(SALT).to_owned(),
            connect_timeout: Duration::from_secs(seconds.unwrap_or(CONNECT_SECONDS).into()),
            ssl_mode: ssl_mode(text(options, "sslmode")?)?,
            root_certificates: path(options, "sslrootcert")?,
            revocation_lists: path(options, "sslcrl")?,
            client_identity: match (path(options, "sslcert")?, path(options, "sslkey")?) {
                (Some(certificate), Some(key)) => Some((certificate, key)),
                (None, None) => None,
                _ => {
                    return Err(OptionError::Conflict(
                        "sslcert and sslkey belong together; set both, or neither",
                    ));
                }
            },
        };
        parsed.check_tls()?;
        Ok(parsed)
    }

    fn check_tls(&self) -> Result<(), OptionError> {
        let verifies = matches!(self.ssl_mode, SslMode::VerifyCa | SslMode::VerifyFull);
        if (verifies || self.revocation_lists.is_some()) && self.root_certificates.is_none() {
            return Err(OptionError::Conflict(
                "the server's certificate is to be verified, but no authority is trusted; \
                 set sslrootcert to a PEM file with the authority's certificate",
            ));
        }

        let has_files = self.root_certificates.is_some() || self.client_identity.is_some();
        if has_files && self.ssl_mode == SslMode::Disable {
            return Err(OptionError::Conflict(
                "sslmode is disable, so the TLS files would not be used; remove those \
                 options, or set sslmode to verify-full",
            ));
        }
        Ok(())
    }
}

/// Returns the option `name`, unless it is missing, null or empty.
pub(super) fn given<'a>(options: &'a Map, name: &str) -> Option<&'a Value> {
    options.get(name).filter(|value| !value.is_null() && value.as_str() != Some(""))
}

pub(super) fn text<'a>(options: &'a Map, name: &str) -> Result<Option<&'a str>, OptionError> {
    let wrong =
        || OptionError::Invalid(format!("the option {name} must be text; put its value in quotes"));
    given(options, name).map(|value| value.as_str().ok_or_else(wrong)).transpose()
}

/// Returns the option `name`, which is a number from 1 to `max`, or the text of such a number.
pub(super) fn number(options: &Map, name: &str, max: u16) -> Result<Option<u16>, OptionError> {
    let Some(value) = given(options, name) else { return Ok(None) };
    let digits = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match digits.parse::<u16>() {
        Ok(number) if (1..=max).contains(&number) => Ok(Some(number)),
        _ => Err(OptionError::Invalid(format!(
            "invalid {name} {digits:.80}; specify a whole number from 1 to {max}"
        ))),
    }
}

pub(super) fn path(options: &Map, name: &str) -> Result<Option<PathBuf>, OptionError> {
    match text(options, name)? {
        Some(path) if !path.starts_with('/') => Err(OptionError::Invalid(format!(
            "{name} {path:?} is not an absolute path; specify where the file is on every master"
        ))),
        path => Ok(path.map(PathBuf::from)),
    }
}

fn ssl_mode(text: Option<&str>) -> Result<SslMode, OptionError> {
    match text {
        Some("disable") => Ok(SslMode::Disable),
        Some("prefer") | None => Ok(SslMode::Prefer),
        Some("require") => Ok(SslMode::Require),
        Some("verify-ca") => Ok(SslMode::VerifyCa),
        Some("verify-full") => Ok(SslMode::VerifyFull),
        Some(other) => Err(OptionError::Invalid(format!(
            "invalid sslmode {other:?}; use disable, prefer, require, verify-ca or verify-full"
        ))),
    }
}
