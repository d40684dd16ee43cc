//! Adds a warning to the result of a state run for each stale environment that the run used.
//!
//! The result keeps Salt's shape and its return code. The first state carries the warnings, and a
//! run that did not compile has them after its errors, which a stale source may have caused. A run
//! without states gets one successful result to carry them.

use super::engine::RunContext;
use saltern_modules::{FunctionError, FunctionResult};
use saltern_sls::BASE;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::function::Invocation;
use saltern_wire::stale::{STALE_KEY, Staleness};
use serde_json::json;

/// The tag of the result that carries the warnings of a run without states.
const EMPTY_RUN_TAG: &str = "state_|-stale_|-No states_|-apply";

impl RunContext {
    /// Returns `result` with the warnings about stale environments, if `call` runs states.
    pub(super) fn with_staleness(
        &self,
        call: &Invocation,
        mut result: FunctionResult,
    ) -> FunctionResult {
        let Some(remote) = &self.remote else { return result };

        // `state.low` gets the warnings from the `state.single` that it runs.
        if call.function == "state.low" || !catalog::has(&call.function, Flag::ReturnsStates) {
            return result;
        }

        // The environments that the call selected count even if they gave it nothing.
        let selected = |option: &str| -> String {
            let named = call.keywords.get(option).cloned().unwrap_or_else(|| self.option(option));
            named.as_str().unwrap_or(BASE).into()
        };
        remote.mark_used(&selected("saltenv"));
        let mut pillar = vec![selected("pillarenv")];
        if let Some(received) = &*self.template_data.master_pillar.borrow() {
            pillar.extend(received.environments.iter().cloned());
        }

        let stale = remote.staleness(&pillar);
        if stale.is_empty() {
            return result;
        }

        match &mut result {
            Ok(output) => add_warnings(&mut output.value, &stale),
            Err(FunctionError::Failed(message)) => {
                message.extend(stale.iter().map(|problem| format!("\n{problem}")));
            }
            Err(FunctionError::Arguments(_)) => {}
        }
        result
    }
}

/// Adds `stale` to `value`, which holds either state results or a list of errors.
fn add_warnings(value: &mut Value, stale: &[Staleness]) {
    let messages = stale.iter().map(|problem| Value::from(problem.to_string()));
    if let Some(errors) = value.as_array_mut() {
        errors.extend(messages);
        return;
    }

    if *value == json!({}) {
        value[EMPTY_RUN_TAG] = json!({
            "name": "No states",
            "changes": {},
            "result": true,
            "comment": "The run has no states for this minion",
            "duration": 0.0,
            "__id__": "stale",
            "__run_num__": 0,
        });
    }

    let first = value.as_object_mut().and_then(|results| results.values_mut().next());
    let Some(first) = first.filter(|first| first.is_object()) else { return };
    let mut warnings = first["warnings"].as_array().cloned().unwrap_or_default();
    warnings.extend(messages);
    first["warnings"] = warnings.into();
    first[STALE_KEY] = json!(stale);
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::files::{Environment, TreeKind};

    fn stale() -> Staleness {
        Staleness {
            tree: TreeKind::Files,
            environments: vec![Environment::base()],
            source: "states.git".into(),
            since: LogicalTime::ZERO,
            reason: "git failed".into(),
            missing: None,
        }
    }

    #[test]
    fn the_first_state_carries_the_warning_and_no_entry_is_added() {
        let mut value = json!({"a": {"warnings": ["old"]}, "b": {}});

        add_warnings(&mut value, &[stale()]);

        let first = json!({"warnings": ["old", stale().to_string()], "__stale__": [stale()]});
        assert_eq!(value, json!({"a": first, "b": {}}));
    }

    #[test]
    fn a_run_without_states_gets_a_result_for_the_warning() {
        let mut value = json!({});

        add_warnings(&mut value, &[stale()]);

        assert_eq!(value[EMPTY_RUN_TAG]["result"], true);
        assert_eq!(value[EMPTY_RUN_TAG]["warnings"], json!([stale().to_string()]));
    }

    #[test]
    fn a_run_that_did_not_compile_has_the_warning_after_its_errors() {
        let mut value = json!(["No matching sls found"]);

        add_warnings(&mut value, &[stale()]);

        assert_eq!(value, json!(["No matching sls found", stale().to_string()]));
    }
}
