//! The beacons that compare a measured value with a threshold: `load`, `memusage`, `swapusage` and
//! `diskusage`.

use super::options::{Options, regex};
use super::{Monitor, ON_CHANGE_ONLY, ParseResult, Report, call};
use crate::python::Regex;
use crate::{FunctionError, HostMut};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The periods of the load averages, as the beacon and as `status.loadavg` name them.
const PERIODS: [(&str, &str); 3] = [("1m", "1-min"), ("5m", "5-min"), ("15m", "15-min")];

/// The beacon `load`, which reports a load average that is outside of its range.
struct Load {
    /// The lowest and the highest normal value for each of [`PERIODS`].
    ranges: [Option<(f64, f64)>; 3],
    /// Whether only the moment at which an average leaves its range is reported.
    is_on_change_only: bool,
    /// Whether an average that is outside of its range at the first check counts as having left it.
    emits_at_startup: bool,
    previous: Option<[f64; 3]>,
}

/// The beacons `memusage` and `swapusage`.
struct Memory {
    /// The beacon's name, which is also the key of the percentage in its event.
    name: &'static str,
    /// The execution function that returns the percentage in use.
    function: &'static str,
    threshold: f64,
}

/// The beacon `diskusage`.
struct Disks(Vec<MountThreshold>);

/// The threshold of the mount points that match one pattern.
struct MountThreshold {
    pattern: String,
    regex: Regex,
    threshold: f64,
}

pub(super) fn parse_load(options: &mut Options) -> ParseResult {
    let expected = "a mapping from 1m, 5m or 15m to the lowest and highest normal load, such as \
                    {1m: [0, 4]}";
    let mut averages: BTreeMap<String, (f64, f64)> = options.require("averages", expected)?;
    if let Some((period, (low, high))) = averages.iter().find(|(_, (low, high))| low > high) {
        return Err(format!("averages.{period} is [{low}, {high}]; put the lower value first"));
    }

    let ranges = PERIODS.map(|(period, _)| averages.remove(period));
    if let Some(period) = averages.keys().next() {
        return Err(format!("averages has the unknown period {period}; use 1m, 5m or 15m"));
    }
    if ranges.iter().all(Option::is_none) {
        return Err(format!("averages is empty; use {expected}"));
    }

    Ok(Some(Box::new(Load {
        ranges,
        is_on_change_only: options.flag(ON_CHANGE_ONLY, false)?,
        emits_at_startup: options.flag("emitatstartup", true)?,
        previous: None,
    })))
}

pub(super) fn parse_memusage(options: &mut Options) -> ParseResult {
    parse_memory(options, "memusage", "ps.virtual_memory")
}

pub(super) fn parse_swapusage(options: &mut Options) -> ParseResult {
    parse_memory(options, "swapusage", "ps.swap_memory")
}

pub(super) fn parse_diskusage(options: &mut Options) -> ParseResult {
    let mut mounts = Vec::new();
    for (pattern, value) in options.take_items() {
        if pattern.starts_with(char::is_alphanumeric) {
            return Err(format!("unknown option {pattern}; a mount point begins with a slash"));
        }
        let threshold = percentage(&pattern, &value)?;
        mounts.push(MountThreshold { regex: regex(&format!("{pattern}$"))?, pattern, threshold });
    }
    Ok(Some(Box::new(Disks(mounts))))
}

fn parse_memory(options: &mut Options, name: &'static str, function: &'static str) -> ParseResult {
    let value: Value = options.require("percent", "a percentage, such as 90%")?;
    Ok(Some(Box::new(Memory { name, function, threshold: percentage("percent", &value)? })))
}

/// Parses the value of the option `key`, which is a number or a text such as `90%`.
fn percentage(key: &str, value: &Value) -> Result<f64, String> {
    let from_text = || value.as_str()?.replace('%', "").trim().parse::<f64>().ok();
    let number = value.as_f64().or_else(from_text);
    number
        .filter(|number| (0.0..=100.0).contains(number))
        .ok_or_else(|| format!("{key} is {value}; use a percentage between 0% and 100%"))
}

/// Runs a `ps.*` function that measures memory or a file system, and returns the percentage in use.
fn used_percent(host: &HostMut, function: &str, arguments: &[Value]) -> Result<f64, FunctionError> {
    Ok(call(host, function, arguments, &Map::new())?["percent"].as_f64().unwrap_or_default())
}

impl Load {
    /// Records the current load averages, and returns whether they are to be reported.
    fn observe(&mut self, averages: [f64; 3]) -> bool {
        let previous = self.previous.replace(averages);
        if previous.is_none() && self.is_on_change_only && !self.emits_at_startup {
            return false;
        }

        let previous = previous.filter(|_| self.is_on_change_only);
        self.ranges.iter().enumerate().any(|(index, range)| {
            let Some((low, high)) = *range else { return false };
            let before = previous.map(|previous| previous[index]);
            let has_risen = averages[index] > high && before.is_none_or(|before| before <= high);
            let has_fallen = averages[index] < low && before.is_none_or(|before| before >= low);
            has_risen || has_fallen
        })
    }
}

impl Monitor for Load {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let loads = call(host, "status.loadavg", &[], &Map::new())?;
        let averages = PERIODS.map(|(_, key)| loads[key].as_f64().unwrap_or_default());
        if self.observe(averages) {
            report.events.push(json!({"1m": averages[0], "5m": averages[1], "15m": averages[2]}));
        }
        Ok(())
    }
}

impl Monitor for Memory {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let percent = used_percent(host, self.function, &[])?;
        if percent >= self.threshold {
            report.events.push(json!({(self.name): percent}));
        }
        Ok(())
    }
}

impl Monitor for Disks {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        if self.0.is_empty() {
            report.fail("no mount point is listed; add one with its threshold, as in `- /: 90%`");
        }

        let mount_points: BTreeSet<String> =
            crate::status::mounts()?.into_iter().map(|(path, _)| path).collect();

        for MountThreshold { pattern, regex, threshold } in &self.0 {
            // As in `df`, a mount point that cannot be measured is left out.
            let mut is_measured = false;
            for mount in &mount_points {
                if regex.matches_at_start(mount)?
                    && let Ok(percent) = used_percent(host, "ps.disk_usage", &[json!(mount)])
                {
                    is_measured = true;
                    if percent >= *threshold {
                        report.events.push(json!({"diskusage": percent, "mount": mount}));
                    }
                }
            }

            if !is_measured {
                report.fail(format!(
                    "no accessible mount point matches {pattern}; run disk.usage to list the \
                     mount points"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of the one-minute averages `loads` are reported, if 1 to 2 is normal.
    fn reported(is_on_change_only: bool, emits_at_startup: bool, loads: &[f64]) -> Vec<f64> {
        let ranges = [Some((1.0, 2.0)), None, None];
        let mut load = Load { ranges, is_on_change_only, emits_at_startup, previous: None };
        loads.iter().copied().filter(|average| load.observe([*average, 9.0, 9.0])).collect()
    }

    #[test]
    fn the_load_is_reported_while_it_is_out_of_range_or_when_it_leaves_the_range() {
        let loads = [3.0, 4.0, 2.0, 5.0, 0.5, 0.4, 1.5];
        assert_eq!(reported(false, true, &loads), [3.0, 4.0, 5.0, 0.5, 0.4]);
        assert_eq!(reported(true, true, &loads), [3.0, 5.0, 0.5]);
        assert_eq!(reported(true, false, &loads), [5.0, 0.5]);
    }
}
