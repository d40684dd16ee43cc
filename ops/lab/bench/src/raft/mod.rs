//! `ops/bench raft`: measures Raft and the store on this machine, with three member processes, real
//! files and real disk syncs.
//!
//! ```text
//!   disk_limit     ── the sync rate that the disk allows
//!   group, member  ── the member processes, and requests to them
//!   gaps, snapshot ── leader changes and large snapshots
//! ```
//!
//! Each rate comes with the CPU time per write, summed over all members (`…_cpu_us_N`). On a busy
//! machine, CPU time is more reliable than a rate.
//!
//! The members are complete masters (`cluster/bench`). The load is generated inside the leader's
//! process, so that no client is measured. Measurements go to stdout, one JSON object per line, and
//! progress goes to stderr.
//!
//! No other product can be driven in that way, so `ops/bench writes` makes the comparison with
//! etcd. All processes and directories are removed when the run ends.

pub mod disk_limit;
pub mod gaps;
pub mod group;
pub mod member;
pub mod snapshot;

use super::Output;
use super::figure::Figure;
use gaps::LeaderChange;
use group::{MEMBERS, REQUEST_TIMEOUT, RaftGroup};
use member::MemberResponse;
use saltern_fleet::relay::Distances;
use saltern_system::clock::SystemClock;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The size of a write's payload, in bytes.
const PAYLOAD_BYTES: f64 = 256.0;

/// The number of concurrent writers at which write amplification is measured.
const WRITE_AMPLIFICATION_WRITERS: u32 = 256;

/// The number of outstanding job returns to prepare for each millisecond that returns are measured.
/// This is more than the cluster can commit, so the writers never run out.
const RETURNS_PER_MS: u64 = 60;

/// The simulated round-trip time between members in different regions.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The time for which writes are observed around a change of leader. It covers several elections.
const GAP_WINDOW: Duration = Duration::from_secs(3);

/// The time for which writes are observed around a change of leader across regions, where an
/// election takes seconds.
const GAP_WINDOW_GEO: Duration = Duration::from_secs(10);

/// One of the measurements of the Raft benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Writes of one log entry each, next to the disk's sync rate
    Writes,
    /// Job returns that are committed in batches
    Batched,
    /// 10,000 returns of one job
    Returns,
    /// Key revocations while large returns arrive
    Revoke,
    /// The gap in writes when the leader is killed
    Kill,
    /// The gap in writes when the leadership is transferred
    Transfer,
    /// Commits and elections with a round trip of 100 ms between the members
    Geo,
    /// Snapshot and restart with a large replicated state
    Snapshot,
}

/// All measurements of the Raft benchmark.
const ALL_PARTS: [Part; 8] = [
    Part::Writes,
    Part::Batched,
    Part::Returns,
    Part::Revoke,
    Part::Kill,
    Part::Transfer,
    Part::Geo,
    Part::Snapshot,
];

/// The command-line arguments of `ops/bench raft`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Json)]
    pub output: Output,
    /// Measure only these parts, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Part>,
    /// Use fewer rounds, shorter measurements and a smaller state
    #[arg(long)]
    pub quick: bool,
    /// Number of rounds of each leader-change measurement
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: Option<u32>,
    /// Numbers of concurrent writers, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub writers: Vec<u32>,
    /// Duration of each write measurement, in milliseconds
    #[arg(long, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    pub millis: Option<u64>,
    /// Size of the large replicated state, in MiB
    #[arg(long, value_parser = clap::value_parser!(u64).range(16..=65_536))]
    pub mib: Option<u64>,
    /// Parent of the members' data directories, which selects the disk to measure
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Extra lines for every member's configuration
    #[arg(long, default_value = "")]
    pub extra: String,
}

impl Arguments {
    fn wants(&self, part: Part) -> bool {
        if self.only.is_empty() { ALL_PARTS.contains(&part) } else { self.only.contains(&part) }
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 3 } else { 20 })
    }

    fn writers(&self) -> Vec<u32> {
        match (self.writers.is_empty(), self.quick) {
            (false, _) => self.writers.clone(),
            (true, true) => vec![1, 256],
            (true, false) => vec![1, 16, 64, 256, 1024],
        }
    }

    /// Returns the duration of each write measurement.
    fn write_duration(&self) -> Duration {
        Duration::from_millis(self.millis.unwrap_or(if self.quick { 2_000 } else { 5_000 }))
    }

    fn mib(&self) -> u64 {
        self.mib.unwrap_or(if self.quick { 128 } else { 1024 })
    }

    fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }
}

/// One run of the Raft benchmark.
struct RaftBenchmark<'a> {
    arguments: &'a Arguments,
    clock: SystemClock,
}

/// Takes the selected Raft measurements and prints each as soon as it is known.
///
/// Fails if a cluster cannot be started, or a member reports an error or does not respond in time.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir_in(arguments.dir())?;
    let benchmark = RaftBenchmark { arguments, clock: SystemClock::new() };

    // All measurements without network latency share one Raft group.
    let local_parts =
        [Part::Writes, Part::Batched, Part::Returns, Part::Revoke, Part::Kill, Part::Transfer];
    if local_parts.iter().any(|part| arguments.wants(*part)) {
        let mut group = RaftGroup::start(dir.path(), &arguments.extra).await?;
        benchmark.measure_local(&mut group).await?;
    }

    // Each remaining measurement starts its own group.
    if arguments.wants(Part::Geo) {
        // The `geo` timing profile has Raft timeouts for masters that are far apart.
        let extra = format!("profile: geo\n{}", arguments.extra);
        let distances = Some(Distances::equal(ROUND_TRIP));
        let mut group = RaftGroup::start_with_distances(dir.path(), &extra, distances).await?;
        benchmark.measure_geo(&mut group).await?;
    }

    if arguments.wants(Part::Snapshot) {
        let mut group = RaftGroup::start(dir.path(), &arguments.extra).await?;
        benchmark.measure_snapshot(&mut group).await?;
    }

    Ok(())
}

impl RaftBenchmark<'_> {
    fn print_figure(&self, name: impl Into<String>, value: f64, unit: &'static str) {
        Figure::new(name, value, unit).print(self.arguments.output);
    }

    /// Takes the selected measurements that run without simulated latency between the members.
    async fn measure_local(&self, group: &mut RaftGroup) -> anyhow::Result<()> {
        let arguments = self.arguments;
        if arguments.wants(Part::Writes) {
            self.measure_writes(group).await?;
        }
        if arguments.wants(Part::Batched) {
            for writers in arguments.writers() {
                self.measure_batched_returns(group, writers).await?;
            }
        }
        if arguments.wants(Part::Returns) {
            let leader = group.leader().await?;
            let response = leader.request(json!({ "do": "returns" }), REQUEST_TIMEOUT).await?;
            self.print_figure(
                format!("returns_{}_s", response.number("count")?),
                response.number("seconds")?,
                "s",
            );
        }
        if arguments.wants(Part::Revoke) {
            self.measure_revocations(group).await?;
        }
        if arguments.wants(Part::Kill) {
            self.measure_gaps(
                group,
                "gap_kill",
                LeaderChange::Kill,
                arguments.rounds(),
                GAP_WINDOW,
            )
            .await?;
        }
        if arguments.wants(Part::Transfer) {
            self.measure_gaps(
                group,
                "gap_transfer",
                LeaderChange::Transfer,
                arguments.rounds(),
                GAP_WINDOW,
            )
            .await?;
        }

        Ok(())
    }

    /// Measures the disk's sync rate, and then single-entry writes for each number of concurrent
    /// writers.
    async fn measure_writes(&self, group: &RaftGroup) -> anyhow::Result<()> {
        eprintln!("… what the disk allows");
        let dir = self.arguments.dir();
        let syncs_per_s = disk_limit::fdatasync_per_s(
            &dir,
            MEMBERS,
            self.arguments.write_duration(),
            &self.clock,
        )
        .await?;
        self.print_figure("fdatasync_per_s", syncs_per_s, "syncs/s");

        for writers in self.arguments.writers() {
            eprintln!("… single writes by {writers}");
            let cpu_before_us = group.cpu_us();
            let threads_before = group.threads();
            let response = self.generate_load(group, "single", writers).await?;
            let cpu_per_write_us = (group.cpu_us() - cpu_before_us) / response.number("count")?;
            let rate = rate(&response)?;
            let name = format!("writes_single_{writers}");
            self.print_figure(&name, rate, "writes/s");
            self.print_figure(format!("write_p50_ms_{writers}"), response.number("p50_ms")?, "ms");
            self.print_figure(format!("write_p99_ms_{writers}"), response.number("p99_ms")?, "ms");
            self.print_figure(format!("write_cpu_us_{writers}"), cpu_per_write_us, "µs");

            // Count the context switches of all threads.
            let switches: u64 =
                group.threads().since(&threads_before).values().map(|usage| usage.switches).sum();
            self.print_figure(
                format!("write_switches_{writers}"),
                switches as f64 / response.number("count")?,
                "switches",
            );

            // Compare with the disk's limit.
            if writers == 1 {
                let limit = Figure::new(name, syncs_per_s, "syncs/s");
                limit.of_peer("fdatasync", rate).print(self.arguments.output);
            }
        }

        Ok(())
    }

    /// Measures the rate and CPU cost of job returns, which are committed in batches, with
    /// `writers` concurrent writers.
    async fn measure_batched_returns(&self, group: &RaftGroup, writers: u32) -> anyhow::Result<()> {
        eprintln!("… returns by {writers}");

        // Prepare enough open jobs that the writers never run out of returns to commit.
        let outstanding_returns =
            self.arguments.write_duration().as_millis() as u64 * RETURNS_PER_MS;
        group
            .leader()
            .await?
            .request(json!({ "do": "lay_in", "returns": outstanding_returns }), REQUEST_TIMEOUT)
            .await?;

        let written_before = group.bytes_written();
        let cpu_before_us = group.cpu_us();
        let response = self.generate_load(group, "batched", writers).await?;
        let cpu_per_return_us = (group.cpu_us() - cpu_before_us) / response.number("count")?;
        self.print_figure(format!("writes_batched_{writers}"), rate(&response)?, "returns/s");
        self.print_figure(format!("return_cpu_us_{writers}"), cpu_per_return_us, "µs");

        // Write amplification is the bytes written per byte of payload, on all members together.
        if writers == WRITE_AMPLIFICATION_WRITERS {
            let payload = response.number("count")? * PAYLOAD_BYTES * MEMBERS as f64;
            self.print_figure(
                "write_amplification",
                (group.bytes_written() - written_before) / payload,
                "bytes/byte",
            );
        }

        Ok(())
    }

    /// Has the leader generate writes of the kind `kind` (`single` or `batched`) with `writers`
    /// concurrent writers, and returns its statistics.
    async fn generate_load(
        &self,
        group: &RaftGroup,
        kind: &str,
        writers: u32,
    ) -> anyhow::Result<MemberResponse> {
        let duration = self.arguments.write_duration();
        let leader = group.leader().await?;
        let request =
            json!({ "do": kind, "writers": writers, "millis": duration.as_millis() as u64 });
        leader.request(request, duration + REQUEST_TIMEOUT).await
    }

    /// Measures the latency of key revocations, first alone and then while 16 MiB returns arrive.
    async fn measure_revocations(&self, group: &RaftGroup) -> anyhow::Result<()> {
        eprintln!("… revocations, alone and beside returns of 16 MiB");
        let duration = self.arguments.write_duration();
        for (large, name) in [(false, "revoke_ms"), (true, "revoke_under_16mib_returns_ms")] {
            let request =
                json!({ "do": "revoke", "large": large, "millis": duration.as_millis() as u64 });
            let response =
                group.leader().await?.request(request, duration + REQUEST_TIMEOUT).await?;
            self.print_figure(format!("{name}_p50"), response.number("p50_ms")?, "ms");
            self.print_figure(format!("{name}_p99"), response.number("p99_ms")?, "ms");

            if large {
                self.print_figure(
                    "returns_16mib_mib_per_s",
                    response.number("large_mib")? / duration.as_secs_f64(),
                    "MiB/s",
                );
            }
        }

        Ok(())
    }

    /// Changes the leader `rounds` times, and prints the median and the longest time without an
    /// acknowledged write, under names that start with `name`. Each round observes writes for the
    /// duration `window`.
    async fn measure_gaps(
        &self,
        group: &mut RaftGroup,
        name: &str,
        change: LeaderChange,
        rounds: u32,
        window: Duration,
    ) -> anyhow::Result<()> {
        let (p50, max) = gaps::measure_rounds(group, change, rounds, window).await?;
        self.print_figure(format!("{name}_ms_p50"), p50, "ms");
        self.print_figure(format!("{name}_ms_max"), max, "ms");
        Ok(())
    }

    /// Measures commit latency and failover with the members in different regions.
    async fn measure_geo(&self, group: &mut RaftGroup) -> anyhow::Result<()> {
        eprintln!("… commits over a round trip of {ROUND_TRIP:?}");
        let response = self.generate_load(group, "single", 1).await?;
        self.print_figure("commit_rtt100_ms_p50", response.number("p50_ms")?, "ms");
        self.measure_gaps(
            group,
            "gap_kill_geo",
            LeaderChange::Kill,
            self.arguments.rounds(),
            GAP_WINDOW_GEO,
        )
        .await
    }

    /// Measures how long a large replicated state takes to snapshot, to send to a Raft member, and
    /// to load at a restart.
    async fn measure_snapshot(&self, group: &mut RaftGroup) -> anyhow::Result<()> {
        let mib = self.arguments.mib();
        let size = if mib == 1024 { "1gb".to_owned() } else { format!("{mib}mib") };
        let took = snapshot::measure(group, mib, &self.clock).await?;
        self.print_figure(
            format!("snapshot_{size}_s"),
            took.create_seconds + took.transfer_seconds,
            "s",
        );
        self.print_figure(format!("snapshot_{size}_made_s"), took.create_seconds, "s");
        self.print_figure(format!("snapshot_{size}_shipped_s"), took.transfer_seconds, "s");
        self.print_figure(
            format!("snapshot_{size}_elections"),
            f64::from(u8::from(!took.leader_unchanged)),
            "elections",
        );
        self.print_figure(format!("restart_{size}_s"), took.restart_seconds, "s");
        Ok(())
    }
}

/// Returns the operations per second from the `count` and `seconds` in a Raft member's response.
fn rate(response: &MemberResponse) -> anyhow::Result<f64> {
    Ok(response.number("count")? / response.number("seconds")?)
}
