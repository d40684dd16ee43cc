//! Lists and installs updates with apt.
//!
//! Unlike the other `pkg` states, `pkg.patched` does not repair an interrupted dpkg, because the
//! repair could install packages that no plan has shown.

use super::apt::{self, Apt};
use super::apt_policy::{Offer, Policy, parse_indexes};
use super::provider::{PackageProvider, Versions};
use super::update_provider::{Simulation, Transaction, UpdateProvider};
use crate::{Args, FunctionError, Host, HostMut, Program};
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use std::collections::{BTreeMap, BTreeSet};

/// The output format for `dpkg-query`.
const PACKAGE_FORMAT: &str = "${db:Status-Want} ${db:Status-Status} ${Package} ${Architecture} \
                              ${Version} ${source:Package} ${source:Version}\\n";

/// The options of every query and transaction. apt's cache of dpkg's database overlooks a change
/// within the same second, so it is neither read nor written.
const COMMON_OPTIONS: [&str; 2] = ["-oAPT::Cmd::Pattern-Only=true", "-oDir::Cache::pkgcache="];

/// The settings with which a host's `apt.conf` would make a transaction do more or less than asked.
const DISABLED_SETTINGS: [&str; 7] = [
    "APT::Get::AutomaticRemove",
    "APT::Get::Fix-Missing",
    "APT::Get::Purge",
    "APT::Get::allow-change-held-packages",
    "APT::Get::allow-downgrades",
    "APT::Get::force-yes",
    "APT::Ignore-Hold",
];

/// The remedy for an interrupted dpkg.
const REPAIR: &str = "run `dpkg --configure -a` and then `apt-get --fix-broken install`";

impl UpdateProvider for Apt {
    fn watched_paths(&self) -> &'static [&'static str] {
        &[
            "/etc/apt/apt.conf",
            "/etc/apt/apt.conf.d/*",
            "/etc/apt/preferences",
            "/etc/apt/preferences.d/*",
            "/etc/apt/sources.list",
            "/etc/apt/sources.list.d/*",
            "/var/lib/apt/lists",
            "/var/lib/dpkg/status",
            "/var/lib/dpkg/updates",
        ]
    }

    fn qualified_name(&self, host: &Host, name: &str, architecture: &str) -> String {
        self.normalize(host, &format!("{name}:{architecture}")).into()
    }

    fn packages(&self, host: &Host) -> Result<Vec<InstalledPackage>, FunctionError> {
        let parse = |line: &str| {
            let mut fields = line.split(' ').map(String::from);
            let [selection, status, name, architecture, version, source, source_version] =
                [(); 7].map(|()| fields.next().unwrap_or_default());
            let is_held = selection == "hold";
            let package =
                InstalledPackage { name, architecture, version, source, source_version, is_held };
            (!matches!(status.as_str(), "not-installed" | "config-files")).then_some(package)
        };

        let query = host.tool("dpkg-query --show --showformat").arg(PACKAGE_FORMAT);
        Ok(host.output(&query)?.lines().filter_map(parse).collect())
    }

    fn updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
    ) -> Result<Vec<PackageUpdate>, FunctionError> {
        // An update that is only unpacked would look finished.
        if apt::is_interrupted(host, &*super::inventory(host)?)? {
            return Err(FunctionError::Failed(format!(
                "dpkg is running or was interrupted; if it is not running, {REPAIR}"
            )));
        }

        let repositories = indexed_repositories(host)?;
        let indexes = parse_indexes(&host.output(&apt_cache(host, "policy"))?);
        if indexes.is_empty() {
            return Err(FunctionError::Failed(
                "apt has no repository with packages; check /etc/apt/sources.list and \
                 /etc/apt/sources.list.d"
                    .into(),
            ));
        }

        let can_tell_security = has_security_source(&indexes, &repositories);

        let name_of = |package: &InstalledPackage| {
            self.qualified_name(host, &package.name, &package.architecture)
        };
        let policies = policies(host, installed.iter().map(name_of))?;

        let mut updates = Vec::new();
        for package in installed {
            let name = name_of(package);
            let policy = policies.get(&name).ok_or_else(|| {
                FunctionError::Failed(format!(
                    "apt does not list the installed package {name}; check the grain osarch"
                ))
            })?;

            // A security update counts even if another version outranks it. That happens to all of
            // them if `APT::Default-Release` names only the main suite.
            let is_fix = |offer: &&Offer| {
                offer.indexes.iter().any(|index| indexes.get(index) == Some(&true))
            };
            let fix = policy.pending().chain(policy.newer()).find(is_fix);
            let Some(update) = policy.pending().next().or(fix) else { continue };
            updates.push(PackageUpdate {
                name: package.name.clone(),
                architecture: package.architecture.clone(),
                version: update.version.clone(),
                is_security: can_tell_security.then_some(fix.is_some()),
                successor: None,
            });
        }
        Ok(updates)
    }

    fn check_security_source(&self, host: &Host) -> Result<(), FunctionError> {
        // A private repository of another origin may have the security updates among the rest.
        let overview = host.output(&apt_cache(host, "policy"))?;
        let uses_vendor = overview.contains("o=Debian,") || overview.contains("o=Ubuntu,");
        if !uses_vendor
            || has_security_source(&parse_indexes(&overview), &indexed_repositories(host)?)
        {
            return Ok(());
        }
        Err(FunctionError::Failed(
            "apt has no repository for security updates; add the release's -security suite to its \
             sources"
                .into(),
        ))
    }

    fn refresh_strictly(&self, host: &Host, args: &Args) -> Result<(), FunctionError> {
        apt::check_update(&apt::run_update(host, args)?)
    }

    fn automatic_updater(&self, host: &Host) -> Result<Option<&'static str>, FunctionError> {
        if !host.has_tool("unattended-upgrade") {
            return Ok(None);
        }

        // The output has a line such as `interval='1'` for each setting that exists.
        let settings = host.output(&host.tool(
            "apt-config shell enable APT::Periodic::Enable \
             interval APT::Periodic::Unattended-Upgrade",
        ))?;
        let is_enabled = settings.contains("interval=") && !settings.contains("='0'");
        Ok(is_enabled.then_some("unattended-upgrades"))
    }

    fn check_patchable(&self, host: &Host, args: &Args) -> Result<(), FunctionError> {
        // A dpkg that is still running looks like an interrupted one. This command waits for it.
        let check = apt::run_apt(host, &host.tool("apt-get check").args(COMMON_OPTIONS), args)?;
        if apt::is_interrupted(host, &self.inventory(host)?)? {
            return Err(FunctionError::Failed(format!("dpkg was interrupted; {REPAIR}")));
        }

        // With broken dependencies, apt would reject every update. Its message has the remedy.
        check.checked().map(drop)
    }

    fn deferred(&self, host: &Host, updates: &Versions) -> Result<Vec<String>, FunctionError> {
        let mut phased = policies(host, updates.keys().cloned())?;
        phased.retain(|_, policy| policy.pending().next().is_some_and(|offer| offer.is_phased));
        if phased.is_empty() {
            return Ok(Vec::new());
        }

        // apt obeys the phases only when it upgrades the whole system.
        let dist_upgrade = true;
        let due = self.upgrades(host, dist_upgrade, &Args::default())?;
        Ok(phased.into_keys().filter(|name| !due.contains_key(name)).collect())
    }

    fn is_kernel_image(&self, name: &str) -> bool {
        // A name without a release, such as `linux-image-amd64`, only depends on the newest kernel.
        let prefixes = ["linux-image-", "linux-image-unsigned-", "proxmox-kernel-"];
        let mut releases = prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix));
        releases.any(|release| {
            release.starts_with(|c: char| c.is_ascii_digit())
                && release.matches('.').count() >= 2
                && !release.contains("-dbg")
        })
    }

    fn simulate(
        &self,
        host: &Host,
        install: &Versions,
        _: &Args,
    ) -> Result<Simulation, FunctionError> {
        let policies = policies(host, install.keys().cloned())?;
        for (name, version) in install {
            if !policies.get(name).is_some_and(|policy| policy.allows(version)) {
                return Ok(Simulation::Impossible(format!("a pin forbids {name} {version}")));
            }
        }

        // With `Assume-Yes`, apt would fail instead of showing a change to a package on hold. Even
        // a simulation would overwrite the planner's log.
        let simulator =
            host.tool("apt-get --simulate -oAPT::Get::Assume-Yes=false -oDir::Log::Planner=");
        let output = host.query(&installation(simulator, install))?;
        if let Some((_, unmet)) = output.stdout.split_once("have unmet dependencies:") {
            return Ok(Simulation::Impossible(unmet.into()));
        }

        // dpkg does not list the hold of a package that is not installed.
        if let Some((_, held)) = output.stdout.split_once("held packages will be changed:") {
            let name = held.split_whitespace().next().unwrap_or_default();
            return Ok(Simulation::Impossible(format!("{name} is on hold")));
        }

        // apt also removes whatever stands in the way of a request, which may be the application.
        let transaction = parse_simulation(&output.checked()?);
        if !transaction.remove.is_empty() {
            let obsoleted = obsoleted_by(host, &transaction.install)?;
            let mut removed = transaction.remove.iter().map(|(name, _)| name);
            if let Some(name) = removed.find(|name| !obsoleted.contains(bare_name(name))) {
                return Ok(Simulation::Impossible(format!(
                    "{name} would be removed, and no package replaces it"
                )));
            }
        }
        Ok(Simulation::Possible(transaction))
    }

    fn apply(
        &self,
        host: &HostMut,
        transaction: &Transaction,
        args: &Args,
    ) -> Result<(), FunctionError> {
        // Ubuntu's needrestart would otherwise restart services that the plan has not shown.
        let install = installation(apt::installer(host, args)?, &transaction.install)
            .args(["-oAPT::Get::Mark-Auto=true", "-oDPkg::Use-Pty=false"])
            .args(transaction.remove.is_empty().then_some("--no-remove"))
            .env("NEEDRESTART_MODE", "l");
        let output = apt::run_unattended(host, install, args)?;

        // apt downloads all packages before it changes any.
        let missing = Vec::from_iter(output.stdout.lines().filter_map(parse_failed_download));
        if output.retcode != 0 && !missing.is_empty() {
            return Err(FunctionError::Failed(format!(
                "cannot download {}, so nothing was changed ({}); if the repository no longer has \
                 that version, make a new plan",
                missing.join(", "),
                output.stderr.lines().find(|line| line.starts_with("E: ")).unwrap_or_default()
            )));
        }
        apt::check_transaction(output)
    }
}

fn apt_cache(host: &Host, subcommand: &str) -> Program {
    host.tool("apt-cache").args(COMMON_OPTIONS).arg(subcommand)
}

fn policies(
    host: &Host,
    names: impl ExactSizeIterator<Item = String>,
) -> Result<BTreeMap<String, Policy>, FunctionError> {
    if names.len() == 0 {
        return Ok(BTreeMap::new());
    }
    Ok(Policy::parse_all(&host.output(&apt_cache(host, "policy").args(names))?))
}

/// Returns the configured repositories, as apt names them in its directory of indexes.
///
/// Fails if one has no index. apt takes such a repository for an empty one.
fn indexed_repositories(host: &Host) -> Result<Vec<String>, FunctionError> {
    // A line has a URL, the name of its local file, and a size.
    let downloads = host.output(&host.tool("apt-get update --print-uris").args(COMMON_OPTIONS))?;
    let repositories =
        downloads.lines().filter_map(|line| line.split(' ').nth(1)?.strip_suffix("_InRelease"));
    let repositories = Vec::from_iter(repositories.map(String::from));

    let files = host.children("/var/lib/apt/lists")?;
    for repository in &repositories {
        let prefix = format!("/var/lib/apt/lists/{repository}_");
        if !files.iter().any(|file| file.to_string_lossy().starts_with(&prefix)) {
            return Err(FunctionError::Failed(format!(
                "apt has no index of {}; run pkg.refresh_db",
                repository.replace('_', "/")
            )));
        }
    }
    Ok(repositories)
}

/// Returns whether any repository is one for security updates. apt does not list an empty index, as
/// a new release has, so the names of the repositories count too.
fn has_security_source(indexes: &BTreeMap<String, bool>, repositories: &[String]) -> bool {
    indexes.values().any(|is_security| *is_security)
        || repositories.iter().any(|name| name.ends_with("-security"))
}

/// Completes the command `apt_get` so that it installs the versions in `install`.
fn installation(apt_get: Program, install: &Versions) -> Program {
    apt_get
        .args(COMMON_OPTIONS)
        .args(DISABLED_SETTINGS.map(|setting| format!("-o{setting}=false")))
        .arg("install")
        .args(exact_versions(install))
}

fn exact_versions(versions: &Versions) -> impl Iterator<Item = String> {
    versions.iter().map(|(name, version)| format!("{name}={version}"))
}

/// Parses the lines `Inst NAME [OLD] (NEW ORIGINS)` and `Remv NAME [OLD]` of a simulation.
fn parse_simulation(output: &str) -> Transaction {
    let mut transaction = Transaction::default();
    for line in output.lines() {
        let mut words = line.split(' ');
        let (Some(action), Some(name)) = (words.next(), words.next()) else { continue };
        if action == "Inst" {
            let version = words.find_map(|word| word.strip_prefix('(')).unwrap_or_default();
            transaction.install.insert(name.into(), version.into());
        } else if action == "Remv" {
            let version = words.next().unwrap_or_default().trim_matches(['[', ']']);
            transaction.remove.insert((name.into(), version.into()));
        }
    }

    // To break a cycle of conflicts, apt may remove a package before it installs the new version.
    transaction.remove.retain(|(name, _)| !transaction.install.contains_key(name));
    transaction
}

/// Returns the name and the version in a line such as `Err:1 URL SUITE amd64 sed amd64 4.9-1`.
fn parse_failed_download(line: &str) -> Option<String> {
    let words = Vec::from_iter(line.strip_prefix("Err:")?.split(' '));
    match words[..] {
        // A flat repository has no architectures.
        [_, _, _, name, version] | [.., name, _, version] => Some(format!("{name} {version}")),
        _ => None,
    }
}

/// Returns the names of the packages whose place the versions in `install` take.
///
/// `Replaces` with a version usually means only that some files have moved. It counts if the new
/// package also provides the old name.
fn obsoleted_by(host: &Host, install: &Versions) -> Result<BTreeSet<String>, FunctionError> {
    let records = host.output(&apt_cache(host, "show").args(exact_versions(install)))?;

    let mut obsoleted = BTreeSet::new();
    for record in records.split("\n\n") {
        let relations = |field: &str| {
            let list = record.lines().find_map(|line| line.strip_prefix(field));
            list.unwrap_or_default().split_terminator(',').map(str::trim)
        };

        for replaced in relations("Replaces:") {
            let name = bare_name(replaced);
            let is_provided = relations("Provides:").any(|provided| bare_name(provided) == name);
            if is_provided || !replaced.contains('(') {
                obsoleted.insert(name.into());
            }
        }
    }
    Ok(obsoleted)
}

/// Returns the name in `relation` without an architecture or a version.
fn bare_name(relation: &str) -> &str {
    relation.split([':', ' ', '(']).next().unwrap_or(relation)
}
