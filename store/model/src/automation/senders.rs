//! The senders of a rule: the values of `from` with a meaning of their own, and the tags under
//! which a minion can trigger a rule.
//!
//! A rule without `from` hears every sender, but a minion's event can make it act only on that
//! minion. The leader enforces this when it plans the actions.

use saltern_wire::target::{Target, TargetKind};

/// The advice for a rule that needs a `from`.
pub const NAME_THE_SENDERS: &str = "set `from` to the minions that you trust, to '*' for every \
                                    sender, or to [] for all senders but minions";

/// The beginnings of the cluster's tags under which a minion can cause an event with its own data.
/// The events of jobs and runners include those of its peer calls.
const MINION_TAG_PREFIXES: [&str; 8] = [
    "salt/auth",
    "salt/beacon/",
    "salt/job/",
    "salt/key",
    "salt/mine/",
    "salt/minion/",
    "salt/run/",
    "salt/state_result/",
];

/// Returns whether `from` is `'*'`, which allows every minion and every other sender.
pub fn is_every_sender(from: &Target) -> bool {
    from.kind == TargetKind::Glob && from.expression == "*"
}

/// Returns whether `from` is `[]`, which allows no minion, but every other sender.
pub fn is_no_minion(from: &Target) -> bool {
    from.kind == TargetKind::List && from.expression.is_empty()
}

/// Returns whether a minion may be able to cause an event whose tag matches the glob `pattern`.
/// `minion_event_tags` is the setting of that name.
///
/// Only the text before the first wildcard counts, so the result errs towards `true`.
pub fn minions_can_trigger(pattern: &str, minion_event_tags: &[String]) -> bool {
    let start = literal_start(pattern);
    if !start.starts_with("salt/") && !start.starts_with("saltern/") {
        return true;
    }

    let allowed = minion_event_tags.iter().map(|glob| literal_start(glob));
    let mut prefixes = allowed.chain(MINION_TAG_PREFIXES);
    prefixes.any(|prefix| start.starts_with(prefix) || prefix.starts_with(start))
}

/// Returns the part of `glob` before its first wildcard.
fn literal_start(glob: &str) -> &str {
    glob.split(['*', '?', '[']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minions_can_trigger_their_own_tags_and_those_outside_salt() {
        for pattern in ["*", "shop/order", "minion_start", "salt*", "salt/*", "salt/*/start"] {
            assert!(minions_can_trigger(pattern, &[]), "{pattern}");
        }
        for pattern in ["salt/auth", "salt/beacon/*/load/", "salt/job/*/ret/*", "salt/mi[n]e/*"] {
            assert!(minions_can_trigger(pattern, &[]), "{pattern}");
        }
        for pattern in ["salt/netapi/hook/*", "salt/presence/change", "salt/cloud/*", "saltern/*"] {
            assert!(!minions_can_trigger(pattern, &[]), "{pattern}");
        }
    }

    #[test]
    fn the_setting_adds_to_the_tags_of_minions() {
        assert!(!minions_can_trigger("salt/custom/a", &[]));
        assert!(minions_can_trigger("salt/custom/a", &["salt/custom/*".into()]));
    }
}
