//! A minion on a faulty host: the disk is full or read-only, a directory has vanished, or the host
//! name is set late.

use crate::support::namespace;
use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;

/// Checks that a minion reports a full, read-only or damaged data directory, and recovers from
/// each. The minion keeps some disk space in reserve, so that it can still run a job that frees the
/// disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_with_a_full_disk_says_so_and_is_helped_by_a_job() -> anyhow::Result<()> {
    // Run this test again as root in new user and mount namespaces (`-rm`), so that it can mount.
    if !namespace::is_inside() {
        return namespace::run_inside(
            "-rm",
            "minions::host_failures::a_minion_with_a_full_disk_says_so_and_is_helped_by_a_job",
        );
    }

    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    // Move the minion's data directory to a small file system.
    let fleet = &mut test_cluster.cluster.fleet;
    let data = fleet.minions[0].data().display().to_string();
    fleet.minions[0].process.take().context("it runs")?.kill();
    shell.run(&format!(
        "cp -a {data} $LAB/kept && mount -t tmpfs -o size=3m,nr_inodes=200 tmpfs {data} && \
         cp -a $LAB/kept/. {data}"
    ))?;
    fleet.start_minion(0)?;

    // `wait_for_trouble` waits until the minion reports a problem. `break_disk` waits until the
    // minion is healthy, then runs a command in its data directory.
    let is_healthy =
        "salt minion-1 test.ping && lacks storage_error saltern minion show minion-1 -o json";
    let wait_for_trouble = |message: &str| {
        shell.retry(&format!(
            "salt minion-1 test.ping && saltern minion show minion-1 | grep '{message}'"
        ))
    };
    let break_disk = |command: &str| {
        shell.retry(is_healthy).and_then(|_| shell.run(&format!("cd {data} && {command}; true")))
    };

    // With no blocks or no inodes left, the minion reports the problem. It still runs jobs on its
    // reserved space, so a job can free the disk.
    for command in ["head -c 4M /dev/zero > fill", "touch fill{1..200}"] {
        break_disk(command)?;
        wait_for_trouble("run on reserved space")?;
        shell.check_output(
            "saltern doctor --no-local",
            1,
            &["minion-1: minions", "left on device"],
        )?;
        shell.check_output(&format!("salt minion-1 cmd.run 'ls {data}'"), 0, &["fill"])?;
        shell.check_output(
            &format!("salt minion-1 cmd.run 'rm {data}/fill* && echo made room'"),
            0,
            &["made room"],
        )?;
    }

    // A result that is too large for the reserved space waits, with a reported reason, and is not
    // lost.
    break_disk("head -c 4M /dev/zero > fill")?;
    let jid = shell.start_job("minion-1 cmd.run 'seq 1 100000'")?;
    shell.retry(&format!(
        "saltern job why {jid} | grep 'delivered, cannot write to the minion.s data directory'"
    ))?;
    shell.run(&format!("salt minion-1 cmd.run 'rm {data}/fill'"))?;
    shell.retry(&format!("salt-run jobs.exit_success {jid} | grep True"))?;

    // On a read-only disk, the minion refuses jobs.
    break_disk(&format!("mount --bind -o ro {data} {data}"))?;
    wait_for_trouble("Read-only file system")?;
    shell.check_output(
        "salt minion-1 cmd.run true",
        1,
        &["refused the job", "Read-only file system"],
    )?;
    shell.run(&format!("umount -l {data}"))?;

    // The minion creates missing directories again.
    break_disk("rm -r outbox jobs")?;
    shell.check_output("salt minion-1 cmd.run 'echo made anew'", 0, &["made anew"])?;
    shell.run(&format!("umount -l {data}"))?;
    Ok(())
}

/// Checks that a minion never takes `localhost` as its id, and keeps its id if it starts before the
/// host name is set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_keeps_its_id_when_its_host_name_is_late_and_localhost_is_none()
-> anyhow::Result<()> {
    // Run this test again as root in new user and UTS namespaces (`-ru`), so that it can change the
    // host name.
    if !namespace::is_inside() {
        return namespace::run_inside(
            "-ru",
            "minions::host_failures::a_machine_keeps_its_id_when_its_host_name_is_late_and_localhost_is_none",
        );
    }

    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &mut test_cluster.cluster.fleet;
    let data = fleet.minions[0].data().display().to_string();
    let config = fleet.minions[0].config().display().to_string();
    fleet.minions[0].process.take().context("it runs")?.kill();

    // A new minion refuses to start with the id `localhost`. It exits with 75 (temporary failure)
    // if the id was detected, and with 78 (configuration error) if it was configured.
    shell.run(&format!(
        "sed -i '/^id:/d' {config} && rm -r {data} && hostname LocalHost.localdomain"
    ))?;
    shell.check_output(
        &format!("timeout 60 saltern-minion run -c {config}"),
        75,
        &["set the host name, or set `id`"],
    )?;
    shell.check_output(
        &format!("timeout 60 saltern-minion run -c {config} --id localhost"),
        78,
        &["cannot use localhost as the minion id"],
    )?;

    // A minion that has enrolled under its real host name keeps that id when the name is lost.
    shell.run("hostname App-01.example.com")?;
    fleet.start_minion(0)?;
    shell.retry("saltern key accept App-01.example.com")?;
    fleet.minions[0].process.take().context("it runs")?.kill();
    shell.run("hostname localhost")?;
    fleet.start_minion(0)?;
    shell.retry("salt App-01.example.com test.ping")?;
    shell.check_output(
        &format!("SALTERN_MINION_CONFIG={config} salt-call grains.get id"),
        0,
        &["App-01.example.com"],
    )?;
    Ok(())
}
