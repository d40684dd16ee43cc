//! Tests that a panic ends only its session or request, unless it may have left shared state half
//! changed.

use crate::support::http::{exchange, request};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_fleet::process::Process;
use saltern_jepsen::real::faults::FaultControl;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wait::Wait;
use serde_json::json;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

/// The longest wait for a master to abort.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

fn faults(test_cluster: &RealCluster) -> FaultControl {
    FaultControl::of(&test_cluster.cluster.fleet.masters[0].dir)
}

fn master(test_cluster: &mut RealCluster) -> anyhow::Result<&mut Process> {
    test_cluster.cluster.fleet.masters[0].process.as_mut().context("the master is not running")
}

/// Checks that the master has counted `count` panics in `scope`, and logged one for `subject`.
fn check_report(
    test_cluster: &mut RealCluster,
    scope: &str,
    count: u64,
    subject: &str,
) -> anyhow::Result<()> {
    let metrics = request(test_cluster, 0, "GET /metrics", &[], "")?.body;
    let sample = format!("saltern_panics_total{{scope=\"{scope}\"}} {count}\n");
    ensure!(metrics.contains(&sample), "no {sample} in {metrics}");

    let log = master(test_cluster)?.read_log();
    let is_report = |line: &str| line.contains("a panic has ended") && line.contains(subject);
    ensure!(log.lines().any(is_report), "no report for {subject} in {log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_request_ends_only_that_request() -> anyhow::Result<()> {
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let master_extra = format!("salt_api: {{port: {port}, disable_ssl: true}}\n");
    let options = RealClusterOptions { masters: 1, minions: 0, master_extra, ..Default::default() };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;
    let token = shell.run("saltern token create ci --role admin")?;

    // A write that panics after its commit has an unknown outcome, which a retry reveals.
    let id = format!("saltern-request: {}", "a".repeat(32));
    let event = json!({"tag": "deploy/x"}).to_string();
    let send = || request(&test_cluster, 0, "POST /v1/events", &[&id], &event);
    faults(&test_cluster).arm("request.propose.after=panic")?;
    let failed = send()?;
    assert_eq!((failed.status, &failed.json()["error"]["code"]), (500, &json!("unknown")));
    assert_eq!(send()?.status, 200);
    assert_eq!(shell.run("saltern event list --tag deploy/x -o ndjson | wc -l")?, "1");
    check_report(&mut test_cluster, "request", 1, "POST /v1/events")?;

    // Reads panic on blocking threads. There are more of them than the master has permits.
    faults(&test_cluster).arm("request.read.before=panic@1+")?;
    for _ in 0..20 {
        let failed = request(&test_cluster, 0, "GET /v1/keys", &[], "")?;
        assert_eq!((failed.status, &failed.json()["error"]["code"]), (500, &json!("internal")));
    }
    faults(&test_cluster).clear()?;
    assert_eq!(request(&test_cluster, 0, "GET /v1/keys", &[], "")?.status, 200);
    check_report(&mut test_cluster, "request", 21, "GET /v1/keys")?;

    // salt-api keeps its own format for errors.
    faults(&test_cluster).arm("request.propose.after=panic")?;
    let stream = TcpStream::connect((test_cluster.cluster.fleet.masters[0].address, port))?;
    let call = json!({"client": "wheel", "fun": "key.delete", "match": "absent"}).to_string();
    let failed = exchange(stream, "POST /run", &[&format!("x-auth-token: {token}")], &call)?;
    assert_eq!(failed.status, 500, "{failed:?}");
    assert!(failed.json()["return"].to_string().contains("outcome is unknown"), "{failed:?}");
    check_report(&mut test_cluster, "request", 22, "POST /run")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_session_ends_only_that_session() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;

    // Kill the minion after the panic, so that no new session hides the remains of the old one.
    let minion = test_cluster.cluster.fleet.minions[0].process.take().context("no minion")?;
    shell.run("salt '*' test.ping")?;
    faults(&test_cluster).arm("session.call.before=panic@1+")?;
    let jid = shell.run("saltern run minion-1 test.ping --async -o json")?;
    let jid = serde_json::from_str::<saltern_wire::Value>(&jid)?["jid"].take();
    Wait::here()
        .until_ok(async || {
            let log = master(&mut test_cluster)?.read_log();
            ensure!(
                log.lines().any(|line| line.contains("a panic has") && line.contains("minion-1"))
            );
            Ok(())
        })
        .await?;
    minion.kill();
    faults(&test_cluster).clear()?;

    // The session has left presence, and the other minion is still served.
    shell.retry("salt-run manage.down | grep minion-1")?;
    shell.retry("salt minion-2 test.ping")?;
    let metrics = request(&test_cluster, 0, "GET /metrics", &[], "")?.body;
    let is_counted = |line: &str| {
        line.starts_with("saltern_panics_total{scope=\"session\"}") && !line.ends_with(" 0")
    };
    assert!(metrics.lines().any(is_counted), "{metrics}");

    // The minion comes back, and its job gets an outcome.
    test_cluster.cluster.fleet.start_minion(0)?;
    shell.retry("salt minion-1 test.ping")?;
    let route = format!("GET /v1/jobs/{}", jid.as_str().context("no jid")?);
    Wait::here()
        .until_ok(async || {
            let job = request(&test_cluster, 0, &route, &[], "")?.json();
            ensure!(job["value"]["returns"]["minion-1"].is_object(), "{job}");
            Ok(())
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_under_a_shared_lock_stops_the_master() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;

    // The next session panics while it changes the roster.
    faults(&test_cluster).arm("session.register.before=panic")?;
    test_cluster.cluster.fleet.minions[0].process.take().context("no minion")?.kill();
    test_cluster.cluster.fleet.start_minion(0)?;

    let master = master(&mut test_cluster)?;
    ensure!(master.wait(EXIT_TIMEOUT).await.is_some(), "the master has survived");
    assert!(master.read_log().contains("may have left shared state half changed"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_the_state_machine_stops_the_master() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 0).await?;

    faults(&test_cluster).arm("apply.after=panic")?;
    let sent = request(&test_cluster, 0, "POST /v1/events", &[], r#"{"tag": "deploy/x"}"#);

    assert!(sent.is_err(), "{sent:?}");
    let exit = master(&mut test_cluster)?.wait(EXIT_TIMEOUT).await;
    ensure!(exit.is_some(), "the master has survived");
    Ok(())
}
