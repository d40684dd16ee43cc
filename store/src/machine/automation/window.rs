//! Enforces maintenance windows (ADR 85).
//!
//! The state machine knows no calendar and no time zone. A window is an automation whose fenced
//! step stores the cluster time until which it is open, and only that time is read here.
//!
//! # Invariants
//!
//! - A window is closed unless its stored deadline is in the future. It therefore closes without
//!   any step, and stays closed after a pause, an edit or a jump of the clocks until the leader has
//!   stored a new state.
//! - While its window is closed, a rule takes no step, a schedule takes no step with an action, and
//!   a batch job offers no slot.
//! - A batch job keeps the window with which it was opened, whatever happens to its automation.
//! - Every window that an automation or an open job names exists.

use crate::command::{CommandError, Effect};
use crate::index::Index;
use crate::machine::{Transaction, batch};
use crate::table::automation::AutomationRow;
use saltern_model::automation::window::WindowState;
use saltern_model::automation::{AutomationId, Definition, DefinitionKind, Step};
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::job::Job;
use saltern_wire::{JobId, LogicalTime};
use std::time::Duration;

/// Checks that the window `name` is defined.
///
/// Fails with `NotFound` if it is not.
pub(crate) fn require(index: &Index, name: &AutomationId) -> Result<(), CommandError> {
    let row = index.automations.rows.get(name);
    if row.is_some_and(|row| is_window(&row.automation.definition)) {
        return Ok(());
    }

    Err(AutomationRefusal::WindowNotFound { name: format!("{name:.255}") }.into())
}

/// Returns whether the window `name` is open at the cluster time `now`. An unknown window is
/// closed.
pub(crate) fn is_open(index: &Index, name: &AutomationId, now: LogicalTime) -> bool {
    index.automations.rows.get(name).is_some_and(|row| {
        row.automation.paused.is_none() && row.window.is_some_and(|state| state.is_open_at(now))
    })
}

/// Returns the time for which each start opens the window `name`, or `None` if it is unknown.
pub(super) fn length(index: &Index, name: &AutomationId) -> Option<Duration> {
    let definition = &index.automations.rows.get(name)?.automation.definition;
    let DefinitionKind::Window(window) = &definition.kind else { return None };
    Some(Duration::from_millis(window.length_ms))
}

/// Returns the window within which `job` may offer its slots, if it is opened as a batch now.
pub(in crate::machine) fn of_job(tx: &Transaction<'_>, job: &Job) -> Option<AutomationId> {
    if tx.ignores_windows || super::rollout::ignores_window(job) {
        return None;
    }

    let row = tx.index.automations.rows.get(&job.cause.as_ref()?.rule)?;
    row.automation.definition.window().cloned()
}

/// Checks that the rule or schedule in `row` may take `step` now. Any other automation may.
///
/// Fails with `Conflict` if the automation's window has closed since the step was computed.
pub(super) fn check_step(
    tx: &Transaction<'_>,
    row: &AutomationRow,
    step: &Step,
) -> Result<(), CommandError> {
    let definition = &row.automation.definition;
    let Some(name) = definition.window().filter(|_| is_rule_or_schedule(definition)) else {
        return Ok(());
    };

    // A schedule still records the occurrences that it misses.
    let only_records = matches!(definition.kind, DefinitionKind::Schedule(_))
        && step.decisions.iter().all(|decision| decision.actions.is_empty());
    if only_records || is_open(tx.index, name, tx.time) {
        return Ok(());
    }
    Err(AutomationRefusal::WindowClosed { window: name.clone(), automation: step.id.clone() }
        .into())
}

/// Takes the new state from `step` if `row` is a window. If the window is open, the automations and
/// the batch jobs that use it continue.
pub(super) fn store_state(tx: &mut Transaction<'_>, row: &mut AutomationRow, step: &Step) {
    if !is_window(&row.automation.definition) {
        return;
    }
    row.window = WindowState::of_step(step);
    if !row.window.is_some_and(|state| state.is_open_at(tx.time)) {
        return;
    }

    for (id, user) in &tx.index.automations.rows {
        if user.automation.definition.window() == Some(&step.id) {
            tx.effects.push(Effect::Automation { id: id.clone() });
        }
    }

    // Thousands of jobs may wait, and ticks spread that work over several log entries.
    let waiting: Vec<JobId> = waiting_jobs(tx.index, &step.id).collect();
    for jid in waiting {
        batch::advance_at_next_tick(tx, jid);
    }
}

/// Closes every window until the leader has stored a new state. After a jump of the clocks,
/// a stored deadline no longer says when the calendar closes the window.
pub(in crate::machine) fn forget_states(tx: &mut Transaction<'_>) {
    let rows = tx.index.automations.rows.values();
    let windows = rows.filter(|row| is_window(&row.automation.definition));
    for row in windows.cloned().collect::<Vec<AutomationRow>>() {
        super::store_new_version(tx, AutomationRow { window: None, ..row });
    }
}

/// Checks that a push of `definitions` keeps each window that work in progress still needs. The
/// pushed rules and schedules have been checked already.
///
/// Fails with `Conflict`, and names the work that needs the window.
pub(super) fn check_push(index: &Index, definitions: &[Definition]) -> Result<(), CommandError> {
    let current = || index.automations.rows.values().map(|row| &row.automation.definition);
    let is_kept = |name: &AutomationId| {
        definitions.iter().any(|pushed| pushed.id == *name && is_window(pushed))
    };

    for deleted in current().filter(|each| is_window(each) && !is_kept(&each.id)) {
        let name = &deleted.id;
        let started =
            current().find(|each| each.window() == Some(name) && !is_rule_or_schedule(each));
        let window = name.clone();
        let refusal = match (started, waiting_jobs(index, name).next()) {
            (Some(started), _) => {
                AutomationRefusal::WindowInUse { window, automation: started.id.clone() }
            }
            (None, Some(jid)) => AutomationRefusal::WindowAwaited { window, jid },
            (None, None) => continue,
        };
        return Err(refusal.into());
    }
    Ok(())
}

/// Returns the open batch jobs that have minions left to start within the window `name`.
fn waiting_jobs<'a>(index: &'a Index, name: &'a AutomationId) -> impl Iterator<Item = JobId> + 'a {
    let waiting = index.open.iter().filter(move |(_, job)| {
        !job.queued.is_empty()
            && job.batch.as_ref().is_some_and(|batch| batch.window.as_ref() == Some(name))
    });
    waiting.map(|(jid, _)| *jid)
}

fn is_window(definition: &Definition) -> bool {
    matches!(definition.kind, DefinitionKind::Window(_))
}

fn is_rule_or_schedule(definition: &Definition) -> bool {
    matches!(
        definition.kind,
        DefinitionKind::Rule(_) | DefinitionKind::Phases(_) | DefinitionKind::Schedule(_)
    )
}
