//! The agent's unix socket in the data directory: one call a connection, each direction ended by
//! closing it.
//!
//! **It refuses** other users than the agent's own and root: the pillar passes here.

use super::{Masters, PATIENCE, Pending, Relay, Request, Response};
use futures::StreamExt;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::{decode, encode};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

const FILE: &str = "agent.sock";

/// Pause before the agent is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// Pause before the agent tries again to listen, on a disk that is full or read-only.
const LISTEN_AGAIN: Duration = Duration::from_secs(5);

/// Connections that are served at one time; more wait in the kernel.
const CONNECTIONS_MAX: usize = 64;

/// Longest call, in bytes: it has to fit a session message with its envelope.
const CALL_BYTES_MAX: u64 = SESSION_MESSAGE_BYTES_MAX as u64 / 2;

/// The masters of the agent that runs in a data directory.
pub struct Socket {
    data_dir: PathBuf,
    patience: Duration,
}

impl Socket {
    /// For the agent of `data_dir`, which need not run at this moment.
    pub fn of(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.into(), patience: PATIENCE }
    }

    /// The same for a person at a terminal: an agent that does not run now is not waited for.
    pub fn of_running(data_dir: &Path) -> Self {
        let runs = with_address(data_dir, UnixStream::connect).is_ok();
        Self { data_dir: data_dir.into(), patience: if runs { PATIENCE } else { Duration::ZERO } }
    }

    fn write(&self, request: &[u8]) -> io::Result<UnixStream> {
        let mut stream = with_address(&self.data_dir, UnixStream::connect)?;
        stream.write_all(request)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(stream)
    }
}

impl Masters for Socket {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let is_repeatable = request.is_repeatable();
        let request = encode(&request);
        let mut sent = self.write(&request);
        Box::new(move || {
            let mut waited = Duration::ZERO;
            loop {
                let may_have_run = sent.is_ok();
                match sent.and_then(read) {
                    Ok(response) => return Ok(response),
                    Err(_) if may_have_run && !is_repeatable => {
                        return Err("the minion stopped before it answered, \
                                    so the function may or may not have run: \
                                    call it again if that is safe"
                            .into());
                    }
                    Err(error) if waited >= self.patience || !self.data_dir.is_dir() => {
                        return Err(format!(
                            "the minion of {} does not answer ({error}): \
                             start saltern-minion and call as its user, or pass --local",
                            self.data_dir.display()
                        ));
                    }
                    Err(_) => std::thread::sleep(PAUSE),
                }

                waited += PAUSE;
                sent = self.write(&request);
            }
        })
    }
}

fn read(mut stream: UnixStream) -> io::Result<Response> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    decode(&bytes).map_err(io::Error::other)
}

/// The address of a socket has at most 107 bytes, and the path of a data directory may have more.
fn with_address<T>(data_dir: &Path, open: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(data_dir)?;
    open(format!("/proc/self/fd/{}/{FILE}", dir.as_raw_fd()))
}

/// Relays the calls that come to the socket of `data_dir`, until the future is dropped. The caller
/// holds the directory's lock.
pub async fn serve(data_dir: &Path, relay: Relay) {
    let listener = loop {
        let _ = fs::remove_file(data_dir.join(FILE));
        match with_address(data_dir, UnixListener::bind) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::error!(%error, "jobs get no files and no pillar until {FILE} can be made")
            }
        }
        tokio::time::sleep(LISTEN_AGAIN).await;
    };

    let connections = futures::stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let relay = &relay;
    let serve_one = |accepted: io::Result<(tokio::net::UnixStream, _)>| async move {
        if let Err(error) = async { answer(accepted?.0, relay).await }.await {
            tracing::debug!(%error, "a call of a function was not relayed");
            tokio::time::sleep(PAUSE).await;
        }
    };

    connections.for_each_concurrent(CONNECTIONS_MAX, serve_one).await;
}

async fn answer(mut stream: tokio::net::UnixStream, relay: &Relay) -> io::Result<()> {
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let mut bytes = Vec::new();
    (&mut stream).take(CALL_BYTES_MAX).read_to_end(&mut bytes).await?;
    let request = decode(&bytes).map_err(io::Error::other)?;
    let response = relay(request).await.ok_or(io::ErrorKind::Interrupted)?;
    stream.write_all(&encode(&response)).await
}
