//! The settings that concern stock Salt on this host: the bridge, and shadow mode.

use super::file::Layer;
use saltern_wire::Map;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// How the minion uses stock Salt.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SaltSettings {
    /// `salt_bridge`: Salt runs what is not built in.
    pub bridge: bool,
    /// Which Salt, within which limits.
    pub process: saltern_bridge::Settings,
    /// `shadow`: a salt-minion manages this host, and this minion only looks.
    pub shadow: bool,
    /// `salt_config_dir`: the configuration of that salt-minion, where it is not in Salt's usual place.
    pub config_dir: Option<String>,
    /// The grains of the configuration, which win over those of the tree's `_grains`.
    pub grains: Map,
}

impl SaltSettings {
    /// The error is a key and what is wrong with it.
    pub(super) fn of(layer: &Layer) -> Result<Self, (&'static str, String)> {
        let usual = saltern_bridge::Settings::default();
        let at_least = |key, value: u64, least| {
            if value < least {
                Err((key, format!("{value} is too little for Python: give at least {least}")))
            } else {
                Ok(value)
            }
        };
        let (seconds, mib) = (layer.salt_bridge_timeout_seconds, layer.salt_bridge_memory_mib);
        Ok(Self {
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
}
