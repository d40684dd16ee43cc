//! Recovery after the disks of two of three masters are lost for good.
//!
//! The surviving master reports which log entries it holds and what it cannot know. It then
//! continues alone with every entry that it held, and the minions reconnect. A lost master that
//! returns is refused.

use crate::support::backup_steps::{WriteLoad, master_command, shell_job};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    ChangeSetting, Endpoint, ListKeys, ListSettings, ShowClusterStatus,
};
use saltern_fleet::jobs;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::faults::FAULTS;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_wire::Value;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

/// The injected faults (`POINT=abort@N` aborts the Nth time that the code passes `POINT`) that make
/// `recover apply` crash: once before it starts to write, and before and after each of its two
/// writes.
const CRASH_POINTS: [&str; 5] = [
    "log.append.before=abort@1",
    "log.sync.after=abort@1",
    "log.sync.before=abort@2",
    "log.sync.after=abort@2",
    "mark.write.after=abort@1",
];

/// Extracts the machine-readable report from the output of `recover plan`. Returns the report as
/// text and as parsed JSON.
fn parse_report(plan: &str) -> anyhow::Result<(String, Value)> {
    let line =
        plan.lines().find_map(|line| line.strip_prefix("report ")).context("there is a report")?;
    Ok((line.to_owned(), serde_json::from_str(line)?))
}

/// Copies a directory recursively.
fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?
        } else {
            _ = std::fs::copy(entry.path(), target)?
        }
    }
    Ok(())
}

/// Returns the arguments of `saltern-master recover apply` for the cluster with id `cluster`,
/// including those that supply the root key.
fn apply_arguments(test_cluster: &RealCluster, cluster: &str) -> Vec<String> {
    let arguments = ["recover", "apply", "--confirm", cluster].map(str::to_owned);
    arguments.into_iter().chain(test_cluster.cluster.fleet.root_key_arguments()).collect()
}

/// Checks that `recover apply` can be repeated with the same result after the injected fault `spec`
/// has crashed it. Works on a copy of the data directory of the master with index `survivor`.
/// `cluster` is the cluster's id.
fn check_apply_survives_crash(
    test_cluster: &RealCluster,
    survivor: usize,
    spec: &str,
    cluster: &str,
) -> anyhow::Result<()> {
    let data = test_cluster.cluster.fleet.masters[survivor].data();
    let twin = data.with_file_name("twin");
    copy_dir(&data, &twin)?;
    let dir = twin.display().to_string();
    let mut apply = apply_arguments(test_cluster, cluster);
    apply.extend(["--data-dir".into(), dir.clone()]);
    let apply: Vec<&str> = apply.iter().map(String::as_str).collect();

    // Run the command with the fault armed, so that it aborts.
    let mut dying = Command::new(&test_cluster.cluster.fleet.binaries().master);
    dying
        .args(&apply)
        .arg("-c")
        .arg(test_cluster.cluster.fleet.masters[survivor].config())
        .env(FAULTS, spec);
    let died = dying.output()?;
    ensure!(died.status.code().is_none(), "{spec}: it did not die: {}", describe_output(&died));

    // The directory must still be consistent, and a second attempt must succeed.
    let checked = master_command(test_cluster, survivor, &["check", "--data-dir", &dir])?;
    ensure!(checked.status.success(), "{spec}: {}", describe_output(&checked));
    let again = master_command(test_cluster, survivor, &apply)?;
    ensure!(again.status.success(), "{spec}: {}", describe_output(&again));
    ensure!(
        String::from_utf8_lossy(&again.stdout).contains("generation 2"),
        "{spec}: {}",
        describe_output(&again)
    );
    Ok(std::fs::remove_dir_all(&twin)?)
}

/// Sends the head of a PUT request for `path`, and returns the connection once the master asks for
/// the body of `body_len` bytes. By then the master has caught up with the majority, so it appends
/// the write to its log even if it loses that majority now.
async fn begin_write(
    socket: &Path,
    path: &str,
    body_len: usize,
) -> anyhow::Result<BufReader<UnixStream>> {
    let mut connection = BufReader::new(UnixStream::connect(socket).await?);
    let head = format!(
        "PUT {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {body_len}\r\nexpect: 100-continue\r\n\r\n"
    );
    connection.write_all(head.as_bytes()).await?;

    let mut response = String::new();
    connection.read_line(&mut response).await?;
    connection.read_line(&mut response).await?;
    ensure!(response == "HTTP/1.1 100 Continue\r\n\r\n", "{response}");
    Ok(connection)
}

/// Loses two of three masters for good, and rebuilds the cluster from the survivor with
/// `recover plan` and `recover apply`. Recovery starts a new generation of the cluster, which shuts
/// out the lost masters.
///
/// Exit code 75 means a temporary failure, and 64 a usage error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_quorum_is_recovered_with_every_entry_that_the_survivor_held() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 2).await?;
    let writer = WriteLoad::start(&test_cluster, &[0, 1, 2]);
    writer.wait_for(30).await?;
    let acknowledged = writer.stop().await?;
    let survivor = test_cluster.leader(0).await?;
    let lost: Vec<usize> = (0..3).filter(|number| *number != survivor).collect();
    let keys = test_cluster.cluster.client(survivor).send(ListKeys).await?.value;

    // Make one more write that reaches only the survivor's disk. The client never learns its
    // outcome.
    let unacknowledged_value = serde_json::json!(99_999);
    let body = unacknowledged_value.to_string();
    let socket = test_cluster.cluster.fleet.masters[survivor].socket();
    let mut request =
        begin_write(&socket, &ChangeSetting { name: "job_ttl_ms".into() }.path(), body.len())
            .await?;
    for number in &lost {
        let process =
            test_cluster.cluster.fleet.masters[*number].process.as_ref().context("it runs")?;
        ensure!(process.freeze_and_wait(SETTLE_TIMEOUT).await, "it does not stop");
    }

    request.write_all(body.as_bytes()).await?;
    let mut status = String::new();
    _ = tokio::time::timeout(Duration::from_secs(3), request.read_line(&mut status)).await;
    ensure!(!status.contains("200"), "it was acknowledged");

    for number in &lost {
        test_cluster.kill_master(*number)?;
        // Set the directory aside, so that the lost master can return with it later.
        let data = test_cluster.cluster.fleet.masters[*number].data();
        move_path(&data, data.with_file_name("returns"))?;
    }

    // `recover plan` is refused while the master runs. Once the master is stopped, the plan lists
    // the entries that it holds, those that recovery brings back, and what it cannot know.
    let running = master_command(&test_cluster, survivor, &["recover", "plan"])?;
    ensure!(running.status.code() == Some(75), "{}", describe_output(&running));

    test_cluster.kill_master(survivor)?;
    let planned = master_command(&test_cluster, survivor, &["recover", "plan"])?;
    ensure!(planned.status.success(), "{}", describe_output(&planned));

    let plan = String::from_utf8(planned.stdout)?;
    let (line, report) = parse_report(&plan)?;
    let last_index = report["last"].as_u64().context("last")?;
    let committed = report["committed"].as_u64().context("committed")?;
    ensure!(last_index > committed, "the unanswered write is on its disk: {report}");

    // `write.upto` is an upper bound of the write's log index.
    let last_acknowledged_index =
        acknowledged.settings.iter().map(|write| write.upto).max().context("some")?;
    ensure!(
        last_index > last_acknowledged_index,
        "{report}, acknowledged up to {last_acknowledged_index}"
    );

    for expected in [
        "1 of 3 voters",
        "also kept",
        &format!("all log entries up to {last_index}"),
        &format!("after log entry {last_index}"),
        "no survivor knows",
        "generation 2",
    ] {
        ensure!(plan.contains(expected), "{expected:?} is not in:\n{plan}");
    }

    // Given the report of a second voter, the plan sees a majority and finds recovery unnecessary.
    let mut other = report.clone();

    // Each entry of `voters` begins with the voter's id.
    let voter_ids =
        report["voters"].as_array().context("voters")?.iter().map(|voter| voter[0].clone());
    other["master"] =
        voter_ids.into_iter().find(|id| *id != report["master"]).context("another")?;
    other["last"] = (last_index - 1).into();
    let both = master_command(
        &test_cluster,
        survivor,
        &["recover", "plan", "--report", &other.to_string()],
    )?;
    ensure!(
        String::from_utf8_lossy(&both.stdout).contains("not needed"),
        "{} {line}",
        describe_output(&both)
    );

    // `recover apply` requires the right cluster id. It is safe to kill at any time and to repeat.
    let cluster = report["cluster"].as_str().context("its id")?.to_owned();
    let apply = |cluster: &str| {
        let arguments = apply_arguments(&test_cluster, cluster);
        master_command(
            &test_cluster,
            survivor,
            &arguments.iter().map(String::as_str).collect::<Vec<_>>(),
        )
    };
    let wrong = apply(&"0".repeat(cluster.len()))?;
    ensure!(
        wrong.status.code() == Some(64) && describe_output(&wrong).contains(&cluster),
        "{}",
        describe_output(&wrong)
    );
    for spec in CRASH_POINTS {
        check_apply_survives_crash(&test_cluster, survivor, spec, &cluster)?;
    }

    let applied = apply(&cluster)?;
    ensure!(applied.status.code() == Some(0), "{}", describe_output(&applied));
    let again = apply(&cluster)?;
    ensure!(
        again.status.code() == Some(64) && describe_output(&again).contains("the only voter"),
        "{}",
        describe_output(&again)
    );

    let checked = master_command(&test_cluster, survivor, &["check"])?;
    ensure!(checked.status.success(), "{}", describe_output(&checked));

    // The survivor serves every entry that it held, including the unacknowledged write, and the
    // minions reconnect.
    test_cluster.start_master(survivor)?;
    let status = test_cluster.cluster.wait_for_serving(survivor, SETTLE_TIMEOUT).await?;

    // The master list is the first one of generation 2.
    ensure!(status.master_list == (2, 1) && status.members.len() == 1, "{status:?}");
    ensure!(
        status.cluster.to_string() == cluster
            && status.ca_fingerprint.to_string() == test_cluster.cluster.ca_fingerprint
    );

    let mut client = test_cluster.cluster.client(survivor);
    let settings = client.send(ListSettings.undecoded()).await?.value;
    ensure!(
        settings["job_ttl_ms"] == unacknowledged_value,
        "the unacknowledged write is gone: {settings}"
    );
    for write in &acknowledged.jobs {
        jobs::look_up(&mut client, write.value)
            .await
            .with_context(|| format!("{write:?} is lost"))?;
    }

    let after = client.send(ListKeys).await?.value;
    ensure!(after == keys, "{after:?}");
    test_cluster.cluster.wait_for_connected(survivor, 2).await?;
    let view = jobs::run(&mut client, &jobs::for_all("test.ping", &[]), SETTLE_TIMEOUT).await?;
    ensure!(view.returns.len() == 2, "{view:?}");

    check_lost_masters_are_refused(&mut test_cluster, survivor, &lost).await?;

    // New masters can join, and get new ids.
    let known = test_cluster.cluster.client(survivor).send(ShowClusterStatus).await?.value;
    ensure!(known.members.len() == 1, "{known:?}");

    let token = test_cluster.saltern(&[survivor], &["cluster", "join-token", "--uses", "2"])?;
    let token = String::from_utf8(token.stdout)?.trim().to_owned();
    for number in &lost {
        test_cluster.cluster.fleet.join(*number, &token)?;
        test_cluster.start_master(*number)?;
    }

    test_cluster.cluster.wait_for_voters(3).await?;
    let status = test_cluster.cluster.client(lost[0]).send(ShowClusterStatus).await?.value;
    let fresh = status.members.iter().filter(|member| member.id.0 > 1000).count();
    ensure!(fresh == 2, "{status:?}");
    Ok(())
}

/// Checks that lost masters which return with their old disks can do no harm.
///
/// A lost master cannot rejoin under its old name. Even if the lost masters form a majority of the
/// old cluster, minions that have connected to the survivor do not obey them. They exit as soon as
/// they reach the survivor.
async fn check_lost_masters_are_refused(
    test_cluster: &mut RealCluster,
    survivor: usize,
    lost: &[usize],
) -> anyhow::Result<()> {
    for number in lost {
        let data = test_cluster.cluster.fleet.masters[*number].data();
        copy_dir(&data.with_file_name("returns"), &data)?;
    }

    let rejoined = master_command(test_cluster, lost[0], &["rejoin", "--force"])?;
    ensure!(!rejoined.status.success(), "{}", describe_output(&rejoined));
    let data = test_cluster.cluster.fleet.masters[lost[0]].data();
    std::fs::remove_dir_all(&data)?;
    copy_dir(&data.with_file_name("returns"), &data)?;

    // Freeze the survivor, so that no master informs the lost ones that they are outdated. Only the
    // minions know of the newer generation then.
    test_cluster.cluster.fleet.masters[survivor].process.as_ref().context("it runs")?.freeze();
    for number in lost {
        test_cluster.start_master(*number)?;
    }

    test_cluster
        .cluster
        .wait_for_serving(lost[0], SETTLE_TIMEOUT)
        .await
        .context("the lost masters should form a quorum of the old cluster")?;
    let mark = test_cluster.dir.path().join("mark");
    let command = shell_job("*", &format!("echo ran >> {}", mark.display()), 1_000);
    let view =
        jobs::run(&mut test_cluster.cluster.client(lost[0]), &command, SETTLE_TIMEOUT).await?;
    ensure!(
        view.returns.is_empty() && view.missing.len() == 2,
        "minions obeyed lost masters: {view:?}"
    );
    ensure!(!mark.exists(), "a lost master's job ran");

    // Once thawed, the survivor shows the lost masters the master list of the newer generation, and
    // they exit.
    test_cluster.cluster.fleet.masters[survivor].process.as_ref().context("it runs")?.thaw();

    for number in lost {
        let process = test_cluster.cluster.fleet.masters[*number]
            .process
            .as_mut()
            .context("it was started")?;
        let exit = process.wait(SETTLE_TIMEOUT).await.context("a lost master did not exit")?;

        // Exit code 77 means permission denied.
        ensure!(exit.status.code() == Some(77), "{:?}: {:?}", exit.status, exit.last_lines);
        test_cluster.cluster.fleet.masters[*number].process = None;
    }

    let status = test_cluster.cluster.client(survivor).send(ShowClusterStatus).await?.value;
    ensure!(status.members.len() == 1 && status.quorum, "{status:?}");
    for number in lost {
        std::fs::remove_dir_all(test_cluster.cluster.fleet.masters[*number].data())?;
    }

    let view = jobs::run(
        &mut test_cluster.cluster.client(survivor),
        &jobs::for_all("test.ping", &[]),
        SETTLE_TIMEOUT,
    )
    .await?;
    ensure!(view.returns.len() == 2, "{view:?}");
    Ok(())
}
