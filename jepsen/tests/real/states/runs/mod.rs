//! State runs and file transfers through masters: the operator's commands, and the failure of
//! masters during a run.

mod backwards;
mod commands;
mod ends_of_waits;
pub mod failover;
mod guarded;
mod kept;
mod last_good;
mod left_out;
mod open_work;
pub mod reboot;
mod staged_grains;

use crate::support::shell::Shell;
use saltern_api_types::{JobState, JobView};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use std::fs;
use std::path::PathBuf;

/// A test cluster with an operator's shell. The state tree is `$LAB/salt`, and the pillar tree is
/// `$LAB/pillar`.
pub struct StateLab {
    pub test_cluster: RealCluster,
    shell: Shell,
}

impl StateLab {
    /// Starts a test cluster with the given numbers of masters and minions, and prepares the shell.
    ///
    /// Fails if the cluster does not come up.
    pub async fn up(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let test_cluster = RealCluster::start(masters, minions).await?;
        Ok(Self { shell: Shell::of(&test_cluster)?, test_cluster })
    }

    /// Returns the absolute path of `path` under the test directory.
    fn path(&self, path: &str) -> PathBuf {
        self.test_cluster.dir.path().join(path)
    }

    /// Writes `text` to `path` under the test directory, creating parent directories. Each `$LAB`
    /// in `text` is replaced with the test directory's path.
    fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.path(path).with_file_name(""))?;
        Ok(fs::write(
            self.path(path),
            text.replace("$LAB", &self.test_cluster.dir.path().to_string_lossy()),
        )?)
    }

    /// Pushes the state tree, retrying until the push succeeds.
    fn push(&self) -> anyhow::Result<()> {
        self.shell.retry("saltern files push $LAB/salt").map(drop)
    }

    /// Waits until the job is done at the given master, and returns it. Fails if any minion has not
    /// returned.
    async fn wait_for_job(&self, master: usize, jid: &str) -> anyhow::Result<JobView> {
        let view = jobs::wait(
            &mut self.test_cluster.cluster.client(master),
            jid.parse()?,
            4 * SETTLE_TIMEOUT,
        )
        .await?;
        anyhow::ensure!(
            view.summary.state == JobState::Done && view.missing.is_empty(),
            "missing: {:?}",
            view.missing
        );
        Ok(view)
    }
}
