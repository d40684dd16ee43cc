//! Tests the client with the real `curl` and a server on this machine.

use crate::{HttpError, Response, send};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};

const TIMEOUT: Duration = Duration::from_secs(30);

const RESPONSE_BYTES_MAX: usize = 1000;

/// Sends a GET request to `port` on this machine, past any proxy of the environment.
async fn get(port: u16, timeout: Duration) -> Result<Response, HttpError> {
    let options = [("url", format!("http://127.0.0.1:{port}/")), ("noproxy", "*".into())];
    send(&options, timeout, RESPONSE_BYTES_MAX).await
}

/// Sends a GET request to a server that responds with `status` and `body`.
async fn get_from_server(status: u16, body: &str) -> Result<Response, HttpError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}

        let head = format!("HTTP/1.1 {status} Test\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        std::future::pending().await
    };

    tokio::select! {
        response = get(listener.local_addr().unwrap().port(), TIMEOUT) => response,
        response = serve => response,
    }
}

#[tokio::test]
async fn only_a_status_in_the_200s_is_a_success() {
    let created = get_from_server(201, "done").await.unwrap();
    let moved = get_from_server(302, "").await.unwrap();

    assert_eq!(created.into_success().unwrap(), b"done");
    assert!(matches!(moved.into_success(), Err(HttpError::Status(302))));
}

#[tokio::test]
async fn a_response_beyond_the_limit_is_too_large() {
    let error = get_from_server(200, &"x".repeat(RESPONSE_BYTES_MAX)).await.unwrap_err();

    assert!(matches!(error, HttpError::ResponseTooLarge(_)), "{error}");
    assert_eq!(
        error.to_string(),
        "cannot run curl on the master: its output exceeds the limit of 1000 bytes"
    );
}

#[tokio::test]
async fn a_silent_server_is_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();

    let port = listener.local_addr().unwrap().port();
    let error = get(port, Duration::from_secs(1)).await.unwrap_err();

    assert!(matches!(error, HttpError::TimedOut(_)), "{error}");
    assert_eq!(error.to_string(), "cannot run curl on the master: timed out after 1 s");
}

#[tokio::test]
async fn a_port_without_a_listener_is_a_refused_connection() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();

    let error = get(socket.local_addr().unwrap().port(), TIMEOUT).await.unwrap_err();

    assert!(matches!(error, HttpError::ConnectionRefused(_)), "{error}");
}

#[tokio::test]
async fn a_line_break_in_the_url_is_an_invalid_request() {
    let options = [("url", "http://a/\nb".to_owned())];

    let error = send(&options, TIMEOUT, RESPONSE_BYTES_MAX).await.unwrap_err();

    assert!(matches!(error, HttpError::InvalidRequest(_)), "{error}");
}
