//! Runs the real pepper, which `ops/setup --services` installs, against three masters over TLS.

use crate::clients::PORT;
use crate::fixture::Fixture;
use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_lab::ssh::cache_dir;
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;
use std::process::{Child, Command, Stdio};

/// The ids of the cluster's minions.
const MINIONS: [&str; 2] = ["minion-1", "minion-2"];

#[tokio::test(flavor = "multi_thread")]
async fn one_login_works_on_all_masters_also_while_the_leader_is_killed() -> anyhow::Result<()> {
    let salt_api = format!("salt_api: {{port: {PORT}}}");
    let mut fixture = Fixture::start(3, MINIONS.len(), &salt_api).await?;
    fixture.shell.run("saltern config set nodegroups '{web: minion-1}'")?;
    let token = fixture.create_token("operator1 --role admin")?;
    fixture.catch_up()?;

    let refused = pepper(&fixture, 0, &["*", "test.ping"])?.output()?;
    check_command_output("pepper", &refused, 1, &["Authentication denied"])?;

    // Only this call has the password. All others use the login that pepper stores.
    let mut first = pepper(&fixture, 0, &["*", "test.ping"])?;
    expect_returns(first.env("SALTAPI_PASS", token).spawn()?, &json!(true))?;

    each_kind_of_command_works(&fixture)?;
    jobs_run_once_although_the_leader_is_killed(&mut fixture).await
}

fn each_kind_of_command_works(fixture: &Fixture) -> anyhow::Result<()> {
    let commands = [
        ("-L minion-1,minion-2 test.echo hi", "/return/0/minion-2/ret", json!("hi")),
        ("-C E@.*-2 cmd.run pwd cwd=/tmp", "/return/0/minion-2/ret", json!("/tmp")),
        ("-N web cmd.run false", "/return/0/minion-1/retcode", json!(1)),
        ("--run-uri * test.ping", "/return/0/minion-1/ret", json!(true)),
        ("--batch 1 minion-1 test.ping", "/return/0/minion-1", json!(true)),
        ("--fail-if-incomplete minion-1 test.ping", "/0/minion-1", json!(true)),
        ("--client local_async * test.ping", "/return/0/minions", json!(MINIONS)),
        ("--client runner test.arg a=2", "/return/0/data/return/kwargs/a", json!(2)),
        ("--client wheel key.list match=acc", "/return/0/data/return/minions", json!(MINIONS)),
    ];

    for (master, (line, pointer, expected)) in (0..3).cycle().skip(1).zip(commands) {
        let arguments: Vec<&str> = line.split(' ').collect();
        let value = finish(pepper(fixture, master, &arguments)?.spawn()?).context(line)?;
        ensure!(value.pointer(pointer) == Some(&expected), "pepper {line}: {value}");
    }
    Ok(())
}

async fn jobs_run_once_although_the_leader_is_killed(fixture: &mut Fixture) -> anyhow::Result<()> {
    let leader = fixture.real.leader(0).await?;
    let survivors = [(leader + 1) % 3, (leader + 2) % 3];

    // One request is waiting on each master when the leader dies.
    let doomed = start_held_job(fixture, leader)?;
    let mut waiting = Vec::new();
    for master in survivors {
        waiting.push(start_held_job(fixture, master)?);
    }
    Wait::here().until_ok(async || expect_starts(fixture, 3)).await?;
    fixture.real.kill_master(leader)?;

    // Two more requests arrive without waiting for the election.
    for master in survivors {
        waiting.push(start_held_job(fixture, master)?);
    }
    std::fs::write(fixture.dir().join("release"), "")?;
    for request in waiting {
        expect_returns(request, &json!("done"))?;
    }
    check_command_output("pepper", &doomed.wait_with_output()?, 1, &[])?;

    // The old leader knows the login after a restart. It has the returns of all five jobs,
    // including the one whose request failed.
    fixture.real.start_master(leader)?;
    fixture.catch_up()?;
    let runner = |function: &str, argument: &str| -> anyhow::Result<Value> {
        let mut command = pepper(fixture, leader, &["--client", "runner", function, argument])?;
        Ok(finish(command.spawn()?)?["return"][0]["data"]["return"].take())
    };
    let jobs = Wait::here()
        .until_ok(async || runner("jobs.list_jobs", "search_function=cmd.shell"))
        .await?;
    let jobs = jobs.as_object().context("the jobs are not a map")?;
    ensure!(jobs.len() == 5, "{jobs:?}");
    for jid in jobs.keys() {
        Wait::here()
            .until_ok(async || {
                let returns = runner("jobs.lookup_jid", jid)?;
                ensure!(
                    MINIONS.iter().all(|minion| returns[*minion] == "done"),
                    "{jid}: {returns}"
                );
                Ok(())
            })
            .await?;
    }
    expect_starts(fixture, 5)
}

/// Builds a pepper command for one master. It uses the stored login, and has a wrong password.
fn pepper(fixture: &Fixture, master: usize, arguments: &[&str]) -> anyhow::Result<Command> {
    let program = cache_dir()?.join("clients/bin/pepper");
    ensure!(program.exists(), "pepper is not installed; run `ops/setup --services`");

    let mut command = Command::new(program);
    command.args(["--ignore-ssl-errors", "--make-token"]).args(arguments);
    command.env_clear().env("HOME", fixture.dir());
    command.env("SALTAPI_URL", format!("https://{}:{PORT}", fixture.address(master)));
    command.env("SALTAPI_EAUTH", "token").env("SALTAPI_USER", "operator1");
    command.env("SALTAPI_PASS", "wrong");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

/// Waits for pepper, and returns the JSON that it printed. Fails unless it exits with 0.
fn finish(pepper: Child) -> anyhow::Result<Value> {
    let printed = check_command_output("pepper", &pepper.wait_with_output()?, 0, &[])?;
    serde_json::from_str(&printed).context(printed)
}

/// Waits for pepper. Fails unless every minion has returned `expected`.
fn expect_returns(pepper: Child, expected: &Value) -> anyhow::Result<()> {
    let value = finish(pepper)?;
    let returns = &value["return"][0];
    ensure!(MINIONS.iter().all(|minion| returns[*minion]["ret"] == *expected), "{value}");
    Ok(())
}

/// Starts pepper with a job that adds a line to the file `starts`, and then waits for the file
/// `release`. Only `--json` lets pepper send a timeout, which a failover on a busy machine needs.
fn start_held_job(fixture: &Fixture, master: usize) -> anyhow::Result<Child> {
    let command = json!([{
        "client": "local",
        "tgt": "*",
        "fun": "cmd.shell",
        "arg": ["echo >>starts; until [ -e release ]; do sleep 0.2; done; echo done"],
        "kwarg": {"cwd": fixture.dir(), "timeout": 300},
        "timeout": 120,
    }]);
    Ok(pepper(fixture, master, &["--json", &command.to_string()])?.spawn()?)
}

/// Fails unless the held jobs have started exactly `jobs` times for each minion.
fn expect_starts(fixture: &Fixture, jobs: usize) -> anyhow::Result<()> {
    let starts = std::fs::read_to_string(fixture.dir().join("starts"))?.lines().count();
    ensure!(starts == jobs * MINIONS.len(), "{jobs} jobs have started {starts} times");
    Ok(())
}
