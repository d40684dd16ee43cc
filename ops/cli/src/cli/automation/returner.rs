//! `saltern returner`: shows how far each returner has written, and why it fails.

use super::pages::{ListPage, state_text};
use super::{fetch_all, fetch_one};
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use saltern_api_types::wording::selection_text;

/// The subcommands of `saltern returner`.
#[derive(Debug, clap::Subcommand)]
pub enum ReturnerCommand {
    /// List the returners, with their state, lag and totals
    #[command(after_help = "Example:\n  saltern returner list")]
    List,
    /// Show one returner: its state, lag, totals, last failure and definition
    ///
    /// To pause or resume a returner, use `saltern automation`.
    #[command(after_help = "Example:\n  saltern returner show pgjsonb")]
    Show {
        /// The returner's name, as shown by `saltern returner list`
        name: String,
    },
}

/// Runs a `saltern returner` subcommand. Returns the exit code 0.
///
/// Fails if there is no such returner, a request fails, or output cannot be written.
pub async fn run(command: ReturnerCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        ReturnerCommand::List => list(session).await?,
        ReturnerCommand::Show { name } => {
            let page = fetch_one(&name, "returner", session).await?;
            session.screen.show(&page)?;
        }
    }
    Ok(0)
}

async fn list(session: &mut Session) -> Result<(), CliError> {
    let (mut views, now) = fetch_all(session).await?;
    views.retain(|view| view.returner().is_some());

    let mut table = Table::new(&["NAME", "MODULE", "GETS", "STATE", "LAG", "WRITTEN", "STUBS"]);
    for view in &views {
        let Some(returner) = view.returner() else { continue };
        let totals = view.status.returner.clone().unwrap_or_default();
        table.row([
            view.id().to_string(),
            returner.module.clone(),
            selection_text(returner).to_owned(),
            state_text(view, now),
            view.lag_text(),
            totals.written.to_string(),
            totals.stubs.to_string(),
        ]);
    }

    let if_empty = "There are no returners. Define some with `saltern automation push`.";
    Ok(session.screen.show_list(&ListPage::new(&views, table), if_empty)?)
}
