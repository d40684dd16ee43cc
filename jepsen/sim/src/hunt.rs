//! Looks for planted bugs: seed after seed of the plan that should bring one out, until something
//! is broken.
//!
//! **Invariants.** A bug counts as caught only if the same seed without it breaks nothing: what was
//! found is the bug's doing. Every run has a process of its own, because some bugs end theirs.
//!
//! **It refuses** to hunt bugs in the storage engine: the simulation models the engine's recovery
//! but does not run the engine.

use crate::plan::Nemesis;
use crate::process::outcome;
use crate::world::Options;
use saltern_wire::testing::planted::{Planted, name};
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// Seeds that are tried for one bug.
pub const SEEDS_MAX: u64 = 60;

/// How a bug is looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hunt {
    /// Which.
    pub bug: Planted,
    /// What brings it out.
    pub nemesis: Nemesis,
    /// Faults of each run.
    pub faults: usize,
}

const fn hunt(bug: Planted, nemesis: Nemesis, faults: usize) -> Hunt {
    Hunt { bug, nemesis, faults }
}

/// How each of them is looked for.
pub const HUNTS: [Hunt; 17] = [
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
];

/// How a hunt ended. Its `Display` is a row of the table in RESULTS.md.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caught {
    /// What was looked for.
    pub hunt: Hunt,
    /// The run that found it, if one did.
    pub by: Option<Options>,
    /// What that run broke, the first of it in words.
    pub broken: Vec<String>,
    /// Runs with the bug.
    pub runs: u64,
    /// Their simulated time.
    pub simulated: Duration,
    /// Whether the same seed without the bug broke something as well.
    pub also_without: bool,
}

impl Caught {
    /// Whether it was found, and is what was found.
    pub fn is_caught(&self) -> bool {
        self.by.is_some() && !self.also_without
    }
}

impl fmt::Display for Caught {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bug = name(self.hunt.bug);
        let nemesis = self.hunt.nemesis;
        let after = format!("{} runs, {} simulated seconds", self.runs, self.simulated.as_secs());
        let Some(by) = &self.by else {
            return write!(
                f,
                "| planted: {bug} | not caught by simulation `{nemesis}` | after {after} |"
            );
        };

        if self.also_without {
            return write!(
                f,
                "| planted: {bug} | not proven: seed {} breaks something without it | \
                 after {after} |",
                by.seed
            );
        }

        let what = self.broken.first().map_or("", String::as_str).replace('|', "/");
        let short: String = what.chars().take(160).collect();
        write!(
            f,
            "| planted: {bug} | caught by simulation `{nemesis}`, seed {}: {short} | \
             after {after} |",
            by.seed
        )
    }
}

impl Hunt {
    /// How `bug` is looked for.
    pub fn of(bug: Planted) -> Self {
        let found = HUNTS.iter().find(|hunt| hunt.bug == bug);
        found.copied().unwrap_or(Self { bug, nemesis: Nemesis::Wide, faults: 16 })
    }

    /// The run of one seed.
    pub fn options(self, seed: u64) -> Options {
        Options { seed, faults: self.faults, nemesis: self.nemesis, planted: Some(self.bug) }
    }

    /// Tries seeds from `first` on; `program` is `saltern-jepsen`.
    ///
    /// # Errors
    ///
    /// As [`outcome`].
    pub fn run(self, program: &Path, first: u64, seeds_max: u64) -> std::io::Result<Caught> {
        let mut caught = Caught {
            hunt: self,
            by: None,
            broken: Vec::new(),
            runs: 0,
            simulated: Duration::ZERO,
            also_without: false,
        };

        for seed in first..first.saturating_add(seeds_max) {
            let tried = outcome(program, self.options(seed))?;
            caught.runs += 1;
            caught.simulated += tried.simulated;
            if tried.broken.is_empty() || tried.is_empty {
                continue;
            }

            let without = outcome(program, Options { planted: None, ..tried.options })?;
            caught.also_without = !without.broken.is_empty();
            (caught.by, caught.broken) = (Some(tried.options), tried.broken);
            break;
        }

        Ok(caught)
    }
}
