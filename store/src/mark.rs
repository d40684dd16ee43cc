//! The durable mark: a small file next to the log that records how far the log was synced.
//!
//! ```text
//!   <data directory>/mark   slot 0 (4096 bytes) │ slot 1 (4096 bytes)
//!   a slot                  version (1 byte) · CRC32C (4) · length (2) · record · zeros
//! ```
//!
//! The log syncs its writes in groups, and stores a rising number, the generation, with each group.
//! The mark holds the generation of a group that is already synced, together with the vote and the
//! end of the log at that point. A slot's checksum covers the whole slot.
//!
//! If the log has a lower generation when it is reopened, it has lost its end or is an older copy.
//! If it has the same generation, it must match the mark. Without the mark, such a log would look
//! intact. The storage engine treats a truncated end as an interrupted write, and an old copy is
//! consistent in itself.
//!
//! The file has both slots from the start and is overwritten in place. Writing it therefore works
//! on a full disk and needs no rename. Writes switch to the other slot after each sync, so a power
//! loss leaves one slot intact. The file is created durably before the log gets its first entry, so
//! a non-empty log without a mark has lost it.
//!
//! The mark cannot detect the loss of groups that were synced but not yet marked when the machine
//! died. It also cannot detect that the log and the mark were rolled back together. Only the other
//! masters can notice those cases (ADR 39).
//!
//! On a copy-on-write file system (btrfs, ZFS), even overwriting the file needs free space.

use crate::error::StoreError;
use crate::frame;
use crate::kv::{Engine, FixedFile};
use saltern_wire::codec::Encoded;
use saltern_wire::fault_point;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The name of the durable mark, the file in the data directory that records how far the Raft log
/// was synced.
pub const FILE: &str = "mark";
/// The size of a slot, one of the two copies of the record in the mark file, in bytes. It is one
/// page, so that two slots never share a page.
pub(crate) const SLOT_BYTES: usize = 4096;
/// The number of copies of the record in the mark file. They are overwritten in turn, so that one
/// always survives a power loss.
const SLOTS: usize = 2;
/// The size in bytes of the mark file, which records how far the Raft log was synced.
pub(crate) const FILE_BYTES: usize = SLOT_BYTES * SLOTS;
/// The number of bytes before the record in a slot of the mark file: the header that
/// [`frame::seal`] adds, and the record's 2-byte length.
const HEADER_BYTES: usize = 5 + 2;
/// The maximum size of an encoded vote or committed position, in bytes. Raft's values have about 50
/// bytes. Two values of this size fit into one page of the mark file, with the rest of the record.
pub(crate) const VALUE_BYTES_MAX: usize = 1024;

/// The position that the log had reached after one synced group of writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MarkRow {
    /// The number of the synced group of writes, or 0 before the first group.
    pub(crate) generation: u64,
    /// Raft's vote, as the log's caller encoded it.
    #[serde(with = "serde_bytes")]
    pub(crate) vote: Option<Vec<u8>>,
    /// The index of the last log entry and the checksum of its row.
    pub(crate) last: Option<(u64, u32)>,
    /// The index of the last purged log entry.
    pub(crate) purged: Option<u64>,
    /// Raft's committed position, as the log's caller encoded it. It is not compared with the log's
    /// own, which may be older or newer.
    #[serde(with = "serde_bytes")]
    pub(crate) committed: Option<Vec<u8>>,
}

impl Encoded for MarkRow {
    const KIND: u8 = 77;
}

impl MarkRow {
    /// Returns whether this is the position of a log to which nothing was ever written.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Checks the Raft log's actual position, `log`, against this record of how far the log is
    /// known to have been synced.
    ///
    /// Fails with `Corrupt` if the log has fewer synced groups of writes (a lower `generation`), or
    /// as many but a different vote, last entry or purge position.
    pub(crate) fn check(&self, log: &Self) -> Result<(), StoreError> {
        let corrupt = |cause: String| Err(StoreError::corrupt("the Raft log", cause));
        if log.generation < self.generation {
            return corrupt(format!(
                "it ends at write {}, but write {} was synced to disk earlier, so it was \
                 truncated or replaced by an older copy",
                log.generation, self.generation
            ));
        }

        if log.generation > self.generation {
            return Ok(());
        }

        for (what, same) in [
            ("vote", log.vote == self.vote),
            ("last entry", log.last == self.last),
            ("first entry", log.purged == self.purged),
        ] {
            if !same {
                return corrupt(format!(
                    "its {what} differs from the one that was recorded when the log was synced to \
                     disk"
                ));
            }
        }

        Ok(())
    }

    /// Encodes this record as one slot (a checksummed page) of the mark file, padded with zeros.
    /// Fails if the record does not fit.
    pub(crate) fn seal(&self) -> Result<Vec<u8>, String> {
        let record = saltern_wire::encode(self);
        let len = u16::try_from(record.len())
            .ok()
            .filter(|len| usize::from(*len) <= SLOT_BYTES - HEADER_BYTES);
        let len = len.ok_or_else(|| {
            format!(
                "the record has {} bytes, which is too large for the file; this is a bug",
                record.len()
            )
        })?;

        let mut body = Vec::with_capacity(SLOT_BYTES);
        body.extend_from_slice(&len.to_be_bytes());
        body.extend_from_slice(&record);
        body.resize(SLOT_BYTES - (HEADER_BYTES - 2), 0);
        Ok(frame::seal(&body))
    }

    /// Decodes one slot (a checksummed page) of the mark file, as [`MarkRow::seal`] wrote it. Fails
    /// with a description if the slot is damaged.
    pub(crate) fn open(slot: &[u8]) -> Result<Self, String> {
        if slot.len() != SLOT_BYTES {
            return Err(format!(
                "this copy of the Raft log's sync record has {} bytes instead of {SLOT_BYTES}",
                slot.len()
            ));
        }

        let body = frame::open(slot)?;
        let (len, rest) = body.split_first_chunk::<2>().ok_or("its length field is missing")?;
        let record = rest
            .get(..usize::from(u16::from_be_bytes(*len)))
            .ok_or("its length field is out of range")?;
        saltern_wire::decode(record).map_err(|error| error.to_string())
    }
}

/// The open file of the durable mark, which records how far the log was synced.
pub(crate) struct Mark {
    file: Box<dyn FixedFile>,
    path: PathBuf,
    /// The one of the file's two slots that the next write overwrites. It is never the slot that
    /// was synced last.
    next_slot: usize,
    /// The number of records written since the last sync.
    unsynced: u32,
}

/// The decoded contents of the mark file, which records in two alternating slots how far the Raft
/// log was synced.
#[derive(Debug)]
pub(crate) struct MarkContents {
    /// The newest record among the intact slots.
    pub(crate) row: MarkRow,
    /// The index of a slot that is unreadable, with the reason. An interrupted write leaves such a
    /// slot.
    pub(crate) torn_slot: Option<(usize, String)>,
    /// The index of the slot that holds `row`.
    newest_slot: usize,
}

/// Decodes `bytes`, the contents of the mark file at `path`. The file records in two alternating
/// slots how far the Raft log was synced, and the newer intact slot counts.
///
/// Fails with `Corrupt` if the file has the wrong size or both copies of the record are unreadable.
pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<MarkContents, StoreError> {
    let corrupt = |cause: String| {
        StoreError::corrupt(format!("the Raft log's sync record {}", path.display()), cause)
    };
    if bytes.len() != FILE_BYTES {
        return Err(corrupt(format!("it has {} bytes instead of {FILE_BYTES}", bytes.len())));
    }

    let (first, second) = bytes.split_at(SLOT_BYTES);
    match (MarkRow::open(first), MarkRow::open(second)) {
        (Ok(a), Ok(b)) if a.generation >= b.generation => {
            Ok(MarkContents { row: a, torn_slot: None, newest_slot: 0 })
        }
        (Ok(_), Ok(b)) => Ok(MarkContents { row: b, torn_slot: None, newest_slot: 1 }),
        (Ok(a), Err(cause)) => {
            Ok(MarkContents { row: a, torn_slot: Some((1, cause)), newest_slot: 0 })
        }
        (Err(cause), Ok(b)) => {
            Ok(MarkContents { row: b, torn_slot: Some((0, cause)), newest_slot: 1 })
        }
        (Err(a), Err(b)) => {
            Err(corrupt(format!("both copies of the record are unreadable: {a}; {b}")))
        }
    }
}

impl Mark {
    /// Opens the mark file at `path`, which records how far the Raft log was synced, and returns it
    /// with its contents. Returns `None` if the file does not exist.
    ///
    /// Fails if the file is corrupt, or cannot be read or synced.
    pub(crate) fn open(
        engine: &dyn Engine,
        path: &Path,
    ) -> Result<Option<(Self, MarkContents)>, StoreError> {
        let Some(file) = engine.open_fixed(path)? else { return Ok(None) };
        let contents = decode(path, &file.read()?)?;

        // Sync now, because the newest slot may exist only in the page cache, and the other slot is
        // about to be overwritten.
        file.sync()?;
        if let Some((slot, cause)) = &contents.torn_slot {
            tracing::warn!(
                path = %path.display(),
                slot,
                cause,
                "one of the two copies of the Raft log's sync record is unreadable, as can happen \
                 after a crash; using the other copy, no action is needed"
            );
        }

        Ok(Some((
            Self { file, path: path.into(), next_slot: 1 - contents.newest_slot, unsynced: 0 },
            contents,
        )))
    }

    /// Durably creates and opens the mark file (the record of how far the log was synced) for an
    /// empty log. Fails if the file cannot be written.
    pub(crate) fn create(engine: &dyn Engine, path: &Path) -> Result<Self, StoreError> {
        let slot = MarkRow::default().seal().map_err(|cause| write_error(path, cause))?;
        engine.replace_file(path, &[slot.as_slice(), &slot].concat())?;
        match Self::open(engine, path)? {
            Some((mark, _)) => Ok(mark),
            None => Err(write_error(
                path,
                "the file disappeared immediately after it was created".into(),
            )),
        }
    }

    /// Writes `row` into the one of the file's two slots that was not synced last. The record
    /// survives a process crash immediately, and a power loss only after [`Mark::sync`].
    ///
    /// Fails if the record does not fit a slot or the write fails.
    pub(crate) fn write(&mut self, row: &MarkRow) -> Result<(), StoreError> {
        fault_point!("mark.write.before", cause => return Err(write_error(&self.path, cause)));
        let slot = row.seal().map_err(|cause| write_error(&self.path, cause))?;
        self.file.write((self.next_slot * SLOT_BYTES) as u64, &slot)?;
        self.unsynced += 1;
        fault_point!("mark.write.after");
        Ok(())
    }

    /// Flushes the newest record to disk, and switches later writes to the other of the file's two
    /// slots. Does nothing if no record was written since the last sync.
    ///
    /// Fails if the file cannot be synced.
    pub(crate) fn sync(&mut self) -> Result<(), StoreError> {
        if self.unsynced > 0 {
            self.file.sync()?;
            self.next_slot = 1 - self.next_slot;
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Returns the number of records written since the last sync.
    pub(crate) fn unsynced(&self) -> u32 {
        self.unsynced
    }
}

/// Returns the corruption error for a non-empty log whose mark file at `path`, the record of how
/// far it was synced, is missing.
pub(crate) fn missing_error(path: &Path) -> StoreError {
    StoreError::corrupt(
        format!("the Raft log's sync record {}", path.display()),
        "the file is missing, although the Raft log is not empty",
    )
}

fn write_error(path: &Path, cause: String) -> StoreError {
    StoreError::Engine { doing: "writing the Raft log's sync record", path: path.into(), cause }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-mark-row" => MarkRow);

#[cfg(test)]
mod tests {
    use super::*;

    fn row(generation: u64) -> MarkRow {
        MarkRow {
            generation,
            vote: Some(b"vote".to_vec()),
            last: Some((generation * 10, 7)),
            purged: None,
            committed: Some(b"committed".to_vec()),
        }
    }

    #[test]
    fn every_flipped_bit_of_a_slot_is_found() {
        let slot = row(3).seal().expect("it fits");
        assert_eq!(slot.len(), SLOT_BYTES);
        assert_eq!(MarkRow::open(&slot), Ok(row(3)));
        for bit in 0..slot.len() * 8 {
            let mut corrupted = slot.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(MarkRow::open(&corrupted).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn the_longest_record_fits_and_a_longer_one_is_refused() {
        let longest = MarkRow {
            generation: u64::MAX,
            vote: Some(vec![1; VALUE_BYTES_MAX]),
            last: Some((u64::MAX, u32::MAX)),
            purged: Some(u64::MAX),
            committed: Some(vec![1; VALUE_BYTES_MAX]),
        };

        assert_eq!(longest.seal().map(|slot| slot.len()), Ok(SLOT_BYTES));
        let longer = MarkRow { vote: Some(vec![1; SLOT_BYTES]), ..longest };
        assert!(longer.seal().is_err());
    }

    #[test]
    fn a_log_must_match_the_mark_or_be_ahead_of_it() {
        let mark = row(3);
        assert!(mark.check(&row(3)).is_ok());
        assert!(mark.check(&MarkRow { committed: None, ..row(3) }).is_ok());
        assert!(mark.check(&row(4)).is_ok(), "the log may be ahead");

        for (log, expected) in [
            (row(2), "was truncated"),
            (MarkRow { vote: None, ..row(3) }, "vote"),
            (MarkRow { last: Some((30, 8)), ..row(3) }, "last entry"),
            (MarkRow { purged: Some(1), ..row(3) }, "first entry"),
        ] {
            let message = mark.check(&log).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn the_newest_intact_slot_is_used() {
        let path = Path::new("mark");
        let file = |a: &MarkRow, b: &MarkRow| {
            [a.seal().expect("it fits"), b.seal().expect("it fits")].concat()
        };
        for bytes in [file(&row(3), &row(4)), file(&row(4), &row(3))] {
            let contents = decode(path, &bytes).expect("both slots are intact");
            assert_eq!((contents.row, contents.torn_slot), (row(4), None));
        }

        let mut bytes = file(&row(3), &row(4));
        bytes[SLOT_BYTES + 100] ^= 1;
        let contents = decode(path, &bytes).expect("one slot is intact");
        assert_eq!(
            (contents.row, contents.newest_slot, contents.torn_slot.map(|torn| torn.0)),
            (row(3), 0, Some(1))
        );

        bytes[100] ^= 1;
        assert!(matches!(decode(path, &bytes), Err(StoreError::Corrupt { .. })));
        assert!(matches!(decode(path, &bytes[1..]), Err(StoreError::Corrupt { .. })));
    }
}
