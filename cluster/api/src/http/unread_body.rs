//! Reads the rest of a small request body that a handler has left unread.
//!
//! A request can be refused on its headers alone, before its body has arrived. hyper then closes
//! the connection, and a client that is still sending sees a broken connection instead of the error
//! message. Waiting briefly for the body keeps the connection usable.

use axum::body::{Body, Bytes, HttpBody};
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming, SizeHint};
use saltern_system::lock::PrivateMutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// The size of the largest remainder that is read. For more, closing the connection is cheaper.
const REMAINDER_BYTES_MAX: u64 = 64 << 10;

/// The longest time for which a response waits for the remainder. A client that withholds its body
/// gains nothing, because it could hold the connection for longer by withholding its headers.
const REMAINDER_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle on a request's body, which outlives the handler's use of that body.
pub(super) struct UnreadBody(Arc<PrivateMutex<Incoming>>);

impl UnreadBody {
    /// Returns a handle on `incoming`, and the body to give to the handler.
    pub(super) fn track(incoming: Incoming) -> (Self, Body) {
        let shared = Arc::new(PrivateMutex::new(incoming));
        (Self(Arc::clone(&shared)), Body::new(Self(shared)))
    }

    /// Reads and discards what the handler has not read. Does nothing if that part is large or of
    /// unknown size, or if a task is still reading the body.
    pub(super) async fn discard(self) {
        let Some(mut body) = Arc::into_inner(self.0).map(PrivateMutex::into_inner) else { return };
        let remainder = body.size_hint().upper();
        if !remainder.is_some_and(|bytes| (1..=REMAINDER_BYTES_MAX).contains(&bytes)) {
            return;
        }

        let read_to_end = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = tokio::time::timeout(REMAINDER_TIMEOUT, read_to_end).await;
    }
}

impl HttpBody for UnreadBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}
