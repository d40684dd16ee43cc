//! Being asked to end: Ctrl-C, SIGTERM from `kill` or a service manager, and SIGHUP when the
//! terminal goes away.
//!
//! By default each kills the process. A command that holds something (a running job, a terminal,
//! processes, half a file, the faults of a drill) waits for [`asked_to_end`] beside its work, and
//! drops what it holds. A program that was told to outlive its terminal (`nohup`) does.

use std::pin::Pin;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Its terminal went away, as a shell shows it.
pub const EXIT_HUNG_UP: u8 = 129;

/// Interrupted by Ctrl-C, as a shell shows it.
pub const EXIT_INTERRUPTED: u8 = 130;

/// Ended by SIGTERM, as a shell shows it.
pub const EXIT_TERMINATED: u8 = 143;

/// Waits until this process is asked to end; the code to end with.
pub type AskedToEnd = Pin<Box<dyn Future<Output = u8> + Send>>;

/// Listens from now on: none of the signals ends the process by itself any more.
pub fn asked_to_end() -> AskedToEnd {
    let hung_up = if outlives_its_terminal() { None } else { signal(SignalKind::hangup()).ok() };
    let listening = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    Box::pin(async move {
        let (Ok(mut interrupt), Ok(mut terminate)) = listening else {
            // The signals end the process by their default action.
            return std::future::pending().await;
        };

        tokio::select! {
            _ = interrupt.recv() => EXIT_INTERRUPTED,
            _ = terminate.recv() => EXIT_TERMINATED,
            () = came(hung_up) => EXIT_HUNG_UP,
        }
    })
}

/// Waits for a signal; for ever if it has no handler.
async fn came(signal: Option<Signal>) {
    match signal {
        Some(mut signal) => _ = signal.recv().await,
        None => std::future::pending().await,
    }
}

/// Whether the parent had this process ignore SIGHUP. To listen would undo that.
fn outlives_its_terminal() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| ignores_hangup(&status))
}

/// Reads the mask of ignored signals, in which SIGHUP is the lowest bit.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_says_whether_a_hangup_is_ignored() {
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
