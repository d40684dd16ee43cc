//! The register workload. The registers are replicated settings that do not affect the run. Each
//! has one writer, which writes increasing values.
//!
//! Any master may acknowledge a write. The writer sometimes reads the value back from a random
//! master, passing the revision of the acknowledgement.

use super::{WorkloadContext, stream};
use crate::real::client_context::{OpOutcome, WriteOutcome};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListSettings};
use saltern_history::{Op, ReadMode};
use saltern_wire::{LogIndex, Value};
use std::collections::BTreeMap;

/// The settings that serve as registers, each with the base value from which its writer counts up.
/// The values are so large that no retention limit, expiry or replacement takes effect during a
/// run.
pub const NAMES: [(&str, u64); 10] = [
    ("keep_jobs_seconds", 1_000_000),
    ("pending_keys_seconds", 1_000_000),
    ("auth_max_stale_seconds", 1_000_000),
    ("preferred_region_seconds", 1_000_000),
    ("auto_replace_seconds", 1_000_000),
    ("job_ttl_ms", 1_000_000),
    ("open_jobs_max", 1_000_000),
    ("pending_keys_max", 1_000_000),
    ("failback_seconds", 1_000_000),
    ("failback_per_second", 1_000_000),
];

/// The number of writes per read-back: a writer reads back every value that is a multiple of this.
const READ_BACK_EVERY: u64 = 4;

/// Runs the only writer of register `number` until the run stops. A register is a cluster setting,
/// and a revision is a Raft log index. The client writes increasing values and sometimes reads one
/// back from a random master.
pub(super) async fn run(context: WorkloadContext, number: usize) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::REGISTERS + number as u64);
    let (name, mut value) = NAMES[number];
    let process = format!("register-{}", number + 1);
    while !client_context.stop.is_cancelled() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        value += 1;
        let started_at = client_context.now();
        let written = client_context
            .write(&mut rng, ChangeSetting { name: name.to_string() }.body(&value.into()))
            .await;
        let (outcome, revision) = match &written {
            WriteOutcome::Done(response) => {
                (OpOutcome::Done(response.log_index.0), response.log_index.0)
            }
            WriteOutcome::Refused | WriteOutcome::Denied => (OpOutcome::Refused, 0),
            WriteOutcome::Unknown => (OpOutcome::Unknown, 0),
        };
        client_context.record(
            &process,
            Op::SetRegister { register: name.into(), value },
            outcome,
            started_at,
        );

        // Read-your-writes: any master must show this write when given its revision.
        if revision > 0 && value.is_multiple_of(READ_BACK_EVERY) {
            let master = rng.random_range(0..client_context.masters());
            read(&context, &process, master, ReadMode::Session, revision, &mut rng).await;
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 1..12).await;
    }
}

/// Reads all registers (the cluster settings that this workload writes) from the master with index
/// `master`, and records the result in the history under the client name `process`.
///
/// With [`ReadMode::Session`], the master must have reached the revision `at_least`, unless that
/// is 0. Returns the revision of the response, or 0 if the read failed.
pub(super) async fn read(
    context: &WorkloadContext,
    process: &str,
    master: usize,
    mode: ReadMode,
    at_least: u64,
    rng: &mut ChaCha8Rng,
) -> u64 {
    let client_context = &context.client_context;
    let call = match mode {
        ReadMode::Consistent => ListSettings.consistent(),
        ReadMode::Session if at_least > 0 => ListSettings.at_least(LogIndex(at_least)),
        ReadMode::Session | ReadMode::Local => ListSettings.into(),
    };
    let started_at = client_context.now();

    let mut client = client_context.client_of(master);
    let response = client_context.read(client.send(call.undecoded())).await;
    let (outcome, stale, values) = match &response {
        Some(response) => (
            OpOutcome::Done(response.log_index.0),
            response.stale_ms.is_some(),
            values(&response.value),
        ),
        None => (OpOutcome::Refused, false, BTreeMap::new()),
    };

    client_context.record(
        process,
        Op::ReadRegisters { mode, at_least, stale, values },
        outcome,
        started_at,
    );
    if response.is_none() {
        client_context.sleep_random(rng, 40..80).await;
    }

    response.map_or(0, |response| response.log_index.0)
}

/// Extracts the value of each register from a master's `settings`, by name. A register that the
/// workload has not written yet, so that it is at or below its base value, is reported as 0.
pub fn values(settings: &Value) -> BTreeMap<String, u64> {
    let value = |name: &str, base: u64| {
        settings[name].as_u64().map(|value| if value > base { value } else { 0 })
    };
    NAMES
        .iter()
        .filter_map(|(name, base)| Some(((*name).to_owned(), value(name, *base)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::settings::Settings;

    #[test]
    fn every_register_is_a_setting_and_starts_at_zero() {
        let defaults = serde_json::to_value(Settings::default()).expect("JSON");
        let seen = values(&defaults);
        assert_eq!(seen.len(), NAMES.len(), "{seen:?}");
        assert!(seen.values().all(|value| *value == 0), "{seen:?}");
        for (name, base) in NAMES {
            Settings::check_range(name, &(base * 100).into()).expect("a long run stays in range");
            let set = Settings::default().with(name, &(base + 7).into()).expect("it fits");
            assert_eq!(values(&serde_json::to_value(set).expect("JSON"))[name], base + 7);
        }
    }
}
