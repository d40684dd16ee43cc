//! Finds stalled work: schedules, rules, batches, orchestrations, rollouts and returners that have
//! made no progress for much longer than is normal for them (ADR 134).
//!
//! Nothing is stored about a stall. Any master works it out from the tables and from which minions
//! are connected, so it ends as soon as its cause does.
//!
//! Most work waits for a job, and the job waits for a minion. A minion that has kept the job
//! waiting for too long is *overdue*:
//!
//! - An offline minion is overdue after [`INTERVALS`] times the work's *interval*. That is the time
//!   that a minion has to accept the job, or the time between a schedule's occurrences if that is
//!   shorter and they are being skipped.
//! - A connected minion may be in a long but healthy run, so it is overdue only after [`LONG_RUN`].
//!
//! Each cause is reported once, for the outermost work that waits for it. For example, if a
//! schedule's batch waits for a minion, the schedule is reported and the batch is not.
//!
//! Work is not stalled if an operator has asked it to wait, with a pause, an approval, a
//! maintenance window or a freeze. Neither are the jobs of a rule that the cluster has paused
//! because of a loop, which has an alert of its own. But the pause of one run does not ask its
//! schedule or rule to wait, so those are stalled if that run holds up their later ones.

use crate::context::Context;
use crate::kinds::{returner, schedule};
use crate::status;
use roaring::RoaringBitmap;
use saltern_api_types::Presence;
use saltern_api_types::reactor::BEHIND_MS;
use saltern_api_types::stall::{Stall, StallKind};
use saltern_api_types::wording::automation_command;
use saltern_model::access::ReadScope;
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::workflow::{Workflow, WorkflowKind};
use saltern_model::automation::{Automation, AutomationId, DefinitionKind};
use saltern_model::rollout::record::Stage;
use saltern_model::rollout::{Rollout, RolloutWait};
use saltern_store::Tables;
use saltern_store::view::{MasterTurn, UnfinishedJob};
use saltern_wire::runner::catalog::starts_rollout;
use saltern_wire::{JobId, LogicalTime, Ordinal, cast};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of intervals after which an offline minion is overdue. It is also the number of
/// occurrences in a row that a schedule must have skipped for its own interval to apply.
const INTERVALS: u32 = 3;

/// The time after which a minion is overdue even if it is connected. It is twice the default time
/// limit for a state run in a rollout, so few healthy runs come near it.
const LONG_RUN: Duration = Duration::from_secs(2 * 3600);

/// The minimum time before a minion that has not accepted its job is overdue. It is long because
/// such a wait normally ends by itself when the offer expires, and the host may simply be switched
/// off.
const LONG_OFFER: Duration = Duration::from_secs(600);

/// The time after which an orchestration is stalled at a step that has no job. Such a step waits
/// for an event, a runner or its next attempt, and may be meant to take hours.
const LONG_STEP: Duration = Duration::from_secs(6 * 3600);

/// The time after which work is stalled if it only waits for the leader to start its next step, or
/// for a free job slot. It equals the lag from which a rule counts as behind (one minute).
const LEADER_DELAY_MAX: Duration = Duration::from_millis(BEHIND_MS);

/// The time after which a rollout is stalled if the cluster cannot lose a voter. It is twice the
/// time that systemd gives a master to start.
const VOTER_OUTAGE_MAX: Duration = Duration::from_secs(600);

/// The time after which a returner whose writes fail is stalled. It has tried six times by then.
const RETURNER_OUTAGE_MAX: Duration = Duration::from_secs(15);

/// The maximum number of minions of one job that are examined. Each costs a read of the tables.
const MINIONS_EXAMINED_MAX: usize = 256;

/// The maximum number of running jobs that are examined for a rule that has reached its limit of
/// open jobs. If the minions of the newest 32 are all overdue, the search assumes that no job will
/// finish soon. The limit bounds the cost, because each job needs up to [`MINIONS_EXAMINED_MAX`]
/// reads of the tables.
const JOBS_EXAMINED_MAX: usize = 32;

/// The maximum depth to which the parents of an orchestration are followed.
const PARENTS_MAX: usize = 64;

/// The cause of a stall. Its fields become those of the same name in [`Stall`].
struct Obstacle {
    since: LogicalTime,
    waits_for: String,
    remedy: String,
}

/// The inputs of one search for stalls.
struct Search<'a> {
    context: &'a Context,
    tables: &'a Tables,
    scope: &'a ReadScope,
    now: LogicalTime,
    /// The time after which even a connected minion is overdue. It is [`LONG_RUN`], unless the
    /// search is for a rollout whose own time limits are longer.
    long_run: Duration,
}

/// Returns the stalled work, longest stall first. A minion outside of `scope` is called `a minion`
/// instead of by its id. Work whose rows cannot be read is left out.
pub(crate) fn find(context: &Context, scope: &ReadScope) -> Vec<Stall> {
    let tables = context.tables();
    let search = Search { context, tables, scope, now: context.replica.now(), long_run: LONG_RUN };

    let mut jobs: BTreeMap<Option<AutomationId>, Vec<UnfinishedJob>> = BTreeMap::new();
    for job in tables.unfinished_jobs().into_iter().filter(|job| !job.is_held_by_pause) {
        jobs.entry(job.owner.clone()).or_default().push(job);
    }

    // Each workflow, schedule and rule removes its own jobs from `jobs`. Only the jobs that remain
    // are reported as batches.
    let mut stalls = Vec::new();
    let only_open = true;
    let open = tables.orchestrations(None, usize::MAX, only_open, &|_| true).unwrap_or_default();
    for row in tables.workflows() {
        let own = jobs.remove(&Some(row.definition.id.clone())).unwrap_or_default();
        let Some(workflow) = row.definition.workflow() else { continue };
        let obstacle = match workflow.kind {
            WorkflowKind::Orchestration => search.orchestration(workflow.jid, &open, &own),
            WorkflowKind::Rollout => search.rollout(&row, workflow.jid, &own),
        };
        if let Some(obstacle) = obstacle {
            let (kind, subject) = search.outermost(workflow);
            stalls.push(obstacle.into_stall(kind, subject));
        }
    }

    let mut without_slots = Vec::new();
    for row in tables.automations() {
        let id = &row.definition.id;
        let (kind, obstacle) = match &row.definition.kind {
            DefinitionKind::Schedule(_) => {
                let own = jobs.remove(&Some(id.clone())).unwrap_or_default();
                let obstacle = search.schedule(&row, &own, &open);
                (StallKind::Schedule, obstacle.or_else(|| search.endless_run(&row, &own)))
            }
            DefinitionKind::Rule(_) | DefinitionKind::Phases(_) => {
                let own = jobs.remove(&Some(id.clone())).unwrap_or_default();
                if search.lacks_slots(&row, &own) {
                    without_slots.push(row.clone());
                }
                (StallKind::Rule, search.rule(&own).or_else(|| search.endless_run(&row, &own)))
            }
            DefinitionKind::Returner(_) => (StallKind::Returner, search.returner(&row)),
            DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => continue,
        };
        stalls.extend(obstacle.map(|obstacle| obstacle.into_stall(kind, id.to_string())));
    }
    stalls.extend(search.rules_without_slots(&without_slots));

    for job in jobs.values().flatten() {
        // An operator's batch can stall even if no minion is queued, because the operator is
        // waiting for it to finish.
        let obstacle = match job.owner {
            None => search.awaited_job(job, &job.active),
            Some(_) => search.batch(job),
        };
        stalls
            .extend(obstacle.map(|found| found.into_stall(StallKind::Batch, job.jid.to_string())));
    }

    // Keep one stall for each piece of work. The sort is stable, so that is the one that was found
    // first, which names the most direct cause.
    stalls.sort_by(|one, other| (one.kind, &one.subject).cmp(&(other.kind, &other.subject)));
    stalls.dedup_by(|later, first| later.kind == first.kind && later.subject == first.subject);
    stalls.sort_by_key(|stall| stall.since);
    stalls
}

impl Obstacle {
    /// Returns the obstacle for an automation that has reached its limit of open jobs.
    fn job_slot(since: LogicalTime) -> Self {
        let remedy = "find the open jobs with `saltern job list --active`, and end them with \
                      `saltern job kill` and `saltern job give-up`, or raise open_jobs_max";
        Self { since, waits_for: "a free job slot".into(), remedy: remedy.into() }
    }

    /// Returns the obstacle for work whose next step the leader has not started. Only the leader
    /// knows why. `show` is the command line that prints the reason there.
    fn leader(since: LogicalTime, show: &str) -> Self {
        let remedy = format!("see the reason with `{show}` on the leader");
        Self { since, waits_for: "the leader to start its next step".into(), remedy }
    }

    /// Returns the obstacle for a schedule or a rule that waits for its earlier run `jid`, which an
    /// operator, a freeze or a rollback has paused. `kind` is `job` or `orchestration`.
    fn paused(kind: &str, jid: JobId, since: LogicalTime) -> Self {
        let remedy = format!(
            "end it with `saltern {kind} kill {jid}`, or let it continue at its own revision with \
             `saltern {kind} resume {jid}`"
        );
        Self { since, waits_for: format!("the paused {kind} {jid}"), remedy }
    }

    fn into_stall(self, kind: StallKind, subject: String) -> Stall {
        Stall { kind, subject, since: self.since, waits_for: self.waits_for, remedy: self.remedy }
    }
}

impl Search<'_> {
    /// Returns the obstacle for the schedule in `row`, if it is stalled. `jobs` are its open jobs,
    /// and `open` holds all open orchestrations.
    fn schedule(
        &self,
        row: &Automation,
        jobs: &[UnfinishedJob],
        open: &[OrchestrationSummary],
    ) -> Option<Obstacle> {
        let obstacle = self.scheduled_jobs(row, jobs).or_else(|| self.paused_run(row, jobs, open));
        if obstacle.is_some() {
            return obstacle;
        }
        if !self.is_active(row) {
            return None;
        }

        let status = schedule::status(self.context, row).ok()?;
        if status.late_ms < BEHIND_MS {
            return None;
        }
        let since = self.ago(Duration::from_millis(status.late_ms));
        if self.tables.free_job_slots(&row.definition.id) == 0 {
            return Some(Obstacle::job_slot(since));
        }
        Some(Obstacle::leader(since, &automation_command("show", &row.definition.id)))
    }

    /// Returns the obstacle for a schedule whose open `jobs` keep further runs from starting, and
    /// wait only for overdue minions or for a batch that the cluster has paused.
    ///
    /// The jobs are examined together, because the batches of a schedule share their slots.
    fn scheduled_jobs(&self, row: &Automation, jobs: &[UnfinishedJob]) -> Option<Obstacle> {
        if jobs.is_empty() {
            return None;
        }
        if let Some(obstacle) = jobs.iter().find_map(|job| self.pause(job)) {
            return Some(obstacle);
        }

        if jobs.iter().all(|job| job.is_paused) || jobs.iter().any(|job| job.waits_for_time) {
            return None;
        }

        let skip_interval = self.skip_interval(row);
        let has_queue = jobs.iter().any(|job| !job.queued.is_empty());
        let taken: u64 = jobs.iter().map(|job| job.active.len()).sum();
        let is_held_up = if has_queue {
            jobs.iter().any(|job| job.is_out_of_slots(taken))
        } else {
            skip_interval.is_some()
        };
        if !is_held_up {
            return None;
        }

        let mut oldest = None;
        for job in jobs {
            // A minion that has not accepted its job matters only if others are queued for its
            // slot.
            let minions = if has_queue { &job.active } else { &job.accepted };
            if !minions.is_empty() {
                let interval = job.offer_timeout.min(skip_interval.unwrap_or(Duration::MAX));
                let obstacle = self.all_overdue(job, minions, interval)?;
                oldest = oldest.or(Some(obstacle));
            }
        }
        oldest
    }

    /// Returns the obstacle for a schedule that keeps skipping its occurrences while one of its
    /// `jobs`, or one of its orchestrations in `open`, is paused.
    fn paused_run(
        &self,
        row: &Automation,
        jobs: &[UnfinishedJob],
        open: &[OrchestrationSummary],
    ) -> Option<Obstacle> {
        let obstacle = if let Some(job) = jobs.iter().find(|job| job.is_paused) {
            Obstacle::paused("job", job.jid, job.opened)
        } else {
            let run = open.iter().find(|run| {
                run.paused_by.is_some()
                    && run.cause.as_ref().is_some_and(|cause| cause.rule == row.definition.id)
            })?;
            Obstacle::paused("orchestration", run.jid, run.started)
        };
        self.skip_interval(row).map(|_| obstacle)
    }

    /// Returns the average time between the schedule's last [`INTERVALS`] occurrences, if all of
    /// them were skipped because of `maxrunning`.
    fn skip_interval(&self, row: &Automation) -> Option<Duration> {
        if !self.is_active(row) {
            return None;
        }

        let count = cast::saturating::<usize>(INTERVALS);
        let records = self.tables.reactions_of(&row.definition.id, None, count).ok()?;
        let skips = records.iter().filter(|record| record.skipped == Some(SkipReason::MaxRunning));
        if skips.count() < count {
            return None;
        }
        Some(records.first()?.time.since(records.last()?.time) / (INTERVALS - 1))
    }

    /// Returns the obstacle for a rule with the open `jobs`, if it is stalled. Each minion runs a
    /// rule's jobs in order, so one overdue minion or one paused job stalls the rule if later jobs
    /// have long been queued behind it.
    ///
    /// An offline minion does not normally cause this. Its queued jobs expire before they have
    /// waited that long, and count as failures of the rule instead.
    fn rule(&self, jobs: &[UnfinishedJob]) -> Option<Obstacle> {
        let has_waited = |job: &&UnfinishedJob| {
            !job.is_paused
                && !job.waits_for_time
                && self.now.since(job.opened) >= self.patience(job.offer_timeout)
        };
        let waiting: Vec<&UnfinishedJob> = jobs.iter().filter(has_waited).collect();
        let queued = waiting.iter().fold(RoaringBitmap::new(), |all, job| all | &job.queued);

        let blocks = |job: &UnfinishedJob, minion: u32| {
            let later = waiting.iter().rev().find(|later| later.queued.contains(minion));
            later.and_then(|later| self.tables.blocking_job(later.jid, Ordinal(minion)))
                == Some(job.jid)
        };
        let blocking_pause = |job: &UnfinishedJob| {
            let candidates = job.is_paused.then(|| &job.queued & &queued)?;
            let mut minions = candidates.iter().take(MINIONS_EXAMINED_MAX);
            minions
                .any(|minion| blocks(job, minion))
                .then(|| Obstacle::paused("job", job.jid, job.opened))
        };
        jobs.iter().find_map(|job| {
            let candidates = &job.active & &queued;
            let overdue = candidates.iter().take(MINIONS_EXAMINED_MAX).find_map(|minion| {
                self.overdue(job, minion, job.offer_timeout).filter(|_| blocks(job, minion))
            });
            overdue.or_else(|| self.batch(job)).or_else(|| blocking_pause(job))
        })
    }

    /// Returns the obstacle for a rule or a schedule, if a minion has accepted one of its `jobs`
    /// and has been running it or offline for [`LONG_RUN`]. An accepted job never expires, so it is
    /// reported even if no other job waits for it.
    fn endless_run(&self, row: &Automation, jobs: &[UnfinishedJob]) -> Option<Obstacle> {
        if row.paused.is_some() {
            return None;
        }

        jobs.iter().filter(|job| !job.is_paused).find_map(|job| {
            let mut minions = job.accepted.iter().take(MINIONS_EXAMINED_MAX);
            minions.find_map(|minion| self.overdue(job, minion, LONG_RUN))
        })
    }

    /// Returns whether the rule in `row` is stuck at its limit of open jobs. That is so if it has
    /// opened no job for [`LEADER_DELAY_MAX`], and the minions that have accepted its `jobs` are
    /// all overdue, so that no job is about to finish.
    fn lacks_slots(&self, row: &Automation, jobs: &[UnfinishedJob]) -> bool {
        let newest = jobs.iter().rev().filter(|job| !job.accepted.is_empty());
        self.is_active(row)
            && self.tables.free_job_slots(&row.definition.id) == 0
            && jobs.iter().all(|job| self.now.since(job.opened) >= LEADER_DELAY_MAX)
            && newest
                .take(JOBS_EXAMINED_MAX)
                .all(|job| self.all_overdue(job, &job.accepted, job.offer_timeout).is_some())
    }

    /// Returns a stall for each of `rules` whose oldest unhandled event has waited for
    /// [`BEHIND_MS`]. The caller has found these rules stuck at their limit of open jobs.
    fn rules_without_slots(&self, rules: &[Automation]) -> Vec<Stall> {
        let starts = status::backlog_starts(self.tables, rules);
        let mut stalls = Vec::new();
        for row in rules {
            let id = &row.definition.id;
            let lag_ms = status::progress(self.context, row, starts.get(id).copied(), None).lag_ms;
            if lag_ms >= BEHIND_MS {
                let obstacle = Obstacle::job_slot(self.ago(Duration::from_millis(lag_ms)));
                stalls.push(obstacle.into_stall(StallKind::Rule, id.to_string()));
            }
        }
        stalls
    }

    /// Returns the obstacle for a returner whose writes have been failing for
    /// [`RETURNER_OUTAGE_MAX`].
    fn returner(&self, row: &Automation) -> Option<Obstacle> {
        let totals = returner::totals(self.tables, &row.definition.id);
        let since = totals.ok()?.failing_since?;
        let is_stalled = self.is_active(row) && self.now.since(since) >= RETURNER_OUTAGE_MAX;
        is_stalled.then(|| Obstacle {
            since,
            waits_for: "its destination, to which every write fails".into(),
            remedy: format!(
                "see the error with `{}`, and repair the destination before the events expire",
                automation_command("show", &row.definition.id)
            ),
        })
    }

    /// Returns the obstacle for the orchestration `jid`, if it is stalled. `jobs` are its open
    /// jobs, and `open` holds all open orchestrations.
    fn orchestration(
        &self,
        jid: JobId,
        open: &[OrchestrationSummary],
        jobs: &[UnfinishedJob],
    ) -> Option<Obstacle> {
        let summary = open.iter().find(|summary| summary.jid == jid)?;
        if self.is_held(jid, open) {
            return None;
        }

        let show = format!("saltern orchestration show {jid}");
        if summary.is_stuck(self.now) {
            return Some(Obstacle::leader(summary.updated, &show));
        }
        if !jobs.is_empty() {
            return jobs.iter().find_map(|job| self.awaited_job(job, &job.active));
        }

        // A parent makes no progress of its own while it waits for its children.
        let is_parent =
            starts_rollout(&summary.function) || open.iter().any(|other| other.parent == Some(jid));
        (!is_parent && self.now.since(summary.updated) >= LONG_STEP).then(|| Obstacle {
            since: summary.updated,
            waits_for: "an event, a runner or the next attempt of a step".into(),
            remedy: format!("see the step with `{show}`, or kill the orchestration"),
        })
    }

    /// Returns whether a pause, a freeze or a closed window stops the orchestration `jid` or one of
    /// its parents.
    fn is_held(&self, jid: JobId, open: &[OrchestrationSummary]) -> bool {
        let summary_of = |jid: JobId| open.iter().find(|summary| summary.jid == jid);
        let lineage = std::iter::successors(summary_of(jid), |child| summary_of(child.parent?));
        lineage.take(PARENTS_MAX).any(|summary| {
            let row = self.tables.automation(&WorkflowKind::Orchestration.id(summary.jid));
            summary.paused_by.is_some() || row.is_some_and(|row| !self.is_active(&row))
        })
    }

    /// Returns the obstacle for the rollout `id`, if it is stalled. `jobs` are its open jobs.
    fn rollout(&self, row: &Automation, id: JobId, jobs: &[UnfinishedJob]) -> Option<Obstacle> {
        let rollout = self.tables.rollout_record(id)?;
        if rollout.paused_by.is_some() {
            return None;
        }

        match rollout.stage {
            Stage::Running => {
                let current = rollout.current_job()?.jid;
                let job = jobs.iter().find(|job| job.jid == current)?;

                // The leader stops waiting for a minion at the rollout's time limit or timeout. If
                // those are longer than `LONG_RUN`, give the leader that long to act.
                let request = &rollout.spec.request;
                let timeout = request.offline_time_max();
                let limit = request.run_time_max().unwrap_or_default().max(timeout);
                let long_run = LONG_RUN.max(limit.saturating_add(LEADER_DELAY_MAX));
                let search = Search { long_run, ..*self };
                let own = search.awaited_job(job, &self.tables.unfinished_minions(id));
                own.or_else(|| search.master_host(&rollout, current))
            }
            Stage::Due(_) | Stage::CheckingUrl => {
                let since = rollout.soak_end().unwrap_or(rollout.since);
                let is_overdue = self.is_active(row) && self.now.since(since) >= LEADER_DELAY_MAX;
                is_overdue.then(|| Obstacle::leader(since, &format!("saltern rollout show {id}")))
            }
            Stage::AwaitingApproval | Stage::Ended(_) => None,
        }
    }

    /// Returns the obstacle for the next master host of `rollout`, whose current job is `current`.
    fn master_host(&self, rollout: &Rollout, current: JobId) -> Option<Obstacle> {
        match self.tables.master_turn(rollout.spec.id)? {
            MasterTurn::Offered => None,
            MasterTurn::Behind { jid, minion } => {
                let job = self.tables.unfinished_jobs().into_iter().find(|job| job.jid == jid)?;
                self.overdue(&job, minion, job.offer_timeout)
            }
            MasterTurn::Due(_) => {
                let hosts = rollout.spec.master_hosts.iter().take(MINIONS_EXAMINED_MAX);
                let progress = hosts
                    .filter_map(|host| self.tables.progress_of(&current, Ordinal(host)).ok()?);
                let since = progress.map(|(_, since)| since).fold(rollout.since, Ord::max);

                let is_stalled = self.now.since(since) >= VOTER_OUTAGE_MAX
                    && !self.context.replica.can_lose_voter(None);
                is_stalled.then(|| Obstacle {
                    since,
                    waits_for: RolloutWait::Voters.to_string(),
                    remedy: "it needs three or more voters, all of them working; see `saltern \
                             cluster status`"
                        .into(),
                })
            }
        }
    }

    /// Returns the kind and the subject of the outermost work that waits for `workflow`. A schedule
    /// waits for its orchestration, but a rule does not.
    fn outermost(&self, workflow: &Workflow) -> (StallKind, String) {
        if let Some(cause) = workflow.starter.cause().filter(|cause| cause.due_ms.is_some()) {
            return (StallKind::Schedule, cause.rule.to_string());
        }

        let parent_of = |jid: &JobId| self.tables.workflow(*jid)?.parent;
        let root = std::iter::successors(Some(workflow.jid), parent_of).take(PARENTS_MAX).last();
        let kind = match workflow.kind {
            WorkflowKind::Rollout if workflow.parent.is_none() => StallKind::Rollout,
            WorkflowKind::Orchestration | WorkflowKind::Rollout => StallKind::Orchestration,
        };
        (kind, root.unwrap_or(workflow.jid).to_string())
    }

    /// Returns the obstacle for the batch `job`, if its queued minions cannot start because the
    /// cluster has paused it, or because overdue minions hold all its slots.
    fn batch(&self, job: &UnfinishedJob) -> Option<Obstacle> {
        if !job.is_paused && !job.is_out_of_slots(job.active.len()) {
            return None;
        }
        self.awaited_job(job, &job.active)
    }

    /// Returns the obstacle for `job`, if the cluster has paused it, or if all the `minions` that
    /// it waits for are overdue.
    fn awaited_job(&self, job: &UnfinishedJob, minions: &RoaringBitmap) -> Option<Obstacle> {
        if job.is_paused {
            return self.pause(job);
        }
        if job.waits_for_time {
            return None;
        }
        self.all_overdue(job, minions, job.offer_timeout)
    }

    /// Returns the obstacle for the batch `job`, if the cluster has paused it and minions are still
    /// queued. The cluster does that when a running minion becomes unreachable, and an operator has
    /// to resume the batch.
    fn pause(&self, job: &UnfinishedJob) -> Option<Obstacle> {
        if job.queued.is_empty() {
            return None;
        }

        let jid = job.jid;
        let since = job.paused_by_cluster_at?;

        // The batches of a schedule share their slots, so the minion may belong to another one.
        let owner = job.owner.as_ref().and_then(|id| self.tables.automation(id));
        let is_scheduled =
            owner.is_some_and(|row| matches!(row.definition.kind, DefinitionKind::Schedule(_)));
        let elsewhere = if is_scheduled { " or in the schedule's other jobs" } else { "" };
        Some(Obstacle {
            since,
            waits_for: format!("job {jid}, which is paused because a minion became unreachable"),
            remedy: format!(
                "find the minion with `saltern job why {jid}`{elsewhere}, check that it no longer \
                 runs the job, and run `saltern job resume {jid}`"
            ),
        })
    }

    /// Returns an obstacle that names the first of `minions`, if all of them are overdue in `job`.
    /// Examines at most [`MINIONS_EXAMINED_MAX`] of them.
    fn all_overdue(
        &self,
        job: &UnfinishedJob,
        minions: &RoaringBitmap,
        interval: Duration,
    ) -> Option<Obstacle> {
        let mut first = None;
        for minion in minions.iter().take(MINIONS_EXAMINED_MAX) {
            let obstacle = self.overdue(job, minion, interval)?;
            first = first.or(Some(obstacle));
        }
        first
    }

    /// Returns an obstacle that names the minion `ordinal`, if it is overdue in `job`. `interval`
    /// is the interval of the waiting work, as the module's documentation defines it.
    fn overdue(&self, job: &UnfinishedJob, ordinal: u32, interval: Duration) -> Option<Obstacle> {
        let least = if job.accepted.contains(ordinal) { Duration::ZERO } else { LONG_OFFER };
        let patience = self.patience(interval).max(least);
        if self.now.since(job.opened) < patience {
            return None;
        }

        let jid = job.jid;
        let minion = self.tables.name_of(Ordinal(ordinal))?;
        let (_, started) = self.tables.progress_of(&jid, Ordinal(ordinal)).ok()??;
        let (name, argument) = if self.scope.contains(&minion) {
            (minion.as_str(), minion.as_str())
        } else {
            ("a minion", "MINION")
        };
        let give_up = format!("`saltern job give-up {jid} {argument}`");

        let found = self.context.presence.where_is(&minion);
        if found.presence != Presence::Disconnected {
            // Giving up on this job or killing it would only move the wait to the next one.
            if !job.accepted.contains(ordinal)
                && let Ok(Some(earlier)) = self.tables.blocking_given_up_run(jid, Ordinal(ordinal))
            {
                return (self.now.since(started) >= self.long_run).then(|| Obstacle {
                    since: started,
                    waits_for: format!("job {jid} on {name}, which still has a given-up run"),
                    remedy: format!(
                        "stop that run with `saltern job kill {earlier}`; for details, run \
                         `saltern job why {jid} {argument}`"
                    ),
                });
            }
            return (self.now.since(started) >= self.long_run).then(|| Obstacle {
                since: started,
                waits_for: format!("job {jid} on {name}, which is connected but does not finish"),
                remedy: format!(
                    "see what the minion does with `saltern job why {jid}`, and run {give_up}, \
                     or stop the job on all minions with `saltern job kill {jid}`"
                ),
            });
        }

        // A minion that reboots for this job has said how long that may take.
        let reboot_ms = found.reboot.filter(|(cause, _)| *cause == jid).map_or(0, |(_, ms)| ms);
        let patience = patience.saturating_add(Duration::from_millis(reboot_ms)).min(self.long_run);
        let since = found.since.map_or(started, |departed| departed.max(started));
        (self.now.since(since) >= patience).then(|| Obstacle {
            since,
            waits_for: format!("job {jid} on {name}, which is offline"),
            remedy: format!("start the minion, or run {give_up}"),
        })
    }

    /// Returns how long work with this `interval` may wait before it is stalled.
    fn patience(&self, interval: Duration) -> Duration {
        interval.saturating_mul(INTERVALS).min(self.long_run)
    }

    /// Returns whether no pause, freeze or closed window stops the automation in `row`.
    fn is_active(&self, row: &Automation) -> bool {
        row.paused.is_none()
            && !self.tables.is_automation_frozen(&row.definition)
            && status::closed_window(self.tables, row).is_none()
    }

    /// Returns the cluster time that is `duration` before now.
    fn ago(&self, duration: Duration) -> LogicalTime {
        LogicalTime::from_unix_micros(self.now.unix_micros().saturating_sub(cast::micros(duration)))
    }
}
