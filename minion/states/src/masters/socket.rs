//! The agent's Unix socket in the data directory, through which other processes of the minion send
//! requests.
//!
//! Each connection carries one request and one response. Each side marks the end of its message by
//! closing its direction of the connection.
//!
//! Only root and the agent's own user may use the socket, because the pillar passes through it.

use super::{MASTER_CALL_TIMEOUT, Masters, Pending, Relay, Request, RequestError, Response};
use futures::StreamExt;
use saltern_wire::fetch::FileRequest;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::session::Call;
use saltern_wire::{decode, encode};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

/// The name of the socket in the data directory.
const FILE: &str = "agent.sock";

/// The delay before a client retries the agent, and before the agent continues after a failed
/// connection.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The delay before the agent tries again to create its socket, for example on a full or read-only
/// disk.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum number of connections that are served concurrently. Further connections wait in the
/// kernel's backlog.
const CONNECTIONS_MAX: usize = 64;

/// The maximum size of a request, in bytes. A request and its envelope must fit into one session
/// message to a master.
pub(super) const CALL_BYTES_MAX: u64 = SESSION_MESSAGE_BYTES_MAX as u64 / 2;

/// The time after which an interactive client says that it is waiting for a master.
const QUIET_MAX: Duration = Duration::from_secs(5);

/// An implementation of [`Masters`] that reaches the agent of a data directory through the agent's
/// Unix socket.
pub struct SocketMasters {
    data_dir: PathBuf,
    /// The maximum time for which a request is retried while the agent is unreachable.
    retry_timeout: Duration,
    /// Whether the next slow request is reported to the operator.
    reports_delay: AtomicBool,
    /// Whether an operator waits for the responses.
    is_interactive: bool,
}

impl SocketMasters {
    /// Creates a client for the agent of `data_dir`. The agent need not be running yet, because
    /// requests wait for it.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.into(),
            retry_timeout: MASTER_CALL_TIMEOUT,
            reports_delay: false.into(),
            is_interactive: false,
        }
    }

    /// Creates a client for interactive use. If the agent of `data_dir` is not running now,
    /// requests fail immediately instead of waiting for it.
    pub fn interactive(data_dir: &Path) -> Self {
        let is_running = with_address(data_dir, UnixStream::connect).is_ok();
        Self {
            data_dir: data_dir.into(),
            retry_timeout: if is_running { MASTER_CALL_TIMEOUT } else { Duration::ZERO },
            reports_delay: true.into(),
            is_interactive: true,
        }
    }

    /// Opens a connection to the agent. Fails if no agent is listening.
    pub fn connect(&self) -> io::Result<UnixStream> {
        with_address(&self.data_dir, UnixStream::connect)
    }

    /// Reads the agent's response to the end of the stream and decodes it.
    fn read_response(&self, mut stream: UnixStream) -> io::Result<Response> {
        let mut bytes = Vec::new();
        stream.set_read_timeout(self.reports_delay.load(Ordering::Relaxed).then_some(QUIET_MAX))?;
        while let Err(error) = stream.read_to_end(&mut bytes) {
            if error.kind() != io::ErrorKind::WouldBlock {
                return Err(error);
            }
            if self.reports_delay.swap(false, Ordering::Relaxed) {
                tracing::warn!(
                    "waiting up to {} s for a master to respond; to use this host's own files \
                     instead, pass --local",
                    MASTER_CALL_TIMEOUT.as_secs()
                );
            }
        }

        decode(&bytes).map_err(io::Error::other)
    }

    /// Connects to the agent and sends an encoded request. Returns the stream from which to read
    /// the response.
    fn write(&self, request: &[u8]) -> io::Result<UnixStream> {
        let mut stream = self.connect()?;
        stream.write_all(request)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(stream)
    }
}

impl Masters for SocketMasters {
    fn is_running(&self) -> bool {
        !self.retry_timeout.is_zero()
    }

    /// Sends `request` to the agent (the running minion process) over its Unix socket. Returns a
    /// closure that blocks until the response arrives, and retries while the agent is unavailable.
    #[expect(clippy::disallowed_methods, reason = "callers are threads that may block")]
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let is_repeatable = request.is_repeatable();
        // A run in progress must not wait for a stopped agent for a call that it can do without.
        let is_optional = matches!(&request, Request::Master(call) if super::is_optional(call));
        let retry_timeout = if is_optional { Duration::ZERO } else { self.retry_timeout };
        let request = if let Request::Master(call) = &request
            && self.is_interactive
            && begins_run(call)
        {
            encode(&Request::Interactive(call.clone()))
        } else {
            encode(&request)
        };
        let mut sent = self.write(&request);
        Box::new(move || {
            // Retry until the agent responds. A request that may have reached the agent is retried
            // only if it is safe to repeat.
            let mut waited = Duration::ZERO;
            loop {
                let may_have_run = sent.is_ok();
                match sent.and_then(|stream| self.read_response(stream)) {
                    Ok(response) => return Ok(response),
                    Err(_) if may_have_run && !is_repeatable => {
                        return Err(RequestError::Interrupted);
                    }
                    Err(error) if waited >= retry_timeout || !self.data_dir.is_dir() => {
                        let data_dir = self.data_dir.clone();
                        return Err(RequestError::Unreachable {
                            data_dir,
                            cause: error.to_string(),
                        });
                    }
                    Err(_) => std::thread::sleep(RETRY_DELAY),
                }

                waited += RETRY_DELAY;
                sent = self.write(&request);
            }
        })
    }
}

/// Returns whether `call` is one with which a run begins, so that giving up on it leaves no work
/// half done.
fn begins_run(call: &Call) -> bool {
    matches!(call, Call::Files(FileRequest::Revisions) | Call::Freeze { at_start: true })
        || matches!(call, Call::Pillar(request)
            if !request.reboot_key_only && request.vault.is_none())
}

/// Calls `open` with a short address for the agent's socket in `data_dir`.
///
/// The address goes through `/proc/self/fd`, because a socket address is limited to 107 bytes and
/// the path of a data directory may be longer.
fn with_address<T>(data_dir: &Path, open: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(data_dir)?;
    open(format!("/proc/self/fd/{}/{FILE}", dir.as_raw_fd()))
}

/// Listens on the agent's socket in `data_dir` and passes each request to `relay`, until the future
/// is dropped.
///
/// The caller must hold the lock of the data directory, because any existing socket is replaced.
pub async fn serve(data_dir: &Path, relay: Relay) {
    let listener = loop {
        let _ = fs::remove_file(data_dir.join(FILE));
        match with_address(data_dir, UnixListener::bind) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::error!(%error, "cannot create the socket {FILE} in the data directory, so \
                                         jobs cannot fetch files or pillar; retrying")
            }
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    };

    let connections = futures::stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let relay = &relay;
    let serve_one = |accepted: io::Result<(tokio::net::UnixStream, _)>| async move {
        if let Err(error) = async { serve_connection(accepted?.0, relay).await }.await {
            tracing::debug!(%error, "cannot forward a function's request to the master");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };

    connections.for_each_concurrent(CONNECTIONS_MAX, serve_one).await;
}

/// Serves one connection by reading its request, relaying it and writing the response. Fails if the
/// peer is neither root nor the agent's own user.
async fn serve_connection(mut stream: tokio::net::UnixStream, relay: &Relay) -> io::Result<()> {
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let mut bytes = Vec::new();
    (&mut stream).take(CALL_BYTES_MAX).read_to_end(&mut bytes).await?;
    let request = decode(&bytes).map_err(io::Error::other)?;
    let response = relay(request).await.ok_or(io::ErrorKind::Interrupted)?;
    stream.write_all(&encode(&response)).await
}
