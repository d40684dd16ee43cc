//! Runs every network attack that we know against a live cluster, while its fleet runs jobs.
//!
//! - [`permissions`] runs first. It tries every route, function and call without the permission for
//!   it.
//! - [`peers`] is a part of that. It tries to get more through `publish.*` than `peer` allows.
//! - [`strangers`] attacks the ZeroMQ ports (4505 and 4506) without any credentials.
//! - [`rogues`] attacks the same ports with an unknown key, or as an accepted but malicious minion.
//! - [`operators`] attacks the TLS ports for masters (4510) and for operators (4511).
//! - [`fleet`] runs the legitimate jobs, and tracks the sessions and the memory that must stay
//!   unaffected.
//! - [`cost`] is a separate run. It sends the most expensive inputs through every route and call
//!   that takes them.
//! - [`preview`] is a separate run too. It tries to get secrets into the preview of a branch.
//! - [`poison`] has values that other tests send through every entrance.
//!
//! Each kind of attack is repeated by its own tasks for the whole run, against every master and
//! from about ten thousand source addresses. One attempt is called a strike. The run passes if:
//!
//! - no attacker gets anything that it has no permission for,
//! - no process exits, and no master's memory grows by more than 64 MiB,
//! - every job completes, and every minion keeps its session from start to end,
//! - every kind of attack reached a master at least once, and
//! - the masters closed in time the connections that they must close.

pub mod cost;
pub mod fleet;
pub mod operators;
pub mod peers;
pub mod permissions;
pub mod poison;
pub mod preview;
pub mod report;
pub mod rogues;
pub mod strangers;
pub mod testbed;
pub mod thief;

use crate::real::{RealCluster, RealClusterOptions};
use anyhow::Context;
use fleet::MemoryUse;
use operators::{RawTlsClient, TLS_ATTACKS};
use report::Report;
use rogues::{ROGUE_ATTACKS, RogueAttack, Rogues};
use saltern_api_types::KeyView;
use saltern_api_types::endpoints::ListKeys;
use saltern_model::key::KeyState;
use std::sync::Arc;
use std::time::Duration;
use strangers::{ZMTP_ATTACKS, ZmtpAttack};
use testbed::{AttackRng, Testbed};
use tokio::task::JoinSet;

/// The memory limit (`RLIMIT_DATA`) of a master under attack, in bytes.
pub const MASTER_DATA_BYTES_MAX: u64 = 640 << 20;

/// The number of tasks for each kind of attack that waits for the master to close the connection.
/// Attacks that finish quickly get fewer tasks.
const WORKERS: u64 = 12;

/// The pause of an attacking task between two attempts. All tasks together then make a few hundred
/// attempts per second, which leaves enough CPU for the legitimate minions even on a small machine.
/// Higher rates, which trigger the connection limiter, are tested separately.
const PAUSE: Duration = Duration::from_millis(100);

/// The interval at which the masters' memory use is sampled.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The options of an attack run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The seed for the attackers' random payloads and source addresses.
    pub seed: u64,
    /// The duration of the attack.
    pub time: Duration,
    /// The number of legitimate minions. It must be at least 2.
    pub minions: usize,
}

/// Starts a cluster of three masters, attacks it while it runs jobs, and returns a report.
///
/// Fails if the run itself cannot be carried out, for example with fewer than two minions or a
/// cluster that does not start. A successful attack is not an error. It is listed in the report.
pub async fn run(options: Options) -> anyhow::Result<Report> {
    anyhow::ensure!(
        options.minions >= 2,
        "an operator of one minion attacks another one: give --minions 2 or more"
    );
    saltern_pubsub::zmq::raise_descriptor_limit()?;

    // Pin the timing profile. Otherwise masters on a busy machine restart with a slower profile,
    // which would count as lost sessions.
    let master_extra = "profile: geo\n".into();
    let master_data_bytes_max = Some(MASTER_DATA_BYTES_MAX);
    let cluster_options = RealClusterOptions {
        masters: 3,
        minions: options.minions,
        master_extra,
        master_data_bytes_max,
        ..RealClusterOptions::default()
    };

    let mut real_cluster = RealCluster::start_with(cluster_options).await?;
    let ca = real_cluster.cluster.ca_fingerprint.parse().context("the CA's fingerprint")?;
    let testbed = Arc::new(Testbed::new(&real_cluster.cluster.fleet, ca));

    // Rogues are malicious minions whose keys are accepted.
    let rogues = Arc::new(enrol_rogues(&mut real_cluster, &testbed, options.seed).await?);
    let tls_client = Arc::new(RawTlsClient::new(&testbed)?);

    // Try to bypass the permissions first, while the cluster is still quiet.
    let permission_checks = permissions::attack(
        &real_cluster,
        &testbed,
        &tls_client,
        &rogues,
        AttackRng::new(options.seed, 1),
    )
    .await;

    // If a process has died, name it as the likely cause of the error.
    let permission_checks = permission_checks.with_context(|| {
        real_cluster.cluster.fleet.first_dead().unwrap_or_else(|| "trying rights".into())
    })?;

    // Start the legitimate jobs, which run until the attack is over.
    let clients = (0..3).map(|number| real_cluster.cluster.client(number)).collect();
    let job_task = tokio::spawn(fleet::run_jobs_until_cancelled(
        clients,
        options.minions,
        testbed.over.clone(),
    ));

    // Let the first jobs warm up every code path, so that their allocations do not count as growth.
    tokio::time::sleep(Duration::from_secs(2)).await;

    // Record the baseline of sessions and memory.
    let sessions_before = fleet::sessions(&real_cluster).await?;
    anyhow::ensure!(
        sessions_before.len() == options.minions,
        "{} of {} minions are connected",
        sessions_before.len(),
        options.minions
    );

    let memory_before = fleet::memory(&real_cluster);
    let mut memory: Vec<_> =
        memory_before.iter().map(|kib| MemoryUse { before: *kib, peak: *kib, after: 0 }).collect();

    // Start the attackers, and track each master's peak memory while they run.
    let mut attackers = JoinSet::new();
    spawn_attackers(&mut attackers, &testbed, &rogues, &tls_client, options.seed);

    let sample_memory = async {
        loop {
            tokio::time::sleep(MEMORY_SAMPLE_INTERVAL).await;
            for (memory, current_kib) in memory.iter_mut().zip(fleet::memory(&real_cluster)) {
                memory.peak = memory.peak.max(current_kib);
            }
        }
    };

    // The sampling never finishes by itself, so the timeout sets the length of the attack.
    let _ = tokio::time::timeout(options.time, sample_memory).await;
    testbed.over.cancel();
    while let Some(attacker) = attackers.join_next().await {
        attacker.context("an attacker")?;
    }

    // Collect the results.
    let jobs = job_task.await.context("the fleet's jobs")?;
    let sessions_after = fleet::sessions(&real_cluster).await?;
    for (memory, current_kib) in memory.iter_mut().zip(fleet::memory(&real_cluster)) {
        memory.after = current_kib;
        memory.peak = memory.peak.max(current_kib);
    }

    // List every kind of attack, so that the report can detect one that never ran.
    let strangers = ZMTP_ATTACKS.iter().map(|(_, name)| *name);
    let kinds = strangers
        .chain(ROGUE_ATTACKS.iter().map(|(_, name)| *name))
        .chain(TLS_ATTACKS.iter().map(|(_, name)| *name));
    Ok(Report {
        seconds: options.time.as_secs(),
        strikes: testbed.strikes(),
        kinds: kinds.collect(),
        permissions: permission_checks,
        jobs,
        memory,
        sessions: (sessions_before, sessions_after),
        dead: real_cluster.cluster.fleet.first_dead(),
    })
}

/// Creates the malicious minions, submits their keys, and accepts the keys as an operator would.
///
/// Fails if a minion cannot connect, or if the keys do not appear or cannot be accepted.
pub async fn enrol_rogues(
    real_cluster: &mut RealCluster,
    testbed: &Testbed,
    seed: u64,
) -> anyhow::Result<Rogues> {
    let rogues = Rogues::new(testbed, &mut AttackRng::new(seed, 0))?;
    rogues.enrol(testbed).await?;

    real_cluster
        .cluster
        .wait(0, "the rogues' keys", ListKeys, |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Pending).count()
                == rogues::ACCEPTED_ROGUES
        })
        .await?;
    real_cluster.cluster.accept_all(0).await?;
    Ok(rogues)
}

/// Spawns the tasks for every kind of attack. Each task repeats its attack and records the outcomes
/// until the run is over.
fn spawn_attackers(
    attackers: &mut JoinSet<()>,
    testbed: &Arc<Testbed>,
    rogues: &Arc<Rogues>,
    tls_client: &Arc<RawTlsClient>,
    seed: u64,
) {
    // Give each task its own random stream. Streams 0 and 1 are already in use.
    let mut stream = 1;
    let mut next_rng = move || {
        stream += 1;
        AttackRng::new(seed, stream)
    };

    // Attacks by strangers on the ZeroMQ ports.
    for (zmtp_attack, name) in ZMTP_ATTACKS {
        let is_quick = matches!(zmtp_attack, ZmtpAttack::Flood | ZmtpAttack::Resets);
        for _ in 0..if is_quick { 1 } else { WORKERS } {
            let testbed = Arc::clone(testbed);
            let mut rng = next_rng();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.record(name, strangers::attack(zmtp_attack, &testbed, &mut rng).await);
                }
            });
        }
    }

    for (rogue_attack, name) in ROGUE_ATTACKS {
        // Attacks by an accepted minion lock its credentials, so a second task would only wait.
        let workers = if matches!(
            rogue_attack,
            RogueAttack::UnknownKey | RogueAttack::RubbishAfter | RogueAttack::Replay
        ) {
            2
        } else {
            1
        };

        for _ in 0..workers {
            let testbed = Arc::clone(testbed);
            let rogues = Arc::clone(rogues);
            let mut rng = next_rng();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.record(name, rogues.attack(rogue_attack, &testbed, &mut rng).await);
                }
            });
        }
    }

    // Attacks on the TLS ports: the HTTP API and the mesh between the masters.
    for (tls_attack, name) in TLS_ATTACKS {
        for _ in 0..WORKERS {
            let testbed = Arc::clone(testbed);
            let tls_client = Arc::clone(tls_client);
            let mut rng = next_rng();
            attackers.spawn(async move {
                while testbed.pause(PAUSE).await {
                    testbed.record(name, tls_client.attack(tls_attack, &testbed, &mut rng).await);
                }
            });
        }
    }
}
