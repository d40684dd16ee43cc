//! Finds out whether the minion is in test mode, which makes its state runs dry runs.
//!
//! Sites freeze a host by setting `test: true` in its configuration, grains or pillar. The rules
//! are those of Salt's `_get_test_value`. Only the argument `test` overrides the setting.
//!
//! **Invariant.** A plan, a deployment or `startup_states` never becomes a dry run, because its job
//! would be recorded as a success. It is refused instead.

use super::engine::RunContext;
use saltern_sls::data::from_json;
use saltern_sls::pillar::test_mode_in;
use saltern_wire::Value;
use saltern_wire::pillar::PillarControls;

impl RunContext {
    /// Returns the name of the place that puts the minion into test mode, or `None` if the minion
    /// is not in test mode. `configured` is the option `test` from before the run has set it.
    pub(super) fn test_mode_source(
        &self,
        configured: &Value,
        controls: &PillarControls,
    ) -> Option<&'static str> {
        if from_json(configured, false).is_true() {
            return Some("configuration");
        }

        // The first value that exists decides.
        if let Some(is_set) = test_mode_in(&self.templates.context.grains) {
            return is_set.then_some("grains");
        }

        controls.test.then_some("pillar")
    }
}
