//! Runs the automations while this master is the leader.
//!
//! ```text
//!   applied entries ─▶ supervisor ─ starts and wakes ─▶ one task for each active row:
//!                                                       read the row ─▶ Kind::next ─▶ propose
//! ```
//!
//! Each row has one step under way at most, and rows do not wait for each other. Nothing here is
//! needed for safety. If a deposed leader still proposes a step, the row's version decides between
//! that step and the new leader's.

use crate::context::{Blocked, Context};
use crate::kinds::phases::PhasesKind;
use crate::kinds::presence::PresenceKind;
use crate::kinds::rule::RuleKind;
use crate::kinds::{Kind, Next};
use parking_lot::Mutex;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::period;
use saltern_store::AppliedEntry;
use saltern_store::command::{AutomationCommand, Command, Effect};
use saltern_wire::automation::{Automation, AutomationId, DefinitionKind, Step};
use saltern_wire::event::Cursor;
use saltern_wire::fault_point;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast, watch};
use tokio::task::JoinSet;

/// The first pause of an automation that cannot continue. It doubles with each further attempt.
const RETRY_FIRST: Duration = Duration::from_millis(10);

/// The longest pause of an automation that cannot continue.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The number of the supervisor's periodic checks after which it compares its tasks with all rows,
/// in case it has missed an effect. That is every ten seconds.
const SWEEP_EVERY: u32 = 20;

/// The number of changed rows by which the supervisor may fall behind before it reads all rows.
const EFFECTS_WAITING_MAX: usize = 1024;

/// The reason why each blocked automation cannot continue. Only the leader has entries.
pub(crate) type Waiting = Arc<Mutex<BTreeMap<AutomationId, String>>>;

type Entries = broadcast::Receiver<Arc<AppliedEntry>>;

/// The task that starts and wakes the tasks of the rows.
pub(crate) struct Supervisor {
    context: Arc<Context>,
    waiting: Waiting,
    /// The signal that wakes each running task when its row has changed.
    rows: BTreeMap<AutomationId, Arc<Notify>>,
    tasks: JoinSet<AutomationId>,
    /// The log index of the newest event, whose change wakes every task.
    newest_event: watch::Sender<u64>,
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
            rows: BTreeMap::new(),
            tasks: JoinSet::new(),
            newest_event: watch::Sender::new(0),
        }
    }

    /// Runs until the future is dropped, which also ends the tasks of the rows.
    pub(crate) async fn run(mut self) {
        let context = Arc::clone(&self.context);
        let is_relevant = |effect: &Effect| {
            matches!(effect, Effect::Automation { .. } | Effect::SnapshotInstalled)
        };
        let mut changes = context.replica.subscribe_to(is_relevant, EFFECTS_WAITING_MAX);
        let mut entries: Option<Entries> = None;
        let mut was_leader = false;
        let mut round: u32 = 0;
        let mut check = Box::pin(tokio::time::sleep(Duration::ZERO));

        loop {
            // Follow every entry only while there are tasks, so that other masters pay nothing.
            if self.rows.is_empty() {
                entries = None;
            } else if entries.is_none() {
                entries = Some(context.replica.subscribe());
            }
            let newest = context.tables().newest_event();
            self.newest_event.send_if_modified(|known| std::mem::replace(known, newest) != newest);

            tokio::select! {
                biased;
                () = &mut check => {
                    check.set(period::next(&*context.io.clock, period::IDLE));
                    round = round.wrapping_add(1);
                    let is_leader = context.is_leader();
                    if is_leader != was_leader || round.is_multiple_of(SWEEP_EVERY) {
                        self.sweep();
                    }
                    was_leader = is_leader;
                }
                Some(ended) = self.tasks.join_next() => match ended {
                    // The row may have been resumed or defined again while its task ended.
                    Ok(id) => {
                        self.rows.remove(&id);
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
            }
        }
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
        self.rows.values().for_each(|changed| changed.notify_one());
        if self.context.is_leader() {
            for row in self.context.tables().automations() {
                self.start_or_wake(&row.definition.id);
            }
        }
    }

    fn start_or_wake(&mut self, id: &AutomationId) {
        if let Some(changed) = self.rows.get(id) {
            changed.notify_one();
            return;
        }

        let Some(row) = active_row(&self.context, id) else { return };
        let changed = Arc::new(Notify::new());
        self.rows.insert(id.clone(), Arc::clone(&changed));
        let task = RowTask {
            context: Arc::clone(&self.context),
            waiting: Arc::clone(&self.waiting),
            kind: self.kind_of(&row),
            changed,
            newest_event: self.newest_event.subscribe(),
        };
        self.tasks.spawn(task.run(row));
    }

    fn kind_of(&self, row: &Automation) -> Box<dyn Kind> {
        match &row.definition.kind {
            DefinitionKind::Rule(rule) if planted::is(Planted::EventsFromMemory) => {
                let position = Cursor::after_entry(self.started_at);
                Box::new(RuleKind::new(rule.clone()).skipping_to(position))
            }
            DefinitionKind::Rule(rule) => Box::new(RuleKind::new(rule.clone())),
            DefinitionKind::Phases(rule) => Box::new(PhasesKind::new(rule.clone())),
            DefinitionKind::Presence => Box::new(PresenceKind::default()),
            DefinitionKind::Runner(_) => Box::new(crate::kinds::runner::RunnerKind::default()),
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

/// Returns the row `id` if this master should drive it.
fn active_row(context: &Context, id: &AutomationId) -> Option<Automation> {
    if !context.is_leader() {
        return None;
    }
    context.tables().automation(id).filter(|row| row.paused.is_none())
}

/// The task that drives one row.
struct RowTask {
    context: Arc<Context>,
    waiting: Waiting,
    kind: Box<dyn Kind>,
    changed: Arc<Notify>,
    newest_event: watch::Receiver<u64>,
}

impl RowTask {
    /// Drives the row until it is edited, paused or deleted, or this master no longer leads.
    /// Returns the row's id.
    async fn run(mut self, first: Automation) -> AutomationId {
        let id = first.definition.id.clone();
        let mut retry_after = RETRY_FIRST;

        while let Some(row) = active_row(&self.context, &id)
            && row.definition == first.definition
            && row.began == first.began
        {
            self.newest_event.mark_unchanged();
            let outcome = match self.kind.next(&self.context, &row).await {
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
                    self.idle(wake_after).await;
                }
                Err(Blocked(reason)) => {
                    // Short waits are routine in a burst. Log a wait once it has lasted.
                    if retry_after < RETRY_MAX && retry_after * 2 >= RETRY_MAX {
                        tracing::warn!(automation = %id, reason, "an automation is waiting");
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

    /// Waits for a new event, a change of the row, or the end of `wake_after`.
    async fn idle(&mut self, wake_after: Option<Duration>) {
        if wake_after == Some(Duration::ZERO) {
            return tokio::task::yield_now().await;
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
            () = self.changed.notified() => {}
            Ok(()) = self.newest_event.changed() => {}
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

    fault_point!("step.propose.before");
    let result = propose(context, step).await;
    fault_point!("step.propose.after");

    let is_unchanged = || {
        let current = context.tables().automation(&row.definition.id);
        current.is_some_and(|current| current.version == row.version)
    };
    if result.is_err() && is_unchanged() { result } else { Ok(()) }
}

async fn propose(context: &Context, step: Step) -> Result<(), Blocked> {
    let command = Command::Automation(AutomationCommand::Step(step));
    match context.replica.propose(ProposeRequest::control(command)).await {
        Ok(committed) => committed.applied.map(drop).map_err(|error| Blocked(error.to_string())),
        Err(error) => Err(Blocked(format!("cannot commit the next step: {error}"))),
    }
}
