//! Keeps a panic in a library that parses network data from ending the process.
//!
//! The QUIC library parses packets from anyone, and such packets have made it panic before
//! (RUSTSEC-2023-0063, RUSTSEC-2026-0037). The LDAP library panics on malformed responses. The
//! caller discards the state that a panic has touched.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the current thread is inside a library whose panics are caught. A panic hook
/// must not abort the process then.
pub fn is_panic_caught() -> bool {
    IS_CATCHING.get()
}

/// Returns the output of `future`, or `None` if it has panicked. Tasks that it spawns are not
/// covered.
pub async fn catch_async<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| match catch(|| future.as_mut().poll(context)) {
        Some(poll) => poll.map(Some),
        None => Poll::Ready(None),
    })
    .await
}

/// Returns the result of `call`, or `None` if it has panicked.
pub(crate) fn catch<T>(call: impl FnOnce() -> T) -> Option<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    IS_CATCHING.set(was_catching);
    result.ok()
}
