//! The benchmarks that measure a cluster as its users see it, through commands and the API alone.
//!
//! ```text
//!   highstate ── what a highstate without changes costs the masters
//!   writes    ── small writes through the API, with the same client against etcd
//!   history   ── lists of jobs with a million stored returns
//!   preview   ── `saltern plan --branch` for a large fleet
//!   packages  ── searches in the inventory of packages, and its daily cost
//!   tree      ── the states and pillar that highstate and preview use
//! ```

pub mod highstate;
pub mod history;
pub mod packages;
pub mod preview;
mod tree;
pub mod writes;

use crate::Output;
use crate::fleet::testbed::{Layout, MASTERS, Testbed};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::process;
use std::path::PathBuf;
use tempfile::TempDir;

/// The number of new minions that are started per second. Two cores keep up with this rate.
const NEW_MINIONS_PER_SECOND: usize = 300;

/// The command-line arguments of each benchmark that starts a swarm.
#[derive(Debug, Clone, clap::Args)]
struct SwarmArguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Parent of the simulated hosts' files. /dev/shm is faster, and leaves the disk to the masters
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    swarm_dir: PathBuf,
}

/// The temporary directories of one run. Create them before the processes that use them, so that
/// they are removed last.
struct Directories {
    masters: TempDir,
    swarm: TempDir,
}

impl Directories {
    fn new(arguments: &SwarmArguments) -> std::io::Result<Self> {
        Ok(Self {
            masters: TempDir::with_prefix("saltern-bench-")?,
            swarm: TempDir::with_prefix_in("saltern-bench-", &arguments.swarm_dir)?,
        })
    }

    /// Describes three masters and `minions` simulated hosts for [`Testbed::start`].
    fn layout(&self, minions: usize) -> Layout<'_> {
        Layout {
            masters: MASTERS,
            minions,
            workers: None,
            new_minions_per_second: NEW_MINIONS_PER_SECOND,
            dir: self.masters.path(),
            swarm_dir: self.swarm.path().into(),
            master_extra: "",
            minion_extra: "",
        }
    }
}

/// Stops the simulated hosts of `testbed`, and returns its masters.
async fn stop_swarm(testbed: Testbed) -> anyhow::Result<Cluster> {
    testbed.swarm.quit().await?;
    Ok(testbed.cluster)
}

/// Runs `saltern` with `words` against `cluster`, and returns its standard output.
///
/// Fails if the command exits with an error.
fn saltern(cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
    let mut arguments = vec!["--server".to_owned(), cluster.fleet.server_list()];
    arguments.extend(words.iter().map(|word| (*word).to_owned()));
    Ok(process::run(&cluster.fleet.binaries().cli, &arguments, "")?)
}
