//! The `file.accumulated` state, which collects text for a later state that writes a file.
//!
//! The text is stored only in the memory of the current state run. Adding to it does not change the
//! host, so the check phase does all the work.

use crate::{Args, CheckOutcome, CheckResult, FunctionError, Host, python};
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;

/// The lists of text that the `file.accumulated` states of the current state run have collected.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Accumulators(RefCell<Vec<Accumulator>>);

impl Accumulators {
    /// Returns a copy of the text that the run on `host` has collected.
    pub fn of(host: &Host) -> Self {
        Self::clone(&host.run_data::<Self>())
    }

    /// Makes this the text that the run on `host` has collected.
    pub fn restore(self, host: &Host) {
        host.run_data::<Self>().0.replace(self.0.into_inner());
    }
}

/// A named list of text items that are collected for one file.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Accumulator {
    file: String,
    name: String,
    /// The IDs of the states that the text is meant for.
    dependents: Vec<Value>,
    items: Vec<Value>,
}

/// Adds the state's `text` items to the accumulator called `name` for `filename`, skipping
/// duplicates. Never reports a change.
///
/// Fails if no other state depends on this one, because the text would never be used.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let file = args.required_text("filename")?;

    // The state engine passes the ids of the states that depend on this one.
    let Some(dependents) =
        args.internal("__dependents__").and_then(Value::as_array).filter(|ids| !ids.is_empty())
    else {
        return Err(FunctionError::Failed(format!(
            "Orphaned accumulator {name}: no state uses its text. Add a require_in that names the \
             state that manages {file}"
        )));
    };

    // Find the accumulator, or create it on first use.
    let accumulators = host.run_data::<Accumulators>();
    let mut all = accumulators.0.borrow_mut();
    let index = all
        .iter()
        .position(|existing| existing.file == file && existing.name == name)
        .unwrap_or_else(|| {
            all.push(Accumulator {
                file: file.clone(),
                name: name.clone(),
                ..Accumulator::default()
            });
            all.len() - 1
        });
    all[index].dependents.extend_from_slice(dependents);

    let mut comment = String::new();
    for item in args.list("text") {
        if !all[index].items.contains(item) {
            all[index].items.push(item.clone());
            comment = format!("Accumulator {name} for file {file} was charged by text");
        }
    }

    CheckOutcome::in_sync(comment)
}

/// Returns copies of the lists of text that `file.accumulated` states have collected for `file`.
fn accumulators_for(host: &Host, file: &str) -> Vec<Accumulator> {
    host.run_data::<Accumulators>()
        .0
        .borrow()
        .iter()
        .filter(|accumulator| accumulator.file == file)
        .cloned()
        .collect()
}

/// Returns the name and value of the template variable `accumulator` for `file`. The value maps
/// each accumulator's name to its items. Returns `None` if the file has no accumulators.
pub(super) fn template_variable(host: &Host, file: &str) -> Option<(String, Value)> {
    let all: Map = accumulators_for(host, file)
        .into_iter()
        .map(|accumulator| (accumulator.name, accumulator.items.into()))
        .collect();
    (!all.is_empty()).then(|| ("accumulator".into(), all.into()))
}

/// Returns the lines that `file.accumulated` states have collected for `file` and for the state
/// `id`. If none are meant for that state, returns all lines collected for the file.
pub(super) fn lines(host: &Host, file: &str, id: Option<&Value>) -> Vec<String> {
    let (own, others): (Vec<_>, _) = accumulators_for(host, file)
        .into_iter()
        .partition(|accumulator| id.is_some_and(|id| accumulator.dependents.contains(id)));
    let selected = if own.is_empty() { others } else { own };
    selected.iter().flat_map(|accumulator| &accumulator.items).map(python::text).collect()
}
