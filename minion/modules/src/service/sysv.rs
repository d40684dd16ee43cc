//! Manages services that have a script in `/etc/init.d`, on a Debian system where neither systemd
//! nor OpenRC runs, such as a container.

use super::{Action, Provider, Selection, Status};
use crate::{Args, FunctionError, Host, HostMut};
use std::collections::BTreeSet;

pub(super) struct SysV;

impl Provider for SysV {
    fn status(&self, host: &Host, name: &str, args: &Args) -> Result<Status, FunctionError> {
        if !has_script(host, name) {
            return Ok(Status { enabled: Some(false), ..Status::default() });
        }

        let probe = match args.non_empty_line("sig")? {
            Some(signature) => host.tool("pgrep -f --").arg(signature),
            None => host.tool("service").args([name, "status"]),
        };
        Ok(Status {
            available: true,
            running: host.query(&probe)?.retcode == 0,
            in_transition: false,
            enabled: Some(enabled(host)?.contains(name)),
        })
    }

    fn list(&self, host: &Host, selection: Selection) -> Result<BTreeSet<String>, FunctionError> {
        let enabled = enabled(host)?;
        let mut selected = BTreeSet::new();
        for path in host.glob("/etc/init.d/*")? {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_selected = match selection {
                _ if name == "README" => false,
                Selection::All => true,
                Selection::Enabled => enabled.contains(&name),
                Selection::Disabled => !enabled.contains(&name),
                Selection::Running => self.status(host, &name, &Args::default())?.running,
            };
            if is_selected {
                selected.insert(name);
            }
        }
        Ok(selected)
    }

    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        _: &Args,
    ) -> Result<(), FunctionError> {
        let verb = match action {
            Action::Start => "start",
            Action::Stop => "stop",
            Action::Restart => "restart",
            Action::Reload => "reload",
            Action::ForceReload => "force-reload",
            Action::Enable => return enable(host, name),
            Action::Disable => {
                return host.execute(&host.tool("update-rc.d").args([name, "disable"]));
            }
        };
        host.execute(&host.tool("service").args([name, verb]))
    }
}

/// Returns whether `/etc/init.d` has a script for the service `name`.
pub(super) fn has_script(host: &Host, name: &str) -> bool {
    host.is_file(format!("/etc/init.d/{name}"))
}

/// Makes the script `name` start at boot, with Debian's `update-rc.d` or else with `chkconfig`.
pub(super) fn enable(host: &HostMut, name: &str) -> Result<(), FunctionError> {
    if !host.has_tool("update-rc.d") {
        return host.execute(&host.tool("chkconfig").args([name, "on"]));
    }

    // `defaults` only creates missing links, and `enable` only renames existing ones.
    host.execute(&host.tool("update-rc.d").args([name, "defaults"]))?;
    host.execute(&host.tool("update-rc.d").args([name, "enable"]))
}

/// Keeps the script `name` from starting at boot. With `update-rc.d`, all its links are removed.
pub(super) fn remove_links(host: &HostMut, name: &str) -> Result<(), FunctionError> {
    if host.has_tool("update-rc.d") {
        host.execute(&host.tool("update-rc.d -f").args([name, "remove"]))
    } else {
        host.execute(&host.tool("chkconfig").args([name, "off"]))
    }
}

/// Returns the services that start at boot, or in the current runlevel.
fn enabled(host: &Host) -> Result<BTreeSet<String>, FunctionError> {
    // `runlevel` prints the previous and the current level. Without an init process, the current
    // one is Debian's default.
    let levels = host.query(&host.tool("runlevel"))?.stdout;
    let level = levels.split(' ').nth(1).unwrap_or("2");

    // The name of a link is `S`, two digits, and the name of the service.
    let links = host.glob(&format!("/etc/rc[S{level}].d/S[0-9][0-9]*"))?;
    Ok(links
        .iter()
        .filter_map(|link| Some(link.file_name()?.to_str()?.get(3..)?.to_owned()))
        .collect())
}
