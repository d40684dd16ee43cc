//! Keeps a program of another user away from the terminal of the operator who runs `salt-call`.
//!
//! Any process can open its controlling terminal as `/dev/tty`, whatever its user is. It can then
//! read the operator's keys, or type commands into the operator's shell with `TIOCSTI`.
//!
//! A new session would prevent that too, but the session identifies the processes of a job.

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::ioctl::{NoArg, Opcode, ioctl};
use tokio::process::Command;

/// The request with which a process gives up its controlling terminal, from `asm-generic/ioctls.h`.
const TIOCNOTTY: Opcode = 0x5422;

/// Makes `command` start without a controlling terminal. Does nothing if this process has none.
#[expect(unsafe_code, reason = "the standard library cannot start a child without the terminal")]
pub fn detach_from_terminal(command: &mut Command) {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(terminal) = rustix::fs::open("/dev/tty", flags, Mode::empty()) else { return };

    let detach = move || -> std::io::Result<()> {
        // SAFETY: The request has no argument, so the kernel accesses no memory of this process.
        match unsafe { ioctl(&terminal, NoArg::<TIOCNOTTY>::new()) } {
            // These errors mean that the terminal is gone already.
            Ok(()) | Err(Errno::IO | Errno::NOTTY) => Ok(()),
            Err(error) => Err(error.into()),
        }
    };

    // SAFETY: The closure makes one system call, and neither allocates nor takes a lock. It can
    // therefore run between `fork` and `exec`.
    unsafe { command.pre_exec(detach) };
}
