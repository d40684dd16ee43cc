//! Compares random `file` states with stock Salt. Salt and Saltern each run the same state on their
//! own copy of a random directory, and must leave the same files behind.
//!
//! Set `SALTERN_FILE_CASES=5000` to run more cases.

use crate::files::random::RandomCase;
use crate::files::sandbox::{sh, snapshot};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The number of cases per run of Salt. It is limited because Salt lists the sources of all cases
/// for each `file.recurse`.
const BATCH: u32 = 100;

/// Creates the cases for `seeds` under `base` and runs them with stock Salt. Returns a JSON object
/// that maps each seed to Salt's result for that state.
fn run_with_salt(base: &Path, seeds: Range<u32>) -> Value {
    // Convert a case to Salt's high data, with the seed as the state ID.
    let declare = |seed: u32| {
        let case = RandomCase::new(base, seed);
        let arguments = case
            .arguments
            .as_object()
            .expect("a mapping")
            .iter()
            .map(|(key, value)| json!({key: value}));
        let (module, function) = case.function.split_once('.').expect("a module");
        (seed.to_string(), json!({module: Value::from_iter(arguments.chain([function.into()]))}))
    };

    // Use `state.high`, because `state.apply` crashes on file names that are not UTF-8 when it
    // stores its result.
    let high = Value::from_iter(seeds.map(declare));
    let root = base.join("srv");
    let request = json!({
        "do": "call",
        "function": "state.high",
        "args": [high],
        "roots": [root],
        "timeout_s": 900,
    });
    std::fs::write(base.join("question"), format!("{request}\n")).expect("written");
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt");

    // Python escapes the bytes of a non-UTF-8 name as lone surrogates, which the JSON parser
    // rejects.
    // `setup` installs stock Salt, and `salt-side` answers the request with it.
    let response = sh(base, &format!("'{tools}/setup' >&2; '{tools}/salt-side' <question"))
        .replace(r"\udc", r"\u00");
    let states = response.parse::<Value>().expect("JSON")["value"].take();
    states
        .as_object()
        .expect(&response)
        .values()
        .map(|state| (state["__id__"].as_str().expect("an id"), state.clone()))
        .collect()
}

/// Returns the known reason why Saltern may differ from Salt in this case, or `None` if both must
/// agree.
///
/// `salt_result` is Salt's result for the same case. Call this before Saltern applies the case,
/// because it inspects the original files. The pages in `ops/docs/reference/states/` list the same
/// differences.
fn known_difference(case: &RandomCase, salt_result: &Value) -> Option<&'static str> {
    let arguments = &case.arguments;
    let salt_comment = salt_result["comment"].as_str().unwrap_or_default();
    let path = Path::new(arguments["name"].as_str().expect("a name"));

    let text = std::fs::read_to_string(path).unwrap_or_default();
    let recursed = arguments["recurse"].to_string();

    // `key` is a state argument, and `word` is the entry of `recurse` that applies it recursively.
    let is_set_but_not_recursed =
        |(key, word)| !arguments[key].is_null() && !recursed.contains::<&str>(word);

    // Each arm recognizes one known difference and names it for the test's summary.
    Some(match case.function {
        _ if salt_comment.contains("An exception occurred") => "Salt crashes",
        "file.directory" if path.is_symlink() && !arguments["user"].is_null() => {
            "a link to a directory keeps its owner"
        }

        // `find` lists the symbolic links that lead to directories.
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
            if arguments["user"].is_number()
                && salt_comment.contains("unable to set ownership") =>
        {
            "the owner of a link is a number"
        }
        "file.managed" | "file.append" | "file.prepend" | "file.recurse" | "file.line"
            if is_dangling(path) =>
        {
            "a link that leads nowhere"
        }
        "file.directory" if salt_comment.contains("not specified, but configured") => {
            "recurse names an owner that is not given"
        }
        "file.directory"
            if arguments["recurse"].is_array()
                && salt_comment.contains("in the correct state")
                && [("user", "user"), ("group", "group"), ("dir_mode", "mode")]
                    .into_iter()
                    .any(is_set_but_not_recursed) =>
        {
            "Salt overlooks the directory itself"
        }
        "file.replace"
            if salt_result["changes"] != json!({})
                && (arguments["flags"] == 0 || arguments["flags"][0] == "DOTALL")
                && (arguments["append_if_not_found"] == true
                    || arguments["prepend_if_not_found"] == true) =>
        {
            "Salt adds the line in every run"
        }
        "file.keyvalue"
            if !text.is_empty()
                && !text.ends_with('\n')
                && salt_result["changes"].to_string().contains("<EOF>") =>
        {
            "Salt appends to an unfinished line"
        }

        // `case.run(true)` is a dry run by Saltern.
        "file.line"
            if arguments["content"] == " old"
                && text.contains("old")
                && case.run(true).result == Some(true) =>
        {
            "Salt adds the line in every run"
        }
        "file.line"
            if salt_result["changes"] == json!({})
                && case.run(true).changes.as_object().is_some_and(|changes| {
                    !changes.is_empty() && !changes.contains_key("diff")
                }) =>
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

/// Returns whether `path` is a symbolic link whose owner or group is not root.
fn is_foreign_link(path: &str) -> bool {
    std::fs::symlink_metadata(path)
        .is_ok_and(|metadata| metadata.is_symlink() && (metadata.uid(), metadata.gid()) != (0, 0))
}

fn is_dangling(path: &Path) -> bool {
    path.is_symlink() && !path.exists()
}

/// Runs the same random file states with stock Salt and with Saltern. Both must leave the same
/// files, unless the difference is a known one.
#[test]
fn random_file_states_leave_what_stock_salt_leaves() {
    let count: u32 =
        std::env::var("SALTERN_FILE_CASES").map_or(300, |count| count.parse().expect("a number"));
    let mut tally = BTreeMap::<&str, u32>::new();
    let mut differences = Vec::new();
    for seeds in (0..count.div_ceil(BATCH)).map(|batch| batch * BATCH..(batch + 1) * BATCH) {
        // Run the whole batch with Salt, then run each case with Saltern in a separate directory.
        let [salt_dir, saltern_dir] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let results = run_with_salt(salt_dir.path(), seeds.clone());
        for seed in seeds {
            let case = RandomCase::new(saltern_dir.path(), seed);
            let salt_result = &results[seed.to_string()];
            let known_reason = known_difference(&case, salt_result);
            let report = case.run(false);

            // Classify the case. A verdict of `None` is an unexplained difference.
            let salt_files = snapshot(&salt_dir.path().join(seed.to_string()));
            let saltern_files = snapshot(&case.dir);
            let is_equal = salt_files == saltern_files
                && (salt_result["changes"] == json!({})) == (report.changes == json!({}));
            let verdict = match (salt_result["result"].as_bool(), report.result) {
                (Some(false), Some(false)) => Some("refused by both"),
                (Some(true), Some(true)) if is_equal => Some("equal"),
                _ if report.comment.contains("who does not own the target") => {
                    Some("a link of another user")
                }
                _ => known_reason,
            };

            *tally.entry(verdict.unwrap_or("different")).or_default() += 1;
            if verdict.is_none() {
                let [salt_files, saltern_files] =
                    [&salt_files - &saltern_files, &saltern_files - &salt_files]
                        .map(|lines| Vec::from_iter(lines).join(" | "));
                differences.push(format!(
                    "{} {}\n  Salt: {} {} {salt_files}\n  here: {:?} {} {saltern_files}",
                    case.function,
                    case.arguments,
                    salt_result["result"],
                    salt_result["comment"],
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
