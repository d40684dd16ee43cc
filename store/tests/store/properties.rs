//! Property tests: invariants that hold for any sequence of commands.

use crate::world::{
    START_MICROS, TestReplica, TestStorage, accept_job, accept_key, delete_key, digest, job,
    minion_id, outcome, public_key, record_return, reject_key, report_grains, report_mine,
    return_parts, sign, submit_key,
};
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::test_runner::{Config, TestRunner};
use saltern_store::AppliedEntry;
use saltern_store::command::{Command, Effect, JobCommand, KeyCommand, Reply};
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnVerdict};
use saltern_wire::{JobId, LogicalTime, Ordinal, RequestId};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A random command. Its values come from small ranges, so that a history uses the same minions and
/// jobs repeatedly.
///
/// A `usize` is an index into `NAMES`, and a `slot` identifies a job.
#[derive(Debug, Clone)]
enum Step {
    Submit(usize, u8),
    Accept(usize),
    Reject(usize),
    Delete(usize),
    Facts(usize, u64),
    Open { slot: u64, targets: Vec<u32>, ttl_ms: u64 },
    Take { slot: u64, ordinal: u32 },
    Return { slot: u64, ordinal: u32, value: u8, kind: OutcomeKind },
    Mine { ordinal: u32, value: Option<u8>, stamp: (u64, u64) },
    Tick,
}

/// A random command, the number of seconds that pass before it, and its optional request id. The id
/// is one of only a few values, so that some requests repeat.
type TimedStep = (Step, u64, Option<u8>);

fn step() -> impl Strategy<Value = Step> {
    let name = 0..NAMES.len();
    let kind = prop_oneof![
        Just(OutcomeKind::Finished),
        Just(OutcomeKind::Interrupted),
        Just(OutcomeKind::Refused)
    ];

    let ttl_ms = prop_oneof![Just(1000u64), Just(600_000)];

    prop_oneof![
        2 => (name.clone(), 0..2u8).prop_map(|(name, key)| Step::Submit(name, key)),
        3 => name.clone().prop_map(Step::Accept),
        1 => name.clone().prop_map(Step::Reject),
        1 => name.clone().prop_map(Step::Delete),
        1 => (name, 0..2u64).prop_map(|(name, incarnation)| Step::Facts(name, incarnation)),
        3 => (0..6u64, proptest::collection::vec(1..8u32, 1..6), ttl_ms)
            .prop_map(|(slot, targets, ttl_ms)| Step::Open { slot, targets, ttl_ms }),
        3 => (0..6u64, 1..8u32).prop_map(|(slot, ordinal)| Step::Take { slot, ordinal }),
        6 => (0..6u64, 1..8u32, 0..2u8, kind)
            .prop_map(|(slot, ordinal, value, kind)| Step::Return { slot, ordinal, value, kind }),
        2 => (1..8u32, any::<Option<u8>>(), (0..2u64, 0..4u64))
            .prop_map(|(ordinal, value, stamp)| Step::Mine { ordinal, value, stamp }),
        2 => Just(Step::Tick),
    ]
}

fn history() -> impl Strategy<Value = Vec<TimedStep>> {
    let seconds = prop_oneof![6 => 0..3u64, 1 => Just(700u64), 1 => Just(90_000u64)];
    let request = prop_oneof![3 => Just(None), 1 => (0..4u8).prop_map(Some)];
    proptest::collection::vec((step(), seconds, request), 1..60)
}

/// Returns the jid of job number `slot`. It does not depend on when the job is opened, so returns
/// can refer to the job, even before it exists.
fn jid(slot: u64) -> JobId {
    JobId::mint(LogicalTime::from_unix_micros(START_MICROS), slot)
}

/// Returns the command for a randomly generated `step`. `name` is an index into `NAMES`, `slot`
/// selects a jid, and `ordinal` is a minion's number. `Accept` accepts a minion's key, whereas
/// `Take` is a minion accepting a job.
fn command(step: &Step, now: LogicalTime) -> Command {
    match step {
        Step::Submit(name, 0) => submit_key(NAMES[*name]),
        Step::Submit(name, key) => {
            let public_key = public_key(NAMES[*name], *key);
            Command::Key(KeyCommand::Submit {
                minion: minion_id(NAMES[*name]),
                public_key,
                source: None,
            })
        }
        Step::Accept(name) => accept_key(NAMES[*name]),
        Step::Reject(name) => reject_key(NAMES[*name]),
        Step::Delete(name) => delete_key(NAMES[*name]),
        Step::Facts(name, incarnation) => report_grains(NAMES[*name], *incarnation, "debian"),
        Step::Open { slot, targets, ttl_ms } => {
            let new_job =
                saltern_wire::job::Job { jid: jid(*slot), ..job(now, *slot, targets, *ttl_ms) };
            Command::Job(JobCommand::Open { job: sign(&new_job) })
        }
        Step::Take { slot, ordinal } => accept_job(jid(*slot), *ordinal),
        Step::Return { slot, ordinal, value, kind } => {
            let success = *kind == OutcomeKind::Finished && *value == 0;
            let outcome = Outcome { kind: *kind, ..outcome(&value.to_string(), success) };
            record_return(*ordinal, return_parts(jid(*slot), &outcome))
        }
        Step::Mine { ordinal, value, stamp } => {
            report_mine(*ordinal, "f", value.map(|value| json!(value)), *stamp)
        }
        Step::Tick => Command::Tick,
    }
}

/// Advances the clock and applies one step.
fn apply_step(replica: &mut TestReplica, (step, seconds, request): &TimedStep) -> AppliedEntry {
    replica.advance_seconds(*seconds);
    let request = request.map(|number| RequestId::from_bytes([number; 16]));
    let item = replica.request_entry(request, command(step, replica.now));
    replica.tables.apply(&[item]).unwrap().remove(0)
}

/// Checks `property` on `cases` random sequences of commands. The seed is fixed, so the result is
/// the same on every machine.
fn check(cases: u32, property: impl Fn(Vec<TimedStep>)) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(
        proptest::test_runner::RngAlgorithm::ChaCha,
    );
    let mut runner = TestRunner::new_with_rng(config, rng);
    let run = |steps| {
        property(steps);
        Ok(())
    };
    runner.run(&history(), run).unwrap();
}

#[test]
fn equal_histories_make_equal_bytes_on_both_engines() {
    check(24, |steps| {
        let [memory, rocks] = TestStorage::both();
        let mut one = TestReplica::new(&memory);
        let mut two = TestReplica::new(&rocks);
        for (number, step) in steps.iter().enumerate() {
            let first = apply_step(&mut one, step);
            let second = apply_step(&mut two, step);
            assert_eq!(first.applied, second.applied);
            assert_eq!(first.effects, second.effects);

            if number % 20 == 19 {
                // Reopening must change nothing, because the in-memory index matches the stored
                // rows.
                drop(two.tables);
                two.tables = rocks.open_tables();
            }
        }

        assert_eq!(digest(&one.tables), digest(&two.tables));
    });
}

/// Applies 150 random sequences of commands, and checks the progress of every minion in every job
/// after each command. `slot` selects one of six jids, and an ordinal is a minion's number.
#[test]
fn every_targeted_minion_is_in_exactly_one_state_and_moves_only_forward() {
    check(150, |steps| {
        let mut replica = TestReplica::new(&TestStorage::memory());
        let mut before: BTreeMap<(JobId, Ordinal), Progress> = BTreeMap::new();
        for step in &steps {
            apply_step(&mut replica, step);

            // Check that all views of each job agree on the progress of its minions.
            let mut current = BTreeMap::new();
            for slot in 0..6 {
                let Some(job) = replica.tables.job(&jid(slot)).unwrap() else { continue };
                let all_progress = replica.tables.progress(&jid(slot)).unwrap();
                assert!(
                    all_progress.iter().map(|(ordinal, ..)| ordinal.0).eq(&job.expected),
                    "each minion once"
                );

                let outstanding =
                    all_progress.iter().filter(|(.., progress)| is_outstanding(*progress)).count();
                assert_eq!(
                    outstanding == 0,
                    job.done.is_some(),
                    "done once no return is outstanding: {all_progress:?}"
                );
                assert_eq!(replica.tables.open_jobs().contains(&jid(slot)), job.done.is_none());

                for (ordinal, _, progress) in all_progress {
                    let returned = replica.tables.return_of(&jid(slot), ordinal).unwrap();
                    assert_eq!(returned.is_some(), has_result(progress), "{progress:?}");
                    let owed = replica
                        .tables
                        .open_jobs_for(ordinal)
                        .iter()
                        .any(|owed| owed.jid == jid(slot));
                    assert_eq!(owed, is_outstanding(progress));
                    current.insert((jid(slot), ordinal), progress);
                }
            }

            // Check that each minion made a legal transition.
            for (key, progress) in &current {
                let previous = before.get(key).copied().unwrap_or(Progress::Waiting);
                assert!(
                    may_follow(previous, *progress),
                    "{key:?}: {previous:?} became {progress:?} by {step:?}"
                );
            }

            before = current;
        }
    });
}

/// Returns whether a minion with this progress still has to return.
fn is_outstanding(progress: Progress) -> bool {
    matches!(progress, Progress::Waiting | Progress::Accepted)
}

fn has_result(progress: Progress) -> bool {
    progress.has_return()
}

/// Returns whether a minion's progress in an unbatched job may change from `previous` to `current`.
fn may_follow(previous: Progress, current: Progress) -> bool {
    previous == current
        || match previous {
            Progress::Waiting => true,
            Progress::Accepted => {
                has_result(current)
                    || matches!(
                        current,
                        Progress::Unreachable | Progress::Cancelled | Progress::GivenUp
                    )
            }
            Progress::Expired
            | Progress::Unreachable
            | Progress::Cancelled
            | Progress::Killed
            | Progress::GivenUp => has_result(current),
            // Only batches and deployments use these states, and they have their own tests.
            Progress::Held | Progress::Skipped | Progress::Superseded => false,
            Progress::Returned | Progress::Failed | Progress::Interrupted | Progress::LeftOut => {
                false
            }
        }
}

/// Applies 150 random sequences of commands, and repeats each job return at once. The repetition
/// must have no effect. `slot` selects a jid, and an ordinal is a minion's number.
#[test]
fn a_return_counts_once_however_often_it_comes() {
    check(150, |steps| {
        let mut replica = TestReplica::new(&TestStorage::memory());
        let mut counted: BTreeSet<(JobId, Ordinal)> = BTreeSet::new();
        for (step, seconds, _) in &steps {
            let first = apply_step(&mut replica, &(step.clone(), *seconds, None));
            for effect in &first.effects {
                if let Effect::Returned { jid, ordinal, record } = effect {
                    assert!(counted.insert((*jid, *ordinal)), "{record:?} came twice");
                }
            }

            if let Step::Return { slot, ordinal, .. } = step {
                let stored = replica.tables.return_of(&jid(*slot), Ordinal(*ordinal)).unwrap();
                let repeated = apply_step(&mut replica, &(step.clone(), 0, None));
                let Ok(Reply::Recorded(verdicts)) = &repeated.applied else {
                    panic!("{repeated:?}")
                };
                assert_ne!(verdicts[0], ReturnVerdict::Committed);
                assert!(repeated.effects.is_empty(), "{repeated:?}");
                assert_eq!(
                    replica.tables.return_of(&jid(*slot), Ordinal(*ordinal)).unwrap(),
                    stored
                );
            }

            // In this test only, a purged job can be opened again under its old jid and get new
            // returns.
            counted.retain(|(jid, _)| replica.tables.job(jid).unwrap().is_some());
        }
    });
}

#[test]
fn ordinals_are_never_reused_and_refused_commands_change_nothing() {
    check(150, |steps| {
        let mut replica = TestReplica::new(&TestStorage::memory());
        let mut names: BTreeMap<Ordinal, String> = BTreeMap::new();
        for step in &steps {
            let (step, seconds, _) = step;
            let counts = replica.tables.counts();
            let keys = replica.tables.keys();
            let done = apply_step(&mut replica, &(step.clone(), *seconds, None));
            if done.applied.is_err() {
                assert_eq!((counts, keys), (replica.tables.counts(), replica.tables.keys()));
                assert!(done.effects.is_empty());
            }

            for (ordinal, minion) in replica.tables.accepted() {
                let name = names.entry(ordinal).or_insert_with(|| minion.to_string());
                assert_eq!(name, minion.as_str());
            }
        }

        assert!(
            names.keys().map(|ordinal| ordinal.0).eq(1..=names.len() as u32),
            "dense from 1: {names:?}"
        );
    });
}
