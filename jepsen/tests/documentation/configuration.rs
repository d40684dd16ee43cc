//! Generates `ops/docs/reference/configuration.md` from the keys of the master and the minion, and
//! checks that the documentation of each key is complete and true.

use crate::markdown::begin_page;
use crate::page;
use saltern_config::MasterKeys;
use saltern_config_loader::{Change, Key, KeySet, Schema, ValueType, parse_file};
use saltern_minion::config::keys::MinionKeys;
use saltern_wire::Value;
use saltern_wire::value::from_yaml;
use std::fs;
use std::path::Path;

/// The text of the configuration reference that precedes the list of keys.
const INTRODUCTION: &str = "\
This page lists every configuration key of [the master](#master) and of [the minion](#minion).
A key has the same name as in Salt if it has the same meaning. Values that apply to the whole
cluster are listed in [Cluster settings](settings.md).

```yaml
# /etc/saltern/master.yaml
id: m1
advertise: m1.example.org
backup_dir: /var/backups/saltern
```

## Where keys are set

A program reads its keys when it starts. It reads these places in order, and a later one overrides
an earlier one, key by key:

| Place | Master | Minion |
|---|---|---|
| the main file, unless `--config` names another | `/etc/saltern/master.yaml` | `/etc/saltern/minion.yaml` |
| drop-in files beside it, sorted by name | `master.d/*.yaml` | `minion.d/*.yaml` and `minion.d/*.conf` |
| environment variables | `SALTERN_MASTER_<KEY>` | `SALTERN_MINION_<KEY>` |
| flags, for the most common keys | `saltern-master --help` | `saltern-minion run --help` |

A variable has the key's name in upper case, as in `SALTERN_MINION_LOG_LEVEL=debug`. An empty
variable counts as unset. Keys whose type is a list or a mapping can only be set in a file.

An unknown key is an error that names the file and the line. If it is a key of Salt, the message
says [what becomes of it](salt-configuration.md). `saltern migrate import` converts a whole
configuration.

## When a change takes effect

The programs do not reload their configuration while they run. Each key below names one of four ways
in which a new value takes effect:

- **After a restart.** Run `systemctl restart saltern-master` or `systemctl restart saltern-minion`.
  Check the edit first with `saltern-master check-config` or `saltern-minion check-config`. Restart
  masters one at a time.
- **As a cluster setting.** When a master starts with a new or edited value, it changes the setting
  for all masters, as `saltern config set` does. Removing the key leaves the setting unchanged,
  except for `auto_accept`.
- **After a rejoin.** The cluster recorded the value when the master was initialised or joined, and
  the master refuses to start with another value. Stop the master, edit the key, run
  `saltern-master rejoin --force`, and start the master again. This requires at least two other
  voters, and they must have a quorum. In a smaller cluster, join a new master with the new value,
  and then remove the old master.
- **Only for a new master.** The value is fixed by `saltern-master init` or `saltern-master join`.
  To change it, remove the master from the cluster and join again with an empty data directory.

[Change settings](../how-to/change-settings.md) has examples.
";

/// Returns the Markdown text of the whole configuration reference.
fn render_page() -> String {
    let master = render_program::<MasterKeys>("Master");
    let minion = render_program::<MinionKeys>("Minion");
    begin_page("Configuration files", INTRODUCTION) + &master + &minion
}

/// Returns the Markdown chapter that lists the configuration keys `K` of one program.
fn render_program<K: KeySet>(title: &str) -> String {
    let mut text = format!("\n## {title}\n");
    for section in K::SECTIONS {
        text += &format!("\n### {}\n", section.title);
        for key in section.keys {
            text += &render_key(key);
        }
    }
    text
}

/// Returns the Markdown entry for one configuration key: its description, type, default and
/// example.
fn render_key(key: &Key) -> String {
    let mut text = format!("\n#### `{}`\n\n{}\n\n", key.name, description(key));
    text += &format!("- Type: {}\n", type_name(key.value_type));

    if let Some(default) = key.default {
        text += &format!("- Default: `{default}`\n");
    }
    if let Some(unset) = key.unset {
        text += &format!("- Default: {unset}\n");
    }
    if let Some(example) = key.example {
        text += &format!("- Example: `{}: {example}`\n", key.name);
    }
    text + &format!("- Takes effect: {}\n", render_change(key))
}

fn render_change(key: &Key) -> String {
    match key.change {
        Change::Restart => "after a restart".into(),
        Change::ClusterSetting => {
            format!("after a restart, as a [cluster setting](settings.md#{})", key.name)
        }
        Change::Rejoin => "after a [rejoin](#when-a-change-takes-effect)".into(),
        Change::NewMaster => "only for a [new master](#when-a-change-takes-effect)".into(),
    }
}

/// Returns the doc comment of `key`, without the space that begins each of its lines.
fn description(key: &Key) -> String {
    let lines: Vec<&str> = key.description.iter().map(|line| line.trim()).collect();
    lines.join("\n")
}

fn type_name(value_type: ValueType) -> &'static str {
    match value_type {
        ValueType::Text => "string",
        ValueType::Path => "path",
        ValueType::Integer => "integer",
        ValueType::Boolean => "`true` or `false`",
        ValueType::TextOrList => "list, or string with commas",
        ValueType::PortOrMapping => "integer or mapping",
        ValueType::List => "list",
        ValueType::Mapping => "mapping",
    }
}

fn has_type(value: &Value, value_type: ValueType) -> bool {
    match value_type {
        ValueType::Text | ValueType::Path => value.is_string(),
        ValueType::Integer => value.is_u64(),
        ValueType::Boolean => value.is_boolean(),
        ValueType::TextOrList => value.is_string() || value.is_array(),
        ValueType::PortOrMapping => value.is_u64() || value.is_object(),
        ValueType::List => value.is_array(),
        ValueType::Mapping => value.is_object(),
    }
}

/// Asserts that the default and the example of each key are accepted, and have the key's type.
fn assert_documented_values_parse<S: Schema>() {
    for key in S::keys() {
        for value in key.default.into_iter().chain(key.example) {
            let yaml = format!("{}: {value}\n", key.name);

            if let Err(error) = parse_file::<S>(Path::new("example.yaml"), &yaml) {
                panic!("{yaml}is rejected: {error}");
            }
            let document = from_yaml(&yaml).expect("valid YAML");
            assert!(has_type(&document[key.name], key.value_type), "{yaml}has another type");
        }
    }
}

/// Asserts that writing out the documented default of a key does not change what `load` returns.
fn assert_documented_defaults_apply<K: KeySet, C: PartialEq>(load: impl Fn(&str) -> C) {
    let without_keys = load("");
    for key in K::keys() {
        let Some(default) = key.default else { continue };

        let with_key = load(&format!("{}: {default}\n", key.name));

        assert!(with_key == without_keys, "the default of `{}` is not {default}", key.name);
    }
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    page::assert_up_to_date("reference/configuration.md", &render_page());
}

#[test]
fn every_configuration_key_is_documented() {
    for key in MasterKeys::keys().chain(MinionKeys::keys()) {
        let name = key.name;

        assert!(description(key).ends_with('.'), "describe `{name}` in a doc comment");
        assert_ne!(
            key.default.is_some(),
            key.unset.is_some(),
            "give `{name}` either `default` or `unset`"
        );
        assert!(key.default.is_some() || key.example.is_some(), "give `{name}` an example");
    }
}

#[test]
fn documented_values_are_accepted_and_have_the_documented_type() {
    assert_documented_values_parse::<MasterKeys>();
    assert_documented_values_parse::<MinionKeys>();
}

#[test]
fn the_master_uses_the_documented_defaults() {
    assert_documented_defaults_apply::<MasterKeys, _>(|yaml| {
        let mut keys: MasterKeys = parse_file(Path::new("master.yaml"), yaml).expect(yaml);

        // The other keys for backups and for the gateway are rejected without these.
        keys.backup_dir = Some("/backups".into());
        keys.salt_gateway = Some(true);
        let mut config = saltern_config::Config::from_keys(keys, "m1").expect(yaml);

        // This field records which keys were written. Their values are compared in `seeds`.
        config.configured_settings.clear();
        config
    });
}

#[test]
fn the_minion_uses_the_documented_defaults() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("minion.yaml");

    assert_documented_defaults_apply::<MinionKeys, _>(|yaml| {
        fs::write(&path, yaml).expect("the file is written");
        let flags =
            saltern_minion::config::Flags { config: Some(path.clone()), ..Default::default() };
        let mut config =
            saltern_minion::config::load(flags, std::iter::empty(), "web-1").expect(yaml);

        // Template options are passed on as written, because the renderer has their defaults.
        config.states.options.clear();
        config
    });
}
