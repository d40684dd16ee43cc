//! Opens and closes a maintenance window (ADR 85).
//!
//! The calendar follows the masters' wall clocks, but the state machine knows only cluster time. A
//! step therefore converts the end of the current opening into a deadline in cluster time. A window
//! takes one step when it opens, one when it closes, and one if the two clocks have drifted apart.

use super::schedule::now_ms;
use super::{Blocked, Kind, Next, step_from};
use crate::context::Context;
use saltern_api_types::reactor::is_rule;
use saltern_model::automation::window::{Window, WindowState};
use saltern_model::automation::{Automation, AutomationId};
use std::time::Duration;

/// The distance between the stored deadline and the true one at which a step corrects it.
const DRIFT_MAX: Duration = Duration::from_secs(1);

/// The longest sleep of a window, after which it compares the clocks again.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The leader's logic for one window.
pub(crate) struct WindowKind(pub(crate) Window);

impl Kind for WindowKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let calendar = self.0.calendar().map_err(|error| Blocked(error.to_string()))?;
        let wall_ms = now_ms(context)?;
        let now = context.replica.now();
        let state = calendar.state_at(wall_ms, now);

        if let Some(stored) = context.tables().window_state(&row.definition.id)
            && is_equivalent(stored, state)
            && stored.is_open_at(now) == state.is_open_at(now)
        {
            let wake_after = stored.remaining(wall_ms, now).map(|time| time.min(SLEEP_MAX));
            return Ok(Next::Idle { wake_after });
        }

        let mut step = step_from(row);
        state.store_in(&mut step);
        Ok(Next::Step(step))
    }
}

/// Returns whether two states differ at most by a small drift of their deadlines.
fn is_equivalent(stored: WindowState, computed: WindowState) -> bool {
    let (Some(old), Some(new)) = (stored.deadline, computed.deadline) else {
        return stored == computed;
    };
    old.since(new).max(new.since(old)) < DRIFT_MAX
        && WindowState { deadline: computed.deadline, ..stored } == computed
}

/// Returns whether `row` is a rule whose window is closed. Such a rule is treated like a paused
/// one: it has no task, and its events wait.
pub(crate) fn is_waiting_rule(context: &Context, row: &Automation) -> bool {
    let name = row.definition.window().filter(|_| is_rule(&row.definition.kind));
    name.is_some_and(|name| !context.tables().is_window_open(name, context.replica.now()))
}

/// Returns whether the window `name` is open when the wall clocks show `wall_ms`.
///
/// Fails while the window's own step is due. A schedule that is due at the very time at which its
/// window opens must not miss that occurrence.
pub(crate) fn is_open(
    context: &Context,
    name: &AutomationId,
    wall_ms: u64,
) -> Result<bool, Blocked> {
    let tables = context.tables();
    if tables.automation(name).is_none_or(|row| row.paused.is_some()) {
        return Ok(false);
    }

    let now = context.replica.now();
    match tables.window_state(name) {
        Some(state) if state.remaining(wall_ms, now) != Some(Duration::ZERO) => {
            Ok(state.is_open_at(now))
        }
        Some(_) | None => Err(Blocked(format!(
            "waiting until the state of the window {name} is known; see `saltern automation show \
             {name}`"
        ))),
    }
}
