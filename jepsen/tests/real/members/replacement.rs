//! File sources and monitoring when a master is lost and replaced.

use crate::support::prometheus::start_prometheus;
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use std::fs;

/// Restarts master `number` with one more line in its configuration.
fn restart_with_config_line(
    test_cluster: &mut RealCluster,
    number: usize,
    line: &str,
) -> anyhow::Result<()> {
    test_cluster.kill_master(number)?;
    let path = test_cluster.cluster.fleet.masters[number].config();
    fs::write(&path, fs::read_to_string(&path)? + line + "\n")?;
    test_cluster.start_master(number)
}

/// Loses the master that publishes a `file_roots` directory to the cluster. Checks that the CLI
/// reports the unpublished edits until another master is configured with the directory. `$LAB` is
/// the test's directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_a_lost_master_are_reported_until_another_master_takes_them_over()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let file_roots = format!("file_roots: {{base: [{}/salt]}}", test_cluster.dir.path().display());
    shell.run("mkdir $LAB/salt && echo first > $LAB/salt/motd")?;
    restart_with_config_line(&mut test_cluster, 2, &file_roots)?;
    shell.retry("saltern files show motd | grep first")?;

    test_cluster.kill_master(2)?;
    shell.run("echo second > $LAB/salt/motd")?;

    // While master-3 is down, the commands report that edits are not published.
    let offline = "file_roots of base: edits are not published, because master master-3, which \
                   watches the directories, is not responding";
    shell.retry(
        "saltern doctor --no-local | grep 'master-3: members: the master is not responding'",
    )?;
    shell.check_output(
        "saltern doctor --no-local",
        1,
        &[offline, "saltern cluster remove master-3"],
    )?;
    shell
        .retry(&format!("! saltern files update 2> $LAB/errors && grep '{offline}' $LAB/errors"))?;

    shell.remove_master("master-3")?;
    shell.retry(
        "saltern doctor --no-local | grep 'master-3, which watches the directories, is no longer \
         in the cluster'",
    )?;

    // Configuring the directory on another master publishes the edit.
    restart_with_config_line(&mut test_cluster, 1, &file_roots)?;
    shell.retry("saltern files show motd | grep second")?;
    shell.retry("saltern files update")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_with_the_shipped_configuration_scrapes_a_master_that_got_a_new_id()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        master_extra: SLOW_ELECTIONS.into(),
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;

    // Give the third master a new id by rejoining it.
    test_cluster.kill_master(2)?;
    let program = test_cluster.cluster.fleet.binaries().master.clone();
    let config = test_cluster.cluster.fleet.masters[2].config();
    shell.retry(&format!("{} rejoin --force -c {}", program.display(), config.display()))?;
    test_cluster.start_master(2)?;
    test_cluster.cluster.wait_for_voters(3).await?;

    // No other test uses the addresses of this cluster.
    let address = format!("{}:9090", test_cluster.cluster.fleet.masters[0].address);
    let _prometheus = start_prometheus(&test_cluster, &shell, &address)?;
    let query = format!(
        "curl -sS --noproxy '*' http://{address}/api/v1/query --data-urlencode \
         'query=sum(up{{job=\"saltern\"}})'"
    );
    shell.retry(&format!("{query} | grep -F '\"3\"]'"))?;
    Ok(())
}
