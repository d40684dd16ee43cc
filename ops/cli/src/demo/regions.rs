//! The multi-region demo: `saltern demo --regions eu,us,ap --rtt 80,150,220`.
//!
//! All masters run on this machine, behind a relay that delays the traffic between regions. The
//! demo has four steps:
//!
//! 1. Show the leader, the round-trip times, and the latency of a write from each region.
//! 2. Request a forecast for the loss of the leader's region.
//! 3. Kill all masters of that region.
//! 4. Measure how long writes paused, find the new leader, and measure write latency again.
//!
//! The report shows the measured pause next to the predicted one, and states plainly if the
//! forecast was wrong.

use super::DemoNarrator;
use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ShowClusterStatus, ShowForecast};
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{Answer, ClusterStatus, Forecast};
use saltern_client::ClientError;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::{load, percentile};
use saltern_fleet::probe::{WriteProbe, write};
use saltern_fleet::relay::Distances;
use saltern_model::profile::Profile;
use saltern_wire::io::Clock;
use saltern_wire::text::plural;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of writes whose median is reported as a region's write latency. With nine, a few
/// writes that a busy machine slows down do not distort the result.
const WRITES_PER_MEASUREMENT: usize = 9;

/// The maximum time to wait for the masters to measure the round-trip times of all their links.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of milliseconds by which the measured pause in writes after the loss of a region may
/// exceed the predicted pause, to allow for a busy machine.
const FORECAST_TOLERANCE_MS: u64 = 1_500;

/// Converts the `--regions` and `--rtt` arguments into the delays to simulate between regions, and
/// the fastest Raft timing profile that tolerates them.
///
/// Fails unless there is one round-trip time per pair of regions, at least one master per region,
/// and a profile that supports the longest round trip.
pub(crate) fn distances(
    regions: &[String],
    round_trips_ms: &[u64],
    masters: usize,
) -> anyhow::Result<(Distances, Profile)> {
    let round_trips: Vec<Duration> =
        round_trips_ms.iter().copied().map(Duration::from_millis).collect();
    let distances = Distances::between(regions, &round_trips)
        .map_err(|error| anyhow::anyhow!("invalid --rtt: {error}"))?;

    anyhow::ensure!(
        masters >= regions.len(),
        "cannot spread {} over {} regions; start more masters with --masters, or list fewer \
         regions with --regions",
        plural(masters, "master"),
        regions.len()
    );

    let longest_us = round_trips_ms.iter().max().copied().unwrap_or(0) * 1_000;
    let profile = Profile::fastest_for(longest_us).with_context(|| {
        let max_ms = Profile::Geo.round_trip_us_max() / 1_000;
        format!(
            "invalid --rtt: a round-trip time of {} ms exceeds the limit of {max_ms} ms",
            longest_us / 1_000
        )
    })?;

    Ok((distances, profile))
}

/// The measurements of the multi-region demo, before and after the leader's region was killed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RegionsReport {
    /// The region of each master, in the order of the masters.
    pub regions: Vec<String>,
    /// The Raft timing profile that the masters used.
    pub profile: Profile,
    /// The leader's region before the demo killed all masters in it.
    pub leader_region: String,
    /// The median latency of a write through a master of each region, in milliseconds.
    pub write_ms: BTreeMap<String, f64>,
    /// The cluster's forecast for the loss of the leader's region.
    pub forecast: Forecast,
    /// The longest time between two acknowledged writes around the loss of the region, in
    /// milliseconds.
    pub write_gap_ms: f64,
    /// The region of the new leader, after the old leader's region was killed.
    pub leader_region_after: String,
    /// The median latency of a write through a master of each surviving region, in milliseconds.
    pub write_ms_after: BTreeMap<String, f64>,
    /// The machine's one-minute load average when the report was made.
    pub load: f64,
}

impl RegionsReport {
    /// Returns whether the forecast came true. Writes must have resumed within the predicted time
    /// (plus a tolerance for a busy machine), under a leader in another region that the forecast
    /// named as a candidate.
    pub fn passed(&self) -> bool {
        let Some((_, max_gap_ms)) = self.forecast.write_gap_ms else { return false };
        let leader_was_predicted = self
            .forecast
            .after
            .candidates
            .iter()
            .any(|candidate| candidate.region == self.leader_region_after);
        self.write_gap_ms <= (max_gap_ms + FORECAST_TOLERANCE_MS) as f64
            && leader_was_predicted
            && self.leader_region_after != self.leader_region
    }

    /// Prints the predicted and the measured pause in writes, and whether the forecast was right.
    pub fn print(&self, narrator: &mut DemoNarrator) {
        let (from, to) = self.forecast.write_gap_ms.unwrap_or_default();
        narrator.print_line("");

        narrator.print_line(&format!(
            "Predicted pause in writes: {:.1} to {:.1} s. Measured: {:.1} s. The leader is now in \
             {}. Load average: {:.1}.",
            from as f64 / 1e3,
            to as f64 / 1e3,
            self.write_gap_ms / 1e3,
            self.leader_region_after,
            self.load
        ));

        narrator.print_line(if self.passed() {
            "The forecast was correct."
        } else {
            "THE FORECAST WAS WRONG: see the figures above."
        });
    }
}

/// Runs the multi-region demo on `cluster`. Measures write latency, kills all masters in the
/// leader's region, and returns a report that compares the effect with the cluster's forecast.
///
/// Fails if the masters do not measure their links in time, the other regions would have no
/// majority, or a request fails.
pub(crate) async fn demonstrate_region_loss(
    cluster: &mut Cluster,
    clock: &(impl Clock + Clone),
    narrator: &mut DemoNarrator,
) -> anyhow::Result<RegionsReport> {
    // Show the leader, the distance to each master, and the write latency from each region.
    narrator.show_progress("measuring the latency between the masters");
    let status = wait_until_links_are_measured(cluster).await?;

    // The timing profile is the named set of Raft timeouts that the cluster uses.
    let profile = status
        .timing
        .as_ref()
        .map(|timing| timing.timing)
        .context("the demo's masters did not report their timing profile; this is a bug")?;
    let leader_region_before = region_of_leader(cluster, &status)?;
    narrator.print_line("");
    narrator.print_line(&format!(
        "The leader is in {}, and the timing profile is {profile}. Round-trip times from {}:",
        leader_region_before, cluster.fleet.masters[0].name
    ));

    for member in &status.members {
        let round_trip_text = member
            .round_trip
            .map_or_else(|| "-".into(), |link| format!("{} ms", link.p50_us / 1_000));
        narrator.print_line(&format!(
            "  {:<10} {:<6} {:<9} {round_trip_text}",
            member.name, member.region, member.role
        ));
    }

    let all: Vec<usize> = (0..cluster.fleet.masters.len()).collect();
    let write_ms = measure_write_latency(cluster, &all, clock, narrator).await?;

    // Show what the cluster predicts for the loss of the leader's region.
    let forecast = forecast_region_loss(cluster, &leader_region_before).await?;
    narrator.print_line("");
    narrator
        .print_line(&format!("$ saltern cluster forecast --lose region:{leader_region_before}"));

    // The forecast gives a range for the pause in writes, or none if the quorum would be lost.
    let (gap_min_ms, gap_max_ms) = forecast.write_gap_ms.with_context(|| {
        format!(
            "the cluster would have no quorum without region {leader_region_before}; list more \
             --regions, so that no region has half of the masters or more"
        )
    })?;

    narrator.print_line(&format!(
        "  writes would pause for {:.1} to {:.1} s, then:",
        gap_min_ms as f64 / 1e3,
        gap_max_ms as f64 / 1e3
    ));

    for candidate in &forecast.after.candidates {
        let commit = candidate
            .commit_us
            .map_or_else(|| "an unknown time".into(), |us| format!("{} ms", us / 1_000));
        narrator.print_line(&format!(
            "  {} could become the leader and commit writes in {commit}",
            candidate.name
        ));
    }

    // Kill that region's masters while a probe keeps writing through the others.
    let lost: Vec<usize> = all
        .iter()
        .copied()
        .filter(|index| cluster.fleet.masters[*index].region == leader_region_before)
        .collect();
    let survivors: Vec<usize> = all.iter().copied().filter(|index| !lost.contains(index)).collect();
    let probe = WriteProbe::start(cluster.client_of(&survivors), clock.clone());
    probe.wait_for_writes(1).await?;
    narrator.print_line("");
    narrator.print_line(&format!(
        "Simulating the loss of region {leader_region_before}: kill -9 of {}",
        plural(lost.len(), "master")
    ));
    for index in &lost {
        if let Some(process) = cluster.fleet.masters[*index].process.take() {
            process.kill();
        }
    }

    // Once 20 more writes have succeeded, stop the probe and take its longest pause.
    let writes_before_loss = probe.written();
    probe.wait_for_writes(writes_before_loss + 20).await?;
    let write_gap_ms = probe.end().await.as_secs_f64() * 1e3;

    // Find the new leader and measure the write latency again.
    let status: Answer<ClusterStatus> =
        cluster.client(survivors[0]).send(ShowClusterStatus.consistent()).await?;
    let leader_region_after = region_of_leader(cluster, &status.value)?;
    let write_ms_after = measure_write_latency(cluster, &survivors, clock, narrator).await?;
    Ok(RegionsReport {
        regions: cluster.fleet.masters.iter().map(|master| master.region.clone()).collect(),
        profile,
        leader_region: leader_region_before,
        write_ms,
        forecast,
        write_gap_ms,
        leader_region_after,
        write_ms_after,
        load: load(),
    })
}

/// Waits until the masters have measured the round-trip times between them often enough to predict
/// the effect of losing the leader's region. Returns the first master's cluster status.
async fn wait_until_links_are_measured(cluster: &Cluster) -> anyhow::Result<ClusterStatus> {
    let poll = async {
        loop {
            // Get the status and the leader's region. An error only means that it is too early.
            let leader = match cluster.client(0).send(ShowClusterStatus).await {
                Ok(status) => region_of_leader(cluster, &status.value)
                    .ok()
                    .map(|leader| (status.value, leader)),
                Err(_) => None,
            };

            // The forecast is complete once it has a commit latency for every possible next leader.
            if let Some((status, leader)) = leader
                && let Ok(forecast) = forecast_region_loss(cluster, &leader).await
                && forecast.after.candidates.iter().all(|candidate| candidate.commit_us.is_some())
            {
                // Require five samples for every master but the one that reports the status.
                let measured_links = status
                    .members
                    .iter()
                    .filter(|member| member.round_trip.is_some_and(|link| link.count >= 5))
                    .count();
                if measured_links + 1 >= status.members.len() {
                    return status;
                }
            }

            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };

    tokio::time::timeout(MEASUREMENT_TIMEOUT, poll).await.context(
        "timed out waiting for the demo's masters to measure the latency between them; the machine \
         may be overloaded, so try again",
    )
}

fn region_of_leader(cluster: &Cluster, status: &ClusterStatus) -> anyhow::Result<String> {
    let leader = status
        .leader
        .as_ref()
        .context("the demo cluster has no leader; the machine may be overloaded, so try again")?;
    let master = cluster.fleet.masters.iter().find(|master| master.name == *leader);
    master
        .map(|master| master.region.clone())
        .context("the leader is not one of the demo's masters; this is a bug")
}

/// Requests the first master's forecast of what would happen if `region` were lost.
///
/// Fails if the request fails.
pub async fn forecast_region_loss(
    cluster: &Cluster,
    region: &str,
) -> Result<Forecast, ClientError> {
    let query = ForecastQuery { lose: format!("region:{region}") };
    let response = cluster.client(0).send(ShowForecast.query(&query)).await?;
    Ok(response.value)
}

/// Measures, prints and returns the median write latency of each region, in milliseconds. The
/// writes go through the first of `masters` (indexes into the fleet) in each region.
async fn measure_write_latency(
    cluster: &Cluster,
    masters: &[usize],
    clock: &impl Clock,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<BTreeMap<String, f64>> {
    let mut by_region = BTreeMap::new();
    narrator.print_line("");

    for index in masters {
        let master = &cluster.fleet.masters[*index];
        if by_region.contains_key(&master.region) {
            continue;
        }

        narrator.show_progress(&format!("writing through {}", master.name));
        let mut client = cluster.client(*index);

        // The first write also opens the connection, so it is not timed.
        write(&mut client).await?;
        let mut times = Vec::new();
        for _ in 0..WRITES_PER_MEASUREMENT {
            let began = clock.monotonic();
            write(&mut client).await?;
            times.push(clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3);
        }

        let median = percentile(times, 50);
        narrator.print_line(&format!(
            "  a write through {:<10} ({}): {median:.0} ms",
            master.name, master.region
        ));
        by_region.insert(master.region.clone(), median);
    }

    Ok(by_region)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    #[test]
    fn profile_is_chosen_by_the_longest_round_trip() {
        let chosen =
            |rtt: &[u64]| distances(&regions("eu,us,ap"), rtt, 3).map(|(_, profile)| profile);
        assert_eq!(chosen(&[80, 150, 220]).expect("fits"), Profile::Geo);
        assert_eq!(chosen(&[2, 3, 40]).expect("fits"), Profile::Metro);
        assert_eq!(chosen(&[0, 1, 2]).expect("fits"), Profile::Lan);
        let refused = chosen(&[80, 150, 300]).expect_err("too far").to_string();
        assert!(refused.contains("300 ms exceeds the limit of 250 ms"), "{refused}");
    }

    #[test]
    fn too_few_round_trips_or_masters_give_clear_errors() {
        let refused = distances(&regions("eu,us,ap"), &[80, 150], 3)
            .expect_err("a round trip is missing")
            .to_string();
        assert!(refused.contains("specify one for each of eu-us, eu-ap, us-ap"), "{refused}");
        let refused =
            distances(&regions("eu,us,ap"), &[80, 150, 220], 2).expect_err("too few").to_string();
        assert!(refused.contains("cannot spread 2 masters over 3 regions"), "{refused}");
    }
}
