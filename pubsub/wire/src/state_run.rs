//! Classifies the jobs that run states, and reads the outline of their returns.
//!
//! The health of hosts is derived with this module. A return comes from a minion and may have any
//! shape.

use crate::api::changes::StateStatus;
use crate::catalog::{self, Flag};
use crate::freeze::Freeze;
use crate::function::Invocation;
use crate::job::{Outcome, OutcomeKind, Unexpanded};
use crate::plan::{APPLIED_BY_KEY, APPLY_PLAN, ChangeCause, DEPLOY, PLAN, name_set};
use crate::rollback::AT_KEYWORD;
use crate::{LEFT_OUT, MinionId, Value};
use serde::{Deserialize, Serialize};

/// The beginning of the error with which a minion refuses states, for example if it is frozen.
pub const REFUSED_PREFIX: &str = "Refused: ";

/// The beginning of the error that a minion returns while another state run has the run lock.
pub const BUSY_PREFIX: &str = "The function \"state.";

/// The functions that apply the top file if no argument selects other states.
const HIGHSTATE_FUNCTIONS: [&str; 6] =
    ["state.apply", "state.highstate", "state.test", PLAN, APPLY_PLAN, DEPLOY];

/// The functions whose states are not named by their arguments.
const AD_HOC_FUNCTIONS: [&str; 5] =
    ["state.single", "state.high", "state.template", "state.template_str", "state.run_request"];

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

impl StateCall {
    /// Classifies `call`. Returns `None` if its result says nothing about the host's present
    /// states: it runs no states, is a mock run, or is a plan for an earlier revision.
    ///
    /// This reads the catalog, so the state machine takes the result from the job's excerpt.
    pub fn of(call: &Invocation) -> Option<Self> {
        if !catalog::is_in_state_module(&call.function) {
            return None;
        }
        let entry = catalog::find(&call.function).filter(|entry| entry.has(Flag::ReturnsStates))?;

        // A minion accepts `test` in any capitalisation.
        let argument = |name: &str| {
            let keyword = call.keywords.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            let position = entry.parameters.iter().position(|parameter| parameter.name == name);
            let value = keyword.map(|(_, value)| value).or_else(|| call.arguments.get(position?));
            value.filter(|value| !value.is_null())
        };
        let is_set = |name: &str| argument(name).is_some_and(is_true);
        if is_set("mock") || (entry.name == PLAN && argument(AT_KEYWORD).is_some()) {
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
        let selection = if AD_HOC_FUNCTIONS.contains(&entry.name) {
            Selection::AdHoc
        } else if selects_all && HIGHSTATE_FUNCTIONS.contains(&entry.name) {
            Selection::Highstate
        } else {
            Selection::Named(fingerprint(&serde_json::json!(selectors).to_string()))
        };

        Some(Self { function: entry.name.to_owned(), mode, selection })
    }
}

impl StateOutline<'_> {
    /// Returns whether the host matches the state after the run.
    pub fn is_in_order(&self) -> bool {
        matches!(self.status, StateStatus::Changed | StateStatus::Unchanged)
    }
}

impl Unexpanded<Outcome> {
    /// Returns the [`outline`] of the complete outcome's value.
    pub fn outline(&self) -> Option<Vec<StateOutline<'_>>> {
        match &self.states {
            Some(states) => outline_entries(states.shapes()),
            None => outline(&self.head.value),
        }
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
    outline_entries(value.as_object()?.iter().map(|(tag, entry)| (tag.as_str(), entry)))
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
/// refusal, a hold, another run in progress, or a plan that was already applied.
pub fn was_not_attempted(outcome: &Outcome) -> bool {
    let value = &outcome.value;
    let message = value.as_str().or_else(|| value[0].as_str()).unwrap_or_default();
    let first_state = value.as_object().and_then(|entries| entries.values().next());

    outcome.kind == OutcomeKind::Refused
        || [LEFT_OUT, REFUSED_PREFIX, BUSY_PREFIX].iter().any(|prefix| message.starts_with(prefix))
        || first_state.is_some_and(was_applied)
}

/// Returns whether the first `entry` of a return says that its plan was already applied.
fn was_applied(entry: &Value) -> bool {
    entry.get(APPLIED_BY_KEY).is_some()
}

/// Returns the message that explains `consequence` with the `freezes` of `minion`, or `None` if
/// there are none.
pub fn freeze_refusal(minion: &MinionId, consequence: &str, freezes: &[Freeze]) -> Option<String> {
    let freezes: Vec<String> = freezes.iter().map(ToString::to_string).collect();
    (!freezes.is_empty()).then(|| {
        format!(
            "{REFUSED_PREFIX}{consequence}, because this minion is {}; when that work is done, run \
             `saltern unfreeze {minion}` and apply the states again",
            freezes.join(" and ")
        )
    })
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
            ("state.test", Some(RunMode::DryRun)),
            ("state.plan leftovers=True", Some(RunMode::Plan { has_leftovers: true })),
            ("state.plan at=main", None),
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
    }
}
