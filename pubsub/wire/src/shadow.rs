//! Compares a dry run of stock Salt with a dry run of Saltern on the same host, for `state.shadow`
//! and `saltern migrate adopt`. Comments and changes are never quoted, as they may hold secrets.

use crate::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The result of comparing two dry runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    /// The number of states on which both sides agree.
    pub same: usize,
    /// One line for each difference.
    pub differences: Vec<String>,
}

impl Comparison {
    /// Compares the states, their order and their results. Each argument holds the results by tag.
    pub fn of(salt: &Map, ours: &Map) -> Self {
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
        if let Some((salt_tag, tag)) = common_tags_in_run_order(salt, ours)
            .into_iter()
            .zip(common_tags_in_run_order(ours, salt))
            .find(|(a, b)| a != b)
        {
            differences.push(format!(
                "{}: the order differs, Salt runs {} before this state",
                describe_state(tag, &ours[tag]),
                describe_state(salt_tag, &ours[salt_tag])
            ));
        }

        Self { same, differences }
    }

    /// Compares like [`Self::of`], but counts a state that fails on both sides as a difference. It
    /// may fail for two different reasons, so it does not show that the sides would act alike.
    pub fn strict(salt: &Map, ours: &Map) -> Self {
        let mut comparison = Self::of(salt, ours);
        for (tag, state) in ours.iter().filter(|(_, state)| state["result"] == false) {
            if describe_difference(salt.get(tag), Some(state)).is_none() {
                let state = describe_state(tag, state);
                comparison.same -= 1;
                comparison.differences.push(format!("{state}: Salt and Saltern both fail"));
            }
        }
        comparison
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
