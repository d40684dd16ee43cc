//! Submits a burst of jobs and checks that each ran exactly once and returned.
//!
//! Each time a job starts on a minion, it creates a file whose name has the job's number and the
//! minion's id. The disk therefore shows how often a job ran, whatever masters and minions report.

use crate::jobs;
use crate::process::MEMBER_VARIABLE;
use saltern_api_types::{JobState, JobView, SubmittedJob};
use saltern_client::{Client, ClientError};
use saltern_wire::target::TargetKind;
use saltern_wire::{MinionId, Value};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A series of test jobs that leave a marker file each time they start on a minion, so that lost
/// and repeated jobs can be detected.
pub struct Burst {
    /// The directory for the marker files.
    dir: PathBuf,
    /// The running time of each job, in seconds.
    seconds: f64,
    /// The jobs that the cluster acknowledged, in order. A job's number is its index here.
    pub submitted: Vec<SubmittedJob>,
}

/// The outcome of a burst of test jobs, according to one master and the jobs' marker files.
#[derive(Debug, Clone, PartialEq)]
pub struct Tally {
    /// The number of expected returns: one per job and targeted minion.
    pub targeted: usize,
    /// The number of returns that the master has recorded.
    pub returned: usize,
    /// The number of returns that report an interrupted job.
    pub interrupted: usize,
    /// The expected returns that are missing, each as job number, minion and reason.
    pub lost: Vec<(usize, MinionId, String)>,
    /// The jobs that started more than once on a minion, each as job number and minion.
    pub doubled: Vec<(usize, String)>,
    /// The number of jobs that still wait for a minion.
    pub open: usize,
    /// The master's record of each job, with its returns.
    pub views: Vec<JobView>,
}

impl Tally {
    /// Returns whether every job is done, has all its returns, and started at most once per minion.
    pub fn is_exact(&self) -> bool {
        self.lost.is_empty()
            && self.doubled.is_empty()
            && self.open == 0
            && self.returned == self.targeted
    }

    /// Returns whether both tallies, usually from two masters, have the same returns for every job.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let returns =
            |tally: &Self| tally.views.iter().map(|view| view.returns.clone()).collect::<Vec<_>>();
        returns(self) == returns(other)
    }
}

impl Burst {
    /// Prepares a burst of jobs that each run for `seconds` and create their marker files in `dir`.
    ///
    /// Fails if `dir` cannot be created.
    pub fn new(dir: &Path, seconds: f64) -> std::io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.into(), seconds, submitted: Vec::new() })
    }

    /// Submits the burst's next job to all minions.
    ///
    /// Fails if the submission fails. The job is then not counted.
    pub async fn submit(&mut self, client: &mut Client) -> Result<(), ClientError> {
        self.submit_for(client, "*").await
    }

    /// Submits the burst's next job to the minions that match the glob `target`.
    ///
    /// Fails if the submission fails. The job is then not counted.
    pub async fn submit_for(
        &mut self,
        client: &mut Client,
        target: &str,
    ) -> Result<(), ClientError> {
        let number = self.submitted.len();
        let script = format!(
            "mktemp -p '{}' job-{number}.${MEMBER_VARIABLE}.XXXXXX >/dev/null && sleep {} && \
             echo done {number}",
            self.dir.display(),
            self.seconds
        );

        let job = jobs::job(TargetKind::Glob, target, "cmd.run", &[Value::String(script)]);
        let submitted = jobs::submit(client, &job).await?;
        self.submitted.push(submitted);
        Ok(())
    }

    /// Waits until the client's master reports all jobs of the burst as done, but no longer than
    /// `within` in total. A timeout is not an error.
    ///
    /// Fails if a job cannot be looked up.
    pub async fn settle(&self, client: &mut Client, within: Duration) -> Result<(), ClientError> {
        let all = async {
            for submitted in &self.submitted {
                jobs::wait(client, submitted.jid, within).await?;
            }
            Ok(())
        };
        tokio::time::timeout(within, all).await.unwrap_or(Ok(()))
    }

    /// Counts the burst's returns at the client's master, and finds repeated starts from the marker
    /// files.
    ///
    /// Fails if a job cannot be looked up.
    pub async fn tally(&self, client: &mut Client) -> Result<Tally, ClientError> {
        let starts = self.starts();
        let mut tally = Tally {
            targeted: 0,
            returned: 0,
            interrupted: 0,
            lost: Vec::new(),
            doubled: starts
                .into_iter()
                .filter(|(_, count)| *count > 1)
                .map(|(start, _)| start)
                .collect(),
            open: 0,
            views: Vec::new(),
        };

        for (number, submitted) in self.submitted.iter().enumerate() {
            let view = jobs::look_up(client, submitted.jid).await?;
            tally.targeted += submitted.targeted.len();
            tally.returned += view.returns.len();
            tally.open += usize::from(view.summary.state == JobState::Open);
            let interrupted = |returned: &&saltern_api_types::ReturnView| {
                returned.state == saltern_wire::job::Progress::Interrupted
            };
            tally.interrupted += view.returns.values().filter(interrupted).count();

            // Record each targeted minion that has no return, with the master's reason.
            for minion in
                submitted.targeted.iter().filter(|minion| !view.returns.contains_key(*minion))
            {
                let reason = view.missing.iter().find(|missing| missing.minion == *minion);
                let reason = reason.map_or_else(
                    || "no reason was reported".into(),
                    |missing| missing.reason.clone(),
                );
                tally.lost.push((number, minion.clone(), reason));
            }

            tally.views.push(view);
        }

        Ok(tally)
    }

    /// Returns how often each job started on each minion, keyed by job number and minion id. The
    /// counts come from the marker files, which are named `job-NUMBER.MINION.RANDOM`.
    pub fn starts(&self) -> BTreeMap<(usize, String), usize> {
        let mut starts = BTreeMap::new();
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let mut parts = name.strip_prefix("job-").unwrap_or_default().split('.');
            let (Some(Ok(number)), Some(minion)) =
                (parts.next().map(str::parse::<usize>), parts.next())
            else {
                continue;
            };
            *starts.entry((number, minion.to_owned())).or_insert(0) += 1;
        }
        starts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_read_from_the_disk() {
        let dir = tempfile::tempdir().expect("a directory");
        let burst = Burst::new(dir.path(), 0.1).expect("it can be made");

        for name in [
            "job-0.minion-1.aaaaaa",
            "job-0.minion-2.bbbbbb",
            "job-7.minion-1.cccccc",
            "job-7.minion-1.dddddd",
            "x",
        ] {
            std::fs::write(dir.path().join(name), "").expect("a mark");
        }

        let starts = burst.starts();
        assert_eq!(starts.get(&(0, "minion-1".into())), Some(&1));
        assert_eq!(starts.get(&(7, "minion-1".into())), Some(&2));
        assert_eq!(starts.len(), 3);
    }
}
