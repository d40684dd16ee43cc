//! Reads rollouts, with their waves and the state of each minion.

use crate::command::CommandError;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::automation::rollout::{self, MasterTurn};
use crate::machine::automation::shares;
use crate::table;
use crate::table::overlay::Read;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::access::{ReadScope, site_of};
use saltern_model::automation::AutomationId;
use saltern_model::automation::workflow::{Starter, WorkflowKind};
use saltern_model::freeze::{NAMED_MAX, name_some};
use saltern_model::rollout::record::{RolloutJob, Stage, left_out_masters_notice, removed_notice};
use saltern_model::rollout::view::{JobPurpose, OVERDUE};
use saltern_model::rollout::{
    MinionState, Rollout, RolloutMinion, RolloutSpec, RolloutStatus, RolloutSummary, RolloutView,
    RolloutWait, WaveStatus, WaveView,
};
use saltern_wire::health_check::{HEALTH_TAG, UNCHECKED_KEY};
use saltern_wire::job::OutcomeKind;
use saltern_wire::stock::STOCK_KEY;
use saltern_wire::text::plural;
use saltern_wire::undo::{UNDONE_TAG, count_not_undone};
use saltern_wire::{JobId, Ordinal, Value, cast};

/// The maximum number of returns that one view reads to explain failures, or for a notice.
const DETAILS_MAX: usize = 50;

/// The maximum length of the line about one failure, in characters.
const DETAIL_CHARS_MAX: usize = 300;

impl Tables {
    /// Returns the stored rollouts whose minions are all in `scope`, newest first.
    ///
    /// Fails if the tables cannot be read.
    pub fn rollouts(&self, scope: &ReadScope) -> Result<Vec<RolloutSummary>, StoreError> {
        let ids: Vec<JobId> = self.live().index.automations.rollouts.keys().copied().collect();
        let mut summaries = Vec::new();
        for id in ids.into_iter().rev() {
            summaries.extend(self.read_checked(|live| {
                let rollout = current(&live.kv, &live.index, id, scope)?;
                Ok(rollout.map(|rollout| summary(&live.index, &rollout)))
            })?);
        }
        Ok(summaries)
    }

    /// Returns the rollout `id`, or `None` if it is not stored or has a minion outside `scope`.
    ///
    /// Fails if the tables cannot be read.
    pub fn rollout(&self, id: JobId, scope: &ReadScope) -> Result<Option<RolloutView>, StoreError> {
        let found = self.read_checked(|live| {
            let rollout = current(&live.kv, &live.index, id, scope)?;
            Ok(rollout.map(|rollout| (view(&live.index, &rollout), rollout)))
        })?;
        let Some((mut view, rollout)) = found else { return Ok(None) };

        // Returns can be large, so each one is read under a lock of its own.
        let minions = view.waves.iter_mut().flat_map(|wave| &mut wave.minions);
        let unexplained = minions.filter(|minion| {
            minion.detail.is_none() && (minion.failed || minion.state == MinionState::NotRolledBack)
        });
        for minion in unexplained.take(DETAILS_MAX) {
            if let (Some(jid), Some(ordinal)) = (minion.jid, self.ordinal_of(&minion.minion)) {
                let returned = self.return_of(&jid, ordinal)?;
                minion.detail = returned.map(|record| describe_failure(&record.outcome.value));
            }
        }

        // A patch plan has already warned about the hosts without health checks.
        if !rollout.spec.is_patch() {
            view.notices.extend(self.unchecked_notice(&rollout)?);
        }
        view.notices.extend(self.guard_notices(&rollout.spec));
        Ok(Some(view))
    }

    /// Names the minions that cannot undo their runs as the rollout `spec` asks.
    pub fn guard_notices(&self, spec: &RolloutSpec) -> Vec<String> {
        let mut notices = Vec::new();
        if !spec.unguarded.is_empty() {
            notices.push(format!(
                "stock minions and attached hosts are unguarded, so these do not undo a change \
                 that cuts them off: {}",
                name_some(&self.sorted_names(&spec.unguarded))
            ));
        }

        if spec.request.undo_on_failure {
            let stock = self.stock_minions_among(&spec.minions);
            notices.extend((!stock.is_empty()).then(|| {
                format!("--undo-on-failure has no effect on stock minions: {}", name_some(&stock))
            }));
        }
        notices
    }

    /// Returns the record of the rollout `id` with the results of its current job, or `None` if it
    /// is not stored or has a minion outside `scope`.
    ///
    /// Fails if the tables cannot be read.
    pub fn current_rollout_record(
        &self,
        id: JobId,
        scope: &ReadScope,
    ) -> Result<Option<Rollout>, StoreError> {
        self.read_checked(|live| current(&live.kv, &live.index, id, scope))
    }

    /// Returns the status of the rollout `id`, or `None` if it is not stored.
    pub fn rollout_status(&self, id: JobId) -> Option<RolloutStatus> {
        self.live().index.automations.rollouts.get(&id).map(Rollout::status)
    }

    /// Returns the stored record of the rollout `id`. It lacks the results of the current job.
    pub fn rollout_record(&self, id: JobId) -> Option<Rollout> {
        self.live().index.automations.rollouts.get(&id).cloned()
    }

    /// Returns the ordinals of the minions that count as failed in the rollout `id` if they stop
    /// answering. The set is empty if the rollout has ended.
    ///
    /// Fails if the tables cannot be read.
    pub fn watched_minions(&self, id: JobId) -> Result<RoaringBitmap, StoreError> {
        self.read_checked(|live| {
            let index = &live.index;
            let rollout = current(&live.kv, index, id, &ReadScope::default())?;
            let Some(rollout) = rollout.filter(|rollout| !rollout.has_ended()) else {
                return Ok(RoaringBitmap::new());
            };

            // An operator may take a frozen minion down, unless it is still applying states.
            let awaited = awaited(index, &rollout, false);
            if rollout.is_rolling_back() {
                return Ok(awaited);
            }
            let healthy = rollout.targets(JobPurpose::Check, &rollout::frozen(index));
            Ok((healthy & &index.accepted) | awaited)
        })
    }

    /// Returns the ordinals of the minions that may start the current job of the rollout `id`, or
    /// are running it.
    pub fn unfinished_minions(&self, id: JobId) -> RoaringBitmap {
        let live = self.live();
        let rollout = live.index.automations.rollouts.get(&id);
        rollout.map(|rollout| awaited(&live.index, rollout, true)).unwrap_or_default()
    }

    /// Returns the ordinals of the minions that have accepted the current job of the rollout `id`,
    /// and for which the rollout still waits. If the job is a health check, the minions that have
    /// not accepted it are included too.
    pub fn running_minions(&self, id: JobId) -> RoaringBitmap {
        let live = self.live();
        let rollout = live.index.automations.rollouts.get(&id);
        rollout.map(|rollout| awaited(&live.index, rollout, false)).unwrap_or_default()
    }

    /// Returns the ordinals of the minions on which the rollout `id` has yet to apply its plan or,
    /// once it has stopped, its rollback.
    ///
    /// Fails if the tables cannot be read.
    pub fn minions_left_in_rollout(&self, id: JobId) -> Result<RoaringBitmap, StoreError> {
        self.read_checked(|live| {
            let rollout = current(&live.kv, &live.index, id, &ReadScope::default())?;
            let Some(rollout) = rollout.filter(|rollout| !rollout.has_ended()) else {
                return Ok(RoaringBitmap::new());
            };

            if rollout.stop.is_none() {
                Ok(rollout.spec.minions.clone() - rollout.changed() - rollout.skipped())
            } else if rollout.calls_for_rollback() {
                Ok(rollout.changed() - rollout.rolled_back())
            } else {
                Ok(RoaringBitmap::new())
            }
        })
    }

    /// Returns the next step for the master hosts of the rollout `id`, or `None` if none of them is
    /// next.
    pub fn master_turn(&self, id: JobId) -> Option<MasterTurn> {
        let live = self.live();
        let rollout = live.index.automations.rollouts.get(&id)?;
        rollout::master_turn(&live.index, rollout, live.index.time)
    }

    /// Returns the oldest rollout of the automation `id` that is open or keeps minions frozen.
    pub fn unfinished_rollout_of(&self, id: &AutomationId) -> Option<JobId> {
        rollout::unfinished_of(&self.live().index, id)
    }

    /// Returns the ordinals of the minions that a rollout has frozen. They can join no other.
    pub fn frozen_by_rollouts(&self) -> RoaringBitmap {
        let live = self.live();
        let rows = live.index.freezes.values().filter(|row| row.freeze.owner.rollout().is_some());
        rows.fold(RoaringBitmap::new(), |all, row| all | &row.minions)
    }

    /// Returns the ordinals of the minions that are frozen for a rollout of `starter`.
    pub fn frozen_for_rollout_of(&self, starter: &Starter) -> RoaringBitmap {
        let frozen = self.frozen();
        frozen | rollout::held_back(&self.live().index, starter.cause().is_some())
    }

    /// Checks that `starter` could start the rollout `spec` now.
    ///
    /// Fails with the refusal that the state machine would give.
    pub fn check_rollout(&self, starter: &Starter, spec: &RolloutSpec) -> Result<(), CommandError> {
        let live = self.live();
        rollout::check_start(&live.index, live.index.time, starter, spec)
    }

    /// Returns a notice if the first minion that has applied the plan, and whose output is stored,
    /// had no health checks. If only dropped outputs are found, the notice says that instead.
    fn unchecked_notice(&self, rollout: &Rollout) -> Result<Option<String>, StoreError> {
        let applying = rollout.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply);
        let passed = applying.flat_map(|job| job.passed.iter().map(|minion| (job.jid, minion)));

        let mut first_dropped = None;
        for (jid, minion) in passed.take(DETAILS_MAX) {
            let Some(record) = self.return_of(&jid, Ordinal(minion))? else { break };
            if record.outcome.kind == OutcomeKind::OutputDropped {
                first_dropped.get_or_insert(record.minion);
                continue;
            }

            if record.outcome.value[HEALTH_TAG].get(STOCK_KEY).is_some() {
                return Ok(Some(format!(
                    "stock minions such as {} run no health checks, so the rollout only verifies \
                     that their states succeed and that they keep answering",
                    record.minion
                )));
            }

            let is_unchecked = record.outcome.value[HEALTH_TAG][UNCHECKED_KEY] == true;
            return Ok(is_unchecked.then(|| {
                format!(
                    "{} has no health checks, so the rollout only verifies that its states succeed \
                     and that it keeps answering; add a `check` section to a .test.yaml file next \
                     to an SLS file",
                    record.minion
                )
            }));
        }

        Ok(first_dropped.map(|minion| {
            format!(
                "the output of {minion} was dropped, so it is unknown whether it has health \
                 checks; make sure that a .test.yaml file next to an SLS file has a `check` section"
            )
        }))
    }
}

/// Returns the rollout `id` with the results that its newest job has so far, unless it has a minion
/// outside `scope`.
fn current(
    read: &impl Read,
    index: &Index,
    id: JobId,
    scope: &ReadScope,
) -> Result<Option<Rollout>, StoreError> {
    let is_readable =
        |minion| index.names.get(&Ordinal(minion)).is_some_and(|id| scope.contains(id));
    let stored = index.automations.rollouts.get(&id);
    let stored = stored
        .filter(|rollout| scope.is_unrestricted() || rollout.spec.minions.iter().all(is_readable));
    let Some(mut rollout) = stored.cloned() else { return Ok(None) };

    // A lost minion can keep a job open long after the rollout has left it.
    let is_open = rollout.jobs.last().is_some_and(|job| index.open.contains_key(&job.jid));
    if is_open && (rollout.stage == Stage::Running || rollout.has_ended()) {
        table::rollout::absorb(read, &mut rollout)?;
    }
    Ok(Some(rollout))
}

/// Returns the minions for whose return `rollout` waits. A minion that has only been offered a slot
/// in a batch is included if `with_offers` is true.
fn awaited(index: &Index, rollout: &Rollout, with_offers: bool) -> RoaringBitmap {
    let Some(job) = rollout.current_job() else { return RoaringBitmap::new() };
    let Some(open) = index.open.get(&job.jid) else { return RoaringBitmap::new() };

    let awaited = rollout::awaited(index, job, open);
    if with_offers || job.purpose == JobPurpose::Check { awaited } else { awaited & &open.accepted }
}

fn summary(index: &Index, rollout: &Rollout) -> RolloutSummary {
    let spec = &rollout.spec;
    let count = |minions: &RoaringBitmap| cast::saturating::<u32>(minions.len());
    RolloutSummary {
        id: spec.id,
        plan: spec.request.plan,
        target: spec.target.to_string(),
        user: rollout.actor.name.clone(),
        started: rollout.started,
        since: rollout.since,
        ended: rollout.has_ended().then_some(rollout.since),
        status: rollout.status(),
        wave: cast::saturating::<u32>(rollout.wave + 1),
        wave_count: cast::saturating::<u32>(rollout.waves.len()),
        minions: count(&spec.minions),
        changed: count(&(rollout.changed() - &rollout.refused)),
        failed: count(&rollout.failed()),
        skipped: count(&rollout.skipped()),
        budget: cast::saturating::<u32>(spec.budget),
        frozen: table::freeze::of_rollout(&index.freezes, spec.id)
            .map_or(0, |row| count(&row.minions)),
        stop: rollout.stop.clone(),
        waiting_for: (!rollout.has_ended()).then(|| waiting_for(index, rollout)),
    }
}

/// Returns the condition that the open `rollout` waits for.
fn waiting_for(index: &Index, rollout: &Rollout) -> RolloutWait {
    if let Some(paused_by) = rollout.paused_by.clone() {
        return RolloutWait::Resume { paused_by };
    }

    let mut next = if let Stage::Due(purpose) = rollout.stage { Some(purpose) } else { None };
    if let Some(RolloutJob { jid, purpose, .. }) = rollout.current_job() {
        let mut minions = index.sorted_names(&awaited(index, rollout, true));
        if !minions.is_empty() {
            let count = cast::saturating::<u32>(minions.len());
            minions.truncate(NAMED_MAX);
            return RolloutWait::Minions { jid: *jid, purpose: *purpose, count, minions };
        }
        if index.open.get(jid).is_some_and(|open| open.status.paused) {
            return RolloutWait::PausedJob { jid: *jid };
        }
        next = Some(*purpose);
    }

    let window = rollout.spec.request.window.as_ref();
    if let Some(name) = window.filter(|_| next == Some(JobPurpose::Apply))
        && !rollout::is_in_window(index, rollout, index.time)
    {
        let state = index.automations.rows.get(name).and_then(|row| row.window);
        let opens = state.and_then(|state| state.next_opening);
        return RolloutWait::Window { name: name.clone(), opens };
    }

    match rollout::master_turn(index, rollout, index.time) {
        Some(MasterTurn::Due(_)) => return RolloutWait::Voters,
        Some(MasterTurn::Behind { jid, .. }) => return RolloutWait::MasterHost { jid },
        Some(MasterTurn::Offered) | None => {}
    }

    if let Some(until) = rollout.soak_end().filter(|end| index.time < *end) {
        RolloutWait::Soak { until }
    } else if rollout.stage == Stage::AwaitingApproval {
        RolloutWait::Approval { wave: cast::saturating::<u32>(rollout.wave + 1) }
    } else if rollout.stage == Stage::CheckingUrl {
        RolloutWait::Url
    } else if matches!(rollout.stage, Stage::Due(_))
        && shares::free_job_slots(index, &WorkflowKind::Rollout.id(rollout.spec.id)) == 0
    {
        RolloutWait::OpenJobs
    } else {
        RolloutWait::Leader
    }
}

/// Builds the view of `rollout`, without what only the returns of its minions can tell.
fn view(index: &Index, rollout: &Rollout) -> RolloutView {
    let request = &rollout.spec.request;
    let rolled_back = rollout.rolled_back();
    let mut waves = Vec::new();
    for (position, wave) in rollout.waves.iter().enumerate() {
        let newest_jid = |purpose: JobPurpose| {
            let mut jobs = rollout.jobs.iter().rev();
            jobs.find(|job| job.wave == position && job.purpose == purpose).map(|job| job.jid)
        };
        let mut minions: Vec<RolloutMinion> = wave
            .minions
            .iter()
            .filter_map(|minion| minion_view(index, rollout, &rolled_back, minion))
            .collect();
        minions.sort_by(|one, other| one.minion.cmp(&other.minion));

        let stopped = rollout.stop.as_ref().filter(|_| wave.started.is_some());
        waves.push(WaveView {
            number: cast::saturating::<u32>(position + 1),
            status: match (wave.started, wave.passed) {
                (_, Some(_)) if rollout.is_unhealthy(wave) => WaveStatus::Failed,
                (_, Some(_)) if wave.minions.is_disjoint(&rollout.changed()) => WaveStatus::Skipped,
                (_, Some(_)) => WaveStatus::Done,
                (None, None) => WaveStatus::Pending,
                (Some(_), None) => status_of_current_wave(index, rollout),
            },
            started: wave.started,
            ended: wave.passed.or(stopped.map(|stop| stop.time)),
            jid: newest_jid(JobPurpose::Apply),
            check_jid: newest_jid(JobPurpose::Check),
            approved_by: wave.approved_by.clone(),
            minions,
        });
    }

    let mut notices = Vec::new();
    if let Some(reason) = &rollout.interrupted {
        notices.push(format!("after it had stopped, the rollout ended early, because {reason}"));
    }
    if rollout.stop.is_none() && !rollout.unchecked.is_empty() {
        notices.push(format!(
            "the last check after a wave left out these frozen minions, which have the change: {}",
            name_some(&index.sorted_names(&rollout.unchecked))
        ));
    }
    let restored = &rollout.undone - &rollout.partly_undone;
    if !restored.is_empty() {
        notices.push(format!(
            "these minions have undone the change by themselves: {}",
            name_some(&index.sorted_names(&restored))
        ));
    }
    if !rollout.partly_undone.is_empty() {
        notices.push(format!(
            "these minions could undo the change only in part, and their results name what stays: \
             {}",
            name_some(&index.sorted_names(&rollout.partly_undone))
        ));
    }
    notices.extend(super::staging::rollout_notice(index, rollout));
    let removed = rollout.unplanned() - &index.accepted;
    notices.extend(removed_notice(&index.sorted_names(&removed)));
    let spared = (rollout.unplanned() & &rollout.spec.master_hosts) - &removed;
    if !spared.is_empty() {
        notices.push(left_out_masters_notice(&index.sorted_names(&spared)));
    }
    let left_out = rollout.skipped() - &removed - &spared;
    if rollout.status() == RolloutStatus::Succeeded && !left_out.is_empty() {
        let consequence = if rollout.spec.is_patch() {
            "no updates were installed there"
        } else {
            "the next state run there brings the change without health checks"
        };
        notices.push(format!(
            "the rollout skipped {}; {consequence}, so consider another rollout",
            name_some(&index.sorted_names(&left_out))
        ));
    }

    let mut back_to = Vec::new();
    for (position, step) in rollout.spec.back_to.iter().enumerate() {
        let jid = rollout.rollback_jobs().find(|job| job.step == position).map(|job| job.jid);
        back_to.push(step.to_target(index.sorted_names(&step.minions), jid));
    }

    RolloutView {
        summary: summary(index, rollout),
        concurrency: cast::saturating::<u32>(rollout.spec.unfinished_max()),
        healthy_for_ms: request.healthy_for_ms,
        soak_ms: request.soak_ms,
        timeout_ms: request.timeout_ms,
        time_limit_ms: request.time_limit_ms,
        confirm_within_ms: request.confirm_within_ms,
        undo_on_failure: request.undo_on_failure,
        check_site: request.check_url.as_deref().map(site_of),
        promotion: rollout.promotion.clone(),
        approve: request.approve,
        window: request.window.clone(),
        back_to,
        waves,
        unplanned: index.sorted_names(&(rollout.unplanned() - &removed - &spared)),
        notices,
    }
}

/// Returns the status of the wave that has begun and has not passed.
fn status_of_current_wave(index: &Index, rollout: &Rollout) -> WaveStatus {
    let is_applying = rollout.stage == Stage::Due(JobPurpose::Apply)
        || rollout.current_job().is_some_and(|job| job.purpose == JobPurpose::Apply);
    if rollout.stop.is_some() {
        WaveStatus::Stopped
    } else if is_applying {
        WaveStatus::Applying
    } else if rollout.soak_end().is_some_and(|end| index.time < end) {
        WaveStatus::Soaking
    } else {
        WaveStatus::Checking
    }
}

/// Returns the state of the minion with the ordinal `minion` in `rollout`. `rolled_back` is the
/// result of [`Rollout::rolled_back`].
fn minion_view(
    index: &Index,
    rollout: &Rollout,
    rolled_back: &RoaringBitmap,
    minion: u32,
) -> Option<RolloutMinion> {
    let forward = || rollout.jobs.iter().filter(|job| job.purpose != JobPurpose::Rollback);
    let applied = forward().find(|job| job.started.contains(minion));
    let failed_in = forward().find(|job| job.failed.contains(minion));
    let is_undone = rollout.undone.contains(minion);
    let is_lost = rollout.lost.contains(minion) && !is_undone;
    let is_running = |job: &RolloutJob| {
        index.open.get(&job.jid).is_some_and(|open| open.accepted.contains(minion))
    };

    let mut jid = failed_in.filter(|_| !is_lost).or(applied).map(|job| job.jid);
    let mut detail = failed_in
        .filter(|_| !is_undone)
        .and_then(|job| why_abandoned(job, minion))
        .or(is_lost.then_some("stopped answering after it had started to apply the plan"));
    let mut state = match applied {
        _ if is_lost => MinionState::Lost,
        _ if failed_in.is_some() || is_undone => MinionState::Failed,
        Some(job) if job.passed.contains(minion) => MinionState::Healthy,
        Some(job) if is_running(job) => MinionState::Applying,
        Some(_) => {
            detail = Some("started to apply the plan, but its result is unknown");
            MinionState::Lost
        }
        None if rollout.frozen.contains(minion) => MinionState::Frozen,
        None if rollout.absent.contains(minion) => {
            if rollout.spec.master_hosts.contains(minion) {
                detail = Some("was offline, or waited too long for the host of another master");
            }
            MinionState::Absent
        }
        None => MinionState::Pending,
    };

    if rollout.rollback_job().is_some() && applied.is_some() {
        let steps = &rollout.spec.back_to;
        let last_step = steps.iter().rposition(|step| step.minions.contains(minion));
        let is_expected = |job: &RolloutJob| {
            index.open.get(&job.jid).is_some_and(|open| open.expects_return_from(Ordinal(minion)))
        };
        let is_step_ahead = |last: usize| {
            last > rollout.step || (last == rollout.step && rollout.current_job().is_none())
        };
        let has_turn = !rollout.has_ended()
            && (rollout.current_job().is_some_and(is_expected)
                || last_step.is_some_and(is_step_ahead));

        if let Some(job) = rollout.rollback_jobs().find(|job| job.failed.contains(minion)) {
            state = MinionState::NotRolledBack;
            jid = Some(job.jid);
            let was_lost = is_running(job) || job.passed.contains(minion);
            detail = why_abandoned(job, minion)
                .or(was_lost.then_some("stopped answering during the rollback"));
        } else if rolled_back.contains(minion) {
            state = MinionState::RolledBack;
            let last_job = rollout.rollback_jobs().find(|job| Some(job.step) == last_step);
            jid = if failed_in.is_some() { jid } else { last_job.map(|job| job.jid) };
        } else if has_turn || rollout.rollback_jobs().any(is_running) {
            state = MinionState::RollingBack;
        } else if last_step.is_none() {
            // The line about a failure matters more, and a lost minion stays marked as such. One
            // that has undone the whole change needs no rollback.
            let is_restored = is_undone && !rollout.partly_undone.contains(minion);
            state = if is_lost || is_restored { state } else { MinionState::NotRolledBack };
            detail = detail.or(failed_in.is_none().then_some("has nothing to go back to"));
        } else if rollout.frozen.contains(minion) {
            state = MinionState::NotRolledBack;
            detail = Some("was frozen at its turn in the rollback");
        } else if !is_lost {
            state = MinionState::NotRolledBack;
            detail = Some(if rollout.absent.contains(minion) {
                "was offline at its turn in the rollback"
            } else {
                "the rollback ended before its turn"
            });
        }
    }

    Some(RolloutMinion {
        minion: index.names.get(&Ordinal(minion))?.clone(),
        state,
        failed: failed_in.is_some(),
        jid,
        detail: detail.map(str::to_owned),
    })
}

/// Returns the text that says that `minion` exceeded the time limit in `job`, or that an operator
/// gave up on it. Returns `None` if neither has happened.
fn why_abandoned(job: &RolloutJob, minion: u32) -> Option<&'static str> {
    if job.overdue.contains(minion) {
        Some(OVERDUE)
    } else {
        job.given_up.contains(minion).then_some("was given up by an operator")
    }
}

/// Returns one line about the first failure in `value`, which a minion has returned for a state run
/// or for `state.check`. The line about an undone run begins with the cause of the undo.
fn describe_failure(value: &Value) -> String {
    let states = value.as_object().into_iter().flatten();
    let states = states.filter(|(tag, _)| tag.as_str() != UNDONE_TAG).map(|(_, state)| state);
    let failed_states = states.filter(|state| state["result"] == false);
    let first_line = |value: &Value| {
        let text = value.as_str().or_else(|| value[0].as_str()).unwrap_or_default();
        text.lines().next().unwrap_or_default().chars().take(DETAIL_CHARS_MAX).collect::<String>()
    };

    let first = failed_states.min_by_key(|state| state["__run_num__"].as_u64()).map(|state| {
        format!("{}: {}", first_line(&state["__id__"]), first_line(&state["comment"]))
    });
    let Some(undone) = value.get(UNDONE_TAG) else {
        return first.unwrap_or_else(|| first_line(value.get("failed").unwrap_or(value)));
    };

    let mut parts = vec![first_line(&undone["comment"])];
    let staying = count_not_undone(undone).unwrap_or_default();
    parts.extend((staying > 0).then(|| format!("Not undone: {}.", plural(staying, "change"))));
    parts.extend(first);
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_failure_is_described_by_its_first_cause() {
        let state = |id: &str, number: u64, result: bool| {
            let comment = "no\nmore";
            json!({ "__id__": id, "__run_num__": number, "result": result, "comment": comment })
        };
        let states = json!({
            "c": state("late", 2, false),
            "a": state("fine", 0, true),
            "b": state("first", 1, false),
        });

        assert_eq!(describe_failure(&states), "first: no");
        assert_eq!(describe_failure(&json!({ "passed": [], "failed": ["port 80"] })), "port 80");
        assert_eq!(describe_failure(&json!(["cannot render"])), "cannot render");
        assert_eq!(describe_failure(&json!("crashed")), "crashed");
    }
}
