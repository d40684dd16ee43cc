//! Limits on the CPU steps and the memory that one request may spend on parsing, compiling and
//! matching its patterns.
//!
//! A step is about one character comparison, which takes a few nanoseconds in a release build.
//! Counting steps instead of measuring time gives the same result for the same input, however busy
//! the machine is.

use crate::limits::{TARGET_MEMORY_BYTES_MAX, TARGET_STEPS_MAX};
use serde::{Deserialize, Serialize};

/// An allowance of CPU steps and memory for pattern matching. One budget covers all patterns of a
/// request and all minions that they are matched against.
#[derive(Debug)]
pub struct Budget {
    steps: u64,
    steps_max: u64,
    bytes: usize,
    bytes_max: usize,
}

/// An error that names the limit of a [`Budget`] that pattern matching would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum OverBudget {
    /// The work needs more than this number of steps.
    #[error("more than {0} steps")]
    Steps(u64),
    /// The work needs more than this number of bytes of memory.
    #[error("more than {} KiB of memory", .0 / 1024)]
    Memory(usize),
}

impl Default for Budget {
    fn default() -> Self {
        Self::full()
    }
}

impl Budget {
    /// Returns the allowance of pattern-matching work and memory for one whole request. Spending
    /// all of it takes too long to do on a worker thread of an async runtime.
    pub const fn full() -> Self {
        Self::new(TARGET_STEPS_MAX, TARGET_MEMORY_BYTES_MAX)
    }

    /// Returns the allowance of pattern-matching work and memory for a small part of a request,
    /// such as compiling a mine value's `allow_tgt` or filtering a list by a glob.
    pub const fn small() -> Self {
        Self::new(4_000_000, 4 << 20)
    }

    /// Returns a budget of about a millisecond, which is enough for `web-*` on 10,000 minions.
    ///
    /// Use it for a first attempt on a worker thread of an async runtime. If it runs out, try again
    /// on a blocking thread with [`Budget::full`].
    pub const fn quick() -> Self {
        Self::new(250_000, 256 << 10)
    }

    /// Returns a budget of `steps_max` steps and `bytes_max` bytes.
    pub const fn new(steps_max: u64, bytes_max: usize) -> Self {
        Self { steps: 0, steps_max, bytes: 0, bytes_max }
    }

    /// Returns the number of steps spent so far, capped at the limit.
    pub fn steps(&self) -> u64 {
        self.steps.min(self.steps_max)
    }

    /// Returns the memory charged so far for compiled patterns, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `steps` to the budget.
    ///
    /// Fails if the total exceeds the limit of steps. Every later call then fails too.
    #[inline]
    pub fn spend(&mut self, steps: u64) -> Result<(), OverBudget> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max { Err(OverBudget::Steps(self.steps_max)) } else { Ok(()) }
    }

    /// Charges for `bytes` of memory that stay in use until the request ends. Fails, without
    /// charging, if they do not fit.
    pub(crate) fn charge_memory(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.check_memory(bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Checks that `bytes` of temporary memory fit into the budget, without charging for them.
    pub(crate) fn check_memory(&self, bytes: usize) -> Result<(), OverBudget> {
        if bytes > self.bytes_max - self.bytes {
            Err(OverBudget::Memory(self.bytes_max))
        } else {
            Ok(())
        }
    }
}
