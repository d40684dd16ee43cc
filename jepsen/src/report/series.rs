//! What a history looks like over time. Pure: from operations to numbers that can be drawn.

use crate::check::availability::kind;
use saltern_history::{Op, Operation};
use saltern_lab::measure::Spread;
use saltern_lab::timeline::{Band, Ended, Series, successive};
use std::collections::{BTreeMap, BTreeSet};

fn ms(ns: u64) -> u64 {
    ns / 1_000_000
}

/// The series of a history.
pub fn of(operations: &[Operation]) -> Series {
    let end_ms = |operation: &Operation| ms(operation.begun_ns.max(operation.ended().unwrap_or(0)));
    let length_ms = operations.iter().map(end_ms).max().unwrap_or_default().max(1);
    let mut ended = Vec::new();

    let mut phases = Vec::new();
    let mut leaders = Vec::new();
    let mut faults = Vec::new();
    for operation in operations {
        let from_ms = ms(operation.begun_ns);
        let to_ms = end_ms(operation);
        match &operation.op {
            Op::Phase { phase } => phases.push((from_ms, phase.as_str())),
            Op::Leads { master, .. } => leaders.push((from_ms, master.as_str())),
            Op::Strike { strike, .. } => {
                faults.push(Band { from_ms, to_ms, name: kind(strike), title: strike.clone() })
            }
            op if !op.is_of_a_client() => {}
            _ if operation.ok => ended.push((to_ms, Ended::Done(to_ms - from_ms))),
            _ if operation.is_refused() => ended.push((to_ms, Ended::Refused)),
            _ => ended.push((to_ms, Ended::Unknown)),
        }
    }

    faults.sort_by_key(|band| band.from_ms);
    Series {
        phases: successive(phases.into_iter(), length_ms),
        leaders: successive(leaders.into_iter(), length_ms),
        faults,
        minions: minions_of(operations),
        ..Series::new(length_ms, ended.into_iter())
    }
}

fn minions_of(operations: &[Operation]) -> Vec<(u64, u64)> {
    let mut changes: Vec<(u64, &str, bool)> = Vec::new();
    for operation in operations {
        if let Op::Works { minion, master } = &operation.op {
            changes.push((ms(operation.begun_ns), minion, master.is_some()));
        }
    }

    changes.sort_unstable();
    let mut working = BTreeSet::new();
    let mut counts = Vec::new();
    for (at, minion, works) in changes {
        if works {
            working.insert(minion);
        } else {
            working.remove(minion);
        }
        counts.push((at, working.len() as u64));
    }

    counts
}

/// What became of each kind of operation: name, carried out, refused, unknown, and how long those
/// took that were carried out.
pub fn kinds(operations: &[Operation]) -> Vec<(String, [u64; 3], Option<Spread>)> {
    let mut kinds: BTreeMap<String, ([u64; 3], Vec<u64>)> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.op.is_of_a_client()) {
        let (counts, took) = kinds.entry(operation.op.name()).or_default();
        counts[if operation.ok { 0 } else { 1 + usize::from(operation.is_unknown()) }] += 1;

        took.extend(
            operation
                .ended()
                .filter(|_| operation.ok)
                .map(|end| ms(end.saturating_sub(operation.begun_ns))),
        );
    }
    kinds.into_iter().map(|(name, (counts, took))| (name, counts, Spread::of(&took))).collect()
}
