//! Tests of the ways in which files get into a cluster, using real git.
//!
//! Each test runs shell transcripts from this directory, which can use the functions of
//! `prelude.sh`. The first character of a transcript line gives the expected result:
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

/// The directory that holds the transcripts.
pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/files/sources");

/// The time that a restarted master may take until it serves requests.
const PATIENCE: Duration = Duration::from_secs(120);

/// A test cluster of three masters, with an operator's shell that runs transcripts against it.
pub struct Site {
    world: World,
    shell: Shell,
    /// Shell code that runs before each transcript line. It defines the masters' addresses and
    /// paths, and loads `prelude.sh`.
    prelude: String,
}

impl Site {
    /// Starts three masters and prepares the shell.
    ///
    /// Fails if the cluster does not come up.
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

    /// Runs the transcript in the file `name`, continuing after lines with an unexpected result.
    ///
    /// Fails with a list of all lines whose exit status or output was unexpected. Fails at once if
    /// the transcript is unreadable or malformed, or if a repeated (`~`) line never succeeds.
    pub fn tell(&self, name: &str) -> anyhow::Result<()> {
        let transcript = fs::read_to_string(Path::new(HERE).join(name))?;
        let mut lines =
            transcript.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
        let mut failures = String::new();
        while let Some(line) = lines.next() {
            // The indented lines after a command are texts that it must print.
            let expected_parts =
                Vec::from_iter(std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  "))));

            let (sign, command) =
                line.split_once(' ').with_context(|| format!("{name}: {line:?} has no sign"))?;
            let command = format!("{}{command}", self.prelude);
            let (as_expected, printed) = if sign == "~" {
                (true, self.shell.until(&command).with_context(|| format!("{name}: {failures}"))?)
            } else {
                let output = self.shell.command(&command).output()?;
                (output.status.success() == (sign == "$"), said(&output))
            };

            println!("{line}\n{printed:.2000}");
            if !as_expected || !expected_parts.iter().all(|part| printed.contains(part.trim())) {
                failures += &format!("\n{line}\nexpected {expected_parts:?}, got {printed:.2000}");
            }
        }

        ensure!(failures.is_empty(), "{name}: {failures}");
        Ok(())
    }

    /// Restarts all masters with the configuration drop-ins that a transcript has written to
    /// `1.yaml`, `2.yaml` and `3.yaml` in the test directory.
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
    let runner = Site::up().await?;
    runner.tell("git-push.txt").and(runner.tell("directory-push.txt"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_and_remotes_are_followed_and_their_failures_change_nothing()
-> anyhow::Result<()> {
    let mut runner = Site::up().await?;
    runner.tell("configure.txt")?;
    runner.restart().await?;
    runner.tell("roots.txt").and(runner.tell("remotes.txt"))?;
    runner.restart().await?;
    runner.tell("reconfigured.txt")?;
    let leader = runner.world.leader(0).await?;
    runner.world.kill_master(leader)?;
    runner.tell("interval.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_lead_only_into_the_directories_that_were_named() -> anyhow::Result<()> {
    let mut runner = Site::up().await?;
    let configured = runner.tell("links-configure.txt");
    for transcript in ["links.txt", "links-allowed.txt", "links-private.txt"] {
        runner.restart().await?;
        runner.tell(transcript)?;
    }
    configured
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_token_takes_neither_all_environments_nor_all_space() -> anyhow::Result<()> {
    let mut runner = Site::up().await?;
    runner.tell("shares-environments.txt")?;
    runner.restart().await?;
    runner.tell("shares-space.txt")
}
