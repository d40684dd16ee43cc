//! Tests that a value which cannot be decoded harms only the read that needs it.

use crate::world::{
    TestReplica, TestStorage, bootstrap, digest, minion_id, outcome, report_grains, report_mine,
    return_parts,
};
use saltern_model::access::ReadScope;
use saltern_store::archive::Export;
use saltern_store::command::{
    Command, JobCommand, MineCommand, MinionCommand, MinionEvents, Proposal, ProposedEvent,
};
use saltern_store::grains::OpaqueGrains;
use saltern_store::returns::ProposedReturn;
use saltern_store::view::MineReader;
use saltern_store::{Payload, Tables};
use saltern_wire::codec::Encoded;
use saltern_wire::decoder::memory_of;
use saltern_wire::event::Cursor;
use saltern_wire::job::{Progress, ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_PART_BYTES_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::opaque::{Opaque, UNREADABLE};
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{JobId, Map, MasterId, Ordinal, Value};
use serde_json::json;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The minion `bad`, whose values cannot be decoded.
const BAD: Ordinal = Ordinal(1);
/// The minion `good`.
const GOOD: Ordinal = Ordinal(2);

/// Returns the encoding of a `T` that consists of more nested lists than any decoder accepts.
fn undecodable<T: Encoded>() -> Opaque<T> {
    Opaque::from_bytes([&[T::VERSION, T::KIND][..], &[0x91; 500], &[0]].concat())
}

fn enrolled(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["bad", "good"]);
    replica
}

/// Applies the commands that `build` returns for an open job on two replicas, through their
/// encoding. Checks that the replicas stay equal, and that they can restart and be backed up. Then
/// calls `check` with the restarted tables.
fn apply_and_check(build: impl Fn(JobId) -> Vec<Command>, check: impl Fn(&Tables, JobId)) {
    let digests = TestStorage::both().map(|storage| {
        let mut replica = enrolled(&storage);
        let jid = replica.open_job(0, &[BAD.0, GOOD.0]);
        for command in build(jid) {
            let stamp = replica.now;
            let proposal = Proposal {
                request: None,
                by: MasterId(1),
                stamp,
                command,
                actor: None,
                api_response: None,
            };
            let decoded = saltern_wire::decode(&saltern_wire::encode(&proposal)).unwrap();
            let entry = replica.entry(Payload::Proposal(Arc::new(decoded)));
            replica.tables.apply(&[entry]).unwrap().remove(0).applied.unwrap();
        }

        replica.tables.flush().unwrap();
        drop(replica);
        let tables = storage.open_tables();
        check(&tables, jid);

        let export =
            Export::begin(storage.engine.clone(), &tables, &storage.dir("export")).unwrap();
        export.visit_rows(&mut |_, _, _| ControlFlow::Continue(())).unwrap().unwrap();
        digest(&tables)
    });
    assert_eq!(digests[0], digests[1]);
}

/// Returns the data of the stored events whose tag contains `word`.
fn event_data(tables: &Tables, word: &str) -> Vec<Value> {
    let page = tables.events_after(Cursor::default(), 100, &|tag| tag.contains(word)).unwrap();
    page.events.into_iter().map(|event| event.data).collect()
}

#[test]
fn an_undecodable_return_fails_only_itself() {
    let malformed = |jid| {
        let body = undecodable::<saltern_wire::job::Outcome>();
        ReturnPart::split_body(jid, body.as_bytes()).remove(0)
    };
    let fine = |jid| ProposedReturn::from(return_parts(jid, &outcome("fine", true)).remove(0));

    // The proposing master may be able to decode what this one cannot.
    for is_noticed in [true, false] {
        let build = |jid| {
            let ProposedReturn::Whole(_, summary) = fine(jid) else { panic!("one part") };
            let part = malformed(jid);
            let bad = if is_noticed { part.into() } else { ProposedReturn::Whole(part, summary) };
            let returns = vec![(BAD, bad), (GOOD, fine(jid))];
            vec![Command::Job(JobCommand::Record { returns })]
        };

        apply_and_check(build, |tables, jid| {
            let [bad, good] = &tables.returns(&jid).unwrap()[..] else { panic!("two returns") };
            assert!(!bad.outcome.success);
            assert!(bad.outcome.value.as_str().unwrap().contains("cannot be decoded"));
            assert_eq!(good.outcome, outcome("fine", true));
            assert!(tables.open_jobs().is_empty());

            let events = event_data(tables, "/ret/");
            assert_eq!(events[0]["success"], false);
            assert_eq!(events[1]["return"], "fine");
        });
    }
}

#[test]
fn an_undecodable_event_leaves_the_other_events_of_its_entry_readable() {
    let call = |minion, data| {
        let event = ProposedEvent { number: 1, age_ms: 0, tag: "shop".into(), job: None, data };
        MinionEvents { minion, events: vec![event], throttled: false, copy: None }
    };
    let build = |_| {
        let calls = vec![call(BAD, undecodable()), call(GOOD, json!({ "a": 1 }).into())];
        vec![Command::Minion(MinionCommand::Events { calls })]
    };

    apply_and_check(build, |tables, _| {
        let [bad, good] = &event_data(tables, "shop")[..] else { panic!("two events") };
        assert_eq!(bad["error"], UNREADABLE);
        assert_eq!(good["a"], 1);
    });
}

#[test]
fn an_undecodable_grain_leaves_other_grains_and_targets_usable() {
    let build = |_| {
        let values = vec![("os".into(), undecodable()), ("role".into(), Opaque::of(&"db"))];
        let facts = OpaqueGrains { values, ..OpaqueGrains::default() };
        let minion = minion_id("bad");
        let report = MinionCommand::Facts { minion, incarnation: 1, version: "1".into(), facts };
        let before = ["bad", "good"].map(|name| report_grains(name, 1, "Debian"));
        before.into_iter().chain([Command::Minion(report)]).collect()
    };

    apply_and_check(build, |tables, _| {
        let grains = tables.grains(&minion_id("bad")).unwrap();
        assert_eq!((&grains["os"], &grains["role"]), (&json!(UNREADABLE), &json!("db")));
        assert_eq!(tables.grain_changes(BAD).unwrap()[1].new, UNREADABLE);

        let mut budget = Budget::full();
        let target = Target::new(TargetKind::Grain, "os:Debian");
        let matcher = target.matcher(&tables.nodegroups(), &mut budget).unwrap();
        let selected = tables.select(&matcher, &ReadScope::default(), &mut budget).unwrap();
        assert_eq!(selected, [GOOD.0].into());
    });
}

#[test]
fn an_undecodable_mine_value_reaches_operators_as_a_note_and_no_minion() {
    let build = |_| {
        let stamp = MineStamp { incarnation: 1, counter: 1 };
        let reports = vec![MineReport { function: "ip".into(), value: Some(undecodable()), stamp }];
        let good = report_mine(GOOD.0, "ip", Some(json!("10.0.0.2")), (1, 1));
        vec![Command::Mine(MineCommand::Report { minion: BAD, reports }), good]
    };

    apply_and_check(build, |tables, _| {
        let values = |reader: Option<MineReader<'_>>| -> Vec<Value> {
            let entries = tables.gather_mine(&[BAD.0, GOOD.0].into(), "ip", reader, 1000).unwrap();
            entries.into_iter().map(|entry| entry.value).collect()
        };
        let minion = minion_id("good");
        let reader =
            MineReader { minion: &minion, grains: &Map::new(), budget: &mut Budget::full() };

        assert_eq!(values(None), [UNREADABLE, "10.0.0.2"]);
        assert_eq!(values(Some(reader)), ["10.0.0.2"]);
    });
}

#[test]
fn the_mine_values_of_a_minion_are_decoded_one_at_a_time() {
    let mut replica = enrolled(&TestStorage::memory());
    let dense = Value::from(vec![json!([[[]]]); 1000]);
    for number in 0..50 {
        let report = report_mine(BAD.0, &format!("f{number}"), Some(dense.clone()), (1, 1));
        replica.run(report).unwrap();
    }
    replica.run(report_mine(BAD.0, "f0", None, (1, 2))).unwrap();
    let minion = minion_id("bad");

    let memory = allocation_counter::measure(|| {
        assert_eq!(replica.tables.mine_of(&minion).unwrap().count(), 49);
        assert_eq!(replica.tables.mine_functions_of(&minion).unwrap().len(), 49);
    });

    assert!(memory.bytes_max < 3 * memory_of(&dense) as u64, "{memory:?}");
}

#[test]
fn undecodable_answers_to_templates_count_as_none() {
    let build = |_| {
        let report = MinionCommand::TemplateAnswers { minion: BAD, answers: undecodable() };
        vec![Command::Minion(report)]
    };

    apply_and_check(build, |tables, _| {
        assert_eq!(tables.template_answers(&minion_id("bad")).unwrap(), None);
    });
}

#[test]
fn a_summary_counts_only_for_the_parts_that_it_was_made_from() {
    let mut replica = enrolled(&TestStorage::memory());
    let jid = replica.open_job(0, &[BAD.0]);
    let store_and_summarize = |replica: &mut TestReplica, success| {
        let parts = return_parts(jid, &outcome(&"x".repeat(RETURN_PART_BYTES_MAX), success));
        replica.record_items(BAD.0, parts.into_iter().map(Into::into).collect());
        replica.tables.summarize_parts(jid, BAD).unwrap().unwrap()
    };

    // The minion replaces its parts while the summary of the first ones is on its way.
    let succeeded = store_and_summarize(&mut replica, true);
    let failed = store_and_summarize(&mut replica, false);
    let verdicts = replica.record_items(BAD.0, vec![succeeded, failed.clone(), failed]);

    assert_eq!(verdicts, [ReturnVerdict::Part, ReturnVerdict::Committed, ReturnVerdict::Duplicate]);
    assert_eq!(replica.tables.progress(&jid).unwrap()[0].2, Progress::Failed);
}
