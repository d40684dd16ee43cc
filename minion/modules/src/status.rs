//! The `status.*` functions, which report the host's load, memory, disks and processes. They read
//! `/proc` on each call and store nothing.

use super::{Args, Context, Function, FunctionError, FunctionResult};
use crate::paths::{LastLink, Resolver};
use crate::timezone::{format_time, now};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::blocking("status.diskusage", diskusage),
    Function::blocking("status.loadavg", loadavg),
    Function::blocking("status.meminfo", meminfo),
    Function::blocking("status.procs", procs),
    Function::reads("status.time", |host, args| {
        format_time(&now(host)?, args.text("format")?.as_deref().unwrap_or("%A, %d. %B %Y %I:%M%p"))
    }),
    Function::blocking("status.uptime", uptime),
];

fn read(path: &str) -> Result<String, FunctionError> {
    std::fs::read_to_string(path)
        .map_err(|error| FunctionError::Failed(format!("cannot read {path}: {error}")))
}

/// Implements `status.diskusage`: returns the total and available bytes for the given paths, or for
/// all mounts if none are given.
fn diskusage(_: &Context, args: &Args) -> FunctionResult {
    let requested = args.rest_texts()?;
    let mounts = read("/proc/self/mounts")?;
    let mut paths: Vec<String> = requested.clone();
    if requested.is_empty() {
        // The kernel escapes spaces and the like in octal.
        let unescape =
            |text: &str| text.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
        paths = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(unescape).collect();
    }

    let mut usage = Map::new();
    for path in paths {
        // Open the path through the resolver, which refuses unsafe symbolic links.
        let handle = Resolver::machine().handle(path.as_ref(), LastLink::Follow);
        match handle.and_then(|handle| Ok(rustix::fs::fstatvfs(handle)?)) {
            // Skip pseudo file systems, which have no blocks.
            Ok(stat) if stat.f_blocks == 0 && requested.is_empty() => {}
            Ok(stat) => {
                let available = stat.f_bavail * stat.f_frsize;
                let total = stat.f_blocks * stat.f_frsize;
                usage.insert(path, json!({"available": available, "total": total}));
            }
            // Leave an inaccessible mount out of the overview. It is only an error if it was
            // requested.
            Err(_) if requested.is_empty() => {}
            Err(error) => {
                return Err(FunctionError::Failed(format!(
                    "cannot read the disk usage of {path}: {error}"
                )));
            }
        }
    }

    Ok(Value::Object(usage).into())
}

fn loadavg(_: &Context, _: &Args) -> FunctionResult {
    let text = read("/proc/loadavg")?;
    let loads: Vec<f64> =
        text.split_whitespace().take(3).filter_map(|load| load.parse().ok()).collect();
    let [one, five, fifteen] = loads[..] else {
        return Err(FunctionError::Failed(format!(
            "cannot parse /proc/loadavg: unexpected content {text:?}"
        )));
    };
    Ok(json!({"1-min": one, "5-min": five, "15-min": fifteen}).into())
}

fn meminfo(_: &Context, _: &Args) -> FunctionResult {
    let mut all = Map::new();
    for line in read("/proc/meminfo")?.lines() {
        let Some((name, rest)) = line.split_once(':') else { continue };
        let mut words = rest.split_whitespace();
        let value = words.next().unwrap_or_default();
        let entry = match words.next() {
            Some(unit) => json!({"value": value, "unit": unit}),
            None => json!({"value": value}),
        };
        all.insert(name.to_owned(), entry);
    }
    Ok(Value::Object(all).into())
}

/// Returns a map from UID to user name, read from `/etc/passwd`.
fn users() -> BTreeMap<String, String> {
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        Some((fields.nth(1)?.to_owned(), name))
    };
    text.lines().filter_map(entry).collect()
}

/// Implements `status.procs`: returns the command line and user of each process, by PID.
fn procs(_: &Context, _: &Args) -> FunctionResult {
    let users = users();
    let entries = std::fs::read_dir("/proc")
        .map_err(|error| FunctionError::Failed(format!("cannot read /proc: {error}")))?;
    let mut pids: Vec<u32> =
        entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok()).collect();
    pids.sort_unstable();

    let mut processes = Map::new();
    for pid in pids {
        // Skip a process that has exited in the meantime.
        let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) else { continue };
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next().map(str::to_owned)
        };

        // Kernel threads have no command line. Show their name in brackets, as `ps` does.
        let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut command = String::from_utf8_lossy(&cmdline).replace('\0', " ").trim().to_owned();
        if command.is_empty() {
            command = format!("[{}]", field("Name:").unwrap_or_default());
        }

        let uid = field("Uid:").unwrap_or_default();
        let user = users.get(&uid).cloned().unwrap_or(uid);
        processes.insert(pid.to_string(), json!({"cmd": command, "user": user}));
    }

    Ok(Value::Object(processes).into())
}

fn uptime(_: &Context, _: &Args) -> FunctionResult {
    let text = read("/proc/uptime")?;
    let seconds = text.split(['.', ' ']).next().and_then(|digits| digits.parse::<i64>().ok());
    let Some(seconds) = seconds else {
        return Err(FunctionError::Failed(format!(
            "cannot parse /proc/uptime: unexpected content {text:?}"
        )));
    };

    let stat = read("/proc/stat")?;
    let since = stat
        .lines()
        .find_map(|line| line.strip_prefix("btime "))
        .and_then(|digits| digits.trim().parse().ok());

    let since: i64 = since.unwrap_or(0);
    let since_iso =
        jiff::Timestamp::from_second(since).map(|time| time.to_string()).unwrap_or_default();
    Ok(json!({
        "seconds": seconds,
        "days": seconds / 86_400,
        "time": format!("{}:{:02}", seconds % 86_400 / 3600, seconds % 3600 / 60),
        "since_t": since,
        "since_iso": since_iso,
    })
    .into())
}
