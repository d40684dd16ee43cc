//! Verifies a master's data directory offline, without changing it.
//!
//! The check reads and decodes everything that a running master could read. That is the durable
//! mark (which records how far the log was synced), every log entry, every table row (bypassing
//! caches), and every snapshot file, which it compares with its digest. It then checks that these
//! parts are consistent with each other.
//!
//! The check refuses a directory that a master has open, because its findings would be out of date
//! immediately.

use crate::dir::{LOG, SNAPSHOTS, STATE, StorePositions};
use crate::error::StoreError;
use crate::index::Index;
use crate::kv::{Engine, InstanceKind};
use crate::log::{LogEntry, Tail};
use crate::mark::{self, MarkRow};
use crate::{snapshot, tables};
use std::path::Path;

/// The maximum number of bad rows that a report lists.
const BAD_ROWS_LISTED_MAX: usize = 100;

/// The findings of an offline check of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckReport {
    /// One item for each part of the directory, in the order in which they were checked.
    pub items: Vec<CheckItem>,
}

/// The finding for one part of a data directory, such as the log or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckItem {
    /// The name of the part, such as `the log`.
    pub name: String,
    /// The condition of the part.
    pub verdict: CheckVerdict,
    /// A description of the part's contents, or of its defect.
    pub detail: String,
}

/// The condition in which an offline check found one part of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckVerdict {
    /// The part was read completely and is undamaged.
    Intact,
    /// The part does not exist, and does not need to.
    Absent,
    /// The part is left over from an interrupted operation. The next start resumes or removes it.
    Unfinished,
    /// The part has the right checksum, but cannot be used. Only what needs it fails.
    Bad,
    /// The part is damaged. This master has to rejoin the cluster.
    Corrupt,
    /// A newer build wrote the part, so this build cannot verify it.
    Newer,
    /// The part could not be read for a reason other than its content, such as an I/O error.
    Unreadable,
}

impl CheckVerdict {
    /// Returns the verdict as one lowercase word, for display.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Intact => "sound",
            Self::Absent => "absent",
            Self::Unfinished => "unfinished",
            Self::Bad => "bad",
            Self::Corrupt => "corrupt",
            Self::Newer => "newer",
            Self::Unreadable => "unreadable",
        }
    }
}

impl CheckReport {
    /// Returns whether any part of the directory was written by a newer build.
    pub fn is_newer(&self) -> bool {
        self.items.iter().any(|item| item.verdict == CheckVerdict::Newer)
    }

    /// Returns whether a master may start on this directory, which requires that no part is
    /// corrupt, unreadable or from a newer build.
    pub fn is_usable(&self) -> bool {
        self.items.iter().all(|item| {
            !matches!(
                item.verdict,
                CheckVerdict::Corrupt | CheckVerdict::Newer | CheckVerdict::Unreadable
            )
        })
    }

    /// Returns a one-line description of the first corrupt part, or `None` if no part is corrupt.
    pub fn first_corruption(&self) -> Option<String> {
        let corrupt = self.items.iter().find(|item| item.verdict == CheckVerdict::Corrupt)?;
        Some(format!("{}: {}", corrupt.name, corrupt.detail))
    }

    fn add(&mut self, name: impl Into<String>, verdict: CheckVerdict, detail: impl Into<String>) {
        self.items.push(CheckItem { name: name.into(), verdict, detail: detail.into() });
    }

    /// Adds the finding for the part `name` to the report.
    ///
    /// If `result` is `Ok`, it supplies the verdict and the description, and its first element is
    /// returned. An error is turned into a verdict and a description, and `None` is returned.
    fn record<T>(
        &mut self,
        name: &str,
        result: Result<(T, CheckVerdict, String), StoreError>,
    ) -> Option<T> {
        match result {
            Ok((value, verdict, detail)) => {
                self.add(name, verdict, detail);
                Some(value)
            }
            Err(error) => {
                let verdict = match error {
                    StoreError::Corrupt { .. } => CheckVerdict::Corrupt,
                    StoreError::Newer(_) => CheckVerdict::Newer,
                    // Only a row without which no master can start ends a check.
                    StoreError::BadRow(_)
                    | StoreError::Directory { .. }
                    | StoreError::Locked { .. }
                    | StoreError::Full { .. }
                    | StoreError::ReadOnly { .. }
                    | StoreError::Descriptors { .. }
                    | StoreError::Engine { .. }
                    | StoreError::Order { .. }
                    | StoreError::Snapshot { .. }
                    | StoreError::Broken => CheckVerdict::Unreadable,
                };
                self.add(name, verdict, error.finding());
                None
            }
        }
    }
}

/// Verifies the data directory of a master that is not running, and returns the findings. Damaged
/// data is a finding, not an error.
///
/// Fails if the directory cannot be examined at all, because a master has it open or it cannot be
/// listed.
pub fn check<E: LogEntry>(engine: &dyn Engine, data_dir: &Path) -> Result<CheckReport, StoreError> {
    let _lock = engine.lock_instance(&data_dir.join(LOG))?;

    let mut report = CheckReport { items: Vec::new() };
    let mark_row = check_mark(engine, data_dir, &mut report);

    let log = check_log::<E>(engine, data_dir, mark_row.as_ref(), &mut report);
    let applied = check_state(engine, data_dir, &mut report)?;
    let snapshot = check_snapshots(engine, data_dir, &mut report)?;

    // If both the log and the tables are readable, check that no entries are missing between them.
    if let (Some(log_position), Some(applied)) = (log, applied) {
        let positions = StorePositions {
            log_is_empty: log_position.last.is_none()
                && log_position.purged.is_none()
                && log_position.vote.is_none(),
            purged: log_position.purged.unwrap_or(0),
            applied,
            snapshot,
        };

        let consistency = positions.check().map(|()| {
            ((), CheckVerdict::Intact, "no Raft log entry is missing between them".to_owned())
        });
        report.record("Raft log, cluster state and snapshots together", consistency);
    }

    Ok(report)
}

/// Checks the durable mark, the file that records how far the log was synced, and adds the finding
/// to `report`.
///
/// Returns the mark's record, `Some(None)` if there is no mark, or `None` if the mark is
/// unreadable.
fn check_mark(
    engine: &dyn Engine,
    data_dir: &Path,
    report: &mut CheckReport,
) -> Option<Option<MarkRow>> {
    let path = data_dir.join(mark::FILE);
    let read = || -> Result<_, StoreError> {
        if engine.file_len(&path)?.is_none() {
            return Ok((
                None,
                CheckVerdict::Absent,
                "no Raft log was ever created in this data directory".to_owned(),
            ));
        }

        let contents = mark::decode(&path, &engine.read_file(&path, 0, mark::FILE_BYTES + 1)?)?;
        let summary =
            format!("the Raft log was synced to disk up to write {}", contents.row.generation);
        let detail = match &contents.torn_slot {
            None => summary,
            Some((slot, cause)) => {
                format!(
                    "{summary}; copy {slot} of this record is unreadable ({cause}), so the other \
                     copy is used"
                )
            }
        };
        Ok((Some(contents.row), CheckVerdict::Intact, detail))
    };
    report.record("the Raft log's sync record", read())
}

/// Reads the whole Raft log, checks that it reaches as far as it is known to have been synced, and
/// adds the finding to `report`. Returns the log's position, or `None` if the log failed the check.
///
/// `mark_row` is the content of the mark file, which records the synced position. It is `None` if
/// that file is unreadable, and `Some(None)` if it does not exist.
fn check_log<E: LogEntry>(
    engine: &dyn Engine,
    data_dir: &Path,
    mark_row: Option<&Option<MarkRow>>,
    report: &mut CheckReport,
) -> Option<MarkRow> {
    let dir = data_dir.join(LOG);
    let read = || -> Result<_, StoreError> {
        let (first_index, position) = if !engine.has_instance(&dir)? {
            (None, MarkRow::default())
        } else {
            let kv = engine.open_read_only(&dir, InstanceKind::Log)?;
            let (tail, position) = Tail::<E>::load(kv.as_ref())?;
            (tail.first_index(), position)
        };

        // The log must have come at least as far as the mark records.
        match mark_row {
            Some(Some(row)) => row.check(&position)?,
            Some(None) if !position.is_empty() => {
                return Err(mark::missing_error(&data_dir.join(mark::FILE)));
            }
            // An empty log needs no mark, and an unreadable mark has already been reported.
            Some(None) | None => {}
        }

        // A "synced group" is a batch of writes that was synced together. `generation` counts them.
        let detail = match (first_index, position.last) {
            (Some(first_index), Some((last, _))) => {
                format!(
                    "entries {first_index} to {last}, synced up to write {}",
                    position.generation
                )
            }
            _ => format!("no entries, synced up to write {}", position.generation),
        };

        let verdict = if position.is_empty() { CheckVerdict::Absent } else { CheckVerdict::Intact };
        Ok((position, verdict, detail))
    };

    report.record("the Raft log", read())
}

/// Verifies every row of the tables, and adds the findings to `report`. Returns the index of the
/// last applied log entry, or `None` if the tables cannot be read.
///
/// Fails if the tables' directory cannot be listed.
fn check_state(
    engine: &dyn Engine,
    data_dir: &Path,
    report: &mut CheckReport,
) -> Result<Option<u64>, StoreError> {
    // The tables live in numbered subdirectories, and a pointer file names the current one.
    let dir = data_dir.join(STATE);
    let number = match tables::read_current(engine, &dir) {
        Ok(number) => number,
        Err(error) => return Ok(report.record::<u64>("the cluster state", Err(error))),
    };

    let dirs: Vec<String> = engine
        .list(&dir)?
        .into_iter()
        .filter(|name| name.starts_with(tables::INSTANCE_DIR_PREFIX))
        .collect();
    let current_dir = number.map(tables::dir_name);
    let mut bad_rows = Vec::new();
    let mut read = || -> Result<_, StoreError> {
        let Some(current_dir) = &current_dir else {
            return match dirs.first() {
                Some(subdir) => Err(tables::missing_current_error(&dir, subdir)),
                None => Ok((
                    0,
                    CheckVerdict::Absent,
                    "no cluster state was ever created in this data directory".to_owned(),
                )),
            };
        };

        // Only the very first subdirectory may be named before it has been created.
        if !dirs.contains(current_dir) {
            return match number {
                Some(tables::FIRST_INSTANCE) => {
                    Ok((0, CheckVerdict::Absent, format!("{current_dir} has not been created yet")))
                }
                _ => Err(tables::missing_instance_error(&dir, current_dir)),
            };
        }

        let kv = engine.open_read_only(&dir.join(current_dir), InstanceKind::State)?;

        // Load the in-memory index first. Loading rejects tables written by a newer build, whose
        // rows must not be reported as corrupt.
        let index = Index::load(&kv)?;
        let rows = tables::verify(kv.as_ref(), |bad| {
            if bad_rows.len() < BAD_ROWS_LISTED_MAX {
                bad_rows.push(bad);
            }
        })?;
        Ok((
            index.applied,
            CheckVerdict::Intact,
            format!("{current_dir} is applied up to log index {}; rows: {rows}", index.applied),
        ))
    };

    let applied = report.record("the cluster state", read());
    for bad in bad_rows {
        report.add(format!("row {}", bad.row), CheckVerdict::Bad, bad.cause);
    }

    // Any other subdirectory is left over from an interrupted snapshot install.
    for subdir in dirs.iter().filter(|dir| current_dir.as_ref() != Some(*dir)) {
        report.add(
            format!("the cluster state's directory {subdir}"),
            CheckVerdict::Unfinished,
            "left over from an interrupted installation of a Raft snapshot",
        );
    }

    Ok(applied)
}

/// Verifies every snapshot, and adds the findings to `report`. Returns the index of the last log
/// entry in the newest intact snapshot, or 0 if there is none.
///
/// Fails if the snapshots' directory cannot be listed.
fn check_snapshots(
    engine: &dyn Engine,
    data_dir: &Path,
    report: &mut CheckReport,
) -> Result<u64, StoreError> {
    let dir = data_dir.join(SNAPSHOTS);

    // `newest` is the highest applied log index of any intact snapshot.
    let mut newest = 0;
    let mut snapshot_ids = Vec::new();
    let names = engine.list(&dir)?;

    // Verify each snapshot that has a manifest.
    for name in &names {
        let Some(id) = snapshot::id_of(name) else { continue };
        let verified = snapshot::verify(engine, &dir, id, name).map(|manifest| {
            let files = manifest.files.len();
            let bytes = manifest.bytes();
            let detail = format!(
                "applied up to log index {}; files: {files}, bytes: {bytes}",
                manifest.applied
            );
            (manifest.applied, CheckVerdict::Intact, detail)
        });

        if let Some(applied) = report.record(&format!("Raft snapshot {id}"), verified) {
            newest = newest.max(applied);
        }
        snapshot_ids.push(id);
    }

    // Report everything else as left over from an unfinished snapshot.
    for name in &names {
        let belongs_to_snapshot = snapshot_ids.iter().any(|id| {
            name.strip_prefix(*id).is_some_and(|rest| rest.is_empty() || rest == ".manifest")
        });
        if !belongs_to_snapshot {
            report.add(
                format!("{name} in the Raft snapshot directory"),
                CheckVerdict::Unfinished,
                "left over from an incomplete Raft snapshot",
            );
        }
    }

    Ok(newest)
}
