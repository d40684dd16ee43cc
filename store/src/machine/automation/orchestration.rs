//! Starts orchestrations, stores their progress, and ends them (ADR 83).
//!
//! The leader runs the states. This module only stores what the leader reports, and performs the
//! actions with which the steps start.
//!
//! # Invariants
//!
//! - A job or runner call starts in the log entry that records it in its step. A new leader
//!   therefore finds it there, and never starts it again.
//! - An orchestration sends `salt/run/JID/new` when it starts and `salt/run/JID/ret` when it ends,
//!   once each, however it ends.
//! - No orchestration or rollout outlives its parent.

use super::workflow::{self, CLUSTER_USER};
use super::{history, rollout, runner};
use crate::command::Effect;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, batch, files, freeze, names, open_work};
use crate::table::absent_if_bad;
use crate::table::orchestration as table;
use crate::table::overlay::Read;
use saltern_model::access::{Actor, Grant};
use saltern_model::audit::AuditOutcome;
use saltern_model::automation::orchestration::{
    ALL_STATES, ControlRequest, DEPTH_MAX, Ending, Mark, OrchestrationChange, OrchestrationRecord,
    OrchestrationRequest, OrchestrationStart, OrchestrationStatus, OrchestrationSummary,
    RolloutStart, SealedPart, StateEntry, StateEvent, StepRecord, StepStatus, StepUpdate, Wait,
};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::{Starter, Workflow, WorkflowKind};
use saltern_model::event::SentEvent;
use saltern_model::reason::{Interruption, Message, Reason};
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::JobId;
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::ObjectId;
use saltern_wire::runner::Control;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of running steps that a summary names.
const CURRENT_STEPS_MAX: usize = 8;

/// The maximum number of marks of one orchestration. Each of its steps stores them all again.
const MARKS_MAX: usize = 64;

/// Starts the orchestration that the runner call `started` asks for.
///
/// Fails, and changes nothing, if it is nested too deeply, if its revisions are no longer usable,
/// or if its starter has too many open workflows.
pub(super) fn start(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    start: &OrchestrationStart,
) -> Result<(), ApplyError> {
    let jid = started.jid;
    let parent = started.cause.as_ref().and_then(|cause| cause.workflow());
    let parent = parent.and_then(|(_, parent)| workflow::find(tx.index, parent));
    let (starter, depth) = match (parent, &started.actor, &started.cause) {
        (Some(parent), _, _) => (parent.starter.clone(), load(tx, parent.jid)?.depth + 1),
        (None, Some(actor), _) => (Starter::Operator(actor.clone()), 1),
        (None, None, Some(cause)) => (Starter::Automation(Box::new(cause.clone())), 1),
        (None, None, None) => return Err(malformed(jid)),
    };
    if depth > DEPTH_MAX {
        return Err(AutomationRefusal::NestedTooDeep { name: start.name.clone() }.into());
    }
    files::require_usable(tx.index, &start.revisions)?;

    let master_id = tx.index.settings.salt_master_id.clone();
    let summary = OrchestrationSummary {
        jid,
        function: started.call.function.clone(),
        name: start.name.clone(),
        test: start.test,
        user: starter.user().to_owned(),
        token: starter.token(),
        cause: started.cause.clone(),
        parent: parent.map(|parent| parent.jid),
        status: OrchestrationStatus::Starting,
        started: tx.time,
        updated: tx.time,
        ended: None,
        paused_by: None,
        reason: None,
        blocked: None,
        total_steps: 0,
        finished_steps: 0,
        failed_steps: 0,
        current_steps: Vec::new(),
        master_id: (master_id != saltern_wire::id::MASTER_ID).then_some(master_id),
    };
    let opened = Workflow {
        jid,
        kind: WorkflowKind::Orchestration,
        starter,
        parent: summary.parent,
        revisions: commits_of(&start.revisions),
        plan: None,
        window: None,
    };
    workflow::open(tx, opened)?;

    let record = OrchestrationRecord {
        summary,
        form: start.form,
        depth,
        began: Cursor::after_entry(tx.log_index),
        errors: Vec::new(),
        stamp: 0,
        key: None,
        parts: 0,
        is_compiled: false,
        journal_len: 0,
        results: 0,
        result_bytes: 0,
        running: BTreeSet::new(),
        paused_with: Vec::new(),
        marks: BTreeMap::new(),
    };
    table::put_record(&mut tx.overlay, &record);

    // A child has the revisions of its parent, which were chosen earlier.
    let mut revisions = start.revisions.clone();
    revisions.chosen.get_or_insert(tx.time);
    let request = OrchestrationRequest { call: started.call.clone(), revisions };
    table::put(&mut tx.overlay, jid, 0, &request);

    // A child is paused and resumed with its parent.
    if record.summary.parent.is_none() && !start.test {
        open_work::pause_orchestration_if_overtaken(tx, jid, &request)?;
    }
    Ok(())
}

/// Gives the current revisions of files and pillar to the later steps of the orchestration `jid`,
/// one of whose steps has updated them. The orchestrations of which it is a step get them, too.
/// Does nothing if the orchestration has ended.
pub(super) fn use_current_revisions(
    tx: &mut Transaction<'_>,
    jid: JobId,
) -> Result<(), StoreError> {
    let Some(mut open) = workflow::find(tx.index, jid).cloned() else { return Ok(()) };
    let request = table::get::<OrchestrationRequest>(&tx.overlay, jid, 0)?;
    let mut request = request.ok_or_else(|| table::missing_record(jid))?;
    request.revisions = Revisions { chosen: Some(tx.time), ..files::current_revisions(tx.index) };
    table::put(&mut tx.overlay, jid, 0, &request);

    // With another stamp, the leader reads the orchestration from the tables again.
    let mut record = load(tx, jid)?;
    record.stamp = tx.log_index;
    table::put_record(&mut tx.overlay, &record);

    open.revisions = commits_of(&request.revisions);
    let parent = open.parent;
    workflow::replace(tx, open);
    parent.map_or(Ok(()), |parent| use_current_revisions(tx, parent))
}

/// Moves the deadlines of all running steps by `jump`, by which the cluster's time is about to
/// advance.
pub(in crate::machine) fn postpone_waits(
    tx: &mut Transaction<'_>,
    jump: Duration,
) -> Result<(), StoreError> {
    let open = workflow::all(tx.index).filter(|each| each.kind == WorkflowKind::Orchestration);
    for workflow in open.cloned().collect::<Vec<Workflow>>() {
        tx.part(|tx| postpone_waits_of(tx, &workflow, jump))?;
    }
    Ok(())
}

/// Does the work of [`postpone_waits`] for one orchestration.
fn postpone_waits_of(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    jump: Duration,
) -> Result<(), StoreError> {
    let jid = workflow.jid;
    let mut record = load(tx, jid)?;
    for position in &record.running {
        let Some(mut stored) = table::get::<StepRecord>(&tx.overlay, jid, *position)? else {
            continue;
        };
        match &mut stored.wait {
            Some(Wait::Job { deadline: Some(until), .. } | Wait::Retry { until }) => {
                *until = until.plus(jump);
            }
            Some(Wait::Event { since, until, .. }) => {
                *since = since.plus(jump);
                *until = until.plus(jump);
            }
            Some(Wait::Job { deadline: None, .. } | Wait::Runners(_)) | None => continue,
        }
        table::put(&mut tx.overlay, jid, *position, &stored);
    }

    // The leader's session, and a step that is on its way, still have the former deadlines.
    record.stamp = tx.log_index;
    table::put_record(&mut tx.overlay, &record);
    workflow::touch(tx, workflow);
    Ok(())
}

/// Returns the ids of the runner calls, orchestrations and rollouts for which steps are waiting.
pub(super) fn awaited_calls(tx: &Transaction<'_>) -> Result<BTreeSet<JobId>, StoreError> {
    let mut awaited = BTreeSet::new();
    for open in workflow::all(tx.index).filter(|each| each.kind == WorkflowKind::Orchestration) {
        // An orchestration with a bad row could not use the result.
        let record = absent_if_bad(table::record(&tx.overlay, open.jid))?;
        for position in record.into_iter().flat_map(|record| record.running) {
            let stored = absent_if_bad(table::get::<StepRecord>(&tx.overlay, open.jid, position))?;
            if let Some(Wait::Runners(calls)) = stored.and_then(|stored| stored.wait) {
                awaited.extend(calls.into_iter().map(|(jid, _)| jid));
            }
        }
    }
    Ok(awaited)
}

/// Returns the commits of files and pillar in `revisions`.
fn commits_of(revisions: &Revisions) -> Vec<ObjectId> {
    revisions.files.values().chain(revisions.pillar.values()).copied().collect()
}

/// Applies all of `change`, or nothing.
///
/// Fails with `Limit` if its actions may succeed later. Fails with `Conflict` if another rollout
/// has just taken minions of its rollout; the leader then computes the step again without them.
pub(super) fn step(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    change: &OrchestrationChange,
) -> Result<(), ApplyError> {
    let jid = workflow.jid;
    let record = table::record(&tx.overlay, jid)?;
    let mut record = record.ok_or_else(|| malformed(jid))?;
    let actions = change.steps.iter().flat_map(|update| &update.actions);
    let actions: Vec<&Action> = actions.map(|(_, action)| action).collect();
    workflow::check_resources(tx, workflow, &actions)?;
    if let Some(start) = &change.rollout {
        freeze::check_no_rollout(tx.index, &start.spec.minions)?;
    }

    // Nothing is refused from here on.
    store_compiled_states(tx, &mut record, change);
    for entry in &change.journal {
        table::put(&mut tx.overlay, jid, record.journal_len, entry);
        record.journal_len += 1;
    }
    for result in &change.results {
        store_result(tx, workflow, &mut record, result);
    }
    for abandoned in &change.abandoned {
        let open = tx.index.open.get(abandoned).filter(|open| !open.is_killed());
        if open.is_some_and(|open| !open.waiting.is_empty() || !open.queued.is_empty()) {
            batch::kill_deferred(tx, *abandoned, CLUSTER_USER);
        }
    }
    for update in &change.steps {
        update_step(tx, workflow, &mut record, update)?;
    }
    if let Some((start, update)) = change.rollout.as_ref().zip(change.steps.last()) {
        start_rollout(tx, workflow, update, start)?;
    }
    record.stamp = change.stamp;
    record.summary.blocked.clone_from(&change.blocked);

    let (status, reason) = match &change.ending {
        None => return Ok(store(tx, &mut record)?),
        Some(Ending::Succeeded) => (OrchestrationStatus::Succeeded, None),
        Some(Ending::Failed(reason)) => {
            (OrchestrationStatus::Failed, Some(Reason::Text(reason.clone())))
        }
        Some(Ending::Invalid(errors)) => {
            record.errors.clone_from(errors);
            (OrchestrationStatus::Failed, errors.first().cloned().map(Reason::Text))
        }
        Some(Ending::Stopped(reason)) => {
            table::put_record(&mut tx.overlay, &record);
            let interruption = Interruption::Denied(Reason::Text(reason.clone()));
            return Ok(interrupt(tx, workflow, &interruption)?);
        }
    };
    Ok(end(tx, workflow, record, status, reason)?)
}

/// Stores the parts of the compiled states that `change` carries.
fn store_compiled_states(
    tx: &mut Transaction<'_>,
    record: &mut OrchestrationRecord,
    change: &OrchestrationChange,
) {
    let jid = record.summary.jid;
    if change.key.is_some() {
        table::delete_list::<SealedPart>(&mut tx.overlay, jid, record.parts);
        table::delete_list::<StepRecord>(&mut tx.overlay, jid, record.summary.total_steps);
        record.key = change.key;
        record.parts = 0;

        // The deleted steps may include the finished jobs of templates.
        record.summary.total_steps = 0;
        record.summary.finished_steps = 0;
        record.summary.failed_steps = 0;
    }

    for part in &change.parts {
        table::put(&mut tx.overlay, jid, record.parts, part);
        record.parts += 1;
    }
    record.is_compiled |= change.is_compiled;
}

/// Stores the result of a state, and sends the event that its `fire_event` asks for.
fn store_result(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    record: &mut OrchestrationRecord,
    result: &StateEntry,
) {
    let mut result = result.clone();
    let event = result.event.take();
    table::put(&mut tx.overlay, workflow.jid, record.results, &result);
    record.results += 1;
    record.result_bytes += result.entry.size() as u64;

    let Some(StateEvent { tag, data, step }) = event else { return };
    let origin = Origin::Automation(workflow.id());
    let event = SentEvent::new(tag, data, origin, Some(workflow.cause(&step)));
    tx.effects.push(Effect::Event(Box::new(event)));
}

/// Stores one step, and performs the actions with which its next call starts.
fn update_step(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    record: &mut OrchestrationRecord,
    update: &StepUpdate,
) -> Result<(), StoreError> {
    let mut stored = update.record.clone();
    for (jid, action) in &update.actions {
        if let ActionOutcome::Failed(reason) =
            workflow::perform(tx, workflow, &stored.step.id, action)?
        {
            stored.step.jids.retain(|started| started != jid);
            stored.refusals.push((*jid, reason));
        }
    }

    // The leader never updates a step that has a result, so each is counted once.
    let status = stored.step.status;
    let summary = &mut record.summary;
    summary.total_steps = summary.total_steps.max(update.position.saturating_add(1));
    summary.finished_steps += u32::from(status.has_result());
    summary.failed_steps += u32::from(status == StepStatus::Failed);
    if status == StepStatus::Running {
        record.running.insert(update.position);
    } else {
        record.running.remove(&update.position);
    }

    table::put(&mut tx.overlay, workflow.jid, update.position, &stored);
    Ok(())
}

/// Starts the rollout of the step in `update`, or stores the refusal in that step.
fn start_rollout(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    update: &StepUpdate,
    RolloutStart { spec, waves }: &RolloutStart,
) -> Result<(), StoreError> {
    let started = match rollout::start(tx, &workflow.starter, Some(workflow.jid), spec, waves) {
        Ok(_) => Ok(ActionOutcome::Started(spec.id)),
        Err(ApplyError::Refused(refused)) => Err(refused),
        Err(ApplyError::Store(error)) => return Err(error),
    };
    workflow::audit_for(tx, workflow, rollout::describe_start(spec), &AuditOutcome::of(&started))?;

    if let ActionOutcome::Failed(reason) = history::outcome_of(started) {
        let refused = StepRecord { refusals: vec![(spec.id, reason)], ..update.record.clone() };
        table::put(&mut tx.overlay, workflow.jid, update.position, &refused);
    }
    Ok(())
}

/// Pauses or resumes an orchestration on behalf of the operator `by`, together with its batch jobs
/// and its children. Repeating this changes nothing.
pub(super) fn set_paused(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    paused: bool,
    by: &str,
) -> Result<(), StoreError> {
    let mut record = load(tx, workflow.jid)?;
    if record.summary.paused_by.is_some() == paused {
        return Ok(());
    }

    // Resuming leaves alone what was already paused, such as a batch that has lost a minion.
    let affected = if paused {
        let mut active = workflow::open_jobs(tx.index, workflow);
        active.retain(|jid| tx.index.open.get(jid).is_some_and(|open| !open.status.paused));
        for child in children(tx, workflow) {
            let is_paused = match tx.index.automations.rollouts.get(&child.jid) {
                Some(rollout) => rollout.paused_by.is_some(),
                None => load(tx, child.jid)?.summary.paused_by.is_some(),
            };
            if !is_paused {
                active.push(child.jid);
            }
        }
        record.paused_with.clone_from(&active);
        active
    } else {
        std::mem::take(&mut record.paused_with)
    };

    for jid in affected {
        if let Some(child) = workflow::find(tx.index, jid).cloned() {
            match child.kind {
                WorkflowKind::Orchestration => set_paused(tx, &child, paused, by)?,
                WorkflowKind::Rollout => rollout::set_paused_with_parent(tx, jid, paused, by)?,
            }
        } else if let Err(ApplyError::Store(error)) = batch::set_paused(tx, jid, paused, by) {
            // A refusal only means that the job is no batch, or has ended.
            return Err(error);
        }
    }

    record.summary.paused_by = paused.then(|| by.to_owned());
    workflow::touch(tx, workflow);
    store(tx, &mut record)
}

/// Carries out `request` for the runner call `started`, whose caller has the permissions `grant`.
///
/// Fails, and changes nothing, if the orchestration is not open, if the caller may not control it
/// or is one of its steps, or if it has too many marks.
pub(super) fn control(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    grant: &Grant,
    request: &ControlRequest,
) -> Result<(), ApplyError> {
    let jid = request.jid;
    let open = workflow::find(tx.index, jid).cloned();
    let Some(open) = open.filter(|open| open.kind == WorkflowKind::Orchestration) else {
        return Err(AutomationRefusal::OrchestrationNotOpen { jid }.into());
    };

    let by = started.user();
    let automation = Actor { name: by.to_owned(), role: grant.role, token: None };
    workflow::may_control(grant, started.actor.as_ref().unwrap_or(&automation), &open)?;

    // A step runs within a change of its orchestration, which would overwrite the record again.
    let caller = started.cause.as_ref().and_then(|cause| cause.workflow()).map(|(_, jid)| jid);
    let parent_of = |child: &JobId| workflow::find(tx.index, *child)?.parent;
    if std::iter::successors(caller, parent_of).any(|ancestor| ancestor == jid) {
        return Err(AutomationRefusal::ControlledByOwnStep { jid }.into());
    }

    let is_for_all = request.state_id == ALL_STATES;
    match request.control {
        Control::Pause if is_for_all && request.duration_seconds.is_none() => {
            set_paused(tx, &open, true, by)?;
        }
        Control::Pause | Control::SoftKill => set_mark(tx, &open, request)?,
        Control::Resume if is_for_all => {
            remove_marks(tx, &open, |_, _| true)?;
            resume(tx, &open, by)?;
        }
        Control::Resume => remove_marks(tx, &open, |id, _| id == request.state_id)?,
    }
    Ok(())
}

/// Stores the pause or the soft kill in `request`. As in Salt, a pause never replaces a soft kill.
///
/// Fails if the orchestration has too many marks.
fn set_mark(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    request: &ControlRequest,
) -> Result<(), ApplyError> {
    let jid = workflow.jid;
    let mut record = load(tx, jid)?;
    let present = record.marks.get(&request.state_id);
    if present.is_some_and(|present| present.is_kill) {
        return Ok(());
    }
    if present.is_none() && record.marks.len() >= MARKS_MAX {
        return Err(AutomationRefusal::TooManyMarks { jid, max: MARKS_MAX }.into());
    }

    let mark = Mark {
        is_kill: request.control == Control::SoftKill,
        duration_seconds: request.duration_seconds,
        results_before: present.map_or(record.results, |present| present.results_before),
    };
    record.marks.insert(request.state_id.clone(), mark);

    // A change that the leader has already proposed may start the marked state, so invalidate it.
    workflow::touch(tx, workflow);
    Ok(store(tx, &mut record)?)
}

/// Removes the marks that `is_selected` accepts, given their state's ID.
fn remove_marks(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    is_selected: impl Fn(&str, &Mark) -> bool,
) -> Result<(), StoreError> {
    let mut record = load(tx, workflow.jid)?;
    let count_before = record.marks.len();
    record.marks.retain(|id, mark| !is_selected(id, mark));
    if record.marks.len() == count_before {
        return Ok(());
    }

    workflow::touch(tx, workflow);
    store(tx, &mut record)
}

/// Resumes an orchestration on behalf of the operator `by`, and removes its pauses before states.
/// If the orchestration itself is not paused, this resumes the paused batch jobs of its steps
/// instead.
pub(super) fn resume(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    by: &str,
) -> Result<(), StoreError> {
    remove_marks(tx, workflow, |_, mark| !mark.is_kill)?;
    if load(tx, workflow.jid)?.summary.paused_by.is_some() {
        return set_paused(tx, workflow, false, by);
    }

    for jid in paused_batches(&tx.overlay, tx.index, workflow)? {
        if let Err(ApplyError::Store(error)) = batch::set_paused(tx, jid, false, by) {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns the paused batches of an orchestration and of its children. The children that an
/// operator has paused are left out.
///
/// Fails if the record of a child cannot be read.
pub(crate) fn paused_batches(
    read: &impl Read,
    index: &Index,
    workflow: &Workflow,
) -> Result<Vec<JobId>, StoreError> {
    let mut paused = workflow::open_jobs(index, workflow);
    paused.retain(|jid| {
        let status = index.open.get(jid).map(|open| open.status);
        status.is_some_and(|status| status.paused && status.end_reason.is_none())
    });

    for child in workflow::all(index).filter(|each| each.parent == Some(workflow.jid)) {
        let record = table::record(read, child.jid)?;
        if record.is_some_and(|record| record.summary.paused_by.is_none()) {
            paused.extend(paused_batches(read, index, child)?);
        }
    }
    Ok(paused)
}

/// Ends an orchestration before its run is over, together with its children. No further minion
/// starts one of its jobs, and its runner calls that no master has claimed are not made.
pub(super) fn interrupt(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    interruption: &Interruption,
) -> Result<(), StoreError> {
    let (status, by) = match interruption {
        Interruption::Killed { by } => (OrchestrationStatus::Killed, by.as_str()),
        Interruption::Denied(_) | Interruption::Restored => {
            (OrchestrationStatus::Stopped, CLUSTER_USER)
        }
    };
    for child in children(tx, workflow) {
        match child.kind {
            WorkflowKind::Orchestration => interrupt(tx, &child, interruption)?,
            WorkflowKind::Rollout => rollout::interrupt(tx, child.jid, interruption)?,
        }
    }
    workflow::kill_jobs(tx, workflow, by);

    // After a restore, a former master may have claimed a call since the backup was made.
    if *interruption != Interruption::Restored {
        runner::cancel_unclaimed_of(tx, &workflow.id())?;
    }

    let jid = workflow.jid;
    let record = load(tx, jid)?;
    let running = record.running.first().copied();
    let position = running.unwrap_or(record.summary.finished_steps);
    let stored = table::get::<StepRecord>(&tx.overlay, jid, position)?;
    let reason = Box::new(interruption.reason());
    let reason = match stored.map(|stored| (stored.step.id, stored.step.source)) {
        Some((step, place)) if running.is_some() => Reason::StoppedAt { step, place, reason },
        Some((step, place)) => Reason::StoppedBefore { step, place, reason },
        None => Reason::StoppedBeforeFirstStep { reason },
    };
    end(tx, workflow, record, status, Some(reason))
}

/// Ends an orchestration with `status`, and reports its result to its starter.
fn end(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    mut record: OrchestrationRecord,
    status: OrchestrationStatus,
    reason: Option<Reason>,
) -> Result<(), StoreError> {
    let jid = workflow.jid;
    for position in std::mem::take(&mut record.running) {
        if let Some(mut stored) = table::get::<StepRecord>(&tx.overlay, jid, position)? {
            stored.step.status = StepStatus::Interrupted;
            stored.step.finished = Some(tx.time);
            stored.wait = None;
            table::put(&mut tx.overlay, jid, position, &stored);
        }
    }

    let request = table::get::<OrchestrationRequest>(&tx.overlay, jid, 0)?;
    let request = request.ok_or_else(|| table::missing_record(jid))?;
    table::delete_list::<OrchestrationRequest>(&mut tx.overlay, jid, 1);
    table::delete_list::<SealedPart>(&mut tx.overlay, jid, std::mem::take(&mut record.parts));
    table::delete_list::<String>(&mut tx.overlay, jid, std::mem::take(&mut record.journal_len));
    record.key = None;
    record.paused_with.clear();
    record.marks.clear();

    let summary = &mut record.summary;
    summary.status = status;
    summary.ended = Some(tx.time);
    summary.reason = reason.clone().map(Message::from);
    summary.paused_by = None;
    summary.blocked = None;
    store(tx, &mut record)?;
    table::count_ended(&mut tx.overlay, &record)?;
    workflow::close(tx, workflow)?;

    // The record has the whole result. An event and the history of a rule get it only if it fits.
    let returned = if record.result_bytes > runner::EVENT_VALUE_BYTES_MAX as u64 {
        names::omitted(record.result_bytes).into()
    } else {
        table::return_value(&tx.overlay, &record)?
    };
    let outcome = match reason.map(Box::new) {
        None => ActionOutcome::Returned { jid, value: returned.clone(), status: None },
        Some(reason) => ActionOutcome::Failed(Reason::OrchestrationFailed { jid, reason }.into()),
    };

    let actor = match &workflow.starter {
        Starter::Operator(actor) if workflow.parent.is_none() => Some(actor.clone()),
        Starter::Operator(_) | Starter::Automation(_) => None,
    };
    let started = StartedRunner {
        jid,
        call: request.call,
        actor,
        cause: record.summary.cause,
        updates_files: false,
    };
    runner::conclude(tx, &started, Ok(returned), outcome)?;
    history::store_head(tx)
}

/// Stores `record`, after updating the parts of its summary that follow from the others.
fn store(tx: &mut Transaction<'_>, record: &mut OrchestrationRecord) -> Result<(), StoreError> {
    let summary = &mut record.summary;
    summary.updated = tx.time;
    if summary.ended.is_none() {
        summary.status = match (&summary.paused_by, record.is_compiled) {
            (Some(_), _) => OrchestrationStatus::Paused,
            (None, true) => OrchestrationStatus::Running,
            (None, false) => OrchestrationStatus::Starting,
        };
    }

    summary.current_steps.clear();
    for position in record.running.iter().take(CURRENT_STEPS_MAX) {
        let stored = table::get::<StepRecord>(&tx.overlay, summary.jid, *position)?;
        summary.current_steps.extend(stored.map(|stored| stored.step.id));
    }

    table::put_record(&mut tx.overlay, record);
    Ok(())
}

/// Returns the open orchestrations and rollouts that are steps of `parent`.
fn children(tx: &Transaction<'_>, parent: &Workflow) -> Vec<Workflow> {
    workflow::all(tx.index).filter(|each| each.parent == Some(parent.jid)).cloned().collect()
}

/// Returns the record of the open orchestration `jid`.
fn load(tx: &Transaction<'_>, jid: JobId) -> Result<OrchestrationRecord, StoreError> {
    table::record(&tx.overlay, jid)?.ok_or_else(|| table::missing_record(jid))
}

fn malformed(jid: JobId) -> ApplyError {
    AutomationRefusal::MalformedOrchestration { jid }.into()
}
