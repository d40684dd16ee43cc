//! The `status.*` functions, which report the host's load, memory, disks and processes. They read
//! `/proc` on each call and store nothing.

use super::{Args, Context, Function, FunctionError, FunctionResult, Host};
use crate::limit::Limit;
use crate::paths::{LastLink, Resolver};
use crate::python::Regex;
use crate::timezone::{format_time, now};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::blocking("status.diskusage", diskusage),
    Function::blocking("status.loadavg", loadavg),
    Function::blocking("status.meminfo", meminfo),
    Function::reads("status.pid", pid),
    Function::blocking("status.procs", procs),
    Function::reads("status.time", |host, args| {
        format_time(&now(host)?, args.text("format")?.as_deref().unwrap_or("%A, %d. %B %Y %I:%M%p"))
    }),
    Function::blocking("status.uptime", uptime),
];

/// The command with which `status.pid` lists the processes. It is also the grain `ps`.
pub(crate) const PS_COMMAND: &str = "ps -efHww";

/// Salt runs the grain `ps` as a command, so a user who may set a grain could run any program.
pub(crate) const LIMITS: &[Limit] = &[Limit::check(|query| {
    query
        .grain("ps")
        .filter(|ps| ps != PS_COMMAND)
        .map(|_| "another command in the grain 'ps'".into())
})
.of_functions(&["status.pid"])
.never_bridged("remove the grain, or use ps.pgrep")];

fn read(path: &str) -> Result<String, FunctionError> {
    std::fs::read_to_string(path)
        .map_err(|error| FunctionError::Failed(format!("cannot read {path}: {error}")))
}

/// Returns the mount point and the type of each mounted file system.
pub(crate) fn mounts() -> Result<Vec<(String, String)>, FunctionError> {
    let mut mounts = Vec::new();
    for line in read("/proc/self/mounts")?.lines() {
        if let [_, path, kind, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            // The kernel escapes spaces and the like in octal.
            let path = path.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
            mounts.push((path, kind.to_owned()));
        }
    }
    Ok(mounts)
}

/// Implements `status.diskusage`: returns the total and available bytes for the given paths and
/// types of file system, or for all mounts if none are given.
fn diskusage(_: &Context, args: &Args) -> FunctionResult {
    let (requested, mut types): (Vec<String>, Vec<String>) =
        args.rest_texts()?.into_iter().partition(|word| word.starts_with('/'));
    if args.rest().is_empty() {
        types.push("*".into());
    }

    let mut paths = requested.clone();
    for (path, kind) in mounts()? {
        if types.iter().any(|glob| Glob::new(glob).matches(&kind)) {
            paths.push(path);
        }
    }

    let mut usage = Map::new();
    for path in paths {
        // Open the path through the resolver, which refuses unsafe symbolic links.
        let handle = Resolver::machine().handle(path.as_ref(), LastLink::Follow);
        match handle.and_then(|handle| Ok(rustix::fs::fstatvfs(handle)?)) {
            Ok(stat) => {
                let available = stat.f_bavail * stat.f_frsize;
                let total = stat.f_blocks * stat.f_frsize;
                usage.insert(path, json!({"available": available, "total": total}));
            }
            // Leave an inaccessible mount out of the overview. It is only an error if it was
            // requested.
            Err(_) if !requested.contains(&path) => {}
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

/// Implements `status.pid`: returns the PIDs of the processes whose line in the output of `ps`
/// matches a regular expression, one on each line.
fn pid(host: &Host, args: &Args) -> FunctionResult {
    let pattern = Regex::new(&args.required_text("sig")?)?;
    let own = std::process::id().to_string();

    let listing = host.output(&host.tool(PS_COMMAND))?;
    let mut pids = Vec::new();
    for line in listing.lines().skip(1) {
        // The columns begin with the user, the PID and the parent's PID. Leave out this process and
        // `ps` itself.
        let ids: Vec<&str> = line.split_whitespace().skip(1).take(2).collect();
        if !ids.contains(&own.as_str()) && pattern.is_match(line)? {
            pids.extend(ids.first().copied());
        }
    }
    Ok(json!(pids.join("\n")).into())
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
    let since_iso = jiff::Timestamp::from_second(since).unwrap_or_default().strftime("%FT%T");
    Ok(json!({
        "seconds": seconds,
        "days": seconds / 86_400,
        "time": format!("{}:{}", seconds % 86_400 / 3600, seconds % 3600 / 60),
        "since_t": since,
        "since_iso": since_iso.to_string(),
    })
    .into())
}
