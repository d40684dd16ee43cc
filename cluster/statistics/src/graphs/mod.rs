//! Computes graphs from the stored rows.
//!
//! ```text
//!   rows ─▶ resample ─▶ one column for each series ─▶ host:  the graphs of one host
//!                       (on a common time grid)    └▶ group: average and maximum across hosts
//! ```
//!
//! Only this file reads the store. Its functions block, and the other modules are pure.

mod columns;
pub(crate) mod figures;
mod grid;
mod group;
mod host;
mod resample;
#[cfg(test)]
mod tests;

use crate::handle::Statistics;
use crate::{COARSE_STEP, Resolution, StatisticsError};
use columns::Columns;
use grid::Grid;
use group::Group;
use resample::Resampler;
use saltern_api_types::statistics::{Graph, Sparklines};
use saltern_wire::Ordinal;
use saltern_wire::cast;
use saltern_wire::limits::STATISTICS_INTERVAL_MS_MIN;
use saltern_wire::statistics::{Schema, SchemaId, Selector, Series};
use std::sync::Arc;

/// The maximum number of rows that are read for the graphs of one group. It allows for the default
/// period of 6,000 hosts.
const GROUP_ROWS_MAX: u64 = 168_000;

/// The cost of examining one more host, as a number of rows. Most of it is decoding its schema.
const HOST_COST_ROWS: u64 = 16;

/// The smallest number of coarse rows of each host that makes a useful graph.
const COARSE_ROWS_MIN: u64 = 12;

/// The number of rows that are read at once, which bounds the memory of a request.
const CHUNK_ROWS: u64 = 1_000;

/// The number of hosts of a group whose history decides about the default period.
const FITTED_HOSTS_MAX: usize = 50;

/// The shortest period to which the default period shrinks, in milliseconds.
const FITTED_PERIOD_MS_MIN: u64 = 60_000;

/// The period that sparklines show, in milliseconds.
const SPARKLINE_PERIOD_MS: u64 = 3_600_000;

/// The number of values in a sparkline.
const SPARKLINE_POINTS: u64 = 30;

/// A period of time, and the detail in which it is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The beginning of the period, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// The end of the period, in milliseconds since the Unix epoch.
    pub to_ms: u64,
    /// The maximum number of steps into which the period is divided.
    pub points: u64,
}

/// The graphs of a group, and the number of hosts behind them.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupGraphs {
    /// The graphs, each with the average and the maximum.
    pub graphs: Vec<Graph>,
    /// The number of hosts whose rows were read.
    pub examined: usize,
    /// The number of those hosts that have rows in the period.
    pub reporting: usize,
}

/// Returns the names of the graphs that any host can have. Plugins and textfiles add others.
pub fn host_graph_names() -> Vec<&'static str> {
    host::BUILT_IN.iter().map(|graph| graph.name).collect()
}

/// Returns the names of the graphs of a group.
pub fn group_graph_names() -> Vec<&'static str> {
    group::FIGURES.iter().map(|figure| figure.name).collect()
}

/// Moves and shortens `span` so that the history of `hosts` fills it. It then begins no earlier
/// than their first row. Only the first few hosts of a group are considered.
///
/// Fails if the store cannot be read.
pub fn fit_to_history(
    statistics: &Statistics,
    hosts: &[Ordinal],
    span: Span,
) -> Result<Span, StatisticsError> {
    let considered = &hosts[..hosts.len().min(FITTED_HOSTS_MAX)];
    let period_ms = span.to_ms.saturating_sub(span.from_ms);

    // A host that has been silent for the whole period is shown as it was last seen.
    let mut span = span;
    if let [ordinal] = hosts
        && let Some(newest) = statistics.newest_row(*ordinal)?
        && newest.time_ms <= span.from_ms
    {
        span.to_ms = newest.time_ms;
        span.from_ms = newest.time_ms.saturating_sub(period_ms);
    }

    // The first row of a host is also its first coarse row.
    let earliest_ms = span.from_ms.saturating_sub(2 * cast::millis(COARSE_STEP));
    let mut first_times = Vec::new();
    for &ordinal in considered {
        let rows = statistics.rows(ordinal, earliest_ms, span.to_ms, Resolution::Coarse)?;
        first_times.extend(rows.first().map(|row| row.time_ms));
    }
    if let Some(first_ms) = first_times.into_iter().min() {
        let latest_ms = span.to_ms.saturating_sub(FITTED_PERIOD_MS_MIN);
        span.from_ms = span.from_ms.max(first_ms.min(latest_ms));
    }
    Ok(span)
}

/// Returns the graphs of one host: all of them, or one for each metric that `selector` matches.
/// Graphs without any value in the period are left out.
///
/// Fails if the store cannot be read.
pub fn host_graphs(
    statistics: &Statistics,
    ordinal: Ordinal,
    span: Span,
    selector: Option<&Selector>,
) -> Result<Vec<Graph>, StatisticsError> {
    let Some(newest) = statistics.newest(ordinal)? else { return Ok(Vec::new()) };
    let resolution = statistics.cutoffs().covering(span.from_ms);
    let grid = Grid::new(span, spacing_ms(resolution, cast::millis(newest.interval)));

    let wanted = |series: &Series| selector.is_none_or(|selector| selector.matches(series));
    let columns = read_columns(statistics, ordinal, grid, resolution, &wanted)?;
    let columns = columns.unwrap_or_default();
    Ok(match selector {
        Some(_) => host::selected_graphs(&columns, grid),
        None => host::all_graphs(&columns, grid),
    })
}

/// Returns the average and the maximum across `hosts`: of the main figures, or of each metric that
/// `selector` matches. The work is bounded, so only a part of a large group may be examined.
///
/// Fails if the store cannot be read.
pub fn group_graphs(
    statistics: &Statistics,
    hosts: &[Ordinal],
    span: Span,
    selector: Option<&Selector>,
) -> Result<GroupGraphs, StatisticsError> {
    // The hosts of a group nearly always have the same interval, so the first one stands for all.
    let mut interval_ms = STATISTICS_INTERVAL_MS_MIN;
    for &ordinal in hosts {
        if let Some(newest) = statistics.newest(ordinal)? {
            interval_ms = cast::millis(newest.interval);
            break;
        }
    }

    let finest = statistics.cutoffs().covering(span.from_ms);
    let period_ms = span.to_ms.saturating_sub(span.from_ms);
    let (resolution, examined) = plan_group(hosts.len(), period_ms, interval_ms, finest);
    let grid = Grid::new(span, spacing_ms(resolution, interval_ms));

    let wanted = |series: &Series| match selector {
        Some(selector) => selector.matches(series),
        None => group::is_input(series),
    };
    let mut group = Group::new(grid);
    let mut reporting = 0;
    for index in 0..examined {
        let ordinal = hosts[index * hosts.len() / examined];
        let Some(columns) = read_columns(statistics, ordinal, grid, resolution, &wanted)? else {
            continue;
        };
        reporting += 1;
        match selector {
            Some(_) => group.add_series(&columns),
            None => group.add_figures(&columns),
        }
    }

    Ok(GroupGraphs { graphs: group.into_graphs(), examined, reporting })
}

/// Returns a host's usage of processors and memory during the last hour.
///
/// Fails if the store cannot be read.
pub fn sparklines(
    statistics: &Statistics,
    ordinal: Ordinal,
) -> Result<Sparklines, StatisticsError> {
    let to_ms = statistics.now_ms();
    let from_ms = to_ms.saturating_sub(SPARKLINE_PERIOD_MS);
    let grid = Grid::new(Span { from_ms, to_ms, points: SPARKLINE_POINTS }, 1);

    let inputs = [figures::CPU_SECONDS, figures::MEMORY_TOTAL, figures::MEMORY_AVAILABLE];
    let wanted = |series: &Series| inputs.contains(&series.name.as_str());
    let Some(columns) = read_columns(statistics, ordinal, grid, Resolution::Fine, &wanted)? else {
        return Ok(Sparklines::default());
    };
    Ok(Sparklines {
        cpu: grid.line_values(&figures::cpu_usage(&columns)),
        memory: grid.line_values(&figures::memory_usage(&columns)),
    })
}

/// Decides at which resolution, and for how many of its `hosts`, a group is read. All hosts at a
/// coarse resolution are preferred to some of them at the `finest`, because the maximum is then
/// right.
fn plan_group(
    hosts: usize,
    period_ms: u64,
    interval_ms: u64,
    finest: Resolution,
) -> (Resolution, usize) {
    let rows = |resolution| period_ms / spacing_ms(resolution, interval_ms);
    let affordable = |resolution| -> usize {
        cast::saturating((GROUP_ROWS_MAX / (rows(resolution) + HOST_COST_ROWS)).max(1))
    };

    let is_too_large = hosts > affordable(finest);
    let resolution = if is_too_large && rows(Resolution::Coarse) >= COARSE_ROWS_MIN {
        Resolution::Coarse
    } else {
        finest
    };
    (resolution, hosts.min(affordable(resolution)))
}

/// Returns the usual time between two rows of a host at `resolution`, in milliseconds.
fn spacing_ms(resolution: Resolution, interval_ms: u64) -> u64 {
    match resolution {
        Resolution::Fine => interval_ms.max(STATISTICS_INTERVAL_MS_MIN),
        Resolution::Coarse => cast::millis(COARSE_STEP),
    }
}

/// Reads the `wanted` series of one host onto `grid`. Returns `None` if the host has no row there.
fn read_columns(
    statistics: &Statistics,
    ordinal: Ordinal,
    grid: Grid,
    resolution: Resolution,
    wanted: &dyn Fn(&Series) -> bool,
) -> Result<Option<Columns>, StatisticsError> {
    let Some(newest) = statistics.newest(ordinal)? else { return Ok(None) };
    let spacing_ms = spacing_ms(resolution, cast::millis(newest.interval));
    let mut resampler = Resampler::new(grid, spacing_ms, wanted);

    // A rate needs the row before, so the rows next to the grid are read too.
    let mut from_ms = grid.start_ms.saturating_sub(2 * spacing_ms);
    let to_ms = (grid.end_ms() + 2 * spacing_ms).min(newest.row.time_ms);
    let mut current: (SchemaId, Arc<Schema>) = (newest.row.schema, Arc::clone(&newest.schema));
    while from_ms <= to_ms {
        let chunk_end_ms = to_ms.min(from_ms + CHUNK_ROWS * spacing_ms);
        for row in statistics.rows(ordinal, from_ms, chunk_end_ms, resolution)? {
            if row.schema != current.0 {
                let Some(schema) = statistics.schema(row.schema)? else { continue };
                current = (row.schema, schema);
            }
            resampler.add(row.time_ms, row.schema, &current.1, &row.values);
        }
        from_ms = chunk_end_ms + 1;
    }

    // The last coarse row may be half an hour older than the newest row.
    if newest.row.time_ms == to_ms {
        resampler.add(to_ms, newest.row.schema, &newest.schema, &newest.row.values);
    }
    Ok(resampler.finish())
}
