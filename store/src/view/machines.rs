//! Reads the machines that the cluster has created, and the operations on them.

use crate::error::StoreError;
use crate::machine::automation::cloud::next::{NextStep, next_step};
use crate::machine::automation::cloud::orphans;
use crate::table::cloud;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::cloud::{Machine, MachineList, Operation, Orphan};
use saltern_wire::cloud::driver::Order;
use saltern_wire::cloud::{MachineId, MachineSpec};
use saltern_wire::{ClusterId, JobId, LogicalTime, MinionId};
use std::collections::BTreeMap;

/// The step that the leader has to propose for an operation on machines.
#[derive(Debug, Clone, PartialEq)]
pub enum MachineStep {
    /// A step without a job, in which the state machine moves the operation on.
    Advance,
    /// A step that opens a `machine.inspect` job.
    Inspect {
        /// The ordinals of the cloud minions.
        minions: RoaringBitmap,
        /// The machines to validate.
        machines: BTreeMap<MachineId, MachineSpec>,
    },
    /// A step that opens a `machine.change` job.
    Change {
        /// The ordinal of the cloud minion that serves the provider, as a set.
        minions: RoaringBitmap,
        /// The name of the provider.
        provider: String,
        /// The changes to make.
        orders: Vec<Order>,
    },
}

impl Tables {
    /// Returns all machines, the providers, and the orphans at the cluster time `now`. What it says
    /// about instances is as old as the last listing of their provider.
    pub fn machines(&self, now: LogicalTime) -> MachineList {
        let live = self.live();
        let index = &live.index;
        let rows = index.automations.cloud.machines.values();

        // A cloud minion that has failed to answer has listed none of its providers.
        let mut providers = Vec::new();
        for row in orphans::listings(index) {
            for listing in row.providers.values() {
                let mut status = listing.status.clone();
                status.error = row.error.as_ref().map(ToString::to_string).or(status.error);
                providers.push(status);
            }
        }

        let mut found: Vec<Orphan> = orphans::find(index, now).into_values().collect();
        found.sort_by(|left, right| left.name.cmp(&right.name));
        MachineList {
            machines: rows.map(|row| row.machine.clone()).collect(),
            providers,
            orphans: found,
            errors: orphans::listing_errors(index).iter().map(ToString::to_string).collect(),
        }
    }

    /// Returns the machine `name`, or `None` if the cluster has not created such a machine.
    pub fn machine(&self, name: &MinionId) -> Option<Machine> {
        self.live().index.automations.cloud.machines.get(name).map(|row| row.machine.clone())
    }

    /// Returns the operation `jid`, or `None` if it is neither in progress nor in the history.
    ///
    /// Fails if the tables cannot be read.
    pub fn machine_operation(&self, jid: JobId) -> Result<Option<Operation>, StoreError> {
        self.read_checked(|live| match live.index.automations.cloud.operations.get(&jid) {
            Some(open) => Ok(Some(open.operation.clone())),
            None => cloud::finished(&live.kv, jid),
        })
    }

    /// Returns the operations in progress, oldest first.
    pub fn open_machine_operations(&self) -> Vec<Operation> {
        let live = self.live();
        live.index
            .automations
            .cloud
            .operations
            .values()
            .map(|open| open.operation.clone())
            .collect()
    }

    /// Returns whether the runner call `jid` is an operation on machines that is in progress.
    pub fn is_open_machine_operation(&self, jid: JobId) -> bool {
        self.live().index.automations.cloud.operations.contains_key(&jid)
    }

    /// Returns the step that the operation `jid` can take at the cluster time `now`. Returns `None`
    /// if the operation has to wait, or is not in progress.
    pub fn next_machine_step(&self, jid: JobId, now: LogicalTime) -> Option<MachineStep> {
        let live = self.live();
        let open = live.index.automations.cloud.operations.get(&jid)?;

        Some(match next_step(&live.index, open, now)? {
            NextStep::Advance => MachineStep::Advance,
            NextStep::Inspect(minions) => {
                let ids = open.operation.tasks.iter().map(|task| task.id);
                let specs = open.operation.request.as_apply().map(|apply| apply.machines.clone());
                let machines = ids.zip(specs.unwrap_or_default()).collect();
                MachineStep::Inspect { minions, machines }
            }
            NextStep::Change { target, provider, orders } => MachineStep::Change {
                minions: RoaringBitmap::from([target.0]),
                provider: provider.name.clone(),
                orders,
            },
        })
    }

    /// Returns the id that the cluster had when it was founded, or `None` before that. The tags of
    /// instances have this id, because a restore gives the cluster a new one.
    pub fn founding_cluster(&self) -> Option<ClusterId> {
        Some(self.decoded_master_list()?.founding_cluster())
    }
}
