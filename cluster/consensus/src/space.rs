//! Disk space monitoring. A master that runs low on space warns early, hands its work to other
//! masters, and stops writing before the disk is full.
//!
//! ```text
//!   free ≥ reserve      normal     everything is accepted
//!        < reserve      low        no returns or mine values (minions retain them),
//!                                  and another master should become the leader
//!        < reserve / 2  critical   no new jobs or snapshots either
//!        < reserve / 4  full       only revocations and commands that repair the cluster
//!        < reserve / 8  exhausted  nothing, not even entries from the leader
//! ```
//!
//! A refused proposal has not been written to any log. The refusal names the master, the directory,
//! the free space and the remedy.
//!
//! A proposal needs enough space on the leader and on a majority of the voters. So one full disk
//! out of three blocks no write once another master is the leader. An exhausted master still
//! responds to heartbeats and votes, so a full disk never causes an election. The master resumes
//! without a restart when space is freed.
//!
//! This module does not delete anything, and does not predict how other programs will use the disk.
//! The reserve leaves space for the last entries, the storage engine's own work and an orderly
//! restart.

use saltern_model::enrolment::EnrolmentCommand;
use saltern_store::command::{
    AccessCommand, AutomationCommand, Command, FilesCommand, JobCommand, KeyCommand, MasterCommand,
};
use saltern_store::gateway::GatewayCommand;
use saltern_store::webhook::WebhookCommand;
use saltern_wire::MasterId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The interval between two measurements of free disk space. At its measured peak rate, the Raft
/// log writes about 30 MiB in this time, which is an eighth of the space that is kept in reserve.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The divisor that gives the default disk reserve (the space that should stay free) from the size
/// of the file system. 20 means 5 %.
const RESERVE_DIVISOR: u64 = 20;

/// The upper bound of the default disk reserve (the space that should stay free), in bytes. A
/// larger reserve would add no safety.
const RESERVE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The lower bound of the default disk reserve (the space that should stay free), in bytes. The
/// storage engine flushes its write buffers to disk in pieces of this size.
const RESERVE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The exit code of a master whose disk has failed (`EX_IOERR` in sysexits.h).
pub const EXIT_DISK: u8 = 74;

/// The severity of a disk space shortage, measured against the reserve that should stay free.
/// Greater values are worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SpaceLevel {
    /// At least the entire reserve is free.
    Normal,
    /// Less than the reserve is free.
    Low,
    /// Less than half of the reserve is free.
    Critical,
    /// Less than a quarter of the reserve is free.
    Full,
    /// Less than an eighth of the reserve is free.
    Exhausted,
}

impl SpaceLevel {
    /// Returns the level of a disk that has `free` bytes available and should keep `reserve` bytes
    /// free.
    pub fn of(free: u64, reserve: u64) -> Self {
        match free {
            _ if free >= reserve => Self::Normal,
            _ if free >= reserve / 2 => Self::Low,
            _ if free >= reserve / 4 => Self::Critical,
            _ if free >= reserve / 8 => Self::Full,
            _ => Self::Exhausted,
        }
    }

    /// Returns the level's name for metrics and logs.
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

/// Returns the worst disk space level at which `command` is still accepted.
///
/// From best to worst, the levels are `Normal`, `Low`, `Critical`, `Full` and `Exhausted`.
pub fn worst_accepted_level(command: &Command) -> SpaceLevel {
    match command {
        // These are refused first, because minions retain the data and send it again later.
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        )
        | Command::Mine(_)
        | Command::Minion(_)
        | Command::Key(KeyCommand::Submit { .. } | KeyCommand::Cloned { .. }) => SpaceLevel::Normal,
        // New jobs are refused next, because they cause more data to be written.
        Command::Job(JobCommand::Open { .. } | JobCommand::OpenBatch { .. }) => SpaceLevel::Low,
        // Events are refused together with the jobs that they would cause.
        Command::Event(_) | Command::Webhook(WebhookCommand::Deliver { .. }) => SpaceLevel::Low,
        Command::Webhook(WebhookCommand::Create { .. } | WebhookCommand::Delete { .. }) => {
            SpaceLevel::Full
        }
        Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Revoke(_))) => SpaceLevel::Full,
        Command::Automation(
            AutomationCommand::Step(_)
            | AutomationCommand::MoveCursors(_)
            | AutomationCommand::ExpireOffline(_)
            | AutomationCommand::RunSchedule(_)
            | AutomationCommand::ResetSchedule(_)
            | AutomationCommand::StartRollout { .. }
            | AutomationCommand::Run(_)
            | AutomationCommand::Retry { .. },
        ) => SpaceLevel::Low,
        // An operator must be able to stop a rule that fills the disk.
        Command::Automation(
            AutomationCommand::Push { .. }
            | AutomationCommand::SetPaused { .. }
            | AutomationCommand::ControlRollout { .. },
        ) => SpaceLevel::Full,
        Command::Gateway(GatewayCommand::Submit { .. } | GatewayCommand::Claim(_)) => {
            SpaceLevel::Normal
        }
        Command::Gateway(_) | Command::Repair(_) => SpaceLevel::Critical,
        // Small administrative changes are accepted longer.
        Command::Key(KeyCommand::Accept { .. } | KeyCommand::Enrolment(_))
        | Command::Settings(_)
        | Command::Level { .. }
        | Command::Access(AccessCommand::Create { .. })
        | Command::Master(
            MasterCommand::Bootstrap { .. }
            | MasterCommand::Token { .. }
            | MasterCommand::Join { .. },
        ) => SpaceLevel::Critical,
        // An admin may have to sign in to free space, and new rules may take permissions away.
        Command::Access(
            AccessCommand::SetRules { .. }
            | AccessCommand::LogIn { .. }
            | AccessCommand::LogOut { .. },
        ) => SpaceLevel::Full,
        // A rollback stores no new files, and may be urgent.
        Command::Files(FilesCommand::Advance { advance, .. }) if advance.restores.is_some() => {
            SpaceLevel::Full
        }
        Command::Files(FilesCommand::Advance { .. }) => SpaceLevel::Low,
        Command::Files(
            FilesCommand::Remove { .. }
            | FilesCommand::Protect { .. }
            | FilesCommand::Promote { .. }
            | FilesCommand::SetStale { .. }
            | FilesCommand::Forget { .. },
        ) => SpaceLevel::Full,
        // These are accepted longest. Ticks expire old data and so free space, stopping or revoking
        // something must not wait for space, and a master may have to be replaced.
        Command::Tick
        | Command::Job(
            JobCommand::Pause { .. } | JobCommand::End { .. } | JobCommand::GiveUp { .. },
        )
        | Command::Key(KeyCommand::Reject { .. } | KeyCommand::Delete { .. })
        | Command::Master(
            MasterCommand::Plan { .. }
            | MasterCommand::MasterList { .. }
            | MasterCommand::Rejoin { .. }
            | MasterCommand::ForceNewCluster { .. },
        )
        | Command::Access(AccessCommand::Revoke { .. } | AccessCommand::SignOut { .. })
        | Command::Pillar(_)
        | Command::Freeze(_)
        | Command::Saved(_)
        | Command::Clock(_)
        | Command::Files(FilesCommand::Freeze { .. } | FilesCommand::Unfreeze { .. })
        | Command::Audit(_)
        | Command::Secret(_) => SpaceLevel::Full,
    }
}

/// A measurement of the free space on one master's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The id of the master.
    pub master: MasterId,
    /// The name of the master.
    pub name: String,
    /// The path of the master's data directory, for display.
    pub dir: String,
    /// The space available to the user that runs the master, in bytes.
    pub free_bytes: u64,
    /// The space that should stay free, in bytes.
    pub reserve_bytes: u64,
    /// The size of the file system, in bytes. Only the master itself knows it; it is 0 elsewhere.
    #[serde(skip)]
    pub size_bytes: u64,
}

impl DiskSpace {
    /// Returns the severity level of the free space relative to the reserve.
    pub fn level(&self) -> SpaceLevel {
        SpaceLevel::of(self.free_bytes, self.reserve_bytes)
    }

    /// Returns the free space above the reserve, in bytes.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes / (1024 * 1024);
        write!(
            f,
            "disk space on {} is {}: {} MiB free in {}, with a reserve of {} MiB; free up space \
             there",
            self.name,
            self.level().name(),
            mib(self.free_bytes),
            self.dir,
            mib(self.reserve_bytes)
        )
    }
}

/// Returns the disk measurement that decides whether a proposal is accepted.
///
/// A commit needs space on the leader and on a majority of the voters. So the result is the worse
/// of two disks: the leader's, and the fullest disk within the majority that has the most space.
///
/// `voters` holds `None` for each voter that does not respond. If no majority responds, disk space
/// is not the problem, and the leader's measurement is returned.
pub fn limiting_disk(leader: DiskSpace, voters: Vec<Option<DiskSpace>>) -> DiskSpace {
    let last_of_majority = voters.len() / 2;
    let mut responding: Vec<DiskSpace> = voters.into_iter().flatten().collect();
    responding.sort_by_key(DiskSpace::level);
    match responding.into_iter().nth(last_of_majority) {
        Some(disk) if disk.level() > leader.level() => disk,
        Some(_) | None => leader,
    }
}

/// A handle for reading the latest measurement of this master's free disk space. Cheap to clone.
#[derive(Clone)]
pub struct SpaceMonitor {
    latest: watch::Receiver<DiskSpace>,
    refusals: Arc<AtomicU64>,
}

/// The settings for monitoring the free space in a master's data directory.
#[derive(Debug, Clone)]
pub struct SpaceMonitorConfig {
    /// The id of this master.
    pub master: MasterId,
    /// The name of this master.
    pub name: String,
    /// The data directory whose file system is monitored.
    pub dir: PathBuf,
    /// The space that should stay free, in bytes. `None` means 5 % of the file system, but between
    /// 64 and 256 MiB.
    pub reserve_bytes: Option<u64>,
    /// An artificial limit on the reported free space, with which a fault drill (a deliberate
    /// failure test) simulates a full disk.
    pub quota: Option<Quota>,
}

impl SpaceMonitor {
    /// Returns a monitor that always reports unlimited free space. This is for simulations, whose
    /// disks have no size.
    pub fn unlimited(master: MasterId) -> Self {
        let free_bytes = u64::MAX;
        let reserve_bytes = 0;
        let disk = DiskSpace {
            master,
            name: String::new(),
            dir: String::new(),
            free_bytes,
            reserve_bytes,
            size_bytes: u64::MAX,
        };
        Self { latest: watch::Sender::new(disk).subscribe(), refusals: Arc::default() }
    }

    /// Measures the free disk space once and returns a monitor, together with a future that the
    /// caller must run. The future repeats the measurement every second until `stop` is cancelled.
    ///
    /// Fails if the first measurement fails.
    pub fn watch(
        config: SpaceMonitorConfig,
        stop: CancellationToken,
    ) -> std::io::Result<(Self, impl Future<Output = ()> + Send)> {
        let sender = watch::Sender::new(measure_disk(&config)?);
        let space = Self { latest: sender.subscribe(), refusals: Arc::default() };
        log_level_change(None, &sender.borrow());
        Ok((space, measure_periodically(config, sender, stop)))
    }

    /// Returns the latest measurement of free disk space.
    pub fn disk_space(&self) -> DiskSpace {
        self.latest.borrow().clone()
    }

    /// Returns the severity level of the latest measurement of free disk space.
    pub fn level(&self) -> SpaceLevel {
        self.latest.borrow().level()
    }

    /// Counts a proposal that was refused for lack of disk space.
    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of proposals that were refused for lack of disk space.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Waits until the disk space level is `level` or better. Waits forever if monitoring stops
    /// before that.
    pub async fn wait_for(&self, level: SpaceLevel) {
        let mut latest = self.latest.clone();

        // An error means that monitoring has ended because the master is stopping. The waiting
        // task will then be dropped too.
        let monitoring_ended = latest.wait_for(|disk| disk.level() <= level).await.is_err();
        if monitoring_ended && self.level() > level {
            std::future::pending::<()>().await;
        }
    }
}

/// Measures the free disk space periodically and publishes it through `sender`, until `stop` is
/// cancelled.
async fn measure_periodically(
    config: SpaceMonitorConfig,
    sender: watch::Sender<DiskSpace>,
    stop: CancellationToken,
) {
    let config = Arc::new(config);
    loop {
        tokio::select! {
            () = tokio::time::sleep(MEASURE_INTERVAL) => {}
            () = stop.cancelled() => return,
        }
        let task_config = Arc::clone(&config);

        // Measure on a blocking thread, because a network file system may hang.
        let disk = match tokio::task::spawn_blocking(move || measure_disk(&task_config)).await {
            Ok(Ok(disk)) => disk,
            Ok(Err(error)) => {
                tracing::warn!(
                    dir = %config.dir.display(),
                    %error,
                    "cannot measure the free space of the data directory; retrying, but if this \
                     repeats, check that the directory exists and is accessible"
                );
                continue;
            }

            // The blocking task panicked, or the runtime is shutting down.
            Err(_) => return,
        };

        let before = sender.send_replace(disk);
        log_level_change(Some(before.level()), &sender.borrow());
    }
}

/// Logs the disk space level if it differs from `before`. For the first measurement, `before` is
/// `None` and counts as normal.
fn log_level_change(before: Option<SpaceLevel>, disk: &DiskSpace) {
    let level = disk.level();
    if level == before.unwrap_or(SpaceLevel::Normal) {
        return;
    }

    if level == SpaceLevel::Normal {
        tracing::info!(
            free_bytes = disk.free_bytes,
            "there is enough free disk space again; writes are accepted"
        );
    } else {
        tracing::warn!(level = level.name(), reason = %disk, "disk space is running out, so some \
                                                              writes are refused; see \
                                                              runbook/disk-full.md in the \
                                                              documentation");
    }
}

/// Measures the free space in the data directory, and computes how much should stay free. If
/// `config.quota` simulates a full disk, the simulated free space is reported.
///
/// Fails if `statvfs` fails on the directory.
pub fn measure_disk(config: &SpaceMonitorConfig) -> std::io::Result<DiskSpace> {
    let volume = rustix::fs::statvfs(&config.dir)?;
    let free_bytes = volume.f_bavail * volume.f_frsize;
    let size_bytes = volume.f_blocks * volume.f_frsize;
    let default_reserve =
        (size_bytes / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX);

    let name = config.name.clone();
    let dir = config.dir.display().to_string();
    let reserve_bytes = config.reserve_bytes.unwrap_or(default_reserve);
    let free_bytes =
        config.quota.as_ref().map_or(free_bytes, |quota| quota.free(free_bytes, reserve_bytes));
    Ok(DiskSpace { master: config.master, name, dir, free_bytes, reserve_bytes, size_bytes })
}

/// The error for a directory that cannot be written. Its message includes a remedy.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to {}: {source}; {}", dir.display(), remedy(dir, source))]
pub struct DiskFault {
    dir: PathBuf,
    source: std::io::Error,
}

/// Returns advice for the operator on how to fix the failed write in `dir`.
#[expect(clippy::wildcard_enum_match_arm, reason = "`io::ErrorKind` is an open enum")]
fn remedy(dir: &Path, error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            "free up disk space, then start this master again".into()
        }
        std::io::ErrorKind::ReadOnlyFilesystem => read_only_remedy(dir),
        std::io::ErrorKind::PermissionDenied => {
            "make the user that runs this master the owner of the directory".into()
        }
        _ => "repair or replace the disk; see runbook/master-died.md in the documentation if its \
              data is lost"
            .into(),
    }
}

/// Formats `error`, which a write in `directory` caused. Appends a remedy if the file system is
/// read-only.
pub fn explain_write_error(directory: &Path, error: &std::io::Error) -> String {
    if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem {
        format!("{error}; {}", read_only_remedy(directory))
    } else {
        error.to_string()
    }
}

/// Returns advice for the operator on how to make `directory` writable. The usual reason for a
/// read-only file system is the systemd unit, whose `ProtectSystem=strict` protects all but the
/// master's own directories.
fn read_only_remedy(directory: &Path) -> String {
    format!(
        "under systemd, add `ReadWritePaths={}` to the [Service] section with `systemctl edit \
         saltern-master` and restart the master; otherwise, find out why the file system is \
         read-only and remount it for writing",
        directory.display()
    )
}

/// Checks that `dir` is writable by writing, syncing and removing a small file.
///
/// Fails if any of these steps fails.
pub fn require_writable(dir: &Path) -> Result<(), DiskFault> {
    let path = dir.join(PROBE_FILE);
    let probe = || {
        let file = std::fs::File::create(&path)?;
        std::io::Write::write_all(&mut &file, &[0; PROBE_BYTES])?;
        file.sync_all()?;
        std::fs::remove_file(&path)
    };

    probe().map_err(|source| {
        // Remove a partly written file.
        let _ = std::fs::remove_file(&path);
        DiskFault { dir: dir.into(), source }
    })
}

/// The name of the file that tests whether a directory is writable. It has the suffix of all
/// temporary files in a data directory, so a leftover is ignored.
const PROBE_FILE: &str = "probe.tmp~";

/// The size of the file that tests whether a directory is writable, in bytes. It is too large for a
/// file system to store inline in its metadata, and opening the stores writes at least this much.
const PROBE_BYTES: usize = 1024 * 1024;

/// A simulated limit on free disk space, in sixteenths of the reserve (the space that should stay
/// free). [`u64::MAX`] means that there is no limit.
#[derive(Debug, Clone)]
pub struct Quota(pub Arc<AtomicU64>);

impl Quota {
    /// Returns the free space to report, in bytes: the real `free_bytes`, capped by the simulated
    /// limit.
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

    fn disk(master: u64, free_bytes: u64) -> DiskSpace {
        let name = format!("m{master}");
        let dir = "/data".to_owned();
        DiskSpace {
            master: MasterId(master),
            name,
            dir,
            free_bytes,
            reserve_bytes: 800,
            size_bytes: 16_000,
        }
    }

    #[test]
    fn levels_follow_the_reserve() {
        for (free, level) in [
            (900, SpaceLevel::Normal),
            (800, SpaceLevel::Normal),
            (799, SpaceLevel::Low),
            (400, SpaceLevel::Low),
            (399, SpaceLevel::Critical),
            (199, SpaceLevel::Full),
            (100, SpaceLevel::Full),
            (99, SpaceLevel::Exhausted),
            (0, SpaceLevel::Exhausted),
        ] {
            assert_eq!(disk(1, free).level(), level, "{free}");
        }
    }

    /// Checks which master's disk limits writes. An entry commits only if the leader and a majority
    /// of the voters have space for it.
    #[test]
    fn the_leader_and_a_majority_need_free_space() {
        // Takes the free bytes of the leader (master 1) and of the other voters (`None` if
        // unreachable), with a reserve of 800. Returns the id and level of the limiting master.
        let limiting = |leader_free: u64, others: &[Option<u64>]| {
            let all = [&[Some(leader_free)], others].concat();
            let voters = all.into_iter().zip(1..).map(|(free, id)| Some(disk(id, free?)));
            let limiting_space = limiting_disk(disk(1, leader_free), voters.collect());
            (limiting_space.master.0, limiting_space.level())
        };

        assert_eq!(
            limiting(900, &[Some(900), Some(0)]),
            (1, SpaceLevel::Normal),
            "one full disk of three stops no write"
        );
        assert_eq!(
            limiting(0, &[Some(900), Some(900)]),
            (1, SpaceLevel::Exhausted),
            "but the leader's own does"
        );
        assert_eq!(
            limiting(900, &[Some(150), Some(0)]),
            (2, SpaceLevel::Full),
            "the better one of two that are full decides"
        );
        assert_eq!(
            limiting(900, &[Some(0), None]),
            (2, SpaceLevel::Exhausted),
            "one is full and one is gone: nothing would commit"
        );
        assert_eq!(
            limiting(900, &[None, None]),
            (1, SpaceLevel::Normal),
            "without a majority only the leader's disk counts"
        );
        assert_eq!(limiting(700, &[]), (1, SpaceLevel::Low), "alone");
    }

    #[test]
    fn returns_are_refused_first_and_revocations_last() {
        let revoke = Command::Key(KeyCommand::Reject { keys: Vec::new(), by: "op".into() });
        let accept = Command::Key(KeyCommand::Accept { keys: Vec::new(), by: "op".into() });
        let record = Command::Job(JobCommand::Record { returns: Vec::new() });
        assert_eq!(
            (
                worst_accepted_level(&record),
                worst_accepted_level(&accept),
                worst_accepted_level(&revoke)
            ),
            (SpaceLevel::Normal, SpaceLevel::Critical, SpaceLevel::Full)
        );
    }

    #[tokio::test]
    async fn the_disk_is_measured_and_the_refusal_names_master_directory_and_remedy() {
        let home = tempfile::tempdir().expect("a directory");
        let config = |reserve_bytes| SpaceMonitorConfig {
            master: MasterId(2),
            name: "m2".into(),
            dir: home.path().into(),
            reserve_bytes: Some(reserve_bytes),
            quota: None,
        };

        let (space, _) =
            SpaceMonitor::watch(config(1), CancellationToken::new()).expect("the disk is measured");
        assert_eq!(space.level(), SpaceLevel::Normal);
        space.wait_for(SpaceLevel::Normal).await;
        let (space, _) = SpaceMonitor::watch(config(u64::MAX), CancellationToken::new())
            .expect("the disk is measured");
        assert_eq!(space.level(), SpaceLevel::Exhausted);

        let message = space.disk_space().to_string();
        assert!(
            message.contains("m2") && message.contains(&home.path().display().to_string()),
            "{message}"
        );
        assert!(message.contains("MiB free") && message.contains("free up space"), "{message}");
    }

    #[test]
    fn the_error_names_the_unwritable_directory() {
        let home = tempfile::tempdir().expect("a directory");
        require_writable(home.path()).expect("writable");
        assert_eq!(
            std::fs::read_dir(home.path()).expect("listed").count(),
            0,
            "nothing stays behind"
        );

        let absent = home.path().join("absent");
        let fault = require_writable(&absent).expect_err("it is not there").to_string();
        assert!(fault.starts_with(&format!("cannot write to {}", absent.display())), "{fault}");
    }
}
