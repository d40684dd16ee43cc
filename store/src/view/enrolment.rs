//! Reads enrolments: the tokens and grain values with which new minions are accepted automatically.

use crate::error::StoreError;
use crate::table::enrolment;
use crate::tables::Tables;
use saltern_model::enrolment::Enrolment;
use saltern_wire::id::TokenId;

impl Tables {
    /// Returns the enrolment `id`, which is a token or grain value that lets new minions join.
    ///
    /// Fails if the tables cannot be read.
    pub fn enrolment(&self, id: TokenId) -> Result<Option<Enrolment>, StoreError> {
        self.read_checked(|live| enrolment::get(&live.kv, id))
    }

    /// Returns all enrolments (tokens and grain values that let new minions join), sorted by id.
    ///
    /// Fails if the tables cannot be read.
    pub fn enrolments(&self) -> Result<Vec<Enrolment>, StoreError> {
        self.read_checked(|live| enrolment::all(&live.kv))
    }
}
