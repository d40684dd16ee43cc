//! A test that starts itself once more, in a namespace of its own.

use anyhow::{Context, ensure};
use std::process::{Command, Stdio};

/// Set for the process in the namespace.
const INSIDE: &str = "SALTERN_TEST_NAMESPACE";

/// Whether this process was started by [`run_inside`].
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs the test `name` of this program (its module and function) under `unshare FLAG`.
pub fn run_inside(flag: &str, name: &str) -> anyhow::Result<()> {
    let mut command = Command::new("unshare");
    command
        .arg(flag)
        .arg(std::env::current_exe()?)
        .args([name, "--exact", "--nocapture"])
        .env(INSIDE, "1");
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .context("unshare is part of util-linux, which is missing")?;
    let said = String::from_utf8_lossy(&output.stdout);
    println!("{said}");
    ensure!(
        output.status.success(),
        "{name} under unshare {flag}: {}; what it said stands above",
        output.status
    );

    // A name that no test has would pass as well.
    ensure!(said.contains("1 passed"), "this program has no test {name}");
    Ok(())
}
