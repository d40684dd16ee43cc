//! A set of keys that only grows: each key is shown once by its own minion, and a master reports
//! its status only when it is committed. A minion that got no answer asks again, so that the
//! outcome is known.

use super::{Load, keys, stream};
use crate::real::site::Outcome;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::Op;
use std::time::Duration;

/// Clients that add.
pub const CLIENTS: u64 = 2;

/// Keys that one client adds at most: every read shows all of them.
const KEYS_MAX: u64 = 150;

/// How long a key is shown in vain.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(load: Load, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::SET + number);
    let process = format!("set-{}", number + 1);
    for count in 1..=KEYS_MAX {
        if site.stop.is_cancelled() {
            return;
        }

        let turn = site.turn().await;
        let Ok(phantom) = load.phantoms.make(&format!("{process}-{count}"), &mut rng) else {
            return;
        };

        let begun = site.now();
        let mut outcome = Outcome::Unknown;
        let mut master = String::new();
        while site.now() < begun + RESOLVE_TIMEOUT {
            let Some(port) = load.ports.choose(&mut rng) else { return };
            master.clone_from(&port.master);

            match load.phantoms.ask(&phantom, port).await {
                Ok(standing) => {
                    tracing::trace!(?standing, "shown");
                    outcome = Outcome::Done(0);
                    break;
                }
                Err(error) => tracing::debug!(%error, "a key was shown in vain"),
            }
            tokio::time::sleep(Duration::from_millis(rng.random_range(50..200))).await;
        }

        let minion = phantom.id.clone();
        site.record(&process, Op::Enrol { minion, master }, outcome, begun);
        drop(turn);
        site.rest(&mut rng, 100..400).await;
    }
}

/// Looks at the whole set, here and there.
pub(super) async fn read(load: Load) {
    let site = &load.site;
    let mut rng = site.rng(stream::SET + CLIENTS);
    while !site.stop.is_cancelled() {
        let turn = site.turn().await;
        let master = rng.random_range(0..site.masters());
        keys::read(&load, "set", master).await;
        drop(turn);
        site.rest(&mut rng, 200..600).await;
    }
}
