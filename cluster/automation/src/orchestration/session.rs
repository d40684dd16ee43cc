//! The leader's view of one orchestration, and the rounds in which it moves on.
//!
//! Each round fills one log entry. It looks at every pending call, takes the outcomes of those that
//! have ended, and starts those that have not begun. The result of one step and the start of the
//! next are therefore committed together.

use super::calls::{CallInRound, Poll, Start};
use super::execution::{Execution, JournalEntry, Pending};
use super::marks::{self, Hold, Pauses};
use super::states::{self, RESULT_BYTES_MAX};
use crate::context::{Blocked, Context};
use crate::kinds::WAITING_FOR_SLOTS;
use crate::pillar_values::PillarValues;
use crate::reaction::encoded_size;
use crate::runners::OrchestrateCall;
use saltern_model::access::Grant;
use saltern_model::automation::orchestration::{
    Ending, OrchestrationChange, OrchestrationRecord, OrchestrationStep, SealedPart, StateEntry,
    StateEvent, StepRecord, StepStatus, StepUpdate, Wait,
};
use saltern_model::automation::step::{Action, STEP_ACTIONS_MAX};
use saltern_model::automation::workflow::Workflow;
use saltern_sls::compile::State;
use saltern_sls::run::{Call, FinishedState, Outcome};
use saltern_store::view::StoredOrchestration;
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::{Cursor, check_event};
use saltern_wire::fetch::Revisions;
use saltern_wire::minion_event::shorten_tag;
use saltern_wire::sensitive::Sensitive;
use saltern_wire::text::truncate;
use saltern_wire::value::{MASK, check_return_depth};
use saltern_wire::{JobId, LogicalTime, Value, cast};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The size in bytes at which a change takes nothing more. The largest item, a call's actions of
/// [`crate::reaction::STEP_BYTES_MAX`], then still fits into the log entry.
const CHANGE_FULL_BYTES: usize = 96 * 1024;

/// The number of actions at which a change takes nothing more. One call has at most 64.
const CHANGE_FULL_ACTIONS: usize = STEP_ACTIONS_MAX - 64;

/// The total size of an orchestration's results, in bytes, beyond which further results are stored
/// without their changes. Masters hold the whole return value in memory.
const ALL_RESULTS_BYTES_MAX: u64 = 64 << 20;

/// The maximum number of calls of one orchestration. A new leader replays all of them.
const CALLS_MAX: u32 = 100_000;

/// The maximum length of a step's comment in the list of steps, in characters.
pub(super) const COMMENT_CHARS_MAX: usize = 1000;

/// The maximum length of a step's ID, name and source in the list of steps, in characters.
const NAME_CHARS_MAX: usize = 200;

/// The shortest time between two log entries that only note which awaited events have arrived.
const SEEN_INTERVAL: Duration = Duration::from_secs(1);

/// The explanation for an orchestration that has used up its share of the runner calls.
const WAITING_FOR_RUNNERS: &str = "waiting for a free slot for a runner call, because its share is \
                                   used up; it continues when other calls finish";

/// The inputs of one round.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) context: &'a Context,
    pub(super) workflow: &'a Workflow,
    /// The orchestration as the tables have it.
    pub(super) record: &'a OrchestrationRecord,
    /// The starter's current permissions.
    pub(super) grant: &'a Grant,
    pub(super) now: LogicalTime,
    /// The time since which this leader has followed the orchestration without an interruption.
    pub(super) watched_since: LogicalTime,
}

/// The result of a round.
pub(super) enum Progress {
    /// The session has moved on, and is valid only if this change is applied.
    Change(Box<OrchestrationChange>),
    /// Nothing happens until the orchestration is woken, or `wake_after` has passed. If the run is
    /// paused before a state, `paused` is a message for operators that names the state.
    Idle { wake_after: Option<Duration>, paused: Option<String> },
    /// A call cannot start at the moment.
    Blocked(Blocked),
}

/// The compiled states that are not stored yet.
pub(super) struct Upload {
    /// The id of their data key, until the first part is on its way.
    pub(super) key: Option<PublicKey>,
    pub(super) parts: VecDeque<SealedPart>,
}

/// An orchestration as it will be after the change that is on its way.
pub(super) struct Session {
    /// The stamp that the tables show if this session is valid.
    pub(super) stamp: u64,
    execution: Execution,
    arguments: OrchestrateCall,
    /// The values of the pillar in `arguments`, which nothing that is stored may repeat.
    values: PillarValues,
    revisions: Revisions,
    upload: Option<Upload>,
    /// The steps, by position. The execution may have more states, which are added next.
    steps: Vec<StepRecord>,
    /// The number of finished states whose results are stored.
    reported: usize,
    /// The steps whose actions are in the latest change. Only the tables know which were refused.
    unconfirmed: Vec<u32>,
    /// The steps that have seen events which the tables do not show yet.
    unsaved: BTreeSet<u32>,
    pauses: Pauses,
}

/// A change that is being filled.
#[derive(Default)]
struct Draft {
    change: OrchestrationChange,
    /// The positions of the steps that change, each with its actions.
    updated: BTreeMap<u32, Vec<(JobId, Action)>>,
    bytes: usize,
    actions: usize,
    jobs: u64,
    runners: u64,
    /// The time by which the next round is due.
    wake_at: Option<LogicalTime>,
    blocked: Option<Blocked>,
    /// The pause or soft kill that this round has reached. It also applies to all later states.
    hold: Option<Hold>,
    /// The positions of the states that `hold` keeps from beginning.
    held: BTreeSet<u32>,
}

impl Draft {
    fn is_full(&self) -> bool {
        self.bytes >= CHANGE_FULL_BYTES || self.actions >= CHANGE_FULL_ACTIONS
    }

    /// Notes that the step at `position` has become `step`.
    fn update(&mut self, position: u32, step: &StepRecord) {
        self.updated.entry(position).or_default();
        self.bytes += encoded_size(step);
    }

    fn wake_at(&mut self, time: Option<LogicalTime>) {
        self.wake_at = self.wake_at.into_iter().chain(time).min();
    }

    /// Adds the `actions` of the step at `position`.
    ///
    /// Fails if the orchestration's shares have no room for them.
    fn add_actions(
        &mut self,
        round: &Round<'_>,
        position: u32,
        actions: Vec<(JobId, Action)>,
    ) -> Result<(), Blocked> {
        let mut jobs = self.jobs;
        let mut runners = self.runners;
        for (_, action) in &actions {
            jobs += u64::from(matches!(action, Action::OpenJob { .. }));
            runners += u64::from(matches!(action, Action::Runner(call) if call.work.needs_slot()));
        }

        let tables = round.context.tables();
        let id = round.workflow.id();
        if jobs > self.jobs && jobs > tables.free_job_slots(&id) {
            return Err(Blocked(WAITING_FOR_SLOTS.into()));
        }
        if runners > self.runners && runners > tables.free_runner_slots(&id) {
            return Err(Blocked(WAITING_FOR_RUNNERS.into()));
        }

        self.jobs = jobs;
        self.runners = runners;
        self.actions += actions.len();
        self.bytes += encoded_size(&actions);
        self.updated.insert(position, actions);
        Ok(())
    }
}

impl Session {
    /// Creates the session for `stored`, whose journal `execution` has been given. `upload` holds
    /// the compiled states if they are new.
    pub(super) fn new(
        execution: Execution,
        arguments: OrchestrateCall,
        values: PillarValues,
        stored: StoredOrchestration,
        upload: Option<Upload>,
    ) -> Self {
        Self {
            stamp: stored.record.stamp,
            execution,
            arguments,
            values,
            revisions: stored.request.revisions,
            upload,
            steps: stored.steps,
            reported: stored.record.results as usize,
            unconfirmed: Vec::new(),
            unsaved: BTreeSet::new(),
            pauses: Pauses::default(),
        }
    }

    /// Returns the tag and the position of each wait for events.
    pub(super) fn event_waits(&self) -> impl Iterator<Item = (&str, Cursor)> {
        self.execution.pending().filter_map(|pending| {
            let wait = &self.steps.get(pending.position as usize)?.wait;
            let Some(Wait::Event { tag, cursor, .. }) = wait else { return None };
            Some((tag.as_str(), *cursor))
        })
    }

    /// Notes that no event up to `position` matches any of the waits.
    pub(super) fn pass_events(&mut self, position: Cursor) {
        for pending in self.execution.pending() {
            let step = self.steps.get_mut(pending.position as usize);
            if let Some(Wait::Event { cursor, .. }) = step.and_then(|step| step.wait.as_mut()) {
                *cursor = position.max(*cursor);
            }
        }
    }

    /// Does one round. Fails if the tables cannot be read, and the session must then be dropped.
    pub(super) async fn advance(&mut self, round: &Round<'_>) -> Result<Progress, Blocked> {
        let tables = round.context.tables();
        for position in std::mem::take(&mut self.unconfirmed) {
            if let Some(stored) = tables.orchestration_step(round.workflow.jid, position)? {
                self.steps[position as usize] = stored;
            }
        }

        let mut draft = Draft::default();
        let mut is_caught_up = self.catch_up(round, &mut draft);
        let mut visited = BTreeSet::new();
        while is_caught_up && !draft.is_full() {
            let next = self.execution.pending().find(|each| !visited.contains(&each.position));
            let Some(pending) = next.cloned() else { break };

            let outcome = if self.steps[pending.position as usize].wait.is_some() {
                self.poll(round, &pending, &mut draft)?
            } else if self.is_held(round, &pending, &mut draft)
                || round.record.summary.paused_by.is_some()
            {
                None
            } else {
                self.start(round, &pending, &mut draft).await
            };
            if let Some(outcome) = outcome {
                self.handle(round, &pending, outcome, &mut draft)?;
                is_caught_up = self.catch_up(round, &mut draft);
            } else {
                visited.insert(pending.position);
            }
        }

        let is_killed = |pending: &Arc<Pending>| {
            draft.hold == Some(Hold::Kill) && draft.held.contains(&pending.position)
        };
        if is_caught_up && self.execution.pending().all(is_killed) {
            draft.change.ending = Some(self.ending());
        } else if round.record.journal_len >= CALLS_MAX {
            draft.change.ending = Some(Ending::Stopped(format!(
                "its states have made {CALLS_MAX} calls, which is the limit; lower the `attempts` \
                 of their `retry`"
            )));
        }
        self.save_seen_events(round, &mut draft);
        Ok(self.finish(round, draft))
    }

    /// Returns whether a pause or a soft kill keeps the state of `pending` from beginning, and
    /// records that in `draft`. A state that has already begun is never held.
    fn is_held(&mut self, round: &Round<'_>, pending: &Pending, draft: &mut Draft) -> bool {
        if self.steps[pending.position as usize].step.status != StepStatus::Pending {
            return false;
        }

        if draft.hold.is_none() {
            let all = &round.record.marks;
            let reached = marks::reached(all, &self.execution, &self.steps, pending);
            draft.hold = self.pauses.hold(&reached, round.now);
        }
        let Some(hold) = draft.hold else { return false };

        if let Hold::Pause { until, .. } = hold {
            draft.wake_at(until);
        }
        draft.held.insert(pending.position);
        true
    }

    /// Returns the explanation of `hold` for operators, or `None` if it ends the run.
    fn explain_pause(&self, round: &Round<'_>, hold: Hold) -> Option<String> {
        let Hold::Pause { position, .. } = hold else { return None };
        Some(format!(
            "state.pause holds the run at {}; to continue, run: saltern orchestration resume {}",
            self.steps[position as usize].step.place(),
            round.workflow.jid
        ))
    }

    /// Adds what the execution has and the tables lack: the compiled states, new steps and results.
    /// Returns `false` if some of it has to wait for the next change.
    fn catch_up(&mut self, round: &Round<'_>, draft: &mut Draft) -> bool {
        if let Some(upload) = &mut self.upload {
            draft.change.key = upload.key.take();
            while !draft.is_full()
                && let Some(part) = upload.parts.pop_front()
            {
                draft.bytes += part.0.len();
                draft.change.parts.push(part);
            }
            if !upload.parts.is_empty() {
                return false;
            }
        }

        while let Some(state) = self.execution.states().get(self.steps.len()) {
            if draft.is_full() {
                return false;
            }
            let step = pending_step(state, self.steps.len(), &self.values);
            draft.update(cast::saturating::<u32>(self.steps.len()), &step);
            self.steps.push(step);
        }
        draft.change.is_compiled |= self.upload.take().is_some();

        while self.execution.finished(self.reported).is_some() {
            if draft.is_full() {
                return false;
            }
            self.report_next(round, draft);
        }
        true
    }

    fn call<'a>(&'a self, round: &'a Round<'a>, pending: &'a Pending) -> CallInRound<'a> {
        let Self { arguments, values, revisions, .. } = self;
        CallInRound { round, arguments, values, revisions, pending }
    }

    /// Starts the call `pending`, and returns its outcome if it has one at once.
    async fn start(
        &mut self,
        round: &Round<'_>,
        pending: &Pending,
        draft: &mut Draft,
    ) -> Option<Outcome> {
        let position = pending.position;
        let newest_event = Cursor::after_entry(round.context.tables().newest_event());
        let events_from = self.events_from(pending).unwrap_or(round.record.began);
        let step_name = &self.steps[position as usize].step.id;

        let started = self.call(round, pending).start(step_name, events_from).await;
        let started = started.and_then(|started| match started {
            Start::Done(outcome) => Ok((Some(outcome), None)),
            Start::Waiting(wait, actions) => {
                draft.add_actions(round, position, actions).map(|()| (None, Some(wait)))
            }
        });
        let (outcome, wait) = match started {
            Ok(started) => started,
            Err(blocked) => {
                draft.blocked = Some(blocked);
                return None;
            }
        };

        let stored = &mut self.steps[position as usize];
        stored.began.get_or_insert(newest_event);
        stored.step.started.get_or_insert(round.now);
        stored.step.status = StepStatus::Running;

        // The job of a condition must not take the place of the state's own job.
        let is_own = matches!(pending.call, Call::State(_));
        match &wait {
            Some(Wait::Job { jid, .. }) if is_own => stored.step.jids = vec![*jid],
            Some(Wait::Runners(calls)) => {
                stored.step.jids = calls.iter().map(|(jid, _)| *jid).collect();
            }
            Some(Wait::Job { .. } | Wait::Event { .. } | Wait::Retry { .. }) | None => {}
        }

        if wait.is_some() {
            stored.wait = wait;
            draft.update(position, stored);
            self.unconfirmed.push(position);
        }
        outcome
    }

    /// Returns the position after which the state of `pending` reads events: where the first state
    /// that it requires began, or else the state before it. A minion that one state reboots may be
    /// back before that state has its result.
    fn events_from(&self, pending: &Pending) -> Option<Cursor> {
        let Call::State(call) = &pending.call else { return None };
        let required = call.required.iter().filter_map(|state| self.execution.position_of(state));
        let began = required.filter_map(|position| self.steps.get(position as usize)?.began);

        let mut earlier = self.steps.iter().take(pending.position as usize).rev();
        began.min().or_else(|| earlier.find_map(|step| step.began))
    }

    /// Returns the outcome of the started call `pending`, if the call has ended.
    fn poll(
        &mut self,
        round: &Round<'_>,
        pending: &Pending,
        draft: &mut Draft,
    ) -> Result<Option<Outcome>, Blocked> {
        let call = CallInRound {
            round,
            arguments: &self.arguments,
            values: &self.values,
            revisions: &self.revisions,
            pending,
        };
        let StepRecord { wait: Some(wait), refusals, .. } =
            &mut self.steps[pending.position as usize]
        else {
            return Ok(None);
        };
        let seen_count =
            |wait: &Wait| if let Wait::Event { seen, .. } = wait { seen.len() } else { 0 };
        let seen_before = seen_count(wait);

        match call.poll(wait, refusals)? {
            Poll::Ended(finished) => {
                if let Wait::Job { jid, deadline: Some(_) } = wait {
                    draft.change.abandoned.push(*jid);
                }
                Ok(Some(call.conclude(finished)))
            }
            Poll::Until(time) => {
                if seen_count(wait) > seen_before {
                    self.unsaved.insert(pending.position);
                }
                draft.wake_at(time);
                Ok(None)
            }
        }
    }

    /// Gives `outcome` to the execution, and adds it to the journal.
    fn handle(
        &mut self,
        round: &Round<'_>,
        pending: &Pending,
        mut outcome: Outcome,
        draft: &mut Draft,
    ) -> Result<(), Blocked> {
        if round.record.result_bytes > ALL_RESULTS_BYTES_MAX {
            omit_changes(&mut outcome, TOO_MUCH);
        }
        match &outcome {
            Outcome::State(result) if check_return_depth(&result.changes).is_err() => {
                omit_changes(&mut outcome, TOO_DEEP);
            }
            Outcome::State(_) | Outcome::Value(_) | Outcome::Failed(_) => {}
        }

        let position = pending.position;
        let elapsed_micros = cast::micros(round.now.since(round.record.summary.started));
        let mut entry = JournalEntry { position, call: pending.name(), elapsed_micros, outcome };
        self.execution.handle(&entry);

        let stored = &mut self.steps[position as usize];
        stored.wait = None;
        stored.refusals.clear();
        self.unsaved.remove(&position);

        // Later states ask only whether there were changes. The details are dropped from the
        // journal if the state's result has them, or if the next attempt will replace them.
        let next_call = self.execution.pending_at(position).map(|next| &next.call);
        let is_retried = matches!(next_call, Some(Call::Sleep { .. }));
        let is_running = next_call.is_some();
        let has_finished = self
            .execution
            .finished(self.reported)
            .is_some_and(|(finished, _)| finished == position);
        if has_finished || is_retried {
            omit_changes(&mut entry.outcome, "");
        }

        if has_finished {
            if let Outcome::State(result) = &mut entry.outcome {
                result.comment.clear();
            }
            self.report_next(round, draft);
        } else {
            // Without another call, this was the state's dry run for a `prereq`.
            stored.step.status = if is_running { StepStatus::Running } else { StepStatus::Pending };
            draft.update(position, stored);
        }

        let json = self.encode(round, &entry)?;
        draft.bytes += json.len();
        draft.change.journal.push(json);
        Ok(())
    }

    /// Returns `entry` as the journal stores it. It is sealed if it may repeat the pillar.
    ///
    /// Fails if this master has no key at the moment.
    fn encode(&self, round: &Round<'_>, entry: &JournalEntry) -> Result<String, Blocked> {
        let plain = serde_json::to_value(entry).map_err(|error| Blocked(error.to_string()))?;
        if self.values.is_empty() {
            return Ok(plain.to_string());
        }

        let sealed = Sensitive::seal(&plain, round.context.jobs.keys());
        Ok(json!(sealed.map_err(|error| Blocked(error.to_string()))?).to_string())
    }

    /// Adds the result of the first finished state that is not stored yet.
    fn report_next(&mut self, round: &Round<'_>, draft: &mut Draft) {
        let Some((position, finished)) = self.execution.finished(self.reported) else { return };

        // As in a state run, the first result has the warnings about the whole run.
        let mut of_run = Vec::new();
        if self.reported == 0 {
            of_run = self.arguments.stale_warnings(&self.revisions);
            of_run.extend_from_slice(self.execution.warnings());
        }

        let stored = &mut self.steps[position as usize];
        let entry = result_entry(round, finished, &stored.step, |entry| {
            if !of_run.is_empty() {
                let mut warnings = entry["warnings"].as_array().cloned().unwrap_or_default();
                warnings.extend(of_run.into_iter().map(Value::String));
                entry["warnings"] = warnings.into();
            }
            self.values.mask_result(entry, position as usize);
        });

        let step = &mut stored.step;
        step.status = match (finished.ran, finished.report.is_failure()) {
            (false, _) => StepStatus::Skipped,
            (true, true) => StepStatus::Failed,
            (true, false) => StepStatus::Succeeded,
        };
        step.changed = finished.report.has_changes();
        step.finished = Some(round.now);
        step.comment = comment_of(&entry);
        draft.update(position, stored);

        let state = &finished.state;
        let fires_event = state.flag("fire_event") == Some(true) && !round.record.summary.test;
        let event = fires_event.then(|| {
            let name = state.chunk.get("fire_event").and_then(|name| name.as_str());
            let name = self.values.mask(name.or(entry["name"].as_str()).unwrap_or_default());
            let jid = round.workflow.jid;
            let master_id = round.record.summary.master_id();
            let tag = shorten_tag(&format!("salt/state_result/{jid}/{master_id}/{name}"));
            state_event(jid, master_id, tag, &entry)
        });

        let tag = result_tag(state, position as usize, &self.values);
        let result = StateEntry { tag, entry: entry.into(), event };
        draft.bytes += encoded_size(&result);
        draft.change.results.push(result);
        self.reported += 1;
    }

    /// Returns the way in which the orchestration ends, now that its run is over.
    fn ending(&self) -> Ending {
        let mut finished = (0..).map_while(|index| self.execution.finished(index));
        match finished.find(|(_, finished)| finished.report.is_failure()) {
            Some((position, _)) => {
                let step = &self.steps[position as usize].step;
                Ending::Failed(format!("{} failed: {}", step.place(), step.comment))
            }
            None => Ending::Succeeded,
        }
    }

    /// Stores the events that waits have seen, so that operators see which are still missing.
    fn save_seen_events(&mut self, round: &Round<'_>, draft: &mut Draft) {
        let due = round.record.summary.updated.plus(SEEN_INTERVAL);
        while due <= round.now
            && !draft.is_full()
            && let Some(position) = self.unsaved.pop_first()
        {
            draft.update(position, &self.steps[position as usize]);
        }
        if !self.unsaved.is_empty() {
            draft.wake_at(Some(due));
        }
    }

    /// Turns `draft` into the result of the round.
    fn finish(&self, round: &Round<'_>, draft: Draft) -> Progress {
        let Draft { mut change, updated, wake_at, blocked, hold, .. } = draft;
        for (position, actions) in updated {
            let record = self.steps[position as usize].clone();
            change.steps.push(StepUpdate { position, record, actions });
        }

        match blocked {
            _ if change != OrchestrationChange::default() => Progress::Change(Box::new(change)),
            Some(blocked) => Progress::Blocked(blocked),
            None => Progress::Idle {
                wake_after: wake_at.map(|time| time.since(round.now)),
                paused: hold.and_then(|hold| self.explain_pause(round, hold)),
            },
        }
    }
}

/// The note in the place of changes that exceed the limit for one state or for all of them.
const TOO_MUCH: &str = "the results are too large to store; see the job with `saltern job show`";

/// The note in the place of changes that no log entry could hold.
const TOO_DEEP: &str = "the changes are nested too deeply; see the job with `saltern job show`";

/// Replaces the changes in `outcome`, if it has any, with `note`.
fn omit_changes(outcome: &mut Outcome, note: &str) {
    if let Outcome::State(result) = outcome
        && result.has_changes()
    {
        result.changes = json!({ "omitted": note });
    }
}

/// Returns the step for `state`, which is at `position`, before it has started.
fn pending_step(state: &State, position: usize, values: &PillarValues) -> StepRecord {
    let name = truncate(&values.mask(&state.name), NAME_CHARS_MAX);
    let is_hidden = state.flag("no_log") == Some(true);
    let has_source = !state.location.file.is_empty();
    let source = if has_source { state.location.to_string() } else { String::new() };
    let step = OrchestrationStep {
        id: truncate(&values.mask_id(&state.id, position), NAME_CHARS_MAX),
        name: if is_hidden { MASK.into() } else { name },
        function: truncate(&state.full_function(), NAME_CHARS_MAX),
        source: truncate(&source, NAME_CHARS_MAX),
        status: StepStatus::Pending,
        changed: false,
        started: None,
        finished: None,
        jids: Vec::new(),
        comment: String::new(),
        waits_for: None,
    };
    StepRecord { step, began: None, wait: None, refusals: Vec::new() }
}

/// Returns the key of `state` in Salt's return value. A key that would not fit into a log entry
/// beside its result has its ID and its name cut short.
fn result_tag(state: &State, position: usize, values: &PillarValues) -> String {
    let tag = values.mask_id(&state.tag(), position);
    if tag.len() <= RESULT_BYTES_MAX / 4 {
        return tag;
    }

    let parts = [&state.module, &state.id, &state.name, &state.function];
    parts.map(|part| truncate(&values.mask_id(part, position), COMMENT_CHARS_MAX)).join("_|-")
}

/// Builds the entry in Salt's return value for `finished`, the state of `step`. `mask` is applied
/// before the entry is shortened, because a value that was cut in two would not be found.
fn result_entry(
    round: &Round<'_>,
    finished: &FinishedState,
    step: &OrchestrationStep,
    mask: impl FnOnce(&mut Value),
) -> Value {
    // The run's own times would include the rendering, and a pause before the step began.
    let started = step.started.unwrap_or(round.now);
    let stamp = started.to_string();
    let time_of_day = stamp.split_once('T').map_or("", |(_, time)| time.trim_end_matches('Z'));
    let mut entry = finished.return_entry(time_of_day, round.record.summary.test);
    mask(&mut entry);
    entry["duration"] = (cast::micros(round.now.since(started)) as f64 / 1000.0).into();
    if let Some(jid) = step.jids.last().filter(|_| states::reported_jid(&finished.state)) {
        entry["__jid__"] = jid.to_string().into();
    }

    // One outcome is bounded, but a name is not, and the comment has a part for each attempt.
    let is_too_large = |value: &Value| value.to_string().len() > RESULT_BYTES_MAX * 3 / 2;
    if is_too_large(&entry) {
        for key in ["comment", "name", "__id__"] {
            entry[key] =
                truncate(entry[key].as_str().unwrap_or_default(), 4 * COMMENT_CHARS_MAX).into();
        }
    }
    if is_too_large(&entry) {
        entry["changes"] = json!({ "omitted": TOO_MUCH });
        entry["__commands__"] = json!([]);
    }
    entry
}

/// Builds the event with `tag` that reports a state's `entry` in the orchestration `jid`.
fn state_event(jid: JobId, master_id: &str, tag: String, entry: &Value) -> StateEvent {
    let mut data = json!({ "id": master_id, "jid": jid, "tag": tag, "data": { "ret": entry } });
    if check_event(&tag, &data).is_err() {
        data["data"]["ret"] = json!({
            "result": entry["result"],
            "comment": "The details are too large for an event.",
            "changes": {},
            "__run_num__": entry["__run_num__"],
        });
    }

    let step = format!("{:.200}", entry["__id__"].as_str().unwrap_or_default());
    StateEvent { tag, data: data.into(), step }
}

/// Returns the comment and the warnings of a state's `entry`, for the list of steps.
fn comment_of(entry: &Value) -> String {
    let warnings = entry["warnings"].as_array().into_iter().flatten();
    let lines = std::iter::once(&entry["comment"]).chain(warnings).filter_map(Value::as_str);
    truncate(&lines.collect::<Vec<_>>().join("\n"), COMMENT_CHARS_MAX)
}
