//! `cmd.*`: commands of the host, each in a process group of its own.
//!
//! **Invariants.** What a command leaves running when it ends by itself lives on, as under Salt. A command that runs out of time,
//! or whose call is dropped, takes its process group along. The command's exit code is the return's retcode; one that was killed by a
//! signal has the signal's number, negative, as in Salt.

mod login;

use super::output::Output;
use super::{Args, ArgumentError, Body, Context, Failure, Function, Outcomes, Returned};
use crate::remains::{self, JOB_VARIABLE};
use futures::FutureExt;
use login::Login;
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_wire::Value;
use serde_json::json;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{ChildStdin, Command};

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

/// How long a command may take to obey SIGTERM before it gets SIGKILL.
const GRACE: Duration = Duration::from_secs(2);

/// What to run and how.
struct Plan {
    program: Vec<String>,
    login: Login,
    /// The value of [`JOB_VARIABLE`], by which the command's processes are found.
    mark: String,
    stdin: Option<String>,
    timeout: Option<Duration>,
    ignore_retcode: bool,
}

impl Plan {
    async fn read(context: &Context, args: &Args) -> Result<Self, Failure> {
        let local = || format!("local-{}-{}", std::process::id(), context.clock.wall_unix_micros());
        Ok(Self {
            program: program(args)?,
            login: Login::read(args).await?,
            mark: context.job.map_or_else(local, |jid| jid.to_string()),
            stdin: args.text("stdin")?,
            timeout: args.seconds("timeout")?,
            ignore_retcode: args.flag("ignore_retcode", false)?,
        })
    }

    fn command(&self) -> Command {
        let mut command = self.login.command(&self.program);
        command.env(JOB_VARIABLE, &self.mark).process_group(0);
        command.stdin(if self.stdin.is_some() { Stdio::piped() } else { Stdio::null() });
        command
    }

    fn retcode(&self, status: std::process::ExitStatus) -> i32 {
        status.code().or(status.signal().map(|signal| -signal)).unwrap_or(1)
    }

    fn failed_to_start(&self, error: &std::io::Error) -> Failure {
        Failure::Failed(format!("Unable to run {:.200}: {error}", self.program.join(" ")))
    }
}

/// The words to execute: a shell with the text, or the words themselves.
fn program(args: &Args) -> Result<Vec<String>, ArgumentError> {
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

/// The process group of a command that still runs. It is killed when this is dropped.
struct Group(Option<Pid>);

impl Group {
    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.0 {
            // The group may be gone already, which is what is wanted.
            let _ = kill_process_group(pid, signal);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// How a command ended.
struct Ended {
    pid: u32,
    retcode: i32,
    /// What became of its processes, if its time ran out.
    timed_out: Option<String>,
    outputs: Vec<String>,
}

/// Runs the plan with the pipes that `readers` read.
async fn execute(
    plan: &Plan,
    mut command: Command,
    readers: Vec<pipe::Receiver>,
    output_bytes_max: usize,
) -> Result<Ended, Failure> {
    let mut child = command.spawn().map_err(|error| plan.failed_to_start(&error))?;
    // The writing ends of the pipes live in the command: while one is open here, no reader sees the end.
    drop(command);
    let pid = child.id().unwrap_or(0);
    let mut group = Group(i32::try_from(pid).ok().and_then(Pid::from_raw));
    let mut outputs: Vec<Output> = readers.iter().map(|_| Output::new(output_bytes_max)).collect();
    let stdin = child.stdin.take();
    let mut timed_out = None;
    let status = {
        let reading = futures::future::join_all(
            readers.into_iter().zip(outputs.iter_mut()).map(|(reader, output)| drain(reader, output)),
        );
        let work = async {
            let (status, _, ()) = tokio::join!(child.wait(), reading, write(stdin, plan.stdin.as_deref()));
            status
        };
        tokio::pin!(work);
        match plan.timeout {
            None => work.await,
            Some(limit) => match tokio::time::timeout(limit, &mut work).await {
                Ok(status) => status,
                Err(_) => {
                    timed_out = Some(limit);
                    group.signal(Signal::TERM);
                    let obeyed = tokio::time::timeout(GRACE, &mut work).await;
                    group.signal(Signal::KILL);
                    match obeyed {
                        Ok(status) => status,
                        // A process that left the group may hold a pipe: what it writes is not waited for.
                        Err(_) => match tokio::time::timeout(GRACE, &mut work).await {
                            Ok(status) => status,
                            Err(_) => Ok(std::process::ExitStatus::from_raw(Signal::KILL.as_raw())),
                        },
                    }
                }
            },
        }
    };
    let status = status.map_err(|error| Failure::Failed(format!("waiting for pid {pid} failed: {error}")))?;
    group.0 = None;
    let timed_out = timed_out
        .map(|limit| format!("Timed out after {} seconds. {}", limit.as_secs_f64(), remains::end_own(&plan.mark)));
    let outputs = outputs.into_iter().map(Output::into_text).collect();
    Ok(Ended { pid, retcode: plan.retcode(status), timed_out, outputs })
}

/// Reads to the end. An error of the pipe is its end.
async fn drain(mut reader: impl AsyncRead + Unpin, output: &mut Output) {
    let mut buffer = vec![0; 16 * 1024];
    loop {
        match reader.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(len) => output.feed(&buffer[..len]),
        }
    }
}

/// Feeds the command's standard input and closes it. A command that does not want it all is no error.
async fn write(stdin: Option<ChildStdin>, text: Option<&str>) {
    if let (Some(mut stdin), Some(text)) = (stdin, text) {
        let _ = stdin.write_all(text.as_bytes()).await;
    }
}

/// A pipe: its reading end for us, its writing end for the command.
fn open_pipe(login: &Login) -> Result<(pipe::Receiver, std::io::PipeWriter), Failure> {
    let failed = |error: std::io::Error| Failure::Failed(format!("no pipe for the command: {error}"));
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    // Only its owner can open it anew, as `>/dev/stderr` does. A minion that may not give it away cannot change the user either.
    let _ = std::os::unix::fs::fchown(&writer, login.uid, None);
    Ok((pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?, writer))
}

async fn run(context: Context, args: Args) -> Outcomes {
    let plan = Plan::read(&context, &args).await?;
    let (reader, writer) = open_pipe(&plan.login)?;
    let mut command = plan.command();
    let both = writer.try_clone().map_err(|error| Failure::Failed(format!("no pipe for the command: {error}")))?;
    command.stdout(writer).stderr(both);
    let ended = execute(&plan, command, vec![reader], context.output_bytes_max).await?;
    let mut text = ended.outputs.into_iter().next().unwrap_or_default();
    if let Some(note) = &ended.timed_out {
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(note);
        return Ok(Returned { value: Value::String(text), retcode: 1 });
    }
    let retcode = if plan.ignore_retcode { 0 } else { ended.retcode };
    Ok(Returned { value: Value::String(text), retcode })
}

async fn run_all(context: Context, args: Args) -> Outcomes {
    let plan = Plan::read(&context, &args).await?;
    let (out, out_writer) = open_pipe(&plan.login)?;
    let (err, err_writer) = open_pipe(&plan.login)?;
    let mut command = plan.command();
    command.stdout(out_writer).stderr(err_writer);
    let ended = execute(&plan, command, vec![out, err], context.output_bytes_max).await?;
    let mut outputs = ended.outputs.into_iter();
    let (stdout, mut stderr) = (outputs.next().unwrap_or_default(), outputs.next().unwrap_or_default());
    let mut retcode = ended.retcode;
    if let Some(note) = &ended.timed_out {
        if !stderr.is_empty() {
            stderr.push('\n');
        }
        stderr.push_str(note);
        retcode = 1;
    }
    let value = json!({"pid": ended.pid, "retcode": retcode, "stdout": stdout, "stderr": stderr});
    let retcode = if plan.ignore_retcode && ended.timed_out.is_none() { 0 } else { retcode };
    Ok(Returned { value, retcode })
}

async fn retcode(context: Context, args: Args) -> Outcomes {
    let all = run_all(context, args).await?;
    Ok(Returned { value: all.value["retcode"].clone(), ..all })
}

async fn run_bg(context: Context, args: Args) -> Outcomes {
    let plan = Plan::read(&context, &args).await?;
    if plan.stdin.is_some() || plan.timeout.is_some() {
        return Err(ArgumentError(
            "a command in the background has no stdin and no timeout: use cmd.run with --async".into(),
        )
        .into());
    }
    let child = plan.command().stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    Ok(json!({ "pid": child.map_err(|error| plan.failed_to_start(&error))?.id() }).into())
}
