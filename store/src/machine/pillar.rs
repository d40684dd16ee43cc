//! Minion labels and pillar secrets.
//!
//! A minion's labels are deleted with its key. Secrets stay until an admin deletes them, and their
//! number is limited.

use super::{ApplyError, Transaction, names};
use crate::command::{CommandError, Effect, Reply};
use crate::pillar::{PillarCommand, SealedSecret, SealedValue};
use crate::table::{meta, pillar};
use saltern_model::access::Actor;
use saltern_model::audit::AuditTarget;
use saltern_model::key::KeyState;
use saltern_model::label::{LabelChange, check_labels};
use saltern_model::refusal::{MinionRefusal, SecretRefusal};
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_wire::MinionId;
use saltern_wire::limits::SECRETS_MAX;
use saltern_wire::word::{WordKind, check_word};

/// Applies a command that changes a minion's labels, or sets or deletes a pillar secret.
///
/// Fails if the minion is not accepted, the secret does not exist, an argument is invalid, there
/// are too many secrets, or the value was encrypted with an outdated encryption key.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &PillarCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    match command {
        PillarCommand::Label { minion, change } => change_labels(tx, minion, change)?,
        PillarCommand::SetSecret { name, value, readers } => {
            let mut secret = match value {
                Some(value) => with_value(tx, name, value, actor)?,
                None => require_secret(tx, name)?,
            };
            if let Some(readers) = readers {
                readers.check().map_err(SecretRefusal::InvalidReaders)?;
                secret.record.readers = readers.clone();
            }
            pillar::put_secret(&mut tx.overlay, name, Some(&secret), tx.time);
        }
        PillarCommand::DeleteSecret { name } => {
            require_secret(tx, name)?;
            pillar::put_secret(&mut tx.overlay, name, None, tx.time);
        }
    }

    Ok(Reply::Done)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &PillarCommand) -> (&'static str, AuditTarget) {
    match command {
        PillarCommand::Label { minion, change } => {
            let set = change.set.iter().map(|(name, value)| format!(" {name}={value}"));
            let changes: String =
                set.chain(change.remove.iter().map(|name| format!(" {name}-"))).collect();
            ("minion.label", AuditTarget::Name(format!("{minion}{changes}")))
        }
        PillarCommand::SetSecret { name, value, readers } => (
            if value.is_some() { "secret.set" } else { "secret.give" },
            match readers.clone() {
                Some(readers) => AuditTarget::Secret { name: name.clone(), readers },
                None => AuditTarget::name(name),
            },
        ),
        PillarCommand::DeleteSecret { name } => ("secret.delete", AuditTarget::name(name)),
    }
}

/// Removes and sets labels of an accepted minion. Fails if the minion is not accepted or the
/// resulting labels are invalid.
fn change_labels(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    change: &LabelChange,
) -> Result<(), ApplyError> {
    let key = tx.index.keys.get(minion).filter(|key| key.state == KeyState::Accepted);
    let Some(ordinal) = key.and_then(|key| key.ordinal) else {
        return Err(MinionRefusal::LabelsOfUnaccepted { minion: minion.clone() }.into());
    };

    let mut labels = pillar::labels(&tx.overlay, ordinal)?;
    labels.retain(|name, _| !change.remove.contains(name));
    labels.extend(change.set.clone());
    check_labels(&labels).map_err(MinionRefusal::InvalidLabels)?;
    pillar::put_labels(&mut tx.overlay, ordinal, labels);
    tx.effects.push(Effect::Facts { minion: minion.clone() });
    Ok(())
}

/// Returns the pillar secret `name`. Fails if the name is invalid or there is no such secret.
fn require_secret(tx: &Transaction<'_>, name: &str) -> Result<SealedSecret, ApplyError> {
    check_word(WordKind::SecretName, name).map_err(SecretRefusal::InvalidName)?;
    let missing = || CommandError::Secret(SecretRefusal::NotFound { name: name.to_owned() });
    Ok(pillar::secret(&tx.overlay, name)?.ok_or_else(missing)?)
}

/// Builds the pillar secret `name` with a new encrypted `value`, without storing it. An existing
/// secret keeps its readers.
///
/// Fails if the name is invalid, the value was encrypted under an outdated version of the secret
/// that all masters share, or a new secret would exceed [`SECRETS_MAX`].
fn with_value(
    tx: &Transaction<'_>,
    name: &str,
    value: &SealedValue,
    actor: Option<&Actor>,
) -> Result<SealedSecret, ApplyError> {
    check_word(WordKind::SecretName, name).map_err(SecretRefusal::InvalidName)?;

    // Reject a value encrypted under an earlier state secret, which a removed master may know.
    if value.epoch != meta::secrets(&tx.overlay)?.epoch {
        return Err(SecretRefusal::Outdated { name: name.to_owned() }.into());
    }

    let readers = match pillar::secret(&tx.overlay, name)? {
        Some(before) => before.record.readers,
        None if pillar::secrets(&tx.overlay)?.len() < SECRETS_MAX => SecretReaders::default(),
        None => {
            return Err(SecretRefusal::TooMany.into());
        }
    };

    let by = actor.map_or_else(|| names::master(tx.proposer), |actor| actor.name.clone());
    Ok(SealedSecret {
        record: SecretRecord { name: name.into(), readers, set: tx.time, by },
        value: value.clone(),
    })
}
