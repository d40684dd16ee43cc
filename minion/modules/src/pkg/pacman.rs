//! The package provider for pacman.
//!
//! Installing a package upgrades the rest of the system only with `sysupgrade=True`.
//!
//! Arch Linux does not support partial upgrades. So there is no `pkg.patched`, and `pkg.inventory`
//! refreshes its own copy of the indexes. With newer indexes in pacman's database, the next
//! installation would be a partial upgrade.

use super::provider::{
    AlteredFile, AvailableVersions, Group, InstallItem, Inventory, PackageProvider, Versions,
    is_download_only,
};
use super::refresh_record::cache_writer;
use super::update_provider::UpdateProvider;
use super::version::VersionScheme;
use crate::host::cache_dir;
use crate::{Args, FunctionError, Host, HostMut, Program};
use saltern_wire::Value;
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use saltern_wire::target::Glob;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The database of installed packages, which has a directory for each.
const LOCAL_DATABASE: &str = "/var/lib/pacman/local";

/// The package provider for Arch Linux.
pub(super) struct Pacman;

impl PackageProvider for Pacman {
    fn scheme(&self) -> VersionScheme {
        VersionScheme::Pacman
    }

    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError> {
        let mut inventory = Inventory::default();
        let mut name = "";
        let listing = run_query(host, &host.tool("pacman --query --info"))?;
        for (field, value) in listing.lines().filter_map(|line| line.split_once(" : ")) {
            match field.trim_end() {
                "Name" => name = value,
                "Version" => drop(inventory.installed.insert(name.into(), value.into())),
                "Provides" if value != "None" => {
                    let provided =
                        value.split_whitespace().filter_map(|item| item.split('=').next());
                    inventory.provided.extend(provided.map(Into::into));
                }
                _ => {}
            }
        }

        Ok(inventory)
    }

    fn refresh(&self, host: &Host, _: &Args) -> Result<Value, FunctionError> {
        host.output(&host.tool("pacman --sync --refresh")).map(|_| Value::Bool(true))
    }

    fn available_versions(
        &self,
        host: &Host,
        names: &[String],
        _: &Args,
    ) -> Result<BTreeMap<String, AvailableVersions>, FunctionError> {
        let mut available = BTreeMap::new();
        for line in host.output(&host.tool("pacman --sync --list"))?.lines() {
            if let [_, name, version, ..] = line.split(' ').collect::<Vec<_>>()[..]
                && names.iter().any(|requested| requested == name)
            {
                // The first repository that has the package provides the candidate version.
                let first =
                    || AvailableVersions { candidate: version.into(), versions: Vec::new() };
                available.entry(name.into()).or_insert_with(first).versions.push(version.into());
            }
        }
        Ok(available)
    }

    fn upgrades(&self, host: &Host, _: bool, _: &Args) -> Result<Versions, FunctionError> {
        let upgrade = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [name, _, "->", version] => Some((name.to_owned(), version.to_owned())),
            _ => None,
        };
        Ok(run_query(host, &host.tool("pacman --query --upgrades"))?
            .lines()
            .filter_map(upgrade)
            .collect())
    }

    fn suffix(&self) -> &'static str {
        ".pkg.tar"
    }

    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError> {
        Ok(host
            .output(&host.tool("pacman --query --file").arg(file))?
            .rsplit(' ')
            .take(1)
            .collect())
    }

    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError> {
        Ok(host.query(&host.tool("pacman --query --quiet --owns --").arg(path))?.stdout)
    }

    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError> {
        host.output(&host.tool("pacman --query --quiet --list").arg(name))
    }

    fn altered_files(&self, host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError> {
        Ok(AlteredFile::parse(&run_query(
            host,
            &host.tool("pacman --query --quiet --check").arg(name),
        )?))
    }

    fn orphans(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        Ok(run_query(host, &host.tool("pacman --query --quiet --deps --unrequired"))?
            .lines()
            .map(Into::into)
            .collect())
    }

    fn install(
        &self,
        host: &HostMut,
        items: &[InstallItem],
        reinstall: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        let pacman = match items {
            [InstallItem::File(_), ..] => host.tool("pacman --noconfirm --upgrade"),
            _ => host
                .tool("pacman --noconfirm --sync")
                .args(args.switches(&[("sysupgrade", "--sysupgrade")])?),
        };

        let pacman = pacman.args(is_download_only(args)?.then_some("--downloadonly"));
        let install = pacman
            .args((!reinstall).then_some("--needed"))
            .args(items.iter().map(|item| item.to_argument('=')));
        host.run(&install)?.checked().map(drop)
    }

    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        purge: bool,
        _: &Args,
    ) -> Result<(), FunctionError> {
        let remove = host.tool("pacman --noconfirm --remove").args(purge.then_some("--recursive"));
        host.run(&remove.args(names))?.checked().map(drop)
    }

    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        let upgrade = host
            .tool("pacman --noconfirm --sync --sysupgrade")
            .args(is_download_only(args)?.then_some("--downloadonly"));
        host.run(&upgrade)?.checked().map(drop)
    }

    /// Returns the packages of a group, which all count as default packages.
    fn group(&self, host: &Host, name: &str, _: &Args) -> Result<Option<Group>, FunctionError> {
        let members = run_query(host, &host.tool("pacman --sync --groups --quiet").arg(name))?;
        let default: Vec<String> = members.lines().map(Into::into).collect();
        Ok((!default.is_empty()).then(|| Group { default, ..Group::default() }))
    }
}

impl UpdateProvider for Pacman {
    fn watched_paths(&self) -> &'static [&'static str] {
        &["/etc/pacman.conf", LOCAL_DATABASE]
    }

    fn qualified_name(&self, _: &Host, name: &str, _: &str) -> String {
        name.into()
    }

    /// Reads the files of the database, because pacman does not print the source of a package.
    fn packages(&self, host: &Host) -> Result<Vec<InstalledPackage>, FunctionError> {
        let ignored = host.output(&host.tool("pacman-conf IgnorePkg"))?;

        let mut packages = Vec::new();
        for path in host.glob(&format!("{LOCAL_DATABASE}/*/desc"))? {
            let description = host.read_text(path)?.unwrap_or_default();
            let field = |heading| description.lines().skip_while(|line| *line != heading).nth(1);
            let (Some(name), Some(version)) = (field("%NAME%"), field("%VERSION%")) else {
                continue;
            };
            packages.push(InstalledPackage {
                name: name.into(),
                architecture: field("%ARCH%").unwrap_or("any").into(),
                version: version.into(),
                source: field("%BASE%").unwrap_or(name).into(),
                source_version: version.into(),
                is_held: ignored.lines().any(|glob| Glob::new(glob).matches(name)),
            });
        }
        Ok(packages)
    }

    fn updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
    ) -> Result<Vec<PackageUpdate>, FunctionError> {
        if installed.is_empty() {
            return Err(FunctionError::Failed(format!(
                "{LOCAL_DATABASE} has no packages; if pacman uses another DBPath, link it there"
            )));
        }
        for repository in host.output(&host.tool("pacman-conf --repo-list"))?.lines() {
            if !host.is_file(own_database().join(format!("sync/{repository}.db"))) {
                return Err(FunctionError::Failed(format!(
                    "there is no index of {repository}; run pkg.inventory with refresh=True"
                )));
            }
        }

        // The line of a package on hold ends with `[ignored]`.
        let update = |line: &str| {
            let [name, _, "->", version, ..] = Vec::from_iter(line.split(' '))[..] else {
                return None;
            };
            let package = installed.iter().find(|package| package.name == name)?;
            Some(PackageUpdate {
                name: name.into(),
                architecture: package.architecture.clone(),
                version: version.into(),
                is_security: None,
                successor: None,
            })
        };
        let query = on_own_database(host, "pacman --query --upgrades");
        Ok(run_query(host, &query)?.lines().filter_map(update).collect())
    }

    fn refresh_strictly(&self, host: &Host, _: &Args) -> Result<(), FunctionError> {
        let database = own_database();
        let cache = cache_writer(host);
        cache.create_dirs(&database)?;
        cache.symlink(&database.join("local"), &host.path(LOCAL_DATABASE))?;

        // A refresh that was killed leaves its lock behind, where no operator would look for it.
        cache.remove(database.join("db.lck"))?;
        host.output(&on_own_database(host, "pacman --sync --refresh --logfile /dev/null")).map(drop)
    }

    fn check_patchable(&self, _: &Host, _: &Args) -> Result<(), FunctionError> {
        Err(FunctionError::Failed(
            "pkg.patched does not support pacman, which can only upgrade all packages to their \
             newest versions; use pkg.uptodate"
                .into(),
        ))
    }
}

/// Returns the directory with the indexes of `pkg.inventory`, and a link to [`LOCAL_DATABASE`].
fn own_database() -> PathBuf {
    Path::new(cache_dir()).join("pacman")
}

fn on_own_database(host: &Host, command: &'static str) -> Program {
    host.tool(command).arg(format!("--dbpath={}", host.path(own_database()).display()))
}

/// Runs a pacman query and returns its output. pacman also exits with 1 if the result is empty, so
/// that code is an error only together with an error message.
fn run_query(host: &Host, query: &Program) -> Result<String, FunctionError> {
    let output = host.query(query)?;
    if output.retcode == 1 && !output.stderr.contains("error:") {
        Ok(output.stdout)
    } else {
        output.checked()
    }
}
