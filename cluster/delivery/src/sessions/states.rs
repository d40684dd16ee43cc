//! What a minion asks for its state runs: its own part of a plan, and a job of its
//! `startup_states`.
//!
//! **Invariants.** A minion gets a job for itself only, of the committed tree only. It has one at a
//! time and few a minute, so a hostile one fills neither the places for open jobs nor the audit
//! log.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, Sessions, Shared};
use crate::inbox::unreadable;
use crate::submit::Jobs;
use parking_lot::Mutex;
use saltern_store::Tables;
use saltern_wire::api::Submit;
use saltern_wire::plan::{HASH_KEY, PlanId, Startup};
use saltern_wire::session::{Answer, CallError};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogIndex, Map, Ordinal, RequestId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// What either call costs of a session's share: it may read the longest return.
pub(super) const COST: u32 = 500;

/// Bytes of a hash, and most of them in one reply.
const HASH_BYTES: usize = 64;
const HASHES_MAX: usize = 15_000;

/// Who a job of `startup_states` is by.
const USER: &str = "startup_states";

/// Longest `sls_list` or `top_file`, in bytes.
const NAMES_BYTES_MAX: usize = 4096;

/// The least time between two such jobs of one minion at one master.
const STARTUP_PAUSE: Duration = Duration::from_secs(30);

/// How long the minion may take to accept it, in milliseconds: after a power cut, all of them start
/// at once.
const STARTUP_TTL_MS: u64 = 3_600_000;

/// Opens the jobs of `startup_states`.
#[derive(Default)]
pub(super) struct Startups {
    jobs: OnceLock<Arc<Jobs>>,
    /// When each minion last asked.
    asked: Mutex<BTreeMap<Ordinal, Duration>>,
}

impl Sessions {
    /// From now on minions get their `startup_states`, through `jobs`.
    pub fn submit_through(&self, jobs: Arc<Jobs>) {
        self.shared.startups.jobs.get_or_init(|| jobs);
    }
}

/// The hashes that the caller answered to a plan in time.
pub(super) async fn plan(
    shared: &Shared,
    caller: &Caller<'_>,
    id: PlanId,
) -> Result<(Answer, LogIndex), CallError> {
    let read = || hashes(shared.replica.tables(), id, caller.ordinal);
    let mut hashes = read()?;
    if hashes.is_none() {
        // This master may be behind the one that offered the job.
        let left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
        shared.replica.confirm(left).await.map_err(|_| CallError::NoQuorum)?;
        hashes = read()?;
    }

    let reason = match hashes {
        Some(hashes) if hashes.len() <= HASHES_MAX => {
            return Ok((Answer::Plan(hashes), shared.replica.revision()));
        }
        Some(_) => format!(
            "the plan has more than {HASHES_MAX} states for this minion; plan fewer SLS at a time"
        ),
        None => "the plan has no states for this minion, which was away or failed, \
                 or the plan has expired; make a new plan"
            .into(),
    };

    Err(CallError::Invalid(reason))
}

fn hashes(state: &Tables, id: PlanId, ordinal: Ordinal) -> Result<Option<Vec<String>>, CallError> {
    let Some(record) = state.return_of(&id.jid, ordinal).map_err(|error| unreadable(&error))?
    else {
        return Ok(None);
    };

    if let Some(within) = id.within {
        let opened = state.opened(&id.jid).map_err(|error| unreadable(&error))?;
        if opened.is_none_or(|opened| record.recorded.since(opened) > within) {
            return Ok(None);
        }
    }

    let Some(states) = record.outcome.value.as_object() else { return Ok(None) };
    Ok(states
        .values()
        .map(|entry| entry[HASH_KEY].as_str()?.get(..HASH_BYTES).map(str::to_owned))
        .collect())
}

/// Opens the job for the agent of the number `agent`, unless that has one.
pub(super) async fn startup(
    shared: &Shared,
    caller: &Caller<'_>,
    agent: u64,
    startup: Startup,
) -> Result<(Answer, LogIndex), CallError> {
    let state = shared.replica.tables();
    let submit = submission(caller, startup)?;
    let jobs =
        shared.startups.jobs.get().ok_or(CallError::Busy { retry_after_ms: RETRY_AFTER_MS })?;
    let Some(request) = unused_request(state, caller, agent)? else {
        return Ok((Answer::Done, shared.replica.revision()));
    };

    // A whole fleet that starts at once must leave places for the jobs of operators.
    if state.open_jobs().len() > state.settings().open_jobs_max as usize / 2 {
        return Err(CallError::Busy { retry_after_ms: RETRY_AFTER_MS });
    }

    let mut owed = state
        .open_jobs_for(caller.ordinal)
        .into_iter()
        .filter_map(|owed| state.signed_job(&owed.jid).ok()??.peek().ok());

    if owed.any(|job| job.user == USER)
        || !shared.startups.admit(caller.ordinal, shared.io.clock.monotonic())
    {
        return Err(CallError::Invalid(
            "those of an earlier start still run, or have just run".into(),
        ));
    }

    match jobs.submit(submit, USER, request).await {
        Ok((_, revision)) => Ok((Answer::Done, revision)),
        Err(failure) => Err(CallError::Invalid(failure.message)),
    }
}

/// The request id that every master derives for this agent; `None` if it has opened the job. The
/// truth repeats a refusal under its id, so the next attempt takes the next one.
fn unused_request(
    state: &Tables,
    caller: &Caller<'_>,
    agent: u64,
) -> Result<Option<RequestId>, CallError> {
    let mut name = blake3::hash(format!("{USER} {} {agent}", caller.minion).as_bytes());
    loop {
        let request = RequestId::from_bytes(std::array::from_fn(|at| name.as_bytes()[at]));
        match state.answer_to(request).map_err(|error| unreadable(&error))? {
            None => return Ok(Some(request)),
            Some((_, Ok(_))) => return Ok(None),
            Some((_, Err(_))) => name = blake3::hash(name.as_bytes()),
        }
    }
}

impl Startups {
    fn admit(&self, ordinal: Ordinal, now: Duration) -> bool {
        let mut asked = self.asked.lock();
        let is_due = asked.get(&ordinal).is_none_or(|last| now >= *last + STARTUP_PAUSE);
        asked.extend(is_due.then_some((ordinal, now)));
        is_due
    }
}

fn submission(caller: &Caller<'_>, startup: Startup) -> Result<Submit, CallError> {
    let (function, names) = match startup {
        Startup::Highstate => ("state.highstate", None),
        Startup::Sls(names) => ("state.sls", Some(names)),
        Startup::Top(file) => ("state.top", Some(file)),
    };
    if names.as_ref().is_some_and(|names| names.len() > NAMES_BYTES_MAX) {
        return Err(CallError::Invalid(format!(
            "sls_list and top_file may have {NAMES_BYTES_MAX} bytes: use the top file"
        )));
    }

    Ok(Submit {
        target: Target { kind: TargetKind::List, expression: caller.minion.to_string() },
        function: function.into(),
        arguments: names.into_iter().map(Into::into).collect(),
        keywords: Map::from_iter([("queue".into(), true.into())]),
        raw_arguments: Vec::new(),
        ttl_ms: Some(STARTUP_TTL_MS),
        batch: None,
        subset: None,
    })
}
