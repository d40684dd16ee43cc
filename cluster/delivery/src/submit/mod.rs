//! Takes a job from an operator: checks it, resolves its target once, names it, signs it and
//! carries it into the log.
//!
//! **Invariants.** Targets are resolved on a copy that a majority has just confirmed to be the
//! newest, so a key that was accepted at one master is matched at any other from then on. An empty
//! set is an error and nothing is sent. Two jobs of one master never share a tick of 100 µs, so no
//! two share a jid. A retry under the same request id finds the first job, because the truth keeps
//! the answer of the first.
//!
//! **It refuses** to sign what does not fit a fan-out frame, and invalid function names.

mod batch;
mod kill;
mod plan;
mod resolve;

use crate::target::explain_unmatched;
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::handle::{PROPOSE_TIMEOUT, ProposeError, ProposeRequest};
use saltern_consensus::pki::Credentials;
use saltern_consensus::replica::Replica;
use saltern_store::Tables;
use saltern_store::command::{Command, CommandError, JobCommand, Reply};
use saltern_wire::access::{Actor, Denied, Role};
use saltern_wire::api::{ApiError, ApiErrorCode, Submit, Submitted};
use saltern_wire::batch::{BatchPolicy, WHOLE_MS};
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::job::Job;
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX, NAME_BYTES_MAX};
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};
use saltern_wire::trace::TraceParent;
use saltern_wire::value::check_depth;
use saltern_wire::{ClusterId, JobId, LogIndex, LogicalTime, MasterId, MinionId, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// Longest time to live: what `--queue` may ask for. Intents are kept at least that long.
pub const TTL_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// Resolution of the time in a jid, in microseconds: the last two digits are the master's slot.
const TICK_MICROS: u64 = 100;

/// Names tried for one submission. The first is taken only if this master's time went back at a
/// restart; each further one leaves more room.
const NAMING_ATTEMPTS: u8 = 3;

/// How far a new attempt moves ahead of a name that was taken, in ticks: one second.
const NAMING_STEP_TICKS: u64 = 10_000;

/// How long a majority may take to confirm that what is applied here is the newest: an election,
/// generously.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);

/// The least that is waited for it: a master that has just woken hears of its leader within that.
const CUT_OFF: Duration = Duration::from_millis(150);

/// Targets by pillar that are resolved at one time, and those of one caller that may wait.
const PILLAR_TARGETS_MAX: usize = 4;
const PILLAR_TARGETS_WAITING_MAX: usize = 256;

/// What happens when nothing matches, in Salt's words.
pub const NO_MATCH: &str =
    "No minions matched the target. No command was sent, no jid was assigned.";

/// Mints the jids of one master.
#[derive(Debug)]
pub struct Mint {
    slot: u64,
    last_tick: u64,
}

impl Mint {
    /// For the master `id`. Nothing is minted at or before `after`.
    pub fn new(id: MasterId, after: LogicalTime) -> Self {
        Self {
            slot: id.0 % saltern_wire::id::JOB_SLOTS,
            last_tick: after.unix_micros() / TICK_MICROS,
        }
    }

    /// The next jid, and the time that it reads as: `now`, or the first tick that is still free.
    pub fn mint(&mut self, now: LogicalTime) -> (JobId, LogicalTime) {
        let tick = (now.unix_micros() / TICK_MICROS).max(self.last_tick + 1);
        self.last_tick = tick;
        let time = LogicalTime::from_unix_micros(tick * TICK_MICROS);
        (JobId::mint(time, self.slot), time)
    }

    /// Names were taken that this mint does not know of: leaves room before the next.
    fn skip(&mut self, ticks: u64) {
        self.last_tick += ticks;
    }
}

/// For whom a job is opened, and under which trace.
struct Asker<'a> {
    actor: Option<Actor>,
    trace: Option<TraceParent>,
    user: &'a str,
    /// Whom the job is for, if that is not for the target to say.
    chosen: Option<RoaringBitmap>,
}

/// A job that is about to be opened.
struct Opening {
    job: Signed<Job>,
    batch_policy: Option<BatchPolicy>,
    actor: Option<Actor>,
}

/// Takes jobs. One per master: it owns the mint.
pub struct Jobs {
    replica: Arc<dyn Replica>,
    cluster: ClusterId,
    identity: Arc<Identity>,
    mint: Mutex<Mint>,
    pillar: Option<saltern_pillar::Pillars>,
    /// Matches the targets of operators. Minions have threads of their own, so they cannot delay a
    /// job.
    matching: FairWorkers,
    pillar_targets: FairSemaphore<String>,
}

impl Jobs {
    /// For the master that these credentials belong to.
    pub fn new(replica: Arc<dyn Replica>, credentials: &Credentials) -> Self {
        Self::signing_with(replica, credentials.cluster, Arc::clone(&credentials.identity))
    }

    /// For a master of `cluster` whose key is `identity`.
    pub fn signing_with(
        replica: Arc<dyn Replica>,
        cluster: ClusterId,
        identity: Arc<Identity>,
    ) -> Self {
        let mint = Mutex::new(Mint::new(replica.id(), LogicalTime::ZERO));
        let matching = FairWorkers::new(replica.blocking_runtime());
        let pillar_targets = FairSemaphore::new(PILLAR_TARGETS_MAX, PILLAR_TARGETS_WAITING_MAX);
        Self { replica, cluster, identity, mint, pillar: None, matching, pillar_targets }
    }

    /// Opens a job for `user`. `request` names the submission: asked again, it answers the first
    /// job.
    pub async fn submit(
        &self,
        submit: Submit,
        user: &str,
        request: RequestId,
    ) -> Result<(Submitted, LogIndex), ApiError> {
        self.submit_for(
            Asker { actor: None, trace: None, user, chosen: None },
            submit,
            request,
            PROPOSE_TIMEOUT,
        )
        .await
    }

    /// Opens a job on behalf of `actor` and as a part of `trace`, for a client that waits for
    /// `within` and no longer.
    pub async fn submit_as(
        &self,
        actor: Actor,
        trace: Option<TraceParent>,
        submit: Submit,
        request: RequestId,
        within: Duration,
    ) -> Result<(Submitted, LogIndex), ApiError> {
        let user = actor.name.clone();
        let asker = Asker { actor: Some(actor), trace, user: &user, chosen: None };
        self.submit_for(asker, submit, request, within).await
    }

    async fn submit_for(
        &self,
        Asker { actor, trace, user, chosen }: Asker<'_>,
        submit: Submit,
        request: RequestId,
        within: Duration,
    ) -> Result<(Submitted, LogIndex), ApiError> {
        check(&submit, user)?;
        let mut call = invocation(&submit)?;
        let state = self.replica.tables();

        // What was acknowledged at any master before this call is in the targets: a copy may be
        // older than it seems.
        let quorum = self.replica.quorum();
        let cut_off = Duration::from_millis(quorum.stale_ms.unwrap_or(0));

        // Without contact an election may be under way; the longer there was none, the less is it
        // worth waiting for.
        let patience = if quorum.contact {
            CONFIRM_WITHIN
        } else {
            CONFIRM_WITHIN.saturating_sub(cut_off).max(CUT_OFF)
        };
        self.replica.confirm(patience.min(within)).await.map_err(failure_of)?;
        if let Some(first) = self.recall(request)? {
            return Ok(first);
        }

        let (mut targets, unmatched) = match chosen {
            Some(chosen) => (chosen, Vec::new()),
            None => self.resolve(actor.as_ref(), &submit.target).await?,
        };
        let planned = match plan::complete(state, &mut call, &mut targets) {
            // Apply refuses and audits it: a caller without the right learns nothing about plans.
            Err(_) if plan::is_forbidden(state, actor.as_ref(), &call, &targets) => None,
            completed => completed?,
        };
        if targets.is_empty() {
            return Err(no_match(actor.as_ref()));
        }

        let usual_ms =
            if call.function == DEPLOY { DEPLOY_TTL_MS } else { state.settings().job_ttl_ms };
        let ttl_ms = submit.ttl_ms.unwrap_or(usual_ms);
        let batch_policy = submit.batch.map(|batch| batch::policy(batch, ttl_ms));
        let mut targets = submit
            .subset
            .map_or_else(|| targets.clone(), |number| batch::subset(&targets, number, request));

        // Every minion gets the whole of it: a fleet that is one run of numbers takes some bytes
        // instead of eight thousand.
        targets.optimize();

        let Some(master_list) = state.master_list().and_then(|signed| signed.peek().ok()) else {
            return Err(ApiError::new(
                ApiErrorCode::NoQuorum,
                "this master has not caught up with its cluster yet",
            ));
        };

        if master_list.master(self.replica.id()).is_none() {
            let message =
                "this master was removed from its cluster: ask another one; nothing was written";
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }

        let is_admin = actor.as_ref().is_some_and(|actor| actor.role == Role::Admin);
        let by_admin = planned.as_ref().map_or(is_admin, |plan| plan.by_admin);
        let revisions = planned.map(|plan| plan.revisions);
        let mut job = Job {
            cluster: self.cluster,
            generation: master_list.generation,
            jid: JobId::mint(LogicalTime::ZERO, 0),
            master: self.replica.id(),
            nested: call.nested(),
            revisions: revisions
                .or_else(|| Revisions::are_named_for(&call).then(|| state.revisions())),
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            target: submit.target,
            targets,
            unmatched,
            user: user.to_owned(),
            by_admin,
            opened: LogicalTime::ZERO,
            // A batch is over when its last turn is; how long each of them is stands in its record.
            ttl_ms: if batch_policy.is_some() { WHOLE_MS } else { ttl_ms },
            batched: batch_policy.is_some(),
            trace,
        };

        for attempt in 0..NAMING_ATTEMPTS {
            (job.jid, job.opened) = self.name(attempt);
            let signed = Signed::new(&job, &self.identity);
            if signed.len() > JOB_BYTES_MAX {
                let message = format!(
                    "the job has {} bytes, the limit is {JOB_BYTES_MAX}: pass less",
                    signed.len()
                );
                return Err(ApiError::new(ApiErrorCode::Invalid, message));
            }

            let opening = Opening { job: signed, batch_policy, actor: actor.clone() };
            if let Some(settled) = self.open(opening, named(request, attempt), within).await? {
                return Ok(settled);
            }
        }

        Err(ApiError::new(ApiErrorCode::Busy, "every name for the job was taken: submit it again"))
    }

    /// The first answer to this request, if this master has applied it: a retry finds it even if
    /// the target has changed.
    fn recall(&self, request: RequestId) -> Result<Option<(Submitted, LogIndex)>, ApiError> {
        let answered = self.replica.tables().answer_to(request);
        let answered =
            answered.map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
        Ok(answered.and_then(|(revision, applied)| match applied {
            Ok(Reply::Opened { jid, minions }) => {
                Some((submitted(self.replica.tables(), jid, minions), revision))
            }
            Ok(
                Reply::Done
                | Reply::Keys(_)
                | Reply::Recorded(_)
                | Reply::Joined { .. }
                | Reply::Token { .. },
            )
            | Err(_) => None,
        }))
    }

    fn name(&self, attempt: u8) -> (JobId, LogicalTime) {
        let now = self.replica.now().max(self.replica.tables().time());
        let mut mint = self.mint.lock();
        mint.skip(u64::from(attempt) * NAMING_STEP_TICKS);
        mint.mint(now)
    }

    /// Carries a signed job into the log; `None` if its name is taken.
    async fn open(
        &self,
        Opening { job, batch_policy, actor }: Opening,
        request: RequestId,
        within: Duration,
    ) -> Result<Option<(Submitted, LogIndex)>, ApiError> {
        let command = Command::Job(match batch_policy {
            None => JobCommand::Open { job },
            Some(batch_policy) => JobCommand::OpenBatch { job, policy: batch_policy },
        });

        let write =
            ProposeRequest::control(command).with_id(request).on_behalf_of(actor).within(within);
        let committed = self.replica.propose(write).await;
        let committed = committed.map_err(failure_of)?;
        let failure = match committed.applied {
            Ok(Reply::Opened { jid, minions }) => {
                return Ok(Some((
                    submitted(self.replica.tables(), jid, minions),
                    committed.revision,
                )));
            }
            Err(CommandError::NoTargets) => {
                return Err(ApiError::new(ApiErrorCode::NoMatch, NO_MATCH));
            }
            Err(CommandError::Conflict(_)) => return Ok(None),
            Err(refused @ CommandError::RequestIdReused) => refused.into(),
            Err(refused @ CommandError::Limit(_)) => {
                ApiError::new(ApiErrorCode::Busy, refused.to_string())
            }
            Err(refused @ CommandError::Denied(_)) => {
                ApiError::new(ApiErrorCode::Forbidden, refused.to_string())
            }
            Err(refused @ CommandError::NotFound(_)) => {
                ApiError::new(ApiErrorCode::NotFound, refused.to_string())
            }
            Err(refused @ (CommandError::Invalid(_) | CommandError::Token(_))) => {
                ApiError::new(ApiErrorCode::Invalid, refused.to_string())
            }
            Ok(
                Reply::Done
                | Reply::Keys(_)
                | Reply::Recorded(_)
                | Reply::Joined { .. }
                | Reply::Token { .. },
            ) => {
                let message = format!(
                    "the request id {request} has named another write before: draw a new one"
                );
                ApiError::new(ApiErrorCode::Conflict, message)
            }
        };

        Err(failure)
    }
}

/// The answer for a job that was opened.
pub fn submitted(state: &Tables, jid: JobId, targeted: Vec<MinionId>) -> Submitted {
    let job = state.signed_job(&jid).ok().flatten().and_then(|signed| signed.peek().ok());
    Submitted {
        jid,
        targeted,
        unmatched: explain_unmatched(state, &job.map(|job| job.unmatched).unwrap_or_default()),
    }
}

/// Nothing matches. An operator that is limited to some minions is told the same as if it had named
/// others.
fn no_match(actor: Option<&Actor>) -> ApiError {
    match actor {
        Some(actor) if actor.role != Role::Admin => {
            let denied = Denied::NoTargets { who: actor.name.clone() };
            ApiError::new(ApiErrorCode::Forbidden, denied.to_string())
        }
        Some(_) | None => ApiError::new(ApiErrorCode::NoMatch, NO_MATCH),
    }
}

/// Checks everything that needs no truth.
pub fn check(submit: &Submit, user: &str) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ApiErrorCode::Invalid, message));
    let function = &submit.function;
    let word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let words = function.split('.').count();
    if words < 2 || !function.split('.').all(word) || function.len() > FUNCTION_NAME_BYTES_MAX {
        let shown: String = function.chars().take(80).collect();
        return refuse(format!(
            "{shown:?} is not a function: write MODULE.FUNCTION, for example test.ping"
        ));
    }

    if user.is_empty() || user.len() > NAME_BYTES_MAX {
        return refuse(format!(
            "the user's name has {} bytes, it must have 1 to {NAME_BYTES_MAX}",
            user.len()
        ));
    }

    if let Err(error) = check_depth(submit.arguments.iter().chain(submit.keywords.values())) {
        return refuse(format!("the arguments: {error}"));
    }
    if !submit.raw_arguments.is_empty() && submit.arguments.len() + submit.keywords.len() > 0 {
        return refuse(
            "the job has words beside arguments or keywords: give one or the other".into(),
        );
    }

    batch::check(submit)?;
    match submit.ttl_ms {
        Some(0) => refuse("a time to live of 0 ms expires at once: give at least 1".into()),
        Some(ttl_ms) if ttl_ms > TTL_MS_MAX => refuse(format!(
            "a time to live of {ttl_ms} ms is too long, the limit is {TTL_MS_MAX} (7 days)"
        )),
        Some(_) | None => Ok(()),
    }
}

/// The call that a submission asks for. This is the one place where the words of a job are split.
fn invocation(submit: &Submit) -> Result<Invocation, ApiError> {
    let Submit { function, arguments, keywords, raw_arguments: words, .. } = submit;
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

/// The name of one attempt of a request. The truth remembers a refusal under the id that it met, so
/// a further attempt needs another one; it is derived, so that a retry of the request walks the
/// same attempts and finds their answers.
fn named(request: RequestId, attempt: u8) -> RequestId {
    if attempt == 0 {
        return request;
    }
    let mut bytes = *request.as_bytes();
    let hash = blake3::hash(&[request.as_bytes().as_slice(), &[attempt]].concat());
    bytes.copy_from_slice(&hash.as_bytes()[..16]);
    request.with_bytes(bytes)
}

/// A proposal that failed, in the words of the API.
pub fn failure_of(error: ProposeError) -> ApiError {
    let (code, message) = match error {
        ProposeError::NoRoom(room) => {
            return ApiError::new(ApiErrorCode::Busy, format!("{room}; nothing was written"));
        }
        ProposeError::NoQuorum => {
            (ApiErrorCode::NoQuorum, "no quorum: nothing was written, try again")
        }
        ProposeError::Unknown | ProposeError::Stopped => {
            (ApiErrorCode::Unknown, "the outcome is unknown: ask again under the same request id")
        }
        ProposeError::Busy => {
            (ApiErrorCode::Busy, "too much waits already: nothing was written, try again")
        }
    };
    ApiError::new(code, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::target::Target;
    use saltern_wire::{Map, Value};

    #[test]
    fn a_mint_never_uses_a_tick_twice_and_never_goes_back() {
        let time = |micros: u64| LogicalTime::from_unix_micros(1_795_392_390_000_000 + micros);
        let mut mint = Mint::new(MasterId(107), LogicalTime::ZERO);
        let mut last = mint.mint(time(0)).0;
        assert_eq!(last.to_string(), "20261123000630000007", "the slot is the id modulo 100");

        for micros in [0, 50, 99, 100, 5_000, 10, 5_100] {
            let (jid, opened) = mint.mint(time(micros));
            assert!(jid > last, "{jid} after {last}");
            assert_eq!(JobId::mint(opened, 7), jid, "the job opened when its name says");
            last = jid;
        }

        mint.skip(NAMING_STEP_TICKS);
        assert!(mint.mint(time(0)).1 > time(1_000_000), "a second later");
    }

    #[test]
    fn attempts_have_names_of_their_own_that_a_retry_finds_again() {
        let request = RequestId::from_bytes([9; 16]);
        assert_eq!(named(request, 0), request);
        assert_eq!(named(request, 1), named(request, 1));
        assert_ne!(named(request, 1), named(request, 2));
        assert_ne!(named(request, 1), request);
    }

    #[test]
    fn wrong_submissions_are_refused_with_what_is_wrong() {
        let submit = |function: &str, ttl_ms| Submit {
            target: Target::glob("*"),
            function: function.into(),
            arguments: vec![Value::Null],
            keywords: Map::new(),
            ttl_ms,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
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
                .expect_err("no such time to live");
            assert!(failure.message.contains(&ttl_ms.to_string()), "{failure:?}");
        }

        assert!(check(&submit("test.ping", None), "").is_err());
        let both =
            check(&Submit { raw_arguments: vec!["a".into()], ..submit("test.arg", None) }, "root");
        assert!(both.expect_err("both").message.contains("words beside arguments or keywords"));
    }
}
