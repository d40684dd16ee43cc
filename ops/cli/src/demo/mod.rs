//! `saltern demo` starts a new cluster of real processes on this machine, shows some commands, and
//! then kills the leader to show that no job and no reaction is lost.
//!
//! The demo has seven steps:
//!
//! 1. Start the masters and minions.
//! 2. Show keys, `test.ping`, `cmd.run`, targeting by grain, and the mine.
//! 3. Push a state tree and make a plan, which is a dry run that can be applied later. Define a
//!    reactor rule and a schedule.
//! 4. Kill the leader with `kill -9` during a burst of jobs, while the plan is being applied and
//!    the rule is reacting to events.
//! 5. Show drift detection.
//! 6. Roll out a broken change, and kill the leader again. The rollout stops at its failure budget
//!    and rolls back.
//! 7. Draw a graph of a host's statistics.
//!
//! With `--rtt`, the traffic between the masters is delayed as if they were in different regions,
//! and the demo shows the loss of a region instead (see [`regions`]).
//!
//! Every figure that the demo prints was reported by a master or counted on disk. The exit code is
//! 0 only if every targeted minion returned exactly once per job, every event had exactly one
//! reaction, every occurrence of the schedule had exactly one job, and the rollout broke no more
//! minions than its budget allows.

pub mod failover;
pub mod reactor;
pub mod regions;
pub mod report;
pub mod rollout;
pub mod schedule;
pub mod states;
pub mod statistics;
pub mod tour;
pub mod web_ui;

use crate::output::Format;
use crate::termination::termination_signal;
use report::FailoverReport;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::{DIR_PLACEHOLDER, FleetPlan};
use saltern_system::clock::SystemClock;
use saltern_system::stdio;
use saltern_wire::io::Clock;
use saltern_wire::text::plural;
use std::time::Duration;

/// The maximum time that starting the cluster and running the demo may take with `--once`.
const ONCE_TIMEOUT: Duration = Duration::from_secs(75);

/// The maximum time that the multi-region demo may take with `--once`. Between distant regions,
/// every election and every join of a master takes seconds.
const REGIONS_TIMEOUT: Duration = Duration::from_secs(100);

/// The command-line arguments of `saltern demo`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[command(after_help = "Examples:\n  saltern demo --masters 3 --minions 8 --once\n  saltern demo \
                        --regions eu,us,ap --rtt 80,150,220 --once")]
pub struct DemoArguments {
    /// The number of masters to start
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    pub masters: u16,
    /// The number of minions to start
    #[arg(long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=200))]
    pub minions: u16,
    /// The region names, which are assigned to the masters in turn
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "eu,us,ap")]
    pub regions: Vec<String>,
    /// Simulate these round-trip times between the regions, in milliseconds, and demonstrate the
    /// loss of a region. For the regions eu,us,ap the order is eu-us, eu-ap, us-ap
    #[arg(long, value_name = "MS,…", value_delimiter = ',')]
    pub rtt: Vec<u64>,
    /// Stop everything at the end instead of leaving the cluster running
    #[arg(long)]
    pub once: bool,
}

/// The printer for the demo's narration. It writes to stdout, or to stderr if stdout is reserved
/// for the JSON report.
pub struct DemoNarrator {
    use_stderr: bool,
    spinner: Option<indicatif::ProgressBar>,
}

impl DemoNarrator {
    fn new(format: Format) -> Self {
        Self { use_stderr: !format.is_human_readable(), spinner: None }
    }

    /// Removes the spinner, if any, and prints one line.
    pub fn print_line(&mut self, line: &str) {
        self.clear_spinner();
        if self.use_stderr {
            stdio::print_progress(line);
        } else {
            // The demo is still useful if its narration cannot be written.
            let _ = stdio::print_line(line);
        }
    }

    /// Shows what the demo is waiting for. On a terminal this is a spinner that the next output
    /// replaces. Otherwise it is a line on stderr.
    pub fn show_progress(&mut self, activity: &str) {
        let spinner = self.spinner.get_or_insert_with(|| {
            let spinner = indicatif::ProgressBar::new_spinner();
            spinner.enable_steady_tick(Duration::from_millis(100));
            spinner
        });
        if spinner.is_hidden() {
            stdio::print_progress(format_args!("… {activity}"));
        } else {
            spinner.set_message(activity.to_owned());
        }
    }

    fn clear_spinner(&mut self) {
        if let Some(spinner) = self.spinner.take() {
            spinner.finish_and_clear();
        }
    }
}

/// Runs the demo and returns its exit code: 0 if all the guarantees that it demonstrates held, and
/// 1 otherwise. Without `--once`, the cluster then keeps running until Ctrl-C.
///
/// Fails if the cluster cannot be started, a step of the demo fails, the demo is interrupted, or it
/// times out with `--once`.
pub(crate) async fn run(arguments: DemoArguments, format: Format) -> anyhow::Result<u8> {
    let dir = tempfile::Builder::new().prefix("saltern-demo-").tempdir()?;
    let clock = SystemClock::new();
    let mut narrator = DemoNarrator::new(format);

    // Run the demo until it finishes, times out or is interrupted. With `--rtt` it is the
    // multi-region demo, which has its own time limit.
    let demo = start_and_demonstrate(&arguments, dir.path(), &clock, &mut narrator);
    let time_limit = if arguments.rtt.is_empty() { ONCE_TIMEOUT } else { REGIONS_TIMEOUT };
    let mut interrupt = termination_signal();
    let (outcome, mut cluster) = tokio::select! {
        result = demo => result?,
        () = timeout_if_once(arguments.once, time_limit) => {
            anyhow::bail!(
                "the demo timed out after {time_limit:?}; the machine may be overloaded, so try \
                 again with fewer --minions"
            )
        }
        _ = &mut interrupt => {
            anyhow::bail!("the demo was interrupted; all of its processes have been stopped")
        }
    };

    // Check that signing in to the web UI works, then print the report with the UI's address.
    let login = web_ui::sign_in(&cluster).await?;
    if format.is_human_readable() {
        outcome.print(&mut narrator);
        narrator.print_line("");
        narrator.print_line(&format!("Sign in to the web UI at:  {}", login.address));
        narrator.print_line(&format!("  token  {}", login.token));
        narrator.print_line(&format!("  graphs {}minions/minion-1", login.address));
        narrator.print_line(
            "  Your browser will show a certificate warning, because the cluster uses its own CA.",
        );
    } else {
        let mut document = serde_json::to_value(&outcome)?;
        document["page"] = serde_json::to_value(&login)?;
        stdio::print_line(serde_json::to_string_pretty(&document)?)?;
    }

    if !arguments.once {
        tour::print_next_steps(&cluster, &mut narrator);
        interrupt.await;
        narrator.print_line("Stopping the demo cluster.");
    }

    // Dropping the masters and minions stops their processes.
    cluster.fleet.masters.clear();
    cluster.fleet.minions.clear();
    Ok(if outcome.passed() { 0 } else { 1 })
}

/// The report of whichever variant of the demo was run.
#[derive(Debug, serde::Serialize)]
#[serde(untagged)]
enum DemoOutcome {
    /// The report on killing the leader during a burst of jobs.
    Failover(FailoverReport),
    /// The report on killing all masters of the leader's region.
    Regions(regions::RegionsReport),
}

impl DemoOutcome {
    fn print(&self, narrator: &mut DemoNarrator) {
        match self {
            Self::Failover(report) => report.print(narrator),
            Self::Regions(report) => report.print(narrator),
        }
    }

    /// Returns whether all the guarantees that the demo checks held.
    fn passed(&self) -> bool {
        match self {
            Self::Failover(report) => report.passed(),
            Self::Regions(report) => report.passed(),
        }
    }
}

/// Completes after `timeout` if `once` is set. Never completes otherwise.
async fn timeout_if_once(once: bool, timeout: Duration) {
    if once { tokio::time::sleep(timeout).await } else { std::future::pending().await }
}

/// Starts a cluster in `dir` and runs all steps of the demo on it. Returns the report and the
/// cluster, which is still running.
async fn start_and_demonstrate(
    arguments: &DemoArguments,
    dir: &std::path::Path,
    clock: &SystemClock,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<(DemoOutcome, Cluster)> {
    let started = clock.monotonic();
    let masters = usize::from(arguments.masters);

    // With `--rtt`, simulate the round-trip times between regions. Also choose a timing profile (a
    // named set of Raft heartbeat and election timeouts) that suits them.
    let geography = match arguments.rtt.as_slice() {
        [] => None,
        rtt => Some(regions::distances(&arguments.regions, rtt, masters)?),
    };

    let master_extra =
        geography.as_ref().map(|(_, profile)| format!("profile: {profile}\n")).unwrap_or_default();
    let plan = FleetPlan {
        masters,
        minions: usize::from(arguments.minions),
        regions: arguments.regions.clone(),
        distances: geography.as_ref().map(|(distances, _)| distances.clone()),
        master_extra,
        dir: dir.to_path_buf(),
        minion_extra: format!(
            "mine_functions:\n  network.ip_addrs: []\n{}",
            statistics::MINION_CONFIG
        ),
        // Make each minion apply states under its own directory instead of `/`.
        environment: [(
            "SALTERN_MINION_STATE_ROOT".into(),
            format!("{DIR_PLACEHOLDER}/{}", states::ROOT),
        )]
        .into(),
        ..FleetPlan::default()
    };

    narrator.print_line(&format!(
        "Starting a cluster of {} and {} in {}",
        plural(plan.masters, "master"),
        plural(plan.minions, "minion"),
        dir.display()
    ));

    // Start all processes, and report how long that took.
    let mut cluster = Cluster::bring_up(plan, &mut |step| narrator.show_progress(step)).await?;
    let startup_time = clock.monotonic().saturating_sub(started);
    narrator.print_line(&format!("The cluster started in {:.1} s.", startup_time.as_secs_f64()));

    // The multi-region demo replaces the usual tour.
    if geography.is_some() {
        let report = regions::demonstrate_region_loss(&mut cluster, clock, narrator).await?;
        return Ok((DemoOutcome::Regions(report), cluster));
    }

    // Show some commands, plan a state run, and apply it while the leader is killed.
    tour::run_tour(&mut cluster, narrator).await?;
    let mut states = states::StatesDemo::plan(&cluster, narrator).await?;
    let reactor = reactor::ReactorDemo::define(&cluster, narrator).await?;
    let mut report =
        failover::kill_leader_during_burst(&mut cluster, &mut states, reactor, clock, narrator)
            .await?;
    states.finish(narrator).await?;
    report.rollout = rollout::demonstrate(&mut cluster, narrator).await?;
    statistics::demonstrate(&mut cluster, narrator).await?;
    Ok((DemoOutcome::Failover(report), cluster))
}
