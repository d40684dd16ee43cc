//! `ops/bench packages`: measures searches in the packages of a large fleet, and what a day without
//! changes puts into the log.
//!
//! The simulated hosts first report an index that is a day old. They then all refresh it and find
//! nothing new, which causes the only write of such a day.

use super::{Directories, SwarmArguments};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::{Layout, STATISTICS_OFF, Testbed};
use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, ListPatchStatus, SearchPackages, ShowCaller};
use saltern_api_types::query::{PackageSearchQuery, PatchStatusQuery, TargetQuery};
use saltern_fleet::measure::percentile;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use std::fs::File;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The longest wait for the reports of all hosts.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(900);

/// The names and the globs of the searches: for one package of every host, for ten, and for all.
const SEARCHES: [(&str, &str); 3] = [("one", "lib*-42"), ("several", "*-4?"), ("all", "*")];

/// The number of times that each search is timed.
const REPEATS: usize = 11;

/// The goal for a search, in milliseconds.
const SEARCH_GOAL_MS: f64 = 200.0;

/// The goal for one host's day without changes, in bytes.
const DAY_GOAL_BYTES: f64 = 1024.0;

/// The command-line arguments of `ops/bench packages`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Number of simulated hosts, with 700 packages each
    #[arg(long, default_value_t = 6_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    minions: u16,
    #[command(flatten)]
    swarm: SwarmArguments,
}

/// Lets a fleet report its packages, and prints the cost of a day and the times of searches.
///
/// Fails if a host does not report, or if a search misses hosts.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let print = |figure: Figure| figure.print(arguments.swarm.output);
    let dirs = Directories::new(&arguments.swarm)?;
    let index_path = dirs.swarm.path().join("package-index");
    let index = File::create(&index_path)?;
    let today = index.metadata()?.modified()?;
    index.set_modified(today - DAY)?;

    let minion_extra = &format!(
        "{STATISTICS_OFF}package_refresh: false\ngrains: {{swarm_package_index: '{}'}}\n",
        index_path.display()
    );
    let layout = Layout { minion_extra, ..dirs.layout(arguments.minions.into()) };
    let mut testbed = Testbed::start(layout).await?;
    wait_for_reports(&testbed, 2 * DAY).await?;

    // The master has not yet indexed the lists of the last half minute.
    print(Figure::new(
        "search_after_reports_ms",
        time_search(&testbed, SEARCHES[0].1).await?,
        "ms",
    ));

    testbed.settle().await?;
    index.set_modified(today)?;
    let day_bytes = wait_for_reports(&testbed, DAY / 2).await? / f64::from(arguments.minions);
    let figure = Figure::new("idle_day_log_bytes_per_host", day_bytes, "bytes");
    print(figure.with_goal(LimitKind::AtMost, DAY_GOAL_BYTES));

    time_searches(&testbed, "online").await?.into_iter().for_each(print);

    // A search does the same work for offline hosts, which do not compete for this machine's cores.
    testbed.swarm.send_command("stop all").await?;
    testbed.settle().await?;
    time_searches(&testbed, "offline").await?.into_iter().for_each(print);
    Ok(())
}

/// Returns the median and the maximum time of each of [`SEARCHES`], in milliseconds. The name of
/// each figure contains `label`.
///
/// For comparison, the first figure is the median time of an API request that reads no host.
async fn time_searches(testbed: &Testbed, label: &str) -> anyhow::Result<Vec<Figure>> {
    let mut limits_ms = Vec::new();
    for _ in 0..REPEATS {
        let clock = SystemClock::new();
        testbed.cluster.client(0).send(ShowCaller).await?;
        limits_ms.push(clock.monotonic().as_secs_f64() * 1e3);
    }
    let limit = Figure::new(format!("request_{label}_ms_p50"), percentile(limits_ms, 50), "ms");

    let mut figures = vec![limit];
    for (name, glob) in SEARCHES {
        let mut times_ms = Vec::new();
        for _ in 0..REPEATS {
            times_ms.push(time_search(testbed, glob).await?);
        }
        for (suffix, percent) in [("p50", 50), ("max", 100)] {
            let value = percentile(times_ms.clone(), percent);
            let figure = Figure::new(format!("search_{label}_{name}_ms_{suffix}"), value, "ms");
            figures.push(figure.with_goal(LimitKind::AtMost, SEARCH_GOAL_MS));
        }
    }
    Ok(figures)
}

/// Waits until the data of every host is younger than `age_max`. Returns the bytes by which the
/// log has grown meanwhile, without the second in which it was purged, if it was.
async fn wait_for_reports(testbed: &Testbed, age_max: Duration) -> anyhow::Result<f64> {
    let log_bytes = || testbed.metric(0, "saltern_raft_log_bytes");
    let mut client = testbed.cluster.client(0);
    let query = PatchStatusQuery { limit: Some(1), ..PatchStatusQuery::default() };
    let mut wait =
        Wait::new("the reports of all hosts").within(REPORTS_TIMEOUT).every(Duration::from_secs(1));

    let mut previous = log_bytes()?;
    let mut growth = 0.0;
    loop {
        let overview = client.send(ListPatchStatus.query(&query)).await?.value.overview;
        let current = log_bytes()?;
        growth += (current - previous).max(0.0);
        previous = current;

        let is_recent = overview.age_seconds.is_some_and(|age| age < age_max.as_secs());
        if is_recent && overview.without_current_data == 0 {
            return Ok(growth);
        }
        wait.pause(format!("{overview:?}")).await?;
    }
}

/// Returns the milliseconds that the first page of a search for `glob` takes through the API.
async fn time_search(testbed: &Testbed, glob: &str) -> anyhow::Result<f64> {
    let query = PackageSearchQuery {
        name: glob.into(),
        selection: TargetQuery::default(),
        minions: false,
        after: None,
        limit: None,
    };

    let clock = SystemClock::new();
    let page = testbed.cluster.client(0).send(SearchPackages.query(&query)).await?.value;
    let elapsed = clock.monotonic();

    let found: usize = page.packages.iter().map(|group| group.count as usize).sum();
    ensure!(found >= testbed.minions || page.next.is_some(), "{glob} is on only {found} hosts");
    Ok(elapsed.as_secs_f64() * 1e3)
}
