//! The length of outages. Pure.

use super::Recovery;
use crate::note::Note;
use saltern_lab::measure::longest_gap;
use std::collections::{BTreeMap, BTreeSet};

/// The longest time between two acknowledgements that is not over before `strike`, over all masters
/// and for each.
pub(super) fn write_gaps(notes: &[Note], strike: u64, end: u64) -> (u64, BTreeMap<String, u64>) {
    let mut all: Vec<u64> = Vec::new();
    let mut each: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for note in notes {
        if let Note::Write { master, ended_ms, end, .. } = note {
            let times = each.entry(master.clone()).or_default();
            if end.is_done() {
                times.push(*ended_ms);
                all.push(*ended_ms);
            }
        }
    }

    let longest = |mut times: Vec<u64>| {
        times.retain(|time| *time <= end);
        times.sort_unstable();
        let first = times.iter().rposition(|time| *time <= strike).unwrap_or(0);
        let before =
            if times.first().is_none_or(|time| *time > strike) { vec![strike] } else { Vec::new() };
        let moments: Vec<u64> = before
            .into_iter()
            .chain(times[first.min(times.len())..].iter().copied())
            .chain([end.max(strike)])
            .collect();
        longest_gap(&moments).unwrap_or(0)
    };

    (longest(all), each.into_iter().map(|(master, times)| (master, longest(times))).collect())
}

/// How long each minion that was with struck masters only had none that works, who has none still,
/// and when the last one was back. One that stayed with a struck master had none that works until
/// the last fault was over.
pub(super) fn minion_gaps(
    notes: &[Note],
    strike: u64,
    end: u64,
    struck: &BTreeSet<String>,
) -> (Vec<u64>, Vec<String>, Option<u64>) {
    let mut moves: Vec<(u64, &str, &str, bool)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Moved { at_ms, minion, master, attached } = note else { return None };
            (*at_ms <= end).then_some((*at_ms, minion.as_str(), master.as_str(), *attached))
        })
        .collect();
    moves.sort_by_key(|(at, ..)| *at);
    let is_revoked = |wanted: &str| {
        notes.iter().any(|note| matches!(note, Note::Revoked { minion, .. } if minion == wanted))
    };

    let whereabouts = |upto: u64| {
        let mut with: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, minion, master, attached) in moves.iter().filter(|(at, ..)| *at <= upto) {
            let masters = with.entry(minion).or_default();
            if *attached {
                masters.insert(master);
            } else {
                masters.remove(master);
            }
        }
        with
    };

    let before = whereabouts(strike);
    let after = whereabouts(end);
    let orphans = before.iter().filter(|(minion, masters)| {
        !masters.is_empty()
            && masters.iter().all(|master| struck.contains(*master))
            && !is_revoked(minion)
    });
    let over = notes.iter().filter_map(|note| {
        let Note::Fault { to_ms, .. } = note else { return None };
        *to_ms
    });

    let over = over.max().unwrap_or(strike);
    let mut gaps = Vec::new();
    let mut missing = Vec::new();
    for (minion, _) in orphans {
        let back = moves
            .iter()
            .find(|(at, other, _, attached)| *at > strike && other == minion && *attached);
        match back {
            Some((at, ..)) => gaps.push(at - strike),
            None if after.get(minion).is_some_and(|masters| !masters.is_empty()) => {
                gaps.push(over - strike)
            }
            None => missing.push((*minion).to_owned()),
        }
    }

    gaps.sort_unstable();
    let last = if missing.is_empty() { gaps.last().copied() } else { None };
    (gaps, missing, last)
}

/// The parts of the recovery, if the leader of before the strike was replaced.
pub(super) fn recovery(notes: &[Note], strike: u64) -> Recovery {
    let mut seen: Vec<(u64, &str, Option<&str>, bool, u64)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Status { at_ms, by, leader, quorum, term, .. } = note else { return None };
            Some((*at_ms, by.as_str(), leader.as_deref(), *quorum, *term))
        })
        .collect();
    seen.sort_unstable_by_key(|(at, ..)| *at);
    let former = seen
        .iter()
        .rev()
        .find(|(at, ..)| *at <= strike)
        .and_then(|(_, _, leader, _, term)| Some(((*leader)?, *term)));
    let Some((former, term)) = former else { return Recovery::default() };
    let others = || seen.iter().filter(|(at, by, ..)| *at > strike && *by != former);
    let elected = others().find(|(_, _, leader, quorum, t)| {
        *quorum && *t > term && leader.is_some_and(|leader| leader != former)
    });
    let Some((elected, ..)) = elected else { return Recovery::default() };
    let detected =
        others().find(|(_, _, leader, quorum, t)| *leader != Some(former) || !quorum || *t > term);
    let first_write = notes.iter().filter_map(|note| {
        let Note::Write { began_ms, ended_ms, end, .. } = note else { return None };
        (end.is_done() && *began_ms >= strike && *ended_ms >= *elected).then_some(*ended_ms)
    });

    Recovery {
        detect_ms: detected.map(|(at, ..)| at - strike),
        elect_ms: Some(elected - strike),
        first_write_ms: first_write.min().map(|at| at - strike),
        minions_back_ms: None,
    }
}
