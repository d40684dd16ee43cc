//! The state of the store and the counts of what it has done, for metrics.

use std::collections::BTreeMap;
use std::time::Duration;

/// The reason why a row was not stored. The row is not offered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The row's time lies in the future.
    Future,
    /// Rows of this age are no longer kept.
    TooOld,
    /// The host has another row at nearly the same time.
    TooFrequent,
    /// The host changes its list of series too often.
    TooManySchemas,
    /// The row, its schema or its report is malformed or exceeds a limit.
    Invalid,
}

impl Refusal {
    /// All reasons.
    pub const ALL: [Self; 5] =
        [Self::Future, Self::TooOld, Self::TooFrequent, Self::TooManySchemas, Self::Invalid];

    /// Returns the reason's name for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Future => "future",
            Self::TooOld => "too_old",
            Self::TooFrequent => "too_frequent",
            Self::TooManySchemas => "too_many_schemas",
            Self::Invalid => "invalid",
        }
    }
}

/// The state of this master's store of statistics. The counts begin at the start of the process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Whether the database is open and has no known failure.
    pub is_available: bool,
    /// Whether new rows are refused, because there is no room although all older rows are deleted.
    pub is_full: bool,
    /// Whether this master is still copying the history from another master.
    pub is_copying: bool,
    /// The size of the database at the last round of upkeep, in bytes.
    pub bytes: u64,
    /// The limit of that size, in bytes.
    pub bytes_max: u64,
    /// The age of the oldest hour or day from which rows are stored. It is zero without rows.
    pub history: Duration,
    /// The number of rows that were stored from this master's minions.
    pub rows_from_minions: u64,
    /// The number of rows that were stored from other masters.
    pub rows_from_masters: u64,
    /// The number of rows that were refused, by reason.
    pub rows_refused: BTreeMap<Refusal, u64>,
    /// The number of reports that minions were told to send again later.
    pub reports_shed: u64,
    /// The number of times that the oldest rows were deleted before their time, to make room.
    pub evictions: u64,
    /// The number of times that a damaged database was replaced by an empty one.
    pub resets: u64,
}

impl StoreStatus {
    /// Counts `rows` rows that were refused for the reason `refusal`.
    pub(crate) fn count_refused(&mut self, refusal: Refusal, rows: u64) {
        *self.rows_refused.entry(refusal).or_default() += rows;
    }
}
