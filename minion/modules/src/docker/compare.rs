//! Compares an existing container's settings with those that the daemon would give a new container.
//!
//! A setting that the state omits must be empty or inherited from the image. For example, removing
//! `privileged` from a state also removes it from the container.

use super::settings::{CONFIG, HOST_CONFIG};
use super::values::items;
use saltern_host::python;
use serde_json::{Value, json};

/// The container fields that the daemon fills in from its own configuration. Only the values that
/// the state specifies for them are compared.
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

/// Predicts the `Config` and `HostConfig` that `docker inspect` would show for a new container.
///
/// `body` is the request that would create the container, and `image` is the inspected image, from
/// which the container inherits defaults.
pub(super) fn expected_config(body: &Value, image: &Value) -> Value {
    let mut config = body.clone();
    for (field, inherited) in image["Config"].as_object().into_iter().flatten() {
        match field.as_str() {
            // Variables and maps are merged, and the request overrides the image.
            "Env" => {
                let name =
                    |variable: &Value| python::text(variable).split('=').next().map(str::to_owned);
                let own = items(&body[field]);
                let mut from_image = items(inherited);
                from_image.retain(|candidate| own.iter().all(|own| name(own) != name(candidate)));
                config[field] = [own, from_image].concat().into();
            }
            "ExposedPorts" | "Healthcheck" | "Labels" | "Volumes" => {
                config[field] = [inherited, &body[field]]
                    .into_iter()
                    .filter_map(Value::as_object)
                    .flatten()
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect();
            }

            // Single values are inherited unless the request sets them. A request with an
            // entrypoint does not inherit the image's command.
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

/// Compares two containers, given in the format of `docker inspect`. Returns
/// `{section: {field: {"old": …, "new": …}}}` for each field of `Config` and `HostConfig` that
/// differs.
pub(super) fn differences(actual: &Value, expected: &Value) -> Value {
    let mut changes = json!({});
    let extra_fields =
        expected["HostConfig"].as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    let host_fields = HOST_CONFIG
        .iter()
        .map(|setting| setting.1)
        .chain(extra_fields)
        .map(|field| ("HostConfig", field));

    for (section, field) in CONFIG.iter().map(|setting| ("Config", setting.1)).chain(host_fields) {
        let [old, new] =
            [actual, expected].map(|container| canonical_field(container, section, field));
        let is_in_sync =
            if FILLED_BY_DAEMON.contains(&field) { includes(&old, &new) } else { old == new };
        if !is_in_sync {
            changes[section][field] =
                json!({"old": actual[section][field], "new": expected[section][field]});
        }
    }

    changes
}

/// Returns a field of an inspected container in a canonical form, so that equivalent settings
/// compare equal no matter which Docker client created the container.
fn canonical_field(container: &Value, section: &str, field: &str) -> Value {
    let value = &container[section][field];
    let host_config = &container["HostConfig"];

    let texts = || items(value).into_iter().map(|item| python::text(&item));
    let entries = || value.as_object().into_iter().flatten();
    let basename = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    normalize_json(&match field {
        // Order matters in these lists, so they must not be sorted.
        "Cmd" | "Entrypoint" | "Dns" | "DnsSearch" if python::is_true(value) => {
            return value.clone();
        }

        // An entry with an empty value matters in these maps, so turn them into lists.
        "Labels" | "Tmpfs" | "ExposedPorts" => {
            entries().map(|(name, value)| format!("{name}={value}")).collect()
        }
        "PortBindings" => entries().map(|(port, to)| json!({"port": port, "to": to})).collect(),
        // Only some clients also list the target of a bind mount as a volume.
        "Volumes" => {
            let binds = items(&host_config["Binds"]);
            let is_bound = |path: &str| {
                binds.iter().any(|bind| python::text(bind).split(':').nth(1) == Some(path))
            };
            entries().map(|(path, _)| path.as_str()).filter(|path| !is_bound(path)).collect()
        }

        // Docker reports a link as `/db:/web/alias`. Reduce it to `db:alias`.
        "Links" => texts()
            .map(|link| link.split(':').map(basename).collect::<Vec<_>>().join(":"))
            .collect(),
        "CapAdd" | "CapDrop" => {
            texts().map(|name| name.to_uppercase().replace("CAP_", "")).collect()
        }

        // The daemon adds `label=disable` to such containers by itself.
        "SecurityOpt"
            if host_config["Privileged"] == true
                || host_config["PidMode"] == "host"
                || host_config["IpcMode"] == "host" =>
        {
            texts().filter(|option| option != "label=disable").collect()
        }

        // These values are the daemon's defaults.
        "NetworkMode" if value == "default" || value == "bridge" => Value::Null,
        "IpcMode" if value == "private" => Value::Null,
        "RestartPolicy" if value["Name"] == "no" => Value::Null,
        _ => value.clone(),
    })
}

/// Returns a copy of `value` for comparison, with lists and keys sorted. Empty, zero and false
/// values become `null`, and are dropped from objects.
pub(super) fn normalize_json(value: &Value) -> Value {
    let mut normalized = if let Some(list) = value.as_array() {
        let mut list: Vec<Value> = list.iter().map(normalize_json).collect();
        list.sort_by_cached_key(Value::to_string);
        list.into()
    } else if let Some(map) = value.as_object() {
        map.iter()
            .map(|(key, value)| (key, normalize_json(value)))
            .filter(|(_, value)| !value.is_null())
            .collect()
    } else {
        value.clone()
    };

    normalized.sort_all_objects();
    if python::is_true(&normalized) { normalized } else { Value::Null }
}

/// Returns whether `actual` contains everything in `expected`, recursively. Objects may have extra
/// keys, lists may have extra items, and `null` matches anything.
pub(super) fn includes(actual: &Value, expected: &Value) -> bool {
    match expected {
        Value::Null => true,
        Value::Object(map) => map.iter().all(|(key, value)| includes(&actual[key], value)),
        Value::Array(list) => {
            list.iter().all(|item| items(actual).iter().any(|other| includes(other, item)))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => actual == expected,
    }
}
