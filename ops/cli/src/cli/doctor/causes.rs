//! Orders the findings from cause to consequence, and leaves one finding for each cause.
//!
//! A dead master also has closed ports, lowers the failure tolerance and publishes no edits. The
//! operator has one thing to do about all of that. [`rank`] sorts every cause before its
//! consequences, and [`explains`] says which later findings it takes in.

use super::judge::{is_voter, judge_warning};
use super::{Finding, Verdict};
use saltern_api_types::ClusterStatus;
use saltern_api_types::stall::STALL_CHECK;
use std::cmp::Reverse;

/// The checks whose findings are about one named automation.
const AUTOMATION_CHECKS: [&str; 3] = ["returners", "reactor", "schedules"];

/// The checks whose remedy is dropped when they are folded, because the cause's remedy replaces it.
const SYMPTOM_CHECKS: [&str; 5] = ["quorum", "members", "ports", "disk", "gateway"];

/// The facts about the cluster that decide what follows from what.
struct Situation<'a> {
    status: &'a ClusterStatus,
    /// The name of the master that reported the status.
    answered_by: &'a str,
}

impl Situation<'_> {
    /// Returns whether `finding` reports a lost quorum that no full disk accounts for.
    fn is_lost_quorum(&self, finding: &Finding) -> bool {
        let voters = self.status.members.iter().filter(|member| is_voter(member));
        let majority = voters.clone().count() / 2 + 1;
        let reachable = voters.filter(|member| member.reachable);
        let full: Vec<_> = reachable.clone().filter(|member| member.disk_full).collect();

        // The disk of another master matters only if every majority depends on it.
        let is_own = full.iter().any(|member| member.name == self.answered_by);
        let spare = reachable.count().checked_sub(majority);
        let is_disk_to_blame = spare.is_some_and(|spare| is_own || full.len() > spare);
        finding.check == "quorum" && !self.status.quorum && !is_disk_to_blame
    }

    /// Returns whether `finding` repeats a warning in the cluster's status.
    fn is_from_status(&self, finding: &Finding) -> bool {
        self.status.warnings.iter().any(|warning| judge_warning(warning) == *finding)
    }

    /// Returns whether `finding` reports that the disk of a voter is full.
    fn is_full_disk(&self, finding: &Finding) -> bool {
        let mut members = self.status.members.iter();
        finding.check == "disk"
            && members.any(|member| member.disk_full && member.name == finding.subject)
    }
}

/// Returns whether `finding` reports a master that is unreachable or quarantined.
fn is_master_down(finding: &Finding) -> bool {
    finding.check == "members" && finding.verdict == Verdict::Error
}

fn is_stall(finding: &Finding) -> bool {
    finding.check == STALL_CHECK
}

fn is_about_automation(finding: &Finding) -> bool {
    AUTOMATION_CHECKS.contains(&finding.check.as_str()) || is_stall(finding)
}

/// Sorts `findings` into errors, warnings and passed checks, and moves each problem that follows
/// from another into the consequences of that one. `answered_by` has reported `status`.
pub fn fold(mut findings: Vec<Finding>, status: &ClusterStatus, answered_by: &str) -> Vec<Finding> {
    let situation = Situation { status, answered_by };
    findings.sort_by_key(|finding| (Reverse(finding.verdict), rank(finding, &situation)));

    // Each problem so far, with the position of the finding that shows it. A consequence can have
    // consequences of its own, which go to the same finding.
    let mut problems: Vec<(Finding, usize)> = Vec::new();
    let mut folded: Vec<Finding> = Vec::new();
    for finding in findings {
        if finding.verdict == Verdict::Ok {
            folded.push(finding);
            continue;
        }

        let cause = problems.iter().find(|(earlier, _)| explains(earlier, &finding, &situation));
        let position = cause.map_or(folded.len(), |(_, position)| *position);
        match folded.get_mut(position) {
            Some(root) => root.consequences.push(describe(&finding)),
            None => folded.push(finding.clone()),
        }
        problems.push((finding, position));
    }
    folded
}

/// Returns the place of `finding` among those with the same verdict. Work that does not get done
/// comes before advice about settings.
fn rank(finding: &Finding, situation: &Situation<'_>) -> usize {
    let is_error = finding.verdict == Verdict::Error;
    let is_problem = finding.verdict != Verdict::Ok;
    let places = [
        situation.is_lost_quorum(finding),
        situation.is_full_disk(finding),
        is_master_down(finding),
        is_error && finding.check == "quorum",
        is_error && !is_about_automation(finding),
        is_error && finding.check == "returners",
        is_problem && is_stall(finding),
        is_problem && is_about_automation(finding),
        is_problem && matches!(finding.check.as_str(), "orchestrations" | "rollouts"),
    ];
    places.iter().position(|applies| *applies).unwrap_or(places.len())
}

/// Returns whether the problem `effect` follows from `cause`, which is ranked before it.
fn explains(cause: &Finding, effect: &Finding, situation: &Situation<'_>) -> bool {
    let check = effect.check.as_str();
    let has_same_subject = cause.subject == effect.subject;
    let is_quorum_error = check == "quorum" && effect.verdict == Verdict::Error;

    // A port that is in use or a missing key is an error, and has a cause of its own.
    let is_gateway_waiting = check == "gateway" && effect.verdict == Verdict::Warning;

    if situation.is_lost_quorum(cause) {
        // A quarantined master does not come back by a restart, so it keeps its own finding.
        let mut members = situation.status.members.iter();
        let is_silent = members.any(|member| {
            member.name == effect.subject && !member.reachable && member.quarantined.is_none()
        });

        // No work goes on without a quorum. But a pause or a failure in the status was stored
        // before, and remains afterwards.
        let is_behind = effect.verdict == Verdict::Warning
            && is_about_automation(effect)
            && !situation.is_from_status(effect);
        let needs_quorum = is_gateway_waiting || is_stall(effect) || is_behind;
        return (check == "members" && is_silent) || needs_quorum;
    }
    if situation.is_full_disk(cause) {
        let is_same_disk = check == "disk"
            && effect.subject == "this machine"
            && cause.subject == situation.answered_by;
        let is_own =
            has_same_subject && (matches!(check, "members" | "revisions") || is_gateway_waiting);
        return is_quorum_error || is_same_disk || is_own;
    }
    if is_master_down(cause) {
        let mut members = situation.status.members.iter();
        let could_vote = members.any(|member| {
            member.name == cause.subject && (is_voter(member) || member.quarantined.is_some())
        });
        return (is_quorum_error && could_vote)
            || (has_same_subject && matches!(check, "ports" | "sources"));
    }
    if cause.check == "sources" && cause.verdict == Verdict::Error && check == "sources" {
        // Several masters can fail on one remote, and git's messages contain durations.
        let words = |text: &str| text.replace(|char: char| char.is_ascii_digit(), "");
        let is_repeated = !has_same_subject && words(&cause.text) == words(&effect.text);
        let is_stale = effect.verdict == Verdict::Warning && effect.subject == "cluster";
        return is_repeated || is_stale;
    }
    if let Some(starter) = &effect.starter {
        // The status reports a failed orchestration as a failure of its rule or schedule too.
        return cause.subject == *starter
            && AUTOMATION_CHECKS.contains(&cause.check.as_str())
            && situation.is_from_status(cause);
    }
    has_same_subject && is_about_automation(cause) && is_about_automation(effect)
}

/// Describes `finding` in one line, as a consequence of another.
fn describe(finding: &Finding) -> String {
    let Finding { subject, check, text, .. } = finding;
    match finding.remedy.as_ref().filter(|_| !SYMPTOM_CHECKS.contains(&check.as_str())) {
        Some(remedy) => format!("{subject}: {check}: {text}; {remedy}"),
        None => format!("{subject}: {check}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::judge::judge_cluster;
    use super::super::judge::tests::status;
    use super::super::reactor::judge_lag;
    use super::*;
    use serde_json::{Value, json};

    fn error(check: &str, subject: &str) -> Finding {
        Finding::error(check, subject, "broken", "fix it")
    }

    fn warning(check: &str, subject: &str) -> Finding {
        Finding::warning(check, subject, "risky", "look")
    }

    /// Returns each problem that remains, with its number of consequences, in a healthy cluster
    /// after `change` and with the `others` findings.
    fn problems(change: impl FnOnce(&mut Value), others: Vec<Finding>) -> Vec<String> {
        let status = status(change);
        let mut findings = judge_cluster(&status, "m1", "0.1.0");
        findings.extend(others);

        let folded = fold(findings, &status, "m1");
        let problems = folded.iter().take_while(|finding| finding.verdict != Verdict::Ok);
        problems
            .map(|found| format!("{} {} +{}", found.subject, found.check, found.consequences.len()))
            .collect()
    }

    #[test]
    fn a_dead_master_is_one_problem() {
        let kill = |status: &mut Value| {
            status["failure_tolerance"] = json!(0);
            status["members"][2]["reachable"] = json!(false);
        };
        let others = vec![
            warning("sources", "cluster"),
            error("sources", "m3"),
            error("ports", "m3"),
            error("ports", "m2"),
        ];

        assert_eq!(problems(kill, others), ["m3 members +4", "m2 ports +0"]);
    }

    #[test]
    fn a_lost_quorum_comes_first_and_takes_in_the_dead_masters() {
        let kill = |status: &mut Value| {
            status["quorum"] = json!(false);
            status["members"][0]["disk_full"] = json!(true);
            status["members"][1]["reachable"] = json!(false);
            status["members"][2]["reachable"] = json!(false);
        };
        let others = vec![error("disk", "m1"), error("ports", "m2"), warning("gateway", "m1")];

        assert_eq!(problems(kill, others), ["cluster quorum +4", "m1 disk +0"]);
    }

    #[test]
    fn a_full_disk_explains_the_quorum_as_every_master_sees_it() {
        for (has_quorum, index, name) in [(true, 1, "m2"), (false, 0, "m1")] {
            let fill = |status: &mut Value| {
                status["quorum"] = json!(has_quorum);
                status["failure_tolerance"] = json!(0);
                status["members"][index]["disk_full"] = json!(true);
            };

            assert_eq!(problems(fill, vec![error("disk", name)]), [format!("{name} disk +1")]);
        }
    }

    #[test]
    fn independent_faults_keep_their_own_findings() {
        let change = |status: &mut Value| {
            status["quorum"] = json!(false);
            status["members"][1]["disk_full"] = json!(true);
            status["warnings"] = json!([{
                "check": "reactor", "subject": "deploy", "text": "paused", "remedy": "resume it",
                "is_error": false,
            }]);
        };
        let others =
            vec![error("disk", "m2"), error("gateway", "m2"), error(STALL_CHECK, "nightly")];

        assert_eq!(
            problems(change, others),
            ["cluster quorum +1", "m2 disk +0", "m2 gateway +0", "deploy reactor +0"]
        );
    }

    #[test]
    fn the_automations_that_a_restore_has_frozen_are_one_problem() {
        let lags = |is_frozen: bool| -> Vec<Finding> {
            let judge = |id: &str| {
                let definition = json!({"id": id, "kind": "presence", "grant": {"role": "viewer"}});
                let view = json!({
                    "automation": {
                        "definition": definition, "version": 1, "began": "1.0", "cursor": "1.0",
                        "counts": {"acted": 0, "failed": 0, "skipped": {}},
                    },
                    "status": {"lag_events": 3, "lag_ms": 3_600_000, "is_frozen": is_frozen},
                });
                judge_lag(&serde_json::from_value(view).expect("a view"))
            };
            ["a", "b"].into_iter().filter_map(judge).collect()
        };
        let restore = |status: &mut Value| {
            status["warnings"] = json!([{
                "check": "freezes", "subject": "cluster", "text": "frozen", "remedy": "unfreeze",
                "is_error": false,
            }]);
        };

        assert_eq!(problems(|_| {}, lags(false)), ["a reactor +0", "b reactor +0"]);
        assert_eq!(problems(restore, lags(true)), ["cluster freezes +0"]);
    }

    #[test]
    fn a_broken_remote_is_one_problem_on_all_masters() {
        let others =
            vec![warning("sources", "cluster"), error("sources", "m1"), error("sources", "m2")];

        assert_eq!(problems(|_| {}, others), ["m1 sources +2"]);
    }

    #[test]
    fn a_failed_orchestration_is_part_of_the_failure_of_its_rule() {
        let fail = |status: &mut Value| {
            status["warnings"] = json!([{
                "check": "reactor", "subject": "deploy", "text": "failed", "remedy": "look",
                "is_error": false,
            }]);
        };
        let failed = |jid: &str, starter: &str| Finding {
            starter: Some(starter.to_owned()),
            ..warning("orchestrations", jid)
        };

        // The schedule is only behind, which does not explain its orchestration.
        let others =
            vec![failed("1", "deploy"), failed("2", "nightly"), warning("schedules", "nightly")];

        assert_eq!(
            problems(fail, others),
            ["deploy reactor +1", "nightly schedules +0", "2 orchestrations +0"]
        );
    }

    #[test]
    fn work_that_fails_or_stalls_comes_before_advice() {
        let others = vec![
            warning("settings", "cluster"),
            warning("reactor", "deploy"),
            warning(STALL_CHECK, "nightly"),
            warning(STALL_CHECK, "db"),
            error("returners", "db"),
        ];

        assert_eq!(
            problems(|_| {}, others),
            ["db returners +1", "nightly stalls +0", "deploy reactor +0", "cluster settings +0"]
        );
    }
}
