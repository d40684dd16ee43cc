//! Resolution of a job's target expression to a set of minions, done once and within one budget of
//! steps.
//!
//! A cheap target that needs only minion ids is resolved immediately. Any other target is queued
//! for blocking threads that callers share fairly, so an expensive target does not delay the
//! ordinary jobs of other operators.
//!
//! **Invariants.** The matches of a grain or pillar target reveal the values, one character at a
//! time. Grains are therefore matched only for minions that the caller may read, and a pillar
//! target requires permission to read the pillar.

use super::Jobs;
use crate::target::selection_api_error;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::admission::semaphore::{Permit, QueueFull};
use saltern_consensus::admission::workers::FairWorkers;
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_render::Pillars;
use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::target::{Budget, Matcher, NodeGroups, Target, TargetError};
use std::sync::Arc;

/// The ordinals of the minions that a target matches, and the ids that the target lists but that
/// match no minion.
type Resolved = (RoaringBitmap, Vec<MinionId>);

/// The operator or rule for whom a target is resolved.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) grant: Grant,
}

/// A target to resolve, with the permissions of the caller who submitted it.
struct ResolveRequest {
    tables: Arc<Tables>,
    target: Target,
    /// The node groups at the time of the submission.
    groups: NodeGroups,
    caller: String,
    grant: Grant,
    /// The minions whose data the caller may read.
    scope: ReadScope,
}

impl Jobs {
    /// Returns the permissions of `actor` as this master knows them.
    pub fn grant_of(&self, actor: &Actor) -> Grant {
        Caller::of(self.replica.tables(), Some(actor)).grant
    }

    /// Returns the minions about whose pillar `actor` may learn, or `None` if there are none.
    pub fn pillar_scope_of(&self, actor: &Actor) -> Option<ReadScope> {
        pillar_scope(&actor.name, &self.grant_of(actor)).ok()
    }

    /// Waits for the turn of `caller` to render the pillars of many minions, which lasts until the
    /// permit is dropped. Fails if too many of its requests are already waiting.
    pub async fn pillar_turn(&self, caller: &str) -> Result<Permit<String>, QueueFull> {
        self.pillar_targets.acquire(caller.to_owned()).await
    }

    /// Enables targets that match on pillar data.
    pub fn with_pillar(self, pillar: Pillars) -> Self {
        Self { pillar: Some(pillar), ..self }
    }

    /// Returns the threads on which the targets of operators are matched.
    pub fn matching(&self) -> &FairWorkers {
        &self.matching
    }

    /// Resolves `target` with the permissions of `actor`, or those of an admin if there is none.
    /// Returns the ordinals of the matching minions, and the listed ids that match no minion.
    ///
    /// Fails if the target is invalid or too expensive, if `actor` may not read the pillar that it
    /// needs, or if too many targets are already waiting.
    pub async fn resolve(
        &self,
        actor: Option<&Actor>,
        target: &Target,
    ) -> Result<Resolved, ApiError> {
        self.resolve_for(Caller::of(self.replica.tables(), actor), target).await
    }

    /// Resolves `target` like [`Self::resolve`], with the permissions of `caller`.
    pub(super) async fn resolve_for(
        &self,
        caller: Caller,
        target: &Target,
    ) -> Result<Resolved, ApiError> {
        let request = Arc::new(ResolveRequest::new(self.replica.tables(), caller, target));
        if let Some(resolved) = request.resolve_quickly() {
            return Ok(resolved);
        }

        // Try without pillar first. A target that needs pillar data fails with `PillarIsPrivate`.
        let queued = Arc::clone(&request);
        let resolved =
            self.matching.run(&request.caller, move || queued.resolve_without_pillar()).await?;
        match (resolved, &self.pillar) {
            (Err(SelectError::Target(TargetError::PillarIsPrivate)), Some(pillar)) => {
                self.resolve_by_pillar(pillar, request).await
            }
            (resolved, _) => resolved.map_err(selection_api_error),
        }
    }

    /// Resolves a target that needs the minions' pillars to be rendered.
    async fn resolve_by_pillar(
        &self,
        pillar: &Pillars,
        request: Arc<ResolveRequest>,
    ) -> Result<Resolved, ApiError> {
        // The compiled target stays in memory while pillars are rendered, so only a few may exist
        // at a time.
        let permit = self.pillar_turn(&request.caller).await;
        let _permit = permit.map_err(|full| {
            ApiError::new(
                ApiErrorCode::Busy,
                format!("cannot match a target by pillar: {full}; run fewer such commands at once"),
            )
        })?;

        let queued = Arc::clone(&request);
        let (matcher, among, unmatched, budget) =
            self.matching.run(&request.caller, move || queued.compile_for_pillar()).await??;

        let matched =
            pillar.resolve(matcher, budget, &among, &self.matching, &request.caller).await?;
        Ok((matched, unmatched))
    }
}

impl Caller {
    /// Returns the permissions of `actor`, or those of an admin if there is none. An actor whose
    /// token has just been revoked has none.
    pub(super) fn of(tables: &Tables, actor: Option<&Actor>) -> Self {
        let Some(actor) = actor else {
            return Self { name: String::new(), grant: Grant::admin() };
        };

        let grant = match actor.token.map(|id| tables.token(id)) {
            None => Grant::from_role(actor.role),
            Some(Some(token)) => token.record.grant,
            Some(None) => return Self::without_permissions(&actor.name),
        };
        Self { name: actor.name.clone(), grant }
    }

    /// Returns a caller who may neither run nor read anything. A viewer could read every minion.
    pub(super) fn without_permissions(name: &str) -> Self {
        Self { name: name.to_owned(), grant: Grant::from_role(Role::Operator) }
    }
}

/// Returns the minions whose pillar `caller` may match with `grant`.
///
/// Fails with `Forbidden` if the grant allows reading no pillar.
pub(super) fn pillar_scope(caller: &str, grant: &Grant) -> Result<ReadScope, ApiError> {
    let keywords = [("unmask".to_owned(), true.into())].into_iter().collect();
    let read_pillar =
        Invocation { function: "pillar.items".into(), keywords, ..Invocation::default() };
    grant.call_scope(caller, &DescribedCall::look_up(&read_pillar)).map_err(|denied| {
        ApiError::new(
            ApiErrorCode::Forbidden,
            format!("targeting by pillar requires permission to read the pillar: {denied}"),
        )
    })
}

impl ResolveRequest {
    fn new(tables: &Arc<Tables>, caller: Caller, target: &Target) -> Self {
        let Caller { name: caller, grant } = caller;
        Self {
            tables: Arc::clone(tables),
            target: target.clone(),
            groups: tables.nodegroups(),
            caller,
            scope: grant.read_scope(),
            grant,
        }
    }

    /// Resolves a target that needs only minion ids and fits the small budget for inline work.
    /// Returns `None` for any other target, including an invalid one.
    fn resolve_quickly(&self) -> Option<Resolved> {
        let mut budget = Budget::quick();
        let matcher = self
            .target
            .matcher(&self.groups, &mut budget)
            .ok()
            .filter(|matcher| !matcher.needs_grains())?;
        self.select(&matcher, &mut budget).ok()
    }

    fn resolve_without_pillar(&self) -> Result<Resolved, SelectError> {
        let mut budget = Budget::full();
        let matcher = self.target.matcher(&self.groups, &mut budget)?;
        self.select(&matcher, &mut budget)
    }

    fn select(&self, matcher: &Matcher, budget: &mut Budget) -> Result<Resolved, SelectError> {
        // A target by id also selects minions outside the caller's scope, so that the state machine
        // refuses and audits the job.
        let among = if matcher.needs_grains() { self.scope.clone() } else { ReadScope::default() };
        let matched = self.tables.select(matcher, &among, budget)?;
        Ok((matched, self.unmatched(matcher, budget)?))
    }

    /// Returns the ids that the target lists but that are unknown or outside the caller's scope.
    ///
    /// The state machine refuses a job that lists an id outside the token's targets, whether or not
    /// a minion has that id.
    fn unmatched(
        &self,
        matcher: &Matcher,
        budget: &mut Budget,
    ) -> Result<Vec<MinionId>, SelectError> {
        Ok(matcher.unmatched(
            |id| self.tables.ordinal_of(id).is_some() && self.scope.contains(id),
            budget,
        )?)
    }

    /// Compiles a pillar target. Returns its matcher, the minions whose unmasked pillar the caller
    /// may read, the listed ids that match no minion, and the remaining budget. The target may be
    /// matched only against those minions.
    ///
    /// Fails with `Forbidden` if the caller may not read unmasked pillar at all.
    fn compile_for_pillar(&self) -> Result<(Matcher, ReadScope, Vec<MinionId>, Budget), ApiError> {
        let among = pillar_scope(&self.caller, &self.grant)?;

        let mut budget = Budget::full();
        let matcher = self
            .target
            .job_matcher(&self.groups, &mut budget)
            .map_err(|error| selection_api_error(error.into()))?;
        let unmatched = self.unmatched(&matcher, &mut budget).map_err(selection_api_error)?;
        Ok((matcher, among, unmatched, budget))
    }
}
