//! Tests the checker for list appends. Planted anomalies must be found under their usual names, and
//! small random histories must get the same verdict as from an exhaustive search.

use super::{Violation, check};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_history::{NEVER, Op, Operation};
use std::collections::{BTreeMap, BTreeSet};
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action as Theirs, History};
use todc_utils::specifications::Specification;

/// The number of random histories. Two thirds of them are mutated.
const HISTORIES: u64 = 1_500;

type Lists = BTreeMap<String, Vec<u64>>;

fn lists(entries: &[(&str, &[u64])]) -> Lists {
    entries.iter().map(|(list, elements)| ((*list).to_owned(), elements.to_vec())).collect()
}

fn append(element: u64, to: &[&str], begun_ns: u64, ended_ns: i64) -> Operation {
    let lists = to.iter().map(|list| (*list).to_owned()).collect();
    let op = Op::Append { round: 1, element, lists, jid: None };
    Operation {
        process: "lists".into(),
        op,
        ok: ended_ns != NEVER,
        revision: 0,
        begun_ns,
        ended_ns,
    }
}

fn read(lists: Lists, begun_ns: u64, ended_ns: i64) -> Operation {
    let op = Op::ReadLists { round: 1, lists };
    Operation { process: "reads".into(), op, ok: true, revision: 0, begun_ns, ended_ns }
}

/// Returns a read of `master`'s lists at the end of the run.
fn final_read(master: &str, lists: Lists) -> Operation {
    let op = Op::FinalLists { round: 1, lists };
    Operation {
        process: master.into(),
        op,
        ok: true,
        revision: 0,
        begun_ns: 1_000_000,
        ended_ns: 1_000_000,
    }
}

/// Returns only the violations that concern lists. The other checkers would complain that these
/// histories have no faults, keys or phases.
fn list_violations(history: &[Operation]) -> Vec<Violation> {
    let is_of_lists = |violation: &Violation| {
        matches!(
            violation,
            Violation::Lists { .. }
                | Violation::Lost { .. }
                | Violation::RefusedRan { .. }
                | Violation::Unresolved(_)
        )
    };
    check(history).into_iter().filter(is_of_lists).collect()
}

/// Returns the names of the serializability anomalies in `history`.
fn anomalies(history: &[Operation]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for violation in list_violations(history) {
        if let Violation::Lists { anomaly, .. } = violation {
            names.insert(anomaly);
        }
    }
    names
}

#[test]
fn appends_in_one_order_pass() {
    let history = [
        append(1, &["a", "b"], 1, 3),
        append(2, &["a"], 2, 6),
        read(lists(&[("a", &[1]), ("b", &[1])]), 4, 5),
        append(3, &["b"], 5, NEVER),
        read(lists(&[("a", &[1, 2]), ("b", &[1, 3])]), 7, 8),
        final_read("m1", lists(&[("a", &[1, 2]), ("b", &[1, 3])])),
        final_read("m2", lists(&[("a", &[1, 2]), ("b", &[1, 3])])),
    ];
    assert_eq!(list_violations(&history), []);
}

#[test]
fn writes_in_two_orders_are_a_g0() {
    // One list has 1 before 2, the other one 2 before 1.
    let history = [
        append(1, &["a", "b"], 1, 5),
        append(2, &["a", "b"], 2, 6),
        read(lists(&[("a", &[1, 2]), ("b", &[2, 1])]), 7, 8),
    ];
    assert_eq!(anomalies(&history), BTreeSet::from(["G0".to_owned()]));
}

#[test]
fn a_read_of_half_a_command_is_found() {
    let history = [
        append(1, &["a", "b"], 1, 5),
        read(lists(&[("a", &[1])]), 2, 3),
        read(lists(&[("a", &[1]), ("b", &[1])]), 6, 7),
    ];
    let anomalies = anomalies(&history);
    assert!(anomalies.iter().any(|anomaly| anomaly.starts_with("G-single")), "{anomalies:?}");
}

#[test]
fn a_dependency_cycle_is_found() {
    // The first read sees 1 but not 2, and the second sees 2 but not 1. No order of the two appends
    // explains both.
    let history = [
        append(1, &["a"], 1, 9),
        append(2, &["b"], 1, 9),
        read(lists(&[("a", &[1])]), 2, 8),
        read(lists(&[("b", &[2])]), 2, 8),
        read(lists(&[("a", &[1]), ("b", &[2])]), 10, 11),
    ];

    let names = anomalies(&history);
    assert!(names.iter().any(|anomaly| anomaly.starts_with('G')), "{names:?}");
}

#[test]
fn an_append_that_is_lost_on_one_master_or_everywhere_is_found() {
    let mut history = vec![append(1, &["a"], 1, 2), append(2, &["a"], 3, 4)];
    history.extend([
        final_read("m1", lists(&[("a", &[1, 2])])),
        final_read("m2", lists(&[("a", &[1])])),
    ]);
    let lost: Vec<Violation> = list_violations(&history)
        .into_iter()
        .filter(|violation| matches!(violation, Violation::Lost { .. }))
        .collect();
    assert!(
        matches!(lost.as_slice(), [Violation::Lost { at, .. }] if at.contains("m2")),
        "{lost:?}"
    );

    let gone =
        [append(1, &["a"], 1, 2), append(2, &["a"], 3, 4), read(lists(&[("a", &[2])]), 5, 6)];
    assert!(!list_violations(&gone).is_empty(), "an acknowledged element is in no read");
}

#[test]
fn a_refused_append_that_is_visible_is_found() {
    let mut refused = append(1, &["a"], 1, 2);
    refused.ok = false;
    let history = [refused, append(2, &["a"], 3, 4), read(lists(&[("a", &[1, 2])]), 5, 6)];
    assert!(anomalies(&history).contains("G1a"), "{:?}", anomalies(&history));

    let mut history = history.to_vec();
    history.push(final_read("m1", lists(&[("a", &[1, 2])])));
    assert!(
        list_violations(&history)
            .iter()
            .any(|violation| matches!(violation, Violation::RefusedRan { .. }))
    );
}

/// The sequential specification of all lists of a round, for the reference checker.
struct ListsSpec;

#[derive(Debug, Clone)]
enum ListOp {
    Append(u64, BTreeSet<String>),
    Read(Lists),
}

impl Specification for ListsSpec {
    type State = Lists;
    type Operation = ListOp;

    fn init() -> Lists {
        Lists::new()
    }

    fn apply(operation: &ListOp, state: &Lists) -> (bool, Lists) {
        let mut state = state.clone();
        match operation {
            ListOp::Append(element, lists) => {
                for list in lists {
                    state.entry(list.clone()).or_default().push(*element);
                }
                (true, state)
            }
            ListOp::Read(found) => (*found == state, state),
        }
    }
}

/// Generates a correct history of two or three overlapping clients. Each operation takes effect at
/// one instant, and a last read sees all elements.
fn random_history(rng: &mut ChaCha8Rng) -> Vec<Operation> {
    // Draw each operation as (time of effect, start, end, whether it is an append).
    let mut effects: Vec<(u64, u64, u64, bool)> = Vec::new();
    for client in 0..rng.random_range(2..=3_u64) {
        let mut now = client;
        for _ in 0..rng.random_range(1..=3_u32) {
            let begun = now + 10 * rng.random_range(1..8_u64);
            let effect = begun + 10 * rng.random_range(1..8_u64);
            let ended = effect + 10 * rng.random_range(1..8_u64);
            effects.push((effect, begun, ended, rng.random_bool(0.6)));
            now = ended;
        }
    }

    // Apply the operations in order of effect to get the correct result of each read.
    effects.sort_unstable();
    let mut state = Lists::new();
    let mut history = Vec::new();
    for (number, (_, begun, ended, is_append)) in effects.into_iter().enumerate() {
        let element = number as u64 + 1;
        let ended = ended as i64;
        if is_append {
            // Append the element to list a, to list b, or atomically to both.
            let target_lists: &[&str] =
                [&["a"][..], &["b"], &["a", "b"]].choose(rng).copied().unwrap_or(&["a"]);
            for list in target_lists {
                state.entry((*list).to_owned()).or_default().push(element);
            }
            history.push(append(element, target_lists, begun, ended));
        } else {
            history.push(read(state.clone(), begun, ended));
        }
    }

    history.push(read(state, 100_000, 100_001));
    history
}

/// Mutates one list in one random read, either by swapping two neighbouring elements or by dropping
/// the last.
fn mutate(history: &mut [Operation], rng: &mut ChaCha8Rng) {
    let reads: Vec<usize> = (0..history.len())
        .filter(|number| matches!(history[*number].op, Op::ReadLists { .. }))
        .collect();
    let Some(number) = reads.choose(rng) else { return };
    let Op::ReadLists { lists, .. } = &mut history[*number].op else { return };

    let names: Vec<String> = lists.keys().cloned().collect();
    let Some(list) = names.choose(rng) else { return };
    let Some(elements) = lists.get_mut(list) else { return };
    if elements.len() > 1 && rng.random_bool(0.5) {
        let index = rng.random_range(1..elements.len());
        elements.swap(index - 1, index);
    } else {
        elements.pop();
        if elements.is_empty() {
            lists.remove(list);
        }
    }
}

/// Returns whether the reference checker, which searches all orders, finds `history` linearizable.
fn reference_verdict(history: &[Operation]) -> bool {
    let mut endpoints = Vec::new();
    for (number, operation) in history.iter().enumerate() {
        let op = &operation.op;
        let action = if let Op::Append { element, lists, .. } = op {
            ListOp::Append(*element, lists.clone())
        } else if let Op::ReadLists { lists, .. } = op {
            ListOp::Read(lists.clone())
        } else {
            panic!("the generator does not produce {op:?}")
        };
        endpoints.push((operation.begun_ns, false, number, action.clone()));
        endpoints.push((operation.ended().expect("every operation ends"), true, number, action));
    }

    endpoints.sort_by_key(|(at, is_end, ..)| (*at, *is_end));
    let action = |(_, is_end, number, action)| {
        (number, if is_end { Theirs::Response(action) } else { Theirs::Call(action) })
    };
    WGLChecker::<ListsSpec>::is_linearizable(History::from_actions(
        endpoints.into_iter().map(action).collect(),
    ))
}

#[test]
fn the_list_checker_agrees_with_an_exhaustive_search() {
    let mut impossible = 0;
    for seed in 0..HISTORIES {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut history = random_history(&mut rng);
        if seed % 3 > 0 {
            mutate(&mut history, &mut rng);
        }

        let ours = list_violations(&history);
        let theirs = reference_verdict(&history);
        assert_eq!(ours.is_empty(), theirs, "seed {seed}: {ours:?} {history:#?}");
        impossible += u64::from(!theirs);
    }

    assert!(
        impossible > HISTORIES / 4,
        "only {impossible} of {HISTORIES} histories were not linearizable"
    );
}
