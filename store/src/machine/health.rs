//! Derives the health of a minion from the summaries of its state runs and plans (ADR 89).
//!
//! A failed run counts until one of these happens:
//!
//! - The same selection of states runs again. The new result replaces the old one.
//! - A highstate succeeds.
//! - Every state that failed has succeeded in some later run.
//! - Any run succeeds, if the failure is that of an ad hoc run, or of named states that did not
//!   compile. A mistyped SLS name could otherwise never be fixed.
//!
//! A state that a plan reports as drifted counts until a later run or dry run finds it in order,
//! until the same selection is applied successfully, or until a newer plan takes its place.
//!
//! A dry run neither causes nor fixes a failure. A run that the minion did not attempt changes
//! nothing.

use super::Transaction;
use crate::error::StoreError;
use crate::returns::{RunSummary, StateSet, Summarized};
use crate::table::health::{self, Failure, HealthRow, PlanFinding};
use crate::table::{job, meta};
use saltern_wire::api::host::StateRun;
use saltern_wire::state_call::{RunMode, Selection, StateCall};
use saltern_wire::{JobId, Ordinal};

/// The maximum number of unfixed failures per minion, and also that of plans. A minion rarely has
/// more selections of states, and a list of hosts reads them all.
const SELECTIONS_MAX: usize = 8;

/// Updates the health of the minion `ordinal` with the `summary` of its return for the job `jid`.
/// Does nothing if the job runs no states.
///
/// Fails only on a storage error.
pub(super) fn record_return(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    summary: &Summarized,
) -> Result<(), StoreError> {
    let Some(call) = state_call_of(tx, jid)? else { return Ok(()) };

    // The rows of a deleted minion must not come back with a late return.
    if !tx.index.accepted.contains(ordinal.0) {
        return Ok(());
    }

    let unusable = RunSummary::default();
    let (success, states) = match summary {
        Ok(summary) => {
            let Some(states) = summary.run.as_deref() else { return Ok(()) };
            (summary.success && summary.kind.has_finished(), states)
        }
        Err(_) => (false, &unusable),
    };

    // Without state results, only the failure of a real run says something about the host.
    if states.states.is_none() && call.mode != RunMode::Apply {
        return Ok(());
    }

    let mut row = health::get(&tx.overlay, ordinal)?;
    row.forget_expired(tx.time);
    remove_outdated_drift(&mut row, states);

    match call.mode {
        RunMode::Plan { has_leftovers } => {
            let drifted = states.drifted.clone();
            let selection = call.selection;
            add_plan(
                &mut row,
                PlanFinding { jid, checked: tx.time, drifted, selection, has_leftovers },
            );
        }
        RunMode::Apply => {
            let run = StateRun {
                jid,
                time: tx.time,
                function: call.function.clone(),
                success: success && states.failed.is_empty(),
                states: states.states.unwrap_or(0),
                changed: states.changed,
                failed: states.failed.count(),
                error: states.error.clone(),
            };
            meta::add_to_number(&mut tx.overlay, meta::FAILED_STATES, u64::from(run.failed))?;
            add_run(&mut row, call.selection, &run, states);
            health::put_run(&mut tx.overlay, ordinal, &mut row, run);
        }
        RunMode::DryRun => {}
    }

    health::put(&mut tx.overlay, ordinal, &row);
    Ok(())
}

/// Returns the classification of the job `jid`, or `None` if the job runs no states.
fn state_call_of(tx: &Transaction<'_>, jid: JobId) -> Result<Option<StateCall>, StoreError> {
    if let Some(open) = tx.index.open.get(&jid) {
        return Ok(open.state_call.clone());
    }

    // The signature is not verified again, because the job comes from the log.
    let Some(row) = job::get(&tx.overlay, jid)? else { return Ok(None) };
    let job = job::decode_job(jid, &row.job)?;
    Ok(job.excerpt.state_call)
}

/// Removes from the earlier plans the states that `states` shows to be in order, or reports as
/// drifted again.
fn remove_outdated_drift(row: &mut HealthRow, states: &RunSummary) {
    let is_outdated =
        |state: &u64| states.in_order.contains(state) || states.drifted_again.contains(state);
    for plan in &mut row.plans {
        plan.drifted.fingerprints.retain(|state| !is_outdated(state));
    }
}

/// Forgets the drift that plans have found in `selection`.
fn clear_drift(row: &mut HealthRow, selection: Selection) {
    for plan in row.plans.iter_mut().filter(|plan| plan.selection == selection) {
        plan.drifted = StateSet::default();
    }
}

/// Adds a plan in place of the earlier one of its selection. An earlier plan that looked for
/// leftovers stays listed for their sake, unless the new plan looks for them too.
fn add_plan(row: &mut HealthRow, new: PlanFinding) {
    clear_drift(row, new.selection);
    row.plans.retain(|plan| {
        plan.selection != new.selection || (plan.has_leftovers && !new.has_leftovers)
    });

    if row.plans.len() >= SELECTIONS_MAX {
        let without_drift = row.plans.iter().position(|plan| plan.drifted.count() == 0);
        row.plans.remove(without_drift.unwrap_or(0));
    }
    row.plans.push(new);
}

/// Removes the failures and the drift that a real `run` has fixed, and adds its own failure.
fn add_run(row: &mut HealthRow, selection: Selection, run: &StateRun, states: &RunSummary) {
    // A minion in test mode, or a state with `test: true`, only predicts its changes. Such a
    // success says nothing about the states that were not applied.
    let predicted = &states.predicted;
    let is_inconclusive = run.success && !predicted.is_empty();
    if run.success && !is_inconclusive {
        clear_drift(row, selection);
    }

    row.failures.retain_mut(|failure| {
        failure.states.fingerprints.retain(|state| !states.in_order.contains(state));
        if failure.run.failed > 0 && failure.states.is_empty() {
            return false;
        }
        let may_be_unapplied = failure.states.untracked > 0
            || (predicted.untracked > 0 && !failure.states.is_empty())
            || failure
                .states
                .fingerprints
                .iter()
                .any(|state| predicted.fingerprints.contains(state));
        (is_inconclusive && may_be_unapplied) || !is_superseded(failure, selection, run.success)
    });

    if !run.success {
        if row.failures.len() >= SELECTIONS_MAX {
            let is_minor = |failure: &Failure| failure.selection != Selection::Highstate;
            let oldest_minor = row.failures.iter().position(is_minor);
            row.failures.remove(oldest_minor.unwrap_or(0));
        }
        let states = states.failed.clone();
        row.failures.push(Failure { selection, run: run.clone(), states });
    }
}

/// Returns whether `failure` no longer counts after a run of `selection`.
fn is_superseded(failure: &Failure, selection: Selection, success: bool) -> bool {
    let is_fixed_by_any_success = match failure.selection {
        Selection::Highstate => false,
        Selection::Named(_) => failure.run.failed == 0,
        Selection::AdHoc => true,
    };

    failure.selection == selection
        || (success && (selection == Selection::Highstate || is_fixed_by_any_success))
}
