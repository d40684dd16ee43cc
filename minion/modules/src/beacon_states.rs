//! The `beacon` states, which manage the minion's own beacons through the functions `beacons.*`.

use crate::schedule::Edit;
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, StateFunction, StateResult, parameters,
};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(super) const STATES: &[StateFunction] = &[
    StateFunction::new("beacon.present", parameters!("name, save=False, **kwargs"), check_present),
    StateFunction::new("beacon.absent", parameters!("name, save=False, **kwargs"), check_absent),
    StateFunction::new("beacon.enabled", parameters!("name, **kwargs"), |host, args| {
        check_switch(host, args, true)
    }),
    StateFunction::new("beacon.disabled", parameters!("name, **kwargs"), |host, args| {
        check_switch(host, args, false)
    }),
];

/// Returns the configuration of the beacon `name`, or `None` if the minion has no such beacon.
fn find(host: &Host, name: &str) -> Result<Option<Value>, FunctionError> {
    let keywords = Map::from_iter([("return_yaml".into(), false.into())]);
    Ok(host.tree().call_value("beacons.list", Vec::new(), keywords)?.get(name).cloned())
}

fn edit(function: &'static str, arguments: Vec<Value>) -> Edit {
    Edit { function, arguments, keywords: Map::new() }
}

/// Returns the configuration, as Salt's list of mappings, that the arguments of a `beacon.present`
/// state describe. Options that the beacon does not have are left out, because Salt ignores them.
pub fn beacon_config_of_state(args: &Args) -> Value {
    let unread = unread_options(args);
    let mut options = args.keywords().clone();
    crate::beacons::drop_unread_item_options(module_of(args), &mut options);

    let mut config = Vec::new();
    for (key, value) in options.iter().filter(|(key, _)| !unread.contains_key(*key)) {
        // Salt's documentation spells the option `enable` in this state.
        let key = if key == "enable" { "enabled" } else { key.as_str() };
        config.push(json!({key: value}));
    }
    config.into()
}

/// Returns the arguments of a `beacon.present` state that its beacon does not have.
pub(crate) fn unread_options(args: &Args) -> Map {
    let mut options = args.keywords().clone();
    options.shift_remove("enable");
    crate::beacons::unread_options(module_of(args), options)
}

/// Returns the names of the unknown options that a `beacon.present` state sets for single watched
/// items, such as files or services.
pub(crate) fn unread_item_options(args: &Args) -> Vec<String> {
    crate::beacons::drop_unread_item_options(module_of(args), &mut args.keywords().clone())
}

fn module_of(args: &Args) -> &str {
    args.get("beacon_module").or(args.get("name")).and_then(Value::as_str).unwrap_or_default()
}

fn check_present(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let arguments = vec![json!(name), beacon_config_of_state(args)];

    let outcome = if find(host, &name)?.is_none() {
        let comment = format!("Adding {name} to beacons");
        edit("beacons.add", arguments).into_change(host, comment, json!({&name: "added"}))?
    } else {
        let modify = edit("beacons.modify", arguments);
        let (comment, changes) = modify.run(host, true)?;
        if changes == json!({}) {
            CheckOutcome::InSync(comment)
        } else {
            modify.into_change(host, format!("Modifying {name} in beacons"), changes)?
        }
    };
    with_save(host, args, outcome)
}

fn check_absent(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let outcome = if find(host, &name)?.is_none() {
        CheckOutcome::InSync(format!("{name} not configured in beacons"))
    } else {
        let comment = format!("Removed {name} from beacons");
        let changes = json!({&name: "removed"});
        edit("beacons.delete", vec![json!(name)]).into_change(host, comment, changes)?
    };
    with_save(host, args, outcome)
}

/// Makes a state with `save` also save the minion's beacons. That is a change even if the beacon is
/// as the state describes it, unless it has been saved like that.
fn with_save(host: &Host, args: &Args, outcome: CheckOutcome) -> CheckResult {
    if !args.flag("save", false)? {
        return Ok(outcome);
    }

    let name = args.required_text("name")?;
    let save = edit("beacons.save", Vec::new());
    let saved = format!("Beacon {name} saved");
    let predicted = match &outcome {
        CheckOutcome::NeedsChange(change) | CheckOutcome::MayChange(change) => {
            let comment = format!("{}\nBeacon {name} would be saved", change.predicted.comment);
            StateResult::new(comment, change.predicted.changes.clone())
        }
        CheckOutcome::InSync(_) if save.run(host, true)?.1.get(&name).is_some() => {
            return save.into_change(host, saved, json!({name: "saved"}));
        }
        CheckOutcome::InSync(_) => return Ok(outcome),
    };

    CheckOutcome::needs_change(predicted, move |host| {
        let result = outcome.apply(host)?;
        save.run(host, false)?;
        Ok(StateResult::new(format!("{}\n{saved}", result.comment), result.changes))
    })
}

/// Checks the state `beacon.enabled` or, unless `enables` is set, `beacon.disabled`.
fn check_switch(host: &Host, args: &Args, enables: bool) -> CheckResult {
    let name = args.required_text("name")?;
    let Some(config) = find(host, &name)? else {
        return CheckOutcome::in_sync(format!("{name} not a configured beacon"));
    };

    let (function, word, comment) = if enables {
        ("beacons.enable_beacon", "enabled", format!("Enabled {name} from beacons"))
    } else {
        ("beacons.disable_beacon", "disabled", format!("Disabled beacon {name}."))
    };
    let flag = config.as_array().into_iter().flatten().rev().find_map(|item| item.get("enabled"));
    if flag.is_none_or(crate::python::is_true) == enables {
        return CheckOutcome::in_sync(format!("Beacon {name} is already {word}"));
    }
    edit(function, vec![json!(name)]).into_change(host, comment, json!({name: word}))
}
