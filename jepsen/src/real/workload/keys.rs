//! The key lifecycle workload. One client accepts, rejects and deletes the keys of the guest
//! minions, one at a time, while those minions try to attach. It also reads the key list.

use super::{WorkloadContext, stream};
use crate::real::client_context::{OpOutcome, WriteOutcome};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{AcceptKeys, DeleteKeys, Endpoint, ListKeys, RejectKeys};
use saltern_api_types::{KeyDecision, KeySelection, KeyView};
use saltern_history::Op;
use std::collections::BTreeMap;

/// The key decisions from which the client chooses at random. Deletes are rarer because a deleted
/// key is gone until its minion submits it again.
const DECISIONS: [&str; 5] = ["accept", "reject", "accept", "reject", "delete"];

/// Accepts, rejects or deletes the keys of random guest minions (those reserved for this workload)
/// until the test run stops. Reads the key list after about half of these decisions.
pub(super) async fn run(context: WorkloadContext) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::KEYS);
    while !client_context.stop.is_cancelled() {
        let (Some(minion), Some(decision)) =
            (context.guests.choose(&mut rng), DECISIONS.choose(&mut rng))
        else {
            return;
        };

        let permit = client_context.operation_permit().await;
        decide(&context, "keys", minion, decision, &mut rng).await;
        if rng.random_bool(0.5) {
            let master = rng.random_range(0..client_context.masters());
            read(&context, "keys", master).await;
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 30..150).await;
    }
}

/// Applies `decision` (`accept`, `reject` or `delete`) to the key of `minion`, and records the
/// outcome in the history under the client name `process`.
///
/// Returns whether the cluster gave a definite response, including that there was nothing to
/// change.
pub(super) async fn decide(
    context: &WorkloadContext,
    process: &str,
    minion: &str,
    decision: &str,
    rng: &mut ChaCha8Rng,
) -> bool {
    let client_context = &context.client_context;
    let body = KeyDecision { select: KeySelection::Glob(minion.to_owned()), include_decided: true };
    let call = match decision {
        "accept" => AcceptKeys.body(&body),
        "reject" => RejectKeys.body(&body),
        _ => DeleteKeys.body(&body),
    };
    let started_at = client_context.now();

    let written = client_context.write(rng, call).await;
    let (outcome, changed) = match written {
        WriteOutcome::Done(response) => {
            (OpOutcome::Done(response.log_index.0), !response.value.changed.is_empty())
        }
        // The key is already in that state or does not exist. The request completed without a
        // change.
        WriteOutcome::Denied => (OpOutcome::Done(0), false),
        WriteOutcome::Refused => (OpOutcome::Refused, false),
        WriteOutcome::Unknown => (OpOutcome::Unknown, false),
    };

    let known = matches!(outcome, OpOutcome::Done(_));
    let op = Op::Decide { minion: minion.to_owned(), decision: decision.into(), changed };
    client_context.record(process, op, outcome, started_at);
    known
}

/// Reads all minion keys consistently from the master with index `master`, and records the result
/// in the history under the client name `process`.
pub(super) async fn read(context: &WorkloadContext, process: &str, master: usize) {
    let client_context = &context.client_context;
    let started_at = client_context.now();
    let mut client = client_context.client_of(master);
    let response = client_context.read(client.send(ListKeys.consistent())).await;
    let outcome = response
        .as_ref()
        .map_or(OpOutcome::Refused, |response| OpOutcome::Done(response.log_index.0));
    let keys = response.map(|response| states(&response.value)).unwrap_or_default();
    client_context.record(process, Op::ReadKeys { keys }, outcome, started_at);
}

/// Returns the state of each key in lower case, such as `accepted`, by minion id.
pub fn states(keys: &[KeyView]) -> BTreeMap<String, String> {
    keys.iter()
        .map(|key| (key.minion.to_string(), format!("{:?}", key.state).to_lowercase()))
        .collect()
}
