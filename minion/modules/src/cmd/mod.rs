//! `cmd.*`: commands of the host.
//!
//! **Invariants.** The command's exit code is the return's retcode; one that was killed by a signal has the signal's number,
//! negative, as in Salt.

use crate::process::{self, Program, Ran};
use crate::{Args, ArgumentError, Body, Context, Function, Outcomes, Returned};
use futures::FutureExt;
use saltern_wire::Value;
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function {
        name: "cmd.retcode",
        doc: "Runs a command as cmd.run does and returns its exit code.",
        pure: false,
        body: Body::Later(|context, args| retcode(context, args).boxed()),
    },
    Function {
        name: "cmd.run",
        doc: "Runs a command in a shell, in the home folder and the environment of a login with the locale C, and returns what it \
              wrote, errors included. timeout= is in seconds; env= is a mapping; with python_shell=False no shell reads cmd.",
        pure: false,
        body: Body::Later(|context, args| run(context, args).boxed()),
    },
    Function {
        name: "cmd.run_all",
        doc: "Runs a command as cmd.run does and returns pid, retcode, stdout and stderr.",
        pure: false,
        body: Body::Later(|context, args| run_all(context, args).boxed()),
    },
    Function {
        name: "cmd.run_bg",
        doc: "Starts a command as cmd.run does and returns its pid at once. Its output is dropped; it takes no stdin= or timeout=.",
        pure: false,
        body: Body::Later(|context, args| run_bg(context, args).boxed()),
    },
    Function {
        name: "cmd.shell",
        doc: "The same as cmd.run.",
        pure: false,
        body: Body::Later(|context, args| run(context, args).boxed()),
    },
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
    Ok(Program {
        words,
        runas: args.text("runas")?,
        group: args.text("group")?,
        cwd: args.text("cwd")?,
        umask: args.text("umask")?,
        env: args.texts_by_name("env")?,
        clean_env: args.flag("clean_env", false)?,
        stdin: args.text("stdin")?,
        timeout: args.seconds("timeout")?,
        merges_output: false,
        output_bytes_max: context.output_bytes_max,
    })
}

fn returned(args: &Args, ran: &Ran, value: Value) -> Outcomes {
    let is_ignored = args.flag("ignore_retcode", false)? && !ran.timed_out;
    Ok(Returned { value, retcode: if is_ignored { 0 } else { ran.retcode } })
}

async fn run(context: Context, args: Args) -> Outcomes {
    let program = Program { merges_output: true, ..program(&context, &args, words(&args)?)? };
    let ran = process::run(&context, &program).await?;
    returned(&args, &ran, json!(ran.stdout))
}

async fn run_all(context: Context, args: Args) -> Outcomes {
    let ran = process::run(&context, &program(&context, &args, words(&args)?)?).await?;
    returned(&args, &ran, ran.to_value())
}

async fn retcode(context: Context, args: Args) -> Outcomes {
    let all = run_all(context, args).await?;
    Ok(Returned { value: all.value["retcode"].clone(), ..all })
}

async fn run_bg(context: Context, args: Args) -> Outcomes {
    let program = program(&context, &args, words(&args)?)?;
    if program.stdin.is_some() || program.timeout.is_some() {
        return Err(ArgumentError(
            "a command in the background has no stdin and no timeout: use cmd.run with --async".into(),
        )
        .into());
    }
    Ok(json!({ "pid": process::start(&context, &program).await? }).into())
}
