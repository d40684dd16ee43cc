//! Serves `publish.*` and `saltutil.revoke_auth` for stock minions.
//!
//! Salt's minion opens a job with `minion_pub`, and then polls with `pub_ret`. The "jid" that it
//! passes from one to the other is the id of the peer call, so it cannot name another minion's job.

use super::{Sender, Texts, hash, invalid, target, unexpected_response};
use crate::context::RETRY_PAUSE;
use saltern_delivery::inbox::unreadable_table_error;
use saltern_sls::SALT_WORDS;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::function::Invocation;
use saltern_wire::limits::JOB_BYTES_MAX;
use saltern_wire::peer::{
    PeerCallId, PeerRequest, PeerResponse, PeerReturn, RETURNS_BYTES_MAX, TIMEOUT_MS_MAX,
    parse_call,
};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::{Map, RequestId, Value, cast};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// The longest time for which a call waits while its minion is at a limit. The reply must come
/// within a minute, or Salt sends the call again as a new one.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(15);

/// The fields of the request `minion_runner`, which `minion_pub` also has.
#[derive(Deserialize)]
pub(super) struct RemoteCall {
    fun: String,
    arg: Vec<Value>,
    /// The time for which the minion waits, in seconds.
    tmo: f64,
}

/// The fields of the request `minion_pub`.
#[derive(Deserialize)]
pub(super) struct Publish {
    #[serde(flatten)]
    call: RemoteCall,
    tgt: Texts,
    tgt_type: String,
    /// The name of a returner.
    ret: Option<String>,
    nonce: Value,
}

/// The fields of the request `pub_ret`.
#[derive(Deserialize)]
pub(super) struct ReadReturns {
    jid: RequestId,
}

/// The fields of the request `revoke_auth`.
#[derive(Deserialize)]
pub(super) struct Revoke {
    #[serde(default)]
    preserve_minion_cache: bool,
    nonce: Value,
}

/// Deletes the sender's key.
pub(super) async fn revoke_key(sender: &Sender<'_>, request: Revoke) -> Result<(), CallError> {
    // The stock minion would not report a refusal, so the operator would believe that the key is
    // gone.
    if request.preserve_minion_cache {
        tracing::warn!(
            minion = %sender.minion.id,
            "ignoring preserve_minion_cache of saltutil.revoke_auth, because a minion's data is \
             deleted with its key; remove the argument"
        );
    }

    let call = Call::RevokeKey { id: PeerCallId(hash(&request.nonce)), is_check: false };
    sender.context.call(sender.minion, call).await.map(drop)
}

/// Opens the job of a peer call. Returns the id of the call and the minions that it waits for, or
/// an empty mapping if the target matches none.
pub(super) async fn publish(sender: &Sender<'_>, request: Publish) -> Result<Value, CallError> {
    if request.ret.is_some_and(|returner| !returner.is_empty()) {
        return Err(invalid("a peer call does not support returner; use `event_return`"));
    }
    let target = target(request.tgt, &request.tgt_type)?;
    let timeout = request.call.timeout()?;
    let call = request.call.into_invocation(sender, false).await?;

    // A request that is replayed at another master has the same nonce, and opens no second job.
    let id = PeerCallId(hash(&request.nonce));
    let publish = PeerRequest::Publish { id, target, call, timeout_ms: cast::millis(timeout) };

    // Every failure is final, because the minion would repeat the request with another nonce.
    if ask(sender, publish, timeout).await.map_err(invalid)? == PeerResponse::NoMatch {
        return Ok(json!({}));
    }
    describe_job(sender, id).map_err(invalid)
}

/// Returns the results that the job of a peer call has so far, by minion.
pub(super) async fn read_returns(
    sender: &Sender<'_>,
    request: ReadReturns,
) -> Result<Value, CallError> {
    let id = PeerCallId(*request.jid.as_bytes());
    let mut values = Map::new();
    let mut bytes = 0;
    let mut after = None;
    loop {
        let page = ask(sender, PeerRequest::Returns { id, after }, Duration::ZERO).await?;
        let PeerResponse::Returns { returns, next } = page else {
            return Err(unexpected_response());
        };

        for PeerReturn { minion, value, retcode, success } in returns {
            bytes += counted_bytes(&value);
            let entry = json!({"ret": value, "retcode": retcode, "success": success});
            values.insert(minion.to_string(), entry);
        }
        if bytes > RETURNS_BYTES_MAX {
            return Err(invalid(format!(
                "the returns of the peer call exceed the limit of {RETURNS_BYTES_MAX} bytes; \
                 narrow the target"
            )));
        }

        after = next;
        if after.is_none() {
            values.sort_keys();
            return Ok(values.into());
        }
    }
}

/// Calls a runner, and returns its value.
pub(super) async fn call_runner(sender: &Sender<'_>, call: RemoteCall) -> Result<Value, CallError> {
    let timeout = call.timeout()?;
    let request = PeerRequest::Runner(call.into_invocation(sender, true).await?);
    let PeerResponse::Value(value) = ask(sender, request, timeout).await? else {
        return Err(unexpected_response());
    };
    Ok(value)
}

/// Returns the reply to `minion_pub` for the call `id`, whose job is committed.
fn describe_job(sender: &Sender<'_>, id: PeerCallId) -> Result<Value, CallError> {
    let jid = sender.context.sessions.job_of_peer_call(sender.minion.ordinal, id)?;
    let progress = sender.context.tables().progress(&jid);
    let progress = progress.map_err(|error| unreadable_table_error(&error))?;

    let minions: Vec<_> = progress.into_iter().map(|(_, minion, _)| minion).collect();
    Ok(json!({"jid": RequestId::from_bytes(id.0), "minions": minions}))
}

/// Makes `request`, and repeats it for up to `timeout` while the sender is at a limit.
async fn ask(
    sender: &Sender<'_>,
    request: PeerRequest,
    timeout: Duration,
) -> Result<PeerResponse, CallError> {
    let clock = &sender.context.io.clock;
    let deadline = clock.monotonic() + timeout.min(BUSY_WAIT_MAX);
    loop {
        let call = Call::Peer(Box::new(request.clone()));
        let CallResponse::Peer(response) = sender.context.call(sender.minion, call).await? else {
            return Err(unexpected_response());
        };

        // An error leaves the reason in the master's log, and fails a direct call.
        if let PeerResponse::Denied(reason) = response {
            return Err(CallError::Invalid(reason));
        }

        let PeerResponse::Busy(reason) = response else { return Ok(response) };
        if clock.monotonic() >= deadline {
            return Err(CallError::Invalid(reason));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl RemoteCall {
    fn timeout(&self) -> Result<Duration, CallError> {
        let timeout = Duration::try_from_secs_f64(self.tmo).ok();
        timeout.filter(|timeout| cast::millis(*timeout) <= TIMEOUT_MS_MAX).ok_or_else(|| {
            let seconds_max = TIMEOUT_MS_MAX / 1000;
            invalid(format!("invalid timeout {}; specify 0 to {seconds_max} seconds", self.tmo))
        })
    }

    /// Parses the arguments. Fails with `Invalid` if they are too large or contain a secret.
    async fn into_invocation(
        self,
        sender: &Sender<'_>,
        is_runner: bool,
    ) -> Result<Invocation, CallError> {
        let arguments = json!(self.arg);
        if arguments.to_string().len() > JOB_BYTES_MAX {
            return Err(invalid(format!(
                "the arguments of the peer call exceed {JOB_BYTES_MAX} bytes; pass less data"
            )));
        }
        if sender.has_secret(&arguments).await? {
            return Err(invalid(format!(
                "cannot publish {:.128}, because an argument contains a secret, which the job \
                 would show; give the secret to the other minion with `saltern secret give`",
                self.fun
            )));
        }
        parse_call(SALT_WORDS, self.fun, self.arg, is_runner).map_err(invalid)
    }
}
