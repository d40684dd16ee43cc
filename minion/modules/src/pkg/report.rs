//! The functions `pkg.inventory` and `pkg.reboot_reasons`, and the paths that tell the agent when
//! to call them.
//!
//! **Invariants.** A list of updates that could be incomplete is reported as unknown. Without a
//! refresh, neither function changes a watched path or waits for apt's lock.

use super::refresh_record::{self, RefreshRecord};
use super::{kernel, provider, provider_of};
use crate::{Args, FunctionError, FunctionResult, Host};
use saltern_wire::packages::PackageReport;
use saltern_wire::target::Glob;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file by which a package's script asks for a reboot.
const REBOOT_REQUIRED: &str = "/run/reboot-required";

/// The file that lists the packages that have asked for a reboot.
const REBOOT_REQUIRED_BY: &str = "/run/reboot-required.pkgs";

/// The time limit for `needrestart`, which reads the memory map of every process.
const NEEDRESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the paths below `root` whose metadata changes if `pkg.inventory` has something new to
/// report, or `None` if the package manager of `os_family` is not built in.
///
/// Some of the paths may not exist. The list includes the entries of a few directories, so it can
/// change too. This starts no process.
pub fn package_watch_paths(os_family: &str, root: &Path) -> Option<Vec<PathBuf>> {
    let record = refresh_record::path();
    let common = [REBOOT_REQUIRED, REBOOT_REQUIRED_BY, "/boot", &record];

    let mut paths = Vec::new();
    for pattern in common.iter().chain(provider_of(os_family)?.watched_paths()) {
        let (dir, name) = pattern.rsplit_once('/')?;
        let dir = root.join(dir.trim_start_matches('/'));
        if !name.contains('*') {
            paths.push(dir.join(name));
        } else if let Ok(entries) = dir.read_dir() {
            let glob = Glob::new(name);
            let matching = entries
                .flatten()
                .filter(|entry| glob.matches(&entry.file_name().to_string_lossy()));
            paths.extend(matching.map(|entry| entry.path()));
        }
    }

    paths.sort();
    Some(paths)
}

/// Implements `pkg.inventory`. A failure to refresh or to list the updates is part of the report,
/// because the installed packages are still worth knowing.
pub(super) fn inventory(host: &Host, args: &Args) -> FunctionResult {
    let provider = provider(host)?;
    let mut error = None;
    if args.flag("refresh", false)? {
        error = refresh_record::refresh_strictly(host, args).err().map(|error| error.to_string());
    }

    let mut report = PackageReport {
        installed: provider.packages(host)?,
        running_kernel: kernel::running_release(host)?,
        outdated_services: outdated_services(host),
        ..PackageReport::default()
    };
    report.installed.sort();

    let record = RefreshRecord::load(host);
    let mut errors = Vec::new();
    match add_pending_work(host, &mut report) {
        Ok(()) => report.index_age_seconds = record.age_seconds(host),
        Err(error) => errors.push(error.to_string()),
    }

    errors.extend(error.or(record.error));
    report.error = (!errors.is_empty()).then(|| errors.join("; "));
    Ok(json!(report).into())
}

/// Implements `pkg.reboot_reasons`.
pub(super) fn reboot_reasons(host: &Host, _: &Args) -> FunctionResult {
    let mut reasons = Vec::new();
    add_reboot_reasons(host, &mut reasons)?;
    Ok(json!(reasons).into())
}

/// Adds the reasons for a reboot and the updates to `report`. If either is unknown, this fails and
/// adds no updates, so that the host does not look up to date.
fn add_pending_work(host: &Host, report: &mut PackageReport) -> Result<(), FunctionError> {
    add_reboot_reasons(host, &mut report.reboot_reasons)?;

    let provider = provider(host)?;
    let mut updates = provider.updates(host, &report.installed)?;
    if updates.is_empty() {
        provider.check_security_source(host)?;
    }

    // The masters show one update for each package. Of several, prefer a security update, and then
    // the one that keeps the name.
    updates.sort_by_cached_key(|update| {
        let rank = (update.is_security != Some(true), update.successor.clone());
        (update.name.clone(), update.architecture.clone(), rank)
    });
    updates.dedup_by(|one, other| one.name == other.name && one.architecture == other.architecture);
    report.updates = Some(updates);
    Ok(())
}

/// Adds the reasons for a reboot to `reasons`. Fails if a source cannot be read, but still adds the
/// reasons from the others.
fn add_reboot_reasons(host: &Host, reasons: &mut Vec<String>) -> Result<(), FunctionError> {
    let sources = [
        kernel::reboot_reason(host).map(Vec::from_iter),
        requested_reboot(host).map(Vec::from_iter),
        provider(host)?.reboot_reasons(host),
    ];
    reasons.extend(sources.iter().flatten().flatten().cloned());
    sources.into_iter().try_for_each(|source| source.map(drop))
}

/// Describes the reboot for which a package's script has asked, if one has.
fn requested_reboot(host: &Host) -> Result<Option<String>, FunctionError> {
    if host.file_type(REBOOT_REQUIRED)?.is_none() {
        return Ok(None);
    }

    let listed = host.read_text(REBOOT_REQUIRED_BY)?.unwrap_or_default();
    let packages = Vec::from_iter(BTreeSet::from_iter(listed.split_whitespace())).join(", ");
    Ok(Some(if packages.is_empty() {
        format!("{REBOOT_REQUIRED} exists")
    } else {
        format!("{REBOOT_REQUIRED} exists because of {packages}")
    }))
}

/// Returns the services that `needrestart` would restart. The list is only advice, so it is empty
/// if that program is missing or fails.
fn outdated_services(host: &Host) -> Vec<String> {
    if !host.has_tool("needrestart") {
        return Vec::new();
    }

    // `-r l` only lists, whatever the configuration says. `-l` skips the kernel and the microcode.
    let list = host.tool("needrestart -b -l -r l").timeout(Some(NEEDRESTART_TIMEOUT));
    let output = host.output(&list).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the services that use replaced libraries");
        String::new()
    });

    let services = output.lines().filter_map(|line| line.strip_prefix("NEEDRESTART-SVC: "));
    BTreeSet::from_iter(services).into_iter().map(Into::into).collect()
}
