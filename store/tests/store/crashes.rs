//! Tests that cut the power at every step of receiving, installing and creating a snapshot. After
//! each cut the master must have either the old or the new data intact, and must be able to finish
//! the operation.

use crate::world::{BEGIN, Bench, World, digest, outcome, parts, record};
use saltern_store::command::Command;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::kv::{Engine, FixedFile, Kind, Kv};
use saltern_store::{Manifest, Snapshots, StoreError, StoreHealth, Tables};
use saltern_wire::LogicalTime;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An engine that allows a given number of writing operations and fails all later ones, as if the
/// power were cut.
struct Failing {
    disk: MemoryEngine,
    /// The number of operations that still succeed.
    left: AtomicU64,
}

impl Failing {
    /// Uses up one of the remaining operations, or fails if none is left.
    fn step(&self, path: &Path) -> Result<(), StoreError> {
        let spend = |left: u64| left.checked_sub(1);
        let spent = self.left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, spend);
        let cut = |_| StoreError::Engine {
            doing: "writing",
            path: path.into(),
            cause: "the power is cut".into(),
        };
        spent.map(drop).map_err(cut)
    }
}

impl Engine for Failing {
    fn open_log(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.disk.open_log(dir)
    }
    fn open_state(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.step(dir)?;
        self.disk.open_state(dir)
    }
    fn has_instance(&self, dir: &Path) -> Result<bool, StoreError> {
        self.disk.has_instance(dir)
    }
    fn hold(&self, dir: &Path) -> Result<Box<dyn Send>, StoreError> {
        self.disk.hold(dir)
    }
    fn open_read_only(&self, dir: &Path, kind: Kind) -> Result<Arc<dyn Kv>, StoreError> {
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

fn at(name: &str) -> PathBuf {
    Path::new("machine").join(name)
}

impl Machine {
    fn new() -> Self {
        let machine = Self { disk: MemoryEngine::new() };
        let state = machine.state(&machine.plain());
        let mut replica = World { state, next: 1, now: LogicalTime::from_unix_micros(BEGIN) };
        replica.enrol(&["old1", "old2"]);
        replica.state.flush().unwrap();
        machine
    }

    fn plain(&self) -> Arc<dyn Engine> {
        Arc::new(self.disk.clone())
    }

    fn failing_after(&self, steps: u64) -> Arc<dyn Engine> {
        Arc::new(Failing { disk: self.disk.clone(), left: AtomicU64::new(steps) })
    }

    fn state(&self, engine: &Arc<dyn Engine>) -> Arc<Tables> {
        Tables::open(engine.clone(), &at("state"), StoreHealth::new()).unwrap()
    }
}

/// Receives the snapshot `manifest` from `from`, unless it is already complete on disk, and
/// installs it. Stops at the first error.
fn take_over(
    engine: &Arc<dyn Engine>,
    from: &Snapshots,
    manifest: &Manifest,
) -> Result<(), StoreError> {
    let tables = Tables::open(engine.clone(), &at("state"), StoreHealth::new())?;
    let snapshots = Snapshots::open(engine.clone(), &at("snapshots"), StoreHealth::new())?;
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

#[test]
fn receiving_and_installing_survive_a_power_cut_at_every_step() {
    let storage = Bench::memory();
    let mut source = World::new(&storage);
    source.enrol(&["new1"]);
    let jid = source.open(0, &[1]);
    source.run(record(1, parts(jid, &outcome(&"x".repeat(5000), true)))).unwrap();
    let source_snapshots =
        Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
            .unwrap();
    let manifest = source_snapshots.create(&source.state).unwrap().manifest;
    let new_digest = digest(&source.state);
    let old_digest = {
        let machine = Machine::new();
        digest(&machine.state(&machine.plain()))
    };

    // Cut the power one step later each time, until the whole operation succeeds.
    let mut cuts = 0;
    for steps in 0.. {
        let machine = Machine::new();
        let outcome = take_over(&machine.failing_after(steps), &source_snapshots, &manifest);
        machine.disk.crash();
        let found = digest(&machine.state(&machine.plain()));
        assert!(found == old_digest || found == new_digest, "after {steps} steps it is neither");
        if outcome.is_ok() {
            assert_eq!(found, new_digest, "what was announced is durable");
            break;
        }

        // After a restart the operation can be completed.
        cuts += 1;
        take_over(&machine.plain(), &source_snapshots, &manifest).unwrap();
        assert_eq!(digest(&machine.state(&machine.plain())), new_digest, "after {steps} steps");
    }

    assert!(cuts > 10, "only {cuts} steps were cut");
}

#[test]
fn making_a_snapshot_survives_a_power_cut_at_every_step() {
    let mut cuts = 0;
    // Cut the power one step later each time, until the second snapshot succeeds.
    for steps in 0.. {
        let machine = Machine::new();
        let engine = machine.plain();
        let snapshots =
            Snapshots::open(engine.clone(), &at("snapshots"), StoreHealth::new()).unwrap();
        let mut replica = World {
            state: machine.state(&engine),
            next: 5,
            now: LogicalTime::from_unix_micros(BEGIN + 99),
        };
        let first = snapshots.create(&replica.state).unwrap();
        replica.run(Command::Tick).unwrap();

        let failing = machine.failing_after(steps);
        let second = Snapshots::open(failing, &at("snapshots"), StoreHealth::new())
            .and_then(|snapshots| snapshots.create(&replica.state));
        machine.disk.crash();
        let recovered = Snapshots::open(machine.plain(), &at("snapshots"), StoreHealth::new())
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
