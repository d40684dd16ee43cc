//! Tests of graphs that are computed from a store in memory.

use super::*;
use crate::test_hosts::{
    DAY_MS, HOUR_MS, MINUTE_MS, NOW_MS, TestHosts, counter, filesystem, gauge, machine, times,
};
use saltern_api_types::statistics::Unit;

fn last(period_ms: u64) -> Span {
    Span { from_ms: NOW_MS - period_ms, to_ms: NOW_MS, points: 240 }
}

fn last_hour() -> Vec<u64> {
    times(NOW_MS, HOUR_MS, MINUTE_MS)
}

/// Describes each line that has a newest value as `GRAPH LABEL VALUE`.
fn newest_values(graphs: &[Graph]) -> Vec<String> {
    let mut all = Vec::new();
    for graph in graphs {
        for line in &graph.lines {
            let newest = line.values.last().copied().flatten();
            all.extend(newest.map(|value| format!("{} {} {value:.1}", graph.name, line.label)));
        }
    }
    all
}

#[test]
fn built_in_series_become_graphs_without_idle_devices_and_read_only_images() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &last_hour(), |seconds| {
        let traffic = vec![
            counter("node_network_receive_bytes_total", &[("device", "eth0")], 500.0 * seconds),
            counter("node_network_receive_bytes_total", &[("device", "eth1")], 7.0),
        ];
        let disks = [filesystem("/", 400.0, false), filesystem("/snap", 0.0, true)].concat();
        [machine(seconds, 0.25), disks, traffic].concat()
    });

    let graphs = host_graphs(&hosts.statistics, host, last(HOUR_MS), None).unwrap();

    let expected = [
        "cpu user 25.0",
        "load 5 min 2.0",
        "memory used 768.0",
        "filesystems / 60.0",
        "network eth0 in 500.0",
    ];
    assert_eq!(newest_values(&graphs), expected);
    assert_eq!(graphs[0].lines[0].values, [Some(25.0); 60]);
    assert_eq!(graphs[2].ceiling, Some(1024.0));
}

#[test]
fn plugins_and_textfiles_get_their_own_graphs() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &last_hour(), |seconds| {
        let info = [("graph", "web"), ("title", "Accesses"), ("unit", "per_second")];
        let field = [("graph", "web"), ("field", "a"), ("label", "port 80")];
        let data = [("check", "http"), ("label", "time"), ("unit", "seconds")];
        vec![
            gauge("munin_graph_info", &info, 1.0),
            counter("munin_value_total", &field, 3.0 * seconds),
            gauge("nagios_status", &[("check", "http")], 1.0),
            gauge("nagios_perfdata", &data, 0.5),
            gauge("backup_size_bytes", &[("set", "home")], 9.0),
        ]
    });

    let graphs = host_graphs(&hosts.statistics, host, last(HOUR_MS), None).unwrap();

    let expected = [
        "munin:web port 80 3.0",
        "nagios:http status 1.0",
        "nagios:http:seconds time 0.5",
        "textfile:backup_size_bytes set=home 9.0",
    ];
    assert_eq!(newest_values(&graphs), expected);
    assert_eq!((graphs[0].title.as_str(), graphs[0].unit), ("Accesses", Unit::PerSecond));
    assert_eq!(graphs[3].unit, Unit::Bytes);
}

#[test]
fn a_crowded_graph_keeps_its_highest_lines_and_a_selector_shows_all() {
    let hosts = TestHosts::new();
    let queue = |size: u8| gauge("queue", &[("name", size.to_string().as_str())], f64::from(size));
    let host = hosts.insert(1, &last_hour(), |_| (0..20).map(queue).collect());
    let graph = |selector: Option<&Selector>| {
        host_graphs(&hosts.statistics, host, last(HOUR_MS), selector).unwrap().remove(0)
    };

    assert_eq!(graph(None).title, "queue (the highest 12 of 20)");
    assert_eq!(graph(None).lines[0].label, "name=19");
    assert_eq!(graph(Some(&"queue".parse().unwrap())).lines.len(), 20);
}

#[test]
fn a_week_is_drawn_from_coarse_rows_without_gaps() {
    let hosts = TestHosts::new();
    let history = times(NOW_MS, 8 * DAY_MS, 30 * MINUTE_MS);
    let host = hosts.insert(1, &history, |seconds| machine(seconds, 0.25));

    let graphs = host_graphs(&hosts.statistics, host, last(7 * DAY_MS), None).unwrap();

    assert_eq!(graphs[0].step_ms, HOUR_MS);
    assert_eq!(graphs[0].lines[0].values, [Some(25.0); 7 * 24]);
}

#[test]
fn a_group_has_the_average_and_the_maximum_of_the_hosts_that_report() {
    let hosts = TestHosts::new();
    let calm = hosts.insert(1, &last_hour(), |seconds| machine(seconds, 0.25));
    let busy = hosts.insert(2, &last_hour(), |seconds| machine(seconds, 0.75));
    let members = [Ordinal(3), calm, busy];

    let group = group_graphs(&hosts.statistics, &members, last(HOUR_MS), None).unwrap();

    assert_eq!((group.examined, group.reporting), (3, 2));
    assert_eq!(
        newest_values(&group.graphs)[..3],
        ["cpu average 50.0", "cpu maximum 75.0", "load average 0.5"]
    );
}

#[test]
fn a_large_group_loses_detail_before_it_loses_hosts() {
    let plan = |hosts, period_ms| plan_group(hosts, period_ms, MINUTE_MS, Resolution::Fine);

    assert_eq!(plan(100, 6 * HOUR_MS), (Resolution::Fine, 100));
    assert_eq!(plan(6_000, 6 * HOUR_MS), (Resolution::Coarse, 6_000));
    assert_eq!(plan(6_000, DAY_MS), (Resolution::Coarse, 2_625));
    assert_eq!(plan(6_000, HOUR_MS), (Resolution::Fine, 2_210));
}

#[test]
fn the_default_period_fits_a_young_host_and_a_dead_one() {
    let hosts = TestHosts::new();
    let sample = |seconds| machine(seconds, 0.5);
    let young = hosts.insert(1, &times(NOW_MS, 5 * MINUTE_MS, MINUTE_MS), sample);
    let dead = hosts.insert(2, &times(NOW_MS - DAY_MS, 8 * HOUR_MS, 10 * MINUTE_MS), sample);
    let fit = |host| fit_to_history(&hosts.statistics, &[host], last(6 * HOUR_MS)).unwrap();

    assert_eq!(fit(young), last(5 * MINUTE_MS));
    let end_ms = NOW_MS - DAY_MS;
    assert_eq!((fit(dead).from_ms, fit(dead).to_ms), (end_ms - 6 * HOUR_MS, end_ms));
}

#[test]
fn sparklines_end_in_a_gap_when_a_host_falls_silent() {
    let hosts = TestHosts::new();
    let history = times(NOW_MS - 10 * MINUTE_MS, HOUR_MS, MINUTE_MS);
    let host = hosts.insert(1, &history, |seconds| machine(seconds, 0.5));

    let lines = sparklines(&hosts.statistics, host).unwrap();

    assert_eq!(lines.cpu, [vec![Some(50.0); 25], vec![None; 5]].concat());
    assert_eq!(lines.memory[0], Some(75.0));
}
