//! Computes the length of a drill's outages from its notes. This module is pure, and all times are
//! milliseconds since the drill began.

use super::Recovery;
use crate::note::Note;
use saltern_fleet::measure::longest_gap;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the longest pause between acknowledged writes, first across all masters and then for
/// each master. All times are in milliseconds.
///
/// Only pauses that end after the first fault at `start_ms` count. A pause that is still going on
/// counts until `end_ms`.
pub(super) fn write_gaps(
    notes: &[Note],
    start_ms: u64,
    end_ms: u64,
) -> (u64, BTreeMap<String, u64>) {
    let mut all_times: Vec<u64> = Vec::new();
    let mut times_by_master: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for note in notes {
        if let Note::Write { master, ended_ms, end: outcome, .. } = note {
            let times = times_by_master.entry(master.clone()).or_default();
            if outcome.is_done() {
                times.push(*ended_ms);
                all_times.push(*ended_ms);
            }
        }
    }

    let longest = |mut times: Vec<u64>| {
        times.retain(|time| *time <= end_ms);
        times.sort_unstable();

        // Begin at the last write before the fault, or at the fault itself if there was none.
        let mut moments: Vec<u64> = Vec::new();
        match times.iter().rposition(|time| *time <= start_ms) {
            Some(last_before_fault) => moments.extend(&times[last_before_fault..]),
            None => {
                moments.push(start_ms);
                moments.extend(&times);
            }
        }
        moments.push(end_ms.max(start_ms));
        longest_gap(&moments).unwrap_or(0)
    };

    (
        longest(all_times),
        times_by_master.into_iter().map(|(master, times)| (master, longest(times))).collect(),
    )
}

/// Measures the outage of the minions that were connected only to `faulted_masters` when the faults
/// began at `start_ms`. A minion that stayed connected to such a master counts as out of service
/// until the last fault ended.
///
/// Returns the sorted outage times in milliseconds, the minions that had no master at `end_ms`, and
/// the longest outage. The last is `None` if a minion is still missing or none was affected.
pub(super) fn minion_gaps(
    notes: &[Note],
    start_ms: u64,
    end_ms: u64,
    faulted_masters: &BTreeSet<String>,
) -> (Vec<u64>, Vec<String>, Option<u64>) {
    // Collect the connections and disconnections as (time, minion, master, connected), by time.
    let mut moves: Vec<(u64, &str, &str, bool)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Moved { at_ms, minion, master, attached } = note else { return None };
            (*at_ms <= end_ms).then_some((*at_ms, minion.as_str(), master.as_str(), *attached))
        })
        .collect();
    moves.sort_by_key(|(at, ..)| *at);
    let is_revoked = |wanted: &str| {
        notes.iter().any(|note| matches!(note, Note::Revoked { minion, .. } if minion == wanted))
    };

    // Replays these changes to find the masters that each minion was connected to at a given time.
    let connections_at = |time_ms: u64| {
        let mut connections: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, minion, master, attached) in moves.iter().filter(|(at, ..)| *at <= time_ms) {
            let masters = connections.entry(minion).or_default();
            if *attached {
                masters.insert(master);
            } else {
                masters.remove(master);
            }
        }
        connections
    };

    let before = connections_at(start_ms);
    let after = connections_at(end_ms);

    // Find the minions that depended only on faulted masters. A minion whose key the drill revoked
    // is disconnected on purpose, so it does not count.
    let orphans = before.iter().filter(|(minion, masters)| {
        !masters.is_empty()
            && masters.iter().all(|master| faulted_masters.contains(*master))
            && !is_revoked(minion)
    });

    let fault_ends = notes.iter().filter_map(|note| {
        let Note::Fault { to_ms, .. } = note else { return None };
        *to_ms
    });
    let faults_end = fault_ends.max().unwrap_or(start_ms);

    // An outage ends with the minion's first new connection. Without one, it ends with the
    // faults if the minion still has its old connection.
    let mut gaps = Vec::new();
    let mut missing = Vec::new();
    for (minion, _) in orphans {
        let reconnection = moves
            .iter()
            .find(|(at, other, _, attached)| *at > start_ms && other == minion && *attached);
        match reconnection {
            Some((at, ..)) => gaps.push(at - start_ms),
            None if after.get(minion).is_some_and(|masters| !masters.is_empty()) => {
                gaps.push(faults_end - start_ms)
            }
            None => missing.push((*minion).to_owned()),
        }
    }

    gaps.sort_unstable();
    let longest = if missing.is_empty() { gaps.last().copied() } else { None };
    (gaps, missing, longest)
}

/// Measures the time from the first fault at `start_ms` until the loss of the leader was detected,
/// a new leader was elected, and a write succeeded. All fields are `None` if the leader did not
/// change. The caller fills in `minions_back_ms`.
pub(super) fn recovery(notes: &[Note], start_ms: u64) -> Recovery {
    // Collect the statuses as (time, reporting master, leader, quorum, term), sorted by time.
    let mut statuses: Vec<(u64, &str, Option<&str>, bool, u64)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Status { at_ms, by, leader, quorum, term, .. } = note else { return None };
            Some((*at_ms, by.as_str(), leader.as_deref(), *quorum, *term))
        })
        .collect();
    statuses.sort_unstable_by_key(|(at, ..)| *at);

    // Find the leader and term just before the fault.
    let old_leader = statuses
        .iter()
        .rev()
        .find(|(at, ..)| *at <= start_ms)
        .and_then(|(_, _, leader, _, term)| Some(((*leader)?, *term)));
    let Some((old_leader, term)) = old_leader else { return Recovery::default() };

    // Ignore the old leader's own statuses, since it may not have noticed its replacement.
    let later_statuses =
        || statuses.iter().filter(|(at, by, ..)| *at > start_ms && *by != old_leader);

    // The election is the first status with a quorum, a newer term and another leader.
    let elected_at_ms = later_statuses().find(|(_, _, leader, quorum, status_term)| {
        *quorum && *status_term > term && leader.is_some_and(|leader| leader != old_leader)
    });
    let Some((elected_at_ms, ..)) = elected_at_ms else { return Recovery::default() };

    // Detection is the first status with another leader, no quorum or a newer term.
    let detected = later_statuses().find(|(_, _, leader, quorum, status_term)| {
        *leader != Some(old_leader) || !quorum || *status_term > term
    });

    // Count only writes that began after the fault and were acknowledged after the election.
    let first_write = notes.iter().filter_map(|note| {
        let Note::Write { began_ms, ended_ms, end: outcome, .. } = note else { return None };
        (outcome.is_done() && *began_ms >= start_ms && *ended_ms >= *elected_at_ms)
            .then_some(*ended_ms)
    });

    Recovery {
        detect_ms: detected.map(|(at, ..)| at - start_ms),
        elect_ms: Some(elected_at_ms - start_ms),
        first_write_ms: first_write.min().map(|at| at - start_ms),
        minions_back_ms: None,
    }
}
