//! Manages OpenRC services through `rc-service` and `rc-update`.

use super::{Action, Provider, Selection, Status};
use crate::validate::checked_word;
use crate::{Args, FunctionError, Host, HostMut};
use std::collections::{BTreeMap, BTreeSet};

/// The exit codes of `rc-service NAME status` for a service that is stopping, starting, inactive or
/// crashed.
const TRANSITION_EXIT_CODES: [i32; 4] = [4, 8, 16, 32];

pub(super) struct OpenRc;

impl Provider for OpenRc {
    fn status(&self, host: &Host, name: &str, args: &Args) -> Result<Status, FunctionError> {
        let Some(levels) = runlevels(host)?.remove(name) else {
            return Ok(Status { enabled: Some(false), ..Status::default() });
        };

        let probe = match args.non_empty_line("sig")? {
            Some(signature) => host.tool("pgrep -f --").arg(signature),
            None => host.tool("rc-service").args([name, "status"]),
        };

        let code = host.query(&probe)?.retcode;
        let enabled = !levels.is_empty()
            && args.items("runlevels")?.iter().all(|level| levels.contains(level));
        Ok(Status {
            available: true,
            running: code == 0,
            in_transition: TRANSITION_EXIT_CODES.contains(&code),
            enabled: Some(enabled),
        })
    }

    fn list(&self, host: &Host, selection: Selection) -> Result<BTreeSet<String>, FunctionError> {
        let mut selected = BTreeSet::new();
        for (name, levels) in runlevels(host)? {
            let is_selected = match selection {
                Selection::All => true,
                Selection::Enabled => !levels.is_empty(),
                Selection::Disabled => levels.is_empty(),
                // rc-status leaves out a service that is newer than its cache of dependencies.
                Selection::Running => {
                    host.symlink_metadata(format!("/run/openrc/started/{name}"))?.is_some()
                }
            };
            if is_selected {
                selected.insert(name);
            }
        }

        Ok(selected)
    }

    /// Performs `action` on the service `name`, with OpenRC's `rc-service` or `rc-update`.
    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        args: &Args,
    ) -> Result<(), FunctionError> {
        let service = |verb: &str| host.tool("rc-service").args([name, verb]);
        let requested_levels = args.items("runlevels")?;
        let requested_levels: Vec<String> = requested_levels
            .iter()
            .map(|level| checked_word("a runlevel", level, "-_"))
            .collect::<Result<_, _>>()?;

        let program = match action {
            // OpenRC refuses to start a crashed service, which `status` reports as `in_transition`.
            // Such a service is restarted instead.
            Action::Start if !self.status(host, name, args)?.in_transition => service("start"),
            Action::Start | Action::Restart => service("restart"),
            Action::Stop => service("stop"),
            Action::Reload | Action::ForceReload => service("reload"),
            Action::Enable => host.tool("rc-update add").arg(name).args(requested_levels),
            Action::Disable => {
                // Remove the service from the requested runlevels, or from all if none is given.
                let mut levels = runlevels(host)?.remove(name).unwrap_or_default();
                levels.retain(|level| {
                    requested_levels.is_empty() || requested_levels.contains(level)
                });
                if levels.is_empty() {
                    return Ok(());
                }
                host.tool("rc-update delete").arg(name).args(levels)
            }
        };

        host.run(&program)?.checked().map(drop)
    }
}

/// Returns every service, mapped to the runlevels in which it is enabled.
fn runlevels(host: &Host) -> Result<BTreeMap<String, Vec<String>>, FunctionError> {
    let output = host.output(&host.tool("rc-update --verbose show"))?;
    let rows = output.lines().filter_map(|line| line.split_once('|'));
    Ok(rows
        .map(|(name, levels)| {
            (name.trim().into(), levels.split_whitespace().map(Into::into).collect())
        })
        .collect())
}
