//! The series of which a host has only one: processor, load, memory, pressure, paging and sockets.
//!
//! The files are looked up by key instead of being parsed into the types of `procfs`. Those types
//! reject a whole file for one missing field, lack the number of interrupts, and hold the load in
//! an `f32`, which would turn 2.13 into 2.130000114.

use super::ReadProc;
use crate::sample::Reading;

/// The columns of the line `cpu` in `/proc/stat`. The times of guests, which follow, are already
/// part of `user` and `nice`.
const CPU_MODES: [&str; 8] =
    ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];

/// The sampled fields of `/proc/meminfo`.
const MEMORY_FIELDS: &str = "MemTotal MemFree MemAvailable Buffers Cached SwapTotal SwapFree \
    SwapCached Active Inactive Dirty Writeback AnonPages Mapped Shmem Slab SReclaimable SUnreclaim \
    KernelStack PageTables CommitLimit Committed_AS";

/// The sampled fields of `/proc/vmstat`.
const VMSTAT_FIELDS: &str = "pgfault pgmajfault pgpgin pgpgout pswpin pswpout oom_kill";

/// The sampled counters of `/proc/net/snmp`, by protocol.
const SNMP_COUNTERS: [(&str, &str); 2] = [
    ("Tcp", "ActiveOpens PassiveOpens InSegs OutSegs RetransSegs InErrs"),
    ("Udp", "InDatagrams OutDatagrams InErrors"),
];

/// The sampled fields of `/proc/net/sockstat`, with the name of their line.
const SOCKSTAT_FIELDS: [(&str, &str); 4] =
    [("sockets", "used"), ("TCP", "inuse"), ("TCP", "tw"), ("UDP", "inuse")];

/// The resources in `/proc/pressure`, the line of each file, and node_exporter's word for the line.
const PRESSURE_LINES: [(&str, &str, &str); 5] = [
    ("cpu", "some", "waiting"),
    ("memory", "some", "waiting"),
    ("memory", "full", "stalled"),
    ("io", "some", "waiting"),
    ("io", "full", "stalled"),
];

/// The gauges that are one column of a file with one line: the file, the column and the metric.
const COLUMNS: [(&str, usize, &str); 7] = [
    ("loadavg", 0, "node_load1"),
    ("loadavg", 1, "node_load5"),
    ("loadavg", 2, "node_load15"),
    ("sys/fs/file-nr", 0, "node_filefd_allocated"),
    ("sys/fs/file-nr", 2, "node_filefd_maximum"),
    ("sys/net/netfilter/nf_conntrack_count", 0, "node_nf_conntrack_entries"),
    ("sys/net/netfilter/nf_conntrack_max", 0, "node_nf_conntrack_entries_limit"),
];

/// The reader of the kernel's totals.
#[derive(Default)]
pub(super) struct Kernel {
    /// The highest number of ticks that was seen in each of [`CPU_MODES`]. The kernel's counts of
    /// idle time and of waiting for I/O can step backwards, which would look like a reboot.
    cpu_ticks_max: [f64; 8],
}

impl Kernel {
    /// Reads the series. Those of features that the kernel lacks are left out without a problem.
    pub fn read(&mut self, proc: ReadProc) -> Reading {
        let mut reading = Reading::new("kernel");

        match proc("stat") {
            Ok(stat) => self.add_processors(&mut reading, &stat),
            Err(error) => reading.report(error),
        }
        match proc("meminfo") {
            Ok(meminfo) => add_memory(&mut reading, &meminfo),
            Err(error) => reading.report(error),
        }

        // The other files depend on the kernel's version and configuration.
        let optional = |path: &str| proc(path).unwrap_or_default();
        for (path, column, name) in COLUMNS {
            if let Some(value) = optional(path).split_whitespace().nth(column).and_then(number) {
                reading.gauge(name, &[], value);
            }
        }
        for (resource, line, word) in PRESSURE_LINES {
            let text = optional(&format!("pressure/{resource}"));
            let total = words_after(&text, line).find_map(|word| word.strip_prefix("total="));
            if let Some(micros) = total.and_then(number) {
                let name = format!("node_pressure_{resource}_{word}_seconds_total");
                reading.counter(&name, &[], micros / 1e6);
            }
        }

        add_paging(&mut reading, &optional("vmstat"));
        add_protocols(&mut reading, &optional("net/snmp"));
        add_sockets(&mut reading, &optional("net/sockstat"));
        add_uname(&mut reading);
        reading
    }

    fn add_processors(&mut self, reading: &mut Reading, stat: &str) {
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        let ticks = words_after(stat, "cpu").map_while(number);
        for ((mode, ticks), highest) in CPU_MODES.iter().zip(ticks).zip(&mut self.cpu_ticks_max) {
            *highest = highest.max(ticks);
            let seconds = *highest / ticks_per_second;
            reading.counter("node_cpu_seconds_total", &[("mode", *mode)], seconds);
        }

        let is_processor = |line: &&str| line.starts_with("cpu") && !line.starts_with("cpu ");
        reading.gauge("node_cpu_count", &[], stat.lines().filter(is_processor).count() as f64);

        for (key, name) in [
            ("btime", "node_boot_time_seconds"),
            ("procs_running", "node_procs_running"),
            ("procs_blocked", "node_procs_blocked"),
        ] {
            if let Some(value) = number_after(stat, key) {
                reading.gauge(name, &[], value);
            }
        }
        for (key, name) in [
            ("ctxt", "node_context_switches_total"),
            ("intr", "node_intr_total"),
            ("processes", "node_forks_total"),
        ] {
            if let Some(value) = number_after(stat, key) {
                reading.counter(name, &[], value);
            }
        }
    }
}

fn add_memory(reading: &mut Reading, meminfo: &str) {
    for field in MEMORY_FIELDS.split_whitespace() {
        if let Some(kibibytes) = number_after(meminfo, field) {
            reading.gauge(&format!("node_memory_{field}_bytes"), &[], kibibytes * 1024.0);
        }
    }
}

fn add_paging(reading: &mut Reading, vmstat: &str) {
    for field in VMSTAT_FIELDS.split_whitespace() {
        if let Some(value) = number_after(vmstat, field) {
            reading.counter(&format!("node_vmstat_{field}"), &[], value);
        }
    }
}

/// Adds the series of `/proc/net/snmp`, where each protocol has a line of names and then a line of
/// values.
fn add_protocols(reading: &mut Reading, snmp: &str) {
    let find = |protocol: &str, field: &str| {
        let mut lines = snmp.lines().filter(|line| line.split(':').next() == Some(protocol));
        let column = lines.next()?.split_whitespace().position(|name| name == field)?;
        number(lines.next()?.split_whitespace().nth(column)?)
    };

    for (protocol, fields) in SNMP_COUNTERS {
        for field in fields.split_whitespace() {
            if let Some(value) = find(protocol, field) {
                reading.counter(&format!("node_netstat_{protocol}_{field}"), &[], value);
            }
        }
    }
    if let Some(value) = find("Tcp", "CurrEstab") {
        reading.gauge("node_netstat_Tcp_CurrEstab", &[], value);
    }
}

/// Adds the series of `/proc/net/sockstat`, whose lines look like `TCP: inuse 4 orphan 0`.
fn add_sockets(reading: &mut Reading, sockstat: &str) {
    for (line, field) in SOCKSTAT_FIELDS {
        let value = words_after(sockstat, line).skip_while(|word| *word != field).nth(1);
        if let Some(value) = value.and_then(number) {
            reading.gauge(&format!("node_sockstat_{line}_{field}"), &[], value);
        }
    }
}

fn add_uname(reading: &mut Reading) {
    let uname = rustix::system::uname();
    let fields = [
        ("sysname", uname.sysname()),
        ("release", uname.release()),
        ("version", uname.version()),
        ("machine", uname.machine()),
        ("nodename", uname.nodename()),
        ("domainname", uname.domainname()),
    ];
    let labels = fields.map(|(name, value)| (name, value.to_str().unwrap_or_default()));
    reading.gauge("node_uname_info", &labels, 1.0);
}

/// Returns the remaining words of the first line that begins with the word `key` or `key:`.
fn words_after<'a>(text: &'a str, key: &str) -> std::str::SplitWhitespace<'a> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix([' ', ':']));
    rest.unwrap_or_default().split_whitespace()
}

/// Returns the first number of the line that begins with `key`.
fn number_after(text: &str, key: &str) -> Option<f64> {
    number(words_after(text, key).next()?)
}

fn number(word: &str) -> Option<f64> {
    word.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::fake_proc;

    #[test]
    fn each_file_is_converted_to_the_units_of_node_exporter() {
        let files = [
            ("stat", "cpu  150 0 25 900 10 0 0 3 0 0\ncpu0 1\ncpu1 1\nintr 77 1 2\nbtime 1700\n"),
            ("meminfo", "Active(anon): 1 kB\nSwapCached: 2 kB\nActive: 3 kB\nCached: 4 kB\n"),
            ("loadavg", "2.13 1.00 0.50 1/100 4242\n"),
            ("pressure/io", "some avg10=0.00 total=1500000\nfull avg10=0.00 total=250000\n"),
            ("vmstat", "pgfault 9\npgmajfault 8\n"),
            ("net/snmp", "Tcp: MaxConn CurrEstab InSegs\nTcp: -1 5 6\n"),
            ("net/sockstat", "sockets: used 12\nTCP: inuse 4 orphan 0 tw 7\n"),
        ];

        let reading = Kernel::default().read(&fake_proc(&files));

        assert_eq!(reading.problem, None);
        let lines = reading.lines();
        for expected in [
            r#"node_cpu_seconds_total{mode="user"} 1.5"#,
            r#"node_cpu_seconds_total{mode="steal"} 0.03"#,
            "node_cpu_count 2",
            "node_intr_total 77",
            "node_boot_time_seconds 1700",
            "node_memory_Active_bytes 3072",
            "node_memory_Cached_bytes 4096",
            "node_load1 2.13",
            "node_load15 0.5",
            "node_pressure_io_waiting_seconds_total 1.5",
            "node_pressure_io_stalled_seconds_total 0.25",
            "node_vmstat_pgmajfault 8",
            "node_netstat_Tcp_CurrEstab 5",
            "node_netstat_Tcp_InSegs 6",
            "node_sockstat_TCP_tw 7",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected} in {lines:#?}");
        }
        assert!(!lines.iter().any(|line| line.starts_with("node_pressure_cpu")));
    }

    #[test]
    fn a_processor_time_that_steps_back_stays_at_its_highest_value() {
        let mut kernel = Kernel::default();
        kernel.read(&fake_proc(&[("stat", "cpu  100 0 0 0 500\n")]));

        let lines = kernel.read(&fake_proc(&[("stat", "cpu  200 0 0 0 499\n")])).lines();

        assert_eq!(lines[0], r#"node_cpu_seconds_total{mode="user"} 2"#);
        assert_eq!(lines[4], r#"node_cpu_seconds_total{mode="iowait"} 5"#);
    }

    #[test]
    fn a_host_without_proc_reports_a_problem() {
        let problem = Kernel::default().read(&fake_proc(&[])).problem.unwrap();

        assert!(problem.starts_with("cannot read /proc/stat"), "{problem}");
    }
}
