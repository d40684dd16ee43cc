//! Requests that take as long as they take: a push of a gigabyte, a fetch of remotes.

use crate::connect::{self, Ask};
use crate::{AttemptError, Client, ClientError, Server, answer_of, verdict};
use futures::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use saltern_wire::api::{Answer, ApiError, ApiErrorCode};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

/// How often a master that has not answered yet is asked whether it lives.
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// Probes in a row that it may miss.
const MISSES_MAX: u32 = 2;

impl Client {
    /// Posts a question that is too long for a URL. It writes nothing, so its outcome is never
    /// unknown.
    pub async fn query<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &saltern_wire::Value,
    ) -> Result<Answer<T>, ClientError> {
        self.exchange(&Ask { body: Some(body.to_string().into()), ..ask(Method::POST, path) }).await
    }

    /// Posts `body` to the server that answered last, and to no other. Waits for as long as that
    /// master lives. For requests that are harmless to repeat.
    pub async fn upload<T: DeserializeOwned>(
        &mut self,
        target: &str,
        body: impl AsyncRead + Send + 'static,
    ) -> Result<Answer<T>, ClientError> {
        let server = self.servers.get(self.at).ok_or_else(|| verdict(Vec::new(), None))?;
        let body =
            StreamBody::new(ReaderStream::with_capacity(body, 64 * 1024).map_ok(Frame::data))
                .boxed_unsync();
        let sent = async {
            answer_of(connect::send_stream(server, &ask(Method::POST, target), Some(body)).await?)
                .await
        };
        let answered: Result<Answer<T>, _> = tokio::select! {
            answered = sent => answered,
            silence = until_silent(server) => Err(silence),
        };

        match answered {
            Ok(answer) => {
                self.revision = self.revision.max(answer.revision);
                Ok(answer)
            }
            Err(error) if error.is_unsure() => {
                let message = format!(
                    "the outcome is unknown, {server} did not confirm it: repeat the command"
                );
                Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Unknown, message) })
            }
            Err(error) => Err(verdict(vec![(server.to_string(), error)], None)),
        }
    }
}

async fn until_silent(server: &Server) -> AttemptError {
    let mut misses = 0;
    while misses < MISSES_MAX {
        tokio::time::sleep(PROBE_EVERY).await;
        misses = if connect::send(server, &ask(Method::GET, "/livez")).await.is_ok() {
            0
        } else {
            misses + 1
        };
    }
    AttemptError::Unreachable { cause: "it is silent".into(), sent: true, forbidden: false }
}

fn ask(method: Method, target: &str) -> Ask {
    Ask {
        method,
        target: target.into(),
        body: None,
        request: None,
        last_event: None,
        patience: None,
    }
}
