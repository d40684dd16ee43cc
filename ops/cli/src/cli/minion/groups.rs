//! Groups minions about which a command has the same to say, so that a fleet fits on a screen.

use saltern_wire::MinionId;
use std::collections::BTreeMap;

/// Returns each distinct key of `items` with its minions. The largest group comes first.
pub(super) fn by_key<K: Ord>(
    items: impl IntoIterator<Item = (K, MinionId)>,
) -> Vec<(K, Vec<MinionId>)> {
    let mut groups = BTreeMap::<K, Vec<MinionId>>::new();
    for (key, minion) in items {
        groups.entry(key).or_default().push(minion);
    }

    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, minions)| std::cmp::Reverse(minions.len()));
    groups
}

/// Groups minions by a kind and a reason, and orders the groups by their kind.
pub(crate) fn by_reason<K: Ord>(
    items: impl IntoIterator<Item = ((K, String), MinionId)>,
) -> Vec<((K, String), Vec<MinionId>)> {
    let mut groups = by_key(items);
    groups.sort_by(|((one, _), _), ((other, _), _)| one.cmp(other));
    groups
}
