//! Runs `jepsen/salt/follow-migration`, which follows the migration guide on throwaway machines.

use crate::machine::REPOSITORY;
use anyhow::{Context, ensure};
use saltern_fleet::binaries::Binaries;
use std::process::Command;

#[test]
fn the_guide_leads_from_salt_3006_to_three_masters_and_adopted_minions() -> anyhow::Result<()> {
    saltern_skip::unless_containers();

    let binaries = Binaries::find()?;
    let programs = binaries.cli.parent().context("the directory of the programs")?;
    let script = format!("{REPOSITORY}/jepsen/salt/follow-migration");
    let status = Command::new(script).arg(programs).status()?;

    ensure!(status.success(), "follow-migration ended with {status}");
    Ok(())
}
