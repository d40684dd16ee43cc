//! The errors of storing and reading statistics. None of them stops the master.

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_store::StoreError;
use saltern_wire::statistics::InvalidStatistics;

/// The reason why statistics cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum StatisticsError {
    /// The database failed. The master reopens it, or replaces it if it is damaged.
    #[error("cannot use this master's statistics: {0}")]
    Store(#[from] StoreError),
    /// The database is closed, for the given reason.
    #[error("this master's statistics are unavailable: {0}; use another master, or try again")]
    Unavailable(String),
    /// The master is too busy or too short of disk space. Nothing was stored.
    #[error("this master has no capacity for statistics at the moment; try again later")]
    Shed,
    /// A report exceeds a limit or is malformed. Nothing was stored.
    #[error(transparent)]
    Invalid(#[from] InvalidStatistics),
    /// A row does not fit its schema. Nothing was stored.
    #[error("a row of statistics has {values} values for {series} series; send one value for each")]
    RowLength {
        /// The number of values in the row.
        values: usize,
        /// The number of series in the row's schema.
        series: usize,
    },
    /// A row was refused.
    #[error("the row of statistics at {time_ms} was refused as {reason}")]
    Refused {
        /// The row's time, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// The name of the reason.
        reason: &'static str,
    },
}

impl From<StatisticsError> for ApiError {
    fn from(error: StatisticsError) -> Self {
        let code = match &error {
            StatisticsError::Store(_) | StatisticsError::Unavailable(_) => ApiErrorCode::Internal,
            StatisticsError::Shed => ApiErrorCode::Busy,
            StatisticsError::Invalid(_)
            | StatisticsError::RowLength { .. }
            | StatisticsError::Refused { .. } => ApiErrorCode::Invalid,
        };
        Self::new(code, error.to_string())
    }
}
