//! Lets a running function send requests to the masters. The requests go through the agent, which
//! is the minion process that holds the session with a master.
//!
//! ```text
//!   job process, salt-call ── SocketMasters ─▶ agent.sock ─┐
//!                                                          ├─ Relay ─▶ agent loop ─▶ master
//!   simulated minion ──────── InProcessMasters ────────────┘
//! ```
//!
//! The agent retries a request at the next master, and [`SocketMasters`] retries it after the
//! agent restarts. A function therefore notices neither a failover nor a restart. Only a request
//! that is unsafe to repeat fails instead. A missing response is always an error, and never an
//! empty result.

mod socket;

pub use socket::{SocketMasters, serve};

use crate::upgrade::UpgradeRequest;
use futures::future::BoxFuture;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::codec::Encoded;
use saltern_wire::function::Invocation;
use saltern_wire::job::Outcome;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::session::{Call, CallResponse};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The maximum time that one request waits for a master or for the agent. It is long enough for
/// several failovers.
pub const MASTER_CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of file reads that an agent has in flight. The master holds only a few of the
/// responses in memory at a time.
pub const READS_MAX: usize = 16;

/// A master's response to a request, or the reason why there is none, as the agent passes it on in
/// a [`Response`].
pub type MasterResult = Result<CallResponse, MasterCallError>;

/// The reason why the agent has no response of a master to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MasterCallError {
    /// No master has responded in time.
    #[error(
        "timed out waiting for a master to respond; check that the minion is connected and its key \
         is accepted"
    )]
    TimedOut,
    /// The masters that the minion reaches report that they have no quorum.
    #[error(
        "the cluster has no quorum: the minion's master cannot reach a majority of the masters; \
         run `saltern doctor` on a master, and see runbook/quorum-lost.md in the documentation"
    )]
    NoQuorum,
    /// A master or the agent has refused the request for this reason.
    #[error("{0}")]
    Refused(String),
}

/// A request in flight. Calling the closure blocks until the response arrives.
pub type Pending<'a, T = CallResponse> = Box<dyn FnOnce() -> Result<T, RequestError> + 'a>;

/// The reason why a request to the agent has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A request to a master has timed out or was refused.
    #[error(transparent)]
    Master(#[from] MasterCallError),
    /// The agent could not do what was requested of it, for this reason.
    #[error("{0}")]
    Failed(String),
    /// No agent has responded on the socket in `data_dir`.
    #[error(
        "cannot reach the minion with the data directory {}: {cause}; start saltern-minion and run \
         this command as the same user, or pass --local",
        data_dir.display()
    )]
    Unreachable {
        /// The data directory of the agent.
        data_dir: PathBuf,
        /// The error of the last attempt.
        cause: String,
    },
    /// The agent may have received a request that is unsafe to repeat, but has not responded.
    #[error(
        "the minion stopped before it responded, so the function may or may not have run; call it \
         again if that is safe"
    )]
    Interrupted,
    /// The agent in this process is stopping.
    #[error("the minion is stopping; try again after it has restarted")]
    Stopping,
    /// The outcome of a [`FinishedCall`] does not fit into a request.
    #[error(
        "the result exceeds {} KiB; run the function as a job with `salt --return` instead",
        socket::CALL_BYTES_MAX / 1024
    )]
    TooLarge,
    /// The response does not match the request.
    #[error("the minion process sent an unexpected response; this is a bug")]
    UnexpectedResponse,
}

/// A function that passes a request to the event loop of the agent in this process. Its future
/// yields the response, or `None` if the agent has stopped.
pub type Relay = Arc<dyn Fn(Request) -> BoxFuture<'static, Option<Response>> + Send + Sync>;

/// Returns whether a state run continues without the response to `call`, so that it waits only
/// briefly for a master.
pub fn is_optional(call: &Call) -> bool {
    matches!(call, Call::Freeze { at_start: false } | Call::TemplateAnswers(_) | Call::LastGood(_))
}

/// A request from a running function to the agent, the minion process that holds the session with a
/// master.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// A request that the agent forwards to a master.
    Master(Call),
    /// A call of a function that the agent implements itself, such as `mine.get`.
    Agent(Invocation),
    /// An event that the agent stores and then delivers to the masters.
    Event(MinionEvent),
    /// The schedules and beacons of the minion's current pillar, which the agent adopts.
    Definitions(Box<PillarDefinitions>),
    /// A finished call that the agent stores and then reports to the masters as a job.
    Record(Box<FinishedCall>),
    /// A step of `agent.upgrade`. The response is [`Response::Agent`].
    Upgrade(UpgradeRequest),
    /// A call like [`Self::Master`] for which an operator waits. It fails early if the cluster has
    /// no quorum. The response is [`Response::Master`].
    Interactive(Call),
}

/// A call of `salt-call --return`, with its outcome.
#[derive(Debug, Serialize, Deserialize)]
pub struct FinishedCall {
    /// The function and its arguments.
    pub call: Invocation,
    /// The outcome, in which secrets are masked.
    pub outcome: Outcome,
    /// The names of the returners that get the outcome.
    pub returners: Vec<String>,
}

impl Request {
    /// Returns whether this request is safe to retry, because sending it twice has the same effect
    /// as sending it once.
    fn is_repeatable(&self) -> bool {
        let call = match self {
            Self::Master(_) | Self::Interactive(_) | Self::Definitions(_) => return true,
            Self::Event(_) | Self::Record(_) => return false,
            Self::Upgrade(request) => return matches!(request, UpgradeRequest::Check),
            Self::Agent(call) => call,
        };

        match call.mine_send_inner_call() {
            // Storing a value twice is harmless, so the function that computes the value decides.
            Some(sent) => catalog::has(&sent.function, Flag::ReadOnly),
            None => catalog::has(&call.function, Flag::Idempotent),
        }
    }
}

impl Encoded for Request {
    const KIND: u8 = 220;
}

/// The agent's response to a [`Request`]. Each variant belongs to the request variant of the same
/// name.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The master's response, or the reason why there is none.
    Master(MasterResult),
    /// The return value of the agent's function, or its error message.
    Agent(Result<Value, String>),
    /// The confirmation that the event, or the call of [`Request::Record`], is on disk, or the
    /// reason why it is not sent.
    Event(Result<(), String>),
    /// A message for each schedule and beacon that is invalid, or the reason why none was adopted.
    Definitions(Result<Vec<String>, String>),
}

impl Encoded for Response {
    const KIND: u8 = 221;
}

/// A blocking interface through which a running function reaches the minion's agent and, through
/// the agent, the masters.
pub trait Masters: Send + Sync {
    /// Sends a request to the agent without waiting. Call the returned closure to wait for the
    /// response.
    fn request(&self, request: Request) -> Pending<'_, Response>;

    /// Returns whether the other end is an operator's `salt-ssh`, which has rendered the pillar and
    /// shows the result to the operator alone.
    fn is_ssh_caller(&self) -> bool {
        false
    }

    /// Runs a function that the agent implements itself, such as `mine.get`, and waits for its
    /// result.
    ///
    /// Fails if the function fails or the agent cannot be reached.
    fn call_agent(&self, call: Invocation) -> Result<Value, RequestError> {
        match self.request(Request::Agent(call))()? {
            Response::Agent(result) => result.map_err(RequestError::Failed),
            Response::Master(_) | Response::Event(_) | Response::Definitions(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        }
    }

    /// Passes `event` to the agent, and waits until it is in the event outbox on disk. The agent
    /// then delivers it exactly once.
    ///
    /// Fails if the event is invalid, the outbox is full or the agent cannot be reached.
    fn send_event(&self, event: MinionEvent) -> Result<(), RequestError> {
        match self.request(Request::Event(event))()? {
            Response::Event(result) => result.map_err(RequestError::Failed),
            Response::Master(_) | Response::Agent(_) | Response::Definitions(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        }
    }

    /// Passes the schedules and beacons of the minion's current pillar to the agent. Returns a
    /// message for each of the minion's schedules and beacons that is invalid.
    ///
    /// Fails if the agent cannot be reached or cannot store them.
    fn update_definitions(
        &self,
        definitions: PillarDefinitions,
    ) -> Result<Vec<String>, RequestError> {
        match self.request(Request::Definitions(Box::new(definitions)))()? {
            Response::Definitions(result) => result.map_err(RequestError::Failed),
            Response::Master(_) | Response::Agent(_) | Response::Event(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        }
    }

    /// Passes a step of `agent.upgrade` to the agent, and waits for its response. Returns `false`
    /// if upgrades do not apply to the agent, because it gets its program with each SSH login.
    ///
    /// Fails if the agent refuses the step or cannot be reached.
    fn upgrade(&self, request: UpgradeRequest) -> Result<bool, RequestError> {
        match self.request(Request::Upgrade(request))()? {
            Response::Agent(result) => Ok(result.map_err(RequestError::Failed)? != false),
            Response::Master(_) | Response::Event(_) | Response::Definitions(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        }
    }

    /// Returns the error message for a state run that needs the missing `environment`.
    fn explain_missing_environment(&self, environment: &str) -> String {
        format!(
            "The masters have no environment '{environment}'; publish a state tree with `saltern \
             files push`, or set `file_client: local` on the minion"
        )
    }

    /// Returns whether the agent is running, or is expected back so that requests wait for it.
    fn is_running(&self) -> bool {
        true
    }

    /// Passes `finished` to the agent, and waits until it is on disk. The agent then reports it to
    /// the masters exactly once.
    ///
    /// Fails if the outcome is too large, the outbox is full or the agent cannot be reached.
    fn record(&self, finished: FinishedCall) -> Result<(), RequestError> {
        let request = Request::Record(Box::new(finished));
        if saltern_wire::encode(&request).len() as u64 > socket::CALL_BYTES_MAX {
            return Err(RequestError::TooLarge);
        }

        match self.request(request)()? {
            Response::Event(result) => result.map_err(RequestError::Failed),
            Response::Master(_) | Response::Agent(_) | Response::Definitions(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        }
    }

    /// Sends `call` to a master without waiting. Call the returned closure to wait for the
    /// response.
    fn send(&self, call: Call) -> Pending<'_> {
        let pending = self.request(Request::Master(call));
        Box::new(|| match pending()? {
            Response::Master(result) => Ok(result?),
            Response::Agent(_) | Response::Event(_) | Response::Definitions(_) => {
                Err(RequestError::UnexpectedResponse)
            }
        })
    }

    /// Sends `call` to a master and waits for the response.
    ///
    /// Fails if the master rejects the call, or if no master responds in time.
    fn send_and_wait(&self, call: Call) -> Result<CallResponse, RequestError> {
        self.send(call)()
    }
}

/// An implementation of [`Masters`] for an agent that runs in the same process.
pub struct InProcessMasters {
    /// The function that passes requests to the agent's event loop.
    pub relay: Relay,
    /// The Tokio runtime on which the agent runs.
    pub runtime: Handle,
}

impl Masters for InProcessMasters {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let task = self.runtime.spawn((self.relay)(request));
        Box::new(|| futures::executor::block_on(task).ok().flatten().ok_or(RequestError::Stopping))
    }
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "agent-request" => Request,
    "agent-response" => Response,
);
