//! Tests that a master with corrupt data stays out of the cluster, that the others continue, and
//! that it can be brought back.
//!
//! For each kind of damage, the master exits with 65, names the cause and the recovery command, and
//! is listed as quarantined. No acknowledged write is lost. `rejoin` then brings the master back
//! under a new id, as the third voter and with all data.

use anyhow::{Context, ensure};
use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListSettings, ShowClusterStatus};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_wire::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

/// The time to wait for a corrupt master to exit before the test writes more entries through the
/// others.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(700);

/// The maximum number of rounds of waiting for a corrupt master's exit and writing ten entries. It
/// allows for several snapshots, which are made every 60 entries.
const EXIT_POLLS_MAX: u32 = 40;

/// A function that damages the data directory of a killed master.
type DamageFn = fn(&Path) -> anyhow::Result<()>;

/// A cluster of three masters to which the test writes increasing values of one setting.
struct Fixture {
    test_cluster: RealCluster,
    /// The last acknowledged value of the setting `job_ttl_ms`.
    value: u64,
}

impl Fixture {
    async fn new() -> anyhow::Result<Self> {
        // Make snapshots often, so that the disk holds table files and not only the log.
        let master_extra = "snapshot_entries: 60\nlog_keep_entries: 20\n".to_owned();
        let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
            masters: 3,
            master_extra,
            ..RealClusterOptions::default()
        })
        .await?;
        Ok(Self { test_cluster, value: 60_000 })
    }

    /// Increments the cluster setting `job_ttl_ms` `count` times through any of these `masters`,
    /// retrying each write until it is acknowledged.
    async fn write(&mut self, masters: &[usize], count: u64) -> anyhow::Result<()> {
        for _ in 0..count {
            let mut attempts_left = 40;
            let value = serde_json::json!(self.value + 1);
            let mut client = self.test_cluster.cluster.client_of(masters);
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

    fn data(&self, master: usize) -> PathBuf {
        self.test_cluster.cluster.fleet.masters[master].data()
    }

    /// Runs `saltern-master ARGS…` with the configuration of a stopped master.
    fn command(&self, master: usize, args: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.test_cluster.cluster.fleet.binaries().master);
        command.args(args).arg("-c").arg(self.test_cluster.cluster.fleet.masters[master].config());
        Ok(command.output()?)
    }

    /// Starts a master with damaged data and checks that it quarantines itself: it must exit with
    /// 65, print the recovery command and leave a quarantine file. Returns its last log lines.
    ///
    /// The master may notice the damage only when its next snapshot reads every table, so this
    /// keeps writing through the `others` while it waits.
    async fn expect_quarantine(
        &mut self,
        master: usize,
        others: &[usize],
    ) -> anyhow::Result<String> {
        self.test_cluster.start_master(master)?;
        let mut exit = None;
        for _ in 0..EXIT_POLLS_MAX {
            let process = self.test_cluster.cluster.fleet.masters[master]
                .process
                .as_mut()
                .context("it was started")?;
            exit = process.wait(EXIT_POLL_INTERVAL).await;
            if exit.is_some() {
                break;
            }
            self.write(others, 10).await?;
        }

        let exit = exit.context("a master with corrupt data goes on running")?;
        let log = exit.last_lines.join("\n");
        self.test_cluster.cluster.fleet.masters[master].process = None;
        ensure!(exit.status.code() == Some(65), "the master exited with {:?}: {log}", exit.status);

        let command = format!(
            "saltern-master rejoin --config {}",
            self.test_cluster.cluster.fleet.masters[master].config().display()
        );
        ensure!(log.contains("is quarantined and cannot start") && log.contains(&command), "{log}");
        ensure!(self.data(master).join("quarantine").is_file(), "the quarantine file is missing");
        Ok(log)
    }

    /// Rejoins a quarantined master and waits until it is a voter with all data. Returns its new
    /// id, as the healthy master `witness` lists it.
    async fn rejoin(&mut self, master: usize, witness: usize) -> anyhow::Result<u64> {
        let old_id = self.id_of(master, witness).await?;

        // A plain start must still be refused, with exit code 65 (corrupt data).
        let plain_start = self.command(master, &["run"])?;
        ensure!(
            plain_start.status.code() == Some(65),
            "it runs although it is quarantined: {}",
            describe_output(&plain_start)
        );

        // `rejoin` replaces the data with an intact copy.
        let output = self.command(master, &["rejoin"])?;
        ensure!(output.status.code() == Some(0), "{}", describe_output(&output));
        let checked = self.command(master, &["check"])?;
        ensure!(
            checked.status.code() == Some(0),
            "the data is not intact after the rejoin: {}",
            describe_output(&checked)
        );

        self.test_cluster.start_master(master)?;
        self.test_cluster.cluster.wait_for_voters(3).await?;
        self.wait_for_latest_value(master).await?;
        let new_id = self.id_of(master, witness).await?;
        ensure!(new_id > old_id, "its id was {old_id} and is {new_id}");
        Ok(new_id)
    }

    /// Returns the Raft id of `master` in the member list of the master `witness`.
    async fn id_of(&self, master: usize, witness: usize) -> anyhow::Result<u64> {
        let status = self.test_cluster.cluster.client(witness).send(ShowClusterStatus).await?.value;
        let name = &self.test_cluster.cluster.fleet.masters[master].name;
        let member =
            status.members.iter().find(|member| member.name == *name).context("it is listed")?;
        Ok(member.id.0)
    }

    /// Kills `master` and applies `damage` to its data. Checks that the damage is detected, that
    /// the master is quarantined while the others continue, and that it can rejoin. `label` names
    /// the case in errors.
    async fn damage_and_recover(
        &mut self,
        label: &str,
        master: usize,
        damage: DamageFn,
    ) -> anyhow::Result<()> {
        let others: Vec<usize> = (0..3).filter(|number| *number != master).collect();

        // Make 30 writes through all masters, so that there is data to damage.
        self.write(&[0, 1, 2], 30).await?;
        self.wait_for_latest_value(master).await?;
        self.test_cluster.kill_master(master)?;
        damage(&self.data(master)).with_context(|| label.to_owned())?;

        // The offline check must find the damage and exit with 65 (corrupt data).
        let checked = self.command(master, &["check"])?;
        ensure!(
            checked.status.code() == Some(65),
            "{label}: check finds nothing: {}",
            describe_output(&checked)
        );
        ensure!(
            String::from_utf8_lossy(&checked.stdout).contains("corrupt "),
            "{label}: {}",
            describe_output(&checked)
        );

        // The master must refuse to run, while the others continue and list it as quarantined.
        self.expect_quarantine(master, &others).await.with_context(|| label.to_owned())?;
        self.write(&others, 5)
            .await
            .with_context(|| format!("{label}: writing through the other masters"))?;
        let name = self.test_cluster.cluster.fleet.masters[master].name.clone();
        let is_quarantined = move |status: &ClusterStatus| {
            let member = status.members.iter().find(|member| member.name == name);
            member
                .is_some_and(|member| member.role == "quarantined" && member.quarantined.is_some())
        };
        self.test_cluster
            .cluster
            .wait(others[0], "the quarantine to be shown", ShowClusterStatus, is_quarantined)
            .await?;

        // After the rejoin, all three masters have the latest value.
        self.rejoin(master, others[0]).await.with_context(|| format!("{label}: rejoining"))?;
        for number in 0..3 {
            self.wait_for_latest_value(number).await.with_context(|| label.to_owned())?;
        }

        Ok(())
    }
}

/// Returns the file in `dir` with the highest name that ends with `suffix`. RocksDB numbers its
/// files, so this is the newest.
fn newest(dir: &Path, suffix: &str) -> anyhow::Result<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(suffix) {
            paths.push((entry.file_name(), entry.path()));
        }
    }

    paths.sort();
    paths
        .pop()
        .map(|(_, path)| path)
        .with_context(|| format!("{} holds no file {suffix}", dir.display()))
}

/// Flips one bit of a file, at an offset given in thousandths of its length.
fn flip_bit(path: &Path, thousandths: usize) -> anyhow::Result<()> {
    let mut bytes = std::fs::read(path)?;
    ensure!(!bytes.is_empty(), "{} is empty", path.display());
    let offset = (bytes.len() - 1) * thousandths / 1000;
    bytes[offset] ^= 0x10;
    Ok(std::fs::write(path, bytes)?)
}

/// Returns the directory of the state machine's current database, within the master's data
/// directory `data`. Its name is the first word of the file `state/CURRENT`, before the checksum.
fn live_tables_dir(data: &Path) -> anyhow::Result<PathBuf> {
    let current = std::fs::read_to_string(data.join("state").join("CURRENT"))?;
    let live = current.split_whitespace().next().context("it names the live directory")?;
    Ok(data.join("state").join(live))
}

/// Returns the path of the current MANIFEST of the RocksDB instance in `dir`.
fn manifest(dir: &Path) -> anyhow::Result<PathBuf> {
    let name = std::fs::read_to_string(dir.join("CURRENT"))?;
    Ok(dir.join(name.trim()))
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Truncates a file to this many thousandths of its length.
fn truncate(path: &Path, thousandths: u64) -> anyhow::Result<()> {
    let file = std::fs::File::options().write(true).open(path)?;
    Ok(file.set_len(file.metadata()?.len() * thousandths / 1000)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_to_the_log_is_detected_and_the_master_can_rejoin() -> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    let faults: [(&str, usize, DamageFn); 5] = [
        ("a bit in the middle of the log", 1, |data| {
            flip_bit(&newest(&data.join("log"), ".log")?, 500)
        }),
        ("a bit in the last entries of the log", 2, |data| {
            flip_bit(&newest(&data.join("log"), ".log")?, 995)
        }),
        ("the end of the log is gone", 1, |data| {
            truncate(&newest(&data.join("log"), ".log")?, 700)
        }),
        ("the MANIFEST of the log", 2, |data| flip_bit(&manifest(&data.join("log"))?, 500)),
        ("the mark is gone", 1, |data| Ok(std::fs::remove_file(data.join("mark"))?)),
    ];

    for (label, master, damage) in faults {
        fixture.damage_and_recover(label, master, damage).await?;
    }

    Ok(())
}

/// Checks that a master detects three kinds of damage, quarantines itself and can rejoin: a flipped
/// bit in RocksDB's MANIFEST, one in a table file, and a Raft log that was replaced by an older
/// copy.
///
/// `damage_and_recover` takes a label, the index of the master and a function that damages its data
/// directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_tables_and_an_outdated_log_on_the_first_master_are_detected() -> anyhow::Result<()>
{
    let mut fixture = Fixture::new().await?;
    fixture
        .damage_and_recover("the MANIFEST of the tables", 1, |data| {
            flip_bit(&manifest(&live_tables_dir(data)?)?, 500)
        })
        .await?;
    fixture
        .damage_and_recover("a bit in a table file", 2, |data| {
            flip_bit(&newest(&live_tables_dir(data)?, ".sst")?, 300)
        })
        .await?;

    // Save a copy of the first master's log, to restore it once it is outdated. The first master is
    // a special case: its credentials name no other master, so it must find its peers in its stored
    // master list.
    fixture.write(&[0, 1, 2], 10).await?;
    fixture.wait_for_latest_value(0).await?;
    fixture.test_cluster.kill_master(0)?;
    copy(&fixture.data(0).join("log"), &fixture.test_cluster.dir.path().join("yesterday"))?;
    fixture.test_cluster.start_master(0)?;
    fixture.test_cluster.cluster.wait_for_voters(3).await?;

    // Replace the log with the outdated copy.
    fixture
        .damage_and_recover("the log of yesterday", 0, |data| {
            let test_dir = data.ancestors().nth(2).context("the test directory")?;
            std::fs::remove_dir_all(data.join("log"))?;
            copy(&test_dir.join("yesterday"), &data.join("log"))
        })
        .await
}
