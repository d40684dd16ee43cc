//! The same writes on NATS JetStream, where it is installed: a stream with three replicas in files,
//! beside each other on this machine.
//!
//! **What is compared.** JetStream acknowledges a message that a majority of the replicas holds;
//! its disk syncs follow, by default after two minutes (`sync_interval`, nats.io's documentation of
//! JetStream's configuration). Versions from 2.10 know `sync_interval: always`, which is asked for
//! where it is understood: the figure's name says which of the two was measured.

use super::writers::{Writer, rate};
use crate::peer::{MEMBERS, Peer};
use anyhow::Context;
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// How long they may take until a stream can be made.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// How long one answer may take.
const ANSWER_PATIENCE: Duration = Duration::from_secs(20);

/// Pause between two looks.
const POLL: Duration = Duration::from_millis(200);

/// Bytes of a message.
const VALUE_BYTES: usize = 256;

/// Bytes of an answer: what is told of a stream has some hundreds.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Where a connection hears answers.
const INBOX: &str = "_INBOX.saltern";

/// Three members with one stream.
pub struct Nats {
    peer: Peer,
    port: u16,
}

impl Nats {
    /// Starts the members in `dir` and makes the stream; `None` if NATS is not installed.
    pub async fn start(dir: &Path) -> anyhow::Result<Option<Self>> {
        let Some(peer) = Peer::start("nats", dir)? else { return Ok(None) };
        let made = tokio::time::timeout(START_PATIENCE, make_stream(&peer.ports)).await;
        Ok(Some(Self {
            peer,
            port: made.context("no stream can be made: the members do not find each other")?,
        }))
    }

    /// Its name in figures.
    pub fn name(&self) -> &'static str {
        self.peer.name
    }

    /// Messages per second by `writers`, each waiting for the acknowledgement of its last one.
    pub async fn publish(
        &self,
        writers: u32,
        within: Duration,
        clock: &(impl Clock + Clone + 'static),
    ) -> anyhow::Result<f64> {
        let port = self.port;
        rate(writers, within, clock, |number| async move {
            let subject = format!("bench.{number}");
            let value = "x".repeat(VALUE_BYTES);
            Ok(Publishing { connection: Connection::open(port).await?, subject, value })
        })
        .await
    }
}

/// Publishes one message again and again.
struct Publishing {
    connection: Connection,
    subject: String,
    value: String,
}

impl Writer for Publishing {
    async fn write(&mut self) -> anyhow::Result<()> {
        let answer = self.connection.ask(&self.subject, &self.value).await?;
        anyhow::ensure!(answer["seq"].is_number(), "a message was not taken: {answer}");
        Ok(())
    }
}

/// Makes the stream and finds the member that leads it: a client elsewhere would measure one more
/// hop.
async fn make_stream(ports: &[u16]) -> u16 {
    let wanted = json!({ "name": "BENCH", "subjects": ["bench.*"], "num_replicas": MEMBERS, "storage": "file" });
    loop {
        if let Ok(mut connection) = Connection::open(ports[0]).await
            && let Ok(answer) =
                connection.ask("$JS.API.STREAM.CREATE.BENCH", &wanted.to_string()).await
            && let Some(leader) = answer["cluster"]["leader"].as_str()
            && let Some(number) =
                leader.strip_prefix("nats-").and_then(|number| number.parse::<usize>().ok())
            && let Some(port) = ports.get(number)
        {
            return *port;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A client's connection: one question at a time.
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

    /// The subject that only this connection listens to: no other one has its port.
    fn inbox(&self) -> std::io::Result<String> {
        Ok(format!("{INBOX}.{}", self.stream.get_ref().local_addr()?.port()))
    }

    async fn ask(&mut self, subject: &str, body: &str) -> anyhow::Result<Value> {
        let message = format!("PUB {subject} {} {}\r\n{body}\r\n", self.inbox()?, body.len());
        self.stream.write_all(message.as_bytes()).await?;
        tokio::time::timeout(ANSWER_PATIENCE, self.answer()).await.context("no answer in time")?
    }

    async fn answer(&mut self) -> anyhow::Result<Value> {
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

            let len: usize = rest
                .split_whitespace()
                .next_back()
                .and_then(|len| len.parse().ok())
                .context("a message without length")?;
            anyhow::ensure!(
                len <= ANSWER_BYTES_MAX,
                "an answer of {len} bytes: at most {ANSWER_BYTES_MAX} are taken"
            );
            let mut body = vec![0; len + 2];
            self.stream.read_exact(&mut body).await?;
            return Ok(serde_json::from_slice(&body[..len])?);
        }
    }
}
