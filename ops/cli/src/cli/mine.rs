//! `saltern mine get`: shows the values that minions have published to the mine.

use super::target::TargetOptions;
use super::{CliError, EXIT_NO_MATCH, Session, lookup};
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::endpoints::{Endpoint, ListMine};
use saltern_api_types::query::MineQuery;
use saltern_wire::mine::MineEntry;
use saltern_wire::{Map, Value};

/// The subcommands of `saltern mine`.
#[derive(Debug, clap::Subcommand)]
pub enum MineCommand {
    /// Show the latest value that each targeted minion has published for a mine function
    #[command(after_help = "Example:\n  saltern mine get -G roles:web network.ip_addrs -o json")]
    Get {
        /// The minions to target: a glob of minion ids, unless a target option selects another kind
        /// of expression
        #[arg(value_name = "TARGET")]
        expression: String,
        /// The mine function or alias
        function: String,
        #[command(flatten)]
        target: TargetOptions,
    },
}

/// Runs `saltern mine get` and prints the value of each matching minion.
///
/// Returns the exit code: `EXIT_NO_MATCH` if no value was found, `EXIT_MISSING` if the target lists
/// an id that is not an accepted minion, and otherwise 0.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(command: MineCommand, session: &mut Session) -> Result<u8, CliError> {
    let MineCommand::Get { expression, function, target } = command;
    let target = target.target(expression)?;
    let query = MineQuery::new(target.clone(), &function);
    let response = session.client.send(ListMine.query(&query)).await?;
    let entries: Vec<MineEntry> = session.unwrap_response(response)?;

    let has_values = !entries.is_empty();
    session.screen.show(&MineEntries(entries))?;
    if !has_values {
        session.screen.note(&format!(
            "No minion that matches {target} has published {function} to the mine."
        ))?;
    }

    let code =
        lookup::report_unmatched(&lookup::find_unmatched_ids(&target, session).await?, session)?;
    Ok(if has_values { code } else { EXIT_NO_MATCH })
}

/// The mine values to print, one for each minion.
struct MineEntries(Vec<MineEntry>);

impl Printable for MineEntries {
    /// Returns `{minion: value}`, the same shape that `mine.get` returns on a minion.
    fn document(&self) -> Value {
        self.0
            .iter()
            .map(|entry| (entry.minion.to_string(), entry.value.clone()))
            .collect::<Map>()
            .into()
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        nested::text(&self.document(), nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "FUNCTION", "VALUE"]);
        for entry in &self.0 {
            let value = entry.value.as_str().map_or_else(|| entry.value.to_string(), str::to_owned);
            table.row([entry.minion.to_string(), entry.function.clone(), value]);
        }
        table
    }
}
