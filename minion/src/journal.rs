//! The journal: the file that records which jobs the minion has accepted, so that no job starts
//! twice.
//!
//! Records are appended and then synced with `fdatasync`. `record_file` defines their format.
//!
//! **Invariants.** [`Journal::append`] returns only when the bytes are on disk, and a job starts
//! only after that. So if a crash tears the last record, that record was never acknowledged, and it
//! is simply cut off.
//!
//! Any other damage means that jids may be missing. This includes an end of the file that a torn
//! write cannot explain, such as a complete record with a wrong checksum. In that case, all
//! readable records are retained, [`Entry::Lost`] is added, and the damaged file is saved as
//! `journal.damaged` for an operator. [`JournalHealth::Damaged`] then makes the agent choose a new
//! incarnation and refuse all jobs that were opened earlier.
//!
//! After a failed write, the file's contents are unknown, so the next write replaces the whole
//! file.

use crate::ledger::{Entry, Ledger};
use crate::record_file;
use saltern_wire::codec::{Encoded, encode};
use saltern_wire::fault_point;
use saltern_wire::io::Disk;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum size of a journal file that the minion reads, in bytes. It is several times the size
/// of [`crate::ledger::JOBS_MAX`] ordinary records.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The maximum size of a record's body, in bytes. This is far more than a function name or a reason
/// for refusal needs.
const RECORD_BYTES_MAX: usize = 64 * 1024;

/// The number of records up to which the journal is never compacted. A longer journal is compacted
/// when it has more than four records for each remembered job.
const RECORDS_BEFORE_COMPACTION: usize = 1_000;

/// The body of one record in the journal file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record(Entry);

impl Encoded for Record {
    const KIND: u8 = 203;
}

/// An I/O error from reading or writing the journal.
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub struct JournalError {
    /// The path of the file that could not be read or written.
    pub path: PathBuf,
    /// The error from the operating system.
    pub source: std::io::Error,
}

/// The condition of the journal file when it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JournalHealth {
    /// The journal file did not exist yet.
    New,
    /// All acknowledged records are present. The file may have ended in a torn record, which was
    /// never acknowledged.
    Intact,
    /// The file is corrupt, and acknowledged records may be missing.
    Damaged,
}

/// The append-only file that records which jobs a minion has accepted, so that none starts twice.
pub struct Journal {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The number of records in the file.
    records: usize,
    /// Whether a write has failed and left the file's contents unknown, so that the next write must
    /// replace the whole file.
    needs_rewrite: bool,
}

impl Journal {
    /// Opens the journal at `path`, and returns it with its contents and its condition. Creates the
    /// file if it is missing, and rewrites it without any torn or damaged records.
    ///
    /// Fails if the file cannot be read or written, or if a copy of a damaged file cannot be saved.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: PathBuf,
    ) -> Result<(Self, Ledger, JournalHealth), JournalError> {
        let failed = |source| JournalError { path: path.clone(), source };
        let mut ledger = Ledger::default();
        let mut health = JournalHealth::New;
        let mut records = 0;
        let mut must_rewrite = true;

        if let Some(bytes) = disk.read(&path, FILE_BYTES_MAX).map_err(failed)? {
            // Replay every readable record.
            let scanned = record_file::scan::<Record>(&bytes, RECORD_BYTES_MAX, |Record(entry)| {
                ledger.apply(&entry);
            });
            records = scanned.records;
            must_rewrite = !scanned.clean;
            health = if scanned.damaged { JournalHealth::Damaged } else { JournalHealth::Intact };

            // Record that jobs may be missing, and save the damaged file for an operator.
            if scanned.damaged {
                ledger.apply(&Entry::Lost);
                let copy_path = path.with_extension("damaged");
                let saved = disk.replace(&copy_path, &bytes);
                saved.map_err(|source| JournalError { path: copy_path, source })?;
            }
        }

        let mut journal = Self { disk, path, records, needs_rewrite: false };
        if must_rewrite {
            journal.rewrite(&ledger)?;
        }

        Ok((journal, ledger, health))
    }

    /// Appends `entries` to the journal, and returns when they are on disk. The entries must
    /// already have been applied to `ledger`, which is used if the whole file has to be rewritten.
    ///
    /// Fails if the write fails. The entries may or may not be on disk in that case.
    pub fn append(&mut self, entries: &[Entry], ledger: &Ledger) -> Result<(), JournalError> {
        fault_point!("journal.append.before", cause => {
            self.needs_rewrite = true;
            let source = std::io::Error::other(cause);
            return Err(JournalError { path: self.path.clone(), source });
        });
        self.write(entries, ledger)?;
        fault_point!("journal.append.after");
        Ok(())
    }

    /// Appends `entries` and compacts the file if it has grown too long. After an earlier failed
    /// write, rewrites the whole file from `ledger` instead.
    fn write(&mut self, entries: &[Entry], ledger: &Ledger) -> Result<(), JournalError> {
        if self.needs_rewrite {
            return self.rewrite(ledger);
        }

        let mut bytes = Vec::new();
        entries.iter().for_each(|entry| encode_record(&mut bytes, entry));
        self.needs_rewrite = true;
        self.disk
            .append(&self.path, &bytes)
            .map_err(|source| JournalError { path: self.path.clone(), source })?;
        self.needs_rewrite = false;
        self.records += entries.len();

        // The entries are on disk whether or not compaction succeeds, so do not return its error. A
        // full disk must not prevent a job that may free up space.
        if self.needs_compaction(ledger)
            && let Err(error) = self.rewrite(ledger)
        {
            tracing::warn!(%error, "cannot compact the job journal (the record of which jobs have \
                                    run), but no record is lost; retrying later, check the free \
                                    space in the data directory");
            self.needs_rewrite = !crate::disk_reserve::is_full(&error.source);
        }

        Ok(())
    }

    /// Replaces the journal file with the shortest one that has the contents of `ledger`.
    ///
    /// Fails if the file cannot be written.
    pub fn rewrite(&mut self, ledger: &Ledger) -> Result<(), JournalError> {
        let entries = ledger.entries();
        let mut bytes = Vec::new();
        entries.iter().for_each(|entry| encode_record(&mut bytes, entry));
        self.needs_rewrite = true;
        self.disk
            .replace(&self.path, &bytes)
            .map_err(|source| JournalError { path: self.path.clone(), source })?;
        self.needs_rewrite = false;
        self.records = entries.len();
        Ok(())
    }

    fn needs_compaction(&self, ledger: &Ledger) -> bool {
        self.records > RECORDS_BEFORE_COMPACTION.max(ledger.len().saturating_mul(4))
    }
}

/// Appends `entry` to `out` as a record with its header.
fn encode_record(out: &mut Vec<u8>, entry: &Entry) {
    record_file::append(out, &encode(&Record(entry.clone())));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-journal-record" => Record);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryDisk;
    use saltern_wire::{JobId, LogicalTime};
    use std::path::Path;

    fn jid(number: u64) -> JobId {
        JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000 + number * 1000), 1)
    }

    fn accepted(number: u64) -> Entry {
        let opened = LogicalTime::from_unix_micros(number);
        let function = "cmd.run".into();
        Entry::Accepted { jid: jid(number), generation: 1, opened, expires: opened, function }
    }

    /// Opens the journal and appends an `Accepted` entry for each job in `numbers`.
    fn append_jobs(disk: &Arc<MemoryDisk>, numbers: std::ops::Range<u64>) {
        let (mut journal, mut ledger, _) = Journal::open(disk.clone(), "/j".into()).expect("opens");
        for number in numbers {
            ledger.apply(&accepted(number));
            journal.append(&[accepted(number)], &ledger).expect("written");
        }
    }

    #[test]
    fn appended_entries_are_read_back() {
        let disk = Arc::new(MemoryDisk::default());
        let (_, _, health) = Journal::open(disk.clone(), "/j".into()).expect("opens");
        assert_eq!(health, JournalHealth::New);
        append_jobs(&disk, 0..5);
        let (_, ledger, health) = Journal::open(disk, "/j".into()).expect("opens");
        assert_eq!((ledger.len(), health), (5, JournalHealth::Intact));
    }

    #[test]
    fn a_crash_at_any_byte_loses_the_torn_record_only() {
        let disk = Arc::new(MemoryDisk::default());
        append_jobs(&disk, 0..3);
        let three_records =
            disk.read(Path::new("/j"), 1 << 20).expect("read").expect("the file exists");
        append_jobs(&disk, 3..4);

        let four_records =
            disk.read(Path::new("/j"), 1 << 20).expect("read").expect("the file exists");
        for cut in three_records.len()..four_records.len() {
            disk.replace(Path::new("/j"), &four_records[..cut]).expect("written");
            let (_, ledger, health) = Journal::open(disk.clone(), "/j".into()).expect("opens");
            assert_eq!((ledger.len(), health), (3, JournalHealth::Intact), "cut at {cut}");
            append_jobs(&disk, 7..8);
            let (_, ledger, _) = Journal::open(disk.clone(), "/j".into()).expect("opens");
            assert_eq!(ledger.len(), 4, "appending goes on after a torn end at {cut}");
        }
    }

    #[test]
    fn damage_in_the_middle_is_noticed_and_the_rest_is_kept() {
        let disk = Arc::new(MemoryDisk::default());
        append_jobs(&disk, 0..5);
        let bytes = disk.read(Path::new("/j"), 1 << 20).expect("read").expect("the file exists");
        let mut corrupted = bytes.clone();
        corrupted[bytes.len() / 2] ^= 0x40;
        disk.replace(Path::new("/j"), &corrupted).expect("written");
        let (_, ledger, health) = Journal::open(disk.clone(), "/j".into()).expect("opens");
        assert_eq!((ledger.len(), health), (4, JournalHealth::Damaged));

        let (_, ledger, health) = Journal::open(disk, "/j".into()).expect("opens");
        assert_eq!(
            (health, ledger.is_lost()),
            (JournalHealth::Intact, true),
            "the file is repaired and still records the loss"
        );
    }

    #[test]
    fn every_flipped_bit_is_detected_and_the_damaged_file_is_saved() {
        let disk = Arc::new(MemoryDisk::default());
        append_jobs(&disk, 0..2);

        let bytes = disk.read(Path::new("/j"), 1 << 20).expect("read").expect("the file exists");
        for bit in 0..bytes.len() * 8 {
            let mut corrupted = bytes.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            disk.replace(Path::new("/j"), &corrupted).expect("written");
            let (_, ledger, health) = Journal::open(disk.clone(), "/j".into()).expect("opens");
            assert_eq!(
                (health, ledger.is_lost()),
                (JournalHealth::Damaged, true),
                "bit {bit} of {}",
                bytes.len() * 8
            );

            assert_eq!(
                disk.read(Path::new("/j.damaged"), 1 << 20).expect("read"),
                Some(corrupted),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn the_write_after_a_failed_write_replaces_the_file() {
        let disk = Arc::new(MemoryDisk::default());
        let (mut journal, mut ledger, _) = Journal::open(disk.clone(), "/j".into()).expect("opens");
        disk.tear_next_write();
        ledger.apply(&accepted(1));
        assert!(journal.append(&[accepted(1)], &ledger).is_err());

        ledger.retract(jid(1));
        ledger.apply(&accepted(2));
        journal.append(&[accepted(2)], &ledger).expect("written");
        let (_, ledger, health) = Journal::open(disk, "/j".into()).expect("opens");
        assert_eq!((ledger.get(jid(1)), ledger.len(), health), (None, 1, JournalHealth::Intact));
    }

    #[test]
    fn a_long_journal_is_compacted() {
        let disk = Arc::new(MemoryDisk::default());
        let (mut journal, mut ledger, _) = Journal::open(disk.clone(), "/j".into()).expect("opens");
        for _ in 0..3_000 {
            ledger.apply(&accepted(1));
            journal.append(&[accepted(1)], &ledger).expect("written");
        }

        let len =
            disk.read(Path::new("/j"), 1 << 30).expect("read").expect("the file exists").len();
        assert!(len < 200_000, "{len} bytes for one job");
    }
}
