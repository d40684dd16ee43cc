//! Brings the rows that other masters have to this master.
//!
//! ```text
//!   this master                                      each other master
//!     List { after: cursor }          ─────────▶     the next entries of its feed
//!     Fetch(the rows that are missing) ────────▶     those rows
//!     Schemas(those that are missing) ─────────▶     those schemas
//! ```
//!
//! A feed also lists the rows that its master got from other masters. So a row that reached any
//! living master reaches all of them, whichever links are cut. An entry is small, and each master
//! fetches a row only once, so this costs little.
//!
//! A feed reaches back two days at most. A master that is new, has lost its database, or finds a
//! gap in a feed therefore also copies the other master's whole history, in paced pages. It follows
//! the feeds meanwhile, so that its present is never missing.
//!
//! Every step is safe to repeat, and the progress is saved after the rows.

mod progress;
mod pull;
mod serve;

pub(crate) use pull::{PeerError, Peers, Puller};

use crate::handle::Statistics;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::statistics::{StatisticsReply, StatisticsRequest};
use saltern_wire::MasterId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of entries in one listing. It is ten seconds of a fleet of 6,000 hosts.
const LISTED_MAX: usize = 1024;

/// The maximum number of rows in one response. The largest row has 18 KiB with its problems, so
/// this stays within the limit of a message.
const ROWS_MAX: usize = 256;

/// The maximum number of schemas in one response, which keeps it within the limit of a message.
const SCHEMAS_MAX: usize = 16;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two rounds if this master has caught up.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause between two rounds if this master is behind. It leaves most of a processor to other
/// work, and allows up to 5,000 rows a second.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);

impl Statistics {
    /// Fetches the rows of the other masters in `mesh`. Never returns.
    pub async fn run_replication(self, mesh: Arc<Mesh>) {
        let mut puller = Puller::new(self, Arc::new(MeshPeers(mesh)));
        loop {
            // A failure of the database has been logged, and the upkeep repairs it.
            let is_behind = puller.round().await.unwrap_or(false);
            tokio::time::sleep(if is_behind { CATCH_UP_PAUSE } else { POLL_INTERVAL }).await;
        }
    }
}

/// The other masters, as the mesh reaches them.
struct MeshPeers(Arc<Mesh>);

#[async_trait::async_trait]
impl Peers for MeshPeers {
    fn masters(&self) -> BTreeSet<MasterId> {
        self.0.listed()
    }

    async fn call(
        &self,
        peer: MasterId,
        request: StatisticsRequest,
    ) -> Result<StatisticsReply, PeerError> {
        let request = Request::Statistics(request);
        let response = self.0.call(peer, Channel::Statistics, &request, REQUEST_TIMEOUT).await?;
        if let Response::Failed(reason) = response {
            return Err(PeerError::Failed(reason));
        }
        let Response::Statistics(reply) = response else { return Err(PeerError::Unexpected) };
        Ok(reply)
    }
}
