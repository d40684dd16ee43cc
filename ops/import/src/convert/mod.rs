//! The rules that convert a Salt master's configuration.
//!
//! They drive the [`Converter`] that masters and minions share. The submodules handle the keys
//! whose values need rewriting, and those that become automations, access rules or secrets.

mod access;
mod automation;
mod reactor;
mod security;
mod sign_in;
mod sources;
mod vault;

pub(crate) use access::review_steps;
pub(crate) use security::text_files;
pub(crate) use sign_in::{LDAP_PASSWORD_FILE, ldap_password};

use crate::takeover;
use saltern_model::access::AccessRules;
use saltern_salt_config::SaltConfig;
use saltern_salt_config::convert::{
    Check, Class, Conversion, Converter, FILE_TREE, PILLAR_TREE, to_yaml,
};
use saltern_wire::Map;
use std::path::PathBuf;

/// The result of converting a master's configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MasterConversion {
    /// The keys of the master's configuration, and what became of each of Salt's keys.
    pub config: Conversion,
    /// The definitions of the automations, as `saltern automation push` takes them.
    pub automation: Map,
    /// The permissions of the users, as `saltern access push` takes them.
    pub access: AccessRules,
    /// The secrets to which the configuration and the automations refer by name.
    pub secrets: Vec<Secret>,
    /// The reaction files that are on this host.
    pub reaction_files: Vec<PathBuf>,
}

/// A credential that the operator has to store with `saltern secret set`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secret {
    /// The name under which the converted keys refer to the secret.
    pub name: String,
    /// The value, or its location.
    pub value: SecretValue,
}

/// The value of a [`Secret`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretValue {
    /// A password or token from Salt's configuration.
    Text(String),
    /// A file that holds the value, such as a private key.
    File(PathBuf),
}

/// A conversion of a master's configuration in progress.
struct MasterConverter<'a> {
    salt: &'a SaltConfig,
    converter: Converter<'a>,
    secrets: Vec<Secret>,
    reaction_files: Vec<PathBuf>,
}

/// Converts `salt`, the configuration of a master, and keeps only what `check` accepts.
///
/// Reads the directories in `file_roots` and `pillar_roots`, to expand globs, to find the
/// targets of symbolic links, and to see whether pillar templates use the master's host. Also tries
/// the reaction files without running anything, and reads this host's time zone.
pub fn convert_master(salt: &SaltConfig, check: Check<'_>) -> MasterConversion {
    let mut master = MasterConverter::new(salt, check);

    for (key, value) in &salt.options {
        if let Some(value) = master.converter.convert_key(key, value)
            && let Some(value) = master.rewrite(key, value)
        {
            master.converter.set(key, key, value);
        }
    }
    master.add_defaults();
    master.convert_trees();

    let mut reactor = master.convert_reactor();
    let zone = automation::local_time_zone();
    let schedule_warnings = master.convert_schedules(&mut reactor.config, zone.as_deref());
    master.convert_returners(&mut reactor.config);
    master.convert_peers(&mut reactor.config);

    master.convert_sign_in();
    master.report_obstacles_to_stock_minions();
    let access = master.convert_access();

    let mut config = master.converter.finish();
    config.security_warnings.extend(security::warnings(salt, &config.keys));
    config.security_warnings.extend(reactor.security_warnings);
    config.security_warnings.extend(schedule_warnings);
    config.security_warnings.extend(access::security_warnings(&access));
    MasterConversion {
        config,
        automation: reactor.config,
        access,
        secrets: master.secrets,
        reaction_files: master.reaction_files,
    }
}

impl MasterConversion {
    /// Returns the text of the file for `saltern automation push`, or `None` if it would be empty.
    pub fn automation_yaml(&self) -> Option<String> {
        (!self.automation.is_empty()).then(|| to_yaml(&self.automation))
    }
}

impl<'a> MasterConverter<'a> {
    fn new(salt: &'a SaltConfig, check: Check<'a>) -> Self {
        Self {
            salt,
            converter: Converter::new(salt, check),
            secrets: Vec::new(),
            reaction_files: Vec::new(),
        }
    }

    /// Sets the roots of both trees, and the paths to which their symbolic links may point.
    fn convert_trees(&mut self) {
        if self.converter.has_backend("roots") {
            let dirs = self.converter.convert_roots(FILE_TREE);
            self.converter.add_link_targets(FILE_TREE, &dirs);
        } else if self.salt.options.contains_key(FILE_TREE.key) {
            let reason = "Salt ignores it, because `fileserver_backend` lacks `roots`";
            self.converter.report(FILE_TREE.key, Class::NotNeeded, reason);
        }

        let dirs = self.converter.convert_roots(PILLAR_TREE);
        self.add_needed_trust(&dirs);
        self.converter.add_link_targets(PILLAR_TREE, &dirs);
    }

    /// Reports the keys that native minions do not need, but that the import of keys refuses.
    fn report_obstacles_to_stock_minions(&mut self) {
        for (key, advice) in takeover::obstacles(self.salt) {
            if self.converter.class_of(key) == Some(Class::NotNeeded) {
                let consequence = format!("this affects only stock minions: {advice}");
                self.converter.report(key, Class::Unsupported, consequence);
            }
        }
    }
}
