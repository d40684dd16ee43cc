//! `saltern automation list`: one table for all automations of the cluster, and one for each kind.

use super::kind::Kind;
use super::{NO_RULES, fetch_all, minions};
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::List;
use crate::output::table::Table;
use saltern_api_types::endpoints::ListWindows;
use saltern_api_types::reactor::{AutomationView, is_failing};
use saltern_api_types::wording::{PeerPermissionView, selection_text, target_text};
use saltern_model::automation::DefinitionKind;
use saltern_model::automation::window::WindowView;
use saltern_model::freeze::name_some;
use saltern_wire::LogicalTime;
use saltern_wire::target::Target;

/// The arguments of `saltern automation list`.
#[derive(Debug, clap::Args)]
pub struct ListArguments {
    /// List only this kind, with the columns that suit it
    // The target options have taken the id `kind` for their group.
    #[arg(long = "kind", value_enum, value_name = "KIND")]
    only: Option<Kind>,
    /// The minions to ask for their own schedules or beacons: a glob of minion ids, unless a target
    /// option selects another kind of expression
    #[arg(value_name = "TARGET")]
    expression: Option<String>,
    #[command(flatten)]
    target: TargetOptions,
}

impl ListArguments {
    /// Returns whether the list is read from the minions, which takes a job.
    pub(super) fn opens_job(&self) -> bool {
        self.expression.is_some()
    }

    /// Returns the minions to ask, or `None` for the automations of the cluster.
    ///
    /// Fails if the target is invalid, or if a target option has no target.
    fn minions(&self) -> Result<Option<Target>, CliError> {
        if self.expression.is_none() && self.target != TargetOptions::default() {
            let message = "a target option needs a target; add TARGET, or remove the option";
            return Err(CliError::Usage(message.into()));
        }
        self.expression.clone().map(|expression| self.target.target(expression)).transpose()
    }
}

/// Prints the selected automations. Returns the exit code of `saltern run` if minions are asked,
/// and otherwise 0.
///
/// Fails if the kind and the target do not fit, a request fails, or output cannot be written.
pub(super) async fn run(arguments: ListArguments, session: &mut Session) -> Result<u8, CliError> {
    if let Some(target) = arguments.minions()? {
        return match arguments.only {
            Some(Kind::Schedule) => minions::list_schedules(target, session).await,
            Some(Kind::Beacon) => minions::list_beacons(target, session).await,
            Some(Kind::Rule | Kind::Returner | Kind::Window | Kind::Peer) | None => {
                Err(CliError::Usage(
                    "only schedules and beacons belong to minions; pass --kind schedule or --kind \
                     beacon, or remove the target"
                        .into(),
                ))
            }
        };
    }

    match arguments.only {
        None => {
            let (views, now) = fetch_all(session).await?;
            let if_empty = "There are no automations. Define some with `saltern automation push`.";
            session.screen.show_list(&List::new(&views, overview_table(&views, now)), if_empty)?;
        }
        Some(Kind::Rule) => list_kind(Kind::Rule, rules_table, NO_RULES, session).await?,
        Some(Kind::Schedule) => {
            let if_empty = "The cluster has no schedules. Define some with `saltern automation \
                            push`, or add a target to list those of minions.";
            list_kind(Kind::Schedule, schedules_table, if_empty, session).await?;
        }
        Some(Kind::Returner) => {
            let if_empty = "There are no returners. Define some with `saltern automation push`.";
            list_kind(Kind::Returner, returners_table, if_empty, session).await?;
        }
        Some(Kind::Window) => list_windows(session).await?,
        Some(Kind::Peer) => list_peer_calls(session).await?,
        Some(Kind::Beacon) => {
            let message = "beacons belong to minions; add a target, such as '*'";
            return Err(CliError::Usage(message.into()));
        }
    }
    Ok(0)
}

/// Prints the cluster's automations of one `kind`.
async fn list_kind(
    kind: Kind,
    to_table: fn(&[AutomationView], LogicalTime) -> Table,
    if_empty: &str,
    session: &mut Session,
) -> Result<(), CliError> {
    let (mut views, now) = fetch_all(session).await?;
    views.retain(|view| Kind::of(view) == Some(kind));
    Ok(session.screen.show_list(&List::new(&views, to_table(&views, now)), if_empty)?)
}

/// Prints the maintenance windows. Their own route also serves a caller with limited targets.
async fn list_windows(session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(ListWindows).await?;
    let windows: Vec<WindowView> = session.unwrap_response(response)?;

    let mut table = Table::new(&["NAME", "WHEN", "STATE", "USED BY"]);
    for window in &windows {
        let users = name_some(&window.used_by);
        table.row([window.name.to_string(), window.times.clone(), window.state_text(), users]);
    }

    let if_empty = "There are no maintenance windows. Define some with `saltern automation push`.";
    Ok(session.screen.show_list(&List::new(&windows, table), if_empty)?)
}

/// Prints the calls that minions may make with `publish.*`, and warns if they are paused.
async fn list_peer_calls(session: &mut Session) -> Result<(), CliError> {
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
    session.screen.show_list(&List::new(&permissions, table), if_empty)?;

    if views.iter().any(|view| view.automation.paused.is_some()) {
        session.screen.warn(
            "every peer call is refused at the moment; run `saltern automation resume peers`",
        )?;
    }
    Ok(())
}

/// Describes the state of an automation at the time `now`, such as `active, failing`.
pub(super) fn state_text(view: &AutomationView, now: LogicalTime) -> String {
    let mut text = view.state_text();
    if view.is_behind() {
        text += ", behind";
    }
    if let Some(failure) = view.job_failure_text() {
        text += &format!(", {failure}");
    } else if is_failing(&view.automation, now) {
        text += ", failing";
    }
    text
}

/// Returns whether an automation fails at the time `now`, or does not keep up with its work.
fn is_in_trouble(view: &AutomationView, now: LogicalTime) -> bool {
    is_failing(&view.automation, now)
        || view.job_failure_text().is_some()
        || view.is_behind()
        || view.status.is_stalled
}

/// Builds the table for automations of any kind.
pub(super) fn overview_table(views: &[AutomationView], now: LogicalTime) -> Table {
    let mut table = Table::new(&[
        "NAME", "KIND", "STATE", "LAG", "ACTIONS", "FAILED", "SKIPPED", "LAST RUN", "NEXT RUN",
    ]);
    for view in views {
        // The actions of a returner are the events that it has written.
        let counts = &view.automation.counts;
        let actions = view.status.returner.as_ref().map_or(counts.acted, |totals| totals.written);
        let schedule = view.schedule();
        let cells = [
            view.id().to_string(),
            Kind::word_of(view).to_owned(),
            state_text(view, now),
            view.lag_text(),
            actions.to_string(),
            counts.failed.to_string(),
            counts.skipped.values().sum::<u64>().to_string(),
            schedule.map(|_| view.last_run_text()).unwrap_or_default(),
            schedule.map(|_| view.next_run_text()).unwrap_or_default(),
        ];
        table.row_with_verdict(cells, is_in_trouble(view, now));
    }
    table
}

fn rules_table(views: &[AutomationView], now: LogicalTime) -> Table {
    let mut table = Table::new(&["NAME", "STATE", "LAG", "ACTIONS", "FAILED", "SKIPPED", "TAG"]);
    for view in views {
        // A rule with phases has no single tag.
        let tag = if let DefinitionKind::Rule(rule) = &view.automation.definition.kind {
            rule.tag.clone()
        } else {
            String::new()
        };
        let counts = &view.automation.counts;
        let cells = [
            view.id().to_string(),
            state_text(view, now),
            view.lag_text(),
            counts.acted.to_string(),
            counts.failed.to_string(),
            counts.skipped.values().sum::<u64>().to_string(),
            tag,
        ];
        table.row_with_verdict(cells, is_in_trouble(view, now));
    }
    table
}

fn schedules_table(views: &[AutomationView], now: LogicalTime) -> Table {
    let mut table =
        Table::new(&["NAME", "FUNCTION", "TARGET", "WHEN", "STATE", "LAST RUN", "NEXT RUN"])
            .with_wide_column("TARGET");
    for view in views {
        let Some(schedule) = view.schedule() else { continue };
        let cells = [
            view.id().to_string(),
            schedule.function().to_owned(),
            target_text(schedule).to_owned(),
            schedule.timing.to_string(),
            state_text(view, now),
            view.last_run_text(),
            view.next_run_text(),
        ];
        table.row_with_verdict(cells, is_in_trouble(view, now));
    }
    table
}

fn returners_table(views: &[AutomationView], now: LogicalTime) -> Table {
    let mut table = Table::new(&["NAME", "MODULE", "GETS", "STATE", "LAG", "WRITTEN", "STUBS"]);
    for view in views {
        let Some(returner) = view.returner() else { continue };
        let totals = view.status.returner.clone().unwrap_or_default();
        let cells = [
            view.id().to_string(),
            returner.module.clone(),
            selection_text(returner).to_owned(),
            state_text(view, now),
            view.lag_text(),
            totals.written.to_string(),
            totals.stubs.to_string(),
        ];
        table.row_with_verdict(cells, is_in_trouble(view, now));
    }
    table
}
