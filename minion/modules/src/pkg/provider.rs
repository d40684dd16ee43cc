//! The interface between the `pkg.*` functions and a package manager.

use super::update_provider::UpdateProvider;
use super::version::VersionScheme;
use crate::limit::Layer;
use crate::{Args, FunctionError, Host, HostMut, Program, ProgramOutput, python};
use saltern_wire::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::time::Duration;

/// The default number of seconds to wait for the package manager's lock. It is long enough for the
/// daily run of unattended-upgrades, and short enough for an operator who is waiting.
const LOCK_TIMEOUT_S: u32 = 120;

/// The packages that are on hold. The value is the version or condition to which the hold is
/// limited, such as `1.2-3` or `>=2`, or an empty string.
pub(super) type Holds = BTreeMap<String, String>;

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
    /// The names of the packages that are on hold, if the package database records that.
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
    /// Returns the name of the package, or `None` for a package file.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Named(name) | Self::Version(name, _) => Some(name),
            Self::File(_) => None,
        }
    }

    /// Returns this item as a command-line argument. `separator` is the character that the package
    /// manager expects between a name and a version.
    pub(super) fn to_argument(&self, separator: char) -> String {
        match self {
            Self::Named(argument) | Self::File(argument) => argument.clone(),
            Self::Version(name, version) => format!("{name}{separator}{version}"),
        }
    }
}

/// The names of the packages in a package group.
#[derive(Default)]
pub(super) struct Group {
    pub(super) mandatory: Vec<String>,
    /// The packages that are installed with the group unless they are skipped.
    pub(super) default: Vec<String>,
    pub(super) optional: Vec<String>,
}

/// A package file in the package manager's cache.
pub(super) struct Download {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) path: String,
    pub(super) metadata: Metadata,
}

impl Download {
    /// Returns the package files of `provider` below `dirs`. `name_in` returns the name of the
    /// package in a file. Incomplete downloads are left out.
    pub(super) fn find(
        host: &Host,
        provider: &dyn PackageProvider,
        dirs: &[&str],
        name_in: fn(&Host, &str) -> Result<String, FunctionError>,
    ) -> Result<Vec<Self>, FunctionError> {
        let mut downloads = Vec::new();
        for dir in dirs {
            for (path, metadata) in host.walk(dir, usize::MAX)? {
                let file = host.path(&path).display().to_string();
                if !metadata.is_file()
                    || !file.ends_with(provider.suffix())
                    || path.parent().is_some_and(|parent| parent.ends_with("partial"))
                {
                    continue;
                }

                let Ok(name) = name_in(host, &file) else { continue };
                let version = provider.version_in(host, &file)?;
                downloads.push(Self { name, version, path: path.display().to_string(), metadata });
            }
        }
        Ok(downloads)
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
pub(super) trait PackageProvider: UpdateProvider {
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

    /// Returns whether a hold can be limited to some versions of a package.
    fn has_versioned_holds(&self) -> bool {
        false
    }

    /// Returns the packages that are on hold.
    fn holds(&self, _: &Host) -> Result<Holds, FunctionError> {
        Ok(Holds::new())
    }

    /// Puts the packages `names` on hold, or releases them. With [versioned
    /// holds](Self::has_versioned_holds), a name to hold may be followed by a condition.
    fn hold(&self, _: &HostMut, _names: &[String], _held: bool) -> Result<(), FunctionError> {
        Err(lacks("holds"))
    }

    /// Returns the package files that were downloaded.
    fn downloads(&self, _: &Host) -> Result<Vec<Download>, FunctionError> {
        Err(lacks("a list of downloads"))
    }

    /// Describes the installed packages among `names` for `pkg.info_installed`, or all packages if
    /// `names` is empty.
    fn info(&self, _: &Host, _names: &[String], _: &Args) -> Result<Map, FunctionError> {
        Err(lacks("descriptions of packages"))
    }

    /// Returns the packages of the group `name`, or `None` if there is no such group.
    fn group(&self, _: &Host, _name: &str, _: &Args) -> Result<Option<Group>, FunctionError> {
        Err(lacks("package groups"))
    }
}

/// Returns the error for a `feature` that Salt does not have for the host's package manager either.
pub(super) fn lacks(feature: &str) -> FunctionError {
    FunctionError::Failed(format!(
        "the provider for this host's package manager does not support {feature}; run the package \
         manager with cmd.run"
    ))
}

/// Adds the variables to `program` that the setting `system-environment` has for the module `pkg`,
/// or for `module`, which is Salt's name for the provider.
pub(super) fn configured_environment(host: &Host, module: &str, mut program: Program) -> Program {
    for layer in [Layer::Config, Layer::Pillar] {
        let setting = host.tree().setting(layer, "system-environment").unwrap_or_default();
        for module in ["pkg", module] {
            for (name, value) in setting["modules"][module]["_"].as_object().into_iter().flatten() {
                program = program.env(name, python::text(value));
            }
        }
    }
    program
}

/// Runs a package manager, and retries once a second while another process holds its lock. Fails
/// after `lock_timeout` seconds.
///
/// `lock_message` returns the line of the output that reports the lock, if there is one.
pub(super) fn run_when_unlocked(
    host: &Host,
    program: &Program,
    args: &Args,
    lock_message: fn(&ProgramOutput) -> Option<&str>,
) -> Result<ProgramOutput, FunctionError> {
    let timeout_s = args.integer("lock_timeout")?.unwrap_or(LOCK_TIMEOUT_S);
    let mut waited_s = 0;
    loop {
        let output = host.query(program)?;
        let Some(message) = lock_message(&output) else { return Ok(output) };

        if waited_s == timeout_s {
            return Err(FunctionError::Failed(format!(
                "timed out after {timeout_s} s waiting for the package manager's lock \
                 ({message}); try again when that process has exited, or raise lock_timeout"
            )));
        }

        host.sleep(Duration::from_secs(1))?;
        waited_s += 1;
    }
}

/// Returns whether `args` request that packages are downloaded but not installed. Salt accepts both
/// spellings of the argument.
pub(super) fn is_download_only(args: &Args) -> Result<bool, FunctionError> {
    Ok(args.flag("downloadonly", false)? || args.flag("download_only", false)?)
}
