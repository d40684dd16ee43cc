//! Reports orphans, failed machines and failed listings, without any I/O.
//!
//! The findings rest on the last listings of the providers, because `doctor` starts no job.

use super::Finding;
use saltern_model::cloud::{MachineList, MachinePhase, OrphanKind};
use saltern_wire::LogicalTime;
use saltern_wire::text::plural;
use saltern_wire::time::human;

const CHECK: &str = "machines";

/// Returns a warning for each problem in `list`, or else one finding that says how old the listings
/// are. Returns nothing for a cluster that has never listed a provider.
pub fn judge(list: &MachineList, now: LogicalTime) -> Vec<Finding> {
    let mut findings = Vec::new();
    for error in &list.errors {
        let remedy = "orphans may go unnoticed; fix the cause, and run `saltern machine list`";
        findings.push(Finding::warning(CHECK, "cluster", error, remedy));
    }

    for machine in list.machines.iter().filter(|machine| machine.phase.is_failed()) {
        let name = machine.name.as_str();
        let work =
            if machine.phase == MachinePhase::CreateFailed { "creation" } else { "destruction" };
        let text =
            format!("the {work} of the machine failed {} ago", human(now.since(machine.since)));
        let remedy = format!(
            "see the reason with `saltern machine list`; then try again, or remove the machine \
             with `saltern machine destroy {name}`"
        );
        findings.push(Finding::warning(CHECK, name, text, remedy));
    }

    for orphan in &list.orphans {
        let name = orphan.name.as_str();
        let advice = match orphan.kind {
            OrphanKind::Unrecorded => "record or destroy it",
            OrphanKind::Missing => "delete its record and its key",
            OrphanKind::NotEnrolled => "check that it can reach the masters, or destroy it",
            OrphanKind::Duplicate => "destroy the extra instances",
        };
        let remedy = format!("{advice} with `saltern machine prune {name}`");
        findings.push(Finding::warning(CHECK, name, orphan.to_string(), remedy));
    }

    let oldest_listing = list.providers.iter().filter_map(|provider| provider.listed).min();
    if let Some(listed) = oldest_listing.filter(|_| findings.is_empty()) {
        let text = format!(
            "{}, and no orphans when the providers were listed {} ago",
            plural(list.machines.len(), "machine"),
            human(now.since(listed))
        );
        findings.push(Finding::ok(CHECK, "cluster", text));
    }
    findings
}
