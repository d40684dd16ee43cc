//! Measures for how long writes stop, and minions have no master, when a master dies or freezes.

use super::figure::Figure;
use anyhow::Context;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::probe::{FailoverProbe, attached_to, leader_of};
use saltern_wire::io::Clock;
use std::time::Duration;

/// The longest time to wait for minions to reconnect to another master after theirs has failed. A
/// minion that has not reconnected by then counts as having been without a master for this long.
const MOVE_TIMEOUT: Duration = Duration::from_secs(40);

/// The fault that is injected into a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the master with SIGKILL.
    Kill,
    /// Suspends the master with SIGSTOP.
    Freeze,
}

/// Kills the leader `rounds` times and measures the longest gap between two acknowledged writes in
/// each round. Returns the median and the maximum, in milliseconds.
///
/// Fails if there is no leader or the killed master does not rejoin.
pub async fn leader_killed(
    cluster: &mut Cluster,
    clock: &(impl Clock + Clone),
    rounds: u32,
) -> anyhow::Result<Vec<Figure>> {
    let mut gaps = Vec::new();
    for _ in 0..rounds {
        let leader = leader_of(cluster).await?;
        let survivors = others(cluster, leader);
        let probe = FailoverProbe::start(cluster, &survivors, &Default::default(), clock);
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.fleet.masters[leader].process.take().context("the leader runs")?.kill();

        // Keep probing until well after a new leader must have been elected. The probe measures the
        // gap itself, so the length of this pause does not affect the result.
        tokio::time::sleep(Duration::from_secs(4)).await;
        gaps.push(probe.end().await.longest_gap.as_secs_f64() * 1e3);
        restart(cluster, leader).await?;
    }

    Ok(vec![
        Figure::new("gap_kill_ms_p50", percentile(gaps.clone(), 50), "ms"),
        Figure::new("gap_kill_ms_max", percentile(gaps, 100), "ms"),
    ])
}

/// Kills or freezes the master with the most minions `rounds` times, and measures how long each of
/// its minions takes to attach to another master. Returns the median and the 99th percentile, in
/// milliseconds.
///
/// Fails if no minion is attached or the cluster does not recover between rounds.
pub async fn minion_moved(
    cluster: &mut Cluster,
    clock: &(impl Clock + Clone),
    fault: Fault,
    rounds: u32,
) -> anyhow::Result<Vec<Figure>> {
    let mut gaps = Vec::new();
    for _ in 0..rounds {
        // A master that has just restarted learns from its peers where the minions are.
        for master in 0..cluster.fleet.masters.len() {
            cluster.wait_for_connected(master, cluster.fleet.minions.len()).await?;
        }

        let victim = busiest(cluster).await?;
        let survivors = others(cluster, victim);
        let orphaned = attached_to(cluster, survivors[0], victim).await?;
        let probe = FailoverProbe::start(cluster, &survivors, &orphaned, clock);
        let fault_at = clock.monotonic();

        let process = cluster.fleet.masters[victim].process.take().context("the master runs")?;
        match fault {
            Fault::Kill => process.kill(),
            Fault::Freeze => {
                process.freeze();
                cluster.fleet.masters[victim].process = Some(process);
            }
        }

        // Measure each minion's gap. A minion that never moves counts with the full timeout.
        let observed = probe.wait_for_moves(MOVE_TIMEOUT).await;
        for minion in &orphaned {
            let moved_at = observed.moves.get(minion).copied().unwrap_or(fault_at + MOVE_TIMEOUT);
            gaps.push(moved_at.saturating_sub(fault_at).as_secs_f64() * 1e3);
        }

        // Restore the cluster for the next round.
        match fault {
            Fault::Kill => restart(cluster, victim).await?,
            Fault::Freeze => {
                cluster.fleet.masters[victim].process.as_ref().context("it was frozen")?.thaw();
                cluster.wait_for_voters(cluster.fleet.masters.len()).await?;
            }
        }
    }

    let name = match fault {
        Fault::Kill => "minion_gap_kill_ms",
        Fault::Freeze => "minion_gap_freeze_ms",
    };
    Ok(vec![
        Figure::new(format!("{name}_p50"), percentile(gaps.clone(), 50), "ms"),
        Figure::new(format!("{name}_p99"), percentile(gaps, 99), "ms"),
    ])
}

/// Returns the indexes of all masters except `number`.
fn others(cluster: &Cluster, number: usize) -> Vec<usize> {
    (0..cluster.fleet.masters.len()).filter(|other| *other != number).collect()
}

/// Returns the index of the master with the most minions. Fails if no minion is attached.
async fn busiest(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut busiest = (0, 0);
    for number in 0..cluster.fleet.masters.len() {
        let count = attached_to(cluster, 0, number).await?.len();
        if count > busiest.1 {
            busiest = (number, count);
        }
    }

    anyhow::ensure!(busiest.1 > 0, "no minion is attached anywhere");
    Ok(busiest.0)
}

async fn restart(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    cluster.fleet.start_master(number)?;
    cluster.wait_for_voters(cluster.fleet.masters.len()).await?;
    Ok(())
}
