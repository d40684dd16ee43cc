//! The package provider for zypper and rpm.
//!
//! No command prompts for input. If zypper would have to ask how to resolve a conflict, it cancels
//! the transaction. A command waits up to `lock_timeout` seconds for another package manager.

use super::provider::{
    AlteredFile, AvailableVersions, Download, Holds, InstallItem, Inventory, PackageProvider,
    Versions, configured_environment, is_download_only, run_when_unlocked,
};
use super::version::VersionScheme;
use super::{refresh_record, rpm};
use crate::limit::Layer;
use crate::{Args, FunctionError, Host, HostMut, Program, ProgramOutput, python};
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;

/// The exit code when another process holds zypper's lock.
const LOCKED: i32 = 7;

/// The exit code when no package matches a name.
pub(super) const NOT_FOUND: i32 = 104;

/// The exit codes that only inform: there are no repositories (6), patches are available (100 and
/// 101), a restart is needed (102 and 103), a repository was skipped (106), or a package's script
/// has failed after the package was installed (107).
const INFORMATIONAL: [i32; 7] = [6, 100, 101, 102, 103, 106, 107];

/// The file in which zypper stores its locks, as stanzas that blank lines separate.
pub(super) const LOCKS_FILE: &str = "/etc/zypp/locks";

/// The package provider for the Suse family.
pub(super) struct Zypper;

impl PackageProvider for Zypper {
    fn scheme(&self) -> VersionScheme {
        VersionScheme::Rpm
    }

    fn normalize<'a>(&self, host: &Host, name: &'a str) -> &'a str {
        rpm::normalize(host, name)
    }

    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError> {
        // Salt lists the keys with dnf, but not with zypper.
        let mut inventory = rpm::inventory(host)?;
        inventory.installed.remove(rpm::KEY_PACKAGE);
        Ok(inventory)
    }

    /// Runs `zypper refresh`, and returns for each repository whether its index was rebuilt.
    fn refresh(&self, host: &Host, args: &Args) -> Result<Value, FunctionError> {
        let setting = host.tree().setting(Layer::Pillar, "zypper:refreshdb_force");
        let is_forced = setting.as_ref().is_none_or(python::is_true);
        let refresh = zypper(host)
            .args(args.switches(&[("gpgautoimport", "--gpg-auto-import-keys")])?)
            .arg("refresh")
            .args(is_forced.then_some("--force"))
            .args(args.options(&[("repos", "--repo")])?);

        let output = run(host, &refresh, args)?;
        if output.retcode == 0 && args.get("repos").is_none() {
            refresh_record::record(host, &Ok(()));
        }

        let mut repositories = Map::new();
        for line in checked(output)?.lines() {
            let is_rebuilt = line.starts_with("Building repository");
            if let Some(name) = line.split('\'').nth(1)
                && (is_rebuilt || line.ends_with("is up to date."))
            {
                repositories.insert(name.into(), is_rebuilt.into());
            }
        }
        Ok(repositories.into())
    }

    fn available_versions(
        &self,
        host: &Host,
        names: &[String],
        args: &Args,
    ) -> Result<BTreeMap<String, AvailableVersions>, FunctionError> {
        let search = "--xmlout search --details --match-exact --case-sensitive --type=package";
        let mut available = BTreeMap::<String, AvailableVersions>::new();
        for package in elements(&query(host, search, names, args)?, "solvable") {
            let name = format!("{}.{}", attribute(package, "name"), attribute(package, "arch"));
            if attribute(package, "repository") != "(System Packages)" {
                let offer = available.entry(self.normalize(host, &name).into()).or_default();
                offer.versions.push(attribute(package, "edition").into());
            }
        }

        available.retain(|name, _| names.contains(name));
        if available.is_empty() {
            return Ok(available);
        }

        // The candidate depends on the priorities of the repositories, which only `info` applies.
        let found = Vec::from_iter(available.keys().cloned());
        let info = query(host, "--quiet info --type=package", &found, args)?;
        let mut name = "";
        for (field, value) in info.lines().filter_map(|line| line.split_once(" : ")) {
            match (field.trim_end(), available.get_mut(name)) {
                ("Name", _) => name = value.trim(),
                ("Version", Some(offer)) => offer.candidate = value.trim().into(),
                _ => {}
            }
        }
        Ok(available)
    }

    fn upgrades(&self, host: &Host, _: bool, args: &Args) -> Result<Versions, FunctionError> {
        let output = query(host, "--xmlout list-updates", &[], args)?;
        Ok(elements(&output, "update")
            .into_iter()
            .filter(|update| attribute(update, "kind") == "package")
            .map(|update| (attribute(update, "name").into(), attribute(update, "edition").into()))
            .collect())
    }

    fn suffix(&self) -> &'static str {
        ".rpm"
    }

    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError> {
        rpm::version_in(host, file)
    }

    fn downloads(&self, host: &Host) -> Result<Vec<Download>, FunctionError> {
        Download::find(host, self, &["/var/cache/zypp/packages"], rpm::name_in)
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
        // The columns of the table are the status, the repository and the name.
        let table = query(host, "--quiet packages --unneeded", &[], &Args::default())?;
        let installed = table.lines().filter(|row| row.starts_with('i'));
        Ok(installed
            .filter_map(|row| row.split('|').nth(2))
            .map(|name| name.trim().into())
            .collect())
    }

    fn install(
        &self,
        host: &HostMut,
        items: &[InstallItem],
        reinstall: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        // A specific version or a package file may be older than the installed version.
        let is_pinned = items.iter().any(|item| !matches!(item, InstallItem::Named(_)));
        let repositories = args.options(&[("fromrepo", "--from")])?;
        let has_repository = !repositories.is_empty();

        let install = transaction(host, "install", args)?
            .args((!args.flag("resolve_capabilities", false)?).then_some("--name"))
            .args(is_pinned.then_some("--oldpackage"))
            .args((reinstall || has_repository).then_some("--force"))
            .args(has_repository.then_some("--force-resolution"))
            .args(repositories)
            .args(items.iter().map(|item| item.to_argument('=')));

        // The caller verifies the packages, whatever zypper reports.
        let output = host.change(|| run(host, &install, args))?;
        if args.flag("ignore_repo_failure", false)? { Ok(()) } else { checked(output).map(drop) }
    }

    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        _: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        let remove = zypper(host).args(["--no-refresh", "--quiet", "remove"]).args(names);
        execute(host, &remove, args)
    }

    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        let upgrade = if args.flag("dist_upgrade", false)? {
            transaction(host, "dist-upgrade", args)?
                .args(args.options(&[("fromrepo", "--from")])?)
                .args(args.switches(&[("novendorchange", "--no-allow-vendor-change")])?)
        } else {
            transaction(host, "update", args)?.args(args.options(&[("fromrepo", "--repo")])?)
        };
        execute(host, &upgrade, args)
    }

    fn has_versioned_holds(&self) -> bool {
        true
    }

    fn holds(&self, host: &Host) -> Result<Holds, FunctionError> {
        let mut holds = Holds::new();
        for stanza in host.read_config(LOCKS_FILE)?.split("\n\n") {
            let field =
                |name: &str| stanza.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
            if let Some(name) = field("solvable_name:")
                && field("type:").is_none_or(|kind| kind == "package")
            {
                let condition = field("version:").unwrap_or_default().replace(' ', "");
                holds.insert(name.into(), condition.trim_start_matches('=').into());
            }
        }
        Ok(holds)
    }

    fn hold(&self, host: &HostMut, names: &[String], held: bool) -> Result<(), FunctionError> {
        // zypper removes a lock only if it is given with its version.
        let holds = self.holds(host)?;
        let locks = names.iter().map(|name| match holds.get(name) {
            Some(version) => super::hold::lock_argument(name, version),
            None => name.clone(),
        });

        let command = zypper(host).arg(if held { "addlock" } else { "removelock" }).args(locks);
        execute(host, &command, &Args::default())
    }
}

/// Builds a `zypper` command that never prompts, without its subcommand.
pub(super) fn zypper(host: &Host) -> Program {
    configured_environment(host, "zypperpkg", host.tool("zypper --non-interactive"))
}

/// Builds the command `zypper VERB`, which installs or upgrades packages, with the options in
/// `args`.
fn transaction(host: &Host, verb: &str, args: &Args) -> Result<Program, FunctionError> {
    Ok(zypper(host)
        .args(args.switches(&[("skip_verify", "--no-gpg-checks")])?)
        .args(["--no-refresh", "--quiet", verb, "--auto-agree-with-licenses"])
        .args(args.switches(&[("no_recommends", "--no-recommends")])?)
        .args(is_download_only(args)?.then_some("--download-only")))
}

/// Runs a subcommand that only reads, for the packages `names` and the repositories in `fromrepo`.
/// `words` are the subcommand and its options, separated by spaces. Unknown packages are no error.
fn query(host: &Host, words: &str, names: &[String], args: &Args) -> Result<String, FunctionError> {
    let program = zypper(host)
        .arg("--no-refresh")
        .args(words.split(' '))
        .args(args.options(&[("fromrepo", "--repo")])?)
        .args(names);
    let output = run(host, &program, args)?;
    if output.retcode == NOT_FOUND { Ok(output.stdout) } else { checked(output) }
}

/// Runs a zypper command that changes the host. Fails if zypper reports an error.
fn execute(host: &HostMut, program: &Program, args: &Args) -> Result<(), FunctionError> {
    checked(host.change(|| run(host, program, args))?).map(drop)
}

/// Runs a zypper command as soon as no other process holds zypper's lock.
pub(super) fn run(
    host: &Host,
    program: &Program,
    args: &Args,
) -> Result<ProgramOutput, FunctionError> {
    run_when_unlocked(host, program, args, |output| {
        let mut lines = output.stderr.lines().chain(output.stdout.lines());
        let message = lines.find(|line| line.contains("locked")).unwrap_or("zypper is locked");
        (output.retcode == LOCKED).then_some(message)
    })
}

/// Returns zypper's standard output. Fails if its exit code stands for an error.
fn checked(output: ProgramOutput) -> Result<String, FunctionError> {
    if INFORMATIONAL.contains(&output.retcode) {
        return Ok(output.stdout);
    }

    strictly_checked(output)
}

/// Returns zypper's standard output. Fails unless its exit code is 0.
pub(super) fn strictly_checked(output: ProgramOutput) -> Result<String, FunctionError> {
    // Include stdout in the error, because zypper explains conflicts there.
    let stderr = format!("{}\n{}", output.stdout, output.stderr).trim().to_owned();
    ProgramOutput { stderr, ..output }.checked()
}

/// Returns the attributes of each element called `name` in zypper's XML output, as text.
pub(super) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let tags = xml.split('<').filter_map(|tag| tag.split('>').next()?.strip_prefix(name));
    tags.filter(|attributes| attributes.starts_with(' ')).collect()
}

/// Returns the value of the attribute `name` among `attributes`, or an empty string.
pub(super) fn attribute<'a>(attributes: &'a str, name: &str) -> &'a str {
    let rest = attributes.split_once(&format!(" {name}=\"")).map_or("", |(_, rest)| rest);
    rest.split('"').next().unwrap_or_default()
}
