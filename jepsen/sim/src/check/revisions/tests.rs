//! Tests the checker of revisions on made-up histories.

use super::*;
use crate::history::History;
use std::time::Duration;

/// Returns the fact that `line` describes, such as `stage files 2` or `own good 2 1`.
fn fact(line: &str) -> Fact {
    let words: Vec<&str> = line.split(' ').collect();
    let number = |at: usize| words[at].parse::<u64>().expect("a number");
    let tree = || words[1].parse::<TreeKind>().expect("a tree");
    let names = || words[1..].iter().map(ToString::to_string).collect::<BTreeSet<String>>();
    let ran = |origin| {
        let end = match words[1] {
            "good" => RunEnd::Good { is_reported: true },
            "unreported" => RunEnd::Good { is_reported: false },
            "bad" => RunEnd::Bad,
            "refused" => RunEnd::RefusedAsOlder,
            _ => RunEnd::NotApplied,
        };
        Fact::Ran { origin, end, has: Some(Numbers { files: number(2), pillar: number(3) }) }
    };

    match words[0] {
        verb @ ("push" | "stage" | "leak" | "revert") => Fact::Published {
            tree: tree(),
            number: number(2),
            is_rollback: verb == "revert",
            is_protected: verb != "push",
            is_staged: verb == "stage",
        },
        "current" => Fact::Current { tree: tree(), number: number(2) },
        "operator" => ran(Origin::Operator),
        "wave" => ran(Origin::Rollout),
        "rollback" => ran(Origin::Rollback),
        "automation" => ran(Origin::Automation),
        "own" => ran(Origin::OwnSchedule),
        "start" => Fact::RolloutStarting,
        "ended" => {
            Fact::RolloutEnded(words[1..].iter().map(|name| vec![name.to_string()]).collect())
        }
        "succeeded" => Fact::RolloutSucceeded,
        "rolled-back" => Fact::RolloutRolledBack,
        "pause" => Fact::PausedForGood(words[1].into()),
        "restore" => Fact::Restored,
        "releasing" => Fact::Releasing(names()),
        "released" => Fact::Released(names()),
        other => panic!("unknown word {other}"),
    }
}

/// Returns a history in which a host has a good run at files 1 and pillar 1, files 2 and pillar 2
/// are staged, and `lines` follow. A line such as `b: wave good 2 2` is about another host.
fn history(lines: &str) -> Vec<Operation> {
    let start = "push files 1, current files 1, push pillar 1, current pillar 1, own good 1 1, \
                 stage files 2, stage pillar 2";
    let history = History::default();
    for (line, at) in start.split(", ").chain(lines.split(", ")).zip(0..) {
        let (host, line) = line.split_once(": ").unwrap_or(("minion-1", line));
        history.note(host, Op::Revision { fact: fact(line) }, 0, Duration::from_secs(at));
    }
    history.operations()
}

/// Asserts that each history has one violation that contains its text, or none if that is empty.
fn assert_verdicts(cases: &[(&str, &str)]) {
    for (lines, expected) in cases {
        let found: Vec<String> = check(&history(lines)).iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), usize::from(!expected.is_empty()), "{lines}: {found:?}");
        assert!(found.iter().all(|text| text.contains(expected)), "{lines}: {found:?}");
    }
}

#[test]
fn a_rollback_must_return_a_host_to_its_last_good_run() {
    let wrong = "instead of its last good run";
    assert_verdicts(&[
        ("start, wave bad 2 2, rollback good 1 1, rolled-back", ""),
        ("start, wave bad 2 2, rollback good 1 2, rolled-back", wrong),
        ("start, wave good 2 2, rollback good 2 2, rolled-back", wrong),
        ("start, wave bad 2 2, rolled-back", "keeps the change"),
        ("operator good 2 1, start, wave bad 2 2, rollback good 1 1", wrong),
        ("operator unreported 2 1, start, wave bad 2 2, rollback good 1 1", ""),
        ("start, wave good 2 1, start, wave bad 2 2, rollback good 1 1", ""),
        ("start, wave good 2 1, succeeded, start, wave bad 2 2, rollback good 1 1", wrong),
    ]);
}

#[test]
fn only_a_rollback_or_an_operator_after_a_restore_may_go_back() {
    let back = "went back from files 2 to the older 1";
    assert_verdicts(&[
        ("operator good 2 1, own refused 2 1", ""),
        ("operator good 2 1, own good 1 1", back),
        ("operator bad 2 1, operator good 1 1", back),
        ("operator good 1 2, automation good 1 1", "went back from pillar 2"),
        ("operator good 2 1, revert files 1, own good 1 1", ""),
        ("operator good 2 1, restore, operator good 1 1, releasing, released", ""),
        ("operator good 2 1, restore, releasing, released, own good 1 1", back),
        ("operator good 7 1", "never published"),
    ]);
}

#[test]
fn an_automatic_run_must_not_apply_a_staged_revision() {
    assert_verdicts(&[
        ("operator good 2 2", ""),
        ("current files 2, own good 2 1", ""),
        ("own good 2 1, current files 2", "applied the staged files 2"),
        ("automation bad 1 2", "applied the staged pillar 2"),
        ("leak files 3", "was not staged"),
    ]);
}

#[test]
fn a_wave_with_no_healthy_host_must_stop_the_rollout() {
    assert_verdicts(&[
        ("start, a: wave good 2 2, b: wave good 2 2, ended a b, succeeded", ""),
        ("start, a: wave bad 2 2, ended a b", ""),
        ("start, b: wave good 2 2, ended a b, succeeded", ""),
        ("start, a: wave bad 2 2, b: wave good 2 2, ended a b", "b applied a plan after wave 1"),
        ("start, a: wave good 2 2, b: wave bad 2 2, ended a b, succeeded", "after wave 2"),
        ("start, a: wave bad 2 2, ended a b, start, b: wave good 2 2, ended a b, succeeded", ""),
    ]);
}

#[test]
fn a_restored_cluster_must_wait_for_its_release_and_keep_its_pauses() {
    assert_verdicts(&[
        ("pause a, restore, own left-out 1 1, releasing a b, own good 1 1, released a b", ""),
        ("restore, own good 1 1, releasing, released", "unasked"),
        ("restore, automation left-out 1 1, releasing, released", "a job of an automation"),
        ("restore, releasing a, released", "are paused after the release"),
        ("pause a, restore, releasing, released", "are paused after the release"),
        ("restore", "never lifted"),
    ]);
}

#[test]
fn every_situation_is_counted() {
    let all = history(
        "own good 1 1, automation good 1 1, start, wave bad 2 2, rollback good 1 1, rolled-back, \
         current files 2, own good 2 1, operator refused 2 1, revert files 1, own good 1 1, \
         operator good 1 2, restore, own left-out 1 2, operator good 1 1, releasing a, released a, \
         automation good 1 1",
    );

    assert_eq!(check(&all), []);
    assert_eq!(Situations::of(&all).missing(), Vec::<&str>::new());
    assert_eq!(Situations::of(&history("start")).missing().len(), Situation::ALL.len());
}
