//! Compares the state engine, using its real functions, with the results of stock Salt that are
//! recorded in `jepsen/salt/cases`.
//!
//! The file `known.txt` in that directory lists the known differences and their reasons. The test
//! fails on a new difference, and also on a listed difference that no longer exists.

use super::side::{answer, difference, list, salt_reference_path, text};
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each case file holds a request (the question) and the answers that stock Salt gave to it. Our
/// engine must give the same answers, except for the differences listed in `known.txt`.
#[test]
fn results_match_the_recorded_results_of_salt() {
    let root = salt_reference_path("cases");
    let mut differing = BTreeMap::new();
    let mut case_count = 0;
    let mut answer_count = 0;

    // Run every case, and collect the differences under the key "<case> <answer number>".
    for path in children(&root).iter().flat_map(|group| children(group)) {
        let name =
            path.strip_prefix(&root).expect("below").with_extension("").display().to_string();
        let (question, salt) = parse_case(&fs::read_to_string(&path).expect("a case"));
        let pairs = pair_items(salt, answer(&question));
        case_count += 1;
        answer_count += pairs.len();
        for (number, (salt, ours)) in (1..).zip(pairs) {
            if let Some(how) = difference(&salt, &ours) {
                differing.insert(format!("{name} {number}"), how);
            }
        }
    }

    println!(
        "{} cases with {} answers, of which {} differ",
        case_count,
        answer_count,
        differing.len()
    );
    assert!(case_count >= 199, "cases are missing");

    // The differences must be exactly those in known.txt.
    let known =
        parse_known_differences(&fs::read_to_string(root.join("known.txt")).expect("known.txt"));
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

/// Parses the text of `known.txt`. Returns the key `"<case> <answer number>"` of each known
/// difference.
fn parse_known_differences(file: &str) -> BTreeSet<String> {
    let lines = file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let answers = lines
        .map(|line| line.split_once(": ").expect("a reason").0.split_once(' ').expect("numbers"));
    answers
        .flat_map(|(name, numbers)| {
            numbers.split(' ').map(move |number| format!("{name} {number}"))
        })
        .collect()
}

/// Parses a case file into the input for the engine and Salt's recorded result. The README.md of
/// the cases describes the sections.
fn parse_case(case: &str) -> (Value, Value) {
    let mut question = Value::Null;
    let mut answer = Value::Null;
    let mut items = Vec::new();
    let json = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
    for section in case.strip_suffix('\n').unwrap_or(case).split("\n@@ ").skip(1) {
        let (head, body) = section
            .split_once('\n')
            .map_or((section, String::new()), |(head, body)| (head, format!("{body}\n")));

        // Each section begins with a line `@@ <kind> [<path>]`.
        match head.split_once(' ').unwrap_or((head, "")) {
            ("ask", _) => question = json(&body),
            ("answer", _) => answer = json(&body),
            ("file", path) => question["files"][path] = body.into(),
            ("pillar", path) => question["pillar_files"][path] = body.into(),
            ("each", _) => items.extend(body.lines().map(String::from)),
            ("item", _) => items.push(body),
            // A `text` section is output of the command line, whose own tests compare it.
            other => assert_eq!(other.0, "text"),
        }
    }

    // The `each` and `item` sections add to the input list of the case's operation.
    let key = match text(&question["do"]) {
        "dump" => "data",
        "load" => "texts",
        _ => "expressions",
    };
    let items = items.into_iter().map(Value::from);
    question[key] = list(&question[key]).iter().cloned().chain(items).collect();
    (question, answer)
}

/// Pairs up the items of Salt's result and our result for comparison. If they have no list of the
/// same length, returns the two complete results as a single pair.
fn pair_items(salt: Value, ours: Value) -> Vec<(Value, Value)> {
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
