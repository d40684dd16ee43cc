//! `ops/bench idle`: measures the resources that each of three masters uses while eight minions are
//! attached and nothing happens.

use super::figure::Figure;
use super::threads::ThreadCounters;
use super::{MINIONS, Output};
use anyhow::Context;
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::time::Duration;

/// The pause before measuring starts. Right after start-up, masters probe each other often, and
/// minions open spare sessions to other masters for failover.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(15);

/// The command-line arguments of `ops/bench idle`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Json)]
    pub output: Output,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
}

/// Measures and prints each idle master's CPU usage, its memory (proportional set size), and its
/// wake-ups per second by thread name.
///
/// Fails if the cluster cannot be started or a master exits.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let plan = FleetPlan {
        masters: 3,
        minions: MINIONS,
        dir: dir.path().to_path_buf(),
        ..FleetPlan::default()
    };
    let cluster = Cluster::bring_up(plan, &mut |progress| eprintln!("… {progress}")).await?;
    let masters: Vec<_> =
        cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref()).collect();
    tokio::time::sleep(SETTLE_TIME).await;

    eprintln!("… doing nothing for {} s", arguments.seconds);
    let clock = SystemClock::new();
    let before: Vec<_> = masters.iter().map(|master| ThreadCounters::read([master.id()])).collect();
    tokio::time::sleep(Duration::from_secs(arguments.seconds)).await;

    for ((master, before), number) in masters.iter().zip(before).zip(1..) {
        let print = |name: &str, value, unit| {
            Figure::new(format!("idle_{number}_{name}"), value, unit).print(arguments.output)
        };
        let used = ThreadCounters::read([master.id()]).since(&before);

        // The clock counts from its creation, just before the idle period.
        let seconds = clock.monotonic().as_secs_f64();
        let cpu_time = Duration::from_nanos(used.values().map(|usage| usage.cpu_ns).sum());
        print("cpu_percent", 100.0 * cpu_time.as_secs_f64() / seconds, "%");
        print("pss_mib", master.memory_kib().context("a master has ended")? as f64 / 1024.0, "MiB");
        for (thread, usage) in used {
            print(&format!("wakeups_{thread}"), usage.switches as f64 / seconds, "1/s");
        }
    }

    Ok(())
}
