//! Combines the layers of the configuration, and checks which keys each layer may set.
//!
//! ```text
//!   main file ─▶ provider ─▶ profile ─▶ map        (a later layer overrides an earlier one)
//! ```
//!
//! A provider or a profile is checked only when it is used, so that a mistake in one leaves the
//! others working.
//!
//! **Invariant.** A map sets only the keys that are declared with [`Key::map`]. Its author may have
//! no other permission than that to create machines.

use crate::settings::{ConfigError, Key, Scope, Settings};
use saltern_config_loader::nearest_key;
use saltern_salt_config::cloud::{CloudConfig, Definition, first_word};
use saltern_wire::cloud::MachineSpec;
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;

/// The keys that all drivers have.
const COMMON_KEYS: &[Key] = &[
    Key::provider("driver"),
    Key::provider("target"),
    Key::profile("extends"),
    Key::map("provider"),
    Key::profile("minion_preinstalled"),
    Key::profile("userdata"),
    Key::profile("userdata_file"),
    Key::map("deploy"),
    Key::map("grains"),
    Key::map("minion"),
    Key::map("start_action"),
];

/// The options in `minion` that a map can set. Others, such as `schedule`, run commands as root,
/// which may be in a container on the cloud minion.
const MINION_OPTIONS_OF_MAPS: &str = "environment grains log_level master master_port \
    mine_interval pillarenv saltenv sls_list start_event_grains startup_states top_file";

/// Salt's keys that have no purpose here, with the reason. A driver's own keys take precedence.
const IGNORED_KEYS: [(&str, &str); 3] = [
    (
        "delete_sshkeys display_ssh_output file_transport gateway key_filename known_hosts_file \
         password private_key ssh_agent ssh_connect_timeout ssh_gateway ssh_gateway_command \
         ssh_gateway_key ssh_gateway_password ssh_gateway_port ssh_gateway_private_key \
         ssh_gateway_username ssh_interface ssh_key_file ssh_keyfile ssh_password ssh_port \
         ssh_timeout ssh_username sudo sudo_password tty wait_for_ip_interval wait_for_ip_timeout \
         wait_for_passwd_maxtries wait_for_passwd_timeout",
        "no login is needed to install the minion",
    ),
    (
        "bootstrap_delay force_minion_config keep_tmp keysize script script_args \
         sync_after_install tmp_dir",
        "Salt's bootstrap script is not run",
    ),
    (
        "diff_cache_events enable_hard_maps log_file log_level log_level_logfile pool_size \
         update_cachedir",
        "only Salt's own salt-cloud has such a setting",
    ),
];

/// The layers that have been combined so far, for one driver.
#[derive(Clone)]
pub(crate) struct Layers {
    /// The combined keys, without the ignored ones.
    pub settings: Settings,
    driver_keys: &'static [Key],
    /// The names of the ignored keys.
    ignored: BTreeSet<String>,
}

impl Layers {
    /// Combines the main files with `provider`, whose driver has the keys `driver_keys`. `all_keys`
    /// are those of all drivers.
    ///
    /// Fails if a key is unknown, or if `extends` is wrong.
    pub fn of_provider(
        config: &CloudConfig,
        provider: &Definition,
        driver_keys: &'static [Key],
        all_keys: &[Key],
    ) -> Result<Self, ConfigError> {
        let mut layers =
            Self { settings: Settings::default(), driver_keys, ignored: BTreeSet::new() };

        for defaults in &config.defaults {
            let structural = ["driver", "target", "provider", "extends"];
            if let Some(name) = structural.iter().find(|name| defaults.keys.contains_key(**name)) {
                let problem = format!("`{name}` has no default; set it in a provider or a profile");
                return Err(ConfigError::new(&defaults.place, problem));
            }

            // The main file serves all drivers, so it may have the keys of other ones.
            let mut keys = defaults.keys.clone();
            keys.retain(|name, _| {
                layers.key(name).is_some()
                    || is_ignored(name)
                    || all_keys.iter().all(|key| key.name != name)
            });
            layers.add(&defaults.place, &keys, Scope::Provider)?;
        }

        for layer in config.providers.lineage(provider)? {
            layers.add(&layer.place, &layer.keys, Scope::Provider)?;
        }
        layers.settings.get::<String>("target")?;
        Ok(layers)
    }

    /// Returns these layers of a provider, followed by `profile` and the overrides of `machine`.
    ///
    /// Fails if a key is unknown or in a layer that may not set it, or if `extends` is wrong.
    pub fn of_machine(
        &self,
        config: &CloudConfig,
        profile: &Definition,
        machine: &MachineSpec,
    ) -> Result<Self, ConfigError> {
        let mut layers = self.clone();
        for layer in config.profiles.lineage(profile)? {
            layers.add(&layer.place, &layer.keys, Scope::Profile)?;
        }

        let place = place_of(machine);
        check_minion_options(&place, &machine.overrides)?;
        layers.add(&place, &machine.overrides, Scope::Map)?;
        Ok(layers)
    }

    /// Returns the remarks for the operator about the ignored keys.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (names, reason) in IGNORED_KEYS {
            let found: Vec<&str> =
                names.split(' ').filter(|name| self.ignored.contains(*name)).collect();
            if !found.is_empty() {
                let verb = if found.len() == 1 { "is" } else { "are" };
                notes.push(format!("{} {verb} ignored, because {reason}", found.join(", ")));
            }
        }
        notes
    }

    /// Returns the strings and numbers in the values of the secret keys.
    pub fn credentials(&self) -> Vec<String> {
        let secret_keys = self.driver_keys.iter().filter(|key| key.is_secret);
        secret_keys.filter_map(|key| self.settings.value(key.name)).flat_map(scalars).collect()
    }

    /// Checks the `keys` of one layer, and lets them override the earlier layers.
    fn add(&mut self, place: &str, keys: &Map, scope: Scope) -> Result<(), ConfigError> {
        if scope != Scope::Map {
            self.settings.set_place(place);
        }

        for (name, value) in keys {
            match self.key(name) {
                Some(key) if scope <= key.scope => self.settings.set(place, name, value),
                Some(key) => {
                    let layer = if key.scope == Scope::Provider { "provider" } else { "profile" };
                    let problem = format!("`{name}` cannot be set here; set it in the {layer}");
                    return Err(ConfigError::new(place, problem));
                }
                None if name == "enable_hard_maps" && value != true => {
                    let problem = "`enable_hard_maps` cannot forbid `salt-cloud -H`; remove the key, \
                                   and let only trusted tokens destroy machines";
                    return Err(ConfigError::new(place, problem));
                }
                None if is_ignored(name) && (name != "script" || is_salt_bootstrap(value)) => {
                    self.ignored.insert(name.clone());
                }
                None => return Err(ConfigError::new(place, self.explain_unknown(name))),
            }
        }
        Ok(())
    }

    fn keys(&self) -> impl Iterator<Item = &'static Key> + use<> {
        self.driver_keys.iter().chain(COMMON_KEYS)
    }

    fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys().find(|key| key.name == name)
    }

    /// Returns the message about the unknown key `name`.
    fn explain_unknown(&self, name: &str) -> String {
        let word = first_word(name);
        if word != name {
            return format!("unknown key that begins with `{word}`; write `KEY: VALUE`");
        }
        if matches!(name, "script" | "inline_script" | "preflight_cmds" | "file_map") {
            return format!("`{name}` is not supported; use `userdata` in the profile, or a state");
        }

        match nearest_key(name, self.keys().map(|key| key.name)) {
            Some(known) => format!("unknown key `{name}`; did you mean `{known}`?"),
            None => {
                format!(
                    "unknown key `{name}`; see reference/cloud-providers.md in the documentation"
                )
            }
        }
    }
}

fn is_ignored(name: &str) -> bool {
    IGNORED_KEYS.iter().flat_map(|(names, _)| names.split(' ')).any(|ignored| ignored == name)
}

/// Returns whether the key `script` has Salt's default, which only asks for a minion.
fn is_salt_bootstrap(script: &Value) -> bool {
    matches!(script.as_str(), Some("bootstrap-salt" | "bootstrap-salt.sh"))
}

/// Returns the name of the provider of `machine`, whose profile is `profile`.
///
/// Fails if the profile or the map names a provider that cannot be used.
pub(crate) fn provider_of<'a>(
    config: &'a CloudConfig,
    profile: &'a Definition,
    machine: &MachineSpec,
) -> Result<&'a str, ConfigError> {
    config.provider_of_machine(profile, &machine.overrides, &place_of(machine))
}

/// Describes where the overrides of `machine` are defined, for an error message.
fn place_of(machine: &MachineSpec) -> String {
    format!("machine {} in the map", machine.name)
}

/// Fails if the `overrides` of a map change an option of the minion that only a profile may set.
fn check_minion_options(place: &str, overrides: &Map) -> Result<(), ConfigError> {
    let Some(minion) = overrides.get("minion") else { return Ok(()) };

    // Any other value would remove the profile's options.
    let options =
        minion.as_object().ok_or_else(|| ConfigError::new(place, "`minion` must be a mapping"))?;
    for name in options.keys() {
        if !MINION_OPTIONS_OF_MAPS.split(' ').any(|allowed| allowed == name) {
            let problem = format!("`minion:{name}` cannot be set here; set it in the profile");
            return Err(ConfigError::new(place, problem));
        }
    }
    Ok(())
}

/// Returns the strings and numbers in `value`, as text.
fn scalars(value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(_) => Vec::new(),
        Value::Number(number) => vec![number.to_string()],
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(scalars).collect(),
        Value::Object(entries) => entries.values().flat_map(scalars).collect(),
    }
}
