//! Measures how long each minion is without a master when its master is killed, frozen, cut off or
//! drained.
//!
//! A minion's gap is the time from the fault until the minion reports that it works through another
//! master. A drained master keeps serving, so there the gap runs from the end of the old
//! subscription to the start of the new one. It is zero if the new subscription starts first.
//!
//! Each fault is injected while every minion runs a job that counts as making changes. That job
//! finishes and returns during the fault. A round is valid only if every minion returns this job
//! and a later one, and runs neither twice.

use super::testbed::{FLEET_TIMEOUT, MASTERS, MinionMove, Testbed};
use super::{Arguments, black_hole, work};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ChangeMember, Endpoint};
use saltern_api_types::member::{MemberChange, MemberRequest};
use saltern_fleet::jobs;
use saltern_fleet::measure::percentile;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest time that the fleet may take to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two polls of a job's or a drain's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The running time of the job during which a fault is injected, in seconds.
const JOB_DURING_FAULT_SECONDS: f64 = 10.0;

/// The running time of the job that is submitted after the minions have failed over to other
/// masters, in seconds.
const JOB_AFTER_FAULT_SECONDS: f64 = 0.1;

/// The fault that is injected into a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the master with SIGKILL.
    Kill,
    /// Suspends the master with SIGSTOP.
    Stop,
    /// Drops all messages to and from the master.
    Blackhole,
    /// Drains the master, so that it hands its minions over to the other masters.
    Drain,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Blackhole => "blackhole",
            Self::Drain => "drain",
        }
    }
}

/// Injects `fault` into the master with the most minions for several rounds, and prints how long
/// its minions took to move and how many connection attempts they needed.
///
/// Fails if a minion does not move in time, or if a job is lost or runs twice.
pub async fn measure(
    arguments: &Arguments,
    testbed: &mut Testbed,
    fault: Fault,
) -> anyhow::Result<()> {
    let mut gaps = Vec::new();
    let mut longest_gaps = Vec::new();
    let mut drain_times = Vec::new();
    let mut affected_count = 0;
    let mut attempts_per_minion = 0.0_f64;
    for round in 1..=arguments.rounds() {
        // Balance the minions over the masters, then pick the busiest master.
        testbed.rebalance().await?;

        // The swarm is the process that runs the simulated minions. `figures` are its statistics.
        let stats_before = testbed.swarm.figures().await?;
        let (name, _) = stats_before
            .masters
            .iter()
            .max_by_key(|(_, count)| **count)
            .context("attached somewhere")?;
        let victim = testbed.number_of(name)?;
        eprintln!("… {} of {name}, round {round}", fault.name());

        // Start a job on all minions, so that the fault interrupts work in progress.
        let attempts_before = stats_before.attempts;
        let job = submit_sleep_job(testbed, Some(victim), JOB_DURING_FAULT_SECONDS).await?;
        wait_until_running(testbed, job).await?;

        // List the master's minions only now, because some may have moved back to their preferred
        // master in the meantime. Then inject the fault and wait for them to move.
        let affected = testbed.minions_of(name);
        affected_count = affected.len();
        let fault_at_us = testbed.wall_us();
        let drain_seconds = inject_fault(testbed, fault, victim).await?;
        let moves = wait_until_moved(testbed, name, &affected).await?;
        let round_gaps = gaps_of(&moves, name, &affected, fault_at_us, fault);
        ensure!(
            round_gaps.len() == affected.len(),
            "{} of {} minions came back",
            round_gaps.len(),
            affected.len()
        );

        longest_gaps.push(percentile(round_gaps.clone(), 100));
        gaps.extend(round_gaps);
        drain_times.extend(drain_seconds);
        let stats_after = testbed.swarm.figures().await?;
        attempts_per_minion = attempts_per_minion
            .max((stats_after.attempts - attempts_before) as f64 / affected_count.max(1) as f64);

        // Check that no job was lost or ran twice, then undo the fault.
        let later = submit_sleep_job(testbed, Some(victim), JOB_AFTER_FAULT_SECONDS).await?;
        for jid in [job, later] {
            wait_for_all_returns(testbed, jid, victim).await?;
        }

        ensure!(stats_after.doubled == 0, "{} jobs began twice on a minion", stats_after.doubled);
        undo_fault(testbed, fault, victim).await?;
    }

    // Print how long the minions were without a master, over all rounds.
    let name = fault.name();
    for (suffix, percent) in [("p50", 50), ("p99", 99), ("max", 100)] {
        arguments.print_figure(
            format!("gap_{name}_s_{suffix}"),
            percentile(gaps.clone(), percent),
            "s",
            affected_count,
        );
    }

    // Print the worst round's connection attempts per minion. A minion with a standby session (an
    // idle second session with another master) needs none. Attempts to open new standby sessions
    // afterwards are not counted.
    arguments.print_figure(
        format!("gap_{name}_attempts_per_minion"),
        attempts_per_minion,
        "attempts",
        affected_count,
    );

    // A killed master's minions are about a third of the fleet. Print the median over the rounds of
    // the time until the last of them had moved.
    if fault == Fault::Kill {
        arguments.print_figure(
            "reattach_third_s",
            percentile(longest_gaps, 50),
            "s",
            affected_count,
        );
    }
    if !drain_times.is_empty() {
        arguments.print_figure("drain_s", percentile(drain_times, 50), "s", affected_count);
    }

    Ok(())
}

/// Kills the master with the most minions, sends a `test.ping` to all minions at once, and prints
/// the longest time from the kill until every return was committed.
///
/// Fails if a minion does not return.
pub async fn ping_after_kill(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    let mut times = Vec::new();
    for round in 1..=arguments.rounds() {
        testbed.rebalance().await?;
        let stats = testbed.swarm.figures().await?;
        let busiest = stats.masters.iter().max_by_key(|(_, count)| **count);
        let (name, _) = busiest.context("no minion is attached")?;
        let victim = testbed.number_of(name)?;
        eprintln!("… test.ping after a kill of {name}, round {round}");

        let began = testbed.clock.monotonic();
        inject_fault(testbed, Fault::Kill, victim).await?;
        let mut client = testbed.client();
        let jid = jobs::submit(&mut client, &jobs::for_all("test.ping", &[])).await?.jid;
        work::wait_until_done(&mut client, jid).await?;
        times.push(testbed.clock.monotonic().saturating_sub(began).as_secs_f64());

        undo_fault(testbed, Fault::Kill, victim).await?;
    }

    arguments.print_figure("ping_after_kill_s_max", percentile(times, 100), "s", testbed.minions);
    Ok(())
}

/// Submits a job that sleeps for `seconds` on all minions, through any master except `excluded`.
/// The job counts as making changes, so minions must not run it twice.
async fn submit_sleep_job(
    testbed: &Testbed,
    excluded: Option<usize>,
    seconds: f64,
) -> anyhow::Result<JobId> {
    let others: Vec<usize> = (0..MASTERS).filter(|number| Some(*number) != excluded).collect();
    let job = jobs::for_all("test.sleep", &[serde_json::json!(seconds)]);
    Ok(jobs::submit(&mut testbed.cluster.client_of(&others), &job).await?.jid)
}

/// Waits until every minion has started the job `jid`. Fails on a timeout.
async fn wait_until_running(testbed: &mut Testbed, jid: JobId) -> anyhow::Result<()> {
    let mut wait =
        Wait::new(format!("{jid} runs everywhere")).within(FLEET_TIMEOUT).every(POLL_INTERVAL);
    loop {
        let mark =
            testbed.swarm.send_command(&format!("job {jid}")).await?.mark.unwrap_or_default();
        if mark.count >= testbed.minions as u64 {
            return Ok(());
        }

        wait.pause(format!("it runs on {} of {} minions", mark.count, testbed.minions)).await?;
    }
}

/// Waits for the job `jid` through any master except `excluded`. Fails unless every minion returns
/// it.
async fn wait_for_all_returns(
    testbed: &Testbed,
    jid: JobId,
    excluded: usize,
) -> anyhow::Result<()> {
    let others: Vec<usize> = (0..MASTERS).filter(|number| *number != excluded).collect();
    let view = jobs::wait(&mut testbed.cluster.client_of(&others), jid, FLEET_TIMEOUT).await?;
    let lost: Vec<_> = view.missing.iter().take(3).collect();
    ensure!(
        view.returns.len() == testbed.minions,
        "{jid}: {} returned, lost {lost:?} …",
        view.returns.len()
    );
    Ok(())
}

/// Injects `fault` into the master with index `number`. Returns the duration of a drain in seconds,
/// and `None` for the other faults.
async fn inject_fault(
    testbed: &mut Testbed,
    fault: Fault,
    number: usize,
) -> anyhow::Result<Option<f64>> {
    match fault {
        Fault::Kill => {
            testbed.cluster.fleet.masters[number].process.take().context("it runs")?.kill()
        }
        Fault::Stop => {
            testbed.cluster.fleet.masters[number].process.as_ref().context("it runs")?.freeze()
        }
        Fault::Blackhole => black_hole::cut(testbed, number).await?,
        Fault::Drain => {
            let began = testbed.clock.monotonic();
            change_membership(testbed, MemberChange::Drain, number).await?;
            return Ok(Some(testbed.clock.monotonic().saturating_sub(began).as_secs_f64()));
        }
    }

    Ok(None)
}

/// Requests a membership change for the master with index `number`, and polls with dry runs until
/// the cluster has completed it. Fails on a timeout.
async fn change_membership(
    testbed: &Testbed,
    change: MemberChange,
    number: usize,
) -> anyhow::Result<()> {
    let master = testbed.cluster.fleet.masters[number].name.clone();
    let request =
        |dry_run| MemberRequest { change, master: master.clone(), master_list: None, dry_run };
    let mut client = testbed.client();
    let mut response = client.send(ChangeMember.body(&request(false))).await?.value;
    let completion = async {
        while !response.complete {
            tokio::time::sleep(POLL_INTERVAL).await;
            response = client.send(ChangeMember.body(&request(true))).await?.value;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(FLEET_TIMEOUT, completion)
        .await
        .with_context(|| format!("{change} {master} takes too long"))?
}

/// Undoes `fault` at the master with index `number`, and waits until all masters and minions are
/// back.
async fn undo_fault(testbed: &mut Testbed, fault: Fault, number: usize) -> anyhow::Result<()> {
    match fault {
        Fault::Kill => testbed.cluster.fleet.start_master(number)?,
        Fault::Stop => {
            testbed.cluster.fleet.masters[number].process.as_ref().context("it was frozen")?.thaw()
        }
        Fault::Blackhole => black_hole::heal(testbed, number).await?,
        Fault::Drain => change_membership(testbed, MemberChange::Undrain, number).await?,
    }

    testbed.cluster.wait_for_serving(number, RECOVERY_TIMEOUT).await?;
    testbed.cluster.wait_for_voters(MASTERS).await?;
    testbed.wait_for_all("the fleet to be whole again").await?;
    Ok(())
}

/// Waits until all of `minions` are attached to a master other than `old_master`, and returns the
/// attach and detach events that minions reported meanwhile. Fails on a timeout.
async fn wait_until_moved(
    testbed: &mut Testbed,
    old_master: &str,
    minions: &[String],
) -> anyhow::Result<Vec<MinionMove>> {
    let mut moves = Vec::new();
    let mut wait = Wait::new(format!("the minions of {old_master} move"))
        .within(RECOVERY_TIMEOUT)
        .every(Duration::from_millis(50));
    loop {
        moves.extend(testbed.take_moves());
        let mut current_master: BTreeMap<&str, Option<&str>> = BTreeMap::new();
        for moved in &moves {
            current_master.insert(&moved.minion, moved.master.as_deref());
        }

        // A minion has not moved yet if it has reported nothing, has no master, or is still with
        // the old master.
        let has_not_moved = |minion: &&String| {
            current_master
                .get(minion.as_str())
                .is_none_or(|master| master.is_none_or(|master| master == old_master))
        };
        let missing = minions.iter().filter(has_not_moved).count();
        if missing == 0 {
            return Ok(moves);
        }

        wait.pause(format!("{missing} of {} are away", minions.len())).await?;
    }
}

/// Returns how long each of `minions` took to attach to a master other than `old_master`, in
/// seconds. Omits minions that did not move.
///
/// A gap starts at the wall-clock time `fault_at_us`. For a drain, it starts when the minion was
/// last left without a master.
fn gaps_of(
    moved: &[MinionMove],
    old_master: &str,
    minions: &[String],
    fault_at_us: u64,
    fault: Fault,
) -> Vec<f64> {
    // A drained minion that goes straight to another master is never detached, so its gap is zero.
    let mut detached_at_us: BTreeMap<&str, u64> = BTreeMap::new();
    let mut gaps: BTreeMap<&str, f64> = BTreeMap::new();
    for moved in moved.iter().filter(|moved| moved.at_us >= fault_at_us) {
        let minion = moved.minion.as_str();
        match moved.master.as_deref() {
            None => drop(detached_at_us.insert(minion, moved.at_us)),
            Some(master) if master == old_master => {}
            Some(_) => {
                let since = match fault {
                    Fault::Drain => detached_at_us.get(minion).copied().unwrap_or(moved.at_us),
                    Fault::Kill | Fault::Stop | Fault::Blackhole => fault_at_us,
                };
                let gap = moved.at_us.saturating_sub(since) as f64 / 1e6;
                gaps.entry(minion).or_insert(gap);
            }
        }
    }

    minions.iter().filter_map(|minion| gaps.get(minion.as_str()).copied()).collect()
}

/// Kills and restarts all masters at once, and prints how long it takes until every minion is
/// attached again.
///
/// Fails if a master cannot be started or the minions do not come back in time.
pub async fn restart_all(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… all masters are killed and start again");

    // Discard the minions' earlier attach and detach events, then kill all masters.
    testbed.take_moves();
    for master in &mut testbed.cluster.fleet.masters {
        master.process.take().context("it runs")?.kill();
    }

    let killed_at_us = testbed.wall_us();
    for number in 0..MASTERS {
        testbed.cluster.fleet.start_master(number)?;
    }

    // A minion that has not noticed the failure yet still reports that it is attached. So a minion
    // only counts as back if it first reported that it lost its master.
    // The map holds `None` for a minion that has lost its master, and then the time of its return.
    let mut reattached_at_us: BTreeMap<String, Option<u64>> = BTreeMap::new();
    let began = testbed.clock.monotonic();
    while reattached_at_us.values().flatten().count() < testbed.minions {
        for moved in testbed.take_moves() {
            let attached_at_us = moved.master.is_some().then_some(moved.at_us);
            if attached_at_us.is_none() || reattached_at_us.contains_key(&moved.minion) {
                reattached_at_us.insert(moved.minion, attached_at_us);
            }
        }

        let waited = testbed.clock.monotonic().saturating_sub(began);
        ensure!(
            waited < FLEET_TIMEOUT,
            "{} of {} are back",
            reattached_at_us.values().flatten().count(),
            testbed.minions
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let last = reattached_at_us.values().flatten().max().copied().unwrap_or(killed_at_us);
    arguments.print_figure(
        "restart_all_s",
        last.saturating_sub(killed_at_us) as f64 / 1e6,
        "s",
        testbed.minions,
    );

    testbed.cluster.wait_for_voters(MASTERS).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_counted_from_the_fault_or_from_the_moment_without_a_master() {
        let moved = |minion: &str, master: Option<&str>, at_us| MinionMove {
            minion: minion.into(),
            master: master.map(str::to_owned),
            at_us,
        };

        let events = [
            moved("web-1", Some("b"), 500_000),
            moved("web-1", None, 1_500_000),
            moved("web-2", Some("c"), 2_000_000),
            moved("web-1", Some("a"), 1_600_000),
            moved("web-1", None, 1_700_000),
            moved("web-1", Some("b"), 3_000_000),
            moved("web-3", Some("b"), 9_000_000),
        ];

        let own = ["web-1".to_owned(), "web-2".to_owned()];
        assert_eq!(gaps_of(&events, "a", &own, 1_000_000, Fault::Kill), [2.0, 1.0]);
        assert_eq!(gaps_of(&events, "a", &own, 1_000_000, Fault::Drain), [1.3, 0.0]);
    }
}
