//! Finds the release of Salt that is installed on this host.
//!
//! The search reads the metadata of the Python package `salt`, and runs no program. Saltern's own
//! `salt` and `salt-call` have no such package, so they cannot be mistaken for Salt's.

use crate::glob;
use std::path::{Path, PathBuf};

/// The programs of Salt. `salt-call` and `salt` come last, because Saltern has commands with these
/// names too.
const PROGRAMS: [&str; 4] = ["salt-master", "salt-minion", "salt-call", "salt"];

/// The prefixes of Salt's own packages ("onedir"), of pip, and of the packages of distributions.
const PREFIXES: [&str; 4] =
    ["/opt/saltstack/salt", "/usr/lib/venv-salt-minion", "/usr/local", "/usr"];

/// An installation of Salt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// The major release, such as 3006.
    pub release: u64,
    /// The metadata that names the release.
    pub path: PathBuf,
}

/// The release of Salt for which a configuration was written, and how that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Release {
    /// The operator has named this major release.
    Named(u64),
    /// The release is installed on this host.
    Installed(Installed),
    /// No release was named or found.
    Unknown,
}

/// The error for a text that is not a version of Salt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this is not a version of Salt; write it like 3006 or 3006.9")]
pub struct InvalidVersion;

/// Returns the major release of a version such as `3006.9`. Fails unless it has four digits.
pub fn parse(text: &str) -> Result<u64, InvalidVersion> {
    let major = text.split(['.', '-', '+']).next().filter(|major| major.len() == 4);
    major.and_then(|major| major.parse().ok()).ok_or(InvalidVersion)
}

/// Returns the installation whose programs are on the `PATH`, or else one in a usual place.
pub fn installed() -> Option<Installed> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs: Vec<PathBuf> = std::env::split_paths(&path).collect();
    behind_programs(&dirs).or_else(|| PREFIXES.iter().find_map(|prefix| below(Path::new(prefix))))
}

/// Returns the installation to which one of Salt's programs in `dirs` belongs.
pub(crate) fn behind_programs(dirs: &[PathBuf]) -> Option<Installed> {
    let candidates = PROGRAMS.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name)));
    let programs = candidates.filter_map(|path| path.canonicalize().ok());

    // Skip links to Saltern's own programs. Salt's programs are in `PREFIX` or in `PREFIX/bin`.
    programs
        .filter(|program| PROGRAMS.iter().any(|name| program.ends_with(name)))
        .find_map(|program| program.ancestors().skip(1).take(2).find_map(below))
}

/// Returns the newest installation below `prefix`. An upgrade may have left older metadata behind.
fn below(prefix: &Path) -> Option<Installed> {
    let paths = glob::expand(prefix, "lib*/python*/*-packages/salt-[0-9]*-info").ok()?;
    let found = paths.into_iter().filter_map(|path| {
        let release = parse(path.file_name()?.to_str()?.strip_prefix("salt-")?).ok()?;
        Some(Installed { release, path })
    });
    found.max_by_key(|installed| installed.release)
}
