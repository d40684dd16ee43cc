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
use saltern_jepsen::real::{RealCluster, describe_output};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The directory that holds the transcripts: text files of shell commands with their expected
/// results.
pub const TRANSCRIPTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/files/sources");

/// The time that a restarted master may take until it serves requests.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// A test cluster of three masters, with a shell that runs transcripts (files of commands and their
/// expected results) against it.
pub struct TranscriptRunner {
    /// The cluster.
    pub test_cluster: RealCluster,
    shell: Shell,
    /// Shell code that runs before each transcript line. It defines the masters' addresses and
    /// paths, and loads `prelude.sh`.
    prelude: String,
}

impl TranscriptRunner {
    /// Starts three masters and prepares the shell.
    ///
    /// Fails if the cluster does not come up.
    pub async fn start() -> anyhow::Result<Self> {
        Self::with_minions(0).await
    }

    /// Starts three masters and `count` minions, and prepares the shell.
    async fn with_minions(count: usize) -> anyhow::Result<Self> {
        let test_cluster = RealCluster::start(3, count).await?;
        let fleet = &test_cluster.cluster.fleet;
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

        prelude +=
            &format!("MASTER={:?}; . '{TRANSCRIPTS_DIR}/prelude.sh'\n", fleet.binaries().master);
        Ok(Self { shell: Shell::of(&test_cluster)?, test_cluster, prelude })
    }

    /// Starts three masters, of which the first watches the directories `salt` and `pillar`, and
    /// one minion.
    ///
    /// Fails if the cluster does not come up or does not publish the directories.
    pub async fn with_watched_directories() -> anyhow::Result<Self> {
        let mut runner = Self::with_minions(1).await?;
        runner.run_transcript("edits-configure.txt")?;
        runner.restart().await?;
        runner.run_transcript("edits-ready.txt")?;
        Ok(runner)
    }

    /// Runs `line` with the functions of `prelude.sh`, and returns its trimmed standard output.
    ///
    /// Fails unless the line exits with 0.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("{}{line}", self.prelude))
    }

    /// Runs the shell commands in the transcript file `name` and compares their results with those
    /// that it lists. Continues after an unexpected result.
    ///
    /// Fails with a list of all lines whose exit status or output was unexpected. Fails at once if
    /// the transcript is unreadable or malformed, or if a repeated (`~`) line never succeeds.
    pub fn run_transcript(&self, name: &str) -> anyhow::Result<()> {
        let transcript = fs::read_to_string(Path::new(TRANSCRIPTS_DIR).join(name))?;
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
                (true, self.shell.retry(&command).with_context(|| format!("{name}: {failures}"))?)
            } else {
                let output = self.shell.command(&command).output()?;
                (output.status.success() == (sign == "$"), describe_output(&output))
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
            self.test_cluster.kill_master(number)?;
            let dir = self.test_cluster.cluster.fleet.masters[number].config().with_extension("d");
            fs::create_dir_all(&dir)?;
            fs::copy(
                self.test_cluster.dir.path().join(format!("{}.yaml", number + 1)),
                dir.join("sources.yaml"),
            )?;
        }

        (0..3).try_for_each(|number| self.test_cluster.start_master(number))?;
        for number in 0..3 {
            self.test_cluster.cluster.wait_for_serving(number, RESTART_TIMEOUT).await?;
        }

        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_is_served_by_every_master_or_refused_with_a_reason() -> anyhow::Result<()> {
    let runner = TranscriptRunner::start().await?;
    runner.run_transcript("git-push.txt").and(runner.run_transcript("directory-push.txt"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minion_binaries_come_only_from_admins_and_a_bad_one_stops_the_batch() -> anyhow::Result<()>
{
    TranscriptRunner::with_minions(2).await?.run_transcript("binaries.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_and_remotes_are_followed_and_their_failures_change_nothing()
-> anyhow::Result<()> {
    let mut runner = TranscriptRunner::start().await?;
    runner.run_transcript("configure.txt")?;
    runner.restart().await?;
    runner.run_transcript("roots.txt").and(runner.run_transcript("remotes.txt"))?;
    runner.restart().await?;
    runner.run_transcript("reconfigured.txt")?;
    let leader = runner.test_cluster.leader(0).await?;
    runner.test_cluster.kill_master(leader)?;
    runner.run_transcript("interval.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_file_in_a_directory_affects_only_what_uses_it() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_minions(1).await?;
    runner.run_transcript("tolerated-configure.txt")?;
    runner.restart().await?;
    runner.run_transcript("tolerated.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_that_was_never_published_is_named_by_a_run() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_minions(1).await?;
    runner.run_transcript("unpublished-configure.txt")?;
    runner.restart().await?;
    runner.run_transcript("unpublished.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_run_starts_while_a_pillar_source_has_never_been_published() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_minions(1).await?;
    runner.run_transcript("missing-configure.txt")?;
    for transcript in
        ["missing-roots.txt", "missing-remote.txt", "missing-others.txt", "missing-removed.txt"]
    {
        runner.restart().await?;
        runner.run_transcript(transcript)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_withstands_every_source_until_it_is_unfrozen() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::start().await?;
    runner.run_transcript("rollback-configure.txt")?;
    runner.restart().await?;
    runner.run_transcript("rollback.txt")?;
    runner.restart().await?;
    runner.run_transcript("rollback-resume.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_rollout_or_a_promotion_makes_a_staged_revision_current() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_watched_directories().await?;
    runner.run_transcript("protected.txt")?;

    // The host loses its key, and with it everything that a rollout has put on it.
    let fleet = &mut runner.test_cluster.cluster.fleet;
    fleet.minions[0].process.take().context("the minion is not running")?.kill();
    runner.run("saltern key delete minion-1 --yes && rm out")?;
    runner.test_cluster.cluster.fleet.start_minion(0)?;

    runner.run_transcript("protected-automatic.txt")?;
    runner.run_transcript("protected-promote.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_to_a_protected_environment_build_on_the_staged_revision() -> anyhow::Result<()> {
    TranscriptRunner::start().await?.run_transcript("protected-push.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_lead_only_into_the_directories_that_were_named() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::start().await?;
    let configured = runner.run_transcript("links-configure.txt");
    for transcript in ["links.txt", "links-allowed.txt", "links-private.txt"] {
        runner.restart().await?;
        runner.run_transcript(transcript)?;
    }
    configured
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_token_cannot_use_up_all_environments_or_all_space() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::start().await?;
    runner.run_transcript("shares-environments.txt")?;
    runner.restart().await?;
    runner.run_transcript("shares-space.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn branches_are_environments_and_runs_say_when_theirs_is_stale() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_minions(1).await?;
    runner.run_transcript("branches-configure.txt")?;
    runner.restart().await?;
    runner.run_transcript("branches.txt")?;
    runner.test_cluster.kill_master(0)?;
    runner.run_transcript("branches-unwatched.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clean_removes_no_link_that_the_source_has() -> anyhow::Result<()> {
    TranscriptRunner::with_watched_directories().await?.run_transcript("links-kept.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_sees_every_edit_before_it_or_warns() -> anyhow::Result<()> {
    let mut runner = TranscriptRunner::with_watched_directories().await?;
    runner.run("edit_and_apply 20")?;
    runner.run_transcript("edits.txt")?;

    let watcher = runner.test_cluster.cluster.fleet.masters[0].process.as_ref();
    let watcher = watcher.context("the watching master is not running")?;
    ensure!(watcher.freeze_and_wait(RESTART_TIMEOUT).await, "the watching master did not pause");
    runner.run_transcript("edits-unchecked.txt")?;

    let asker = runner.test_cluster.cluster.fleet.masters[1].process.as_ref();
    let log = asker.context("the second master is not running")?.read_log();
    ensure!(log.contains("cannot check watched directories for edits"), "{log}");

    runner.test_cluster.kill_master(0)?;
    runner.run_transcript("edits-unchecked.txt")
}
