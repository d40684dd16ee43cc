//! Changes the cluster-wide settings, which are part of the replicated state.

use super::{ApplyError, Transaction};
use crate::command::{CommandError, Effect, Reply, SettingsCommand};
use crate::table::meta;

/// Sets one cluster-wide setting, and notifies the rest of the master if its value changed.
///
/// Fails with `Invalid` if the setting is unknown or the value is not allowed.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &SettingsCommand,
) -> Result<Reply, ApplyError> {
    let SettingsCommand::Set { name, value } = command;
    let changed = tx
        .index
        .settings
        .with(name, value)
        .map_err(|error| CommandError::Invalid(error.to_string()))?;
    if changed != tx.index.settings {
        meta::put_settings(&mut tx.overlay, &changed);
        tx.index.settings = changed.clone();
        tx.effects.push(Effect::Settings { settings: Box::new(changed) });
    }
    Ok(Reply::Done)
}
