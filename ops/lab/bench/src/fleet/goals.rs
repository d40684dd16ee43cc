//! The performance goals of the fleet benchmark. They were set before anything was measured.
//!
//! Each goal is meant for a certain number of minions. A measurement with fewer minions is not
//! compared with the goal, because meeting it would prove nothing.
//!
//! A missed goal does not fail the benchmark. It is printed next to the measurement and the
//! machine's load, and the reader decides.

use crate::figure::{Figure, Goal, LimitKind};

/// A performance goal: the measurement's name, whether the limit is an upper or a lower bound, the
/// limit, and the minimum number of minions for which the goal applies.
struct Limit(&'static str, LimitKind, f64, usize);

/// The minimum number of minions on one of three masters in a full-size fleet. This is a little
/// less than a third, because rendezvous hashing does not divide minions exactly.
const THIRD_OF_FLEET: usize = 1_800;

/// The number of minions in a full-size fleet.
const FULL_FLEET: usize = 6_000;

/// The number of minions in the largest fleets of Salt that are known.
const LARGEST_FLEET: usize = 15_000;

/// The number of minions in the small workload, which is as many as stock Salt can run on one
/// machine.
const SMALL_FLEET: usize = 25;

/// The goals. Of several for one measurement, the first that applies counts.
const LIMITS: [Limit; 29] = [
    Limit("enrol_all_s", LimitKind::AtMost, 180.0, LARGEST_FLEET),
    Limit("ping_fleet_s_p99", LimitKind::AtMost, 10.0, LARGEST_FLEET),
    Limit("idle_masters_cpu_percent", LimitKind::AtMost, 15.0, FULL_FLEET),
    Limit("kib_per_minion", LimitKind::AtMost, 64.0, FULL_FLEET),
    Limit("ping_fleet_s_p99", LimitKind::AtMost, 2.0, FULL_FLEET),
    Limit("ping_elections", LimitKind::AtMost, 0.0, FULL_FLEET),
    Limit("publish_fleet_s_p99", LimitKind::AtMost, 1.0, FULL_FLEET),
    Limit("jobs_to_all_elections", LimitKind::AtMost, 0.0, FULL_FLEET),
    Limit("reattach_third_s", LimitKind::AtMost, 4.0, THIRD_OF_FLEET),
    Limit("gap_kill_attempts_per_minion", LimitKind::AtMost, 1.0, THIRD_OF_FLEET),
    Limit("gap_stop_s_max", LimitKind::AtMost, 8.0, THIRD_OF_FLEET),
    Limit("gap_stop_attempts_per_minion", LimitKind::AtMost, 1.0, THIRD_OF_FLEET),
    Limit("gap_blackhole_s_max", LimitKind::AtMost, 8.0, THIRD_OF_FLEET),
    Limit("gap_blackhole_attempts_per_minion", LimitKind::AtMost, 1.0, THIRD_OF_FLEET),
    Limit("gap_drain_attempts_per_minion", LimitKind::AtMost, 1.0, THIRD_OF_FLEET),
    Limit("drain_s", LimitKind::AtMost, 60.0, THIRD_OF_FLEET),
    Limit("restart_all_s", LimitKind::AtMost, 20.0, FULL_FLEET),
    Limit("statistics_master_cpu_percent", LimitKind::AtMost, 5.0, FULL_FLEET),
    Limit("statistics_master_mib", LimitKind::AtMost, 128.0, FULL_FLEET),
    Limit("page_home_ms_max", LimitKind::AtMost, 300.0, FULL_FLEET),
    Limit("page_hosts_ms_max", LimitKind::AtMost, 300.0, FULL_FLEET),
    Limit("page_host_ms_p50", LimitKind::AtMost, 50.0, FULL_FLEET),
    Limit("cli_ping_1_ms", LimitKind::AtMost, 50.0, SMALL_FLEET),
    Limit("cli_ping_10_ms", LimitKind::AtMost, 100.0, SMALL_FLEET),
    Limit("cli_ping_25_ms", LimitKind::AtMost, 150.0, SMALL_FLEET),
    Limit("minion_rss_mib", LimitKind::AtMost, 12.0, SMALL_FLEET),
    Limit("minion_start_s", LimitKind::AtMost, 0.3, SMALL_FLEET),
    Limit("returns_acked_per_s", LimitKind::AtLeast, 1_000.0, SMALL_FLEET),
    Limit("stock_frozen_answered_s", LimitKind::AtMost, 10.0, 1),
];

/// The factor by which Saltern should outperform stock Salt, by the name of the measurement.
const RATIOS: [(&str, f64); 3] =
    [("cli_ping_25_ms", 20.0), ("minion_rss_mib", 6.0), ("stock_apply_cpu_ms", 10.0)];

/// Returns `figure` with its performance goal attached, if a goal applies to its number of minions.
/// A measurement of another product is judged by its ratio to Saltern.
pub fn with_goal(figure: Figure) -> Figure {
    let aim = if figure.peer.is_some() {
        let ratio = RATIOS.iter().find(|(name, _)| *name == figure.name);
        ratio
            .zip(figure.ratio)
            .map(|((_, limit), ratio)| Goal::new(LimitKind::AtLeast, *limit, ratio))
    } else {
        let minions = figure.minions.unwrap_or(0);
        let limit = LIMITS.iter().find(|limit| limit.0 == figure.name && minions >= limit.3);
        limit.map(|Limit(_, side, limit, _)| Goal::new(*side, *limit, figure.value))
    };
    Figure { aim, ..figure }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `figure` meets its goal, or `None` if no goal applies.
    fn meets_goal(figure: Figure) -> Option<bool> {
        with_goal(figure).aim.map(|aim| aim.kept)
    }

    #[test]
    fn a_goal_applies_only_to_a_large_enough_fleet() {
        let ping =
            |value, minions| Figure::new("ping_fleet_s_p99", value, "s").with_minions(minions);
        assert_eq!(
            [
                meets_goal(ping(1.9, 6_000)),
                meets_goal(ping(2.1, 6_000)),
                meets_goal(ping(2.1, 300))
            ],
            [Some(true), Some(false), None]
        );
        assert_eq!(
            meets_goal(Figure::new("attach_per_s", 1.0, "minions/s").with_minions(6_000)),
            None,
            "it has no limit"
        );
    }

    #[test]
    fn a_peer_is_judged_by_the_ratio() {
        let peer = |ours| {
            Figure::new("cli_ping_25_ms", 4_000.0, "ms").with_minions(25).of_peer("salt", ours)
        };
        assert_eq!(
            [meets_goal(peer(80_000.0)), meets_goal(peer(76_000.0))],
            [Some(true), Some(false)]
        );
    }
}
