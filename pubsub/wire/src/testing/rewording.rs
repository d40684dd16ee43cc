//! Two checks that the text of refusals, reasons and audit entries is not replicated (ADR 111).
//!
//! - `reworded` changes every such text, as a later release might. A test applies one log with and
//!   without it.
//! - [`forbidden`] makes it a panic to produce such a text. The state machine runs inside it, so
//!   every test, simulation and fuzzer checks the paths that it reaches.
//!
//! Both need the feature `planted`, which no release has.

#[cfg(feature = "planted")]
pub use switched::{MARK, forbidden, mark, reworded};

/// Runs `work`. This build does not check it.
#[cfg(not(feature = "planted"))]
pub fn forbidden<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Writes nothing, because this build cannot reword messages.
#[cfg(not(feature = "planted"))]
pub fn mark(_: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
    Ok(())
}

#[cfg(feature = "planted")]
mod switched {
    use std::cell::Cell;
    use std::fmt;
    use std::thread::LocalKey;

    /// The words with which every reworded message begins.
    pub const MARK: &str = "in other words, ";

    thread_local! {
        static IS_REWORDED: Cell<bool> = const { Cell::new(false) };
        static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
    }

    /// A switch and its earlier position, to which it returns even after a panic.
    struct Restore(&'static LocalKey<Cell<bool>>, bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }

    /// Runs `work` with reworded messages on this thread.
    pub fn reworded<T>(work: impl FnOnce() -> T) -> T {
        let _restore = Restore(&IS_REWORDED, IS_REWORDED.replace(true));
        work()
    }

    /// Runs `work`, and panics if it produces the text of a refusal, a reason or an audit entry.
    pub fn forbidden<T>(work: impl FnOnce() -> T) -> T {
        let _restore = Restore(&IS_FORBIDDEN, IS_FORBIDDEN.replace(true));
        work()
    }

    /// Begins a message, with [`MARK`] if messages are reworded.
    pub fn mark(out: &mut fmt::Formatter<'_>) -> fmt::Result {
        assert!(!IS_FORBIDDEN.get(), "the state machine must store a code, not its text");
        if IS_REWORDED.get() { out.write_str(MARK) } else { Ok(()) }
    }
}
