//! Remembers a value that is derived from the tables, until the next log entry is applied.
//!
//! A stock minion makes about forty requests in one small state run. Each of them needs the same
//! rows, and reading those costs more than answering most requests.

use saltern_wire::lock::Mutex;

/// The last value that was derived from the tables, with the log index at which it was derived.
pub(crate) struct Memo<T>(Mutex<Option<(u64, T)>>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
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
