//! Compares the series with those of Debian's node_exporter, which runs at the same time.

use crate::support::{Sources, collectors, value};
use saltern_collectors::CollectorConfig;
use saltern_wait::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The series that node_exporter does not have.
const OWN_SERIES: [&str; 3] =
    ["statistics_dropped_series", "statistics_failed_sources", "node_cpu_count"];

/// The number of rounds in which each series has to agree once. A gauge can leave the range of the
/// two scrapes around a sample, but not every time.
const ROUNDS_MAX: usize = 200;

const TEXT_FILE: &str = r#"# HELP backup_runs_total The number of backups.
# TYPE backup_runs_total counter
backup_runs_total{target="C:\\ \"main\"",result="ok"} 12
# TYPE backup_seconds histogram
backup_seconds_bucket{le="1.0"} 1
backup_seconds_bucket{le="+Inf"} 2
backup_seconds_sum 3.5
backup_seconds_count 2
backup_size_bytes 1.5e9
"#;

async fn start_node_exporter(sources: &Sources) -> (Child, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    drop(listener);

    let mut command = Command::new("prometheus-node-exporter");
    command.arg(format!("--web.listen-address={address}")).arg("--collector.disable-defaults");
    let names = "cpu stat loadavg meminfo pressure vmstat netstat sockstat filefd conntrack uname \
                 filesystem diskstats netdev textfile";
    command.args(names.split_whitespace().map(|name| format!("--collector.{name}")));
    command.arg(format!("--collector.textfile.directory={}", sources.path("text").display()));

    // Debian's default also leaves out /mnt and /media, where servers have their data disks.
    command.arg("--collector.filesystem.mount-points-exclude=^/(dev|proc|run|sys)($|/)");
    let child = command.stderr(Stdio::null()).kill_on_drop(true).spawn();
    let child = child.expect("`ops/setup --services` installs node_exporter");

    Wait::new("node_exporter listens")
        .pauses_max(1200)
        .every(Duration::from_millis(50))
        .assert(|| TcpStream::connect(address).is_ok())
        .await;
    (child, address)
}

/// Returns node_exporter's values by the text of their series, with the processors summed.
///
/// A program such as curl would not do, because its memory and its files would be in the values.
fn scrape(mut connection: TcpStream) -> BTreeMap<String, f64> {
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("a request");
    let mut response = String::new();
    connection.read_to_string(&mut response).expect("a response");
    let (head, text) = response.split_once("\r\n\r\n").expect("a body");
    assert!(head.starts_with("HTTP/1.0 200 "), "{response}");

    let mut values = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').expect("a value");
        let series = match series.split_once(",mode=") {
            Some((start, mode)) if start.starts_with("node_cpu_seconds_total{") => {
                format!("node_cpu_seconds_total{{mode={mode}")
            }
            _ => series.replace("domainname=\"\",", ""),
        };
        *values.entry(series).or_insert(0.0) += value.parse::<f64>().expect("a number");
    }
    values
}

#[tokio::test]
async fn each_series_has_the_name_the_labels_and_the_value_of_node_exporter() {
    let sources = Sources::new();
    sources.write("text/backup.prom", TEXT_FILE);
    let (_exporter, address) = start_node_exporter(&sources).await;
    let mut collectors = collectors(CollectorConfig { munin: None, ..sources.config() });
    let processors = value(&collectors.sample().await, "node_cpu_count").unwrap();

    let mut agreed = BTreeSet::new();
    let mut differing = Vec::new();
    for _ in 0..ROUNDS_MAX {
        // node_exporter counts the sockets of its own scrape, so they are open for the sample too.
        let before = scrape(TcpStream::connect(address).unwrap());
        let connection = TcpStream::connect(address).unwrap();
        let sample = collectors.sample().await;
        let after = scrape(connection);

        let is_unparsed = sample.problems.iter().any(|it| it.message.contains("cannot parse"));
        assert!(!is_unparsed, "{:#?}", sample.problems);

        differing.clear();
        for (series, value) in &sample.values {
            let text = series.to_string();
            if OWN_SERIES.contains(&series.name.as_str()) || agreed.contains(&text) {
                continue;
            }

            // The kernel rounds each processor's time down to a hundredth of a second.
            let is_summed = series.name == "node_cpu_seconds_total";
            let slack = if is_summed { 0.01 * processors } else { value.abs() * 1e-12 };
            let range = before.get(&text).copied().zip(after.get(&text).copied());
            if range.is_some_and(|(a, b)| (a.min(b) - slack..=a.max(b) + slack).contains(value)) {
                agreed.insert(text);
            } else {
                differing.push(format!("{text} is {value}, but node_exporter has {range:?}"));
            }
        }
        if differing.is_empty() {
            break;
        }
    }

    assert!(differing.is_empty(), "{differing:#?}");
    assert!(agreed.len() >= 65, "{agreed:#?}");
    for start in ["node_cpu_", "node_memory_", "node_load", "node_uname_", "backup_runs_total"] {
        assert!(agreed.iter().any(|series| series.starts_with(start)), "{start}: {agreed:#?}");
    }
    let theirs = std::fs::read_to_string("/proc/cpuinfo").unwrap();
    let listed = theirs.lines().filter(|line| line.starts_with("processor")).count();
    assert_eq!(processors, listed as f64);
}
