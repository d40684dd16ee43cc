//! Decides which machines of a map are created, and claims their names.
//!
//! A mistake in the request or in a profile stops the whole operation before it creates anything.
//! A problem at a provider fails only the machines that it concerns.

use super::inspect::{self, Inspection};
use super::{jobs, orphans, rows, tasks};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{Transaction, key};
use crate::table::cloud::{MachineRow, OpenOperation};
use saltern_model::cloud::operation::{Apply, TaskStatus};
use saltern_model::cloud::{MACHINES_MAX, Machine, MachinePhase, Orphan, OrphanKind, ProviderRef};
use saltern_model::key::KeyState;
use saltern_model::reason::{CloudReason, Message, Reason};
use saltern_wire::cloud::driver::{Change, Validated};
use saltern_wire::cloud::{MachineId, MachineSpec};
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of notes of an operation. Machines of one profile have the same notes.
const NOTES_MAX: usize = 100;

/// The answer of the one cloud minion that serves the profile of a machine.
struct Served<'a> {
    provider: ProviderRef,
    listings_lag: bool,
    validated: &'a Validated,
}

/// Returns the id that the machine `name` gets if the operation `jid` is the first to claim it.
/// The id is unique because a jid is. It need not be secret.
pub(super) fn new_id(jid: JobId, name: &MinionId) -> MachineId {
    let hash = blake3::derive_key("saltern 2026 machine id", format!("{jid}/{name}").as_bytes());
    MachineId::from_bytes(std::array::from_fn(|at| hash[at]))
}

/// Gives each task the id of the machine that has its name now, or else a new id. A machine whose
/// creation has failed thus keeps its tag, and the next attempt finds what the last one has left.
pub(super) fn choose_ids(index: &Index, open: &mut OpenOperation) {
    let jid = open.operation.jid;
    for task in &mut open.operation.tasks {
        *task = match index.automations.cloud.machines.get(&task.name) {
            Some(row) => tasks::task_for(&row.machine),
            None => super::new_task(task.name.clone(), new_id(jid, &task.name)),
        };
    }
}

/// Decides what each task of `open` does for `request`, and claims the names of the new machines.
pub(super) fn decide(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    request: &Apply,
    inspection: &Inspection,
) -> Result<(), StoreError> {
    let Some(all_served) = validate(tx.index, open, request, inspection) else {
        open.skip_remaining_tasks();
        return Ok(());
    };

    // End the tasks that have nothing to create.
    let orphans = orphans::find(tx.index, tx.time);
    let mut to_create = Vec::new();
    for (position, (spec, served)) in request.machines.iter().zip(all_served).enumerate() {
        let row = tx.index.automations.cloud.machines.get(&spec.name);
        let task = &mut open.operation.tasks[position];
        task.provider = Some(served.provider.clone());
        task.instances = row.map(|row| row.machine.instances.clone()).unwrap_or_default();

        let checked = (inspection.require_listed(&served.provider))
            .and_then(|()| check_at_provider(&spec.name, row, &orphans));
        match (checked, row) {
            (Err(error), _) => open.end_task(position, TaskStatus::Failed, Some(error)),
            (Ok(()), Some(row)) if row.machine.phase != MachinePhase::CreateFailed => {
                keep(open, position, spec, row);
            }
            (Ok(()), _) => to_create.push((position, served)),
        }
    }

    if let Err(error) = check_count(tx.index, request, to_create.len()) {
        open.refuse(error);
        return Ok(());
    }
    for (position, served) in to_create {
        if request.test {
            open.end_task(position, TaskStatus::Changed, None);
        } else {
            claim(tx, open, position, request, served)?;
        }
    }
    Ok(())
}

/// Returns the provider of each machine of `request`, and adds the cloud minions' notes to `open`.
/// If any machines are invalid, fails their tasks and returns `None`.
fn validate<'a>(
    index: &Index,
    open: &mut OpenOperation,
    request: &Apply,
    inspection: &'a Inspection,
) -> Option<Vec<Served<'a>>> {
    let mut all_served = Vec::new();
    let mut notes = BTreeSet::new();
    for (position, spec) in request.machines.iter().enumerate() {
        let id = open.operation.tasks[position].id;
        let checked = find_provider(inspection, id, spec).and_then(|served| {
            match index.automations.cloud.machines.get(&spec.name) {
                Some(row) if rows::has_foreign_key(index, row) => {
                    return Err(name_taken(&spec.name));
                }
                Some(row) => check_existing(&row.machine, spec, request, &served.provider)?,
                None => check_new_name(index, &spec.name)?,
            }
            Ok(served)
        });

        match checked {
            Ok(served) => {
                notes.extend(served.validated.notes.iter().map(|note| jobs::shorten(note)));
                all_served.push(served);
            }
            Err(error) => open.end_task(position, TaskStatus::Failed, Some(error)),
        }
    }

    open.operation.notes.extend(notes.into_iter().take(NOTES_MAX).map(Message::from));
    (all_served.len() == request.machines.len()).then_some(all_served)
}

/// Finds the cloud minion that serves the profile of `spec`, whose machine has this `id`.
///
/// Fails unless there is exactly one, and it has found the machine's configuration valid.
fn find_provider<'a>(
    inspection: &'a Inspection,
    id: MachineId,
    spec: &MachineSpec,
) -> Result<Served<'a>, Reason> {
    let profile = jobs::shorten(&spec.profile);
    let replies = &inspection.replies;
    let mut serving = replies.iter().filter(|(_, reply)| inspect::serves(reply, id, spec));
    let Some((target, reply)) = serving.next() else {
        let mistake = replies.values().find_map(|reply| reply.machines.get(&id)?.as_ref().err());
        return Err(match (inspection.failures.values().next(), mistake) {
            (Some(failure), _) => {
                CloudReason::ProfileUnknown { profile, reason: Box::new(failure.reason.clone()) }
                    .into()
            }
            (None, Some(mistake)) => Reason::Text(jobs::shorten(mistake)),
            (None, None) => CloudReason::ProfileNotServed { profile }.into(),
        });
    };

    let validated =
        reply.machines[&id].as_ref().map_err(|error| Reason::Text(jobs::shorten(error)))?;
    if let Some((other, _)) = serving.next() {
        return Err(CloudReason::ProfileServedTwice {
            profile,
            provider: validated.provider.clone(),
            first: target.clone(),
            second: other.clone(),
        }
        .into());
    }

    let name = validated.provider.clone();
    let report = (reply.providers.get(&name)).ok_or_else(|| CloudReason::ProviderNotReported {
        minion: target.clone(),
        provider: name.clone(),
    })?;
    let provider = ProviderRef { name, driver: report.driver.clone(), target: target.clone() };
    Ok(Served { provider, listings_lag: report.listings_lag, validated })
}

/// Checks that a new machine could enrol as `name` without taking the place of another minion.
fn check_new_name(index: &Index, name: &MinionId) -> Result<(), Reason> {
    // Anyone can submit a key. A pending one gives way to the machine's enrolment token.
    if index.keys.get(name).is_some_and(|key| key.state != KeyState::Pending) {
        return Err(name_taken(name));
    }

    // The creator of such a machine would otherwise be trusted with the work of other operators.
    if index.settings.cloud_minions.contains(name) {
        return Err(CloudReason::NameOfCloudMinion { name: name.clone() }.into());
    }

    let mut machines = index.automations.cloud.machines.keys();
    if let Some(other) = machines.find(|other| other.as_str().eq_ignore_ascii_case(name.as_str())) {
        return Err(CloudReason::NameDiffersInCase { other: other.clone() }.into());
    }
    key::check_spellings(index, [name]).map_err(Reason::Refused)
}

fn name_taken(name: &MinionId) -> Reason {
    CloudReason::NameTaken { name: name.clone() }.into()
}

/// Checks that an existing `machine` is the one that `spec` and `request` describe.
fn check_existing(
    machine: &Machine,
    spec: &MachineSpec,
    request: &Apply,
    provider: &ProviderRef,
) -> Result<(), Reason> {
    // The operator may correct the profile of a machine that its provider has refused.
    let has_no_instance =
        machine.phase == MachinePhase::CreateFailed && machine.instances.is_empty();

    let difference = if machine.provider != *provider {
        CloudReason::OtherProvider { provider: machine.provider.clone() }
    } else if machine.profile != spec.profile && !has_no_instance {
        CloudReason::OtherProfile { profile: machine.profile.clone() }
    } else if request.island.is_some() && request.island != machine.island {
        machine
            .island
            .clone()
            .map_or(CloudReason::NoIsland, |island| CloudReason::OtherIsland { island })
    } else {
        return Ok(());
    };
    Err(difference.into())
}

/// Checks that the cluster and the providers agree on whether the machine `name` exists. `row` is
/// its row, if it has one.
fn check_at_provider(
    name: &MinionId,
    row: Option<&MachineRow>,
    orphans: &BTreeMap<MachineId, Orphan>,
) -> Result<(), Reason> {
    if row.is_some_and(|row| row.machine.phase == MachinePhase::DestroyFailed) {
        return Err(CloudReason::DestructionFailed.into());
    }

    let disagreement = match row {
        Some(row) => orphans.get(&row.machine.id).filter(|each| each.kind == OrphanKind::Missing),
        None => orphans.values().find(|orphan| orphan.name == *name),
    };
    disagreement.map_or(Ok(()), |orphan| {
        Err(CloudReason::Orphaned { orphan: Box::new(orphan.clone()) }.into())
    })
}

/// Checks that `request` may create `count` machines.
fn check_count(index: &Index, request: &Apply, count: usize) -> Result<(), Reason> {
    if let Some(max) = request.new_machines_max.filter(|max| count > *max && !request.test) {
        return Err(CloudReason::NotConfirmed { count, max }.into());
    }
    if index.automations.cloud.machines.len() + count > MACHINES_MAX {
        return Err(CloudReason::TooManyToCreate { count }.into());
    }
    Ok(())
}

/// Handles the task at `position`, whose machine already exists with this `row`.
fn keep(open: &mut OpenOperation, position: usize, spec: &MachineSpec, row: &MachineRow) {
    if row.overrides_hash.is_some_and(|hash| hash != overrides_hash(spec)) {
        open.operation.notes.push(CloudReason::OtherKeys { name: spec.name.clone() }.into());
    }

    let is_enrolling = row.machine.phase == MachinePhase::Enrolling;
    if is_enrolling && open.waits_for_enrolment() {
        open.operation.tasks[position].status = TaskStatus::Enrolling;
    } else {
        let comment = is_enrolling.then(|| CloudReason::NotEnrolledYet.into());
        open.end_task(position, TaskStatus::Unchanged, comment);
    }
}

/// Writes the row for the machine of the task at `position`, and makes the task create it.
fn claim(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    position: usize,
    request: &Apply,
    served: Served<'_>,
) -> Result<(), StoreError> {
    let spec = &request.machines[position];
    let task = &open.operation.tasks[position];
    let failed_before = rows::of_task(tx.index, task);
    let island = failed_before.map_or(&request.island, |row| &row.machine.island).clone();
    let enrolment = served.validated.enrolment;

    let machine = Machine {
        name: spec.name.clone(),
        id: task.id,
        profile: spec.profile.clone(),
        provider: served.provider,
        island: island.clone(),
        phase: MachinePhase::Creating,
        since: tx.time,
        error: None,
        instances: task.instances.clone(),
    };
    let row = MachineRow {
        machine,
        enrolment,
        overrides_hash: Some(overrides_hash(spec)),
        had_instance: failed_before.is_some_and(|row| row.had_instance),
        listings_lag: served.listings_lag,
        in_doubt_until: failed_before.map_or(LogicalTime::ZERO, |row| row.in_doubt_until),
        observed: tx.time,
        cause: open.cause.clone(),
    };
    rows::claim(tx, row)?;

    let spec = Box::new(spec.clone());
    tasks::request(open, position, Change::Create { spec, island, enrolment });
    Ok(())
}

/// Returns a hash of the overrides of `spec` that does not depend on the order of their keys.
fn overrides_hash(spec: &MachineSpec) -> [u8; 32] {
    let mut overrides = Value::Object(spec.overrides.clone());
    overrides.sort_all_objects();
    *blake3::hash(overrides.to_string().as_bytes()).as_bytes()
}
