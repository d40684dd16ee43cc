//! The master's handle to one worker process.

use super::program::{EXIT_FAULT, RENDERING_PREFIX, WORKER_ARGUMENT};
use super::protocol::{
    FromWorker, MasterAccess, TaskOutput, ToWorker, WorkerRequest, WorkerTask, receive_from_worker,
    send,
};
use crate::error::RenderError;
use crate::large_pillars::LargePillarLimit;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::Signal;
use saltern_config::pillar::WorkerConfig;
use saltern_wire::io::Clock;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The number of bytes at the end of a dead worker's standard error that are searched for the
/// reason of its death.
const STDERR_TAIL_BYTES: u64 = 16 << 10;

/// The total time per task that gpg and sops may take without counting against the templates'
/// timeout. After a restart of the master, they have to decrypt hundreds of messages.
const DECRYPTING_MAX: Duration = Duration::from_secs(300);

/// A running worker process that renders templates. Dropping the handle kills the process.
pub(super) struct WorkerProcess {
    child: Child,
    socket: BufReader<UnixStream>,
    /// The worker's standard error. It is an in-memory file because a panic message may quote a
    /// secret. Unlike a pipe, it does not wake the master on each write.
    stderr: File,
    memory_mib: u64,
    timeout: Duration,
}

impl WorkerProcess {
    /// Starts `program` as a worker, with a socket to the master as its standard output.
    pub(super) fn start(program: &Path, config: &WorkerConfig) -> io::Result<Self> {
        let memory_mib = config.memory_mib;
        let timeout = Duration::from_secs(config.timeout_seconds);
        let (socket, worker_socket) = UnixStream::pair()?;
        socket.set_write_timeout(Some(timeout))?;
        let stderr = File::from(memfd_create("templates", MemfdFlags::CLOEXEC)?);
        let mut command = Command::new(program);
        command
            .arg0("saltern-master")
            .arg(WORKER_ARGUMENT)
            .arg(memory_mib.to_string())
            .process_group(0);

        // By default the allocator reserves 1 GiB at once, which would count against the memory
        // limit.
        command.env_clear().env("MIMALLOC_ARENA_RESERVE", "32MiB");
        command.envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
        let child = command
            .stdin(Stdio::piped())
            .stdout(OwnedFd::from(worker_socket))
            .stderr(stderr.try_clone()?)
            .spawn()?;
        Ok(Self { child, socket: BufReader::new(socket), stderr, memory_mib, timeout })
    }

    /// Runs `task` in the worker, and lets `master` handle the worker's requests. `large` limits
    /// how many large results the master holds in memory at once.
    ///
    /// The inner error comes from a template, and the worker remains usable. The outer error means
    /// that the worker has died or was killed.
    pub(super) fn perform(
        &mut self,
        task: WorkerTask,
        master: &dyn MasterAccess,
        clock: &dyn Clock,
        large: &LargePillarLimit,
    ) -> Result<Result<TaskOutput, RenderError>, RenderError> {
        self.exchange_messages(task, master, clock, large)
            .map_err(|error| self.kill_and_diagnose(error.kind()))
    }

    pub(super) fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns whether the worker retains more than a quarter of its memory limit, which its next
    /// task would then lack.
    pub(super) fn retains_too_much_memory(&self) -> bool {
        let process = procfs::process::Process::new(self.child.id().cast_signed());
        let Ok(memory) = process.and_then(|process| process.statm()) else { return false };

        let private_bytes = memory.resident.saturating_sub(memory.shared) * procfs::page_size();
        private_bytes > (self.memory_mib << 20) / 4
    }

    /// Sends `task` to the worker and lets `master` answer its requests, until the worker reports
    /// the result. `large` limits how many large results the master holds in memory at once.
    ///
    /// The outer error means that the socket failed or the task timed out. The inner error comes
    /// from a template.
    fn exchange_messages(
        &mut self,
        task: WorkerTask,
        master: &dyn MasterAccess,
        clock: &dyn Clock,
        large: &LargePillarLimit,
    ) -> io::Result<Result<TaskOutput, RenderError>> {
        // Discard the previous task's error output, so that it is not blamed for a crash in this
        // one.
        self.stderr.set_len(0)?;
        self.stderr.rewind()?;

        let mut decryption_allowance = DECRYPTING_MAX;
        let mut deadline = clock.monotonic() + self.timeout;
        let mut message = ToWorker::Task(Box::new(task));
        loop {
            let remaining = deadline.saturating_sub(clock.monotonic());
            if remaining.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }

            self.socket.get_ref().set_read_timeout(Some(remaining))?;
            send(self.socket.get_ref(), &message)?;

            match receive_from_worker(&mut self.socket, large)? {
                FromWorker::Question(
                    request @ (WorkerRequest::Gpg(_) | WorkerRequest::Sops(_)),
                ) => {
                    // Time spent decrypting extends the deadline, up to the allowance.
                    let began = clock.monotonic();
                    message = ToWorker::Answer(master.handle(request));
                    let took = clock.monotonic().saturating_sub(began).min(decryption_allowance);
                    deadline += took;
                    decryption_allowance -= took;
                }
                FromWorker::Question(request) => message = ToWorker::Answer(master.handle(request)),
                FromWorker::Done(result) => return Ok(result),
            }
        }
    }

    /// Kills a worker (a process that renders pillar templates) after communication with it failed
    /// with `error`. Returns an error that explains the likely reason and names the SLS file that
    /// was being rendered.
    fn kill_and_diagnose(&mut self, error: ErrorKind) -> RenderError {
        let status = self.child.kill().and_then(|()| self.child.wait()).ok();

        // Any exit code other than `EXIT_FAULT` means that the worker never got to run a template.
        if let Some(code) =
            status.and_then(|status| status.code()).filter(|code| *code != i32::from(EXIT_FAULT))
        {
            return RenderError::Later(format!(
                "the pillar renderer failed to start (exit code {code}); check this master's task \
                 and memory limits"
            ));
        }

        // Infer the reason from the I/O error, the worker's last output and the signal.
        let signal = status.and_then(|status| status.signal());
        let stderr = self.stderr_tail().unwrap_or_default();
        let reason = if matches!(error, ErrorKind::TimedOut | ErrorKind::WouldBlock) {
            let seconds = self.timeout.as_secs();
            format!(
                "pillar rendering timed out after {seconds} s; check the templates for slow loops \
                 and commands, or raise pillar_timeout_seconds"
            )
        } else if error == ErrorKind::InvalidData {
            "the pillar template produced data that is too large or too deeply nested; serve \
             large data as salt:// files instead"
                .into()
        } else if stderr.contains("memory allocation of") {
            format!(
                "the pillar template exceeds the memory limit of {} MiB; check its loops, or \
                 raise pillar_memory_mib",
                self.memory_mib
            )
        } else if signal == Some(Signal::KILL.as_raw()) {
            "the pillar renderer was killed; check whether the master's machine is out of memory"
                .into()
        } else {
            "the pillar renderer crashed; check the template for huge numbers, and for very \
             deeply nested data or expressions"
                .into()
        };

        // The worker logs each SLS file before rendering it, so the last such line names the
        // culprit.
        match stderr.lines().rev().find_map(|line| line.strip_prefix(RENDERING_PREFIX)) {
            Some(path) => RenderError::Broken {
                cause: format!("{path}: {reason}"),
                place: Some(path.into()),
                is_public: true,
            },
            None => RenderError::public_error(reason),
        }
    }

    /// Returns the last part of the worker's standard error.
    fn stderr_tail(&mut self) -> io::Result<String> {
        let start = self.stderr.metadata()?.len().saturating_sub(STDERR_TAIL_BYTES);
        let mut bytes = Vec::new();
        self.stderr.seek(SeekFrom::Start(start))?;
        self.stderr.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        // Errors are ignored because the worker may have exited already.
        let _ = (self.child.kill(), self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_cannot_start_is_not_blamed_on_the_template() -> io::Result<()> {
        let mut worker = WorkerProcess::start(Path::new("/bin/false"), &WorkerConfig::default())?;
        worker.child.wait()?;
        let error = worker.kill_and_diagnose(ErrorKind::UnexpectedEof);
        assert!(
            matches!(&error, RenderError::Later(message) if message.contains("failed to start (exit code 1)")),
            "{error:?}"
        );
        Ok(())
    }
}
