//! A fake master for tests. It is an HTTP server on a Unix socket (or any other stream) that
//! responds through a handler function and records all requests.

use bytes::Bytes;
use futures::StreamExt;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// An HTTP request that the fake master received.
#[derive(Debug, Clone)]
pub struct RecordedRequest {
    /// The method and URI, as `METHOD /path?query`.
    pub line: String,
    /// The `saltern-request` header, which identifies a write so that retries can be deduplicated.
    pub request_id: Option<String>,
    /// The value of the `authorization` header.
    pub bearer: Option<String>,
    /// The `last-event-id` header, with which a client resumes a stream.
    pub last_event: Option<String>,
    /// The JSON body, or null if the body is empty.
    pub body: Value,
}

/// The fake master's reaction to a request.
pub enum Reply {
    /// A response with this HTTP status and JSON body.
    Json(u16, Value),
    /// A stream of server-sent events, and the way in which the stream continues after them. A
    /// string is sent as a message that has only this id.
    Events(Vec<Value>, StreamEnding),
    /// No response at all, as from a frozen master.
    Silence,
    /// A connection that is closed without a response, as when a master dies.
    Hangup,
}

/// The behaviour of a fake event stream after its last event.
pub enum StreamEnding {
    /// The connection breaks before the response is complete.
    Break,
    /// The stream stays open but sends nothing more.
    Silence,
    /// The stream ends normally.
    End,
}

/// A fake master that listens on a Unix socket. It stops accepting connections when dropped.
pub struct FakeMaster {
    /// The path of the Unix socket.
    pub path: PathBuf,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    _task: AbortOnDropHandle<()>,
}

impl FakeMaster {
    /// Starts a fake master on the Unix socket `dir/name`. `handler` chooses the reply to each
    /// request.
    pub fn start(
        dir: &Path,
        name: &str,
        handler: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let path = dir.join(name);
        let listener = tokio::net::UnixListener::bind(&path).expect("the socket is free");
        let service = FakeApiService::new(handler);
        let requests = service.requests.clone();

        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("accepts");
                tokio::spawn(service.clone().serve(stream));
            }
        });
        Self { path, requests, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the `--server=…` option that points `saltern` at this fake master.
    pub fn server_option(&self) -> String {
        format!("--server=unix://{}", self.path.display())
    }

    /// Returns the requests that this fake master has received, oldest first.
    pub fn requests(&self) -> Vec<RecordedRequest> {
        self.requests.lock().clone()
    }
}

/// The HTTP service of a fake master: a request handler and a record of the requests. Clones share
/// both.
#[derive(Clone)]
pub struct FakeApiService {
    handler: Arc<dyn Fn(&RecordedRequest) -> Reply + Send + Sync>,
    /// The requests received so far, oldest first.
    pub requests: Arc<Mutex<Vec<RecordedRequest>>>,
}

impl FakeApiService {
    /// Creates a service that replies with `handler` and has recorded no requests yet.
    pub fn new(handler: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static) -> Self {
        Self { handler: Arc::new(handler), requests: Arc::default() }
    }

    /// Serves HTTP requests on `stream` until the connection closes.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(self, stream: S) {
        let service = service_fn(move |request| self.clone().respond(request));
        // Ignore connection errors, since a client may disconnect at any time.
        let _ = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    /// Records `request` and produces the reply that the handler chooses. Returning an error makes
    /// hyper close the connection.
    async fn respond(
        self,
        request: Request<Incoming>,
    ) -> Result<Response<UnsyncBoxBody<Bytes, io::Error>>, io::Error> {
        let header = |name: &str| {
            request.headers().get(name).map(|value| value.to_str().expect("text").to_owned())
        };
        let line = format!("{} {}", request.method(), request.uri());
        let request_id = header("saltern-request");
        let bearer = header("authorization");
        let last_event = header("last-event-id");
        let body = request.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
        let body = if body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&body).expect("JSON")
        };

        let recorded = RecordedRequest { line, request_id, bearer, last_event, body };
        self.requests.lock().push(recorded.clone());

        match (self.handler)(&recorded) {
            Reply::Json(status, value) => {
                let body = Full::new(Bytes::from(value.to_string()))
                    .map_err(|never| match never {})
                    .boxed_unsync();
                Ok(Response::builder().status(status).body(body).expect("a response"))
            }

            // Send server-sent events, and then break, stall or end the stream.
            Reply::Events(events, stream_ending) => {
                let to_frame = |event: Value| {
                    let text = match event.as_str() {
                        Some(id) => format!("id: {id}\n\n"),
                        None => format!("data: {event}\n\n"),
                    };
                    Ok(Frame::data(Bytes::from(text)))
                };
                let events =
                    futures::stream::iter(events.into_iter().map(to_frame).collect::<Vec<_>>());
                let ending = match stream_ending {
                    StreamEnding::Break => {
                        futures::stream::iter([Err(io::Error::other("dies"))]).boxed()
                    }
                    StreamEnding::Silence => futures::stream::pending().boxed(),
                    StreamEnding::End => futures::stream::empty().boxed(),
                };

                // A pause lets the events reach the client before the connection breaks. It yields
                // no item.
                let pause =
                    futures::stream::once(tokio::time::sleep(std::time::Duration::from_millis(50)));
                let pause = pause.filter_map(|()| async { None });
                Ok(Response::new(StreamBody::new(events.chain(pause).chain(ending)).boxed_unsync()))
            }
            Reply::Silence => std::future::pending().await,
            Reply::Hangup => Err(io::Error::other("dies")),
        }
    }
}

/// Returns a successful API response with `value` in the API's envelope. The envelope says that
/// master `m1` responded, at a fixed time and at Raft log index (`revision`) 7.
pub fn ok_reply(value: Value) -> Reply {
    Reply::Json(
        200,
        json!({"log_index": 7, "as_of": 1_795_392_390_290_128_u64, "master": "m1", "value": value}),
    )
}

/// Returns an API error response with the error `code`, the `message` and a matching HTTP status.
pub fn error_reply(code: &str, message: &str) -> Reply {
    let status = match code {
        "invalid" => 400,
        "denied" => 401,
        "not_found" | "no_match" => 404,
        _ => 503,
    };
    Reply::Json(status, json!({"error": {"code": code, "message": message, "remedy": ""}}))
}

/// Returns the response to `GET /v1/config` of a cluster with the default settings. Its masters are
/// of a later version, which has one more setting.
pub fn settings_reply() -> Reply {
    let mut settings = json!(saltern_model::settings::Settings::default());
    settings["a_later_setting"] = json!(true);
    ok_reply(settings)
}
