//! Downloads usable and offered revisions that this master is missing, from any master that holds
//! them.
//!
//! There is one task for each tree. The same task handles a new push, a master that was offline, a
//! master that joins, and a master that lost its repository. It always compares the held revisions
//! with the wanted ones, so a missed notification only causes a delay.

use crate::local::{LocalTree, spool};
use crate::peers::{self, PeerCallError};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_consensus::mesh::files::{FilesCall, FilesReply};
use saltern_repository::RepositoryError;
use saltern_wire::MasterId;
use saltern_wire::files::ObjectId;
use saltern_wire::io::draw;
use std::collections::BTreeSet;
use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;

/// The pause after the first failed attempt to fetch missing file revisions from another master. It
/// doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_millis(250);

/// The longest pause between two attempts to fetch missing file revisions from another master.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The longest time that another master may work on a git pack without sending any data. After that
/// a different master is tried, because the first one's disk may be hanging.
const PACK_TIMEOUT: Duration = Duration::from_secs(900);

/// The maximum number of missing revisions that an error message lists.
const NAMED_MAX: usize = 3;

/// Fetches the revisions of the file or pillar tree that this master is missing, whenever the task
/// is woken, and retries failures with exponential backoff. Never returns.
pub(crate) async fn run(local: Arc<LocalTree>) {
    let mut fetcher =
        Fetcher { local: Arc::clone(&local), interrupted: None, failed: BTreeSet::new() };
    let mut pause = RETRY_MIN;
    loop {
        let error = fetcher.catch_up().await.err();
        if error.is_some() && error != local.state.borrow().fetch_error {
            tracing::warn!(
                tree = %local.tree,
                cause = error.as_deref(),
                "cannot download missing revisions from other masters; retrying, see \
                 runbook/files-lag.md in the documentation if this persists"
            );
        }

        local.state.send_modify(|state| {
            state.fetching = false;
            state.fetch_error = error.clone();
        });

        if error.is_none() {
            pause = RETRY_MIN;
            local.wake_fetcher.notified().await;
        } else {
            // Retry after the pause, or earlier if the task is woken.
            let _ = tokio::time::timeout(pause, local.wake_fetcher.notified()).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }
}

/// The state that the fetch task of one tree retains between attempts.
struct Fetcher {
    local: Arc<LocalTree>,
    /// A download whose connection broke and that can be resumed.
    interrupted: Option<Download>,
    /// The masters from which the last download failed. Other masters are preferred.
    failed: BTreeSet<MasterId>,
}

/// A download of one git pack from another master.
struct Download {
    from: MasterId,
    /// The random id that identifies this pack at the sending master.
    transfer: u64,
    /// The revisions to download.
    want: Vec<ObjectId>,
    /// The revisions that this master already holds, whose objects the pack can omit.
    have: Vec<ObjectId>,
    file: SpooledTempFile,
    received_bytes: u64,
}

impl Fetcher {
    /// Downloads git packs from other masters until this master has every file revision that it
    /// should have. Fails with a message for operators as soon as one attempt fails.
    async fn catch_up(&mut self) -> Result<(), String> {
        let local = Arc::clone(&self.local);
        loop {
            // Determine the missing revisions, and drop the records of all others.
            local.require_intact()?;
            let held = local.refresh_held().await.map_err(|error| error.to_string())?;
            let missing = &self.wanted() - &held;
            local.state.send_modify(|state| {
                state.lost.retain(|commit| missing.contains(commit));
                state.failures.retain(|commit, _| missing.contains(commit));
            });

            // Discard the interrupted download if none of its revisions is missing any more.
            self.interrupted
                .take_if(|download| !download.want.iter().any(|commit| missing.contains(commit)));
            if missing.is_empty() {
                return Ok(());
            }

            // Prefer resuming an interrupted download to starting a new one.
            let download = match self.resume().await {
                Some(download) => download,
                None => {
                    // The source may have come back just after it failed to respond.
                    let new = self.start_download(missing, held).await?;
                    self.take_interrupted(new.from).unwrap_or(new)
                }
            };
            let from = download.from;
            let want = download.want.clone();
            local.state.send_modify(|state| state.fetching = true);

            if let Err(cause) = self.complete_download(download).await {
                self.failed.insert(from);

                // A failure only counts against the revisions if the download cannot be resumed.
                if self.interrupted.as_ref().is_none_or(|download| download.from != from) {
                    local.state.send_modify(|state| {
                        for commit in want {
                            *state.failures.entry(commit).or_default() += 1;
                        }
                    });
                }

                return Err(format!(
                    "cannot download revisions from {}: {cause}",
                    peers::name(&local.consensus, from)
                ));
            }

            self.failed.remove(&from);
        }
    }

    /// Returns the file revisions that this master should have: those that the replicated state
    /// lists as usable, and those that a master has recently asked it to store (offered) ahead of a
    /// proposal.
    fn wanted(&self) -> BTreeSet<ObjectId> {
        let offered = self.local.state.borrow().offered.clone();
        let offered = offered.into_iter().filter(|(_, until)| self.local.consensus.now() <= *until);
        offered.map(|(commit, _)| commit).chain(self.local.usable()).collect()
    }

    /// Returns the `revisions` that are current in an environment or that a push is waiting
    /// for, or all of `revisions` if there are none. This keeps a large old revision from delaying
    /// the urgent ones.
    fn most_urgent(&self, revisions: BTreeSet<ObjectId>) -> Vec<ObjectId> {
        let mut urgent = self.local.current();
        urgent.extend(self.local.state.borrow().offered.keys().copied());
        urgent.retain(|commit| revisions.contains(commit));
        Vec::from_iter(if urgent.is_empty() { revisions } else { urgent })
    }

    /// Takes the interrupted download, if there is one and its source master responds again.
    async fn resume(&mut self) -> Option<Download> {
        let from = self.interrupted.as_ref()?.from;
        peers::inventory(&self.local, from).await?;
        self.take_interrupted(from)
    }

    /// Takes the interrupted download, if there is one and its source is the master `from`.
    fn take_interrupted(&mut self, from: MasterId) -> Option<Download> {
        let download = self.interrupted.take_if(|download| download.from == from)?;
        tracing::info!(
            tree = %self.local.tree,
            %from,
            offset = download.received_bytes,
            "resuming an interrupted download of revisions from another master"
        );
        Some(download)
    }

    /// Chooses a master that holds some of `missing` and prepares a download from it. `held` is the
    /// set of revisions that this master already holds.
    ///
    /// Fails if no responding master has any of them. The revisions are then marked as lost,
    /// provided that this master is in contact with a quorum.
    async fn start_download(
        &mut self,
        missing: BTreeSet<ObjectId>,
        held: BTreeSet<ObjectId>,
    ) -> Result<Download, String> {
        let local = &*self.local;
        let mut inventories: FuturesUnordered<_> = peers::others(&local.consensus)
            .into_iter()
            .map(|master| peers::inventory(local, master))
            .collect();

        // Take the first holder that responds. A holder that failed last time is only used if there
        // is no other.
        let mut source = None;
        while let Some(response) = inventories.next().await {
            let Some((master, inventory)) =
                response.filter(|(_, inventory)| !inventory.held.is_disjoint(&missing))
            else {
                continue;
            };

            source = Some((master, self.most_urgent(&inventory.held & &missing)));
            if !self.failed.contains(&master) {
                break;
            }
        }

        let Some((from, want)) = source else {
            let examples: Vec<String> =
                missing.iter().take(NAMED_MAX).map(ObjectId::short).collect();
            let cause = format!(
                "no reachable master has revision {} of the {} tree; see runbook/files-lag.md in \
                 the documentation",
                examples.join(" or "),
                local.tree
            );
            if local.consensus.quorum().fresh {
                local.state.send_modify(|state| state.lost = missing);
            }
            return Err(cause);
        };

        local.state.send_modify(|state| state.lost.clear());
        if self.failed.contains(&from) {
            // Every holder has failed once. Reset the list, so that if this master fails again, the
            // next attempt goes to a different one.
            self.failed.clear();
        }

        // A random id lets the source recognise all requests of this download. `have` tells it
        // which objects to leave out of the pack, and the pack is spooled to a temporary file.
        let transfer = u64::from_be_bytes(draw(&**local.consensus.entropy()));
        let have = held.into_iter().collect();
        Ok(Download { from, transfer, want, have, file: spool(&local.data_dir), received_bytes: 0 })
    }

    /// Receives the rest of a git pack, then unpacks it into the repository and pins its revisions
    /// there. If the connection breaks after some data has arrived, saves the download for
    /// resuming.
    async fn complete_download(&mut self, mut download: Download) -> Result<(), String> {
        let local = &*self.local;
        let mut last_progress = local.consensus.clock().monotonic();
        loop {
            // Request the next part. `size` is the size of the whole pack. The error messages refer
            // to the source master as "it".
            let (size, data) =
                match peers::send_call(local, download.from, download.next_call()).await {
                    // The source is still creating the pack.
                    Ok(FilesReply::Working)
                        if local.consensus.clock().monotonic() < last_progress + PACK_TIMEOUT =>
                    {
                        continue;
                    }
                    Ok(FilesReply::Working) => {
                        return Err(
                            "timed out waiting for that master to prepare the download of file \
                             revisions; the download is retried"
                                .into(),
                        );
                    }
                    Ok(FilesReply::Part { size, data }) if !data.is_empty() || size == 0 => {
                        (size, data)
                    }
                    Err(PeerCallError::Failed(cause)) => return Err(cause),
                    Ok(_) | Err(PeerCallError::Unreachable) => {
                        self.interrupted = (download.received_bytes > 0).then_some(download);
                        return Err(
                            "that master is not responding; check `saltern cluster status`".into(),
                        );
                    }
                };

            last_progress = local.consensus.clock().monotonic();

            // The disk needs space for the rest of the pack, and for a second copy in the
            // repository.
            let needed = size.saturating_mul(2).saturating_sub(download.received_bytes);
            if needed > local.writable_bytes() {
                return Err(format!(
                    "the download needs {needed} free bytes in {} in addition to the disk reserve \
                     (the space that disk_reserve_mib keeps free); free some disk space",
                    local.data_dir.display()
                ));
            }

            local.state.send_modify(|state| state.fetched_bytes += data.len() as u64);

            // `with_repository` is only used to move the blocking write off the async runtime.
            download = local
                .with_repository(move |_| download.append(&data))
                .await
                .map_err(|error| error.to_string())?;
            if download.received_bytes >= size {
                return download.store(local).await.map_err(|error| error.to_string());
            }
        }
    }
}

impl Download {
    /// Returns the request for the next part. The first request also tells the source which pack to
    /// create.
    fn next_call(&self) -> FilesCall {
        match self.received_bytes {
            0 => FilesCall::Pack {
                transfer: self.transfer,
                want: self.want.clone(),
                have: self.have.clone(),
            },
            offset => FilesCall::Read { transfer: self.transfer, offset },
        }
    }

    fn append(mut self, part: &[u8]) -> Result<Self, RepositoryError> {
        self.file.write_all(part)?;
        self.received_bytes += part.len() as u64;
        Ok(self)
    }

    /// Unpacks the complete download into the repository and protects the requested revisions from
    /// garbage collection.
    async fn store(self, local: &LocalTree) -> Result<(), RepositoryError> {
        let Self { from, want, mut file, received_bytes, .. } = self;
        let revisions = want.len();
        let _no_collection = local.collecting.read().await;
        let stored = local.with_repository(move |repository| {
            file.rewind()?;
            repository.unpack(&mut file)?;
            want.into_iter().try_for_each(|commit| repository.hold(commit))
        });
        stored.await?;

        tracing::info!(
            tree = %local.tree,
            %from,
            revisions,
            bytes = received_bytes,
            "downloaded revisions from another master"
        );
        Ok(())
    }
}
