//! Collects the mistakes in a tree that Salt tolerates, and that are therefore no errors (ADR 136).
//!
//! A warning has the type [`Error`], because the option `strict` turns it into one. This crate only
//! collects warnings. The owner of a renderer reports them, and applies `strict`.

use crate::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;

/// The maximum number of warnings that are kept. A loop in a template can repeat one mistake for
/// thousands of states, and every return would carry them all.
const WARNINGS_MAX: usize = 200;

/// A list of distinct warnings, which its clones share.
#[derive(Debug, Clone, Default)]
pub struct Warnings(Arc<Mutex<Vec<Error>>>);

impl Warnings {
    /// Adds `warning`, unless the list already has it or is full.
    pub fn add(&self, warning: Error) {
        let mut warnings = self.0.lock();
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Removes the warnings, and returns them in the order in which they were added.
    pub fn take(&self) -> Vec<Error> {
        std::mem::take(&mut self.0.lock())
    }
}
