//! Compares the table of functions that call other functions with the source of Salt 3008.
//!
//! A function that the table lacks would carry a call past the guard of templates, the sealing of
//! credentials and a freeze.

use crate::machine::REPOSITORY;
use saltern_fleet::process;
use saltern_lab::stock::{Release, Salt};
use saltern_wire::wrapping_functions::{DeclaringParameter, FunctionKind, Slot, Wrapper};
use std::collections::BTreeSet;
use std::path::Path;

/// The parameters that look as if they name a function, but describe no call with arguments.
const NO_CALLS: [&str; 15] = [
    // These only search for the name.
    "modules/mine.delete(fun)",
    "modules/mine.get(fun)",
    "modules/ret.get_fun(fun)",
    "modules/saltutil.is_running(fun)",
    "runners/jobs.last_run(function)",
    "runners/jobs.list_jobs(search_function)",
    "runners/mine.get(fun)",
    // These take a Python function, or one of a driver for a cloud or a network device.
    "modules/cloud.action(fun)",
    "modules/napalm_mod.junos_call(fun)",
    "modules/napalm_mod.netmiko_fun(fun)",
    "states/cmd.call(func)",
    "states/cmd.wait_call(func)",
    // These take a callback. The guard keeps foreign text from choosing it.
    "modules/highstate_doc.render(jinja_template_function)",
    "states/loop.until_no_eval(compare_operator)",
    "states/salt.function(fail_function)",
];

/// Returns the parameters of `function` that name or declare calls according to the table.
/// `directory` is the directory of Salt's source that has the function.
fn slots_of(directory: &str, function: &str) -> Vec<Slot> {
    let kind = match directory {
        "modules" => FunctionKind::Execution,
        "runners" => FunctionKind::Runner,
        _ => FunctionKind::State,
    };
    let declaring = DeclaringParameter::all_of(kind, function).into_iter().map(|each| each.slot);
    declaring.chain(Wrapper::of(kind, function).map(|wrapper| wrapper.function)).collect()
}

#[test]
fn the_table_has_every_parameter_of_salt_that_names_a_function() -> anyhow::Result<()> {
    let salt = Salt::install(Path::new(REPOSITORY), Release::V3008)?;
    let script = format!("{REPOSITORY}/jepsen/salt/function_parameters.py");
    let output = process::run(&salt.program("python"), &[script], "")?;
    let parameters: Vec<(String, String, String, usize)> = serde_json::from_str(&output)?;

    let mut not_in_table = BTreeSet::new();
    for (directory, function, name, position) in parameters {
        let is_same = |slot: &Slot| slot.name == name && slot.position == Some(position);
        if !slots_of(&directory, &function).iter().any(is_same) {
            not_in_table.insert(format!("{directory}/{function}({name})"));
        }
    }

    assert_eq!(not_in_table, BTreeSet::from(NO_CALLS.map(String::from)));
    Ok(())
}
