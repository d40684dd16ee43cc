//! Reports the rollouts that wait for an operator or have stopped, without any I/O.

use super::Finding;
use saltern_wire::automation::rollout::{RolloutStatus, RolloutSummary};
use saltern_wire::text::plural;

/// Returns the finding for a rollout that is in progress or still holds minions. It is an error if
/// a rollback has failed, and a warning if the rollout has stopped or needs an operator.
pub fn judge(rollout: &RolloutSummary) -> Finding {
    let id = rollout.id;
    let mut text = format!("rollout {id} {}: {}", rollout.status_text(), rollout.counts_text());
    if rollout.needs_dismissal() {
        text += &format!("; it keeps automatic state runs off {}", plural(rollout.held, "minion"));
    }

    let review = format!("review it with `saltern rollout show {id}`");
    let remedy = match rollout.needed_control() {
        Some(_) if rollout.needs_dismissal() => {
            format!("{review}, fix or revert the change, and run `saltern rollout dismiss {id}`")
        }
        Some(control) => format!("{review}, and run `{}`", control.command_line(id)),
        None if rollout.stop.is_some() => review,
        None => return Finding::ok("rollouts", "cluster", text),
    };

    if rollout.status == RolloutStatus::RollbackFailed {
        Finding::error("rollouts", "cluster", text, remedy)
    } else {
        Finding::warning("rollouts", "cluster", text, remedy)
    }
}
