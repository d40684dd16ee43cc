//! The checker is checked: against an independent checker of linearizability (Wing, Gong and Lowe's
//! search, in `todc-utils`), on thousands of small histories, some of which are what a correct
//! cluster can show and some of which are spoilt.
//!
//! A correct history is made by simulation: clients overlap, every operation takes effect at one
//! moment between its begin and its end, some ends are never heard of. Spoiling changes one thing
//! in it; whether the result is still possible, both have to say.

use super::linear::{Action, Call, judge};
use super::sets::{self, Added, Found};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action as Theirs, History};
use todc_utils::specifications::Specification;

/// Histories of registers, and of sets; half of each are spoilt.
const HISTORIES: u64 = 5_000;

/// A random history of a register.
struct Register;

impl Specification for Register {
    type State = u64;
    type Operation = Action<u64>;

    fn init() -> u64 {
        0
    }

    fn apply(operation: &Action<u64>, state: &u64) -> (bool, u64) {
        match operation {
            Action::Write(value) => (true, *value),
            Action::Read(found) => (found.contains(state), *state),
        }
    }
}

/// A set that only grows, by element number.
struct Grown;

#[derive(Debug, Clone)]
enum OnSet {
    Add(usize),
    Read(Vec<bool>),
}

impl Specification for Grown {
    type State = BTreeSet<usize>;
    type Operation = OnSet;

    fn init() -> BTreeSet<usize> {
        BTreeSet::new()
    }

    fn apply(operation: &OnSet, state: &BTreeSet<usize>) -> (bool, BTreeSet<usize>) {
        match operation {
            OnSet::Add(element) => (true, state.iter().copied().chain([*element]).collect()),
            OnSet::Read(has) => (
                has.iter().enumerate().all(|(place, has)| state.contains(&place) == *has),
                state.clone(),
            ),
        }
    }
}

/// What they say of operations with a begin and perhaps an end. One without an end may have taken
/// effect at any time, or never: all choices are tried.
fn their_verdict<S: Specification>(operations: &[(S::Operation, u64, Option<u64>)]) -> bool
where
    S::Operation: Clone,
{
    let open: Vec<usize> =
        (0..operations.len()).filter(|number| operations[*number].2.is_none()).collect();
    (0..1_u32 << open.len()).any(|chosen| {
        let mut moments = Vec::new();
        for (number, (_, begun, ended)) in operations.iter().enumerate() {
            let place = open.iter().position(|open| *open == number);
            if place.is_none_or(|place| chosen >> place & 1 == 1) {
                moments.push((*begun, false, number));
                moments.push((ended.unwrap_or(u64::MAX), true, number));
            }
        }

        moments.sort_unstable();
        let actions = moments.into_iter().map(|(_, end, number)| {
            let operation = operations[number].0.clone();
            (number, if end { Theirs::Response(operation) } else { Theirs::Call(operation) })
        });
        let actions: Vec<_> = actions.collect();
        actions.is_empty() || WGLChecker::<S>::is_linearizable(History::from_actions(actions))
    })
}

/// Begin, effect and end of every operation of some clients; an end may be unheard of, and so may
/// the effect have failed to come.
struct Span {
    begun: u64,
    effect: Option<u64>,
    ended: Option<u64>,
    writes: bool,
}

/// The spans of a few clients that do one thing after another. No two moments are the same.
fn spans(rng: &mut ChaCha8Rng) -> Vec<Span> {
    let clients = rng.random_range(1..=4_u64);
    let mut spans = Vec::new();
    for client in 0..clients {
        let mut now = rng.random_range(0..10_u64);
        for _ in 0..rng.random_range(1..=4_u32) {
            let begun = now + rng.random_range(1..8_u64);
            let effect = begun + rng.random_range(1..8_u64);
            let ended = effect + rng.random_range(1..8_u64);
            let writes = rng.random_bool(0.5);
            now = ended;

            // Clients have moments of their own, and so have begins, effects and ends.
            let at = |time: u64, what: u64| time * 1_000 + what * 100 + client;
            let unheard = writes && rng.random_bool(0.15);
            let effect = (!unheard || rng.random_bool(0.5)).then_some(at(effect, 1));
            let ended = (!unheard).then_some(at(ended, 2));
            spans.push(Span { begun: at(begun, 0), effect, ended, writes });
            if unheard {
                break;
            }
        }
    }

    spans
}

/// Operations by the time of their effect.
fn by_effect(spans: &[Span]) -> Vec<usize> {
    let mut order: Vec<usize> =
        (0..spans.len()).filter(|number| spans[*number].effect.is_some()).collect();
    order.sort_by_key(|number| spans[*number].effect);
    order
}

/// What a correct register shows, with the revisions that a correct cluster tells.
fn register(rng: &mut ChaCha8Rng) -> Vec<Call<u64>> {
    let spans = spans(rng);
    let mut calls: Vec<Call<u64>> = Vec::new();
    for (number, span) in spans.iter().enumerate() {
        let action = if span.writes {
            Action::Write(number as u64 % 5 + 1)
        } else {
            Action::Read(Vec::new())
        };

        calls.push(Call {
            action,
            begun_ns: span.begun,
            ended_ns: span.ended,
            above: 0,
            upto: u64::MAX,
        });
    }

    let mut value = 0;
    let mut revision = 0;

    // The revision at the moment of each effect, and what was applied when each operation ended.
    let mut applied: Vec<(u64, u64)> = Vec::new();
    for number in by_effect(&spans) {
        revision += rng.random_range(0..3);
        match &mut calls[number].action {
            Action::Write(written) => (value, revision) = (*written, revision + 1),
            Action::Read(found) => found.push(value),
        }
        applied.extend(spans[number].effect.map(|at| (at, revision)));
    }

    let at = |moment: u64| {
        applied.iter().rev().find(|(at, _)| *at <= moment).map_or(0, |(_, revision)| *revision)
    };
    for call in &mut calls {
        call.upto = call.ended_ns.map_or(u64::MAX, at);
    }

    let answers: Vec<(u64, u64)> =
        calls.iter().filter_map(|call| Some((call.ended_ns?, call.upto))).collect();
    for call in &mut calls {
        let heard =
            answers.iter().filter(|(end, _)| *end < call.begun_ns).map(|(_, revision)| *revision);
        call.above = heard.max().unwrap_or_default();
    }

    calls
}

/// Changes one thing.
fn spoil(calls: &mut Vec<Call<u64>>, rng: &mut ChaCha8Rng) {
    let Some(number) = (0..calls.len()).collect::<Vec<_>>().choose(rng).copied() else { return };
    match rng.random_range(0..4_u32) {
        // A write is lost, or was never asked for.
        0 => drop(calls.remove(number)),
        // Something took less time than it did.
        1 => {
            if let Some(end) = calls[number].ended_ns {
                calls[number].begun_ns = rng.random_range(calls[number].begun_ns..end);
            }
        }
        // A read found something else.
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

fn our_verdict(calls: &[Call<u64>]) -> bool {
    let judged = judge(calls, 0);
    assert_eq!(judged.unknown, None, "small histories are always decided");
    judged.misfits.is_empty()
}

#[test]
fn registers_are_judged_as_an_independent_checker_judges_them() {
    let mut possible = 0;
    let mut impossible = 0;
    for seed in 0..HISTORIES {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut calls = register(&mut rng);
        assert!(
            our_verdict(&calls),
            "seed {seed}: a correct history with its revisions: {calls:?}"
        );
        if seed % 2 == 1 {
            spoil(&mut calls, &mut rng);
        }

        let with_revisions = our_verdict(&calls);
        for call in &mut calls {
            (call.above, call.upto) = (0, u64::MAX);
        }

        let operations: Vec<_> =
            calls.iter().map(|call| (call.action.clone(), call.begun_ns, call.ended_ns)).collect();
        let theirs = their_verdict::<Register>(&operations);
        assert_eq!(our_verdict(&calls), theirs, "seed {seed}: {calls:?}");
        assert!(theirs || !with_revisions, "seed {seed}: revisions only ever rule out: {calls:?}");
        *(if theirs { &mut possible } else { &mut impossible }) += 1;
    }

    assert!(
        impossible > 300,
        "{impossible} of {HISTORIES} were impossible: too few to say anything"
    );
    assert!(possible > 3_000, "{possible} of {HISTORIES} were possible: too few to say anything");
}

#[test]
fn sets_are_judged_as_an_independent_checker_judges_them() {
    let mut impossible = 0;
    for seed in 0..HISTORIES {
        let mut rng = ChaCha8Rng::seed_from_u64(1_000_000 + seed);
        let spans = spans(&mut rng);
        let writes: Vec<usize> = (0..spans.len()).filter(|number| spans[*number].writes).collect();
        let added = writes
            .iter()
            .map(|number| Added { begun_ns: spans[*number].begun, ended_ns: spans[*number].ended });

        let added: Vec<Added> = added.collect();
        let mut state = vec![false; added.len()];
        let mut reads = Vec::new();
        for number in by_effect(&spans) {
            match (writes.iter().position(|write| *write == number), spans[number].ended) {
                (Some(element), _) => state[element] = true,
                (None, Some(ended_ns)) => {
                    reads.push(Found {
                        begun_ns: spans[number].begun,
                        ended_ns,
                        has: state.clone(),
                    });
                }
                (None, None) => {}
            }
        }

        assert_eq!(sets::judge(&added, &reads), BTreeSet::new(), "seed {seed}: a correct history");
        if seed % 2 == 1
            && let Some(number) = (0..reads.len()).collect::<Vec<_>>().choose(&mut rng)
            && !added.is_empty()
        {
            let element = rng.random_range(0..added.len());
            reads[*number].has[element] ^= true;
        }

        let adds = added
            .iter()
            .enumerate()
            .map(|(place, added)| (OnSet::Add(place), added.begun_ns, added.ended_ns));
        let found = reads
            .iter()
            .map(|read| (OnSet::Read(read.has.clone()), read.begun_ns, Some(read.ended_ns)));
        let theirs = their_verdict::<Grown>(&adds.chain(found).collect::<Vec<_>>());
        let flaws = sets::judge(&added, &reads);
        assert_eq!(flaws.is_empty(), theirs, "seed {seed}: {flaws:?} {added:?} {reads:?}");
        impossible += u64::from(!theirs);
    }

    assert!(
        impossible > 500,
        "{impossible} of {HISTORIES} were impossible: too few to say anything"
    );
}

/// Eight clients that always overlap; of every thirty operations one is a write that is never heard
/// of again, until five are.
fn many(count: u64) -> Vec<Call<u64>> {
    let mut calls = Vec::new();
    let mut value = 0;
    let mut unheard = 0;
    for number in 0..count {
        let begun_ns = number * 10;
        let ended_ns = Some(number * 10 + 75);

        // An operation takes effect in the middle of its time, so they take effect in the order of
        // their numbers.
        let above = number.saturating_sub(8);
        let upto = number + 1;
        let mut call = Call { action: Action::Read(vec![value]), begun_ns, ended_ns, above, upto };
        if number % 3 == 0 {
            value = number + 1;
            call.action = Action::Write(value);
            if number % 30 == 0 && unheard < 5 {
                (call.ended_ns, call.upto, unheard) = (None, u64::MAX, unheard + 1);
            }
        }

        calls.push(call);
    }

    calls
}

#[test]
fn a_hundred_thousand_operations_on_one_register_are_judged_in_seconds() {
    assert!(our_verdict(&many(100_000)), "a correct history");
}

#[test]
fn one_bad_read_among_thousands_is_named() {
    let mut calls = many(10_000);
    calls[5_000].action = Action::Read(vec![7]);
    let judged = judge(&calls, 0);
    assert_eq!(judged.misfits.iter().map(|misfit| misfit.call).collect::<Vec<_>>(), [5_000]);
}
