//! Lets a master take itself down for a while during a drill: by a crash, a freeze or a graceful
//! restart.
//!
//! To simulate a **crash**, the master calls `exec` on its own program. Every thread stops between
//! two instructions, every socket closes, and no destructor runs. The new program waits for
//! `SALTERN_DRILL_DOWN_MS` with nothing open, and then starts as a master.
//!
//! To simulate a **freeze**, the master starts a helper process and waits until it is ready. The
//! master then extends systemd's watchdog timeout and sends itself `SIGSTOP`. When the time is
//! over, the helper sends `SIGCONT`, and the master restores the watchdog timeout.
//!
//! The supervisor (systemd, a container or a shell) notices nothing. The process id stays the same,
//! and a freeze lasts as long as requested. The means of recovery is always in place before the
//! master goes down. To other masters, minions and operators, these faults look exactly like
//! `kill -9` and `kill -STOP`.

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use saltern_system::signals::exec_unless_stopping;
use saltern_wire::cast;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The environment variable that tells the new process after a simulated crash how many
/// milliseconds to sleep before it starts the master again.
pub const DOWN_VARIABLE: &str = "SALTERN_DRILL_DOWN_MS";

/// The environment variable that tells a restarted master process that its predecessor ran into a
/// full disk.
pub const DISK_FULL_VARIABLE: &str = "SALTERN_DISK_WAS_FULL";

/// The interval between notifications to systemd's watchdog while the process simulates a crash.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum time to wait until the helper process that will end a freeze is ready.
const CHILD_READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of times that the helper process sends `SIGCONT` to end a freeze. The first signal
/// may arrive before the master's last thread has stopped.
const THAW_ATTEMPTS: u32 = 3;

/// The pause between two `SIGCONT` signals that end a freeze.
const THAW_PAUSE: Duration = Duration::from_millis(300);

/// Replaces this process with a new run of the same program, with the same arguments, environment
/// and process id. If `down` is set, the new run sleeps that long before it starts the master.
///
/// Returns only if `exec` fails. A process that has received a stop signal exits instead.
pub fn exec_again(down: Option<Duration>) -> io::Error {
    let mut command = same_program();
    if let Some(down) = down {
        command.env(DOWN_VARIABLE, down.as_millis().to_string());
    }
    exec_unless_stopping(&mut command)
}

/// Returns a command that runs this program with its current arguments and environment, except for
/// [`DOWN_VARIABLE`] and [`DISK_FULL_VARIABLE`], which apply to one restart only.
pub fn same_program() -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env_remove(DOWN_VARIABLE).env_remove(DISK_FULL_VARIABLE);
    command
}

/// Sleeps for the downtime of a simulated crash, if this process replaced a master that a
/// fault-injection drill crashed. Keeps systemd's watchdog satisfied meanwhile. Otherwise returns
/// immediately.
pub async fn wait_out_simulated_crash() {
    let Some(down_ms) = std::env::var(DOWN_VARIABLE).ok().and_then(|text| text.parse::<u64>().ok())
    else {
        return;
    };

    let mut remaining = Duration::from_millis(down_ms.min(saltern_api_types::drill::DOWN_MS_MAX));
    saltern_system::stdio::print_warning(format_args!(
        "saltern-master: a drill is simulating a crash; this master will start in {}",
        saltern_wire::time::human(remaining)
    ));

    while remaining > Duration::ZERO {
        // Outside systemd this does nothing.
        let _ = sd_notify::notify(&[
            sd_notify::NotifyState::Watchdog,
            sd_notify::NotifyState::Status(
                "down: a drill is simulating a crash; this master will restart automatically",
            ),
        ]);

        let pause = remaining.min(WATCHDOG_INTERVAL);
        tokio::time::sleep(pause).await;
        remaining = remaining.saturating_sub(pause);
    }
}

/// Freezes this process with `SIGSTOP` for `duration`, and returns after it has resumed.
///
/// Fails, without freezing, if the helper process that sends `SIGCONT` does not start or the signal
/// cannot be sent. Also fails if waiting for the helper's exit fails afterwards.
pub async fn freeze(duration: Duration) -> io::Result<()> {
    // Start this same executable as a helper (`thaw PID MILLISECONDS`), which sends `SIGCONT` after
    // that time.
    let own_pid = getpid();
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .arg("thaw")
        .arg(own_pid.as_raw_nonzero().to_string())
        .arg(duration.as_millis().to_string())
        // The helper needs none of this process's environment variables.
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;

    // The helper writes one byte when it is ready.
    let mut ready = [0; 1];
    let Some(mut stdout) = child.stdout.take() else {
        return Err(io::Error::other(
            "cannot freeze this master for a drill: the helper process that resumes it has no \
             standard output, which is a bug",
        ));
    };

    let read = tokio::time::timeout(CHILD_READY_TIMEOUT, stdout.read_exact(&mut ready)).await;
    match read {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(error),
        Err(_) => {
            // Without the helper nothing would end the freeze, so do not begin it.
            let _ = child.kill().await;
            return Err(io::Error::other(
                "cannot freeze this master for a drill: the helper process that resumes it did not \
                 start in time",
            ));
        }
    }

    let watchdog_timeout = sd_notify::watchdog_enabled();

    // Extend the timeout of systemd's watchdog by the freeze, so that it effectively starts when
    // the process resumes. `kill_process` returns only after the freeze.
    set_watchdog_timeout(watchdog_timeout.map(|watchdog_timeout| watchdog_timeout + duration));
    let frozen = kill_process(own_pid, Signal::STOP);
    set_watchdog_timeout(watchdog_timeout);
    frozen?;
    child.wait().await.map(drop)
}

/// Sets the timeout of systemd's watchdog and restarts its timer. Does nothing for `None`, which
/// means that the watchdog is disabled.
fn set_watchdog_timeout(timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return };
    let usec = cast::saturating::<u32>(timeout.as_micros());
    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[
        sd_notify::NotifyState::WatchdogUsec(usec),
        sd_notify::NotifyState::Watchdog,
    ]);
}

/// Runs the helper process that ends a freeze. Writes one byte to stdout to report that it is
/// ready, sleeps for `after`, and then sends `SIGCONT` to the process `parent`.
///
/// Fails if `parent` is 0, or if writing to stdout or sending the signal fails.
pub async fn thaw(parent: i32, after: Duration) -> io::Result<()> {
    let Some(parent) = Pid::from_raw(parent) else {
        return Err(io::Error::other("invalid process id 0"));
    };

    let mut stdout = io::stdout();
    stdout.write_all(b".")?;
    stdout.flush()?;
    tokio::time::sleep(after).await;

    for _ in 0..THAW_ATTEMPTS {
        // If the parent has exited, its process id may belong to another process by now.
        if getppid() != Some(parent) {
            return Ok(());
        }
        kill_process(parent, Signal::CONT)?;
        tokio::time::sleep(THAW_PAUSE).await;
    }

    Ok(())
}
