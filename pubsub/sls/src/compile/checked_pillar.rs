//! Lets `test.check_pillar` run where the pillar is no longer available, as in an orchestration.

use super::Low;
use crate::data::{Value, from_json, lookup_path, to_json};
use saltern_wire::args::Args;
use saltern_wire::catalog::ANYTHING;
use saltern_wire::test_states::CHECK_PILLAR;
use saltern_wire::{Map, Value as Json};
use serde_json::json;
use std::sync::Arc;

/// The internal argument in which [`Low::record_checked_pillar`] stores the types of pillar values.
pub const CHECKED_PILLAR: &str = "__checked_pillar__";

impl Low {
    /// Gives each `test.check_pillar` state the argument [`CHECKED_PILLAR`]. It maps each key that
    /// the state checks and that `pillar` has to a value of the same type. No pillar value is kept.
    pub fn record_checked_pillar(&mut self, pillar: &Value) {
        for state in &mut self.states {
            if state.full_function() != CHECK_PILLAR.name {
                continue;
            }

            // Invalid arguments are reported when the state is checked or run.
            let keys = Args::bind(ANYTHING, &[], &state.arguments())
                .and_then(|args| CHECK_PILLAR.pillar_keys(&args))
                .unwrap_or_default();

            let mut examples = Map::new();
            for key in keys {
                if let Some(value) = lookup_path(pillar, &key.as_str().into(), ":") {
                    examples.insert(key, example_of(&to_json(&value)));
                }
            }

            let examples = from_json(&examples.into(), true);
            Arc::make_mut(state).chunk.insert(CHECKED_PILLAR.into(), examples);
        }
    }
}

/// Returns a constant of the same type as `value`.
fn example_of(value: &Json) -> Json {
    match value {
        Json::Null => Json::Null,
        Json::Bool(_) => json!(true),
        Json::Number(number) if number.is_i64() => json!(0),
        Json::Number(_) => json!(0.5),
        Json::String(_) => json!(""),
        Json::Array(_) => json!([]),
        Json::Object(_) => json!({}),
    }
}
