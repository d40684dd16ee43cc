//! The life of a machine's row, together with its key, its enrolment secret and its events.
//!
//! ```text
//!   claim ─▶ creating ─▶ enrolling ─▶ created ─▶ destroying ─▶ row and keys deleted
//!              │  ▲                                 │  ▲
//!              ▼  │ applied again                   ▼  │ destroyed again
//!          create_failed                        destroy_failed
//! ```
//!
//! A machine can be destroyed in any phase.

use crate::command::Effect;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{Transaction, enrolment, key, names};
use crate::table::cloud::MachineRow;
use crate::table::timeline::{self, TimerKind};
use saltern_model::cloud::operation::{MachineTask, WAIT_MS_MAX};
use saltern_model::cloud::{LISTING_LAG_MAX, Machine, MachinePhase};
use saltern_model::enrolment::Enrolment;
use saltern_model::event::SentEvent;
use saltern_model::key::KeyState;
use saltern_model::reason::{Message, Reason};
use saltern_wire::MinionId;
use saltern_wire::cloud::Instance;
use saltern_wire::enrolment::secret_id_of;
use saltern_wire::event::{Cause, Origin};
use saltern_wire::testing::planted::{self, Planted};
use serde_json::json;
use std::time::Duration;

/// The time for which the name of a destroyed machine gets no new key. A master keeps proposing a
/// key for ten seconds, even if its minion has died in the meantime.
const LATE_KEY_WITHIN: Duration = Duration::from_secs(15);

/// Returns the row of the machine of `task`. A row that has the same name but another id belongs to
/// another machine.
pub(super) fn of_task<'a>(index: &'a Index, task: &MachineTask) -> Option<&'a MachineRow> {
    index.automations.cloud.machines.get(&task.name).filter(|row| row.machine.id == task.id)
}

pub(super) fn put(tx: &mut Transaction<'_>, mut row: MachineRow) {
    row.had_instance |= !row.machine.instances.is_empty();
    tx.index.automations.cloud.put_machine(&mut tx.overlay, row);
}

/// Stores `row` in a new `phase`. `error` is the cause of a failed phase.
pub(super) fn set_phase(
    tx: &mut Transaction<'_>,
    mut row: MachineRow,
    phase: MachinePhase,
    error: Option<Reason>,
) {
    row.machine.phase = phase;
    row.machine.since = tx.time;
    row.machine.error = error.map(Message::from);
    put(tx, row);
}

/// Stores the `row` of a machine that is about to be created, and lets that machine enrol once.
pub(super) fn claim(tx: &mut Transaction<'_>, row: MachineRow) -> Result<(), StoreError> {
    let name = &row.machine.name;
    revoke_enrolment(tx, name)?;

    // The instance from an earlier attempt may have enrolled already.
    if let Some(key) = row.enrolment.filter(|_| !has_accepted_key(tx.index, name)) {
        let secret = Enrolment {
            id: secret_id_of(&key),
            key,
            grain: None,
            minions: name.to_string(),
            uses: Some(1),
            created: tx.time,
            expires: Some(tx.time.plus(Duration::from_millis(WAIT_MS_MAX))),
        };
        enrolment::put_enrolment(tx, secret)?;
    }

    send_event(tx, &row.machine, "creating", row.cause.clone());
    put(tx, row);
    Ok(())
}

/// Notes that a request to create the machine in `row` may have just reached its provider.
pub(super) fn begin_doubt(tx: &Transaction<'_>, row: &mut MachineRow) {
    if row.listings_lag {
        row.in_doubt_until = tx.time.plus(LISTING_LAG_MAX);
    }
}

/// Stores that the provider has confirmed the instance of the machine in `row`.
pub(super) fn confirm(tx: &mut Transaction<'_>, mut row: MachineRow) {
    if row.enrolment.is_some() && !has_accepted_key(tx.index, &row.machine.name) {
        return set_phase(tx, row, MachinePhase::Enrolling, None);
    }

    send_event(tx, &row.machine, "created", row.cause.take());
    set_phase(tx, row, MachinePhase::Created, None);
}

/// Completes the creation of the machine `minion`, whose key has just been accepted in any way.
/// Does nothing if the minion is not a machine of the cluster.
pub(in crate::machine) fn handle_accepted_key(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
) -> Result<(), StoreError> {
    let Some(row) = tx.index.automations.cloud.machines.get(minion).cloned() else { return Ok(()) };
    revoke_enrolment(tx, minion)?;
    if row.machine.phase == MachinePhase::Enrolling {
        confirm(tx, row);
    }
    Ok(())
}

/// Deletes the row and the enrolment secret of the machine `name`. Its keys stay.
pub(super) fn forget(tx: &mut Transaction<'_>, name: &MinionId) -> Result<(), StoreError> {
    revoke_enrolment(tx, name)?;
    tx.index.automations.cloud.delete_machine(&mut tx.overlay, name);
    Ok(())
}

/// Deletes the `row`, the enrolment secret and all keys of a machine that has been destroyed. The
/// keys stay if another host has taken its name.
pub(super) fn delete(
    tx: &mut Transaction<'_>,
    row: &MachineRow,
    cause: Option<Cause>,
) -> Result<(), StoreError> {
    let machine = &row.machine;
    let keeps_keys =
        has_foreign_key(tx.index, row) || planted::is(Planted::DestroyedMachineKeepsKey);
    forget(tx, &machine.name)?;

    refuse_late_keys(tx, &machine.name);

    // The events of the keys get the cause too, so that a rule recognises its own work.
    let first_effect = tx.effects.len();
    key::delete_keys_of(tx, &machine.name, |_| !keeps_keys)?;
    if let Some(cause) = &cause {
        tx.effect_causes.push((first_effect..tx.effects.len(), cause.clone()));
    }

    send_event(tx, machine, "destroyed", cause);
    Ok(())
}

/// Notes that an instance of the machine `name` has just been destroyed.
pub(super) fn refuse_late_keys(tx: &mut Transaction<'_>, name: &MinionId) {
    let until = tx.time.plus(LATE_KEY_WITHIN);
    timeline::put(&mut tx.overlay, TimerKind::DestroyedMachine, until, name.as_str().as_bytes());
}

/// Returns whether a new key for `minion` may come from an instance that has just been destroyed.
/// Once another machine of that name has an instance, its key must not wait.
pub(in crate::machine) fn was_just_destroyed(
    tx: &Transaction<'_>,
    minion: &MinionId,
) -> Result<bool, StoreError> {
    if tx.index.automations.cloud.machines.get(minion).is_some_and(|row| row.had_instance) {
        return Ok(false);
    }
    let timers = timeline::all(&tx.overlay, TimerKind::DestroyedMachine)?;
    Ok(timers.iter().any(|(until, name)| tx.time < *until && name == minion.as_str().as_bytes()))
}

/// Sends the event `salt/cloud/NAME/STAGE` for `machine`, with the fields that Salt's event has.
pub(super) fn send_event(
    tx: &mut Transaction<'_>,
    machine: &Machine,
    stage: &str,
    cause: Option<Cause>,
) {
    let description = names::cloud_event(stage);
    let data = json!({
        "event": description,
        "name": machine.name,
        "profile": machine.profile,
        "provider": machine.provider.name,
        "driver": machine.provider.driver,
        "island": machine.island,
        "instance_id": machine.instances.first().map(|instance| &instance.id),
    });

    let tag = format!("salt/cloud/{}/{stage}", machine.name);
    let event = SentEvent::new(tag, data.into(), Origin::Cluster, cause);
    tx.effects.push(Effect::Event(Box::new(event)));
}

/// Returns whether another host has taken the name of the machine in `row`. That is so if the
/// machine has never had an instance, and a key was accepted or rejected without its secret.
pub(super) fn has_foreign_key(index: &Index, row: &MachineRow) -> bool {
    let key = index.keys.get(&row.machine.name).filter(|key| key.state != KeyState::Pending);
    let own_secret = row.enrolment.map(|key| names::enrolment_token(secret_id_of(&key)));
    !row.had_instance && key.is_some_and(|key| key.decided_by != own_secret)
}

/// Returns the `instances` whose ids do not occur in `others`.
pub(super) fn except(instances: &[Instance], others: &[Instance]) -> Vec<Instance> {
    let is_other = |instance: &Instance| others.iter().any(|other| other.id == instance.id);
    instances.iter().filter(|instance| !is_other(instance)).cloned().collect()
}

/// Returns whether `machine` was created, and nothing has tried to destroy it since.
pub(super) fn should_exist(machine: &Machine) -> bool {
    matches!(machine.phase, MachinePhase::Enrolling | MachinePhase::Created)
}

pub(super) fn has_accepted_key(index: &Index, name: &MinionId) -> bool {
    index.keys.get(name).is_some_and(|key| key.state == KeyState::Accepted)
}

/// Deletes the enrolment secret of the machine `name`, if it still has one.
fn revoke_enrolment(tx: &mut Transaction<'_>, name: &MinionId) -> Result<(), StoreError> {
    let row = tx.index.automations.cloud.machines.get(name);
    if let Some(key) = row.and_then(|row| row.enrolment) {
        enrolment::delete_enrolment(tx, secret_id_of(&key))?;
    }
    Ok(())
}
