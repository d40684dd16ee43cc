//! Tests of the decisions about the plans of stock minions. Those of the calls are in `translate`.

use super::StockPlan;
use super::admission::{SincePlan, decide, decide_rollback, may_differ};
use super::results::*;
use crate::outcomes::outcome;
use saltern_wire::fetch::Revisions;
use saltern_wire::health_check::{HEALTH_TAG, UNCHECKED_KEY};
use saltern_wire::job::Outcome;
use saltern_wire::plan::{FAULTY_KEY, PlanId, RUN_WARNINGS_KEY};
use saltern_wire::state_run::{StateStatus, outline, was_not_attempted};
use serde_json::json;
use std::collections::BTreeSet;

const MOTD: &str = "file_|-motd_|-/etc/motd_|-managed";

/// Returns a run of one state.
fn run(result: Option<bool>, has_changes: bool) -> Outcome {
    let changes = if has_changes { json!({"mode": "0600"}) } else { json!({}) };
    outcome(json!({MOTD: {"result": result, "changes": changes}}), result != Some(false))
}

fn plan_id() -> PlanId {
    "20260102030405060700".parse().unwrap()
}

#[test]
fn every_change_but_a_command_counts_as_drift() {
    let mut value = json!({
        "file_|-a_|-a_|-managed": {"result": null, "changes": {}},
        "file_|-b_|-b_|-directory": {"result": true, "changes": {"b": "new"}},
        "cmd_|-c_|-c_|-run": {"result": null, "changes": {}},
        "pkg_|-d_|-d_|-installed": {"result": true, "changes": {}},
        MOTD: {"result": false, "changes": {}},
    });

    classify(&mut value);

    let states = outline(&value).unwrap();
    let drifted: Vec<bool> = states.iter().map(|state| state.is_drift).collect();
    assert_eq!(drifted, [true, true, false, false, false]);
    assert!(states[..3].iter().all(|state| state.status == StateStatus::WouldChange));
    assert_eq!(value[MOTD][FAULTY_KEY], true);
}

#[test]
fn only_a_plan_that_a_stock_minion_has_made_is_found() {
    let mut planned = run(None, true);
    assert!(StockPlan::of(planned.clone()).is_none());

    mark_as_stock(&mut planned.value, &["a.test.yaml".into()]);

    assert_eq!(StockPlan::of(planned).unwrap().checks, ["a.test.yaml"]);
}

#[test]
fn a_run_is_sent_only_if_its_plan_has_changes() {
    let success = |planned| Some(decide(plan_id(), planned, SincePlan::default())?.success);

    assert_eq!(success(run(None, true)), None);
    assert_eq!(success(run(Some(true), false)), Some(true));
    assert_eq!(success(run(Some(false), false)), Some(false));
}

#[test]
fn a_plan_without_states_succeeds_and_can_be_applied() {
    let mut planned = outcome(json!({}), false);

    accept_empty_run(&mut planned);
    mark_as_stock(&mut planned.value, &[]);

    let plan = StockPlan::of(planned).unwrap();
    let answer = decide(plan_id(), plan.outcome, SincePlan::default()).unwrap();
    assert!(answer.success && answer.retcode == 0, "{answer:?}");
}

#[test]
fn a_plan_is_applied_once_and_only_at_its_revisions() {
    let jid = plan_id().jid;
    let applied_by = Some((jid, true));
    for (since, success) in [
        (SincePlan { applied_by, is_replaced: true, ..SincePlan::default() }, false),
        (SincePlan { applied_by: Some((jid, true)), ..SincePlan::default() }, true),
        (SincePlan { applied_by: Some((jid, false)), ..SincePlan::default() }, false),
        (SincePlan { lost_environment: Some("files/dev".into()), ..SincePlan::default() }, false),
        (SincePlan { is_overtaken: true, ..SincePlan::default() }, false),
    ] {
        let answer = decide(plan_id(), run(None, true), since).unwrap();
        assert!(was_not_attempted(&answer) && answer.success == success, "{answer:?}");
    }
}

#[test]
fn a_run_that_names_no_revisions_may_have_replaced_the_plan() {
    let planned = Revisions::default();

    assert!(may_differ(None, Some(&planned)));
    assert!(!may_differ(Some(&planned), Some(&planned)));
}

#[test]
fn a_rollback_is_sent_only_to_a_host_that_the_plan_has_changed_last() {
    let changing = run(None, true);
    let quiet = run(Some(true), false);
    for (planned, was_refused, has_later_fix, success) in [
        (Some(&changing), false, false, None),
        (None, false, false, None),
        (Some(&changing), true, false, Some(false)),
        (Some(&changing), false, true, Some(false)),
        (Some(&quiet), false, false, Some(true)),
    ] {
        let answer = decide_rollback(planned, None, was_refused, has_later_fix);
        assert_eq!(answer.map(|answer| answer.success), success);
    }
}

#[test]
fn a_rollback_that_is_not_needed_names_the_sls_of_its_step() {
    let mut quiet = run(Some(true), false);
    quiet.value[MOTD]["__sls__"] = "app".into();

    for (listed, has_later_fix, is_named) in [
        (None, false, true),
        (Some("app"), false, true),
        (Some("db"), false, false),
        (None, true, false),
    ] {
        let listed = listed.map(|name| BTreeSet::from([name.to_owned()]));
        let answer = decide_rollback(Some(&quiet), listed.as_ref(), false, has_later_fix).unwrap();

        assert!(answer.success, "{answer:?}");
        assert_eq!(answer.value[MOTD]["__sls__"] == "app", is_named, "{answer:?}");
    }
}

#[test]
fn a_predicted_change_does_not_count_as_applied() {
    for result in [None, Some(true)] {
        let mut applied = run(result, true);
        fail_predictions(&mut applied);
        assert_eq!(applied.success, result.is_some());
    }
}

#[test]
fn a_change_that_the_plan_did_not_show_is_named() {
    let warnings = |planned: Outcome| {
        let mut value = run(Some(true), true).value;
        warn_of_unplanned(&mut value, &planned.value);
        value[MOTD][RUN_WARNINGS_KEY].take()
    };

    assert!(warnings(run(None, true)).is_null());
    assert!(warnings(run(Some(true), false)).to_string().contains("not in the plan: motd"));
}

#[test]
fn a_check_that_was_not_run_has_not_passed() {
    for checks in [Vec::new(), vec!["a.test.yaml".to_owned()]] {
        let mut applied = run(Some(true), true);
        add_health(&mut applied, &checks);
        assert_eq!(applied.success, checks.is_empty());
        assert_eq!(applied.value[HEALTH_TAG][UNCHECKED_KEY], true);
    }
}

#[test]
fn the_checks_of_a_formula_belong_to_the_states_of_its_parts() {
    let used = ["nginx.service".to_owned()].into();
    let reached =
        ["nginx", "nginx.service", "ngin", "nginx.clean"].map(|sls| is_reached(sls, &used));

    assert_eq!(reached, [true, true, false, false]);
}
