//! What lets new minions in.

use crate::error::StoreError;
use crate::table::enrolment;
use crate::tables::Tables;
use saltern_wire::access::TokenId;
use saltern_wire::enrolment::Enrolment;

impl Tables {
    /// One enrolment token, or value of a grain.
    pub fn enrolment(&self, id: TokenId) -> Result<Option<Enrolment>, StoreError> {
        self.reading(|live| enrolment::get(&live.kv, id))
    }

    /// All of them, by id.
    pub fn enrolments(&self) -> Result<Vec<Enrolment>, StoreError> {
        self.reading(|live| enrolment::all(&live.kv))
    }
}
