//! The inventory and the patch runs of hosts with zypper.
//!
//! zypper calls an advisory a patch, which conflicts with the versions of packages that lack its
//! fix. Patches only classify the updates here, because installing one takes the newest versions.
//!
//! No transaction removes an old kernel. SUSE's `purge-kernels.service` does that after a reboot.

use super::provider::Versions;
use super::rpm_updates::{
    Candidates, Package, SecurityFixes, Successor, Summary, check_scripts, installed_packages,
    is_timer_enabled, new_dependencies, no_repository, unexpected_output,
};
use super::update_provider::{Simulation, Transaction, UpdateProvider};
use super::zypper::{
    LOCKS_FILE, NOT_FOUND, Zypper, attribute, elements, run, strictly_checked, zypper,
};
use super::{inventory, rpm};
use crate::host::cannot;
use crate::paths::private_directory;
use crate::{Args, FunctionError, Host, HostMut, Program, ProgramOutput};
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use std::collections::BTreeSet;

/// The configuration file of libzypp, on which zypper is built.
const CONFIG_FILE: &str = "/etc/zypp/zypp.conf";

/// The exit code for an error of zypper's library, such as a request without a solution.
const FAILED: i32 = 4;

/// The exit code when there are no repositories.
const NO_REPOSITORIES: i32 = 6;

/// The exit code when the command has succeeded, and the host needs a reboot.
const REBOOT_NEEDED: i32 = 102;

/// The exit code when the command has succeeded, and has upgraded zypper itself.
const RESTART_NEEDED: i32 = 103;

/// The file that lists the packages that were installed as dependencies. No command edits it.
const AUTO_INSTALLED_FILE: &str = "/var/lib/zypp/AutoInstalled";

/// The dry run of a full update, in which zypper settles conflicts by itself.
const FORCED_UPDATE: &str =
    "--xmlout update --dry-run --auto-agree-with-licenses --force-resolution";

/// The flavours of SUSE's kernels, as in the package `kernel-default`.
const KERNEL_FLAVOURS: [&str; 7] =
    ["64kb", "azure", "default", "default-base", "kvmsmall", "longterm", "rt"];

impl UpdateProvider for Zypper {
    fn watched_paths(&self) -> &'static [&'static str] {
        // Every query writes to other files beside the database and in the cache.
        &[
            CONFIG_FILE,
            LOCKS_FILE,
            "/etc/zypp/repos.d/*",
            "/etc/zypp/vendors.d/*",
            "/run/reboot-needed",
            "/usr/lib/sysimage/rpm/Packages.db",
            "/var/cache/zypp/raw/*",
            "/var/lib/rpm/Packages",
            "/var/lib/rpm/rpmdb.sqlite",
        ]
    }

    fn qualified_name(&self, host: &Host, name: &str, architecture: &str) -> String {
        rpm::qualified_name(host, name, architecture)
    }

    fn packages(&self, host: &Host) -> Result<Vec<InstalledPackage>, FunctionError> {
        if !has_locks(host)? {
            return installed_packages(host, |_| false);
        }

        // A lock can be any search, so let zypper evaluate it. `il` means installed and locked.
        let search = "--disable-repositories --no-abbrev --table-style=0 search --type=package";
        let table = read(host, &query(host, search))?;
        let locked = table.lines().filter(|row| row.starts_with("il"));
        let locked =
            BTreeSet::from_iter(locked.filter_map(|row| Some(row.split('|').nth(1)?.trim())));
        installed_packages(host, |name| locked.contains(name))
    }

    fn updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
    ) -> Result<Vec<PackageUpdate>, FunctionError> {
        check_indexes(host)?;
        let mut upgrades = packages_in(&list(host, "--xmlout list-updates")?, "update")?;

        // `--all` adds the updates that are locked or cannot be installed, but also those from
        // another vendor or a repository of lower priority. `info` ignores the last two kinds.
        let mut others = packages_in(&list(host, "--xmlout list-updates --all")?, "update")?;
        others.retain(|other| upgrades.iter().all(|upgrade| upgrade.name != other.name));
        for info in describe(host, "--type=package", others.iter().map(|other| &*other.name))? {
            upgrades.push(described_package(&info)?);
        }

        let update = query(host, FORCED_UPDATE);
        let successors = successors_in(host, host.query(&update)?)?;
        let mut candidates = Candidates { upgrades, successors, without_locks: Vec::new() };
        if has_locks(host)? {
            candidates.without_locks = successors_in(host, run_without_locks(host, update)?)?;
        }
        if candidates.packages().next().is_none() {
            return Ok(Vec::new());
        }

        let fixes = security_fixes(host, &candidates)?;
        Ok(candidates.to_updates(host, installed, fixes.as_ref()))
    }

    fn refresh_strictly(&self, host: &Host, args: &Args) -> Result<(), FunctionError> {
        let output = run(host, &zypper(host).args(["--quiet", "refresh"]), args)?;
        if output.retcode == NO_REPOSITORIES {
            return Err(no_repository());
        }
        output.checked().map(drop)
    }

    fn reboot_reasons(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        let output = host.query(&query(host, "needs-rebooting"))?;
        if output.retcode == REBOOT_NEEDED {
            return Ok(vec!["core packages have been updated since the host booted".into()]);
        }
        strictly_checked(output).map(|_| Vec::new())
    }

    fn automatic_updater(&self, host: &Host) -> Result<Option<&'static str>, FunctionError> {
        let timers = ["os-update.timer", "transactional-update.timer"];
        Ok(timers.into_iter().find(|timer| is_timer_enabled(host, timer)))
    }

    fn is_kernel_image(&self, name: &str) -> bool {
        name.strip_prefix("kernel-").is_some_and(|flavour| KERNEL_FLAVOURS.contains(&flavour))
    }

    fn simulate(
        &self,
        host: &Host,
        install: &Versions,
        args: &Args,
    ) -> Result<Simulation, FunctionError> {
        let output = run(host, &exact_install(host, "--xmlout install --dry-run", install), args)?;
        if let Some(problem) = problem(&output) {
            return Ok(Simulation::Impossible(problem));
        }
        parse_summary(&succeeded(output)?)?.to_transaction(host).map(Simulation::Possible)
    }

    fn apply(
        &self,
        host: &HostMut,
        transaction: &Transaction,
        args: &Args,
    ) -> Result<(), FunctionError> {
        let before = inventory(host)?;
        let marks_before = host.read_config(AUTO_INSTALLED_FILE)?;

        // The simulation has already added the recommended packages.
        let words = "install --no-recommends --download-in-advance";
        let install = exact_install(host, words, &transaction.install);
        let output = host.change(|| run(host, &install, args))?;

        // zypper has marked each package on its command line as requested by the user.
        let mut dependencies = new_dependencies(host, transaction, &before.installed)?;
        let upgraded = marks_before.lines().filter(|name| transaction.install.contains_key(*name));
        dependencies.extend(upgraded.map(String::from));
        let marked = mark_as_dependencies(host, &dependencies);
        check_scripts(&output).and(succeeded(output)).and(marked)
    }
}

fn has_locks(host: &Host) -> Result<bool, FunctionError> {
    Ok(!host.read_config(LOCKS_FILE)?.trim().is_empty())
}

/// Fails unless the host has a repository, and an index of each. zypper would download a missing
/// index in spite of `--no-refresh`.
fn check_indexes(host: &Host) -> Result<(), FunctionError> {
    let output = host.query(&query(host, "--xmlout repos"))?;
    let xml = if output.retcode == NO_REPOSITORIES { String::new() } else { succeeded(output)? };
    let mut repositories = elements(&xml, "repo");
    repositories.retain(|repository| attribute(repository, "enabled") == "1");
    if repositories.is_empty() {
        return Err(no_repository());
    }

    for repository in repositories {
        let alias = unescape(attribute(repository, "alias"));
        let dir = format!("/var/cache/zypp/raw/{}", alias.replace('/', "_"));
        if !host.children(dir).is_ok_and(|files| !files.is_empty()) {
            return Err(FunctionError::Failed(format!(
                "the index of the repository {alias} is missing; run pkg.refresh_db"
            )));
        }
    }
    Ok(())
}

/// Returns the packages that the `output` of [`FORCED_UPDATE`] would install in place of obsoleted
/// ones. `list-updates` does not have them.
///
/// The list is empty if zypper finds no solution even by force.
fn successors_in(host: &Host, output: ProgramOutput) -> Result<Vec<Successor>, FunctionError> {
    if problem(&output).is_some() {
        return Ok(Vec::new());
    }

    let Summary { added, changed, removed } = parse_summary(&succeeded(output)?)?;
    let incoming = [added, changed].concat();

    // `info` would describe only the newest version of a successor, which a lock may block.
    let mut successors = Vec::new();
    for old in removed {
        let xml = search(host, "--type=package --details --obsoletes --match-exact", [&*old.name])?;
        let mut obsoleting = packages_in(&xml, "solvable")?;
        obsoleting.retain(|new| incoming.contains(new));
        for package in obsoleting {
            successors.push(Successor { package, obsoleted: vec![old.name.clone()] });
        }
    }
    Ok(successors)
}

/// Runs a [`query`] as if no package were locked. zypper has a setting for that, but no option.
fn run_without_locks(host: &Host, query: Program) -> Result<ProgramOutput, FunctionError> {
    let scratch = private_directory().map_err(cannot("write to", std::env::temp_dir()))?;
    let path = scratch.path().join("zypp.conf");
    let config = host.read_config(CONFIG_FILE)? + "\n[main]\nlocksfile.apply = false\n";
    std::fs::write(&path, config).map_err(cannot("write to", &path))?;

    host.query(&query.env("ZYPP_CONF", path.to_string_lossy()))
}

/// Returns the fixes in the security patches that the host lacks or that name a successor in
/// `candidates`. Returns `None` if no patch of any kind concerns an installed package.
fn security_fixes(
    host: &Host,
    candidates: &Candidates,
) -> Result<Option<SecurityFixes>, FunctionError> {
    let xml = list(host, "--xmlout list-patches --all")?;
    let mut patches = elements(&xml, "update");
    if patches.iter().all(|patch| attribute(patch, "status") == "not-needed") {
        return Ok(None);
    }

    // The status of a patch reflects only the packages that are installed.
    let for_successors = patches_for_successors(host, candidates)?;
    patches.retain(|patch| attribute(patch, "category") == "security");
    patches.retain(|patch| match attribute(patch, "status") {
        "applied" | "not-needed" => for_successors.contains(attribute(patch, "name")),
        status => status != "retracted",
    });
    let names = patches.iter().map(|patch| attribute(patch, "name"));

    // A conflict is `NAME.ARCH < VERSION` or `NAME < VERSION`.
    let mut fixes = SecurityFixes::new();
    for info in describe(host, "--type=patch --conflicts", names)? {
        for conflict in field(&info, "Conflicts")? {
            let (name, version) =
                conflict.split_once(" < ").ok_or_else(|| unexpected_output("zypper", conflict))?;
            fixes.insert((rpm::normalize(host, name).into(), version.into()));
        }
    }
    Ok(Some(fixes))
}

/// Returns the names of the patches that update a successor in `candidates`. The search matches
/// substrings of package names, so the result can have further patches.
fn patches_for_successors(
    host: &Host,
    candidates: &Candidates,
) -> Result<BTreeSet<String>, FunctionError> {
    let names = BTreeSet::from_iter(candidates.successor_packages().map(|package| &*package.name));
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }

    let xml = search(host, "--type=patch --conflicts --match-substrings", names)?;
    let patches = elements(&xml, "solvable");
    Ok(patches.iter().map(|patch| attribute(patch, "name").into()).collect())
}

fn mark_as_dependencies(host: &HostMut, names: &[String]) -> Result<(), FunctionError> {
    let text = host.read_config(AUTO_INSTALLED_FILE)?;
    let names = names.iter().map(String::as_str);
    let missing = Vec::from_iter(names.filter(|name| text.lines().all(|line| line != *name)));
    if missing.is_empty() {
        return Ok(());
    }

    let lines = Vec::from_iter(text.lines().chain(missing));
    host.write(AUTO_INSTALLED_FILE, lines.join("\n") + "\n", 0o644)
}

/// Builds the command that installs `versions`. `words` are `install` and the options around it.
/// zypper cancels a transaction that would have to remove a package that is not obsoleted.
fn exact_install(host: &Host, words: &str, versions: &Versions) -> Program {
    zypper(host)
        .arg("--no-refresh")
        .args(words.split(' '))
        .args(["--auto-agree-with-licenses", "--no-force-resolution", "--name"])
        .args(versions.iter().map(|(name, version)| format!("{name}={version}")))
}

/// Builds a command that only reads. `words` are separated by spaces.
///
/// The command does not take zypper's lock. Otherwise an operator's zypper would fail whenever the
/// agent happens to be taking the inventory.
fn query(host: &Host, words: &str) -> Program {
    zypper(host).env("ZYPP_READONLY_HACK", "1").arg("--no-refresh").args(words.split(' '))
}

/// Runs a [`query`] and returns its output.
fn read(host: &Host, query: &Program) -> Result<String, FunctionError> {
    succeeded(host.query(query)?)
}

/// Runs `list-updates` or `list-patches`, and returns the XML. Fails if that has no list.
fn list(host: &Host, words: &str) -> Result<String, FunctionError> {
    let xml = read(host, &query(host, words))?;
    if xml.contains("</update-status>") { Ok(xml) } else { Err(unexpected_output("zypper", &xml)) }
}

/// Runs `zypper search` with `options`. Returns the XML, which is empty if nothing matches `names`.
fn search<'a>(
    host: &Host,
    options: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<String, FunctionError> {
    let search = query(host, "--xmlout search").args(options.split(' ')).args(names);
    let output = host.query(&search)?;
    if output.retcode == NOT_FOUND { Ok(String::new()) } else { succeeded(output) }
}

/// Runs `zypper info` with `options`, and returns its text for each of `names`.
fn describe<'a>(
    host: &Host,
    options: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<Vec<String>, FunctionError> {
    let names = BTreeSet::from_iter(names);
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let info = query(host, "--terse info").args(options.split(' ')).args(names.iter().copied());
    let output = read(host, &info)?;
    let texts = Vec::from_iter(output.split("\nInformation for ").skip(1).map(String::from));
    if texts.len() < names.len() { Err(unexpected_output("zypper", &output)) } else { Ok(texts) }
}

/// Returns zypper's output. Fails on an error, which includes a skipped repository.
fn succeeded(output: ProgramOutput) -> Result<String, FunctionError> {
    if matches!(output.retcode, REBOOT_NEEDED | RESTART_NEEDED) {
        return Ok(output.stdout);
    }
    strictly_checked(output)
}

/// Returns the values of the field `name` in the text of `zypper info`. Several values are on
/// indented lines, after their number in brackets.
fn field<'a>(info: &'a str, name: &str) -> Result<Vec<&'a str>, FunctionError> {
    let mut lines = info.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(": "));
    let value = value.ok_or_else(|| unexpected_output("zypper", info))?;
    if !value.starts_with('[') {
        return Ok(vec![value.trim()]);
    }
    Ok(lines.take_while(|line| line.starts_with(' ')).map(str::trim).collect())
}

fn described_package(info: &str) -> Result<Package, FunctionError> {
    let value = |name| field(info, name).map(|values| values.concat());
    Ok(Package::new(&value("Name")?, &value("Arch")?, &value("Version")?))
}

/// Returns why the request of a dry run has no solution, or `None` if it has one or if zypper has
/// failed for another reason.
fn problem(output: &ProgramOutput) -> Option<String> {
    // A conflict is described in the question that zypper would ask, before the possible answers.
    let text = match output.retcode {
        NOT_FOUND => output.stdout.split_once(r#"<message type="error">"#)?.1,
        FAILED => output.stdout.split_once("<description>Problem: ")?.1,
        _ => return None,
    };
    Some(unescape(text.split('<').next()?.split(" Solution 1").next()?.trim()))
}

/// Parses the XML of a dry run, which has lists such as `<to-upgrade>`.
fn parse_summary(xml: &str) -> Result<Summary, FunctionError> {
    let (lists, _) =
        xml.split_once("</install-summary>").ok_or_else(|| unexpected_output("zypper", xml))?;

    let mut summary = Summary::default();
    for list in lists.split("<to-").skip(1) {
        let packages = match list.split(['>', '-']).next() {
            Some("install") => &mut summary.added,
            Some("upgrade" | "downgrade" | "reinstall") => &mut summary.changed,
            Some("remove") => &mut summary.removed,
            // The packages that change their architecture or vendor are in another list too.
            Some("change") => continue,
            _ => return Err(unexpected_output("zypper", list)),
        };
        packages.extend(packages_in(list, "solvable")?);
    }
    Ok(summary)
}

/// Returns the packages among the elements called `name`, which can also be patterns or products.
fn packages_in(xml: &str, name: &str) -> Result<Vec<Package>, FunctionError> {
    let mut packages = Vec::new();
    for element in elements(xml, name) {
        let required = |name| {
            let value = Some(attribute(element, name)).filter(|value| !value.is_empty());
            value.ok_or_else(|| unexpected_output("zypper", element))
        };
        if required("kind").or_else(|_| required("type"))? == "package" {
            packages.push(Package::new(required("name")?, required("arch")?, required("edition")?));
        }
    }
    Ok(packages)
}

/// Replaces the entities in XML text.
fn unescape(text: &str) -> String {
    [("&lt;", "<"), ("&gt;", ">"), ("&apos;", "'"), ("&quot;", "\""), ("&amp;", "&")]
        .iter()
        .fold(text.into(), |text: String, (entity, plain)| text.replace(entity, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_layout_is_an_error() {
        let xml = r#"<install-summary><to-remove>
            <solvable type="package" name="alpha" edition="1-1" arch="noarch"/>
            </to-remove></install-summary>"#;
        assert_eq!(parse_summary(xml).unwrap().removed, [Package::new("alpha", "noarch", "1-1")]);

        for known in ["install-summary", "remove", "type", "edition"] {
            assert!(parse_summary(&xml.replace(known, "other")).is_err(), "{known}");
        }
    }
}
