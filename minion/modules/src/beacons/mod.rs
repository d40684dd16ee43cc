//! The built-in beacons, and the parser of every beacon's configuration.
//!
//! A beacon checks one aspect of the host at an interval, and reports events. [`parse`] turns its
//! configuration into a [`BeaconConfig`], which creates a [`Monitor`]. The monitor performs the
//! checks and remembers what the previous one saw. The agent decides when to check, and sends the
//! events (`saltern_minion::beacons`).
//!
//! **Invariants.** Parsing does not access the host. A built-in beacon refuses every option that it
//! does not obey. A problem with one item of a beacon, such as an unreadable certificate, is
//! reported as an error and does not hide the events of its other items.

mod cert_info;
mod inotify;
mod levels;
mod log;
mod network_settings;
mod options;
mod pkg;
mod services;
mod statistic;
mod status;

pub use statistic::{NoSamples, StatisticsReading, StatisticsSource};

use crate::argument_names::is_safeguard_option;
use crate::{Args, FunctionError, HostMut};
use options::Options;
use saltern_wire::event::check_tag;
use saltern_wire::{Map, Value, catalog};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The time between two checks of a beacon that has no `interval`, as in Salt.
pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

/// The time between two checks of a beacon `pkg` that has no `interval`. A check runs the package
/// manager, which would take a quarter of a core at Salt's default.
const PKG_INTERVAL_DEFAULT: Duration = Duration::from_secs(60);

/// The time between two checks of a beacon `statistic` that has no `interval`. No two samples are
/// closer, so the beacon sees each of them.
const STATISTIC_INTERVAL_DEFAULT: Duration = Duration::from_secs(4);

/// The shortest time between two checks of a beacon. A minion may send ten events a second.
pub const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest time between two checks of a beacon, which is a year.
const INTERVAL_MAX: Duration = Duration::from_secs(366 * 86_400);

/// The maximum length of a beacon's name, in bytes. The name is part of its events' tags.
const NAME_BYTES_MAX: usize = 100;

/// The option that limits a beacon to reporting changes.
const ON_CHANGE_ONLY: &str = "onchangeonly";

/// The options that all beacons have, and that their modules do not get.
const COMMON_OPTIONS: [&str; 5] =
    ["beacon_module", "disable_during_state_run", "enabled", "interval", "run_once"];

/// The built-in beacons, sorted by name.
const BUILT_IN: [(&str, ParseFn); 13] = [
    ("cert_info", cert_info::parse),
    ("diskusage", levels::parse_diskusage),
    ("inotify", inotify::parse),
    ("load", levels::parse_load),
    ("log", log::parse),
    ("memusage", levels::parse_memusage),
    ("network_settings", network_settings::parse),
    ("pkg", pkg::parse),
    ("ps", services::parse_ps),
    ("service", services::parse_service),
    ("statistic", statistic::parse),
    ("status", status::parse),
    ("swapusage", levels::parse_swapusage),
];

/// A function that takes the options of one built-in beacon, and creates its monitor.
type ParseFn = fn(&mut Options) -> ParseResult;

/// The monitor of a built-in beacon, or the problem with its options. `None` means that the options
/// ask for a feature that only Salt's own version of the beacon has.
type ParseResult = Result<Option<Box<dyn Monitor>>, String>;

/// The valid configuration of one beacon.
#[derive(Debug, Clone, PartialEq)]
pub struct BeaconConfig {
    /// The kind of beacon, such as `inotify`. It is the option `beacon_module`, or else the name.
    pub module: String,
    /// Whether the beacon runs.
    pub enabled: bool,
    /// The time between the end of one check and the start of the next.
    pub interval: Duration,
    /// Whether the beacon stops after its first successful check.
    pub run_once: bool,
    /// Whether the beacon pauses while a state run is in progress.
    pub disable_during_state_run: bool,
    /// The options of the beacon's module, as Salt's list of mappings. The options of the fields
    /// above are left out.
    pub options: Vec<Value>,
    is_built_in: bool,
}

/// The running instance of a built-in beacon.
pub trait Monitor {
    /// Checks the host once, and adds the events to `report`. May block.
    ///
    /// Fails if the check cannot continue. The events that are already in `report` remain valid.
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError>;

    /// Tells the monitor not to report what state runs do. `run_lock` is the real path of the
    /// existing file that a state run writes to and locks. Only a monitor that records changes
    /// between its checks needs this.
    fn ignore_state_runs(&mut self, run_lock: &Path) {
        let _ = run_lock;
    }

    /// Gives the monitor access to the rows that the minion samples. Only a monitor that judges the
    /// host's statistics needs this.
    fn read_statistics_from(&mut self, source: Arc<dyn StatisticsSource>) {
        let _ = source;
    }
}

/// The result of one check of a beacon.
#[derive(Debug, Default, PartialEq)]
pub struct Report {
    /// The data of each event, as a mapping. Its key `tag`, if any, is the end of the event's tag.
    pub events: Vec<Value>,
    /// The first error of the check, if any.
    pub error: Option<String>,
    /// Whether the check left input unread, so that the next one should follow soon.
    pub has_more: bool,
}

/// A monitor that passes on an event only if the previous check did not have the same one.
/// Measured values, such as a percentage, do not count as a difference.
struct ChangesOnly {
    monitor: Box<dyn Monitor>,
    previous: BTreeSet<String>,
}

impl BeaconConfig {
    /// Returns whether the minion runs this beacon itself. Otherwise it needs the Salt bridge.
    pub fn is_built_in(&self) -> bool {
        self.is_built_in
    }

    /// Returns whether the beacon's module is built in, but only Salt's version has its options.
    pub fn has_options_of_salt(&self) -> bool {
        !self.is_built_in() && available().contains(&self.module.as_str())
    }

    /// Returns the message for a beacon `name` that is neither built in nor in the tree, on a
    /// minion without stock Salt.
    pub fn needs_bridge(&self, name: &str) -> String {
        let module = &self.module;
        if self.has_options_of_salt() {
            return format!(
                "the beacon {name:?} has options that only Salt's own beacon {module} supports; \
                 remove them, or set `salt_bridge: true`"
            );
        }
        format!(
            "the beacon {name:?} is not built in; set `salt_bridge: true` if Salt has the module \
             {module}, or put it into the state tree's _beacons, or set beacon_module to one of {}",
            available().join(", ")
        )
    }

    /// Creates a monitor that has not checked the host yet. Returns `None` if the beacon is not
    /// built in.
    pub fn monitor(&self) -> Option<Box<dyn Monitor>> {
        create_monitor(&self.module, &self.options).ok()?
    }
}

impl Report {
    /// Returns the value of `result`, or records its error and returns `None`.
    pub fn attempt<T>(&mut self, result: Result<T, FunctionError>) -> Option<T> {
        result.map_err(|error| self.fail(error.to_string())).ok()
    }

    /// Records `error`, unless the check already has one.
    pub fn fail(&mut self, error: impl Into<String>) {
        self.error.get_or_insert(error.into());
    }
}

impl Monitor for ChangesOnly {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        self.monitor.check(host, report)?;

        let mut current = BTreeSet::new();
        report.events.retain(|event| {
            let fields = event.as_object().into_iter().flatten();
            let stable = fields.filter(|(_, value)| !value.is_f64());
            let identity: String = stable.map(|(key, value)| format!("{key}={value},")).collect();
            current.insert(identity.clone()) && !self.previous.contains(&identity)
        });
        self.previous = current;
        Ok(())
    }
}

/// Returns the sorted names of the built-in beacons.
pub fn available() -> Vec<&'static str> {
    BUILT_IN.iter().map(|(name, _)| *name).collect()
}

/// The error for a beacon whose name or configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid beacon {name:?}: {problem}")]
pub struct InvalidBeacon {
    /// The name of the beacon.
    pub name: String,
    /// The invalid option and the remedy, without the name of the beacon.
    pub problem: String,
}

/// Parses the configuration of the beacon `name`, which is Salt's list of mappings, such as
/// `[{"percent": "90%"}, {"interval": 60}]`.
///
/// The options of a beacon that is not built in are not checked, because only its Python module
/// knows them.
///
/// Fails with a message that names the beacon, the invalid option and the remedy.
pub fn parse(name: &str, config: &Value) -> Result<BeaconConfig, InvalidBeacon> {
    parse_entry(name, config).map_err(|problem| InvalidBeacon { name: name.into(), problem })
}

/// Parses the configuration of the beacon `name`, like [`parse`].
///
/// Fails with a message that does not name the beacon.
fn parse_entry(name: &str, config: &Value) -> Result<BeaconConfig, String> {
    // The minion's own events about its beacons have names that begin with an underscore.
    let is_reserved = name.starts_with('_') || name == "enabled";
    if is_reserved || name.len() > NAME_BYTES_MAX || check_tag(name).is_err() {
        return Err(format!(
            "the name must have 1 to {NAME_BYTES_MAX} bytes of visible text, and must neither \
             begin with an underscore nor be `enabled`"
        ));
    }
    let Some(items) = config.as_array().filter(|items| items.iter().all(Value::is_object)) else {
        return Err("the configuration must be a list of mappings; begin each option with a \
                    hyphen, as in `- interval: 60`"
            .into());
    };

    // Take the options that all beacons have.
    let mut common = Options::from_list(items);
    let module: Option<String> = common.take("beacon_module", "the name of a beacon")?;
    let module = module.unwrap_or_else(|| name.to_owned());
    let enabled = common.flag("enabled", true)?;
    let run_once = common.flag("run_once", false)?;
    let disable_during_state_run = common.flag("disable_during_state_run", false)?;
    let default_interval = match module.as_str() {
        "pkg" => PKG_INTERVAL_DEFAULT,
        "statistic" => STATISTIC_INTERVAL_DEFAULT,
        _ => INTERVAL_DEFAULT,
    };
    let interval = parse_interval(&mut common, default_interval)?;
    if run_once && module == "statistic" {
        return Err("run_once is true, but this beacon follows its series over time; remove the \
                    option"
            .into());
    }

    // A Python beacon gets the remaining options in the form in which they were written.
    let options: Vec<Value> = items
        .iter()
        .filter_map(|item| {
            let mut item = item.as_object()?.clone();
            item.retain(|key, _| common.contains(key));
            (!item.is_empty()).then(|| item.into())
        })
        .collect();

    Ok(BeaconConfig {
        is_built_in: create_monitor(&module, &options)?.is_some(),
        module,
        enabled,
        interval,
        run_once,
        disable_during_state_run,
        options,
    })
}

/// Removes the options that Salt's version of the beacon `name` would not read from its `config`,
/// and returns their names. An option such as a misspelt `enabled: False` is kept, so that the
/// beacon is refused instead of running.
pub fn drop_unread_options(name: &str, config: &mut Value) -> Vec<String> {
    let items = config.as_array().filter(|items| items.iter().all(Value::is_object));
    let mut given: Map =
        items.into_iter().flatten().filter_map(Value::as_object).flat_map(Map::clone).collect();
    let module = given.get("beacon_module").and_then(Value::as_str).unwrap_or(name).to_owned();

    // Salt has no such beacon, so nothing that was written for it needs to be tolerated.
    if module == "statistic" {
        return Vec::new();
    }

    let mut names = drop_unread_item_options(&module, &mut given);
    for (key, value) in unread_options(&module, given.clone()) {
        if !is_safeguard_option(&key, &value) {
            given.shift_remove(&key);
            names.push(key);
        }
    }
    if !names.is_empty() {
        *config = given.into_iter().map(|option| Value::Object(Map::from_iter([option]))).collect();
    }
    names
}

/// Returns those of the `given` options that the beacon `module` does not have. Returns none if the
/// beacon is not built in, or if another option is invalid.
pub(crate) fn unread_options(module: &str, mut given: Map) -> Map {
    let Some((_, parse_options)) = BUILT_IN.iter().find(|(name, _)| *name == module) else {
        return Map::new();
    };

    drop_unread_item_options(module, &mut given);
    given.retain(|key, _| !COMMON_OPTIONS.contains(&key.as_str()));
    let mut options = Options::from_list(&[given.into()]);
    match parse_options(&mut options) {
        Ok(Some(_)) => options.take_items(),
        Ok(None) | Err(_) => Map::new(),
    }
}

/// Removes the unknown options of the items, such as files or services, from the `given` options of
/// the beacon `module`. Returns their names.
pub(crate) fn drop_unread_item_options(module: &str, given: &mut Map) -> Vec<String> {
    let mut names = Vec::new();
    while let Err(error) = create_monitor(module, &[Value::Object(given.clone())])
        && let Some(name) =
            given.values_mut().find_map(|value| options::remove_unknown(value, &error))
    {
        names.push(name);
    }
    names
}

/// Takes the option `interval`. As in Salt, zero means `default`.
fn parse_interval(options: &mut Options, default: Duration) -> Result<Duration, String> {
    let interval = options.seconds("interval")?.filter(|interval| !interval.is_zero());
    let interval = interval.unwrap_or(default);
    if (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
        return Ok(interval);
    }
    Err(format!("interval is {}; use between 0.1 seconds and a year", interval.as_secs_f64()))
}

/// Creates the monitor of the built-in beacon `module` from its list of options.
fn create_monitor(module: &str, list: &[Value]) -> ParseResult {
    let Some((_, parse_options)) = BUILT_IN.iter().find(|(name, _)| *name == module) else {
        return Ok(None);
    };

    let mut options = Options::from_list(list);
    let Some(monitor) = parse_options(&mut options)? else { return Ok(None) };

    // Only the last value of a repeated option would count.
    let mut seen = BTreeMap::new();
    for (key, value) in list.iter().filter_map(Value::as_object).flatten() {
        if seen.insert(key, value).is_some_and(|earlier| earlier != value) {
            return Err(format!("{key} is set twice; merge its values, or define a second beacon"));
        }
    }

    // Beacons with a rule of their own for this option have already taken it.
    let is_on_change_only = options.flag(ON_CHANGE_ONLY, false)?;
    options.finish()?;
    if is_on_change_only {
        return Ok(Some(Box::new(ChangesOnly { monitor, previous: BTreeSet::new() })));
    }
    Ok(Some(monitor))
}

/// Runs the built-in execution function `function`, and returns its value.
fn call(
    host: &HostMut,
    function: &str,
    arguments: &[Value],
    keywords: &Map,
) -> Result<Value, FunctionError> {
    let Some(entry) = catalog::find(function) else {
        return Err(FunctionError::Failed(format!("'{function}' is not available.")));
    };
    let args = Args::bind(entry.parameters, arguments, keywords)?;
    Ok(crate::call_bound(entry, host, args)?.value)
}
