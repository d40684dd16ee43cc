//! Reports staged revisions that operators may have forgotten, without any I/O.

use super::Finding;
use saltern_api_types::files::EnvironmentView;
use saltern_model::staging::StagedRevision;
use saltern_wire::time::human_millis;

/// The wait for a promotion from which an environment gets a warning, in milliseconds. A change
/// that was pushed on a Friday may wait for Monday.
const LONG_WAIT_MS: u64 = 4 * 24 * 3600 * 1000;

/// Returns a warning if the changes to a protected environment have waited for days.
pub fn judge(view: &EnvironmentView) -> Option<Finding> {
    let waited_ms = view.staged_for_ms.filter(|waited_ms| *waited_ms >= LONG_WAIT_MS)?;
    let staged = StagedRevision::of(view.tree, &view.name, view.staged.as_ref()?);

    let text = format!(
        "changes to the protected environment {}/{} have waited {} for their promotion",
        view.tree,
        view.name,
        human_millis(waited_ms)
    );
    Some(Finding::warning("files", "cluster", text, staged.waiting_text()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    #[test]
    fn only_changes_that_have_waited_for_days_get_a_warning() {
        let judge_after = |waited_ms: u64| {
            let revision = json!({
                "commit": "a".repeat(40), "version": 7, "time": LogicalTime::ZERO, "by": "ci",
                "subject": "", "forced": false, "sources": [],
            });
            let view = json!({
                "tree": "pillar", "name": "base", "current": revision, "masters": [],
                "protected": true, "staged": revision, "staged_for_ms": waited_ms,
            });
            judge(&serde_json::from_value(view).unwrap())
        };

        let old = serde_json::to_string(&judge_after(LONG_WAIT_MS).unwrap()).unwrap();
        assert!(old.contains("`saltern files promote 7 --pillar`"), "{old}");
        assert!(judge_after(LONG_WAIT_MS - 1).is_none());
    }
}
