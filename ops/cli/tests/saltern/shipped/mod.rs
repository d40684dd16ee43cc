//! Tests of the files that are shipped with the programs: the systemd units, a packaging script,
//! and the commands in the documentation.

mod commands;
mod package;
mod stdio;
mod systemd;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Returns the root directory of the repository.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs a system program in the repository's root and returns its output. Panics if the program is
/// missing, in which case `ops/setup --tests` installs it.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new(program)
        .args(arguments)
        .env("LC_ALL", "C")
        .env("PATH", path_with_sbin())
        .current_dir(root())
        .output();
    output.unwrap_or_else(|error| {
        panic!("{program}: {error}; run ops/setup --tests, which installs it")
    })
}

/// Returns `PATH` extended with the `sbin` directories, which not every user has on it.
fn path_with_sbin() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Formats a command's exit code, stdout and stderr as one string.
pub(crate) fn describe_output(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\n{out}{err}", output.status.code())
}
