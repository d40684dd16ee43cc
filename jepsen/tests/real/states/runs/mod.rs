//! States and files from masters: what operators type, and what happens when masters fail in the
//! middle.

mod commands;
pub mod failover;

use crate::support::shell::Shell;
use saltern_jepsen::real::{SETTLE, World};
use saltern_lab::fleet::jobs;
use saltern_wire::api::{JobState, JobView};
use std::fs;
use std::path::PathBuf;

/// A cluster with an operator, whose trees are `$LAB/salt` and `$LAB/pillar`.
pub struct Lab {
    pub world: World,
    shell: Shell,
}

impl Lab {
    pub async fn up(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let world = World::up(masters, minions).await?;
        Ok(Self { shell: Shell::of(&world)?, world })
    }

    fn path(&self, path: &str) -> PathBuf {
        self.world.dir.path().join(path)
    }

    /// Writes a file, with the lab's directory for `$LAB`.
    fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.path(path).with_file_name(""))?;
        Ok(fs::write(
            self.path(path),
            text.replace("$LAB", &self.world.dir.path().to_string_lossy()),
        )?)
    }

    fn push(&self) -> anyhow::Result<()> {
        self.shell.until("saltern files push $LAB/salt").map(drop)
    }

    /// The job as one master has it once it is over.
    async fn ended(&self, master: usize, jid: &str) -> anyhow::Result<JobView> {
        let view =
            jobs::wait(&mut self.world.cluster.client(master), jid.parse()?, 4 * SETTLE).await?;
        anyhow::ensure!(
            view.summary.state == JobState::Done && view.missing.is_empty(),
            "missing: {:?}",
            view.missing
        );
        Ok(view)
    }
}
