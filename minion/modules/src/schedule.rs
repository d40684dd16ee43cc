//! The `schedule` states, which manage the minion's own schedules through the functions
//! `schedule.*`.
//!
//! A check calls the function with `test=True`, so the function alone decides what is valid and
//! what has changed.

use crate::argument_names::has_word;
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, StateFunction, StateResult, parameters,
};
use saltern_wire::schedule::Timing;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The arguments of `schedule.present`, apart from those of its [`Timing`].
const KEYWORDS: &str = "enabled function jid_include job_args job_kwargs maxrunning metadata \
                        offline persist return_config return_job return_kwargs returner";

const ENABLED: StateFunction = StateFunction::new(
    "schedule.enabled",
    parameters!("name, persist=True, offline=False, **kwargs"),
    |host, args| check_switch(host, args, true),
);

pub(super) const STATES: &[StateFunction] = &[
    StateFunction::new("schedule.present", parameters!("name, **kwargs"), check_present),
    StateFunction { name: "schedule.absent", check: check_absent, ..ENABLED },
    ENABLED,
    StateFunction {
        name: "schedule.disabled",
        check: |host, args| check_switch(host, args, false),
        ..ENABLED
    },
];

/// A call of one of the functions `schedule.*` and `beacons.*` that makes a change.
pub(crate) struct Edit {
    pub function: &'static str,
    pub arguments: Vec<Value>,
    pub keywords: Map,
}

impl Edit {
    /// Calls the function, with `test=True` if `is_test` is set, and returns its comment and its
    /// changes.
    ///
    /// Fails with the comment if the function refuses the change.
    pub fn run(&self, host: &Host, is_test: bool) -> Result<(String, Value), FunctionError> {
        let mut keywords = self.keywords.clone();
        keywords.insert("test".into(), is_test.into());
        let returned = host.tree().call_value(self.function, self.arguments.clone(), keywords)?;

        let comment = returned["comment"].as_str().unwrap_or_default().to_owned();
        if returned["result"] != true {
            return Err(FunctionError::Failed(comment));
        }
        Ok((comment, returned.get("changes").cloned().unwrap_or_else(|| json!({}))))
    }

    /// Returns the outcome of a state that needs this call. `comment` and `changes` are the state's
    /// result once the call has been made.
    ///
    /// Fails if the function would refuse the change.
    pub fn into_change(self, host: &Host, comment: String, changes: Value) -> CheckResult {
        let (prediction, _) = self.run(host, true)?;
        CheckOutcome::needs_change(StateResult::new(prediction, changes.clone()), move |host| {
            self.run(host, false)?;
            Ok(StateResult::new(comment, changes))
        })
    }
}

/// Returns the schedule `name` as the functions show it, or `None` if the minion has none.
fn find(host: &Host, name: &str) -> Result<Option<Map>, FunctionError> {
    let entry = host.tree().call_value("schedule.is_enabled", vec![name.into()], Map::new())?;
    Ok(entry.as_object().filter(|entry| !entry.is_empty()).cloned())
}

/// Returns whether `schedule.present` has the argument `name`.
pub(crate) fn is_keyword(name: &str) -> bool {
    has_word(KEYWORDS, name) || Timing::KEYS.contains(&name)
}

/// Returns the keywords for `schedule.add` among the arguments of a `schedule.present` state. As in
/// Salt, the others are ignored.
pub fn schedule_keywords_of_state(args: &Args) -> Map {
    let mut keywords = args.keywords().clone();
    keywords.retain(|name, _| is_keyword(name));
    keywords
}

/// Prepares a call of `function` for the state's schedule, with the arguments that it takes.
fn edit(function: &'static str, args: &Args) -> Result<Edit, FunctionError> {
    let defines = matches!(function, "schedule.add" | "schedule.modify");
    let mut keywords = if defines { schedule_keywords_of_state(args) } else { Map::new() };
    for option in ["persist", "offline"] {
        keywords.extend(args.get(option).map(|value| (option.to_owned(), value.clone())));
    }
    Ok(Edit { function, arguments: vec![args.required_text("name")?.into()], keywords })
}

fn check_present(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    if find(host, &name)?.is_none() {
        let comment = format!("Adding new job {name} to schedule");
        return edit("schedule.add", args)?.into_change(host, comment, json!({name: "added"}));
    }

    let modify = edit("schedule.modify", args)?;
    let (comment, changes) = modify.run(host, true)?;
    if changes == json!({}) {
        return CheckOutcome::in_sync(comment);
    }
    modify.into_change(host, format!("Modifying job {name} in schedule"), changes)
}

fn check_absent(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    if find(host, &name)?.is_none() {
        return CheckOutcome::in_sync(format!("Job {name} not present in schedule"));
    }

    let comment = format!("Removed job {name} from schedule");
    edit("schedule.delete", args)?.into_change(host, comment, json!({name: "removed"}))
}

/// Checks the state `schedule.enabled` or, unless `enables` is set, `schedule.disabled`.
fn check_switch(host: &Host, args: &Args, enables: bool) -> CheckResult {
    let name = args.required_text("name")?;
    let Some(entry) = find(host, &name)? else {
        return CheckOutcome::in_sync(format!("Job {name} not present in schedule"));
    };

    let (function, word, comment) = if enables {
        ("schedule.enable_job", "enabled", format!("Enabled job {name} from schedule"))
    } else {
        ("schedule.disable_job", "disabled", format!("Disabled job {name} from schedule"))
    };
    if entry.get("enabled") == Some(&enables.into()) {
        return CheckOutcome::in_sync(format!("Job {name} is already {word}"));
    }
    edit(function, args)?.into_change(host, comment, json!({name: word}))
}
