//! The grains about the kernel, the init system, the locale and the minion's own process.

use super::distribution::version_parts;
use super::facts::insert;
use super::probe::{Probe, exists, read, read_or_empty, which};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use saltern_wire::stock::SALT_VERSION;
use saltern_wire::{Map, Value};
use serde_json::json;

/// Adds the grains about the system. `systemctl` is the output of `systemctl --version`.
pub(super) fn add(facts: &mut Map, systemctl: &str) {
    if let Some(id) = read("/etc/machine-id").or_else(|| read("/var/lib/dbus/machine-id")) {
        insert(facts, "machine_id", id);
    }
    if let Some(line) = read("/proc/cmdline") {
        insert(facts, "kernelparams", kernel_parameters(&line));
    }

    insert(facts, "init", init_system());
    if let Some((title, rest)) = systemctl.split_once('\n').filter(|_| which("localectl").is_some())
    {
        let version = title.split(' ').nth(1);
        insert(facts, "systemd", json!({"version": version, "features": rest.lines().next()}));
    }

    if which("selinuxenabled").is_some() {
        let mode = match read("/sys/fs/selinux/enforce").as_deref() {
            Some("1") => "Enforcing",
            Some(_) => "Permissive",
            None => "Disabled",
        };
        insert(facts, "selinux", json!({"enabled": mode != "Disabled", "enforced": mode}));
    }

    insert(facts, "transactional", which("transactional-update").is_some());
    insert(facts, "ps", crate::status::PS_COMMAND);
    insert(facts, "locale_info", locale_info());
    add_process(facts);
    add_versions(facts);
}

/// Returns the kernel's command line as a list of pairs. A parameter has a value only if it has
/// exactly one `=`.
fn kernel_parameters(line: &str) -> Value {
    let pair = |word: &String| match word.split('=').collect::<Vec<_>>()[..] {
        [name, value] => json!([name, value]),
        _ => json!([word.split('=').next(), null]),
    };
    shlex::split(line).unwrap_or_default().iter().map(pair).collect()
}

/// Returns the grain `init`, which is `unknown` unless process 1 is a known init system.
fn init_system() -> &'static str {
    if exists("/run/systemd/system") {
        return "systemd";
    }

    let line = read_or_empty("/proc/1/cmdline").replace('\0', " ");
    let words: Vec<&str> = line.split_whitespace().collect();

    // Several systems install a program called `init`, which can be told apart by its content.
    let program = words.first().and_then(|name| which(name));
    if let Some(program) = program.filter(|path| path.to_string_lossy().ends_with("bin/init")) {
        let content = read_or_empty(program).to_lowercase();
        let found = ["upstart", "sysvinit", "systemd"].into_iter().find(|n| content.contains(n));
        return found.unwrap_or("unknown");
    }

    let is_running =
        |name: &&str| which(name).is_some_and(|path| words.contains(&&*path.to_string_lossy()));
    let is_runit = words == ["runit"] || words.contains(&"/sbin/my_init");
    let supervisor = ["supervisord", "dumb-init", "tini"].into_iter().find(is_running);
    supervisor.unwrap_or(if is_runit { "runit" } else { "unknown" })
}

/// Returns the grain `locale_info`, with the names that Python has for the locale.
fn locale_info() -> Value {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(variable).unwrap_or_default();
    let (language, encoding) = locale.split_once('.').unwrap_or((&locale, ""));

    // Python replaces the C locale by C.UTF-8 unless `LC_ALL` is set, and calls that one en_US.
    let is_c = matches!(language, "" | "C" | "POSIX");
    let is_unnamed = is_c && encoding.is_empty() && variable("LC_ALL").is_some();
    let encoding = match encoding {
        "" if !is_c => "ISO8859-1",
        "" | "utf8" | "UTF8" | "utf-8" => "UTF-8",
        other => other,
    };
    let language = if is_c { "en_US" } else { language };

    json!({
        "defaultlanguage": (!is_unnamed).then_some(language),
        "defaultencoding": (!is_unnamed).then_some(encoding),
        "detectedencoding": encoding.to_lowercase(),
        "timezone": time_zone_abbreviation(),
    })
}

/// Returns the host's time zone, or UTC if it cannot be read.
pub fn local_time_zone() -> TimeZone {
    // `TimeZone::system` lists the whole time zone database, so it is only used with `TZ`.
    if std::env::var_os("TZ").is_some() {
        TimeZone::system()
    } else {
        let bytes = std::fs::read("/etc/localtime").unwrap_or_default();
        TimeZone::tzif("local", &bytes).unwrap_or(TimeZone::UTC)
    }
}

/// Returns the current abbreviation of the host's time zone, such as `CEST`.
fn time_zone_abbreviation() -> String {
    let zone = local_time_zone();

    // Like every other fact, the time comes from the kernel: it is the boot time plus the uptime.
    let statistics = read_or_empty("/proc/stat");
    let booted = statistics.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok());
    let now = booted.unwrap_or(0_i64) + rustix::system::sysinfo().uptime;
    zone.to_offset_info(Timestamp::from_second(now).unwrap_or_default()).abbreviation().into()
}

/// Adds the grains about the minion's process, its user and its environment.
fn add_process(facts: &mut Map) {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    insert(facts, "uid", uid);
    insert(facts, "gid", gid);
    insert(facts, "username", account_name("passwd", uid));
    insert(facts, "groupname", account_name("group", gid));
    insert(facts, "pid", std::process::id());

    let path = std::env::var("PATH").unwrap_or_default();
    insert(facts, "path", path.trim());
    insert(facts, "systempath", path.trim().split(':').collect::<Value>());
    insert(facts, "shell", crate::cmd::default_shell());
    insert(facts, "cwd", std::env::current_dir().unwrap_or_default().to_string_lossy());
}

/// Returns the name of the account `id` in `database`, which is `passwd` or `group`. Returns the id
/// itself if there is no such account.
fn account_name(database: &str, id: u32) -> String {
    let id = id.to_string();
    let find = |rows: String| {
        let row = rows.lines().find(|row| row.split(':').nth(2) == Some(&id))?;
        row.split(':').next().map(str::to_owned)
    };

    let local = find(read_or_empty(format!("/etc/{database}")));
    local.or_else(|| find(Probe::start("getent", &[database, &id]).output())).unwrap_or(id)
}

/// Adds the grains that describe Salt's installation, as far as they have a meaning here.
fn add_versions(facts: &mut Map) {
    insert(facts, "saltversion", SALT_VERSION);
    insert(facts, "saltversioninfo", version_parts(SALT_VERSION));
    insert(facts, "package", Value::Null);

    // This is Salt's default. The configuration overrides it if it names masters.
    insert(facts, "master", "salt");
}
