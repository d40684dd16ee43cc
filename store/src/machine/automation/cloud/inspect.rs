//! The stage of an operation in which the cloud minions validate profiles and list providers.
//!
//! A listing is old by the time it is stored. It therefore counts as of the time at which its job
//! was opened, and changes nothing that has been observed since.

use super::jobs::{self, NoReply};
use super::{apply, next, orphans, rows, tasks};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::Transaction;
use crate::table::cloud::{DriverJob, ListingsRow, MachineRow, OpenOperation, ProviderListing};
use saltern_model::automation::AutomationId;
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MachineRequest, ProviderRef, ProviderStatus};
use saltern_model::reason::{Message, Reason};
use saltern_wire::cloud::driver::InspectReply;
use saltern_wire::cloud::{Instance, MachineId, MachineSpec};
use saltern_wire::{LogicalTime, MinionId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of times that silent cloud minions are asked for a listing. A second attempt covers
/// the move of a minion to another master.
const LISTING_ATTEMPTS: u32 = 2;

/// The number of times that silent cloud minions are asked for a profile that no other one has.
/// The attempts take two minutes, so a reaction is not lost when a cloud minion restarts.
const PROFILE_ATTEMPTS: u32 = 8;

/// The answers of all cloud minions to one `machine.inspect`.
pub(super) struct Inspection {
    pub(super) replies: BTreeMap<MinionId, InspectReply>,
    pub(super) failures: BTreeMap<MinionId, NoReply>,
}

impl Inspection {
    /// Checks that this inspection has listed `provider`. The error says why it has not.
    pub(super) fn require_listed(&self, provider: &ProviderRef) -> Result<(), Reason> {
        if let Some(failure) = self.failures.get(&provider.target) {
            return Err(failure.reason.clone());
        }

        let reply = self.replies.get(&provider.target);
        match reply.and_then(|reply| reply.providers.get(&provider.name)?.listing.as_ref()) {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(orphans::cannot_list(provider, &jobs::shorten(error))),
            None => Err(orphans::not_served(provider)),
        }
    }
}

/// Returns whether the sender of `reply` serves the profile of `spec`, whose machine has this `id`.
/// A cloud minion that has the profile but not its provider reports an error, and does not serve
/// it.
pub(super) fn serves(reply: &InspectReply, id: MachineId, spec: &MachineSpec) -> bool {
    let has_provider =
        || reply.providers.values().any(|each| each.profiles.contains(&spec.profile));
    reply.machines.get(&id).is_some_and(|answer| answer.is_ok() || has_provider())
}

/// Reads the replies once the inspection has ended, and decides what each task has to do.
pub(super) fn advance(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
) -> Result<(), StoreError> {
    if let Err(error) = jobs::cloud_minions(tx.index) {
        open.refuse(error.into());
        return Ok(());
    }
    let Some(job) = open.jobs.pop_if(|job| next::has_ended(tx.index, job, tx.time)) else {
        return Ok(());
    };

    let inspection = read(tx, &job)?;
    jobs::back_off(&mut open.inspection, tx.time);
    if needs_another_attempt(open, &inspection) {
        return Ok(());
    }

    store_providers(tx, &inspection);
    let destroyed = std::mem::take(&mut open.destroyed_meanwhile);
    for (minion, reply) in &inspection.replies {
        for (name, report) in &reply.providers {
            if let Some(listing) = &report.listing {
                store_listing(tx, (minion, name), listing, job.opened, &destroyed);
            }
        }
    }

    open.operation.stage = OperationStage::Running;
    if let Some(request) = open.operation.request.as_apply().cloned() {
        apply::decide(tx, open, &request, &inspection)
    } else if open.operation.request == MachineRequest::Query {
        answer_query(tx.index, open);
        Ok(())
    } else {
        orphans::decide(tx, open, &inspection)
    }
}

/// Removes `instances` from the unrecorded instances of the stored listings, and of those that are
/// on their way. They have been destroyed or adopted. Other instances of the same machines stay,
/// so that a duplicate which the provider has listed late is reported.
pub(super) fn remove_from_listings(tx: &mut Transaction<'_>, instances: &[Instance]) {
    if instances.is_empty() {
        return;
    }
    let ids: BTreeSet<_> = instances.iter().map(identity).collect();
    let cloud = &mut tx.index.automations.cloud;

    let stored: Vec<ListingsRow> = cloud.listings.values().cloned().collect();
    for mut row in stored {
        for listing in row.providers.values_mut() {
            listing.unrecorded.retain(|instance| !ids.contains(&identity(instance)));
        }
        cloud.put_listings(&mut tx.overlay, row);
    }

    let is_inspecting = |open: &&OpenOperation| open.operation.stage == OperationStage::Inspecting;
    let inspecting: Vec<_> = cloud.operations.values().filter(is_inspecting).cloned().collect();
    for mut open in inspecting {
        open.destroyed_meanwhile.extend(ids.iter().cloned());
        cloud.put_operation(&mut tx.overlay, open);
    }
}

/// Returns the values that identify `instance` among those of all providers.
fn identity(instance: &Instance) -> (MachineId, String) {
    (instance.machine, instance.id.clone())
}

fn read(tx: &Transaction<'_>, job: &DriverJob) -> Result<Inspection, StoreError> {
    let mut inspection = Inspection { replies: BTreeMap::new(), failures: BTreeMap::new() };
    for minion in &tx.index.settings.cloud_minions {
        match jobs::reply(tx, job, minion)? {
            Ok(reply) => drop(inspection.replies.insert(minion.clone(), reply)),
            Err(failure) => drop(inspection.failures.insert(minion.clone(), failure)),
        }
    }
    Ok(inspection)
}

/// Returns whether a silent cloud minion may have something that the operation needs, and is worth
/// asking again.
fn needs_another_attempt(open: &OpenOperation, inspection: &Inspection) -> bool {
    if inspection.failures.values().all(|failure| failure.is_error) {
        return false;
    }
    let Some(apply) = open.operation.request.as_apply() else {
        return open.inspection.failed < LISTING_ATTEMPTS;
    };

    let is_served = |(task, spec): (&MachineTask, &MachineSpec)| {
        inspection.replies.values().any(|reply| serves(reply, task.id, spec))
    };
    let attempts_max = if apply.test { LISTING_ATTEMPTS } else { PROFILE_ATTEMPTS };
    open.inspection.failed < attempts_max
        && !open.operation.tasks.iter().zip(&apply.machines).all(is_served)
}

/// Stores which providers each cloud minion serves. A minion without a reply keeps its providers.
fn store_providers(tx: &mut Transaction<'_>, inspection: &Inspection) {
    let cloud = &mut tx.index.automations.cloud;
    let mut earlier = cloud.listings.clone();
    let mut take_providers =
        |minion: &MinionId| earlier.remove(minion).map(|row| row.providers).unwrap_or_default();

    for (minion, failure) in &inspection.failures {
        let error = Some(failure.reason.clone());
        let row = ListingsRow { minion: minion.clone(), error, providers: take_providers(minion) };
        cloud.put_listings(&mut tx.overlay, row);
    }

    for (minion, reply) in &inspection.replies {
        let mut known = take_providers(minion);
        let mut providers = BTreeMap::new();
        for (name, report) in &reply.providers {
            let driver = report.driver.clone();
            let provider = ProviderRef { name: name.clone(), driver, target: minion.clone() };
            let same = known.remove(name).filter(|listing| listing.status.provider == provider);
            let mut listing = same.unwrap_or_else(|| ProviderListing {
                status: ProviderStatus { provider, profiles: vec![], listed: None, error: None },
                unrecorded: Vec::new(),
            });
            listing.status.profiles.clone_from(&report.profiles);
            providers.insert(name.clone(), listing);
        }
        let row = ListingsRow { minion: minion.clone(), error: None, providers };
        cloud.put_listings(&mut tx.overlay, row);
    }

    // The remaining minions are no longer cloud minions.
    for minion in earlier.keys() {
        cloud.delete_listings(&mut tx.overlay, minion);
    }
}

/// Stores the `listing` of the provider `name` of the cloud minion `minion`, as of the time
/// `listed`. The instances in `destroyed` no longer exist.
fn store_listing(
    tx: &mut Transaction<'_>,
    (minion, name): (&MinionId, &str),
    listing: &Result<Vec<Instance>, String>,
    listed: LogicalTime,
    destroyed: &BTreeSet<(MachineId, String)>,
) {
    let Some(mut row) = tx.index.automations.cloud.listings.get(minion).cloned() else { return };
    let Some(stored) = row.providers.get_mut(name) else { return };
    if stored.status.listed > Some(listed) {
        return;
    }

    match listing {
        Err(error) => stored.status.error = Some(jobs::shorten(error)),
        Ok(instances) => {
            stored.unrecorded = update_machines(tx, &stored.status.provider, instances, listed);
            stored.unrecorded.retain(|instance| !destroyed.contains(&identity(instance)));
            stored.status.listed = Some(listed);
            stored.status.error = None;
        }
    }
    tx.index.automations.cloud.put_listings(&mut tx.overlay, row);
}

/// Gives the machines of `provider` the `instances` that it had at the time `listed`. Returns the
/// instances that belong to no machine.
fn update_machines(
    tx: &mut Transaction<'_>,
    provider: &ProviderRef,
    instances: &[Instance],
    listed: LogicalTime,
) -> Vec<Instance> {
    let mut by_machine: BTreeMap<MachineId, Vec<Instance>> = BTreeMap::new();
    for instance in instances {
        by_machine.entry(instance.machine).or_default().push(instance.clone());
    }

    let mut changed: Vec<MachineRow> = Vec::new();
    for row in tx.index.automations.cloud.machines.values() {
        let found = by_machine.remove(&row.machine.id).unwrap_or_default();

        // Several providers can use one account, and then list the same instances. A machine moves
        // only if its own provider was renamed, or has moved to another cloud minion.
        let is_own = row.machine.provider == *provider;
        let has_moved = !found.is_empty() && !orphans::is_served(tx.index, &row.machine.provider);
        let lacks_one =
            found.is_empty() || !rows::except(&row.machine.instances, &found).is_empty();
        let may_be_incomplete = lacks_one && listed < row.in_doubt_until;
        if !(is_own || has_moved) || listed < row.observed {
            continue;
        }

        let mut updated = row.clone();
        updated.machine.provider = provider.clone();
        if may_be_incomplete {
            updated.machine.instances.extend(rows::except(&found, &row.machine.instances));
        } else {
            updated.machine.instances = found;
            // The doubt ends now, but still applies to the jobs that were opened earlier.
            updated.in_doubt_until = row.in_doubt_until.min(tx.time);
        }
        if updated != *row {
            changed.push(updated);
        }
    }

    for row in changed {
        rows::put(tx, row);
    }
    by_machine.into_values().flatten().collect()
}

/// Gives a query a task for each machine that its starter may read, and the errors of the listings.
fn answer_query(index: &Index, open: &mut OpenOperation) {
    let call = index.automations.rows.get(&AutomationId::of_runner(open.operation.jid));
    let Some(scope) = call.map(|row| row.automation.definition.grant.machine_scope()) else {
        return;
    };

    let machines = index.automations.cloud.machines.values().map(|row| &row.machine);
    open.operation.tasks = machines
        .filter(|machine| scope.contains(&machine.name))
        .map(|machine| MachineTask { status: TaskStatus::Unchanged, ..tasks::task_for(machine) })
        .collect();
    open.operation.errors = orphans::listing_errors(index).into_iter().map(Message::from).collect();
}
