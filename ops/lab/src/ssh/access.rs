//! The keys and the address with which a client logs in to a test host.

use crate::namespaces::tool;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// Everything that a client needs to log in to one host. Dropping it deletes the keys.
#[derive(Debug)]
pub struct SshAccess {
    /// The host's name, which is also its id in a roster and its alias in an SSH configuration.
    pub name: String,
    /// The address on which the server listens.
    pub address: SocketAddrV4,
    dir: TempDir,
}

impl SshAccess {
    /// Generates a key for the client and a key for the server at `address`.
    ///
    /// Fails if `ssh-keygen` is missing, or if the files cannot be written.
    pub fn generate(name: &str, address: SocketAddrV4) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("ssh-host").tempdir()?;
        let access = Self { name: name.to_owned(), address, dir };
        for key in [access.client_key(), access.host_key()] {
            let path = key.to_string_lossy();
            tool("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-C", "", "-f", &path], "")?;
        }

        // OpenSSH writes the port only if it is not the default.
        let pattern = match address.port() {
            22 => address.ip().to_string(),
            port => format!("[{}]:{port}", address.ip()),
        };
        let public_key = fs::read_to_string(access.host_key().with_extension("pub"))?;
        fs::write(access.known_hosts(), format!("{pattern} {public_key}"))?;
        Ok(access)
    }

    /// Returns the temporary directory that holds the keys.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the client's private key, which has no passphrase and is valid for every
    /// user. The public key has the extension `pub`.
    pub fn client_key(&self) -> PathBuf {
        self.dir().join("client_key")
    }

    /// Returns the path of the server's private key. The public key has the extension `pub`.
    pub fn host_key(&self) -> PathBuf {
        self.dir().join("host_key")
    }

    /// Returns the path of the client's file of known hosts, which lists this host's key. A test
    /// can empty or overwrite it.
    pub fn known_hosts(&self) -> PathBuf {
        self.dir().join("known_hosts")
    }

    /// Returns the options that keep `ssh` away from the files and the agent of the real user.
    pub fn ssh_options(&self) -> Vec<String> {
        vec![
            format!("UserKnownHostsFile={}", self.known_hosts().display()),
            "GlobalKnownHostsFile=/dev/null".to_owned(),
            "IdentityAgent=none".to_owned(),
        ]
    }

    /// Returns this host's entry of a flat roster, which logs in as root with the client's key.
    /// Entries can be concatenated.
    pub fn roster(&self) -> String {
        self.roster_with(&self.name, json!({}))
    }

    /// Returns a roster entry for this host with the id `id`. The members of the object `changes`
    /// add or replace keys, and `null` removes a key. Its `ssh_options` come before the default
    /// ones, and so take precedence.
    pub fn roster_with(&self, id: &str, changes: Value) -> String {
        let mut entry = json!({
            "host": self.address.ip().to_string(),
            "port": self.address.port(),
            "user": "root",
            "priv": self.client_key().to_string_lossy(),
        });
        if let Value::Object(changes) = changes {
            for (key, value) in changes {
                entry[key] = value;
            }
        }

        let mut options = entry["ssh_options"].as_array().cloned().unwrap_or_default();
        options.extend(self.ssh_options().into_iter().map(Value::from));
        entry["ssh_options"] = options.into();

        // JSON is valid YAML.
        let keys = entry.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let lines: Vec<String> = keys.map(|(key, value)| format!("  {key}: {value}\n")).collect();
        format!("{id}:\n{}", lines.concat())
    }

    /// Returns a `Host` block of an SSH configuration, which logs in as root. Further lines can be
    /// appended to it.
    pub fn ssh_config(&self) -> String {
        let mut lines = vec![
            format!("Host {}", self.name),
            format!("HostName {}", self.address.ip()),
            format!("Port {}", self.address.port()),
            "User root".to_owned(),
            format!("IdentityFile {}", self.client_key().display()),
        ];
        lines.extend(self.ssh_options().iter().map(|option| option.replacen('=', " ", 1)));
        lines.join("\n  ") + "\n"
    }

    /// Returns the entry of `ssh_options` that makes this host the jump host of another.
    pub fn jump_option(&self) -> String {
        format!("ProxyCommand=ssh -W %h:%p {}", self.arguments("root").join(" "))
    }

    /// Returns an `ssh` command that logs in as `user`. The caller adds the remote command.
    pub fn ssh(&self, user: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.arguments(user)).stdin(Stdio::null());
        command
    }

    /// Returns the arguments with which `ssh` logs in as `user`.
    fn arguments(&self, user: &str) -> Vec<String> {
        let mut arguments = vec![
            "-Fnone".to_owned(),
            "-oBatchMode=yes".to_owned(),
            format!("-i{}", self.client_key().display()),
            format!("-p{}", self.address.port()),
        ];
        arguments.extend(self.ssh_options().iter().map(|option| format!("-o{option}")));
        arguments.push(format!("{user}@{}", self.address.ip()));
        arguments
    }
}
