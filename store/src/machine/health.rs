//! Derives the health of a minion from the summaries of its state runs and plans (ADR 89). The
//! result is one row per minion, so no list of hosts has to read a return.
//!
//! A failed run counts until one of these happens:
//!
//! - The same selection of states runs again. The new result replaces the old one.
//! - A highstate succeeds.
//! - Every state that failed has succeeded in some later run.
//! - Any run succeeds, if the failure is that of an ad hoc run, or of named states that did not
//!   compile. The failure of an SLS that has been deleted could otherwise never be fixed.
//!
//! A state that a plan reports as drifted counts until a later run or dry run finds it in order,
//! until the same selection is applied successfully, or until a newer plan takes its place.
//!
//! An undo counts until a run succeeds that has the same selection, has one of the undone states,
//! or is a highstate. A rollout's rollback does not end it, because the current revision may still
//! have the change. An operator's undo applies no states, so it has no other effect on the health.
//!
//! A dry run neither causes nor fixes a failure. A run that the minion did not attempt changes
//! nothing, and neither does a caller's request for an SLS that does not exist.
//!
//! Runs count in the order in which they took place. Their returns may be stored in another order,
//! if one has several parts or its call is repeated.

use super::{Transaction, quota};
use crate::error::StoreError;
use crate::returns::{RunSummary, StateSet, Summarized};
use crate::table::health::{self, Failure, HealthRow, PlanFinding, RecentRun, Undo};
use crate::table::{job, meta};
use saltern_model::host::{StateRun, UndoSummary};
use saltern_wire::job::Progress;
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::run_report::SALT_CALL;
use saltern_wire::state_call::{RunMode, Selection, StateCall, fingerprint};
use saltern_wire::undo::UNDONE_TAG;
use saltern_wire::{JobId, Ordinal};
use std::time::Duration;

/// The maximum number of unfixed failures per minion, and also that of plans. A minion rarely has
/// more selections of states, and a list of hosts reads them all.
const SELECTIONS_MAX: usize = 8;

/// The maximum number of different runs per minion that are remembered for the sake of a late
/// return. Every return of a state run rewrites them all.
const RECENT_RUNS_MAX: usize = 8;

/// Updates the health of the minion `ordinal` with the `summary` of its return for the job `jid`.
/// Does nothing if the job runs no states. Call it before the minion's progress in the job changes.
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

    // An SLS name that does not exist is the caller's mistake, and says nothing about the host. In
    // a highstate or in the host's own run, the name comes from the top file or from the host's
    // configuration, so there it counts as a failure.
    if states.lacks_named_sls && call.selection != Selection::Highstate && !is_own_run(tx, jid)? {
        return Ok(());
    }

    let progress = job::progress(&tx.overlay, jid, ordinal)?;
    let accepted = progress.filter(|row| row.progress == Progress::Accepted).map(|row| row.since);
    let run = RecentRun {
        jid,
        accepted,
        recorded: tx.time,
        duration_ms: summary.as_ref().ok().and_then(|summary| summary.run_ms),
        call,
        success,
        states: states.clone(),
    };

    let mut row = health::get(&tx.overlay, ordinal)?;
    let mut recent = health::recent_runs(&tx.overlay, ordinal)?;
    row.forget_expired(&tx.index.clock, tx.time);

    if run.call.mode == RunMode::Apply {
        let listed = state_run_of(&run);
        meta::add_to_number(&mut tx.overlay, meta::FAILED_STATES, u64::from(listed.failed))?;
        health::put_run(&mut tx.overlay, ordinal, &mut row, listed);
    }
    let open = tx.index.open.get(&jid);
    let may_have_waited = open.is_none_or(|open| open.batch.is_some() || open.scope.is_some());
    apply_in_order(&mut row, &mut recent, run, may_have_waited);

    health::put(&mut tx.overlay, ordinal, &row);
    let rewritten_bytes = health::put_recent_runs(&mut tx.overlay, ordinal, recent);
    quota::meter_rewrite(tx, jid, ordinal, rewritten_bytes)
}

/// Inserts `run` into the `recent` runs, and applies it to `row`. The runs that have overtaken it
/// are then applied again, so that they override it. [`was_overtaken`] explains `may_have_waited`.
fn apply_in_order(
    row: &mut HealthRow,
    recent: &mut Vec<RecentRun>,
    run: RecentRun,
    may_have_waited: bool,
) {
    let previous = recent.iter().rposition(|stored| !was_overtaken(&run, stored, may_have_waited));
    let position = previous.map_or(0, |previous| previous + 1);

    // The run could undo a newer one that is no longer remembered.
    if position == 0 && recent.len() >= RECENT_RUNS_MAX {
        return;
    }

    recent.insert(position, run);
    for run in &recent[position..] {
        apply_run(row, run);
    }

    // Of two equal runs, the later one has all the effects of both. A steady host thus needs few.
    let is_repeated = |index: usize| {
        let run = &recent[index];
        recent[index + 1..].iter().any(|later| {
            later.call == run.call && later.success == run.success && later.states == run.states
        })
    };
    if let Some(repeated) = (0..recent.len()).find(|index| is_repeated(*index)) {
        recent.remove(repeated);
    } else if recent.len() > RECENT_RUNS_MAX {
        recent.remove(0);
    }
}

/// Returns whether the `new` run took place before the `stored` one. In doubt, it did not.
///
/// `may_have_waited` says whether the masters may have offered the job of `new` after younger jobs,
/// as they do in a batch or a deployment.
fn was_overtaken(new: &RecentRun, stored: &RecentRun, may_have_waited: bool) -> bool {
    // A run that was stored under a wrong clock must not stay the newest one.
    if stored.recorded > new.recorded {
        return false;
    }
    if new.accepted.is_none() && stored.accepted.is_none() {
        return new.jid < stored.jid && !may_have_waited;
    }

    // The return of a short run stands in for its acceptance.
    let start = |run: &RecentRun| run.accepted.unwrap_or(run.recorded).min(run.recorded);
    let end = |run: &RecentRun| match run.duration_ms {
        Some(ms) => start(run).plus(Duration::from_millis(ms)).min(run.recorded),
        None => run.recorded,
    };

    // On the minion, an older job passes a younger one that is still queued.
    let has_started_first = (start(new), new.jid) < (start(stored), stored.jid);
    has_started_first && (new.jid < stored.jid || end(new) < end(stored))
}

/// Updates `row` with `run` as the newest run. Doing so again replaces the run's own findings.
fn apply_run(row: &mut HealthRow, run: &RecentRun) {
    let selection = run.call.selection;
    remove_outdated_drift(row, &run.states);

    match run.call.mode {
        RunMode::Plan { has_leftovers } => {
            let drifted = run.states.drifted.clone();
            let checked = run.recorded;
            add_plan(row, PlanFinding { jid: run.jid, checked, drifted, selection, has_leftovers });
        }
        RunMode::Apply if selection == Selection::Undo => add_undo(row, run),
        RunMode::Apply => {
            let listed = state_run_of(run);
            if listed.success && !run.call.is_rollback {
                end_undos(row, selection, &run.states);
            }
            add_undo(row, run);
            add_run(row, selection, &listed, &run.states);
            row.last_run = Some(listed);
        }
        RunMode::DryRun => {}
    }
}

/// Adds the undo that `run` reports, if it reports one, in place of an equal earlier one.
fn add_undo(row: &mut HealthRow, run: &RecentRun) {
    let selection = run.call.selection;
    let RunSummary { is_undone, undone_ids, .. } = &run.states;
    if !is_undone && (selection != Selection::Undo || undone_ids.is_empty()) {
        return;
    }

    row.undos.retain(|undo| undo.selection != selection || undo.ids != *undone_ids);
    if row.undos.len() >= SELECTIONS_MAX {
        row.undos.remove(0);
    }
    let summary = UndoSummary { jid: run.jid, time: run.recorded, by_operator: !is_undone };
    row.undos.push(Undo { selection, summary, ids: undone_ids.clone() });
}

/// Removes the undos that a successful run of `selection` ends.
fn end_undos(row: &mut HealthRow, selection: Selection, states: &RunSummary) {
    let is_ended = |undo: &Undo| {
        // The fix may have deleted the undone states, so their selection is enough.
        let is_covered = selection == Selection::Highstate || selection == undo.selection;
        (is_covered && states.predicted.is_empty()) || !undo.ids.is_disjoint(&states.redone_ids)
    };
    let (ended, left): (Vec<Undo>, Vec<Undo>) =
        std::mem::take(&mut row.undos).into_iter().partition(is_ended);
    row.undos = left;

    // The result that reports an undo is no state, so no run would ever find it in order.
    for failure in &mut row.failures {
        if ended.iter().any(|undo| undo.summary.jid == failure.run.jid) {
            let report = fingerprint(UNDONE_TAG);
            failure.states.fingerprints.retain(|state| *state != report);
        }
    }
}

/// Returns `run` as the list of a host's runs shows it.
fn state_run_of(run: &RecentRun) -> StateRun {
    let states = &run.states;
    StateRun {
        jid: run.jid,
        time: run.recorded,
        function: run.call.function.clone(),
        success: run.success && states.failed.is_empty(),
        states: states.states.unwrap_or(0),
        changed: states.changed,
        failed: states.failed.count(),
        error: states.error.clone(),
    }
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

/// Returns whether the job `jid` is a run of its minion's own schedule or `startup_states`.
fn is_own_run(tx: &Transaction<'_>, jid: JobId) -> Result<bool, StoreError> {
    let Some(row) = job::get(&tx.overlay, jid)? else { return Ok(false) };
    let job = job::decode_job(jid, &row.job)?;
    Ok(job.user == STARTUP_USER || job.scheduled.is_some_and(|run| run.name != SALT_CALL))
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
        Selection::AdHoc | Selection::Undo => true,
    };

    failure.selection == selection
        || (success && (selection == Selection::Highstate || is_fixed_by_any_success))
}
