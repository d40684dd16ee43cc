//! `saltern window`: lists the maintenance windows.

use super::pages::ListPage;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use saltern_api_types::endpoints::ListWindows;
use saltern_model::automation::window::WindowView;
use saltern_model::freeze::name_some;

/// The subcommands of `saltern window`.
#[derive(Debug, clap::Subcommand)]
pub enum WindowCommand {
    /// List the maintenance windows, with when they open or close and what uses them
    ///
    /// Define windows under the key `windows` of `saltern automation push`. To keep a window
    /// closed, run `saltern automation pause NAME`.
    #[command(after_help = "Example:\n  saltern window list")]
    List,
}

/// Runs a subcommand of `saltern window`. Returns the exit code 0.
///
/// Fails if the request fails, or output cannot be written.
pub async fn run(command: WindowCommand, session: &mut Session) -> Result<u8, CliError> {
    let WindowCommand::List = command;
    let response = session.client.send(ListWindows).await?;
    let windows: Vec<WindowView> = session.unwrap_response(response)?;

    let mut table = Table::new(&["NAME", "WHEN", "STATE", "USED BY"]);
    for window in &windows {
        let users = name_some(&window.used_by);
        table.row([window.name.to_string(), window.times.clone(), window.state_text(), users]);
    }
    let if_empty = "There are no maintenance windows. Define some with `saltern automation push`.";
    session.screen.show_list(&ListPage::new(&windows, table), if_empty)?;
    Ok(0)
}
