//! Tables that may differ between two builds at the same feature level, such as the catalog.
//!
//! During a rolling upgrade, masters of two versions apply the same log. If the state machine read
//! such a table, they could apply an entry differently, and the one that differs would stop. So
//! only the master that proposes a command reads these tables, and it puts what it has found into
//! the command (ADR 112).
//!
//! The state machine holds a [`LogOnly`] guard while it runs. In a build with debug assertions,
//! reading a [`BuildTable`] under that guard panics. A new dependency therefore fails the first
//! test that reaches it. In a release, the guard does nothing.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    /// The number of [`LogOnly`] guards that this thread holds.
    static GUARD_COUNT: Cell<u32> = const { Cell::new(0) };
}

#[cfg(feature = "faults")]
thread_local! {
    /// The tables that a test has replaced in this thread, innermost last. Each value is a
    /// [`BuildTable`].
    static REPLACEMENTS: std::cell::RefCell<Vec<Box<dyn std::any::Any>>> =
        const { std::cell::RefCell::new(Vec::new()) };
}

/// A constant table that a later version may change without raising the feature level. The state
/// machine must not read it.
#[derive(Debug)]
pub struct BuildTable<T: 'static> {
    /// The unique name of the table, such as `the catalog of functions`.
    name: &'static str,
    rows: &'static [T],
}

/// A guard that marks the current thread as running the state machine, until it is dropped.
#[derive(Debug)]
#[must_use = "the guard has no effect once it is dropped"]
pub struct LogOnly {
    /// A marker that keeps the guard in the thread whose count it has raised.
    not_send: PhantomData<*const ()>,
}

impl<T> BuildTable<T> {
    /// Creates the table. `name` must be unique.
    pub const fn new(name: &'static str, rows: &'static [T]) -> Self {
        Self { name, rows }
    }

    /// Iterates over the rows. Panics like [`assert_outside_state_machine`].
    #[track_caller]
    pub fn iter(&self) -> std::slice::Iter<'static, T> {
        assert_outside_state_machine(self.name);

        #[cfg(feature = "faults")]
        if let Some(rows) = self.replacement() {
            return rows.iter();
        }
        self.rows.iter()
    }

    /// Runs `test` as if this build had `rows` in the table. Other threads are not affected.
    #[cfg(feature = "faults")]
    pub fn with_rows<R>(&self, rows: &'static [T], test: impl FnOnce() -> R) -> R {
        REPLACEMENTS.with_borrow_mut(|tables| tables.push(Box::new(Self::new(self.name, rows))));
        let result = test();
        REPLACEMENTS.with_borrow_mut(Vec::pop);
        result
    }

    /// Returns the rows that [`Self::with_rows`] has put in place of this table's, if any.
    #[cfg(feature = "faults")]
    fn replacement(&self) -> Option<&'static [T]> {
        REPLACEMENTS.with_borrow(|tables| {
            let mut same_type = tables.iter().filter_map(|table| table.downcast_ref::<Self>());
            same_type.rfind(|table| table.name == self.name).map(|table| table.rows)
        })
    }
}

impl<T> IntoIterator for BuildTable<T> {
    type Item = &'static T;
    type IntoIter = std::slice::Iter<'static, T>;

    #[track_caller]
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl LogOnly {
    /// Forbids this thread to read any [`BuildTable`] while the guard lives.
    pub fn enter() -> Self {
        GUARD_COUNT.set(GUARD_COUNT.get() + 1);
        Self { not_send: PhantomData }
    }
}

impl Drop for LogOnly {
    fn drop(&mut self) {
        GUARD_COUNT.set(GUARD_COUNT.get() - 1);
    }
}

/// Marks code that reads `source`, which may differ between masters at the same feature level.
///
/// Panics if debug assertions are on and this thread holds a [`LogOnly`] guard.
#[track_caller]
pub(crate) fn assert_outside_state_machine(source: &str) {
    debug_assert!(
        GUARD_COUNT.get() == 0,
        "the state machine has read {source}, which may differ between masters; look it up before \
         proposing, and put the result into the command (ADR 112)"
    );
}
