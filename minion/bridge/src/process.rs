//! The Python process, and the limits that it is held to from outside.
//!
//! Memory is watched instead of limited by `setrlimit`, which every service that a state starts
//! would inherit.

use crate::{Peer, Said, Settings};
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

/// Time between two looks at the limits: Python can take some tens of MiB in it.
const TICK: Duration = Duration::from_millis(20);

/// Longest line from Python, in bytes. The largest SLS are a hundredth of it.
const LINE_BYTES_MAX: usize = 32 << 20;

/// All that Python gets of the caller's environment. By `SALTERN_JOB` the processes of a killed job
/// are found.
const INHERITED: [&str; 4] = ["PATH", "HOME", "TZ", "SALTERN_JOB"];

pub(crate) struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    home: TempDir,
    /// How many files Python has asked for.
    files: u64,
    memory_mib: u64,
    clock: Arc<dyn Clock>,
}

/// Why a conversation ended without an answer.
enum Breach {
    Ended,
    Late,
    Memory,
    Stopped,
    Garbage,
}

impl Process {
    pub(crate) fn start(settings: &Settings, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let home = tempfile::Builder::new()
            .prefix("saltern-bridge-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir()?;
        let script = home.path().join("salt_bridge.py");
        fs::write(&script, include_str!("salt_bridge.py"))?;
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(TICK))?;
        socket.set_write_timeout(Some(TICK))?;

        let mut command = Command::new(settings.python());
        command
            .arg("-s")
            .arg(script)
            .current_dir("/")
            .process_group(0)
            .env_clear()
            .env("LANG", "C.UTF-8");

        // Modules put sets into their comments, and a plan is applied only if another process says
        // the same.
        command.env("PYTHONHASHSEED", "0");
        command
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));

        // What modules print may hold secrets and has no bound. Salt's daemons drop it too.
        let child = command
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        Ok(Self {
            child,
            socket: BufReader::new(socket),
            home,
            files: 0,
            memory_mib: settings.memory_mib,
            clock,
        })
    }

    /// One request. The inner error is Salt's; after the outer one the process is gone, with the
    /// programs that it started.
    pub(crate) fn exchange(
        &mut self,
        request: &Value,
        peer: &dyn Peer,
        time: Duration,
    ) -> Result<Result<Value, String>, String> {
        self.converse(request, peer, self.clock.monotonic().saturating_add(time)).map_err(
            |breach| {
                // The group may be gone already, or a module may have left it.
                let _ = (
                    kill_process_group(Pid::from_child(&self.child), Signal::KILL),
                    self.child.kill(),
                );
                let status = self
                    .child
                    .wait()
                    .map_or_else(|error| error.to_string(), |status| status.to_string());

                match breach {
                    Breach::Ended => format!("Python ended without an answer ({status})"),
                    Breach::Late => format!(
                        "Python was ended after {} s: see salt_bridge_timeout_seconds",
                        time.as_secs()
                    ),
                    Breach::Memory => format!(
                        "Python was ended above {} MiB: see salt_bridge_memory_mib",
                        self.memory_mib
                    ),
                    Breach::Stopped => "Python was ended because the run was stopped".into(),
                    Breach::Garbage => format!(
                        "Python's answer is malformed or above {} MiB",
                        LINE_BYTES_MAX >> 20
                    ),
                }
            },
        )
    }

    pub(crate) fn resident_mib(&self) -> u64 {
        let process = procfs::process::Process::new(self.child.id().cast_signed());
        let pages = process.and_then(|process| process.statm()).map_or(0, |memory| memory.resident);
        (pages * procfs::page_size()) >> 20
    }

    /// Whether a program that Python started still runs in its process group, and would be killed
    /// with it.
    pub(crate) fn has_left_programs(&self) -> bool {
        let python = self.child.id().cast_signed();
        let Ok(processes) = procfs::process::all_processes() else { return false };

        processes
            .filter_map(|process| process.ok()?.stat().ok())
            .any(|stat| stat.pgrp == python && stat.pid != python && stat.state != 'Z')
    }

    fn converse(
        &mut self,
        request: &Value,
        peer: &dyn Peer,
        deadline: Duration,
    ) -> Result<Result<Value, String>, Breach> {
        self.send(request, peer, deadline)?;
        loop {
            let answer = match self.receive(peer, deadline)? {
                Said::Done { result, log } => {
                    log.iter().for_each(|(level, message)| peer.log(level, message));
                    return Ok(result);
                }
                Said::File { environment, path } => {
                    self.files += 1;
                    let found = peer.file(
                        &environment,
                        &path,
                        &self.home.path().join(format!("file-{}", self.files)),
                    );
                    found.map(|found| found.map(|path| path.to_string_lossy().into_owned()).into())
                }
                Said::List { environment } => peer
                    .tree()
                    .list(&environment)
                    .map(Value::from)
                    .map_err(|error| error.to_string()),
                Said::Call(call) => peer.call(&call),
            };

            self.send(&json!(answer), peer, deadline)?;
        }
    }

    fn send(&mut self, message: &Value, peer: &dyn Peer, deadline: Duration) -> Result<(), Breach> {
        let line = format!("{message}\n");
        let mut rest = line.as_bytes();
        while !rest.is_empty() {
            self.check_limits(peer, deadline)?;
            rest = &rest[unless_slow(self.socket.get_mut().write(rest))?.unwrap_or(0)..];
        }
        Ok(())
    }

    fn receive(&mut self, peer: &dyn Peer, deadline: Duration) -> Result<Said, Breach> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            self.check_limits(peer, deadline)?;
            let Some(mut part) = unless_slow(self.socket.fill_buf())? else { continue };
            match part.read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return Err(Breach::Ended),
                Ok(_) if line.len() > LINE_BYTES_MAX => return Err(Breach::Garbage),
                Ok(length) => self.socket.consume(length),
            }
        }
        Said::parse(&line).ok_or(Breach::Garbage)
    }

    fn check_limits(&self, peer: &dyn Peer, deadline: Duration) -> Result<(), Breach> {
        if peer.is_stopped() {
            Err(Breach::Stopped)
        } else if self.clock.monotonic() > deadline {
            Err(Breach::Late)
        } else if self.resident_mib() > self.memory_mib {
            Err(Breach::Memory)
        } else {
            Ok(())
        }
    }
}

/// Ends Python alone: what a state has left running lives on, as under Salt.
impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// `None` if a tick has passed first.
fn unless_slow<T>(result: io::Result<T>) -> Result<Option<T>, Breach> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(_) => Err(Breach::Ended),
    }
}
