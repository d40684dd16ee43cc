//! Finds the parts of a state's declaration that Salt ignores without a word.
//!
//! The compiler and the run ignore them too. This module only words the warnings. They quote names
//! of arguments but no values, which may be passwords.

use super::high::StateBody;
use super::requisite::implies_extension;
use crate::data::{Value, ValueKind, get, items, pairs, python_str};
use crate::warnings::Warnings;
use std::collections::HashMap;

/// Adds a warning for each argument or item in `body` that has no effect. `id` is the state's ID,
/// which the warnings name.
pub(super) fn warn(id: &str, body: &StateBody, warnings: &Warnings) {
    let warn = |mistake: String| {
        warnings.add(body.location.error(format!("state '{id}': {mistake}")));
    };

    let mut earlier_values = HashMap::new();
    for item in body.items.iter().filter(|item| item.as_str().is_none()) {
        if item.kind() != ValueKind::Map {
            warn("an item that is not `name: value` is ignored; remove it".into());
        }

        for (position, (name, value)) in pairs(item).into_iter().enumerate() {
            let name = python_str(&name);
            if position > 0 && (implies_extension(&name) || name == "order") {
                warn(format!("'{name}' is ignored; put a dash before it"));
            } else if let Some(reason) = reason_to_ignore(&name, &value) {
                warn(reason);
            }

            let adds_up = implies_extension(&name) || name == "names";
            let earlier = earlier_values.insert(name.clone(), value.clone());
            if !adds_up && earlier.is_some_and(|earlier| earlier != value) {
                warn(format!("'{name}' is given twice, and only the last one counts; join them"));
            }
        }
    }
}

/// Returns a warning if Salt ignores all or part of the argument `name: value`, as it does with
/// `order: soon`. Returns `None` otherwise. Only arguments that any state may have are checked.
fn reason_to_ignore(name: &str, value: &Value) -> Option<String> {
    let kind = value.kind();
    let is_condition = |entry: &Value| entry.as_str().is_some() || get(entry, "fun").is_some();
    let reason = match name {
        "name" if kind != ValueKind::String => {
            "is not a string, so the ID is used instead; put it in quotes"
        }
        "state" => "is ignored, because the name is reserved; remove it",
        "order" if !value.is_number() && !matches!(value.as_str(), Some("first" | "last")) => {
            "is not a number, so the state runs after all numbered ones; write a number, first or \
             last"
        }
        "onlyif" | "unless" if !items(value).iter().all(is_condition) => {
            "has an entry that is neither a command nor a function, and that never skips the \
             state; put a command in quotes"
        }
        "retry" if !is_valid_retry(value) => {
            "has a setting that is ignored; write True, or a mapping with whole numbers for \
             attempts, interval and splay, and a boolean for until"
        }
        _ => return None,
    };
    Some(format!("'{name}' {reason}"))
}

/// Returns whether Salt obeys all of `retry`, instead of falling back to its defaults.
fn is_valid_retry(retry: &Value) -> bool {
    let is_valid = |(name, value): &(Value, Value)| match name.as_str() {
        Some("attempts" | "interval" | "splay") => value.is_integer(),
        Some("until") => value.kind() == ValueKind::Bool,
        Some(_) | None => false,
    };
    matches!(retry.kind(), ValueKind::Bool | ValueKind::Map) && pairs(retry).iter().all(is_valid)
}
