//! Locks that notice when a panic may have left their data half changed.
//!
//! A master survives a panic in one session or one request. That is safe only if the session or
//! request was not changing shared state at that moment. So every guard that gives write access is
//! an [`Exclusive`]. If a panic unwinds through one, it calls the process's handler *before* it
//! releases the lock. The master's handler aborts, so no other thread ever sees the data.
//!
//! The locks are those of `parking_lot` otherwise. They are never poisoned, and a panic under a
//! read guard has no consequences.

use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;
use std::time::Duration;

pub use parking_lot::RwLockReadGuard;

/// The function that is called when a panic unwinds through an [`Exclusive`] guard.
static PANIC_HANDLER: OnceLock<fn()> = OnceLock::new();

/// A lock for data that ends with the one session, request or rendering that uses it. A panic under
/// this lock does not call the handler.
pub type PrivateMutex<T> = parking_lot::Mutex<T>;

/// The guard of a [`Mutex`].
pub type MutexGuard<'a, T> = Exclusive<parking_lot::MutexGuard<'a, T>>;

/// The guard of an [`RwLock`] that is locked for writing.
pub type RwLockWriteGuard<'a, T> = Exclusive<parking_lot::RwLockWriteGuard<'a, T>>;

/// Makes every panic that unwinds through an [`Exclusive`] guard call `handler`, while the lock is
/// still held. Only the first call in a process has an effect.
pub fn set_panic_handler(handler: fn()) {
    PANIC_HANDLER.get_or_init(|| handler);
}

/// A guard with write access to shared data, which reports a panic of its holder.
#[derive(Debug)]
#[must_use = "the lock is released when its guard is dropped"]
#[clippy::has_significant_drop]
pub struct Exclusive<G> {
    guard: G,
    /// Whether the lock was taken by a destructor during a panic. That panic has not interrupted
    /// the holder.
    was_panicking: bool,
}

impl<G> Exclusive<G> {
    /// Wraps the `guard` of a lock of another type, such as an asynchronous one.
    pub fn new(guard: G) -> Self {
        Self { guard, was_panicking: std::thread::panicking() }
    }
}

impl<G: Deref> Deref for Exclusive<G> {
    type Target = G::Target;

    fn deref(&self) -> &Self::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Exclusive<G> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.guard
    }
}

impl<G> Drop for Exclusive<G> {
    fn drop(&mut self) {
        if std::thread::panicking()
            && !self.was_panicking
            && let Some(handler) = PANIC_HANDLER.get()
        {
            handler();
        }
    }
}

/// A lock that gives one thread at a time access to shared data.
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex around `value`.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Blocks until the lock is free, and takes it.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        Exclusive::new(self.0.lock())
    }

    /// Takes the lock, or returns `None` if it is held.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(Exclusive::new)
    }

    /// Returns the data without locking, since the borrow is exclusive.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }

    /// Consumes the mutex and returns its data.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

/// A lock that gives access to shared data to either one writer or many readers.
#[derive(Debug, Default)]
pub struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    /// Creates an unlocked lock around `value`.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    /// Blocks until no writer holds or awaits the lock, and takes it for reading.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    /// Blocks until the lock is free, and takes it for writing.
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        Exclusive::new(self.0.write())
    }

    /// Takes the lock for reading, or returns `None` if that would block.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read()
    }

    /// Takes the lock for writing, or returns `None` if it is held.
    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        self.0.try_write().map(Exclusive::new)
    }

    /// Returns the data without locking, since the borrow is exclusive.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// A condition variable for the data of a [`Mutex`].
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Creates a condition variable on which no thread waits.
    pub const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    /// Releases the lock of `guard` and blocks, for as long as `condition` holds.
    pub fn wait_while<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) {
        self.0.wait_while(&mut guard.guard, condition);
    }

    /// Waits like [`Self::wait_while`], but for no longer than `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        self.0.wait_while_for(&mut guard.guard, condition, timeout);
    }

    /// Wakes one of the waiting threads.
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    thread_local! {
        static REPORTS: Cell<u32> = const { Cell::new(0) };
    }

    /// Returns how often the handler is called for a panic of a thread that holds `take()`.
    fn reports_while_holding<G>(take: impl FnOnce() -> G) -> u32 {
        set_panic_handler(|| REPORTS.set(REPORTS.get() + 1));
        let result = catch_unwind(AssertUnwindSafe(|| {
            let _held = take();
            panic!("on purpose");
        }));

        assert!(result.is_err());
        REPORTS.take()
    }

    #[test]
    fn only_a_panic_with_write_access_to_shared_data_is_reported() {
        let mutex = Mutex::new(0);
        let lock = RwLock::new(0);
        let private = PrivateMutex::new(0);

        assert_eq!(reports_while_holding(|| mutex.lock()), 1);
        assert_eq!(reports_while_holding(|| mutex.try_lock()), 1);
        assert_eq!(reports_while_holding(|| lock.write()), 1);
        assert_eq!(reports_while_holding(|| lock.read()), 0);
        assert_eq!(reports_while_holding(|| private.lock()), 0);
        assert_eq!(reports_while_holding(|| drop(mutex.lock())), 0);
    }

    #[test]
    fn a_destructor_may_take_a_lock_during_a_panic() {
        struct Registration<'a>(&'a Mutex<u32>);

        impl Drop for Registration<'_> {
            fn drop(&mut self) {
                *self.0.lock() -= 1;
            }
        }

        let registered = Mutex::new(1);
        assert_eq!(reports_while_holding(|| Registration(&registered)), 0);
        assert_eq!(*registered.lock(), 0);
    }
}
