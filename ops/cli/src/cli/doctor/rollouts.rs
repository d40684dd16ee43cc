//! Adds a run that hangs to the finding about its rollout, without any I/O.
//!
//! The cluster's own warning names no minion, because every viewer can read it.

use super::Finding;
use saltern_model::freeze::name_some;
use saltern_model::rollout::RolloutView;
use saltern_model::rollout::view::OVERDUE;
use saltern_wire::JobId;

/// Returns the id of the rollout that `finding` is about, if it is about one.
pub fn subject(finding: &Finding) -> Option<JobId> {
    finding.subject.parse().ok().filter(|_| finding.check == "rollouts")
}

/// Names the minions of the rollout `view` that have exceeded its time limit in `finding`.
///
/// Other failures are left out, because the text is also written to the debug bundle.
pub fn name_overdue(finding: &mut Finding, view: &RolloutView) {
    let minions = view.waves.iter().flat_map(|wave| &wave.minions);
    let overdue = minions.filter(|entry| entry.detail.as_deref() == Some(OVERDUE));
    let names: Vec<&str> = overdue.map(|entry| entry.minion.as_str()).collect();
    if names.is_empty() {
        return;
    }

    let each = if names.len() > 1 { "each of " } else { "" };
    finding.text += &format!("; {each}{} {OVERDUE}", name_some(&names));
    if let Some(remedy) = &mut finding.remedy {
        *remedy += "; to stop a run that hangs, see runbook/rollout.md in the documentation";
    }
}
