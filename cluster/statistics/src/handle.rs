//! The handle to a master's statistics, and the reads that it offers.
//!
//! The handle outlives its database. Every access notes a failure, and the next round of upkeep
//! reopens the database, or replaces it with an empty one if it is damaged.

use crate::cluster::{Cluster, Member, Standalone};
use crate::cutoffs::Cutoffs;
use crate::database::{Added, Arrival, Database, HostRecord, NewRow, decode_number, decode_row};
use crate::error::StatisticsError;
use crate::feed::{FeedEntry, FeedPage, FeedPosition, FeedScope};
use crate::row::{HOUR_MS, Newest, Resolution, StoredRow};
use crate::status::StoreStatus;
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::handle::Consensus;
use saltern_consensus::raft::machine::DiskWork;
use saltern_store::StoreError;
use saltern_store::dir::STATISTICS;
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_system::lock::{Mutex, MutexGuard, RwLock};
use saltern_wire::io::Clock;
use saltern_wire::statistics::{CollectorProblem, Schema, SchemaId};
use saltern_wire::{MasterId, MinionId, Ordinal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The settings of a master's store of statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreConfig {
    /// The size above which the oldest rows are deleted, in bytes.
    pub bytes_max: u64,
}

/// A handle to the statistics of all hosts on this master. It is cheap to clone.
///
/// Methods that are not `async` and return a `Result` block; call them through
/// [`Statistics::run_blocking`]. They fail if the database is unavailable or damaged. Times are in
/// milliseconds since the Unix epoch, by the masters' clock. The caller checks permissions.
#[derive(Clone)]
pub struct Statistics(Arc<Shared>);

struct Shared {
    cluster: Arc<dyn Cluster>,
    engine: Arc<dyn Engine>,
    dir: PathBuf,
    disk_work: DiskWork,
    /// The open database, or the reason why it is closed.
    database: RwLock<Result<Database, String>>,
    /// The worst failure of the database since it was opened.
    failure: Mutex<Option<Failure>>,
    status: Mutex<StoreStatus>,
    head: watch::Sender<FeedPosition>,
    /// The one permit to store a minion's report.
    reports: FairSemaphore<Ordinal>,
    /// The one permit to serve another master.
    peer_requests: FairSemaphore<MasterId>,
}

/// The kind of a failure of the database. Greater values are worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// The disk has failed. RocksDB refuses all further writes until it is reopened.
    Disk,
    /// The data is corrupt, or this build cannot read it.
    Damaged,
}

impl Failure {
    fn of(error: &StoreError) -> Self {
        let is_damaged = matches!(error, StoreError::Corrupt { .. } | StoreError::Newer(_));
        if is_damaged { Self::Damaged } else { Self::Disk }
    }
}

impl Statistics {
    /// Opens the statistics in the master's `data_dir`. Does not fail: if the database cannot be
    /// opened, reads fail until a later attempt succeeds.
    pub async fn open(
        config: StoreConfig,
        consensus: &Consensus,
        engine: Arc<dyn Engine>,
        data_dir: &Path,
    ) -> Self {
        let cluster = Member { consensus: consensus.clone(), data_dir: data_dir.into() };
        let disk_work = consensus.group().machine().disk_work().clone();
        let statistics = Self::closed(config, Arc::new(cluster), engine, data_dir, disk_work);

        // This fails only if the runtime is shutting down.
        let opening = statistics.clone();
        let _ = statistics.0.disk_work.run(move || opening.repair()).await;
        statistics
    }

    /// Creates an empty store in memory, without a cluster, for tests and the simulation.
    pub fn in_memory(clock: Arc<dyn Clock>) -> Self {
        let statistics = Self::closed(
            StoreConfig { bytes_max: u64::MAX },
            Arc::new(Standalone(clock)),
            Arc::new(MemoryEngine::new()),
            Path::new("/"),
            DiskWork::InPlace,
        );
        statistics.repair();
        statistics
    }

    /// Creates a handle whose database is opened by the first call of [`Statistics::repair`].
    pub(crate) fn closed(
        config: StoreConfig,
        cluster: Arc<dyn Cluster>,
        engine: Arc<dyn Engine>,
        data_dir: &Path,
        disk_work: DiskWork,
    ) -> Self {
        let status = StoreStatus { bytes_max: config.bytes_max, ..StoreStatus::default() };
        Self(Arc::new(Shared {
            cluster,
            engine,
            dir: data_dir.join(STATISTICS),
            disk_work,
            database: RwLock::new(Err("the master is starting".into())),
            failure: Mutex::new(Some(Failure::Disk)),
            status: Mutex::new(status),
            head: watch::Sender::new(FeedPosition::default()),
            reports: FairSemaphore::new(1, 1),
            peer_requests: FairSemaphore::new(1, 1),
        }))
    }

    /// Returns this master's id.
    pub fn id(&self) -> MasterId {
        self.0.cluster.id()
    }

    /// Returns the present time by the masters' clock.
    pub fn now_ms(&self) -> u64 {
        self.0.cluster.now_ms()
    }

    /// Returns the state of the store and its counts.
    pub fn status(&self) -> StoreStatus {
        let is_available = self.0.failure.lock().is_none();
        StoreStatus { is_available, ..self.0.status.lock().clone() }
    }

    /// Runs `work` on a thread that may block, and returns its result.
    ///
    /// Fails with the error of `work`, or if the master is stopping.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StatisticsError> + Send + 'static,
    ) -> Result<T, StatisticsError> {
        let statistics = self.clone();
        let result = self.0.disk_work.run(move || work(&statistics)).await;
        result.map_err(|error| StatisticsError::Unavailable(error.to_string()))?
    }

    /// Returns each host that has rows with the time of its newest row, sorted by ordinal. Reads
    /// only memory. The list is empty while the database is closed.
    pub fn hosts(&self) -> Vec<(Ordinal, u64)> {
        let hosts = self.peek(Database::hosts).unwrap_or_default().into_iter();
        hosts
            .filter(|(ordinal, host)| !self.0.cluster.is_obsolete(*ordinal, &host.minion))
            .map(|(ordinal, host)| (ordinal, host.time_ms))
            .collect()
    }

    /// Returns the newest row of the host `ordinal` with its schema, or `None` if it has no rows.
    pub fn newest(&self, ordinal: Ordinal) -> Result<Option<Newest>, StatisticsError> {
        self.with_database(|database| {
            let Some(host) = self.current_host(database, ordinal)? else { return Ok(None) };
            let row = decode_row(&host.row)?;
            let interval = Duration::from_millis(host.interval_ms);
            let schema = database.schema(row.schema)?;
            Ok(schema.map(|schema| Newest { row, schema, interval, problems: host.problems }))
        })
    }

    /// Returns the newest row of the host `ordinal`, or `None` if it has no rows. This is much
    /// cheaper than [`Statistics::newest`], which may have to decode the schema.
    pub fn newest_row(&self, ordinal: Ordinal) -> Result<Option<StoredRow>, StatisticsError> {
        Ok(self.newest_row_and_interval(ordinal)?.map(|(row, _)| row))
    }

    /// Like [`Statistics::newest_row`], but also returns the host's interval in milliseconds.
    pub(crate) fn newest_row_and_interval(
        &self,
        ordinal: Ordinal,
    ) -> Result<Option<(StoredRow, u64)>, StatisticsError> {
        self.with_database(|database| {
            let Some(host) = self.current_host(database, ordinal)? else { return Ok(None) };
            Ok(Some((decode_row(&host.row)?, host.interval_ms)))
        })
    }

    /// Returns the rows of the host `ordinal` from `from_ms` to `to_ms`, both inclusive, oldest
    /// first. Rows that have expired at `resolution` are left out.
    pub fn rows(
        &self,
        ordinal: Ordinal,
        from_ms: u64,
        to_ms: u64,
        resolution: Resolution,
    ) -> Result<Vec<StoredRow>, StatisticsError> {
        let now_ms = self.now_ms();
        let from_ms = from_ms.max(self.cluster().cutoffs(now_ms).oldest_ms(resolution));
        let to_ms = to_ms.min(now_ms.saturating_add(HOUR_MS));

        self.with_database(|database| {
            let mut rows = Vec::new();
            if self.current_minion(database, ordinal).is_some() {
                database.for_each_row(resolution, ordinal, from_ms, to_ms, |_, row| {
                    rows.push(decode_row(row)?);
                    Ok(())
                })?;
            }
            Ok(rows)
        })
    }

    /// Returns the schema `id`, or `None` if no stored row has it.
    pub fn schema(&self, id: SchemaId) -> Result<Option<Arc<Schema>>, StatisticsError> {
        self.with_database(|database| database.schema(id))
    }

    /// Examines up to `limit` entries of the feed after the position `after`, and returns those in
    /// `scope` whose rows are still stored.
    pub fn feed(
        &self,
        after: FeedPosition,
        limit: usize,
        scope: FeedScope,
    ) -> Result<FeedPage, StatisticsError> {
        self.with_database(|database| {
            let listing = database.list(after, limit)?;
            let mut entries = Vec::new();
            for listed in listing.rows {
                if scope == FeedScope::Own && listed.received_by != self.id() {
                    continue;
                }
                let Some(minion) = self.current_minion(database, listed.ordinal) else { continue };
                let Some(row) = database.encoded_row(listed.ordinal, listed.time_ms)? else {
                    continue;
                };

                entries.push(FeedEntry {
                    position: FeedPosition(listed.position),
                    received_by: listed.received_by,
                    received_at: FeedPosition(listed.received_at),
                    ordinal: listed.ordinal,
                    minion,
                    row: decode_row(&row)?,
                });
            }

            let next = FeedPosition(listing.next);
            Ok(FeedPage { entries, next, more: listing.more, gap: listing.gap })
        })
    }

    /// Returns the position after which all future entries of the feed will lie.
    pub fn feed_head(&self) -> FeedPosition {
        *self.0.head.borrow()
    }

    /// Subscribes to the head of the feed, which changes when rows are listed.
    pub fn subscribe(&self) -> watch::Receiver<FeedPosition> {
        self.0.head.subscribe()
    }

    /// Returns the saved cursor `name`, or `None` if this database has never had it.
    pub fn cursor(&self, name: &str) -> Result<Option<FeedPosition>, StatisticsError> {
        self.with_database(|database| {
            let value = database.record(&format!("cursor/{name}"))?;
            value.map(|value| decode_number(&value).map(FeedPosition)).transpose()
        })
    }

    /// Saves the cursor `name`. A power cut may undo this, and it is lost with a damaged database.
    pub fn save_cursor(&self, name: &str, position: FeedPosition) -> Result<(), StatisticsError> {
        let value = position.0.to_be_bytes().to_vec();
        self.with_database(|database| database.save_record(&format!("cursor/{name}"), value))
    }

    /// Stores `rows` of `minion` as if it had sent them, each as its time and its values. Unlike a
    /// report, this takes rows of any age that is kept, so that a test can begin with a history.
    ///
    /// Also fails if `schema` is invalid or a row is refused. The earlier rows are then stored.
    pub fn insert(
        &self,
        ordinal: Ordinal,
        minion: &MinionId,
        schema: &Schema,
        interval: Duration,
        rows: &[(u64, Vec<f64>)],
        problems: &[CollectorProblem],
    ) -> Result<(), StatisticsError> {
        schema.validate()?;
        let id = schema.id();

        for (time_ms, values) in rows {
            let time_ms = *time_ms;
            let row =
                StoredRow { time_ms, sampled_ms: time_ms, schema: id, values: values.clone() };
            let new = NewRow {
                ordinal,
                minion,
                row: &row,
                schema: Some(schema),
                interval_ms: saltern_wire::cast::millis(interval),
                problems,
                arrival: Arrival::Minion(self.id()),
            };
            if let Added::Refused(refusal) = self.add(&new, self.now_ms())? {
                return Err(StatisticsError::Refused { time_ms, reason: refusal.name() });
            }
        }
        Ok(())
    }

    /// Returns the times before which rows have expired by now.
    pub(crate) fn cutoffs(&self) -> Cutoffs {
        self.cluster().cutoffs(self.now_ms())
    }

    /// Offers a row to the database, counts the result, and wakes the readers of the feed.
    pub(crate) fn add(&self, new: &NewRow<'_>, now_ms: u64) -> Result<Added, StatisticsError> {
        let cutoffs = self.cluster().cutoffs(now_ms);
        let (added, head) = self.with_database(|database| {
            Ok((database.add(new, now_ms, cutoffs)?, database.feed_head()))
        })?;

        match (added, new.arrival) {
            (Added::Stored, Arrival::Minion(_)) => self.status_mut().rows_from_minions += 1,
            (Added::Stored, Arrival::Feed(..) | Arrival::Copy) => {
                self.status_mut().rows_from_masters += 1;
            }
            (Added::Refused(refusal), _) => self.status_mut().count_refused(refusal, 1),
            (Added::Repeated, _) => {}
        }

        // Two writers may get here in either order.
        self.0.head.send_if_modified(|published| {
            let is_newer = head > *published;
            *published = head.max(*published);
            is_newer
        });
        Ok(added)
    }

    /// Returns whether there is disk space for new rows.
    pub(crate) fn has_room(&self) -> bool {
        let is_full = self.0.status.lock().is_full;
        !is_full && !self.0.cluster.is_disk_low()
    }

    pub(crate) fn cluster(&self) -> &dyn Cluster {
        &*self.0.cluster
    }

    pub(crate) fn status_mut(&self) -> MutexGuard<'_, StoreStatus> {
        self.0.status.lock()
    }

    pub(crate) fn report_permits(&self) -> &FairSemaphore<Ordinal> {
        &self.0.reports
    }

    pub(crate) fn peer_permits(&self) -> &FairSemaphore<MasterId> {
        &self.0.peer_requests
    }

    /// Runs `work` on the database, and notes a failure for [`Statistics::repair`].
    ///
    /// `work` must not call this function again, because a waiting repair would block that call.
    pub(crate) fn with_database<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, StoreError>,
    ) -> Result<T, StatisticsError> {
        let guard = self.0.database.read();
        let database =
            guard.as_ref().map_err(|reason| StatisticsError::Unavailable(reason.clone()))?;

        work(database).map_err(|error| {
            let mut failure = self.0.failure.lock();
            let noted = Some(Failure::of(&error));
            if noted > *failure {
                tracing::warn!(%error, "the database of statistics has failed and will be \
                                        reopened; jobs are not affected, but check the disk");
                *failure = noted;
            }
            error.into()
        })
    }

    /// Opens the database if it is closed or has failed. Deletes it first if it is damaged.
    pub(crate) fn repair(&self) {
        if self.0.failure.lock().is_none() {
            return;
        }

        // Close the database, because its directory can be open only once. Readers fail meanwhile.
        let closed = Err("their database is being reopened".to_owned());
        let previous = std::mem::replace(&mut *self.0.database.write(), closed);
        let previous_reason = previous.err();

        let was_damaged = *self.0.failure.lock() == Some(Failure::Damaged);
        let opened = if was_damaged {
            self.replace_database()
        } else {
            self.open_database().or_else(|error| match Failure::of(&error) {
                Failure::Damaged => self.replace_database(),
                Failure::Disk => Err(error),
            })
        };

        // Change both fields under the database's lock, so that no new failure is overwritten.
        let mut slot = self.0.database.write();
        *slot = opened.map_err(|error| error.to_string());
        match &*slot {
            Ok(database) => {
                *self.0.failure.lock() = None;
                self.0.head.send_replace(database.feed_head());
            }
            Err(reason) if previous_reason.as_ref() != Some(reason) => tracing::warn!(
                %reason,
                "cannot open the database of statistics; retrying, and jobs are not affected"
            ),
            Err(_) => {}
        }
    }

    fn open_database(&self) -> Result<Database, StoreError> {
        let kv = self.0.engine.open_statistics(&self.0.dir)?;
        Database::open(kv, Arc::clone(self.0.cluster.clock()), self.now_ms())
    }

    /// Deletes the closed database, and opens an empty one.
    fn replace_database(&self) -> Result<Database, StoreError> {
        self.0.engine.remove(&self.0.dir)?;
        self.status_mut().resets += 1;
        tracing::warn!(
            dir = %self.0.dir.display(),
            "deleted the damaged database of statistics; the history is copied again from another \
             master, if there is one; check the disk"
        );
        self.open_database()
    }

    /// Runs `read`, which needs only memory, on the database. Returns `None` if it is closed.
    fn peek<T>(&self, read: impl FnOnce(&Database) -> T) -> Option<T> {
        self.0.database.try_read()?.as_ref().ok().map(read)
    }

    /// Returns the minion whose rows are stored under `ordinal`, unless they are obsolete.
    fn current_minion(&self, database: &Database, ordinal: Ordinal) -> Option<MinionId> {
        let minion = database.indexed_host(ordinal)?.minion;
        (!self.0.cluster.is_obsolete(ordinal, &minion)).then_some(minion)
    }

    /// Returns the record of the host `ordinal`, unless its rows are obsolete.
    fn current_host(
        &self,
        database: &Database,
        ordinal: Ordinal,
    ) -> Result<Option<HostRecord>, StoreError> {
        let host = database.host(ordinal)?;
        Ok(host.filter(|host| !self.0.cluster.is_obsolete(ordinal, &host.minion)))
    }
}
