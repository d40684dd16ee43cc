//! Deletes the key of a minion at its own request (`saltutil.revoke_auth`).
//!
//! **Invariants.** A minion deletes only the key under whose ordinal it calls. A call deletes at
//! most one key, even if `auto_accept` admits the minion again before it repeats the call.

use super::SessionsState;
use super::calls::Caller;
use super::peers::catch_up;
use crate::inbox::{to_call_result, unreadable_table_error};
use saltern_consensus::handle::ProposeRequest;
use saltern_model::access::{Actor, Role};
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::RequestId;
use saltern_wire::peer::{PeerCallId, user_name};
use saltern_wire::session::CallError;

/// Deletes the caller's key, unless the call `id` has already done so. With `is_check`, only checks
/// that this is allowed.
///
/// Fails with `Invalid` if the setting forbids it, with `NotAccepted` if the key is gone, and with
/// another `CallError` if the cluster cannot write now.
pub(super) async fn revoke_key(
    shared: &SessionsState,
    caller: &Caller<'_>,
    id: PeerCallId,
    is_check: bool,
) -> Result<(), CallError> {
    catch_up(shared, caller).await?;
    let tables = shared.replica.tables();

    // The minion's id outlasts its key, whereas a key that is accepted again gets a new ordinal.
    let name = caller.minion.as_str().as_bytes();
    let hash = blake3::hash(&[b"revoke key".as_slice(), &id.0, name].concat());
    let request = RequestId::from_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
    let stored = tables.stored_reply(request).map_err(|error| unreadable_table_error(&error))?;
    if matches!(stored, Some((_, Ok(_)))) {
        return Ok(());
    }

    if !tables.settings().allow_minion_key_revoke {
        return Err(CallError::Invalid(format!(
            "the setting allow_minion_key_revoke forbids a minion to delete its own key; run \
             `saltern key delete {}` on a master",
            caller.minion
        )));
    }
    let is_accepted = tables.ordinal_of(caller.minion) == Some(caller.ordinal);
    let key = tables.key(caller.minion).filter(|key| key.ordinal == Some(caller.ordinal));
    let key = key.filter(|_| is_accepted).ok_or(CallError::NotAccepted)?;
    if is_check {
        return Ok(());
    }

    // The actor puts the minion's name into the audit log. Its role covers only this command.
    let by = user_name(caller.minion);
    let actor = Actor { name: by.clone(), role: Role::Admin, token: None };
    let keys = vec![(caller.minion.clone(), key.fingerprint())];
    let delete = Command::Key(KeyCommand::Delete { keys, by, whole_minions: false });
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    let write = ProposeRequest::control(delete).with_id(request).on_behalf_of(actor);
    to_call_result(shared.replica.propose(write.within(time_left)).await).map(drop)
}
