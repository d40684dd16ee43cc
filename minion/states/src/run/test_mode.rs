//! Decides whether a state run is a dry run because its minion is in test mode.
//!
//! Sites freeze a host by setting `test: true` in its configuration, grains or pillar. The rules
//! are those of Salt's `_get_test_value`. Only the argument `test` overrides the setting.
//!
//! **Invariant.** A plan, a deployment or `startup_states` never becomes a dry run, because its job
//! would be recorded as a success. It is refused instead.

use super::engine::{Engine, RunContext};
use saltern_modules::{Args, ArgumentError, FunctionError};
use saltern_sls::data::{self, from_json, lookup_path, to_json};
use saltern_wire::plan::STARTUP_KEYWORD;

impl Engine {
    /// Makes the call of `state.<verb>` a dry run if the minion is in test mode and the call does
    /// not decide for itself. Returns the reason if the call must be refused instead.
    ///
    /// Fails if the pillar cannot be rendered or fetched.
    pub(super) fn inherit_test_mode(
        &self,
        verb: &str,
        args: &Args,
    ) -> Result<Option<String>, FunctionError> {
        // As in Salt, `show_sls` and `show_low_sls` are the only `show_*` functions whose templates
        // see the test mode.
        let is_unaffected = verb.starts_with("show_") && !verb.ends_with("_sls");
        if is_unaffected || matches!(verb, "test" | "plan") || args.get("test").is_some() {
            return Ok(None);
        }

        // A plan or a deployment can be older than the pillar that has frozen the host.
        let is_delayed = matches!(verb, "apply_plan" | "deploy");
        let Some(source) = self.run_context.test_mode_source(is_delayed)? else { return Ok(None) };
        if is_delayed || args.internal(STARTUP_KEYWORD).is_some() {
            return Ok(Some(format!(
                "Refused: no state was applied, because `test: true` in this minion's {source} \
                 allows only dry runs; remove that setting, or run state.apply with test=False"
            )));
        }

        // A renderer has its own copy of the options, so templates need a new one.
        self.run_context.options.borrow_mut().insert("test".into(), true.into());
        self.run_context.renderer.take();
        Ok(None)
    }
}

impl RunContext {
    /// Returns the name of the place that puts the minion into test mode, or `None` if the minion
    /// is not in test mode. With `is_delayed`, the current pillar decides instead of the revision
    /// to which the job is pinned.
    ///
    /// Fails if the pillar cannot be rendered or fetched.
    fn test_mode_source(&self, is_delayed: bool) -> Result<Option<&'static str>, FunctionError> {
        if from_json(&self.option("test"), false).is_true() {
            return Ok(Some("configuration"));
        }

        // The first value that exists decides, and it counts only if it is the boolean `true`.
        if let Some(grain) = self.templates.context.grains.get("test") {
            return Ok((*grain == true).then_some("grains"));
        }

        let pillar = match self.own_pillar_if_different(is_delayed) {
            Some(pillar) => pillar,
            None => self.renderer()?.pillar().clone(),
        };
        let value = ["test", "master:test"]
            .into_iter()
            .find_map(|path| lookup_path(&pillar, &data::Value::from(path), ":"));
        Ok(value.is_some_and(|value| to_json(&value) == true).then_some("pillar"))
    }

    /// Returns the minion's current pillar without the call's `pillar` and `pillarenv` arguments.
    ///
    /// Returns `None` if the pillar of the run has the same test mode, which saves a rendering.
    /// Also returns `None` if only the pillar of the run may render, because that does not stop a
    /// run in Salt either.
    fn own_pillar_if_different(&self, is_delayed: bool) -> Option<data::Value> {
        let own_environment = self.settings.options.get("pillarenv").cloned().unwrap_or_default();
        let call_environment = self.option("pillarenv");
        let is_overridden = ["test", "master"]
            .into_iter()
            .any(|key| self.pillar_override.borrow().contains_key(key));
        if call_environment == own_environment && !is_overridden && !is_delayed {
            return None;
        }
        if self.remote.is_some() {
            return self.fetch_current_pillar(own_environment.as_str());
        }

        // Set the call's arguments aside while the local pillar is rendered.
        let overrides = self.pillar_override.take();
        self.options.borrow_mut().insert("pillarenv".into(), own_environment);
        self.forget_pillar();
        let pillar = self.renderer().ok().map(|renderer| renderer.pillar().clone());

        self.pillar_override.replace(overrides);
        self.options.borrow_mut().insert("pillarenv".into(), call_environment);
        self.forget_pillar();
        pillar
    }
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
