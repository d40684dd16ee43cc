//! systemd, through `systemctl`.

use super::{Action, Provider, Selection, Status};
use crate::{Args, FunctionError, Host, HostMut};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const UNIT_TYPES: [&str; 11] = [
    "service",
    "socket",
    "device",
    "mount",
    "automount",
    "swap",
    "target",
    "path",
    "timer",
    "slice",
    "scope",
];

pub(super) struct Systemd;

impl Provider for Systemd {
    fn status(&self, host: &Host, name: &str, _: &Args) -> Result<Status, FunctionError> {
        let shown = show(host, name, Some("LoadState,ActiveState,UnitFileState"))?;
        let property = |name: &str| shown.get(name).map_or("", String::as_str);
        let is_script = host.is_file(format!("/etc/init.d/{}", name.trim_end_matches(".service")));
        let is_loaded = !matches!(property("LoadState"), "" | "not-found");

        // What systemd has in memory may be older than the files.
        let on_disk = host.query(&host.tool("systemctl is-enabled").arg(unit(name)))?.stdout;
        let file_state = if on_disk == "alias" { property("UnitFileState") } else { &on_disk };

        // `is-enabled` also answers for an init script. As in Salt, that counts only once systemd
        // has made a unit of it.
        let has_unit_file = if is_script {
            host.is_file(format!("/etc/systemd/system/{}", unit(name)))
        } else {
            !matches!(file_state, "" | "not-found")
        };

        Ok(Status {
            available: is_loaded || has_unit_file,
            running: matches!(property("ActiveState"), "active" | "reloading"),
            changing: matches!(property("ActiveState"), "activating" | "deactivating"),
            enabled: match file_state {
                "enabled" => Some(true),
                "static" | "indirect" | "generated" | "transient" => None,
                _ => Some(false),
            },
        })
    }

    fn list(&self, host: &Host, selection: Selection) -> Result<BTreeSet<String>, FunctionError> {
        let list = host.tool(match selection {
            Selection::All => "systemctl list-unit-files",
            Selection::Enabled => "systemctl list-unit-files --state=enabled",
            Selection::Disabled => "systemctl list-unit-files --state=disabled",
            Selection::Running => "systemctl list-units --state=running",
        });

        let output = host.output(&list.args(["--full", "--plain", "--no-legend"]))?;
        let units = output.lines().filter_map(|line| line.split_whitespace().next());
        Ok(units.map(|unit| unit.trim_end_matches(".service").into()).collect())
    }

    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        args: &Args,
    ) -> Result<(), FunctionError> {
        for runtime in masks_to_lift(host, name, args)? {
            set_masked(host, name, false, runtime)?;
        }

        let shown = show(host, name, Some("Id,LoadState,NeedDaemonReload"))?;
        if shown.values().any(|value| value == "yes" || value == "not-found") {
            reload_units(host)?;
        }

        let systemctl = host
            .tool("systemctl")
            .args(args.switches(&[("no_block", "--no-block")])?)
            .arg(match action {
                Action::Start => "start",
                Action::Stop => "stop",
                Action::Restart => "restart",
                Action::Reload => "reload",
                Action::ForceReload => "force-reload",
                Action::Enable => "enable",
                Action::Disable => "disable",
            });

        // A unit cannot be enabled by its alias.
        host.run(&systemctl.arg(shown.get("Id").cloned().unwrap_or_else(|| unit(name))))?
            .checked()
            .map(drop)
    }
}

/// The named properties of a unit, or all.
pub(super) fn show(
    host: &Host,
    name: &str,
    properties: Option<&str>,
) -> Result<BTreeMap<String, String>, FunctionError> {
    // A template has files only; systemctl refuses to show it.
    if unit(name).contains("@.") {
        return Ok(BTreeMap::new());
    }

    let show =
        host.tool("systemctl show").args(properties.map(|names| format!("--property={names}")));
    let output = host.output(&show.arg(unit(name)))?;
    Ok(output
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

pub(super) fn reload_units(host: &HostMut) -> Result<(), FunctionError> {
    host.run(&host.tool("systemctl daemon-reload"))?.checked().map(drop)
}

pub(super) fn is_masked(host: &Host, name: &str, runtime: bool) -> bool {
    let link = format!("/{}/systemd/system/{}", if runtime { "run" } else { "etc" }, unit(name));
    host.link(link).is_some_and(|target| target == Path::new("/dev/null"))
}

pub(super) fn set_masked(
    host: &HostMut,
    name: &str,
    masked: bool,
    runtime: bool,
) -> Result<(), FunctionError> {
    let systemctl = host.tool(if masked { "systemctl mask" } else { "systemctl unmask" });
    host.run(&systemctl.args(runtime.then_some("--runtime")).arg(unit(name)))?.checked().map(drop)
}

/// The masks that are there although `unmask` or `unmask_runtime` is set; for each, whether it is
/// the runtime one.
pub(super) fn masks_to_lift(
    host: &Host,
    name: &str,
    args: &Args,
) -> Result<Vec<bool>, FunctionError> {
    let asked = [
        args.flag("unmask", false)?.then_some(false),
        args.flag("unmask_runtime", false)?.then_some(true),
    ];
    Ok(asked.into_iter().flatten().filter(|runtime| is_masked(host, name, *runtime)).collect())
}

fn unit(name: &str) -> String {
    let has_type = name.rsplit_once('.').is_some_and(|(_, end)| UNIT_TYPES.contains(&end));
    if has_type { name.into() } else { format!("{name}.service") }
}
