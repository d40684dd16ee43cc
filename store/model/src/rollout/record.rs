//! The replicated state of a rollout, and the steps in which the leader advances it.
//!
//! A rollout has at most one *current job*. While that job runs, its own rows show how far each
//! minion is, so the rollout's record changes only between jobs and when a minion is skipped or
//! lost. [`Rollout::absorb`] copies the job's results into the record.

use super::RolloutRequest;
use super::view::{JobPurpose, RollbackTarget, RolloutStatus, Stop, StopReason};
use crate::access::Actor;
use crate::batch::{BatchPolicy, OFFER_CUTOFF_MS};
use roaring::RoaringBitmap;
use saltern_wire::authoriser::Excess;
use saltern_wire::batch::BatchSize;
use saltern_wire::crypto::Signed;
use saltern_wire::excerpt::{DescribedCall, ParameterNames};
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::job::{Job, Progress, bitmap};
use saltern_wire::plan::{APPLY_PLAN, KEY_CHANGED_SINCE_PLAN, PLAN};
use saltern_wire::sensitive::Sensitive;
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, Map, Value, cast};
use serde::{Deserialize, Serialize};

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
    /// The revision that `request.back_to` selected.
    pub back_to: Option<RollbackTarget>,
    /// The ordinals of all minions of the plan, including those that are in no wave. The rollout
    /// holds those whose keys are still accepted.
    #[serde(with = "bitmap")]
    pub minions: RoaringBitmap,
    /// What the proposing master's catalog says about the plan and the rollout's jobs.
    #[serde(default, skip_serializing_if = "RolloutExcerpt::is_empty")]
    pub excerpt: RolloutExcerpt,
}

/// Returns the notice about the `minions` of a rollout's plan that have lost their key since, or
/// `None` if there are none.
pub fn removed_notice(minions: &[saltern_wire::MinionId]) -> Option<String> {
    (!minions.is_empty()).then(|| {
        let names = crate::freeze::name_some(minions);
        format!("the rollout leaves out {names}, in each case because {KEY_CHANGED_SINCE_PLAN}")
    })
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
    /// The operator under whose permissions the rollout acts.
    pub actor: Actor,
    /// The cluster time at which the rollout was started.
    pub started: LogicalTime,
    /// The waves. There is at least one.
    pub waves: Vec<Wave>,
    /// The position of the current wave, counted from 0.
    pub wave: usize,
    /// The current stage.
    pub stage: Stage,
    /// The cluster time at which the stage began.
    pub since: LogicalTime,
    /// The jobs, oldest first.
    pub jobs: Vec<RolloutJob>,
    /// The minions that stopped answering after they had started to apply the plan.
    #[serde(with = "bitmap")]
    pub lost: RoaringBitmap,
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
    /// The reason why no further minion may apply the plan.
    pub stop: Option<Stop>,
    /// The reason why the rollout ended early after it had stopped, such as a kill of its rollback.
    pub interrupted: Option<StopReason>,
    /// The cluster time at which an operator dismissed the rollout.
    pub dismissed: Option<LogicalTime>,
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

    /// Returns the call that a job with this `purpose` makes.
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

        keywords.insert(HEALTH_KEYWORD.into(), seconds.into());
        Invocation { function: function.into(), arguments, keywords }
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
        Some(BatchPolicy { size, wait_ms: 0, failhard: false, slot_timeout_ms })
    }

    /// Returns the purposes of all jobs that the rollout may open.
    pub fn purposes(&self) -> Vec<JobPurpose> {
        let rollback = self.back_to.as_ref().map(|_| JobPurpose::Rollback);
        [JobPurpose::Apply, JobPurpose::Check].into_iter().chain(rollback).collect()
    }

    /// Returns the revisions that a job with this `purpose` uses.
    pub fn revisions_for(&self, purpose: JobPurpose) -> Revisions {
        let mut revisions = self.revisions.clone();
        if let Some(target) = self.back_to.as_ref().filter(|_| purpose == JobPurpose::Rollback) {
            revisions.files.insert(target.environment.clone(), target.commit);
        }
        revisions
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
    /// Creates the record of `job`, which is opened for `purpose` during the wave at position
    /// `wave`.
    pub fn new(job: &Job, purpose: JobPurpose, wave: usize) -> Self {
        Self {
            jid: job.jid,
            purpose,
            wave,
            expires: job.expires(),
            started: RoaringBitmap::new(),
            passed: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
        }
    }
}

impl Rollout {
    /// Creates a rollout that `actor` starts at the cluster time `now`.
    pub fn new(spec: RolloutSpec, waves: Vec<Wave>, actor: Actor, now: LogicalTime) -> Self {
        Self {
            spec,
            actor,
            started: now,
            waves,
            wave: 0,
            stage: Stage::Due(JobPurpose::Apply),
            since: now,
            jobs: Vec::new(),
            lost: RoaringBitmap::new(),
            absent: RoaringBitmap::new(),
            frozen: RoaringBitmap::new(),
            unchecked: RoaringBitmap::new(),
            paused_by: None,
            stop: None,
            interrupted: None,
            dismissed: None,
        }
    }

    /// Begins `stage` at the cluster time `now`.
    pub fn enter(&mut self, stage: Stage, now: LogicalTime) {
        self.stage = stage;
        self.since = now;
    }

    /// Returns the minions that are in no wave, because they did not return for the plan or have
    /// lost their key since.
    pub fn unplanned(&self) -> RoaringBitmap {
        self.waves.iter().fold(self.spec.minions.clone(), |rest, wave| rest - &wave.minions)
    }

    /// Returns the minions that have not got the change, because they were offline or frozen.
    pub fn skipped(&self) -> RoaringBitmap {
        (self.unplanned() | &self.absent | &self.frozen) - self.changed()
    }

    /// Moves `available` minions from the later waves into the current one, as many as it was
    /// started with. A later wave that becomes empty is removed.
    pub fn refill_wave(&mut self, available: &RoaringBitmap) {
        let planned = self.spec.minions.len() - self.unplanned().len();
        let sizes = self.spec.request.wave_sizes(planned).unwrap_or_default();
        let mut wanted = cast::saturating::<usize>(sizes.get(self.wave).copied().unwrap_or(1));

        let mut later = self.waves.split_off((self.wave + 1).min(self.waves.len()));
        let Some(current) = self.waves.last_mut() else { return };
        for wave in &mut later {
            let moved: RoaringBitmap = (&wave.minions & available).iter().take(wanted).collect();
            wanted -= cast::saturating::<usize>(moved.len());
            wave.minions -= &moved;
            current.minions |= moved;
        }
        self.waves.extend(later.into_iter().filter(|wave| !wave.minions.is_empty()));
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

    /// Returns whether the job that applies the earlier revision is due or running.
    pub fn is_rolling_back(&self) -> bool {
        self.stage == Stage::Due(JobPurpose::Rollback)
            || self.current_job().is_some_and(|job| job.purpose == JobPurpose::Rollback)
    }

    /// Returns whether the rollout has stopped for a reason that calls for the earlier revision.
    pub fn needs_rollback(&self) -> bool {
        let has_failed = |stop: &Stop| {
            matches!(
                stop.reason,
                StopReason::Budget
                    | StopReason::UnhealthyWave
                    | StopReason::LateFailure
                    | StopReason::Check(_)
            )
        };
        self.spec.back_to.is_some()
            && self.stop.as_ref().is_some_and(has_failed)
            && !self.changed().is_empty()
    }

    /// Returns the job that the rollout waits for.
    pub fn current_job(&self) -> Option<&RolloutJob> {
        self.jobs.last().filter(|_| self.stage == Stage::Running)
    }

    /// Returns the job that applies the earlier revision, if it has been opened.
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
            JobPurpose::Rollback => self.changed(),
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
                Progress::Expired | Progress::Unreachable => {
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
