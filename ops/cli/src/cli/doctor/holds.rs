//! Reports freezes and rollbacks that operators may have forgotten, without any I/O.

use super::Finding;
use saltern_api_types::files::EnvironmentView;
use saltern_model::freeze::FreezeView;
use saltern_model::rollback::hold_notice;
use saltern_wire::time::human_millis;

/// The age from which a freeze gets a warning, in milliseconds. Few incidents outlast a day.
const LONG_FREEZE_MS: u64 = 24 * 3600 * 1000;

/// Returns the finding for a freeze, which is a warning if the freeze is old.
pub fn judge_freeze(view: &FreezeView) -> Finding {
    if view.age_ms < LONG_FREEZE_MS {
        return Finding::ok("freezes", "cluster", view.to_string());
    }

    let text = format!("{view}; the freeze began {} ago", human_millis(view.age_ms));
    let remedy = "frozen minions miss every change, including security updates; ask whether the \
                  freeze is still needed, and lift it with `saltern unfreeze`";
    Finding::warning("freezes", "cluster", text, remedy)
}

/// Returns a warning if a rollback holds the environment.
pub fn judge_hold(view: &EnvironmentView) -> Option<Finding> {
    let text = hold_notice(view.tree, &view.name, &view.current);
    let remedy = "fix the bad change in the environment's sources, and then resume it";
    view.held.then(|| Finding::warning("files", "cluster", text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::freeze::Freeze;
    use saltern_wire::{LogicalTime, MinionId};

    #[test]
    fn only_a_freeze_that_is_a_day_old_gets_a_warning() {
        let judge = |age_ms| {
            let freeze = Freeze {
                id: 1,
                by: "alice".into(),
                reason: "disk swap".into(),
                since: LogicalTime::ZERO,
                until: None,
            };
            let minions = vec![MinionId::new("db-1").unwrap()];
            serde_json::to_string(&judge_freeze(&FreezeView { freeze, age_ms, minions })).unwrap()
        };

        let old = judge(LONG_FREEZE_MS);
        assert!(old.contains("db-1 is frozen by alice until further notice (disk swap)"), "{old}");
        assert!(old.contains("frozen minions miss every change"), "{old}");
        assert!(!judge(LONG_FREEZE_MS - 1).contains("saltern unfreeze"));
    }
}
