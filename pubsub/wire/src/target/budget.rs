//! The memory and the steps that one request may spend on parsing, compiling and matching its
//! patterns.
//!
//! A step is about one comparison of a character: a few nanoseconds in a release build. Steps are
//! counted, not timed, so the same input always gets the same answer, however busy the machine is.

use crate::limits::{TARGET_MEMORY_BYTES_MAX, TARGET_STEPS_MAX};

/// What is left to spend. One budget covers all patterns of a request and all minions that they are
/// matched against.
#[derive(Debug)]
pub struct Budget {
    steps: u64,
    steps_max: u64,
    bytes: usize,
    bytes_max: usize,
}

/// The limit of a [`Budget`] that the work would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OverBudget {
    /// The limit of steps.
    #[error("more than {0} steps")]
    Steps(u64),
    /// The limit of memory, in bytes.
    #[error("more than {} KiB of memory", .0 / 1024)]
    Memory(usize),
}

impl Default for Budget {
    fn default() -> Self {
        Self::full()
    }
}

impl Budget {
    /// Returns the budget of one request. Spending all of it takes too long for the threads of an
    /// async runtime.
    pub const fn full() -> Self {
        Self::new(TARGET_STEPS_MAX, TARGET_MEMORY_BYTES_MAX)
    }

    /// Returns the budget for compiling a stored target, or for filtering a list by a glob. Both
    /// are only a part of a request.
    pub const fn small() -> Self {
        Self::new(4_000_000, 4 << 20)
    }

    /// Returns a budget of about a millisecond, which is enough for `web-*` on 10,000 minions.
    ///
    /// It is for a first attempt on the threads of a runtime. If it runs out, try again elsewhere
    /// with [`Budget::full`].
    pub const fn quick() -> Self {
        Self::new(250_000, 256 << 10)
    }

    /// Returns a budget of `steps_max` steps and `bytes_max` bytes.
    pub const fn new(steps_max: u64, bytes_max: usize) -> Self {
        Self { steps: 0, steps_max, bytes: 0, bytes_max }
    }

    /// Returns the steps that were spent, at most the limit.
    pub fn steps(&self) -> u64 {
        self.steps.min(self.steps_max)
    }

    /// Returns the bytes that compiled patterns were charged for.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Spends `steps`. After a failure every further call fails too.
    #[inline]
    pub fn spend(&mut self, steps: u64) -> Result<(), OverBudget> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max { Err(OverBudget::Steps(self.steps_max)) } else { Ok(()) }
    }

    /// Charges for memory that stays in use until the request ends.
    pub(crate) fn keep(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.check_room(bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Checks that there is room for temporary memory, without charging for it.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), OverBudget> {
        if bytes > self.bytes_max - self.bytes {
            Err(OverBudget::Memory(self.bytes_max))
        } else {
            Ok(())
        }
    }
}
