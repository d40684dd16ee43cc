//! The names of the functions that the supported releases of stock Salt have, on any system.
//!
//! `jepsen/salt/stock_functions.py` generates the list, and describes its format. Salt extensions
//! are not in it.

/// The releases of Salt with which the bridge works, oldest first.
pub(super) const RELEASES: [u64; 3] = [3006, 3007, 3008];

const LIST: &str = include_str!("salt_functions.txt");

/// The kind of a Salt function. A name such as `cmd.run` can exist in both kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FunctionKind {
    Execution,
    State,
}

/// Returns the releases that have `function`, such as `bower.installed`, oldest first.
pub(super) fn releases_with(kind: FunctionKind, function: &str) -> Vec<u64> {
    let Some((module, name)) = function.split_once('.') else { return Vec::new() };
    let start = match kind {
        FunctionKind::Execution => format!("execution {module} "),
        FunctionKind::State => format!("state {module} "),
    };

    let mut lines = LIST.lines().filter_map(|line| line.strip_prefix(&start)?.split_once(' '));
    let found = lines.find(|(_, names)| names.split(' ').any(|one| one == name || one == "*"));
    let releases = found.map_or("", |(releases, _)| releases);
    releases.split(',').filter_map(|release| release.parse().ok()).collect()
}
