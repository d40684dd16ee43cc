//! The leader's part of a rollout: it signs the jobs, watches the minions, and requests the URL.
//!
//! The state machine enforces the budget and chooses the next stage by itself. Everything here only
//! makes a rollout go on, so a leader that is slow or gone cannot let a bad change spread.
//!
//! The leader measures in its own memory how long a minion has been offline, and how long it has
//! been applying states. A new leader starts both measurements at zero. After an outage of the
//! masters, the minions therefore get the whole timeout to reconnect, before they count as failed
//! or are skipped.

use super::{Blocked, Kind, Next, step_from};
use crate::context::Context;
use crate::runners::OutsideCall;
use roaring::RoaringBitmap;
use saltern_api_types::grouping::parse_state_results;
use saltern_api_types::{ApiErrorCode, Presence};
use saltern_delivery::submit::{JobOrigin, JobSpec};
use saltern_delivery::watch::changes::planned_outcome;
use saltern_model::access::Grant;
use saltern_model::automation::workflow::{Workflow, WorkflowChange};
use saltern_model::automation::{Automation, Step};
use saltern_model::rollout::record::Stage;
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutAction};
use saltern_store::view::MasterTurn;
use saltern_wire::patch::{REBOOT, REBOOT_TIMEOUT_DEFAULT, REBOOT_TIMEOUT_KEY, REBOOT_TIMEOUT_MAX};
use saltern_wire::runner::RunnerCall;
use saltern_wire::sensitive::SensitiveError;
use saltern_wire::state_run::StateStatus;
use saltern_wire::{JobId, LogIndex, Map, Ordinal, Value};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// The time between two looks at which minions are connected.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which a minion must have been offline to lose its turn, unless the rollout's
/// timeout is shorter. It outlasts the move to another master.
const ABSENT_AFTER: Duration = Duration::from_secs(10);

/// The time beyond the rollout's timeout within which a connected minion must finish the checks
/// that follow a soak time.
const CHECK_TIME_MAX: Duration = Duration::from_secs(600);

/// The time after which master hosts are skipped if they still wait for the same other one. Any
/// minion can claim to run a master, and must not keep the minions of other rollouts frozen for
/// ever. This is an hour more than it normally takes to report the wait as a stall.
const MASTER_WAIT_MAX: Duration = Duration::from_secs(3 * 3600);

/// The number of requests in a row that must fail for the check of the URL to fail.
const URL_ATTEMPTS: u32 = 3;

/// The pause between two requests of the URL.
const URL_PAUSE: Duration = Duration::from_secs(1);

/// The time limit of one request of the URL, in seconds.
const URL_TIMEOUT_SECONDS: u64 = 10;

/// The logic of an open rollout.
#[derive(Default)]
pub(crate) struct RolloutKind {
    /// The monotonic time since which each offline minion has been seen offline, by ordinal.
    offline_since: BTreeMap<u32, Duration>,
    /// The results of [`planned_reboot_time`] by ordinal, so that each plan is read only once.
    reboot_times: BTreeMap<u32, Duration>,
    /// The monotonic time of the next look at the minions.
    next_watch: Duration,
    /// The monotonic time before which no minion loses its turn. The first look sets it.
    no_skips_before: Option<Duration>,
    /// The job that checks the changed minions, and the monotonic time at which it was first seen.
    check: Option<(JobId, Duration)>,
    /// The monotonic time at which this leader first saw each minion applying states. The key is
    /// the job's id and the minion's ordinal.
    running_since: BTreeMap<(JobId, u32), Duration>,
    /// The newest log entry at the time when this leader saw that a master host is next.
    master_due_at: Option<LogIndex>,
    /// The last wait for another master host, and the monotonic time at which it was first seen.
    behind: Option<(MasterTurn, Duration)>,
}

impl Kind for RolloutKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let tables = context.tables();
        let Some(workflow) = row.definition.workflow() else {
            return Ok(Next::Idle { wake_after: None });
        };

        // Any step makes the state machine stop a rollout whose token has ended.
        let (Ok(grant), Some(rollout)) =
            (tables.workflow_grant(workflow), tables.rollout_record(workflow.jid))
        else {
            return Ok(Next::Step(step_from(row)));
        };

        let action = match (self.find_lost(context, &rollout)?, rollout.stage) {
            (Some(lost), _) => Some(RolloutAction::Lose(lost)),
            (None, Stage::Running) => match self.find_overdue(context, &rollout) {
                Some(overdue) => Some(RolloutAction::TimeOut(overdue)),
                None => {
                    let skip = self.find_absent(context, &rollout).map(RolloutAction::Skip);
                    skip.or_else(|| self.check_voters(context, &rollout))
                }
            },
            (None, _) if rollout.paused_by.is_some() => None,
            (None, Stage::Due(purpose)) => {
                open_job(context, workflow, &rollout, purpose, grant).await?
            }
            (None, Stage::CheckingUrl) => Some(check_url(context, &rollout, &grant).await?),
            (None, Stage::AwaitingApproval | Stage::Ended(_)) => None,
        };
        if let Some(action) = action {
            let change = Box::new(WorkflowChange::Rollout(action));
            return Ok(Next::Step(Step { workflow: Some(change), ..step_from(row) }));
        }

        let soak_left = rollout.soak_end().map(|end| end.since(context.replica.now()));
        let wake_after = soak_left.filter(|left| !left.is_zero()).unwrap_or(WATCH_INTERVAL);
        Ok(Next::Idle { wake_after: Some(wake_after.min(WATCH_INTERVAL)) })
    }
}

impl RolloutKind {
    /// Looks at the minions if that is due, and returns those that have stopped answering.
    fn find_lost(
        &mut self,
        context: &Context,
        rollout: &Rollout,
    ) -> Result<Option<RoaringBitmap>, Blocked> {
        let now = context.io.clock.monotonic();
        if now < self.next_watch {
            return Ok(None);
        }
        self.next_watch = now + WATCH_INTERVAL;

        let tables = context.tables();
        let is_offline = |minion: &u32| {
            let id = tables.name_of(Ordinal(*minion));
            id.is_none_or(|id| context.presence.where_is(&id).presence != Presence::Connected)
        };
        let offline = rollout.spec.minions.iter().filter(is_offline);
        let since = |minion: u32| (minion, self.offline_since.get(&minion).copied().unwrap_or(now));
        self.offline_since = offline.map(since).collect();

        let timeout = Duration::from_millis(rollout.spec.request.timeout_ms);
        let has_taken_over = !rollout.jobs.is_empty();
        self.no_skips_before.get_or_insert(if has_taken_over { now + timeout } else { now });

        let offline_max = rollout.spec.request.offline_time_max();
        let mut lost = self.offline_for(offline_max, now);
        if !lost.is_empty() {
            lost &= tables.watched_minions(rollout.spec.id)?;
            for minion in lost.clone() {
                let since = self.offline_since.get(&minion).copied().unwrap_or(now);
                if now < since + offline_max + self.reboot_time(context, rollout, minion)? {
                    lost.remove(minion);
                }
            }
        }

        // A check that cannot be made has not passed.
        if let Some(job) = rollout.current_job().filter(|job| job.purpose == JobPurpose::Check) {
            let known = self.check.filter(|(jid, _)| *jid == job.jid);
            let (_, first_seen) = *self.check.insert(known.unwrap_or((job.jid, now)));
            if now >= first_seen + timeout + CHECK_TIME_MAX {
                lost |= tables.unfinished_minions(rollout.spec.id);
            }
        }
        Ok(Some(lost).filter(|lost| !lost.is_empty()))
    }

    /// Returns the time that the offline `minion` gets, if a state of the rollout's current job
    /// reboots it. It keeps its place in the budget meanwhile.
    fn reboot_time(
        &mut self,
        context: &Context,
        rollout: &Rollout,
        minion: u32,
    ) -> Result<Duration, Blocked> {
        let tables = context.tables();
        let (Some(id), Some(job)) = (tables.name_of(Ordinal(minion)), rollout.current_job()) else {
            return Ok(Duration::ZERO);
        };

        let whereabouts = context.presence.where_is(&id);
        if let Some((_, millis)) = whereabouts.reboot.filter(|(jid, _)| *jid == job.jid) {
            // The minion has chosen the number, so it must not be able to overflow a sum.
            return Ok(Duration::from_millis(millis).min(REBOOT_TIMEOUT_MAX));
        }

        // A master that has started since the minion left cannot know what it has announced.
        let may_have_announced = whereabouts.since.is_none()
            && job.purpose == JobPurpose::Apply
            && tables.running_minions(rollout.spec.id).contains(minion);
        if !may_have_announced {
            return Ok(Duration::ZERO);
        }

        Ok(match self.reboot_times.entry(minion) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                *unknown.insert(planned_reboot_time(context, rollout, minion)?)
            }
        })
    }

    /// Returns the minions that have been applying states for longer than the time limit.
    fn find_overdue(&mut self, context: &Context, rollout: &Rollout) -> Option<RoaringBitmap> {
        let limit = rollout.spec.request.run_time_max()?;
        let job = rollout.current_job().filter(|job| job.purpose != JobPurpose::Check)?;
        let now = context.io.clock.monotonic();

        let earlier = std::mem::take(&mut self.running_since);
        let mut overdue = RoaringBitmap::new();
        for minion in context.tables().running_minions(rollout.spec.id) {
            let since = earlier.get(&(job.jid, minion)).copied().unwrap_or(now);
            self.running_since.insert((job.jid, minion), since);
            if now >= since + limit {
                overdue.insert(minion);
            }
        }
        Some(overdue).filter(|overdue| !overdue.is_empty())
    }

    /// Returns the minions that have their turn in the current job, but are offline.
    fn find_absent(&self, context: &Context, rollout: &Rollout) -> Option<RoaringBitmap> {
        let job = rollout.current_job().filter(|job| job.purpose != JobPurpose::Check)?;
        let now = context.io.clock.monotonic();
        if self.no_skips_before.is_some_and(|start| now < start) {
            return None;
        }

        let timeout = Duration::from_millis(rollout.spec.request.timeout_ms);
        let offline = self.offline_for(timeout.min(ABSENT_AFTER), now);
        Some(context.tables().waiting_for(&job.jid)? & offline).filter(|absent| !absent.is_empty())
    }

    /// Returns the step that gives a master host its turn if the cluster can lose a voter, or that
    /// takes the turn back if it no longer can, or that skips a host which has waited too long.
    fn check_voters(&mut self, context: &Context, rollout: &Rollout) -> Option<RolloutAction> {
        let replica = &context.replica;
        let due_at = self.master_due_at.take();

        match context.tables().master_turn(rollout.spec.id)? {
            MasterTurn::Due(_) => {
                // A probe may be older than the previous host's run. A voter that has this entry
                // has worked since the end of that run.
                let due_at = due_at.unwrap_or_else(|| replica.revision());
                if replica.can_lose_voter(Some(due_at)) {
                    return Some(RolloutAction::AdmitMasterHost);
                }
                self.master_due_at = Some(due_at);
                None
            }
            MasterTurn::Offered => {
                (!replica.can_lose_voter(None)).then_some(RolloutAction::WithdrawMasterHost)
            }
            turn @ MasterTurn::Behind { .. } => {
                let now = context.io.clock.monotonic();
                let known = self.behind.filter(|(earlier, _)| *earlier == turn);
                let (_, since) = *self.behind.insert(known.unwrap_or((turn, now)));

                // A host for which this rollout itself waits has the rollout's time limit instead.
                let is_idle = context.tables().unfinished_minions(rollout.spec.id).is_empty();
                (is_idle && now >= since + MASTER_WAIT_MAX).then_some(RolloutAction::SkipMasterHost)
            }
        }
    }

    /// Returns the minions that have been offline for `duration` at the monotonic time `now`.
    fn offline_for(&self, duration: Duration, now: Duration) -> RoaringBitmap {
        let long_enough = self.offline_since.iter().filter(|(_, since)| **since + duration <= now);
        long_enough.map(|(minion, _)| *minion).collect()
    }
}

/// Returns the longest timeout of the states that may reboot `minion` according to the plan of
/// `rollout`, or zero if there is no such state.
fn planned_reboot_time(
    context: &Context,
    rollout: &Rollout,
    minion: u32,
) -> Result<Duration, Blocked> {
    let outcome = planned_outcome(context.tables(), rollout.spec.request.plan, Ordinal(minion))?;
    let states = outcome.and_then(|outcome| parse_state_results(&outcome.value));

    let timeouts = states
        .into_iter()
        .flatten()
        .filter(|state| state.function == REBOOT && state.status != StateStatus::Unchanged)
        .map(|state| state.changes[REBOOT_TIMEOUT_KEY].as_u64())
        .map(|seconds| seconds.map_or(REBOOT_TIMEOUT_DEFAULT, Duration::from_secs));
    Ok(timeouts.max().unwrap_or_default().min(REBOOT_TIMEOUT_MAX))
}

/// Returns the step that opens the job with this `purpose`, or `None` while the soak time or a
/// closed window holds that job back.
async fn open_job(
    context: &Context,
    workflow: &Workflow,
    rollout: &Rollout,
    purpose: JobPurpose,
    grant: Grant,
) -> Result<Option<RolloutAction>, Blocked> {
    let tables = context.tables();
    let now = context.replica.now();
    let window = workflow.window.as_ref().filter(|_| purpose == JobPurpose::Apply);
    if window.is_some_and(|name| !tables.is_window_open(name, now))
        || rollout.soak_end().is_some_and(|end| now < end)
    {
        return Ok(None);
    }

    let minions = rollout.targets(purpose, &tables.frozen());
    if minions.is_empty() {
        return Ok(Some(RolloutAction::OpenJob(None)));
    }

    let origin = JobOrigin::Rollout { workflow, rollout, purpose, grant: &grant };
    match context.jobs.prepare(origin, JobSpec::of_rollout(rollout, purpose, minions)).await {
        Ok(prepared) => Ok(Some(RolloutAction::OpenJob(Some(prepared.into_signed())))),
        Err(error) if matches!(error.code, ApiErrorCode::Invalid | ApiErrorCode::NotFound) => {
            Ok(Some(RolloutAction::Fail(error.message)))
        }
        Err(error) => Err(Blocked(error.message)),
    }
}

/// Returns the step that reports the check of the rollout's URL. A URL that no master can open says
/// nothing about the change, so it ends the rollout without a rollback.
///
/// Fails if this master lacks the key for the URL at the moment.
async fn check_url(
    context: &Context,
    rollout: &Rollout,
    grant: &Grant,
) -> Result<RolloutAction, Blocked> {
    let url = match &rollout.spec.sealed_url {
        Some(sealed) => match sealed.open(context.jobs.keys()) {
            Ok(url) => url,
            Err(SensitiveError::NoKey(cause)) => return Err(Blocked(cause)),
            Err(error) => return Ok(RolloutAction::Fail(error.to_string())),
        },
        None => rollout.spec.request.check_url.clone().unwrap_or_default().into(),
    };
    Ok(RolloutAction::UrlChecked(request_url(context, url, grant).await))
}

/// Requests `url`. Repeating a `GET` is harmless, so it needs no claim.
///
/// Fails with the last error unless one of the attempts gets a status below 300.
async fn request_url(context: &Context, url: Value, grant: &Grant) -> Result<(), String> {
    let call = RunnerCall {
        function: "http.query".into(),
        arguments: vec![url],
        keywords: Map::from_iter([("timeout".to_owned(), URL_TIMEOUT_SECONDS.into())]),
        ..RunnerCall::default()
    };
    let outside = OutsideCall::of(&call).map_err(|error| error.message)?.ok_or_else(String::new)?;

    let mut attempts = 0;
    loop {
        let jid = context.jobs.new_jid();
        let Err(error) = context.runners.call_outside(jid, &call, &outside, grant).await else {
            return Ok(());
        };

        // The remedy at the end of the message is for the caller of the runner.
        attempts += 1;
        if attempts == URL_ATTEMPTS {
            return Err(error.split("; ").next().unwrap_or_default().to_owned());
        }
        tokio::time::sleep(URL_PAUSE).await;
    }
}
