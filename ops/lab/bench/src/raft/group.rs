//! Starts, kills and inspects the three member processes of the Raft benchmark.

use super::member::{Member, MemberResponse, SOCKET};
use crate::threads::ThreadCounters;
use anyhow::Context;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::relay::Distances;
use saltern_fleet::{DIR_PLACEHOLDER, Environment, FleetPlan};
use saltern_wait::Wait;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of members in the benchmark's Raft group.
pub const MEMBERS: usize = 3;

/// The region of each member, for measurements with simulated latency.
pub const REGIONS: [&str; MEMBERS] = ["eu", "us", "ap"];

/// The number of minions with accepted keys, which is also the number of returns for one job.
pub const MINIONS: u32 = 10_000;

/// The name of the program that the members run. It is in the same directory as this program.
const PROGRAM: &str = "raft-member";

/// The timeout for a short request to a member.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest wait for the group to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two polls of the members' status.
const POLL: Duration = Duration::from_millis(20);

/// The Raft group that the benchmark measures: three master processes with a control socket each.
pub struct RaftGroup {
    /// The members' processes.
    pub cluster: Cluster,
    members: Vec<Member>,
    /// The members' data directory, which is deleted when the group is dropped.
    _dir: tempfile::TempDir,
}

impl RaftGroup {
    /// Starts the group in a temporary directory under `parent`, and accepts the minions' keys.
    /// `extra` holds extra lines for every member's configuration.
    ///
    /// Fails if the member program is missing or the group does not start.
    pub async fn start(parent: &Path, extra: &str) -> anyhow::Result<Self> {
        Self::start_with_distances(parent, extra, None).await
    }

    /// Starts the Raft group in a temporary directory under `parent`, with each member in its own
    /// region, and accepts the minions' keys.
    ///
    /// `extra` holds extra lines for every member's configuration. If `distances` is set, the
    /// traffic between regions is delayed accordingly.
    ///
    /// Fails if the member program is missing or the group does not start.
    pub async fn start_with_distances(
        parent: &Path,
        extra: &str,
        distances: Option<Distances>,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir_in(parent)?;
        let socket = format!("{DIR_PLACEHOLDER}/{SOCKET}");
        let plan = FleetPlan {
            masters: MEMBERS,
            dir: dir.path().to_path_buf(),
            master_extra: format!("auto_accept: true\nlog_level: error\n{extra}"),
            environment: Environment::from([("SALTERN_BENCH_SOCKET".to_owned(), socket)]),
            programs: Some(programs()?),
            regions: REGIONS.map(str::to_owned).to_vec(),
            distances,
            ..FleetPlan::default()
        };

        let cluster = Cluster::bring_up_masters(plan, &mut |what| eprintln!("… {what}")).await?;
        let dirs = cluster.fleet.masters.iter().map(|master| master.dir.clone()).enumerate();
        let members = dirs.map(|(number, dir)| Member::new(number, &dir)).collect();
        let group = Self { cluster, members, _dir: dir };

        eprintln!("… accepting {MINIONS} keys");
        group
            .leader()
            .await?
            .request(json!({ "do": "prepare", "minions": MINIONS }), REQUEST_TIMEOUT * 4)
            .await?;
        Ok(group)
    }

    /// Returns the member with index `number`.
    pub fn member(&self, number: usize) -> &Member {
        &self.members[number]
    }

    /// Returns all running members except the one with index `number`.
    pub fn others(&self, number: usize) -> Vec<&Member> {
        self.members
            .iter()
            .filter(|member| member.number != number && self.is_running(member.number))
            .collect()
    }

    fn is_running(&self, number: usize) -> bool {
        self.cluster.fleet.masters[number].process.is_some()
    }

    /// Returns a member's Raft status, with the values `id`, `leads`, `term` and `applied`.
    ///
    /// Fails if the member does not respond in time.
    pub async fn status(&self, number: usize) -> anyhow::Result<MemberResponse> {
        self.members[number].request(json!({ "do": "where" }), REQUEST_TIMEOUT).await
    }

    /// Waits until a member is the leader, and returns that member.
    ///
    /// Fails if a running member does not respond or no leader appears in time.
    pub async fn leader(&self) -> anyhow::Result<&Member> {
        let mut wait = Wait::new("a leader").within(LEADER_TIMEOUT).every(POLL);
        loop {
            for member in self.members.iter().filter(|member| self.is_running(member.number)) {
                if self.status(member.number).await?.number("leads")? > 0.0 {
                    return Ok(member);
                }
            }
            wait.pause("no member leads").await?;
        }
    }

    /// Kills the member with index `number` with SIGKILL.
    ///
    /// Fails if the member is not running.
    pub fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        self.cluster.fleet.masters[number].process.take().context("the member runs")?.kill();
        Ok(())
    }

    /// Starts the killed member with index `number` again.
    ///
    /// Fails if its process cannot be spawned.
    pub fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        Ok(self.cluster.fleet.start_master(number)?)
    }

    /// Waits until the member with index `number` has applied the log up to `index`.
    ///
    /// Fails if that takes longer than `within` or the member does not respond.
    pub async fn wait_for_applied(
        &self,
        number: usize,
        index: f64,
        within: Duration,
    ) -> anyhow::Result<()> {
        let description = format!("member {} applies entry {index}", number + 1);
        let mut wait = Wait::new(description).within(within).every(POLL);
        loop {
            let applied = self.status(number).await?.number("applied")?;
            if applied >= index {
                return Ok(());
            }
            wait.pause(applied).await?;
        }
    }

    /// Returns the total number of bytes that the running members have written to disk.
    pub fn bytes_written(&self) -> f64 {
        let processes =
            self.cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
        processes.filter_map(|process| written_by(process.id())).sum()
    }

    /// Returns the total CPU time that the running members have used, in microseconds.
    pub fn cpu_us(&self) -> f64 {
        let processes =
            self.cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
        processes.filter_map(|process| process_cpu_us(process.id())).sum()
    }

    /// Returns a snapshot of the CPU counters of all running members' threads.
    pub fn threads(&self) -> ThreadCounters {
        ThreadCounters::read(
            self.cluster
                .fleet
                .masters
                .iter()
                .filter_map(|master| Some(master.process.as_ref()?.id())),
        )
    }
}

/// Returns the user and system CPU time of a process in microseconds, or `None` if it has exited.
pub fn process_cpu_us(process: u32) -> Option<f64> {
    let stat = procfs::process::Process::new(process.cast_signed()).ok()?.stat().ok()?;
    Some((stat.utime + stat.stime) as f64 * 1e6 / procfs::ticks_per_second() as f64)
}

/// Returns the number of bytes that a process has written to disk, as the kernel counts them.
pub(crate) fn written_by(process: u32) -> Option<f64> {
    let io = procfs::process::Process::new(process.cast_signed()).ok()?.io().ok()?;
    Some(io.write_bytes as f64)
}

/// Returns binaries in which the benchmark's member program takes the place of the master. Fails if
/// that program has not been built.
fn programs() -> anyhow::Result<Binaries> {
    let exe = std::env::current_exe()?;
    let bin_dir = exe.parent().context("a program has a directory")?;
    let member: PathBuf = bin_dir.join(PROGRAM);
    anyhow::ensure!(
        member.is_file(),
        "{} is missing: `ops/bench raft` builds it",
        member.display()
    );
    Ok(Binaries { cli: exe, master: member.clone(), minion: member.clone(), swarm: member })
}
