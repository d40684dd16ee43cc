//! `saltern cluster discard-row ROW`: deletes a stored row that cannot be used.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{DiscardBadRow, Endpoint};
use saltern_api_types::member::DiscardRow;
use saltern_wire::Value;

/// Asks the operator, discards `row`, and returns the exit code 0.
pub(super) async fn run(row: String, session: &mut Session) -> Result<u8, CliError> {
    session.confirm(&format!(
        "This deletes row {row} on every master. Only a backup can bring its content back."
    ))?;

    let response = session.client.send(DiscardBadRow.body(&DiscardRow { row })).await?;
    let discarded: DiscardRow = session.unwrap_response(response)?;
    session.screen.show(&discarded)?;
    Ok(0)
}

impl Printable for DiscardRow {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        format!("row {} is discarded\n", self.row)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["DISCARDED"]);
        table.row([self.row.clone()]);
        table
    }
}
