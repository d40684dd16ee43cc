//! Writes many minion ids in little space, by folding numbered ids into ranges such as
//! `web-[001-400,402]`. This is the notation of pdsh and ClusterShell.

use saltern_wire::MinionId;
use std::collections::{BTreeMap, BTreeSet};

/// The number of ids up to which a list is easier to read unfolded.
const UNFOLDED_MAX: usize = 10;

/// The length up to which [`abridge`] names every minion. It is about two lines of a terminal.
const ABRIDGED_CHARS_MAX: usize = 160;

/// The part that numbered ids have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pattern<'a> {
    prefix: &'a str,
    suffix: &'a str,
}

/// One number in an id. Numbers sort by their width first, so that `01` is not next to `2`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Number {
    digits: usize,
    value: u64,
}

impl Number {
    fn text(self) -> String {
        format!("{:0width$}", self.value, width = self.digits)
    }

    /// Returns whether counting up from `previous` gives this number, with the same padding.
    fn follows(self, previous: Self) -> bool {
        let next = previous.value.checked_add(1);
        next.is_some_and(|value| Self { value, ..previous }.text() == self.text())
    }
}

/// Joins all ids with commas.
pub(crate) fn join(minions: &[MinionId]) -> String {
    minions.iter().map(MinionId::as_str).collect::<Vec<_>>().join(", ")
}

/// Names every minion. A long list is folded into ranges.
pub(crate) fn fold(minions: &[MinionId]) -> String {
    if minions.len() <= UNFOLDED_MAX {
        return join(minions);
    }

    let mut patterns = BTreeMap::<Pattern<'_>, BTreeSet<Number>>::new();
    let mut parts = Vec::new();
    for minion in minions {
        match split(minion.as_str()) {
            Some((pattern, number)) => _ = patterns.entry(pattern).or_default().insert(number),
            None => parts.push(minion.to_string()),
        }
    }

    for (Pattern { prefix, suffix }, numbers) in patterns {
        let ranges = ranges(&numbers);
        parts.push(if numbers.len() == 1 {
            format!("{prefix}{ranges}{suffix}")
        } else {
            format!("{prefix}[{ranges}]{suffix}")
        });
    }
    parts.sort();
    parts.join(", ")
}

/// Names every minion if [`fold`] makes that short. Otherwise names the first ones, and counts the
/// others.
pub(crate) fn abridge(minions: &[MinionId]) -> String {
    let folded = fold(minions);
    match minions.split_at_checked(UNFOLDED_MAX / 2) {
        Some((first, others))
            if minions.len() > UNFOLDED_MAX && folded.len() > ABRIDGED_CHARS_MAX =>
        {
            format!("{} and {} more", join(first), others.len())
        }
        Some(_) | None => folded,
    }
}

/// Splits `id` at the last number of its host name, which ends at the first dot. Returns `None` if
/// there is no such number, or if it is too large.
fn split(id: &str) -> Option<(Pattern<'_>, Number)> {
    let host_name = id.split('.').next()?;
    let end = host_name.rfind(|c: char| c.is_ascii_digit())? + 1;
    let (numbered, suffix) = id.split_at(end);
    let prefix = numbered.trim_end_matches(|c: char| c.is_ascii_digit());
    let digits = numbered.get(prefix.len()..)?;
    let number = Number { digits: digits.len(), value: digits.parse().ok()? };
    Some((Pattern { prefix, suffix }, number))
}

/// Writes `numbers` as ranges, such as `1-3,7`.
fn ranges(numbers: &BTreeSet<Number>) -> String {
    let numbers: Vec<Number> = numbers.iter().copied().collect();
    let mut parts = Vec::new();
    for run in numbers.chunk_by(|previous, next| next.follows(*previous)) {
        match run {
            [] => {}
            [only] => parts.push(only.text()),
            [first, .., last] => parts.push(format!("{}-{}", first.text(), last.text())),
        }
    }
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: impl IntoIterator<Item = String>) -> Vec<MinionId> {
        names.into_iter().map(|name| name.parse().expect("an id")).collect()
    }

    #[test]
    fn numbered_ids_are_folded_into_ranges() {
        let web = (1..=120).filter(|n| *n != 50).map(|n| format!("web-{n}.dc1.example.org"));
        let db = (8..=11).map(|n| format!("db{n:03}"));
        let minions = ids(web.chain(db).chain(["mail".into(), "ns1".into()]));

        assert_eq!(fold(&minions), "db[008-011], mail, ns1, web-[1-49,51-120].dc1.example.org");
    }

    #[test]
    fn a_range_never_mixes_paddings() {
        let names = (1..=9).map(|n| format!("a{n}")).chain(["a010".into(), "a011".into()]);

        assert_eq!(fold(&ids(names)), "a[1-9,010-011]");
    }

    #[test]
    fn ids_that_do_not_fold_are_abridged() {
        let minions = ids((0..100).map(|n| format!("r{n}-web1")));

        assert_eq!(abridge(&minions), "r0-web1, r1-web1, r2-web1, r3-web1, r4-web1 and 95 more");
        assert_eq!(fold(&minions).split(", ").count(), 100);
    }
}
