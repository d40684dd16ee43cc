//! The jobs of reactions. They are built and signed like any other job, but the rule's step
//! proposes them, so that they open in the same log entry that moves the rule's cursor.

use super::resolve::Caller;
use super::{Jobs, Submitter, check, invocation};
use roaring::RoaringBitmap;
use saltern_wire::RequestId;
use saltern_wire::access::{Grant, Role};
use saltern_wire::api::{ApiError, SubmitJobRequest};
use saltern_wire::automation::user_of;
use saltern_wire::automation::workflow::Workflow;
use saltern_wire::batch::BatchPolicy;
use saltern_wire::crypto::Signed;
use saltern_wire::event::Cause;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::Job;
use saltern_wire::plan::APPLY_PLAN;

/// A signed job that has not been proposed.
#[derive(Debug, Clone)]
pub struct PreparedJob {
    /// The job, with its jid and its resolved targets.
    pub job: Job,
    /// The same job with this master's signature.
    pub signed: Signed<Job>,
    /// The rules for a batch job.
    pub batch: Option<BatchPolicy>,
}

/// The circumstances of a job that is a step of an orchestration or a rollout.
#[derive(Debug, Clone)]
pub struct StepOptions<'a> {
    /// The current permissions of the starter.
    pub grant: &'a Grant,
    /// The revisions of files and pillar that the job uses instead of the current ones.
    pub revisions: Option<&'a Revisions>,
    /// The ordinals of the job's minions. If they are given, the target is only displayed.
    pub minions: Option<RoaringBitmap>,
    /// The random value that decides which minions a subset selects.
    pub seed: RequestId,
}

impl Jobs {
    /// Builds and signs the job for the state or wave `step_name` of `workflow`. Nothing is
    /// written.
    ///
    /// Fails in the same ways as [`Self::prepare`].
    pub async fn prepare_step(
        &self,
        submit: SubmitJobRequest,
        workflow: &Workflow,
        step_name: &str,
        options: StepOptions<'_>,
    ) -> Result<PreparedJob, ApiError> {
        let StepOptions { grant, revisions, minions, seed } = options;
        let user = workflow.starter.user();
        check(&submit, user)?;
        let call = invocation(&submit)?;

        let submitter = Submitter { actor: None, trace: None, user, explicit_targets: minions };
        let caller = Caller {
            name: workflow.starter.subject(),
            grant: grant.clone(),
            scope: grant.read_scope(),
        };
        let (mut job, batch) = self.build(submitter, caller, submit, call, seed).await?;

        // A job that applies a plan takes its arguments and its revisions from the plan.
        if job.function != APPLY_PLAN {
            job.by_admin = grant.role == Role::Admin;
            if let (Some(own), Some(revisions)) = (&mut job.revisions, revisions) {
                // Only the job itself knows which minion binary it needs.
                *own = Revisions { binaries: own.binaries.clone(), ..revisions.clone() };
            }
        }
        job.cause = Some(workflow.cause(step_name));
        let signed = self.sign(&mut job, 0)?;
        Ok(PreparedJob { job, signed, batch })
    }

    /// Builds and signs the job that a rule with the permissions `grant` asks for because of
    /// `cause`. Nothing is written. `seed` decides which minions a subset selects.
    ///
    /// The target is resolved against the local tables, which include everything up to the event.
    /// The state machine checks the function and the minions against `grant` when it opens the job.
    ///
    /// Fails with `Invalid` for a malformed or oversized job, `NoMatch` if no minion matches, and
    /// `Forbidden` if the target needs data that the rule may not read. `Busy` and `NoQuorum` may
    /// pass.
    pub async fn prepare(
        &self,
        submit: SubmitJobRequest,
        grant: &Grant,
        cause: &Cause,
        seed: RequestId,
    ) -> Result<PreparedJob, ApiError> {
        let user = user_of(cause);
        check(&submit, user)?;
        let call = invocation(&submit)?;

        let submitter = Submitter { actor: None, trace: None, user, explicit_targets: None };
        let caller =
            Caller { name: cause.subject(), grant: grant.clone(), scope: grant.read_scope() };
        let (mut job, batch) = self.build(submitter, caller, submit, call, seed).await?;

        // An admin has written a schedule's arguments, and no event can change them. The arguments
        // of a job that applies a plan come from the plan.
        job.by_admin |= cause.due_ms.is_some() && job.function != APPLY_PLAN;
        job.cause = Some(cause.clone());
        let signed = self.sign(&mut job, 0)?;
        Ok(PreparedJob { job, signed, batch })
    }

    /// Returns the job `prepared` without `minions`, or `None` if it has no other target.
    ///
    /// Fails with `Invalid` if the job has become too large.
    pub fn leave_out(
        &self,
        mut prepared: PreparedJob,
        minions: &RoaringBitmap,
    ) -> Result<Option<PreparedJob>, ApiError> {
        if !prepared.job.targets.is_disjoint(minions) {
            prepared.job.targets -= minions;
            prepared.signed = self.sign(&mut prepared.job, 0)?;
        }
        Ok(Some(prepared).filter(|prepared| !prepared.job.targets.is_empty()))
    }
}
