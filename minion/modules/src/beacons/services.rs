//! The beacons that report whether programs are running: `service` and `ps`.

use super::options::{Options, absolute_path};
use super::{Monitor, ON_CHANGE_ONLY, ParseResult, Report, call};
use crate::{FunctionError, HostMut};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The beacon `service`.
struct Services(Vec<Service>);

/// One service of the beacon `service`.
#[derive(Default)]
struct Service {
    name: String,
    is_on_change_only: bool,
    /// Whether the status at the first check counts as a change.
    emits_at_startup: bool,
    /// The time for which a new status must last before it is reported.
    delay: Duration,
    /// The only status that is reported, if any (`is_running_state`).
    reported_status: Option<bool>,
    /// The file that a clean shutdown removes, such as a PID file (`uncleanshutdown`).
    leftover_file: Option<PathBuf>,
    /// The status at the previous check.
    previous: Option<Value>,
    /// The monotonic time of the change that has not been reported yet, if any.
    changed_at: Option<Duration>,
}

/// The beacon `ps`. Holds each process name, and whether it is reported while it runs or while it
/// is stopped.
struct Processes(Vec<(String, bool)>);

pub(super) fn parse_service(options: &mut Options) -> ParseResult {
    let listed: Map = options.require("services", "a mapping from services to their options")?;
    let on_change_only_default = options.flag(ON_CHANGE_ONLY, false)?;

    let mut services = Vec::new();
    for (name, value) in listed {
        let mut options = Options::of_item("services", &name, &value)?;
        let leftover_file: Option<String> = options.take("uncleanshutdown", "a file's path")?;
        let service = Service {
            name,
            is_on_change_only: options.flag(ON_CHANGE_ONLY, on_change_only_default)?,
            emits_at_startup: options.flag("emitatstartup", true)?,
            delay: options.seconds("delay")?.unwrap_or_default(),
            reported_status: options.take("is_running_state", "True or False")?,
            leftover_file: leftover_file.as_deref().map(absolute_path).transpose()?,
            ..Service::default()
        };
        options.finish()?;

        if !service.is_on_change_only && (!service.delay.is_zero() || !service.emits_at_startup) {
            return Err(format!(
                "delay and emitatstartup have no effect on {} by themselves; add `onchangeonly: \
                 True`",
                service.name
            ));
        }
        services.push(service);
    }
    Ok(Some(Box::new(Services(services))))
}

pub(super) fn parse_ps(options: &mut Options) -> ParseResult {
    let listed: Map = options.require("processes", "a mapping such as {nginx: stopped}")?;

    let mut processes = Vec::new();
    for (name, status) in listed {
        if status != "running" && status != "stopped" {
            return Err(format!("processes.{name} is {status}; use running or stopped"));
        }
        processes.push((name, status == "running"));
    }
    Ok(Some(Box::new(Processes(processes))))
}

impl Service {
    /// Records the service's `status` at the monotonic time `now`, and returns whether it is to be
    /// reported.
    fn observe(&mut self, status: &Value, now: Duration) -> bool {
        let previous = self.previous.replace(status.clone());
        if previous.map_or(self.emits_at_startup, |previous| previous != *status) {
            self.changed_at = Some(now);
        }

        let delay = self.delay;
        let is_change_due =
            self.changed_at.take_if(|at| now.saturating_sub(*at) >= delay).is_some();
        let is_wanted = self.reported_status.is_none_or(|wanted| *status == wanted);
        is_wanted && (is_change_due || !self.is_on_change_only)
    }

    /// Returns the service's event, if its status is to be reported.
    fn check(&mut self, host: &HostMut) -> Result<Option<Value>, FunctionError> {
        let running = call(host, "service.status", &[json!(self.name)], &Map::new())?;
        let mut details = json!({"running": running});
        if let Some(file) = self.leftover_file.as_ref().filter(|_| running == false) {
            details["uncleanshutdown"] = host.file_type(file)?.is_some().into();
        }

        let is_reported = self.observe(&running, host.context.clock.monotonic());
        let name = &self.name;
        Ok(is_reported.then(|| json!({name: details, "service_name": name, "tag": name})))
    }
}

impl Monitor for Services {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        for service in &mut self.0 {
            let event = report.attempt(service.check(host)).flatten();
            report.events.extend(event);
        }
        Ok(())
    }
}

impl Monitor for Processes {
    fn check(&mut self, _: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let running = crate::ps::running_names()?;
        for (name, reports_running) in &self.0 {
            if running.contains(name) == *reports_running {
                let status = if *reports_running { "Running" } else { "Stopped" };
                report.events.push(json!({name: status}));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which `service` is reported. `statuses` has one letter for each
    /// second: `r` for running and `s` for stopped.
    fn reported(mut service: Service, statuses: &str) -> Vec<u64> {
        let mut seconds = Vec::new();
        for (second, letter) in (0..).zip(statuses.chars()) {
            if service.observe(&json!(letter == 'r'), Duration::from_secs(second)) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_service_is_reported_as_its_options_say() {
        let changes = || Service { is_on_change_only: true, ..Service::default() };

        assert_eq!(reported(Service::default(), "rrs"), [0, 1, 2]);
        assert_eq!(reported(changes(), "rrssr"), [2, 4]);
        assert_eq!(reported(Service { emits_at_startup: true, ..changes() }, "rrs"), [0, 2]);
        assert_eq!(reported(Service { reported_status: Some(false), ..changes() }, "rsrs"), [1, 3]);

        let delayed = Service { delay: Duration::from_secs(2), ..changes() };
        assert_eq!(reported(delayed, "rsrssss"), [5]);
    }
}
