//! The `system.*` functions, which shut down or reboot the host, manage its name and description,
//! and report its time. Setting the clock is left to NTP.

use crate::reversal;
use crate::timezone::{format_time, now};
use crate::validate::join_lines;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, StateFunction, StateResult, parameters,
};
use jiff::fmt::strtime;
use saltern_wire::patch::{REBOOT_TIMEOUT_DEFAULT, REBOOT_TIMEOUT_KEY, REBOOT_TIMEOUT_MAX};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;

/// The name of the state that reboots the host in the middle of a run.
pub const REBOOT_STATE: &str = "system.reboot";

/// The hidden argument that is true if a reboot state has `watch` or `listen`, and therefore only
/// reacts to changes.
pub const REACTS_ONLY_ARGUMENT: &str = "__reacts_only__";

const MACHINE_INFO: &str = "/etc/machine-info";
const DESCRIPTION: &str = "PRETTY_HOSTNAME=";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("system.get_computer_desc", description),
    Function::reads("system.get_computer_name", |_, _| {
        Ok(json!(rustix::system::uname().nodename().to_string_lossy()).into())
    }),
    Function::reads("system.get_system_date", |host, args| time(host, args, "%a %m/%d/%Y")),
    Function::reads("system.get_system_date_time", |host, args| time(host, args, "%F %T")),
    Function::reads("system.get_system_time", |host, args| time(host, args, "%I:%M:%S %p")),
    Function::writes("system.halt", |host, args| shutdown(host, args, "-H")),
    Function::writes("system.poweroff", |host, args| shutdown(host, args, "-P")),
    Function::writes("system.reboot", |host, args| shutdown(host, args, "-r")),
    Function::writes("system.set_computer_desc", set_description),
    Function::writes("system.set_computer_name", set_name),
    Function::writes("system.shutdown", |host, args| shutdown(host, args, "-h")),
];

pub(crate) const STATES: &[StateFunction] =
    &[StateFunction::new(REBOOT_STATE, parameters!("name, timeout: any=None"), check_reboot)
        .on_watch(request_reboot)];

/// The timeout of a reboot that a state has just requested. The state only leaves this request in
/// the run's data. The state engine saves the run and reboots the host.
#[derive(Default)]
pub struct RebootRequest(Cell<Option<Duration>>);

impl RebootRequest {
    /// Removes the request of the run on `host` and returns its timeout, or `None` if there is no
    /// request.
    pub fn take(host: &Host) -> Option<Duration> {
        host.run_data::<Self>().0.take()
    }
}

fn check_reboot(host: &Host, args: &Args) -> CheckResult {
    let request = request_reboot(host, args)?;
    if args.internal(REACTS_ONLY_ARGUMENT).is_some_and(|flag| *flag == true) {
        return CheckOutcome::in_sync("The host reboots only if a watched state changes");
    }
    Ok(request)
}

fn request_reboot(_: &Host, args: &Args) -> CheckResult {
    let timeout = args.seconds("timeout")?.unwrap_or(REBOOT_TIMEOUT_DEFAULT);
    if timeout < Duration::from_secs(1) || timeout > REBOOT_TIMEOUT_MAX {
        let seconds = timeout.as_secs_f64();
        return Err(ArgumentError(format!(
            "argument timeout must be between 1 and 86400 seconds, not {seconds}"
        ))
        .into());
    }

    // A leader that has missed the host's announcement reads the timeout from the plan.
    let mut changes = json!({"reboot": true});
    if timeout != REBOOT_TIMEOUT_DEFAULT {
        changes[REBOOT_TIMEOUT_KEY] = timeout.as_secs().into();
    }

    let predicted = StateResult::new("The host is set to be rebooted", changes);
    CheckOutcome::may_change(predicted, move |host| {
        host.run_data::<RebootRequest>().0.set(Some(timeout));

        // The engine replaces this result when it takes the request.
        Ok(StateResult::failure("The host was not rebooted"))
    })
}

fn shutdown(host: &HostMut, args: &Args, flag: &str) -> FunctionResult {
    let when =
        args.integer::<u32>("at_time")?.map_or("now".into(), |minutes| format!("+{minutes}"));
    Ok(json!(host.run(&host.tool("shutdown").args([flag, &when]))?.checked()?).into())
}

fn time(host: &Host, args: &Args, format: &str) -> FunctionResult {
    let Some(text) = args.text("utc_offset")? else { return format_time(&now(host)?, format) };
    let offset = strtime::parse("%z", &text).ok().and_then(|parsed| parsed.offset());
    let offset = offset.ok_or_else(|| {
        ArgumentError(format!("invalid utc_offset {text}; use a form such as +0200 or -0530"))
    })?;
    format_time(&now(host)?.with_time_zone(offset.to_time_zone()), format)
}

fn description(host: &Host, _: &Args) -> FunctionResult {
    let words = host
        .read_config(MACHINE_INFO)?
        .lines()
        .find_map(|line| shlex::split(line.strip_prefix(DESCRIPTION)?));
    Ok(words.map_or(json!(false), |words| json!(words.join(" "))).into())
}

fn set_description(host: &HostMut, args: &Args) -> FunctionResult {
    let escape = |text: String, special| text.replace(special, &format!("\\{special}"));
    let escaped =
        ['\\', '"', '$', '`'].into_iter().fold(args.line("desc")?.unwrap_or_default(), escape);
    let others = join_lines(
        host.read_config(MACHINE_INFO)?.lines().filter(|line| !line.starts_with(DESCRIPTION)),
    );
    host.write(MACHINE_INFO, format!("{others}{DESCRIPTION}\"{escaped}\"\n"), 0o644)
        .map(|()| json!(true).into())
}

fn set_name(host: &HostMut, args: &Args) -> FunctionResult {
    let name = args.word("hostname", ".-")?;
    let old_name = crate::grains::hostname();
    let restore = reversal::program("host name", &host.tool("hostname").arg(&old_name));
    host.reversibly(&[restore], || host.execute(&host.tool("hostname").arg(&name)))?;

    // The new name has to resolve as the old one did. `localhost` keeps its own entry.
    let rename = |line: &str| {
        let (entry, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
        let words = entry.split_inclusive(char::is_whitespace).map(|word| {
            let is_old = word.trim_end() == old_name && old_name != "localhost";
            if is_old { word.replacen(&old_name, &name, 1) } else { word.to_owned() }
        });
        words.collect::<String>() + comment
    };
    edit_lines(host, "/etc/hosts", rename)?;

    // Older systems of the RedHat family read the name from this file at boot.
    let assign = |line: &str| {
        if line.starts_with("HOSTNAME=") { format!("HOSTNAME={name}\n") } else { line.to_owned() }
    };
    edit_lines(host, "/etc/sysconfig/network", assign)?;

    host.write("/etc/hostname", name + "\n", 0o644).map(|()| json!(true).into())
}

/// Replaces each line of the file `path`, including its line break, by the result of `edit`. A file
/// that would not change is not written.
fn edit_lines(
    host: &HostMut,
    path: &str,
    edit: impl Fn(&str) -> String,
) -> Result<(), FunctionError> {
    let old = host.read_config(path)?;
    let new: String = old.split_inclusive('\n').map(edit).collect();
    if new == old { Ok(()) } else { host.write(path, new, 0o644) }
}
