//! One host of a roster, with everything that is needed to log in to it.

use saltern_wire::{Map, MinionId, Value};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The time that a login may take unless the roster sets `timeout`. It equals Salt's `ssh_timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// A host that is reached with `ssh`, after all defaults have been applied.
///
/// A roster guarantees that `host`, `user` and `sudo_user` do not begin with `-`, and contain
/// neither white space nor characters that a shell interprets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The key in the roster, which is also the minion id.
    pub id: MinionId,
    /// The name, the address, or the alias in the configuration of `ssh`.
    pub host: String,
    /// The user to log in as. `None` leaves the choice to the configuration of `ssh`.
    pub user: Option<String>,
    /// The port of the SSH server. `None` leaves the choice to the configuration of `ssh`.
    pub port: Option<u16>,
    /// The file with the private key, which the roster calls `priv`.
    pub priv_key: Option<PathBuf>,
    /// The user's password, for the login and for `sudo`.
    pub passwd: Option<Password>,
    /// The passphrase of the private key.
    pub priv_passwd: Option<Password>,
    /// Whether the minion is started with `sudo`.
    pub sudo: bool,
    /// The user that `sudo` switches to instead of root. It is set only together with `sudo`.
    pub sudo_user: Option<String>,
    /// Whether sudo and shell commands get a terminal.
    pub tty: bool,
    /// Whether the host keeps its files even if the command asks for a wipe.
    pub disable_wipe: bool,
    /// The line of a public key that is added to the user's `authorized_keys` before the login, or
    /// `None` to add no key.
    pub key_to_deploy: Option<String>,
    /// The time that connecting and authenticating may take.
    pub timeout: Duration,
    /// Whether `ssh` offers only the configured keys, and not all keys of the agent.
    pub identities_only: bool,
    /// The values for `ssh -o`. The first value of an option wins, as in `ssh`.
    pub ssh_options: Vec<String>,
    /// The file for `ssh -F`. `None` stands for the usual configuration files of `ssh`.
    pub ssh_config_file: Option<PathBuf>,
    /// The treatment of a host key that `known_hosts` lacks.
    pub host_keys: HostKeys,
    /// The absolute path of the directory for the program on the host, if it is not the default.
    /// It contains no control characters.
    pub thin_dir: Option<String>,
    /// The minion's configuration, under Salt's option names.
    pub minion_opts: Map,
    /// The grains that override those of the host.
    pub grains: Map,
    /// The functions whose results other hosts may read with `mine.get`, or null.
    pub mine_functions: Value,
    /// The script on this machine that runs on the host before the program is first copied there.
    pub pre_flight: Option<PathBuf>,
    /// The arguments of that script. They contain no control characters.
    pub pre_flight_args: Vec<String>,
    /// The shell command that runs on the host before each call.
    pub pre_hook: Option<String>,
    /// The value for `PATH` on the host, which a shell expands. It contains no control characters.
    pub set_path: Option<String>,
    /// The umask of the program on the host. It is at most `0o777`.
    pub cmd_umask: Option<u32>,
    /// The warnings about unknown roster keys, which Salt ignores too.
    pub warnings: Vec<String>,
}

/// The treatment of a host key that `known_hosts` lacks. A changed key is always refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HostKeys {
    /// The login fails.
    #[default]
    Known,
    /// The key is accepted and added to `known_hosts`.
    AcceptNew,
}

/// A password or passphrase. Its `Debug` output hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Host {
    /// Creates a host for which nothing but the address is set.
    pub fn new(id: MinionId, host: impl Into<String>) -> Self {
        Self {
            id,
            host: host.into(),
            user: None,
            port: None,
            priv_key: None,
            passwd: None,
            priv_passwd: None,
            sudo: false,
            sudo_user: None,
            tty: false,
            disable_wipe: false,
            key_to_deploy: None,
            timeout: TIMEOUT_DEFAULT,
            identities_only: false,
            ssh_options: Vec::new(),
            ssh_config_file: None,
            host_keys: HostKeys::Known,
            thin_dir: None,
            minion_opts: Map::new(),
            grains: Map::new(),
            mine_functions: Value::Null,
            pre_flight: None,
            pre_flight_args: Vec::new(),
            pre_hook: None,
            set_path: None,
            cmd_umask: None,
            warnings: Vec::new(),
        }
    }

    /// Returns the grains that the operator has set for the host, and its id. The host cannot forge
    /// them.
    pub fn configured_grains(&self) -> Map {
        let in_options = self.minion_opts.get("grains").and_then(Value::as_object);
        let mut grains = in_options.cloned().unwrap_or_default();
        grains.extend(self.grains.clone());
        grains.insert("id".into(), self.id.as_str().into());
        grains
    }
}

impl Password {
    /// Wraps `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the password in clear text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}
