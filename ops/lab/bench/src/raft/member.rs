//! Sends requests to a member of the Raft benchmark, over the Unix socket in its directory.

use anyhow::Context;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

/// The file name of the control socket in a member's directory.
pub const SOCKET: &str = "bench.sock";

/// The longest wait for a newly started member to open its control socket.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two attempts to connect.
const POLL: Duration = Duration::from_millis(10);

/// A handle for sending requests to one member process of the Raft benchmark.
#[derive(Debug, Clone)]
pub struct Member {
    /// The member's index among the masters, starting at 0.
    pub number: usize,
    socket: PathBuf,
}

/// A benchmark member's response to a request: a JSON object of named numbers.
#[derive(Debug, Clone)]
pub struct MemberResponse(Value);

impl MemberResponse {
    /// Returns the number called `name`.
    ///
    /// Fails if the response has no such number.
    pub fn number(&self, name: &str) -> anyhow::Result<f64> {
        self.0
            .get(name)
            .and_then(Value::as_f64)
            .with_context(|| format!("the member said no {name}: {}", self.0))
    }
}

impl Member {
    /// Creates a handle for the member with index `number`, whose data directory is `dir`.
    pub fn new(number: usize, dir: &std::path::Path) -> Self {
        Self { number, socket: dir.join(SOCKET) }
    }

    /// Sends one JSON request to the member and waits for its response.
    ///
    /// Fails if the member reports an error, exits, or does not respond before `timeout`.
    pub async fn request(
        &self,
        request: Value,
        timeout: Duration,
    ) -> anyhow::Result<MemberResponse> {
        let result = tokio::time::timeout(timeout, self.exchange(&request)).await;
        result.with_context(|| {
            format!("member {} did not answer {request} within {timeout:?}", self.number + 1)
        })?
    }

    /// Sends `request` as one line on a new connection and reads one line in response.
    async fn exchange(&self, request: &Value) -> anyhow::Result<MemberResponse> {
        let mut stream = self.connect().await?;
        stream.write_all(format!("{request}\n").as_bytes()).await?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).await?;

        let response: Value = serde_json::from_str(&line).with_context(|| {
            format!("member {} ended while it was asked {request}", self.number + 1)
        })?;
        match response.get("error") {
            Some(error) => {
                anyhow::bail!("member {} cannot answer {request}: {error}", self.number + 1)
            }
            None => Ok(MemberResponse(response)),
        }
    }

    /// Connects to the member's control socket, retrying while the member starts up.
    async fn connect(&self) -> anyhow::Result<UnixStream> {
        let mut tries = START_TIMEOUT.as_millis() / POLL.as_millis();
        loop {
            match UnixStream::connect(&self.socket).await {
                Ok(stream) => return Ok(stream),
                Err(error) if tries == 0 => {
                    return Err(error)
                        .with_context(|| format!("no connection to {}", self.socket.display()));
                }
                Err(_) => tries -= 1,
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
