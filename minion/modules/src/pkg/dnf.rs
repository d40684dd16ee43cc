//! The package provider for dnf and rpm.

use super::provider::{
    AlteredFile, AvailableVersions, InstallItem, Inventory, PackageProvider, Versions,
    is_download_only,
};
use super::version::VersionScheme;
use crate::{Args, FunctionError, Host, HostMut, Program};
use saltern_wire::Value;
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
        let is_native =
            |arch: &str| matches!(arch, "noarch" | "(none)") || host.grain("cpuarch") == Some(arch);
        name.rsplit_once('.').filter(|(_, arch)| is_native(arch)).map_or(name, |(name, _)| name)
    }

    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError> {
        let query = host
            .tool("rpm --query --all --queryformat")
            .arg(r"%{NAME}.%{ARCH} %{EVR}[ %{PROVIDENAME}]\n");
        let mut inventory = Inventory::default();
        for line in host.output(&query)?.lines() {
            let mut words = line.split(' ');
            let (Some(name), Some(version)) = (words.next(), words.next()) else { continue };
            let versions =
                inventory.installed.entry(self.normalize(host, name).into()).or_default();
            versions.extend([if versions.is_empty() { "" } else { "," }, version]);
            inventory.provided.extend(words.map(Into::into));
        }
        Ok(inventory)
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
        Ok(available)
    }

    fn upgrades(&self, host: &Host, _: bool, args: &Args) -> Result<Versions, FunctionError> {
        Ok(self.repoquery(host, &["--upgrades".into()], args)?.into_iter().collect())
    }

    fn suffix(&self) -> &'static str {
        ".rpm"
    }

    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError> {
        host.output(&host.tool("rpm --query --queryformat %{EVR} --package").arg(file))
    }

    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError> {
        let output =
            host.query(&host.tool(r"rpm --query --queryformat %{NAME}\n --file --").arg(path))?;
        Ok(output.checked().unwrap_or_default())
    }

    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError> {
        host.output(&host.tool("rpm --query --list").arg(name))
    }

    fn altered_files(&self, host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError> {
        Ok(AlteredFile::parse(
            &host.query(&host.tool("rpm --verify --nodeps --noscripts").arg(name))?.stdout,
        ))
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
        host.run(&install.args(items.iter().map(|item| item.to_argument('-'))))?.checked().map(drop)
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
}

/// Builds a non-interactive `dnf` command with the options that `args` request.
fn dnf(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    Ok(host
        .tool("dnf --quiet --assumeyes")
        .args(args.options(OPTIONS)?)
        .args(args.switches(SWITCHES)?)
        .args(is_download_only(args)?.then_some("--downloadonly")))
}
