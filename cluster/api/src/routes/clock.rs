//! Compares the cluster's time with the masters' clocks, and lets an admin confirm a jump of those
//! clocks (ADR 114).

use super::extract::ClientRequestId;
use super::{Api, ApiResult};
use crate::http::{JsonBody, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::clock::{ClockStatus, ConfirmClockRequest};
use saltern_api_types::{ClusterWarning, Resource};
use saltern_store::clock::{ClockCommand, DOWNTIME_MAX};
use saltern_store::command::Command;
use saltern_wire::cast;
use saltern_wire::time::{human, human_millis};
use std::sync::Arc;
use std::time::Duration;

/// The distance between the cluster's time and the masters' clocks above which it is reported.
const DISTANCE_MAX: Duration = Duration::from_secs(60);

/// The factor by which closing a distance takes longer than the distance, at one percent of slew.
const SLEW_FACTOR: u32 = 100;

/// Handles `POST /v1/cluster/confirm-clock`: moves the cluster's time forward by the unconfirmed
/// jump of the masters' clocks.
///
/// Fails if there is no jump of the given size, or if the command cannot be committed.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ConfirmClockRequest>,
) -> ApiResult<ClockStatus> {
    let request_id = request_id.bind(&api, &operator, "clock.confirm", &request)?;
    let command = Command::Clock(ClockCommand::Confirm { jump_ms: request.jump_ms });
    api.propose(&operator, command, request_id).await?.applied?;
    Ok(api.answer(status(&api)))
}

/// Returns the cluster's time and the masters' clocks, as this master sees them.
pub(super) fn status(api: &Api) -> ClockStatus {
    ClockStatus {
        time: api.consensus.now(),
        clocks: api.consensus.median_clock(),
        jump_ms: api.consensus.tables().clock().jump().map(cast::millis),
    }
}

/// Returns the warning for `status`, or `None` if the cluster's time agrees with the clocks.
pub(super) fn warning(status: ClockStatus) -> Option<ClusterWarning> {
    let ClockStatus { time, clocks, jump_ms } = status;
    let warn = |text, remedy: &str, is_error| ClusterWarning {
        check: "clock".into(),
        subject: "cluster".into(),
        about: Some(Resource::Masters),
        text,
        remedy: remedy.into(),
        is_error,
    };

    if let Some(jump_ms) = jump_ms {
        let text = format!(
            "the masters' clocks have jumped {} ahead of the cluster's time, {}; older tokens and \
             waiting jobs may be suspended",
            human_millis(jump_ms),
            time.to_the_second()
        );
        let remedy = "if the clocks are wrong, correct them; if the cluster was really off for \
                      that long, run `saltern cluster confirm-clock`";
        return Some(warn(text, remedy, true));
    }

    let clocks = clocks?;
    let distance = clocks.since(time).max(time.since(clocks));
    if distance <= DISTANCE_MAX {
        return None;
    }

    let direction = if clocks > time { "ahead of" } else { "behind" };
    let text = format!(
        "the masters' clocks are {} {direction} the cluster's time, {}",
        human(distance),
        time.to_the_second()
    );
    if distance > DOWNTIME_MAX && clocks < time {
        let remedy = "correct the clocks; if they are right, restore a backup from before the \
                      cluster's time went wrong; see runbook/clock.md in the documentation";
        return Some(warn(text, remedy, true));
    }

    let remedy = format!(
        "check the clocks; if they are right, the cluster's time reaches them in {}",
        human(distance.saturating_mul(SLEW_FACTOR))
    );
    Some(warn(text, &remedy, false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    const DAY_S: i64 = 24 * 3600;

    /// Returns the warning for clocks that are `ahead_s` seconds ahead of the cluster's time.
    fn warning_for(ahead_s: i64, is_jump: bool) -> Option<ClusterWarning> {
        let time_us: u64 = 1_795_392_390_000_000;
        let clocks_us = time_us.saturating_add_signed(ahead_s * 1_000_000);
        warning(ClockStatus {
            time: LogicalTime::from_unix_micros(time_us),
            clocks: Some(LogicalTime::from_unix_micros(clocks_us)),
            jump_ms: is_jump.then_some(ahead_s.unsigned_abs() * 1000),
        })
    }

    #[test]
    fn each_distance_between_the_clocks_and_the_clusters_time_has_its_remedy() {
        assert_eq!(warning_for(59, false), None);
        assert_eq!(warning_for(-59, false), None);

        for (ahead_s, is_jump, is_error, remedy) in [
            (30 * DAY_S, true, true, "confirm-clock"),
            (-365 * DAY_S, false, true, "restore a backup"),
            (600, false, false, "reaches them in"),
            (-600, false, false, "reaches them in"),
        ] {
            let warning = warning_for(ahead_s, is_jump).unwrap();
            assert_eq!(warning.is_error, is_error, "{warning:?}");
            assert!(warning.remedy.contains(remedy), "{warning:?}");
        }
    }
}
