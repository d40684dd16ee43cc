//! The job that kills another job on the minions that may be running it.
//!
//! **Invariant.** The kill job addresses these minions by ordinal, never by name. Thousands of
//! names would not fit in a job, and a job on many minions is the one that an operator most needs
//! to stop. The kill job displays the target expression of the job being killed.

use super::{JobOrigin, JobSpec, Jobs};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, SubmittedJob};
use saltern_model::access::Actor;
use saltern_wire::function::{Invocation, KILL_JOB};
use saltern_wire::{JobId, LogIndex, Map, RequestId, Value};
use std::time::Duration;

impl Jobs {
    /// Submits a job on behalf of `actor` that kills the job `jid` on the minions whose numbers are
    /// in `running`. `timeout` is the time that the client waits, and `request` makes a retry
    /// idempotent.
    ///
    /// Fails with `NotFound` if the record of `jid` has been purged. Like any submission, it also
    /// fails if `actor` lacks permission or the job cannot be committed.
    pub async fn kill(
        &self,
        jid: JobId,
        running: RoaringBitmap,
        actor: Actor,
        request: RequestId,
        timeout: Duration,
    ) -> Result<(SubmittedJob, LogIndex), ApiError> {
        let record = self.replica.tables().job(&jid);
        let record =
            record.map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
        let Some(record) = record else {
            return Err(ApiError::new(
                ApiErrorCode::NotFound,
                format!(
                    "cannot kill job {jid}: its record has already been purged (jobs are deleted \
                     after keep_jobs_seconds); check the id with `saltern job list`"
                ),
            ));
        };

        let call = Invocation {
            function: KILL_JOB.into(),
            arguments: vec![Value::String(jid.to_string())],
            keywords: Map::new(),
        };
        let spec = JobSpec::on_minions(call, running, record.job.target);
        self.submit_for(JobOrigin::Kill(&actor), spec, request, timeout).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::SubmitJobRequest;
    use saltern_consensus::handle::PROPOSE_TIMEOUT;
    use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
    use saltern_model::access::Role;
    use saltern_wire::MinionId;
    use saltern_wire::crypto::Identity;
    use saltern_wire::target::Target;
    use std::sync::Arc;

    /// Checks that a kill job stays within the size limits for thousands of minions, because it
    /// lists them as a bitmap of ordinals (minion numbers) instead of by name.
    #[tokio::test(start_paused = true)]
    async fn a_job_that_runs_on_thousands_of_minions_can_be_ended() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let jobs = Jobs::signing_with(consensus.replica(), CLUSTER, Arc::new(master_key(1)));

        // Enrol so many minions that their names together exceed the size limits of a target and of
        // a job.
        let mut running = RoaringBitmap::new();
        for number in 0..6_000_u32 {
            let minion =
                MinionId::new(format!("{number:06}.a-name-as-data-centres-give-them.test"))
                    .expect("an id");
            let mut seed = [0; 32];
            seed[..4].copy_from_slice(&number.to_be_bytes());
            running.insert(consensus.enrol(&minion, &Identity::from_seed(seed)).0);
        }

        let submission = SubmitJobRequest {
            target: Target::glob("*"),
            function: "cmd.run".into(),
            arguments: vec!["sleep 1000".into()],
            keywords: Map::new(),
            ttl_ms: None,
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        let opened = jobs
            .submit(submission, "root", RequestId::from_bytes([1; 16]))
            .await
            .expect("a good job")
            .0;
        assert_eq!(opened.targeted.len(), 6_000);

        // Kill the job on all but the first few minions.
        running.remove_range(..5);
        let actor = Actor { name: "root".into(), role: Role::Admin, token: None };
        let request = RequestId::from_bytes([2; 16]);
        let killed = jobs.kill(opened.jid, running.clone(), actor, request, PROPOSE_TIMEOUT).await;
        let killed = killed.expect("the kill job fits the size limit").0;
        let kill_job =
            consensus.replica().tables().job(&killed.jid).expect("readable").expect("open").job;
        assert_eq!(
            (kill_job.function.as_str(), kill_job.targets),
            (KILL_JOB, running),
            "the kill job targets exactly the minions that run the job"
        );
        assert_eq!(kill_job.target, Target::glob("*"));
    }
}
