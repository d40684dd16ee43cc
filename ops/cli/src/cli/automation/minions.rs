//! `saltern schedule list --minions` and `saltern beacon list`: ask minions about their own
//! schedules and beacons.
//!
//! The cluster does not store these, so each command runs one job and turns the returns into a
//! table. A return is not trusted: a missing or mistyped field becomes an empty cell.

use super::pages::ListPage;
use crate::cli::follow::{FollowEvent, JobFollower};
use crate::cli::tally::{Tally, TallyUpdate};
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session, lookup};
use crate::output::style::sanitize;
use crate::output::table::Table;
use saltern_api_types::endpoints::{Endpoint, SubmitJob};
use saltern_api_types::wording::{
    field_text, millis_text, minion_schedule_state, minion_schedule_timing,
};
use saltern_api_types::{SubmitJobRequest, SubmittedJob};
use saltern_wire::target::Target;
use saltern_wire::{Map, MinionId, Value, cast};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// The time for which the commands wait for a minion. It is also the job's time to live, because a
/// later answer would be of no use.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The subcommands of `saltern beacon`.
#[derive(Debug, clap::Subcommand)]
pub enum BeaconCommand {
    /// List the beacons of minions, with their state and their last event
    ///
    /// The command runs the function beacons.status. Its exit codes are those of `saltern run`.
    #[command(after_help = "Example:\n  saltern beacon list 'web-*'")]
    List {
        /// The minions to ask: a glob of minion ids, unless a target option selects another kind of
        /// expression
        #[arg(value_name = "TARGET")]
        expression: String,
        #[command(flatten)]
        target: TargetOptions,
    },
}

/// One schedule or beacon of one minion.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MinionEntry {
    /// The id of the minion.
    minion: MinionId,
    /// The name of the schedule or the beacon.
    name: String,
    /// The entry in the return of `schedule.job_status` or `beacons.status`.
    status: Value,
}

/// Runs `saltern beacon list`, and returns the exit code of `saltern run`.
///
/// Fails if the target is invalid or matches no minion, a request fails, or output cannot be
/// written.
pub async fn run_beacon(command: BeaconCommand, session: &mut Session) -> Result<u8, CliError> {
    let BeaconCommand::List { expression, target } = command;
    list(target.target(expression)?, "beacons.status", "beacons", beacons_table, session).await
}

/// Prints the schedules of the minions in `target`, and returns the exit code of `saltern run`.
pub(super) async fn list_schedules(target: Target, session: &mut Session) -> Result<u8, CliError> {
    list(target, "schedule.job_status", "schedules", schedules_table, session).await
}

/// Runs `function` on `target`, and prints the entries that it returns, which are `things`. Warns
/// about each minion that failed or did not return.
async fn list(
    target: Target,
    function: &str,
    things: &str,
    to_table: fn(&[MinionEntry]) -> Table,
    session: &mut Session,
) -> Result<u8, CliError> {
    let mut tally = submit(target, function, session).await?;
    let mut follower = JobFollower::new(&tally, TIMEOUT);
    loop {
        match follower.next(&mut tally, session).await? {
            FollowEvent::Step(TallyUpdate::Done) | FollowEvent::TimedOut => break,
            FollowEvent::Step(_) | FollowEvent::Broken(_) => {}
            FollowEvent::Interrupted(code) => return Ok(code),
        }
    }
    if !tally.is_settled() {
        lookup::catch_up(&mut tally, session).await?;
    }

    let mut entries = Vec::new();
    let mut problems = Vec::new();
    for (minion, view) in tally.returns() {
        let Some(returned) = view.value.as_object().filter(|_| view.success) else {
            problems.push(format!("{function} failed on {minion}: {}", field_text(&view.value)));
            continue;
        };
        for (name, status) in returned {
            let minion = minion.clone();
            entries.push(MinionEntry { minion, name: name.clone(), status: status.clone() });
        }
    }
    for missing in tally.missing() {
        problems.push(format!("{} did not return: {}", missing.minion, missing.reason));
    }

    let page = ListPage::new(&entries, to_table(&entries));
    session.screen.show_list(&page, &format!("The minions that answered have no {things}."))?;
    for problem in &problems {
        session.screen.warn(&sanitize(problem))?;
    }
    Ok(tally.exit_code())
}

/// Submits a job that calls `function` without arguments, and returns its empty tally.
async fn submit(target: Target, function: &str, session: &mut Session) -> Result<Tally, CliError> {
    let request = SubmitJobRequest {
        target,
        function: function.to_owned(),
        arguments: Vec::new(),
        keywords: Map::new(),
        raw_arguments: Vec::new(),
        ttl_ms: Some(cast::millis(TIMEOUT)),
        batch: None,
        subset: None,
        follow: false,
        returners: Vec::new(),
    };

    let response = session.client.send(SubmitJob.body(&request)).await?;
    let submitted: SubmittedJob = session.unwrap_response(response)?;
    Ok(Tally::new(function.to_owned(), submitted))
}

fn schedules_table(entries: &[MinionEntry]) -> Table {
    let mut table = Table::new(&[
        "MINION", "NAME", "FUNCTION", "WHEN", "STATE", "LAST RUN", "NEXT RUN", "MISSED",
    ]);
    for MinionEntry { minion, name, status } in entries {
        let time = |key: &str| status[key].as_u64().map_or("none".to_owned(), millis_text);
        table.row([
            minion.to_string(),
            name.clone(),
            field_text(&status["function"]),
            minion_schedule_timing(status),
            minion_schedule_state(status).to_owned(),
            time("_last_run_ms"),
            time("_next_fire_time_ms"),
            field_text(&status["_missed"]),
        ]);
    }
    note_errors(&mut table, entries);
    table
}

fn beacons_table(entries: &[MinionEntry]) -> Table {
    let mut table = Table::new(&["MINION", "NAME", "STATE", "LAST CHECK", "LAST EVENT", "EVENTS"]);
    for MinionEntry { minion, name, status } in entries {
        // These times are in UTC, and have microseconds.
        let time = |key: &str| {
            status[key].as_str().map_or("none".to_owned(), |stamp| format!("{stamp:.19}Z"))
        };
        table.row([
            minion.to_string(),
            name.clone(),
            field_text(&status["state"]),
            time("last_check"),
            time("last_event"),
            field_text(&status["events"]),
        ]);
    }
    note_errors(&mut table, entries);
    table
}

/// Adds a line below `table` for each of `entries` that has an error.
fn note_errors(table: &mut Table, entries: &[MinionEntry]) {
    for MinionEntry { minion, name, status } in entries {
        if let Some(error) = status["error"].as_str() {
            table.note(sanitize(&format!("{name} on {minion}: {error}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_minion_cannot_break_the_tables() {
        let entry = |status: Value| MinionEntry {
            minion: "web-1".parse().expect("an id"),
            name: "a".into(),
            status,
        };
        let entries = [
            entry(json!("text")),
            entry(json!({"error": "bad\u{1b}[2J", "_last_run_ms": u64::MAX, "last_check": "é"})),
        ];

        for table in [schedules_table(&entries), beacons_table(&entries)] {
            assert!(table.text().ends_with("\na on web-1: bad?[2J\n"), "{}", table.text());
        }
    }
}
