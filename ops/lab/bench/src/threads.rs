//! What the threads of a process have used, as the kernel's scheduler counts it (`/proc/PID/task/TID/schedstat`).

use std::collections::BTreeMap;
use std::path::Path;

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
        let folders = processes.into_iter().flat_map(|process| std::fs::read_dir(format!("/proc/{process}/task")));
        Self(folders.flatten().filter_map(|thread| read(&thread.ok()?.path())).collect())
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

fn read(thread: &Path) -> Option<((String, u32), Usage)> {
    let id = thread.file_name()?.to_str()?.parse().ok()?;
    let name = std::fs::read_to_string(thread.join("comm")).ok()?;
    let name = name.trim().trim_start_matches("saltern-").replace(['-', ':'], "_");
    let counters = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    let counter = |place| counters.split_whitespace().nth(place)?.parse().ok();
    Some(((name, id), Usage { processor_ns: counter(0)?, switches: counter(2)? }))
}
