//! Mixes of workloads and nemeses on hosts of their own, short: `saltern-jepsen real` is run as a
//! person runs it. The long form is `jepsen/campaign`.
//!
//! A machine that allows no namespaces or mounts cannot run them, and then they fail with the
//! reason: a test that returned would count as passed. `ops/test` asks beforehand, leaves them out
//! there and says so.

use std::process::Command;

/// How long the clients of one mix work, in seconds; bringing up and the last look come on top.
const SECONDS: u32 = 30;

/// Runs a mix and requires that it passes.
fn holds(mix: &str, seed: u32, more: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-jepsen"));
    command
        .args([
            "real",
            "--mix",
            mix,
            "--seed",
            &seed.to_string(),
            "--seconds",
            &SECONDS.to_string(),
        ])
        .args(more);
    let output = command.output().expect("the program that cargo built runs");
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    println!("{out}");
    assert!(output.status.success(), "{mix}: {}\n{err}", output.status);

    let summary: serde_json::Value =
        serde_json::from_str(out.lines().last().unwrap_or_default()).expect("a summary");
    assert_eq!(summary["verdict"], "pass", "{err}");
}

/// `ops/test` leaves these out by the name of this module where they cannot run.
mod on_hosts_of_their_own {
    use super::holds;

    #[test]
    fn what_was_acknowledged_survives_leaders_that_die_again_and_again() {
        holds("failover", 1, &[]);
    }

    #[test]
    fn what_was_acknowledged_survives_partitions_of_every_shape() {
        holds("partitions", 2, &[]);
    }

    #[test]
    fn jobs_start_once_and_return_under_kills_and_power_loss() {
        holds("kills", 3, &["--power"]);
    }

    #[test]
    fn a_crash_at_any_fault_point_loses_and_doubles_nothing() {
        holds("crashes", 7, &["--masters", "3"]);
    }

    #[test]
    fn power_loss_takes_nothing_that_was_acknowledged() {
        holds("blackouts", 8, &["--masters", "3"]);
    }

    #[test]
    fn pushes_survive_power_loss_and_the_replacement_of_masters() {
        holds("files", 9, &["--masters", "3"]);
    }

    #[test]
    fn keys_are_what_was_decided_wherever_they_are_shown() {
        holds("keys", 4, &[]);
    }

    #[test]
    fn members_come_and_go_while_leaders_die() {
        holds("members", 5, &[]);
    }

    #[test]
    fn what_broke_others_does_not_break_this() {
        holds("nats", 6, &["--power"]);
    }
}
