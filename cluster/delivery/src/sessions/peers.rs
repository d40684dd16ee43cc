//! Handles the requests with which a minion calls other minions and runners (`publish.*`).
//!
//! **Invariants.** A call opens at most one job, whichever masters get its request and however
//! often. A minion reads only the returns of jobs that it has opened itself. A call that this
//! master can see to be forbidden writes only an audit entry. Those have a rate limit, so a hostile
//! minion cannot fill the log.

use super::calls::Caller;
use super::mine::{match_pillar, within_budget};
use super::{RETRY_AFTER_MS, Sessions, SessionsState};
use crate::inbox::{to_call_error, unreadable_table_error};
use crate::submit::{JobSpec, Jobs, check_call};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::admission::rejections::Reason;
use saltern_consensus::handle::ProposeRequest;
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::audit::truncate_audit_text;
use saltern_model::automation::peers::{PeerDenied, is_runner_for_peers};
use saltern_render::ReadingRunners;
use saltern_store::Tables;
use saltern_store::command::{AuditCommand, Command, Reply};
use saltern_store::view::SelectError;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::{Bucket, Buckets};
use saltern_wire::function::Invocation;
use saltern_wire::job::OutcomeKind;
use saltern_wire::peer::{
    PeerCallId, PeerRequest, PeerResponse, PeerReturn, RESPONSE_BYTES_MAX, TIMEOUT_MS_MAX,
    user_name,
};
use saltern_wire::runner::catalog::Work;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::session::CallError;
use saltern_wire::target::{Budget, Target, TargetError};
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, Ordinal, RequestId, Value};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The sustained number of calls per second that one minion may make at one master.
const CALLS_PER_SECOND: u32 = 1;

/// The number of calls that one minion may make in a burst. A state run that checks a few
/// certificates makes one or two calls for each.
const CALLS_BURST: u32 = 30;

/// The maximum number of minions whose rate is tracked at a time.
const CALLERS_MAX: usize = 20_000;

/// The shortest time that a callee has to accept its job, in milliseconds. It is Salt's default
/// timeout, and lets a caller start a job without waiting for it.
const TTL_MS_MIN: u64 = 5_000;

/// The number of times that the state machine may refuse the job of one call. Each attempt has a
/// request id of its own.
const ATTEMPTS_MAX: u8 = 32;

/// The size in bytes that each return counts for in a page, in addition to its value and its id.
const RETURN_OVERHEAD_BYTES: usize = 64;

/// The longest wait for a majority to confirm that this master is up to date. It is well below a
/// request's deadline, because a minion leaves a master that does not respond.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of refused calls of one minion that a master writes to the audit log in a burst.
pub(super) const AUDITED_BURST: u32 = 10;

/// The interval between further audit entries for one minion. It limits that minion to 1,440
/// entries a day through each master.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of minions whose refused calls are audited at a time. It bounds what a whole
/// fleet with a missing permission can write.
const AUDITED_CALLERS_MAX: usize = 100;

/// The longest wait for an audit entry to be committed. It is short because the caller waits too.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The services and the rate limits for peer calls.
pub(super) struct PeerCalls {
    services: OnceLock<(Arc<Jobs>, Arc<dyn ReadingRunners>)>,
    rates: Mutex<Buckets<Ordinal>>,
    /// The limits on the audit entries for refused calls.
    audit_rates: Mutex<Buckets<Ordinal>>,
}

/// The progress of one call, according to the replies that the state machine has stored.
enum Attempt {
    /// The call has opened this job.
    Opened(JobId),
    /// The call has no job. Its next attempt must use this request id.
    Next(RequestId),
}

impl Default for PeerCalls {
    fn default() -> Self {
        let rates = Buckets::new(CALLS_PER_SECOND, CALLS_BURST, CALLERS_MAX);
        let audit_rate = Bucket::every(AUDIT_INTERVAL, AUDITED_BURST, Duration::ZERO);
        let audit_rates = Buckets::from_template(audit_rate, AUDITED_CALLERS_MAX);
        Self {
            services: OnceLock::new(),
            rates: Mutex::new(rates),
            audit_rates: Mutex::new(audit_rates),
        }
    }
}

impl PeerCalls {
    /// Returns the service that resolves targets by pillar, once the master has started it.
    pub(super) fn jobs(&self) -> Option<&Jobs> {
        self.services.get().map(|(jobs, _)| &**jobs)
    }
}

impl Sessions {
    /// Enables `publish.*` by providing the services that open jobs and call runners. Until then,
    /// such requests are refused as busy.
    pub fn enable_peer_calls(&self, jobs: Arc<Jobs>, runners: Arc<dyn ReadingRunners>) {
        self.shared.peers.services.get_or_init(|| (jobs, runners));
    }

    /// Returns the job that the minion `caller` has just opened with the call `id`.
    ///
    /// Fails with `Unknown` if this master has not applied that job yet.
    pub fn job_of_peer_call(&self, caller: Ordinal, id: PeerCallId) -> Result<JobId, CallError> {
        match attempt(self.shared.replica.tables(), caller, id)? {
            Attempt::Opened(jid) => Ok(jid),
            Attempt::Next(_) => Err(CallError::Unknown),
        }
    }
}

/// Serves one request of a peer call.
///
/// Fails with `Invalid` if the call is malformed or not allowed, and with another `CallError` if
/// the cluster cannot serve it now.
pub(super) async fn serve(
    shared: &SessionsState,
    caller: &Caller<'_>,
    request: PeerRequest,
) -> Result<PeerResponse, CallError> {
    match request {
        PeerRequest::Publish { id, target, call, timeout_ms } => {
            publish(shared, caller, id, target, call, timeout_ms).await
        }
        PeerRequest::IsFinished(id) => {
            let jid = own_job(shared, caller, id).await?;
            Ok(PeerResponse::Finished(shared.replica.tables().count_closed([&jid].into_iter()) > 0))
        }
        PeerRequest::Returns { id, after } => {
            let jid = own_job(shared, caller, id).await?;
            let tables = Arc::clone(shared.replica.tables());
            within_budget(shared, caller, move |budget| read_page(&tables, jid, after, budget))
                .await?
        }
        PeerRequest::Runner(call) => call_runner(shared, caller, Client::Runner, call).await,
        PeerRequest::Wheel(call) => call_runner(shared, caller, Client::Wheel, call).await,
    }
}

/// Opens the job of the call `id`, unless it has one already. The caller waits for `timeout_ms`.
async fn publish(
    shared: &SessionsState,
    caller: &Caller<'_>,
    id: PeerCallId,
    target: Target,
    call: Invocation,
    timeout_ms: u64,
) -> Result<PeerResponse, CallError> {
    check_call(&call.function, &call.arguments, &call.keywords)
        .map_err(|error| CallError::Invalid(error.message))?;
    let (jobs, _) = services(shared)?;
    let tables = shared.replica.tables();

    // A repeated request costs nothing. This master may only learn of its job by catching up.
    if matches!(attempt(tables, caller.ordinal, id)?, Attempt::Opened(_)) {
        return Ok(PeerResponse::Opened);
    }
    if let Some(busy) = admit(shared, caller).await? {
        return Ok(busy);
    }
    let Attempt::Next(request) = attempt(tables, caller.ordinal, id)? else {
        return Ok(PeerResponse::Opened);
    };

    // Check the permissions, and resolve the target.
    let attempted = format!("{:.128} on {:.80}", call.function, target.expression);
    let targets = match resolve(shared, caller, &target, &call).await? {
        Ok(targets) if targets.is_empty() => return Ok(PeerResponse::NoMatch),
        Ok(targets) => targets,
        Err(denied) => return deny(shared, caller, &attempted, &denied).await,
    };
    if let Err(refusal) = tables.check_peer_slot(caller.minion) {
        return Ok(PeerResponse::Busy(refusal.to_string()));
    }

    let ttl_ms = timeout_ms.clamp(TTL_MS_MIN, TIMEOUT_MS_MAX);
    let spec = JobSpec::on_minions(call, targets, target).with_ttl_ms(ttl_ms);
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match jobs.open_for_peer(caller.minion, spec, request, time_left).await {
        Ok(Some(_)) => Ok(PeerResponse::Opened),
        // The jid was taken. The repeated request gets another one.
        Ok(None) => Err(CallError::Unknown),
        Err(error) => respond_to_failure(shared, caller, &attempted, error).await,
    }
}

/// Returns the minions on which the caller makes `call` with `target`, or the reason why `peer`
/// does not allow that.
///
/// Fails with `Invalid` if the target cannot be used, and with `Busy` if the deadline passes.
async fn resolve(
    shared: &SessionsState,
    caller: &Caller<'_>,
    target: &Target,
    call: &Invocation,
) -> Result<Result<RoaringBitmap, PeerDenied>, CallError> {
    let tables = Arc::clone(shared.replica.tables());
    let minion = caller.minion.clone();
    let own_target = target.clone();
    let own_call = call.clone();

    // Like a target by grain, one by pillar is matched only among the minions that may be called.
    let select = move |budget: &mut Budget| {
        let targets = tables.peer_targets(&minion, &own_target, &own_call, budget);
        if matches!(targets, Err(SelectError::Target(TargetError::PillarIsPrivate))) {
            (tables.peer_callees(&minion, &own_call, budget), true)
        } else {
            (targets, false)
        }
    };
    let (selected, needs_pillar) = within_budget(shared, caller, select).await?;

    match selected {
        Ok(Ok(callees)) if needs_pillar => {
            let is_literal = false;
            match_pillar(shared, caller, target.clone(), is_literal, Some(callees)).await.map(Ok)
        }
        Ok(targets) => Ok(targets),
        Err(SelectError::Store(error)) => Err(unreadable_table_error(&error)),
        Err(error) => Err(CallError::Invalid(error.to_string())),
    }
}

/// Calls a reading runner or wheel function with the permission to see all minions.
async fn call_runner(
    shared: &SessionsState,
    caller: &Caller<'_>,
    client: Client,
    Invocation { function, arguments, keywords }: Invocation,
) -> Result<PeerResponse, CallError> {
    let (_, runners) = services(shared)?;
    check_depth(arguments.iter().chain(keywords.values()))
        .map_err(|error| CallError::Invalid(error.to_string()))?;
    if let Some(busy) = admit(shared, caller).await? {
        return Ok(busy);
    }

    let tables = Arc::clone(shared.replica.tables());
    let minion = caller.minion.clone();
    let name = match client {
        Client::Runner => function.clone(),
        Client::Wheel => format!("wheel.{function}"),
    };
    let attempted = format!("the runner {name:.128}");
    let check = move |budget: &mut Budget| {
        tables.peer_permissions()?.may_call_runner(&minion, &name, budget)
    };
    if let Err(denied) = within_budget(shared, caller, check).await? {
        return deny(shared, caller, &attempted, &denied).await;
    }

    // An argument can turn a read into a change, as `removekeys` of `manage.down` does.
    let call = RunnerCall { client, function: function.clone(), arguments, keywords };
    if !is_runner_for_peers(&function) || !Work::of(&call).is_some_and(Work::only_reads) {
        let message = format!(
            "a minion cannot call the runner {function:.128} like this, whatever `peer_run` \
             allows; call a built-in runner that only reads, with no argument that changes \
             something, or send an event to a rule"
        );
        return Err(refuse(shared, caller, &attempted, message).await);
    }

    let subject = format!("the result of {function}");
    match runners.read(call, Grant::viewer()).await {
        Ok(value) => measure(&subject, &value).map(|_| PeerResponse::Value(value)),
        Err(error) => respond_to_failure(shared, caller, &attempted, error).await,
    }
}

/// Charges one call to the caller's rate, and then catches up with a majority, so that a revoked
/// permission is not used. Returns the response for a caller that has to wait.
async fn admit(
    shared: &SessionsState,
    caller: &Caller<'_>,
) -> Result<Option<PeerResponse>, CallError> {
    let is_admitted = shared.peers.rates.lock().take(caller.ordinal, shared.io.clock.monotonic());
    if !is_admitted {
        shared.rejections.count_and_report(Reason::PeerRate, caller.minion.as_str());
        return Ok(Some(PeerResponse::Busy(format!(
            "{} makes more than {CALLS_PER_SECOND} peer call a second; call several minions at \
             once, or raise the timeout",
            user_name(caller.minion)
        ))));
    }
    catch_up(shared, caller).await.map(|()| None)
}

/// Waits until a majority has confirmed that this master is up to date. Fails if none does in time.
pub(super) async fn catch_up(shared: &SessionsState, caller: &Caller<'_>) -> Result<(), CallError> {
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    let confirmed = shared.replica.confirm(CONFIRM_TIMEOUT.min(time_left)).await;
    confirmed.map(drop).map_err(|error| to_call_error(&error))
}

/// Returns the job that the caller has opened with the call `id`. Fails with `Invalid` if there is
/// none.
async fn own_job(
    shared: &SessionsState,
    caller: &Caller<'_>,
    id: PeerCallId,
) -> Result<JobId, CallError> {
    let tables = shared.replica.tables();
    if matches!(attempt(tables, caller.ordinal, id)?, Attempt::Next(_)) {
        // This master may be behind the one that opened the job.
        catch_up(shared, caller).await?;
    }

    // An API client chooses its own request ids, so the id alone does not prove whose job it is.
    if let Attempt::Opened(jid) = attempt(tables, caller.ordinal, id)?
        && let Some(job) =
            tables.decoded_job(&jid).map_err(|error| unreadable_table_error(&error))?
        && job.peer.as_ref() == Some(caller.minion)
    {
        return Ok(jid);
    }

    let message = "the masters have no job for this peer call, perhaps because the cluster was \
                   restored; check whether it took effect before you repeat it";
    Err(refuse(shared, caller, "the returns of an unknown call", message.into()).await)
}

/// Finds the job of the call `id`, or the request id for its next attempt.
///
/// Every master derives the same request ids. The state machine repeats a refusal for a known id,
/// so an attempt takes the next id only after the previous one was refused.
fn attempt(tables: &Tables, caller: Ordinal, id: PeerCallId) -> Result<Attempt, CallError> {
    let mut last_refusal = String::new();
    for number in 0..ATTEMPTS_MAX {
        let ordinal = caller.0.to_be_bytes();
        let hash = blake3::hash(&[b"peer call".as_slice(), &ordinal, &id.0, &[number]].concat());
        let request = RequestId::from_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));

        match tables.stored_reply(request).map_err(|error| unreadable_table_error(&error))? {
            None => return Ok(Attempt::Next(request)),
            Some((_, Ok(Reply::Opened { jid, .. }))) => return Ok(Attempt::Opened(jid)),
            Some((_, Ok(_))) => {}
            Some((_, Err(refused))) => last_refusal = refused.to_string(),
        }
    }
    Err(CallError::Invalid(last_refusal))
}

/// Reads the returns of the job `jid` from the minions after `after`, as many as fit into one
/// response. Charges their size to `budget`.
fn read_page(
    tables: &Tables,
    jid: JobId,
    mut after: Option<Ordinal>,
    budget: &mut Budget,
) -> Result<PeerResponse, CallError> {
    let mut returns = Vec::new();
    let mut page_bytes = 0;
    loop {
        // A return may have 16 MiB, so only one is held at a time.
        let read = tables.returns_after(&jid, after, 1);
        let Some(record) = read.map_err(|error| unreadable_table_error(&error))?.pop() else {
            return Ok(PeerResponse::Returns { returns, next: None });
        };

        let outcome = record.outcome;
        let measured = measure(&format!("the return of {}", record.minion), &outcome.value);
        let charged = measured.as_ref().map_or(saltern_wire::limits::RETURN_BYTES_MAX, |len| *len);
        // One page is far below the budget, which only serves to charge the session.
        let _ = budget.spend(charged as u64);

        page_bytes += measured? + record.minion.as_str().len() + RETURN_OVERHEAD_BYTES;
        if page_bytes > RESPONSE_BYTES_MAX && !returns.is_empty() {
            return Ok(PeerResponse::Returns { returns, next: after });
        }

        after = Some(record.ordinal);
        returns.push(PeerReturn {
            minion: record.minion,
            value: outcome.value,
            retcode: outcome.retcode,
            // The caller asked for the value, so a dropped one is a failure.
            success: outcome.success && outcome.kind != OutcomeKind::OutputDropped,
        });
    }
}

/// Returns the size of `value` in bytes of JSON. Fails with a message about `subject` if the value
/// does not fit into a response.
fn measure(subject: &str, value: &Value) -> Result<usize, CallError> {
    let bytes = value.to_string().len();
    if bytes <= RESPONSE_BYTES_MAX && check_depth([value]).is_ok() {
        return Ok(bytes);
    }
    Err(CallError::Invalid(format!(
        "{subject} is too large or too deeply nested for a peer call (it has {bytes} bytes, and \
         the limit is {RESPONSE_BYTES_MAX}); call a function that returns less"
    )))
}

/// Converts the failure of a job submission or of a runner into the response to the minion.
async fn respond_to_failure(
    shared: &SessionsState,
    caller: &Caller<'_>,
    attempted: &str,
    ApiError { code, message, .. }: ApiError,
) -> Result<PeerResponse, CallError> {
    if code == ApiErrorCode::Busy {
        Ok(PeerResponse::Busy(message))
    } else if code == ApiErrorCode::NoQuorum {
        Err(CallError::NoQuorum)
    } else if code == ApiErrorCode::Unknown {
        Err(CallError::Unknown)
    } else if code == ApiErrorCode::Forbidden {
        Err(refuse(shared, caller, attempted, message).await)
    } else {
        Err(CallError::Invalid(message))
    }
}

/// Refuses the call that `attempted` describes. The refusal is a response if Salt would refuse the
/// call too, and an error otherwise.
async fn deny(
    shared: &SessionsState,
    caller: &Caller<'_>,
    attempted: &str,
    denied: &PeerDenied,
) -> Result<PeerResponse, CallError> {
    let error = refuse(shared, caller, attempted, denied.to_string()).await;
    if !denied.is_empty_in_salt() {
        return Err(error);
    }
    Ok(PeerResponse::Denied(denied.to_string()))
}

/// Counts, reports and audits the forbidden call that `attempted` describes, and returns its error.
async fn refuse(
    shared: &SessionsState,
    caller: &Caller<'_>,
    attempted: &str,
    message: String,
) -> CallError {
    shared.rejections.count_and_report(Reason::PeerCall, caller.minion.as_str());

    let now = shared.io.clock.monotonic();
    let is_audited = shared.peers.audit_rates.lock().take(caller.ordinal, now);
    if is_audited {
        let note = AuditCommand::Note {
            action: "peer.call".into(),
            target: truncate_audit_text(attempted),
            outcome: Some(truncate_audit_text(&message)),
        };
        let actor = Actor { name: user_name(caller.minion), role: Role::Viewer, token: None };
        let write = ProposeRequest::control(Command::Audit(note)).on_behalf_of(actor);
        if let Err(error) = shared.replica.propose(write.within(AUDIT_TIMEOUT)).await {
            tracing::warn!(
                %error,
                "cannot record a refused peer call in the audit log; the call was still refused, \
                 and no action is needed unless this repeats"
            );
        }
    }

    CallError::Invalid(message)
}

fn services(shared: &SessionsState) -> Result<&(Arc<Jobs>, Arc<dyn ReadingRunners>), CallError> {
    shared.peers.services.get().ok_or(CallError::Busy { retry_after_ms: RETRY_AFTER_MS })
}
