//! The functions and arguments that only a native minion has.
//!
//! Salt reports an unknown function itself, so only those of Saltern's own features are named here.
//! Most of Salt's functions drop an unknown keyword without a word, which is more dangerous.

use saltern_sls::data::from_json;
use saltern_wire::binary::UPGRADE;
use saltern_wire::function::Invocation;
use saltern_wire::state_call::{LOW, RunMode, StateCall, is_undo};
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_KEYWORD, UNDO_ON_FAILURE_KEYWORD};

/// The remedy for a feature that has no counterpart in Salt.
pub(super) const ADOPT: &str = "switch the host to the native minion with `saltern migrate adopt`";

/// The arguments of built-in functions that Salt accepts and ignores. Each row has the beginning of
/// the functions' names, the parameter and the remedy.
const IGNORED_BY_SALT: [(&str, &str, &str); 11] = [
    ("cmd.script", "source_hash", "fetch the script with file.managed, and use cmd.run"),
    ("pkg.", "lock_timeout", "remove it"),
    ("state.", "failhard", "set failhard in the states or in the minion's configuration"),
    ("state.", "strict", "remove it, or target only native minions"),
    ("state.", "time_limit", "remove it, and end a long run with `saltern job kill`"),
    ("state.", CONFIRM_KEYWORD, "remove it, or target only native minions"),
    ("state.", UNDO_KEYWORD, ADOPT),
    ("state.", UNDO_ON_FAILURE_KEYWORD, "remove it, or target only native minions"),
    ("state.run_request", "test", "see the dry run with state.check_request"),
    ("state.sls_id", "exclude", "remove it"),
    ("state.template", "test", "use state.apply or state.high for a dry run"),
];

/// Fails with the reason if `call` belongs to a feature that stock minions do not have.
pub(super) fn check_function(call: &Invocation) -> Result<(), String> {
    let function = call.function.as_str();
    let has_arguments = !call.arguments.is_empty() || !call.keywords.is_empty();
    let (feature, remedy) = match function {
        "state.check" => ("tests of states", ADOPT),
        "state.shadow" => ("shadow mode", ADOPT),
        "state.dismiss_leftovers" => ("leftovers", ADOPT),
        "state.dismiss_owed" | "state.list_owed" => ("owed states", ADOPT),
        UPGRADE => ("minion binaries", "upgrade Salt with the host's package manager"),
        "machine.change" | "machine.inspect" => ("the management of machines", ADOPT),
        "pkg.inventory" | "pkg.reboot_reasons" => ("the package inventory", ADOPT),
        "statistics.sample" => ("statistics", ADOPT),
        "status.refusals" => ("counts of refused messages", "read the minion's log"),
        "beacons.status" => ("the status of beacons", "run beacons.list"),
        "schedule.job_status" if !has_arguments => {
            ("the status of all schedules", "run schedule.list")
        }
        "state.list_undoable" => ("the undo journal", ADOPT),
        _ if is_undo(function, &call.keywords) => ("undo", ADOPT),
        _ => return Ok(()),
    };
    Err(format!("a stock minion does not support {feature} ({function}); {remedy}"))
}

/// Fails with the reason if Salt would ignore a keyword of `call`.
pub(super) fn check_arguments(call: &Invocation) -> Result<(), String> {
    let function = &call.function;

    // Salt would apply the state, and the masters would record a dry run.
    if function == LOW && StateCall::of(call).is_some_and(|low| low.mode != RunMode::Apply) {
        return Err(format!(
            "a stock minion would ignore `test` in the data of {LOW}; use state.single for a dry \
             run"
        ));
    }

    for (prefix, name, remedy) in IGNORED_BY_SALT {
        let is_set = call.keywords.get(name).is_some_and(|value| from_json(value, false).is_true());
        if function.starts_with(prefix) && is_set {
            return Err(format!(
                "a stock minion would ignore the argument {name} of {function}; {remedy}"
            ));
        }
    }
    Ok(())
}
