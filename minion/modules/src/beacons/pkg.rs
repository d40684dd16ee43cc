//! The beacon `pkg`, which reports when a package is installed, is removed or gets an upgrade.

use super::options::Options;
use super::{Monitor, ParseResult, Report, call};
use crate::{FunctionError, HostMut};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::time::Duration;

/// The minimum time between two refreshes of the package lists, which download from mirrors.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// The beacon `pkg`.
struct Packages {
    /// The name of each package, and its status at the previous check.
    packages: Vec<(String, Option<&'static str>)>,
    /// The monotonic time at which the package lists are next refreshed. `None` without the option
    /// `refresh`.
    next_refresh: Option<Duration>,
}

pub(super) fn parse(options: &mut Options) -> ParseResult {
    let names: Vec<String> = options.require("pkgs", "a list of package names")?;
    options.take_implied_on_change_only()?;
    Ok(Some(Box::new(Packages {
        packages: names.into_iter().map(|name| (name, None)).collect(),
        next_refresh: options.flag("refresh", false)?.then_some(Duration::ZERO),
    })))
}

impl Monitor for Packages {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let now = host.context.clock.monotonic();
        if self.next_refresh.is_some_and(|due| now >= due) {
            self.next_refresh = Some(now + REFRESH_INTERVAL);
            report.attempt(call(host, "pkg.refresh_db", &[], &Map::new()));
        }

        for (name, previous) in &mut self.packages {
            let Some((status, version)) = report.attempt(status_of(host, name)) else { continue };
            if previous.replace(status).is_some_and(|previous| previous != status) {
                report.events.push(json!({"pkg": name, "version": version, "status": status}));
            }
        }
        Ok(())
    }
}

/// Returns Salt's word for the status of the package `name`, and its newest version. The version is
/// null if the package is not installed.
fn status_of(host: &HostMut, name: &str) -> Result<(&'static str, Value), FunctionError> {
    let installed = call(host, "pkg.version", &[json!(name)], &Map::new())?;
    if installed == "" {
        return Ok(("not-installed", Value::Null));
    }

    let no_refresh = Map::from_iter([("refresh".to_owned(), json!(false))]);
    let newer = call(host, "pkg.latest_version", &[json!(name)], &no_refresh)?;
    Ok(if newer == "" { ("installed", installed) } else { ("upgrade", newer) })
}
