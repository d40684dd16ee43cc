//! Detection of a cloned minion: a machine that was copied together with the minion's data
//! directory.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, StreamEvents};
use saltern_fleet::process::Process;
use saltern_jepsen::real::RealCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_is_detected_and_its_jobs_are_held_but_a_restart_is_no_clone() -> anyhow::Result<()>
{
    check_clone_detection(3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_one_master_the_copy_is_noticed_when_the_replaced_agent_returns() -> anyhow::Result<()>
{
    check_clone_detection(1).await
}

/// Checks clone detection on a cluster of `masters` masters. A restarted minion must not count as a
/// clone. A real copy must be reported, and its jobs must wait until an operator accepts the key
/// again.
async fn check_clone_detection(masters: usize) -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(masters, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &mut test_cluster.cluster.fleet;
    let data = fleet.minions[0].data().display().to_string();
    let config = fleet.minions[0].config().display().to_string();
    let program = fleet.binaries().minion.clone();
    let environment = fleet.minions[0].environment.clone();

    // Restart the minion as after a power cut: the old process's sessions are still open when the
    // new process connects. This is not a clone.
    let first = fleet.minions[0].process.take().context("it runs")?;
    first.freeze();
    shell.run(&format!("cp -a {data} {data}.copy && rm {data}/lock"))?;
    fleet.start_minion(0)?;
    shell.retry("salt minion-1 test.ping")?;
    first.kill();
    ensure!(!shell.run("salt minion-1 cmd.run true && saltern minion list")?.contains("cloned"));

    // Now run a second minion on the copied directory.
    let arguments =
        ["run", "-c", &config, "--data-dir", &format!("{data}.copy")].map(str::to_owned);
    let copy = Process::start(
        "copy",
        &program,
        &arguments,
        format!("{data}.copy").as_ref(),
        &environment,
    )?;

    shell.retry("saltern minion list | grep 'minion-1  *cloned'")?;
    shell.check_output(
        "saltern doctor --no-local",
        1,
        &["minion-1: minions: cloned", "key accept --fingerprint"],
    )?;

    // The clone also appears in the metrics and in the event stream.
    let token = shell.run("saltern token create metrics --role viewer")?;
    let events = format!("{}?from=1.0", StreamEvents::PATH);
    for (path, part) in
        [("/metrics", "saltern_minions_cloned 1"), (events.as_str(), r#""act":"cloned""#)]
    {
        let head = format!("GET {path} HTTP/1.1\r\nAuthorization: Bearer {token}");
        let poll = async {
            while !crate::security::permissions::raw_http_request(&test_cluster, &head, "")
                .await?
                .contains(part)
            {}
            anyhow::Ok(())
        };
        tokio::time::timeout(saltern_jepsen::real::SETTLE_TIMEOUT, poll)
            .await
            .with_context(|| path.to_owned())??;
    }

    // A job for the cloned minion waits, and accepting the key by name does not release it.
    let jid = shell
        .run(r#"saltern run minion-1 --queue 1h --async cmd.run "echo ran >> $LAB/ran" | grep -o '[0-9]\{20\}'"#)?;
    shell.check_output(
        "saltern key accept --all --include-decided; saltern key accept minion-1; true",
        0,
        &["accepted and cloned"],
    )?;
    shell.check_output(&format!("saltern job why {jid}"), 0, &["waiting", "cloned"])?;
    shell.check_output(
        &format!("saltern job why {jid} minion-1 && test ! -e $LAB/ran"),
        0,
        &["cloned", "stop the minion on the duplicate machine"],
    )?;

    // After the copy is stopped and the key is accepted by fingerprint, the job runs once.
    copy.kill();
    shell.run(&format!(
        "saltern key accept --fingerprint $(saltern-minion fingerprint -c {config})"
    ))?;
    shell.retry(&format!("salt-run jobs.exit_success {jid} | grep True"))?;
    assert_eq!(shell.run("saltern minion list | grep cloned; cat $LAB/ran")?, "ran");
    Ok(())
}
