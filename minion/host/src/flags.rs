//! Converts the flags of a state to booleans.
//!
//! Salt does not check the type of a flag, so trees contain values such as `makedirs: 'yes'`, or
//! nothing at all where a template variable is empty. They count by Python's rules here too, with
//! one exception. Python takes the text `'False'` for true, and it is not safe to do the opposite
//! of what `clean: 'False'` or `show_changes: 'False'` asks for.

use crate::python;
use saltern_wire::catalog::{Parameter, ParameterKind};
use saltern_wire::{Map, Value};

/// The parameters that have a boolean default but are not flags, because they also take other
/// values, as in `backup: minion`.
const MIXED: &str = "backup changes force_reset identifier permanent pkg_verify result ssl_option \
                     stateful trim_output with_env with_grains with_pillar";

/// The flags whose default is `None`, which means something other than true or false.
const OPTIONAL: &str = "append_newline createdb createroles disabled enable enabled header hold \
                        ignore_epoch inherit install_recommends login password_lock refresh \
                        refresh_db replication running superuser usergroup";

/// The flags for which Salt uses its own parser instead of Python's truth rules. Only `true` and
/// positive numbers are true.
const PARSED: &str = "allow_passwordless disabled enable enabled";

/// The flags that delete something or remove a protection. Text such as a misspelt `False` must not
/// turn them on.
const DANGEROUS: &str = "clean clean_file clean_parent clear createroles destructive \
                         empty_password followlinks force force_checkout force_clone force_fetch \
                         force_symlinks grant_option hard_reset overwrite prune purge recurse \
                         revoke_first rmdirs skip_verify strict superuser";

/// The meaning of a flag whose value is not a plain boolean.
pub struct Conversion {
    /// The name of the flag.
    pub name: &'static str,
    /// The value that applies. `None` stands for the default.
    pub value: Option<bool>,
    /// Whether Salt gives the flag the same meaning.
    pub is_as_in_salt: bool,
}

/// Returns a conversion for each flag among `arguments` that has a value such as `'yes'` or `''`,
/// instead of a boolean.
pub fn conversions(parameters: &[Parameter], arguments: &Map) -> Vec<Conversion> {
    let of_parameter = |parameter: &Parameter| convert(parameter, arguments.get(parameter.name)?);
    parameters.iter().filter_map(of_parameter).collect()
}

/// Converts the value `given` for `parameter`. Returns `None` if `parameter` is not a flag, or if
/// `Args::flag` should read or refuse the value as it is.
fn convert(parameter: &Parameter, given: &Value) -> Option<Conversion> {
    let name = parameter.name;
    let is_in = |names: &str| names.split(' ').any(|listed| listed == name);
    let ParameterKind::Optional(default) = parameter.form else { return None };
    let is_flag = if matches!(default, "True" | "False") { !is_in(MIXED) } else { is_in(OPTIONAL) };
    if !is_flag || given.is_boolean() {
        return None;
    }

    let text = python::text(given).to_lowercase();
    let (value, is_as_in_salt) = match text.as_str() {
        // Salt verifies certificates unless it is told not to.
        _ if given.is_null() && (default != "True" || name == "verify_ssl") => return None,
        "0" | "1" if given.is_number() => return None,
        "true" => return None,
        "false" if is_in(PARSED) => return None,
        _ if is_in(PARSED) => (Some(text.parse::<f64>().is_ok_and(|number| number > 0.0)), true),
        _ if !python::is_true(given) => (Some(false), true),
        "false" | "no" | "off" | "0" => (Some(false), false),
        // A template writes this text for a variable that has no value.
        "none" => (None, default == "True"),
        "yes" | "on" | "1" => (Some(true), true),
        _ if is_in(DANGEROUS) || name.starts_with("prune_") => return None,
        _ => (Some(true), true),
    };
    Some(Conversion { name, value, is_as_in_salt })
}
