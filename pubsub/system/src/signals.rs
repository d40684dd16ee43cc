//! The handling of Unix signals in the master and the minion.
//!
//! - SIGTERM and SIGINT stop the process. It never restarts itself afterwards (see
//!   [`exec_unless_stopping`]).
//! - SIGUSR1 makes the process log what each of its threads is doing, and continue. Salt prints
//!   its stacks on this signal.
//! - SIGUSR2 makes the process log that it has no profiler, and continue. Salt starts or stops its
//!   profiler on this signal.
//!
//! Signal handlers belong to the whole process, so the state of this module is global.

use crate::exit_code;
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Whether a stop signal has arrived. The signal handler sets this itself, so no task has to run
/// first.
static STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Whether the process is about to replace itself with `exec`. While this is set, the handler of a
/// stop signal exits immediately.
static EXEC_PENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// A listener for SIGTERM and SIGINT. It remembers a signal that arrives while no task is waiting.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Starts listening for SIGTERM and SIGINT, which from now on no longer kill the process. It
    /// must be called inside a tokio runtime.
    ///
    /// Fails if the system refuses to install a handler.
    pub fn listen() -> io::Result<Self> {
        for stop_signal in [SIGTERM, SIGINT] {
            // The order matters. The handler sets one flag and then reads the other, and
            // `exec_unless_stopping` does the reverse, so at least one of the two notices the
            // other.
            flag::register(stop_signal, Arc::clone(&STOP_REQUESTED))?;
            flag::register_conditional_shutdown(stop_signal, 0, Arc::clone(&EXEC_PENDING))?;
        }

        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next stop signal. Cancel safe.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Replaces this process with `command`, or exits with status 0 if a stop signal has arrived.
/// Neither case runs destructors. Returns only if `exec` fails.
///
/// The check is needed because the new program would not learn of a signal that was handled before
/// `exec`, and would keep running.
pub fn exec_unless_stopping(command: &mut Command) -> io::Error {
    EXEC_PENDING.store(true, Ordering::SeqCst);
    if STOP_REQUESTED.load(Ordering::SeqCst) {
        tracing::info!("received a stop signal during a restart; exiting instead of restarting");
        exit_code::exit_now(0);
    }

    let error = command.exec();
    EXEC_PENDING.store(false, Ordering::SeqCst);
    error
}

/// Keeps SIGUSR1 and SIGUSR2 from killing this process. Programs that it starts get the default
/// behaviour.
///
/// Every process of a daemon calls this first, because `systemctl kill` signals all processes of
/// the service.
pub fn survive_user_signals() {
    for user_signal in [SIGUSR1, SIGUSR2] {
        // Registration fails only for signals that cannot be caught.
        let _ = flag::register(user_signal, Arc::default());
    }
}

/// Starts a thread that responds to SIGUSR1 and SIGUSR2 with log messages until the process ends.
/// It is a dedicated thread because operators send SIGUSR1 when the other threads seem to hang.
///
/// Fails if the system cannot install the handlers or start the thread.
pub fn log_user_signals() -> io::Result<()> {
    let mut signals = Signals::new([SIGUSR1, SIGUSR2])?;
    let log_signals = move || {
        for received in signals.forever() {
            if received == SIGUSR1 {
                log_threads();
            } else {
                let pid = std::process::id();
                tracing::warn!(
                    "received SIGUSR2, but there is no built-in profiler; \
                     use `perf record -g -p {pid}`"
                );
            }
        }
    };

    std::thread::Builder::new().name("saltern-signals".into()).spawn(log_signals)?;
    Ok(())
}

/// Logs the state and CPU time of each thread of this process. The lines are warnings, so that they
/// also appear with `log_level: warning`.
fn log_threads() {
    let pid = std::process::id();
    tracing::warn!(
        "received SIGUSR1; listing the threads of this process (for stack traces, run `eu-stack \
         -p {pid}`)"
    );

    let threads = match std::fs::read_dir("/proc/self/task") {
        Ok(threads) => threads,
        Err(error) => {
            tracing::warn!(%error, "cannot list the threads in /proc/self/task, which SIGUSR1 \
                                    requested; the process keeps running, and no action is needed");
            return;
        }
    };

    for thread in threads.flatten() {
        let directory = thread.path();
        let status = read_trimmed(&directory.join("status"));
        let field = |name: &str| {
            status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
        };

        // The first number in `schedstat` is the thread's CPU time, in nanoseconds.
        let schedstat = read_trimmed(&directory.join("schedstat"));
        let cpu_ns = schedstat.split(' ').next().and_then(|figure| figure.parse::<u64>().ok());

        tracing::warn!(
            id = field("Pid:"),
            name = field("Name:"),
            state = field("State:"),
            waiting_in = read_trimmed(&directory.join("wchan")),
            cpu_ms = cpu_ns.map(|cpu_ns| cpu_ns / 1_000_000),
            "thread"
        );
    }
}

/// Reads a file of `/proc`. The text is empty if the thread has ended meanwhile, or if the kernel
/// lacks the file.
fn read_trimmed(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}
