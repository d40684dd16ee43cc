//! The options that select hosts from a roster and say how to log in to them.
//!
//! As in Salt, a host's own keys win over `roster_defaults`, those over the command line, that over
//! the Saltfile, and that over the master's configuration.

use super::key_deploy;
use super::settings::{DEFAULT_KEYS, SaltSettings};
use crate::cli::{CliError, target};
use saltern_pubsub::zmq::raise_descriptor_limit;
use saltern_ssh::roster::{
    Defaults, FlatSettings, Host, HostKeys, Password, Roster, Scan, Setting,
};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::stdio::print_warning;
use saltern_system::terminal::prompt_secret;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{MinionId, Value};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The number of hosts that are handled at a time unless `--max-procs` is given. It is Salt's.
const MAX_PROCS_DEFAULT: usize = 25;

/// The port that a scan tries unless `--scan-ports` is given.
const SCAN_PORT_DEFAULT: u16 = 22;

/// The time that a scan waits for a connection, in seconds. Salt's 0.01 misses distant hosts.
const SCAN_SECONDS_DEFAULT: f64 = 1.0;

const ROSTER_HEADING: &str = "Roster options";
const LOGIN_HEADING: &str = "Login options";

/// The target and the options of a command that logs in to hosts.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub struct HostArgs {
    /// The hosts: a glob of the ids in the roster, or USER@HOST
    #[arg(id = "ssh_target", value_name = "TARGET")]
    expression: String,
    /// The directory of Salt's files `master` and `roster` [default: /etc/salt]
    #[arg(short, long, value_name = "DIR", help_heading = ROSTER_HEADING)]
    config_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(super) options: HostOptions,
}

/// The options of [`HostArgs`] that `salt-ssh` has in the same form.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub struct HostOptions {
    /// TARGET is a regular expression, matched from the start of the id
    #[arg(short = 'E', long, group = "host_kind", help_heading = ROSTER_HEADING)]
    pcre: bool,
    /// TARGET is a list of ids or of USER@HOST, separated by commas or spaces
    #[arg(short = 'L', long, group = "host_kind", help_heading = ROSTER_HEADING)]
    list: bool,
    /// TARGET is the name of a list in the setting `ssh_list_nodegroups`
    #[arg(short = 'N', long, group = "host_kind", help_heading = ROSTER_HEADING)]
    nodegroup: bool,
    /// The kind of roster [default: flat]
    #[arg(long, value_name = "KIND", help_heading = ROSTER_HEADING)]
    roster: Option<RosterKind>,
    /// The roster [default: the file `roster` in the configuration directory, or ~/.ssh/config]
    #[arg(long, value_name = "FILE", help_heading = ROSTER_HEADING)]
    roster_file: Option<PathBuf>,
    /// The ports that `--roster scan` tries, separated by commas [default: 22]
    #[arg(long, value_name = "PORTS", value_delimiter = ',', help_heading = ROSTER_HEADING)]
    scan_ports: Vec<u16>,
    /// The time that `--roster scan` waits for each connection [default: 1]
    #[arg(long, value_name = "SECONDS", help_heading = ROSTER_HEADING)]
    scan_timeout: Option<f64>,
    /// Read default options from this file [default: ./Saltfile, or else ~/.salt/Saltfile]
    #[arg(long, value_name = "FILE", help_heading = ROSTER_HEADING)]
    pub(crate) saltfile: Option<PathBuf>,
    /// Work on this many hosts at a time [default: 25]
    #[arg(long, value_name = "N", help_heading = LOGIN_HEADING)]
    max_procs: Option<NonZeroUsize>,
    /// Log in as this user, unless the roster names one [default: root]
    #[arg(long, value_name = "USER", help_heading = LOGIN_HEADING)]
    user: Option<String>,
    /// Log in with this private key, unless the roster names one
    #[arg(long = "priv", value_name = "FILE", help_heading = LOGIN_HEADING)]
    priv_key: Option<String>,
    /// Ask on the terminal for the password of the hosts that have none in the roster
    #[arg(long, help_heading = LOGIN_HEADING)]
    askpass: bool,
    /// First add your public key to `authorized_keys` on the hosts that have a password
    #[arg(long, help_heading = LOGIN_HEADING)]
    key_deploy: bool,
    /// Use sudo after the login, unless the roster turns it off
    #[arg(long, help_heading = LOGIN_HEADING)]
    pub(super) sudo: bool,
    /// Accept and remember the keys of unknown hosts. A key that has changed is still refused
    #[arg(short, long, help_heading = LOGIN_HEADING)]
    ignore_host_keys: bool,
    /// Offer only the configured keys, and not all keys of the SSH agent
    #[arg(long, help_heading = LOGIN_HEADING)]
    identities_only: bool,
    /// Pass an option to `ssh -o`, such as ProxyJump=gate; you can repeat this
    #[arg(long = "ssh-option", value_name = "OPTION", help_heading = LOGIN_HEADING)]
    ssh_options: Vec<String>,
    /// Turn off the keepalive messages of ssh
    #[arg(long, conflicts_with = "keepalive_interval", help_heading = LOGIN_HEADING)]
    disable_keepalive: bool,
    /// Set ServerAliveInterval of ssh
    #[arg(long, value_name = "SECONDS", help_heading = LOGIN_HEADING)]
    keepalive_interval: Option<u32>,
    /// Set ServerAliveCountMax of ssh
    #[arg(long, value_name = "N", help_heading = LOGIN_HEADING)]
    keepalive_count_max: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum RosterKind {
    /// A YAML file, which may use Jinja
    Flat,
    /// The `Host` lines in the configuration of ssh
    Sshconfig,
    /// The IP addresses in TARGET, and those in its networks that accept a connection
    Scan,
}

/// The hosts that a command works on.
pub struct Selection {
    /// The hosts. There is at least one.
    pub hosts: Vec<Host>,
    /// The matching hosts whose roster settings are invalid or unsupported, each with the reason.
    pub refused: Vec<(MinionId, String)>,
    /// The number of hosts to work on at a time. It is at least 1.
    pub max_procs: usize,
    /// The settings from the Saltfile and from Salt's configuration.
    pub(crate) settings: SaltSettings,
    /// The roster and the private keys of all its hosts.
    pub(super) roster_files: Vec<PathBuf>,
    /// The roster, from which calls can select further hosts.
    pub(super) roster: Roster,
    /// The settings of all hosts.
    pub(super) defaults: Defaults,
}

impl HostArgs {
    /// Reads Salt's settings and the roster, and returns the hosts that the target matches. With
    /// `--askpass`, it waits for the operator to type the password. It also raises the limit on
    /// open files, for the logins that follow.
    ///
    /// Fails if no host matches, if a file cannot be read, or if no host's settings can be obeyed.
    pub fn select(&self) -> Result<Selection, CliError> {
        let saltfile = self.options.saltfile.as_deref();
        let settings = SaltSettings::load(saltfile, self.config_dir.as_deref())?;
        self.options.select(&self.expression, settings)
    }

    /// Fails if the hosts would come from the default roster, and that file does not exist.
    pub(super) fn require_roster(&self) -> Result<(), CliError> {
        let options = &self.options;
        let settings = SaltSettings::load(options.saltfile.as_deref(), self.config_dir.as_deref())?;
        let is_named = options.roster_file.is_some() || settings.path("roster_file")?.is_some();
        let default = settings.dir().join("roster");

        let is_flat = options.kind(&settings)? == RosterKind::Flat;
        if is_flat && !is_named && !default.try_exists().unwrap_or(true) {
            return Err(CliError::Usage(format!(
                "the roster {} does not exist; create it, or name its directory with \
                 `ssh.config_dir` in the minion's `salt_options`",
                default.display()
            )));
        }
        Ok(())
    }

    /// Selects hosts like [`Self::select`], but also fails if any matching host has an invalid or
    /// unsupported roster setting.
    pub fn select_all(&self) -> Result<Selection, CliError> {
        let selection = self.select()?;
        match selection.refused.first() {
            Some((_id, reason)) => Err(CliError::Usage(reason.clone())),
            None => Ok(selection),
        }
    }
}

impl HostOptions {
    /// Does what [`HostArgs::select`] does, for the target `expression` and given `settings`.
    pub(crate) fn select(
        &self,
        expression: &str,
        settings: SaltSettings,
    ) -> Result<Selection, CliError> {
        let max_procs = self.max_procs(&settings)?;
        let mut target = self.target(expression, &settings)?;
        let mut defaults = self.defaults(&settings)?;
        let asks_password = self.askpass || settings.is_on("ssh_askpass")?;

        // Each login needs several descriptors. If the limit stays too low, logins fail and say so.
        let _ = raise_descriptor_limit();

        let roster = if self.kind(&settings)? == RosterKind::Scan {
            let scan = self.scan(&settings, asks_password)?;
            let (roster, silent) = Roster::scan(&target, &scan, &defaults)?;
            if silent > 0 {
                print_warning(format_args!("addresses that did not answer the scan: {silent}"));
            }
            target = Target::new(TargetKind::Glob, "*");
            roster
        } else {
            if !self.scan_ports.is_empty() || self.scan_timeout.is_some() {
                print_warning("--scan-ports and --scan-timeout are ignored; add --roster scan");
            }
            self.read_roster(&settings)?
        };

        let mut hosts = Vec::new();
        let mut errors = Vec::new();
        for (id, host) in roster.select_each(&target, &defaults)? {
            match host {
                Ok(host) => hosts.push(host),
                Err(error) => errors.push((id, error)),
            }
        }
        if hosts.is_empty() && !errors.is_empty() {
            return Err(errors.remove(0).1.into());
        }
        let refused = errors.into_iter().map(|(id, error)| (id, error.to_string())).collect();

        // A key in `roster_defaults` gives the same warning for every host.
        for warning in hosts.iter().flat_map(|host| &host.warnings).collect::<BTreeSet<_>>() {
            print_warning(warning);
        }

        // Ask only now, so that the operator does not type a password for a command that fails.
        if asks_password {
            defaults.asked_password = Some(ask_password()?);
            for host in &mut hosts {
                defaults.apply_asked_password(host);
            }
        }

        if self.key_deploy || settings.is_on("ssh_key_deploy")? {
            key_deploy::assign_keys(&mut hosts, &settings)?;
        }

        let roster_files = roster.private_files(&defaults);
        Ok(Selection { hosts, refused, max_procs, settings, roster_files, roster, defaults })
    }

    /// Reads the roster. It is empty if no file is named and the default file does not exist.
    ///
    /// Fails if the kind of roster is not supported, or if the file cannot be read or rendered.
    pub(crate) fn read_roster(&self, settings: &SaltSettings) -> Result<Roster, CliError> {
        let kind = self.kind(settings)?;
        if kind == RosterKind::Scan {
            let message = "the roster scan has no list of hosts; name a network and a function";
            return Err(CliError::Usage(message.into()));
        }

        if kind == RosterKind::Sshconfig {
            let file = self.roster_file.clone().or(settings.path("ssh_config_file")?);
            let home = std::env::home_dir().unwrap_or_default();
            return Ok(Roster::ssh_config(file.as_deref(), &home)?);
        }

        let named = self.roster_file.clone().or(settings.path("roster_file")?);
        let default = settings.dir().join("roster");
        let exists = default.try_exists().unwrap_or(true);
        let Some(path) = named.or(exists.then_some(default)) else { return Ok(Roster::default()) };

        let flat = FlatSettings {
            file_roots: settings.roots("file_roots")?.remove("base").unwrap_or_default(),
            renderer: settings.text("renderer")?,
            gpg_keydir: settings.gpg_keydir()?,
        };
        Ok(Roster::flat(&path, flat, Arc::new(SystemClock::new()), Arc::new(SystemEntropy))?)
    }

    /// Returns the kind of roster. Fails if it is not supported.
    fn kind(&self, settings: &SaltSettings) -> Result<RosterKind, CliError> {
        match (self.roster, settings.text("roster")?.as_deref()) {
            (Some(kind), _) => Ok(kind),
            (None, None | Some("flat")) => Ok(RosterKind::Flat),
            (None, Some("sshconfig")) => Ok(RosterKind::Sshconfig),
            (None, Some("scan")) => Ok(RosterKind::Scan),
            (None, Some(other)) => {
                let cause =
                    format!("the roster {other:?} is not supported; use flat, sshconfig or scan");
                Err(settings.invalid_setting("roster", cause))
            }
        }
    }

    /// Returns the settings of a scan. Fails if a port or the timeout is invalid.
    fn scan(&self, settings: &SaltSettings, asks_password: bool) -> Result<Scan, CliError> {
        let ports = if self.scan_ports.is_empty() {
            parse_ports(settings.get("ssh_scan_ports")).ok_or_else(|| {
                let cause = "`ssh_scan_ports` must be a list of port numbers";
                settings.invalid_setting("ssh_scan_ports", cause.into())
            })?
        } else {
            self.scan_ports.clone()
        };

        let configured = settings.get("ssh_scan_timeout");
        let seconds = self
            .scan_timeout
            .or_else(|| configured.as_f64())
            .or_else(|| configured.as_str()?.parse().ok())
            .or(configured.is_null().then_some(SCAN_SECONDS_DEFAULT));
        let timeout = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let Some(timeout) = timeout.filter(|timeout| !timeout.is_zero()) else {
            let message = "--scan-timeout and `ssh_scan_timeout` must be more than 0 seconds";
            return Err(CliError::Usage(message.into()));
        };
        Ok(Scan { ports, timeout, asks_password })
    }

    /// Returns the target, in which a node group is replaced by its list.
    fn target(&self, expression: &str, settings: &SaltSettings) -> Result<Target, CliError> {
        if self.nodegroup {
            let group = &settings.get("ssh_list_nodegroups")[expression];
            let items = group.as_array().map_or(std::slice::from_ref(group), Vec::as_slice);
            let names: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            let Some(names) = names else {
                return Err(CliError::Usage(format!(
                    "`ssh_list_nodegroups` has no list of ids named {expression:?}; add it to \
                     Salt's file `master`"
                )));
            };
            return Ok(Target::new(TargetKind::List, names.join(",")));
        }

        if self.pcre {
            return target::build(&[(true, TargetKind::Regex)], expression.into(), None);
        }
        Ok(Target::new(if self.list { TargetKind::List } else { TargetKind::Glob }, expression))
    }

    /// Returns the settings that apply to every host, from the weakest to the strongest.
    fn defaults(&self, settings: &SaltSettings) -> Result<Defaults, CliError> {
        let mut all = Vec::new();
        if let Some(key) = settings.generated_key()? {
            all.push(Setting::new("pki_dir", "priv", key.to_string_lossy()));
        }

        if let Some(file) = settings.path("known_hosts_file")? {
            // Without the quotes, `ssh` would split the path at white space.
            let option = format!("UserKnownHostsFile \"{}\"", file.display());
            all.push(Setting::new(settings.origin("known_hosts_file"), "ssh_options", option));
        }

        for (name, key) in DEFAULT_KEYS {
            let value = settings.get(name);
            if !value.is_null() {
                all.push(Setting::new(settings.origin(name), key, value.clone()));
            }
        }

        all.extend(self.flag_settings());
        for (key, value) in settings.mapping("roster_defaults")? {
            all.push(Setting::new(settings.origin("roster_defaults"), &key, value));
        }

        let accepts_new = self.ignore_host_keys || settings.is_on("ignore_host_keys")?;
        let host_keys = if accepts_new { HostKeys::AcceptNew } else { HostKeys::Known };
        Ok(Defaults {
            settings: all,
            host_keys,
            minion_opts: settings.mapping("ssh_minion_opts")?,
            asked_password: None,
            configured_password: settings.get("ssh_passwd").as_str().map(Password::new),
        })
    }

    /// Returns the roster keys that the command line sets.
    fn flag_settings(&self) -> impl Iterator<Item = Setting> {
        let flags: [(&str, &str, Value); 8] = [
            ("--user", "user", self.user.clone().into()),
            ("--priv", "priv", self.priv_key.clone().into()),
            ("--sudo", "sudo", self.sudo.then_some(true).into()),
            ("--identities-only", "identities_only", self.identities_only.then_some(true).into()),
            ("--ssh-option", "ssh_options", self.ssh_options.clone().into()),
            ("--disable-keepalive", "keepalive", self.disable_keepalive.then_some(false).into()),
            ("--keepalive-interval", "keepalive_interval", self.keepalive_interval.into()),
            ("--keepalive-count-max", "keepalive_count_max", self.keepalive_count_max.into()),
        ];
        let given = flags.into_iter().filter(|(_, _, value)| !value.is_null());
        given.map(|(flag, key, value)| Setting::new(flag, key, value))
    }

    fn max_procs(&self, settings: &SaltSettings) -> Result<usize, CliError> {
        if let Some(count) = self.max_procs {
            return Ok(count.get());
        }

        let mut keys = ["max_procs", "ssh_max_procs"].into_iter();
        let Some(key) = keys.find(|key| !settings.get(key).is_null()) else {
            return Ok(MAX_PROCS_DEFAULT);
        };
        let count = settings.get(key).as_u64().and_then(|count| usize::try_from(count).ok());
        count.filter(|count| *count > 0).ok_or_else(|| {
            settings.invalid_setting(key, format!("`{key}` must be a whole number, 1 or more"))
        })
    }
}

/// Returns the ports in `value`, which is a number, a comma-separated string, or a list of these.
/// Null gives the default port. Returns `None` if an item is not a port number.
fn parse_ports(value: &Value) -> Option<Vec<u16>> {
    if value.is_null() {
        return Some(vec![SCAN_PORT_DEFAULT]);
    }

    let mut ports = Vec::new();
    for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
        let text = item.as_str().map_or_else(|| item.to_string(), str::to_owned);
        for word in text.split(',') {
            ports.push(word.trim().parse().ok()?);
        }
    }
    Some(ports)
}

/// Asks for a password on the terminal. Fails if there is none.
fn ask_password() -> Result<Password, CliError> {
    match prompt_secret("Password: ") {
        Ok(text) => Ok(Password::new(text.as_str())),
        Err(error) => Err(CliError::Usage(format!(
            "--askpass needs a terminal: {error}; set `passwd` in the roster instead"
        ))),
    }
}
