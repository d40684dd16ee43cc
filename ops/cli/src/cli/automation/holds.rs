//! `saltern holds`: lists the minions on which a rollout stops automatic state runs.

use super::pages::ListPage;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use saltern_api_types::endpoints::ListHolds;
use saltern_model::automation::window::seconds_text;
use saltern_model::hold::HoldView;

/// Runs `saltern holds`. Returns the exit code 0.
///
/// Fails if the request fails, or output cannot be written.
pub async fn run(session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ListHolds).await?;
    let holds: Vec<HoldView> = session.unwrap_response(response)?;

    let mut table = Table::new(&["MINION", "ROLLOUT", "BY", "SINCE"]);
    for HoldView { hold, minions, .. } in &holds {
        for minion in minions {
            let since = seconds_text(hold.since);
            table.row([minion.to_string(), hold.rollout.to_string(), hold.by.clone(), since]);
        }
    }
    session.screen.show_list(&ListPage::new(&holds, table), "No rollout holds a minion.")?;
    Ok(0)
}
