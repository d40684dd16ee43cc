//! Keeps a repository small and intact. Background loops release revisions that are no longer
//! usable, collect garbage, and replace the repository if it is corrupt.
//!
//! An offered revision is released only after the time in the applied log has passed the end of the
//! offer. From then on, the state machine rejects a proposal of that revision. Offers are not
//! persisted, so after a restart nothing is released until all earlier offers must have expired.

use crate::local::{LocalTree, OFFER_LIFETIME, Repositories};
use crate::peers;
use futures::future::join_all;
use saltern_repository::RepositoryError;
use saltern_wire::LogicalTime;
use saltern_wire::limits::REPOSITORY_BYTES_MAX;
use std::sync::Arc;
use std::time::Duration;

/// The interval between two checks of a repository that is in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum time between two garbage collections.
const COLLECT_EVERY: Duration = Duration::from_secs(600);

/// The minimum pause after a garbage collection, as a multiple of the time that it took.
const COLLECT_REST_FACTOR: u32 = 100;

/// The growth of a git repository, in bytes, that triggers a garbage collection even if no revision
/// has become obsolete.
const GROWTH_BYTES: u64 = REPOSITORY_BYTES_MAX / 10;

/// The interval between routine verifications of a repository. They detect silent corruption in a
/// copy that is never read but that other masters rely on.
const VERIFY_EVERY: Duration = Duration::from_secs(24 * 3600);

/// The minimum pause after a verification, as a multiple of the time that it took.
const VERIFY_REST_FACTOR: u32 = 10;

/// Waits until the repository is first used, then runs its cleanup and verification loops. Never
/// returns.
pub(crate) async fn run(local: Arc<LocalTree>) {
    local.in_use.notified().await;
    futures::future::join(cleanup_loop(&local), verify_loop(&local)).await;
}

/// Periodically unpins the file revisions that are no longer needed, and collects garbage in the
/// git repository. Starts once this master is in contact with a quorum, and never returns.
async fn cleanup_loop(local: &LocalTree) {
    while !local.consensus.quorum().fresh {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    // Offers from before a restart are forgotten, so wait until they have expired. Allow twice
    // their lifetime, because the offering master's estimate of the time may be ahead of this
    // master's.
    let forgotten_offers_end = local.consensus.now().plus(OFFER_LIFETIME * 2);
    let mut collector =
        GarbageCollector { not_before: Duration::ZERO, size_bytes: 0, released: false };

    loop {
        local.consensus.next_period(CHECK_INTERVAL).await;
        let cleaned = async {
            collector.released |= release_unneeded(local, forgotten_offers_end).await?;
            collector.collect_if_due(local).await
        };
        if let Err(error) = cleaned.await {
            tracing::warn!(
                tree = %local.tree,
                %error,
                "cannot remove unused data from this master's git repository; retrying later, but \
                 if this repeats, check the disk of the data directory"
            );
        }
    }
}

/// The schedule of a repository's garbage collections. They are kept rare, because a collection
/// rewrites the entire repository and pushes to this master wait for it.
struct GarbageCollector {
    /// The earliest time for the next collection, on the monotonic clock.
    not_before: Duration,
    /// The size of the repository after the last collection, or 0 before it was first measured.
    size_bytes: u64,
    /// Whether revisions were released since the last collection.
    released: bool,
}

impl GarbageCollector {
    /// Collects garbage if revisions were released, the repository has grown a lot, or a push
    /// requested it. Does nothing during the pause after the last collection, if the repository is
    /// corrupt, if the disk is too full, or while new objects are being written.
    async fn collect_if_due(&mut self, local: &LocalTree) -> Result<(), RepositoryError> {
        let now = || local.consensus.clock().monotonic();
        let size = async || local.with_repository(|repository| repository.size_bytes()).await;
        if now() < self.not_before || local.require_intact().is_err() {
            return Ok(());
        }

        // `self.size_bytes` is the baseline: the size after the last collection. Cap the first
        // baseline, so that a repository that is already large gets collected.
        let size_bytes = size().await?;
        if self.size_bytes == 0 {
            self.size_bytes = size_bytes.min(REPOSITORY_BYTES_MAX / 2);
        }

        // Growth also counts, because rejected pushes leave objects behind without any release.
        let due = self.released
            || size_bytes > self.size_bytes + GROWTH_BYTES
            || local.state.borrow().wants_collection;
        if !due {
            return Ok(());
        }

        // A collection may need space for a second copy of the repository.
        if size_bytes > local.writable_bytes() {
            tracing::warn!(
                tree = %local.tree,
                needed_bytes = size_bytes,
                "not enough disk space to remove unused data from this master's git repository; \
                 free some space on the disk of the data directory"
            );
            self.not_before = now() + COLLECT_EVERY;
            return Ok(());
        }

        // Collect unless objects are being written. The pause also applies after a failure.
        let Ok(_no_write) = local.collecting.try_write() else { return Ok(()) };
        let began = now();
        let collected = local.with_repository(|repository| repository.collect_garbage()).await;

        // The longer the collection took, the longer the pause.
        self.not_before =
            now() + COLLECT_EVERY.max(now().saturating_sub(began) * COLLECT_REST_FACTOR);
        collected?;

        local.state.send_modify(|state| {
            state.collections += 1;
            state.wants_collection = false;
        });
        self.size_bytes = size().await?;
        self.released = false;
        tracing::info!(
            tree = %local.tree,
            bytes_before = size_bytes,
            bytes = self.size_bytes,
            "removed unused data from this master's git repository"
        );
        Ok(())
    }
}

/// Unpins the file revisions that are neither listed in the replicated state nor about to be
/// proposed, so that they can be garbage-collected. Returns whether there were any.
///
/// Unpins nothing until the log's time has passed `not_before`, or while a backup, a download or a
/// request to store a revision is in progress.
async fn release_unneeded(
    local: &LocalTree,
    not_before: LogicalTime,
) -> Result<bool, RepositoryError> {
    let held = local.refresh_held().await?;
    let Ok(_no_offer) = local.releasing.try_write() else { return Ok(false) };

    // The revisions of an environment whose row is bad are unknown, and must not be deleted.
    if local.consensus.tables().bad_environment().is_some() {
        return Ok(false);
    }

    // Read the time first, so that the usable set includes everything that became usable up to that
    // time.
    let applied = local.consensus.tables().time();
    let mut unwanted = &held - &local.usable();
    local.state.send_modify(|state| {
        state.offered.retain(|_, until| applied <= *until);
        unwanted.retain(|commit| !state.offered.contains_key(commit));
    });

    // A pack that is being downloaded consists of deltas against the held revisions, so those must
    // stay.
    if unwanted.is_empty() || applied <= not_before || local.state.borrow().fetching {
        return Ok(false);
    }

    local
        .with_repository(move |repository| {
            unwanted.into_iter().try_for_each(|commit| repository.release(commit))
        })
        .await?;
    local.refresh_held().await.map(|_| true)
}

/// Verifies the repository at startup, once a day, and after a reported error. Replaces it if it is
/// corrupt. Never returns.
async fn verify_loop(local: &LocalTree) {
    loop {
        let began = local.consensus.clock().monotonic();
        let verified = local.with_repository(|repository| repository.verify()).await;
        let took = local.consensus.clock().monotonic().saturating_sub(began);

        match verified {
            Ok(()) => {}
            Err(RepositoryError::Corrupt(cause)) => recover_from_corruption(local, &cause).await,
            Err(error) => {
                tracing::warn!(tree = %local.tree, %error, "cannot run the periodic integrity \
                                                            check of this master's git repository; \
                                                            retrying later, but if this repeats, \
                                                            check the disk of the data directory")
            }
        }

        tokio::time::sleep((took * VERIFY_REST_FACTOR).max(CHECK_INTERVAL)).await;

        // Wait for the routine interval, or until an error requests a verification.
        let _ = tokio::time::timeout(VERIFY_EVERY, local.verify_requested.notified()).await;
    }
}

/// Recovers from a corrupt repository. Marks it as corrupt, and discards it as soon as other
/// masters hold all of its usable revisions, so that they are fetched again. Until then,
/// periodically tries to repair it.
async fn recover_from_corruption(local: &LocalTree, cause: &str) {
    let cause = format!(
        "the git repository {} is corrupt ({cause}); it is downloaded again automatically once \
         other masters have its revisions; if none has them, move the directory away and push the \
         files again",
        Repositories::path(&local.data_dir, local.tree).display()
    );
    tracing::error!("{cause}");

    // Mark the repository first, so that it reports no revisions. Otherwise two corrupt masters
    // could each rely on the other's copy.
    local.state.send_modify(|state| state.corrupt = Some(cause));

    let mut next_repair = Duration::ZERO;
    loop {
        if is_safe_to_discard(local).await {
            match local.with_repository(|repository| repository.reset()).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::error!(
                        tree = %local.tree,
                        %error,
                        "cannot remove this master's corrupt git repository to download it again; \
                         retrying, check the disk and its permissions"
                    );
                }
            }
        } else if local.consensus.clock().monotonic() >= next_repair {
            // The repository may have the last copy of a revision, so try to save it.
            if repair(local).await.is_ok() {
                tracing::warn!(
                    tree = %local.tree,
                    "repaired this master's corrupt git repository, and no revision was affected; \
                     no action is needed"
                );
                local.state.send_modify(|state| state.corrupt = None);
                local.wake_fetcher.notify_one();
                return;
            }
            next_repair = local.consensus.clock().monotonic() + COLLECT_EVERY;
        }

        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    tracing::warn!(tree = %local.tree, "removed this master's corrupt git repository; downloading \
                                        it again from other masters, no action is needed");
    local.state.send_modify(|state| {
        state.held.clear();
        state.corrupt = None;
        state.resets += 1;
    });
    local.wake_fetcher.notify_one();
}

/// Collects garbage if possible and verifies the repository again. This succeeds if the corruption
/// was only in garbage or was a transient error. A collection that fails deletes nothing.
async fn repair(local: &LocalTree) -> Result<(), RepositoryError> {
    if local.with_repository(|repository| repository.size_bytes()).await? <= local.writable_bytes()
        && let Ok(_no_write) = local.collecting.try_write()
    {
        local.with_repository(|repository| repository.collect_garbage()).await?;
    }
    local.with_repository(|repository| repository.verify()).await
}

/// Returns whether the repository can be discarded without loss, because other masters hold all of
/// its usable revisions.
async fn is_safe_to_discard(local: &LocalTree) -> bool {
    // Stale tables may not list all usable revisions.
    if !local.consensus.quorum().fresh {
        return false;
    }

    let mut only_here = local.usable();
    if let Ok(held) = local.refresh_held().await {
        only_here.retain(|commit| held.contains(commit));
    }

    let requests =
        peers::others(&local.consensus).into_iter().map(|master| peers::inventory(local, master));
    for (_, inventory) in join_all(requests).await.into_iter().flatten() {
        only_here.retain(|commit| !inventory.held.contains(commit));
    }

    only_here.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use saltern_repository::Repository;
    use saltern_store::command::Command;
    use saltern_wire::files::{ObjectId, ObjectKind, TreeKind};

    const TREE: TreeKind = TreeKind::Files;

    /// Stores and holds a commit that is not a revision of any environment, and returns its id.
    fn hold_unusable(cluster: &TestCluster) -> ObjectId {
        let commit = cluster.store(TREE, &[("motd", "unusable")]);
        cluster.repository(TREE).hold(commit).unwrap();
        commit
    }

    fn held(cluster: &TestCluster) -> Vec<ObjectId> {
        cluster.repository(TREE).held().unwrap().into_iter().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_unusable_revisions_are_released() {
        let cluster = TestCluster::start().await;
        let usable = cluster.push(TREE, "base", &[("motd", "usable")]).await;
        let local = cluster.files.local(TREE);
        local.state.send_modify(|state| state.offered.clear());
        hold_unusable(&cluster);

        release_unneeded(local, LogicalTime::ZERO).await.unwrap();

        assert_eq!(held(&cluster), [usable]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_offered_revision_stays_until_the_log_has_passed_the_end_of_the_offer() {
        let cluster = TestCluster::start().await;
        let local = cluster.files.local(TREE);
        let offered = hold_unusable(&cluster);
        local.retain_until(offered, local.consensus.now().plus(Duration::from_secs(1))).await;

        // The clock passing the offer's end is not enough, because a late proposal is judged by the
        // time in the log.
        tokio::time::sleep(Duration::from_secs(2)).await;
        release_unneeded(local, LogicalTime::ZERO).await.unwrap();
        assert_eq!(held(&cluster), [offered]);

        cluster.master.apply(Command::Tick).await;
        release_unneeded(local, LogicalTime::ZERO).await.unwrap();
        assert_eq!(held(&cluster), []);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_released_while_offers_from_before_a_restart_may_be_open() {
        let cluster = TestCluster::start().await;
        let local = cluster.files.local(TREE);
        let commit = hold_unusable(&cluster);

        release_unneeded(local, local.consensus.now().plus(OFFER_LIFETIME)).await.unwrap();

        assert_eq!(held(&cluster), [commit]);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_released_during_a_backup() {
        let cluster = TestCluster::start().await;
        let local = cluster.files.local(TREE);
        let commit = hold_unusable(&cluster);
        let _backup = local.releasing.read().await;

        release_unneeded(local, LogicalTime::ZERO).await.unwrap();

        assert_eq!(held(&cluster), [commit]);
    }

    #[tokio::test(start_paused = true)]
    async fn garbage_is_not_collected_while_a_push_writes_objects() {
        let cluster = TestCluster::start().await;
        let local = cluster.files.local(TREE);
        let mut collector =
            GarbageCollector { not_before: Duration::ZERO, size_bytes: 0, released: true };
        let writing = cluster.files.block_collection(TREE).await;
        let commit = cluster.store(TREE, &[("motd", "being pushed")]);

        collector.collect_if_due(local).await.unwrap();
        assert_eq!(cluster.repository(TREE).missing(&[commit]).unwrap(), []);

        drop(writing);
        collector.collect_if_due(local).await.unwrap();
        assert_eq!(cluster.repository(TREE).missing(&[commit]).unwrap(), [commit]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_repository_with_the_last_copy_of_a_revision_is_kept() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TREE, "base", &[("motd", "hello")]).await;
        cluster.repository(TREE).damage(ObjectId::of(ObjectKind::Blob, b"hello").unwrap());

        let replacing = recover_from_corruption(cluster.files.local(TREE), "a file is missing");
        let replaced = tokio::time::timeout(2 * CHECK_INTERVAL, replacing).await;

        assert!(replaced.is_err());
        assert_eq!(held(&cluster), [commit]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_repository_without_usable_revisions_is_thrown_away() {
        let cluster = TestCluster::start().await;
        let local = cluster.files.local(TREE);
        hold_unusable(&cluster);

        recover_from_corruption(local, "a file is missing").await;

        assert_eq!(held(&cluster), []);
        assert_eq!(local.require_intact(), Ok(()));
        assert_eq!(local.stats().resets, 1);
    }
}
