//! Brings what is usable or offered onto this master's disk, from any master that holds it.
//!
//! One task a tree does that for a push, for a master that was away, for one that joins, and for
//! one that lost its repository. It compares what is held with what is wanted, so a missed hint
//! costs time and nothing else.

use crate::local::{Local, spool};
use crate::peers::{self, NoReply};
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

/// The first pause after an attempt that failed; it doubles.
const RETRY_MIN: Duration = Duration::from_millis(250);

/// The longest such pause.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// How long a master may work on a pack before another one is asked: its disk may hang.
const PACK_WITHIN: Duration = Duration::from_secs(900);

/// Missing revisions that a message names.
const NAMED_MAX: usize = 3;

/// Runs for as long as the master does.
pub(crate) async fn run(local: Arc<Local>) {
    let mut fetcher =
        Fetcher { local: Arc::clone(&local), interrupted: None, failed: BTreeSet::new() };
    let mut pause = RETRY_MIN;
    loop {
        let trouble = fetcher.catch_up().await.err();
        if trouble.is_some() && trouble != local.state.borrow().trouble {
            tracing::warn!(tree = %local.tree, cause = trouble.as_deref(), "this master lacks revisions; trying again");
        }

        local.state.send_modify(|state| (state.fetching, state.trouble) = (false, trouble.clone()));
        if trouble.is_none() {
            pause = RETRY_MIN;
            local.wanted.notified().await;
        } else {
            // Woken or not, it is time for the next attempt.
            let _ = tokio::time::timeout(pause, local.wanted.notified()).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }
}

struct Fetcher {
    local: Arc<Local>,
    /// A download whose link broke.
    interrupted: Option<Download>,
    /// Masters whose last pack did not arrive: the others are asked first.
    failed: BTreeSet<MasterId>,
}

struct Download {
    from: MasterId,
    transfer: u64,
    want: Vec<ObjectId>,
    have: Vec<ObjectId>,
    file: SpooledTempFile,
    received_bytes: u64,
}

impl Fetcher {
    /// Fetches until nothing is missing.
    async fn catch_up(&mut self) -> Result<(), String> {
        let local = Arc::clone(&self.local);
        loop {
            local.require_sound()?;
            let held = local.held().await.map_err(|error| error.to_string())?;
            let missing = &self.wanted() - &held;
            local.state.send_modify(|state| {
                state.lost.retain(|commit| missing.contains(commit));
                state.failures.retain(|commit, _| missing.contains(commit));
            });
            self.interrupted
                .take_if(|download| !download.want.iter().any(|commit| missing.contains(commit)));
            if missing.is_empty() {
                return Ok(());
            }

            let download = match self.resume().await {
                Some(download) => download,
                None => self.begin(missing, held).await?,
            };
            let from = download.from;
            let want = download.want.clone();
            local.state.send_modify(|state| state.fetching = true);

            if let Err(cause) = self.finish(download).await {
                self.failed.insert(from);
                if self.interrupted.as_ref().is_none_or(|download| download.from != from) {
                    local.state.send_modify(|state| {
                        for commit in want {
                            *state.failures.entry(commit).or_default() += 1;
                        }
                    });
                }

                return Err(format!(
                    "fetching from {} failed: {cause}",
                    peers::name(&local.consensus, from)
                ));
            }

            self.failed.remove(&from);
        }
    }

    fn wanted(&self) -> BTreeSet<ObjectId> {
        let offered = self.local.state.borrow().offered.clone();
        let offered = offered.into_iter().filter(|(_, until)| self.local.consensus.now() <= *until);
        offered.map(|(commit, _)| commit).chain(self.local.usable()).collect()
    }

    /// The offered and current ones among `revisions`, or else all: a large old revision must not
    /// hold them up.
    fn most_urgent(&self, revisions: BTreeSet<ObjectId>) -> Vec<ObjectId> {
        let mut urgent = self.local.current();
        urgent.extend(self.local.state.borrow().offered.keys().copied());
        urgent.retain(|commit| revisions.contains(commit));
        Vec::from_iter(if urgent.is_empty() { revisions } else { urgent })
    }

    /// The interrupted download, if its master answers again.
    async fn resume(&mut self) -> Option<Download> {
        let (from, offset) =
            self.interrupted.as_ref().map(|download| (download.from, download.received_bytes))?;
        peers::inventory(&self.local, from).await?;
        tracing::info!(tree = %self.local.tree, %from, offset, "going on with an interrupted pack");
        self.interrupted.take()
    }

    /// A download from the first master that says that it holds some of `missing`.
    async fn begin(
        &mut self,
        missing: BTreeSet<ObjectId>,
        held: BTreeSet<ObjectId>,
    ) -> Result<Download, String> {
        let local = &*self.local;
        let mut answers: FuturesUnordered<_> = peers::others(&local.consensus)
            .into_iter()
            .map(|master| peers::inventory(local, master))
            .collect();

        let mut source = None;
        while let Some(answer) = answers.next().await {
            let Some((master, inventory)) =
                answer.filter(|(_, found)| !found.held.is_disjoint(&missing))
            else {
                continue;
            };

            source = Some((master, self.most_urgent(&inventory.held & &missing)));
            if !self.failed.contains(&master) {
                break;
            }
        }

        let Some((from, want)) = source else {
            let some: Vec<String> = missing.iter().take(NAMED_MAX).map(ObjectId::short).collect();
            let cause =
                format!("no master that answers has {} of {}", some.join(" or "), local.tree);
            if local.consensus.quorum().fresh {
                local.state.send_modify(|state| state.lost = missing);
            }
            return Err(cause);
        };

        local.state.send_modify(|state| state.lost.clear());
        if self.failed.contains(&from) {
            // Every holder has failed once: the next attempt goes to another one than this.
            self.failed.clear();
        }

        let transfer = u64::from_be_bytes(draw(&**local.consensus.entropy()));
        let have = held.into_iter().collect();
        Ok(Download { from, transfer, want, have, file: spool(&local.data_dir), received_bytes: 0 })
    }

    /// Receives the rest of a pack, and holds its revisions.
    async fn finish(&mut self, mut download: Download) -> Result<(), String> {
        let local = &*self.local;
        let mut heard = local.consensus.clock().monotonic();
        loop {
            let (size, data) = match peers::ask(local, download.from, download.next_call()).await {
                Ok(FilesReply::Working)
                    if local.consensus.clock().monotonic() < heard + PACK_WITHIN =>
                {
                    continue;
                }
                Ok(FilesReply::Working) => return Err("its pack takes too long".into()),
                Ok(FilesReply::Part { size, data }) if !data.is_empty() || size == 0 => {
                    (size, data)
                }
                Err(NoReply::Failed(cause)) => return Err(cause),
                Ok(_) | Err(NoReply::Silent) => {
                    self.interrupted =
                        Some(download).filter(|download| download.received_bytes > 0);
                    return Err("it does not answer".into());
                }
            };

            heard = local.consensus.clock().monotonic();

            // The rest of the pack, and all of it again in the repository.
            let needed = size.saturating_mul(2).saturating_sub(download.received_bytes);
            if needed > local.room_bytes() {
                return Err(format!(
                    "{} needs {needed} free bytes above its reserve: make room",
                    local.data_dir.display()
                ));
            }

            local.state.send_modify(|state| state.fetched_bytes += data.len() as u64);
            download = local
                .with(move |_| download.append(&data))
                .await
                .map_err(|error| error.to_string())?;
            if download.received_bytes >= size {
                return download.store(local).await.map_err(|error| error.to_string());
            }
        }
    }
}

impl Download {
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

    async fn store(self, local: &Local) -> Result<(), RepositoryError> {
        let Self { from, want, mut file, received_bytes, .. } = self;
        let revisions = want.len();
        let _no_collection = local.collecting.read().await;
        let stored = local.with(move |repository| {
            file.rewind()?;
            repository.unpack(&mut file)?;
            want.into_iter().try_for_each(|commit| repository.hold(commit))
        });
        stored.await?;
        tracing::info!(tree = %local.tree, %from, revisions, bytes = received_bytes, "fetched revisions");
        Ok(())
    }
}
