//! The fenced step, in which an automation acts, and an operator's retry of failed actions.
//!
//! An action can go wrong in two ways:
//!
//! - A problem that may pass, such as a full share of open jobs, refuses the whole step with
//!   `Limit`. The cursor stays, and the leader tries again. [`check_resources`] finds all of these
//!   before anything is written.
//! - A problem that stays, such as a missing permission, is recorded as the action's outcome. The
//!   other actions run and the cursor moves, so that one bad event cannot block a rule.

use super::{cloud, effect, history, runner, schedule, shares, window, workflow};
use crate::command::{CommandError, Effect};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, access, audit, job, names, quota};
use crate::table::automation::{self, AutomationRow};
use crate::table::overlay::Read;
use saltern_model::access::Denied;
use saltern_model::audit::{AuditOutcome, AuditTarget};
use saltern_model::automation::reaction::{
    ActionOutcome, ActionRecord, ActionSource, ReactionRecord, SkipReason,
};
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision, STEP_ACTIONS_MAX};
use saltern_model::automation::workflow::Starter;
use saltern_model::automation::{
    AutomationId, Definition, DefinitionKind, LastError, Pause, PauseReason, Step,
};
use saltern_model::batch::BatchPolicy;
use saltern_model::event::SentEvent;
use saltern_model::reason::{Message, Reason};
use saltern_model::refusal::{AutomationRefusal, RefusalKind};
use saltern_wire::crypto::Signed;
use saltern_wire::event::{Cause, Cursor, Origin};
use saltern_wire::job::Job;
use saltern_wire::limits::JOB_BYTES_MAX;
use saltern_wire::plan::APPLY_PLAN;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of events caused by rules at which a rule pauses itself, if it acts on all of them
/// within [`CHAINED_PERIOD`]. The limit on a chain's length alone would allow minions⁸ jobs.
const CHAINED_MAX: u64 = 10_000;

/// The period for which [`CHAINED_MAX`] counts.
const CHAINED_PERIOD: Duration = Duration::from_secs(600);

/// The maximum number of values in the memory of one automation. A rule stores at most one for each
/// sender, so this is far above the size of a fleet.
const MEMORY_LEN_MAX: u64 = 200_000;

/// The actions of one reaction, each with its place in a reaction file.
type Actions = [(ActionSource, Action)];

/// Applies all of a step, or nothing.
///
/// Fails with `Conflict` if the row has changed since the step was computed, and with `Limit` if
/// the step may succeed later.
pub(super) fn apply(tx: &mut Transaction<'_>, step: &Step) -> Result<(), ApplyError> {
    let mut row = fenced_row(tx, step)?;
    if let Some(open) = row.automation.definition.workflow() {
        return workflow::step(tx, open, step);
    }
    if let Some(jid) = step.id.runner()
        && let Some(open) = tx.index.automations.cloud.operations.get(&jid).cloned()
    {
        if let DefinitionKind::Runner(started) = &row.automation.definition.kind
            && let Some(actor) = &started.actor
        {
            access::require_not_suspended(tx.index, tx.time, actor)?;
        }
        return cloud::step(tx, &row, open, step);
    }
    window::check_step(tx, &row, step)?;

    // A runner call ends with its result. Its other steps only change its memory.
    if let DefinitionKind::Runner(started) = &row.automation.definition.kind
        && let Some(decision) = step.decisions.last()
        && let [returned @ .., (_, Action::FinishRunner(result))] = decision.actions.as_slice()
    {
        if let Some(cause) = started.cause.as_ref().filter(|_| !returned.is_empty()) {
            perform_returned(tx, cause, returned)?;
        }
        return Ok(runner::finish(tx, started, result.clone().map_err(Message::from))?);
    }
    if let DefinitionKind::Runner(started) = &row.automation.definition.kind
        && let Some(decision) = step.decisions.last()
        && let [(_, Action::FinishRead { value, status })] = decision.actions.as_slice()
    {
        return Ok(runner::finish_read(tx, started, value, status)?);
    }

    let reactions: Vec<&Actions> =
        step.decisions.iter().map(|decision| decision.actions.as_slice()).collect();
    check_resources(tx, &step.id, &reactions)?;
    row.memory_len = memory_len_after(tx, &row, step)?;

    // Nothing is refused from here on.
    for (name, value) in &step.memory {
        automation::put_memory(&mut tx.overlay, &step.id, name, value.as_ref());
    }
    for (position, decision) in (0..).zip(&step.decisions) {
        match decision.occurrences.clone() {
            Some(occurrences) => schedule::decide(tx, &mut row, decision, occurrences, position)?,
            None => quota::charge_decision(tx, decision, |tx| decide(tx, &mut row, decision))?,
        }
    }
    pause_if_looping(tx, &mut row, &step.decisions)?;
    window::store_state(tx, &mut row, step);

    row.automation.cursor = row.automation.cursor.max(step.cursor);
    super::store_new_version(tx, row);
    Ok(())
}

/// Runs `actions` in the place of failed actions of the rule `id`, in its reaction to the event in
/// `cause`. A failure is replaced by the new outcome, so of two equal retries only one acts. A
/// job that has failed stays in the record, and remembers the minions on which it was retried.
///
/// Fails with `Conflict` if one of the actions has not failed, and with `Limit` if the retry may
/// succeed later.
pub(super) fn retry(
    tx: &mut Transaction<'_>,
    id: &AutomationId,
    cause: &Cause,
    actions: &Actions,
) -> Result<(), ApplyError> {
    let mut row = super::defined_row(tx.index, id)?;
    let record = automation::record(&tx.overlay, cause.event, id)?;
    let mut record = record.ok_or_else(|| {
        CommandError::Automation(AutomationRefusal::ReactionNotFound {
            automation: id.clone(),
            event: cause.event,
        })
    })?;

    let is_retried_by = |earlier: &ActionRecord, source: &ActionSource| {
        matches!(earlier.outcome, ActionOutcome::Failed(_))
            && earlier.source.file == source.file
            && (earlier.source.id.is_none() || earlier.source.id == source.id)
    };
    for (source, action) in actions {
        let has_failed = if let Action::OpenJob { job, .. } = action
            && let Some(failed) = effect::retry_targets(&tx.overlay, &record, source)?
        {
            job.decode_unverified()
                .is_ok_and(|job| !job.targets.is_empty() && job.targets.is_subset(&failed))
        } else {
            record.actions.iter().any(|earlier| is_retried_by(earlier, source))
        };
        if !has_failed {
            return Err(AutomationRefusal::NotFailed {
                action: source.id.as_ref().unwrap_or(&source.file).clone(),
                event: cause.event,
            }
            .into());
        }
    }
    check_resources(tx, id, &[actions])?;

    let cause = Cause { rule: id.clone(), ..cause.clone() };
    (record.actions)
        .retain(|earlier| !actions.iter().any(|(source, _)| is_retried_by(earlier, source)));
    let performed = perform_all(tx, &mut row, &cause, actions)?;
    for action in &performed {
        if let ActionOutcome::Opened(jid) = &action.outcome {
            effect::record_retry(tx, &record, &action.source, *jid)?;
        }
    }
    record.actions.extend(performed);
    history::put_record(tx, &record)?;

    // The cursor and the memory are unchanged, so a step that is on its way stays valid.
    automation::put(&mut tx.overlay, &mut tx.index.automations, row);
    Ok(())
}

/// Carries out the `actions` that a reaction file in Python has returned, as a part of the reaction
/// in `cause` and under its rule's grant.
///
/// Fails if the rule has been deleted, and with `Limit` if the actions may succeed later. They do
/// not wait for the rule's share of runner calls, which the waiting files could hold for ever.
fn perform_returned(
    tx: &mut Transaction<'_>,
    cause: &Cause,
    actions: &Actions,
) -> Result<(), ApplyError> {
    let mut row = super::defined_row(tx.index, &cause.rule)?;
    check_jobs_and_ids(tx, &cause.rule, &[actions])?;

    let outcomes = perform_all(tx, &mut row, cause, actions)?;
    if let Some(mut record) = automation::record(&tx.overlay, cause.event, &cause.rule)? {
        record.actions.extend(outcomes);
        history::put_record(tx, &record)?;
    }

    // The rule keeps its version, so that a step that is on its way stays valid.
    automation::put(&mut tx.overlay, &mut tx.index.automations, row);
    Ok(())
}

/// Returns a copy of the row from which `step` was computed.
///
/// Fails with `Conflict` if that row has been changed, paused or deleted, or is frozen.
pub(super) fn fenced_row(tx: &Transaction<'_>, step: &Step) -> Result<AutomationRow, CommandError> {
    // Tests can switch on this deliberate bug to prove that they detect it.
    let ignores_version = planted::is(Planted::StepVersionNotChecked);

    let row = tx.index.automations.rows.get(&step.id).filter(|row| {
        (row.automation.version == step.version || ignores_version)
            && row.automation.paused.is_none()
            && !super::is_frozen(tx.index, &row.automation.definition)
    });
    row.cloned().ok_or_else(|| {
        CommandError::Automation(AutomationRefusal::StepOutdated {
            automation: step.id.clone(),
            version: step.version,
        })
    })
}

/// Checks everything that could keep the `reactions` of the automation `id` from running now, but
/// not later: its shares, the ids of its jobs and calls, their master and their revisions.
pub(super) fn check_resources(
    tx: &Transaction<'_>,
    id: &AutomationId,
    reactions: &[&Actions],
) -> Result<(), ApplyError> {
    let runners = check_jobs_and_ids(tx, id, reactions)?;
    if runners > 0 && runners > shares::free_runner_slots(tx.index, id) {
        return Err(runner::too_many_runners(&caller(tx.index, id)).into());
    }

    // A rule waits for a slot. An orchestration does not, because the slots may all be held by
    // orchestrations that wait for their children.
    let starts_orchestration = |(_, action): &&(ActionSource, Action)| {
        let Action::Runner(call) = action else { return false };
        matches!(call.work, RunnerWork::Orchestrate(_))
    };
    let actions = reactions.iter().flat_map(|actions| actions.iter());
    let orchestrations = actions.filter(starts_orchestration).count() as u64;
    if orchestrations > 0 && id.workflow().is_none() {
        let starter = Starter::Automation(Box::new(Cause::of(id.clone())));
        if orchestrations > shares::free_workflow_slots(tx.index, &starter) {
            return Err(workflow::too_many(&caller(tx.index, id)).into());
        }
    }
    Ok(())
}

/// Does the checks of [`check_resources`] except for the share of runner calls, and returns the
/// number of runner calls that the `reactions` start.
fn check_jobs_and_ids(
    tx: &Transaction<'_>,
    id: &AutomationId,
    reactions: &[&Actions],
) -> Result<u64, ApplyError> {
    let action_count: usize = reactions.iter().map(|actions| actions.len()).sum();
    if action_count.max(reactions.len()) > STEP_ACTIONS_MAX {
        return Err(AutomationRefusal::StepTooLarge { automation: id.clone() }.into());
    }

    let mut jids = BTreeSet::new();
    let mut jobs = 0;
    let mut runners = 0;
    for actions in reactions {
        let opens_jobs = !has_too_many_jobs(tx, actions);
        for (_, action) in *actions {
            let jid = match action {
                Action::OpenJob { job, .. } if opens_jobs && job.len() <= JOB_BYTES_MAX => {
                    jobs += 1;
                    match job::validate_job(tx, job) {
                        Ok(job) => job.jid,
                        Err(ApplyError::Refused(error)) if is_lasting(&error, job) => continue,
                        Err(ApplyError::Refused(passing)) => {
                            return Err(CommandError::Postponed(Box::new(passing)).into());
                        }
                        Err(error @ ApplyError::Store(_)) => return Err(error),
                    }
                }
                Action::Runner(call) if runner::is_taken(tx, call.jid)? => {
                    return Err(runner::jid_taken(call.jid).into());
                }
                Action::Runner(call) => {
                    runners += u64::from(call.work.needs_slot());
                    call.jid
                }
                Action::OpenJob { .. }
                | Action::FinishRunner(_)
                | Action::FinishRead { .. }
                | Action::SendEvent { .. }
                | Action::Fail(_) => continue,
            };

            if !jids.insert(jid) {
                return Err(runner::jid_taken(jid).into());
            }
        }
    }

    if jobs > shares::free_job_slots(tx.index, id) {
        return Err(AutomationRefusal::JobShareUsed {
            who: caller(tx.index, id),
            max: tx.index.settings.open_jobs_max,
        }
        .into());
    }
    Ok(runners)
}

/// Names the automation `id` for a message, as in `rule restart` or `schedule nightly`.
fn caller(index: &Index, id: &AutomationId) -> String {
    let row = index.automations.rows.get(id);
    row.map_or_else(|| names::automation("rule", id), |row| row.automation.definition.subject())
}

/// Returns whether the leader would get the same `error` if it built `job` again. A job gets the
/// current revisions when it is built, unless it has those of a plan or of a workflow.
fn is_lasting(error: &CommandError, job: &Signed<Job>) -> bool {
    let keeps_revisions = |job: Job| {
        job.function == APPLY_PLAN || job.cause.is_some_and(|cause| cause.workflow().is_some())
    };
    error.kind() == RefusalKind::Invalid
        || (error.kind() == RefusalKind::NotFound
            && job.decode_unverified().is_ok_and(keeps_revisions))
}

/// Returns whether one reaction has more jobs than its rule could open even on an idle cluster.
fn has_too_many_jobs(tx: &Transaction<'_>, actions: &Actions) -> bool {
    let jobs = actions.iter().filter(|(_, action)| matches!(action, Action::OpenJob { .. }));
    jobs.count() as u64 > shares::job_slots_max(tx.index)
}

/// Returns the number of values in the memory of `row` after `step`.
///
/// Fails with `Limit` if there would be too many.
fn memory_len_after(
    tx: &Transaction<'_>,
    row: &AutomationRow,
    step: &Step,
) -> Result<u64, ApplyError> {
    let mut len = row.memory_len;
    for (name, value) in &step.memory {
        let exists = automation::memory_value(&tx.overlay, &step.id, name)?.is_some();
        len = (len + u64::from(value.is_some())).saturating_sub(u64::from(exists));
    }

    if len > MEMORY_LEN_MAX {
        return Err(AutomationRefusal::MemoryFull {
            automation: step.id.clone(),
            max: MEMORY_LEN_MAX,
        }
        .into());
    }
    Ok(len)
}

/// Carries out and records one decision.
fn decide(
    tx: &mut Transaction<'_>,
    row: &mut AutomationRow,
    decision: &Decision,
) -> Result<(), StoreError> {
    let cause = Cause { rule: row.automation.definition.id.clone(), ..decision.cause.clone() };
    let actions = match decision.skipped {
        Some(reason) => {
            *row.automation.counts.skipped.entry(reason).or_default() += 1;

            // Reactions have been lost, so `doctor` and the alerts must treat a gap as a failure.
            // The gap of a restore is expected.
            if reason == SkipReason::Gap && row.automation.gap_after.take().is_none() {
                let kind = &row.automation.definition.kind;
                let is_returner = matches!(kind, DefinitionKind::Returner(_));
                let message =
                    Message::from(if is_returner { Reason::ReturnerGap } else { Reason::RuleGap });
                let error = LastError::new(tx.time, Cursor::default(), message);
                row.automation.last_error = Some(error);
            }
            Vec::new()
        }
        None => perform_all(tx, row, &cause, &decision.actions)?,
    };
    if !has_event(&cause) {
        return Ok(());
    }

    // One event can take a rule through several phases, and all of that is one record.
    let earlier = automation::record(&tx.overlay, cause.event, &cause.rule)?;
    let mut record = earlier.unwrap_or(ReactionRecord {
        rule: cause.rule,
        event: cause.event,
        tag: cause.tag,
        time: tx.time,
        skipped: None,
        actions: Vec::new(),
        occurrences: None,
    });
    record.actions.extend(actions);
    record.skipped = decision.skipped.filter(|_| record.actions.is_empty());
    history::put_record(tx, &record)
}

/// Performs the actions of one reaction, adds them to the counts in `row`, and returns their
/// outcomes.
pub(super) fn perform_all(
    tx: &mut Transaction<'_>,
    row: &mut AutomationRow,
    cause: &Cause,
    actions: &Actions,
) -> Result<Vec<ActionRecord>, StoreError> {
    let opens_jobs = !has_too_many_jobs(tx, actions);
    let mut records = Vec::with_capacity(actions.len());
    for (source, action) in actions {
        let cause = &source.extend(cause.clone());
        let performed = match perform(tx, &row.automation.definition, cause, action, opens_jobs) {
            Ok(outcome) => Ok(outcome),
            Err(ApplyError::Refused(refused)) => Err(refused),
            Err(ApplyError::Store(error)) => return Err(error),
        };
        if let Action::Runner(call) = action {
            audit_call(tx, cause, call, AuditOutcome::of(&performed))?;
        }
        let outcome = history::outcome_of(performed);

        // The events in which a rule reports its own phases are not part of its work.
        let is_report = matches!(action, Action::SendEvent { .. })
            && matches!(row.automation.definition.kind, DefinitionKind::Phases(_));
        if !is_report {
            history::count(&mut row.automation, tx.time, cause.triggering_event(), &outcome);
        }
        records.push(ActionRecord { source: source.clone(), outcome, job: None });
    }
    Ok(records)
}

/// Performs one action under the grant of `definition`. A refused action has changed nothing.
pub(super) fn perform(
    tx: &mut Transaction<'_>,
    definition: &Definition,
    cause: &Cause,
    action: &Action,
    opens_jobs: bool,
) -> Result<ActionOutcome, ApplyError> {
    if let Some(refusal) = refusal(&tx.overlay, tx.index, definition, action)? {
        return Err(refusal.into());
    }

    match action {
        Action::OpenJob { job, batch } if opens_jobs => open_job(tx, definition, job, *batch),
        Action::OpenJob { .. } => {
            Err(AutomationRefusal::TooManyJobsAtOnce { max: shares::job_slots_max(tx.index) }
                .into())
        }
        Action::Runner(call) => runner::run(tx, call, &definition.grant, None, Some(cause.clone())),
        Action::SendEvent { tag, data } => {
            let cause = (has_event(cause) || cause.step.is_some()).then(|| cause.clone());
            let origin = Origin::Automation(definition.id.clone());
            let event = SentEvent::new(tag.clone(), data.clone(), origin, cause);
            tx.effects.push(Effect::Event(Box::new(event)));
            Ok(ActionOutcome::Sent)
        }
        Action::Fail(message) => Ok(ActionOutcome::Failed(message.clone().into())),
        Action::FinishRunner(_) | Action::FinishRead { .. } => Err(malformed(definition)),
    }
}

/// Returns why the grant of `definition` does not allow `action`, or `None` if it does.
pub(crate) fn refusal(
    read: &impl Read,
    index: &Index,
    definition: &Definition,
    action: &Action,
) -> Result<Option<CommandError>, StoreError> {
    let starter = definition.workflow().map(|open| &open.starter);
    let caller = starter.map_or_else(|| definition.subject(), Starter::subject);
    let allowed = match action {
        // A job that is malformed or has no targets is refused when it is opened.
        Action::OpenJob { job, .. } => match job.decode_unverified() {
            Ok(job) if !job.targets.is_empty() => {
                access::may_open_job(read, index, &definition.grant, &caller, job)?
            }
            Ok(_) | Err(_) => Ok(()),
        },
        // A step of an orchestration may read what its starter could read with `salt-run`.
        Action::Runner(call) if starter.is_some() && call.work == RunnerWork::Read => Ok(()),
        Action::Runner(call) => runner::authorize(&definition.grant, &caller, call),
        Action::FinishRunner(_)
        | Action::FinishRead { .. }
        | Action::SendEvent { .. }
        | Action::Fail(_) => Ok(()),
    };
    Ok(allowed.err().map(|error| denied(definition, error)))
}

fn open_job(
    tx: &mut Transaction<'_>,
    definition: &Definition,
    signed: &Signed<Job>,
    batch: Option<BatchPolicy>,
) -> Result<ActionOutcome, ApplyError> {
    // The job's cause decides whose share it counts against.
    let job = signed.decode_unverified().map_err(|_| malformed(definition))?;
    if job.cause.as_ref().is_none_or(|cause| cause.rule != definition.id) {
        return Err(malformed(definition));
    }
    if job.targets.is_empty() {
        return Err(CommandError::NoTargets.into());
    }

    let token = definition.workflow().and_then(|open| open.starter.token());
    job::open(tx, signed, batch, token)?;
    Ok(ActionOutcome::Opened(job.jid))
}

/// Writes the audit entry for a rule's call, if the call changes keys or reaches the outside.
fn audit_call(
    tx: &mut Transaction<'_>,
    cause: &Cause,
    call: &RunnerAction,
    outcome: AuditOutcome,
) -> Result<(), StoreError> {
    if matches!(call.work, RunnerWork::SendEvent { .. }) {
        return Ok(());
    }

    let (action, target) = runner::describe(call);
    let target = Box::new(target);
    let target = match cause.due_ms {
        Some(due_ms) => AuditTarget::ForOccurrence { target, schedule: cause.rule.clone(), due_ms },
        None => AuditTarget::ForEvent { target, event: cause.event },
    };
    audit::record_rule_action(tx, &cause.rule, action, &target, &outcome)
}

/// Counts the decisions that acted on events that rules had caused, and pauses the rule if there
/// have been too many. The rule keeps its cursor, so it loses no event.
fn pause_if_looping(
    tx: &mut Transaction<'_>,
    row: &mut AutomationRow,
    decisions: &[Decision],
) -> Result<(), StoreError> {
    let is_chained = |decision: &&Decision| {
        !decision.cause.earlier_rules.is_empty() && !decision.actions.is_empty()
    };
    if row.chained == 0 || tx.time.since(row.chained_since) > CHAINED_PERIOD {
        row.chained_since = tx.time;
        row.chained = 0;
    }
    row.chained += decisions.iter().filter(is_chained).count() as u64;
    if row.chained < CHAINED_MAX {
        return Ok(());
    }

    row.automation.paused = Some(Pause { since: tx.time, reason: PauseReason::Loop });
    let id = &row.automation.definition.id;
    let target = AuditTarget::Loop { rule: id.clone(), reactions: row.chained };
    audit::record_rule_action(tx, id, "automation.pause", &target, &AuditOutcome::Done)
}

/// Returns whether an event triggered the decision. A decision that only time triggered has no
/// record, and its events have no cause.
fn has_event(cause: &Cause) -> bool {
    cause.event != Cursor::default()
}

/// Converts a denial, and replaces its remedy, which is written for the holder of a token.
fn denied(definition: &Definition, denied: Denied) -> CommandError {
    match definition.workflow().map(|open| &open.starter) {
        Some(starter) => workflow::denial(starter, denied),
        None if matches!(definition.kind, DefinitionKind::Schedule(_)) => {
            AutomationRefusal::ScheduleDenied { denied: Box::new(denied) }.into()
        }
        None => AutomationRefusal::ReactionDenied { denied: Box::new(denied) }.into(),
    }
}

fn malformed(definition: &Definition) -> ApplyError {
    AutomationRefusal::MalformedAction { automation: definition.id.clone() }.into()
}
