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
    /// Finds all programs in the directory of the running program. For a test, that is the
    /// directory of its Cargo profile.
    ///
    /// Fails if any program is missing.
    pub fn find() -> Result<Self, MissingBinary> {
        let dir = programs_dir();
        let find = |name: &'static str| {
            let path = dir.join(name);
            if path.is_file() { Ok(path) } else { Err(MissingBinary { name, dir: dir.clone() }) }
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

/// Returns the directory of the running program. Cargo puts tests and benchmarks into
/// `PROFILE/build/PACKAGE/HASH/out`, so for them it returns `PROFILE`.
fn programs_dir() -> PathBuf {
    let exe = std::env::current_exe().unwrap_or_default();
    let dir = exe.parent().unwrap_or(Path::new("."));
    let build_dir =
        dir.ancestors().nth(3).filter(|up| dir.ends_with("out") && up.ends_with("build"));
    build_dir.and_then(Path::parent).unwrap_or(dir).to_path_buf()
}
