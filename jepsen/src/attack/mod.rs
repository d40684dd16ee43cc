//! The attack list: everything that an attacker with a socket can do to a running cluster, while
//! its fleet works.
//!
//! ```text
//!   strangers   4505 and 4506, without any secret        rogues      with keys of their own, or as a minion gone bad
//!   operators   4510 and 4511                            fleet       the jobs, sessions and memory that must not notice
//!   rights      first of all: every route, function and call, by a stranger, a small operator and a hostile minion
//!   cost        in a run of its own: the most expensive inputs, through every route and call that takes one
//! ```
//!
//! Each attack goes on from its own tasks for the whole run, from some ten thousand addresses,
//! against every master. **It holds** if no attacker gets what it has no right to, no process ends,
//! no master grows by more than 64 MiB, every job completes, every session of the fleet stands from
//! beginning to end, every attack struck, and the masters closed in time the connections that they
//! have to close.

pub mod cost;
pub mod fleet;
pub mod operators;
pub mod report;
pub mod rights;
pub mod rogues;
pub mod strangers;
pub mod testbed;
pub mod thief;

use crate::real::{Wish, World};
use anyhow::Context;
use fleet::Memory;
use operators::{OPERATORS, Speaker};
use report::Report;
use rogues::{ROGUES, Rogue, Rogues};
use saltern_wire::api::KeyView;
use saltern_wire::key::KeyState;
use std::sync::Arc;
use std::time::Duration;
use strangers::{STRANGERS, Stranger};
use testbed::{Dice, Testbed};
use tokio::task::JoinSet;

/// The memory of a master under attack (`RLIMIT_DATA`), in bytes.
pub const MASTER_DATA_BYTES_MAX: u64 = 640 << 20;

/// Tasks of each attack that waits for the master; those that strike quickly have fewer.
const WORKERS: u64 = 12;

/// Pause of a task between two strikes: some hundred a second of all kinds together, which leaves
/// the fleet its share of a small machine. Refusal by the connection limiter has tests of its own.
const PAUSE: Duration = Duration::from_millis(100);

/// Pause between two looks at the masters' memory.
const MEMORY_PAUSE: Duration = Duration::from_millis(500);

/// What is wanted.
#[derive(Debug, Clone)]
pub struct Options {
    /// Decides the strikes' bytes and addresses.
    pub seed: u64,
    /// How long the attack takes.
    pub time: Duration,
    /// Minions of the fleet.
    pub minions: usize,
}

/// Brings a cluster of three masters up, attacks it, and tells what came of it.
pub async fn run(options: Options) -> anyhow::Result<Report> {
    anyhow::ensure!(
        options.minions >= 2,
        "an operator of one minion attacks another one: give --minions 2 or more"
    );
    saltern_pubsub::zmq::raise_descriptor_limit()?;

    // Left to choose, masters on a busy machine restart with a slower timing, which would count as
    // sessions that did not stand.
    let master_extra = "profile: geo\n".into();
    let master_data_bytes_max = Some(MASTER_DATA_BYTES_MAX);
    let wish = Wish {
        masters: 3,
        minions: options.minions,
        master_extra,
        master_data_bytes_max,
        ..Wish::default()
    };

    let mut world = World::of(wish).await?;
    let ca = world.cluster.ca_fingerprint.parse().context("the CA's fingerprint")?;
    let testbed = Arc::new(Testbed::new(&world.cluster.fleet, ca));
    let rogues = Arc::new(enrolled(&mut world, &testbed, options.seed).await?);
    let speaker = Arc::new(Speaker::new(&testbed)?);
    let rights =
        rights::attack(&world, &testbed, &speaker, &rogues, Dice::new(options.seed, 1)).await;
    let rights = rights.with_context(|| {
        world.cluster.fleet.first_dead().unwrap_or_else(|| "trying rights".into())
    })?;

    let clients = (0..3).map(|number| world.cluster.client(number)).collect();
    let working = tokio::spawn(fleet::work(clients, options.minions, testbed.over.clone()));

    // The first jobs warm every path up; what they take is no growth.
    tokio::time::sleep(Duration::from_secs(2)).await;

    let before = fleet::sessions(&world).await?;
    anyhow::ensure!(
        before.len() == options.minions,
        "{} of {} minions are connected",
        before.len(),
        options.minions
    );

    let memory_before = fleet::memory(&world);
    let mut memory: Vec<_> =
        memory_before.iter().map(|kib| Memory { before: *kib, most: *kib, after: 0 }).collect();

    let mut attackers = JoinSet::new();
    spawn(&mut attackers, &testbed, &rogues, &speaker, options.seed);

    let attack = async {
        loop {
            tokio::time::sleep(MEMORY_PAUSE).await;
            for (memory, now) in memory.iter_mut().zip(fleet::memory(&world)) {
                memory.most = memory.most.max(now);
            }
        }
    };

    // It goes on until the time is over.
    let _ = tokio::time::timeout(options.time, attack).await;
    testbed.over.cancel();
    while let Some(attacker) = attackers.join_next().await {
        attacker.context("an attacker")?;
    }

    let jobs = working.await.context("the fleet's jobs")?;
    let after = fleet::sessions(&world).await?;
    for (memory, now) in memory.iter_mut().zip(fleet::memory(&world)) {
        memory.after = now;
        memory.most = memory.most.max(now);
    }

    let strangers = STRANGERS.iter().map(|(_, name)| *name);
    let kinds = strangers
        .chain(ROGUES.iter().map(|(_, name)| *name))
        .chain(OPERATORS.iter().map(|(_, name)| *name));
    Ok(Report {
        seconds: options.time.as_secs(),
        strikes: testbed.strikes(),
        kinds: kinds.collect(),
        rights,
        jobs,
        memory,
        sessions: (before, after),
        dead: world.cluster.fleet.first_dead(),
    })
}

/// Rogues whose keys an operator has accepted.
pub async fn enrolled(world: &mut World, testbed: &Testbed, seed: u64) -> anyhow::Result<Rogues> {
    let rogues = Rogues::new(testbed, &mut Dice::new(seed, 0))?;
    rogues.enrol(testbed).await?;

    world
        .cluster
        .wait(0, "the rogues' keys", "/v1/keys", |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Pending).count() == rogues::ACCEPTED
        })
        .await?;
    world.cluster.accept_all(0).await?;
    Ok(rogues)
}

/// Starts every attacker. They end when the run is over.
fn spawn(
    attackers: &mut JoinSet<()>,
    testbed: &Arc<Testbed>,
    rogues: &Arc<Rogues>,
    speaker: &Arc<Speaker>,
    seed: u64,
) {
    let mut number = 1;
    let mut next = move || {
        number += 1;
        Dice::new(seed, number)
    };

    for (stranger, name) in STRANGERS {
        let quick = matches!(stranger, Stranger::Flood | Stranger::Resets);
        for _ in 0..if quick { 1 } else { WORKERS } {
            let testbed = Arc::clone(testbed);
            let mut dice = next();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.note(name, strangers::attack(stranger, &testbed, &mut dice).await);
                }
            });
        }
    }

    for (rogue, name) in ROGUES {
        // The accepted ones take turns anyway.
        let workers = if matches!(rogue, Rogue::UnknownKey | Rogue::RubbishAfter | Rogue::Replay) {
            2
        } else {
            1
        };

        for _ in 0..workers {
            let testbed = Arc::clone(testbed);
            let rogues = Arc::clone(rogues);
            let mut dice = next();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.note(name, rogues.attack(rogue, &testbed, &mut dice).await);
                }
            });
        }
    }

    for (operator, name) in OPERATORS {
        for _ in 0..WORKERS {
            let testbed = Arc::clone(testbed);
            let speaker = Arc::clone(speaker);
            let mut dice = next();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.note(name, speaker.attack(operator, &testbed, &mut dice).await);
                }
            });
        }
    }
}
