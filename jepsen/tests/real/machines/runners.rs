//! The `cloud` runners and the API for machines: who may call them, and from where.

use super::fixture::Cloud;
use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, StartMachineOperation};
use saltern_model::cloud::Operation;
use serde_json::json;

/// A map with as many machines as its pillar asks for.
const MAP: &str = "\
bare:
{% for number in range(pillar.count) %}
  - shop-{{ number + 1 }}
{% endfor %}
";

/// An orchestration that creates the machines of [`MAP`], and then stops one.
const ORCHESTRATION: &str = "\
create:
  salt.runner: [name: cloud.map_run, path: 'salt://shop.map', pillar: {count: 2}, island: shop]
stop:
  salt.runner: [name: cloud.action, func: stop, instance: shop-1, require: [salt: create]]
";

/// A reaction that takes the name of a new machine from its event.
const REACTION: &str = "\
grow:
  runner.cloud.profile:
    - prof: bare
    - instances: {{ data.name }}
";

const AUTOMATIONS: &str = "\
reactor:
  - grow: {files: ['salt://grow.sls'], allow: {create_machines: ['web-*']}}
  - plain: ['salt://grow.sls']
schedule:
  refill:
    function: cloud.map_run
    kwargs: {path: 'salt://shop.map', pillar: {count: 3}, island: shop}
    days: 300
    enabled: false
    allow: {create_machines: ['shop-*']}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_create_and_destroy_only_the_machines_that_they_are_allowed() -> anyhow::Result<()>
{
    let cloud = Cloud::start(1).await?;

    let jid = a_repeated_request_starts_one_operation(&cloud).await?;
    tokens_need_a_permission_for_each_name(&cloud, &jid)?;
    a_failed_machine_fails_the_call(&cloud)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orchestrations_schedules_and_rules_create_machines() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    cloud.run("mkdir tree")?;
    cloud.write("tree/shop.map", MAP)?;
    cloud.write("tree/shop.sls", ORCHESTRATION)?;
    cloud.write("tree/grow.sls", REACTION)?;
    cloud.write("automation.yaml", AUTOMATIONS)?;
    cloud
        .run("saltern files push tree && saltern automation push automation.yaml --yes --force")?;

    orchestrations_and_schedules_render_a_map(&cloud)?;
    an_event_creates_only_what_its_rule_allows(&cloud)
}

/// Creates an operator's token with the options `grant`, and returns the shell words that use it.
fn token(cloud: &Cloud, grant: &str) -> anyhow::Result<String> {
    let secret = cloud.run(&format!("saltern token create {grant} --role operator"))?;
    Ok(format!("SALTERN_TOKEN={secret}"))
}

/// Creates `db-1`, and returns the id of the operation.
async fn a_repeated_request_starts_one_operation(cloud: &Cloud) -> anyhow::Result<String> {
    let mut client = cloud.test_cluster.cluster.client(0);
    let id = Some(client.next_request_id());
    let request = json!({"apply": {"machines": [{"name": "db-1", "profile": "bare"}]}});

    let first: Operation =
        client.send_with_id(StartMachineOperation.raw_body(&request), id).await?.value;
    cloud.run(&format!("saltern machine follow {}", first.jid))?;
    let second: Operation =
        client.send_with_id(StartMachineOperation.raw_body(&request), id).await?.value;

    ensure!(second.jid == first.jid && second.is_finished(), "{second:?}");
    Ok(first.jid.to_string())
}

/// Checks what limited tokens can do and see. `foreign_jid` is the operation that created `db-1`.
fn tokens_need_a_permission_for_each_name(cloud: &Cloud, foreign_jid: &str) -> anyhow::Result<()> {
    let wide = token(cloud, "wide --function '*' --target '*' --runner '*' --minion-key '*'")?;
    let maker = token(cloud, "maker --create-machine 'web-*'")?;
    let remover = token(cloud, "remover --destroy-machine 'web-*'")?;

    let created =
        cloud.json(&format!("{maker} salt-run cloud.profile bare web-1 --out=json"), 0)?;
    ensure!(created["web-1"]["state"] == "running", "{created}");
    for (caller, line, reason) in [
        (&wide, "salt-run cloud.profile bare web-2", "allowed create_machines: none"),
        (&wide, "saltern machine destroy db-1 --yes", "allowed destroy_machines: none"),
        (&maker, "salt-run cloud.profile bare web-2,db-2", "the machine db-2"),
        (&maker, "salt-run cloud.action stop instance=web-1", "allowed destroy_machines: none"),
        (&maker, "salt-run cloud.map_run salt://top.sls", "allowed runners: none"),
        (&maker, "saltern token create more --role operator --create-machine '*'", "admin"),
        (&maker, "saltern config set cloud_minions '[]'", "admin"),
        (&remover, "salt-run cloud.destroy db-1", "the machine db-1"),
    ] {
        cloud.check(&format!("{caller} {line}"), 77, &[reason])?;
    }
    ensure!(cloud.instances()? == ["db-1", "web-1"]);

    for line in ["salt-run cloud.query", "saltern machine list --cached"] {
        let listed = cloud.check(&format!("{maker} {line}"), 0, &["web-1"])?;
        ensure!(!listed.contains("db-1"), "{listed}");
    }
    let follow = format!("saltern machine follow {foreign_jid}");
    cloud.check(&format!("{wide} {follow}"), 0, &["db-1"])?;
    cloud.check(&format!("! {maker} {follow}"), 0, &["there is no operation"])?;

    let destroyed = cloud.json(&format!("{remover} salt-run cloud.destroy web-1 --out=json"), 0)?;
    ensure!(destroyed["lab"]["program"]["web-1"]["state"] == "destroyed", "{destroyed}");
    ensure!(cloud.instances()? == ["db-1"]);

    let audit = cloud.run("saltern audit --limit 100")?;
    for parts in [
        ["maker", "machine.apply", "web-1"],
        ["remover", "machine.destroy", "web-1"],
        ["wide", "machine.apply", "not allowed"],
    ] {
        let is_entry = |line: &str| parts.iter().all(|part| line.contains(part));
        ensure!(audit.lines().any(is_entry), "{parts:?}: {audit}");
    }

    let stages = ["/creating", "/requesting", "/created", "/destroying", "/destroyed"];
    cloud.check("saltern event list --tag 'salt/cloud/web-1/*'", 0, &stages).map(drop)
}

fn a_failed_machine_fails_the_call(cloud: &Cloud) -> anyhow::Result<()> {
    let apply = "salt-run cloud.map_run map_data='{bare: [{bad: {image: absent}}, good]}'";
    cloud.check(&format!("{apply} new_machines_max=1"), 1, &["new_machines_max"])?;
    ensure!(cloud.instances()? == ["db-1"]);

    cloud.check(apply, 1, &["bad: ", "absent"])?;
    ensure!(cloud.instances()? == ["db-1", "good"]);

    let socket = cloud.test_cluster.cluster.fleet.masters[0].socket();
    let metrics =
        format!("curl -sS --noproxy '*' --unix-socket {} http://master/metrics", socket.display());
    cloud.run(&format!("rm {} && salt-run cloud.query", cloud.instance_file("good")?))?;
    cloud.check("echo other > instances/token; salt-run cloud.query", 1, &["lab"])?;
    let samples = [
        "saltern_machines{phase=\"create_failed\",provider=\"lab\"} 1",
        "saltern_machine_orphans{reason=\"missing\"} 1",
        "saltern_machine_listings_failed 1",
    ];
    cloud.check(&format!("{metrics} | grep ^saltern_machine"), 0, &samples).map(drop)
}

fn orchestrations_and_schedules_render_a_map(cloud: &Cloud) -> anyhow::Result<()> {
    let plan = "salt-run cloud.map_run salt://shop.map pillar='{count: 1}' test=True";
    cloud.check(plan, 0, &["shop-1", "Would be created"])?;
    cloud.check("! salt-run cloud.map_run salt://shop.map", 0, &["shop.map:2"])?;

    // A step has only the permissions of the orchestration's starter.
    let starter = token(cloud, "starter --runner '*'")?;
    let orchestrate = "salt-run state.orchestrate shop";
    cloud.check(&format!("{starter} {orchestrate}"), 1, &["allowed create_machines: none"])?;
    ensure!(cloud.instances()?.is_empty());

    cloud.check(orchestrate, 0, &["stopped"])?;
    ensure!(cloud.instances()? == ["shop-1", "shop-2"]);

    cloud.run("saltern automation run refill")?;
    cloud.instance_file("shop-3").map(drop)
}

fn an_event_creates_only_what_its_rule_allows(cloud: &Cloud) -> anyhow::Result<()> {
    for (rule, name, outcome) in [
        ("plain", "web-2", "allowed create_machines: none"),
        ("grow", "db-1", "the machine db-1"),
        ("grow", "web-3,db-2", "the machine db-2"),
        ("grow", "web-1", "private_ips"),
    ] {
        cloud.run(&format!("salt-run event.send {rule} '{}'", json!({"name": name})))?;
        cloud.retry(&format!("saltern automation history {rule} -o json | grep '{outcome}'"))?;
    }
    ensure!(cloud.instances()? == ["shop-1", "shop-2", "shop-3", "web-1"]);
    cloud.check("saltern audit -o table | grep web-1", 0, &["machine.apply"])?;

    // Neither a minion nor an operator can forge the events that other rules rely on.
    cloud.check("! salt minion-1 event.send salt/cloud/db-1/created", 0, &["not allowed"])?;
    cloud.check("! salt-run event.send salt/cloud/db-1/created", 0, &["salt/cloud"]).map(drop)
}
