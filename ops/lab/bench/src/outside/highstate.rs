//! `ops/bench highstate`: measures what a highstate of 200 states costs the masters for each host.
//!
//! Each size of fleet gets a new cluster. The first highstate creates all files, and the following
//! ones change nothing. A figure counts only if the command printed every state of every host.

use super::tree::{self, Assignment, ROLES, STATES_PER_ROLE};
use super::{Directories, SwarmArguments, saltern};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::Testbed;
use crate::meter::{self, Cost};
use anyhow::{Context, ensure};
use saltern_fleet::bring_up::Cluster;
use saltern_wire::Map;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of unchanged runs on single hosts that are measured at least. A small fleet needs
/// several rounds for them.
const RUNS_MIN: usize = 300;

/// The size of the fleet for which the goal for memory was set.
const MEMORY_GOAL_MINIONS: usize = 800;

/// The command-line arguments of `ops/bench highstate`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Numbers of simulated hosts, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "100,800,3000")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=20_000))]
    minions: Vec<u16>,
    /// Number of unchanged highstates [default: enough for 300 runs on single hosts]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: Option<u16>,
    /// Time for which the idle fleet is measured, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle_seconds: u64,
    #[command(flatten)]
    swarm: SwarmArguments,
}

/// One line that `saltern run -o ndjson` prints for a state run.
#[derive(Deserialize)]
struct HostResult {
    minion: String,
    #[serde(rename = "return")]
    states: BTreeMap<String, StateResult>,
}

#[derive(Deserialize)]
struct StateResult {
    result: bool,
    comment: String,
    changes: Map,
}

/// Measures each size of fleet, and prints each figure as soon as it is known.
///
/// Fails if a cluster cannot be started, or a result is missing or not the expected one.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    for minions in &arguments.minions {
        measure_fleet(arguments, usize::from(*minions)).await?;
    }
    Ok(())
}

async fn measure_fleet(arguments: &Arguments, minions: usize) -> anyhow::Result<()> {
    let dirs = Directories::new(&arguments.swarm)?;
    let mut testbed = Testbed::start(dirs.layout(minions)).await?;
    tree::publish(&testbed.cluster, dirs.masters.path(), Assignment::All)?;
    let figure = |name: &str, value: f64, unit| {
        Figure::new(format!("{name}_{minions}"), value, unit).with_minions(minions)
    };
    let print = |figure: Figure| figure.print(arguments.swarm.output);

    eprintln!("… the first highstate, which creates every file");
    let first = highstates(&testbed.cluster, minions, 1, /* has_changes */ true).await?;
    print(figure("first_wall_s", first.seconds, "s"));
    print(figure("first_cpu_ms", first.cpu_ms / minions as f64, "ms/host"));
    print(figure("first_written_kib", first.written_kib / minions as f64, "KiB/host"));

    testbed.settle().await?;
    let wait = async {
        tokio::time::sleep(Duration::from_secs(arguments.idle_seconds)).await;
        Ok(())
    };
    let ((), idle) = meter::measure(&testbed.cluster, wait).await?;
    let idle_ms_per_s = idle.cpu_ms / idle.seconds;
    print(figure("idle_cpu_ms_per_s", idle_ms_per_s, "ms/s"));
    print(figure("idle_written_kib_per_s", idle.written_kib / idle.seconds, "KiB/s"));

    let rounds = arguments.rounds.map_or(RUNS_MIN.div_ceil(minions), usize::from);
    eprintln!("… unchanged highstates: {rounds}");
    let cost = highstates(&testbed.cluster, minions, rounds, /* has_changes */ false).await?;
    let per_host = |name, total: f64, unit| figure(name, total / (rounds * minions) as f64, unit);
    let net_cpu_ms = cost.cpu_ms - idle_ms_per_s * cost.seconds;
    let written = per_host("unchanged_written_kib", cost.written_kib, "KiB/host");
    print(figure("unchanged_wall_s", cost.seconds / rounds as f64, "s"));
    print(per_host("unchanged_cpu_ms", cost.cpu_ms, "ms/host").with_goal(LimitKind::AtMost, 3.0));
    print(per_host("unchanged_cpu_by_ticks_ms", cost.cpu_by_ticks_ms, "ms/host"));
    print(per_host("unchanged_cpu_net_of_idle_ms", net_cpu_ms, "ms/host"));
    print(written.with_goal(LimitKind::AtMost, 20.0));
    print(per_host("unchanged_stored_kib", cost.stored_kib, "KiB/host"));

    for (peak_mib, number) in cost.peak_mib.into_iter().zip(1..) {
        let peak = figure(&format!("master_{number}_peak_mib"), peak_mib, "MiB");
        let has_goal = minions == MEMORY_GOAL_MINIONS;
        print(if has_goal { peak.with_goal(LimitKind::AtMost, 250.0) } else { peak });
    }
    print(figure("first_peak_mib", first.peak_mib.into_iter().fold(0.0, f64::max), "MiB"));
    Ok(testbed.swarm.quit().await?)
}

/// Runs `rounds` highstates on all hosts, checks their results, and returns their total cost.
async fn highstates(
    cluster: &Cluster,
    minions: usize,
    rounds: usize,
    has_changes: bool,
) -> anyhow::Result<Cost> {
    let apply = |_| saltern(cluster, &["run", "*", "state.apply", "-t", "1800", "-o", "ndjson"]);
    let (outputs, cost): (Vec<String>, _) =
        meter::measure(cluster, async { (0..rounds).map(apply).collect() }).await?;

    for output in outputs {
        check_results(&output, minions, has_changes)?;
    }
    Ok(cost)
}

/// Fails unless `output` has all states of `minions` hosts, each of which has succeeded. With
/// `has_changes`, every state must report a change, and otherwise none may.
fn check_results(output: &str, minions: usize, has_changes: bool) -> anyhow::Result<()> {
    let mut hosts = BTreeSet::new();
    for line in output.lines() {
        let HostResult { minion, states } = serde_json::from_str(line)
            .with_context(|| format!("this is not the result of a state run: {line:.300}"))?;
        ensure!(states.len() == ROLES * STATES_PER_ROLE, "{minion} ran {} states", states.len());
        for (id, StateResult { result, comment, changes }) in states {
            ensure!(
                result && changes.is_empty() != has_changes,
                "{id} on {minion} has an unexpected result: {comment} {changes:?}"
            );
        }
        hosts.insert(minion);
    }

    ensure!(hosts.len() == minions, "{} of {minions} hosts have returned", hosts.len());
    Ok(())
}
