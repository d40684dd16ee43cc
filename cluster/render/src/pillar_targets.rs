//! Matches one target against the pillars of many minions, within a shared budget and without
//! blocking the async runtime.

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::admission::workers::FairWorkers;
use saltern_wire::target::{Budget, Matcher, OverBudget, TargetError};
use saltern_wire::{Map, MinionId, Value};
use std::sync::Arc;
use tokio::sync::Mutex;

/// A compiled target with pillar terms, and the budget that limits its matching cost across all
/// minions.
pub(crate) struct PillarTarget<'a> {
    matcher: Arc<Matcher>,
    budget: Arc<Mutex<Budget>>,
    workers: &'a FairWorkers,
    caller: &'a str,
}

impl<'a> PillarTarget<'a> {
    pub(crate) fn new(
        matcher: Matcher,
        budget: Budget,
        workers: &'a FairWorkers,
        caller: &'a str,
    ) -> Self {
        Self { matcher: Arc::new(matcher), budget: Arc::new(Mutex::new(budget)), workers, caller }
    }

    /// Returns whether the target matches `minion`. Pass a null `pillar` to try without one.
    ///
    /// Returns `None` if the result depends on a secret or on the missing pillar. Fails if the
    /// budget is exhausted.
    pub(crate) async fn matches(
        &self,
        minion: &MinionId,
        grains: &Arc<Map>,
        pillar: Value,
    ) -> Result<Option<bool>, ApiError> {
        // Thousands of minions may be matched without a rendering, and so without any other await
        // point.
        tokio::task::yield_now().await;
        let mut budget = Arc::clone(&self.budget).lock_owned().await;

        // Try a small budget inline first.
        let mut quick = Budget::quick();
        let result =
            self.matcher.matches_with_pillar(minion, grains, pillar.as_object(), &mut quick);
        budget.spend(quick.steps()).map_err(too_expensive)?;
        if let Ok(result) = result {
            return Ok(result);
        }

        // The match is expensive, so repeat it on a worker thread with the full budget.
        let matcher = Arc::clone(&self.matcher);
        let minion = minion.clone();
        let grains = Arc::clone(grains);
        let decide =
            move || matcher.matches_with_pillar(&minion, &grains, pillar.as_object(), &mut budget);
        self.workers.run(self.caller, decide).await?.map_err(too_expensive)
    }
}

fn too_expensive(over: OverBudget) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, TargetError::TooExpensive(over).to_string())
}
