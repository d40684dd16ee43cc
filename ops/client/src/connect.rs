//! Sends one HTTP request over one connection, with time limits.
//!
//! Connections are not reused, because masters limit their number and an operator's program sends
//! few requests. A connection's task ends when its [`Reply`] is dropped.

use crate::server::{Server, Token};
use crate::{AttemptError, ConnectionFailure};
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use saltern_api_types::endpoints::{EncodedCall, Method};
use saltern_api_types::{CA_HEADER, DEADLINE_HEADER, REQUEST_HEADER};
use saltern_model::access::proof::{ChannelBinding, EXPORTER_LABEL};
use saltern_wire::RequestId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::time::human;
use saltern_wire::trace::{TRACE_HEADER, TraceParent};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::task::AbortOnDropHandle;

/// The time limit for connecting and finishing the TLS handshake. It allows five round trips to the
/// other side of the world.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The time limit for the first byte of a response. It is longer than the 10 s for which a master
/// tries to commit a proposal, after which the master itself reports an unknown outcome.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(12_000);

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// An API request, which can be sent unchanged to any server.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    /// The HTTP method.
    pub method: Method,
    /// The path and query, already percent-encoded.
    pub target: String,
    /// The JSON body, if any.
    pub body: Option<Bytes>,
    /// The media type that the client expects in the response.
    pub accept: &'static str,
    /// The id of a write, by which the masters recognise retries. `None` for reads.
    pub request: Option<RequestId>,
    /// The id of the last received event, when resuming an event stream.
    pub last_event: Option<String>,
    /// The time that the operator is willing to wait for the response, if given. A master does not
    /// begin a request that the client has already abandoned.
    pub deadline: Option<Duration>,
    /// The trace that a submitted job belongs to, if any.
    pub trace: Option<TraceParent>,
}

impl ApiRequest {
    /// Returns the request for `call`, without a request id or a deadline.
    pub fn new(EncodedCall { method, target, body }: EncodedCall) -> Self {
        // A proxy may reject a write without a length, so every write has a body.
        let body = body.or_else(|| (method != Method::Get).then(|| b"null".to_vec()));
        let body = body.map(Bytes::from);
        let accept = "application/json";
        Self {
            method,
            target,
            body,
            accept,
            request: None,
            last_event: None,
            deadline: None,
            trace: None,
        }
    }
}

/// An HTTP response whose status has arrived and whose body is still to be read. Dropping it closes
/// the connection.
pub struct Reply {
    status: StatusCode,
    body: Incoming,
    _connection: AbortOnDropHandle<()>,
}

impl Reply {
    /// Returns whether the HTTP status is 2xx.
    pub fn is_success(&self) -> bool {
        self.status.is_success()
    }

    /// Returns the HTTP status code.
    pub fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// Returns the next chunk of the body, or `None` at its end. The item is an error if the
    /// connection broke.
    pub async fn chunk(&mut self) -> Option<Result<Bytes, AttemptError>> {
        loop {
            match self.body.frame().await? {
                Ok(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Some(Ok(data));
                    }
                }
                Err(error) => return Some(Err(from_hyper_error(&error, true))),
            }
        }
    }

    /// Reads the complete body.
    ///
    /// Fails if the body exceeds `bytes_max`, does not arrive within `timeout`, or is cut off.
    pub async fn bytes(self, bytes_max: usize, timeout: Duration) -> Result<Bytes, AttemptError> {
        match tokio::time::timeout(timeout, Limited::new(self.body, bytes_max).collect()).await {
            Ok(Ok(collected)) => Ok(collected.to_bytes()),
            Ok(Err(error)) => {
                Err(unreachable(format!("the response was interrupted: {error}"), true))
            }
            Err(_) => Err(unreachable(
                format!("timed out after {} s while reading the response", timeout.as_secs()),
                true,
            )),
        }
    }
}

/// Connects to `server`, sends `api_request` and waits for the response headers. An HTTP error
/// status is returned as a normal reply.
///
/// Fails if the connection cannot be opened or breaks, if the response does not begin in time, or
/// if the request cannot be encoded.
pub async fn send(server: &Server, api_request: &ApiRequest) -> Result<Reply, AttemptError> {
    send_stream(server, api_request, None).await
}

/// Connects to `server`, sends `api_request` and waits for the response headers. If `upload` is
/// set, it is streamed as the body, and the caller must limit the time to wait for the response.
///
/// Fails if the connection cannot be opened or breaks, if a time limit passes, or if the request
/// cannot be encoded.
pub(crate) async fn send_stream(
    server: &Server,
    api_request: &ApiRequest,
    upload: Option<Body>,
) -> Result<Reply, AttemptError> {
    match server {
        Server::Unix(path) => {
            let stream = connect_with_timeout(UnixStream::connect(path)).await?;

            // A plain Unix socket sends no token and demands no particular cluster CA.
            exchange(stream, api_request, upload, "localhost", None, &[]).await
        }
        Server::UnixWith { path, token, authorities } => {
            let stream = connect_with_timeout(UnixStream::connect(path)).await?;
            exchange(
                stream,
                api_request,
                upload,
                "localhost",
                token.as_ref().map(Token::bearer),
                authorities,
            )
            .await
        }
        Server::Https { address, tls, token } => {
            // Errors in this arm occur before any part of the request is sent.
            let sent = false;
            let name = ServerName::try_from(address.host().to_owned())
                .map_err(|_| unreachable("invalid host name for a TLS connection".into(), sent))?;
            let connector = tokio_rustls::TlsConnector::from(tls.clone());
            let open = async {
                let stream = TcpStream::connect((address.host(), address.port())).await?;
                stream.set_nodelay(true)?;
                connector.connect(name, stream).await
            };
            let stream = connect_with_timeout(open).await?;

            // Instead of the token, send a proof of it that is valid only in this TLS session.
            let exported = stream.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None);
            let binding =
                ChannelBinding(exported.map_err(|error| unreachable(error.to_string(), sent))?);
            let proof = token.as_ref().map(|token| token.header(&binding));
            exchange(stream, api_request, upload, &address.to_string(), proof, &[]).await
        }
    }
}

/// Awaits the connection attempt `open`. Fails if it returns an error or takes longer than
/// `CONNECT_TIMEOUT`.
async fn connect_with_timeout<S>(
    open: impl Future<Output = io::Result<S>>,
) -> Result<S, AttemptError> {
    match tokio::time::timeout(CONNECT_TIMEOUT, open).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(from_connect_error(&error)),
        Err(_) => Err(unreachable(
            format!("timed out after {} while connecting", human(CONNECT_TIMEOUT)),
            false,
        )),
    }
}

/// Sends `api_request` over the open `stream` and waits for the response headers. `upload`, if set,
/// replaces the JSON body and removes the time limit.
///
/// `host` and `authorization` are the values of those headers. Unless `authorities` is empty, the
/// master's cluster CA must have one of these fingerprints.
async fn exchange<S>(
    stream: S,
    api_request: &ApiRequest,
    upload: Option<Body>,
    host: &str,
    authorization: Option<String>,
    authorities: &[Fingerprint],
) -> Result<Reply, AttemptError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let timeout = if upload.is_some() { Duration::MAX } else { FIRST_BYTE_TIMEOUT };
    let request = build_http_request(api_request, host, authorization, authorities)?
        .map(|json| upload.unwrap_or_else(|| json.map_err(io::Error::other).boxed_unsync()));

    // `sent` tells the caller whether the request may have reached the server despite an error.
    let sent = false;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| from_hyper_error(&error, sent))?;

    // Drive the connection in a task. Its error can be ignored, because `send_request` reports it
    // too.
    let connection = AbortOnDropHandle::new(tokio::spawn(async move {
        let _ = connection.await;
    }));

    let sent = true;
    match tokio::time::timeout(timeout, sender.send_request(request)).await {
        Ok(Ok(response)) => {
            let (head, body) = response.into_parts();
            Ok(Reply { status: head.status, body, _connection: connection })
        }
        Ok(Err(error)) => Err(from_hyper_error(&error, sent)),
        Err(_) => Err(unreachable(
            format!("timed out after {} while waiting for a response", human(FIRST_BYTE_TIMEOUT)),
            sent,
        )),
    }
}

/// Builds the HTTP request for `api_request`. `host` and `authorization` are the values of those
/// headers. Unless `authorities` is empty, a header demands that the master's cluster CA has one of
/// these fingerprints.
///
/// Fails if the target or a header value is invalid.
fn build_http_request(
    api_request: &ApiRequest,
    host: &str,
    authorization: Option<String>,
    authorities: &[Fingerprint],
) -> Result<Request<Full<Bytes>>, AttemptError> {
    let mut builder = Request::builder()
        .method(api_request.method.as_str())
        .uri(&api_request.target)
        .header(HOST, host);
    builder = builder.header(ACCEPT, api_request.accept);

    // Add the optional headers.
    if api_request.body.is_some() {
        builder = builder.header(CONTENT_TYPE, "application/json");
    }
    if let Some(request) = api_request.request {
        builder = builder.header(REQUEST_HEADER, request.to_string());
    }
    if let Some(deadline) = api_request.deadline {
        builder = builder.header(DEADLINE_HEADER, deadline.as_millis().max(1).to_string());
    }
    if let Some(trace) = &api_request.trace {
        builder = builder.header(TRACE_HEADER, trace.as_str());
    }
    if let Some(last_event) = &api_request.last_event {
        builder = builder.header("last-event-id", last_event);
    }
    if !authorities.is_empty() {
        let fingerprints: Vec<String> = authorities.iter().map(Fingerprint::to_string).collect();
        builder = builder.header(CA_HEADER, fingerprints.join(","));
    }

    // Marking the credentials as sensitive keeps them out of debug output.
    if let Some(authorization) = authorization {
        let mut value = HeaderValue::try_from(authorization).map_err(|error| {
            AttemptError::Malformed(format!(
                "the API token contains characters that are invalid in an HTTP header: {error}; \
                 check that the token was copied correctly"
            ))
        })?;
        value.set_sensitive(true);
        builder = builder.header(AUTHORIZATION, value);
    }

    let body = Full::new(api_request.body.clone().unwrap_or_default());
    builder.body(body).map_err(|error| {
        AttemptError::Malformed(format!(
            "invalid API request for {:?}: {error}",
            api_request.target
        ))
    })
}

/// Converts an error from opening a connection, which includes the TLS handshake.
fn from_connect_error(error: &io::Error) -> AttemptError {
    // A CA that has the expected name but another key causes `BadSignature`.
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    if let Some(rustls::Error::InvalidCertificate(
        CertificateError::UnknownIssuer | CertificateError::BadSignature,
    )) = tls_error
    {
        let cause = "the master's CA does not match the expected CA".into();
        return AttemptError::Unreachable { cause, sent: false, kind: ConnectionFailure::WrongCa };
    }

    let kind = if error.kind() == io::ErrorKind::NotFound {
        ConnectionFailure::MissingSocket
    } else if error.kind() == io::ErrorKind::PermissionDenied {
        ConnectionFailure::Forbidden
    } else {
        ConnectionFailure::Other
    };
    AttemptError::Unreachable { cause: error.to_string(), sent: false, kind }
}

/// Builds a connection error. `sent` is whether the request may have reached the server.
fn unreachable(cause: String, sent: bool) -> AttemptError {
    AttemptError::Unreachable { cause, sent, kind: ConnectionFailure::Other }
}

/// Converts a hyper error to a connection error, including its source, which holds the details.
/// `sent` is whether the request may have reached the server.
fn from_hyper_error(error: &hyper::Error, sent: bool) -> AttemptError {
    let mut cause = error.to_string();
    if let Some(source) = std::error::Error::source(error) {
        cause = format!("{cause}: {source}");
    }
    unreachable(cause, sent)
}
