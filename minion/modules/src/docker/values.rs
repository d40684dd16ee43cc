//! The notations that states have for Docker's settings, as the API wants them. Each gives `None`
//! for what it cannot read.
//!
//! Salt's own notation and that of Docker's Python library are both read, so `skip_translate` has
//! nothing to switch off.

use saltern_host::{python, words};
use serde_json::{Map, Value, json};

/// A reader, and an example for the message about what it cannot read.
#[derive(Clone, Copy)]
pub(super) struct Notation(pub(super) fn(&Value) -> Option<Value>, pub(super) &'static str);

pub(super) const FLAG: Notation = Notation(flag, "True");
pub(super) const TEXT: Notation = Notation(|value| text(value).map(Into::into), "a text");
pub(super) const TEXTS: Notation =
    Notation(|value| each(value, |item| Some(item.into())), "[one, two]");
pub(super) const NUMBER: Notation = Notation(|value| number(&text(value)?), "512");
pub(super) const BYTES: Notation =
    Notation(|value| words::bytes(&text(value)?).map(Into::into), "64m");
pub(super) const COMMAND: Notation = Notation(command, "sh -c 'echo hello'");
pub(super) const PAIRS: Notation =
    Notation(|value| pairs(value, '=', None).map(Into::into), "[name=value]");
pub(super) const LABELS: Notation =
    Notation(|value| pairs(value, '=', Some("")).map(Into::into), "[name, name=value]");
pub(super) const ENVIRONMENT: Notation = Notation(|value| joined(value, '='), "[NAME=value]");
pub(super) const COLON_PAIRS: Notation = Notation(|value| joined(value, ':'), "['name:value']");
pub(super) const TMPFS: Notation =
    Notation(|value| pairs(value, ':', Some("")).map(Into::into), "{/run: size=1m}");
pub(super) const BINDS: Notation = Notation(binds, "['/srv/data:/data:ro']");
pub(super) const VOLUMES: Notation = Notation(volumes, "[/data]");
pub(super) const PORTS: Notation = Notation(ports, "[80, 5000-5009/udp]");
pub(super) const PORT_BINDINGS: Notation =
    Notation(port_bindings, "['8080:80', '127.0.0.1:53:53/udp']");
pub(super) const RESTART: Notation = Notation(restart_policy, "always, or on-failure:5");
pub(super) const ULIMITS: Notation = Notation(|value| each(value, ulimit), "['nofile=1024:2048']");
pub(super) const DEVICES: Notation =
    Notation(|value| each(value, device), "['/dev/sda:/dev/xvda:rw']");
pub(super) const RATES: Notation =
    Notation(|value| each(value, |item| per_device(item, "Rate")), "['/dev/sda:1mb']");
pub(super) const WEIGHTS: Notation =
    Notation(|value| each(value, |item| per_device(item, "Weight")), "['/dev/sda:100']");
pub(super) const RECORD: Notation = Notation(record, "a mapping");
pub(super) const RECORDS: Notation =
    Notation(|value| value.as_array()?.iter().map(record).collect(), "a list of mappings");
pub(super) const HEALTHCHECK: Notation =
    Notation(healthcheck, "{test: 'true', interval: 5000000000}");

/// The text `False` must not make a container privileged.
fn flag(value: &Value) -> Option<Value> {
    saltern_host::Args::default()
        .with("flag", value.clone())
        .flag("flag", false)
        .ok()
        .map(Into::into)
}

fn text(value: &Value) -> Option<String> {
    (!value.is_array() && !value.is_object()).then(|| python::text(value))
}

fn number(text: &str) -> Option<Value> {
    text.trim().parse::<i64>().ok().map(Into::into)
}

/// A list, a text with commas, or one value.
pub(super) fn items(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.clone(),
        Value::String(text) => text.split_terminator(',').map(|item| item.trim().into()).collect(),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => vec![value.clone()],
    }
}

/// Reads each text of a list. A mapping in it is a [`record`].
fn each(value: &Value, read: fn(&str) -> Option<Value>) -> Option<Value> {
    items(value)
        .iter()
        .map(|item| text(item).map_or_else(|| record(item), |text| read(&text)))
        .collect()
}

/// A mapping or a list of them, with `start_period` written as `StartPeriod`.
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

fn joined(value: &Value, separator: char) -> Option<Value> {
    Some(
        pairs(value, separator, None)?
            .iter()
            .map(|(name, value)| format!("{name}{separator}{}", python::text(value)))
            .collect(),
    )
}

fn command(value: &Value) -> Option<Value> {
    value
        .as_array()
        .map_or_else(|| shlex::split(&text(value)?), |words| words.iter().map(text).collect())
        .map(Into::into)
}

fn binds(value: &Value) -> Option<Value> {
    let Some(map) = value.as_object() else { return items(value).iter().map(text).collect() };
    let bind = |(source, to): (&String, &Value)| {
        let mode = to["mode"].as_str().unwrap_or(if to["ro"] == true { "ro" } else { "rw" });
        Some(format!("{source}:{}:{mode}", to.as_str().or(to["bind"].as_str())?))
    };
    map.iter().map(bind).collect()
}

fn volumes(value: &Value) -> Option<Value> {
    items(value)
        .iter()
        .map(|path| Some((text(path).filter(|path| path.starts_with('/'))?, json!({}))))
        .collect()
}

fn range(ports: &str) -> Option<Vec<u16>> {
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((first.parse().ok()?..=last.parse().ok()?).collect())
        .filter(|ports: &Vec<u16>| !ports.is_empty())
}

/// `5000-5001/udp` as `5000/udp` and `5001/udp`.
fn container_ports(given: &str) -> Option<Vec<String>> {
    let (ports, protocol) = given.split_once('/').unwrap_or((given, "tcp"));
    Some(range(ports)?.iter().map(|port| format!("{port}/{}", protocol.to_lowercase())).collect())
}

fn ports(value: &Value) -> Option<Value> {
    let ports: Vec<_> =
        items(value).iter().map(|item| container_ports(&text(item)?)).collect::<Option<_>>()?;
    Some(ports.into_iter().flatten().map(|port| (port, json!({}))).collect())
}

fn port_bindings(value: &Value) -> Option<Value> {
    if let Some(map) = value.as_object() {
        let written = |inner: &str, outer: &Value| match outer.get("HostPort") {
            Some(port) => format!(
                "{}:{}:{inner}",
                outer["HostIp"].as_str().unwrap_or_default(),
                python::text(port)
            ),
            None => format!("{}:{inner}", python::text(outer)),
        };

        let all = map.iter().flat_map(|(inner, outer)| match outer {
            Value::Null => vec![inner.clone()],
            _ => items(outer).iter().map(|outer| written(inner, outer)).collect(),
        });
        return port_bindings(&all.collect());
    }

    let mut bindings = Map::new();
    for item in items(value) {
        let item = text(&item)?;
        let mut parts = item.rsplitn(3, ':');
        let inner = container_ports(parts.next()?)?;
        let outer = match parts.next().unwrap_or_default() {
            "" => vec![String::new(); inner.len()],
            ports => range(ports)
                .filter(|outer| outer.len() == inner.len())?
                .iter()
                .map(u16::to_string)
                .collect(),
        };

        // Some daemons listen everywhere for an address that they cannot read.
        let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
        (address.is_empty() || address.parse::<std::net::IpAddr>().is_ok()).then_some(())?;

        for (inner, outer) in inner.into_iter().zip(outer) {
            bindings
                .entry(inner)
                .or_insert(json!([]))
                .as_array_mut()?
                .push(json!({"HostIp": address, "HostPort": outer}));
        }
    }

    Some(bindings.into())
}

fn restart_policy(value: &Value) -> Option<Value> {
    // YAML reads `no` as false.
    let Some(policy) = (if *value == false { Some("no".into()) } else { text(value) }) else {
        return record(value);
    };
    let (name, retries) = policy.split_once(':').unwrap_or((&policy, "0"));
    Some(json!({"Name": name, "MaximumRetryCount": number(retries)?}))
}

fn ulimit(item: &str) -> Option<Value> {
    let (name, limits) = item.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(json!({"Name": name, "Soft": number(soft)?, "Hard": number(hard)?}))
}

fn device(item: &str) -> Option<Value> {
    let mut parts = item.split(':');
    let outer = parts.next()?;
    let inner = parts.next().unwrap_or(outer);
    let permissions = parts.next().unwrap_or("rwm");
    Some(json!({"PathOnHost": outer, "PathInContainer": inner, "CgroupPermissions": permissions}))
}

fn per_device(item: &str, key: &str) -> Option<Value> {
    let (path, amount) = item.rsplit_once(':')?;
    Some(json!({"Path": path, key: words::bytes(amount)?}))
}

fn healthcheck(value: &Value) -> Option<Value> {
    let mut check = record(value)?;
    if check["Test"].is_string() {
        check["Test"] = json!(["CMD-SHELL", check["Test"]]);
    }
    Some(check)
}
