//! Builds the settings for state runs from configuration keys that have Salt's names.

use super::keys::{MinionKeys, OneOrMany};
use super::{SESSION_PORT_DEFAULT, git, salt};
use saltern_config_loader::salt::{Handling, Role, classify, is_default};
use saltern_repository::remote::Backend;
use saltern_states::StateSettings;
use saltern_wire::catalog::salt_modules::{EXECUTION_FILES, STATE_FILES};
use saltern_wire::io::Address;
use saltern_wire::target::NodeGroups;
use saltern_wire::{Map, Value, master_options};
use serde::Deserialize;
use serde_json::json;
use std::path::PathBuf;

/// Fails if one of `options` is a key of Salt with a value that nothing would obey.
fn check_salt_options(options: &Map) -> Result<(), String> {
    for (name, value) in options {
        if matches!(name.as_str(), "schedule" | "beacons" | "disable_modules" | "disable_states")
            && !is_default(Role::Minion, name, value)
        {
            return Err(format!("`{name}` is a key of its own; move it to the top level"));
        }
        if let Some(row) = classify(Role::Minion, name)
            && row.handling == Handling::Unsupported
            && !is_default(Role::Minion, name, value)
        {
            return Err(format!("the option `{name}` is not supported: {}", row.consequence));
        }
    }
    Ok(())
}

/// Builds the settings for state runs from the configuration `keys`.
///
/// Fails with the name of an invalid configuration key and the reason.
pub(super) fn settings(keys: &MinionKeys) -> Result<StateSettings, (&'static str, String)> {
    let local = match keys.file_client.as_deref() {
        None | Some("remote") => false,
        Some("local") => true,
        Some(other) => {
            return Err(("file_client", format!("expected local or remote, not {other:?}")));
        }
    };

    let dirs = [("state_root", &keys.state_root), ("cloud_config_dir", &keys.cloud_config_dir)];
    for (key, dir) in dirs {
        if let Some(dir) = dir.as_ref().filter(|dir| !dir.starts_with('/')) {
            return Err((key, format!("{dir:?} is not an absolute path")));
        }
    }

    let nodegroups = NodeGroups::from(keys.nodegroups.clone().unwrap_or_default());
    nodegroups.check().map_err(|error| ("nodegroups", error.to_string()))?;

    if let Some(defaults) = &keys.cli_defaults {
        let checked = saltern_wire::cli_defaults::check(defaults);
        checked.map_err(|error| ("cli_defaults", error.to_string()))?;
    }
    if let Some(options) = &keys.salt_options {
        check_salt_options(options).map_err(|reason| ("salt_options", reason))?;
    }

    // An invalid address is reported together with the other masters.
    let first_master = keys.master.iter().flat_map(OneOrMany::texts).next();
    let first_master =
        first_master.and_then(|text| Address::parse(&text, Some(SESSION_PORT_DEFAULT)).ok());

    let disabled_modules = salt::with_files(keys.disable_modules.as_deref(), EXECUTION_FILES);
    let disabled_states = salt::with_files(keys.disable_states.as_deref(), STATE_FILES);

    // These keys reach the state engine as Salt options, under their own names.
    let options = [
        ("master", master_option(keys)),
        ("master_port", json!(first_master.map(|address| address.port()))),
        ("log_level", json!(keys.log_level)),
        ("mine_functions", json!(keys.mine_functions)),
        ("mine_interval", json!(keys.mine_interval)),
        ("schedule", json!(keys.schedule)),
        ("beacons", json!(keys.beacons)),
        ("startup_states", json!(keys.startup_states)),
        ("state_remember_owed", json!(keys.state_remember_owed)),
        ("record_template_answers", json!(keys.record_template_answers)),
        ("state_root", json!(keys.state_root)),
        ("cloud_config_dir", json!(keys.cloud_config_dir)),
        ("saltenv", json!(keys.saltenv)),
        ("pillarenv", json!(keys.pillarenv)),
        ("failhard", json!(keys.failhard)),
        ("test", json!(keys.test)),
        ("state_time_limit_seconds", json!(keys.state_time_limit_seconds)),
        ("state_confirm_within_seconds", json!(keys.state_confirm_within_seconds)),
        ("state_aggregate", json!(keys.state_aggregate)),
        ("state_events", json!(keys.state_events)),
        ("salt_compatibility", json!(keys.salt_compatibility)),
        ("strict", json!(keys.strict)),
        ("disable_modules", json!(disabled_modules)),
        ("disable_states", json!(disabled_states)),
        ("nodegroups", json!(keys.nodegroups)),
        ("jinja_env", json!(keys.jinja_env)),
        ("jinja_sls_env", json!(keys.jinja_sls_env)),
        ("state_top", json!(keys.state_top)),
        ("state_top_saltenv", json!(keys.state_top_saltenv)),
        ("top_file_merging_strategy", json!(keys.top_file_merging_strategy)),
        ("default_top", json!(keys.default_top)),
        ("env_order", json!(keys.env_order)),
        ("renderer", json!(keys.renderer)),
        ("jinja_trim_blocks", json!(keys.jinja_trim_blocks)),
        ("jinja_lstrip_blocks", json!(keys.jinja_lstrip_blocks)),
        ("state_auto_order", json!(keys.state_auto_order)),
        ("pillarenv_from_saltenv", json!(keys.pillarenv_from_saltenv)),
        ("allow_undefined", json!(keys.allow_undefined)),
        ("pillar_source_merging_strategy", json!(keys.pillar_source_merging_strategy)),
        ("pillar_merge_lists", json!(keys.pillar_merge_lists)),
        ("pillar_includes_override_sls", json!(keys.pillar_includes_override_sls)),
        ("pillar_raise_on_missing", json!(keys.pillar_raise_on_missing)),
    ];

    // Keys that are not set are left out. The others override entries of `salt_options`.
    let options = options
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.into(), value));
    let options: Map = keys.salt_options.clone().into_iter().flatten().chain(options).collect();

    for name in master_options::names() {
        if let Some(value) = options.get(name).filter(|value| !value.is_null()) {
            master_options::check(name, value).map_err(|error| (name, error.to_string()))?;
        }
    }

    let mut settings =
        StateSettings { local, options, salt: salt::settings(keys)?, ..StateSettings::default() };
    settings.cache_bytes_max = keys.file_cache_bytes_max.unwrap_or(settings.cache_bytes_max);

    // Configured roots replace the default roots.
    let trees = [
        ("file_roots", &keys.file_roots, &mut settings.file_roots),
        ("pillar_roots", &keys.pillar_roots, &mut settings.pillar_roots),
    ];

    for (key, configured, roots) in trees {
        if let Some(configured) = configured {
            *roots = configured
                .iter()
                .map(parse_environment_roots)
                .collect::<Result<_, _>>()
                .map_err(|reason| (key, reason))?;
        }
    }

    settings.git = git::settings(keys)?;
    if !Backend::Roots.is_enabled_by(keys.fileserver_backend.as_deref().unwrap_or_default()) {
        settings.file_roots.clear();
    }

    settings.file_link_targets =
        link_targets("file_link_targets", keys.file_link_targets.as_deref())?;
    settings.pillar_link_targets =
        link_targets("pillar_link_targets", keys.pillar_link_targets.as_deref())?;
    Ok(settings)
}

/// Returns the key `master` as it was written: a string, a list, or null.
fn master_option(keys: &MinionKeys) -> Value {
    match &keys.master {
        Some(OneOrMany::One(text)) if !text.contains(',') => json!(text),
        other => json!(other.as_ref().map(OneOrMany::texts)),
    }
}

/// Returns the `configured` paths to which symbolic links may point. Fails, naming the
/// configuration key `key`, if a path is relative.
fn link_targets(
    key: &'static str,
    configured: Option<&[PathBuf]>,
) -> Result<Vec<PathBuf>, (&'static str, String)> {
    let targets = configured.unwrap_or_default();
    match targets.iter().find(|target| target.is_relative()) {
        Some(target) => Err((key, format!("{target:?} is not an absolute path"))),
        None => Ok(targets.to_vec()),
    }
}

/// Parses one entry of `file_roots` or `pillar_roots` into the environment's name and its
/// directories. Fails unless the value is a list of absolute paths.
fn parse_environment_roots(
    (name, value): (&String, &Value),
) -> Result<(String, Vec<PathBuf>), String> {
    match Vec::<PathBuf>::deserialize(value) {
        Ok(dirs) if dirs.iter().all(|dir| dir.is_absolute()) => Ok((name.clone(), dirs)),
        Ok(_) | Err(_) => {
            Err(format!("environment {name} must be a list of absolute paths, not {value}"))
        }
    }
}
