//! Derives a drill's verdict from its notes. This module is pure, so the same notes always give the
//! same verdict.
//!
//! Data counts as lost only if the notes show evidence of the loss:
//!
//! - An acknowledged canary write (a test write) is lost if another write has the same log index,
//!   if a later write has a lower index, or if a later consistent read does not reflect it.
//! - An acknowledged job is lost if a master has no record of it at the end.
//! - A return is lost if the minion's own log shows that it ran the job, but the masters have no
//!   return from it.
//! - A task of a workload, such as a step of an orchestration, is lost if no minion's log shows it.
//!
//! A job is duplicated if a minion's log shows that it ran more than once. The checks of jobs
//! compare two independent sources: the masters' records, and the files that the minions wrote on
//! their own disks.

mod gaps;
mod lost;
mod workloads;

use crate::guard::AbortReason;
use crate::note::{JobKind, Note, Phase};
use crate::scenario::Objectives;
use gaps::{minion_gaps, recovery, write_gaps};
use lost::{Examples, check_jobs, count_writes_and_reads, find_lost_writes};
use saltern_fleet::measure::Spread;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use workloads::check_workloads;

/// The maximum number of examples that a report shows for one kind of problem.
const EXAMPLES_MAX: usize = 10;

/// The overall result of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every objective was met.
    Pass,
    /// An objective was missed, or a guarantee was violated.
    Missed,
    /// The drill was aborted by a safety limit, a failed step or the operator.
    Aborted,
    /// The result is inconclusive, because something could not be measured.
    Unknown,
}

impl Verdict {
    /// Returns the exit code of `saltern drill run` for this verdict.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Missed | Self::Unknown => 1,
            Self::Aborted => 2,
        }
    }

    /// Returns the verdict's name for display.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Missed => "objective missed",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        }
    }
}

/// One objective of a drill, with the value that was measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveResult {
    /// The name of the objective, such as `write gap`.
    pub name: String,
    /// The target as text, such as `at most 2000 ms`.
    pub objective: String,
    /// The measured value as text.
    pub measured: String,
    /// Whether the objective was met. Null if it could not be measured.
    pub met: Option<bool>,
}

/// The stages of the cluster's recovery from the loss of its leader. Each is given in milliseconds
/// since the first fault, and is null if it was not observed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The time until another master first reported that the leader or the quorum was lost.
    pub detect_ms: Option<u64>,
    /// The time until a master reported a new leader.
    pub elect_ms: Option<u64>,
    /// The time until a write was first acknowledged after the election. Only writes sent after the
    /// fault count.
    pub first_write_ms: Option<u64>,
    /// The time until every minion of the affected masters was connected to a master again.
    pub minions_back_ms: Option<u64>,
}

/// The numbers of test operations that a drill performed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// The number of test writes that were acknowledged.
    pub writes: u64,
    /// The number of test writes that were refused.
    pub writes_refused: u64,
    /// The number of test writes whose outcome is unknown.
    pub writes_unknown: u64,
    /// The number of successful consistent reads.
    pub reads: u64,
    /// The number of test jobs that were acknowledged.
    pub jobs: u64,
    /// The number of returns expected for the acknowledged test jobs, one per targeted minion.
    pub returns_due: u64,
    /// The number of returns that the masters have stored.
    pub returned: u64,
    /// The number of expected returns that are missing for a job that the minion's log does not
    /// show. These do not count as lost.
    pub not_run: u64,
}

/// The verdict of a drill and the measurements that it is based on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Findings {
    /// The overall result.
    pub verdict: Verdict,
    /// The result for each objective of the scenario.
    pub objectives: Vec<ObjectiveResult>,
    /// The longest time without an acknowledged write on any master since the first fault, in
    /// milliseconds.
    pub write_gap_ms: u64,
    /// The longest time without an acknowledged write through each master, in milliseconds.
    pub write_gaps_ms: BTreeMap<String, u64>,
    /// The distribution of the time for which minions of the affected masters had no working
    /// master, in milliseconds. Null if no such time was measured.
    pub minion_gaps_ms: Option<Spread>,
    /// The minions of the affected masters that never reconnected.
    pub minions_missing: Vec<String>,
    /// The time that each stage of the recovery took.
    pub recovery: Recovery,
    /// The number of acknowledged writes, jobs and returns that were lost, and descriptions of the
    /// first few.
    pub lost: (u64, Vec<String>),
    /// The number of jobs that ran more than once on a minion, and descriptions of the first few.
    pub duplicated: (u64, Vec<String>),
    /// Descriptions of other violated guarantees, such as masters whose data differs.
    pub violations: Vec<String>,
    /// The longest time for which a minion still had a session with a master after the rejection of
    /// its key was acknowledged, in milliseconds. Null if no key was revoked.
    pub revoked_ms: Option<u64>,
    /// The distribution of the time from submitting a `test.ping` until all its returns were seen,
    /// in milliseconds.
    pub round_trip_ms: Option<Spread>,
    /// The numbers of test operations that were performed.
    pub counts: Counts,
    /// Descriptions of everything that could not be checked.
    pub unknown: Vec<String>,
}

/// Evaluates a drill's `notes` (its recorded actions and observations) against its `objectives`,
/// and returns the measurements and the verdict.
///
/// `faulted_masters` are the masters whose minions the scenario forces to reconnect. `aborted` is
/// the reason why the drill was aborted, if it was.
pub fn judge(
    objectives: &Objectives,
    notes: &[Note],
    faulted_masters: &BTreeSet<String>,
    aborted: Option<&AbortReason>,
) -> Findings {
    let phase_start = |wanted: Phase| {
        notes.iter().find_map(|note| {
            let Note::Phase { at_ms, phase } = note else { return None };
            (*phase == wanted).then_some(*at_ms)
        })
    };

    // Measure from the first fault to the start of the final collection of job results (the tally).
    // A drill that stopped early may lack either.
    let injection_start = phase_start(Phase::Injection);
    let tally_start = phase_start(Phase::Tally);
    let start_ms = injection_start.unwrap_or(0);

    // A scenario may start a workload some time before its first fault.
    let fault_starts = notes.iter().filter_map(|note| {
        let Note::Fault { from_ms, .. } = note else { return None };
        Some(*from_ms)
    });
    let fault_ms = fault_starts.min().unwrap_or(start_ms);
    let end_ms = tally_start.unwrap_or_else(|| notes.iter().map(end_time_ms).max().unwrap_or(0));

    // Look for lost and duplicated operations.
    let mut lost = Examples::default();
    let mut duplicated = Examples::default();
    let mut unknown = Vec::new();
    find_lost_writes(notes, &mut lost);
    let mut counts = check_jobs(notes, &mut lost, &mut duplicated, &mut unknown);
    count_writes_and_reads(notes, &mut counts);
    let workloads = check_workloads(notes, &mut lost, &mut duplicated, &mut unknown);

    // Measure the outages and collect other violations.
    let (write_gap_ms, write_gaps_ms) = write_gaps(notes, start_ms, end_ms);
    let (reconnect_times, minions_missing, minions_back_ms) =
        minion_gaps(notes, fault_ms, end_ms, faulted_masters);
    let (revoked_ms, mut violations) = check_revocations(notes);
    violations.extend(other_violations(notes));
    if injection_start.is_some() && counts.writes == 0 {
        // Canary writes are the drill's own test writes.
        unknown.push("none of the drill's test writes was acknowledged".into());
    }

    let recovery = Recovery { minions_back_ms, ..recovery(notes, fault_ms) };
    let mut findings = Findings {
        verdict: Verdict::Unknown,
        objectives: Vec::new(),
        write_gap_ms,
        write_gaps_ms,
        minion_gaps_ms: Spread::of(&reconnect_times),
        minions_missing,
        recovery,
        lost: lost.into_count_and_examples(),
        duplicated: duplicated.into_count_and_examples(),
        violations,
        revoked_ms,
        round_trip_ms: Spread::of(&round_trips(notes)),
        counts,
        unknown,
    };

    let was_injected = injection_start.is_some();
    let ran_to_end = was_injected && tally_start.is_some();
    findings.objectives = evaluate_objectives(objectives, &findings, was_injected);
    findings.objectives.extend(workloads);
    findings.objectives.extend(objectives.undone_ms.map(|limit| check_lock_outs(notes, limit)));
    findings.verdict = verdict(&findings, objectives, aborted, ran_to_end);
    findings
}

/// Decides a drill's verdict from its measurements. `aborted` is the reason if it was aborted.
/// `is_complete` is whether it got as far as injecting its faults and collecting the final job
/// results.
fn verdict(
    findings: &Findings,
    objectives: &Objectives,
    aborted: Option<&AbortReason>,
    is_complete: bool,
) -> Verdict {
    let missed = findings.objectives.iter().any(|objective| objective.met == Some(false))
        || !findings.violations.is_empty();
    match aborted {
        // Lost or duplicated data takes precedence, even if the drill was aborted.
        _ if findings.lost.0 > objectives.lost || findings.duplicated.0 > objectives.duplicated => {
            Verdict::Missed
        }
        Some(_) => Verdict::Aborted,
        None if missed => Verdict::Missed,
        None if !is_complete
            || !findings.unknown.is_empty()
            || findings.objectives.iter().any(|objective| objective.met.is_none()) =>
        {
            Verdict::Unknown
        }
        None => Verdict::Pass,
    }
}

/// Compares each of the scenario's objectives with the measured value. If no fault was injected
/// (`was_injected` is false), the objectives about faults count as not measured.
fn evaluate_objectives(
    objectives: &Objectives,
    findings: &Findings,
    was_injected: bool,
) -> Vec<ObjectiveResult> {
    let if_injected = |met: bool| was_injected.then_some(met);
    let at_most = |name: &str, limit: u64, measured: u64, unit: &str| ObjectiveResult {
        name: name.into(),
        objective: format!("at most {limit}{unit}"),
        measured: format!("{measured}{unit}"),
        met: if_injected(measured <= limit),
    };

    let mut results =
        vec![at_most("write gap", objectives.write_gap_ms, findings.write_gap_ms, " ms")];

    // A minion that never reconnected misses the objective, whatever the others' times are.
    if let Some(objective) = objectives.minion_gap_p99_ms {
        let missing = findings.minions_missing.len();
        let (measured, met) = match (missing, findings.minion_gaps_ms) {
            (0, None) => ("no minion lost its master".to_owned(), Some(true)),
            (0, Some(spread)) => (
                format!("{} ms (sample size {})", spread.p99, spread.count),
                Some(spread.p99 <= objective),
            ),
            (missing, _) => (format!("{missing} did not reconnect"), Some(false)),
        };

        let objective = format!("at most {objective} ms");
        results.push(ObjectiveResult {
            name: "minion gap p99".into(),
            objective,
            measured,
            met: met.and_then(if_injected),
        });
    }

    // These two findings are (count, examples), and their counts have no unit.
    results.push(at_most("lost", objectives.lost, findings.lost.0, ""));
    results.push(at_most("duplicated", objectives.duplicated, findings.duplicated.0, ""));

    // This objective limits how long a minion may keep its session after its key is rejected.
    if let Some(objective) = objectives.revoked_ms {
        let measured = findings
            .revoked_ms
            .map_or_else(|| "no key was revoked".into(), |ms| format!("{ms} ms"));
        let met = findings.revoked_ms.map(|ms| ms <= objective);
        let objective = format!("at most {objective} ms");
        results.push(ObjectiveResult {
            name: "a revoked key is served".into(),
            objective,
            measured,
            met,
        });
    }

    results
}

/// Compares the longest time that a host took to undo a lock-out with `limit_ms`.
fn check_lock_outs(notes: &[Note], limit_ms: u64) -> ObjectiveResult {
    let times = notes.iter().filter_map(|note| {
        let Note::LockedOut { undone_ms, .. } = note else { return None };
        Some(*undone_ms)
    });
    let (measured, met) = match times.max_by_key(|time| time.unwrap_or(u64::MAX)) {
        None => ("not measured".to_owned(), None),
        Some(None) => ("not undone".to_owned(), Some(false)),
        Some(Some(ms)) => (format!("{ms} ms"), Some(ms <= limit_ms)),
    };

    let objective = format!("at most {limit_ms} ms");
    ObjectiveResult { name: "time to undo".into(), objective, measured, met }
}

/// Returns the latest time in `note`, in milliseconds since the drill began, or 0 if the note has
/// no time.
fn end_time_ms(note: &Note) -> u64 {
    match note {
        Note::Phase { at_ms, .. }
        | Note::Status { at_ms, .. }
        | Note::Silent { at_ms, .. }
        | Note::Moved { at_ms, .. }
        | Note::Hash { at_ms, .. }
        | Note::FreeSpace { at_ms, .. }
        | Note::Revoked { at_ms, .. }
        | Note::Served { at_ms, .. }
        | Note::LockedOut { at_ms, .. }
        | Note::Restored { at_ms, .. }
        | Note::Unwell { at_ms, .. }
        | Note::Remark { at_ms, .. } => *at_ms,
        Note::Fault { from_ms, to_ms, .. } => to_ms.unwrap_or(*from_ms),
        Note::Write { ended_ms, .. }
        | Note::Read { ended_ms, .. }
        | Note::Workload { ended_ms, .. } => *ended_ms,
        Note::Job { acked_ms, settled_ms, .. } => settled_ms.unwrap_or(*acked_ms),
        Note::JobRecord { .. } | Note::Ran { .. } => 0,
    }
}

/// Evaluates the minion keys that the drill rejected on purpose. Returns the longest time for which
/// such a minion still had a session with a master (in milliseconds, or `None` if no key was
/// rejected), and a violation for each job that such a minion returned.
fn check_revocations(notes: &[Note]) -> (Option<u64>, Vec<String>) {
    let mut longest = None;
    let mut violations = Vec::new();
    for note in notes {
        let Note::Revoked { at_ms, minion, until_ms } = note else { continue };

        // Find the last time at which a master served the minion while its key was rejected.
        let until = until_ms.unwrap_or(u64::MAX);
        let served = notes.iter().filter_map(|note| {
            let Note::Served { at_ms: served_at, minion: served_minion, .. } = note else {
                return None;
            };
            (served_minion == minion && served_at > at_ms && *served_at < until)
                .then(|| served_at - at_ms)
        });
        longest = Some(served.max().unwrap_or(0).max(longest.unwrap_or(0)));

        // The minion must not have been given any job that was submitted during that time.
        let jobs = notes.iter().filter_map(|note| {
            let Note::Job { kind: JobKind::Revoked, jid, .. } = note else { return None };
            jid.as_ref()
        });

        for jid in jobs {
            let was_given = notes.iter().any(|note| {
                let Note::JobRecord { jid: other, returned, interrupted, .. } = note else {
                    return false;
                };
                other == jid && (returned.contains(minion) || interrupted.contains(minion))
            });
            if was_given {
                violations.push(format!(
                    "minion {minion} was given job {jid} although its key was rejected"
                ));
            }
        }
    }

    (longest, violations)
}

/// Returns descriptions of up to [`EXAMPLES_MAX`] violations other than lost data: masters with
/// different state hashes, a backup that differs from the cluster, a workload that ended in the
/// wrong way, and a host or a cluster that did not recover in time.
fn other_violations(notes: &[Note]) -> Vec<String> {
    let mut violations: Vec<String> = Vec::new();
    let mut hashes: BTreeMap<u64, (&str, &str)> = BTreeMap::new();
    for note in notes {
        if let Note::Hash { master, entry, hash, .. } = note {
            let (first_master, first_hash) = *hashes.entry(*entry).or_insert((master, hash));
            if first_hash != hash {
                violations.push(format!(
                    "masters {first_master} and {master} have different cluster state at log \
                     index {entry}, which indicates a bug or corrupt data"
                ));
            }
        }

        if let Note::Restored { differs, .. } = note {
            violations.extend(differs.iter().map(|difference| {
                format!(
                    "the cluster restored from the backup differs from the original: {difference}"
                )
            }));
        }
        if let Note::Workload { outcome: Ok(outcome), .. } = note {
            violations.extend(outcome.wrong_end.clone());
        }
        if let Note::LockedOut { minion, problems, .. } = note {
            let describe = |problem: &String| format!("the lock-out of {minion}: {problem}");
            violations.extend(problems.iter().map(describe));
        }
        if let Note::Unwell { words, .. } = note {
            violations.push(format!("the cluster did not recover in time: {words}"));
        }
    }

    violations.truncate(EXAMPLES_MAX);
    violations
}

/// Returns the time from submission to the last return, in milliseconds, for every `test.ping` job
/// that all its minions returned.
fn round_trips(notes: &[Note]) -> Vec<u64> {
    let durations = notes.iter().filter_map(|note| {
        let Note::Job { kind: JobKind::Ping, began_ms, settled_ms, .. } = note else { return None };
        settled_ms.map(|settled| settled.saturating_sub(*began_ms))
    });
    durations.collect()
}

#[cfg(test)]
mod tests;
