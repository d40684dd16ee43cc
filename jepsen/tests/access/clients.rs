//! Compares the compatible salt-api with stock Salt's, for the requests that real clients send.
//!
//! `jepsen/salt/api/replay` has the requests, and compares the responses with a recording of stock
//! Salt. `long/recording.rs` checks that recording.

use crate::fixture::Fixture;
use anyhow::ensure;
use saltern_jepsen::real::describe_output;
use saltern_wire::Value;
use serde_json::json;
use std::process::Command;

/// The directory with the requests, the recording and the files that the master serves.
pub const API_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/api");

/// The port of salt-api. Each master has an address of its own, so tests can share it.
pub const PORT: u16 = 18_000;

/// Returns the options of the listener, which have the same names in Salt and in Saltern.
pub fn listener_options() -> Value {
    json!({
        "port": PORT,
        "disable_ssl": true,
        "app": format!("{API_DIR}/static/index.html"),
        "static": format!("{API_DIR}/static"),
    })
}

/// Runs `jepsen/salt/api/replay`. Fails if a response differs from the recording unexpectedly.
pub fn replay(arguments: [&str; 5]) -> anyhow::Result<()> {
    let output = Command::new(format!("{API_DIR}/replay")).args(arguments).output()?;
    println!("{}", describe_output(&output));
    ensure!(output.status.success(), "the responses differ from the recording");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_of_real_clients_get_the_responses_of_stock_salt() -> anyhow::Result<()> {
    let mut options = listener_options();
    options["saltgui"] = json!({"hide_jobs": ["test.ping"]});
    let mut fixture = Fixture::start(1, 2, &format!("salt_api: {options}")).await?;
    fixture.real.cluster.fleet.minions[1].process = None;

    let shell = &fixture.shell;
    shell.run(&format!("saltern files push '{API_DIR}/files'"))?;
    shell.run(&format!("saltern files push '{API_DIR}/pillar' --pillar"))?;
    shell.run("saltern config set nodegroups '{web: minion-1}'")?;
    shell.retry("salt-run manage.down | grep minion-2")?;
    let admin = fixture.create_token("operator1 --role admin")?;
    let limited =
        fixture.create_token("limited --role operator --target minion-1 --function 'test.*'")?;

    runners_for_clients_keep_secrets_and_ignore_no_argument(&fixture, &limited)?;
    let url = format!("http://{}:{PORT}", fixture.address(0));
    replay(["saltern", &url, "token", &admin, &limited])?;
    foremans_command_lines_work(&fixture)
}

fn runners_for_clients_keep_secrets_and_ignore_no_argument(
    fixture: &Fixture,
    limited: &str,
) -> anyhow::Result<()> {
    let shell = &fixture.shell;
    let run = format!("SALTERN_TOKEN={limited} salt-run");

    let values: Value =
        serde_json::from_str(&shell.run(&format!("{run} --out=json config.values"))?)?;
    let without_reactor = json!({
        "id": "saltern_master",
        "nodegroups": {"web": "minion-1"},
        "state_output": "full",
        "state_verbose": true,
    });
    ensure!(values == without_reactor, "{values}");
    shell.check_output(&format!("{run} cache.pillar minion-1"), 77, &["needs the role admin"])?;

    for (call, message) in [
        ("key.finger '*' hash_type=md5", "specify sha256"),
        (
            "key.reject '*' include_denied=True",
            "a denied key already has no access, so leave it or delete it",
        ),
    ] {
        shell.check_output(&format!("salt-run {call}"), 64, &[message])?;
    }
    Ok(())
}

fn foremans_command_lines_work(fixture: &Fixture) -> anyhow::Result<()> {
    let shell = &fixture.shell;
    for (line, pointer) in [
        ("salt-key --finger-all --output=json", "/minions/minion-1"),
        ("salt-run -l quiet --output=json cache.grains minion-1", "/minion-1/os"),
    ] {
        let value: Value = serde_json::from_str(&shell.run(line)?)?;
        ensure!(value.pointer(pointer).is_some_and(Value::is_string), "{line}: {value}");
    }

    let template = "salt --show-jid minion-1 state.template_str 'a: test.nop'";
    shell.check_output(template, 0, &["jid: 2", "Succeeded: 1"])?;
    shell.start_job("minion-1 state.highstate")?;

    shell.check_output("salt-key --include-accepted --yes -r minion-1", 0, &["rejected"])?;
    shell.check_output("salt-key --include-rejected --yes -a minion-1", 0, &["accepted"])?;
    shell.check_output("salt-key --yes -d minion-1", 0, &["deleted"])?;
    Ok(())
}
