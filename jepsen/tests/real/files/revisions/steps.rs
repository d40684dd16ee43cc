//! What the tests of revisions do to a cluster, and how they look at it. Disks are read with git
//! itself, not through a master.

use anyhow::{Context, ensure};
use rand::{Rng, SeedableRng};
use saltern_jepsen::real::{SETTLE, World, eventually, said};
use saltern_wire::api::files::{EnvironmentView, Pushed};
use saltern_wire::files::ObjectId;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

/// A revision that was acknowledged, and what its file `copy` holds.
pub struct Revision {
    pub commit: ObjectId,
    pub text: String,
}

/// A text that no compression brings below `bytes`.
pub fn noise(bytes: usize) -> String {
    let mut noise = vec![0; bytes];
    rand_chacha::ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut noise);
    hex::encode(noise)
}

pub fn try_push(world: &World, at: usize, text: &str) -> anyhow::Result<Output> {
    let tree = tempfile::tempdir_in(world.dir.path())?;
    fs::write(tree.path().join("copy"), text)?;
    world.saltern(&[at], &["files", "push", &tree.path().to_string_lossy(), "-o", "json"])
}

pub fn pushed(output: &Output) -> anyhow::Result<ObjectId> {
    ensure!(output.status.success(), "{}", said(output));
    serde_json::from_slice::<Pushed>(&output.stdout)?.commit.context("a push makes a revision")
}

/// Pushes, and again if the answer is to try again: a busy machine has elections.
pub fn push(world: &World, at: usize, text: &str) -> anyhow::Result<Revision> {
    let mut output = try_push(world, at, text)?;
    for _ in 0..10 {
        if output.status.code() == Some(75) {
            std::thread::sleep(Duration::from_secs(1));
            output = try_push(world, at, text)?;
        }
    }
    Ok(Revision { commit: pushed(&output)?, text: text.into() })
}

pub async fn current(world: &World, at: usize) -> anyhow::Result<Option<ObjectId>> {
    let all = world
        .cluster
        .client(at)
        .get::<Vec<EnvironmentView>>("/v1/files/environments", "consistent=true")
        .await?;
    Ok(all.value.first().map(|view| view.current.commit))
}

pub fn repositories(world: &World, at: usize) -> PathBuf {
    world.cluster.fleet.masters[at].data().join("repositories")
}

pub fn has(world: &World, at: usize, revision: &Revision) -> bool {
    let mut git = Command::new("git");
    git.env("GIT_DIR", repositories(world, at).join("files.git"));
    let read = git
        .args(["cat-file", "blob", &format!("refs/held/{}:files/copy", revision.commit)])
        .output();
    read.is_ok_and(|read| read.status.success() && read.stdout == revision.text.as_bytes())
}

pub async fn everywhere(world: &World, revision: &Revision) -> anyhow::Result<()> {
    eventually(async || {
        for (at, master) in world.cluster.fleet.masters.iter().enumerate() {
            let log = || master.process.as_ref().map(|process| process.said()).unwrap_or_default();
            ensure!(
                has(world, at, revision),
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

/// Waits until a command prints `words`.
pub async fn says(world: &World, at: usize, command: &str, words: &str) -> anyhow::Result<()> {
    eventually(async || {
        let said = said(&world.saltern(&[at], &command.split(' ').collect::<Vec<_>>())?);
        ensure!(said.contains(words), "`saltern {command}` does not say {words:?}: {said}");
        Ok(())
    })
    .await
}

/// The metric `saltern_files_NAME` of the tree of files.
pub async fn figure(world: &World, at: usize, name: &str) -> anyhow::Result<u64> {
    let reply = world.cluster.client(at).download("/metrics").await?;
    let text = reply.bytes(1 << 22, SETTLE).await.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    let text = String::from_utf8_lossy(&text);
    let line = format!("saltern_files_{name}{{tree=\"files\"}} ");
    Ok(text
        .lines()
        .find_map(|found| found.strip_prefix(&line))
        .with_context(|| format!("no {line}"))?
        .parse()?)
}

/// A master loses its repositories and cannot make new ones: a file stands in their place.
pub fn block(world: &World, at: usize) -> anyhow::Result<()> {
    let dir = repositories(world, at);
    let trash = tempfile::tempdir_in(world.dir.path())?;
    let file = trash.path().join("file");
    fs::write(&file, "")?;
    // In one step, or the master might make the directory again in between.
    let here = rustix::fs::CWD;
    Ok(rustix::fs::renameat_with(here, &dir, here, &file, rustix::fs::RenameFlags::EXCHANGE)?)
}

pub fn unblock(world: &World, at: usize) -> anyhow::Result<()> {
    Ok(fs::remove_file(repositories(world, at))?)
}

/// The packs of a master's tree of files.
pub fn packs(world: &World, at: usize) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(repositories(world, at).join("files.git/objects/pack"))?.flatten();
    Ok(entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "pack"))
        .collect())
}

/// Flips the bits of all objects in `packs`.
pub fn damage(packs: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<()> {
    for pack in packs {
        let mut bytes = fs::read(&pack)?;
        let objects = 12..bytes.len() - 20;
        bytes[objects].iter_mut().for_each(|byte| *byte ^= 1);
        fs::remove_file(&pack)?;
        fs::write(&pack, bytes)?;
    }
    Ok(())
}
