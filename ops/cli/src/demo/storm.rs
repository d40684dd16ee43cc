//! A burst of jobs, and the leader killed with -9 in the middle of it.
//!
//! Each job makes one file per start on this machine, so that starts are counted on the disk and
//! not believed; each write and each minion's whereabouts are watched through the masters that
//! survive.

use super::Voice;
use super::report::Report;
use super::states::States;
use anyhow::Context;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::burst::Burst;
use saltern_lab::measure::{load, percentile};
use saltern_lab::probe::{FailoverProbe, Seen, attached_to, leader_of};
use saltern_wire::io::Clock;
use std::time::Duration;

/// Returns that the burst is worth at least.
const RETURNS_MIN: usize = 120;

/// How long everything may take to be recorded after the leader's death.
const PATIENCE: Duration = Duration::from_secs(25);

/// How long a follower may take to apply what another master has.
const CATCH_UP: Duration = Duration::from_secs(2);

/// How long each job of the burst runs, in seconds.
const JOB_SECONDS: f64 = 0.2;

/// Pause between two jobs of the burst.
const JOB_PAUSE: Duration = Duration::from_millis(60);

/// Runs the burst and says what came of it.
pub async fn rage(
    cluster: &mut Cluster,
    states: &mut States,
    clock: &(impl Clock + Clone),
    voice: &mut Voice,
) -> anyhow::Result<Report> {
    let minions = cluster.fleet.minions.len();
    let count = RETURNS_MIN.div_ceil(minions).max(4);
    let leader = leader_of(cluster).await?;
    let survivors: Vec<usize> =
        (0..cluster.fleet.masters.len()).filter(|number| *number != leader).collect();
    anyhow::ensure!(
        !survivors.is_empty(),
        "a single master leaves no survivor; start at least three"
    );
    let orphaned = attached_to(cluster, survivors[0], leader).await?;
    let mut burst =
        Burst::new(&cluster.fleet.masters[leader].dir.with_file_name("starts"), JOB_SECONDS)?;

    voice.say("");
    voice.say(&format!(
        "Now {count} jobs of {minions} returns each, and the plan; \
         {} leads and dies in the middle.",
        cluster.fleet.masters[leader].name.as_str()
    ));
    let watch = FailoverProbe::start(cluster, &survivors, &orphaned, clock);

    let mut client = cluster.client_of(&survivors);
    let mut died = None;
    for number in 0..count {
        if number == count / 2 {
            states.begin(voice).await?;
            let process =
                cluster.fleet.masters[leader].process.take().context("the leader was running")?;
            voice.say(&format!(
                "kill -9 {} ({})",
                process.id(),
                cluster.fleet.masters[leader].name.as_str()
            ));
            died = Some(clock.monotonic());
            process.kill();
        }

        burst.submit(&mut client).await?;
        tokio::time::sleep(JOB_PAUSE).await;
    }

    let died = died.context("the leader was killed")?;

    voice.wait("waiting for every return");
    burst.settle(&mut client, PATIENCE).await?;
    let Seen { longest_gap: gap, moves } = watch.end().await;
    let gaps = orphaned.iter().map(|minion| {
        let back = moves.get(minion).copied().unwrap_or(died + PATIENCE);
        back.saturating_sub(died).as_secs_f64() * 1e3
    });
    let gaps: Vec<f64> = gaps.collect();
    let mut tallies = Vec::new();
    for number in &survivors {
        let mut client = cluster.client(*number);
        burst.settle(&mut client, CATCH_UP).await?;
        tallies.push(burst.tally(&mut client).await?);
    }

    Ok(Report {
        masters: cluster.fleet.masters.len(),
        minions,
        jobs: count,
        targeted: tallies[0].targeted,
        returned: tallies[0].returned,
        duplicates: tallies[0].doubled.len(),
        lost: tallies[0].lost.len(),
        identical: tallies.iter().all(|tally| tally.agrees_with(&tallies[0])),
        write_gap_ms: gap.as_secs_f64() * 1e3,
        minion_gap_ms_p99: percentile(gaps, 99),
        minions_moved: orphaned.len(),
        load: load(),
    })
}
