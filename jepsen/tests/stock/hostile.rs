//! Strangers and a compromised stock minion attack a real master.
//!
//! The attacks are in `hostile/attacks.py`, and include Salt's published vulnerabilities in this
//! protocol. They are written in Python so that Salt's own code seals the requests and verifies the
//! replies.

use crate::fleet::{StockFleet, salt};
use crate::shell::check_command_output;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;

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
