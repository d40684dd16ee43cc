//! The `test.*` states, which never change anything. They are used to try out requisites, to show a
//! message, or to stop a run whose pillar is incomplete.
//!
//! Minions evaluate them in state runs, and masters in orchestrations.

use crate::args::{Args, ArgumentError};
use crate::catalog::Parameter;
use crate::value::repr;
use crate::{Map, StateResult, Value, parameters};
use serde_json::json;

/// One of the `test.*` state functions.
#[derive(Debug, Clone, Copy)]
pub struct TestState {
    /// The name, as `test.function`.
    pub name: &'static str,
    /// The parameters, with Salt's names.
    pub parameters: &'static [Parameter],
    /// Computes the state's verdict from its arguments. Fails if an argument is invalid.
    pub evaluate: fn(&Args, &Inputs) -> Result<Verdict, ArgumentError>,
}

/// The data that a `test.*` state needs besides its arguments.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    /// A random number, for the arguments that are set to `Random`.
    pub random: u64,
    /// The pillar value of each key in [`TestState::pillar_keys`]. Only its type is examined.
    pub pillar: Map,
}

/// The conclusion of a `test.*` state.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a verdict is unpacked at once, and never stored")]
pub enum Verdict {
    /// The state succeeds without changes, with this comment.
    InSync(String),
    /// The state fails with this comment, also in a dry run.
    Failed(String),
    /// The state pretends to have work to do.
    Pretends {
        /// The result of a dry run.
        predicted: StateResult,
        /// The result of a real run.
        applied: StateResult,
    },
}

const ANY_KEYWORDS: &[Parameter] = parameters!("name, **kwargs");

/// An argument of `test.check_pillar`, Python's name for its type, and the test for that type.
type PillarCheck = (&'static str, &'static str, fn(&Value) -> bool);

/// The checks of `test.check_pillar`. In Python, a boolean is also an integer.
const PILLAR_CHECKS: [PillarCheck; 6] = [
    ("present", "None", |_| true),
    ("boolean", "<class 'bool'>", Value::is_boolean),
    ("integer", "<class 'int'>", |value| value.is_i64() || value.is_boolean()),
    ("string", "<class 'str'>", Value::is_string),
    ("listing", "<class 'list'>", Value::is_array),
    ("dictionary", "<class 'dict'>", Value::is_object),
];

/// `test.check_pillar`, which fails if a pillar key is missing or has the wrong type.
pub const CHECK_PILLAR: TestState = TestState {
    name: "test.check_pillar",
    parameters: parameters!(
        "name, present=None, boolean=None, integer=None, string=None, listing=None, \
         dictionary=None, verbose=False"
    ),
    evaluate: check_pillar,
};

/// `test.configurable_test_state`, which reports what its arguments specify.
pub const CONFIGURABLE: TestState = TestState {
    name: "test.configurable_test_state",
    parameters: parameters!(
        "name, changes=True, result=True, comment='', warnings=None, \
         allow_test_mode_failure=False"
    ),
    evaluate: configurable,
};

/// `test.fail_with_changes`.
pub const FAIL_WITH_CHANGES: TestState = TestState {
    name: "test.fail_with_changes",
    parameters: ANY_KEYWORDS,
    evaluate: |args, _| {
        Ok(Verdict::Pretends {
            predicted: pending("If we weren't testing, this would be failed with changes"),
            applied: StateResult::new(comment(args, "Failure!"), pretended_changes()).failed(),
        })
    },
};

/// `test.fail_without_changes`.
pub const FAIL_WITHOUT_CHANGES: TestState = TestState {
    name: "test.fail_without_changes",
    parameters: ANY_KEYWORDS,
    evaluate: |args, _| {
        Ok(Verdict::Pretends {
            predicted: StateResult::failure("If we weren't testing, this would be a failure!"),
            applied: StateResult::failure(comment(args, "Failure!")),
        })
    },
};

/// `test.nop`.
pub const NOP: TestState = TestState {
    name: "test.nop",
    parameters: ANY_KEYWORDS,
    evaluate: |_, _| Ok(Verdict::InSync("Success!".into())),
};

/// `test.show_notification`, whose comment is its argument `text`.
pub const SHOW_NOTIFICATION: TestState = TestState {
    name: "test.show_notification",
    parameters: parameters!("name, text, **kwargs"),
    evaluate: |args, _| Ok(Verdict::InSync(args.get("text").map(text_of).unwrap_or_default())),
};

/// `test.succeed_with_changes`.
pub const SUCCEED_WITH_CHANGES: TestState = TestState {
    name: "test.succeed_with_changes",
    parameters: ANY_KEYWORDS,
    evaluate: |args, _| {
        Ok(Verdict::Pretends {
            predicted: pending("If we weren't testing, this would be successful with changes"),
            applied: StateResult::new(comment(args, "Success!"), pretended_changes()),
        })
    },
};

/// `test.succeed_without_changes`.
pub const SUCCEED_WITHOUT_CHANGES: TestState = TestState {
    name: "test.succeed_without_changes",
    parameters: ANY_KEYWORDS,
    evaluate: |args, _| Ok(Verdict::InSync(comment(args, "Success!"))),
};

/// All `test.*` states, sorted by name.
pub const ALL: [TestState; 8] = [
    CHECK_PILLAR,
    CONFIGURABLE,
    FAIL_WITH_CHANGES,
    FAIL_WITHOUT_CHANGES,
    NOP,
    SHOW_NOTIFICATION,
    SUCCEED_WITH_CHANGES,
    SUCCEED_WITHOUT_CHANGES,
];

impl TestState {
    /// Returns the state function `name`, such as `test.nop`, or `None` if there is none.
    pub fn find(name: &str) -> Option<Self> {
        ALL.into_iter().find(|state| state.name == name)
    }

    /// Returns the pillar keys whose values the state needs in [`Inputs::pillar`].
    ///
    /// Fails if a key is not a string.
    pub fn pillar_keys(&self, args: &Args) -> Result<Vec<String>, ArgumentError> {
        let mut keys = Vec::new();
        if self.name == CHECK_PILLAR.name {
            for (argument, ..) in PILLAR_CHECKS {
                keys.extend(args.texts(argument)?);
            }
        }
        Ok(keys)
    }
}

impl Verdict {
    /// Returns the state's result in a dry run if `test` is set, and otherwise in a real run.
    pub fn into_result(self, test: bool) -> StateResult {
        match self {
            Self::InSync(comment) => StateResult::unchanged(comment),
            Self::Failed(comment) => StateResult::failure(comment),
            Self::Pretends { predicted, .. } if test => predicted,
            Self::Pretends { applied, .. } => applied,
        }
    }
}

/// Returns the reaction of any `test.*` state to `watch`, which reports the states that changed.
/// The internal argument `__reqs__` lists them.
///
/// Fails if the argument `result` is not a boolean.
pub fn watch(args: &Args) -> Result<Verdict, ArgumentError> {
    let changes =
        json!({"Requisites with changes": args.internal("__reqs__").unwrap_or(&json!([]))});
    let report = StateResult::new(comment(args, "Watch statement fired."), changes);
    let report = StateResult { result: Some(args.flag("result", true)?), ..report };
    Ok(Verdict::Pretends { predicted: report.clone(), applied: report })
}

/// Returns the state's `comment` argument, or `default` if there is none.
fn comment(args: &Args, default: &str) -> String {
    args.get("comment").map_or_else(|| default.into(), text_of)
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| repr(value), str::to_owned)
}

/// Returns the fake `changes` mapping that Salt's test states report.
fn pretended_changes() -> Value {
    json!({"testing": {"old": "Unchanged", "new": "Something pretended to change"}})
}

/// Returns the result of a dry run that predicts the fake changes.
fn pending(comment: &str) -> StateResult {
    StateResult { result: None, ..StateResult::new(comment, pretended_changes()) }
}

fn configurable(args: &Args, inputs: &Inputs) -> Result<Verdict, ArgumentError> {
    // `changes` and `result` may be "Random". Each takes one bit of the random number.
    let flag = |name: &str, bit: u64| match args.get(name).and_then(Value::as_str) {
        Some(word) if word.eq_ignore_ascii_case("random") => Ok(inputs.random & bit != 0),
        _ => args.flag(name, true),
    };
    let changes = flag("changes", 1)?;
    let result = flag("result", 2)?;

    let report =
        StateResult::new(comment(args, ""), if changes { pretended_changes() } else { json!({}) });
    let report = StateResult { result: Some(result), warnings: args.texts("warnings")?, ..report };

    // A dry run reports a failure only if the state allows that. Otherwise its result is `None` if
    // there would be changes, and success if not.
    let fails_in_dry_run = !result && args.flag("allow_test_mode_failure", false)?;
    let result = if fails_in_dry_run { Some(false) } else { (!changes).then_some(true) };
    let predicted =
        StateResult { result, comment: comment(args, "This is a test"), ..report.clone() };
    Ok(Verdict::Pretends { predicted, applied: report })
}

fn check_pillar(args: &Args, inputs: &Inputs) -> Result<Verdict, ArgumentError> {
    let mut failed = String::new();
    let mut passed = String::new();
    for (argument, type_name, has_type) in PILLAR_CHECKS {
        for key in args.texts(argument)? {
            match inputs.pillar.get(&key).filter(|value| !value.is_null()) {
                None => failed += &format!("Pillar key \"{key}\" is missing.\n"),
                Some(value) if has_type(value) => passed += &format!("- {key} ({type_name})\n"),
                Some(_) => failed += &format!("Pillar key \"{key}\" is not {type_name}.\n"),
            }
        }
    }

    if failed.is_empty() && passed.is_empty() {
        return Err(ArgumentError(
            "no pillar key to check; set at least one of present, boolean, \
             integer, string, listing and dictionary"
                .into(),
        ));
    }

    let show_passed = args.flag("verbose", false)? && !passed.is_empty();
    let passed =
        if show_passed { format!("Those keys passed the check:\n{passed}") } else { String::new() };
    Ok(if failed.is_empty() { Verdict::InSync(passed) } else { Verdict::Failed(failed + &passed) })
}
