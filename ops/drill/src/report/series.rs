//! Notes over time, as numbers that can be drawn. Pure.

use crate::note::{End, Note, Phase};
use saltern_lab::timeline::{Band, Ended, Series, successive};
use std::collections::{BTreeMap, BTreeSet};

/// The series of these notes.
pub fn of(notes: &[Note]) -> Series {
    let ends = notes.iter().map(|note| match note {
        Note::Phase { at_ms, .. } | Note::Status { at_ms, .. } | Note::Said { at_ms, .. } => *at_ms,
        Note::Write { ended_ms, .. } | Note::Read { ended_ms, .. } => *ended_ms,
        Note::Fault { from_ms, to_ms, .. } => to_ms.unwrap_or(*from_ms),
        Note::Job { .. }
        | Note::Silent { .. }
        | Note::Moved { .. }
        | Note::Hash { .. }
        | Note::Room { .. }
        | Note::Revoked { .. }
        | Note::Served { .. }
        | Note::Truth { .. }
        | Note::Ran { .. }
        | Note::Restored { .. }
        | Note::Unwell { .. } => 0,
    });

    let length_ms = ends.max().unwrap_or(0).max(1);
    let writes = notes.iter().filter_map(|note| {
        let Note::Write { began_ms, ended_ms, end, .. } = note else { return None };
        let ended = match end {
            End::Done => Ended::Done(ended_ms.saturating_sub(*began_ms)),
            End::Refused(_) => Ended::Refused,
            End::Unknown(_) => Ended::Unknown,
        };
        Some((*ended_ms, ended))
    });

    let phases = notes.iter().filter_map(|note| {
        let Note::Phase { at_ms, phase } = note else { return None };
        Some((*at_ms, phase.name()))
    });

    let mut series = Series {
        phases: successive(phases, length_ms),
        faults: faults(notes, length_ms),
        leaders: leaders(notes, length_ms),
        minions: minions(notes),
        ..Series::new(length_ms, writes)
    };

    for note in notes {
        if let Note::Status { at_ms, members, quorum: true, .. } = note {
            let step = series.step_at(*at_ms);
            let lag = members.values().filter_map(|seen| seen.lag).max();
            series.moments[step].lag = series.moments[step].lag.max(lag);
        }
    }

    series
}

/// Each fault from its beginning to its end; one whose end was not seen lasts until the undo is
/// over.
fn faults(notes: &[Note], length_ms: u64) -> Vec<Band> {
    let undone = notes.iter().find_map(|note| {
        let Note::Phase { at_ms, phase: Phase::Recovery } = note else { return None };
        Some(*at_ms)
    });
    let has_end = |from: u64, wanted: &str| {
        notes.iter().any(|note| {
            matches!(note, Note::Fault { from_ms, to_ms: Some(_), kind, .. } if *from_ms == from && kind == wanted)
        })
    };

    let mut bands: Vec<Band> = notes
        .iter()
        .filter_map(|note| {
            let Note::Fault { from_ms, to_ms, kind, masters, words } = note else { return None };
            let name = format!("{kind} {}", masters.join(", "));
            if to_ms.is_none() && has_end(*from_ms, kind) {
                return None;
            }

            Some(Band {
                from_ms: *from_ms,
                to_ms: to_ms.or(undone).unwrap_or(length_ms),
                name: name.trim().into(),
                title: words.clone(),
            })
        })
        .collect();
    bands.sort_by_key(|band| (band.from_ms, band.to_ms));
    bands
}

/// Of those with a quorum, the newest term counts: a master that was cut off goes on naming the
/// former leader.
fn leaders(notes: &[Note], length_ms: u64) -> Vec<Band> {
    let mut seen: Vec<(u64, u64, &str)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Status { at_ms, leader: Some(leader), term, quorum: true, .. } = note else {
                return None;
            };
            Some((*at_ms, *term, leader.as_str()))
        })
        .collect();
    seen.sort_unstable();

    let mut bands: Vec<Band> = Vec::new();
    let mut newest: u64 = 0;
    for (at, term, leader) in seen.into_iter() {
        if term < newest {
            continue;
        }

        if let Some(last) = bands.last_mut() {
            if newest == term {
                last.to_ms = at;
                continue;
            }
        }

        newest = term;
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

fn minions(notes: &[Note]) -> Vec<(u64, u64)> {
    let mut moves: Vec<(u64, &str, &str, bool)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Moved { at_ms, minion, master, attached } = note else { return None };
            Some((*at_ms, minion.as_str(), master.as_str(), *attached))
        })
        .collect();
    moves.sort_by_key(|(at, ..)| *at);

    let mut with: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut counts: Vec<(u64, u64)> = Vec::new();
    for (at, minion, master, attached) in moves {
        let masters = with.entry(minion).or_default();
        if attached {
            masters.insert(master);
        } else {
            masters.remove(master);
        }

        let count = with.values().filter(|masters| !masters.is_empty()).count() as u64;
        match counts.last_mut() {
            Some((last, known)) if *last == at => *known = count,
            Some(_) | None => counts.push((at, count)),
        }
    }

    counts
}
