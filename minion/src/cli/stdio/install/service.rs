//! Starts the installed agent, with systemd or as a background process, and reads its log.

use super::error::InstallError;
use super::files;
use crate::dir::{DataDirError, lock};
use futures::FutureExt;
use rustix::process::{Pid, Signal, kill_process};
use saltern_tunnel::install::LOG_LINES_MAX;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

pub(super) const UNIT_NAME: &str = "saltern-minion.service";

/// The log of an agent that runs as a background process.
const BACKGROUND_LOG: &str = "/var/log/saltern-minion.log";

/// The `PATH` of a background process, which equals that of a service.
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The number of bytes at the end of a log in which its last lines are looked for.
const LOG_TAIL_BYTES: u16 = 8192;

/// The time that a command, a stop or a start may take. By default, systemd waits 90 s for a start
/// and the unit allows 30 s for a stop, so systemd reports its own failure first.
const STEP_TIMEOUT: Duration = Duration::from_secs(130);

/// The pause between two looks at a background process that is stopping or starting.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The way in which a host runs the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    /// The agent is a service of systemd.
    Systemd,
    /// The agent is a process that nothing starts again.
    Background,
}

impl Service {
    /// Chooses systemd if the host whose root directory is `root` runs it. Otherwise fails, unless
    /// `allows_background` is set.
    pub(super) fn choose(root: &Path, allows_background: bool) -> Result<Self, InstallError> {
        // This is the test that sd_booted(3) describes.
        if root.join("run/systemd/system").is_dir() {
            Ok(Self::Systemd)
        } else if allows_background {
            Ok(Self::Background)
        } else {
            Err(InstallError::NoSystemd)
        }
    }

    /// Returns what the operator has to know about an agent that runs in this way.
    pub(super) fn warning(self) -> Option<String> {
        (self == Self::Background).then(|| {
            "nothing starts the agent after a reboot or a crash; have the host's init system run \
             `saltern-minion run`"
                .into()
        })
    }

    /// Fails if a process holds the lock of `data_dir` that a restart would not stop.
    pub(super) async fn check_lock(self, data_dir: &Path) -> Result<(), InstallError> {
        if !data_dir.exists() || self.is_running(data_dir).await {
            return Ok(());
        }

        match lock(data_dir) {
            Err(DataDirError::Locked { path, pid }) => Err(InstallError::Busy { pid, path }),
            other => Ok(other.map(drop)?),
        }
    }

    /// Returns whether the agent with the data directory `data_dir` is running in this way.
    pub(super) async fn is_running(self, data_dir: &Path) -> bool {
        match self {
            Self::Systemd => systemctl(&["is-active", UNIT_NAME]).await.is_ok(),
            Self::Background => background_agent(data_dir).is_some(),
        }
    }

    /// Makes the agent start at boot, if there is a way. Returns whether it did not before.
    pub(super) async fn enable(self, has_new_unit: bool) -> Result<bool, InstallError> {
        if self == Self::Background {
            return Ok(false);
        }

        if has_new_unit {
            systemctl(&["daemon-reload"]).await?;
        }
        let was_disabled = systemctl(&["is-enabled", UNIT_NAME]).await.is_err();
        if was_disabled || has_new_unit {
            // Unlike `enable`, this also replaces a link to a unit in another directory.
            systemctl(&["reenable", UNIT_NAME]).await?;
        }
        Ok(was_disabled)
    }

    /// Stops the agent if it is running, starts `program`, and waits until that has started. The
    /// agent's jobs keep running.
    pub(super) async fn restart(self, program: &Path, data_dir: &Path) -> Result<(), InstallError> {
        match self {
            Self::Systemd => {
                // A unit that has failed too often refuses to start. This command fails if systemd
                // has not loaded the unit, which then has not failed either.
                let _ = systemctl(&["reset-failed", UNIT_NAME]).await;
                systemctl(&["restart", UNIT_NAME]).await.map(drop)
            }
            Self::Background => within_limit(restart_in_background(program, data_dir)).await,
        }
    }

    /// Stops the agent if it is running, and keeps systemd from starting it at boot.
    pub(super) async fn disable(self, data_dir: &Path) -> Result<(), InstallError> {
        let result = match self {
            Self::Systemd => systemctl(&["disable", "--now", UNIT_NAME]).await.map(drop),
            Self::Background => within_limit(stop_in_background(data_dir).map(Ok)).await,
        };
        if let Err(InstallError::Start(cause)) = result {
            return Err(InstallError::Stop(cause));
        }
        result
    }

    /// Returns the last lines of the agent's log, or none if it cannot be read.
    pub(super) async fn log(self) -> Vec<String> {
        let bytes = match self {
            Self::Systemd => {
                let lines = format!("--lines={LOG_LINES_MAX}");
                let arguments = ["--unit", UNIT_NAME, &lines, "--output=cat", "--no-pager"];
                run("journalctl", &arguments).await.unwrap_or_default()
            }
            Self::Background => read_tail(Path::new(BACKGROUND_LOG)).unwrap_or_default(),
        };

        let tail = &bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES.into())..];
        let text = String::from_utf8_lossy(tail);
        let skipped = text.lines().count().saturating_sub(LOG_LINES_MAX);
        text.lines().skip(skipped).map(str::to_owned).collect()
    }
}

pub(super) async fn systemctl(arguments: &[&str]) -> Result<Vec<u8>, InstallError> {
    run("systemctl", arguments).await
}

/// Runs `program`, and returns its standard output. Fails unless it exits with 0.
async fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>, InstallError> {
    let failure = |cause: &str| {
        let cause = cause.lines().next().unwrap_or_default();
        InstallError::Start(format!("`{program} {}` failed: {cause}", arguments.join(" ")))
    };

    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let finished = async { command.output().await.map_err(|error| failure(&error.to_string())) };
    let output = within_limit(finished).await?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(failure(&String::from_utf8_lossy(&output.stderr)))
    }
}

/// Waits for `step`, but at most for [`STEP_TIMEOUT`].
async fn within_limit<T>(
    step: impl Future<Output = Result<T, InstallError>>,
) -> Result<T, InstallError> {
    timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| {
        let seconds = STEP_TIMEOUT.as_secs();
        Err(InstallError::Start(format!("stopping or starting it took more than {seconds} s")))
    })
}

/// Stops the agent that uses `data_dir`, and waits until it has exited.
async fn stop_in_background(data_dir: &Path) {
    if let Some(pid) = background_agent(data_dir) {
        // The signal fails if the agent has just exited by itself.
        let _ = kill_process(pid, Signal::TERM);
        while matches!(lock(data_dir), Err(DataDirError::Locked { .. })) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Stops the agent that uses `data_dir`, and starts `program` so that it outlives this login.
async fn restart_in_background(program: &Path, data_dir: &Path) -> Result<(), InstallError> {
    stop_in_background(data_dir).await;

    let log_path = Path::new(BACKGROUND_LOG);
    files::create_dir(log_path.parent().unwrap_or(log_path), 0o755)?;
    let log = File::options().create(true).append(true).mode(0o600).open(log_path);
    let log = log.map_err(files::write_error(log_path))?;

    let start_error =
        |cause: io::Error| InstallError::Start(format!("{}: {cause}", program.display()));
    let mut agent = Command::new(program)
        .arg("run")
        .env_clear()
        .env("PATH", SERVICE_PATH)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .process_group(0)
        .spawn()
        .map_err(start_error)?;

    // The agent takes the lock once it has accepted its configuration.
    let pid = agent.id().map(|pid| pid.to_string());
    while fs::read_to_string(data_dir.join("lock")).ok() != pid {
        if let Some(status) = agent.try_wait().map_err(start_error)? {
            return Err(InstallError::Start(format!("it ended with {status}")));
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Returns the process that holds the lock of `data_dir`, if it is `saltern-minion run`.
fn background_agent(data_dir: &Path) -> Option<Pid> {
    let Err(DataDirError::Locked { pid, .. }) = lock(data_dir) else { return None };
    let pid = Pid::from_raw(pid.parse().ok().filter(|pid| *pid > 0)?)?;

    let command_line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
    let subcommand = command_line.split(|byte| *byte == 0).nth(1)?;
    (subcommand == b"run").then_some(pid)
}

/// Reads at most [`LOG_TAIL_BYTES`] from the end of the file at `path`.
fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES.into());
    file.seek(SeekFrom::Start(start))?;

    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES.into()).read_to_end(&mut bytes)?;
    Ok(bytes)
}
