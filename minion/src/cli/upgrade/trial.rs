//! Runs a new program on trial as a child of the old agent, and acts on the result.
//!
//! The program passes if it connects to a master in time, keeps running for a while, and then stops
//! in an orderly way. Any earlier exit is a failure, whatever its code is.

use super::{Upgrades, record, with_own_arguments};
use crate::cli::watchdog;
use crate::dir::{DataDirLock, lock};
use crate::guard::process::SYSTEMD_VARIABLES;
use rustix::process::{Pid, Signal, kill_process};
use saltern_states::upgrade::{Attempt, Phase, Programs};
use saltern_system::signals::{StopSignals, exec_unless_stopping};
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr};
use tokio::time::{sleep, timeout};

/// The time for which the new agent has to keep running after it has connected. Within it, the
/// agent reports its grains, receives its open jobs and starts its beacons.
const PROBATION: Duration = Duration::from_secs(5);

/// The time that the new agent gets to stop. It equals `TimeoutStopSec` of the systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The time between two checks of the upgrade's record, or of the lock of the data directory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which the log is read after the new agent has ended. Jobs that it has started keep
/// the pipe open, so the end of the log cannot be awaited.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The number of bytes that are kept from the end of the new agent's log.
const LOG_TAIL_BYTES: usize = 2048;

/// The maximum number of log lines that the reason for a failure quotes.
const LOG_TAIL_LINES: usize = 5;

/// The end of an upgrade that has not replaced this process.
pub(in crate::cli) enum Ending {
    /// The old agent has to start again, under this lock of the data directory.
    RolledBack(DataDirLock),
    /// A stop signal has arrived.
    Stopped,
}

impl Upgrades {
    /// Runs the program of `attempt` on trial, and replaces this process with it if it passes.
    /// Returns only if the upgrade has failed.
    ///
    /// The caller must have stopped the agent and released the lock of `data_dir`.
    pub(in crate::cli) async fn try_program(
        &self,
        attempt: &Attempt,
        data_dir: &Path,
        stop_signals: &mut StopSignals,
    ) -> Ending {
        let work = async {
            if let Some(reason) = self.switch(attempt, stop_signals).await {
                record(&self.programs, attempt, Phase::Failed(reason));
            } else {
                let reason = "the minion was stopped during the upgrade; run it again";
                record(&self.programs, attempt, Phase::Failed(reason.into()));
                return Ending::Stopped;
            }

            tokio::select! {
                lock = wait_for_lock(data_dir) => Ending::RolledBack(lock),
                () = stop_signals.next() => Ending::Stopped,
            }
        };

        let status = || std::future::ready("trying a new program".to_owned());
        tokio::select! {
            ending = work => ending,
            never = watchdog::feed_with(status) => match never {},
        }
    }

    /// Runs the trial, and then executes the new program in this process. Returns the reason why
    /// that has not happened, or `None` if a stop signal has arrived. No child remains.
    async fn switch(&self, attempt: &Attempt, stop_signals: &mut StopSignals) -> Option<String> {
        let program = self.programs.path(&attempt.trial.program.sha256);
        tracing::info!(program = %program.display(), "trying a new program");

        let mut command = tokio::process::Command::from(with_own_arguments(&program));
        for name in SYSTEMD_VARIABLES {
            command.env_remove(name);
        }
        let mut child = match command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) => return Some(format!("cannot start the new agent: {error}")),
        };

        let mut log = Log { pipe: child.stderr.take(), tail: Vec::new() };
        let time_limit = Duration::from_secs(attempt.trial.timeout_seconds);
        let verdict = tokio::select! {
            biased;
            () = stop_signals.next() => None,
            verdict = judge(&mut child, &self.programs, time_limit) => Some(verdict),
            never = log.forward() => match never {},
        };

        // An agent loses nothing when it is killed. This does nothing if the child has exited.
        drop(child.kill().await);
        let _ = timeout(LOG_DRAIN_TIMEOUT, log.forward()).await;
        if let Err(reason) = verdict? {
            return Some(reason + &quote(&log.tail));
        }

        if !record(&self.programs, attempt, Phase::Switching) {
            return Some("cannot write to the data directory; check its free space".into());
        }
        let error = exec_unless_stopping(&mut with_own_arguments(&program));
        Some(format!("cannot start the new agent: {error}"))
    }
}

/// Watches the new agent `child`, and stops it once it has proved itself. Fails with the reason if
/// it does not pass, and it may then still be running.
async fn judge(child: &mut Child, programs: &Programs, time_limit: Duration) -> Result<(), String> {
    let connected = async {
        while !matches!(programs.attempt(), Ok(Some(Attempt { phase: Phase::Connected, .. }))) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        status = exit_of(child) => {
            return Err(format!("the new agent ended before it had connected ({status})"));
        }
        waited = timeout(time_limit, connected) => waited.map_err(|_| {
            format!("the new agent did not connect to a master within {} s", time_limit.as_secs())
        })?,
    }

    if let Ok(status) = timeout(PROBATION, exit_of(child)).await {
        return Err(format!("the new agent ended soon after it had connected ({status})"));
    }

    // An orderly stop also shows that the agent's loop still responds.
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
        // The agent may have exited just now, which the wait below reports.
        let _ = kill_process(pid, Signal::TERM);
    }
    match timeout(STOP_TIMEOUT, child.wait()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(_) => Err(format!("the new agent failed while it stopped ({})", exit_of(child).await)),
        Err(_) => Err("the new agent connected, but then did not respond to SIGTERM".into()),
    }
}

/// Waits for `child` to exit, and describes its exit status.
async fn exit_of(child: &mut Child) -> String {
    match child.wait().await {
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    }
}

/// Takes the lock of `data_dir` as soon as it is free. Giving up would leave the host without an
/// agent, only because another process has used the gap.
async fn wait_for_lock(data_dir: &Path) -> DataDirLock {
    let mut has_warned = false;
    loop {
        match lock(data_dir) {
            Ok(lock) => return lock,
            Err(error) if !has_warned => {
                tracing::warn!(%error, "waiting for the data directory after a failed upgrade");
                has_warned = true;
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The standard error of the new agent.
struct Log {
    /// The pipe, until it has ended.
    pipe: Option<ChildStderr>,
    /// The last bytes that were read, at most [`LOG_TAIL_BYTES`].
    tail: Vec<u8>,
}

impl Log {
    /// Copies the log to the standard error of this process, and keeps its end. Cancel safe.
    async fn forward(&mut self) -> ! {
        let mut buffer = [0; 4096];
        while let Some(pipe) = &mut self.pipe {
            let Ok(count @ 1..) = pipe.read(&mut buffer).await else { break };
            // Nothing can be done if the log is not writable.
            let _ = std::io::stderr().write_all(&buffer[..count]);

            self.tail.extend_from_slice(&buffer[..count]);
            self.tail.drain(..self.tail.len().saturating_sub(LOG_TAIL_BYTES));
        }

        self.pipe = None;
        std::future::pending().await
    }
}

/// Formats the last lines in `tail` as an addition to the reason for a failure.
fn quote(tail: &[u8]) -> String {
    // The first line of a full buffer may be incomplete, and part of a secret would not be masked.
    let incomplete = usize::from(tail.len() >= LOG_TAIL_BYTES);
    let text = String::from_utf8_lossy(tail);
    let lines: Vec<&str> = text.lines().skip(incomplete).filter(|line| !line.is_empty()).collect();

    match &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..] {
        [] => String::new(),
        last => format!(". Its log ends with:\n{}", last.join("\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_quotes_only_the_last_complete_lines() {
        assert_eq!(quote(b""), "");
        assert_eq!(quote(b"1\n2\n\n3\n4\n5\n6\n"), ". Its log ends with:\n2\n3\n4\n5\n6");

        let cut = "x".repeat(LOG_TAIL_BYTES - 5) + "\nlast";
        assert_eq!(quote(cut.as_bytes()), ". Its log ends with:\nlast");
    }
}
