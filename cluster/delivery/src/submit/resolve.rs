//! Resolves the target of a job, once, within one budget.
//!
//! A cheap target by ids is resolved at once. Any other waits for its caller's turn on a blocking
//! thread, so an expensive target does not delay the ordinary jobs of other operators.
//!
//! **Invariants.** Whom a target by grain or pillar hits tells their values, letter by letter. So
//! grains are matched only where the caller may read them, and a target by pillar needs the
//! permission to read the pillar.

use super::Jobs;
use crate::target::failure_of_selection;
use roaring::RoaringBitmap;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_pillar::Pillars;
use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::MinionId;
use saltern_wire::access::{Actor, Grant, Sight};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::function::Invocation;
use saltern_wire::target::{Budget, Matcher, Target, TargetError};
use std::sync::Arc;

/// The ordinals of the minions that a target means, and the ids that it lists in vain.
type Resolved = (RoaringBitmap, Vec<MinionId>);

/// A target and the permissions of its caller.
struct Request {
    tables: Arc<Tables>,
    target: Target,
    caller: String,
    grant: Grant,
    sight: Sight,
}

impl Jobs {
    /// Takes targets that look at pillar as well.
    pub fn with_pillar(self, pillar: Pillars) -> Self {
        Self { pillar: Some(pillar), ..self }
    }

    /// Returns the threads on which the targets of operators are matched.
    pub fn matching(&self) -> &FairWorkers {
        &self.matching
    }

    /// Returns the minions that the target of a job means, and the ids that it lists in vain.
    pub async fn resolve(
        &self,
        actor: Option<&Actor>,
        target: &Target,
    ) -> Result<Resolved, ApiError> {
        let request = Arc::new(Request::new(self.replica.tables(), actor, target));
        if let Some(resolved) = request.resolve_quickly() {
            return Ok(resolved);
        }

        let queued = Arc::clone(&request);
        let resolved =
            self.matching.run(&request.caller, move || queued.resolve_without_pillar()).await?;
        match (resolved, &self.pillar) {
            (Err(SelectError::Target(TargetError::PillarIsPrivate)), Some(pillar)) => {
                self.resolve_by_pillar(pillar, request).await
            }
            (resolved, _) => resolved.map_err(failure_of_selection),
        }
    }

    async fn resolve_by_pillar(
        &self,
        pillar: &Pillars,
        request: Arc<Request>,
    ) -> Result<Resolved, ApiError> {
        // The compiled target stays in memory while pillars are rendered, so only a few may exist
        // at a time.
        let place = self.pillar_targets.enter(request.caller.clone()).await;
        let _place = place.map_err(|full| {
            ApiError::new(ApiErrorCode::Busy, format!("{full}: ask for less at once"))
        })?;

        let queued = Arc::clone(&request);
        let (matcher, unmatched, budget) =
            self.matching.run(&request.caller, move || queued.compile_for_pillar()).await??;

        let found = pillar
            .resolve(matcher, budget, &request.sight, &self.matching, &request.caller)
            .await?;
        Ok((found, unmatched))
    }
}

impl Request {
    fn new(tables: &Arc<Tables>, actor: Option<&Actor>, target: &Target) -> Self {
        let token = actor.and_then(|actor| tables.token(actor.token?));
        let sight = token.as_ref().map(|token| token.record.grant.sight()).unwrap_or_default();

        let grant = match actor {
            Some(Actor { token: Some(_), .. }) => {
                token.map_or_else(Grant::viewer, |token| token.record.grant)
            }
            Some(actor) => Grant::of(actor.role),
            None => Grant::admin(),
        };

        let caller = actor.map(|actor| actor.name.clone()).unwrap_or_default();
        Self { tables: Arc::clone(tables), target: target.clone(), caller, grant, sight }
    }

    /// Resolves a target that needs only ids and fits the quick budget. Returns `None` for any
    /// other, also an invalid one.
    fn resolve_quickly(&self) -> Option<Resolved> {
        let mut budget = Budget::quick();
        let matcher =
            self.target.matcher(&mut budget).ok().filter(|matcher| !matcher.needs_grains())?;
        self.select(&matcher, &mut budget).ok()
    }

    fn resolve_without_pillar(&self) -> Result<Resolved, SelectError> {
        let mut budget = Budget::full();
        let matcher = self.target.matcher(&mut budget)?;
        self.select(&matcher, &mut budget)
    }

    fn select(&self, matcher: &Matcher, budget: &mut Budget) -> Result<Resolved, SelectError> {
        // A target by ids keeps the minions outside the caller's sight, so that apply refuses the
        // job and audits it.
        let among = if matcher.needs_grains() { self.sight.clone() } else { Sight::default() };
        let found = self.tables.select(matcher, &among, budget)?;
        Ok((found, self.unmatched(matcher, budget)?))
    }

    /// Apply refuses a job that lists an id outside of the token's targets, whether a minion has
    /// that id or not.
    fn unmatched(
        &self,
        matcher: &Matcher,
        budget: &mut Budget,
    ) -> Result<Vec<MinionId>, SelectError> {
        Ok(matcher
            .unmatched(|id| self.tables.ordinal_of(id).is_some() && self.sight.has(id), budget)?)
    }

    /// Compiles a target by pillar if the caller may read pillars. Returns it with its unmatched
    /// ids and the rest of its budget.
    fn compile_for_pillar(&self) -> Result<(Matcher, Vec<MinionId>, Budget), ApiError> {
        let accepted = self.tables.accepted();
        let seen = accepted.iter().map(|(_, id)| id).filter(|id| self.sight.has(id)).map(Some);
        let keywords = [("unmask".to_owned(), true.into())].into_iter().collect();
        let read =
            Invocation { function: "pillar.items".into(), keywords, ..Invocation::default() };
        self.grant.may_run(&self.caller, &read, seen).map_err(|denied| {
            ApiError::new(
                ApiErrorCode::Forbidden,
                format!("a target by pillar reads the pillar: {denied}"),
            )
        })?;

        let mut budget = Budget::full();
        let matcher = self
            .target
            .job_matcher(&mut budget)
            .map_err(|error| failure_of_selection(error.into()))?;
        let unmatched = self.unmatched(&matcher, &mut budget).map_err(failure_of_selection)?;
        Ok((matcher, unmatched, budget))
    }
}
