//! Matches one target against the pillars of many minions, within a shared budget and without
//! blocking the async runtime.

use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::admission::workers::FairWorkers;
use saltern_model::access::ReadScope;
use saltern_wire::target::{Budget, Matcher, OverBudget, PillarKeys, TargetError};
use saltern_wire::{Map, MinionId, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;

/// The minions and the pillar data that a target is matched against, and the caller who is charged
/// for the work.
pub struct PillarSearch<'a> {
    /// The minions about which the caller may learn.
    pub scope: &'a ReadScope,
    /// The ordinals of the only minions to match, or `None` for all in `scope`.
    pub candidates: Option<&'a RoaringBitmap>,
    /// The only keys that the target sees, or `None` for the whole pillar.
    pub keys: Option<&'a PillarKeys>,
    /// The threads for expensive matching.
    pub workers: &'a FairWorkers,
    /// The name whose share of `workers` is used.
    pub caller: &'a str,
    /// A counter to which the steps of matching are added, even if the caller stops waiting.
    pub steps: &'a Arc<AtomicU64>,
}

/// A compiled target with pillar terms, and the budget that limits its matching cost across all
/// minions.
pub(crate) struct PillarTarget<'a> {
    matcher: Arc<Matcher>,
    budget: Arc<Mutex<Budget>>,
    workers: &'a FairWorkers,
    caller: &'a str,
    steps: &'a Arc<AtomicU64>,
}

impl<'a> PillarTarget<'a> {
    pub(crate) fn new(matcher: Matcher, budget: Budget, search: &PillarSearch<'a>) -> Self {
        Self {
            matcher: Arc::new(matcher),
            budget: Arc::new(Mutex::new(budget)),
            workers: search.workers,
            caller: search.caller,
            steps: search.steps,
        }
    }

    /// Returns whether the target reads grains. If not, [`Self::matches`] needs none.
    pub(crate) fn reads_grains(&self) -> bool {
        !self.matcher.grain_names().is_empty()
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
        self.steps.fetch_add(quick.steps(), Ordering::Relaxed);
        budget.spend(quick.steps()).map_err(too_expensive)?;
        if let Ok(result) = result {
            return Ok(result);
        }

        // The match is expensive, so repeat it on a worker thread with the full budget.
        let matcher = Arc::clone(&self.matcher);
        let minion = minion.clone();
        let grains = Arc::clone(grains);
        let steps = Arc::clone(self.steps);
        let decide = move || {
            let steps_before = budget.steps();
            let result =
                matcher.matches_with_pillar(&minion, &grains, pillar.as_object(), &mut budget);
            steps.fetch_add(budget.steps() - steps_before, Ordering::Relaxed);
            result
        };
        self.workers.run(self.caller, decide).await?.map_err(too_expensive)
    }
}

fn too_expensive(over: OverBudget) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, TargetError::TooExpensive(over).to_string())
}
