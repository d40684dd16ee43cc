//! Job submission.
//!
//! A master validates an operator's job, resolves its target once, assigns a jid, signs the job and
//! proposes it to the log. It does not sign a job that is too large for a fan-out frame or that has
//! an invalid function name.
//!
//! **Invariants.** Before a target is resolved, a majority confirms that the local tables are
//! current. A key accepted at one master is therefore matched at every other master from then on. A
//! target that matches no minion is an error, and nothing is sent. Two jobs of one master never
//! share a tick of 100 µs, so they never share a jid. A retry with the same request id returns the
//! first job, because the replicated state stores the first reply.

mod batch;
mod cloud;
mod kill;
mod peer;
mod plan;
mod reaction;
mod resolve;
mod rollout;
mod scheduled;

pub use reaction::{PreparedJob, StepOptions};

use crate::target::explain_unmatched;
use resolve::Caller;
use roaring::RoaringBitmap;
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::handle::{PROPOSE_TIMEOUT, ProposeError, ProposeRequest};
use saltern_consensus::pki::Credentials;
use saltern_consensus::replica::Replica;
use saltern_store::Tables;
use saltern_store::command::{Command, CommandError, JobCommand, RefusalKind, Reply};
use saltern_wire::access::{Actor, Denied, Role};
use saltern_wire::api::{ApiError, ApiErrorCode, SubmitJobRequest, SubmittedJob};
use saltern_wire::automation::returner;
use saltern_wire::batch::{BATCH_DURATION_MS_MAX, BatchPolicy};
use saltern_wire::binary::{BinaryError, BinaryId};
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::decoder::memory_of;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::job::Job;
use saltern_wire::limits::{ACTOR_NAME_BYTES_MAX, JOB_BYTES_MAX};
use saltern_wire::lock::Mutex;
use saltern_wire::pillar::PillarVersion;
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};
use saltern_wire::trace::TraceParent;
use saltern_wire::value::check_depth;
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

/// The maximum memory that the decoded arguments of a job may take, in bytes. A list of jobs decodes
/// dozens at once, and deeply nested lists take hundreds of times their length.
const JOB_MEMORY_BYTES_MAX: usize = 16 * JOB_BYTES_MAX;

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

/// The originator of a job, with the details of a submission that do not come from the request
/// body.
struct Submitter<'a> {
    actor: Option<Actor>,
    trace: Option<TraceParent>,
    user: &'a str,
    /// An explicit set of minions, by their numbers in the tables. If set, the target expression is
    /// not resolved.
    explicit_targets: Option<RoaringBitmap>,
}

/// A signed job that is ready to be proposed to the log.
struct JobProposal {
    job: Signed<Job>,
    batch_policy: Option<BatchPolicy>,
    actor: Option<Actor>,
}

/// The service that submits jobs. Each master must have only one, because it owns the generator of
/// jids.
pub struct Jobs {
    replica: Arc<dyn Replica>,
    cluster: ClusterId,
    identity: Arc<Identity>,
    jid_generator: Mutex<JidGenerator>,
    pillar: Option<saltern_pillar::Pillars>,
    /// The threads that match operators' targets. Minions' targets run on other threads, so they
    /// cannot delay a job.
    matching: FairWorkers,
    /// The limit on concurrently resolved pillar targets, shared fairly among callers.
    pillar_targets: FairSemaphore<String>,
}

impl Jobs {
    /// Creates the service for the master that owns `credentials`.
    pub fn new(replica: Arc<dyn Replica>, credentials: &Credentials) -> Self {
        Self::signing_with(replica, credentials.cluster, Arc::clone(&credentials.identity))
    }

    /// Creates the service for a master of `cluster` that signs jobs with `identity`.
    pub fn signing_with(
        replica: Arc<dyn Replica>,
        cluster: ClusterId,
        identity: Arc<Identity>,
    ) -> Self {
        let mint = Mutex::new(JidGenerator::new(replica.id(), LogicalTime::ZERO));
        let matching = FairWorkers::new(replica.blocking_runtime());
        let pillar_targets = FairSemaphore::new(PILLAR_TARGETS_MAX, PILLAR_TARGETS_WAITING_MAX);
        Self {
            replica,
            cluster,
            identity,
            jid_generator: mint,
            pillar: None,
            matching,
            pillar_targets,
        }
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

        self.submit_for(
            Submitter { actor: None, trace: None, user, explicit_targets: None },
            submit,
            request,
            PROPOSE_TIMEOUT,
        )
        .await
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
        let user = actor.name.clone();
        let submitter =
            Submitter { actor: Some(actor), trace, user: &user, explicit_targets: None };
        self.submit_for(submitter, submit, request, timeout).await
    }

    /// Validates a submission, resolves its target, and signs and commits the job. All ways of
    /// submitting a job end here. Returns the job and the index of its log entry.
    ///
    /// Targets are held as a bitmap of ordinals, the numbers that the cluster assigns to accepted
    /// minions. `request` makes a retry idempotent.
    async fn submit_for(
        &self,
        submitter: Submitter<'_>,
        submit: SubmitJobRequest,
        request: RequestId,
        timeout: Duration,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        check(&submit, submitter.user)?;
        let call = invocation(&submit)?;

        // A retried request returns the job that it opened the first time.
        if let Some(first) = self.find_earlier_submission(request)? {
            return Ok(first);
        }

        let actor = submitter.actor.clone();
        let caller = Caller::of(self.replica.tables(), actor.as_ref());
        let (mut job, batch_policy) = self.build(submitter, caller, submit, call, request).await?;

        // Sign and propose the job, and try a later jid if this one is taken or outdated.
        for attempt in 0..JID_ATTEMPTS {
            let signed = self.sign(&mut job, attempt)?;
            let proposal = JobProposal { job: signed, batch_policy, actor: actor.clone() };
            if let Some(opened) =
                self.open(proposal, request_id_for_attempt(request, attempt), timeout).await?
            {
                return Ok(opened);
            }
        }

        let message = format!(
            "cannot find a free job id after {JID_ATTEMPTS} attempts; submit the job again"
        );
        Err(ApiError::new(ApiErrorCode::Busy, message))
    }

    /// Resolves the target of a validated submission with the permissions of `caller`, and builds
    /// the job without its jid. `request` decides which minions a subset selects.
    async fn build(
        &self,
        Submitter { actor, trace, user, explicit_targets: chosen }: Submitter<'_>,
        caller: Caller,
        submit: SubmitJobRequest,
        mut call: Invocation,
        request: RequestId,
    ) -> Result<(Job, Option<BatchPolicy>), ApiError> {
        let tables = self.replica.tables();
        let kind_of = |name: &str| Some(tables.automation(&returner::id_of(name))?.definition.kind);
        returner::check_defined(&submit.returners, kind_of)
            .map_err(|message| ApiError::new(ApiErrorCode::Invalid, message))?;

        let grant = caller.grant.clone();

        // Determine the targeted minions. A job that applies a plan (an earlier, reviewed dry run)
        // also takes its arguments from the plan.
        let (mut targets, unmatched) = match chosen {
            Some(chosen) => (chosen, Vec::new()),
            None => self.resolve_for(caller, &submit.target).await?,
        };
        let matched = targets.clone();
        let planned = match plan::fill_in_from_plan(tables, &mut call, &mut targets) {
            // Let the state machine refuse and audit this job, so that a caller without permission
            // learns nothing about plans.
            Err(_) if plan::is_forbidden(tables, actor.as_ref(), &call, &targets) => None,
            completed => completed?,
        };
        if targets.is_empty() {
            // A caller who is allowed to run the job on the matched minions may learn why the plan
            // excludes them.
            return Err(match planned {
                Some(planned)
                    if !matched.is_empty()
                        && !plan::is_forbidden(tables, actor.as_ref(), &call, &matched) =>
                {
                    plan::not_in_plan(tables, &planned, &matched)
                }
                Some(_) | None => no_match(actor.as_ref()),
            });
        }

        // Apply the time to live, the batch options, and the option to run on only a subset of the
        // targets.
        let default_ttl_ms =
            if call.function == DEPLOY { DEPLOY_TTL_MS } else { tables.settings().job_ttl_ms };
        let ttl_ms = submit.ttl_ms.unwrap_or(default_ttl_ms);
        let batch_policy = submit
            .batch
            .filter(|batch| targets.len() >= u64::from(batch.minions_min))
            .map(|batch| batch::policy(batch, ttl_ms));
        let mut targets = submit
            .subset
            .map_or_else(|| targets.clone(), |number| batch::subset(&targets, number, request));

        // Every minion receives the whole bitmap. Run-length encoding shrinks consecutive ordinals
        // from 8 KB to a few bytes.
        targets.optimize();

        let names = targets.iter().map(|number| tables.name_of(saltern_wire::Ordinal(number)));
        let may_run_anything = grant.allows_any_command(names);

        // Build the job. Its jid and opening time are filled in later. A job that applies a plan
        // inherits `by_admin` and the Git revisions of files and pillar from the plan. Any other
        // job that needs revisions gets the current ones.
        let is_admin = actor.as_ref().is_some_and(|actor| actor.role == Role::Admin);
        let by_admin = planned.as_ref().map_or(is_admin, |plan| plan.by_admin);
        let selected = plan::selected_revisions(tables, &call)?;
        let revisions = planned.map(|plan| plan.revisions).or(selected);
        let mut revisions =
            revisions.or_else(|| Revisions::are_needed_by(&call).then(|| tables.revisions()));
        if let Some(revisions) = &mut revisions {
            match name_binary(tables, &call, &targets, revisions) {
                // As with plans, the state machine refuses and audits a caller without permission.
                Err(_) if plan::is_forbidden(tables, actor.as_ref(), &call, &targets) => {}
                named => named?,
            }
        }

        // A minion may start a batch job hours later, when the pillar has changed.
        let pillar_version = self.pillar.as_ref().and_then(saltern_pillar::Pillars::version);
        let pillar_version = pillar_version
            .map(|version| if batch_policy.is_some() { PillarVersion::UNKNOWN } else { version });
        let job = Job {
            cluster: self.cluster,
            generation: self.generation()?,
            jid: JobId::mint(LogicalTime::ZERO, 0),
            master: self.replica.id(),
            nested: call.nested(),
            excerpt: Excerpt::default(),
            revisions,
            pillar_version,
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            target: tables.nodegroups().recorded(submit.target),
            targets,
            unmatched,
            user: user.to_owned(),
            by_admin,
            may_run_anything,
            opened: LogicalTime::ZERO,
            // A batch job may last as long as its minions take turns. The timeout for each minion
            // is in the batch policy.
            ttl_ms: if batch_policy.is_some() { BATCH_DURATION_MS_MAX } else { ttl_ms },
            batched: batch_policy.is_some(),
            cause: None,
            trace,
            follow: submit.follow,
            returners: submit.returners,
            peer: None,
            scheduled: None,
        };

        Ok((job, batch_policy))
    }

    /// Returns the cluster's generation, for a job that this master signs.
    ///
    /// Fails with `NoQuorum` unless this master is a current member of the cluster.
    fn generation(&self) -> Result<u64, ApiError> {
        let Some(master_list) = self.replica.tables().decoded_master_list() else {
            return Err(ApiError::new(
                ApiErrorCode::NoQuorum,
                "this master has not caught up with the cluster yet; try again, or use another \
                 master",
            ));
        };

        if master_list.master(self.replica.id()).is_none() {
            let message = "this master was removed from the cluster, so nothing was written; use \
                           another master";
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }

        Ok(master_list.generation)
    }

    /// Gives `job` a new jid and its excerpt of the catalog, and signs it. Fails with `Invalid` if
    /// the job is too large.
    fn sign(&self, job: &mut Job, attempt: u8) -> Result<Signed<Job>, ApiError> {
        let metadata = job.scheduled.iter().flat_map(|run| run.metadata.values());
        let values = job.arguments.iter().chain(job.keywords.values()).chain(metadata);
        if values.map(memory_of).sum::<usize>() > JOB_MEMORY_BYTES_MAX {
            let message = "the job's arguments have too many values; pass fewer lists and mappings";
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }

        (job.jid, job.opened) = self.generate_jid(attempt);
        let signed = job.sign(&self.identity);
        if signed.len() > JOB_BYTES_MAX {
            let message = format!(
                "the job has {} bytes, which exceeds the limit of {JOB_BYTES_MAX}; pass \
                     smaller arguments",
                signed.len()
            );
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }

        Ok(signed)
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
        JobProposal { job, batch_policy, actor }: JobProposal,
        request: RequestId,
        timeout: Duration,
    ) -> Result<Option<(SubmittedJob, LogIndex)>, ApiError> {
        let command = Command::Job(match batch_policy {
            None => JobCommand::Open { job },
            Some(batch_policy) => JobCommand::OpenBatch { job, policy: batch_policy },
        });

        let proposal =
            ProposeRequest::control(command).with_id(request).on_behalf_of(actor).within(timeout);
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

/// Adds the revision of the minion binary to `revisions` if `call` is an upgrade.
///
/// Fails with `Invalid` if the call names no SHA-256 or if `targets` include a stock minion, and
/// with `NotFound` if no binary has that SHA-256.
fn name_binary(
    tables: &Tables,
    call: &Invocation,
    targets: &RoaringBitmap,
    revisions: &mut Revisions,
) -> Result<(), ApiError> {
    let needed = BinaryId::needed_by(call)
        .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let Some(id) = needed else { return Ok(()) };

    // An upgrade ends at its first failure, so a stock minion would stop it halfway.
    let stock = tables.stock_minions_among(targets);
    if !stock.is_empty() {
        let message = format!(
            "stock minions cannot be upgraded to a minion binary: {}; target only native minions \
             with -G 'saltern_version:*', or replace Salt with `saltern minion adopt`",
            saltern_wire::freeze::name_some(&stock)
        );
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    let Some(binary) = tables.binary(&id) else {
        return Err(ApiError::new(ApiErrorCode::NotFound, BinaryError::NotFound(id).to_string()));
    };
    revisions.binaries.insert(id.environment().clone(), binary.commit);
    Ok(())
}

/// Builds the API response for the opened job `jid`, with an explanation for each listed id that
/// matched no minion.
pub fn submitted(tables: &Tables, jid: JobId, targeted: Vec<MinionId>) -> SubmittedJob {
    let job = tables.decoded_job(&jid).ok().flatten();
    SubmittedJob {
        jid,
        targeted,
        notices: job.as_ref().map(|job| tables.job_notices(job, None)).unwrap_or_default(),
        unmatched: explain_unmatched(tables, &job.map(|job| job.unmatched).unwrap_or_default()),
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

/// Validates the parts of a submission that do not depend on the replicated state.
///
/// Fails with `Invalid` if the function name, the user name, the arguments, the batch options or
/// the time to live are malformed or out of range.
pub fn check(submit: &SubmitJobRequest, user: &str) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ApiErrorCode::Invalid, message));
    let function = &submit.function;
    saltern_wire::function::check_name(function).or_else(refuse)?;

    if submit.follow && saltern_wire::live::sources_of(function).is_empty() {
        return refuse(format!(
            "{function} has no live output; remove --follow, which works for state runs and for \
             functions such as cmd.run that return a command's output"
        ));
    }

    if user.is_empty() || user.len() > ACTOR_NAME_BYTES_MAX {
        return refuse(format!(
            "invalid user name for the job: its length is {}, but must be 1 to \
             {ACTOR_NAME_BYTES_MAX} bytes",
            user.len()
        ));
    }

    if let Err(error) = check_depth(submit.arguments.iter().chain(submit.keywords.values())) {
        return refuse(format!("invalid job arguments: {error}"));
    }

    // `raw_arguments` (the "words" in the message) are unparsed command-line arguments. They cannot
    // be combined with parsed ones.
    if !submit.raw_arguments.is_empty() && submit.arguments.len() + submit.keywords.len() > 0 {
        return refuse(
            "the job has both unparsed command-line arguments and parsed arguments or keywords; \
             send only one of the two forms"
                .into(),
        );
    }

    batch::check(submit)?;
    match submit.ttl_ms {
        Some(0) => refuse(
            "invalid time to live of 0 ms: the job would expire immediately; specify at least 1 ms"
                .into(),
        ),
        Some(ttl_ms) if ttl_ms > TTL_MS_MAX => refuse(format!(
            "the job's time to live of {ttl_ms} ms exceeds the limit of 7 days ({TTL_MS_MAX} ms); \
             specify a shorter --ttl or --queue"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Builds the function call for a submission. This is the only place where a job's raw command-line
/// arguments are split into positional and keyword arguments.
///
/// Fails with `Invalid` if a keyword is given twice, or if a list or mapping is too complex.
pub fn invocation(submit: &SubmitJobRequest) -> Result<Invocation, ApiError> {
    let SubmitJobRequest { function, arguments, keywords, raw_arguments: words, .. } = submit;
    if words.is_empty() {
        return Ok(Invocation {
            function: function.clone(),
            arguments: arguments.clone(),
            keywords: keywords.clone(),
        });
    }

    Invocation::from_words(function, words)
        .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))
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

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::target::Target;
    use saltern_wire::{Map, Value};

    #[test]
    fn jids_strictly_increase_even_if_the_clock_goes_back() {
        let time = |micros: u64| LogicalTime::from_unix_micros(1_795_392_390_000_000 + micros);
        let mut generator = JidGenerator::new(MasterId(107), LogicalTime::ZERO);
        let mut last = generator.next_jid(time(0)).0;
        assert_eq!(last.to_string(), "20261123000630000007", "the slot is the id modulo 100");

        for micros in [0, 50, 99, 100, 5_000, 10, 5_100] {
            let (jid, opened) = generator.next_jid(time(micros));
            assert!(jid > last, "{jid} after {last}");
            assert_eq!(JobId::mint(opened, 7), jid, "the job opened when its name says");
            last = jid;
        }

        generator.skip(JID_SKIP_TICKS);
        assert!(generator.next_jid(time(0)).1 > time(1_000_000), "a second later");
    }

    #[test]
    fn each_attempt_has_its_own_deterministic_request_id() {
        let request = RequestId::from_bytes([9; 16]);
        assert_eq!(request_id_for_attempt(request, 0), request);
        assert_eq!(request_id_for_attempt(request, 1), request_id_for_attempt(request, 1));
        assert_ne!(request_id_for_attempt(request, 1), request_id_for_attempt(request, 2));
        assert_ne!(request_id_for_attempt(request, 1), request);
    }

    /// Checks that `check` rejects malformed function names, a time to live that is out of range,
    /// an empty user name, and a mix of raw and parsed arguments.
    #[test]
    fn invalid_submissions_are_refused_with_the_reason() {
        let submit = |function: &str, ttl_ms| SubmitJobRequest {
            target: Target::glob("*"),
            function: function.into(),
            arguments: vec![Value::Null],
            keywords: Map::new(),
            ttl_ms,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        for good in ["test.ping", "a.b.c", "_x.y_1"] {
            assert_eq!(check(&submit(good, Some(1)), "root"), Ok(()), "{good}");
        }

        for bad in
            ["", "ping", "test.", ".ping", "test ping", "test.pi ng", "test..ping", "tést.ping"]
        {
            let failure = check(&submit(bad, None), "root").expect_err(bad);
            assert!(
                failure.code == ApiErrorCode::Invalid && failure.message.contains(bad),
                "{failure:?}"
            );
        }

        for ttl_ms in [0, TTL_MS_MAX + 1] {
            let failure = check(&submit("test.ping", Some(ttl_ms)), "root")
                .expect_err("the time to live is out of range");
            assert!(failure.message.contains(&ttl_ms.to_string()), "{failure:?}");
        }

        let followed = |function: &str| SubmitJobRequest { follow: true, ..submit(function, None) };
        assert_eq!(check(&followed("cmd.run"), "root"), Ok(()));
        let failure = check(&followed("pkg.install"), "root").expect_err("it shows nothing");
        assert!(failure.message.contains("pkg.install has no live output"), "{failure:?}");

        assert!(check(&submit("test.ping", None), "").is_err());
        let both = check(
            &SubmitJobRequest { raw_arguments: vec!["a".into()], ..submit("test.arg", None) },
            "root",
        );
        let failure = both.expect_err("raw and parsed arguments exclude each other");
        assert!(
            failure.message.contains("both unparsed command-line arguments and parsed arguments")
        );
    }
}
