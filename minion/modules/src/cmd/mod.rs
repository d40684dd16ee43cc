//! The `cmd.*` functions, which run commands on the minion's host.
//!
//! The exit code of the command becomes the retcode of the job's return. If a signal killed the
//! command, the retcode is the negated signal number, as in Salt.

pub(crate) mod script;
mod states;

pub(super) use states::STATES;

use crate::limit::{Limit, other_template_engine, source_in_object_store};
use crate::process::{self, PATH, Program, ProgramOutput};
use crate::{
    Args, ArgumentError, Context, Function, FunctionError, FunctionOutput, FunctionResult, HostMut,
};
use futures::FutureExt;
use saltern_wire::Value;
use saltern_wire::function::split_command_line;
use serde_json::json;

/// The features of Salt's `cmd` module that are not built in.
pub(super) const LIMITS: &[Limit] = &[
    Limit::check(other_template_engine).of_states(&["cmd.*"]),
    Limit::check(source_in_object_store).of_states(&["cmd.script", "cmd.wait_script"]),
];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::reads("cmd.has_exec", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?).is_some()).into())
    }),
    Function::asynchronous("cmd.retcode", |context, args| {
        run_for_field(context, args, "retcode").boxed()
    }),
    Function::asynchronous("cmd.run", |context, args| run(context, args).boxed()),
    Function::asynchronous("cmd.run_all", |context, args| run_all(context, args).boxed()),
    Function::asynchronous("cmd.run_bg", |context, args| run_bg(context, args).boxed()),
    Function::asynchronous("cmd.run_stderr", |context, args| {
        run_for_field(context, args, "stderr").boxed()
    }),
    Function::asynchronous("cmd.run_stdout", |context, args| {
        run_for_field(context, args, "stdout").boxed()
    }),
    Function::writes("cmd.script", run_script),
    Function::asynchronous("cmd.shell", |context, args| run(context, args).boxed()),
    Function::reads("cmd.which", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?)).into())
    }),
];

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

/// Builds a [`Program`] that runs the command line `words` with the user, working directory,
/// environment, stdin and timeout that `args` specify.
fn build_program(
    context: &Context,
    args: &Args,
    words: Vec<String>,
) -> Result<Program, ArgumentError> {
    let mut env = args.texts_by_name("env")?;
    if let Some(prefix) = args.non_empty_text("prepend_path")? {
        let rest = env.iter().rfind(|(name, _)| name == "PATH").map_or(PATH, |(_, path)| path);
        env.push(("PATH".into(), format!("{prefix}:{rest}")));
    }

    Ok(Program {
        words,
        runas: args.text("runas")?,
        group: args.text("group")?,
        cwd: args.text("cwd")?,
        umask: args.text("umask")?,
        env,
        clean_env: args.flag("clean_env", false)?,
        stdin: args.text("stdin")?,
        timeout: args.seconds("timeout")?,
        merges_output: false,
        output_bytes_max: context.output_bytes_max,
        paths: Vec::new(),
    })
}

/// Wraps `value` as the function's return, with the command's exit code as its retcode. With
/// `ignore_retcode`, the retcode is 0 unless the command timed out.
fn return_with_retcode(args: &Args, output: &ProgramOutput, value: Value) -> FunctionResult {
    let is_ignored = args.flag("ignore_retcode", false)? && !output.timed_out;
    Ok(FunctionOutput { value, retcode: if is_ignored { 0 } else { output.retcode } })
}

/// Sets the exit code of a finished command to 0 if `success_retcodes`, `success_stdout` or
/// `success_stderr` matches. For a command that timed out, only `ignore_timeout` has that effect.
fn apply_success_rules(
    args: &Args,
    finished: ProgramOutput,
) -> Result<ProgramOutput, ArgumentError> {
    let contains_any = |output: &str, argument| {
        args.texts(argument).map(|texts| texts.iter().any(|text| output.contains(text)))
    };
    let is_success = if finished.timed_out {
        args.flag("ignore_timeout", false)?
    } else {
        args.texts("success_retcodes")?.contains(&finished.retcode.to_string())
            || contains_any(&finished.stdout, "success_stdout")?
            || contains_any(&finished.stderr, "success_stderr")?
    };
    Ok(ProgramOutput { retcode: if is_success { 0 } else { finished.retcode }, ..finished })
}

/// Runs the program of a `cmd` state or of `cmd.script`. Its exit code becomes 0 if the argument
/// `success_retcodes`, `success_stdout` or `success_stderr` matches.
///
/// Trailing whitespace is trimmed from stdout and stderr. With `hide_output`, both are returned
/// empty.
fn run_with_success_rules(
    host: &HostMut,
    args: &Args,
    program: &Program,
) -> Result<ProgramOutput, FunctionError> {
    let is_hidden = args.flag("hide_output", false)?;
    let mut finished = apply_success_rules(
        args,
        host.change(|| host.block_on(process::run(&host.context, program)))?,
    )?;
    for output in [&mut finished.stdout, &mut finished.stderr] {
        output.truncate(if is_hidden { 0 } else { output.trim_end().len() });
    }
    Ok(finished)
}

/// Implements `cmd.script`: fetches a script into a temporary file and runs it.
fn run_script(host: &HostMut, args: &Args) -> FunctionResult {
    let shell = args.text("shell")?.unwrap_or_else(default_shell);
    let program = host.with_login(build_program(&host.context, args, vec![shell, "-c".into()])?);
    let arguments = script::arguments(args)?;

    let file = script::write(host, &program, &script::fetch_content(host, args)?)?;
    let output = run_with_success_rules(host, args, &script::command(program, &file, arguments))?;
    return_with_retcode(args, &output, output.to_value())
}

/// Implements `cmd.run` and `cmd.shell`, which return the combined stdout and stderr of a command.
async fn run(context: Context, args: Args) -> FunctionResult {
    let program =
        Program { merges_output: true, ..build_program(&context, &args, command_argv(&args)?)? };
    let output = apply_success_rules(&args, process::run(&context, &program).await?)?;
    return_with_retcode(&args, &output, json!(output.stdout))
}

/// Implements `cmd.run_all`, which returns a command's pid, exit code, stdout and stderr.
async fn run_all(context: Context, args: Args) -> FunctionResult {
    let output = apply_success_rules(
        &args,
        process::run(&context, &build_program(&context, &args, command_argv(&args)?)?).await?,
    )?;
    return_with_retcode(&args, &output, output.to_value())
}

/// Runs a command and returns only one part of its result. `key` is `retcode`, `stdout` or
/// `stderr`.
async fn run_for_field(context: Context, args: Args, key: &str) -> FunctionResult {
    let all = run_all(context, args).await?;
    Ok(FunctionOutput { value: all.value[key].clone(), ..all })
}

/// Implements `cmd.run_bg`, which starts a command in the background and returns its pid.
async fn run_bg(context: Context, args: Args) -> FunctionResult {
    let program = build_program(&context, &args, command_argv(&args)?)?;
    if program.stdin.is_some() || program.timeout.is_some() {
        return Err(ArgumentError(
            "stdin and timeout are not supported for a background command; use cmd.run with \
             --async instead"
                .into(),
        )
        .into());
    }
    Ok(json!({ "pid": process::start(&context, &program).await? }).into())
}
