//! Helpers that are shared by tests of several subjects.

pub mod backup_steps;
pub mod fixture_keys;
pub mod http;
pub mod machine;
pub mod mariadb;
mod membership;
pub mod minion_builds;
pub mod namespace;
pub mod packet_filter;
pub mod prometheus;
pub mod python;
pub mod shell;
pub mod ssh_host;

use saltern_fleet::binaries::Binaries;
use std::path::Path;

/// Returns the programs of the release in the directory `SALTERN_OLD_PROGRAMS`. Without that
/// variable, returns the programs of this build.
pub fn old_programs() -> anyhow::Result<Binaries> {
    match std::env::var_os("SALTERN_OLD_PROGRAMS") {
        Some(dir) => Ok(programs_in(Path::new(&dir))),
        None => Ok(Binaries::find()?),
    }
}

/// Returns the programs in the directory `dir`, with the static minion as the minion.
pub fn programs_in(dir: &Path) -> Binaries {
    Binaries {
        cli: dir.join("saltern"),
        master: dir.join("saltern-master"),
        minion: dir.join("saltern-minion-x86_64"),
        swarm: dir.join("saltern-swarm"),
    }
}
