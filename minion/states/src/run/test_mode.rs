//! Decides whether a state run is a dry run because its minion is in test mode.
//!
//! Sites freeze a host by setting `test: true` in its configuration, grains or pillar. The rules
//! are those of Salt's `_get_test_value`. Only the argument `test` overrides the setting.
//!
//! **Invariant.** A plan, a deployment or `startup_states` never becomes a dry run, because its job
//! would be recorded as a success. It is refused instead.

use super::engine::{Engine, RunContext};
use saltern_modules::{Args, ArgumentError};
use saltern_sls::data::from_json;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::pillar::PillarControls;
use saltern_wire::plan::STARTUP_KEYWORD;

impl Engine {
    /// Makes the call of `state.<verb>` a dry run if the minion is in test mode and the call does
    /// not decide for itself. `controls` come from the minion's pillar.
    ///
    /// Fails with the reason if the call must be refused instead.
    pub(super) fn inherit_test_mode(
        &self,
        verb: &str,
        args: &Args,
        controls: &PillarControls,
    ) -> Result<(), String> {
        // As in Salt, `show_sls` and `show_low_sls` are the only `show_*` functions whose templates
        // see the test mode.
        let is_unaffected = verb.starts_with("show_") && !verb.ends_with("_sls");
        if is_unaffected
            || matches!(verb, "test" | "plan" | "request")
            || args.get("test").is_some()
        {
            return Ok(());
        }

        let Some(source) = self.run_context.test_mode_source(controls) else { return Ok(()) };
        if must_really_apply(verb, args) {
            return Err(format!(
                "Refused: no state was applied, because `test: true` in this minion's {source} \
                 allows only dry runs; remove that setting, or run state.apply with test=False"
            ));
        }

        // A renderer has its own copy of the options, so templates need a new one.
        self.run_context.options.borrow_mut().insert("test".into(), true.into());
        self.run_context.renderer.take();
        Ok(())
    }
}

impl RunContext {
    /// Returns the name of the place that puts the minion into test mode, or `None` if the minion
    /// is not in test mode.
    fn test_mode_source(&self, controls: &PillarControls) -> Option<&'static str> {
        if from_json(&self.option("test"), false).is_true() {
            return Some("configuration");
        }

        // The first value that exists decides, and it counts only if it is the boolean `true`.
        if let Some(grain) = self.templates.context.grains.get("test") {
            return (*grain == true).then_some("grains");
        }

        controls.test.then_some("pillar")
    }
}

/// Returns whether the masters take a success of `state.<verb>` as proof that the states have been
/// applied, as they do for a plan, a deployment, `startup_states` and a rollout's rollback.
pub(super) fn must_really_apply(verb: &str, args: &Args) -> bool {
    matches!(verb, "apply_plan" | "deploy")
        || [STARTUP_KEYWORD, HEALTH_KEYWORD].iter().any(|key| args.internal(key).is_some())
}

/// Rejects a `test` argument such as `0` or the string `false`. It reads as a request to apply the
/// states, but Salt does a dry run for every value other than the boolean `False`.
pub(super) fn reject_ambiguous_test(args: &Args) -> Result<(), ArgumentError> {
    match args.get("test") {
        Some(value) if !value.is_boolean() && !args.flag("test", false)? => Err(ArgumentError(
            format!("argument test is ambiguous with the value {value}; pass True or False"),
        )),
        Some(_) | None => Ok(()),
    }
}
