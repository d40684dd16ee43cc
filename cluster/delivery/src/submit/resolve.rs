//! Resolution of a job's target expression to a set of minions, done once and within one budget of
//! steps.
//!
//! A cheap target that needs only minion ids is resolved immediately. Any other target is queued
//! for blocking threads that callers share fairly, so an expensive target does not delay the
//! ordinary jobs of other operators.
//!
//! **Invariants.** The matches of a grain or pillar target reveal the values, one character at a
//! time. Grains are therefore matched only for minions that the caller may read, and a pillar
//! target requires permission to read the pillar. Callers without it, such as minions, may match
//! whole values of the keys in the setting `pillar_target_keys`.

use super::Jobs;
use crate::target::selection_api_error;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::admission::semaphore::{Permit, QueueFull};
use saltern_consensus::admission::workers::FairWorkers;
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_render::{PillarSearch, Pillars};
use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::target::{
    Budget, Matcher, NodeGroups, PillarKeys, PillarRules, Target, TargetError,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The name under which all minions wait for their turn to match pillars. They share it, so that a
/// whole fleet delays an operator by one turn only.
const MINIONS: &str = "the minions";

/// The ordinals of the minions that a target matches, and the ids that the target lists but that
/// match no minion.
pub type Resolved = (RoaringBitmap, Vec<MinionId>);

/// A target with pillar terms, and the caller for whom it is resolved.
pub struct PillarQuery {
    /// The name and the permissions of the calling operator, rule or template, or `None` if the
    /// caller is a minion.
    pub caller: Option<(String, Grant)>,
    /// The target.
    pub target: Target,
    /// Whether the patterns of pillar terms are ordinary text, as in Salt's `mine.get`.
    pub is_literal: bool,
    /// The ordinals of the only minions to match, or `None` for all that the caller may read.
    pub candidates: Option<RoaringBitmap>,
    /// A counter to which the steps of compiling and matching are added.
    pub steps: Arc<AtomicU64>,
}

/// A pillar target that its caller may use.
struct CompiledQuery {
    matcher: Matcher,
    budget: Budget,
    /// The minions against which the target may be matched.
    among: ReadScope,
    /// The only keys that the target may see, or `None` for the whole pillar.
    keys: Option<PillarKeys>,
    /// The ids that the target lists but that match no minion.
    unmatched: Vec<MinionId>,
}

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
        pillar_scope(&actor.name, &self.grant_of(actor))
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

    /// Resolves `target` like [`Self::resolve`], for the caller `name` with the permissions
    /// `grant`.
    pub async fn resolve_with_grant(
        &self,
        name: &str,
        grant: &Grant,
        target: &Target,
    ) -> Result<Resolved, ApiError> {
        self.resolve_for(Caller { name: name.to_owned(), grant: grant.clone() }, target).await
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
        if !matches!(resolved, Err(SelectError::Target(TargetError::PillarIsPrivate))) {
            return resolved.map_err(selection_api_error);
        }

        let query = PillarQuery {
            caller: Some((request.caller.clone(), request.grant.clone())),
            target: target.clone(),
            is_literal: false,
            candidates: None,
            steps: Arc::default(),
        };
        self.match_pillar(query, &self.matching).await
    }

    /// Resolves a target that needs the minions' pillars to be rendered. Expensive work runs on
    /// `workers`.
    ///
    /// Fails if the target is invalid or too expensive, if the caller may not use its keys or
    /// patterns, or if the result depends on a secret or on a pillar that does not render. Fails
    /// with `Busy` if too many targets are already waiting.
    pub async fn match_pillar(
        &self,
        query: PillarQuery,
        workers: &FairWorkers,
    ) -> Result<Resolved, ApiError> {
        let Some(pillars) = &self.pillar else {
            return Err(selection_api_error(TargetError::PillarIsPrivate.into()));
        };
        let query = Arc::new(query);
        let caller = query.caller.as_ref().map_or(MINIONS, |(name, _)| name.as_str());

        // The compiled target stays in memory while pillars are rendered, so only a few may exist
        // at a time.
        let permit = self.pillar_turn(caller).await;
        let _permit = permit.map_err(|full| {
            ApiError::new(
                ApiErrorCode::Busy,
                format!("cannot match a target by pillar: {full}; run fewer such commands at once"),
            )
        })?;

        let queued = Arc::clone(&query);
        let tables = Arc::clone(self.replica.tables());
        let CompiledQuery { matcher, budget, among, keys, unmatched } =
            workers.run(caller, move || queued.compile(&tables)).await??;

        let search = PillarSearch {
            scope: &among,
            candidates: query.candidates.as_ref(),
            keys: keys.as_ref(),
            workers,
            caller,
            steps: &query.steps,
        };
        Ok((pillars.resolve(matcher, budget, &search).await?, unmatched))
    }
}

impl PillarQuery {
    /// Compiles the target under the rules for its caller.
    ///
    /// Fails with `Forbidden` if the caller may not use one of its keys or patterns.
    fn compile(&self, tables: &Tables) -> Result<CompiledQuery, ApiError> {
        let caller = self.caller.as_ref();
        let readable = caller.map(|(_, grant)| grant.read_scope()).unwrap_or_default();
        let unmasked = caller.and_then(|(name, grant)| pillar_scope(name, grant));

        // A caller without pillar access matches `pillar_target_keys` on all minions that it may
        // read. A caller with partial access must not match fewer, so it gets the same rules if its
        // target uses only those keys.
        let listed = tables.pillar_target_keys();
        let unmasked =
            unmasked.filter(|scope| scope.is_unrestricted() || !self.keeps_to(&listed, tables));
        let keys = unmasked.is_none().then_some(listed);

        let mut budget = Budget::full();
        let rules = PillarRules { keys: keys.as_ref(), is_literal: self.is_literal };
        let compiled = self.target.pillar_matcher(&tables.nodegroups(), rules, &mut budget);
        self.steps.fetch_add(budget.steps(), Ordering::Relaxed);
        let matcher = compiled.map_err(|error| self.refusal(error))?;

        let unmatched =
            unmatched(tables, &readable, &matcher, &mut budget).map_err(selection_api_error)?;
        Ok(CompiledQuery { matcher, budget, among: unmasked.unwrap_or(readable), keys, unmatched })
    }

    /// Returns whether the target is valid, and uses only whole values of `keys`.
    fn keeps_to(&self, keys: &PillarKeys, tables: &Tables) -> bool {
        let rules = PillarRules { keys: Some(keys), is_literal: self.is_literal };
        self.target.pillar_matcher(&tables.nodegroups(), rules, &mut Budget::full()).is_ok()
    }

    /// Converts the reason why the target does not compile into the error for its caller.
    fn refusal(&self, error: TargetError) -> ApiError {
        let is_forbidden = matches!(
            error,
            TargetError::PillarKeyNotListed { .. } | TargetError::PillarPattern { .. }
        );
        if !is_forbidden {
            return selection_api_error(error.into());
        }

        // Only an operator can be allowed to run a function.
        let is_operator = self.caller.as_ref().is_some_and(|(_, grant)| grant.role > Role::Viewer);
        let alternative = if is_operator { ", or get permission to run pillar.items" } else { "" };
        ApiError::new(ApiErrorCode::Forbidden, format!("{error}{alternative}"))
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

/// Returns the minions whose whole pillar `caller` may match with `grant`, or `None` if the grant
/// allows reading no pillar.
pub(super) fn pillar_scope(caller: &str, grant: &Grant) -> Option<ReadScope> {
    let keywords = [("unmask".to_owned(), true.into())].into_iter().collect();
    let read_pillar =
        Invocation { function: "pillar.items".into(), keywords, ..Invocation::default() };
    grant.call_scope(caller, &DescribedCall::look_up(&read_pillar)).ok()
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
        Ok((matched, unmatched(&self.tables, &self.scope, matcher, budget)?))
    }
}

/// Returns the ids that the target lists but that are unknown or outside the caller's `scope`.
///
/// The state machine refuses a job that lists an id outside the token's targets, whether or not a
/// minion has that id.
fn unmatched(
    tables: &Tables,
    scope: &ReadScope,
    matcher: &Matcher,
    budget: &mut Budget,
) -> Result<Vec<MinionId>, SelectError> {
    Ok(matcher.unmatched(|id| tables.ordinal_of(id).is_some() && scope.contains(id), budget)?)
}
