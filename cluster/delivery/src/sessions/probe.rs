//! Answers the probes of guarded runs (see [`saltern_wire::probe`]).
//!
//! A probe touches neither the roster, nor presence, nor the log, nor the limit on its key's new
//! sessions. Its question is about the minion's host, so this master answers from its own tables,
//! with or without a majority.
//!
//! The handshake has passed the admission queue like any other. A stranger gets only a short
//! refusal for it, and is reported.

use super::{SessionsState, key_status, limits, writer};
use saltern_consensus::admission::rejections::Reason;
use saltern_pubsub::serve::ServedSession;
use saltern_wire::MasterId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::probe::{ProbeRequest, ProbeResponse, ProbeVerdict};
use saltern_wire::session::{KeyStatus, ToMinion};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The timeout for connecting to the master on the minion's host. It allows for one lost packet,
/// and ends while the minion still waits for the reason.
const MESH_DIAL_TIMEOUT: Duration = Duration::from_millis(1800);

/// The refusal of a key that is pending or unknown.
const NOT_ACCEPTED: &str =
    "this minion's key is not accepted under its id; check it with `saltern key list`";

/// Answers the probe of the minion at the address `peer`, and closes the connection.
pub(super) async fn answer(
    shared: &SessionsState,
    served: ServedSession,
    request: ProbeRequest,
    peer: &str,
) {
    match shared.key_status(&served.minion, &served.public_key) {
        Ok(Some(KeyStatus::Accepted { .. })) => {}
        Ok(status) => {
            shared.rejections.count_and_report(Reason::NotAccepted, limits::source_of(peer));
            let reason = status.and_then(key_status::disconnect_reason).unwrap_or(NOT_ACCEPTED);
            return writer::dismiss(served, reason.into()).await;
        }
        Err(error) => {
            let reason = "this master cannot read the minion's key; check this master's disk";
            tracing::error!(minion = %served.minion, %error, "{reason}");
            return writer::dismiss(served, reason.into()).await;
        }
    }

    shared.probes.fetch_add(1, Ordering::Relaxed);
    let verdict = match request.own_master {
        Some(master) => check_own_master(shared, served.public_key, master).await,
        None => ProbeVerdict::Passed,
    };
    let response = ProbeResponse::new(verdict, shared.replica.tables().master_list());
    writer::close_with(served, ToMinion::Probed(response)).await;
}

/// Checks for the minion with `key` that `master` accepts a new connection from this master.
async fn check_own_master(
    shared: &SessionsState,
    key: PublicKey,
    master: MasterId,
) -> ProbeVerdict {
    // The cluster does not need a master that it has removed.
    let master_list = shared.replica.tables().decoded_master_list();
    if master_list.is_none_or(|list| list.master(master).is_none()) {
        return ProbeVerdict::Passed;
    }
    if !shared.limits().dial_mesh(key, shared.io.clock.monotonic()) {
        return ProbeVerdict::Busy;
    }

    match shared.replica.check_reachable(master, MESH_DIAL_TIMEOUT).await {
        Ok(()) => ProbeVerdict::Passed,
        Err(error) => ProbeVerdict::OwnMasterUnreachable(error.to_string()),
    }
}
