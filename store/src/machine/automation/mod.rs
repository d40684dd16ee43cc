//! Automations, and the fence that makes each of them act exactly once (promise P14, ADR 72).
//!
//! ```text
//!   mod            admins push definitions, and pause and resume them
//!   step           the fenced step of the leader, and an operator's retry
//!   runner         runner and wheel calls, with their events
//!   runner_jobs    the jobs that a Python runner opens
//!   schedule       the records of a schedule's runs, and an operator's extra run and reset
//!   shares         the limits on open jobs and on runner calls in progress
//!   history        the records of reactions, and the results of runner calls
//!   effect         what the jobs of rules and schedules have achieved on their minions
//!   window         the maintenance windows outside of which no work begins
//!   workflow       the rules that orchestrations and rollouts share
//!   orchestration  the start, the progress and the end of an orchestration
//!   rollout        the waves and the failure budget of a rollout
//!   cloud          the operations that create and destroy machines
//! ```
//!
//! # Invariants
//!
//! - A row's version is the log index of the last step, edit, pause or resumption. A log index is
//!   never reused, so neither is a version, even if a name is deleted and defined again.
//! - A step counts only at the version that it names. It writes its actions, its cursor and its
//!   memory in one log entry, or nothing.
//! - Every action is checked against the grant in the row, at the step's position in the log.
//! - While the freeze of a restore stands, no rule, schedule or returner takes a step. Neither the
//!   restore nor the end of its freeze changes a pause.

pub(crate) mod cloud;
pub(crate) mod effect;
mod history;
mod orchestration;
pub(crate) mod rollout;
mod runner;
pub(crate) mod runner_jobs;
mod schedule;
pub(crate) mod shares;
mod step;
pub(crate) mod window;
pub(crate) mod workflow;

pub(super) use history::expire as expire_history;
pub(super) use runner::{cancel_disallowed, cancel_unclaimed};
pub(crate) use step::refusal;

use super::{ApplyError, Transaction};
use crate::command::{AutomationCommand, CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::names;
use crate::table::automation::{self, AutomationRow};
use roaring::RoaringBitmap;
use saltern_model::access::{Actor, Denied, Grant, Role};
use saltern_model::audit::AuditTarget;
use saltern_model::automation::reaction::{ReactionRecord, SkipReason};
use saltern_model::automation::workflow::Starter;
use saltern_model::automation::{
    Automation, AutomationId, Counts, Definition, DefinitionKind, Pause, PauseReason,
    check_definitions,
};
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::LogicalTime;
use saltern_wire::event::Cursor;
use std::collections::BTreeSet;
use std::mem::discriminant;

pub(crate) use orchestration::paused_batches;
pub(super) use orchestration::postpone_waits as postpone_orchestrations;
pub(crate) use schedule::{has_unfinished_batches, minions_at_limit, runner_calls_of};
pub(super) use schedule::{
    other_runs, reset_all as reset_schedules, slots_of_other_runs, supersede_suspended_runs,
    waits_for_earlier_batches,
};

/// Applies a command on automations, on behalf of `actor`.
///
/// Fails with `Conflict` if the command was computed from a row that has changed since, and with
/// `Limit` if it cannot be applied now but may be later.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &AutomationCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let head_before = tx.index.automations.head;
    let actor = actor.cloned().unwrap_or_else(|| Actor {
        name: names::master(tx.proposer),
        role: Role::Admin,
        token: None,
    });

    tx.ignores_windows =
        matches!(command, AutomationCommand::Retry { .. } | AutomationCommand::RunSchedule(_));

    let mut reply = Reply::Done;
    match command {
        AutomationCommand::Push { definitions, based_on } => {
            push(tx, definitions, *based_on, &actor.name)?
        }
        AutomationCommand::SetPaused { id, paused } => set_paused(tx, id, *paused, &actor.name)?,
        AutomationCommand::Step(step) => match runner_jobs::job_of(step) {
            Some((job, batch)) => reply = Reply::Runner(runner_jobs::open(tx, step, job, batch)?),
            None => step::apply(tx, step)?,
        },
        AutomationCommand::MoveCursors(moves) => move_cursors(tx, moves),
        AutomationCommand::ExpireOffline(turns) => super::order::expire_turns(tx, turns)?,
        AutomationCommand::Retry { id, cause, actions } => step::retry(tx, id, cause, actions)?,
        AutomationCommand::RunSchedule(decision) => schedule::run(tx, decision, &actor.name)?,
        AutomationCommand::ResetSchedule(id) => schedule::reset(tx, id)?,
        AutomationCommand::StartRollout { spec, waves } => {
            reply = rollout::start(tx, &Starter::Operator(actor), None, spec, waves)?;
        }
        AutomationCommand::ControlRollout { id, control } => {
            rollout::control(tx, &actor, *id, *control)?;
        }
        AutomationCommand::Run(action) => {
            reply = Reply::Runner(runner::run_for(tx, actor, action)?)
        }
    }

    if tx.index.automations.head != head_before {
        history::store_head(tx)?;
    }
    Ok(reply)
}

/// Checks whether `granted`, the permissions of the actor named `actor_name`, allow `command`.
pub(super) fn authorize(
    granted: &Grant,
    actor_name: &str,
    command: &AutomationCommand,
) -> Result<(), Denied> {
    match command {
        AutomationCommand::Run(action) => runner::authorize(granted, actor_name, action),
        // Applying these commands checks the rollout's functions and minions.
        AutomationCommand::StartRollout { .. } | AutomationCommand::ControlRollout { .. } => {
            granted.require(actor_name, Role::Operator)
        }
        AutomationCommand::Push { .. }
        | AutomationCommand::SetPaused { .. }
        | AutomationCommand::Step(_)
        | AutomationCommand::MoveCursors(_)
        | AutomationCommand::ExpireOffline(_)
        | AutomationCommand::RunSchedule(_)
        | AutomationCommand::ResetSchedule(_)
        | AutomationCommand::Retry { .. } => granted.require(actor_name, Role::Admin),
    }
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &AutomationCommand) -> (&'static str, AuditTarget) {
    match command {
        AutomationCommand::Push { definitions, .. } => {
            let names: Vec<&str> = definitions.iter().map(|each| each.id.0.as_str()).collect();
            (
                "automation.push",
                AuditTarget::Definitions { count: names.len(), names: names.join(", ") },
            )
        }
        AutomationCommand::SetPaused { id, paused: true } => {
            ("automation.pause", AuditTarget::name(id))
        }
        AutomationCommand::SetPaused { id, paused: false } => {
            ("automation.resume", AuditTarget::name(id))
        }
        AutomationCommand::Step(step) => ("automation.step", AuditTarget::name(&step.id)),
        AutomationCommand::MoveCursors(moves) => {
            ("automation.step", AuditTarget::Rules { count: moves.len() })
        }
        AutomationCommand::ExpireOffline(turns) => {
            ("automation.step", AuditTarget::Rules { count: turns.len() })
        }
        AutomationCommand::Retry { id, cause, .. } => {
            ("reactor.retry", AuditTarget::Retry { rule: id.clone(), event: cause.event })
        }
        AutomationCommand::RunSchedule(run) => ("schedule.run", AuditTarget::name(&run.cause.rule)),
        AutomationCommand::ResetSchedule(id) => ("schedule.reset", AuditTarget::name(id)),
        AutomationCommand::StartRollout { spec, .. } => rollout::describe_start(spec),
        AutomationCommand::ControlRollout { id, control } => {
            rollout::describe_control(*id, *control)
        }
        AutomationCommand::Run(action) => runner::describe(action),
    }
}

/// Ends every workflow and runner call after a restore or a recovery, and moves every cursor to
/// this log entry. The former masters may have handled the events before it, so each rule and
/// returner records them as a gap.
///
/// Fails only on a storage error.
pub(super) fn stop_all(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    workflow::interrupt_all(tx)?;
    runner::end_all_as_unknown(tx)?;

    let rows: Vec<AutomationRow> = tx.index.automations.rows.values().cloned().collect();
    for mut row in rows {
        let automation = &mut row.automation;
        let kind = &automation.definition.kind;
        if matches!(kind, DefinitionKind::Returner(_)) {
            // The returner records its gap when it has told the destination.
            automation.gap_after.get_or_insert(automation.cursor);
        } else if matches!(kind, DefinitionKind::Rule(_) | DefinitionKind::Phases(_)) {
            record_gap(tx, automation)?;
        }

        automation.began = Cursor::after_entry(tx.log_index);
        automation.cursor = automation.began;
        row.window = None;
        store_new_version(tx, row);
    }
    history::store_head(tx)
}

/// Records in the history of `rule` that it has passed over the events before this log entry.
fn record_gap(tx: &mut Transaction<'_>, rule: &mut Automation) -> Result<(), StoreError> {
    *rule.counts.skipped.entry(SkipReason::Gap).or_default() += 1;
    let record = ReactionRecord {
        rule: rule.definition.id.clone(),
        event: Cursor { revision: tx.log_index, position: 0 },
        tag: "salt/gap".into(),
        time: tx.time,
        skipped: Some(SkipReason::Gap),
        actions: Vec::new(),
        occurrences: None,
    };
    history::put_record(tx, &record)
}

/// Wakes the automations when the freeze of a restore is lifted. Rules and returners continue at
/// their cursors, but schedules do not make up for the runs that they have missed.
pub(super) fn continue_all(tx: &mut Transaction<'_>) {
    schedule::reset_all(tx);
    for (id, row) in &tx.index.automations.rows {
        if row.automation.definition.is_stopped_by_restore() {
            tx.effects.push(Effect::Automation { id: id.clone() });
        }
    }
}

/// Returns whether the freeze of a restore keeps the automation with this `definition` from acting.
pub(crate) fn is_frozen(index: &Index, definition: &Definition) -> bool {
    definition.is_stopped_by_restore() && crate::table::freeze::of_cluster(&index.freezes).is_some()
}

/// Replaces all definitions. An automation whose name and kind stay the same keeps its cursor and
/// its memory. Any other one begins with the events after this log entry. A push ends no pause.
/// On behalf of the operator `by`, the backlog of a deleted rule is killed, and that of a rule that
/// is no longer ordered is skipped.
///
/// Fails if a definition is invalid, or if the definitions are no longer at the version `based_on`.
fn push(
    tx: &mut Transaction<'_>,
    definitions: &[Definition],
    based_on: Option<u64>,
    by: &str,
) -> Result<(), ApplyError> {
    check_definitions(definitions).map_err(|_| AutomationRefusal::InvalidDefinitions)?;
    let current = tx.index.automations.head.definitions_version;
    if let Some(based_on) = based_on.filter(|based_on| *based_on != current) {
        return Err(AutomationRefusal::DefinitionsChanged { based_on, current }.into());
    }

    window::check_push(tx.index, definitions)?;

    // Delete the definitions that are gone.
    let pushed: BTreeSet<&AutomationId> = definitions.iter().map(|each| &each.id).collect();
    let removed: Vec<AutomationId> = (tx.index.automations.rows.iter())
        .filter(|(id, row)| !is_started(row) && !pushed.contains(id))
        .map(|(id, _)| id.clone())
        .collect();
    let mut has_changed = !removed.is_empty();
    for id in &removed {
        super::order::kill_backlog(tx, id, by);
        delete(tx, id)?;
    }

    for definition in definitions {
        let kind = discriminant(&definition.kind);
        let row = match tx.index.automations.rows.get(&definition.id).cloned() {
            Some(row) if row.automation.definition == *definition => continue,
            Some(mut row) if discriminant(&row.automation.definition.kind) == kind => {
                if row.automation.definition.orders_jobs() && !definition.orders_jobs() {
                    super::order::skip_backlog(tx, &definition.id, by);
                }
                row.automation.definition = definition.clone();
                row.window = None;
                row
            }
            earlier => {
                if earlier.is_some() && !definition.orders_jobs() {
                    super::order::kill_backlog(tx, &definition.id, by);
                }
                automation::delete(&mut tx.overlay, &mut tx.index.automations, &definition.id)?;
                let mut row = new_row(tx, definition.clone());
                row.automation.paused = earlier.and_then(|earlier| earlier.automation.paused);
                if matches!(&definition.kind, DefinitionKind::Schedule(new) if new.start_paused) {
                    let reason = PauseReason::Operator(by.to_owned());
                    row.automation.paused = Some(Pause { since: tx.time, reason });
                }
                row
            }
        };
        store_new_version(tx, row);
        has_changed = true;
    }

    if has_changed {
        tx.index.automations.head.definitions_version = tx.log_index;
        workflow::interrupt_denied(tx)?;
    }
    Ok(())
}

/// Pauses or resumes an automation on behalf of the operator `by`. Repeating it changes nothing.
fn set_paused(
    tx: &mut Transaction<'_>,
    id: &AutomationId,
    paused: bool,
    by: &str,
) -> Result<(), CommandError> {
    let mut row = defined_row(tx.index, id)?;
    match (row.automation.paused.take(), paused) {
        (Some(_), true) | (None, false) => return Ok(()),
        (None, true) => {
            let reason = PauseReason::Operator(by.to_owned());
            row.automation.paused = Some(Pause { since: tx.time, reason });
        }
        (Some(_), false) => {
            row.chained = 0;
            super::order::release_held_jobs(tx, id);
        }
    }

    row.window = None;
    store_new_version(tx, row);
    Ok(())
}

/// Moves each cursor whose row is still at the given version. The version stays, because a step
/// that is on its way handles none of the events that the cursor passes, and so remains valid.
fn move_cursors(tx: &mut Transaction<'_>, moves: &[(AutomationId, u64, Cursor)]) {
    for (id, version, cursor) in moves {
        if let Some(mut row) = tx.index.automations.rows.get(id).cloned()
            && row.automation.version == *version
            && row.automation.cursor < *cursor
        {
            row.automation.cursor = *cursor;
            automation::put(&mut tx.overlay, &mut tx.index.automations, row);
        }
    }
}

/// Returns a copy of the row of the definition `id`. Fails if there is no such definition.
fn defined_row(index: &Index, id: &AutomationId) -> Result<AutomationRow, CommandError> {
    let row = index.automations.rows.get(id).filter(|row| !is_started(row));
    row.cloned().ok_or_else(|| {
        CommandError::Automation(AutomationRefusal::NotFound { name: format!("{id:.255}") })
    })
}

/// Returns whether `row` is that of a runner call or a workflow, which are not definitions.
fn is_started(row: &AutomationRow) -> bool {
    matches!(
        row.automation.definition.kind,
        DefinitionKind::Runner(_) | DefinitionKind::Workflow(_)
    )
}

/// Returns the row of an automation that begins with the events after the current log entry.
fn new_row(tx: &Transaction<'_>, definition: Definition) -> AutomationRow {
    let began = Cursor::after_entry(tx.log_index);
    let automation = Automation {
        definition,
        version: tx.log_index,
        began,
        cursor: began,
        gap_after: None,
        paused: None,
        counts: Counts::default(),
        last_error: None,
    };
    AutomationRow {
        automation,
        memory_len: 0,
        chained_since: LogicalTime::ZERO,
        chained: 0,
        last_run: None,
        window: None,
        failing_minions: RoaringBitmap::new(),
    }
}

/// Stores `row` under a new version, which voids every step that was computed from the old one.
fn store_new_version(tx: &mut Transaction<'_>, mut row: AutomationRow) {
    row.automation.version = tx.log_index;
    tx.effects.push(Effect::Automation { id: row.automation.definition.id.clone() });
    automation::put(&mut tx.overlay, &mut tx.index.automations, row);
}

fn delete(tx: &mut Transaction<'_>, id: &AutomationId) -> Result<(), StoreError> {
    tx.effects.push(Effect::Automation { id: id.clone() });
    automation::delete(&mut tx.overlay, &mut tx.index.automations, id)
}
