//! Batch jobs, on both engines: never more than their width, to the end, whatever happens to
//! minions, and the same after the state was opened anew.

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

fn begin(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(bootstrap_at(LEVEL)).unwrap();
    world.enrol(&NAMES);
    world
}

fn open_batch(now: LogicalTime, slot: u64, policy: BatchPolicy) -> (JobId, Command) {
    let all: Vec<u32> = (1..=NAMES.len() as u32).collect();
    let intent = Job { batched: true, ..job(now, slot, &all, WHOLE_MS) };
    assert_eq!(intent.cluster, cluster());
    (intent.jid, Command::Job(JobCommand::OpenBatch { job: sign(&intent), policy }))
}

fn open(world: &mut World, policy: BatchPolicy) -> JobId {
    let (jid, command) = open_batch(world.now, 1, policy);
    world.run(command).unwrap();
    jid
}

fn pause(jid: JobId, paused: bool) -> Command {
    Command::Job(JobCommand::Pause { jid, paused, by: "ops".into() })
}

fn end(jid: JobId) -> Command {
    Command::Job(JobCommand::End { jid, by: "ops".into() })
}

fn done(jid: JobId, ordinal: u32, success: bool) -> Command {
    record(ordinal, parts(jid, &outcome("x", success)))
}

fn standing(world: &World, jid: JobId) -> Vec<Progress> {
    world.state.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

/// Lets time pass as under a leader, with a tick every few seconds. Returns the minions whose turn
/// came.
fn idle(world: &mut World, seconds: u64) -> Vec<u32> {
    let mut turns = Vec::new();
    for second in 1..=seconds {
        world.pass(1);
        if second % 3 == 0 || second == seconds {
            turns.extend(released(&world.apply(Command::Tick)));
        }
    }
    turns
}

/// Whose turn an entry let come.
fn released(entry: &AppliedEntry) -> Vec<u32> {
    let turns = entry.effects.iter().filter_map(|effect| match effect {
        Effect::Released { ordinals, .. } => Some(ordinals.iter()),
        _ => None,
    });
    turns.flatten().collect()
}

#[test]
fn turns_come_as_places_become_free() {
    for bench in Bench::both() {
        let mut world = begin(&bench);
        let (jid, command) = open_batch(world.now, 1, policy("30%"));
        assert_eq!(released(&world.apply(command)), [1, 2, 3], "{}", bench.name);

        let offers = world.state.offers_of(&jid).unwrap();
        assert_eq!(offers.groups.len(), 1);
        assert_eq!(
            offers.groups[0].0,
            world.state.time().plus(std::time::Duration::from_secs(50)),
            "a while before its turn ends"
        );
        assert_eq!(released(&world.apply(take(jid, 2))), [0; 0], "it has it, and is at work");
        assert_eq!(released(&world.apply(done(jid, 2, true))), [4]);
        assert_eq!(
            released(&world.apply(done(jid, 2, true))),
            [0; 0],
            "the same answer again frees no place"
        );
        assert_eq!(released(&world.apply(done(jid, 3, false))), [5], "a failure is an answer");

        // 1 and 4 do not take it: their places are free when their own turns have passed.
        world.run(take(jid, 5)).unwrap();
        assert_eq!(idle(&mut world, 61), [6, 7]);
        assert_eq!(
            standing(&world, jid),
            [Expired, Returned, Failed, Expired, Accepted, Waiting, Waiting, Held, Held, Held],
            "5 keeps its place for as long as it is at work"
        );

        // A result that comes late counts, and its place is given already.
        assert_eq!(released(&world.apply(done(jid, 1, true))), [0; 0]);
        assert_eq!(released(&world.apply(delete("f"))), [8], "a key that is gone needs no place");
        assert_eq!(standing(&world, jid)[5], Unreachable);
        assert_eq!(released(&world.apply(facts("g", 1, "debian"))), [0; 0]);

        let batch = world.state.batch_of(&jid).unwrap();
        assert_eq!((batch.slots, batch.running, batch.held), (3, 3, 2));
        for ordinal in [5, 7, 8, 9, 10] {
            world.run(done(jid, ordinal, true)).unwrap();
        }

        let held = world.state.job(&jid).unwrap().unwrap();
        assert!(held.done.is_some() && held.batch.unwrap().policy == policy("30%"), "{held:?}");
        assert_eq!(world.state.batch_of(&jid), None, "it is not open any more");
    }
}

/// Turns end by the log's time, and minions cannot claim their slots without a leader: without a
/// break, the first tick after it would expire minions that did nothing wrong.
#[test]
fn turns_stand_still_while_the_log_does() {
    for bench in Bench::both() {
        let mut world = begin(&bench);
        let jid = open(&mut world, policy("2"));
        assert_eq!(idle(&mut world, 30), [0; 0]);

        // Both take it, and no master can write that down for ten minutes.
        world.pass(600);
        assert_eq!(released(&world.apply(Command::Tick)), [0; 0], "{}", bench.name);
        assert_eq!(
            world.state.offers_of(&jid).unwrap().groups[0].0,
            world.now.plus(std::time::Duration::from_secs(50))
        );

        world.state.flush().unwrap();
        world.state = {
            drop(world.state);
            bench.state()
        };
        world.run(take(jid, 2)).unwrap();
        assert_eq!(idle(&mut world, 59), [0; 0], "a whole turn from now on");

        // 1 did not take it after all.
        assert_eq!(idle(&mut world, 2), [3]);
        assert_eq!(standing(&world, jid)[..3], [Expired, Accepted, Waiting]);
    }
}

/// Commits the minion's acceptance and returns what a master then tells it.
fn claim(world: &mut World, jid: JobId, ordinal: u32) -> SlotVerdict {
    world.run(take(jid, ordinal)).unwrap();
    world.state.slot_verdict(&jid, Ordinal(ordinal)).unwrap()
}

#[test]
fn only_a_minion_that_still_has_its_slot_may_start() {
    let mut world = begin(&Bench::memory());
    let jid = open(&mut world, policy("2"));
    let confirmed = SlotVerdict::Confirmed(world.state.signed_job(&jid).unwrap().unwrap());

    assert_eq!(claim(&mut world, jid, 1), confirmed);
    assert_eq!(claim(&mut world, jid, 3), SlotVerdict::Denied, "it has no slot yet");

    assert_eq!(idle(&mut world, 61), [3]);
    assert_eq!(claim(&mut world, jid, 2), SlotVerdict::Denied, "its slot expired");
    assert_eq!(claim(&mut world, jid, 1), confirmed, "a confirmed slot does not expire");

    world.run(pause(jid, true)).unwrap();
    assert_eq!(claim(&mut world, jid, 3), confirmed, "it got its slot before the pause");

    world.run(done(jid, 3, true)).unwrap();
    assert_eq!(claim(&mut world, jid, 3), SlotVerdict::Denied, "its return freed the slot");
}

#[test]
fn no_minion_may_start_after_a_kill() {
    let mut world = begin(&Bench::memory());
    let jid = open(&mut world, policy("2"));
    world.run(take(jid, 1)).unwrap();

    world.run(end(jid)).unwrap();

    assert_eq!(
        claim(&mut world, jid, 1),
        SlotVerdict::Killed,
        "it missed the first answer and asks again"
    );
    assert_eq!(claim(&mut world, jid, 2), SlotVerdict::Denied);
}

/// An agent with a full disk refuses the job and restarts. The next agent claims the slot while the
/// refusal is still in transit.
#[test]
fn a_late_refusal_does_not_free_a_confirmed_slot() {
    let mut world = begin(&Bench::memory());
    let jid = open(&mut world, policy("1"));
    let refusal =
        parts(jid, &Outcome { kind: OutcomeKind::Refused, ..outcome("disk full", false) });
    world.run(take(jid, 1)).unwrap();

    assert_eq!(released(&world.apply(record(1, refusal.clone()))), [0; 0]);
    assert_eq!(standing(&world, jid)[0], Accepted);

    assert_eq!(released(&world.apply(done(jid, 1, true))), [2]);
    assert_eq!(
        released(&world.apply(record(2, refusal))),
        [3],
        "a refusal frees a slot that was never claimed"
    );
}

#[test]
fn losing_a_minion_that_may_be_running_pauses_the_batch() {
    for loss in [delete("a"), facts("a", 2, "debian")] {
        let mut world = begin(&Bench::memory());
        world.run(facts("a", 1, "debian")).unwrap();
        let jid = open(&mut world, policy("1"));
        world.run(take(jid, 1)).unwrap();

        assert_eq!(released(&world.apply(loss)), [0; 0]);
        assert_eq!(idle(&mut world, 120), [0; 0]);
        assert_eq!(standing(&world, jid)[..2], [Unreachable, Held]);
        assert!(world.state.batch_of(&jid).unwrap().status.paused);

        assert_eq!(
            released(&world.apply(pause(jid, false))),
            [2],
            "the operator has checked the host"
        );
    }
}

#[test]
fn a_batch_must_be_signed_as_one() {
    let mut world = begin(&Bench::memory());
    let plain = job(world.now, 1, &[1, 2], WHOLE_MS);
    let batched = Job { batched: true, ..plain.clone() };

    let commands = [
        JobCommand::OpenBatch { job: sign(&plain), policy: policy("1") },
        JobCommand::Open { job: sign(&batched) },
    ];
    for command in commands {
        assert!(matches!(world.run(Command::Job(command)), Err(CommandError::Invalid(_))));
    }
}

#[test]
fn a_place_rests_for_as_long_as_was_asked() {
    for bench in Bench::both() {
        let mut world = begin(&bench);
        let jid = open(&mut world, BatchPolicy { wait_ms: 10_000, ..policy("2") });
        assert_eq!(released(&world.apply(done(jid, 1, true))), [0; 0]);

        world.pass(9);
        world.state.flush().unwrap();
        world.state = {
            drop(world.state);
            bench.state()
        };
        assert_eq!(
            world.state.batch_of(&jid).unwrap().cooling_down,
            1,
            "{}: it is on the disk",
            bench.name
        );

        assert_eq!(released(&world.apply(Command::Tick)), [0; 0]);
        world.pass(2);
        assert_eq!(released(&world.apply(Command::Tick)), [3]);
    }
}

#[test]
fn failhard_ends_it_at_the_first_failure_and_says_so_of_every_minion() {
    for bench in Bench::both() {
        let mut world = begin(&bench);
        let jid = open(&mut world, BatchPolicy { failhard: true, ..policy("2") });
        world.run(take(jid, 1)).unwrap();
        let entry = world.apply(done(jid, 2, false));
        assert_eq!(released(&entry), [0; 0]);

        let stands = |effect: &Effect| matches!(effect, Effect::JobStands { stand, by: None, .. } if stand.end_reason == Some(EndReason::Failhard));
        assert!(entry.effects.iter().any(stands), "{entry:?}");
        let mut expect = vec![Accepted, Failed];
        expect.extend([Skipped; 8]);
        assert_eq!(standing(&world, jid), expect, "{}: who has it goes on", bench.name);

        world.run(done(jid, 1, true)).unwrap();
        let held = world.state.job(&jid).unwrap().unwrap();
        assert!(held.done.is_some());
        assert_eq!(
            held.batch.unwrap().status.end_reason,
            Some(EndReason::Failhard),
            "what ended it is not forgotten"
        );
    }
}

#[test]
fn a_job_is_paused_resumed_and_ended() {
    for bench in Bench::both() {
        let mut world = begin(&bench);
        let jid = open(&mut world, policy("2"));
        world.run(pause(jid, true)).unwrap();
        assert!(world.apply(pause(jid, true)).effects.is_empty(), "it rests already");
        assert_eq!(released(&world.apply(done(jid, 1, true))), [0; 0]);

        world.state.flush().unwrap();
        world.state = {
            drop(world.state);
            bench.state()
        };
        assert_eq!(
            released(&world.apply(done(jid, 2, true))),
            [0; 0],
            "{}: it is on the disk",
            bench.name
        );

        assert_eq!(released(&world.apply(pause(jid, false))), [3, 4]);
        world.run(take(jid, 3)).unwrap();
        world.run(end(jid)).unwrap();
        let mut expect = vec![Returned, Returned, Accepted];
        expect.extend([Killed; 7]);
        assert_eq!(standing(&world, jid), expect, "who has it goes on, who was offered it may not");
        assert!(world.apply(end(jid)).effects.is_empty(), "it was ended already");
        let Err(CommandError::Conflict(_)) = world.run(pause(jid, true)) else {
            panic!("there is nothing to pause")
        };

        // It was on its way to 4, which ran it: what it says is what counts.
        world.run(done(jid, 4, true)).unwrap();
        world.run(done(jid, 3, true)).unwrap();
        assert!(world.state.job(&jid).unwrap().unwrap().done.is_some());

        let Err(CommandError::Conflict(cause)) = world.run(end(jid)) else { panic!("it is done") };
        assert!(cause.contains("has ended"), "{cause}");
    }
}

#[test]
fn a_job_for_all_at_once_is_ended_but_not_paused() {
    let mut world = begin(&Bench::memory());
    let jid = world.open(5, &[1, 2, 3]);
    world.run(take(jid, 1)).unwrap();
    let Err(CommandError::Conflict(cause)) = world.run(pause(jid, true)) else {
        panic!("it is paused")
    };

    assert!(cause.contains("job kill"), "{cause}");
    world.run(end(jid)).unwrap();
    assert_eq!(standing(&world, jid), [Accepted, Killed, Killed]);

    let unknown = JobId::mint(LogicalTime::from_unix_micros(1), 1);
    assert!(matches!(world.run(end(unknown)), Err(CommandError::NotFound(_))));
}

#[test]
fn a_batch_without_size_or_time_is_refused() {
    let mut world = World::new(&Bench::memory());
    world.run(bootstrap_at(LEVEL)).unwrap();
    world.enrol(&NAMES);
    let (jid, command) = open_batch(world.now, 1, policy("2"));
    world.run(command).unwrap();
    assert!(world.state.batch_of(&jid).is_some());

    for wrong in [
        BatchPolicy { size: BatchSize::Minions(0), ..policy("1") },
        BatchPolicy { size: BatchSize::Share(10_001), ..policy("1") },
        BatchPolicy { slot_timeout_ms: 0, ..policy("1") },
        BatchPolicy { wait_ms: u64::MAX, ..policy("1") },
    ] {
        let (_, command) = open_batch(world.now, 2, wrong);
        assert!(matches!(world.run(command), Err(CommandError::Invalid(_))), "{wrong:?}");
    }
}

#[test]
fn what_was_not_over_within_a_week_expires() {
    let mut world = begin(&Bench::memory());
    let jid = open(&mut world, policy("2"));
    world.run(pause(jid, true)).unwrap();
    world.pass(7 * 24 * 3600 + 1);
    world.run(Command::Tick).unwrap();
    world.run(Command::Tick).unwrap();
    assert_eq!(standing(&world, jid), [Expired; 10]);
    assert!(world.state.job(&jid).unwrap().unwrap().done.is_some());
}

#[test]
fn many_turns_are_let_come_and_ended_in_bounded_steps() {
    const ALL: u32 = 9000;
    let mut world = World::new(&Bench::memory());
    world.run(bootstrap_at(LEVEL)).unwrap();
    let names: Vec<String> = (0..ALL).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    world.run(crate::world::set("pending_keys_max", serde_json::json!(ALL))).unwrap();
    world.enrol(&names);
    let all: Vec<u32> = (1..=ALL).collect();
    let intent = Job { batched: true, ..job(world.now, 1, &all, WHOLE_MS) };
    let jid = intent.jid;

    let mut steps = vec![
        released(&world.apply(Command::Job(JobCommand::OpenBatch {
            job: sign(&intent),
            policy: policy("100%"),
        })))
        .len(),
    ];

    for _ in 0..2 {
        steps.push(released(&world.apply(Command::Tick)).len());
    }

    assert_eq!(steps, [4096, 4096, 808]);
    let settled = |entry: AppliedEntry| {
        entry
            .effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Settled { progress: Killed, .. }))
            .count()
    };

    let mut steps = vec![settled(world.apply(end(jid)))];
    for _ in 0..2 {
        steps.push(settled(world.apply(Command::Tick)));
    }

    assert_eq!(steps, [4096, 4096, 808]);
    assert!(world.state.job(&jid).unwrap().unwrap().done.is_some());
}

/// What may happen to one batch job.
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

/// So many seconds without anything …
const STANDSTILL: u64 = 61;

/// … and so many with nothing but ticks.
const IDLE: u64 = 62;

fn step() -> impl Strategy<Value = (Step, u64)> {
    let ordinal = 1..11u32;
    let name = 0..NAMES.len();
    let step = prop_oneof![
        8 => ordinal.clone().prop_map(Step::Take),
        8 => (ordinal, prop_oneof![5 => Just(true), 1 => Just(false)]).prop_map(|(ordinal, good)| Step::Done(ordinal, good)),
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

    let law = |(policy, steps): (BatchPolicy, Vec<(Step, u64)>)| {
        let benches = [Bench::memory(), Bench::memory()];
        let mut world = begin(&benches[0]);
        let mut other = begin(&benches[1]);
        let (jid, opening) = open_batch(world.now, 1, policy);
        assert_eq!(world.apply(opening.clone()).effects, other.apply(opening).effects);

        let width = policy.size.of(NAMES.len() as u64) as usize;
        for (number, (step, seconds)) in steps.iter().enumerate() {
            for world in [&mut world, &mut other] {
                if *seconds == IDLE {
                    idle(world, *seconds);
                } else {
                    world.pass(*seconds);
                }
            }

            let one = world.apply(command(step, jid));
            let two = other.apply(command(step, jid));
            assert_eq!(
                (one.applied, one.effects),
                (two.applied, two.effects),
                "a replica that was opened anew does the same"
            );

            if number % 7 == 6 {
                other.state.flush().unwrap();
                other.state = {
                    drop(other.state);
                    benches[1].state()
                };
            }

            let all = standing(&world, jid);
            let running =
                all.iter().filter(|progress| matches!(progress, Waiting | Accepted)).count();
            let held = all.iter().filter(|progress| **progress == Held).count();
            assert!(running <= width, "{running} of {width}: {all:?}");
            let Some(batch) = world.state.batch_of(&jid) else {
                assert_eq!(running + held, 0);
                continue;
            };

            assert_eq!((batch.running as usize, batch.held as usize), (running, held));
            assert!(
                running + batch.cooling_down as usize <= width,
                "a place that rests is taken: {batch:?}"
            );

            let goes_on = !batch.status.paused && batch.status.end_reason.is_none();
            assert!(
                !goes_on || held == 0 || running + batch.cooling_down as usize == width,
                "a place is idle: {batch:?}"
            );

            let offered = world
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
                assert!(world.state.open_jobs_for(Ordinal(number)).is_empty(), "{number} is held");
            }
        }

        assert_eq!(digest(&world.state), digest(&other.state));

        // The remaining minions take it in turn, and the job ends.
        let _ = world.run(pause(jid, false));
        for _ in 0..40 {
            for (number, progress) in (1..).zip(standing(&world, jid)) {
                if matches!(progress, Waiting | Accepted) {
                    world.run(done(jid, number, true)).unwrap();
                }
            }
            world.pass(4);
            world.run(Command::Tick).unwrap();
        }

        assert!(
            world.state.job(&jid).unwrap().unwrap().done.is_some(),
            "{:?}",
            standing(&world, jid)
        );
    };

    let run = |case| {
        law(case);
        Ok(())
    };
    runner.run(&case(), run).unwrap();
}

#[test]
fn a_batch_that_was_ended_is_not_resumed() {
    let mut world = World::new(&Bench::memory());
    world.run(bootstrap_at(LEVEL)).unwrap();
    world.enrol(&NAMES);
    let (jid, command) = open_batch(world.now, 1, policy("2"));
    for command in [command, take(jid, 1), end(jid)] {
        world.run(command).unwrap();
    }

    let refused = world.run(pause(jid, false)).unwrap_err().to_string();
    assert!(refused.contains("goes to no further minion"), "{refused}");
}
