//! A minion's calls about files. A master that cannot serve a revision asks the minion to move to
//! another master.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, Shared};
use crate::inbox::late;
use saltern_fileserver::Unserved;
use saltern_wire::api::moves::MOVE_WITHIN_MS;
use saltern_wire::fetch::{FileAnswer, FileCall};
use saltern_wire::session::{CallError, MoveReason, ToMinion};
use std::sync::Arc;

/// Parts of files that one session may have in memory, being read or queued, besides the one that
/// is being sent.
///
/// A minion requests many more, to keep a long link full. The others wait as requests, which are
/// small.
pub(super) const READ_AHEAD_PARTS: usize = 2;

/// What a call counts for in its session's share, in bytes. A minion may read about 160 MiB or
/// 15,000 files a second.
pub(super) fn weight(call: &FileCall) -> usize {
    match call {
        FileCall::Read(read) => (64 + 4 * read.objects.len()) * 1024,
        // Other masters work for the one, the disk for the other.
        FileCall::Revisions | FileCall::Push(_) => 512 * 1024,
    }
}

pub(super) async fn answer(
    shared: &Shared,
    caller: &Caller<'_>,
    call: FileCall,
) -> Result<FileAnswer, CallError> {
    let busy = CallError::Busy { retry_after_ms: RETRY_AFTER_MS };
    let Some(server) = &shared.file_server else { return Err(busy) };
    let left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match tokio::time::timeout(left, server.answer(caller.minion, call))
        .await
        .map_err(|_| late(&shared.rejections))?
    {
        Ok(answer) => Ok(answer),
        Err(Unserved::Invalid(cause)) => Err(CallError::Invalid(cause)),
        Err(Unserved::Elsewhere(cause)) => {
            tracing::debug!(minion = %caller.minion, cause, "a minion is sent to another master for its files");
            if let Some(session) = shared.roster.seated(caller.ordinal) {
                let wish = ToMinion::Move {
                    to: None,
                    reason: MoveReason::Useless,
                    within_ms: MOVE_WITHIN_MS,
                };
                session.send_queue.push(Arc::new(wish));
            }
            Err(busy)
        }
    }
}
