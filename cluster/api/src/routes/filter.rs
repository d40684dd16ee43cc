//! Glob filters for lists of keys, minions, jobs or audit entries.

use crate::http::HttpError;
use saltern_api_types::ApiErrorCode;
use saltern_wire::limits::TARGET_GLOB_BYTES_MAX;
use saltern_wire::target::{Budget, Glob, OverBudget};

/// A client's glob, with a single budget of matching steps for an entire list. The budget is small,
/// so a filter may run on an async worker thread or while it blocks the applying of log entries.
pub struct GlobFilter {
    glob: Glob,
    budget: Budget,
}

impl GlobFilter {
    /// Compiles `pattern`.
    ///
    /// Fails with `Invalid` if the pattern is blank, too long or too expensive.
    pub fn new(pattern: &str) -> Result<Self, HttpError> {
        let mut budget = Budget::small();
        let glob = compile(pattern, &mut budget)?;
        Ok(Self { glob, budget })
    }

    /// Returns whether `text` matches the glob.
    ///
    /// Fails with `Invalid` once the budget is used up.
    pub(crate) fn matches(&mut self, text: &str) -> Result<bool, HttpError> {
        self.glob.matches_within(text, &mut self.budget).map_err(too_expensive)
    }

    /// Returns the items for which `text(item)` matches the glob.
    ///
    /// Fails with `Invalid` once the budget is used up.
    pub fn select<'a, T>(
        &mut self,
        items: &'a [T],
        text: impl Fn(&T) -> &str,
    ) -> Result<Vec<&'a T>, HttpError> {
        let mut selected = Vec::new();
        for item in items {
            if self.matches(text(item))? {
                selected.push(item);
            }
        }
        Ok(selected)
    }
}

/// Compiles a client's `pattern`. It fails like [`GlobFilter::new`].
pub(super) fn compile(pattern: &str, budget: &mut Budget) -> Result<Glob, HttpError> {
    if pattern.trim().is_empty() || pattern.len() > TARGET_GLOB_BYTES_MAX {
        let message = format!(
            "invalid glob: it is blank or too long (length {}); specify a glob of up to \
             {TARGET_GLOB_BYTES_MAX} bytes, or '*' to match everything",
            pattern.len()
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    Glob::new_within(pattern, budget).map_err(too_expensive)
}

/// Returns the error for a glob that has used up its budget.
pub(super) fn too_expensive(over: OverBudget) -> HttpError {
    let message = format!(
        "the glob is too expensive to match: it needs {over}; use fewer ? and [...] between the * \
         wildcards"
    );
    HttpError::new(ApiErrorCode::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_budget_covers_the_whole_list() {
        let ids = vec!["a".repeat(253); 20_000];
        let select = |pattern: &str| {
            GlobFilter::new(pattern)?.select(&ids, String::as_str).map(|found| found.len())
        };

        assert_eq!(select("*prod*"), Ok(0));
        let refusal = select(&format!("*{}b*", "?".repeat(100))).expect_err("it is too slow");
        assert!(refusal.0.message.contains("the glob is too expensive"), "{refusal:?}");
    }
}
