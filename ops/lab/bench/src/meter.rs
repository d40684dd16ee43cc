//! Measures what the masters use during a piece of work, including their template workers and git
//! processes.
//!
//! The kernel reports the time of a process in ticks, which is too coarse for dozens of workers
//! that each run for a few milliseconds. It reports the time of a thread in nanoseconds, but only
//! while the thread lives. The threads are therefore sampled, and the ticks serve as a check.

use crate::processes;
use crate::raft::group::written_by;
use crate::threads::ThreadCounters;
use anyhow::anyhow;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::process;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The time between two samples. Threads and workers are idle for longer before they exit.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The resources that all masters together have used.
#[derive(Debug, Default)]
pub struct Cost {
    /// The duration of the work, in seconds.
    pub seconds: f64,
    /// The processor time of all threads that a sample has seen, in milliseconds.
    pub cpu_ms: f64,
    /// The processor time in milliseconds, counted in ticks. It includes short-lived processes.
    pub cpu_by_ticks_ms: f64,
    /// The data written to disks, in KiB. A page counts again each time that it is synced.
    pub written_kib: f64,
    /// The growth of the data directories, in KiB. Compaction can make it negative.
    pub stored_kib: f64,
    /// The highest sampled proportional set size of each master with its workers, in MiB.
    pub peak_mib: Vec<f64>,
}

/// Runs `work`, which may block its thread, and returns its result with what the masters of
/// `cluster` have used meanwhile.
///
/// Fails if `work` fails or the processes cannot be listed.
pub async fn measure<T>(
    cluster: &Cluster,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Cost)> {
    let masters = cluster.fleet.masters.iter();
    let stored_bytes = || masters.clone().map(|master| size_of_files(&master.data())).sum::<f64>();
    let pids: Vec<u32> =
        masters.clone().filter_map(|master| Some(master.process.as_ref()?.id())).collect();

    let stored_before = stored_bytes();
    let first = Sample::take(&pids)?;
    let (stop, stopped) = mpsc::channel::<()>();
    let sampler = std::thread::spawn(move || sample_until(&pids, &first, &stopped));

    let clock = SystemClock::new();
    let result = work.await?;
    let seconds = clock.monotonic().as_secs_f64();

    drop(stop);
    let cost = sampler.join().map_err(|_| anyhow!("the sampling thread has panicked"))??;
    Ok((result, Cost { seconds, stored_kib: (stored_bytes() - stored_before) / 1024.0, ..cost }))
}

/// The counters of all masters and their descendants at one moment.
#[derive(Default)]
struct Sample {
    threads: ThreadCounters,
    ticks: f64,
    written_bytes: f64,
    memory_mib: Vec<f64>,
}

impl Sample {
    fn take(masters: &[u32]) -> anyhow::Result<Self> {
        let mut sample = Self::default();
        for master in masters {
            let tree = processes::tree(master.cast_signed())?;
            let pids = || tree.iter().map(|process| process.pid.cast_unsigned());
            sample.threads.update(ThreadCounters::read(pids()));
            sample.ticks += tree.iter().map(processes::ticks).sum::<u64>() as f64;
            sample.written_bytes += pids().filter_map(written_by).sum::<f64>();

            let memory_kib: u64 = pids().filter_map(process::memory_kib).sum();
            sample.memory_mib.push(memory_kib as f64 / 1024.0);
        }
        Ok(sample)
    }
}

/// Samples `masters` until `stopped` is closed, and returns what they have used since `first`.
fn sample_until(
    masters: &[u32],
    first: &Sample,
    stopped: &mpsc::Receiver<()>,
) -> anyhow::Result<Cost> {
    let mut threads = first.threads.clone();
    let mut peak_mib = first.memory_mib.clone();
    loop {
        let is_last = stopped.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let sample = Sample::take(masters)?;
        threads.update(sample.threads);
        for (peak, current) in peak_mib.iter_mut().zip(sample.memory_mib) {
            *peak = peak.max(current);
        }

        if is_last {
            let cpu_ns: u64 = threads.since(&first.threads).values().map(|used| used.cpu_ns).sum();
            let tick_ms = 1e3 / procfs::ticks_per_second() as f64;
            return Ok(Cost {
                cpu_ms: cpu_ns as f64 / 1e6,
                cpu_by_ticks_ms: (sample.ticks - first.ticks) * tick_ms,
                written_kib: (sample.written_bytes - first.written_bytes) / 1024.0,
                peak_mib,
                ..Cost::default()
            });
        }
    }
}

/// Returns the total length of the files below `dir`, in bytes. Skips files that vanish meanwhile.
fn size_of_files(dir: &Path) -> f64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { size_of_files(&entry.path()) } else { metadata.len() as f64 })
    });
    sizes.sum()
}
