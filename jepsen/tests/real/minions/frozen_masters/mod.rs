//! Masters that stop responding without closing their connections. A master is frozen, cut off
//! silently in one or both directions, or replaced by a listener that accepts connections and never
//! replies.
//!
//! The minions must fail over to another master, with no return lost or duplicated. A master that
//! wakes up must not present outdated data as fresh.
//!
//! The test cluster runs in its own network namespace, which the test enters by starting itself
//! again under `unshare`. Packets are dropped there on arrival, by address and port, so that the
//! sender gets no error.

mod listeners;
mod stale;

use crate::support::namespace;
use crate::support::packet_filter;
use crate::support::packet_filter::Direction;
use anyhow::{Context, ensure};
use listeners::{ListenerBehavior, MuteListener};
use saltern_api_types::endpoints::{Endpoint, ListMinions, RejectKeys};
use saltern_api_types::{KeyDecision, KeySelection, MinionList, Presence};
use saltern_fleet::burst::Burst;
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT, assert_exact};
use saltern_model::key::KeyState;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use stale::StalenessWatcher;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of minions that run the test's jobs. The cluster has one more, whose key is rejected
/// while its master is frozen.
const MINIONS: usize = 9;

/// The target expression for the minions that run the test's jobs.
const JOB_TARGET: &str = "minion-[1-9]";

/// A fault that the test applies to a master. Freezing is tested separately.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The packets between the master and the minions are dropped in the given direction.
    CutOff(Direction),
    /// The master is killed, and an unresponsive listener takes over its ports.
    Replaced(ListenerBehavior),
}

const FAULTS: [Fault; 5] = [
    Fault::CutOff(Direction::Both),
    Fault::CutOff(Direction::ToMinions),
    Fault::CutOff(Direction::FromMinions),
    Fault::Replaced(ListenerBehavior::Silent),
    Fault::Replaced(ListenerBehavior::Greets),
];

/// The full name of the test, which runs itself again inside a network namespace.
const TEST: &str = "minions::frozen_masters::minions_of_a_master_that_stands_still_work_through_another_and_nothing_stale_is_fresh";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minions_of_a_master_that_stands_still_work_through_another_and_nothing_stale_is_fresh()
-> anyhow::Result<()> {
    if !namespace::is_inside() {
        return packet_filter::run_inside(TEST);
    }

    packet_filter::bring_up()?;
    let minion_extra = "standby_delay_ms_max: 500\n".into();
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: MINIONS + 1,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let mut observer = 0;
    for fault in FAULTS {
        let number = busiest_master(&test_cluster, observer).await?;
        // Query another master next, because the faulty one may list its lost sessions as connected
        // for a while.
        observer = others_of(number)[0];
        check_failover(&mut test_cluster, fault, number)
            .await
            .with_context(|| format!("{fault:?}, master {}", number + 1))?;
    }

    // This case comes last, because it rejects a minion's key.
    freeze_and_wake(&mut test_cluster, observer).await.context("frozen")
}

/// Returns the index of the master with the most minions, according to master `observer`.
async fn busiest_master(test_cluster: &RealCluster, observer: usize) -> anyhow::Result<usize> {
    let mut counts = [0; 3];
    for minion in &test_cluster.cluster.fleet.minions[..MINIONS] {
        counts[test_cluster.master_of(observer, &minion.id).await?] += 1;
    }
    (0..3).max_by_key(|number| counts[*number]).context("three masters")
}

/// Returns the indexes of the two masters other than `number`.
fn others_of(number: usize) -> [usize; 2] {
    [(number + 1) % 3, (number + 2) % 3]
}

/// Applies `fault` to master `number` while a job runs, checks that the minions fail over, heals
/// the fault, and checks that every job ran exactly once.
async fn check_failover(
    test_cluster: &mut RealCluster,
    fault: Fault,
    number: usize,
) -> anyhow::Result<()> {
    let others = others_of(number);

    // A standby session is a minion's spare connection to a second master.
    test_cluster.wait_for_standby_sessions(MINIONS + 1).await?;
    let (mut burst, attached) =
        start_job_before_fault(test_cluster, &format!("{fault:?}"), number).await?;
    let began = SystemClock::new();

    let address = test_cluster.cluster.fleet.masters[number].address;
    let ports = test_cluster.cluster.fleet.ports();
    let mut mute = None;
    match fault {
        Fault::CutOff(direction) => packet_filter::cut(address, ports, direction)?,
        // Replace the master with a listener that accepts connections but never answers.
        Fault::Replaced(manner) => {
            test_cluster.kill_master(number)?;
            mute = Some(MuteListener::listen(address, ports, manner).await?);

            // A running minion avoids a master that it has lost for a while. Restart the minions,
            // so that they try this address first again.
            for minion in 0..MINIONS {
                test_cluster.cluster.fleet.minions[minion]
                    .process
                    .take()
                    .context("it runs")?
                    .kill();
                test_cluster.cluster.fleet.start_minion(minion)?;
            }
        }
    }

    let times = wait_for_failover(test_cluster, &mut burst, number, &began).await?;
    print_failover_times(&format!("{fault:?}"), &times, &attached);

    // Prove that the fault had an effect, then heal it.
    match fault {
        Fault::CutOff(_) => {
            ensure!(
                packet_filter::dropped()? > 0,
                "no packet was dropped: the fault was not there"
            );
            packet_filter::heal()?;
        }
        Fault::Replaced(_) => {
            let accepted = mute.as_ref().map_or(0, MuteListener::accepted);
            ensure!(
                accepted > 0,
                "no minion dialled the listener that never speaks: the fault was not there"
            );
            drop(mute);
            test_cluster.start_master(number)?;
        }
    }

    test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    check_burst(test_cluster, &burst, [others[0], others[1], number], &format!("{fault:?}")).await
}

/// Freezes a master, rejects a key and runs jobs meanwhile, and then thaws the master. Checks that
/// the master never presents its outdated state as fresh, and that it drops the rejected minion.
async fn freeze_and_wake(test_cluster: &mut RealCluster, observer: usize) -> anyhow::Result<()> {
    let victim = test_cluster.cluster.fleet.minions[MINIONS].id.clone();
    let number = test_cluster.master_of(observer, &victim).await?;
    let others = others_of(number);
    let (mut burst, attached) = start_job_before_fault(test_cluster, "frozen", number).await?;
    let began = SystemClock::new();
    set_frozen(test_cluster, number, true);

    // Freeze the minion to be rejected as well, so that it keeps its session with the frozen
    // master.
    let victim_process =
        test_cluster.cluster.fleet.minions[MINIONS].process.take().context("it runs")?;
    victim_process.freeze();
    let times = wait_for_failover(test_cluster, &mut burst, number, &began).await?;
    print_failover_times("Frozen", &times, &attached);
    reject(test_cluster, &others, &victim).await?;
    let newest = burst.submitted.last().context("submitted")?.jid;
    let watcher = StalenessWatcher::start(test_cluster, number, &victim, newest);

    // Give the watcher's first requests time to queue up at the frozen master.
    tokio::time::sleep(Duration::from_millis(300)).await;
    set_frozen(test_cluster, number, false);
    victim_process.thaw();

    // The watcher has been querying the master, and classifies its replies.
    let replies = watcher.finish().await?;
    println!(
        "after SIGCONT: {} fresh answers, {} stale, {} refused",
        replies.fresh, replies.stale, replies.refused
    );
    ensure!(
        replies.wrong.is_empty(),
        "replies not marked as stale lacked committed changes: {replies:#?}"
    );

    // The minion learns of the rejection, and no master lists it any more.
    wait_for_log(&test_cluster.cluster.fleet.minions[MINIONS].dir.join("log"), "is rejected")
        .await?;
    test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    for observer in 0..3 {
        let gone = |list: &MinionList| list.minions.iter().all(|view| view.id.as_str() != victim);
        test_cluster
            .cluster
            .wait(observer, "the rejected minion to be gone", ListMinions, gone)
            .await?;
    }

    drop(victim_process);
    check_burst(test_cluster, &burst, [others[0], others[1], number], "frozen").await
}

/// Starts a one-second job on the minions, so that it is running when master `number` fails. `name`
/// labels the job's files. Returns the [`Burst`] that tracks the job, and the ids of the minions
/// attached to that master.
async fn start_job_before_fault(
    test_cluster: &RealCluster,
    name: &str,
    number: usize,
) -> anyhow::Result<(Burst, Vec<String>)> {
    let mut burst = test_cluster.burst(&name.replace(['(', ')'], "-"), 1.0)?;
    burst.submit_for(&mut test_cluster.cluster.client_of(&[0, 1, 2]), JOB_TARGET).await?;
    wait_for_starts(&burst).await?;
    let attached = attached_to(test_cluster, number).await?;
    Ok((burst, attached))
}

/// Checks that no job of the burst was lost, duplicated or interrupted, and that all masters hold
/// the same returns.
async fn check_burst(
    test_cluster: &RealCluster,
    burst: &Burst,
    masters: [usize; 3],
    context: &str,
) -> anyhow::Result<()> {
    let tally = test_cluster.settle(burst, &masters).await?;
    assert_exact(&tally, burst.submitted.len() * MINIONS, context);
    ensure!(tally.interrupted == 0, "{context}: {} jobs were interrupted", tally.interrupted);
    Ok(())
}

/// Freezes or thaws the process of master `number`, if it is running.
fn set_frozen(test_cluster: &RealCluster, number: usize, frozen: bool) {
    if let Some(process) = &test_cluster.cluster.fleet.masters[number].process {
        if frozen { process.freeze() } else { process.thaw() }
    }
}

/// Waits until the file `log` contains `text`.
async fn wait_for_log(log: &std::path::Path, text: &str) -> anyhow::Result<()> {
    let wait = Wait::new(format!("{text:?} in {}", log.display())).within(SETTLE_TIMEOUT);
    wait.every(Duration::from_millis(50))
        .until(|| std::fs::read_to_string(log).unwrap_or_default().contains(text))
        .await
}

/// Waits until every targeted minion has started the job that was last submitted through `burst`.
async fn wait_for_starts(burst: &Burst) -> anyhow::Result<()> {
    let last = burst.submitted.len() - 1;
    let wanted = burst.submitted[last].targeted.len();
    let started = || burst.starts().keys().filter(|(number, _)| *number == last).count();
    let wait = Wait::new("the job starts everywhere").within(SETTLE_TIMEOUT);
    wait.every(Duration::from_millis(20)).until(|| started() >= wanted).await
}

/// Returns the ids of the minions attached to master `number`, according to the other masters.
///
/// Waits until there is at least one, because a master that has just started learns of other
/// masters' minions only with their next presence summary.
async fn attached_to(test_cluster: &RealCluster, number: usize) -> anyhow::Result<Vec<String>> {
    let name = &test_cluster.cluster.fleet.masters[number].name;
    let mut wait = Wait::new(format!("a minion at {name}")).within(SETTLE_TIMEOUT);
    loop {
        for observer in others_of(number) {
            let list = test_cluster.cluster.client(observer).send(ListMinions).await?.value;
            let here = list.minions.into_iter().filter(|view| view.presence == Presence::Connected);
            let here = here.filter(|view| view.master.as_ref() == Some(name));
            let here: Vec<String> = here.map(|view| view.id.to_string()).collect();
            if !here.is_empty() {
                return Ok(here);
            }
        }
        wait.pause("no minion is attached").await?;
    }
}

/// Submits a job at the masters other than `gone`, and waits until every targeted minion has
/// returned it through one of them. Returns, by minion id, the time on the clock `began` at which
/// the return was seen.
async fn wait_for_failover(
    test_cluster: &RealCluster,
    burst: &mut Burst,
    gone: usize,
    began: &SystemClock,
) -> anyhow::Result<BTreeMap<String, Duration>> {
    let mut client = test_cluster.cluster.client_of(&others_of(gone));
    let time_left = || SETTLE_TIMEOUT.saturating_sub(began.monotonic());

    // Retry, because the failed master may have been the leader.
    let mut wait = Wait::new("a job is taken").within(time_left());
    while let Err(error) = burst.submit_for(&mut client, JOB_TARGET).await {
        wait.pause(error).await?;
    }

    let submitted = burst.submitted.last().context("just submitted")?.clone();
    let name = &test_cluster.cluster.fleet.masters[gone].name;
    let mut times = BTreeMap::new();
    let mut wait = Wait::new("the failover").within(time_left()).every(Duration::from_millis(50));
    loop {
        let view = jobs::look_up(&mut client, submitted.jid).await?;
        for (minion, returned) in &view.returns {
            if !times.contains_key(minion.as_str()) {
                ensure!(returned.success, "{minion}: {returned:?}");
                ensure!(
                    returned.master != *name,
                    "{minion} returned through {name}, which is not there"
                );
                times.insert(minion.to_string(), began.monotonic());
            }
        }

        if times.len() >= submitted.targeted.len() {
            return Ok(times);
        }

        let progress = format!(
            "only {} of {} minions work through another master; the others: {:?}",
            times.len(),
            submitted.targeted.len(),
            view.missing
        );
        wait.pause(progress).await?;
    }
}

/// Prints percentiles of the failover times, both for the minions that were `attached` to the
/// failed master and for all minions.
fn print_failover_times(fault: &str, times: &BTreeMap<String, Duration>, attached: &[String]) {
    let summarize = |mut times: Vec<Duration>| {
        times.sort();
        let percentile = |percent: usize| {
            times.get((times.len().max(1) - 1) * percent / 100).map_or(0.0, Duration::as_secs_f64)
        };
        format!(
            "{} minions: p50 {:.1} s, p90 {:.1} s, last {:.1} s",
            times.len(),
            percentile(50),
            percentile(90),
            percentile(100)
        )
    };

    let attached_times = times
        .iter()
        .filter(|(minion, _)| attached.contains(minion))
        .map(|(_, time)| *time)
        .collect();
    println!(
        "{fault}: of the master that was hit {}; of all {}",
        summarize(attached_times),
        summarize(times.values().copied().collect())
    );
}

/// Rejects the key of `minion` at the masters `through`, and checks that exactly one key changed.
async fn reject(test_cluster: &RealCluster, through: &[usize], minion: &str) -> anyhow::Result<()> {
    let decision = KeyDecision { select: KeySelection::Glob(minion.into()), include_decided: true };
    let response = test_cluster.cluster.client_of(through).send(RejectKeys.body(&decision)).await?;
    ensure!(
        response.value.changed.iter().all(|key| key.state == KeyState::Rejected),
        "{:?}",
        response.value
    );
    ensure!(response.value.changed.len() == 1, "{:?}", response.value);
    Ok(())
}
