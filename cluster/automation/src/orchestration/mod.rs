//! Runs orchestrations on the leader (ADR 83).
//!
//! An orchestration is rendered and compiled once, and its states are stored. The leader then
//! drives the same state machine as a minion does, [`saltern_sls::run::Run`], and stores the
//! outcome of every call in a *journal*. A run is deterministic, so a new leader gets to the same
//! point by replaying the journal.
//!
//! ```text
//!   load        compiles the states, or rebuilds a session from the tables
//!   questions   the jobs of templates and of `salt.execute`, which need no compiled states
//!   rollout     the two steps of `patch.run` and `rollout.run`, which need none either
//!   session     fills one log entry: outcomes, results, and the calls that start next
//!   execution   the run with its parallel states, and the journal; no I/O
//!   marks       the pauses and soft kills before states; no I/O
//!   calls       starts one call, and finds out whether it has ended
//!   states      Salt's `salt.*` states, as pure functions
//! ```
//!
//! **Invariant.** The leader's session runs ahead of the tables while a change is on its way. Each
//! change has a random stamp, and a session is used again only if the tables show its stamp.

mod calls;
mod execution;
mod load;
mod marks;
mod questions;
mod rollout;
mod session;
mod states;

use crate::context::{Blocked, Context};
use crate::kinds::{Kind, Next, step_from};
use load::Loaded;
use saltern_model::automation::orchestration::{OrchestrationChange, OrchestrationRecord};
use saltern_model::automation::workflow::{Workflow, WorkflowChange};
use saltern_model::automation::{Automation, Step};
use saltern_wire::LogicalTime;
use saltern_wire::event::Cursor;
use saltern_wire::io::draw;
use saltern_wire::text::truncate;
use session::{Progress, Round, Session};
use std::collections::BTreeSet;
use std::time::Duration;

/// The delay after which a late round counts as an outage. If a round starts this long after it was
/// due, the leader assumes that its process was suspended and could not receive events.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// The logic of one orchestration.
#[derive(Default)]
pub(crate) struct OrchestrationKind {
    session: Option<Session>,
    /// The reason why the orchestration cannot continue, until it is stored for operators.
    blocked: Option<String>,
    /// The time at which this leader began to drive the orchestration. It is reset after an outage.
    watched_since: Option<LogicalTime>,
    /// The time at which the next round should start, if the previous round has asked for one.
    round_due: Option<LogicalTime>,
}

impl OrchestrationKind {
    /// Moves the session on as far as one log entry allows.
    async fn advance(
        &mut self,
        context: &Context,
        workflow: &Workflow,
        record: &OrchestrationRecord,
        grant: &saltern_model::access::Grant,
    ) -> Result<Progress, Blocked> {
        let current = self.session.take().filter(|session| session.stamp == record.stamp);
        let mut session = match current {
            Some(session) => session,
            None => match load::load(context, workflow, grant).await? {
                Loaded::Session(session) => *session,
                Loaded::Progress(mut progress) => {
                    if let Progress::Change(change) = &mut progress {
                        change.stamp = u64::from_be_bytes(draw(&*context.io.entropy));
                    }
                    return Ok(progress);
                }
            },
        };

        // Detect an outage without a change of leader, such as a pause of this master's process or
        // virtual machine.
        let now = context.replica.now();
        if self.round_due.take().is_some_and(|due| due.plus(OUTAGE_MIN) <= now) {
            self.watched_since = None;
        }
        let watched_since = *self.watched_since.get_or_insert(now);

        // After an error, the session may be half updated, so it is dropped.
        let round = Round { context, workflow, record, grant, now, watched_since };
        let mut progress = session.advance(&round).await?;
        if let Progress::Idle { wake_after: Some(delay), .. } = &progress {
            self.round_due = Some(now.plus(*delay));
        }
        if let Progress::Change(change) = &mut progress {
            change.stamp = u64::from_be_bytes(draw(&*context.io.entropy));
            session.stamp = change.stamp;
        }
        self.session = Some(session);
        Ok(progress)
    }
}

impl Kind for OrchestrationKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let tables = context.tables();
        let idle = Next::Idle { wake_after: None };
        let Some(workflow) = row.definition.workflow() else { return Ok(idle) };
        let Some(record) = tables.orchestration_record(workflow.jid)? else { return Ok(idle) };

        // The state machine responds to any step by stopping the orchestration.
        let Ok(grant) = tables.workflow_grant(workflow) else {
            return Ok(Next::Step(step_from(row)));
        };

        let step_with = |change: OrchestrationChange| {
            let workflow = Some(Box::new(WorkflowChange::Orchestration(change)));
            Next::Step(Step { workflow, ..step_from(row) })
        };
        let show_blocked = |blocked: Option<String>| {
            step_with(OrchestrationChange { stamp: record.stamp, blocked, ..Default::default() })
        };

        if let Some(reason) = self.blocked.take().filter(|_| record.summary.blocked.is_none()) {
            return Ok(show_blocked(Some(reason)));
        }

        match self.advance(context, workflow, &record, &grant).await? {
            Progress::Change(change) => Ok(step_with(*change)),
            Progress::Idle { paused, .. } if record.summary.blocked != paused => {
                Ok(show_blocked(paused))
            }
            Progress::Idle { wake_after, .. } => Ok(Next::Idle { wake_after }),
            Progress::Blocked(blocked) => Err(blocked),
        }
    }

    fn note_blocked(&mut self, reason: &str) {
        self.blocked = Some(truncate(reason, session::COMMENT_CHARS_MAX));
    }

    fn position(&self, _: &Automation) -> Option<Cursor> {
        self.session.as_ref()?.event_waits().map(|(_, cursor)| cursor).min()
    }

    fn pass(&mut self, position: Cursor) {
        if let Some(session) = &mut self.session {
            session.pass_events(position);
        }
    }

    fn changing_tags(&self) -> BTreeSet<String> {
        let waits = self.session.iter().flat_map(Session::event_waits);
        waits.map(|(tag, _)| tag.to_owned()).collect()
    }
}
