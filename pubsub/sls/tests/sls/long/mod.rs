//! Compares reaction files and orchestrations with stock Salt, and public trees with themselves.

mod honest_data;

use super::public_trees::{compile_orchestration, unmarked};
use super::reactions::{described, files_below, public_files, render_event, sample_events};
use super::renderer;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// The directory of the scripts that install and run stock Salt.
const SALT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt");

/// Parts of the errors that this test expects: the options that Saltern refuses, and the functions
/// that a template can call only on a real master.
const EXPECTED_ERRORS: [&str; 3] =
    ["does not support the option", "'saltutil.runner'", "'environ.get'"];

/// Runs `command`, and returns its standard output. Panics if it fails.
fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Compares the files in `tests/reactions`, and those of the public trees in the directory
/// `SALTERN_REACTIONS`, if that is set. Prints the result for each file and event.
#[test]
fn reaction_files_give_the_same_calls_as_in_salt() {
    // Files in Python are left out, because they do their work while Salt renders them.
    let mut files = files_below(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reactions"));
    files.extend(public_files());
    let python = output_of(&mut Command::new(format!("{SALT}/setup")));

    let mut compared = BTreeSet::new();
    let mut different = BTreeSet::new();
    for (tag, data) in sample_events() {
        let mut salt = Command::new(python.trim());
        salt.args([format!("{SALT}/reactions"), tag.clone(), data.to_string()]);
        salt.args(files.iter().map(|(path, _)| path));
        let expected: BTreeMap<String, Vec<Value>> =
            serde_json::from_str(&output_of(&mut salt)).unwrap();

        for (path, source) in &files {
            let theirs = &expected[path];
            let verdict = match calls_of(source, &tag, &data) {
                Ok(ours) if ours.is_empty() && theirs.is_empty() => "no calls".into(),
                Ok(ours) if are_same(&ours, theirs) => {
                    compared.insert(path);
                    "same calls".into()
                }
                Err(message) if theirs.is_empty() => format!("fails in Salt too: {message}"),
                Err(message) if EXPECTED_ERRORS.iter().any(|part| message.contains(part)) => {
                    format!("refused: {message}")
                }
                ours => {
                    different.insert(path);
                    format!("DIFFERENT: {ours:?}, but in Salt {theirs:?}")
                }
            };
            println!("{path} for {tag}: {verdict}");
        }
    }

    println!("{} of {} files give the same calls", compared.len(), files.len());
    assert!(different.is_empty() && compared.len() >= 5, "{different:?}");
}

/// Returns the ID and the description of each call that the file `source` makes for an event.
fn calls_of(source: &str, tag: &str, data: &Value) -> Result<Vec<(String, Value)>, String> {
    let calls = render_event(&renderer(&[("r.sls", source)]), "r.sls", tag, data)?;
    calls.into_iter().map(|call| Ok((call.id, unmarked(described(&call.request?))))).collect()
}

/// Returns whether Salt makes the same calls. It keeps no order, and drops all but one function of
/// a type under one ID.
fn are_same(ours: &[(String, Value)], theirs: &[Value]) -> bool {
    let ids: BTreeSet<_> = ours.iter().map(|(id, _)| id).collect();
    theirs.iter().all(|call| ours.iter().any(|(_, own)| own == call))
        && (ids.len()..=ours.len()).contains(&theirs.len())
}

/// Compares the orchestrations of the trees in the directory `SALTERN_ORCHESTRATIONS`, which
/// `jepsen/salt/orchestrations.json` lists. Prints the result for each tree.
#[test]
fn orchestrations_of_public_trees_have_the_same_steps_as_in_salt() {
    let Ok(dir) = std::env::var("SALTERN_ORCHESTRATIONS") else {
        saltern_skip::skip("SALTERN_ORCHESTRATIONS is not set (see jepsen/salt/README.md)");
    };
    let trees: BTreeMap<String, Value> =
        serde_json::from_str(include_str!("../../../../../jepsen/salt/orchestrations.json"))
            .unwrap();
    let python = output_of(&mut Command::new(format!("{SALT}/setup")));

    let mut differences = Vec::new();
    for (name, tree) in &trees {
        let mut salt = Command::new(python.trim());
        salt.arg(format!("{SALT}/orchestrations")).args([name, &dir]);
        let expected: BTreeMap<String, Value> =
            serde_json::from_str(&output_of(&mut salt)).unwrap();

        let root = format!("{dir}/{name}/{}", tree["root"].as_str().unwrap());
        let mut step_counts = Vec::new();
        for (sls, theirs) in &expected {
            match compile_orchestration(&root, tree, sls) {
                Ok(ours) if ours == *theirs => step_counts.push(ours.as_array().unwrap().len()),
                Err(_) if theirs.is_string() => {}
                ours => differences.push(format!("{name}, {sls}: {ours:?}, but in Salt {theirs}")),
            }
        }

        let (same, steps) = (step_counts.len(), step_counts.iter().sum::<usize>());
        println!("{name}: {same} of {} files give the same {steps} steps", expected.len());
        assert!(steps > 0, "{name} has no orchestration that compiles: {differences:#?}");
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
