//! Starts, observes, freezes and kills one master or minion process. The process is killed when its
//! handle is dropped.

use crate::Environment;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// The environment variable that holds the name of a test cluster's master or minion. Child
/// processes, such as jobs, inherit it.
pub const MEMBER_VARIABLE: &str = "SALTERN_FLEET_MEMBER";

/// The environment variable that holds the directory of a test cluster's master or minion. Child
/// processes inherit it, so that leftover processes can be found and killed.
pub const DIR_VARIABLE: &str = "SALTERN_FLEET_DIR";

/// The number of bytes from the end of a process's log that an error message includes.
const LOG_TAIL_BYTES: usize = 2_000;

/// The pause between two checks of whether a process has exited or stopped.
const POLL: Duration = Duration::from_millis(5);

/// An error in running one of Saltern's programs.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The process could not be started.
    #[error("cannot start {name} ({program}): {source}")]
    Start {
        /// The name of the master, minion or program.
        name: String,
        /// The path of the executable.
        program: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The program ran, but exited with an error or printed unexpected output.
    #[error("{name} failed: {cause}")]
    Failed {
        /// The name of the master or program.
        name: String,
        /// A description of the failure, with the program's output.
        cause: String,
    },
}

/// A handle to a running master or minion process. Dropping the handle kills the process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    /// The byte offset in the log file at which this process's output begins. Everything before it
    /// is from earlier runs.
    log_offset: u64,
}

/// The exit status and the last output of a process that has exited.
#[derive(Debug, Clone)]
pub struct ProcessExit {
    /// The exit code, or the signal that killed the process.
    pub status: ExitStatus,
    /// The last lines that the process logged since it was started, oldest first.
    pub last_lines: Vec<String>,
}

impl Process {
    /// Starts `program` as the master or minion `name`, with `environment` added to the inherited
    /// variables. Its stdout and stderr are appended to the file `log` in `dir`.
    ///
    /// Fails if the log cannot be opened or the program cannot be spawned.
    pub fn start(
        name: &str,
        program: &Path,
        arguments: &[String],
        dir: &Path,
        environment: &Environment,
    ) -> Result<Self, ProcessError> {
        let log = dir.join("log");
        let start = || {
            let out = File::options().create(true).append(true).open(&log)?;
            let log_offset = out.metadata()?.len();
            let err = out.try_clone()?;
            let mut command = Command::new(program);
            command
                .args(arguments)
                .envs(environment)
                .env(MEMBER_VARIABLE, name)
                .env(DIR_VARIABLE, dir);

            // Have the minion pass both variables on to its jobs.
            command.env("SALTERN_PASS_ENVIRONMENT", format!("{MEMBER_VARIABLE},{DIR_VARIABLE}"));
            let child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn()?;
            Ok((child, log_offset))
        };

        let (child, log_offset) = start().map_err(|source| ProcessError::Start {
            name: name.into(),
            program: program.into(),
            source,
        })?;
        Ok(Self { name: name.into(), child, log, log_offset })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the path of the process's log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // Ignore the error: the process may already have exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills the process with SIGKILL and waits until it has exited.
    pub fn kill(mut self) {
        self.kill_and_wait();
    }

    fn kill_and_wait(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }

    /// Suspends the process with SIGSTOP.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    /// Suspends the process and waits until none of its threads can run user code. Each thread is
    /// then stopped, or blocked in the kernel.
    ///
    /// Returns `false` if that does not happen before `within` has passed.
    pub async fn freeze_and_wait(&self, within: Duration) -> bool {
        self.freeze();
        let frozen = async {
            while !self.is_frozen() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(within, frozen).await.is_ok()
    }

    /// Returns whether every thread of the process is stopped, dead, or in an uninterruptible
    /// system call.
    fn is_frozen(&self) -> bool {
        let process = procfs::process::Process::new(self.id().cast_signed());
        let Ok(threads) = process.and_then(|process| process.tasks()) else { return true };

        threads
            .filter_map(|thread| thread.ok()?.stat().ok())
            .all(|stat| matches!(stat.state, 'T' | 't' | 'D' | 'Z' | 'X'))
    }

    /// Resumes the suspended process with SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM to the process, without waiting for it to exit.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Returns a message with the process's exit status and the end of its log, or `None` if the
    /// process is still running.
    pub fn exit_message(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(format!(
            "{} exited ({status}); the last lines of {} are:\n{}",
            self.name,
            self.log.display(),
            tail(&self.log)
        ))
    }

    /// Returns the process's exit status and last log lines, or `None` if it is still running.
    pub fn try_wait(&mut self) -> Option<ProcessExit> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(ProcessExit { status, last_lines: last_lines(&self.read_log()) })
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `within`.
    pub async fn wait(&mut self, within: Duration) -> Option<ProcessExit> {
        let ended = async {
            loop {
                if let Some(ending) = self.try_wait() {
                    return ending;
                }
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(within, ended).await.ok()
    }

    /// Returns everything that the process and its children have logged since it was started.
    /// Invalid UTF-8 is replaced.
    pub fn read_log(&self) -> String {
        let mut bytes = Vec::new();
        let read = File::open(&self.log).and_then(|mut log| {
            log.seek(SeekFrom::Start(self.log_offset))?;
            log.read_to_end(&mut bytes)
        });

        // Treat an unreadable log as empty.
        if read.is_err() {
            bytes.clear();
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the process's proportional set size (PSS) in KiB, which counts shared pages in part.
    /// Returns `None` if the process has exited.
    pub fn memory_kib(&self) -> Option<u64> {
        memory_kib(self.id())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_and_wait();
    }
}

/// Returns the proportional set size of the process `pid` in KiB, or `None` if it has exited.
pub fn memory_kib(pid: u32) -> Option<u64> {
    let process = procfs::process::Process::new(pid.cast_signed()).ok()?;
    let rollup = process.smaps_rollup().ok()?.memory_map_rollup;
    let bytes = *rollup.iter().next()?.extension.map.get("Pss")?;
    Some(bytes / 1024)
}

fn last_lines(text: &str) -> Vec<String> {
    /// Enough lines to show what went wrong. A panic message takes two or three.
    const LINES: usize = 8;
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LINES)..].iter().map(|line| (*line).to_owned()).collect()
}

fn tail(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    let start = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    String::from_utf8_lossy(&bytes[start..]).into_owned()
}

/// Kills every process that belongs to the master or minion in `dir`: the process itself, its jobs,
/// and the helper processes that supervise those jobs. Returns the number of killed processes.
pub fn kill_all_of(dir: &Path) -> usize {
    let Ok(processes) = procfs::process::all_processes() else { return 0 };

    let mut killed = 0;
    for process in processes.flatten() {
        let Ok(environment) = process.environ() else { continue };
        let value = environment.get(OsStr::new(DIR_VARIABLE));
        let is_ours = value.is_some_and(|value| value.as_os_str() == dir.as_os_str());
        if is_ours && let Some(pid) = Pid::from_raw(process.pid) {
            // The process may have ended since it was listed.
            killed += usize::from(kill_process(pid, Signal::KILL).is_ok());
        }
    }
    killed
}

/// Runs `program` to completion with `input` on its standard input, and returns its standard
/// output.
///
/// Fails if the program cannot be started or exits with an error.
pub fn run(program: &Path, arguments: &[String], input: &str) -> Result<String, ProcessError> {
    let name =
        program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();

    let run_with_input = |command: &mut Command| {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // Ignore a broken pipe: the program has then exited, and its status gives the reason.
            let _ = stdin.write_all(input.as_bytes());
        }
        child.wait_with_output()
    };

    let output = run_with_input(Command::new(program).args(arguments)).map_err(|source| {
        ProcessError::Start { name: name.clone(), program: program.into(), source }
    })?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(ProcessError::Failed { name, cause: format!("{}: {}", output.status, stderr.trim()) })
}
