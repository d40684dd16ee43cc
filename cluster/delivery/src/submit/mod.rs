//! Job submission.
//!
//! A master validates an operator's job, resolves its target once, assigns a jid, signs the job and
//! proposes it to the log. It does not sign a job that is too large for a fan-out frame or that has
//! an invalid function name.
//!
//! Every job is made of a [`JobOrigin`], which decides what the job is trusted with, and a
//! [`JobSpec`], which says what runs where. `builder.rs` turns the two into a signed job.
//!
//! **Invariants.** Before a target is resolved, a majority confirms that the local tables are
//! current. A key accepted at one master is therefore matched at every other master from then on. A
//! target that matches no minion is an error, and nothing is sent. Two jobs of one master never
//! share a tick of 100 µs, so they never share a jid. A retry with the same request id returns the
//! first job, because the replicated state stores the first reply.

mod batch;
mod builder;
mod edits;
mod kill;
mod origin;
mod patch;
mod plan;
mod resolve;
mod spec;
mod staged;
#[cfg(test)]
mod tests;
mod undo;

pub use builder::PreparedJob;
pub use origin::JobOrigin;
pub use resolve::{PillarQuery, Resolved};
pub(crate) use spec::check_call;
pub use spec::{JobSpec, check, invocation};

use crate::target::unmatched_of_job;
use saltern_api_types::{ApiError, ApiErrorCode, SubmitJobRequest, SubmittedJob};
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::handle::{PROPOSE_TIMEOUT, ProposeError, ProposeRequest};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::secrets::ClusterKeys;
use saltern_consensus::replica::Replica;
use saltern_model::access::{Actor, Denied, Role};
use saltern_store::Tables;
use saltern_store::command::{Command, CommandError, RefusalKind, Reply};
use saltern_system::lock::Mutex;
use saltern_wire::crypto::Identity;
use saltern_wire::sensitive::{FixedKey, SealingKeys};
use saltern_wire::trace::TraceParent;
use saltern_wire::{ClusterId, JobId, LogIndex, LogicalTime, MasterId, MinionId, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// The maximum time to live of a job in milliseconds, and so the most that `--queue` may request.
/// The record of a job is retained at least this long.
pub const TTL_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// The resolution of the time in a jid, in microseconds. The last two digits of a jid identify the
/// master instead.
const TICK_MICROS: u64 = 100;

/// The number of jids that are tried for one submission. The first one can be taken only if this
/// master's clock went back across a restart. Each further attempt skips further ahead.
const JID_ATTEMPTS: u8 = 3;

/// The distance by which a new attempt skips ahead of a jid that was taken, in ticks of 100 µs. It
/// is one second.
const JID_SKIP_TICKS: u64 = 10_000;

/// The time allowed for a majority to confirm that the local tables are current. It is ample for
/// one election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The minimum wait for a majority's confirmation, even without recent contact. A master that has
/// just resumed receives a message from its leader within this time.
const CONFIRM_TIMEOUT_MIN: Duration = Duration::from_millis(150);

/// The maximum number of pillar targets that are resolved concurrently.
const PILLAR_TARGETS_MAX: usize = 4;
/// The maximum number of pillar targets of one caller that may wait to be resolved.
const PILLAR_TARGETS_WAITING_MAX: usize = 256;

/// Salt's error message for a target that matches no minion.
pub const NO_MATCH: &str =
    "No minions matched the target. No command was sent, no jid was assigned.";

/// A generator of unique, increasing jids for one master.
#[derive(Debug)]
pub struct JidGenerator {
    /// The last two digits of this master's jids, which distinguish them from other masters' jids.
    slot: u64,
    last_tick: u64,
}

impl JidGenerator {
    /// Creates the generator for the master `id`. All its jids have a time later than `after`.
    pub fn new(id: MasterId, after: LogicalTime) -> Self {
        Self {
            slot: id.0 % saltern_wire::id::JOB_SLOTS,
            last_tick: after.unix_micros() / TICK_MICROS,
        }
    }

    /// Returns the next jid and the time that it encodes. That time is the tick of `now`, or the
    /// first unused tick if that is later.
    pub fn next_jid(&mut self, now: LogicalTime) -> (JobId, LogicalTime) {
        let tick = (now.unix_micros() / TICK_MICROS).max(self.last_tick + 1);
        self.last_tick = tick;
        let time = LogicalTime::from_unix_micros(tick * TICK_MICROS);
        (JobId::mint(time, self.slot), time)
    }

    /// Skips ahead by `ticks` of 100 µs, to get past jids that were issued without this generator's
    /// knowledge.
    fn skip(&mut self, ticks: u64) {
        self.last_tick += ticks;
    }
}

/// The service that submits jobs. Each master must have only one, because it owns the generator of
/// jids.
pub struct Jobs {
    replica: Arc<dyn Replica>,
    cluster: ClusterId,
    identity: Arc<Identity>,
    keys: Box<dyn SealingKeys>,
    jid_generator: Mutex<JidGenerator>,
    pillar: Option<saltern_render::Pillars>,
    /// The handle through which jobs wait for edits in watched directories.
    files: Option<saltern_fileserver::Files>,
    /// The threads that match operators' targets. Minions' targets run on other threads, so they
    /// cannot delay a job.
    matching: FairWorkers,
    /// The limit on concurrently resolved pillar targets, shared fairly among callers.
    pillar_targets: FairSemaphore<String>,
}

impl Jobs {
    /// Creates the service for the master that owns `credentials`.
    pub fn new(replica: Arc<dyn Replica>, credentials: &Credentials) -> Self {
        let keys = Box::new(ClusterKeys::new(replica.tables(), &credentials.ring));
        let identity = Arc::clone(&credentials.identity);
        Self { keys, ..Self::signing_with(replica, credentials.cluster, identity) }
    }

    /// Creates the service for a master of `cluster` that signs jobs with `identity`. It has no
    /// cluster encryption key, so only this master can open the values that it seals.
    pub fn signing_with(
        replica: Arc<dyn Replica>,
        cluster: ClusterId,
        identity: Arc<Identity>,
    ) -> Self {
        let mint = Mutex::new(JidGenerator::new(replica.id(), LogicalTime::ZERO));
        let key = blake3::derive_key("saltern 2026 key of one master", identity.seed().as_slice());
        let matching = FairWorkers::new(replica.blocking_runtime());
        let pillar_targets = FairSemaphore::new(PILLAR_TARGETS_MAX, PILLAR_TARGETS_WAITING_MAX);
        Self {
            replica,
            cluster,
            identity,
            keys: Box::new(FixedKey(key.into())),
            jid_generator: mint,
            pillar: None,
            files: None,
            matching,
            pillar_targets,
        }
    }

    /// Returns the keys with which this master seals and opens sensitive values.
    pub fn keys(&self) -> &dyn SealingKeys {
        &*self.keys
    }

    /// Submits a job on behalf of the master itself, recorded under the name `user`. No permissions
    /// are checked. Returns the job and the log index at which it was opened. A retry with the same
    /// `request` id returns the first job.
    ///
    /// Fails with `Invalid` for a malformed or oversized job, and with `NoMatch` if no minion
    /// matches. Nothing was written after `NoQuorum` or `Busy`. After `Unknown` the job may be
    /// open.
    pub async fn submit(
        &self,
        submit: SubmitJobRequest,
        user: &str,
        request: RequestId,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        let spec = JobSpec::from_request(submit, request)?;
        self.catch_up_and_submit(JobOrigin::Master { user }, spec, request).await
    }

    /// Submits the job that `origin` asks for, once a majority has confirmed that the local tables
    /// are current. Returns and fails like [`Self::submit`].
    pub(crate) async fn catch_up_and_submit(
        &self,
        origin: JobOrigin<'_>,
        spec: JobSpec,
        request: RequestId,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        // Catch up with the majority, so that the target includes every key that any master
        // accepted before this call.
        let quorum = self.replica.quorum();
        let without_contact = Duration::from_millis(quorum.stale_ms.unwrap_or(0));

        // Without contact, an election may be in progress. The longer contact has been lost, the
        // less it is worth waiting.
        let confirm_timeout = if quorum.contact {
            CONFIRM_TIMEOUT
        } else {
            CONFIRM_TIMEOUT.saturating_sub(without_contact).max(CONFIRM_TIMEOUT_MIN)
        };
        self.replica.confirm(confirm_timeout).await.map_err(propose_error_to_api)?;

        self.submit_for(origin, spec, request, PROPOSE_TIMEOUT).await
    }

    /// Submits a job on behalf of `actor`, as a part of `trace`. Returns the job and the log index
    /// at which it was opened.
    ///
    /// The caller has caught up with the majority, as the API does for every write. `timeout` is
    /// the time that the client waits. A retry with the same `request` id returns the first job.
    ///
    /// Fails with `Invalid` for a malformed or oversized job, `NoMatch` if no minion matches, and
    /// `Forbidden` if `actor` lacks permission. Nothing was written after `NoQuorum` or `Busy`.
    /// After `Unknown` the job may be open, so the caller should retry with the same `request` id.
    pub async fn submit_as(
        &self,
        actor: Actor,
        trace: Option<TraceParent>,
        submit: SubmitJobRequest,
        request: RequestId,
        timeout: Duration,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        let origin = JobOrigin::Operator { actor: &actor, trace: trace.as_ref() };
        self.submit_for(origin, JobSpec::from_request(submit, request)?, request, timeout).await
    }

    /// Opens the job `spec` for the calling `minion`. Returns the index of the log entry, or `None`
    /// if the jid was taken. The state machine checks the call against `peer`.
    ///
    /// Fails with `Forbidden` if the call is not allowed, and with `Busy` at a limit. After
    /// `Unknown` the job may be open, so retry with the same `request` id.
    pub(crate) async fn open_for_peer(
        &self,
        minion: &MinionId,
        spec: JobSpec,
        request: RequestId,
        timeout: Duration,
    ) -> Result<Option<LogIndex>, ApiError> {
        let prepared = self.prepare(JobOrigin::Peer(minion), spec).await?;
        Ok(self.open(prepared, None, request, timeout).await?.map(|(_, revision)| revision))
    }

    /// Builds, signs and commits the job that `origin` asks for. Returns the job and the index of
    /// its log entry. `request` makes a retry idempotent.
    async fn submit_for(
        &self,
        origin: JobOrigin<'_>,
        spec: JobSpec,
        request: RequestId,
        timeout: Duration,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        // A retried request returns the job that it opened the first time.
        if let Some(first) = self.find_earlier_submission(request)? {
            return Ok(first);
        }

        let unsigned = self.build(origin, spec).await?;

        // Sign and propose the job, and try a later jid if this one is taken or outdated.
        for attempt in 0..JID_ATTEMPTS {
            let prepared = self.sign_attempt(&unsigned, attempt)?;
            let request = request_id_for_attempt(request, attempt);
            if let Some(opened) = self.open(prepared, origin.actor(), request, timeout).await? {
                return Ok(opened);
            }
        }

        let message = format!(
            "cannot find a free job id after {JID_ATTEMPTS} attempts; submit the job again"
        );
        Err(ApiError::new(ApiErrorCode::Busy, message))
    }

    /// Returns a jid that no job or runner call of this master has had.
    pub fn new_jid(&self) -> JobId {
        self.generate_jid(0).0
    }

    /// Returns the job that `request` has already opened, with its log index, or `None` if the
    /// local tables have no such job. A retry thus finds its job even if the target now matches
    /// other minions.
    fn find_earlier_submission(
        &self,
        request: RequestId,
    ) -> Result<Option<(SubmittedJob, LogIndex)>, ApiError> {
        let stored_reply = self.replica.tables().stored_reply(request);
        let stored_reply = stored_reply
            .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
        Ok(stored_reply.and_then(|(revision, applied)| match applied {
            Ok(Reply::Opened { jid, minions }) => {
                Some((submitted(self.replica.tables(), jid, minions), revision))
            }
            Ok(
                Reply::Done
                | Reply::Keys(_)
                | Reply::Recorded(_)
                | Reply::Sent { .. }
                | Reply::Joined { .. }
                | Reply::Runner(_)
                | Reply::Claimed(_)
                | Reply::Revoked(_)
                | Reply::Freezes(_)
                | Reply::OpenWork(_)
                | Reply::Token { .. },
            )
            | Err(_) => None,
        }))
    }

    /// Generates the jid and opening time for the given attempt. Later attempts skip ahead in time.
    fn generate_jid(&self, attempt: u8) -> (JobId, LogicalTime) {
        let now = self.replica.now().max(self.replica.tables().time());
        let mut generator = self.jid_generator.lock();
        generator.skip(u64::from(attempt) * JID_SKIP_TICKS);
        generator.next_jid(now)
    }

    /// Proposes a signed job to the log, and converts the outcome to an API result. Returns `None`
    /// if the jid is already taken, or is from before the confirmation of a jump of the clocks.
    async fn open(
        &self,
        prepared: PreparedJob,
        actor: Option<&Actor>,
        request: RequestId,
        timeout: Duration,
    ) -> Result<Option<(SubmittedJob, LogIndex)>, ApiError> {
        let command = Command::Job(prepared.into_command());
        let proposal = ProposeRequest::control(command).with_id(request).within(timeout);
        let proposal = proposal.on_behalf_of(actor.cloned());
        let committed = self.replica.propose(proposal).await;
        let committed = committed.map_err(propose_error_to_api)?;

        let api_error = match committed.applied {
            Ok(Reply::Opened { jid, minions }) => {
                return Ok(Some((
                    submitted(self.replica.tables(), jid, minions),
                    committed.revision,
                )));
            }
            Err(CommandError::NoTargets) => {
                return Err(ApiError::new(ApiErrorCode::NoMatch, NO_MATCH));
            }

            // The caller signs the job again, with a new jid and a new opening time.
            Err(refused) if refused.kind() == RefusalKind::Conflict => return Ok(None),
            Err(refused) => refused.into(),
            // The stored reply for this request id belongs to a different kind of command.
            Ok(
                Reply::Done
                | Reply::Keys(_)
                | Reply::Recorded(_)
                | Reply::Sent { .. }
                | Reply::Joined { .. }
                | Reply::Runner(_)
                | Reply::Claimed(_)
                | Reply::Revoked(_)
                | Reply::Freezes(_)
                | Reply::OpenWork(_)
                | Reply::Token { .. },
            ) => {
                let message = format!(
                    "request id {request} was already used for a different write; use a new \
                     request id"
                );
                ApiError::new(ApiErrorCode::Conflict, message)
            }
        };

        Err(api_error)
    }
}

/// Builds the API response for the opened job `jid`, with an explanation for each listed id that
/// matched no minion.
pub fn submitted(tables: &Tables, jid: JobId, targeted: Vec<MinionId>) -> SubmittedJob {
    let job = tables.decoded_job(&jid).ok().flatten();
    SubmittedJob {
        jid,
        targeted,
        notices: job.as_ref().map(|job| tables.job_notices(job, None)).unwrap_or_default(),
        unmatched: job.map(|job| unmatched_of_job(tables, &job)).unwrap_or_default(),
    }
}

/// Returns the error for a target that matches no minion.
///
/// A caller that is not an admin gets `Forbidden`, just as for minions outside its scope, so it
/// cannot probe which minions exist.
pub fn no_match(actor: Option<&Actor>) -> ApiError {
    match actor {
        Some(actor) if actor.role != Role::Admin => {
            let denied = Denied::NoTargets { who: actor.name.clone() };
            ApiError::new(ApiErrorCode::Forbidden, denied.to_string())
        }
        Some(_) | None => ApiError::new(ApiErrorCode::NoMatch, NO_MATCH),
    }
}

/// Derives the request id for one attempt to open a job. Attempt 0 uses `request` itself.
///
/// The state machine stores a refusal under its request id, so each further attempt needs a new id.
/// The ids are deterministic, so a retried request makes the same attempts and finds their replies.
fn request_id_for_attempt(request: RequestId, attempt: u8) -> RequestId {
    if attempt == 0 {
        return request;
    }
    let mut bytes = *request.as_bytes();
    let hash = blake3::hash(&[request.as_bytes().as_slice(), &[attempt]].concat());
    bytes.copy_from_slice(&hash.as_bytes()[..16]);
    request.with_bytes(bytes)
}

/// Converts the error of a failed proposal into an API error whose message states whether anything
/// was written.
pub fn propose_error_to_api(error: ProposeError) -> ApiError {
    let (code, message) = match error {
        over @ ProposeError::OverQuota(_) => return over.into(),
        ProposeError::NoDiskSpace(shortage) => {
            return ApiError::new(ApiErrorCode::Busy, format!("{shortage}; nothing was written"));
        }
        ProposeError::Unreadable(_) => return error.into(),
        ProposeError::NoQuorum => (
            ApiErrorCode::NoQuorum,
            "no quorum: a majority of the masters is unreachable, so nothing was written; check \
             `saltern cluster status` and try again",
        ),
        ProposeError::Unknown | ProposeError::Stopped => (
            ApiErrorCode::Unknown,
            "the outcome is unknown: the write may or may not have been committed; repeat the \
             request with the same request id, which never writes twice",
        ),
        ProposeError::Busy => (
            ApiErrorCode::Busy,
            "this master has too many writes queued, so nothing was written; try again",
        ),
    };
    ApiError::new(code, message)
}
