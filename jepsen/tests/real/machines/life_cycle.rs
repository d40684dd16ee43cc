//! The life of machines from their map to their destruction, with `saltern machine` and
//! `salt-cloud`.

use super::fixture::Cloud;
use anyhow::Context;
use serde_json::json;

const MAP: &str = "\
{% from 'roles.jinja' import role %}
web:
  - web-1: {grains: {role: {{ role }}}, requires: [disk-1]}
bare: [disk-1]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_island_outlasts_throttling_and_the_leader_and_leaves_no_key() -> anyhow::Result<()> {
    let mut cloud = Cloud::start(3).await?;
    cloud.write("map", MAP)?;
    cloud.write("roles.jinja", "{% set role = 'frontend' %}")?;
    cloud.write("throttled", "")?;

    // The command talks to the leader first, so it loses its master too.
    let leader = cloud.test_cluster.leader(0).await?;
    let socket = cloud.test_cluster.cluster.fleet.masters[leader].socket();
    let servers = format!("--server {} --server $SALTERN_SERVER", socket.display());
    let mut apply = cloud.spawn(&format!("saltern {servers} machine apply map --island test"))?;
    cloud.retry("grep 'slow down' output")?;
    cloud.test_cluster.kill_master(leader)?;
    cloud.run("rm throttled")?;

    cloud.retry("grep 'web-1  waiting for the minion to enrol' output")?;
    let minion = cloud.boot("web-1")?;
    let status = apply.wait().await?;
    cloud.check("cat output", 0, &["Machines: 2 created."])?;
    assert!(status.success());
    cloud.retry("salt web-1 grains.get role | grep frontend")?;

    cloud.check("saltern machine apply map --island test", 0, &["Machines: 2 unchanged."])?;
    assert_eq!(cloud.instances()?, ["disk-1", "web-1"]);
    for (verb, state) in [("stop", "stopped"), ("start", "running")] {
        cloud.run(&format!("saltern machine {verb} disk-1"))?;
        cloud.run(&format!("saltern machine list --island test | grep 'disk-1.*{state}'"))?;
    }

    minion.kill();
    cloud.check("saltern machine destroy --island test --yes", 0, &["2 destroyed"])?;
    assert!(cloud.instances()?.is_empty());
    assert!(!cloud.run("saltern --consistent key list")?.contains("web-1"));
    cloud.check("saltern machine destroy --island test --yes", 2, &["no machine matches"])?;

    let stages = cloud.run("saltern event list --tag 'salt/cloud/web-1/*' -o ndjson")?;
    for stage in ["creating", "requesting", "created", "destroying", "destroyed"] {
        assert_eq!(stages.matches(&format!("web-1/{stage}")).count(), 1, "{stages}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operation_outlives_its_command_until_it_is_cancelled() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    let mut create = cloud.spawn("saltern machine create web web-1")?;
    cloud.retry("grep 'to enrol' output")?;

    cloud.run(&format!("kill {}", create.id().context("the command has exited")?))?;
    assert_eq!(create.wait().await?.code(), Some(143));
    cloud.check("cat output", 0, &["the operation continues on the masters"])?;

    cloud.check("$(grep -o 'saltern machine cancel.*' output)", 0, &["Cancelled."])?;
    cloud.check("$(grep -o 'saltern machine follow.*' output)", 1, &["cancelled the operation"])?;
    cloud.check("saltern machine create web web-1 --async", 0, &["has not enrolled yet"])?;
    cloud.check(
        "saltern machine create web web-1 --enrol-timeout 1s",
        1,
        &["not enrolled within"],
    )?;
    assert_eq!(cloud.instances()?, ["web-1"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salt_cloud_takes_salts_flags_and_prints_salts_shapes() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    let salt_cloud = |flags: &str| cloud.json(&format!("salt-cloud --out=json {flags}"), 0);
    cloud.write("map", "bare: [b, c]")?;
    cloud.run("saltern machine create bare z --island other")?;

    assert_eq!(salt_cloud("--list-providers")?, json!({"lab": {"program": {}}}));
    assert_eq!(
        salt_cloud("--list-profiles lab")?,
        json!({"bare": {"lab": {}}, "web": {"lab": {}}})
    );
    assert_eq!(salt_cloud("-p bare a b")?["a"]["state"], "running");

    for flags in ["-m map", "-m map -H", "-d a", "-a stop a"] {
        cloud.check(&format!("salt-cloud {flags}"), 64, &["pass --yes"])?;
    }
    let applied = salt_cloud("-m map -P -H -y")?;
    assert_eq!(applied["destroyed"]["lab"]["program"]["a"]["state"], "destroyed");
    assert_eq!(cloud.instances()?, ["b", "c", "z"]);

    salt_cloud("-a stop b -y")?;
    assert_eq!(salt_cloud("-Q")?["lab"]["program"]["b"]["state"], "stopped");
    cloud.write("part", "bare: [x, v, {w: {requires: [v]}}]")?;
    cloud.check("salt-cloud -m part w -y", 64, &["w requires v; name it too"])?;
    cloud.check("salt-cloud -m part -d x -y", 64, &["either a map or names"])?;
    salt_cloud("-m part x -y")?;
    assert_eq!(cloud.instances()?, ["b", "c", "x", "z"]);
    salt_cloud("-d x -y")?;

    cloud.write("foreign", "web: [z]")?;
    cloud.check("salt-cloud -m foreign -d -y", 64, &["machine z has the profile"])?;
    salt_cloud("-m map -d -y")?;
    assert_eq!(cloud.instances()?, ["z"]);

    cloud.check("salt-cloud -d minion-1 -y", 1, &["has created no machine of this name"])?;
    cloud.check("salt-cloud --list-images lab", 64, &["does not support --list-images"])?;
    cloud.check("salt-cloud a", 64, &["nothing to do; pass one of"])?;
    Ok(())
}
