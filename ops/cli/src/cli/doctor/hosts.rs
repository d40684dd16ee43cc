//! Warnings that many hosts share, as those of a fleet that is built from one image do.

use super::Finding;
use std::collections::BTreeMap;

/// The maximum number of hosts named in one finding.
const NAMES_MAX: usize = 5;

/// Returns one warning of the kind `check` for each distinct problem, naming the affected hosts.
/// Each item of `hosts` is a name and that host's problem, if it has one.
pub(super) fn warn_by_problem<'a>(
    check: &str,
    hosts: impl Iterator<Item = (&'a str, &'a Option<String>)>,
    remedy: &str,
) -> Vec<Finding> {
    let mut names_by_problem: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, problem) in hosts {
        if let Some(problem) = problem {
            names_by_problem.entry(problem).or_default().push(name);
        }
    }

    let mut findings = Vec::new();
    for (problem, names) in names_by_problem {
        let mut subject = names[..names.len().min(NAMES_MAX)].join(", ");
        if names.len() > NAMES_MAX {
            subject += &format!(" and {} more", names.len() - NAMES_MAX);
        }
        findings.push(Finding::warning(check, &subject, problem, remedy));
    }
    findings
}
