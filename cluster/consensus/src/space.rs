//! Disk space: a master that runs low says so early, hands its duties to others, and stops writing
//! before the disk is full.
//!
//! ```text
//!   free ≥ reserve        normal     everything
//!        < reserve        low        no returns, no mine values (minions keep theirs); another master is to lead
//!        < reserve / 2    critical   no jobs either, no snapshots
//!        < reserve / 4    full       nothing but the revocation of a key, and what mends the cluster
//!        < reserve / 8    exhausted  nothing; this master takes no more entries from its leader until there is room
//! ```
//!
//! **Invariants.** What is refused was handed to no log. The level of a proposal is that of the
//! leader and of the roomiest majority of the voters, whichever is worse: one full disk of three
//! stops no write once another master leads. A master that is exhausted still answers heartbeats
//! and votes, so that a full disk is never an election; it goes on where it stopped when there is
//! room, without a restart. Refusals name the master, the directory, what is free and what to do.
//!
//! **It refuses** to guess what others need the disk for, and to delete anything: the reserve is
//! what lets the last entries, the tables' own work and an orderly restart through.

use saltern_store::command::{
    AccessCommand, Command, FilesCommand, JobCommand, KeyCommand, MasterCommand,
};
use saltern_wire::MasterId;
use saltern_wire::enrolment::EnrolmentCommand;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often the disk is looked at. At the log's measured peak some 30 MiB are written meanwhile,
/// an eighth of the reserve.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The reserve is this share of the file system …
const RESERVE_SHARE: u64 = 20;

/// … but not more: beyond it, room is only room.
const RESERVE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// … and not less: the tables' memory is written out in pieces of this size.
const RESERVE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The exit code of a master whose disk failed it: EX_IOERR of sysexits.h.
pub const EXIT_DISK: u8 = 74;

/// How much room there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// The reserve is untouched.
    Normal,
    /// The reserve is touched.
    Low,
    /// Half of the reserve is gone.
    Critical,
    /// A quarter is left.
    Full,
    /// An eighth is left.
    Exhausted,
}

impl Level {
    /// The level of `free` bytes where `reserve` are to be kept.
    pub fn of(free: u64, reserve: u64) -> Self {
        match free {
            _ if free >= reserve => Self::Normal,
            _ if free >= reserve / 2 => Self::Low,
            _ if free >= reserve / 4 => Self::Critical,
            _ if free >= reserve / 8 => Self::Full,
            _ => Self::Exhausted,
        }
    }

    /// For metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Low => "low",
            Self::Critical => "critical",
            Self::Full => "full",
            Self::Exhausted => "exhausted",
        }
    }
}

/// The last level at which `command` is still taken.
pub fn bears(command: &Command) -> Level {
    match command {
        // Minions keep what they have and come back with it.
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        )
        | Command::Mine(_)
        | Command::Minion(_)
        | Command::Key(KeyCommand::Submit { .. } | KeyCommand::Cloned { .. }) => Level::Normal,
        Command::Job(JobCommand::Open { .. } | JobCommand::OpenBatch { .. }) => Level::Low,
        Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Revoke(_))) => Level::Full,
        Command::Key(KeyCommand::Accept { .. } | KeyCommand::Enrolment(_))
        | Command::Settings(_)
        | Command::Level { .. }
        | Command::Access(AccessCommand::Create { .. })
        | Command::Master(
            MasterCommand::Bootstrap { .. }
            | MasterCommand::Token { .. }
            | MasterCommand::Join { .. },
        ) => Level::Critical,
        Command::Files(FilesCommand::Advance { .. }) => Level::Low,
        Command::Files(FilesCommand::Remove { .. } | FilesCommand::Forget { .. }) => Level::Full,
        // Time makes room, what is to stop must not wait for room, and a master may be what has to
        // go.
        Command::Tick
        | Command::Job(JobCommand::Pause { .. } | JobCommand::End { .. })
        | Command::Key(KeyCommand::Reject { .. } | KeyCommand::Delete { .. })
        | Command::Master(
            MasterCommand::Plan { .. }
            | MasterCommand::MasterList { .. }
            | MasterCommand::Rejoin { .. }
            | MasterCommand::ForceNewCluster { .. },
        )
        | Command::Access(AccessCommand::Revoke { .. } | AccessCommand::SignOut { .. })
        | Command::Pillar(_)
        | Command::Audit(_)
        | Command::Secret(_) => Level::Full,
    }
}

/// What one master knows of its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// Which master.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// Its data directory, for people.
    #[serde(rename = "folder")]
    pub dir: String,
    /// Free for this user, in bytes.
    pub free_bytes: u64,
    /// To be kept free, in bytes.
    pub reserve_bytes: u64,
}

impl DiskSpace {
    /// How much that is.
    pub fn level(&self) -> Level {
        Level::of(self.free_bytes, self.reserve_bytes)
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes / (1024 * 1024);
        write!(
            f,
            "the disk of {} is {}: {} MiB are free in {}, {} MiB are kept in reserve; \
             make room there",
            self.name,
            self.level().name(),
            mib(self.free_bytes),
            self.dir,
            mib(self.reserve_bytes)
        )
    }
}

/// The room that decides over a proposal: the worse of the leader's own and the worst of the
/// roomiest majority of the voters, `None` for one that does not answer. Without an answering
/// majority the disk is not what is wrong.
pub fn deciding(own: DiskSpace, voters: Vec<Option<DiskSpace>>) -> DiskSpace {
    let majority = voters.len() / 2;
    let mut answering: Vec<DiskSpace> = voters.into_iter().flatten().collect();
    answering.sort_by_key(DiskSpace::level);
    match answering.into_iter().nth(majority) {
        Some(room) if room.level() > own.level() => room,
        Some(_) | None => own,
    }
}

/// Follows the room of this master. Cheap to clone.
#[derive(Clone)]
pub struct Space {
    room: watch::Receiver<DiskSpace>,
    refusals: Arc<AtomicU64>,
}

/// What is followed.
#[derive(Debug, Clone)]
pub struct Watched {
    /// This master.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// Its data directory.
    pub dir: PathBuf,
    /// What is to be kept free, in bytes; a share of the file system if not set.
    pub reserve_bytes: Option<u64>,
    /// What to report while a drill simulates a full disk.
    pub quota: Option<Quota>,
}

impl Space {
    /// A disk that never ends: for simulations, whose disks have no size.
    pub fn endless(master: MasterId) -> Self {
        let free_bytes = u64::MAX;
        let reserve_bytes = 0;
        let room = DiskSpace {
            master,
            name: String::new(),
            dir: String::new(),
            free_bytes,
            reserve_bytes,
        };
        Self { room: watch::Sender::new(room).subscribe(), refusals: Arc::default() }
    }

    /// Looks at the disk now; the future follows it until `stop`.
    pub fn watch(
        watched: Watched,
        stop: CancellationToken,
    ) -> std::io::Result<(Self, impl Future<Output = ()> + Send)> {
        let sender = watch::Sender::new(look(&watched)?);
        let space = Self { room: sender.subscribe(), refusals: Arc::default() };
        tell_change(None, &sender.borrow());
        Ok((space, follow(watched, sender, stop)))
    }

    /// What is known now.
    pub fn room(&self) -> DiskSpace {
        self.room.borrow().clone()
    }

    /// How much room there is.
    pub fn level(&self) -> Level {
        self.room.borrow().level()
    }

    /// Counts a proposal that was refused for want of room.
    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Proposals that were refused for want of room.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Waits until the level is at most `level`.
    pub async fn wait_for(&self, level: Level) {
        let mut room = self.room.clone();
        // An error means that the disk is no longer watched: the master is stopping, and what waits
        // ends with it.
        if room.wait_for(|room| room.level() <= level).await.is_err() && self.level() > level {
            std::future::pending::<()>().await;
        }
    }
}

async fn follow(watched: Watched, sender: watch::Sender<DiskSpace>, stop: CancellationToken) {
    let watched = Arc::new(watched);
    loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            () = stop.cancelled() => return,
        }
        let looked = Arc::clone(&watched);

        // A file system over a network may hang: that is its thread's matter.
        let room = match tokio::task::spawn_blocking(move || look(&looked)).await {
            Ok(Ok(room)) => room,
            Ok(Err(error)) => {
                tracing::warn!(dir = %watched.dir.display(), %error, "the disk does not say how much room it has");
                continue;
            }
            Err(_) => return,
        };

        let before = sender.send_replace(room);
        tell_change(Some(before.level()), &sender.borrow());
    }
}

fn tell_change(before: Option<Level>, room: &DiskSpace) {
    let level = room.level();
    if level == before.unwrap_or(Level::Normal) {
        return;
    }

    if level == Level::Normal {
        tracing::info!(
            free_bytes = room.free_bytes,
            "there is room on the disk again: writes are accepted"
        );
    } else {
        tracing::warn!(level = level.name(), reason = %room, "room on the disk runs out");
    }
}

/// The room on the disk now.
pub fn look(watched: &Watched) -> std::io::Result<DiskSpace> {
    let volume = rustix::fs::statvfs(&watched.dir)?;
    let free_bytes = volume.f_bavail * volume.f_frsize;
    let all = volume.f_blocks * volume.f_frsize;
    let share = (all / RESERVE_SHARE).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX);
    let name = watched.name.clone();
    let dir = watched.dir.display().to_string();
    let reserve_bytes = watched.reserve_bytes.unwrap_or(share);
    let free_bytes =
        watched.quota.as_ref().map_or(free_bytes, |quota| quota.free(free_bytes, reserve_bytes));
    Ok(DiskSpace { master: watched.master, name, dir, free_bytes, reserve_bytes })
}

/// A disk that takes nothing.
#[derive(Debug, thiserror::Error)]
#[error("the disk of {} cannot be written: {source}; {}", dir.display(), remedy(dir, source))]
pub struct DiskFault {
    dir: PathBuf,
    source: std::io::Error,
}

fn remedy(dir: &Path, error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            "make room there, then start this master".into()
        }
        std::io::ErrorKind::ReadOnlyFilesystem => read_only_remedy(dir),
        std::io::ErrorKind::PermissionDenied => {
            "give the directory to the user that runs this master".into()
        }
        _ => "mend or replace the disk; a master whose disk was lost comes back with \
              `saltern-master rejoin --force`"
            .into(),
    }
}

/// Returns the text of `error`, from a write in `directory`, with the remedy if the file system is
/// read-only.
pub fn explain_write_error(directory: &Path, error: &std::io::Error) -> String {
    if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem {
        format!("{error}; {}", read_only_remedy(directory))
    } else {
        error.to_string()
    }
}

/// The usual cause is the systemd unit, whose `ProtectSystem=strict` makes all but the master's own
/// directories read-only.
fn read_only_remedy(directory: &Path) -> String {
    format!(
        "under systemd, add `ReadWritePaths={}` to the section [Service] with `systemctl edit \
         saltern-master`, and restart the master. \
         Otherwise find out why the file system is read-only, and mount it for writing",
        directory.display()
    )
}

/// Writes and syncs a small file and removes it: whether the directory takes anything at all.
pub fn require_writable(dir: &Path) -> Result<(), DiskFault> {
    let path = dir.join(PROBE_FILE);
    let probe = || {
        let file = std::fs::File::create(&path)?;
        std::io::Write::write_all(&mut &file, &[0; PROBE_BYTES])?;
        file.sync_all()?;
        std::fs::remove_file(&path)
    };

    probe().map_err(|source| {
        // Half of it may be there.
        let _ = std::fs::remove_file(&path);
        DiskFault { dir: dir.into(), source }
    })
}

/// The name ends as every temporary file of a data directory does, so that a leftover counts as
/// nothing.
const PROBE_FILE: &str = "probe.tmp~";

/// More than a file system keeps inside of its own records, and what opening the stores writes at
/// the least.
const PROBE_BYTES: usize = 1024 * 1024;

/// What a disk seems to have: a share of its reserve in 16ths; [`u64::MAX`] for what it has.
#[derive(Debug, Clone)]
pub struct Quota(pub Arc<AtomicU64>);

impl Quota {
    /// Free bytes to report while a drill simulates a full disk.
    pub fn free(&self, free_bytes: u64, reserve_bytes: u64) -> u64 {
        match self.0.load(Ordering::Relaxed) {
            u64::MAX => free_bytes,
            sixteenths => free_bytes.min(reserve_bytes / 16 * sixteenths),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(master: u64, free_bytes: u64) -> DiskSpace {
        let name = format!("m{master}");
        let dir = "/data".to_owned();
        DiskSpace { master: MasterId(master), name, dir, free_bytes, reserve_bytes: 800 }
    }

    #[test]
    fn levels_follow_the_reserve() {
        for (free, level) in [
            (900, Level::Normal),
            (800, Level::Normal),
            (799, Level::Low),
            (400, Level::Low),
            (399, Level::Critical),
            (199, Level::Full),
            (100, Level::Full),
            (99, Level::Exhausted),
            (0, Level::Exhausted),
        ] {
            assert_eq!(room(1, free).level(), level, "{free}");
        }
    }

    #[test]
    fn the_leader_and_a_majority_need_room() {
        let decides = |own: u64, others: &[Option<u64>]| {
            let all = [&[Some(own)], others].concat();
            let voters = all.into_iter().zip(1..).map(|(free, id)| Some(room(id, free?)));
            let room = deciding(room(1, own), voters.collect());
            (room.master.0, room.level())
        };

        assert_eq!(
            decides(900, &[Some(900), Some(0)]),
            (1, Level::Normal),
            "one full disk of three stops no write"
        );
        assert_eq!(
            decides(0, &[Some(900), Some(900)]),
            (1, Level::Exhausted),
            "but the leader's own does"
        );
        assert_eq!(
            decides(900, &[Some(150), Some(0)]),
            (2, Level::Full),
            "the better one of two that are full decides"
        );
        assert_eq!(
            decides(900, &[Some(0), None]),
            (2, Level::Exhausted),
            "one is full and one is gone: nothing would commit"
        );
        assert_eq!(
            decides(900, &[None, None]),
            (1, Level::Normal),
            "without a majority the disk is not what is wrong"
        );
        assert_eq!(decides(700, &[]), (1, Level::Low), "alone");
    }

    #[test]
    fn revocations_are_taken_longest_and_returns_shortest() {
        let revoke = Command::Key(KeyCommand::Reject { keys: Vec::new(), by: "op".into() });
        let accept = Command::Key(KeyCommand::Accept { keys: Vec::new(), by: "op".into() });
        let record = Command::Job(JobCommand::Record { returns: Vec::new() });
        assert_eq!(
            (bears(&record), bears(&accept), bears(&revoke)),
            (Level::Normal, Level::Critical, Level::Full)
        );
    }

    #[tokio::test]
    async fn the_directory_is_looked_at_and_a_refusal_names_everything() {
        let home = tempfile::tempdir().expect("a directory");
        let watched = |reserve_bytes| Watched {
            master: MasterId(2),
            name: "m2".into(),
            dir: home.path().into(),
            reserve_bytes: Some(reserve_bytes),
            quota: None,
        };

        let (space, _) = Space::watch(watched(1), CancellationToken::new()).expect("looked at");
        assert_eq!(space.level(), Level::Normal);
        space.wait_for(Level::Normal).await;
        let (space, _) =
            Space::watch(watched(u64::MAX), CancellationToken::new()).expect("looked at");
        assert_eq!(space.level(), Level::Exhausted);

        let says = space.room().to_string();
        assert!(says.contains("m2") && says.contains(&home.path().display().to_string()), "{says}");
        assert!(says.contains("MiB are free") && says.contains("make room"), "{says}");
    }

    #[test]
    fn a_directory_that_takes_nothing_is_named() {
        let home = tempfile::tempdir().expect("a directory");
        require_writable(home.path()).expect("writable");
        assert_eq!(
            std::fs::read_dir(home.path()).expect("listed").count(),
            0,
            "nothing stays behind"
        );

        let absent = home.path().join("absent");
        let fault = require_writable(&absent).expect_err("it is not there").to_string();
        assert!(fault.contains(&absent.display().to_string()), "{fault}");
    }
}
