//! Three masters, 100 ms from each other: how long a commit takes, that no leader is elected
//! without need, that a profile which does not fit is refused, that the forecast of a loss comes
//! true, and that the region which is to lead gets the leadership back.

use saltern_cli::demo::regions::foretold;
use saltern_jepsen::real::{Wish, World, eventually, said};
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::{Fleet, Plan, jobs};
use saltern_lab::probe::{WriteProbe, write};
use saltern_lab::relay::Distances;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::api::{Answer, ClusterStatus, KeyView, MinionList};
use saltern_wire::io::Clock;
use saltern_wire::master::MasterState;
use saltern_wire::profile::Profile;
use saltern_wire::settings::Settings;
use saltern_wire::target::TargetKind;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The first region is 100 ms from the other two. Those are farther from each other than two
/// heartbeats' worth of handshakes: what a leader of theirs dials takes longer than openraft waits
/// for a heartbeat.
async fn far_apart(master_extra: &str) -> anyhow::Result<World> {
    let regions = ["eu", "us", "ap"].map(str::to_owned).to_vec();
    let mut distances = Distances::equal(ROUND_TRIP);
    distances.set("us", "ap", 2 * ROUND_TRIP + Duration::from_millis(20));

    let distances = Some(distances);
    World::of(Wish {
        masters: 3,
        regions,
        distances,
        master_extra: master_extra.into(),
        ..Wish::default()
    })
    .await
}

async fn status(world: &World, asked: usize) -> anyhow::Result<ClusterStatus> {
    Ok(world.cluster.client(asked).get::<ClusterStatus>("/v1/cluster/status", "").await?.value)
}

/// Waits until `met` at master `asked`; silence and refusals are looked at again.
async fn until(
    world: &World,
    asked: usize,
    what: &str,
    within: Duration,
    met: impl Fn(&ClusterStatus) -> bool,
) -> anyhow::Result<ClusterStatus> {
    let mut seen = String::from("nothing");
    let look = async {
        loop {
            match status(world, asked).await {
                Ok(status) if met(&status) => return status,
                Ok(status) => seen = format!("{status:?}"),
                Err(error) => seen = error.to_string(),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    let found = tokio::time::timeout(within, look).await;
    found.map_err(|_| anyhow::anyhow!("waited {within:?} for {what} in vain; last seen: {seen}"))
}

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

fn runs_geo(status: &ClusterStatus) -> bool {
    let timing = status.timing.as_ref();
    let all = timing.is_some_and(|timing| {
        timing.timing == Profile::Geo && timing.mismatched_masters.is_empty()
    });
    all && status.quorum && status.members.iter().all(|member| member.reachable)
}

fn is_measured(status: &ClusterStatus) -> bool {
    status
        .members
        .iter()
        .filter(|member| member.round_trip.is_some_and(|way| way.count >= 20))
        .count()
        == 2
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_over_three_regions_does_what_was_foretold() -> anyhow::Result<()> {
    let clock = SystemClock::new();

    // The configuration says nothing about distance: the first master begins as in one site, and
    // all of them start anew, one after the other, once it is known how far they are apart.
    let mut world = far_apart("preferred_region: eu\n").await?;
    let relayed = world.cluster.fleet.relay.as_ref().map_or(0, |relay| relay.connections());
    assert!(
        relayed >= 6,
        "every master speaks with every other one through the relay: {relayed} connections"
    );
    world
        .cluster
        .client(0)
        .put::<_, Value>("/v1/config/preferred_region_seconds", &Value::from(3))
        .await?;

    let patience = Duration::from_secs(90);
    for asked in 1..3 {
        let slower =
            until(&world, asked, "every master to run with the profile geo", patience, runs_geo)
                .await?;
        // Whether one in a hundred probes is late says something of this machine while the masters
        // start, nothing of the links.
        assert_eq!(voters(&slower), 3);
    }

    // The last one handed over before it started anew; its region gets the leadership back.
    let settled =
        |status: &ClusterStatus| runs_geo(status) && is_measured(status) && leads_in(status, "eu");
    let before =
        until(&world, 0, "every way to be measured, and eu to lead", patience, settled).await?;

    // No peer is nearer than the relay lets it be; how much longer a round trip is says how busy
    // this machine is.
    for member in before.members.iter().filter(|member| member.round_trip.is_some()) {
        let way = member.round_trip.expect("filtered");
        assert!(way.p50_us >= 100_000, "{}: {way:?}", member.name);
    }

    // A profile that does not fit is refused with the measured value and the one that fits; with
    // the farthest two 220 ms apart, a busy machine may measure that none of them does.
    let refused = world.saltern(&[0], &["config", "set", "profile", "lan"])?;
    assert_eq!(refused.status.code(), Some(64), "{}", said(&refused));

    let fitting = ["set the profile geo", "at most 250 ms is supported"];
    assert!(fitting.iter().any(|fitting| said(&refused).contains(fitting)), "{}", said(&refused));

    // Commits take a round trip, under load there is no election, and the load goes on while that
    // is looked at.
    let load = WriteProbe::start(world.cluster.client(0), clock.clone());
    let mut client = world.cluster.client(0);
    let mut commits = Vec::new();
    for _ in 0..15 {
        let began = clock.monotonic();
        write(&mut client).await?;
        commits.push(clock.monotonic() - began);
    }

    commits.sort();
    load.has_written(15).await?;
    load.end().await;
    assert!(commits[0] >= ROUND_TRIP, "a majority is a round trip away: {commits:?}");

    let after_load = status(&world, 0).await?;
    assert_eq!(
        (after_load.term, &after_load.leader),
        (before.term, &before.leader),
        "no election without need"
    );

    // What would the loss of the leader's region mean? And what does it?
    let forecast = foretold(&world.cluster, "eu").await?;

    // How near the gap comes to it, the bench measures.
    let (least, most) = forecast.write_gap_ms.expect("two of three are a majority");
    assert!(0 < least && least <= most, "{forecast:?}");

    let candidates: Vec<_> =
        forecast.after.candidates.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(candidates, ["master-2", "master-3"]);

    let watch = WriteProbe::start(world.cluster.client_of(&[1, 2]), clock.clone());
    watch.has_written(3).await?;
    world.kill_master(0)?;
    watch.has_written(watch.written() + 10).await?;
    let gap = watch.end().await;
    println!(
        "write gap {gap:?}, foretold {:?} ms; commit p50 {:?}",
        forecast.write_gap_ms, commits[7]
    );

    // Reads that a majority confirms, and a leader that stays while nothing is written: its
    // heartbeats are heard.
    let led = world
        .cluster
        .client(1)
        .get::<ClusterStatus>("/v1/cluster/status", "consistent=true")
        .await?
        .value;
    tokio::time::sleep(Duration::from_secs(6)).await;

    let rested = world
        .cluster
        .client(2)
        .get::<ClusterStatus>("/v1/cluster/status", "consistent=true")
        .await?
        .value;
    assert_eq!((rested.term, &rested.leader), (led.term, &led.leader), "no election without need");
    assert!(candidates.contains(&led.leader.as_deref().unwrap_or("(none)")), "{:?}", led.leader);

    // Without the dead master a second loss would be too much, and the forecast says so.
    let lose: Answer<saltern_wire::api::Forecast> =
        world.cluster.client(1).get("/v1/cluster/forecast", "lose=region%3Aus").await?;
    assert!(!lose.value.after.quorum && lose.value.write_gap_ms.is_none(), "{lose:?}");
    assert_eq!(lose.value.unreachable, ["master-1"]);

    // The region that is to lead is back, and leads once it was well for a while; then it stays so.
    world.start_master(0)?;
    let back =
        until(&world, 1, "eu to lead again", patience, |status| leads_in(status, "eu")).await?;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let later = until(&world, 1, "a leader", patience, |status| status.leader.is_some()).await?;
    assert_eq!((later.term, &later.leader), (back.term, &back.leader), "it does not flap");
    assert_eq!(
        Settings::default().preferred_region,
        "",
        "no master leads because of its region unless an operator says so"
    );
    Ok(())
}

/// Two masters in one site, and one 100 ms away that is too far to vote under the profile that was
/// chosen.
async fn with_a_far_master(dir: &std::path::Path) -> anyhow::Result<Cluster> {
    let plan = Plan {
        masters: 3,
        minions: 1,
        regions: ["eu", "eu", "ap"].map(str::to_owned).to_vec(),
        distances: Some(Distances::equal(ROUND_TRIP)),
        dir: dir.to_path_buf(),
        master_extra: "profile: lan\n".into(),
        ..Plan::default()
    };

    let mut fleet = Fleet::lay_out(plan)?;
    let ca_fingerprint = fleet.init()?;
    fleet.start_master(0)?;
    let mut cluster = Cluster { fleet, ca_fingerprint };
    let leads = |status: &ClusterStatus| status.quorum && status.leader.is_some();
    cluster.wait(0, "the first master to lead", "/v1/cluster/status", leads).await?;
    let token = cluster.join_token(2).await?;
    for number in 1..3 {
        cluster.fleet.join(number, &token)?;
        cluster.fleet.start_master(number)?;
    }

    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_in_a_further_site_takes_sessions_publishes_and_serves_reads()
-> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
    let mut cluster = with_a_far_master(dir.path()).await?;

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
    cluster
        .wait(2, "the far master to be an active learner", "/v1/cluster/status", settled)
        .await?;

    // A minion that knows no other master attaches to the learner, and its key is decided
    // elsewhere.
    let minion = &cluster.fleet.minions[0];
    let far = &cluster.fleet.masters[2];
    std::fs::create_dir_all(&minion.dir)?;

    let port = cluster.fleet.ports().session;
    let pin = &cluster.ca_fingerprint;
    let data = minion.data();
    let config = format!(
        "id: {}\nmaster:\n  - {}:{port}\nca_fingerprint: {pin}\ndata_dir: {}\n",
        minion.id,
        far.address,
        data.display()
    );

    std::fs::write(minion.config(), config)?;
    cluster.fleet.start_minion(0)?;
    let pending = |keys: &Vec<KeyView>| keys.len() == 1;
    cluster.wait(0, "its key", "/v1/keys", pending).await?;
    cluster.accept_all(0).await?;
    cluster.wait_for_connected(0, 1).await?;
    let at_learner = |list: &MinionList| {
        list.minions.iter().any(|minion| minion.master.as_deref() == Some("master-3"))
    };
    cluster.wait(0, "the minion to be attached to the learner", "/v1/minions", at_learner).await?;

    // A job that a voter took reaches the minion through the learner, and its return is committed.
    let job = jobs::job(TargetKind::Glob, "*", "test.ping", &[]);
    let view = jobs::run(&mut cluster.client(0), &job, Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 1, "{view:?}");

    // And so does one that the learner took.
    let view = jobs::run(&mut cluster.client(2), &job, Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 1, "{view:?}");

    eventually(async || {
        let keys = cluster.client(2).get::<Vec<KeyView>>("/v1/keys", "consistent=true").await?;
        anyhow::ensure!(
            (keys.value.len(), keys.stale_ms) == (1, None),
            "its reads are as fresh as any"
        );
        Ok(())
    })
    .await?;

    // Without the voters its answers say how old they are.
    cluster.fleet.masters[0].process.take().map(saltern_lab::fleet::process::Process::kill);
    cluster.fleet.masters[1].process.take().map(saltern_lab::fleet::process::Process::kill);

    let stale = async {
        loop {
            if let Ok(keys) = cluster.client(2).get::<Vec<KeyView>>("/v1/keys", "").await
                && keys.stale_ms.is_some()
            {
                return keys;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    let keys = tokio::time::timeout(Duration::from_secs(20), stale).await?;
    assert_eq!(keys.value.len(), 1);
    assert!(cluster.client(2).get::<Vec<KeyView>>("/v1/keys", "consistent=true").await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_has_to_be_current_fails_without_a_majority_and_others_say_their_age()
-> anyhow::Result<()> {
    let mut world = World::calm(3, 0).await?;
    let json = |arguments: &[&str], world: &World| -> anyhow::Result<Value> {
        let output = world.saltern(&[2], arguments)?;
        assert!(output.status.success(), "{}", said(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    let fresh = json(&["--consistent", "--as-of", "-o", "json", "cluster", "status"], &world)?;
    assert!(fresh["stale_ms"].is_null() && fresh["value"]["quorum"] == true, "{fresh}");
    assert!(
        fresh["as_of"].is_u64() && fresh["revision"].as_u64().is_some_and(|revision| revision > 0),
        "{fresh}"
    );
    for verb in [&["key", "list"][..], &["job", "list"], &["minion", "list"], &["config", "get"]] {
        let output = world.saltern(&[2], &[&["--consistent"][..], verb].concat())?;
        assert!(output.status.success(), "{verb:?}: {}", said(&output));
    }

    world.kill_master(0)?;
    world.kill_master(1)?;
    let cut_off = until(&world, 2, "the loss to be noticed", Duration::from_secs(30), |status| {
        !status.quorum
    })
    .await?;
    assert_eq!(cut_off.failure_tolerance, 0);

    for verb in [
        &["key", "list"][..],
        &["job", "list"],
        &["minion", "list"],
        &["config", "get"],
        &["cluster", "status"],
    ] {
        let refused = world.saltern(&[2], &[&["--consistent"][..], verb].concat())?;
        assert_eq!(refused.status.code(), Some(75), "{verb:?}: {}", said(&refused));
        let stale = world.saltern(&[2], verb)?;
        assert!(
            stale.status.success() && said(&stale).contains("WARNING: this answer is"),
            "{verb:?}: {}",
            said(&stale)
        );
    }

    let stale = json(&["--as-of", "-o", "json", "config", "get"], &world)?;
    assert!(stale["stale_ms"].as_u64().is_some_and(|ms| ms > 0), "{stale}");
    let people = world.saltern(&[2], &["--as-of", "key", "list"])?;
    assert!(
        said(&people).contains("as of 20") && said(&people).contains("by master-3"),
        "{}",
        said(&people)
    );
    Ok(())
}
