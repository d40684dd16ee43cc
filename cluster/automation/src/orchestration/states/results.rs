//! Reads what became of a job on each of its minions, in bounded memory.

use super::size::CHANGES_BYTES_MAX;
use saltern_store::{StoreError, Tables};
use saltern_wire::job::{Outcome, OutcomeKind, Progress};
use saltern_wire::state_run::{StateRunVerdict, is_disabled_highstate};
use saltern_wire::text::truncate_bytes;
use saltern_wire::value::{check_depth, repr};
use saltern_wire::{JobId, Value, has_changed_state};
use std::collections::BTreeMap;

/// The maximum length of the description of one minion's failure, in bytes.
const DETAIL_BYTES_MAX: usize = 1000;

/// The results of one job, as far as a state needs them.
#[derive(Debug, Clone)]
pub(crate) struct JobResults {
    pub(super) jid: JobId,
    /// The result of each targeted minion, by id. It is empty if the job is no longer stored.
    pub(super) minions: BTreeMap<String, MinionResult>,
    /// The bytes of the kept values: of failed minions, of those with changed states, and of the
    /// rest. Each kind has its own limit, so that the rest cannot crowd out a failure.
    kept_bytes: [usize; 3],
}

/// What became of a job on one minion.
#[derive(Debug, Clone)]
pub(super) enum MinionResult {
    Returned(Returned),
    Missing(Absence),
}

/// The summary of one minion's return.
#[derive(Debug, Clone)]
pub(super) struct Returned {
    /// Whether the function ran to its end, and its output was kept.
    pub(super) has_finished: bool,
    /// Whether the function succeeded, with the exit code 0 and a value other than `False`.
    pub(super) succeeded: bool,
    /// The function's exit code.
    pub(super) retcode: i32,
    /// Whether the value is the return of a state run in which no state failed.
    pub(super) states_succeeded: bool,
    /// Whether the value is the return of a state run in which a state has changes.
    pub(super) has_changes: bool,
    /// The end of a sentence that says what the minion returned, if that was no state run.
    pub(super) detail: Option<String>,
    /// The value, unless it is too large or too many others have been kept.
    pub(super) value: Option<Value>,
}

/// The reason why a minion has no return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Absence {
    /// A list target names the minion, but it has no accepted key.
    Unknown,
    /// The minion never accepted the job. This is tolerated without `expect_minions`.
    Offline,
    /// The minion applied no state, because of a freeze of automatic runs. This is tolerated too.
    Frozen,
    /// The minion's key was deleted or rejected.
    KeyRemoved,
    /// The minion was still running the job at the state's deadline.
    Running,
    /// The minion was still waiting for a slot of the batch at the state's deadline.
    Queued,
    /// The batch stopped at another minion's failure.
    Skipped,
    /// The job was killed or cancelled before the minion returned.
    Stopped,
    /// An operator has ended the wait for the minion.
    GivenUp,
}

impl JobResults {
    /// Reads the results of the job `jid`. Minions that still owe a return count as missing.
    ///
    /// Fails if the tables cannot be read.
    pub(crate) fn read(tables: &Tables, jid: JobId) -> Result<Self, StoreError> {
        let mut results = Self::new(jid);
        let Some(record) = tables.job(&jid)? else { return Ok(results) };

        // A run that was left out because of a freeze is not a failure of its minion. A run that
        // was left out because the highstate is disabled is one, as in Salt.
        let is_held = |outcome: &Outcome| {
            outcome.is_left_out(&record.job.function) && !is_disabled_highstate(&outcome.value)
        };
        for (ordinal, minion, progress) in tables.progress(&jid)? {
            match tables.return_of(&jid, ordinal)? {
                Some(returned) if is_held(&returned.outcome) => {
                    results.add_missing(minion.as_str(), Absence::Frozen);
                }
                Some(returned) => results.add_return(minion.as_str(), returned.outcome),
                None => results.add_missing(minion.as_str(), Absence::of(progress)),
            }
        }
        for minion in &record.job.unmatched {
            results.add_missing(minion.as_str(), Absence::Unknown);
        }
        Ok(results)
    }

    pub(super) fn new(jid: JobId) -> Self {
        Self { jid, minions: BTreeMap::new(), kept_bytes: [0; 3] }
    }

    pub(super) fn add_missing(&mut self, minion: &str, absence: Absence) {
        self.minions.insert(minion.into(), MinionResult::Missing(absence));
    }

    /// Adds the return of `minion`. The value of the job's first minion is kept at any size,
    /// because a job for the orchestration minion needs it.
    pub(super) fn add_return(&mut self, minion: &str, outcome: Outcome) {
        let states_succeeded = outcome.judge_state_run() == StateRunVerdict::Succeeded;
        let Outcome { kind, success, retcode, value, .. } = outcome;
        let has_finished = kind == OutcomeKind::Finished;
        let succeeded = has_finished && success && retcode == 0 && value != false;
        let has_changes = has_changed_state(&value);
        let detail = detail_of(&value);

        let kind = if succeeded { 2 - usize::from(has_changes) } else { 0 };
        let kept_bytes = self.kept_bytes[kind] + value.to_string().len();
        let fits = kept_bytes <= CHANGES_BYTES_MAX;
        if fits {
            self.kept_bytes[kind] = kept_bytes;
        }

        let is_kept = (fits || self.minions.is_empty()) && check_depth([&value]).is_ok();
        let value = is_kept.then_some(value);
        let returned = Returned {
            has_finished,
            succeeded,
            retcode,
            states_succeeded,
            has_changes,
            detail,
            value,
        };
        self.minions.insert(minion.into(), MinionResult::Returned(returned));
    }
}

impl Absence {
    fn of(progress: Progress) -> Self {
        match progress {
            Progress::Waiting | Progress::Expired => Self::Offline,
            Progress::Unreachable => Self::KeyRemoved,
            Progress::Accepted | Progress::Returned | Progress::Failed | Progress::Interrupted => {
                Self::Running
            }
            Progress::Held => Self::Queued,
            Progress::LeftOut => Self::Frozen,
            Progress::Skipped => Self::Skipped,
            Progress::GivenUp => Self::GivenUp,
            Progress::Cancelled | Progress::Killed | Progress::Superseded => Self::Stopped,
        }
    }

    /// Explains why `minions` have no return for the job `jid`, with the remedy.
    pub(super) fn explain(self, minions: &str, jid: JobId) -> String {
        match self {
            Self::Unknown => format!(
                "the target lists {minions}, but no accepted minion has such an id; correct `tgt`, \
                 or accept the key"
            ),
            Self::Offline => format!(
                "{minions} did not accept the job {jid} in time; check the connection with \
                 `saltern minion list`, or raise `timeout`"
            ),
            Self::Frozen => format!(
                "automatic runs are frozen on {minions}, so the job {jid} applied no state there; \
                 start the orchestration again once `saltern status` no longer lists that freeze"
            ),
            Self::KeyRemoved => {
                format!("the key of {minions} was deleted or rejected during the job {jid}")
            }
            Self::Running => format!(
                "the job {jid} was still running on {minions} at the deadline, and goes on; stop \
                 it with `saltern job kill {jid}`, or raise `deadline`"
            ),
            Self::Queued => format!(
                "the batch of the job {jid} had not reached {minions} at the deadline; raise \
                 `deadline` or `batch`"
            ),
            Self::Skipped => format!(
                "the job {jid} did not run on {minions}, because another minion failed and \
                 `failhard` is set"
            ),
            Self::GivenUp => format!(
                "an operator gave up on {minions} in the job {jid}, which may still be running \
                 there"
            ),
            Self::Stopped => format!("the job {jid} was stopped before it ran on {minions}"),
        }
    }
}

/// Describes a `value` that is not the return of a state run, in Salt's words.
fn detail_of(value: &Value) -> Option<String> {
    let text = |item: &Value| item.as_str().map_or_else(|| repr(item), str::to_owned);
    let detail = match value {
        Value::Object(_) if is_disabled_highstate(value) => {
            "applied no state, because its highstate is disabled; run state.enable highstate."
                .into()
        }
        Value::Object(_) => return None,
        Value::Array(errors) if errors.is_empty() => "returned an empty error list.".into(),
        Value::Array(errors) => {
            format!("returned errors: {}", errors.iter().map(text).collect::<Vec<_>>().join("; "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            format!("returned {} instead of a state result.", repr(value))
        }
    };

    // The text is kept for every minion, so its buffer must shrink too.
    let mut detail = truncate_bytes(&detail, DETAIL_BYTES_MAX);
    detail.shrink_to_fit();
    Some(detail)
}
