//! The settings that concern stock Salt on this host: the bridge, and shadow mode.

use super::file::Layer;
use saltern_states::SaltSettings;
use std::path::PathBuf;

/// Builds the settings from `layer`. Fails with the name of an invalid key and the reason.
pub(super) fn settings(layer: &Layer) -> Result<SaltSettings, (&'static str, String)> {
    let usual = saltern_bridge::Settings::default();
    let at_least = |key, value: u64, least| {
        if value < least {
            Err((key, format!("{value} is too little for Python: give at least {least}")))
        } else {
            Ok(value)
        }
    };
    let (seconds, mib) = (layer.salt_bridge_timeout_seconds, layer.salt_bridge_memory_mib);
    Ok(SaltSettings {
        bridge: layer.salt_bridge.unwrap_or(false),
        process: saltern_bridge::Settings {
            python: layer.salt_python.as_ref().map(PathBuf::from),
            timeout_seconds: at_least("salt_bridge_timeout_seconds", seconds.unwrap_or(usual.timeout_seconds), 1)?,
            memory_mib: at_least("salt_bridge_memory_mib", mib.unwrap_or(usual.memory_mib), 256)?,
        },
        shadow: layer.shadow.unwrap_or(false),
        config_dir: layer.salt_config_dir.clone(),
        grains: layer.grains.clone().unwrap_or_default(),
    })
}
