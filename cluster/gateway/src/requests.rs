//! Serves one connection to the request port. It authenticates each request, and dispatches it.
//!
//! A request that cannot be authenticated gets Salt's `bad load`, after which a real minion signs
//! in and repeats it. If this master cannot serve a request now, it closes the connection without a
//! reply, because a minion takes any reply as the confirmation of a return.

use crate::context::Minion;
use crate::keys::Keys;
use crate::services::{AcceptedMinion, Services, crypto_failed, network};
use crate::{files, pillar, queries, reports, sign_in};
use saltern_consensus::admission::rejections::Reason;
use saltern_model::stock::{Finding, QueryAnswer};
use saltern_pubsub::zmq::stock::RequestConnection;
use saltern_salt_protocol::{
    Crypticle, Envelope, Packed, ProtocolError, Request, SealedRequest, bad_load, packed,
    ping_reply,
};
use saltern_system::panic::{Scope, isolate};
use saltern_wire::LogicalTime;
use saltern_wire::io::draw;
use saltern_wire::session::CallError;
use saltern_wire::{JobId, Map, MinionId, Value, cast, fault_point};
use serde_json::json;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The size above which a request is decoded outside of the sessions' runtime, in bytes.
const INLINE_BYTES_MAX: usize = 32 * 1024;

/// The number of bytes of a request or a reply that cost one unit of the minion's rate limit.
const UNIT_BYTES: usize = 32 * 1024;

/// The greatest difference between a request's time and the cluster's, in seconds. It limits the
/// replay of a request whose nonce has been forgotten.
const CLOCK_OFFSET_MAX: u64 = 3600;

/// The number of bytes for which a request takes one more of its minion's permits. Decoding can
/// make a request over a hundred times larger.
const PERMIT_BYTES: usize = 64 * 1024;

/// The most permits that one request takes. Two such requests still leave room for small ones.
const PERMITS_PER_REQUEST_MAX: u32 = 12;

/// The parts of a minion's limits that one connection holds.
#[derive(Default)]
struct Permits {
    /// The permit with which the connection counts as authenticated.
    connection: Option<OwnedSemaphorePermit>,
    /// The permits of the current request. They also cover a large reply, until that is written.
    request: Option<OwnedSemaphorePermit>,
}

/// A request that has been decoded.
enum Decoded {
    SignIn(saltern_salt_protocol::SignIn),
    Ping,
    Authenticated(Authenticated),
}

/// A request that is proved to come from an accepted minion.
struct Authenticated {
    sender: Arc<AcceptedMinion>,
    request: Request,
    session: Crypticle,
}

/// The reason for a `bad load`, and its description for operators.
struct Refusal(Reason, String);

impl From<ProtocolError> for Refusal {
    fn from(error: ProtocolError) -> Self {
        let reason = if matches!(error, ProtocolError::OldProtocol { .. }) {
            Reason::GatewayOldProtocol
        } else if matches!(error, ProtocolError::Unauthenticated { .. }) {
            Reason::GatewayUnauthenticated
        } else {
            Reason::GatewayMalformed
        };
        Self(reason, error.to_string())
    }
}

/// Answers the requests on `connection` until it closes. This is cancel safe.
pub(crate) async fn serve(services: Arc<Services>, mut connection: RequestConnection) {
    let mut permits = Permits::default();
    while let Some(message) = connection.recv().await {
        // The future is large, and most connections are idle.
        let reply = Box::pin(answer(&services, &connection, &mut permits, message)).await;
        let Some(reply) = reply else { return };
        connection.reply(reply).await;
        permits.request = None;
    }
}

/// Returns the reply to `message`, or `None` if this master cannot serve it now.
async fn answer(
    services: &Arc<Services>,
    connection: &RequestConnection,
    permits: &mut Permits,
    message: bytes::Bytes,
) -> Option<Vec<u8>> {
    let keys = services.keys().ok()?;
    let peer = connection.peer();
    let len = message.len();
    let decoded = if len <= INLINE_BYTES_MAX {
        decode(services, &keys, &message)
    } else {
        let shared = Arc::clone(services);
        let keys = Arc::clone(&keys);
        let work = move || decode(&shared, &keys, &message);
        services.stranger_workers.run(&network(peer), work).await.ok()?
    };

    match decoded {
        Ok(Decoded::Ping) => Some(ping_reply()),
        Ok(Decoded::SignIn(request)) => sign_in::answer(services, request, peer).await,
        Ok(Decoded::Authenticated(request)) => {
            let AcceptedMinion { minion, requests, connections, .. } = &*request.sender;
            if permits.connection.is_none()
                && let Ok(permit) = Arc::clone(connections).try_acquire_owned()
            {
                permits.connection = Some(permit);
                connection.authenticated();
            }

            let count = cast::saturating::<u32>(1 + len / PERMIT_BYTES);
            let count = count.min(PERMITS_PER_REQUEST_MAX);
            permits.request = Arc::clone(requests).try_acquire_many_owned(count).ok();
            if permits.request.is_none() {
                let cause = "too many requests at a time";
                services.refuse(Reason::SessionCalls, minion.id.as_str(), cause);
                return None;
            }

            // From here on, the log names the minion for a panic, and not only its address.
            let id = minion.id.clone();
            let answering = async move {
                fault_point!("gateway.request.before");
                answer_minion(services, keys, request, len).await
            };
            isolate(Scope::Gateway, id, answering).await?
        }
        Err(Refusal(reason, cause)) => {
            services.refuse(reason, &network(peer), &cause);
            Some(bad_load())
        }
    }
}

fn decode(services: &Services, keys: &Keys, message: &[u8]) -> Result<Decoded, Refusal> {
    Ok(match Envelope::parse(message)? {
        Envelope::Ping => Decoded::Ping,
        Envelope::SignIn(request) => Decoded::SignIn(request),
        Envelope::Sealed(sealed) => Decoded::Authenticated(authenticate(services, keys, sealed)?),
    })
}

/// Checks that `sealed` is a new request of the accepted minion that it names, and decrypts it.
fn authenticate(
    services: &Services,
    keys: &Keys,
    sealed: SealedRequest,
) -> Result<Authenticated, Refusal> {
    let id = sealed.id.parse::<MinionId>();
    let id = id.map_err(|error| Refusal(Reason::GatewayMalformed, error.to_string()))?;
    let Some(sender) = services.accepted(&id) else {
        return Err(Refusal(Reason::NotAccepted, format!("{id} has no accepted stock key")));
    };

    let session = keys.session(&sender.minion.identity, sender.minion.ordinal);
    let request = sealed.open(&session)?;
    if !sender.verifies_token(&request.tok) {
        let cause = format!("the token of a request was not made with the key of {id}");
        return Err(Refusal(Reason::GatewayUnauthenticated, cause));
    }

    check_freshness(services, &sender, &request)
        .map_err(|cause| Refusal(Reason::GatewayReplay, cause))?;
    Ok(Authenticated { sender, request, session })
}

/// Checks that `request` is no replay, if a replay of it could do harm. Jobs and state runs do not
/// depend on the minion's clock, so that they can repair it.
fn check_freshness(
    services: &Services,
    sender: &AcceptedMinion,
    request: &Request,
) -> Result<(), String> {
    let id = &sender.minion.id;
    let cmd = request.cmd.as_str();
    if reads_files(cmd) || matches!(cmd, "_pillar" | "_master_tops" | "_mine_get" | "pub_ret") {
        return Ok(());
    }

    // During an unconfirmed jump of the masters' clocks, either of the two times may be right.
    let consensus = &services.context.consensus;
    let offset_from = |time: LogicalTime| (time.unix_micros() / 1_000_000).abs_diff(request.ts);
    let offset =
        offset_from(consensus.now()).min(offset_from(consensus.time_for(LogicalTime::ZERO)));
    if offset > CLOCK_OFFSET_MAX && !matches!(cmd, "_return" | "_register_resources") {
        return Err(format!("the time of a request of {id} is off by {offset} s; set its clock"));
    }
    if !sender.nonces.insert(request.nonce.as_str()) {
        return Err(format!("a request of {id} was repeated"));
    }
    Ok(())
}

/// Returns whether the request `cmd` reads the state tree or the master's options.
fn reads_files(cmd: &str) -> bool {
    files::COMMANDS.contains(&cmd) && cmd != "_file_recv"
}

/// Returns the reply to an authenticated request of `len` bytes, or `None` if this master cannot
/// serve it now.
async fn answer_minion(
    services: &Services,
    keys: Arc<Keys>,
    authenticated: Authenticated,
    len: usize,
) -> Option<Vec<u8>> {
    let Authenticated { sender, mut request, session } = authenticated;
    let context = &services.context;
    let minion = &sender.minion;

    let mut fields = std::mem::take(&mut request.fields);
    fields.insert("nonce".into(), request.nonce.as_str().into());

    // A state's `fire_event` has a `jid`. It ignores the reply, so an error would only make the
    // minion sign in again and repeat the event.
    let is_awaited_event = request.cmd == "_minion_event"
        && reports::is_direct_event(&fields)
        && !fields.contains_key("jid");
    let value = match dispatch(services, minion, &request.cmd, fields).await {
        Ok(value) => value,
        Err(CallError::Invalid(cause)) => {
            let logged = format!("{:.40}: {cause}", request.cmd);
            services.refuse(Reason::GatewayMalformed, minion.id.as_str(), &logged);

            // Salt would take `False` for an empty mine, an empty tree, the default options or a
            // sent event, so make the minion raise an error. Without a reply, it would keep its run
            // lock for minutes and repeat the request.
            if request.cmd == "_dir_list" {
                // This fails states that do not use the path at fault, so they must name it.
                packed::error(&cause)
            } else if request.cmd == "_mine_get" || reads_files(&request.cmd) || is_awaited_event {
                return Some(bad_load());
            } else {
                refusal(&request.cmd, &cause)
            }
        }
        Err(CallError::NotAccepted) => return Some(bad_load()),
        Err(CallError::NoQuorum | CallError::Unknown | CallError::Busy { .. }) => return None,
    };

    let iv = draw(&*context.io.entropy);
    let reply = if request.cmd == "_pillar" {
        let fresh = Crypticle::from_bytes(draw(&*context.io.entropy));
        let sender = Arc::clone(&sender);
        let seal = move || request.pillar_reply(&keys.master, &sender.key, value, &fresh, iv);
        services.sign_for(minion, seal).await.ok()?
    } else {
        request.reply(&session, &value, iv).map_err(crypto_failed).ok()?
    };

    let units = cast::saturating::<u32>(1 + (len + reply.len()) / UNIT_BYTES);
    context.sessions.throttle_stock(&minion.caller, units).await;
    Some(reply)
}

/// Returns the value of the reply that refuses the request `cmd` because of `cause`.
///
/// Salt would take `False` for a peer call that matches no minion, and would repeat the call after
/// a `bad load`. With this mapping, `publish.publish` raises an error, and `publish.runner` fails.
fn refusal(cmd: &str, cause: &str) -> Packed {
    if matches!(cmd, "minion_pub" | "minion_runner") {
        packed::from_json(&json!({"success": false, "error": cause}))
    } else {
        Packed::Boolean(false)
    }
}

/// Carries out the request `cmd` of `minion`, and returns the value of its reply.
async fn dispatch(
    services: &Services,
    minion: &Minion,
    cmd: &str,
    fields: Map,
) -> Result<Packed, CallError> {
    let Services { context, files, pillar, reports, .. } = services;
    match (cmd, queries::jid_of(&fields)) {
        ("_return", Some(jid)) => {
            receive_answer(services, minion, jid, fields).await.map(|()| Packed::Nil)
        }
        ("_pillar", _) => pillar.pillar(context, minion, fields).await,
        ("_master_tops", _) => pillar.tops(context, minion, fields).await,
        _ if files::COMMANDS.contains(&cmd) => files.handle(context, minion, cmd, fields).await,
        _ => reports.handle(&reports::Sender { context, files, pillar, minion }, cmd, fields).await,
    }
}

/// Handles the return of the query `jid`. Grains and cached returns are stored here, so that only a
/// short answer travels to the master that has asked. The minion could also have sent them unasked.
async fn receive_answer(
    services: &Services,
    minion: &Minion,
    jid: JobId,
    mut fields: Map,
) -> Result<(), CallError> {
    let Services { context, files, pillar, reports, .. } = services;
    let value = fields.remove("return").unwrap_or_default();
    let function = fields.get("fun").and_then(Value::as_str).unwrap_or_default();
    let finding = queries::finding(function, &value);

    match (function, value) {
        (queries::GRAINS, Value::Object(grains)) => {
            pillar::report_grains(context, minion, grains).await?;
        }
        (queries::FIND_CACHED_JOB, Value::Object(cached)) => {
            reports
                .handle(&reports::Sender { context, files, pillar, minion }, "_return", cached)
                .await?;
        }
        _ => {}
    }

    let process = if let Finding::Minion { process, .. } = finding { process } else { None };
    let answer = QueryAnswer { jid, minion: minion.id.clone(), identity: minion.identity, finding };
    services.queries.route(context, answer).await;
    if queries::is_probe(&fields) {
        reports.probed(context, minion, process).await;
    }
    Ok(())
}
