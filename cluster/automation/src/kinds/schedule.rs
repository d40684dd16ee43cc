//! Runs a schedule of the cluster (ADR 78).
//!
//! The schedule's memory holds its next due time. One step opens the run, records the occurrences
//! that were missed, and moves that time, so each occurrence is handled once under any number of
//! leaders. The time is the median of a majority's wall clocks. When it steps back, the stored due
//! time is simply further away, and nothing repeats.
//!
//! Only the leader's time zones decide a due time, because the masters' zone data may differ.

use super::step::StepBuilder;
use super::{Blocked, Kind, Next, window};
use crate::context::Context;
use crate::reaction::{self, fail};
use crate::runners::CallSource;
use saltern_api_types::automation::ScheduleStatus;
use saltern_delivery::submit::{JobOrigin, JobSpec};
use saltern_model::automation::reaction::{ActionSource, SkipReason};
use saltern_model::automation::schedule::{Occurrences, Schedule};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{Automation, AutomationId, Definition};
use saltern_store::Tables;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::io::draw;
use saltern_wire::job::Progress;
use saltern_wire::reaction::Request;
use saltern_wire::schedule::{Calendar, Missed, TimeZone, Timing};
use saltern_wire::state_run::is_disabled_highstate;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogicalTime, RequestId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// The key of the [`Position`] in the schedule's memory.
const POSITION_KEY: &str = "position";

/// The time before a run at which a schedule reads the clock again. It is longer than a clock
/// change that the supervisor overlooks, so such a change does not delay the run.
const LAST_LOOK: Duration = Duration::from_secs(2);

/// The longest sleep of a schedule, which keeps a timer within the range of the runtime.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The distance in milliseconds from which a schedule counts as ahead of the clock.
const AHEAD_MS: u64 = 60_000;

/// The time for which a missed occurrence waits for minions to accept the run before it. Minions
/// that take longer are probably offline.
const ACCEPT_WAIT: Duration = Duration::from_secs(5);

/// The time for which a missed occurrence waits for minions to finish the run before it. Without a
/// limit, one stuck minion would stop the schedule on all others.
const FINISH_WAIT: Duration = Duration::from_secs(600);

/// The progress of a schedule, as its memory stores it. All times are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Position {
    /// The row's `began` when the position was stored. A reset or a restore changes that value.
    began: u64,
    /// The timing from which the due time was computed, or `None` if the schedule was disabled.
    timing: Option<Timing>,
    /// The time at which the position was stored.
    stored_ms: u64,
    /// The due time up to which all occurrences have been handled.
    handled_ms: Option<u64>,
    /// The due time of the next occurrence.
    next_due_ms: Option<u64>,
    /// The time of the next run, which includes its splay.
    next_run_ms: Option<u64>,
}

impl Position {
    fn load(tables: &Tables, id: &AutomationId) -> Result<Option<Self>, Blocked> {
        let stored = tables.automation_memory_value(id, POSITION_KEY)?;
        stored.map(serde_json::from_value).transpose().map_err(|error| {
            Blocked(format!(
                "cannot read the next due time of schedule {id}: {error}; push the schedule under \
                 a new name"
            ))
        })
    }

    /// Returns whether the next occurrence was already due when the previous one ran.
    fn is_catching_up(&self) -> bool {
        self.handled_ms.is_some() && self.next_run_ms.is_some_and(|next| next <= self.stored_ms)
    }
}

/// The leader's state for one schedule.
pub(crate) struct ScheduleKind {
    schedule: Schedule,
    /// The calendar, once this master has found the time zone.
    calendar: Option<Calendar>,
    /// The time at which this leader first read the clock. Only a planted bug uses it.
    started_ms: Option<u64>,
}

impl ScheduleKind {
    pub(crate) fn new(schedule: Schedule) -> Self {
        Self { schedule, calendar: None, started_ms: None }
    }
}

impl Kind for ScheduleKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let schedule = &self.schedule;
        let id = &row.definition.id;
        let calendar = match self.calendar.take() {
            Some(calendar) => calendar,
            None => Calendar::new(&schedule.timing, TimeZone::UTC)
                .map_err(|error| Blocked(error.to_string()))?,
        };
        let calendar = &*self.calendar.insert(calendar);

        let now_ms = now_ms(context)?;
        let started_ms = *self.started_ms.get_or_insert(now_ms);
        let stored = Position::load(context.tables(), id)?;
        let mut position = adapt(stored.clone(), row, schedule, calendar, now_ms);

        // Tests can switch on this deliberate bug to prove that they detect it.
        if planted::is(Planted::NewLeaderRestartsSchedule)
            && position.next_due_ms.is_some_and(|next| next < started_ms)
        {
            position.next_due_ms = calendar.next_after(now_ms);
        }

        let splay_ms = |due_ms| calendar.splay_ms(&id.0, None, due_ms);
        let mut builder = StepBuilder::new(context.tables(), row);
        if let Some(next_ms) = position.next_due_ms
            && now_ms >= next_ms + splay_ms(next_ms)
        {
            let until_ms = now_ms - splay_ms(next_ms);
            let due = calendar.due(next_ms, until_ms);
            if due.missed > 0 {
                let until_ms = due.run.map_or(until_ms, |run_ms| run_ms - 1);
                let missed =
                    Occurrences { until_ms, count: due.missed, ..Occurrences::one(next_ms) };
                builder.push(decision(id, missed, Err(SkipReason::Missed)))?;
            }
            if let Some(due_ms) = due.run
                && let Some(name) = &schedule.window
                && !window::is_open(context, name, now_ms)?
            {
                let skipped = Err(SkipReason::WindowClosed);
                builder.push(decision(id, Occurrences::one(due_ms), skipped))?;
            } else if let Some(due_ms) = due.run {
                let waits =
                    schedule.timing.missed == Some(Missed::All) && position.is_catching_up();
                builder.push(plan_run(context, &row.definition, schedule, due_ms, waits).await?)?;
            }

            position.handled_ms = Some(due.run.unwrap_or(until_ms));
            position.next_due_ms = due.next;
        } else if let Some(due_ms) = stored.as_ref().and_then(|stored| stored.next_due_ms)
            && due_ms <= now_ms
            && position.next_due_ms != Some(due_ms)
            && !planted::is(Planted::NewLeaderRestartsSchedule)
        {
            // Disabling, a reset or a restore has dropped occurrences that were already due.
            let count = calendar.count(due_ms, now_ms);
            let dropped = Occurrences { until_ms: now_ms, count, ..Occurrences::one(due_ms) };
            builder.push(decision(id, dropped, Err(SkipReason::Missed)))?;
        }

        position.next_run_ms = position.next_due_ms.map(|due_ms| due_ms + splay_ms(due_ms));
        if stored.as_ref() == Some(&position) {
            let wake_after = position.next_run_ms.map(|run_ms| sleep_until(run_ms, now_ms));
            return Ok(Next::Idle { wake_after });
        }

        position.stored_ms = now_ms;
        builder.step.memory.insert(POSITION_KEY.into(), Some(json!(position).into()));
        Ok(Next::Step(builder.step))
    }
}

/// Returns the position from which the schedule continues. It differs from `stored` if the schedule
/// is new, or has been edited, reset or restored.
fn adapt(
    stored: Option<Position>,
    row: &Automation,
    schedule: &Schedule,
    calendar: &Calendar,
    now_ms: u64,
) -> Position {
    let began = row.began.revision;
    let timing = schedule.enabled.then(|| schedule.timing.clone());

    let (handled_ms, next_due_ms) = match stored {
        Some(stored) if stored.began == began && stored.timing == timing => return stored,
        None => (None, calendar.first(now_ms)),
        Some(stored) if stored.began != began => (None, calendar.next_after(now_ms)),

        // An edit loses no occurrence that is already due, and repeats none that has been handled.
        // An interval keeps counting from its last run, unless that would be in the past.
        Some(Position { handled_ms, next_due_ms, .. }) => {
            let overdue = next_due_ms.filter(|due_ms| *due_ms <= now_ms);
            let continued = handled_ms.and_then(|handled_ms| calendar.next_after(handled_ms));
            let restarted = || match handled_ms {
                Some(handled_ms) if handled_ms >= now_ms => None,
                Some(_) | None => calendar.first(now_ms),
            };
            (handled_ms, overdue.or(continued.filter(|due_ms| *due_ms > now_ms)).or_else(restarted))
        }
    };

    let next_due_ms = next_due_ms.filter(|_| schedule.enabled);
    Position { began, timing, handled_ms, next_due_ms, ..Position::default() }
}

/// Returns the time to sleep at `now_ms` for a run at `run_ms`.
fn sleep_until(run_ms: u64, now_ms: u64) -> Duration {
    let remaining = Duration::from_millis(run_ms.saturating_sub(now_ms));
    if remaining > LAST_LOOK * 2 { (remaining - LAST_LOOK).min(SLEEP_MAX) } else { remaining }
}

/// Returns the time by which schedules run, in Unix milliseconds.
///
/// Fails while this master does not know the clocks of a majority.
pub(crate) fn now_ms(context: &Context) -> Result<u64, Blocked> {
    // Tests can switch on this deliberate bug to prove that they detect it.
    if planted::is(Planted::ScheduleByLeaderClock) {
        return Ok(context.io.clock.wall_unix_micros() / 1000);
    }

    let now = context.replica.median_clock().ok_or_else(|| {
        let reason = "waiting for the clocks of a majority of the masters; check `saltern cluster \
                      status`";
        Blocked(reason.into())
    })?;
    Ok(now.unix_micros() / 1000)
}

/// Plans the run that is due at `due_ms`. The decision skips it if `maxrunning` leaves nothing to
/// run. With `waits`, the run waits for the earlier ones instead. An unfinished rollout of the
/// schedule always skips it.
///
/// Fails if the run cannot be planned now, but may be later.
pub(crate) async fn plan_run(
    context: &Context,
    definition: &Definition,
    schedule: &Schedule,
    due_ms: u64,
    waits: bool,
) -> Result<Decision, Blocked> {
    let id = &definition.id;
    let tables = context.tables();
    let mut occurrence = Occurrences::one(due_ms);
    let metadata = (!schedule.metadata.is_empty()).then(|| Box::new(schedule.metadata.clone()));
    let cause = Cause { metadata, ..cause(id, due_ms) };
    let waiting = || {
        let reason = "waiting for the previous run before it catches up on a missed one; raise \
                      maxrunning to run several at once";
        Blocked(reason.into())
    };

    if let Some(rollout) = tables.unfinished_rollout_of(id) {
        occurrence.unfinished_rollout = Some(rollout);
        return Ok(decision(id, occurrence, Err(SkipReason::UnfinishedRollout)));
    }

    let mut schedule = schedule.clone();
    let (arguments, keywords) = schedule.arguments_mut();
    let unreadable = context.open_arguments(arguments, keywords)?.err();

    let action = match &schedule.request {
        Request::Runner(_) | Request::Job(_) if unreadable.is_some() => unreadable.map(fail),
        Request::Runner(_) if tables.runner_calls_of(id) >= schedule.max_running.into() => {
            if waits {
                return Err(waiting());
            }
            None
        }
        Request::Runner(call) => {
            let source = CallSource::of_automation(definition.subject(), &definition.grant);
            Some(reaction::plan_runner(context, call.clone(), source).await?)
        }
        Request::Job(request) => {
            let busy = tables.busy_minions(id, schedule.max_running);
            let is_recent = |opened: Option<LogicalTime>, limit| {
                opened.is_some_and(|opened| context.replica.now().since(opened) < limit)
            };
            if waits
                && (is_recent(busy.newest_unaccepted, ACCEPT_WAIT)
                    || is_recent(busy.newest_running, FINISH_WAIT))
            {
                return Err(waiting());
            }

            // A second batch beside the first would work on twice as many minions at a time.
            if busy.has_unfinished_batches {
                return Ok(decision(id, occurrence, Err(SkipReason::MaxRunning)));
            }

            let seed = RequestId::from_bytes(draw(&*context.io.entropy));
            let origin = JobOrigin::Schedule { cause: &cause, grant: &definition.grant };
            let prepared = match JobSpec::from_request((**request).clone(), seed) {
                Ok(spec) => context.jobs.prepare(origin, spec.without(busy.minions)).await,
                Err(error) => Err(error),
            };
            match prepared {
                Ok(prepared) => {
                    let targets = &prepared.job().targets;
                    occurrence.busy_minions = prepared.left_out().len();
                    if catalog::has(&request.function, Flag::ReturnsStates) {
                        let selected = targets | prepared.left_out();
                        let frozen = tables.frozen_for_automatic_runs();
                        occurrence.frozen_minions = selected.intersection_len(&frozen);
                    }
                    if targets.is_empty() { None } else { Some(prepared.into_action()) }
                }
                Err(error) => Some(reaction::job_failure(error, &request.target.expression)?),
            }
        }
    };

    let function = Some(reaction::function_name(&schedule.request));
    let source = ActionSource { function, ..ActionSource::default() };
    let action = action.map(|action| {
        // The step may also have to hold the record of missed occurrences, with a cause of its own.
        let bytes = reaction::size_of_action(&source, &action) + 2 * reaction::encoded_size(&cause);
        if bytes <= reaction::STEP_BYTES_MAX {
            return action;
        }
        fail("the run does not fit into a log entry; pass smaller arguments")
    });
    let action = action.map(|action| (source, action)).ok_or(SkipReason::MaxRunning);
    Ok(Decision { cause, ..decision(id, occurrence, action) })
}

fn cause(id: &AutomationId, due_ms: u64) -> Cause {
    Cause {
        rule: id.clone(),
        event: Cursor::default(),
        tag: String::new(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: Some(due_ms),
        metadata: None,
        step: None,
        payer: None,
    }
}

/// Returns the decision to carry out an action for `occurrences`, or to skip them.
fn decision(
    id: &AutomationId,
    occurrences: Occurrences,
    action: Result<(ActionSource, Action), SkipReason>,
) -> Decision {
    Decision {
        cause: cause(id, occurrences.due_ms),
        skipped: action.as_ref().err().copied(),
        actions: action.into_iter().collect(),
        occurrences: Some(occurrences),
    }
}

/// Returns the last and the next run of the schedule in `row`. Any master can call this, because it
/// needs no time zone.
pub(crate) fn status(context: &Context, row: &Automation) -> Result<ScheduleStatus, Blocked> {
    let id = &row.definition.id;
    let tables = context.tables();
    let now_ms = now_ms(context).unwrap_or_else(|_| context.replica.now().unix_micros() / 1000);
    let stored = Position::load(tables, id)?.filter(|stored| stored.began == row.began.revision);
    let position = stored.unwrap_or_default();

    // An edit stores the position again, but keeps what was handled while the clocks were ahead.
    let reached_ms = position.stored_ms.max(position.handled_ms.unwrap_or(0));
    let mut status = ScheduleStatus {
        last: tables.last_run_of(id),
        failed_minions: 0,
        next_due_ms: position.next_due_ms,
        next_run_ms: position.next_run_ms,
        late_ms: position.next_run_ms.map_or(0, |run_ms| now_ms.saturating_sub(run_ms)),
        has_ended: position.timing.is_some() && position.next_due_ms.is_none(),
        is_ahead: position.timing.is_some() && reached_ms > now_ms + AHEAD_MS,
    };

    if let Some(jid) = status.last_job()
        && tables.is_failure_of_automation(jid)?
    {
        let minions = tables.progress(&jid)?;
        let given_up = minions.iter().filter(|(.., progress)| *progress == Progress::GivenUp);
        status.failed_minions = tables.failed_minions(&jid)?.len() + given_up.count() as u64;

        // A disabled highstate is left out like a frozen run, but is a failure of the schedule.
        for (ordinal, ..) in minions.iter().filter(|(.., progress)| *progress == Progress::LeftOut)
        {
            let returned = tables.return_of(&jid, *ordinal)?;
            let is_disabled = returned.is_some_and(|it| is_disabled_highstate(&it.outcome.value));
            status.failed_minions += u64::from(is_disabled);
        }
    }
    Ok(status)
}
