//! Installing: which of the wanted packages the host lacks, and the transaction that brings them.

use super::provider::{Item, Offer};
use super::wanted::{Version, Wanted};
use super::{inventory, newer, offers, provider, refresh_once};
use crate::host::cannot;
use crate::{Args, Fetched, FunctionError, Host, HostMut};
use saltern_wire::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Wanted packages, sorted by what has to be done.
#[derive(Default)]
pub(super) struct Installation {
    /// Not there, or in another version.
    pub(super) missing: Vec<Wanted>,
    /// There, and to be installed again.
    pub(super) again: Vec<Wanted>,
    pub(super) present: Vec<Wanted>,
    /// What the repositories have of the packages that are wanted in their latest version.
    pub(super) latest: BTreeMap<String, Offer>,
    /// Package files that the look had to fetch, by URL.
    files: BTreeMap<String, Fetched>,
}

impl Installation {
    pub(super) fn plan(host: &Host, wanted: &[Wanted], args: &Args) -> Result<Self, FunctionError> {
        let latest = wanted.iter().filter(|package| matches!(package.version, Version::Latest));
        let mut plan = Self { latest: offers(host, &names(latest), args)?, ..Self::default() };
        for package in wanted {
            if !plan.is_installed(host, package, args)? {
                plan.missing.push(package.clone());
            } else if args.flag("reinstall", false)?
                || !altered(host, &package.name, args)?.is_empty()
            {
                plan.again.push(package.clone());
            } else {
                plan.present.push(package.clone());
            }
        }

        Ok(plan)
    }

    pub(super) fn is_needed(&self) -> bool {
        !(self.missing.is_empty() && self.again.is_empty())
    }

    /// Installs, and makes sure that the database then shows it. Packages that were held stay so.
    pub(super) fn carry_out(&mut self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        let provider = provider(host)?;
        let before = inventory(host)?;
        for (packages, again) in [(&self.missing, false), (&self.again, true)] {
            if packages.is_empty() {
                continue;
            }

            let links = tempfile::tempdir().map_err(cannot("write to", std::env::temp_dir()))?;
            let item = |package| item(host, package, &mut self.files, links.path(), args);
            let items: Vec<Item> = packages.iter().map(item).collect::<Result<_, _>>()?;
            let installed = provider.install(host, &items, again, args);
            let released: Vec<String> =
                before.held.difference(&inventory(host)?.held).cloned().collect();
            if !released.is_empty() {
                provider.hold(host, &released, true)?;
            }
            installed?;
        }

        if args.flag("downloadonly", args.flag("download_only", false)?)? {
            return Ok(());
        }

        for package in [&self.missing[..], &self.again].concat() {
            let altered = altered(host, &package.name, args)?.join(", ");
            if !self.is_installed(host, &package, args)? || !altered.is_empty() {
                let after = inventory(host)?;
                let is_virtual = after.provided.contains(&package.name)
                    && !after.installed.contains_key(&package.name);
                let why = if is_virtual {
                    "(it is virtual: name its provider, or set resolve_capabilities)"
                } else {
                    &altered
                };
                let message =
                    format!("The following packages failed to install/update: {package} {why}");
                return Err(FunctionError::Failed(message.trim_end().into()));
            }
        }

        Ok(())
    }

    fn is_installed(
        &mut self,
        host: &Host,
        Wanted { name, version }: &Wanted,
        args: &Args,
    ) -> Result<bool, FunctionError> {
        let provider = provider(host)?;
        let inventory = inventory(host)?;
        let Some(installed) = inventory.installed.get(name) else {
            // Another package stands in only for a name that is purely virtual.
            let resolves = matches!(version, Version::Any | Version::Latest)
                && args.flag("resolve_capabilities", false)?;
            let is_provided = resolves && inventory.provided.contains(name);
            let is_virtual =
                is_provided && offers(host, std::slice::from_ref(name), args)?.is_empty();
            return Ok(is_virtual || args.flag("only_upgrade", false)?);
        };

        let scheme = provider.scheme();
        let or_newer = args.flag("allow_updates", false)?;
        Ok(match version {
            Version::Any => true,
            Version::Latest => self
                .latest
                .get(name)
                .is_none_or(|offer| !newer(scheme, &offer.candidate, installed)),
            Version::Within(constraint) => {
                installed.split(',').any(|have| constraint.allows(scheme, have, or_newer))
            }
            Version::File(url) => {
                let packed = provider.version_in(
                    host,
                    &fetch(host, url, &mut self.files, args)?.path().to_string_lossy(),
                )?;
                installed.split(',').any(|have| have == packed)
                    || (or_newer && !newer(scheme, &packed, installed))
            }
        })
    }
}

/// Refreshes the indexes if the plan for `wanted` depends on them, and says whether it does.
pub(super) fn refresh_for(
    host: &Host,
    wanted: &[Wanted],
    args: &Args,
) -> Result<bool, FunctionError> {
    let depends = wanted.iter().any(|package| matches!(package.version, Version::Latest));
    if depends {
        refresh_once(host, args)?;
    }
    Ok(depends)
}

pub(super) fn names<'a>(packages: impl IntoIterator<Item = &'a Wanted>) -> Vec<String> {
    packages.into_iter().map(|package| package.name.clone()).collect()
}

fn fetch<'a>(
    host: &Host,
    url: &str,
    files: &'a mut BTreeMap<String, Fetched>,
    args: &Args,
) -> Result<&'a Fetched, FunctionError> {
    if !files.contains_key(url) {
        files.insert(url.into(), host.fetch(url, args.saltenv())?);
    }
    Ok(&files[url])
}

/// What the package manager is asked for. A file gets a name in `dir` that ends as it has to.
fn item(
    host: &Host,
    package: &Wanted,
    files: &mut BTreeMap<String, Fetched>,
    dir: &Path,
    args: &Args,
) -> Result<Item, FunctionError> {
    let provider = provider(host)?;
    let name = &package.name;
    let offer =
        || Ok::<_, FunctionError>(offers(host, std::slice::from_ref(name), args)?.remove(name));
    match &package.version {
        Version::Any => Ok(Item::Named(name.clone())),
        Version::Latest => Ok(offer()?.map_or_else(
            || Item::Named(name.clone()),
            |offer| Item::Version(name.clone(), offer.candidate),
        )),
        Version::Within(constraint) => {
            let Offer { candidate, versions } = offer()?.unwrap_or_default();
            let scheme = provider.scheme();
            let fitting =
                || versions.iter().filter(|version| constraint.allows(scheme, version, false));

            // The candidate goes first, because it honours pins.
            let best = fitting().find(|version| **version == candidate);
            let best =
                best.or_else(|| fitting().max_by(|left, right| scheme.compare(left, right, false)));
            let none = || {
                FunctionError::Failed(format!(
                    "No repository has {package}: the versions are {versions:?}"
                ))
            };
            Ok(Item::Version(name.clone(), best.ok_or_else(none)?.clone()))
        }
        Version::File(url) => {
            let copy = dir.join(format!("{name}{}", provider.suffix()));
            let mut package = fetch(host, url, files, args)?.open()?;
            let copied = std::fs::File::create(&copy)
                .and_then(|mut file| std::io::copy(&mut package, &mut file));
            copied.map_err(cannot("write", &copy))?;
            Ok(Item::File(copy.display().to_string()))
        }
    }
}

/// With `pkg_verify`, the files of an installed package that have been altered and are not of its
/// `ignore_types`.
fn altered(host: &Host, name: &str, args: &Args) -> Result<Vec<String>, FunctionError> {
    if args.filled("pkg_verify").is_none() || !inventory(host)?.installed.contains_key(name) {
        return Ok(Vec::new());
    }

    let types = args
        .list("pkg_verify")
        .iter()
        .filter_map(|option| option["ignore_types"].as_array())
        .flatten();
    let ignored: Vec<Option<char>> =
        types.filter_map(Value::as_str).map(|kind| kind.chars().next()).collect();
    let files = provider(host)?.altered(host, name)?.into_iter();
    Ok(files.filter(|file| !ignored.contains(&file.kind)).map(|file| file.path).collect())
}
