//! The system call that simulates a power failure on a file system. This is the only file here that
//! needs `unsafe`.

use rustix::ioctl::{Opcode, Setter, ioctl};
use std::fs::File;

/// The `FS_IOC_SHUTDOWN` ioctl of ext4 and XFS (linux/fs.h: `_IOR('X', 125, __u32)`).
const FS_IOC_SHUTDOWN: Opcode = 0x8004_587d;

/// The flag `FS_SHUTDOWN_FLAGS_NOLOGFLUSH`, which shuts down without writing even the file system's
/// journal.
const NO_LOG_FLUSH: u32 = 2;

/// Shuts down the file system that contains `dir`, without flushing anything. Every later write and
/// sync on it fails.
///
/// Fails if the file system does not support the ioctl, or if the process lacks the privilege.
#[allow(
    unsafe_code,
    reason = "no safe wrapper exists for this ioctl, and nothing else makes a real file system \
              lose power"
)]
pub fn shut_down(dir: &File) -> std::io::Result<()> {
    // SAFETY: FS_IOC_SHUTDOWN reads one u32 through the pointer that `Setter` passes, which lives
    // for the whole call, and writes nothing to this process's memory. On a file system that does
    // not know it, it fails with ENOTTY.
    unsafe { ioctl(dir, Setter::<FS_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }.map_err(Into::into)
}
