//! Finds out what the pillars of minions say against state runs, without asking a minion.
//!
//! The answer comes from the controls that the minion itself would get. The work is bounded, so an
//! answer may lack minions. The caller checks who may learn it, and limits the number of requests
//! at a time, because they share their permits with the test renderings of pushes.

use crate::error::RenderError;
use crate::handle::{CHECKS_MAX, Pillars};
use crate::pillar_rendering::RenderRequest;
use crate::snapshot::Revisions;
use futures::{StreamExt, stream};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::pillar::PillarControls;
use saltern_wire::text::truncate;
use saltern_wire::{Decoder, MinionId, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of pillars that one request examines. More would push the pillars of running
/// jobs out of the cache.
const MINIONS_MAX: usize = 2000;

/// The time for which one request renders pillars. It is short, because an operator waits for the
/// answer during an incident.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of disabled schedules that are kept for one minion. It bounds the memory.
const SCHEDULES_MAX: usize = 100;

/// The most characters that are kept of a schedule's name.
const NAME_CHARS_MAX: usize = 64;

/// The settings in a minion's pillar that keep it from running states.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PillarRestrictions {
    /// The state functions that the blackout allows, or `None` if there is no blackout.
    pub blackout: Option<Vec<String>>,
    /// Whether the pillar sets test mode.
    pub test: bool,
    /// The names of the schedules that would run states, but are disabled.
    pub disabled_schedules: Vec<String>,
}

impl Pillars {
    /// Returns the restrictions in the current pillars of `minions`, from the cache where possible.
    /// The value is `None` for a pillar that does not render.
    ///
    /// A minion is missing if it has no grains, or if its pillar was not rendered within the
    /// limits. This needs no quorum.
    pub async fn restrictions(
        &self,
        mut minions: Vec<MinionId>,
    ) -> BTreeMap<MinionId, Option<PillarRestrictions>> {
        minions.truncate(MINIONS_MAX);

        let mut found = BTreeMap::new();
        let examine_all = async {
            let Ok(revisions) = self.current_revisions().await else { return };
            let revisions = &revisions;
            let examine = |minion: MinionId| async move {
                let result = self.restrictions_of(&minion, revisions).await;
                (minion, result)
            };

            let mut results = stream::iter(minions).map(examine).buffer_unordered(CHECKS_MAX);
            while let Some((minion, result)) = results.next().await {
                let restrictions = match result {
                    Ok(restrictions) => Some(restrictions),
                    Err(RenderError::Broken { .. }) => None,
                    Err(RenderError::Later(_)) => continue,
                };
                found.insert(minion, restrictions);
            }
        };

        // After the timeout, the answer is what has been found so far.
        let _ = tokio::time::timeout(TIMEOUT, examine_all).await;
        found
    }

    async fn restrictions_of(
        &self,
        minion: &MinionId,
        revisions: &Revisions,
    ) -> Result<PillarRestrictions, RenderError> {
        // The rendering holds its permit until it finishes, even after the timeout.
        let permit = self.checks.clone().acquire_owned().await;
        self.with_rendering(RenderRequest::plain(minion, revisions), move |rendering| {
            let _permit = permit;
            let rendered = rendering.cached_or_render(None)?;
            let controls = Decoder::ANSWER.json::<PillarControls>(&rendered.controls);
            let controls = controls.map_err(|error| RenderError::Later(error.to_string()))?;
            Ok(PillarRestrictions::of(controls))
        })
        .await
    }
}

impl PillarRestrictions {
    fn of(controls: PillarControls) -> Self {
        let runs_states = |function: &str| catalog::has(function, Flag::ReturnsStates);
        let mut blackout = controls.blackout;
        if let Some(whitelist) = &mut blackout {
            whitelist.retain(|function| runs_states(function));
        }

        // `enabled` may also stand beside the entries, and then applies to all of them.
        let schedules = &controls.definitions.schedule;
        let is_disabled = |entry: &Value| {
            (schedules["enabled"] == false || entry["enabled"] == false)
                && entry["function"].as_str().is_some_and(runs_states)
        };
        let entries = schedules.as_object().into_iter().flatten();
        let disabled = entries.filter(|(_, entry)| is_disabled(entry)).take(SCHEDULES_MAX);
        let disabled_schedules = disabled.map(|(name, _)| truncate(name, NAME_CHARS_MAX)).collect();

        Self { blackout, test: controls.test, disabled_schedules }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_disabled_schedules_that_run_states_are_restrictions() {
        for (are_enabled, expected) in [(true, vec!["off"]), (false, vec!["off", "on"])] {
            let mut controls = PillarControls::default();
            controls.definitions.schedule = json!({
                "enabled": are_enabled,
                "off": {"function": "state.apply", "enabled": false},
                "on": {"function": "state.apply"},
                "ping": {"function": "test.ping", "enabled": false},
            });

            assert_eq!(PillarRestrictions::of(controls).disabled_schedules, expected);
        }
    }
}
