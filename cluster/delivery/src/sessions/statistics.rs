//! Passes a minion's statistics to the store, unless the master has more urgent work.
//!
//! Statistics are shed first under load. That loses nothing, because the minion keeps its rows and
//! sends them again.

use crate::inbox::CAPACITY_BYTES;
use crate::sessions::SessionsState;
use crate::sessions::calls::Caller;
use saltern_statistics::StatisticsError;
use saltern_wire::LogIndex;
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::statistics::StatisticsReport;

/// The size of the returns that wait for the log above which statistics are shed, in bytes.
const INBOX_BYTES_MAX: usize = CAPACITY_BYTES / 8;

/// The time after which a minion sends rows again that were not stored, in milliseconds.
const RETRY_AFTER_MS: u64 = 10_000;

/// Stores the rows in `report`. This needs no quorum.
///
/// Fails with `Invalid` if the report is malformed, and with `Busy` if it cannot be stored now.
pub(super) async fn receive(
    shared: &SessionsState,
    caller: &Caller<'_>,
    report: StatisticsReport,
) -> Result<(CallResponse, LogIndex), CallError> {
    let is_under_load = shared.inbox.held_bytes() > INBOX_BYTES_MAX
        || shared.failover_priority.is_on(shared.io.clock.monotonic());
    let result = if is_under_load {
        Err(shared.statistics.shed())
    } else {
        shared.statistics.receive(caller.ordinal, caller.minion.clone(), report).await
    };

    match result {
        Ok(verdict) => Ok((CallResponse::Statistics(verdict), shared.replica.revision())),
        Err(
            error @ (StatisticsError::Invalid(_)
            | StatisticsError::RowLength { .. }
            | StatisticsError::Refused { .. }),
        ) => Err(CallError::Invalid(error.to_string())),
        Err(
            StatisticsError::Shed | StatisticsError::Store(_) | StatisticsError::Unavailable(_),
        ) => Err(CallError::Busy { retry_after_ms: RETRY_AFTER_MS }),
    }
}
