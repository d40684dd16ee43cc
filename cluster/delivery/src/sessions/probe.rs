//! Answers the probes of guarded runs (see [`saltern_wire::probe`]).
//!
//! A probe touches neither the roster, nor presence, nor the log, nor the limit on its key's new
//! sessions. Its question is about the minion's host, so this master answers from its own tables,
//! with or without a majority.
//!
//! The handshake has passed the admission queue like any other. A stranger gets only a short
//! refusal for it, and is reported.

use super::{SessionsState, key_status, limits, writer};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use saltern_consensus::admission::rejections::Reason;
use saltern_pubsub::serve::ServedSession;
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::probe::{ProbeRequest, ProbeResponse, ProbeVerdict};
use saltern_wire::session::{KeyStatus, ToMinion};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The timeout for connecting to the master on the minion's host. It allows for one lost packet,
/// and ends while the minion still waits for the reason.
const MESH_DIAL_TIMEOUT: Duration = Duration::from_millis(1800);

/// The shortest time between two connections that probes cause to one master. A probe waits at most
/// this long for its connection to begin.
const MESH_DIAL_INTERVAL: Duration = Duration::from_millis(250);

/// The refusal of a key that is pending or unknown.
const NOT_ACCEPTED: &str =
    "this minion's key is not accepted under its id; check it with `saltern key list`";

/// The newest connection that probes have caused to each other master.
///
/// Any minion can claim to run a master. Probes therefore share these connections, so that hostile
/// minions can neither flood that master nor use up a limit that its real host needs.
#[derive(Default)]
pub(super) struct MeshDials(Mutex<BTreeMap<MasterId, ScheduledDial>>);

struct ScheduledDial {
    /// The monotonic time at which the connection begins.
    start: Duration,
    verdict: Shared<Dial>,
}

/// An attempt to connect to another master.
type Dial = BoxFuture<'static, ProbeVerdict>;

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
        Some(master) => check_own_master(shared, master).await,
        None => ProbeVerdict::Passed,
    };
    let response = ProbeResponse::new(verdict, shared.replica.tables().master_list());
    writer::close_with(served, ToMinion::Probed(response)).await;
}

/// Checks that `master` accepts a new connection from this master.
async fn check_own_master(shared: &SessionsState, master: MasterId) -> ProbeVerdict {
    // The cluster does not need a master that it has removed.
    let master_list = shared.replica.tables().decoded_master_list();
    if master_list.is_none_or(|list| list.master(master).is_none()) {
        return ProbeVerdict::Passed;
    }

    let replica = Arc::clone(&shared.replica);
    let dial = async move {
        match replica.check_reachable(master, MESH_DIAL_TIMEOUT).await {
            Ok(()) => ProbeVerdict::Passed,
            Err(error) => ProbeVerdict::OwnMasterUnreachable(error.to_string()),
        }
    };
    shared.mesh_dials.share(master, shared.io.clock.monotonic(), dial.boxed()).await
}

impl MeshDials {
    /// Returns the verdict of the next connection to `master`, and schedules `dial` as that one if
    /// none is waiting. A connection that began before `now` may be older than the host's change.
    fn share(&self, master: MasterId, now: Duration, dial: Dial) -> Shared<Dial> {
        let mut dials = self.0.lock();
        let start = match dials.get(&master) {
            Some(waiting) if waiting.start > now => return waiting.verdict.clone(),
            Some(previous) => now.max(previous.start + MESH_DIAL_INTERVAL),
            None => now,
        };

        let verdict = tokio::time::sleep(start - now).then(|()| dial).boxed().shared();
        dials.insert(master, ScheduledDial { start, verdict: verdict.clone() });
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn probes_share_only_a_connection_to_their_master_that_has_not_begun() {
        let dials = MeshDials::default();
        let verdict = |name: &str| ProbeVerdict::OwnMasterUnreachable(name.into());
        let probe = |master, now_ms, name| {
            let dial = std::future::ready(verdict(name)).boxed();
            dials.share(MasterId(master), Duration::from_millis(now_ms), dial)
        };

        let probes = [
            probe(1, 0, "a"),
            probe(1, 1, "b"),
            probe(2, 2, "c"),
            probe(1, 249, "d"),
            probe(1, 250, "e"),
        ];

        assert_eq!(futures::future::join_all(probes).await, ["a", "b", "c", "b", "e"].map(verdict));
    }
}
