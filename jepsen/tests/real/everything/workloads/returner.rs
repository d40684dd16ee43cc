//! The returner, which copies the work of all other workloads to PostgreSQL. Each return has one
//! row, and so has each run that finished on a host (P4, P14).

use super::{Definitions, Workload, schedules};
use crate::everything::evidence::{Crash, Evidence, JobResult, Row, assert_violation};
use crate::everything::fleet::{Kind, STOCK};
use crate::everything::hosts::Run;
use regex::Regex;
use saltern_wire::job::Progress;
use serde_json::json;
use std::collections::BTreeMap;

/// The workload that defines the returner.
pub struct Returner;

impl Workload for Returner {
    fn name(&self) -> &'static str {
        "returner"
    }

    /// Returns no kind, because the runs of the other workloads already give rows for each.
    fn kinds(&self) -> &'static [Kind] {
        &[]
    }

    fn define(&self, definitions: &mut Definitions) {
        let automation = &mut definitions.automation;
        automation.insert("event_return".into(), "pgjsonb".into());
        automation.insert("master_job_cache".into(), "pgjsonb".into());
        automation.insert("returner.pgjsonb".into(), definitions.database.clone());
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        [check_returns(evidence), check_runs(evidence)].concat()
    }
}

/// Checks that each return has one row in each table, and that `salt_returns` has no other row.
fn check_returns(evidence: &Evidence) -> Vec<String> {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for row in &evidence.rows {
        *counts.entry((row.jid.as_str(), row.minion.as_str())).or_default() += 1;
    }

    let mut violations = Vec::new();
    for result in evidence.results.iter().filter(|result| result.output.is_some()) {
        let JobResult { jid, minion, call, .. } = result;
        let rows = counts.remove(&(jid.as_str(), minion.as_str())).unwrap_or_default();
        let tag = format!("salt/job/{jid}/ret/{minion}");
        let events = evidence.events.get(&tag).copied().unwrap_or_default();
        let has_job = evidence.jids.contains(jid);
        if rows != 1 || events != 1 || !has_job {
            violations.push(format!(
                "{tag} has {rows} rows and {events} events (in jids: {has_job}): {call}"
            ));
        }
    }

    let strays = counts.keys().map(|(jid, minion)| format!("{jid} has no return from {minion}"));
    violations.extend(strays);
    violations
}

/// Checks that each run has its id in one row, which is that of its own job, unless that job may
/// have died. A job that has begun must therefore survive the death of the agent.
fn check_runs(evidence: &Evidence) -> Vec<String> {
    let id_pattern = Regex::new("run-[0-9]+").expect("the pattern is valid");
    let mut jids: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for row in &evidence.rows {
        for id in id_pattern.find_iter(&row.output) {
            jids.entry((id.as_str(), row.minion.as_str())).or_default().push(row.jid.as_str());
        }
    }

    let mut violations = Vec::new();
    for run in &evidence.runs {
        // Salt may drop or repeat the results of its own schedules, and loses killed jobs.
        if run.minion == STOCK && (run.token == schedules::OF_MINION || run.end.is_none()) {
            continue;
        }

        let jids = jids.get(&(run.id.as_str(), run.minion.as_str())).cloned().unwrap_or_default();
        let rows = jids.len();
        if rows > 1 || (rows == 0 && !may_have_died(evidence, run)) {
            violations.push(format!("{rows} rows have the output of {run:?}"));
        }

        for result in jids.into_iter().filter_map(|jid| evidence.result(jid, &run.minion)) {
            if !may_belong_to(run, result) {
                violations.push(format!("{run:?} was returned for another job: {result:?}"));
            } else if result.state == Progress::Interrupted && !evidence.may_have_died(result) {
                violations.push(format!("the job of {run:?} has not survived: {result:?}"));
            }
        }
    }
    violations
}

/// Returns whether `run` may belong to the job of `result`. A state run's call has no token.
fn may_belong_to(run: &Run, result: &JobResult) -> bool {
    let is_its_schedule = result.due.as_ref().is_some_and(|(name, _)| *name == run.token);
    result.minion == run.minion
        && (result.call.contains(&run.token)
            || is_its_schedule
            || result.call.starts_with("state."))
}

/// Returns whether `run` may belong to a job that was allowed to die.
fn may_have_died(evidence: &Evidence, run: &Run) -> bool {
    evidence.results.iter().any(|result| {
        may_belong_to(run, result)
            && evidence.may_have_died(result)
            && evidence.open_ms(result).contains(&run.started_ms)
    })
}

#[test]
fn missing_doubled_and_stray_rows_are_found() {
    let with_rows = |count: usize| {
        let mut evidence = Evidence::made_up(&["start stock-1 a", "end stock-1 a"]);
        let result = JobResult::made_up(STOCK, "cmd.run a", Progress::Returned);
        evidence.results.push(JobResult { output: Some(json!("run-0")), ..result });
        evidence.events.insert("salt/job/1/ret/stock-1".into(), 1);
        evidence.jids.insert("1".into());

        let output = "\"run-0\"".into();
        let row = Row { jid: "1".into(), minion: STOCK.into(), returned_ms: 0, output };
        Evidence { rows: vec![row; count], ..evidence }
    };

    assert!(Returner.check(&with_rows(1)).is_empty());
    for count in [0, 2] {
        assert_violation(&check_returns(&with_rows(count)), &format!("has {count} rows"));
        assert_violation(&check_runs(&with_rows(count)), &format!("{count} rows have"));
    }

    let without_return = Evidence { results: Vec::new(), ..with_rows(1) };
    assert_violation(&check_returns(&without_return), "no return");
    let without_event = Evidence { events: BTreeMap::new(), ..with_rows(1) };
    assert_violation(&check_returns(&without_event), "0 events");
}

#[test]
fn the_output_of_another_job_is_found() {
    let check = |call: &str| {
        let mut evidence = Evidence::made_up(&["start minion-1 jobs-1", "end minion-1 jobs-1"]);
        evidence.results.push(JobResult::made_up("minion-1", call, Progress::Returned));

        let output = "\"run-0\"".into();
        evidence.rows.push(Row {
            jid: "1".into(),
            minion: "minion-1".into(),
            returned_ms: 0,
            output,
        });
        check_runs(&evidence)
    };

    assert!(check("cmd.run jobs-1").is_empty() && check("state.apply").is_empty());
    assert_violation(&check("cmd.run jobs-2"), "another job");
}

#[test]
fn a_job_that_has_begun_must_survive_its_agent() {
    let check = |with_jobs: bool| {
        let mut evidence = Evidence::made_up(&["start minion-1 a"]);
        evidence.results.push(JobResult::made_up("minion-1", "cmd.run a", Progress::Interrupted));
        evidence.crashes.push(Crash { minion: "minion-1", with_jobs, during_ms: 0..=0 });
        check_runs(&evidence)
    };

    assert!(check(true).is_empty());
    assert_violation(&check(false), "0 rows have");
}
