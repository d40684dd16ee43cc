//! Reports orchestrations whose failure may have gone unnoticed, without any I/O. The masters
//! themselves report paused and stalled orchestrations, as warnings in the cluster's status.

use super::Finding;
use saltern_model::automation::orchestration::{OrchestrationStatus, OrchestrationSummary};
use saltern_wire::LogicalTime;
use saltern_wire::runner::catalog::opens_job;
use saltern_wire::time::human;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time after its end for which a failed orchestration is reported. It spans a night.
const REPORTED_FOR: Duration = Duration::from_secs(12 * 3600);

/// The maximum number of orchestrations that get a warning.
const WARNINGS_MAX: usize = 5;

/// Returns a warning for each SLS whose latest orchestration has recently failed or been stopped.
/// `newest` is sorted newest first. Dry runs, children and single commands such as `salt.execute`
/// do not count, and neither does an orchestration without steps that an operator has started.
pub fn judge(newest: &[OrchestrationSummary], now: LogicalTime) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for summary in newest.iter().filter(|summary| !summary.test && summary.parent.is_none()) {
        if opens_job(&summary.function) {
            continue;
        }

        let is_latest = seen.insert(&summary.name);
        let has_failed =
            matches!(summary.status, OrchestrationStatus::Failed | OrchestrationStatus::Stopped);
        let age = now.since(summary.ended.unwrap_or(now));

        // An operator who mistypes a name sees the error at once, and never starts that name again.
        let is_mistake = summary.total_steps == 0 && summary.cause.is_none();
        if !is_latest || !has_failed || is_mistake || age > REPORTED_FOR {
            continue;
        }

        // The text has no name and no reason, because it is also written to the debug bundle.
        let jid = summary.jid;
        let text = format!(
            "the orchestration, started by {}, {} {} ago",
            summary.starter_text(),
            summary.status.as_str(),
            human(age)
        );
        let remedy = format!("see the reason with `saltern orchestration show {jid}`");
        let finding = Finding::warning("orchestrations", &jid.to_string(), text, remedy);
        let starter = summary.cause.as_ref().map(|cause| cause.rule.to_string());
        findings.push(Finding { starter, ..finding });
    }

    findings.truncate(WARNINGS_MAX);
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ended(name: &str, status: &str) -> OrchestrationSummary {
        let summary = json!({
            "jid": "20261123000630290107", "function": "state.orchestrate", "name": name,
            "user": "alice", "status": status, "started": 0, "updated": 0, "ended": 0,
            "total_steps": 1, "finished_steps": 1, "failed_steps": 0,
        });
        serde_json::from_value(summary).expect("a summary")
    }

    #[test]
    fn a_failure_is_reported_until_the_same_sls_runs_again_or_half_a_day_passes() {
        let typo = OrchestrationSummary { total_steps: 0, ..ended("c", "failed") };
        let newest = [ended("a", "succeeded"), ended("a", "failed"), ended("b", "stopped"), typo];
        let now = LogicalTime::ZERO.plus(REPORTED_FOR);

        let texts: Vec<String> = judge(&newest, now).into_iter().map(|found| found.text).collect();

        assert_eq!(texts, ["the orchestration, started by alice, stopped 12 h ago"]);
        assert!(judge(&newest, now.plus(Duration::from_secs(1))).is_empty());
    }

    #[test]
    fn a_failed_command_is_not_a_failed_orchestration() {
        for function in ["salt.execute", "salt.cmd", "mine.update", "survey.hash"] {
            let function = function.to_owned();
            let command = OrchestrationSummary { function, ..ended("(cmd.run)", "failed") };

            assert!(judge(&[command], LogicalTime::ZERO).is_empty());
        }
    }

    #[test]
    fn a_failure_names_the_rule_that_started_the_orchestration() {
        let cause = json!({"rule": "deploy", "event": "1.0", "tag": "shop/release"});
        let cause = Some(serde_json::from_value(cause).expect("a cause"));
        let newest = [OrchestrationSummary { cause, ..ended("a", "failed") }, ended("b", "failed")];

        let findings = judge(&newest, LogicalTime::ZERO);

        let starters: Vec<_> = findings.iter().map(|found| found.starter.as_deref()).collect();
        assert_eq!(starters, [Some("deploy"), None]);
    }
}
