//! A client for the masters' HTTP API, which fails over between masters.
//!
//! ```text
//!   request ─▶ server 1 is frozen ─▶ server 2 has no quorum ─▶ server 3 responds ─▶ result
//! ```
//!
//! A request is a call of an endpoint that [`saltern_api_types::endpoints`] declares, as in
//! `client.send(ShowJob { jid })`. The declaration determines the type of the response.
//!
//! The client tries its servers in order. If a server is silent for a while, the client also sends
//! the request to the next one, and uses the first response. An event stream stays with one server
//! until it breaks, and the caller then opens a new one.
//!
//! Failover is safe for three reasons:
//! - Every write uses one request id for all of its attempts. A retry at any master finds the first
//!   result instead of writing twice.
//! - Every read sends the newest log index that the client has seen, so a master never
//!   shows older state than the previous one did.
//! - A token never crosses the network. After verifying an `https` server's certificate, the client
//!   sends a proof of the token that is valid only on that connection.
//!
//! The client does not use plain `http`, and it limits the size of responses. It never reports an
//! unknown outcome as a definite failure. If a write may have happened but no master confirmed it,
//! the error is [`ApiErrorCode::Unknown`] and names the request id with which to find out.

pub mod connect;
mod login;
pub mod server;
pub mod sse;
pub mod tls;
mod upload;

pub use server::{Server, ServerAddress};

use connect::{ApiRequest, Reply};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_api_types::endpoints::{Call, Download, EncodedCall, Events, Method};
use saltern_api_types::{Answer, ApiError, ApiErrorBody, ApiErrorCode};
use saltern_wire::io::{Entropy, draw};
use saltern_wire::trace::TraceParent;
use saltern_wire::{Decoder, LogIndex, RequestId};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of rounds over all servers for one request. Another round is tried only after
/// an error that may pass quickly (unknown outcome or busy), or if the server may be a load
/// balancer. A write whose outcome is still unknown then gets [`UNKNOWN_OUTCOME_TIMEOUT`] more.
const ROUNDS_MAX: u32 = 3;

/// The pause before the second round over all servers. The pause before the third round is twice as
/// long. A leader election takes about this long on a LAN.
const ROUND_PAUSE: Duration = Duration::from_millis(400);

/// The time for which a write with an unknown outcome is repeated before the client gives up. The
/// usual cause is that the leader has died. With the slowest timing profile, `geo`, writes were
/// measured to pause for up to 5.6 s. The rest leaves time for further elections after split votes.
const UNKNOWN_OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a server may be silent before the request is also sent to the next server. A
/// frozen master accepts connections but never responds.
const HEDGE_AFTER: Duration = Duration::from_millis(2_000);

/// The remaining time to wait for silent servers, once the request was sent to all servers and one
/// of them has responded with an error such as "no quorum".
const SILENT_SERVER_GRACE: Duration = Duration::from_millis(1_000);

/// The maximum size of a response body, in bytes. It must hold the returns of one large job.
pub const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The time limit for receiving the rest of a response body once the response has begun.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why an API request failed, after the client has tried all servers that might help.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No server responded.
    #[error("{}", no_response_message(.tried, *.connected, *.kind))]
    Unreachable {
        /// Whether a master may have received the request without responding.
        connected: bool,
        /// The kind of failure, which selects the advice in the message.
        kind: ConnectionFailure,
        /// The address of each server that was tried, with its error message.
        tried: Vec<(String, String)>,
    },
    /// The Unix sockets exist, but this user has no permission to connect to them.
    #[error(
        "this user is not allowed to connect to the master's socket:{}\n\
         Run as root, or join the group that owns the socket.",
        format_server_errors(.tried)
    )]
    Forbidden {
        /// The address of each server that was tried, with its error message.
        tried: Vec<(String, String)>,
    },
    /// The request failed with an API error, or the outcome of a write is unknown.
    #[error("{failure}")]
    Refused {
        /// The error code and message.
        failure: ApiError,
    },
    /// The server's response does not follow the API.
    #[error(
        "unexpected response from {server}: {cause}; check that the address is that of a Saltern \
         master's API, and that both sides have the same version"
    )]
    Malformed {
        /// The address of the server.
        server: String,
        /// The problem with the response.
        cause: String,
    },
}

impl ClientError {
    /// Returns whether the same request could succeed later.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { failure } => !is_final(failure.code),
            Self::Forbidden { .. } | Self::Malformed { .. } => false,
        }
    }
}

/// Formats each server and its error on an indented line of its own.
fn format_server_errors(tried: &[(String, String)]) -> String {
    tried.iter().map(|(server, cause)| format!("\n  {server}: {cause}")).collect()
}

/// The kind of a failed connection. Each kind needs different advice for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionFailure {
    /// The Unix socket does not exist.
    MissingSocket,
    /// The operating system denied this user access to the socket.
    Forbidden,
    /// The server's certificate is not signed by the CA that the client trusts.
    WrongCa,
    /// Any other failure, such as a refused connection or a timeout.
    Other,
}

/// The failure of one attempt to send a request to one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptError {
    /// The server could not be reached, or the connection broke.
    Unreachable {
        /// The error message.
        cause: String,
        /// Whether the request may have reached the server.
        sent: bool,
        /// The kind of failure.
        kind: ConnectionFailure,
    },
    /// The server responded with an API error.
    Refused(ApiError),
    /// The response does not follow the API, or the request could not be encoded.
    Malformed(String),
}

impl AttemptError {
    /// Returns whether the error is transient, so that trying all servers again soon may succeed.
    fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Refused(ApiError { code: ApiErrorCode::Unknown | ApiErrorCode::Busy, .. })
        )
    }

    /// Returns whether a write may have taken effect despite this error.
    fn may_have_written(&self) -> bool {
        match self {
            Self::Unreachable { sent, .. } => *sent,
            Self::Refused(failure) => failure.code == ApiErrorCode::Unknown,
            Self::Malformed(_) => false,
        }
    }
}

/// Returns whether every master would respond with the error `code`, so that trying another one is
/// pointless.
fn is_final(code: ApiErrorCode) -> bool {
    match code {
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Unknown
        | ApiErrorCode::Busy
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => false,
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => true,
    }
}

/// An API client for one operator and one cluster, which fails over between the cluster's masters.
#[derive(Clone)]
pub struct Client {
    servers: Vec<Server>,
    /// The index of the server that responded last. The next request tries it first.
    current: usize,
    /// The newest log index seen in any response. Reads send it so that they never get older state.
    log_index: LogIndex,
    entropy: Arc<dyn Entropy>,
    /// The request id that the operator gave in order to repeat a write whose outcome was unknown.
    /// Only the first write uses it.
    request: Option<RequestId>,
    /// The time that the operator is willing to wait for a response, if given. It is sent to the
    /// masters as a deadline.
    deadline: Option<Duration>,
    /// The trace that the submitted jobs belong to, if any.
    trace: Option<TraceParent>,
    /// Whether every read must be confirmed as current by a majority of masters.
    consistent: bool,
    /// Whether the next connection to the same server may lead to another master.
    may_be_balanced: bool,
}

impl Client {
    /// Creates a client that tries `servers` in the given order. If `request` is set, the first
    /// write uses it as its request id instead of a random one.
    pub fn new(
        servers: Vec<Server>,
        entropy: Arc<dyn Entropy>,
        request: Option<RequestId>,
    ) -> Self {
        Self {
            servers,
            current: 0,
            log_index: LogIndex(0),
            entropy,
            request,
            deadline: None,
            trace: None,
            consistent: false,
            may_be_balanced: false,
        }
    }

    /// Sets how long the caller waits for a response. Later requests send this deadline along, so
    /// that a master does not begin a request that the caller has abandoned.
    pub fn set_deadline(&mut self, deadline: Duration) {
        self.deadline = Some(deadline);
    }

    /// Makes the jobs that [`Self::send`] submits a part of `trace`, or of no trace.
    pub fn set_trace(&mut self, trace: Option<TraceParent>) {
        self.trace = trace;
    }

    /// Sets whether later reads must be confirmed as current by a majority of masters.
    pub fn set_consistent(&mut self, consistent: bool) {
        self.consistent = consistent;
    }

    /// Treats a single HTTPS server as a possible load balancer. The client then retries a request,
    /// with the same request id, after every failure that another master might not have. This has
    /// no effect on a client with several servers or with a Unix socket.
    pub fn allow_balancer(&mut self) {
        self.may_be_balanced = matches!(self.servers.as_slice(), [Server::Https { .. }]);
    }

    /// Returns the address of the server that responded last.
    pub fn server(&self) -> String {
        self.servers.get(self.current).map(Server::to_string).unwrap_or_default()
    }

    /// Returns whether any master has responded successfully to this client.
    pub fn has_had_response(&self) -> bool {
        self.log_index > LogIndex(0)
    }

    /// Returns the number of configured servers.
    pub fn server_count(&self) -> usize {
        self.servers.len()
    }

    /// Makes the next request start with the next server. Call this when a stream from the current
    /// server has broken.
    pub fn skip_current_server(&mut self) {
        self.current = (self.current + 1) % self.servers.len().max(1);
    }

    /// Sends `call` and decodes the answer. Every call but a GET request is a write. Its retries
    /// share a request id, so it happens at most once.
    ///
    /// Fails if no master responds, if the response is an API error, or if it cannot be decoded.
    /// The code [`ApiErrorCode::Unknown`] means that a write may have happened.
    pub async fn send<T: DeserializeOwned>(
        &mut self,
        call: impl Into<Call<Answer<T>>>,
    ) -> Result<Answer<T>, ClientError> {
        let call = encode(call.into())?;
        let api_request = if call.method == Method::Get {
            self.read_request(call)
        } else {
            ApiRequest { request: Some(self.next_request_id()), ..ApiRequest::new(call) }
        };
        let trace = self.trace.clone();
        self.exchange(&ApiRequest { deadline: self.deadline, trace, ..api_request }).await
    }

    /// Returns `N` unpredictable bytes, for secrets that are generated on the operator's machine.
    pub fn random_bytes<const N: usize>(&self) -> [u8; N] {
        draw(self.entropy.as_ref())
    }

    /// Opens the stream of server-sent events that answers `call`. To resume a stream, pass the id
    /// of the last received event as `last_event`.
    ///
    /// Fails if no master responds or the response is an API error.
    pub async fn events<T>(
        &mut self,
        call: impl Into<Call<Events<T>>>,
        last_event: Option<String>,
    ) -> Result<sse::EventStream<T>, ClientError> {
        let api_request = self.read_request(encode(call.into())?);
        let api_request = ApiRequest { accept: "text/event-stream", last_event, ..api_request };
        self.open(&api_request).await.map(sse::EventStream::new)
    }

    /// Sends `call` and returns the response, whose body the caller reads in chunks.
    ///
    /// Fails if no master responds or the response is an API error.
    pub async fn download<F>(
        &mut self,
        call: impl Into<Call<Download<F>>>,
    ) -> Result<Reply, ClientError> {
        let api_request = self.read_request(encode(call.into())?);
        self.open(&api_request).await
    }

    /// Returns the id for a new write: the operator's for the first write, and then random ones.
    pub fn next_request_id(&mut self) -> RequestId {
        self.request.take().unwrap_or_else(|| RequestId::from_bytes(draw(self.entropy.as_ref())))
    }

    /// Sends `call` to an endpoint that may read or write. A write needs `request`, and sending it
    /// again with the same id asks for its result.
    ///
    /// Fails if no master responds or the response is an error.
    pub async fn send_with_id<T: DeserializeOwned>(
        &mut self,
        call: Call<Answer<T>>,
        request: Option<RequestId>,
    ) -> Result<Answer<T>, ClientError> {
        let api_request = self.read_request(encode(call)?);
        self.exchange(&ApiRequest { request, deadline: self.deadline, ..api_request }).await
    }

    /// Sends `api_request` with failover, and returns a successful response with its body unread.
    async fn open(&mut self, api_request: &ApiRequest) -> Result<Reply, ClientError> {
        self.send_with_failover(api_request, async |server, api_request| {
            let reply = connect::send(server, api_request).await?;
            if reply.is_success() { Ok(reply) } else { Err(read_error_response(reply).await) }
        })
        .await
    }

    /// Sends `api_request` with failover and decodes the JSON response. Records the response's Raft
    /// log index, so that later reads never see older state.
    async fn exchange<T: DeserializeOwned>(
        &mut self,
        api_request: &ApiRequest,
    ) -> Result<Answer<T>, ClientError> {
        let answer: Answer<T> = self
            .send_with_failover(api_request, async |server, api_request| {
                decode_response(connect::send(server, api_request).await?).await
            })
            .await?;
        self.log_index = self.log_index.max(answer.log_index);
        Ok(answer)
    }

    /// Builds the request of a read. Adds to `call` the newest Raft log index that the client has
    /// seen, and `consistent=true` if reads must be confirmed by a majority.
    fn read_request(&self, mut call: EncodedCall) -> ApiRequest {
        if self.log_index > LogIndex(0) {
            call = call.with_parameter("log_index", &self.log_index.to_string());
        }

        // The call may ask for that itself, and a master refuses a repeated parameter.
        let mut parameters = call.target.split(['?', '&']);
        if self.consistent && !parameters.any(|parameter| parameter == "consistent=true") {
            call = call.with_parameter("consistent", "true");
        }
        ApiRequest::new(call)
    }

    /// Calls `attempt` on the servers until one succeeds, beginning with the server that responded
    /// last. After transient errors, it tries all servers again, for up to `ROUNDS_MAX` rounds.
    /// If a write may have taken effect, it is then repeated with the same request id for up to
    /// `UNKNOWN_OUTCOME_TIMEOUT`, so that the next leader can report its outcome.
    ///
    /// Fails at once on an error that every master would return, and otherwise with a summary of
    /// the servers' errors.
    async fn send_with_failover<R>(
        &mut self,
        api_request: &ApiRequest,
        attempt: impl AsyncFn(&Server, &ApiRequest) -> Result<R, AttemptError>,
    ) -> Result<R, ClientError> {
        let mut maybe_written = Vec::new();
        let mut tried = Vec::new();
        for round in 0..ROUNDS_MAX {
            tokio::time::sleep(ROUND_PAUSE * round).await;
            match self.try_each_server(api_request, &attempt).await {
                RoundResult::Answered(index, answer) => {
                    self.current = index;
                    return Ok(answer);
                }
                RoundResult::Refused(index, failure) => {
                    self.current = index;
                    return Err(ClientError::Refused { failure });
                }
                RoundResult::Failed(errors) => tried = errors,
            }

            // Remember the attempts that may have written, even if a later round fails differently.
            if tried.iter().any(|(_, error)| error.may_have_written()) {
                maybe_written =
                    tried.iter().filter(|(_, error)| error.may_have_written()).cloned().collect();
            }

            // Try again only if that can help. Behind a load balancer (`may_be_balanced`), the next
            // connection may reach another master.
            if !self.may_be_balanced && !tried.iter().any(|(_, error)| error.is_transient()) {
                break;
            }
        }

        // Only writes have a request id. If any attempt of a write may have taken effect, its
        // outcome is unknown, even if other attempts wrote nothing.
        if api_request.request.is_none() || maybe_written.is_empty() {
            return Err(summarize_errors(tried, None));
        }

        // The next leader can resolve the outcome by the request id. Abandoning an attempt at the
        // timeout loses nothing, because the outcome is unknown already.
        let resolved = self.repeat_until_resolved(api_request, &attempt);
        let Ok((index, result)) = tokio::time::timeout(UNKNOWN_OUTCOME_TIMEOUT, resolved).await
        else {
            return Err(summarize_errors(maybe_written, api_request.request));
        };

        self.current = index;
        result.map_err(|failure| ClientError::Refused { failure })
    }

    /// Tries all servers again and again, until one succeeds or returns an error that every master
    /// would return. Returns that server's index and its result. The caller must limit the time.
    async fn repeat_until_resolved<R>(
        &self,
        api_request: &ApiRequest,
        attempt: &impl AsyncFn(&Server, &ApiRequest) -> Result<R, AttemptError>,
    ) -> (usize, Result<R, ApiError>) {
        loop {
            tokio::time::sleep(ROUND_PAUSE).await;
            match self.try_each_server(api_request, attempt).await {
                RoundResult::Answered(index, answer) => return (index, Ok(answer)),
                RoundResult::Refused(index, failure) => return (index, Err(failure)),
                RoundResult::Failed(_) => {}
            }
        }
    }

    /// Calls `attempt` on each server at most once, until one succeeds or returns an error that
    /// every master would return.
    ///
    /// The next server is tried when an attempt fails or has been silent for [`HEDGE_AFTER`]. A
    /// silent attempt keeps running and may still finish first.
    async fn try_each_server<R>(
        &self,
        api_request: &ApiRequest,
        attempt: &impl AsyncFn(&Server, &ApiRequest) -> Result<R, AttemptError>,
    ) -> RoundResult<R> {
        // `untried` is a stack of server indices, with the server that responded last on top.
        let count = self.servers.len();
        let mut untried: Vec<usize> =
            (0..count).rev().map(|step| (self.current + step) % count).collect();
        let mut in_flight = FuturesUnordered::new();
        let mut tried = Vec::new();

        loop {
            if in_flight.is_empty() && untried.is_empty() {
                return RoundResult::Failed(tried);
            }

            // Wait for an attempt to finish, or until it is time to try the next server. With no
            // server left, the wait is limited only if a master has already returned an error.
            let any_refused =
                tried.iter().any(|(_, error)| matches!(error, AttemptError::Refused(_)));
            let timeout =
                if any_refused && untried.is_empty() { SILENT_SERVER_GRACE } else { HEDGE_AFTER };
            let use_timeout = !in_flight.is_empty() && (any_refused || !untried.is_empty());
            let finished = tokio::select! {
                biased;
                Some(finished) = in_flight.next() => Some(finished),
                () = tokio::time::sleep(timeout), if use_timeout => None,
                else => None,
            };

            match finished {
                Some((index, Ok(answer))) => return RoundResult::Answered(index, answer),
                Some((index, Err(AttemptError::Refused(failure)))) if is_final(failure.code) => {
                    return RoundResult::Refused(index, failure);
                }
                Some((index, Err(error))) => tried.push((self.servers[index].to_string(), error)),
                None if untried.is_empty() => {
                    // Give up on the silent servers, which may have received the request.
                    let cause = "timed out waiting for a response from the master".to_owned();
                    tried.push((
                        "others".into(),
                        AttemptError::Unreachable {
                            cause,
                            sent: true,
                            kind: ConnectionFailure::Other,
                        },
                    ));
                    return RoundResult::Failed(tried);
                }

                // No attempt has finished, so start one on the next server.
                None => {}
            }

            if let Some(index) = untried.pop() {
                in_flight
                    .push(async move { (index, attempt(&self.servers[index], api_request).await) });
            }
        }
    }
}

/// The result of trying each server once for a request.
enum RoundResult<R> {
    /// The server with this index responded successfully.
    Answered(usize, R),
    /// The server with this index returned an error that every other master would return too.
    Refused(usize, ApiError),
    /// All servers failed. The list holds each server's address and error.
    Failed(Vec<(String, AttemptError)>),
}

/// Combines the errors of all servers in `tried` into one error for the operator. `maybe_written`
/// is the request id of a write that may have taken effect, if there is one.
fn summarize_errors(
    tried: Vec<(String, AttemptError)>,
    maybe_written: Option<RequestId>,
) -> ClientError {
    let causes: Vec<(String, String)> = tried
        .iter()
        .map(|(server, error)| match error {
            AttemptError::Unreachable { cause, .. } | AttemptError::Malformed(cause) => {
                (server.clone(), cause.clone())
            }
            AttemptError::Refused(failure) => (server.clone(), failure.message.clone()),
        })
        .collect();

    // An unknown outcome has priority, because the operator must not assume that the write failed.
    if let Some(request) = maybe_written {
        let message = format!(
            "the outcome is unknown: the change may or may not have been made:{}\n\
             Repeat the same command with --request-id {request} to find out; the change is never \
             made twice.",
            format_server_errors(&causes)
        );
        return ClientError::Refused { failure: ApiError::new(ApiErrorCode::Unknown, message) };
    }

    // Otherwise prefer a master's API error to connection errors.
    let refused = tried.iter().find_map(|(_, error)| match error {
        AttemptError::Refused(failure) => Some(failure.code),
        AttemptError::Unreachable { .. } | AttemptError::Malformed(_) => None,
    });

    if let Some(code) = refused {
        let message = match tried.as_slice() {
            [(_, AttemptError::Refused(failure))] => failure.message.clone(),
            _ => format!("the request failed on every master:{}", format_server_errors(&causes)),
        };
        return ClientError::Refused { failure: ApiError::new(code, message) };
    }

    if let [(server, AttemptError::Malformed(cause))] = tried.as_slice() {
        return ClientError::Malformed { server: server.clone(), cause: cause.clone() };
    }

    let failed_with = |wanted: ConnectionFailure| {
        let has_kind = |error: &AttemptError| match error {
            AttemptError::Unreachable { kind, .. } => *kind == wanted,
            AttemptError::Refused(_) | AttemptError::Malformed(_) => false,
        };
        tried.iter().filter(|(_, error)| has_kind(error)).count()
    };
    let all_failed_with = |wanted| !tried.is_empty() && failed_with(wanted) == tried.len();

    // Report missing permissions if they were the cause at every server.
    if all_failed_with(ConnectionFailure::Forbidden) {
        return ClientError::Forbidden { tried: causes };
    }

    // One server with the wrong CA is enough, because the client trusts the same CA for all.
    let kind = if failed_with(ConnectionFailure::WrongCa) > 0 {
        ConnectionFailure::WrongCa
    } else if all_failed_with(ConnectionFailure::MissingSocket) {
        ConnectionFailure::MissingSocket
    } else {
        ConnectionFailure::Other
    };

    ClientError::Unreachable {
        connected: tried.iter().any(|(_, error)| error.may_have_written()),
        kind,
        tried: causes,
    }
}

/// Builds the message for a request to which no master responded. `connected` is whether a master
/// may have received the request. Otherwise `kind` selects the advice.
fn no_response_message(
    tried: &[(String, String)],
    connected: bool,
    kind: ConnectionFailure,
) -> String {
    let tried = format_server_errors(tried);
    if connected {
        return format!(
            "no master responded:{tried}\n\
             A master received the request, but is overloaded, frozen or has stopped. Try again, \
             or specify other masters with --server or SALTERN_SERVER."
        );
    }

    let advice = match kind {
        ConnectionFailure::MissingSocket => {
            "Start saltern-master on this machine, or specify masters with --server or \
             SALTERN_SERVER."
        }
        ConnectionFailure::WrongCa => {
            "Check --ca-fingerprint or --ca-file. To find the right fingerprint, run `saltern \
             cluster status` on a master. The right file is ca.pem in a master's data directory."
        }
        ConnectionFailure::Forbidden | ConnectionFailure::Other => {
            "Check that these masters are running and reachable, or specify other masters with \
             --server or SALTERN_SERVER."
        }
    };
    format!("no master is reachable:{tried}\n{advice}")
}

/// Returns the parts of `call`. Fails if its query or its body cannot be represented in JSON.
fn encode<R>(call: Call<R>) -> Result<EncodedCall, ClientError> {
    call.encode().map_err(|failure| ClientError::Refused { failure })
}

/// Reads the complete body of `reply` and decodes it as JSON. Fails if the HTTP status is an error,
/// or if the body is incomplete or malformed.
async fn decode_response<T: DeserializeOwned>(reply: Reply) -> Result<Answer<T>, AttemptError> {
    if !reply.is_success() {
        return Err(read_error_response(reply).await);
    }
    let bytes = reply.bytes(ANSWER_BYTES_MAX, ANSWER_TIMEOUT).await?;
    Decoder::ANSWER.json(&bytes).map_err(|error| AttemptError::Malformed(error.to_string()))
}

/// Reads the body of an error response and converts it to an `AttemptError`.
async fn read_error_response(reply: Reply) -> AttemptError {
    /// The maximum size of an error response, in bytes. It holds only a message.
    const REFUSAL_BYTES_MAX: usize = 256 * 1024;
    let status = reply.status();
    let bytes = match reply.bytes(REFUSAL_BYTES_MAX, ANSWER_TIMEOUT).await {
        Ok(bytes) => bytes,
        Err(error) => return error,
    };

    match Decoder::ANSWER.json::<ApiErrorBody>(&bytes) {
        Ok(body) => AttemptError::Refused(body.error),
        Err(_) => {
            let text: String = String::from_utf8_lossy(&bytes).chars().take(200).collect();
            AttemptError::Malformed(format!("HTTP status {status}, {:?}", text.trim()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable(sent: bool) -> AttemptError {
        AttemptError::Unreachable {
            cause: "connection refused".into(),
            sent,
            kind: ConnectionFailure::Other,
        }
    }

    fn refused(code: ApiErrorCode) -> AttemptError {
        AttemptError::Refused(ApiError::new(code, "no quorum: 1 of 3 masters answers"))
    }

    /// Summarizes the errors `tried` of numbered servers, as for a write that may have happened if
    /// `maybe_written` is set.
    fn summarize(tried: Vec<AttemptError>, maybe_written: bool) -> ClientError {
        let named = tried
            .into_iter()
            .enumerate()
            .map(|(n, error)| (format!("unix:///m{n}"), error))
            .collect();
        summarize_errors(named, maybe_written.then(|| RequestId::from_bytes([7; 16])))
    }

    #[test]
    fn the_summary_reports_the_most_significant_error() {
        let all_down = summarize(vec![unreachable(false), unreachable(false)], false);
        assert!(
            matches!(&all_down, ClientError::Unreachable { tried, .. } if tried.len() == 2),
            "{all_down}"
        );
        assert!(all_down.to_string().contains("unix:///m1: connection refused"), "{all_down}");

        let no_quorum = summarize(vec![unreachable(false), refused(ApiErrorCode::NoQuorum)], false);
        let ClientError::Refused { failure } = &no_quorum else { panic!("{no_quorum}") };
        assert_eq!(failure.code, ApiErrorCode::NoQuorum);
        assert!(failure.message.contains("1 of 3 masters answers"), "{no_quorum}");

        let unknown = summarize(vec![unreachable(true), refused(ApiErrorCode::NoQuorum)], true);
        let ClientError::Refused { failure } = &unknown else { panic!("{unknown}") };
        assert_eq!(failure.code, ApiErrorCode::Unknown);
        assert!(
            failure.message.contains(&format!("--request-id {}", "07".repeat(16))),
            "{unknown}"
        );

        let locked = AttemptError::Unreachable {
            cause: "Permission denied".into(),
            sent: false,
            kind: ConnectionFailure::Forbidden,
        };
        assert!(matches!(summarize(vec![locked], false), ClientError::Forbidden { .. }));
    }

    #[test]
    fn only_errors_that_another_master_might_not_have_are_retried() {
        for code in [
            ApiErrorCode::NoQuorum,
            ApiErrorCode::Unknown,
            ApiErrorCode::Busy,
            ApiErrorCode::Internal,
        ] {
            assert!(!is_final(code), "{code:?}");
        }

        for code in [
            ApiErrorCode::Invalid,
            ApiErrorCode::NotFound,
            ApiErrorCode::NoMatch,
            ApiErrorCode::Denied,
            ApiErrorCode::Forbidden,
            ApiErrorCode::Conflict,
        ] {
            assert!(is_final(code), "{code:?}");
        }

        assert!(unreachable(true).may_have_written() && !unreachable(false).may_have_written());
    }

    #[test]
    fn only_a_missing_socket_suggests_starting_a_local_master() {
        let message = |kind| {
            let error = AttemptError::Unreachable { cause: "failed".into(), sent: false, kind };
            summarize(vec![error], false).to_string()
        };

        assert!(message(ConnectionFailure::MissingSocket).contains("Start saltern-master"));
        for kind in [ConnectionFailure::WrongCa, ConnectionFailure::Other] {
            assert!(!message(kind).contains("Start saltern-master"), "{kind:?}");
        }
    }
}
