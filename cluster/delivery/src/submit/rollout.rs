//! The jobs of a rollout. They all take their arguments and their revisions from its plan.
//!
//! **Invariant.** An operator's `pillar=` argument does not become trusted just because an admin
//! rolls the plan out.

use super::resolve::Caller;
use super::{Jobs, PreparedJob, Submitter, TTL_MS_MAX, plan};
use roaring::RoaringBitmap;
use saltern_wire::access::Grant;
use saltern_wire::api::{ApiError, SubmitJobRequest};
use saltern_wire::automation::rollout::Rollout;
use saltern_wire::automation::rollout::view::JobPurpose;
use saltern_wire::automation::workflow::Workflow;
use saltern_wire::batch::Batch;
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::{Map, RequestId};

impl Jobs {
    /// Returns the revisions that a job would use if it applied the plan `id` now.
    ///
    /// Fails with `NotFound` if the plan does not exist.
    pub fn revisions_of_plan(&self, id: PlanId) -> Result<Revisions, ApiError> {
        let tables = self.replica.tables();
        let planned =
            plan::fill_in_from_plan(tables, &mut applying(id), &mut RoaringBitmap::new())?;
        Ok(planned.map(|planned| planned.revisions).unwrap_or_default())
    }

    /// Builds and signs the job of `rollout` that has this `purpose`, for the ordinals `minions`.
    /// `workflow` is the rollout's row, and `grant` has the permissions of its starter. Nothing is
    /// written.
    ///
    /// Fails with `Invalid` if the job is too large. `NoQuorum` may pass.
    pub async fn prepare_rollout(
        &self,
        workflow: &Workflow,
        rollout: &Rollout,
        purpose: JobPurpose,
        minions: RoaringBitmap,
        grant: Grant,
    ) -> Result<PreparedJob, ApiError> {
        let spec = &rollout.spec;
        let policy = spec.batch_policy(purpose);
        let call = spec.call(purpose);

        // The leader decides when a minion has failed to answer. A short expiry would also fail
        // every minion during an outage of the masters.
        let submit = SubmitJobRequest {
            target: spec.target.clone(),
            function: call.function.clone(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments: Vec::new(),
            ttl_ms: Some(TTL_MS_MAX),
            batch: policy.map(|policy| Batch {
                size: policy.size,
                wait_ms: 0,
                failhard: false,
                minions_min: 0,
            }),
            subset: None,
            follow: false,
            returners: Vec::new(),
        };

        let user = workflow.starter.user();
        let submitter =
            Submitter { actor: None, trace: None, user, explicit_targets: Some(minions) };
        let caller = Caller { name: user.to_owned(), scope: grant.read_scope(), grant };
        let given =
            if purpose == JobPurpose::Apply { applying(spec.request.plan) } else { call.clone() };
        let unused_seed = RequestId::from_bytes([0; 16]);
        let (mut job, _) = self.build(submitter, caller, submit, given, unused_seed).await?;

        job.keywords = call.keywords;
        job.by_admin = spec.by_admin;
        job.revisions = Some(spec.revisions_for(purpose));
        job.cause = Some(workflow.cause(&purpose.step_name(rollout.wave)));
        let signed = self.sign(&mut job, 0)?;
        Ok(PreparedJob { job, signed, batch: policy })
    }
}

/// Returns the call with which an operator applies the plan `id`.
fn applying(id: PlanId) -> Invocation {
    let arguments = vec![id.to_string().into()];
    Invocation { function: APPLY_PLAN.into(), arguments, keywords: Map::new() }
}
