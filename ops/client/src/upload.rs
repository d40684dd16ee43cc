//! Requests with large bodies or without a time limit, such as pushing a gigabyte of files or
//! fetching Git remotes.

use crate::connect::{self, ApiRequest};
use crate::sse::EventStream;
use crate::{
    AttemptError, Client, ClientError, Server, decode_response, encode, read_error_response,
    summarize_errors,
};
use futures::TryStreamExt;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use saltern_api_types::endpoints::{
    Call, CheckLiveness, EncodedCall, Endpoint, Events, SlowAnswer,
};
use saltern_api_types::{Answer, ApiError, ApiErrorCode};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

/// The time between two liveness probes of a master that has not responded to an upload yet.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The number of consecutive failed liveness probes after which an upload is abandoned.
const MISSES_MAX: u32 = 2;

impl Client {
    /// Sends a read-only query that is too long for a URL as the body of a POST request. It writes
    /// nothing, so it has no request id.
    ///
    /// Fails if no master responds, if the response is an API error, or if it cannot be decoded.
    pub async fn query<T: DeserializeOwned>(
        &mut self,
        call: Call<Answer<T>>,
    ) -> Result<Answer<T>, ClientError> {
        self.exchange(&ApiRequest::new(encode(call)?)).await
    }

    /// Sends a large read-only query to the server that responded last, and returns the stream of
    /// events that answers it. Waits for the stream for as long as that master responds to liveness
    /// probes, and never asks a second master, which would do the same expensive work.
    ///
    /// Fails if the master is unreachable or returns an error.
    pub async fn query_events<T>(
        &mut self,
        call: Call<Events<T>>,
    ) -> Result<EventStream<T>, ClientError> {
        let server =
            self.servers.get(self.current).ok_or_else(|| summarize_errors(Vec::new(), None))?;
        let mut request = self.read_request(encode(call)?);
        let body = Full::new(request.body.take().unwrap_or_default());
        let body = body.map_err(std::io::Error::other).boxed_unsync();

        let send = async {
            let reply = connect::send_stream(server, &request, Some(body)).await?;
            if reply.is_success() {
                Ok(EventStream::new(reply))
            } else {
                Err(read_error_response(reply).await)
            }
        };
        let result = tokio::select! {
            result = send => result,
            silence = until_silent(server) => Err(silence),
        };
        result.map_err(|error| summarize_errors(vec![(server.to_string(), error)], None))
    }

    /// Streams `body` with `call` to the server that responded last, without failover. Waits
    /// for as long as that master responds to liveness probes. Use this only for requests that are
    /// harmless to repeat.
    ///
    /// Fails with the code [`ApiErrorCode::Unknown`] if the master may have received the request
    /// but did not confirm it. Also fails if the master is unreachable or returns an error.
    pub async fn upload<T: DeserializeOwned>(
        &mut self,
        call: impl Into<Call<SlowAnswer<T>>>,
        body: impl AsyncRead + Send + 'static,
    ) -> Result<Answer<T>, ClientError> {
        let server =
            self.servers.get(self.current).ok_or_else(|| summarize_errors(Vec::new(), None))?;
        let request = ApiRequest { body: None, ..ApiRequest::new(encode(call.into())?) };
        let body =
            StreamBody::new(ReaderStream::with_capacity(body, 64 * 1024).map_ok(Frame::data))
                .boxed_unsync();

        // Wait for the response, unless the master stops responding to probes first.
        let send = async {
            decode_response(connect::send_stream(server, &request, Some(body)).await?).await
        };
        let result: Result<Answer<T>, _> = tokio::select! {
            result = send => result,
            silence = until_silent(server) => Err(silence),
        };

        match result {
            Ok(answer) => {
                self.log_index = self.log_index.max(answer.log_index);
                Ok(answer)
            }
            Err(error) if error.may_have_written() => {
                let message = format!(
                    "the outcome is unknown: {server} did not confirm the upload; repeat the \
                     command"
                );
                Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Unknown, message) })
            }
            Err(error) => Err(summarize_errors(vec![(server.to_string(), error)], None)),
        }
    }
}

/// Probes `server` periodically, and returns an error once `MISSES_MAX` probes in a row have
/// failed.
async fn until_silent(server: &Server) -> AttemptError {
    let probe =
        EncodedCall { method: CheckLiveness::METHOD, target: CheckLiveness.path(), body: None };
    let probe = ApiRequest::new(probe);
    let mut misses = 0;
    while misses < MISSES_MAX {
        tokio::time::sleep(PROBE_INTERVAL).await;
        misses = if connect::send(server, &probe).await.is_ok() { 0 } else { misses + 1 };
    }
    AttemptError::Unreachable {
        cause: "the master stopped responding during the upload".into(),
        sent: true,
        kind: crate::ConnectionFailure::Other,
    }
}
