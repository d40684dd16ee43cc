//! The options of the returners `http`, `rawfile_json` and `syslog`, which store no position.
//!
//! Each `parse` takes options in which the secrets have been replaced by their values. It fails
//! with a message that names the first unknown or invalid option.

use super::postgres::{given, number, path, text};
use super::{OptionError, Returner, SECRET_KEY, secret_name};
use crate::http_request::{is_http_url_without_login, is_sendable_header};
use saltern_wire::{Map, Value};
use std::path::PathBuf;
use std::time::Duration;

/// The module that posts batches to a URL.
pub const HTTP: &str = "http";

/// The module that appends lines of JSON to a file.
pub const FILE: &str = "rawfile_json";

/// The module that sends messages to the host's syslog daemon.
pub const SYSLOG: &str = "syslog";

/// The default of the file returner's `filename`.
pub const FILE_DEFAULT: &str = "/var/log/saltern/events";

/// The default of the syslog returner's `socket`.
const SOCKET_DEFAULT: &str = "/dev/log";

/// Salt's modules that write only to a Salt master's own cache or terminal, or to other returners.
/// They would report success without storing anything.
const WITHOUT_DESTINATION: [&str; 4] = ["local", "local_cache", "salt_cache", "multi_returner"];

/// The default of the HTTP returner's `timeout`, in seconds.
const TIMEOUT_SECONDS: u16 = 30;

/// The maximum of that `timeout`, in seconds. A whole attempt to write has a minute.
const TIMEOUT_SECONDS_MAX: u16 = 50;

/// The maximum length of a syslog tag, in bytes (RFC 3164).
const TAG_BYTES_MAX: usize = 32;

/// The syslog levels, in the order of their numbers.
const LEVELS: [&str; 8] = ["EMERG", "ALERT", "CRIT", "ERR", "WARNING", "NOTICE", "INFO", "DEBUG"];

/// The syslog facilities, in the order of their numbers. The empty names are not in use.
const FACILITIES: [&str; 24] = [
    "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV",
    "FTP", "", "", "", "", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4", "LOCAL5", "LOCAL6",
    "LOCAL7",
];

/// The validated options of an HTTP returner. It has no `Debug`, because it holds passwords.
#[derive(Clone)]
pub struct HttpOptions {
    /// The URL to which batches are posted.
    pub url: String,
    /// The further headers of each request, as names and values.
    pub headers: Vec<(String, String)>,
    /// The user name and the password for basic authentication.
    pub login: Option<(String, String)>,
    /// Whether the server's certificate is checked.
    pub verifies: bool,
    /// The PEM file of the trusted authorities, or `None` for those of the system.
    pub authorities: Option<PathBuf>,
    /// The time within which the server must respond.
    pub timeout: Duration,
}

/// The validated options of a file returner.
#[derive(Debug, Clone)]
pub struct FileOptions {
    /// The file to which lines are appended, on whichever master leads.
    pub path: PathBuf,
}

/// The validated options of a syslog returner.
#[derive(Debug, Clone)]
pub struct SyslogOptions {
    /// The datagram socket of the syslog daemon.
    pub socket: PathBuf,
    /// The number that combines the facility and the level.
    pub priority: usize,
    /// The name under which messages are logged.
    pub tag: String,
    /// Whether the master's process id follows the tag (`LOG_PID`).
    pub has_pid: bool,
}

impl HttpOptions {
    /// Parses the options of the module [`HTTP`].
    pub fn parse(options: &Map) -> Result<Self, OptionError> {
        let known = [
            "url",
            "headers",
            "token",
            "username",
            "password",
            "verify_ssl",
            "ca_bundle",
            "timeout",
        ];
        check_names(options, &known)?;

        // A password in the URL would be stored unencrypted.
        let url = text(options, "url")?.unwrap_or_default();
        if !is_http_url_without_login(url) {
            return Err(OptionError::Invalid(
                "the option url must begin with https:// or http://, and have no spaces; \
                 put a login into username and password"
                    .into(),
            ));
        }

        let login = match (text(options, "username")?, text(options, "password")?) {
            (Some(user), Some(password)) => Some((user.to_owned(), password.to_owned())),
            (None, None) => None,
            _ => {
                return Err(OptionError::Conflict(
                    "username and password belong together; set both, or neither",
                ));
            }
        };
        let verifies = given(options, "verify_ssl").map_or(Some(true), Value::as_bool);
        let verifies = verifies.ok_or_else(|| {
            OptionError::Invalid("the option verify_ssl is invalid; specify true or false".into())
        })?;
        let seconds = number(options, "timeout", TIMEOUT_SECONDS_MAX)?.unwrap_or(TIMEOUT_SECONDS);
        let parsed = Self {
            url: url.to_owned(),
            headers: headers(options)?,
            login,
            verifies,
            authorities: path(options, "ca_bundle")?,
            timeout: Duration::from_secs(seconds.into()),
        };

        let is_authorization =
            |(name, _): &&(String, String)| name.eq_ignore_ascii_case("authorization");
        let logins = parsed.headers.iter().filter(is_authorization).count();
        if logins + usize::from(parsed.login.is_some()) > 1 {
            return Err(OptionError::Conflict(
                "there are several ways to log in; keep only one of token, username and \
                 the header Authorization",
            ));
        }
        if parsed.authorities.is_some() && !parsed.verifies {
            return Err(OptionError::Conflict(
                "verify_ssl is false, so ca_bundle would not be used; remove one",
            ));
        }
        Ok(parsed)
    }
}

/// Returns the headers that the options `headers` and `token` set.
fn headers(options: &Map) -> Result<Vec<(String, String)>, OptionError> {
    let invalid = || {
        let problem = "the option headers or token is invalid; map each header's name to one line \
                       of text, and leave out Host, Content-Length and Transfer-Encoding";
        OptionError::Invalid(problem.into())
    };

    let mut headers = Vec::new();
    if let Some(listed) = given(options, "headers") {
        for (name, value) in listed.as_object().ok_or_else(invalid)? {
            headers.push((name.clone(), value.as_str().ok_or_else(invalid)?.to_owned()));
        }
    }
    if let Some(token) = text(options, "token")? {
        headers.push(("Authorization".into(), format!("Bearer {token}")));
    }

    let are_valid = headers.iter().all(|(name, value)| is_sendable_header(name, value));
    if are_valid { Ok(headers) } else { Err(invalid()) }
}

impl FileOptions {
    /// Parses the options of the module [`FILE`].
    pub fn parse(options: &Map) -> Result<Self, OptionError> {
        check_names(options, &["filename"])?;
        Ok(Self { path: path(options, "filename")?.unwrap_or(FILE_DEFAULT.into()) })
    }
}

impl SyslogOptions {
    /// Parses the options of the module [`SYSLOG`].
    pub fn parse(options: &Map) -> Result<Self, OptionError> {
        check_names(options, &["level", "facility", "tag", "options", "socket"])?;
        let level = syslog_number(options, "level", &LEVELS, "LOG_INFO")?;
        let facility = syslog_number(options, "facility", &FACILITIES, "LOG_USER")?;

        let tag = text(options, "tag")?.unwrap_or("saltern-master");
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        if tag.len() > TAG_BYTES_MAX || !tag.bytes().all(is_plain) {
            return Err(OptionError::Invalid(format!(
                "invalid syslog tag {tag:.80}; use up to {TAG_BYTES_MAX} letters, digits, '-', \
                 '_', '.' or '/'"
            )));
        }

        let flags = given(options, "options")
            .map_or(Some(&[][..]), |flags| flags.as_array().map(Vec::as_slice));
        let flags = flags.filter(|flags| flags.iter().all(|flag| flag == "LOG_PID"));
        let flags = flags.ok_or_else(|| {
            OptionError::Invalid(
                "the only supported syslog option is LOG_PID; write [LOG_PID] or []".into(),
            )
        })?;

        Ok(Self {
            socket: path(options, "socket")?.unwrap_or(SOCKET_DEFAULT.into()),
            priority: facility * LEVELS.len() + level,
            tag: tag.to_owned(),
            has_pid: !flags.is_empty(),
        })
    }
}

/// Returns the number of the syslog constant in the option `name`, such as 6 for `LOG_INFO`.
fn syslog_number(
    options: &Map,
    name: &str,
    constants: &[&str],
    default: &str,
) -> Result<usize, OptionError> {
    let constant = text(options, name)?.unwrap_or(default);
    let suffix = constant.strip_prefix("LOG_").filter(|suffix| !suffix.is_empty());
    constants.iter().position(|known| Some(*known) == suffix).ok_or_else(|| {
        OptionError::Invalid(format!(
            "invalid syslog {name} {constant:.80}; use a name from syslog(3), such as {default}"
        ))
    })
}

fn check_names(options: &Map, known: &[&str]) -> Result<(), OptionError> {
    match options.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(OptionError::Unknown { name: name.clone(), known: known.join(", ") }),
        None => Ok(()),
    }
}

/// Checks that a returner with this `module` and these `options` writes only to the paths that a
/// master sets aside for returners. Any other path needs `pillar_host_access`, because an admin of
/// the API must not be able to change a master's files, such as its copy of the audit log.
pub fn check_paths(module: &str, options: &Map) -> Result<(), OptionError> {
    let is_set_aside =
        |path: &&str| path.strip_prefix(FILE_DEFAULT).is_some_and(|suffix| !suffix.contains('/'));
    let (foreign, remedy) = match module {
        FILE => (
            text(options, "filename")?.filter(|path| !is_set_aside(path)),
            format!("use a filename that begins with {FILE_DEFAULT}"),
        ),
        SYSLOG => (
            text(options, "socket")?.filter(|path| *path != SOCKET_DEFAULT),
            format!("use the socket {SOCKET_DEFAULT}"),
        ),
        _ => return Ok(()),
    };

    let Some(path) = foreign else { return Ok(()) };
    Err(OptionError::ForbiddenPath { path: path.into(), remedy })
}

/// Validates the options of `returner` if its module is one of these three, and refuses Salt's
/// modules that cannot work here. Only Python can check the options of any other module.
pub(super) fn check(returner: &Returner) -> Result<(), String> {
    let mut options = returner.options_with(&|_| SECRET_KEY.to_owned());
    match returner.module.as_str() {
        HTTP => {
            // The path of a webhook is its password, so the whole URL may be a secret.
            if returner.options.get("url").and_then(secret_name).is_some() {
                options.insert("url".into(), "https://example.com/".into());
            }
            HttpOptions::parse(&options).map(drop).map_err(|error| error.to_string())
        }
        FILE => FileOptions::parse(&options).map(drop).map_err(|error| error.to_string()),
        SYSLOG => SyslogOptions::parse(&options).map(drop).map_err(|error| error.to_string()),
        module if WITHOUT_DESTINATION.contains(&module) => Err(format!(
            "the module {module} would store nothing outside the cluster; name the returners that \
             write to your systems"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::automation::parse;
    use serde_json::json;

    #[test]
    fn only_the_paths_for_returners_need_no_access_to_the_host() {
        for (module, option, path, is_allowed) in [
            ("rawfile_json", "filename", "/var/log/saltern/events", true),
            ("rawfile_json", "filename", "/var/log/saltern/events-shop.json", true),
            ("rawfile_json", "filename", "/var/log/saltern/audit.log", false),
            ("rawfile_json", "filename", "/var/log/saltern/events/../audit.log", false),
            ("syslog", "socket", "/dev/log", true),
            ("syslog", "socket", "/run/systemd/notify", false),
        ] {
            let options = saltern_wire::Map::from_iter([(option.to_owned(), json!(path))]);
            assert_eq!(super::check_paths(module, &options).is_ok(), is_allowed, "{path}");
        }
    }

    #[test]
    fn a_url_and_a_token_may_be_secrets() {
        let options = json!({"url": {"secret": "hook"}, "token": {"secret": "key"}});
        parse(&json!({"returner.http": options})).expect("valid");
    }

    #[test]
    fn invalid_options_are_refused_at_the_push() {
        let secret = json!({"secret": "key"});
        for (module, mut options, expected) in [
            ("http", json!({"url": "https:///ci:secret@host"}), "put a login into username"),
            ("http", json!({"url": null}), "the option url must begin with https://"),
            ("http", json!({"url": "http://me:pw@a/"}), "put a login into username and password"),
            ("http", json!({"method": "PUT"}), "\"method\" is unknown; use url, headers"),
            ("http", json!({"username": "me"}), "username and password belong together"),
            ("http", json!({"verify_ssl": "no"}), "the option verify_ssl is invalid"),
            (
                "http",
                json!({"verify_ssl": false, "ca_bundle": "/a"}),
                "ca_bundle would not be used",
            ),
            ("http", json!({"headers": {"Host": "a"}}), "the option headers or token is invalid"),
            (
                "http",
                json!({"token": secret, "username": "me", "password": secret}),
                "there are several ways to log in",
            ),
            ("rawfile_json", json!({"filename": "events"}), "is not an absolute path"),
            ("syslog", json!({"level": "LOG_USER"}), "use a name from syslog(3), such as LOG_INFO"),
            ("syslog", json!({"facility": "LOG_"}), "invalid syslog facility"),
            ("syslog", json!({"tag": "a b"}), "invalid syslog tag a b"),
            ("syslog", json!({"options": ["LOG_CONS"]}), "the only supported syslog option is"),
            ("multi_returner", json!({}), "would store nothing outside the cluster"),
        ] {
            if module == "http" && options.get("url").is_none() {
                options["url"] = json!("http://a/");
            }

            let config = json!({"returner": {module: options}});
            let message = parse(&config).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
