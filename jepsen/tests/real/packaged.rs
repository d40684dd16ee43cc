//! Installs a real release as the documentation describes. Only the stage `release` runs this.

use crate::support::machine::REPOSITORY;
use anyhow::ensure;
use std::process::Command;

#[test]
fn the_installation_pages_work_on_five_machines() -> anyhow::Result<()> {
    saltern_skip::unless_containers();

    let script =
        r#"release=$(ops/deploy/test-release); jepsen/salt/follow-installation "$release""#;

    let status = Command::new("sh").args(["-ec", script]).current_dir(REPOSITORY).status()?;

    ensure!(status.success(), "`{script}` failed ({status}); its output names the step");
    Ok(())
}
