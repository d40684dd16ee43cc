//! Checks that the simulation finds planted bugs, which are bugs that a test deliberately switches
//! on in the product. For each bug it runs a suitable nemesis (fault generator) with one seed after
//! another, until a run reports a violation.
//!
//! **Invariants.** A bug counts as caught only if the same seed passes without it, which shows that
//! the bug caused the violation. Every run has its own process, because some bugs abort the
//! process.
//!
//! This module does not search for bugs in the storage engine. The simulation models the engine's
//! recovery but does not run the engine.

use crate::plan::Nemesis;
use crate::process::run_in_child_process;
use crate::world::Options;
use saltern_wire::testing::planted::{Planted, name};
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// The maximum number of seeds to try for one bug.
pub const SEEDS_MAX: u64 = 60;

/// The settings of the search for one planted bug: a bug that is switched on deliberately, to check
/// that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hunt {
    /// The bug to plant.
    pub bug: Planted,
    /// The kind of fault schedule that should expose the bug.
    pub nemesis: Nemesis,
    /// The number of faults in each run.
    pub faults: usize,
}

const fn hunt(bug: Planted, nemesis: Nemesis, faults: usize) -> Hunt {
    Hunt { bug, nemesis, faults }
}

/// The search settings for each deliberately planted bug that the simulation should catch: the bug,
/// the kind of faults, and the number of faults per run.
///
/// The plan `reactor` always ends with three faults that are aimed at reactions in progress. The
/// bugs that those expose need no random faults.
pub const HUNTS: [Hunt; 41] = [
    hunt(Planted::AcknowledgeBeforeFsync, Nemesis::Power, 12),
    hunt(Planted::VoteNotPersisted, Nemesis::Votes, 16),
    hunt(Planted::FollowerAcksDroppedAppend, Nemesis::Power, 12),
    hunt(Planted::AuthenticateFromStaleFollower, Nemesis::Power, 12),
    hunt(Planted::JournalNotFsynced, Nemesis::Minions, 12),
    hunt(Planted::RenameWithoutDirsync, Nemesis::Snapshots, 8),
    hunt(Planted::DefaultWalRecovery, Nemesis::Rot, 8),
    hunt(Planted::ReturnAckedBeforeCommit, Nemesis::Leaders, 16),
    hunt(Planted::MineByWallClock, Nemesis::Clocks, 16),
    hunt(Planted::FanOutBeforeCommit, Nemesis::Leaders, 24),
    hunt(Planted::SnapshotWithoutRejectedKeys, Nemesis::Snapshots, 8),
    hunt(Planted::ReusedNodeId, Nemesis::Wipe, 8),
    hunt(Planted::RejectedKeyServed, Nemesis::Revocations, 4),
    hunt(Planted::WholeKeyEach, Nemesis::Full, 4),
    hunt(Planted::OldCopyVotes, Nemesis::Rollback, 4),
    hunt(Planted::AnnounceBeforeMajority, Nemesis::Files, 4),
    hunt(Planted::StartBeforeSlotConfirmed, Nemesis::Batches, 12),
    hunt(Planted::StepVersionNotChecked, Nemesis::Reactor, 0),
    hunt(Planted::CursorInOwnEntry, Nemesis::Reactor, 0),
    hunt(Planted::EventsFromMemory, Nemesis::Reactor, 0),
    hunt(Planted::EventNumberNotChecked, Nemesis::Reactor, 8),
    hunt(Planted::CallBeforeClaim, Nemesis::Reactor, 0),
    hunt(Planted::EarlierJobsIgnored, Nemesis::Backlog, 5),
    hunt(Planted::NewLeaderRestartsSchedule, Nemesis::Schedules, 2),
    hunt(Planted::ScheduleByLeaderClock, Nemesis::Schedules, 10),
    hunt(Planted::DueTimeNotJournalled, Nemesis::Schedules, 6),
    hunt(Planted::RunNumberNotChecked, Nemesis::Schedules, 6),
    hunt(Planted::PositionOutsideTransaction, Nemesis::Schedules, 4),
    hunt(Planted::FailedBatchSkipped, Nemesis::Schedules, 4),
    hunt(Planted::NewLeaderRendersOrchestration, Nemesis::Orchestration, 6),
    hunt(Planted::NewLeaderRestartsStep, Nemesis::Orchestration, 6),
    hunt(Planted::UnfinishedHostsNotCounted, Nemesis::Rollouts, 4),
    hunt(Planted::LateFailureIgnored, Nemesis::Rollouts, 8),
    hunt(Planted::UnhealthyWavePassed, Nemesis::Rollouts, 12),
    hunt(Planted::RollbackKeepsNewPillar, Nemesis::Revisions, 12),
    hunt(Planted::OlderRevisionApplied, Nemesis::Revisions, 12),
    hunt(Planted::StagedRevisionServed, Nemesis::Revisions, 6),
    hunt(Planted::RestoreFreezeSkipsMinions, Nemesis::Revisions, 3),
    hunt(Planted::EmptyListingTrusted, Nemesis::Machines, 5),
    hunt(Planted::DestroyedMachineKeepsKey, Nemesis::Machines, 1),
    hunt(Planted::DuplicateNotReported, Nemesis::Machines, 6),
];

/// The result of trying to detect one deliberately planted bug. Its `Display` is a row of the table
/// in RESULTS.md.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HuntResult {
    /// The settings of the search.
    pub hunt: Hunt,
    /// The options of the first run that reported a violation, or `None` if no run did.
    pub failing_run: Option<Options>,
    /// The violations of that run, as text.
    pub violations: Vec<String>,
    /// The number of runs with the bug.
    pub runs: u64,
    /// The total simulated time of those runs.
    pub simulated: Duration,
    /// Whether the same seed also fails without the bug.
    pub fails_without_bug: bool,
}

impl HuntResult {
    /// Returns whether a run failed with the bug and passed without it.
    pub fn is_caught(&self) -> bool {
        self.failing_run.is_some() && !self.fails_without_bug
    }
}

impl fmt::Display for HuntResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bug = name(self.hunt.bug);
        let nemesis = self.hunt.nemesis;
        let after = format!("{} runs, {} simulated seconds", self.runs, self.simulated.as_secs());
        let Some(failing_run) = &self.failing_run else {
            return write!(
                f,
                "| planted: {bug} | not caught by simulation `{nemesis}` | after {after} |"
            );
        };

        if self.fails_without_bug {
            return write!(
                f,
                "| planted: {bug} | not proven: seed {} breaks something without it | \
                 after {after} |",
                failing_run.seed
            );
        }

        let violation = self.violations.first().map_or("", String::as_str).replace('|', "/");
        let short: String = violation.chars().take(160).collect();
        write!(
            f,
            "| planted: {bug} | caught by simulation `{nemesis}`, seed {}: {short} | \
             after {after} |",
            failing_run.seed
        )
    }
}

impl Hunt {
    /// Returns the search settings for `bug` from [`HUNTS`]. A bug that is not listed gets the
    /// `Wide` nemesis with 16 faults.
    pub fn for_bug(bug: Planted) -> Self {
        let found = HUNTS.iter().find(|hunt| hunt.bug == bug);
        found.copied().unwrap_or(Self { bug, nemesis: Nemesis::Wide, faults: 16 })
    }

    /// Returns the options of the run with `seed` and the bug planted.
    pub fn options(self, seed: u64) -> Options {
        Options { seed, faults: self.faults, nemesis: self.nemesis, planted: Some(self.bug) }
    }

    /// Tries up to `seeds_max` seeds, starting at `first`, until a run reports a violation. Each
    /// run is a child process of `program`, the simulation's executable.
    ///
    /// Fails if a child process cannot be run.
    pub fn run(self, program: &Path, first: u64, seeds_max: u64) -> std::io::Result<HuntResult> {
        let mut result = HuntResult {
            hunt: self,
            failing_run: None,
            violations: Vec::new(),
            runs: 0,
            simulated: Duration::ZERO,
            fails_without_bug: false,
        };

        for seed in first..first.saturating_add(seeds_max) {
            let with_bug = run_in_child_process(program, self.options(seed))?;
            result.runs += 1;
            result.simulated += with_bug.simulated;
            if with_bug.violations.is_empty() || with_bug.is_vacuous {
                continue;
            }

            // Repeat the seed without the bug, to see whether the bug caused the violation.
            let without_bug =
                run_in_child_process(program, Options { planted: None, ..with_bug.options })?;
            result.fails_without_bug = !without_bug.violations.is_empty();
            result.failing_run = Some(with_bug.options);
            result.violations = with_bug.violations;
            break;
        }

        Ok(result)
    }
}
