//! Reads the CPU usage of a process's threads from the kernel's scheduler statistics
//! (`/proc/PID/task/TID/schedstat`).

use procfs::process::{Process, Task};
use std::collections::BTreeMap;

/// The CPU usage of one thread or a group of threads.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// The time spent on a CPU, in nanoseconds.
    pub cpu_ns: u64,
    /// The number of context switches: times that a thread was scheduled onto a CPU.
    pub switches: u64,
}

/// A snapshot of the CPU counters of all threads of some processes, keyed by thread name and id.
#[derive(Debug, Clone, Default)]
pub struct ThreadCounters(BTreeMap<(String, u32), Usage>);

impl ThreadCounters {
    /// Reads the counters of all threads of the processes with the given ids. Omits a thread that
    /// exits meanwhile.
    pub fn read(processes: impl IntoIterator<Item = u32>) -> Self {
        let threads = processes
            .into_iter()
            .filter_map(|pid| Process::new(pid.cast_signed()).ok()?.tasks().ok())
            .flatten();
        Self(threads.filter_map(|thread| read(&thread.ok()?)).collect())
    }

    /// Takes the counters of the `newer` snapshot, and keeps those of threads that it lacks.
    pub fn update(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// Returns the CPU usage since the snapshot `before`, summed by thread name. Omits names whose
    /// threads did not run.
    pub fn since(&self, before: &Self) -> BTreeMap<String, Usage> {
        let mut by_name = BTreeMap::<String, Usage>::new();
        for (thread, now) in &self.0 {
            let earlier = before.0.get(thread).copied().unwrap_or_default();
            let sum = by_name.entry(thread.0.clone()).or_default();
            sum.cpu_ns += now.cpu_ns.saturating_sub(earlier.cpu_ns);
            sum.switches += now.switches.saturating_sub(earlier.switches);
        }

        by_name.retain(|_, usage| usage.cpu_ns > 0);
        by_name
    }
}

/// Returns the name and id of `thread` with its counters, or `None` if it has ended.
fn read(thread: &Task) -> Option<((String, u32), Usage)> {
    let name = thread.stat().ok()?.comm;
    let name = name.trim().trim_start_matches("saltern-").replace(['-', ':'], "_");

    let counters = thread.schedstat().ok()?;
    let usage = Usage { cpu_ns: counters.sum_exec_runtime, switches: counters.pcount };
    Some(((name, thread.tid.cast_unsigned()), usage))
}
