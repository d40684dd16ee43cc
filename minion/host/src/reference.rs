//! The reference pages of the built-in functions, as a value.
//!
//! Only the program embeds the pages, so that an edit of a page rebuilds none of the libraries.

use std::fmt;

/// The Markdown pages that `sys.doc` and `sys.state_doc` show, one for each Salt module.
///
/// The default has no pages. It is for tests and simulated minions.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Reference {
    /// The pages of the execution functions.
    pub execution: &'static [&'static str],
    /// The pages of the state functions.
    pub states: &'static [&'static str],
}

impl fmt::Debug for Reference {
    /// Leaves out the pages, which would fill a log.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Reference").finish_non_exhaustive()
    }
}
