//! Attacks without credentials on a master's TLS ports: the mesh port for other masters (4510) and
//! the API port for operators (4511).

use super::testbed::{
    AttackRng, MasterAddresses, StrikeOutcome, Testbed, send_and_await_close, trickle,
};
use anyhow::Context;
use saltern_client::tls::{Trust, client};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, rustls};

/// The maximum time that a master may take to answer a request or to close an unwanted connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(45);

/// The idle time after which an event stream is assumed to have delivered all its pending events.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// A kind of attack on a master's mesh port or API port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsAttack {
    /// Random bytes instead of a TLS handshake.
    Rubbish,
    /// HTTP without TLS.
    Plain,
    /// A TLS record that is sent one byte at a time.
    SlowTls,
    /// A connection that sends nothing.
    Silent,
    /// A TLS connection to the mesh port without a master's client certificate.
    NoCertificate,
    /// An HTTP request whose headers never end.
    HugeHead,
    /// An HTTP request that announces a body of one gigabyte.
    HugeBody,
    /// An HTTP request whose headers are sent one byte at a time.
    SlowHead,
    /// An HTTP request that sends nearly all of the largest allowed body and then stalls.
    SlowBody,
}

/// All attacks on the TLS ports, each with its name in the report.
pub const TLS_ATTACKS: [(TlsAttack, &str); 9] = [
    (TlsAttack::Rubbish, "rubbish for TLS"),
    (TlsAttack::Plain, "HTTP without TLS"),
    (TlsAttack::SlowTls, "slow TLS"),
    (TlsAttack::Silent, "silence for TLS"),
    (TlsAttack::NoCertificate, "mesh without certificate"),
    (TlsAttack::HugeHead, "endless request head"),
    (TlsAttack::HugeBody, "body of a gigabyte"),
    (TlsAttack::SlowHead, "slow request head"),
    (TlsAttack::SlowBody, "request body that stops"),
];

/// Returns the first 300 bytes of a TLS record that announces a ClientHello of 400 bytes.
fn partial_client_hello() -> Vec<u8> {
    let mut bytes = vec![22, 3, 1, 1, 0x94, 1, 0, 1, 0x90, 3, 3];
    bytes.resize(300, 7);
    bytes
}

/// A TLS client without a client certificate, for sending raw HTTP requests to masters.
pub struct RawTlsClient(TlsConnector);

impl RawTlsClient {
    /// Creates a client that trusts the CA of the cluster under attack.
    ///
    /// Fails if the TLS configuration cannot be built.
    pub fn new(testbed: &Testbed) -> anyhow::Result<Self> {
        let config = client(&Trust::Fingerprint(testbed.ca))?;
        Ok(Self(TlsConnector::from(Arc::<rustls::ClientConfig>::new(config))))
    }

    /// Connects to `to` from a random source address and completes the TLS handshake within ten
    /// seconds.
    async fn connect(
        &self,
        to: SocketAddr,
        rng: &mut AttackRng,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let stream = rng.connect(to).await.context("no connection")?;
        let name = ServerName::IpAddress(to.ip().into());
        Ok(tokio::time::timeout(Duration::from_secs(10), self.0.connect(name, stream)).await??)
    }

    /// Sends one HTTP request and returns the stream, from which the caller can read the response.
    /// `head` is the request line and any extra headers, without a trailing line break.
    ///
    /// Fails if the connection, the TLS handshake or the write fails.
    pub async fn send(
        &self,
        to: SocketAddr,
        head: &str,
        body: &str,
        rng: &mut AttackRng,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let mut stream = self.connect(to, rng).await?;
        let common_headers = format!(
            "Host: master\r\nOrigin: https://master\r\nConnection: close\r\nContent-Length: {}",
            body.len()
        );
        stream.write_all(format!("{head}\r\n{common_headers}\r\n\r\n{body}").as_bytes()).await?;
        Ok(stream)
    }

    /// Sends one HTTP request and returns the status code and the full response, including its
    /// headers. An event stream is read until it goes idle.
    ///
    /// Fails if the request cannot be sent or no status line arrives.
    pub async fn request(
        &self,
        to: SocketAddr,
        head: &str,
        body: &str,
        rng: &mut AttackRng,
    ) -> anyhow::Result<(u16, String)> {
        let mut stream = self.send(to, head, body, rng).await?;

        // Read until the master closes the connection. An event stream never closes, so wait only
        // briefly for more of it.
        let mut response = Vec::with_capacity(64 * 1024);
        let mut read_timeout = CLOSE_TIMEOUT;
        while let Ok(Ok(1..)) =
            tokio::time::timeout(read_timeout, stream.read_buf(&mut response)).await
        {
            if String::from_utf8_lossy(&response).contains("content-type: text/event-stream") {
                read_timeout = STREAM_IDLE_TIMEOUT;
            }
        }

        let response = String::from_utf8_lossy(&response).into_owned();
        let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok((
            status.with_context(|| {
                format!("no answer to {}", head.lines().next().unwrap_or_default())
            })?,
            response,
        ))
    }

    /// Performs one attack of the given kind on a random master and returns its outcome.
    pub async fn attack(
        &self,
        kind: TlsAttack,
        testbed: &Testbed,
        rng: &mut AttackRng,
    ) -> StrikeOutcome {
        let target = rng.choose(&testbed.targets);
        let either_port = rng.choose(&[target.mesh, target.api]);
        match kind {
            // Random bytes instead of a TLS handshake.
            TlsAttack::Rubbish => {
                let len = rng.number(5..5000);
                send_and_await_close(testbed, rng.connect(either_port).await, &rng.rubbish(len))
                    .await
            }

            // Unencrypted HTTP on a TLS port.
            TlsAttack::Plain => {
                let request = b"POST /v1/jobs HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}";
                send_and_await_close(testbed, rng.connect(either_port).await, request).await
            }

            // A handshake that arrives very slowly and never completes.
            TlsAttack::SlowTls => {
                trickle(
                    testbed,
                    rng.connect(either_port).await,
                    &partial_client_hello(),
                    Duration::from_millis(200),
                )
                .await
            }

            // A connection that sends nothing.
            TlsAttack::Silent => {
                send_and_await_close(testbed, rng.connect(either_port).await, &[]).await
            }
            TlsAttack::NoCertificate
            | TlsAttack::HugeHead
            | TlsAttack::HugeBody
            | TlsAttack::SlowHead
            | TlsAttack::SlowBody => {
                let outcome = tokio::select! {
                    outcome = self.attack_over_tls(kind, target, rng) => outcome,
                    () = testbed.over.cancelled() => return StrikeOutcome::Cancelled,
                };
                outcome.unwrap_or(StrikeOutcome::Unreached)
            }
        }
    }

    /// Performs one of the attacks that need a TLS handshake first, and returns whether the master
    /// closed the connection in time.
    ///
    /// Fails if the API port cannot be reached.
    async fn attack_over_tls(
        &self,
        kind: TlsAttack,
        target: MasterAddresses,
        rng: &mut AttackRng,
    ) -> anyhow::Result<StrikeOutcome> {
        if kind == TlsAttack::NoCertificate {
            // In TLS 1.3 a client learns of its rejection only after its side of the handshake is
            // done, so the connection may seem to succeed.
            let Ok(mut stream) = self.connect(target.mesh, rng).await else {
                return Ok(StrikeOutcome::Closed);
            };

            // Send a small length-prefixed frame to the port for other masters. The write may fail,
            // because only the close matters.
            let _ = stream.write_all(&[0, 0, 0, 4, 1, 2, 3, 4]).await;
            return Ok(wait_for_close(&mut stream).await);
        }

        // Send the abusive request. A failed write means that the master has closed the connection.
        let mut stream = self.connect(target.api, rng).await?;
        match kind {
            // Send 800 kB of header lines.
            TlsAttack::HugeHead => {
                let _ = stream.write_all(b"GET /v1/minions HTTP/1.1\r\nHost: x\r\n").await;
                let line = [b"X-Long: ".as_slice(), &[b'a'; 8000], b"\r\n"].concat();
                for _ in 0..100 {
                    if stream.write_all(&line).await.is_err() {
                        return Ok(StrikeOutcome::Closed);
                    }
                }
            }

            // Announce a body of 1 GiB, and send its first 16 MB.
            TlsAttack::HugeBody => {
                let _ = stream.write_all(&post_head(1 << 30)).await;
                for _ in 0..1000 {
                    if stream.write_all(&[b' '; 16_384]).await.is_err() {
                        return Ok(StrikeOutcome::Closed);
                    }
                }
            }

            // Send an unfinished request head, one byte at a time.
            TlsAttack::SlowHead => {
                for byte in b"GET /v1/minions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer x\r\nX-A: aaaaaaaaaaaaaaaaa"
                {
                    if stream.write_all(&[*byte]).await.is_err() || stream.flush().await.is_err() {
                        return Ok(StrikeOutcome::Closed);
                    }
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            }

            // Send most of the announced body, and then stall.
            TlsAttack::SlowBody => {
                let _ = stream.write_all(&post_head(1_000_000)).await;
                let _ = stream.write_all(&vec![b' '; 990_000]).await;
            }
            // These kinds were handled above or by the caller.
            TlsAttack::Rubbish
            | TlsAttack::Plain
            | TlsAttack::SlowTls
            | TlsAttack::Silent
            | TlsAttack::NoCertificate => {}
        }

        Ok(wait_for_close(&mut stream).await)
    }
}

/// Returns the HTTP request line and headers of a job submission that announces a body of `len`
/// bytes.
fn post_head(len: usize) -> Vec<u8> {
    format!(
        "POST /v1/jobs HTTP/1.1\r\n\
         Host: x\r\n\
         Content-Type: application/json\r\n\
         Content-Length: {len}\r\n\
         \r\n"
    )
    .into_bytes()
}

/// Reads and discards data until the master closes the connection or the time limit passes.
async fn wait_for_close(stream: &mut TlsStream<TcpStream>) -> StrikeOutcome {
    let mut buffer = [0; 4096];
    let drain = async { while let Ok(1..) = stream.read(&mut buffer).await {} };
    match tokio::time::timeout(CLOSE_TIMEOUT, drain).await {
        Ok(()) => StrikeOutcome::Closed,
        Err(_) => StrikeOutcome::LeftOpen,
    }
}
