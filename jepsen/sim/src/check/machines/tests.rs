//! Gives the checker of machines one correct history, and falsified versions of it.

use super::*;
use crate::history::History;
use std::time::Duration;

type Lines = Vec<(&'static str, Fact)>;

fn machine() -> MachineId {
    MachineId::from_bytes([1; 16])
}

fn created(is_late: bool) -> Fact {
    Fact::Created { machine: machine(), name: "web".into(), is_late }
}

/// Returns a history in which a machine gets a twin, is reported as a duplicate, and is destroyed.
fn correct() -> Lines {
    let requested = Fact::Requested { destroys: Vec::new() };
    let ended = |report| Fact::Ended(Box::new(report));
    let records = Records {
        machines: [machine()].into(),
        orphans: [(machine(), OrphanKind::Duplicate)].into(),
        ..Records::default()
    };
    let destroyed = [(machine(), "secret".into())].into();

    vec![
        ("apply", requested.clone()),
        ("late", created(true)),
        ("twin", created(false)),
        ("late", Fact::Listed),
        ("twin", Fact::Listed),
        ("late", Fact::Booted("late-key".into())),
        ("twin", Fact::Booted("twin-key".into())),
        ("twin", Fact::Enrolled),
        ("apply", ended(Report { created: [machine()].into(), ..Report::default() })),
        ("query", requested),
        ("query", ended(Report { is_complete_listing: true, records, ..Report::default() })),
        ("destroy", Fact::Requested { destroys: vec!["web".into()] }),
        ("late", Fact::Terminated),
        ("twin", Fact::Terminated),
        ("destroy", ended(Report { destroyed, ..Report::default() })),
        ("", Fact::CleanedUp(Box::default())),
    ]
}

fn violations(lines: Lines) -> Vec<String> {
    let history = History::default();
    for (id, fact) in lines {
        history.note("test", Op::Machine { id: id.into(), fact }, 0, Duration::ZERO);
    }
    check(&history.operations()).iter().map(ToString::to_string).collect()
}

/// Asserts that the history has a violation with the text `expected` after `falsify`.
#[track_caller]
fn assert_found<T>(expected: &str, falsify: impl FnOnce(&mut Lines) -> T) {
    let mut lines = correct();
    falsify(&mut lines);
    let found = violations(lines);
    assert!(found.iter().any(|text| text.contains(expected)), "{found:#?}");
}

/// Returns the report of the operation `id`.
fn report<'a>(lines: &'a mut Lines, id: &str) -> &'a mut Report {
    let Some((_, Fact::Ended(report))) = lines.iter_mut().rfind(|line| line.0 == id) else {
        panic!("{id} has no report");
    };
    report
}

fn remove(lines: &mut Lines, id: &str, fact: &Fact) {
    lines.retain(|line| line.0 != id || line.1 != *fact);
}

#[test]
fn a_reported_twin_of_a_late_instance_passes() {
    assert_eq!(violations(correct()), Vec::<String>::new());
}

#[test]
fn a_duplicate_that_was_avoidable_is_found() {
    assert_found("created twice", |lines| lines[1].1 = created(false));
    assert_found("created twice", |lines| lines.insert(2, ("late", Fact::Listed)));
}

#[test]
fn a_second_enrolment_is_found() {
    assert_found("have enrolled", |lines| lines.insert(7, ("late", Fact::Enrolled)));
}

#[test]
fn an_orphan_that_is_not_reported_is_found() {
    assert_found("the duplicate", |lines| report(lines, "query").records.orphans.clear());
    assert_found("has leaked", |lines| report(lines, "query").records = Records::default());
}

#[test]
fn a_key_or_an_enrolment_of_a_destroyed_machine_is_found() {
    for (key, is_accepted) in [("twin-key", true), ("twin-key", false), ("late-key", true)] {
        assert_found("key of web", |lines| {
            report(lines, "destroy").records.keys.insert(key.into(), is_accepted)
        });
    }
    assert_found("the enrolment", |lines| {
        report(lines, "destroy").records.enrolments.insert("secret".into())
    });
}

#[test]
fn a_false_report_of_success_is_found() {
    assert_found("but twin exists", |lines| remove(lines, "twin", &Fact::Terminated));
    assert_found("but late exists", |lines| remove(lines, "late", &Fact::Terminated));
    assert_found("never existed", |lines| {
        report(lines, "apply").created.insert(MachineId::from_bytes([2; 16]))
    });
}

#[test]
fn a_destruction_that_nobody_wanted_is_found() {
    assert_found("foreign instance", |lines| lines.push(("foreign", Fact::Terminated)));
    assert_found("nobody asked", |lines| lines.insert(8, ("twin", Fact::Terminated)));
    assert_found("(twin) was destroyed", |lines| {
        lines[11].1 = Fact::Requested { destroys: vec![machine().to_string()] };
    });
}

#[test]
fn anything_that_is_left_at_the_end_is_found() {
    let records = Records { machines: [machine()].into(), ..Records::default() };
    assert_found("records are left", |lines| lines.push(("", Fact::CleanedUp(Box::new(records)))));
    assert_found("twin is left", |lines| remove(lines, "twin", &Fact::Terminated));
    assert_found("never ended", |lines| lines.truncate(1));
}

#[test]
fn a_run_without_an_enrolment_or_a_clean_up_shows_nothing() {
    assert_found("shows nothing", |lines| remove(lines, "twin", &Fact::Enrolled));
    assert_found("shows nothing", Vec::pop);
}
