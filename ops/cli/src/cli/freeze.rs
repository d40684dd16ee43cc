//! `saltern freeze` and `unfreeze`: stop state runs or new revisions, and allow them again.

use super::duration::parse as parse_duration;
use super::ids::{IdKind, JobRef};
use super::target::TargetOptions;
use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{
    Endpoint, FreezeFiles, FreezeMinions, UnfreezeCluster, UnfreezeMinions,
};
use saltern_api_types::files::{FreezeFilesRequest, FreezeFilesResult};
use saltern_api_types::freeze::{FreezeRequest, UnfreezeRequest};
use saltern_model::freeze::{FreezeView, UnfreezeResult, name_some};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::{Value, cast};
use std::time::Duration;

/// The commands that create and lift freezes.
#[derive(Debug, clap::Subcommand)]
pub enum FreezeCommand {
    /// Stop changes: state runs on some minions, or pushes to an environment
    ///
    /// A frozen minion refuses to apply states, even if it is offline now or the job is older than
    /// the freeze. A run in progress stops between two states. Dry runs, plans and other functions
    /// still work. Freezing a minion again replaces your earlier freeze of it.
    ///
    /// A frozen environment takes no pushes and ignores its Git remotes and watched directories. It
    /// can still be rolled back. Open batches, orchestrations and rollouts that could start minions
    /// with it are paused until you resume them.
    ///
    /// `saltern status` lists the freezes.
    #[command(
        group(clap::ArgGroup::new("what").required(true).args(["expression", "environment"])),
        after_help = "Examples:\n  saltern freeze 'db-*' --reason 'INC-42: failover' --for 2h\n  \
                      saltern freeze --env base --pillar --reason audit"
    )]
    Freeze {
        #[command(flatten)]
        scope: ScopeOptions,
        /// The reason, which everyone sees whose run or push is refused
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// End the freeze of minions after this time, for example 30m or 2h [default: never]
        #[arg(
            long = "for",
            value_name = "DURATION",
            value_parser = parse_duration,
            conflicts_with = "environment"
        )]
        duration: Option<Duration>,
        /// Stop only the runs of schedules, rules and peers, and not those of operators
        #[arg(long, conflicts_with = "environment")]
        automatic: bool,
    },
    /// Allow changes again after a freeze, a failed rollout, a rollback or a restore
    ///
    /// Runs that were refused during the freeze are not repeated. An environment publishes its Git
    /// remotes and watched directories again, so fix them first. The minions of a rollout get the
    /// current revision from schedules and rules again, so fix or revert the change first.
    #[command(
        group(
            clap::ArgGroup::new("what")
                .required(true)
                .args(["expression", "environment", "rollout", "restore"])
        ),
        after_help = "Examples:\n  saltern unfreeze 'db-*'\n  saltern unfreeze --env base\n  \
                      saltern unfreeze --rollout 20261123000712004501\n  \
                      saltern unfreeze --restore\n\n\
                      Exits with 1 if another operator's freeze of the minions remains, or if a \
                      source of the environment cannot be read."
    )]
    Unfreeze {
        #[command(flatten)]
        scope: ScopeOptions,
        /// Lift the freeze of this rollout, which has ended without success
        #[arg(long, value_name = "ID")]
        rollout: Option<JobRef>,
        /// Allow automatic work again after a restore or a recovery. Rules and returners handle
        /// the events since then, and paused automations stay paused
        #[arg(long)]
        restore: bool,
        /// Lift the freezes that other operators have put on the minions, too
        #[arg(long, conflicts_with_all = ["environment", "rollout", "restore"])]
        force: bool,
    },
}

/// The arguments that select minions or an environment.
#[derive(Debug, clap::Args)]
pub struct ScopeOptions {
    /// The minions: a glob of minion ids, unless a target option selects another kind of expression
    #[arg(value_name = "TARGET")]
    expression: Option<String>,
    /// The environment of the file tree or, with --pillar, of the pillar tree
    #[arg(long = "env", value_name = "NAME")]
    environment: Option<Environment>,
    /// With --env, use the reactor tree instead of the file tree
    #[arg(long, conflicts_with_all = ["expression", "pillar"])]
    reactor: bool,
    #[command(flatten)]
    target: TargetOptions,
}

impl ScopeOptions {
    /// Returns the tree and the name of the selected environment, if there is one.
    fn environment(&self) -> Option<(TreeKind, Environment)> {
        let tree = if self.target.is_pillar() {
            TreeKind::Pillar
        } else if self.reactor {
            TreeKind::Reactor
        } else {
            TreeKind::Files
        };
        self.environment.clone().map(|name| (tree, name))
    }
}

/// Runs `freeze` or `unfreeze`. Returns the exit code 1 if `unfreeze` left another
/// operator's freeze on a targeted minion or could not read a source, and otherwise 0.
///
/// Fails if the target is invalid, the operator declines, a request fails, or output cannot be
/// written.
pub async fn run(command: FreezeCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        FreezeCommand::Freeze { scope, reason, duration, automatic } => {
            if let Some((tree, environment)) = scope.environment() {
                let request = FreezeFilesRequest { tree, environment, reason };
                let response = session.client.send(FreezeFiles.body(&request)).await?;
                let FreezeFilesResult { freezes, open_work } = session.unwrap_response(response)?;
                session.screen.show(&FreezeList(freezes))?;
                super::files::show_open_work(&open_work, session)?;
                return Ok(0);
            }

            let target = scope.target.target(scope.expression.unwrap_or_default())?;
            let duration_ms = duration.map(cast::millis);
            let request = FreezeRequest { target, reason, duration_ms, automatic };
            let response = session.client.send(FreezeMinions.body(&request)).await?;
            let freezes = FreezeList(session.unwrap_response(response)?);
            session.screen.show(&freezes)?;
        }
        FreezeCommand::Unfreeze { rollout: Some(id), .. } => {
            super::rollout::unfreeze(id.resolve(IdKind::Rollout, session).await?, session).await?;
        }
        FreezeCommand::Unfreeze { restore: true, .. } => {
            let response = session.client.send(UnfreezeCluster).await?;
            let remaining = FreezeList(session.unwrap_response(response)?);
            session.screen.note("The freeze of the restore is lifted.")?;
            session.screen.show_list(&remaining, "Nothing is frozen.")?;
        }
        FreezeCommand::Unfreeze { scope, force, .. } => {
            if let Some((tree, name)) = scope.environment() {
                return Ok(u8::from(!super::files::unfreeze(tree, name, session).await?));
            }

            let target = scope.target.target(scope.expression.unwrap_or_default())?;
            return unfreeze_minions(&UnfreezeRequest { target, force }, session).await;
        }
    }

    Ok(0)
}

/// Lifts the freezes of minions. Returns the exit code 1 if another operator's freeze remains.
async fn unfreeze_minions(
    request: &UnfreezeRequest,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = session.client.send(UnfreezeMinions.body(request)).await?;
    let result: UnfreezeResult = session.unwrap_response(response)?;
    session.screen.show(&result)?;

    if !result.waiting_jobs.is_empty() {
        session.screen.warn(&format!(
            "earlier state jobs still wait for these minions, and may run now: {}; to prevent \
             that, run `saltern job kill JID`",
            name_some(&result.waiting_jobs)
        ))?;
    }
    Ok(u8::from(result.remaining.iter().any(|view| view.freeze.owner.is_operator())))
}

/// The output of `freeze` and `unfreeze --restore`.
struct FreezeList(Vec<FreezeView>);

impl Printable for FreezeList {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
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

    fn text(&self) -> String {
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
        for view in &self.remaining {
            if view.minions.is_empty() {
                table.row([view.scope_text(), view.freeze.to_string()]);
            }
            for minion in &view.minions {
                table.row([minion.to_string(), view.freeze.to_string()]);
            }
        }
        table
    }
}

/// Describes each freeze on one line.
fn describe(freezes: &[FreezeView]) -> String {
    freezes.iter().map(|view| sanitize(&view.to_string()) + "\n").collect()
}

/// Builds a table with one row for each minion of a freeze, and for each other scope.
fn freezes_table(freezes: &[FreezeView]) -> Table {
    let mut table = Table::new(&["SCOPE", "BLOCKS", "OWNER", "SINCE", "UNTIL", "REASON"]);
    for view in freezes {
        let mut scopes: Vec<String> = view.minions.iter().map(ToString::to_string).collect();
        if scopes.is_empty() {
            scopes.push(view.scope_text());
        }

        let freeze = &view.freeze;
        for scope in scopes {
            table.row([
                scope,
                freeze.blocks.as_str().to_owned(),
                freeze.owner.to_string(),
                freeze.since.to_the_second(),
                freeze.until_text(),
                freeze.reason_text().to_owned(),
            ]);
        }
    }
    table
}
