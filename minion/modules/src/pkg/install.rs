//! Determines which of the requested packages the host lacks, and installs them.

use super::provider::{AvailableVersions, InstallItem, is_download_only};
use super::requested::{RequestedPackage, VersionRequest};
use super::{available_versions, inventory, is_newer_than_all, provider, refresh_once};
use crate::host::cannot;
use crate::paths::private_directory;
use crate::{Args, Fetched, FunctionError, Host, HostMut};
use saltern_wire::Value;
use saltern_wire::master_options::SaltVersion;
use std::collections::BTreeMap;
use std::path::Path;

/// A plan for installing packages. It groups the requested packages by the action that they need.
#[derive(Default)]
pub(super) struct InstallPlan {
    /// The packages that are not installed, or not in a matching version.
    pub(super) missing: Vec<RequestedPackage>,
    /// The packages that are installed but must be reinstalled.
    pub(super) to_reinstall: Vec<RequestedPackage>,
    /// The packages that need no action.
    pub(super) present: Vec<RequestedPackage>,
    /// The available versions of the packages that are requested in their latest version.
    pub(super) latest: BTreeMap<String, AvailableVersions>,
    /// The package files that have been fetched so far, by URL.
    files: BTreeMap<String, Fetched>,
}

impl InstallPlan {
    /// Compares the `requested` packages with the package database, and groups them by the action
    /// that they need.
    ///
    /// Fails if the database or the repositories cannot be queried, or a package file cannot be
    /// fetched.
    pub(super) fn plan(
        host: &Host,
        requested: &[RequestedPackage],
        args: &Args,
    ) -> Result<Self, FunctionError> {
        let latest =
            requested.iter().filter(|package| matches!(package.version, VersionRequest::Latest));
        let mut plan = Self {
            latest: available_versions(host, &package_names(latest), args)?,
            ..Self::default()
        };
        for package in requested {
            if !plan.is_installed(host, package, args)? {
                plan.missing.push(package.clone());
            } else if args.flag("reinstall", false)?
                || !altered_files(host, &package.name, args)?.is_empty()
            {
                plan.to_reinstall.push(package.clone());
            } else {
                plan.present.push(package.clone());
            }
        }

        Ok(plan)
    }

    /// Returns a plan for packages that the caller already knows to be missing.
    pub(super) fn for_missing(missing: Vec<RequestedPackage>) -> Self {
        Self { missing, ..Self::default() }
    }

    /// Returns whether any package must be installed or reinstalled.
    pub(super) fn is_needed(&self) -> bool {
        !(self.missing.is_empty() && self.to_reinstall.is_empty())
    }

    /// Installs and reinstalls the planned packages, then verifies the result in the package
    /// database. Packages that were on hold remain on hold.
    ///
    /// Fails if the package manager fails, or if a package is still not as requested afterwards.
    pub(super) fn execute(&mut self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        let provider = provider(host)?;
        let before = inventory(host)?;
        for (packages, reinstall) in [(&self.missing, false), (&self.to_reinstall, true)] {
            if packages.is_empty() {
                continue;
            }

            let package_dir =
                private_directory().map_err(cannot("write to", std::env::temp_dir()))?;
            let item =
                |package| to_install_item(host, package, &mut self.files, package_dir.path(), args);
            let items: Vec<InstallItem> = packages.iter().map(item).collect::<Result<_, _>>()?;

            // As in Salt, a hold of dpkg does not protect a package from a request that names it.
            // The holds of other packages stay in force.
            let held = package_names(packages.iter().filter(|it| before.held.contains(&it.name)));
            if !held.is_empty() {
                provider.hold(host, &held, /* held */ false)?;
            }
            let result = provider.install(host, &items, reinstall, args);

            // Restore the released holds, even if the installation failed.
            let released: Vec<String> =
                before.held.difference(&inventory(host)?.held).cloned().collect();
            if !released.is_empty() {
                // `true` puts the packages on hold.
                provider.hold(host, &released, true)?;
            }
            result?;
        }

        // A download alone leaves nothing to verify.
        if is_download_only(args)? {
            return Ok(());
        }

        // Do not rely on the package manager's exit code. Check each package again.
        for package in [&self.missing[..], &self.to_reinstall].concat() {
            let altered = altered_files(host, &package.name, args)?.join(", ");
            if !self.is_installed(host, &package, args)? || !altered.is_empty() {
                let after = inventory(host)?;
                let is_virtual = after.provided.contains(&package.name)
                    && !after.installed.contains_key(&package.name);
                let reason = if is_virtual {
                    "(it is a virtual package; specify a package that provides it, or set \
                     resolve_capabilities)"
                } else {
                    &altered
                };
                let message =
                    format!("The following packages failed to install/update: {package} {reason}");
                return Err(FunctionError::Failed(message.trim_end().into()));
            }
        }

        Ok(())
    }

    /// Returns whether the requested package is installed in an acceptable version.
    ///
    /// A missing package also counts if `only_upgrade` is set, or if `resolve_capabilities` is set
    /// and an installed package provides the name.
    fn is_installed(
        &mut self,
        host: &Host,
        RequestedPackage { name, version }: &RequestedPackage,
        args: &Args,
    ) -> Result<bool, FunctionError> {
        let provider = provider(host)?;
        let inventory = inventory(host)?;
        let Some(installed) = inventory.installed.get(name) else {
            // Another package can provide the name only if no real package has that name.
            let resolves = matches!(version, VersionRequest::Any | VersionRequest::Latest)
                && args.flag("resolve_capabilities", false)?;
            let is_provided = resolves && inventory.provided.contains(name);
            let is_virtual = is_provided
                && available_versions(host, std::slice::from_ref(name), args)?.is_empty();
            return Ok(is_virtual || args.flag("only_upgrade", false)?);
        };

        // `scheme` is the package manager's way of ordering versions. `installed` lists the
        // installed versions, separated by commas.
        let scheme = provider.scheme();
        let or_newer = args.flag("allow_updates", false)?;
        Ok(match version {
            VersionRequest::Any => true,
            VersionRequest::Latest => self
                .latest
                .get(name)
                .is_none_or(|offer| !is_newer_than_all(scheme, &offer.candidate, installed)),
            VersionRequest::Within(constraint) => {
                installed.split(',').any(|current| constraint.allows(scheme, current, or_newer))
            }
            VersionRequest::File(url) => {
                let file_version = provider.version_in(
                    host,
                    &fetch(host, url, &mut self.files, args)?.path().to_string_lossy(),
                )?;
                let or_newer = or_newer && host.salt_version() == SaltVersion::V3006;
                installed.split(',').any(|current| current == file_version)
                    || (or_newer && !is_newer_than_all(scheme, &file_version, installed))
            }
        })
    }
}

/// Refreshes the repository indexes, at most once per state run, if any package is requested in its
/// latest version. Returns whether any package is requested in that way.
///
/// Fails if the refresh fails.
pub(super) fn refresh_if_latest_requested(
    host: &Host,
    requested: &[RequestedPackage],
    args: &Args,
) -> Result<bool, FunctionError> {
    let needs_indexes =
        requested.iter().any(|package| matches!(package.version, VersionRequest::Latest));
    if needs_indexes {
        refresh_once(host, args)?;
    }
    Ok(needs_indexes)
}

pub(super) fn package_names<'a>(
    packages: impl IntoIterator<Item = &'a RequestedPackage>,
) -> Vec<String> {
    packages.into_iter().map(|package| package.name.clone()).collect()
}

/// Fetches the package file at `url`, unless the cache `files` already has it.
fn fetch<'a>(
    host: &Host,
    url: &str,
    files: &'a mut BTreeMap<String, Fetched>,
    args: &Args,
) -> Result<&'a Fetched, FunctionError> {
    if !files.contains_key(url) {
        files.insert(
            url.into(),
            host.fetch_with(url, args.saltenv(), args.flag("verify_ssl", true)?)?,
        );
    }
    Ok(&files[url])
}

/// Converts a requested package to the name, exact version or file that is passed to the package
/// manager.
///
/// A package file is copied into `dir` under a name with the extension that the package manager
/// requires. Fails if no available version meets the constraint.
fn to_install_item(
    host: &Host,
    package: &RequestedPackage,
    files: &mut BTreeMap<String, Fetched>,
    dir: &Path,
    args: &Args,
) -> Result<InstallItem, FunctionError> {
    let provider = provider(host)?;
    let name = &package.name;
    let query_available = || {
        Ok::<_, FunctionError>(
            available_versions(host, std::slice::from_ref(name), args)?.remove(name),
        )
    };
    match &package.version {
        VersionRequest::Any => Ok(InstallItem::Named(name.clone())),
        VersionRequest::Latest => Ok(query_available()?.map_or_else(
            || InstallItem::Named(name.clone()),
            |available| InstallItem::Version(name.clone(), available.candidate),
        )),
        VersionRequest::Within(constraint) => {
            let AvailableVersions { candidate, versions } = query_available()?.unwrap_or_default();
            let scheme = provider.scheme();
            let or_newer = false;
            let matching =
                || versions.iter().filter(|version| constraint.allows(scheme, version, or_newer));

            // Prefer the package manager's own candidate, because that respects pinning. Otherwise
            // take the newest version that matches.
            let ignore_epoch = false;
            let best = matching().find(|version| **version == candidate);
            let best = best.or_else(|| {
                matching().max_by(|left, right| scheme.compare(left, right, ignore_epoch))
            });
            let no_match = || {
                FunctionError::Failed(format!(
                    "no repository has a version that matches {package}; the available versions \
                     are {versions:?}"
                ))
            };
            Ok(InstallItem::Version(name.clone(), best.ok_or_else(no_match)?.clone()))
        }
        VersionRequest::File(url) => {
            let copy = dir.join(format!("{name}{}", provider.suffix()));
            let mut package = fetch(host, url, files, args)?.open()?;
            let copied = std::fs::File::create(&copy)
                .and_then(|mut file| std::io::copy(&mut package, &mut file));
            copied.map_err(cannot("write", &copy))?;
            Ok(InstallItem::File(copy.display().to_string()))
        }
    }
}

/// Returns the modified files of the installed package `name`. Returns an empty list unless the
/// `pkg_verify` argument is set. File types (such as `config` or `doc`) that this argument lists
/// under `ignore_types` are left out.
fn altered_files(host: &Host, name: &str, args: &Args) -> Result<Vec<String>, FunctionError> {
    if args.non_empty("pkg_verify").is_none() || !inventory(host)?.installed.contains_key(name) {
        return Ok(Vec::new());
    }

    let types = args
        .list("pkg_verify")
        .iter()
        .filter_map(|option| option["ignore_types"].as_array())
        .flatten();
    let ignored: Vec<Option<char>> =
        types.filter_map(Value::as_str).map(|kind| kind.chars().next()).collect();
    let files = provider(host)?.altered_files(host, name)?.into_iter();
    Ok(files.filter(|file| !ignored.contains(&file.kind)).map(|file| file.path).collect())
}
