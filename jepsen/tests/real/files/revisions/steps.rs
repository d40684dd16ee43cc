//! Helpers with which the tests of file revisions change and inspect a test cluster.
//!
//! A parameter `at` is the index of a master, starting at 0. The helpers read a master's disk with
//! git itself, so they do not depend on what the master reports.

use anyhow::{Context, ensure};
use rand::{Rng, SeedableRng};
use saltern_api_types::endpoints::{DownloadMetrics, Endpoint, ListEnvironments};
use saltern_api_types::files::PushResult;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_wait::Wait;
use saltern_wire::files::ObjectId;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

/// A revision of files whose push the cluster acknowledged.
pub struct PushedRevision {
    pub commit: ObjectId,
    /// The content of `copy`, the only file in the revision.
    pub text: String,
}

/// Returns pseudo-random hexadecimal text that cannot be compressed to fewer than `bytes` bytes.
pub fn incompressible_text(bytes: usize) -> String {
    let mut noise = vec![0; bytes];
    rand_chacha::ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut noise);
    hex::encode(noise)
}

/// Runs `saltern files push` once against master number `at`, with a single file `copy` that
/// contains `text`. Returns the command's output even if the push was refused.
///
/// Fails if the file cannot be written or the command cannot be started.
pub fn try_push(test_cluster: &RealCluster, at: usize, text: &str) -> anyhow::Result<Output> {
    let tree = tempfile::tempdir_in(test_cluster.dir.path())?;
    fs::write(tree.path().join("copy"), text)?;
    test_cluster.saltern(&[at], &["files", "push", &tree.path().to_string_lossy(), "-o", "json"])
}

/// Returns the commit from the JSON output of `saltern files push`.
///
/// Fails if the push failed or created no revision.
pub fn pushed_commit(output: &Output) -> anyhow::Result<ObjectId> {
    ensure!(output.status.success(), "{}", describe_output(output));
    serde_json::from_slice::<PushResult>(&output.stdout)?.commit.context("a push makes a revision")
}

/// Pushes a single file `copy` that contains `text` through master number `at`. Retries up to ten
/// times while the command exits with 75 (try again), because a busy machine causes elections.
///
/// Fails if the last attempt fails.
pub fn push(test_cluster: &RealCluster, at: usize, text: &str) -> anyhow::Result<PushedRevision> {
    let wait = Wait::new("a push").pauses_max(10).every(Duration::from_secs(1));
    let output = wait.blocking_until_ok(|| match try_push(test_cluster, at, text) {
        Ok(output) if output.status.code() == Some(75) => {
            Err(anyhow::anyhow!(describe_output(&output)))
        }
        result => Ok(result),
    })??;

    Ok(PushedRevision { commit: pushed_commit(&output)?, text: text.into() })
}

/// Returns the current commit of the first file environment, from a consistent read at master
/// number `at`. Returns `None` if there is no environment.
///
/// Fails if the API request fails.
pub async fn current_commit(
    test_cluster: &RealCluster,
    at: usize,
) -> anyhow::Result<Option<ObjectId>> {
    let all = test_cluster.cluster.client(at).send(ListEnvironments.consistent()).await?;
    Ok(all.value.first().map(|view| view.current.commit))
}

/// Returns the directory that holds the git repositories of master number `at`.
pub fn repositories_dir(test_cluster: &RealCluster, at: usize) -> PathBuf {
    test_cluster.cluster.fleet.masters[at].data().join("repositories")
}

/// Returns whether git can read the revision's file, with the expected content, from the disk of
/// master number `at`.
pub fn has_revision(test_cluster: &RealCluster, at: usize, revision: &PushedRevision) -> bool {
    let mut git = Command::new("git");
    git.env("GIT_DIR", repositories_dir(test_cluster, at).join("files.git"));
    let read = git
        .args(["cat-file", "blob", &format!("refs/held/{}:files/copy", revision.commit)])
        .output();
    read.is_ok_and(|read| read.status.success() && read.stdout == revision.text.as_bytes())
}

/// Waits until every master has the revision on its disk.
///
/// Fails on timeout, with the log of a master that lacks the revision.
pub async fn wait_until_replicated(
    test_cluster: &RealCluster,
    revision: &PushedRevision,
) -> anyhow::Result<()> {
    Wait::here()
        .until_ok(async || {
            for (at, master) in test_cluster.cluster.fleet.masters.iter().enumerate() {
                let log = || {
                    master.process.as_ref().map(|process| process.read_log()).unwrap_or_default()
                };
                ensure!(
                    has_revision(test_cluster, at, revision),
                    "{} lacks {}:\n{}",
                    master.name,
                    revision.commit,
                    log()
                );
            }
            Ok(())
        })
        .await
}

/// Repeats `saltern <command>` against master number `at` until its output contains `expected`. The
/// command is split into arguments at spaces.
///
/// Fails on timeout.
pub async fn wait_for_cli_output(
    test_cluster: &RealCluster,
    at: usize,
    command: &str,
    expected: &str,
) -> anyhow::Result<()> {
    Wait::here()
        .until_ok(async || {
            let output = describe_output(
                &test_cluster.saltern(&[at], &command.split(' ').collect::<Vec<_>>())?,
            );
            ensure!(
                output.contains(expected),
                "`saltern {command}` does not say {expected:?}: {output}"
            );
            Ok(())
        })
        .await
}

/// Returns the metric `saltern_files_<name>{tree="files"}` of master number `at`.
///
/// Fails if the metrics cannot be downloaded or do not contain that metric as an integer.
pub async fn files_metric(
    test_cluster: &RealCluster,
    at: usize,
    name: &str,
) -> anyhow::Result<u64> {
    let reply = test_cluster.cluster.client(at).download(DownloadMetrics).await?;
    let text =
        reply.bytes(1 << 22, SETTLE_TIMEOUT).await.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    let text = String::from_utf8_lossy(&text);
    let prefix = format!("saltern_files_{name}{{tree=\"files\"}} ");
    Ok(text
        .lines()
        .find_map(|metric_line| metric_line.strip_prefix(&prefix))
        .with_context(|| format!("no {prefix}"))?
        .parse()?)
}

/// Deletes the repositories of master number `at`, and prevents it from creating new ones by
/// putting a regular file at the path of their directory.
///
/// Fails if the directory does not exist or cannot be replaced.
#[expect(clippy::disallowed_methods, reason = "this exchanges a directory with a file")]
pub fn block_repositories(test_cluster: &RealCluster, at: usize) -> anyhow::Result<()> {
    let dir = repositories_dir(test_cluster, at);
    let trash = tempfile::tempdir_in(test_cluster.dir.path())?;
    let file = trash.path().join("file");
    fs::write(&file, "")?;
    // Swap atomically, or the master might create the directory again in between.
    let here = rustix::fs::CWD;
    Ok(rustix::fs::renameat_with(here, &dir, here, &file, rustix::fs::RenameFlags::EXCHANGE)?)
}

/// Lets master number `at` create repositories again, by removing the regular file that blocks the
/// path of their directory.
///
/// Fails if there is no such file.
pub fn unblock_repositories(test_cluster: &RealCluster, at: usize) -> anyhow::Result<()> {
    Ok(fs::remove_file(repositories_dir(test_cluster, at))?)
}

/// Returns the paths of the git packs in the files repository of master number `at`.
///
/// Fails if the pack directory cannot be read.
pub fn pack_files(test_cluster: &RealCluster, at: usize) -> anyhow::Result<Vec<PathBuf>> {
    let entries =
        fs::read_dir(repositories_dir(test_cluster, at).join("files.git/objects/pack"))?.flatten();
    Ok(entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "pack"))
        .collect())
}

/// Corrupts every object in the given git packs by flipping one bit in each byte.
///
/// Fails if a pack cannot be read or replaced.
pub fn corrupt_packs(packs: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<()> {
    for pack in packs {
        let mut bytes = fs::read(&pack)?;

        // A pack has a header of 12 bytes and a checksum of 20 bytes, which stay intact.
        let objects = 12..bytes.len() - 20;
        bytes[objects].iter_mut().for_each(|byte| *byte ^= 1);
        fs::remove_file(&pack)?;
        fs::write(&pack, bytes)?;
    }
    Ok(())
}
