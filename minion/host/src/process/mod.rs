//! Runs programs on the host, each in its own process group.
//!
//! **Invariants.** If a program exits on its own, the processes that it leaves behind keep running,
//! as they do under Salt. If a program times out or its future is dropped, its entire process group
//! is killed.

mod live;
mod login;
mod output;
mod paths;
mod program;
mod terminal;

pub use live::{LiveEntry, LiveQueue, LiveTarget};
pub use login::{PATH, account_entry, is_variable_name};
pub(crate) use login::{roster_path, roster_umask};
pub use output::OutputBuffer;
pub use paths::{Access, PathUse, check_program};
pub use program::{Answer, Program, ProgramOutput};
pub use terminal::detach_from_terminal;

use crate::job_processes::{self, JOB_VARIABLE};
use crate::{Context, FunctionError};
use live::LiveStream;
use login::Login;
use paths::CheckedPaths;
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_wire::live::OutputSource;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin, Command};

/// The time that a command gets to exit after SIGTERM, before it is sent SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Runs `program` until it exits or times out, and returns its output and exit code.
///
/// Fails if the program's user, umask or environment is invalid, another user could abuse one of
/// its paths, or it cannot be started. A non-zero exit code or a timeout is not an error.
pub async fn run(context: &Context, program: &Program) -> Result<ProgramOutput, FunctionError> {
    let login = Login::for_program(program).await?;
    let mark = job_mark(context);
    let checked = CheckedPaths::check(program, &login)?;

    let mut command = build_command(program, &login, &checked, &mark);
    let (reader, stdout) = open_pipe(&login)?;
    let mut readers = vec![reader];
    let stderr = if program.merges_output {
        stdout.try_clone().map_err(|error| {
            FunctionError::Failed(format!("cannot create a pipe for the command's output: {error}"))
        })?
    } else {
        let (reader, stderr) = open_pipe(&login)?;
        readers.push(reader);
        stderr
    };

    command.stdout(stdout).stderr(stderr);
    Ok(checked.restore_names(execute(program, &mark, command, readers).await?))
}

/// Starts `program` in the background with its output discarded, and returns its PID if that is
/// known.
///
/// No path argument of the program may need replacing with a descriptor path (`/proc/PID/fd/N`),
/// because the descriptors are closed when this call returns.
///
/// Fails if the program's user, umask or environment is invalid, another user could abuse one of
/// its paths, or it cannot be started.
pub async fn start(context: &Context, program: &Program) -> Result<Option<u32>, FunctionError> {
    let login = Login::for_program(program).await?;
    let checked = CheckedPaths::check(program, &login)?;
    let mut command = build_command(program, &login, &checked, &job_mark(context));
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    Ok(child.map_err(|error| program.failed_to_start(&error))?.id())
}

/// Returns the value of [`JOB_VARIABLE`], which identifies a program's processes. It is the job's
/// ID, or a unique string outside a job.
fn job_mark(context: &Context) -> String {
    let local = || format!("local-{}-{}", std::process::id(), context.clock.wall_unix_micros());
    context.job.map_or_else(local, |jid| jid.to_string())
}

fn build_command(program: &Program, login: &Login, checked: &CheckedPaths, mark: &str) -> Command {
    let mut command = login.command(checked);
    command.env(JOB_VARIABLE, mark).process_group(0);
    let has_input = program.stdin.is_some() || program.answer.is_some();
    command.stdin(if has_input { Stdio::piped() } else { Stdio::null() });
    if login.uid.is_some() {
        detach_from_terminal(&mut command);
    }
    command
}

/// A guard that kills the process group of a running command on drop.
pub struct ProcessGroupGuard(Option<Pid>);

impl ProcessGroupGuard {
    /// Guards the process group of `child`, which must have been started as its leader.
    pub fn of(child: &Child) -> Self {
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        Self(pid.and_then(Pid::from_raw))
    }

    /// Lets the processes of the group live on after the guard is dropped.
    pub fn disarm(&mut self) {
        self.0 = None;
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.0 {
            // Ignore errors: the group may have exited already.
            let _ = kill_process_group(pid, signal);
        }
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Spawns `command`, which was built from `program`, and collects its output until it exits or
/// times out.
///
/// `readers` are the pipes for stdout and, unless the two are merged, stderr. `mark` is the value
/// of [`JOB_VARIABLE`] that identifies the processes to kill after a timeout.
async fn execute(
    program: &Program,
    mark: &str,
    mut command: Command,
    readers: Vec<pipe::Receiver>,
) -> Result<ProgramOutput, FunctionError> {
    let mut child = command.spawn().map_err(|error| program.failed_to_start(&error))?;

    // `command` holds the write ends of the pipes. Close them, or the readers would never reach the
    // end of the output.
    drop(command);
    let pid = child.id().unwrap_or(0);
    let mut group = ProcessGroupGuard::of(&child);

    // Feed stdin, collect the output and wait for the exit, all concurrently.
    let mut outputs: Vec<OutputBuffer> =
        readers.iter().map(|_| OutputBuffer::new(program.output_bytes_max)).collect();
    let question = program.answer.map(|answer| Question {
        answer,
        stdin: child.stdin.take(),
        text: Vec::new(),
    });
    let stdin = child.stdin.take();
    let mut timed_out = None;
    let status = {
        let live = [OutputSource::Stdout, OutputSource::Stderr]
            .map(|source| program.live.as_ref()?.open(source));
        let streams = readers.into_iter().zip(outputs.iter_mut()).zip(live).zip([question, None]);
        let reading = futures::future::join_all(
            streams
                .map(|(((reader, output), live), question)| drain(reader, output, live, question)),
        );

        let work = async {
            let (status, _, ()) =
                tokio::join!(child.wait(), reading, write_stdin(stdin, program.stdin.as_deref()));
            status
        };
        tokio::pin!(work);

        match program.timeout {
            None => work.await,
            Some(limit) => match tokio::time::timeout(limit, &mut work).await {
                Ok(status) => status,
                Err(_) => {
                    // Send SIGTERM first, and SIGKILL after the grace period.
                    timed_out = Some(limit);
                    group.signal(Signal::TERM);
                    let after_sigterm = tokio::time::timeout(GRACE_PERIOD, &mut work).await;
                    group.signal(Signal::KILL);

                    match after_sigterm {
                        Ok(status) => status,
                        // A process that left the group may still hold a pipe open. Do not wait for
                        // its output beyond a second grace period.
                        Err(_) => match tokio::time::timeout(GRACE_PERIOD, &mut work).await {
                            Ok(status) => status,
                            Err(_) => Ok(std::process::ExitStatus::from_raw(Signal::KILL.as_raw())),
                        },
                    }
                }
            },
        }
    };

    let status = status.map_err(|error| {
        FunctionError::Failed(format!(
            "cannot get the exit status of the command (pid {pid}): {error}"
        ))
    })?;

    // The program has finished, so disarm the guard. Only a timeout kills the remaining processes.
    group.disarm();
    let timed_out = timed_out.map(|limit| {
        format!(
            "Timed out after {} seconds. {}",
            limit.as_secs_f64(),
            job_processes::kill_in_own_session(mark)
        )
    });

    // As in Python, death by a signal gives a negative code. A timeout gives 1, and appends a note
    // to the last output stream.
    let mut outputs: Vec<String> =
        outputs.into_iter().map(|output| output_text(program, output)).collect();
    let mut retcode = status.code().or(status.signal().map(|signal| -signal)).unwrap_or(1);
    if let (Some(note), Some(last)) = (&timed_out, outputs.last_mut()) {
        last.extend([if last.is_empty() { "" } else { "\n" }, note]);
        retcode = 1;
    }

    let mut outputs = outputs.into_iter();
    let stdout = outputs.next().unwrap_or_default();
    let stderr = outputs.next().unwrap_or_default();
    Ok(ProgramOutput {
        program: program.name().to_owned(),
        pid,
        retcode,
        timed_out: timed_out.is_some(),
        stdout,
        stderr,
    })
}

/// Decodes one output stream of `program`.
fn output_text(program: &Program, output: OutputBuffer) -> String {
    let mut text = output.into_text(program.output_encoding);
    if !program.keeps_line_breaks {
        text.truncate(text.trim_end_matches(['\n', '\r']).len());
    }
    text
}

/// The question of a running program that has an [`Answer`].
struct Question {
    answer: Answer,
    /// The program's standard input, until the question has been answered.
    stdin: Option<ChildStdin>,
    /// The standard output up to the answer.
    text: Vec<u8>,
}

impl Question {
    /// Appends the next bytes of the output, and answers if the question is now complete.
    async fn feed(&mut self, bytes: &[u8]) {
        if self.stdin.is_none() {
            return;
        }

        self.text.extend_from_slice(bytes);
        if let Some(answer) = (self.answer)(&String::from_utf8_lossy(&self.text)) {
            write_stdin(self.stdin.take(), Some(&answer)).await;
        }
    }
}

/// Reads `reader` into `output`, and into `live` and `question` if given, until the end of the
/// stream. A read error counts as the end.
async fn drain(
    mut reader: impl AsyncRead + Unpin,
    output: &mut OutputBuffer,
    mut live: Option<LiveStream>,
    mut question: Option<Question>,
) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(len @ 1..) = reader.read(&mut buffer).await {
        output.feed(&buffer[..len]);
        if let Some(live) = &mut live {
            live.feed(&buffer[..len]);
        }
        if let Some(question) = &mut question {
            question.feed(&buffer[..len]).await;
        }
    }

    if let Some(live) = live {
        live.close();
    }
}

/// Writes `text` to the command's standard input and closes it. It is not an error if the command
/// does not read all of it.
async fn write_stdin(stdin: Option<ChildStdin>, text: Option<&str>) {
    if let (Some(mut stdin), Some(text)) = (stdin, text) {
        let _ = stdin.write_all(text.as_bytes()).await;
    }
}

/// Creates a pipe for a command's output. Returns the read end for the minion and the write end for
/// the command.
fn open_pipe(login: &Login) -> Result<(pipe::Receiver, std::io::PipeWriter), FunctionError> {
    let failed = |error: std::io::Error| {
        FunctionError::Failed(format!("cannot create a pipe for the command's output: {error}"))
    };
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    // Give the pipe to the command's user, because only its owner can reopen it, as `>/dev/stderr`
    // does. If the minion lacks the permission for this, it cannot switch users either.
    let _ = std::os::unix::fs::fchown(&writer, login.uid, None);
    Ok((pipe::Receiver::from_owned_fd(reader.into()).map_err(failed)?, writer))
}
