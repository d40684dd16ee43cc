//! Fault injection for a simulated disk: power cuts, torn writes, flipped bits, failing writes,
//! hanging syncs and restored older copies.

use super::{Disk, File, Instance, MemoryEngine};
use crate::kv::Table;
use saltern_system::lock::{Condvar, Mutex};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A switch that blocks a simulated disk's syncs while it is on.
#[derive(Default)]
pub(super) struct HangSwitch(Mutex<bool>, Condvar);

impl HangSwitch {
    /// Blocks for as long as the disk is hanging.
    pub(super) fn wait(&self) {
        let mut hangs = self.0.lock();
        self.1.wait_while(&mut hangs, |hangs| *hangs);
    }

    fn set(&self, hangs: bool) {
        *self.0.lock() = hangs;
        self.1.notify_all();
    }
}

/// A guard that keeps a simulated disk's syncs blocked until it is dropped.
#[must_use]
pub struct HangGuard(Arc<HangSwitch>);

impl Drop for HangGuard {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl MemoryEngine {
    /// Blocks every sync of a database on this simulated disk until the returned guard is dropped.
    pub fn hang(&self) -> HangGuard {
        self.hang_switch.set(true);
        HangGuard(Arc::clone(&self.hang_switch))
    }

    /// Simulates a power cut. Data that was not durable is lost, all databases are closed, and
    /// handles opened before the crash fail from now on.
    pub fn crash(&self) {
        self.crash_torn(&mut |_| 0);
    }

    /// Simulates a power cut in which a prefix of the unsynced data survives.
    ///
    /// `keep` is called with the number of unsynced write batches of each database, and with the
    /// number of unsynced bytes appended to each file. It returns how many of them survive.
    pub fn crash_torn(&self, keep: &mut dyn FnMut(usize) -> usize) {
        let mut disk = self.disk.lock();
        disk.boot += 1;
        disk.write_error = None;

        // Roll each instance back to its durable rows, then replay the surviving batches.
        for instance in disk.instances.values_mut() {
            let unsynced = std::mem::take(&mut instance.unsynced);
            instance.visible = instance.durable.clone();
            instance.dirty.clear();
            let kept = if unsynced.is_empty() { 0 } else { keep(unsynced.len()) };
            for op in unsynced.into_iter().take(kept).flat_map(|batch| batch.ops) {
                instance.apply(op);
            }
            instance.persist();
            instance.open = false;
        }

        // Each file keeps a prefix of its appended bytes and loses unsynced overwrites. A file that
        // was never synced disappears if none of its bytes survive.
        disk.files.retain(|_, file| {
            let appended = match &file.durable {
                Some(bytes) if file.bytes.starts_with(bytes) => file.bytes.len() - bytes.len(),
                Some(_) => 0,
                None => file.bytes.len(),
            };
            let kept = if appended == 0 { 0 } else { keep(appended).min(appended) };
            match &file.durable {
                Some(bytes) if kept == 0 => file.bytes = bytes.clone(),
                None if kept == 0 => return false,
                Some(_) | None => file.bytes.truncate(file.bytes.len() - appended + kept),
            }

            file.durable = Some(file.bytes.clone());
            true
        });

        // Undo the renames whose directory was not synced, newest first. `before` is the file that
        // had this path before, if any.
        for (path, before) in std::mem::take(&mut disk.unsynced_names).into_iter().rev() {
            match before {
                Some(file) => drop(disk.files.insert(path, file)),
                None => drop(disk.files.remove(&path)),
            }
        }
    }

    /// Makes all unsynced renames durable, as a real file system does after some time.
    pub fn persist_renames(&self) {
        self.disk.lock().unsynced_names.clear();
    }

    /// Flips a bit in a durable entry of the log in `dir`. `back` counts from the end, so 0 is the
    /// last entry. Opening the log then reports corruption, as it does with RocksDB.
    ///
    /// Returns `false` if there is no such entry.
    pub fn rot(&self, dir: &Path, back: usize) -> bool {
        let mut disk = self.disk.lock();
        let Some(instance) = disk.instances.get_mut(dir) else { return false };
        let entries = instance.durable.keys().rev().filter(|(table, _)| *table == Table::Log);
        let entry_key = entries.map(|(_, key)| key.clone()).nth(back);
        let is_found = entry_key.is_some();
        instance.corrupt_key = entry_key.or(instance.corrupt_key.take());
        is_found
    }

    /// Makes every write and sync fail with an error of this kind, until the next crash.
    pub fn fail_writes(&self, kind: io::ErrorKind) {
        self.disk.lock().write_error = Some(kind);
    }

    /// Returns an independent disk that holds a copy of this disk's durable data.
    pub fn copy(&self) -> Self {
        let disk = self.disk.lock();
        let copy_instance = |from: &Instance| Instance {
            visible: from.durable.clone(),
            durable: from.durable.clone(),
            ..Instance::default()
        };

        let copy_file = |from: &File| {
            from.durable.clone().map(|bytes| File { durable: Some(bytes.clone()), bytes })
        };
        let files =
            disk.files.iter().filter_map(|(path, from)| Some((path.clone(), copy_file(from)?)));
        let copy = Disk {
            boot: 0,
            instances: disk
                .instances
                .iter()
                .map(|(path, from)| (path.clone(), copy_instance(from)))
                .collect(),
            files: files.collect(),
            dirs: disk.dirs.clone(),
            ..Disk::default()
        };

        Self { disk: Arc::new(Mutex::new(copy)), hang_switch: Arc::default() }
    }

    /// Reverts everything at and below `path` to the durable content of the disk `older`. This
    /// simulates restoring an old copy, or a disk that has lost its newest writes.
    ///
    /// No instance or file below `path` may be open.
    pub fn restore_from(&self, path: &Path, older: &Self) {
        let Disk { instances, files, dirs, .. } = std::mem::take(&mut *older.copy().disk.lock());
        let mut disk = self.disk.lock();
        disk.instances.retain(|stored_path, _| !stored_path.starts_with(path));
        disk.files.retain(|stored_path, _| !stored_path.starts_with(path));
        disk.instances
            .extend(instances.into_iter().filter(|(stored_path, _)| stored_path.starts_with(path)));
        disk.files
            .extend(files.into_iter().filter(|(stored_path, _)| stored_path.starts_with(path)));
        disk.dirs.extend(dirs.into_iter().filter(|stored_path| stored_path.starts_with(path)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::StoreError;
    use crate::kv::{Batch, Engine, Kv};
    use crate::table::log_key;
    use std::path::PathBuf;

    /// Opens a log instance and writes the entries 1 to `rows` without syncing.
    fn open(engine: &MemoryEngine, rows: u8) -> (PathBuf, Arc<dyn Kv>) {
        let dir = PathBuf::from("/m/log");
        let kv = engine.open_log(&dir).expect("opens");
        for row in 1..=rows {
            put(kv.as_ref(), row).expect("written");
        }
        (dir, kv)
    }

    fn put(kv: &dyn Kv, row: u8) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        batch.put(Table::Log, log_key(u64::from(row)), [row]);
        kv.write(batch)
    }

    /// Returns the indexes from 1 to 9 for which the log has an entry.
    fn stored_indexes(kv: &dyn Kv) -> Vec<u8> {
        (1..=9)
            .filter(|row| kv.get(Table::Log, &log_key(u64::from(*row))).expect("read").is_some())
            .collect()
    }

    #[test]
    fn a_torn_crash_keeps_a_prefix_of_the_unsynced_writes() {
        for kept in 0..=3 {
            let engine = MemoryEngine::new();
            let (dir, kv) = open(&engine, 2);
            kv.sync().expect("synced");
            for row in 3..=5 {
                put(kv.as_ref(), row).expect("written");
            }

            engine.append_file(&dir.join("piece"), b"abc").expect("appended");
            engine.crash_torn(&mut |_| kept);
            let reopened = engine.open_log(&dir).expect("opens");
            assert_eq!(
                stored_indexes(reopened.as_ref()),
                (1..=2 + u8::try_from(kept).expect("few")).collect::<Vec<_>>()
            );

            let piece = engine.read_file(&dir.join("piece"), 0, 9).unwrap_or_default();
            assert_eq!(piece, b"abc"[..kept], "the file keeps a prefix of its bytes");
        }
    }

    #[test]
    fn a_flipped_bit_is_found_when_the_log_is_opened() {
        let engine = MemoryEngine::new();
        let (dir, kv) = open(&engine, 4);
        kv.sync().expect("synced");
        engine.crash();
        assert!(engine.rot(&dir, 1) && !engine.rot(&dir, 4), "there is no fifth entry");
        assert!(matches!(engine.open_log(&dir).err(), Some(StoreError::Corrupt { .. })));

        let _bug = saltern_wire::testing::planted::choose(Some(
            saltern_wire::testing::planted::Planted::DefaultWalRecovery,
        ));
        let reopened = engine.open_log(&dir).expect("the default recovery reports no error");
        assert_eq!(stored_indexes(reopened.as_ref()), [1, 2], "entries 3 and 4 are dropped");
    }

    #[test]
    fn a_crash_clears_an_injected_write_error() {
        let engine = MemoryEngine::new();
        let (dir, kv) = open(&engine, 1);
        engine.fail_writes(io::ErrorKind::StorageFull);
        assert!(matches!(put(kv.as_ref(), 2), Err(StoreError::Full { .. })));
        assert!(matches!(kv.sync(), Err(StoreError::Full { .. })));

        engine.crash();
        let _ = dir.clone();
        let reopened = engine.open_log(&dir).expect("opens");
        put(reopened.as_ref(), 3).expect("written");
        assert_eq!(stored_indexes(reopened.as_ref()), [3]);
    }
}
