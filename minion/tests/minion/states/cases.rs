//! Compares the state engine, using its real functions, with the results of stock Salt that are
//! recorded in `jepsen/salt/cases`.
//!
//! The file `known.txt` in that directory lists the known differences and their reasons. The test
//! fails on a new difference, and also on a listed difference that no longer exists.

use super::side::{answer, difference, is_refusal, list, salt_reference_path, text};
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The case that records the names in Salt's Jinja2 and Python. Our engine is not asked, because it
/// would answer for the libraries of this machine.
const NAMES_CASE: &str = "jinja/names.case";

/// A question, and the answers of both releases of Salt.
struct Case {
    question: Value,
    answer: Value,
    answer_3006: Value,
}

/// Each case file holds a request (the question) and the answers that stock Salt gave to it. Our
/// engine must give the same answers, except for the differences listed in `known.txt`.
#[test]
fn results_match_the_recorded_results_of_salt() {
    let root = salt_reference_path("cases");
    let mut differing = BTreeMap::new();
    let mut case_count = 0;
    let mut answer_count = 0;

    // Run every case, and collect the differences under the key "<case> <answer number>".
    let paths = children(&root).into_iter().flat_map(|group| children(&group));
    for path in paths.filter(|path| !path.ends_with(NAMES_CASE)) {
        let name =
            path.strip_prefix(&root).expect("below").with_extension("").display().to_string();
        let case = parse_case(&fs::read_to_string(&path).expect("a case"));
        case_count += 1;
        for (release, salt, other_salt) in
            [(3008, &case.answer, &case.answer_3006), (3006, &case.answer_3006, &case.answer)]
        {
            let mut question = case.question.clone();
            // The options of `dump` are the emitter's, and not a minion's.
            if question["do"] != "dump" {
                question["options"]["salt_compatibility"] = release.into();
            }
            let differences = compare(salt, other_salt, &answer(&question));
            answer_count += differences.len();

            // A difference that shows only with 3006 has the key "<case>@3006 <answer number>".
            for (number, how) in (1..).zip(differences) {
                let key = format!("{name} {number}");
                let Some(how) = how.filter(|_| !differing.contains_key(&key)) else { continue };
                let key = if release == 3006 { format!("{name}@3006 {number}") } else { key };
                differing.insert(key, how);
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

#[test]
fn each_filter_test_global_and_method_of_jinja_has_a_case() {
    let root = salt_reference_path("cases");
    let read = |path: PathBuf| parse_case(&fs::read_to_string(path).expect("a case"));
    let cases = children(&root).into_iter().flat_map(|group| children(&group)).map(read);
    let asked: String = cases.map(|case| case.question["expressions"].to_string()).collect();
    let is_asked = |usage: &str| {
        asked
            .split(usage)
            .skip(1)
            .any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };

    let names = &read(root.join(NAMES_CASE)).answer["data"][0];
    let mut missing = Vec::new();
    for (kind, prefix) in [("filters", "|"), ("tests", " is "), ("globals", ""), ("methods", ".")] {
        for name in text(&names[kind]).split(' ') {
            // A test such as `<` can only be named in a string.
            let is_word = name.starts_with(char::is_alphabetic);
            let usage = if is_word { format!("{prefix}{name}") } else { format!("'{name}'") };
            missing.extend((!is_asked(&usage)).then_some(usage));
        }
    }
    assert_eq!(missing, [""; 0]);
}

/// Returns the file and the question of each case.
pub(super) fn questions() -> Vec<(PathBuf, Value)> {
    let groups = children(&salt_reference_path("cases"));
    let read = |path: PathBuf| {
        let case = parse_case(&fs::read_to_string(&path).expect("a case"));
        (path, case.question)
    };
    groups.iter().flat_map(|group| children(group)).map(read).collect()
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
fn parse_case(case: &str) -> Case {
    let mut answer_3006 = None;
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
            ("answer", "3006") => answer_3006 = Some(json(&body)),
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
    let answer_3006 = answer_3006.unwrap_or_else(|| answer.clone());
    Case { question, answer, answer_3006 }
}

/// Compares our answer with that of one release of Salt, item by item if both have a list of the
/// same length. Returns the difference of each item. `other_salt` is the other release's answer.
fn compare(salt: &Value, other_salt: &Value, ours: &Value) -> Vec<Option<String>> {
    let comparable = |key: &&str| {
        !list(&salt[*key]).is_empty() && list(&salt[*key]).len() == list(&ours[*key]).len()
    };
    match ["texts", "data", "lows", "states"].into_iter().find(comparable) {
        Some(key) => (0..list(&salt[key]).len())
            .map(|at| compare_item(&salt[key][at], &other_salt[key][at], &ours[key][at]))
            .collect(),
        None => vec![compare_item(salt, other_salt, ours)],
    }
}

/// Describes how one item of our answer differs from Salt's, or returns `None` if it is right.
fn compare_item(salt: &Value, other_salt: &Value, ours: &Value) -> Option<String> {
    // The comparison with the other release checks the value.
    if is_refusal(salt) && !is_refusal(other_salt) {
        return is_refusal(ours).then(|| format!("the other release accepts this: {ours}"));
    }

    // A state may have warnings where Salt is silent.
    let mut ours = ours.clone();
    if let Some(state) = ours.as_object_mut().filter(|state| state.contains_key("function"))
        && salt.get("warnings").is_none()
    {
        state.shift_remove("warnings");
    }
    difference(salt, &ours)
}
