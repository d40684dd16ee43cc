//! Reports automations that do not keep up, scheduled jobs that have failed, and returners that are
//! not defined, without any I/O. The masters themselves report paused and failing automations, as
//! warnings in the cluster's status.

use super::Finding;
use saltern_api_types::reactor::{AutomationView, is_failing};
use saltern_api_types::stall::STALL_CHECK;
use saltern_api_types::{ClusterWarning, JobSummary};
use saltern_wire::LogicalTime;
use std::collections::BTreeMap;

/// The maximum number of undefined returners that get a warning. Minions choose their names.
const UNDEFINED_MAX: usize = 5;

/// Returns whether the cluster's `warnings` call the automation stalled, which explains its lag.
pub fn is_stalled(view: &AutomationView, warnings: &[ClusterWarning]) -> bool {
    warnings.iter().any(|warning| warning.check == STALL_CHECK && warning.subject == view.id().0)
}

/// Returns an error if the automation is a returner whose destination does not take its records.
///
/// The text lacks the destination's message, because it is also written to the debug bundle.
pub fn judge_destination(view: &AutomationView) -> Option<Finding> {
    let is_stopped = view.automation.paused.is_some() || view.status.is_frozen;
    let since = view.status.returner.as_ref()?.failing_since.filter(|_| !is_stopped)?;
    let name = &view.id().0;
    let text = format!(
        "the returner cannot write to its destination, which has been down or has refused it since \
         {}",
        since.to_the_second()
    );
    let remedy = format!(
        "see the destination's error with `saltern automation show {name}`; the records wait, and \
         are lost if their events expire; see runbook/returner.md in the documentation"
    );
    Some(Finding::error("returners", name, text, remedy))
}

/// Returns a finding if the automation has left an event or an occurrence unhandled for too long,
/// or if it is a schedule that waits for the clock to catch up.
pub fn judge_lag(view: &AutomationView) -> Option<Finding> {
    let name = &view.id().0;
    if view.status.schedule.as_ref().is_some_and(|schedule| schedule.is_ahead) {
        let text = format!(
            "the schedule is ahead of the masters' clocks, which were set back; its next run is {}",
            view.next_run_text()
        );
        let remedy = "if the clocks are right now, run `saltern automation reset`";
        return Some(Finding::error("schedules", name, text, remedy));
    }

    let (check, remedy) = if view.schedule().is_some() {
        ("schedules", "its run is overdue; see runbook/schedule.md in the documentation")
    } else if view.returner().is_some() {
        let remedy = "its records are lost if their events expire; see runbook/returner.md in the \
                      documentation";
        ("returners", remedy)
    } else {
        let remedy = "its reactions are late, and are lost if their events expire; see \
                      runbook/reactor.md in the documentation";
        ("reactor", remedy)
    };

    let noun = view.automation.definition.noun();
    let reason = view.status.waiting_for.as_deref().unwrap_or("this master knows no reason");
    let text = format!("the {noun} is behind by {}: {reason}", view.lag_text());
    view.is_behind().then(|| Finding::warning(check, name, text, remedy))
}

/// Returns a warning if the last job of a schedule has failed on some minions, and the masters
/// no longer report that failure at the time `now`.
pub fn judge_last_job(view: &AutomationView, now: LogicalTime) -> Option<Finding> {
    if is_failing(&view.automation, now) {
        return None;
    }

    let jid = view.status.schedule.as_ref()?.last_job()?;
    let text = format!("the schedule's last {}", view.job_failure_text()?);
    let remedy = format!("see the reason with `saltern job show {jid}`");
    Some(Finding::warning("schedules", &view.id().0, text, remedy))
}

/// Returns a warning for each returner that one of `jobs` names, and that is not among `views`.
pub fn judge_returners(jobs: &[JobSummary], views: &[AutomationView]) -> Vec<Finding> {
    let is_defined =
        |name: &str| views.iter().any(|view| view.returner().is_some() && view.id().0 == name);

    let mut undefined = BTreeMap::new();
    for job in jobs {
        for name in job.returners.iter().filter(|name| !is_defined(name)) {
            undefined.entry(name.as_str()).or_insert(job);
        }
    }

    let warn = |(name, job): (&str, &JobSummary)| {
        let text = format!(
            "the returner is not defined, so it has not got job {} of {}",
            job.jid, job.target.expression
        );
        let remedy = "correct the name on the minion, or define the returner with `saltern \
                      automation push`";
        Finding::warning("returners", name, text, remedy)
    };
    undefined.into_iter().take(UNDEFINED_MAX).map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::reactor::BEHIND_MS;
    use serde_json::{Value, json};

    #[test]
    fn only_a_rule_that_is_a_minute_behind_gets_a_warning() {
        let judge = |lag_ms: u64| {
            let definition = json!({"id": "a", "kind": "presence", "grant": {"role": "viewer"}});
            let view = json!({
                "automation": {
                    "definition": definition, "version": 1, "began": "1.0", "cursor": "1.0",
                    "counts": {"acted": 0, "failed": 0, "skipped": {}},
                },
                "status": {"lag_events": 3, "lag_ms": lag_ms},
            });
            judge_lag(&serde_json::from_value(view).expect("a view"))
        };

        assert_eq!(judge(BEHIND_MS - 1), None);
        let finding = judge(BEHIND_MS).expect("a warning");
        assert!(finding.text.starts_with("the rule is behind by 3 events"), "{finding:?}");
        assert!(finding.remedy.is_some_and(|remedy| remedy.contains("its reactions are late")));
    }

    /// Judges the only automation in `config`, which has this `status`.
    fn judge_defined(config: &Value, status: &Value) -> Option<Finding> {
        let definitions = saltern_model::automation::parse(config).expect("a definition");
        let view = json!({
            "automation": {
                "definition": definitions[0], "version": 1, "began": "1.0", "cursor": "1.0",
                "counts": {"acted": 0, "failed": 0, "skipped": {}},
            },
            "status": status,
        });
        judge_lag(&serde_json::from_value(view).expect("a view"))
    }

    #[test]
    fn a_schedule_is_reported_if_it_is_late_or_ahead_of_the_clock() {
        let config = json!({"schedule": {"a": {"function": "test.arg", "days": 1}}});
        let judge = |late_ms: u64, is_ahead: bool| {
            let schedule = json!({"late_ms": late_ms, "has_ended": false, "is_ahead": is_ahead});
            judge_defined(&config, &json!({"lag_events": 0, "lag_ms": 0, "schedule": schedule}))
        };

        assert_eq!(judge(BEHIND_MS - 1, false), None);
        let late = format!("{:?}", judge(BEHIND_MS, false));
        assert!(late.contains("the schedule is behind by 60 s"), "{late}");
        assert!(late.contains("its run is overdue; see runbook/schedule.md"), "{late}");
        let ahead = format!("{:?}", judge(0, true));
        assert!(ahead.contains("the schedule is ahead of the masters' clocks"), "{ahead}");
        assert!(ahead.contains("if the clocks are right now, run"), "{ahead}");
    }

    #[test]
    fn a_returner_that_is_behind_points_to_its_own_runbook() {
        let status = json!({"lag_events": 3, "lag_ms": BEHIND_MS});
        let finding = format!("{:?}", judge_defined(&json!({"event_return": "pgjsonb"}), &status));
        assert!(finding.contains("its records are lost if their events expire"), "{finding}");
    }

    #[test]
    fn a_destination_that_fails_is_an_error_before_the_returner_is_behind() {
        let config = json!({"event_return": "pgjsonb"});
        let definitions = saltern_model::automation::parse(&config).expect("a definition");
        let judge = |failing_since: Value| {
            let returner = json!({"written": 0, "stubs": 0, "failing_since": failing_since});
            let view = json!({
                "automation": {
                    "definition": definitions[0], "version": 1, "began": "1.0", "cursor": "1.0",
                    "counts": {"acted": 0, "failed": 0, "skipped": {}},
                },
                "status": {"lag_events": 1, "lag_ms": 5, "returner": returner},
            });
            judge_destination(&serde_json::from_value(view).expect("a view"))
        };

        assert_eq!(judge(Value::Null), None);
        let finding = judge(json!(0)).expect("an error");
        assert!(finding.text.contains("cannot write to its destination"), "{finding:?}");
    }
}
