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

/// Runs one client until the run stops. It submits the key of a fake minion, then alternately
/// accepts and rejects the key and authenticates with it after each decision.
pub(super) async fn run(load: WorkloadContext, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::REVOKE + number);
    let process = format!("revoke-{}", number + 1);
    let Ok(phantom) = load.phantoms.create(&format!("phantom-{}", number + 1), &mut rng) else {
        return;
    };

    // The cluster must have the key before it can be accepted.
    let deadline = site.now() + ENROL_TIMEOUT;
    while enrol(&load, &phantom, &mut rng).await.is_err() {
        if site.now() > deadline || site.stop.is_cancelled() {
            return;
        }
        site.sleep_random(&mut rng, 100..300).await;
    }

    let mut decision = "accept";
    while !site.stop.is_cancelled() {
        let permit = site.operation_permit().await;
        keys::decide(&load, &process, &phantom.id, decision, &mut rng).await;
        for _ in 0..rng.random_range(AUTHENTICATIONS) {
            authenticate(&load, &process, &phantom, &mut rng).await;
        }

        decision = if decision == "accept" { "reject" } else { "accept" };
        drop(permit);

        // Stay below the masters' limit on attaches per key and second
        // (cluster/delivery/src/sessions/limits.rs).
        site.sleep_random(&mut rng, 300..900).await;
    }
}

/// Submits the key of the fake minion `phantom` to a random master.
async fn enrol(
    load: &WorkloadContext,
    phantom: &Phantom,
    rng: &mut ChaCha8Rng,
) -> anyhow::Result<()> {
    let port = &load.endpoints[rng.random_range(0..load.endpoints.len())];
    load.phantoms.request_key_status(phantom, port).await.map(drop)
}

/// Authenticates as the fake minion `phantom` at a random master. Records whether the master
/// treated the key as accepted, and whether that master may have been cut off from a majority at
/// the time.
async fn authenticate(
    load: &WorkloadContext,
    process: &str,
    phantom: &Phantom,
    rng: &mut ChaCha8Rng,
) {
    let site = &load.site;
    let number = rng.random_range(0..load.endpoints.len());
    let started_at = site.now();
    let isolated_before = load.isolated.contains(number);
    let status = load.phantoms.request_key_status(phantom, &load.endpoints[number]).await;
    let isolated = isolated_before || load.isolated.contains(number);
    let accepted = matches!(status, Ok(KeyStatus::Accepted { .. }));
    let outcome = if status.is_ok() { OpOutcome::Done(0) } else { OpOutcome::Refused };
    let minion = phantom.id.clone();
    let master = load.endpoints[number].master.clone();
    site.record(
        process,
        Op::Authenticate { minion, master, apart: isolated, accepted },
        outcome,
        started_at,
    );
}
