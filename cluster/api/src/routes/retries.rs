//! Gives a retry the first response, where that response describes the tables before the write.
//!
//! A handler that compares a request with its tables would find no difference in a retry. So it
//! proposes its response along with the command, and then responds with the one that was stored.
//! The first entry under a request id decides, even if two attempts overlap.
//!
//! Such a handler needs a log entry even if it changes nothing. Otherwise a retry would be decided
//! again, on other data.

use super::Api;
use crate::http::{HttpError, Operator};
use saltern_api_types::ApiErrorCode;
use saltern_store::command::Command;
use saltern_wire::RequestId;
use saltern_wire::opaque::Opaque;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the response to an earlier attempt of `request_id`, or `None` if none was applied. Call
/// this before any check whose result may have changed since that attempt.
///
/// Fails if the earlier attempt was refused, or if its response cannot be read.
pub(super) fn earlier_response<T: DeserializeOwned>(
    api: &Api,
    request_id: RequestId,
) -> Result<Option<T>, HttpError> {
    let Some((_, applied)) = api.consensus.tables().stored_reply(request_id)? else {
        return Ok(None);
    };
    applied?;
    stored_response(api, request_id).map(Some)
}

/// Commits `command` with `response`, and returns the response of the first attempt.
///
/// Fails if the command is refused or cannot be committed, or if the response cannot be read.
pub(super) async fn commit<T: Serialize + DeserializeOwned>(
    api: &Api,
    operator: &Operator,
    command: Command,
    request_id: RequestId,
    response: T,
) -> Result<T, HttpError> {
    let response = Some(Opaque::of(&response));
    api.propose_with_response(operator, command, request_id, response).await?.applied?;
    stored_response(api, request_id)
}

/// Returns the response that is stored for `request_id`, whose command must have succeeded.
///
/// Fails if there is none, or if it cannot be decoded.
pub(super) fn stored_response<T: DeserializeOwned>(
    api: &Api,
    request_id: RequestId,
) -> Result<T, HttpError> {
    let stored = api.consensus.tables().stored_api_response(request_id)?;
    let value = stored.and_then(|stored| stored.decode_opaque().ok());

    value.and_then(|value| T::deserialize(value).ok()).ok_or_else(|| {
        HttpError::new(
            ApiErrorCode::Internal,
            "the write was applied, but its stored response cannot be read; see what it changed \
             with `saltern audit`",
        )
    })
}
