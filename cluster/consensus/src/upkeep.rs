//! Background maintenance of a master's own disk. It reclaims the space of deleted jobs and purged
//! log entries, limits the size of the log in bytes, and replaces snapshots that are much larger
//! than the current tables.
//!
//! Each task periodically inspects the disk and does the work that is due. None of this is
//! replicated, and masters need not coordinate it.

use crate::handle::Consensus;
use saltern_store::StoreError;
use std::time::Duration;

/// The interval between two checks of the log's size. At the log's measured peak rate, 30 MiB are
/// written in this time.
const COMPACT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two attempts to reclaim the space of deleted jobs. Rewriting the tables
/// after every few jobs would cost more disk work than it is worth.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(30);

/// The factor by which the stored snapshots may be larger than the live tables. Once they exceed
/// this multiple by more than [`SNAPSHOT_BYTES_SPARE`], new snapshots replace them.
const SNAPSHOT_SIZE_FACTOR_MAX: u64 = 2;

/// The extra bytes that stored snapshots may use, beyond a multiple of the tables' size, before
/// they are replaced. The slack avoids frequent snapshots, each of which reads all tables.
const SNAPSHOT_BYTES_SPARE: u64 = 64 * 1024 * 1024;

/// Runs the background task that compacts the Raft log to keep it short. Never returns.
pub async fn run_log_compaction(consensus: Consensus) {
    loop {
        consensus.next_period(COMPACT_INTERVAL).await;
        if let Err(error) = consensus.group().compact().await {
            tracing::debug!(%error, "cannot compact the Raft log; retrying");
        }
    }
}

/// Runs the background task that frees disk space which the tables, the log and the snapshots no
/// longer need. It also fills the catalogs of jobs and of packages. Never returns.
pub async fn run_space_reclamation(consensus: Consensus) {
    loop {
        if let Err(error) = fill_job_catalog(&consensus).await {
            tracing::debug!(%error, "cannot read the stored jobs to speed up searches; retrying");
        }
        if let Err(error) = update_package_catalog(&consensus).await {
            tracing::debug!(%error, "cannot read the stored packages for searches; retrying");
        }

        tokio::time::sleep(RECLAIM_INTERVAL).await;
        if let Err(error) = reclaim(&consensus).await {
            tracing::warn!(%error, "cannot reclaim unused disk space in the data directory; \
                                    retrying, but if this repeats, check the disk and its free \
                                    space");
        }
    }
}

/// Reads the stored jobs into the catalog that speeds up searches. There is work only after a start
/// and after a snapshot was installed. Log entries are applied between two pages.
async fn fill_job_catalog(consensus: &Consensus) -> Result<(), StoreError> {
    let machine = consensus.group().machine();
    while machine.tables().can_fill_job_catalog() {
        let tables = std::sync::Arc::clone(machine.tables());
        let Ok(filled) = machine.disk_work().run(move || tables.fill_job_catalog()).await else {
            break;
        };
        filled?;
    }
    Ok(())
}

/// Reads new lists of packages into their catalog, so that a search has few left to read.
async fn update_package_catalog(consensus: &Consensus) -> Result<(), StoreError> {
    let machine = consensus.group().machine();
    if !machine.tables().has_packages()? {
        return Ok(());
    }

    let tables = std::sync::Arc::clone(machine.tables());
    machine.disk_work().run(move || tables.update_package_catalog()).await.unwrap_or(Ok(()))
}

/// Frees the disk space of deleted jobs and purged log entries. Takes a new snapshot if the stored
/// ones are much larger than the tables.
async fn reclaim(consensus: &Consensus) -> Result<(), StoreError> {
    let machine = consensus.group().machine();
    let tables = std::sync::Arc::clone(machine.tables());
    let reclaimed = machine.disk_work().run(move || tables.reclaim()).await.unwrap_or(Ok(false))?;
    if reclaimed {
        tracing::debug!("reclaimed the disk space of expired jobs and events");
    }

    consensus.group().reclaim_log().await?;

    let snapshot_bytes = machine.snapshots().bytes();
    let table_bytes = machine.tables().disk_bytes()?;
    let allowed_bytes =
        table_bytes.saturating_mul(SNAPSHOT_SIZE_FACTOR_MAX).saturating_add(SNAPSHOT_BYTES_SPARE);
    if snapshot_bytes > allowed_bytes {
        // Two snapshots are retained, so replacing both takes two rounds. If the tables have not
        // changed in between, the second round yields the same snapshot.
        if let Err(error) = consensus.group().snapshot().await {
            tracing::debug!(%error, "cannot replace large old Raft snapshots with a smaller one \
                                     yet; retrying");
        }
    }

    Ok(())
}
