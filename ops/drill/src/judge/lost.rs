//! What was acknowledged and is not there, and what ran twice. Pure.

use super::{Counts, EXAMPLES_MAX};
use crate::note::{End, JobKind, Note};
use std::collections::{BTreeMap, BTreeSet};

/// How many there are of something, and the first of them.
#[derive(Default)]
pub(super) struct Examples {
    count: u64,
    shown: Vec<String>,
}

impl Examples {
    fn add(&mut self, what: String) {
        self.count += 1;
        if self.shown.len() < EXAMPLES_MAX {
            self.shown.push(what);
        }
    }

    pub(super) fn told(self) -> (u64, Vec<String>) {
        (self.count, self.shown)
    }
}

/// A write that was acknowledged: value, entry, when it was asked for and answered.
#[derive(Clone, Copy)]
struct Acked {
    value: u64,
    entry: u64,
    began: u64,
    ended: u64,
}

pub(super) fn lost_writes(notes: &[Note], lost: &mut Examples) {
    let mut acked: Vec<Acked> = notes
        .iter()
        .filter_map(|note| {
            let Note::Write { began_ms, ended_ms, value, entry, end, .. } = note else {
                return None;
            };
            let entry = entry.filter(|_| end.is_done())?;
            Some(Acked { value: *value, entry, began: *began_ms, ended: *ended_ms })
        })
        .collect();
    acked.sort_unstable_by_key(|write| write.ended);

    let mut owners: BTreeMap<u64, u64> = BTreeMap::new();
    for write in &acked {
        if let Some(other) = owners.insert(write.entry, write.value) {
            lost.add(format!(
                "the writes {other} and {} were both acknowledged at entry {}",
                write.value, write.entry
            ));
        }
    }

    // Entries rise in real time: a write that began after another was acknowledged has a later one.
    let mut by_begin = acked.clone();
    by_begin.sort_unstable_by_key(|write| write.began);

    let mut place: usize = 0;
    let mut newest: Option<Acked> = None;
    for write in &by_begin {
        while let Some(before) = acked.get(place).filter(|before| before.ended < write.began) {
            newest = Some(newest.filter(|newest| newest.entry >= before.entry).unwrap_or(*before));
            place += 1;
        }

        if let Some(newest) = newest.filter(|newest| newest.entry > write.entry) {
            lost.add(format!(
                "the write {} was acknowledged at entry {}, and the later write {} at entry {}: \
                 the log went back",
                newest.value, newest.entry, write.value, write.entry
            ));
        }
    }

    stale_reads(notes, &acked, lost);
}

/// A confirmed read does not show a write that was over before another one began which was
/// acknowledged before the read. Entries do not tell: a write that was carried to a second leader
/// has the entry of the second time, and took effect at the first.
fn stale_reads(notes: &[Note], acked: &[Acked], lost: &mut Examples) {
    let ended_of: BTreeMap<u64, u64> =
        acked.iter().map(|write| (write.value, write.ended)).collect();

    let unknown: BTreeSet<u64> = notes
        .iter()
        .filter_map(|note| {
            let Note::Write { value, end, .. } = note else { return None };
            (!end.is_done()).then_some(*value)
        })
        .collect();

    let mut reads: Vec<(u64, u64, &String)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Read { began_ms, value, end, master, .. } = note else { return None };
            end.is_done().then_some((*began_ms, *value, master))
        })
        .collect();
    reads.sort_unstable();

    let mut place: usize = 0;
    let mut newest: Option<Acked> = None;
    for (began, value, master) in reads {
        while let Some(before) = acked.get(place).filter(|before| before.ended < began) {
            newest = Some(newest.filter(|newest| newest.began >= before.began).unwrap_or(*before));
            place += 1;
        }

        let Some(newest) = newest else { continue };
        let is_fresh = match ended_of.get(&value) {
            Some(ended) => *ended >= newest.began,
            None => unknown.contains(&value),
        };

        if !is_fresh {
            lost.add(format!(
                "{master} answered a confirmed read with {value} after the write {} was \
                 acknowledged at entry {}",
                newest.value, newest.entry
            ));
        }
    }
}

/// Compares what masters hold in the end with what was acknowledged and with what canaries noted
/// down.
pub(super) fn lost_jobs(
    notes: &[Note],
    lost: &mut Examples,
    duplicated: &mut Examples,
    unknown: &mut Vec<String>,
) -> Counts {
    let mut counts = Counts::default();
    let mut ran: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut has_notes: BTreeSet<&str> = BTreeSet::new();
    for note in notes {
        if let Note::Ran { minion, jobs, failed } = note {
            if let Some(cause) = failed {
                unknown.push(format!("the notes of {minion} could not be read: {cause}"));
                continue;
            }

            has_notes.insert(minion);
            for (jid, times) in jobs {
                ran.insert((minion, jid), *times);
                if *times > 1 {
                    duplicated.add(format!("{minion} ran the job {jid} {times} times"));
                }
            }
        }
    }

    type Told<'a> = (&'a str, bool, &'a [String], &'a [(String, String)]);
    let mut truths: BTreeMap<&str, Vec<Told<'_>>> = BTreeMap::new();
    for note in notes {
        if let Note::Truth { jid, master, known, returned, missing } = note {
            truths.entry(jid).or_default().push((master, *known, returned, missing));
        }
    }

    for note in notes {
        let Note::Job { kind, jid: Some(jid), targeted, .. } = note else { continue };
        if *kind == JobKind::Revoked {
            continue;
        }

        counts.jobs += 1;
        counts.returns_due += targeted.len() as u64;
        let Some(told) = truths.get(jid.as_str()) else {
            unknown.push(format!("no master could be asked about the job {jid}"));
            continue;
        };

        for (master, ..) in told.iter().filter(|(_, known, ..)| !known) {
            lost.add(format!("the job {jid} was acknowledged, and {master} does not know it"));
        }

        for minion in targeted {
            let returned = told
                .iter()
                .filter(|(_, known, ..)| *known)
                .filter(|(_, _, returned, _)| returned.contains(minion));

            let all = told.iter().filter(|(_, known, ..)| *known).count();
            let with = returned.count();
            if all > 0 && with == all {
                counts.returned += 1;
                if *kind == JobKind::Mark
                    && has_notes.contains(minion.as_str())
                    && !ran.contains_key(&(minion, jid))
                {
                    lost.add(format!(
                        "{minion} returned the job {jid}, and has no note of having run it"
                    ));
                }
                continue;
            }

            let why = told
                .iter()
                .flat_map(|(.., missing)| missing.iter())
                .find(|(name, _)| name == minion);

            let why = why.map_or("no reason is given", |(_, why)| why.as_str());
            if with > 0 {
                lost.add(format!(
                    "{minion}'s return of the job {jid} is at some masters only: {why}"
                ));
            } else if ran.contains_key(&(minion.as_str(), jid.as_str())) {
                lost.add(format!("{minion} ran the job {jid}, and its return is not there: {why}"));
            } else {
                counts.not_run += 1;
            }
        }
    }

    counts
}

pub(super) fn count(notes: &[Note], counts: &mut Counts) {
    for note in notes {
        if let Note::Write { end, .. } = note {
            match end {
                End::Done => counts.writes += 1,
                End::Refused(_) => counts.writes_refused += 1,
                End::Unknown(_) => counts.writes_unknown += 1,
            }
        }

        if let Note::Read { end, .. } = note {
            counts.reads += u64::from(end.is_done());
        }
    }
}
