//! The limits of the functions that a master runs for a pillar template. Masters enforce them, and
//! `saltern assess` predicts them.

use crate::Error;
use saltern_wire::Value;
use saltern_wire::function::Invocation;

/// The execution functions through which a pillar template can read the mine.
pub const MINE_FUNCTIONS: [&str; 2] = ["mine.get", "saltutil.runner"];

/// The execution functions with which a template on a master calls a runner or a wheel function.
pub const RUNNER_FUNCTIONS: [&str; 2] = ["saltutil.runner", "saltutil.wheel"];

/// The execution functions that a master runs on its host for a pillar template, if it has
/// `pillar_host_access`.
pub const HOST_FUNCTIONS: [&str; 7] = [
    "cmd.run",
    "cmd.run_stdout",
    "cmd.shell",
    "cmd.retcode",
    "file.read",
    "file.file_exists",
    "file.directory_exists",
];

/// The error message for a call that masters do not implement.
pub const NOT_BUILT_IN: &str = "this function is not built in for pillar templates, which are \
                                rendered on masters; remove the call, or move it to a state \
                                template";

/// The error message for a call that needs `pillar_host_access`.
pub const NO_HOST_ACCESS: &str = "templates are not allowed to access the master's host; use \
                                  ext_pillar or a runner, or set `pillar_host_access: true` on all \
                                  masters";

/// The name prefixes of the runner and wheel functions that pillar templates may call. The others
/// read jobs or pillars, which the author of a pillar may not be allowed to see.
const RUNNERS_FOR_PILLAR: [&str; 4] = ["manage.", "test.", "cache.grains", "key.list"];

/// The arguments of the commands in templates. The last two only decide what Salt logs.
const COMMAND_ARGUMENTS: [&str; 9] = [
    "cmd",
    "cwd",
    "stdin",
    "runas",
    "shell",
    "python_shell",
    "env",
    "ignore_retcode",
    "output_loglevel",
];

/// The number of those arguments that may be passed by position.
const POSITIONAL_MAX: usize = 3;

/// The keywords that Salt's `cmd.*` functions obey, but that masters do not support.
const UNSUPPORTED_ARGUMENTS: &str = "\
    bg clean_env encoded_cmd group hide_output log_callback output_encoding password pillar
    pillar_override pillarenv prepend_path raise_err redirect_stderr reset_system_locale rstrip
    saltenv stderr stdin_raw_newlines stdout success_retcodes success_stderr success_stdout template
    timeout umask use_vt with_communicate";

/// The keywords that set a condition, a user or a dry run. They are not safe to ignore, even with a
/// typing mistake.
const SAFEGUARDS: [&str; 6] = ["creates", "dry_run", "onlyif", "runas", "test", "unless"];

/// Returns the error for a template that reads the entry `name` of `salt_options`, but may not.
pub fn hidden_option(name: &str) -> Error {
    Error::other(format!(
        "templates are not allowed to read '{name}', because salt_options may hold passwords; set \
         `pillar_host_access: true` on all masters"
    ))
}

/// Returns whether a pillar template may make the `saltutil.runner` or `saltutil.wheel` `call`.
pub fn is_runner_for_pillar(call: &Invocation) -> bool {
    let name = call.arguments.first().or(call.keywords.get("name")).and_then(Value::as_str);
    RUNNER_FUNCTIONS.contains(&call.function.as_str())
        && name.is_some_and(|name| RUNNERS_FOR_PILLAR.iter().any(|start| name.starts_with(start)))
}

/// Returns whether `function` is a command that masters run themselves.
pub(crate) fn is_command(function: &str) -> bool {
    function.starts_with("cmd.") && HOST_FUNCTIONS.contains(&function)
}

/// Returns whether a master may drop the keyword `name` from a `cmd.*` call. That is so if Salt
/// ignores it too, unless it is at most one typing mistake away from one of the [`SAFEGUARDS`].
pub(crate) fn is_ignored_by_commands(name: &str) -> bool {
    let mut read = UNSUPPORTED_ARGUMENTS.split_whitespace().chain(COMMAND_ARGUMENTS);
    let resembles = |known: &&str| strsim::osa_distance(&name.to_lowercase(), known) <= 1;
    !SAFEGUARDS.iter().any(resembles) && !read.any(|known| known == name)
}

/// Fails if the `cmd.*` `call` has an argument that masters do not support. `is_own_user` tells
/// whether the master runs as the user with a given name.
pub fn check_command(
    call: &Invocation,
    is_own_user: impl FnOnce(&str) -> bool,
) -> Result<(), Error> {
    if call.arguments.len() > POSITIONAL_MAX {
        return Err(Error::other(
            "commands in pillar templates take only cmd, cwd and stdin by position; name the other \
             arguments",
        ));
    }
    let runas = call.keywords.get("runas").filter(|user| !user.is_null());
    if runas.is_some_and(|user| !user.as_str().is_some_and(is_own_user)) {
        return Err(Error::other(
            "the argument runas is not supported for another user than the master's own; remove it",
        ));
    }

    let mut names = call.keywords.keys();
    match names.find(|name| !COMMAND_ARGUMENTS.contains(&name.as_str())) {
        Some(other) => Err(Error::other(format!(
            "the argument {other} is not supported for commands in pillar templates; use only cmd, \
             cwd, env, python_shell, shell and stdin"
        ))),
        None => Ok(()),
    }
}

/// Fails if `call` uses a feature of `mine.get` that masters lack. `first` is the position of the
/// target among the arguments: 0 for `mine.get`, and 1 for `saltutil.runner('mine.get', …)`.
pub fn check_mine_get(call: &Invocation, first: usize) -> Result<(), Error> {
    let argument =
        |index: usize, name: &str| call.arguments.get(first + index).or(call.keywords.get(name));
    let has_several =
        argument(1, "fun").and_then(Value::as_str).is_some_and(|fun| fun.contains(','));
    if has_several || argument(3, "exclude_minion").is_some_and(|value| *value != false) {
        return Err(Error::other(
            "mine.get supports neither several functions nor exclude_minion in pillar templates; \
             call it once for each function, and filter its result",
        ));
    }
    Ok(())
}
