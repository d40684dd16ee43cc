//! What goes wrong with the disk of a simulated machine: lost power, torn ends, flipped bits,
//! refused writes, older copies.

use super::{Disk, File, Instance, MemoryEngine};
use crate::kv::Table;
use parking_lot::{Condvar, Mutex};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A disk that hangs for a while.
#[derive(Default)]
pub(super) struct Hung(Mutex<bool>, Condvar);

impl Hung {
    /// Returns once the disk answers.
    pub(super) fn wait(&self) {
        let mut hangs = self.0.lock();
        self.1.wait_while(&mut hangs, |hangs| *hangs);
    }

    fn set(&self, hangs: bool) {
        *self.0.lock() = hangs;
        self.1.notify_all();
    }
}

/// Ends with the hanging of a disk.
#[must_use]
pub struct Hanging(Arc<Hung>);

impl Drop for Hanging {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl MemoryEngine {
    /// No sync of an instance returns until what this returns is dropped.
    pub fn hang(&self) -> Hanging {
        self.hung.set(true);
        Hanging(Arc::clone(&self.hung))
    }

    /// Cuts the power: what was not durable is gone, everything that was open is closed, and
    /// handles from before fail.
    pub fn crash(&self) {
        self.crash_torn(&mut |_| 0);
    }

    /// The same, but of what was not durable a beginning stays: `keep` is given how much there is
    /// of something, batches of an instance or bytes at the end of a file, and says how much of it
    /// is on the disk.
    pub fn crash_torn(&self, keep: &mut dyn FnMut(usize) -> usize) {
        let mut disk = self.disk.lock();
        disk.boot += 1;
        disk.refusing = None;

        for instance in disk.instances.values_mut() {
            let unsynced = std::mem::take(&mut instance.unsynced);
            instance.visible = instance.durable.clone();
            instance.dirty.clear();
            let kept = if unsynced.is_empty() { 0 } else { keep(unsynced.len()) };
            unsynced
                .into_iter()
                .take(kept)
                .flat_map(|batch| batch.ops)
                .for_each(|op| instance.apply(op));
            instance.persist();
            instance.open = false;
        }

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

        for (path, before) in std::mem::take(&mut disk.unsynced_names).into_iter().rev() {
            match before {
                Some(file) => drop(disk.files.insert(path, file)),
                None => drop(disk.files.remove(&path)),
            }
        }
    }

    /// Time has passed: names that were never synced have reached the disk by themselves.
    pub fn settle_names(&self) {
        self.disk.lock().unsynced_names.clear();
    }

    /// Flips a bit of the log in `dir`, in the entry `back` places before the last one. Opening the
    /// log then reports corruption, as with the real engine. False if there is no such entry.
    pub fn rot(&self, dir: &Path, back: usize) -> bool {
        let mut disk = self.disk.lock();
        let Some(instance) = disk.instances.get_mut(dir) else { return false };
        let entries = instance.durable.keys().rev().filter(|(table, _)| *table == Table::Log);
        let found = entries.map(|(_, key)| key.clone()).nth(back);
        let is_found = found.is_some();
        instance.rotten = found.or(instance.rotten.take());
        is_found
    }

    /// Every write and sync fails with an error of this kind until the machine crashes.
    pub fn fail_writes(&self, kind: io::ErrorKind) {
        self.disk.lock().refusing = Some(kind);
    }

    /// A second disk with what is durable on this one.
    pub fn copy(&self) -> Self {
        let disk = self.disk.lock();
        let instance = |from: &Instance| Instance {
            visible: from.durable.clone(),
            durable: from.durable.clone(),
            ..Instance::default()
        };

        let file = |from: &File| {
            from.durable.clone().map(|bytes| File { durable: Some(bytes.clone()), bytes })
        };
        let files = disk.files.iter().filter_map(|(path, from)| Some((path.clone(), file(from)?)));
        let copy = Disk {
            boot: 0,
            instances: disk
                .instances
                .iter()
                .map(|(path, from)| (path.clone(), instance(from)))
                .collect(),
            files: files.collect(),
            dirs: disk.dirs.clone(),
            ..Disk::default()
        };

        Self { disk: Arc::new(Mutex::new(copy)), hung: Arc::default() }
    }

    /// Puts everything at and below `path` back to what `older` holds there: a copy that was
    /// restored, or a disk that has lost its newest writes. Nothing may be open there.
    pub fn put_back(&self, path: &Path, older: &Self) {
        let Disk { instances, files, dirs, .. } = std::mem::take(&mut *older.copy().disk.lock());
        let mut disk = self.disk.lock();
        disk.instances.retain(|found, _| !found.starts_with(path));
        disk.files.retain(|found, _| !found.starts_with(path));
        disk.instances.extend(instances.into_iter().filter(|(found, _)| found.starts_with(path)));
        disk.files.extend(files.into_iter().filter(|(found, _)| found.starts_with(path)));
        disk.dirs.extend(dirs.into_iter().filter(|found| found.starts_with(path)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::StoreError;
    use crate::kv::{Batch, Engine, Kv};
    use crate::table::log_key;
    use std::path::PathBuf;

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

    fn held(kv: &dyn Kv) -> Vec<u8> {
        (1..=9)
            .filter(|row| kv.get(Table::Log, &log_key(u64::from(*row))).expect("read").is_some())
            .collect()
    }

    #[test]
    fn of_what_was_not_synced_a_beginning_may_stay() {
        for kept in 0..=3 {
            let engine = MemoryEngine::new();
            let (dir, kv) = open(&engine, 2);
            kv.sync().expect("synced");
            for row in 3..=5 {
                put(kv.as_ref(), row).expect("written");
            }

            engine.append_file(&dir.join("piece"), b"abc").expect("appended");
            engine.crash_torn(&mut |_| kept);
            let again = engine.open_log(&dir).expect("opens");
            assert_eq!(
                held(again.as_ref()),
                (1..=2 + u8::try_from(kept).expect("few")).collect::<Vec<_>>()
            );

            let piece = engine.read_file(&dir.join("piece"), 0, 9).unwrap_or_default();
            assert_eq!(piece, b"abc"[..kept], "bytes of a file, too");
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
        let again = engine.open_log(&dir).expect("the default recovery says nothing");
        assert_eq!(held(again.as_ref()), [1, 2], "and drops what was behind it");
    }

    #[test]
    fn a_disk_that_refuses_takes_writes_again_after_a_crash() {
        let engine = MemoryEngine::new();
        let (dir, kv) = open(&engine, 1);
        engine.fail_writes(io::ErrorKind::StorageFull);
        assert!(matches!(put(kv.as_ref(), 2), Err(StoreError::Full { .. })));
        assert!(matches!(kv.sync(), Err(StoreError::Full { .. })));

        engine.crash();
        let _ = dir.clone();
        let again = engine.open_log(&dir).expect("opens");
        put(again.as_ref(), 3).expect("written");
        assert_eq!(held(again.as_ref()), [3]);
    }
}
