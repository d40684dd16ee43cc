//! Runners in the state tree's `_runners`, and the jobs that they open with `LocalClient`.

use crate::support::python::{salt_settings, write_files};
use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use serde_json::{Value, json};

const RUNNERS: &str = r#"
import os, time
import salt.client, salt.config, salt.runner, salt.wheel

def echo(word):
    return word

def read():
    runners = salt.runner.RunnerClient(salt.config.master_config(__opts__["conf_file"]))
    return [
        __salt__["manage.up"](),
        runners.cmd("manage.up", ["tgt=*-1"]),
        runners.cmd("shop.echo", ["own"]),
        salt.wheel.WheelClient(__opts__).cmd("key.list_all")["minions"],
        __salt__["salt.cmd"]("till.total"),
        salt.client.Caller().cmd("till.total"),
    ]

def methods():
    with salt.client.get_local_client(__opts__["conf_file"]) as client:
        jid = client.cmd_async("minion-1", "test.echo", ["text=later"])
        return [
            client.cmd(["minion-2"], "test.echo", kwarg={"text": "a"}, tgt_type="list"),
            client.cmd("nobody", "test.ping"),
            [one["minion-1"]["retcode"] for one in client.cmd_iter("*-1", "cmd.run", ["exit 3"])],
            sorted(client.cmd_batch("*", "test.ping", batch="1"), key=str),
            len(client.cmd_subset("*", "test.ping", subset=1)),
            [one["minion-1"]["ret"] for one in client.get_cli_returns(jid, ["minion-1"])],
            client.get_cache_returns(jid),
            __salt__["salt.execute"]("minion-1", "test.ping"),
        ]

def run(target, function, *arguments):
    return salt.client.LocalClient().cmd(target, function, arguments, timeout=1)

def twice(path):
    run("minion-1", "cmd.run", f"echo first >> {path}")
    while not os.path.exists(path + ".go"):
        time.sleep(0.1)
    try:
        return run("minion-1", "cmd.run", f"echo second >> {path}")
    finally:
        open(path + ".ended", "w").close()

def delete_key():
    return salt.wheel.WheelClient(__opts__).cmd("key.delete", ["minion-1"])
"#;

const FILES: [(&str, &str); 6] = [
    ("tree/_runners/shop.py", RUNNERS),
    ("tree/_modules/till.py", "def total():\n    return __salt__['cmd.run']('echo 7')\n"),
    ("tree/app.sls", "app: test.succeed_with_changes"),
    ("tree/step.sls", "shop.run: {salt.runner: [arg: [minion-1, test.echo, stepped]]}"),
    (
        "tree/react.sls",
        "a: {runner.shop.run: [args: [target: minion-1, function: test.version]]}\n\
         b: {runner.shop.run: [args: [target: minion-1, function: status.uptime]]}",
    ),
    ("rules.yaml", "reactor: [shop: {files: 'salt://react.sls', allow: {functions: ['test.*']}}]"),
];

/// Starts `masters` masters with these `settings` and two minions, and publishes [`FILES`].
async fn start(masters: usize, settings: &str) -> anyhow::Result<(RealCluster, Shell)> {
    let master_extra = format!("pillar_host_access: true\n{settings}");
    let options = RealClusterOptions { masters, minions: 2, master_extra, ..Default::default() };
    let test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;

    write_files(test_cluster.dir.path(), &FILES)?;
    shell.run("saltern files push $LAB/tree")?;
    Ok((test_cluster, shell))
}

fn call(shell: &Shell, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&shell.run(&format!("salt-run {words} --out=json"))?)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_use_the_clients_without_salt() -> anyhow::Result<()> {
    check_clients("").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_use_the_clients_with_salt() -> anyhow::Result<()> {
    check_clients(&salt_settings()?).await
}

async fn check_clients(settings: &str) -> anyhow::Result<()> {
    let (_test_cluster, shell) = start(1, settings).await?;

    let both = json!(["minion-1", "minion-2"]);
    assert_eq!(call(&shell, "shop.read")?, json!([both, ["minion-1"], "own", both, "7", "7"]));

    let expected = json!([
        {"minion-2": "a"},
        {},
        [3],
        [{"minion-1": true}, {"minion-2": true}],
        1,
        ["later"],
        {"minion-1": {"ret": "later"}},
        {"minion-1": true},
    ]);
    assert_eq!(call(&shell, "shop.methods")?, expected);

    shell.check_output("salt-run shop.delete_key", 1, &["does more than read"])?;
    shell.check_output(
        "salt-run salt.cmd publish.publish '*' test.ping",
        1,
        &["publish.publish"],
    )?;
    shell.check_output("salt-run shop.absent", 1, &["'shop.absent' is not available"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_jobs_of_a_runner_have_the_current_permissions_of_its_caller() -> anyhow::Result<()> {
    let (_test_cluster, shell) = start(1, "salt_bridge_timeout_seconds: 300").await?;
    let create = "saltern token create ci --role operator --runner 'shop.*' --target minion-1 \
                  --function test.ping --function cmd.run";
    let ci = format!("SALTERN_TOKEN={} salt-run", shell.run(create)?);

    // An operator.
    shell.check_output(&format!("{ci} shop.run minion-1 test.ping"), 0, &["True"])?;
    for denied in ["minion-2 test.ping", "minion-1 test.version"] {
        shell.check_output(&format!("{ci} shop.run {denied}"), 1, &["AuthorizationError"])?;
    }
    shell.run("saltern audit -o json | grep 'test.ping.*for runner'")?;
    shell.run("saltern audit -o json | grep 'test.version.*for runner'")?;

    // An operator whose token is revoked meanwhile.
    shell.run(&format!("{ci} --async shop.twice $LAB/lines"))?;
    shell.retry("test -s $LAB/lines")?;
    shell.run("saltern token revoke ci && touch $LAB/lines.go")?;
    assert_eq!(shell.retry("test -e $LAB/lines.ended && cat $LAB/lines")?, "first");

    // A rule, and an orchestration.
    shell.run("saltern automation push $LAB/rules.yaml --yes && saltern event send shop '{}'")?;
    shell.retry(
        "for jid in $(saltern job list | grep -o '^ *[0-9]\\{20\\}'); do saltern job show $jid; \
         done | grep 'rule shop'",
    )?;
    shell.retry("saltern automation history shop | grep 'AuthorizationError.*status.uptime'")?;
    shell.check_output("salt-run state.orchestrate step", 0, &["stepped"])?;

    // A frozen host.
    shell.check_output("salt-run shop.run minion-2 state.apply app", 0, &["Success!"])?;
    shell.run("saltern freeze minion-2 --reason incident")?;
    shell.check_output("salt-run shop.run minion-2 state.apply app", 0, &["incident"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runner_waits_for_a_slow_minion_but_not_for_a_dead_one() -> anyhow::Result<()> {
    let (mut test_cluster, shell) = start(1, "salt_bridge_timeout_seconds: 5").await?;
    let process = test_cluster.cluster.fleet.minions[1].process.take();
    process.context("the minion is not running")?.kill();

    let returns = call(&shell, "shop.run '*' test.sleep 7")?;

    assert_eq!(returns["minion-1"], true);
    assert!(returns["minion-2"].to_string().contains("Minion did not return"), "{returns}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_repeats_no_job_of_a_runner() -> anyhow::Result<()> {
    let (mut test_cluster, shell) = start(3, "salt_bridge_timeout_seconds: 300").await?;
    shell.run("salt-run --async shop.twice $LAB/lines")?;
    shell.retry("test -s $LAB/lines")?;

    let leader = test_cluster.leader(0).await?;
    test_cluster.kill_master(leader)?;

    // The new leader has seen the older call by the time that it has finished a later one.
    shell.retry("salt-run shop.run minion-1 test.ping | grep True")?;
    assert_eq!(shell.run("cat $LAB/lines")?, "first");
    Ok(())
}
