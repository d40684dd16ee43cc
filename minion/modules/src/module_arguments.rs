//! Knows which arguments of `module.run` reach an execution function, here and in Salt.

use crate::Args;
use crate::argument_names::has_word;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Entry};

/// The parameters that some of Salt's functions have and the built-in ones lack, by module.
const PARAMETERS_ONLY_IN_SALT: &[(&str, &str)] =
    &[("file grains pillar pkg state status sys", "args"), ("pkg", "ver1 ver2")];

/// Returns whether `module.run` in its old syntax (`name: FUNCTION`) drops the argument `key`, both
/// in Saltern and in Salt.
pub(crate) fn drops(args: &Args, key: &str) -> bool {
    let entry = args.get("name").and_then(Value::as_str).and_then(catalog::find);
    !key.contains('.')
        && entry.is_some_and(|entry| !is_used(entry, key) && !is_used_by_salt(entry, key))
}

/// Returns whether the old syntax passes the argument `key` to the built-in function `entry`.
pub(crate) fn is_used(entry: &Entry, key: &str) -> bool {
    key == "kwargs"
        || entry.has_parameter(key)
        || key.strip_prefix("m_").is_some_and(|name| entry.has_parameter(name))
}

/// Returns whether Salt's version of the function `entry` may have the further parameter `key`.
pub(crate) fn is_used_by_salt(entry: &Entry, key: &str) -> bool {
    let module = entry.name.split('.').next().unwrap_or_default();
    let mut rows = PARAMETERS_ONLY_IN_SALT.iter();
    rows.any(|(modules, names)| has_word(modules, module) && has_word(names, key))
}
