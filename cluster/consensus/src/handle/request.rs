//! The argument of [`Consensus::propose`](super::Consensus::propose).

use saltern_model::access::Actor;
use saltern_store::command::Command;
use saltern_wire::RequestId;
use saltern_wire::opaque::Opaque;
use std::time::Duration;

/// The queue in which a proposal waits at the leader. Bulk writes never hold up control writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// The lane for small, urgent commands, such as changes to keys, jobs and membership.
    Control,
    /// The lane for high-volume data from minions, such as returns, mine values and facts.
    Bulk,
}

/// A command to write to the replicated log, with the caller's options.
///
/// Start with [`control`](Self::control) or [`bulk`](Self::bulk), and add the options that apply:
///
/// ```text
/// consensus.propose(ProposeRequest::control(command).with_id(id).on_behalf_of(actor)).await
/// ```
#[derive(Debug)]
#[must_use = "nothing is written until the request is proposed"]
pub struct ProposeRequest {
    /// The change to make.
    pub command: Command,
    /// The queue in which the command waits at the leader.
    pub lane: Lane,
    /// The request id that makes retries safe. See [`with_id`](Self::with_id).
    pub id: Option<RequestId>,
    /// The operator whose permissions limit the command. See [`on_behalf_of`](Self::on_behalf_of).
    pub actor: Option<Actor>,
    /// The time after which to give up. See [`within`](Self::within).
    pub timeout: Option<Duration>,
    /// The value to store for retries. See [`with_api_response`](Self::with_api_response).
    pub api_response: Option<Opaque>,
}

impl ProposeRequest {
    /// Creates a request for a small, urgent command, which never waits behind bulk data such as
    /// job returns.
    pub fn control(command: Command) -> Self {
        Self {
            command,
            lane: Lane::Control,
            id: None,
            actor: None,
            timeout: None,
            api_response: None,
        }
    }

    /// Creates a request for high-volume data such as job returns, which has a lower priority than
    /// other commands.
    ///
    /// The command must be harmless to apply twice, because its retries carry no request id unless
    /// the caller sets one.
    pub fn bulk(command: Command) -> Self {
        Self { command, lane: Lane::Bulk, id: None, actor: None, timeout: None, api_response: None }
    }

    /// Sets the request id. A second proposal with the same id changes nothing and returns the
    /// result of the first, so a caller that may try again needs one.
    ///
    /// Without an id, a control request gets a new one, which covers only the retries of that call.
    pub fn with_id(mut self, id: impl Into<Option<RequestId>>) -> Self {
        self.id = id.into();
        self
    }

    /// Stores `response` under the request id if the command succeeds, in the same log entry.
    /// [`saltern_store::Tables::stored_api_response`] returns that of the first attempt.
    pub fn with_api_response(mut self, response: Option<Opaque>) -> Self {
        self.api_response = response;
        self
    }

    /// Limits the command to the permissions of `actor`. Without an actor, the master itself acts.
    pub fn on_behalf_of(mut self, actor: impl Into<Option<Actor>>) -> Self {
        self.actor = actor.into();
        self
    }

    /// Gives up after `timeout`. [`PROPOSE_TIMEOUT`](super::PROPOSE_TIMEOUT) is the default and
    /// the upper limit.
    pub fn within(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}
