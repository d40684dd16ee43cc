//! Tests that the built-in scenarios parse, and that errors in a scenario name their line.

use super::*;

#[test]
fn every_shipped_scenario_parses_and_has_its_name_and_objectives() {
    for (name, text) in SHIPPED {
        let scenario =
            parse(&format!("{name}.yaml"), text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(scenario.id, *name);
        assert!(
            scenario.hypothesis.len() > 40 && !scenario.title.is_empty(),
            "{name} needs a title and a hypothesis"
        );
        assert_eq!((scenario.objectives.lost, scenario.objectives.duplicated), (0, 0), "{name}");
    }

    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let files = std::fs::read_dir(dir).expect("the directory").flatten();
    let yaml = files
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "yaml"))
        .count();
    assert_eq!(yaml, SHIPPED.len(), "every file is shipped");
}

const GOOD: &str = "\
id: mine
title: My drill
hypothesis: Nothing is lost.
actions:
  - do: crash
    target: leader
    for_ms: 2000
  - do: cut
    target: follower
    for_ms: 3000
    direction: in
objectives:
  write_gap_ms: 5000
";

#[test]
fn a_custom_scenario_is_parsed_with_defaults_filled_in() {
    let scenario = parse("mine.yaml", GOOD).expect("it is good");
    assert_eq!((scenario.actions.len(), scenario.actions[1].direction), (2, Some(Direction::In)));
    assert_eq!(
        (scenario.probes.clone(), scenario.abort.clone()),
        (Probes::default(), Abort::default())
    );
    assert_eq!((scenario.recovery_s, scenario.preconditions.below_quorum), (60, false));
}

/// Asserts that parsing `text` fails at `line`, with a message that contains all of `words`.
#[track_caller]
fn assert_parse_error(text: &str, line: u64, words: &[&str]) {
    let error = parse("mine.yaml", text).expect_err("it is wrong").to_string();
    assert!(error.starts_with(&format!("mine.yaml:{line}: ")), "line {line}: {error}");
    assert!(words.iter().all(|word| error.contains(word)), "{words:?}: {error}");
}

#[test]
fn unknown_keys_and_actions_are_reported_with_their_line() {
    assert_parse_error(&GOOD.replace("title:", "titel:"), 2, &["titel"]);
    assert_parse_error(&GOOD.replace("    direction: in", "    way: in"), 11, &["way"]);
    assert_parse_error(&GOOD.replace("write_gap_ms: 5000", "write_gap_s: 5"), 13, &["write_gap_s"]);
    assert_parse_error(&GOOD.replace("do: crash", "do: explode"), 5, &["explode"]);
}

#[test]
fn invalid_keys_and_values_are_reported_with_the_valid_alternatives() {
    assert_parse_error(
        &GOOD.replace("    direction: in", "    delay_ms: 5"),
        8,
        &["action 2 (cut)", "delay_ms", "direction"],
    );
    assert_parse_error(
        &GOOD.replace("    target: leader\n", ""),
        5,
        &["action 1 (crash)", "key target is missing"],
    );
    assert_parse_error(
        &GOOD.replace("target: leader", "target: boss"),
        5,
        &["\"boss\"", "most-minions", "region:NAME"],
    );
    assert_parse_error(
        &GOOD.replace("for_ms: 2000", "for_ms: 99999999"),
        5,
        &["99999999", "300000"],
    );
    assert_parse_error(&GOOD.replace("id: mine", "id: my drill"), 1, &["my drill", "dashes"]);
    assert_parse_error(
        &GOOD.replace("write_gap_ms: 5000", "write_gap_ms: 0"),
        13,
        &["invalid write_gap_ms 0", "3600000"],
    );
}

#[test]
fn a_lock_out_lasts_at_least_the_shortest_period_of_a_guard() {
    let text = GOOD.replace("actions:\n", "actions:\n  - { do: lock_out, for_ms: 9999 }\n");
    assert_parse_error(&text, 5, &["from 10000 to"]);
}

#[test]
fn a_workload_is_started_at_most_once_and_for_a_limited_time() {
    let with = |actions: &str| GOOD.replace("actions:\n", &format!("actions:\n{actions}"));
    let start = "  - { do: start, workload: rollout, for_ms: 1000 }\n";
    let scenario = parse("mine.yaml", &with(start)).expect("it is good");
    assert_eq!(scenario.actions[0].workload, Some(WorkloadKind::Rollout));

    assert_parse_error(&with(&start.repeat(2)), 6, &["already starts the workload rollout"]);
    assert_parse_error(&with(&start.replace("1000", "60001")), 5, &["from 1 to 60000"]);
    assert_parse_error(&with(&start.replace("start", "wait")), 5, &["key workload does not"]);
}
