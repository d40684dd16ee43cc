//! Failover of minions that hold a standby session with a second master.
//!
//! While jobs run, the minions' master is killed or frozen, or an operator moves them. Every minion
//! must work again afterwards, with no return lost and no job started twice.

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ListMinions, ShowClusterStatus, StreamEvents};
use saltern_api_types::{ClusterStatus, MinionList, Presence};
use saltern_fleet::burst::Burst;
use saltern_fleet::jobs;
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, assert_exact, describe_output,
};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of minions: on average three for each master.
const MINIONS: usize = 9;

/// The duration of each job, in seconds. While a job runs, the test makes a master fail or moves
/// minions to another master.
const JOB_SECONDS: f64 = 2.0;

/// The number of jobs that are submitted right after a master is killed or frozen.
const JOBS: usize = 4;

/// Starts a test cluster whose minions open their standby session within half a second.
async fn start_cluster() -> anyhow::Result<RealCluster> {
    let minion_extra = "standby_delay_ms_max: 500\n".into();
    RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: MINIONS,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minions_fail_over_to_their_standby_session_when_their_master_dies_or_freezes()
-> anyhow::Result<()> {
    let mut test_cluster = start_cluster().await?;
    test_cluster.wait_for_standby_sessions(MINIONS).await?;
    for fault in [Fault::Killed, Fault::Frozen] {
        check_failover(&mut test_cluster, fault).await.with_context(|| format!("{fault:?}"))?;
    }
    Ok(())
}

/// A fault that the test applies to a master.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Frozen,
}

/// Applies `fault` to one master while jobs run, and checks that its minions fail over and that
/// every job runs exactly once. Brings the master back afterwards.
///
/// A standby session is a minion's spare connection to a second master. A burst is a series of jobs
/// whose executions are counted.
async fn check_failover(test_cluster: &mut RealCluster, fault: Fault) -> anyhow::Result<()> {
    let number = match fault {
        Fault::Killed => busiest_master(test_cluster).await?,
        // Freezing the leader is the hard case: the others must elect a new one before they can
        // admit a minion.
        Fault::Frozen => test_cluster.leader(0).await?,
    };
    let others = others_of(number);
    let name = test_cluster.cluster.fleet.masters[number].name.clone();

    // Move three minions to the chosen master, so that it surely has some. First wait until all
    // minions are listed, which takes a few seconds on a master that has just started.
    let known =
        |list: &MinionList| list.minions.iter().all(|view| view.presence == Presence::Connected);
    test_cluster.cluster.wait(others[0], "every minion to be known", ListMinions, known).await?;
    let output =
        test_cluster.saltern(&others, &["minion", "move", "minion-[1-3]", "--to", &name])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    test_cluster.wait_for_standby_sessions(MINIONS).await?;
    let orphans = attached_to(test_cluster, number, others[0]).await?;
    let failovers = count_moves(test_cluster, &others, "lost")?;

    // Apply the fault while a job runs on every minion, then submit more jobs.
    let mut burst = test_cluster.burst(&format!("{fault:?}"), JOB_SECONDS)?;
    let mut client = test_cluster.cluster.client_of(&others);
    burst.submit(&mut client).await?;
    wait_for_starts(&burst).await?;
    let began = SystemClock::new();
    match fault {
        Fault::Killed => test_cluster.kill_master(number)?,
        Fault::Frozen => process_of(test_cluster, number)?.freeze(),
    }

    for _ in 0..JOBS {
        submit_with_retries(&mut burst, test_cluster, &others, &began).await?;
    }

    // Every minion of the failed master must have moved to another one.
    let times = wait_for_failover(test_cluster, &burst, number, &began).await?;
    let orphan_times: Vec<Duration> = times
        .iter()
        .filter(|(minion, _)| orphans.contains(minion))
        .map(|(_, time)| *time)
        .collect();
    let slowest = orphan_times.iter().max().copied().unwrap_or_default();
    println!(
        "{fault:?}: the last of {} minions answers through another master after {:.1} s",
        orphan_times.len(),
        secs(slowest)
    );
    let failovers = count_moves(test_cluster, &others, "lost")? - failovers;
    ensure!(
        failovers >= orphans.len() as f64,
        "only {failovers} of {} minions failed over",
        orphans.len()
    );

    // Bring the master back. If it was frozen, some minions must have learned of that from the
    // other masters, before their own timeout.
    match fault {
        Fault::Killed => test_cluster.start_master(number)?,
        Fault::Frozen => {
            let notified = test_cluster.cluster.fleet.minions.iter().filter(|minion| {
                let log = std::fs::read_to_string(minion.dir.join("log")).unwrap_or_default();
                log.contains("other masters report the current master as down")
            });
            let notified = notified.count();
            println!("{notified} minions were told by others");
            ensure!(notified > 0, "no minion learned of the freeze from another master");
            process_of(test_cluster, number)?.thaw();
        }
    }

    // Every job ran exactly once on every minion.
    test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    let tally = test_cluster.settle(&burst, &[others[0], others[1], number]).await?;
    assert_exact(&tally, burst.submitted.len() * MINIONS, &format!("{fault:?}"));
    ensure!(tally.interrupted == 0, "{} jobs were interrupted", tally.interrupted);

    let starts = burst.starts();
    ensure!(starts.len() == burst.submitted.len() * MINIONS, "{} starts on the disk", starts.len());
    test_cluster.wait_for_standby_sessions(MINIONS).await
}

/// Checks `saltern minion move` while a burst (a series of jobs whose executions are counted) is
/// running. Each minion starts with a standby session, a spare connection to a second master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_moves_minions_during_jobs_and_is_told_which_stayed_and_why()
-> anyhow::Result<()> {
    let mut test_cluster = start_cluster().await?;
    test_cluster.wait_for_standby_sessions(MINIONS).await?;
    let number = busiest_master(&test_cluster).await?;
    let others = others_of(number);
    let name = |test_cluster: &RealCluster, number: usize| {
        test_cluster.cluster.fleet.masters[number].name.clone()
    };
    let destination = name(&test_cluster, number);
    let third = name(&test_cluster, others[0]);
    let mut burst = test_cluster.burst("moved", JOB_SECONDS)?;
    burst.submit(&mut test_cluster.cluster.client(0)).await?;
    wait_for_starts(&burst).await?;
    let mut events = test_cluster.cluster.client(number).events(StreamEvents, None).await?;

    // Move all minions to one master, including those that are already there.
    let already_there = attached_to(&test_cluster, number, number).await?.len();
    let output =
        test_cluster.saltern(&[0, 1, 2], &["minion", "move", "minion-*", "--to", &destination])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        stdout.starts_with(&format!(
            "moved {} of {MINIONS} minions, {already_there} ",
            MINIONS - already_there
        )),
        "{stdout}"
    );

    let all_there = |list: &MinionList| {
        list.minions.iter().all(|view| {
            view.presence == Presence::Connected && view.master.as_ref() == Some(&destination)
        })
    };
    for observer in 0..3 {
        test_cluster
            .cluster
            .wait(observer, "all minions to be there", ListMinions, all_there)
            .await?;
    }

    // The move is published as an event.
    let moved = async {
        loop {
            let event: serde_json::Value = serde_json::from_str(&events.next().await?.data)?;
            if event["tag"] == "salt/minion/moved" {
                return anyhow::Ok(event);
            }
        }
    };

    let event = tokio::time::timeout(SETTLE_TIMEOUT, moved).await??;
    ensure!(event["data"]["minions"][0]["to"] == destination.as_str(), "{event}");

    // Move two minions without naming a destination. Each chooses another master, and neither
    // stays.
    burst.submit(&mut test_cluster.cluster.client(0)).await?;
    let output = test_cluster.saltern(&[1], &["minion", "move", "-L", "minion-1,minion-2"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));
    ensure!(
        String::from_utf8_lossy(&output.stdout).starts_with("moved 2 of 2 minions\n"),
        "{}",
        describe_output(&output)
    );

    let have_left = |list: &MinionList| {
        let mut sent =
            list.minions.iter().filter(|view| ["minion-1", "minion-2"].contains(&view.id.as_str()));
        sent.all(|view| view.master.as_deref().is_some_and(|master| master != destination))
    };
    test_cluster.cluster.wait(1, "both to have left", ListMinions, have_left).await?;
    let tally = test_cluster.settle(&burst, &[0, 1, 2]).await?;
    assert_exact(&tally, burst.submitted.len() * MINIONS, "moved");
    ensure!(tally.interrupted == 0, "{} jobs were interrupted", tally.interrupted);

    // An offline minion is not moved, and the output gives the reason.
    test_cluster.cluster.fleet.minions[8].process.take().context("it runs")?.kill();
    let is_offline = |list: &MinionList| {
        let is_minion_9 = |view: &&saltern_api_types::MinionView| view.id.as_str() == "minion-9";
        list.minions
            .iter()
            .find(is_minion_9)
            .is_some_and(|view| view.presence == Presence::Disconnected)
    };
    test_cluster.cluster.wait(others[0], "minion-9 to be offline", ListMinions, is_offline).await?;
    let output =
        test_cluster.saltern(&[others[0]], &["minion", "move", "minion-[39]", "--to", &third])?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.code() == Some(1), "{}", describe_output(&output));
    ensure!(stdout.starts_with("moved 1 of 2 minions, 1 could not be moved\n"), "{stdout}");
    ensure!(stdout.contains("minion-9: the minion has been disconnected since "), "{stdout}");

    check_move_refusals(&mut test_cluster, number, others).await?;
    check_minion_list_columns(&mut test_cluster, others[0]).await
}

/// Checks the error messages of `minion move` for a target that matches no minion, and for a
/// destination that is unknown, draining or dead. Kills the master with index `number`.
async fn check_move_refusals(
    test_cluster: &mut RealCluster,
    number: usize,
    others: [usize; 2],
) -> anyhow::Result<()> {
    let name = |test_cluster: &RealCluster, number: usize| {
        test_cluster.cluster.fleet.masters[number].name.clone()
    };
    let draining = name(test_cluster, others[1]);
    let dead = name(test_cluster, number);

    // Runs a command, and checks its exit code and its stderr.
    let check = |test_cluster: &RealCluster, arguments: &[&str], code: i32, parts: &[&str]| {
        let output = test_cluster.saltern(&[others[0]], arguments)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(code), "{arguments:?}: {}", describe_output(&output));
        ensure!(parts.iter().all(|part| stderr.contains(part)), "{arguments:?}: {stderr}");
        Ok(())
    };

    check(
        test_cluster,
        &["minion", "move", "mail-*"],
        2,
        &["no accepted minion matches \"mail-*\"", "no minions were moved"],
    )?;

    let known = ["master \"m9\" not found", &draining, &dead];
    check(test_cluster, &["minion", "move", "minion-1", "--to", "m9"], 2, &known)?;

    // A draining master is refused as the destination.
    let output = test_cluster.saltern(&[others[0]], &["cluster", "drain", &draining, "--yes"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    let remedy = format!("saltern cluster undrain {draining}");
    let parts = [&*format!("master {draining}: it is draining"), &remedy];
    check(test_cluster, &["minion", "move", "minion-1", "--to", &draining], 1, &parts)?;
    let output = test_cluster.saltern(&[others[0]], &["cluster", "undrain", &draining, "--yes"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    // So is a dead master.
    test_cluster.kill_master(number)?;
    let down = format!("master {dead}: it is unreachable");
    let is_down = |status: &ClusterStatus| {
        status.members.iter().any(|member| member.name == dead && !member.reachable)
    };
    test_cluster
        .cluster
        .wait(others[0], "the dead master to be missed", ShowClusterStatus, is_down)
        .await?;
    check(test_cluster, &["minion", "move", "minion-1", "--to", &dead], 1, &[&down, "omit --to"])
}

/// Checks that `saltern minion list` shows each minion's master, connection time, round trip,
/// version and last job. Expects one minion and one master to be down.
async fn check_minion_list_columns(
    test_cluster: &mut RealCluster,
    master: usize,
) -> anyhow::Result<()> {
    let ping = jobs::job(TargetKind::Glob, "minion-[1-8]", "test.ping", &[]);
    let jid = jobs::run(&mut test_cluster.cluster.client(master), &ping, SETTLE_TIMEOUT)
        .await?
        .summary
        .jid;
    let measured = |list: &MinionList| {
        let connected: Vec<_> =
            list.minions.iter().filter(|view| view.presence == Presence::Connected).collect();
        let complete = list.masters_heard == 2 && connected.len() == MINIONS - 1;
        complete
            && connected.iter().all(|view| {
                view.round_trip_us.is_some() && view.last_job == Some(jid) && view.version.is_some()
            })
    };

    test_cluster
        .cluster
        .wait(master, "every round trip to be known", ListMinions, measured)
        .await?;
    let output = test_cluster.saltern(&[master], &["minion", "list", "--wide"])?;
    let table = String::from_utf8_lossy(&output.stdout).into_owned();
    let heading = ["MINION", "CONDITION", "MASTER", "SINCE", "ROUND TRIP", "VERSION", "LAST JOB"];
    ensure!(
        heading.iter().all(|word| table.lines().next().is_some_and(|line| line.contains(word))),
        "{table}"
    );
    ensure!(table.contains(" ms ") && table.contains(&jid.to_string()), "{table}");

    ensure!(table.contains(" 1 offline") && table.contains("Only 2 of 3 masters"), "{table}");
    Ok(())
}

fn secs(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// Returns the indexes of the two masters other than `number`.
fn others_of(number: usize) -> [usize; 2] {
    [(number + 1) % 3, (number + 2) % 3]
}

fn process_of(
    test_cluster: &RealCluster,
    number: usize,
) -> anyhow::Result<&saltern_fleet::process::Process> {
    test_cluster.cluster.fleet.masters[number].process.as_ref().context("it runs")
}

/// Returns the ids of the minions attached to master `number`, according to master `observer`.
async fn attached_to(
    test_cluster: &RealCluster,
    number: usize,
    observer: usize,
) -> anyhow::Result<Vec<String>> {
    let name = &test_cluster.cluster.fleet.masters[number].name;
    let list = test_cluster.cluster.client(observer).send(ListMinions).await?.value;
    let here = list.minions.into_iter().filter(|view| view.presence == Presence::Connected);
    Ok(here
        .filter(|view| view.master.as_ref() == Some(name))
        .map(|view| view.id.to_string())
        .collect())
}

/// Returns the index of the master with the most minions.
async fn busiest_master(test_cluster: &RealCluster) -> anyhow::Result<usize> {
    let mut counts = Vec::new();
    for number in 0..3 {
        counts.push((attached_to(test_cluster, number, 0).await?.len(), number));
    }
    counts.into_iter().max().map(|(_, number)| number).context("three masters")
}

/// Returns how many minions have moved to these masters for `reason`, according to their metrics.
fn count_moves(test_cluster: &RealCluster, masters: &[usize], reason: &str) -> anyhow::Result<f64> {
    let name = format!("saltern_minion_moves_total{{reason=\"{reason}\"}}");
    masters.iter().map(|master| test_cluster.metric(*master, &name)).sum()
}

/// Waits until every minion has started the job that was last submitted through `burst`.
async fn wait_for_starts(burst: &Burst) -> anyhow::Result<()> {
    let last = burst.submitted.len() - 1;
    let started = || burst.starts().keys().filter(|(number, _)| *number == last).count();
    let wait = Wait::new("the job starts everywhere").within(SETTLE_TIMEOUT);
    wait.every(Duration::from_millis(20)).until(|| started() >= MINIONS).await
}

/// Submits one more job of `burst` at the masters with the indexes `through`. Retries until the
/// clock `began` reaches [`SETTLE_TIMEOUT`], because the failed master may have been the leader.
async fn submit_with_retries(
    burst: &mut Burst,
    test_cluster: &RealCluster,
    through: &[usize],
    began: &SystemClock,
) -> anyhow::Result<()> {
    while let Err(error) = burst.submit(&mut test_cluster.cluster.client_of(through)).await {
        ensure!(began.monotonic() < SETTLE_TIMEOUT, "no job is taken: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Waits until every minion has started the newest job of the burst, and checks that no return came
/// through the failed master `gone`. Returns, by minion id, the time on the clock `began` at which
/// the start was seen.
async fn wait_for_failover(
    test_cluster: &RealCluster,
    burst: &Burst,
    gone: usize,
    began: &SystemClock,
) -> anyhow::Result<BTreeMap<String, Duration>> {
    let last = burst.submitted.len() - 1;
    let mut times = BTreeMap::new();
    let time_left = SETTLE_TIMEOUT.saturating_sub(began.monotonic());
    let mut wait = Wait::new("the failover").within(time_left).every(Duration::from_millis(20));
    loop {
        for (number, minion) in burst.starts().into_keys() {
            if number == last {
                times.entry(minion).or_insert_with(|| began.monotonic());
            }
        }

        if times.len() >= MINIONS {
            break;
        }
        wait.pause(format!("only {} of {MINIONS} work: {times:?}", times.len())).await?;
    }

    // The returns must also arrive through the other masters.
    let name = &test_cluster.cluster.fleet.masters[gone].name;

    let view = jobs::wait(
        &mut test_cluster.cluster.client_of(&others_of(gone)),
        burst.submitted[last].jid,
        SETTLE_TIMEOUT,
    )
    .await?;
    ensure!(view.returns.values().all(|returned| returned.master != *name), "{:?}", view.returns);
    Ok(times)
}
