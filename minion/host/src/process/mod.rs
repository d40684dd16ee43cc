//! Programs of the host, each in a process group of its own.
//!
//! **Invariants.** What a program leaves running when it ends by itself lives on, as under Salt. A
//! program that runs out of time, or whose call is dropped, takes its process group along.

mod login;
mod output;
mod paths;
mod program;

pub use login::PATH;
pub use paths::{Access, PathUse};
pub use program::{Program, Ran};

use crate::remains::{self, JOB_VARIABLE};
use crate::{Context, FunctionError};
use login::Login;
use output::Output;
use paths::CheckedPaths;
use rustix::process::{Pid, Signal, kill_process_group};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{ChildStdin, Command};

/// How long a command may take to obey SIGTERM before it gets SIGKILL.
const GRACE: Duration = Duration::from_secs(2);

/// Runs `program` to its end.
pub async fn run(context: &Context, program: &Program) -> Result<Ran, FunctionError> {
    let login = Login::read(program).await?;
    let mark = mark(context);
    let checked = CheckedPaths::of(program, &login)?;

    let mut command = command(program, &login, &checked, &mark);
    let (reader, stdout) = open_pipe(&login)?;
    let mut readers = vec![reader];
    let stderr = if program.merges_output {
        stdout
            .try_clone()
            .map_err(|error| FunctionError::Failed(format!("no pipe for the command: {error}")))?
    } else {
        let (reader, stderr) = open_pipe(&login)?;
        readers.push(reader);
        stderr
    };

    command.stdout(stdout).stderr(stderr);
    Ok(checked.restore_names(execute(program, &mark, command, readers).await?))
}

/// Starts `program` without its output, and returns its pid. It must have no pinned arguments,
/// which end with this call.
pub async fn start(context: &Context, program: &Program) -> Result<Option<u32>, FunctionError> {
    let login = Login::read(program).await?;
    let checked = CheckedPaths::of(program, &login)?;
    let mut command = command(program, &login, &checked, &mark(context));
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    Ok(child.map_err(|error| program.failed_to_start(&error))?.id())
}

/// The value of [`JOB_VARIABLE`], by which the processes of a program are found.
fn mark(context: &Context) -> String {
    let local = || format!("local-{}-{}", std::process::id(), context.clock.wall_unix_micros());
    context.job.map_or_else(local, |jid| jid.to_string())
}

fn command(program: &Program, login: &Login, checked: &CheckedPaths, mark: &str) -> Command {
    let mut command = login.command(checked);
    command.env(JOB_VARIABLE, mark).process_group(0);
    command.stdin(if program.stdin.is_some() { Stdio::piped() } else { Stdio::null() });
    command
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

/// Runs `command`, which was made of `program`, with the pipes that `readers` read.
async fn execute(
    program: &Program,
    mark: &str,
    mut command: Command,
    readers: Vec<pipe::Receiver>,
) -> Result<Ran, FunctionError> {
    let mut child = command.spawn().map_err(|error| program.failed_to_start(&error))?;

    // The writing ends of the pipes live in the command: while one is open here, no reader sees the
    // end.
    drop(command);
    let pid = child.id().unwrap_or(0);
    let mut group = Group(i32::try_from(pid).ok().and_then(Pid::from_raw));

    let mut outputs: Vec<Output> =
        readers.iter().map(|_| Output::new(program.output_bytes_max)).collect();
    let stdin = child.stdin.take();
    let mut timed_out = None;
    let status = {
        let reading = futures::future::join_all(
            readers
                .into_iter()
                .zip(outputs.iter_mut())
                .map(|(reader, output)| drain(reader, output)),
        );

        let work = async {
            let (status, _, ()) =
                tokio::join!(child.wait(), reading, write(stdin, program.stdin.as_deref()));
            status
        };
        tokio::pin!(work);

        match program.timeout {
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
                        // A process that left the group may hold a pipe: what it writes is not
                        // waited for.
                        Err(_) => match tokio::time::timeout(GRACE, &mut work).await {
                            Ok(status) => status,
                            Err(_) => Ok(std::process::ExitStatus::from_raw(Signal::KILL.as_raw())),
                        },
                    }
                }
            },
        }
    };

    let status = status
        .map_err(|error| FunctionError::Failed(format!("waiting for pid {pid} failed: {error}")))?;
    group.0 = None;
    let timed_out = timed_out.map(|limit| {
        format!("Timed out after {} seconds. {}", limit.as_secs_f64(), remains::end_own(mark))
    });
    let mut outputs: Vec<String> = outputs.into_iter().map(Output::into_text).collect();
    let mut retcode = status.code().or(status.signal().map(|signal| -signal)).unwrap_or(1);
    if let (Some(note), Some(last)) = (&timed_out, outputs.last_mut()) {
        last.extend([if last.is_empty() { "" } else { "\n" }, note]);
        retcode = 1;
    }

    let mut outputs = outputs.into_iter();
    let stdout = outputs.next().unwrap_or_default();
    let stderr = outputs.next().unwrap_or_default();
    Ok(Ran {
        program: program.name().to_owned(),
        pid,
        retcode,
        timed_out: timed_out.is_some(),
        stdout,
        stderr,
    })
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

/// Feeds the command's standard input and closes it. A command that does not want it all is no
/// error.
async fn write(stdin: Option<ChildStdin>, text: Option<&str>) {
    if let (Some(mut stdin), Some(text)) = (stdin, text) {
        let _ = stdin.write_all(text.as_bytes()).await;
    }
}

/// A pipe: its reading end for us, its writing end for the command.
fn open_pipe(login: &Login) -> Result<(pipe::Receiver, std::io::PipeWriter), FunctionError> {
    let failed =
        |error: std::io::Error| FunctionError::Failed(format!("no pipe for the command: {error}"));
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    // Only its owner can open it anew, as `>/dev/stderr` does. A minion that may not give it away
    // cannot change the user either.
    let _ = std::os::unix::fs::fchown(&writer, login.uid, None);
    Ok((pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?, writer))
}
