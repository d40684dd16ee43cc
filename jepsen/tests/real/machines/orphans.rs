//! Machines on which the cluster and the provider disagree.

use super::fixture::{Cloud, answering};
use crate::support::backup_steps::{restore_backup, save_backup};
use anyhow::Context;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::SETTLE_TIMEOUT;
use saltern_lab::schema;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orphans_are_named_and_only_prune_removes_them() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    cloud.run("saltern machine create bare fine forgotten gone")?;
    cloud.run("saltern machine forget forgotten --yes")?;

    // Give the instance `gone` to another cluster.
    let file = cloud.instance_file("gone")?;
    let mut instance = cloud.json(&format!("cat {file}"), 0)?;
    let (_, id) = instance["tag"].as_str().and_then(|tag| tag.split_once('/')).context("no tag")?;
    instance["tag"] = format!("{}/{id}", "0".repeat(32)).into();
    cloud.write(&file, &instance.to_string())?;

    let orphans = ["gone no longer exists", "the cluster has no record of it"];
    cloud.check("saltern machine list", 0, &orphans)?;
    check_output_schemas(&cloud)?;
    cloud.check("saltern doctor --no-local | grep machines:", 0, &orphans)?;
    cloud.check("saltern machine create bare forgotten gone", 1, &["2 failed"])?;
    cloud.check("saltern machine prune gone", 64, &["1 orphan will be pruned"])?;
    cloud.check("saltern machine prune fine --yes", 2, &["there is no orphan named fine"])?;

    cloud.check("saltern machine prune --yes", 1, &["1 pruned", "--destroy-unrecorded"])?;
    assert_eq!(cloud.instances()?, ["fine", "forgotten", "gone"]);
    cloud.check("saltern machine prune --yes --destroy-unrecorded", 0, &["1 pruned"])?;
    assert_eq!(cloud.instances()?, ["fine", "gone"]);
    cloud.run("saltern doctor --no-local | grep '1 machine, and no orphans'")?;
    Ok(())
}

/// Checks the output of the commands for machines against all of their published schemas.
fn check_output_schemas(cloud: &Cloud) -> anyhow::Result<()> {
    cloud.write("map", "bare: [extra]")?;
    cloud.run("saltern generate schemas schemas")?;
    let mut validated = Vec::new();
    for (name, command) in [
        ("machine-apply.json", "apply map --yes -o json"),
        ("machine-list.json", "list -o json"),
        ("machine-list.line.json", "list -o ndjson"),
        ("machine-providers.json", "providers -o json"),
        ("machine-providers.line.json", "providers -o ndjson"),
    ] {
        let output = cloud.run(&format!("saltern machine {command}"))?;
        let documents = serde_json::Deserializer::from_str(&output).into_iter();
        let documents: Vec<_> = documents.collect::<Result<_, _>>()?;
        assert!(!documents.is_empty(), "{command} prints nothing");
        schema::validate(&cloud.path("schemas").join(name), &documents)?;
        validated.push(name);
    }

    assert_eq!(cloud.run("ls schemas | grep ^machine-")?, validated.join("\n"));
    cloud.run("saltern machine destroy extra --yes")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_prune_offers_to_record_the_newer_machines() -> anyhow::Result<()> {
    let mut cloud = Cloud::start(1).await?;
    let archive = cloud.path("backup.archive");
    cloud.run("saltern machine create bare old --island test")?;
    save_backup(&cloud.test_cluster, &[0], &archive)?;
    cloud.run("saltern machine create bare a b c --island test")?;

    let test_cluster = &mut cloud.test_cluster;
    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(test_cluster, 0, &archive)?;
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;

    cloud.check(&answering("y", "saltern machine prune a"), 0, &["1 recorded"])?;
    cloud.check(&answering("n y", "saltern machine prune b"), 0, &["be recorded", "1 pruned"])?;
    cloud.check("saltern machine record --all", 0, &["1 recorded"])?;
    assert_eq!(cloud.instances()?, ["a", "c", "old"]);

    // The recorded machines are in their island again.
    cloud.check("saltern machine destroy --island test --yes", 0, &["3 destroyed"])?;
    assert!(cloud.instances()?.is_empty());
    Ok(())
}
