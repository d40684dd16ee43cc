//! Finds the running agent and the way in which it was started, and runs programs for the guard.
//!
//! Nothing here takes the lock of the data directory, because an agent that started at that moment
//! would exit.

use crate::modules::job_processes::JOB_VARIABLE;
use saltern_states::masters::{Request, Response, SocketMasters};
use saltern_states::undo::PROBE_TIMEOUT;
use saltern_states::upgrade::Programs;
use saltern_system::program::{self, Limits, ProgramError};
use saltern_wire::session::Call;
use saltern_wire::{decode, encode};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The variables through which a process talks to systemd. Only the main process may do that.
pub(crate) const SYSTEMD_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];

/// The prefix of the environment variables that affect the minion.
const VARIABLE_PREFIX: &str = "SALTERN_";

/// The limits of a local program. They are generous, because a busy host is not a lost one.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(120), output_bytes_max: 1 << 20 };

/// The way in which an agent was started.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Launch {
    /// The installed program, even if that has handed over to an uploaded one.
    pub(super) program: PathBuf,
    /// The words that follow the subcommand.
    flags: Vec<String>,
    working_dir: PathBuf,
    /// The environment variables that affect the minion.
    variables: Vec<(String, String)>,
}

impl Launch {
    /// Examines the process `pid`, which is the agent of `data_dir`. Fails if it has exited.
    pub(super) fn of(pid: u32, data_dir: &Path) -> Result<Self, String> {
        let examine = || -> io::Result<Self> {
            let dir = PathBuf::from(format!("/proc/{pid}"));
            let mut launch = Self::parse(
                &String::from_utf8_lossy(&fs::read(dir.join("cmdline"))?),
                &String::from_utf8_lossy(&fs::read(dir.join("environ"))?),
            );

            launch.working_dir = fs::read_link(dir.join("cwd"))?;
            if launch.program.is_relative() {
                launch.program = installed_program(&fs::read_link(dir.join("exe"))?, data_dir);
            }
            Ok(launch)
        };
        examine().map_err(|error| format!("cannot examine the minion's process {pid}: {error}"))
    }

    /// Returns whether `other` has the same flags and variables.
    pub(super) fn has_settings_of(&self, other: &Self) -> bool {
        self.flags == other.flags && self.variables == other.variables
    }

    /// Returns a command that runs `subcommand` of the installed program with the agent's settings.
    pub(super) fn command(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(subcommand).args(&self.flags);

        // An agent inherits its directory, and may have no permission to enter it. Looking up `.`
        // needs that permission too.
        if self.working_dir.join(".").is_dir() {
            command.current_dir(&self.working_dir);
        }

        for (name, _) in std::env::vars_os() {
            let text = name.to_str().unwrap_or_default();
            if text.starts_with(VARIABLE_PREFIX) || SYSTEMD_VARIABLES.contains(&text) {
                command.env_remove(&name);
            }
        }
        command.envs(self.variables.iter().cloned());
        command
    }

    /// Parses a command line and an environment, in which each entry ends with a zero byte.
    fn parse(command_line: &str, environment: &str) -> Self {
        let mut words = command_line.split_terminator('\0').peekable();
        let program = words.next().unwrap_or_default().into();
        words.next_if_eq(&"run");

        let variables = environment
            .split_terminator('\0')
            .filter_map(|entry| entry.split_once('='))
            .filter(|(name, _)| name.starts_with(VARIABLE_PREFIX) && *name != JOB_VARIABLE)
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        Self { program, flags: words.map(str::to_owned).collect(), variables, ..Self::default() }
    }
}

/// Returns whether a master answers a request through the session of the agent of `data_dir`.
pub(crate) async fn has_session(data_dir: &Path) -> bool {
    let exchange = async {
        let mut stream = connect(data_dir).ok()?;
        stream.write_all(&encode(&Request::Master(Call::Freeze { at_start: true }))).await.ok()?;
        stream.shutdown().await.ok()?;

        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.ok()?;
        decode(&bytes).ok()
    };
    let response = tokio::time::timeout(PROBE_TIMEOUT, exchange).await;
    matches!(response, Ok(Some(Response::Master(Ok(_)))))
}

/// Returns the id of the main process of the agent of `data_dir`, or `None` if no agent has
/// finished starting. Must be called inside a Tokio runtime.
pub(super) fn find_agent(data_dir: &Path) -> Option<u32> {
    // During an upgrade, the main process only watches the trial of the new program.
    if let Ok(Some(attempt)) = Programs::at(data_dir).attempt()
        && !attempt.phase.is_final()
        && name_of(attempt.agent_pid).starts_with("saltern-minion")
    {
        return Some(attempt.agent_pid);
    }

    let pid = connect(data_dir).ok()?.peer_cred().ok()?.pid()?;
    u32::try_from(pid).ok()
}

/// Returns the name of the process `pid`, which is empty if there is no such process.
pub(super) fn name_of(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned()
}

/// Returns whether this host has a process with this `name`.
pub(super) fn is_running(name: &str) -> bool {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.any(|pid| name_of(pid) == name)
}

/// Returns whether the parent of the process `pid` is the host's init.
pub(super) fn is_child_of_init(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line == "PPid:\t1")
}

/// Runs `command` with `input`, and returns its output whatever its exit code. Fails if the program
/// cannot start or exceeds the [`LIMITS`].
pub(super) async fn output(command: Command, input: &[u8]) -> Result<Output, String> {
    let mut command = tokio::process::Command::from(command);
    program::output(&mut command, input, LIMITS).await.map_err(|error| match error {
        ProgramError::Unfinished { program, reason } => format!("cannot run {program}: {reason}"),
        ProgramError::Failed { details, .. } => details,
    })
}

/// Runs `command` like [`output`], and returns its standard output. Also fails unless the program
/// exits with 0.
pub(super) async fn stdout(command: Command, input: &[u8]) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let Output { status, stdout, stderr } = output(command, input).await?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into_owned());
    }

    let stderr = String::from_utf8_lossy(&stderr);
    Err(format!("{program} failed ({status}): {}", stderr.lines().next().unwrap_or_default()))
}

fn connect(data_dir: &Path) -> io::Result<UnixStream> {
    let stream = SocketMasters::new(data_dir).connect()?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

/// Returns the installed program of an agent whose process runs the program `running`.
fn installed_program(running: &Path, data_dir: &Path) -> PathBuf {
    if let Ok(Some(current)) = Programs::at(data_dir).current() {
        return current.installed.path;
    }

    // The kernel adds this suffix once a package has replaced the file.
    let replaced = running.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    replaced.map_or(running, Path::new).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_gets_the_flags_and_variables_of_the_agent() {
        for command_line in ["/bin/m\0run\0--id\0run\0", "/bin/m\0--id\0run\0"] {
            let environment = "TOKEN=x\0SALTERN_JOB=1\0SALTERN_MINION_ZONE=a=b\0";
            let launch = Launch::parse(command_line, environment);
            assert_eq!(launch.variables, [("SALTERN_MINION_ZONE".to_owned(), "a=b".to_owned())]);

            let command = launch.command("probe");
            assert_eq!(command.get_program(), "/bin/m");
            assert_eq!(command.get_args().collect::<Vec<_>>(), ["probe", "--id", "run"]);
        }
    }

    #[tokio::test]
    async fn the_agent_is_the_process_that_listens_on_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(find_agent(dir.path()), None);

        let _listener = tokio::net::UnixListener::bind(dir.path().join("agent.sock")).unwrap();
        assert_eq!(find_agent(dir.path()), Some(std::process::id()));
    }
}
