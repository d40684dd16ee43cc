//! Runs a fleet's worth of minions in a few processes on one machine. Such a swarm is used to size
//! masters and to stress them.
//!
//! ```text
//!   orders (stdin, --control) ──▶ supervisor ──▶ statistics, events, replies (JSON on stdout)
//!                                     │ one process per worker
//!                                     ▼
//!   worker: status table · minions (started, stopped, frozen, cut) · one transport · one pool
//!                                     │ each minion has its own key, id, sessions, subscription
//!                                     ▼ and journal
//!   Agent (saltern_minion::agent), the same code that runs in production
//! ```
//!
//! The minions differ from real ones in these ways:
//!
//! - Functions run inside the worker and are harmless ([`executor`]).
//! - The statistics of each host are made up ([`synthetic_host`]).
//! - The small files of a worker's minions are stored in one log, and one sync serves all waiting
//!   writers, like the disk of a single host ([`pool`]).
//! - A signature that one minion has verified is not verified again by the other minions of the
//!   worker ([`saltern_wire::testing::signature_cache`]).
//! - No minion starts a call while others are still receiving the job ([`call_scheduler`]).
//!
//! The last two make up for the fact that real minions have processors of their own.
//!
//! **Invariants.** A minion keeps its key, journal and outbox across restarts of the swarm. A
//! second swarm in the same directory is refused. If a worker exits by itself, the whole swarm
//! exits with an error, so statistics never cover only part of the swarm.
//!
//! **Caveats.** All minions connect from one address, so the masters must allow that many
//! connections from it (`connections_per_address_max`). Workers take processor time from masters on
//! the same machine, so results measured that way are a lower bound of what masters can do.

// These macros panic if the reader has closed the pipe. Use `saltern_system::stdio` instead.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod call_scheduler;
pub mod cli;
pub mod executor;
pub mod faults;
pub mod minions;
pub mod orders;
pub mod pool;
pub mod states;
pub mod status_table;
pub mod supervisor;
pub mod synthetic_host;
pub mod synthetic_packages;
pub mod worker;

use saltern_minion::config::Config;
use saltern_wire::cast;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of minions in one swarm. More have not been tested, and one address has no
/// more source ports for connections to one master.
pub const MINIONS_MAX: usize = 20_000;

/// The maximum number of worker processes. Each has a few threads, so more processes would only
/// wait for each other.
pub const WORKERS_MAX: usize = 64;

/// The number of file descriptors that one simulated minion needs. Two are for the session and the
/// job subscription with its master. Two more are for a second master, while the minion switches to
/// it or keeps it as a standby.
pub const DESCRIPTORS_PER_MINION: u64 = 4;

/// The number of file descriptors that a worker needs in addition to those of its minions.
pub const DESCRIPTORS_RESERVED: u64 = 200;

/// The settings of a swarm: many simulated minions that run in a few worker processes.
#[derive(Debug, Clone)]
pub struct SwarmConfig {
    /// The total number of minions.
    pub count: usize,
    /// The number of worker processes that run the minions.
    pub workers: usize,
    /// The directory for the minions' files. Each worker has a subdirectory.
    pub dir: PathBuf,
    /// The prefix of the minion ids. A number follows it, starting at 1.
    pub prefix: String,
    /// The number of minions that are started per second.
    pub per_second: usize,
    /// The interval between two reports of statistics.
    pub report_interval: Duration,
    /// Whether to report each status change of each minion.
    pub events: bool,
    /// The directory in which each minion has its own root directory, named after its id. `None` if
    /// the minions do not run states.
    pub roots: Option<PathBuf>,
    /// The configuration that all minions share. Only the id and the data directory differ.
    pub config: Config,
}

/// The reason why a swarm's settings are invalid. Each message is one line and includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SwarmConfigError {
    /// The number of minions is out of range.
    #[error(
        "invalid --count {0}: a swarm has 1 to {MINIONS_MAX} minions; for more, start a second \
         swarm with another --data-dir and --prefix"
    )]
    Count(usize),
    /// The number of workers is out of range.
    #[error("invalid --workers {0}; use 1 to {WORKERS_MAX}")]
    Workers(usize),
    /// A worker would need more file descriptors than a process may have.
    #[error(
        "with --count {count} and --workers {workers}, each worker needs {needed} file \
         descriptors, but the limit is {limit}; pass --workers {enough}, or raise the limit \
         (`ulimit -Hn`, LimitNOFILE=) to {needed}"
    )]
    Descriptors {
        /// The total number of minions.
        count: usize,
        /// The number of workers.
        workers: usize,
        /// The number of descriptors that each worker needs.
        needed: u64,
        /// The number of descriptors that a process may have.
        limit: u64,
        /// The number of workers that would be enough.
        enough: usize,
    },
}

/// Returns the number of file descriptors that a worker needs for `minions` minions.
fn descriptors_needed(minions: usize) -> u64 {
    minions as u64 * DESCRIPTORS_PER_MINION + DESCRIPTORS_RESERVED
}

/// Returns the smallest number of workers that can run `count` minions if each process may have
/// `limit` file descriptors.
pub fn workers_needed(count: usize, limit: u64) -> usize {
    let minions_per_worker = limit.saturating_sub(DESCRIPTORS_RESERVED) / DESCRIPTORS_PER_MINION;
    count.div_ceil(cast::saturating::<usize>(minions_per_worker).max(1)).max(1)
}

impl SwarmConfig {
    /// Validates the settings, given that a process may have `limit` file descriptors.
    ///
    /// Fails if the number of minions or workers is out of range, or if a worker would need more
    /// than `limit` descriptors.
    pub fn check(&self, limit: u64) -> Result<(), SwarmConfigError> {
        let count = self.count;
        let workers = self.workers;
        if !(1..=MINIONS_MAX).contains(&count) {
            return Err(SwarmConfigError::Count(count));
        }
        if !(1..=WORKERS_MAX).contains(&workers) {
            return Err(SwarmConfigError::Workers(workers));
        }

        let needed = descriptors_needed(count.div_ceil(workers));
        if needed > limit {
            let enough = workers_needed(count, limit);
            return Err(SwarmConfigError::Descriptors { count, workers, needed, limit, enough });
        }

        Ok(())
    }

    /// Returns the numbers of the minions that worker `number` runs. Workers are numbered from 0,
    /// and minions from 1.
    pub fn minions_of(&self, number: usize) -> Range<usize> {
        let first_minion = |worker: usize| 1 + self.count * worker / self.workers.max(1);
        first_minion(number)..first_minion(number + 1)
    }

    /// Returns the data directory of worker `number` (counted from 0).
    pub fn dir_of(&self, number: usize) -> PathBuf {
        self.dir.join(format!("worker-{}", number + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MinionId;

    fn plan(count: usize, workers: usize) -> SwarmConfig {
        SwarmConfig {
            count,
            workers,
            dir: "/f".into(),
            prefix: "web".into(),
            per_second: 500,
            report_interval: Duration::from_secs(1),
            events: false,
            roots: None,
            config: Config::new(MinionId::new("web").expect("an id")),
        }
    }

    #[test]
    fn workers_share_the_minions() {
        let plan = plan(10, 4);
        let all: Vec<usize> = (0..4).flat_map(|number| plan.minions_of(number)).collect();
        assert_eq!(all, (1..=10).collect::<Vec<_>>());
    }

    #[test]
    fn too_few_descriptors_are_refused_with_a_remedy() {
        let error = plan(6000, 1).check(20_000).expect_err("too few").to_string();
        assert!(
            error.contains("each worker needs 24200 file descriptors")
                && error.contains("--workers 2"),
            "{error}"
        );

        let enough = workers_needed(6000, 20_000);
        assert_eq!((enough, plan(6000, enough).check(20_000)), (2, Ok(())));
        assert!(matches!(
            plan(6000, enough - 1).check(20_000),
            Err(SwarmConfigError::Descriptors { .. })
        ));
        assert_eq!(plan(0, 1).check(20_000), Err(SwarmConfigError::Count(0)));
        assert_eq!(plan(1, 65).check(20_000), Err(SwarmConfigError::Workers(65)));
    }
}
