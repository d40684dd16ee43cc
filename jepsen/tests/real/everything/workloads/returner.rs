//! The returner, which copies the work of all other workloads to PostgreSQL. Each return has one
//! row, and so has each run that finished on a host (P4, P14).

use super::{Definitions, Workload, schedules};
use crate::everything::evidence::{Evidence, JobResult, Row, assert_violation};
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

/// Checks that the id of each finished run is in one row, unless its job was cut short.
fn check_runs(evidence: &Evidence) -> Vec<String> {
    let id_pattern = Regex::new("run-[0-9]+").expect("the pattern is valid");
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for row in &evidence.rows {
        for id in id_pattern.find_iter(&row.output) {
            *counts.entry((id.as_str(), row.minion.as_str())).or_default() += 1;
        }
    }

    let mut violations = Vec::new();
    for run in evidence.runs.iter().filter(|run| run.end.is_some()) {
        // Salt may drop or repeat the results of its own schedules.
        if run.minion == STOCK && run.token == schedules::OF_MINION {
            continue;
        }

        let rows = counts.get(&(run.id.as_str(), run.minion.as_str())).copied().unwrap_or_default();
        if rows > 1 || (rows == 0 && !may_be_cut_short(evidence, run)) {
            violations.push(format!("{rows} rows have the output of {run:?}"));
        }
    }
    violations
}

/// Returns whether `run` may belong to a job that was cut short. A state run's call has no token.
fn may_be_cut_short(evidence: &Evidence, run: &Run) -> bool {
    evidence.results.iter().any(|result| {
        result.minion == run.minion
            && (result.call.contains(&run.token) || result.call.starts_with("state."))
            && evidence.is_cut_short(result)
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
