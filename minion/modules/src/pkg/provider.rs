//! What `pkg.*` asks of a package manager.

use super::version::Scheme;
use crate::{Args, FunctionError, Host, HostMut};
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Versions by the name of their package.
pub(super) type Versions = BTreeMap<String, String>;

/// What the package database holds.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// Completely installed. Several versions of one package, as of a kernel, are separated by
    /// commas.
    pub(super) installed: Versions,
    /// Left half installed or half removed.
    pub(super) unfinished: Versions,
    /// Those of the unfinished that have to be unpacked again.
    pub(super) half_unpacked: Vec<String>,
    /// Removed but for their configuration files.
    pub(super) residual: Versions,
    /// Further names that installed packages answer to.
    pub(super) provided: BTreeSet<String>,
    pub(super) held: BTreeSet<String>,
}

/// What the repositories have of one package.
#[derive(Debug, Default)]
pub(super) struct Offer {
    /// What would be installed if no version were named.
    pub(super) candidate: String,
    pub(super) versions: Vec<String>,
}

/// One thing to install.
pub(super) enum Item {
    Named(String),
    Version(String, String),
    File(String),
}

impl Item {
    /// As a package manager reads it that puts `separator` before a version.
    pub(super) fn word(&self, separator: char) -> String {
        match self {
            Self::Named(word) | Self::File(word) => word.clone(),
            Self::Version(name, version) => format!("{name}{separator}{version}"),
        }
    }
}

/// A file of a package that is not as it was installed.
pub(super) struct Altered {
    pub(super) path: String,
    /// RPM's letter for its type: `c` for configuration, `d` for documentation.
    pub(super) kind: Option<char>,
}

impl Altered {
    /// Reads the output of `rpm --verify`, which dpkg imitates.
    pub(super) fn parse(output: &str) -> Vec<Self> {
        let file = |line: &str| {
            let (marks, path) = line.split_at(line.find('/')?);
            Some(Self {
                path: path.into(),
                kind: marks.split_whitespace().nth(1).and_then(|kind| kind.parse().ok()),
            })
        };
        output.lines().filter_map(file).collect()
    }
}

/// A package manager. Names have been checked; from `args` each one reads the options that it
/// knows.
pub(super) trait Provider {
    fn scheme(&self) -> Scheme;

    /// The name without an architecture that goes without saying.
    fn normalize<'a>(&self, _: &Host, name: &'a str) -> &'a str {
        name
    }

    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError>;

    /// Downloads the indexes of the repositories, and returns what `pkg.refresh_db` does.
    fn refresh(&self, host: &Host, args: &Args) -> Result<Value, FunctionError>;

    /// The offers for those of `names`, at least one, that a repository has.
    fn offers(
        &self,
        host: &Host,
        names: &[String],
        args: &Args,
    ) -> Result<BTreeMap<String, Offer>, FunctionError>;

    /// What [`Provider::upgrade`] would install.
    fn upgrades(
        &self,
        host: &Host,
        dist_upgrade: bool,
        args: &Args,
    ) -> Result<Versions, FunctionError>;

    /// How the name of a package file has to end.
    fn suffix(&self) -> &'static str;

    /// The version in a package file.
    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError>;

    /// The package that a path belongs to; empty if there is none.
    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError>;

    /// The paths of a package, one a line.
    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError>;

    fn altered(&self, host: &Host, name: &str) -> Result<Vec<Altered>, FunctionError>;

    /// Packages that came as dependencies and are no longer needed.
    fn orphans(&self, host: &Host) -> Result<Vec<String>, FunctionError>;

    /// What goes if `names` are removed, where the package manager can tell.
    fn removals(&self, _: &Host, names: &[String]) -> Result<Vec<String>, FunctionError> {
        Ok(names.to_vec())
    }

    /// Installs in one transaction; with `again`, packages that are there already.
    fn install(
        &self,
        host: &HostMut,
        items: &[Item],
        again: bool,
        args: &Args,
    ) -> Result<(), FunctionError>;

    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        purge: bool,
        args: &Args,
    ) -> Result<(), FunctionError>;

    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError>;

    fn hold(&self, _: &HostMut, names: &[String], _held: bool) -> Result<(), FunctionError> {
        let names = names.join(", ");
        Err(FunctionError::Failed(format!(
            "Only apt can hold packages: exclude {names} in the package manager's settings"
        )))
    }
}
