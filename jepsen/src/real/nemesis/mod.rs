//! Nemeses, as in Jepsen. Each injects one kind of fault, reports evidence that the fault really
//! happened, and heals it.
//!
//! ```text
//!   inject ─▶ hold under load ─▶ find evidence ─▶ heal ─▶ every master serves again ─▶ next fault
//! ```
//!
//! | module | fault | evidence |
//! |---|---|---|
//! | [`partition`] | network partitions between hosts | dropped packets |
//! | [`kill`] | SIGKILL | the process exits |
//! | [`crash`] | an abort, panic, error or stall at a fault point | the point's line in the log |
//! | [`pause`] | SIGSTOP | no thread runs |
//! | [`power`] | disks lose unsynced data | the file system rejects writes and is remounted |
//! | [`clock`] | wall clocks jump, run fast or run slow | the timestamps in the master's log |
//! | [`disk`] | full and slow disks | a disk-space error; a slow sync |
//! | [`corrupt`] | bit flips and truncation on a stopped master | `saltern-master check` fails |
//! | [`member`] | a master is demoted and promoted, or removed and rejoined | the member list |
//! | [`lead`] | leadership is transferred | a different leader |
//! | [`roll`] | masters are drained and restarted one by one | the process exits with 0 |
//! | [`snapshot`] | a master is offline until it needs a snapshot | it logs the installation |
//! | [`quorum`] | a majority of disks is lost and a survivor recovers | a higher generation |
//! | [`storm`] | many minions are cut off or restarted at once | the swarm counts reconnects |
//! | [`usurp`] | one log is corrupted and its peers die | `check` fails; dropped packets |
//! | [`choreography`] | combinations that broke other systems | the evidence of each part |
//!
//! A fault without evidence fails the run, because it tested nothing. A nemesis always heals its
//! fault, even if it found no evidence. If this machine cannot produce a fault,
//! [`Nemesis::check_supported`] names the missing feature, and the run reports it instead of using
//! that nemesis.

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

use super::namespaces::MissingPrerequisite;
use super::testbed::Testbed;
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::ops::Range;

/// A description of a fault that a nemesis has injected, for the history of the run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InjectedFault {
    /// The fault, described for a human reader.
    pub description: String,
    /// The names of the masters and minions whose processes, jobs or sessions the fault may have
    /// affected.
    pub victims: BTreeSet<String>,
}

impl InjectedFault {
    /// Creates the record of a fault that affected the masters and minions named in `victims`.
    pub fn new(description: impl Into<String>, victims: BTreeSet<String>) -> Self {
        Self { description: description.into(), victims }
    }
}

/// A source of one kind of fault. The run injects the fault, holds it for a while, looks for
/// evidence of it and heals it.
#[async_trait]
pub trait Nemesis: Send {
    /// Returns the name under which reports list this kind of fault.
    fn name(&self) -> &'static str;

    /// Checks that this machine and testbed can produce the fault.
    ///
    /// Fails with the name of the missing feature if they cannot.
    fn check_supported(&self, _testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        Ok(())
    }

    /// Returns the range from which the time to hold the fault is chosen, in milliseconds.
    fn hold_ms(&self) -> Range<u64> {
        500..2_500
    }

    /// Injects the fault and returns a description of it.
    ///
    /// Fails if the fault cannot be injected.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault>;

    /// Returns a description of the evidence that the fault really happened, or `None` if there is
    /// no evidence yet.
    ///
    /// Fails if the testbed cannot be inspected.
    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>>;

    /// Undoes the fault. The caller starts any masters that are still stopped afterwards.
    ///
    /// Fails if the fault cannot be undone.
    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()>;
}
