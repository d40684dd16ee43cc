//! Tests that drill reports are complete, show the findings, and escape all text.

use super::*;
use crate::guard::AbortReason;
use crate::judge::judge;
use crate::note::{OperationOutcome, Phase};
use crate::scenario::{SHIPPED, parse};
use std::collections::BTreeSet;

/// Returns the observations of a 10-second drill in which the leader `m1` crashes after 2 seconds.
/// Writes stop for 900 ms, and one minion moves to `m2`.
fn leader_crash_notes() -> Vec<Note> {
    let mut notes = vec![
        Note::Phase { at_ms: 0, phase: Phase::Steady },
        Note::Phase { at_ms: 2_000, phase: Phase::Injection },
        Note::Remark { at_ms: 2_000, words: "crash <the leader>".into() },
        Note::Fault {
            from_ms: 2_000,
            to_ms: Some(5_000),
            kind: "crash".into(),
            masters: vec!["m1".into()],
            words: "crash m1".into(),
        },
        Note::Moved { at_ms: 5, minion: "web-1".into(), master: "m1".into(), attached: true },
        Note::Moved { at_ms: 2_900, minion: "web-1".into(), master: "m2".into(), attached: true },
        Note::Phase { at_ms: 6_000, phase: Phase::Recovery },
        Note::Phase { at_ms: 10_000, phase: Phase::Tally },
    ];

    // A write succeeds every 100 ms, except between 1,900 ms and 2,800 ms.
    for (index, at) in (0..1_950).step_by(100).chain((2_800..10_000).step_by(100)).enumerate() {
        let master = "m2".to_owned();
        let value = index as u64;
        let entry = Some(index as u64);
        notes.push(Note::Write {
            master,
            began_ms: at,
            ended_ms: at + 7,
            value,
            end: OperationOutcome::Done,
            entry,
        });
    }

    notes
}

/// Returns a report of the leader-crash drill, aborted for the given reason if there is one. The
/// operator's name is a script tag, to test escaping.
fn report(aborted: Option<&AbortReason>) -> Report {
    // The first shipped scenario is the leader crash. "x" is the file name for error messages.
    let scenario = parse("x", SHIPPED[0].1).expect("shipped");
    let findings = judge(
        &scenario.objectives,
        &leader_crash_notes(),
        &BTreeSet::from(["m1".to_owned()]),
        aborted,
    );
    let aborted = aborted.map(ToString::to_string);
    Report {
        schema: SCHEMA.into(),
        drill: "0123456789abcdef".into(),
        cluster: "prod".into(),
        started: "2026-11-23T18:00:00Z".into(),
        took_ms: 10_000,
        operator: "<script>alert(1)</script>".into(),
        plan: Plan {
            steps: vec![],
            offline: BTreeSet::new(),
            losing_minions: BTreeSet::new(),
            disks: BTreeSet::new(),
            voters_left: (2, 2),
            refused: vec![],
        },
        follow_ups: follow_ups(&findings, aborted.as_deref()),
        scenario,
        findings,
        aborted,
        forecast: None,
        versions: BTreeMap::from([("m1".to_owned(), "0.1.0".to_owned())]),
        digest: "abcd".into(),
        seed: 7,
        canaries: vec!["web-1".into()],
        previous: None,
    }
}

#[test]
fn the_html_page_is_complete_self_contained_and_escaped() {
    let page = page::page(&report(None), &leader_crash_notes());
    for expected in [
        "The leader crashes",
        "<strong>pass</strong>",
        "lost",
        "crash m1",
        "prefers-color-scheme: dark",
        "900 ms",
    ] {
        assert!(page.contains(expected), "{expected} is missing");
    }

    for forbidden in ["<script", "http://", "https://", "src=", "@import", "url("] {
        assert!(!page.contains(forbidden), "the page contains {forbidden}");
    }

    assert!(page.contains("&lt;script&gt;") && page.contains("crash &lt;the leader&gt;"));
    assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
}

#[test]
fn the_abort_reason_appears_in_the_page_the_junit_file_and_the_follow_ups() {
    let report = report(Some(&AbortReason::Quarantine("m3".into())));
    let page = page::page(&report, &leader_crash_notes());
    assert!(
        page.contains("<strong>aborted</strong>") && page.contains("m3 quarantined itself"),
        "{page}"
    );

    let junit = junit::render(&report);
    assert!(junit.contains("failures=\"1\"") && junit.contains("m3 quarantined itself"), "{junit}");
    assert!(report.follow_ups[0].contains("m3 quarantined itself"));
}

#[test]
fn junit_has_a_case_for_each_objective() {
    let junit = junit::render(&report(None));
    assert!(junit.starts_with("<?xml") && junit.contains("tests=\"5\" failures=\"0\""), "{junit}");
    assert!(junit.contains("classname=\"drill.leader-crash\" name=\"write gap\""), "{junit}");
}

#[test]
fn a_written_report_is_read_back_as_the_previous_run() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(previous(dir.path(), "leader-crash", "prod"), None);
    let written = write(dir.path(), &report(None), &leader_crash_notes()).expect("written");
    for name in ["report.html", "report.json", "junit.xml", "notes.ndjson"] {
        assert!(written.join(name).exists(), "{name}");
    }

    // A directory without a report is skipped.
    std::fs::create_dir(dir.path().join("nothing")).expect("created");
    let runs = read_all(dir.path());
    assert_eq!((runs.len(), &runs[0].1), (1, &report(None)));

    let before = previous(dir.path(), "leader-crash", "prod").expect("there is one");
    assert_eq!((before.verdict.as_str(), before.write_gap_ms), ("pass", 900));
    assert_eq!(previous(dir.path(), "leader-crash", "other"), None, "another cluster has no run");

    let mut next = report(None);
    next.previous = Some(before);
    assert!(
        page::page(&next, &leader_crash_notes())
            .contains("2026-11-23T18:00:00Z, with the same configuration")
    );
}

#[test]
fn the_summary_for_masters_has_a_valid_name_and_the_figures_of_the_report() {
    let report = report(None);
    assert_eq!(report.name(), "20261123-180000-leader-crash-012345");
    assert!(report.name().parse::<saltern_api_types::drill_reports::ReportName>().is_ok());

    let summary = report.summary_json();
    assert_eq!(summary["verdict"], "pass");
    assert_eq!(summary["scenario"], "leader-crash");
    assert_eq!(summary["write_gap_ms"], 900);
    assert_eq!(summary["lost"], 0);
}

#[test]
fn the_forecast_is_compared_with_the_measurements() {
    use saltern_api_types::Outlook;

    let outlook =
        || Outlook { quorum: true, failure_tolerance: 0, leader: None, candidates: vec![] };
    let mut report = report(None);
    let mut deviations_for = |gap| {
        report.forecast = Some(Forecast {
            lost: vec!["m1".into()],
            unreachable: vec![],
            voters: 3,
            majority: 2,
            before: outlook(),
            after: outlook(),
            write_gap_ms: gap,
            minions_moved: 3,
            notes: vec![],
        });
        report.forecast_rows().iter().map(|row| row[3].clone()).collect::<Vec<_>>()
    };

    // The report measured a write gap of 900 ms and one moved minion.
    assert_eq!(deviations_for(Some((500, 2_000))), ["as predicted", "off by 2"]);
    assert_eq!(deviations_for(Some((1_000, 2_000)))[0], "100 ms shorter than predicted");
    assert_eq!(deviations_for(Some((100, 500)))[0], "400 ms longer than predicted");
    assert!(deviations_for(None)[0].contains("not comparable"));
}
