//! Nemeses: each makes one kind of fault, says what showed that it was there, and heals it. One a
//! file.
//!
//! ```text
//!   make ─▶ held for a while, under load ─▶ observed? ─▶ heal ─▶ every master serves again ─▶ next
//! ```
//!
//! | file | what it does | what shows it |
//! |---|---|---|
//! | [`partition`] | grudges between hosts | packets that were dropped |
//! | [`kill`] | kill -9 | the end of the process |
//! | [`crash`] | an abort, a panic, an error or a stall at a fault point | the point's line in the log |
//! | [`pause`] | SIGSTOP | no thread runs |
//! | [`power`] | disks lose what was not synced | the file system takes no writes, and was mounted anew |
//! | [`clock`] | wall clocks step, run fast, run slow | what the master writes into its log |
//! | [`disk`] | full and slow disks | a refusal by name; a sync that takes long |
//! | [`corrupt`] | bit flips and truncation while a master is down | `saltern-master check` complains |
//! | [`member`] | demoted and promoted; removed and joined anew | the list of members |
//! | [`lead`] | leadership is handed over | another leader |
//! | [`roll`] | drained, stopped, started, one after the other | a process ended with 0 |
//! | [`snapshot`] | a master is away until only a snapshot brings it back | its log says that it installed one |
//! | [`quorum`] | a majority of the disks is gone for good; a survivor recovers | a higher generation |
//! | [`storm`] | minions all at once: cut off, restarted | the swarm counts who was lost |
//! | [`usurp`] | a bit flips in the log of one of those that acknowledged; the rest of them die | `check` complains; packets that were dropped |
//! | [`choreography`] | what broke other systems: several of these at one time | all of them |
//!
//! **Invariants.** A strike that was not observed fails the run: it showed nothing. Whatever a
//! nemesis made, it heals, also when it saw nothing. **It refuses** to strike where the machine
//! cannot: [`Nemesis::possible`] names what is missing, and the run says so.

pub mod choreography;
pub mod clock;
pub mod corrupt;
pub mod crash;
pub mod disk;
pub mod kill;
pub mod lead;
pub mod member;
pub mod partition;
pub mod pause;
pub mod power;
pub mod quorum;
pub mod roll;
pub mod snapshot;
pub mod storm;
pub mod usurp;

use super::inside::Absent;
use super::testbed::Testbed;
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::ops::Range;

/// What was done, for the history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Made {
    /// In words.
    pub words: String,
    /// Whose processes, jobs or sessions it may have hurt.
    pub victims: BTreeSet<String>,
}

impl Made {
    /// What was done, to these.
    pub fn new(words: impl Into<String>, victims: BTreeSet<String>) -> Self {
        Self { words: words.into(), victims }
    }
}

/// A maker of faults.
#[async_trait]
pub trait Nemesis: Send {
    /// Its name in mixes and reports.
    fn name(&self) -> &'static str;

    /// What this machine lacks for it, if anything.
    fn possible(&self, _testbed: &Testbed) -> Result<(), Absent> {
        Ok(())
    }

    /// How long a fault is held, in milliseconds; drawn from here.
    fn hold_ms(&self) -> Range<u64> {
        500..2_500
    }

    /// Makes the fault.
    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made>;

    /// What shows that it was there, in words; nothing if nothing does (yet).
    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>>;

    /// Takes it back. Masters that do not run are started by the caller.
    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()>;
}
