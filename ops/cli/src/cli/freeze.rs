//! `saltern freeze`, `unfreeze` and `freezes`: stop state runs on minions, allow them again, and
//! list who has stopped them.

use super::duration::parse as parse_duration;
use super::target::TargetOptions;
use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, FreezeMinions, ListFreezes, UnfreezeMinions};
use saltern_api_types::freeze::{FreezeRequest, UnfreezeRequest};
use saltern_model::freeze::{FreezeView, UnfreezeResult, name_some};
use saltern_wire::{Value, cast};
use std::time::Duration;

/// The commands that freeze and unfreeze minions.
#[derive(Debug, clap::Subcommand)]
pub enum FreezeCommand {
    /// Stop state runs on minions, for an incident or for maintenance
    ///
    /// A frozen minion refuses to apply states, even if it is offline now or the job is older than
    /// the freeze. A run in progress stops between two states. Dry runs, plans and other functions
    /// still work. Freezing a minion again replaces your earlier freeze of it.
    #[command(
        after_help = "Example:\n  saltern freeze 'db-*' --reason 'INC-42: failover' --for 2h"
    )]
    Freeze {
        /// The minions to freeze: a glob of minion ids, unless a target option selects another kind
        /// of expression
        #[arg(value_name = "TARGET")]
        expression: String,
        /// The reason, which everyone sees whose run is refused
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// End the freeze after this time, for example 30m or 2h [default: never]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        duration: Option<Duration>,
        #[command(flatten)]
        target: TargetOptions,
    },
    /// Allow state runs on frozen minions again
    ///
    /// Runs that were refused during the freeze are not repeated.
    #[command(after_help = "Example:\n  saltern unfreeze 'db-*'\n\n\
                            Exits with 1 if another operator's freeze remains.")]
    Unfreeze {
        /// The minions to unfreeze: a glob of minion ids, unless a target option selects another
        /// kind of expression
        #[arg(value_name = "TARGET")]
        expression: String,
        /// Lift the freezes of other operators, too
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: TargetOptions,
    },
    /// List the frozen minions, with who froze them and why
    #[command(after_help = "Example:\n  saltern freezes -o table")]
    Freezes,
}

/// Runs `freeze`, `unfreeze` or `freezes`. Returns the exit code 1 if `unfreeze` left a targeted
/// minion frozen, and otherwise 0.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(command: FreezeCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        FreezeCommand::Freeze { expression, reason, duration, target } => {
            let target = target.target(expression)?;
            let request = FreezeRequest { target, reason, duration_ms: duration.map(cast::millis) };
            let response = session.client.send(FreezeMinions.body(&request)).await?;
            let freezes = FreezeList(session.unwrap_response(response)?);
            session.screen.show(&freezes)?;
        }
        FreezeCommand::Unfreeze { expression, force, target } => {
            let request = UnfreezeRequest { target: target.target(expression)?, force };
            let response = session.client.send(UnfreezeMinions.body(&request)).await?;
            let result: UnfreezeResult = session.unwrap_response(response)?;
            session.screen.show(&result)?;

            if !result.waiting_jobs.is_empty() {
                session.screen.warn(&format!(
                    "earlier state jobs still wait for these minions, and may run now: {}; to \
                     prevent that, run `saltern job kill JID`",
                    name_some(&result.waiting_jobs)
                ))?;
            }
            return Ok(u8::from(!result.remaining.is_empty()));
        }
        FreezeCommand::Freezes => {
            let response = session.client.send(ListFreezes).await?;
            let freezes = FreezeList(session.unwrap_response(response)?);
            session.screen.show_list(&freezes, "No minion is frozen.")?;
        }
    }

    Ok(0)
}

/// The output of `freeze` and `freezes`.
struct FreezeList(Vec<FreezeView>);

impl Printable for FreezeList {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        describe(&self.0)
    }

    fn table(&self) -> Table {
        freezes_table(&self.0)
    }
}

impl Printable for UnfreezeResult {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let mut text = String::new();
        if !self.unfrozen.is_empty() {
            text += &format!("States may run on {}\n", name_some(&self.unfrozen));
        }
        text + &describe(&self.remaining)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATUS"]);
        for minion in &self.unfrozen {
            table.row([minion.to_string(), "not frozen".to_owned()]);
        }
        for FreezeView { freeze, minions, .. } in &self.remaining {
            for minion in minions {
                table.row([minion.to_string(), freeze.to_string()]);
            }
        }
        table
    }
}

/// Describes each freeze on one line.
fn describe(freezes: &[FreezeView]) -> String {
    freezes.iter().map(|view| sanitize(&view.to_string()) + "\n").collect()
}

/// Builds a table with one row for each minion of each freeze.
fn freezes_table(freezes: &[FreezeView]) -> Table {
    let mut table = Table::new(&["MINION", "BY", "SINCE", "UNTIL", "REASON"]);
    for FreezeView { freeze, minions, .. } in freezes {
        for minion in minions {
            table.row([
                minion.to_string(),
                freeze.by.clone(),
                freeze.since.to_string(),
                freeze.until_text(),
                freeze.reason.clone(),
            ]);
        }
    }
    table
}
