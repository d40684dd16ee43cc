//! Runs a script as root on a host, through `ssh`.
//!
//! No operator can answer a prompt here, so a login needs a key without a passphrase, and the
//! host's key has to be known. The script travels on standard input.

use crate::driver::DriverError;
use crate::settings::{ConfigError, Key, Settings};
use saltern_modules::HostMut;
use saltern_modules::process::Program;
use saltern_wire::MinionId;
use saltern_wire::io::Address;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The keys of a login. `password` is listed so that it is refused, instead of being ignored.
pub(super) const KEYS: &[Key] = &[
    Key::map("ssh_host"),
    Key::map("ssh_port"),
    Key::map("ssh_username"),
    Key::map("password").secret(),
    Key::profile("key_filename"),
    Key::profile("known_hosts_file"),
    Key::profile("ssh_options"),
    Key::profile("sudo"),
];

/// The options that a profile cannot change, each with the value `yes`.
const FIXED_OPTIONS: [&str; 2] = ["StrictHostKeyChecking", "BatchMode"];

/// The options that apply unless `ssh_options` says otherwise. The host gets no access to the cloud
/// minion, and a dead link ends `ssh` after a minute.
const DEFAULT_OPTIONS: [&str; 7] = [
    "LogLevel=ERROR",
    "RemoteCommand=none",
    "ForwardAgent=no",
    "ForwardX11=no",
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
];

/// The time that a script may take. An installation tries to download for ten minutes.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The exit code of `ssh` for its own failures. Any other code comes from the script.
const SSH_FAILED: i32 = 255;

/// The maximum number of characters of a host's message that an error quotes.
const QUOTE_CHARS_MAX: usize = 400;

/// The way to log in to one host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The host's name or address. `None` stands for the name of the machine.
    host: Option<String>,
    port: u16,
    user: String,
    key_file: Option<String>,
    /// The values for `ssh -o`.
    options: Vec<String>,
    sudo: bool,
}

impl Login {
    /// Reads the login from the settings of a machine. Fails if a value is invalid or unsafe.
    pub(super) fn parse(machine: &Settings) -> Result<Self, ConfigError> {
        if machine.value("password").is_some() {
            return Err(machine.error(
                "password",
                "saltify does not log in with a password; set key_filename, or use `saltern minion \
                 install`",
            ));
        }

        let mut options = machine.strings("ssh_options")?;
        for fixed in FIXED_OPTIONS {
            let name = fixed.to_lowercase();
            if options.iter().any(|option| option.trim().to_lowercase().starts_with(&name)) {
                let problem = format!("{fixed} is always on; remove this option");
                return Err(machine.error("ssh_options", problem));
            }
        }
        if let Some(file) = machine.get::<String>("known_hosts_file")? {
            let only_this_file =
                [format!("UserKnownHostsFile={file:?}"), "GlobalKnownHostsFile=none".into()];
            options.splice(..0, only_this_file);
        }

        let user = word(machine, "ssh_username", "._-@")?.unwrap_or_else(|| "root".into());
        Ok(Self {
            host: word(machine, "ssh_host", "._-:")?,
            port: machine.get("ssh_port")?.unwrap_or(22),
            sudo: machine.get("sudo")?.unwrap_or(user != "root"),
            user,
            key_file: machine.get("key_filename")?,
            options,
        })
    }

    /// Returns `HOST:PORT` for the machine `name`.
    pub(super) fn address(&self, name: &MinionId) -> String {
        Address::new(self.host_of(name), self.port).to_string()
    }

    /// Runs `script` on the host of the machine `name`. Fails with the last message of `ssh` or of
    /// the script.
    pub(super) fn run(
        &self,
        host: &HostMut,
        name: &MinionId,
        script: String,
    ) -> Result<(), DriverError> {
        let output = host.run(&self.program(name).stdin(script).timeout(Some(SCRIPT_TIMEOUT)))?;
        let address = self.address(name);
        if output.timed_out {
            return Err(DriverError::Unknown(format!("{address}: the script did not end in time")));
        }
        if output.retcode == 0 {
            return Ok(());
        }

        let fallback = format!("ssh exited with {}", output.retcode);
        let line = output.stderr.trim().lines().last().unwrap_or(&fallback).trim_end_matches('.');
        let printable = line.chars().filter(|character| !character.is_control());
        let cause: String = printable.take(QUOTE_CHARS_MAX).collect();
        let message = format!("{address}: {cause}");

        Err(if output.retcode != SSH_FAILED || cause.starts_with("command-line") {
            DriverError::Refused(message)
        } else if cause.contains("Host key verification failed") {
            DriverError::Refused(format!(
                "the host key of {address} is unknown or has changed; verify it, and put it into \
                 the known_hosts_file on the cloud minion"
            ))
        } else if cause.contains("Permission denied (") {
            DriverError::Refused(format!("{message}; check ssh_username and key_filename"))
        } else if cause.starts_with("ssh: ") {
            DriverError::Unavailable(message)
        } else {
            DriverError::Unknown(message)
        })
    }

    fn host_of<'a>(&'a self, name: &'a MinionId) -> &'a str {
        self.host.as_deref().unwrap_or(name.as_str())
    }

    /// Returns the `ssh` command whose remote shell reads standard input.
    fn program(&self, name: &MinionId) -> Program {
        let mut ssh =
            Program::new("ssh").args(["-T", "-l", &self.user, "-p", &self.port.to_string()]);

        // The first value of an option wins.
        ssh = ssh.args(FIXED_OPTIONS.map(|option| format!("-o{option}=yes")));
        for option in self.options.iter().map(String::as_str).chain(DEFAULT_OPTIONS) {
            ssh = ssh.args(["-o", option]);
        }
        if let Some(key) = &self.key_file {
            ssh = ssh.args(["-i", key, "-oIdentitiesOnly=yes"]);
        }

        ssh.args(["--", self.host_of(name), if self.sudo { "sudo -n sh -s" } else { "sh -s" }])
    }
}

/// Returns the value of `key`, which may contain letters, digits and `punctuation`. A map can set
/// it, and `ssh` passes it to the shell of a `ProxyCommand`.
fn word(machine: &Settings, key: &str, punctuation: &str) -> Result<Option<String>, ConfigError> {
    let Some(word) = machine.get::<String>(key)? else { return Ok(None) };

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if word.is_empty() || word.starts_with('-') || !word.chars().all(is_allowed) {
        let problem = format!(
            "invalid value {word:?}; use only letters, digits and `{punctuation}`, and do not \
             begin with a dash"
        );
        return Err(machine.error(key, problem));
    }
    Ok(Some(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::settings;
    use serde_json::json;

    #[test]
    fn an_unsafe_login_is_refused() {
        for (keys, expected) in [
            (json!({"ssh_host": "-oProxyCommand"}), "ssh_host: invalid value"),
            (json!({"ssh_username": "$(id)"}), "ssh_username: invalid value"),
            (json!({"ssh_options": [" stricthostkeychecking no"]}), "is always on"),
            (json!({"password": "x"}), "set key_filename"),
        ] {
            let error = Login::parse(&settings(keys)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
