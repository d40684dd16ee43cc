//! Opens jobs, records their acceptance, and tracks the minions whose returns are outstanding.
//!
//! ```text
//!   queued ─▶ waiting ── Accept ──▶ accepted ── Record ──▶ returned | failed | interrupted
//!               │  └──────────────── Record ─────────────▶       ▲
//!               ├── Tick after the TTL ──▶ expired ──── Record ──┤
//!               ├── key gone (also from accepted) ─▶ unreachable ┤
//!               ├── GiveUp (from any) ─▶ given up ──── Record ───┤
//!               └── End ─▶ killed ──────────────────── Record ───┘
//! ```
//!
//! Minions start as queued only in a batch ([`super::batch`]) or a deployment. A minion is
//! *settled* once the job no longer waits for it, whether or not it has returned.
//!
//! **Invariant (P5).** A targeted minion is in exactly one of these states. Its row in the progress
//! table gives the state. Without a row it is waiting, or queued in a batch or deployment.
//! `Index::open` mirrors the states in which a return is outstanding.

use super::automation::{effect, rollout, workflow};
use super::{ApplyError, Transaction, batch, deployment, given_up, order, quota};
use crate::clock::ClusterClock;
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::fair_limit::FairLimitError;
use crate::index::{BatchProgress, OpenJob};
use crate::table::account::Lifetime;
use crate::table::job::{self, JobEndRow, JobRow, ProgressRow};
use crate::table::timeline::{self, TimerKind};
use crate::table::{master, meta, orchestration};
use roaring::RoaringBitmap;
use saltern_model::batch::{BatchPolicy, GIVEN_UP_MINIONS_MAX, JobStatus};
use saltern_model::refusal::JobRefusal;
use saltern_wire::crypto::Signed;
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, Progress};
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX};
use saltern_wire::{JobId, MinionId, Ordinal};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Opens a job for its targeted minions that have an accepted key. With a `batch_policy`, the job
/// is offered to only some of them at a time. `token` is the API token that submitted the job, if
/// any.
///
/// Fails if the job or its batch policy is invalid, if no accepted minion is targeted, or if too
/// many jobs are open.
pub(super) fn open(
    tx: &mut Transaction<'_>,
    job: &Signed<Job>,
    batch_policy: Option<BatchPolicy>,
    token: Option<TokenId>,
) -> Result<Reply, ApplyError> {
    let decoded_job = validate_job(tx, job)?;
    workflow::refuse_kill_on_minions(tx.index, &decoded_job)?;
    if let Some(caller) = &decoded_job.peer {
        super::peer::authorize(tx, caller, &decoded_job)?;
    }
    if let Some(batch_policy) = &batch_policy {
        batch::check_policy(batch_policy)?;
    }

    // Minions wait for a batch slot only if the signed job is marked as batched.
    if decoded_job.batched != batch_policy.is_some() {
        return Err(JobRefusal::ContradictoryBatch { jid: decoded_job.jid }.into());
    }

    // Only a deployment (a job that applies states and waits for offline minions) has a scope.
    let scope = decoded_job.excerpt.deployment_scope.clone();
    if scope.is_some() && batch_policy.is_some() {
        return Err(JobRefusal::BatchedDeployment.into());
    }

    let jid = decoded_job.jid;
    let targets = &decoded_job.targets & &tx.index.accepted;
    if targets.is_empty() {
        return Err(CommandError::NoTargets.into());
    }

    // Enforce the limit on open jobs, and this token's share of it.
    let max = tx.index.settings.open_jobs_max;
    tx.index.open_jobs_by_token.check(token.as_ref(), max).map_err(|full| match full {
        FairLimitError::AllTaken => JobRefusal::TooManyOpen { max },
        FairLimitError::ShareExhausted(open) => JobRefusal::TokenShareUsed { open, max },
    })?;

    // Store the job and schedule its expiry.
    let row = JobRow {
        job: job.clone(),
        opened: tx.time,
        revision: tx.log_index,
        expected: targets,
        batch_policy,
        window: batch_policy.and_then(|_| super::automation::window::of_job(tx, &decoded_job)),
        token,
        scope,
        postponed_until: None,
        first_failure: None,
        retried: RoaringBitmap::new(),
    };

    job::put(&mut tx.overlay, jid, &row);
    quota::meter_targets(tx, &decoded_job);
    let expires = decoded_job.expires();
    timeline::put(&mut tx.overlay, TimerKind::AcceptDeadline, expires, &jid.to_bytes());
    if tx.index.newest_job.is_none_or(|newest| newest < jid) {
        tx.index.newest_job = Some(jid);
        meta::put_bytes(&mut tx.overlay, meta::NEWEST_JOB, &jid.to_bytes());
    }

    // Track the job in memory. The minions of a batch or deployment start out queued.
    let minions = tx.index.sorted_names(&row.expected);
    let empty_set = RoaringBitmap::new;
    let batch = batch_policy.map(|batch_policy| Box::new(BatchProgress::new(batch_policy, &row)));
    let (waiting, queued) = if row.queues_minions() {
        (empty_set(), row.expected.clone())
    } else {
        (row.expected.clone(), empty_set())
    };
    let open = OpenJob {
        opened: tx.time,
        token,
        rule: decoded_job.cause.as_ref().map(|cause| cause.rule.clone()),
        peer: decoded_job.peer.clone(),
        payer: OpenJob::payer_of(&decoded_job),
        expires,
        revisions: OpenJob::revisions_of(&decoded_job),
        waiting,
        queued,
        expected: row.expected,
        accepted: empty_set(),
        partial: empty_set(),
        returned: 0,
        failed: empty_set(),
        is_counted_as_failed: false,
        status: JobStatus::default(),
        deferred_at: None,
        batch,
        scope: row.scope,
        state_call: decoded_job.excerpt.state_call.clone(),
    };

    // The transaction caches lookups of jobs that are not open, so remove any entry for this jid.
    tx.index.put_open(jid, open);
    tx.closed_jobs.remove(&jid);
    tx.effects.push(Effect::JobOpened { job: job.clone(), jid });

    // Offer the first slots of a batch, and let the job replace older ones.
    super::open_work::pause_if_overtaken(tx, &decoded_job)?;
    batch::advance(tx, jid)?;
    deployment::supersede(tx, jid)?;
    super::automation::supersede_suspended_runs(tx, jid)?;
    Ok(Reply::Opened { jid, minions })
}

/// Decodes `job` and runs all checks that do not depend on its targets.
///
/// Fails if the job is too large or malformed, belongs to another cluster, comes from a removed
/// master, reuses a jid, was signed before the confirmation of a jump of the clocks, or refers to a
/// revision of files that is no longer usable.
pub(super) fn validate_job(tx: &Transaction<'_>, job: &Signed<Job>) -> Result<Job, ApplyError> {
    if job.len() > JOB_BYTES_MAX {
        return Err(JobRefusal::TooLarge { bytes: job.len() }.into());
    }

    let decoded_job = job.decode_unverified().map_err(|_| JobRefusal::Undecodable)?;
    if let Some(ca) = &tx.index.ca
        && ca.cluster != decoded_job.cluster
    {
        return Err(JobRefusal::OtherCluster {
            jid: decoded_job.jid,
            created_for: decoded_job.cluster,
            cluster: ca.cluster,
        }
        .into());
    }

    // Reject a job from a removed master, because minions would not trust it.
    let is_bootstrapped = tx.index.ca.is_some();
    if is_bootstrapped && !master::is_known(&tx.overlay, decoded_job.master)? {
        return Err(
            JobRefusal::UnknownMaster { master: decoded_job.master, jid: decoded_job.jid }.into()
        );
    }

    if decoded_job.function.is_empty() || decoded_job.function.len() > FUNCTION_NAME_BYTES_MAX {
        return Err(JobRefusal::InvalidFunctionName { bytes: decoded_job.function.len() }.into());
    }

    // An operator can choose an orchestration's jid. If a job shared that jid, a request to kill
    // the job would reach the orchestration.
    if tx.index.open.contains_key(&decoded_job.jid)
        || job::get(&tx.overlay, decoded_job.jid)?.is_some()
        || orchestration::record(&tx.overlay, decoded_job.jid)?.is_some()
    {
        return Err(JobRefusal::Exists { jid: decoded_job.jid }.into());
    }

    // The signed expiry lacks the jump, and minions know no other. The master signs the job again.
    if tx.index.clock.is_before_confirmation(decoded_job.opened) {
        return Err(JobRefusal::SignedBeforeConfirmation { jid: decoded_job.jid }.into());
    }

    if let Some(revisions) = &decoded_job.revisions {
        super::files::require_usable(tx.index, revisions)?;
    }

    Ok(decoded_job)
}

/// Records that minions have accepted jobs. Ignores each pair in `accepted` whose job is not open
/// or whose minion is not waiting for it, and each claim of a slot in a suspended batch. Fails only
/// on a storage error.
pub(super) fn accept(
    tx: &mut Transaction<'_>,
    accepted: &[(JobId, Ordinal)],
) -> Result<(), StoreError> {
    let mut changed = Vec::new();
    for (jid, ordinal) in accepted {
        let batch = tx.index.open.get(jid).filter(|open| open.batch.is_some());
        if batch.is_some_and(|open| tx.index.is_suspended(open)) {
            continue;
        }

        // The job's opener has paid for a real acceptance. The minion pays for any other.
        let open = tx.index.open.get_mut(jid).filter(|open| open.waiting.contains(ordinal.0));
        let Some(open) = open else {
            quota::charge_minion(tx, *ordinal, Lifetime::Log, quota::ITEM_BYTES)?;
            continue;
        };

        open.waiting.remove(ordinal.0);
        open.accepted.insert(ordinal.0);
        batch::cancel_slot_timeout(&mut tx.overlay, open, *jid, *ordinal);
        let row = ProgressRow { progress: Progress::Accepted, since: tx.time };
        job::put_progress(&mut tx.overlay, *jid, *ordinal, row);
        changed.push((*jid, *ordinal));
    }

    if !changed.is_empty() {
        tx.effects.push(Effect::JobAccepted { accepted: changed });
    }

    Ok(())
}

/// Moves the expiry of each open job by the size that the jump in `clock` had when the job was
/// opened.
///
/// Fails if the row of such a job cannot be read.
pub(super) fn postpone_expiries(
    tx: &mut Transaction<'_>,
    clock: &ClusterClock,
) -> Result<(), StoreError> {
    for (jid, open) in &mut tx.index.open {
        let delay = clock.jump_at(open.opened);
        if delay.is_zero() || open.expires <= tx.time {
            continue;
        }
        let Some(row) = job::get(&tx.overlay, *jid)? else { continue };

        let subject = jid.to_bytes();
        timeline::delete(&mut tx.overlay, TimerKind::AcceptDeadline, open.expires, &subject);
        open.expires = open.expires.plus(delay);
        timeline::put(&mut tx.overlay, TimerKind::AcceptDeadline, open.expires, &subject);
        job::replace(&mut tx.overlay, *jid, &JobRow { postponed_until: Some(open.expires), ..row });
    }
    Ok(())
}

/// Marks a minion as unreachable in every open job that waits for it. The minion cannot return any
/// more, because its key was rejected or deleted, or it has lost its local record of jobs.
///
/// Fails only on a storage error.
pub(super) fn mark_unreachable(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
) -> Result<(), StoreError> {
    given_up::forget_minion(tx, ordinal);

    let outstanding_jobs: Vec<JobId> = tx
        .index
        .open
        .iter()
        .filter(|(_, open)| open.expects_return_from(ordinal))
        .map(|(jid, _)| *jid)
        .collect();
    for jid in outstanding_jobs {
        // A rollout need not pause, because the minion keeps its place in the failure budget.
        if !rollout::lose_unreachable(tx, jid, ordinal) {
            batch::pause_if_running(tx, jid, ordinal);
        }
        settle(tx, jid, ordinal, Progress::Unreachable)?;
        close_if_done(tx, jid)?;
    }
    Ok(())
}

/// Stops waiting for `minions` in the job `jid`, at an operator's request. That frees their slots,
/// and counts as a failure for `failhard` and for the workflow that has opened the job.
///
/// Fails with `Conflict` unless the job waits for each of the minions.
pub(super) fn give_up(
    tx: &mut Transaction<'_>,
    jid: JobId,
    minions: &[MinionId],
) -> Result<Reply, ApplyError> {
    if !(1..=GIVEN_UP_MINIONS_MAX).contains(&minions.len()) {
        return Err(JobRefusal::GiveUpCount { count: minions.len() }.into());
    }

    let open = batch::require_open_job(tx, jid)?;
    let awaited = &open.queued | &open.waiting | &open.accepted;

    let mut not_found: BTreeSet<&MinionId> = minions.iter().collect();
    let mut ordinals = Vec::new();
    for ordinal in awaited.iter().map(Ordinal) {
        if tx.index.names.get(&ordinal).is_some_and(|id| not_found.remove(id)) {
            ordinals.push(ordinal);
        }
    }
    if let Some(minion) = not_found.pop_first() {
        return Err(JobRefusal::NotAwaited { jid, minion: minion.clone() }.into());
    }

    for ordinal in ordinals {
        rollout::lose_given_up(tx, jid, ordinal);

        // `GivenUp` means that the minion may still be running the job, so the masters go on
        // answering its requests. Use `Expired` for a minion that certainly is not running it: one
        // that is queued, or that has not claimed its slot in a batch and now no longer can.
        let has_no_run = tx.index.open.get(&jid).is_some_and(|open| {
            open.queued.contains(ordinal.0)
                || (open.batch.is_some() && !open.accepted.contains(ordinal.0))
        });
        if !has_no_run {
            given_up::remember(tx, jid, ordinal)?;
        }
        settle(tx, jid, ordinal, if has_no_run { Progress::Expired } else { Progress::GivenUp })?;
    }
    batch::handle_minion_failure(tx, jid);
    close_if_done(tx, jid)?;
    Ok(Reply::Done)
}

/// Lets the open job `newest` replace the `older` jobs, for each of its minions that has not
/// accepted them yet.
///
/// Fails only on a storage error.
pub(super) fn supersede(
    tx: &mut Transaction<'_>,
    older: &[JobId],
    newest: JobId,
) -> Result<(), StoreError> {
    let mut changed = Vec::new();
    for jid in older {
        let Some(new) = tx.index.open.get(&newest) else { break };
        let Some(old) = tx.index.open.get(jid) else { continue };
        let ordinals = (&old.queued | &old.waiting) & &new.expected;
        for number in &ordinals {
            settle(tx, *jid, Ordinal(number), Progress::Superseded)?;
        }
        if !ordinals.is_empty() {
            changed.push(*jid);
        }
    }

    // Closing a deployment offers the next one, so all of them have to be settled first.
    changed.into_iter().try_for_each(|jid| close_if_done(tx, jid))
}

/// Stops waiting for a minion's return, and records `progress` (such as expired or killed) as its
/// state in the job. Does nothing if the job is not open. Fails only on a storage error.
pub(super) fn settle(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    batch::remove_minion(&mut tx.overlay, open, jid, ordinal, tx.time);
    put_progress(tx, jid, ordinal, progress);
    order::end_turn(tx, jid, ordinal);
    effect::count_failure(tx, jid, ordinal, progress)?;
    tx.effects.push(Effect::Settled { jid, ordinal, progress });
    workflow::wake_owner(tx, jid);
    Ok(())
}

/// Returns whether the job is open and still waits for a return from the minion `ordinal`.
pub(super) fn awaits_return(tx: &Transaction<'_>, jid: JobId, ordinal: Ordinal) -> bool {
    tx.index.open.get(&jid).is_some_and(|open| open.expects_return_from(ordinal))
}

/// Stores the progress of the minion `ordinal` in a job, stamped with the current logical time.
pub(super) fn put_progress(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) {
    job::put_progress(&mut tx.overlay, jid, ordinal, ProgressRow { progress, since: tx.time });
}

/// Records `progress` as the result of a minion's first return, and counts that return.
///
/// The result replaces any earlier state, such as expired, even if the job is already closed. In a
/// batch with `failhard`, a failure ends the job. A minion that was left out counts neither as
/// returned nor as failed, so its job ends as incomplete.
///
/// Fails if the row of a closed job cannot be read.
pub(super) fn put_result(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    let returned = u32::from(progress != Progress::LeftOut);
    if is_failure(progress) {
        tx.part(|tx| count_failure(tx, jid))?;
    }

    put_progress(tx, jid, ordinal, progress);
    given_up::forget(tx, jid, ordinal);
    effect::count_failure(tx, jid, ordinal, progress)?;
    workflow::wake_owner(tx, jid);
    if let Some(open) = tx.index.open.get_mut(&jid) {
        batch::remove_minion(&mut tx.overlay, open, jid, ordinal, tx.time);
        open.returned += returned;
        track_failure(&mut open.failed, ordinal, progress);
        if is_failure(progress) {
            batch::handle_minion_failure(tx, jid);
        }
        order::end_turn(tx, jid, ordinal);
        return Ok(());
    }

    // This is a late return for a closed job.
    if let Some(mut end) = job::get_end(&tx.overlay, jid)? {
        end.returned += returned;
        track_failure(&mut end.failed, ordinal, progress);
        job::put_end(&mut tx.overlay, jid, &end);
    }
    Ok(())
}

/// Records `progress` as the result of a return that replaces the minion's earlier refusal. The
/// refusal was already counted as a return.
///
/// Fails if the row of a closed job cannot be read.
pub(super) fn replace_result(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    put_progress(tx, jid, ordinal, progress);
    workflow::wake_owner(tx, jid);
    let left_out = u32::from(progress == Progress::LeftOut);
    if let Some(open) = tx.index.open.get_mut(&jid) {
        open.returned = open.returned.saturating_sub(left_out);
        track_failure(&mut open.failed, ordinal, progress);
    } else if let Some(mut end) = job::get_end(&tx.overlay, jid)? {
        end.returned = end.returned.saturating_sub(left_out);
        track_failure(&mut end.failed, ordinal, progress);
        job::put_end(&mut tx.overlay, jid, &end);
    }
    Ok(())
}

/// Adds a failed return to the cluster's totals, and also its job if this is the job's first
/// failure. Call it before the failure is recorded in the job.
fn count_failure(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    let is_first = match tx.index.open.get(&jid) {
        Some(open) => open.failed.is_empty(),
        None => job::get_end(&tx.overlay, jid)?.is_some_and(|end| end.failed.is_empty()),
    };
    meta::add_to_number(&mut tx.overlay, meta::FAILED_JOBS, u64::from(is_first))?;
    meta::add_to_number(&mut tx.overlay, meta::FAILED_RETURNS, 1)
}

/// Updates a job's set of `failed` minions for a return with the result `progress`.
fn track_failure(failed: &mut RoaringBitmap, ordinal: Ordinal, progress: Progress) {
    if is_failure(progress) {
        failed.insert(ordinal.0);
    } else {
        failed.remove(ordinal.0);
    }
}

/// Returns whether a return with the result `progress` counts as a failure.
fn is_failure(progress: Progress) -> bool {
    matches!(progress, Progress::Failed | Progress::Interrupted)
}

/// Advances a job after it stopped waiting for a minion, and closes the job if it waits for no more
/// minions. Advancing offers a batched job to the next minion, or offers the minion its next
/// deployment.
///
/// Fails only on a storage error.
pub(super) fn close_if_done(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    rollout::review(tx, jid)?;
    batch::advance(tx, jid)?;
    if tx.index.open.get(&jid).is_some_and(|open| open.scope.is_some()) {
        deployment::offer_next_deployments(tx);
    }

    if !tx.index.open.get(&jid).is_some_and(OpenJob::is_done) {
        return Ok(());
    }

    // Close the job: record its end, cancel its timers and start its retention period.
    rollout::record_last_results(tx, jid)?;
    workflow::wake_owner(tx, jid);
    let Some(open) = tx.index.remove_open(jid) else { return Ok(()) };
    effect::resolve_failures(tx, jid, &open)?;
    let end = JobEndRow {
        done: tx.time,
        returned: open.returned,
        end_reason: open.status.end_reason,
        failed: open.failed.clone(),
    };
    job::put_end(&mut tx.overlay, jid, &end);
    timeline::delete(&mut tx.overlay, TimerKind::AcceptDeadline, open.expires, &jid.to_bytes());
    batch::cancel_timers(&mut tx.overlay, &open, jid);
    timeline::put(&mut tx.overlay, TimerKind::Retention, tx.time, &jid.to_bytes());
    tx.closed_jobs.insert(jid, Some(Arc::new(open.expected)));
    tx.effects.push(Effect::JobDone { jid });
    Ok(())
}

/// Returns the ordinals (numeric ids) of the minions that a job targets, or `None` if the job is
/// not in the tables.
///
/// Fails if the job's row cannot be read.
pub(super) fn targeted_minions(
    tx: &Transaction<'_>,
    jid: JobId,
) -> Result<Option<Arc<RoaringBitmap>>, StoreError> {
    if let Some(open) = tx.index.open.get(&jid) {
        return Ok(Some(Arc::new(open.expected.clone())));
    }
    if let Some(known) = tx.closed_jobs.get(&jid) {
        return Ok(known.clone());
    }
    Ok(job::get(&tx.overlay, jid)?.map(|row| Arc::new(row.expected)))
}

/// Returns whether an incomplete multi-part return of the minion `ordinal` may be stored for the
/// job. The result is exact for an open job, and always `true` for any other job.
pub(super) fn may_be_partial(tx: &Transaction<'_>, jid: JobId, ordinal: Ordinal) -> bool {
    tx.index.open.get(&jid).is_none_or(|open| open.partial.contains(ordinal.0))
}

/// Records whether an incomplete multi-part return of the minion `ordinal` is stored for the job.
/// Does nothing if the job is not open.
pub(super) fn set_partial(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    is_partial: bool,
) {
    let Some(open) = tx.index.open.get_mut(&jid) else { return };
    if is_partial {
        open.partial.insert(ordinal.0);
    } else {
        open.partial.remove(ordinal.0);
    }
}

/// A minion's involvement in a job for which a return arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Involvement {
    /// The job is not in the tables.
    NoJob,
    /// The job does not target the minion.
    Untargeted,
    /// The job still waits for the minion, so no return of the minion is stored yet.
    Outstanding,
    /// The job targets the minion but no longer waits for it. The minion may or may not have
    /// returned.
    Settled,
}

/// Returns how the minion `ordinal` is involved in the job `jid`.
///
/// Fails if the job's row cannot be read.
pub(super) fn involvement_of(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Involvement, StoreError> {
    if let Some(open) = tx.index.open.get(&jid) {
        return Ok(match (open.expects_return_from(ordinal), open.expected.contains(ordinal.0)) {
            (true, _) => Involvement::Outstanding,
            (false, true) => Involvement::Settled,
            (false, false) => Involvement::Untargeted,
        });
    }

    // The returns of a job whose row is bad are kept like those of an unknown job. That must not be
    // cached, because the cache would hide the row from later entries of the same apply call.
    let expected = match targeted_minions(tx, jid) {
        Err(StoreError::BadRow(_)) => return Ok(Involvement::NoJob),
        expected => expected?,
    };
    let involvement = match &expected {
        None => Involvement::NoJob,
        Some(expected) if expected.contains(ordinal.0) => Involvement::Settled,
        Some(_) => Involvement::Untargeted,
    };

    // Late returns often arrive together for one job, so cache its targets to read its row only
    // once.
    tx.closed_jobs.insert(jid, expected);
    Ok(involvement)
}
