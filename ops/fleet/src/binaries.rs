//! Finds Saltern's programs next to the running one, where both Cargo and the packages put them.

use std::path::{Path, PathBuf};

/// The paths of the programs of a Saltern release.
#[derive(Debug, Clone)]
pub struct Binaries {
    /// The path of the `saltern` command line.
    pub cli: PathBuf,
    /// The path of `saltern-master`.
    pub master: PathBuf,
    /// The path of `saltern-minion`.
    pub minion: PathBuf,
    /// The path of `saltern-swarm`, which simulates many minions.
    pub swarm: PathBuf,
}

/// The error for a Saltern program that was not found next to the running program.
#[derive(Debug, thiserror::Error)]
#[error(
    "program {name} not found in {dir}; install it in that directory, or build it with `cargo \
     build --workspace --bins`"
)]
pub struct MissingBinary {
    name: &'static str,
    dir: PathBuf,
}

impl Binaries {
    /// Finds all programs in the directory of the running program or in its parent. The parent is
    /// where Cargo puts them when the running program is a test.
    ///
    /// Fails if any program is missing.
    pub fn find() -> Result<Self, MissingBinary> {
        let exe = std::env::current_exe().unwrap_or_default();
        let exe_dir = exe.parent().unwrap_or(Path::new(".")).to_path_buf();
        let parent_dir = exe_dir.parent().unwrap_or(Path::new(".")).to_path_buf();
        let find = |name: &'static str| {
            let candidates = [exe_dir.join(name), parent_dir.join(name)];
            let found = candidates
                .into_iter()
                .find(|path| path.is_file() && !path.with_file_name("").ends_with("deps"));
            found.ok_or_else(|| MissingBinary { name, dir: exe_dir.clone() })
        };

        Ok(Self {
            cli: find("saltern")?,
            master: find("saltern-master")?,
            minion: find("saltern-minion")?,
            swarm: find("saltern-swarm")?,
        })
    }

    /// Returns the path of the statically linked minion, which is beside the command line.
    pub fn static_minion(&self) -> PathBuf {
        self.cli.with_file_name("saltern-minion-x86_64")
    }
}
