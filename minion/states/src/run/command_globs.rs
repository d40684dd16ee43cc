//! Obeys the settings `cmd_blacklist_glob` and `cmd_whitelist_glob`.
//!
//! As in Salt, they restrict only the commands that an operator passes to a `cmd` function or to
//! `state.single` or `state.low`. They do not apply to the commands in SLS files and templates.

use super::controls::command_globs;
use super::engine::RunLocation;
use crate::settings::StateSettings;
use saltern_modules::{Args, Context, Invocation, python};
use saltern_wire::Value;
use saltern_wire::catalog;
use saltern_wire::target::Glob;

/// The text that stands for the temporary file of a script in a command line. The file's real name
/// is random, so no useful glob depends on it.
const TEMPORARY_FILE: &str = "/tmp/script";

/// Returns the reason why `call` must not run, or `None` if it runs no command that the settings
/// forbid.
pub(super) async fn refusal(
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
    call: &Invocation,
) -> Option<String> {
    let single = single_of_low(call);
    let call = single.as_ref().unwrap_or(call);
    let parameters = catalog::parameters_of(&call.function)?;

    // A call with an unknown argument may still run, because the bridge can pass it to Salt.
    let args = saltern_modules::limits::bind_leniently(parameters, &call.arguments, &call.keywords);
    let line = command_line(&call.function, &args)?;

    let in_pillar = command_globs(context, settings, location).await;
    let globs = |key: &str, in_pillar: &Value| -> Vec<Glob> {
        let value = settings.options.get(key).or(context.grains.get(key)).unwrap_or(in_pillar);
        let listed = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let patterns = listed.iter().filter(|pattern| python::is_true(pattern));
        patterns.map(|pattern| Glob::new(&python::text(pattern))).collect()
    };
    let blacklist = globs("cmd_blacklist_glob", &in_pillar.blacklist);
    let whitelist = globs("cmd_whitelist_glob", &in_pillar.whitelist);
    if blacklist.is_empty() && whitelist.is_empty() {
        return None;
    }

    // A template could turn a permitted line into any command.
    let is_permitted = |line: &str| {
        let matches = |globs: &[Glob]| globs.iter().any(|glob| glob.matches(line));
        args.non_empty("template").is_none()
            && !matches(&blacklist)
            && (whitelist.is_empty() || matches(&whitelist))
    };

    let undo = args.get("undo").and_then(Value::as_str);
    std::iter::once(line.as_str()).chain(undo).find(|line| !is_permitted(line)).map(|line| {
        format!(
            "The shell command \"{line}\" is not permitted; check the minion's cmd_blacklist_glob \
             and cmd_whitelist_glob, and do not pass template"
        )
    })
}

/// Converts a call of `state.low` into the equivalent call of `state.single`. Returns `None` if
/// `call` is invalid or calls another function.
fn single_of_low(call: &Invocation) -> Option<Invocation> {
    if call.function != "state.low" {
        return None;
    }

    let parameters = catalog::parameters_of(&call.function)?;
    let args = Args::bind(parameters, &call.arguments, &call.keywords).ok()?;
    super::low::as_single(&args.mapping("data").ok()?).ok()
}

/// Returns the command line that `function` would run with `args`, or `None` if the settings do not
/// apply to it.
fn command_line(function: &str, args: &Args) -> Option<String> {
    let words = |name: &str| args.list(name).iter().map(python::text).collect::<Vec<_>>();
    let file = vec![TEMPORARY_FILE.to_owned()];

    let parts = match function {
        "cmd.retcode" | "cmd.run" | "cmd.run_all" | "cmd.run_bg" | "cmd.run_stderr"
        | "cmd.run_stdout" | "cmd.shell" => words("cmd"),
        "cmd.script" | "cmd.script_retcode" => [file, words("args")].concat(),
        "cmd.exec_code" | "cmd.exec_code_all" => [words("lang"), file, words("args")].concat(),
        "state.single" => match args.get("fun")?.as_str()? {
            "cmd.run" => words("name"),
            "cmd.script" => [file, words("args")].concat(),
            _ => return None,
        },
        _ => return None,
    };
    Some(parts.join(" "))
}
