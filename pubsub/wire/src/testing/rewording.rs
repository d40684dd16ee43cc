//! A switch that rewords every refusal, reason and audit entry, as a later release might. A test
//! applies one log with it and without it, to show that no such text is replicated.
//!
//! The switch exists only with the feature `planted`.

use std::fmt;

#[cfg(feature = "planted")]
thread_local! {
    static IS_REWORDED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The words with which every reworded message begins.
#[cfg(feature = "planted")]
pub const MARK: &str = "in other words, ";

/// Runs `work` with reworded messages on this thread, and returns its result.
#[cfg(feature = "planted")]
pub fn reworded<T>(work: impl FnOnce() -> T) -> T {
    let before = IS_REWORDED.replace(true);
    let result = work();
    IS_REWORDED.set(before);
    result
}

/// Begins a message with [`MARK`] if messages are reworded.
#[cfg(feature = "planted")]
pub(crate) fn mark(out: &mut fmt::Formatter<'_>) -> fmt::Result {
    if IS_REWORDED.get() { out.write_str(MARK) } else { Ok(()) }
}

/// Writes nothing, because this build cannot reword messages.
#[cfg(not(feature = "planted"))]
pub(crate) fn mark(_: &mut fmt::Formatter<'_>) -> fmt::Result {
    Ok(())
}
