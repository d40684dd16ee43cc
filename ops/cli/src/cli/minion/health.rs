//! `saltern minion runs|grain-changes`: shows the history of one minion.

use crate::cli::{CliError, Session};
use crate::output::List;
use crate::output::table::Table;
use saltern_api_types::endpoints::{ListGrainChanges, ListStateRuns};
use saltern_model::host::{GrainChange, StateRun};
use saltern_wire::{MinionId, Value};

/// Prints the recent state runs of the minion `id`.
///
/// Fails if the request fails or the output cannot be written.
pub(super) async fn runs(id: &MinionId, session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(ListStateRuns { id: id.clone() }).await?;
    let runs: Vec<StateRun> = session.unwrap_response(response)?;

    let mut table = Table::new(&["JID", "RETURNED", "FUNCTION", "RESULT", "ERROR"]);
    for run in &runs {
        let cells = [
            run.jid.to_string(),
            run.time.to_the_second(),
            run.function.clone(),
            run.result(),
            run.error.clone().unwrap_or_default(),
        ];
        table.row_with_verdict(cells, !run.success);
    }

    let if_empty = "The minion has run no states in the last 35 days.";
    Ok(session.screen.show_list(&List::new(&runs, table), if_empty)?)
}

/// Prints the recent changes to the grains of the minion `id`.
///
/// Fails if the request fails or the output cannot be written.
pub(super) async fn grain_changes(id: &MinionId, session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(ListGrainChanges { id: id.clone() }).await?;
    let changes: Vec<GrainChange> = session.unwrap_response(response)?;

    let mut table = Table::new(&["REPORTED", "GRAIN", "OLD", "NEW"]);
    for change in &changes {
        table.row([
            change.time.to_the_second(),
            change.grain.clone(),
            grain_text(&change.old),
            grain_text(&change.new),
        ]);
    }

    let if_empty = "No grain of the minion has changed.";
    Ok(session.screen.show_list(&List::new(&changes, table), if_empty)?)
}

/// Formats a grain's value. A string has no quotes, and an absent value is empty.
pub(super) fn grain_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}
