//! The `test.*` states, which never change the host. They are used to try out requisites, to show a
//! message, or to stop a run whose pillar is incomplete.

use crate::{
    Args, ArgumentError, Change, CheckFn, CheckOutcome, CheckResult, FunctionError, Host,
    StateFunction, StateResult, parameters, python,
};
use saltern_wire::Value;
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        parameters: parameters!(
            "name, present=None, boolean=None, integer=None, string=None, listing=None, \
             dictionary=None, verbose=False"
        ),
        ..state("test.check_pillar", check_pillar)
    },
    StateFunction {
        parameters: parameters!(
            "name, changes=True, result=True, comment='', warnings=None, \
             allow_test_mode_failure=False"
        ),
        ..state("test.configurable_test_state", configurable)
    },
    state("test.fail_with_changes", |_, args| {
        let report = StateResult::new(comment(args, "Failure!"), pretended_changes()).failed();
        CheckOutcome::needs_change(
            StateResult::new(
                "If we weren't testing, this would be failed with changes",
                pretended_changes(),
            ),
            |_| Ok(report),
        )
    }),
    state("test.fail_without_changes", |_, args| {
        let predicted =
            StateResult::unchanged("If we weren't testing, this would be a failure!").failed();
        pretend(predicted, StateResult::unchanged(comment(args, "Failure!")).failed())
    }),
    state("test.nop", |_, _| CheckOutcome::in_sync("Success!")),
    StateFunction {
        parameters: parameters!("name, text, **kwargs"),
        ..state("test.show_notification", |_, args| {
            CheckOutcome::in_sync(args.get("text").map(python::text).unwrap_or_default())
        })
    },
    state("test.succeed_with_changes", |_, args| {
        let report = StateResult::new(comment(args, "Success!"), pretended_changes());
        CheckOutcome::needs_change(
            StateResult::new(
                "If we weren't testing, this would be successful with changes",
                pretended_changes(),
            ),
            |_| Ok(report),
        )
    }),
    state("test.succeed_without_changes", |_, args| {
        CheckOutcome::in_sync(comment(args, "Success!"))
    }),
];

/// Defines a `test.*` state that accepts any keyword argument. When a state that it watches has
/// changed, it only reports which ones.
const fn state(name: &'static str, check: CheckFn) -> StateFunction {
    StateFunction { name, parameters: parameters!("name, **kwargs"), check, watch: Some(watch) }
}

/// Returns the state's `comment` argument, or `default` if there is none.
fn comment(args: &Args, default: &str) -> String {
    args.get("comment").map_or_else(|| default.into(), python::text)
}

/// Returns the fake `changes` mapping that Salt's test states report.
fn pretended_changes() -> Value {
    json!({"testing": {"old": "Unchanged", "new": "Something pretended to change"}})
}

/// Returns a check result that reports `predicted` in a dry run and `applied` in a real run,
/// without doing anything.
fn pretend(predicted: StateResult, applied: StateResult) -> CheckResult {
    Ok(CheckOutcome::NeedsChange(Change::new(predicted, |_| Ok(applied))))
}

/// Handles a watched change by reporting the requisites that changed.
fn watch(_: &Host, args: &Args) -> CheckResult {
    let changes =
        json!({"Requisites with changes": args.internal("__reqs__").unwrap_or(&json!([]))});
    let report = StateResult::new(comment(args, "Watch statement fired."), changes);
    let report = StateResult { result: Some(args.flag("result", true)?), ..report };
    pretend(report.clone(), report)
}

/// Implements `test.configurable_test_state`, which reports the result, changes and comment that
/// its arguments specify.
fn configurable(host: &Host, args: &Args) -> CheckResult {
    // `changes` and `result` may be "Random". A hash of the time provides one random byte for each.
    let random_bytes = blake3::hash(&host.context.clock.wall_unix_micros().to_le_bytes());
    let flag = |name: &str, byte_index: usize| match args.get(name).and_then(Value::as_str) {
        Some(word) if word.eq_ignore_ascii_case("random") => {
            Ok(random_bytes.as_bytes()[byte_index] < 128)
        }
        _ => args.flag(name, true),
    };
    let changes = flag("changes", 0)?;
    let result = flag("result", 1)?;

    let report =
        StateResult::new(comment(args, ""), if changes { pretended_changes() } else { json!({}) });
    let report = StateResult { result: Some(result), warnings: args.texts("warnings")?, ..report };

    // A dry run reports a failure only if the state allows that. Otherwise its result is `None` if
    // there would be changes, and success if not.
    let fails_in_dry_run = !result && args.flag("allow_test_mode_failure", false)?;
    let result = if fails_in_dry_run { Some(false) } else { (!changes).then_some(true) };
    pretend(
        StateResult { result, comment: comment(args, "This is a test"), ..report.clone() },
        report,
    )
}

/// Implements `test.check_pillar`. Fails if a listed pillar key is missing or has the wrong type,
/// or if the state lists no key.
fn check_pillar(host: &Host, args: &Args) -> CheckResult {
    // Each row has the state argument, Python's name for the type, and the test for that type. In
    // Python, a boolean is also an integer.
    let checks = [
        ("present", "None", (|_| true) as fn(&Value) -> bool),
        ("boolean", "<class 'bool'>", Value::is_boolean),
        ("integer", "<class 'int'>", |value| value.is_i64() || value.is_boolean()),
        ("string", "<class 'str'>", Value::is_string),
        ("listing", "<class 'list'>", Value::is_array),
        ("dictionary", "<class 'dict'>", Value::is_object),
    ];

    let mut failed = String::new();
    let mut passed = String::new();
    for (argument, type_name, has_type) in checks {
        for key in args.texts(argument)? {
            match host.tree().pillar(&key, ":")? {
                value if value.is_null() => {
                    failed += &format!("Pillar key \"{key}\" is missing.\n")
                }
                value if has_type(&value) => passed += &format!("- {key} ({type_name})\n"),
                _ => failed += &format!("Pillar key \"{key}\" is not {type_name}.\n"),
            }
        }
    }

    if failed.is_empty() && passed.is_empty() {
        return Err(ArgumentError(
            "no pillar key to check; set at least one of present, boolean, \
             integer, string, listing and dictionary"
                .into(),
        )
        .into());
    }

    let show_passed = args.flag("verbose", false)? && !passed.is_empty();
    let passed =
        if show_passed { format!("Those keys passed the check:\n{passed}") } else { String::new() };
    if failed.is_empty() {
        CheckOutcome::in_sync(passed)
    } else {
        Err(FunctionError::Failed(failed + &passed))
    }
}
