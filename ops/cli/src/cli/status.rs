//! `saltern status`: says in a few lines whether everything is all right, and what stops changes.
//!
//! The command asks only one master, and reports what that master already knows. `saltern doctor`
//! probes every master and this machine, and takes longer.

use super::target::TargetOptions;
use super::{CliError, Session};
use crate::output::style::{BAD, HEAD, TEXT, WARN, paint, sanitize};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{
    Endpoint, ListKeys, ListMinions, ListObstacles, ListRollouts, ShowClusterStatus,
};
use saltern_api_types::minion::{Condition, MinionCounts};
use saltern_api_types::obstacle::{NO_OBSTACLE_FOUND, ObstacleQuery, ObstacleReport};
use saltern_api_types::query::{MinionQuery, RolloutListQuery};
use saltern_api_types::{ClusterStatus, MinionList};
use saltern_model::key::KeyState;
use saltern_model::rollout::RolloutSummary;
use saltern_wire::Value;
use saltern_wire::target::Target;
use saltern_wire::text::plural;
use schemars::JsonSchema;
use serde::Serialize;

/// The conditions of a minion that mean that something is wrong. The others are often intended.
const TROUBLES: [Condition; 3] = [Condition::Failed, Condition::Offline, Condition::LowDisk];

/// The number of freezes and obstacles that a terminal gets without a target.
const STOPS_MAX: usize = 8;

/// The arguments of `saltern status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern status
  saltern status db-1

Exit codes:
  0   everything is all right, though there may be warnings and freezes
  1   something is broken: for example, a master is down, or a minion has failed or is offline
  2   no minion matched the target")]
pub struct StatusArguments {
    /// Explain in full what keeps these minions from running states, and count only them: a glob of
    /// minion ids, unless a target option selects another kind of expression
    #[arg(value_name = "TARGET")]
    expression: Option<String>,
    #[command(flatten)]
    target: TargetOptions,
}

/// The output of `saltern status`.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Status {
    /// Whether nothing is broken. There may still be warnings and freezes.
    ok: bool,
    /// Whatever needs attention, with the errors first.
    problems: Vec<Problem>,
    /// The masters.
    cluster: ClusterStatus,
    /// The minions and the work on them. Absent if the master has no quorum and cannot tell.
    #[serde(flatten)]
    fleet: Option<Fleet>,
    /// Whether a target was given, so that the obstacles are explained in full.
    #[serde(skip)]
    is_targeted: bool,
}

/// The state of the selected minions.
#[derive(Debug, Serialize, JsonSchema)]
struct Fleet {
    /// The numbers of the selected minions in each condition.
    minions: MinionCounts,
    /// The number of the selected minions whose key several machines use.
    cloned_minions: usize,
    /// The number of the selected minions that cannot write to their data directories.
    minions_without_storage: usize,
    /// The number of keys that wait to be accepted.
    pending_keys: usize,
    /// The rollouts that are in progress or keep minions frozen.
    rollouts: Vec<RolloutSummary>,
    /// The freezes, and everything else that keeps the selected minions from running states.
    obstacles: ObstacleReport,
}

/// Something that needs attention.
#[derive(Debug, Serialize, JsonSchema)]
struct Problem {
    /// What is wrong.
    text: String,
    /// What to do next.
    remedy: String,
    /// Whether something is broken. Otherwise this is a warning.
    is_error: bool,
}

/// Runs `saltern status`. Returns the exit code 1 if something is broken, and otherwise 0.
///
/// Fails if the target is invalid or matches nothing, a request fails, or output cannot be written.
pub async fn run(arguments: StatusArguments, session: &mut Session) -> Result<u8, CliError> {
    let target = arguments.target.optional_target(arguments.expression)?;
    let is_targeted = target.is_some();

    let response = session.client.send(ShowClusterStatus).await?;
    let cluster: ClusterStatus = session.unwrap_response(response)?;

    // The lost quorum is the answer, even if it keeps the master from telling more.
    let fleet = match fetch_fleet(target, session).await {
        Ok(fleet) => Some(fleet),
        Err(CliError::Client(error)) if !cluster.quorum && error.may_pass() => None,
        Err(error) => return Err(error),
    };

    let mut problems = cluster_problems(&cluster);
    problems.extend(fleet.iter().flat_map(fleet_problems));
    problems.sort_by_key(|problem| !problem.is_error);
    let ok = !problems.iter().any(|problem| problem.is_error);

    session.screen.show(&Status { ok, problems, cluster, fleet, is_targeted })?;
    Ok(u8::from(!ok))
}

async fn fetch_fleet(target: Option<Target>, session: &mut Session) -> Result<Fleet, CliError> {
    let query = target.clone().map(ObstacleQuery::of).unwrap_or_default();
    let obstacles = session.client.send(ListObstacles.query(&query)).await?.value;

    let query = target.map(MinionQuery::of).unwrap_or_default();
    let list: MinionList = session.client.send(ListMinions.query(&query)).await?.value;
    let cloned_minions = list.minions.iter().filter(|minion| minion.cloned.is_some()).count();
    let minions_without_storage =
        list.minions.iter().filter(|minion| minion.storage_error.is_some()).count();

    let keys = session.client.send(ListKeys).await?.value;
    let pending_keys = keys.iter().filter(|key| key.state == KeyState::Pending).count();
    let active = RolloutListQuery { active: true };
    let rollouts = session.client.send(ListRollouts.query(&active)).await?.value;
    Ok(Fleet {
        minions: list.counts,
        cloned_minions,
        minions_without_storage,
        pending_keys,
        rollouts,
        obstacles,
    })
}

/// Returns the problems of the masters, and those that the masters report.
fn cluster_problems(cluster: &ClusterStatus) -> Vec<Problem> {
    let error =
        |text: String, remedy: &str| Problem { text, remedy: remedy.into(), is_error: true };

    let mut problems = Vec::new();
    if !cluster.quorum {
        let text = "there is no quorum, so no job can start".to_owned();
        problems.push(error(text, "see runbook/quorum-lost.md in the documentation"));
    }
    for member in &cluster.members {
        let name = &member.name;
        if let Some(reason) = &member.quarantined {
            let text = format!("master {name} has found corrupt data: {reason}");
            problems.push(error(text, "run `saltern doctor`"));
        } else if !member.reachable {
            let text = format!("master {name} is unreachable");
            problems.push(error(text, "see runbook/master-died.md in the documentation"));
        }
    }

    for warning in &cluster.warnings {
        let subject = if warning.subject == "cluster" { "" } else { &warning.subject };
        let text = format!("{subject}: {}", warning.text).trim_start_matches(": ").to_owned();
        problems.push(Problem { text, remedy: warning.remedy.clone(), is_error: warning.is_error });
    }
    problems
}

/// Returns one problem for each condition of minions that needs an operator, and for pending keys.
fn fleet_problems(fleet: &Fleet) -> Vec<Problem> {
    let mut problems = Vec::new();
    for condition in TROUBLES.into_iter().chain([Condition::Undone, Condition::Drifted]) {
        let count = fleet.minions.of(condition);
        if count > 0 {
            problems.push(Problem {
                text: format!("{} {}", plural(count, "minion"), condition.label()),
                remedy: format!("run `saltern minion list --condition {}`", condition.as_str()),
                is_error: TROUBLES.contains(&condition),
            });
        }
    }

    for (count, trouble) in
        [(fleet.cloned_minions, "cloned"), (fleet.minions_without_storage, "unable to store jobs")]
    {
        if count > 0 {
            let text = format!("{} {trouble}", plural(count, "minion"));
            problems.push(Problem { text, remedy: "run `saltern doctor`".into(), is_error: true });
        }
    }

    if fleet.pending_keys > 0 {
        problems.push(Problem {
            text: format!("{} pending", plural(fleet.pending_keys, "key")),
            remedy: "run `saltern key list --state pending`".into(),
            is_error: false,
        });
    }
    problems
}

impl Status {
    /// Returns the subjects of the summary, each with one line about it.
    fn facts(&self) -> Vec<(&'static str, String)> {
        let mut facts = vec![("Masters", masters_text(&self.cluster))];
        let Some(fleet) = &self.fleet else { return facts };

        facts.push(("Minions", minions_text(fleet.minions)));
        facts.push(("Jobs", format!("{} open", self.cluster.jobs_open)));
        for rollout in &fleet.rollouts {
            let text = format!("{} {}: {}", rollout.id, rollout.status, rollout.counts_text());
            facts.push(("Rollout", text));
        }
        facts
    }

    /// Formats the status with at most `stops_max` lines about what stops changes.
    fn text_with(&self, stops_max: usize) -> String {
        let mut text = String::new();
        for (subject, fact) in self.facts() {
            text += &format!("{}  {}\n", paint(HEAD, &format!("{subject:7}")), sanitize(&fact));
        }

        if let Some(Fleet { obstacles, .. }) = &self.fleet {
            let lines = if self.is_targeted {
                explain_stops(obstacles)
            } else {
                summarise_stops(obstacles, stops_max)
            };
            text.extend(lines.iter().map(|line| sanitize(line) + "\n"));
        }

        text.push('\n');
        for Problem { text: problem, remedy, is_error } in &self.problems {
            let label = if *is_error { paint(BAD, "error") } else { paint(WARN, "warning") };
            text += &format!("{label}: {}\n", sanitize(&format!("{problem}; {remedy}")));
        }
        if self.problems.is_empty() {
            let is_stopped =
                self.fleet.as_ref().is_some_and(|Fleet { obstacles: report, .. }| {
                    !report.freezes.is_empty() || !report.obstacles.is_empty()
                });
            let verdict = if is_stopped {
                "Nothing else needs attention."
            } else {
                "Everything is all right."
            };
            text += &(paint(TEXT, verdict) + "\n");
        }
        text
    }
}

impl Printable for Status {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        self.text_with(usize::MAX)
    }

    fn short_text(&self) -> Option<String> {
        Some(self.text_with(STOPS_MAX)).filter(|short| *short != self.text())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["SUBJECT", "STATUS", "REMEDY"]);
        for (subject, fact) in self.facts() {
            table.row([subject.to_lowercase(), fact, String::new()]);
        }

        if let Some(Fleet { obstacles, .. }) = &self.fleet {
            for view in &obstacles.freezes {
                table.row(["freeze".to_owned(), view.to_string(), String::new()]);
            }
            for obstacle in &obstacles.obstacles {
                let status = format!("{}: {}", obstacle.minions_text(), obstacle.source);
                table.row([obstacle.kind.as_str().to_owned(), status, obstacle.remedy.clone()]);
            }
            for unchecked in obstacles.unchecked.iter().filter(|_| self.is_targeted) {
                table.note(sanitize(&unchecked.to_string()));
            }
        }

        for Problem { text, remedy, is_error } in &self.problems {
            let subject = if *is_error { "error" } else { "warning" };
            table.row([subject.to_owned(), text.clone(), remedy.clone()]);
        }
        table
    }
}

/// Describes the masters, as in `3 of 3 up, m1 leads, 1 more may fail`.
fn masters_text(cluster: &ClusterStatus) -> String {
    let up = cluster.members.iter().filter(|member| member.reachable).count();
    let count = format!("{up} of {} up", cluster.members.len());
    match (&cluster.leader, cluster.quorum, cluster.failure_tolerance) {
        (_, false, _) => format!("{count}, no quorum"),
        (None, true, _) => format!("{count}, electing a leader"),
        (Some(leader), true, 0) => format!("{count}, {leader} leads, none may fail"),
        (Some(leader), true, tolerance) => format!("{count}, {leader} leads, {tolerance} may fail"),
    }
}

/// Describes the minions, as in `800: 797 healthy, 3 failed`.
fn minions_text(counts: MinionCounts) -> String {
    let present = Condition::ALL.into_iter().filter(|condition| counts.of(*condition) > 0);
    let parts: Vec<String> = present
        .map(|condition| format!("{} {}", counts.of(condition), condition.label()))
        .collect();
    if parts.is_empty() {
        "none".to_owned()
    } else {
        format!("{}: {}", counts.all, parts.join(", "))
    }
}

/// Returns one line for each of the first `count_max` freezes and obstacles, below a heading.
fn summarise_stops(report: &ObstacleReport, count_max: usize) -> Vec<String> {
    let freezes = report.freezes.iter().map(|view| format!("  {view}"));
    let others =
        report.obstacles.iter().map(|one| format!("  {}: {}", one.minions_text(), one.source));
    let mut lines: Vec<String> = freezes.chain(others).collect();
    if lines.is_empty() {
        return lines;
    }

    if lines.len() > count_max {
        let left_out = lines.split_off(count_max).len();
        lines.push(format!("  … and {left_out} more"));
    }
    let heading = "Stopped (for the remedies, run: saltern status TARGET)";
    [vec![String::new(), heading.to_owned()], lines].concat()
}

/// Returns the lines that explain each freeze and obstacle, and what was not checked.
fn explain_stops(report: &ObstacleReport) -> Vec<String> {
    let mut lines = vec![String::new()];
    if report.freezes.is_empty() {
        lines.push("Nothing is frozen.".to_owned());
    }
    for freeze in &report.freezes {
        lines.push(freeze.to_string());
        lines.push(format!("    remedy: {}", freeze.remedy()));
    }

    if report.obstacles.is_empty() {
        lines.push(NO_OBSTACLE_FOUND.to_owned());
    }
    for obstacle in &report.obstacles {
        lines.push(format!("{}: {}", obstacle.minions_text(), obstacle.source));
        lines.push(format!("    blocks: {}", obstacle.blocks));
        lines.push(format!("    remedy: {}", obstacle.remedy));
    }

    lines.extend(report.unchecked.iter().map(ToString::to_string));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fleet(minions: MinionCounts) -> Fleet {
        let obstacles =
            ObstacleReport { freezes: Vec::new(), obstacles: Vec::new(), unchecked: Vec::new() };
        Fleet {
            minions,
            cloned_minions: 0,
            minions_without_storage: 0,
            pending_keys: 0,
            rollouts: Vec::new(),
            obstacles,
        }
    }

    #[test]
    fn only_failed_offline_and_full_minions_are_errors() {
        for condition in Condition::ALL {
            let mut counts = MinionCounts::default();
            counts.add(&[condition]);

            let is_error = fleet_problems(&fleet(counts)).iter().any(|problem| problem.is_error);

            let expected = ["failed", "offline", "low_disk"].contains(&condition.as_str());
            assert_eq!(is_error, expected, "{condition:?}");
        }
    }

    #[test]
    fn the_counts_name_only_conditions_that_a_minion_has() {
        let counts = MinionCounts { all: 800, healthy: 797, failed: 3, ..MinionCounts::default() };

        assert_eq!(minions_text(counts), "800: 797 healthy, 3 failed");
        assert_eq!(minions_text(MinionCounts::default()), "none");
    }
}
