//! Runs the benchmark's writes on NATS JetStream, if it is installed: a file-backed stream with
//! three replicas on this machine.
//!
//! The guarantees differ from Saltern's. JetStream acknowledges a message once a majority of the
//! replicas holds it, and by default syncs to disk only after two minutes (see `sync_interval` in
//! JetStream's configuration reference at nats.io). Versions from 2.10 support
//! `sync_interval: always`, which is used where available. The printed product name shows which
//! mode was measured.

use super::writers::{Writer, measure_write_rate};
use crate::peer::{MEMBERS, Peer};
use anyhow::Context;
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The longest wait until the NATS cluster is able to create a stream.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for one reply from NATS.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two attempts to create the stream.
const POLL: Duration = Duration::from_millis(200);

/// The size of each published message, in bytes.
const VALUE_BYTES: usize = 256;

/// The maximum size of a reply, in bytes. A stream's description takes only a few hundred.
const REPLY_BYTES_MAX: usize = 64 * 1024;

/// The prefix of the subject on which a connection receives replies.
const INBOX: &str = "_INBOX.saltern";

/// A running NATS cluster of three members with one replicated stream.
pub struct Nats {
    peer: Peer,
    /// The client port of the stream's leader.
    port: u16,
}

impl Nats {
    /// Starts a NATS cluster in `dir` and creates the stream. Returns `None` if NATS is not
    /// installed.
    ///
    /// Fails if the start script cannot be run or the stream cannot be created in time.
    pub async fn start(dir: &Path) -> anyhow::Result<Option<Self>> {
        let Some(peer) = Peer::start("nats", dir)? else { return Ok(None) };
        let made = tokio::time::timeout(START_TIMEOUT, create_stream(&peer.ports)).await;
        Ok(Some(Self {
            peer,
            port: made.context("no stream can be made: the members do not find each other")?,
        }))
    }

    /// Returns the product name that is printed with measurements of NATS.
    pub fn name(&self) -> &'static str {
        self.peer.name
    }

    /// Publishes with `writers` concurrent writers for `duration`, and returns the messages per
    /// second. Each writer waits for an acknowledgement before its next message.
    ///
    /// Fails if a connection fails or a message is not acknowledged.
    pub async fn publish(
        &self,
        writers: u32,
        duration: Duration,
        clock: &(impl Clock + Clone + 'static),
    ) -> anyhow::Result<f64> {
        let port = self.port;
        measure_write_rate(writers, duration, clock, |number| async move {
            let subject = format!("bench.{number}");
            let value = "x".repeat(VALUE_BYTES);
            Ok(NatsWriter { connection: Connection::open(port).await?, subject, value })
        })
        .await
    }
}

/// A benchmark writer that repeatedly publishes one message to NATS.
struct NatsWriter {
    connection: Connection,
    subject: String,
    value: String,
}

impl Writer for NatsWriter {
    async fn write(&mut self) -> anyhow::Result<()> {
        let reply = self.connection.request(&self.subject, &self.value).await?;
        anyhow::ensure!(reply["seq"].is_number(), "a message was not taken: {reply}");
        Ok(())
    }
}

/// Creates the stream, retrying until that succeeds, and returns the client port of the stream's
/// leader. A client of any other member would measure an extra hop.
async fn create_stream(ports: &[u16]) -> u16 {
    let config = json!({
        "name": "BENCH",
        "subjects": ["bench.*"],
        "num_replicas": MEMBERS,
        "storage": "file",
    });
    loop {
        if let Ok(mut connection) = Connection::open(ports[0]).await
            && let Ok(reply) =
                connection.request("$JS.API.STREAM.CREATE.BENCH", &config.to_string()).await
            && let Some(leader) = reply["cluster"]["leader"].as_str()
            && let Some(number) =
                leader.strip_prefix("nats-").and_then(|number| number.parse::<usize>().ok())
            && let Some(port) = ports.get(number)
        {
            return *port;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A minimal NATS client connection that has one request in flight at a time.
struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    async fn open(port: u16) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self { stream: BufReader::new(stream) };
        let mut greeting = String::new();
        connection.stream.read_line(&mut greeting).await?;
        anyhow::ensure!(greeting.starts_with("INFO "), "that is no nats-server: {greeting}");
        let hello = format!(
            "CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {} 1\r\n",
            connection.inbox()?
        );
        connection.stream.write_all(hello.as_bytes()).await?;
        Ok(connection)
    }

    /// Returns this connection's reply subject, which its local port makes unique.
    fn inbox(&self) -> std::io::Result<String> {
        Ok(format!("{INBOX}.{}", self.stream.get_ref().local_addr()?.port()))
    }

    /// Publishes `body` to `subject` and waits for the JSON reply.
    async fn request(&mut self, subject: &str, body: &str) -> anyhow::Result<Value> {
        let message = format!("PUB {subject} {} {}\r\n{body}\r\n", self.inbox()?, body.len());
        self.stream.write_all(message.as_bytes()).await?;
        tokio::time::timeout(REPLY_TIMEOUT, self.read_reply()).await.context("no answer in time")?
    }

    /// Reads protocol lines until a message arrives, and returns its JSON payload. Answers the
    /// server's pings meanwhile.
    async fn read_reply(&mut self) -> anyhow::Result<Value> {
        loop {
            let mut line = String::new();
            anyhow::ensure!(
                self.stream.read_line(&mut line).await? > 0,
                "the member has closed the connection"
            );
            if line.starts_with("PING") {
                self.stream.write_all(b"PONG\r\n").await?;
                continue;
            }
            let Some(rest) = line.strip_prefix("MSG ") else {
                anyhow::ensure!(!line.starts_with("-ERR"), "the member says {line}");
                continue;
            };

            // The last field of a `MSG` line is the payload's length. A CRLF follows the payload.
            let len: usize = rest
                .split_whitespace()
                .next_back()
                .and_then(|len| len.parse().ok())
                .context("a message without length")?;
            anyhow::ensure!(
                len <= REPLY_BYTES_MAX,
                "an answer of {len} bytes: at most {REPLY_BYTES_MAX} are taken"
            );
            let mut body = vec![0; len + 2];
            self.stream.read_exact(&mut body).await?;
            return Ok(serde_json::from_slice(&body[..len])?);
        }
    }
}
