//! Reports reactor rules that are behind, without any I/O. The masters themselves report paused and
//! failing rules, as warnings in the cluster's status.

use super::Finding;
use saltern_wire::api::reactor::AutomationView;

/// Returns a warning if the automation has left an event unhandled for too long.
pub fn judge_lag(view: &AutomationView) -> Option<Finding> {
    let reason = view.status.waiting_for.as_deref().unwrap_or("this master knows no reason");
    let text = format!("the rule is behind by {}: {reason}", view.lag_text());
    let remedy = "its reactions are late, and are lost if their events expire; see \
                  runbook/reactor.md in the documentation";
    view.is_behind().then(|| Finding::warning("reactor", &view.id().0, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::api::reactor::BEHIND_MS;
    use serde_json::json;

    #[test]
    fn only_a_rule_that_is_a_minute_behind_gets_a_warning() {
        let judge = |lag_ms: u64| {
            let definition = json!({"id": "a", "kind": "presence", "grant": {"role": "viewer"}});
            let view = json!({
                "automation": {
                    "definition": definition, "version": 1, "began": "1.0", "cursor": "1.0",
                    "counts": {"acted": 0, "failed": 0, "skipped": {}},
                },
                "status": {"lag_events": 3, "lag_ms": lag_ms},
            });
            judge_lag(&serde_json::from_value(view).expect("a view"))
        };

        assert_eq!(judge(BEHIND_MS - 1), None);
        let finding = judge(BEHIND_MS).expect("a warning");
        assert!(finding.text.starts_with("the rule is behind by 3 events"), "{finding:?}");
        assert!(finding.remedy.is_some_and(|remedy| remedy.contains("its reactions are late")));
    }
}
