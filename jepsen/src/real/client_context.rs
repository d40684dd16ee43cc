//! The context that all workload clients of a run share: the masters' addresses, the clock, the
//! history and the signal to stop.

use super::archive::Archive;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::Call;
use saltern_api_types::{Answer, ApiErrorCode};
use saltern_client::server::Server;
use saltern_client::{Client, ClientError};
use saltern_history::{History, NEVER, Op, Operation, nanos};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::RequestId;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio_util::sync::CancellationToken;

/// The time after which one attempt of a request counts as unanswered. It is longer than the API
/// client's own wait for a silent master.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(12);

/// The time for which a write is retried to learn its outcome. It is many times what a crash of all
/// masters and an election take.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before a write with an unknown outcome is retried.
const RESOLVE_PAUSE: Duration = Duration::from_millis(150);

/// The context that all workload clients of a run share. It sends requests to the masters and
/// records operations in the history. Clones share all state.
#[derive(Clone)]
pub struct ClientContext {
    /// The Unix socket of each master's API.
    sockets: Vec<PathBuf>,
    /// The directory in which jobs record their starts and minions find their grains.
    pub dir: PathBuf,
    /// The history in which all operations of the run are recorded.
    pub history: History,
    /// The token that is cancelled to stop all clients.
    pub stop: CancellationToken,
    /// The time that is added to every pause of a client, to lower the rate of operations.
    pub extra_pause: Duration,
    /// The copies of finished jobs, in a run that outlasts their retention.
    pub(super) archive: Arc<Archive>,
    clock: SystemClock,
    seed: u64,
    /// The lock for pausing all clients. Each operation holds it for reading, and a pause holds it
    /// for writing.
    pause_lock: Arc<RwLock<()>>,
}

/// The outcome of a write that was retried under one request id.
pub enum WriteOutcome<T> {
    /// The write succeeded with this response.
    Done(Answer<T>),
    /// The write did not happen and never will, because no master took it on.
    Refused,
    /// A master evaluated the write and rejected it, or found nothing to do. This is the final
    /// answer for the request id.
    Denied,
    /// No master reported the outcome in time.
    Unknown,
}

impl ClientContext {
    /// Creates the context for a cluster whose masters listen at `sockets`, and starts the run's
    /// clock. `dir` is the run's directory, and `seed` determines the clients' random numbers.
    pub fn new(sockets: Vec<PathBuf>, dir: &Path, seed: u64) -> Self {
        Self {
            sockets,
            dir: dir.into(),
            history: History::default(),
            stop: CancellationToken::new(),
            extra_pause: Duration::ZERO,
            archive: Arc::default(),
            clock: SystemClock::new(),
            seed,
            pause_lock: Arc::new(RwLock::new(())),
        }
    }

    /// Waits while clients are paused, and returns a permit for one operation. A client that must
    /// be pausable holds such a permit during each operation.
    pub async fn operation_permit(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.pause_lock).read_owned().await
    }

    /// Waits until no client holds an [`operation_permit`](Self::operation_permit), and keeps those
    /// clients paused until the returned guard is dropped. Returns `None` if that takes longer than
    /// `within`.
    pub async fn pause_clients(&self, within: Duration) -> Option<OwnedRwLockWriteGuard<()>> {
        tokio::time::timeout(within, Arc::clone(&self.pause_lock).write_owned()).await.ok()
    }

    /// Returns whether the clients are paused, or a pause waits for their operations.
    pub fn is_paused(&self) -> bool {
        self.pause_lock.try_read().is_err()
    }

    /// Returns the time since the run began.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Returns a random number generator for one client. Each `stream` number gives an independent
    /// sequence from the run's seed.
    pub fn rng(&self, stream: u64) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
        rng.set_stream(stream);
        rng
    }

    /// Returns an API client that tries a random master first and then the others. If `request` is
    /// given, the client uses it as the request id of its writes.
    pub fn client(&self, rng: &mut ChaCha8Rng, request: Option<RequestId>) -> Client {
        let count = self.sockets.len();
        let first = rng.random_range(0..self.sockets.len());
        let servers =
            (0..count).map(|step| Server::Unix(self.sockets[(first + step) % count].clone()));
        Client::new(servers.collect(), Arc::new(SystemEntropy), request)
    }

    /// Returns an API client that only talks to the master with index `number`.
    pub fn client_of(&self, number: usize) -> Client {
        Client::new(vec![Server::Unix(self.sockets[number].clone())], Arc::new(SystemEntropy), None)
    }

    /// Returns the Unix socket of the API of the master with index `number`.
    pub fn socket(&self, number: usize) -> &Path {
        &self.sockets[number]
    }

    /// Returns the number of masters.
    pub fn masters(&self) -> usize {
        self.sockets.len()
    }

    /// Sleeps for a random number of milliseconds from the range `ms`, plus the extra pause.
    /// Returns early if the clients are told to stop.
    pub async fn sleep_random(&self, rng: &mut ChaCha8Rng, ms: std::ops::Range<u64>) {
        let pause = Duration::from_millis(rng.random_range(ms)) + self.extra_pause;
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// Sends the write `call`, and retries under the same request id for up to a minute until the
    /// outcome is known. The retries continue even if the clients are told to stop.
    pub async fn write<T: DeserializeOwned + Send>(
        &self,
        rng: &mut ChaCha8Rng,
        call: Call<Answer<T>>,
    ) -> WriteOutcome<T> {
        let request = RequestId::from_bytes(rng.random());
        let deadline = self.now() + RESOLVE_TIMEOUT;
        let mut may_have_happened = false;
        loop {
            let mut client = self.client(rng, Some(request));
            let attempt = client.send(call.clone());

            match tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await {
                Ok(Ok(response)) => return WriteOutcome::Done(response),
                Ok(Err(error)) if is_denied(&error) => return WriteOutcome::Denied,
                Ok(Err(error)) if is_refused(&error) && !may_have_happened => {
                    return WriteOutcome::Refused;
                }
                // A refusal such as "no quorum" is not final after an earlier attempt that may have
                // taken effect.
                Ok(Err(_)) | Err(_) => may_have_happened = true,
            }

            if self.now() > deadline {
                return WriteOutcome::Unknown;
            }

            tokio::time::sleep(RESOLVE_PAUSE).await;
        }
    }

    /// Awaits one read `request`, and returns `None` if it fails or times out. A read has no
    /// effect, so it is not retried.
    pub async fn read<T>(
        &self,
        request: impl Future<Output = Result<Answer<T>, ClientError>>,
    ) -> Option<Answer<T>> {
        tokio::time::timeout(ATTEMPT_TIMEOUT, request).await.ok()?.ok()
    }

    /// Records in the history that `process` performed `op`, which started at `begun` and ends now
    /// with `outcome`.
    pub fn record(&self, process: &str, op: Op, outcome: OpOutcome, begun: Duration) {
        let now = cast::saturating::<i64>(nanos(self.now()));
        let (ok, revision, ended_ns) = match outcome {
            OpOutcome::Done(revision) => (true, revision, now),
            OpOutcome::Refused => (false, 0, now),
            OpOutcome::Unknown => (false, 0, NEVER),
        };

        let process = process.to_owned();
        self.history.push(Operation {
            process,
            op,
            ok,
            revision,
            begun_ns: nanos(begun),
            ended_ns,
        });
    }
}

/// The outcome of an operation, as recorded in the history.
#[derive(Debug, Clone, Copy)]
pub enum OpOutcome {
    /// The operation succeeded. The value is the Raft log index that the response reported.
    Done(u64),
    /// The operation certainly did not take effect.
    Refused,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// Returns whether a master evaluated the write and rejected it. A request id has only one answer,
/// so this is final even after attempts with an unknown outcome. If one of those took effect
/// anyway, the checker reports it.
fn is_denied(error: &ClientError) -> bool {
    let ClientError::Refused { failure } = error else { return false };
    match failure.code {
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => true,
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Unknown
        | ApiErrorCode::Busy
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => false,
    }
}

/// Returns whether `error` guarantees that this attempt wrote nothing.
fn is_refused(error: &ClientError) -> bool {
    match error {
        // These are safe, because the client reports an unknown outcome instead if it sent anything
        // to a master that did not answer.
        ClientError::Unreachable { .. } | ClientError::Forbidden { .. } => true,
        ClientError::Refused { failure } => {
            !matches!(failure.code, ApiErrorCode::Unknown | ApiErrorCode::Internal)
        }
        ClientError::Malformed { .. } => false,
    }
}
