//! Replaces the [slots](crate::slot) in the arguments of a state when that state runs.

use super::Call;
use super::replay::{Halt, StepReplay};
use crate::data::{from_json, lookup_path, to_json};
use crate::slot::{Slot, parse};
use saltern_wire::Value;

impl StepReplay<'_> {
    /// Replaces each Salt slot (a `__slot__:salt:…` string) within `value` by the result of its
    /// execution function. Returns `Halt` if such a call has yet to be made or has failed.
    pub(super) fn fill_slots(&mut self, value: &mut Value) -> Result<(), Halt> {
        for (Slot { call, path, suffix }, target) in find_slots(value) {
            self.commands.push(call.function.clone());
            *target = self.value_of(Call::Function(call))?.clone();
            if let Some(path) = path {
                *target = to_json(
                    &lookup_path(&from_json(target, false), &path.into(), ".").unwrap_or_default(),
                );
            }
            if let Value::String(text) = target {
                text.push_str(&suffix);
            }
        }
        Ok(())
    }
}

/// Returns the Salt slots (`__slot__:salt:…` strings) within `value`, each with a reference to the
/// string that it was parsed from, so that the caller can replace it.
pub(super) fn find_slots(value: &mut Value) -> Vec<(Slot, &mut Value)> {
    match value {
        Value::Array(items) => items.iter_mut().flat_map(find_slots).collect(),
        Value::Object(map) => map.values_mut().flat_map(find_slots).collect(),
        Value::String(text) => parse(text).map(|slot| (slot, value)).into_iter().collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}
