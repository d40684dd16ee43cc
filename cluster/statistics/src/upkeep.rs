//! The periodic work on the database: reopening it after a failure, and deleting rows.

use crate::database::Database;
use crate::error::StatisticsError;
use crate::handle::Statistics;
use crate::row::Resolution;
use saltern_store::StoreError;
use std::time::Duration;

/// The pause between two rounds of upkeep. A fleet of 6,000 hosts adds under 1 MiB in this time.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of hosts that one round deletes. Each has some thousand rows, and the rows of
/// the hosts that have to wait are already hidden from readers.
const HOST_DELETIONS_MAX: usize = 20;

impl Statistics {
    /// Keeps the database open and within its limits. Never returns.
    pub async fn run_upkeep(self) {
        loop {
            // A failure has been logged, and the next round repairs it.
            let _ = self.run_blocking(Self::keep_up).await;
            tokio::time::sleep(UPKEEP_INTERVAL).await;
        }
    }

    /// Performs one round of upkeep.
    pub(crate) fn keep_up(&self) -> Result<(), StatisticsError> {
        self.repair();
        self.with_database(|database| {
            // Only a time that a majority agrees on expires rows. Otherwise one wrong clock would
            // delete the history.
            if let Some(now_ms) = self.cluster().agreed_now_ms() {
                database.expire(now_ms, self.cluster().cutoffs(now_ms))?;
                self.delete_hosts(database, now_ms)?;
            }
            self.make_room(database)
        })
    }

    /// Deletes the hosts whose keys were deleted, and those whose last row has expired.
    fn delete_hosts(&self, database: &Database, now_ms: u64) -> Result<(), StoreError> {
        let oldest_ms = self.cluster().cutoffs(now_ms).oldest_ms(Resolution::Coarse);
        let unwanted = database.hosts().into_iter().filter(|(ordinal, host)| {
            host.time_ms < oldest_ms || self.cluster().is_obsolete(*ordinal, &host.minion)
        });
        for (ordinal, host) in unwanted.take(HOST_DELETIONS_MAX) {
            database.delete_host(ordinal, &host.minion, now_ms)?;
        }
        Ok(())
    }

    /// Deletes the oldest rows until the database fits its limit and the disk is not short. If that
    /// is not enough, new rows are refused until it is.
    fn make_room(&self, database: &Database) -> Result<(), StoreError> {
        let now_ms = self.now_ms();
        let bytes_max = self.status().bytes_max;
        let mut evictions = 0;

        let (bytes, is_full) = loop {
            let bytes = database.bytes()?;
            if bytes <= bytes_max && self.cluster().disk_shortage_bytes() == 0 {
                break (bytes, false);
            }
            if !database.evict_oldest(now_ms)? {
                break (bytes, true);
            }
            evictions += 1;
        };
        let history_ms = database.oldest_ms()?.map_or(0, |oldest| now_ms.saturating_sub(oldest));

        let mut status = self.status_mut();
        if is_full && !status.is_full {
            tracing::warn!(
                bytes,
                bytes_max,
                "there is no room for statistics, so this master stores no new ones; free up disk \
                 space, or raise statistics_bytes_max"
            );
        } else if evictions > 0 && status.evictions == 0 {
            tracing::info!(
                bytes,
                bytes_max,
                "the oldest statistics are now deleted early to make room; to keep them, free up \
                 disk space or raise statistics_bytes_max"
            );
        }

        status.bytes = bytes;
        status.is_full = is_full;
        status.evictions += evictions;
        status.history = Duration::from_millis(history_ms);
        Ok(())
    }
}
