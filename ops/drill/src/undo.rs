//! Tracks and undoes a drill's cluster-wide changes: rejected keys, drained masters and workloads.
//!
//! Before the drill makes such a change, it adds the matching undo to a list and sends that list to
//! the masters. Later it performs the undo and removes it from the list. If this program dies in
//! between, the masters perform the undo themselves.
//!
//! An undo is removed from the list only after its effect has been confirmed.

use crate::clients::{MasterClients, REQUEST_TIMEOUT, with_request_timeout};
use parking_lot::Mutex;
use saltern_api_types::drill::{DrillRequest, UndoList, UndoStep};
use saltern_api_types::endpoints::{
    AcceptKeys, ChangeMember, Endpoint, ListKeys, PerformDrillStep,
};
use saltern_api_types::member::{MemberChange, MemberRequest};
use saltern_api_types::{ApiError, ApiErrorCode, KeyDecision, KeySelection};
use saltern_client::{Client, ClientError};
use saltern_model::key::KeyState;
use saltern_wire::crypto::Fingerprint;
use std::sync::Arc;
use std::time::Duration;

/// The duration of a drill's lease at a master, in milliseconds. A master that gets no renewal for
/// this long ends the drill and undoes its effects.
pub const LEASE_MS: u64 = 12_000;

/// The pause between two attempts at an undo.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster-wide changes that a drill still has to undo. Every lease renewal sends this list to
/// the masters. Clones share the list.
#[derive(Clone)]
pub struct PendingUndos {
    drill: String,
    title: String,
    undo_list: Arc<Mutex<UndoList>>,
}

impl PendingUndos {
    /// Creates an empty list for the drill with the id `drill` and the given title.
    pub fn new(drill: &str, title: &str) -> Self {
        Self { drill: drill.into(), title: title.into(), undo_list: Arc::default() }
    }

    /// Adds an undo to the list. Call this before making the change that it reverts.
    pub fn add(&self, undo: UndoStep) {
        let mut undo_list = self.undo_list.lock();
        undo_list.version += 1;
        undo_list.undos.push(undo);
    }

    /// Removes an undo from the list, after it has been performed.
    pub fn remove(&self, undo: &UndoStep) {
        let mut undo_list = self.undo_list.lock();
        undo_list.version += 1;
        undo_list.undos.retain(|pending| pending != undo);
    }

    /// Returns the undos that are still pending, oldest first.
    pub fn remaining(&self) -> Vec<UndoStep> {
        self.undo_list.lock().undos.clone()
    }

    /// Returns the request that renews the drill's lease at a master and carries the current list
    /// of undos.
    pub fn renewal_request(&self) -> DrillRequest {
        let drill = self.drill.clone();
        let title = self.title.clone();
        let undo_list = self.undo_list.lock().clone();
        DrillRequest::Renew { drill, title, lease_ms: LEASE_MS, undo_list }
    }
}

/// Performs `undo` through any master, retrying until it succeeds or `timeout` has passed.
///
/// Fails after the timeout, with the last attempt's error or with the code `Unknown` if no attempt
/// completed.
pub async fn perform(
    undo: &UndoStep,
    clients: &MasterClients,
    timeout: Duration,
) -> Result<(), ClientError> {
    let mut last_error = None;
    let attempts = async {
        while let Err(error) = try_once(undo, clients).await {
            last_error = Some(error);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };

    let done = tokio::time::timeout(timeout, attempts).await;
    done.map_err(|_| {
        let message =
            || format!("the request to undo the change timed out after {} ms", timeout.as_millis());
        last_error.unwrap_or_else(|| ClientError::Refused {
            failure: ApiError::new(ApiErrorCode::Unknown, message()),
        })
    })
}

/// Makes one attempt to perform `undo` through any master. Succeeds too if the change turns out to
/// be undone already.
async fn try_once(undo: &UndoStep, clients: &MasterClients) -> Result<(), ClientError> {
    let mut client = clients.any();
    match undo {
        UndoStep::Undrain { master } => {
            let request = MemberRequest {
                change: MemberChange::Undrain,
                master: master.clone(),
                master_list: None,
                dry_run: false,
            };

            with_request_timeout(REQUEST_TIMEOUT, client.send(ChangeMember.body(&request)))
                .await
                .map(drop)
        }
        UndoStep::RemoveWorkload { name } => {
            let request = DrillRequest::RemoveWorkload { name: name.clone() };
            let removal = client.send(PerformDrillStep.body(&request));
            with_request_timeout(REQUEST_TIMEOUT * 3, removal).await.map(drop)
        }
        UndoStep::Accept { fingerprint, .. } => {
            let select = KeySelection::Fingerprint(fingerprint.to_string());

            // `include_decided` allows accepting a key that was rejected.
            let decision = KeyDecision { select, include_decided: true };
            match with_request_timeout(REQUEST_TIMEOUT, client.send(AcceptKeys.body(&decision)))
                .await
            {
                Ok(response) if !response.value.changed.is_empty() => Ok(()),
                // Nothing changed. The key may already be accepted, by an earlier attempt whose
                // response was lost or by an operator.
                Ok(_) => {
                    require_accepted(
                        &mut client,
                        fingerprint,
                        "the minion's key could not be accepted again; check it with `saltern key \
                         list`",
                    )
                    .await
                }
                Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::Conflict => {
                    require_accepted(&mut client, fingerprint, &failure.message).await
                }
                Err(error) => Err(error),
            }
        }
    }
}

/// Checks with a consistent read that the key with `fingerprint` is accepted. If it is not, fails
/// with a `Conflict` error whose text is `message`.
async fn require_accepted(
    client: &mut Client,
    fingerprint: &Fingerprint,
    message: &str,
) -> Result<(), ClientError> {
    let keys =
        with_request_timeout(REQUEST_TIMEOUT, client.send(ListKeys.consistent())).await?.value;
    if keys.iter().any(|key| key.fingerprint == *fingerprint && key.state == KeyState::Accepted) {
        return Ok(());
    }
    Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Conflict, message) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn undrain(master: &str) -> UndoStep {
        UndoStep::Undrain { master: master.into() }
    }

    #[test]
    fn renewal_carries_the_pending_undos_with_a_rising_version() {
        let pending = PendingUndos::new("d1", "a drain");
        let renewal_content = |pending: &PendingUndos| {
            let DrillRequest::Renew { undo_list, .. } = pending.renewal_request() else {
                panic!("expected a renewal request")
            };
            (undo_list.version, undo_list.undos)
        };
        assert_eq!(renewal_content(&pending), (0, vec![]));

        pending.add(undrain("m1"));
        pending.add(undrain("m2"));
        assert_eq!(renewal_content(&pending), (2, vec![undrain("m1"), undrain("m2")]));

        pending.remove(&undrain("m1"));
        assert_eq!(
            (renewal_content(&pending), pending.remaining()),
            ((3, vec![undrain("m2")]), vec![undrain("m2")])
        );
    }
}
