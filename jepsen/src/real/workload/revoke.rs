//! The revocation workload. Each client alternately accepts and rejects its own key, and
//! authenticates with that key at random masters between the decisions.

use super::phantom::Phantom;
use super::{WorkloadContext, keys, stream};
use crate::real::client_context::OpOutcome;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_history::Op;
use saltern_wire::session::KeyStatus;
use std::time::Duration;

/// The number of clients. Each has its own key.
pub const CLIENTS: u64 = 3;

/// The range of the number of authentications after each key decision.
const AUTHENTICATIONS: std::ops::Range<u32> = 2..5;

/// The time to keep trying to submit a new key to a master.
const ENROL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one client until the run stops. It submits the key of a fake minion (a phantom), then
/// alternately accepts and rejects the key and authenticates with it after each decision.
pub(super) async fn run(context: WorkloadContext, number: u64) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::REVOKE + number);
    let process = format!("revoke-{}", number + 1);
    let Ok(phantom) = context.phantoms.create(&format!("phantom-{}", number + 1), &mut rng) else {
        return;
    };

    // The cluster must have the key before it can be accepted.
    let deadline = client_context.now() + ENROL_TIMEOUT;
    while enrol(&context, &phantom, &mut rng).await.is_err() {
        if client_context.now() > deadline || client_context.stop.is_cancelled() {
            return;
        }
        client_context.sleep_random(&mut rng, 100..300).await;
    }

    let mut decision = "accept";
    while !client_context.stop.is_cancelled() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        keys::decide(&context, &process, &phantom.id, decision, &mut rng).await;
        for _ in 0..rng.random_range(AUTHENTICATIONS) {
            authenticate(&context, &process, &phantom, &mut rng).await;
        }

        decision = if decision == "accept" { "reject" } else { "accept" };
        drop(permit);

        // Stay below the masters' limit on attaches per key and second
        // (cluster/delivery/src/sessions/limits.rs).
        client_context.sleep_random(&mut rng, 300..900).await;
    }
}

/// Submits the key of the fake minion `phantom` to a random master.
async fn enrol(
    context: &WorkloadContext,
    phantom: &Phantom,
    rng: &mut ChaCha8Rng,
) -> anyhow::Result<()> {
    let endpoint = &context.endpoints[rng.random_range(0..context.endpoints.len())];
    context.phantoms.request_key_status(phantom, endpoint).await.map(drop)
}

/// Authenticates as the fake minion `phantom` at a random master. Records whether the master
/// treated the key as accepted, and whether that master may have been cut off from a majority at
/// the time.
async fn authenticate(
    context: &WorkloadContext,
    process: &str,
    phantom: &Phantom,
    rng: &mut ChaCha8Rng,
) {
    let client_context = &context.client_context;
    let master_index = rng.random_range(0..context.endpoints.len());
    let started_at = client_context.now();
    let isolated_before = context.isolated.contains(master_index);
    let status =
        context.phantoms.request_key_status(phantom, &context.endpoints[master_index]).await;
    let isolated = isolated_before || context.isolated.contains(master_index);
    let accepted = matches!(status, Ok(KeyStatus::Accepted { .. }));
    let outcome = if status.is_ok() { OpOutcome::Done(0) } else { OpOutcome::Refused };
    let minion = phantom.id.clone();
    let master = context.endpoints[master_index].master.clone();
    client_context.record(
        process,
        Op::Authenticate { minion, master, apart: isolated, accepted },
        outcome,
        started_at,
    );
}
