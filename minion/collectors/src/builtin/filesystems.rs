//! The space and the inodes of mounted file systems.
//!
//! All mounts are asked at the same time, each by its own [`BlockingCall`]. A mount that hangs
//! delays one sample, and is then skipped until its call returns.

use crate::blocking::BlockingCall;
use crate::config::{Exclusions, is_excluded};
use crate::sample::Reading;
use futures::future::join_all;
use procfs::{FromBufRead, MountEntry};
use saltern_wire::limits::SERIES_MAX;
use std::collections::BTreeMap;
use std::io;

/// The number of series of one file system.
const SERIES_PER_MOUNT: usize = 7;

/// The maximum number of mounts that are asked, and therefore of threads that can hang. The series
/// of more would not fit into a sample.
const MOUNTS_MAX: usize = SERIES_MAX / SERIES_PER_MOUNT;

/// The capacity and the free room of a file system.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Space {
    size_bytes: f64,
    free_bytes: f64,
    /// The free bytes that are not reserved for root.
    available_bytes: f64,
    inodes: f64,
    free_inodes: f64,
}

/// The reader of the file systems' series.
#[derive(Default)]
pub(super) struct Filesystems {
    /// The calls that hung at the previous sample, by mount point.
    hanging: BTreeMap<String, BlockingCall<io::Result<Space>>>,
}

impl Filesystems {
    /// Reads the file systems that `table`, the text of `/proc/self/mounts`, lists. `read_space`
    /// asks one mount point for its space, and may hang.
    pub async fn read(
        &mut self,
        table: &str,
        exclusions: &Exclusions,
        read_space: impl Fn(&str) -> io::Result<Space> + Clone + Send + 'static,
    ) -> Vec<Reading> {
        let mounts = match visible_mounts(table, exclusions) {
            Ok(mounts) => mounts,
            Err(error) => {
                let problem = format!("cannot parse /proc/self/mounts: {error}");
                return vec![Reading::failed("file systems", problem)];
            }
        };

        // A call can hang on after its mount is gone, and then still counts against the limit.
        self.hanging.retain(|_, call| call.is_hanging());
        let mut room = MOUNTS_MAX.saturating_sub(self.hanging.len());
        let mut skipped = Reading::new("file systems");
        let mut calls = Vec::new();
        for (path, mount) in mounts {
            if let Some(call) = self.hanging.remove(&path) {
                calls.push((path, mount, call));
            } else if room > 0 {
                room -= 1;
                calls.push((path, mount, BlockingCall::default()));
            } else {
                skipped.dropped += SERIES_PER_MOUNT;
            }
        }

        let mut pending = Vec::new();
        for (path, _, call) in &mut calls {
            let path = path.clone();
            let read_space = read_space.clone();
            pending.push(call.run(move || read_space(&path)));
        }
        let results = join_all(pending).await;

        let mut readings = Vec::new();
        for ((path, mount, mut call), result) in calls.into_iter().zip(results) {
            let space = result.unwrap_or_else(|error| Err(io::Error::other(error)));
            readings.push(describe(&path, &mount, space));
            if call.is_hanging() {
                self.hanging.insert(path, call);
            }
        }
        readings.push(skipped);
        readings
    }
}

/// Asks the file system at `path` for its space. This hangs while a network file system's server
/// is down.
pub(super) fn read_space(path: &str) -> io::Result<Space> {
    let status = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks as f64 * status.f_frsize as f64;
    Ok(Space {
        size_bytes: bytes(status.f_blocks),
        free_bytes: bytes(status.f_bfree),
        available_bytes: bytes(status.f_bavail),
        inodes: status.f_files as f64,
        free_inodes: status.f_ffree as f64,
    })
}

/// Returns the mounts of `table` that are not excluded, by mount point.
fn visible_mounts(
    table: &str,
    exclusions: &Exclusions,
) -> procfs::ProcResult<BTreeMap<String, MountEntry>> {
    // A later mount hides an earlier one at the same place. `procfs` does not decode spaces.
    let mut mounts = BTreeMap::new();
    for mount in Vec::<MountEntry>::from_buf_read(table.as_bytes())? {
        mounts.insert(mount.fs_file.replace(r"\040", " "), mount);
    }

    mounts.retain(|path, mount| {
        !is_excluded(&exclusions.mount_points, path)
            && !is_excluded(&exclusions.filesystem_types, &mount.fs_vfstype)
    });
    Ok(mounts)
}

/// Returns the series of one mount.
fn describe(path: &str, mount: &MountEntry, space: io::Result<Space>) -> Reading {
    let mut reading = Reading::new(format!("file system {path:?}"));
    let labels = [
        ("device", mount.fs_spec.as_str()),
        ("fstype", mount.fs_vfstype.as_str()),
        ("mountpoint", path),
    ];

    reading.gauge("node_filesystem_device_error", &labels, f64::from(space.is_err()));
    match space {
        Ok(space) => {
            for (name, value) in [
                ("node_filesystem_size_bytes", space.size_bytes),
                ("node_filesystem_free_bytes", space.free_bytes),
                ("node_filesystem_avail_bytes", space.available_bytes),
                ("node_filesystem_files", space.inodes),
                ("node_filesystem_files_free", space.free_inodes),
                ("node_filesystem_readonly", f64::from(mount.fs_mntops.contains_key("ro"))),
            ] {
                reading.gauge(name, &labels, value);
            }
        }
        Err(error) => reading.report(format_args!("cannot get its size: {error}")),
    }
    reading
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Barrier};
    use std::time::Duration;

    const TABLE: &str = "/dev/sda1 / ext4 rw 0 0\nserver:/export /srv/nfs nfs4 rw 0 0\n";

    #[test]
    fn hidden_and_excluded_mounts_are_left_out() {
        let table = "rootfs / rootfs rw 0 0\n\
                     /dev/sda1 / ext4 rw 0 0\n\
                     tmpfs /run/user/0 tmpfs rw 0 0\n\
                     overlay /srv/container overlay rw 0 0\n\
                     /dev/sdb1 /mnt/my\\040disk xfs ro,noatime 0 0\n";

        let mounts = visible_mounts(table, &Exclusions::default()).unwrap();

        assert_eq!(mounts.keys().collect::<Vec<_>>(), ["/", "/mnt/my disk"]);
        assert_eq!(mounts["/"].fs_spec, "/dev/sda1");
        let reading = describe("/mnt/my disk", &mounts["/mnt/my disk"], Ok(Space::default()));
        assert_eq!(reading.values.len(), SERIES_PER_MOUNT);
        assert_eq!(reading.values[6].0.name, "node_filesystem_readonly");
        assert_eq!(reading.values[6].1, 1.0);
    }

    #[tokio::test]
    async fn a_hanging_mount_takes_one_thread_and_is_left_out_until_it_responds() {
        // The first call for the NFS mount hangs until the test joins the barrier.
        let calls = Arc::new(AtomicUsize::new(0));
        let server = Arc::new(Barrier::new(2));
        let read_space = {
            let calls = Arc::clone(&calls);
            let server = Arc::clone(&server);
            move |path: &str| {
                if path == "/srv/nfs" && calls.fetch_add(1, Ordering::SeqCst) == 0 {
                    server.wait();
                }
                Ok(Space::default())
            }
        };
        let mut filesystems = Filesystems::default();
        let exclusions = Exclusions::default();

        for _ in 0..3 {
            let readings = filesystems.read(TABLE, &exclusions, read_space.clone()).await;

            assert_eq!(readings[0].values.len(), SERIES_PER_MOUNT);
            assert_eq!(readings[1].values.len(), 1);
            assert_eq!(readings[1].values[0].0.name, "node_filesystem_device_error");
            assert_eq!(readings[1].values[0].1, 1.0);
            assert!(readings[1].problem.as_ref().unwrap().contains("does not respond"));
        }
        assert_eq!(calls.load(Ordering::SeqCst), 1);

        server.wait();
        loop {
            let readings = filesystems.read(TABLE, &exclusions, read_space.clone()).await;
            if readings[1].values.len() == SERIES_PER_MOUNT {
                assert_eq!(readings[1].problem, None);
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn mounts_beyond_the_limit_are_counted_but_not_asked() {
        let lines: Vec<String> =
            (0..MOUNTS_MAX + 2).map(|number| format!("tank /data/{number} zfs rw 0 0\n")).collect();

        let readings = Filesystems::default()
            .read(&lines.concat(), &Exclusions::default(), |_: &str| Ok(Space::default()))
            .await;

        assert_eq!(readings.len(), MOUNTS_MAX + 1);
        assert_eq!(readings[MOUNTS_MAX].dropped, 2 * SERIES_PER_MOUNT);
    }
}
