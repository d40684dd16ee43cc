//! A single HTTP request to a master's API, for `saltern-master join` and `saltern-master drain`.
//!
//! A master does not link the operators' client, and these two commands need none of its retries.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use saltern_api_types::REQUEST_HEADER;
use saltern_api_types::endpoints::{Call, EncodedCall};
use saltern_wire::RequestId;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends `call` over the connected `stream`, and returns the response's status and body.
///
/// Fails if the connection breaks, the response is not HTTP, or its body is larger than
/// [`API_BODY_BYTES_MAX`]. An error status is not a failure. The caller must set a timeout.
pub async fn send_call<R>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    call: Call<R>,
    request_id: Option<RequestId>,
) -> io::Result<(StatusCode, Bytes)> {
    let EncodedCall { method, target, body } = call.encode().map_err(io::Error::other)?;
    let mut builder = Request::builder()
        .method(method.as_str())
        .uri(target)
        .header(HOST, host)
        .header(CONTENT_TYPE, "application/json");
    if let Some(id) = request_id {
        builder = builder.header(REQUEST_HEADER, id.to_string());
    }

    let json = Bytes::from(body.unwrap_or_default());
    let request = builder.body(Full::new(json)).map_err(io::Error::other)?;

    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), API_BODY_BYTES_MAX).collect().await;
        io::Result::Ok((status, body.map_err(io::Error::other)?.to_bytes()))
    };

    // Drive the connection here, so that no task outlives this call. If the connection closes
    // first, everything that it received is already buffered for the exchange.
    tokio::pin!(exchange);

    tokio::select! {
        response = &mut exchange => response,
        closed = connection => match closed {
            Ok(()) => exchange.await,
            Err(error) => Err(io::Error::other(error)),
        },
    }
}
