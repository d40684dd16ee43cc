//! Axum extractors that need the master's state: the request id of a write, and the freshness that
//! a read requires.
//!
//! A client's request id is bound to the caller and to the request before it is used.

use crate::http::error::HttpError;
use crate::http::request_context::current_request;
use crate::http::{Operator, Query};
use crate::routes::Api;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use saltern_api_types::{ApiErrorCode, JoinRequest, REQUEST_HEADER};
use saltern_consensus::handle::ProposeError;
use saltern_store::command::CommandError;
use saltern_wire::{LogIndex, RequestId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The longest time that a read waits for this master to apply the log index that the client asked
/// for, or for a majority to confirm that this master is up to date.
pub const FRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest time that a consistent read waits for confirmation if this master has no contact
/// with a quorum when the read arrives. A master that has just woken up regains contact at once,
/// and a partitioned master should fail quickly.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The request id that a client sent with a write, which makes retries idempotent. If the client
/// sent none, this master draws one, and a retry counts as a new write.
///
/// Clients choose these ids freely, so a handler can only obtain the id by binding it to the caller
/// and the request.
pub struct ClientRequestId(Option<RequestId>);

impl ClientRequestId {
    /// Wraps the id that a form of the web UI sent.
    pub fn new(sent: RequestId) -> Self {
        Self(Some(sent))
    }

    /// Combines the client's id with `operator`, `action` and `arguments` into the id to propose
    /// with.
    ///
    /// `arguments` must be exactly what the client sends again in a retry, never values that a
    /// master resolved or generated. Their digest goes into the log, so they must not contain a
    /// guessable secret.
    ///
    /// Fails with `Conflict` if `operator` has used the id for a different request. If this master
    /// has not applied that request yet, the state machine later rejects the proposal with the same
    /// error.
    pub fn bind(
        self,
        api: &Api,
        operator: &Operator,
        action: &str,
        arguments: &impl Serialize,
    ) -> Result<RequestId, HttpError> {
        let caller = match operator.token {
            Some(token) => format!("token {token}"),
            None => format!("user {}", operator.name),
        };
        self.bind_to(api, &caller, action, arguments)
    }

    /// Combines the client's id with the public key and the `request` of a machine that is joining
    /// as a master, and returns the id to propose with.
    ///
    /// Fails with `Conflict` if the machine has used the id for a different request.
    pub fn bind_joiner(self, api: &Api, request: &JoinRequest) -> Result<RequestId, HttpError> {
        self.bind_to(
            api,
            &format!("joiner {}", request.joiner.public_key.fingerprint()),
            "cluster.join",
            request,
        )
    }

    /// Binds the id to `caller` and the request's content, and fails if the tables show that the
    /// caller has used it for different content.
    fn bind_to(
        self,
        api: &Api,
        caller: &str,
        action: &str,
        arguments: &impl Serialize,
    ) -> Result<RequestId, HttpError> {
        // No client knows an id that this master draws, so no client can reuse it.
        let Some(sent) = self.0 else { return Ok(api.consensus.new_request_id()) };

        let content = serde_json::to_vec(&(action, arguments))
            .map_err(|error| HttpError::new(ApiErrorCode::Internal, error.to_string()))?;
        let bound = sent.bind(caller, &content);

        if let Some((_, Err(reused @ CommandError::RequestIdReused))) =
            api.consensus.tables().stored_reply(bound)?
        {
            return Err(reused.into());
        }
        Ok(bound)
    }
}

impl FromRequestParts<Arc<Api>> for ClientRequestId {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Api>) -> Result<Self, HttpError> {
        let Some(value) = parts.headers.get(REQUEST_HEADER) else { return Ok(Self(None)) };
        let text = value.to_str().unwrap_or("(not text)");
        Ok(Self::new(text.parse::<RequestId>()?))
    }
}

/// Proof that this master's tables are as fresh as the query parameters `log_index=N` and
/// `consistent=true` require. Extracting this value waits until they are.
pub struct Fresh(());

impl Fresh {
    /// Returns a proof without checking anything. Use this only for further reads in a request
    /// whose first read has already passed the freshness check.
    pub fn already_checked() -> Self {
        Self(())
    }
}

/// Freshness requirements that any read may specify.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct FreshnessQuery {
    /// Wait until this master has applied at least this log index before responding.
    log_index: Option<u64>,
    /// Respond only after a majority of masters has confirmed that this master's data is current.
    #[serde(default)]
    consistent: bool,
}

impl FromRequestParts<Arc<Api>> for Fresh {
    type Rejection = HttpError;

    /// Waits until this master's state is as recent as the query parameters `consistent=true` and
    /// `log_index=N` demand. Without them, returns at once.
    ///
    /// Fails if no majority confirms a consistent read, or if the index is not applied in time.
    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let Query(query) = Query::<FreshnessQuery>::from_request_parts(parts, api).await?;

        // For a consistent read, a majority must confirm that this master is up to date.
        if query.consistent {
            let has_contact = api.consensus.quorum().contact;
            let longest = if has_contact { FRESH_TIMEOUT } else { CUT_OFF_TIMEOUT };
            let timeout = longest.min(api.time_left());
            api.consensus.confirm(timeout).await.map_err(unconfirmed_error)?;

            // Note in the request's context that the read was confirmed.
            if let Some(context) = current_request() {
                context.confirm();
            }
        }

        // Wait until this master has applied the log index that the client requires.
        if let Some(log_index) = query.log_index {
            match api
                .consensus
                .wait_until_applied(LogIndex(log_index), FRESH_TIMEOUT.min(api.time_left()))
                .await
            {
                Ok(()) => {}
                Err(
                    ProposeError::Unknown
                    | ProposeError::NoQuorum
                    | ProposeError::Busy
                    | ProposeError::Unreadable(_)
                    | ProposeError::NoDiskSpace(_)
                    | ProposeError::OverQuota(_),
                ) => {
                    return Err(lagging_error(api, log_index));
                }
                Err(stopped @ ProposeError::Stopped) => return Err(stopped.into()),
            }
        }

        Ok(Self(()))
    }
}

/// Builds the HTTP error for a consistent read that no majority confirmed.
fn unconfirmed_error(error: ProposeError) -> HttpError {
    match error {
        ProposeError::Stopped => error.into(),
        ProposeError::NoDiskSpace(disk) => HttpError::new(
            ApiErrorCode::NoQuorum,
            format!("cannot confirm that this master's data is current, because {disk}"),
        ),
        ProposeError::NoQuorum
        | ProposeError::Unknown
        | ProposeError::Busy
        | ProposeError::Unreadable(_)
        | ProposeError::OverQuota(_) => HttpError::new(
            ApiErrorCode::NoQuorum,
            "no quorum: a majority of the masters did not confirm that this master's data is \
             current; use another master or, if you have passed --consistent (`consistent` in the \
             API), omit it to accept possibly stale data",
        ),
    }
}

/// Builds the HTTP error for a read whose required `log_index` this master did not apply in time.
fn lagging_error(api: &Api, log_index: u64) -> HttpError {
    let code =
        if api.consensus.quorum().fresh { ApiErrorCode::Busy } else { ApiErrorCode::NoQuorum };

    let message = format!(
        "this master has applied log index {} and did not reach the requested log index \
         {log_index} within {} s; try again, or use another master",
        api.consensus.revision(),
        FRESH_TIMEOUT.as_secs()
    );
    HttpError::new(code, message)
}
