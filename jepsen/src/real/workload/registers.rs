//! Registers: replicated settings that nothing in a run depends on, one writer each, whose values
//! rise.
//!
//! Each write is acknowledged by whichever master took it; now and then its writer reads it back at
//! a drawn master and hands in the revision of its acknowledgement.

use super::{Load, stream};
use crate::real::site::{Outcome, Written};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_history::{Op, ReadMode};
use saltern_wire::Value;
use std::collections::BTreeMap;

/// The registers and their first values. Nothing is kept, expires or is replaced within a run by
/// them.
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

/// One write in so many is read back.
const READ_BACK_EVERY: u64 = 4;

pub(super) async fn run(load: Load, number: usize) {
    let site = &load.site;
    let mut rng = site.rng(stream::REGISTERS + number as u64);
    let (name, mut value) = NAMES[number];
    let process = format!("register-{}", number + 1);
    while !site.stop.is_cancelled() {
        let turn = site.turn().await;
        value += 1;
        let begun = site.now();
        let written = site.put::<_, Value>(&mut rng, &format!("/v1/config/{name}"), &value).await;
        let (outcome, revision) = match &written {
            Written::Done(answer) => (Outcome::Done(answer.revision.0), answer.revision.0),
            Written::Refused | Written::Denied => (Outcome::Refused, 0),
            Written::Unknown => (Outcome::Unknown, 0),
        };
        site.record(&process, Op::SetRegister { register: name.into(), value }, outcome, begun);
        if revision > 0 && value.is_multiple_of(READ_BACK_EVERY) {
            let master = rng.random_range(0..site.masters());
            read(&load, &process, master, ReadMode::Session, revision, &mut rng).await;
        }

        drop(turn);
        site.rest(&mut rng, 1..12).await;
    }
}

/// Reads all registers at one master and writes down what was there. Gives the revision of the
/// answer.
pub(super) async fn read(
    load: &Load,
    process: &str,
    master: usize,
    mode: ReadMode,
    at_least: u64,
    rng: &mut ChaCha8Rng,
) -> u64 {
    let site = &load.site;
    let parameters = match mode {
        ReadMode::Consistent => "consistent=true".to_owned(),
        ReadMode::Session if at_least > 0 => format!("revision={at_least}"),
        ReadMode::Session | ReadMode::Local => String::new(),
    };
    let begun = site.now();

    let mut client = site.client_of(master);
    let answer = site.read(client.get::<Value>("/v1/config", &parameters)).await;
    let (outcome, stale, values) = match &answer {
        Some(answer) => {
            (Outcome::Done(answer.revision.0), answer.stale_ms.is_some(), values(&answer.value))
        }
        None => (Outcome::Refused, false, BTreeMap::new()),
    };

    site.record(process, Op::ReadRegisters { mode, at_least, stale, values }, outcome, begun);
    if answer.is_none() {
        site.rest(rng, 40..80).await;
    }

    answer.map_or(0, |answer| answer.revision.0)
}

/// The registers in a master's settings.
pub fn values(settings: &Value) -> BTreeMap<String, u64> {
    let value = |name: &str, first: u64| {
        settings[name].as_u64().map(|value| if value > first { value } else { 0 })
    };
    NAMES
        .iter()
        .filter_map(|(name, first)| Some(((*name).to_owned(), value(name, *first)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::settings::Settings;

    #[test]
    fn every_register_is_a_setting_and_begins_at_nothing() {
        let defaults = serde_json::to_value(Settings::default()).expect("JSON");
        let seen = values(&defaults);
        assert_eq!(seen.len(), NAMES.len(), "{seen:?}");
        assert!(seen.values().all(|value| *value == 0), "{seen:?}");
        for (name, first) in NAMES {
            let set = Settings::default().with(name, &(first + 7).into()).expect("it fits");
            assert_eq!(values(&serde_json::to_value(set).expect("JSON"))[name], first + 7);
        }
    }
}
