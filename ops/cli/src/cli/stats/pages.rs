//! The output of `saltern stats`. The `text` format draws graphs, and `table` reduces each line
//! of a graph to a few numbers.

use crate::output::style::{self, BAD, HEAD, WARN};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::statistics::{
    Graph, GroupStatistics, HostStatistics, HostSummary, Mark, RankBy, Ranking, Unit,
};
use saltern_charts::terminal::{self, Size};
use saltern_charts::{format_time, format_value};
use saltern_wire::Value;
use saltern_wire::text::plural;

/// The graphs of a host that are drawn unless others are asked for.
const MAIN_GRAPHS: [&str; 6] = ["cpu", "load", "memory", "filesystems", "disk_io", "network"];

/// The height of a plot, in lines of text.
const PLOT_ROWS: usize = 8;

/// The statistics of one host.
pub(super) struct HostPage<'a> {
    pub host: &'a HostStatistics,
    /// Whether to draw only the [`MAIN_GRAPHS`], and name the others.
    pub only_main: bool,
    /// The width of the graphs, in characters.
    pub columns: usize,
}

/// The statistics of a group of hosts.
pub(super) struct GroupPage<'a> {
    pub group: &'a GroupStatistics,
    /// The width of the graphs, in characters.
    pub columns: usize,
}

/// The hosts that are worst off by one figure.
pub(super) struct RankingPage<'a>(pub &'a Ranking);

impl HostPage<'_> {
    /// Returns the lines that describe the host's newest sample, with colours.
    fn status(&self) -> String {
        let host = self.host;
        let mut out = style::paint(HEAD, host.minion.as_str());
        let Some(summary) = &host.summary else { return out + "\n" };

        let [cpu, load, memory] = main_figures(summary)
            .map(|text| if text.is_empty() { "unknown".to_owned() } else { text });
        let sampled = format_time(summary.sampled);
        out += &format!(" at {sampled} UTC: processor {cpu}, load {load}, memory {memory}\n");

        let mut add_line = |colour: Option<anstyle::Style>, text: &str| {
            let text = style::sanitize(text);
            let text = colour.map_or_else(|| text.clone(), |colour| style::paint(colour, &text));
            out += &format!("  {text}\n");
        };
        if !summary.is_current {
            add_line(Some(WARN), "The host has not reported since then.");
        }
        for usage in &host.filesystems {
            let available = format_value(usage.available_bytes, Unit::Bytes);
            let text = format!("{} ({available} available)", usage.text());
            add_line(usage.is_running_out().then_some(BAD), &text);
        }
        for check in &summary.failing_checks {
            add_line(Some(BAD), &format!("check {} is {}", check.name, check.status.as_str()));
        }
        for problem in &host.problems {
            add_line(Some(WARN), &format!("{}: {}", problem.source, problem.message));
        }
        out
    }
}

impl Printable for HostPage<'_> {
    fn document(&self) -> Value {
        document(self.host)
    }

    fn lines(&self) -> Vec<Value> {
        self.host.graphs.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let is_drawn =
            |graph: &&Graph| !self.only_main || MAIN_GRAPHS.contains(&graph.name.as_str());
        let (drawn, others): (Vec<&Graph>, Vec<&Graph>) =
            self.host.graphs.iter().partition(is_drawn);

        let mut out = self.status() + &draw(drawn, &self.host.marks, self.columns);
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|graph| graph.name.as_str()).collect();
            let names = style::sanitize(&names.join(", "));
            out += &format!("\nMore graphs, for --graph NAME or --graph all: {names}\n");
        }
        out
    }

    fn table(&self) -> Table {
        graph_table(&self.host.graphs)
    }
}

impl Printable for GroupPage<'_> {
    fn document(&self) -> Value {
        document(self.group)
    }

    fn lines(&self) -> Vec<Value> {
        self.group.graphs.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let graphs = draw(&self.group.graphs, &self.group.marks, self.columns);
        format!("{}\n{graphs}", self.group.coverage_text())
    }

    fn table(&self) -> Table {
        let mut table = graph_table(&self.group.graphs);
        table.note(self.group.coverage_text());
        table
    }
}

impl Printable for RankingPage<'_> {
    fn document(&self) -> Value {
        document(self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.hosts.iter().map(document).collect()
    }

    fn table(&self) -> Table {
        let ranking = self.0;
        let mut table = Table::new(&["MINION", "CPU", "LOAD", "MEMORY", "DISK"]);
        for host in &ranking.hosts {
            let summary = &host.summary;
            let filesystem = match ranking.by {
                RankBy::Disk => summary.fullest.as_ref(),
                RankBy::Cpu | RankBy::Load | RankBy::Memory | RankBy::Forecast => {
                    summary.running_out.as_ref().or(summary.fullest.as_ref())
                }
            };
            let disk = filesystem.map(|usage| usage.text()).unwrap_or_default();
            let [cpu, load, memory] = main_figures(summary);
            table.row([host.minion.to_string(), cpu, load, memory, disk]);
        }

        if ranking.by == RankBy::Forecast && ranking.ranked == 0 && ranking.reporting > 0 {
            table.note("No host that reports statistics is running out of disk.");
        }
        if ranking.ranked > ranking.hosts.len() {
            let shown = ranking.hosts.len();
            table.note(format!("{shown} of {} shown; --limit shows more.", ranking.ranked));
        }
        if ranking.matched > ranking.reporting {
            let silent = plural(ranking.matched - ranking.reporting, "host");
            table.note(format!("Not ranked: {silent} without a recent sample."));
        }
        table
    }
}

/// Returns the error message for a response about `host` that has no graph.
pub(super) fn no_graphs_text(host: &HostStatistics) -> String {
    let minion = &host.minion;
    match &host.summary {
        None => format!(
            "there are no statistics of {minion}; check that it is connected and that its \
             configuration does not set `statistics: false`"
        ),
        Some(summary) => format!(
            "{minion} has no such samples in this period, and its newest sample is from {} UTC; \
             check --graph and --series, or choose another period with --since or --until",
            format_time(summary.sampled)
        ),
    }
}

/// Returns the usage of the processors, the load and the usage of the memory as text. A figure that
/// the host does not report is empty.
fn main_figures(summary: &HostSummary) -> [String; 3] {
    let text = |value: Option<f64>, unit| value.map(|value| format_value(value, unit));
    let load = text(summary.load, Unit::Number).map(|load| match summary.processors {
        Some(count) => format!("{load} on {}", plural(count as u64, "processor")),
        None => load,
    });
    [text(summary.cpu_percent, Unit::Percent), load, text(summary.memory_percent, Unit::Percent)]
        .map(Option::unwrap_or_default)
}

/// Draws `graphs` below each other, each after a blank line.
fn draw<'a>(graphs: impl IntoIterator<Item = &'a Graph>, marks: &[Mark], columns: usize) -> String {
    let graphs: Vec<&Graph> = graphs.into_iter().collect();
    if graphs.is_empty() {
        return String::new();
    }
    format!("\n{}", terminal::draw(&graphs, marks, Size { columns, rows: PLOT_ROWS }, true))
}

/// Returns a table with a row for each line of `graphs`.
fn graph_table(graphs: &[Graph]) -> Table {
    let mut table = Table::new(&["GRAPH", "LINE", "NEWEST", "LOWEST", "AVERAGE", "HIGHEST"]);
    for graph in graphs {
        for line in &graph.lines {
            let values: Vec<f64> = line.values.iter().flatten().copied().collect();
            let Some(&newest) = values.last() else { continue };
            let lowest = values.iter().copied().fold(newest, f64::min);
            let average = values.iter().sum::<f64>() / values.len() as f64;
            let highest = values.iter().copied().fold(newest, f64::max);

            let [newest, lowest, average, highest] =
                [newest, lowest, average, highest].map(|value| format_value(value, graph.unit));
            table.row([graph.name.clone(), line.label.clone(), newest, lowest, average, highest]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn summary() -> Value {
        json!({"sampled": 0, "is_current": false, "load": 3.0, "processors": 2.0})
    }

    fn host() -> HostStatistics {
        let graph = |name: &str, title: &str| {
            json!({
                "name": name, "title": title, "unit": "number", "start": 0, "step_ms": 60_000,
                "lines": [{"label": "a", "values": [1.0, null, 8.0, 3.0, null]}],
            })
        };
        let host = json!({
            "minion": "db-1", "summary": summary(), "marks": [],
            "filesystems": [{
                "mountpoint": "/var", "size_bytes": 100.0, "available_bytes": 19.0,
                "used_percent": 81.0, "full_in_seconds": 9 * 86_400,
            }],
            "problems": [{"source": "munin plugin \"a\"", "message": "hangs\u{7}"}],
            "graphs": [graph("load", "Load average"), graph("munin:users", "Logged in users")],
        });
        serde_json::from_value(host).unwrap()
    }

    #[test]
    fn a_host_shows_its_trouble_and_its_main_graphs_and_names_the_others() {
        let host = host();
        let page = |only_main| HostPage { host: &host, only_main, columns: 80 }.text();

        let text = page(true);

        for expected in [
            "on 2 processors",
            "has not reported since then",
            "/var is 81 % used, full in 9 days",
            "munin plugin \"a\": hangs?",
            "Load average",
            "--graph all: munin:users",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert!(!text.contains("Logged in users") && page(false).contains("Logged in users"));
    }

    #[test]
    fn the_table_leaves_gaps_out_of_its_figures() {
        let text = graph_table(&host().graphs).text();

        let row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row, ["load", "a", "3", "1", "4", "8"]);
    }

    #[test]
    fn a_ranking_says_which_hosts_it_leaves_out() {
        let ranking = json!({
            "by": "load", "matched": 5, "reporting": 3, "ranked": 3,
            "hosts": [{"minion": "db-1", "summary": summary()}],
        });

        let text = RankingPage(&serde_json::from_value(ranking).unwrap()).text();

        assert!(text.contains("1 of 3 shown") && text.contains("Not ranked: 2 hosts"), "{text}");
    }

    #[test]
    fn a_host_without_graphs_is_explained() {
        assert!(no_graphs_text(&host()).contains("its newest sample is from Jan 1 00:00 UTC"));
        let silent = HostStatistics { summary: None, ..host() };
        assert!(no_graphs_text(&silent).contains("there are no statistics of db-1"));
    }
}
