//! Accepts connections and passes their requests to the router, until cancelled.
//!
//! A client that already has its share of the connections is refused further ones. A client that
//! does not read its response is disconnected ([`super::stall`]).
//!
//! A panic ends only its request. Once the response has begun, it ends the connection instead.
//!
//! Each connection runs as a task on the caller's tracker. After cancellation, no new connection is
//! accepted and idle ones are closed. A request in progress gets [`DRAIN_TIMEOUT`] to finish.

use super::authorise::Caller;
use super::error::HttpError;
use super::panic::{ErrorFormat, json_error, panic_response, route_of};
use super::stall::WriteTimeoutStream;
use super::unread_body::UnreadBody;
use axum::Router;
use axum::extract::Request;
use axum::http::Extensions;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use saltern_api_types::ApiErrorCode;
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::FairBudget;
use saltern_consensus::admission::rejections::{Reason, RejectionLog};
use saltern_model::access::proof::{ChannelBinding, EXPORTER_LABEL};
use saltern_pubsub::congestion::Congestion;
use saltern_pubsub::zmq::{HttpConnection, source_network};
use saltern_system::lock::PrivateMutex;
use saltern_system::panic::{Scope, isolate};
use saltern_wire::limits::HANDSHAKE_TIMEOUT_MS;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, rustls};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

/// The maximum number of concurrent connections on one listener. A client may hold only as many as
/// remain free, so a single client gets at most half.
///
/// Each connection costs a file descriptor and up to [`HEADER_BYTES_MAX`] of memory. The limit
/// leaves a master's thousands of other descriptors for minions.
pub const CONNECTIONS_MAX: usize = 1024;

/// The maximum size of a request's headers, in bytes. No header of this API exceeds a few hundred
/// bytes.
const HEADER_BYTES_MAX: usize = 32 * 1024;

/// The maximum time that a connection may be idle before and between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum duration of an API request other than a stream. It covers a proposal with all its
/// retries, and the wait for this master to be up to date.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum time to wait for a request in progress when the master stops.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The idle time before the first TCP keepalive probe, and the interval between further probes.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The pause after a failed `accept`. The usual cause is a lack of file descriptors, which a busy
/// loop would not fix.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state that all connections of one API listener share.
#[derive(Clone)]
pub struct ConnectionContext {
    router: Router,
    /// The budget of concurrent connections, shared fairly among clients.
    slots: FairBudget<Client>,
    rejections: Arc<RejectionLog>,
    /// The format of the error for a request that has panicked.
    error_format: ErrorFormat,
    cancel: CancellationToken,
}

/// The latest request of a connection, by which the log names a response that panics.
#[derive(Clone, Default)]
struct LatestRoute(Arc<PrivateMutex<String>>);

impl fmt::Display for LatestRoute {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.lock())
    }
}

impl ConnectionContext {
    /// Creates a context whose connections are served by `router` until `cancel` is cancelled.
    /// Refused connections are counted in `rejections`.
    pub fn new(router: Router, rejections: Arc<RejectionLog>, cancel: CancellationToken) -> Self {
        let slots = FairBudget::new(CONNECTIONS_MAX);
        Self { router, slots, rejections, error_format: json_error, cancel }
    }

    /// Returns this context with another format for errors than that of the API.
    pub fn with_error_format(self, error_format: ErrorFormat) -> Self {
        Self { error_format, ..self }
    }

    /// Returns this context with another limit than [`CONNECTIONS_MAX`].
    pub fn with_connections_max(self, connections_max: usize) -> Self {
        Self { slots: FairBudget::new(connections_max), ..self }
    }

    /// Reserves one of the listener's connection slots for `client`. Returns `None`, and records
    /// the rejection, if the client already holds its fair share of them.
    fn reserve_slot(
        &self,
        client: &Client,
    ) -> Option<saltern_consensus::admission::budget::Reservation<Client>> {
        let slot = self.slots.take(client.clone(), 1);
        if slot.is_none() {
            self.rejections.count_and_report(Reason::ApiClient, &client.to_string());
        }
        slot
    }
}

/// The raw HTTP response for a client on the Unix socket that has too many connections. TLS
/// connections are closed without a response.
const TOO_MANY_CONNECTIONS_RESPONSE: &[u8] = b"HTTP/1.1 429 Too Many Requests\r\n\
                                              content-type: application/json\r\n\
                                              retry-after: 1\r\n\
                                              connection: close\r\n\
                                              content-length: 176\r\n\r\n\
                                              {\"error\":{\"code\":\"busy\",\"message\":\"this \
                                              client has too many open API connections; close \
                                              some\",\"remedy\":\"retry after the time in the \
                                              Retry-After header, or use another master\"}}";

/// Accepts connections on the Unix socket and serves each in a task on `tasks`, until the context
/// is cancelled. The caller is identified by the socket's peer credentials.
pub async fn serve_unix(listener: UnixListener, context: ConnectionContext, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = context.cancel.cancelled() => return,
        };

        match accepted.and_then(|(stream, _)| stream.peer_cred().map(|peer| (stream, peer))) {
            Ok((stream, peer)) => {
                let client = Client::Local { uid: peer.uid() };
                let Some(slot) = context.reserve_slot(&client) else {
                    // Respond without waiting for the request. The client will find the response in
                    // its socket buffer.
                    _ = stream.try_write(TOO_MANY_CONNECTIONS_RESPONSE);
                    continue;
                };

                // The Unix socket has no TLS, and so no channel binding (`None`).
                let connection = serve_connection(
                    stream,
                    Caller::Local { uid: peer.uid() },
                    None,
                    client,
                    context.clone(),
                );
                tasks.spawn(run_holding_slot(slot, connection));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the API's Unix socket; \
                                        retrying, but if this repeats, check the master's limit on \
                                        open files");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Accepts TLS connections and serves each in a task on `tasks`, until the context is cancelled.
/// `congestion` selects the TCP congestion control of each connection.
pub async fn serve_tls(
    listener: TcpListener,
    congestion: Congestion,
    tls: Arc<rustls::ServerConfig>,
    context: ConnectionContext,
    tasks: TaskTracker,
) {
    serve_tcp(listener, congestion, Some(tls), context, tasks).await;
}

/// Accepts connections like [`serve_tls`], but speaks plain HTTP if `tls` is `None`.
pub async fn serve_tcp(
    listener: TcpListener,
    congestion: Congestion,
    tls: Option<Arc<rustls::ServerConfig>>,
    context: ConnectionContext,
    tasks: TaskTracker,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = context.cancel.cancelled() => return,
        };

        match accepted {
            Ok((stream, peer)) => {
                let client = client_at(peer);

                // Close excess connections before spending any work on the TLS handshake.
                let Some(slot) = context.reserve_slot(&client) else { continue };
                set_socket_options(&stream);
                congestion.select(&stream);

                let context = context.clone();
                let Some(acceptor) = &acceptor else {
                    let connection =
                        serve_connection(stream, Caller::Remote { peer }, None, client, context);
                    tasks.spawn(run_holding_slot(slot, connection));
                    continue;
                };

                let handshake = acceptor.accept(stream);
                let connection = async move {
                    let timeout = Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
                    match tokio::time::timeout(timeout, handshake).await {
                        Ok(Ok(stream)) => {
                            // Token proofs are tied to this TLS session by its keying material.
                            let exported = stream.get_ref().1.export_keying_material(
                                [0; 32],
                                EXPORTER_LABEL,
                                None,
                            );
                            let binding = exported.ok().map(ChannelBinding);
                            serve_connection(
                                stream,
                                Caller::Remote { peer },
                                binding,
                                client,
                                context,
                            )
                            .await;
                        }
                        Ok(Err(error)) => {
                            tracing::debug!(%peer, %error, "TLS handshake with an API client \
                                                            failed")
                        }
                        Err(_) => {
                            tracing::debug!(%peer, "closed an API connection because its TLS \
                                                    handshake timed out")
                        }
                    }
                };

                tasks.spawn(run_holding_slot(slot, connection));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the API port; retrying, but \
                                        if this repeats, check the master's limit on open files");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves each of `connections` without TLS for at most `duration_max`, in a task on `tasks`, until
/// the context is cancelled.
pub async fn serve_plain(
    mut connections: mpsc::Receiver<HttpConnection>,
    duration_max: Duration,
    context: ConnectionContext,
    tasks: TaskTracker,
) {
    while let Some(Some((stream, peer))) =
        context.cancel.run_until_cancelled(connections.recv()).await
    {
        let client = client_at(peer);
        let Some(slot) = context.reserve_slot(&client) else { continue };
        let Ok(stream) = TcpStream::from_std(stream) else { continue };

        let connection =
            serve_connection(stream, Caller::Remote { peer }, None, client, context.clone());
        tasks.spawn(tokio::time::timeout(duration_max, run_holding_slot(slot, connection)));
    }
}

/// Copies the identity of the connection from a request's `extensions`, so that another request can
/// be made in process for the same client.
pub fn connection_of(extensions: &Extensions) -> Extensions {
    let mut connection = Extensions::new();
    if let (Some(caller), Some(client)) = (extensions.get::<Caller>(), extensions.get::<Client>()) {
        connection.insert(*caller);
        connection.insert(client.clone());
    }
    connection
}

/// Returns the identity under which a connection from `peer` counts towards the per-client
/// connection limit. All addresses of one IPv6 network count as one client.
pub(super) fn client_at(peer: SocketAddr) -> Client {
    Client::Remote(source_network(peer.ip()))
}

/// Enables `TCP_NODELAY` and keepalive on an accepted connection.
///
/// Errors are ignored, because a broken socket soon fails on use as well. Even without keepalive, a
/// vanished peer is noticed when it stops reading.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

/// Runs `connection` to its end, and then releases `slot`, its reservation under the connection
/// limit.
async fn run_holding_slot(
    slot: saltern_consensus::admission::budget::Reservation<Client>,
    connection: impl Future<Output = ()>,
) {
    connection.await;
    drop(slot);
}

/// Serves the HTTP requests of one connection until it closes or the context is cancelled.
///
/// `caller` identifies the peer for authentication, and `client` for resource limits. `binding` is
/// the TLS channel binding against which token proofs are checked, or `None` on the Unix socket.
async fn serve_connection<S>(
    stream: S,
    caller: Caller,
    binding: Option<ChannelBinding>,
    client: Client,
    context: ConnectionContext,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let ConnectionContext { router, rejections, error_format, cancel, slots: _ } = context;
    let latest_route = LatestRoute::default();

    // Attach the connection's identity to each request, for the middleware and the handlers.
    let request_client = client.clone();
    let request_route = latest_route.clone();
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let router = router.clone();
        let (head, incoming) = request.into_parts();
        let (unread_body, body) = UnreadBody::track(incoming);
        let mut request = Request::from_parts(head, body);
        request.extensions_mut().insert(caller);
        if let Some(binding) = binding {
            request.extensions_mut().insert(binding);
        }

        request.extensions_mut().insert(request_client.clone());

        *request_route.0.lock() = route_of(&request);
        let method = request.method().clone();
        let handling = isolate(Scope::Request, request_route.clone(), router.oneshot(request));
        async move {
            let response = match handling.await {
                Some(Ok(response)) => response,
                None => panic_response(&method, error_format),
            };
            unread_body.discard().await;
            Ok::<_, !>(response)
        }
    });

    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(WriteTimeoutStream::new(stream)), service);
    tokio::pin!(connection);

    // On cancellation, give a request in progress some time to finish.
    let serving = async {
        tokio::select! {
            result = connection.as_mut() => result,
            () = cancel.cancelled() => {
                connection.as_mut().graceful_shutdown();
                tokio::time::timeout(DRAIN_TIMEOUT, connection.as_mut()).await.unwrap_or(Ok(()))
            }
        }
    };

    // The connection also polls the body of each response, which is where streams do their work.
    if let Some(Err(error)) = isolate(Scope::Request, latest_route, serving).await {
        if is_stall(&error) {
            rejections.count_and_report(Reason::ApiSlowReader, &client.to_string());
        }
        tracing::debug!(?caller, %error, "API connection closed with an error");
    }
}

/// Returns whether a connection failed because its client did not read the response.
fn is_stall(error: &hyper::Error) -> bool {
    let cause =
        std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::TimedOut)
}

/// Returns the `NotFound` error for a request to an unknown path.
pub async fn no_such_path(request: Request) -> HttpError {
    let message = format!(
        "API route {} {} not found; see /v1/openapi.json for the available routes",
        request.method(),
        request.uri().path()
    );
    HttpError::new(ApiErrorCode::NotFound, message)
}

/// Returns the `Invalid` error for a request whose path does not support its method.
pub async fn no_such_method(request: Request) -> HttpError {
    let message = format!(
        "API path {} does not support the method {}; see /v1/openapi.json for the supported \
         methods",
        request.uri().path(),
        request.method()
    );
    HttpError::new(ApiErrorCode::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemClock;

    #[test]
    fn a_host_with_a_whole_ipv6_network_leaves_half_of_the_connections_to_others() {
        let context = ConnectionContext::new(
            Router::new(),
            RejectionLog::new(Arc::new(SystemClock::new())),
            CancellationToken::new(),
        );
        let enter =
            |peer: &str| context.reserve_slot(&client_at(peer.parse().expect("an address")));
        let held: Vec<_> = (0..CONNECTIONS_MAX)
            .filter_map(|host| enter(&format!("[2001:db8::{host:x}]:9")))
            .collect();
        assert_eq!(held.len(), CONNECTIONS_MAX / 2);
        assert!(enter("[2001:db8:0:1::1]:9").is_some() && enter("192.0.2.1:9").is_some());
    }
}
