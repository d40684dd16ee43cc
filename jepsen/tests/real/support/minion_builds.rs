//! Binaries to which a test can upgrade a minion, or which new machines download.

use super::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, describe_output};
use saltern_wire::binary::BinaryId;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The start of a C program that answers `--version` like a minion, and dies with its parent.
const BROKEN_MINION: &str = r#"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

int main(int count, char **words) {
    if (count == 2 && strcmp(words[1], "--version") == 0) {
        puts("saltern-minion 99.0.0");
        return 0;
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
"#;

/// Compiles a binary in `dir` that passes the checks before a trial, and then runs the C statements
/// `body` instead of an agent. Returns its path, which is the same for each call.
///
/// Fails if the compiler fails.
pub fn broken_minion(dir: &Path, body: &str) -> anyhow::Result<PathBuf> {
    let source = dir.join("broken-minion.c");
    let binary = dir.join("broken-minion");
    fs::write(&source, format!("{BROKEN_MINION}    {body}\n}}\n"))?;

    let output = Command::new("cc").arg("-o").args([&binary, &source]).output()?;
    ensure!(output.status.success(), "{}", describe_output(&output));
    Ok(binary)
}

/// Creates a working minion whose SHA-256 differs from that of the minions of `cluster`. Returns
/// its path and that hash.
///
/// Fails if the program cannot be copied.
pub fn other_minion(cluster: &RealCluster) -> anyhow::Result<(PathBuf, BinaryId)> {
    // Removing the symbols changes the hash, and makes the upload shorter.
    let binary = cluster.dir.path().join("other-minion");
    let original = &cluster.cluster.fleet.binaries().minion;
    let output = Command::new("strip").arg("-o").args([&binary, original]).output()?;
    ensure!(output.status.success(), "{}", describe_output(&output));

    let id = BinaryId::of(fs::File::open(&binary)?)?;
    Ok((binary, id))
}

/// Uploads the static minion without its symbols, for new machines. Returns its SHA-256.
///
/// Fails if the program cannot be copied or uploaded.
pub fn upload_static_minion(cluster: &RealCluster, shell: &Shell) -> anyhow::Result<BinaryId> {
    let original = cluster.cluster.fleet.binaries().static_minion();
    shell.run(&format!("strip -o $LAB/static-minion {}", original.display()))?;
    shell.retry("saltern minion binaries upload $LAB/static-minion")?;
    Ok(BinaryId::of(fs::File::open(cluster.dir.path().join("static-minion"))?)?)
}
