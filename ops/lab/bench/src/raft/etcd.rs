//! Runs the benchmark's writes on etcd, if it is installed: three members on this machine, with
//! real disk syncs.
//!
//! Two clients are used, so that the result does not depend on one client's limits. One is etcd's
//! own `etcdctl check perf`. The other, in this module, uses persistent connections to the leader's
//! HTTP gateway.

use super::writers::{Writer, measure_write_rate};
use crate::peer::Peer;
use anyhow::Context;
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The product name that is printed with measurements of etcd.
pub const NAME: &str = "etcd";

/// The product name that is printed with the result of etcd's own load generator.
pub const CHECK_PERF_NAME: &str = "etcdctl check perf";

/// The longest wait for etcd's members to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for `etcdctl check perf`, which writes for a minute.
const CHECK_PERF_TIMEOUT: Duration = Duration::from_secs(150);

/// The size of each value that is written, in bytes before base64 encoding.
const VALUE_BYTES: usize = 256;

/// The pause between two polls for etcd's leader.
const POLL: Duration = Duration::from_millis(100);

/// A running etcd cluster of three members.
pub struct Etcd {
    peer: Peer,
    /// The client port of etcd's leader.
    leader_port: u16,
}

impl Etcd {
    /// Starts an etcd cluster in `dir` and waits for a leader. Returns `None` if etcd is not
    /// installed.
    ///
    /// Fails if the start script cannot be run or no leader is elected in time.
    pub async fn start(dir: &Path) -> anyhow::Result<Option<Self>> {
        let Some(peer) = Peer::start(NAME, dir)? else { return Ok(None) };
        let mut etcd = Self { peer, leader_port: 0 };
        etcd.leader_port = tokio::time::timeout(ELECTION_TIMEOUT, etcd.find_leader())
            .await
            .context("etcd has no leader")?;
        Ok(Some(etcd))
    }

    /// Polls the members until one reports that it is the leader, and returns its client port.
    async fn find_leader(&self) -> u16 {
        loop {
            for port in &self.peer.ports {
                if let Ok(status) = post_once(*port, "/v3/maintenance/status", &json!({})).await
                    && status["leader"].is_string()
                    && status["leader"] == status["header"]["member_id"]
                {
                    return *port;
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Writes through the leader's HTTP gateway with `writers` concurrent writers for `duration`,
    /// and returns the writes per second.
    ///
    /// Fails if a connection or a write fails.
    pub async fn measure_gateway_writes(
        &self,
        writers: u32,
        duration: Duration,
        clock: &(impl Clock + Clone + 'static),
    ) -> anyhow::Result<f64> {
        let port = self.leader_port;
        let value = base64_of(VALUE_BYTES);
        measure_write_rate(writers, duration, clock, |number| {
            // The gateway expects keys in base64. Twelve letters and digits are already valid
            // base64.
            let put = json!({ "key": format!("bench{number:07}"), "value": value }).to_string();
            async move { Ok(EtcdWriter { gateway: Gateway::connect(port).await?, put }) }
        })
        .await
    }

    /// Runs `etcdctl check perf` and returns the writes per second that it reports. The check uses
    /// 500 clients that aim for 8,000 writes per second, and takes a minute.
    ///
    /// Fails if `etcdctl` cannot be run, times out, or prints no throughput.
    pub async fn check_perf(&self) -> anyhow::Result<f64> {
        let endpoint = format!("http://127.0.0.1:{}", self.leader_port);
        let mut command = tokio::process::Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").args([
            "--endpoints",
            &endpoint,
            "check",
            "perf",
            "--load=l",
        ]);

        command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(CHECK_PERF_TIMEOUT, command.output())
            .await
            .context("it takes too long")??;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        parse_throughput(&stdout)
            .with_context(|| format!("etcdctl check perf told no throughput: {stdout}"))
    }
}

/// Returns the number before "writes/s" in the output of `etcdctl check perf`, if there is one.
fn parse_throughput(stdout: &str) -> Option<f64> {
    let (before, _) = stdout.split_once(" writes/s")?;
    before.rsplit(' ').next()?.parse().ok()
}

/// Returns arbitrary but valid base64 text that decodes to about `bytes` bytes.
fn base64_of(bytes: usize) -> String {
    let letter = |index: usize| char::from(b'A' + u8::try_from(index * 7 % 26).unwrap_or(0));
    (0..bytes * 4 / 3 / 4 * 4).map(letter).collect()
}

/// A benchmark writer that repeatedly writes one key to etcd.
struct EtcdWriter {
    gateway: Gateway,
    /// The JSON body of the put request.
    put: String,
}

impl Writer for EtcdWriter {
    async fn write(&mut self) -> anyhow::Result<()> {
        self.gateway.post("/v3/kv/put", &self.put).await?;
        Ok(())
    }
}

/// A persistent HTTP connection to the gateway of an etcd member.
struct Gateway {
    stream: BufReader<TcpStream>,
    port: u16,
}

impl Gateway {
    async fn connect(port: u16) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), port })
    }

    /// Sends a POST request and returns the response body. Fails unless the status is 200.
    async fn post(&mut self, path: &str, body: &str) -> anyhow::Result<Vec<u8>> {
        let port = self.port;
        let len = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {len}\r\n\r\n{body}"
        );
        self.stream.get_mut().write_all(request.as_bytes()).await?;

        // Read the status line and the headers.
        let mut len = None;
        let mut is_ok = false;
        let mut line = String::new();
        loop {
            line.clear();
            anyhow::ensure!(
                self.stream.read_line(&mut line).await? > 0,
                "etcd closed the connection"
            );
            if line.starts_with("HTTP/1.1") {
                is_ok = line.starts_with("HTTP/1.1 200");
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                len = Some(value.trim().parse::<usize>()?);
            }
            if line == "\r\n" {
                break;
            }
        }

        let mut response = vec![0; len.context("etcd told no length")?];
        self.stream.read_exact(&mut response).await?;
        anyhow::ensure!(is_ok, "etcd refused: {}", String::from_utf8_lossy(&response));
        Ok(response)
    }
}

/// Sends one JSON request to the etcd member at `port` over a new connection.
async fn post_once(port: u16, path: &str, body: &Value) -> anyhow::Result<Value> {
    let answer = Gateway::connect(port).await?.post(path, &body.to_string()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throughput_is_parsed_from_the_output_of_etcdctl() {
        assert_eq!(
            parse_throughput("60 / 60 Booooom !\nFAIL: Throughput too low: 3412 writes/s\n"),
            Some(3412.0)
        );
        assert_eq!(
            parse_throughput("PASS: Throughput is 7985 writes/s\nPASS: Slowest request took 0.1s"),
            Some(7985.0)
        );
        assert_eq!(parse_throughput("nothing"), None);
    }
}
