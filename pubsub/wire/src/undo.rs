//! The names and limits of guarded runs and of undo, which masters and minions share (ADR 148).
//!
//! Every real state run records in its host's *undo journal* how to reverse its changes. A
//! *guarded* run succeeds only if the host can then make a new connection to a master. Otherwise
//! the host undoes the run by itself.

use crate::Value;
use crate::time::human;
use std::time::Duration;

/// The keyword argument that makes a state run guarded. Its value is the period, in seconds.
pub const CONFIRM_KEYWORD: &str = "confirm_within";

/// The keyword argument that makes a host undo its run if a state or a health check fails.
pub const UNDO_ON_FAILURE_KEYWORD: &str = "undo_on_failure";

/// The keyword argument of `state.plan` that plans an undo instead of states. Its value lists jids,
/// separated by commas. Each minion undoes the newest of them that its undo journal has.
pub const UNDO_KEYWORD: &str = "undo";

/// The name of the function that undoes a run without a plan.
pub const UNDO: &str = "state.undo";

/// The key that marks a state in the return of `state.plan` whose change could not be undone. Its
/// value is the reason, as the end of the sentence "It cannot be undone, because …".
pub const IRREVERSIBLE_KEY: &str = "__irreversible__";

/// The key that marks one result of a run whose undo journal has changes that the results may not
/// show, for example because a state has failed halfway. Its value is `true`.
pub const UNREPORTED_CHANGES_KEY: &str = "__unreported_changes__";

/// The tag of the failed result that a host adds to a run which it has undone by itself.
///
/// Its comment is the whole report. Its `changes` are empty, and [`REPORT_KEY`] has the details.
pub const UNDONE_TAG: &str = "state_|-undone_|-The run was undone_|-undo";

/// The key under which the result with [`UNDONE_TAG`] has an [`UndoReport`].
pub const REPORT_KEY: &str = "__undo__";

/// The state module in the tags of an operator's undo, such as `undo_|-ID_|-PATH_|-restore`.
pub const STEP_MODULE: &str = "undo";

/// The function in the tag of a result of an operator's undo that names a change which stays. Such
/// a result succeeds without changes.
pub const NOT_UNDONE_FUNCTION: &str = "skip";

/// The grain that is true on a host which is attached over SSH. Such a host cannot connect to a
/// master by itself, so it has no guard.
pub const ATTACHED_GRAIN: &str = "saltern_attached";

/// The period of a rollout or an operator's undo that does not choose one.
pub const PERIOD_DEFAULT: Duration = Duration::from_secs(60);

/// The shortest period. It leaves time for three probes.
pub const PERIOD_MIN: Duration = Duration::from_secs(10);

/// The longest period. No other run can start on the host during it.
pub const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// The number of periods for which a host waits at most, while its masters answer that they are
/// busy.
pub const BUSY_PERIODS_MAX: u32 = 5;

/// The account of an undo that a host has made by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndoReport {
    /// The reason for the undo, as a sentence without its full stop.
    pub cause: String,
    /// Whether a master could be reached after the undo. `None` if contact was never lost.
    pub contact_returned: Option<bool>,
    /// The steps that have succeeded, such as `restored /etc/nftables.conf`.
    pub undone: Vec<String>,
    /// The changes that stay, each with its reason.
    pub not_undone: Vec<String>,
}

/// The error for a period outside of [`PERIOD_MIN`] and [`PERIOD_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "{CONFIRM_KEYWORD} cannot be {}; choose a period from {} to {}",
    human(*.0),
    human(PERIOD_MIN),
    human(PERIOD_MAX)
)]
pub struct PeriodError(Duration);

/// Returns `period` if a guarded run may have it. Fails if it is too short or too long.
pub fn check_period(period: Duration) -> Result<Duration, PeriodError> {
    if (PERIOD_MIN..=PERIOD_MAX).contains(&period) { Ok(period) } else { Err(PeriodError(period)) }
}

/// Returns the number of changes that stay according to `entry`, the result with [`UNDONE_TAG`].
/// Returns `None` if it has no report.
pub fn count_not_undone(entry: &Value) -> Option<usize> {
    entry[REPORT_KEY]["not_undone"].as_array().map(Vec::len)
}

impl std::fmt::Display for UndoReport {
    /// Formats the cause and the outcome on one line, and then each step on a line of its own.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}, so the host undid the run.", self.cause)?;
        match self.contact_returned {
            Some(true) => out.write_str(" Contact then returned.")?,
            Some(false) => out.write_str(
                " Contact did not return with the undo, so the change may be innocent.",
            )?,
            None => {}
        }

        for step in &self.undone {
            write!(out, "\n{step}")?;
        }
        for change in &self.not_undone {
            write!(out, "\nnot undone: {change}")?;
        }
        Ok(())
    }
}
