//! Converts the `minion_opts` and `grains` of a roster entry to the keys of this minion.
//!
//! The options have Salt's names, and are converted as `saltern-minion import` does. The keys
//! `minion` and `grains` of a cloud profile take the same way.

use super::keys::MinionKeys;
use super::salt_import;
use saltern_salt_config::convert::{Finding, RefusedConfig};
use saltern_salt_config::{DIR_DEFAULT, Role, SaltConfig};
use saltern_wire::{Map, Value};

/// Returns the keys that `minion_opts` and `grains` set. Fails like [`convert`].
pub(crate) fn keys(minion_opts: &Map, grains: &Map) -> Result<MinionKeys, String> {
    parse(&convert(minion_opts, grains)?)
}

/// Returns the keys for a single call, and a warning for each unsupported option that cannot change
/// its result, such as an engine. Otherwise fails like [`convert`].
pub(crate) fn keys_for_call(
    minion_opts: &Map,
    grains: &Map,
) -> Result<(MinionKeys, Vec<String>), String> {
    let (content, warnings) = convert_options(minion_opts, grains, Finding::affects_runs)
        .map_err(|cause| unusable(&cause))?;
    Ok((parse(&content)?, warnings))
}

/// Returns `minion_opts` and `grains` as the content of a `minion.yaml`. The grains override those
/// in `minion_opts`. The key `master` is present only if `minion_opts` has it.
///
/// Fails with a message for the operator if an option is invalid or unsupported.
pub(crate) fn convert(minion_opts: &Map, grains: &Map) -> Result<Map, String> {
    let (content, _) =
        convert_options(minion_opts, grains, |_| true).map_err(|cause| unusable(&cause))?;
    Ok(content)
}

/// Fails with the reason why a new machine could not be installed with `options` and `grains`.
pub(crate) fn check_for_machine(options: &Map, grains: &Map) -> Result<(), RefusedConfig> {
    for key in ["id", "append_domain", "ca_fingerprint", "enrolment_token"] {
        if options.contains_key(key) {
            let problem = format!("the cluster decides the identity of a machine; remove `{key}`");
            return Err(RefusedConfig(problem));
        }
    }
    convert_options(options, grains, |_| true).map(drop).map_err(RefusedConfig)
}

/// Returns the message for roster options that cannot be converted because of `cause`.
fn unusable(cause: &str) -> String {
    format!("cannot use the roster's minion_opts or grains: {cause}")
}

/// Does the work of [`convert`]. The error lists the unsupported options for which `is_needed`
/// holds. The other unsupported options are left out, and returned as warnings.
fn convert_options(
    minion_opts: &Map,
    grains: &Map,
    is_needed: fn(&Finding) -> bool,
) -> Result<(Map, Vec<String>), String> {
    if minion_opts.is_empty() && grains.is_empty() {
        return Ok((Map::new(), Vec::new()));
    }

    // Roster hosts get their files from the caller or the cluster, so they are never masterless.
    let mut options = minion_opts.clone();
    options.retain(|key, value| key != "master_type" || *value != "disable");
    if let Value::Object(configured) = options.entry("grains").or_insert(Map::new().into()) {
        configured.extend(grains.clone());
    }
    let salt = SaltConfig { options, ..SaltConfig::empty(Role::Minion, DIR_DEFAULT.into()) };

    let conversion = saltern_salt_config::convert::convert_minion(&salt, &salt_import::check);
    let mut lost = Vec::new();
    let mut warnings = Vec::new();
    for finding in conversion.unsupported() {
        if is_needed(finding) {
            lost.push(finding.to_string());
        } else {
            warnings.push(format!("the roster's minion_opts have the unsupported key {finding}"));
        }
    }

    let has_master = minion_opts.contains_key("master");
    if !has_master && minion_opts.contains_key("master_port") {
        lost.push("`master_port`: it needs `master`".into());
    }
    if !lost.is_empty() {
        return Err(lost.join("; "));
    }

    // The conversion adds Salt's default, the host `salt`.
    let mut converted = conversion.keys;
    if !has_master {
        converted.shift_remove("master");
    }
    Ok((converted, warnings))
}

/// Parses the `content` of a `minion.yaml`. Fails with the reason if a key is unknown or has the
/// wrong type.
pub(crate) fn parse(content: &Map) -> Result<MinionKeys, String> {
    // JSON is YAML too.
    salt_import::parse(&Value::Object(content.clone()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn map(value: Value) -> Map {
        value.as_object().cloned().expect("a mapping")
    }

    #[test]
    fn the_grains_of_the_roster_override_those_of_its_options() {
        let options = map(json!({"mine_interval": 5, "grains": {"role": "db", "dc": "x"}}));

        let keys = keys(&options, &map(json!({"role": "web"}))).expect("supported");

        assert_eq!(keys.grains, Some(map(json!({"role": "web", "dc": "x"}))));
        assert_eq!(keys.mine_interval, Some(5));
        assert_eq!(keys.master, None);
    }

    #[test]
    fn an_option_whose_effect_would_be_lost_is_refused() {
        for (options, name) in [
            (json!({"id_function": "a.b"}), "id_function"),
            (json!({"master_port": 1}), "master_port"),
        ] {
            let message = keys(&map(options), &Map::new()).expect_err(name);
            assert!(message.starts_with("cannot use the roster's minion_opts"), "{message}");
            assert!(message.contains(name), "{message}");
        }
    }
}
