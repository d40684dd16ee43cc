//! The rows of machines, of the listings of cloud minions, and of operations on machines. They are
//! in the table of automations, under their own tag bytes.
//!
//! ```text
//!   M  name     a machine
//!   L  minion   the last listings of a cloud minion
//!   O  jid      an operation in progress
//!   F  jid      a finished operation, which belongs to the history of automations
//! ```

use super::{decode, decode_value, key};
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::cloud::{Machine, Operation, OrphanKind, ProviderStatus};
use saltern_model::reason::Reason;
use saltern_wire::cloud::driver::Change;
use saltern_wire::cloud::{Instance, MachineId};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::Cause;
use saltern_wire::{JobId, LogicalTime, MinionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const TABLE: Table = Table::Automations;

const MACHINE: u8 = b'M';
const LISTINGS: u8 = b'L';
const OPEN: u8 = b'O';
const FINISHED: u8 = b'F';

/// The in-memory copy of all these rows, except for the finished operations.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Cloud {
    pub(crate) machines: BTreeMap<MinionId, MachineRow>,
    pub(crate) listings: BTreeMap<MinionId, ListingsRow>,
    pub(crate) operations: BTreeMap<JobId, OpenOperation>,
}

/// A machine, with the fields that only the state machine uses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MachineRow {
    pub(crate) machine: Machine,
    /// The public key of the machine's enrolment secret, unless its profile installs no minion.
    pub(crate) enrolment: Option<PublicKey>,
    /// A hash of the overrides with which the machine was created. An adopted machine has none.
    pub(crate) overrides_hash: Option<[u8; 32]>,
    /// Whether the provider has ever reported an instance of the machine.
    pub(crate) had_instance: bool,
    /// Whether the provider can leave a new instance out of its listings.
    pub(crate) listings_lag: bool,
    /// The time until which an instance may exist although no listing shows it.
    pub(crate) in_doubt_until: LogicalTime,
    /// The time at which the machine's instances were last observed. An older listing is ignored.
    pub(crate) observed: LogicalTime,
    /// The reaction that has created the machine. The event `created` carries it, even if the
    /// machine enrols after the end of its operation.
    pub(crate) cause: Option<Cause>,
}

impl Encoded for MachineRow {
    const KIND: u8 = 155;
}

/// The last listings of the providers of one cloud minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ListingsRow {
    pub(crate) minion: MinionId,
    /// The reason why the minion did not answer the last request, if it did not.
    pub(crate) error: Option<Reason>,
    pub(crate) providers: BTreeMap<String, ProviderListing>,
}

impl Encoded for ListingsRow {
    const KIND: u8 = 156;
}

/// The part of a provider's last listing that is in no row of a machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProviderListing {
    pub(crate) status: ProviderStatus,
    /// The instances whose tags name no machine of the cluster.
    pub(crate) unrecorded: Vec<Instance>,
}

/// An operation in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct OpenOperation {
    pub(crate) operation: Operation,
    /// The reaction, scheduled run or orchestration that started the operation, if one did.
    pub(crate) cause: Option<Cause>,
    /// The earlier operations for which this one waits.
    pub(crate) queued_behind: Vec<JobId>,
    /// The attempts to get an answer from the cloud minions to `machine.inspect`.
    pub(crate) inspection: Attempts,
    /// The kind that each orphan of the request had when the operator confirmed it.
    pub(crate) orphan_kinds: BTreeMap<MachineId, OrphanKind>,
    /// The changes that providers have yet to confirm, by the position of their task.
    pub(crate) changes: BTreeMap<usize, PendingChange>,
    /// The jobs whose results have not been read yet.
    pub(crate) jobs: Vec<DriverJob>,
    /// The machine and the id of each instance that was destroyed during the inspection. Its
    /// listings may still show them.
    pub(crate) destroyed_meanwhile: BTreeSet<(MachineId, String)>,
    /// The reason why the operation was cancelled, if it was.
    pub(crate) cancelled: Option<Reason>,
}

impl Encoded for OpenOperation {
    const KIND: u8 = 157;
}

/// A change that a task needs from a provider.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PendingChange {
    pub(crate) change: Change,
    pub(crate) attempts: Attempts,
    /// Whether the machine should have an instance, because nothing has tried to destroy it yet.
    pub(crate) expects_instance: bool,
}

/// The state of the retries of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Attempts {
    /// The number of attempts that have failed.
    pub(crate) failed: u32,
    /// The time before which no further attempt starts, or `None` before the first one.
    pub(crate) next: Option<LogicalTime>,
}

/// A job that an operation has opened on cloud minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct DriverJob {
    pub(crate) jid: JobId,
    pub(crate) opened: LogicalTime,
    /// The time at which the operation stops waiting for the job.
    pub(crate) deadline: LogicalTime,
    /// The positions of the tasks whose changes the job makes. An inspection has none.
    pub(crate) tasks: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
struct FinishedRow(Operation);

impl Encoded for FinishedRow {
    const KIND: u8 = 158;
}

/// Each of these methods changes both the table and the in-memory copy.
impl Cloud {
    pub(crate) fn put_machine(&mut self, overlay: &mut Overlay, row: MachineRow) {
        overlay.put(TABLE, name_key(MACHINE, &row.machine.name), saltern_wire::encode(&row));
        self.machines.insert(row.machine.name.clone(), row);
    }

    pub(crate) fn delete_machine(&mut self, overlay: &mut Overlay, name: &MinionId) {
        overlay.delete(TABLE, name_key(MACHINE, name));
        self.machines.remove(name);
    }

    pub(crate) fn put_listings(&mut self, overlay: &mut Overlay, row: ListingsRow) {
        overlay.put(TABLE, name_key(LISTINGS, &row.minion), saltern_wire::encode(&row));
        self.listings.insert(row.minion.clone(), row);
    }

    pub(crate) fn delete_listings(&mut self, overlay: &mut Overlay, minion: &MinionId) {
        overlay.delete(TABLE, name_key(LISTINGS, minion));
        self.listings.remove(minion);
    }

    pub(crate) fn put_operation(&mut self, overlay: &mut Overlay, open: OpenOperation) {
        overlay.put(TABLE, jid_key(OPEN, open.operation.jid), saltern_wire::encode(&open));
        self.operations.insert(open.operation.jid, open);
    }

    pub(crate) fn delete_operation(&mut self, overlay: &mut Overlay, jid: JobId) {
        overlay.delete(TABLE, jid_key(OPEN, jid));
        self.operations.remove(&jid);
    }
}

/// Loads the machines, the listings and the operations in progress.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn load(read: &impl Read) -> Result<Cloud, StoreError> {
    Ok(Cloud {
        machines: load_all(read, MACHINE, |row: &MachineRow| row.machine.name.clone())?,
        listings: load_all(read, LISTINGS, |row: &ListingsRow| row.minion.clone())?,
        operations: load_all(read, OPEN, |open: &OpenOperation| open.operation.jid)?,
    })
}

/// Returns the finished operation `jid`, or `None` if it is not or no longer in the history.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn finished(read: &impl Read, jid: JobId) -> Result<Option<Operation>, StoreError> {
    Ok(super::get::<FinishedRow>(read, TABLE, &jid_key(FINISHED, jid))?.map(|row| row.0))
}

/// Returns the key and the value of the row for a finished `operation`.
pub(crate) fn finished_row(operation: &Operation) -> (Key, Vec<u8>) {
    (jid_key(FINISHED, operation.jid), saltern_wire::codec::encode_as::<FinishedRow>(operation))
}

/// Returns whether `row` is one of this module's rows, and belongs under `key_subject`, which is a
/// row key without its shard prefix.
///
/// Fails if the row cannot be decoded.
pub(super) fn is_row_of(key_subject: &[u8], row: &[u8]) -> Result<bool, StoreError> {
    let expected = match key_subject.first().copied() {
        Some(MACHINE) => name_key(MACHINE, &decode_value::<MachineRow>(TABLE, row)?.machine.name),
        Some(LISTINGS) => name_key(LISTINGS, &decode_value::<ListingsRow>(TABLE, row)?.minion),
        Some(OPEN) => jid_key(OPEN, decode_value::<OpenOperation>(TABLE, row)?.operation.jid),
        Some(FINISHED) => jid_key(FINISHED, decode_value::<FinishedRow>(TABLE, row)?.0.jid),
        Some(_) | None => return Ok(false),
    };
    Ok(super::subject(&expected) == key_subject)
}

fn load_all<K: Ord, R: Encoded>(
    read: &impl Read,
    tag: u8,
    key_of: impl Fn(&R) -> K,
) -> Result<BTreeMap<K, R>, StoreError> {
    let range = KeyRange::prefix(key(&[&[tag]]));
    let mut rows = BTreeMap::new();
    for (row_key, bytes) in read.scan(TABLE, &range, Direction::Forward, usize::MAX)? {
        let row: R = decode(TABLE, &row_key, &bytes)?;
        rows.insert(key_of(&row), row);
    }
    Ok(rows)
}

fn name_key(tag: u8, name: &MinionId) -> Key {
    key(&[&[tag], name.as_str().as_bytes()])
}

fn jid_key(tag: u8, jid: JobId) -> Key {
    key(&[&[tag], &jid.to_bytes()])
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-machine-row" => MachineRow,
    "store-listings-row" => ListingsRow,
    "store-open-operation" => OpenOperation,
    "store-cloud-finished-row" => FinishedRow,
);
