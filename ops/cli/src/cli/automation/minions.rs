//! `saltern automation list` with a target: asks minions about their own schedules and beacons.
//!
//! The cluster does not store these, so each command runs one job and turns the returns into a
//! table. A return is not trusted: a missing or mistyped field becomes an empty cell.

use crate::cli::follow::{FollowEvent, JobFollower};
use crate::cli::tally::{Tally, TallyUpdate};
use crate::cli::{CliError, Session, lookup};
use crate::output::style::sanitize;
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{List, Printable, names};
use saltern_api_types::endpoints::{Endpoint, SubmitJob};
use saltern_api_types::wording::{
    field_text, millis_text, minion_schedule_state, minion_schedule_timing,
};
use saltern_api_types::{SubmitJobRequest, SubmittedJob};
use saltern_wire::target::Target;
use saltern_wire::{Map, MinionId, Value, cast};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which the commands wait for a minion. It is also the job's time to live, because a
/// later answer would be of no use.
const TIMEOUT: Duration = Duration::from_secs(15);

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

/// The way in which one kind of entries is fetched and shown.
struct Listing {
    /// The function that returns the entries.
    function: &'static str,
    /// The plural noun for the entries.
    things: &'static str,
    /// The builder of the table with one row for each entry.
    table: fn(&[MinionEntry]) -> Table,
    /// The builder of the table with one row for all entries that differ only in times and counts.
    grouped_table: fn(&[MinionEntry]) -> Table,
}

const SCHEDULES: Listing = Listing {
    function: "schedule.job_status",
    things: "schedules",
    table: schedules_table,
    grouped_table: grouped_schedules_table,
};

const BEACONS: Listing = Listing {
    function: "beacons.status",
    things: "beacons",
    table: beacons_table,
    grouped_table: grouped_beacons_table,
};

/// The entries of minions. A terminal gets them grouped if they are many.
struct EntriesPage {
    list: List,
    grouped: Option<Table>,
}

impl EntriesPage {
    fn new(entries: &[MinionEntry], listing: &Listing) -> Self {
        let grouped = (entries.len() > ROWS_MAX).then(|| (listing.grouped_table)(entries));
        Self { list: List::new(entries, (listing.table)(entries)), grouped }
    }
}

impl Printable for EntriesPage {
    fn document(&self) -> Value {
        self.list.document()
    }

    fn lines(&self) -> Vec<Value> {
        self.list.lines()
    }

    fn text(&self) -> String {
        self.list.text()
    }

    fn short_text(&self) -> Option<String> {
        let grouped = self.grouped.as_ref()?;
        Some(grouped.shortened(ROWS_MAX).as_ref().unwrap_or(grouped).text())
    }

    fn table(&self) -> Table {
        self.list.table()
    }
}

/// Prints the schedules of the minions in `target`, and returns the exit code of `saltern run`.
pub(super) async fn list_schedules(target: Target, session: &mut Session) -> Result<u8, CliError> {
    list(target, &SCHEDULES, session).await
}

/// Prints the beacons of the minions in `target`, and returns the exit code of `saltern run`.
pub(super) async fn list_beacons(target: Target, session: &mut Session) -> Result<u8, CliError> {
    list(target, &BEACONS, session).await
}

/// Runs the function of `listing` on `target`, and prints the entries that it returns. Warns about
/// the minions that failed or did not return.
async fn list(target: Target, listing: &Listing, session: &mut Session) -> Result<u8, CliError> {
    let function = listing.function;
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
    let mut failed: BTreeMap<String, Vec<MinionId>> = BTreeMap::new();
    for (minion, view) in tally.returns() {
        let Some(returned) = view.value.as_object().filter(|_| view.success) else {
            failed.entry(field_text(&view.value)).or_default().push(minion.clone());
            continue;
        };
        for (name, status) in returned {
            let minion = minion.clone();
            entries.push(MinionEntry { minion, name: name.clone(), status: status.clone() });
        }
    }
    let mut silent: BTreeMap<String, Vec<MinionId>> = BTreeMap::new();
    for missing in tally.missing() {
        silent.entry(missing.reason).or_default().push(missing.minion);
    }

    let if_empty = format!("The minions that answered have no {}.", listing.things);
    session.screen.show_list(&EntriesPage::new(&entries, listing), &if_empty)?;
    for (error, minions) in &failed {
        let minions = names::fold(minions);
        session.screen.warn(&sanitize(&format!("{function} failed on {minions}: {error}")))?;
    }
    for (reason, minions) in &silent {
        let minions = names::fold(minions);
        session.screen.warn(&sanitize(&format!("{minions} did not return: {reason}")))?;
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
    for entry in entries {
        let [name, function, when, state] = schedule_cells(entry);
        let status = &entry.status;
        table.row([
            entry.minion.to_string(),
            name,
            function,
            when,
            state,
            run_text(status["_last_run_ms"].as_u64()),
            run_text(status["_next_fire_time_ms"].as_u64()),
            field_text(&status["_missed"]),
        ]);
    }
    note_errors(&mut table, entries);
    table
}

/// Builds a table in which a group has the last run, the next run and the missed runs of all its
/// minions together.
fn grouped_schedules_table(entries: &[MinionEntry]) -> Table {
    let mut table = Table::new(&[
        "NAME", "FUNCTION", "WHEN", "STATE", "LAST RUN", "NEXT RUN", "MISSED", "COUNT", "MINIONS",
    ]);
    for ([name, function, when, state], members) in group(entries, schedule_cells) {
        let cells = [
            name,
            function,
            when,
            state,
            run_text(numbers(&members, "_last_run_ms").into_iter().max()),
            run_text(numbers(&members, "_next_fire_time_ms").into_iter().min()),
            total(&members, "_missed"),
            members.len().to_string(),
            names::abridge(&minions_of(&members)),
        ];
        table.row_with_verdict(cells, has_error(&members));
    }
    note_errors(&mut table, entries);
    table
}

/// Returns the name, the function, the timing and the state of a schedule.
fn schedule_cells(MinionEntry { name, status, .. }: &MinionEntry) -> [String; 4] {
    [
        name.clone(),
        field_text(&status["function"]),
        minion_schedule_timing(status),
        minion_schedule_state(status).to_owned(),
    ]
}

/// Formats the time of a schedule's run, which is in Unix milliseconds.
fn run_text(time_ms: Option<u64>) -> String {
    time_ms.map_or("none".to_owned(), millis_text)
}

fn beacons_table(entries: &[MinionEntry]) -> Table {
    let mut table = Table::new(&["MINION", "NAME", "STATE", "LAST CHECK", "LAST EVENT", "EVENTS"]);
    for MinionEntry { minion, name, status } in entries {
        table.row([
            minion.to_string(),
            name.clone(),
            field_text(&status["state"]),
            stamp_text(status["last_check"].as_str()),
            stamp_text(status["last_event"].as_str()),
            field_text(&status["events"]),
        ]);
    }
    note_errors(&mut table, entries);
    table
}

/// Builds a table in which a group has the last check, the last event and the number of events of
/// all its minions together.
fn grouped_beacons_table(entries: &[MinionEntry]) -> Table {
    let mut table =
        Table::new(&["NAME", "STATE", "LAST CHECK", "LAST EVENT", "EVENTS", "COUNT", "MINIONS"]);
    let name_and_state =
        |entry: &MinionEntry| [entry.name.clone(), field_text(&entry.status["state"])];
    for ([name, state], members) in group(entries, name_and_state) {
        let newest = |key: &str| {
            stamp_text(members.iter().filter_map(|entry| entry.status[key].as_str()).max())
        };
        let cells = [
            name,
            state,
            newest("last_check"),
            newest("last_event"),
            total(&members, "events"),
            members.len().to_string(),
            names::abridge(&minions_of(&members)),
        ];
        table.row_with_verdict(cells, has_error(&members));
    }
    note_errors(&mut table, entries);
    table
}

/// Formats a beacon's time to the second. The minion writes it in UTC, with microseconds.
fn stamp_text(stamp: Option<&str>) -> String {
    stamp.map_or("none".to_owned(), |stamp| format!("{stamp:.19}Z"))
}

/// Adds a line below `table` for each distinct error of `entries`.
fn note_errors(table: &mut Table, entries: &[MinionEntry]) {
    let name_and_error = |entry: &MinionEntry| {
        (entry.name.clone(), entry.status["error"].as_str().map(String::from))
    };
    for ((name, error), members) in group(entries, name_and_error) {
        if let Some(error) = error {
            let minions = names::fold(&minions_of(&members));
            table.note(sanitize(&format!("{name} on {minions}: {error}")));
        }
    }
}

/// Groups the `entries` that have the same `key`.
fn group<Key: Ord>(
    entries: &[MinionEntry],
    key: impl Fn(&MinionEntry) -> Key,
) -> BTreeMap<Key, Vec<&MinionEntry>> {
    let mut groups: BTreeMap<Key, Vec<&MinionEntry>> = BTreeMap::new();
    for entry in entries {
        groups.entry(key(entry)).or_default().push(entry);
    }
    groups
}

fn minions_of(entries: &[&MinionEntry]) -> Vec<MinionId> {
    entries.iter().map(|entry| entry.minion.clone()).collect()
}

fn has_error(entries: &[&MinionEntry]) -> bool {
    entries.iter().any(|entry| entry.status["error"].is_string())
}

/// Returns the numbers that `entries` have in the field `key`.
fn numbers(entries: &[&MinionEntry], key: &str) -> Vec<u64> {
    entries.iter().filter_map(|entry| entry.status[key].as_u64()).collect()
}

/// Formats the sum of the numbers that `entries` have in the field `key`.
fn total(entries: &[&MinionEntry], key: &str) -> String {
    numbers(entries, key).into_iter().fold(0, u64::saturating_add).to_string()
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

        for to_table in
            [SCHEDULES.table, SCHEDULES.grouped_table, BEACONS.table, BEACONS.grouped_table]
        {
            let text = to_table(&entries).text();
            assert!(text.ends_with("\na on web-1: bad?[2J\n"), "{text}");
        }
    }

    #[test]
    fn a_terminal_gets_one_row_for_the_equal_schedules_of_a_fleet() {
        let entry = |number: u64| MinionEntry {
            minion: format!("web-{number}").parse().expect("an id"),
            name: "a".into(),
            status: if number == 7 {
                json!({"error": "no function"})
            } else {
                json!({"function": "test.ping", "_next_fire_time_ms": number * 1000})
            },
        };
        let entries: Vec<MinionEntry> = (1..=800).map(entry).collect();

        let text = EntriesPage::new(&entries, &SCHEDULES).short_text().expect("grouped");

        assert_eq!(text.lines().count(), 4, "{text}");
        for expected in ["1970-01-01T00:00:01Z", "web-[1-6,8-800]", "a on web-7: no function"] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
