//! Facts about the modules of stock Salt: which of their functions the bridge can run, and what
//! their files are called.

/// Globs for the Salt functions that need Salt's own daemons. Each has one `*`, at its end. If
/// Python code calls such a function, the bridge forwards the call to Saltern.
pub const DAEMON_FUNCTIONS: [&str; 7] =
    ["mine.*", "publish.*", "event.*", "cp.push*", "schedule.*", "beacons.*", "saltutil.*"];

/// The files of Salt's execution modules that are not named after their module, each with that
/// module. Only the modules that are built in are listed.
pub const EXECUTION_FILES: &[(&str, &str)] = &[
    ("aptpkg", "pkg"),
    ("cmdmod", "cmd"),
    ("debconfmod", "debconf"),
    ("groupadd", "group"),
    ("ini_manage", "ini"),
    ("linux_lvm", "lvm"),
    ("linux_shadow", "shadow"),
    ("linux_sysctl", "sysctl"),
    ("localemod", "locale"),
    ("logmod", "log"),
    ("mod_random", "random"),
    ("pacmanpkg", "pkg"),
    ("sysmod", "sys"),
    ("systemd_service", "service"),
    ("useradd", "user"),
    ("virtualenv_mod", "virtualenv"),
    ("yumpkg", "pkg"),
    ("zypperpkg", "pkg"),
];

/// The same as [`EXECUTION_FILES`], for Salt's state modules.
pub const STATE_FILES: &[(&str, &str)] = &[
    ("debconfmod", "debconf"),
    ("ini_manage", "ini"),
    ("pip_state", "pip"),
    ("virtualenv_mod", "virtualenv"),
];

/// The names of the beacon modules that are built in.
pub const BUILT_IN_BEACONS: &[&str] = &[
    "cert_info",
    "diskusage",
    "inotify",
    "load",
    "log",
    "memusage",
    "network_settings",
    "pkg",
    "ps",
    "service",
    "statistic",
    "status",
    "swapusage",
];

/// Returns whether an execution function needs Salt's own master or minion daemon, in which case
/// the bridge cannot run it.
pub fn needs_daemons(function: &str) -> bool {
    !function.starts_with("saltutil.refresh_")
        && DAEMON_FUNCTIONS.iter().any(|glob| function.starts_with(glob.trim_end_matches('*')))
}

/// Returns whether the bridge can run `function` as a job.
///
/// Salt's `state.*` would run states outside the minion's run lock, beside another run.
/// `__filter__.*` stands for Jinja filters, which are not functions.
pub fn is_bridgeable(function: &str) -> bool {
    !needs_daemons(function)
        && function
            .split_once('.')
            .is_some_and(|(module, _)| !matches!(module, "state" | "__filter__"))
}
