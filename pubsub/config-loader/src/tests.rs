//! Tests of the loader, with the keys of a made-up program.

use crate::{ConfigLoadError, Schema, load, read_flags, salt, unknown};
use serde::Deserialize;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

crate::keys! {
    /// The keys of the made-up program.
    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct ServerKeys {
        section "All" {
            /// The name of the server.
            #[key(Text, unset = "The host name.", example = "web")]
            name: String,

            /// The port that the server listens on.
            #[key(Integer, default = "80")]
            port: u16,

            /// Whether the server logs each request.
            #[key(Boolean, default = "false")]
            verbose: bool,

            /// The other names of the server.
            #[key(List, default = "[]")]
            aliases: Vec<String>,
        }
    }
}

impl Schema for ServerKeys {
    const ROLE: salt::Role = salt::Role::Minion;
    const DEFAULT_FILE: &'static str = "/nowhere/server.yaml";
    const DROP_IN_EXTENSIONS: &'static [&'static str] = &["yaml"];
    const VARIABLE_PREFIX: &'static str = "SERVER_";
    const RESERVED_VARIABLES: &'static [&'static str] = &["SERVER_CONFIG"];

    fn drop_in_dir(main_file: &Path) -> PathBuf {
        main_file.with_extension("d")
    }

    fn parse_yaml(text: &str) -> Result<Self, Box<serde_saphyr::Error>> {
        Ok(serde_saphyr::from_str(text)?)
    }
}

/// Writes `files` into a temporary directory, and loads the file `server.yaml` there.
fn load_files(files: &[(&str, &str)]) -> Result<ServerKeys, ConfigLoadError> {
    let dir = TempDir::new().expect("a directory");
    fs::create_dir(dir.path().join("server.d")).expect("the drop-in directory");
    for (name, text) in files {
        fs::write(dir.path().join(name), text).expect("a file");
    }

    load(Some(dir.path().join("server.yaml").as_path()), [])
}

/// Loads one environment variable, without any file.
fn load_variable(name: &str, text: &str) -> Result<ServerKeys, ConfigLoadError> {
    load(None, [(name.to_owned(), text.to_owned())])
}

#[test]
fn drop_ins_override_the_main_file_in_the_order_of_their_names() {
    let files = [
        ("server.yaml", "name: main\nport: 1\nverbose: true\n"),
        ("server.d/20.yaml", "name: second\n"),
        ("server.d/10.yaml", "name: first\nport: 2\n"),
        ("server.d/30.yaml", "---\n# only a comment\n"),
        ("server.d/40.yaml.bak", "name: skipped\n"),
    ];

    let keys = load_files(&files).expect("valid files");

    assert_eq!(keys.name.as_deref(), Some("second"));
    assert_eq!(keys.port, Some(2));
    assert_eq!(keys.verbose, Some(true));
}

#[test]
fn only_the_default_file_may_be_missing() {
    assert_eq!(load::<ServerKeys>(None, []).expect("no file"), ServerKeys::default());
    assert!(matches!(load_files(&[]), Err(ConfigLoadError::Read { .. })));
}

#[test]
fn unknown_keys_of_all_files_are_reported_together() {
    let files = [
        ("server.yaml", "name: main\nverbos: true\npki_dir: /etc/pki\n"),
        ("server.d/10.yaml", "something_else: 1\n"),
    ];

    let message = load_files(&files).expect_err("unknown keys").to_string();

    assert_eq!(message.lines().count(), 3, "{message}");
    for expected in [
        "server.yaml:2: unknown key `verbos`; did you mean `verbose`?",
        "server.yaml:3: `pki_dir` is a Salt option that is not needed; remove it, because",
        "10.yaml:1: unknown key `something_else`; move it under `salt_options` if modules",
    ] {
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn the_advice_is_to_remove_a_key_only_if_it_is_not_needed() {
    for row in salt::ROWS.iter().filter(|row| row.roles.contains(&ServerKeys::ROLE)) {
        for name in row.names().filter(|name| !name.contains('*')) {
            let advice = unknown::explain::<ServerKeys>(name);

            let is_not_needed = row.handling == salt::Handling::NotNeeded;
            let says_remove = advice.replace("remove its ", "").contains("remove it");
            assert_eq!(says_remove, is_not_needed, "{advice}");
            assert!(advice.len() < 250, "{advice}");
        }
    }

    for (key, expected) in [
        ("backup_mode", "is a Salt option; move it under `salt_options`"),
        ("master_port", "is a Salt option that has another form; specify the port"),
        ("mine_enabled", "is a Salt option that is not supported: the minion always updates"),
        ("mysql.host", "move it under `salt_options` if modules or templates read it"),
    ] {
        let advice = unknown::explain::<ServerKeys>(key);
        assert!(advice.contains(expected), "{advice}");
    }
}

#[test]
fn a_variable_is_parsed_by_the_type_of_its_key() {
    let read = |name: &str, text: &str| load_variable(name, text).expect("a valid variable");

    assert_eq!(read("SERVER_NAME", "007").name.as_deref(), Some("007"));
    assert_eq!(read("SERVER_PORT", " 8080").port, Some(8080));
    assert_eq!(read("SERVER_VERBOSE", "true").verbose, Some(true));
}

#[test]
fn empty_reserved_and_foreign_variables_are_skipped() {
    for (name, text) in [("SERVER_PORT", ""), ("SERVER_CONFIG", "a.yaml"), ("PORT", "1")] {
        assert_eq!(load_variable(name, text).expect(name), ServerKeys::default());
    }
}

#[test]
fn an_invalid_variable_is_named_with_its_problem() {
    for (name, text, expected) in [
        ("SERVER_PORT", "many", "\"many\": expected a non-negative integer"),
        ("SERVER_PORT", "70000", "70000"),
        ("SERVER_VERBOSE", "yes", "\"yes\": expected true or false"),
        ("SERVER_ALIASES", "a", "this key can only be set in a configuration file"),
        ("SERVER_VERBOS", "true", "did you mean `verbose`?"),
    ] {
        let message = load_variable(name, text).expect_err(name).to_string();

        assert!(message.starts_with(&format!("environment variable {name}: ")), "{message}");
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn an_invalid_flag_is_named_with_its_problem() {
    let error = read_flags::<ServerKeys>(&[("port", "many")]).expect_err("not a number");

    assert_eq!(
        error.to_string(),
        "--port: invalid value \"many\": expected a non-negative integer"
    );
}
