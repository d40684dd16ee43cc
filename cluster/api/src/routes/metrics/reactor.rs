//! Metrics of the reactor. They are totals over all rules, because operators choose the names of
//! rules. `saltern reactor list` has the figures of each rule.
//!
//! The totals come from the replicated state, so all masters report the same values. They are
//! gauges, because they fall when a rule is deleted.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::api::reactor::{AutomationView, is_failing, is_rule};
use saltern_wire::automation::reaction::SkipReason;
use saltern_wire::automation::{Automation, PauseReason};
use saltern_wire::{LogicalTime, cast};

/// The metric label for the reason of a pause or of a skipped event.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

/// Every reason for skipping an event, with its label.
const SKIP_REASONS: [(SkipReason, &str); 6] = [
    (SkipReason::Sender, "sender"),
    (SkipReason::OnceWithin, "once_within"),
    (SkipReason::MaxAge, "max_age"),
    (SkipReason::OwnCause, "own_cause"),
    (SkipReason::ChainTooLong, "chain_too_long"),
    (SkipReason::Gap, "gap"),
];

/// Registers the state of the rules among `automations`, and the totals of their work.
pub(super) fn register(registry: &mut Registry, automations: &[AutomationView], now: LogicalTime) {
    let views = automations.iter().filter(|view| is_rule(&view.automation.definition.kind));
    let rules: Vec<&Automation> = views.clone().map(|view| &view.automation).collect();
    let total = |count: &dyn Fn(&Automation) -> u64| {
        cast::saturating::<i64>(rules.iter().map(|rule| count(rule)).sum::<u64>())
    };

    registry.register(
        "reactor_rules",
        "The number of reactor rules, including paused ones",
        ConstGauge::new(total(&|_| 1)),
    );
    registry.register(
        "reactor_rules_failing",
        "The number of reactor rules that have had a failure in the last 15 minutes",
        ConstGauge::new(total(&|rule| u64::from(is_failing(rule, now)))),
    );

    let paused = Family::<ReasonLabel, Gauge>::default();
    for reason in ["operator", "loop", "restored"] {
        let count = total(&|rule| u64::from(pause_label(rule) == Some(reason)));
        paused.get_or_create(&ReasonLabel { reason }).set(count);
    }
    registry.register(
        "reactor_rules_paused",
        "The number of paused reactor rules. The label `reason` is `operator`, `loop` or \
         `restored`",
        paused,
    );

    let active = views.filter(|view| view.automation.paused.is_none());
    let lag_ms = active.map(|view| view.status.lag_ms).max().unwrap_or(0);
    registry.register_with_unit(
        "reactor_lag",
        "The age of the oldest event that an active reactor rule has not handled yet, in seconds",
        Unit::Seconds,
        ConstGauge::new(cast::saturating::<i64>(lag_ms / 1000)),
    );

    registry.register(
        "reactor_actions",
        "The number of actions that the current reactor rules have carried out",
        ConstGauge::new(total(&|rule| rule.counts.acted)),
    );
    registry.register(
        "reactor_failures",
        "The number of actions and reaction files that have failed in the current reactor rules",
        ConstGauge::new(total(&|rule| rule.counts.failed)),
    );

    let skipped = Family::<ReasonLabel, Gauge>::default();
    for (skip, reason) in SKIP_REASONS {
        let count = total(&|rule| rule.counts.skipped.get(&skip).copied().unwrap_or(0));
        skipped.get_or_create(&ReasonLabel { reason }).set(count);
    }
    registry.register(
        "reactor_events_skipped",
        "The number of matching events that the current reactor rules have skipped. The label \
         `reason` is `sender`, `once_within`, `max_age`, `own_cause`, `chain_too_long` or `gap`. A \
         gap counts once, however many events were deleted",
        skipped,
    );
}

/// Returns the label for the reason why `rule` is paused, or `None` if it is active.
fn pause_label(rule: &Automation) -> Option<&'static str> {
    rule.paused.as_ref().map(|pause| match pause.reason {
        PauseReason::Operator(_) => "operator",
        PauseReason::Loop => "loop",
        PauseReason::Restored => "restored",
    })
}
