//! The beacon `status`, which reports the results of `status.*` functions at every check.

use super::options::Options;
use super::{Monitor, ON_CHANGE_ONLY, ParseResult, Report, call};
use crate::python::text;
use crate::{FunctionError, HostMut};
use saltern_wire::{Map, Value, catalog};
use serde_json::json;

/// The functions that the beacon reports if it has no options, as in Salt.
const DEFAULT_FUNCTIONS: [&str; 5] = ["loadavg", "cpustats", "meminfo", "vmstats", "time"];

/// The functions that only Salt's own version of the beacon can report.
const BRIDGED_FUNCTIONS: [&str; 10] = [
    "all_status",
    "cpuinfo",
    "custom",
    "diskstats",
    "master",
    "netdev",
    "netstats",
    "nproc",
    "version",
    "w",
];

/// The names of the first columns of the line `cpu` in `/proc/stat`.
const CPU_COLUMNS: [&str; 8] =
    ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];

/// The item that selects a function's whole result.
const ALL: &str = "all";

/// The beacon `status`. Holds each function, without `status.`, and the keys to report from it.
struct Status(Vec<(String, Vec<String>)>);

pub(super) fn parse(options: &mut Options) -> ParseResult {
    if options.flag(ON_CHANGE_ONLY, false)? {
        return Err("onchangeonly is true, but this beacon reports counters that always change; \
                    remove the option"
            .into());
    }

    let mut functions = Vec::new();
    for (function, keys) in options.take_items() {
        let is_built_in = DEFAULT_FUNCTIONS.contains(&function.as_str())
            || catalog::runner_of(&format!("status.{function}")) == Some(catalog::Runner::Module);
        if !is_built_in && BRIDGED_FUNCTIONS.contains(&function.as_str()) {
            return Ok(None);
        }
        if !is_built_in || function == "pid" {
            return Err(format!(
                "there is no function status.{function} that takes no arguments; use {}, \
                 diskusage, procs or uptime",
                DEFAULT_FUNCTIONS.join(", ")
            ));
        }

        let keys: Vec<String> = match keys.as_array() {
            Some(keys) => keys.iter().map(text).collect(),
            None => vec![text(&keys)],
        };
        functions.push((function, keys));
    }

    if functions.is_empty() {
        functions.extend(DEFAULT_FUNCTIONS.map(|name| (name.to_owned(), vec![ALL.to_owned()])));
    }
    Ok(Some(Box::new(Status(functions))))
}

impl Monitor for Status {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let mut data = Map::new();
        for (function, keys) in &self.0 {
            let selected = select(host, function, keys);
            data.insert(function.clone(), report.attempt(selected).unwrap_or_else(|| json!({})));
        }

        let micros = host.context.clock.wall_unix_micros().cast_signed();
        let now = jiff::Timestamp::from_microsecond(micros).unwrap_or_default();
        report.events.push(json!({"tag": now.strftime("%FT%T%.6f").to_string(), "data": data}));
        Ok(())
    }
}

/// Returns the `keys` of the result of `status.FUNCTION`. Fails if the result lacks one of them.
fn select(host: &HostMut, function: &str, keys: &[String]) -> Result<Value, FunctionError> {
    let result = match function {
        "cpustats" => counters(host, "/proc/stat")?,
        "vmstats" => counters(host, "/proc/vmstat")?,
        _ => call(host, &format!("status.{function}"), &[], &Map::new())?,
    };
    if keys.iter().any(|key| key == ALL) {
        return Ok(result);
    }

    let mut selected = Map::new();
    for key in keys {
        let Some(value) = result.get(key) else {
            return Err(FunctionError::Failed(format!(
                "the result of {function} has no key {key}; use `all` to see its keys"
            )));
        };
        selected.insert(key.clone(), value.clone());
    }
    Ok(selected.into())
}

/// Reads a file of the kernel in which each line has a name and counters. The result has the form
/// of Salt's `status.cpustats` and `status.vmstats`.
fn counters(host: &HostMut, path: &str) -> Result<Value, FunctionError> {
    let mut all = Map::new();
    for line in host.read_text(path)?.unwrap_or_default().lines() {
        let Some((name, rest)) = line.split_once(' ') else { continue };
        let numbers: Vec<u64> =
            rest.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let Some((first, others)) = numbers.split_first() else { continue };

        let value: Value = match name {
            "cpu" => CPU_COLUMNS.into_iter().zip(numbers.iter().copied()).collect(),
            "intr" => json!({"total": first, "irqs": others}),
            "softirq" => json!({"total": first, "softirqs": others}),
            _ => json!(first),
        };
        all.insert(name.to_owned(), value);
    }
    Ok(all.into())
}
