//! Labels and secrets. Labels end with the minion's key; secrets stay until an admin deletes them,
//! and their number is bounded.

use super::{Stop, Tx};
use crate::command::{CommandError, Effect, Reply};
use crate::pillar::{PillarCommand, SealedSecret, SealedValue};
use crate::table::{meta, pillar};
use saltern_wire::MinionId;
use saltern_wire::access::Actor;
use saltern_wire::key::KeyState;
use saltern_wire::limits::SECRETS_MAX;
use saltern_wire::pillar::{LabelChange, Readers, SecretRecord, check_labels, check_word};

pub(super) fn apply(
    tx: &mut Tx<'_>,
    command: &PillarCommand,
    actor: Option<&Actor>,
) -> Result<Reply, Stop> {
    match command {
        PillarCommand::Label { minion, change } => label(tx, minion, change)?,
        PillarCommand::SetSecret { name, value, readers } => {
            let mut secret = match value {
                Some(value) => with_value(tx, name, value, actor)?,
                None => held(tx, name)?,
            };
            if let Some(readers) = readers {
                readers.check().map_err(invalid)?;
                secret.record.readers = readers.clone();
            }
            pillar::put_secret(&mut tx.over, name, Some(&secret), tx.time);
        }
        PillarCommand::DeleteSecret { name } => {
            held(tx, name)?;
            pillar::put_secret(&mut tx.over, name, None, tx.time);
        }
    }

    Ok(Reply::Done)
}

/// The action and its target in the audit log.
pub(super) fn describe(command: &PillarCommand) -> (&'static str, String) {
    match command {
        PillarCommand::Label { minion, change } => {
            let set = change.set.iter().map(|(name, value)| format!(" {name}={value}"));
            let words: String =
                set.chain(change.remove.iter().map(|name| format!(" {name}-"))).collect();
            ("minion.label", format!("{minion}{words}"))
        }
        PillarCommand::SetSecret { name, value, readers } => (
            if value.is_some() { "secret.set" } else { "secret.give" },
            readers
                .as_ref()
                .map_or_else(|| name.clone(), |readers| format!("{name} for {readers}")),
        ),
        PillarCommand::DeleteSecret { name } => ("secret.delete", name.clone()),
    }
}

fn label(tx: &mut Tx<'_>, minion: &MinionId, change: &LabelChange) -> Result<(), Stop> {
    let key = tx.index.keys.get(minion).filter(|key| key.state == KeyState::Accepted);
    let Some(ordinal) = key.and_then(|key| key.ordinal) else {
        return Err(CommandError::NotFound(format!(
            "{minion} has no accepted key; accept it first"
        ))
        .into());
    };

    let mut labels = pillar::labels(&tx.over, ordinal)?;
    labels.retain(|name, _| !change.remove.contains(name));
    labels.extend(change.set.clone());
    check_labels(&labels).map_err(invalid)?;
    pillar::put_labels(&mut tx.over, ordinal, labels);
    tx.effects.push(Effect::Facts { minion: minion.clone() });
    Ok(())
}

fn held(tx: &Tx<'_>, name: &str) -> Result<SealedSecret, Stop> {
    check_word("name of a secret", name).map_err(invalid)?;
    let missing = || {
        CommandError::NotFound(format!(
            "there is no secret {name}: `saltern secret list` shows those there are"
        ))
    };
    Ok(pillar::secret(&tx.over, name)?.ok_or_else(missing)?)
}

/// The secret `name` with a new value and the readers that it has.
fn with_value(
    tx: &Tx<'_>,
    name: &str,
    value: &SealedValue,
    actor: Option<&Actor>,
) -> Result<SealedSecret, Stop> {
    check_word("name of a secret", name).map_err(invalid)?;

    // A master that was removed knows the former state secret.
    if value.epoch != meta::secrets(&tx.over)?.epoch {
        return Err(CommandError::Conflict(format!(
            "the state secret has just changed: set {name} again"
        ))
        .into());
    }

    let readers = match pillar::secret(&tx.over, name)? {
        Some(before) => before.record.readers,
        None if pillar::secrets(&tx.over)?.len() < SECRETS_MAX => Readers::default(),
        None => {
            return Err(CommandError::Limit(format!(
                "there are {SECRETS_MAX} secrets: delete unused ones"
            ))
            .into());
        }
    };

    let by = actor.map_or_else(|| format!("master {}", tx.by), |actor| actor.name.clone());
    Ok(SealedSecret {
        record: SecretRecord { name: name.into(), readers, set: tx.time, by },
        value: value.clone(),
    })
}

fn invalid(cause: impl ToString) -> CommandError {
    CommandError::Invalid(cause.to_string())
}
