//! The settings that concern stock Salt on this host: the bridge, and shadow mode.

use super::keys::MinionKeys;
use saltern_states::SaltSettings;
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
    })
}
