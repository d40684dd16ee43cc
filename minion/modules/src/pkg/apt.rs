//! The package provider for apt and dpkg.
//!
//! No command prompts for input. A transaction waits up to `lock_timeout` seconds for another
//! package manager, and first completes the work of an interrupted one. apt is told never to
//! interpret a package name as a regular expression.

use super::apt_policy::Policy;
use super::provider::{
    AlteredFile, AvailableVersions, Download, Holds, InstallItem, Inventory, PackageProvider,
    Versions, configured_environment, is_download_only, run_when_unlocked,
};
use super::version::VersionScheme;
use super::{info, inventory, refresh_record};
use crate::{Access, Args, FunctionError, Host, HostMut, Program, ProgramOutput};
use saltern_wire::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;

/// The keys of `pkg.info_installed`, each with the placeholder of `dpkg-query` for its value.
/// `status` only serves to select the installed packages.
const INFO_FIELDS: &[(&str, &str)] = &[
    ("status", "${db:Status-Status}"),
    ("name", "${Package}"),
    ("revision", "${binary:Revision}"),
    ("architecture", "${Architecture}"),
    ("packager", "${Maintainer}"),
    ("summary", "${Summary}"),
    ("source", "${source:Package}"),
    ("version", "${Version}"),
    ("group", "${Section}"),
    ("vendor", "${Origin}"),
    ("url", "${Homepage}"),
    ("install_date", "${db-fsys:Last-Modified}"),
    ("description", "${Description}"),
];

/// The output format for `dpkg-query`: name, version, selection, status and provided names.
const INVENTORY_FORMAT: &str = r"${Package}:${Architecture}\t${Version}\t${db:Status-Want}\t${db:Status-Status}\t${Provides}\n";

/// The boolean parameters of an installation, each with the apt option that it enables.
const INSTALL_SWITCHES: &[(&str, &str)] = &[
    ("skip_verify", "--allow-unauthenticated"),
    ("force_yes", "--force-yes"),
    ("only_upgrade", "--only-upgrade"),
    ("update_holds", "--allow-change-held-packages"),
    ("allow_downgrades", "--allow-downgrades"),
];

/// The parameters that select the release to install from.
const RELEASE_OPTIONS: &[(&str, &str)] =
    &[("repo", "--target-release"), ("fromrepo", "--target-release")];

/// The package provider for the Debian family.
pub(super) struct Apt;

impl PackageProvider for Apt {
    fn scheme(&self) -> VersionScheme {
        VersionScheme::Debian
    }

    fn normalize<'a>(&self, host: &Host, name: &'a str) -> &'a str {
        let is_native =
            |arch: &str| matches!(arch, "all" | "") || host.grain("osarch") == Some(arch);
        name.split_once(':').filter(|(_, arch)| is_native(arch)).map_or(name, |(name, _)| name)
    }

    /// Reads dpkg's database, and groups the packages by their status.
    fn inventory(&self, host: &Host) -> Result<Inventory, FunctionError> {
        let mut inventory = Inventory::default();
        for line in
            host.output(&host.tool("dpkg-query --show --showformat").arg(INVENTORY_FORMAT))?.lines()
        {
            // A line has five fields. `selection` is what the administrator wants for the package,
            // and `status` is how far dpkg has got.
            let mut fields = line.split('\t');
            let [name, version, selection, status, provides] =
                [(); 5].map(|()| fields.next().unwrap_or_default());
            let name = self.normalize(host, name);
            if selection == "hold" {
                inventory.held.insert(name.into());
            }

            if selection == "install" && status == "half-installed" {
                inventory.half_unpacked.push(name.into());
            }

            // Sort the package into a list by its dpkg status.
            let list = match status {
                "not-installed" => continue,
                "config-files" => &mut inventory.residual,
                "installed" | "triggers-pending" | "triggers-awaited" => {
                    let provided =
                        provides.split(',').filter_map(|item| item.split_whitespace().next());
                    inventory.provided.extend(provided.map(Into::into));
                    &mut inventory.installed
                }
                _ => &mut inventory.unfinished,
            };

            list.insert(name.into(), version.into());
        }

        Ok(inventory)
    }

    /// Runs `apt-get update`, and returns for each repository index whether it was fetched.
    fn refresh(&self, host: &Host, args: &Args) -> Result<Value, FunctionError> {
        // Skip the update if the indexes are younger than `cache_valid_time` seconds.
        let now_s = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
        let age_s =
            host.metadata("/var/lib/apt/lists")?.map_or(i64::MAX, |lists| now_s - lists.mtime());
        if (0..args.integer("cache_valid_time")?.unwrap_or(0)).contains(&age_s) {
            return Ok(Map::new().into());
        }

        let output = run_update(host, args)?;
        refresh_record::record(host, &check_update(&output));

        // Report each index as Salt does: true if fetched, false on error, null if unchanged. A
        // line reads like `Get:1 http://host stable InRelease [151 kB]`.
        let parse_index_line = |line: &str| {
            let (verb, index) = line.split_once(' ')?;
            let fetched = match verb.split_once(':')?.0 {
                "Get" => Value::Bool(true),
                "Ign" | "Err" => Value::Bool(false),
                "Hit" => Value::Null,
                _ => return None,
            };
            Some((index.split(" [").next()?.to_owned(), fetched))
        };

        Ok(output.checked()?.lines().filter_map(parse_index_line).collect())
    }

    fn available_versions(
        &self,
        host: &Host,
        names: &[String],
        args: &Args,
    ) -> Result<BTreeMap<String, AvailableVersions>, FunctionError> {
        let policy = host.tool("apt-cache -q -o APT::Cmd::Pattern-Only=true policy");
        let output = host.output(&policy.args(args.options(RELEASE_OPTIONS)?).args(names))?;
        let available = |(name, policy): (String, Policy)| {
            let versions = policy.offers.into_iter().map(|offer| offer.version).collect();
            Some((name, AvailableVersions { candidate: policy.candidate?, versions }))
        };
        Ok(Policy::parse_all(&output).into_iter().filter_map(available).collect())
    }

    fn upgrades(
        &self,
        host: &Host,
        dist_upgrade: bool,
        args: &Args,
    ) -> Result<Versions, FunctionError> {
        let simulation = host
            .tool("apt-get --simulate")
            .args(args.options(RELEASE_OPTIONS)?)
            .arg(upgrade_verb(dist_upgrade));
        let upgrade = |line: &str| {
            let (name, rest) = line.strip_prefix("Conf ")?.split_once(" (")?;
            Some((name.to_owned(), rest.split(' ').next()?.to_owned()))
        };
        Ok(host.output(&simulation)?.lines().filter_map(upgrade).collect())
    }

    fn suffix(&self) -> &'static str {
        ".deb"
    }

    fn version_in(&self, host: &Host, file: &str) -> Result<String, FunctionError> {
        host.output(&host.tool("dpkg-deb --field").args([file, "Version"]))
    }

    fn downloads(&self, host: &Host) -> Result<Vec<Download>, FunctionError> {
        Download::find(host, self, &["/var/cache/apt"], |host, file| {
            let show = host.tool("dpkg-deb --showformat=${Package}:${Architecture} --show");
            Ok(Self.normalize(host, &host.output(&show.arg(file))?).to_owned())
        })
    }

    fn info(&self, host: &Host, names: &[String], args: &Args) -> Result<Map, FunctionError> {
        let query =
            host.tool("dpkg-query --show --showformat").arg(info::query_format(INFO_FIELDS));
        let output = host.query(&query.args(names))?;
        if output.retcode != 0 && !args.flag("failhard", true)? {
            return Ok(Map::new());
        }

        let mut packages = Map::new();
        for mut record in info::parse_records(&output.checked()?, INFO_FIELDS) {
            let Some(Value::String(name)) = record.get("name").cloned() else { continue };
            if record.shift_remove("status").is_none_or(|status| status != "installed") {
                continue;
            }

            let licenses = licenses(host, &name)?;
            if !licenses.is_empty() {
                record.insert("license".into(), licenses.into());
            }
            packages.insert(name, record.into());
        }
        Ok(packages)
    }

    fn owner(&self, host: &Host, path: &str) -> Result<String, FunctionError> {
        let output = host.query(&host.tool("dpkg-query --search --").arg(path))?.stdout;
        // Use the last line, because lines about diversions come first.
        Ok(output.lines().last().and_then(|line| line.split(':').next()).unwrap_or_default().into())
    }

    fn files(&self, host: &Host, name: &str) -> Result<String, FunctionError> {
        host.output(&host.tool("dpkg-query --listfiles").arg(name))
    }

    fn altered_files(&self, host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError> {
        let altered = AlteredFile::parse(&host.output(&host.tool("dpkg --verify").arg(name))?);
        // Ignore configuration files. dpkg leaves them to the administrator, so reinstalling would
        // not restore them.
        Ok(altered.into_iter().filter(|file| file.kind != Some('c')).collect())
    }

    fn orphans(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        Ok(removed_in(&host.output(&host.tool("apt-get --simulate autoremove"))?).collect())
    }

    fn removals(&self, host: &Host, names: &[String]) -> Result<Vec<String>, FunctionError> {
        // Ignore the exit code. If apt rejects the removal, applying the change reports the error.
        let plan = host.query(&host.tool("apt-get --simulate remove").args(names))?.stdout;
        Ok(names
            .iter()
            .cloned()
            .chain(removed_in(&plan).filter(|name| !names.contains(name)))
            .collect())
    }

    fn install(
        &self,
        host: &HostMut,
        items: &[InstallItem],
        reinstall: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        if let Some(url) = args.non_empty_line("debconf")? {
            let answers = host.fetch(&url, args.saltenv())?;
            host.run(&host.tool("debconf-set-selections").path_arg(
                "",
                answers.path(),
                Access::Open,
            ))?
            .checked()?;
        }

        // A specific version or a package file may be older than the installed version.
        let is_pinned = items.iter().any(|item| !matches!(item, InstallItem::Named(_)));
        let install = installer(host, args)?
            .args(reinstall.then_some("--reinstall"))
            .args(is_pinned.then_some("--allow-downgrades"))
            .timeout(args.seconds("timeout")?)
            .arg("install");
        run_transaction(host, install.args(items.iter().map(|item| item.to_argument('='))), args)
    }

    fn remove(
        &self,
        host: &HostMut,
        names: &[String],
        purge: bool,
        args: &Args,
    ) -> Result<(), FunctionError> {
        run_transaction(
            host,
            host.tool("apt-get -q -y").arg(if purge { "purge" } else { "remove" }).args(names),
            args,
        )
    }

    fn upgrade(&self, host: &HostMut, args: &Args) -> Result<(), FunctionError> {
        run_transaction(
            host,
            installer(host, args)?.arg(upgrade_verb(args.flag("dist_upgrade", false)?)),
            args,
        )
    }

    fn holds(&self, host: &Host) -> Result<Holds, FunctionError> {
        Ok(inventory(host)?.held.iter().map(|name| (name.clone(), String::new())).collect())
    }

    fn hold(&self, host: &HostMut, names: &[String], held: bool) -> Result<(), FunctionError> {
        host.run(&host.tool(if held { "apt-mark hold" } else { "apt-mark unhold" }).args(names))?
            .checked()
            .map(drop)
    }
}

/// Returns the names of the packages that the output of `apt-get --simulate` would remove.
fn removed_in(simulation: &str) -> impl Iterator<Item = String> {
    simulation
        .lines()
        .filter_map(|line| line.strip_prefix("Remv ")?.split(' ').next())
        .map(Into::into)
}

fn upgrade_verb(dist_upgrade: bool) -> &'static str {
    if dist_upgrade { "dist-upgrade" } else { "upgrade" }
}

/// Builds the `apt-get` command, without its subcommand, for installing or upgrading. Modified
/// configuration files are kept unless `force_conf_new` is set.
pub(super) fn installer(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    let conflicts: &[&str] =
        if args.flag("force_conf_new", false)? { &["confnew"] } else { &["confold", "confdef"] };
    let recommends = args.optional_flag("install_recommends")?;
    Ok(host
        .tool("apt-get -q -y -o APT::Cmd::Pattern-Only=true")
        .args(conflicts.iter().map(|choice| format!("-oDPkg::Options::=--force-{choice}")))
        .args(recommends.map(|enabled| {
            if enabled { "--install-recommends" } else { "--no-install-recommends" }
        }))
        .args(args.switches(INSTALL_SWITCHES)?)
        .args(is_download_only(args)?.then_some("--download-only"))
        .args(args.options(RELEASE_OPTIONS)?))
}

/// Runs the `apt-get` command `transaction` non-interactively, waiting for the lock if necessary.
/// If an earlier dpkg run was interrupted, repairs the package database first.
fn run_transaction(host: &HostMut, transaction: Program, args: &Args) -> Result<(), FunctionError> {
    let run = |program: Program| run_unattended(host, program, args);
    let is_interrupted = || is_interrupted(host, &*inventory(host)?);

    if is_interrupted()? {
        // A dpkg that is still running looks like an interrupted one. This command waits for it.
        run(host.tool("apt-get -q check"))?;
    }

    if is_interrupted()? {
        // Ignore the exit codes of the repair. The transaction itself will report or remove the
        // packages that are still broken.
        run(host.tool("dpkg --force-confold --force-confdef --configure --pending"))?;

        let repair = installer(host, &Args::default())?.args([
            "--fix-broken",
            "--no-remove",
            "--reinstall",
            "install",
        ]);
        run(repair.args(&inventory(host)?.half_unpacked))?;
    }

    check_transaction(run(transaction.arg("-oDPkg::Use-Pty=false"))?)
}

/// Returns whether dpkg has left unfinished packages in `inventory`, or entries in its journal.
pub(super) fn is_interrupted(host: &Host, inventory: &Inventory) -> Result<bool, FunctionError> {
    Ok(!inventory.unfinished.is_empty() || !host.children("/var/lib/dpkg/updates")?.is_empty())
}

/// Runs `program` with all prompts switched off. The state's `env` takes precedence.
pub(super) fn run_unattended(
    host: &HostMut,
    program: Program,
    args: &Args,
) -> Result<ProgramOutput, FunctionError> {
    let unattended = configured_environment(host, "aptpkg", program)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("APT_LISTBUGS_FRONTEND", "none")
        .env("APT_LISTCHANGES_FRONTEND", "none")
        .env("UCF_FORCE_CONFFOLD", "1");
    let variables = args.texts_by_name("env")?;
    let program =
        variables.iter().fold(unattended, |program, (name, value)| program.env(name, value));
    host.change(|| run_apt(host, &program, args))
}

/// Fails if the transaction with this `output` has failed. The error includes the standard output,
/// because apt explains unmet dependencies there.
pub(super) fn check_transaction(output: ProgramOutput) -> Result<(), FunctionError> {
    ProgramOutput { stderr: format!("{}\n{}", output.stdout, output.stderr), ..output }
        .checked()
        .map(drop)
}

/// Runs `apt-get update`.
pub(super) fn run_update(host: &Host, args: &Args) -> Result<ProgramOutput, FunctionError> {
    let update = configured_environment(host, "aptpkg", host.tool("apt-get -q update"))
        .args(args.switches(&[("failhard", "--error-on=any")])?);
    run_apt(host, &update, args)
}

/// Fails unless the `apt-get update` with this `output` has refreshed every index. apt exits with 0
/// if a repository cannot be reached, or if its signature is no longer valid.
pub(super) fn check_update(output: &ProgramOutput) -> Result<(), FunctionError> {
    let is_failure =
        |line: &&str| line.starts_with("E: ") || line.starts_with("W: Failed to fetch");
    match output.stderr.lines().find(is_failure) {
        Some(failure) => Err(FunctionError::Failed(format!(
            "cannot refresh the package indexes ({failure}); fix or remove that repository"
        ))),
        None => output.clone().checked().map(drop),
    }
}

/// Runs an apt command as soon as no other process holds one of apt's locks.
///
/// apt's own option to wait is not enough, because it does not cover the locks on the indexes and
/// on the downloads.
pub(super) fn run_apt(
    host: &Host,
    program: &Program,
    args: &Args,
) -> Result<ProgramOutput, FunctionError> {
    run_when_unlocked(host, program, args, |output| {
        output.stderr.lines().find(|line| line.starts_with("E: Could not get lock"))
    })
}

/// Returns the licences that the copyright file of the package `name` lists, separated by commas.
fn licenses(host: &Host, name: &str) -> Result<String, FunctionError> {
    let copyright = host.read_text(format!("/usr/share/doc/{name}/copyright"))?.unwrap_or_default();
    let listed = copyright.lines().filter_map(|line| line.strip_prefix("License:")).map(str::trim);
    Ok(Vec::from_iter(BTreeSet::from_iter(listed)).join(", "))
}
