//! Planted bugs: deliberate mistakes that tests switch on, to prove that the checkers detect them.
//!
//! ```text
//!   if planted::is(Planted::VoteNotPersisted) { return Ok(()) }   where the mistake could be made
//!
//!   SALTERN_PLANTED=vote-not-persisted   enables the bug in a whole process
//!   planted::choose(Some(bug))           enables it in this thread, for the simulation
//! ```
//!
//! At most one bug is enabled at a time. A thread's choice overrides that of the process and
//! affects no other thread. An unknown name aborts the process, because the test relies on the bug
//! being present.
//!
//! Without the feature `planted`, [`is`] is a constant `false`, so the program contains neither the
//! bugs, nor their names, nor the variable. With the feature, the program compiles only with debug
//! assertions, so no release can contain a planted bug.

#[cfg(all(feature = "planted", not(debug_assertions)))]
compile_error!(
    "planted bugs are for tests and never part of a release: \
     build it without the feature `planted` (`cargo build --release -p saltern-cluster -p \
     saltern-minion -p saltern-cli`)"
);

/// A deliberate bug that a test can enable, to prove that the checkers detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// The state machine panics when it applies an operator's event with the tag `poison`.
    PoisonousEvent,
    /// The Raft log reports a group of entries as durable once it is written, but syncs it only
    /// with the next group.
    AcknowledgeBeforeFsync,
    /// A master grants a Raft vote without writing it to disk.
    VoteNotPersisted,
    /// A follower acknowledges one append in sixteen without writing it to the log on disk.
    FollowerAcksDroppedAppend,
    /// A master accepts minion sessions without confirming with a majority that its replicated
    /// state is current, even if it has never reached a majority.
    AuthenticateFromStaleFollower,
    /// A minion writes its journal without syncing it.
    JournalNotFsynced,
    /// A file is moved into place by a rename, but its directory is not synced.
    RenameWithoutDirsync,
    /// The storage engine opens the Raft log with its default recovery, which drops everything
    /// after a flipped bit. The separate record of how far the log reached, which would reveal the
    /// loss, is not checked.
    DefaultWalRecovery,
    /// A master tells a minion that its job return is committed while the return is still queued in
    /// the master's memory.
    ReturnAckedBeforeCommit,
    /// Mine values are ordered by the wall clock of their minion.
    MineByWallClock,
    /// The leader publishes a job when it proposes it, before it is committed.
    FanOutBeforeCommit,
    /// A snapshot omits the rejected minion keys.
    SnapshotWithoutRejectedKeys,
    /// A master that lost its disk continues under its old id.
    ReusedNodeId,
    /// A master keeps serving a minion whose key was rejected, and lets it reconnect.
    RejectedKeyServed,
    /// Every master that should get one share of the CA's split private key gets the whole key.
    WholeKeyEach,
    /// A starting master votes and follows a leader immediately, although its disk may be an older
    /// copy.
    OldCopyVotes,
    /// A new revision of the served files is proposed to Raft as soon as one voter has stored it,
    /// instead of a majority.
    AnnounceBeforeMajority,
    /// A minion starts a batched job as soon as it is offered a slot in the batch, before the
    /// cluster has confirmed the slot.
    StartBeforeSlotConfirmed,
    /// The state machine applies an automation's step although the row has changed since the step
    /// was computed.
    StepVersionNotChecked,
    /// A rule's actions are committed in one log entry, and its cursor in a later one.
    CursorInOwnEntry,
    /// A rule reads events from the master's memory, so it misses those from before the master's
    /// last restart or snapshot installation.
    EventsFromMemory,
    /// The state machine accepts a minion's event although it has already seen that event's number.
    EventNumberNotChecked,
    /// The leader starts an outside call before its claim on that call is applied.
    CallBeforeClaim,
    /// A minion is offered an ordered job although it has not left the earlier ones of the rule.
    EarlierJobsIgnored,
    /// A new leader computes a schedule's next due time from the current time, instead of from the
    /// schedule's cursor.
    NewLeaderRestartsSchedule,
    /// The leader runs schedules by its own wall clock, instead of by the median of a majority's
    /// wall clocks.
    ScheduleByLeaderClock,
    /// A minion starts a run of its own schedule without syncing the due time to its disk first.
    DueTimeNotJournalled,
    /// The state machine accepts a minion's report of a scheduled run although it has already seen
    /// that report's number.
    RunNumberNotChecked,
    /// A returner's destination stores its position in a later transaction than the rows.
    PositionOutsideTransaction,
    /// A returner's cursor moves past a batch although the destination failed to write it.
    FailedBatchSkipped,
    /// A new leader renders an orchestration's files again, instead of using the stored steps.
    NewLeaderRendersOrchestration,
    /// A new leader opens a second job for an orchestration's running step, instead of waiting for
    /// the job that is already open.
    NewLeaderRestartsStep,
    /// A rollout counts only failed minions against its failure budget, and not unfinished ones.
    UnfinishedHostsNotCounted,
    /// A rollout ignores the failures that the health check after a soak time finds.
    LateFailureIgnored,
    /// A rollout goes on after a wave with no healthy minion, as long as its budget lasts.
    UnhealthyWavePassed,
    /// A rollback takes a host back to its last good states, but keeps the pillar of the plan.
    RollbackKeepsNewPillar,
    /// A minion applies a revision although it has already applied a newer one.
    OlderRevisionApplied,
    /// A job that names no revision gets the newest one, even if that is staged.
    StagedRevisionServed,
    /// The freeze of a restored cluster does not stop the minions' automatic runs.
    RestoreFreezeSkipsMinions,
    /// A cloud minion trusts an empty listing, although an earlier request may have created an
    /// instance that the provider does not list yet.
    EmptyListingTrusted,
    /// The entry that removes a destroyed machine leaves the machine's key accepted.
    DestroyedMachineKeepsKey,
    /// A machine with several instances is not reported as an orphan.
    DuplicateNotReported,
    /// The probe of a guarded run asks through the agent's session, instead of connecting again.
    ProbeThroughOldSession,
    /// A row is stored, but does not decode if a map in it begins with one particular key. The
    /// fuzzers have to find this bug, and the simulation does not.
    RowWithKeyUnreadable,
    /// The same for an opaque value, whose row still decodes.
    ValueWithKeyUnreadable,
}

/// Returns `bytes` without their end if `bug` is enabled and a map in them begins with one
/// particular key. `bytes` are MessagePack, in which a short map or text begins with one byte.
#[must_use]
pub fn cut_if_special_key(bug: Planted, bytes: &[u8]) -> &[u8] {
    const KEY: &str = "$saltern::planted::Key";

    let is_key = |window: &[u8]| {
        matches!(window, [0x81..=0x8f, 0xa0..=0xbf, ..]) && window[2..] == *KEY.as_bytes()
    };
    if is(bug) && bytes.windows(2 + KEY.len()).any(is_key) {
        &bytes[..bytes.len() - 1]
    } else {
        bytes
    }
}

/// Returns `false`, because no bug can be enabled without the feature `planted`.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn is(_bug: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use chosen::{ALL, Chosen, UnknownBug, by_name, choose, is, name, start};

/// Does nothing, because the feature `planted` is off. With the feature, `main` calls this first to
/// enable the bug that the environment names.
#[cfg(not(feature = "planted"))]
pub fn start() {}

#[cfg(feature = "planted")]
mod chosen {
    use super::Planted;
    use std::cell::Cell;
    use std::sync::OnceLock;

    /// All deliberate bugs that tests can enable, each with its name for `SALTERN_PLANTED`.
    pub const ALL: [(Planted, &str); 45] = [
        (Planted::PoisonousEvent, "poisonous-event"),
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
        (Planted::StepVersionNotChecked, "step-version-not-checked"),
        (Planted::CursorInOwnEntry, "cursor-in-own-entry"),
        (Planted::EventsFromMemory, "events-from-memory"),
        (Planted::EventNumberNotChecked, "event-number-not-checked"),
        (Planted::CallBeforeClaim, "call-before-claim"),
        (Planted::EarlierJobsIgnored, "earlier-jobs-ignored"),
        (Planted::NewLeaderRestartsSchedule, "new-leader-restarts-schedule"),
        (Planted::ScheduleByLeaderClock, "schedule-by-leader-clock"),
        (Planted::DueTimeNotJournalled, "due-time-not-journalled"),
        (Planted::RunNumberNotChecked, "run-number-not-checked"),
        (Planted::PositionOutsideTransaction, "position-outside-transaction"),
        (Planted::FailedBatchSkipped, "failed-batch-skipped"),
        (Planted::NewLeaderRendersOrchestration, "new-leader-renders-orchestration"),
        (Planted::NewLeaderRestartsStep, "new-leader-restarts-step"),
        (Planted::UnfinishedHostsNotCounted, "unfinished-hosts-not-counted"),
        (Planted::LateFailureIgnored, "late-failure-ignored"),
        (Planted::UnhealthyWavePassed, "unhealthy-wave-passed"),
        (Planted::RollbackKeepsNewPillar, "rollback-keeps-new-pillar"),
        (Planted::OlderRevisionApplied, "older-revision-applied"),
        (Planted::StagedRevisionServed, "staged-revision-served"),
        (Planted::RestoreFreezeSkipsMinions, "restore-freeze-skips-minions"),
        (Planted::EmptyListingTrusted, "empty-listing-trusted"),
        (Planted::DestroyedMachineKeepsKey, "destroyed-machine-keeps-key"),
        (Planted::DuplicateNotReported, "duplicate-not-reported"),
        (Planted::ProbeThroughOldSession, "probe-through-old-session"),
        (Planted::RowWithKeyUnreadable, "row-with-key-unreadable"),
        (Planted::ValueWithKeyUnreadable, "value-with-key-unreadable"),
    ];

    /// The environment variable that enables a planted bug for a whole process.
    const VARIABLE: &str = "SALTERN_PLANTED";

    thread_local! {
        /// This thread's override. `None` uses the process's setting, and `Some(None)` disables all
        /// bugs.
        static THREAD_OVERRIDE: Cell<Option<Option<Planted>>> = const { Cell::new(None) };
    }

    /// The error for a name that matches none of the deliberate bugs that tests can enable.
    #[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
    #[error("{name:?} is no planted bug: take one of {}", ALL.map(|(_, name)| name).join(", "))]
    pub struct UnknownBug {
        name: String,
    }

    /// Returns the planted bug called `name`.
    ///
    /// Fails if there is no such bug. The error lists the valid names.
    pub fn by_name(name: &str) -> Result<Planted, UnknownBug> {
        let entry = ALL.iter().find(|(_, entry)| *entry == name);
        entry.map(|(bug, _)| *bug).ok_or_else(|| UnknownBug { name: name.into() })
    }

    /// Returns the name of `bug`, as used in `SALTERN_PLANTED`.
    #[must_use]
    pub fn name(bug: Planted) -> &'static str {
        ALL.iter().find(|(candidate, _)| *candidate == bug).map_or("", |(_, name)| name)
    }

    /// A guard that keeps a deliberate bug enabled in this thread. Dropping it restores the
    /// thread's previous choice.
    #[derive(Debug)]
    pub struct Chosen {
        previous: Option<Option<Planted>>,
        _not_send: std::marker::PhantomData<*const ()>,
    }

    impl Drop for Chosen {
        fn drop(&mut self) {
            THREAD_OVERRIDE.set(self.previous);
        }
    }

    /// Enables `bug` in this thread until the returned guard is dropped. `None` disables all bugs
    /// in this thread, even if the process has one.
    #[must_use]
    pub fn choose(bug: Option<Planted>) -> Chosen {
        Chosen { previous: THREAD_OVERRIDE.replace(Some(bug)), _not_send: std::marker::PhantomData }
    }

    /// Returns whether `bug` is enabled in this thread, either by [`choose`] or for the whole
    /// process.
    #[must_use]
    pub fn is(bug: Planted) -> bool {
        THREAD_OVERRIDE.get().unwrap_or_else(process_bug) == Some(bug)
    }

    /// Reads `SALTERN_PLANTED` and enables the bug that it names for this process. An unknown name
    /// aborts the process.
    pub fn start() {
        let _ = process_bug();
    }

    /// Returns the bug that the environment enables for this process. The variable is read only
    /// once.
    fn process_bug() -> Option<Planted> {
        static PROCESS_BUG: OnceLock<Option<Planted>> = OnceLock::new();
        *PROCESS_BUG.get_or_init(|| {
            let requested = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty())?;
            match by_name(&requested) {
                Ok(bug) => {
                    // The test looks for this line to confirm that the bug is really enabled.
                    eprintln!("planted on purpose: {requested}");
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
        fn a_chosen_bug_is_enabled_only_in_its_thread_until_the_guard_drops() {
            assert!(ALL.iter().all(|(bug, _)| !is(*bug)), "no bug is enabled by default");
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
        fn names_round_trip_and_an_unknown_name_lists_the_valid_ones() {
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
