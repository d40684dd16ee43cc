//! The package provider for dnf and rpm.

use super::dnf_output::{Offers, parse_holds, parse_list, parse_offers};
use super::provider::{
    AlteredFile, AvailableVersions, Download, Group, Holds, InstallItem, Inventory,
    PackageProvider, Versions, configured_environment, is_download_only,
};
use super::rpm;
use super::rpm_updates::newest_versions;
use super::version::VersionScheme;
use crate::{Args, FunctionError, Host, HostMut, Program};
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;

/// The parameters that have a value, each with its dnf option.
const OPTIONS: &[(&str, &str)] = &[
    ("fromrepo", "--repo"),
    ("repo", "--repo"),
    ("disablerepo", "--disablerepo"),
    ("enablerepo", "--enablerepo"),
    ("disableexcludes", "--disableexcludes"),
    ("setopt", "--setopt"),
    ("exclude", "--exclude"),
];

/// The boolean parameters, each with the dnf option that it enables.
const SWITCHES: &[(&str, &str)] = &[
    ("skip_verify", "--nogpgcheck"),
    ("allowerasing", "--allowerasing"),
    ("security", "--security"),
];

/// The command that lists the locks. Without its options, dnf would download the indexes first.
pub(super) const LIST_LOCKS: &str = "dnf --quiet --cacheonly --disablerepo=* versionlock list";

/// The exit code of `dnf check-update` when there are updates.
const HAS_UPDATES: i32 = 100;

/// The architectures that a host can have packages of besides its own. They tell the name
/// `glibc.i686` from the name `python3.11`.
const FOREIGN_ARCHITECTURES: [&str; 10] =
    ["aarch64", "i386", "i486", "i586", "i686", "x86_64", "x86_64_v2", "armv7hl", "ppc", "s390"];

/// The package provider for the RedHat family.
pub(super) struct Dnf;

impl Dnf {
    /// Runs `dnf repoquery` with the package names or options in `selection`. Returns pairs of name
    /// and version, sorted from the oldest version to the newest.
    fn repoquery(
        &self,
        host: &Host,
        selection: &[String],
        args: &Args,
    ) -> Result<Vec<(String, String)>, FunctionError> {
        let query = dnf(host, args)?
            .args(["repoquery", "--queryformat", r"%{name}.%{arch} %{evr}\n"])
            .args(selection);
        let output = host.output(&query)?;
        let packages = output.lines().filter_map(|line| line.split_once(' '));
        let mut packages: Vec<(String, String)> = packages
            .map(|(name, version)| (self.normalize(host, name).into(), version.into()))
            .collect();
        packages.sort_by(|(_, left), (_, right)| VersionScheme::Rpm.compare(left, right, false));
        Ok(packages)
    }
}

impl PackageProvider for Dnf {
    fn scheme(&self) -> VersionScheme {
        VersionScheme::Rpm
    }

    fn normalize<'a>(&self, host: &Host, name: &'a str) -> &'a str {
        rpm::normalize(host, name)
    }

    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError> {
        rpm::inventory(host)
    }

    fn refresh(&self, host: &Host, args: &Args) -> Result<Value, FunctionError> {
        host.output(&dnf(host, args)?.args(["makecache", "--refresh"])).map(|_| Value::Bool(true))
    }

    fn available_versions(
        &self,
        host: &Host,
        names: &[String],
        args: &Args,
    ) -> Result<BTreeMap<String, AvailableVersions>, FunctionError> {
        let mut available = BTreeMap::<String, AvailableVersions>::new();
        for (name, version) in self.repoquery(host, names, args)? {
            let package_versions = available.entry(name).or_default();
            package_versions.candidate.clone_from(&version);
            package_versions.versions.push(version);
        }

        // The candidate depends on the priorities of the repositories, which `repoquery` ignores.
        if available.values().any(|offer| offer.versions.len() > 1) {
            let list = host.output(&dnf(host, args)?.arg("list").args(available.keys()))?;
            for (name, version) in newest_versions(host, &parse_list(&list)?) {
                available.entry(name).and_modify(|offer| offer.candidate = version);
            }
        }
        Ok(available)
    }

    fn upgrades(&self, host: &Host, _: bool, args: &Args) -> Result<Versions, FunctionError> {
        let offers = check_update(host, &dnf(host, args)?.arg("check-update"))?;
        Ok(newest_versions(host, &offers.upgrades))
    }

    fn suffix(&self) -> &'static str {
        ".rpm"
    }

    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError> {
        rpm::version_in(host, file)
    }

    fn downloads(&self, host: &Host) -> Result<Vec<Download>, FunctionError> {
        Download::find(host, self, &["/var/cache/dnf", "/var/cache/libdnf5"], rpm::name_in)
    }

    fn info(&self, host: &Host, names: &[String], args: &Args) -> Result<Map, FunctionError> {
        rpm::info(host, names, args)
    }

    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError> {
        rpm::owner(host, path)
    }

    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError> {
        rpm::files(host, name)
    }

    fn altered_files(&self, host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError> {
        rpm::altered_files(host, name)
    }

    fn orphans(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        Ok(self
            .repoquery(host, &["--unneeded".into()], &Args::default())?
            .into_iter()
            .map(|(name, _)| name)
            .collect())
    }

    fn install(
        &self,
        host: &HostMut,
        items: &[InstallItem],
        reinstall: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        let install = dnf(host, args)?.arg(if reinstall { "reinstall" } else { "install" });
        let install = install.args(package_specs(host, items)?);
        if !args.flag("update_holds", false)? {
            return host.execute(&install);
        }

        // A lock names a version, so it is set again afterwards, even if dnf has failed. A host
        // without the plugin has no locks.
        let mut held = Vec::from_iter(self.holds(host).unwrap_or_default().into_keys());
        held.retain(|name| items.iter().any(|item| item.name() == Some(name.as_str())));
        if held.is_empty() {
            return host.execute(&install);
        }
        self.hold(host, &held, false)?;
        let result = host.execute(&install);
        self.hold(host, &held, true)?;
        result
    }

    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        _: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        host.run(&dnf(host, args)?.arg("remove").args(names))?.checked().map(drop)
    }

    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        host.run(&dnf(host, args)?.arg("upgrade"))?.checked().map(drop)
    }

    /// Lists the locks of dnf's plugin `versionlock`.
    fn holds(&self, host: &Host) -> Result<Holds, FunctionError> {
        Ok(parse_holds(&host.output(&host.tool(LIST_LOCKS))?))
    }

    fn hold(&self, host: &HostMut, names: &[String], held: bool) -> Result<(), FunctionError> {
        let versionlock = host.tool("dnf --quiet versionlock");
        host.execute(&versionlock.arg(if held { "add" } else { "delete" }).args(names))
    }

    /// Returns the packages of a group. An environment group has the packages of all its groups.
    fn group(&self, host: &Host, name: &str, args: &Args) -> Result<Option<Group>, FunctionError> {
        let describe = |name: &str| host.output(&dnf(host, args)?.args(["group", "info", name]));
        let description = describe(name)?;
        if description.is_empty() {
            return Ok(None);
        }

        let mut group = Group::default();
        for member in add_members(&mut group, &description) {
            add_members(&mut group, &describe(&member)?);
        }
        Ok(Some(group))
    }
}

/// Runs a `dnf check-update` command.
pub(super) fn check_update(host: &Host, command: &Program) -> Result<Offers, FunctionError> {
    let output = host.query(command)?;
    if output.retcode != HAS_UPDATES {
        return output.checked().map(|_| Offers::default());
    }
    parse_offers(&output.stdout)
}

/// Returns the arguments that select `items`.
pub(super) fn package_specs(
    host: &Host,
    items: &[InstallItem],
) -> Result<Vec<String>, FunctionError> {
    fn split_foreign(name: &str) -> Option<(&str, &str)> {
        name.rsplit_once('.').filter(|(_, suffix)| FOREIGN_ARCHITECTURES.contains(suffix))
    }

    // dnf would take `glibc-2-1.i686` to fulfil `glibc-2-1` too, and skip the native package.
    let inventory = super::inventory(host)?;
    let installed = inventory.installed.keys().map(String::as_str);
    let names = installed.chain(items.iter().filter_map(InstallItem::name));
    let ambiguous = BTreeMap::from_iter(names.filter_map(split_foreign));

    let spec = |item: &InstallItem| {
        let InstallItem::Version(name, version) = item else { return item.to_argument('-') };
        let native = host.grain("cpuarch").filter(|_| ambiguous.contains_key(name.as_str()));
        match split_foreign(name).or(native.map(|native| (name.as_str(), native))) {
            Some((name, architecture)) => format!("{name}-{version}.{architecture}"),
            None => item.to_argument('-'),
        }
    };
    Ok(items.iter().map(spec).collect())
}

/// Adds the packages in the output of `dnf group info` to `group`. Returns the names of the groups
/// that the output lists as members.
///
/// dnf 4 prints a heading such as `Default Packages:` with one member on each following line. dnf 5
/// prints the first member after the heading's colon, and the others after a colon alone.
fn add_members(group: &mut Group, description: &str) -> Vec<String> {
    let mut member_groups = Vec::new();
    let mut heading = String::new();
    for line in description.lines() {
        let (label, member) = line.split_once(':').unwrap_or(("", line));
        if !label.trim().is_empty() {
            heading = label.trim().to_lowercase();
        }

        let list = match heading.as_str() {
            "mandatory packages" => &mut group.mandatory,
            "default packages" => &mut group.default,
            "optional packages" => &mut group.optional,
            "mandatory groups" | "default groups" | "optional groups" => &mut member_groups,
            _ => continue,
        };
        list.extend(Some(member.trim().to_owned()).filter(|member| !member.is_empty()));
    }
    member_groups
}

/// Builds a non-interactive `dnf` command with the options that `args` request.
fn dnf(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    // As in Salt, a single repository overrides the lists of repositories.
    let mut args = args.clone();
    if args.non_empty("fromrepo").or(args.non_empty("repo")).is_some() {
        args = args.with("enablerepo", Value::Null).with("disablerepo", Value::Null);
    }
    let settings = args.items("setopt")?;
    let args = &args.with("setopt", settings);

    Ok(configured_environment(
        host,
        "yumpkg",
        host.tool("dnf --quiet --assumeyes --setopt=color=never"),
    )
    .args(args.options(OPTIONS)?)
    .args(args.switches(SWITCHES)?)
    .args(is_download_only(args)?.then_some("--downloadonly")))
}
