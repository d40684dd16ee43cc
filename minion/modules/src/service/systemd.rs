//! Manages systemd services through `systemctl`.

use super::{Action, Provider, Selection, Status, UNDOING_ARGUMENT, sysv};
use crate::reversal;
use crate::{Args, FunctionError, Host, HostMut};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The suffixes that mark a name as a full systemd unit name.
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
    /// Asks systemd whether the service `name` exists, is running and starts at boot.
    fn status(&self, host: &Host, name: &str, _: &Args) -> Result<Status, FunctionError> {
        let properties = show(host, name, Some("LoadState,ActiveState,UnitFileState"))?;
        let property = |name: &str| properties.get(name).map_or("", String::as_str);
        let is_script = host.is_file(format!("/etc/init.d/{}", name.trim_end_matches(".service")));
        let is_loaded = !matches!(property("LoadState"), "" | "not-found");

        // Ask `is-enabled`, which reads the unit files. The properties in systemd's memory may be
        // older.
        let on_disk = host.query(&host.tool("systemctl is-enabled").arg(unit_name(name)))?.stdout;
        let file_state = if on_disk == "alias" { property("UnitFileState") } else { &on_disk };

        // `is-enabled` also reports on SysV init scripts. As in Salt, a script counts as available
        // only after systemd has generated a unit for it.
        let has_unit_file = if is_script {
            host.is_file(format!("/etc/systemd/system/{}", unit_name(name)))
        } else {
            !matches!(file_state, "" | "not-found")
        };

        Ok(Status {
            available: is_loaded || has_unit_file,
            running: matches!(property("ActiveState"), "active" | "reloading"),
            in_transition: matches!(property("ActiveState"), "activating" | "deactivating"),
            enabled: match file_state {
                "enabled" => Some(true),
                // Units of these kinds can be neither enabled nor disabled.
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

    /// Performs `action` on the service `name` with `systemctl`, after unmasking it if `args` ask
    /// for that.
    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        args: &Args,
    ) -> Result<(), FunctionError> {
        // `runtime` is true for the mask that lasts until the next boot, and false for the
        // permanent one.
        for runtime in masks_to_remove(host, name, args)? {
            let masked = false;
            set_masked(host, name, masked, runtime)?;
        }

        // As in Salt, the links of a plain init script are managed without systemd.
        if is_plain_script(host, name) && matches!(action, Action::Enable | Action::Disable) {
            let script = name.trim_end_matches(".service");
            let change = if action == Action::Enable { sysv::enable } else { sysv::remove_links };
            return change(host, script);
        }

        // Reload the unit files if they have changed (`NeedDaemonReload=yes`), or if systemd has
        // not seen this unit yet (`LoadState=not-found`).
        let properties = show(host, name, Some("Id,LoadState,NeedDaemonReload"))?;
        if properties.values().any(|value| value == "yes" || value == "not-found") {
            reload_units(host)?;
        }

        // The undone change may have made the unit reach its start limit. The exit code is ignored,
        // because the command fails for a unit that is not loaded.
        if args.internal(UNDOING_ARGUMENT).is_some() {
            host.run(&host.tool("systemctl reset-failed").arg(unit_name(name)))?;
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

        // Use the unit's real name, because a unit cannot be enabled by its alias.
        host.run(&systemctl.arg(properties.get("Id").cloned().unwrap_or_else(|| unit_name(name))))?
            .checked()
            .map(drop)
    }
}

/// Returns whether the service `name` has an init script and no unit file.
fn is_plain_script(host: &Host, name: &str) -> bool {
    let has_unit_file = |dir: &str| {
        let file = format!("{dir}/systemd/system/{}", unit_name(name));
        matches!(host.symlink_metadata(file), Ok(Some(_)))
    };
    sysv::has_script(host, name.trim_end_matches(".service"))
        && !["/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"].into_iter().any(has_unit_file)
}

/// Returns the properties of the unit `name`, as printed by `systemctl show`. `properties` is a
/// comma-separated list of the properties to return, and `None` returns all.
pub(super) fn show(
    host: &Host,
    name: &str,
    properties: Option<&str>,
) -> Result<BTreeMap<String, String>, FunctionError> {
    // A template unit exists only as a file, and `systemctl` refuses to show it.
    if unit_name(name).contains("@.") {
        return Ok(BTreeMap::new());
    }

    let show =
        host.tool("systemctl show").args(properties.map(|names| format!("--property={names}")));
    let output = host.output(&show.arg(unit_name(name)))?;
    Ok(output
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

/// Makes systemd read all unit files again. Fails if `systemctl daemon-reload` fails.
pub(super) fn reload_units(host: &HostMut) -> Result<(), FunctionError> {
    let again = reversal::function("systemd", "service.systemctl_reload", &json!({}));
    host.reversibly(&[reversal::reload(again)], || {
        host.execute(&host.tool("systemctl daemon-reload"))
    })
}

/// Returns whether the unit is masked, either until the next boot (if `runtime` is true) or
/// permanently.
pub(super) fn is_masked(host: &Host, name: &str, runtime: bool) -> bool {
    let link =
        format!("/{}/systemd/system/{}", if runtime { "run" } else { "etc" }, unit_name(name));
    host.link(link).is_some_and(|target| target == Path::new("/dev/null"))
}

/// Masks the unit `name`, or unmasks it if `masked` is false. `runtime` selects the mask that lasts
/// until the next boot instead of the permanent one. Fails if `systemctl` fails.
pub(super) fn set_masked(
    host: &HostMut,
    name: &str,
    masked: bool,
    runtime: bool,
) -> Result<(), FunctionError> {
    let systemctl = host.tool(if masked { "systemctl mask" } else { "systemctl unmask" });
    let systemctl = systemctl.args(runtime.then_some("--runtime")).arg(unit_name(name));

    let former = if is_masked(host, name, runtime) { "service.masked" } else { "service.unmasked" };
    let arguments = json!({"name": name, "runtime": runtime});
    let restore = reversal::state(&format!("mask of service {name}"), former, &arguments);
    host.reversibly(&[restore], || host.execute(&systemctl))
}

/// Returns the unit's existing masks that the arguments `unmask` and `unmask_runtime` ask to
/// remove. In the result, `true` stands for the mask that lasts until the next boot, and `false`
/// for the permanent mask.
///
/// Fails if either argument is not a boolean.
pub(super) fn masks_to_remove(
    host: &Host,
    name: &str,
    args: &Args,
) -> Result<Vec<bool>, FunctionError> {
    let requested = [
        args.flag("unmask", false)?.then_some(false),
        args.flag("unmask_runtime", false)?.then_some(true),
    ];
    Ok(requested.into_iter().flatten().filter(|runtime| is_masked(host, name, *runtime)).collect())
}

/// Returns the full unit name, appending `.service` if `name` has no unit suffix.
fn unit_name(name: &str) -> String {
    let has_type = name.rsplit_once('.').is_some_and(|(_, end)| UNIT_TYPES.contains(&end));
    if has_type { name.into() } else { format!("{name}.service") }
}
