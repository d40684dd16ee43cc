//! Builds the choice of the statistics' sources from the configuration keys.

use super::keys::MinionKeys;
use saltern_collectors::{CollectorConfig, MuninConfig, NagiosCheck, PLUGINS_MAX};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use serde::Deserialize;
use std::path::PathBuf;

/// The name of an invalid configuration key, and the reason.
type KeyError = (&'static str, String);

/// The long form of an entry of `statistics_nagios_checks`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckEntry {
    command: String,
    user: Option<String>,
    group: Option<String>,
}

/// Builds the configuration of the collectors from `keys`.
///
/// Fails with the name of an invalid configuration key and the reason.
pub(super) fn collector_config(keys: &MinionKeys) -> Result<CollectorConfig, KeyError> {
    let mut config = CollectorConfig {
        textfile_dir: absolute_path("statistics_textfile_dir", &keys.statistics_textfile_dir)?,
        munin: munin_config(keys)?,
        nagios_checks: nagios_checks(keys).map_err(|cause| ("statistics_nagios_checks", cause))?,
        ..CollectorConfig::default()
    };

    let exclusions = &mut config.exclusions;
    for (patterns, globs) in [
        (&keys.statistics_exclude_disks, &mut exclusions.disks),
        (&keys.statistics_exclude_interfaces, &mut exclusions.interfaces),
        (&keys.statistics_exclude_mount_points, &mut exclusions.mount_points),
        (&keys.statistics_exclude_filesystem_types, &mut exclusions.filesystem_types),
    ] {
        if let Some(patterns) = patterns {
            *globs = patterns.iter().map(|pattern| Glob::new(pattern)).collect();
        }
    }
    Ok(config)
}

fn munin_config(keys: &MinionKeys) -> Result<Option<MuninConfig>, KeyError> {
    let plugin_dir =
        absolute_path("statistics_munin_plugin_dir", &keys.statistics_munin_plugin_dir)?;
    let config_dir =
        absolute_path("statistics_munin_config_dir", &keys.statistics_munin_config_dir)?;
    let state_dir = absolute_path("statistics_munin_state_dir", &keys.statistics_munin_state_dir)?;

    let Some(plugin_dir) = plugin_dir else {
        if config_dir.is_some() || state_dir.is_some() {
            return Err((
                "statistics_munin_plugin_dir",
                "it is not set, but another key statistics_munin_* is; set it to the directory of \
                 the plugins, such as /etc/munin/plugins"
                    .into(),
            ));
        }
        return Ok(None);
    };

    let defaults = MuninConfig::new(plugin_dir);
    Ok(Some(MuninConfig {
        plugin_dir: defaults.plugin_dir,
        config_dir: config_dir.unwrap_or(defaults.config_dir),
        state_dir: state_dir.unwrap_or(defaults.state_dir),
    }))
}

fn nagios_checks(keys: &MinionKeys) -> Result<Vec<NagiosCheck>, String> {
    let Some(entries) = &keys.statistics_nagios_checks else { return Ok(Vec::new()) };
    if entries.len() > PLUGINS_MAX {
        return Err(format!("it has {} checks; list at most {PLUGINS_MAX}", entries.len()));
    }

    let mut checks = Vec::new();
    for (name, value) in entries {
        let entry = if let Value::String(command) = value {
            CheckEntry { command: command.clone(), user: None, group: None }
        } else {
            CheckEntry::deserialize(value).map_err(|error| {
                format!(
                    "{name:?}: {error}; give a command line, or a mapping with command, user and \
                     group"
                )
            })?
        };

        let check = NagiosCheck::new(name, &entry.command, entry.user, entry.group);
        checks.push(check.map_err(|error| format!("{name:?}: {error}"))?);
    }
    Ok(checks)
}

fn absolute_path(key: &'static str, path: &Option<String>) -> Result<Option<PathBuf>, KeyError> {
    match path {
        Some(path) if !path.starts_with('/') => {
            Err((key, format!("{path:?} is not an absolute path")))
        }
        _ => Ok(path.as_ref().map(PathBuf::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_config_loader::Schema;

    fn keys(yaml: &str) -> MinionKeys {
        MinionKeys::parse_yaml(yaml).expect(yaml)
    }

    #[test]
    fn the_checks_of_several_files_are_merged_by_name() {
        let first = keys("statistics_nagios_checks: {a: /bin/old, b: /bin/b -v}");
        let second = keys("statistics_nagios_checks: {a: {command: /bin/new, user: root}}");

        let config = collector_config(&MinionKeys::merge(first, second)).unwrap();

        assert_eq!(
            config.nagios_checks,
            [
                NagiosCheck::new("a", "/bin/new", Some("root".into()), None).unwrap(),
                NagiosCheck::new("b", "/bin/b -v", None, None).unwrap(),
            ]
        );
    }

    #[test]
    fn a_list_of_exclusions_replaces_only_its_own_default() {
        let config = collector_config(&keys("statistics_exclude_disks: ['zram*']")).unwrap();

        assert_eq!(config.exclusions.disks, [Glob::new("zram*")]);
        assert!(config.exclusions.interfaces.contains(&Glob::new("veth*")));
    }

    #[test]
    fn invalid_values_are_refused_with_a_reason() {
        for (yaml, expected) in [
            ("statistics_textfile_dir: metrics", "\"metrics\" is not an absolute path"),
            ("statistics_munin_state_dir: /srv/state", "such as /etc/munin/plugins"),
            ("statistics_nagios_checks: {a: check_load}", "must begin with an absolute path"),
            ("statistics_nagios_checks: {a: {command: /a, usr: b}}", "unknown field `usr`"),
            ("statistics_nagios_checks: {a: 1}", "give a command line"),
        ] {
            let (_, reason) = collector_config(&keys(yaml)).unwrap_err();

            assert!(reason.contains(expected), "{yaml}: {reason}");
        }
    }
}
