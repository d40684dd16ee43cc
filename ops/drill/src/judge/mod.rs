//! From a drill's notes to its verdict. Pure: the same notes always give the same verdict.
//!
//! **What counts as lost** is looked for, never assumed:
//! - an acknowledged canary write, if another write has its log index, if a later write found the
//!   log behind that index, or if a confirmed read that began later does not show it;
//! - a job that was acknowledged and that a master does not know in the end;
//! - a return: a canary ran the job (its own notes say so), and the truth does not have what it
//!   returned.
//!
//! **Doubled** is a job that a canary noted down more than once. Both come from two sides that do
//! not know of each other: what the masters hold, and what the minions wrote on their own disks.

mod gaps;
mod lost;

use crate::guard::Reason;
use crate::note::{JobKind, Note, Phase};
use crate::scenario::Objectives;
use gaps::{minion_gaps, recovery, write_gaps};
use lost::{Examples, count, lost_jobs, lost_writes};
use saltern_lab::measure::Spread;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Examples of one kind that a report shows; the rest is counted.
const EXAMPLES_MAX: usize = 10;

/// How it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every objective was met.
    Pass,
    /// One was not.
    Missed,
    /// A guardrail broke it off.
    Aborted,
    /// Something could not be found out.
    Unknown,
}

impl Verdict {
    /// The exit code.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Missed | Self::Unknown => 1,
            Self::Aborted => 2,
        }
    }

    /// In a word.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Missed => "objective missed",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        }
    }
}

/// One objective and what was measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveResult {
    /// What, e.g. `write gap`.
    #[serde(alias = "what")]
    pub name: String,
    /// What was hoped for, in words.
    pub objective: String,
    /// What was measured, in words.
    pub measured: String,
    /// Whether it was met; nothing if that could not be found out.
    pub met: Option<bool>,
}

/// How the cluster came back after the first fault that struck its leader, in milliseconds from the
/// fault on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// Until no reachable master named the struck leader any more.
    pub detect_ms: Option<u64>,
    /// Until another one was named.
    pub elect_ms: Option<u64>,
    /// Until a write that was asked for afterwards was acknowledged.
    pub first_write_ms: Option<u64>,
    /// Until every minion of the struck masters was with a master again.
    pub minions_back_ms: Option<u64>,
}

/// What was counted of operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// Canary writes that were acknowledged.
    pub writes: u64,
    /// That were refused.
    pub writes_refused: u64,
    /// Writes whose outcome is unknown.
    pub writes_unknown: u64,
    /// Confirmed reads.
    pub reads: u64,
    /// Jobs that were acknowledged.
    pub jobs: u64,
    /// Returns that were due for them.
    pub returns_due: u64,
    /// Returns that the truth has.
    pub returned: u64,
    /// Targets that neither ran the job nor returned, with a reason in the truth.
    pub not_run: u64,
}

/// What a drill came to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Findings {
    /// How it ended.
    pub verdict: Verdict,
    /// Each objective.
    #[serde(alias = "held")]
    pub objectives: Vec<ObjectiveResult>,
    /// Longest time without an acknowledged write from the first action on, in milliseconds.
    pub write_gap_ms: u64,
    /// The same for each master that was asked.
    pub write_gaps_ms: BTreeMap<String, u64>,
    /// How long the minions of struck masters had no master.
    pub minion_gaps_ms: Option<Spread>,
    /// Those that never came back.
    pub minions_missing: Vec<String>,
    /// The parts of the recovery.
    pub recovery: Recovery,
    /// Acknowledged things that are lost: how many, and examples.
    pub lost: (u64, Vec<String>),
    /// Jobs that ran twice: how many, and examples.
    #[serde(alias = "doubled")]
    pub duplicated: (u64, Vec<String>),
    /// Other promises that were broken.
    #[serde(alias = "broken")]
    pub violations: Vec<String>,
    /// How long a revoked key was served after its rejection was acknowledged, in milliseconds.
    pub revoked_ms: Option<u64>,
    /// How long jobs took to come back whole.
    pub round_trip_ms: Option<Spread>,
    /// What was counted.
    pub counts: Counts,
    /// What could not be found out.
    pub unknown: Vec<String>,
}

/// Judges `notes`. `aborted` is the guard's reason; `struck` are the masters that lose their
/// minions by the scenario.
pub fn judge(
    objectives: &Objectives,
    notes: &[Note],
    struck: &BTreeSet<String>,
    aborted: Option<&Reason>,
) -> Findings {
    let begin_of = |wanted: Phase| {
        notes.iter().find_map(|note| {
            let Note::Phase { at_ms, phase } = note else { return None };
            (*phase == wanted).then_some(*at_ms)
        })
    };

    let strike_ms = begin_of(Phase::Injection);
    let end_ms = begin_of(Phase::Tally);
    let strike = strike_ms.unwrap_or(0);
    let end = end_ms.unwrap_or_else(|| notes.iter().map(end_of).max().unwrap_or(0));
    let mut lost = Examples::default();
    let mut duplicated = Examples::default();
    let mut unknown = Vec::new();
    lost_writes(notes, &mut lost);
    let mut counts = lost_jobs(notes, &mut lost, &mut duplicated, &mut unknown);
    count(notes, &mut counts);
    let (write_gap_ms, write_gaps_ms) = write_gaps(notes, strike, end);
    let (gaps, minions_missing, minions_back_ms) = minion_gaps(notes, strike, end, struck);
    let (revoked_ms, mut broken) = revoked(notes);
    broken.extend(differences(notes));
    if strike_ms.is_some() && counts.writes == 0 {
        unknown.push("no canary write was ever acknowledged".into());
    }

    let recovery = Recovery { minions_back_ms, ..recovery(notes, strike) };
    let mut findings = Findings {
        verdict: Verdict::Unknown,
        objectives: Vec::new(),
        write_gap_ms,
        write_gaps_ms,
        minion_gaps_ms: Spread::of(&gaps),
        minions_missing,
        recovery,
        lost: lost.told(),
        duplicated: duplicated.told(),
        violations: broken,
        revoked_ms,
        round_trip_ms: Spread::of(&round_trips(notes)),
        counts,
        unknown,
    };

    findings.objectives = held(objectives, &findings, strike_ms.is_some());
    findings.verdict = verdict(&findings, aborted, strike_ms.is_some() && end_ms.is_some());
    findings
}

fn verdict(findings: &Findings, aborted: Option<&Reason>, is_whole: bool) -> Verdict {
    let missed = findings.objectives.iter().any(|held| held.met == Some(false))
        || !findings.violations.is_empty();
    match aborted {
        // What was lost is said first, however the drill ended.
        _ if findings.lost.0 > 0 || findings.duplicated.0 > 0 => Verdict::Missed,
        Some(_) => Verdict::Aborted,
        None if missed => Verdict::Missed,
        None if !is_whole
            || !findings.unknown.is_empty()
            || findings.objectives.iter().any(|held| held.met.is_none()) =>
        {
            Verdict::Unknown
        }
        None => Verdict::Pass,
    }
}

fn held(objectives: &Objectives, findings: &Findings, was_struck: bool) -> Vec<ObjectiveResult> {
    let known = |met: bool| was_struck.then_some(met);
    let most = |what: &str, most: u64, measured: u64, unit: &str| ObjectiveResult {
        name: what.into(),
        objective: format!("at most {most}{unit}"),
        measured: format!("{measured}{unit}"),
        met: known(measured <= most),
    };

    let mut held = vec![most("write gap", objectives.write_gap_ms, findings.write_gap_ms, " ms")];
    if let Some(objective) = objectives.minion_gap_p99_ms {
        let missing = findings.minions_missing.len();
        let (measured, met) = match (missing, findings.minion_gaps_ms) {
            (0, None) => ("no minion lost its master".to_owned(), Some(true)),
            (0, Some(spread)) => {
                (format!("{} ms, of {}", spread.p99, spread.count), Some(spread.p99 <= objective))
            }
            (missing, _) => (format!("{missing} never came back"), Some(false)),
        };

        let objective = format!("at most {objective} ms");
        held.push(ObjectiveResult {
            name: "minion gap p99".into(),
            objective,
            measured,
            met: met.and_then(known),
        });
    }

    held.push(most("lost", objectives.lost, findings.lost.0, ""));
    held.push(most("duplicated", objectives.duplicated, findings.duplicated.0, ""));

    if let Some(objective) = objectives.revoked_ms {
        let measured = findings
            .revoked_ms
            .map_or_else(|| "no key was revoked".into(), |ms| format!("{ms} ms"));
        let met = findings.revoked_ms.map(|ms| ms <= objective);
        let objective = format!("at most {objective} ms");
        held.push(ObjectiveResult {
            name: "a revoked key is served".into(),
            objective,
            measured,
            met,
        });
    }

    held
}

/// When a note ends.
fn end_of(note: &Note) -> u64 {
    match note {
        Note::Phase { at_ms, .. }
        | Note::Status { at_ms, .. }
        | Note::Silent { at_ms, .. }
        | Note::Moved { at_ms, .. }
        | Note::Hash { at_ms, .. }
        | Note::Room { at_ms, .. }
        | Note::Revoked { at_ms, .. }
        | Note::Served { at_ms, .. }
        | Note::Restored { at_ms, .. }
        | Note::Unwell { at_ms, .. }
        | Note::Said { at_ms, .. } => *at_ms,
        Note::Fault { from_ms, to_ms, .. } => to_ms.unwrap_or(*from_ms),
        Note::Write { ended_ms, .. } | Note::Read { ended_ms, .. } => *ended_ms,
        Note::Job { acked_ms, settled_ms, .. } => settled_ms.unwrap_or(*acked_ms),
        Note::Truth { .. } | Note::Ran { .. } => 0,
    }
}

/// How long a revoked key was served, and what a minion did that may do nothing.
fn revoked(notes: &[Note]) -> (Option<u64>, Vec<String>) {
    let mut longest = None;
    let mut broken = Vec::new();
    for note in notes {
        let Note::Revoked { at_ms, minion, until_ms } = note else { continue };
        let until = until_ms.unwrap_or(u64::MAX);
        let served = notes.iter().filter_map(|note| {
            let Note::Served { at_ms: seen, minion: who, .. } = note else { return None };
            (who == minion && seen > at_ms && *seen < until).then(|| seen - at_ms)
        });
        longest = Some(served.max().unwrap_or(0).max(longest.unwrap_or(0)));
        let jobs = notes.iter().filter_map(|note| {
            let Note::Job { kind: JobKind::Revoked, jid, .. } = note else { return None };
            jid.as_ref()
        });

        for jid in jobs {
            let answered = notes.iter().any(|note| {
                matches!(note, Note::Truth { jid: other, returned, .. } if other == jid && returned.contains(minion))
            });
            if answered {
                broken.push(format!("{minion} returned the job {jid} while its key was rejected"));
            }
        }
    }

    (longest, broken)
}

/// Other things that must not be.
fn differences(notes: &[Note]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut hashes: BTreeMap<u64, (&str, &str)> = BTreeMap::new();
    for note in notes {
        if let Note::Hash { master, entry, hash, .. } = note {
            let (other, known) = *hashes.entry(*entry).or_insert((master, hash));
            if known != hash {
                found.push(format!("the states of {other} and {master} differ at entry {entry}"));
            }
        }

        if let Note::Restored { differs, .. } = note {
            found
                .extend(differs.iter().map(|what| format!("the restored cluster differs: {what}")));
        }
        if let Note::Unwell { words, .. } = note {
            found.push(format!("the cluster was not well again in time: {words}"));
        }
    }

    found.truncate(EXAMPLES_MAX);
    found
}

fn round_trips(notes: &[Note]) -> Vec<u64> {
    let took = notes.iter().filter_map(|note| {
        let Note::Job { kind: JobKind::Ping, began_ms, settled_ms, .. } = note else { return None };
        settled_ms.map(|settled| settled.saturating_sub(*began_ms))
    });
    took.collect()
}

#[cfg(test)]
mod tests;
