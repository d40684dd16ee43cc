//! Finds the machines on which the cluster and a provider disagree, and decides how they are pruned
//! or adopted. Nothing removes an orphan unless an operator asks for it.

use super::inspect::{self, Inspection};
use super::{rows, tasks};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::Transaction;
use crate::table::cloud::{ListingsRow, MachineRow, OpenOperation};
use crate::table::facts;
use saltern_model::cloud::operation::TaskStatus;
use saltern_model::cloud::{
    ENROL_WITHIN, MACHINES_MAX, Machine, MachinePhase, MachineRequest, Orphan, OrphanKind,
    ProviderRef,
};
use saltern_model::reason::{CloudReason, Reason};
use saltern_model::refusal::CloudRefusal;
use saltern_wire::LogicalTime;
use saltern_wire::cloud::driver::Change;
use saltern_wire::cloud::{Instance, MachineId, parse_name};
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the orphans at the cluster time `now`, according to the last listings.
pub(crate) fn find(index: &Index, now: LogicalTime) -> BTreeMap<MachineId, Orphan> {
    let mut orphans = BTreeMap::new();
    for listing in listings(index).flat_map(|row| row.providers.values()) {
        let provider = &listing.status.provider;
        for instance in &listing.unrecorded {
            let orphan = orphans.entry(instance.machine).or_insert_with(|| Orphan {
                kind: OrphanKind::Unrecorded,
                name: instance.name.clone(),
                id: instance.machine,
                provider: provider.clone(),
                instances: Vec::new(),
            });

            // Providers that use the same account list the same instances.
            if orphan.provider == *provider {
                orphan.instances.push(instance.clone());
            }
        }
    }

    for row in index.automations.cloud.machines.values() {
        if let Some(kind) = kind_of(index, &row.machine, now) {
            let Machine { name, id, provider, instances, .. } = row.machine.clone();
            orphans.insert(id, Orphan { kind, name, id, provider, instances });
        }
    }
    orphans
}

/// Returns the last listings of the minions that are cloud minions now.
pub(crate) fn listings(index: &Index) -> impl Iterator<Item = &ListingsRow> {
    let all = index.automations.cloud.listings.values();
    all.filter(|row| index.settings.cloud_minions.contains(&row.minion))
}

/// Returns a message for each cloud minion or provider whose instances could not be listed.
pub(crate) fn listing_errors(index: &Index) -> Vec<Reason> {
    let mut errors = Vec::new();
    for row in listings(index) {
        errors.extend(row.error.clone());
        for status in row.providers.values().map(|listing| &listing.status) {
            errors.extend(status.error.iter().map(|error| cannot_list(&status.provider, error)));
        }
    }

    let machines = index.automations.cloud.machines.values();
    let in_use: BTreeSet<&ProviderRef> = machines.map(|row| &row.machine.provider).collect();
    errors.extend(in_use.into_iter().filter(|each| !is_served(index, each)).map(not_served));
    errors
}

/// Returns whether the cloud minion of `provider` still had that provider in its last reply.
pub(super) fn is_served(index: &Index, provider: &ProviderRef) -> bool {
    let row = index.automations.cloud.listings.get(&provider.target);
    let listing = row.and_then(|row| row.providers.get(&provider.name));
    listing.is_some_and(|listing| listing.status.provider == *provider)
        && index.settings.cloud_minions.contains(&provider.target)
}

/// Returns the message for a listing of `provider` that has failed with `error`.
pub(super) fn cannot_list(provider: &ProviderRef, error: &str) -> Reason {
    CloudReason::ListingFailed { provider: provider.clone(), error: error.to_owned() }.into()
}

/// Returns the message for a `provider` that has machines, but is no longer configured.
pub(super) fn not_served(provider: &ProviderRef) -> Reason {
    CloudReason::ProviderNotServed { provider: provider.clone() }.into()
}

/// Decides what each task of an operation does that prunes or adopts orphans. A task acts only if
/// `inspection` shows the same kind of orphan that the operator has confirmed.
pub(super) fn decide(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    inspection: &Inspection,
) -> Result<(), StoreError> {
    let adopts = matches!(open.operation.request, MachineRequest::Record(_));
    let mut orphans = find(tx.index, tx.time);
    let mut adopted = Vec::new();

    for position in 0..open.operation.tasks.len() {
        let task = &mut open.operation.tasks[position];
        let Some(orphan) = orphans.remove(&task.id) else {
            let comment = CloudReason::NoLongerOrphan.into();
            open.end_task(position, TaskStatus::Unchanged, Some(comment));
            continue;
        };
        task.provider = Some(orphan.provider.clone());
        task.instances.clone_from(&orphan.instances);

        let result = if let Err(error) = inspection.require_listed(&orphan.provider) {
            Err(error)
        } else if open.orphan_kinds.get(&orphan.id) != Some(&orphan.kind) {
            Err(CloudReason::OrphanChanged { orphan: Box::new(orphan) }.into())
        } else if adopts {
            adopt(tx, &orphan).map(|comment| {
                adopted.extend_from_slice(&orphan.instances);
                open.end_task(position, TaskStatus::Changed, comment);
            })
        } else {
            pruning_change(tx, &orphan)?.map(|change| tasks::request(open, position, change))
        };
        if let Err(error) = result {
            open.end_task(position, TaskStatus::Failed, Some(error));
        }
    }

    inspect::remove_from_listings(tx, &adopted);
    Ok(())
}

/// Returns the way in which `machine` is an orphan at the time `now`, if it is one.
fn kind_of(index: &Index, machine: &Machine, now: LogicalTime) -> Option<OrphanKind> {
    let is_overdue = index.clock.age(machine.since, now) >= ENROL_WITHIN;
    if machine.instances.len() > 1 && !planted::is(Planted::DuplicateNotReported) {
        Some(OrphanKind::Duplicate)
    } else if rows::should_exist(machine) && machine.instances.is_empty() {
        Some(OrphanKind::Missing)
    } else if machine.phase == MachinePhase::Enrolling && is_overdue {
        Some(OrphanKind::NotEnrolled)
    } else {
        None
    }
}

/// Returns the change that prunes `orphan`, or why it cannot be pruned safely.
///
/// Of several instances with one tag, only one can have enrolled. The addresses in the minion's
/// grains show which one that is.
fn pruning_change(
    tx: &Transaction<'_>,
    orphan: &Orphan,
) -> Result<Result<Change, Reason>, StoreError> {
    if orphan.kind != OrphanKind::Duplicate {
        return Ok(Ok(Change::Destroy));
    }

    let ordinal = tx.index.keys.get(&orphan.name).and_then(|key| key.ordinal);
    let report = ordinal.map(|ordinal| facts::get(&tx.overlay, ordinal)).transpose()?.flatten();
    let addresses = report.map(|report| report.facts.addresses).unwrap_or_default();

    let runs_minion = |instance: &Instance| {
        let mut own = instance.private_ips.iter().chain(&instance.public_ips);
        own.any(|address| addresses.contains(address))
    };
    let spare = orphan.instances.iter().filter(|instance| !runs_minion(instance));
    let spare: BTreeSet<String> = spare.map(|instance| instance.id.clone()).collect();

    Ok(if spare.len() + 1 == orphan.instances.len() {
        Ok(Change::DestroyDuplicates(spare))
    } else {
        Err(CloudReason::InstanceUnknown.into())
    })
}

/// Writes a row for the unrecorded `orphan`, and returns what the operator still has to do.
///
/// Fails if its name is taken or invalid, or if the cluster has too many machines.
fn adopt(tx: &mut Transaction<'_>, orphan: &Orphan) -> Result<Option<Reason>, Reason> {
    let name = parse_name(orphan.name.as_str())
        .map_err(|error| CloudRefusal::InvalidRequest(error.into()))?;
    let machines = &tx.index.automations.cloud.machines;
    if machines.contains_key(&name) {
        return Err(CloudReason::AdoptedNameTaken.into());
    }
    if machines.len() >= MACHINES_MAX {
        return Err(CloudReason::TooManyToAdopt.into());
    }

    // The tag does not prove which key is the machine's, so an operator has to decide.
    let remaining_work = (!rows::has_accepted_key(tx.index, &name))
        .then(|| CloudReason::KeyNotAccepted { name: name.clone() }.into());

    let first = orphan.instances.first();
    let machine = Machine {
        name,
        id: orphan.id,
        profile: first.map(|instance| instance.profile.clone()).unwrap_or_default(),
        provider: orphan.provider.clone(),
        island: first.and_then(|instance| instance.island.clone()),
        phase: MachinePhase::Created,
        since: tx.time,
        error: None,
        instances: orphan.instances.clone(),
    };
    let row = MachineRow {
        machine,
        enrolment: None,
        overrides_hash: None,
        had_instance: true,
        listings_lag: false,
        in_doubt_until: LogicalTime::ZERO,
        observed: tx.time,
        cause: None,
    };
    rows::put(tx, row);
    Ok(remaining_work)
}
