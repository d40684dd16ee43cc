//! Keeps a panic in the QUIC library from ending the process.
//!
//! The library parses packets from anyone, and such packets have made it panic before
//! (RUSTSEC-2023-0063, RUSTSEC-2026-0037). The caller discards the state that a panic has touched.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the current thread is inside the QUIC library, whose panics are caught. A panic
/// hook must not abort the process then.
pub fn is_panic_caught() -> bool {
    IS_CATCHING.get()
}

/// Returns the result of `call`, or `None` if it has panicked.
pub(super) fn catch<T>(call: impl FnOnce() -> T) -> Option<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    IS_CATCHING.set(was_catching);
    result.ok()
}
