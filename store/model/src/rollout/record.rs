//! The replicated state of a rollout, and the steps in which the leader advances it.
//!
//! A rollout has at most one *current job*. While that job runs, its own rows show how far each
//! minion is, so the rollout's record changes only between jobs and when a minion is skipped or
//! lost. [`Rollout::absorb`] copies the job's results into the record.

use super::RolloutRequest;
use super::view::{JobPurpose, RollbackTarget, RolloutStatus, Stop, StopReason};
use crate::access::Actor;
use crate::batch::{BatchPolicy, OFFER_CUTOFF_MS};
use crate::staging::Promotion;
use roaring::RoaringBitmap;
use saltern_wire::authoriser::Excess;
use saltern_wire::batch::BatchSize;
use saltern_wire::crypto::Signed;
use saltern_wire::excerpt::{DescribedCall, ParameterNames};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::function::Invocation;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::id::AutomationId;
use saltern_wire::job::{Job, Progress, bitmap};
use saltern_wire::plan::{APPLY_PLAN, KEY_CHANGED_SINCE_PLAN, PLAN};
use saltern_wire::sensitive::Sensitive;
use saltern_wire::target::Target;
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_ON_FAILURE_KEYWORD};
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Value, cast};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The arguments of a plan that select its states, and that `state.check` also takes.
const SELECTING_ARGUMENTS: [&str; 5] = ["mods", "exclude", "saltenv", "pillarenv", "pillar"];

/// The arguments of a plan that only a run of its states takes.
const RUN_ARGUMENTS: [&str; 2] = ["failhard", "time_limit"];

/// The parts of a rollout that are fixed when it starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RolloutSpec {
    /// The id of the rollout.
    pub id: JobId,
    /// The operator's options. The plan id includes exactly the returns that the waves are made of.
    pub request: RolloutRequest,
    /// The URL to check, if it may contain a password. `request.check_url` then has its mask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_url: Option<Sensitive>,
    /// The target expression of the plan.
    pub target: Target,
    /// The positional arguments of the plan.
    pub arguments: Vec<Value>,
    /// The keyword arguments of the plan.
    pub keywords: Map,
    /// The revisions of the plan.
    pub revisions: Revisions,
    /// Whether an admin chose the plan's arguments.
    pub by_admin: bool,
    /// The number of failed minions at which the rollout stops, at least 1.
    pub budget: u64,
    /// The number of minions that `request.concurrency` selected, at least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
    /// The steps of the rollback, in order. A minion that is in none of them cannot be rolled back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub back_to: Vec<RollbackStep>,
    /// The good runs that the minions had before the rollout. If it stops, its own runs are not
    /// good, and later rollouts go back to these instead, whatever `back_to` says.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_runs: Vec<EarlierRuns>,
    /// The ordinals of all minions of the plan, including those that are in no wave. The rollout
    /// freezes those whose keys are still accepted. A patch run omits the hosts that need nothing.
    #[serde(with = "bitmap")]
    pub minions: RoaringBitmap,
    /// The ordinals of the stock minions and attached hosts, if the rollout is guarded.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub unguarded: RoaringBitmap,
    /// The ordinals of the minions that have said in their patch plan that they run a master. They
    /// are in no wave if the cluster has too few voters to lose one.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub master_hosts: RoaringBitmap,
    /// What the proposing master's catalog says about the plan and the rollout's jobs.
    #[serde(default, skip_serializing_if = "RolloutExcerpt::is_empty")]
    pub excerpt: RolloutExcerpt,
}

/// One state run of a rollback, with the minions that need it (ADR 128).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RollbackStep {
    /// The revisions of the state tree that override the plan's.
    pub files: BTreeMap<Environment, ObjectId>,
    /// The revisions of the pillar, which replace all of the plan's.
    pub pillar: BTreeMap<Environment, ObjectId>,
    /// The last cluster time at which those revisions of the pillar were current, unless it is the
    /// plan's. See [`Revisions::chosen`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<LogicalTime>,
    /// The SLS to apply, or `None` to select the states as the plan does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sls: Option<SlsList>,
    /// The ordinals of the minions that take this step if they have been changed.
    #[serde(with = "bitmap")]
    pub minions: RoaringBitmap,
}

/// The good runs that a group of minions had for the SLS of a rollout when it started (ADR 128).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EarlierRuns {
    /// The runs, oldest first. They name no job, so that more minions have equal ones.
    pub runs: Vec<HostRun>,
    /// The ordinals of the minions. A minion is in at most one group of a rollout.
    #[serde(with = "bitmap")]
    pub minions: RoaringBitmap,
}

/// The parts of a minion's [good run](saltern_wire::last_good::GoodRun) that a rollback needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostRun {
    /// The SLS for which this is the last good run, by environment.
    pub sls: BTreeMap<Environment, BTreeSet<String>>,
    /// The other SLS that repeating the run may apply, by environment.
    pub superseded: BTreeMap<Environment, BTreeSet<String>>,
    /// Whether the top file selected the SLS.
    pub is_highstate: bool,
    /// The environment to which a highstate was limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saltenv: Option<Environment>,
    /// The revisions of the state tree.
    pub files: BTreeMap<Environment, ObjectId>,
    /// The revisions of the pillar.
    pub pillar: BTreeMap<Environment, ObjectId>,
    /// The job that brought the minion to these revisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
}

impl HostRun {
    /// Returns whether this is the last good run of an SLS with this `name`, in any environment.
    pub fn has(&self, name: &str) -> bool {
        self.sls.values().any(|names| names.contains(name))
    }
}

/// Some SLS of one environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlsList {
    /// The environment.
    pub saltenv: Environment,
    /// The names of the SLS, in the order in which they are applied.
    pub mods: Vec<String>,
}

impl RollbackStep {
    /// Returns the step as operators see it, with the ids of its `minions` and its job.
    pub fn to_target(&self, minions: Vec<MinionId>, jid: Option<JobId>) -> RollbackTarget {
        let sls = self.sls.as_ref().map(|list| list.mods.clone()).unwrap_or_default();
        RollbackTarget { minions, files: self.files.clone(), pillar: self.pillar.clone(), sls, jid }
    }
}

/// Returns the notice about the `minions` of a rollout's plan that have lost their key since, or
/// `None` if there are none.
pub fn removed_notice(minions: &[MinionId]) -> Option<String> {
    (!minions.is_empty()).then(|| {
        let names = crate::freeze::name_some(minions);
        format!("the rollout leaves out {names}, in each case because {KEY_CHANGED_SINCE_PLAN}")
    })
}

/// Returns the notice about `minions`, which run masters and are left out of a patch rollout.
pub fn left_out_masters_notice(minions: &[MinionId]) -> String {
    format!(
        "a cluster with fewer than three voters cannot lose one, so the rollout leaves out the \
         hosts that run masters: {}; add masters, or accept an outage and patch each host with \
         `saltern run HOST state.single pkg.patched updates`",
        crate::freeze::name_some(minions)
    )
}

/// The parts of the catalog from which the state machine checks the permissions for a rollout.
/// [`RolloutSpec::with_excerpt`] looks them up.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RolloutExcerpt {
    /// The parameters of the plan, and of the calls of all jobs.
    parameters: ParameterNames,
    /// The excesses of the calls of the jobs, each with the purpose of its job.
    excesses: Vec<(JobPurpose, Excess)>,
}

/// One wave of a rollout.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Wave {
    /// The ordinals of the wave's minions.
    #[serde(with = "bitmap")]
    pub minions: RoaringBitmap,
    /// The cluster time at which the wave's first job was opened.
    pub started: Option<LogicalTime>,
    /// The cluster time at which the wave had passed its checks.
    pub passed: Option<LogicalTime>,
    /// The operator who approved the wave.
    pub approved_by: Option<String>,
}

/// A job that a rollout has opened, with the ordinals of its minions by their results.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RolloutJob {
    /// The id of the job.
    pub jid: JobId,
    /// The purpose of the job.
    pub purpose: JobPurpose,
    /// The position of the wave during which the job was opened, counted from 0.
    pub wave: usize,
    /// The position of the job's step in the rollback, counted from 0. It is 0 for other jobs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub step: usize,
    /// The cluster time at which the job expires for the minions that have not accepted it.
    pub expires: LogicalTime,
    /// The minions that have started the job.
    #[serde(with = "bitmap")]
    pub started: RoaringBitmap,
    /// The minions that have returned a success.
    #[serde(with = "bitmap")]
    pub passed: RoaringBitmap,
    /// The minions that have returned a failure, or were lost while the job was the newest one.
    #[serde(with = "bitmap")]
    pub failed: RoaringBitmap,
    /// The failed minions that were still running the job at the time limit.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub overdue: RoaringBitmap,
    /// The failed minions on which an operator has given up.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub given_up: RoaringBitmap,
}

/// The stage of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The leader has to open a job with this purpose. A check first waits for the soak time.
    Due(JobPurpose),
    /// The newest job is running.
    Running,
    /// The leader has to request the URL of the check.
    CheckingUrl,
    /// The next wave needs an approval.
    AwaitingApproval,
    /// The rollout has ended with this status.
    Ended(RolloutStatus),
}

/// A rollout as the replicated state stores it. All sets of minions hold ordinals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// The plan and the options.
    pub spec: RolloutSpec,
    /// The operator under whose permissions the rollout acts. For a rule or a schedule, this is a
    /// viewer with its name, who can promote nothing.
    pub actor: Actor,
    /// The rule or schedule under whose permissions the rollout acts, if one has started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automation: Option<AutomationId>,
    /// The cluster time at which the rollout was started.
    pub started: LogicalTime,
    /// The waves. There is at least one.
    pub waves: Vec<Wave>,
    /// The position of the current wave, counted from 0.
    pub wave: usize,
    /// The position of the current step of the rollback, counted from 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub step: usize,
    /// The current stage.
    pub stage: Stage,
    /// The cluster time at which the stage began.
    pub since: LogicalTime,
    /// The jobs, oldest first.
    pub jobs: Vec<RolloutJob>,
    /// The minions that stopped answering after they had started to apply the plan.
    #[serde(with = "bitmap")]
    pub lost: RoaringBitmap,
    /// The minions that have undone their run of the plan by themselves. They have also failed.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub undone: RoaringBitmap,
    /// Those of [`Self::undone`] on which some changes stay.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub partly_undone: RoaringBitmap,
    /// The minions that have refused the plan, and report no change. Only the count that operators
    /// see relies on that report, so they are still among [`Self::changed`].
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty", with = "bitmap")]
    pub refused: RoaringBitmap,
    /// The minions that were offline at their turn, in their wave or in the rollback.
    #[serde(with = "bitmap")]
    pub absent: RoaringBitmap,
    /// The minions that were frozen at their turn, in their wave or in the rollback.
    #[serde(with = "bitmap")]
    pub frozen: RoaringBitmap,
    /// The changed minions that were left out of the newest check, because they were frozen.
    #[serde(with = "bitmap")]
    pub unchecked: RoaringBitmap,
    /// The operator who has paused the rollout.
    pub paused_by: Option<String>,
    /// Whether the pause comes from the freeze of an environment, or from an orchestration. Such a
    /// pause ends when the rollout stops, so that it can roll back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused_indirectly: bool,
    /// The result of promoting the plan's staged revisions, if the rollout has succeeded with any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// The reason why no further minion may apply the plan.
    pub stop: Option<Stop>,
    /// The reason why the rollout ended early after it had stopped, such as a kill of its rollback.
    pub interrupted: Option<StopReason>,
    /// The cluster time at which an operator lifted the rollout's freeze.
    pub unfrozen: Option<LogicalTime>,
}

/// One step of a rollout. It carries what only the leader can do or know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RolloutAction {
    /// Opens the job that is due. `None` means that no minion is left for that job.
    OpenJob(Option<Signed<Job>>),
    /// Skips these minions of the current job, which are offline at their turn.
    Skip(#[serde(with = "bitmap")] RoaringBitmap),
    /// Counts these minions as failed, because they have stopped answering.
    Lose(#[serde(with = "bitmap")] RoaringBitmap),
    /// Reports the check of the URL.
    UrlChecked(Result<(), String>),
    /// Ends the rollout, which cannot continue for this reason.
    Fail(String),
    /// Counts these minions as failed, because they have run the current job beyond the time limit.
    TimeOut(#[serde(with = "bitmap")] RoaringBitmap),
    /// Gives the next master host its turn, because the cluster can lose a voter now.
    AdmitMasterHost,
    /// Takes back the turn that a master host has not taken, because the cluster no longer can.
    WithdrawMasterHost,
    /// Skips the next master host, which has waited too long for another one.
    SkipMasterHost,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl RolloutExcerpt {
    /// Returns whether nothing has been looked up.
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl RolloutSpec {
    /// Fills in the excerpt from the catalog of this build.
    #[must_use]
    pub fn with_excerpt(mut self) -> Self {
        // The calls of the jobs are made from the plan's arguments, so their names come first.
        let plan = Invocation {
            function: PLAN.into(),
            arguments: self.arguments.clone(),
            keywords: self.keywords.clone(),
        };
        self.excerpt.parameters = ParameterNames::look_up([&plan]);

        let mut calls = vec![plan];
        let mut excesses = Vec::new();
        for purpose in [JobPurpose::Apply, JobPurpose::Check, JobPurpose::Rollback] {
            let call = self.call(purpose);
            let found = DescribedCall::look_up(&call).excesses().to_vec();
            excesses.extend(found.into_iter().map(|excess| (purpose, excess)));
            calls.push(call);
        }

        let parameters = ParameterNames::look_up(&calls);
        Self { excerpt: RolloutExcerpt { parameters, excesses }, ..self }
    }

    /// Returns the call for which a job with this `purpose` needs a permission. No such call has
    /// nested calls.
    pub fn described_call(&self, purpose: JobPurpose) -> DescribedCall {
        let RolloutExcerpt { parameters, excesses } = &self.excerpt;
        let own = excesses.iter().filter(|(of, _)| *of == purpose);
        parameters.describe(self.call(purpose), own.map(|(_, excess)| excess.clone()).collect())
    }

    /// Returns the call that the job of a rollback's `step` makes.
    pub fn rollback_call(&self, step: &RollbackStep) -> Invocation {
        let mut call = self.call(JobPurpose::Rollback);
        if let Some(SlsList { saltenv, mods }) = &step.sls {
            call.keywords.insert("mods".into(), mods.clone().into());
            call.keywords.insert("saltenv".into(), saltenv.as_str().into());
        }
        call
    }

    /// Returns the call that a job with this `purpose` makes for the plan's own states.
    pub fn call(&self, purpose: JobPurpose) -> Invocation {
        let seconds = std::time::Duration::from_millis(self.request.healthy_for_ms).as_secs_f64();
        let (function, arguments, mut keywords, seconds) = match purpose {
            JobPurpose::Apply => {
                let plan = Value::from(self.request.plan.to_string());
                let arguments = [plan].into_iter().chain(self.arguments.clone()).collect();
                (APPLY_PLAN, arguments, self.keywords.clone(), seconds)
            }
            JobPurpose::Check => ("state.check", Vec::new(), self.named(&SELECTING_ARGUMENTS), 0.0),
            JobPurpose::Rollback => {
                let mut keywords = self.named(&SELECTING_ARGUMENTS);
                keywords.extend(self.named(&RUN_ARGUMENTS));
                keywords.insert("queue".into(), true.into());
                ("state.apply", Vec::new(), keywords, seconds)
            }
        };

        if self.request.is_guarded() && purpose != JobPurpose::Check {
            let period_seconds = self.request.confirm_within_ms.div_ceil(1000);
            keywords.insert(CONFIRM_KEYWORD.into(), period_seconds.into());
        }

        // Undoing a failed rollback would bring the bad change back.
        if self.request.undo_on_failure && purpose == JobPurpose::Apply {
            keywords.insert(UNDO_ON_FAILURE_KEYWORD.into(), true.into());
        }

        keywords.insert(HEALTH_KEYWORD.into(), seconds.into());
        Invocation { function: function.into(), arguments, keywords }
    }

    /// Returns whether the plan is a patch run.
    pub fn is_patch(&self) -> bool {
        saltern_wire::patch::is_patch(PLAN, &self.keywords)
    }

    /// Returns the number of minions that may be unfinished at the same time.
    pub fn unfinished_max(&self) -> u64 {
        self.concurrency.unwrap_or(self.budget)
    }

    /// Returns the number of minions that may be failed or unfinished at the same time. No more
    /// than these can be broken by a fault that shows while they are being changed.
    pub fn at_risk_max(&self) -> u64 {
        self.budget.max(self.unfinished_max())
    }

    /// Returns the batch options of a job with this `purpose`. A check runs everywhere at once.
    pub fn batch_policy(&self, purpose: JobPurpose) -> Option<BatchPolicy> {
        // The size is only an upper bound, because the rollout itself admits each minion. A lost
        // minion keeps its slot but no longer counts as unfinished, nor in a rollback as at risk.
        let size = match purpose {
            JobPurpose::Apply => BatchSize::Minions(cast::saturating::<u32>(self.at_risk_max())),
            JobPurpose::Rollback => BatchSize::Percentage(10_000),
            JobPurpose::Check => return None,
        };
        let slot_timeout_ms = self.request.timeout_ms.saturating_add(OFFER_CUTOFF_MS);
        Some(BatchPolicy { size, wait_ms: 0, failhard: false, slot_timeout_ms, ordered: false })
    }

    /// Returns the purposes of the jobs that the starter must be allowed to run. A rollback counts
    /// only if the starter has named its revision, because the default must not prevent a start.
    pub fn purposes(&self) -> Vec<JobPurpose> {
        let rollback = self.request.back_to.as_ref().map(|_| JobPurpose::Rollback);
        [JobPurpose::Apply, JobPurpose::Check].into_iter().chain(rollback).collect()
    }

    /// Returns the revisions that the job of a rollback's `step` uses. Their ages are still those
    /// of the plan.
    pub fn rollback_revisions(&self, step: &RollbackStep) -> Revisions {
        let mut revisions = self.revisions.clone();
        revisions.files.extend(step.files.clone());
        revisions.pillar.clone_from(&step.pillar);
        revisions.chosen = step.chosen.or(revisions.chosen);
        revisions
    }

    /// Returns the commits of files and pillar that the steps of the rollback name.
    pub fn rollback_commits(&self) -> impl Iterator<Item = &ObjectId> {
        self.back_to.iter().flat_map(|step| step.files.values().chain(step.pillar.values()))
    }

    /// Returns the commits of files and pillar that [`Self::earlier_runs`] name.
    pub fn earlier_commits(&self) -> impl Iterator<Item = &ObjectId> {
        let runs = self.earlier_runs.iter().flat_map(|group| &group.runs);
        runs.flat_map(|run| run.files.values().chain(run.pillar.values()))
    }

    /// Returns those of the plan's arguments that have one of `names`, as keyword arguments.
    pub fn named(&self, names: &[&str]) -> Map {
        let positional = self.excerpt.parameters.of(PLAN).iter().zip(&self.arguments);
        let keywords = self.keywords.iter().map(|(name, value)| (name.as_str(), value));

        let mut named = Map::new();
        for (name, value) in positional {
            named.insert(name.clone(), value.clone());
        }
        for (name, value) in keywords {
            named.insert(name.to_owned(), value.clone());
        }
        named.retain(|name, value| names.contains(&name.as_str()) && !value.is_null());
        named
    }
}

impl JobPurpose {
    /// Returns the name of the job in its cause, such as `wave 2`. `wave` is counted from 0.
    pub fn step_name(self, wave: usize) -> String {
        match self {
            Self::Apply => format!("wave {}", wave + 1),
            Self::Check => format!("check {}", wave + 1),
            Self::Rollback => "rollback".into(),
        }
    }
}

impl RolloutJob {
    /// Creates the record of `job`, which `rollout` opens now for `purpose`.
    pub fn new(job: &Job, purpose: JobPurpose, rollout: &Rollout) -> Self {
        Self {
            jid: job.jid,
            purpose,
            wave: rollout.wave,
            step: rollout.step,
            expires: job.expires(),
            started: RoaringBitmap::new(),
            passed: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
            overdue: RoaringBitmap::new(),
            given_up: RoaringBitmap::new(),
        }
    }
}

impl Rollout {
    /// Creates a rollout that `actor` starts at the cluster time `now`.
    pub fn new(spec: RolloutSpec, waves: Vec<Wave>, actor: Actor, now: LogicalTime) -> Self {
        Self {
            spec,
            actor,
            automation: None,
            started: now,
            waves,
            wave: 0,
            step: 0,
            stage: Stage::Due(JobPurpose::Apply),
            since: now,
            jobs: Vec::new(),
            lost: RoaringBitmap::new(),
            undone: RoaringBitmap::new(),
            partly_undone: RoaringBitmap::new(),
            refused: RoaringBitmap::new(),
            absent: RoaringBitmap::new(),
            frozen: RoaringBitmap::new(),
            unchecked: RoaringBitmap::new(),
            paused_by: None,
            is_paused_indirectly: false,
            promotion: None,
            stop: None,
            interrupted: None,
            unfrozen: None,
        }
    }

    /// Begins `stage` at the cluster time `now`.
    pub fn enter(&mut self, stage: Stage, now: LogicalTime) {
        self.stage = stage;
        self.since = now;
    }

    /// Returns the minions that are in no wave, because they did not return for the plan, have
    /// lost their key since, or run a master that the cluster cannot lose.
    pub fn unplanned(&self) -> RoaringBitmap {
        self.waves.iter().fold(self.spec.minions.clone(), |rest, wave| rest - &wave.minions)
    }

    /// Returns the minions that have not got the change, because they were offline or frozen.
    pub fn skipped(&self) -> RoaringBitmap {
        (self.unplanned() | &self.absent | &self.frozen) - self.changed()
    }

    /// Moves `available` minions from the later waves into the current one, as many as it was
    /// started with. Master hosts move only if no other minion can. A later wave that becomes empty
    /// is removed.
    pub fn refill_wave(&mut self, available: &RoaringBitmap) {
        let planned = self.spec.minions.len() - self.unplanned().len();
        let sizes = self.spec.request.wave_sizes(planned).unwrap_or_default();
        let mut wanted = cast::saturating::<usize>(sizes.get(self.wave).copied().unwrap_or(1));

        let mut later = self.waves.split_off((self.wave + 1).min(self.waves.len()));
        let Some(current) = self.waves.last_mut() else { return };
        let others = available - &self.spec.master_hosts;
        let has_others = later.iter().any(|wave| !wave.minions.is_disjoint(&others));
        let available = if has_others { &others } else { available };

        for wave in &mut later {
            let moved: RoaringBitmap = (&wave.minions & available).iter().take(wanted).collect();
            wanted -= cast::saturating::<usize>(moved.len());
            wave.minions -= &moved;
            current.minions |= moved;
        }
        self.waves.extend(later.into_iter().filter(|wave| !wave.minions.is_empty()));
    }

    /// Returns whether a rule or a schedule has started the rollout, and it is not rolling back.
    /// A freeze that keeps the change away must not stop the repair.
    pub fn has_automatic_runs(&self) -> bool {
        self.automation.is_some() && !self.is_rolling_back()
    }

    /// Returns the rollout's status.
    pub fn status(&self) -> RolloutStatus {
        match self.stage {
            Stage::Ended(status) => status,
            _ if self.paused_by.is_some() => RolloutStatus::Paused,
            _ if self.is_rolling_back() => RolloutStatus::RollingBack,
            _ if self.stop.is_some() => RolloutStatus::Stopping,
            Stage::AwaitingApproval => RolloutStatus::AwaitingApproval,
            Stage::Due(_) | Stage::Running | Stage::CheckingUrl => RolloutStatus::Running,
        }
    }

    /// Returns whether the rollout will take no further step.
    pub fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended(_))
    }

    /// Returns whether a job of the rollback is due or running.
    pub fn is_rolling_back(&self) -> bool {
        self.stage == Stage::Due(JobPurpose::Rollback)
            || self.current_job().is_some_and(|job| job.purpose == JobPurpose::Rollback)
    }

    /// Returns whether the rollout has stopped for a reason that calls for a rollback.
    pub fn calls_for_rollback(&self) -> bool {
        let has_failed = |stop: &Stop| {
            matches!(
                stop.reason,
                StopReason::Budget
                    | StopReason::UnhealthyWave
                    | StopReason::LateFailure
                    | StopReason::Check(_)
            )
        };
        self.stop.as_ref().is_some_and(has_failed)
    }

    /// Returns the position of the first step of the rollback, from the position `first` on, that
    /// has a minion to take back.
    pub fn next_step(&self, first: usize) -> Option<usize> {
        let due = self.to_roll_back();
        let mut steps = self.spec.back_to.iter().enumerate().skip(first);
        steps.find(|(_, step)| !step.minions.is_disjoint(&due)).map(|(position, _)| position)
    }

    /// Returns the minions that were healthy until they failed in any step of the rollback. They
    /// have a budget of their own, because an earlier revision can do harm too. `unabsorbed` has
    /// the failures in the current job.
    pub fn broken_by_rollback(&self, unabsorbed: &RoaringBitmap) -> RoaringBitmap {
        let failed = self.rollback_jobs().fold(unabsorbed.clone(), |all, job| all | &job.failed);
        failed - self.failed()
    }

    /// Returns the only minions that still take their steps if the budget of the rollback is used
    /// up, or `None` while it is not. The failed minions have nothing to lose, and a minion between
    /// two steps may be below its last good revisions.
    pub fn exempt_from_spent_budget(&self, unabsorbed: &RoaringBitmap) -> Option<RoaringBitmap> {
        let is_spent = self.broken_by_rollback(unabsorbed).len() >= self.spec.budget;
        is_spent.then(|| self.rollback_jobs().fold(self.failed(), |all, job| all | &job.started))
    }

    /// Returns the changed minions that may take further steps of the rollback.
    fn to_roll_back(&self) -> RoaringBitmap {
        match self.exempt_from_spent_budget(&RoaringBitmap::new()) {
            Some(exempt) => self.changed() & exempt,
            None => self.changed(),
        }
    }

    /// Returns the step of the rollback that the next job takes, if its `purpose` is the rollback.
    pub fn step_for(&self, purpose: JobPurpose) -> Option<&RollbackStep> {
        self.spec.back_to.get(self.step).filter(|_| purpose == JobPurpose::Rollback)
    }

    /// Returns the call that the next job makes, which has this `purpose`.
    pub fn call(&self, purpose: JobPurpose) -> Invocation {
        let step = self.step_for(purpose);
        step.map_or_else(|| self.spec.call(purpose), |step| self.spec.rollback_call(step))
    }

    /// Returns the jobs of the rollback that have been opened, oldest first.
    pub fn rollback_jobs(&self) -> impl Iterator<Item = &RolloutJob> {
        self.jobs.iter().filter(|job| job.purpose == JobPurpose::Rollback)
    }

    /// Returns the changed minions that have steps in the rollback and have passed all of them, as
    /// far as they have been absorbed.
    pub fn rolled_back(&self) -> RoaringBitmap {
        let mut included = RoaringBitmap::new();
        let mut behind = RoaringBitmap::new();
        for (position, step) in self.spec.back_to.iter().enumerate() {
            let job = self.rollback_jobs().find(|job| job.step == position);
            let passed = job.map(|job| &job.passed - &job.failed).unwrap_or_default();
            included |= &step.minions;
            behind |= &step.minions - passed;
        }
        (included & self.changed()) - behind
    }

    /// Returns the minions that have undone all of the plan and have no step in the rollback. One
    /// with steps still takes them, because they may repair what its undo has left.
    pub fn undone_without_steps(&self) -> RoaringBitmap {
        let restored = &self.undone - &self.partly_undone;
        self.spec.back_to.iter().fold(restored, |rest, step| rest - &step.minions)
    }

    /// Returns the job that the rollout waits for.
    pub fn current_job(&self) -> Option<&RolloutJob> {
        self.jobs.last().filter(|_| self.stage == Stage::Running)
    }

    /// Returns the newest job of the rollback, if one has been opened.
    pub fn rollback_job(&self) -> Option<&RolloutJob> {
        self.jobs.last().filter(|job| job.purpose == JobPurpose::Rollback)
    }

    /// Returns the minions that have started to apply the plan, as far as they have been absorbed.
    pub fn changed(&self) -> RoaringBitmap {
        let applying = self.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply);
        applying.fold(RoaringBitmap::new(), |all, job| all | &job.started)
    }

    /// Returns the minions that count against the budget, as far as they have been absorbed.
    pub fn failed(&self) -> RoaringBitmap {
        let counting = self.jobs.iter().filter(|job| job.purpose != JobPurpose::Rollback);
        counting.fold(RoaringBitmap::new(), |all, job| all | &job.failed)
    }

    /// Returns the minions for which the rollout has stopped waiting, because they exceeded the
    /// time limit or an operator gave up on them. They may still be running their job.
    pub fn abandoned(&self) -> RoaringBitmap {
        self.jobs.iter().fold(RoaringBitmap::new(), |all, job| all | &job.overdue | &job.given_up)
    }

    /// Returns whether minions of `wave` have started to apply the plan, and none of them is
    /// healthy, as far as they have been absorbed. An unfinished minion is not healthy yet.
    pub fn is_unhealthy(&self, wave: &Wave) -> bool {
        let applying = self.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply);
        let passed = applying.fold(RoaringBitmap::new(), |all, job| all | &job.passed);
        let healthy = passed - self.failed();

        !wave.minions.is_disjoint(&self.changed()) && wave.minions.is_disjoint(&healthy)
    }

    /// Returns the minions of the current wave that have neither started nor been skipped.
    pub fn remaining_in_wave(&self) -> RoaringBitmap {
        let wave = self.waves.get(self.wave).map(|wave| wave.minions.clone()).unwrap_or_default();
        wave - self.changed() - &self.absent - &self.frozen
    }

    /// Returns the minions that a job with this `purpose` is for. `frozen` has the minions that are
    /// frozen now. They are not checked, because an operator may be working on them.
    pub fn targets(&self, purpose: JobPurpose, frozen: &RoaringBitmap) -> RoaringBitmap {
        match purpose {
            JobPurpose::Apply => self.remaining_in_wave(),
            JobPurpose::Check => self.changed() - self.failed() - frozen,
            JobPurpose::Rollback => {
                let step = self.step_for(purpose);
                step.map(|step| self.to_roll_back() & &step.minions).unwrap_or_default()
            }
        }
    }

    /// Returns the cluster time at which the soak time ends, if a check is due.
    pub fn soak_end(&self) -> Option<LogicalTime> {
        let soak = std::time::Duration::from_millis(self.spec.request.soak_ms);
        (self.stage == Stage::Due(JobPurpose::Check)).then(|| self.since.plus(soak))
    }

    /// Copies the `progress` of minions, by ordinal, into the record of the newest job. Repeating
    /// this changes nothing, and a minion that has failed stays failed.
    pub fn absorb(&mut self, progress: impl IntoIterator<Item = (u32, Progress)>) {
        let Some(job) = self.jobs.last_mut() else { return };
        for (minion, progress) in progress {
            match progress {
                Progress::Accepted => job.started.insert(minion),
                Progress::Returned => job.started.insert(minion) | job.passed.insert(minion),
                Progress::Failed | Progress::Interrupted | Progress::LeftOut => {
                    job.started.insert(minion) | job.failed.insert(minion)
                }
                Progress::Expired | Progress::Unreachable | Progress::GivenUp => {
                    job.purpose != JobPurpose::Check
                        && !job.started.contains(minion)
                        && self.absent.insert(minion)
                }
                Progress::Waiting
                | Progress::Held
                | Progress::Cancelled
                | Progress::Skipped
                | Progress::Killed
                | Progress::Superseded => false,
            };
        }
    }
}
