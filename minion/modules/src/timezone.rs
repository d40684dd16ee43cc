//! The `timezone.*` functions and state. They manage the host's time zone, which is the link
//! `/etc/localtime`, and whether its hardware clock runs in UTC.
//!
//! **Invariant.** Setting the zone only changes files. `timedatectl set-timezone` would also notify
//! the kernel, which can move the clock.

use crate::host::cannot;
use crate::reversal;
use crate::validate::join_lines;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, StateFunction, StateResult, parameters,
};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_wire::Map;
use serde_json::json;
use std::path::{Path, PathBuf};

const LOCALTIME: &str = "/etc/localtime";
const ADJTIME: &str = "/etc/adjtime";

/// The characters allowed in a zone name besides letters and digits. Without a dot, a name cannot
/// lead out of the zoneinfo directory.
const ZONE_NAME_CHARS: &str = "/_+-";

pub(crate) const STATES: &[StateFunction] = &[StateFunction {
    name: "timezone.system",
    parameters: parameters!("name, utc=True"),
    check: system,
    watch: None,
}];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("timezone.get_hwclock", |host, _| {
        Ok(json!(if is_clock_local(host)? { "localtime" } else { "UTC" }).into())
    }),
    Function::reads("timezone.get_offset", |host, _| format_time(&now(host)?, "%z")),
    Function::reads("timezone.get_zone", |host, _| Ok(json!(zone(host)?).into())),
    Function::reads("timezone.get_zonecode", |host, _| format_time(&now(host)?, "%Z")),
    Function::writes("timezone.set_hwclock", set_hwclock),
    Function::writes("timezone.set_zone", |host, args| {
        set_zone(host, &args.word("timezone", ZONE_NAME_CHARS)?).map(|()| json!(true).into())
    }),
    Function::reads("timezone.zone_compare", |host, args| {
        Ok(json!(has_zone(host, &args.word("timezone", ZONE_NAME_CHARS)?)?).into())
    }),
];

/// Returns the current time in the host's time zone, which is UTC if there is no `/etc/localtime`.
pub(crate) fn now(host: &Host) -> Result<ZonedDateTime, FunctionError> {
    let zone =
        host.read(LOCALTIME)?.map_or(Ok(TimeZone::UTC), |rules| TimeZone::tzif("local", &rules));
    let now = Timestamp::from_microsecond(host.context.clock.wall_unix_micros().cast_signed());
    zone.and_then(|zone| Ok(now?.to_zoned_datetime(zone))).map_err(cannot("read", LOCALTIME))
}

/// Formats `time` with a strftime(3) `format`, as the result of an execution function.
pub(crate) fn format_time(time: &ZonedDateTime, format: &str) -> FunctionResult {
    Ok(json!(
        jiff::fmt::strtime::format(format, time).map_err(cannot("format the time as", format))?
    )
    .into())
}

/// Checks `timezone.system`: the host has the zone `name` and, with `utc`, a hardware clock in UTC.
fn system(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", ZONE_NAME_CHARS)?;
    let utc = args.flag("utc", true)?;
    let sets_zone = !has_zone(host, &name)?;
    let sets_clock = utc && is_clock_local(host)?;

    let mut changes = Map::new();
    let mut predicted_comments = Vec::new();
    let mut applied_comments = Vec::new();
    if sets_zone {
        changes.insert("timezone".into(), json!(name));
        predicted_comments.push(format!("Timezone {name} needs to be set"));
        applied_comments.push(format!("Set timezone {name}"));
    }
    if sets_clock {
        changes.insert("utc".into(), json!(true));
        predicted_comments.push("UTC needs to be set to True".into());
        applied_comments.push("Set UTC to True".into());
    }

    if changes.is_empty() {
        return CheckOutcome::in_sync(format!("Timezone {name} already set"));
    }

    CheckOutcome::needs_change(
        StateResult::new(predicted_comments.join(", "), changes.clone()),
        move |host| {
            if sets_zone {
                set_zone(host, &name)?;
            }
            if sets_clock {
                let is_local = false;
                set_clock_local(host, is_local)?;
            }
            Ok(StateResult::new(applied_comments.join(", "), changes))
        },
    )
}

fn zoneinfo_path(zone: &str) -> PathBuf {
    format!("/usr/share/zoneinfo/{zone}").into()
}

/// Returns the name of the host's zone, from the link `/etc/localtime` or else from
/// `/etc/timezone`. The default is `UTC`.
fn zone(host: &Host) -> Result<String, FunctionError> {
    let linked = host
        .link(LOCALTIME)
        .and_then(|target| Some(target.to_str()?.split_once("zoneinfo/")?.1.to_owned()));
    Ok(linked.or(host.read_text("/etc/timezone")?).map_or("UTC".into(), |zone| zone.trim().into()))
}

/// Returns whether the host's time zone is `name`. If `/etc/localtime` is a link, the names must
/// match too, so `UTC` differs from `Etc/UTC`. If it is a copy, only the contents are compared.
fn has_zone(host: &Host, name: &str) -> Result<bool, FunctionError> {
    let is_named = host.link(LOCALTIME).is_none() || zone(host)? == name;
    Ok(is_named
        && host.is_file(zoneinfo_path(name))
        && host.read(zoneinfo_path(name))? == host.read(LOCALTIME)?)
}

fn set_zone(host: &HostMut, zone: &str) -> Result<(), FunctionError> {
    if !host.read(zoneinfo_path(zone))?.is_some_and(|rules| rules.starts_with(b"TZif")) {
        return Err(FunctionError::Failed(format!(
            "time zone {zone} not found in /usr/share/zoneinfo; check the name, or install tzdata"
        )));
    }
    if host.is_file("/etc/timezone") {
        host.write("/etc/timezone", format!("{zone}\n"), 0o644)?;
    }
    host.symlink(Path::new(LOCALTIME), &zoneinfo_path(zone))
}

fn is_clock_local(host: &Host) -> Result<bool, FunctionError> {
    Ok(host.read_config(ADJTIME)?.lines().nth(2) == Some("LOCAL"))
}

/// Sets whether the hardware clock runs in local time, with `timedatectl` under systemd and
/// otherwise in the third line of `/etc/adjtime`.
fn set_clock_local(host: &HostMut, local: bool) -> Result<(), FunctionError> {
    if host.has_systemd() {
        let reversals = || {
            let clock = if is_clock_local(host).ok()? { "localtime" } else { "UTC" };
            let arguments = json!({"clock": clock});
            Some(vec![reversal::function("hardware clock", "timezone.set_hwclock", &arguments)])
        };
        let timedatectl = host.tool("timedatectl set-local-rtc").arg(local.to_string());
        return reversal::announce(host, reversals, || host.execute(&timedatectl));
    }

    let old = host.read_config(ADJTIME)?;
    let mut old = old.lines();
    let lines = [
        old.next().unwrap_or("0.0 0 0"),
        old.next().unwrap_or("0"),
        if local { "LOCAL" } else { "UTC" },
    ];
    host.write(ADJTIME, join_lines(lines), 0o644)
}

fn set_hwclock(host: &HostMut, args: &Args) -> FunctionResult {
    match args.required_text("clock")?.as_str() {
        clock @ ("UTC" | "localtime") => {
            set_clock_local(host, clock == "localtime").map(|()| json!(true).into())
        }
        other => {
            Err(ArgumentError(format!("invalid clock {other}; specify UTC or localtime")).into())
        }
    }
}
