//! The jobs that minions open on other minions with `publish.*`.

use super::resolve::Caller;
use super::{JobProposal, Jobs, Submitter, invocation};
use roaring::RoaringBitmap;
use saltern_wire::api::{ApiError, SubmitJobRequest};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::target::Budget;
use saltern_wire::{LogIndex, MinionId, RequestId, peer};
use std::time::Duration;

impl Jobs {
    /// Opens the validated job `submit` on `targets` for the calling `minion`. Returns the index of
    /// the log entry, or `None` if the jid was taken. The state machine checks the call against
    /// `peer`.
    ///
    /// Fails with `Forbidden` if the call is not allowed, and with `Busy` at a limit. After
    /// `Unknown` the job may be open, so retry with the same `request` id.
    pub(crate) async fn open_for_peer(
        &self,
        minion: &MinionId,
        submit: SubmitJobRequest,
        targets: RoaringBitmap,
        request: RequestId,
        timeout: Duration,
    ) -> Result<Option<LogIndex>, ApiError> {
        let call = invocation(&submit)?;
        let user = peer::user_name(minion);
        let submitter =
            Submitter { actor: None, trace: None, user: &user, explicit_targets: Some(targets) };
        let grant = saltern_wire::access::Grant::viewer();
        let caller = Caller { name: user.clone(), scope: grant.read_scope(), grant };
        let (mut job, batch_policy) = self.build(submitter, caller, submit, call, request).await?;

        job.peer = Some(minion.clone());
        job.may_run_anything = self.replica.tables().peer_permissions().is_ok_and(|peers| {
            let any_command = [DescribedCall::any_command()];
            let callees = peers.callees(minion, &any_command, &mut Budget::full());
            callees.is_ok_and(|callees| callees.is_everyone())
        });
        let proposal = JobProposal { job: self.sign(&mut job, 0)?, batch_policy, actor: None };
        Ok(self.open(proposal, request, timeout).await?.map(|(_, revision)| revision))
    }
}
