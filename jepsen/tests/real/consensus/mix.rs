//! Short runs of the Jepsen mixes (named sets of workloads and faults), with each master on its own
//! network host. Each test runs `saltern-jepsen real` as a user would. `jepsen/campaign` is the
//! long form.
//!
//! On a machine that allows no namespaces or mounts, these tests are skipped.

use std::process::Command;

/// The time for which the clients of one Jepsen run are active, in seconds. Start-up and the final
/// reads take extra time.
const SECONDS: u32 = 30;

/// The exit code of `saltern-jepsen` on a machine that lacks what a run needs.
const EXIT_UNAVAILABLE: i32 = 69;

/// Skips the test if this machine cannot provide virtual hosts and their disks. A run that could
/// not start for any other reason has to fail.
fn skip_unless_probe_passes() {
    let mut probe = Command::new(env!("CARGO_BIN_EXE_saltern-jepsen"));
    let output = probe.args(["real", "--probe"]).output().expect("the probe runs");
    if output.status.code() == Some(EXIT_UNAVAILABLE) {
        let stdout = String::from_utf8_lossy(&output.stdout);
        let reason = stdout.lines().next().unwrap_or_default().trim_start_matches("skipped: ");
        saltern_skip::skip(format!("it needs virtual hosts and disks: {reason}"));
    }
}

/// Runs `mix`, a named combination of workloads and faults, on real processes, and asserts that its
/// verdict is `pass`.
fn assert_mix_passes(mix: &str, seed: u32, extra_args: &[&str]) {
    passing_summary(mix, seed, SECONDS, extra_args);
}

/// Runs `mix` for this number of `seconds`, asserts that it passes, and returns its summary.
fn passing_summary(mix: &str, seed: u32, seconds: u32, extra_args: &[&str]) -> serde_json::Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-jepsen"));
    command
        .args([
            "real",
            "--mix",
            mix,
            "--seed",
            &seed.to_string(),
            "--seconds",
            &seconds.to_string(),
        ])
        .args(extra_args);
    let output = command.output().expect("the program that cargo built runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    println!("{stdout}");
    if output.status.code() == Some(EXIT_UNAVAILABLE) {
        skip_unless_probe_passes();
    }
    assert!(output.status.success(), "{mix}: {}\n{stderr}", output.status);

    let summary: serde_json::Value =
        serde_json::from_str(stdout.lines().last().unwrap_or_default()).expect("a summary");
    assert_eq!(summary["verdict"], "pass", "{stderr}");
    summary
}

/// The tests that need network namespaces.
mod on_hosts_of_their_own {
    use super::{assert_mix_passes, passing_summary};

    #[test]
    fn what_was_acknowledged_survives_leaders_that_die_again_and_again() {
        assert_mix_passes("failover", 1, &[]);
    }

    #[test]
    fn what_was_acknowledged_survives_partitions_of_every_shape() {
        assert_mix_passes("partitions", 2, &[]);
    }

    #[test]
    fn quic_minions_follow_leaders_that_die_again_and_again() {
        assert_mix_passes("failover", 12, &["--masters", "3", "--transport", "quic"]);
    }

    #[test]
    fn a_mixed_fleet_follows_leaders_that_die_again_and_again() {
        assert_mix_passes("failover", 13, &["--masters", "3", "--transport", "mixed"]);
    }

    #[test]
    fn a_mixed_fleet_runs_jobs_under_partitions_of_every_shape() {
        assert_mix_passes("partitions", 14, &["--transport", "mixed"]);
    }

    #[test]
    fn jobs_start_once_and_return_under_kills_and_power_loss() {
        assert_mix_passes("kills", 3, &["--power"]);
    }

    #[test]
    fn a_crash_at_any_fault_point_loses_and_duplicates_nothing() {
        assert_mix_passes("crashes", 7, &["--masters", "3"]);
    }

    #[test]
    fn power_loss_loses_no_acknowledged_write() {
        assert_mix_passes("blackouts", 8, &["--masters", "3"]);
    }

    #[test]
    fn pushes_survive_power_loss_and_the_replacement_of_masters() {
        assert_mix_passes("files", 9, &["--masters", "3"]);
    }

    #[test]
    fn reactions_run_once_while_masters_fail() {
        assert_mix_passes("reactor", 10, &["--masters", "3"]);
    }

    /// One schedule may skip nothing, and runs on three minions.
    #[test]
    fn scheduled_jobs_run_once_every_second_for_two_minutes_while_masters_fail() {
        let summary = passing_summary("schedules", 11, 120, &["--masters", "3"]);
        let count = |name: &str| summary["occurrences"][name].as_u64();
        assert!(count("ran") >= Some(3 * 120) && count("skipped") > Some(0), "{summary}");
    }

    #[test]
    fn keys_have_their_decided_state_at_every_master() {
        assert_mix_passes("keys", 4, &[]);
    }

    #[test]
    fn members_come_and_go_while_leaders_die() {
        assert_mix_passes("members", 5, &[]);
    }

    #[test]
    fn what_broke_others_does_not_break_this() {
        assert_mix_passes("nats", 6, &["--power"]);
    }
}
