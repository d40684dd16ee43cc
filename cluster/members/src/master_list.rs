//! A new master list: decided on, signed by a majority, put in place.
//!
//! **Invariants.** A master list that was decided on is signed and put in place by whichever comes
//! first: the master that wanted it, or the leader's next sweep if that one died on the way. Until
//! then no other one can be decided on.

use saltern_consensus::ca::Unsigned;
use saltern_consensus::handle::{ProposeError, ProposeRequest};
use saltern_consensus::pki::signer::Signable;
use saltern_consensus::replica::Replica;
use saltern_store::StoreError;
use saltern_store::command::{Command, CommandError, MasterCommand};
use saltern_wire::RequestId;
use saltern_wire::access::Actor;
use saltern_wire::api::ApiError;
use saltern_wire::master::MasterList;

/// Why a master list is not in place.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaceError {
    /// The truth does not take it. Of two at one time, one is a conflict.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// It may be decided on or not.
    #[error(transparent)]
    Proposal(#[from] ProposeError),
    /// It is decided on. The leader's sweep goes on trying.
    #[error(transparent)]
    Unsigned(#[from] Unsigned),
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<PlaceError> for ApiError {
    fn from(error: PlaceError) -> Self {
        match error {
            PlaceError::Refused(refused) => refused.into(),
            PlaceError::Proposal(error) => error.into(),
            PlaceError::Store(error) => error.into(),
            PlaceError::Unsigned(error) => error.into(),
        }
    }
}

/// Decides on `next` on behalf of `actor`, and puts it in place. `name` names the decision.
pub(crate) async fn place(
    replica: &dyn Replica,
    actor: Option<Actor>,
    next: &MasterList,
    name: Option<RequestId>,
) -> Result<(), PlaceError> {
    let plan = Command::Master(MasterCommand::Plan { master_list: next.clone() });
    let write = ProposeRequest::control(plan).with_id(name).on_behalf_of(actor);
    replica.propose(write).await?.applied?;
    settle(replica).await
}

/// Has the master list signed that was decided on, if one waits for it, and puts it in place.
pub(crate) async fn settle(replica: &dyn Replica) -> Result<(), PlaceError> {
    let Some(planned) = replica.tables().planned_master_list()? else { return Ok(()) };
    let is_over =
        || Ok::<_, PlaceError>(replica.tables().planned_master_list()?.as_ref() != Some(&planned));
    let signature =
        match replica.sign(&Signable::MasterList(planned.generation, planned.version)).await {
            Ok(signature) => signature,
            // Another master has put it in place.
            Err(_) if is_over()? => return Ok(()),
            Err(error) => return Err(error.into()),
        };

    let master_list = saltern_wire::crypto::Signed::with(&planned, signature);
    let command = Command::Master(MasterCommand::MasterList { master_list });
    match replica.propose(ProposeRequest::control(command)).await?.applied {
        Ok(_) => Ok(()),
        Err(CommandError::Conflict(_)) if is_over()? => Ok(()),
        Err(refused) => Err(refused.into()),
    }
}
