//! Findings about masters and minions whose kernel refuses the configured `tcp_congestion`.

use super::Finding;
use saltern_wire::api::{MemberStatus, MinionView};
use std::collections::BTreeMap;

/// The maximum number of hosts named in one finding.
const NAMES_MAX: usize = 5;

const REMEDY: &str = "until this is fixed, transfers over long-distance or lossy links may be \
                      much slower; to keep the system's congestion control instead, set \
                      `tcp_congestion: system` on these hosts";

/// Returns one warning for each distinct error with which a kernel refused the configured TCP
/// congestion control, naming the affected hosts.
///
/// Hosts are grouped because a fleet built from one image has the same error everywhere.
pub fn judge(masters: &[MemberStatus], minions: &[MinionView]) -> Vec<Finding> {
    let masters = masters.iter().map(|master| (master.name.as_str(), &master.congestion_refusal));
    let minions = minions.iter().map(|minion| (minion.id.as_str(), &minion.congestion_refusal));

    let mut hosts_by_refusal: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, refusal) in masters.chain(minions) {
        if let Some(refusal) = refusal {
            hosts_by_refusal.entry(refusal).or_default().push(name);
        }
    }

    let mut findings = Vec::new();
    for (refusal, hosts) in hosts_by_refusal {
        let mut subject = hosts[..hosts.len().min(NAMES_MAX)].join(", ");
        if hosts.len() > NAMES_MAX {
            subject += &format!(" and {} more", hosts.len() - NAMES_MAX);
        }
        findings.push(Finding::warning("congestion", &subject, refusal, REMEDY));
    }

    findings
}
