//! Metrics of the reactor, with one series for each rule and for the automation `presence`.
//!
//! The values come from the replicated state, so all masters that have caught up report the same.
//! The counters begin when a rule is defined, and continue when a master restarts.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_api_types::automation::AutomationStatus;
use saltern_api_types::reactor::{is_failing, is_rule};
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind, PauseReason};
use saltern_wire::LogicalTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The time for which a scrape waits for the lags. Prometheus gives up after 10 s by default, and
/// the other metrics matter most when the master is too busy to read.
const LAGS_TIMEOUT: Duration = Duration::from_secs(5);

/// The metric label for the name of a rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RuleLabel {
    rule: String,
}

/// The labels of the metrics that say why a rule is paused, or why it skipped events.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    rule: String,
    reason: &'static str,
}

/// Every reason for skipping an event, with its label.
const SKIP_REASONS: [(SkipReason, &str); 8] = [
    (SkipReason::Sender, "sender"),
    (SkipReason::OnceWithin, "once_within"),
    (SkipReason::MaxAge, "max_age"),
    (SkipReason::OwnCause, "own_cause"),
    (SkipReason::ChainTooLong, "chain_too_long"),
    (SkipReason::Gap, "gap"),
    (SkipReason::OverQuota, "over_quota"),
    (SkipReason::KeyNotAccepted, "key_not_accepted"),
];

/// The label of every reason for a pause.
pub(super) const PAUSE_LABELS: [&str; 2] = ["operator", "loop"];

/// Returns the progress of each active rule, and of each schedule and returner, and updates the
/// counts of drift. The map is empty if the events cannot be read within [`LAGS_TIMEOUT`].
pub(crate) async fn automation_statuses(
    api: &Arc<Api>,
) -> BTreeMap<AutomationId, AutomationStatus> {
    let tables = api.consensus.tables();
    let mut rows = tables.automations();
    rows.retain(|row| match row.definition.kind {
        DefinitionKind::Rule(_) | DefinitionKind::Phases(_) => {
            let is_open = |name| tables.is_window_open(name, api.consensus.now());
            row.paused.is_none()
                && !tables.is_automation_frozen(&row.definition)
                && row.definition.window().is_none_or(is_open)
        }
        DefinitionKind::Window(_) => false,
        DefinitionKind::Schedule(_) | DefinitionKind::Returner(_) => true,
        DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => false,
    });
    if rows.is_empty() {
        api.metrics.drift.clear();
        return BTreeMap::new();
    }

    let reading = api.read_unpinned(move |api, tables| {
        let statuses = api.automations.progress(&rows);
        api.metrics.drift.update(tables, &rows, &statuses)?;
        let ids = rows.into_iter().map(|row| row.definition.id);
        Ok(ids.zip(statuses).collect::<BTreeMap<_, _>>())
    });

    match tokio::time::timeout(LAGS_TIMEOUT, reading).await {
        Ok(Ok(answer)) => answer.0.value,
        Ok(Err(_)) | Err(_) => BTreeMap::new(),
    }
}

/// Registers the state, the lag and the totals of each rule among `automations`.
pub(super) fn register(
    registry: &mut Registry,
    automations: &[Automation],
    statuses: &BTreeMap<AutomationId, AutomationStatus>,
    now: LogicalTime,
) {
    let rules = automations.iter().filter(|row| is_rule(&row.definition.kind)).count();
    let help = "The number of reactor rules, including paused ones";
    register_gauge(registry, "reactor_rules", help, rules as u64);

    let lag = Family::<RuleLabel, Gauge<f64, AtomicU64>>::default();
    for row in automations.iter().filter(|row| is_rule(&row.definition.kind)) {
        let id = &row.definition.id;
        let Some(status) = statuses.get(id) else { continue };
        let age = Duration::from_millis(status.lag_ms);
        lag.get_or_create(&RuleLabel { rule: id.to_string() }).set(age.as_secs_f64());
    }
    registry.register_with_unit(
        "reactor_lag",
        "The age of the oldest event that a reactor rule has not handled yet, in seconds. A rule \
         that is paused, frozen or outside its window has no series",
        Unit::Seconds,
        lag,
    );

    let belongs_to_reactor = |row: &&Automation| {
        is_rule(&row.definition.kind) || matches!(row.definition.kind, DefinitionKind::Presence)
    };
    let definitions: Vec<&Automation> = automations.iter().filter(belongs_to_reactor).collect();
    register_states(registry, &definitions, now);
    register_totals(registry, &definitions);
}

/// Registers whether each of `rules` is failing, and whether it is paused.
fn register_states(registry: &mut Registry, rules: &[&Automation], now: LogicalTime) {
    let failing = Family::<RuleLabel, Gauge>::default();
    let paused = Family::<ReasonLabels, Gauge>::default();
    for row in rules {
        let rule = row.definition.id.to_string();
        for reason in PAUSE_LABELS {
            let labels = ReasonLabels { rule: rule.clone(), reason };
            paused.get_or_create(&labels).set(i64::from(pause_label(row) == Some(reason)));
        }
        failing.get_or_create(&RuleLabel { rule }).set(i64::from(is_failing(row, now)));
    }

    registry.register(
        "reactor_rule_failing",
        "Whether a reactor rule has had a failure in the last 15 minutes, after which its jobs \
         have not succeeded again (1), or not (0)",
        failing,
    );
    registry.register(
        "reactor_rule_paused",
        "Whether a reactor rule is paused (1) or not (0). The label `reason` is `operator` or \
         `loop`",
        paused,
    );
}

/// Registers the totals of each of `rules`. Zeros are included, so that the first failure or gap is
/// visible as an increase.
fn register_totals(registry: &mut Registry, rules: &[&Automation]) {
    let actions = Family::<RuleLabel, Counter>::default();
    let failures = Family::<RuleLabel, Counter>::default();
    let skipped = Family::<ReasonLabels, Counter>::default();
    for row in rules {
        let label = RuleLabel { rule: row.definition.id.to_string() };
        actions.get_or_create(&label).inc_by(row.counts.acted);
        failures.get_or_create(&label).inc_by(row.counts.failed);
        for (skip, reason) in SKIP_REASONS {
            let count = row.counts.skipped.get(&skip).copied().unwrap_or(0);
            skipped.get_or_create(&ReasonLabels { rule: label.rule.clone(), reason }).inc_by(count);
        }
    }

    registry.register(
        "reactor_actions",
        "The number of actions that a reactor rule has carried out since it was defined",
        actions,
    );
    registry.register(
        "reactor_failures",
        "The number of actions and reaction files that have failed since a reactor rule was \
         defined",
        failures,
    );
    registry.register(
        "reactor_events_skipped",
        "The number of matching events that a reactor rule has skipped since it was defined. The \
         label `reason` is `sender`, `once_within`, `max_age`, `own_cause`, `chain_too_long`, \
         `over_quota`, `key_not_accepted` or `gap`. A gap counts once, however many events were \
         deleted",
        skipped,
    );
}

/// Returns the label for the reason why `rule` is paused, or `None` if it is active.
pub(super) fn pause_label(rule: &Automation) -> Option<&'static str> {
    rule.paused.as_ref().map(|pause| match pause.reason {
        PauseReason::Operator(_) => "operator",
        PauseReason::Loop => "loop",
    })
}
