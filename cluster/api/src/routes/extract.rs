//! Extractors that need the master's state: the request id of a write, and the freshness that a
//! read asks for.

use crate::http::asking::asking;
use crate::http::error::HttpError;
use crate::http::{Operator, Query};
use crate::routes::Api;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use saltern_consensus::handle::ProposeError;
use saltern_store::command::CommandError;
use saltern_wire::api::{ApiErrorCode, JoinRequest, REQUEST_HEADER};
use saltern_wire::io::draw;
use saltern_wire::{LogIndex, RequestId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How long a query waits for the revision or the confirmation that it asks for.
pub const FRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it waits for a confirmation if there is no quorum contact to begin with: a master that
/// just woke finds it at once, one that is cut off should say so soon.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The request id that a client sent with a write. Without one an id is drawn, and a retry is
/// another write.
///
/// Clients choose these ids freely, so a handler gets at the id only by binding it to the caller
/// and the request.
pub struct RequestName(RequestId);

impl RequestName {
    /// Wraps the id that a form of the web UI sent.
    pub fn new(sent: RequestId) -> Self {
        Self(sent)
    }

    /// Returns the id under which `operator` does `action` with these `arguments`.
    ///
    /// `arguments` are what the client sent and sends again in a retry, never what a master
    /// resolved or drew. Their digest goes into the log, so they must not hold a secret that could
    /// be guessed.
    ///
    /// Fails with `Conflict` if `operator` has used the id for a different request. This master may
    /// not know that yet; then the state machine refuses the proposal in the same words.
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

    /// Does the same as [`RequestName::bind`] for a machine that joins as a master, which is known
    /// by its key.
    pub fn bind_joiner(self, api: &Api, request: &JoinRequest) -> Result<RequestId, HttpError> {
        self.bind_to(
            api,
            &format!("joiner {}", request.joiner.public_key.fingerprint()),
            "cluster.join",
            request,
        )
    }

    fn bind_to(
        self,
        api: &Api,
        caller: &str,
        action: &str,
        arguments: &impl Serialize,
    ) -> Result<RequestId, HttpError> {
        let content = serde_json::to_vec(&(action, arguments))
            .map_err(|error| HttpError::new(ApiErrorCode::Internal, error.to_string()))?;
        let bound = self.0.bind(caller, &content);

        if let Some((_, Err(reused @ CommandError::RequestIdReused))) =
            api.consensus.tables().answer_to(bound)?
        {
            return Err(reused.into());
        }
        Ok(bound)
    }
}

impl FromRequestParts<Arc<Api>> for RequestName {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let Some(value) = parts.headers.get(REQUEST_HEADER) else {
            return Ok(Self(RequestId::from_bytes(draw(&*api.io.entropy))));
        };
        let text = value.to_str().unwrap_or("(not text)");
        Ok(Self(text.parse::<RequestId>()?))
    }
}

/// Proof that this master's copy is as new as the query asked for with `revision=N` and
/// `consistent=true`.
pub struct Fresh(());

impl Fresh {
    /// For a further look of one request, whose first look was as fresh as it asked for.
    pub(crate) fn whatever() -> Self {
        Self(())
    }
}

/// What a query may ask for.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct FreshnessQuery {
    /// Answer from a copy that has applied at least this revision.
    revision: Option<u64>,
    /// Answer only what a majority confirms to be current.
    #[serde(default)]
    consistent: bool,
}

impl FromRequestParts<Arc<Api>> for Fresh {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let Query(wanted) = Query::<FreshnessQuery>::from_request_parts(parts, api).await?;
        if wanted.consistent {
            let within =
                if api.consensus.quorum().contact { FRESH_TIMEOUT } else { CUT_OFF_TIMEOUT }
                    .min(api.left());
            api.consensus.confirm(within).await.map_err(unconfirmed)?;
            if let Some(asking) = asking() {
                asking.confirm();
            }
        }

        if let Some(revision) = wanted.revision {
            match api.consensus.reach(LogIndex(revision), FRESH_TIMEOUT.min(api.left())).await {
                Ok(()) => {}
                Err(
                    ProposeError::Unknown
                    | ProposeError::NoQuorum
                    | ProposeError::Busy
                    | ProposeError::NoRoom(_),
                ) => {
                    return Err(behind(api, revision));
                }
                Err(stopped @ ProposeError::Stopped) => return Err(stopped.into()),
            }
        }

        Ok(Self(()))
    }
}

/// No majority confirmed that this master's copy is current.
fn unconfirmed(error: ProposeError) -> HttpError {
    match error {
        ProposeError::Stopped => error.into(),
        ProposeError::NoQuorum
        | ProposeError::Unknown
        | ProposeError::Busy
        | ProposeError::NoRoom(_) => HttpError::new(
            ApiErrorCode::NoQuorum,
            "no quorum: no majority confirms that this master is current; \
             ask without `consistent`, or another master",
        ),
    }
}

/// This master has not applied `revision` in time.
fn behind(api: &Api, revision: u64) -> HttpError {
    let code =
        if api.consensus.quorum().fresh { ApiErrorCode::Busy } else { ApiErrorCode::NoQuorum };

    let message = format!(
        "this master has applied revision {}, not {revision}, and waited {} s: try again, \
         or ask another master",
        api.consensus.revision(),
        FRESH_TIMEOUT.as_secs()
    );
    HttpError::new(code, message)
}
