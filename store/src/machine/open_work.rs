//! Finds and pauses the open work that could still start minions with an environment, when that is
//! frozen or rolled back (ADR 130).
//!
//! # Invariants
//!
//! - After that log entry, no minion starts a batch job or the plan of a rollout with an unwanted
//!   revision, and no orchestration that has one begins a step, until an operator resumes it.
//!   The exception is work that is spared (see [`Reach`]), which is only named.
//! - The job of a rule is ended instead of paused, so that the rule's later jobs can run.
//! - A rollout can always roll back.
//! - Work counts as affected unless it certainly is not. That includes work with a bad row.

use super::automation::{rollout, workflow};
use super::{ApplyError, Transaction, access, batch, freeze};
use crate::command::{Command, JobCommand};
use crate::error::StoreError;
use crate::index::{Index, OpenJob};
use crate::table::overlay::Read;
use crate::table::{self, absent_if_bad};
use saltern_model::access::Actor;
use saltern_model::automation::orchestration::OrchestrationRequest;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::freeze::FreezeScope;
use saltern_model::open_work::{OpenWork, WorkKind};
use saltern_model::rollout::Rollout;
use saltern_wire::fetch::{Revisions, environment_parameter, names_environment};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use saltern_wire::runner::catalog::starts_rollout;
use saltern_wire::state_call::{RunMode, Selection};
use saltern_wire::{JobId, LogicalTime, Value};

/// The revisions of one environment that no further host should get.
pub(crate) struct Unwanted<'a> {
    pub(crate) tree: TreeKind,
    pub(crate) environment: &'a Environment,
    /// The only commit that is still wanted, if the environment is rolled back.
    pub(crate) restored: Option<ObjectId>,
}

/// The way in which work may read an environment.
#[derive(Clone, Copy)]
enum Reach {
    /// The work names the environment, or names none and the environment is `base`. It is paused.
    Direct,
    /// The work names no environment. It is paused only if the actor may control it.
    Possible,
    /// The work names another environment, whose states may refer to `base`. It is not paused.
    Indirect,
}

/// Pauses, on behalf of `actor`, the work that could start minions with a revision of an
/// environment other than `restored`. Returns that work, including what is only named.
///
/// Fails only on a storage error.
pub(super) fn pause(
    tx: &mut Transaction<'_>,
    tree: TreeKind,
    environment: &Environment,
    restored: Option<ObjectId>,
    actor: Option<&Actor>,
) -> Result<Vec<OpenWork>, StoreError> {
    let by = freeze::name_of(tx, actor);
    let found =
        find(&tx.overlay, tx.index, tx.time, actor, &Unwanted { tree, environment, restored })?;

    // A bad row must not prevent a rollback.
    let mut handled = Vec::new();
    for work in found {
        if work.is_spared || tx.part(|tx| pause_one(tx, work, &by))?.is_some() {
            handled.push(work);
        }
    }
    Ok(handled)
}

/// Pauses the batch `job`, which has just been opened, if a rollback has overtaken it on its way
/// into the log. A plan or a workflow has an earlier revision on purpose, and is left alone.
///
/// Fails only on a storage error.
pub(super) fn pause_if_overtaken(tx: &mut Transaction<'_>, job: &Job) -> Result<(), StoreError> {
    let open = tx.index.open.get(&job.jid);
    let is_of_workflow = job.cause.as_ref().is_some_and(|cause| cause.workflow().is_some());
    if !job.batched
        || job.function == APPLY_PLAN
        || is_of_workflow
        || !open.is_some_and(may_spread_revisions)
    {
        return Ok(());
    }

    let kind = open.map_or(WorkKind::Batch, kind_of);
    pause_late_work(tx, job.jid, kind, |unwanted| unwanted.reach_of_job(job))
}

/// Returns the kind of work that the job `open` is.
fn kind_of(open: &OpenJob) -> WorkKind {
    if open.batch.is_none() || open.status.end_reason.is_some() {
        WorkKind::WaitingJob
    } else if open.ordering_rule().is_some() {
        WorkKind::RuleJob
    } else {
        WorkKind::Batch
    }
}

/// Pauses the orchestration `jid`, which has just been started for `request`, if a rollback has
/// overtaken it on its way into the log.
///
/// Fails only on a storage error.
pub(super) fn pause_orchestration_if_overtaken(
    tx: &mut Transaction<'_>,
    jid: JobId,
    request: &OrchestrationRequest,
) -> Result<(), StoreError> {
    pause_late_work(tx, jid, WorkKind::Orchestration, |unwanted| unwanted.reach_of_request(request))
}

/// Pauses the new work `jid` if the rollback of a frozen environment would have paused it, had it
/// been open by then. `reach_of` tells how the work may read an unwanted revision.
fn pause_late_work(
    tx: &mut Transaction<'_>,
    jid: JobId,
    kind: WorkKind,
    reach_of: impl Fn(&Unwanted<'_>) -> Option<Reach>,
) -> Result<(), StoreError> {
    let reached = tx.index.freezes.values().filter_map(|row| {
        let FreezeScope::Environment { tree, name } = &row.scope else { return None };
        let current = tx.index.environments.get(&(*tree, name.clone()))?.current()?;
        let unwanted = Unwanted { tree: *tree, environment: name, restored: Some(current.commit) };
        let reach = reach_of(&unwanted)?;
        let by = row.freeze.owner.user()?.to_owned();
        Some((reach, row.actor.clone(), by))
    });
    let reached: Vec<_> = reached.collect();

    for (reach, actor, by) in reached {
        if !is_spared(&tx.overlay, tx.index, tx.time, actor.as_ref(), jid, reach)? {
            return pause_one(tx, OpenWork { jid, kind, is_spared: false }, &by);
        }
    }
    Ok(())
}

/// Pauses `work` on behalf of the operator `by`, if its kind allows that.
fn pause_one(tx: &mut Transaction<'_>, work: OpenWork, by: &str) -> Result<(), StoreError> {
    let paused = match work.kind {
        WorkKind::Batch => {
            batch::withdraw_offers(tx, work.jid);
            batch::set_paused(tx, work.jid, true, by)
        }
        WorkKind::Orchestration => workflow::set_paused(tx, work.jid, true, by),
        WorkKind::Rollout => {
            rollout::pause_indirectly(tx, work.jid, by);
            return Ok(());
        }
        WorkKind::RuleJob => {
            batch::end_for_freeze(tx, work.jid, by);
            return Ok(());
        }
        WorkKind::WaitingJob => return Ok(()),
    };

    // A refusal would only mean that the work has ended.
    match paused {
        Err(ApplyError::Store(error)) => Err(error),
        Ok(_) | Err(ApplyError::Refused(_)) => Ok(()),
    }
}

/// Returns the work that could start minions with an `unwanted` revision, even if it is paused.
/// Workflows come first, because an orchestration resumes only the jobs that it has paused itself.
///
/// Fails only on a storage error.
pub(crate) fn find(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: Option<&Actor>,
    unwanted: &Unwanted<'_>,
) -> Result<Vec<OpenWork>, StoreError> {
    let mut found = Vec::new();
    if !matches!(unwanted.tree, TreeKind::Files | TreeKind::Pillar) {
        return Ok(found);
    }

    let work = |jid: JobId, kind: WorkKind, reach: Reach| -> Result<OpenWork, StoreError> {
        let is_spared = kind.can_pause() && is_spared(read, index, time, actor, jid, reach)?;
        Ok(OpenWork { jid, kind, is_spared })
    };

    let rollouts = workflow::all(index).filter(|open| open.kind == WorkflowKind::Rollout);
    let rollout_parents: Vec<JobId> = rollouts.filter_map(|open| open.parent).collect();
    for open in workflow::all(index).filter(|open| open.kind == WorkflowKind::Orchestration) {
        // An orchestration that waits for its rollout has no further step.
        let is_done = rollout_parents.contains(&open.jid);
        if !is_done && let Some(reach) = unwanted.reach_of_orchestration(read, open.jid)? {
            found.push(work(open.jid, WorkKind::Orchestration, reach)?);
        }
    }
    for (id, record) in &index.automations.rollouts {
        if let Some(reach) = unwanted.reach_of_rollout(read, record)? {
            found.push(work(*id, WorkKind::Rollout, reach)?);
        }
    }

    for (jid, open) in index.open.iter().filter(|(_, open)| may_spread_revisions(open)) {
        let row = absent_if_bad(table::job::get(read, *jid))?;
        let job = row.and_then(|row| row.job.decode_unverified().ok());
        let reach = job.map_or(Some(unwanted.default_reach()), |job| unwanted.reach_of_job(&job));
        let Some(reach) = reach else { continue };

        // A step is paused with its orchestration, whatever it names.
        let owner = open.rule.as_ref().and_then(|rule| rule.workflow()).map(|(_, id)| id);
        let follows_owner = found.iter().any(|one| Some(one.jid) == owner && !one.is_spared);
        let kind = kind_of(open);
        found.push(work(*jid, kind, if follows_owner { Reach::Direct } else { reach })?);
    }
    Ok(found)
}

/// Returns whether `job` may continue after `actor` has made revisions `unwanted`.
///
/// Fails only on a storage error.
pub(crate) fn spares_job(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: Option<&Actor>,
    unwanted: &Unwanted<'_>,
    job: &Job,
) -> Result<bool, StoreError> {
    let Some(reach) = unwanted.reach_of_job(job) else { return Ok(true) };
    is_spared(read, index, time, actor, job.jid, reach)
}

/// Returns whether a freeze or a rollback by `actor` lets the work `jid` with `reach` continue.
fn is_spared(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: Option<&Actor>,
    jid: JobId,
    reach: Reach,
) -> Result<bool, StoreError> {
    Ok(match reach {
        Reach::Direct => false,
        Reach::Possible => !may_pause(read, index, time, actor, jid)?,
        Reach::Indirect => true,
    })
}

/// Returns whether `actor` could pause the work `jid` with the ordinary command.
fn may_pause(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: Option<&Actor>,
    jid: JobId,
) -> Result<bool, StoreError> {
    let Some(actor) = actor else { return Ok(true) };
    let command = Command::Job(JobCommand::Pause { jid, paused: true, by: actor.name.clone() });
    let verdict = access::authorize(read, index, time, actor, &command);
    Ok(absent_if_bad(verdict.map(Some))?.is_some_and(|verdict| verdict.is_ok()))
}

/// Returns whether minions may still start `open`, which has revisions and is no dry run. The jobs
/// of a rollout do not count, because the rollout decides who starts them.
fn may_spread_revisions(open: &OpenJob) -> bool {
    let has_queue = !open.queued.is_empty() && open.status.end_reason.is_none();
    let has_offers = !open.waiting.is_empty() && !open.is_killed();
    let owner = open.rule.as_ref().and_then(|rule| rule.workflow());

    (has_queue || has_offers)
        && !open.revisions.is_empty()
        && open.state_call.as_ref().is_none_or(|call| call.mode == RunMode::Apply)
        && owner.is_none_or(|(kind, _)| kind != WorkflowKind::Rollout)
}

impl Unwanted<'_> {
    /// Returns how `job` may read an unwanted revision, if at all.
    fn reach_of_job(&self, job: &Job) -> Option<Reach> {
        // An undo applies no revision, and often repairs the very one that is unwanted.
        if job.excerpt.state_call.as_ref().is_some_and(|call| call.selection == Selection::Undo) {
            return None;
        }

        let name = environment_parameter(self.tree);
        let names = job.excerpt.parameters.of(&job.function);
        let position = names.iter().position(|parameter| parameter == name);
        let selected = job.keywords.get(name).or_else(|| job.arguments.get(position?));

        // An upgrade has revisions only for the sake of its binary.
        let revisions = job.revisions.as_ref().filter(|revisions| revisions.binaries.is_empty());
        self.reach(revisions.filter(|_| job.function != PLAN)?, selected)
    }

    /// Returns how a later step of the orchestration `jid` may use an unwanted revision.
    fn reach_of_orchestration(
        &self,
        read: &impl Read,
        jid: JobId,
    ) -> Result<Option<Reach>, StoreError> {
        let record = absent_if_bad(table::orchestration::record(read, jid))?;
        if record.is_some_and(|record| record.summary.test) {
            return Ok(None);
        }

        let request = table::orchestration::get::<OrchestrationRequest>(read, jid, 0);
        Ok(absent_if_bad(request)?
            .map_or(Some(self.default_reach()), |request| self.reach_of_request(&request)))
    }

    /// Returns how the orchestration of `request` may use an unwanted revision. Unless it only
    /// makes a plan and rolls it out, its steps are unknown, and each may name any environment.
    fn reach_of_request(&self, request: &OrchestrationRequest) -> Option<Reach> {
        let call = &request.call;
        let selected = call.keywords.get(environment_parameter(self.tree));
        self.reach(&request.revisions, selected.filter(|_| starts_rollout(&call.function)))
    }

    /// Returns how further minions may apply the plan of `record` with an unwanted revision.
    fn reach_of_rollout(
        &self,
        read: &impl Read,
        record: &Rollout,
    ) -> Result<Option<Reach>, StoreError> {
        if record.has_ended() || record.stop.is_some() {
            return Ok(None);
        }
        let name = environment_parameter(self.tree);
        let reach = self.reach(&record.spec.revisions, record.spec.named(&[name]).get(name));
        if reach.is_none() {
            return Ok(None);
        }

        let mut current = record.clone();
        absent_if_bad(table::rollout::absorb(read, &mut current).map(Some))?;
        let has_more =
            current.wave + 1 < current.waves.len() || !current.remaining_in_wave().is_empty();
        Ok(reach.filter(|_| has_more))
    }

    /// Returns how a run at `revisions` may read an unwanted one. `selected` is the run's
    /// argument for [`environment_parameter`].
    fn reach(&self, revisions: &Revisions, selected: Option<&Value>) -> Option<Reach> {
        let commit = revisions.for_tree(self.tree).get(self.environment);

        if commit.is_none_or(|commit| Some(*commit) == self.restored) {
            return None;
        }
        match selected.and_then(|names| names_environment(names, self.environment)) {
            None => Some(self.default_reach()),
            Some(true) => Some(Reach::Direct),
            Some(false) => {
                (self.tree == TreeKind::Files && self.is_base()).then_some(Reach::Indirect)
            }
        }
    }

    /// Returns the reach of work that names no environment.
    fn default_reach(&self) -> Reach {
        if self.is_base() { Reach::Direct } else { Reach::Possible }
    }

    /// Returns whether the environment is `base`.
    fn is_base(&self) -> bool {
        *self.environment == Environment::base()
    }
}
