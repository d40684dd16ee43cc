//! `saltern cluster activate-level LEVEL`: ends an upgrade by raising the cluster's feature level.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{ActivateLevel, Endpoint};
use saltern_api_types::member::{LevelChange, LevelRequest};
use saltern_wire::Value;

/// Activates the feature level `level`, and returns the exit code 0.
///
/// Without `--yes`, first makes a dry run and asks the operator to confirm the change.
pub(super) async fn run(level: u32, session: &mut Session) -> Result<u8, CliError> {
    if !session.screen.assumes_yes() {
        let LevelChange { from, to } = send(LevelRequest { level, dry_run: true }, session).await?;
        if from != to {
            session.confirm(&format!(
                "This raises the feature level from {from} to {to}. The masters cannot go back to \
                 the previous version afterwards."
            ))?;
        }
    }

    let change = send(LevelRequest { level, dry_run: false }, session).await?;
    session.screen.show(&change)?;
    Ok(0)
}

async fn send(request: LevelRequest, session: &mut Session) -> Result<LevelChange, CliError> {
    let response = session.client.send(ActivateLevel.body(&request)).await?;
    session.unwrap_response(response)
}

impl Printable for LevelChange {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let Self { from, to } = self;
        if from == to {
            format!("feature level {to} is already active; nothing to do\n")
        } else {
            format!("feature level raised from {from} to {to}\n")
        }
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["FROM", "TO"]);
        table.row([self.from.to_string(), self.to.to_string()]);
        table
    }
}
