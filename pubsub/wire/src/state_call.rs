//! Classifies the calls that run or check states, for the health of hosts.
//!
//! The master that signs a job classifies it, and puts the result into the job's excerpt.

use crate::catalog::{self, Flag};
use crate::function::Invocation;
use crate::health_check::HEALTH_KEYWORD;
use crate::patch::{PATCHED, is_patch};
use crate::plan::{APPLY_PLAN, AT_KEYWORD, DEPLOY, PLAN, STAGED_KEYWORD, name_set};
use crate::sensitive::Sensitive;
use crate::undo::{UNDO, UNDO_KEYWORD};
use crate::{Map, Value};
use serde::{Deserialize, Serialize};

/// The function that applies one low chunk, and returns its result without a tag.
pub const LOW: &str = "state.low";

/// The functions that apply the top file if no argument selects other states.
const HIGHSTATE_FUNCTIONS: [&str; 6] =
    ["state.apply", "state.highstate", "state.test", PLAN, APPLY_PLAN, DEPLOY];

/// The functions whose states are not named by their arguments.
const AD_HOC_FUNCTIONS: [&str; 6] = [
    LOW,
    "state.single",
    "state.high",
    "state.template",
    "state.template_str",
    "state.run_request",
];

/// The parameters that decide which states a call runs.
const SELECTING_PARAMETERS: [&str; 8] =
    ["mods", "id_", "topfn", "exclude", "whitelist", "saltenv", "pillarenv", "pillar"];

/// A call that runs or checks states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateCall {
    /// The name of the function.
    pub function: String,
    /// Whether the call may change the host.
    pub mode: RunMode,
    /// The states that the call runs.
    pub selection: Selection,
    /// Whether the call is a step of a rollout's rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback: bool,
}

/// The way in which a call treats its states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunMode {
    /// The call applies the states.
    Apply,
    /// The call is a dry run that cannot tell drift from intended changes.
    DryRun,
    /// The call is a plan.
    Plan {
        /// Whether the plan also looks for leftovers.
        has_leftovers: bool,
    },
}

/// The set of states that a call runs. Calls of different functions may have the same selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selection {
    /// All states that the top file assigns to the minion.
    Highstate,
    /// The states that some arguments select, with the fingerprint of those arguments.
    Named(u64),
    /// States that are not part of the state tree, such as that of `state.single`.
    AdHoc,
    /// No states, but the steps that undo an earlier run.
    Undo,
}

impl StateCall {
    /// Classifies `call`. Returns `None` if its result says nothing about the host's present
    /// states: it runs no states, is a mock run, is a plan for an earlier or a staged revision, or
    /// only predicts an undo or a patch run.
    ///
    /// This reads the catalog, so the state machine takes the result from the job's excerpt.
    pub fn of(call: &Invocation) -> Option<Self> {
        if !catalog::is_in_state_module(&call.function) {
            return None;
        }
        let entry = catalog::find(&call.function).filter(|entry| entry.has(Flag::ReturnsStates))?;

        // The options of `state.low` are in its chunk, which still shows them if it is sealed.
        let chunk = call.keywords.get("data").or(call.arguments.first());
        let sealed = chunk.and_then(Sensitive::of);
        let keywords = if entry.name == LOW {
            sealed.as_ref().map(Sensitive::shown).or(chunk).and_then(Value::as_object)
        } else {
            Some(&call.keywords)
        };

        // A minion accepts `test` in any capitalisation.
        let argument = |name: &str| {
            let mut keywords = keywords.into_iter().flatten();
            let keyword = keywords.find(|(key, _)| key.eq_ignore_ascii_case(name));
            let position = entry.parameters.iter().position(|parameter| parameter.name == name);
            let value = keyword.map(|(_, value)| value).or_else(|| call.arguments.get(position?));
            value.filter(|value| !value.is_null())
        };
        let is_set = |name: &str| argument(name).is_some_and(is_true);
        let is_at_other_revision = argument(AT_KEYWORD).or(argument(STAGED_KEYWORD)).is_some();
        if is_set("mock") || (entry.name == PLAN && is_at_other_revision) {
            return None;
        }

        let mode = if entry.name == PLAN {
            RunMode::Plan { has_leftovers: is_set("leftovers") }
        } else if is_set("test") || matches!(entry.name, "state.test" | "state.request") {
            RunMode::DryRun
        } else {
            RunMode::Apply
        };

        let selectors =
            SELECTING_PARAMETERS.map(|name| argument(name).map(name_set).unwrap_or_default());
        let selects_all = selectors.iter().all(|names| names.is_empty());
        let is_patch = is_patch(entry.name, &call.keywords);
        let selection = if is_undo(entry.name, &call.keywords) {
            Selection::Undo
        } else if is_patch {
            Selection::Named(fingerprint(PATCHED))
        } else if AD_HOC_FUNCTIONS.contains(&entry.name) {
            Selection::AdHoc
        } else if selects_all && HIGHSTATE_FUNCTIONS.contains(&entry.name) {
            Selection::Highstate
        } else {
            Selection::Named(fingerprint(&serde_json::json!(selectors).to_string()))
        };

        if (selection == Selection::Undo || is_patch) && mode != RunMode::Apply {
            return None;
        }

        let is_rollback = entry.name == "state.apply" && call.keywords.contains_key(HEALTH_KEYWORD);
        Some(Self { function: entry.name.to_owned(), mode, selection, is_rollback })
    }
}

/// Returns whether a call of `function` with `keywords` undoes a run, or plans to.
pub fn is_undo(function: &str, keywords: &Map) -> bool {
    let names_runs = keywords.get(UNDO_KEYWORD).is_some_and(|jids| !jids.is_null());
    function == UNDO || (matches!(function, PLAN | APPLY_PLAN) && names_runs)
}

/// Returns whether a call of `function` with `keywords` runs states that Saltern makes up itself,
/// so that it neither applies nor checks a revision. That is so for an undo and a patch run.
pub fn has_built_in_states(function: &str, keywords: &Map) -> bool {
    is_undo(function, keywords) || is_patch(function, keywords)
}

/// Returns a short hash of `text`, such as the tag of a state. It is stored, so it must not change.
pub fn fingerprint(text: &str) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..8]);
    u64::from_be_bytes(bytes)
}

/// Returns whether a minion reads the argument `value` as a flag that is set.
fn is_true(value: &Value) -> bool {
    *value == true
        || *value == 1
        || value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(line: &str) -> Option<StateCall> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        StateCall::of(&Invocation::from_words(&words[0], &words[1..]).expect("a call"))
    }

    #[test]
    fn the_mode_follows_the_function_and_its_arguments() {
        for (line, expected) in [
            ("state.apply web", Some(RunMode::Apply)),
            ("state.apply web mock=False test=False", Some(RunMode::Apply)),
            ("state.apply web test=True", Some(RunMode::DryRun)),
            ("state.apply web Test=True", Some(RunMode::DryRun)),
            ("state.highstate True", Some(RunMode::DryRun)),
            (r#"state.low {"state":"test"}"#, Some(RunMode::Apply)),
            (r#"state.low {"test":true}"#, Some(RunMode::DryRun)),
            (r#"state.low data={"test":true}"#, Some(RunMode::DryRun)),
            ("state.low {} test=True", Some(RunMode::Apply)),
            ("state.test", Some(RunMode::DryRun)),
            ("state.plan staged=files/base", None),
            ("state.plan leftovers=True", Some(RunMode::Plan { has_leftovers: true })),
            ("state.plan at=main", None),
            ("state.plan undo=1", None),
            ("state.plan patch=all", None),
            ("state.undo last test=True", None),
            ("state.apply web mock=True", None),
            ("state.apply web None None False None None None None False True", None),
            ("state.show_sls web", None),
            ("test.ping", None),
        ] {
            assert_eq!(classify(line).map(|call| call.mode), expected, "{line}");
        }
    }

    #[test]
    fn calls_that_run_the_same_states_have_the_same_selection() {
        let selection = |line| classify(line).expect("a state call").selection;

        for line in ["state.apply", "state.highstate queue=True", "state.apply_plan x"] {
            assert_eq!(selection(line), Selection::Highstate, "{line}");
        }
        assert_eq!(selection("state.sls web,db"), selection("state.plan mods=db,web"));
        assert_ne!(selection("state.apply web"), selection("state.apply db"));
        assert_ne!(selection("state.apply exclude=web"), Selection::Highstate);
        assert_eq!(selection("state.single test.nop x"), Selection::AdHoc);
        assert_eq!(selection("state.low {}"), Selection::AdHoc);
        assert_eq!(selection("state.apply_plan x undo=1"), Selection::Undo);
        assert_ne!(selection("state.apply_plan x patch=all"), Selection::Highstate);
        assert_eq!(selection("state.undo last"), Selection::Undo);

        let guarded = "state.apply confirm_within=60 undo_on_failure=True";
        assert_eq!(selection(guarded), Selection::Highstate);
    }
}
