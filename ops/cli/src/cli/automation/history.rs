//! `saltern automation history`: the reactions of a rule, or the runs of a schedule.
//!
//! A cell has one line, but the error of a template has several. The cell gets the first of them,
//! and the whole message follows the table, once for all rows that have it.

use super::fetch;
use super::kind::Kind;
use crate::cli::{CliError, Session};
use crate::output::List;
use crate::output::style::sanitize;
use crate::output::table::Table;
use saltern_api_types::endpoints::{Endpoint, ListReactions};
use saltern_api_types::query::ReactionsQuery;
use saltern_api_types::reactor::{action_text, skip_text, source_text};
use saltern_api_types::wording::{due_text, run_outcome_text};
use saltern_model::automation::reaction::{ActionRecord, ReactionRecord};
use saltern_wire::event::Cursor;

/// The headings of a table of reactions.
pub(super) const REACTION_COLUMNS: [&str; 5] = ["EVENT", "TIME", "TAG", "ACTION", "OUTCOME"];

/// The arguments of `saltern automation history`.
#[derive(Debug, clap::Args)]
pub struct HistoryArguments {
    /// The name of the rule or the schedule, as shown by `saltern automation list`
    name: String,
    /// List only the records before the one with this id; use it to get the next page
    #[arg(long, value_name = "ID")]
    before: Option<Cursor>,
    /// The maximum number of records to list
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

/// The distinct outcomes of several lines, each with the time of the first row that has it.
#[derive(Default)]
struct LongOutcomes(Vec<(String, String)>);

impl LongOutcomes {
    /// Returns the cell for an `outcome` of `record`, and keeps the outcome if it does not fit.
    fn cell(&mut self, record: &ReactionRecord, outcome: &str) -> String {
        let outcome = outcome.trim_end();
        let Some((first_line, _)) = outcome.split_once('\n') else { return outcome.to_owned() };

        if self.0.iter().all(|(_, known)| known != outcome) {
            self.0.push((record.time.to_the_second(), outcome.to_owned()));
        }
        format!("{first_line} (see below)")
    }

    /// Adds the outcomes below the rows of `table`.
    fn add_to(self, table: &mut Table) {
        for (time, outcome) in self.0 {
            table.note(format!("\nThe outcome at {time}:"));
            for line in outcome.lines() {
                table.note(format!("    {}", sanitize(line)));
            }
        }
    }
}

/// Prints one page of the records of a rule or a schedule, and says how to get the next page.
///
/// Fails if there is no such rule or schedule, a request fails, or output cannot be written.
pub(super) async fn run(
    arguments: HistoryArguments,
    session: &mut Session,
) -> Result<(), CliError> {
    let HistoryArguments { name, before, limit } = arguments;
    let limit = usize::from(limit);
    let query = ReactionsQuery { before, limit: Some(limit) };
    let response = session.client.send(ListReactions { id: name.clone() }.query(&query)).await?;
    let records: Vec<ReactionRecord> = session.unwrap_response(response)?;

    // The records outlive their definition, so they tell the kind whenever they can.
    let is_schedule = match records.first() {
        Some(record) => record.occurrences.is_some(),
        None => before.is_none() && names_schedule(&name, session).await?,
    };
    let (table, things) = if is_schedule {
        (runs_table(&records), "runs")
    } else {
        (reactions_table(&records), "reactions")
    };

    session.screen.show_list(&List::page(&records, table), &format!("No {things} found."))?;
    if let Some(last) = records.get(limit - 1) {
        session.screen.note(&format!("To list older {things}, add --before {}", last.event))?;
    }
    Ok(())
}

/// Returns whether the automation `name` is a schedule. Fails if it is not a rule either.
async fn names_schedule(name: &str, session: &mut Session) -> Result<bool, CliError> {
    let view = fetch(name, session).await?.0;
    match Kind::of(&view) {
        Some(Kind::Rule) => Ok(false),
        Some(Kind::Schedule) => Ok(true),
        Some(Kind::Returner | Kind::Window | Kind::Peer | Kind::Beacon) | None => {
            Err(CliError::Usage(format!(
                "only rules and schedules have a history, but {name:?} is of the kind {}; see its \
                 state with `saltern automation show`",
                Kind::word_of(&view)
            )))
        }
    }
}

/// Describes a reaction that has no actions.
pub(super) fn without_actions(record: &ReactionRecord) -> String {
    match record.skipped {
        Some(reason) => format!("skipped: {}", skip_text(reason)),
        None => "no actions".to_owned(),
    }
}

/// Builds a table with one row for each action, and one for each reaction without actions.
pub(super) fn reactions_table(records: &[ReactionRecord]) -> Table {
    let mut table = Table::new(&REACTION_COLUMNS);
    let mut long_outcomes = LongOutcomes::default();
    for record in records {
        let cells = |action: String, outcome: String| {
            let time = record.time.to_the_second();
            [record.event.to_string(), time, record.tag.clone(), action, outcome]
        };

        if record.actions.is_empty() {
            table.row(cells(String::new(), without_actions(record)));
        }
        for action in &record.actions {
            let outcome = long_outcomes.cell(record, &action_text(action));
            let source = source_text(&action.source);
            table.row_with_verdict(cells(source, outcome), action.has_failed());
        }
    }

    long_outcomes.add_to(&mut table);
    table
}

/// Builds a table with one row for each record of a schedule.
pub(super) fn runs_table(records: &[ReactionRecord]) -> Table {
    let mut table = Table::new(&["DUE", "TIME", "OUTCOME"]);
    let mut long_outcomes = LongOutcomes::default();
    for record in records {
        let outcome = long_outcomes.cell(record, &run_outcome_text(record));
        let cells = [due_text(record), record.time.to_the_second(), outcome];
        table.row_with_verdict(cells, record.actions.iter().any(ActionRecord::has_failed));
    }

    long_outcomes.add_to(&mut table);
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_failure_of_several_lines_follows_the_table_once() {
        let record = |event: &str| -> ReactionRecord {
            let outcome = json!({"failed": "line 2\n{{ a\u{1b}"});
            serde_json::from_value(json!({
                "rule": "a", "event": event, "tag": "shop", "time": 0,
                "actions": [{"source": {"file": "a.sls"}, "outcome": outcome}],
            }))
            .expect("a record")
        };

        let text = reactions_table(&[record("8.0"), record("7.0")]).text();

        let expected = "\
EVENT  TIME                  TAG   ACTION  OUTCOME
8.0    1970-01-01T00:00:00Z  shop  a.sls   failed: line 2 (see below)
7.0    1970-01-01T00:00:00Z  shop  a.sls   failed: line 2 (see below)

The outcome at 1970-01-01T00:00:00Z:
    failed: line 2
    {{ a?
";
        assert_eq!(text, expected);
    }
}
