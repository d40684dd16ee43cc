//! Mixes of workloads and nemeses on hosts of their own, short: `saltern-jepsen real` is run as a person runs it. The long form
//! is `ops/campaign`.
//!
//! A machine that allows no namespaces or mounts cannot run them, and then they fail with the reason: a test that returned would count
//! as passed. `ops/test` asks beforehand, leaves them out there and says so.

use std::process::Command;

/// How long the clients of one mix work, in seconds; bringing up and the last look come on top.
const SECONDS: u32 = 30;

/// How often a mix is run at the most. Only a run with an unknown verdict is followed by another one.
const RUNS_MAX: u32 = 2;

/// How `saltern-jepsen` ends where the machine cannot do it (sysexits.h: unavailable).
const EXIT_UNAVAILABLE: i32 = 69;

/// What came of one run.
#[derive(Debug, PartialEq, Eq)]
enum Came {
    /// Everything held, and the run showed what it had to.
    Passed,
    /// Nothing is known to be broken, and not everything is known.
    Unknown,
    /// Anything else, in a few words.
    Failed(String),
}

/// Judges how the program ended and what it printed.
fn came(code: Option<i32>, out: &str) -> Came {
    if code == Some(EXIT_UNAVAILABLE) {
        let reason = out.lines().find(|line| line.starts_with("skipped: ")).unwrap_or("skipped without a reason");
        return Came::Failed(format!("{reason}; this machine cannot run it, and `ops/test` leaves it out there"));
    }
    let summary = out.lines().last().and_then(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let verdict = summary.as_ref().and_then(|summary| summary["verdict"].as_str());
    match (code, verdict) {
        (Some(0), Some("pass")) => Came::Passed,
        (Some(1), Some("unknown")) => Came::Unknown,
        (code, verdict) => Came::Failed(format!("it ended with {code:?} and the verdict {verdict:?}")),
    }
}

/// Runs a mix and requires that it passes.
fn holds(mix: &str, seed: u32, more: &[&str]) {
    for run in 1..=RUNS_MAX {
        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-jepsen"));
        command.args(["real", "--mix", mix, "--seed", &seed.to_string(), "--seconds", &SECONDS.to_string()]).args(more);
        let output = command.output().expect("the program that cargo built runs");
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        match came(output.status.code(), &out) {
            Came::Passed => return println!("{out}"),
            Came::Unknown if run < RUNS_MAX => eprintln!("{mix}, run {run}: no verdict; once more\n{out}"),
            came => panic!("{mix}, run {run}: {came:?}\n{out}\n{err}"),
        }
    }
}

#[test]
fn only_a_run_that_passed_is_one_and_only_an_unknown_one_is_followed_by_another() {
    let said = |verdict: &str| format!("words\n{{\"verdict\":\"{verdict}\"}}\n");
    assert_eq!(came(Some(0), &said("pass")), Came::Passed);
    assert_eq!(came(Some(1), &said("unknown")), Came::Unknown);
    for (code, out) in [
        (Some(1), said("fail")),
        (Some(0), said("fail")),
        (Some(0), "words".to_owned()),
        (Some(1), "the harness erred".to_owned()),
        (Some(EXIT_UNAVAILABLE), "skipped: no namespaces".to_owned()),
        (None, said("pass")),
    ] {
        assert!(matches!(came(code, &out), Came::Failed(_)), "{code:?}: {out}");
    }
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
