//! The interface between a package manager and `pkg.inventory`, `pkg.reboot_reasons` and
//! `pkg.patched`.
//!
//! A provider only answers questions and runs transactions. The rules of a patch run are in
//! [`super::patched`], and those about kernels in [`super::kernel`].

use super::provider::{Versions, lacks};
use crate::{Args, FunctionError, Host, HostMut};
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use saltern_wire::text::truncate;
use std::collections::BTreeSet;

/// The maximum length of a quotation from the package manager. A plan can have one for each
/// package.
const QUOTED_CHARS_MAX: usize = 500;

/// Everything that one run of the package manager changes. Packages have their
/// [qualified names](UpdateProvider::qualified_name).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Transaction {
    /// The versions to install, both upgrades and new dependencies.
    pub(super) install: Versions,
    /// The packages in `install` whose installed versions stay, as with kernels under RPM.
    pub(super) alongside: BTreeSet<String>,
    /// The name and version of each obsoleted package or old kernel to remove. A version that an
    /// upgrade replaces is not listed.
    pub(super) remove: BTreeSet<(String, String)>,
}

/// The package manager's answer to a request for exact versions.
#[derive(Debug)]
pub(super) enum Simulation {
    /// The request needs this transaction.
    Possible(Transaction),
    /// The request cannot be met, for this reason.
    Impossible(String),
}

/// The part of a package manager that lists and installs updates.
///
/// Only [`Self::refresh_strictly`] and [`Self::apply`] may use the network or change a watched
/// path. `args` may hold `lock_timeout`.
pub(super) trait UpdateProvider {
    /// Returns the paths whose metadata changes with the package database, the holds, the pins, the
    /// indexes or the sources. The last component may be a glob with `*`.
    fn watched_paths(&self) -> &'static [&'static str];

    /// Returns the name that a package has in `pkg.list_pkgs`, which includes a foreign
    /// architecture.
    fn qualified_name(&self, host: &Host, name: &str, architecture: &str) -> String;

    /// Returns each installed version of each package, in any order.
    fn packages(&self, host: &Host) -> Result<Vec<InstalledPackage>, FunctionError>;

    /// Returns the updates of `installed` in the local indexes. They include those that are on hold
    /// or cannot be installed. A package with successors can have several. A version that a hold
    /// blocks then comes after the one that can be installed.
    ///
    /// Fails if the list could be incomplete, as it is without a repository or without the index of
    /// one.
    fn updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
    ) -> Result<Vec<PackageUpdate>, FunctionError>;

    /// Fails if the host lacks the repository in which its vendor publishes security updates. An
    /// empty list of updates then means nothing.
    fn check_security_source(&self, _: &Host) -> Result<(), FunctionError> {
        Ok(())
    }

    /// Downloads the indexes for [`Self::updates`]. Fails unless every repository has delivered a
    /// valid one. The caller records the result.
    fn refresh_strictly(&self, host: &Host, args: &Args) -> Result<(), FunctionError>;

    /// Returns the package manager's own reasons for a reboot. The caller examines the kernels and
    /// `/run/reboot-required`.
    fn reboot_reasons(&self, _: &Host) -> Result<Vec<String>, FunctionError> {
        Ok(Vec::new())
    }

    /// Returns the name of an enabled program that installs updates by itself, if there is one.
    fn automatic_updater(&self, _: &Host) -> Result<Option<&'static str>, FunctionError> {
        Ok(None)
    }

    /// Fails, with the remedy, if the host cannot be patched now, as after an interrupted
    /// transaction.
    fn check_patchable(&self, _: &Host, _: &Args) -> Result<(), FunctionError> {
        Ok(())
    }

    /// Returns the packages among `updates` whose vendor releases the update in phases, and has not
    /// reached this host yet.
    fn deferred(&self, _: &Host, _updates: &Versions) -> Result<Vec<String>, FunctionError> {
        Ok(Vec::new())
    }

    /// Returns whether installing the package `name` puts a kernel into `/boot`.
    fn is_kernel_image(&self, _name: &str) -> bool {
        false
    }

    /// Works out the transaction that installs exactly the versions in `install`, which is not
    /// empty, and their dependencies.
    ///
    /// The request is impossible if a dependency cannot be met, if a pin forbids a version, or if
    /// it removes a package that is neither obsoleted nor an old kernel.
    fn simulate(
        &self,
        _: &Host,
        _install: &Versions,
        _: &Args,
    ) -> Result<Simulation, FunctionError> {
        Err(lacks("pkg.patched"))
    }

    /// Runs a transaction that [`Self::simulate`] has returned. Modified configuration files stay.
    /// A new package is marked as a dependency, and the others keep their marks.
    ///
    /// If a version cannot be downloaded, fails before the first change and names that version.
    fn apply(&self, _: &HostMut, _: &Transaction, _: &Args) -> Result<(), FunctionError> {
        Err(lacks("pkg.patched"))
    }
}

/// Returns the beginning of the package manager's `output` as one line, for a message.
pub(super) fn one_line(output: &str) -> String {
    truncate(&Vec::from_iter(output.split_whitespace()).join(" "), QUOTED_CHARS_MAX)
}
