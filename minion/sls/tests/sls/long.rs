//! Compares reaction files with stock Salt's reactor.

use super::reactions::{TAG, described, event, render_file};
use super::renderer;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// The directory of the scripts that install and run stock Salt.
const SALT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt");

/// Parts of the errors that this test expects. It has no masters, so templates can call no runner.
const EXPECTED_ERRORS: [&str; 2] = ["returners are not available", "'saltutil.runner'"];

/// Runs `command`, and returns its standard output. Panics if it fails.
fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Compares the files in `tests/reactions`, and those of the public trees in the directory
/// `SALTERN_REACTIONS`, if that is set.
#[test]
fn reaction_files_give_the_same_calls_as_in_salt() {
    let mut find = Command::new("find");
    find.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reactions"));
    find.args(std::env::var_os("SALTERN_REACTIONS")).args(["-path", "*react*/*.sls"]);

    // A file in Python does its work while it is rendered, so Salt must not render it here.
    let read = |path: &str| (path.to_owned(), std::fs::read_to_string(path).unwrap());
    let mut sources: BTreeMap<String, String> = output_of(&mut find).lines().map(read).collect();
    sources.retain(|_, source| !source.starts_with("#!py"));

    let python = output_of(&mut Command::new(format!("{SALT}/setup")));
    let text = Value::from("hello");
    let mut salt = Command::new(python.trim());
    salt.args([format!("{SALT}/reactions"), TAG.into(), event(&text).to_string()]);
    let expected: BTreeMap<String, Vec<Value>> =
        serde_json::from_str(&output_of(salt.args(sources.keys()))).unwrap();

    let mut compared = 0;
    for (path, source) in &sources {
        let calls = render_file(&renderer(&[("r.sls", source.as_str())]), "r.sls", &text);
        let ids: BTreeSet<_> = calls.iter().flatten().map(|call| call.id.clone()).collect();
        let requests: Result<Vec<_>, String> =
            calls.and_then(|calls| calls.into_iter().map(|call| call.request).collect());
        let ours: Vec<Value> = match requests {
            Ok(requests) => requests.iter().map(described).collect(),
            Err(message) => {
                assert!(EXPECTED_ERRORS.iter().any(|part| message.contains(part)), "{message}");
                println!("refused {path}: {message}");
                continue;
            }
        };

        // Salt keeps no order, and drops all but one function of a type under one ID.
        let theirs = &expected[path];
        assert!(theirs.iter().all(|call| ours.contains(call)), "{path}: {theirs:?} {ours:?}");
        assert!(theirs.len() == ours.len() || ids.len() < ours.len(), "{path}: {ours:?}");
        compared += 1;
    }

    println!("{compared} of {} files give the same calls", sources.len());
    assert!(compared >= 5);
}
