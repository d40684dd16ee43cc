//! Remembers a value that is derived from the tables, until the next log entry is applied.
//!
//! A stock minion makes about forty requests in one small state run. Each of them needs the same
//! rows, and reading those costs more than answering most requests.

use saltern_system::lock::PrivateMutex;

/// The last value that was derived from the tables, with the log index at which it was derived.
///
/// It changes with one assignment, so a panic in deriving a value need not stop the master.
pub(crate) struct Memo<T>(PrivateMutex<Option<(u64, T)>>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(PrivateMutex::new(None))
    }
}

impl<T: Clone> Memo<T> {
    /// Returns the value for the tables whose last applied entry is `applied_index`. If it is not
    /// remembered, `derive` reads the tables. It gets the outdated value, to reuse parts of it.
    ///
    /// Fails if `derive` fails. The next call then tries again.
    pub(crate) fn get<E>(
        &self,
        applied_index: u64,
        derive: impl FnOnce(Option<&T>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut last = self.0.lock();
        if let Some((index, value)) = &*last
            && *index == applied_index
        {
            return Ok(value.clone());
        }

        let value = derive(last.as_ref().map(|(_, value)| value))?;
        *last = Some((applied_index, value.clone()));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn a_panic_in_deriving_a_value_keeps_the_former_one_and_does_not_stop_the_master() {
        static WOULD_STOP: AtomicBool = AtomicBool::new(false);
        saltern_system::lock::set_panic_handler(|| WOULD_STOP.store(true, Ordering::Relaxed));
        let memo = Memo::default();
        assert_eq!(memo.get::<()>(1, |_| Ok('a')), Ok('a'));

        let ended = catch_unwind(AssertUnwindSafe(|| memo.get::<()>(2, |_| panic!("on purpose"))));

        assert!(ended.is_err());
        assert!(!WOULD_STOP.load(Ordering::Relaxed));
        assert_eq!(memo.get(1, |_| Err(())), Ok('a'));
    }

    #[test]
    fn a_value_is_reused_only_at_its_own_index() {
        let memo = Memo::default();
        let get = |index, derived: Result<char, &'static str>| memo.get(index, |_| derived);

        assert_eq!(get(1, Ok('a')), Ok('a'));
        assert_eq!(get(1, Ok('b')), Ok('a'));
        assert_eq!(get(2, Err("unreadable")), Err("unreadable"));
        assert_eq!(get(2, Ok('c')), Ok('c'));
    }
}
