//! Planted bugs: mistakes, made on purpose, that the harness has to notice.
//!
//! ```text
//!   if planted::is(Planted::VoteNotPersisted) { return Ok(()) }      at the place where a programmer might have made it
//!
//!   SALTERN_PLANTED=vote-not-persisted     a process that has it, from its start
//!   planted::choose(Some(bug))             this thread has it, for as long as what is returned lives: the simulation
//! ```
//!
//! **Invariants.** Without the feature `planted` [`is`] is constant and false: there is no code, no
//! name and no variable. With it the program does not compile without debug assertions: no release
//! can contain one. At most one is chosen at a time. What a thread chose goes before what the
//! process has, and touches no other thread.
//!
//! **It refuses** a name that is not in the list: the process ends, because the test relies on the
//! bug being there.

#[cfg(all(feature = "planted", not(debug_assertions)))]
compile_error!(
    "planted bugs are for tests and never part of a release: \
     build it without the feature `planted` (`cargo build --release -p saltern-cluster -p \
     saltern-minion -p saltern-cli`)"
);

/// What may be broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// The log calls a group durable when it is written, and syncs it with the next one.
    AcknowledgeBeforeFsync,
    /// A vote is given and kept in memory only.
    VoteNotPersisted,
    /// One append in sixteen is acknowledged and never written to the log on disk.
    FollowerAcksDroppedAppend,
    /// A master lets minions attach without asking a majority how far the truth has come, or ever
    /// having heard one.
    AuthenticateFromStaleFollower,
    /// A minion's journal is written and not synced.
    JournalNotFsynced,
    /// Files are put in place by a rename, and the directory that names them is not synced.
    RenameWithoutDirsync,
    /// The engine opens the log as it does by default, dropping everything behind a flipped bit,
    /// and the mark is not checked.
    DefaultWalRecovery,
    /// A minion is told that its return is committed as soon as the return waits in the inbox.
    ReturnAckedBeforeCommit,
    /// Mine values are ordered by the wall clock of their minion.
    MineByWallClock,
    /// The leader publishes a job when it proposes it.
    FanOutBeforeCommit,
    /// A snapshot brings all keys but the rejected ones.
    SnapshotWithoutRejectedKeys,
    /// A master that lost its disk goes on under its old id.
    ReusedNodeId,
    /// A master goes on serving a minion whose key is rejected, and lets it come back.
    RejectedKeyServed,
    /// Every master that is to hold a share of the CA's key is given all of it.
    WholeKeyEach,
    /// A master that starts votes and follows at once, although its disk may be an older copy.
    OldCopyVotes,
    /// A revision of files is proposed as soon as one voter holds it.
    AnnounceBeforeMajority,
    /// A minion starts a batched job when it is offered, before the cluster has confirmed its slot.
    StartBeforeSlotConfirmed,
}

/// Whether this bug is chosen: never, in this build.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn is(_bug: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use chosen::{ALL, Chosen, UnknownBug, by_name, choose, is, name, start};

/// Takes what the environment asks for. For the beginning of `main`; without the feature it does
/// nothing.
#[cfg(not(feature = "planted"))]
pub fn start() {}

#[cfg(feature = "planted")]
mod chosen {
    use super::Planted;
    use std::cell::Cell;
    use std::sync::OnceLock;

    /// All of them and their names.
    pub const ALL: [(Planted, &str); 17] = [
        (Planted::AcknowledgeBeforeFsync, "acknowledge-before-fsync"),
        (Planted::VoteNotPersisted, "vote-not-persisted"),
        (Planted::FollowerAcksDroppedAppend, "follower-acks-dropped-append"),
        (Planted::AuthenticateFromStaleFollower, "authenticate-from-stale-follower"),
        (Planted::JournalNotFsynced, "journal-not-fsynced"),
        (Planted::RenameWithoutDirsync, "rename-without-dirsync"),
        (Planted::DefaultWalRecovery, "default-wal-recovery"),
        (Planted::ReturnAckedBeforeCommit, "return-acked-before-commit"),
        (Planted::MineByWallClock, "mine-by-wall-clock"),
        (Planted::FanOutBeforeCommit, "fan-out-before-commit"),
        (Planted::SnapshotWithoutRejectedKeys, "snapshot-without-rejected-keys"),
        (Planted::ReusedNodeId, "reused-node-id"),
        (Planted::RejectedKeyServed, "rejected-key-served"),
        (Planted::WholeKeyEach, "whole-key-each"),
        (Planted::OldCopyVotes, "old-copy-votes"),
        (Planted::AnnounceBeforeMajority, "announce-before-majority"),
        (Planted::StartBeforeSlotConfirmed, "start-before-slot-confirmed"),
    ];

    /// What a process is told by.
    const VARIABLE: &str = "SALTERN_PLANTED";

    thread_local! {
        /// What this thread has chosen; the outer `None` leaves it to the process.
        static HERE: Cell<Option<Option<Planted>>> = const { Cell::new(None) };
    }

    /// Why a name is refused.
    #[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
    #[error("{name:?} is no planted bug: take one of {}", ALL.map(|(_, name)| name).join(", "))]
    pub struct UnknownBug {
        name: String,
    }

    /// The bug of this name.
    pub fn by_name(name: &str) -> Result<Planted, UnknownBug> {
        let found = ALL.iter().find(|(_, found)| *found == name);
        found.map(|(bug, _)| *bug).ok_or_else(|| UnknownBug { name: name.into() })
    }

    /// Its name.
    #[must_use]
    pub fn name(bug: Planted) -> &'static str {
        ALL.iter().find(|(found, _)| *found == bug).map_or("", |(_, name)| name)
    }

    /// Puts back what this thread had before.
    #[derive(Debug)]
    pub struct Chosen {
        before: Option<Option<Planted>>,
        _of_this_thread: std::marker::PhantomData<*const ()>,
    }

    impl Drop for Chosen {
        fn drop(&mut self) {
            HERE.set(self.before);
        }
    }

    /// Has this thread run with `bug`, or with none whatever the process has, until what is
    /// returned is dropped.
    #[must_use]
    pub fn choose(bug: Option<Planted>) -> Chosen {
        Chosen { before: HERE.replace(Some(bug)), _of_this_thread: std::marker::PhantomData }
    }

    /// Whether this bug is chosen here.
    #[must_use]
    pub fn is(bug: Planted) -> bool {
        HERE.get().unwrap_or_else(of_process) == Some(bug)
    }

    /// Takes what the environment asks for, once. A wrong name ends the process.
    pub fn start() {
        let _ = of_process();
    }

    fn of_process() -> Option<Planted> {
        static OF_PROCESS: OnceLock<Option<Planted>> = OnceLock::new();
        *OF_PROCESS.get_or_init(|| {
            let asked = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty())?;
            match by_name(&asked) {
                Ok(bug) => {
                    // The test that planted it looks for this line: a bug that is not there proves
                    // nothing.
                    eprintln!("planted on purpose: {asked}");
                    Some(bug)
                }
                Err(error) => {
                    eprintln!("{VARIABLE}: {error}");
                    std::process::abort();
                }
            }
        })
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_thread_has_what_it_chose_and_no_other_has() {
            assert!(ALL.iter().all(|(bug, _)| !is(*bug)), "none by itself");
            let chosen = choose(by_name("reused-node-id").ok());
            assert!(is(Planted::ReusedNodeId) && !is(Planted::VoteNotPersisted));

            let elsewhere = std::thread::spawn(|| is(Planted::ReusedNodeId)).join();
            assert!(!elsewhere.expect("a thread"));
            {
                let _none = choose(None);
                assert!(!is(Planted::ReusedNodeId));
            }

            assert!(is(Planted::ReusedNodeId));
            drop(chosen);
            assert!(!is(Planted::ReusedNodeId));
        }

        #[test]
        fn every_bug_has_one_name_and_a_wrong_one_is_told_the_others() {
            for (bug, known) in ALL {
                assert_eq!((by_name(known), name(bug)), (Ok(bug), known));
            }

            let error = by_name("no-such-bug").expect_err("none").to_string();
            assert!(
                error.contains("no-such-bug") && error.contains("mine-by-wall-clock"),
                "{error}"
            );
        }
    }
}
