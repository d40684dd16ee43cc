//! `state.shadow`: holds what this minion would do against what the stock salt-minion of the same
//! host would do.
//!
//! Each side has its own masters, files, grains and pillar, so all of a migration is compared, not
//! only the engine.
//!
//! **Invariants.** Both sides run with `test=True`. Salt's comments and changes are never quoted:
//! its secrets are not known here.
//!
//! **Caveats.** Salt does not tell the content of a file that is yet to be made.

use super::engine::{Engine, failed};
use saltern_modules::{Args, FunctionError, Invocation, Outcomes, Program, Returned};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Stock `salt-call`. The program of that name may be ours.
const SALT_CALL: &str =
    "import sys, salt.scripts; sys.argv[0] = 'salt-call'; salt.scripts.salt_call()";

impl Engine {
    pub(super) fn shadow(&self, args: &Args) -> Outcomes {
        let given = |name: &str| Some((name.into(), args.get(name)?.clone()));
        let keywords: Map =
            ["mods", "queue", "saltenv", "pillarenv"].into_iter().filter_map(given).collect();
        let call = Invocation { function: "state.test".into(), keywords, ..Invocation::default() };
        let returned = self.call(&call)?;

        let Some(ours) = returned.value.as_object() else { return Ok(returned) };
        let salt = self.test_with_salt(&call.keywords)?;
        let mut differences = Vec::new();
        for (tag, state) in
            ours.iter().chain(salt.iter().filter(|(tag, _)| !ours.contains_key(*tag)))
        {
            differences.extend(
                difference(salt.get(tag), ours.get(tag))
                    .map(|how| format!("{}: {how}", name(tag, state))),
            );
        }

        let same = ours
            .iter()
            .filter(|(tag, state)| difference(salt.get(*tag), Some(state)).is_none())
            .count();

        if let Some((theirs, tag)) =
            order(&salt, ours).into_iter().zip(order(ours, &salt)).find(|(a, b)| a != b)
        {
            differences.push(format!(
                "{}: Salt runs {} before it",
                name(tag, &ours[tag]),
                name(theirs, &ours[theirs])
            ));
        }

        Ok(Returned {
            retcode: (!differences.is_empty()).into(),
            value: json!({"same": same, "differences": differences}),
        })
    }

    fn test_with_salt(&self, keywords: &Map) -> Result<Map, FunctionError> {
        let salt = &self.sources.settings.salt;
        let python = salt.process.python().to_string_lossy();
        let program = Program::new(&*python)
            .args(["-I", "-c", SALT_CALL, "--out=json", "--out-indent=-1", "--log-level=quiet"])
            .args(salt.config_dir.iter().map(|dir| format!("--config-dir={dir}")))
            .args(["state.apply", "test=True"])
            .args(keywords.iter().map(|(name, value)| format!("{name}={value}")))
            .timeout(Some(Duration::from_secs(salt.process.timeout_seconds)));
        let ran = self.host.query(&program)?;

        // Modules may print before it.
        let printed: Value =
            ran.stdout.lines().last().and_then(|line| line.parse().ok()).unwrap_or_default();
        printed["local"].as_object().cloned().ok_or_else(|| {
            failed(format!(
                "stock Salt gave no states ({python}, exit code {}): \
                 its `salt-call state.apply test=True` tells why; \
                 see salt_python and salt_config_dir",
                ran.retcode
            ))
        })
    }
}

/// Where a state stands, its function and its ID.
fn name(tag: &str, state: &Value) -> String {
    let parts: Vec<&str> = tag.split("_|-").collect();
    let place = state["__source__"].as_str().or(state["__sls__"].as_str()).unwrap_or("(no SLS)");
    format!("{place} {}.{} '{}'", parts[0], parts[parts.len() - 1], parts.get(1).unwrap_or(&""))
}

fn difference(salt: Option<&Value>, ours: Option<&Value>) -> Option<String> {
    let [theirs, own] = [salt, ours].map(|state| match state.map(|state| &state["result"]) {
        None => "does not have it",
        Some(Value::Null) => "would change it",
        Some(Value::Bool(true)) => "would leave it",
        Some(_) => "fails",
    });

    if theirs != own {
        return Some(format!("Salt {theirs}, Saltern {own}"));
    }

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

    (!differing.is_empty())
        .then(|| format!("both would change it, with another {}", differing.join(" and ")))
}

/// Compares the changes of one file. Of a new one Salt tells only the name.
fn differing_aspects(salt: &Value, ours: &Value) -> impl Iterator<Item = &'static str> {
    let is_new = [salt, ours].iter().any(|changes| changes.get("newfile").is_some());
    let aspects: &'static [&'static str] =
        if is_new { &["newfile"] } else { &["diff", "mode", "user", "group"] };
    aspects
        .iter()
        .copied()
        .filter(move |key| essence(key, &salt[*key]) != essence(key, &ours[*key]))
}

/// Of a diff, how often each line is added: two programs find different diffs between the same
/// texts.
fn essence<'a>(key: &str, change: &'a Value) -> BTreeMap<&'a str, i64> {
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

/// The tags that both sides have, in the order of the first.
fn order<'a>(states: &'a Map, others: &Map) -> Vec<&'a String> {
    let mut tags: Vec<&String> = states.keys().filter(|tag| others.contains_key(*tag)).collect();
    tags.sort_by_key(|tag| states[*tag]["__run_num__"].as_u64());
    tags
}
