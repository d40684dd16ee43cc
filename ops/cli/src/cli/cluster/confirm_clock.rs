//! `saltern cluster confirm-clock`: moves the cluster's time forward after a long downtime.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::ClusterStatus;
use saltern_api_types::clock::{ClockStatus, ConfirmClockRequest};
use saltern_api_types::endpoints::{ConfirmClock, Endpoint, ShowClusterStatus};
use saltern_wire::Value;
use saltern_wire::time::human_millis;
use std::time::Duration;

/// Confirms the jump of the masters' clocks, and returns the exit code 0.
///
/// First asks the operator. Fails if no jump waits for a confirmation.
pub(super) async fn run(session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ShowClusterStatus).await?;
    let status: ClusterStatus = session.unwrap_response(response)?;
    let Some(ClockStatus { time, jump_ms: Some(jump_ms), .. }) = status.clock else {
        let message = "no jump of the masters' clocks waits for a confirmation; check the clocks \
                       with `saltern doctor`";
        return Err(CliError::Usage(message.into()));
    };

    session.confirm(&format!(
        "This moves the cluster's time forward by {}, from {} to {}. Jobs, tokens, freezes and \
         history that expire in between are gone for good.",
        human_millis(jump_ms),
        time.to_the_second(),
        time.plus(Duration::from_millis(jump_ms)).to_the_second()
    ))?;

    let request = ConfirmClockRequest { jump_ms };
    let response = session.client.send(ConfirmClock.body(&request)).await?;
    let confirmed: ClockStatus = session.unwrap_response(response)?;
    session.screen.show(&confirmed)?;
    Ok(0)
}

impl Printable for ClockStatus {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        format!("the cluster's time is now {}\n", self.time.to_the_second())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["TIME"]);
        table.row([self.time.to_the_second()]);
        table
    }
}
