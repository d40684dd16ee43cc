//! Runs the automations while this master is the leader.
//!
//! ```text
//!   applied entries ─▶ supervisor ─ starts and wakes ─▶ one task for each active row:
//!                      and dispatcher                   read the row ─▶ Kind::next ─▶ propose
//! ```
//!
//! Each row has one step under way at most, and rows do not wait for each other. Nothing here is
//! needed for safety. If a deposed leader still proposes a step, the row's version decides between
//! that step and the new leader's.

use crate::context::{Blocked, Context};
use crate::dispatch::Dispatcher;
use crate::filter::TagPattern;
use crate::kinds::cloud::CloudKind;
use crate::kinds::phases::{PhasesKind, value_tags};
use crate::kinds::presence::PresenceKind;
use crate::kinds::returner::ReturnerKind;
use crate::kinds::rollout::RolloutKind;
use crate::kinds::rule::RuleKind;
use crate::kinds::schedule::ScheduleKind;
use crate::kinds::window::{WindowKind, is_waiting_rule};
use crate::kinds::{DynKind, Kind, Next, awaited_tags};
use crate::orchestration::OrchestrationKind;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::period;
use saltern_model::automation::step::STEP_ACTIONS_MAX;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind, Step};
use saltern_store::AppliedEntry;
use saltern_store::command::{AutomationCommand, Command, Effect};
use saltern_system::lock::Mutex;
use saltern_wire::event::Cursor;
use saltern_wire::fault_point;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast};
use tokio::task::JoinSet;

/// The first pause of an automation that cannot continue. It doubles with each further attempt.
const RETRY_FIRST: Duration = Duration::from_millis(10);

/// The longest pause of an automation that cannot continue.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The time between two occasions on which the positions of idle rules are stored.
const CURSORS_INTERVAL: Duration = Duration::from_secs(60);

/// The number of changed rows by which the supervisor may fall behind before it reads all rows.
const EFFECTS_WAITING_MAX: usize = 1024;

/// The change of the masters' clocks at which all schedules are woken, in milliseconds. Smaller
/// differences come from measuring the clocks over the network.
const CLOCK_CHANGE_MS: u64 = 500;

/// The reason why each blocked automation cannot continue. Only the leader has entries.
pub(crate) type Waiting = Arc<Mutex<BTreeMap<AutomationId, String>>>;

type Entries = broadcast::Receiver<Arc<AppliedEntry>>;

/// The state that the supervisor shares with the tasks of the rows.
#[derive(Default)]
struct Shared {
    dispatcher: Mutex<Dispatcher>,
    /// The signal that a task waits for events that the dispatcher has already passed.
    fell_behind: Notify,
}

/// The task that starts and wakes the tasks of the rows.
pub(crate) struct Supervisor {
    context: Arc<Context>,
    waiting: Waiting,
    shared: Arc<Shared>,
    /// The signal that wakes each running task, for a matching event or a change of its row.
    rows: BTreeMap<AutomationId, Arc<Notify>>,
    tasks: JoinSet<AutomationId>,
    /// The task that stores the positions of idle rules.
    storing_cursors: JoinSet<()>,
    /// Whether a row may lack its task, because this master did not lead when it was due to start.
    lacks_tasks: bool,
    /// The difference in milliseconds between the time of schedules and the monotonic clock, when
    /// the tasks were last woken because it had changed.
    clock_offset_ms: i64,
    /// The log index that was applied at the start or at the last snapshot installation. Only a
    /// planted bug uses it.
    started_at: u64,
}

impl Supervisor {
    pub(crate) fn new(context: Arc<Context>, waiting: Waiting) -> Self {
        Self {
            started_at: context.replica.revision().0,
            context,
            waiting,
            shared: Arc::default(),
            rows: BTreeMap::new(),
            tasks: JoinSet::new(),
            storing_cursors: JoinSet::new(),
            lacks_tasks: true,
            clock_offset_ms: 0,
        }
    }

    /// Runs until the future is dropped, which also ends the tasks of the rows.
    pub(crate) async fn run(mut self) {
        let context = Arc::clone(&self.context);
        let shared = Arc::clone(&self.shared);
        let is_relevant = |effect: &Effect| {
            matches!(effect, Effect::Automation { .. } | Effect::SnapshotInstalled)
        };
        let mut changes = context.replica.subscribe_to(is_relevant, EFFECTS_WAITING_MAX);
        let mut entries: Option<Entries> = None;
        let mut store_cursors_at = context.io.clock.monotonic() + CURSORS_INTERVAL;
        let mut check = Box::pin(tokio::time::sleep(Duration::ZERO));

        loop {
            // Follow every entry only while rules run here, so that other masters pay nothing.
            if shared.dispatcher.lock().is_empty() {
                entries = None;
            } else if entries.is_none() {
                entries = Some(context.replica.subscribe());
            }

            let has_more_events = self.dispatch();
            if has_more_events {
                tokio::task::yield_now().await;
            }

            tokio::select! {
                biased;
                () = &mut check => {
                    check.set(period::next(&*context.io.clock, period::IDLE));
                    if self.lacks_tasks || !context.is_leader() {
                        self.sweep();
                    }
                    self.wake_if_clocks_changed();

                    let now = context.io.clock.monotonic();
                    if now >= store_cursors_at {
                        store_cursors_at = now + CURSORS_INTERVAL;
                        self.store_cursors();
                    }
                }
                Some(ended) = self.tasks.join_next() => match ended {
                    // The row may have been resumed or defined again while its task ended.
                    Ok(id) => {
                        self.rows.remove(&id);
                        shared.dispatcher.lock().remove(&id);
                        self.start_or_wake(&id);
                    }
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => return,
                },
                changed = changes.recv() => match changed {
                    Ok(entry) => self.handle_entry(&entry),
                    Err(RecvError::Lagged(_)) => self.sweep(),
                    Err(RecvError::Closed) => return,
                },
                () = next_entry(&mut entries) => {}
                () = shared.fell_behind.notified() => {}
                () = std::future::ready(()), if has_more_events => {}
            }
        }
    }

    /// Wakes all tasks if the masters' clocks have been set. Schedules sleep by the monotonic
    /// clock, and this one check spares each of them from reading the time again and again.
    fn wake_if_clocks_changed(&mut self) {
        if self.rows.is_empty() {
            return;
        }
        let Ok(now_ms) = crate::kinds::schedule::now_ms(&self.context) else { return };

        let monotonic_ms = saltern_wire::cast::millis(self.context.io.clock.monotonic());
        let offset_ms = now_ms.wrapping_sub(monotonic_ms).cast_signed();
        if offset_ms.abs_diff(self.clock_offset_ms) >= CLOCK_CHANGE_MS {
            self.clock_offset_ms = offset_ms;
            self.rows.values().for_each(|wake| wake.notify_one());
        }
    }

    /// Wakes the rules that the next events may concern. Returns whether more events are unread.
    fn dispatch(&self) -> bool {
        let tables = self.context.tables();
        let mut dispatcher = self.shared.dispatcher.lock();
        for id in dispatcher.advance(tables) {
            if let Some(wake) = self.rows.get(&id) {
                wake.notify_one();
            }
        }
        dispatcher.has_work(tables)
    }

    /// Moves the cursors of the rules that have passed events since their last step. Otherwise a
    /// new leader would read those events again, or would report a gap once they are deleted.
    fn store_cursors(&mut self) {
        let tables = self.context.tables();
        let newest = Cursor::after_entry(tables.newest_event());
        let mut moves = self.shared.dispatcher.lock().positions();
        moves.retain(|(id, version, position)| {
            let row = tables.automation(id);
            row.is_some_and(|row| row.version == *version && row.cursor < newest.min(*position))
        });
        if moves.is_empty() {
            return;
        }

        let context = Arc::clone(&self.context);
        self.storing_cursors = JoinSet::new();
        self.storing_cursors.spawn(async move {
            for part in moves.chunks(STEP_ACTIONS_MAX) {
                // A failure needs no handling, because the next occasion moves the same cursors.
                let command = Command::Automation(AutomationCommand::MoveCursors(part.to_vec()));
                let _ = context.replica.propose(ProposeRequest::control(command)).await;
            }
        });
    }

    fn handle_entry(&mut self, entry: &AppliedEntry) {
        for effect in &entry.effects {
            if let Effect::Automation { id } = effect {
                self.start_or_wake(id);
            } else if matches!(effect, Effect::SnapshotInstalled) {
                self.started_at = self.context.replica.revision().0;
                self.sweep();
            }
        }
    }

    /// Makes every task look at its row again, and starts the missing tasks.
    fn sweep(&mut self) {
        self.rows.values().for_each(|wake| wake.notify_one());
        self.lacks_tasks = !self.context.is_leader();
        if !self.lacks_tasks {
            let tables = self.context.tables();
            let rows = [tables.automations(), tables.workflows()];
            for row in rows.into_iter().flatten() {
                self.start_or_wake(&row.definition.id);
            }
        }
    }

    fn start_or_wake(&mut self, id: &AutomationId) {
        if let Some(wake) = self.rows.get(id) {
            wake.notify_one();
            return;
        }
        if !self.context.is_leader() {
            self.lacks_tasks = true;
            return;
        }
        let Some(row) = active_row(&self.context, id) else { return };

        let mut patterns = awaited_tags(&row.definition);
        if let DefinitionKind::Phases(rule) = &row.definition.kind {
            patterns.extend(value_tags(rule));
        }
        if !patterns.is_empty() {
            self.shared.dispatcher.lock().add(self.context.tables(), id, patterns);
        }

        let wake = Arc::new(Notify::new());
        self.rows.insert(id.clone(), Arc::clone(&wake));
        let task = RowTask {
            context: Arc::clone(&self.context),
            waiting: Arc::clone(&self.waiting),
            shared: Arc::clone(&self.shared),
            kind: self.kind_of(&row),
            wake,
            changing_tags: BTreeSet::new(),
        };
        self.tasks.spawn(task.run(row));
    }

    fn kind_of(&self, row: &Automation) -> Box<dyn DynKind> {
        match &row.definition.kind {
            DefinitionKind::Rule(rule) if planted::is(Planted::EventsFromMemory) => {
                let mut kind = RuleKind::new(rule.clone());
                kind.pass(Cursor::after_entry(self.started_at));
                Box::new(kind)
            }
            DefinitionKind::Rule(rule) => Box::new(RuleKind::new(rule.clone())),
            DefinitionKind::Phases(rule) => Box::new(PhasesKind::new(rule.clone())),
            DefinitionKind::Schedule(schedule) => Box::new(ScheduleKind::new((**schedule).clone())),
            DefinitionKind::Window(window) => Box::new(WindowKind((**window).clone())),
            DefinitionKind::Presence => Box::new(PresenceKind::default()),
            DefinitionKind::Peers(_) => Box::new(crate::kinds::Passive),
            DefinitionKind::Returner(returner) => Box::new(ReturnerKind::new(row, returner)),
            DefinitionKind::Runner(started)
                if self.context.tables().is_open_machine_operation(started.jid) =>
            {
                Box::new(CloudKind)
            }
            DefinitionKind::Runner(_) => Box::new(crate::kinds::runner::RunnerKind::default()),
            DefinitionKind::Workflow(workflow) => match workflow.kind {
                WorkflowKind::Orchestration => Box::new(OrchestrationKind::default()),
                WorkflowKind::Rollout => Box::new(RolloutKind::default()),
            },
        }
    }
}

/// Waits for the next applied entry, or for ever without a subscription. Missed entries do not
/// matter, because the tasks read the tables.
async fn next_entry(entries: &mut Option<Entries>) {
    if let Some(entries) = entries
        && !matches!(entries.recv().await, Err(RecvError::Closed))
    {
        return;
    }
    std::future::pending().await
}

/// Returns the row `id`, unless it is paused, frozen, or a rule whose window is closed.
fn active_row(context: &Context, id: &AutomationId) -> Option<Automation> {
    let row = context.tables().automation(id)?;
    let is_stopped = row.paused.is_some() || context.tables().is_automation_frozen(&row.definition);
    (!is_stopped && !is_waiting_rule(context, &row)).then_some(row)
}

/// The task that drives one row.
struct RowTask {
    context: Arc<Context>,
    waiting: Waiting,
    shared: Arc<Shared>,
    kind: Box<dyn DynKind>,
    wake: Arc<Notify>,
    /// The result of [`Kind::changing_tags`] that the dispatcher has been given.
    changing_tags: BTreeSet<String>,
}

impl RowTask {
    /// Drives the row until it is edited, paused or deleted, or this master no longer leads.
    /// Returns the row's id.
    async fn run(mut self, first: Automation) -> AutomationId {
        let id = first.definition.id.clone();
        let mut retry_after = RETRY_FIRST;

        // A new leader starts all rules at once, and the dispatcher reads their events only once.
        if self.kind.position(&first).is_some() {
            self.idle(&first, None).await;
        }

        while self.context.is_leader()
            && let Some(row) = active_row(&self.context, &id)
            && row.definition == first.definition
            && row.began == first.began
        {
            let outcome = match self.kind.next_boxed(&self.context, &row).await {
                Ok(Next::Step(step)) => {
                    commit(&self.context, &row, step).await.map(|()| Some(Duration::ZERO))
                }
                Ok(Next::Idle { wake_after }) => Ok(wake_after),
                Err(blocked) => Err(blocked),
            };

            match outcome {
                Ok(wake_after) => {
                    self.waiting.lock().remove(&id);
                    retry_after = RETRY_FIRST;
                    self.idle(&row, wake_after).await;
                }
                Err(Blocked(reason)) => {
                    // Short waits are routine in a burst. Log a wait once it has lasted.
                    let has_lasted = retry_after * 2 >= RETRY_MAX;
                    if has_lasted && retry_after < RETRY_MAX {
                        tracing::warn!(automation = %id, reason, "an automation is waiting");
                    }
                    if has_lasted {
                        self.kind.note_blocked(&reason);
                    }
                    self.waiting.lock().insert(id.clone(), reason);
                    tokio::time::sleep(retry_after).await;
                    retry_after = (retry_after * 2).min(RETRY_MAX);
                }
            }
        }

        self.waiting.lock().remove(&id);
        id
    }

    /// Gives the dispatcher the tags that the automation `id` awaits now, if they have changed.
    fn update_changing_tags(&mut self, id: &AutomationId) {
        let tags = self.kind.changing_tags();
        if tags == self.changing_tags {
            return;
        }

        let mut dispatcher = self.shared.dispatcher.lock();
        dispatcher.remove(id);
        if !tags.is_empty() {
            let patterns = tags.iter().map(|tag| TagPattern::new(tag)).collect();
            dispatcher.add(self.context.tables(), id, patterns);
        }
        self.changing_tags = tags;

        // The supervisor follows the log only while the dispatcher has readers.
        self.shared.fell_behind.notify_one();
    }

    /// Waits for a matching event, a change of `row`, or the end of `wake_after`.
    async fn idle(&mut self, row: &Automation, wake_after: Option<Duration>) {
        if wake_after == Some(Duration::ZERO) {
            return tokio::task::yield_now().await;
        }

        let id = &row.definition.id;
        self.update_changing_tags(id);
        let position = self.kind.position(row);
        if let Some(position) = position {
            let mut dispatcher = self.shared.dispatcher.lock();
            dispatcher.wait(id, row.version, position);
            if dispatcher.is_behind(id) {
                self.shared.fell_behind.notify_one();
            }
        }

        let timeout = async {
            match wake_after {
                Some(duration) => tokio::time::sleep(duration).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            () = timeout => {}
            () = self.wake.notified() => {}
        }

        if position.is_some() {
            let passed = self.shared.dispatcher.lock().end_wait(id);
            self.kind.pass(passed);
        }
    }
}

/// Proposes `step`, which was computed from `row`.
///
/// Fails if the step is not known to be applied and the row is unchanged. Computing another step is
/// safe even if this one is still on its way, because both name the same version.
async fn commit(context: &Context, row: &Automation, step: Step) -> Result<(), Blocked> {
    if planted::is(Planted::CursorInOwnEntry) && step.cursor != row.cursor {
        let cursor = step.cursor;
        propose(context, Step { cursor: row.cursor, ..step }).await?;
        let Some(row) = context.tables().automation(&row.definition.id) else { return Ok(()) };
        return propose(context, Step { cursor, ..crate::kinds::step_from(&row) }).await;
    }

    let result = propose(context, step).await;
    let is_unchanged = || {
        let current = context.tables().automation(&row.definition.id);
        current.is_some_and(|current| current.version == row.version)
    };
    if result.is_err() && is_unchanged() { result } else { Ok(()) }
}

async fn propose(context: &Context, step: Step) -> Result<(), Blocked> {
    let command = Command::Automation(AutomationCommand::Step(step));
    fault_point!("step.propose.before");
    let outcome = context.replica.propose(ProposeRequest::control(command)).await;
    fault_point!("step.propose.after");

    match outcome {
        Ok(committed) => committed.applied.map(drop).map_err(|error| Blocked(error.to_string())),
        Err(error) => Err(Blocked(format!("cannot commit the next step: {error}"))),
    }
}
