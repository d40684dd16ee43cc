//! Disks that are full, and disks that are slow.
//!
//! A full one is filled to the last blocks by a file that another program may have written there. A
//! slow one is throttled by the control group of its master's process (cgroup v1, `blkio`), which
//! is entered when the process starts.

use super::{Made, Nemesis};
use crate::real::inside::Absent;
use crate::real::net::GROUP_VARIABLE;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use rustix::fs::{FallocateFlags, fallocate, major, minor, stat, statvfs};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock as _;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// What is left of a full disk, in bytes: below an eighth of any reserve.
const LEFT_BYTES: u64 = 1_500_000;

/// The controller of block devices.
const CONTROLLER: &str = "/sys/fs/cgroup/blkio";

/// Writes a second that a slow disk takes.
const SLOW_IOPS: u32 = 25;

/// How long a sync of a few blocks must take for a disk to be slow: three writes at [`SLOW_IOPS`].
const SLOW_SYNC: Duration = Duration::from_millis(60);

/// How long a refused write may take.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Full disks.
#[derive(Default)]
pub struct Full {
    ballast: Option<(usize, PathBuf)>,
    next: usize,
}

#[async_trait]
impl Nemesis for Full {
    fn name(&self) -> &'static str {
        "full disk"
    }

    fn possible(&self, testbed: &Testbed) -> Result<(), Absent> {
        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(Absent("full disk: no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_500..4_500
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let with_leader = self.next.is_multiple_of(2);
        self.next += 1;
        let number = testbed.draw(1, with_leader).await[0];
        let data = testbed.cluster.fleet.masters[number].data();
        let ballast = data.join("ballast.tmp~");
        testbed.harm();
        fill(&data, &ballast)?;
        self.ballast = Some((number, ballast));
        Ok(Made::new(format!("full disk: {}", testbed.name(number)), testbed.names(&[number])))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some((number, _)) = &self.ballast else { return Ok(None) };
        let (number, name) = (*number, testbed.name(*number));
        if let Some(process) = &mut testbed.cluster.fleet.masters[number].process
            && let Some(ending) = process.ending()
        {
            testbed.cluster.fleet.masters[number].process = None;
            return Ok(Some(format!("{name} ended: {:?}", ending.said.last())));
        }

        let said =
            testbed.cluster.fleet.masters[number].process.as_ref().map(|process| process.said());
        if said.is_some_and(|said| {
            said.lines().last().is_some_and(|line| line.contains("waits for room"))
        }) {
            return Ok(Some(format!("{name} waits for room")));
        }

        let mut client = testbed.cluster.client(number);
        let asked = client.put::<_, Value>("/v1/config/drain_spread_ms", &400);
        let refused = tokio::time::timeout(REFUSAL_TIMEOUT, asked).await.ok().and_then(Result::err);
        let words = refused.map(|error| error.to_string()).unwrap_or_default();
        Ok(words
            .contains("is exhausted")
            .then(|| format!("{name} refused: {}", words.lines().next().unwrap_or_default())))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        if let Some((_, ballast)) = self.ballast.take() {
            fs::remove_file(&ballast).with_context(|| ballast.display().to_string())?;
        }
        Ok(())
    }
}

/// Fills the disk of `data` up to [`LEFT_BYTES`].
fn fill(data: &Path, ballast: &Path) -> anyhow::Result<()> {
    let file = File::create(ballast)?;
    let mut length = 0;

    // What is free changes while a master writes: three times are enough.
    for _ in 0..3 {
        let volume = statvfs(data)?;
        let free = volume.f_bavail.saturating_mul(volume.f_frsize).saturating_sub(LEFT_BYTES);
        if free > 0 && fallocate(&file, FallocateFlags::empty(), length, free).is_ok() {
            length += free;
        }
    }
    Ok(())
}

/// Slow disks.
#[derive(Default)]
pub struct Slow {
    throttled: Option<(usize, PathBuf, String)>,
    clock: SystemClock,
}

#[async_trait]
impl Nemesis for Slow {
    fn name(&self) -> &'static str {
        "slow disk"
    }

    fn possible(&self, testbed: &Testbed) -> Result<(), Absent> {
        if !Path::new(CONTROLLER).join("blkio.throttle.write_iops_device").exists() {
            return Err(Absent(format!(
                "slow disk: {CONTROLLER} has no throttle (cgroup v1, blkio)"
            )));
        }

        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(Absent("slow disk: no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        2_000..4_000
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let number = testbed.draw(1, true).await[0];
        let name = testbed.name(number);
        let group =
            Path::new(CONTROLLER).join(format!("saltern-jepsen-{}-{name}", std::process::id()));
        fs::create_dir_all(&group).with_context(|| group.display().to_string())?;
        let device = stat(&testbed.cluster.fleet.masters[number].data())?.st_dev;
        let device = format!("{}:{}", major(device), minor(device));
        self.throttled = Some((number, group.clone(), device.clone()));
        testbed.harm();
        throttle(&group, &device, SLOW_IOPS)?;
        let process = testbed.cluster.fleet.masters[number].process.as_ref().context("it runs")?;
        fs::write(group.join("cgroup.procs"), process.id().to_string())?;
        let variables = &mut testbed.cluster.fleet.masters[number].environment;
        variables.insert(GROUP_VARIABLE.into(), group.display().to_string());
        Ok(Made::new(
            format!("slow disk: {name}, {SLOW_IOPS} writes a second"),
            testbed.names(&[number]),
        ))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let Some((number, group, _)) = &self.throttled else { return Ok(None) };
        let probe = testbed.cluster.fleet.masters[*number].data().join("probe.tmp~");
        let script = format!(
            "echo $$ >'{}/cgroup.procs'; dd if=/dev/zero of='{}' bs=4096 count=4 oflag=dsync \
             2>/dev/null; rm -f '{}'",
            group.display(),
            probe.display(),
            probe.display()
        );

        let begun = self.clock.monotonic();
        let status =
            tokio::task::spawn_blocking(move || Command::new("sh").args(["-c", &script]).status())
                .await??;
        let took = self.clock.monotonic().saturating_sub(begun);
        let seen = status.success() && took >= SLOW_SYNC;
        Ok(seen.then(|| format!("four synced blocks took {} ms", took.as_millis())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some((number, group, device)) = self.throttled.take() else { return Ok(()) };
        throttle(&group, &device, 0)?;
        let master = &mut testbed.cluster.fleet.masters[number];
        master.environment.remove(GROUP_VARIABLE);
        if let Some(process) = &master.process {
            fs::write(Path::new(CONTROLLER).join("cgroup.procs"), process.id().to_string())?;
        }

        // Removal fails while a process is still in the group; leaving it does no harm.
        let _ = fs::remove_dir(&group);
        Ok(())
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        if let Some((_, group, device)) = &self.throttled {
            // Control groups outlive namespaces.
            let _ = throttle(group, device, 0);
            let _ = fs::remove_dir(group);
        }
    }
}

/// So many writes a second for the processes of `group` on `device`; 0 for as many as it can.
fn throttle(group: &Path, device: &str, iops: u32) -> std::io::Result<()> {
    fs::write(group.join("blkio.throttle.write_iops_device"), format!("{device} {iops}\n"))
}
