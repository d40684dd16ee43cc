//! The graphs of a group of hosts. Each host is reduced to a few figures that can be compared
//! between hosts of different sizes, and each graph shows their average and their maximum.

use super::columns::{Columns, combine, merge, scale};
use super::figures;
use super::grid::Grid;
use saltern_api_types::statistics::{Graph, Unit};
use saltern_wire::statistics::Series;

/// The maximum number of metrics that a selector can graph for a group. Each host may bring its
/// own metric names.
const METRICS_MAX: usize = saltern_wire::limits::SERIES_MAX;

const IO_PRESSURE: &str = "node_pressure_io_waiting_seconds_total";
const DISK_READ: &str = "node_disk_read_bytes_total";
const DISK_WRITTEN: &str = "node_disk_written_bytes_total";
const NETWORK_IN: &str = "node_network_receive_bytes_total";
const NETWORK_OUT: &str = "node_network_transmit_bytes_total";

/// The metrics from which [`FIGURES`] are computed.
const INPUTS: &[&str] = &[
    figures::CPU_SECONDS,
    figures::CPU_COUNT,
    figures::LOAD,
    figures::MEMORY_TOTAL,
    figures::MEMORY_AVAILABLE,
    figures::FILESYSTEM_SIZE,
    figures::FILESYSTEM_FREE,
    figures::FILESYSTEM_AVAILABLE,
    figures::FILESYSTEM_READ_ONLY,
    IO_PRESSURE,
    DISK_READ,
    DISK_WRITTEN,
    NETWORK_IN,
    NETWORK_OUT,
];

/// One value for each host and step, which gets a graph.
pub(super) struct Figure {
    /// The name by which the graph is selected. It is that of the similar graph of a host.
    pub name: &'static str,
    title: &'static str,
    unit: Unit,
    ceiling: Option<f64>,
    column: fn(&Columns) -> Vec<f64>,
}

/// The figures of a group, in the order in which they are shown.
pub(super) const FIGURES: &[Figure] = &[
    Figure {
        name: "cpu",
        title: "Processor",
        unit: Unit::Percent,
        ceiling: Some(100.0),
        column: figures::cpu_usage,
    },
    Figure {
        name: "load",
        title: "Load average per processor",
        unit: Unit::Number,
        ceiling: None,
        column: |columns| {
            let processors = columns.plain(figures::CPU_COUNT);
            combine(columns.plain(figures::LOAD), processors, |load, count| load / count)
        },
    },
    Figure {
        name: "memory",
        title: "Memory",
        unit: Unit::Percent,
        ceiling: Some(100.0),
        column: figures::memory_usage,
    },
    Figure {
        name: "pressure",
        title: "Pressure (time in which tasks waited for I/O)",
        unit: Unit::Percent,
        ceiling: None,
        column: |columns| scale(columns.plain(IO_PRESSURE), 100.0),
    },
    Figure {
        name: "filesystems",
        title: "Fullest file system",
        unit: Unit::Percent,
        ceiling: Some(100.0),
        column: |columns| {
            let usage = figures::filesystem_usage(columns);
            merge(usage.iter().map(|(_, column)| column.as_slice()), f64::max)
        },
    },
    Figure {
        name: "disk_io",
        title: "Throughput of the busiest disk",
        unit: Unit::BytesPerSecond,
        ceiling: None,
        column: |columns| busiest_device(columns, DISK_READ, DISK_WRITTEN),
    },
    Figure {
        name: "network",
        title: "Traffic of the busiest interface",
        unit: Unit::BytesPerSecond,
        ceiling: None,
        column: |columns| busiest_device(columns, NETWORK_IN, NETWORK_OUT),
    },
];

/// The graphs of a group, while its hosts are added one by one.
pub(super) struct Group {
    grid: Grid,
    aggregates: Vec<Aggregate>,
}

/// The values of one graph across the hosts that were added so far.
struct Aggregate {
    name: String,
    title: String,
    unit: Unit,
    ceiling: Option<f64>,
    sums: Vec<f64>,
    counts: Vec<f64>,
    maxima: Vec<f64>,
}

impl Group {
    /// Creates a group without hosts.
    pub fn new(grid: Grid) -> Self {
        Self { grid, aggregates: Vec::new() }
    }

    /// Adds the [`FIGURES`] of one host.
    pub fn add_figures(&mut self, columns: &Columns) {
        for figure in FIGURES {
            if let Some(aggregate) = self.aggregate(figure.name, figure.title, figure.unit) {
                aggregate.ceiling = figure.ceiling;
                aggregate.add(&(figure.column)(columns));
            }
        }
    }

    /// Adds each series of one host to the graph of its metric.
    pub fn add_series(&mut self, columns: &Columns) {
        for (name, all_series) in columns.metrics() {
            for (series, column) in all_series {
                if let Some(aggregate) = self.aggregate(name, name, figures::unit_of(series)) {
                    aggregate.add(column);
                }
            }
        }
    }

    /// Returns the graphs that have a value.
    pub fn into_graphs(self) -> Vec<Graph> {
        let grid = self.grid;
        let graph = |aggregate: Aggregate| {
            let averages = combine(&aggregate.sums, &aggregate.counts, |sum, count| sum / count);
            let lines = vec![("average".into(), averages), ("maximum".into(), aggregate.maxima)];
            let graph = grid.graph(&aggregate.name, &aggregate.title, aggregate.unit, lines)?;
            Some(Graph { ceiling: aggregate.ceiling, ..graph })
        };
        self.aggregates.into_iter().filter_map(graph).collect()
    }

    /// Returns the aggregate `name`, and creates it if needed. Returns `None` at the limit.
    fn aggregate(&mut self, name: &str, title: &str, unit: Unit) -> Option<&mut Aggregate> {
        let count = self.aggregates.len();
        let index = self.aggregates.iter().position(|known| known.name == name).unwrap_or(count);
        if index == count && count < METRICS_MAX {
            self.aggregates.push(Aggregate {
                name: name.to_owned(),
                title: title.to_owned(),
                unit,
                ceiling: None,
                sums: vec![0.0; self.grid.steps],
                counts: vec![0.0; self.grid.steps],
                maxima: vec![f64::NAN; self.grid.steps],
            });
        }
        self.aggregates.get_mut(index)
    }
}

impl Aggregate {
    fn add(&mut self, column: &[f64]) {
        for (index, &value) in column.iter().enumerate().filter(|(_, value)| value.is_finite()) {
            self.sums[index] += value;
            self.counts[index] += 1.0;
            self.maxima[index] = self.maxima[index].max(value);
        }
    }
}

/// Returns whether one of the [`FIGURES`] needs `series`.
pub(super) fn is_input(series: &Series) -> bool {
    INPUTS.contains(&series.name.as_str())
}

/// Returns the highest sum of the metrics `one` and `other` among a host's devices. A sum over all
/// devices would count the traffic of a RAID array or a bond twice.
fn busiest_device(columns: &Columns, one: &str, other: &str) -> Vec<f64> {
    let devices: Vec<Vec<f64>> = columns
        .metric(one)
        .iter()
        .map(|(series, column)| combine(column, columns.sibling(other, series), |a, b| a + b))
        .collect();
    merge(devices.iter().map(Vec::as_slice), f64::max)
}
