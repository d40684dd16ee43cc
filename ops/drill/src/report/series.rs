//! Converts the observations (notes) of a drill into the time series that its report draws. This
//! module does no I/O.

use crate::note::{Note, OperationOutcome, Phase};
use crate::timeline::{Band, PlottedOutcome, Series, consecutive_bands};
use std::collections::{BTreeMap, BTreeSet};

/// Builds the timeline of a drill from its observations: writes, phases, faults, leaders, attached
/// minions and replication lag.
pub fn from_notes(notes: &[Note]) -> Series {
    // The timeline ends with the latest observation.
    let end_times = notes.iter().map(|note| match note {
        Note::Phase { at_ms, .. } | Note::Status { at_ms, .. } | Note::Remark { at_ms, .. } => {
            *at_ms
        }
        Note::Write { ended_ms, .. } | Note::Read { ended_ms, .. } => *ended_ms,
        Note::Fault { from_ms, to_ms, .. } => to_ms.unwrap_or(*from_ms),
        Note::Job { .. }
        | Note::Silent { .. }
        | Note::Moved { .. }
        | Note::Hash { .. }
        | Note::FreeSpace { .. }
        | Note::Revoked { .. }
        | Note::Served { .. }
        | Note::JobRecord { .. }
        | Note::Ran { .. }
        | Note::Workload { .. }
        | Note::LockedOut { .. }
        | Note::Restored { .. }
        | Note::Unwell { .. } => 0,
    });

    let length_ms = end_times.max().unwrap_or(0).max(1);

    // Plot each write at its end time. A successful write carries its latency.
    let writes = notes.iter().filter_map(|note| {
        let Note::Write { began_ms, ended_ms, end, .. } = note else { return None };
        let ended = match end {
            OperationOutcome::Done => PlottedOutcome::Done(ended_ms.saturating_sub(*began_ms)),
            OperationOutcome::Refused(_) => PlottedOutcome::Refused,
            OperationOutcome::Unknown(_) => PlottedOutcome::Unknown,
        };
        Some((*ended_ms, ended))
    });

    let phases = notes.iter().filter_map(|note| {
        let Note::Phase { at_ms, phase } = note else { return None };
        Some((*at_ms, phase.name()))
    });

    let mut series = Series {
        phases: consecutive_bands(phases, length_ms),
        faults: fault_bands(notes, length_ms),
        leaders: leader_bands(notes, length_ms),
        minions: attached_minion_counts(notes),
        ..Series::new(length_ms, writes)
    };

    // Record the largest replication lag in each time step, as reported by masters with a quorum.
    for note in notes {
        if let Note::Status { at_ms, members, quorum: true, .. } = note {
            let step = series.step_at(*at_ms);
            let lag = members.values().filter_map(|member| member.lag).max();
            series.moments[step].lag = series.moments[step].lag.max(lag);
        }
    }

    series
}

/// Returns one band (a labelled time span on the report's timeline) for each injected fault, sorted
/// by time. A fault whose end was not observed lasts until the recovery phase begins, or else until
/// `length_ms`, the end of the timeline.
fn fault_bands(notes: &[Note], length_ms: u64) -> Vec<Band> {
    let recovery_start_ms = notes.iter().find_map(|note| {
        let Note::Phase { at_ms, phase: Phase::Recovery } = note else { return None };
        Some(*at_ms)
    });
    let has_end = |from: u64, fault_kind: &str| {
        notes.iter().any(|note| {
            matches!(
                note,
                Note::Fault { from_ms, to_ms: Some(_), kind, .. }
                    if *from_ms == from && kind == fault_kind
            )
        })
    };

    let mut bands: Vec<Band> = notes
        .iter()
        .filter_map(|note| {
            let Note::Fault { from_ms, to_ms, kind, masters, words } = note else { return None };
            let name = format!("{kind} {}", masters.join(", "));

            // Skip the open-ended note of a fault if another note has the same fault with its end.
            if to_ms.is_none() && has_end(*from_ms, kind) {
                return None;
            }

            Some(Band {
                from_ms: *from_ms,
                to_ms: to_ms.or(recovery_start_ms).unwrap_or(length_ms),
                name: name.trim().into(),
                title: words.clone(),
            })
        })
        .collect();
    bands.sort_by_key(|band| (band.from_ms, band.to_ms));
    bands
}

/// Returns one band (a labelled time span on the report's timeline) for each Raft term, named after
/// the term's leader. The last lasts until `length_ms`, the end of the timeline.
///
/// Only reports from masters with a quorum count. Reports of an older term are ignored, because a
/// master that was cut off keeps naming the former leader.
fn leader_bands(notes: &[Note], length_ms: u64) -> Vec<Band> {
    let mut reports: Vec<(u64, u64, &str)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Status { at_ms, leader: Some(leader), term, quorum: true, .. } = note else {
                return None;
            };
            Some((*at_ms, *term, leader.as_str()))
        })
        .collect();
    reports.sort_unstable();

    let mut bands: Vec<Band> = Vec::new();
    let mut newest_term: u64 = 0;
    for (at, term, leader) in reports.into_iter() {
        if term < newest_term {
            continue;
        }

        // Another report of the same term extends that term's band.
        if let Some(last) = bands.last_mut()
            && newest_term == term
        {
            last.to_ms = at;
            continue;
        }

        newest_term = term;
        bands.push(Band {
            from_ms: at,
            to_ms: at,
            name: leader.into(),
            title: format!("{leader}, term {term}"),
        });
    }

    if let Some(last) = bands.last_mut() {
        last.to_ms = length_ms;
    }

    bands
}

/// Returns the number of minions that have a master over time, as pairs of a time in milliseconds
/// and the count from that time on.
fn attached_minion_counts(notes: &[Note]) -> Vec<(u64, u64)> {
    let mut moves: Vec<(u64, &str, &str, bool)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Moved { at_ms, minion, master, attached } = note else { return None };
            Some((*at_ms, minion.as_str(), master.as_str(), *attached))
        })
        .collect();
    moves.sort_by_key(|(at, ..)| *at);

    // Replay the connections and disconnections. A minion can be connected to more than one master
    // while it switches.
    let mut masters_by_minion: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut counts: Vec<(u64, u64)> = Vec::new();
    for (at, minion, master, attached) in moves {
        let masters = masters_by_minion.entry(minion).or_default();
        if attached {
            masters.insert(master);
        } else {
            masters.remove(master);
        }

        // Keep only the final count of each millisecond.
        let count = masters_by_minion.values().filter(|masters| !masters.is_empty()).count() as u64;
        match counts.last_mut() {
            Some((last_at, last_count)) if *last_at == at => *last_count = count,
            Some(_) | None => counts.push((at, count)),
        }
    }

    counts
}
