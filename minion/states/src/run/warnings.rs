//! Reports the warnings of a run, and applies the option `strict` (ADR 136).
//!
//! A *mistake* is a warning about the tree, for something that Salt tolerates. With `strict`, it is
//! an error. Other warnings only say how the run went, and never stop it.

use super::engine::RunContext;
use saltern_sls::{Error, Renderer};
use saltern_wire::Value;
use saltern_wire::plan::RUN_WARNINGS_KEY;
use serde_json::json;
use std::collections::BTreeSet;

/// The tag of the result that carries the warnings of a run without other results.
pub(super) const CARRIER_TAG: &str = "state_|-warnings_|-Warnings_|-apply";

/// The last error message of a run that would have started without `strict`.
const STRICT_REFUSAL: &str = "No state was run, because `strict` is on";

impl RunContext {
    /// Returns whether the call, the minion or the cluster has turned `strict` on.
    pub(super) fn is_strict(&self) -> bool {
        self.option("strict") == true
    }

    /// Moves the mistakes that `renderer` has tolerated to the notes of the run, and returns them.
    pub(super) fn collect_mistakes(&self, renderer: &Renderer) -> Vec<String> {
        let describe = |mistake: Error| {
            if self.template_data.is_rendering_pillar.get() {
                format!("Pillar: {}", self.without_pillar_values(mistake))
            } else {
                mistake.to_string()
            }
        };

        let mistakes = Vec::from_iter(renderer.warnings().take().into_iter().map(describe));
        for mistake in &mistakes {
            self.notes.add_mistake(mistake.clone());
        }
        mistakes
    }

    /// Fails with `problems` and the run's mistakes, if there are any and `strict` is on.
    pub(super) fn refuse_if_strict(&self, problems: Vec<Error>) -> Result<(), Vec<Error>> {
        if !self.is_strict() {
            return Ok(());
        }

        let mut errors = problems;
        errors.extend(self.notes.take_mistakes().iter().map(Error::other));
        if errors.is_empty() {
            return Ok(());
        }

        let mut seen = BTreeSet::new();
        errors.retain(|error| seen.insert(error.to_string()));
        errors.push(Error::other(STRICT_REFUSAL));
        Err(errors)
    }

    /// Logs the warnings of a call whose result has no place for them.
    pub(super) fn log_warnings(&self) {
        for warning in self.notes.take_warnings().into_iter().chain(self.roots.warnings()) {
            tracing::warn!("{}", self.secrets.mask(&warning));
        }
    }

    /// Adds the warnings about the whole run to the first of its `results`. Under
    /// [`RUN_WARNINGS_KEY`], that result also gets a list of all warnings, including those of
    /// single states, for clients that print a summary.
    pub(super) fn report_warnings(&self, results: &mut Value) {
        if let Some(renderer) = &*self.template_data.renderer.borrow() {
            self.collect_mistakes(renderer);
        }
        let Some(results) = results.as_object_mut() else { return };

        let mut run_warnings = self.notes.take_warnings();
        run_warnings.extend(self.roots.warnings());
        let mut summary = run_warnings.clone();
        summary.extend(results.values().flat_map(located_warnings));
        if summary.is_empty() {
            return;
        }

        let first_tag = results.keys().next().map_or(CARRIER_TAG, String::as_str).to_owned();
        let first = results.entry(first_tag).or_insert_with(carrier);
        if !run_warnings.is_empty() {
            let mut warnings = first["warnings"].as_array().cloned().unwrap_or_default();
            warnings.extend(run_warnings.into_iter().map(Value::from));
            first["warnings"] = warnings.into();
        }
        first[RUN_WARNINGS_KEY] = json!(summary);
    }
}

/// Returns the warnings in a state's result `entry`, each with the state's file and line.
fn located_warnings(entry: &Value) -> impl Iterator<Item = String> {
    let warnings = entry["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.map(move |warning| match entry["__source__"].as_str() {
        Some(source) if !warning.contains(source) => format!("{source}: {warning}"),
        Some(_) | None => warning.to_owned(),
    })
}

/// Returns a successful dummy result, which carries the warnings of a run without states.
pub(super) fn carrier() -> Value {
    json!({
        "name": "Warnings",
        "changes": {},
        "result": true,
        "comment": "The run has only warnings to report",
        "duration": 0.0,
        "__id__": "warnings",
        "__run_num__": 0,
    })
}
