//! Tests of backup and restore.
//!
//! A backup taken under load holds the replicated state at exactly one log index, and a cluster
//! restored from it has that state and nothing else. Minions that have connected to the restored
//! cluster no longer obey the masters of the former one.

use crate::support::backup_steps::{
    self, AcknowledgedWrites, WriteLoad, check_former_masters_are_refused, master_command,
    restore_backup, save_backup, shell_job,
};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    Endpoint, ListJobs, ListKeys, ListMine, ListSettings, ShowClusterStatus,
};
use saltern_api_types::query::{JobListQuery, MineQuery};
use saltern_api_types::{ClusterStatus, JobView};
use saltern_fleet::jobs;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT, describe_output};
use saltern_wire::job::Progress;
use saltern_wire::target::Target;
use saltern_wire::{JobId, Value};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The parts of the replicated state that operators read, for comparison before and after a
/// restore.
#[derive(Debug, PartialEq)]
struct VisibleState {
    /// The minion id, state and fingerprint of each key.
    keys: Vec<(String, String, String)>,
    /// The function and the returns of each job.
    jobs: BTreeMap<JobId, Value>,
    /// The minion id, function and value of each mine entry.
    mine: Vec<(String, String, Value)>,
}

impl VisibleState {
    /// Reads all keys, all jobs and the mine values named `fact` from the master with index
    /// `master`.
    async fn read_from(test_cluster: &RealCluster, master: usize) -> anyhow::Result<Self> {
        let mut client = test_cluster.cluster.client(master);
        let keys = client.send(ListKeys).await?.value;
        let mut visible = Self { keys: Vec::new(), jobs: BTreeMap::new(), mine: Vec::new() };
        for key in keys {
            visible.keys.push((
                key.minion.to_string(),
                format!("{:?}", key.state),
                key.fingerprint.to_string(),
            ));
        }

        // Page through all jobs.
        let mut before = None;
        loop {
            let query = JobListQuery { limit: Some(100), before, ..JobListQuery::default() };
            let page = client.send(ListJobs.query(&query)).await?.value;
            for summary in &page.jobs {
                let view: JobView = jobs::look_up(&mut client, summary.jid).await?;
                visible.jobs.insert(summary.jid, returns_of(&view));
            }

            before = page.jobs.last().map(|summary| summary.jid);
            if page.jobs.len() < 100 {
                break;
            }
        }

        for entry in
            client.send(ListMine.query(&MineQuery::new(Target::glob("*"), "fact"))).await?.value
        {
            visible.mine.push((entry.minion.to_string(), entry.function, entry.value));
        }

        Ok(visible)
    }
}

/// Returns a job's function and each minion's return as JSON. The name of the master that received
/// a return is left out, because that master belongs to another cluster after a restore.
fn returns_of(view: &JobView) -> Value {
    let to_json = |returned: &saltern_api_types::ReturnView| {
        serde_json::json!([returned.value, returned.retcode, returned.success, returned.state])
    };
    let all: BTreeMap<String, Value> = view
        .returns
        .iter()
        .map(|(minion, returned)| (minion.to_string(), to_json(returned)))
        .collect();
    serde_json::json!({ "function": view.summary.function, "returns": all })
}

/// Takes a backup during writes, restores it into a new cluster, and checks that the cluster has
/// exactly the writes from before the backup.
///
/// `revision` is the backup's log index. Each write was committed at an index above `write.after`
/// and at most `write.upto`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_taken_under_load_is_restored_on_fresh_directories_and_minions_follow()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 2,
        ..RealClusterOptions::default()
    })
    .await?;
    let mut client = test_cluster.cluster.client(0);

    // Put a value into the mine, so that the backup has one.
    let send = {
        let mut send = jobs::job(
            saltern_wire::target::TargetKind::Glob,
            "minion-1",
            "mine.send",
            &["fact".into()],
        );

        send.arguments.push("echo something".into());
        send.keywords.insert("mine_function".into(), "cmd.run".into());
        send
    };

    jobs::run(&mut client, &send, SETTLE_TIMEOUT).await?;

    // Leave a job open that its minion has not received. It must not run after the restore.
    test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let mark = test_cluster.dir.path().join("mark");
    let open = jobs::submit(
        &mut client,
        &shell_job("minion-2", &format!("echo ran >> {}", mark.display()), 600_000),
    )
    .await?;

    // Take the backup while settings and jobs are being written through all masters.
    let writer = WriteLoad::start(&test_cluster, &[0, 1, 2]);
    writer.wait_for(20).await?;
    let archive = test_cluster.dir.path().join("backup.archive");
    let revision = save_backup(&test_cluster, &[1], &archive)?;
    writer.wait_for(20).await?;
    let acknowledged = writer.stop().await?;
    ensure!(
        acknowledged.settings.iter().any(|write| write.after >= revision),
        "no write came after the backup"
    );
    ensure!(
        acknowledged.jobs.iter().any(|write| write.upto <= revision),
        "no job came before the backup"
    );
    let before = VisibleState::read_from(&test_cluster, 0).await?;

    // Build a new cluster on empty data directories: restore the first master and join the others.
    for number in 0..3 {
        test_cluster.kill_master(number)?;
        let data = test_cluster.cluster.fleet.masters[number].data();
        move_path(&data, data.with_file_name("former"))?;
    }

    let restored = restore_backup(&test_cluster, 0, &archive)?;
    let (_, cancelled) = restored.split_once("unfinished jobs: ").context("no count of jobs")?;
    ensure!(!cancelled.starts_with('0'), "{restored}");
    ensure!(restored.contains(&format!("ended           job {}", open.jid)), "{restored}");
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    let token = test_cluster.cluster.join_token(2).await?;
    for number in 1..3 {
        test_cluster.cluster.fleet.join(number, &token)?;
        test_cluster.start_master(number)?;
    }

    test_cluster.cluster.wait_for_voters(3).await?;
    for number in 0..3 {
        check_restored(&test_cluster, number, &acknowledged, revision, &before, open.jid).await?;
    }

    // The minions reconnect by themselves, and the open job does not run.
    test_cluster.cluster.fleet.start_minion(1)?;
    for number in 0..3 {
        test_cluster.cluster.wait_for_connected(number, 2).await?;
    }

    let view = jobs::run(
        &mut test_cluster.cluster.client(2),
        &jobs::for_all("test.ping", &[]),
        SETTLE_TIMEOUT,
    )
    .await?;
    ensure!(view.returns.len() == 2, "{view:?}");
    ensure!(!mark.exists(), "a job that was open when the backup was taken ran again");

    check_former_masters_are_refused(&mut test_cluster, 2).await?;
    ensure!(!mark.exists(), "the former masters ran the cancelled job");
    Ok(())
}

/// Checks that the restored master with index `master` has every write that was acknowledged up to
/// log index `revision`, and no later write.
///
/// Each write was committed at an index above `write.after` and at most `write.upto`. `before` is
/// the state of the former cluster after the load ended. `open` is a job that was open in the
/// backup and must now be cancelled.
async fn check_restored(
    test_cluster: &RealCluster,
    master: usize,
    acknowledged: &AcknowledgedWrites,
    revision: u64,
    before: &VisibleState,
    open: JobId,
) -> anyhow::Result<()> {
    let mut client = test_cluster.cluster.client(master);

    // The load wrote increasing values, so the restored value shows which writes are included.
    let settings = client.send(ListSettings.undecoded()).await?.value;
    let value = settings["job_ttl_ms"].as_u64().context("a number")?;
    for write in &acknowledged.settings {
        ensure!(
            write.upto > revision || write.value <= value,
            "{write:?} is lost at {revision}: {value}"
        );
        ensure!(
            write.after < revision || write.value > value,
            "{write:?} came after {revision}: {value}"
        );
    }

    // Keys and mine are unchanged, and exactly the jobs from before the backup exist.
    let after = VisibleState::read_from(test_cluster, master).await?;
    ensure!(after.keys == before.keys && after.mine == before.mine, "{after:?} is not {before:?}");
    for write in &acknowledged.jobs {
        let restored = after.jobs.contains_key(&write.value);
        ensure!(restored || write.upto > revision, "{write:?} is lost at {revision}");
        ensure!(!restored || write.after < revision, "{write:?} came after {revision}");
    }

    for (jid, restored) in &after.jobs {
        let original =
            before.jobs.get(jid).with_context(|| format!("the job {jid} was never there"))?;

        // Returns recorded after the backup are missing, but every restored return must match the
        // original.
        for (minion, returned) in restored["returns"].as_object().context("a map")? {
            ensure!(
                original["returns"][minion] == *returned,
                "{jid}: {minion} returned {returned}, once {original}"
            );
        }
    }

    let cancelled = jobs::look_up(&mut client, open).await?;
    let states: Vec<_> = cancelled.missing.iter().map(|missing| missing.state).collect();
    ensure!(states == [Progress::Cancelled], "{cancelled:?}");

    let status = client.send(ShowClusterStatus).await?.value;

    // The master list's version begins with the cluster's generation, which the restore has raised.
    ensure!(status.master_list.0 == 1001 && status.jobs_open == 0, "{status:?}");
    Ok(())
}

/// Checks that a refused restore did not create the data directory.
fn ensure_not_created(data: &Path) -> anyhow::Result<()> {
    ensure!(!data.exists(), "{} exists", data.display());
    Ok(())
}

/// Checks scheduled backups, and that a restore writes nothing unless the archive, the root key and
/// the target directory are all in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_or_truncated_backup_is_refused_before_anything_is_written() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let backups = dir.path().join("scheduled");
    let master_extra =
        format!("backup_dir: {}\nbackup_every_seconds: 1\nbackup_keep: 2\n", backups.display());
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let archive = dir.path().join("archive");
    let revision = save_backup(&test_cluster, &[0], &archive)?;
    ensure!(revision > 0);

    // An existing archive is not overwritten: exit code 64 (usage error).
    let again = test_cluster.saltern(&[0], &["backup", "save", &archive.display().to_string()])?;
    ensure!(
        again.status.code() == Some(64),
        "an archive is not overwritten: {}",
        describe_output(&again)
    );

    // Of the scheduled backups the newest two are retained, and the status shows their age.
    let writer = WriteLoad::settings_only(&test_cluster, &[0]);

    let rotated = |status: &ClusterStatus| {
        status.backup.as_ref().is_some_and(|backup| {
            backup.kept == 2
                && backup.failure.is_none()
                && backup.age_seconds.is_some()
                && backup.log_index.is_some()
        })
    };

    let status =
        test_cluster.cluster.wait(0, "two scheduled backups", ShowClusterStatus, rotated).await?;
    writer.stop().await?;
    let newest =
        backups.join(status.backup.and_then(|backup| backup.newest).context("it has a name")?);
    let verified = test_cluster.saltern(&[0], &["backup", "verify", &newest.display().to_string()]);

    // The schedule may have deleted the file by now. If the file still exists it must be intact,
    // because a backup gets its final name only when it is complete.
    let verified = verified?;
    ensure!(verified.status.success() || !newest.exists(), "{}", describe_output(&verified));

    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;

    let intact = std::fs::read(&archive)?;
    let damaged_file = dir.path().join("bent");

    // Both `verify` and `restore` must refuse every kind of damaged archive, with exit code 65
    // (corrupt data).
    let mut damaged_archives: Vec<(String, Vec<u8>)> =
        vec![("another file".into(), b"hello".repeat(99))];
    for thousandths in [1, 999] {
        let at = (intact.len() * thousandths / 1000).min(intact.len() - 1);
        let mut flipped = intact.clone();
        flipped[at] ^= 4;
        damaged_archives.push((format!("a bit of byte {at}"), flipped));
        damaged_archives.push((format!("cut at byte {at}"), intact[..at].to_vec()));
    }

    damaged_archives.push(("trailing bytes".into(), [intact.as_slice(), b"x"].concat()));
    for (what, bytes) in damaged_archives {
        std::fs::write(&damaged_file, bytes)?;
        let verified = test_cluster
            .saltern(&[0], &["backup", "verify", &damaged_file.display().to_string()])?;
        ensure!(verified.status.code() == Some(65), "{what}: {}", describe_output(&verified));
        let output = backup_steps::try_restore(&test_cluster, 0, &damaged_file, None, None)?;
        ensure!(output.status.code() == Some(65), "{what}: {}", describe_output(&output));
        ensure!(
            describe_output(&output).contains("nothing was written"),
            "{what}: {}",
            describe_output(&output)
        );
        ensure_not_created(&data)?;
    }

    // A root key file that cannot be decrypted is refused with exit code 77 (permission denied).
    let text = std::fs::read_to_string(&test_cluster.cluster.fleet.root_key_arguments()[1])?;
    std::fs::write(&damaged_file, text.replace("\"salt\":\"", "\"salt\":\"00"))?;
    let output = backup_steps::try_restore(&test_cluster, 0, &archive, Some(&damaged_file), None)?;
    ensure!(output.status.code() == Some(77), "{}", describe_output(&output));
    ensure_not_created(&data)?;

    // A restore refuses a directory that is not empty with exit code 78 (configuration error),
    // unless the marker file `restoring` shows that an interrupted restore left the files there.
    std::fs::create_dir_all(data.join("state").join("state-1"))?;
    std::fs::write(data.join("state").join("CURRENT"), "torn")?;
    let output = backup_steps::try_restore(&test_cluster, 0, &archive, None, None)?;
    ensure!(
        output.status.code() == Some(78) && describe_output(&output).contains("not empty"),
        "{}",
        describe_output(&output)
    );
    std::fs::write(data.join("restoring"), "interrupted")?;

    // A restore that crashes at any of these points leaves no usable data directory.
    // `point=abort@n` aborts the process the nth time that it reaches the point.
    for crash_point in [
        "log.sync.before=abort@1",
        "log.sync.after=abort@2",
        "log.sync.after=abort@3",
        "mark.write.after=abort@1",
    ] {
        let died = backup_steps::try_restore(&test_cluster, 0, &archive, None, Some(crash_point))?;
        ensure!(
            died.status.code().is_none(),
            "{crash_point}: it did not die: {}",
            describe_output(&died)
        );
        ensure!(
            !data.join("master.json").exists(),
            "{crash_point}: it counts as a master's directory"
        );
    }

    // A complete restore then succeeds, and cannot be repeated over its own result.
    restore_backup(&test_cluster, 0, &archive)?;
    let again = backup_steps::try_restore(&test_cluster, 0, &archive, None, None)?;
    ensure!(
        again.status.code() == Some(78),
        "over a master's directory: {}",
        describe_output(&again)
    );

    let checked = master_command(&test_cluster, 0, &["check"])?;
    ensure!(checked.status.success(), "{}", describe_output(&checked));
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, Duration::from_secs(60)).await?;
    Ok(())
}
