//! A minion behind a slow link keeps its sessions, and Saltern selects BBR where the system's
//! default is CUBIC.

use crate::support::namespace;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ListMinions, ShowClusterStatus};
use saltern_api_types::{ClusterStatus, MinionList};
use saltern_bench::links::testbed::{SLOW_LINK, Testbed};
use saltern_fleet::jobs;
use saltern_lab::net::access::AccessLink;

/// Runs the test `name` of this module in a mount and a network namespace of its own.
fn run_inside(name: &str) -> anyhow::Result<()> {
    namespace::run_inside("-mn", &format!("minions::slow_links::{name}"))
}

/// Starts two masters, so that the minion has a standby session with the second, and connects the
/// minion through [`SLOW_LINK`].
async fn slow_testbed() -> anyhow::Result<Testbed> {
    let mut testbed = Testbed::start(2, "", "").await?;
    testbed.connect_through(SLOW_LINK).await?;
    Ok(testbed)
}

fn ensure_no_session_lost(testbed: &Testbed) -> anyhow::Result<()> {
    let lost = testbed.lost_sessions();
    ensure!(lost.is_empty(), "the minion lost sessions: {lost:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_128_kbit_a_download_costs_no_session() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("at_128_kbit_a_download_costs_no_session");
    }

    let testbed = slow_testbed().await?;

    // The download takes longer than the minion waits for a pong or a keepalive.
    let took = testbed.download(250_000).await?;
    println!("250 kB took {took:?}");

    ensure_no_session_lost(&testbed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_128_kbit_a_large_return_costs_no_session() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("at_128_kbit_a_large_return_costs_no_session");
    }

    let testbed = slow_testbed().await?;

    // Sending the return takes longer than a call's deadline, and longer than a master allows a
    // minion to be silent.
    let job = jobs::for_all("cmd.run", &["head -c 270000 /dev/urandom | base64 -w 0".into()]);
    let returned = testbed.run_job(job).await?;

    assert_eq!(returned.as_str().map(str::len), Some(360_000));
    ensure_no_session_lost(&testbed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_128_kbit_a_large_job_costs_no_session() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("at_128_kbit_a_large_job_costs_no_session");
    }

    let testbed = slow_testbed().await?;

    // Receiving the job takes longer than the minion waits for a keepalive.
    let mut job = jobs::for_all("cmd.run", &["wc -c".into()]);
    job.keywords.insert("stdin".into(), "x".repeat(220_000).into());
    let returned = testbed.run_job(job).await?;

    assert_eq!(returned, "220000");
    ensure_no_session_lost(&testbed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_connection_uses_bbr_although_its_route_says_cubic() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("every_connection_uses_bbr_although_its_route_says_cubic");
    }

    let mut testbed = Testbed::start(2, "", "").await?;
    testbed
        .connect_through(AccessLink { round_trip: SLOW_LINK.round_trip / 10, ..SLOW_LINK })
        .await?;

    // Each host has at least three connections: sessions, the fan-out, or those between masters.
    for member in ["minion-1", "master-1", "master-2"] {
        let algorithms = testbed.congestion_algorithms(member)?;
        ensure!(
            algorithms.len() >= 3 && algorithms.iter().all(|name| name == "bbr"),
            "{member}: {algorithms:?}"
        );
    }

    Ok(())
}

/// Configures a TCP congestion control algorithm named `absent`, which the kernel refuses. Masters
/// and minions must keep working and report the refusal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_algorithm_is_logged_once_and_reported_by_doctor() -> anyhow::Result<()> {
    // Run this test again in its own namespaces.
    if !namespace::is_inside() {
        return run_inside("a_refused_algorithm_is_logged_once_and_reported_by_doctor");
    }

    let setting = "tcp_congestion: absent\n";
    let mut testbed = Testbed::start(2, setting, setting).await?;

    // The minion still works, with the default algorithm of its route.
    assert_eq!(testbed.run_job(jobs::for_all("test.ping", &[])).await?, true);
    let algorithms = testbed.congestion_algorithms("minion-1")?;
    ensure!(
        !algorithms.is_empty() && algorithms.iter().all(|name| name == "cubic"),
        "{algorithms:?}"
    );

    // Each process logs the refusal only once.
    let fleet = &testbed.cluster.fleet;
    for process in [&fleet.masters[0].process, &fleet.minions[0].process] {
        let log = process.as_ref().context("the process runs")?.read_log();
        assert_eq!(log.matches("cannot use tcp_congestion absent").count(), 1, "{log}");
    }

    // Masters and minions also report the refusal through the API.
    let of_masters = |status: &ClusterStatus| {
        status.members.iter().all(|master| master.congestion_refusal.is_some())
    };
    testbed.cluster.wait(0, "the masters' refusals", ShowClusterStatus, of_masters).await?;
    let of_minion =
        |list: &MinionList| list.minions.iter().all(|minion| minion.congestion_refusal.is_some());
    testbed.cluster.wait(0, "the minion's refusal", ListMinions, of_minion).await?;

    // Two masters tolerate no failure, so `doctor` exits with 1 whatever else it finds.
    let fleet = &testbed.cluster.fleet;
    let mut doctor = std::process::Command::new(&fleet.binaries().cli);
    doctor
        .args(["doctor", "--no-local"])
        .env("SALTERN_SERVER", fleet.server_list())
        .env("NO_COLOR", "1");
    let expected = ["master-1, master-2, minion-1: congestion", "modprobe tcp_absent"];
    crate::support::shell::check_command_output("saltern doctor", &doctor.output()?, 1, &expected)
        .map(drop)
}
