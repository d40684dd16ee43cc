//! Rollouts, which apply a plan in waves and stop at a failure budget (ADR 84).
//!
//! ```text
//!   ┌─▶ apply a wave ─▶ soak ─▶ check all changed minions ─▶ check the URL ─▶ approval ─┐
//!   └──────────────────────────── the next wave ◀───────────────────────────────────────┘
//!
//!   the budget is used up ─▶ minions in progress finish ─▶ roll back (ADR 128)
//!   a wave has no healthy minion ────────────────────────▶ roll back (ADR 128)
//! ```
//!
//! This module has the operator's request. [`record`] has the replicated state of a rollout, and
//! [`view`] has what operators see of it.

pub mod record;
pub mod view;
mod wording;

pub use record::{Rollout, RolloutAction, RolloutSpec};
pub use view::{
    MinionState, RolloutMinion, RolloutPreview, RolloutStatus, RolloutSummary, RolloutView,
    RolloutWait, Stop, StopReason, WaveStatus, WaveView,
};

use crate::http_request::is_http_url;
use saltern_wire::batch::BatchSize;
use saltern_wire::duration::{self, DurationError};
use saltern_wire::id::AutomationId;
use saltern_wire::plan::PlanId;
use saltern_wire::time::human_millis;
use saltern_wire::undo::{PERIOD_DEFAULT, PeriodError, check_period};
use saltern_wire::{JobId, cast};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of steps of one rollback. Each is a job, and they run one after the other.
pub const ROLLBACK_STEPS_MAX: usize = 64;

/// The maximum number of waves of one rollout.
pub const WAVES_MAX: usize = 32;

/// The default of [`RolloutRequest::timeout_ms`]. It outlasts the loss of a master and the restart
/// of a minion.
pub const TIMEOUT_MS_DEFAULT: u64 = 120_000;

/// The default of [`RolloutRequest::time_limit_ms`] (one hour). That is long enough for a large
/// upgrade of packages, followed by a reboot.
pub const TIME_LIMIT_MS_DEFAULT: u64 = 3_600_000;

/// The maximum of each of a rollout's durations, in milliseconds (one day).
const DURATION_MS_MAX: u64 = 24 * 3600 * 1000;

/// The maximum length of the URL of a check, in bytes.
const URL_BYTES_MAX: usize = 2048;

/// A request to apply a plan in waves.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutRequest {
    /// The plan to apply, as `saltern plan` printed it.
    pub plan: PlanId,
    /// The number or percentage of the plan's minions that have the change after each wave. The
    /// last wave must include all of them. The default is `1`, `10%`, `100%`.
    #[serde(default = "default_waves")]
    pub waves: Vec<BatchSize>,
    /// The number or percentage of failed minions at which the rollout stops. The default is 1.
    #[serde(default = "default_budget")]
    pub budget: BatchSize,
    /// The number or percentage of minions that are changed at the same time. The default is the
    /// budget. If it is larger than the budget, that many minions can fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<BatchSize>,
    /// The time for which a minion's health checks must keep passing after its states have been
    /// applied, in milliseconds. With 0, the checks run once.
    #[serde(default)]
    pub healthy_for_ms: u64,
    /// The time between the end of a wave and the second check of all changed minions, in
    /// milliseconds.
    #[serde(default)]
    pub soak_ms: u64,
    /// The time after which a changed minion that is offline counts as failed, in milliseconds. The
    /// default is two minutes.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
    /// The time after which a minion that is still applying states counts as failed, in
    /// milliseconds. Its run is not stopped. The default is one hour, and 0 means no limit.
    #[serde(default = "default_time_limit_ms", skip_serializing_if = "is_default_time_limit")]
    pub time_limit_ms: u64,
    /// A URL that the leader requests after each wave. The rollout stops unless the status is 2xx.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_url: Option<String>,
    /// Whether each wave after the first waits for an operator's approval.
    #[serde(default)]
    pub approve: bool,
    /// The maintenance window outside of which no minion starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<AutomationId>,
    /// The revision of the state tree that the changed minions get if the rollout fails: its number
    /// in `saltern files log`, or a prefix of its id. By default, each minion goes back to its own
    /// last good states. It gets its last good pillar in both cases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back_to: Option<String>,
    /// Whether the changed minions keep the change if the rollout fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_rollback: bool,
    /// The time within which a changed minion must make a new connection to a master, in
    /// milliseconds. Otherwise it undoes its run, and counts as failed. This time is added to
    /// `timeout_ms` and `time_limit_ms`. The default is one minute, and 0 turns the guard off.
    #[serde(default = "default_period_ms", skip_serializing_if = "is_default_period")]
    pub confirm_within_ms: u64,
    /// Whether a minion undoes its run of the plan if a state or a health check fails in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo_on_failure: bool,
}

/// An operator's command to a rollout that has been started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutControl {
    /// Lets a wave begin. It is refused unless that wave needs an approval now, so an approval that
    /// comes late cannot let the following wave begin.
    Approve {
        /// The number of the wave. The first one is 1.
        wave: u32,
    },
    /// Lets no further minion start until the rollout is resumed.
    Pause,
    /// Ends a pause.
    Resume,
    /// Ends the rollout without rolling back. Minions that are applying states finish.
    Kill,
    /// Lifts the freeze of a rollout that has ended without success.
    Unfreeze,
}

impl RolloutControl {
    /// Returns the name of the command, such as `approve`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Approve { .. } => "approve",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Kill => "kill",
            Self::Unfreeze => "unfreeze",
        }
    }

    /// Returns the command line that sends this command to the rollout `id`.
    pub fn command_line(self, id: JobId) -> String {
        if self == Self::Unfreeze {
            return format!("saltern unfreeze --rollout {id}");
        }

        let line = format!("saltern rollout {} {id}", self.as_str());
        if let Self::Approve { wave } = self { format!("{line} --wave {wave}") } else { line }
    }
}

/// The reason why the options of a rollout are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RolloutOptionError {
    /// There are no waves, or too many.
    #[error(
        "a rollout cannot have {count} waves; specify 1 to {WAVES_MAX}, as in --waves 1,10%,100%"
    )]
    WaveCount {
        /// The number of waves.
        count: usize,
    },
    /// A wave is not larger than an earlier one.
    #[error(
        "the wave {later} cannot follow the wave {earlier}; each wave counts the minions of the \
         earlier ones too, so specify rising sizes"
    )]
    WaveOrder {
        /// The size of the earlier wave.
        earlier: BatchSize,
        /// The size of the later wave.
        later: BatchSize,
    },
    /// A duration is too short or too long.
    #[error(
        "{} is out of range for a rollout's {option}; specify {} to 1 day",
        human_millis(*.millis), human_millis(*.least)
    )]
    Duration {
        /// The flag that sets the duration.
        option: &'static str,
        /// The duration in milliseconds.
        millis: u64,
        /// The shortest valid duration in milliseconds.
        least: u64,
    },
    /// The period of the guard is too short or too long.
    #[error(transparent)]
    Period(#[from] PeriodError),
    /// The URL of the check is invalid.
    #[error(
        "invalid URL for a rollout's --check; specify at most {URL_BYTES_MAX} ASCII characters \
         that begin with https:// or http://, without spaces or #"
    )]
    CheckUrl,
    /// A revision to go back to is given, although the rollback is turned off.
    #[error("a rollout cannot have both --back-to and --no-rollback; leave one of them out")]
    RollbackConflict,
    /// The waves do not include all minions of the plan.
    #[error(
        "the waves include only {included} of the plan's {minion_count} minions; end --waves with \
         100%, or make a plan for fewer minions"
    )]
    MinionsLeftOut {
        /// The number of minions in the waves.
        included: u64,
        /// The number of minions in the plan.
        minion_count: u64,
    },
}

impl RolloutRequest {
    /// Creates a request for `plan` with the default options.
    pub fn new(plan: PlanId) -> Self {
        Self {
            plan,
            waves: default_waves(),
            budget: default_budget(),
            concurrency: None,
            healthy_for_ms: 0,
            soak_ms: 0,
            timeout_ms: TIMEOUT_MS_DEFAULT,
            time_limit_ms: TIME_LIMIT_MS_DEFAULT,
            check_url: None,
            approve: false,
            window: None,
            back_to: None,
            no_rollback: false,
            confirm_within_ms: default_period_ms(),
            undo_on_failure: false,
        }
    }

    /// Returns the time for which the rollout waits for a minion that has started to apply states,
    /// including the periods of its health checks and its guard. Returns `None` without a limit.
    pub fn run_time_max(&self) -> Option<Duration> {
        let millis = self.time_limit_ms.saturating_add(self.healthy_for_ms);
        let millis = millis.saturating_add(self.confirm_within_ms);
        (self.time_limit_ms > 0).then(|| Duration::from_millis(millis))
    }

    /// Returns the time for which the rollout waits for a changed minion that is offline. A minion
    /// that has cut itself off begins its undo only after the period of its guard.
    pub fn offline_time_max(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.saturating_add(self.confirm_within_ms))
    }

    /// Returns whether the minions undo a run that cuts them off (ADR 148).
    pub fn is_guarded(&self) -> bool {
        self.confirm_within_ms > 0
    }

    /// Checks the options that do not depend on the cluster.
    ///
    /// Fails with a message for the operator if one of them is out of range.
    pub fn check(&self) -> Result<(), RolloutOptionError> {
        if !(1..=WAVES_MAX).contains(&self.waves.len()) {
            return Err(RolloutOptionError::WaveCount { count: self.waves.len() });
        }

        // A number and a percentage can be in either order, depending on the size of the plan.
        for (position, later) in self.waves.iter().enumerate() {
            let is_not_below = |earlier: &&BatchSize| match (**earlier, *later) {
                (BatchSize::Minions(earlier), BatchSize::Minions(later))
                | (BatchSize::Percentage(earlier), BatchSize::Percentage(later)) => {
                    earlier >= later
                }
                _ => false,
            };
            if let Some(earlier) = self.waves[..position].iter().find(is_not_below) {
                return Err(RolloutOptionError::WaveOrder { earlier: *earlier, later: *later });
            }
        }

        for (option, millis, least) in [
            ("--healthy-for", self.healthy_for_ms, 0),
            ("--soak", self.soak_ms, 0),
            ("--timeout", self.timeout_ms, 1000),
            ("--time-limit", self.time_limit_ms, 0),
        ] {
            if !(least..=DURATION_MS_MAX).contains(&millis) {
                return Err(RolloutOptionError::Duration { option, millis, least });
            }
        }

        if self.is_guarded() {
            check_period(Duration::from_millis(self.confirm_within_ms))?;
        }
        if self.no_rollback && self.back_to.is_some() {
            return Err(RolloutOptionError::RollbackConflict);
        }

        // The message does not quote the URL, which may contain a password.
        let is_valid_url = |url: &String| is_http_url(url) && url.len() <= URL_BYTES_MAX;
        if !self.check_url.iter().all(is_valid_url) {
            return Err(RolloutOptionError::CheckUrl);
        }
        Ok(())
    }

    /// Returns the number of minions in each wave, for a plan with `minion_count` minions. A wave
    /// that would add no minion is left out.
    ///
    /// Fails with a message for the operator if the waves do not include all minions.
    pub fn wave_sizes(&self, minion_count: u64) -> Result<Vec<u64>, RolloutOptionError> {
        let mut sizes = Vec::new();
        let mut included = 0;
        for wave in &self.waves {
            let total = wave.slot_count(minion_count).min(minion_count);
            if total > included {
                sizes.push(total - included);
                included = total;
            }
        }

        if included < minion_count {
            return Err(RolloutOptionError::MinionsLeftOut { included, minion_count });
        }
        Ok(sizes)
    }
}

/// Parses a rollout's time limit, which is a duration or `none`. For `none` it returns zero, which
/// means no limit.
///
/// Fails if `text` is neither.
pub fn parse_time_limit(text: &str) -> Result<Duration, DurationError> {
    if text == "none" { Ok(Duration::ZERO) } else { duration::parse(text) }
}

fn default_waves() -> Vec<BatchSize> {
    vec![BatchSize::Minions(1), BatchSize::Percentage(1000), BatchSize::Percentage(10_000)]
}

fn default_budget() -> BatchSize {
    BatchSize::Minions(1)
}

fn default_timeout_ms() -> u64 {
    TIMEOUT_MS_DEFAULT
}

fn default_time_limit_ms() -> u64 {
    TIME_LIMIT_MS_DEFAULT
}

fn default_period_ms() -> u64 {
    cast::millis(PERIOD_DEFAULT)
}

fn is_default_period(millis: &u64) -> bool {
    *millis == default_period_ms()
}

fn is_default_time_limit(millis: &u64) -> bool {
    *millis == TIME_LIMIT_MS_DEFAULT
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    fn request(waves: &str) -> RolloutRequest {
        let plan = PlanId { jid: JobId::mint(LogicalTime::ZERO, 0), within: None };
        let waves = waves.split_terminator(',').map(|wave| wave.parse().expect("a size"));
        RolloutRequest { waves: waves.collect(), ..RolloutRequest::new(plan) }
    }

    #[test]
    fn each_wave_counts_the_minions_of_the_earlier_ones() {
        assert_eq!(request("1,10%,100%").wave_sizes(200), Ok(vec![1, 19, 180]));
        assert_eq!(request("1,10%,100%").wave_sizes(8), Ok(vec![1, 7]));
        assert_eq!(request("2,50").wave_sizes(3), Ok(vec![2, 1]));

        let error =
            request("1,50%").wave_sizes(8).expect_err("half of the minions are left").to_string();
        assert!(error.contains("the waves include only 4 of the plan's 8 minions; end"), "{error}");
    }

    #[test]
    fn options_that_are_out_of_range_are_refused() {
        let valid = request("1,100%");
        assert_eq!(valid.check(), Ok(()));

        for (request, message) in [
            (request(""), "a rollout cannot have 0 waves; specify 1 to 32"),
            (
                RolloutRequest { confirm_within_ms: 9_000, ..valid.clone() },
                "confirm_within cannot be",
            ),
            (request("5,10%,5"), "each wave counts the minions of the earlier ones too"),
            (
                RolloutRequest { soak_ms: u64::MAX, ..valid.clone() },
                "is out of range for a rollout's --soak",
            ),
            (
                RolloutRequest { timeout_ms: 0, ..valid.clone() },
                "is out of range for a rollout's --timeout",
            ),
            (
                RolloutRequest { back_to: Some("7".into()), no_rollback: true, ..valid.clone() },
                "cannot have both --back-to and --no-rollback",
            ),
            (
                RolloutRequest { check_url: Some("file:///etc/shadow".into()), ..valid },
                "invalid URL for a rollout's --check; specify at most",
            ),
        ] {
            let error = request.check().expect_err(message).to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
