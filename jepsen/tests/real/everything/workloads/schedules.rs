//! A schedule of the cluster, and one that each minion keeps itself. Each occurrence runs once, and
//! not before its due time (P14).
//!
//! A stock minion's own schedule is Salt's. It has no timetable and may lose results, so it only
//! has to report some runs, and none that did not happen.

use super::{Definitions, Workload};
use crate::everything::evidence::{Evidence, JobResult, assert_violation, read_results};
use crate::everything::fleet::{MINIONS, NATIVES, STOCK};
use crate::everything::operator::{END_TIMEOUT, Operator, Outcome, TTL_SECONDS, now_ms};
use anyhow::ensure;
use async_trait::async_trait;
use saltern_api_types::endpoints::PauseAutomation;
use saltern_history::occurrences::{
    CLOCK_ERROR_MS, DueTimes, Fact, Ledger, Occurrence, Skipping, Timetable,
};
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The name of the cluster's schedule, which is also the token of its runs.
pub const OF_CLUSTER: &str = "cluster_schedule";

/// The name of each minion's own schedule, which is also the token of its runs.
pub const OF_MINION: &str = "minion_schedule";

/// The interval of both schedules, in seconds.
pub const INTERVAL_SECONDS: u64 = 6;

/// A value of `maxrunning` that no schedule reaches.
const UNLIMITED: u32 = 1_000;

/// The workload with a schedule of the cluster that targets all minions.
#[derive(Default)]
pub struct ClusterSchedule {
    active: Period,
}

/// The workload with a schedule on each minion.
#[derive(Default)]
pub struct MinionSchedule {
    active: Period,
}

/// The period in which a schedule was certainly active, in Unix milliseconds.
#[derive(Default)]
struct Period {
    from_ms: u64,
    until_ms: u64,
}

#[async_trait(?Send)]
impl Workload for ClusterSchedule {
    fn name(&self) -> &'static str {
        OF_CLUSTER
    }

    fn define(&self, definitions: &mut Definitions) {
        let schedule = json!({
            "function": "cmd.run", "args": [format!("{} {OF_CLUSTER} 1", definitions.mark)],
            "tgt": MINIONS, "tgt_type": "list", "timeout": TTL_SECONDS,
            "seconds": INTERVAL_SECONDS, "missed": "all", "maxrunning": UNLIMITED,
        });
        definitions.add_schedule(OF_CLUSTER, schedule);
    }

    async fn begin(&mut self, _operator: &mut Operator) -> anyhow::Result<()> {
        self.active.from_ms = now_ms() + CLOCK_ERROR_MS;
        Ok(())
    }

    async fn end(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        self.active.until_ms = catch_up(operator, OF_CLUSTER, &MINIONS).await?;

        let outcome = operator.insist(PauseAutomation { id: OF_CLUSTER.into() }.into()).await;
        ensure!(matches!(outcome, Outcome::Acknowledged(_)), "the pause is {outcome:?}");
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let check = |minion| check_timetable(evidence, OF_CLUSTER, minion, &self.active);
        MINIONS.into_iter().flat_map(check).collect()
    }
}

#[async_trait(?Send)]
impl Workload for MinionSchedule {
    fn name(&self) -> &'static str {
        OF_MINION
    }

    async fn begin(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        let mut schedule = json!({
            "function": "cmd.run", "job_args": [format!("{} {OF_MINION} 1", operator.mark)],
            "seconds": INTERVAL_SECONDS, "maxrunning": UNLIMITED,
        });
        change_schedule(operator, &[STOCK], "schedule.add", &schedule).await?;

        schedule["missed"] = "all".into();
        change_schedule(operator, &NATIVES, "schedule.add", &schedule).await?;
        self.active.from_ms = now_ms() + CLOCK_ERROR_MS;
        Ok(())
    }

    async fn end(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        self.active.until_ms = catch_up(operator, OF_MINION, &NATIVES).await?;

        // A stock minion may lose any job until it has recovered from the last fault.
        Wait::here()
            .within(END_TIMEOUT)
            .until_ok(async || change_schedule(operator, &[STOCK], "test.echo", &json!({})).await)
            .await?;
        change_schedule(operator, &MINIONS, "schedule.delete", &json!({})).await
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let check = |minion| check_timetable(evidence, OF_MINION, minion, &self.active);
        NATIVES.into_iter().flat_map(check).chain(check_stock_reports(evidence)).collect()
    }
}

/// Calls `function` with the name of the minions' schedule and with `keywords`. Fails unless it
/// succeeds on all `minions`.
async fn change_schedule(
    operator: &mut Operator,
    minions: &[&str],
    function: &str,
    keywords: &Value,
) -> anyhow::Result<()> {
    operator.run_to_success(minions, function, OF_MINION, keywords).await
}

/// Returns the current time in Unix milliseconds, once `schedule` has got past it on all `minions`.
async fn catch_up(operator: &Operator, schedule: &str, minions: &[&str]) -> anyhow::Result<u64> {
    let until_ms = now_ms();
    Wait::here()
        .within(END_TIMEOUT)
        .until_ok(async || {
            tokio::time::sleep(Duration::from_secs(INTERVAL_SECONDS)).await;
            let results = read_results(&operator.context).await?;
            for minion in minions {
                let latest_ms =
                    occurrences(&results, schedule, minion).map(|(due_ms, _)| due_ms).max();
                ensure!(
                    latest_ms >= Some(until_ms),
                    "{minion} is at {latest_ms:?}, not {until_ms}"
                );
            }
            Ok(until_ms)
        })
        .await
}

/// Returns the results of `schedule` on `minion`, each with its due time.
fn occurrences<'a>(
    results: &'a [JobResult],
    schedule: &'a str,
    minion: &'a str,
) -> impl Iterator<Item = (u64, &'a JobResult)> {
    results.iter().filter_map(move |result| {
        let (name, due_ms) = result.due.as_ref()?;
        (name == schedule && result.minion == minion).then_some((*due_ms, result))
    })
}

/// Checks that `minion` has run `schedule` once for each due time in the period `active`.
fn check_timetable(
    evidence: &Evidence,
    schedule: &str,
    minion: &str,
    active: &Period,
) -> Vec<String> {
    let mut facts = vec![Fact::Expected(Timetable {
        schedule: schedule.into(),
        minion: minion.into(),
        due: DueTimes::Every(INTERVAL_SECONDS * 1_000),
        active_ms: active.from_ms..=active.until_ms,
        skipping: Skipping::Never,
    })];
    let mut runs = evidence.runs_of(schedule);
    runs.retain(|run| run.minion == minion);

    // Each job claims the run whose id it has returned.
    let mut violations = Vec::new();
    let mut due_times = BTreeSet::new();
    let mut cut_short = 0;
    for (due_ms, result) in occurrences(&evidence.results, schedule, minion) {
        let occurrence = Occurrence::new(schedule, minion, due_ms);
        if !due_times.insert(due_ms) {
            violations.push(format!("{occurrence} has two jobs"));
        }

        let id = result.output.as_ref().and_then(Value::as_str);
        if let Some(position) = runs.iter().position(|run| Some(run.id.as_str()) == id) {
            facts.push(Fact::Started { occurrence, clock_ms: runs.remove(position).started_ms });
        } else if evidence.is_cut_short(result) {
            facts.push(Fact::CutShort(occurrence));
            cut_short += 1;
        }
    }

    // A job that was cut short has returned no id, and explains one further run.
    if runs.len() > cut_short {
        violations.push(format!("{cut_short} jobs were cut short, but these have none: {runs:?}"));
    }
    violations.extend(Ledger::of(&facts).breaches().iter().map(ToString::to_string));
    violations
}

/// Checks that the stock minion has reported runs of its own schedule, and only true ones.
fn check_stock_reports(evidence: &Evidence) -> Vec<String> {
    let runs = evidence.runs_of(OF_MINION);
    let is_report = |result: &&JobResult| {
        result.minion == STOCK && result.call.starts_with("cmd.") && result.call.contains(OF_MINION)
    };
    let reports: Vec<&JobResult> = evidence.results.iter().filter(is_report).collect();
    if reports.is_empty() {
        return vec![format!("{STOCK} has reported no run")];
    }

    let mut violations = Vec::new();
    for report in reports.into_iter().filter(|report| report.state == Progress::Returned) {
        let id = report.output.as_ref().and_then(Value::as_str);
        if !runs.iter().any(|run| run.minion == STOCK && Some(run.id.as_str()) == id) {
            violations.push(format!("no run belongs to {report:?}"));
        }
    }
    violations
}

#[test]
fn lost_and_doubled_occurrences_are_found() {
    let interval_ms = INTERVAL_SECONDS * 1_000;
    let active = Period { from_ms: interval_ms, until_ms: 2 * interval_ms };

    // Each entry of `jobs` is a due time in intervals, and the number of the run that it returns.
    let check = |runs: usize, jobs: &[(u64, usize)]| {
        let mut evidence = Evidence::made_up(&["start minion-1 a"].repeat(runs));
        evidence.runs.iter_mut().for_each(|run| run.started_ms = 2 * interval_ms);
        evidence.results.extend(jobs.iter().map(|(due, run)| JobResult {
            output: Some(json!(format!("run-{run}"))),
            due: Some(("a".into(), due * interval_ms)),
            ..JobResult::made_up("minion-1", "cmd.run", Progress::Returned)
        }));
        check_timetable(&evidence, "a", "minion-1", &active)
    };

    assert!(check(2, &[(1, 0), (2, 1)]).is_empty());
    assert_violation(&check(1, &[(1, 0)]), "lost");
    assert_violation(&check(1, &[(1, 0), (2, 1)]), "lost");
    assert_violation(&check(3, &[(1, 0), (2, 1)]), "these have none");
    assert_violation(&check(2, &[(1, 0), (2, 1), (2, 1)]), "two jobs");
    assert_violation(&check(3, &[(1, 0), (2, 1), (3, 2)]), "early");
}

#[test]
fn missing_and_invented_reports_of_the_stock_minion_are_found() {
    let mut evidence = Evidence::made_up(&["start stock-1 minion_schedule"]);
    assert_violation(&check_stock_reports(&evidence), "no run");

    for id in ["run-0", "run-7"] {
        let report = JobResult::made_up(STOCK, "cmd.run minion_schedule", Progress::Returned);
        evidence.results.push(JobResult { output: Some(json!(id)), ..report });
    }
    assert_violation(&check_stock_reports(&evidence), "run-7");
}
