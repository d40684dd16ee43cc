//! Cluster settings in `master.yaml`: an edit takes effect at the next start, and an overridden key
//! is reported.

use crate::support::namespace;
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use saltern_wait::Wait;

/// Kills master `number`, replaces `old` by `new` in its configuration, and starts it again.
fn restart_with(
    test_cluster: &mut RealCluster,
    number: usize,
    old: &str,
    new: &str,
) -> anyhow::Result<()> {
    test_cluster.kill_master(number)?;

    let path = test_cluster.cluster.fleet.masters[number].config();
    let text = std::fs::read_to_string(&path)?;
    ensure!(text.contains(old), "{old:?} is not in {text}");
    std::fs::write(path, text.replace(old, new))?;

    test_cluster.start_master(number)
}

/// Waits until the log that master `number` has written since its last start contains `text`.
async fn wait_for_log(test_cluster: &RealCluster, number: usize, text: &str) -> anyhow::Result<()> {
    Wait::here()
        .until_ok(async || {
            let process = test_cluster.cluster.fleet.masters[number].process.as_ref();
            let log = process.map(|process| process.read_log()).unwrap_or_default();
            ensure!(log.contains(text), "the log lacks {text:?}:\n{log}");
            Ok(())
        })
        .await
}

/// Checks that `auto_accept: false` in the configuration file takes effect before a restarted
/// master answers its first minion. `restart_with` replaces a text in the file and restarts the
/// master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turning_auto_accept_off_in_the_file_keeps_out_a_minion_that_is_already_dialling()
-> anyhow::Result<()> {
    let options = RealClusterOptions {
        masters: 1,
        minions: 1,
        master_extra: "auto_accept: true\n".into(),
        ..RealClusterOptions::default()
    };

    let mut test_cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&test_cluster)?;
    let findings = shell.run("saltern doctor --no-local || true")?;

    // The minion starts while the master is frozen, so it has had no chance to be accepted under
    // the old setting.
    test_cluster.cluster.fleet.masters[0].process.iter().for_each(|master| master.freeze());
    test_cluster.cluster.fleet.write_minion_config(0, &test_cluster.cluster.ca_fingerprint)?;
    test_cluster.cluster.fleet.start_minion(0)?;
    restart_with(&mut test_cluster, 0, "auto_accept: true", "auto_accept: false")?;

    shell.retry("saltern key list | grep minion-1")?;
    shell.check_output("saltern key list --state pending", 0, &["minion-1"])?;
    ensure!(findings.contains("auto_accept is on"), "{findings}");

    // The file also wins over a later command, at the next start.
    shell.run("saltern config set auto_accept true")?;
    restart_with(&mut test_cluster, 0, "auto_accept: false", "auto_accept: false")?;
    shell.retry("saltern --consistent config get auto_accept | grep -i false")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_master_with_the_old_file_does_not_turn_auto_accept_back_on()
-> anyhow::Result<()> {
    let options = RealClusterOptions {
        masters: 3,
        master_extra: format!("{SLOW_ELECTIONS}auto_accept: true\n"),
        ..RealClusterOptions::default()
    };
    let mut test_cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.retry("saltern config set auto_accept false")?;

    test_cluster.kill_master(2)?;
    shell.remove_master("master-3")?;
    std::fs::remove_dir_all(test_cluster.cluster.fleet.masters[2].data())?;
    let token = test_cluster.cluster.join_token(1).await?;
    test_cluster.cluster.fleet.join(2, &token)?;
    test_cluster.start_master(2)?;

    wait_for_log(&test_cluster, 2, "has `auto_accept: true`, but the cluster's setting is false")
        .await?;
    shell.retry("saltern --consistent config get auto_accept | grep -i false")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_value_does_not_hold_back_the_other_edits() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;

    restart_with(&mut test_cluster, 0, "profile: lan", "preferred_region: mars\nprofile: auto")?;

    Shell::of(&test_cluster)?.retry("saltern config get profile | grep auto")?;
    Ok(())
}

/// Checks how a cluster-wide setting in a master's file interacts with `saltern config set`.
///
/// `restart_with` replaces its first text with its second in the file of the master with the given
/// index, and restarts that master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_changes_the_cluster_and_a_later_command_survives_a_restart_but_is_reported()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    let shell = Shell::of(&test_cluster)?;

    // An edit of one master's file changes the cluster's setting, and is audited.
    restart_with(&mut test_cluster, 2, "region:", "keep_jobs_seconds: 604800\nregion:")?;
    wait_for_log(&test_cluster, 2, "changed a cluster setting").await?;
    shell.retry("saltern config get keep_jobs_seconds | grep 604800")?;
    shell.retry("saltern audit | grep 'keep_jobs_seconds = 604800'")?;

    // A later command overrides the file, even after a restart with the file unchanged.
    shell.retry("saltern config set keep_jobs_seconds 3600")?;
    restart_with(&mut test_cluster, 2, "region:", "region:")?;

    // The third master logs that its file is overridden, and the first master reports it too.
    let overridden =
        "configuration has `keep_jobs_seconds: 604800`, but the cluster's setting is 3600";
    wait_for_log(&test_cluster, 2, overridden).await?;
    shell.retry("saltern doctor --no-local | grep 'ERROR  master-3: settings'")?;
    shell.check_output(
        "saltern doctor --no-local",
        1,
        &[overridden, "saltern config set keep_jobs_seconds 604800"],
    )?;
    shell.check_output("saltern cluster status", 0, &[overridden])?;

    // A value that does not suit the cluster is reported, and the master keeps running.
    restart_with(&mut test_cluster, 2, "keep_jobs_seconds: 604800", "preferred_region: mars")?;
    wait_for_log(&test_cluster, 2, "no master is in the region \"mars\"").await?;
    shell.retry("saltern doctor --no-local | grep preferred_region")?;
    Ok(())
}

/// Checks that a master that cannot write its backups or its audit log suggests the
/// `ReadWritePaths=` line for its systemd unit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_directory_for_backups_or_audit_is_reported_with_the_line_for_systemd()
-> anyhow::Result<()> {
    // Run this test again as root in new user and mount namespaces (`-rm`), so that it can mount.
    if !namespace::is_inside() {
        let name = "members::settings::a_read_only_directory_for_backups_or_audit_is_reported_with_the_line_for_systemd";
        return namespace::run_inside("-rm", name);
    }

    let directory = tempfile::tempdir()?;
    let path = directory.path().display();

    // Put the directories for backups and the audit log on a read-only file system.
    let mount = |arguments: &[&str]| {
        std::process::Command::new(arguments[0])
            .args(&arguments[1..])
            .arg(directory.path())
            .status()
    };

    ensure!(
        mount(&["mount", "-t", "tmpfs", "-o", "ro", "tmpfs"])?.success(),
        "cannot mount {path}"
    );

    let master_extra = format!("backup_dir: {path}/backups\naudit_file: {path}/audit.log\n");
    let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern config set job_ttl_ms 70000")?;

    shell.retry("saltern doctor --no-local | grep 'the last backup failed'")?;
    shell.check_output(
        "saltern doctor --no-local",
        1,
        &[&format!("`ReadWritePaths={path}/backups`")],
    )?;
    wait_for_log(&test_cluster, 0, &format!("`ReadWritePaths={path}`")).await?;
    mount(&["umount"])?;
    Ok(())
}
