//! The jobs with which an operation on machines runs the drivers on cloud minions.

use super::resolve::Caller;
use super::{Jobs, Submitter};
use roaring::RoaringBitmap;
use saltern_wire::access::Grant;
use saltern_wire::api::{ApiError, SubmitJobRequest};
use saltern_wire::automation::user_of;
use saltern_wire::crypto::Signed;
use saltern_wire::event::Cause;
use saltern_wire::function::Invocation;
use saltern_wire::job::Job;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Ordinal, RequestId, cast};
use std::time::Duration;

impl Jobs {
    /// Builds and signs a job that runs `call` on the cloud minions with the ordinals `minions`,
    /// which may accept it for the time `ttl`. `cause` names the operation, and `grant` has the
    /// permissions of its starter. Nothing is written.
    ///
    /// Fails with `Invalid` if the job is too large. `NoQuorum` may pass.
    pub async fn prepare_for_drivers(
        &self,
        call: Invocation,
        minions: RoaringBitmap,
        ttl: Duration,
        grant: &Grant,
        cause: Cause,
    ) -> Result<Signed<Job>, ApiError> {
        let tables = self.replica.tables();
        let names: Vec<String> = (minions.iter())
            .filter_map(|ordinal| Some(tables.name_of(Ordinal(ordinal))?.to_string()))
            .collect();
        let submit = SubmitJobRequest {
            target: Target::new(TargetKind::List, names.join(",")),
            function: call.function.clone(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments: Vec::new(),
            ttl_ms: Some(cast::millis(ttl)),
            batch: None,
            subset: None,
            follow: false,
            returners: Vec::new(),
        };

        let user = user_of(&cause);
        let submitter =
            Submitter { actor: None, trace: None, user, explicit_targets: Some(minions) };
        let caller = Caller { name: user.into(), scope: grant.read_scope(), grant: grant.clone() };
        let unused_seed = RequestId::from_bytes([0; 16]);
        let (mut job, _) = self.build(submitter, caller, submit, call, unused_seed).await?;

        job.cause = Some(cause);
        self.sign(&mut job, 0)
    }
}
