//! Recognises misspelt safeguards. A safeguard is an argument that limits a deletion, or that sets
//! a condition, a user or a dry run.
//!
//! A template's variable can have any name, so there only names count that no author would choose
//! for a variable: `unles` does, but `users` and `dry_run` do not.

use super::readers::{self, Use};
use crate::Args;
use crate::argument_names::{requests_dry_run, resembles};
use saltern_wire::Value;
use saltern_wire::catalog::{self, Parameter};

/// The global arguments and requisites that decide whether a state runs.
const CONDITIONS: &str = "onlyif unless onchanges onchanges_any onchanges_in onfail onfail_all \
                          onfail_any onfail_in prereq prereq_in";

/// Describes the safeguard that the undeclared argument `name` of `function` was probably meant to
/// be. Returns `None` if it resembles none.
pub(super) fn meant_by(
    function: &str,
    parameters: &[Parameter],
    args: &Args,
    name: &str,
) -> Option<String> {
    let is_variable = match readers::use_of(function, args, name) {
        Use::Read => return None,
        Use::PassedOn => true,
        Use::Ignored => false,
    };
    let value = args.get(name).unwrap_or(&Value::Null);
    if !is_variable && requests_dry_run(name, value) {
        return Some("a request for a dry run".into());
    }

    // The old syntax of `module.run` has the safeguards of the function that it calls.
    let called = args.get("name").filter(|_| function.starts_with("module.") && !is_variable);
    let called = called.and_then(Value::as_str).and_then(catalog::find);
    let parameters = called.map_or(parameters, |entry| entry.parameters);

    let declares = |wanted: &str| parameters.iter().any(|parameter| parameter.name == wanted);
    let is_unset = |wanted: &str| declares(wanted) && args.get(wanted).is_none();
    let may_be_global = !is_variable || declares("runas");
    let is_flag = args.flag(name, false).is_ok() && !value.is_null();
    let is_one_name = value.is_string() || value.is_number();
    let others = [
        // `create: True` belongs to other states. A misspelt `creates` has a path.
        ("creates", may_be_global && !is_flag),
        ("check_cmd", may_be_global),
        ("if_missing", is_unset("if_missing")),
        ("runas", may_be_global && args.get("runas").is_none()),
        ("test", is_unset("test") && *value == true),
        ("user", is_unset("user") && is_one_name && !(is_variable && name.contains("user"))),
    ];
    let others = others.into_iter().filter_map(|(safeguard, applies)| applies.then_some(safeguard));
    let meant = CONDITIONS.split(' ').chain(others).find(|known| resembles(name, known));

    // These also count in a shorter or a longer form, such as `exclude` or `exclude_pattern`.
    let is_variant = |known: &&str| {
        let shares_stem = known.get(..5).is_some_and(|stem| name.starts_with(stem));
        let is_no_variable =
            known.starts_with(name) || (known.contains('_') && name.starts_with(*known));
        resembles(name, known) || (shares_stem && (!is_variable || is_no_variable))
    };
    let meant =
        meant.or_else(|| deletion_limits(function, args).iter().copied().find(is_variant))?;
    Some(if meant == name { "a limit of the deletion".into() } else { format!("'{meant}'") })
}

/// Returns the arguments without which `state` would delete more.
fn deletion_limits(state: &str, args: &Args) -> &'static [&'static str] {
    let cleans = args.non_empty("clean").or(args.non_empty("clean_parent")).is_some();
    match state {
        // `clean` keeps the files of the required states.
        "file.directory" if cleans => &["exclude_pat", "max_depth", "require"],
        "file.recurse" if cleans => &["exclude_pat", "require"],
        "archive.extracted" if cleans => &["exclude_pat"],
        "file.tidied" => &[
            "age",
            "age_size_only",
            "age_size_logical_operator",
            "exclude",
            "full_path_match",
            "matches",
            "rmlinks",
            "size",
            "time_comparison",
        ],
        "cron.absent" => &["identifier"],
        "iptables.flush" => &["chain", "table"],
        "mount.unmounted" => &["device"],
        "pkg.purged" | "pkg.removed" => &["version"],
        _ => &[],
    }
}
