//! A master takes itself down for a while: by a crash, a freeze, or an orderly restart.
//!
//! ```text
//!   crash    exec of the same program: every thread stops between two instructions, every socket closes, no destructor
//!            runs. The new program waits (SALTERN_DRILL_DOWN_MS) with nothing open, and then starts as a master
//!   freeze   a child is started and ready ▶ systemd's watchdog is asked to bear it ▶ SIGSTOP to itself ▶ the child sends SIGCONT
//!            when the time is over ▶ the watchdog is as it was
//! ```
//!
//! **Invariants.** The supervisor (systemd, a container, a shell) notices nothing: its id stays,
//! and a freeze lasts as long as it was asked to. The way back exists before the first step is
//! made. For the other masters, minions and operators there is no difference to `kill -9` and to
//! `kill -STOP`.

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use saltern_pubsub::signals::exec_unless_stopping;
use saltern_wire::cast;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// How long the stand-in process of a simulated crash sleeps before it starts the master again, in
/// milliseconds.
pub const DOWN_VARIABLE: &str = "SALTERN_DRILL_DOWN_MS";

/// Tells a process that the master whose place it takes met a full disk.
pub const FULL_VARIABLE: &str = "SALTERN_DISK_WAS_FULL";

/// How often a process that is nothing tells systemd that it is alive.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_millis(500);

/// How long the child may take to be ready that ends a freeze.
const CHILD_READY_WITHIN: Duration = Duration::from_secs(10);

/// How often the child repeats itself: the first signal may come before the last thread has
/// stopped.
const THAW_TIMES: u32 = 3;

/// Pause between two of them.
const THAW_PAUSE: Duration = Duration::from_millis(300);

/// The same program, arguments, environment and process id, in the place of this one. Returns only
/// if that fails. A process that has received a stop signal exits instead.
pub fn exec_again(down: Option<Duration>) -> io::Error {
    let mut command = same_program();
    if let Some(down) = down {
        command.env(DOWN_VARIABLE, down.as_millis().to_string());
    }
    exec_unless_stopping(&mut command)
}

/// This program with its arguments and environment, without what its predecessor told it.
pub fn same_program() -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env_remove(DOWN_VARIABLE).env_remove(FULL_VARIABLE);
    command
}

/// Waits for as long as a crash is to last, if this process takes the place of a master that
/// crashed.
pub async fn serve_out() {
    let Some(down_ms) = std::env::var(DOWN_VARIABLE).ok().and_then(|text| text.parse::<u64>().ok())
    else {
        return;
    };

    let mut left = Duration::from_millis(down_ms.min(saltern_wire::api::drill::DOWN_MS_MAX));
    eprintln!("saltern-master: a drill has this master down for {} ms", left.as_millis());

    while left > Duration::ZERO {
        // Outside systemd this does nothing.
        let _ = sd_notify::notify(&[
            sd_notify::NotifyState::Watchdog,
            sd_notify::NotifyState::Status(
                "down: a drill crashed this master, it comes back by itself",
            ),
        ]);

        let pause = left.min(SIGN_OF_LIFE_EVERY);
        tokio::time::sleep(pause).await;
        left = left.saturating_sub(pause);
    }
}

/// Has this process stand still for `lasts`. Returns when it goes on; an error means that it never
/// stood still.
pub async fn freeze(lasts: Duration) -> io::Result<()> {
    let own = getpid();
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .arg("thaw")
        .arg(own.as_raw_nonzero().to_string())
        .arg(lasts.as_millis().to_string())
        // It needs nothing that its parent was told.
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut ready = [0; 1];
    let Some(mut stdout) = child.stdout.take() else {
        return Err(io::Error::other("the child has no stdout"));
    };

    let read = tokio::time::timeout(CHILD_READY_WITHIN, stdout.read_exact(&mut ready)).await;
    match read {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(error),
        Err(_) => {
            // No process would end the freeze: it does not begin.
            let _ = child.kill().await;
            return Err(io::Error::other("the child that is to end the freeze is not ready"));
        }
    }

    let patience = sd_notify::watchdog_enabled();

    // As if it began to count when the process goes on.
    be_patient(patience.map(|patience| patience + lasts));
    let frozen = kill_process(own, Signal::STOP);
    be_patient(patience);
    frozen?;
    child.wait().await.map(drop)
}

/// Has systemd wait so long for a sign of life from now on, if it waits for any.
fn be_patient(patience: Option<Duration>) {
    let Some(patience) = patience else { return };
    let usec = cast::saturating::<u32>(patience.as_micros());
    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[
        sd_notify::NotifyState::WatchdogUsec(usec),
        sd_notify::NotifyState::Watchdog,
    ]);
}

/// The child: tells that it is ready, waits, and has its parent go on.
pub async fn thaw(parent: i32, after: Duration) -> io::Result<()> {
    let Some(parent) = Pid::from_raw(parent) else {
        return Err(io::Error::other("0 is no process"));
    };

    let mut stdout = io::stdout();
    stdout.write_all(b".")?;
    stdout.flush()?;
    tokio::time::sleep(after).await;

    for _ in 0..THAW_TIMES {
        // Its number may be another process's by now.
        if getppid() != Some(parent) {
            return Ok(());
        }
        kill_process(parent, Signal::CONT)?;
        tokio::time::sleep(THAW_PAUSE).await;
    }

    Ok(())
}
