//! Simulated operators whose work has many stages, written as `async` functions.
//!
//! A script runs outside the simulated network, and has no runtime. The simulation polls it once
//! after every step, so it may wait only for the methods of its [`Session`].

pub mod machines;
pub mod orchestrations;
pub mod revisions;
pub mod rollouts;

use crate::history::{History, Op};
use crate::machine::Master;
use crate::requests::{OperatorRequest, OperatorResponse, RequestQueue};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::Consensus;
use saltern_store::command::Command;
use saltern_store::{StoreError, Tables};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::{JobId, LogIndex, RequestId};
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// The time to wait for a master's reply before retrying. It is short, so that retries overlap.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The pause before a request or a read is repeated, in milliseconds.
const RETRY_PAUSE_MS: Range<u64> = 50..150;

/// The error codes after which a request is sent again.
const TRANSIENT: [ApiErrorCode; 3] =
    [ApiErrorCode::NoQuorum, ApiErrorCode::Unknown, ApiErrorCode::Busy];

/// A simulated operator's script, which runs until it has finished or failed.
pub struct Script {
    /// The rest of the script, or `None` once it has ended.
    work: Option<LocalBoxFuture<'static, anyhow::Result<()>>>,
    /// The time as the script's session sees it.
    now: Rc<Cell<Duration>>,
    /// The error with which the script has ended, if any.
    pub failure: Option<String>,
}

impl Script {
    /// Creates a script that runs `work` with `session`.
    pub fn new<F>(session: Session, work: impl FnOnce(Session) -> F) -> Self
    where
        F: Future<Output = anyhow::Result<()>> + 'static,
    {
        let now = Rc::clone(&session.now);
        Self { work: Some(Box::pin(work(session))), now, failure: None }
    }

    /// Lets the script do everything that is due at the time `now`.
    pub fn poll(&mut self, now: Duration) {
        self.now.set(now);
        if let Some(result) = self.work.as_mut().and_then(|work| work.now_or_never()) {
            self.work = None;
            self.failure = result.err().map(|error| format!("{error:#}"));
        }
    }

    /// Returns whether the script has finished or failed.
    pub fn has_ended(&self) -> bool {
        self.work.is_none()
    }
}

/// A script's access to the masters, the time and the history. It uses only masters that have
/// applied everything that it has written or read before.
pub struct Session {
    /// The script's random numbers.
    pub rng: ChaCha8Rng,
    masters: Vec<Rc<Master>>,
    history: History,
    is_active: Rc<Cell<bool>>,
    now: Rc<Cell<Duration>>,
    /// The newest generation of the cluster that the script has seen.
    generation: u64,
    /// The highest log index that the script has seen in that generation.
    revision: LogIndex,
}

impl Session {
    /// Creates a session. `is_active` tells whether the run's clients may begin new work.
    pub fn new(
        rng: ChaCha8Rng,
        masters: Vec<Rc<Master>>,
        history: History,
        is_active: Rc<Cell<bool>>,
    ) -> Self {
        let (now, revision) = (Rc::default(), LogIndex(0));
        Self { rng, masters, history, is_active, now, generation: 0, revision }
    }

    /// Returns whether the script may begin new work.
    pub fn is_active(&self) -> bool {
        self.is_active.get()
    }

    /// Records `op` in the history.
    pub fn note(&self, op: Op) {
        self.history.note("script", op, 0, self.now.get());
    }

    /// Draws a new request id.
    pub fn request_id(&mut self) -> RequestId {
        RequestId::from_bytes(self.rng.random())
    }

    /// Waits for a random number of milliseconds in `range`.
    pub async fn sleep(&mut self, range: Range<u64>) {
        let end = self.now.get() + Duration::from_millis(self.rng.random_range(range));
        when_ready(|| (self.now.get() >= end).then_some(())).await;
    }

    /// Sends `request` to one random master after another, until one gives a definite reply.
    /// Returns the jid in that reply, if it has one.
    ///
    /// Fails if the request is refused.
    pub async fn request(&mut self, request: OperatorRequest) -> Result<Option<JobId>, ApiError> {
        loop {
            match self.attempt(&request).await {
                Some(OperatorResponse::Written(revision, jid)) => {
                    self.revision = self.revision.max(revision);
                    return Ok(jid);
                }
                Some(OperatorResponse::Failed(error)) if !TRANSIENT.contains(&error.code) => {
                    return Err(error);
                }
                Some(OperatorResponse::Failed(_)) | None => self.sleep(RETRY_PAUSE_MS).await,
                Some(
                    OperatorResponse::Done
                    | OperatorResponse::Token(_)
                    | OperatorResponse::Joined(_),
                ) => return Ok(None),
            }
        }
    }

    /// Commits `command`, which pauses, resumes, approves or unfreezes something. The state machine
    /// may refuse it, because that orchestration or rollout may have ended meanwhile.
    ///
    /// Fails if the master reports any other error.
    pub async fn control(&mut self, command: Command) -> Result<(), ApiError> {
        let request = self.request_id();
        let control = OperatorRequest::Control { command: Box::new(command), request };
        allow_conflict(self.request(control).await)
    }

    /// Pushes a state tree with the paths and texts in `files`, and waits until the cluster has a
    /// state tree. That may be the tree of another script, if both have pushed at the same time.
    ///
    /// Fails if the push is refused for any other reason.
    pub async fn push(&mut self, files: Vec<(String, String)>) -> anyhow::Result<()> {
        allow_conflict(self.request(OperatorRequest::PushFiles { files }).await)?;
        let base = Environment::base();
        self.wait_for(|tables| Ok(tables.environment(TreeKind::Files, &base))).await?;
        Ok(())
    }

    /// Calls `read` with the tables of one random master after another, until it returns a value.
    ///
    /// Fails if `read` fails.
    pub async fn wait_for<T>(
        &mut self,
        read: impl Fn(&Tables) -> Result<Option<T>, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            if let Some((_, consensus)) = self.choose_master()
                && let Some(value) = read(consensus.tables())?
            {
                self.revision = consensus.revision();
                return Ok(value);
            }
            self.sleep(RETRY_PAUSE_MS).await;
        }
    }

    /// Sends `request` to a random master. Returns `None` if no reply arrives in time.
    async fn attempt(&mut self, request: &OperatorRequest) -> Option<OperatorResponse> {
        let (queue, _) = self.choose_master()?;
        let ticket = queue.send(request.clone());
        let end = self.now.get() + REPLY_TIMEOUT;
        when_ready(|| {
            let response = queue.take_response(ticket);
            (response.is_some() || self.now.get() >= end).then_some(response)
        })
        .await
    }

    /// Returns the handles of a random master, or `None` if that master is down or behind. The
    /// consensus handle must be dropped before the next step, in which the master may crash.
    fn choose_master(&mut self) -> Option<(Rc<RequestQueue>, Consensus)> {
        let running = self.masters.choose(&mut self.rng)?.running.borrow().clone();
        let (queue, consensus) = running?;

        // A restored cluster continues from an earlier log index.
        let generation = consensus.tables().decoded_master_list().map_or(0, |list| list.generation);
        if generation > self.generation {
            self.generation = generation;
            self.revision = LogIndex(0);
        }
        let is_current = generation == self.generation && consensus.revision() >= self.revision;
        is_current.then_some((queue, consensus))
    }
}

/// Treats a request that failed with `Conflict` as done.
fn allow_conflict(result: Result<Option<JobId>, ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.code != ApiErrorCode::Conflict => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Waits until `ready` returns a value. It needs no waker, because scripts are polled at each step.
async fn when_ready<T>(ready: impl Fn() -> Option<T>) -> T {
    std::future::poll_fn(|_| ready().map_or(Poll::Pending, Poll::Ready)).await
}
