//! Performs the rounds of replication. A round reads one page of each master's feed, and one page
//! of a history that is being copied.

use super::progress::Progress;
use super::{ROWS_MAX, SCHEMAS_MAX};
use crate::database::{Arrival, NewRow};
use crate::error::StatisticsError;
use crate::feed::FeedPosition;
use crate::handle::Statistics;
use crate::row::{RowHeader, StoredRow};
use crate::status::Refusal;
use saltern_consensus::mesh::MeshError;
use saltern_consensus::mesh::statistics::{HostRow, ListedRow, StatisticsReply, StatisticsRequest};
use saltern_wire::MasterId;
use saltern_wire::statistics::{Schema, SchemaId, StatisticsReport};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a master is left alone after a failed request. The masters are asked in turn,
/// so one that hangs would otherwise delay every round.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The connections to the other masters. The trait exists so that tests need no network.
#[async_trait::async_trait]
pub(crate) trait Peers: Send + Sync + 'static {
    /// Returns the masters of the cluster, which may include this one.
    fn masters(&self) -> BTreeSet<MasterId>;

    /// Sends `request` to `peer`, and waits a bounded time for the response.
    async fn call(
        &self,
        peer: MasterId,
        request: StatisticsRequest,
    ) -> Result<StatisticsReply, PeerError>;
}

/// The reason why rows could not be brought from another master.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Mesh(#[from] MeshError),
    #[error("{0}")]
    Failed(String),
    #[error("the response does not fit the request")]
    Unexpected,
    /// This master's own database has failed.
    #[error(transparent)]
    Local(#[from] StatisticsError),
}

/// The reader of all other masters' rows.
pub(crate) struct Puller {
    statistics: Statistics,
    peers: Arc<dyn Peers>,
    /// The monotonic time of the last failure of each master that has failed.
    failed: BTreeMap<MasterId, Duration>,
}

/// The facts that a master's response to a listing reveals.
struct Followed {
    is_behind: bool,
    is_peer_seeded: bool,
}

impl Puller {
    pub(crate) fn new(statistics: Statistics, peers: Arc<dyn Peers>) -> Self {
        Self { statistics, peers, failed: BTreeMap::new() }
    }

    /// Performs one round. Returns whether more rows are waiting.
    ///
    /// Fails if this master's database fails.
    pub(crate) async fn round(&mut self) -> Result<bool, StatisticsError> {
        if !self.statistics.has_room() {
            return Ok(false);
        }

        let resets = self.statistics.status().resets;
        let saved =
            self.statistics.run_blocking(|store| store.with_database(Progress::load)).await?;
        let mut progress = saved.clone();
        let mut peers = self.peers.masters();
        peers.remove(&self.statistics.id());
        self.failed.retain(|peer, _| peers.contains(peer));

        let mut is_behind = false;
        let mut responding = BTreeMap::new();
        for &peer in &peers {
            if self.failed.get(&peer).is_some_and(|failed| self.now() < *failed + RETRY_PAUSE) {
                continue;
            }
            match self.follow(peer, &mut progress).await {
                Ok(followed) => {
                    is_behind |= followed.is_behind;
                    responding.insert(peer, followed.is_peer_seeded);
                }
                Err(error) => self.handle_failure(peer, error)?,
            }
        }

        if let Some(source) = progress.source(&responding) {
            match self.copy(source, &mut progress).await {
                Ok(()) => is_behind = true,
                Err(error) => self.handle_failure(source, error)?,
            }
        }

        progress.handle_peers(&peers);
        self.statistics.status_mut().is_copying = !progress.copies.is_empty();
        if progress != saved {
            // If the database was replaced during the round, the progress is not true of it.
            let save = move |store: &Statistics| {
                store.with_database(|database| {
                    if store.status().resets == resets { progress.save(database) } else { Ok(()) }
                })
            };
            self.statistics.run_blocking(save).await?;
        }
        Ok(is_behind)
    }

    /// Reads one page of the feed of `peer`, and stores the rows that this master lacks.
    async fn follow(&self, peer: MasterId, progress: &mut Progress) -> Result<Followed, PeerError> {
        let request = StatisticsRequest::List { after: progress.cursor(peer) };
        let StatisticsReply::Listed { listing, is_seeded } = self.peers.call(peer, request).await?
        else {
            return Err(PeerError::Unexpected);
        };

        for missing in self.missing_rows(listing.rows).await?.chunks(ROWS_MAX) {
            let wanted = missing.iter().map(|listed| (listed.ordinal, listed.time_ms)).collect();
            let reply = self.peers.call(peer, StatisticsRequest::Fetch(wanted)).await?;
            let StatisticsReply::Fetched(rows) = reply else { return Err(PeerError::Unexpected) };
            if rows.len() != missing.len() {
                return Err(PeerError::Unexpected);
            }

            let mut arrived = Vec::new();
            for (row, listed) in rows.into_iter().zip(missing) {
                let arrival = Arrival::Feed(listed.received_by, FeedPosition(listed.received_at));
                arrived.extend(row.map(|row| (row, arrival)));
            }
            self.store(peer, arrived).await?;
        }

        progress.handle_listed(peer, listing.next, listing.gap);
        Ok(Followed { is_behind: listing.more, is_peer_seeded: is_seeded })
    }

    /// Copies one page of the history of `peer`.
    async fn copy(&self, peer: MasterId, progress: &mut Progress) -> Result<(), PeerError> {
        let Some(copy) = progress.copies.get(&peer) else { return Ok(()) };
        let reply = self.peers.call(peer, StatisticsRequest::Copy(copy.position.clone())).await?;
        let StatisticsReply::Copied { rows, next, is_seeded } = reply else {
            return Err(PeerError::Unexpected);
        };

        let arrived = rows.into_iter().map(|row| (row, Arrival::Copy)).collect();
        self.store(peer, arrived).await?;
        progress.handle_copied(peer, next, is_seeded);
        Ok(())
    }

    /// Returns the `listed` rows that this master does not have at exactly their time.
    async fn missing_rows(&self, listed: Vec<ListedRow>) -> Result<Vec<ListedRow>, PeerError> {
        if listed.is_empty() {
            return Ok(listed);
        }

        let find = move |store: &Statistics| {
            store.with_database(|database| {
                let mut missing = Vec::new();
                for row in listed {
                    if !database.has_row(row.ordinal, row.time_ms)? {
                        missing.push(row);
                    }
                }
                Ok(missing)
            })
        };
        Ok(self.statistics.run_blocking(find).await?)
    }

    /// Stores `rows` in their order, and fetches the schemas that they need from `peer`.
    async fn store(&self, peer: MasterId, rows: Vec<(HostRow, Arrival)>) -> Result<(), PeerError> {
        let mut rows = rows.into_iter().peekable();
        while rows.peek().is_some() {
            // Take the longest run of rows that needs no more schemas than one response holds.
            let (run, missing, rest) = self
                .statistics
                .run_blocking(move |store| {
                    let mut run = Vec::new();
                    let mut missing = BTreeSet::new();
                    while let Some(next) = rows.next_if(|_| missing.len() < SCHEMAS_MAX) {
                        missing.extend(missing_schema(store, &next.0)?);
                        run.push(next);
                    }
                    Ok((run, missing, rows))
                })
                .await?;
            rows = rest;

            let schemas = self.fetch_schemas(peer, missing).await?;
            self.statistics.run_blocking(move |store| store_rows(store, run, &schemas)).await?;
        }
        Ok(())
    }

    async fn fetch_schemas(
        &self,
        peer: MasterId,
        ids: BTreeSet<SchemaId>,
    ) -> Result<Vec<Schema>, PeerError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        let request = StatisticsRequest::Schemas(ids.into_iter().collect());
        let StatisticsReply::Schemas(schemas) = self.peers.call(peer, request).await? else {
            return Err(PeerError::Unexpected);
        };
        Ok(schemas)
    }

    /// Leaves `peer` alone for a while. Fails instead if `error` is this master's own.
    fn handle_failure(&mut self, peer: MasterId, error: PeerError) -> Result<(), StatisticsError> {
        match error {
            PeerError::Local(error) => return Err(error),
            // An unreachable master is reported elsewhere, and a failed database by its own master.
            PeerError::Mesh(_) | PeerError::Failed(_) | PeerError::Unexpected => {
                tracing::debug!(%peer, %error, "cannot fetch statistics from a master; retrying");
            }
        }

        let now = self.now();
        self.failed.insert(peer, now);
        Ok(())
    }

    fn now(&self) -> Duration {
        self.statistics.cluster().clock().monotonic()
    }
}

/// Returns the id of the schema of `row`, if this master does not have that schema.
fn missing_schema(store: &Statistics, row: &HostRow) -> Result<Option<SchemaId>, StatisticsError> {
    let Some(RowHeader { schema, .. }) = RowHeader::read(&row.row) else { return Ok(None) };
    let series = store.with_database(|database| database.series_count(schema))?;
    Ok(series.is_none().then_some(schema))
}

/// Stores `rows` from another master. They pass the same checks as the rows from a minion.
fn store_rows(
    store: &Statistics,
    rows: Vec<(HostRow, Arrival)>,
    schemas: &[Schema],
) -> Result<(), StatisticsError> {
    let valid = schemas.iter().filter(|schema| schema.validate().is_ok());
    let schemas: BTreeMap<SchemaId, &Schema> = valid.map(|schema| (schema.id(), schema)).collect();
    let now_ms = store.now_ms();

    for (HostRow { ordinal, minion, row, interval_ms, problems }, arrival) in rows {
        if store.cluster().is_obsolete(ordinal, &minion) {
            continue;
        }

        let report = StatisticsReport {
            now_ms,
            interval_ms,
            schemas: Vec::new(),
            rows: Vec::new(),
            problems,
        };
        let Some(row) = StoredRow::decode(&row).filter(|_| report.validate().is_ok()) else {
            store.status_mut().count_refused(Refusal::Invalid, 1);
            continue;
        };

        let new = NewRow {
            ordinal,
            minion: &minion,
            row: &row,
            schema: schemas.get(&row.schema).copied(),
            interval_ms,
            problems: &report.problems,
            arrival,
        };
        store.add(&new, now_ms)?;
    }
    Ok(())
}
