//! The parts of the inventory and of patch runs that dnf and zypper share.
//!
//! An advisory names the version of a package that has a fix, and every later version has the fix
//! too. So an update is a security update if such a version lies between the installed version and
//! the new one, even if the repository no longer has that version.

use super::provider::Versions;
use super::update_provider::{Transaction, one_line};
use super::version::VersionScheme;
use super::{is_newer_than_all, rpm};
use crate::{FunctionError, Host, ProgramOutput};
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use std::collections::BTreeSet;

/// One version of a package in the output of a package manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Package {
    pub(super) name: String,
    pub(super) architecture: String,
    pub(super) version: String,
}

/// A package that obsoletes installed ones.
pub(super) struct Successor {
    pub(super) package: Package,
    /// The names of the obsoleted packages, without an architecture.
    pub(super) obsoleted: Vec<String>,
}

/// The packages in a host's indexes that could replace installed ones.
pub(super) struct Candidates {
    /// The newer versions of installed packages, including those on hold.
    pub(super) upgrades: Vec<Package>,
    /// The successors that a full update would install.
    pub(super) successors: Vec<Successor>,
    /// The successors that a full update would install if no package were locked. Those that are
    /// also in `successors` may be missing.
    pub(super) without_locks: Vec<Successor>,
}

/// The name and version of each package in a security advisory.
pub(super) type SecurityFixes = BTreeSet<(String, String)>;

impl Package {
    pub(super) fn new(name: &str, architecture: &str, version: &str) -> Self {
        let version = rpm::plain_version(version);
        Self { name: name.into(), architecture: architecture.into(), version }
    }

    pub(super) fn qualified_name(&self, host: &Host) -> String {
        rpm::qualified_name(host, &self.name, &self.architecture)
    }
}

/// Returns each installed version of each package. `is_held` is given a package's name.
pub(super) fn installed_packages(
    host: &Host,
    is_held: impl Fn(&str) -> bool,
) -> Result<Vec<InstalledPackage>, FunctionError> {
    let query =
        host.tool("rpm --query --all --queryformat").arg(r"%{NAME} %{ARCH} %{EVR} %{SOURCERPM}\n");

    // rpm can exit with 0 although it has skipped a damaged part of its database.
    let output = host.query(&query)?;
    if let Some(error) = output.stderr.lines().find(|line| line.starts_with("error:")) {
        return Err(FunctionError::Failed(format!(
            "cannot read the RPM database ({error}); repair it with `rpm --rebuilddb`"
        )));
    }

    let mut packages = Vec::new();
    for line in output.checked()?.lines() {
        let mut words = line.split(' ');
        let (Some(name), Some(architecture), Some(version)) =
            (words.next(), words.next(), words.next())
        else {
            return Err(unexpected_output("rpm", line));
        };
        if name == rpm::KEY_PACKAGE {
            continue;
        }

        // The source is `NAME-VERSION-RELEASE.src.rpm`, which has no epoch.
        let version = rpm::plain_version(version);
        let source = words.next().and_then(|file| rpm::split_name(file.rsplitn(3, '.').nth(2)?));
        let (source, source_version) = source.unwrap_or((name, &version));
        let lacks_epoch = version.split_once(':').is_some_and(|(_, rest)| rest == source_version);
        packages.push(InstalledPackage {
            name: name.into(),
            architecture: architecture.into(),
            source: source.into(),
            source_version: if lacks_epoch { version.clone() } else { source_version.into() },
            version,
            is_held: is_held(name),
        });
    }
    Ok(packages)
}

/// Returns the newest version of each of `packages`, by qualified name.
pub(super) fn newest_versions(host: &Host, packages: &[Package]) -> Versions {
    let mut sorted = Vec::from_iter(packages);
    sorted.sort_by(|left, right| VersionScheme::Rpm.compare(&left.version, &right.version, false));
    sorted.iter().map(|package| (package.qualified_name(host), package.version.clone())).collect()
}

impl Candidates {
    /// Returns all offered packages.
    pub(super) fn packages(&self) -> impl Iterator<Item = &Package> {
        self.upgrades.iter().chain(self.successor_packages())
    }

    /// Returns the packages that obsolete others, whether or not a lock blocks them.
    pub(super) fn successor_packages(&self) -> impl Iterator<Item = &Package> {
        self.successors.iter().chain(&self.without_locks).map(|successor| &successor.package)
    }

    /// Returns the updates of `installed`. `fixes` is `None` if the host has no advisories.
    pub(super) fn to_updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
        fixes: Option<&SecurityFixes>,
    ) -> Vec<PackageUpdate> {
        // A version that a lock blocks must not hide an earlier one that can be installed.
        let mut updates = newest_updates(host, installed, &self.upgrades, &self.successors, fixes);
        updates.extend(newest_updates(host, installed, &[], &self.without_locks, fixes));
        updates
    }
}

/// Returns an update for the newest version of each package in `upgrades` and `successors`, unless
/// that version or a newer one is installed.
///
/// A successor is an update of each package that it obsoletes. So a package that is split has
/// several updates.
fn newest_updates(
    host: &Host,
    installed: &[InstalledPackage],
    upgrades: &[Package],
    successors: &[Successor],
    fixes: Option<&SecurityFixes>,
) -> Vec<PackageUpdate> {
    let is_newer = |new: &str, old: &str| is_newer_than_all(VersionScheme::Rpm, new, old);

    let mut offers = upgrades.to_vec();
    offers.extend(successors.iter().map(|successor| successor.package.clone()));

    let mut newest = newest_versions(host, &offers);
    let mut updates = Vec::new();
    for offer in offers {
        let name = offer.qualified_name(host);
        let Some(version) = newest.remove(&name) else { continue };

        // An update can change the architecture from or to `noarch`.
        let current = Vec::from_iter(installed.iter().filter(|package| {
            package.name == offer.name
                && rpm::qualified_name(host, &package.name, &package.architecture) == name
        }));
        let is_pending = |new: &str| current.iter().all(|old| is_newer(new, &old.version));
        if !is_pending(&version) {
            continue;
        }

        let is_included = |(name, fixed): &(String, String)| {
            *name == offer.name && is_pending(fixed) && !is_newer(fixed, &version)
        };
        let architecture = current.first().map_or(&offer.architecture, |old| &old.architecture);
        let update = PackageUpdate {
            name: offer.name.clone(),
            architecture: architecture.clone(),
            is_security: fixes.map(|fixes| fixes.iter().any(is_included)),
            version,
            successor: None,
        };

        let obsoleted = successors
            .iter()
            .filter(|successor| successor.package.qualified_name(host) == name)
            .flat_map(|successor| &successor.obsoleted);
        let obsoleted = BTreeSet::from_iter(obsoleted.filter(|old| **old != offer.name));
        let replaced = Vec::from_iter(installed.iter().filter(|old| obsoleted.contains(&old.name)));
        updates.extend(replaced.iter().map(|old| PackageUpdate {
            name: old.name.clone(),
            architecture: old.architecture.clone(),
            successor: Some(name.clone()),
            ..update.clone()
        }));
        if replaced.is_empty() || !current.is_empty() {
            updates.push(update);
        }
    }
    updates
}

/// The packages that a package manager shows before it runs a transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// The packages that replace no other version of themselves.
    pub(super) added: Vec<Package>,
    /// The packages that do, whether they are newer or older.
    pub(super) changed: Vec<Package>,
    /// The packages that are removed, obsoleted or replaced.
    pub(super) removed: Vec<Package>,
}

impl Summary {
    /// Converts this summary to a transaction. Fails if it installs two versions of one package,
    /// which a plan cannot show.
    pub(super) fn to_transaction(&self, host: &Host) -> Result<Transaction, FunctionError> {
        let mut transaction = Transaction::default();
        for package in self.added.iter().chain(&self.changed) {
            let Package { name, version, .. } = package;
            let other = transaction.install.insert(package.qualified_name(host), version.clone());
            if let Some(other) = other.filter(|other| other != version) {
                return Err(FunctionError::Failed(format!(
                    "the updates need both {other} and {version} of {name}; install one of them \
                     with pkg.install first"
                )));
            }
        }

        let inventory = super::inventory(host)?;
        let added = self.added.iter().map(|package| package.qualified_name(host));
        transaction.alongside =
            added.filter(|name| inventory.installed.contains_key(name)).collect();

        let changed = newest_versions(host, &self.changed);
        let removed =
            self.removed.iter().map(|old| (old.qualified_name(host), old.version.clone()));
        transaction.remove = removed.filter(|(name, _)| !changed.contains_key(name)).collect();
        Ok(transaction)
    }
}

/// Returns the packages that `transaction` has installed as dependencies, also if it has failed
/// halfway. `before` are the packages that the host had until then.
///
/// The successor of an obsoleted package is not among them, because nothing may depend on it, and
/// `pkg.autoremove` would then remove it.
pub(super) fn new_dependencies(
    host: &Host,
    transaction: &Transaction,
    before: &Versions,
) -> Result<Vec<String>, FunctionError> {
    let after = super::inventory(host)?;
    let is_new =
        |name: &&String| !before.contains_key(*name) && after.installed.contains_key(*name);

    let mut dependencies = Vec::new();
    for name in transaction.install.keys().filter(is_new) {
        let query = host.tool(r"rpm --query --queryformat [%{OBSOLETENAME}\n]").arg(name);
        if !host.output(&query)?.lines().any(|obsoleted| before.contains_key(obsoleted)) {
            dependencies.push(name.clone());
        }
    }
    Ok(dependencies)
}

/// Fails if the `output` of a transaction reports that a package's script has failed. RPM only
/// warns about the scripts that run after the files are in place.
pub(super) fn check_scripts(output: &ProgramOutput) -> Result<(), FunctionError> {
    let mut lines = output.stdout.lines().chain(output.stderr.lines());
    let failure = lines.find(|line| {
        line.contains(" scriptlet failed") || line.contains(" scriptlet in rpm package ")
    });
    let Some(line) = failure else { return Ok(()) };
    Err(FunctionError::Failed(format!(
        "a package's script has failed ({}); find the cause in the package manager's log, and \
         install the package again",
        one_line(line)
    )))
}

/// Returns whether the systemd timer `name` is enabled.
pub(super) fn is_timer_enabled(host: &Host, name: &str) -> bool {
    host.link(format!("/etc/systemd/system/timers.target.wants/{name}")).is_some()
}

/// Returns the error for a host without a repository, whose list of updates would be empty.
pub(super) fn no_repository() -> FunctionError {
    FunctionError::Failed(
        "this host has no enabled repository; add one with pkgrepo.managed".into(),
    )
}

/// Returns the error for `text` from `program` that does not have the expected form.
pub(super) fn unexpected_output(program: &str, text: &str) -> FunctionError {
    FunctionError::Failed(format!(
        "cannot understand the output of {program} at {:?}; report this with the version of \
         {program}",
        one_line(text)
    ))
}
