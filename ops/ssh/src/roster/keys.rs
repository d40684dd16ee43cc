//! The keys of a roster entry: which values are valid, and what they set in a [`Host`].

use super::{Entry, Host, HostKeys, Password, RosterError, Setting};
use saltern_config_loader::salt::is_true;
use saltern_wire::{Map, Value};
use std::time::Duration;

/// The longest `timeout`, in seconds. It only keeps the arithmetic of deadlines from overflowing.
const TIMEOUT_SECONDS_MAX: u64 = 86_400;

/// The keys that Salt has and Saltern lacks, each with the alternative. They are accepted if they
/// are off or empty.
const UNSUPPORTED: [(&str, &str); 3] = [
    ("winrm", "only Linux hosts are supported"),
    ("remote_port_forwards", "put `RemoteForward=PORT HOST:PORT` into `ssh_options`"),
    ("relenv", "the host needs no Python, so remove the key"),
];

/// A host to which settings are applied one by one. A later setting overrides an earlier one.
pub(super) struct HostBuilder {
    host: Host,
    keepalive: bool,
    keepalive_interval_seconds: Option<u64>,
    keepalive_count_max: Option<u64>,
}

impl HostBuilder {
    /// Starts with the settings of `host`.
    pub(super) fn new(host: Host) -> Self {
        Self { host, keepalive: true, keepalive_interval_seconds: None, keepalive_count_max: None }
    }

    /// Applies one setting. Fails if its key is unsupported or its value is invalid. The error
    /// does not quote the value if `may_be_secret` is set.
    pub(super) fn apply(
        &mut self,
        setting: &Setting,
        may_be_secret: bool,
    ) -> Result<(), RosterError> {
        self.set(setting).map_err(|mut problem| {
            if may_be_secret && let Some(text) = setting.value.as_str() {
                problem = problem.replace(&format!(" {text:?}"), "");
                problem = problem.replace(&format!(" {}", setting.value), "");
            }
            RosterError::Invalid { origin: setting.origin.clone(), problem }
        })
    }

    /// Returns the host that `entry` describes. Fails if its settings contradict each other.
    pub(super) fn finish(self, entry: &Entry) -> Result<Host, RosterError> {
        let mut host = self.host;

        // An entry without `host` has its id as the address, and an id may begin with a dash.
        check_word("host", &host.host)
            .map_err(|problem| RosterError::Invalid { origin: entry.origin.clone(), problem })?;

        // A default `sudo_user` is meant for those hosts that use sudo.
        if !host.sudo
            && host.sudo_user.take().is_some()
            && let Some(own) = entry.settings.iter().find(|setting| setting.key == "sudo_user")
        {
            let problem = "`sudo_user` has no effect without sudo; add `sudo: True`".into();
            return Err(RosterError::Invalid { origin: own.origin.clone(), problem });
        }

        // A changed host key is never accepted. An option that turns the check off has the effect
        // of `-i`, which accepts only new keys.
        let is_off = |value: &str| matches!(value, "no" | "off" | "false");
        if first_host_key_checking(&host).as_deref().is_some_and(is_off) {
            host.host_keys = HostKeys::AcceptNew;
        }
        for option in &mut host.ssh_options {
            if host_key_checking(option).as_deref().is_some_and(is_off) {
                *option = "StrictHostKeyChecking=accept-new".into();
            }
        }

        let interval = if self.keepalive { self.keepalive_interval_seconds } else { Some(0) };
        host.ssh_options.extend(interval.map(|seconds| format!("ServerAliveInterval={seconds}")));
        let count = self.keepalive_count_max;
        host.ssh_options.extend(count.map(|count| format!("ServerAliveCountMax={count}")));
        Ok(host)
    }

    fn set(&mut self, setting: &Setting) -> Result<(), String> {
        let key = setting.key.as_str();
        let value = &setting.value;
        let host = &mut self.host;
        match key {
            "host" => host.host = word(key, value)?.unwrap_or_else(|| host.id.to_string()),
            "user" => host.user = word(key, value)?,
            "port" if value.is_null() => host.port = None,
            "port" => host.port = u16::try_from(number(key, value, 1, u16::MAX.into())?).ok(),
            "priv" => {
                // With this word, Salt leaves the choice of the key to `ssh` and its agent.
                let path = text(key, value)?.filter(|path| path != "agent-forwarding");
                host.priv_key = path.map(Into::into);
            }
            "passwd" => host.passwd = text(key, value)?.map(Password::new),
            "priv_passwd" => host.priv_passwd = text(key, value)?.map(Password::new),
            "sudo" => host.sudo = boolean(key, value)?,
            "sudo_user" => host.sudo_user = word(key, value)?,
            "tty" => host.tty = boolean(key, value)?,
            "disable_wipe" => host.disable_wipe = boolean(key, value)?,
            "timeout" => {
                host.timeout = Duration::from_secs(number(key, value, 1, TIMEOUT_SECONDS_MAX)?);
            }
            "identities_only" => host.identities_only = boolean(key, value)?,
            "ssh_options" => {
                // `ssh` takes the first value of an option.
                let mut options = ssh_options(value)?;
                options.append(&mut host.ssh_options);
                host.ssh_options = options;
            }
            "thin_dir" => host.thin_dir = directory(key, value)?,
            "minion_opts" => host.minion_opts = mapping(key, value)?,
            "grains" => host.grains = mapping(key, value)?,
            "mine_functions" => host.mine_functions = value.clone(),
            "ssh_pre_flight" => host.pre_flight = optional_text(key, value)?.map(Into::into),
            "ssh_pre_flight_args" => host.pre_flight_args = arguments(key, value)?,
            "ssh_pre_hook" => host.pre_hook = shell_command(key, value)?,
            "set_path" => host.set_path = optional_text(key, value)?,
            "cmd_umask" => host.cmd_umask = umask(key, value)?,
            "keepalive" => self.keepalive = boolean(key, value)?,
            "keepalive_interval" => {
                self.keepalive_interval_seconds = Some(number(key, value, 0, TIMEOUT_SECONDS_MAX)?);
            }
            "keepalive_count_max" => {
                self.keepalive_count_max = Some(number(key, value, 0, u16::MAX.into())?);
            }
            _ => host.warnings.extend(check_other_key(setting)?),
        }
        Ok(())
    }
}

/// Returns whether a login to `host` accepts a key that `known_hosts` lacks.
pub(super) fn accepts_new_keys(host: &Host) -> bool {
    host.host_keys == HostKeys::AcceptNew
        || first_host_key_checking(host).as_deref() == Some("accept-new")
}

/// Returns the value of `StrictHostKeyChecking` that `ssh` takes from the options of `host`, or
/// `None` if no option sets it.
fn first_host_key_checking(host: &Host) -> Option<String> {
    host.ssh_options.iter().map(String::as_str).find_map(host_key_checking)
}

/// Returns the value of `option` in lower case, if it is `StrictHostKeyChecking`.
fn host_key_checking(option: &str) -> Option<String> {
    let option = option.to_ascii_lowercase();
    let mut words = option.split([' ', '\t', '=', '"', '\'']).filter(|word| !word.is_empty());
    words.next().filter(|name| *name == "stricthostkeychecking")?;
    words.next().map(str::to_owned)
}

/// Checks a key that sets nothing. Returns a warning if Salt ignores the key too, and `None` if the
/// key asks for nothing. Fails if Salt would obey it.
fn check_other_key(setting: &Setting) -> Result<Option<String>, String> {
    let Setting { origin, key, value } = setting;
    if let Some((name, _value)) = key.split_once(':') {
        return Err(format!("the roster key {name:?} lacks a space after its colon; add one"));
    }

    match UNSUPPORTED.iter().find(|(name, _)| *name == key.as_str()) {
        Some(_) if !is_true(value) => Ok(None),
        Some((_, instead)) => Err(format!("the roster key `{key}` is not supported; {instead}")),
        None => Ok(Some(format!(
            "{origin}: the unknown roster key {key:?} is ignored; check its spelling, or put your \
             own data under `grains`"
        ))),
    }
}

/// Checks that neither `ssh` nor a shell can mistake a host or a user for something else.
///
/// The configuration of `ssh` may put both into a `ProxyCommand`, which a shell runs.
pub(super) fn check_word(key: &str, word: &str) -> Result<(), String> {
    // An IPv6 address has more colons. The word is not quoted, because YAML also reads a line
    // `passwd:SECRET` as an address.
    if key == "host" && word.matches(':').count() == 1 {
        return Err("a host cannot have a port; write `port: NUMBER` in the roster, or pass \
                    --ssh-option Port=NUMBER"
            .into());
    }

    let punctuation = if key == "host" { "._-:%" } else { "._-@+" };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if word.is_empty() || word.starts_with('-') || !word.chars().all(is_allowed) {
        return Err(format!(
            "invalid {key} {word:?}; use only letters, digits and `{punctuation}`, and do not \
             begin with a dash"
        ));
    }
    Ok(())
}

/// Returns a host or a user, or `None` if the value is null or empty.
fn word(key: &str, value: &Value) -> Result<Option<String>, String> {
    let Some(word) = text(key, value)? else { return Ok(None) };
    check_word(key, &word)?;
    Ok(Some(word))
}

/// Returns one line of text, or `None` if the value is null or empty. An error does not quote the
/// value, because it may be a password.
fn text(key: &str, value: &Value) -> Result<Option<String>, String> {
    let text = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.clone(),
        Value::Number(number) if !number.is_f64() => number.to_string(),
        Value::Number(_) | Value::Bool(_) | Value::Array(_) | Value::Object(_) => {
            return Err(format!("`{key}` must be text; put its value in quotes"));
        }
    };

    if text.chars().any(char::is_control) {
        return Err(format!("`{key}` contains a control character; write it on one line"));
    }
    if text.starts_with("sdb://") {
        return Err(format!(
            "`sdb://` values are not looked up; write the value of `{key}` itself"
        ));
    }
    Ok(Some(text).filter(|text| !text.is_empty()))
}

/// Returns one line of text, or `None` if the value is off or empty.
fn optional_text(key: &str, value: &Value) -> Result<Option<String>, String> {
    if is_true(value) { text(key, value) } else { Ok(None) }
}

/// Returns a text that may have several lines, or `None` if the value is off or empty.
fn shell_command(key: &str, value: &Value) -> Result<Option<String>, String> {
    match value.as_str() {
        Some(lines) if lines.contains('\n') && !lines.contains('\0') => Ok(Some(lines.into())),
        _ => optional_text(key, value),
    }
}

/// Returns the items of a list, or the words into which a shell splits a text.
fn arguments(key: &str, value: &Value) -> Result<Vec<String>, String> {
    if let Some(items) = value.as_array() {
        return items.iter().map(|item| text(key, item).map(Option::unwrap_or_default)).collect();
    }

    let line = optional_text(key, value)?.unwrap_or_default();
    shlex::split(&line).ok_or_else(|| format!("`{key}` has an unclosed quote; write a list"))
}

/// Returns a umask, or `None` if the value is null. As in Salt, the digits of a number are decimal,
/// so that `18` stands for `0o022`.
fn umask(key: &str, value: &Value) -> Result<Option<u32>, String> {
    if value.is_null() {
        return Ok(None);
    }
    Ok(u32::try_from(number(key, value, 0, 0o777)?).ok())
}

fn directory(key: &str, value: &Value) -> Result<Option<String>, String> {
    match text(key, value)? {
        Some(path) if !path.starts_with('/') => {
            Err(format!("invalid {key} {path:?}; write an absolute path"))
        }
        path => Ok(path),
    }
}

/// Returns a whole number from `min` to `max`. As in Salt, it may be written in quotes.
fn number(key: &str, value: &Value, min: u64, max: u64) -> Result<u64, String> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    number
        .filter(|number| (min..=max).contains(number))
        .ok_or_else(|| format!("invalid {key} {value}; write a whole number from {min} to {max}"))
}

fn boolean(key: &str, value: &Value) -> Result<bool, String> {
    value.as_bool().ok_or_else(|| format!("invalid {key} {value}; write True or False"))
}

fn mapping(key: &str, value: &Value) -> Result<Map, String> {
    match value.as_object() {
        Some(map) => Ok(map.clone()),
        None if value.is_null() => Ok(Map::new()),
        None => Err(format!("`{key}` must be a mapping; write one `KEY: VALUE` on each line")),
    }
}

/// Returns the values for `ssh -o`. Fails unless `value` is a text or a list of texts.
pub(super) fn ssh_options(value: &Value) -> Result<Vec<String>, String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);

    let mut options = Vec::new();
    for item in items {
        let Some(option) = text("ssh_options", item)? else { continue };

        // Salt passes an option through a shell, so rosters have `ProxyCommand="ssh -W %h:%p a"`.
        let words = shlex::split(&option).and_then(|words| <[String; 1]>::try_from(words).ok());
        options.push(words.map_or(option, |[word]| word));
    }
    Ok(options)
}
