//! The inventory and the patch runs of hosts with dnf.
//!
//! Left to its configuration, dnf downloads an expired index in any command, and silently skips a
//! repository whose index it cannot get. The commands here turn off both. Their options exist in
//! dnf 4 and in dnf 5.

use super::dnf::{Dnf, LIST_LOCKS, check_update, package_specs};
use super::dnf_output::{is_locked, parse_advisories, parse_holds, parse_list, parse_transaction};
use super::provider::{InstallItem, Versions, configured_environment};
use super::rpm_updates::{
    Candidates, Package, SecurityFixes, Successor, Summary, check_scripts, installed_packages,
    is_timer_enabled, new_dependencies, no_repository, unexpected_output,
};
use super::update_provider::{Simulation, Transaction, UpdateProvider};
use super::{inventory, rpm};
use crate::{Args, FunctionError, Host, HostMut, Program, ProgramOutput};
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use std::collections::{BTreeMap, BTreeSet};

/// The words by which dnf reports that a request has no solution.
const UNRESOLVABLE: [&str; 3] = [" Problem", "Unable to find a match", "Failed to resolve"];

/// The words by which dnf reports that it has shown a transaction, and `--assumeno` has declined.
const DECLINED: &str = "Operation aborted";

/// The maximum number of questions to answer in one transaction. dnf 5 also asks about each key
/// that it imports.
const QUESTIONS_MAX: usize = 100;

impl UpdateProvider for Dnf {
    fn watched_paths(&self) -> &'static [&'static str] {
        // Every query writes to other files beside the database and in the cache.
        &[
            "/etc/dnf/dnf.conf",
            "/etc/dnf/modules.d/*",
            "/etc/dnf/plugins/versionlock.list",
            "/etc/dnf/repos.override.d/*",
            "/etc/dnf/vars/*",
            "/etc/dnf/versionlock.toml",
            "/etc/yum.repos.d/*",
            "/usr/lib/sysimage/rpm/rpmdb.sqlite",
            "/var/cache/dnf/*.solv",
            "/var/cache/libdnf5/*-*",
            "/var/lib/rpm/Packages",
            "/var/lib/rpm/rpmdb.sqlite",
        ]
    }

    fn qualified_name(&self, host: &Host, name: &str, architecture: &str) -> String {
        rpm::qualified_name(host, name, architecture)
    }

    fn packages(&self, host: &Host) -> Result<Vec<InstalledPackage>, FunctionError> {
        // The packages are worth knowing even if dnf is broken. `updates` reports that error.
        let holds = parse_holds(&list_locks(host).unwrap_or_default());
        installed_packages(host, |name| holds.contains_key(name))
    }

    fn updates(
        &self,
        host: &Host,
        installed: &[InstalledPackage],
    ) -> Result<Vec<PackageUpdate>, FunctionError> {
        check_has_repository(host)?;
        let listed = check_update(host, &query(host, "check-update"))?;
        let mut candidates = Candidates {
            upgrades: listed.upgrades,
            successors: successors(host, listed.obsoleting, &[])?,
            without_locks: Vec::new(),
        };

        let locks = list_locks(host)?;
        if !locks.is_empty() {
            let mut locked = repoquery(host, query(host, "repoquery --upgrades"))?;
            locked.retain(|package| {
                is_locked(&locks, &package.name)
                    && candidates.upgrades.iter().all(|allowed| allowed.name != package.name)
            });
            candidates.upgrades.extend(locked);
            candidates.without_locks = locked_successors(host, &locks)?;
        }
        if candidates.packages().next().is_none() {
            return Ok(Vec::new());
        }

        // dnf lists only the advisories of installed packages, and so none of a successor.
        let mut fixes = security_fixes(host)?;
        let is_successor = |offer: &Package| installed.iter().all(|old| old.name != offer.name);
        if let Some(fixes) = &mut fixes
            && candidates.packages().any(is_successor)
        {
            let fixed = repoquery(host, query(host, "repoquery --security"))?;
            fixes.extend(fixed.into_iter().filter(is_successor).map(|fix| (fix.name, fix.version)));
        }
        Ok(candidates.to_updates(host, installed, fixes.as_ref()))
    }

    fn refresh_strictly(&self, host: &Host, _: &Args) -> Result<(), FunctionError> {
        host.output(&dnf(host, "--quiet --assumeyes makecache --refresh"))?;
        check_has_repository(host)
    }

    fn reboot_reasons(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        let command =
            "dnf --quiet --cacheonly --setopt=*.skip_if_unavailable=1 needs-restarting -r";
        let output = host.query(&host.tool(command))?;
        if lacks_plugin(&output) {
            return Ok(Vec::new());
        }

        // The exit code is 1 both for a needed reboot and for an error.
        let updated = output.stdout.lines().filter_map(|line| line.strip_prefix("  * "));
        let updated = Vec::from_iter(updated).join(", ");
        if updated.is_empty() {
            return output.checked().map(|_| Vec::new());
        }
        Ok(vec![format!("core packages have been updated since the host booted: {updated}")])
    }

    fn automatic_updater(&self, host: &Host) -> Result<Option<&'static str>, FunctionError> {
        let settings = host.read_config("/etc/dnf/automatic.conf")?.to_lowercase().replace(' ', "");
        let applies_updates = settings.lines().any(|line| {
            matches!(line.strip_prefix("apply_updates="), Some("1" | "on" | "true" | "yes"))
        });

        let mut timers = vec!["dnf-automatic-install.timer"];
        if applies_updates {
            timers.extend(["dnf-automatic.timer", "dnf5-automatic.timer"]);
        }
        Ok(timers.into_iter().find(|timer| is_timer_enabled(host, timer)))
    }

    fn check_patchable(&self, host: &Host, _: &Args) -> Result<(), FunctionError> {
        // An upgrade first installs all new versions, and then removes the old ones.
        let duplicates = repoquery(host, query(host, "--disablerepo=* repoquery --duplicates"))?;
        let Some(Package { name, .. }) = duplicates.first() else { return Ok(()) };
        Err(FunctionError::Failed(format!(
            "several versions of {name} are installed, as after an interrupted upgrade; run `dnf \
             remove --duplicates`"
        )))
    }

    fn is_kernel_image(&self, name: &str) -> bool {
        name.starts_with("kernel") && name.ends_with("-core") && !name.contains("-modules")
    }

    fn simulate(
        &self,
        host: &Host,
        install: &Versions,
        _: &Args,
    ) -> Result<Simulation, FunctionError> {
        // Without `--allowerasing`, dnf removes only obsoleted packages and surplus kernels.
        let output = host.query(&exact_install(host, "--cacheonly --assumeno", install)?)?;
        if output.stderr.contains(DECLINED) {
            let summary = parse_transaction(&output.stdout)?;
            return summary.to_transaction(host).map(Simulation::Possible);
        }
        if UNRESOLVABLE.iter().any(|words| output.stderr.contains(words)) {
            return Ok(Simulation::Impossible(output.stderr.replace("Error:", "").trim().into()));
        }
        Err(unexpected_output("dnf", &output.checked()?))
    }

    fn apply(
        &self,
        host: &HostMut,
        transaction: &Transaction,
        _: &Args,
    ) -> Result<(), FunctionError> {
        // Keep to the indexes of the simulation. It has already added the weak dependencies.
        let options = "--setopt=*.metadata_expire=-1 --setopt=install_weak_deps=0";
        let install = exact_install(host, options, &transaction.install)?;
        let before = inventory(host)?;

        // Without a terminal, dnf 4 imports a repository's key only with `--assumeyes`.
        host.execute(&install.clone().args(["--assumeyes", "--downloadonly"]))?;

        let install = install.args(["--setopt=assumeyes=0", "--setopt=defaultyes=0"]);
        let output = host.change(|| host.query(&install.answer(decline_downgrades)))?;
        if let Some(name) = downgraded_package(&output.stdout) {
            return Err(FunctionError::Failed(format!(
                "another program has just installed a newer version of {name}; run the state again"
            )));
        }

        let dependencies = new_dependencies(host, transaction, &before.installed)?;
        let marked = mark_as_dependencies(host, &dependencies);
        check_scripts(&output).and(output.checked()).and(marked)
    }
}

/// Returns the packages among `obsoleting` that `dnf upgrade` would install with `options`. The
/// others can be a rival's product from a repository of lower priority, or builds for another
/// architecture.
fn successors(
    host: &Host,
    mut obsoleting: Vec<Successor>,
    options: &[&str],
) -> Result<Vec<Successor>, FunctionError> {
    if obsoleting.is_empty() {
        return Ok(obsoleting);
    }

    let upgrade = dnf(host, "--cacheonly --assumeno --setopt=debuglevel=2 --nobest upgrade");
    let output = host.query(&upgrade.args(options.iter().copied()))?;
    if !output.stderr.contains(DECLINED) {
        return output.checked().map(|_| Vec::new());
    }

    let Summary { added, changed, .. } = parse_transaction(&output.stdout)?;
    obsoleting.retain(|new| added.contains(&new.package) || changed.contains(&new.package));
    Ok(obsoleting)
}

/// Returns the packages that obsolete a package in `locks`. The plugin `versionlock` hides them
/// from ordinary queries.
fn locked_successors(host: &Host, locks: &str) -> Result<Vec<Successor>, FunctionError> {
    let options = ["--disableplugin=versionlock"];
    let mut obsoleting = check_update(host, &query(host, "check-update").args(options))?.obsoleting;
    obsoleting.retain(|new| new.obsoleted.iter().any(|old| is_locked(locks, old)));
    successors(host, obsoleting, &options)
}

/// Returns the security fixes of the installed packages, or `None` if the distribution publishes no
/// advisories.
///
/// The distribution is the vendor of most packages. Advisories for a few others, such as those of
/// EPEL on CentOS Stream, must not make all remaining updates look harmless.
fn security_fixes(host: &Host) -> Result<Option<SecurityFixes>, FunctionError> {
    let advisories = parse_advisories(&host.output(&query(host, "updateinfo list --all"))?);

    let vendors = host.tool("rpm --query --all --queryformat").arg(r"%{NAME} %{VENDOR}\n");
    let vendors = host.output(&vendors)?;
    let mut by_vendor = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (name, vendor) in vendors.lines().filter_map(|line| line.split_once(' ')) {
        by_vendor.entry(vendor).or_default().insert(name);
    }

    let distribution = by_vendor.into_values().max_by_key(BTreeSet::len).unwrap_or_default();
    if !advisories.iter().any(|(package, _)| distribution.contains(package.name.as_str())) {
        return Ok(None);
    }

    let fixes = advisories.into_iter().filter(|(_, is_security)| *is_security);
    Ok(Some(fixes.map(|(package, _)| (package.name, package.version)).collect()))
}

/// Returns the output of `dnf versionlock list`, which is empty without that plugin.
fn list_locks(host: &Host) -> Result<String, FunctionError> {
    let output = host.query(&host.tool(LIST_LOCKS))?;
    if lacks_plugin(&output) { Ok(String::new()) } else { output.checked() }
}

/// Returns whether dnf has failed because it does not know the command.
fn lacks_plugin(output: &ProgramOutput) -> bool {
    output.stderr.contains("No such command: ") || output.stderr.contains("'dnf5-command(")
}

fn check_has_repository(host: &Host) -> Result<(), FunctionError> {
    let table = host.output(&query(host, "repolist"))?;
    if table.contains("repo id") { Ok(()) } else { Err(no_repository()) }
}

/// Answers dnf's question whether to run the transaction in `output`.
///
/// No option keeps `dnf install` from downgrading a package that another program has upgraded since
/// the simulation. If that happens after dnf has read the database, dnf fails by itself.
fn decline_downgrades(output: &str) -> Option<String> {
    let (table, _) = output.split_once("Transaction Summary")?;
    let answer = if downgraded_package(table).is_some() { "n\n" } else { "y\n" };
    Some(answer.repeat(QUESTIONS_MAX))
}

/// Returns the name of the first package that the transaction in `output` downgrades, if any.
fn downgraded_package(output: &str) -> Option<&str> {
    output.split_once("\nDowngrading:\n")?.1.split_whitespace().next()
}

fn mark_as_dependencies(host: &HostMut, names: &[String]) -> Result<(), FunctionError> {
    if names.is_empty() {
        return Ok(());
    }

    // dnf 5 has renamed the subcommand.
    let mark = |verb: &str| {
        host.execute(&query(host, "--assumeyes --disablerepo=* mark").arg(verb).args(names))
    };
    mark("remove").or_else(|error| mark("dependency").or(Err(error)))
}

/// Runs a `dnf repoquery` command, which ignores locks, and returns its packages.
fn repoquery(host: &Host, command: Program) -> Result<Vec<Package>, FunctionError> {
    let output = host.output(&command.args(["--queryformat", r"%{name}.%{arch} %{evr}\n"]))?;
    if output.is_empty() { Ok(Vec::new()) } else { parse_list(&output) }
}

/// Builds the command that installs all of `versions` or none. `dnf upgrade` would skip a version
/// that is gone, and choose the versions of new dependencies itself.
fn exact_install(
    host: &Host,
    options: &str,
    versions: &Versions,
) -> Result<Program, FunctionError> {
    let items =
        versions.clone().into_iter().map(|(name, version)| InstallItem::Version(name, version));
    let specs = package_specs(host, &Vec::from_iter(items))?;

    // A lower debug level in the configuration would hide the table of dnf 4.
    Ok(dnf(host, options)
        .args(["--setopt=debuglevel=2", "--setopt=strict=1", "install"])
        .args(specs))
}

/// Builds a quiet command that does not use the network. `words` are separated by spaces.
fn query(host: &Host, words: &str) -> Program {
    dnf(host, "--quiet --cacheonly").args(words.split(' '))
}

/// Builds a command that skips no repository. `words` are separated by spaces.
fn dnf(host: &Host, words: &str) -> Program {
    let program = host.tool("dnf --setopt=color=never --setopt=*.skip_if_unavailable=0");
    configured_environment(host, "yumpkg", program).args(words.split(' '))
}
