//! How a running function asks masters: through the agent, which has the session.
//!
//! ```text
//!   supervisor, salt-call ── Socket ──▶ agent.sock ──┐
//!                                                    ├─ Relay ─▶ the agent's loop ─▶ its master of the moment
//!   a thread of a swarm ──── Direct ─────────────────┘
//! ```
//!
//! **Invariants.** The agent repeats a call at the next master, and a [`Socket`] at the next agent,
//! so a function notices neither a failover nor a restart. Only a call that might act twice fails
//! instead. No answer is an error, never an empty answer.

mod socket;

pub use socket::{Socket, serve};

use futures::future::BoxFuture;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::codec::Encoded;
use saltern_wire::function::Invocation;
use saltern_wire::session::{Answer, Call};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// How long one call waits for a master, or for the agent: several failovers.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Reads of files that an agent has on their way at one time. The master holds only a few of their
/// answers in memory.
pub const READS_MAX: usize = 16;

const UNFITTING: &str = "the agent's answer does not fit the request";

/// A master's answer, or why there is none.
pub type Answered = Result<Answer, String>;

/// A request on its way. Calling it blocks until the answer is there.
pub type Pending<'a, T = Answer> = Box<dyn FnOnce() -> Result<T, String> + 'a>;

/// Hands a request to the loop of an agent in this process; `None` if the agent has stopped.
pub type Relay = Arc<dyn Fn(Request) -> BoxFuture<'static, Option<Response>> + Send + Sync>;

/// What a function asks of the agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// To ask a master.
    Master(Call),
    /// To run one of the agent's own functions, such as `mine.get`.
    Agent(Invocation),
}

impl Request {
    /// Returns whether sending this request twice does no more than sending it once.
    fn is_repeatable(&self) -> bool {
        let Self::Agent(call) = self else { return true };

        match call.sent_to_mine() {
            // Storing a value twice is harmless, so the function that computes the value decides.
            Some(sent) => catalog::has(&sent.function, Flag::ReadOnly),
            None => catalog::has(&call.function, Flag::Idempotent),
        }
    }
}

impl Encoded for Request {
    const KIND: u8 = 220;
}

/// The agent's answer to the [`Request`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// What the master said.
    Master(Answered),
    /// What the function gave, or why it failed.
    Agent(Result<Value, String>),
}

impl Encoded for Response {
    const KIND: u8 = 221;
}

/// The masters and the agent, for a thread that may block.
pub trait Masters: Send + Sync {
    /// Sends a request to the agent.
    fn request(&self, request: Request) -> Pending<'_, Response>;

    /// Runs one of the agent's own functions.
    fn call_agent(&self, call: Invocation) -> Result<Value, String> {
        match self.request(Request::Agent(call))()? {
            Response::Agent(result) => result,
            Response::Master(_) => Err(UNFITTING.into()),
        }
    }

    /// Sends a call without waiting for its answer.
    fn send(&self, call: Call) -> Pending<'_> {
        let pending = self.request(Request::Master(call));
        Box::new(|| match pending()? {
            Response::Master(answered) => answered,
            Response::Agent(_) => Err(UNFITTING.into()),
        })
    }

    /// Sends a call and waits for its answer.
    fn ask(&self, call: Call) -> Answered {
        self.send(call)()
    }
}

/// The masters of an agent in this process.
pub struct Direct {
    /// The way to the agent.
    pub relay: Relay,
    /// The agent's runtime.
    pub runtime: Handle,
}

impl Masters for Direct {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let task = self.runtime.spawn((self.relay)(request));
        Box::new(|| {
            futures::executor::block_on(task)
                .ok()
                .flatten()
                .ok_or_else(|| "the minion is stopping".into())
        })
    }
}
