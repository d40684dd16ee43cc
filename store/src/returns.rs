//! Job returns as the log holds them: the minion's bytes, and a summary of them (ADR 109).
//!
//! The state machine never decodes a return. The master that proposes one decodes it, and puts all
//! that the state machine has to know into a [`ReturnSummary`]. A minion writes no summary, so a
//! summary always agrees with the bytes.
//!
//! ```text
//!   one part       Whole(part, summary)
//!   several parts  Part, Part, Part ─▶ a master finds all parts in its tables ─▶
//!   Assembled(summary)
//! ```
//!
//! The parts of one return may pass through different masters. The master that has written the last
//! one proposes the summary before it acknowledges that part. If it fails in between, the minion
//! sends the part again, and the next master proposes the summary.

use saltern_wire::cloud::driver::{ChangeReply, InspectReply};
use saltern_wire::codec::encode_as;
use saltern_wire::job::{
    Outcome, OutcomeKind, ReturnPart, ReturnRecord, Unexpanded, expanded_bytes,
};
use saltern_wire::limits::{PEER_MESSAGE_BYTES_MAX, RETURN_DEPTH_MAX, RETURN_PART_BYTES_MAX};
use saltern_wire::opaque::Opaque;
use saltern_wire::state_run::{StateOutline, StateStatus, fingerprint, is_disabled_highstate};
use saltern_wire::undo::{STEP_MODULE, UNDONE_TAG};
use saltern_wire::value::check_return_depth;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId, Ordinal, Value, cast, failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The size in bytes up to which a return keeps its output when its minion is over its quota. The
/// record that would replace it is not much smaller.
pub const KEPT_RETURN_BYTES_MAX: usize = 1024;

/// The maximum number of states that are tracked individually for one failure or plan.
const TRACKED_STATES_MAX: usize = 128;

/// The number of states up to which a summary covers every state of a run that may have overtaken
/// another one. Each takes 9 bytes in the log.
const COVERED_STATES_MAX: usize = 4096;

/// The number of characters that are kept of a failed run's first error.
const ERROR_CHARS_MAX: usize = 200;

/// The number of characters that are kept of a cloud minion's error.
const DRIVER_ERROR_CHARS_MAX: usize = 1000;

/// The maximum size of a cloud minion's reply in the log, in bytes. It fits a listing of the
/// maximum number of machines, and leaves room in a message between masters.
const DRIVER_REPLY_BYTES_MAX: usize = PEER_MESSAGE_BYTES_MAX / 2;

/// One item of a command that records returns. Most log entries have some, so the serialized names
/// are short.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ProposedReturn {
    /// A return that has a single part.
    #[serde(rename = "w")]
    Whole(ReturnPart, Summarized),
    /// One of the parts of a large return.
    #[serde(rename = "p")]
    Part(ReturnPart),
    /// The summary of a large return whose parts are all stored.
    #[serde(rename = "a")]
    Assembled {
        /// The job that the return belongs to.
        jid: JobId,
        /// The digest that the parts name.
        #[serde(with = "serde_bytes")]
        digest: [u8; 32],
        /// The summary of the joined parts.
        summary: Summarized,
    },
}

/// The summary of a return, or the reason why the return is unusable.
pub type Summarized = Result<ReturnSummary, ReturnDefect>;

/// All that the state machine knows about the content of a return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReturnSummary {
    /// Whether the job finished, was interrupted or was refused.
    pub kind: OutcomeKind,
    /// Whether the function reported success.
    pub success: bool,
    /// Whether the return [looks like](Outcome::looks_left_out) a state run that was left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_left_out: bool,
    /// Whether the return is that of a disabled highstate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disabled: bool,
    /// Whether the return is that of a state run that was refused, and has changed nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_run_refused: bool,
    /// The size in bytes to which the return expands, if it is a packed state run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expanded: Option<u64>,
    /// The summary of a state run, or `None` if the return says nothing about the host's states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<RunSummary>>,
    /// The duration of that state run in milliseconds, including its wait for other runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_ms: Option<u64>,
    /// The reply of a cloud minion to a job of an operation on machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver_reply: Option<Box<DriverReply>>,
}

/// The part of a state run from which the state machine derives a host's health. States appear as
/// the fingerprints of their tags.
///
/// The summary *covers* the states that count as failed or drifted on the host, which are few. If
/// the return of an earlier run may still be on its way, those are not known yet, and it covers
/// all.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunSummary {
    /// The number of states, or `None` if the run failed without any state results.
    pub(crate) states: Option<u32>,
    /// The number of states that made changes.
    pub(crate) changed: u32,
    #[serde(skip_serializing_if = "StateSet::is_empty")]
    pub(crate) failed: StateSet,
    #[serde(skip_serializing_if = "StateSet::is_empty")]
    pub(crate) drifted: StateSet,
    /// The states that would have made changes.
    #[serde(skip_serializing_if = "StateSet::is_empty")]
    pub(crate) predicted: StateSet,
    /// The covered states that the host matches after the run.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) in_order: BTreeSet<u64>,
    /// The covered states that have drifted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) drifted_again: BTreeSet<u64>,
    /// The beginning of the first error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Whether the run did not begin, because an SLS that it was asked for does not exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_named_sls: bool,
    /// Whether the host has undone the run by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_undone: bool,
    /// Whether the host has undone the run only in part, because a step of the undo failed or a
    /// change cannot be undone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_undo_partial: bool,
    /// The fingerprints of the IDs of some states that were undone, by the host or by this run. The
    /// results of an operator's undo have no more of the original tags than these IDs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) undone_ids: BTreeSet<u64>,
    /// The fingerprints of the IDs that counted as undone, and that the host matches after the run.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) redone_ids: BTreeSet<u64>,
}

/// A set of states, of which only a limited number are known individually.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSet {
    /// The fingerprints of the states' tags.
    pub fingerprints: Vec<u64>,
    /// The number of further states. Only a run of the same selection removes them.
    pub untracked: u32,
}

/// The content of a cloud minion's return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum DriverReply {
    /// The reply to `machine.inspect`.
    Inspect(InspectReply),
    /// The reply to `machine.change`.
    Change(ChangeReply),
    /// The error of the whole job.
    Error(String),
}

/// The reason why a return is recorded as a failure, without its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ReturnDefect {
    /// The numbers of a part are impossible.
    #[error("invalid part number {part} of {parts}, which is a bug in the minion")]
    Numbering {
        /// The number of the part.
        part: u16,
        /// The number of parts.
        parts: u16,
    },
    /// One part has this many bytes, which is too many.
    #[error("one part has {0} bytes, which exceeds the limit of {RETURN_PART_BYTES_MAX}")]
    LargePart(u64),
    /// The return exceeds the setting `return_bytes_max`.
    #[error(
        "it has at least {bytes} bytes, which exceeds the limit of {max}; return less data, or \
         raise the setting return_bytes_max"
    )]
    Large {
        /// The size of the parts so far, in bytes.
        bytes: u64,
        /// The limit, in bytes.
        max: u64,
    },
    /// The bytes do not match their digest.
    #[error("its checksum does not match its content")]
    Checksum,
    /// The bytes do not decode.
    #[error("it cannot be decoded, because it is malformed or too complex; return simpler data")]
    Unreadable,
    /// The value is nested too deeply.
    #[error(
        "a value exceeds the limit of {RETURN_DEPTH_MAX} levels of nested lists and mappings; \
         flatten it, or return it as a string"
    )]
    Deep,
}

/// The facts that the state machine will need about the next returns of one minion.
#[derive(Debug, Clone)]
pub(crate) struct SummaryNeeds {
    /// The fingerprints of the tags of the host's failed and drifted states, and of the IDs of its
    /// undone states. `None` if the job runs no states.
    pub(crate) watched: Option<BTreeSet<u64>>,
    /// Whether the return of an earlier run may be stored after this one.
    pub(crate) may_overtake: bool,
    /// Whether an operation on machines may read the return.
    pub(crate) driver_reply: bool,
}

/// A recorded return of one part, which is not packed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OpaqueReturn {
    /// The job that the return belongs to.
    pub jid: JobId,
    /// The minion that sent the return.
    pub minion: MinionId,
    /// The minion's ordinal.
    pub ordinal: Ordinal,
    /// Whether the job finished, was interrupted or was refused.
    pub kind: OutcomeKind,
    /// The result of the job on the minion.
    pub outcome: Opaque<Outcome>,
    /// The master that proposed the return.
    pub via: MasterId,
    /// The cluster time at which the return was stored.
    pub recorded: LogicalTime,
}

impl ProposedReturn {
    /// Returns the job that the item belongs to.
    pub fn jid(&self) -> JobId {
        match self {
            Self::Whole(part, _) | Self::Part(part) => part.jid,
            Self::Assembled { jid, .. } => *jid,
        }
    }

    /// Returns the number of bytes that the item counts towards a log entry.
    pub fn weight(&self) -> usize {
        match self {
            Self::Whole(part, _) | Self::Part(part) => part.weight() + self.summary_bytes(),
            Self::Assembled { .. } => self.summary_bytes(),
        }
    }

    /// Returns the encoded size of the item's summary, or 0 if it has only a few fixed fields.
    pub(crate) fn summary_bytes(&self) -> usize {
        let (Self::Whole(_, summary) | Self::Assembled { summary, .. }) = self else { return 0 };
        match summary {
            Ok(details) if details.run.is_some() || details.driver_reply.is_some() => {
                encoded_size(summary)
            }
            Ok(_) | Err(_) => 0,
        }
    }

    /// Prepares `part` for the log. If it is a whole return, this decodes it.
    pub(crate) fn decode_opaque_part(part: ReturnPart, needs: &SummaryNeeds) -> Self {
        if part.parts != 1 {
            return Self::Part(part);
        }
        let summary = decode_opaque_summary(&part.body, part.parts, &part.digest, needs);

        // The log has no use for the flag.
        Self::Whole(ReturnPart { is_alone: false, ..part }, summary)
    }

    /// Replaces the item, which must be the first part of its return, by a whole return with
    /// `reason` in place of its output. A small return stays as it is.
    ///
    /// The digest stays that of the original, so a repetition of the original is a duplicate.
    pub(crate) fn decode_opaque_and_drop_output(self, reason: &str, needs: &SummaryNeeds) -> Self {
        let (part, run, outcome) = match self {
            Self::Assembled { .. } => return self,
            Self::Whole(ref part, _) if part.body.len() <= KEPT_RETURN_BYTES_MAX => return self,
            Self::Whole(part, Ok(summary)) => {
                let outcome = decode_opaque_body(&part.body, 1).map(|outcome| outcome.head);
                (part, Some(summary.run), outcome)
            }
            Self::Whole(part, Err(defect)) => (part, None, Err(defect)),
            Self::Part(part) => {
                let outcome = Outcome::from_first_part(&part.body).ok_or(ReturnDefect::Unreadable);
                (part, None, outcome)
            }
        };

        let outcome = outcome.map(|outcome| outcome.without_output(reason));
        let body = outcome.as_ref().map(saltern_wire::encode).unwrap_or_default();
        let summary = outcome.and_then(|_| {
            let summary = decode_opaque_summary(&body, 1, blake3::hash(&body).as_bytes(), needs)?;

            // The host's health follows the original, if this master has seen all of it.
            Ok(ReturnSummary { run: run.unwrap_or(summary.run), ..summary })
        });
        Self::Whole(ReturnPart { part: 0, parts: 1, body, ..part }, summary)
    }
}

impl From<ReturnPart> for ProposedReturn {
    /// Prepares `part` of a return from a healthy host that is no cloud minion. A master uses
    /// [`crate::Tables::summarize_returns`] instead.
    fn from(part: ReturnPart) -> Self {
        let needs = SummaryNeeds {
            watched: Some(BTreeSet::new()),
            may_overtake: !part.is_alone,
            driver_reply: false,
        };
        Self::decode_opaque_part(part, &needs)
    }
}

impl StateSet {
    /// Returns whether the set has no states.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Returns the number of states.
    pub fn count(&self) -> u32 {
        cast::saturating::<u32>(self.fingerprints.len()).saturating_add(self.untracked)
    }
}

impl ReturnDefect {
    /// Returns the failure that readers get in place of the return.
    pub fn outcome(self) -> Outcome {
        Outcome {
            kind: OutcomeKind::Finished,
            success: false,
            retcode: 1,
            value: format!("the cluster cannot store this minion's return: {self}").into(),
            duration_ms: 0,
        }
    }
}

impl OpaqueReturn {
    /// Decodes the return. One that is unreadable becomes a failure that says so.
    pub fn decode_opaque(&self) -> ReturnRecord {
        let outcome = self.outcome.decode_opaque();
        ReturnRecord {
            jid: self.jid,
            minion: self.minion.clone(),
            ordinal: self.ordinal,
            outcome: outcome.unwrap_or_else(|_| ReturnDefect::Unreadable.outcome()),
            via: self.via,
            recorded: self.recorded,
        }
    }
}

/// Decodes `body`, the complete return that was sent in `parts` parts.
///
/// Fails with `Unreadable` if the bytes are malformed.
pub(crate) fn decode_opaque_body(
    body: &[u8],
    parts: u16,
) -> Result<Unexpanded<Outcome>, ReturnDefect> {
    // Only a single part may be packed, because only its expanded size has been counted.
    let outcome = if parts == 1 {
        Unexpanded::decode(body)
    } else {
        saltern_wire::decode(body).map(|head| Unexpanded { head, states: None })
    };
    outcome.map_err(|_| ReturnDefect::Unreadable)
}

/// Checks and summarizes `body`, the complete return that was sent in `parts` parts with `digest`.
pub(crate) fn decode_opaque_summary(
    body: &[u8],
    parts: u16,
    digest: &[u8; 32],
    needs: &SummaryNeeds,
) -> Summarized {
    if blake3::hash(body).as_bytes() != digest {
        return Err(ReturnDefect::Checksum);
    }
    let outcome = decode_opaque_body(body, parts)?;
    check_return_depth(&outcome.head.value).map_err(|_| ReturnDefect::Deep)?;

    let run = summarize_run(&outcome, needs);
    let driver_reply = if needs.driver_reply { driver_reply(&outcome.head.value) } else { None };
    Ok(ReturnSummary {
        kind: outcome.head.kind,
        success: outcome.head.success,
        is_left_out: outcome.head.looks_left_out(),
        is_disabled: is_disabled_highstate(&outcome.head.value),
        is_run_refused: needs.watched.is_some() && outcome.is_refused_without_changes(),
        expanded: outcome.states.is_some().then(|| expanded_bytes(body) as u64),
        run_ms: run.is_some().then_some(outcome.head.duration_ms),
        run: run.map(Box::new),
        driver_reply: driver_reply.map(Box::new),
    })
}

/// Summarizes `outcome` as a state run. Returns `None` if the job runs no states, if the minion did
/// not attempt the run, or if it succeeded without state results.
fn summarize_run(outcome: &Unexpanded<Outcome>, needs: &SummaryNeeds) -> Option<RunSummary> {
    let watched = needs.watched.as_ref()?;
    if outcome.was_not_attempted() {
        return None;
    }
    let success = outcome.head.success && outcome.head.kind.has_finished();
    let Some(states) = outcome.outline() else {
        let failed = || RunSummary {
            error: first_error(outcome),
            lacks_named_sls: outcome.head.lacks_named_sls(),
            ..RunSummary::default()
        };
        return (!success).then(failed);
    };

    let changed = states.iter().filter(|state| state.status == StateStatus::Changed).count();
    let is_undone = states.iter().any(|state| state.tag == UNDONE_TAG);
    let mut run = RunSummary {
        is_undone,
        is_undo_partial: is_undone && !outcome.is_completely_undone(),
        undone_ids: undone_ids(&states, is_undone),
        states: Some(cast::saturating::<u32>(states.len())),
        changed: cast::saturating::<u32>(changed),
        failed: state_set(&states, |state| state.status.is_failure()),
        drifted: state_set(&states, |state| state.is_drift),
        predicted: state_set(&states, |state| state.status == StateStatus::WouldChange),
        ..RunSummary::default()
    };
    if !success || !run.failed.is_empty() {
        run.error = first_error(outcome);
    }

    // The results of an undone run describe the host as it was before the undo.
    if is_undone {
        return Some(run);
    }
    if !watched.is_empty() {
        let ids = states.iter().filter(|state| state.is_in_order()).filter_map(id_fingerprint);
        run.redone_ids = ids.filter(|id| watched.contains(id)).collect();
    }

    // Most hosts have neither failures nor drift, and then no tag needs to be hashed.
    if !needs.may_overtake && watched.is_empty() {
        return Some(run);
    }
    for (position, state) in states.iter().enumerate() {
        let fingerprint = fingerprint(state.tag);
        let may_be_watched_later = needs.may_overtake && position < COVERED_STATES_MAX;
        if !may_be_watched_later && !watched.contains(&fingerprint) {
            continue;
        }
        if state.is_in_order() {
            run.in_order.insert(fingerprint);
        } else if state.is_drift {
            run.drifted_again.insert(fingerprint);
        }
    }
    Some(run)
}

/// Returns [`RunSummary::undone_ids`] for a run with `states`, which the host may have undone.
fn undone_ids(states: &[StateOutline<'_>], is_undone: bool) -> BTreeSet<u64> {
    let changed = states.iter().filter(|state| state.status == StateStatus::Changed);
    let undone =
        changed.filter(|state| is_undone || state.tag.split("_|-").next() == Some(STEP_MODULE));
    undone.filter_map(id_fingerprint).take(TRACKED_STATES_MAX).collect()
}

fn id_fingerprint(state: &StateOutline<'_>) -> Option<u64> {
    state.tag.split("_|-").nth(1).map(fingerprint)
}

fn first_error(outcome: &Unexpanded<Outcome>) -> Option<String> {
    let reason = match &outcome.states {
        Some(table) => failure::first_reason(table),
        None => failure::reasons(&outcome.head.value).into_iter().next()?,
    };
    Some(reason.chars().take(ERROR_CHARS_MAX).collect())
}

fn state_set(states: &[StateOutline<'_>], is_member: fn(&StateOutline<'_>) -> bool) -> StateSet {
    let mut members = states.iter().filter(|state| is_member(state));
    let tracked = members.by_ref().take(TRACKED_STATES_MAX);
    let fingerprints = tracked.map(|state| fingerprint(state.tag)).collect();
    StateSet { fingerprints, untracked: cast::saturating::<u32>(members.count()) }
}

/// Reads `value` as the return of a cloud minion. Returns `None` if it has no known shape.
fn driver_reply(value: &Value) -> Option<DriverReply> {
    if let Some(message) = value.as_str() {
        return Some(DriverReply::Error(message.chars().take(DRIVER_ERROR_CHARS_MAX).collect()));
    }

    let inspection = InspectReply::deserialize(value).map(DriverReply::Inspect);
    let reply = inspection.or_else(|_| ChangeReply::deserialize(value).map(DriverReply::Change));
    let reply = reply.ok()?;
    if encoded_size(&reply) > DRIVER_REPLY_BYTES_MAX {
        return Some(DriverReply::Error(format!(
            "its reply has more than {DRIVER_REPLY_BYTES_MAX} bytes; move some providers to \
             another cloud minion"
        )));
    }
    Some(reply)
}

fn encoded_size(value: &impl Serialize) -> usize {
    // The type only selects the two bytes of the header.
    encode_as::<Value>(value).len()
}
