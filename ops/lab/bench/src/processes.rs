//! Reads the processor time of a process together with that of all its descendants.

use procfs::process::{Stat, all_processes};

/// Returns the status of the process `root` and of all its living descendants, parents first.
///
/// Fails if the processes cannot be listed.
pub fn tree(root: i32) -> anyhow::Result<Vec<Stat>> {
    let all = all_processes()?.flatten().filter_map(|process| process.stat().ok());
    let (mut tree, mut others): (Vec<_>, Vec<_>) = all.partition(|process| process.pid == root);

    let mut visited = 0;
    while let Some(parent) = tree.get(visited).map(|process| process.pid) {
        tree.extend(others.extract_if(.., |process| process.ppid == parent));
        visited += 1;
    }
    Ok(tree)
}

/// Returns the user and system time of `root` and all its descendants, living or reaped, in
/// milliseconds. The kernel reports it in ticks, usually of 10 ms.
///
/// Fails if the processes cannot be listed.
pub fn tree_cpu_ms(root: u32) -> anyhow::Result<f64> {
    let ticks: u64 = tree(root.cast_signed())?.iter().map(ticks).sum();
    Ok(ticks as f64 * 1e3 / procfs::ticks_per_second() as f64)
}

/// Returns the ticks of `process` and of the children that it has reaped.
pub fn ticks(process: &Stat) -> u64 {
    process.utime + process.stime + reaped_ticks(process)
}

/// Returns the ticks of the children that `process` has reaped.
pub fn reaped_ticks(process: &Stat) -> u64 {
    (process.cutime + process.cstime).unsigned_abs()
}
