//! Reads pages of live output from the minions that are attached to this master (ADR 70).
//!
//! A minion sends a page only in response to a request, so it cannot choose the job, the id under
//! which the page is shown, or the rate. Each session has at most one request outstanding. Live
//! output therefore never takes more than one page of the session's link.
//!
//! This master stores no output. A request that cannot be served now fails, and the reader repeats
//! it later.

use super::Sessions;
use super::roster::SessionId;
use saltern_system::lock::Mutex;
use saltern_wire::Ordinal;
use saltern_wire::live::{OutputPage, OutputRequest};
use saltern_wire::session::ToMinion;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// The time that a reader waits for a minion's page.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The least time between two requests in one session, for all readers together.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The requests for live output of all sessions.
#[derive(Default)]
pub(super) struct OutputReads {
    /// The most recent request of each session that has had one.
    latest: Mutex<BTreeMap<SessionId, OutputRead>>,
    accepted_bytes: AtomicU64,
    rejected_pages: AtomicU64,
}

/// A request for live output that was sent to a minion.
struct OutputRead {
    request: OutputRequest,
    /// The monotonic time at which the request was queued.
    sent_at: Duration,
    /// The channel to the reader, or `None` once the minion has responded.
    reply: Option<oneshot::Sender<OutputPage>>,
}

/// The totals of the live output that this master's minions have sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputCounts {
    /// The bytes of text in the pages that were accepted.
    pub accepted_bytes: u64,
    /// The number of pages that were invalid or had not been requested.
    pub rejected_pages: u64,
}

impl OutputReads {
    /// Passes a page from the minion of `session` to its reader, if it is a valid response.
    pub(super) fn handle_page(&self, session: SessionId, page: OutputPage) {
        let mut latest = self.latest.lock();
        let pending = latest
            .get_mut(&session)
            .and_then(|read| Some((read.request.offset, read.reply.take()?)));
        drop(latest);

        let Some((_, reply)) = pending.filter(|(offset, _)| page.is_valid_from(*offset)) else {
            self.rejected_pages.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let bytes: usize = page.chunks.iter().map(|chunk| chunk.text.len()).sum();
        self.accepted_bytes.fetch_add(bytes as u64, Ordering::Relaxed);

        // The reader may have left.
        let _ = reply.send(page);
    }

    /// Forgets a session that has ended, and fails its outstanding request.
    pub(super) fn close(&self, session: SessionId) {
        self.latest.lock().remove(&session);
    }
}

impl Sessions {
    /// Requests a page of live output from `minion`, and waits for it.
    ///
    /// Returns `None` if the minion is not attached to this master, is busy with another request,
    /// or sends no valid page within [`READ_TIMEOUT`]. The caller may try again.
    pub async fn read_output(&self, minion: Ordinal, request: OutputRequest) -> Option<OutputPage> {
        let page = self.request_output(minion, request)?;
        tokio::time::timeout(READ_TIMEOUT, page).await.ok()?.ok()
    }

    /// Returns the totals of the live output that this master's minions have sent.
    pub fn output_counts(&self) -> OutputCounts {
        let reads = &self.shared.output;
        OutputCounts {
            accepted_bytes: reads.accepted_bytes.load(Ordering::Relaxed),
            rejected_pages: reads.rejected_pages.load(Ordering::Relaxed),
        }
    }

    /// Sends `request` to `minion` if its session is free. Returns the channel for the response.
    fn request_output(
        &self,
        minion: Ordinal,
        request: OutputRequest,
    ) -> Option<oneshot::Receiver<OutputPage>> {
        let session = self.shared.roster.by_ordinal(minion)?;
        let now = self.shared.io.clock.monotonic();

        // Check for the session's end under the lock, so that no entry outlives its session.
        let mut latest = self.shared.output.latest.lock();
        let is_busy = latest
            .get(&session.id)
            .is_some_and(|read| read.reply.is_some() || now < read.sent_at + READ_INTERVAL_MIN);
        if is_busy || session.send_queue.is_ended() {
            return None;
        }

        let (reply, page) = oneshot::channel();
        latest.insert(session.id, OutputRead { request, sent_at: now, reply: Some(reply) });
        drop(latest);
        session.send_queue.push(Arc::new(ToMinion::ReadOutput(request)));
        Some(page)
    }
}
