//! `timezone.*`: the host's time zone, which is the link `/etc/localtime`, and whether its hardware
//! clock runs in UTC.
//!
//! **Invariant.** Setting the zone changes files only. `timedatectl set-timezone` would also tell
//! the kernel, which can move the clock.

use crate::host::cannot;
use crate::words::file_of;
use crate::{
    Args, ArgumentError, Found, Function, FunctionError, Host, HostMut, Looked, Outcomes, State,
    StateResult, parameters,
};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use saltern_wire::Map;
use serde_json::json;
use std::path::{Path, PathBuf};

const LOCALTIME: &str = "/etc/localtime";
const ADJTIME: &str = "/etc/adjtime";

/// What the name of a zone may have. Without a dot it cannot lead out of its directory.
const ZONE_SIGNS: &str = "/_+-";

pub(crate) const STATES: &[State] = &[State {
    name: "timezone.system",
    doc: "The host has this time zone; with utc, its hardware clock runs in UTC.",
    parameters: parameters!("name, utc=True"),
    look: system,
    watch: None,
}];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("timezone.get_hwclock", |host, _| {
        Ok(json!(if is_clock_local(host)? { "localtime" } else { "UTC" }).into())
    }),
    Function::reads("timezone.get_offset", |host, _| formatted(&now(host)?, "%z")),
    Function::reads("timezone.get_zone", |host, _| Ok(json!(zone(host)?).into())),
    Function::reads("timezone.get_zonecode", |host, _| formatted(&now(host)?, "%Z")),
    Function::writes("timezone.set_hwclock", set_hwclock),
    Function::writes("timezone.set_zone", |host, args| {
        set_zone(host, &args.word("timezone", ZONE_SIGNS)?).map(|()| json!(true).into())
    }),
    Function::reads("timezone.zone_compare", |host, args| {
        Ok(json!(has_zone(host, &args.word("timezone", ZONE_SIGNS)?)?).into())
    }),
];

/// The time in the host's zone.
pub(crate) fn now(host: &Host) -> Result<Zoned, FunctionError> {
    let zone =
        host.read(LOCALTIME)?.map_or(Ok(TimeZone::UTC), |rules| TimeZone::tzif("local", &rules));
    let now = Timestamp::from_microsecond(host.context.clock.wall_unix_micros().cast_signed());
    zone.and_then(|zone| Ok(now?.to_zoned(zone))).map_err(cannot("read", LOCALTIME))
}

/// A time as strftime(3) writes it.
pub(crate) fn formatted(time: &Zoned, format: &str) -> Outcomes {
    Ok(json!(
        jiff::fmt::strtime::format(format, time).map_err(cannot("write the time as", format))?
    )
    .into())
}

fn system(host: &Host, args: &Args) -> Looked {
    let name = args.word("name", ZONE_SIGNS)?;
    let utc = args.flag("utc", true)?;
    let sets_zone = !has_zone(host, &name)?;
    let sets_clock = utc && is_clock_local(host)?;
    let mut changes = Map::new();
    let mut foretold = Vec::new();
    let mut done = Vec::new();
    if sets_zone {
        changes.insert("timezone".into(), json!(name));
        foretold.push(format!("Timezone {name} needs to be set"));
        done.push(format!("Set timezone {name}"));
    }
    if sets_clock {
        changes.insert("utc".into(), json!(true));
        foretold.push("UTC needs to be set to True".into());
        done.push("Set UTC to True".into());
    }
    if changes.is_empty() {
        return Found::as_wanted(format!("Timezone {name} already set"));
    }

    Found::differs(StateResult::new(foretold.join(", "), changes.clone()), move |host| {
        sets_zone.then(|| set_zone(host, &name)).transpose()?;
        sets_clock.then(|| set_clock_local(host, false)).transpose()?;
        Ok(StateResult::new(done.join(", "), changes))
    })
}

fn rules(zone: &str) -> PathBuf {
    format!("/usr/share/zoneinfo/{zone}").into()
}

fn zone(host: &Host) -> Result<String, FunctionError> {
    let linked = host
        .link(LOCALTIME)
        .and_then(|target| Some(target.to_str()?.split_once("zoneinfo/")?.1.to_owned()));
    Ok(linked.or(host.read_text("/etc/timezone")?).map_or("UTC".into(), |zone| zone.trim().into()))
}

/// By its name, so `UTC` is not `Etc/UTC`; by its rules alone where the host has a copy and no
/// link.
fn has_zone(host: &Host, name: &str) -> Result<bool, FunctionError> {
    let is_named = host.link(LOCALTIME).is_none() || zone(host)? == name;
    Ok(is_named && host.is_file(rules(name)) && host.read(rules(name))? == host.read(LOCALTIME)?)
}

fn set_zone(host: &HostMut, zone: &str) -> Result<(), FunctionError> {
    if !host.read(rules(zone))?.is_some_and(|rules| rules.starts_with(b"TZif")) {
        return Err(FunctionError::Failed(format!(
            "There is no time zone {zone}: see /usr/share/zoneinfo, or install tzdata"
        )));
    }
    if host.is_file("/etc/timezone") {
        host.write("/etc/timezone", format!("{zone}\n"), 0o644)?;
    }
    host.symlink(Path::new(LOCALTIME), &rules(zone))
}

fn is_clock_local(host: &Host) -> Result<bool, FunctionError> {
    Ok(host.read_config(ADJTIME)?.lines().nth(2) == Some("LOCAL"))
}

fn set_clock_local(host: &HostMut, local: bool) -> Result<(), FunctionError> {
    if host.has_systemd() {
        return host
            .run(&host.tool("timedatectl set-local-rtc").arg(local.to_string()))?
            .checked()
            .map(drop);
    }

    let old = host.read_config(ADJTIME)?;
    let mut old = old.lines();
    let lines = [
        old.next().unwrap_or("0.0 0 0"),
        old.next().unwrap_or("0"),
        if local { "LOCAL" } else { "UTC" },
    ];
    host.write(ADJTIME, file_of(lines), 0o644)
}

fn set_hwclock(host: &HostMut, args: &Args) -> Outcomes {
    match args.required_text("clock")?.as_str() {
        clock @ ("UTC" | "localtime") => {
            set_clock_local(host, clock == "localtime").map(|()| json!(true).into())
        }
        other => {
            Err(ArgumentError(format!("clock has to be UTC or localtime, not {other}")).into())
        }
    }
}
