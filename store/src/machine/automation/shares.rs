//! The shares of open jobs and of runner calls that automations may hold.
//!
//! All automations and peer calls together leave a quarter of each limit to operators. Automations
//! follow the rule of [`crate::fair_limit`]: one may take a slot only while it holds fewer than are
//! free. A rule that is flooded with events therefore cannot stop the others.

use super::workflow;
use crate::index::Index;
use saltern_model::automation::workflow::{Starter, WORKFLOWS_MAX};
use saltern_model::automation::{AutomationId, DefinitionKind};

/// The maximum number of runner calls in progress. All are held in memory, and the leader runs a
/// task for each.
pub(super) const RUNNERS_MAX: u64 = 1000;

/// Returns the number of jobs that the automation `id` may open now.
pub(crate) fn free_job_slots(index: &Index, id: &AutomationId) -> u64 {
    let usage = Usage {
        total: index.open.len() as u64,
        by_rules: (index.open_jobs_by_rule.taken() + index.open_jobs_by_peer.taken()).into(),
        own: index.open_jobs_by_rule.held_by(id).into(),
    };
    let max = u64::from(index.settings.open_jobs_max);

    // The jobs of an operator's workflow also count against the share of the operator's token.
    let free_for_token = workflow::token_of(index, id).map_or(max, |token| {
        let held = u64::from(index.open_jobs_by_token.held_by(&token));
        max.saturating_sub(usage.total + held).div_ceil(2)
    });
    usage.free_for_rule(max).min(free_for_token)
}

/// Returns the number of workflows that `starter` may open now. The children of an orchestration
/// count against its starter.
pub(super) fn free_workflow_slots(index: &Index, starter: &Starter) -> u64 {
    let mut usage = Usage::default();
    for open in workflow::all(index) {
        let is_own = match (open.starter.cause(), starter.cause()) {
            (Some(theirs), Some(ours)) => theirs.rule == ours.rule,
            (None, None) => open.starter.user() == starter.user(),
            (Some(_), None) | (None, Some(_)) => false,
        };
        usage.total += 1;
        usage.by_rules += u64::from(open.starter.cause().is_some());
        usage.own += u64::from(is_own);
    }

    match starter {
        Starter::Automation(_) => usage.free_for_rule(WORKFLOWS_MAX),
        Starter::Operator(_) => WORKFLOWS_MAX.saturating_sub(usage.total + usage.own).div_ceil(2),
    }
}

/// Returns the number of jobs that one automation may open while no job is open.
pub(crate) fn job_slots_max(index: &Index) -> u64 {
    Usage::default().free_for_rule(index.settings.open_jobs_max.into())
}

/// Returns the number of runner calls that the rule `id` may start now.
pub(crate) fn free_runner_slots(index: &Index, id: &AutomationId) -> u64 {
    let mut usage = Usage::default();
    for row in index.automations.rows.values() {
        let DefinitionKind::Runner(started) = &row.automation.definition.kind else { continue };
        let rule = started.cause.as_ref().map(|cause| &cause.rule);
        usage.total += 1;
        usage.by_rules += u64::from(rule.is_some());
        usage.own += u64::from(rule == Some(id));
    }
    usage.free_for_rule(RUNNERS_MAX)
}

/// Returns whether the operator `name` may start another runner call.
pub(super) fn has_runner_slot_for_operator(index: &Index, name: &str) -> bool {
    let mut total = 0;
    let mut own = 0;
    for row in index.automations.rows.values() {
        let DefinitionKind::Runner(started) = &row.automation.definition.kind else { continue };
        total += 1;
        own += u64::from(started.actor.as_ref().is_some_and(|actor| actor.name == name));
    }
    own < RUNNERS_MAX.saturating_sub(total)
}

/// The slots of one limit that are taken, as one rule sees them.
#[derive(Default)]
struct Usage {
    total: u64,
    by_rules: u64,
    own: u64,
}

impl Usage {
    /// Returns the number of further slots that the rule may take, out of `max` slots.
    fn free_for_rule(&self, max: u64) -> u64 {
        let free_for_rules = (max - max / 4).saturating_sub(self.by_rules);
        let free = free_for_rules.min(max.saturating_sub(self.total));

        // Each slot that the rule takes adds one to its own and removes one from the free ones.
        free.saturating_sub(self.own).div_ceil(2)
    }
}
