//! `saltern cluster transfer-leader [MASTER]`: moves Raft leadership to another master.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, TransferLeader};
use saltern_api_types::member::{TransferRequest, TransferResponse};
use saltern_wire::Value;

/// Transfers leadership to the master `to`, or to a master that the leader chooses, and returns the
/// exit code 0.
///
/// Without `--yes`, first makes a dry run and asks the operator to confirm a change of leader.
pub(super) async fn run(to: Option<String>, session: &mut Session) -> Result<u8, CliError> {
    let mut request = TransferRequest { to, dry_run: true };
    if !session.screen.assumes_yes() {
        let planned: TransferResponse = request_transfer(&request, session).await?;
        if planned.from != planned.to {
            let question = format!(
                "This transfers leadership from {} to {}. Writes pause briefly.",
                planned.from, planned.to
            );
            session.confirm(&question)?;
        }
    }

    request.dry_run = false;
    let response = request_transfer(&request, session).await?;
    session.screen.show(&TransferOutput(response))?;
    Ok(0)
}

async fn request_transfer(
    request: &TransferRequest,
    session: &mut Session,
) -> Result<TransferResponse, CliError> {
    let response = session.client.send(TransferLeader.body(request)).await?;
    session.unwrap_response(response)
}

struct TransferOutput(TransferResponse);

impl Printable for TransferOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let TransferResponse { from, to, changed, took_ms } = &self.0;
        if *changed {
            format!("leadership transferred from {from} to {to} in {took_ms} ms\n")
        } else {
            format!("{to} is already the leader; nothing to do\n")
        }
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["FROM", "TO", "CHANGED", "TOOK"]);
        let changed = if self.0.changed { "yes" } else { "no" };
        table.row([
            self.0.from.clone(),
            self.0.to.clone(),
            changed.into(),
            format!("{} ms", self.0.took_ms),
        ]);
        table
    }
}
