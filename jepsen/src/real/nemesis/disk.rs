//! Full disks and slow disks.
//!
//! A disk is filled almost completely with one large file, as if another program had written it. A
//! disk is slowed by putting its master's process into a throttled control group (cgroup v1,
//! `blkio`). If the master restarts during the fault, the new process enters the same group.

use super::{InjectedFault, Nemesis};
use crate::real::namespaces::MissingPrerequisite;
use crate::real::net::CGROUP_VARIABLE_NAME;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use rustix::fs::{FallocateFlags, fallocate, major, minor, stat, statvfs};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock as _;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The free space that is left when a test fills a disk, in bytes. It is less than an eighth of the
/// space that masters are configured to keep free.
const FULL_DISK_FREE_BYTES: u64 = 1_500_000;

/// The directory of the cgroup controller for block devices.
const CONTROLLER: &str = "/sys/fs/cgroup/blkio";

/// The number of writes per second that a slow disk allows.
const SLOW_IOPS: u32 = 25;

/// The minimum time that syncing a few blocks must take for a disk to count as slow: roughly three
/// writes at [`SLOW_IOPS`].
const SLOW_SYNC: Duration = Duration::from_millis(60);

/// The time to wait for a master with a full disk to reject a write.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(4);

/// A nemesis that fills the disk of one master, the leader every other time.
#[derive(Default)]
pub struct FullDisk {
    /// The index of the affected master and the file that fills its disk.
    ballast: Option<(usize, PathBuf)>,
    /// The number of faults so far.
    next: usize,
}

#[async_trait]
impl Nemesis for FullDisk {
    fn name(&self) -> &'static str {
        "full disk"
    }

    fn check_supported(&self, testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(MissingPrerequisite("full disk: no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_500..4_500
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let with_leader = self.next.is_multiple_of(2);
        self.next += 1;
        let number = testbed.choose_masters(1, with_leader).await[0];
        let data = testbed.cluster.fleet.masters[number].data();
        let ballast = data.join("ballast.tmp~");
        testbed.mark_fault_start();
        fill(&data, &ballast)?;
        self.ballast = Some((number, ballast));
        Ok(InjectedFault::new(
            format!("full disk: {}", testbed.name(number)),
            testbed.names(&[number]),
        ))
    }

    /// Returns proof that a master noticed its full disk, or `None` if there is none yet. The
    /// ballast is the file that fills the disk.
    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some((number, _)) = &self.ballast else { return Ok(None) };
        let number = *number;
        let name = testbed.name(number);

        // A master can react to a full disk in three ways. First, it may exit.
        if let Some(process) = &mut testbed.cluster.fleet.masters[number].process
            && let Some(exit) = process.try_wait()
        {
            testbed.cluster.fleet.masters[number].process = None;
            return Ok(Some(format!("{name} ended: {:?}", exit.last_lines.last())));
        }

        // Second, it may log that it is waiting for free space.
        let process = testbed.cluster.fleet.masters[number].process.as_ref();
        let log = process.map(|process| process.read_log()).unwrap_or_default();
        if log.lines().last().is_some_and(|line| line.contains("is waiting to start")) {
            return Ok(Some(format!("{name} waits for room")));
        }

        // Third, it may reject a write. Any setting will do for that. A timeout proves nothing.
        let mut client = testbed.cluster.client(number);
        let request =
            client.send(ChangeSetting { name: "drain_spread_ms".into() }.body(&400.into()));
        let rejection =
            tokio::time::timeout(REFUSAL_TIMEOUT, request).await.ok().and_then(Result::err);
        let message = rejection.map(|error| error.to_string()).unwrap_or_default();
        Ok(message
            .contains("is exhausted")
            .then(|| format!("{name} refused: {}", message.lines().next().unwrap_or_default())))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        if let Some((_, ballast)) = self.ballast.take() {
            fs::remove_file(&ballast).with_context(|| ballast.display().to_string())?;
        }
        Ok(())
    }
}

/// Grows the file `ballast` until the disk that holds `data` has only [`FULL_DISK_FREE_BYTES`]
/// free.
fn fill(data: &Path, ballast: &Path) -> anyhow::Result<()> {
    let file = File::create(ballast)?;
    let mut length = 0;

    // The free space changes while the master writes, so repeat. Three rounds are enough.
    for _ in 0..3 {
        let volume = statvfs(data)?;
        let free =
            volume.f_bavail.saturating_mul(volume.f_frsize).saturating_sub(FULL_DISK_FREE_BYTES);
        if free > 0 && fallocate(&file, FallocateFlags::empty(), length, free).is_ok() {
            length += free;
        }
    }
    Ok(())
}

/// A nemesis that limits the leader's disk to [`SLOW_IOPS`] writes per second.
#[derive(Default)]
pub struct SlowDisk {
    /// The index of the affected master, the directory of its control group, and its device as
    /// `major:minor`.
    throttled: Option<(usize, PathBuf, String)>,
    clock: SystemClock,
}

#[async_trait]
impl Nemesis for SlowDisk {
    fn name(&self) -> &'static str {
        "slow disk"
    }

    fn check_supported(&self, testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        if !Path::new(CONTROLLER).join("blkio.throttle.write_iops_device").exists() {
            return Err(MissingPrerequisite(format!(
                "slow disk: {CONTROLLER} has no throttle (cgroup v1, blkio)"
            )));
        }

        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(MissingPrerequisite("slow disk: no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_000..4_000
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let number = testbed.choose_masters(1, /* with_leader */ true).await[0];
        let name = testbed.name(number);

        // Create a control group that throttles the master's device.
        let group =
            Path::new(CONTROLLER).join(format!("saltern-jepsen-{}-{name}", std::process::id()));
        fs::create_dir_all(&group).with_context(|| group.display().to_string())?;
        let device = stat(testbed.cluster.fleet.masters[number].data())?.st_dev;
        let device = format!("{}:{}", major(device), minor(device));
        self.throttled = Some((number, group.clone(), device.clone()));
        testbed.mark_fault_start();
        throttle(&group, &device, SLOW_IOPS)?;

        // Move the master into the group. The variable makes a restarted master enter it too.
        let process = testbed.cluster.fleet.masters[number].process.as_ref();
        let process = process.context("the master is not running")?;
        fs::write(group.join("cgroup.procs"), process.id().to_string())?;
        let variables = &mut testbed.cluster.fleet.masters[number].environment;
        variables.insert(CGROUP_VARIABLE_NAME.into(), group.display().to_string());
        Ok(InjectedFault::new(
            format!("slow disk: {name}, {SLOW_IOPS} writes a second"),
            testbed.names(&[number]),
        ))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some((number, group, _)) = &self.throttled else { return Ok(None) };

        // Time four synced writes from a shell in the same control group.
        let probe = testbed.cluster.fleet.masters[*number].data().join("probe.tmp~");
        let script = format!(
            "echo $$ >'{}/cgroup.procs'; dd if=/dev/zero of='{}' bs=4096 count=4 oflag=dsync \
             2>/dev/null; rm -f '{}'",
            group.display(),
            probe.display(),
            probe.display()
        );

        let started_at = self.clock.monotonic();
        let status =
            tokio::task::spawn_blocking(move || Command::new("sh").args(["-c", &script]).status())
                .await??;
        let took = self.clock.monotonic().saturating_sub(started_at);
        let is_slow = status.success() && took >= SLOW_SYNC;
        Ok(is_slow.then(|| format!("four synced blocks took {} ms", took.as_millis())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, group, device)) = self.throttled.take() else { return Ok(()) };
        throttle(&group, &device, 0)?;
        let master = &mut testbed.cluster.fleet.masters[number];
        master.environment.remove(CGROUP_VARIABLE_NAME);
        if let Some(process) = &master.process {
            fs::write(Path::new(CONTROLLER).join("cgroup.procs"), process.id().to_string())?;
        }

        // Removal fails while a process is still in the group; leaving it does no harm.
        let _ = fs::remove_dir(&group);
        Ok(())
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        if let Some((_, group, device)) = &self.throttled {
            // Control groups outlive namespaces.
            let _ = throttle(group, device, 0);
            let _ = fs::remove_dir(group);
        }
    }
}

/// Limits the processes of the control group `group` to `iops` writes per second on `device`. A
/// value of 0 removes the limit.
fn throttle(group: &Path, device: &str, iops: u32) -> std::io::Result<()> {
    fs::write(group.join("blkio.throttle.write_iops_device"), format!("{device} {iops}\n"))
}
