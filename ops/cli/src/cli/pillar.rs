//! `saltern pillar show|explain`: shows a minion's pillar as a master renders it.
//!
//! These commands create no job, so the pillar data is not stored anywhere.

use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::endpoints::{Endpoint, ShowPillar};
use saltern_api_types::pillar::{PillarOrigin, PillarView};
use saltern_api_types::query::PillarQuery;
use saltern_wire::files::Environment;
use saltern_wire::{MinionId, Value};
use serde_json::json;

/// The subcommands of `saltern pillar`.
#[derive(Debug, clap::Subcommand)]
pub enum PillarCommand {
    /// Show a minion's pillar, with secrets masked
    ///
    /// If the pillar fails to render, the command shows the error.
    #[command(after_help = "Example:\n  saltern pillar show web-1 -o yaml")]
    Show(PillarSelection),
    /// Show which files and lines contributed to a pillar value
    ///
    /// Later entries override earlier ones.
    #[command(after_help = "Example:\n  saltern pillar explain web-1 nginx:port")]
    Explain {
        #[command(flatten)]
        whose: PillarSelection,
        /// The key of the value; separate nested keys with colons
        key: String,
    },
}

/// Arguments that select a minion's pillar.
#[derive(Debug, clap::Args)]
pub struct PillarSelection {
    /// The id of the minion
    minion: MinionId,
    /// Render only this pillar environment
    #[arg(long, value_name = "NAME")]
    pillarenv: Option<String>,
}

/// Runs a `saltern pillar` subcommand and returns the exit code 0.
///
/// Fails if the request fails, for example because the pillar does not render, or if output cannot
/// be written.
pub async fn run(command: PillarCommand, session: &mut Session) -> Result<u8, CliError> {
    let (PillarSelection { minion, pillarenv }, key) = match command {
        PillarCommand::Show(selection) => (selection, None),
        PillarCommand::Explain { whose: selection, key } => (selection, Some(key)),
    };

    let pillarenv = pillarenv.map(|name| name.parse::<Environment>()).transpose();
    let pillarenv = pillarenv.map_err(|error| CliError::Usage(error.to_string()))?;
    let query = PillarQuery { key: key.clone(), pillarenv };

    let response = session.client.send(ShowPillar { id: minion.clone() }.query(&query)).await?;
    let view: PillarView = session.unwrap_response(response)?;
    for warning in &view.warnings {
        session.screen.warn(&sanitize(warning))?;
    }

    match key {
        Some(key) => session.screen.show(&PillarExplanation { key, view })?,
        None => session.screen.show(&PillarOutput { minion, pillar: view.value })?,
    }

    Ok(0)
}

/// The output of `pillar show`: a minion's whole pillar.
struct PillarOutput {
    minion: MinionId,
    pillar: Value,
}

impl Printable for PillarOutput {
    fn document(&self) -> Value {
        self.pillar.clone()
    }

    fn text(&self) -> String {
        nested::entry(self.minion.as_str(), &self.pillar, nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KEY", "VALUE"]);
        for (key, value) in self.pillar.as_object().into_iter().flatten() {
            table.row([key.clone(), value.to_string()]);
        }
        table
    }
}

/// The output of `pillar explain`: one pillar value and the locations that contributed to it.
struct PillarExplanation {
    key: String,
    view: PillarView,
}

/// Returns `location`, followed by the name of its `source` if it has one.
fn location_in(location: &str, source: Option<&str>) -> String {
    source.map_or_else(|| location.into(), |source| format!("{location} of {source}"))
}

impl Printable for PillarExplanation {
    fn document(&self) -> Value {
        document(&self.view)
    }

    fn text(&self) -> String {
        let line = |PillarOrigin { environment, location, source, via, value }: &PillarOrigin| {
            let location = location_in(location, source.as_deref());
            let via = via.join(", ");
            if via.is_empty() {
                format!("{location} sets {value}")
            } else {
                format!("{location} sets {value} ({environment}, from {via})")
            }
        };

        let made_by: Value = self.view.origins.iter().map(line).collect();
        nested::entry(
            &self.key,
            &json!({ "value": self.view.value, "merged from": made_by }),
            nested::ORDERED,
        )
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["PLACE", "ENVIRONMENT", "FROM", "VALUE"]);
        for PillarOrigin { environment, location, source, via, value } in &self.view.origins {
            let location = location_in(location, source.as_deref());
            table.row([location, environment.clone(), via.join(", "), value.to_string()]);
        }
        table
    }
}
