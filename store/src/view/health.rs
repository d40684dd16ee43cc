//! Reads the health of minions: their state runs, their drift, and the changes to their grains.

use crate::error::StoreError;
use crate::table::health::{self, PlanFinding, RETENTION};
use crate::table::meta;
use crate::tables::Tables;
use saltern_model::host::{DriftSummary, GrainChange, StateRun, UndoSummary};
use saltern_wire::Ordinal;
use saltern_wire::opaque::Opaque;

/// The data about one minion that a list of hosts needs. Reading it decodes no grains or returns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthRecord {
    /// The operating system and its release.
    pub os: Option<String>,
    /// The host's main IP address.
    pub address: Option<String>,
    /// The newest state run that was not a dry run.
    pub last_run: Option<StateRun>,
    /// The newest failed run that no later run has fixed.
    pub failed_run: Option<StateRun>,
    /// The newest undo whose states no later run has applied again.
    pub undone: Option<UndoSummary>,
    /// The newest plan for each selection of states, oldest first.
    pub plans: Vec<PlanFinding>,
}

/// The numbers of failures since the cluster was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailureTotals {
    /// The number of jobs that have failed on at least one minion.
    pub jobs: u64,
    /// The number of returns that are failures.
    pub returns: u64,
    /// The number of states that have failed in runs that were not dry runs.
    pub states: u64,
}

impl HealthRecord {
    /// Returns the extent of the minion's drift, or `None` if it has none.
    pub fn drift(&self) -> Option<DriftSummary> {
        let newest = self.plans.iter().rfind(|plan| plan.drifted.count() > 0)?;
        let states = self.plans.iter().map(|plan| plan.drifted.count()).sum();
        Some(DriftSummary { jid: newest.jid, checked: newest.checked, states })
    }
}

impl Tables {
    /// Returns the health of the minion `ordinal`. The record is empty if nothing is known.
    ///
    /// Fails if the tables cannot be read.
    pub fn health_of(&self, ordinal: Ordinal) -> Result<HealthRecord, StoreError> {
        self.read_checked(|live| {
            let mut row = health::get(&live.kv, ordinal)?;
            row.forget_expired(&live.index.clock, live.index.time);
            Ok(HealthRecord {
                failed_run: row.failures.pop().map(|failure| explain(failure.run)),
                undone: row.undos.last().map(|undo| undo.summary),
                os: row.os,
                address: row.address,
                last_run: row.last_run.map(explain),
                plans: row.plans,
            })
        })
    }

    /// Returns the state runs of the minion `ordinal` in the last 35 days, oldest first. Dry runs
    /// are not included. Of frequent runs, only the newest ones are stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn state_runs(&self, ordinal: Ordinal) -> Result<Vec<StateRun>, StoreError> {
        let mut runs = self.read_checked(|live| {
            let mut runs = health::runs(&live.kv, ordinal)?;
            runs.retain(|run| live.index.clock.age(run.time, live.index.time) < RETENTION);
            Ok(runs)
        })?;
        runs.sort_by_key(|run| (run.time, run.jid));
        Ok(runs.into_iter().map(explain).collect())
    }

    /// Returns the stored changes to the grains of the minion `ordinal`, newest first.
    ///
    /// Fails if the tables cannot be read.
    pub fn grain_changes(&self, ordinal: Ordinal) -> Result<Vec<GrainChange>, StoreError> {
        let stored = self.read_checked(|live| health::grain_changes(&live.kv, ordinal))?;
        let decode = |value: Option<Opaque>| {
            value.map(|value| value.decode_opaque_or_note()).unwrap_or_default()
        };
        let changes = stored.into_iter().rev().map(|change| GrainChange {
            time: change.time,
            grain: change.grain,
            old: decode(change.old),
            new: decode(change.new),
        });
        Ok(changes.collect())
    }

    /// Returns the numbers of failed jobs, returns and states.
    ///
    /// Fails if the tables cannot be read.
    pub fn failure_totals(&self) -> Result<FailureTotals, StoreError> {
        self.read_checked(|live| {
            Ok(FailureTotals {
                jobs: meta::number(&live.kv, meta::FAILED_JOBS)?.unwrap_or(0),
                returns: meta::number(&live.kv, meta::FAILED_RETURNS)?.unwrap_or(0),
                states: meta::number(&live.kv, meta::FAILED_STATES)?.unwrap_or(0),
            })
        })
    }
}

/// Gives an error to a `run` that failed because its return was unusable.
fn explain(mut run: StateRun) -> StateRun {
    if !run.success && run.error.is_none() {
        run.error = Some("the cluster cannot store the return; its job shows the reason".into());
    }
    run
}
