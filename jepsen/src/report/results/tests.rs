//! Tests of campaign results: how runs add up, which results are not a pass, and what a complete
//! campaign must contain.

use super::*;

/// A complete simulation log with one passing seed.
const PASSING_LOG: &str = "seed 4: 1 operations in 1 simulated seconds, 0 violations\n\
                    1 seeds, 0 of them broke something\n";

/// Returns the history record of a kill of master `m1`.
fn kill_record(begun_ns: u64) -> Operation {
    let victims = BTreeSet::from(["m1".to_owned()]);
    let op = Op::Strike { strike: "kill m1".into(), victims };
    Operation {
        process: "nemesis".into(),
        op,
        ok: true,
        revision: 0,
        begun_ns,
        ended_ns: begun_ns as i64 + 1,
    }
}

/// Returns a successful register write at `at_ms`.
fn write(at_ms: u64) -> Operation {
    let op = Op::SetRegister { register: "r".into(), value: at_ms };
    let begun_ns = at_ms * 1_000_000;
    Operation {
        process: "w".into(),
        op,
        ok: true,
        revision: at_ms,
        begun_ns,
        ended_ns: begun_ns as i64,
    }
}

/// Returns the JSON that a run prints, with fixed counts. `mix` names the run's combination of
/// workloads and faults, and `planted` its deliberate bug, if any.
fn run_output(mix: &str, planted: Option<&str>, verdict: &str) -> Value {
    json!({
        "mix": mix, "seed": 7, "seconds": 90, "power": true, "planted": planted,
        "verdict": verdict, "operations": 3, "carried_out": 2, "failovers": 1,
        "power_cycles": 4, "took_s": 12.4, "first_violations": ["a | b"]
    })
}

/// Checks that the tables of a test campaign sum up its real and simulated runs, and that
/// percentiles are computed over the gaps of all runs together.
#[test]
fn runs_add_up_and_percentiles_are_taken_over_all_of_them() {
    let mut results = CampaignResults::default();

    // Two runs, each with one kill that is followed by a gap in writes.
    for gap in [100, 300] {
        let history = [write(10), kill_record(10_000_000), write(10 + gap), write(11 + gap)];
        let line = summary(&run_output("kills", None, "pass"), &history, &[]);
        results.add_run(&line).expect("a line");
    }

    // Two logs of the simulator. Only the lines about single seeds count.
    let logs = [
        "seed 1: 30 operations in 40 simulated seconds, 0 violations\n\
         noise\n\
         1 seeds, 0 of them broke something",
        "seed 2 (5 masters, 9 minions): 5 operations in 6 simulated seconds, 0 violations\n\
         25 seeds, 0 of them broke something",
    ];

    logs.iter().for_each(|log| results.add_simulation(log));
    assert!(results.has_no_failures());

    let text = results.to_string();
    for expected_row in [
        "| runs on real processes | 2 |",
        "| operations, of which carried out | 6, 4 |",
        "| power cycles of a disk | 8 |",
        "| simulated seeds | 2 |",
        "| simulated operations, seconds | 35, 46 |",
        "| kills | with | 7 | 3 | 2 | 1 | 4 | pass |",
        "| kill | 2 | 2 | 100 / 300 / 300 ms | – |",
    ] {
        assert!(text.contains(expected_row), "{expected_row} in {text}");
    }
}

#[test]
fn the_worse_verdict_counts_and_a_planted_bug_must_fail_a_run() {
    let mut results = CampaignResults::default();
    let empty = [Violation::Empty("nothing was struck".into())];
    results.add_run(&summary(&run_output("kills", None, "pass"), &[], &empty)).expect("a line");
    assert!(!results.has_no_failures() && results.to_string().contains("| unknown |"));

    let mut results = CampaignResults::default();
    results
        .add_run(&run_output("kills", Some("vote-not-persisted"), "pass").to_string())
        .expect("a line");
    assert!(
        !results.has_no_failures() && results.to_string().contains("not caught on real processes")
    );

    results
        .add_run(&run_output("pauses", Some("vote-not-persisted"), "fail").to_string())
        .expect("a line");
    assert!(results.has_no_failures(), "{results}");

    let row = "| planted: vote-not-persisted | caught by real, mix `pauses`, seed 7: a / b | \
               after 12 s |";
    assert!(results.to_string().contains(row), "{results}");
    assert!(!CampaignResults::default().has_no_failures(), "nothing was run");
}

#[test]
fn a_skipped_run_is_not_a_pass() {
    let mut results = CampaignResults::default();
    results.add_simulation(PASSING_LOG);
    assert!(results.has_no_failures());
    results.add_run("{\"skipped_run\": \"real-kills: skipped: no namespaces\"}").expect("a line");
    assert!(!results.has_no_failures() && results.to_string().contains("Skipped: real-kills"));
}

#[test]
fn unfinished_seeds_and_uncaught_bugs_are_failures() {
    let mut results = CampaignResults::default();
    results.add_simulation("seed 4, after 3s: a master ended");
    assert!(
        !results.has_no_failures()
            && results.to_string().contains("| violations in simulations | 1 |")
    );

    let mut results = CampaignResults::default();
    results.add_simulation(PASSING_LOG);
    results.add_planted(
        "| planted: a-bug | caught by simulation `power`, seed 1: x | after 2 runs |\nnoise",
    );
    assert!(
        results.has_no_failures() && results.to_string().contains("caught by simulation `power`")
    );

    results.add_planted("| planted: another | not caught by simulation `power` | after 60 runs |");
    assert!(!results.has_no_failures());
}

#[test]
fn a_truncated_simulation_log_is_a_failure() {
    let mut results = CampaignResults::default();
    results.add_simulation(
        "seed 4: 1 operations in 1 simulated seconds, 0 violations\nthread 'x' panicked at y",
    );
    assert!(!results.has_no_failures(), "seed 5 has no result");
    assert!(results.to_string().contains("end before their last line: 1."), "{results}");
}

/// Returns a one-minute history in which 20 leaders are killed at intervals of a second, and later
/// all masters lose power. A client writes ten times a second.
fn history_with_failovers() -> Vec<Operation> {
    let at = |op, ms: u64| Operation {
        op,
        begun_ns: ms * 1_000_000,
        ended_ns: ms as i64 * 1_000_000,
        ..kill_record(0)
    };

    let fault = |description: &str, victims: &[&str]| {
        let victims = victims.iter().map(|name| (*name).to_owned()).collect();
        Op::Strike { strike: description.into(), victims }
    };

    let leads = |master: &str, term| Op::Leads { master: master.into(), term };
    let attached_to =
        |master: Option<&str>| Op::Works { minion: "w".into(), master: master.map(str::to_owned) };
    let mut history: Vec<Operation> = (1..=600).map(|step| write(step * 100)).collect();

    // In each failover the leader is killed, its minion moves, and the other master takes over.
    for (number, (master, other)) in
        (1..=20_u64).zip([("m1", "m2"), ("m2", "m1")].into_iter().cycle())
    {
        let start_ms = number * 1_000;
        history.push(at(leads(master, number * 2), start_ms));
        history.push(at(attached_to(Some(master)), start_ms));
        history.push(at(fault("kill the leader: m", &[master]), start_ms + 10));
        history.push(at(attached_to(None), start_ms + 20));
        history.push(at(attached_to(Some(other)), start_ms + 90));
        history.push(at(leads(other, number * 2 + 1), start_ms + 100));
    }

    // Both masters lose power and restart, and both are read at the end of the run.
    history.push(at(fault("power loss of all", &["m1", "m2"]), 50_010));
    for master in ["m1", "m2"] {
        history.push(at(Op::Restart { member: master.into(), cause: None }, 50_050));
        let keys = Op::FinalKeys { keys: BTreeMap::new() };
        history.push(Operation { process: master.into(), ..at(keys, 60_000) });
    }

    history
}

/// Checks that a test campaign (a series of runs) passes only if it has enough simulated seeds, has
/// caught every planted (deliberate) bug, and has enough runs on real processes, none of which
/// failed.
#[test]
fn a_campaign_passes_once_it_meets_every_limit() {
    let mut results = CampaignResults::default();

    // Simulation results alone have no failures, but they do not meet all the criteria.
    for seed in 0..500 {
        results.add_simulation(&PASSING_LOG.replace("seed 4", &format!("seed {seed}")));
    }

    for (_, name) in ALL {
        results.add_planted(&format!(
            "| planted: {name} | caught by simulation `power`, seed 1: x | after 2 runs |"
        ));
    }

    assert!(results.has_no_failures() && !results.passes(), "nothing ran on real processes");
    assert!(
        results.to_string().contains("This campaign is not whole: 7 of 9 were not measured."),
        "{results}"
    );

    // Add enough runs on real processes: twelve mixes, each with and without power loss.
    let history = history_with_failovers();
    for mix in 0..12 {
        for power in [false, true] {
            let mut output = run_output(&format!("mix-{mix}"), None, "pass");
            output["operations"] = json!(15_000);
            output["power"] = json!(power);
            results.add_run(&summary(&output, &history, &[])).expect("a line");
        }
    }

    assert!(results.passes(), "{results}");

    // One failed run fails the campaign.
    results.add_run(&run_output("kills", None, "fail").to_string()).expect("a line");
    assert!(!results.passes());
}
