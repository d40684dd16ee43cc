//! The settings for running Python with and without Salt, and a helper that writes modules.

use anyhow::{Context, ensure};
use saltern_jepsen::real::describe_output;
use std::path::Path;

/// Installs stock Salt if necessary, and returns the settings with which a master or a minion uses
/// it. Fails if it cannot be installed.
pub fn salt_settings() -> anyhow::Result<String> {
    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/setup");
    let installed = std::process::Command::new(setup).output()?;
    ensure!(installed.status.success(), "{}", describe_output(&installed));

    let python = String::from_utf8(installed.stdout)?;
    Ok(format!("salt_bridge: true\nsalt_python: {}\n", python.trim()))
}

/// Writes `files`, which are relative paths with their texts, below `dir`.
pub fn write_files(dir: &Path, files: &[(&str, &str)]) -> anyhow::Result<()> {
    for (path, text) in files {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
        std::fs::write(path, text)?;
    }
    Ok(())
}
