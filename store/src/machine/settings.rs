//! Changes the cluster-wide settings, which are part of the replicated state.

use super::{ApplyError, Transaction};
use crate::command::{CommandError, Effect, Reply, SettingsCommand};
use saltern_model::settings::{ChangedSettings, SettingError};
use std::sync::Arc;

/// Sets one cluster-wide setting, and notifies the rest of the master if its value changed.
///
/// Fails if the setting is unknown or the value is not allowed.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &SettingsCommand,
) -> Result<Reply, ApplyError> {
    let SettingsCommand::Set { name, value } = command;
    let changed =
        Arc::make_mut(&mut tx.index.settings).set(name, value).map_err(|error| match error {
            SettingError::Unknown { name, .. } => CommandError::UnknownSetting { name },
            SettingError::Value { name, value, .. } => CommandError::InvalidSetting { name, value },
        })?;
    record_changes(tx, changed);
    Ok(Reply::Done)
}

/// Reports the settings that were `changed` in the index, and marks their row for writing.
pub(super) fn record_changes(tx: &mut Transaction<'_>, changed: ChangedSettings) {
    if !changed.is_empty() {
        tx.settings_dirty = true;
        tx.effects.push(Effect::Settings { changed });
    }
}
