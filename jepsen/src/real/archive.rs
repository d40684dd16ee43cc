//! Copies of finished jobs and of skipped occurrences, for a run that outlasts their retention.
//!
//! The final reads use a master's copy of a job only if that master no longer has the job. Only the
//! soak test copies jobs.

use parking_lot::Mutex;
use saltern_api_types::{JobSummary, JobView};
use saltern_history::occurrences::Fact;
use saltern_wire::JobId;
use std::collections::{BTreeMap, BTreeSet};

/// The copies of one run.
#[derive(Default)]
pub(super) struct Archive {
    /// The jobs, by the index of the master from which they were read and by their id.
    jobs: Mutex<BTreeMap<(usize, JobId), JobView>>,
    skips: Mutex<Vec<Fact>>,
}

impl Archive {
    /// Stores `job` as the master with index `master` has shown it.
    pub(super) fn add_job(&self, master: usize, job: JobView) {
        self.jobs.lock().insert((master, job.summary.jid), job);
    }

    /// Returns whether the job `jid` was copied from `master`.
    pub(super) fn has_job(&self, master: usize, jid: JobId) -> bool {
        self.jobs.lock().contains_key(&(master, jid))
    }

    /// Returns the copy of the job `jid` from `master`, if there is one.
    pub(super) fn job(&self, master: usize, jid: JobId) -> Option<JobView> {
        self.jobs.lock().get(&(master, jid)).cloned()
    }

    /// Completes `jobs`, the current list of `master`, with the archived jobs that have expired on
    /// that master.
    pub(super) fn add_expired_jobs(&self, master: usize, jobs: &mut Vec<JobSummary>) {
        let listed: BTreeSet<JobId> = jobs.iter().map(|job| job.jid).collect();
        for ((source, jid), job) in self.jobs.lock().iter() {
            if *source == master && !listed.contains(jid) {
                jobs.push(job.summary.clone());
            }
        }
    }

    /// Stores those of `current` that are new, and returns all skips so far.
    pub(super) fn merge_skips(&self, current: Vec<Fact>) -> Vec<Fact> {
        let mut skips = self.skips.lock();
        for skip in current {
            if !skips.contains(&skip) {
                skips.push(skip);
            }
        }
        skips.clone()
    }
}
