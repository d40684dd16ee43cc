//! The `cmd.*` functions, which run commands on the minion's host.
//!
//! The exit code of the command becomes the retcode of the job's return. If a signal killed the
//! command, the retcode is the negated signal number, as in Salt.

pub(crate) mod script;
mod states;
mod undo;

pub(super) use states::STATES;

use crate::limit::{Limit, Query, other_template_engine, source_in_object_store};
use crate::process::{self, Program, ProgramOutput};
use crate::python::Encoding;
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionOutput, FunctionResult, Host,
    HostMut, source,
};
use saltern_wire::function::split_command_line;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::Path;

/// The features of Salt's `cmd` module that are not built in.
pub(super) const LIMITS: &[Limit] = &[
    Limit::check(other_template_engine).of_states(&["cmd.*"]).of_functions(&["cmd.*"]),
    Limit::check(source_in_object_store)
        .of_states(&["cmd.script", "cmd.wait_script"])
        .of_functions(&["cmd.script", "cmd.script_retcode"]),
    Limit::check(other_template_settings).of_states(&["cmd.*"]),
    Limit::arguments(&["retcode"]).of_states(&["cmd.script", "cmd.wait_script"]),
];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::writes("cmd.exec_code", |host, args| select("stdout", exec_code(host, args))),
    Function::writes("cmd.exec_code_all", exec_code),
    Function::reads("cmd.has_exec", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?).is_some()).into())
    }),
    Function::writes("cmd.retcode", |host, args| {
        select("retcode", run_all(host, &args.clone().with("redirect_stderr", true)))
    }),
    Function::writes("cmd.run", run),
    Function::writes("cmd.run_all", run_all),
    Function::writes("cmd.run_bg", |host, args| {
        let started = run_all(host, &args.clone().with("bg", true))?;
        Ok(json!({"pid": started.value["pid"]}).into())
    }),
    Function::writes("cmd.run_stderr", |host, args| select("stderr", run_all(host, args))),
    Function::writes("cmd.run_stdout", |host, args| select("stdout", run_all(host, args))),
    Function::writes("cmd.script", run_script),
    Function::writes("cmd.script_retcode", |host, args| {
        let is_default = !args.was_passed("template");
        let args = if is_default { args.clone().with("template", "jinja") } else { args.clone() };
        select("retcode", run_script(host, &args))
    }),
    Function::writes("cmd.shell", run),
    Function::reads("cmd.which", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?)).into())
    }),
    Function::reads("cmd.which_bin", |host, args| {
        Ok(json!(args.texts("cmds")?.iter().find_map(|name| host.which(name))).into())
    }),
];

/// Returns what a `cmd` state asks of its template beyond Jinja with the pillar of the run. Such
/// arguments arrive in `**kwargs`.
fn other_template_settings(query: &Query<'_>) -> Option<String> {
    let engine = query.text("template")?;
    let is_declared = query.parameters.iter().any(|parameter| parameter.name == "template");
    if engine != "jinja" && !is_declared {
        return Some(format!("the template engine '{engine}'"));
    }

    // A script's template supports the argument `pillar`.
    let is_script = query.function.ends_with("script");
    let names = ["pillar", "pillar_override", "pillarenv"].into_iter();
    let mut names = names.filter(|name| !is_script || *name != "pillar");
    let name = names.find(|name| query.text(name).is_some())?;
    Some(format!("a template with the argument '{name}' of {}", query.function))
}

/// Returns the shell of the `cmd.*` functions, which is also the detected value of the grain
/// `shell`. As in Salt, overriding that grain affects states but not these functions.
pub(crate) fn default_shell() -> String {
    let shell = std::env::var("SHELL").ok().filter(|shell| !shell.is_empty());
    shell.unwrap_or_else(|| "/bin/sh".into())
}

/// Returns the program and arguments to execute for the `cmd` argument.
///
/// A list is used unchanged. A string is passed to a shell with `-c`, or is split into arguments if
/// `python_shell` or `shell` is false.
///
/// Fails if the command is empty, has an unclosed quote, or contains a zero byte.
fn command_argv(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let words = match args.get("cmd") {
        Some(Value::Array(words)) => {
            let word = |word: &Value| word.as_str().map_or_else(|| word.to_string(), str::to_owned);
            Some(words.iter().map(word).collect::<Vec<String>>())
        }
        _ => None,
    };

    let shell = match args.get("shell") {
        _ if !args.flag("python_shell", true)? => None,
        Some(Value::Bool(false)) => None,
        Some(Value::Bool(true)) | None => Some(default_shell()),
        Some(_) => args.text("shell")?,
    };

    let argv = match (words, shell) {
        // A list is executed directly, without a shell.
        (Some(words), _) => words,
        (None, Some(shell)) => vec![shell, "-c".into(), args.required_text("cmd")?],
        (None, None) => split_command_line(&args.required_text("cmd")?).ok_or_else(|| {
            ArgumentError(
                "cmd contains an unclosed quote; close or escape the quote in the command".into(),
            )
        })?,
    };

    if argv.first().is_none_or(String::is_empty) {
        return Err(ArgumentError("cmd is empty; specify the command to run".into()));
    }
    if argv.iter().any(|word| word.contains('\0')) {
        return Err(ArgumentError("cmd contains a NUL byte; remove it from the command".into()));
    }

    Ok(argv)
}

/// Returns `args` with the command in `parameter` and the directory in `cwd` rendered as templates,
/// if the argument `template` is set.
fn render_command(host: &Host, args: &Args, parameter: &str) -> Result<Args, FunctionError> {
    let mut rendered = args.clone();
    if args.non_empty("template").is_some() {
        // A boolean is the program `true` or `false`, which must not become `True`.
        let is_boolean = args.get(parameter).is_some_and(Value::is_boolean);
        if !is_boolean && let Some(line) = args.text(parameter)? {
            rendered = rendered.with(parameter, source::render_command(host, args, &line)?);
        }
        if let Some(cwd) = args.text("cwd")? {
            rendered = rendered.with("cwd", source::render(host, args, &cwd, None, Map::new())?);
        }
    }
    Ok(rendered)
}

/// Builds a [`Program`] that runs the command line `words` with the user, working directory,
/// environment, input, output and timeout that `args` specify.
fn build_program(host: &Host, args: &Args, words: Vec<String>) -> Result<Program, ArgumentError> {
    let mut env = args.texts_by_name("env")?;
    if let Some(prefix) = args.non_empty_text("prepend_path")? {
        let given = env.iter().rfind(|(name, _)| name == "PATH");
        let rest = given.map_or_else(|| host.search_path(), |(_, path)| path.clone());
        env.push(("PATH".into(), format!("{prefix}:{rest}")));
    }

    // Salt turns `\n` into a line break, which is hard to type on a command line.
    let mut stdin = args.text("stdin")?;
    if !args.flag("stdin_raw_newlines", false)? {
        stdin = stdin.map(|text| text.replace("\\n", "\n"));
    }

    let has_timeout = args.get("timeout").is_some_and(crate::python::is_true);
    Ok(host.with_login(Program {
        words,
        runas: args.text("runas")?,
        group: args.text("group")?,
        cwd: args.non_empty_text("cwd")?,
        umask: args.text("umask")?,
        env,
        keeps_locale: !args.flag("reset_system_locale", true)?,
        clean_env: args.flag("clean_env", false)?,
        stdin,
        timeout: if has_timeout { args.seconds("timeout")? } else { None },
        merges_output: args.flag("redirect_stderr", false)?,
        keeps_line_breaks: !args.flag("rstrip", true)?,
        output_encoding: output_encoding(args)?,
        output_bytes_max: host.context.output_bytes_max,
        ..Program::default()
    }))
}

/// Returns the encoding that the argument `output_encoding` names, or `None` if it is not set.
///
/// Fails if the encoding is not supported.
pub(crate) fn output_encoding(args: &Args) -> Result<Option<Encoding>, ArgumentError> {
    let Some(name) = args.non_empty_text("output_encoding")? else { return Ok(None) };
    Encoding::named(Some(name.as_str())).map(Some).ok_or_else(|| {
        ArgumentError(format!("unsupported output_encoding {name:?}; use one such as latin-1"))
    })
}

/// Wraps `program` in script(1), so that its standard output is a terminal. Its standard error
/// stays separate, and it gets no input, as with Salt's `use_vt`.
fn in_terminal(mut program: Program) -> Program {
    // script(1) runs its command with `$SHELL`, which may be `nologin`.
    const START: &str =
        r#"SALTERN_SHELL=$SHELL SHELL=/bin/sh exec script -qefc "$0" /dev/null 3>&2"#;

    let line = format!(
        "SHELL=$SALTERN_SHELL; unset SALTERN_SHELL; exec {} 2>&3 3>&-",
        script::quote(&program.words)
    );
    let executable = program.words.first().filter(|word| word.contains('/')).cloned();
    program.words = vec!["/bin/sh".into(), "-c".into(), START.into(), line];
    program.stdin = None;
    program.merges_output = false;
    program.keeps_line_breaks = true;
    program.uses(executable, Access::Execute)
}

/// Sets the exit code of a finished command to 0 if `success_retcodes`, `success_stdout` or
/// `success_stderr` matches. For a command that timed out, only `ignore_timeout` has that effect.
fn apply_success_rules(
    args: &Args,
    finished: ProgramOutput,
) -> Result<ProgramOutput, ArgumentError> {
    // Each rule is a list, or a string with commas between its items.
    let items = |argument: &str| match args.get(argument).and_then(Value::as_str) {
        Some(text) => Ok(text.split(',').map(|item| item.trim().to_owned()).collect()),
        None => args.texts(argument),
    };
    let contains_any = |output: &str, argument: &str| {
        items(argument).map(|texts| texts.iter().any(|text| output.contains(text)))
    };

    let is_success = if finished.timed_out {
        args.flag("ignore_timeout", false)?
    } else {
        items("success_retcodes")?.contains(&finished.retcode.to_string())
            || contains_any(&finished.stdout, "success_stdout")?
            || contains_any(&finished.stderr, "success_stderr")?
    };
    Ok(ProgramOutput { retcode: if is_success { 0 } else { finished.retcode }, ..finished })
}

/// Runs the program of a `cmd` function or state to its end, and obeys the arguments `use_vt`,
/// `hide_output` and `success_*`.
fn run_with_success_rules(
    host: &HostMut,
    args: &Args,
    program: Program,
) -> Result<ProgramOutput, FunctionError> {
    let is_hidden = args.flag("hide_output", false)?;
    let uses_terminal = args.flag("use_vt", false)?;
    let mut program = if uses_terminal { in_terminal(program) } else { program };

    // Live output is read as UTF-8, so it would not recognise a secret in another encoding.
    let is_utf8 = matches!(program.output_encoding, None | Some(Encoding::Utf8 { .. }));
    if is_utf8 && !is_hidden && !is_quiet(args) {
        program.live = host.live_target();
    }

    let mut finished = host.change(|| host.block_on(process::run(&host.context, &program)))?;
    if uses_terminal {
        finished.stdout = finished.stdout.replace("\r\n", "\n");
    }
    if !program.keeps_line_breaks {
        for output in [&mut finished.stdout, &mut finished.stderr] {
            output.truncate(output.trim_end().len());
        }
    }

    let mut finished = apply_success_rules(args, finished)?;
    if is_hidden {
        finished.stdout.clear();
        finished.stderr.clear();
    }
    Ok(finished)
}

/// Returns whether the argument `output_loglevel` forbids logging the command's output.
fn is_quiet(args: &Args) -> bool {
    let level = args.get("output_loglevel").and_then(Value::as_str);
    level.is_some_and(|level| level.eq_ignore_ascii_case("quiet"))
}

/// Starts `program` in the background, and returns a result in the format of `cmd.run_all`.
fn start_in_background(host: &HostMut, program: Program) -> Result<Value, FunctionError> {
    if program.stdin.is_some() || program.timeout.is_some() {
        return Err(ArgumentError(
            "stdin and timeout are not supported for a background command; use cmd.run with \
             --async instead"
                .into(),
        )
        .into());
    }

    let pid = host.change(|| host.block_on(process::start(&host.context, &program)))?;
    Ok(json!({"pid": pid, "retcode": null, "stdout": "", "stderr": ""}))
}

/// Runs the program of an execution function, and returns its pid, exit code, stdout and stderr.
///
/// The exit code is also the function's retcode. With `ignore_retcode`, the retcode is 0 unless the
/// command timed out.
fn run_program(host: &HostMut, args: &Args, program: Program) -> FunctionResult {
    let is_usable = |cwd: &str| cwd.is_empty() || (cwd.starts_with('/') && Path::new(cwd).is_dir());
    if let Some(cwd) = program.cwd.as_deref().filter(|cwd| !is_usable(cwd)) {
        return Err(FunctionError::Failed(format!(
            "Specified cwd '{cwd}' either not absolute or does not exist"
        )));
    }
    if args.flag("bg", false)? {
        return Ok(start_in_background(host, program)?.into());
    }

    let output = run_with_success_rules(host, args, program)?;
    let is_ignored = args.flag("ignore_retcode", false)? && !output.timed_out;
    Ok(FunctionOutput {
        value: output.to_value(),
        retcode: if is_ignored { 0 } else { output.retcode },
    })
}

/// Returns only one part of a result of [`run_program`]. `key` is `retcode`, `stdout` or `stderr`.
fn select(key: &str, result: FunctionResult) -> FunctionResult {
    result.map(|mut all| FunctionOutput { value: all.value[key].take(), retcode: all.retcode })
}

/// Implements `cmd.run_all`.
fn run_all(host: &HostMut, args: &Args) -> FunctionResult {
    let args = render_command(host, args, "cmd")?;
    run_program(host, &args, build_program(host, &args, command_argv(&args)?)?)
}

/// Implements `cmd.run` and `cmd.shell`, which return the combined stdout and stderr of a command.
pub(crate) fn run(host: &HostMut, args: &Args) -> FunctionResult {
    let args = args.clone().with_default("redirect_stderr", true);
    let returned = select("stdout", run_all(host, &args))?;

    // Salt raises the error where it logs the failure, so it raises none for a quiet command.
    if returned.retcode != 0 && args.flag("raise_err", false)? && !is_quiet(&args) {
        return Err(FunctionError::Failed(crate::python::text(&returned.value)));
    }
    Ok(returned)
}

/// Implements `cmd.script`: fetches a script into a temporary file and runs it.
fn run_script(host: &HostMut, args: &Args) -> FunctionResult {
    let shell = args.text("shell")?.unwrap_or_else(default_shell);
    let program = build_program(host, args, vec![shell, "-c".into()])?;
    let arguments = script::arguments(args)?;

    // Salt's result for a missing script, which templates test for.
    if let Some(url) = args.get("source").and_then(Value::as_str)
        && !source::exists(host, args, url)?
    {
        tracing::warn!("cmd.script cannot find the script {url}");
        let value =
            json!({"pid": 0, "retcode": 1, "stdout": "", "stderr": "", "cache_error": true});
        return Ok(FunctionOutput { value, retcode: 1 });
    }

    let content = script::fetch_content(host, args)?;
    let file = script::write(host, &program, &script::suffix(args), &content)?;
    let program = script::command(program, &file, &content, arguments)?;
    let returned = run_program(host, args, program)?;
    if args.flag("bg", false)? {
        // The background shell may not have opened the file yet.
        file.keep();
    }
    Ok(returned)
}

/// Implements `cmd.exec_code_all`: writes `code` to a temporary file and passes it to the
/// interpreter `lang`.
fn exec_code(host: &HostMut, args: &Args) -> FunctionResult {
    let program = build_program(host, args, vec![args.required_text("lang")?])?;

    // The interpreter only reads the file, so a `/tmp` with `noexec` is no reason to use `cwd`.
    let code = args.required_text("code")?;
    let file = script::write(host, &program.clone().cwd(None), "", code.as_bytes())?;
    run_program(host, args, program.arg(file.path().to_string_lossy()).args(args.texts("args")?))
}
