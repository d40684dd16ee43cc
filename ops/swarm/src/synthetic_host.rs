//! Made-up statistics for the minions of a swarm.
//!
//! Thousands of minions share one machine, so its real statistics would be the same for all of
//! them, and would compress far better than a fleet's. Each made-up host has the series of a small
//! server, its own size and load, and labels that give it a schema of its own.
//!
//! Values follow the time of day, with noise. They depend only on the minion's id and on the wall
//! clock, so counters keep growing across a restart of the swarm.

use saltern_minion::statistics::{Sample, Sampler};
use saltern_wire::MinionId;
use saltern_wire::io::Clock;
use saltern_wire::statistics::{Series, SeriesKind};
use std::f64::consts::TAU;
use std::sync::Arc;

const DAY_SECONDS: f64 = 86_400.0;
const GIB: f64 = 1024.0 * 1024.0 * 1024.0;

/// The time between two reboots of a host, in seconds. Its counters then start from zero.
const UPTIME_SECONDS_MAX: f64 = 90.0 * DAY_SECONDS;

/// The share of the hosts whose `/var` fills up within two weeks, and is then cleaned.
const FILLING_SHARE: f64 = 0.02;

/// The size of the daily swing of a host's activity, relative to its average.
const DAILY_SWING: f64 = 0.5;

/// The share of each processor mode in the time in which a processor is busy.
const BUSY_MODES: [(&str, f64); 7] = [
    ("user", 0.68),
    ("system", 0.2),
    ("iowait", 0.06),
    ("softirq", 0.03),
    ("nice", 0.02),
    ("steal", 0.01),
    ("irq", 0.0),
];

/// The fields of `/proc/meminfo` that follow the memory in use, with their size relative to it.
const MEMORY_PARTS: [(&str, f64); 15] = [
    ("Active", 0.7),
    ("Inactive", 0.4),
    ("AnonPages", 0.8),
    ("Mapped", 0.1),
    ("Shmem", 0.02),
    ("Slab", 0.08),
    ("SReclaimable", 0.05),
    ("SUnreclaim", 0.03),
    ("KernelStack", 0.002),
    ("PageTables", 0.006),
    ("Committed_AS", 1.6),
    ("Dirty", 0.001),
    ("Buffers", 0.04),
    ("Writeback", 0.0),
    ("SwapCached", 0.0),
];

/// The counters without labels, with their rates per second on a fully busy processor.
const HOST_COUNTERS: [(&str, f64); 17] = [
    ("node_context_switches_total", 9000.0),
    ("node_intr_total", 5000.0),
    ("node_forks_total", 6.0),
    ("node_vmstat_pgfault", 7000.0),
    ("node_vmstat_pgmajfault", 0.3),
    ("node_vmstat_pgpgin", 400.0),
    ("node_vmstat_pgpgout", 1500.0),
    ("node_vmstat_pswpin", 0.0),
    ("node_vmstat_pswpout", 0.0),
    ("node_vmstat_oom_kill", 0.0),
    ("node_netstat_Tcp_ActiveOpens", 12.0),
    ("node_netstat_Tcp_PassiveOpens", 90.0),
    ("node_netstat_Tcp_InSegs", 2400.0),
    ("node_netstat_Tcp_OutSegs", 2700.0),
    ("node_netstat_Tcp_RetransSegs", 1.5),
    ("node_netstat_Udp_InDatagrams", 20.0),
    ("node_netstat_Udp_OutDatagrams", 20.0),
];

/// The gauges without labels, with their values on a fully busy processor.
const HOST_GAUGES: [(&str, f64); 7] = [
    ("node_procs_running", 1.2),
    ("node_procs_blocked", 0.1),
    ("node_netstat_Tcp_CurrEstab", 120.0),
    ("node_sockstat_sockets_used", 300.0),
    ("node_sockstat_TCP_inuse", 130.0),
    ("node_sockstat_TCP_tw", 400.0),
    ("node_filefd_allocated", 1100.0),
];

/// The kinds of pressure, with the share of the time that they take on a fully busy host.
const PRESSURES: [(&str, f64); 5] = [
    ("cpu_waiting", 0.1),
    ("io_waiting", 0.04),
    ("io_stalled", 0.02),
    ("memory_waiting", 0.002),
    ("memory_stalled", 0.001),
];

/// The counters of a disk, with their rates per second on a fully busy processor.
const DISK_COUNTERS: [(&str, f64); 8] = [
    ("reads_completed", 15.0),
    ("writes_completed", 60.0),
    ("read_bytes", 400e3),
    ("written_bytes", 1500e3),
    ("read_time_seconds", 0.006),
    ("write_time_seconds", 0.03),
    ("io_time_seconds", 0.02),
    ("io_time_weighted_seconds", 0.036),
];

/// The counters of a network interface, with their rates per second on a fully busy processor.
const NETWORK_COUNTERS: [(&str, f64); 8] = [
    ("receive_bytes", 900e3),
    ("transmit_bytes", 3100e3),
    ("receive_packets", 2500.0),
    ("transmit_packets", 2800.0),
    ("receive_drop", 0.01),
    ("transmit_drop", 0.0),
    ("receive_errs", 0.0),
    ("transmit_errs", 0.0),
];

/// The sampler of one made-up host.
pub struct SyntheticHost {
    name: String,
    clock: Arc<dyn Clock>,
    /// A hash of the name, from which all properties of the host are drawn.
    seed: u64,
    processors: f64,
    /// The average share of the time in which the processors are busy.
    utilisation: f64,
}

/// A sample of a host that is being put together.
struct SampleBuilder<'a> {
    host: &'a SyntheticHost,
    /// The time of the sample, in Unix seconds.
    now: f64,
    /// The time of the host's last boot, in Unix seconds.
    booted: f64,
    values: Vec<(Series, f64)>,
}

impl SyntheticHost {
    /// Creates the host of the minion `id`.
    pub fn new(id: &MinionId, clock: Arc<dyn Clock>) -> Self {
        let mut hash = [0; 8];
        hash.copy_from_slice(&blake3::hash(id.as_str().as_bytes()).as_bytes()[..8]);
        let seed = u64::from_be_bytes(hash);
        Self {
            name: id.to_string(),
            clock,
            seed,
            processors: (1.0 + 4.0 * draw(seed, 1)).floor().exp2(),
            // Most hosts are nearly idle, and a few are busy.
            utilisation: 0.03 + 0.5 * draw(seed, 2).powi(3),
        }
    }

    /// Returns the values of all series at `now`, which is in Unix seconds.
    fn values_at(&self, now: f64) -> Vec<(Series, f64)> {
        let offset = (UPTIME_SECONDS_MAX * draw(self.seed, 3)).floor();
        let booted = ((now - offset) / UPTIME_SECONDS_MAX).floor() * UPTIME_SECONDS_MAX + offset;

        let mut sample = SampleBuilder { host: self, now, booted, values: Vec::new() };
        sample.add_processors();
        sample.add_memory();
        sample.add_filesystems();
        sample.add_devices();
        sample.add_kernel();
        sample.values
    }
}

#[async_trait::async_trait]
impl Sampler for SyntheticHost {
    async fn sample(&mut self) -> Sample {
        let now = self.clock.wall_unix_micros() as f64 / 1e6;
        Sample { values: self.values_at(now), problems: Vec::new() }
    }
}

impl SampleBuilder<'_> {
    fn add_processors(&mut self) {
        let processors = self.host.processors;
        let busy_seconds = self.busy_seconds(0);
        let idle_seconds = processors * (self.now - self.booted) - busy_seconds;
        let busy_modes = BUSY_MODES.map(|(mode, share)| (mode, share * busy_seconds));
        for (mode, seconds) in busy_modes.into_iter().chain([("idle", idle_seconds)]) {
            let seconds = round_to(seconds, 0.01);
            self.add("node_cpu_seconds_total", &[("mode", mode)], SeriesKind::Counter, seconds);
        }
        self.add_gauge("node_cpu_count", processors);

        for name in ["node_load1", "node_load5", "node_load15"] {
            self.add_gauge(name, round_to(self.busy_processors(), 0.01));
        }
        for (kind, share) in PRESSURES {
            let name = format!("node_pressure_{kind}_seconds_total");
            self.add_counter(&name, &[], share / processors);
        }
    }

    fn add_memory(&mut self) {
        let total = 2.0 * GIB * self.host.processors;
        let base = 0.15 + 0.6 * draw(self.host.seed, 4);
        let used = total * (base + 0.2 * self.busy_processors() / self.host.processors);
        let available = total - used;

        let fixed = [
            ("MemTotal", total),
            ("MemAvailable", available),
            ("MemFree", 0.3 * available),
            ("Cached", 0.6 * available),
            ("SwapTotal", GIB),
            ("SwapFree", GIB),
            ("CommitLimit", GIB + total / 2.0),
        ];
        for (field, bytes) in fixed {
            self.add_gauge(&format!("node_memory_{field}_bytes"), round_to(bytes, 4096.0));
        }
        for (field, share) in MEMORY_PARTS {
            let bytes = share * used * (0.99 + 0.02 * self.noise());
            self.add_gauge(&format!("node_memory_{field}_bytes"), round_to(bytes, 4096.0));
        }
    }

    fn add_filesystems(&mut self) {
        let seed = self.host.seed;
        let root_used = 0.2 + 0.5 * draw(seed, 5) + 0.001 * self.noise();
        let var_used = if draw(seed, 6) < FILLING_SHARE {
            0.6 + 0.39 * (self.now / (14.0 * DAY_SECONDS) + draw(seed, 7)).fract()
        } else {
            0.1 + 0.6 * draw(seed, 7) + 0.001 * self.noise()
        };

        let filesystems = [
            ("/dev/sda1", "/", 40.0 * GIB, root_used),
            ("/dev/sdb1", "/var", 200.0 * GIB, var_used),
        ];
        for (device, mountpoint, size, used) in filesystems {
            let labels = [("device", device), ("fstype", "ext4"), ("mountpoint", mountpoint)];
            let free = round_to(size * (1.0 - used), 4096.0);
            let files = size / 16_384.0;
            for (field, value) in [
                ("size_bytes", size),
                ("free_bytes", free),
                ("avail_bytes", free),
                ("files", files),
                ("files_free", (files * (1.0 - used / 4.0)).round()),
                ("readonly", 0.0),
                ("device_error", 0.0),
            ] {
                self.add(&format!("node_filesystem_{field}"), &labels, SeriesKind::Gauge, value);
            }
        }
    }

    fn add_devices(&mut self) {
        for (device, weight) in [("sda", 0.2), ("sdb", 1.0)] {
            for (field, rate) in DISK_COUNTERS {
                let name = format!("node_disk_{field}_total");
                self.add_counter(&name, &[("device", device)], weight * rate);
            }
        }
        for (field, rate) in NETWORK_COUNTERS {
            self.add_counter(&format!("node_network_{field}_total"), &[("device", "eth0")], rate);
        }
    }

    fn add_kernel(&mut self) {
        for (name, rate) in HOST_COUNTERS {
            self.add_counter(name, &[], rate);
        }
        for (name, level) in HOST_GAUGES {
            self.add_gauge(name, (level * self.busy_processors()).ceil());
        }
        self.add_gauge("node_boot_time_seconds", self.booted);

        let host = self.host;
        let labels = [
            ("domainname", "(none)"),
            ("machine", "x86_64"),
            ("nodename", host.name.as_str()),
            ("release", "6.1.0-swarm"),
            ("sysname", "Linux"),
            ("version", "#1 SMP PREEMPT_DYNAMIC"),
        ];
        self.add("node_uname_info", &labels, SeriesKind::Gauge, 1.0);
    }

    /// Adds a counter that grows by `rate` for each second in which a processor is busy.
    fn add_counter(&mut self, name: &str, labels: &[(&str, &str)], rate: f64) {
        let step = if name.ends_with("_seconds_total") { 0.001 } else { 1.0 };
        let total = round_to(rate * self.busy_seconds(self.values.len() as u64), step);
        self.add(name, labels, SeriesKind::Counter, total);
    }

    fn add_gauge(&mut self, name: &str, value: f64) {
        self.add(name, &[], SeriesKind::Gauge, value);
    }

    fn add(&mut self, name: &str, labels: &[(&str, &str)], kind: SeriesKind, value: f64) {
        self.values.push((Series::new(name, labels, kind), value));
    }

    /// Returns the number of processors that are busy now, with noise for the next series.
    fn busy_processors(&self) -> f64 {
        let activity = 1.0 + DAILY_SWING * self.day_angle(self.now).sin();
        self.host.processors * self.host.utilisation * activity * (0.9 + 0.2 * self.noise())
    }

    /// Returns the processor time that the host has used since its boot, in seconds. Each `variant`
    /// has its own ripple.
    fn busy_seconds(&self, variant: u64) -> f64 {
        // This is the integral of the activity. The swing and the ripple together are smaller than
        // the average, so the result only grows.
        let ripple_period = 200.0 + 700.0 * draw(self.host.seed, 100 + variant);
        let integral = |time: f64| {
            let swing = DAILY_SWING * DAY_SECONDS / TAU * self.day_angle(time).cos();
            let ripple = 0.25 * ripple_period / TAU * (TAU * time / ripple_period).cos();
            time - swing - ripple
        };
        self.host.processors * self.host.utilisation * (integral(self.now) - integral(self.booted))
    }

    /// Returns the position of `time` in the host's day, in radians.
    fn day_angle(&self, time: f64) -> f64 {
        TAU * (time / DAY_SECONDS + 0.2 * draw(self.host.seed, 8))
    }

    /// Returns a number from 0 to 1 that differs for each host, time and series.
    fn noise(&self) -> f64 {
        draw(self.host.seed ^ self.now.to_bits(), self.values.len() as u64)
    }
}

/// Returns the pseudo-random number with the given `index` of the sequence `seed`, from 0 to less
/// than 1. The generator is SplitMix64 (Steele, Lea and Flood, 2014).
fn draw(seed: u64, index: u64) -> f64 {
    let mut bits = seed.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((bits ^ (bits >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
}

/// Rounds `value` to a multiple of `step`, as the kernel's figures are.
fn round_to(value: f64, step: f64) -> f64 {
    let steps = (value / step).round();

    // Dividing gives the same number as parsing the decimal does.
    if step < 1.0 { steps / step.recip().round() } else { steps * step }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemClock;
    use saltern_wire::statistics::Schema;

    const NOW: f64 = 1_798_000_000.0;

    fn values(id: &str, now: f64) -> Vec<(Series, f64)> {
        SyntheticHost::new(&id.parse().expect("an id"), Arc::new(SystemClock::new())).values_at(now)
    }

    fn schema(id: &str, now: f64) -> Schema {
        Schema { series: values(id, now).into_iter().map(|(series, _)| series).collect() }
    }

    #[test]
    fn each_host_has_its_own_lasting_schema_of_about_a_hundred_series() {
        let first = schema("web-1", NOW);
        assert_eq!(first.validate(), Ok(()));
        assert!((90..=110).contains(&first.series.len()), "{}", first.series.len());
        assert_eq!(first.id(), schema("web-1", NOW + DAY_SECONDS).id());
        assert_ne!(first.id(), schema("web-2", NOW).id());
    }

    #[test]
    fn most_values_move_and_counters_only_grow() {
        for number in 1..=50 {
            let id = format!("web-{number}");
            let before = values(&id, NOW);
            let after = values(&id, NOW + 60.0);

            let mut moved = 0;
            for ((series, earlier), (_, later)) in before.iter().zip(&after) {
                assert!(later.is_finite() && *later >= 0.0, "{id}: {series} is {later}");
                assert!(series.kind != SeriesKind::Counter || later >= earlier, "{id}: {series}");
                moved += usize::from(later != earlier);
            }
            assert!(moved > 50, "{id}: {moved}");
        }
    }
}
