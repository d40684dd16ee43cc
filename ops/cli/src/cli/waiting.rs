//! Progress messages for a job that runs states.
//!
//! Minions report to their masters which state they are running. This module fetches these reports
//! and prints the new ones.

use super::{CliError, Session, lookup};
use crate::output::style;
use saltern_wire::JobId;
use saltern_wire::api::MissingMinion;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of minions named in one progress line.
const NAMES_MAX: usize = 3;

/// The time without a new return after which the progress is fetched from a master.
pub const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A printer that reports on standard error each state that the minions of a job have reached.
#[derive(Default)]
pub struct RunProgress {
    /// The lines of the previous poll, which are not printed again.
    shown: Vec<String>,
}

impl RunProgress {
    /// Fetches the progress of job `jid` and prints the lines that are new since the last call.
    ///
    /// Returns whether a connected minion is still running the job, or `false` if the job cannot be
    /// fetched.
    ///
    /// Fails if standard error cannot be written.
    pub async fn show(&mut self, jid: JobId, session: &mut Session) -> Result<bool, CliError> {
        let Ok(view) = lookup::fetch_job_outline(jid, session).await else { return Ok(false) };
        let lines = progress_lines(view.missing);
        for line in lines.iter().filter(|line| !self.shown.contains(line)) {
            session.screen.note(line)?;
        }
        self.shown = lines;
        Ok(!self.shown.is_empty())
    }
}

/// Returns one line for each state that connected minions are running, with the names of these
/// minions. The result is empty once no minion is running the job.
fn progress_lines(missing: Vec<MissingMinion>) -> Vec<String> {
    let mut minions_by_state = BTreeMap::<String, Vec<String>>::new();
    for MissingMinion { minion, activity, .. } in missing {
        if let Some(state) = &activity {
            minions_by_state
                .entry(style::sanitize(state).to_string())
                .or_default()
                .push(minion.to_string());
        }
    }

    let line = |(state, minions): (String, Vec<String>)| match minions.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => {
            format!("{} and {} more: {state}", first.join(", "), rest.len())
        }
        Some(_) | None => format!("{}: {state}", minions.join(", ")),
    };
    minions_by_state.into_iter().map(line).collect()
}
