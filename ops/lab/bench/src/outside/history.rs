//! `ops/bench history`: measures lists of jobs while a million returns are stored.
//!
//! Simulated hosts run every job and send every return. There is one master, because each master
//! lists jobs from its own copy, and more of them would only make the filling slower.
//!
//! The oldest job is the only one that has failed, and the only one of [`QUIET_HOST`]. A search for
//! it has to pass all other jobs.

use super::{Directories, SwarmArguments, saltern, stop_swarm};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::{FLEET_TIMEOUT, Layout, STATISTICS_OFF, Testbed};
use crate::fleet::work::submit_and_wait;
use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{JobPage, SubmitJobRequest};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::jobs;
use saltern_fleet::measure::percentile;
use saltern_fleet::web_session::WebSession;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;

/// The host that takes part only in the oldest job.
const QUIET_HOST: &str = "web-1";

/// A host that takes part in every job to the fleet, and in the newest job.
const BUSY_HOST: &str = "web-2";

/// The number of jobs to the fleet that are open at once while the master is filled.
const FLEET_JOBS_PER_WAVE: usize = 10;

/// The number of one-host jobs that are open at once while the master is filled.
const SINGLE_JOBS_PER_WAVE: usize = 2_000;

/// The number of times that each list is timed.
const REPEATS: usize = 11;

/// The goal for each list, in milliseconds.
const GOAL_MS: f64 = 100.0;

/// The command-line arguments of `ops/bench history`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Number of returns to store
    #[arg(long, default_value_t = 1_000_000)]
    returns: usize,
    /// How many of the returns belong to jobs for one host. All others come from jobs to the fleet
    #[arg(long, default_value_t = 100_000)]
    single_jobs: usize,
    /// Number of simulated hosts
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u16).range(2..=6_000))]
    minions: u16,
    #[command(flatten)]
    swarm: SwarmArguments,
}

/// Fills a master, and prints the median and the longest time of each list.
///
/// Fails if the master cannot be filled, or if a list lacks the job that it should show.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    ensure!(arguments.single_jobs <= arguments.returns, "--single-jobs must not exceed --returns");
    let output = arguments.swarm.output;
    let dirs = Directories::new(&arguments.swarm)?;
    let layout = dirs.layout(arguments.minions.into());
    let testbed =
        Testbed::start(Layout { masters: 1, minion_extra: STATISTICS_OFF, ..layout }).await?;

    let oldest = run_job(&testbed, QUIET_HOST, "test.exception").await?;
    fill(arguments, &testbed).await?;
    let newest = run_job(&testbed, BUSY_HOST, "test.ping").await?;
    let mut cluster = stop_swarm(testbed).await?;

    let (jobs, returns) = count_stored(&cluster).await?;
    Figure::new("stored_jobs", jobs as f64, "jobs").print(output);
    Figure::new("stored_returns", returns as f64, "returns").print(output);
    ensure!(returns >= arguments.returns, "only {returns} returns are stored");

    // Time whole commands, including the start of the process.
    let commands: [(_, &[&str], _); 5] = [
        ("list", &[], &newest),
        ("list_busy_host", &["--minion", BUSY_HOST], &newest),
        ("list_quiet_host", &["--minion", QUIET_HOST], &oldest),
        ("list_failed", &["--failed"], &oldest),
        ("list_function", &["--function", "test.exc*"], &oldest),
    ];
    for (name, filter, jid) in commands {
        time_list(arguments, name, jid, async || job_list(&cluster, filter)).await?;
    }

    // Time pages of the web UI, each over a new TLS connection.
    let session = WebSession::sign_in(&cluster).await?;
    let pages = [
        ("page_jobs", "/ui/jobs".to_owned(), &newest),
        ("page_busy_host", format!("/ui/minions/{BUSY_HOST}/jobs"), &newest),
        ("page_quiet_host", format!("/ui/minions/{QUIET_HOST}/jobs"), &oldest),
    ];
    for (name, path, jid) in pages {
        time_list(arguments, name, jid, async || Ok(session.page(&path).await?)).await?;
    }

    // A restarted master has to read its jobs once, so the first search is slower.
    cluster.fleet.masters[0].process = None;
    cluster.fleet.start_master(0)?;
    let has_newest = |page: &JobPage| page.jobs.iter().any(|job| job.jid.to_string() == newest);
    cluster.wait(0, "the restarted master", ListJobs, has_newest).await?;
    let clock = SystemClock::new();
    ensure!(job_list(&cluster, &["--failed"])?.contains(&oldest), "job {oldest} is not listed");
    Figure::millis("list_failed_after_restart_ms", clock.monotonic()).print(output);
    Ok(())
}

fn job_list(cluster: &Cluster, filter: &[&str]) -> anyhow::Result<String> {
    saltern(cluster, &[&["job", "list", "-o", "json"], filter].concat())
}

/// Runs `function` on `host`, and returns the jid.
async fn run_job(testbed: &Testbed, host: &str, function: &str) -> anyhow::Result<String> {
    let job = jobs::job(TargetKind::List, host, function, &[]);
    Ok(jobs::run(&mut testbed.client(), &job, FLEET_TIMEOUT).await?.summary.jid.to_string())
}

/// Runs the jobs to the fleet and then the one-host jobs, all without [`QUIET_HOST`].
async fn fill(arguments: &Arguments, testbed: &Testbed) -> anyhow::Result<()> {
    let hosts = testbed.minions - 1;
    let fleet_jobs = (arguments.returns - arguments.single_jobs).div_ceil(hosts);
    let ping = |kind, target: String| jobs::job(kind, &target, "test.ping", &[]);

    let to_fleet = |_| ping(TargetKind::Compound, format!("* and not {QUIET_HOST}"));
    run_in_waves(testbed, fleet_jobs, FLEET_JOBS_PER_WAVE, to_fleet).await?;

    let to_one = |number| ping(TargetKind::List, format!("web-{}", 2 + number % hosts));
    run_in_waves(testbed, arguments.single_jobs, SINGLE_JOBS_PER_WAVE, to_one).await
}

/// Runs the `count` jobs that `job` builds from their numbers, at most `per_wave` at a time.
async fn run_in_waves(
    testbed: &Testbed,
    count: usize,
    per_wave: usize,
    job: impl Fn(usize) -> SubmitJobRequest,
) -> anyhow::Result<()> {
    let clock = SystemClock::new();
    for start in (0..count).step_by(per_wave) {
        let end = count.min(start + per_wave);
        let wave: Vec<_> = (start..end).map(&job).collect();
        submit_and_wait(&testbed.cluster, &clock, &wave).await?;

        // Report each tenth.
        if end * 10 / count > start * 10 / count {
            eprintln!("… {end} of {count} jobs after {} s", clock.monotonic().as_secs());
        }
    }
    Ok(())
}

/// Returns the numbers of stored jobs and of their returns, by reading the whole list.
async fn count_stored(cluster: &Cluster) -> anyhow::Result<(usize, usize)> {
    let mut client = cluster.client(0);
    let mut jobs = 0;
    let mut returns = 0;
    let mut query = JobListQuery { limit: Some(1000), ..JobListQuery::default() };
    loop {
        let page = client.send(ListJobs.query(&query)).await?.value;
        jobs += page.jobs.len();
        returns += page.jobs.iter().map(|job| job.returned as usize).sum::<usize>();

        let Some(next) = page.next else { return Ok((jobs, returns)) };
        query.before = Some(next);
    }
}

/// Times `list` repeatedly and prints the figures. Fails if a result does not contain `jid`.
async fn time_list(
    arguments: &Arguments,
    name: &str,
    jid: &str,
    list: impl AsyncFn() -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let mut times_ms = Vec::new();
    for _ in 0..REPEATS {
        let clock = SystemClock::new();
        let text = list().await?;
        times_ms.push(clock.monotonic().as_secs_f64() * 1e3);
        ensure!(text.contains(jid), "{name} does not show job {jid}: {text:.2000}");
    }

    for (suffix, percent) in [("p50", 50), ("max", 100)] {
        let value = percentile(times_ms.clone(), percent);
        let figure = Figure::new(format!("{name}_ms_{suffix}"), value, "ms");
        figure.with_goal(LimitKind::AtMost, GOAL_MS).print(arguments.swarm.output);
    }
    Ok(())
}
