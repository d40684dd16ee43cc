//! The functions `schedule.*` and `beacons.*` inside the agent, and the report of invalid
//! schedules and beacons.
//!
//! The definitions are read and changed by [`definitions::call`]. This module adds what only the
//! scheduler and the beacon runtime know.

use super::core::AgentCore;
use super::loop_handle::{LoopHandle, LoopRequest};
use crate::beacons::BeaconState;
use crate::modules::{Args, ArgumentError, FunctionError, FunctionResult};
use saltern_states::definitions::{self, Reply, TIME_FORMAT, format_time, parse_time};
use saltern_wire::agent::MinionProblems;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::schedule::TimeZone;
use saltern_wire::{Map, Value, cast};
use serde_json::json;
use std::time::Duration;

/// The maximum number of invalid entries that one event describes.
const REPORTED_MAX: usize = 20;

/// The maximum length of the reason for each of them, in characters.
const REASON_CHARS_MAX: usize = 500;

/// The default time limit of the functions `beacons.*`, as in Salt.
const BEACONS_TIMEOUT: Duration = Duration::from_secs(60);

impl AgentCore {
    /// Puts the numbers of the schedules and beacons that do not work into the status report for
    /// the masters.
    pub(super) fn report_problems(&mut self) {
        let beacons = self.loop_handle.beacons.status();
        let failing = beacons.values().filter(|status| status.state == BeaconState::Failing);
        self.report.problems = MinionProblems {
            invalid_entries: cast::saturating::<u32>(self.definitions.problems().len()),
            failing_beacons: cast::saturating::<u32>(failing.count()),
            missed_schedules: cast::saturating::<u32>(self.scheduled.count_missed()),
        };
    }

    /// Logs the schedules and beacons that have become invalid, and sends one event about them.
    /// Also logs the options that are newly ignored.
    pub(super) fn report_invalid_definitions(&mut self) {
        for warning in self.definitions.take_new_warnings() {
            let mut text = json!(warning);
            self.executor.mask(&mut text);
            let reason = text.as_str().unwrap_or_default();
            tracing::warn!(reason, "a part of the schedules or beacons is ignored, as in Salt");
        }

        let mut entries = Vec::new();
        for problem in self.definitions.take_new_problems() {
            // Mask first, because a shortened secret would not be found.
            let mut texts = json!([problem.name, problem.reason]);
            self.executor.mask(&mut texts);
            let [name, reason] = [0, 1].map(|at| -> String {
                texts[at].as_str().unwrap_or_default().chars().take(REASON_CHARS_MAX).collect()
            });

            let kind = problem.kind.noun();
            tracing::error!(
                kind,
                name,
                reason,
                "a schedule or beacon is invalid, so it does not run; correct it where it is \
                 defined, which is usually the pillar, and then run saltutil.refresh_pillar"
            );
            entries.push(json!({"kind": kind, "name": name, "error": reason}));
        }
        if entries.is_empty() || self.config.states.salt.shadow {
            return;
        }

        let count = entries.len();
        entries.truncate(REPORTED_MAX);
        let tag = format!("salt/minion/{}/invalid", self.config.id);
        let event = MinionEvent::new(tag, json!({"count": count, "entries": entries}));
        if event.check().is_ok() {
            self.events.push_own(event);
        }
    }
}

impl LoopHandle {
    /// Runs a function for which [`definitions::is_function`] is true. Secrets are masked in its
    /// result, because entries from the pillar may contain them.
    pub(super) async fn call_definition_function(&self, name: &str, args: &Args) -> FunctionResult {
        let mut value = if name.starts_with("beacons.") {
            // The check of a Python beacon waits for the masters and for Salt.
            let limit = args.seconds("timeout")?.unwrap_or(BEACONS_TIMEOUT);
            let reply = tokio::time::timeout(limit, self.unmasked_reply(name, args)).await;
            reply.map_err(|_| timed_out(name))??
        } else {
            self.unmasked_reply(name, args).await?
        };
        self.executor.mask(&mut value);
        Ok(value.into())
    }

    async fn unmasked_reply(&self, name: &str, args: &Args) -> Reply {
        Ok(match name {
            "schedule.job_status" => self.job_status(args).await?,
            "schedule.show_next_fire_time" => self.next_fire_time(args).await?,
            "schedule.run_job" => self.run_job(args).await?,
            "schedule.skip_job" | "schedule.postpone_job" => self.skip_or_postpone(args).await?,
            "beacons.add" | "beacons.modify" => self.set_beacon(name, args).await?,
            "beacons.status" => self.beacon_status(args).await?,
            "beacons.list_available" => {
                let names = self.beacons.available().await.map_err(FunctionError::Failed)?;
                definitions::available_beacons_reply(names, args)?
            }
            definitions::REFRESH_BEACONS => {
                self.beacons.reload();
                true.into()
            }
            _ => self.call_store(name, args).await?,
        })
    }

    /// Has the agent's loop run `function` on the definitions.
    async fn call_store(&self, function: &str, args: &Args) -> Reply {
        let function = function.to_owned();
        let args = Box::new(args.clone());
        self.request(|reply| LoopRequest::CallDefinitions { function, args, reply }).await?
    }

    /// Returns the entry of the schedule that the argument `name` names. The inner error is the
    /// function's result if there is no such schedule, or if it is invalid.
    async fn valid_schedule(&self, args: &Args) -> Result<Result<Value, Value>, FunctionError> {
        let name = args.required_text("name")?;
        let entry = self.call_store("schedule.job_status", args).await?;
        let comment = if name.is_empty() || entry == json!({}) {
            format!("Job {name} does not exist.")
        } else if let Some(reason) = entry["error"].as_str() {
            format!("Job {name} is invalid: {reason}")
        } else {
            return Ok(Ok(entry));
        };
        Ok(Err(json!({"comment": comment, "result": false})))
    }

    /// Returns the time zone in which the schedule `entry` reads and shows times.
    fn zone_of(&self, entry: &Value) -> TimeZone {
        let own = entry["timezone"].as_str().and_then(|name| TimeZone::get(name).ok());
        own.unwrap_or_else(|| self.executor.time_zone())
    }

    /// Implements `schedule.job_status`, for one schedule or for all of them.
    async fn job_status(&self, args: &Args) -> Reply {
        let format = args.text("time_fmt")?.unwrap_or_else(|| TIME_FORMAT.into());
        let mut found = self.call_store("schedule.job_status", args).await?;
        if let Some(name) = args.non_empty_text("name")? {
            self.add_status(&name, &mut found, &format).await?;
            return Ok(found);
        }

        for (name, entry) in found.as_object_mut().into_iter().flatten() {
            self.add_status(name, entry, &format).await?;
        }
        Ok(found)
    }

    /// Adds the last and the next run of the schedule `name` to its `entry`. As in Salt, these keys
    /// begin with an underscore, and a key without a value is left out.
    async fn add_status(
        &self,
        name: &str,
        entry: &mut Value,
        format: &str,
    ) -> Result<(), FunctionError> {
        let Some(status) = self.schedules().status(name).await? else { return Ok(()) };
        let zone = self.zone_of(entry);
        let show = |time: Option<u64>| time.map(|ms| format_time(ms, &zone, format)).transpose();

        let fields = [
            ("_last_run", json!(show(status.last_run_ms)?)),
            ("_last_run_ms", json!(status.last_run_ms)),
            ("_last_jid", json!(status.last_jid)),
            ("_next_fire_time", json!(show(status.next_run_ms)?)),
            ("_next_fire_time_ms", json!(status.next_run_ms)),
            ("_running", json!(status.running)),
            ("_missed", json!(status.missed)),
            ("_skip_reason", json!(status.last_miss)),
        ];
        for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            entry[key] = value;
        }
        Ok(())
    }

    async fn next_fire_time(&self, args: &Args) -> Reply {
        let mut entry = match self.valid_schedule(args).await? {
            Ok(entry) => entry,
            Err(refusal) => return Ok(refusal),
        };
        self.add_status(&args.required_text("name")?, &mut entry, TIME_FORMAT).await?;
        Ok(json!({"result": true, "next_fire_time": entry["_next_fire_time"]}))
    }

    async fn run_job(&self, args: &Args) -> Reply {
        let name = args.required_text("name")?;
        let entry = match self.valid_schedule(args).await? {
            Ok(entry) => entry,
            Err(refusal) => return Ok(refusal),
        };
        if entry["enabled"] == false && !args.flag("force", false)? {
            return Ok(json!({"comment": format!("Job {name} is disabled."), "result": true}));
        }

        self.schedules().run_now(&name).await?;
        Ok(json!({"comment": format!("Scheduling Job {name} on minion."), "result": true}))
    }

    /// Implements `schedule.skip_job`, and `schedule.postpone_job`, which also has `new_time`.
    async fn skip_or_postpone(&self, args: &Args) -> Reply {
        let name = args.required_text("name")?;
        let entry = match self.valid_schedule(args).await? {
            Ok(entry) => entry,
            Err(refusal) => return Ok(refusal),
        };

        let zone = self.zone_of(&entry);
        let format = args.text("time_fmt")?.unwrap_or_else(|| TIME_FORMAT.into());
        let time = |key: &str| -> Result<u64, ArgumentError> {
            parse_time(key, &args.required_text(key)?, &zone, &format)
        };
        let due_ms = time("current_time")?;
        let new_ms = args.was_passed("new_time").then(|| time("new_time")).transpose()?;

        let comment = match (new_ms, args.flag("test", false)?) {
            (None, true) => format!("Job: {name} would be skipped in schedule."),
            (Some(_), true) => format!("Job: {name} would be postponed in schedule."),
            (None, false) => {
                self.schedules().skip(&name, due_ms).await?;
                format!("Added Skip Job {name} in schedule.")
            }
            (Some(new_ms), false) => {
                self.schedules().postpone(&name, due_ms, new_ms).await?;
                format!("Postponed Job {name} in schedule.")
            }
        };
        Ok(json!({"comment": comment, "result": true}))
    }

    /// Implements `beacons.add` and `beacons.modify`. A Python beacon checks its own options first.
    async fn set_beacon(&self, function: &str, args: &Args) -> Reply {
        let name = args.required_text("name")?;
        let config = args.get("beacon_data").cloned().unwrap_or_default();
        match self.beacons.validate(&name, &config).await {
            Ok(()) => self.call_store(function, args).await,
            Err(reason) => definitions::invalid_beacon_reply(&name, &config, &reason),
        }
    }

    async fn beacon_status(&self, args: &Args) -> Reply {
        let invalid = self.call_store("beacons.status", args).await?;
        let mut all: Map =
            self.beacons.status().into_iter().map(|(name, status)| (name, json!(status))).collect();
        all.extend(invalid.as_object().cloned().unwrap_or_default());
        Ok(all.into())
    }
}

fn timed_out(function: &str) -> FunctionError {
    FunctionError::Failed(format!(
        "{function} did not finish within its timeout; call beacons.list to see whether it has \
         changed anything, and pass a higher `timeout`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::InProcess;
    use saltern_system::disk::SystemDisk;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_beacon_function_gives_up_at_its_timeout() {
        // No loop answers the requests.
        let (requests, _receiver) = tokio::sync::mpsc::channel(1);
        let loop_handle = LoopHandle {
            beacons: crate::agent::beacons::handle(
                &requests,
                &Default::default(),
                None,
                Default::default(),
            ),
            newest_row: Default::default(),
            requests,
            executor: Arc::new(InProcess::new(Arc::new(SystemDisk), "unused".into(), Map::new())),
            mine_functions: Arc::default(),
            states: Arc::default(),
        };

        let args = Args::default().with("timeout", 0.01);
        let result = loop_handle.call_definition_function("beacons.list", &args).await;

        let error = result.expect_err("no reply").to_string();
        assert!(error.contains("did not finish within its timeout; call beacons.list"), "{error}");
    }
}
