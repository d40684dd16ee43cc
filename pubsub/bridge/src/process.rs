//! Starts the Python process, exchanges messages with it, and enforces its time and memory limits.
//!
//! Memory use is polled instead of limited with `setrlimit`, because every service that a state
//! starts would inherit an rlimit.

use crate::{Peer, Provider, PythonMessage, Settings};
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The interval between two checks of Python's time and memory limits. Python can allocate some
/// tens of MiB in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum length of a line from Python, in bytes. This is about 100 times the size of the
/// largest SLS files.
const LINE_BYTES_MAX: usize = 32 << 20;

/// The only environment variables that Python inherits. `SALTERN_JOB` is needed to find the
/// processes of a job when the job is killed.
const INHERITED_VARIABLES: [&str; 4] = ["PATH", "HOME", "TZ", "SALTERN_JOB"];

/// The path and the text of each file in this crate's directory `python`.
const PYTHON_FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/python_files.rs"));

/// A running Python process that executes the package `saltern_bridge`, and the socket to it.
pub(crate) struct PythonProcess {
    child: Child,
    socket: BufReader<UnixStream>,
    /// A private temporary directory for [`PYTHON_FILES`] and the files that Python requests.
    temp_dir: TempDir,
    /// The number of files that Python has requested. It gives each temporary copy a unique name.
    file_count: u64,
    /// The limit on Python's resident memory, in MiB.
    memory_mib: u64,
    clock: Arc<dyn Clock>,
}

/// The reason why a request to Python ended without a response.
enum AbortReason {
    /// Python exited, or the socket failed.
    Exited,
    /// The request's deadline passed.
    TimedOut,
    /// Python exceeded its memory limit.
    OutOfMemory,
    /// The caller cancelled the request.
    Stopped,
    /// Python sent a line that is too long or is not a valid message.
    Malformed,
}

impl PythonProcess {
    /// Spawns Python in its own process group, with one end of a socket pair as its standard input.
    pub(crate) fn start(
        provider: Provider,
        settings: &Settings,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let temp_dir = tempfile::Builder::new()
            .prefix("saltern-bridge-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir()?;
        for (path, text) in PYTHON_FILES {
            let path = temp_dir.path().join(path);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, text)?;
        }

        // The short timeouts let `send` and `receive` check the limits while they wait.
        let (socket, child_socket) = UnixStream::pair()?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        socket.set_write_timeout(Some(POLL_INTERVAL))?;

        // `-s` keeps Python from loading packages from the user's home directory.
        let mut command = Command::new(settings.python(provider));
        command
            .arg("-s")
            .arg(temp_dir.path().join("python/saltern_bridge/__main__.py"))
            .arg(match provider {
                Provider::Salt => "salt",
                Provider::Standalone => "standalone",
            })
            .current_dir("/")
            .process_group(0)
            .env_clear()
            .env("LANG", "C.UTF-8");

        // Make the order of Python's sets deterministic. Modules print sets in their comments, and
        // a saved dry run (a plan) is only applied if a second process reports the same text.
        command.env("PYTHONHASHSEED", "0");
        command.envs(
            INHERITED_VARIABLES
                .into_iter()
                .filter_map(|name| Some((name, std::env::var_os(name)?))),
        );

        // Discard the output of modules, as Salt's daemons do. It is unbounded and may contain
        // secrets.
        let child = command
            .stdin(OwnedFd::from(child_socket))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        Ok(Self {
            child,
            socket: BufReader::new(socket),
            temp_dir,
            file_count: 0,
            memory_mib: settings.memory_mib,
            clock,
        })
    }

    /// Sends `request` to Python and waits up to `timeout` for the response.
    ///
    /// The inner error is an exception that Salt raised. The outer error means that there was no
    /// response. In that case, Python and the programs in its process group have been killed.
    pub(crate) fn exchange(
        &mut self,
        request: &Value,
        peer: &dyn Peer,
        timeout: Duration,
    ) -> Result<Result<Value, String>, String> {
        let deadline = self.clock.monotonic().saturating_add(timeout);
        let reason = match self.run_request(request, peer, deadline) {
            Ok(response) => return Ok(response),
            Err(reason) => reason,
        };

        // Kill both the group and Python itself, because a module may have moved Python out of the
        // group. Either may be gone already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.kill();
        let status =
            self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());

        Err(match reason {
            AbortReason::Exited => format!(
                "the bridge's Python process exited without responding ({status}); check \
                 whether the module crashed or ran out of memory"
            ),
            AbortReason::TimedOut => format!(
                "the bridge's Python process timed out after {} s and was killed; raise \
                 salt_bridge_timeout_seconds if it needs longer",
                timeout.as_secs()
            ),
            AbortReason::OutOfMemory => format!(
                "the bridge's Python process exceeded the memory limit of {} MiB and was \
                 killed; raise salt_bridge_memory_mib if it needs more",
                self.memory_mib
            ),
            AbortReason::Stopped => {
                "the bridge's Python process was killed because the run was stopped".into()
            }
            AbortReason::Malformed => {
                format!(
                    "the response of the bridge's Python process is malformed or exceeds the \
                     limit of {} MiB; check what the module returns",
                    LINE_BYTES_MAX >> 20
                )
            }
        })
    }

    /// Returns Python's resident memory in MiB, or 0 if it cannot be read.
    pub(crate) fn resident_mib(&self) -> u64 {
        let process = procfs::process::Process::new(self.child.id().cast_signed());
        let pages = process.and_then(|process| process.statm()).map_or(0, |memory| memory.resident);
        (pages * procfs::page_size()) >> 20
    }

    /// Returns whether a program that Python started is still running in Python's process group.
    /// Killing the group would kill that program too.
    pub(crate) fn has_running_children(&self) -> bool {
        let python = self.child.id().cast_signed();
        let Ok(processes) = procfs::process::all_processes() else { return false };

        processes
            .filter_map(|process| process.ok()?.stat().ok())
            .any(|stat| stat.pgrp == python && stat.pid != python && stat.state != 'Z')
    }

    /// Sends `request`, then serves Python's requests for files, listings and function calls until
    /// Python sends the final response. `deadline` is a time on the monotonic clock.
    fn run_request(
        &mut self,
        request: &Value,
        peer: &dyn Peer,
        deadline: Duration,
    ) -> Result<Result<Value, String>, AbortReason> {
        self.send(request, peer, deadline)?;
        loop {
            let reply = match self.receive(peer, deadline)? {
                PythonMessage::Done { result, log } => {
                    for (level, message) in &log {
                        peer.log(level, message);
                    }
                    return Ok(result);
                }

                // Python needs a file of the state tree. The reply is its local path, or null if it
                // is missing.
                PythonMessage::File { environment, path } => {
                    self.file_count += 1;
                    let scratch_path =
                        self.temp_dir.path().join(format!("file-{}", self.file_count));
                    let local_path = peer
                        .file(&environment, &path, &scratch_path)
                        .map_err(|error| error.to_string());
                    local_path.map(|local_path| {
                        local_path.map(|path| path.to_string_lossy().into_owned()).into()
                    })
                }
                PythonMessage::List { environment } => peer
                    .list_files(&environment)
                    .map(Value::from)
                    .map_err(|error| error.to_string()),
                PythonMessage::Call(call) => peer
                    .call_exact(&call)
                    .map(|returned| json!(returned))
                    .map_err(|error| error.to_string()),
                PythonMessage::State(call) => {
                    peer.call_state(&call).map_err(|error| error.to_string())
                }
                PythonMessage::Has { function, state: false } => {
                    Ok(peer.has_function(&function).into())
                }
                PythonMessage::Has { function, state: true } => {
                    Ok(peer.has_state(&function).into())
                }
            };

            self.send(&json!(reply), peer, deadline)?;
        }
    }

    /// Writes `message` to Python as one line of JSON. Fails if the request is cancelled,
    /// `deadline` passes, or Python exits or uses too much memory.
    fn send(
        &mut self,
        message: &Value,
        peer: &dyn Peer,
        deadline: Duration,
    ) -> Result<(), AbortReason> {
        let line = format!("{message}\n");
        let mut rest = line.as_bytes();
        while !rest.is_empty() {
            self.check_limits(peer, deadline)?;
            let written = none_on_timeout(self.socket.get_mut().write(rest))?.unwrap_or(0);
            rest = &rest[written..];
        }
        Ok(())
    }

    /// Reads and parses the next line from Python. Fails if the line is invalid, the request is
    /// cancelled, `deadline` passes, or Python exits or uses too much memory.
    fn receive(
        &mut self,
        peer: &dyn Peer,
        deadline: Duration,
    ) -> Result<PythonMessage, AbortReason> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            self.check_limits(peer, deadline)?;
            let Some(mut part) = none_on_timeout(self.socket.fill_buf())? else { continue };
            match part.read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return Err(AbortReason::Exited),
                Ok(_) if line.len() > LINE_BYTES_MAX => return Err(AbortReason::Malformed),
                Ok(length) => self.socket.consume(length),
            }
        }
        PythonMessage::parse(&line).ok_or(AbortReason::Malformed)
    }

    /// Fails if the request was cancelled, `deadline` has passed, or Python uses too much memory.
    fn check_limits(&self, peer: &dyn Peer, deadline: Duration) -> Result<(), AbortReason> {
        if peer.is_stopped() {
            Err(AbortReason::Stopped)
        } else if self.clock.monotonic().saturating_sub(peer.time_waited()) > deadline {
            Err(AbortReason::TimedOut)
        } else if self.resident_mib() > self.memory_mib {
            Err(AbortReason::OutOfMemory)
        } else {
            Ok(())
        }
    }
}

/// Kills only the Python process. Programs that a state has started keep running, as they do under
/// Salt.
impl Drop for PythonProcess {
    fn drop(&mut self) {
        // Python may have exited already.
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Converts the result of a socket operation. Returns `None` if the operation timed out or was
/// interrupted, so that the caller tries again. Any other error counts as Python having exited.
fn none_on_timeout<T>(result: io::Result<T>) -> Result<Option<T>, AbortReason> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(_) => Err(AbortReason::Exited),
    }
}
