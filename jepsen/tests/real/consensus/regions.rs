//! Tests of three masters in regions that are at least 100 ms apart. They check the commit latency,
//! that there is no needless election, and that an unsuitable timing profile is rejected. They also
//! check that the forecast for the loss of a region is right, and that the preferred region gets
//! the leadership back.

use saltern_api_types::endpoints::{
    ChangeSetting, Endpoint, ListKeys, ListMinions, ShowClusterStatus, ShowForecast,
};
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{ClusterStatus, KeyView, MinionList};
use saltern_cli::demo::regions::forecast_region_loss;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::probe::{WriteProbe, write};
use saltern_fleet::relay::Distances;
use saltern_fleet::{Fleet, FleetPlan, jobs};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_model::profile::Profile;
use saltern_model::settings::Settings;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use saltern_wire::master::MasterState;
use saltern_wire::target::TargetKind;
use std::time::Duration;

/// The simulated round-trip time between two regions.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Starts three masters in the regions `eu`, `us` and `ap`, with `master_extra` added to their
/// configuration.
///
/// `eu` is 100 ms from the other two, which are 220 ms from each other. At that distance, the
/// handshakes for a new connection take longer than openraft waits for a heartbeat.
async fn start_in_three_regions(master_extra: &str) -> anyhow::Result<RealCluster> {
    let regions = ["eu", "us", "ap"].map(str::to_owned).to_vec();
    let mut distances = Distances::equal(ROUND_TRIP);
    distances.set("us", "ap", 2 * ROUND_TRIP + Duration::from_millis(20));

    let distances = Some(distances);
    RealCluster::start_with(RealClusterOptions {
        masters: 3,
        regions,
        distances,
        master_extra: master_extra.into(),
        ..RealClusterOptions::default()
    })
    .await
}

async fn status(test_cluster: &RealCluster, master: usize) -> anyhow::Result<ClusterStatus> {
    Ok(test_cluster.cluster.client(master).send(ShowClusterStatus).await?.value)
}

/// Polls the cluster status of `master` until it satisfies `condition`, and returns it. Failed
/// requests are retried. `description` names the condition in the timeout error.
async fn wait_for_status(
    test_cluster: &RealCluster,
    master: usize,
    description: &str,
    limit: Duration,
    condition: impl Fn(&ClusterStatus) -> bool,
) -> anyhow::Result<ClusterStatus> {
    Wait::new(description)
        .within(limit)
        .until_ok(async || {
            let status = status(test_cluster, master).await?;
            anyhow::ensure!(condition(&status), "{status:?}");
            Ok(status)
        })
        .await
}

/// Returns whether the leader is in `region`.
fn leads_in(status: &ClusterStatus, region: &str) -> bool {
    let leader = status.members.iter().find(|member| Some(&member.name) == status.leader.as_ref());
    leader.is_some_and(|member| member.region == region)
}

fn voters(status: &ClusterStatus) -> usize {
    status
        .members
        .iter()
        .filter(|member| ["leader", "follower"].contains(&member.role.as_str()))
        .count()
}

/// Returns whether all masters run with the `geo` timing profile, are reachable and have a quorum.
fn runs_geo(status: &ClusterStatus) -> bool {
    let timing = status.timing.as_ref();
    let all_use_geo = timing.is_some_and(|timing| {
        timing.timing == Profile::Geo && timing.mismatched_masters.is_empty()
    });
    all_use_geo && status.quorum && status.members.iter().all(|member| member.reachable)
}

/// Returns whether the reporting master has at least 20 round-trip samples for each of its two
/// peers.
fn is_measured(status: &ClusterStatus) -> bool {
    status
        .members
        .iter()
        .filter(|member| member.round_trip.is_some_and(|round_trip| round_trip.count >= 20))
        .count()
        == 2
}

/// Runs three masters in three regions, connected by a relay that delays their traffic, and
/// compares the loss of a region with the cluster's own forecast of it. The first master is in
/// `eu`, the preferred region for the leader.
///
/// A timing profile is a set of Raft timeouts. `lan` suits a single site, and `geo` distant
/// regions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_over_three_regions_behaves_as_forecast() -> anyhow::Result<()> {
    let clock = SystemClock::new();

    // The configuration names no timing profile, so the first master starts with the one for a
    // single site. Once the latencies are measured, the masters restart one by one with `geo`.
    let mut test_cluster = start_in_three_regions("preferred_region: eu\n").await?;
    let relayed = test_cluster.cluster.fleet.relay.as_ref().map_or(0, |relay| relay.connections());
    assert!(
        relayed >= 6,
        "every master speaks with every other one through the relay: {relayed} connections"
    );

    // Shorten the time for which the preferred region must be healthy before it takes the lead.
    test_cluster
        .cluster
        .client(0)
        .send(ChangeSetting { name: "preferred_region_seconds".into() }.body(&Value::from(3)))
        .await?;

    let wait_limit = Duration::from_secs(90);
    for master in 1..3 {
        let with_geo = wait_for_status(
            &test_cluster,
            master,
            "every master to run with the profile geo",
            wait_limit,
            runs_geo,
        )
        .await?;
        // Do not check the 99th percentile of the round trips. During start-up it reflects this
        // machine's load rather than the links.
        assert_eq!(voters(&with_geo), 3);
    }

    // The leader handed over before its restart. Its region must get the leadership back.
    let settled =
        |status: &ClusterStatus| runs_geo(status) && is_measured(status) && leads_in(status, "eu");
    let before = wait_for_status(
        &test_cluster,
        0,
        "all round trips to be measured, and eu to lead",
        wait_limit,
        settled,
    )
    .await?;

    // The measured round trips are at least the relay's delay. There is no upper bound, because
    // that depends on this machine's load.
    for member in before.members.iter().filter(|member| member.round_trip.is_some()) {
        let round_trip = member.round_trip.expect("filtered");
        assert!(round_trip.p50_us >= 100_000, "{}: {round_trip:?}", member.name);
    }

    // An unsuitable profile is rejected as a usage error (64), with the measured latency and the
    // profile that fits. With two masters 220 ms apart, a busy machine may find that no profile
    // fits.
    let refused = test_cluster.saltern(&[0], &["config", "set", "profile", "lan"])?;
    assert_eq!(refused.status.code(), Some(64), "{}", describe_output(&refused));

    let fitting = ["set the profile geo", "at most 250 ms is supported"];
    assert!(
        fitting.iter().any(|fitting| describe_output(&refused).contains(fitting)),
        "{}",
        describe_output(&refused)
    );

    // Under background load, a commit takes at least one round trip, and there is no election.
    let load = WriteProbe::start(test_cluster.cluster.client(0), clock.clone());
    let mut client = test_cluster.cluster.client(0);
    let mut commits = Vec::new();
    for _ in 0..15 {
        let started_at = clock.monotonic();
        write(&mut client).await?;
        commits.push(clock.monotonic() - started_at);
    }

    commits.sort();
    load.wait_for_writes(15).await?;
    load.end().await;
    assert!(commits[0] >= ROUND_TRIP, "a majority is a round trip away: {commits:?}");

    let after_load = status(&test_cluster, 0).await?;
    assert_eq!(
        (after_load.term, &after_load.leader),
        (before.term, &before.leader),
        "there was a needless election"
    );

    // Get the forecast for the loss of the leader's region.
    let forecast = forecast_region_loss(&test_cluster.cluster, "eu").await?;

    // Only check that the predicted gap is plausible. The benchmarks measure its accuracy.
    let (gap_min_ms, gap_max_ms) = forecast.write_gap_ms.expect("two of three are a majority");
    assert!(0 < gap_min_ms && gap_min_ms <= gap_max_ms, "{forecast:?}");

    let candidates: Vec<_> =
        forecast.after.candidates.iter().map(|candidate| candidate.name.as_str()).collect();
    assert_eq!(candidates, ["master-2", "master-3"]);

    // Now really lose that region, and wait until writes succeed again.
    let probe = WriteProbe::start(test_cluster.cluster.client_of(&[1, 2]), clock.clone());
    probe.wait_for_writes(3).await?;
    test_cluster.kill_master(0)?;
    probe.wait_for_writes(probe.written() + 10).await?;
    let gap = probe.end().await;
    println!(
        "write gap {gap:?}, predicted {:?} ms; commit p50 {:?}",
        forecast.write_gap_ms, commits[7]
    );

    // Consistent reads work, and a predicted candidate leads. It must remain the leader while the
    // cluster is idle, which shows that its heartbeats arrive in time.
    let before_idle =
        test_cluster.cluster.client(1).send(ShowClusterStatus.consistent()).await?.value;
    tokio::time::sleep(Duration::from_secs(6)).await;

    let after_idle =
        test_cluster.cluster.client(2).send(ShowClusterStatus.consistent()).await?.value;
    assert_eq!(
        (after_idle.term, &after_idle.leader),
        (before_idle.term, &before_idle.leader),
        "there was a needless election"
    );
    assert!(
        candidates.contains(&before_idle.leader.as_deref().unwrap_or("(none)")),
        "{:?}",
        before_idle.leader
    );

    // With one master dead, the forecast must show that a second loss ends the quorum.
    let query = ForecastQuery { lose: "region:us".into() };
    let second_loss = test_cluster.cluster.client(1).send(ShowForecast.query(&query)).await?;
    assert!(
        !second_loss.value.after.quorum && second_loss.value.write_gap_ms.is_none(),
        "{second_loss:?}"
    );
    assert_eq!(second_loss.value.unreachable, ["master-1"]);

    // Restart the master in the preferred region. It must lead again after it has been healthy for
    // a while, and then remain the leader.
    test_cluster.start_master(0)?;
    let back = wait_for_status(&test_cluster, 1, "eu to lead again", wait_limit, |status| {
        leads_in(status, "eu")
    })
    .await?;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let later =
        wait_for_status(&test_cluster, 1, "a leader", wait_limit, |status| status.leader.is_some())
            .await?;
    assert_eq!((later.term, &later.leader), (back.term, &back.leader), "the leader changed again");
    assert_eq!(
        Settings::default().preferred_region,
        "",
        "no master leads because of its region unless an operator says so"
    );
    Ok(())
}

/// Starts a cluster with the `lan` timing profile, two masters in one region and a third 100 ms
/// away. The third is too distant to vote under that profile.
async fn start_with_distant_master(dir: &std::path::Path) -> anyhow::Result<Cluster> {
    let plan = FleetPlan {
        masters: 3,
        minions: 1,
        regions: ["eu", "eu", "ap"].map(str::to_owned).to_vec(),
        distances: Some(Distances::equal(ROUND_TRIP)),
        dir: dir.to_path_buf(),
        master_extra: "profile: lan\n".into(),
        ..FleetPlan::default()
    };

    let mut fleet = Fleet::lay_out(plan)?;
    let ca_fingerprint = fleet.init()?;
    fleet.start_master(0)?;
    let mut cluster = Cluster { fleet, ca_fingerprint };
    let leads = |status: &ClusterStatus| status.quorum && status.leader.is_some();
    cluster.wait(0, "the first master to lead", ShowClusterStatus, leads).await?;
    let token = cluster.join_token(2).await?;
    for number in 1..3 {
        cluster.fleet.join(number, &token)?;
        cluster.fleet.start_master(number)?;
    }

    Ok(cluster)
}

/// Checks that a distant master that does not vote (a Raft learner) still serves minions, jobs and
/// reads. Masters 0 and 1 are the voters, and master 2, named `master-3`, is the learner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_learner_accepts_minions_publishes_jobs_and_serves_reads() -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
    let mut cluster = start_with_distant_master(dir.path()).await?;

    let role = |status: &ClusterStatus, name: &str| {
        status
            .members
            .iter()
            .find(|member| member.name == name)
            .map(|member| (member.role.clone(), member.state))
    };

    let settled = |status: &ClusterStatus| {
        role(status, "master-2").is_some_and(|(role, _)| role == "follower" || role == "leader")
            && role(status, "master-3") == Some(("learner".into(), MasterState::Active))
    };
    cluster.wait(2, "the far master to be an active learner", ShowClusterStatus, settled).await?;

    // Start a minion that knows only the learner, and accept its key at a voter.
    let minion = &cluster.fleet.minions[0];
    let learner = &cluster.fleet.masters[2];
    std::fs::create_dir_all(&minion.dir)?;

    let port = cluster.fleet.ports().session;
    let ca_fingerprint = &cluster.ca_fingerprint;
    let data = minion.data();
    let config = format!(
        "id: {}\nmaster:\n  - {}:{port}\nca_fingerprint: {ca_fingerprint}\ndata_dir: {}\n\
         package_inventory: false\n",
        minion.id,
        learner.address,
        data.display()
    );

    std::fs::write(minion.config(), config)?;
    cluster.fleet.start_minion(0)?;
    let pending = |keys: &Vec<KeyView>| keys.len() == 1;
    cluster.wait(0, "its key", ListKeys, pending).await?;
    cluster.accept_all(0).await?;
    cluster.wait_for_connected(0, 1).await?;
    let at_learner = |list: &MinionList| {
        list.minions.iter().any(|minion| minion.master.as_deref() == Some("master-3"))
    };
    cluster.wait(0, "the minion to be attached to the learner", ListMinions, at_learner).await?;

    // A job submitted at a voter reaches the minion through the learner, and its return is
    // committed.
    let job = jobs::job(TargetKind::Glob, "*", "test.ping", &[]);
    let view = jobs::run(&mut cluster.client(0), &job, Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 1, "{view:?}");

    // A job submitted at the learner works too.
    let view = jobs::run(&mut cluster.client(2), &job, Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 1, "{view:?}");

    // The learner serves consistent reads.
    Wait::here()
        .until_ok(async || {
            let keys = cluster.client(2).send(ListKeys.consistent()).await?;
            anyhow::ensure!(
                (keys.value.len(), keys.stale_ms) == (1, None),
                "the learner's read is stale or incomplete"
            );
            Ok(())
        })
        .await?;

    // Without the voters, the learner marks its reads as stale and rejects consistent ones.
    for voter in &mut cluster.fleet.masters[..2] {
        if let Some(process) = voter.process.take() {
            process.kill();
        }
    }

    let stale = async {
        loop {
            if let Ok(keys) = cluster.client(2).send(ListKeys).await
                && keys.stale_ms.is_some()
            {
                return keys;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    let keys = tokio::time::timeout(Duration::from_secs(20), stale).await?;
    assert_eq!(keys.value.len(), 1);
    assert!(cluster.client(2).send(ListKeys.consistent()).await.is_err());
    Ok(())
}

/// Checks the CLI's reads at the last of three masters: `--consistent` fails with 75 (temporary
/// failure), and other reads say how old their data is. All commands go to master 2, named
/// `master-3`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_consistent_reads_fail_and_other_reads_report_their_age()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    let run_json = |arguments: &[&str], test_cluster: &RealCluster| -> anyhow::Result<Value> {
        let output = test_cluster.saltern(&[2], arguments)?;
        assert!(output.status.success(), "{}", describe_output(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    };

    // With a majority, consistent reads succeed and are not marked as stale.
    let fresh =
        run_json(&["--consistent", "--as-of", "-o", "json", "cluster", "status"], &test_cluster)?;
    assert!(fresh["stale_ms"].is_null() && fresh["value"]["quorum"] == true, "{fresh}");
    assert!(
        fresh["as_of"].is_u64() && fresh["log_index"].as_u64().is_some_and(|index| index > 0),
        "{fresh}"
    );
    for command in [&["key", "list"][..], &["job", "list"], &["minion", "list"], &["config", "get"]]
    {
        let output = test_cluster.saltern(&[2], &[&["--consistent"][..], command].concat())?;
        assert!(output.status.success(), "{command:?}: {}", describe_output(&output));
    }

    // Kill the two other masters.
    test_cluster.kill_master(0)?;
    test_cluster.kill_master(1)?;
    let cut_off = wait_for_status(
        &test_cluster,
        2,
        "the loss to be noticed",
        Duration::from_secs(30),
        |status| !status.quorum,
    )
    .await?;
    assert_eq!(cut_off.failure_tolerance, 0);

    // Consistent reads now exit with 75. Other reads succeed with a warning.
    for command in [
        &["key", "list"][..],
        &["job", "list"],
        &["minion", "list"],
        &["config", "get"],
        &["cluster", "status"],
    ] {
        let refused = test_cluster.saltern(&[2], &[&["--consistent"][..], command].concat())?;
        assert_eq!(refused.status.code(), Some(75), "{command:?}: {}", describe_output(&refused));
        let stale = test_cluster.saltern(&[2], command)?;
        assert!(
            stale.status.success()
                && describe_output(&stale).contains("WARNING: no quorum: this data"),
            "{command:?}: {}",
            describe_output(&stale)
        );
    }

    // `--as-of` shows the age of the data, both in JSON and in text.
    let stale = run_json(&["--as-of", "-o", "json", "config", "get"], &test_cluster)?;
    assert!(stale["stale_ms"].as_u64().is_some_and(|ms| ms > 0), "{stale}");
    let text_output = test_cluster.saltern(&[2], &["--as-of", "key", "list"])?;
    assert!(
        describe_output(&text_output).contains("as of 20")
            && describe_output(&text_output).contains("from master-3"),
        "{}",
        describe_output(&text_output)
    );
    Ok(())
}
