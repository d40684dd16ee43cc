//! The stored responses to requests, keyed by request id. A retried write gets the stored response
//! instead of being executed again.

use crate::command::{Applied, CommandError};
use crate::error::StoreError;
use crate::kv::Table;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::opaque::Opaque;
use saltern_wire::{JobId, RequestId};
use serde::{Deserialize, Serialize};

/// The stored response to the first attempt of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoredResponse {
    /// The complete response.
    Whole(Applied),
    /// The response for an opened job, without the list of minions. That list is too large to store
    /// twice, so it is rebuilt from the job's row.
    Opened(JobId),
}

/// The stored response to a request, with the log index at which the request was applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RequestRow {
    pub(crate) response: StoredResponse,
    /// The log index of the command that produced the response.
    pub(crate) revision: u64,
    /// The digest of the request ([`RequestId::digest`]), to detect the reuse of its id for a
    /// different request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<u64>,
    /// The [`crate::command::Proposal::api_response`] of the first attempt, if that succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api_response: Option<Opaque>,
}

impl Encoded for RequestRow {
    const KIND: u8 = 71;
}

/// Returns the stored response for this request id, or `None` if the id is unknown.
///
/// If the id was used for a different request, the response is replaced by the error
/// `RequestIdReused`.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, request: RequestId) -> Result<Option<RequestRow>, StoreError> {
    let mut stored: Option<RequestRow> =
        super::get(read, Table::Requests, &super::key(&[request.as_bytes()]))?;
    if let Some(row) = &mut stored
        && row.digest != request.digest()
    {
        row.response = StoredResponse::Whole(Err(CommandError::RequestIdReused));
        row.api_response = None;
    }
    Ok(stored)
}

pub(crate) fn put(overlay: &mut Overlay, request: RequestId, row: &RequestRow) {
    overlay.put(Table::Requests, super::key(&[request.as_bytes()]), saltern_wire::encode(row));
}

/// Deletes a stored response. `subject` is the 16 bytes of its request id.
pub(crate) fn delete(overlay: &mut Overlay, subject: &[u8]) {
    overlay.delete(Table::Requests, super::key(&[subject]));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-request-row" => RequestRow);
