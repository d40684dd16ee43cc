//! The jobs that record the runs of a minion's own schedules. No minion ever receives one.

use super::Jobs;
use saltern_wire::api::ApiError;
use saltern_wire::crypto::Signed;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::job::Job;
use saltern_wire::run_report::{RunReport, USER};
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};

impl Jobs {
    /// Builds and signs the job for the run that `minion` has reported. Nothing is written.
    ///
    /// The job of a state run that has yet to start pins the current revisions. No such job is an
    /// admin's, so it entitles the minion to nothing that it could not request anyway.
    ///
    /// Fails with `NoQuorum` unless this master is a current member of the cluster, and with
    /// `Invalid` if the job is too large.
    pub(crate) fn sign_scheduled_run(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        report: RunReport,
        precedes_run: bool,
    ) -> Result<Signed<Job>, ApiError> {
        let revisions = precedes_run.then(|| self.replica.tables().revisions());
        let RunReport { call, scheduled, returners, .. } = report;
        let mut job = Job {
            cluster: self.cluster,
            generation: self.generation()?,
            jid: JobId::mint(LogicalTime::ZERO, 0),
            master: self.replica.id(),
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            nested: Vec::new(),
            excerpt: Excerpt::default(),
            revisions,
            pillar_version: None,
            target: Target::glob(minion.as_str()),
            targets: [ordinal.0].into_iter().collect(),
            unmatched: Vec::new(),
            user: USER.into(),
            by_admin: false,
            may_run_anything: false,
            opened: LogicalTime::ZERO,
            ttl_ms: self.replica.tables().settings().job_ttl_ms,
            batched: false,
            follow: false,
            trace: None,
            cause: None,
            returners,
            peer: None,
            scheduled: Some(scheduled),
        };
        self.sign(&mut job, 0)
    }
}
