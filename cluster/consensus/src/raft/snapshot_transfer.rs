//! Sends a snapshot to another master at a limited rate, skipping data that it already has.
//!
//! ```text
//!   SnapshotBegin (the manifest) ─▶ the receiver lists its missing files
//!     ─▶ SnapshotChunk, for up to four files at a time ─▶ SnapshotFinish
//! ```
//!
//! An interrupted transfer restarts with `SnapshotBegin`. Chunks that arrived earlier are still on
//! the receiver's disk, and are not sent again. The snapshot is protected from deletion during the
//! transfer, however many newer ones are created.
//!
//! The chunks of a file are sent in order, one at a time. The whole transfer is limited by the
//! setting `snapshot_mib_per_second`, which may change while it runs.

use super::machine::Machine;
use super::meters::Meters;
use crate::mesh::message::{Channel, RaftCall, Request, Response};
use crate::mesh::{Mesh, MeshError};
use futures::{StreamExt, TryStreamExt};
use saltern_store::{Snapshot as Files, StoreError};
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::MasterId;
use saltern_wire::io::Clock;
use saltern_wire::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for sending one chunk of a snapshot. It is sized for a slow disk on the receiver
/// rather than for a slow network.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for the receiver to list the files that it lacks. The receiver may first have to put
/// reusable files of an earlier snapshot into place.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for the receiver to install a snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of snapshot files that are sent concurrently, each with one chunk in flight. Together
/// they reach 40 MiB/s on a 100 ms link, and use 8 MiB of memory at each end.
const FILES_AT_ONCE: usize = 4;

/// The number of bytes in a MiB.
const MIB: u64 = 1024 * 1024;

/// The longest single sleep while a snapshot transfer is throttled. The configured rate is read
/// again after each sleep.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The reason why a snapshot transfer failed. The transfer is retried.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotSendError {
    /// The connection to the other master failed.
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// The other master rejected a request or sent an unexpected response.
    #[error("{0}")]
    Refused(String),
    /// A local snapshot file could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The thread that reads the snapshot's files panicked or was shut down.
    #[error(transparent)]
    Thread(#[from] io::Error),
}

/// The transfer of one snapshot to one other master.
pub(super) struct SnapshotTransfer<'a> {
    pub(super) to: MasterId,
    pub(super) mesh: &'a Arc<Mesh>,
    pub(super) machine: &'a Machine,
    pub(super) clock: &'a Arc<dyn Clock>,
    pub(super) meters: &'a Meters,
    pub(super) files: &'a Files,
    pub(super) rate_limiter: Mutex<TransferRateLimiter>,
}

impl SnapshotTransfer<'_> {
    /// Sends the parts of the snapshot that the receiver lacks, and then the `finish` request,
    /// which installs it. Returns the encoded response to `finish`.
    ///
    /// Fails if a file cannot be read, the connection fails, or the receiver rejects a request.
    pub(super) async fn send(&self, finish: RaftCall) -> Result<Vec<u8>, SnapshotSendError> {
        let manifest = &self.files.manifest;
        let _pin = self.machine.snapshots().pin(&manifest.id);

        let response =
            self.request(RaftCall::SnapshotBegin(manifest.encode()), BEGIN_TIMEOUT).await?;
        let Response::SnapshotMissing(missing) = response else {
            return Err(SnapshotSendError::Refused(format!(
                "unexpected response to the start of a Raft snapshot transfer: {response:?}; check \
                 that all masters run the same version"
            )));
        };
        tracing::info!(
            to = %self.to,
            id = manifest.id,
            bytes = manifest.bytes(),
            files_missing = missing.len(),
            "sending a Raft snapshot to a master that is behind"
        );

        let sending =
            futures::stream::iter(missing).map(|(file, offset)| self.send_file(file, offset));
        sending.buffer_unordered(FILES_AT_ONCE).try_collect::<()>().await?;

        let response = self.request(finish, INSTALL_TIMEOUT).await?;
        let Response::Raft(bytes) = response else {
            return Err(SnapshotSendError::Refused(format!(
                "unexpected response to the end of a Raft snapshot transfer: {response:?}; check \
                 that all masters run the same version"
            )));
        };
        Ok(bytes)
    }

    /// Sends one snapshot file in chunks, from `offset` to its end.
    async fn send_file(&self, file: String, mut offset: u64) -> Result<(), SnapshotSendError> {
        loop {
            let snapshots = Arc::clone(self.machine.snapshots());
            let id = self.files.manifest.id.clone();
            let name = file.clone();
            let read = move || snapshots.read_chunk(&id, &name, offset, SNAPSHOT_CHUNK_BYTES_MAX);
            let data = self.machine.disk_work().run(read).await??;
            let len = data.len();

            self.throttle(len as u64).await;
            self.request(
                RaftCall::SnapshotChunk { file: file.clone(), offset, data },
                CHUNK_TIMEOUT,
            )
            .await?;
            self.meters.count_snapshot_sent(len as u64);

            offset += len as u64;
            if len < SNAPSHOT_CHUNK_BYTES_MAX {
                return Ok(());
            }
        }
    }

    /// Waits until the rate limit allows `bytes` more bytes to be sent.
    async fn throttle(&self, bytes: u64) {
        loop {
            let rate = self.machine.tables().settings().snapshot_mib_per_second.saturating_mul(MIB);
            let now = self.clock.monotonic();
            let pause = self.rate_limiter.lock().take(now, rate, bytes);
            let Some(pause) = pause else { return };
            tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        }
    }

    /// Sends `call` on the snapshot connection. A `Failed` response becomes an error.
    async fn request(
        &self,
        call: RaftCall,
        within: Duration,
    ) -> Result<Response, SnapshotSendError> {
        let response =
            self.mesh.call(self.to, Channel::Snapshot, &Request::Raft(call), within).await?;
        if let Response::Failed(cause) = response {
            return Err(SnapshotSendError::Refused(cause));
        }
        Ok(response)
    }
}

/// The limit on the rate of a snapshot transfer. It allows a burst of one second.
#[derive(Debug)]
pub(super) struct TransferRateLimiter {
    /// The time that the transfer may use, with one token for each second. A chunk costs the time
    /// that it takes at the current rate.
    seconds: Bucket,
}

impl Default for TransferRateLimiter {
    fn default() -> Self {
        Self { seconds: Bucket::new(1, 1, Duration::ZERO).emptied() }
    }
}

impl TransferRateLimiter {
    /// Tries to reserve `bytes` at a limit of `rate` bytes per second, where 0 means unlimited.
    /// Returns `None` if the bytes may be sent now, or else the time to wait before trying again.
    fn take(&mut self, now: Duration, rate: u64, bytes: u64) -> Option<Duration> {
        if rate == 0 {
            return None;
        }

        let pause = self.seconds.time_in_debt(now);
        if !pause.is_zero() {
            return Some(pause);
        }

        self.seconds.spend_fractional(bytes as f64 / rate as f64, now);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_stays_within_the_rate_limit() {
        let mut limiter = TransferRateLimiter::default();
        let mut now = Duration::from_secs(100);
        let mut sent = 0;
        while now < Duration::from_secs(110) {
            match limiter.take(now, 4 * MIB, MIB) {
                None => sent += 1,
                Some(pause) => now += pause.min(PAUSE_MAX),
            }
        }

        assert!(
            (40..=45).contains(&sent),
            "{sent} MiB in ten seconds at 4 MiB/s, and one second's burst"
        );
        assert_eq!(limiter.take(now, 0, 99 * MIB), None, "without a limit nothing waits");
    }
}
