//! Revocation against authentication: a key is rejected and accepted, and proved to masters before,
//! meanwhile and after.

use super::phantom::Phantom;
use super::{Load, keys, stream};
use crate::real::site::Outcome;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_history::Op;
use saltern_wire::session::KeyStatus;
use std::time::Duration;

/// Clients, with a key each.
pub const CLIENTS: u64 = 3;

/// Proofs after each decision.
const PROOFS: std::ops::Range<u32> = 2..5;

/// How long a key may take to be known to a master.
const ENROL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(load: Load, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::REVOKE + number);
    let process = format!("revoke-{}", number + 1);
    let Ok(phantom) = load.phantoms.make(&format!("phantom-{}", number + 1), &mut rng) else {
        return;
    };

    let end = site.now() + ENROL_TIMEOUT;
    while enrol(&load, &phantom, &mut rng).await.is_err() {
        if site.now() > end || site.stop.is_cancelled() {
            return;
        }
        site.rest(&mut rng, 100..300).await;
    }

    let mut decision = "accept";
    while !site.stop.is_cancelled() {
        let turn = site.turn().await;
        keys::decide(&load, &process, &phantom.id, decision, &mut rng).await;
        for _ in 0..rng.random_range(PROOFS) {
            prove(&load, &process, &phantom, &mut rng).await;
        }

        decision = if decision == "accept" { "reject" } else { "accept" };
        drop(turn);

        // A master lets one key attach so many times a second
        // (cluster/delivery/src/sessions/limits.rs).
        site.rest(&mut rng, 300..900).await;
    }
}

async fn enrol(load: &Load, phantom: &Phantom, rng: &mut ChaCha8Rng) -> anyhow::Result<()> {
    let port = &load.ports[rng.random_range(0..load.ports.len())];
    load.phantoms.ask(phantom, port).await.map(drop)
}

/// Proves a key to a drawn master and writes down whether it was taken for accepted.
async fn prove(load: &Load, process: &str, phantom: &Phantom, rng: &mut ChaCha8Rng) {
    let site = &load.site;
    let number = rng.random_range(0..load.ports.len());
    let begun = site.now();
    let before = load.apart.is(number);
    let standing = load.phantoms.ask(phantom, &load.ports[number]).await;
    let apart = before || load.apart.is(number);
    let accepted = matches!(standing, Ok(KeyStatus::Accepted { .. }));
    let outcome = if standing.is_ok() { Outcome::Done(0) } else { Outcome::Refused };
    let minion = phantom.id.clone();
    let master = load.ports[number].master.clone();
    site.record(process, Op::Authenticate { minion, master, apart, accepted }, outcome, begun);
}
