//! A fake master that listens at a real master's address and accepts every connection, but never
//! replies to a request.

use anyhow::Context;
use saltern_fleet::ports::Ports;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// The time that the ports of a killed master may take to become free.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// The way in which the fake master treats a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerBehavior {
    /// The listener sends nothing.
    Silent,
    /// The listener sends ZeroMQ's greeting and `READY` command, and nothing after that.
    Greets,
}

/// A fake master that accepts connections on the job publishing and session ports but never replies
/// to a request. It listens until it is dropped.
pub struct MuteListener {
    accepted: Arc<AtomicUsize>,
    tasks: Vec<JoinHandle<()>>,
}

impl MuteListener {
    /// Starts listening on the fan-out and session ports of `address`.
    ///
    /// Fails if a port does not become free within `FREE_WITHIN`.
    pub async fn listen(
        address: Ipv4Addr,
        ports: Ports,
        behavior: ListenerBehavior,
    ) -> anyhow::Result<Self> {
        let mut mute = Self { accepted: Arc::default(), tasks: Vec::new() };
        for (port, socket_type) in [(ports.publish, "PUB"), (ports.session, "ROUTER")] {
            let bind = async {
                loop {
                    match TcpListener::bind((address, port)).await {
                        Ok(listener) => return listener,
                        Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                    }
                }
            };

            let listener = tokio::time::timeout(FREE_WITHIN, bind)
                .await
                .context("the master's ports are not free")?;
            let initial_bytes = match behavior {
                ListenerBehavior::Silent => Vec::new(),
                ListenerBehavior::Greets => greeting(socket_type),
            };
            mute.tasks.push(tokio::spawn(serve(listener, initial_bytes, mute.accepted.clone())));
        }

        Ok(mute)
    }

    /// Returns the number of connections accepted so far.
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }
}

impl Drop for MuteListener {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Accepts and counts connections, sends `initial_bytes` on each, and keeps them all open.
async fn serve(listener: TcpListener, initial_bytes: Vec<u8>, accepted: Arc<AtomicUsize>) {
    let mut connections = Vec::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        accepted.fetch_add(1, Ordering::Relaxed);
        // A failed write does not matter: the connection is kept either way.
        let _ = stream.write_all(&initial_bytes).await;
        connections.push(stream);
    }
}

/// Returns the ZMTP 3.0 greeting for the NULL mechanism, followed by a `READY` command for a socket
/// of `socket_type`. See <https://rfc.zeromq.org/spec/23/>.
fn greeting(socket_type: &str) -> Vec<u8> {
    let mut bytes = vec![0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0x7f, 3, 0];
    bytes.extend_from_slice(b"NULL");
    bytes.resize(64, 0);

    let mut ready = b"\x05READY\x0bSocket-Type".to_vec();
    ready.extend_from_slice(&u32::try_from(socket_type.len()).unwrap_or(0).to_be_bytes());
    ready.extend_from_slice(socket_type.as_bytes());
    bytes.extend_from_slice(&[0x04, u8::try_from(ready.len()).unwrap_or(0)]);
    bytes.extend_from_slice(&ready);
    bytes
}
