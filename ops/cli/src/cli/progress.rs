//! How far the state runs of a job have come, as the minions tell their masters.

use super::{CliError, Session, lookup};
use crate::output::style;
use saltern_wire::JobId;
use saltern_wire::api::Missing;
use std::collections::BTreeMap;
use std::time::Duration;

/// Minions that one line names.
const NAMES_MAX: usize = 3;

/// How long no return has to come before the masters are asked.
pub const EVERY: Duration = Duration::from_secs(2);

/// Tells the operator, on standard error, of each state that minions have come to.
#[derive(Default)]
pub struct RunProgress {
    shown: Vec<String>,
}

impl RunProgress {
    /// Shows what is new. Gives whether a connected minion still runs the job, as far as a master
    /// says.
    pub async fn show(&mut self, jid: JobId, session: &mut Session) -> Result<bool, CliError> {
        let Ok(view) = lookup::outline(jid, session).await else { return Ok(false) };
        let lines = lines(view.missing);
        for line in lines.iter().filter(|line| !self.shown.contains(line)) {
            session.screen.note(line)?;
        }
        self.shown = lines;
        Ok(!self.shown.is_empty())
    }
}

/// One line for each state at which connected minions stand; none once no minion runs the job.
fn lines(missing: Vec<Missing>) -> Vec<String> {
    let mut places = BTreeMap::<String, Vec<String>>::new();
    for Missing { minion, activity, .. } in missing {
        if let Some(place) = &activity {
            places.entry(style::clean(place).to_string()).or_default().push(minion.to_string());
        }
    }

    let line = |(place, minions): (String, Vec<String>)| match minions.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => {
            format!("{} and {} more: {place}", first.join(", "), rest.len())
        }
        Some(_) | None => format!("{}: {place}", minions.join(", ")),
    };
    places.into_iter().map(line).collect()
}
