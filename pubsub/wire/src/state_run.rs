//! Judges the returns of jobs that run states, and reads their outline.
//!
//! [`Outcome::judge_state_run`] decides whether a run has succeeded (ADR 132), and the health of
//! hosts is derived from the outline. A return comes from a minion and may have any shape.

use crate::freeze::{Blocks, Freeze};
use crate::job::{Outcome, OutcomeKind, Unexpanded};
use crate::patch::PATCHED_TAG;
use crate::plan::{APPLIED_BY_KEY, ChangeCause, REFUSED_KEY};
use crate::undo::{UNDONE_TAG, count_not_undone};
use crate::{LEFT_OUT, MinionId, Value, catalog};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::state_call::fingerprint;

/// The beginning of the error with which a minion refuses states, for example if it is frozen.
pub const REFUSED_PREFIX: &str = "Refused: ";

/// The beginning of the error that a minion returns while another state run has the run lock.
pub const BUSY_PREFIX: &str = "The function \"state.";

/// The return code of a state run that was left out. Salt's state runs do not use it, and it equals
/// the command line's exit code for minions that did not return.
pub const RETCODE_LEFT_OUT: i32 = 3;

/// Salt's message for a highstate that `state.disable` has disabled.
pub const HIGHSTATE_DISABLED: &str =
    "Salt highstate run is disabled. To re-enable, run state.enable highstate";

/// The beginning of Salt's error for an SLS that does not exist. A native minion puts a file and a
/// line before it, unless the name comes from the call.
pub const MISSING_SLS_PREFIX: &str = "No matching sls found for ";

/// The placeholder tag for the result of `state.low`, which Salt returns without a tag.
const LOW_TAG: &str = "state_|-low_|-low_|-low";

/// The verdict on the return of a state run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateRunVerdict {
    /// States ran, and none of them failed.
    Succeeded,
    /// The minion reports no error, but the return has no results of states either. The SLS may be
    /// empty, or the output may have been dropped.
    NoStates,
    /// A freeze or a disabled highstate kept the run from starting.
    LeftOut,
    /// A state failed, or the run was refused, did not compile or was interrupted.
    Failed,
}

/// The outline of one state's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateOutline<'a> {
    /// The state's key in the return, in Salt's form `module_|-id_|-name_|-function`.
    pub tag: &'a str,
    /// The outcome of the state.
    pub status: StateStatus,
    /// Whether a plan has found that the state has drifted.
    pub is_drift: bool,
}

impl StateOutline<'_> {
    /// Returns whether the host matches the state after the run.
    pub fn is_in_order(&self) -> bool {
        matches!(self.status, StateStatus::Changed | StateStatus::Unchanged)
    }
}

impl Outcome {
    /// Judges the outcome as that of a state run. The value counts as well as `success`, because
    /// Salt reports success for some runs that have failed or never began.
    pub fn judge_state_run(&self) -> StateRunVerdict {
        if self.looks_left_out() || is_disabled_highstate(&self.value) {
            return StateRunVerdict::LeftOut;
        }

        let is_error_list = self.value.as_array().is_some_and(|errors| !errors.is_empty());
        if !self.kind.has_finished() || !self.success || self.retcode != 0 || is_error_list {
            return StateRunVerdict::Failed;
        }

        let entries = || tagged_entries(&self.value).into_iter().flatten().map(|(_, entry)| entry);
        if !entries().any(Value::is_object) {
            StateRunVerdict::NoStates
        } else if entries().any(fails_run) {
            StateRunVerdict::Failed
        } else {
            StateRunVerdict::Succeeded
        }
    }

    /// Returns whether the run did not begin, because an SLS that it was asked for does not exist.
    pub fn lacks_named_sls(&self) -> bool {
        self.value[0].as_str().is_some_and(|error| error.starts_with(MISSING_SLS_PREFIX))
    }

    /// Returns whether a freeze or a disabled highstate has left this run of `function` out. Such a
    /// run has not succeeded, but it is not a failure of the host either (ADR 85).
    pub fn is_left_out(&self, function: &str) -> bool {
        can_be_left_out(function) && self.looks_left_out()
    }

    /// Returns whether the outcome has the form of a run that was left out. Any command can imitate
    /// that, so it counts only if the function [can be left out](can_be_left_out).
    pub fn looks_left_out(&self) -> bool {
        let is_frozen = self.value.as_str().is_some_and(|note| note.starts_with(LEFT_OUT));
        self.kind == OutcomeKind::Finished
            && !self.success
            && self.retcode == RETCODE_LEFT_OUT
            && (is_frozen || is_disabled_highstate(&self.value))
    }
}

/// Returns whether `value` is a mapping of results of which none is `False`. As in Salt, an entry
/// without a result must itself be such a mapping, and an empty mapping is a failure.
fn has_no_failed_state(value: &Value) -> bool {
    let Some(entries) = value.as_object().filter(|entries| !entries.is_empty()) else {
        return false;
    };
    !entries.values().any(fails_run)
}

/// Returns whether `entry`, one value in the return of a state run, makes that run a failure.
pub fn fails_run(entry: &Value) -> bool {
    match entry.get("result") {
        Some(result) => *result == false,
        None => entry.is_object() && !has_no_failed_state(entry),
    }
}

/// Returns whether a job of `function` can be left out. This depends on the name alone, so the
/// state machine may use it, and it covers the functions with which only Salt runs states.
pub fn can_be_left_out(function: &str) -> bool {
    catalog::is_in_state_module(function)
}

/// Returns whether `value` is Salt's return for a disabled highstate.
pub fn is_disabled_highstate(value: &Value) -> bool {
    value["name"] == HIGHSTATE_DISABLED
}

impl Unexpanded<Outcome> {
    /// Returns the [`outline`] of the complete outcome's value.
    pub fn outline(&self) -> Option<Vec<StateOutline<'_>>> {
        match &self.states {
            Some(states) => outline_entries(states.shapes()),
            None => outline(&self.head.value),
        }
    }

    /// Returns whether the host has undone the run by itself, and reports that no change stays.
    pub fn is_completely_undone(&self) -> bool {
        let entry = match &self.states {
            Some(states) => {
                states.shapes().find(|(tag, _)| *tag == UNDONE_TAG).map(|(_, shape)| shape)
            }
            None => self.head.value.get(UNDONE_TAG),
        };
        entry.and_then(count_not_undone) == Some(0)
    }

    /// Returns whether the minion has refused the run or some of its states, and reports no change.
    /// A patch run refuses its updates by failing their state.
    pub fn is_refused_without_changes(&self) -> bool {
        if self.head.success {
            return false;
        }

        let entries: Vec<(&str, &Value)> = match &self.states {
            Some(states) => states.shapes().collect(),
            None => tagged_entries(&self.head.value).into_iter().flatten().collect(),
        };
        let mut is_refused = self.was_not_attempted();
        for (tag, entry) in entries {
            if entry[REFUSED_KEY] == true {
                is_refused = true;
            } else if has_applied_change(entry) {
                return false;
            }
            is_refused |= tag == PATCHED_TAG && fails_run(entry);
        }
        is_refused
    }

    /// Returns [`was_not_attempted`] for the complete outcome.
    pub fn was_not_attempted(&self) -> bool {
        let first_state = self.states.as_ref().and_then(|states| states.shapes().next());
        was_not_attempted(&self.head) || first_state.is_some_and(|(_, shape)| was_applied(shape))
    }
}

/// Returns the outline of each state in the return `value`, or `None` if the value is not a map of
/// state results.
pub fn outline(value: &Value) -> Option<Vec<StateOutline<'_>>> {
    outline_entries(tagged_entries(value)?)
}

/// Returns each entry of the return `value` with its tag, or `None` if the value is not a map. The
/// result of `state.low` is one entry.
pub fn tagged_entries(value: &Value) -> Option<impl Iterator<Item = (&str, &Value)>> {
    let map = value.as_object()?;
    let single = is_untagged_result(value).then_some((LOW_TAG, value));
    let tagged = map.iter().take(if single.is_some() { 0 } else { map.len() });
    Some(single.into_iter().chain(tagged.map(|(tag, entry)| (tag.as_str(), entry))))
}

/// Returns whether the return `value` shows a change that a state has made. A minion in test mode
/// reports changes without a result, and has not made them.
pub fn shows_applied_change(value: &Value) -> bool {
    tagged_entries(value).into_iter().flatten().any(|(_, entry)| has_applied_change(entry))
}

fn has_applied_change(entry: &Value) -> bool {
    !entry["result"].is_null()
        && entry["changes"].as_object().is_some_and(|changes| !changes.is_empty())
}

/// Returns whether `value` is the result of one state without a tag, as `state.low` returns it.
pub fn is_untagged_result(value: &Value) -> bool {
    value.get("result").is_some_and(|result| result.is_boolean() || result.is_null())
        && value.get("comment").is_some()
        && value["changes"].is_object()
}

fn outline_entries<'a>(
    entries: impl Iterator<Item = (&'a str, &'a Value)>,
) -> Option<Vec<StateOutline<'a>>> {
    let mut states = Vec::with_capacity(entries.size_hint().0);
    let mut previous_entry = &Value::Null;
    for (tag, entry) in entries {
        if !tag.contains("_|-") {
            return None;
        }

        // The states of a table share their shapes, so most need no second look.
        if std::ptr::eq(entry, previous_entry) {
            states.push(StateOutline { tag, ..*states.last()? });
            continue;
        }
        previous_entry = entry;

        let status = StateStatus::of(entry)?;
        let is_drift = ChangeCause::of(entry).is_some_and(ChangeCause::is_drift);
        states.push(StateOutline { tag, status, is_drift });
    }
    Some(states)
}

/// Returns whether `outcome` says that the minion did not even begin the run. The reasons are a
/// refusal, a freeze, a disabled highstate, another run in progress, or a plan that was already
/// applied.
pub fn was_not_attempted(outcome: &Outcome) -> bool {
    let value = &outcome.value;
    let message = value.as_str().or_else(|| value[0].as_str()).unwrap_or_default();
    let first_state = value.as_object().and_then(|entries| entries.values().next());

    outcome.kind == OutcomeKind::Refused
        || outcome.looks_left_out()
        || [LEFT_OUT, REFUSED_PREFIX, BUSY_PREFIX].iter().any(|prefix| message.starts_with(prefix))
        || first_state.is_some_and(was_applied)
}

/// Returns whether the first `entry` of a return says that its plan was already applied.
fn was_applied(entry: &Value) -> bool {
    entry.get(APPLIED_BY_KEY).is_some()
}

/// Returns the message that explains `consequence` with the `freezes` of `minion`, or `None` if
/// none of them blocks all runs.
pub fn freeze_refusal(minion: &MinionId, consequence: &str, freezes: &[Freeze]) -> Option<String> {
    let remedy = format!(
        "when that work is done, run `saltern unfreeze {minion}` and apply the states again"
    );
    refusal_with_remedy(consequence, freezes, &remedy)
}

/// Returns the message of [`freeze_refusal`] for an operator's undo. Its remedy keeps automatic
/// runs frozen, because they would spread the change.
pub fn freeze_refusal_of_undo(
    minion: &MinionId,
    consequence: &str,
    freezes: &[Freeze],
) -> Option<String> {
    let remedy = format!(
        "have its owner replace the freeze with `saltern freeze {minion} --automatic --reason \
         TEXT`, and undo the run again"
    );
    refusal_with_remedy(consequence, freezes, &remedy)
}

fn refusal_with_remedy(consequence: &str, freezes: &[Freeze], remedy: &str) -> Option<String> {
    let freezes = freezes.iter().filter(|freeze| freeze.blocks == Blocks::AllRuns);
    let freezes: Vec<String> = freezes.map(ToString::to_string).collect();
    (!freezes.is_empty()).then(|| {
        let freezes = freezes.join(" and ");
        format!("{REFUSED_PREFIX}{consequence}, because this minion is {freezes}; {remedy}")
    })
}

/// The outcome of one state in a state run or a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateStatus {
    /// The host already matches the state.
    Unchanged,
    /// The state made a change.
    Changed,
    /// The state would make a change.
    WouldChange,
    /// The state might run, depending on how earlier states affect its condition or trigger.
    MayRun,
    /// The state was not applied, because the plan does not cover it.
    Refused,
    /// The state failed, or would fail.
    Failed,
}

impl StateStatus {
    /// Returns the status of one `entry` of a state return, or `None` if the entry is malformed.
    pub fn of(entry: &Value) -> Option<Self> {
        let changes = entry.get("changes")?;
        let has_changes = changes.as_object().is_none_or(|changes| !changes.is_empty());

        // As in Salt, a `result` of null means that a dry run found something to change.
        Some(match entry.get("result")?.as_bool() {
            Some(false) if entry[REFUSED_KEY] == true => Self::Refused,
            Some(false) => Self::Failed,
            None => Self::WouldChange,
            Some(true) if ChangeCause::of(entry).is_some() => Self::WouldChange,
            Some(true) if has_changes => Self::Changed,
            Some(true) if entry["__may_run__"] == true => Self::MayRun,
            Some(true) => Self::Unchanged,
        })
    }

    /// Returns a short description of the status for operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Changed => "changed",
            Self::WouldChange => "would change",
            Self::MayRun => "may run",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }

    /// Returns whether the state failed or was refused.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Refused | Self::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::StateRunVerdict::{Failed, LeftOut, NoStates, Succeeded};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_state_run_is_judged_by_its_value_as_well_as_its_return_code() {
        let states = |result: Value| json!({"a_|-b_|-c_|-d": {"result": result, "changes": {}}});
        let disabled = json!({"name": HIGHSTATE_DISABLED, "result": "False"});

        for (retcode, value, expected) in [
            (0, states(json!(true)), Succeeded),
            (0, states(Value::Null), Succeeded),
            (0, states(json!(false)), Failed),
            (2, states(json!(true)), Failed),
            (0, json!(["Rendering SLS 'a' failed"]), Failed),
            (0, disabled.clone(), LeftOut),
            (RETCODE_LEFT_OUT, disabled, LeftOut),
            (RETCODE_LEFT_OUT, json!("Left out: frozen"), LeftOut),
            (0, json!({"result": "False", "comment": "no"}), NoStates),
            (0, json!({}), NoStates),
            (0, json!("busy"), NoStates),
        ] {
            let kind = OutcomeKind::Finished;
            let outcome = Outcome { kind, success: retcode == 0, retcode, value, duration_ms: 0 };
            assert_eq!(outcome.judge_state_run(), expected, "{outcome:?}");
        }
    }

    #[test]
    fn the_result_of_state_low_counts_as_one_state() {
        for (result, verdict, status) in [
            (json!(true), Succeeded, StateStatus::Unchanged),
            (json!(false), Failed, StateStatus::Failed),
            (Value::Null, Succeeded, StateStatus::WouldChange),
        ] {
            let value = json!({"name": "a", "result": result, "changes": {}, "comment": ""});
            let kind = OutcomeKind::Finished;
            let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };

            assert_eq!(outcome.judge_state_run(), verdict);
            let expected = StateOutline { tag: LOW_TAG, status, is_drift: false };
            assert_eq!(outline(&outcome.value), Some(vec![expected]));
        }
    }
}
