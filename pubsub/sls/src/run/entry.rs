//! Builds a finished state's entry in the return of a run, in Salt's format.

use super::FinishedState;
use saltern_wire::Value;
use saltern_wire::plan::REFUSED_KEY;
use serde_json::json;

/// The placeholder that replaces a hidden value, such as a pillar value.
const MASK: &str = "**********";

impl FinishedState {
    /// Builds the state's entry in Salt's return, whose key there is the state's tag.
    ///
    /// `start_time` is the time of day at which the state started, such as `09:30:00.123456`.
    /// `test` is whether the run is a dry run.
    pub fn return_entry(&self, start_time: &str, test: bool) -> Value {
        let Self { state, report, commands, .. } = self;
        let mut entry = json!({
            "name": state.name,
            "changes": report.changes,
            "result": report.result,
            "comment": report.comment,
            "__sls__": (!state.sls.is_empty()).then_some(&state.sls),
            "__run_num__": self.run_number,
            "start_time": start_time,
            "duration": self.duration.as_micros() as f64 / 1000.0,
            "__id__": state.id,
        });

        // Each optional field is set only if its condition holds. `no_log` masks all details.
        let no_log = state.flag("no_log") == Some(true);
        let is_parallel =
            self.is_parallel || (test && self.ran && state.flag("parallel") == Some(true));
        let optional = [
            ("__source__", !state.location.file.is_empty(), json!(state.location.to_string())),
            ("__state_ran__", !self.ran, json!(false)),
            ("__parallel__", is_parallel, json!(true)),
            ("skip_req", report.skip_req, json!(true)),
            ("__may_run__", report.may_run, json!(true)),
            (REFUSED_KEY, report.refused, json!(true)),
            ("__commands__", test && !no_log && !commands.is_empty(), json!(commands)),
            ("warnings", !report.warnings.is_empty(), json!(report.warnings)),
            ("name", no_log, json!(MASK)),
            ("comment", no_log, json!(MASK)),
        ];

        for (key, applies, value) in optional {
            if applies {
                entry[key] = value;
            }
        }
        if no_log {
            mask(&mut entry["changes"]);
        }

        entry
    }
}

/// Replaces every value inside `value` with asterisks, recursively. Keys stay visible, and so do
/// null, `false`, zero and empty strings.
pub fn mask(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(map) => map.values_mut().for_each(mask),
        Value::Null | Value::Bool(false) => {}
        Value::Number(number) if number.as_f64() == Some(0.0) => {}
        Value::String(text) if text.is_empty() => {}
        Value::String(_) | Value::Number(_) | Value::Bool(_) => *value = MASK.into(),
    }
}
