//! Receives the files that stock minions upload with `cp.push`. They are stored in the same place
//! and under the same quota as those of native minions.

use crate::context::{Context, Minion};
use saltern_salt_protocol::{Packed, packed};
use saltern_wire::Value;
use saltern_wire::fetch::{FileRequest, FileResponse, FileUploadPart, ObjectPart};
use saltern_wire::session::{Call, CallError, CallResponse};
use serde::Deserialize;

/// The minimum size of a part that is not the last one, in bytes. A minion's parts have 256 KiB by
/// default, and the files in `/sys` claim to have this size although they are shorter.
const PART_BYTES_MIN: u64 = 4096;

/// The fields of `_file_recv`.
#[derive(Deserialize)]
pub(super) struct Upload {
    /// The components of the path.
    path: Vec<String>,
    /// The size of the whole file when the upload began, in bytes.
    size: u64,
    /// The byte offset of this part.
    loc: u64,
    /// The bytes of this part.
    data: Value,
}

/// Stores one part of a file.
///
/// Fails with `Invalid` if uploads are disabled, the path or the size is not allowed, or the file
/// cannot be completed.
pub(super) async fn receive(
    context: &Context,
    minion: &Minion,
    upload: Upload,
) -> Result<Packed, CallError> {
    let Upload { path, size, loc: offset, data } = upload;
    let path = path.join("/");
    let incomplete = CallError::Invalid(format!(
        "the upload of {path:.200} lacks a part, or the file has shrunk; upload a copy of the file"
    ));
    let body = packed::bytes_of(&data).ok_or_else(|| incomplete.clone())?;

    // The minion stops after a short part and reports success, even if `size` was not reached.
    let len = body.len() as u64;
    let end = offset.saturating_add(len);
    if end < size && (len < PART_BYTES_MIN || !offset.is_multiple_of(len)) {
        return Err(incomplete);
    }

    let part = FileUploadPart { path, id: None, offset, part: ObjectPart { size, body } };
    let response = context.call(minion, Call::Files(FileRequest::Push(part))).await?;
    let CallResponse::Files(FileResponse::Received { bytes, .. }) = response else {
        return Err(CallError::Unknown);
    };
    if bytes == end { Ok(true.into()) } else { Err(incomplete) }
}
