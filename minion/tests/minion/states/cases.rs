//! The recorded answers of stock Salt in `jepsen/salt/cases`, asked of the engine with the real
//! functions.
//!
//! `known.txt` there lists what differs, and why. A new difference fails, and so does a line that
//! is no longer true.

use super::side::{answer, difference, list, reference, text};
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn the_recorded_answers_of_salt_are_ours() {
    let root = reference("cases");
    let mut differing = BTreeMap::new();
    let mut counts = (0, 0);
    for path in children(&root).iter().flat_map(|group| children(group)) {
        let name =
            path.strip_prefix(&root).expect("below").with_extension("").display().to_string();
        let (question, salt) = parse(&fs::read_to_string(&path).expect("a case"));
        let pairs = paired(salt, answer(&question));
        counts = (counts.0 + 1, counts.1 + pairs.len());
        differing.extend((1..).zip(pairs).filter_map(|(number, (salt, ours))| {
            Some((format!("{name} {number}"), difference(&salt, &ours)?))
        }));
    }

    println!("{} cases with {} answers, of which {} differ", counts.0, counts.1, differing.len());
    assert!(counts.0 >= 199, "cases are missing");
    let known = known(&fs::read_to_string(root.join("known.txt")).expect("known.txt"));
    let new: String = differing
        .iter()
        .filter(|(name, _)| !known.contains(*name))
        .map(|(name, how)| format!("{name} {how}\n"))
        .collect();
    let stale: Vec<&String> = known.iter().filter(|name| !differing.contains_key(*name)).collect();
    assert!(
        new.is_empty() && stale.is_empty(),
        "{new}equal now, and still in known.txt: {stale:?}"
    );
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("listed").path()).collect()
}

/// `case number` for each answer that a line names.
fn known(file: &str) -> BTreeSet<String> {
    let lines = file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let answers = lines
        .map(|line| line.split_once(": ").expect("a reason").0.split_once(' ').expect("numbers"));
    answers
        .flat_map(|(name, numbers)| {
            numbers.split(' ').map(move |number| format!("{name} {number}"))
        })
        .collect()
}

/// The question and Salt's answer; README.md of the cases describes the sections.
fn parse(case: &str) -> (Value, Value) {
    let mut question = Value::Null;
    let mut answer = Value::Null;
    let mut items = Vec::new();
    let json = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
    for section in case.strip_suffix('\n').unwrap_or(case).split("\n@@ ").skip(1) {
        let (head, body) = section
            .split_once('\n')
            .map_or((section, String::new()), |(head, body)| (head, format!("{body}\n")));
        match head.split_once(' ').unwrap_or((head, "")) {
            ("ask", _) => question = json(&body),
            ("answer", _) => answer = json(&body),
            ("file", path) => question["files"][path] = body.into(),
            ("pillar", path) => question["pillar_files"][path] = body.into(),
            ("each", _) => items.extend(body.lines().map(String::from)),
            ("item", _) => items.push(body),
            // The command line prints it, and its tests compare it.
            other => assert_eq!(other.0, "text"),
        }
    }

    let key = match text(&question["do"]) {
        "dump" => "data",
        "load" => "texts",
        _ => "expressions",
    };
    let items = items.into_iter().map(Value::from);
    question[key] = list(&question[key]).iter().cloned().chain(items).collect();
    (question, answer)
}

/// Two answers item by item, or whole if they have not the same number of items.
fn paired(salt: Value, ours: Value) -> Vec<(Value, Value)> {
    let comparable = |key: &&str| {
        !list(&salt[*key]).is_empty() && list(&salt[*key]).len() == list(&ours[*key]).len()
    };
    match ["texts", "data", "lows", "states"].into_iter().find(comparable) {
        Some(key) => {
            list(&salt[key]).iter().cloned().zip(list(&ours[key]).iter().cloned()).collect()
        }
        None => vec![(salt, ours)],
    }
}
