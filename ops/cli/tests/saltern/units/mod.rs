//! What is installed and what is written down for operators: units that systemd takes, packages
//! that land where they should, and commands in documents that the programs know.

mod commands;
mod errors;
mod package;
mod systemd;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs a program of the system that `ops/setup --tests` installs.
fn run(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new(program)
        .args(arguments)
        .env("LC_ALL", "C")
        .env("PATH", path())
        .current_dir(root())
        .output();
    output.unwrap_or_else(|error| {
        panic!("{program}: {error}; run ops/setup --tests, which installs it")
    })
}

/// Programs of administrators are not on every user's path.
fn path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Both streams, for messages.
fn said(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\n{out}{err}", output.status.code())
}
