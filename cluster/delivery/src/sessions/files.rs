//! Handles a minion's requests for files. A master that cannot serve the requested revision tells
//! the minion to move to another master.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, SessionsState};
use crate::inbox::deadline_expired;
use saltern_api_types::moves::MOVE_WITHIN_MS;
use saltern_fileserver::ServeError;
use saltern_wire::fetch::{FileRequest, FileResponse};
use saltern_wire::session::{CallError, MoveReason, ToMinion};
use std::sync::Arc;

/// The maximum number of file parts that one session may hold in memory, being read or queued, in
/// addition to the one being sent.
///
/// A minion requests many more parts in order to keep a high-latency link busy. Those wait as
/// requests, which are small.
pub(super) const READ_AHEAD_PARTS: usize = 2;

/// Returns the size in bytes that a file call is charged to its session's rate limit. The values
/// let a minion read about 160 MiB or 15,000 files a second.
pub(super) fn weight(call: &FileRequest) -> usize {
    match call {
        FileRequest::Read(read) => (64 + 4 * read.objects.len()) * 1024,
        // These are expensive. `Revisions` involves other masters, and `Push` writes to disk.
        FileRequest::Revisions | FileRequest::Push(_) => 512 * 1024,
    }
}

/// Serves a minion's file call from the file server.
///
/// Fails with `Invalid` for a bad request. Fails with `Busy` if the deadline passes or this master
/// cannot serve the files. If another master might have them, the minion is also told to move.
pub(super) async fn answer(
    shared: &SessionsState,
    caller: &Caller<'_>,
    call: FileRequest,
) -> Result<FileResponse, CallError> {
    let busy = CallError::Busy { retry_after_ms: RETRY_AFTER_MS };
    let Some(server) = &shared.file_server else { return Err(busy) };

    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match tokio::time::timeout(time_left, server.handle_call(caller.minion, call))
        .await
        .map_err(|_| deadline_expired(&shared.rejections))?
    {
        Ok(response) => Ok(response),
        Err(ServeError::Invalid(cause)) => Err(CallError::Invalid(cause)),
        Err(ServeError::TryAnotherMaster(cause)) => {
            tracing::debug!(
                minion = %caller.minion,
                cause,
                "this master cannot serve the files that a minion requested; sending the minion \
                 to another master"
            );

            // Ask the minion to move to any other master (`to: None`), because this one cannot
            // serve it.
            if let Some(session) = shared.roster.by_ordinal(caller.ordinal) {
                let message = ToMinion::Move {
                    to: None,
                    reason: MoveReason::Useless,
                    within_ms: MOVE_WITHIN_MS,
                };
                session.send_queue.push(Arc::new(message));
            }
            Err(busy)
        }
    }
}
