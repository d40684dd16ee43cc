//! Reports the freezes that operators may have forgotten, without any I/O.

use super::Finding;
use saltern_api_types::files::EnvironmentView;
use saltern_model::freeze::{FreezeScope, FreezeView};
use saltern_model::rollback::freeze_notice;
use saltern_wire::time::human_millis;

/// The age from which a freeze gets a warning, in milliseconds. Few incidents outlast a day.
const LONG_FREEZE_MS: u64 = 24 * 3600 * 1000;

/// Returns the finding for an operator's freeze of minions, which is a warning if it is old.
/// Returns `None` for the other freezes, which have findings of their own.
pub fn judge_freeze(view: &FreezeView) -> Option<Finding> {
    if view.scope != FreezeScope::Minions || !view.freeze.owner.is_operator() {
        return None;
    }
    if view.age_ms < LONG_FREEZE_MS {
        return Some(Finding::ok("freezes", "cluster", view.to_string()));
    }

    let text = format!("{view}; the freeze began {} ago", human_millis(view.age_ms));
    let remedy = "frozen minions miss every change, including security updates; ask whether the \
                  freeze is still needed, and lift it with `saltern unfreeze`";
    Some(Finding::warning("freezes", "cluster", text, remedy))
}

/// Returns a warning if the environment is frozen.
pub fn judge_environment(view: &EnvironmentView) -> Option<Finding> {
    let text = freeze_notice(view.tree, &view.name, view.current.commit, view.freeze.as_ref()?);
    let remedy = "fix the bad change in the environment's sources, and then unfreeze it";
    Some(Finding::warning("files", "cluster", text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::freeze::{Blocks, Freeze, FreezeOwner};
    use saltern_wire::{LogicalTime, MinionId};

    #[test]
    fn only_a_freeze_that_is_a_day_old_gets_a_warning() {
        let judge = |age_ms| {
            let freeze = Freeze {
                id: 1,
                owner: FreezeOwner::Operator("alice".into()),
                blocks: Blocks::AllRuns,
                reason: "disk swap".into(),
                since: LogicalTime::ZERO,
                until: None,
            };
            let minions = vec![MinionId::new("db-1").unwrap()];
            let view = FreezeView { freeze, age_ms, scope: FreezeScope::Minions, minions };
            serde_json::to_string(&judge_freeze(&view)).unwrap()
        };

        let old = judge(LONG_FREEZE_MS);
        assert!(old.contains("db-1 is frozen by alice until further notice (disk swap)"), "{old}");
        assert!(old.contains("frozen minions miss every change"), "{old}");
        assert!(!judge(LONG_FREEZE_MS - 1).contains("saltern unfreeze"));
    }
}
