//! Implements `state.shadow`, which compares a dry run of this minion with a dry run of the stock
//! salt-minion on the same host.
//!
//! Each side uses its own masters, files, grains and pillar. The comparison therefore covers the
//! whole migration, and not only the state engine.
//!
//! Both sides run with `test=True`. Salt's comments and changes are never quoted, because this
//! minion does not know Salt's secrets and cannot mask them.
//!
//! The content of a file that does not exist yet cannot be compared, because Salt does not report
//! it.

use super::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, FunctionOutput, FunctionResult, Invocation, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The Python code that runs stock `salt-call`. The program of that name is not used, because it
/// may be Saltern's replacement.
const SALT_CALL: &str =
    "import sys, salt.scripts; sys.argv[0] = 'salt-call'; salt.scripts.salt_call()";

impl Engine {
    /// Runs `state.shadow`, which dry-runs the same states with Saltern and with stock Salt.
    /// Returns the number of states that agree and a list of differences, with return code 1 if
    /// there are any.
    ///
    /// Fails if Saltern's run fails or Salt returns no states.
    pub(super) fn shadow(&self, args: &Args) -> FunctionResult {
        let given = |name: &str| Some((name.into(), args.get(name)?.clone()));
        let keywords: Map =
            ["mods", "queue", "saltenv", "pillarenv"].into_iter().filter_map(given).collect();
        let call = Invocation { function: "state.test".into(), keywords, ..Invocation::default() };
        let returned = self.call(&call)?;

        // A value that is not a mapping holds compile errors, which are returned as they are.
        let Some(ours) = returned.value.as_object() else { return Ok(returned) };
        let salt = self.test_with_salt(&call.keywords)?;

        // Compare every state that either side has.
        let mut differences = Vec::new();
        let only_in_salt = salt.iter().filter(|(tag, _)| !ours.contains_key(*tag));
        for (tag, state) in ours.iter().chain(only_in_salt) {
            if let Some(description) = describe_difference(salt.get(tag), ours.get(tag)) {
                differences.push(format!("{}: {description}", describe_state(tag, state)));
            }
        }

        let same = ours
            .iter()
            .filter(|(tag, state)| describe_difference(salt.get(*tag), Some(state)).is_none())
            .count();

        // Report the first position at which the two sides run their states in a different order.
        if let Some((salt_tag, tag)) = common_tags_in_run_order(&salt, ours)
            .into_iter()
            .zip(common_tags_in_run_order(ours, &salt))
            .find(|(a, b)| a != b)
        {
            differences.push(format!(
                "{}: the order differs, Salt runs {} before this state",
                describe_state(tag, &ours[tag]),
                describe_state(salt_tag, &ours[salt_tag])
            ));
        }

        Ok(FunctionOutput {
            retcode: (!differences.is_empty()).into(),
            value: json!({"same": same, "differences": differences}),
        })
    }

    /// Runs stock `salt-call state.apply test=True` with `keywords` as arguments, and returns its
    /// state results by tag.
    fn test_with_salt(&self, keywords: &Map) -> Result<Map, FunctionError> {
        let salt = &self.run_context.settings.salt;
        let python = salt.process.python().to_string_lossy();
        let program = Program::new(&*python)
            .args(["-I", "-c", SALT_CALL, "--out=json", "--out-indent=-1", "--log-level=quiet"])
            .args(salt.config_dir.iter().map(|dir| format!("--config-dir={dir}")))
            .args(["state.apply", "test=True"])
            .args(keywords.iter().map(|(name, value)| format!("{name}={value}")))
            .timeout(Some(Duration::from_secs(salt.process.timeout_seconds)));
        let output = self.host.query(&program)?;

        // Parse only the last line, because Salt's modules may print other text before the result.
        let printed: Value =
            output.stdout.lines().last().and_then(|line| line.parse().ok()).unwrap_or_default();
        printed["local"].as_object().cloned().ok_or_else(|| {
            failed(format!(
                "stock Salt returned no state results ({python}, exit code {}); run Salt's own \
                 `salt-call state.apply test=True` to see why, and check salt_python and \
                 salt_config_dir",
                output.retcode
            ))
        })
    }
}

/// Describes a state by its source location, function and ID. `tag` is its key in Salt's return,
/// and `state` is its result.
fn describe_state(tag: &str, state: &Value) -> String {
    let parts: Vec<&str> = tag.split("_|-").collect();
    let location = state["__source__"].as_str().or(state["__sls__"].as_str()).unwrap_or("(no SLS)");
    format!("{location} {}.{} '{}'", parts[0], parts[parts.len() - 1], parts.get(1).unwrap_or(&""))
}

/// Describes how Salt's and Saltern's dry-run results for one state differ, or returns `None` if
/// they agree. An argument is `None` if that side does not have the state.
fn describe_difference(salt: Option<&Value>, ours: Option<&Value>) -> Option<String> {
    let [salt_verdict, our_verdict] =
        [salt, ours].map(|state| match state.map(|state| &state["result"]) {
            None => "does not have this state",
            Some(Value::Null) => "would make changes",
            Some(Value::Bool(true)) => "would make no changes",
            Some(_) => "fails",
        });

    if salt_verdict != our_verdict {
        return Some(format!("Salt {salt_verdict}, Saltern {our_verdict}"));
    }

    // The results agree, so compare the predicted changes.
    let salt = &salt?["changes"];
    let ours = &ours?["changes"];
    let mut differing: Vec<String> = differing_aspects(salt, ours).map(String::from).collect();

    // `file.recurse` and `file.directory` have changes for each path.
    let paths: BTreeSet<&String> =
        [salt, ours].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect();
    for path in paths.into_iter().filter(|path| path.starts_with('/')) {
        differing.extend(
            differing_aspects(&salt[path], &ours[path]).map(|aspect| format!("{aspect} of {path}")),
        );
    }

    (!differing.is_empty()).then(|| {
        format!(
            "Salt and Saltern would both make changes, but differ in {}",
            differing.join(" and ")
        )
    })
}

/// Compares Salt's and Saltern's predicted changes to one file, and returns the keys that differ,
/// such as `diff` or `mode`. For a new file only the name is compared, because Salt reports nothing
/// else.
fn differing_aspects(salt: &Value, ours: &Value) -> impl Iterator<Item = &'static str> {
    let is_new = [salt, ours].iter().any(|changes| changes.get("newfile").is_some());
    let aspects: &'static [&'static str] =
        if is_new { &["newfile"] } else { &["diff", "mode", "user", "group"] };
    aspects
        .iter()
        .copied()
        .filter(move |key| normalize_change(key, &salt[*key]) != normalize_change(key, &ours[*key]))
}

/// Reduces one entry of a state's changes to a form that can be compared between Salt and Saltern.
///
/// A diff becomes the net number of times that each line is added, because two programs may find
/// different diffs between the same texts. Any other value is compared as text.
fn normalize_change<'a>(key: &str, change: &'a Value) -> BTreeMap<&'a str, i64> {
    let text = change.as_str().unwrap_or_default();
    let mut counts = BTreeMap::new();
    if key != "diff" || !text.starts_with("---") {
        return [(text, 1)].into();
    }

    for line in text.lines().skip(2).filter(|line| line.starts_with(['+', '-'])) {
        *counts.entry(&line[1..]).or_default() += if line.starts_with('+') { 1 } else { -1 };
    }

    counts.retain(|_, count| *count != 0);
    counts
}

/// Returns the tags of the states that are in both `states` and `others`, in the order in which
/// they ran in `states`.
fn common_tags_in_run_order<'a>(states: &'a Map, others: &Map) -> Vec<&'a String> {
    let mut tags: Vec<&String> = states.keys().filter(|tag| others.contains_key(*tag)).collect();
    tags.sort_by_key(|tag| states[*tag]["__run_num__"].as_u64());
    tags
}
