//! Converts the history of a run into time series that the report can draw. This module does no
//! I/O.

use crate::check::availability::kind;
use saltern_drill::timeline::{Band, PlottedOutcome, Series, consecutive_bands};
use saltern_fleet::measure::Spread;
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Converts nanoseconds to whole milliseconds.
fn ns_to_ms(ns: u64) -> u64 {
    ns / 1_000_000
}

/// Computes the time series of a run's history: operation outcomes and latencies, phases, leaders,
/// faults, and the number of attached minions.
pub fn from_history(operations: &[Operation]) -> Series {
    let end_ms =
        |operation: &Operation| ns_to_ms(operation.begun_ns.max(operation.ended().unwrap_or(0)));
    let length_ms = operations.iter().map(end_ms).max().unwrap_or_default().max(1);
    let mut outcomes = Vec::new();

    let mut phases = Vec::new();
    let mut leaders = Vec::new();
    let mut faults = Vec::new();

    // Sort each record into the series to which it belongs.
    for operation in operations {
        let from_ms = ns_to_ms(operation.begun_ns);
        let to_ms = end_ms(operation);
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "all client operations are counted alike"
        )]
        match &operation.op {
            Op::Phase { phase } => phases.push((from_ms, phase.as_str())),
            Op::Leads { master, .. } => leaders.push((from_ms, master.as_str())),
            Op::Strike { strike, .. } => {
                faults.push(Band { from_ms, to_ms, name: kind(strike), title: strike.clone() })
            }
            op if !op.is_client_request() => {}
            _ if operation.ok => outcomes.push((to_ms, PlottedOutcome::Done(to_ms - from_ms))),
            _ if operation.is_refused() => outcomes.push((to_ms, PlottedOutcome::Refused)),
            _ => outcomes.push((to_ms, PlottedOutcome::Unknown)),
        }
    }

    faults.sort_by_key(|band| band.from_ms);
    Series {
        phases: consecutive_bands(phases.into_iter(), length_ms),
        leaders: consecutive_bands(leaders.into_iter(), length_ms),
        faults,
        minions: attached_minion_counts(operations),
        ..Series::new(length_ms, outcomes.into_iter())
    }
}

/// Returns the number of attached minions over time, as (milliseconds since the start, count) after
/// each attach or detach.
fn attached_minion_counts(operations: &[Operation]) -> Vec<(u64, u64)> {
    let mut changes: Vec<(u64, &str, bool)> = Vec::new();
    for operation in operations {
        if let Op::Works { minion, master } = &operation.op {
            changes.push((ns_to_ms(operation.begun_ns), minion, master.is_some()));
        }
    }

    changes.sort_unstable();
    let mut attached = BTreeSet::new();
    let mut counts = Vec::new();
    for (at_ms, minion, is_attached) in changes {
        if is_attached {
            attached.insert(minion);
        } else {
            attached.remove(minion);
        }
        counts.push((at_ms, attached.len() as u64));
    }

    counts
}

/// Summarizes each kind of client operation. Returns its name, the counts of
/// `[succeeded, refused, unknown]` outcomes, and the latency percentiles of the successful
/// operations in milliseconds (`None` if none succeeded).
pub fn operation_summaries(operations: &[Operation]) -> Vec<(String, [u64; 3], Option<Spread>)> {
    let mut kinds: BTreeMap<String, ([u64; 3], Vec<u64>)> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.op.is_client_request()) {
        let (counts, latencies_ms) = kinds.entry(operation.op.name()).or_default();
        if operation.ok {
            counts[0] += 1;
            if let Some(end) = operation.ended() {
                latencies_ms.push(ns_to_ms(end.saturating_sub(operation.begun_ns)));
            }
        } else if operation.is_unknown() {
            counts[2] += 1;
        } else {
            counts[1] += 1;
        }
    }
    kinds
        .into_iter()
        .map(|(name, (counts, latencies_ms))| (name, counts, Spread::of(&latencies_ms)))
        .collect()
}
