//! Reports the hosts that are running out of disk, without any I/O.
//!
//! These are not among the warnings in the cluster's status, because every viewer can read those,
//! whichever minions its token is limited to.

use super::Finding;
use saltern_api_types::statistics::Ranking;
use saltern_wire::text::plural;

/// The maximum number of hosts that get a warning of their own.
pub const WARNINGS_MAX: usize = 10;

const CHECK: &str = "disk_forecast";

/// Returns a warning for each host of `ranking`, which is by forecast, and one for those that it
/// only counts.
pub fn judge(ranking: &Ranking) -> Vec<Finding> {
    let mut findings = Vec::new();
    for host in &ranking.hosts {
        let Some(usage) = &host.summary.running_out else { continue };
        let minion = host.minion.as_str();
        let remedy = format!(
            "free or add space; `saltern stats {minion} --graph filesystems --since 7d` shows the \
             growth"
        );
        findings.push(Finding::warning(CHECK, minion, usage.text(), remedy));
    }

    let others = ranking.ranked.saturating_sub(ranking.hosts.len());
    if others > 0 {
        let text = format!("the disk is running out on {}", plural(others, "more host"));
        let remedy = format!("run `saltern stats --top forecast --limit {}`", ranking.ranked);
        findings.push(Finding::warning(CHECK, "cluster", text, remedy));
    }
    findings
}

/// Returns the warning that the forecast could not be read because of `error`.
pub fn unchecked(error: &impl std::fmt::Display) -> Finding {
    let text = format!("the disks of the hosts were not checked: {error}");
    Finding::warning(CHECK, "cluster", text, "try `saltern stats --top forecast`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hosts_that_run_out_of_disk_are_named_or_counted() {
        let usage = json!({
            "mountpoint": "/var", "size_bytes": 100.0, "available_bytes": 19.0,
            "used_percent": 81.0, "full_in_seconds": 9 * 86_400,
        });
        let summary = json!({"sampled": 0, "is_current": true, "running_out": usage});
        let ranking = json!({
            "by": "forecast", "matched": 9, "reporting": 9, "ranked": 3,
            "hosts": [{"minion": "db-1", "summary": summary}],
        });

        let findings = judge(&serde_json::from_value(ranking).unwrap());

        let lines: Vec<String> =
            findings.iter().map(|found| format!("{}: {}", found.subject, found.text)).collect();
        assert_eq!(
            lines,
            [
                "db-1: /var is 81 % used, full in 9 days",
                "cluster: the disk is running out on 2 more hosts"
            ]
        );
    }
}
