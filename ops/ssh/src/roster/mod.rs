//! Rosters, which list the hosts and say how to log in to each.
//!
//! ```text
//!   flat file (Jinja, YAML) ─┐
//!   ~/.ssh/config ───────────┼─▶ Roster ── select(target, defaults) ──▶ Vec<Host>
//!   scan of a network ───────┤
//!   USER@HOST ───────────────┘
//! ```
//!
//! **Invariants.** Every key of a selected host is obeyed, refused for that host, or ignored with a
//! warning if Salt ignores it too. No error quotes a password or a decrypted value. The keys of
//! other hosts are not looked at, so a roster that is shared with Salt may list hosts that Saltern
//! cannot reach.

mod flat;
mod host;
mod keys;
mod scan;
mod ssh_config;

pub use flat::FlatSettings;
pub use host::{Host, HostKeys, Password};
pub use scan::Scan;

use keys::HostBuilder;
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{Map, MinionId, Value};
use std::io;
use std::path::{Path, PathBuf};

/// The user that Salt logs in as unless another one is configured.
const USER_DEFAULT: &str = "root";

/// The hosts that one file lists. The default is the roster of a machine without such a file.
#[derive(Default)]
pub struct Roster {
    /// The file, if there is one.
    path: Option<PathBuf>,
    entries: Vec<Entry>,
    /// The files of a configuration of `ssh`, and the private keys that they name.
    other_files: Vec<PathBuf>,
    /// Whether the configuration of `ssh` chooses the user, instead of Salt's default.
    leaves_user_to_ssh: bool,
    /// The file that `ssh` has to read instead of its usual ones.
    ssh_config_file: Option<PathBuf>,
    /// Whether the roster has decrypted values, in which case errors must not quote any value.
    has_secrets: bool,
}

/// One host as the roster describes it, before its keys are checked.
#[derive(Clone)]
struct Entry {
    id: MinionId,
    /// The place of the id, as `FILE:LINE`.
    origin: String,
    settings: Vec<Setting>,
}

/// The value of one roster key. It has no `Debug` output, because it may be a password.
#[derive(Clone)]
pub struct Setting {
    /// The place where the operator has set the value, such as `FILE:LINE` or `--user`.
    pub origin: String,
    /// The name of the key in a flat roster, such as `port`.
    pub key: String,
    /// The value.
    pub value: Value,
}

/// The settings of all hosts, which a host's own keys override.
#[derive(Clone, Default)]
pub struct Defaults {
    /// The values of roster keys. A later value overrides an earlier one, and `ssh_options` add up.
    pub settings: Vec<Setting>,
    /// The treatment of a host key that `known_hosts` lacks.
    pub host_keys: HostKeys,
    /// The minion's options. Unlike `settings`, they are merged with a host's own.
    pub minion_opts: Map,
    /// The password that the operator has typed, for the hosts that have none of their own.
    pub asked_password: Option<Password>,
    /// The setting `ssh_passwd`, which does not count as a host's own password.
    pub configured_password: Option<Password>,
}

/// The id of a selected host, with either the host or the error in its roster settings.
pub type Selected = (MinionId, Result<Host, RosterError>);

/// The reason why no hosts could be selected.
#[derive(Debug, thiserror::Error)]
pub enum RosterError {
    /// A file cannot be read.
    #[error("cannot read the roster {}: {cause}; name another with --roster-file", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The roster does not render, or a setting cannot be obeyed.
    #[error("{origin}: {problem}")]
    Invalid {
        /// The place of the mistake, such as `FILE:LINE`.
        origin: String,
        /// The mistake and its remedy.
        problem: String,
    },
    /// The target is malformed.
    #[error("{0}")]
    Target(String),
    /// The target, or one item of a list, matches no host.
    #[error(
        "no host in {} matches {target:?}; list the hosts with `salt-ssh --hosts`, or name one \
         that is not in the roster as USER@HOST",
        path.display()
    )]
    NoMatch {
        /// The target or the item.
        target: String,
        /// The roster.
        path: PathBuf,
    },
    /// The target is a pattern, but there is no roster.
    #[error(
        "there is no roster in which to look for {0:?}; name one with --roster-file, or name a \
         host as USER@HOST"
    )]
    NoRoster(String),
}

impl Setting {
    /// Creates the setting of `key` that the operator has made at `origin`.
    pub fn new(origin: impl Into<String>, key: &str, value: impl Into<Value>) -> Self {
        Self { origin: origin.into(), key: key.into(), value: value.into() }
    }
}

impl Defaults {
    /// Gives the password that the operator has typed to `host`, unless that has one of its own.
    pub fn apply_asked_password(&self, host: &mut Host) {
        let has_own = host.passwd.is_some() && host.passwd != self.configured_password;
        if self.asked_password.is_some() && !has_own {
            host.passwd.clone_from(&self.asked_password);
        }
    }
}

impl Roster {
    /// Returns the roster's file, or `None` if there is none.
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Returns the roster's file, and the private keys of all hosts, whether or not they are
    /// selected.
    pub fn private_files(&self, defaults: &Defaults) -> Vec<PathBuf> {
        let settings = self.entries.iter().flat_map(|entry| &entry.settings);
        let mut files = self.other_files.clone();
        for setting in settings.chain(&defaults.settings) {
            if setting.key == "priv" {
                let path = setting.value.as_str().filter(|path| !path.is_empty());
                files.extend(path.map(PathBuf::from));
            } else if setting.key == "ssh_options" {
                let options = keys::ssh_options(&setting.value).unwrap_or_default();
                files.extend(
                    options.iter().map(String::as_str).filter_map(ssh_config::identity_file),
                );
            }
        }

        files.extend(self.path.clone());
        files
    }

    /// Returns the id and the address of every host, without checking any other key.
    pub fn addresses(&self) -> Map {
        let address = |entry: &Entry| {
            let setting = entry.settings.iter().find(|setting| setting.key == "host");
            setting.map_or_else(|| entry.id.as_str().into(), |setting| setting.value.clone())
        };
        self.entries.iter().map(|entry| (entry.id.to_string(), address(entry))).collect()
    }

    /// Returns the hosts that `target` matches: at least one, and each only once.
    ///
    /// The target is a glob, a regular expression or a list of ids. In place of a glob or an id,
    /// `USER@HOST` names a host that the roster need not have. If there is no roster, `HOST` alone
    /// does so too.
    ///
    /// Fails if the target is malformed or matches nothing, if an item of a list is not in the
    /// roster, or if a setting of a selected host cannot be obeyed.
    pub fn select(&self, target: &Target, defaults: &Defaults) -> Result<Vec<Host>, RosterError> {
        self.select_each(target, defaults)?.into_iter().map(|(_id, host)| host).collect()
    }

    /// Selects hosts like [`Self::select`], but an invalid or unsupported setting fails only the
    /// host that has it.
    ///
    /// Fails if the target is invalid or matches no host.
    pub fn select_each(
        &self,
        target: &Target,
        defaults: &Defaults,
    ) -> Result<Vec<Selected>, RosterError> {
        let expression = target.expression.as_str();
        let is_name = target.kind == TargetKind::Glob
            && (expression.contains('@') || !expression.contains(['*', '?', '[']));

        let mut entries: Vec<Entry> = Vec::new();
        if target.kind == TargetKind::List {
            for name in expression.split([',', ' ']).filter(|name| !name.is_empty()) {
                let entry = self.entry_named(name)?;
                if entries.iter().all(|earlier| earlier.id != entry.id) {
                    entries.push(entry);
                }
            }
        } else if is_name {
            entries.push(self.entry_named(expression)?);
        } else {
            entries = self.entries_matching(target)?;
        }

        if entries.is_empty() {
            return Err(self.no_match(expression));
        }
        Ok(entries.iter().map(|entry| (entry.id.clone(), self.resolve(entry, defaults))).collect())
    }

    /// Returns the hosts of the roster whose ids match `target`, which may be none. Unlike
    /// [`Self::select_each`], it never treats the target as the address of a machine outside the
    /// roster, so the target may come from an untrusted host.
    ///
    /// Fails if the target is malformed, or is not a glob, a regular expression or a list.
    pub(crate) fn select_listed(
        &self,
        target: &Target,
        defaults: &Defaults,
    ) -> Result<Vec<Selected>, RosterError> {
        if ![TargetKind::Glob, TargetKind::Regex, TargetKind::List].contains(&target.kind) {
            return Err(RosterError::Target(format!(
                "a roster is matched by id, and not by the tgt_type {}; use glob, pcre or list",
                target.kind.as_str()
            )));
        }

        let entries = self.entries_matching(target)?;
        Ok(entries.iter().map(|entry| (entry.id.clone(), self.resolve(entry, defaults))).collect())
    }

    /// Returns the entries whose ids match `target`.
    fn entries_matching(&self, target: &Target) -> Result<Vec<Entry>, RosterError> {
        let mut budget = Budget::full();
        let matcher =
            target.precheck(&mut budget).map_err(|error| RosterError::Target(error.to_string()))?;

        let mut entries = Vec::new();
        for entry in &self.entries {
            let matches = matcher.matches(&entry.id, &Map::new(), &mut budget);
            if matches.map_err(|error| RosterError::Target(error.to_string()))? {
                entries.push(entry.clone());
            }
        }
        Ok(entries)
    }

    /// Returns the entry for an id of the roster, for `USER@ID`, or for `USER@HOST`.
    fn entry_named(&self, name: &str) -> Result<Entry, RosterError> {
        let (user, address) = match name.rsplit_once('@') {
            Some((user, address)) => (Some(user), address),
            None => (None, name),
        };
        let origin = format!("the target {name:?}");

        let mut entry = match self.entries.iter().find(|entry| entry.id.as_str() == address) {
            Some(entry) => entry.clone(),
            // A mistyped id must not reach a machine that happens to have that name.
            None if user.is_none() && self.path.is_some() => return Err(self.no_match(name)),
            None => Entry::for_address(address, &origin)?,
        };
        entry.settings.extend(user.map(|user| Setting::new(origin, "user", user)));
        Ok(entry)
    }

    /// Applies the defaults and then the entry's own keys.
    fn resolve(&self, entry: &Entry, defaults: &Defaults) -> Result<Host, RosterError> {
        let mut host = Host::new(entry.id.clone(), entry.id.as_str());
        host.user = (!self.leaves_user_to_ssh).then(|| USER_DEFAULT.to_owned());
        host.ssh_config_file.clone_from(&self.ssh_config_file);
        host.host_keys = defaults.host_keys;

        let mut builder = HostBuilder::new(host);
        for setting in defaults.settings.iter().chain(&entry.settings) {
            builder.apply(setting, self.has_secrets)?;
        }

        let mut host = builder.finish(entry)?;
        let own_options = std::mem::replace(&mut host.minion_opts, defaults.minion_opts.clone());
        host.minion_opts.extend(own_options);
        defaults.apply_asked_password(&mut host);
        Ok(host)
    }

    fn no_match(&self, target: &str) -> RosterError {
        match &self.path {
            Some(path) => RosterError::NoMatch { target: target.into(), path: path.clone() },
            None => RosterError::NoRoster(target.into()),
        }
    }
}

impl Entry {
    /// Creates the entry of a host that is in no roster. Its id is its address, with dashes in
    /// place of the colons of an IPv6 address.
    fn for_address(address: &str, origin: &str) -> Result<Self, RosterError> {
        let invalid = |problem| RosterError::Invalid { origin: origin.into(), problem };

        keys::check_word("host", address).map_err(invalid)?;

        let id = MinionId::new(address.replace([':', '%'], "-"));
        let id = id.map_err(|error| invalid(error.to_string()))?;
        let settings = vec![Setting::new(origin, "host", address)];
        Ok(Self { id, origin: origin.into(), settings })
    }
}

#[cfg(test)]
mod tests;
