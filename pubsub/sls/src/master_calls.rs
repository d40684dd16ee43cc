//! The limits of the functions that a master runs for a pillar template. Masters enforce them, and
//! `saltern migrate assess` predicts them.
//!
//! [`InnerCall`] reads the arguments of `saltutil.runner` and `saltutil.wheel`, also for minions.

use crate::{Error, SALT_WORDS};
use saltern_wire::function::{ArgumentParseError, Invocation};
use saltern_wire::peer::parse_call;
use saltern_wire::runner::catalog::Runner;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The execution functions through which a pillar template can read the mine.
pub const MINE_FUNCTIONS: [&str; 2] = ["mine.get", "saltutil.runner"];

/// The execution functions that call a runner or a wheel function.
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

/// The call that `saltutil.runner` or `saltutil.wheel` makes.
#[derive(Debug, PartialEq)]
pub struct InnerCall {
    /// The runner or wheel function, with its own arguments as the caller has written them.
    pub call: RunnerCall,
    /// Whether Salt reads the positional arguments like the words of a command line.
    has_words: bool,
    /// Whether the caller gets the result inside a mapping that describes the call.
    is_wrapped: bool,
}

/// The error for arguments of `saltutil.runner` or `saltutil.wheel` that describe no call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid arguments; pass the function's name, and then its own arguments by keyword or as \
     arg=[…] and kwarg={{…}}"
)]
pub struct InvalidInnerCall;

impl InnerCall {
    /// Returns the call that `outer` asks for. Any function but the [`RUNNER_FUNCTIONS`] stands for
    /// the runner of the same name.
    ///
    /// Fails if the name is missing, or if an argument of `saltutil.runner` has the wrong type.
    pub fn of(outer: Invocation) -> Result<Self, InvalidInnerCall> {
        let Invocation { function, mut arguments, mut keywords } = outer;
        if !RUNNER_FUNCTIONS.contains(&function.as_str()) {
            let call = RunnerCall { client: Client::Runner, function, arguments, keywords };
            return Ok(Self { call, has_words: false, is_wrapped: false });
        }

        keywords.retain(|name, _| !name.starts_with("__"));
        let mut next = |name: &str| {
            if arguments.is_empty() {
                keywords.shift_remove(name)
            } else {
                Some(arguments.remove(0))
            }
        };
        let Some(Value::String(name)) = next("name") else { return Err(InvalidInnerCall) };
        if function == "saltutil.wheel" {
            let call = RunnerCall { client: Client::Wheel, function: name, arguments, keywords };
            return Ok(Self { call, has_words: true, is_wrapped: true });
        }

        // Salt uses `jid` only in the tag of an event about the call.
        let [arg, kwarg, full_return, saltenv, _] =
            ["arg", "kwarg", "full_return", "saltenv", "jid"].map(next);
        let (arg, kwarg, full_return): (Option<Vec<Value>>, Option<Map>, Option<bool>) =
            serde_json::from_value(json!([arg, kwarg, full_return]))
                .map_err(|_| InvalidInnerCall)?;
        if !arguments.is_empty() {
            return Err(InvalidInnerCall);
        }

        keywords.extend(kwarg.unwrap_or_default());
        let parameters = Runner::find(&name).map(|runner| runner.parameters).unwrap_or_default();
        if let Some(saltenv) = saltenv
            && parameters.iter().any(|parameter| parameter.name == "saltenv")
        {
            keywords.insert("saltenv".into(), saltenv);
        }

        let arguments = arg.unwrap_or_default();
        let call = RunnerCall { client: Client::Runner, function: name, arguments, keywords };
        Ok(Self { call, has_words: true, is_wrapped: full_return == Some(true) })
    }

    /// Returns the call that is to be made. As in Salt, the positional arguments that come from one
    /// of the [`RUNNER_FUNCTIONS`] are read like the words of a command line.
    ///
    /// Fails if a list or a mapping in a word is too complex.
    pub fn parsed(&self) -> Result<RunnerCall, ArgumentParseError> {
        let written = self.call.clone();
        if !self.has_words {
            return Ok(written);
        }

        let Invocation { function, arguments, mut keywords } =
            parse_call(SALT_WORDS, written.function, written.arguments, /* is_runner */ true)?;
        keywords.extend(written.keywords);
        Ok(RunnerCall { client: written.client, function, arguments, keywords })
    }

    /// Returns the call's result `value` as the outer function returns it. For `saltutil.wheel` or
    /// with `full_return`, that is `{"fun": name, "return": value, "success": true}`, as in Salt.
    /// Otherwise it is `value` itself.
    pub fn wrap(&self, value: Value) -> Value {
        if !self.is_wrapped {
            return value;
        }
        json!({"fun": self.call.name(), "return": value, "success": true})
    }
}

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
