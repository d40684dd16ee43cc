//! What the threads of a process have used, as the kernel's scheduler counts it
//! (`/proc/PID/task/TID/schedstat`).

use procfs::process::{Process, Task};
use std::collections::BTreeMap;

/// What threads have used.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// Time on a processor, in nanoseconds.
    pub processor_ns: u64,
    /// How often they were put on a processor: context switches.
    pub switches: u64,
}

/// The counters of some processes at one moment, by the name and the id of each thread.
#[derive(Debug, Clone, Default)]
pub struct Threads(BTreeMap<(String, u32), Usage>);

impl Threads {
    /// Reads them; a thread that ends meanwhile is left out.
    pub fn of(processes: impl IntoIterator<Item = u32>) -> Self {
        let threads = processes
            .into_iter()
            .filter_map(|pid| Process::new(pid.cast_signed()).ok()?.tasks().ok())
            .flatten();
        Self(threads.filter_map(|thread| read(&thread.ok()?)).collect())
    }

    /// What the threads of each name have used since `before`; those that never ran are left out.
    pub fn since(&self, before: &Self) -> BTreeMap<String, Usage> {
        let mut by_name = BTreeMap::<String, Usage>::new();
        for (thread, now) in &self.0 {
            let earlier = before.0.get(thread).copied().unwrap_or_default();
            let sum = by_name.entry(thread.0.clone()).or_default();
            sum.processor_ns += now.processor_ns.saturating_sub(earlier.processor_ns);
            sum.switches += now.switches.saturating_sub(earlier.switches);
        }

        by_name.retain(|_, usage| usage.processor_ns > 0);
        by_name
    }
}

/// Returns the name and id of `thread` with its counters, or `None` if it has ended.
fn read(thread: &Task) -> Option<((String, u32), Usage)> {
    let name = thread.stat().ok()?.comm;
    let name = name.trim().trim_start_matches("saltern-").replace(['-', ':'], "_");

    let counters = thread.schedstat().ok()?;
    let usage = Usage { processor_ns: counters.sum_exec_runtime, switches: counters.pcount };
    Some(((name, thread.tid.cast_unsigned()), usage))
}
