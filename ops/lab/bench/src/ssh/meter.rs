//! Measures the processor time of all processes that this process has started, directly or not.
//!
//! That covers both ends of a connection to a test host. The kernel adds the time of a process to
//! its parent when the parent reaps it. This process adopts all orphans, so that no time is lost,
//! such as that of an SSH connection that stays open in the background.

use crate::processes::{reaped_ticks, ticks, tree};
use procfs::process::Process;
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use std::time::Duration;

/// The pause between two readings. Processes that are still exiting change the second one.
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// The maximum number of pauses for which the meter waits for a steady reading.
const SETTLE_PAUSES_MAX: u32 = 100;

/// A meter of processor time. While it is read, this process must not wait for a child.
pub struct Meter(());

impl Meter {
    /// Makes this process adopt its orphaned descendants. Call it before starting any.
    ///
    /// Fails if the kernel refuses.
    pub fn start() -> anyhow::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Self(()))
    }

    /// Waits until all descendants are idle, and returns the user and system time that they have
    /// used so far, in milliseconds. The kernel reports it in ticks, usually of 10 ms.
    ///
    /// Fails if the processes cannot be read, or if they stay busy.
    pub async fn read_ms(&self) -> anyhow::Result<f64> {
        let mut previous = descendant_ticks()?;
        for _ in 0..SETTLE_PAUSES_MAX {
            tokio::time::sleep(SETTLE_PAUSE).await;
            let current = descendant_ticks()?;
            if current == previous {
                return Ok(current as f64 * 1e3 / procfs::ticks_per_second() as f64);
            }
            previous = current;
        }
        anyhow::bail!("a process of the benchmark is still busy after its command has ended")
    }
}

/// Returns the ticks of all living descendants, and of all that have been reaped.
fn descendant_ticks() -> anyhow::Result<u64> {
    let own_id = getpid().as_raw_pid();

    // The times of each zombie would be rounded down separately, so the zombies are reaped first.
    for zombie in tree(own_id)?.iter().filter(|stat| stat.ppid == own_id && stat.state == 'Z') {
        waitpid(Pid::from_raw(zombie.pid), WaitOptions::NOHANG)?;
    }

    let descendants: u64 = tree(own_id)?.iter().skip(1).map(ticks).sum();
    Ok(descendants + reaped_ticks(&Process::myself()?.stat()?))
}
