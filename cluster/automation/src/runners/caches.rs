//! The functions that clear the caches and locks of Salt's master.
//!
//! The masters keep their caches current and leave no locks behind. These functions therefore
//! change nothing, and return what Salt returns once it has nothing left to clear.

use super::{Reading, files};
use saltern_api_types::ApiError;
use saltern_wire::Value;
use saltern_wire::runner::catalog::Cache;

/// Salt's result if there was no lock.
const NO_LOCKS: &str = "No locks were removed";

impl Reading<'_> {
    /// Runs the function that clears `cache`.
    pub(super) fn clear(&self, cache: Cache) -> Result<Value, ApiError> {
        Ok(match cache {
            Cache::MinionData => {
                self.arguments.target()?;
                self.arguments.value("tgt").is_some().into()
            }
            Cache::Pillars => true.into(),
            Cache::Files => "No cache was cleared".into(),
            Cache::FileLists => files::environments_by_backend(self.tables, self.arguments)?.into(),
            Cache::Locks => NO_LOCKS.into(),
            Cache::GitLocks => {
                let role = self.arguments.text_or("role", "")?;
                if !["gitfs", "git_pillar", "winrepo"].contains(&role.as_str()) {
                    return Err(self.arguments.wrong("role", "specify gitfs or git_pillar"));
                }
                NO_LOCKS.into()
            }
        })
    }
}
