//! Checks `jepsen/salt/api/stock.json` against the `salt-api` of stock Salt. With
//! `UPDATE_GOLDENFILES=1`, the test records it again.

use crate::clients::{API_DIR, PORT, listener_options, replay};
use crate::fixture::curl;
use anyhow::ensure;
use saltern_fleet::ports::{Ports, host_of, network_of};
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_wait::Wait;
use saltern_wire::id::MASTER_ID;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// The password of every user.
const PASSWORD: &str = "test-password";

/// The time that Salt's daemons may take to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
async fn stock_salt_api_gives_the_recorded_responses() -> anyhow::Result<()> {
    let repository = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let salt = Salt::install(repository, Release::V3008)?;
    let dir = tempfile::tempdir()?;
    let network = network_of(std::process::id(), 0);
    let ports = Ports::pick(network, 1)?;
    let address = host_of(network, 1);

    let mut listener = listener_options();
    listener["host"] = json!(address);
    let mut master = Daemon::master(&salt, MASTER_ID, &dir.path().join("master"))?;
    master.configure(json!({
        "interface": address,
        "publish_port": ports.publish,
        "ret_port": ports.session,
        "worker_threads": 3,
        "worker_pools": {"all": {"worker_count": 3, "commands": ["*"]}},
        "timeout": 120,
        "auto_accept": true,
        // Otherwise deleting a key makes the other minion miss jobs.
        "rotate_aes_key": false,
        "file_roots": {"base": [format!("{API_DIR}/files")]},
        "pillar_roots": {"base": [format!("{API_DIR}/pillar")]},
        "nodegroups": {"web": "minion-1"},
        "saltgui_hide_jobs": ["test.ping"],
        "sharedsecret": PASSWORD,
        "external_auth": {"sharedsecret": {
            "operator1": [".*", "@runner", "@wheel", "@jobs"],
            "limited": [{"minion-1": ["test.*"]}],
        }},
        "netapi_enable_clients":
            ["local", "local_async", "local_batch", "runner", "runner_async", "wheel"],
        "rest_cherrypy": listener,
    }))?;
    master.start()?;
    let _api = master.start_api()?;

    let mut minion = Daemon::minion(&salt, "minion-1", &dir.path().join("minion"))?;
    minion.configure(json!({"master": address, "master_port": ports.session}))?;
    minion.start()?;

    let url = format!("http://{address}:{PORT}");
    Wait::here()
        .within(START_TIMEOUT)
        .until_ok(async || {
            ensure!(minion.log().contains("ready to receive requests"), "{}", minion.log());
            curl(&url, &[])
        })
        .await?;

    // The silent minion only needs an accepted key.
    let accepted = master.dir.join("pki/minions");
    std::fs::copy(accepted.join("minion-1"), accepted.join("minion-2"))?;
    replay(["stock", &url, "sharedsecret", PASSWORD, PASSWORD])
}
