//! Finds writes, jobs and returns that were acknowledged but lost, and jobs that ran more than
//! once. This module is pure.

use super::{Counts, EXAMPLES_MAX};
use crate::note::{JobKind, Note, OperationOutcome};
use std::collections::{BTreeMap, BTreeSet};

/// A count of problems of one kind, with descriptions of the first few for the report.
#[derive(Default)]
pub(super) struct Examples {
    count: u64,
    shown: Vec<String>,
}

impl Examples {
    /// Counts one more problem, and keeps its description if there are not enough examples yet.
    pub(super) fn add(&mut self, description: String) {
        self.count += 1;
        if self.shown.len() < EXAMPLES_MAX {
            self.shown.push(description);
        }
    }

    /// Returns the number of problems and the descriptions that were kept.
    pub(super) fn into_count_and_examples(self) -> (u64, Vec<String>) {
        (self.count, self.shown)
    }
}

/// An acknowledged test write. Its times are milliseconds since the drill began.
#[derive(Clone, Copy)]
struct AckedWrite {
    value: u64,
    /// The index of the write's log entry.
    entry: u64,
    /// The time at which the write was sent.
    began: u64,
    /// The time at which the write was acknowledged.
    ended: u64,
}

/// Adds to `lost` all evidence that an acknowledged test write was lost: two writes with the same
/// log index, a later write with a lower index, or a stale consistent read.
pub(super) fn find_lost_writes(notes: &[Note], lost: &mut Examples) {
    let mut acked: Vec<AckedWrite> = notes
        .iter()
        .filter_map(|note| {
            let Note::Write { began_ms, ended_ms, value, entry, end: outcome, .. } = note else {
                return None;
            };
            if !outcome.is_done() {
                return None;
            }
            let entry = (*entry)?;
            Some(AckedWrite { value: *value, entry, began: *began_ms, ended: *ended_ms })
        })
        .collect();
    acked.sort_unstable_by_key(|write| write.ended);

    // No two writes may have the same log index.
    let mut value_by_entry: BTreeMap<u64, u64> = BTreeMap::new();
    for write in &acked {
        if let Some(other) = value_by_entry.insert(write.entry, write.value) {
            lost.add(format!(
                "test writes {other} and {} were both acknowledged at log index {}, so one of \
                 them was lost",
                write.value, write.entry
            ));
        }
    }

    // A write that began after another was acknowledged must have a higher log index. Go through
    // the writes by start time, and track the highest index acknowledged before each began.
    let mut by_begin = acked.clone();
    by_begin.sort_unstable_by_key(|write| write.began);

    let mut next_acked: usize = 0;
    let mut highest: Option<AckedWrite> = None;
    for write in &by_begin {
        while let Some(earlier) =
            acked.get(next_acked).filter(|earlier| earlier.ended < write.began)
        {
            if highest.is_none_or(|highest| highest.entry < earlier.entry) {
                highest = Some(*earlier);
            }
            next_acked += 1;
        }

        if let Some(highest) = highest.filter(|highest| highest.entry > write.entry) {
            lost.add(format!(
                "test write {} was acknowledged at log index {}, but the later write {} at the \
                 lower index {}, so log entries were lost",
                highest.value, highest.entry, write.value, write.entry
            ));
        }
    }

    find_stale_reads(notes, &acked, lost);
}

/// Adds every stale consistent read to `lost`. `acked` must be sorted by the time of
/// acknowledgement.
///
/// A read is stale if it returns the value of write A, although a write B began after A was
/// acknowledged and was itself acknowledged before the read began. The check compares times instead
/// of log indexes. A write that was forwarded again to a new leader reports the index of its second
/// entry, but took effect at the first.
fn find_stale_reads(notes: &[Note], acked: &[AckedWrite], lost: &mut Examples) {
    let ack_time_by_value: BTreeMap<u64, u64> =
        acked.iter().map(|write| (write.value, write.ended)).collect();

    let unacknowledged: BTreeSet<u64> = notes
        .iter()
        .filter_map(|note| {
            let Note::Write { value, end: outcome, .. } = note else { return None };
            (!outcome.is_done()).then_some(*value)
        })
        .collect();

    // Collect the successful reads as (start time, value, master), sorted by start time.
    let mut reads: Vec<(u64, u64, &String)> = notes
        .iter()
        .filter_map(|note| {
            let Note::Read { began_ms, value, end: outcome, master, .. } = note else {
                return None;
            };
            outcome.is_done().then_some((*began_ms, *value, master))
        })
        .collect();
    reads.sort_unstable();

    // For each read, `newest` is the write that began last among those acknowledged before the
    // read.
    let mut next_acked: usize = 0;
    let mut newest: Option<AckedWrite> = None;
    for (began, value, master) in reads {
        while let Some(earlier) = acked.get(next_acked).filter(|earlier| earlier.ended < began) {
            if newest.is_none_or(|newest| newest.began < earlier.began) {
                newest = Some(*earlier);
            }
            next_acked += 1;
        }

        // A write that was never acknowledged may take effect at any time, so its value is never
        // stale.
        let Some(newest) = newest else { continue };
        let is_fresh = match ack_time_by_value.get(&value) {
            Some(ended) => *ended >= newest.began,
            None => unacknowledged.contains(&value),
        };

        if !is_fresh {
            lost.add(format!(
                "stale read: master {master} returned {value} for a consistent read after test \
                 write {} was acknowledged at log index {}",
                newest.value, newest.entry
            ));
        }
    }
}

/// Returns the minions whose logs may lack jobs that they ran, each with an explanation. Such a log
/// could not be read, a job has failed without writing its line, or the log was deleted during the
/// drill.
pub(super) fn incomplete_logs(notes: &[Note]) -> BTreeMap<&str, String> {
    let mut logs = BTreeMap::new();
    let mut marker_jobs = BTreeSet::new();
    let mut incomplete = BTreeMap::new();
    for note in notes {
        if let Note::Job { kind: JobKind::Mark, jid: Some(jid), .. } = note {
            marker_jobs.insert(jid);
        } else if let Note::Ran { minion, jobs, failed: None } = note {
            logs.insert(minion, jobs);
        } else if let Note::Ran { minion, failed: Some(error), .. } = note {
            incomplete.insert(
                minion.as_str(),
                format!("cannot read the list of test jobs that minion {minion} ran: {error}"),
            );
        }
    }

    let is_unrecorded = |minion, jid| logs.get(minion).is_some_and(|log| !log.contains_key(jid));
    let mut first_returns = BTreeMap::new();
    for note in notes {
        let Note::JobRecord { jid, returned, failed, .. } = note else { continue };
        if !marker_jobs.contains(jid) {
            continue;
        }

        for minion in returned {
            let first = first_returns.entry(minion).or_insert(jid);
            *first = jid.min(first);
        }
        for (minion, output) in failed {
            if is_unrecorded(minion, jid) {
                incomplete.entry(minion).or_insert_with(|| {
                    format!(
                        "minion {minion} cannot record the test jobs that it runs; job {jid} \
                         failed with: {output}"
                    )
                });
            }
        }
    }

    // A deleted log begins again with the next job, so it lacks the first one.
    for (minion, jid) in first_returns {
        if is_unrecorded(minion, jid) {
            incomplete.entry(minion).or_insert_with(|| {
                format!(
                    "the record of test jobs on minion {minion} lacks the first job, {jid}; a \
                     reboot may have emptied /tmp"
                )
            });
        }
    }

    incomplete
}

/// Compares the acknowledged test jobs with the masters' final records and with the minions' own
/// logs of executed jobs.
///
/// Adds lost jobs and returns to `lost`, repeated executions to `duplicated`, and everything that
/// could not be checked to `unknown`. Returns the counts of jobs and returns.
pub(super) fn check_jobs(
    notes: &[Note],
    lost: &mut Examples,
    duplicated: &mut Examples,
    unknown: &mut Vec<String>,
) -> Counts {
    let mut counts = Counts::default();
    let incomplete = incomplete_logs(notes);
    unknown.extend(incomplete.values().cloned());

    // Index the minions' logs by minion and jid, and report jobs that ran more than once.
    let mut executions: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut minions_with_log: BTreeSet<&str> = BTreeSet::new();
    for note in notes {
        if let Note::Ran { minion, jobs, .. } = note {
            if !incomplete.contains_key(minion.as_str()) {
                minions_with_log.insert(minion);
            }

            for (jid, times) in jobs {
                executions.insert((minion, jid), *times);
                if *times > 1 {
                    duplicated.add(format!(
                        "minion {minion} ran job {jid} {times} times instead of once"
                    ));
                }
            }
        }
    }

    // Group the masters' records by jid. A record is (master, whether it knows the job, minions
    // that returned, missing minions with their reasons).
    type Record<'a> = (&'a str, bool, &'a [String], &'a [(String, String)]);
    let mut records_by_job: BTreeMap<&str, Vec<Record<'_>>> = BTreeMap::new();
    let mut interruptions = BTreeSet::new();
    for note in notes {
        if let Note::JobRecord { jid, master, known, returned, missing, interrupted, .. } = note {
            records_by_job.entry(jid).or_default().push((master, *known, returned, missing));
            interruptions.extend(interrupted.iter().map(|minion| (minion, jid)));
        }
    }

    // Check every acknowledged job, except those for a revoked minion, which must not return.
    for note in notes {
        let Note::Job { kind, jid: Some(jid), targeted, .. } = note else { continue };
        if *kind == JobKind::Revoked {
            continue;
        }

        counts.jobs += 1;
        counts.returns_due += targeted.len() as u64;
        let Some(records) = records_by_job.get(jid.as_str()) else {
            unknown.push(format!("cannot check job {jid}: no master responded"));
            continue;
        };

        for (master, ..) in records.iter().filter(|(_, known, ..)| !known) {
            lost.add(format!(
                "job {jid} was acknowledged, but master {master} has no record of it"
            ));
        }

        for minion in targeted {
            let returned = records
                .iter()
                .filter(|(_, known, ..)| *known)
                .filter(|(_, _, returned, _)| returned.contains(minion));

            let masters_with_job = records.iter().filter(|(_, known, ..)| *known).count();
            let masters_with_return = returned.count();

            // If all masters have the return, and the job was one that logs its execution on the
            // minion (`Mark`), that log must confirm that it ran.
            if masters_with_job > 0 && masters_with_return == masters_with_job {
                counts.returned += 1;
                if *kind == JobKind::Mark
                    && minions_with_log.contains(minion.as_str())
                    && !executions.contains_key(&(minion, jid))
                {
                    lost.add(format!(
                        "minion {minion} returned a result for job {jid}, but has no record of \
                         running it"
                    ));
                }
                continue;
            }

            // Otherwise the return is lost if some master has it or the minion ran the job. An
            // interrupted job may have ended before it had a result.
            let reason = records
                .iter()
                .flat_map(|(.., missing)| missing.iter())
                .find(|(name, _)| name == minion);

            let reason = reason.map_or("no reason was reported", |(_, reason)| reason.as_str());
            if masters_with_return > 0 {
                lost.add(format!(
                    "only some masters have the return of minion {minion} for job {jid}: {reason}"
                ));
            } else if !executions.contains_key(&(minion.as_str(), jid.as_str())) {
                counts.not_run += 1;
            } else if interruptions.contains(&(minion, jid)) {
                unknown.push(format!(
                    "cannot check job {jid}, which started on minion {minion} and was \
                     interrupted: {reason}"
                ));
            } else {
                lost.add(format!(
                    "minion {minion} ran job {jid}, but no master has its return: {reason}"
                ));
            }
        }
    }

    counts
}

/// Adds the numbers of test writes (by outcome) and of successful reads to `counts`.
pub(super) fn count_writes_and_reads(notes: &[Note], counts: &mut Counts) {
    for note in notes {
        if let Note::Write { end, .. } = note {
            match end {
                OperationOutcome::Done => counts.writes += 1,
                OperationOutcome::Refused(_) => counts.writes_refused += 1,
                OperationOutcome::Unknown(_) => counts.writes_unknown += 1,
            }
        }

        if let Note::Read { end, .. } = note {
            counts.reads += u64::from(end.is_done());
        }
    }
}
