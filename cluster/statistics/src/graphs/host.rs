//! The graphs of one host: the built-in ones, and those of its plugins and textfiles.

use super::columns::{Columns, combine, merge, scale};
use super::figures::{self, CPU_SECONDS, MEMORY_AVAILABLE, MEMORY_TOTAL, NAGIOS_STATUS, unit_of};
use super::grid::Grid;
use saltern_api_types::statistics::{Graph, Line, Unit};
use saltern_wire::statistics::Series;
use std::collections::BTreeMap;

/// The maximum number of lines in a graph that was not asked for by a selector. More cannot be
/// told apart.
const LINES_MAX: usize = 12;

/// The beginnings of the metric names that minions and their plugins produce. Every other metric
/// comes from a textfile, and gets a graph of its own.
const KNOWN_PREFIXES: &[&str] = &[
    "munin_",
    "nagios_",
    "node_boot_time_",
    "node_context_switches_",
    "node_cpu_",
    "node_disk_",
    "node_filefd_",
    "node_filesystem_",
    "node_forks_",
    "node_intr_",
    "node_load",
    "node_memory_",
    "node_netstat_",
    "node_network_",
    "node_nf_conntrack_",
    "node_pressure_",
    "node_procs_",
    "node_sockstat_",
    "node_textfile_",
    "node_uname_",
    "node_vmstat_",
    "statistics_",
];

/// Columns with their labels in the legend.
type Lines = Vec<(String, Vec<f64>)>;

/// The definition of a graph of built-in series.
pub(super) struct BuiltIn {
    /// The name by which the graph is selected.
    pub name: &'static str,
    title: &'static str,
    unit: Unit,
    stacked: bool,
    ceiling: Ceiling,
    lines: fn(&Columns) -> Lines,
}

/// The highest possible value of a built-in graph.
enum Ceiling {
    /// There is none, or it is too far above the usual values to show.
    Open,
    /// 100 percent.
    Hundred,
    /// The highest value of this metric.
    Metric(&'static str),
}

/// The built-in graphs, in the order in which they are shown.
pub(super) const BUILT_IN: &[BuiltIn] = &[
    BuiltIn::new("cpu", "Processor", Unit::Percent, cpu).stacked().up_to(Ceiling::Hundred),
    BuiltIn::new("load", "Load average", Unit::Number, load),
    BuiltIn::new("memory", "Memory", Unit::Bytes, memory)
        .stacked()
        .up_to(Ceiling::Metric(MEMORY_TOTAL)),
    BuiltIn::new("swap", "Swap", Unit::Bytes, swap).up_to(Ceiling::Metric(SWAP_TOTAL)),
    BuiltIn::new("pressure", "Pressure (time in which tasks waited)", Unit::Percent, pressure),
    BuiltIn::new("filesystems", "File systems", Unit::Percent, figures::filesystem_usage)
        .up_to(Ceiling::Hundred),
    BuiltIn::new("inodes", "Inodes", Unit::Percent, figures::inode_usage).up_to(Ceiling::Hundred),
    BuiltIn::new("disk_io", "Disk throughput", Unit::BytesPerSecond, disk_io),
    BuiltIn::new("disk_operations", "Disk operations", Unit::PerSecond, disk_operations),
    BuiltIn::new("disk_busy", "Disk busy time", Unit::Percent, disk_busy),
    BuiltIn::new("network", "Network traffic", Unit::BytesPerSecond, network),
    BuiltIn::new("network_errors", "Network errors and drops", Unit::PerSecond, network_errors),
    BuiltIn::new("connections", "TCP connections", Unit::Number, connections),
    BuiltIn::new("processes", "Processes", Unit::Number, processes),
];

const SWAP_TOTAL: &str = "node_memory_SwapTotal_bytes";

impl BuiltIn {
    const fn new(
        name: &'static str,
        title: &'static str,
        unit: Unit,
        lines: fn(&Columns) -> Lines,
    ) -> Self {
        Self { name, title, unit, stacked: false, ceiling: Ceiling::Open, lines }
    }

    const fn stacked(self) -> Self {
        Self { stacked: true, ..self }
    }

    const fn up_to(self, ceiling: Ceiling) -> Self {
        Self { ceiling, ..self }
    }

    fn graph(&self, columns: &Columns, grid: Grid) -> Option<Graph> {
        let graph = grid.graph(self.name, self.title, self.unit, (self.lines)(columns))?;
        let ceiling = match self.ceiling {
            Ceiling::Open => None,
            Ceiling::Hundred => Some(100.0),
            Ceiling::Metric(name) => {
                let values = columns.plain(name).iter().copied();
                values.filter(|value| value.is_finite()).reduce(f64::max)
            }
        };
        Some(Graph { stacked: self.stacked, ceiling, ..graph })
    }
}

/// Returns the built-in graphs, followed by those of Munin plugins, Nagios checks and textfiles.
pub(super) fn all_graphs(columns: &Columns, grid: Grid) -> Vec<Graph> {
    let mut graphs: Vec<Graph> =
        BUILT_IN.iter().filter_map(|built_in| built_in.graph(columns, grid)).collect();
    graphs.extend(munin_graphs(columns, grid));
    graphs.extend(nagios_graphs(columns, grid));

    for (name, series) in columns.metrics() {
        if !KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            graphs.extend(metric_graph(&format!("textfile:{name}"), series, grid));
        }
    }

    graphs.iter_mut().for_each(keep_highest_lines);
    graphs
}

/// Returns one graph for each metric in `columns`, with one line for each of its series.
pub(super) fn selected_graphs(columns: &Columns, grid: Grid) -> Vec<Graph> {
    columns.metrics().filter_map(|(name, series)| metric_graph(name, series, grid)).collect()
}

fn cpu(columns: &Columns) -> Lines {
    let total = figures::cpu_total(columns);
    let line = |(label, modes): (&str, &[&str])| {
        let is_wanted = |series: &Series| modes.contains(&series.label("mode").unwrap_or_default());
        (label.to_owned(), combine(&columns.sum(CPU_SECONDS, is_wanted), &total, figures::percent))
    };

    let lines: [(&str, &[&str]); 6] = [
        ("user", &["user"]),
        ("nice", &["nice"]),
        ("system", &["system"]),
        ("interrupts", &["irq", "softirq"]),
        ("steal", &["steal"]),
        ("iowait", &["iowait"]),
    ];
    lines.into_iter().map(line).collect()
}

fn load(columns: &Columns) -> Lines {
    let metrics = [("1 min", "node_load1"), ("5 min", figures::LOAD), ("15 min", "node_load15")];
    plain_lines(columns, &metrics, 1.0)
}

fn memory(columns: &Columns) -> Lines {
    let available = columns.plain(MEMORY_AVAILABLE);
    let used = combine(columns.plain(MEMORY_TOTAL), available, difference);
    let cache = combine(available, columns.plain("node_memory_MemFree_bytes"), difference);
    vec![("used".into(), used), ("cache".into(), cache)]
}

fn swap(columns: &Columns) -> Lines {
    let used = |total: f64, free| if total > 0.0 { difference(total, free) } else { f64::NAN };
    let free = columns.plain("node_memory_SwapFree_bytes");
    vec![("used".into(), combine(columns.plain(SWAP_TOTAL), free, used))]
}

fn pressure(columns: &Columns) -> Lines {
    let metrics = [
        ("processor", "node_pressure_cpu_waiting_seconds_total"),
        ("memory", "node_pressure_memory_waiting_seconds_total"),
        ("I/O", "node_pressure_io_waiting_seconds_total"),
    ];
    plain_lines(columns, &metrics, 100.0)
}

fn disk_io(columns: &Columns) -> Lines {
    let metrics =
        [("read", "node_disk_read_bytes_total"), ("written", "node_disk_written_bytes_total")];
    device_lines(columns, &metrics, 1.0)
}

fn disk_operations(columns: &Columns) -> Lines {
    let metrics = [
        ("reads", "node_disk_reads_completed_total"),
        ("writes", "node_disk_writes_completed_total"),
    ];
    device_lines(columns, &metrics, 1.0)
}

fn disk_busy(columns: &Columns) -> Lines {
    device_lines(columns, &[("busy", "node_disk_io_time_seconds_total")], 100.0)
}

fn network(columns: &Columns) -> Lines {
    let metrics =
        [("in", "node_network_receive_bytes_total"), ("out", "node_network_transmit_bytes_total")];
    device_lines(columns, &metrics, 1.0)
}

fn network_errors(columns: &Columns) -> Lines {
    let metrics = [
        ("errors in", "node_network_receive_errs_total"),
        ("errors out", "node_network_transmit_errs_total"),
        ("drops in", "node_network_receive_drop_total"),
        ("drops out", "node_network_transmit_drop_total"),
    ];
    metrics.iter().map(|&(label, name)| (label.to_owned(), columns.sum(name, |_| true))).collect()
}

fn connections(columns: &Columns) -> Lines {
    let metrics =
        [("established", "node_netstat_Tcp_CurrEstab"), ("time-wait", "node_sockstat_TCP_tw")];
    plain_lines(columns, &metrics, 1.0)
}

fn processes(columns: &Columns) -> Lines {
    let metrics = [("runnable", "node_procs_running"), ("waiting for I/O", "node_procs_blocked")];
    plain_lines(columns, &metrics, 1.0)
}

/// Returns `one` minus `other`, but not less than 0. A gap stays a gap.
fn difference(one: f64, other: f64) -> f64 {
    (one - other).clamp(0.0, f64::INFINITY)
}

/// Returns a line for each pair of a label and a metric name, multiplied by `factor`.
fn plain_lines(columns: &Columns, metrics: &[(&str, &str)], factor: f64) -> Lines {
    let lines = metrics.iter();
    lines.map(|&(label, name)| (label.to_owned(), scale(columns.plain(name), factor))).collect()
}

/// Returns a line for each device and each pair of a label and a metric name, multiplied by
/// `factor`. Devices that did nothing are left out, unless all did nothing.
fn device_lines(columns: &Columns, metrics: &[(&str, &str)], factor: f64) -> Lines {
    let mut devices = BTreeMap::<&str, Lines>::new();
    for &(label, name) in metrics {
        for (series, column) in columns.metric(name) {
            let device = series.label("device").unwrap_or_default();
            let line = (format!("{device} {label}"), scale(column, factor));
            devices.entry(device).or_default().push(line);
        }
    }

    let is_active =
        |lines: &Lines| lines.iter().any(|(_, column)| column.iter().any(|&value| value > 0.0));
    if devices.values().any(is_active) {
        devices.retain(|_, lines| is_active(lines));
    }
    devices.into_values().flatten().collect()
}

/// Returns the graphs that Munin plugins have declared.
fn munin_graphs(columns: &Columns, grid: Grid) -> Vec<Graph> {
    // A field whose legend has changed has several series, which become one line.
    let mut fields = BTreeMap::<&str, BTreeMap<&str, (String, Vec<f64>)>>::new();
    for (series, column) in
        ["munin_value", "munin_value_total"].map(|name| columns.metric(name)).into_iter().flatten()
    {
        let field = series.label("field").unwrap_or_default();
        let graph = fields.entry(series.label("graph").unwrap_or_default()).or_default();
        let line = graph.entry(field).or_default();
        line.0 = series.label("label").unwrap_or(field).to_owned();
        line.1 = merge([line.1.as_slice(), column.as_slice()], f64::max);
    }

    let mut graphs = Vec::new();
    for (name, lines) in fields {
        // Take the description that the plugin has given most recently.
        let descriptions = columns.metric("munin_graph_info").iter();
        let description = descriptions
            .filter(|(series, _)| series.label("graph") == Some(name))
            .max_by_key(|(_, column)| column.iter().rposition(|value| !value.is_nan()));
        let label = |key: &str| {
            description.and_then(|(series, _)| series.label(key)).filter(|text| !text.is_empty())
        };

        let unit = label("unit").and_then(unit_named).unwrap_or(Unit::Number);
        let mut title = label("title").unwrap_or(name).to_owned();
        if let (Some(axis), Unit::Number | Unit::PerSecond) = (label("vlabel"), unit) {
            title += &format!(" ({axis})");
        }

        let stacked = label("stacked") == Some("true");
        let graph =
            grid.graph(&format!("munin:{name}"), &title, unit, lines.into_values().collect());
        graphs.extend(graph.map(|graph| Graph { stacked, ..graph }));
    }
    graphs
}

/// Returns the graph of each Nagios check's status, and those of its performance data, one for each
/// unit.
fn nagios_graphs(columns: &Columns, grid: Grid) -> Vec<Graph> {
    let mut graphs = Vec::new();
    for (status, column) in columns.metric(NAGIOS_STATUS) {
        let check = status.label("check").unwrap_or_default();
        let title = format!("Check {check} (0 OK, 1 warning, 2 critical, 3 unknown)");
        let lines = vec![("status".to_owned(), column.clone())];
        let graph = grid.graph(&format!("nagios:{check}"), &title, Unit::Number, lines);
        graphs.extend(graph.map(|graph| Graph { ceiling: Some(3.0), ..graph }));

        let data = ["nagios_perfdata", "nagios_perfdata_total"].map(|name| columns.metric(name));
        for (unit_name, unit) in UNITS {
            let lines = data
                .into_iter()
                .flatten()
                .filter(|(series, _)| series.label("check") == Some(check))
                .filter(|(series, _)| unit_of(series) == unit)
                .map(|(series, column)| {
                    (series.label("label").unwrap_or_default().to_owned(), column.clone())
                });
            let name = format!("nagios:{check}:{unit_name}");
            graphs.extend(grid.graph(&name, &format!("Check {check}"), unit, lines.collect()));
        }
    }
    graphs
}

/// The units with their names in labels.
const UNITS: [(&str, Unit); 6] = [
    ("number", Unit::Number),
    ("percent", Unit::Percent),
    ("bytes", Unit::Bytes),
    ("bytes_per_second", Unit::BytesPerSecond),
    ("per_second", Unit::PerSecond),
    ("seconds", Unit::Seconds),
];

fn unit_named(name: &str) -> Option<Unit> {
    UNITS.into_iter().find_map(|(known, unit)| (known == name).then_some(unit))
}

/// Returns the graph `name`, with a line for each of the `series` of one metric.
fn metric_graph(name: &str, series: &[(Series, Vec<f64>)], grid: Grid) -> Option<Graph> {
    let (first, _) = series.first()?;
    let line = |(series, column): &(Series, Vec<f64>)| {
        let pairs: Vec<String> =
            series.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let label = if pairs.is_empty() { series.name.clone() } else { pairs.join(" ") };
        (label, column.clone())
    };

    let unit = unit_of(first);
    let is_uniform = series.iter().all(|(series, _)| unit_of(series) == unit);
    let unit = if is_uniform { unit } else { Unit::Number };
    grid.graph(name, &first.name, unit, series.iter().map(line).collect())
}

/// Reduces `graph` to the [`LINES_MAX`] lines with the highest peaks, and says so in its title.
fn keep_highest_lines(graph: &mut Graph) {
    let count = graph.lines.len();
    if count <= LINES_MAX {
        return;
    }

    let peak = |line: &Line| line.values.iter().flatten().copied().fold(f64::MIN, f64::max);
    let mut lines: Vec<(f64, Line)> =
        graph.lines.drain(..).map(|line| (peak(&line), line)).collect();
    lines.sort_by(|one, other| other.0.total_cmp(&one.0));
    graph.lines.extend(lines.into_iter().take(LINES_MAX).map(|(_, line)| line));
    graph.title += &format!(" (the highest {LINES_MAX} of {count})");
}
