//! The `ps.*` functions, which report processes, CPUs and memory. The results have Salt's formats,
//! which come from psutil.
//!
//! **Invariants.** The environment of a process is never read. Signals only go to individual
//! processes, never to a group or to all processes. `ps.pkill` spares the process that runs it, and
//! that process's ancestors.

use crate::host::cannot;
use crate::paths::LastLink;
use crate::timezone::{format_time, now};
use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut};
use rustix::process::{Pid, Signal, kill_process};
use saltern_wire::Value;
use serde_json::json;
use std::num::NonZeroU32;
use std::time::Duration;
use sysinfo::{Networks, Process, ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("ps.boot_time", boot_time),
    Function::reads("ps.cpu_percent", cpu_percent),
    Function::reads("ps.disk_usage", disk_usage),
    Function::reads("ps.get_pid_list", |_, _| Ok(json!(pids(|_| true)?).into())),
    Function::writes("ps.kill_pid", |_, args| Ok(json!(kill(pid(args)?, signal(args)?)?).into())),
    Function::reads("ps.network_io_counters", network_io_counters),
    Function::reads("ps.num_cpus", |_, _| Ok(json!(processors()?.cpus().len()).into())),
    Function::reads("ps.pgrep", pgrep),
    Function::writes("ps.pkill", pkill),
    Function::reads("ps.proc_info", proc_info),
    Function::reads("ps.swap_memory", |_, _| {
        let memory = memory()?;
        Ok(usage(memory.total_swap(), memory.used_swap(), memory.free_swap()).into())
    }),
    Function::reads("ps.top", top),
    Function::reads("ps.total_physical_memory", |_, _| Ok(json!(memory()?.total_memory()).into())),
    Function::reads("ps.virtual_memory", virtual_memory),
];

fn unreadable(error: sysinfo::Error) -> FunctionError {
    cannot("read", "/proc")(error)
}

fn processes() -> Result<System, FunctionError> {
    let details = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
    let mut system = System::new().map_err(unreadable)?;
    let details = details.with_cmd(UpdateKind::Always).with_user(UpdateKind::Always);
    system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);
    Ok(system)
}

fn processors() -> Result<System, FunctionError> {
    let mut system = System::new().map_err(unreadable)?;
    system.refresh_cpu_usage();
    Ok(system)
}

fn memory() -> Result<System, FunctionError> {
    let mut system = System::new().map_err(unreadable)?;
    system.refresh_memory();
    Ok(system)
}

/// Returns the sorted PIDs of the processes that satisfy `predicate`.
fn pids(predicate: impl Fn(&Process) -> bool) -> Result<Vec<u32>, FunctionError> {
    let system = processes()?;
    let mut pids: Vec<u32> = system
        .processes()
        .values()
        .filter(|process| predicate(process))
        .map(|process| process.pid().as_u32())
        .collect();
    pids.sort_unstable();
    Ok(pids)
}

/// Returns the names of the running processes. A zombie does not count as running.
pub(crate) fn running_names() -> Result<Vec<String>, FunctionError> {
    let details = ProcessRefreshKind::nothing().without_tasks().with_cmd(UpdateKind::Always);
    let mut system = System::new().map_err(unreadable)?;
    system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);

    let is_running = |process: &&Process| process.status() != sysinfo::ProcessStatus::Zombie;
    Ok(system.processes().values().filter(is_running).map(name).collect())
}

fn command(process: &Process) -> Vec<String> {
    process.cmd().iter().map(|word| word.to_string_lossy().into()).collect()
}

/// Returns the name of a process. The kernel truncates names to 15 bytes, so a longer name is
/// completed from the command line.
fn name(process: &Process) -> String {
    let kernel_name = process.name().to_string_lossy();
    let command = command(process);
    let program = command.first().and_then(|path| path.rsplit('/').next());
    program
        .filter(|program| kernel_name.len() >= 15 && program.starts_with(&*kernel_name))
        .unwrap_or(&kernel_name)
        .into()
}

fn user(host: &Host, process: &Process) -> Option<String> {
    process.user_id().map(|uid| host.user_name(**uid))
}

fn status(process: &Process) -> String {
    process.status().to_string().to_lowercase().replace("runnable", "running")
}

/// Returns the PIDs that match the arguments `pattern`, `user`, `full` and `pattern_is_regex`,
/// excluding this process.
fn matching_pids(host: &Host, args: &Args) -> Result<Vec<u32>, FunctionError> {
    let pattern = args.required_text("pattern")?;
    let owner = args.text("user")?;
    let full = args.flag("full", false)?;
    if pattern.is_empty() {
        return Err(ArgumentError(
            "an empty pattern would match every process; specify part of a process name".into(),
        )
        .into());
    }

    let source = if args.flag("pattern_is_regex", false)? {
        pattern.as_str().into()
    } else {
        fancy_regex::escape(&pattern)
    };

    let regex = fancy_regex::Regex::new(&source).map_err(cannot("parse the pattern", &pattern))?;
    pids(|process| {
        let text = if full { command(process).join(" ") } else { name(process) };
        process.pid().as_u32() != std::process::id()
            && regex.is_match(&text).unwrap_or(false)
            && (owner.is_none() || user(host, process) == owner)
    })
}

fn pgrep(host: &Host, args: &Args) -> FunctionResult {
    Ok(json!(Some(matching_pids(host, args)?).filter(|pids| !pids.is_empty())).into())
}

fn pkill(host: &HostMut, args: &Args) -> FunctionResult {
    let signal = signal(args)?;
    let mut killed = Vec::new();

    // Spare this process and its ancestors. The length limit guards against a cycle of parents.
    let system = processes()?;
    let ancestors = std::iter::successors(sysinfo::get_current_pid().ok(), |pid| {
        system.process(*pid)?.parent()
    });
    let ancestors: Vec<u32> =
        ancestors.map(sysinfo::Pid::as_u32).take(system.processes().len()).collect();

    for pid in matching_pids(host, args)?.into_iter().filter(|pid| !ancestors.contains(pid)) {
        if kill(pid, signal)? {
            killed.push(pid);
        }
    }
    Ok(if killed.is_empty() { Value::Null } else { json!({"killed": killed}) }.into())
}

fn pid(args: &Args) -> Result<u32, ArgumentError> {
    Ok(args.integer("pid")?.map_or(0, NonZeroU32::get))
}

fn signal(args: &Args) -> Result<Signal, ArgumentError> {
    let number = args.integer("signal")?.unwrap_or(Signal::TERM.as_raw());
    Signal::from_named_raw(number).ok_or_else(|| {
        ArgumentError(format!("invalid signal {number}; specify a number from 1 to 31"))
    })
}

/// Sends `signal` to process `pid`. Returns whether that process existed.
fn kill(pid: u32, signal: Signal) -> Result<bool, FunctionError> {
    match i32::try_from(pid).ok().and_then(Pid::from_raw).map(|pid| kill_process(pid, signal)) {
        Some(Ok(())) => Ok(true),
        None | Some(Err(rustix::io::Errno::SRCH)) => Ok(false),
        Some(Err(error)) => Err(cannot("signal the process", pid.to_string())(error)),
    }
}

/// Implements `ps.proc_info`: returns the attributes of one process, or only those listed in
/// `attrs`.
fn proc_info(host: &Host, args: &Args) -> FunctionResult {
    let pid = pid(args)?;
    let attributes = args.items("attrs")?;
    let system = processes()?;
    let not_found = || {
        FunctionError::Failed(format!(
            "process {pid} not found; run ps.get_pid_list to list the running processes"
        ))
    };
    let process = system.process(sysinfo::Pid::from_u32(pid)).ok_or_else(not_found)?;
    let info = json!({
        "pid": pid,
        "ppid": process.parent().map_or(0, sysinfo::Pid::as_u32),
        "name": name(process),
        "cmdline": command(process),
        "username": user(host, process),
        "status": status(process),
        "create_time": process.start_time(),
        "memory_info": [process.memory(), process.virtual_memory()],
    });

    if let Some(name) = attributes.iter().find(|name| info.get(name).is_none()) {
        return Err(ArgumentError(format!(
            "invalid process attribute {name}; omit attrs to see all attributes"
        ))
        .into());
    }

    Ok(if attributes.is_empty() {
        info
    } else {
        attributes.iter().map(|name| (name, info[name].clone())).collect()
    }
    .into())
}

/// Implements `ps.top`: returns the processes that used the most CPU time during `interval`.
fn top(host: &Host, args: &Args) -> FunctionResult {
    let count = args.integer("num_processes")?.unwrap_or(5);
    let before = processes()?;
    host.sleep(args.seconds("interval")?.unwrap_or(Duration::from_secs(3)))?;
    let after = processes()?;
    let mut busiest: Vec<&Process> = after.processes().values().collect();
    busiest.sort_by_key(|process| {
        let earlier_ms = before.process(process.pid()).map_or(0, Process::accumulated_cpu_time);
        std::cmp::Reverse(process.accumulated_cpu_time().saturating_sub(earlier_ms))
    });

    let describe = |process: &Process| {
        json!({
            "cmd": command(process), "user": user(host, process), "status": status(process),
            "pid": process.pid().as_u32(), "create_time": process.start_time(),
            "cpu": {"total": Duration::from_millis(process.accumulated_cpu_time()).as_secs_f64()},
            "mem": {"rss": process.memory(), "vms": process.virtual_memory()},
        })
    };

    Ok(busiest.into_iter().take(count).map(describe).collect::<Value>().into())
}

fn cpu_percent(host: &Host, args: &Args) -> FunctionResult {
    let mut system = processors()?;
    host.sleep(
        args.seconds("interval")?.unwrap_or_default().max(sysinfo::MINIMUM_CPU_UPDATE_INTERVAL),
    )?;
    system.refresh_cpu_usage();

    let each: Value = system.cpus().iter().map(|cpu| round_to_tenths(cpu.usage().into())).collect();
    Ok(if args.flag("per_cpu", false)? {
        each
    } else {
        json!(round_to_tenths(system.global_cpu_usage().into()))
    }
    .into())
}

/// Rounds `number` to one decimal place.
fn round_to_tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Returns usage figures in psutil's format. `percent` is the share of `used` in `used + free`.
fn usage(total: u64, used: u64, free: u64) -> Value {
    let percent = round_to_tenths(100.0 * used as f64 / (used + free).max(1) as f64);
    json!({"total": total, "used": used, "free": free, "percent": percent})
}

fn virtual_memory(_: &Host, _: &Args) -> FunctionResult {
    let memory = memory()?;
    let mut usage = usage(memory.total_memory(), memory.used_memory(), memory.available_memory());

    // The percentage is based on the available memory, but `free` must report the unused memory.
    usage["available"] = std::mem::replace(&mut usage["free"], memory.free_memory().into());
    Ok(usage.into())
}

fn disk_usage(host: &Host, args: &Args) -> FunctionResult {
    let path = args.required_text("path")?;
    let handle = host
        .resolver()
        .handle(path.as_ref(), LastLink::Follow)
        .map_err(cannot("measure", &path))?;
    let stat = rustix::fs::fstatvfs(handle).map_err(cannot("measure", &path))?;
    let blocks = [stat.f_blocks, stat.f_blocks.saturating_sub(stat.f_bfree), stat.f_bavail];
    let [total, used, free] = blocks.map(|blocks| blocks * stat.f_frsize);
    Ok(usage(total, used, free).into())
}

fn boot_time(host: &Host, args: &Args) -> FunctionResult {
    let Some(format) = args.text("time_format")? else {
        return Ok(json!(System::boot_time().map_err(unreadable)?).into());
    };
    let booted =
        jiff::Timestamp::from_second(System::boot_time().map_err(unreadable)?.cast_signed())
            .unwrap_or_default();
    format_time(&booted.to_zoned_datetime(now(host)?.time_zone().clone()), &format)
}

fn network_io_counters(_: &Host, args: &Args) -> FunctionResult {
    use sysinfo::NetworkData as Data;

    let networks = Networks::new_with_refreshed_list().map_err(unreadable)?;
    let only = args.text("interface")?;
    let chosen: Vec<_> = networks
        .iter()
        .filter(|(name, _)| only.as_ref().is_none_or(|only| *name == only.as_str()))
        .collect();
    let sum = |counter: fn(&Data) -> u64| chosen.iter().map(|(_, data)| counter(data)).sum::<u64>();
    let counters = json!({
        "bytes_sent": sum(Data::total_transmitted),
        "bytes_recv": sum(Data::total_received),
        "packets_sent": sum(Data::total_packets_transmitted),
        "packets_recv": sum(Data::total_packets_received),
        "errin": sum(Data::total_errors_on_received),
        "errout": sum(Data::total_errors_on_transmitted),
    });
    Ok(if chosen.is_empty() { json!(false) } else { counters }.into())
}
