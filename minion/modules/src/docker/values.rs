//! Parsers that convert the values in Docker states to the form that Docker's API expects. Each
//! parser returns `None` for a malformed value.
//!
//! The parsers accept both Salt's notation and that of Docker's Python library. Salt's
//! `skip_translate` argument therefore has no effect.

use saltern_host::{python, validate};
use saltern_wire::function::split_command_line;
use serde_json::{Map, Value, json};

/// The notation of a Docker setting: a function that parses a value, and an example of a valid
/// value for error messages.
#[derive(Clone, Copy)]
pub(super) struct Notation(pub(super) fn(&Value) -> Option<Value>, pub(super) &'static str);

pub(super) const FLAG: Notation = Notation(flag, "True");
pub(super) const TEXT: Notation = Notation(|value| text(value).map(Into::into), "a string");
pub(super) const TEXTS: Notation =
    Notation(|value| parse_items(value, |item| Some(item.into())), "[one, two]");
pub(super) const NUMBER: Notation = Notation(|value| number(&text(value)?), "512");
pub(super) const BYTES: Notation =
    Notation(|value| validate::parse_size(&text(value)?).map(Into::into), "64m");
pub(super) const COMMAND: Notation = Notation(command, "sh -c 'echo hello'");
pub(super) const PAIRS: Notation =
    Notation(|value| pairs(value, '=', None).map(Into::into), "[name=value]");
pub(super) const LABELS: Notation =
    Notation(|value| pairs(value, '=', Some("")).map(Into::into), "[name, name=value]");
pub(super) const ENVIRONMENT: Notation = Notation(|value| joined_pairs(value, '='), "[NAME=value]");
pub(super) const COLON_PAIRS: Notation =
    Notation(|value| joined_pairs(value, ':'), "['name:value']");
pub(super) const TMPFS: Notation =
    Notation(|value| pairs(value, ':', Some("")).map(Into::into), "{/run: size=1m}");
pub(super) const BINDS: Notation = Notation(binds, "['/srv/data:/data:ro']");
pub(super) const VOLUMES: Notation = Notation(volumes, "[/data]");
pub(super) const PORTS: Notation = Notation(ports, "[80, 5000-5009/udp]");
pub(super) const PORT_BINDINGS: Notation =
    Notation(port_bindings, "['8080:80', '127.0.0.1:53:53/udp']");
pub(super) const RESTART: Notation = Notation(restart_policy, "always, or on-failure:5");
pub(super) const ULIMITS: Notation =
    Notation(|value| parse_items(value, ulimit), "['nofile=1024:2048']");
pub(super) const DEVICES: Notation =
    Notation(|value| parse_items(value, device), "['/dev/sda:/dev/xvda:rw']");
pub(super) const RATES: Notation =
    Notation(|value| parse_items(value, |item| per_device(item, "Rate")), "['/dev/sda:1mb']");
pub(super) const WEIGHTS: Notation =
    Notation(|value| parse_items(value, |item| per_device(item, "Weight")), "['/dev/sda:100']");
pub(super) const RECORD: Notation = Notation(record, "a mapping");
pub(super) const RECORDS: Notation =
    Notation(|value| value.as_array()?.iter().map(record).collect(), "a list of mappings");
pub(super) const HEALTHCHECK: Notation =
    Notation(healthcheck, "{test: 'true', interval: 5000000000}");

/// Parses a boolean by the rules for state arguments, so that the string `False` does not count as
/// true and make a container privileged.
fn flag(value: &Value) -> Option<Value> {
    saltern_host::Args::default()
        .with("flag", value.clone())
        .flag("flag", false)
        .ok()
        .map(Into::into)
}

/// Returns a scalar as a string, or `None` for a list or a map.
fn text(value: &Value) -> Option<String> {
    (!value.is_array() && !value.is_object()).then(|| python::text(value))
}

fn number(text: &str) -> Option<Value> {
    text.trim().parse::<i64>().ok().map(Into::into)
}

/// Returns the items of a list or of a comma-separated string. `null` has no items, and any other
/// value is a single item.
pub(super) fn items(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.clone(),
        Value::String(text) => text.split_terminator(',').map(|item| item.trim().into()).collect(),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => vec![value.clone()],
    }
}

/// Parses each scalar item of a list with `read`. An item that is a map only has its keys converted
/// to Docker's style, such as `StartPeriod`.
fn parse_items(value: &Value, read: fn(&str) -> Option<Value>) -> Option<Value> {
    items(value)
        .iter()
        .map(|item| text(item).map_or_else(|| record(item), |text| read(&text)))
        .collect()
}

/// Merges a map or a list of maps into one object, and converts the keys to Docker's style, such as
/// `start_period` to `StartPeriod`.
fn record(value: &Value) -> Option<Value> {
    let capitalised = |word: &str| {
        word.chars()
            .take(1)
            .flat_map(char::to_uppercase)
            .chain(word.chars().skip(1))
            .collect::<String>()
    };

    let maps: Vec<Map<_, _>> =
        items(value).iter().map(|item| item.as_object().cloned()).collect::<Option<_>>()?;
    Some(
        maps.into_iter()
            .flatten()
            .map(|(key, value)| (key.split('_').map(capitalised).collect::<String>(), value))
            .collect(),
    )
}

/// Parses maps and strings such as `name=value` into one map of strings. A string without
/// `separator` gets the value `default`, and is malformed if there is no default.
fn pairs(value: &Value, separator: char, default: Option<&str>) -> Option<Map<String, Value>> {
    let mut pairs = Map::new();
    for item in items(value) {
        if let Some(map) = item.as_object() {
            pairs
                .extend(map.iter().map(|(name, value)| (name.clone(), python::text(value).into())));
        } else {
            let item = text(&item)?;
            let (name, value) =
                item.split_once(separator).or(default.map(|default| (item.as_str(), default)))?;
            pairs.insert(name.into(), value.into());
        }
    }
    Some(pairs)
}

/// Parses name-value pairs and returns them as a list of strings, each joined with `separator`.
fn joined_pairs(value: &Value, separator: char) -> Option<Value> {
    Some(
        pairs(value, separator, None)?
            .iter()
            .map(|(name, value)| format!("{name}{separator}{}", python::text(value)))
            .collect(),
    )
}

/// Parses a command, which is a list of arguments or a string that is split into words as in
/// Salt.
fn command(value: &Value) -> Option<Value> {
    value
        .as_array()
        .map_or_else(|| split_command_line(&text(value)?), |words| words.iter().map(text).collect())
        .map(Into::into)
}

/// Parses bind mounts into a list of `source:target:mode` strings. The input is such a list, or a
/// map from each source to its target or to a map with `bind` and `mode` or `ro`.
fn binds(value: &Value) -> Option<Value> {
    let Some(map) = value.as_object() else { return items(value).iter().map(text).collect() };
    let bind = |(source, target): (&String, &Value)| {
        let mode =
            target["mode"].as_str().unwrap_or(if target["ro"] == true { "ro" } else { "rw" });
        Some(format!("{source}:{}:{mode}", target.as_str().or(target["bind"].as_str())?))
    };
    map.iter().map(bind).collect()
}

/// Parses a list of absolute paths into Docker's `{path: {}}` form.
fn volumes(value: &Value) -> Option<Value> {
    items(value)
        .iter()
        .map(|path| Some((text(path).filter(|path| path.starts_with('/'))?, json!({}))))
        .collect()
}

/// Expands a port or a range such as `5000-5009` into its port numbers.
fn port_range(ports: &str) -> Option<Vec<u16>> {
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((first.parse().ok()?..=last.parse().ok()?).collect())
        .filter(|ports: &Vec<u16>| !ports.is_empty())
}

/// Expands a port range with an optional protocol. For example, `5000-5001/udp` becomes `5000/udp`
/// and `5001/udp`. The default protocol is TCP.
fn container_ports(given: &str) -> Option<Vec<String>> {
    let (ports, protocol) = given.split_once('/').unwrap_or((given, "tcp"));
    Some(
        port_range(ports)?
            .iter()
            .map(|port| format!("{port}/{}", protocol.to_lowercase()))
            .collect(),
    )
}

/// Parses a list of ports and port ranges into Docker's `{"80/tcp": {}}` form.
fn ports(value: &Value) -> Option<Value> {
    let ports: Vec<_> =
        items(value).iter().map(|item| container_ports(&text(item)?)).collect::<Option<_>>()?;
    Some(ports.into_iter().flatten().map(|port| (port, json!({}))).collect())
}

/// Parses published ports into Docker's `{"80/tcp": [{"HostIp": …, "HostPort": …}]}` form.
///
/// The input is a list of `[[address:]host_ports:]container_ports` strings, or a map from container
/// ports to host ports.
fn port_bindings(value: &Value) -> Option<Value> {
    // Rewrite the map notation as a list of strings, and parse that.
    if let Some(map) = value.as_object() {
        let as_string = |container_side: &str, host_side: &Value| match host_side.get("HostPort") {
            Some(port) => format!(
                "{}:{}:{container_side}",
                host_side["HostIp"].as_str().unwrap_or_default(),
                python::text(port)
            ),
            None => format!("{}:{container_side}", python::text(host_side)),
        };

        let mut strings = Vec::new();
        for (container_side, host_sides) in map {
            if host_sides.is_null() {
                strings.push(container_side.clone());
            }
            for host_side in items(host_sides) {
                strings.push(as_string(container_side, &host_side));
            }
        }
        return port_bindings(&strings.into());
    }

    let mut bindings = Map::new();
    for item in items(value) {
        let item = text(&item)?;
        let mut parts = item.rsplitn(3, ':');
        let container_side = container_ports(parts.next()?)?;

        // An empty host port lets Docker choose one. Two ranges must have the same length.
        let host_side = match parts.next().unwrap_or_default() {
            "" => vec![String::new(); container_side.len()],
            ports => port_range(ports)
                .filter(|host_side| host_side.len() == container_side.len())?
                .iter()
                .map(u16::to_string)
                .collect(),
        };

        // Validate the address, because some daemons listen on all interfaces if it is malformed.
        let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
        if !address.is_empty() && address.parse::<std::net::IpAddr>().is_err() {
            return None;
        }

        for (container_side, host_side) in container_side.into_iter().zip(host_side) {
            bindings
                .entry(container_side)
                .or_insert(json!([]))
                .as_array_mut()?
                .push(json!({"HostIp": address, "HostPort": host_side}));
        }
    }

    Some(bindings.into())
}

/// Parses a restart policy, which is `name`, `name:max_retries` or a map.
fn restart_policy(value: &Value) -> Option<Value> {
    // YAML reads `no` as false.
    let Some(policy) = (if *value == false { Some("no".into()) } else { text(value) }) else {
        return record(value);
    };
    let (name, retries) = policy.split_once(':').unwrap_or((&policy, "0"));
    Some(json!({"Name": name, "MaximumRetryCount": number(retries)?}))
}

/// Parses a resource limit of the form `name=soft[:hard]`.
fn ulimit(item: &str) -> Option<Value> {
    let (name, limits) = item.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(json!({"Name": name, "Soft": number(soft)?, "Hard": number(hard)?}))
}

/// Parses a device of the form `host_path[:container_path[:permissions]]`.
fn device(item: &str) -> Option<Value> {
    let mut parts = item.split(':');
    let host_path = parts.next()?;
    let container_path = parts.next().unwrap_or(host_path);
    let permissions = parts.next().unwrap_or("rwm");
    Some(
        json!({"PathOnHost": host_path, "PathInContainer": container_path, "CgroupPermissions": permissions}),
    )
}

/// Parses `path:amount` into `{"Path": path, key: amount}`. The amount may have a unit such as
/// `mb`.
fn per_device(item: &str, key: &str) -> Option<Value> {
    let (path, amount) = item.rsplit_once(':')?;
    Some(json!({"Path": path, key: validate::parse_size(amount)?}))
}

/// Parses a health check. A test that is given as a string is run by a shell.
fn healthcheck(value: &Value) -> Option<Value> {
    let mut check = record(value)?;
    if check["Test"].is_string() {
        check["Test"] = json!(["CMD-SHELL", check["Test"]]);
    }
    Some(check)
}
