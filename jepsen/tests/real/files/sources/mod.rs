//! How files get into a cluster, with real git. The tests are transcripts in this directory, with
//! the words of `prelude.sh`:
//!
//! ```text
//!   $ a line that succeeds
//!   ! a line that fails
//!   ~ a line that is repeated until it succeeds
//!     a part of what it prints
//! ```

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::{World, said};
use std::fs;
use std::path::Path;
use std::time::Duration;

pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/files/sources");

const PATIENCE: Duration = Duration::from_secs(120);

/// Three masters, and an operator with git.
pub struct Site {
    world: World,
    shell: Shell,
    prelude: String,
}

impl Site {
    pub async fn up() -> anyhow::Result<Self> {
        let world = World::up(3, 0).await?;
        let fleet = &world.cluster.fleet;
        let mut prelude = String::new();
        for (n, master) in (1..).zip(&fleet.masters) {
            let socket = master.socket();
            let data = master.data();
            let port = fleet.ports().api;
            prelude += &format!(
                "HOST[{n}]={}:{port} SOCKET[{n}]={socket:?} DATA[{n}]={data:?}; ",
                master.address
            );
        }

        prelude += &format!("MASTER={:?}; . '{HERE}/prelude.sh'\n", fleet.binaries().master);
        Ok(Self { shell: Shell::of(&world)?, world, prelude })
    }

    /// Runs the transcript `name` to its end, and reports every line that went wrong.
    pub fn tell(&self, name: &str) -> anyhow::Result<()> {
        let transcript = fs::read_to_string(Path::new(HERE).join(name))?;
        let mut lines =
            transcript.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
        let mut wrong = String::new();
        while let Some(line) = lines.next() {
            let parts =
                Vec::from_iter(std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  "))));

            let (sign, command) =
                line.split_once(' ').with_context(|| format!("{name}: {line:?} has no sign"))?;
            let command = format!("{}{command}", self.prelude);
            let (as_expected, told) = if sign == "~" {
                (true, self.shell.until(&command).with_context(|| format!("{name}: {wrong}"))?)
            } else {
                let output = self.shell.command(&command).output()?;
                (output.status.success() == (sign == "$"), said(&output))
            };

            println!("{line}\n{told:.2000}");
            if !as_expected || !parts.iter().all(|part| told.contains(part.trim())) {
                wrong += &format!("\n{line}\nexpected {parts:?}, got {told:.2000}");
            }
        }

        ensure!(wrong.is_empty(), "{name}: {wrong}");
        Ok(())
    }

    /// Starts all masters anew, with the drop-ins that a test has written.
    async fn restart(&mut self) -> anyhow::Result<()> {
        for number in 0..3 {
            self.world.kill_master(number)?;
            let dir = self.world.cluster.fleet.masters[number].config().with_extension("d");
            fs::create_dir_all(&dir)?;
            fs::copy(
                self.world.dir.path().join(format!("{}.yaml", number + 1)),
                dir.join("sources.yaml"),
            )?;
        }

        (0..3).try_for_each(|number| self.world.start_master(number))?;
        for number in 0..3 {
            self.world.cluster.wait_for_serving(number, PATIENCE).await?;
        }

        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_pushed_is_served_by_every_master_or_refused_by_name() -> anyhow::Result<()> {
    let site = Site::up().await?;
    site.tell("git-push.txt").and(site.tell("directory-push.txt"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_and_remotes_are_followed_and_their_failures_change_nothing()
-> anyhow::Result<()> {
    let mut site = Site::up().await?;
    site.tell("configure.txt")?;
    site.restart().await?;
    site.tell("roots.txt").and(site.tell("remotes.txt"))?;
    site.restart().await?;
    site.tell("reconfigured.txt")?;
    let leader = site.world.leader(0).await?;
    site.world.kill_master(leader)?;
    site.tell("interval.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_lead_only_into_the_directories_that_were_named() -> anyhow::Result<()> {
    let mut site = Site::up().await?;
    let configured = site.tell("links-configure.txt");
    for transcript in ["links.txt", "links-allowed.txt", "links-private.txt"] {
        site.restart().await?;
        site.tell(transcript)?;
    }
    configured
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_token_takes_neither_all_environments_nor_all_space() -> anyhow::Result<()> {
    let mut site = Site::up().await?;
    site.tell("shares-environments.txt")?;
    site.restart().await?;
    site.tell("shares-space.txt")
}
