//! Changes to the master list.
//!
//! A change takes three steps. The new list is first committed to the log as a plan. A majority of
//! the masters then signs it, and finally the signed list is installed.
//!
//! **Invariants.** A planned list is always completed, either by the master that proposed it or, if
//! that master dies, by the leader's next periodic sweep. No other list can be planned until then.

use saltern_api_types::ApiError;
use saltern_consensus::ca::CaSigningError;
use saltern_consensus::handle::{ProposeError, ProposeRequest};
use saltern_consensus::pki::signer::Signable;
use saltern_consensus::replica::Replica;
use saltern_model::access::Actor;
use saltern_store::StoreError;
use saltern_store::command::{Command, CommandError, MasterCommand, RefusalKind};
use saltern_wire::RequestId;
use saltern_wire::master::MasterList;

/// The reason why a new master list was not installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MasterListChangeError {
    /// The state machine refused the list. If two lists are proposed at once, one fails with a
    /// conflict.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// A proposal failed, so the list may or may not have been planned.
    #[error(transparent)]
    Proposal(#[from] ProposeError),
    /// The list is planned, but could not be signed. The leader's periodic sweep keeps trying.
    #[error(transparent)]
    Unsigned(#[from] CaSigningError),
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<MasterListChangeError> for ApiError {
    fn from(error: MasterListChangeError) -> Self {
        match error {
            MasterListChangeError::Refused(refused) => refused.into(),
            MasterListChangeError::Proposal(error) => error.into(),
            MasterListChangeError::Store(error) => error.into(),
            MasterListChangeError::Unsigned(error) => error.into(),
        }
    }
}

/// Commits `next` as the planned master list on behalf of `actor`, and then signs and installs it.
/// `request_id` makes a retry idempotent.
///
/// Fails if the list is refused, a proposal fails, or no majority signs the list. A list that was
/// already planned is completed later by the leader.
pub(crate) async fn change_master_list(
    replica: &dyn Replica,
    actor: Option<Actor>,
    next: &MasterList,
    request_id: Option<RequestId>,
) -> Result<(), MasterListChangeError> {
    let plan = Command::Master(MasterCommand::Plan { master_list: next.clone() });
    let request = ProposeRequest::control(plan).with_id(request_id).on_behalf_of(actor);
    replica.propose(request).await?.applied?;
    install_planned_list(replica).await
}

/// Has a majority of the masters sign the planned master list, and then installs the list. A
/// planned list is one that has been committed to the log but is still unsigned. Does nothing if
/// there is none.
///
/// Fails if signing or the proposal fails, unless another master has installed the list in the
/// meantime.
pub(crate) async fn install_planned_list(
    replica: &dyn Replica,
) -> Result<(), MasterListChangeError> {
    let Some(planned) = replica.tables().planned_master_list()? else { return Ok(()) };
    let is_no_longer_planned = || {
        Ok::<_, MasterListChangeError>(
            replica.tables().planned_master_list()?.as_ref() != Some(&planned),
        )
    };

    let signature =
        match replica.sign(&Signable::MasterList(planned.generation, planned.version)).await {
            Ok(signature) => signature,
            // Another master has already installed the list.
            Err(_) if is_no_longer_planned()? => return Ok(()),
            Err(error) => return Err(error.into()),
        };

    let master_list = saltern_wire::crypto::Signed::from_parts(&planned, signature);
    let command = Command::Master(MasterCommand::MasterList { master_list });
    match replica.propose(ProposeRequest::control(command)).await?.applied {
        Ok(_) => Ok(()),
        Err(refused) if refused.kind() == RefusalKind::Conflict && is_no_longer_planned()? => {
            Ok(())
        }
        Err(refused) => Err(refused.into()),
    }
}
