//! Metrics of stalled work, and of rules that react to their own effects (ADR 134).

use crate::routes::Api;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_api_types::reactor::is_rule;
use saltern_api_types::stall::{RuleLoop, Stall, StallKind};
use saltern_model::access::ReadScope;
use saltern_model::automation::Automation;
use saltern_wire::{LogicalTime, cast};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a scrape waits for the search. Prometheus gives up after 10 s by default.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of stalls of one kind that get a series. Their labels name jobs and minions.
const SERIES_MAX: usize = 10;

/// The labels of one series, as pairs of name and value.
type Labels = Vec<(&'static str, String)>;

/// The result of a search for work that gets nowhere.
pub struct StalledWork {
    stalls: Vec<Stall>,
    loops: Vec<RuleLoop>,
}

/// Returns the stalls and the loops, or `None` if they cannot be found within [`SEARCH_TIMEOUT`].
/// Only the minions in `scope` are named.
pub(crate) async fn find_stalled_work(api: &Arc<Api>, scope: ReadScope) -> Option<StalledWork> {
    let search = api.read_unpinned(move |api, _| {
        let stalls = api.automations.stalls(&scope);
        Ok(StalledWork { stalls, loops: api.automations.loops(&scope) })
    });
    let answer = tokio::time::timeout(SEARCH_TIMEOUT, search).await.ok()?.ok()?;
    Some(answer.0.value)
}

/// Registers the longest stalls of each kind, and whether each rule of `automations` is in a loop.
pub(super) fn register(
    registry: &mut Registry,
    automations: &[Automation],
    found: &StalledWork,
    now: LogicalTime,
) {
    let stalled = Family::<Labels, Gauge>::default();
    for kind in StallKind::ALL {
        let set = |subject: &str, waits_for: &str, duration: Duration| {
            let labels = vec![
                ("kind", kind.as_str().to_owned()),
                ("subject", subject.to_owned()),
                ("waits_for", waits_for.to_owned()),
            ];
            stalled.get_or_create(&labels).set(cast::saturating::<i64>(duration.as_secs()));
        };

        set("", "", Duration::ZERO);
        for stall in found.stalls.iter().filter(|stall| stall.kind == kind).take(SERIES_MAX) {
            set(&stall.subject, &stall.waits_for, now.since(stall.since));
        }
    }
    registry.register_with_unit(
        "stalled",
        "The time for which stalled work has waited, in seconds. The label `kind` is `schedule`, \
         `rule`, `batch`, `orchestration`, `rollout` or `returner`. The label `subject` names the \
         work, and `waits_for` the cause. Each kind has a series for its ten longest stalls, and \
         one without a subject that is always 0",
        Unit::Seconds,
        stalled,
    );

    let looping = Family::<Labels, Gauge>::default();
    for row in automations.iter().filter(|row| is_rule(&row.definition.kind)) {
        let id = &row.definition.id;
        let is_looping = found.loops.iter().any(|each| each.rule == *id);
        looping.get_or_create(&vec![("rule", id.to_string())]).set(i64::from(is_looping));
    }
    registry.register(
        "reactor_rule_looping",
        "Whether a reactor rule appears to react to the effects of its own jobs on a minion (1) or \
         not (0)",
        looping,
    );
}
