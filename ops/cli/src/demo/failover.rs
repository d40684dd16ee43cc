//! The failover part of the demo: submits a burst of jobs and kills the leader with `kill -9`
//! halfway through.
//!
//! Every start of a job creates a file on this machine, so executions are counted on disk
//! independently of what the cluster reports. Probes on the surviving masters measure how long
//! writes pause, and how long the leader's minions take to reconnect.

use super::reactor::ReactorDemo;
use super::report::FailoverReport;
use super::states::{StatesDemo, Terminal};
use super::{DemoNarrator, schedule};
use anyhow::Context;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::burst::Burst;
use saltern_fleet::measure::{load, percentile};
use saltern_fleet::probe::{FailoverObservations, FailoverProbe, attached_to, leader_of};
use saltern_wire::io::Clock;
use saltern_wire::text::plural;
use std::time::Duration;

/// The minimum number of returns that the burst must produce. It determines the number of jobs.
const RETURNS_MIN: usize = 120;

/// The maximum time to wait for all returns to be recorded after the leader was killed.
const RETURNS_TIMEOUT: Duration = Duration::from_secs(25);

/// The maximum time to wait for a follower to apply the returns that another master already has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The run time of each job in the burst, in seconds.
const JOB_SECONDS: f64 = 0.2;

/// The pause between submitting two jobs of the burst.
const JOB_PAUSE: Duration = Duration::from_millis(60);

/// Submits a burst of jobs and kills the leader halfway through. Just before the kill, it starts
/// the Salt state run that `states` has prepared, and sends the events for `reactor`. Returns a
/// report on lost and duplicated returns and reactions, and on the length of the outage.
///
/// Fails if the cluster has only one master, or if a request to the surviving masters fails.
pub(crate) async fn kill_leader_during_burst(
    cluster: &mut Cluster,
    states: &mut StatesDemo,
    mut reactor: ReactorDemo,
    clock: &(impl Clock + Clone),
    narrator: &mut DemoNarrator,
) -> anyhow::Result<FailoverReport> {
    let minion_count = cluster.fleet.minions.len();
    let job_count = RETURNS_MIN.div_ceil(minion_count).max(4);

    // Find the leader, the masters that will survive it, and the minions that will have to
    // reconnect.
    let leader = leader_of(cluster).await?;
    let survivors: Vec<usize> =
        (0..cluster.fleet.masters.len()).filter(|index| *index != leader).collect();
    anyhow::ensure!(
        !survivors.is_empty(),
        "cannot demonstrate a failover with a single master; pass --masters 3 or more"
    );
    let orphaned = attached_to(cluster, survivors[0], leader).await?;

    // Each execution of a job leaves a file in the directory `starts`, which reveals duplicates.
    let mut burst =
        Burst::new(&cluster.fleet.masters[leader].dir.with_file_name("starts"), JOB_SECONDS)?;

    narrator.print_line("");
    narrator.print_line(&format!(
        // "The plan" is the state run that `states` has prepared.
        "Next: {job_count} jobs on {} each, and the plan. The leader, {}, will be killed halfway \
         through.",
        plural(minion_count, "minion"),
        cluster.fleet.masters[leader].name.as_str()
    ));

    // Measure in the background how long writes pause and when the leader's minions reconnect.
    let probe = FailoverProbe::start(cluster, &survivors, &orphaned, clock);

    // Submit the jobs. Halfway through, start applying the plan and kill the leader.
    let mut client = cluster.client_of(&survivors);
    let mut killed_at = None;
    for index in 0..job_count {
        if index == job_count / 2 {
            states.start_applying(narrator).await?;
            reactor.send_events(&client, narrator).await?;
            let process = cluster.fleet.masters[leader].process.take().context(
                "cannot kill the demo's leader because it is not running; this is a bug",
            )?;
            narrator.print_line(&format!(
                "kill -9 {} ({})",
                process.id(),
                cluster.fleet.masters[leader].name.as_str()
            ));
            killed_at = Some(clock.monotonic());
            process.kill();
        }

        burst.submit(&mut client).await?;
        tokio::time::sleep(JOB_PAUSE).await;
    }

    let killed_at = killed_at.context("the demo did not kill the leader; this is a bug")?;

    narrator.show_progress("waiting for every return");
    burst.settle(&mut client, RETURNS_TIMEOUT).await?;
    let FailoverObservations { longest_gap: write_gap, moves } = probe.end().await;

    // A minion that never reconnected is counted with the full timeout.
    let reconnect_ms = orphaned.iter().map(|minion| {
        let reconnected_at = moves.get(minion).copied().unwrap_or(killed_at + RETURNS_TIMEOUT);
        reconnected_at.saturating_sub(killed_at).as_secs_f64() * 1e3
    });
    let reconnect_ms: Vec<f64> = reconnect_ms.collect();

    // Count the returns on each surviving master separately, to check that they agree.
    let mut tallies = Vec::new();
    for index in &survivors {
        let mut client = cluster.client(*index);
        burst.settle(&mut client, CATCH_UP_TIMEOUT).await?;
        tallies.push(burst.tally(&mut client).await?);
    }

    let reactions = reactor.finish(&mut client, narrator).await?;
    let schedule = schedule::finish(&Terminal::of(cluster)?, &mut client, narrator).await?;

    Ok(FailoverReport {
        masters: cluster.fleet.masters.len(),
        minions: minion_count,
        jobs: job_count,
        targeted: tallies[0].targeted,
        returned: tallies[0].returned,
        duplicates: tallies[0].doubled.len(),
        lost: tallies[0].lost.len(),
        identical: tallies.iter().all(|tally| tally.agrees_with(&tallies[0])),
        write_gap_ms: write_gap.as_secs_f64() * 1e3,
        minion_gap_ms_p99: percentile(reconnect_ms, 99),
        minions_moved: orphaned.len(),
        reactions,
        schedule,
        rollout: None,
        load: load(),
    })
}
