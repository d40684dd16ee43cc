//! Pages: everything in one file, nothing that runs, whatever a history contains; and the
//! operations that show an anomaly.

use super::series::{self, kinds};
use super::{Run, page};
use crate::check::{Violation, check};
use saltern_history::{NEVER, Op, Operation};
use saltern_lab::timeline::Band;
use std::collections::BTreeSet;

fn at(process: &str, op: Op, begun_ms: u64, ended_ms: u64) -> Operation {
    let begun_ns = begun_ms * 1_000_000;
    let ended_ns = (ended_ms * 1_000_000) as i64;
    Operation { process: process.into(), op, ok: true, revision: begun_ms, begun_ns, ended_ns }
}

fn set(value: u64, begun_ms: u64) -> Operation {
    at("writer", Op::SetRegister { register: "<r&1>".into(), value }, begun_ms, begun_ms + 10)
}

fn history() -> Vec<Operation> {
    let strike = |words: &str, begun, ended| {
        let victims = BTreeSet::from(["m1".to_owned()]);
        at("nemesis", Op::Strike { strike: words.into(), victims }, begun, ended)
    };

    let works = |name: &str, master: Option<&str>, when| {
        at(
            "watch",
            Op::Works { minion: name.into(), master: master.map(str::to_owned) },
            when,
            when,
        )
    };

    let mut history: Vec<Operation> = (1..=400).map(|number| set(number, number * 50)).collect();
    history.extend([
        at("nemesis", Op::Phase { phase: "quiet".into() }, 0, 0),
        at("nemesis", Op::Phase { phase: "faults".into() }, 4_000, 4_000),
        strike("kill m1 <now>", 5_000, 6_000),
        strike("partition halves", 9_000, 12_000),
        at("watch", Op::Leads { master: "m1".into(), term: 1 }, 100, 100),
        at("watch", Op::Leads { master: "m2".into(), term: 2 }, 5_400, 5_400),
        works("a", Some("m1"), 200),
        works("b", Some("m1"), 300),
        works("a", None, 5_100),
        works("a", Some("m2"), 5_900),
    ]);

    history[7].ok = false;
    (history[8].ok, history[8].ended_ns) = (false, NEVER);
    history
}

#[test]
fn a_series_counts_what_happened_in_each_step() {
    let series = series::of(&history());
    assert_eq!((series.length_ms, series.step_ms), (20_010, 250));
    let total = series.moments.iter().fold([0, 0, 0], |sum, step| {
        [sum[0] + step.done, sum[1] + step.refused, sum[2] + step.unknown]
    });
    assert_eq!(total, [398, 1, 1]);
    assert_eq!(series.moments[40].took_ms.map(|took| (took.p50, took.max)), Some((10, 10)));

    let band =
        |from_ms, to_ms, name: &str| Band { from_ms, to_ms, name: name.into(), title: name.into() };
    assert_eq!(series.leaders, [band(100, 5_400, "m1"), band(5_400, 20_010, "m2")]);
    assert_eq!(series.minions, [(200, 1), (300, 2), (5_100, 1), (5_900, 2)]);

    let lanes: Vec<&str> = series.faults.iter().map(|band| band.name.as_str()).collect();
    assert_eq!(lanes, ["kill", "partition halves"]);
    assert_eq!(kinds(&history())[0].1, [398, 1, 1]);
}

#[test]
fn a_page_is_whole_in_itself_and_runs_nothing() {
    let history = history();
    let violations = vec![
        Violation::Register {
            register: "all".into(),
            at: "a read of writer at 350 ms".into(),
            cause: "x".into(),
        },
        Violation::Register {
            register: "<r&1>".into(),
            at: "a <read>".into(),
            cause: "3, which may be {2} only".into(),
        },
        Violation::Empty("nothing was \"struck\"".into()),
    ];

    let facts = vec![("seed".to_owned(), "7".to_owned())];
    let run = Run {
        title: "real: <mix>".into(),
        replay: "saltern-jepsen real --seed 7".into(),
        facts,
        operations: &history,
        violations: &violations,
    };

    let page = page(&run);
    for never in
        ["<script", "http:", "https:", "src=", "@import", "url(", "<r&1>", "<now>", "a <read>"]
    {
        assert!(!page.contains(never), "{never}");
    }

    for wanted in [
        "&lt;r&amp;1&gt;",
        "class=\"fail\"",
        "class=\"m1\"",
        "prefers-color-scheme",
        "Anomalies (3)",
        "p99",
    ] {
        assert!(page.contains(wanted), "{wanted}");
    }

    assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());

    // An operation that is named by its place stands under the anomaly, and the newest ones on a
    // register.
    assert_eq!(page.matches("&quot;v&quot;:7,").count(), 1, "the operation that is named");
    assert!(page.contains("&quot;v&quot;:400"), "the operations that show it");
    if let Ok(path) = std::env::var("SALTERN_PAGE") {
        std::fs::write(path, page).expect("written where it was asked for");
    }
}

#[test]
fn an_empty_history_has_a_page_that_says_so() {
    let violations = check(&[]);
    let run = Run {
        title: "nothing".into(),
        replay: "x".into(),
        facts: Vec::new(),
        operations: &[],
        violations: &violations,
    };
    assert!(page(&run).contains("class=\"open\""));
}
