//! Handles the signals that request the program to exit: SIGINT from Ctrl-C, SIGTERM from `kill` or
//! a service manager, and SIGHUP when the terminal closes.
//!
//! By default, each of them kills the process. Some commands must clean up first, because they hold
//! a running job, a terminal, child processes, a partly written file or faults that they injected
//! into a cluster. Such a command awaits [`termination_signal`] alongside its work, and then drops
//! its resources. A process that was started with `nohup` keeps ignoring SIGHUP.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The exit code after SIGHUP (the terminal closed), following the shell's convention of 128 plus
/// the signal number.
pub const EXIT_HUNG_UP: u8 = 129;

/// The exit code after SIGINT (Ctrl-C), following the shell's convention of 128 plus the signal
/// number.
pub const EXIT_INTERRUPTED: u8 = 130;

/// The exit code after SIGTERM, following the shell's convention of 128 plus the signal number.
pub const EXIT_TERMINATED: u8 = 143;

/// A future that resolves to the exit code once this process receives SIGINT, SIGTERM or SIGHUP.
pub type TerminationSignal = Pin<Box<dyn Future<Output = u8> + Send>>;

/// Whether the signals kill the process although it has handlers, which cannot be removed.
static SIGNALS_KILL: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Installs handlers for SIGINT, SIGTERM and SIGHUP, and returns a future that resolves to the exit
/// code for the first of them.
///
/// After this call, these signals no longer kill the process. SIGHUP stays ignored if it was
/// ignored before.
pub fn termination_signal() -> TerminationSignal {
    if let Some(signals_kill) = SIGNALS_KILL.get() {
        signals_kill.store(false, Ordering::SeqCst);
    }

    let hangup = if outlives_its_terminal() { None } else { signal(SignalKind::hangup()).ok() };
    let handlers = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    Box::pin(async move {
        let (Ok(mut interrupt), Ok(mut terminate)) = handlers else {
            // Without handlers, the signals kill the process by their default action.
            return std::future::pending().await;
        };

        tokio::select! {
            _ = interrupt.recv() => EXIT_INTERRUPTED,
            _ = terminate.recv() => EXIT_TERMINATED,
            () = wait_for_signal(hangup) => EXIT_HUNG_UP,
        }
    })
}

/// Lets the signals kill the process again, until the next call of [`termination_signal`].
///
/// A command calls this if it goes on after a wait. Otherwise Ctrl-C would do nothing at a
/// question, and could not prevent the next step.
pub fn restore_default_actions() {
    let signals_kill = SIGNALS_KILL.get_or_init(|| {
        let flag = Arc::new(AtomicBool::new(false));
        let hangup = (!outlives_its_terminal()).then_some(SIGHUP);
        for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
            // This fails only for signals that cannot be handled.
            let _ = signal_hook::flag::register_conditional_default(signal, Arc::clone(&flag));
        }
        flag
    });
    signals_kill.store(true, Ordering::SeqCst);
}

/// Waits for `signal`, or forever if it is `None`.
async fn wait_for_signal(signal: Option<Signal>) {
    match signal {
        Some(mut signal) => _ = signal.recv().await,
        None => std::future::pending().await,
    }
}

/// Returns whether this process ignores SIGHUP, as under `nohup`. Installing a handler would undo
/// that.
fn outlives_its_terminal() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| ignores_hangup(&status))
}

/// Returns whether `status`, the text of `/proc/self/status`, shows SIGHUP as ignored. SIGHUP is
/// the lowest bit of the `SigIgn` mask.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_hangup_is_read_from_proc_status() {
        for (status, expect) in [
            ("Name:\tx\nSigBlk:\t0000000000000001\nSigIgn:\t0000000000001001\n", true),
            ("SigIgn:\t0000000000001000\nSigCgt:\t0000000000000001\n", false),
            ("SigIgn:\tnonsense\n", false),
            ("", false),
        ] {
            assert_eq!(ignores_hangup(status), expect, "{status}");
        }
    }
}
