//! Tests our checkers against an independent linearizability checker (Wing, Gong and Lowe's search,
//! from `todc-utils`) on thousands of small histories.
//!
//! Each history is first generated as a correct one. Clients overlap, every operation takes effect
//! at one instant between its start and its end, and some writes get no response. Half of the
//! histories are then mutated in one place. Both checkers must agree on whether the result is still
//! linearizable.

use super::linearizability::{Action, Call, judge};
use super::sets::{self, SetAddition, SetRead};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action as Theirs, History};
use todc_utils::specifications::Specification;

/// The number of random histories in each test. Half of them are mutated.
const HISTORIES: u64 = 5_000;

/// The sequential specification of a register, for the reference checker.
struct RegisterSpec;

impl Specification for RegisterSpec {
    type State = u64;
    type Operation = Action<u64>;

    fn init() -> u64 {
        0
    }

    fn apply(operation: &Action<u64>, state: &u64) -> (bool, u64) {
        match operation {
            Action::Write(value) => (true, *value),
            Action::Read(values) => (values.contains(state), *state),
        }
    }
}

/// The sequential specification of a grow-only set of numbered elements, for the reference checker.
struct GrowOnlySetSpec;

/// An operation on a grow-only set. A read has one flag per element, which is true if the element
/// was present.
#[derive(Debug, Clone)]
enum SetOp {
    Add(usize),
    Read(Vec<bool>),
}

impl Specification for GrowOnlySetSpec {
    type State = BTreeSet<usize>;
    type Operation = SetOp;

    fn init() -> BTreeSet<usize> {
        BTreeSet::new()
    }

    fn apply(operation: &SetOp, state: &BTreeSet<usize>) -> (bool, BTreeSet<usize>) {
        match operation {
            SetOp::Add(element) => (true, state.iter().copied().chain([*element]).collect()),
            SetOp::Read(has) => (
                has.iter().enumerate().all(|(place, has)| state.contains(&place) == *has),
                state.clone(),
            ),
        }
    }
}

/// Returns whether the reference checker finds `operations` linearizable. Each one is given as
/// (action, start, end).
///
/// An operation without an end may have taken effect at any later time, or never. Every combination
/// of these two cases is tried.
fn reference_verdict<S: Specification>(operations: &[(S::Operation, u64, Option<u64>)]) -> bool
where
    S::Operation: Clone,
{
    let open: Vec<usize> =
        (0..operations.len()).filter(|number| operations[*number].2.is_none()).collect();

    // Each bit of `chosen` decides whether one operation without an end took effect.
    (0..1_u32 << open.len()).any(|chosen| {
        let mut endpoints = Vec::new();
        for (number, (_, begun, ended)) in operations.iter().enumerate() {
            let bit = open.iter().position(|open| *open == number);
            if bit.is_none_or(|bit| chosen >> bit & 1 == 1) {
                endpoints.push((*begun, false, number));
                endpoints.push((ended.unwrap_or(u64::MAX), true, number));
            }
        }

        endpoints.sort_unstable();
        let actions = endpoints.into_iter().map(|(_, is_end, number)| {
            let operation = operations[number].0.clone();
            (number, if is_end { Theirs::Response(operation) } else { Theirs::Call(operation) })
        });
        let actions: Vec<_> = actions.collect();
        actions.is_empty() || WGLChecker::<S>::is_linearizable(History::from_actions(actions))
    })
}

/// The timing of one generated operation.
struct OpTiming {
    begun: u64,
    /// The time at which the operation took effect, or `None` if it never did.
    effect: Option<u64>,
    /// The time of the response, or `None` if the client got none.
    ended: Option<u64>,
    /// Whether the operation is a write rather than a read.
    is_write: bool,
}

/// Generates the timings of the operations of one to four sequential clients. All times are
/// distinct.
fn random_timings(rng: &mut ChaCha8Rng) -> Vec<OpTiming> {
    let clients = rng.random_range(1..=4_u64);
    let mut spans = Vec::new();
    for client in 0..clients {
        let mut now = rng.random_range(0..10_u64);
        for _ in 0..rng.random_range(1..=4_u32) {
            let begun = now + rng.random_range(1..8_u64);
            let effect = begun + rng.random_range(1..8_u64);
            let ended = effect + rng.random_range(1..8_u64);
            let is_write = rng.random_bool(0.5);
            now = ended;

            // Make all times distinct by encoding the client and the phase (start, effect or end)
            // in the low digits.
            let unique_time = |time: u64, phase: u64| time * 1_000 + phase * 100 + client;

            // Some writes get no response. Half of those still take effect, and the client stops.
            let no_response = is_write && rng.random_bool(0.15);
            let effect = (!no_response || rng.random_bool(0.5)).then_some(unique_time(effect, 1));
            let ended = (!no_response).then_some(unique_time(ended, 2));
            spans.push(OpTiming { begun: unique_time(begun, 0), effect, ended, is_write });
            if no_response {
                break;
            }
        }
    }

    spans
}

/// Returns the indexes of the operations that took effect, in the order in which they did.
fn by_effect(spans: &[OpTiming]) -> Vec<usize> {
    let mut order: Vec<usize> =
        (0..spans.len()).filter(|number| spans[*number].effect.is_some()).collect();
    order.sort_by_key(|number| spans[*number].effect);
    order
}

/// Generates a linearizable history of one register. Each call has the lower and upper bound on its
/// Raft log index (revision) that a correct cluster would report.
fn random_register_history(rng: &mut ChaCha8Rng) -> Vec<Call<u64>> {
    let spans = random_timings(rng);
    let mut calls: Vec<Call<u64>> = Vec::new();
    for (number, span) in spans.iter().enumerate() {
        let action = if span.is_write {
            Action::Write(number as u64 % 5 + 1)
        } else {
            Action::Read(Vec::new())
        };

        calls.push(Call {
            action,
            begun_ns: span.begun,
            ended_ns: span.ended,
            revision_floor: 0,
            revision_max: u64::MAX,
        });
    }

    let mut value = 0;
    let mut revision = 0;

    // Apply the operations in order of effect, which fills in the results of reads. Record (time,
    // revision) for each effect. Unrelated entries may advance the revision in between.
    let mut applied: Vec<(u64, u64)> = Vec::new();
    for number in by_effect(&spans) {
        revision += rng.random_range(0..3);
        match &mut calls[number].action {
            Action::Write(written) => (value, revision) = (*written, revision + 1),
            Action::Read(values) => values.push(value),
        }
        applied.extend(spans[number].effect.map(|revision_at| (revision_at, revision)));
    }

    // A response reports the revision that was applied when the operation ended.
    let revision_at = |moment: u64| {
        applied
            .iter()
            .rev()
            .find(|(revision_at, _)| *revision_at <= moment)
            .map_or(0, |(_, revision)| *revision)
    };
    for call in &mut calls {
        call.revision_max = call.ended_ns.map_or(u64::MAX, revision_at);
    }

    // An operation's lower bound is the newest revision that was reported before it began.
    let responses: Vec<(u64, u64)> =
        calls.iter().filter_map(|call| Some((call.ended_ns?, call.revision_max))).collect();
    for call in &mut calls {
        let earlier_revisions =
            responses.iter().filter(|(end, _)| *end < call.begun_ns).map(|(_, revision)| *revision);
        call.revision_floor = earlier_revisions.max().unwrap_or_default();
    }

    calls
}

/// Makes one random change to a history, which may or may not leave it linearizable.
fn mutate(calls: &mut Vec<Call<u64>>, rng: &mut ChaCha8Rng) {
    let Some(number) = (0..calls.len()).collect::<Vec<_>>().choose(rng).copied() else { return };
    match rng.random_range(0..4_u32) {
        // Drop an operation, as if a write had been lost or never requested.
        0 => drop(calls.remove(number)),
        // Shorten an operation by moving its start.
        1 => {
            if let Some(end) = calls[number].ended_ns {
                calls[number].begun_ns = rng.random_range(calls[number].begun_ns..end);
            }
        }
        // Change the result of a read.
        _ => {
            let reads: Vec<usize> = (0..calls.len())
                .filter(|number| matches!(calls[*number].action, Action::Read(_)))
                .collect();
            if let Some(read) = reads.choose(rng) {
                calls[*read].action = Action::Read(vec![rng.random_range(0..6)]);
            }
        }
    }
}

/// Returns whether our checker finds `calls` linearizable.
fn our_verdict(calls: &[Call<u64>]) -> bool {
    let result = judge(calls, 0);
    assert_eq!(result.unknown, None, "small histories are always decided");
    result.bad_reads.is_empty()
}

/// Compares our linearizability checker for registers with an independent reference checker, on
/// random histories. A verdict is true if the history is linearizable. Revisions are the Raft log
/// indexes that the responses report.
#[test]
fn registers_are_judged_as_an_independent_checker_judges_them() {
    let mut linearizable_count = 0;
    let mut broken_count = 0;

    // A correct history must pass. Every second history is then mutated.
    for seed in 0..HISTORIES {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut calls = random_register_history(&mut rng);
        assert!(our_verdict(&calls), "seed {seed}: a correct history was rejected: {calls:?}");
        if seed % 2 == 1 {
            mutate(&mut calls, &mut rng);
        }

        // The reference checker has no revisions, so compare the two without them. Revisions may
        // only make our checker stricter.
        let with_revisions = our_verdict(&calls);
        for call in &mut calls {
            (call.revision_floor, call.revision_max) = (0, u64::MAX);
        }

        let operations: Vec<_> =
            calls.iter().map(|call| (call.action.clone(), call.begun_ns, call.ended_ns)).collect();
        let reference = reference_verdict::<RegisterSpec>(&operations);
        assert_eq!(our_verdict(&calls), reference, "seed {seed}: {calls:?}");
        assert!(
            reference || !with_revisions,
            "seed {seed}: revision bounds made a non-linearizable history pass: {calls:?}"
        );
        if reference {
            linearizable_count += 1;
        } else {
            broken_count += 1;
        }
    }

    // The comparison only means something if both verdicts occurred often.
    assert!(
        broken_count > 300,
        "only {broken_count} of {HISTORIES} histories were not linearizable"
    );
    assert!(
        linearizable_count > 3_000,
        "only {linearizable_count} of {HISTORIES} histories were linearizable"
    );
}

/// Compares our checker for grow-only sets with an independent linearizability checker, on random
/// histories. `has[i]` says whether a read saw element `i`.
#[test]
fn sets_are_judged_as_an_independent_checker_judges_them() {
    let mut broken_count = 0;
    for seed in 0..HISTORIES {
        let mut rng = ChaCha8Rng::seed_from_u64(1_000_000 + seed);
        let spans = random_timings(&mut rng);
        let writes: Vec<usize> =
            (0..spans.len()).filter(|number| spans[*number].is_write).collect();
        let added = writes.iter().map(|number| SetAddition {
            begun_ns: spans[*number].begun,
            ended_ns: spans[*number].ended,
        });

        let added: Vec<SetAddition> = added.collect();

        // Apply the operations in order of effect to get the correct result of each read.
        let mut state = vec![false; added.len()];
        let mut reads = Vec::new();
        for number in by_effect(&spans) {
            match (writes.iter().position(|write| *write == number), spans[number].ended) {
                // A write adds its element, and a read that got a response sees the current state.
                (Some(element), _) => state[element] = true,
                (None, Some(ended_ns)) => {
                    reads.push(SetRead {
                        begun_ns: spans[number].begun,
                        ended_ns,
                        has: state.clone(),
                    });
                }
                (None, None) => {}
            }
        }

        // The correct history must pass. In every second history, then flip one element of a read.
        assert_eq!(sets::judge(&added, &reads), BTreeSet::new(), "seed {seed}: a correct history");
        if seed % 2 == 1
            && let Some(number) = (0..reads.len()).collect::<Vec<_>>().choose(&mut rng)
            && !added.is_empty()
        {
            let element = rng.random_range(0..added.len());
            reads[*number].has[element] ^= true;
        }

        // Both checkers must reach the same verdict.
        let add_ops = added.iter().enumerate().map(|(element_index, added)| {
            (SetOp::Add(element_index), added.begun_ns, added.ended_ns)
        });
        let read_ops = reads
            .iter()
            .map(|read| (SetOp::Read(read.has.clone()), read.begun_ns, Some(read.ended_ns)));
        let reference =
            reference_verdict::<GrowOnlySetSpec>(&add_ops.chain(read_ops).collect::<Vec<_>>());
        let flaws = sets::judge(&added, &reads);
        assert_eq!(flaws.is_empty(), reference, "seed {seed}: {flaws:?} {added:?} {reads:?}");
        broken_count += u64::from(!reference);
    }

    // The comparison only means something if enough histories were broken.
    assert!(
        broken_count > 500,
        "only {broken_count} of {HISTORIES} histories were not linearizable"
    );
}

/// Generates a linearizable history of `count` operations in which eight always overlap. Every
/// third operation is a write. Every thirtieth gets no response, up to five in total.
fn long_history(count: u64) -> Vec<Call<u64>> {
    let mut calls = Vec::new();
    let mut value = 0;
    let mut unanswered = 0;
    for number in 0..count {
        let begun_ns = number * 10;
        let ended_ns = Some(number * 10 + 75);

        // Each operation takes effect in the middle of its span, so the operations take effect in
        // the order of their numbers.
        let revision_floor = number.saturating_sub(8);
        let revision_max = number + 1;
        let mut call = Call {
            action: Action::Read(vec![value]),
            begun_ns,
            ended_ns,
            revision_floor,
            revision_max,
        };
        if number % 3 == 0 {
            value = number + 1;
            call.action = Action::Write(value);
            if number % 30 == 0 && unanswered < 5 {
                call.ended_ns = None;
                call.revision_max = u64::MAX;
                unanswered += 1;
            }
        }

        calls.push(call);
    }

    calls
}

#[test]
fn a_hundred_thousand_operations_on_one_register_are_judged_in_seconds() {
    assert!(our_verdict(&long_history(100_000)), "a correct history");
}

#[test]
fn one_bad_read_among_thousands_is_named() {
    let mut calls = long_history(10_000);
    calls[5_000].action = Action::Read(vec![7]);
    let judged = judge(&calls, 0);
    assert_eq!(judged.bad_reads.iter().map(|misfit| misfit.call).collect::<Vec<_>>(), [5_000]);
}
