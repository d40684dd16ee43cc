//! Serves the minion binaries to new machines, with plain HTTP on the session port.
//!
//! A new machine has no key yet, so anyone who knows a binary's SHA-256 can download that binary.
//! Nothing else is served here, and a request never waits for a quorum. A master that lags does not
//! know a new binary, and the machine then asks the next master.
//!
//! Downloads have their own limits on connections, time and bandwidth, so a stranger who exhausts
//! them delays only other downloads.

use crate::http::PathPart;
use crate::routes::Api;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::{StreamExt, stream};
use saltern_fileserver::ServeError;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::binary::FILE_NAME;
use saltern_wire::cloud::bootstrap::DOWNLOAD_PATH;
use saltern_wire::fetch::{ObjectName, ObjectPart, ObjectReadRequest};
use saltern_wire::files::ObjectId;
use saltern_wire::limits::FETCH_PART_BYTES_MAX;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of concurrent downloads, of which one address gets at most half. Each holds
/// up to two parts in memory.
pub const CONNECTIONS_MAX: usize = 128;

/// The time after which a download is cut off, however steadily its client reads.
pub const DURATION_MAX: Duration = Duration::from_secs(30 * 60);

/// The number of parts per second that all downloads share. This is 64 MiB/s, which leaves about
/// half of a gigabit link to Raft and the minions.
const PARTS_PER_SECOND: u32 = 256;

/// The pause of a download that finds the bandwidth used up.
const BANDWIDTH_PAUSE: Duration = Duration::from_millis(100);

/// The state that all downloads from this master share.
struct Downloads {
    api: Arc<Api>,
    bandwidth: Mutex<Bucket>,
}

/// Builds the router for the session port. It closes each connection after one response.
pub(crate) fn router(api: Arc<Api>) -> Router {
    let now = api.consensus.clock().monotonic();
    let bandwidth = Mutex::new(Bucket::new(PARTS_PER_SECOND, PARTS_PER_SECOND, now));

    Router::new()
        .route(&format!("{DOWNLOAD_PATH}/{{sha256}}"), get(download))
        .layer(axum::middleware::map_response(close_connection))
        .with_state(Arc::new(Downloads { api, bandwidth }))
}

async fn close_connection(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Handles `GET /minion/{sha256}`. The errors have no body, because the client is a stranger.
async fn download(State(downloads): State<Arc<Downloads>>, PathPart(sha256): PathPart) -> Response {
    let binary = sha256.parse().ok().and_then(|id| downloads.api.consensus.tables().binary(&id));
    let Some(revision) = binary.map(|binary| binary.commit) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let Ok(first) = downloads.read(revision, 0).await else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };

    let offsets = (first.body.len() as u64..first.size).step_by(FETCH_PART_BYTES_MAX);
    let rest = stream::iter(offsets).then(move |offset| {
        let downloads = Arc::clone(&downloads);
        async move { downloads.read(revision, offset).await.map(|part| part.body) }
    });
    let body = Body::from_stream(stream::iter([Ok(first.body)]).chain(rest));
    ([(header::CONTENT_LENGTH, first.size)], body).into_response()
}

impl Downloads {
    /// Waits for bandwidth, and reads the part at `offset` of the binary in `revision`.
    async fn read(&self, revision: ObjectId, offset: u64) -> io::Result<ObjectPart> {
        // The bucket never goes into debt, which clients could pile up by hanging up early.
        while !self.bandwidth.lock().take(self.api.consensus.clock().monotonic()) {
            tokio::time::sleep(BANDWIDTH_PAUSE).await;
        }

        let server = self.api.sessions.file_server().ok_or(io::ErrorKind::Unsupported)?;
        let objects = vec![ObjectName::Path(FILE_NAME.into())];
        let request = ObjectReadRequest { revision, objects, offset, length: FETCH_PART_BYTES_MAX };
        match server.read(request).await {
            Ok(mut parts) => Ok(parts.pop().ok_or(io::ErrorKind::UnexpectedEof)?),
            Err(ServeError::Invalid(cause) | ServeError::TryAnotherMaster(cause)) => {
                tracing::debug!(%revision, cause, "cannot serve a minion binary to a new machine");
                Err(io::Error::other(cause))
            }
        }
    }
}
