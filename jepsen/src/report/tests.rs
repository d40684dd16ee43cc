//! Tests of the HTML report. The page must be self-contained, contain no scripts whatever the
//! history holds, and show the operations that are evidence for each violation.

use super::series::{self, operation_summaries};
use super::{Run, page};
use crate::check::{Violation, check};
use saltern_drill::timeline::Band;
use saltern_history::{NEVER, Op, Operation};
use std::collections::BTreeSet;

/// Returns a successful operation of the client `process`, with times in milliseconds.
fn successful_operation(process: &str, op: Op, begun_ms: u64, ended_ms: u64) -> Operation {
    let begun_ns = begun_ms * 1_000_000;
    let ended_ns = (ended_ms * 1_000_000) as i64;
    Operation { process: process.into(), op, ok: true, revision: begun_ms, begun_ns, ended_ns }
}

/// Returns a 10 ms write to a register whose name needs HTML escaping.
fn register_write(value: u64, begun_ms: u64) -> Operation {
    successful_operation(
        "writer",
        Op::SetRegister { register: "<r&1>".into(), value },
        begun_ms,
        begun_ms + 10,
    )
}

/// Returns a 20-second history with 400 writes, two faults, a leader change and a minion failover.
fn history() -> Vec<Operation> {
    let fault = |description: &str, begun, ended| {
        let victims = BTreeSet::from(["m1".to_owned()]);
        successful_operation(
            "nemesis",
            Op::Strike { strike: description.into(), victims },
            begun,
            ended,
        )
    };

    let attached = |name: &str, master: Option<&str>, at_ms| {
        successful_operation(
            "watch",
            Op::Works { minion: name.into(), master: master.map(str::to_owned) },
            at_ms,
            at_ms,
        )
    };

    let mut history: Vec<Operation> =
        (1..=400).map(|number| register_write(number, number * 50)).collect();
    history.extend([
        successful_operation("nemesis", Op::Phase { phase: "quiet".into() }, 0, 0),
        successful_operation("nemesis", Op::Phase { phase: "faults".into() }, 4_000, 4_000),
        fault("kill m1 <now>", 5_000, 6_000),
        fault("partition halves", 9_000, 12_000),
        successful_operation("watch", Op::Leads { master: "m1".into(), term: 1 }, 100, 100),
        successful_operation("watch", Op::Leads { master: "m2".into(), term: 2 }, 5_400, 5_400),
        attached("a", Some("m1"), 200),
        attached("b", Some("m1"), 300),
        attached("a", None, 5_100),
        attached("a", Some("m2"), 5_900),
    ]);

    // One write is refused, and one has an unknown outcome.
    history[7].ok = false;
    history[8].ok = false;
    history[8].ended_ns = NEVER;
    history
}

#[test]
fn a_series_counts_what_happened_in_each_step() {
    let series = series::from_history(&history());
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

    let fault_kinds: Vec<&str> = series.faults.iter().map(|band| band.name.as_str()).collect();
    assert_eq!(fault_kinds, ["kill", "partition halves"]);
    assert_eq!(operation_summaries(&history())[0].1, [398, 1, 1]);
}

/// Checks that the HTML report of a run needs no other file, escapes text from the run, and shows
/// the operations that are evidence for each violation.
#[test]
fn a_page_is_self_contained_and_has_no_scripts() {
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

    // The page loads no external resource, and text from the history is escaped.
    let page = page(&run);
    for forbidden in
        ["<script", "http:", "https:", "src=", "@import", "url(", "<r&1>", "<now>", "a <read>"]
    {
        assert!(!page.contains(forbidden), "{forbidden}");
    }

    for expected in [
        "&lt;r&amp;1&gt;",
        "class=\"fail\"",
        "class=\"m1\"",
        "prefers-color-scheme",
        "Anomalies (3)",
        "p99",
    ] {
        assert!(page.contains(expected), "{expected}");
    }

    assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());

    // A violation shows the operation that it refers to by client and time (write 7), and the
    // newest operations on the register that it names (write 400).
    assert_eq!(page.matches("&quot;v&quot;:7,").count(), 1, "write 7 is shown once");
    assert!(page.contains("&quot;v&quot;:400"), "the newest write is shown");

    // Set `SALTERN_PAGE` to save the page and view it in a browser.
    if let Ok(path) = std::env::var("SALTERN_PAGE") {
        std::fs::write(path, page).expect("SALTERN_PAGE is writable");
    }
}

#[test]
fn the_page_of_an_empty_history_has_the_verdict_unknown() {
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
