//! `cmd.*`: commands of the host.
//!
//! **Invariants.** The command's exit code is the return's retcode; one that was killed by a signal
//! has the signal's number, negative, as in Salt.

pub(crate) mod script;
mod states;

pub(super) use states::STATES;

use crate::process::{self, PATH, Program, Ran};
use crate::{Args, ArgumentError, Context, Function, FunctionError, HostMut, Outcomes, Returned};
use futures::FutureExt;
use saltern_wire::Value;
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::reads("cmd.has_exec", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?).is_some()).into())
    }),
    Function::later("cmd.retcode", |context, args| part(context, args, "retcode").boxed()),
    Function::later("cmd.run", |context, args| run(context, args).boxed()),
    Function::later("cmd.run_all", |context, args| run_all(context, args).boxed()),
    Function::later("cmd.run_bg", |context, args| run_bg(context, args).boxed()),
    Function::later("cmd.run_stderr", |context, args| part(context, args, "stderr").boxed()),
    Function::later("cmd.run_stdout", |context, args| part(context, args, "stdout").boxed()),
    Function::writes("cmd.script", run_script),
    Function::later("cmd.shell", |context, args| run(context, args).boxed()),
    Function::reads("cmd.which", |host, args| {
        Ok(json!(host.which(&args.required_text("cmd")?)).into())
    }),
];

/// The words to execute: a shell with the text, or the words themselves.
fn words(args: &Args) -> Result<Vec<String>, ArgumentError> {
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
        Some(Value::Bool(true)) | None => Some("/bin/sh".to_owned()),
        Some(_) => args.text("shell")?,
    };

    let program = match (words, shell) {
        // A list is run as it is: no shell sees it.
        (Some(words), _) => words,
        (None, Some(shell)) => vec![shell, "-c".into(), args.required_text("cmd")?],
        (None, None) => shlex::split(&args.required_text("cmd")?)
            .ok_or_else(|| ArgumentError("cmd has a quote that is not closed".into()))?,
    };

    if program.first().is_none_or(String::is_empty) {
        return Err(ArgumentError("cmd is empty".into()));
    }
    if program.iter().any(|word| word.contains('\0')) {
        return Err(ArgumentError("cmd holds a zero byte".into()));
    }

    Ok(program)
}

/// `words` in the surroundings that the arguments ask for.
fn program(context: &Context, args: &Args, words: Vec<String>) -> Result<Program, ArgumentError> {
    let mut env = args.texts_by_name("env")?;
    if let Some(first) = args.filled_text("prepend_path")? {
        let rest = env.iter().rfind(|(name, _)| name == "PATH").map_or(PATH, |(_, path)| path);
        env.push(("PATH".into(), format!("{first}:{rest}")));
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

fn returned(args: &Args, ran: &Ran, value: Value) -> Outcomes {
    let is_ignored = args.flag("ignore_retcode", false)? && !ran.timed_out;
    Ok(Returned { value, retcode: if is_ignored { 0 } else { ran.retcode } })
}

/// Turns the exit code into 0 where `success_*` or `ignore_timeout` excuses it.
fn judged(args: &Args, ran: Ran) -> Result<Ran, ArgumentError> {
    let says = |output: &str, argument| {
        args.texts(argument).map(|texts| texts.iter().any(|text| output.contains(text)))
    };
    let is_excused = if ran.timed_out {
        args.flag("ignore_timeout", false)?
    } else {
        args.texts("success_retcodes")?.contains(&ran.retcode.to_string())
            || says(&ran.stdout, "success_stdout")?
            || says(&ran.stderr, "success_stderr")?
    };
    Ok(Ran { retcode: if is_excused { 0 } else { ran.retcode }, ..ran })
}

/// Runs the program of a state or a script, whose output `hide_output` may keep out of the return.
fn run_judged(host: &HostMut, args: &Args, program: &Program) -> Result<Ran, FunctionError> {
    let is_hidden = args.flag("hide_output", false)?;
    let mut ran = judged(args, host.change(|| host.wait(process::run(&host.context, program)))?)?;
    for output in [&mut ran.stdout, &mut ran.stderr] {
        output.truncate(if is_hidden { 0 } else { output.trim_end().len() });
    }
    Ok(ran)
}

fn run_script(host: &HostMut, args: &Args) -> Outcomes {
    let shell = args.text("shell")?.unwrap_or_else(|| "/bin/sh".into());
    let program = host.with_login(program(&host.context, args, vec![shell, "-c".into()])?);
    let (line, words) = if args.flag("python_shell", false)? {
        (args.text("args")?.unwrap_or_default(), Vec::new())
    } else {
        (String::new(), script::arguments(args)?)
    };
    let file = script::write(host, &program, &script::content(host, args)?)?;
    let ran = run_judged(host, args, &script::command(program, &file, &line, words))?;
    returned(args, &ran, ran.to_value())
}

async fn run(context: Context, args: Args) -> Outcomes {
    let program = Program { merges_output: true, ..program(&context, &args, words(&args)?)? };
    let ran = judged(&args, process::run(&context, &program).await?)?;
    returned(&args, &ran, json!(ran.stdout))
}

async fn run_all(context: Context, args: Args) -> Outcomes {
    let ran =
        judged(&args, process::run(&context, &program(&context, &args, words(&args)?)?).await?)?;
    returned(&args, &ran, ran.to_value())
}

async fn part(context: Context, args: Args, key: &str) -> Outcomes {
    let all = run_all(context, args).await?;
    Ok(Returned { value: all.value[key].clone(), ..all })
}

async fn run_bg(context: Context, args: Args) -> Outcomes {
    let program = program(&context, &args, words(&args)?)?;
    if program.stdin.is_some() || program.timeout.is_some() {
        return Err(ArgumentError(
            "a command in the background has no stdin and no timeout: use cmd.run with --async"
                .into(),
        )
        .into());
    }
    Ok(json!({ "pid": process::start(&context, &program).await? }).into())
}
