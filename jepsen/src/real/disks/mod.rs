//! Disks that can lose power. Each is an ext4 file system on a loop device, mounted in the mount
//! namespace of the run.
//!
//! ```text
//!   DIR/disks/master-1.img ─ loop ─▶ DIR/master-1/data
//!
//!   cut_power   FS_IOC_SHUTDOWN without a journal flush: unsynced data is lost,
//!               and every later write fails
//!   remount     unmount and mount; ext4 replays its journal
//! ```
//!
//! All mounts are made inside the run's own namespace ([`super::namespaces`]), so none is left
//! behind, however the run ends. If a file system cannot be remounted, the run does not continue,
//! because the power failure would not really have been tested.

mod shutdown;

use super::testbed::Member;
use saltern_wait::Wait;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The size of one disk, in bytes. The image file is sparse.
const DISK_BYTES: u64 = 512 * 1024 * 1024;

/// The maximum number of attempts to unmount a disk. The kernel takes a moment to close the files
/// of a killed process.
const UNMOUNT_TRIES: u32 = 200;

/// The pause between two attempts to unmount a disk.
const UNMOUNT_PAUSE: Duration = Duration::from_millis(10);

/// An error in creating a loop-device disk for a test, or in simulating a power failure on it.
#[derive(Debug, thiserror::Error)]
pub enum PowerError {
    /// This machine cannot provide loop-device disks. The field is the reason.
    #[error(
        "power loss cannot be made here: {0}; \
         it takes root, `unshare`, `mkfs.ext4` and loop devices"
    )]
    Unsupported(String),
    /// An operation failed after the disks were set up.
    #[error("{what} of {disk}: {cause}")]
    Disk {
        /// The operation that failed, such as "mounting".
        what: &'static str,
        /// The name of the master or minion that owns the disk.
        disk: String,
        /// The error message of the operating system or the command.
        cause: String,
    },
}

/// One loop-device disk: its image file and the directory on which it is mounted.
struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

/// The loop-device disks of a run, by the master or minion that owns each.
pub struct Disks(BTreeMap<Member, Disk>);

impl Disks {
    /// Creates a disk for each master or minion in `members` and mounts it as its data directory,
    /// `dir/MEMBER/data`.
    ///
    /// Fails with [`PowerError::Unsupported`] if a disk cannot be created, formatted or mounted.
    pub fn create(
        dir: &Path,
        members: impl IntoIterator<Item = Member>,
    ) -> Result<Self, PowerError> {
        let mut disks = BTreeMap::new();
        for member in members {
            let name = member.to_string();
            let unsupported =
                |error: std::io::Error| PowerError::Unsupported(format!("{name}: {error}"));
            let mount_point = dir.join(&name).join("data");
            fs::create_dir_all(&mount_point).map_err(unsupported)?;
            fs::create_dir_all(dir.join("disks")).map_err(unsupported)?;
            let disk = Disk { image: dir.join("disks").join(format!("{name}.img")), mount_point };
            File::create(&disk.image)
                .and_then(|file| file.set_len(DISK_BYTES))
                .map_err(unsupported)?;
            disk.format().and_then(|()| disk.mount()).map_err(PowerError::Unsupported)?;

            // A new data directory must be empty and accessible only to its owner.
            fs::remove_dir(disk.mount_point.join("lost+found")).map_err(unsupported)?;
            fs::set_permissions(&disk.mount_point, fs::Permissions::from_mode(0o700))
                .map_err(unsupported)?;
            disks.insert(member, disk);
        }

        Ok(Self(disks))
    }

    /// Returns the disk of `member`. If it has none, the error names `operation`.
    fn disk_of(&self, member: Member, operation: &'static str) -> Result<&Disk, PowerError> {
        let missing = || PowerError::Disk {
            what: operation,
            disk: member.to_string(),
            cause: "it has none of its own".into(),
        };
        self.0.get(&member).ok_or_else(missing)
    }

    /// Simulates a power failure on the disk of `member`. Unsynced data is lost, and every later
    /// write fails.
    ///
    /// Fails if `member` has no disk, or if the file system cannot be shut down.
    pub fn cut_power(&self, member: Member) -> Result<(), PowerError> {
        let operation = "cutting the power";
        let disk = self.disk_of(member, operation)?;
        let result = File::open(&disk.mount_point).and_then(|dir| shutdown::shut_down(&dir));
        result.map_err(|error| PowerError::Disk {
            what: operation,
            disk: member.to_string(),
            cause: error.to_string(),
        })
    }

    /// Remounts the disk of `member`, as after a power failure. All processes that use the disk
    /// must have exited.
    ///
    /// Fails if `member` has no disk, or if unmounting or mounting fails.
    pub fn remount(&self, member: Member) -> Result<(), PowerError> {
        let operation = "mounting";
        let disk = self.disk_of(member, operation)?;
        let failed = |cause| PowerError::Disk { what: operation, disk: member.to_string(), cause };
        disk.unmount().map_err(failed)?;
        disk.mount().map_err(failed)
    }
}

impl Disk {
    fn format(&self) -> Result<(), String> {
        run(
            "mkfs.ext4",
            &["-q", "-F", "-m", "0", "-E", "lazy_itable_init=1,nodiscard"],
            &[&self.image],
        )
    }

    fn mount(&self) -> Result<(), String> {
        run("mount", &["-o", "loop"], &[&self.image, &self.mount_point])
    }

    fn unmount(&self) -> Result<(), String> {
        let unmount = || run("umount", &[], &[&self.mount_point]).map_err(anyhow::Error::msg);
        let wait = Wait::new("the disk is unmounted").pauses_max(UNMOUNT_TRIES - 1);
        wait.every(UNMOUNT_PAUSE).blocking_until_ok(unmount).map_err(|error| error.to_string())
    }
}

impl Drop for Disks {
    /// Unmounts the disks. This only frees their space earlier, because the mounts disappear with
    /// the namespace when the process exits.
    fn drop(&mut self) {
        for disk in self.0.values() {
            let _ = run("umount", &["-l"], &[&disk.mount_point]);
        }
    }
}

/// Runs `program` with `flags` and then `paths`. Returns its standard error as the error if it
/// fails.
fn run(program: &str, flags: &[&str], paths: &[&Path]) -> Result<(), String> {
    let output = Command::new(program).args(flags).args(paths).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
