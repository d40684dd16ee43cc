//! Loads the minion's configuration keys, applies the defaults and checks the values.

use super::id::IdRules;
use super::keys::MinionKeys;
use super::publish_port::PublishPort;
use super::states;
use super::{Config, MineFunction, SESSION_PORT_DEFAULT};
use crate::grains;
use saltern_config_loader::{ConfigLoadError, Schema};
use saltern_states::definitions::{Kind, check_configured};
use saltern_wire::io::{Address, AddressError, TransportKind};
use saltern_wire::limits::PING_INTERVAL_MS_MAX;
use saltern_wire::limits::{STATISTICS_INTERVAL_MS_MAX, STATISTICS_INTERVAL_MS_MIN};
use saltern_wire::undo::check_period;
use saltern_wire::{Map, MinionId, Value};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum length of a region or zone name, in bytes. These are short names, not free text.
const LABEL_BYTES_MAX: usize = 256;

/// The command-line flags that concern the configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Flags {
    /// The file named by `-c`, which must exist. If `None`, the default file is read if it exists.
    pub config: Option<PathBuf>,
    /// The configuration keys that flags override.
    pub keys: MinionKeys,
}

/// The reason why the minion's configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A configuration file or an environment variable cannot be read.
    #[error(transparent)]
    Load(#[from] ConfigLoadError),

    /// An address in the key `master` is invalid.
    #[error("invalid master: {0}")]
    Address(#[from] AddressError),

    /// The value of a key is invalid.
    #[error("invalid {key}: {cause}")]
    Value {
        /// The name of the key.
        key: &'static str,
        /// The problem with the value.
        cause: String,
    },
}

/// Reads the configuration keys from files, `environment` and `flags`, and builds the
/// configuration.
///
/// `environment` holds all variables of the process, and `hostname` is the default for the id.
/// Fails if a file cannot be read, or if a key is unknown or invalid.
pub fn load(
    flags: Flags,
    environment: impl Iterator<Item = (String, String)>,
    hostname: &str,
) -> Result<Config, ConfigError> {
    let configured = saltern_config_loader::load(flags.config.as_deref(), environment)?;
    build_config(MinionKeys::merge(configured, flags.keys), hostname)
}

/// Validates the configuration `keys` and builds the configuration, with defaults for the keys that
/// are not set. `hostname` gives the default minion id.
///
/// Fails with the first invalid key.
pub(crate) fn build_config(keys: MinionKeys, hostname: &str) -> Result<Config, ConfigError> {
    let invalid =
        |key, cause: &dyn std::fmt::Display| ConfigError::Value { key, cause: cause.to_string() };

    let id_rules = IdRules::from_keys(&keys).map_err(|(key, cause)| invalid(key, &cause))?;
    let id = match &keys.id {
        Some(text) => {
            MinionId::new(id_rules.with_domain(text)).map_err(|error| invalid("id", &error))?
        }
        None => id_rules.derive(hostname).ok_or_else(|| {
            invalid(
                "id",
                &"it cannot be derived from the host name; set `id` in the minion's configuration",
            )
        })?,
    };

    let mut config = Config { id_is_hostname: keys.id.is_none(), id_rules, ..Config::new(id) };
    config.states = states::settings(&keys).map_err(|(key, cause)| invalid(key, &cause))?;
    config.startup = super::startup::StartupSettings::from_keys(&keys)
        .map_err(|(key, cause)| invalid(key, &cause))?;
    config.collectors =
        super::collectors::collector_config(&keys).map_err(|(key, cause)| invalid(key, &cause))?;

    // Parse the masters' addresses, dropping duplicates.
    for text in keys.master.iter().flat_map(|master| master.texts()) {
        let address = Address::parse(&text, Some(SESSION_PORT_DEFAULT))?;
        if address.port() == 0 {
            return Err(invalid(
                "master",
                &format!(
                    "{address} has port 0; use the master's port, which is {SESSION_PORT_DEFAULT} \
                     by default"
                ),
            ));
        }

        if !config.masters.contains(&address) {
            config.masters.push(address);
        }
    }

    config.states.is_masterless = config.states.local && config.masters.is_empty();

    if let Some(seconds) = keys.state_confirm_within_seconds {
        let key = "state_confirm_within_seconds";
        check_period(Duration::from_secs(seconds)).map_err(|error| invalid(key, &error))?;
        if config.states.is_masterless {
            return Err(invalid(key, &"only a master can confirm a run; remove this key"));
        }
    }

    if let Some(value) = &keys.publish_port {
        config.publish_port = PublishPort::parse(value, &config.masters)
            .map_err(|cause| invalid("publish_port", &cause))?;
    }
    if let Some(text) = &keys.ca_fingerprint {
        config.ca_fingerprint =
            Some(text.trim().parse().map_err(|error| invalid("ca_fingerprint", &error))?);
    }

    if let Some(dir) = keys.data_dir {
        if !Path::new(&dir).is_absolute() {
            return Err(invalid("data_dir", &format!("{dir:?} is not an absolute path")));
        }
        config.data_dir = dir.into();
    }

    if let Some(functions) = keys.mine_functions {
        config.mine_functions =
            parse_mine_functions(functions).map_err(|cause| invalid("mine_functions", &cause))?;
    }
    if let Some(minutes) = keys.mine_interval {
        config.mine_interval =
            (minutes > 0).then(|| Duration::from_secs(minutes.saturating_mul(60)));
    }

    if let Some(seconds) = keys.statistics_interval {
        let range = STATISTICS_INTERVAL_MS_MIN / 1000..=STATISTICS_INTERVAL_MS_MAX / 1000;
        if !range.contains(&seconds) {
            let (min, max) = range.into_inner();
            let cause = format!("{seconds} is out of range; use {min} to {max} seconds");
            return Err(invalid("statistics_interval", &cause));
        }
        config.statistics_interval = Some(Duration::from_secs(seconds));
    }
    if keys.statistics == Some(false) {
        config.statistics_interval = None;
    }

    config.package_inventory = keys.package_inventory.unwrap_or(config.package_inventory);
    config.package_refresh = keys.package_refresh.unwrap_or(config.package_refresh);

    config.schedule = keys.schedule.unwrap_or_default();
    config.beacons = keys.beacons.unwrap_or_default();
    for (kind, entries) in [(Kind::Schedule, &config.schedule), (Kind::Beacon, &config.beacons)] {
        check_configured(kind, entries, config.states.salt.bridge).map_err(|problem| {
            invalid(kind.key(), &format!("{:?}: {}", problem.name, problem.reason))
        })?;
    }

    // The built-in grains in `RESERVED_GRAINS` cannot be overridden.
    if let Some(grains) = keys.grains {
        if let Some(name) = grains::RESERVED_GRAINS.iter().find(|name| grains.contains_key(**name))
        {
            return Err(invalid(
                "grains",
                &format!("the grain {name:?} is reserved and cannot be set; choose another name"),
            ));
        }
        config.grains = grains;
    }

    // As in Salt, the grains `append_domain` and `master` repeat the configuration keys.
    if let Some(domain) = keys.append_domain {
        config.grains.entry("append_domain").or_insert(domain.into());
    }
    if let Some(master) = config.states.options.get("master") {
        config.grains.entry("master").or_insert_with(|| master.clone());
        config.states.salt.grains.clone_from(&config.grains);
    }

    for (key, label, field) in
        [("region", keys.region, &mut config.region), ("zone", keys.zone, &mut config.zone)]
    {
        match label {
            Some(label) if label.len() > LABEL_BYTES_MAX => {
                return Err(invalid(
                    key,
                    &format!(
                        "its length of {} bytes exceeds the limit of {LABEL_BYTES_MAX}",
                        label.len()
                    ),
                ));
            }
            Some(label) => *field = label.trim().to_owned(),
            None => {}
        }
    }

    if let Some(standby) = keys.standby {
        config.standby = standby;
    }

    let durations = [
        ("ping_interval_ms", keys.ping_interval_ms, &mut config.ping_interval),
        ("ping_timeout_ms", keys.ping_timeout_ms, &mut config.ping_timeout),
        (
            "keepalive_silence_ms_max",
            keys.keepalive_silence_ms_max,
            &mut config.keepalive_silence_max,
        ),
        ("dial_timeout_ms", keys.dial_timeout_ms, &mut config.dial_timeout),
        ("standby_delay_ms_max", keys.standby_delay_ms_max, &mut config.standby_delay_max),
    ];

    for (key, value, field) in durations {
        // For the other timers, more than an hour is always a mistake.
        let ms_max = if key == "ping_interval_ms" { PING_INTERVAL_MS_MAX } else { 3_600_000 };
        match value {
            // With only a few milliseconds, scheduling delays alone would make a master look dead.
            Some(ms) if !(10..=ms_max).contains(&ms) => {
                return Err(invalid(
                    key,
                    &format!("{ms} is out of range; use 10 to {ms_max} milliseconds"),
                ));
            }
            Some(ms) => *field = Duration::from_millis(ms),
            None => {}
        }
    }

    if let Some(name) = &keys.transport {
        let kind = TransportKind::ALL.into_iter().find(|kind| kind.name() == name);
        let unknown = format!("{name:?} is not a transport of Saltern; use zeromq or quic");
        config.transport = kind.ok_or_else(|| invalid("transport", &unknown))?;
    }
    if let Some(name) = &keys.tcp_congestion {
        config.tcp_congestion = name.parse().map_err(|error| invalid("tcp_congestion", &error))?;
    }
    if let Some(bytes) = keys.outbox_bytes_max {
        config.outbox_bytes_max = bytes;
    }
    if let Some(seconds) = keys.outbox_age_seconds_max {
        config.outbox_age_max = Duration::from_secs(seconds);
    }
    if let Some(seconds) = keys.journal_keep_seconds {
        config.journal_retention = Duration::from_secs(seconds);
    }
    if let Some(jobs) = keys.jobs_running_max {
        config.jobs_running_max = usize::try_from(jobs.clamp(1, 10_000)).unwrap_or(1);
    }
    if let Some(bytes) = keys.output_bytes_max {
        // Two streams of this size and their JSON escapes have to fit one return of 16 MiB.
        config.output_bytes_max =
            usize::try_from(bytes.clamp(1024, 7 * 1024 * 1024)).unwrap_or(1024);
    }
    if let Some(level) = keys.log_level {
        config.log_level = level;
    }
    if let Some(format) = keys.log_format {
        config.log_format = format;
    }

    Ok(config)
}

/// Parses the value of the key `mine_functions`, which may have any of Salt's forms:
/// - `{name: [args…]}`
/// - `{name: {kw: …}}`
/// - `{alias: [{mine_function: f}, args…, {kw: …}]}`
/// - `[name, …]`
pub(crate) fn parse_mine_functions(value: Value) -> Result<Vec<MineFunction>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(names) => {
            names.into_iter().map(|name| parse_mine_function(name, Value::Null)).collect()
        }
        Value::Object(map) => map
            .into_iter()
            .map(|(name, body)| parse_mine_function(Value::String(name), body))
            .collect(),
        other @ (Value::Bool(_) | Value::Number(_) | Value::String(_)) => Err(format!(
            "expected a list of functions or a mapping from functions to arguments, not {other}"
        )),
    }
}

/// Parses one entry of `mine_functions`. `name` is the entry's key, and `body` holds its arguments.
fn parse_mine_function(name: Value, body: Value) -> Result<MineFunction, String> {
    let Value::String(name) = name else {
        return Err(format!(
            "{name} is not the name of a function; use a name such as network.ip_addrs in \
             mine_functions"
        ));
    };

    let mut entry = MineFunction {
        function: name.clone(),
        name,
        arguments: Vec::new(),
        keywords: Map::new(),
        readers: None,
    };

    // The keyword `mine_function` names the function to call, which makes `name` an alias.
    let add_keywords = |entry: &mut MineFunction, map: Map| -> Result<(), String> {
        for (key, value) in map {
            match (key.as_str(), value) {
                ("mine_function", Value::String(function)) => entry.function = function,
                ("mine_function", other) => {
                    return Err(format!(
                        "{}: mine_function must be the name of a function, not {other}",
                        entry.name
                    ));
                }
                (_, value) => drop(entry.keywords.insert(key, value)),
            }
        }
        Ok(())
    };

    // Mappings hold keyword arguments. Every other value is a positional argument.
    match body {
        Value::Null => {}
        Value::Object(map) => add_keywords(&mut entry, map)?,
        Value::Array(items) => {
            for item in items {
                match item {
                    Value::Object(map) => add_keywords(&mut entry, map)?,
                    other @ (Value::Null
                    | Value::Bool(_)
                    | Value::Number(_)
                    | Value::String(_)
                    | Value::Array(_)) => {
                        entry.arguments.push(other);
                    }
                }
            }
        }
        other @ (Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
            entry.arguments.push(other)
        }
    }

    // Salt's keywords `allow_tgt` and `allow_tgt_type` select the minions that may read the value.
    entry.readers = MineFunction::take_readers(&mut entry.keywords)
        .map_err(|cause| format!("{}: {cause}", entry.name))?;
    Ok(entry)
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Loads a configuration from the text of a `minion.yaml` and the given environment variables.
    fn load_yaml(yaml: &str, environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("minion.yaml");
        std::fs::write(&path, yaml).expect("written");
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        load(
            Flags { config: Some(path), keys: MinionKeys::default() },
            environment,
            "Web 1.Example",
        )
    }

    #[test]
    fn the_default_id_comes_from_the_host_name() {
        assert_eq!(load_yaml("# nothing\n", &[]).expect("defaults").id.as_str(), "Web-1.Example");
    }

    #[test]
    fn statistics_are_sampled_every_minute_unless_configured_otherwise() {
        let seconds = |yaml: &str| {
            load_yaml(yaml, &[]).expect(yaml).statistics_interval.map(|interval| interval.as_secs())
        };
        assert_eq!(seconds("id: a\n"), Some(60));
        assert_eq!(seconds("statistics_interval: 10\n"), Some(10));
        assert_eq!(seconds("statistics: false\nstatistics_interval: 10\n"), None);
    }

    #[test]
    fn later_layers_win() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("minion.yaml");
        std::fs::write(
            &path,
            "id: a\nmaster: [m1, 'm2:7']\ngrains: {role: web, dc: x}\nlog_level: debug\n",
        )
        .expect("written");
        std::fs::create_dir(dir.path().join("minion.d")).expect("made");
        std::fs::write(dir.path().join("minion.d/10.yaml"), "id: b\ngrains: {dc: y}\n")
            .expect("written");

        let environment = [("SALTERN_MINION_LOG_LEVEL".to_owned(), "warn".to_owned())].into_iter();
        let keys = MinionKeys { id: Some("c".into()), ..MinionKeys::default() };
        let config = load(Flags { config: Some(path), keys }, environment, "h").expect("valid");

        assert_eq!(config.id.as_str(), "c");
        assert_eq!(config.log_level, "warn");
        assert_eq!(
            Value::Object(config.grains),
            json!({"role": "web", "dc": "y", "master": ["m1", "m2:7"]})
        );
        assert_eq!(
            config.masters.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["m1:4506", "m2:7"]
        );
    }

    #[test]
    fn the_schedules_of_several_files_are_merged_by_name() {
        let keys = |names: [&str; 2], days: u32| {
            let entry = |name: &str| (name.to_owned(), json!({"function": "a.b", "days": days}));
            MinionKeys { schedule: Some(Map::from_iter(names.map(entry))), ..MinionKeys::default() }
        };

        let merged = MinionKeys::merge(keys(["a", "b"], 1), keys(["b", "c"], 2));

        let config = build_config(merged, "host").expect("valid");
        let days: Vec<&Value> = config.schedule.values().map(|entry| &entry["days"]).collect();
        assert_eq!(json!(days), json!([1, 2, 2]));
    }

    #[test]
    fn errors_name_the_line_and_the_remedy() {
        for (yaml, expect) in [
            ("id: a\nmastr: b\n", ":2: unknown key `mastr`; did you mean `master`?"),
            ("grains: {id: app-7}\n", "the grain \"id\" is reserved and cannot be set"),
            ("master: 'a:b:c'\n", "invalid address"),
            ("master: 'a:99999'\n", "port"),
            ("master: 'a:99999'\n", "invalid master: "),
            ("id: web/1\n", "invalid minion id"),
            ("id: [\n", ":"),
            ("ca_fingerprint: abc\n", "64 hexadecimal digits"),
            ("data_dir: here\n", "absolute"),
            ("ping_interval_ms: 1\n", "out of range"),
            ("ping_interval_ms: 9\n", "9 is out of range; use 10 to 120000"),
            ("ping_interval_ms: 120001\n", "out of range; use 10 to 120000"),
            ("statistics_interval: 9\n", "9 is out of range; use 10 to 1800 seconds"),
            ("state_confirm_within_seconds: 9\n", "choose a period from"),
            ("state_confirm_within_seconds: 60\nfile_client: local\n", "only a master can confirm"),
            ("mine_interval: soon\n", ":1:"),
            ("schedule: {a: {hours: 1}}\n", "invalid schedule: \"a\": `function` is missing"),
            ("beacons: {status: [netdev: [all]]}\n", "invalid beacons: \"status\": the beacon"),
            ("salt_options: {beacons: {a: []}}\n", "is a key of its own; move it to the top level"),
        ] {
            let text = load_yaml(yaml, &[]).expect_err(yaml).to_string();
            assert!(text.contains(expect), "{yaml:?}: {text}");
            assert_eq!(text.lines().count(), 1, "{text}");
        }

        // Errors in environment variables name the variable.
        let text =
            load_yaml("", &[("SALTERN_MINION_MASTR", "x")]).expect_err("unknown").to_string();
        assert!(text.contains("SALTERN_MINION_MASTR"), "{text}");

        for (name, value, expected_message) in [
            ("SALTERN_MINION_MINE_INTERVAL", "soon", "\"soon\": expected a non-negative integer"),
            ("SALTERN_MINION_STANDBY", "perhaps", "\"perhaps\": expected true or false"),
            ("SALTERN_MINION_GRAINS", "{}", "this key can only be set in a configuration file"),
        ] {
            let text = load_yaml("", &[(name, value)]).expect_err(name).to_string();
            assert!(text.contains(expected_message) && text.contains(name), "{text}");
        }

        // An oversized file is rejected.
        let text = load_yaml(&"# \n".repeat(1 << 20), &[]).expect_err("too long").to_string();
        assert!(text.contains(" exceeds the limit of "), "{text}");
    }

    #[test]
    fn publish_port_is_one_port_or_one_for_each_address() {
        let fanout_address = |yaml: &str, environment: &[(&str, &str)], session: &str| {
            let config =
                load_yaml(&format!("master: [gw, 'gw:14506']\n{yaml}"), environment).expect(yaml);
            config
                .publish_port
                .fanout_address(&session.parse().expect("an address"), 4505)
                .to_string()
        };

        // Each case gives the configuration, the environment and the address of the session.
        assert_eq!(fanout_address("", &[], "gw:14506"), "gw:4505");
        assert_eq!(fanout_address("publish_port: 5505", &[], "gw:14506"), "gw:5505");
        assert_eq!(
            fanout_address("", &[("SALTERN_MINION_PUBLISH_PORT", "5505")], "gw:4506"),
            "gw:5505"
        );
        assert_eq!(
            fanout_address("publish_port: {gw: 5505, 'gw:14506': 14505}", &[], "gw:4506"),
            "gw:5505"
        );
        assert_eq!(fanout_address("publish_port:\n  gw:14506: 14505", &[], "gw:14506"), "gw:14505");
        assert_eq!(fanout_address("publish_port: {'gw:14506': 14505}", &[], "m2:4506"), "m2:4505");

        // Invalid values are rejected with a reason.
        for (yaml, expected) in [
            ("publish_port: 0", "publish_port: 0 is not a port"),
            ("publish_port: 70000", "70000 is not a port"),
            ("publish_port: [1, 2]", "is not a port"),
            ("publish_port: {gw: soon}", "\"soon\" is not a port"),
            ("publish_port: {'gw:7': 4505}", "gw:7 is not listed in `master`"),
        ] {
            let text = load_yaml(&format!("master: gw\n{yaml}"), &[]).expect_err(yaml).to_string();
            assert!(text.contains(expected), "{yaml}: {text}");
        }
    }

    #[test]
    fn unsupported_salt_keys_are_all_reported_with_advice() {
        let text = load_yaml("master: a\nmaster_type: failover\npki_dir: /x\nretry_dns: 0\n", &[])
            .expect_err("Salt's")
            .to_string();
        let expect =
            [":2: `master_type`", "fail over", ":3: `pki_dir`", "`data_dir`", ":4: `retry_dns`"];
        assert!(
            text.lines().count() == 3 && expect.iter().all(|part| text.contains(part)),
            "{text}"
        );
    }

    #[test]
    fn values_that_look_like_numbers_keep_their_spelling() {
        let yaml = "master: 'a, b,'\n\
                    grains: {python: 3.10, rack: 007, commit: 8e12345, cores: 4}\n\
                    mine_functions: {test.echo: [1.10]}\n";
        let config = load_yaml(yaml, &[("SALTERN_MINION_MASTER", "")]).expect("valid");
        assert_eq!(
            Value::Object(config.grains),
            json!({"python": "3.10", "rack": "007", "commit": "8e12345", "cores": 4, "master": ["a", "b"]})
        );
        assert_eq!(
            (&config.mine_functions[0].arguments[0], config.masters.len()),
            (&json!("1.10"), 2)
        );
    }

    #[test]
    fn an_integer_beyond_64_bits_keeps_its_digits() {
        let yaml = "master: a\n\
                    grains: {serial: 98765432109876543210}\n\
                    mine_functions: {test.echo: [98765432109876543210]}\n";
        let config = load_yaml(yaml, &[]).expect("valid");
        assert_eq!(config.grains["serial"], "98765432109876543210");
        assert_eq!(config.mine_functions[0].arguments[0], "98765432109876543210");
    }

    #[test]
    fn numbers_and_booleans_may_be_quoted() {
        let yaml = "mine_interval: '5'\nminion_id_caching: \"false\"\n";
        let keys = MinionKeys::parse_yaml(yaml).expect("valid");
        assert_eq!((keys.mine_interval, keys.minion_id_caching), (Some(5), Some(false)));
    }

    #[test]
    fn mine_functions_take_salts_forms() {
        let yaml = "mine_functions:\n  test.ping: []\n  network.ip_addrs:\n    interface: \
                    eth0\n  addr:\n    - mine_function: network.ip_addrs\n    - eth1\n    - cidr: \
                    10.0.0.0/8\n";
        let functions = load_yaml(yaml, &[]).expect("valid").mine_functions;
        assert_eq!(functions.len(), 3);
        assert_eq!((functions[0].name.as_str(), functions[0].arguments.len()), ("test.ping", 0));
        assert_eq!(functions[1].keywords.get("interface"), Some(&json!("eth0")));
        assert_eq!(
            (functions[2].name.as_str(), functions[2].function.as_str()),
            ("addr", "network.ip_addrs")
        );
        assert_eq!(functions[2].arguments, [json!("eth1")]);
        assert_eq!(functions[2].keywords.get("cidr"), Some(&json!("10.0.0.0/8")));
        assert!(
            functions.iter().all(|function| function.readers.is_none()),
            "every minion may read them"
        );
    }

    #[test]
    fn allow_tgt_restricts_the_readers_of_a_mine_function() {
        let yaml = |kind: &str| {
            format!(
                "mine_functions:\n  addr:\n    - mine_function: network.ip_addrs\n    - allow_tgt: \
                 'G@role:web'\n    - allow_tgt_type: {kind}\n"
            )
        };

        let function = load_yaml(&yaml("compound"), &[]).expect("valid").mine_functions.remove(0);
        assert_eq!(function.readers.map(|readers| readers.to_string()), Some("G@role:web".into()));
        assert!(
            function.keywords.is_empty(),
            "allow_tgt must not be passed to the function: {:?}",
            function.keywords
        );

        let text = load_yaml(&yaml("planet"), &[]).expect_err("no such kind").to_string();
        assert!(
            text.contains("addr: invalid allow_tgt_type: the target type \"planet\""),
            "{text}"
        );
    }
}
