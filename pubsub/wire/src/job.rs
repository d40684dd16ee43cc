//! Jobs, and the results that minions return for them.

use crate::cast;
use crate::codec::{CodecError, Encoded, check_limits};
use crate::crypto::identity::Statement;
use crate::crypto::{Identity, Signed};
use crate::excerpt::{DescribedCall, Excerpt};
use crate::fetch::Revisions;
use crate::function::Invocation;
use crate::id::{ClusterId, JobId, MasterId, MinionId, Ordinal};
use crate::limits::{PACKED_RETURN_DISCOUNT, RETURN_BYTES_MAX, RETURN_PART_BYTES_MAX};
use crate::state_table::{self, StateTable};
use crate::target::Target;
use crate::time::LogicalTime;
use crate::trace::TraceParent;
use crate::{DecodeError, Decoder, Map, Value};
use roaring::RoaringBitmap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The lengths in bytes to which the diffs and comments of an oversized state run are cut. They are
/// tried in this order.
const DETAIL_LIMITS_BYTES: [usize; 4] = [256 << 10, 16 << 10, 1 << 10, 64];

/// A job as signed by the master that accepted it. It contains everything that a minion needs to
/// run the job, so the signature covers all of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The cluster that the job belongs to. A minion only runs jobs of its own cluster.
    pub cluster: ClusterId,
    /// The cluster's generation when the job was opened. The generation increases on restore or
    /// recovery, and a minion rejects a job with a lower generation than it has already seen.
    pub generation: u64,
    /// The job id.
    pub jid: JobId,
    /// The master that accepted and signed the job.
    pub master: MasterId,
    /// The function to run, as `module.function`.
    pub function: String,
    /// Positional arguments.
    #[serde(default)]
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default)]
    pub keywords: Map,
    /// The further calls that the arguments imply, such as the function that `mine.send` runs.
    /// Permissions are checked for these too, and a minion makes no other nested calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nested: Vec<Invocation>,
    /// What the signing master's catalog says about the job's calls. The state machine decides from
    /// this, and not from the catalog of its own build.
    #[serde(default, skip_serializing_if = "Excerpt::is_empty")]
    pub excerpt: Excerpt,
    /// The revisions of the state tree and the pillar tree that every minion uses for this job,
    /// whenever it runs the job and whichever master it is connected to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revisions: Option<Revisions>,
    /// The version of the pillar when the job was submitted, or `None` if the cluster had no
    /// pillar. A minion that has already checked this version for a blackout need not ask a master.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pillar_version: Option<crate::pillar::PillarVersion>,
    /// The target expression as the operator wrote it.
    pub target: Target,
    /// The ordinals (sequential numbers) of the minions that `target` matched. The target is
    /// resolved only once.
    #[serde(serialize_with = "bitmap::serialize_with_runs")]
    #[serde(deserialize_with = "bitmap::deserialize")]
    pub targets: RoaringBitmap,
    /// The ids in a list target that did not belong to an accepted minion when the target was
    /// resolved. A job that applies a plan also lists the plan's minions that have lost their key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<MinionId>,
    /// The name of the user who submitted the job.
    pub user: String,
    /// Whether an admin chose the job's arguments. For a job that applies a plan, this refers to
    /// the plan's arguments. Only an admin's arguments can give a minion additional pillar data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_admin: bool,
    /// Whether the caller may run any command on the job's minions. A stock minion gets the job
    /// of any other caller only if it passes [`crate::authoriser::check_for_stock`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_run_anything: bool,
    /// The time at which the master accepted the job.
    pub opened: LogicalTime,
    /// The time after `opened` during which a minion may still accept the job, in milliseconds.
    pub ttl_ms: u64,
    /// Whether the job runs in a batch. A minion then starts it only after the cluster has
    /// confirmed its slot ([`crate::session::Call::ClaimSlot`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub batched: bool,
    /// Whether minions record the job's live output ([`crate::live`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
    /// The W3C trace that the job belongs to, if the client supplied one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<TraceParent>,
    /// The event and the rule that caused the job, or `None` if a user submitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<crate::event::Cause>,
    /// The names of the returners that get the job's returns (`--return`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returners: Vec<String>,
    /// The minion that asked for the job through `publish.*`, or `None` if no minion did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<MinionId>,
    /// The run of a minion's own schedule that the job records, or `None` for any other job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<ScheduledRun>,
}

/// One run of a schedule that a minion keeps itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ScheduledRun {
    /// The name of the schedule.
    pub name: String,
    /// The time at which the run was due, in Unix milliseconds by the minion's clock.
    pub due_ms: u64,
    /// The schedule's `metadata`, which the run's return event repeats.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub metadata: Map,
}

impl Encoded for Job {
    const KIND: u8 = 10;
}

impl Statement for Job {
    const CONTEXT: &'static str = "saltern job";
}

impl Job {
    /// Returns the number of minions that the job names but cannot be sent to, if it applies a plan.
    /// They count as targeted, so that a plan which has missed a minion is not done.
    pub fn missed_planned_count(&self) -> usize {
        if self.function == crate::plan::APPLY_PLAN { self.unmatched.len() } else { 0 }
    }

    /// Returns a copy of the job's function name and arguments.
    pub fn invocation(&self) -> Invocation {
        Invocation {
            function: self.function.clone(),
            arguments: self.arguments.clone(),
            keywords: self.keywords.clone(),
        }
    }

    /// Fills in the job's excerpt from the catalog of this build, and signs the job.
    pub fn sign(&mut self, master: &Identity) -> Signed<Self> {
        self.excerpt = Excerpt::look_up(&self.invocation(), &self.nested);
        Signed::new(self, master)
    }

    /// Returns the calls that need a permission: the job's own, followed by the nested ones and by
    /// the states of a patch run.
    pub fn calls(&self) -> Vec<DescribedCall> {
        let mut calls = self.excerpt.describe(self.invocation(), &self.nested);
        calls.extend(DescribedCall::of_patch(&self.function, &self.keywords));
        calls
    }

    /// Returns whether the job targets the minion with this `ordinal` (its sequential number in the
    /// cluster).
    pub fn is_for(&self, ordinal: Ordinal) -> bool {
        self.targets.contains(ordinal.0)
    }

    /// Returns the time from which minions may no longer accept the job.
    pub fn expires(&self) -> LogicalTime {
        self.opened.plus(std::time::Duration::from_millis(self.ttl_ms))
    }
}

/// Serde support for a `RoaringBitmap`, in Roaring's portable binary format.
pub mod bitmap {
    use roaring::RoaringBitmap;
    use serde::{Deserializer, Serializer};

    /// Serializes `bitmap` as bytes in Roaring's portable format, without run-length encoding.
    ///
    /// The format's specification then allows only one encoding of each set. Equal sets are thus
    /// stored as equal bytes, however they were computed and whichever version of the library did
    /// it. Replicas compare their rows byte by byte.
    ///
    /// Fails if the serializer does.
    pub fn serialize<S: Serializer>(
        bitmap: &RoaringBitmap,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut canonical = bitmap.clone();
        canonical.remove_run_compression();
        serialize_with_runs(&canonical, serializer)
    }

    /// Serializes `bitmap` like [`serialize`], but keeps the run-length encoding that it has. Use
    /// this only inside of a signed value, which no replica encodes again.
    ///
    /// Fails if the serializer does.
    pub(super) fn serialize_with_runs<S: Serializer>(
        bitmap: &RoaringBitmap,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::with_capacity(bitmap.serialized_size());
        bitmap.serialize_into(&mut bytes).map_err(serde::ser::Error::custom)?;
        serde_bytes::serialize(&bytes, serializer)
    }

    /// Deserializes a bitmap from bytes in Roaring's portable format.
    ///
    /// Fails if the bytes are not a valid bitmap.
    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<RoaringBitmap, D::Error> {
        let bytes: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        RoaringBitmap::deserialize_from(bytes.as_slice()).map_err(serde::de::Error::custom)
    }
}

/// The way in which a job ended on one minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutcomeKind {
    /// The function ran to completion. [`Outcome::success`] shows whether it succeeded.
    Finished,
    /// The minion accepted the job, but crashed before it had a result. The job was not run again.
    /// A stock minion confirms no job, so it may also never have received this one.
    Interrupted,
    /// The minion refused to start the job. [`Outcome::value`] holds the reason.
    Refused,
    /// The function ran to completion, but its minion was over its quota. [`Outcome::success`] and
    /// [`Outcome::retcode`] are the function's own, and [`Outcome::value`] holds the reason.
    OutputDropped,
}

impl OutcomeKind {
    /// Returns whether the function ran to completion, even if its output was not kept.
    pub fn has_finished(self) -> bool {
        matches!(self, Self::Finished | Self::OutputDropped)
    }
}

/// The result of one job on one minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Whether the job finished, was interrupted or was refused.
    pub kind: OutcomeKind,
    /// Whether the function reported success.
    pub success: bool,
    /// The exit code, which is 0 on success.
    pub retcode: i32,
    /// The function's return value, or the reason why the job did not finish.
    pub value: Value,
    /// The run time of the function, in milliseconds.
    pub duration_ms: u64,
}

impl Encoded for Outcome {
    const KIND: u8 = 11;
    const DECODER: Decoder = Decoder::RETURN;
}

impl Outcome {
    /// Encodes this outcome as the body of a return. A state run of a suitable size is packed.
    ///
    /// Fails if the plain encoding is longer than [`RETURN_BYTES_MAX`], or has too many values.
    pub fn to_body(&self) -> Result<Vec<u8>, ReturnTooLarge> {
        let plain = crate::encode(self);
        if Self::is_too_large(&plain) {
            return Err(ReturnTooLarge { len: plain.len(), max: RETURN_BYTES_MAX });
        }
        if self.kind == OutcomeKind::Refused {
            return Ok(plain);
        }

        let head = Self { value: Value::Null, ..*self };
        Ok(state_table::pack(head, &self.value, plain.len()).unwrap_or(plain))
    }

    /// Decodes the complete body of a return. Fails if it is malformed.
    pub fn from_body(body: &[u8]) -> Result<Self, CodecError> {
        Unexpanded::decode(body).map(Unexpanded::<Self>::expand)
    }

    /// Reads the kind, the success and the exit code from `first_part`, the beginning of a body
    /// that is not packed. The value and the duration come later, and are left empty.
    ///
    /// Returns `None` if the bytes are not the beginning of an outcome.
    pub fn from_first_part(first_part: &[u8]) -> Option<Self> {
        // These are the MessagePack string `value`, and the rest of an outcome whose value is null.
        const VALUE_KEY: &[u8] = b"\xa5value";
        const EMPTY_REST: &[u8] = b"\xa5value\xc0\xabduration_ms\x00";

        let end = first_part.windows(VALUE_KEY.len()).position(|bytes| bytes == VALUE_KEY)?;
        crate::decode(&[&first_part[..end], EMPTY_REST].concat()).ok()
    }

    /// Returns this outcome with `reason` in place of its value.
    #[must_use]
    pub fn without_output(&self, reason: &str) -> Self {
        let kind = if self.kind.has_finished() { OutcomeKind::OutputDropped } else { self.kind };
        Self { kind, value: reason.into(), ..*self }
    }

    /// Returns the replacement for this outcome, whose encoded size of `len` bytes is over the
    /// limit for returns.
    ///
    /// A state run has its details shortened until it fits. Any other outcome becomes a failure
    /// that names the limit.
    #[must_use]
    pub fn reduced(&self, len: usize) -> Self {
        for bytes_max in DETAIL_LIMITS_BYTES {
            let mut shortened = self.clone();
            if !crate::shorten_details(&mut shortened.value, bytes_max) {
                break;
            }
            if !Self::is_too_large(&crate::encode(&shortened)) {
                return shortened;
            }
        }

        let excess = if len > RETURN_BYTES_MAX {
            format!("exceeds the limit of {RETURN_BYTES_MAX} bytes")
        } else {
            "has too many values".to_owned()
        };
        let text = format!(
            "the function finished with retcode {}, but its result of {len} bytes {excess} and \
             was discarded; write large results to a file and return its name",
            self.retcode
        );
        Self { success: false, retcode: self.retcode.max(1), value: text.into(), ..*self }
    }

    /// Returns whether the `plain` encoding of an outcome is too long, or has too many values.
    fn is_too_large(plain: &[u8]) -> bool {
        plain.len() > RETURN_BYTES_MAX
            || matches!(check_limits::<Self>(plain), Err(DecodeError::Large(_)))
    }
}

/// A return whose state results, if they were packed, have not been expanded into a [`Value`].
#[derive(Debug)]
pub struct Unexpanded<T> {
    /// The return. Its value is null if there are `states`.
    pub head: T,
    /// The results of a packed state run.
    pub states: Option<StateTable>,
}

impl Unexpanded<Outcome> {
    /// Decodes the complete body of a return. Fails if it is malformed.
    pub fn decode(body: &[u8]) -> Result<Self, CodecError> {
        if state_table::stated_bytes(body).is_none() {
            return Ok(Self { head: crate::decode(body)?, states: None });
        }

        match state_table::unpack::<Outcome>(body) {
            Some((head, states)) if head.value.is_null() && head.kind != OutcomeKind::Refused => {
                Ok(Self { head, states: Some(states) })
            }
            Some(_) | None => Err(CodecError::Body {
                kind: Outcome::KIND,
                cause: "the packed state results are malformed".into(),
            }),
        }
    }

    /// Returns the complete outcome.
    pub fn expand(self) -> Outcome {
        match self.states {
            Some(states) => Outcome { value: states.to_value(), ..self.head },
            None => self.head,
        }
    }
}

impl Unexpanded<ReturnRecord> {
    /// Returns the complete record.
    pub fn expand(self) -> ReturnRecord {
        let outcome = Unexpanded { head: self.head.outcome, states: self.states }.expand();
        ReturnRecord { outcome, ..self.head }
    }
}

/// Returns the size in bytes that the return `body` has in the plain encoding, without decoding it.
pub fn expanded_bytes(body: &[u8]) -> usize {
    body.len().max(state_table::stated_bytes(body).unwrap_or(0))
}

/// Returns the number of bytes that the return `body` counts towards a window, a queue or a log
/// entry. It exceeds the length only for a state run that was packed very tightly.
pub fn body_weight(body: &[u8]) -> usize {
    body.len().max(expanded_bytes(body) / PACKED_RETURN_DISCOUNT)
}

/// One part of an encoded job result ([`Outcome`]). Results are sent and written to the Raft log in
/// parts. Most results have only one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnPart {
    /// The job that the result belongs to.
    pub jid: JobId,
    /// The zero-based index of this part.
    pub part: u16,
    /// The total number of parts, at least 1.
    pub parts: u16,
    /// The BLAKE3 hash of the complete encoded outcome. It prevents parts from two runs of the job
    /// from being mixed.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
    /// This part's bytes, at most [`crate::limits::RETURN_PART_BYTES_MAX`].
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// Whether the masters had acknowledged all other results of the minion when it sent this part.
    /// The result then cannot overtake an earlier one, so a state run needs only a short summary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_alone: bool,
}

/// The error for a job result that exceeds the size limit and cannot be sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the job's return of {len} bytes exceeds the limit of {max} bytes, or has too many values; \
     make the function return less data"
)]
pub struct ReturnTooLarge {
    /// The encoded length of the result, in bytes.
    pub len: usize,
    /// The limit, in bytes.
    pub max: usize,
}

impl ReturnPart {
    /// Encodes `outcome` and splits it into parts of at most
    /// [`crate::limits::RETURN_PART_BYTES_MAX`] bytes.
    ///
    /// Fails if the encoded outcome is longer than [`crate::limits::RETURN_BYTES_MAX`].
    pub fn split(jid: JobId, outcome: &Outcome) -> Result<Vec<Self>, ReturnTooLarge> {
        Ok(Self::split_body(jid, &outcome.to_body()?))
    }

    /// Splits the result of [`Outcome::to_body`] into parts. A packed state run has only one.
    pub fn split_body(jid: JobId, bytes: &[u8]) -> Vec<Self> {
        let digest = *blake3::hash(bytes).as_bytes();
        let chunks: Vec<&[u8]> = bytes.chunks(RETURN_PART_BYTES_MAX).collect();
        let parts = cast::saturating::<u16>(chunks.len());
        let to_part = |(part, body): (usize, &&[u8])| Self {
            jid,
            part: cast::saturating::<u16>(part),
            parts,
            digest,
            body: body.to_vec(),
            is_alone: false,
        };
        chunks.iter().enumerate().map(to_part).collect()
    }

    /// Returns the [`expanded_bytes`] of this part.
    pub fn expanded_bytes(&self) -> usize {
        if self.parts == 1 { expanded_bytes(&self.body) } else { self.body.len() }
    }

    /// Returns the [`body_weight`] of this part.
    pub fn weight(&self) -> usize {
        if self.parts == 1 { body_weight(&self.body) } else { self.body.len() }
    }
}

/// The state machine's verdict on a part of a job return. After any of these verdicts, the minion
/// does not need to send the part again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReturnVerdict {
    /// The return is complete and has been stored as the minion's result for the job.
    Committed,
    /// The part has been stored, but other parts of the return are still missing.
    Part,
    /// The same return had already been stored.
    Duplicate,
    /// A different return had already been stored. This return is stored alongside it.
    Conflict,
    /// The job's record no longer exists. The return is stored under its jid anyway.
    Orphan,
    /// The job does not target this minion.
    Untargeted,
}

/// The progress of a job on one targeted minion. A minion is in exactly one of these stages at any
/// time.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The minion may accept the job, but has not done so yet.
    Waiting,
    /// The minion has written the job to its disk, and is running it or about to run it.
    Accepted,
    /// The minion returned, and the function succeeded.
    Returned,
    /// The minion returned, and the function failed.
    Failed,
    /// The minion crashed while running the job.
    Interrupted,
    /// The minion did not accept the job in time, or an operator gave up on it while it was queued.
    Expired,
    /// The minion's key was deleted or rejected before the minion returned.
    Unreachable,
    /// The cluster was restored from a backup or recovered before the minion returned. No master
    /// offers the job to the minion any more.
    Cancelled,
    /// The job runs in a batch, and the minion is waiting for a free slot.
    Held,
    /// The minion never got a slot in the batch, because another minion failed and `failhard` was
    /// set, or because a rule had opened the job and its environment was frozen.
    Skipped,
    /// The job was killed before the minion accepted it.
    Killed,
    /// A newer `state.deploy`, or a newer run of the same schedule, replaced this job before the
    /// minion accepted it.
    Superseded,
    /// The minion applied no state, because of a freeze or a disabled highstate. Its return gives
    /// the reason. It counts neither as returned nor as failed.
    LeftOut,
    /// An operator has ended the wait for the minion, which may still be running the job.
    GivenUp,
}

/// The meaning of a minion's [`Progress`] for the rule or schedule that has opened the job. A text
/// continues "the job" and precedes the minion's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostEffect {
    /// The job still waits for the minion.
    Pending,
    /// The job has succeeded on the minion.
    Succeeded,
    /// An operator, a restore or a newer job has taken the job back. This is no failure.
    Withdrawn,
    /// The job has not had its effect, and may be run again.
    Failed(&'static str),
    /// The job counts as failed, but is not run again, because the minion may still be running it.
    InDoubt(&'static str),
}

impl HostEffect {
    /// Returns the words for the failure, or `None` if the effect is no failure.
    pub fn failure(self) -> Option<&'static str> {
        match self {
            Self::Failed(words) | Self::InDoubt(words) => Some(words),
            Self::Pending | Self::Succeeded | Self::Withdrawn => None,
        }
    }
}

impl Progress {
    /// Returns what this progress means for the rule or schedule that has opened the job.
    pub fn effect(self) -> HostEffect {
        match self {
            Self::Held | Self::Waiting | Self::Accepted => HostEffect::Pending,
            Self::Returned => HostEffect::Succeeded,
            Self::Killed | Self::Cancelled | Self::Superseded => HostEffect::Withdrawn,
            Self::Failed => HostEffect::Failed("failed on"),
            Self::Interrupted => HostEffect::Failed("was interrupted on"),
            Self::Expired => HostEffect::Failed("expired for"),
            Self::Unreachable => HostEffect::Failed("could not reach"),
            Self::LeftOut => HostEffect::Failed("was left out on"),
            Self::Skipped => HostEffect::Failed("skipped"),
            Self::GivenUp => HostEffect::InDoubt("was given up on"),
        }
    }

    /// Returns whether the minion has sent a return, of whatever kind.
    pub fn has_return(self) -> bool {
        matches!(self, Self::Returned | Self::Failed | Self::Interrupted | Self::LeftOut)
    }

    /// Returns whether the minion may be running the job. That includes a `Waiting` minion, whose
    /// acceptance may still be in transit.
    pub fn may_be_running(self) -> bool {
        matches!(self, Self::Waiting | Self::Accepted | Self::GivenUp)
    }
}

/// The stored return of one minion for one job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReturnRecord {
    /// The job that the return belongs to.
    pub jid: JobId,
    /// The minion that sent the return.
    pub minion: MinionId,
    /// The minion's ordinal (its sequential number in the cluster).
    pub ordinal: Ordinal,
    /// The result of the job on the minion.
    pub outcome: Outcome,
    /// The master that proposed the return to the Raft log.
    pub via: MasterId,
    /// The cluster time at which the return was stored.
    pub recorded: LogicalTime,
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-job" => Job, "wire-outcome" => Outcome);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a successful outcome whose value is a string of `len` bytes.
    fn outcome(len: usize) -> Outcome {
        Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::String("x".repeat(len)),
            duration_ms: 1,
        }
    }

    #[test]
    fn the_first_part_tells_how_the_function_ended() {
        let failed = Outcome { success: false, retcode: -9, ..outcome(RETURN_PART_BYTES_MAX) };
        let parts = ReturnPart::split(JobId::mint(LogicalTime::ZERO, 0), &failed).expect("fits");

        let head = Outcome { value: Value::Null, duration_ms: 0, ..failed };
        assert_eq!(Outcome::from_first_part(&parts[0].body), Some(head));
        assert_eq!(Outcome::from_first_part(&parts[1].body), None);
    }

    #[test]
    fn joining_the_parts_restores_the_outcome() {
        let jid = JobId::mint(LogicalTime::ZERO, 0);
        for len in [0, RETURN_PART_BYTES_MAX - 200, RETURN_PART_BYTES_MAX * 3] {
            let parts = ReturnPart::split(jid, &outcome(len)).expect("below the limit");
            let joined: Vec<u8> = parts.iter().flat_map(|part| part.body.clone()).collect();
            assert_eq!(crate::decode::<Outcome>(&joined), Ok(outcome(len)));
            assert!(parts.iter().all(|part| usize::from(part.parts) == parts.len()));
            assert_eq!(*blake3::hash(&joined).as_bytes(), parts[0].digest);
        }
        assert!(ReturnPart::split(jid, &outcome(RETURN_BYTES_MAX)).is_err());
    }
}
