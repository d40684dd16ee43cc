//! The clocks, random source and disk of one simulated machine.
//!
//! **Invariants.** Time comes from turmoil and random bytes come from the seed, so nothing depends
//! on the host that runs the simulation. A disk belongs to the machine and not to its software, so
//! it survives every crash.

use parking_lot::{Mutex, MutexGuard};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_wire::cast;
use saltern_wire::io::{Clock, Disk, Entropy};
use saltern_wire::testing::planted::{self, Planted};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The time on a correct wall clock when a simulation starts: 2026-11-23 00:00:00 UTC, in Unix
/// microseconds.
pub const START_UNIX_MICROS: u64 = 1_795_392_000_000_000;

/// The time after which a disk has written out unsynced changes by itself.
const WRITE_BACK: Duration = Duration::from_secs(5);

/// The wall clock of one simulated machine, which may be wrong, jump and drift. Clones share the
/// same clock, and it survives reboots.
#[derive(Debug, Clone, Default)]
pub struct WallClock(Arc<Mutex<ClockSkew>>);

/// The error of a simulated wall clock, as an offset and a rate of drift.
#[derive(Debug, Default)]
struct ClockSkew {
    /// The number of microseconds by which the clock was ahead at `since_micros`.
    ahead_micros: i64,
    /// The rate at which the clock gains time, in parts per thousand.
    drift_permille: i64,
    /// The simulated time at which the current drift began.
    since_micros: u64,
}

impl WallClock {
    /// Creates a clock that is `micros` microseconds ahead, or behind if negative.
    pub fn ahead(micros: i64) -> Self {
        Self(Arc::new(Mutex::new(ClockSkew { ahead_micros: micros, ..ClockSkew::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, ClockSkew> {
        self.0.lock()
    }

    /// Makes the clock jump forward by `micros` microseconds, or backward if negative.
    pub fn step(&self, micros: i64) {
        self.lock().ahead_micros += micros;
    }

    /// Makes the clock gain `permille` parts per thousand from the simulated time `now` on.
    pub fn drift(&self, now: Duration, permille: i64) {
        let mut wall = self.lock();
        wall.ahead_micros = wall.ahead(cast::micros(now));
        wall.since_micros = cast::micros(now);
        wall.drift_permille = permille;
    }

    /// Returns the clock's reading at the simulated time `now`, in Unix microseconds.
    fn read(&self, now: Duration) -> u64 {
        let now = cast::micros(now);
        START_UNIX_MICROS.saturating_add(now).saturating_add_signed(self.lock().ahead(now))
    }
}

impl ClockSkew {
    /// Returns by how many microseconds the clock is ahead at the simulated time `now_micros`.
    fn ahead(&self, now_micros: u64) -> i64 {
        let since = cast::saturating::<i64>(now_micros.saturating_sub(self.since_micros));
        self.ahead_micros.saturating_add(since.saturating_mul(self.drift_permille) / 1_000)
    }
}

/// The monotonic and wall clocks of a simulated machine during one boot.
#[derive(Debug)]
pub struct SimClock {
    wall: WallClock,
    /// The simulated time at which the machine booted.
    booted: Duration,
    /// The latest reading, in nanoseconds. It is used while the machine is being shut down, when
    /// turmoil's time is not available.
    last: AtomicU64,
}

impl SimClock {
    /// Creates the clocks of a machine that boots now. Must be called from the machine's software,
    /// inside turmoil.
    pub fn new(wall: WallClock) -> Self {
        let booted = turmoil::sim_elapsed().unwrap_or_default();
        Self { wall, booted, last: AtomicU64::new(cast::nanos(booted)) }
    }

    /// Creates clocks that stand at the simulated time `now`, for use between two steps.
    pub fn between_steps(wall: WallClock, now: Duration) -> Self {
        Self { wall, booted: now, last: AtomicU64::new(cast::nanos(now)) }
    }

    fn now(&self) -> Duration {
        match turmoil::sim_elapsed() {
            Some(now) => {
                self.last.fetch_max(cast::nanos(now), Ordering::Relaxed);
                now
            }
            None => Duration::from_nanos(self.last.load(Ordering::Relaxed)),
        }
    }
}

impl Clock for SimClock {
    /// Returns the time since the boot, like a real process's clock. This exposes code that wrongly
    /// compares readings from two boots.
    fn monotonic(&self) -> Duration {
        self.now().saturating_sub(self.booted)
    }

    fn wall_unix_micros(&self) -> u64 {
        self.wall.read(self.now())
    }
}

/// The seeded random source of a simulated machine during one boot.
#[derive(Debug)]
pub struct SimEntropy {
    source: Mutex<ChaCha8Rng>,
}

impl SimEntropy {
    /// Creates a random source that depends only on `seed`, `machine` and `boot`. Any other
    /// combination gives different bytes.
    pub fn new(seed: u64, machine: u64, boot: u64) -> Self {
        let mut key = [0; 32];
        for (slot, number) in key.as_chunks_mut::<8>().0.iter_mut().zip([seed, machine, boot]) {
            slot.copy_from_slice(&number.to_le_bytes());
        }
        Self { source: Mutex::new(ChaCha8Rng::from_seed(key)) }
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, out: &mut [u8]) {
        self.source.lock().fill_bytes(out);
    }
}

/// The small files of one simulated machine. Clones share the same disk.
///
/// Every [`Disk`] operation is durable when it returns, and no crash can interrupt one. The
/// exception is when a test deliberately switches on a bug that omits a sync. Such a change becomes
/// durable after [`WRITE_BACK`], and until then [`SimDisk::power_off`] undoes it.
///
/// A failing disk ([`SimDisk::fail_writes`]) still stores the first half of an append, because a
/// file's contents are undefined after an error. Bit rot ([`SimDisk::flip_bit`]) causes no error.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    files: Arc<Mutex<BTreeMap<PathBuf, Vec<u8>>>>,
    unsynced: Arc<Mutex<Vec<Unsynced>>>,
    /// The error with which all writes fail, if any.
    write_error: Arc<Mutex<Option<ErrorKind>>>,
}

/// A change to a file that is not durable yet.
#[derive(Debug)]
struct Unsynced {
    /// The simulated time of the change.
    at: Duration,
    path: PathBuf,
    /// The file's previous contents, or `None` if it did not exist.
    before: Option<Vec<u8>>,
}

impl SimDisk {
    /// Simulates a power loss at time `now`. Undoes the unsynced changes that have not been written
    /// back yet, newest first.
    pub fn power_off(&self, now: Duration) {
        let unsynced = std::mem::take(&mut *self.unsynced.lock());
        let mut files = self.files.lock();
        for change in unsynced.into_iter().rev().filter(|change| now < change.at + WRITE_BACK) {
            match change.before {
                Some(bytes) => drop(files.insert(change.path, bytes)),
                None => drop(files.remove(&change.path)),
            }
        }
    }

    /// Makes every later write fail with `kind`. `None` makes writes succeed again.
    pub fn fail_writes(&self, kind: Option<ErrorKind>) {
        *self.write_error.lock() = kind;
    }

    /// Returns whether writes currently fail.
    pub fn is_failing(&self) -> bool {
        self.write_error.lock().is_some()
    }

    fn require_writable(&self, path: &Path) -> Result<()> {
        let refusal = *self.write_error.lock();
        refusal.map_or(Ok(()), |kind| {
            Err(Error::new(kind, format!("{}: the simulated disk: {kind}", path.display())))
        })
    }

    /// Flips bit number `bit` of a file, modulo the file's length in bits. Returns `false` if the
    /// file is missing or empty.
    pub fn flip_bit(&self, path: &Path, bit: usize) -> bool {
        let mut files = self.files.lock();
        let Some(bytes) = files.get_mut(path).filter(|bytes| !bytes.is_empty()) else {
            return false;
        };
        let bit = bit % (bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        true
    }

    /// Erases all files.
    pub fn format(&self) {
        self.unsynced.lock().clear();
        self.files.lock().clear();
    }

    /// Remembers the current contents of `path` if the test has switched on `bug`, which omits a
    /// sync. A power loss can then undo the change that follows.
    fn record_unsynced_change(&self, path: &Path, bug: Planted) {
        if planted::is(bug) {
            let at = turmoil::sim_elapsed().unwrap_or_default();
            let before = self.files.lock().get(path).cloned();
            self.unsynced.lock().push(Unsynced { at, path: path.into(), before });
        }
    }
}

impl Disk for SimDisk {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        match self.files.lock().get(path) {
            Some(bytes) if bytes.len() as u64 > bytes_max => {
                let cause = format!(
                    "{} has {} bytes, the limit is {bytes_max}",
                    path.display(),
                    bytes.len()
                );
                Err(Error::new(ErrorKind::FileTooLarge, cause))
            }
            found => Ok(found.cloned()),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.require_writable(path)?;
        self.record_unsynced_change(path, Planted::RenameWithoutDirsync);
        self.files.lock().insert(path.into(), bytes.into());
        Ok(())
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        if let Err(refused) = self.require_writable(path) {
            self.files
                .lock()
                .entry(path.into())
                .or_default()
                .extend_from_slice(&bytes[..bytes.len() / 2]);
            return Err(refused);
        }

        self.record_unsynced_change(path, Planted::JournalNotFsynced);
        self.files.lock().entry(path.into()).or_default().extend_from_slice(bytes);
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.require_writable(path)?;
        // Removing a file syncs its directory, which makes the other changes there durable too.
        self.unsynced.lock().retain(|change| {
            change.path.parent() != path.parent() || planted::is(Planted::JournalNotFsynced)
        });
        self.files.lock().remove(path);
        Ok(())
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let files = self.files.lock();
        let inside = files.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| path.file_name()?.to_str().map(str::to_owned)).collect())
    }

    fn make_dir(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::io::draw;

    #[test]
    fn random_bytes_repeat_for_the_same_boot_only() {
        let bytes = |seed, machine, boot| draw::<32>(&SimEntropy::new(seed, machine, boot));
        assert_eq!(bytes(1, 2, 3), bytes(1, 2, 3));
        for other in [bytes(2, 2, 3), bytes(1, 3, 3), bytes(1, 2, 4), bytes(1, 3, 2)] {
            assert_ne!(bytes(1, 2, 3), other);
        }
    }

    #[test]
    fn a_clone_sees_the_same_files() {
        let disk = SimDisk::default();
        let software = disk.clone();
        software.replace(Path::new("/m/b"), b"old").expect("written");
        software.replace(Path::new("/m/b"), b"new").expect("written");
        software.append(Path::new("/m/a"), b"1").expect("written");
        software.append(Path::new("/m/a"), b"2").expect("written");
        drop(software);
        assert_eq!(disk.list(Path::new("/m")).expect("listed"), ["a", "b"]);
        assert_eq!(
            disk.read(Path::new("/m/a"), 10).expect("read").as_deref(),
            Some(b"12".as_slice())
        );
        assert!(disk.read(Path::new("/m/b"), 2).is_err(), "the file exceeds the size limit");

        disk.remove(Path::new("/m/b")).expect("removed");
        assert_eq!(disk.read(Path::new("/m/b"), 10).expect("read"), None);
    }

    #[test]
    fn a_failing_disk_keeps_half_of_an_append_and_bit_rot_is_silent() {
        let disk = SimDisk::default();
        let path = Path::new("/m/a");
        disk.append(path, b"1234").expect("written");
        disk.fail_writes(Some(ErrorKind::StorageFull));
        assert_eq!(disk.append(path, b"5678").expect_err("full").kind(), ErrorKind::StorageFull);
        assert!(
            disk.replace(path, b"new").is_err() && disk.remove(path).is_err() && disk.is_failing()
        );

        disk.fail_writes(None);
        assert_eq!(
            disk.read(path, 10).expect("read").as_deref(),
            Some(b"123456".as_slice()),
            "half of the failed append was stored"
        );
        assert!(disk.flip_bit(path, 6 * 8 + 1), "the bit number wraps around");
        assert_eq!(disk.read(path, 10).expect("read").as_deref(), Some(b"323456".as_slice()));

        disk.format();
        assert!(!disk.flip_bit(path, 1) && disk.list(Path::new("/m")).expect("listed").is_empty());
    }

    #[test]
    fn clocks_follow_the_simulation_and_count_from_the_boot() {
        let mut sim = turmoil::Builder::new().rng_seed(1).build();
        sim.client("late", async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let wall = WallClock::ahead(-1_000_000);
            let clock = SimClock::new(wall.clone());
            tokio::time::sleep(Duration::from_millis(250)).await;
            assert_eq!(clock.monotonic(), Duration::from_millis(250));
            assert_eq!(clock.wall_unix_micros(), START_UNIX_MICROS + 750_000 - 1_000_000);

            wall.step(300_000);
            wall.drift(turmoil::sim_elapsed().unwrap_or_default(), 100);
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_eq!(clock.wall_unix_micros(), START_UNIX_MICROS + 850_000 - 700_000 + 10_000);
            assert_eq!(
                clock.monotonic(),
                Duration::from_millis(350),
                "the monotonic clock does not jump"
            );
            Ok(())
        });
        sim.run().expect("runs");
    }
}
