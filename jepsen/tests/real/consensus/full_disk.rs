//! Tests of a master whose disk is full or read-only. It rejects writes with a clear error, nothing
//! is lost, and the other masters continue. Freeing space is enough for it to recover.
//!
//! The first two tests need no privileges, because they configure a reserve that exceeds the free
//! space. The others mount a small file system in their own mount namespace.

use crate::support::namespace;
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListSettings};
use saltern_fleet::jobs;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_wait::Wait;
use saltern_wire::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The maximum time for a master to react by itself, for example to notice a full disk or to exit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The size of the small test file system, in MiB. The write-ahead log alone preallocates about 70
/// MiB.
const VOLUME_MIB: u64 = 320;

/// The free space left on the full test file system, in bytes. It is less than an eighth of the 32
/// MiB that the masters are configured to keep free.
const FULL_DISK_FREE_BYTES: u64 = 3 * 1024 * 1024 / 2;

/// The time for which a master is paused. Its maintenance task flushes the tables every 30 s, so a
/// flush is due when the master resumes.
const PAUSE_DURATION: Duration = Duration::from_secs(31);

/// A cluster of three masters to which the test writes increasing values of one setting.
struct Fixture {
    test_cluster: RealCluster,
    /// The last acknowledged value of the setting `job_ttl_ms`.
    value: u64,
}

impl Fixture {
    async fn new() -> anyhow::Result<Self> {
        let master_extra = "disk_reserve_mib: 32\n".to_owned();
        let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
            masters: 3,
            minions: 1,
            master_extra,
            ..RealClusterOptions::default()
        })
        .await?;
        Ok(Self { test_cluster, value: 60_000 })
    }

    /// Increments the cluster setting `job_ttl_ms` `count` times through any of these `masters`,
    /// retrying each write until it is acknowledged.
    async fn write(&mut self, masters: &[usize], count: u64) -> anyhow::Result<()> {
        let mut client = self.test_cluster.cluster.client_of(masters);
        for _ in 0..count {
            let mut attempts_left = 60;
            let value = serde_json::json!(self.value + 1);
            while let Err(error) =
                client.send(ChangeSetting { name: "job_ttl_ms".into() }.body(&value)).await
            {
                attempts_left -= 1;
                ensure!(attempts_left > 0, "{error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            self.value += 1;
        }
        Ok(())
    }

    /// Waits until `master` has the last acknowledged value of the setting `job_ttl_ms`.
    async fn wait_for_latest_value(&mut self, master: usize) -> anyhow::Result<()> {
        let value = serde_json::json!(self.value);
        let newest = move |settings: &Value| settings["job_ttl_ms"] == value;
        self.test_cluster
            .cluster
            .wait(master, "the newest value", ListSettings.undecoded(), newest)
            .await?;
        Ok(())
    }

    /// Checks that a write through `master` fails because the disk of master-2 is full. The CLI
    /// must exit with 75 and name master-2, its data directory and the remedy.
    fn expect_disk_full_error(&self, master: usize) -> anyhow::Result<()> {
        let output =
            self.test_cluster.saltern(&[master], &["config", "set", "job_ttl_ms", "70000"])?;
        let printed = describe_output(&output);
        ensure!(output.status.code() == Some(75), "{printed}");

        let member = &self.test_cluster.cluster.fleet.masters[1];
        for expected in [
            &format!("disk space on {} is exhausted", member.name),
            &member.data().display().to_string(),
            "free up space",
        ] {
            ensure!(printed.contains(expected), "it does not say {expected:?}: {printed}");
        }
        Ok(())
    }

    /// Waits until a write through `master` fails with the full-disk error. After a timeout,
    /// returns the result of one last check.
    async fn wait_for_disk_full_error(&self, master: usize) -> anyhow::Result<()> {
        let wait = Wait::new("the error of a full disk").within(TIMEOUT);
        wait.every(Duration::from_millis(200))
            .until_ok(async || self.expect_disk_full_error(master))
            .await
    }

    /// Waits until `saltern` with `arguments` prints `expected` through `master`.
    async fn wait_for_output(
        &self,
        master: usize,
        arguments: &str,
        expected: &str,
    ) -> anyhow::Result<()> {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let check = async || -> anyhow::Result<()> {
            let printed = describe_output(&self.test_cluster.saltern(&[master], &arguments)?);
            ensure!(printed.contains(expected), "it does not say {expected:?}: {printed}");
            Ok(())
        };
        Wait::new("the expected output").within(TIMEOUT).until_ok(check).await
    }

    /// Waits until `master` names the disk of master-2 first, and counts on no further failure.
    async fn wait_for_full_disk_to_be_named(&self, master: usize) -> anyhow::Result<()> {
        let check = async || -> anyhow::Result<()> {
            let doctor = self.test_cluster.saltern(&[master], &["doctor", "--no-local"])?;
            let is_first = doctor.stdout.starts_with(b"ERROR  master-2: disk: only ");
            ensure!(is_first, "{}", describe_output(&doctor));
            Ok(())
        };
        Wait::new("the full disk to be named").within(TIMEOUT).until_ok(check).await?;

        let tolerance = "failure tolerance: 0 (the disk of master-2 is full)";
        self.wait_for_output(master, "cluster status", tolerance).await
    }

    /// Tries to make `candidate` the leader by killing and restarting the current leader, up to
    /// four times. Succeeds even if another master still leads.
    async fn try_to_elect(&mut self, candidate: usize) -> anyhow::Result<()> {
        for _ in 0..4 {
            let leader = self.test_cluster.leader(candidate).await?;
            if leader == candidate {
                return Ok(());
            }

            self.test_cluster.kill_master(leader)?;
            self.write(&[candidate], 1).await?;
            self.test_cluster.start_master(leader)?;
            self.test_cluster.cluster.wait_for_voters(3).await?;
        }
        Ok(())
    }

    /// Waits until `master` exits by itself, and returns its exit code and last log lines.
    async fn wait_for_exit(&mut self, master: usize) -> anyhow::Result<(Option<i32>, String)> {
        let process =
            self.test_cluster.cluster.fleet.masters[master].process.as_mut().context("it runs")?;
        let exit = process.wait(TIMEOUT).await.context("the master did not exit")?;
        self.test_cluster.cluster.fleet.masters[master].process = None;
        Ok((exit.status.code(), exit.last_lines.join("\n")))
    }
}

/// Checks that a master whose free space is below its configured reserve rejects writes, keeps
/// running, and catches up later. `fixture.write` takes the masters to use and the number of
/// writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_below_its_disk_reserve_rejects_writes_while_the_others_continue()
-> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    fixture.write(&[0, 1, 2], 5).await?;
    fixture.test_cluster.kill_master(1)?;
    let config = fixture.test_cluster.cluster.fleet.masters[1].config();
    let text = std::fs::read_to_string(&config)?;

    // Restart one master with a reserve that is larger than the free space of any disk.
    std::fs::write(&config, text.replace("disk_reserve_mib: 32", "disk_reserve_mib: 1000000000"))?;
    fixture.test_cluster.start_master(1)?;
    fixture.wait_for_disk_full_error(1).await?;

    for master in [0, 1] {
        fixture.wait_for_full_disk_to_be_named(master).await?;
    }
    fixture.write(&[0, 2], 20).await?;
    check_stop_of_a_healthy_master(&mut fixture).await?;
    for number in [0, 2] {
        fixture.wait_for_latest_value(number).await?;
    }

    // The master keeps running while it rejects writes.
    let exit = fixture.test_cluster.cluster.fleet.masters[1]
        .process
        .as_mut()
        .and_then(|process| process.try_wait());
    ensure!(exit.is_none(), "it ended: {exit:?}");

    // The master stored nothing in the meantime. It catches up once its reserve is normal again.
    fixture.test_cluster.kill_master(1)?;
    std::fs::write(&config, text)?;
    fixture.test_cluster.start_master(1)?;
    fixture.wait_for_latest_value(1).await
}

/// Checks that an operator is warned against stopping master-3 while the disk of master-2 is full,
/// and that all messages name that disk once master-3 is stopped anyway.
async fn check_stop_of_a_healthy_master(fixture: &mut Fixture) -> anyhow::Result<()> {
    for (arguments, expected) in [
        ("cluster forecast --lose master-3", "stays available: NO: writes would stop"),
        ("cluster forecast --lose master-3", "their disk is full: master-2"),
        ("cluster drain master-3 --dry-run", "would stop writes; free up disk space on master-2"),
        ("cluster remove master-3 --dry-run", "refused: with master-3 removed, every majority"),
    ] {
        fixture.wait_for_output(0, arguments, expected).await?;
    }

    // A write that is sent before the loss is noticed has an unknown outcome, after a long wait.
    fixture.test_cluster.kill_master(2)?;
    fixture.wait_for_output(0, "cluster forecast --lose master-2", "already unreachable").await?;
    fixture.wait_for_disk_full_error(0).await?;
    fixture.wait_for_full_disk_to_be_named(0).await?;

    fixture.test_cluster.start_master(2)?;
    fixture.write(&[0, 2], 5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_and_the_history_of_a_job_name_a_disk_at_its_reserve() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    test_cluster.kill_master(0)?;

    // With three quarters of its reserve free, a master opens jobs but records no returns.
    let master = &test_cluster.cluster.fleet.masters[0];
    let reserve_mib = (free_bytes(&master.data())? >> 20) * 4 / 3;
    let config = std::fs::read_to_string(master.config())?;
    std::fs::write(master.config(), format!("{config}disk_reserve_mib: {reserve_mib}\n"))?;
    test_cluster.start_master(0)?;

    let named = "less than the reserve";
    shell.retry(&format!("saltern cluster status 2>&1 | grep '{named}'"))?;
    shell.check_output("saltern doctor --no-local", 1, &["master-1: disk: only ", named])?;
    let jid = shell.retry("salt --async '*' test.ping | grep -o '[0-9]\\{20\\}'")?;
    shell.check_output(&format!("saltern job why {jid}"), 0, &[named])?;
    shell.check_output(&format!("saltern job why {jid} minion-1"), 0, &[named])?;
    Ok(())
}

/// A small ext4 file system in an image file, mounted through a loop device.
pub struct Volume {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Volume {
    fn make(image: PathBuf, mount_point: PathBuf) -> anyhow::Result<Self> {
        std::fs::File::create(&image)?.set_len(VOLUME_MIB * 1024 * 1024)?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &image.display().to_string()])?;
        let volume = Self { image, mount_point };
        volume.mount()?;
        Ok(volume)
    }

    fn mount(&self) -> anyhow::Result<()> {
        run(
            "mount",
            &[
                "-o",
                "loop",
                &self.image.display().to_string(),
                &self.mount_point.display().to_string(),
            ],
        )
    }

    fn unmount(&self) -> anyhow::Result<()> {
        run("umount", &[&self.mount_point.display().to_string()])
    }

    /// Fills the file system with one file until only [`FULL_DISK_FREE_BYTES`] are free. Returns
    /// the path of that file.
    pub fn fill(&self) -> anyhow::Result<PathBuf> {
        let ballast = self.mount_point.join("ballast.tmp~");
        let free = free_bytes(&self.mount_point)?;
        let file = std::fs::File::create(&ballast)?;
        let block = vec![1_u8; 64 * 1024];
        for _ in 0..free.saturating_sub(FULL_DISK_FREE_BYTES) / block.len() as u64 {
            std::io::Write::write_all(&mut &file, &block)?;
        }

        file.sync_all()?;
        Ok(ballast)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // If this fails, the mount still disappears with the mount namespace.
        let _ = run("umount", &["-l", &self.mount_point.display().to_string()]);
    }
}

/// Returns the free space of the file system at `mount_point`, in bytes, as `df` reports it.
fn free_bytes(mount_point: &Path) -> anyhow::Result<u64> {
    let output = Command::new("df").args(["-B1", "--output=avail"]).arg(mount_point).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok())
        .with_context(|| format!("df said {text:?}"))
}

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output =
        Command::new(program).args(arguments).output().with_context(|| program.to_owned())?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", describe_output(&output));
    Ok(())
}

/// Moves the data directory of `master` to a new small file system, and restarts that master.
pub async fn move_to_small_disk(
    test_cluster: &mut RealCluster,
    master: usize,
) -> anyhow::Result<Volume> {
    test_cluster.kill_master(master)?;
    let data = test_cluster.cluster.fleet.masters[master].data();
    let original_data = test_cluster.dir.path().join(format!("kept-{master}"));
    move_path(&data, &original_data)?;
    std::fs::create_dir(&data)?;

    let image = test_cluster.dir.path().join(format!("volume-{master}.img"));
    let volume = Volume::make(image, data.clone())?;
    run("cp", &["-a", &format!("{}/.", original_data.display()), &data.display().to_string()])?;
    test_cluster.start_master(master)?;
    test_cluster.cluster.wait_for_voters(3).await?;
    Ok(volume)
}

/// Runs the named `test` again in a child process with its own mount namespace.
///
/// Returns `Some` once the child has passed, so the caller should return. Returns `None` in the
/// child itself, where the caller should run the test's body.
pub fn rerun_in_namespace(test: &str) -> anyhow::Result<Option<()>> {
    if namespace::is_inside() {
        return Ok(None);
    }

    namespace::run_inside("-m", test).map(Some)
}

/// Checks that a master with a full disk rejects writes and recovers without a restart, and that a
/// read-only disk stops it. `fixture.write` takes the masters to use and the number of writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_rejects_writes_and_a_read_only_disk_stops_the_master() -> anyhow::Result<()> {
    // Mounting a small disk needs a namespace, so the test runs itself again inside one. The outer
    // process has nothing more to do.
    let name =
        "consensus::full_disk::a_full_disk_rejects_writes_and_a_read_only_disk_stops_the_master";
    if rerun_in_namespace(name)?.is_some() {
        return Ok(());
    }

    let mut fixture = Fixture::new().await?;
    fixture.write(&[0, 1, 2], 5).await?;
    let volume = move_to_small_disk(&mut fixture.test_cluster, 1).await?;
    fixture.try_to_elect(1).await?;

    // Fill the disk. Its master must reject writes and must not lead, while the others continue.
    let pid =
        fixture.test_cluster.cluster.fleet.masters[1].process.as_ref().context("it runs")?.id();
    let ballast = volume.fill()?;
    fixture.wait_for_disk_full_error(1).await?;
    fixture.write(&[0, 2], 20).await?;
    ensure!(fixture.test_cluster.leader(0).await? != 1, "a master with a full disk is the leader");

    fixture.expect_disk_full_error(1)?;

    // After space is freed, the same process must catch up and accept writes again.
    std::fs::remove_file(ballast)?;
    fixture.wait_for_latest_value(1).await?;
    fixture.write(&[1], 5).await?;
    let current_pid =
        fixture.test_cluster.cluster.fleet.masters[1].process.as_ref().map(|pid| pid.id());
    ensure!(current_pid == Some(pid), "it recovered by a restart, not by itself");

    check_read_only_disk(&mut fixture, &volume).await
}

/// Makes the file system read-only under the running second master, as the kernel does after a disk
/// error. Checks that the master exits with 74 (I/O error), and that it recovers after a remount.
async fn check_read_only_disk(fixture: &mut Fixture, volume: &Volume) -> anyhow::Result<()> {
    let data = volume.mount_point.display().to_string();
    run("mount", &["-o", "remount,ro,abort", &data])
        .or_else(|_| run("mount", &["-o", "remount,abort", &data]))?;
    fixture.write(&[0, 2], 5).await?;
    let (code, log) = fixture.wait_for_exit(1).await?;
    ensure!(code == Some(74) && log.contains(&data), "{code:?}: {log}");

    // The master also refuses to start on the read-only disk.
    fixture.test_cluster.start_master(1)?;
    let (code, log) = fixture.wait_for_exit(1).await?;
    ensure!(code == Some(74) && log.contains(&data), "at the start {code:?}: {log}");

    // After a remount it catches up with the writes that it missed.
    fixture.write(&[0, 2], 5).await?;
    volume.unmount()?;
    volume.mount()?;
    fixture.test_cluster.start_master(1)?;
    fixture.test_cluster.cluster.wait_for_voters(3).await?;
    for number in 0..3 {
        fixture.wait_for_latest_value(number).await?;
    }

    Ok(())
}

/// Checks that a master whose disk fills up while its process is frozen recovers once space is
/// freed. `fixture.write` takes the masters to use and the number of writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_under_a_paused_master_needs_only_free_space() -> anyhow::Result<()> {
    // Mounting a small disk needs a namespace, so the test runs itself again inside one. The outer
    // process has nothing more to do.
    if rerun_in_namespace(
        "consensus::full_disk::a_full_disk_under_a_paused_master_needs_only_free_space",
    )?
    .is_some()
    {
        return Ok(());
    }

    let mut fixture = Fixture::new().await?;

    // Run a job, because the maintenance task flushes only the tables of jobs.
    fixture.test_cluster.cluster.add_minions(&mut |_| {}).await?;
    let volume = move_to_small_disk(&mut fixture.test_cluster, 1).await?;
    jobs::run(
        &mut fixture.test_cluster.cluster.client(1),
        &jobs::for_all("test.ping", &[]),
        TIMEOUT,
    )
    .await?;

    // Pause the master and fill its disk. Wait until its next flush is due.
    let process =
        fixture.test_cluster.cluster.fleet.masters[1].process.take().context("it runs")?;
    ensure!(process.freeze_and_wait(TIMEOUT).await, "the master did not pause");

    let ballast = volume.fill()?;
    fixture.write(&[0, 2], 20).await?;
    tokio::time::sleep(PAUSE_DURATION).await;

    // Fill the disk to the last byte just before the master resumes. The file system frees some
    // space when it performs its delayed writes, so this cannot be done earlier.
    let mut ballast_file = std::fs::File::options().append(true).open(&ballast)?;
    while std::io::Write::write_all(&mut ballast_file, &[1; 1024]).is_ok() {}
    drop(ballast_file);

    // The resumed master must notice the full disk, and recover once the space is freed.
    process.thaw();
    let noticed = async {
        while !process.read_log().contains("is exhausted") {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, noticed).await.with_context(|| process.read_log())?;
    fixture.write(&[0, 2], 20).await?;
    fixture.test_cluster.cluster.fleet.masters[1].process = Some(process);
    std::fs::remove_file(ballast)?;
    fixture.wait_for_latest_value(1).await?;
    fixture.write(&[1], 5).await?;
    Ok(fixture.test_cluster.cluster.wait_for_voters(3).await?)
}
