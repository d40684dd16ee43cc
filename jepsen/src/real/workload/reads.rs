//! Readers of the registers, in every mode of consistency, and of jobs.

use super::{Load, jobs, registers, stream};
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::ReadMode;

/// How many of them, unless the command line asks for more.
pub const CLIENTS: u64 = 6;

pub(super) async fn run(load: Load, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::READS + number);

    // A session each: the newest revision that it saw goes from master to master with it. What it
    // reads otherwise is not of it.
    let session = format!("session-{}", number + 1);
    let process = format!("reads-{}", number + 1);
    let mut newest = 0;
    while !site.stop.is_cancelled() {
        let turn = site.turn().await;
        let master = rng.random_range(0..site.masters());
        match rng.random_range(0..8_u32) {
            0..3 => drop(
                registers::read(&load, &process, master, ReadMode::Consistent, 0, &mut rng).await,
            ),
            3..6 => {
                let seen =
                    registers::read(&load, &session, master, ReadMode::Session, newest, &mut rng)
                        .await;
                newest = newest.max(seen);
            }
            6 => drop(registers::read(&load, &process, master, ReadMode::Local, 0, &mut rng).await),
            _ => {
                if let Some(jid) = load.recent.all().choose(&mut rng) {
                    jobs::read(&load, &process, *jid, &mut rng).await;
                }
            }
        }

        drop(turn);
        site.rest(&mut rng, 2..10).await;
    }
}
