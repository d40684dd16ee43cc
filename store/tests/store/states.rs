//! Tests of the tables as a whole: the order of entries, durability, reopening, logical time and
//! limits.

use crate::wording::refusal_kind;
use crate::world::{
    START_MICROS, TestReplica, TestStorage, accept_job, accept_key, delete_key, digest,
    fingerprint, job, minion_id, outcome, public_key, record_return, report_grains, report_mine,
    return_parts, set_setting, sign, submit_key,
};
use saltern_store::command::{
    Command, CommandError, Effect, JobCommand, KeyCommand, RefusalKind, Reply,
};
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{Payload, StoreError, StoreHealth, Tables};
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_PART_BYTES_MAX;
use saltern_wire::{JobId, LogicalTime, Ordinal, RequestId};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

/// Fills the replica with keys, grains, a mine value and a job for three minions, of which only the
/// first has returned. Returns the job's id.
fn populate(replica: &mut TestReplica) -> JobId {
    replica.enrol(&["web1", "web2", "web3"]);
    replica.run(submit_key("web4")).unwrap();
    replica.run(report_grains("web1", 1, "debian")).unwrap();
    replica.run(report_mine(1, "net", Some(json!({"ip": "10.0.0.1"})), (1, 1))).unwrap();
    let jid = replica.open_job(0, &[1, 2, 3]);
    replica.run(accept_job(jid, 1)).unwrap();
    replica.run(accept_job(jid, 2)).unwrap();
    replica.run(record_return(1, return_parts(jid, &outcome("true", true)))).unwrap();
    jid
}

/// Checks that reopening the tables of the replicated state rebuilds what is kept in memory. An
/// ordinal is the number that a minion gets when its key is accepted.
#[test]
fn reopened_tables_are_unchanged_and_keep_working() {
    for storage in TestStorage::both() {
        let mut replica = TestReplica::new(&storage);
        let jid = populate(&mut replica);
        let members = replica.entry(Payload::Membership(b"members".to_vec()));
        replica.tables.apply(&[members]).unwrap();
        let before = (
            digest(&replica.tables),
            replica.tables.counts(),
            replica.tables.progress(&jid).unwrap(),
        );

        drop(replica.tables);
        replica.tables = storage.open_tables();
        let after = (
            digest(&replica.tables),
            replica.tables.counts(),
            replica.tables.progress(&jid).unwrap(),
        );
        assert_eq!(before, after, "{}", storage.name);
        assert_eq!(replica.tables.membership(), Some(b"members".to_vec()));
        assert_eq!(
            replica.tables.position(),
            Some(format!("1.{}", replica.next_index - 1).into_bytes())
        );

        // The counters and open jobs were rebuilt: a new minion gets an unused ordinal, and the job
        // finishes with its last return.
        replica.enrol(&["web5"]);
        assert_eq!(replica.tables.ordinal_of(&minion_id("web5")), Some(Ordinal(4)));

        replica.run(record_return(2, return_parts(jid, &outcome("true", true)))).unwrap();
        let last = replica.apply(record_return(3, return_parts(jid, &outcome("no", false))));
        assert!(
            last.effects.iter().any(|effect| *effect == Effect::JobDone { jid }),
            "{}",
            storage.name
        );
        assert!(replica.tables.open_jobs().is_empty());
    }
}

#[test]
fn entries_come_in_order_and_without_a_gap() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(Command::Tick).unwrap();
    replica.next_index = 5;
    let gap = replica.command_entry(Command::Tick);
    let refused = replica.tables.apply(&[gap]).unwrap_err();
    assert!(matches!(refused, StoreError::Order { last: 1, found: 5 }), "{refused}");

    let after = replica.tables.apply(&[]).unwrap_err();
    assert!(matches!(after, StoreError::Broken), "a replica that has seen this must stop: {after}");
}

/// Applies the same commands one by one and in a single call, and compares the digests of the
/// tables.
///
/// The minions `a` and `b` get the numbers (ordinals) 1 and 2 as their keys are accepted. `"f"` is
/// a mine function, and `"x"` and `"y"` are returned values.
#[test]
fn the_grouping_of_entries_does_not_change_the_result() {
    let one = TestStorage::memory();
    let many = TestStorage::memory();
    let mut single = TestReplica::new(&one);
    let mut grouped = TestReplica::new(&many);

    let jid = JobId::mint(LogicalTime::from_unix_micros(START_MICROS), 0);
    let commands = || {
        let open = job(LogicalTime::from_unix_micros(START_MICROS), 0, &[1, 2], 1000);
        vec![
            submit_key("a"),
            accept_key("a"),
            submit_key("b"),
            accept_key("b"),
            Command::Job(JobCommand::Open { job: sign(&open) }),
            accept_job(jid, 1),
            record_return(1, return_parts(jid, &outcome("x", true))),
            report_mine(1, "f", Some(json!(1)), (1, 1)),
            delete_key("a"),
            Command::Tick,
            record_return(2, return_parts(jid, &outcome("y", true))),
        ]
    };

    for command in commands() {
        drop(single.run(command));
    }
    let items: Vec<_> =
        commands().into_iter().map(|command| grouped.command_entry(command)).collect();
    grouped.tables.apply(&items).unwrap();
    assert_eq!(digest(&single.tables), digest(&grouped.tables));
}

#[test]
fn a_crash_goes_back_to_the_last_flush_and_replaying_leads_to_the_same_state() {
    let disk = MemoryEngine::new();
    let tables =
        Tables::open(Arc::new(disk.clone()), Path::new("m/state"), StoreHealth::new()).unwrap();
    let mut replica =
        TestReplica { tables, next_index: 1, now: LogicalTime::from_unix_micros(START_MICROS) };
    replica.enrol(&["a", "b"]);
    replica.tables.flush().unwrap();
    let flushed = replica.tables.applied_index();

    // Apply more entries without flushing, and crash.
    let later: Vec<_> =
        ["c", "d"].iter().flat_map(|name| [submit_key(name), accept_key(name)]).collect();
    let items: Vec<_> = later.into_iter().map(|command| replica.command_entry(command)).collect();
    replica.tables.apply(&items).unwrap();
    let before = digest(&replica.tables);
    disk.crash();
    let refused = replica.tables.apply(&[]).unwrap_err();
    assert!(refused.to_string().contains("crashed"), "{refused}");

    let tables = Tables::open(Arc::new(disk), Path::new("m/state"), StoreHealth::new()).unwrap();
    assert_eq!(tables.applied_index(), flushed);
    assert_eq!(tables.counts().accepted, 2);

    tables.apply(&items).unwrap();
    assert_eq!(digest(&tables), before);
}

/// Checks the search for each minion's newest job. The minions `a` to `d` have the numbers
/// (ordinals) 1 to 4.
#[test]
fn the_newest_job_of_each_minion_is_found_within_the_scan_limit() {
    for storage in TestStorage::both() {
        let mut replica = TestReplica::new(&storage);
        replica.enrol(&["a", "b", "c", "d"]);
        let old = replica.open_job(0, &[1, 2, 3]);
        let open_later_job = |replica: &mut TestReplica, minion| {
            replica.advance_seconds(1);
            replica.open_job(0, &[minion])
        };
        let newer: Vec<JobId> = (0..100).map(|_| open_later_job(&mut replica, 1)).collect();
        let newest = open_later_job(&mut replica, 2);

        let all = replica.tables.accepted_ordinals();

        // The second argument limits how many of the 102 jobs are scanned, newest first.
        let newest_jobs = replica.tables.newest_jobs_of(&all, 1_000).unwrap();
        let expected = [(Ordinal(1), newer[99]), (Ordinal(2), newest), (Ordinal(3), old)];
        assert_eq!(
            newest_jobs.into_iter().collect::<Vec<_>>(),
            expected,
            "{}: the fourth minion has no job",
            storage.name
        );

        let within_limit: Vec<_> =
            replica.tables.newest_jobs_of(&all, 101).unwrap().into_keys().collect();
        assert_eq!(
            within_limit,
            [Ordinal(1), Ordinal(2)],
            "{}: the oldest job is beyond the scan limit",
            storage.name
        );
    }
}

#[test]
fn time_rises_with_every_proposal_and_no_stamp_turns_it_back() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    let first = replica.apply(Command::Tick).time;
    assert_eq!(first.unix_micros(), START_MICROS);

    replica.now = LogicalTime::ZERO;
    assert_eq!(replica.apply(Command::Tick).time.unix_micros(), START_MICROS + 1);
    let blank = replica.entry(Payload::Blank);
    assert_eq!(replica.tables.apply(&[blank]).unwrap()[0].time.unix_micros(), START_MICROS + 1);

    replica.now = LogicalTime::from_unix_micros(START_MICROS + 100);
    assert_eq!(replica.apply(Command::Tick).time.unix_micros(), START_MICROS + 100);
    assert_eq!(replica.tables.time().unix_micros(), START_MICROS + 100);
}

/// Checks that a command with a known request id gets its stored reply and is not executed again,
/// until the id expires.
///
/// The minion `a` has the number (ordinal) 1, so `&[1]` targets it.
#[test]
fn a_repeated_request_gets_its_first_reply_for_a_day() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a"]);
    let request = RequestId::from_bytes([3; 16]);
    let open = job(replica.now, 0, &[1], 1000);
    let command = Command::Job(JobCommand::Open { job: sign(&open) });
    let send_request = |replica: &mut TestReplica| {
        let item = replica.request_entry(Some(request), command.clone());
        replica.tables.apply(&[item]).unwrap().remove(0)
    };
    let first = send_request(&mut replica);
    assert_eq!(first.applied, Ok(Reply::Opened { jid: open.jid, minions: vec![minion_id("a")] }));
    assert_eq!(first.effects.len(), 1);

    // Just under a day later, the request gets the same reply and has no effects.
    replica.advance_seconds(24 * 3600 - 1);
    replica.run(Command::Tick).unwrap();
    let second = send_request(&mut replica);
    assert_eq!((second.applied.clone(), second.effects), (first.applied, Vec::new()));

    let (revision, reply) = replica.tables.stored_reply(request).unwrap().unwrap();
    assert_eq!((revision, reply), (first.revision, second.applied));

    // After a day the request id has expired, and the command is applied as a new one.
    replica.advance_seconds(2);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.stored_reply(request).unwrap(), None);
    assert!(
        refusal_kind(&send_request(&mut replica).applied) == Some(RefusalKind::Conflict),
        "the job itself is still known"
    );
}

/// Sends a job return of four parts from minion 1. The verdict is `Part` while the return is
/// incomplete, and `Committed` once it is stored.
///
/// The minions `a` and `b` have the numbers (ordinals) 1 and 2.
#[test]
fn a_long_return_is_put_together_from_its_parts_in_any_order() {
    for storage in TestStorage::both() {
        let mut replica = TestReplica::new(&storage);
        replica.enrol(&["a", "b"]);
        let jid = replica.open_job(0, &[1, 2]);
        let long = outcome(&"x".repeat(3 * RETURN_PART_BYTES_MAX), true);
        let mut pieces = return_parts(jid, &long);
        assert_eq!(pieces.len(), 4);

        // Send all parts but one, out of order and twice each.
        pieces.rotate_left(2);
        let last = pieces.pop().unwrap();
        for piece in pieces.iter().chain(&pieces) {
            let verdict = replica.run(record_return(1, vec![piece.clone()])).unwrap();
            assert_eq!(verdict, Reply::Recorded(vec![ReturnVerdict::Part]), "{}", storage.name);
        }

        assert_eq!(replica.tables.returns(&jid).unwrap(), []);

        // The missing part completes the return, even after the tables were reopened.
        drop(replica.tables);
        replica.tables = storage.open_tables();
        assert_eq!(replica.record(1, vec![last.clone()]), [ReturnVerdict::Committed]);
        assert_eq!(
            replica.run(record_return(1, vec![last])).unwrap(),
            Reply::Recorded(vec![ReturnVerdict::Duplicate])
        );
        assert_eq!(replica.tables.return_of(&jid, Ordinal(1)).unwrap().unwrap().outcome, long);
    }
}

#[test]
fn parts_of_two_returns_never_mix() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a"]);
    let jid = replica.open_job(0, &[1]);
    let parts_of =
        |letter: &str| return_parts(jid, &outcome(&letter.repeat(2 * RETURN_PART_BYTES_MAX), true));
    let one = parts_of("1");
    let two = parts_of("2");
    replica.run(record_return(1, one[..2].to_vec())).unwrap();

    // A part of a different return discards the parts that were received before.
    replica.run(record_return(1, two[1..].to_vec())).unwrap();
    replica.run(record_return(1, one[2..].to_vec())).unwrap();
    assert_eq!(replica.tables.return_of(&jid, Ordinal(1)).unwrap(), None);

    replica.record(1, two.clone());
    let stored = replica.tables.return_of(&jid, Ordinal(1)).unwrap().unwrap();
    assert!(stored.outcome.value.as_str().unwrap().bytes().all(|byte| byte == b'2'));

    let verdicts = replica.run(record_return(1, one)).unwrap();
    assert_eq!(verdicts, Reply::Recorded(vec![ReturnVerdict::Conflict; 3]));
    assert_eq!(replica.tables.conflicts_of(&jid, Ordinal(1)).unwrap(), 3);
}

#[test]
fn incomplete_returns_are_handled_the_same_after_reopening() {
    // The set of minions with incomplete returns is kept in memory. Reopened tables must rebuild
    // it, and so behave like tables that were never closed.
    let run = |reopened: bool| {
        let storage = TestStorage::memory();
        let mut replica = TestReplica::new(&storage);
        replica.enrol(&["a", "b", "c"]);
        let jid = replica.open_job(0, &[1, 2, 3]);
        let large = return_parts(jid, &outcome(&"1".repeat(2 * RETURN_PART_BYTES_MAX), true));
        for ordinal in [1, 3] {
            replica.run(record_return(ordinal, large[..2].to_vec())).unwrap();
        }

        replica.record(2, large.clone());
        if reopened {
            drop(replica.tables);
            replica.tables = storage.open_tables();
        }

        replica.run(record_return(1, return_parts(jid, &outcome("short", true)))).unwrap();
        replica.record(3, large[2..].to_vec());
        assert!(replica.tables.open_jobs().is_empty());
        digest(&replica.tables)
    };

    assert_eq!(run(true), run(false));
}

/// Checks that an unusable return still counts as the minion's answer, so that the job does not
/// wait for it. The minions `a` to `d` have the numbers (ordinals) 1 to 4.
#[test]
fn an_invalid_return_is_recorded_as_a_failure_with_the_reason() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a", "b", "c", "d"]);
    replica.run(set_setting("return_bytes_max", json!(100))).unwrap();
    let jid = replica.open_job(0, &[1, 2, 3, 4]);
    let good = return_parts(jid, &outcome("fine", true)).remove(0);

    // Three minions each send a different kind of invalid return.
    let wrong_digest = ReturnPart { body: b"rubbish".to_vec(), ..good.clone() };
    let wrong_number = ReturnPart { part: 3, ..good.clone() };
    let large = return_parts(jid, &outcome(&"x".repeat(200), true)).remove(0);
    for (ordinal, part, reason) in [
        (1, wrong_digest.clone(), "checksum does not match"),
        (2, wrong_number, "invalid part number 3 of 1"),
        (3, large, "return_bytes_max"),
    ] {
        let verdict = replica.run(record_return(ordinal, vec![part])).unwrap();
        assert_eq!(verdict, Reply::Recorded(vec![ReturnVerdict::Committed]));
        let stored = replica.tables.return_of(&jid, Ordinal(ordinal)).unwrap().unwrap();
        assert!(!stored.outcome.success && stored.outcome.kind == OutcomeKind::Finished);
        assert!(
            stored.outcome.value.as_str().unwrap().contains(reason),
            "{:?}",
            stored.outcome.value
        );
    }

    assert_eq!(
        replica.run(record_return(1, vec![wrong_digest])).unwrap(),
        Reply::Recorded(vec![ReturnVerdict::Duplicate])
    );

    replica.run(record_return(4, vec![good])).unwrap();
    let all_progress: Vec<_> = replica
        .tables
        .progress(&jid)
        .unwrap()
        .into_iter()
        .map(|(_, _, progress)| progress)
        .collect();
    assert_eq!(
        all_progress,
        [Progress::Failed, Progress::Failed, Progress::Failed, Progress::Returned]
    );
}

#[test]
fn expiry_is_bounded_per_tick_and_comes_to_an_end() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(set_setting("auto_accept", json!(true))).unwrap();
    let names: Vec<String> = (0..5000).map(|number| format!("m{number}")).collect();
    let items: Vec<_> = names.iter().map(|name| replica.command_entry(submit_key(name))).collect();
    replica.tables.apply(&items).unwrap();
    let jid = replica.open_job(0, &(1..=5000).collect::<Vec<_>>());
    replica.advance_seconds(61);
    assert!(replica.tables.next_due().unwrap().unwrap() <= replica.now);

    let first = replica.apply(Command::Tick).effects.len();
    assert_eq!(first, 4096);
    assert_eq!(replica.tables.open_jobs(), [jid]);

    let second = replica.apply(Command::Tick).effects.len();
    assert_eq!(second, 5000 - 4096 + 1, "the remaining minions, plus JobDone");
    assert!(replica.tables.open_jobs().is_empty());
    assert!(
        replica
            .tables
            .progress(&jid)
            .unwrap()
            .iter()
            .all(|(_, _, progress)| *progress == Progress::Expired)
    );
}

#[test]
fn a_purged_job_leaves_nothing_and_its_late_returns_are_orphans() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a", "b"]);
    let empty = contents(&replica);
    let jid = replica.open_job(0, &[1, 2]);
    replica.run(record_return(1, return_parts(jid, &outcome("x", true)))).unwrap();
    replica.run(record_return(2, return_parts(jid, &outcome("x", true)))).unwrap();
    assert_eq!(replica.tables.jobs(None, 10, false).unwrap().len(), 1);

    replica.advance_seconds(25 * 3600 + 1);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.jobs(None, 10, false).unwrap(), []);
    assert_eq!(replica.tables.job(&jid).unwrap(), None);
    assert_eq!(replica.tables.returns(&jid).unwrap(), []);
    assert_eq!(replica.tables.newest_job(), Some(jid));
    assert_eq!(contents(&replica), empty);

    let late = replica.run(record_return(1, return_parts(jid, &outcome("late", true)))).unwrap();
    assert_eq!(late, Reply::Recorded(vec![ReturnVerdict::Orphan]));
    assert_eq!(replica.tables.orphans(&jid, 10).unwrap().len(), 1);

    replica.advance_seconds(24 * 3600 + 1);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.orphans(&jid, 10).unwrap(), []);
    assert_eq!(replica.tables.next_due().unwrap(), None);
}

/// Returns the keys, counts, next expiry and jobs of the replica, which do not depend on its log
/// position or time.
fn contents(replica: &TestReplica) -> impl PartialEq + std::fmt::Debug + use<> {
    let tables = &replica.tables;
    (
        tables.keys(),
        tables.counts(),
        tables.next_due().unwrap(),
        tables.jobs(None, 10, false).unwrap(),
    )
}

#[test]
fn an_open_job_is_never_purged() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a"]);
    let jid = replica.open_job(0, &[1]);
    replica.run(accept_job(jid, 1)).unwrap();
    replica.advance_seconds(365 * 24 * 3600);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.open_jobs(), [jid]);
    assert!(replica.tables.job(&jid).unwrap().unwrap().accepted.contains(1));
}

#[test]
fn returns_keep_their_minion_id_after_the_key_is_deleted() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a", "b"]);
    let jid = replica.open_job(0, &[1, 2]);
    replica.run(record_return(1, return_parts(jid, &outcome("x", true)))).unwrap();
    replica.run(delete_key("a")).unwrap();
    replica.run(delete_key("b")).unwrap();
    assert_eq!(replica.tables.returns(&jid).unwrap()[0].minion, minion_id("a"));

    let progress: Vec<_> = replica.tables.progress(&jid).unwrap();
    assert_eq!(
        progress,
        [
            (Ordinal(1), minion_id("a"), Progress::Returned),
            (Ordinal(2), minion_id("b"), Progress::Unreachable)
        ]
    );
    assert_eq!(replica.tables.minion_by_ordinal(Ordinal(1)), None);
    assert_eq!(replica.tables.name_of(Ordinal(1)), Some(minion_id("a")));

    replica.enrol(&["a"]);
    assert_eq!(
        replica.tables.ordinal_of(&minion_id("a")),
        Some(Ordinal(3)),
        "an ordinal is never reused"
    );
}

#[test]
fn pages_of_jobs_come_newest_first() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.enrol(&["a", "b"]);
    let mut jids = Vec::new();
    for _ in 0..10 {
        replica.advance_seconds(1);
        jids.push(replica.open_job(0, &[1, 2]));
    }

    jids.reverse();
    for jid in &jids[3..] {
        replica.run(record_return(1, return_parts(*jid, &outcome("x", true)))).unwrap();
        replica.run(record_return(2, return_parts(*jid, &outcome("x", true)))).unwrap();
    }

    let names = |page: Vec<saltern_store::view::JobSummary>| {
        page.into_iter().map(|job| job.jid).collect::<Vec<_>>()
    };
    let first = names(replica.tables.jobs(None, 4, false).unwrap());
    assert_eq!(first, jids[..4]);
    assert_eq!(names(replica.tables.jobs(first.last().copied(), 99, false).unwrap()), jids[4..]);

    // With `true`, only open jobs are listed.
    assert_eq!(names(replica.tables.jobs(None, 99, true).unwrap()), jids[..3]);

    let done = &replica.tables.jobs(Some(jids[3]), 1, false).unwrap()[0];
    assert_eq!((done.targeted, done.returned, done.done.is_some()), (2, 2, true));
}

#[test]
fn the_job_list_tracks_the_minions_that_failed() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.enrol(&["a", "b", "c", "d", "e"]);
    let jid = replica.open_job(0, &[1, 2, 3, 4, 5]);

    // Records a return, and returns the minions that the job list then reports as failed.
    let record = |replica: &mut TestReplica, ordinal, kind, success| {
        let outcome = Outcome { kind, ..outcome("x", success) };
        replica.run(record_return(ordinal, return_parts(jid, &outcome))).unwrap();
        let failed = replica.tables.jobs(None, 1, false).unwrap().remove(0).failed;
        assert_eq!(replica.tables.failed_minions(&jid).unwrap(), failed);
        failed.iter().collect::<Vec<u32>>()
    };
    assert_eq!(record(&mut replica, 1, OutcomeKind::Finished, false), [1]);
    assert_eq!(record(&mut replica, 2, OutcomeKind::Refused, false), [1, 2]);
    assert_eq!(record(&mut replica, 3, OutcomeKind::Refused, false), [1, 2, 3]);

    // A result replaces a refusal.
    assert_eq!(record(&mut replica, 2, OutcomeKind::Finished, true), [1, 3]);

    // The failures of an open job survive a restart.
    drop(replica.tables);
    replica.tables = storage.open_tables();
    assert_eq!(record(&mut replica, 4, OutcomeKind::Finished, true), [1, 3]);

    // The job expires on the last minion and closes. Late returns still count.
    replica.advance_seconds(600);
    replica.run(Command::Tick).unwrap();
    assert!(replica.tables.open_jobs().is_empty());
    assert_eq!(record(&mut replica, 5, OutcomeKind::Interrupted, false), [1, 3, 5]);
    assert_eq!(record(&mut replica, 3, OutcomeKind::Finished, true), [1, 5]);
}

#[test]
fn one_address_cannot_use_up_the_limit_of_pending_keys() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(set_setting("pending_keys_max", json!(10))).unwrap();

    let submit = |name: &str, source: &str| {
        let minion = minion_id(name);
        let public_key = public_key(name, 0);
        let source = Some(source.to_owned());
        Command::Key(KeyCommand::Submit { minion, public_key, source })
    };

    let refused =
        (0..10).find_map(|number| replica.run(submit(&format!("x{number}"), "192.0.2.1")).err());
    let refused = refused.expect("one address must not get all 10 pending keys").to_string();
    assert!(
        refused.starts_with("this address has used up its quota of pending minion keys (5 pending"),
        "{refused}"
    );

    let is_full = |source: &str| replica.tables.check_pending(Some(&source.to_owned())).is_err();
    assert_eq!((["192.0.2.1", "192.0.2.2"].map(is_full)), [true, false]);
    replica.run(submit("web", "192.0.2.2")).unwrap();
    assert_eq!(
        replica.tables.key(&minion_id("web")).and_then(|key| key.source).as_deref(),
        Some("192.0.2.2")
    );

    replica.run(submit("x9", "192.0.2.1")).unwrap_err();
    replica.run(accept_key("x0")).unwrap();
    replica.run(submit("x9", "192.0.2.1")).expect("accepting a key frees capacity");
}

/// Checks the quota for returns to unknown jobs (orphans). A minion can invent any number of them,
/// and each is stored on every master.
#[test]
fn orphan_returns_are_limited_per_minion() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.enrol(&["hostile", "honest"]);

    let jid = |number: u64| {
        JobId::mint(LogicalTime::from_unix_micros(START_MICROS + number * 1_000_000), 0)
    };
    let send_and_check_stored = |replica: &mut TestReplica, ordinal, number| {
        let body = vec![7; RETURN_PART_BYTES_MAX];
        let part = ReturnPart {
            jid: jid(number),
            part: 0,
            parts: 2,
            digest: [1; 32],
            body,
            is_alone: true,
        };
        assert_eq!(
            replica.run(record_return(ordinal, vec![part])),
            Ok(Reply::Recorded(vec![ReturnVerdict::Orphan]))
        );
        !replica.tables.orphans(&jid(number), 1).unwrap().is_empty()
    };

    // The hostile minion (1) sends 160 MiB, of which about 64 MiB are stored. The honest minion (2)
    // keeps its orphan.
    assert!(send_and_check_stored(&mut replica, 2, 0));
    let part_count = (160 << 20) / RETURN_PART_BYTES_MAX as u64;
    let stored_count =
        (1..part_count).filter(|number| send_and_check_stored(&mut replica, 1, *number)).count();
    assert!(
        (60 << 20..=65 << 20).contains(&(stored_count * RETURN_PART_BYTES_MAX)),
        "{stored_count} pieces"
    );
    assert_eq!(
        replica.tables.orphans(&jid(0), 1).unwrap().len(),
        1,
        "the other minion's orphan was pushed out"
    );

    // The quota still applies after the tables are reopened.
    replica.tables.flush().unwrap();
    let TestReplica { tables, next_index, now } = replica;
    drop(tables);
    let mut replica = TestReplica { tables: storage.open_tables(), next_index, now };
    assert!(
        !send_and_check_stored(&mut replica, 1, part_count)
            && send_and_check_stored(&mut replica, 2, part_count),
        "a reopened replica enforces the same quota"
    );

    replica.advance_seconds(2 * 24 * 3600);
    replica.run(Command::Tick).unwrap();
    assert!(
        send_and_check_stored(&mut replica, 1, part_count + 1),
        "expired orphans free their quota"
    );
}

/// Checks the limits on pending keys, denied keys and open jobs. Only the minion `a` is accepted.
/// It has the number (ordinal) 1, so `&[1]` targets it and `&[77]` targets no minion. The number
/// given to `public_key` is not an ordinal: it selects a different key for the same name.
#[test]
fn commands_beyond_a_limit_are_refused() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(set_setting("pending_keys_max", json!(2))).unwrap();
    replica.run(set_setting("open_jobs_max", json!(1))).unwrap();

    // A third pending key is refused until one of the two is accepted.
    replica.run(submit_key("a")).unwrap();
    replica.run(submit_key("b")).unwrap();
    let refused = replica.run(submit_key("c")).unwrap_err();
    assert!(
        refused.kind() == RefusalKind::Limit && refused.to_string().contains("pending_keys_max"),
        "{refused}"
    );

    replica.run(accept_key("a")).unwrap();
    replica.run(submit_key("c")).unwrap();

    // At most four other keys are stored as denied for one minion id.
    for number in 1..=4 {
        let command = KeyCommand::Submit {
            minion: minion_id("a"),
            public_key: public_key("a", number),
            source: None,
        };
        replica.run(Command::Key(command)).unwrap();
    }

    let fifth =
        KeyCommand::Submit { minion: minion_id("a"), public_key: public_key("a", 5), source: None };
    assert!(refusal_kind(&replica.run(Command::Key(fifth))) == Some(RefusalKind::Limit));
    assert_eq!(replica.tables.key(&minion_id("a")).unwrap().fingerprint(), fingerprint("a"));

    // A second open job is refused.
    replica.open_job(0, &[1]);
    replica.advance_seconds(1);
    let second = job(replica.now, 0, &[1], 1000);
    let refused = replica.run(Command::Job(JobCommand::Open { job: sign(&second) })).unwrap_err();
    assert!(
        refused.kind() == RefusalKind::Limit && refused.to_string().contains("open_jobs_max"),
        "{refused}"
    );

    // A job that targets no accepted minion is refused.
    let unknown = job(replica.now, 0, &[77], 1000);
    assert_eq!(
        replica.run(Command::Job(JobCommand::Open { job: sign(&unknown) })),
        Err(CommandError::NoTargets)
    );
}
