//! Disk corruption on a stopped master: bit flips and truncation in its Raft log, its tables, a
//! snapshot, a RocksDB MANIFEST or the durable mark (the file that records how much of the log was
//! synced).
//!
//! The evidence for the fault is that `saltern-master check` finds the damage. The master must then
//! refuse to run, and `saltern-master rejoin` brings it back under a new id. A master that runs on
//! a log or mark that `check` calls corrupt violates promise P9. If a master served any other
//! corrupt data, the other checkers would catch it.

use super::{InjectedFault, Nemesis};
use crate::real::client_context::OpOutcome;
use crate::real::describe_output;
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_history::Op;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The exit code of a master whose data is corrupt (`EX_DATAERR` in sysexits.h).
const EXIT_DATA: i32 = 65;

/// The maximum time for a master that is started on corrupt data to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A kind of damage to the data directory of a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskDamage {
    /// One flipped bit in the newest file of the Raft log.
    LogBit,
    /// The truncation of the newest file of the Raft log.
    LogEnd,
    /// One flipped bit in the RocksDB MANIFEST of the Raft log.
    LogManifest,
    /// One flipped bit in the newest SST file of the tables.
    TableBit,
    /// One flipped bit in the RocksDB MANIFEST of the tables.
    TableManifest,
    /// One flipped bit in an SST file of the newest snapshot.
    Snapshot,
    /// The deletion of the durable mark, the file that records how much of the log was synced.
    Mark,
    /// One flipped bit in every byte of the file that records how much of the Raft log was synced,
    /// so that both copies of the record in that file are damaged.
    MarkBits,
}

impl DiskDamage {
    /// All kinds of damage, in the order in which the nemesis uses them.
    pub const ALL: [Self; 8] = [
        Self::LogBit,
        Self::LogEnd,
        Self::TableBit,
        Self::Mark,
        Self::Snapshot,
        Self::LogManifest,
        Self::TableManifest,
        Self::MarkBits,
    ];

    /// Damages the data directory `data` and returns a description of the damage. Returns `None` if
    /// there is no file of this kind or the file is empty.
    ///
    /// Fails if a file or directory cannot be read or changed.
    pub(super) fn apply(self, data: &Path, rng: &mut ChaCha8Rng) -> anyhow::Result<Option<String>> {
        let log = data.join("log");

        // Choose the file, and whether to truncate it (true) or flip a bit (false). The durable
        // mark, the file that records how far the log was synced, is damaged right here instead.
        let (path, truncate) = match self {
            Self::LogBit => (newest(&log, ".log")?, false),
            Self::LogEnd => (newest(&log, ".log")?, true),
            Self::LogManifest => (manifest(&log)?, false),
            Self::TableBit => (newest(&live_tables_dir(data)?, ".sst")?, false),
            Self::TableManifest => (manifest(&live_tables_dir(data)?)?, false),
            Self::Snapshot => (newest_below(&data.join("snapshots"), ".sst")?, false),
            Self::Mark => {
                let mark = data.join("mark");
                fs::remove_file(&mark).with_context(|| mark.display().to_string())?;
                return Ok(Some("the durable mark is gone".into()));
            }
            Self::MarkBits => {
                let mark = data.join("mark");
                let mut bytes = fs::read(&mark)?;
                bytes.iter_mut().for_each(|byte| *byte ^= 0x04);
                fs::write(&mark, bytes)?;
                return Ok(Some("every byte of the durable mark is another one".into()));
            }
        };

        let Some(path) = path else { return Ok(None) };
        let name = path.strip_prefix(data).unwrap_or(&path).display().to_string();
        let length = fs::metadata(&path)?.len();
        if length == 0 {
            return Ok(None);
        }

        // Keep 50 to 90 % of the file.
        if truncate {
            let new_length = length * rng.random_range(500..900) / 1_000;
            fs::File::options().write(true).open(&path)?.set_len(new_length)?;
            return Ok(Some(format!("{name} was cut from {length} to {new_length} bytes")));
        }

        let mut bytes = fs::read(&path)?;

        // Flip a bit in the first two thirds, because the master may never read the rest.
        let offset = usize::try_from(length)? * rng.random_range(50..650) / 1_000;
        bytes[offset] ^= 1 << rng.random_range(0..8);
        fs::write(&path, bytes)?;
        Ok(Some(format!("a bit of byte {offset} of {length} of {name} was flipped")))
    }
}

/// A nemesis that kills a master and corrupts its data directory.
pub struct Corrupt {
    /// The kinds of damage to cycle through.
    damages: Vec<DiskDamage>,
    /// The position of the next kind of damage in the cycle.
    next: usize,
    /// The index of the damaged master, a description of the damage, and the result of
    /// `saltern-master check`.
    damaged: Option<(usize, String, DataCheck)>,
}

impl Corrupt {
    /// Creates a nemesis that cycles through all kinds of damage.
    pub fn every() -> Self {
        Self { damages: DiskDamage::ALL.to_vec(), next: 0, damaged: None }
    }
}

#[async_trait]
impl Nemesis for Corrupt {
    fn name(&self) -> &'static str {
        "corrupt"
    }

    fn hold_ms(&self) -> Range<u64> {
        100..500
    }

    /// Kills one master, alternating between the leader and a follower, and damages its files until
    /// the offline command `saltern-master check` finds the damage. The master is left stopped.
    ///
    /// Fails if there is no file to damage.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        // Start at a random kind of damage, so that short runs with different seeds differ.
        if self.next == 0 {
            self.next = testbed.pick(0..self.damages.len());
        }

        let with_leader = self.next.is_multiple_of(2);
        let number = testbed.choose_masters(1, with_leader).await[0];
        testbed.kill(number);
        let data = testbed.cluster.fleet.masters[number].data();
        let mut damage_done = Vec::new();
        let mut report = DataCheck::default();

        // Add more damage until `check` finds some. One kind may have no effect: there may be no
        // snapshot or SST file yet, or the byte may never be read because it lies behind the last
        // record of a file.
        for _ in 0..self.damages.len() {
            let damage = self.damages[self.next % self.damages.len()];
            self.next += 1;
            let Some(description) =
                damage.apply(&data, &mut testbed.rng).with_context(|| format!("{damage:?}"))?
            else {
                continue;
            };

            damage_done.push(description);
            report = check(testbed, number)?;
            if report.is_corrupt {
                break;
            }
        }

        ensure!(
            !damage_done.is_empty(),
            "there is nothing on the disk of {}",
            testbed.name(number)
        );
        let damage_done = damage_done.join("; ");
        let name = testbed.name(number);
        self.damaged = Some((number, damage_done.clone(), report));
        Ok(InjectedFault::new(format!("corrupt: {name}: {damage_done}"), testbed.names(&[number])))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let report =
            self.damaged.as_ref().map(|(_, _, report)| report).filter(|report| report.is_corrupt);
        Ok(report.map(|report| format!("check: {}", report.complaint.trim())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, damage_done, report)) = self.damaged.take() else { return Ok(()) };
        if !report.is_corrupt {
            // The damaged byte may never be read. The master then serves, and the checkers verify
            // its responses.
            return testbed.start(number);
        }

        testbed.start(number)?;
        rejoin(testbed, number, &report, &damage_done).await
    }
}

/// The result of running `saltern-master check` on the data of a stopped master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DataCheck {
    /// Whether the check found corruption.
    pub(super) is_corrupt: bool,
    /// Whether the corruption is in the Raft log or the durable mark. A master reads both
    /// completely at start-up, so it cannot miss damage there. It reads tables and snapshots only
    /// when it needs them.
    pub(super) detectable_at_start: bool,
    /// The first line of the check's output that reports damage, or the whole output if there is no
    /// such line.
    pub(super) complaint: String,
}

impl DataCheck {
    /// Parses the `output` of `saltern-master check`. `is_corrupt` comes from its exit code.
    fn parse(is_corrupt: bool, output: &str) -> Self {
        let complaints = || {
            output
                .lines()
                .filter(|line| line.starts_with("corrupt") || line.starts_with("unreadable"))
        };
        let subject = |line: &str| {
            line.split_once(' ').map(|(_, rest)| rest.trim_start().to_owned()).unwrap_or_default()
        };
        let is_read_at_start = |line: &str| {
            ["the Raft log ", "the Raft log's sync record "]
                .iter()
                .any(|item| subject(line).starts_with(item))
        };
        let complaint = complaints().next().unwrap_or(output).to_owned();
        Self {
            is_corrupt,
            detectable_at_start: is_corrupt && complaints().any(is_read_at_start),
            complaint,
        }
    }
}

/// Runs `saltern-master check` on the data of a stopped master.
///
/// Fails if the command cannot be spawned.
pub(super) fn check(testbed: &Testbed, number: usize) -> anyhow::Result<DataCheck> {
    let output = testbed.run_master_command(number, &["check"])?;
    let is_corrupt = output.status.code() == Some(EXIT_DATA);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let printed = if printed.is_empty() { describe_output(&output) } else { printed };
    Ok(DataCheck::parse(is_corrupt, &printed))
}

/// Waits for a master that was started on corrupt data to exit, and then rejoins it to the cluster
/// under a new id. `damage` describes the corruption, and `report` is the result of
/// `saltern-master check`.
///
/// If the master serves although it must have read the damage at start-up, this records a violation
/// in the history.
///
/// Fails if the master exits with a code other than [`EXIT_DATA`], or does not rejoin and become a
/// voter in time.
pub(super) async fn rejoin(
    testbed: &mut Testbed,
    number: usize,
    report: &DataCheck,
    damage: &str,
) -> anyhow::Result<()> {
    let name = testbed.name(number);
    let started_at = testbed.context.now();

    // The master must notice the corruption and exit.
    let process =
        testbed.cluster.fleet.masters[number].process.as_mut().context("no master process")?;
    let exit = process.wait(EXIT_TIMEOUT).await;
    if let Some(exit) = &exit {
        ensure!(
            exit.status.code() == Some(EXIT_DATA),
            "{name} ended with {:?}: {:?}",
            exit.status,
            exit.last_lines
        );
    } else {
        if report.detectable_at_start && testbed.status(number).await.is_some() {
            let reason = format!("{damage}; check: {}", report.complaint.trim());
            let op = Op::RanCorrupt { master: name.clone(), cause: reason };
            testbed.context.record("nemesis", op, OpOutcome::Done(0), started_at);
        }

        // The damage may be in a file that the master has not read yet, such as a snapshot that it
        // does not need. It would exit on reading the file. Replace its data anyway.
        testbed.kill(number);
    }

    testbed.cluster.fleet.masters[number].process = None;

    // Retry the rejoin until the cluster accepts it.
    let deadline = testbed.context.now() + UP_TIMEOUT;
    loop {
        let rejoined = testbed.run_master_command(number, &["rejoin", "--force"])?;
        if rejoined.status.success() {
            break;
        }
        ensure!(
            testbed.context.now() < deadline,
            "{name} does not rejoin: {}",
            describe_output(&rejoined)
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    testbed.start(number)?;
    testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
    testbed.wait_for_voters().await
}

/// Returns the file in `dir` with the highest name that ends with `suffix`, if any. RocksDB numbers
/// its files, so this is the newest.
fn newest(dir: &Path, suffix: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(suffix) {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths.pop())
}

/// Returns the last file, in path order, that ends with `suffix` in any subdirectory of `dir`.
/// Returns `None` if there is none or `dir` cannot be read.
fn newest_below(dir: &Path, suffix: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut paths = Vec::new();
    let Ok(entries) = fs::read_dir(dir) else { return Ok(None) };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            paths.extend(newest(&path, suffix)?);
            paths.extend(newest_below(&path, suffix)?);
        }
    }

    paths.sort();
    Ok(paths.pop())
}

/// Returns the directory of the RocksDB instance that currently holds the replicated state, within
/// the master's data directory `data`. Its name is the first word of `state/CURRENT`.
fn live_tables_dir(data: &Path) -> anyhow::Result<PathBuf> {
    let current = fs::read_to_string(data.join("state").join("CURRENT"))?;
    let live = current.split_whitespace().next().context("state/CURRENT is empty")?;
    Ok(data.join("state").join(live))
}

/// Returns the path of the current MANIFEST of the RocksDB instance in `dir`.
fn manifest(dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let name = fs::read_to_string(dir.join("CURRENT"))?;
    Ok(Some(dir.join(name.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn only_damage_to_the_log_or_mark_is_detectable_at_start() {
        let check_output = |state: &str, subject: &str| {
            format!(
                "sound    the quarantine  none\n\
                 {state}  {subject}  entry 7\n\n\
                 /data is NOT intact; to replace its data"
            )
        };

        for (state, subject, detectable) in [
            ("corrupt", "the Raft log", true),
            ("unreadable", "the Raft log's sync record", true),
            ("corrupt", "Raft log, cluster state and snapshots together", false),
            ("corrupt", "the cluster state", false),
            ("corrupt", "Raft snapshot 12-7", false),
        ] {
            let checked = DataCheck::parse(true, &check_output(state, subject));
            assert_eq!(
                (checked.detectable_at_start, checked.complaint),
                (detectable, format!("{state}  {subject}  entry 7"))
            );
        }

        assert!(
            !DataCheck::parse(false, &check_output("sound", "the Raft log")).detectable_at_start,
            "nothing was found"
        );
    }

    #[test]
    fn damage_flips_one_bit_or_truncates_and_names_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        fs::create_dir_all(&log).expect("the directory is created");
        fs::write(log.join("000003.log"), [7; 1_000]).expect("written");
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let description =
            DiskDamage::LogBit.apply(dir.path(), &mut rng).expect("done").expect("there is a file");
        assert!(description.contains("000003.log"), "{description}");

        let bytes = fs::read(log.join("000003.log")).expect("read");
        assert_eq!((bytes.len(), bytes.iter().filter(|byte| **byte != 7).count()), (1_000, 1));
        DiskDamage::LogEnd.apply(dir.path(), &mut rng).expect("done").expect("there is a file");
        assert!(fs::metadata(log.join("000003.log")).expect("the file exists").len() < 1_000);
        assert_eq!(
            DiskDamage::Snapshot.apply(dir.path(), &mut rng).expect("done"),
            None,
            "there is no snapshot"
        );
    }
}
