//! The life of a key: decisions on the guests' keys, one at a time, while the guests try to work;
//! and readers who look.

use super::{Load, stream};
use crate::real::site::{Outcome, Written};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_history::Op;
use saltern_wire::api::{KeyChanges, KeyDecision, KeySelection, KeyView};
use std::collections::BTreeMap;

/// Two accepts and two rejects for every delete: a deleted key is not there until its minion enrols
/// again.
const DECISIONS: [&str; 5] = ["accept", "reject", "accept", "reject", "delete"];

pub(super) async fn run(load: Load) {
    let site = &load.site;
    let mut rng = site.rng(stream::KEYS);
    while !site.stop.is_cancelled() {
        let (Some(minion), Some(decision)) =
            (load.guests.choose(&mut rng), DECISIONS.choose(&mut rng))
        else {
            return;
        };

        let turn = site.turn().await;
        decide(&load, "keys", minion, decision, &mut rng).await;
        if rng.random_bool(0.5) {
            let master = rng.random_range(0..site.masters());
            read(&load, "keys", master).await;
        }

        drop(turn);
        site.rest(&mut rng, 30..150).await;
    }
}

/// Decides on one key and writes down what became of that. Gives whether it is known to be so from
/// now on.
pub(super) async fn decide(
    load: &Load,
    process: &str,
    minion: &str,
    decision: &str,
    rng: &mut ChaCha8Rng,
) -> bool {
    let site = &load.site;
    let path = format!("/v1/keys/{decision}");
    let body = KeyDecision { select: KeySelection::Glob(minion.to_owned()), include_decided: true };
    let begun = site.now();

    let written = site.write::<_, KeyChanges>(rng, &path, &body).await;
    let (outcome, changed) = match written {
        Written::Done(answer) => {
            (Outcome::Done(answer.revision.0), !answer.value.changed.is_empty())
        }
        // The key is so already, or it is not there: an answer, and nothing changes.
        Written::Denied => (Outcome::Done(0), false),
        Written::Refused => (Outcome::Refused, false),
        Written::Unknown => (Outcome::Unknown, false),
    };

    let known = matches!(outcome, Outcome::Done(_));
    let op = Op::Decide { minion: minion.to_owned(), decision: decision.into(), changed };
    site.record(process, op, outcome, begun);
    known
}

/// Reads all keys consistently at one master and writes down what was there.
pub(super) async fn read(load: &Load, process: &str, master: usize) {
    let site = &load.site;
    let begun = site.now();
    let mut client = site.client_of(master);
    let answer = site.read(client.get::<Vec<KeyView>>("/v1/keys", "consistent=true")).await;
    let outcome =
        answer.as_ref().map_or(Outcome::Refused, |answer| Outcome::Done(answer.revision.0));
    let keys = answer.map(|answer| states(&answer.value)).unwrap_or_default();
    site.record(process, Op::ReadKeys { keys }, outcome, begun);
}

/// The keys by minion.
pub fn states(keys: &[KeyView]) -> BTreeMap<String, String> {
    keys.iter()
        .map(|key| (key.minion.to_string(), format!("{:?}", key.state).to_lowercase()))
        .collect()
}
