//! Tests that cut the power at every step of receiving, installing and creating a snapshot. After
//! each cut the master must have either the old or the new data intact, and must be able to finish
//! the operation.

use crate::world::{
    START_MICROS, TestReplica, TestStorage, digest, outcome, record_return, return_parts,
};
use saltern_store::command::Command;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::kv::{Engine, FixedFile, InstanceKind, Kv};
use saltern_store::{Manifest, Snapshots, StoreError, StoreHealth, Tables};
use saltern_wire::LogicalTime;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A storage engine that allows a given number of writing operations and fails all later ones, as
/// if the power were cut.
struct PowerCutEngine {
    disk: MemoryEngine,
    /// The number of operations that still succeed.
    steps_left: AtomicU64,
}

impl PowerCutEngine {
    /// Uses up one of the remaining operations, or fails if none is left.
    fn step(&self, path: &Path) -> Result<(), StoreError> {
        let spend = |left: u64| left.checked_sub(1);
        let spent = self.steps_left.try_update(Ordering::SeqCst, Ordering::SeqCst, spend);
        let cut = |_| StoreError::Engine {
            doing: "writing",
            path: path.into(),
            cause: "the power is cut".into(),
        };
        spent.map(drop).map_err(cut)
    }
}

impl Engine for PowerCutEngine {
    fn open_log(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.disk.open_log(dir)
    }
    fn open_state(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.step(dir)?;
        self.disk.open_state(dir)
    }
    fn open_statistics(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.disk.open_statistics(dir)
    }
    fn has_instance(&self, dir: &Path) -> Result<bool, StoreError> {
        self.disk.has_instance(dir)
    }
    fn lock_instance(&self, dir: &Path) -> Result<Box<dyn Send>, StoreError> {
        self.disk.lock_instance(dir)
    }
    fn open_read_only(&self, dir: &Path, kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError> {
        self.disk.open_read_only(dir, kind)
    }
    fn make_dir(&self, dir: &Path) -> Result<(), StoreError> {
        self.step(dir)?;
        self.disk.make_dir(dir)
    }
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        self.disk.list(dir)
    }
    fn file_len(&self, path: &Path) -> Result<Option<u64>, StoreError> {
        self.disk.file_len(path)
    }
    fn read_file(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
        self.disk.read_file(path, offset, len)
    }
    fn append_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        self.step(path)?;
        self.disk.append_file(path, bytes)
    }
    fn sync_file(&self, path: &Path) -> Result<(), StoreError> {
        self.step(path)?;
        self.disk.sync_file(path)
    }
    fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        self.step(path)?;
        self.disk.replace_file(path, bytes)
    }
    fn open_fixed(&self, path: &Path) -> Result<Option<Box<dyn FixedFile>>, StoreError> {
        self.disk.open_fixed(path)
    }
    fn clone_dir(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.step(to)?;
        self.disk.clone_dir(from, to)
    }
    fn clone_file(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.step(to)?;
        self.disk.clone_file(from, to)
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.step(to)?;
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        self.step(path)?;
        self.disk.remove(path)
    }
}

/// A master's simulated disk, with flushed tables in which two minions are accepted.
struct Machine {
    disk: MemoryEngine,
}

fn machine_path(name: &str) -> PathBuf {
    Path::new("machine").join(name)
}

impl Machine {
    fn new() -> Self {
        let machine = Self { disk: MemoryEngine::new() };
        let tables = machine.open_tables(&machine.working_engine());
        let mut replica =
            TestReplica { tables, next_index: 1, now: LogicalTime::from_unix_micros(START_MICROS) };
        replica.enrol(&["old1", "old2"]);
        replica.tables.flush().unwrap();
        machine
    }

    fn working_engine(&self) -> Arc<dyn Engine> {
        Arc::new(self.disk.clone())
    }

    fn failing_after(&self, steps: u64) -> Arc<dyn Engine> {
        Arc::new(PowerCutEngine { disk: self.disk.clone(), steps_left: AtomicU64::new(steps) })
    }

    fn open_tables(&self, engine: &Arc<dyn Engine>) -> Arc<Tables> {
        Tables::open(engine.clone(), &machine_path("state"), StoreHealth::new()).unwrap()
    }
}

/// Receives the snapshot `manifest` from `from`, unless it is already complete on disk, and
/// installs it. Stops at the first error.
fn receive_and_install(
    engine: &Arc<dyn Engine>,
    from: &Snapshots,
    manifest: &Manifest,
) -> Result<(), StoreError> {
    let tables = Tables::open(engine.clone(), &machine_path("state"), StoreHealth::new())?;
    let snapshots =
        Snapshots::open(engine.clone(), &machine_path("snapshots"), StoreHealth::new())?;
    let already_received = snapshots.current().filter(|current| current.manifest == *manifest);
    let snapshot = match already_received {
        Some(snapshot) => snapshot,
        None => {
            let receiving = snapshots.receive(manifest.clone())?;
            while let Some(piece) = receiving.missing()?.into_iter().next() {
                let bytes = from.read_chunk(&manifest.id, &piece.file, piece.offset, 2000)?;
                receiving.write_chunk(&piece.file, piece.offset, &bytes)?;
            }
            receiving.finish()?
        }
    };
    snapshots.install(&tables, &snapshot)
}

/// Cuts the power of a simulated machine at each step of receiving and installing a snapshot. Its
/// tables must then have either their old content or the snapshot's, which their digests show.
#[test]
fn receiving_and_installing_survive_a_power_cut_at_every_step() {
    let storage = TestStorage::memory();
    let mut source = TestReplica::new(&storage);
    source.enrol(&["new1"]);
    let jid = source.open_job(0, &[1]);
    source.run(record_return(1, return_parts(jid, &outcome(&"x".repeat(5000), true)))).unwrap();
    let source_snapshots =
        Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
            .unwrap();
    let manifest = source_snapshots.create(&source.tables).unwrap().manifest;
    let new_digest = digest(&source.tables);
    let old_digest = {
        let machine = Machine::new();
        digest(&machine.open_tables(&machine.working_engine()))
    };

    // Cut the power one step later each time, until the whole operation succeeds.
    let mut cuts = 0;
    for steps in 0.. {
        let machine = Machine::new();
        let outcome =
            receive_and_install(&machine.failing_after(steps), &source_snapshots, &manifest);
        machine.disk.crash();
        let recovered_digest = digest(&machine.open_tables(&machine.working_engine()));
        assert!(
            recovered_digest == old_digest || recovered_digest == new_digest,
            "after {steps} steps the data is neither old nor new"
        );
        if outcome.is_ok() {
            assert_eq!(recovered_digest, new_digest, "a successful install is durable");
            break;
        }

        // After a restart the operation can be completed.
        cuts += 1;
        receive_and_install(&machine.working_engine(), &source_snapshots, &manifest).unwrap();
        assert_eq!(
            digest(&machine.open_tables(&machine.working_engine())),
            new_digest,
            "after {steps} steps"
        );
    }

    assert!(cuts > 10, "only {cuts} steps were cut");
}

/// Cuts the power of a simulated machine at each step of creating a second snapshot, which is at
/// log index 5.
#[test]
fn making_a_snapshot_survives_a_power_cut_at_every_step() {
    let mut cuts = 0;
    // Cut the power one step later each time, until the second snapshot succeeds.
    for steps in 0.. {
        let machine = Machine::new();
        let engine = machine.working_engine();
        let snapshots =
            Snapshots::open(engine.clone(), &machine_path("snapshots"), StoreHealth::new())
                .unwrap();
        let mut replica = TestReplica {
            tables: machine.open_tables(&engine),
            next_index: 5,
            now: LogicalTime::from_unix_micros(START_MICROS + 99),
        };
        let first = snapshots.create(&replica.tables).unwrap();
        replica.run(Command::Tick).unwrap();

        let failing = machine.failing_after(steps);
        let second = Snapshots::open(failing, &machine_path("snapshots"), StoreHealth::new())
            .and_then(|snapshots| snapshots.create(&replica.tables));
        machine.disk.crash();
        let recovered = Snapshots::open(
            machine.working_engine(),
            &machine_path("snapshots"),
            StoreHealth::new(),
        )
        .unwrap()
        .current()
        .unwrap();

        // Whatever was interrupted, the current snapshot is the complete first or second one.
        match second {
            Ok(second) => {
                assert_eq!(recovered, second);
                break;
            }
            Err(_) => assert!(
                recovered == first || recovered.manifest.applied == 5,
                "after {steps} steps"
            ),
        }

        cuts += 1;
    }

    assert!(cuts >= 4, "only {cuts} steps were cut");
}
