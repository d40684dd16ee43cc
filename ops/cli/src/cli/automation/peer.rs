//! `saltern peer`: lists the calls that minions may make with `publish.*`.

use super::fetch_all;
use super::pages::ListPage;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use saltern_api_types::wording::PeerPermissionView;

/// The subcommands of `saltern peer`.
#[derive(Debug, clap::Subcommand)]
pub enum PeerCommand {
    /// List the calls that minions may make to other minions and to runners
    ///
    /// Callers and functions are regular expressions. To see the jobs that one minion has started,
    /// run `saltern job list --user 'minion ID'`.
    #[command(after_help = "Example:\n  saltern peer list")]
    List,
}

/// Runs `saltern peer list`. Returns the exit code 0.
///
/// Fails if the request fails, or output cannot be written.
pub async fn run(session: &mut Session) -> Result<u8, CliError> {
    let (mut views, _) = fetch_all(session).await?;
    views.retain(|view| view.peers().is_some());
    let peers = views.first().and_then(|view| view.peers());
    let permissions = peers.map(PeerPermissionView::list).unwrap_or_default();

    let mut table = Table::new(&["CALLERS", "FUNCTIONS", "TARGET"]);
    for permission in &permissions {
        let target = permission.target_text().to_owned();
        table.row([permission.callers.clone(), permission.call.clone(), target]);
    }
    let if_empty = "No minion may make peer calls. Allow some with `saltern automation push`.";
    session.screen.show_list(&ListPage::new(&permissions, table), if_empty)?;

    if views.iter().any(|view| view.automation.paused.is_some()) {
        session.screen.warn(
            "every peer call is refused at the moment; run `saltern automation resume peers`",
        )?;
    }
    Ok(0)
}
