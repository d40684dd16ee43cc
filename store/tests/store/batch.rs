//! Tests of batched jobs on both engines. A batch never exceeds its size, always finishes whatever
//! happens to its minions, and behaves the same after the tables are reopened.

use crate::wording::{refusal_kind, refusal_text};
use crate::world::{
    TestReplica, TestStorage, accept_job, accept_key, bootstrap_at, cluster, delete_key, digest,
    job, outcome, record_return, report_grains, return_parts, sign,
};
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::test_runner::{Config, TestRunner};
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy, EndReason};
use saltern_store::AppliedEntry;
use saltern_store::command::{Command, Effect, JobCommand, RefusalKind};
use saltern_wire::batch::{BatchSize, SlotVerdict};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::job::Progress::{
    self, Accepted, Expired, Failed, Held, Killed, LeftOut, Returned, Skipped, Unreachable, Waiting,
};
use saltern_wire::job::{Job, Outcome, OutcomeKind};
use saltern_wire::state_run::{HIGHSTATE_DISABLED, RETCODE_LEFT_OUT};
use saltern_wire::{JobId, LogicalTime, Ordinal};

const NAMES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

fn policy(size: &str) -> BatchPolicy {
    BatchPolicy {
        size: size.parse::<BatchSize>().unwrap(),
        wait_ms: 0,
        failhard: false,
        slot_timeout_ms: 60_000,
        ordered: false,
    }
}

/// Creates a bootstrapped replica with the ten minions `NAMES` accepted, as ordinals 1 to 10.
fn replica_with_minions(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    replica
}

/// Returns the jid of a batched job for all ten test minions, and the command that opens it. `slot`
/// is a number that distinguishes jids created at the same time.
fn open_batch(now: LogicalTime, slot: u64, policy: BatchPolicy) -> (JobId, Command) {
    let all: Vec<u32> = (1..=NAMES.len() as u32).collect();
    let batched_job = Job { batched: true, ..job(now, slot, &all, BATCH_DURATION_MS_MAX) };
    assert_eq!(batched_job.cluster, cluster());
    (batched_job.jid, Command::Job(JobCommand::OpenBatch { job: sign(&batched_job), policy }))
}

fn open(replica: &mut TestReplica, policy: BatchPolicy) -> JobId {
    let (jid, command) = open_batch(replica.now, 1, policy);
    replica.run(command).unwrap();
    jid
}

fn pause(jid: JobId, paused: bool) -> Command {
    Command::Job(JobCommand::Pause { jid, paused, by: "ops".into() })
}

fn kill_job(jid: JobId) -> Command {
    Command::Job(JobCommand::End { jid, by: "ops".into() })
}

/// Builds the command that records the minion's return.
fn job_return(jid: JobId, ordinal: u32, success: bool) -> Command {
    record_return(ordinal, return_parts(jid, &outcome("x", success)))
}

/// Returns the progress of each minion of the job, sorted by ordinal (the minion's numeric id).
fn minion_progress(replica: &TestReplica, jid: JobId) -> Vec<Progress> {
    replica.tables.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

/// Advances time by `seconds` and applies a `Tick` command every three seconds, as an idle leader
/// does. Returns the ordinals (numeric ids) of the minions that got a batch slot meanwhile.
fn tick_for_seconds(replica: &mut TestReplica, seconds: u64) -> Vec<u32> {
    let mut ordinals = Vec::new();
    for second in 1..=seconds {
        replica.advance_seconds(1);
        if second % 3 == 0 || second == seconds {
            ordinals.extend(granted_slots(&replica.apply(Command::Tick)));
        }
    }
    ordinals
}

/// Returns the ordinals (numeric ids) of the minions that got a batch slot when `entry` was
/// applied.
fn granted_slots(entry: &AppliedEntry) -> Vec<u32> {
    let mut granted = Vec::new();
    for effect in &entry.effects {
        if let Effect::Released { ordinals, .. } = effect {
            granted.extend(ordinals.iter());
        }
    }
    granted
}

/// Runs a job on ten minions in batches of 30%, which gives three slots.
///
/// `granted_slots` returns the numbers of the minions that got a slot from an entry, and `[0; 0]`
/// is the empty list. A minion is `Held` before it has a slot, and `Waiting` until it accepts the
/// job. The last argument of `job_return` says whether the job succeeded.
///
/// The minions `a` to `j` have the numbers (ordinals) 1 to 10. `delete_key` and `report_grains`
/// take the name, so `"f"` is minion 6 and `"g"` is minion 7.
#[test]
fn minions_get_slots_as_slots_become_free() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_minions(&storage);
        let (jid, command) = open_batch(replica.now, 1, policy("30%"));
        assert_eq!(granted_slots(&replica.apply(command)), [1, 2, 3], "{}", storage.name);

        let offers = replica.tables.offers_of(&jid).unwrap();
        assert_eq!(offers.groups.len(), 1);
        assert_eq!(
            offers.groups[0].0,
            replica.tables.time().plus(std::time::Duration::from_secs(50)),
            "the offer expires 10 s before the slot times out"
        );

        // A minion's first return frees its slot for the next minion.
        assert_eq!(
            granted_slots(&replica.apply(accept_job(jid, 2))),
            [0; 0],
            "accepting the job frees no slot"
        );
        assert_eq!(granted_slots(&replica.apply(job_return(jid, 2, true))), [4]);
        assert_eq!(
            granted_slots(&replica.apply(job_return(jid, 2, true))),
            [0; 0],
            "a repeated return frees no slot"
        );
        assert_eq!(
            granted_slots(&replica.apply(job_return(jid, 3, false))),
            [5],
            "a failed return also frees its slot"
        );

        // Minions 1 and 4 never accept the job, so their slots become free when they time out.
        replica.run(accept_job(jid, 5)).unwrap();
        assert_eq!(tick_for_seconds(&mut replica, 61), [6, 7]);
        assert_eq!(
            minion_progress(&replica, jid),
            [Expired, Returned, Failed, Expired, Accepted, Waiting, Waiting, Held, Held, Held],
            "minion 5 keeps its slot while it runs the job"
        );

        // A late return is recorded, but its slot has already gone to another minion.
        assert_eq!(granted_slots(&replica.apply(job_return(jid, 1, true))), [0; 0]);
        assert_eq!(
            granted_slots(&replica.apply(delete_key("f"))),
            [8],
            "deleting a minion's key frees its slot"
        );
        assert_eq!(minion_progress(&replica, jid)[5], Unreachable);
        assert_eq!(granted_slots(&replica.apply(report_grains("g", 1, "debian"))), [0; 0]);

        let batch = replica.tables.batch_of(&jid).unwrap();
        assert_eq!((batch.slots, batch.running, batch.held), (3, 3, 2));
        for ordinal in [5, 7, 8, 9, 10] {
            replica.run(job_return(jid, ordinal, true)).unwrap();
        }

        let stored = replica.tables.job(&jid).unwrap().unwrap();
        assert!(
            stored.done.is_some() && stored.batch.unwrap().policy == policy("30%"),
            "{stored:?}"
        );
        assert_eq!(replica.tables.batch_of(&jid), None, "it is not open any more");
    }
}

/// Checks that slots do not time out while the cluster has no leader. Minions cannot claim their
/// slots then, so the first tick after an outage would otherwise expire minions that did nothing
/// wrong.
#[test]
fn slots_do_not_time_out_while_there_is_no_leader() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_minions(&storage);
        let jid = open(&mut replica, policy("2"));
        assert_eq!(tick_for_seconds(&mut replica, 30), [0; 0]);

        // For ten minutes no entry is committed, so neither minion can claim its slot.
        replica.advance_seconds(600);
        assert_eq!(granted_slots(&replica.apply(Command::Tick)), [0; 0], "{}", storage.name);
        assert_eq!(
            replica.tables.offers_of(&jid).unwrap().groups[0].0,
            replica.now.plus(std::time::Duration::from_secs(50))
        );

        // The extended deadline survives reopening the tables.
        replica.tables.flush().unwrap();
        replica.tables = {
            drop(replica.tables);
            storage.open_tables()
        };
        replica.run(accept_job(jid, 2)).unwrap();
        assert_eq!(
            tick_for_seconds(&mut replica, 59),
            [0; 0],
            "the slot timeout restarts after the outage"
        );

        // Minion 1 never claims its slot, which now goes to minion 3.
        assert_eq!(tick_for_seconds(&mut replica, 2), [3]);
        assert_eq!(minion_progress(&replica, jid)[..3], [Expired, Accepted, Waiting]);
    }
}

/// Claims a batch slot for the minion `ordinal` by committing its acceptance of the job. Returns
/// the verdict that a master would send back, which says whether the minion may start. A
/// claim without a verdict counts as denied.
fn claim(replica: &mut TestReplica, jid: JobId, ordinal: u32) -> SlotVerdict {
    replica.run(accept_job(jid, ordinal)).unwrap();
    replica.tables.slot_verdict(&jid, Ordinal(ordinal)).unwrap().unwrap_or(SlotVerdict::Denied)
}

#[test]
fn only_a_minion_that_still_has_its_slot_may_start() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("2"));
    let confirmed = SlotVerdict::Confirmed(replica.tables.signed_job(&jid).unwrap().unwrap());

    assert_eq!(claim(&mut replica, jid, 1), confirmed);
    assert_eq!(claim(&mut replica, jid, 3), SlotVerdict::Denied, "it has no slot yet");

    assert_eq!(tick_for_seconds(&mut replica, 61), [3]);
    assert_eq!(claim(&mut replica, jid, 2), SlotVerdict::Denied, "its slot expired");
    assert_eq!(claim(&mut replica, jid, 1), confirmed, "a confirmed slot does not expire");

    replica.run(pause(jid, true)).unwrap();
    assert_eq!(claim(&mut replica, jid, 3), confirmed, "it got its slot before the pause");

    replica.run(job_return(jid, 3, true)).unwrap();
    assert_eq!(claim(&mut replica, jid, 3), SlotVerdict::Denied, "its return freed the slot");
}

#[test]
fn no_minion_may_start_after_a_kill() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("2"));
    replica.run(accept_job(jid, 1)).unwrap();

    replica.run(kill_job(jid)).unwrap();

    assert_eq!(
        claim(&mut replica, jid, 1),
        SlotVerdict::Killed,
        "it missed the first answer and asks again"
    );
    assert_eq!(claim(&mut replica, jid, 2), SlotVerdict::Denied);
}

/// Checks this race: an agent with a full disk refuses the job and restarts, and the new agent
/// claims the slot while the refusal is still in transit.
#[test]
fn a_late_refusal_does_not_free_a_confirmed_slot() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("1"));
    let refusal =
        return_parts(jid, &Outcome { kind: OutcomeKind::Refused, ..outcome("disk full", false) });
    replica.run(accept_job(jid, 1)).unwrap();

    assert_eq!(granted_slots(&replica.apply(record_return(1, refusal.clone()))), [0; 0]);
    assert_eq!(minion_progress(&replica, jid)[0], Accepted);

    assert_eq!(granted_slots(&replica.apply(job_return(jid, 1, true))), [2]);
    assert_eq!(
        granted_slots(&replica.apply(record_return(2, refusal))),
        [3],
        "a refusal frees a slot that was never claimed"
    );
}

#[test]
fn losing_a_minion_that_may_be_running_pauses_the_batch() {
    for loss in [delete_key("a"), report_grains("a", 2, "debian")] {
        let mut replica = replica_with_minions(&TestStorage::memory());
        replica.run(report_grains("a", 1, "debian")).unwrap();
        let jid = open(&mut replica, policy("1"));
        replica.run(accept_job(jid, 1)).unwrap();

        assert_eq!(granted_slots(&replica.apply(loss)), [0; 0]);
        assert_eq!(tick_for_seconds(&mut replica, 120), [0; 0]);
        assert_eq!(minion_progress(&replica, jid)[..2], [Unreachable, Held]);
        assert!(replica.tables.batch_of(&jid).unwrap().status.paused);

        assert_eq!(
            granted_slots(&replica.apply(pause(jid, false))),
            [2],
            "the operator has checked the host"
        );
    }
}

#[test]
fn a_batch_must_be_signed_as_one() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let plain = job(replica.now, 1, &[1, 2], BATCH_DURATION_MS_MAX);
    let batched = Job { batched: true, ..plain.clone() };

    let commands = [
        JobCommand::OpenBatch { job: sign(&plain), policy: policy("1") },
        JobCommand::Open { job: sign(&batched) },
    ];
    for command in commands {
        let message = refusal_text(replica.run(Command::Job(command)), RefusalKind::Invalid);
        assert!(message.contains("contradicts its batch settings"), "{message}");
    }
}

#[test]
fn a_freed_slot_stays_taken_during_batch_wait() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_minions(&storage);
        let jid = open(&mut replica, BatchPolicy { wait_ms: 10_000, ..policy("2") });
        assert_eq!(granted_slots(&replica.apply(job_return(jid, 1, true))), [0; 0]);

        replica.advance_seconds(9);
        replica.tables.flush().unwrap();
        replica.tables = {
            drop(replica.tables);
            storage.open_tables()
        };
        assert_eq!(
            replica.tables.batch_of(&jid).unwrap().cooling_down,
            1,
            "{}: the batch status survives reopening",
            storage.name
        );

        assert_eq!(granted_slots(&replica.apply(Command::Tick)), [0; 0]);
        replica.advance_seconds(2);
        assert_eq!(granted_slots(&replica.apply(Command::Tick)), [3]);
    }
}

/// Opens a batch of `function` that has one slot and stops at the first failure.
fn open_with_failhard(replica: &mut TestReplica, function: &str) -> JobId {
    let ping = job(replica.now, 1, &[1, 2, 3], BATCH_DURATION_MS_MAX);
    let batched = Job { batched: true, function: function.into(), ..ping };
    let policy = BatchPolicy { failhard: true, ..policy("1") };
    replica.run(Command::Job(JobCommand::OpenBatch { job: sign(&batched), policy })).unwrap();
    batched.jid
}

#[test]
fn a_command_that_imitates_a_run_that_is_left_out_has_failed() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open_with_failhard(&mut replica, "cmd.run");
    let imitated = Outcome { retcode: RETCODE_LEFT_OUT, ..outcome("Left out: x", false) };

    replica.apply(record_return(1, return_parts(jid, &imitated)));

    assert_eq!(minion_progress(&replica, jid)[..2], [Failed, Skipped]);
    assert!(!imitated.is_left_out("cmd.run"));
}

#[test]
fn a_minion_that_is_left_out_frees_its_slot_and_has_neither_returned_nor_failed() {
    let disabled = serde_json::json!({"name": HIGHSTATE_DISABLED, "result": "False"});
    let frozen = Outcome { retcode: RETCODE_LEFT_OUT, ..outcome("Left out: frozen", false) };
    for left_out in [Outcome { value: disabled, ..frozen.clone() }, frozen] {
        let mut replica = replica_with_minions(&TestStorage::memory());
        let jid = open_with_failhard(&mut replica, "state.apply");

        let entry = replica.apply(record_return(1, return_parts(jid, &left_out)));

        assert_eq!(granted_slots(&entry), [2]);
        assert_eq!(minion_progress(&replica, jid)[..2], [LeftOut, Waiting]);
        assert!(replica.tables.failed_minions(&jid).unwrap().is_empty());
        assert_eq!(replica.tables.job(&jid).unwrap().unwrap().left_out.len(), 1);
    }
}

/// Runs a job on ten minions with two slots, and lets minion 2 fail. `granted_slots` returns the
/// minions that got a slot from an entry, and `[0; 0]` is the empty list.
#[test]
fn failhard_skips_the_remaining_minions_after_the_first_failure() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_minions(&storage);
        let jid = open(&mut replica, BatchPolicy { failhard: true, ..policy("2") });
        replica.run(accept_job(jid, 1)).unwrap();
        let entry = replica.apply(job_return(jid, 2, false));
        assert_eq!(granted_slots(&entry), [0; 0]);

        let reports_failhard = |effect: &Effect| {
            let Effect::JobStatusChanged { status, by: None, .. } = effect else {
                return false;
            };
            status.end_reason == Some(EndReason::Failhard)
        };
        assert!(entry.effects.iter().any(reports_failhard), "{entry:?}");
        let mut expected = vec![Accepted, Failed];
        expected.extend([Skipped; 8]);
        assert_eq!(
            minion_progress(&replica, jid),
            expected,
            "{}: the minion that accepted the job continues",
            storage.name
        );

        replica.run(job_return(jid, 1, true)).unwrap();
        let stored = replica.tables.job(&jid).unwrap().unwrap();
        assert!(stored.done.is_some());
        assert_eq!(
            stored.batch.unwrap().status.end_reason,
            Some(EndReason::Failhard),
            "the end reason is stored"
        );
    }
}

/// Runs a job on ten minions with two slots. `granted_slots` returns the minions that got a slot
/// from an entry, and `[0; 0]` is the empty list. `pause(jid, false)` resumes the job, and
/// `job_return(jid, minion, true)` is a successful return.
#[test]
fn a_job_is_paused_resumed_and_ended() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_minions(&storage);
        let jid = open(&mut replica, policy("2"));

        // While the job is paused, a return gives no slot to the next minion, even after the tables
        // are reopened.
        replica.run(pause(jid, true)).unwrap();
        assert!(replica.apply(pause(jid, true)).effects.is_empty(), "the job is already paused");
        assert_eq!(granted_slots(&replica.apply(job_return(jid, 1, true))), [0; 0]);

        replica.tables.flush().unwrap();
        replica.tables = {
            drop(replica.tables);
            storage.open_tables()
        };
        assert_eq!(
            granted_slots(&replica.apply(job_return(jid, 2, true))),
            [0; 0],
            "{}: the batch status survives reopening",
            storage.name
        );

        // Resuming fills both slots. Killing the job then spares only minion 3, which has accepted
        // it.
        assert_eq!(granted_slots(&replica.apply(pause(jid, false))), [3, 4]);
        replica.run(accept_job(jid, 3)).unwrap();
        replica.run(kill_job(jid)).unwrap();
        let mut expected = vec![Returned, Returned, Accepted];
        expected.extend([Killed; 7]);
        assert_eq!(
            minion_progress(&replica, jid),
            expected,
            "only the minion that accepted the job continues"
        );
        assert!(replica.apply(kill_job(jid)).effects.is_empty(), "it was ended already");
        refusal_text(replica.run(pause(jid, true)), RefusalKind::Conflict);

        // The job had already reached minion 4, which ran it. Its return replaces the status
        // `Killed`.
        replica.run(job_return(jid, 4, true)).unwrap();
        replica.run(job_return(jid, 3, true)).unwrap();
        assert!(replica.tables.job(&jid).unwrap().unwrap().done.is_some());

        let reason = refusal_text(replica.run(kill_job(jid)), RefusalKind::Conflict);
        assert!(reason.contains("has already finished"), "{reason}");
    }
}

fn give_up(jid: JobId, names: &[&str]) -> Command {
    let minions = names.iter().map(|name| name.parse().unwrap()).collect();
    Command::Job(JobCommand::GiveUp { jid, minions })
}

#[test]
fn giving_up_on_a_minion_frees_its_slot_and_keeps_its_late_return() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("1"));
    replica.run(accept_job(jid, 1)).unwrap();

    let reason = refusal_text(replica.run(give_up(jid, &["a", "z"])), RefusalKind::Conflict);
    assert!(reason.contains("cannot give up on z"), "{reason}");
    refusal_text(replica.run(give_up(jid, &[])), RefusalKind::Invalid);

    assert_eq!(granted_slots(&replica.apply(give_up(jid, &["a", "b"]))), [3]);
    assert_eq!(minion_progress(&replica, jid)[..3], [Progress::GivenUp, Expired, Waiting]);
    refusal_text(replica.run(give_up(jid, &["a"])), RefusalKind::Conflict);

    assert_eq!(granted_slots(&replica.apply(job_return(jid, 1, true))), [0; 0]);
    assert_eq!(minion_progress(&replica, jid)[0], Returned);
}

#[test]
fn giving_up_on_an_offer_expires_it_only_in_a_batch() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("1"));

    assert_eq!(granted_slots(&replica.apply(give_up(jid, &["a"]))), [2]);
    replica.run(accept_job(jid, 1)).unwrap();
    assert_eq!(minion_progress(&replica, jid)[..2], [Expired, Waiting]);

    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = replica.open_job(5, &[1, 2]);
    replica.run(give_up(jid, &["a"])).unwrap();
    assert_eq!(minion_progress(&replica, jid)[0], Progress::GivenUp);
}

#[test]
fn a_kill_still_applies_to_a_given_up_minion_after_the_job_has_closed() {
    for is_killed in [false, true] {
        let mut replica = replica_with_minions(&TestStorage::memory());
        let jid = open(&mut replica, BatchPolicy { failhard: true, ..policy("1") });
        replica.run(accept_job(jid, 1)).unwrap();
        if is_killed {
            replica.run(Command::Job(JobCommand::End { jid, by: "ann".into() })).unwrap();
        }
        replica.run(give_up(jid, &["a"])).unwrap();

        assert!(replica.tables.offers_of(&jid).is_none());
        assert_eq!(replica.tables.is_killed_for(&jid, Ordinal(1)).unwrap(), is_killed);
    }
}

#[test]
fn giving_up_on_a_minion_ends_a_batch_with_failhard() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, BatchPolicy { failhard: true, ..policy("1") });
    replica.run(accept_job(jid, 1)).unwrap();

    replica.run(give_up(jid, &["a"])).unwrap();

    assert_eq!(minion_progress(&replica, jid)[1..], [Skipped; 9]);
    assert!(replica.tables.job(&jid).unwrap().unwrap().done.is_some());
}

#[test]
fn an_unbatched_job_can_be_killed_but_not_paused() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = replica.open_job(5, &[1, 2, 3]);
    replica.run(accept_job(jid, 1)).unwrap();
    let reason = refusal_text(replica.run(pause(jid, true)), RefusalKind::Conflict);

    assert!(reason.contains("job kill"), "{reason}");
    replica.run(kill_job(jid)).unwrap();
    assert_eq!(minion_progress(&replica, jid), [Accepted, Killed, Killed]);

    let unknown = JobId::mint(LogicalTime::from_unix_micros(1), 1);
    assert!(refusal_kind(&replica.run(kill_job(unknown))) == Some(RefusalKind::NotFound));
}

#[test]
fn a_batch_policy_out_of_range_is_refused() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    let (jid, command) = open_batch(replica.now, 1, policy("2"));
    replica.run(command).unwrap();
    assert!(replica.tables.batch_of(&jid).is_some());

    for wrong in [
        BatchPolicy { size: BatchSize::Minions(0), ..policy("1") },
        BatchPolicy { size: BatchSize::Percentage(10_001), ..policy("1") },
        BatchPolicy { slot_timeout_ms: 0, ..policy("1") },
        BatchPolicy { wait_ms: u64::MAX, ..policy("1") },
    ] {
        let (_, command) = open_batch(replica.now, 2, wrong);
        assert!(refusal_kind(&replica.run(command)) == Some(RefusalKind::Invalid), "{wrong:?}");
    }
}

#[test]
fn a_batch_expires_after_a_week() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let jid = open(&mut replica, policy("2"));
    replica.run(pause(jid, true)).unwrap();
    replica.advance_seconds(7 * 24 * 3600 + 1);
    replica.run(Command::Tick).unwrap();
    replica.run(Command::Tick).unwrap();
    assert_eq!(minion_progress(&replica, jid), [Expired; 10]);
    assert!(replica.tables.job(&jid).unwrap().unwrap().done.is_some());
}

/// Checks that one log entry changes at most 4096 of a batch's 9000 minions, and leaves the rest to
/// the periodic `Tick` commands.
#[test]
fn a_large_batch_is_started_and_killed_in_bounded_steps() {
    const ALL: u32 = 9000;
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    let names: Vec<String> = (0..ALL).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    replica.run(crate::world::set_setting("pending_keys_max", serde_json::json!(ALL))).unwrap();
    replica.enrol(&names);
    let all: Vec<u32> = (1..=ALL).collect();
    let batched_job = Job { batched: true, ..job(replica.now, 1, &all, BATCH_DURATION_MS_MAX) };
    let jid = batched_job.jid;

    // One entry grants at most 4096 slots. The following ticks grant the rest.
    let mut steps = vec![
        granted_slots(&replica.apply(Command::Job(JobCommand::OpenBatch {
            job: sign(&batched_job),
            policy: policy("100%"),
        })))
        .len(),
    ];

    for _ in 0..2 {
        steps.push(granted_slots(&replica.apply(Command::Tick)).len());
    }

    assert_eq!(steps, [4096, 4096, 808]);

    // Killing the job proceeds in steps of the same size.
    let settled = |entry: AppliedEntry| {
        entry
            .effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Settled { progress: Killed, .. }))
            .count()
    };

    let mut steps = vec![settled(replica.apply(kill_job(jid)))];
    for _ in 0..2 {
        steps.push(settled(replica.apply(Command::Tick)));
    }

    assert_eq!(steps, [4096, 4096, 808]);
    assert!(replica.tables.job(&jid).unwrap().unwrap().done.is_some());
}

/// One random event in the life of a batched job. A `u32` is a minion's ordinal (numeric id), and a
/// `usize` is an index into the minion names `NAMES`.
#[derive(Debug, Clone)]
enum Step {
    AcceptJob(u32),
    Return(u32, bool),
    DeleteKey(usize),
    AcceptKey(usize),
    Reinstall(usize, u64),
    Pause(bool),
    End,
    Tick,
}

/// The delay in seconds that simulates an outage, during which no entry is applied.
const OUTAGE_SECONDS: u64 = 61;

/// The delay in seconds that simulates an idle leader, which applies only ticks.
const IDLE_SECONDS: u64 = 62;

/// Generates an event, and the number of seconds that pass before it.
fn step() -> impl Strategy<Value = (Step, u64)> {
    let ordinal = 1..11u32;
    let name = 0..NAMES.len();
    let success = prop_oneof![5 => Just(true), 1 => Just(false)];
    let step = prop_oneof![
        8 => ordinal.clone().prop_map(Step::AcceptJob),
        8 => (ordinal, success).prop_map(|(ordinal, success)| Step::Return(ordinal, success)),
        1 => name.clone().prop_map(Step::DeleteKey),
        1 => name.clone().prop_map(Step::AcceptKey),
        1 => (name, 1..3u64).prop_map(|(name, incarnation)| Step::Reinstall(name, incarnation)),
        2 => any::<bool>().prop_map(Step::Pause),
        1 => prop_oneof![20 => Just(Step::Tick), 1 => Just(Step::End)],
        6 => Just(Step::Tick),
    ];
    (step, prop_oneof![6 => 0..5u64, 1 => Just(OUTAGE_SECONDS), 1 => Just(IDLE_SECONDS)])
}

fn case() -> impl Strategy<Value = (BatchPolicy, Vec<(Step, u64)>)> {
    let size = prop_oneof![
        (1..5u32).prop_map(BatchSize::Minions),
        (1..10_001u32).prop_map(BatchSize::Percentage)
    ];

    let policy = (size, prop_oneof![Just(0), Just(3000u64)], any::<bool>());
    let policy = policy.prop_map(|(size, wait_ms, failhard)| BatchPolicy {
        size,
        wait_ms,
        failhard,
        slot_timeout_ms: 20_000,
        ordered: false,
    });
    (policy, proptest::collection::vec(step(), 1..80))
}

fn command(step: &Step, jid: JobId) -> Command {
    match step {
        Step::AcceptJob(ordinal) => accept_job(jid, *ordinal),
        Step::Return(ordinal, good) => job_return(jid, *ordinal, *good),
        Step::DeleteKey(name) => delete_key(NAMES[*name]),
        Step::AcceptKey(name) => accept_key(NAMES[*name]),
        Step::Reinstall(name, incarnation) => report_grains(NAMES[*name], *incarnation, "debian"),
        Step::Pause(paused) => pause(jid, *paused),
        Step::End => kill_job(jid),
        Step::Tick => Command::Tick,
    }
}

#[test]
fn a_few_random_batches_keep_their_size_and_finish() {
    check_random_batches(10);
}

/// Applies random events to each of `cases` batched jobs, and checks the invariants after each
/// event. A minion is `Held` before it has a slot, `Waiting` while it has one but has not accepted
/// the job, and `Accepted` while it runs the job.
fn check_random_batches(cases: u32) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(
        proptest::test_runner::RngAlgorithm::ChaCha,
    );
    let mut runner = TestRunner::new_with_rng(config, rng);

    let property = |(policy, steps): (BatchPolicy, Vec<(Step, u64)>)| {
        // Two replicas apply the same events. `other` is reopened after every seventh event.
        let storages = [TestStorage::memory(), TestStorage::memory()];
        let mut replica = replica_with_minions(&storages[0]);
        let mut other = replica_with_minions(&storages[1]);
        let (jid, opening) = open_batch(replica.now, 1, policy);
        assert_eq!(replica.apply(opening.clone()).effects, other.apply(opening).effects);

        let batch_size = policy.size.slot_count(NAMES.len() as u64) as usize;
        for (number, (step, seconds)) in steps.iter().enumerate() {
            // Let time pass before the event. `IDLE_SECONDS` pass with ticks, and other spans
            // without.
            for replica in [&mut replica, &mut other] {
                if *seconds == IDLE_SECONDS {
                    tick_for_seconds(replica, *seconds);
                } else {
                    replica.advance_seconds(*seconds);
                }
            }

            let result = replica.apply(command(step, jid));
            let other_result = other.apply(command(step, jid));
            assert_eq!(
                (result.applied, result.effects),
                (other_result.applied, other_result.effects),
                "a reopened replica gives the same result"
            );

            if number % 7 == 6 {
                other.tables.flush().unwrap();
                other.tables = {
                    drop(other.tables);
                    storages[1].open_tables()
                };
            }

            // No more minions have a slot than the batch size allows.
            let all = minion_progress(&replica, jid);
            let running =
                all.iter().filter(|progress| matches!(progress, Waiting | Accepted)).count();
            let held = all.iter().filter(|progress| **progress == Held).count();
            assert!(running <= batch_size, "{running} of {batch_size}: {all:?}");
            let Some(batch) = replica.tables.batch_of(&jid) else {
                assert_eq!(running + held, 0);
                continue;
            };

            assert_eq!((batch.running as usize, batch.held as usize), (running, held));
            assert!(
                running + batch.cooling_down as usize <= batch_size,
                "a slot stays taken during batch_wait: {batch:?}"
            );

            // While the batch is active and minions are queued, no slot is unused.
            let is_active = !batch.status.paused && batch.status.end_reason.is_none();
            assert!(
                !is_active || held == 0 || running + batch.cooling_down as usize == batch_size,
                "a slot is unused: {batch:?}"
            );

            // Exactly the minions that have an unclaimed slot are offered the job.
            let offered = replica
                .tables
                .offers_of(&jid)
                .unwrap()
                .groups
                .into_iter()
                .flat_map(|(_, group)| group);
            let mut offered: Vec<u32> = offered.collect();
            offered.sort_unstable();
            let waiting = (1..)
                .zip(&all)
                .filter(|(_, progress)| **progress == Waiting)
                .map(|(number, _)| number);
            assert_eq!(
                offered,
                waiting.collect::<Vec<u32>>(),
                "only minions with a slot get an offer"
            );
            for number in
                (1..).zip(&all).filter(|(_, progress)| **progress == Held).map(|(number, _)| number)
            {
                assert!(
                    replica.tables.open_jobs_for(Ordinal(number)).is_empty(),
                    "{number} is held"
                );
            }
        }

        assert_eq!(digest(&replica.tables), digest(&other.tables));

        // Resume the job and let every minion return once it has a slot. The job must then finish.
        let _ = replica.run(pause(jid, false));
        for _ in 0..40 {
            for (number, progress) in (1..).zip(minion_progress(&replica, jid)) {
                if matches!(progress, Waiting | Accepted) {
                    replica.run(job_return(jid, number, true)).unwrap();
                }
            }
            replica.advance_seconds(4);
            replica.run(Command::Tick).unwrap();
        }

        assert!(
            replica.tables.job(&jid).unwrap().unwrap().done.is_some(),
            "{:?}",
            minion_progress(&replica, jid)
        );
    };

    let run = |case| {
        property(case);
        Ok(())
    };
    runner.run(&case(), run).unwrap();
}

#[test]
fn a_batch_that_was_ended_is_not_resumed() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    let (jid, command) = open_batch(replica.now, 1, policy("2"));
    for command in [command, accept_job(jid, 1), kill_job(jid)] {
        replica.run(command).unwrap();
    }

    let refused = replica.run(pause(jid, false)).unwrap_err().to_string();
    assert!(refused.contains("is not sent to any more minions"), "{refused}");
}

#[test]
fn a_batch_without_time_to_claim_a_slot_is_rejected() {
    let mut replica = replica_with_minions(&TestStorage::memory());
    let batched = Job { batched: true, ..job(replica.now, 1, &[1, 2], BATCH_DURATION_MS_MAX) };
    let policy = BatchPolicy { slot_timeout_ms: 0, ..policy("1") };

    let command = JobCommand::OpenBatch { job: sign(&batched), policy };
    let error = replica.run(Command::Job(command)).unwrap_err();

    assert!(error.to_string().contains("invalid time limit of 0 ms"), "{error}");
}

mod long {
    #[test]
    fn a_batch_never_exceeds_its_size_and_always_finishes() {
        super::check_random_batches(120);
    }
}
