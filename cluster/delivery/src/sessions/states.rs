//! Calls that a minion makes for its state runs.
//!
//! A minion can ask whether it is frozen, fetch its own part of a plan, and request a job that runs
//! its `startup_states`.
//!
//! **Invariants.** A minion can open a job only for itself, and only for the committed state tree.
//! It may have one such job at a time, and few per minute. A hostile minion therefore cannot
//! exhaust the limit on open jobs or flood the audit log.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, Sessions, SessionsState};
use crate::inbox::unreadable_table_error;
use crate::submit::{JobOrigin, JobSpec, Jobs};
use crate::watch::changes::planned_outcome;
use saltern_api_types::grouping::{PATCH_BYTES_MAX, PATCH_TOO_LARGE};
use saltern_model::freeze::NAMED_MAX;
use saltern_store::{StoreError, Tables};
use saltern_system::lock::Mutex;
use saltern_wire::freeze::{Blocks, FreezeOwner, MinionFreezes};
use saltern_wire::patch::PlannedPatch;
use saltern_wire::plan::{HASH_KEY, NOT_IN_PLAN, PlanId, StartupStates};
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogIndex, Ordinal, RequestId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The rate-limit cost of a minion's call that fetches its part of a plan or requests its
/// `startup_states`. The cost is high because a call may read a return of the maximum size.
pub(super) const COST: u32 = 500;

/// The rate-limit cost of a minion's question whether it is frozen, which may involve other
/// masters.
pub(super) const FREEZE_COST: u32 = 16;

/// The time for which a master that may be out of date tries to catch up, before it says whether a
/// minion is frozen. It covers an election at one site.
const FREEZE_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The length of one state's hash in a plan, in bytes.
const HASH_BYTES: usize = 64;
/// The maximum number of state hashes in one reply.
const HASHES_MAX: usize = 15_000;

/// The user name under which `startup_states` jobs are submitted.
const USER: &str = saltern_wire::plan::STARTUP_USER;

/// The maximum length of `sls_list` or `top_file`, in bytes.
const NAMES_BYTES_MAX: usize = 4096;

/// The minimum time between two `startup_states` jobs of one minion at one master.
const STARTUP_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// The time that a minion has to accept its `startup_states` job, in milliseconds. It is generous
/// because all minions start at once after a power cut.
const STARTUP_TTL_MS: u64 = 3_600_000;

/// The state needed to submit `startup_states` jobs and to limit their rate.
#[derive(Default)]
pub(super) struct StartupJobs {
    jobs: OnceLock<Arc<Jobs>>,
    /// The monotonic time of each minion's last admitted request.
    last_request: Mutex<BTreeMap<Ordinal, Duration>>,
}

impl Sessions {
    /// Enables `startup_states` by providing the handle through which their jobs are submitted.
    /// Until then, such requests are refused as busy.
    pub fn enable_startup_states(&self, jobs: Arc<Jobs>) {
        self.shared.startups.jobs.get_or_init(|| jobs);
    }
}

/// Returns the strictest few freezes that cover the calling minion. `at_start` is whether a run is
/// about to start.
///
/// The answer comes from this master's tables, so that a committed job needs no quorum to run. It
/// includes every freeze that is older than a job which this master has delivered (ADR 71).
pub(super) async fn freezes(
    shared: &SessionsState,
    caller: &Caller<'_>,
    at_start: bool,
) -> (CallResponse, LogIndex) {
    if at_start && !shared.replica.quorum().fresh {
        let _ = shared.replica.confirm(FREEZE_CATCH_UP_TIMEOUT).await;
    }

    let revision = shared.replica.revision();
    let mut freezes = shared.replica.tables().freezes_of(caller.ordinal);
    if planted::is(Planted::RestoreFreezeSkipsMinions) {
        freezes.retain(|freeze| freeze.owner != FreezeOwner::Restore);
    }
    freezes.sort_by_key(|freeze| {
        (freeze.blocks != Blocks::AllRuns, freeze.owner != FreezeOwner::Restore)
    });
    freezes.truncate(NAMED_MAX);
    (CallResponse::Freezes(MinionFreezes { freezes, now: shared.replica.now() }), revision)
}

/// Returns whether [`freezes`] would let the calling minion start any run, without catching up.
pub(super) fn is_unrestricted(shared: &SessionsState, caller: &Caller<'_>) -> bool {
    let tables = shared.replica.tables();
    shared.replica.quorum().fresh && tables.freezes_of(caller.ordinal).is_empty()
}

/// Returns the hashes of the states that the calling minion reported in the dry run that made the
/// plan `id`.
///
/// Fails with `Invalid` if the minion has no timely return for the plan, or if it has more than
/// [`HASHES_MAX`] states.
pub(super) async fn plan(
    shared: &SessionsState,
    caller: &Caller<'_>,
    id: PlanId,
) -> Result<(CallResponse, LogIndex), CallError> {
    let read = || read_plan_hashes(shared.replica.tables(), id, caller.ordinal);
    let mut hashes = read()?;
    if hashes.is_none() {
        // This master may be behind the one that offered the job.
        let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
        shared.replica.confirm(time_left).await.map_err(|_| CallError::NoQuorum)?;
        hashes = read()?;
    }

    let reason = match hashes {
        Some(hashes) if hashes.len() <= HASHES_MAX => {
            return Ok((CallResponse::Plan(hashes), shared.replica.revision()));
        }
        Some(_) => format!(
            "the plan exceeds the limit of {HASHES_MAX} states for this minion; plan fewer SLS \
             files at a time"
        ),
        None => NOT_IN_PLAN.into(),
    };

    Err(CallError::Invalid(reason))
}

/// Returns the calling minion's part of the patch plan that a rollout applies in the job `jid`.
///
/// Fails with `Invalid` if there is no such part, or if it is too large for a reply.
pub(super) async fn patch(
    shared: &SessionsState,
    caller: &Caller<'_>,
    jid: JobId,
) -> Result<(CallResponse, LogIndex), CallError> {
    // An operator may just have closed the window through another master.
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    shared.replica.confirm(time_left).await.map_err(|_| CallError::NoQuorum)?;

    let planned = read_patch(shared, jid, caller.ordinal);
    let planned = planned.map_err(|error| unreadable_table_error(&error))?;
    let planned = planned.ok_or_else(|| CallError::Invalid(NOT_IN_PLAN.into()))?;
    if serde_json::json!(planned).to_string().len() > PATCH_BYTES_MAX {
        return Err(CallError::Invalid(PATCH_TOO_LARGE.into()));
    }
    Ok((CallResponse::Patch(planned), shared.replica.revision()))
}

/// Reads what the minion `ordinal` has returned for the patch plan of the job `jid`. Returns `None`
/// unless the job belongs to a patch rollout, whose permissions have been checked as such.
fn read_patch(
    shared: &SessionsState,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<PlannedPatch>, StoreError> {
    let tables = shared.replica.tables();
    let job = tables.job(&jid)?.map(|stored| stored.job).filter(|job| job.is_for(ordinal));
    let workflow = job.and_then(|job| job.cause?.workflow());
    let rollout = workflow.and_then(|(_, id)| tables.rollout_record(id));
    let Some(rollout) = rollout.filter(|rollout| rollout.spec.is_patch()) else { return Ok(None) };

    let endangers_quorum =
        rollout.spec.master_hosts.contains(ordinal.0) && !shared.replica.can_lose_voter(None);

    let request = rollout.spec.request;
    let closed = request.window.filter(|name| !tables.is_window_open(name, shared.replica.now()));
    let closed_window = closed.map(|name| name.0);

    let outcome = planned_outcome(tables, request.plan, ordinal)?;
    let planned = outcome.and_then(|outcome| PlannedPatch::from_results(&outcome.value));
    Ok(planned.map(|planned| PlannedPatch { closed_window, endangers_quorum, ..planned }))
}

/// Reads the hash of each state from a minion's return for the plan `id`.
///
/// Returns `None` if the return is missing, was recorded later than `id.within` after the job
/// opened, or lacks a hash for any state.
fn read_plan_hashes(
    tables: &Tables,
    id: PlanId,
    ordinal: Ordinal,
) -> Result<Option<Vec<String>>, CallError> {
    let outcome =
        planned_outcome(tables, id, ordinal).map_err(|error| unreadable_table_error(&error))?;
    let Some(states) = outcome.as_ref().and_then(|outcome| outcome.value.as_object()) else {
        return Ok(None);
    };
    Ok(states
        .values()
        .map(|entry| entry[HASH_KEY].as_str()?.get(..HASH_BYTES).map(str::to_owned))
        .collect())
}

/// Submits the `startup_states` job for the calling minion, unless it was already submitted for
/// this start of the agent. The number `agent` identifies that start.
///
/// While the freeze of a restore stands, responds with it instead, and the minion asks again later.
/// `Busy` would also hold up the minion's other calls.
///
/// Fails with `Busy` if the master cannot take the job now. Fails with `Invalid` if an earlier
/// startup job is still open or very recent, or if the submission is refused.
pub(super) async fn startup(
    shared: &SessionsState,
    caller: &Caller<'_>,
    agent: u64,
    startup: StartupStates,
) -> Result<(CallResponse, LogIndex), CallError> {
    let tables = shared.replica.tables();
    let spec = startup_job(caller, startup)?;
    let jobs =
        shared.startups.jobs.get().ok_or(CallError::Busy { retry_after_ms: RETRY_AFTER_MS })?;

    // Derive the request id for this start. There is none if the job was already submitted.
    let Some(request) = unused_request(tables, caller, agent)? else {
        return Ok((CallResponse::Done, shared.replica.revision()));
    };

    if let Some(freeze) = tables.cluster_freeze() {
        let answer = MinionFreezes { freezes: vec![freeze], now: shared.replica.now() };
        return Ok((CallResponse::Freezes(answer), shared.replica.revision()));
    }

    // When a whole fleet starts at once, leave half of the open-job limit for operators' jobs.
    if tables.open_jobs().len() > tables.settings().open_jobs_max as usize / 2 {
        return Err(CallError::Busy { retry_after_ms: RETRY_AFTER_MS });
    }

    // Allow only one startup job at a time per minion, and limit their rate. Startup jobs are
    // recognised by their user, `USER`. Jobs that cannot be read are skipped.
    let mut open_jobs = tables
        .open_jobs_for(caller.ordinal)
        .into_iter()
        .filter_map(|open| tables.decoded_job(&open.jid).ok()?);

    if open_jobs.any(|job| job.user == USER)
        || !shared.startups.admit(caller.ordinal, shared.io.clock.monotonic())
    {
        return Err(CallError::Invalid(
            "startup_states from an earlier start of this minion are still running or have just \
             run, so they are not run again; no action is needed"
                .into(),
        ));
    }

    match jobs.catch_up_and_submit(JobOrigin::Startup, spec, request).await {
        Ok((_, revision)) => Ok((CallResponse::Done, revision)),
        Err(failure) => Err(CallError::Invalid(failure.message)),
    }
}

/// Returns an unused request id for the calling minion's `startup_states` job, or `None` if the job
/// was already submitted. The number `agent` identifies this start of the minion's process.
///
/// Every master derives the same sequence of ids. The state machine repeats a refusal for a known
/// id, so each attempt after a refusal takes the next id.
fn unused_request(
    tables: &Tables,
    caller: &Caller<'_>,
    agent: u64,
) -> Result<Option<RequestId>, CallError> {
    let mut hash = blake3::hash(format!("{USER} {} {agent}", caller.minion).as_bytes());
    loop {
        let request = RequestId::from_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
        match tables.stored_reply(request).map_err(|error| unreadable_table_error(&error))? {
            None => return Ok(Some(request)),
            Some((_, Ok(_))) => return Ok(None),
            Some((_, Err(_))) => hash = blake3::hash(hash.as_bytes()),
        }
    }
}

impl StartupJobs {
    /// Returns the service that signs this master's jobs, or `None` while the master is starting.
    pub(super) fn jobs(&self) -> Option<&Arc<Jobs>> {
        self.jobs.get()
    }

    /// Records a startup request and returns `true`, unless the minion's previous request was too
    /// recent.
    fn admit(&self, ordinal: Ordinal, now: Duration) -> bool {
        let mut last_request = self.last_request.lock();
        let is_due =
            last_request.get(&ordinal).is_none_or(|last| now >= *last + STARTUP_INTERVAL_MIN);
        if is_due {
            last_request.insert(ordinal, now);
        }
        is_due
    }
}

/// Describes the state job for `startup`, targeted at the calling minion only.
fn startup_job(caller: &Caller<'_>, startup: StartupStates) -> Result<JobSpec, CallError> {
    if let StartupStates::Sls(names) | StartupStates::Top(names) = &startup
        && names.len() > NAMES_BYTES_MAX
    {
        return Err(CallError::Invalid(format!(
            "sls_list or top_file in the minion's configuration exceeds the limit of \
             {NAMES_BYTES_MAX} bytes; list the states in the top file instead"
        )));
    }

    let call = startup.into_call();
    let minions = [caller.ordinal.0].into_iter().collect();
    let spec = JobSpec::on_listed_minions(call, minions, std::slice::from_ref(caller.minion));
    Ok(spec.with_ttl_ms(STARTUP_TTL_MS))
}
