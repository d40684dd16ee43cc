//! Strangers and a compromised stock minion attack a real master.
//!
//! The attacks are in `hostile/attacks.py`, and include Salt's published vulnerabilities in this
//! protocol. They are written in Python so that Salt's own code seals the requests and verifies the
//! replies.

use crate::fleet::{StockFleet, salt};
use crate::shell::check_command_output;
use saltern_jepsen::real::RealClusterOptions;
use saltern_jepsen::real::faults::FaultControl;
use saltern_lab::stock::Release;
use serde_json::json;

const ATTACKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stock/hostile/attacks.py");

/// Publishes a file and a pillar for each minion, and allows uploads.
const SETUP: &str = r#"set -e; cd $LAB; mkdir files pillar
    echo public > files/motd
    echo 'base: {"*": [common], victim: [private], minion-1: [private]}' > pillar/top.sls
    echo 'owner: {{ grains.id }}' > pillar/common.sls
    echo 'private: true' > pillar/private.sls
    saltern files push files
    saltern files push --pillar pillar
    saltern config set file_recv_bytes_max 1000000"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attacks_are_refused_and_counted_and_stop_nothing() -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 1, minions: 1, ..RealClusterOptions::default() };
    let fleet = StockFleet::start_with(options).await?;
    fleet.shell.run(SETUP)?;

    let output = (fleet.shell.command(r#"exec "$@""#))
        .arg(salt(Release::V3008)?.program("python"))
        .args(["-B", ATTACKS, "--verbose"])
        .env("REQUEST_ADDRESS", fleet.request_address(0).to_string())
        .env("PUBLISH_ADDRESS", fleet.publish_address(0).to_string())
        .env("API_SOCKET", fleet.real.cluster.fleet.masters[0].socket())
        .output()?;
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    check_command_output(ATTACKS, &output, 0, &["... ok"])?;

    assert_eq!(fleet.call("minion-1", "test.ping")?, true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_the_gateway_ends_only_its_connection() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    fleet.shell.retry("salt web test.ping")?;
    let master = &fleet.real.cluster.fleet.masters[0];

    FaultControl::of(&master.dir).arm("gateway.request.before=panic")?;
    let jid = fleet.submit("web", "test.ping", &[]).await?;

    // The minion gets no reply, so it repeats its request on a new connection.
    assert_eq!(fleet.wait_for_return(jid).await?.value, true);
    let socket = master.socket();
    let metrics = format!("curl -sS --noproxy '*' --unix-socket {socket:?} http://master/metrics");
    fleet.shell.check_output(&metrics, 0, &["saltern_panics_total{scope=\"gateway\"} 1\n"])?;
    let log = master.process.as_ref().map(|process| process.read_log()).unwrap_or_default();
    assert!(log.lines().any(|line| line.contains("a panic has ended") && line.contains("web")));
    Ok(())
}
