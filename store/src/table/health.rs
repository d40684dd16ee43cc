//! The rows that record the health of each minion: its summary, its recent state runs, and the
//! changes to its grains. They outlive the jobs from which they are derived.
//!
//! They share the table of facts, where a byte after the ordinal tells them apart. They have the
//! record kinds 240 to 243, and are deleted together with their minion's key. No timer is needed,
//! because a new state run overwrites an old one and the other rows have a limited size.
//!
//! The summaries of all minions lie together, under the unused ordinal 0. Between the grains, each
//! would be in a block of its own, and a list of a large fleet would not fit into the block cache.

use crate::clock::ClusterClock;
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::returns::{RunSummary, StateSet};
use crate::table::overlay::{Overlay, Read};
use saltern_model::host::{StateRun, UndoSummary};
use saltern_wire::codec::Encoded;
use saltern_wire::opaque::Opaque;
use saltern_wire::state_call::{Selection, StateCall};
use saltern_wire::{JobId, LogicalTime, Ordinal, cast};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time for which state runs are reported. It equals the length of a host's statistics.
pub(crate) const RETENTION: Duration = Duration::from_secs(35 * 24 * 3600);

/// The number of stored runs that changed something or failed, per minion.
const EVENTFUL_SLOTS: u64 = 96;

/// The number of stored runs without changes or failures, per minion. They have their own slots, so
/// that a frequent highstate does not displace the runs that explain a graph.
const QUIET_SLOTS: u64 = 32;

const HEALTH: u8 = b'h';
const RUN: u8 = b'r';
const RECENT_RUNS: u8 = b'o';
const GRAIN_CHANGES: u8 = b'g';

/// The data about one minion that a list of hosts needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthRow {
    /// The operating system and its release, copied from the grains.
    pub(crate) os: Option<String>,
    /// The host's main address, copied from the grains.
    pub(crate) address: Option<String>,
    pub(crate) last_run: Option<StateRun>,
    /// The failed runs that no later run has fixed, oldest first.
    pub(crate) failures: Vec<Failure>,
    /// The newest plan for each selection of states, oldest first.
    pub(crate) plans: Vec<PlanFinding>,
    /// The undos whose states no later run has applied again, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) undos: Vec<Undo>,
    /// The numbers of runs so far, which determine the next slots.
    eventful_runs: u64,
    quiet_runs: u64,
}

/// A failed state run that no later run has fixed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) selection: Selection,
    pub(crate) run: StateRun,
    /// The states that failed and have not succeeded since.
    pub(crate) states: StateSet,
}

/// An undo whose states no later run has applied again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undo {
    /// The selection of the job that has reported the undo.
    pub(crate) selection: Selection,
    pub(crate) summary: UndoSummary,
    /// The fingerprints of the IDs of the undone states, as far as they are tracked.
    pub(crate) ids: BTreeSet<u64>,
}

/// The drift that one plan has found on one minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanFinding {
    /// The id of the job that made the plan.
    pub jid: JobId,
    /// The time at which the minion returned its result.
    pub checked: LogicalTime,
    /// The states that had drifted, and that no later run has fixed or reported again.
    pub drifted: StateSet,
    pub(crate) selection: Selection,
    pub(crate) has_leftovers: bool,
}

/// A run, dry run or plan, with all that is needed to apply it to a [`HealthRow`] again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecentRun {
    pub(crate) jid: JobId,
    /// The time at which the minion accepted the job, if the log has that before the return.
    pub(crate) accepted: Option<LogicalTime>,
    /// The time at which the return was stored.
    pub(crate) recorded: LogicalTime,
    /// The duration that the minion has reported, in milliseconds.
    pub(crate) duration_ms: Option<u64>,
    pub(crate) call: StateCall,
    /// Whether the function has finished and reported success.
    pub(crate) success: bool,
    pub(crate) states: RunSummary,
}

/// A change to one grain. Long values are shortened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredGrainChange {
    pub(crate) time: LogicalTime,
    pub(crate) grain: String,
    /// The former value, or `None` if the grain was added.
    pub(crate) old: Option<Opaque>,
    /// The new value, or `None` if the grain was removed.
    pub(crate) new: Option<Opaque>,
}

#[derive(Serialize, Deserialize)]
struct RunRow(StateRun);

#[derive(Serialize, Deserialize)]
struct GrainChangesRow(Vec<StoredGrainChange>);

#[derive(Serialize, Deserialize)]
struct RecentRunsRow(Vec<RecentRun>);

impl Encoded for HealthRow {
    const KIND: u8 = 240;
}

impl Encoded for RunRow {
    const KIND: u8 = 241;
}

impl Encoded for GrainChangesRow {
    const KIND: u8 = 242;
}

impl Encoded for RecentRunsRow {
    const KIND: u8 = 243;
}

impl HealthRow {
    /// Returns the states that are individually known to have failed, drifted or been undone.
    pub(crate) fn tracked_states(&self) -> BTreeSet<u64> {
        let failed = self.failures.iter().map(|failure| &failure.states);
        let drifted = self.plans.iter().map(|plan| &plan.drifted);
        let tags = failed.chain(drifted).flat_map(|states| &states.fingerprints);
        tags.chain(self.undos.iter().flat_map(|undo| &undo.ids)).copied().collect()
    }

    /// Forgets the failures, plans and undos that are older than [`RETENTION`], except those of the
    /// highstate. Their SLS may have been deleted, so that no run can ever fix them.
    pub(crate) fn forget_expired(&mut self, clock: &ClusterClock, now: LogicalTime) {
        let is_kept = |selection: Selection, time: LogicalTime| {
            selection == Selection::Highstate || clock.age(time, now) < RETENTION
        };
        self.failures.retain(|failure| is_kept(failure.selection, failure.run.time));
        self.plans.retain(|plan| is_kept(plan.selection, plan.checked));
        self.undos.retain(|undo| is_kept(undo.selection, undo.summary.time));
    }
}

/// Returns whether `subject`, a key of the table of facts, belongs to a row of this module.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(
        subject,
        [0, 0, 0, 0, HEALTH, _, _, _, _]
            | [_, _, _, _, GRAIN_CHANGES | RECENT_RUNS]
            | [_, _, _, _, RUN, _]
    )
}

/// Checks that `row` is a valid value for `subject`.
///
/// Fails if the key is malformed or the value cannot be decoded.
pub(crate) fn check(subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    match subject.get(4) {
        Some(&HEALTH) => super::decode_value::<HealthRow>(Table::Facts, row).map(drop),
        Some(&RUN) => super::decode_value::<RunRow>(Table::Facts, row).map(drop),
        Some(&RECENT_RUNS) => super::decode_value::<RecentRunsRow>(Table::Facts, row).map(drop),
        Some(&GRAIN_CHANGES) => super::decode_value::<GrainChangesRow>(Table::Facts, row).map(drop),
        Some(_) | None => Err(super::bad_key(Table::Facts)),
    }
}

fn key(ordinal: Ordinal, suffix: &[u8]) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), suffix])
}

fn summary_key(ordinal: Ordinal) -> Key {
    super::key(&[&[0, 0, 0, 0, HEALTH], &ordinal.0.to_be_bytes()])
}

fn run_key(ordinal: Ordinal, slot: u64) -> Key {
    key(ordinal, &[RUN, cast::saturating::<u8>(slot)])
}

/// Returns the row of the minion `ordinal`, which is empty if nothing was recorded yet.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<HealthRow, StoreError> {
    Ok(super::get(read, Table::Facts, &summary_key(ordinal))?.unwrap_or_default())
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, row: &HealthRow) {
    overlay.put(Table::Facts, summary_key(ordinal), saltern_wire::encode(row));
}

/// Stores `run` in place of the oldest run of its kind. The caller must then store `row`.
pub(crate) fn put_run(overlay: &mut Overlay, ordinal: Ordinal, row: &mut HealthRow, run: StateRun) {
    let slot = if run.success && run.changed == 0 {
        row.quiet_runs += 1;
        EVENTFUL_SLOTS + (row.quiet_runs - 1) % QUIET_SLOTS
    } else {
        row.eventful_runs += 1;
        (row.eventful_runs - 1) % EVENTFUL_SLOTS
    };
    overlay.put(Table::Facts, run_key(ordinal, slot), saltern_wire::encode(&RunRow(run)));
}

/// Returns the stored state runs of the minion `ordinal`, in no useful order.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn runs(read: &impl Read, ordinal: Ordinal) -> Result<Vec<StateRun>, StoreError> {
    let span = KeyRange::prefix(key(ordinal, &[RUN]));
    let rows = read.scan(Table::Facts, &span, Direction::Forward, usize::MAX)?;
    rows.iter()
        .map(|(row_key, row)| Ok(super::decode::<RunRow>(Table::Facts, row_key, row)?.0))
        .collect()
}

/// Returns the newest runs, dry runs and plans of the minion `ordinal`, oldest first.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn recent_runs(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Vec<RecentRun>, StoreError> {
    let row: Option<RecentRunsRow> = super::get(read, Table::Facts, &key(ordinal, &[RECENT_RUNS]))?;
    Ok(row.map(|row| row.0).unwrap_or_default())
}

/// Replaces the recent runs of the minion `ordinal`, and returns the size of their row in bytes.
pub(crate) fn put_recent_runs(
    overlay: &mut Overlay,
    ordinal: Ordinal,
    all: Vec<RecentRun>,
) -> usize {
    let row = saltern_wire::encode(&RecentRunsRow(all));
    let bytes = row.len();
    overlay.put(Table::Facts, key(ordinal, &[RECENT_RUNS]), row);
    bytes
}

/// Returns the stored changes to the grains of the minion `ordinal`, oldest first.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn grain_changes(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Vec<StoredGrainChange>, StoreError> {
    let row: Option<GrainChangesRow> =
        super::get(read, Table::Facts, &key(ordinal, &[GRAIN_CHANGES]))?;
    Ok(row.map(|row| row.0).unwrap_or_default())
}

pub(crate) fn put_grain_changes(
    overlay: &mut Overlay,
    ordinal: Ordinal,
    all: Vec<StoredGrainChange>,
) {
    let row = saltern_wire::encode(&GrainChangesRow(all));
    overlay.put(Table::Facts, key(ordinal, &[GRAIN_CHANGES]), row);
}

/// Deletes all of this module's rows of the minion `ordinal`.
///
/// Fails if the rows cannot be read.
pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) -> Result<(), StoreError> {
    overlay.delete(Table::Facts, summary_key(ordinal));
    overlay.delete(Table::Facts, key(ordinal, &[RECENT_RUNS]));
    overlay.delete(Table::Facts, key(ordinal, &[GRAIN_CHANGES]));

    let span = KeyRange::prefix(key(ordinal, &[RUN]));
    for (row_key, _) in overlay.scan(Table::Facts, &span, Direction::Forward, usize::MAX)? {
        overlay.delete(Table::Facts, Key::from(row_key.as_slice()));
    }
    Ok(())
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-health-row" => HealthRow,
    "store-run-row" => RunRow,
    "store-grain-changes-row" => GrainChangesRow,
    "store-recent-runs-row" => RecentRunsRow,
);
