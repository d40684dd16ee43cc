//! The state `pkg.downloaded` and the function `pkg.list_downloaded`, which concern the package
//! files in the package manager's cache.

use super::install::{InstallPlan, package_names};
use super::provider::Download;
use super::requested::{RequestedPackage, VersionRequest};
use super::{provider, refresh_if};
use crate::{Args, CheckOutcome, CheckResult, FunctionError, FunctionResult, Host, StateResult};
use jiff::Timestamp;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;

/// Checks the `pkg.downloaded` state. The change downloads the missing packages and their
/// dependencies, and installs nothing.
pub(super) fn downloaded(host: &Host, args: &Args) -> CheckResult {
    let requested = RequestedPackage::read_distinct(host, args)?;
    if requested.is_empty() {
        return CheckOutcome::in_sync("No packages to download provided");
    }

    let before = provider(host)?.downloads(host)?;
    let missing = not_downloaded(host, requested, &before)?;
    if missing.is_empty() {
        return CheckOutcome::in_sync("All specified packages are already downloaded");
    }

    let names = package_names(&missing);
    let predicted = StateResult::new(
        format!("The following packages would be downloaded: {}", names.join(", ")),
        names.iter().map(|name| (name, json!({"old": "", "new": "downloaded"}))).collect::<Value>(),
    );

    let args = args.clone().with("downloadonly", true);
    CheckOutcome::needs_change(predicted, move |host| {
        refresh_if(host, &args, false)?;
        InstallPlan::for_missing(missing.clone()).execute(host, &args)?;

        let after = provider(host)?.downloads(host)?;
        let old = describe(&before);
        let mut changes = Map::new();
        for (name, new) in describe(&after) {
            let old = old.get(&name).cloned().unwrap_or_else(|| json!(""));
            if old != new {
                changes.insert(name, json!({"old": old, "new": new}));
            }
        }

        // A package manager does not download a package that is already installed.
        let failed = package_names(&not_downloaded(host, missing, &after)?).join(", ");
        Ok(if failed.is_empty() {
            StateResult::new(format!("Packages downloaded: {}", names.join(", ")), changes)
        } else {
            let comment = format!("The following packages failed to download: {failed}");
            StateResult::new(comment, changes).failed()
        })
    })
}

/// Implements `pkg.list_downloaded`.
pub(super) fn list_downloaded(host: &Host, _: &Args) -> FunctionResult {
    Ok(Value::Object(describe(&provider(host)?.downloads(host)?)).into())
}

/// Returns those of the `requested` packages that are not among `downloads` in a matching version.
fn not_downloaded(
    host: &Host,
    mut requested: Vec<RequestedPackage>,
    downloads: &[Download],
) -> Result<Vec<RequestedPackage>, FunctionError> {
    let scheme = provider(host)?.scheme();
    requested.retain(|package| {
        let mut files = downloads.iter().filter(|download| download.name == package.name);
        !files.any(|download| match &package.version {
            VersionRequest::Within(constraint) => {
                constraint.allows(scheme, &download.version, false)
            }
            VersionRequest::Any | VersionRequest::Latest | VersionRequest::File(_) => true,
        })
    });
    Ok(requested)
}

/// Returns the path, size and time of each package file, by package name and then by version.
fn describe(downloads: &[Download]) -> Map {
    let mut packages = Map::new();
    for Download { name, version, path, metadata } in downloads {
        let time = Timestamp::from_second(metadata.ctime()).unwrap_or_default();
        packages.entry(name).or_insert_with(|| json!({}))[version] = json!({
            "path": path,
            "size": metadata.len(),
            "creation_date_time_t": time.as_second(),
            "creation_date_time": time.to_string().trim_end_matches('Z'),
        });
    }
    packages
}
