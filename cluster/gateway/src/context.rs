//! The parts of a master that the gateway uses, and the identity of an authenticated minion.

use saltern_consensus::handle::Consensus;
use saltern_consensus::pki::keyring::Keyring;
use saltern_delivery::presence::Presence;
use saltern_delivery::sessions::Sessions;
use saltern_delivery::sessions::stock::StockCaller;
use saltern_fileserver::Files;
use saltern_model::key::KeyState;
use saltern_render::Pillars;
use saltern_store::Tables;
use saltern_wire::crypto::PublicKey;
use saltern_wire::function::Invocation;
use saltern_wire::io::Io;
use saltern_wire::job::Job;
use saltern_wire::sensitive::{self, SensitiveError};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::{Map, MinionId, Ordinal, Value};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a call is retried. A stock minion waits a minute for most replies.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause before a call is repeated that has failed during an election.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The parts of a master that the gateway uses.
#[derive(Clone)]
pub struct Context {
    /// The handle to the replicated state.
    pub consensus: Consensus,
    /// The clock and the entropy source.
    pub io: Io,
    /// The sessions of this master's minions.
    pub sessions: Sessions,
    /// The record of which minion is attached to which master.
    pub presence: Presence,
    /// The revisions of files and pillar.
    pub files: Files,
    /// The service that renders the pillar of minions.
    pub pillar: Pillars,
    /// The state secrets, which decrypt the gateway's private key.
    pub ring: Arc<Keyring>,
}

/// A stock minion whose key was accepted when it authenticated.
pub(crate) struct Minion {
    pub(crate) id: MinionId,
    pub(crate) ordinal: Ordinal,
    /// The value that stands for the minion's RSA key in its key record.
    pub(crate) identity: PublicKey,
    /// The minion's rate limits.
    pub(crate) caller: StockCaller,
}

impl Context {
    /// Returns the call of `job` with its sealed arguments opened.
    ///
    /// Fails if this master cannot decrypt them.
    pub(crate) fn opened_call(&self, job: &Job) -> Result<Invocation, SensitiveError> {
        let mut call = job.invocation();
        sensitive::open(&mut call.arguments, &mut call.keywords, &self.pillar.sealing_keys())?;
        Ok(call)
    }

    pub(crate) fn tables(&self) -> &Tables {
        self.consensus.tables()
    }

    /// Returns whether the key of `minion` is still the accepted key of its id.
    pub(crate) fn is_accepted(&self, minion: &Minion) -> bool {
        self.tables().key(&minion.id).is_some_and(|record| {
            record.state == KeyState::Accepted
                && record.public_key == minion.identity
                && record.ordinal == Some(minion.ordinal)
        })
    }

    /// Makes `call` on behalf of `minion`. Every call is idempotent, so temporary failures are
    /// retried for [`CALL_TIMEOUT`], as a native minion would do it.
    pub(crate) async fn call(
        &self,
        minion: &Minion,
        call: Call,
    ) -> Result<CallResponse, CallError> {
        let attempt =
            |deadline| self.sessions.call_for_stock(&minion.caller, call.clone(), deadline);
        self.retry(minion, attempt).await
    }

    /// Repeats an idempotent `attempt` for `minion` while it fails temporarily, for up to
    /// [`CALL_TIMEOUT`]. Its argument is that deadline on the monotonic clock.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        minion: &Minion,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, CallError> {
        let deadline = self.io.clock.monotonic() + CALL_TIMEOUT;
        loop {
            if !self.is_accepted(minion) {
                return Err(CallError::NotAccepted);
            }

            let result = attempt(deadline).await;
            let pause = match &result {
                Err(CallError::Busy { retry_after_ms }) => Duration::from_millis(*retry_after_ms),
                Err(CallError::NoQuorum | CallError::Unknown) => RETRY_PAUSE,
                Ok(_) | Err(CallError::NotAccepted | CallError::Invalid(_)) => return result,
            };
            if self.io.clock.monotonic() + pause >= deadline {
                return result;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Converts the `fields` of a request to `T`. Fails with `Invalid` if they do not fit.
pub(crate) fn parse<T: DeserializeOwned>(fields: Map) -> Result<T, CallError> {
    serde_json::from_value(Value::Object(fields))
        .map_err(|error| CallError::Invalid(format!("the request is malformed: {error}")))
}

/// Converts the `error` of a failed read of the tables to a temporary error of a request.
pub(crate) fn unreadable(error: saltern_store::StoreError) -> CallError {
    saltern_delivery::inbox::unreadable_table_error(&error)
}
