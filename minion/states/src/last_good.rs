//! The file in which a minion keeps its last good revisions (ADR 127).
//!
//! State runs write the file, and pass each new record to the agent. The agent reads the file only
//! when it starts, for a record that may not have reached the masters.

use saltern_system::disk::SystemDisk;
use saltern_wire::codec::Encoded;
use saltern_wire::io::Disk;
use saltern_wire::last_good::LastGood;
use saltern_wire::limits::LAST_GOOD_BYTES_MAX;
use saltern_wire::{ClusterId, decode, encode};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The name of the file in the data directory.
const FILE: &str = "states.last_good";

/// The name of the file whose lock orders the updates of concurrent runs.
const LOCK_FILE: &str = "states.last_good.lock";

/// The maximum size of the file, in bytes. It leaves room for the cluster's id.
const FILE_BYTES_MAX: u64 = LAST_GOOD_BYTES_MAX as u64 + 1024;

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct StoredLastGood {
    /// The founding id of the cluster that the revisions come from.
    founding_cluster: ClusterId,
    record: LastGood,
}

impl Encoded for StoredLastGood {
    const KIND: u8 = 237;
}

/// Reads the record in `data_dir`. Returns `None` if there is no readable one, or if its revisions
/// come from a cluster with another founding id.
pub fn load(disk: &dyn Disk, data_dir: &Path, founding_cluster: ClusterId) -> Option<LastGood> {
    let bytes = disk.read(&data_dir.join(FILE), FILE_BYTES_MAX).ok()??;
    let stored: StoredLastGood = decode(&bytes).ok()?;
    (stored.founding_cluster == founding_cluster).then_some(stored.record)
}

/// Applies `change` to the record in `data_dir`, and passes the result to `report`. Concurrent runs
/// report their records in the order in which they wrote them.
///
/// Does not call `report` while the host has never had a record. A write error is only logged, so
/// that it does not fail the run.
pub(crate) fn update(
    data_dir: &Path,
    founding_cluster: ClusterId,
    change: impl FnOnce(&mut LastGood),
    report: impl FnOnce(LastGood),
) {
    let _lock = lock(data_dir).ok();
    let before = load(&SystemDisk, data_dir, founding_cluster);
    let mut stored =
        StoredLastGood { founding_cluster, record: before.clone().unwrap_or_default() };
    change(&mut stored.record);
    if before.is_none() && stored.record == LastGood::default() {
        return;
    }

    if before.as_ref() != Some(&stored.record)
        && let Err(error) = SystemDisk.replace(&data_dir.join(FILE), &encode(&stored))
    {
        tracing::warn!(%error, "cannot save this host's last good revisions, so the masters may \
                                get earlier ones again; check that the data directory is writable");
    }
    report(stored.record);
}

/// Waits for the lock, which lasts until the result is dropped.
fn lock(data_dir: &Path) -> io::Result<File> {
    let path = data_dir.join(LOCK_FILE);
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.lock()?;
    Ok(file)
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-last-good" => StoredLastGood);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_first_run_that_never_succeeds_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId::from_bytes([1; 16]);
        let run = json!({"sls": {"base": ["app"]}, "files": {}, "pillar": {}});
        let run = serde_json::from_value(run).unwrap();

        update(dir.path(), cluster, |record| record.begin(&run, &[], false), drop);

        assert_eq!(load(&SystemDisk, dir.path(), cluster).unwrap().unknown.len(), 1);
    }

    #[test]
    fn the_record_of_an_unrelated_cluster_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = [1, 2].map(|byte| ClusterId::from_bytes([byte; 16]));
        let revision = json!({"commit": "1".repeat(40), "age": [1, 1]});
        let run = json!({"sls": {"base": ["app"]}, "files": {"base": revision}, "pillar": {}});
        let run = serde_json::from_value(run).unwrap();

        update(dir.path(), own, |record| record.merge(run), drop);

        assert_eq!(load(&SystemDisk, dir.path(), own).map(|record| record.runs.len()), Some(1));
        assert_eq!(load(&SystemDisk, dir.path(), other), None);
    }
}
