//! `saltern minion mine`: shows the values that minions have published to the mine.

use super::target::TargetOptions;
use super::{CliError, EXIT_NO_MATCH, Session, lookup};
use crate::output::List;
use crate::output::table::Table;
use saltern_api_types::endpoints::{Endpoint, ListMine};
use saltern_api_types::query::MineQuery;
use saltern_wire::Map;
use saltern_wire::mine::MineEntry;

/// The arguments of `saltern minion mine`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  saltern minion mine -G roles:web network.ip_addrs -o json")]
pub struct MineArguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The mine function or alias
    function: String,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs `saltern minion mine` and prints the value of each matching minion.
///
/// Returns the exit code: `EXIT_NO_MATCH` if no value was found, `EXIT_MISSING` if the target lists
/// an id that is not an accepted minion, and otherwise 0.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(arguments: MineArguments, session: &mut Session) -> Result<u8, CliError> {
    let MineArguments { expression, function, target } = arguments;
    let target = target.target(expression)?;
    let query = MineQuery::new(target.clone(), &function);
    let response = session.client.send(ListMine.query(&query)).await?;
    let entries: Vec<MineEntry> = session.unwrap_response(response)?;

    let has_values = !entries.is_empty();
    session.screen.show(&value_list(&entries))?;
    if !has_values {
        session.screen.note(&format!(
            "No minion that matches {target} has published {function} to the mine."
        ))?;
    }

    let code =
        lookup::report_unmatched(&lookup::find_unmatched_ids(&target, session).await?, session)?;
    Ok(if has_values { code } else { EXIT_NO_MATCH })
}

/// Builds the list of `entries`. Its document is `{minion: value}`, which is what `mine.get`
/// returns on a minion.
fn value_list(entries: &[MineEntry]) -> List {
    let mut values = Map::new();
    let mut table = Table::new(&["MINION", "FUNCTION", "VALUE"]);
    for MineEntry { minion, function, value, .. } in entries {
        values.insert(minion.to_string(), value.clone());
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        table.row([minion.to_string(), function.clone(), text]);
    }
    List::new(entries, table).within(&values)
}
