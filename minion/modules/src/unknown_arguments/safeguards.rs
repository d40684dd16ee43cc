//! Recognises misspelt safeguards. A safeguard is an argument that limits a deletion, or that sets
//! a condition, a user or a dry run.
//!
//! Some states pass unknown arguments to a template as variables, which can have any name. In those
//! states, an argument counts as misspelt only if it is an unlikely name for a variable: `unles`
//! counts, but `users` and `dry_run` do not.

use super::readers::{self, Use};
use crate::Args;
use crate::argument_names::{requests_dry_run, resembles};
use saltern_wire::Value;
use saltern_wire::catalog::{self, Parameter};
use saltern_wire::conditions::{REVERSE_TRIGGER_REQUISITES, own_conditions};

/// An argument that its function does not declare.
struct Undeclared<'a> {
    name: &'a str,
    value: &'a Value,
    /// Whether the function passes it on, for example to a template.
    is_variable: bool,
    /// The parameters that the author may have meant.
    parameters: &'a [Parameter],
    /// All arguments of the call.
    args: &'a Args,
}

/// Returns the condition that an argument with this `name` and `value` was probably meant to be.
/// None of Salt's own state functions has a parameter with such a name.
pub fn condition_meant_by(name: &str, value: &Value) -> Option<&'static str> {
    // A longer form, such as `on_failure`, is a requisite only if it lists states.
    let longer = || {
        let joined = name.replace(['_', '-'], "");
        let stems = [("onfail", "onfail"), ("onchange", "onchanges")];
        stems.into_iter().find_map(|(stem, known)| joined.starts_with(stem).then_some(known))
    };
    misspelt_condition(name).or_else(|| longer().filter(|_| value.is_array()))
}

fn misspelt_condition(name: &str) -> Option<&'static str> {
    own_conditions().chain(REVERSE_TRIGGER_REQUISITES).find(|known| resembles(name, known))
}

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

    let argument = Undeclared { name, value, is_variable, parameters, args };
    let meant =
        argument.condition().or_else(|| argument.user()).or_else(|| argument.limit(function))?;
    Some(if meant == name { "a limit of the deletion".into() } else { format!("'{meant}'") })
}

impl Undeclared<'_> {
    /// Returns the condition, or the switch for a dry run, that this argument resembles.
    fn condition(&self) -> Option<&'static str> {
        // `create: True` belongs to other states. A misspelt `creates` has a path.
        let is_flag = self.args.flag(self.name, false).is_ok() && !self.value.is_null();
        let is_path = self.value.as_str().is_some_and(|text| text.starts_with('/'));

        let global = if self.is_variable {
            misspelt_condition(self.name)
        } else {
            condition_meant_by(self.name, self.value)
        };
        global.or_else(|| {
            self.first_resembled(&[
                ("creates", is_path || (self.may_be_global() && !is_flag)),
                ("check_cmd", self.may_be_global()),
                ("if_missing", self.is_unset("if_missing")),
                ("test", self.is_unset("test") && *self.value == true),
            ])
        })
    }

    /// Returns the argument for a user that this one resembles.
    fn user(&self) -> Option<&'static str> {
        let is_one_name = self.value.is_string() || self.value.is_number();
        let is_likely_variable = self.is_variable && self.name.contains("user");

        self.first_resembled(&[
            ("runas", self.may_be_global() && self.args.get("runas").is_none()),
            ("user", self.is_unset("user") && is_one_name && !is_likely_variable),
        ])
    }

    /// Returns the parameter of `function` that limits a deletion, such as `exclude_pat`, if this
    /// unknown argument may be a misspelling of it. Shorter and longer forms count too, such as
    /// `exclude` or `exclude_pattern`.
    fn limit(&self, function: &str) -> Option<&'static str> {
        let name = self.name;
        deletion_limits(function, self.args).iter().copied().find(|known| {
            let shares_stem = known.get(..5).is_some_and(|stem| name.starts_with(stem));
            let is_no_variable =
                known.starts_with(name) || (known.contains('_') && name.starts_with(*known));
            resembles(name, known) || (shares_stem && (!self.is_variable || is_no_variable))
        })
    }

    /// Returns the first name in `candidates` that this argument resembles. Names that are paired
    /// with `false` are skipped.
    fn first_resembled(&self, candidates: &[(&'static str, bool)]) -> Option<&'static str> {
        let possible = candidates.iter().filter(|(_, is_possible)| *is_possible);
        possible.map(|(known, _)| *known).find(|known| resembles(self.name, known))
    }

    /// Returns whether this may be a misspelling of a global argument such as `creates` or `runas`.
    /// If the function passes it on, that is assumed only for functions that declare `runas`, such
    /// as `cmd.script`.
    fn may_be_global(&self) -> bool {
        !self.is_variable || self.declares("runas")
    }

    fn is_unset(&self, parameter: &str) -> bool {
        self.declares(parameter) && self.args.get(parameter).is_none()
    }

    fn declares(&self, parameter: &str) -> bool {
        self.parameters.iter().any(|known| known.name == parameter)
    }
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
        "nftables.flush" => &["chain", "family", "table"],
        "nftables.set_policy" | "nftables.table_absent" => &["family", "table"],
        "pkg.purged" | "pkg.removed" => &["version"],
        _ => &[],
    }
}
