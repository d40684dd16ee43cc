//! Random states of `file` on random directories: stock Salt gets one copy and Saltern another, and
//! both have to leave the same behind.
//!
//! `SALTERN_FILE_CASES=5000` tries more.

use crate::files::random::Case;
use crate::files::sandbox::{sh, snapshot};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Cases in one run of Salt, which lists all sources for each `file.recurse`.
const BATCH: u32 = 100;

/// Salt's results by seed.
fn salt(base: &Path, seeds: Range<u32>) -> Value {
    let declare = |seed: u32| {
        let case = Case::new(base, seed);
        let arguments = case
            .arguments
            .as_object()
            .expect("a mapping")
            .iter()
            .map(|(key, value)| json!({key: value}));
        let (module, function) = case.function.split_once('.').expect("a module");
        (seed.to_string(), json!({module: Value::from_iter(arguments.chain([function.into()]))}))
    };

    // `state.apply` would die of the names that are no UTF-8, when it stores its result.
    let high = Value::from_iter(seeds.map(declare));
    let root = base.join("srv");
    let question = json!({"do": "call", "function": "state.high", "args": [high], "roots": [root], "timeout_s": 900});
    std::fs::write(base.join("question"), format!("{question}\n")).expect("written");
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt");

    // Python writes the bytes of a name that is no UTF-8 as halves of surrogate pairs.
    let answer = sh(base, &format!("'{tools}/setup' >&2; '{tools}/salt-side' <question"))
        .replace(r"\udc", r"\u00");
    let states = answer.parse::<Value>().expect("JSON")["value"].take();
    states
        .as_object()
        .expect(&answer)
        .values()
        .map(|state| (state["__id__"].as_str().expect("an id"), state.clone()))
        .collect()
}

/// Why Saltern may differ from Salt in this case, which has not run yet.
/// `ops/docs/reference/states-files.md` lists the same.
fn excuse(case: &Case, salts: &Value) -> Option<&'static str> {
    let arguments = &case.arguments;
    let said = salts["comment"].as_str().unwrap_or_default();
    let path = Path::new(arguments["name"].as_str().expect("a name"));

    let text = std::fs::read_to_string(path).unwrap_or_default();
    let recursed = arguments["recurse"].to_string();
    let is_passed_over =
        |(key, word)| !arguments[key].is_null() && !recursed.contains::<&str>(word);
    Some(match case.function {
        _ if said.contains("An exception occurred") => "Salt crashes",
        "file.directory" if path.is_symlink() && !arguments["user"].is_null() => {
            "a link to a directory keeps its owner"
        }
        "file.recurse"
            if !sh(
                &case.dir,
                &format!("find '{0}' '{0}/' -type l -xtype d || :", path.display()),
            )
            .is_empty() =>
        {
            "a link to a directory keeps its owner"
        }
        "file.recurse"
            if arguments["user"].is_number() && said.contains("unable to set ownership") =>
        {
            "the owner of a link is a number"
        }
        "file.managed" | "file.append" | "file.prepend" | "file.recurse" | "file.line"
            if is_dangling(path) =>
        {
            "a link that leads nowhere"
        }
        "file.directory" if said.contains("not specified, but configured") => {
            "recurse names an owner that is not given"
        }
        "file.directory"
            if arguments["recurse"].is_array()
                && said.contains("in the correct state")
                && [("user", "user"), ("group", "group"), ("dir_mode", "mode")]
                    .into_iter()
                    .any(is_passed_over) =>
        {
            "Salt overlooks the directory itself"
        }
        "file.replace"
            if salts["changes"] != json!({})
                && (arguments["flags"] == 0 || arguments["flags"][0] == "DOTALL")
                && (arguments["append_if_not_found"] == true
                    || arguments["prepend_if_not_found"] == true) =>
        {
            "Salt adds the line in every run"
        }
        "file.keyvalue"
            if !text.is_empty()
                && !text.ends_with('\n')
                && salts["changes"].to_string().contains("<EOF>") =>
        {
            "Salt appends to an unfinished line"
        }
        "file.line"
            if arguments["content"] == " old"
                && text.contains("old")
                && case.run(true).result == Some(true) =>
        {
            "Salt adds the line in every run"
        }
        "file.line"
            if salts["changes"] == json!({})
                && case
                    .run(true)
                    .changes
                    .as_object()
                    .is_some_and(|it| !it.is_empty() && !it.contains_key("diff")) =>
        {
            "Salt does not report a new file or mode"
        }
        "file.rename" if is_foreign_link(arguments["source"].as_str().unwrap_or_default()) => {
            "a moved link keeps its owner"
        }
        "ini.options_present"
            if text.matches('=').count() > 1 || text.matches("[s]").count() > 1 =>
        {
            "Salt drops repeated lines"
        }
        _ => return None,
    })
}

fn is_foreign_link(path: &str) -> bool {
    std::fs::symlink_metadata(path)
        .is_ok_and(|found| found.is_symlink() && (found.uid(), found.gid()) != (0, 0))
}

fn is_dangling(path: &Path) -> bool {
    path.is_symlink() && !path.exists()
}

#[test]
fn random_file_states_leave_what_stock_salt_leaves() {
    let count: u32 =
        std::env::var("SALTERN_FILE_CASES").map_or(300, |count| count.parse().expect("a number"));
    let mut tally = BTreeMap::<&str, u32>::new();
    let mut differences = Vec::new();
    for seeds in (0..count.div_ceil(BATCH)).map(|batch| batch * BATCH..(batch + 1) * BATCH) {
        let [theirs, ours] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let results = salt(theirs.path(), seeds.clone());
        for seed in seeds {
            let case = Case::new(ours.path(), seed);
            let salts = &results[seed.to_string()];
            let excuse = excuse(&case, salts);
            let report = case.run(false);

            let left = snapshot(&theirs.path().join(seed.to_string()));
            let right = snapshot(&case.dir);
            let is_equal =
                left == right && (salts["changes"] == json!({})) == (report.changes == json!({}));
            let verdict = match (salts["result"].as_bool(), report.result) {
                (Some(false), Some(false)) => Some("refused by both"),
                (Some(true), Some(true)) if is_equal => Some("equal"),
                _ if report.comment.contains("who does not own the target") => {
                    Some("a link of another user")
                }
                _ => excuse,
            };

            *tally.entry(verdict.unwrap_or("different")).or_default() += 1;
            if verdict.is_none() {
                let [left, right] =
                    [&left - &right, &right - &left].map(|lines| Vec::from_iter(lines).join(" | "));
                differences.push(format!(
                    "{} {}\n  Salt: {} {} {left}\n  here: {:?} {} {right}",
                    case.function,
                    case.arguments,
                    salts["result"],
                    salts["comment"],
                    report.result,
                    report.comment
                ));
            }
        }
    }

    println!("{tally:#?}");
    differences.sort();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(tally["equal"] > count / 2);
}
