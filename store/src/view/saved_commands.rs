//! Reads the saved jobs.

use crate::error::StoreError;
use crate::table::saved_command;
use crate::tables::Tables;
use saltern_model::saved_command::SavedJob;

impl Tables {
    /// Returns the saved job `name`, if it exists.
    ///
    /// Fails if the tables cannot be read.
    pub fn saved_command(&self, name: &str) -> Result<Option<SavedJob>, StoreError> {
        self.read_checked(|live| saved_command::get(&live.kv, name))
    }

    /// Returns all saved jobs, sorted by name.
    ///
    /// Fails if the tables cannot be read.
    pub fn saved_commands(&self) -> Result<Vec<SavedJob>, StoreError> {
        self.read_checked(|live| saved_command::all(&live.kv))
    }
}
