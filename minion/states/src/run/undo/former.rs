//! The host's records of revisions from before a run, which an undo of that run puts back.
//!
//! These are the last good runs (ADR 127), and the revisions below which no run may take an SLS
//! (ADR 126). They are stored beside the run's journal, so a run without changes stores nothing.

use crate::run::plan::SlsUseChanges;
use crate::undo::journal::Journal;
use crate::undo::{read_json, run_dir, write_json};
use saltern_wire::last_good::{GoodRun, LastGood};
use saltern_wire::{ClusterId, JobId};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The name of the file in a run's directory.
const FILE: &str = "revisions";

/// The records of revisions from before one run of SLS files of a cluster.
#[derive(Serialize, Deserialize)]
pub(in crate::run) struct FormerRevisions {
    pub founding_cluster: ClusterId,
    /// The run itself, as it is recorded if it succeeds.
    pub run: GoodRun,
    /// The last good runs before the run has marked any SLS as unknown.
    pub last_good_before: LastGood,
    /// The last good runs as they stay if the run fails.
    pub last_good: LastGood,
    pub sls_uses: SlsUseChanges,
}

impl FormerRevisions {
    /// Returns the records from before the run `jid`, or `None` if it has stored none.
    pub(super) fn load(data_dir: &Path, jid: JobId) -> Option<Self> {
        read_json(&run_dir(data_dir, jid).join(FILE))
    }

    /// Stores the records for the run `jid`, unless its part before a reboot has done so. An error
    /// is only logged.
    pub(super) fn store(&self, data_dir: &Path, jid: JobId) {
        let dir = run_dir(data_dir, jid);
        if !dir.join(FILE).exists()
            && let Err(error) = write_json(&dir, FILE, self)
        {
            tracing::warn!(%error, "cannot complete the undo journal, so an undo would not restore \
                                    the recorded revisions; check that the data directory is \
                                    writable");
        }
    }

    /// Lets the SLS of the completely undone run `jid` run at their former revisions again, unless
    /// a later run that has changed one of them is still in effect.
    pub(super) fn restore_sls_uses(&self, data_dir: &Path, jid: JobId) {
        let is_own = |(environment, name): &(String, String)| {
            self.run.all_sls().any(|own| own.0.as_str() == environment && own.1 == name)
        };
        let is_built_upon = later_runs(data_dir, jid)
            .iter()
            .any(|(_, later)| later.undone_by.is_none() && later.changed_sls().iter().any(is_own));
        if !is_built_upon {
            self.sls_uses.reverse(data_dir);
        }
    }
}

/// Returns the runs and the undos that have changed the host after the run `jid`.
pub(super) fn later_runs(data_dir: &Path, jid: JobId) -> Vec<(JobId, Journal)> {
    let later = Journal::load_all(data_dir).into_iter().take_while(|(other, _)| *other != jid);
    later.filter(|(_, journal)| journal.changed_states().next().is_some()).collect()
}
