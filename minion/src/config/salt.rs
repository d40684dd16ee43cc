//! The settings that concern stock Salt on this host: the bridge, and shadow mode.

use super::keys::MinionKeys;
use saltern_states::SaltSettings;
use saltern_wire::catalog::salt_modules::{EXECUTION_FILES, STATE_FILES};
use std::path::PathBuf;

/// Builds the settings that concern stock Salt from the configuration `keys`: the bridge, which
/// runs functions that are not built in, and shadow mode, which forbids changes to the host.
///
/// Fails with the name of an invalid configuration key and the reason.
pub(super) fn settings(keys: &MinionKeys) -> Result<SaltSettings, (&'static str, String)> {
    let defaults = saltern_bridge::Settings::default();
    let at_least = |key, value: u64, minimum| {
        if value < minimum {
            Err((
                key,
                format!(
                    "{value} is too low for the Salt bridge's Python process; use at least \
                     {minimum}"
                ),
            ))
        } else {
            Ok(value)
        }
    };

    let seconds = keys.salt_bridge_timeout_seconds;
    let mib = keys.salt_bridge_memory_mib;
    let (seconds_min, mib_min) = (1, 256);
    Ok(SaltSettings {
        bridge: keys.salt_bridge.unwrap_or(false),
        process: saltern_bridge::Settings {
            python: keys.salt_python.as_ref().map(PathBuf::from),
            timeout_seconds: at_least(
                "salt_bridge_timeout_seconds",
                seconds.unwrap_or(defaults.timeout_seconds),
                seconds_min,
            )?,
            memory_mib: at_least(
                "salt_bridge_memory_mib",
                mib.unwrap_or(defaults.memory_mib),
                mib_min,
            )?,
        },
        shadow: keys.shadow.unwrap_or(false),
        config_dir: keys.salt_config_dir.clone(),
        grains: keys.grains.clone().unwrap_or_default(),
        disabled_modules: as_modules(keys.disable_modules.as_deref(), EXECUTION_FILES),
        disabled_states: as_modules(keys.disable_states.as_deref(), STATE_FILES),
    })
}

/// Returns the module `names`, followed by their file names in Salt, or `None` if `names` is
/// `None`. `files` holds `(file, module)` pairs. Stock Salt disables a module only by its file
/// name.
pub(super) fn with_files(names: Option<&[String]>, files: &[(&str, &str)]) -> Option<Vec<String>> {
    let mut all = names?.to_vec();
    for (file, module) in files {
        if all.iter().any(|name| name == module) && !all.iter().any(|name| name == file) {
            all.push((*file).to_owned());
        }
    }
    Some(all)
}

/// Returns `names`, with each Salt file name replaced by its module's name. `files` holds `(file,
/// module)` pairs.
fn as_modules(names: Option<&[String]>, files: &[(&str, &str)]) -> Vec<String> {
    let as_module = |name: &String| {
        let found = files.iter().find(|(file, _)| *file == name.as_str());
        found.map_or_else(|| name.clone(), |(_, module)| (*module).to_owned())
    };
    names.unwrap_or_default().iter().map(as_module).collect()
}
