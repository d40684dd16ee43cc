//! Tests of reading and converting, with a check that refuses only the text `refused`.

use crate::convert::{Class, Conversion, RefusedConfig, convert_minion};
use crate::{ReadError, Role, SaltConfig, read};
use saltern_wire::Value;
use serde_json::json;
use std::fs;
use tempfile::TempDir;

/// Creates a directory with `files`, in whose content `TMP` stands for that directory.
fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace("TMP", dir.path().to_str().unwrap())).unwrap();
    }
    dir
}

fn read_files(role: Role, files: &[(&str, &str)]) -> Result<SaltConfig, ReadError> {
    read(directory(files).path(), role)
}

/// Refuses the value `refused`, and like a real program any key that it does not have.
fn check(text: &str) -> Result<(), RefusedConfig> {
    let is_foreign =
        |line: &str| ["mysql.", "cluster_name"].iter().any(|key| line.starts_with(key));
    if text.contains("refused") || text.lines().any(is_foreign) {
        return Err(RefusedConfig("the value is wrong".into()));
    }
    Ok(())
}

fn convert_files(files: &[(&str, &str)]) -> Conversion {
    convert_minion(&read_files(Role::Minion, files).unwrap(), &check)
}

fn class_of(conversion: &Conversion, key: &str) -> Option<Class> {
    conversion.findings.iter().find(|finding| finding.key == key).map(|finding| finding.class)
}

#[test]
fn included_files_are_merged_as_in_salt() {
    let files = [
        ("minion", "grains: {main: 1}\ninclude: [more/*]\na: main\nb: main\nc: yes"),
        ("minion.d/1.conf", "grains: {roles: [web], dc: {a: 1}}\nb: drop-in\na: drop-in"),
        ("minion.d/2.conf", "grains: {roles: [db, web], dc: {b: 2}}"),
        ("minion.d/.hidden.conf", "c: hidden"),
        ("minion.d/other.yaml", "c: other"),
        ("more/a", "a: included\ninclude: ../nested"),
        ("nested", "a: nested"),
    ];

    let config = read_files(Role::Minion, &files).unwrap();

    assert_eq!(*config.get("grains"), json!({"roles": ["web", "db"], "dc": {"a": 1, "b": 2}}));
    assert_eq!(
        json!(["a", "b", "c"].map(|key| config.get(key))),
        json!(["nested", "drop-in", true])
    );
    assert!(config.origins["b"].ends_with("minion.d/1.conf"));
}

#[test]
fn a_file_that_salt_cannot_use_is_an_error() {
    let long = "#\n".repeat(1 << 20);
    for (name, text, expected) in [
        ("minion", "a: [", "invalid YAML"),
        ("minion", "- web", "it is not a mapping; write one `KEY: VALUE` on each line"),
        ("minion", "include: minion", "it includes itself, directly or through other files"),
        ("minion", long.as_str(), "bytes; split it into several"),
    ] {
        let message = read_files(Role::Minion, &[(name, text)]).unwrap_err().to_string();

        assert!(message.starts_with("cannot use Salt's configuration file"), "{message}");
        assert!(message.contains(name) && message.contains(expected), "{message}");
    }
}

#[test]
fn the_minion_keeps_its_id() {
    for (main, cached, expected) in [
        ("", "\u{feff}web1.example.org\n", json!("web1.example.org")),
        ("id: 17", "web1", json!("17")),
        ("", "localhost", Value::Null),
        ("minion_id_caching: false", "web1", Value::Null),
    ] {
        let conversion = convert_files(&[("minion", main), ("minion_id", cached)]);

        assert_eq!(Value::from(conversion.keys)["id"], expected, "{main}");
    }

    let conversion = convert_files(&[("minion", "id_function: own.id")]);
    assert_eq!(class_of(&conversion, "id_function"), Some(Class::Unsupported));
}

#[test]
fn the_key_grains_overrides_the_file_and_the_port_changes_no_grain() {
    let main = "master: [m1, 'm2:7']\nmaster_port: 5506\ngrains: {role: db, bad: refused}";
    let files = [("minion", main), ("grains", "role: web\nactive: 'yes'\npython: '3.10'")];

    let conversion = convert_files(&files);

    assert_eq!(conversion.keys["master"], json!(["m1:5506", "m2:7"]));
    assert_eq!(
        conversion.keys["grains"],
        json!({"master": ["m1", "m2:7"], "role": "db", "active": "yes", "python": "3.10"})
    );
    let lost: Vec<String> = conversion.unsupported().map(ToString::to_string).collect();
    assert_eq!(
        lost,
        ["`grains:bad`: it was left out of the new configuration: the value is wrong"]
    );
}

#[test]
fn a_key_is_unsupported_only_if_its_value_changes_something() {
    for (text, key, expected) in [
        ("mine_enabled: true", "mine_enabled", Class::NotNeeded),
        ("mine_enabled: false", "mine_enabled", Class::Unsupported),
        ("schedule: {__mine_interval: {minutes: 60}}", "schedule", Class::NotNeeded),
        ("schedule: {nightly: {function: state.apply, days: 1}}", "schedule", Class::Converted),
        ("mysql.pass: sdb://vault/mysql", "mysql.pass", Class::Unsupported),
        ("file_roots: {__env__: [/srv/salt]}", "file_roots:__env__", Class::Unsupported),
        ("azurefs_update_interval: 9", "azurefs_update_interval", Class::NotNeeded),
        ("minion_memory_max: 1G", "minion_memory_max", Class::Differs),
        ("mysql.host: db", "mysql.host", Class::Kept),
        ("state_output: Changes", "state_output", Class::Converted),
        ("output: table", "output", Class::Differs),
        ("file_roots: {base: /srv/salt}", "file_roots:base", Class::Ignored),
        ("jinja_env: {autoescape: true}", "jinja_env:autoescape", Class::Ignored),
        ("retry_dns: 0", "retry_dns", Class::NotNeeded),
    ] {
        let conversion = convert_files(&[("minion", text)]);

        assert_eq!(class_of(&conversion, key), Some(expected), "{text}");
    }
}

#[test]
fn arbitrary_keys_stay_readable_and_our_own_keys_take_effect() {
    let main = "mysql.host: db\ncluster_name: blue\nca_fingerprint: abc\nregion: eu";

    let keys = convert_files(&[("minion", main)]).keys;

    let options = ["mysql.host", "cluster_name", "region"].map(|key| &keys["salt_options"][key]);
    assert_eq!(json!(options), json!(["db", "blue", "eu"]));
    assert_eq!(json!([keys["ca_fingerprint"], keys["region"]]), json!(["abc", "eu"]));
}

#[test]
fn a_disabled_master_becomes_a_local_client_without_masters() {
    let conversion = convert_files(&[("minion", "master: m1\nmaster_type: disable")]);

    assert_eq!(conversion.keys["file_client"], "local");
    assert_eq!(conversion.keys.get("master"), None);
    assert_eq!(conversion.keys["grains"]["master"], "m1");
}

#[test]
fn a_local_client_does_not_gain_salts_default_master() {
    let alone = convert_files(&[("minion", "file_client: local")]);
    let member = convert_files(&[("minion", "file_client: local\nmaster: m1")]);

    assert_eq!(alone.keys.get("master"), None);
    assert_eq!(alone.keys["grains"]["master"], "salt");
    assert!(member.keys.contains_key("master"));
}

#[test]
fn the_git_remotes_of_a_minion_keep_their_credentials() {
    let text = "fileserver_backend: [git]\n\
                gitfs_remotes: ['https://ada:hunter2@git.test/salt']\n\
                ext_pillar: [git: ['master git@git.test:pillar']]\n\
                git_pillar_privkey: /etc/salt/key";

    let conversion = convert_files(&[("minion", text)]);

    let options = json!([{"user": "ada"}, {"password": "hunter2"}]);
    assert_eq!(conversion.keys["gitfs_remotes"], json!([{"https://git.test/salt": options}]));
    assert_eq!(conversion.keys["git_pillar"], json!(["master git@git.test:pillar"]));
    assert_eq!(conversion.keys["git_pillar_privkey"], "/etc/salt/key");
    assert_eq!(conversion.unsupported().count(), 0);
}

#[test]
fn the_key_local_keeps_salt_call_away_from_the_masters() {
    for (text, class, file_client) in [
        ("local: true", Class::Converted, json!("local")),
        ("local: true\nfile_client: local", Class::NotNeeded, json!("local")),
        ("local: false", Class::NotNeeded, Value::Null),
        ("local: true\nmaster: m1", Class::Unsupported, Value::Null),
    ] {
        let conversion = convert_files(&[("minion", text)]);

        assert_eq!(class_of(&conversion, "local"), Some(class), "{text}");
        assert_eq!(conversion.keys.get("file_client").cloned().unwrap_or_default(), file_client);
    }
}

/// Imports the files of salt-cloud in `salt` into `output`.
fn import_cloud(salt: &TempDir, output: &TempDir) -> Option<crate::ImportReport> {
    let options = crate::ImportOptions {
        salt_dir: salt.path().into(),
        output_dir: output.path().into(),
        force: false,
        dry_run: false,
        salt_version: None,
    };
    crate::Import::prepare_cloud(&options).unwrap().map(|import| import.write().unwrap())
}

#[test]
fn cloud_files_are_imported_privately_and_without_missing_drivers() {
    use std::os::unix::fs::PermissionsExt;

    let salt = directory(&[
        ("cloud", "minion: {master: salt.example.org, log_level: info}\ninclude: more"),
        ("cloud.providers.d/a.conf", "aws: {driver: ec2, id: '0123', key: not-a-real-key}"),
        ("cloud.providers.d/b.conf", "google: {driver: gce}"),
        ("cloud.profiles", "db: {provider: google, size: big}\nweb: {extends: db, provider: aws}"),
        ("cloud.maps.d/good.map", "web:\n  - web-{{ 1 }}\n"),
        ("cloud.maps.d/login.map", "web:\n  - web-2:\n      password: not-a-real-password\n"),
    ]);
    let output = directory(&[]);

    let report = import_cloud(&salt, &output).unwrap();

    let lost = report.keys.iter().filter(|finding| finding.class == Class::Unsupported);
    assert_eq!(
        lost.map(|finding| finding.key.as_str()).collect::<Vec<_>>(),
        ["include", "map cloud.maps.d/login.map", "profile db", "provider google"]
    );
    assert!(report.to_text().contains("the driver gce is not supported"));
    assert!(!report.to_text().contains("not-a-real"));

    let written = |name: &str| crate::read_yaml(&output.path().join("cloud").join(name)).unwrap();
    assert_eq!(written("cloud"), json!({"minion": {"log_level": "info"}}));
    assert_eq!(
        written("cloud.providers"),
        json!({"aws": {"driver": "ec2", "id": "0123", "key": "not-a-real-key"}})
    );
    assert_eq!(written("cloud.profiles"), json!({"web": {"provider": "aws", "size": "big"}}));

    let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(report.files.iter().map(mode).collect::<Vec<_>>(), [0o600; 5]);
}

#[test]
fn a_broken_cloud_file_or_definition_is_left_out_alone() {
    let salt = directory(&[
        ("cloud.providers", "odd: text\naws: {driver: ec2}\ntwice: {driver: ec2}"),
        ("cloud.providers.d/a.conf", "key: [not-a-real-key"),
        ("cloud.providers.d/b.conf", "twice: {driver: lxc}"),
        ("cloud.profiles", "db: {provider: twice}\nweb: {provider: aws}"),
    ]);
    let output = directory(&[]);

    let text = import_cloud(&salt, &output).unwrap().to_text();

    for lost in ["provider odd in", "a.conf, line", "provider twice in", "profile db"] {
        assert!(text.contains(lost), "{lost}: {text}");
    }
    assert!(!text.contains("not-a-real"), "{text}");
    let written = |name: &str| crate::read_yaml(&output.path().join("cloud").join(name)).unwrap();
    assert_eq!(written("cloud.providers"), json!({"aws": {"driver": "ec2"}}));
    assert_eq!(written("cloud.profiles"), json!({"web": {"provider": "aws"}}));
}

#[test]
fn the_cloud_file_of_an_unused_package_is_not_imported() {
    let salt = directory(&[("cloud", "# log_level: info\n")]);
    assert_eq!(import_cloud(&salt, &directory(&[])), None);
}

#[test]
fn the_name_of_a_git_tag_keeps_its_spelling() {
    let main = "gitfs_base: 1.20\ntimeout: 1.50\ngitfs_remotes:\n- file:///a:\n  - base: 3.10\n";

    let config = read_files(Role::Master, &[("master", main)]).unwrap();

    assert_eq!(*config.get("gitfs_remotes"), json!([{"file:///a": [{"base": "3.10"}]}]));
    assert_eq!(*config.get("gitfs_base"), json!("1.20"));
    assert_eq!(*config.get("timeout"), json!(1.5));
}

/// Returns the key and the place of each finding of `class`, without the directory.
fn places(files: &[(&str, &str)], class: Class) -> (Conversion, Vec<String>) {
    let dir = directory(files);
    let conversion = convert_minion(&read(dir.path(), Role::Minion).unwrap(), &check);

    let prefix = format!("{}/", dir.path().display());
    let found = conversion.findings.iter().filter(|finding| finding.class == class);
    let found = found.map(|finding| format!("{} {}", finding.key, finding.place().unwrap()));
    let found = found.map(|line| line.replace(&prefix, "")).collect();
    (conversion, found)
}

#[test]
fn a_broken_included_file_is_skipped_with_its_line() {
    let files =
        [("minion.d/a.conf", "id: a"), ("minion.d/b.conf", "id: b\nid: c"), ("grains", "- web")];

    let (conversion, ignored) = places(&files, Class::Ignored);

    assert_eq!(conversion.keys["id"], "a");
    assert_eq!(ignored, ["b.conf (file) minion.d/b.conf:2", "grains (file) grains:1"]);
}

#[test]
fn a_refused_entry_is_left_out_alone_and_located_in_its_own_file() {
    let files = [
        ("minion.d/a.conf", "id: a\nnodegroups:\n  web: db\n  # db: old\n  db: refused"),
        ("minion.d/b.conf", "nodegroups:\n  mail: m*"),
    ];

    let (conversion, lost) = places(&files, Class::Unsupported);

    assert_eq!(conversion.keys["nodegroups"], json!({"web": "db", "mail": "m*"}));
    assert_eq!(lost, ["nodegroups:db minion.d/a.conf:5"]);
}

#[test]
fn a_schedule_runs_as_in_salt_or_the_difference_is_named() {
    let main = "schedule:\n  a:\n    function: test.ping\n    hours: 1.5\n    splay: 9\n    \
                note: x\n  b: {function: test.ping, cron: '0 2 * * *', until: '5:00'}";

    let (conversion, differences) = places(&[("minion", main)], Class::Differs);

    let schedules = &conversion.keys["schedule"];
    assert_eq!(schedules["a"], json!({"function": "test.ping", "hours": 1, "splay": 9}));
    assert_eq!(schedules["b"]["missed"], "skip");
    assert_eq!(class_of(&conversion, "schedule:a:note"), Some(Class::Ignored));
    assert_eq!(differences, ["schedule:a:splay minion:5", "schedule:b:until minion:7"]);
}

#[test]
fn a_function_of_the_mine_or_of_a_schedule_is_named_unless_it_is_built_in() {
    let main = "mine_functions:\n  test.ping: []\n  up: [mine_function: test.ping]\n  \
                groups: {mine_function: raid.list}\n  mine.flush: []\n\
                schedule: {a: {function: lvm.version, days: 1}}";

    let (conversion, lost) = places(&[("minion", main)], Class::Unsupported);

    assert_eq!(lost, ["mine_functions:mine.flush minion:5"]);
    assert_eq!(class_of(&conversion, "mine_functions:groups"), Some(Class::Differs));
    assert_eq!(class_of(&conversion, "schedule:a:function"), Some(Class::Differs));
}

#[test]
fn a_disabled_module_that_salt_has_ignored_is_named() {
    let main = "disable_modules: [cmd, useradd]\ndisable_states: [pip_state]";

    let (conversion, lost) = places(&[("minion", main)], Class::Unsupported);

    assert!(lost.is_empty(), "{lost:?}");
    assert_eq!(class_of(&conversion, "disable_modules:cmd"), Some(Class::Differs));
    assert_eq!(class_of(&conversion, "disable_modules:useradd"), None);
}

#[test]
fn the_release_is_that_of_salts_own_programs() {
    let dir = directory(&[
        ("onedir/salt-master", ""),
        ("onedir/lib/python3.10/site-packages/salt-3006.9.dist-info/METADATA", ""),
        ("venv/bin/salt-call", ""),
        ("venv/lib/python3/dist-packages/salt-3004.egg-info", ""),
        ("ours/saltern", ""),
        ("ours/lib/python3/dist-packages/salt-3000.egg-info", ""),
        ("bin/other", ""),
    ]);
    let link = |target, name| std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
    link("saltern", "ours/salt");
    link("../onedir/salt-master", "bin/salt-master");

    let found = ["bin", "venv/bin", "ours"].map(|name| {
        crate::version::behind_programs(&[dir.path().join(name)]).map(|found| found.release)
    });

    assert_eq!(found, [Some(3006), Some(3004), None]);
}

#[test]
fn the_release_sets_the_compatibility_or_is_reported_as_unknown() {
    let mut salt = read_files(Role::Minion, &[]).unwrap();
    salt.set_version(Some(3007));
    assert_eq!(convert_minion(&salt, &check).keys["salt_compatibility"], 3006);

    salt.release = Some(crate::version::Release::Unknown);
    let conversion = convert_minion(&salt, &check);
    assert_eq!(class_of(&conversion, "salt_compatibility"), Some(Class::Unchecked));
}
