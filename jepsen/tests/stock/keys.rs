//! The key of a stock minion has the same state at every master, and every master obeys it.

use crate::fleet::{Masters, StockFleet};
use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_api_types::KeyView;
use saltern_api_types::endpoints::ListKeys;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::{Daemon, Release};
use saltern_model::key::KeyState;
use std::process::Command;

/// A Python script that signs in once at each master with Salt's own code, and prints the answers.
/// Its arguments are the configuration file, the id and the masters' addresses.
const SIGN_IN: &str = include_str!("sign_in.py");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_master_obeys_the_state_of_a_key() -> anyhow::Result<()> {
    check_keys(Release::V3008).await
}

/// Takes the key of a minion of `release` through every state.
pub async fn check_keys(release: Release) -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 3, minions: 1, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let mut minion = fleet.prepare_minion("web", release, Masters::Only(2))?;
    let impostor = fleet.prepare_minion("impostor", release, Masters::Only(0))?;

    // The minion asks the third master, and the operator decides at the first one.
    check_sign_in(&fleet, &minion, "web", "pending")?;
    minion.start()?;
    fleet.accept("web").await?;
    check_sign_in(&fleet, &minion, "web", "accepted")?;
    for master in fleet.masters() {
        let socket = fleet.real.cluster.fleet.masters[master].socket();
        let ping = format!("SALTERN_SERVER=unix://{} salt web test.ping", socket.display());
        fleet.shell.check_output(&ping, 0, &["True"])?;
    }

    let fingerprint = fleet.call("web", "key.finger")?.to_string().replace([':', '"'], "");
    fleet.shell.check_output("salt-key -f web | tr -d :", 0, &[&fingerprint])?;

    // Another key replaces neither a stock minion's key nor a native minion's.
    for id in ["web", "minion-1"] {
        check_sign_in(&fleet, &impostor, id, "refused")?;
        fleet.wait_for_key(id, KeyState::Denied).await?;
        assert_eq!(fleet.call(id, "test.ping")?, true);
    }
    let denied = denied_fingerprint(&fleet).await?;
    fleet.shell.run(&format!("saltern key delete web --yes --fingerprint {denied}"))?;
    let replace = format!("! saltern key accept minion-1 --include-decided --fingerprint {denied}");
    fleet.shell.check_output(&replace, 0, &["belongs to a saltern-minion"])?;
    check_sign_in(&fleet, &impostor, "minion-1", "refused")?;

    check_deletion(&fleet, &minion).await?;

    fleet.shell.run("salt-key -y --include-accepted -r web")?;
    fleet.wait_for_key("web", KeyState::Rejected).await?;
    check_sign_in(&fleet, &minion, "web", "refused")
}

/// Returns the fingerprint of the first denied key.
async fn denied_fingerprint(fleet: &StockFleet) -> anyhow::Result<String> {
    let keys: Vec<KeyView> = fleet.client().send(ListKeys).await?.value;
    let denied = keys.iter().find(|key| key.state == KeyState::Denied);
    Ok(denied.context("no key is denied")?.fingerprint.to_string())
}

/// Checks that a deleted minion runs no later job, not even once its key is accepted again.
async fn check_deletion(fleet: &StockFleet, minion: &Daemon) -> anyhow::Result<()> {
    let mark = |file| format!("salt '*' cmd.run \"echo \\$SALTERN_FLEET_MEMBER >> $LAB/{file}\"");

    fleet.shell.run("salt-key -y -d web")?;
    fleet.shell.run(&mark("while-deleted"))?;
    check_sign_in(fleet, minion, "web", "pending")?;

    fleet.accept("web").await?;
    fleet.shell.run(&mark("afterwards"))?;
    assert_eq!(fleet.shell.run("sort $LAB/afterwards")?, "minion-1\nweb");
    assert_eq!(fleet.shell.run("cat $LAB/while-deleted")?, "minion-1");
    Ok(())
}

/// Signs in as `id` with the key of `minion`, and checks that every master answers as `expected`.
fn check_sign_in(
    fleet: &StockFleet,
    minion: &Daemon,
    id: &str,
    expected: &str,
) -> anyhow::Result<()> {
    let mut python = Command::new(minion.salt.program("python"));
    python.args(["-c", SIGN_IN]).arg(minion.dir.join("minion")).arg(id);
    python.args(fleet.masters().map(|master| fleet.request_address(master).to_string()));

    let answers = check_command_output("sign_in.py", &python.output()?, 0, &[])?;
    ensure!(answers.lines().eq([expected; 3]), "{id} should be {expected}, but is {answers:?}");
    Ok(())
}
