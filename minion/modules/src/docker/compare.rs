//! Whether a container has the settings that the daemon would give a new one.
//!
//! A setting that the state leaves out has to be the image's, or empty: taking `privileged` out of
//! a state takes it from the container.

use super::settings::{CONFIG, HOST_CONFIG};
use super::values::items;
use saltern_host::python;
use serde_json::{Value, json};

/// Fields that the daemon fills by its own configuration. Only what a state says of them is
/// compared.
const FILLED_BY_DAEMON: [&str; 9] = [
    "CgroupnsMode",
    "Hostname",
    "Isolation",
    "LogConfig",
    "MacAddress",
    "MemorySwap",
    "Runtime",
    "ShmSize",
    "Ulimits",
];

/// What inspecting a container would show that is created from `body` and `image`.
pub(super) fn expected(body: &Value, image: &Value) -> Value {
    let mut config = body.clone();
    for (field, inherited) in image["Config"].as_object().into_iter().flatten() {
        match field.as_str() {
            "Env" => {
                let name =
                    |variable: &Value| python::text(variable).split('=').next().map(str::to_owned);
                let own = items(&body[field]);
                let mut others = items(inherited);
                others.retain(|other| own.iter().all(|own| name(own) != name(other)));
                config[field] = [own, others].concat().into();
            }
            "ExposedPorts" | "Healthcheck" | "Labels" | "Volumes" => {
                config[field] = [inherited, &body[field]]
                    .into_iter()
                    .filter_map(Value::as_object)
                    .cloned()
                    .flatten()
                    .collect();
            }
            "Cmd" if python::is_true(&body["Entrypoint"]) => {}
            "Entrypoint" if !body[field].is_null() => {}
            "Cmd" | "Entrypoint" | "StopSignal" | "User" | "WorkingDir"
                if !python::is_true(&body[field]) =>
            {
                config[field] = inherited.clone();
            }
            _ => {}
        }
    }

    json!({"Config": config, "HostConfig": body["HostConfig"]})
}

/// The old and the new value of each field that differs, by section.
pub(super) fn differences(found: &Value, expected: &Value) -> Value {
    let mut changes = json!({});
    let further =
        expected["HostConfig"].as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    let host_fields = HOST_CONFIG
        .iter()
        .map(|setting| setting.1)
        .chain(further)
        .map(|field| ("HostConfig", field));

    for (section, field) in CONFIG.iter().map(|setting| ("Config", setting.1)).chain(host_fields) {
        let [old, new] = [found, expected].map(|container| plain(container, section, field));
        if !if FILLED_BY_DAEMON.contains(&field) { includes(&old, &new) } else { old == new } {
            changes[section][field] =
                json!({"old": found[section][field], "new": expected[section][field]});
        }
    }

    changes
}

/// One spelling of a field, whichever client has created the container.
fn plain(container: &Value, section: &str, field: &str) -> Value {
    let value = &container[section][field];
    let host_config = &container["HostConfig"];

    let texts = || items(value).into_iter().map(|item| python::text(&item));
    let entries = || value.as_object().into_iter().flatten();
    let last = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    essence(&match field {
        "Cmd" | "Entrypoint" | "Dns" | "DnsSearch" if python::is_true(value) => {
            return value.clone();
        }
        "Labels" | "Tmpfs" | "ExposedPorts" => {
            entries().map(|(name, value)| format!("{name}={value}")).collect()
        }
        "PortBindings" => entries().map(|(port, to)| json!({"port": port, "to": to})).collect(),
        "Volumes" => {
            let binds = items(&host_config["Binds"]);
            let is_bound = |path: &str| {
                binds.iter().any(|bind| python::text(bind).split(':').nth(1) == Some(path))
            };
            entries().map(|(path, _)| path.as_str()).filter(|path| !is_bound(path)).collect()
        }
        "Links" => {
            texts().map(|link| link.split(':').map(last).collect::<Vec<_>>().join(":")).collect()
        }
        "CapAdd" | "CapDrop" => {
            texts().map(|name| name.to_uppercase().replace("CAP_", "")).collect()
        }
        "SecurityOpt"
            if host_config["Privileged"] == true
                || host_config["PidMode"] == "host"
                || host_config["IpcMode"] == "host" =>
        {
            texts().filter(|option| option != "label=disable").collect()
        }
        "NetworkMode" if value == "default" || value == "bridge" => Value::Null,
        "IpcMode" if value == "private" => Value::Null,
        "RestartPolicy" if value["Name"] == "no" => Value::Null,
        _ => value.clone(),
    })
}

/// Without what is empty, zero or false, and with lists in one order.
pub(super) fn essence(value: &Value) -> Value {
    let mut essential = if let Some(list) = value.as_array() {
        let mut list: Vec<Value> = list.iter().map(essence).collect();
        list.sort_by_cached_key(Value::to_string);
        list.into()
    } else if let Some(map) = value.as_object() {
        map.iter()
            .map(|(key, value)| (key, essence(value)))
            .filter(|(_, value)| !value.is_null())
            .collect()
    } else {
        value.clone()
    };

    essential.sort_all_objects();
    if python::is_true(&essential) { essential } else { Value::Null }
}

/// Whether `found` has all that `wanted` has.
pub(super) fn includes(found: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Null => true,
        Value::Object(map) => map.iter().all(|(key, value)| includes(&found[key], value)),
        Value::Array(list) => {
            list.iter().all(|item| items(found).iter().any(|other| includes(other, item)))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => found == wanted,
    }
}
