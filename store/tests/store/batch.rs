//! Tests of batched jobs on both engines. A batch never exceeds its size, always finishes whatever
//! happens to its minions, and behaves the same after the tables are reopened.

use crate::world::{
    Bench, World, accept, bootstrap_at, cluster, delete, digest, facts, job, outcome, parts,
    record, sign, take,
};
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::test_runner::{Config, TestRunner};
use saltern_store::AppliedEntry;
use saltern_store::command::{Command, CommandError, Effect, JobCommand};
use saltern_wire::batch::{BatchPolicy, BatchSize, EndReason, SlotVerdict, WHOLE_MS};
use saltern_wire::job::Progress::{
    self, Accepted, Expired, Failed, Held, Killed, Returned, Skipped, Unreachable, Waiting,
};
use saltern_wire::job::{Job, Outcome, OutcomeKind};
use saltern_wire::level::LEVEL;
use saltern_wire::{JobId, LogicalTime, Ordinal};

const NAMES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

fn policy(size: &str) -> BatchPolicy {
    BatchPolicy {
        size: size.parse::<BatchSize>().unwrap(),
        wait_ms: 0,
        failhard: false,
        slot_timeout_ms: 60_000,
    }
}

/// Creates a bootstrapped replica with the ten minions `NAMES` accepted, as ordinals 1 to 10.
fn begin(storage: &Bench) -> World {
    let mut replica = World::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    replica
}

/// Returns the jid of a batched job for all ten minions, and the command that opens it.
fn open_batch(now: LogicalTime, slot: u64, policy: BatchPolicy) -> (JobId, Command) {
    let all: Vec<u32> = (1..=NAMES.len() as u32).collect();
    let batched_job = Job { batched: true, ..job(now, slot, &all, WHOLE_MS) };
    assert_eq!(batched_job.cluster, cluster());
    (batched_job.jid, Command::Job(JobCommand::OpenBatch { job: sign(&batched_job), policy }))
}

fn open(replica: &mut World, policy: BatchPolicy) -> JobId {
    let (jid, command) = open_batch(replica.now, 1, policy);
    replica.run(command).unwrap();
    jid
}

fn pause(jid: JobId, paused: bool) -> Command {
    Command::Job(JobCommand::Pause { jid, paused, by: "ops".into() })
}

fn end(jid: JobId) -> Command {
    Command::Job(JobCommand::End { jid, by: "ops".into() })
}

/// Builds the command that records the minion's return.
fn done(jid: JobId, ordinal: u32, success: bool) -> Command {
    record(ordinal, parts(jid, &outcome("x", success)))
}

/// Returns the progress of each minion of the job, in the order of their ordinals.
fn standing(replica: &World, jid: JobId) -> Vec<Progress> {
    replica.state.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

/// Advances time by `seconds` with a tick every three seconds, as an idle leader does. Returns the
/// ordinals of the minions that got a batch slot meanwhile.
fn idle(replica: &mut World, seconds: u64) -> Vec<u32> {
    let mut ordinals = Vec::new();
    for second in 1..=seconds {
        replica.pass(1);
        if second % 3 == 0 || second == seconds {
            ordinals.extend(released(&replica.apply(Command::Tick)));
        }
    }
    ordinals
}

/// Returns the ordinals of the minions that got a batch slot when `entry` was applied.
fn released(entry: &AppliedEntry) -> Vec<u32> {
    let mut granted = Vec::new();
    for effect in &entry.effects {
        if let Effect::Released { ordinals, .. } = effect {
            granted.extend(ordinals.iter());
        }
    }
    granted
}

#[test]
fn turns_come_as_places_become_free() {
    for storage in Bench::both() {
        let mut replica = begin(&storage);
        let (jid, command) = open_batch(replica.now, 1, policy("30%"));
        assert_eq!(released(&replica.apply(command)), [1, 2, 3], "{}", storage.name);

        let offers = replica.state.offers_of(&jid).unwrap();
        assert_eq!(offers.groups.len(), 1);
        assert_eq!(
            offers.groups[0].0,
            replica.state.time().plus(std::time::Duration::from_secs(50)),
            "a while before its turn ends"
        );

        // A minion's first return frees its slot for the next minion.
        assert_eq!(released(&replica.apply(take(jid, 2))), [0; 0], "it has it, and is at work");
        assert_eq!(released(&replica.apply(done(jid, 2, true))), [4]);
        assert_eq!(
            released(&replica.apply(done(jid, 2, true))),
            [0; 0],
            "the same answer again frees no place"
        );
        assert_eq!(released(&replica.apply(done(jid, 3, false))), [5], "a failure is an answer");

        // Minions 1 and 4 never accept the job, so their slots become free when they time out.
        replica.run(take(jid, 5)).unwrap();
        assert_eq!(idle(&mut replica, 61), [6, 7]);
        assert_eq!(
            standing(&replica, jid),
            [Expired, Returned, Failed, Expired, Accepted, Waiting, Waiting, Held, Held, Held],
            "5 keeps its place for as long as it is at work"
        );

        // A late return is recorded, but its slot has already gone to another minion.
        assert_eq!(released(&replica.apply(done(jid, 1, true))), [0; 0]);
        assert_eq!(released(&replica.apply(delete("f"))), [8], "a key that is gone needs no place");
        assert_eq!(standing(&replica, jid)[5], Unreachable);
        assert_eq!(released(&replica.apply(facts("g", 1, "debian"))), [0; 0]);

        let batch = replica.state.batch_of(&jid).unwrap();
        assert_eq!((batch.slots, batch.running, batch.held), (3, 3, 2));
        for ordinal in [5, 7, 8, 9, 10] {
            replica.run(done(jid, ordinal, true)).unwrap();
        }

        let stored = replica.state.job(&jid).unwrap().unwrap();
        assert!(
            stored.done.is_some() && stored.batch.unwrap().policy == policy("30%"),
            "{stored:?}"
        );
        assert_eq!(replica.state.batch_of(&jid), None, "it is not open any more");
    }
}

/// Checks that slots do not time out while the cluster has no leader. Minions cannot claim their
/// slots then, so the first tick after an outage would otherwise expire minions that did nothing
/// wrong.
#[test]
fn turns_stand_still_while_the_log_does() {
    for storage in Bench::both() {
        let mut replica = begin(&storage);
        let jid = open(&mut replica, policy("2"));
        assert_eq!(idle(&mut replica, 30), [0; 0]);

        // For ten minutes no entry is committed, so neither minion can claim its slot.
        replica.pass(600);
        assert_eq!(released(&replica.apply(Command::Tick)), [0; 0], "{}", storage.name);
        assert_eq!(
            replica.state.offers_of(&jid).unwrap().groups[0].0,
            replica.now.plus(std::time::Duration::from_secs(50))
        );

        // The extended deadline survives reopening the tables.
        replica.state.flush().unwrap();
        replica.state = {
            drop(replica.state);
            storage.state()
        };
        replica.run(take(jid, 2)).unwrap();
        assert_eq!(idle(&mut replica, 59), [0; 0], "a whole turn from now on");

        // Minion 1 never claims its slot, which now goes to minion 3.
        assert_eq!(idle(&mut replica, 2), [3]);
        assert_eq!(standing(&replica, jid)[..3], [Expired, Accepted, Waiting]);
    }
}

/// Commits the minion's acceptance of the job, and returns the verdict that a master then sends to
/// the minion.
fn claim(replica: &mut World, jid: JobId, ordinal: u32) -> SlotVerdict {
    replica.run(take(jid, ordinal)).unwrap();
    replica.state.slot_verdict(&jid, Ordinal(ordinal)).unwrap()
}

#[test]
fn only_a_minion_that_still_has_its_slot_may_start() {
    let mut replica = begin(&Bench::memory());
    let jid = open(&mut replica, policy("2"));
    let confirmed = SlotVerdict::Confirmed(replica.state.signed_job(&jid).unwrap().unwrap());

    assert_eq!(claim(&mut replica, jid, 1), confirmed);
    assert_eq!(claim(&mut replica, jid, 3), SlotVerdict::Denied, "it has no slot yet");

    assert_eq!(idle(&mut replica, 61), [3]);
    assert_eq!(claim(&mut replica, jid, 2), SlotVerdict::Denied, "its slot expired");
    assert_eq!(claim(&mut replica, jid, 1), confirmed, "a confirmed slot does not expire");

    replica.run(pause(jid, true)).unwrap();
    assert_eq!(claim(&mut replica, jid, 3), confirmed, "it got its slot before the pause");

    replica.run(done(jid, 3, true)).unwrap();
    assert_eq!(claim(&mut replica, jid, 3), SlotVerdict::Denied, "its return freed the slot");
}

#[test]
fn no_minion_may_start_after_a_kill() {
    let mut replica = begin(&Bench::memory());
    let jid = open(&mut replica, policy("2"));
    replica.run(take(jid, 1)).unwrap();

    replica.run(end(jid)).unwrap();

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
    let mut replica = begin(&Bench::memory());
    let jid = open(&mut replica, policy("1"));
    let refusal =
        parts(jid, &Outcome { kind: OutcomeKind::Refused, ..outcome("disk full", false) });
    replica.run(take(jid, 1)).unwrap();

    assert_eq!(released(&replica.apply(record(1, refusal.clone()))), [0; 0]);
    assert_eq!(standing(&replica, jid)[0], Accepted);

    assert_eq!(released(&replica.apply(done(jid, 1, true))), [2]);
    assert_eq!(
        released(&replica.apply(record(2, refusal))),
        [3],
        "a refusal frees a slot that was never claimed"
    );
}

#[test]
fn losing_a_minion_that_may_be_running_pauses_the_batch() {
    for loss in [delete("a"), facts("a", 2, "debian")] {
        let mut replica = begin(&Bench::memory());
        replica.run(facts("a", 1, "debian")).unwrap();
        let jid = open(&mut replica, policy("1"));
        replica.run(take(jid, 1)).unwrap();

        assert_eq!(released(&replica.apply(loss)), [0; 0]);
        assert_eq!(idle(&mut replica, 120), [0; 0]);
        assert_eq!(standing(&replica, jid)[..2], [Unreachable, Held]);
        assert!(replica.state.batch_of(&jid).unwrap().status.paused);

        assert_eq!(
            released(&replica.apply(pause(jid, false))),
            [2],
            "the operator has checked the host"
        );
    }
}

#[test]
fn a_batch_must_be_signed_as_one() {
    let mut replica = begin(&Bench::memory());
    let plain = job(replica.now, 1, &[1, 2], WHOLE_MS);
    let batched = Job { batched: true, ..plain.clone() };

    let commands = [
        JobCommand::OpenBatch { job: sign(&plain), policy: policy("1") },
        JobCommand::Open { job: sign(&batched) },
    ];
    for command in commands {
        assert!(matches!(replica.run(Command::Job(command)), Err(CommandError::Invalid(_))));
    }
}

#[test]
fn a_place_rests_for_as_long_as_was_asked() {
    for storage in Bench::both() {
        let mut replica = begin(&storage);
        let jid = open(&mut replica, BatchPolicy { wait_ms: 10_000, ..policy("2") });
        assert_eq!(released(&replica.apply(done(jid, 1, true))), [0; 0]);

        replica.pass(9);
        replica.state.flush().unwrap();
        replica.state = {
            drop(replica.state);
            storage.state()
        };
        assert_eq!(
            replica.state.batch_of(&jid).unwrap().cooling_down,
            1,
            "{}: it is on the disk",
            storage.name
        );

        assert_eq!(released(&replica.apply(Command::Tick)), [0; 0]);
        replica.pass(2);
        assert_eq!(released(&replica.apply(Command::Tick)), [3]);
    }
}

#[test]
fn failhard_ends_it_at_the_first_failure_and_says_so_of_every_minion() {
    for storage in Bench::both() {
        let mut replica = begin(&storage);
        let jid = open(&mut replica, BatchPolicy { failhard: true, ..policy("2") });
        replica.run(take(jid, 1)).unwrap();
        let entry = replica.apply(done(jid, 2, false));
        assert_eq!(released(&entry), [0; 0]);

        let reports_failhard = |effect: &Effect| {
            let Effect::JobStands { stand, by: None, .. } = effect else { return false };
            stand.end_reason == Some(EndReason::Failhard)
        };
        assert!(entry.effects.iter().any(reports_failhard), "{entry:?}");
        let mut expected = vec![Accepted, Failed];
        expected.extend([Skipped; 8]);
        assert_eq!(standing(&replica, jid), expected, "{}: who has it goes on", storage.name);

        replica.run(done(jid, 1, true)).unwrap();
        let stored = replica.state.job(&jid).unwrap().unwrap();
        assert!(stored.done.is_some());
        assert_eq!(
            stored.batch.unwrap().status.end_reason,
            Some(EndReason::Failhard),
            "what ended it is not forgotten"
        );
    }
}

#[test]
fn a_job_is_paused_resumed_and_ended() {
    for storage in Bench::both() {
        let mut replica = begin(&storage);
        let jid = open(&mut replica, policy("2"));

        // While the job is paused, a return gives no slot to the next minion, even after the tables
        // are reopened.
        replica.run(pause(jid, true)).unwrap();
        assert!(replica.apply(pause(jid, true)).effects.is_empty(), "it rests already");
        assert_eq!(released(&replica.apply(done(jid, 1, true))), [0; 0]);

        replica.state.flush().unwrap();
        replica.state = {
            drop(replica.state);
            storage.state()
        };
        assert_eq!(
            released(&replica.apply(done(jid, 2, true))),
            [0; 0],
            "{}: it is on the disk",
            storage.name
        );

        // Resuming fills both slots. Killing the job then spares only minion 3, which has accepted
        // it.
        assert_eq!(released(&replica.apply(pause(jid, false))), [3, 4]);
        replica.run(take(jid, 3)).unwrap();
        replica.run(end(jid)).unwrap();
        let mut expected = vec![Returned, Returned, Accepted];
        expected.extend([Killed; 7]);
        assert_eq!(
            standing(&replica, jid),
            expected,
            "who has it goes on, who was offered it may not"
        );
        assert!(replica.apply(end(jid)).effects.is_empty(), "it was ended already");
        let Err(CommandError::Conflict(_)) = replica.run(pause(jid, true)) else {
            panic!("there is nothing to pause")
        };

        // The job had already reached minion 4, which ran it. Its return replaces the status
        // `Killed`.
        replica.run(done(jid, 4, true)).unwrap();
        replica.run(done(jid, 3, true)).unwrap();
        assert!(replica.state.job(&jid).unwrap().unwrap().done.is_some());

        let Err(CommandError::Conflict(reason)) = replica.run(end(jid)) else {
            panic!("it is done")
        };
        assert!(reason.contains("has ended"), "{reason}");
    }
}

#[test]
fn a_job_for_all_at_once_is_ended_but_not_paused() {
    let mut replica = begin(&Bench::memory());
    let jid = replica.open(5, &[1, 2, 3]);
    replica.run(take(jid, 1)).unwrap();
    let Err(CommandError::Conflict(reason)) = replica.run(pause(jid, true)) else {
        panic!("it is paused")
    };

    assert!(reason.contains("job kill"), "{reason}");
    replica.run(end(jid)).unwrap();
    assert_eq!(standing(&replica, jid), [Accepted, Killed, Killed]);

    let unknown = JobId::mint(LogicalTime::from_unix_micros(1), 1);
    assert!(matches!(replica.run(end(unknown)), Err(CommandError::NotFound(_))));
}

#[test]
fn a_batch_without_size_or_time_is_refused() {
    let mut replica = World::new(&Bench::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    let (jid, command) = open_batch(replica.now, 1, policy("2"));
    replica.run(command).unwrap();
    assert!(replica.state.batch_of(&jid).is_some());

    for wrong in [
        BatchPolicy { size: BatchSize::Minions(0), ..policy("1") },
        BatchPolicy { size: BatchSize::Share(10_001), ..policy("1") },
        BatchPolicy { slot_timeout_ms: 0, ..policy("1") },
        BatchPolicy { wait_ms: u64::MAX, ..policy("1") },
    ] {
        let (_, command) = open_batch(replica.now, 2, wrong);
        assert!(matches!(replica.run(command), Err(CommandError::Invalid(_))), "{wrong:?}");
    }
}

#[test]
fn what_was_not_over_within_a_week_expires() {
    let mut replica = begin(&Bench::memory());
    let jid = open(&mut replica, policy("2"));
    replica.run(pause(jid, true)).unwrap();
    replica.pass(7 * 24 * 3600 + 1);
    replica.run(Command::Tick).unwrap();
    replica.run(Command::Tick).unwrap();
    assert_eq!(standing(&replica, jid), [Expired; 10]);
    assert!(replica.state.job(&jid).unwrap().unwrap().done.is_some());
}

#[test]
fn many_turns_are_let_come_and_ended_in_bounded_steps() {
    const ALL: u32 = 9000;
    let mut replica = World::new(&Bench::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    let names: Vec<String> = (0..ALL).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    replica.run(crate::world::set("pending_keys_max", serde_json::json!(ALL))).unwrap();
    replica.enrol(&names);
    let all: Vec<u32> = (1..=ALL).collect();
    let batched_job = Job { batched: true, ..job(replica.now, 1, &all, WHOLE_MS) };
    let jid = batched_job.jid;

    // One entry grants at most 4096 slots. The following ticks grant the rest.
    let mut steps = vec![
        released(&replica.apply(Command::Job(JobCommand::OpenBatch {
            job: sign(&batched_job),
            policy: policy("100%"),
        })))
        .len(),
    ];

    for _ in 0..2 {
        steps.push(released(&replica.apply(Command::Tick)).len());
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

    let mut steps = vec![settled(replica.apply(end(jid)))];
    for _ in 0..2 {
        steps.push(settled(replica.apply(Command::Tick)));
    }

    assert_eq!(steps, [4096, 4096, 808]);
    assert!(replica.state.job(&jid).unwrap().unwrap().done.is_some());
}

/// One random event in the life of a batched job. A `u32` is a minion's ordinal, and a `usize` is
/// an index into `NAMES`.
#[derive(Debug, Clone)]
enum Step {
    Take(u32),
    Done(u32, bool),
    Delete(usize),
    Accept(usize),
    Reinstall(usize, u64),
    Pause(bool),
    End,
    Tick,
}

/// The delay in seconds that simulates an outage, during which no entry is applied.
const STANDSTILL: u64 = 61;

/// The delay in seconds that simulates an idle leader, which applies only ticks.
const IDLE: u64 = 62;

/// Generates an event, and the number of seconds that pass before it.
fn step() -> impl Strategy<Value = (Step, u64)> {
    let ordinal = 1..11u32;
    let name = 0..NAMES.len();
    let success = prop_oneof![5 => Just(true), 1 => Just(false)];
    let step = prop_oneof![
        8 => ordinal.clone().prop_map(Step::Take),
        8 => (ordinal, success).prop_map(|(ordinal, success)| Step::Done(ordinal, success)),
        1 => name.clone().prop_map(Step::Delete),
        1 => name.clone().prop_map(Step::Accept),
        1 => (name, 1..3u64).prop_map(|(name, incarnation)| Step::Reinstall(name, incarnation)),
        2 => any::<bool>().prop_map(Step::Pause),
        1 => prop_oneof![20 => Just(Step::Tick), 1 => Just(Step::End)],
        6 => Just(Step::Tick),
    ];
    (step, prop_oneof![6 => 0..5u64, 1 => Just(STANDSTILL), 1 => Just(IDLE)])
}

fn case() -> impl Strategy<Value = (BatchPolicy, Vec<(Step, u64)>)> {
    let size = prop_oneof![
        (1..5u32).prop_map(BatchSize::Minions),
        (1..10_001u32).prop_map(BatchSize::Share)
    ];

    let policy = (size, prop_oneof![Just(0), Just(3000u64)], any::<bool>());
    let policy = policy.prop_map(|(size, wait_ms, failhard)| BatchPolicy {
        size,
        wait_ms,
        failhard,
        slot_timeout_ms: 20_000,
    });
    (policy, proptest::collection::vec(step(), 1..80))
}

fn command(step: &Step, jid: JobId) -> Command {
    match step {
        Step::Take(ordinal) => take(jid, *ordinal),
        Step::Done(ordinal, good) => done(jid, *ordinal, *good),
        Step::Delete(name) => delete(NAMES[*name]),
        Step::Accept(name) => accept(NAMES[*name]),
        Step::Reinstall(name, incarnation) => facts(NAMES[*name], *incarnation, "debian"),
        Step::Pause(paused) => pause(jid, *paused),
        Step::End => end(jid),
        Step::Tick => Command::Tick,
    }
}

#[test]
fn never_more_than_its_width_and_never_stuck() {
    let config = Config { cases: 120, failure_persistence: None, ..Config::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(
        proptest::test_runner::RngAlgorithm::ChaCha,
    );
    let mut runner = TestRunner::new_with_rng(config, rng);

    let property = |(policy, steps): (BatchPolicy, Vec<(Step, u64)>)| {
        // Two replicas apply the same events. `other` is reopened after every seventh event.
        let storages = [Bench::memory(), Bench::memory()];
        let mut replica = begin(&storages[0]);
        let mut other = begin(&storages[1]);
        let (jid, opening) = open_batch(replica.now, 1, policy);
        assert_eq!(replica.apply(opening.clone()).effects, other.apply(opening).effects);

        let batch_size = policy.size.of(NAMES.len() as u64) as usize;
        for (number, (step, seconds)) in steps.iter().enumerate() {
            for replica in [&mut replica, &mut other] {
                if *seconds == IDLE {
                    idle(replica, *seconds);
                } else {
                    replica.pass(*seconds);
                }
            }

            let result = replica.apply(command(step, jid));
            let other_result = other.apply(command(step, jid));
            assert_eq!(
                (result.applied, result.effects),
                (other_result.applied, other_result.effects),
                "a replica that was opened anew does the same"
            );

            if number % 7 == 6 {
                other.state.flush().unwrap();
                other.state = {
                    drop(other.state);
                    storages[1].state()
                };
            }

            // No more minions have a slot than the batch size allows.
            let all = standing(&replica, jid);
            let running =
                all.iter().filter(|progress| matches!(progress, Waiting | Accepted)).count();
            let held = all.iter().filter(|progress| **progress == Held).count();
            assert!(running <= batch_size, "{running} of {batch_size}: {all:?}");
            let Some(batch) = replica.state.batch_of(&jid) else {
                assert_eq!(running + held, 0);
                continue;
            };

            assert_eq!((batch.running as usize, batch.held as usize), (running, held));
            assert!(
                running + batch.cooling_down as usize <= batch_size,
                "a place that rests is taken: {batch:?}"
            );

            // While the batch is active and minions are queued, no slot is unused.
            let is_active = !batch.status.paused && batch.status.end_reason.is_none();
            assert!(
                !is_active || held == 0 || running + batch.cooling_down as usize == batch_size,
                "a place is idle: {batch:?}"
            );

            // Exactly the minions that have an unclaimed slot are offered the job.
            let offered = replica
                .state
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
            assert_eq!(offered, waiting.collect::<Vec<u32>>(), "only the minions whose turn it is");
            for number in
                (1..).zip(&all).filter(|(_, progress)| **progress == Held).map(|(number, _)| number)
            {
                assert!(
                    replica.state.open_jobs_for(Ordinal(number)).is_empty(),
                    "{number} is held"
                );
            }
        }

        assert_eq!(digest(&replica.state), digest(&other.state));

        // Resume the job and let every minion return once it has a slot. The job must then finish.
        let _ = replica.run(pause(jid, false));
        for _ in 0..40 {
            for (number, progress) in (1..).zip(standing(&replica, jid)) {
                if matches!(progress, Waiting | Accepted) {
                    replica.run(done(jid, number, true)).unwrap();
                }
            }
            replica.pass(4);
            replica.run(Command::Tick).unwrap();
        }

        assert!(
            replica.state.job(&jid).unwrap().unwrap().done.is_some(),
            "{:?}",
            standing(&replica, jid)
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
    let mut replica = World::new(&Bench::memory());
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&NAMES);
    let (jid, command) = open_batch(replica.now, 1, policy("2"));
    for command in [command, take(jid, 1), end(jid)] {
        replica.run(command).unwrap();
    }

    let refused = replica.run(pause(jid, false)).unwrap_err().to_string();
    assert!(refused.contains("goes to no further minion"), "{refused}");
}
