//! Bit flips and truncation while a master is down: of its log, its tables, a snapshot, a MANIFEST
//! and the durable mark.
//!
//! What shows the fault is `saltern-master check`, which must find it; then the master must refuse
//! to run, and comes back by `saltern-master rejoin` under a fresh id. A master that runs on a log
//! or a mark that `check` calls corrupt is a finding (P9); one that served anything else that is
//! not what was written would be caught by the checkers of everything else.

use super::{Made, Nemesis};
use crate::real::said;
use crate::real::site::Outcome;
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

/// How a master ends whose data is not what was written (sysexits.h: data).
const EXIT_DATA: i32 = 65;

/// How long a quarantined master may take to refuse.
const REFUSE_WITHIN: Duration = Duration::from_secs(20);

/// What is harmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// A bit in the newest file of the log.
    LogBit,
    /// The newest file of the log loses its end.
    LogEnd,
    /// A bit in the log's MANIFEST.
    LogManifest,
    /// A bit in a file of the tables.
    TableBit,
    /// A bit in the tables' MANIFEST.
    TableManifest,
    /// A bit in a file of the newest snapshot.
    Snapshot,
    /// The durable mark is gone.
    Mark,
    /// A bit in the durable mark, in both of its slots.
    MarkBits,
}

impl Harm {
    /// All of them.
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

    /// Does it to a data directory; gives what was done. Nothing if there is no such file.
    pub(super) fn apply(self, data: &Path, rng: &mut ChaCha8Rng) -> anyhow::Result<Option<String>> {
        let log = data.join("log");
        let (path, end) = match self {
            Self::LogBit => (newest(&log, ".log")?, false),
            Self::LogEnd => (newest(&log, ".log")?, true),
            Self::LogManifest => (manifest(&log)?, false),
            Self::TableBit => (newest(&tables(data)?, ".sst")?, false),
            Self::TableManifest => (manifest(&tables(data)?)?, false),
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
        if end {
            let kept = length * rng.random_range(500..900) / 1_000;
            fs::File::options().write(true).open(&path)?.set_len(kept)?;
            return Ok(Some(format!("{name} was cut from {length} to {kept} bytes")));
        }

        let mut bytes = fs::read(&path)?;

        // In the first two thirds: behind them may be nothing that the master reads.
        let place = usize::try_from(length)? * rng.random_range(50..650) / 1_000;
        bytes[place] ^= 1 << rng.random_range(0..8);
        fs::write(&path, bytes)?;
        Ok(Some(format!("a bit of byte {place} of {length} of {name} was flipped")))
    }
}

/// Harm to what is on a disk.
pub struct Corrupt {
    harms: Vec<Harm>,
    next: usize,
    /// Who was struck, what was done, and what `check` says of it.
    struck: Option<(usize, String, Checked)>,
}

impl Corrupt {
    /// All kinds, in turn.
    pub fn every() -> Self {
        Self { harms: Harm::ALL.to_vec(), next: 0, struck: None }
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

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        if self.next == 0 {
            self.next = testbed.pick(0..self.harms.len());
        }

        let with_leader = self.next.is_multiple_of(2);
        let number = testbed.draw(1, with_leader).await[0];
        testbed.kill(number);
        let data = testbed.cluster.fleet.masters[number].data();
        let mut done = Vec::new();
        let mut checked = Checked::default();

        // A snapshot may not have been made yet, a table not have been written out; and what was
        // hit may be never read, like a byte behind the last record of a file. Then something else
        // is harmed as well, until there is something to find.
        for _ in 0..self.harms.len() {
            let harm = self.harms[self.next % self.harms.len()];
            self.next += 1;
            let Some(words) =
                harm.apply(&data, &mut testbed.rng).with_context(|| format!("{harm:?}"))?
            else {
                continue;
            };

            done.push(words);
            checked = check(testbed, number)?;
            if checked.found {
                break;
            }
        }

        ensure!(!done.is_empty(), "there is nothing on the disk of {}", testbed.name(number));
        let done = done.join("; ");
        let name = testbed.name(number);
        self.struck = Some((number, done.clone(), checked));
        Ok(Made::new(format!("corrupt: {name}: {done}"), testbed.names(&[number])))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let checked =
            self.struck.as_ref().map(|(_, _, checked)| checked).filter(|checked| checked.found);
        Ok(checked.map(|checked| format!("check: {}", checked.said.trim())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, done, checked)) = self.struck.take() else { return Ok(()) };
        if !checked.found {
            // It may be that nothing reads that byte. Then it serves, and the checkers look at
            // what.
            return testbed.start(number);
        }

        testbed.start(number)?;
        rejoin(testbed, number, &checked, &done).await
    }
}

/// What `saltern-master check` says of the data of a master that does not run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Checked {
    /// Whether something is not what was written.
    pub(super) found: bool,
    /// Whether that is in the log or the durable mark. A master reads both from end to end before
    /// it does anything else, so it cannot miss what `check` finds there; tables and snapshots are
    /// read when they are needed.
    pub(super) at_once: bool,
    /// The first complaint.
    pub(super) said: String,
}

impl Checked {
    fn of(found: bool, printed: &str) -> Self {
        let complaints = || {
            printed
                .lines()
                .filter(|line| line.starts_with("corrupt") || line.starts_with("unreadable"))
        };
        let what = |line: &str| {
            line.split_once(' ').map(|(_, rest)| rest.trim_start().to_owned()).unwrap_or_default()
        };
        let read = |line: &str| {
            ["the log ", "the durable mark "].iter().any(|item| what(line).starts_with(item))
        };
        let said = complaints().next().unwrap_or(printed).to_owned();
        Self { found, at_once: found && complaints().any(read), said }
    }
}

/// Looks at the data of a master that does not run.
pub(super) fn check(testbed: &Testbed, number: usize) -> anyhow::Result<Checked> {
    let checked = testbed.command(number, &["check"])?;
    let found = checked.status.code() == Some(EXIT_DATA);
    let printed = String::from_utf8_lossy(&checked.stdout).into_owned();
    let printed = if printed.is_empty() { said(&checked) } else { printed };
    Ok(Checked::of(found, &printed))
}

/// A master that was started on data that is not what was written has to refuse, and comes back
/// under a fresh id. One that answers all the same, though it has read what is wrong, breaks a
/// promise.
pub(super) async fn rejoin(
    testbed: &mut Testbed,
    number: usize,
    checked: &Checked,
    done: &str,
) -> anyhow::Result<()> {
    let name = testbed.name(number);
    let begun = testbed.site.now();
    let process =
        testbed.cluster.fleet.masters[number].process.as_mut().context("it was started")?;
    let ending = process.wait(REFUSE_WITHIN).await;
    if let Some(ending) = &ending {
        ensure!(
            ending.status.code() == Some(EXIT_DATA),
            "{name} ended with {:?}: {:?}",
            ending.status,
            ending.said
        );
    } else {
        if checked.at_once && testbed.status(number).await.is_some() {
            let cause = format!("{done}; check: {}", checked.said.trim());
            let op = Op::RanCorrupt { master: name.clone(), cause };
            testbed.site.record("nemesis", op, Outcome::Done(0), begun);
        }

        // What is wrong may be in a file that it has not read yet: a snapshot that it does not
        // need. It stops when it does; now it is made new all the same.
        testbed.kill(number);
    }

    testbed.cluster.fleet.masters[number].process = None;
    let end = testbed.site.now() + UP_TIMEOUT;
    loop {
        let rejoined = testbed.command(number, &["rejoin", "--force"])?;
        if rejoined.status.success() {
            break;
        }
        ensure!(testbed.site.now() < end, "{name} does not rejoin: {}", said(&rejoined));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    testbed.start(number)?;
    testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
    testbed.wait_for_voters().await
}

/// The newest file in `dir` whose name ends so.
fn newest(dir: &Path, ending: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(ending) {
            found.push(entry.path());
        }
    }

    found.sort();
    Ok(found.pop())
}

/// The newest such file in the directories below `dir`, if that is there.
fn newest_below(dir: &Path, ending: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(dir) else { return Ok(None) };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(newest(&path, ending)?);
            found.extend(newest_below(&path, ending)?);
        }
    }

    found.sort();
    Ok(found.pop())
}

/// The directory of the live tables: the first word of CURRENT, before its checksum.
fn tables(data: &Path) -> anyhow::Result<PathBuf> {
    let current = fs::read_to_string(data.join("state").join("CURRENT"))?;
    let live = current.split_whitespace().next().context("it names the live directory")?;
    Ok(data.join("state").join(live))
}

/// The MANIFEST of an instance.
fn manifest(dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let name = fs::read_to_string(dir.join("CURRENT"))?;
    Ok(Some(dir.join(name.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn a_master_cannot_miss_what_is_wrong_with_its_log_or_its_mark() {
        let printed = |state: &str, what: &str| {
            format!(
                "sound    the quarantine  none\n\
                 {state}  {what}  entry 7\n\n\
                 /data is NOT sound: bring this master back"
            )
        };

        for (state, what, wanted) in [
            ("corrupt", "the log", true),
            ("unreadable", "the durable mark", true),
            ("corrupt", "the log, state and snapshots together", false),
            ("corrupt", "the state", false),
            ("corrupt", "the snapshot 12-7", false),
        ] {
            let checked = Checked::of(true, &printed(state, what));
            assert_eq!(
                (checked.at_once, checked.said),
                (wanted, format!("{state}  {what}  entry 7"))
            );
        }

        assert!(!Checked::of(false, &printed("sound", "the log")).at_once, "nothing was found");
    }

    #[test]
    fn harm_changes_one_bit_or_the_length_and_says_so() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        fs::create_dir_all(&log).expect("made");
        fs::write(log.join("000003.log"), [7; 1_000]).expect("written");
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let done =
            Harm::LogBit.apply(dir.path(), &mut rng).expect("done").expect("there is a file");
        assert!(done.contains("000003.log"), "{done}");

        let bytes = fs::read(log.join("000003.log")).expect("read");
        assert_eq!((bytes.len(), bytes.iter().filter(|byte| **byte != 7).count()), (1_000, 1));
        Harm::LogEnd.apply(dir.path(), &mut rng).expect("done").expect("there is a file");
        assert!(fs::metadata(log.join("000003.log")).expect("there").len() < 1_000);
        assert_eq!(
            Harm::Snapshot.apply(dir.path(), &mut rng).expect("done"),
            None,
            "there is no snapshot"
        );
    }
}
