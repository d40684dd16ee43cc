//! The interface between the `pkg.*` functions and a package manager.

use super::version::VersionScheme;
use crate::{Args, FunctionError, Host, HostMut};
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Package versions by package name.
pub(super) type Versions = BTreeMap<String, String>;

/// The content of the host's package database.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// The fully installed packages. Several versions of one package, such as the kernel, are
    /// separated by commas.
    pub(super) installed: Versions,
    /// The packages whose installation or removal was interrupted.
    pub(super) unfinished: Versions,
    /// The names of the packages whose installation was interrupted so early that their files must
    /// be unpacked again.
    pub(super) half_unpacked: Vec<String>,
    /// The packages that were removed except for their configuration files.
    pub(super) residual: Versions,
    /// The additional, often virtual, names that installed packages provide.
    pub(super) provided: BTreeSet<String>,
    /// The names of the packages that are on hold.
    pub(super) held: BTreeSet<String>,
}

/// The versions of one package that the repositories have.
#[derive(Debug, Default)]
pub(super) struct AvailableVersions {
    /// The version that the package manager installs by default.
    pub(super) candidate: String,
    /// All available versions.
    pub(super) versions: Vec<String>,
}

/// One package as it is passed to the package manager for installation.
pub(super) enum InstallItem {
    /// A package name. The package manager chooses the version.
    Named(String),
    /// A package name and an exact version.
    Version(String, String),
    /// The path of a local package file.
    File(String),
}

impl InstallItem {
    /// Returns this item as a command-line argument. `separator` is the character that the package
    /// manager expects between a name and a version.
    pub(super) fn to_argument(&self, separator: char) -> String {
        match self {
            Self::Named(argument) | Self::File(argument) => argument.clone(),
            Self::Version(name, version) => format!("{name}{separator}{version}"),
        }
    }
}

/// A file of a package that has been modified since it was installed.
pub(super) struct AlteredFile {
    pub(super) path: String,
    /// RPM's letter for the file's type, such as `c` for configuration or `d` for documentation.
    /// `None` for an ordinary file.
    pub(super) kind: Option<char>,
}

impl AlteredFile {
    /// Parses the output of `rpm --verify`. `dpkg --verify` uses the same format.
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

/// A package manager, such as apt.
///
/// Callers validate package names before passing them. Each implementation reads the options that
/// it supports from `args`. A method fails if an option is malformed or the package manager reports
/// an error.
pub(super) trait PackageProvider {
    /// Returns the rules by which this package manager compares versions.
    fn scheme(&self) -> VersionScheme;

    /// Returns the package name without its architecture suffix, if that is the host's native
    /// architecture or means any architecture.
    fn normalize<'a>(&self, _: &Host, name: &'a str) -> &'a str {
        name
    }

    /// Reads the package database.
    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError>;

    /// Downloads the indexes of the repositories. Returns the result for `pkg.refresh_db`.
    fn refresh(&self, host: &Host, args: &Args) -> Result<Value, FunctionError>;

    /// Returns the available versions of each of `names` that a repository has. `names` must not be
    /// empty.
    fn available_versions(
        &self,
        host: &Host,
        names: &[String],
        args: &Args,
    ) -> Result<BTreeMap<String, AvailableVersions>, FunctionError>;

    /// Returns the packages and versions that an upgrade of the system would install.
    /// `dist_upgrade` selects apt's `dist-upgrade`, which may also add and remove packages.
    fn upgrades(
        &self,
        host: &Host,
        dist_upgrade: bool,
        args: &Args,
    ) -> Result<Versions, FunctionError>;

    /// Returns the extension that the name of a package file must have.
    fn suffix(&self) -> &'static str;

    /// Returns the version of the package in the package file `file`.
    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError>;

    /// Returns the name of the package that owns `path`, or an empty string if there is none.
    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError>;

    /// Returns the paths of the files in the package `name`, one on each line.
    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError>;

    /// Returns the files of the package `name` that have been modified since its installation.
    fn altered_files(&self, host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError>;

    /// Returns the packages that were installed as dependencies and are no longer needed.
    fn orphans(&self, host: &Host) -> Result<Vec<String>, FunctionError>;

    /// Returns all packages that removing `names` would remove. This includes dependent packages if
    /// the package manager can determine them.
    fn removals(&self, _: &Host, names: &[String]) -> Result<Vec<String>, FunctionError> {
        Ok(names.to_vec())
    }

    /// Installs `items` in one transaction. If `reinstall` is set, they are already installed and
    /// are installed again.
    fn install(
        &self,
        host: &HostMut,
        items: &[InstallItem],
        reinstall: bool,
        args: &Args,
    ) -> Result<(), FunctionError>;

    /// Removes the packages `names`. With `purge`, apt also deletes their configuration files, and
    /// pacman their unneeded dependencies.
    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        purge: bool,
        args: &Args,
    ) -> Result<(), FunctionError>;

    /// Upgrades all installed packages.
    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError>;

    /// Puts the packages `names` on hold, or releases them. Fails for every package manager except
    /// apt.
    fn hold(&self, _: &HostMut, names: &[String], _held: bool) -> Result<(), FunctionError> {
        let names = names.join(", ");
        Err(FunctionError::Failed(format!(
            "cannot hold or release {names}: holds are supported only with apt; exclude packages \
             in the package manager's own configuration instead"
        )))
    }
}

/// Returns whether `args` request that packages are downloaded but not installed. Salt accepts both
/// spellings of the argument.
pub(super) fn is_download_only(args: &Args) -> Result<bool, FunctionError> {
    Ok(args.flag("downloadonly", false)? || args.flag("download_only", false)?)
}
