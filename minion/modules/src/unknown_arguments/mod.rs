//! Finds the arguments that a state receives through `**kwargs` and never reads.
//!
//! Salt drops such arguments silently, and existing trees contain some. The state therefore still
//! runs, with a warning. It fails instead if the argument is a misspelt *safeguard*, such as
//! `unles` for `unless`, because it would then do more than its author meant. A state without
//! `**kwargs` fails for any unknown argument, as in Salt.
//!
//! **Invariant.** A message names an argument, but never shows its value, which may be a secret.

mod readers;
mod safeguards;
#[cfg(test)]
mod tests;
mod values;

pub use safeguards::condition_meant_by;

use crate::argument_names::{has_word, resembles};
use crate::flags::{self, Conversion};
use crate::limit::Query;
use crate::{Args, Invocation, Limit, StateFunction, module_arguments};
use readers::Use;
use saltern_wire::Map;
use saltern_wire::catalog::{self, Parameter, ParameterKind};

pub(crate) const LIMITS: &[Limit] = &[Limit::check(misspelt_safeguard)
    .of_states(&["*"])
    .never_bridged("correct its name or remove it, because it is not safe to ignore")];

/// Common mistakes that are not misspellings, as (prefix of the function's name, arguments
/// separated by spaces, advice).
const ADVICE: &[(&str, &str, &str)] = &[
    ("cmd.", "user", "Use 'runas' to run the command as another user"),
    ("file.managed", "file_mode", "Use 'mode'"),
    ("file.recurse", "makedirs", "Remove it, because the directories are always created"),
    ("pkgrepo.managed", "suites types uris", "Remove it, or use a .sources file"),
    ("schedule.present", "arg args", "Use 'job_args'"),
    ("schedule.present", "kwarg kwargs", "Use 'job_kwargs'"),
    ("service.running", "restart", "Remove it, because 'watch' restarts the service"),
];

/// The arguments that Salt obeys and Saltern ignores with a warning, because the state's main
/// effect does not depend on them. Each row is (prefixes of state names, argument, consequence).
const OMITTED: &[(&str, &str, &str)] = &[
    ("file. pkg. service.", "beacon", "no beacon is added. Use beacon.present"),
    ("environ.", "update_minion", "only this run gets the variables. Use /etc/environment"),
    ("module.", "returner", "only the job has the result. Pass --return to the state run"),
];

/// The name prefixes of the execution functions that accept `**kwargs` in Salt but not in Saltern.
/// Only functions for which we know every keyword that Salt reads are listed.
const LENIENT_FUNCTIONS: &str = "cmd.retcode cmd.run cmd.shell file.remove pkg.file_list pkg.hold \
                                 pkg.latest_version pkg.list_pkgs pkg.owner pkg.unhold \
                                 pkg.version service.disable service.enable";

/// The keywords that those functions read in Salt, apart from those that states read too.
const READ_BY_FUNCTIONS: &str =
    "attr includes purge_desired removed show_installed start use_context versions_as_list";

/// The global arguments to suggest for a misspelling, apart from the safeguards.
const SUGGESTED: &str = "failhard listen listen_in names order require require_in watch watch_in";

/// Returns a warning for each of a state's `arguments` that `function` ignores, and for each flag
/// that is neither true nor false.
pub fn warnings(function: &StateFunction, arguments: &Map) -> Vec<String> {
    let Ok(args) = function.bind(arguments) else { return Vec::new() };
    let state = function.name;

    let mut warnings = Vec::new();
    for name in args.keywords().keys() {
        let ignores = readers::use_of(state, &args, name) == Use::Ignored;
        if ignores && safeguards::meant_by(state, function.parameters, &args, name).is_none() {
            warnings.push(describe_ignored(state, function.parameters, name));
        }
    }

    for (states, name, consequence) in OMITTED {
        if readers::is_one_of(state, states) && args.non_empty(name).is_some() {
            warnings.push(format!("{state} does not support '{name}', so {consequence}"));
        }
    }

    let conversions = flags::conversions(function.parameters, arguments);
    warnings.extend(conversions.iter().map(|flag| describe_flag(state, flag)));
    warnings.extend(values::warnings(state, &args));
    warnings
}

/// Removes the keywords that Salt would ignore from a `call` of a template, a condition, a slot or
/// `module.run`, and returns a warning for each. A misspelt safeguard stays, and fails the call.
pub fn drop_ignored(call: &mut Invocation) -> Vec<String> {
    let is_lenient = readers::is_one_of(&call.function, LENIENT_FUNCTIONS);
    let Some(entry) = is_lenient.then(|| catalog::find(&call.function)).flatten() else {
        return Vec::new();
    };

    let args = Args::bind(catalog::ANYTHING, &[], &call.keywords).unwrap_or_default();
    let mut warnings = Vec::new();
    for name in args.keywords().keys().filter(|name| !entry.has_parameter(name)) {
        let ignores = readers::use_of(entry.name, &args, name) == Use::Ignored
            && !has_word(READ_BY_FUNCTIONS, name)
            && !module_arguments::is_used_by_salt(entry, name);
        if ignores && safeguards::meant_by(entry.name, entry.parameters, &args, name).is_none() {
            call.keywords.shift_remove(name);
            warnings.push(describe_ignored(entry.name, entry.parameters, name));
        }
    }

    for name in values::unused_in_background(entry.name, &args) {
        call.keywords.shift_remove(name);
        warnings.push(format!("{} ignores '{name}' for a background command", entry.name));
    }
    warnings
}

/// Returns the first argument of a state that was probably meant to be a safeguard.
fn misspelt_safeguard(query: &Query<'_>) -> Option<String> {
    let Query { function, parameters, args, .. } = *query;
    args.keywords().keys().find_map(|name| {
        catalog::by_name(parameters, name).filter(|found| found.form == ParameterKind::Keywords)?;
        let meant = safeguards::meant_by(function, parameters, args, name)?;

        // On SUSE, `dryrun` is not a misspelling: Salt passes it to zypper. A separate check
        // reports that this is not built in.
        let is_for_zypper = name == "dryrun"
            && function == "pkg.uptodate"
            && query.grain("os_family").is_some_and(|family| family == "Suse");
        (!is_for_zypper).then(|| {
            format!("the unknown argument '{name}' of {function}, which looks like {meant},")
        })
    })
}

fn describe_ignored(function: &str, parameters: &[Parameter], name: &str) -> String {
    let known_mistake = ADVICE
        .iter()
        .find(|(start, names, _)| function.starts_with(start) && has_word(names, name));
    let obeyed = parameters.iter().filter(|known| known.is_single() && known.is_obeyed());
    let declared = obeyed.map(|known| known.name);
    let similar = declared.chain(SUGGESTED.split(' ')).find(|known| resembles(name, known));

    let advice = match (known_mistake, similar) {
        (Some((_, _, advice)), _) => (*advice).to_owned(),
        (None, Some(similar)) => format!("Did you mean '{similar}'?"),
        (None, None) => "Correct its name or remove it".to_owned(),
    };
    format!("{function} has no argument '{name}'. {advice}")
}

fn describe_flag(state: &str, flag: &Conversion) -> String {
    let meaning = match flag.value {
        Some(true) => "counts as True",
        Some(false) => "counts as False",
        None => "is ignored",
    };
    let in_salt = if flag.is_as_in_salt { "" } else { ", although Salt takes any text for True" };
    format!(
        "the argument '{}' of {state} is not a boolean and {meaning}{in_salt}. Write True or \
         False without quotes",
        flag.name
    )
}
