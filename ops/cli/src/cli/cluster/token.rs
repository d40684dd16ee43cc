//! `saltern cluster join-token`: creates a join token, the only secret that a new master needs.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Format, Printable, document};
use saltern_api_types::endpoints::{CreateJoinToken, Endpoint};
use saltern_api_types::{JoinTokenRequest, JoinTokenView};
use saltern_wire::Value;
use saltern_wire::cast;
use std::time::Duration;

/// Requests and prints a join token that expires after `ttl` and admits up to `uses` masters.
/// Returns the exit code 0.
pub(super) async fn run(ttl: Duration, uses: u32, session: &mut Session) -> Result<u8, CliError> {
    let body = JoinTokenRequest { ttl_ms: cast::millis(ttl), uses };
    let response = session.client.send(CreateJoinToken.body(&body)).await?;
    let token: JoinTokenView = session.unwrap_response(response)?;
    let expires = token.expires.to_the_second();
    session.screen.show(&JoinTokenOutput(token))?;

    if session.screen.format() == Format::Text {
        session.screen.note(&format!(
            "Run `saltern-master join` on the new machine and enter this token. It is valid until \
             {expires} for {uses} master{}, and is shown only once.",
            if uses == 1 { "" } else { "s" }
        ))?;
    }
    Ok(0)
}

/// The output of `join-token`. The default format prints only the token, so that it can be piped.
struct JoinTokenOutput(JoinTokenView);

impl Printable for JoinTokenOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        format!("{}\n", self.0.token)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["TOKEN", "EXPIRES"]);
        table.row([self.0.token.clone(), self.0.expires.to_the_second()]);
        table
    }
}
