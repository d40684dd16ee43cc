//! Responds to the requests of other masters for rows. No request changes anything.

use super::progress::Progress;
use super::{LISTED_MAX, ROWS_MAX, SCHEMAS_MAX};
use crate::database::Database;
use crate::error::StatisticsError;
use crate::feed::FeedPosition;
use crate::handle::Statistics;
use saltern_consensus::mesh::statistics::{Listing, StatisticsReply, StatisticsRequest};
use saltern_store::StoreError;
use saltern_wire::MasterId;
use saltern_wire::statistics::Schema;

impl Statistics {
    /// Handles a request of the master `from`.
    ///
    /// Fails if the database is unavailable, or if that master already has a request waiting.
    pub async fn handle_peer_request(
        &self,
        from: MasterId,
        request: StatisticsRequest,
    ) -> Result<StatisticsReply, StatisticsError> {
        let permit = self.peer_permits().acquire(from).await.map_err(|_| StatisticsError::Shed)?;
        self.run_blocking(move |statistics| {
            let _permit = permit;
            statistics.with_database(|database| respond(database, request))
        })
        .await
    }
}

fn respond(database: &Database, request: StatisticsRequest) -> Result<StatisticsReply, StoreError> {
    match request {
        StatisticsRequest::List { after } => {
            let head = database.feed_head();
            let listing = match after.map(FeedPosition) {
                None => Listing { rows: Vec::new(), next: head.0, more: false, gap: false },
                // A cursor is ahead only if this master lost entries and its clock went back.
                Some(after) if after > head => {
                    database.list(FeedPosition::default(), LISTED_MAX)?
                }
                Some(after) => database.list(after, LISTED_MAX)?,
            };
            Ok(StatisticsReply::Listed { listing, is_seeded: Progress::load(database)?.is_seeded })
        }
        StatisticsRequest::Fetch(wanted) => {
            let mut rows = Vec::new();
            for (ordinal, time_ms) in wanted.into_iter().take(ROWS_MAX) {
                rows.push(match database.encoded_row(ordinal, time_ms)? {
                    Some(row) => database.host_row(ordinal, row)?,
                    None => None,
                });
            }
            Ok(StatisticsReply::Fetched(rows))
        }
        StatisticsRequest::Schemas(ids) => {
            let mut schemas = Vec::new();
            for id in ids.into_iter().take(SCHEMAS_MAX) {
                schemas.extend(database.schema(id)?.map(|schema| Schema::clone(&schema)));
            }
            Ok(StatisticsReply::Schemas(schemas))
        }
        StatisticsRequest::Copy(position) => {
            let is_seeded = Progress::load(database)?.is_seeded;
            let (rows, next) = database.copy_page(position, ROWS_MAX)?;
            Ok(StatisticsReply::Copied { rows, next, is_seeded })
        }
    }
}
