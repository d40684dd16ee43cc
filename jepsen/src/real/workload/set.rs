//! The grow-only set workload. Each element is a new key that its own fake minion submits. A master
//! reports a key's status only after the key is committed. A minion that gets no response tries
//! again, so that the outcome is known.

use super::{WorkloadContext, keys, stream};
use crate::real::client_context::OpOutcome;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::Op;
use std::time::Duration;

/// The number of clients that add keys.
pub const CLIENTS: u64 = 2;

/// The maximum number of keys that one client adds. It is limited because every read returns all
/// keys.
const KEYS_MAX: u64 = 150;

/// The time to keep submitting a key before its outcome is recorded as unknown.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one client that adds up to [`KEYS_MAX`] new minion keys to the cluster, or fewer if the run
/// stops first. Each key belongs to a fake minion (a phantom).
pub(super) async fn run(context: WorkloadContext, number: u64) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::SET + number);
    let process = format!("set-{}", number + 1);
    for count in 1..=KEYS_MAX {
        if client_context.stop.is_cancelled() {
            return;
        }

        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        let Ok(phantom) = context.phantoms.create(&format!("{process}-{count}"), &mut rng) else {
            return;
        };

        // Submit the key to random masters until one reports its status, which proves the commit.
        let started_at = client_context.now();
        let mut outcome = OpOutcome::Unknown;
        let mut master = String::new();
        while client_context.now() < started_at + RESOLVE_TIMEOUT {
            let Some(endpoint) = context.endpoints.choose(&mut rng) else { return };
            master.clone_from(&endpoint.master);

            match context.phantoms.request_key_status(&phantom, endpoint).await {
                Ok(status) => {
                    tracing::trace!(standing = ?status, "shown");
                    outcome = OpOutcome::Done(0);
                    break;
                }
                Err(error) => tracing::debug!(%error, "a key was shown in vain"),
            }
            tokio::time::sleep(Duration::from_millis(rng.random_range(50..200))).await;
        }

        let minion = phantom.id.clone();
        client_context.record(&process, Op::Enrol { minion, master }, outcome, started_at);
        drop(permit);
        client_context.sleep_random(&mut rng, 100..400).await;
    }
}

/// Repeatedly reads all keys from random masters and records them, until the run stops.
pub(super) async fn read(context: WorkloadContext) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::SET + CLIENTS);
    while !client_context.stop.is_cancelled() {
        let permit = client_context.operation_permit().await;
        let master = rng.random_range(0..client_context.masters());
        keys::read(&context, "set", master).await;
        drop(permit);
        client_context.sleep_random(&mut rng, 200..600).await;
    }
}
